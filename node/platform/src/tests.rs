#![allow(clippy::unwrap_used)]

use std::sync::Arc;

use chancery_config::ConfigFile;
use chancery_issuance::signing::Job;
use chancery_raft_store::Directory;
use chancery_raft_store::model::{Entry, Selector};
use chancery_raft_store::view::Table;
use proptest::prelude::*;
use prost::Message as _;
use serde_json::{Value, json};

use crate::entries::Choice;
use crate::request::{Request, Wanted};
use crate::{EntryRules, Platform, Platforms, claims};

const NOW: i64 = 1_800_000_000;
const GITHUB: &str = "preset = 'github'\nclaims.repository_owner_id = '42'";
const OWN: &str =
    "issuer = 'https://id.test'\nclaims.a = 'b'\nselectors.s = 'sub'\nidentifying = ['s']";

/// The platform `ci` with these keys, or its problems.
fn read(keys: &str) -> Result<Platform, String> {
    let text = format!(
        "[[sign_in.jobs]]\nname = 'job'\nissuer = 'https://id.test'\naudience = 'login'\nclaims.sub = 'a'\n\
         [[platforms]]\nname = 'ci'\n{keys}"
    );
    let mut file = ConfigFile::new(text.parse::<toml::Table>().unwrap());
    let sign_in = chancery_sign_in::Settings::read(&mut file);
    let mut all = Platform::read_all(&mut file, Some("https://oidc.test/"), &sign_in);
    match file.finish().as_slice() {
        [] => Ok(all.remove(0)),
        problems => Err(format!("{problems:?}")),
    }
}

/// Checks a valid token of GitHub with these changes. `null` removes a claim.
fn job(keys: &str, changes: &Value) -> Result<Job, String> {
    let platform = read(keys).unwrap();
    let valid = json!({
        "iss": platform.issuer, "aud": "https://oidc.test/platforms/ci", "sub": "repo:acme/pay", "iat": NOW, "exp": NOW + 300,
        "repository_owner_id": "42", "repository_id": "7", "ref": "main", "run_id": "9", "unlisted": "x",
    });
    let mut claims = valid.as_object().unwrap().clone();
    claims.extend(changes.as_object().unwrap().clone());
    claims.retain(|_, value| !value.is_null());
    claims::check(&platform, &claims, NOW)
}

/// An entry below the platform, whose ID is its path.
fn entry(path: &str, selectors: &[&str]) -> Entry {
    let selectors = selectors.iter().map(|text| {
        let (kind, value) = text.split_once(':').unwrap();
        let (kind, value) = (kind.to_owned(), value.to_owned());
        Selector { kind, value }
    });
    Entry {
        id: path.into(),
        spiffe_path: path.into(),
        parent_path: "/spire/platform/ci".into(),
        selectors: selectors.collect(),
        ..Entry::default()
    }
}

/// The path that the valid token gets among these entries.
fn found(entries: &[Entry], choice: &Choice) -> Result<Option<String>, tonic::Code> {
    found_for(GITHUB, &json!({}), entries, choice)
}

fn found_for(
    keys: &str,
    changes: &Value,
    entries: &[Entry],
    choice: &Choice,
) -> Result<Option<String>, tonic::Code> {
    let mut directory = Directory::default();
    for (entry, sequence) in entries.iter().zip(1..) {
        let entry = Entry {
            sequence,
            ..entry.clone()
        };
        let key = Table::Entries.key(entry.id.as_bytes());
        (directory.absorb_row(&key, Some(&entry.encode_to_vec()))).unwrap();
    }
    let rules = EntryRules {
        platform: Arc::new(read(keys).unwrap()),
        admin_ids: Arc::new([directory.spiffe_id("/boss")].into()),
    };
    let job = job(keys, changes).unwrap();
    let found = rules.find(&directory, &job, choice, NOW);
    Ok(found
        .map_err(|status| status.code())?
        .map(|entry| entry.spiffe_path.to_string()))
}

