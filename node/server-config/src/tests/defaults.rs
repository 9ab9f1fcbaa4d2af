//! The two sets of defaults.

use chancery_raft_store::identity_record::IdentityRecord;

use super::*;
use crate::values::Values;

const DISK: &str =
    "[keys]\nbackend = 'disk'\ndisk = { directory = '/k', passphrase_file = '/p' }\n";
const OPEN_ATTESTORS: &str =
    "[node_attestors]\nhttp_challenge = {}\naws_iid.assume_role = 'reader'\n";
const HOUR: u64 = 3_600;

fn missing(text: &str) -> Vec<String> {
    let problems = parse(text).unwrap().missing_choices();
    problems.into_iter().map(|problem| problem.path).collect()
}

fn weak_keys(config: &Config) -> Vec<String> {
    let lines = config.weak_defaults();
    let key = |line: &String| line.split(' ').next().unwrap().to_owned();
    lines.iter().map(key).collect()
}

fn member(has_safe_defaults: bool) -> IdentityRecord {
    IdentityRecord {
        cluster_id: "c".into(),
        trust_domain: "example.org".into(),
        node_id: 1,
        peer_key: Vec::new(),
        boot: 1,
        store_made: true,
        founded: true,
        pins: Vec::new(),
        behind: false,
        diverged: false,
        has_safe_defaults,
        locations: None,
    }
}

#[test]
fn parse_for_a_new_cluster_returns_the_safe_values() {
    let attestor = "[node_attestors.http_challenge]\nallowed_dns_patterns = ['*']";
    let config = parse(&with("", &format!("{DISK}{attestor}"))).unwrap();
    assert_eq!(config.issuance.ca_ttl.as_secs(), 8_760 * HOUR);
    assert_eq!(u64::from(config.agents.return_within), 720 * HOUR);
    assert!(config.web.own_keys_only && config.issuance.unique_subjects);
    let attestors = &config.node_attestors.built_in;
    assert_eq!(attestors.allows_non_root_ports(), Some(false));
    assert_eq!(config.missing_choices(), []);
    assert!(config.weak_defaults().is_empty() && config.lifetime_warnings().is_empty());
}

#[test]
fn parse_with_short_roots_shortens_the_default_of_returns() {
    let config = parse(&with("issuance.ca_ttl = '48h'", DISK)).unwrap();
    assert_eq!(u64::from(config.agents.return_within), 24 * HOUR);
    assert_eq!(config.lifetime_warnings(), []);
}

#[test]
fn missing_choices_names_each_key_until_the_file_decides() {
    assert_eq!(
        missing(&with("", OPEN_ATTESTORS)),
        [
            "keys.backend",
            "node_attestors.http_challenge.allowed_dns_patterns",
            "node_attestors.aws_iid.allowed_account_ids"
        ]
    );
    let plain = "[keys]\nbackend = 'disk'\ndisk.directory = '/k'\n";
    assert_eq!(missing(&with("", plain)), ["keys.disk.passphrase_file"]);
    for decided in [
        with("", &format!("{plain}disk.allow_unencrypted = true")),
        with("defaults = 'spire'", OPEN_ATTESTORS),
        with("keys.backend = 'memory'", "[node_attestors.aws_iid]"),
        with(
            "keys.backend = 'memory'",
            "[node_attestors.aws_iid]\nassume_role = 'r'\nallowed_account_ids = ['*']",
        ),
    ] {
        assert!(missing(&decided).is_empty(), "{decided}");
    }
}

#[test]
fn job_that_a_strangers_repository_matches_is_an_error_or_a_weak_default() {
    let job = "[[sign_in.jobs]]\nname = 'deploy'\nissuer = 'https://ci.test'\naudience = 'a'";
    for (claims, expected) in [
        ("ref_type = 'tag'", 1),
        ("ref = 'refs/heads/main', environment = 'prod'", 1),
        ("repository_id = '7', ref_type = 'tag'", 0),
        ("project_id = '7'", 0),
    ] {
        let sections = format!("{DISK}{job}\nclaims = {{ {claims} }}");
        let of = |top| parse(&with(top, &sections)).unwrap();
        assert_eq!(of("").missing_choices().len(), expected, "{claims}");
        let older = of("defaults = 'spire'");
        assert_eq!(older.missing_choices(), []);
        let lines = older.weak_defaults().concat();
        assert_eq!(lines.matches("job \"deploy\"").count(), expected, "{lines}");
    }
}

#[test]
fn parse_for_a_member_of_an_older_cluster_keeps_its_values_and_names_them() {
    let dir = tempfile::tempdir().unwrap();
    let of = |top: &str| {
        let text = with(top, OPEN_ATTESTORS);
        parse(&text.replace("/var/lib/chancery", dir.path().to_str().unwrap())).unwrap()
    };
    let plain = "keys = { backend = 'disk', disk.directory = '/k' }";
    assert!(!of(plain).fits(&member(false)));
    member(false).save(dir.path()).unwrap();

    let config = of(plain);
    assert!(config.fits(&member(false)));
    assert_eq!(config, of(&format!("defaults = 'spire'\n{plain}")));
    assert_eq!(config.issuance.ca_ttl.as_secs(), 24 * HOUR);
    assert_eq!(config.agents.return_within, 0);
    assert!(!config.web.own_keys_only && !config.issuance.unique_subjects);
    assert_eq!(
        weak_keys(&config),
        [
            "keys.disk.passphrase_file",
            "node_attestors.http_challenge.allowed_dns_patterns",
            "node_attestors.aws_iid.allowed_account_ids",
            "issuance.ca_ttl",
            "issuance.unique_subjects",
            "agents.return_within",
            "api.admin_socket",
            "node_attestors.http_challenge.allow_non_root_ports"
        ]
    );
    let chosen = weak_keys(&of("agents.return_within = '0s'"));
    assert!(chosen[0] == "keys.backend" && !chosen.contains(&"agents.return_within".to_owned()));
    assert_eq!(of("defaults = 'safe'").defaults, Defaults::Safe);
}

#[test]
fn for_joiner_has_a_value_that_is_the_default_of_only_one_set() {
    let config = parse(&with("defaults = 'spire'\noidc.own_keys_only = true", "")).unwrap();
    let sent = Values::of(&config).for_joiner();
    assert_eq!(sent["defaults"].as_str(), Some("spire"));
    assert_eq!(sent["oidc"]["own_keys_only"].as_bool(), Some(true));
}
