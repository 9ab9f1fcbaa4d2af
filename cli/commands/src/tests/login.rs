//! `login` and `logout`.

use std::os::unix::fs::MetadataExt as _;
use std::sync::Arc;

use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use chancery_api::chancery::access::v1::{CreateSignInRequest, SignIn, SignOutResponse};
use serde_json::json;

use super::COUNT;
use super::fake_node::{Cluster, Mode};
use super::fake_provider::{FakeProvider, browser};
use crate::testing::{Answer, Outcome};

const CREATE: &str = "/chancery.access.v1.SignIns/CreateSignIn";
const SIGN_OUT: &str = "/chancery.access.v1.SignIns/SignOut";
const KEY: &str = "chancery/keys/prod.pem";
const TOKEN: &str = "head.s3cr3t.signature";

/// Only the first node works. It has the providers `corp` for people and `deploy` for jobs.
fn setup(cluster: Cluster) -> (Cluster, Arc<FakeProvider>) {
    cluster.nodes[1..]
        .iter()
        .for_each(|node| node.set(Mode::Closes));
    let provider = FakeProvider::start(&cluster);
    cluster.add_provider("corp", &provider.issuer, false);
    cluster.add_provider("deploy", &provider.issuer, true);
    (cluster, provider)
}

fn signed_in() -> Answer {
    let sign_in = SignIn {
        subject: "user:corp:alice".into(),
        expires_at: 3_600,
        ..SignIn::default()
    };
    Answer::ok(CREATE, &sign_in)
}

fn login_as_job(cluster: &Cluster, flags: &str) -> Outcome {
    cluster.run_with(
        "chancery",
        &format!("login -tokenFile -{flags}"),
        &format!("{TOKEN}\n"),
        &[],
    )
}

/// The key hash of the caller of call number `at`, whose certificate must be that of a sign-in.
fn caller(cluster: &Cluster, at: usize) -> String {
    let der = cluster.nodes[0].callers()[at].clone().unwrap();
    let (_, certificate) = x509_parser::parse_x509_certificate(&der).unwrap();
    assert_eq!(certificate.subject().to_string(), "CN=chancery sign-in");
    assert!(certificate.subject_alternative_name().unwrap().is_none());
    hex::encode(digest(&SHA256, certificate.public_key().raw))
}

#[test]
fn login_in_the_browser_binds_the_token_to_a_new_key() {
    let (cluster, provider) = setup(Cluster::with_context());
    provider.expect(json!({ "id_token": TOKEN, "access_token": "s3cr3t" }));
    cluster.nodes[0].expect(signed_in());
    let (command, opened) = browser(&cluster, "code=c0de");

    let outcome = cluster.run_with("chancery", "login -ttl 8h", "", &[("BROWSER", &command)]);
    assert!(
        outcome
            .out
            .starts_with("Signed in to prod as user:corp:alice for 1 h"),
        "{outcome:?}"
    );
    assert!(outcome.err.contains(&provider.issuer) && !format!("{outcome:?}").contains("s3cr3t"));

    let (opened, exchanged) = (
        cluster.runtime.block_on(opened).unwrap(),
        provider.request(0),
    );
    let challenge = URL_SAFE_NO_PAD.encode(digest(&SHA256, exchanged["code_verifier"].as_bytes()));
    assert_eq!(
        (&opened["code_challenge"], &*opened["scope"]),
        (&challenge, "openid groups")
    );
    assert_eq!(
        (&*exchanged["code"], &exchanged["redirect_uri"]),
        ("c0de", &opened["redirect_uri"])
    );
    assert_eq!(opened["nonce"], caller(&cluster, 0));
    let sent: CreateSignInRequest = cluster.nodes[0].request(0);
    assert_eq!(
        (&*sent.provider, &*sent.token, sent.ttl),
        ("corp", TOKEN, 28_800)
    );

    assert_eq!(cluster.path(KEY).metadata().unwrap().mode() & 0o777, 0o600);
    cluster.run("entry count");
    assert_eq!(caller(&cluster, 1), opened["nonce"]);
}

#[test]
fn login_provider_refuses_stores_no_key() {
    for (query, expected) in [
        (
            "error=access_denied&error_description=no%1b[2J",
            "no\\u{1b}[2J (access_denied)",
        ),
        ("code=c0de&iss=https://other.example.org", "another issuer"),
    ] {
        let (cluster, _provider) = setup(Cluster::with_context());
        let (command, _) = browser(&cluster, query);
        let outcome = cluster.run_with("chancery", "login", "", &[("BROWSER", &command)]);
        assert!(
            !outcome.success && outcome.err.contains(expected),
            "{}",
            outcome.err
        );
        assert!(!cluster.path(KEY).exists());
    }
}

#[test]
fn login_device_polls_until_the_person_confirms() {
    let (cluster, provider) = setup(Cluster::with_context());
    let page = |uri: &str| json!({ "device_code": "s3cr3t", "user_code": "AB-CD", "verification_uri": uri, "expires_in": 600, "interval": 1 });
    provider.expect(page(&provider.issuer));
    provider.expect(json!({ "error": "authorization_pending" }));
    provider.expect(json!({ "id_token": TOKEN }));
    cluster.nodes[0].expect(signed_in());

    let outcome = cluster.run("login -device");
    assert!(
        outcome.success && outcome.err.contains("AB-CD") && !outcome.err.contains("s3cr3t"),
        "{outcome:?}"
    );
    assert_eq!(provider.request(0)["nonce"], caller(&cluster, 0));
    assert_eq!(provider.request(2)["device_code"], "s3cr3t");

    provider.expect(page("file:///page"));
    assert!(
        cluster
            .run("login -device")
            .err
            .contains("must begin with https://")
    );
}