#[test]
fn replace_unchanged_platform_keeps_its_keys() {
    let named = |name: &str| Platform {
        name: name.into(),
        ..read(OWN).unwrap()
    };
    let platforms = Platforms::default();
    platforms
        .replace(&["same", "changed", "removed"].map(named))
        .unwrap();
    let before = platforms.get("same").unwrap();

    let changed = Platform {
        issuer: "https://other.test".into(),
        ..named("changed")
    };
    platforms
        .replace(&[changed.clone(), named("same")])
        .unwrap();
    assert!(Arc::ptr_eq(&before, &platforms.get("same").unwrap()));
    assert_eq!(*platforms.get("changed").unwrap().platform, changed);
    assert!(platforms.get("removed").is_none());
}

#[test]
fn read_unsafe_platform_is_refused() {
    let github = "issuer = 'https://token.actions.githubusercontent.com'";
    let aws = "preset = 'aws'\nissuer = 'https://sts.test'";
    for (keys, expected) in [
        ("preset = 'github'".into(), "claims.repository_owner_id"),
        (GITHUB.replace("'42'", "['42', 'acme']"), "numeric ID"),
        (GITHUB.replace("'42'", "[]"), "empty value"),
        (GITHUB.replace("'42'", "42"), "in quotes"),
        (GITHUB.replace("github", "gitlab"), "claims.namespace_id"),
        (
            OWN.replace("issuer = 'https://id.test'", github),
            "claims.repository_owner_id",
        ),
        (
            OWN.replace("claims.a", "claims.aud"),
            "only your own tokens",
        ),
        (OWN.replace("id.test", "oidc.test"), "renew itself"),
        (OWN.replace("id.test", "oidc.test/oauth/s"), "renew itself"),
        (OWN.replace("https", "http"), "https://"),
        (OWN.replace("['s']", "[]"), "`identifying`"),
        (OWN.replace("['s']", "['t']"), "`identifying`"),
        (format!("{OWN}\nselectors.'a:b' = 'c'"), "lower-case"),
        (format!("{OWN}\naudience = 'login'"), "also sign in"),
        (
            format!("{OWN}\n[[platforms]]\nname = 'ci'\n{OWN}"),
            "same name",
        ),
        (
            format!("{aws}\nselectors.t = '/x/request_tags/t'"),
            "chooses the claim",
        ),
        ("preset = 'kubernetes'".into(), "set `issuer`"),
    ] {
        let problems = read(&keys).unwrap_err();
        assert!(problems.contains(expected), "{keys}: {problems}");
    }
}

#[test]
fn check_token_of_each_preset_has_only_the_listed_selectors() {
    let issuer = "issuer = 'https://id.test'";
    let pod = json!({"kubernetes.io": {"namespace": "pay", "serviceaccount": {"name": "web"}}});
    for (keys, claims, expected) in [
        (
            GITHUB.into(),
            json!({}),
            "token:ref:main token:repository_id:7",
        ),
        (
            "preset = 'gitlab'\nclaims.namespace_id = ['1', '2']".into(),
            json!({"namespace_id": "2", "project_id": 5, "ref_protected": true}),
            "token:project_id:5 token:ref_protected:true",
        ),
        (
            format!("preset = 'kubernetes'\n{issuer}"),
            pod,
            "token:namespace:pay token:service_account:web",
        ),
        (
            format!(
                "preset = 'aws'\n{issuer}\nselectors.org = '/https:~1~1sts.amazonaws.com~1/org_id'"
            ),
            json!({"sub": "arn:aws:iam::1:role/a", "https://sts.amazonaws.com/": {"org_id": "o-1"}}),
            "token:org:o-1 token:role:arn:aws:iam::1:role/a",
        ),
        (
            "preset = 'google'\nclaims.sub = '104857600000000000001'".into(),
            json!({"sub": "104857600000000000001"}),
            "token:account_id:104857600000000000001",
        ),
        (
            format!("preset = 'azure'\n{issuer}\nclaims.tid = 'a-b'"),
            json!({"tid": "a-b", "oid": "c", "iat": NOW - 80_000}),
            "token:object_id:c",
        ),
    ] {
        let keys: String = keys;
        assert_eq!(
            job(&keys, &claims).unwrap().selector_texts().join(" "),
            expected
        );
    }
}

#[test]
fn check_wrong_claim_is_named_without_its_expected_value() {
    for (changes, expected) in [
        (json!({"iss": "https://id.test"}), "`iss`"),
        (json!({"aud": "other"}), "`aud`"),
        (json!({"exp": NOW}), "`exp`"),
        (json!({"exp": null}), "`exp`"),
        (json!({"iat": null}), "`iat`"),
        (json!({"iat": NOW - 3_601}), "`max_token_age`"),
        (json!({"iat": NOW + 600}), "`iat`"),
        (json!({"nbf": NOW + 600}), "`nbf`"),
        (json!({"sub": "SPIFFE://example.org/a"}), "renew itself"),
        (
            json!({"client_id": "spiffe://example.org/a"}),
            "renew itself",
        ),
        (
            json!({"repository_owner_id": "43"}),
            "`repository_owner_id`",
        ),
        (
            json!({"repository_owner_id": ["43", ["42"]]}),
            "`repository_owner_id`",
        ),
        (
            json!({"repository_owner_id": null}),
            "`repository_owner_id`",
        ),
        (json!({"ref": Vec::from_iter(0..256)}), "256 selectors"),
        (json!({"ref": vec!["a".repeat(1_000); 17]}), "16384 bytes"),
        (json!({"repository_id": "7\n"}), "`repository_id`"),
    ] {
        let error = job(GITHUB, &changes).unwrap_err();
        assert!(
            error.contains(expected) && !error.contains("42"),
            "{changes}: {error}"
        );
    }
}

#[test]
fn check_gitlab_token_in_second_hour_is_accepted_until_it_expires() {
    let gitlab = "preset = 'gitlab'\nclaims.namespace_id = '42'";
    let token =
        |exp: i64| json!({"namespace_id": "42", "project_id": "5", "iat": NOW - 7_000, "exp": exp});
    assert_eq!(job(gitlab, &token(NOW + 1)).err(), None);
    assert!(job(gitlab, &token(NOW)).unwrap_err().contains("`exp`"));
}

#[test]
fn find_entry_that_no_job_may_have_is_not_found() {
    let good = entry("/a", &["token:repository_id:7", "token:ref:main"]);
    let with = |change: fn(&mut Entry)| {
        let mut entry = good.clone();
        change(&mut entry);
        entry
    };
    let admin_elsewhere = with(|entry| {
        (entry.id, entry.parent_path, entry.admin) = ("other".into(), "/host".into(), true);
    });
    // The directory of these tests has no trust domain.
    let by_id = |path: &str| Choice {
        spiffe_id: Some(format!("spiffe://{path}")),
        hint: None,
    };
    let only_good = std::slice::from_ref(&good);
    assert_eq!(found(only_good, &by_id("/a")), Ok(Some("/a".into())));
    for entries in [
        vec![entry("/a", &["token:ref:main"])],
        vec![entry("/a", &["token:repository_id:8"])],
        vec![entry("/a", &["token:repository_id:7", "token:unlisted:x"])],
        vec![entry("/a", &["unix:repository_id:7"])],
        vec![entry("/boss", &["token:repository_id:7"])],
        vec![with(|entry| entry.admin = true)],
        vec![with(|entry| entry.downstream = true)],
        vec![with(|entry| entry.store_svid = true)],
        vec![with(|entry| entry.expires_at = NOW - 1)],
        vec![with(|entry| {
            entry.parent_path = "/spire/platform/ci2".into()
        })],
        vec![good.clone(), admin_elsewhere],
    ] {
        for choice in [Choice::default(), by_id(&entries[0].spiffe_path)] {
            assert_eq!(found(&entries, &choice), Ok(None), "{entries:?}");
        }
    }
}