#[test]
fn login_in_github_actions_requests_the_token() {
    let (cluster, provider) = setup(Cluster::with_context());
    provider.expect(json!({ "value": TOKEN }));
    cluster.nodes[0].expect(signed_in());
    let url = format!("{}/token?api-version=2", provider.issuer);
    let variables = [
        ("ACTIONS_ID_TOKEN_REQUEST_URL", &*url),
        ("ACTIONS_ID_TOKEN_REQUEST_TOKEN", "b"),
    ];
    // The cluster must not choose the audience: it could use the token elsewhere.
    for line in ["login", "login -audience other"] {
        let outcome = cluster.run_with("chancery", line, "", &variables);
        assert!(outcome.err.contains("-audience"), "{outcome:?}");
    }
    let outcome = cluster.run_with("chancery", "login -audience chancery", "", &variables);
    assert!(outcome.success, "{outcome:?}");
    let request = provider.request(0);
    assert_eq!(
        (&*request["audience"], &*request["authorization"]),
        ("chancery", "Bearer b")
    );
    assert_eq!(
        cluster.nodes[0].request::<CreateSignInRequest>(0).provider,
        "deploy"
    );
}

#[test]
fn login_without_a_context_adds_one_for_the_server() {
    let (cluster, _provider) = setup(Cluster::start());
    cluster.nodes[0].expect(signed_in());
    let outcome = login_as_job(&cluster, " -server NODE1 -trustBundle BUNDLE");
    assert!(
        outcome.err.starts_with("Added the context example.org."),
        "{outcome:?}"
    );
    cluster.run("entry count -server NODE1");
    assert_eq!(caller(&cluster, 1), caller(&cluster, 0));
}

#[test]
fn login_again_replaces_the_sign_in_only_if_it_succeeds() {
    let (cluster, _provider) = setup(Cluster::with_context());
    let sign_out = || Answer::ok(SIGN_OUT, &SignOutResponse {});
    for answer in [
        signed_in(),
        Answer::refusal(CREATE, 16, "the token is refused"),
        signed_in(),
        sign_out(),
        sign_out(),
    ] {
        cluster.nodes[0].expect(answer);
    }
    let successes = [(); 3].map(|()| login_as_job(&cluster, "").success);
    assert_eq!(successes, [true, false, true]);
    assert_ne!(caller(&cluster, 2), caller(&cluster, 0));
    assert_eq!(caller(&cluster, 3), caller(&cluster, 0));

    assert_eq!(cluster.run("logout").out, "Signed out.\n");
    assert_eq!(caller(&cluster, 4), caller(&cluster, 2));
    assert_eq!(cluster.run("logout").out, "You are not signed in.\n");
}

#[test]
fn logout_cluster_down_deletes_the_key_and_fails() {
    let (cluster, _provider) = setup(Cluster::with_context());
    cluster.nodes[0].expect(signed_in());
    login_as_job(&cluster, "");
    cluster.nodes[0].set(Mode::Closes);
    let outcome = cluster.run("logout");
    assert!(
        !outcome.success && outcome.err.contains("the key is deleted"),
        "{outcome:?}"
    );
    assert!(!cluster.path(KEY).exists());
}

#[test]
fn call_without_a_valid_sign_in_says_to_log_in() {
    let (cluster, _provider) = setup(Cluster::with_context());
    for answer in [
        Answer::refusal(COUNT, 7, "denied"),
        signed_in(),
        Answer::refusal(COUNT, 16, "ended"),
    ] {
        cluster.nodes[0].expect(answer);
    }
    let error = cluster.run("entry count").err;
    assert!(
        error.ends_with("You are not signed in; run `chancery login -context prod`.\n"),
        "{error}"
    );
    login_as_job(&cluster, "");
    let error = cluster.run("entry count").err;
    assert!(
        error.contains("ended") && error.ends_with("(context prod).\n"),
        "{error}"
    );
}

#[test]
fn login_unclear_request_sends_no_token() {
    let (cluster, provider) = setup(Cluster::with_context());
    cluster.add_provider("partners", &provider.issuer, false);
    for (line, expected) in [
        ("login", "choose one with -provider: corp, partners"),
        ("login -provider other", "it has: corp, deploy, partners"),
        ("login -provider deploy", "-tokenFile"),
        ("login -tokenFile BUNDLE", "does not hold a JWT"),
        ("login -tokenFile eyJ.s3cr3t.c", "not the token"),
        ("login -socketPath /nonexistent", "needs no sign-in"),
    ] {
        let error = cluster.run(line).err;
        assert!(
            error.contains(expected) && !error.contains("s3cr3t"),
            "{line}: {error}"
        );
    }
    assert_eq!(cluster.calls(), [0, 0, 0]);
}