#[test]
fn find_several_spiffe_ids_needs_a_choice() {
    let first = entry("/a", &["token:repository_id:7"]);
    let same_id = Entry {
        id: "second".into(),
        ..first.clone()
    };
    let other = Entry {
        hint: "db".into(),
        ..entry("/b", &["token:repository_id:7"])
    };
    let (entries, any) = ([first, same_id, other], Choice::default());
    assert_eq!(found(&entries[..2], &any), Ok(Some("/a".into())));
    assert_eq!(found(&entries, &any), Err(tonic::Code::InvalidArgument));
    let hint = Some("db".to_owned());
    assert_eq!(
        found(&entries, &Choice { hint, ..any }),
        Ok(Some("/b".into()))
    );
}

#[test]
fn find_forks_event_without_a_preset_needs_an_entry_that_names_it() {
    for (keys, selector, is_found) in [
        ("", None, false),
        ("claims.event_name = 'workflow_run'", None, false),
        (
            "selectors.branch = 'ref'",
            Some("token:branch:workflow_run"),
            false,
        ),
        ("", Some("token:event_name:workflow_run"), true),
        (
            "selectors.on = '/event_name'",
            Some("token:on:workflow_run"),
            true,
        ),
    ] {
        let keys = format!("{OWN}\n{keys}");
        let claims =
            json!({"a": "b", "sub": "x", "event_name": "workflow_run", "ref": "workflow_run"});
        let entries = [entry(
            "/a",
            &Vec::from_iter(selector.into_iter().chain(["token:s:x"])),
        )];
        let path = found_for(&keys, &claims, &entries, &Choice::default()).unwrap();
        assert_eq!(path.is_some(), is_found, "{keys}");
    }
}

#[test]
fn find_entry_without_an_event_matches_safe_events_and_other_issuers() {
    let keys = format!("{OWN}\nselectors.event_name = 'event_name'");
    for (claim, events, is_found) in [
        ("repository", "push release schedule", true),
        ("repository", "workflow_dispatch merge_group", true),
        ("repository", "deployment deployment_status create", false),
        ("repository", "pull_request pull_request_review", false),
        ("repository", "check_run check_suite status gollum", false),
        ("repository", "issue_comment future_event a\nb", false),
        ("pipeline", "nightly status", true),
    ] {
        for event in events.split(' ') {
            let claims = json!({"a": "b", "sub": "x", "event_name": event, claim: "acme/pay"});
            let entries = [entry("/a", &["token:s:x"])];
            let path = found_for(&keys, &claims, &entries, &Choice::default()).unwrap();
            assert_eq!(path.is_some(), is_found, "{claim} {event}");
        }
    }
}

#[test]
fn find_gitlab_ref_that_may_be_a_forks_needs_an_entry_that_says_so() {
    let gitlab = "preset = 'gitlab'\nclaims.namespace_id = '2'\nselectors.branch = '/ref'";
    let one_ref = format!("{gitlab}\nclaims.ref = 'main'");
    let request = "merge_request_event";
    for (keys, source, is_protected, selectors, is_found) in [
        (gitlab, request, false, "token:ref_path:main", false),
        (gitlab, "parent_pipeline", false, "token:branch:main", false),
        (&one_ref, request, false, "", false),
        (&one_ref, request, false, "token:ref_protected:false", true),
        (gitlab, request, false, "", true),
        (gitlab, request, true, "token:ref_path:main", true),
        (gitlab, "push", false, "token:ref_path:main", true),
    ] {
        let claims = json!({
            "namespace_id": "2", "project_id": "5", "ref_path": "main", "pipeline_source": source,
            "ref_protected": is_protected.to_string(),
        });
        let selectors = Vec::from_iter(selectors.split_whitespace().chain(["token:project_id:5"]));
        let path = found_for(
            keys,
            &claims,
            &[entry("/a", &selectors)],
            &Choice::default(),
        );
        assert_eq!(path.unwrap().is_some(), is_found, "{claims} {selectors:?}");
    }
}

#[test]
fn obstacle_wildcard_or_unknown_selector_is_named() {
    let rules = EntryRules {
        platform: Arc::new(read(GITHUB).unwrap()),
        admin_ids: Arc::default(),
    };
    let obstacle = |selector| {
        rules.obstacle(
            &Directory::default(),
            &entry("/a", &["token:repository_id:7", selector]),
        )
    };
    assert_eq!(obstacle("token:ref_type:tag"), None);
    for (selector, expected) in [
        ("token:ref:refs/tags/*", "not a wildcard"),
        ("token:branch:main", "no selector token:branch:main"),
        ("unix:uid:0", "no selector unix:uid:0"),
    ] {
        assert!(obstacle(selector).unwrap().contains(expected), "{selector}");
    }
}

#[test]
fn parse_wrong_form_says_what_is_wrong() {
    let long = format!("token=t&audience={}", "a".repeat(16_385));
    for (form, expected) in [
        (long.as_str(), "16 KiB"),
        ("audience=a", "token is missing"),
        ("token=t", "either csr"),
        ("token=t&audience=", "either csr"),
        ("token=t&audience=a&csr=c", "either csr"),
        ("token=t&token=t&audience=a", "repeated"),
        ("token=t&csr=c", "PEM"),
        ("token=t&audience=a&spiffeID=secret", "unknown"),
    ] {
        let error = Request::parse(form.as_bytes()).err().unwrap();
        assert!(error.message().contains(expected), "{form}: {error}");
    }
}

proptest! {
    #[test]
    fn parse_encoded_form_returns_its_values(token in "[!-~]{1,40}", audience in prop::collection::vec("[!-~]{1,9}", 1..4)) {
        let mut form = url::form_urlencoded::Serializer::new(String::new());
        form.append_pair("token", &format!("{token}\n")).extend_pairs(audience.iter().map(|one| ("audience", one)));
        let parsed = Request::parse(form.finish().as_bytes()).unwrap();
        prop_assert_eq!(parsed.token, token);
        prop_assert!(matches!(parsed.wanted, Wanted::Jwt(found) if found == audience));
    }

    #[test]
    fn parse_any_csr_is_refused(csr: Vec<u8>) {
        let csr = chancery_identity::bundle::pem("CERTIFICATE REQUEST", &csr);
        let mut form = url::form_urlencoded::Serializer::new("token=t".to_owned());
        prop_assert!(Request::parse(form.append_pair("csr", &csr).finish().as_bytes()).is_err());
    }

    #[test]
    fn check_any_times_end_the_svid_within_an_hour_of_the_token(
        issued_at in prop_oneof![NOW - 4_000..NOW + 100, any::<i64>()],
        expires_at in prop_oneof![NOW - 100..NOW + 9_000, any::<i64>()],
    ) {
        if let Ok(job) = job(GITHUB, &json!({"iat": issued_at, "exp": expires_at})) {
            prop_assert!(expires_at > NOW && issued_at >= NOW - 3_600);
            prop_assert_eq!(job.ends_at, expires_at.min(issued_at + 3_600) + 3_600);
        }
    }

    #[test]
    fn find_any_selectors_match_only_if_all_are_held_and_one_identifies(
        selectors in prop::collection::vec("(token|unix):(repository_id|ref|run_id):(7|main|9)", 1..3),
    ) {
        let selectors = Vec::from_iter(selectors.iter().map(String::as_str));
        let expected = selectors.contains(&"token:repository_id:7")
            && selectors.iter().all(|s| ["token:repository_id:7", "token:ref:main"].contains(s));
        prop_assert_eq!(found(&[entry("/a", &selectors)], &Choice::default()).unwrap().is_some(), expected);
    }
}
