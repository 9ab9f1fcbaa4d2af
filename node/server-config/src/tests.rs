//! Tests of the whole configuration: text in, values or problems out.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use chancery_base::duration::format_duration;
use chancery_config::{Kind, WhenAbsent};

use super::schema::KEYS;
use super::*;

mod defaults;
mod keys;
mod kubernetes;
mod machine;
mod node_attestors;
mod ratelimit;
mod upstream;
mod web;

const MINIMAL: &str = "
trust_domain = 'example.org'
data_dir = '/var/lib/chancery'
[api]
address = '127.0.0.1:8081'
";

fn parse(text: &str) -> Result<Config, ConfigErrors> {
    Config::parse(text, "test.toml")
}

/// Problems of `text` as lines.
fn problems(text: &str) -> Vec<String> {
    match parse(text) {
        Ok(_) => Vec::new(),
        Err(errors) => errors.problems.iter().map(ToString::to_string).collect(),
    }
}

/// The minimal file with additional top-level keys and sections.
fn with(top: &str, sections: &str) -> String {
    format!("{top}\n{MINIMAL}\n{sections}")
}

#[test]
fn parse_minimal_file_returns_the_documented_defaults() {
    let config = parse(MINIMAL).unwrap();
    assert_eq!(config.trust_domain.as_str(), "example.org");
    assert_eq!(config.data_dir, PathBuf::from("/var/lib/chancery"));
    assert_eq!(config.api.advertise.as_str(), "127.0.0.1:8081");
    assert_eq!(config.peer.advertise.as_str(), "127.0.0.1:8082");
    assert_eq!(
        config.api.admin_socket,
        PathBuf::from("/run/chancery/api.sock")
    );
    assert_eq!(
        config.api.limits.max_connection_age,
        Duration::from_secs(180)
    );
    assert_eq!(config.api.limits.max_connections, None);
    assert_eq!(config.api.limits.max_anonymous_connections_per_source, 200);
    assert_eq!(config.issuance.agent_ttl, Duration::from_secs(3_600));
    assert_eq!(
        config.issuance.default_jwt_svid_ttl,
        Duration::from_secs(300)
    );
    assert_eq!(config.issuance.ca_ttl, Duration::from_secs(86_400));
    assert_eq!(
        config.issuance.stale_issuance_limit,
        Duration::from_secs(600)
    );
    assert_eq!(config.issuance.ca_subject.organization, ["SPIFFE"]);
    assert_eq!(
        config.agents,
        Agents {
            return_within: 12 * 3_600,
            prune_expired_for: None,
            prune_batch_size: 1000,
            prune_tofu: false
        }
    );
    assert_eq!(config.raft.heartbeat(), Duration::from_millis(250));
    assert_eq!(
        config.raft.election(),
        (Duration::from_millis(300), Duration::from_millis(450))
    );
    assert_eq!(config.keys, Keys::Memory);
    assert_eq!((config.metrics, config.health), (None, None));
    assert!(config.spire_metric_names);
    // As in SPIRE: both limits apply, and no proxy is trusted.
    assert!(config.ratelimit.attestation && config.ratelimit.signing);
    assert_eq!(config.api.proxy_protocol_trusted_cidrs, []);
}

#[test]
fn parse_switches_and_ranges_returns_values_or_reports_their_paths() {
    let text = with(
        "",
        "proxy_protocol_trusted_cidrs = ['10.0.0.0/8', 'fd00::/8']\n[ratelimit]\nattestation = false",
    );
    let config = parse(&text).unwrap();
    assert!(!config.ratelimit.attestation && config.ratelimit.signing);
    let ranges: Vec<String> = config
        .api
        .proxy_protocol_trusted_cidrs
        .iter()
        .map(ToString::to_string)
        .collect();
    assert_eq!(ranges, ["10.0.0.0/8", "fd00::/8"]);
    let text = with(
        "",
        "proxy_protocol_trusted_cidrs = ['10.0.0.0/8', '10.0.0.1']\n[ratelimit]\nsigning = 'yes'",
    );
    assert_eq!(
        problems(&text),
        [
            "api.proxy_protocol_trusted_cidrs: item 2 must be an IP range, like \"10.0.0.0/8\" or \"fd00::/8\", not \"10.0.0.1\"",
            "ratelimit.signing: must be true or false, not string",
        ]
    );
}

#[test]
fn parse_with_many_errors_reports_all_with_their_paths() {
    let text = "
        data_dir = 7
        log_level = 'inof'
        admin_ids = ['spiffe://example.org/ok', 'example.org/bad']
        colour = 'red'
        [api]
        adress = '0.0.0.0:8081'
        max_connections = 0
        handshake_timeout = '10'
        [peer]
        address = 'localhost:8082'
        [cluster]
        peers = ['a.example:8082', 'a.example:8082', 'b.example:0']
        [issuance]
        mode = 'both'
        ca_key_type = 'rsa-1024'
        ca_ttl = '1h'
        intermediate_ttl = '601s'
        agent_ttl = '5m'
        stale_issuance_limit = '10m'
        [keys.pkcs11]
        module = '/usr/lib/token.so'
        [healt]
        address = '127.0.0.1:1'
        [raft.profile]
    ";
    let found = problems(text);
    let expected = [
        "admin_ids: \"example.org/bad\": scheme is missing or invalid",
        "api.adress: unknown key; did you mean `address`?",
        "api.advertise: is required, because api.address (0.0.0.0:8081) is a wildcard; set it to an address that others can connect to",
        "api.handshake_timeout: has no unit; write one of ns, us, ms, s, m, h, like \"10m\"",
        "api.max_connections: must be at least 1",
        "cluster.peers: item 3 needs a port other than 0",
        "colour: unknown key",
        "data_dir: must be a string, not integer",
        "healt: unknown key; did you mean `health`?",
        "issuance.ca_key_type: must be \"ec-p256\", \"ec-p384\", \"rsa-2048\" or \"rsa-4096\"; did you mean \"rsa-2048\"?",
        "issuance.intermediate_ttl: is 10m1s, more than a sixth of issuance.ca_ttl (1h): its authority could expire first; lower it",
        "issuance.mode: must be \"direct\" or \"intermediate\"",
        "issuance.stale_issuance_limit: is 10m, more than issuance.agent_ttl (5m): a node that lost the quorum could renew a banned agent forever; lower it",
        "keys.pkcs11.module: has no effect while keys.backend is \"memory\": remove it or set keys.backend = \"pkcs11\"",
        "log_level: must be \"panic\", \"fatal\", \"error\", \"warn\", \"info\", \"debug\" or \"trace\"; did you mean \"info\"?",
        "peer.address: must be an IP address and a port, like \"127.0.0.1:8081\" or \"[::]:8081\", not \"localhost:8082\"",
        "raft.profile: must be a string, not table",
        "trust_domain: is required",
    ];
    assert_eq!(found, expected, "{found:#?}");
}

#[test]
fn display_of_errors_names_the_file_and_counts_the_problems() {
    let errors = parse("data_dir = '/x'\nx = 1").unwrap_err();
    let text = errors.to_string();
    assert!(text.starts_with("test.toml: 3 problems\n  "), "{text}");
}

#[test]
fn parse_invalid_toml_reports_the_line() {
    let text = problems("trust_domain = 'example.org'\ndata_dir = ").concat();
    assert!(text.contains("line 2"), "{text}");
}

#[test]
fn parse_key_in_wrong_section_suggests_the_right_one() {
    assert_eq!(
        problems(&with("agent_ttl = '1h'", "")),
        ["agent_ttl: unknown key; did you mean `issuance.agent_ttl`?"]
    );
    assert_eq!(
        problems("api = 1\ntrust_domain='a'\ndata_dir='/a'")[0],
        "api: is a section, write [api]"
    );
}

#[test]
fn parse_agents_section_returns_its_values() {
    let text = "[agents]\nprune_expired_for = '720h'\nprune_batch_size = 5\nprune_tofu = true";
    let expected = Agents {
        return_within: 12 * 3_600,
        prune_expired_for: Some(Duration::from_secs(720 * 3_600)),
        prune_batch_size: 5,
        prune_tofu: true,
    };
    assert_eq!(parse(&with("", text)).unwrap().agents, expected);
    assert_eq!(
        problems(&with("", "[agents]\nprune_tofu = 'yes'")),
        ["agents.prune_tofu: must be true or false, not string"]
    );
}

#[test]
fn stale_issuance_limit_is_at_most_agent_ttl() {
    let config = parse(&with("", "[issuance]\nagent_ttl = '5m'")).unwrap();
    assert_eq!(
        config.issuance.stale_issuance_limit,
        Duration::from_secs(300)
    );
    for (limit, ok) in [("0s", true), ("5m", true), ("5m1s", false)] {
        let text = with(
            "",
            &format!("[issuance]\nagent_ttl = '5m'\nstale_issuance_limit = '{limit}'"),
        );
        assert_eq!(parse(&text).is_ok(), ok, "{limit}");
    }
}

#[test]
fn check_cluster_reports_invalid_peers_and_missing_secret() {
    let list = |peers: &str, more: &str| {
        problems(&with(
            "",
            &format!("[peer]\nadvertise = 'a.example:1'\n[cluster]\npeers = [{peers}]\n{more}"),
        ))
    };
    let secret = "secret_file = '/s'";
    assert!(list("'a.example:1'", "").is_empty());
    assert!(list("'a.example:1', 'b.example:1', 'c.example:1'", secret).is_empty());
    assert_eq!(
        list("'a.example:1', 'b.example:1', 'c.example:1'", ""),
        ["cluster.secret_file: is required, because cluster.peers has more than one node"]
    );
    assert_eq!(
        list("'a.example:1', 'b.example:1'", secret),
        [
            "cluster.peers: has 2 nodes; use an odd number, because an even one tolerates no more failures than one node less"
        ]
    );
    assert_eq!(
        list("'a.example:1', 'b.example:1', 'b.example:1'", secret),
        ["cluster.peers: lists b.example:1 twice"]
    );
}

#[test]
fn unlisted_node_without_token_says_how_to_join() {
    let config = |more: &str| {
        let cluster = format!(
            "[peer]\nadvertise = 'd.example:1'\n[cluster]\n\
             peers = ['a.example:1', 'b.example:1', 'c.example:1']\nsecret_file = '/s'\n{more}"
        );
        parse(&with("", &cluster)).unwrap()
    };
    let copied = config("").unlisted().unwrap();
    for part in [
        "whose peer.advertise is d.example:1",
        "`chancery invite server`",
        "cluster.join_token_file",
    ] {
        assert!(copied.contains(part), "{copied}");
    }
    assert_eq!(config("join_token_file = '/t'").unlisted(), None);
}

#[test]
fn host_port_from_str_accepts_only_addresses_to_connect_to() {
    for (text, ok) in [
        ("node-1.example:8082", true),
        ("node_1:8082", true),
        ("node-1.example.:8082", true),
        ("10.0.0.1:8082", true),
        ("[::1]:8082", true),
        ("0.0.0.0:8082", false),
        ("[::]:8082", false),
        ("::1:8082", false),
        ("[10.0.0.1]:8082", false),
        ("node:0", false),
        ("node:65536", false),
        ("node:+1", false),
        ("node", false),
        (":8082", false),
        ("-node:1", false),
        ("node..example:1", false),
        ("no de:1", false),
        ("10.0.0.256:1", false),
        ("http://node:1", false),
    ] {
        assert_eq!(text.parse::<HostPort>().is_ok(), ok, "{text}");
    }
}

#[test]
fn check_listeners_reports_shared_addresses_except_metrics_and_health() {
    let same = with(
        "",
        "[metrics]\naddress = '127.0.0.1:1'\n[health]\naddress = '127.0.0.1:1'",
    );
    assert_eq!(
        parse(&same).unwrap().metrics,
        Some(SocketAddr::from(([127, 0, 0, 1], 1)))
    );
    assert_eq!(
        problems(&with(
            "",
            "[peer]\naddress = '127.0.0.1:8081'\n[health]\naddress = '127.0.0.1:8081'"
        )),
        [
            "health.address: is the same as api.address; use another port",
            "health.address: is the same as peer.address; use another port",
            "peer.address: is the same as api.address; use another port",
        ]
    );
    assert_eq!(
        problems(&with(
            "",
            "[metrics]\naddress = '0.0.0.0:8082'\n[federation.bundle_endpoint]\naddress = '[::]:8081'"
        )),
        [
            "federation.bundle_endpoint.address: overlaps with api.address (127.0.0.1:8081); use another port",
            "metrics.address: overlaps with peer.address (127.0.0.1:8082); use another port",
        ]
    );
}

#[test]
fn check_health_paths_reports_invalid_and_equal_paths() {
    let config = parse(&with("", "[health]\nlive_path = '/healthz'")).unwrap();
    assert_eq!(
        (
            config.health_paths.live.as_str(),
            config.health_paths.ready.as_str()
        ),
        ("/healthz", "/ready")
    );
    let health = |keys: &str| problems(&with("", &format!("[health]\n{keys}")));
    let form = "must begin with / and contain only letters, digits and / - . _ ~";
    for wrong in ["ready", "/a b", "/ready?for=write", "/\u{fc}"] {
        assert_eq!(
            health(&format!("ready_path = '{wrong}'")),
            [format!("health.ready_path: {form}")]
        );
    }
    assert_eq!(
        health("live_path = '/ready'"),
        ["health.ready_path: is the same as health.live_path; use another path"]
    );
    assert_eq!(
        health("live_path = '/metrics'"),
        ["health.live_path: is /metrics, which serves the metrics; use another path"]
    );
}

#[test]
fn disable_jwt_svids_is_false_by_default() {
    assert!(!parse(MINIMAL).unwrap().issuance.disable_jwt_svids);
    let off = with("", "[issuance]\ndisable_jwt_svids = true");
    assert!(parse(&off).unwrap().issuance.disable_jwt_svids);
    assert_eq!(
        problems(&with("", "[issuance]\ndisable_jwt_svids = 'yes'")),
        ["issuance.disable_jwt_svids: must be true or false, not string"]
    );
}

#[test]
fn check_socket_reports_long_and_relative_paths() {
    let at = |bytes: usize| {
        let directory = format!("/{}", "d".repeat(bytes - 1));
        problems(&format!("{MINIMAL}admin_socket = '{directory}/api.sock'"))
    };
    assert!(at(87).is_empty());
    assert_eq!(at(88).len(), 1);
    assert_eq!(
        problems(&format!("{MINIMAL}admin_socket = 'api.sock'")).len(),
        1
    );
}

#[test]
fn parse_numbers_and_durations_enforces_both_bounds() {
    let file = |path: &str, literal: &str| {
        let (section, name) = path.split_once('.').expect("numbers are in sections");
        let (section, name) = match name.split_once('.') {
            Some((inner, name)) => (format!("{section}.{inner}"), name),
            None => (section.to_owned(), name),
        };
        let mut text =
            format!("trust_domain = 'a'\ndata_dir = '/a'\n[{section}]\n{name} = {literal}\n");
        if section == "api" {
            text.push_str("address = '127.0.0.1:1'\n");
        } else {
            text.push_str("[api]\naddress = '127.0.0.1:1'\n");
        }
        problems(&text)
            .into_iter()
            .filter(|p| p.starts_with(path))
            .collect::<Vec<_>>()
    };
    let mut checked = 0;
    for key in KEYS.iter() {
        let cases = match key.kind {
            Kind::Integer { min, max } => vec![
                (min.to_string(), true),
                ((min - 1).to_string(), false),
                (max.to_string(), true),
                ((max + 1).to_string(), false),
            ],
            Kind::Duration { min, max } => {
                let nano = Duration::from_nanos(1);
                let quoted = |d| format!("'{}'", format_duration(d));
                let mut cases = vec![(quoted(min), true), (quoted(max + nano), false)];
                if let Some(less) = min.checked_sub(nano) {
                    cases.push((quoted(less), false));
                }
                // These have a second, lower bound: another key.
                let bound = [
                    "issuance.stale_issuance_limit",
                    "issuance.intermediate_ttl",
                    "sign_in.default_ttl",
                ];
                cases.push((quoted(max), !bound.contains(&key.path)));
                cases
            }
            _ => continue,
        };
        for (literal, ok) in cases {
            assert_eq!(
                file(key.path, &literal).is_empty(),
                ok,
                "{} = {literal}",
                key.path
            );
        }
        checked += 1;
    }
    assert!(checked > 15, "only {checked} keys have bounds");
}

#[test]
fn parse_with_all_defaults_written_equals_minimal_file() {
    let mut table = MINIMAL.parse::<toml::Table>().unwrap();
    let spelled = {
        for key in KEYS.iter() {
            let WhenAbsent::Literal(literal) = key.default else {
                continue;
            };
            if key.path == "api.address" {
                continue;
            }
            let value = format!("v = {literal}")
                .parse::<toml::Table>()
                .unwrap()
                .remove("v")
                .unwrap();
            let mut at = &mut table;
            let mut parts: Vec<&str> = key.path.split('.').collect();
            let name = parts.pop().unwrap();
            for part in parts {
                at = at
                    .entry(part)
                    .or_insert_with(|| toml::Value::Table(toml::Table::new()))
                    .as_table_mut()
                    .unwrap();
            }
            at.insert(name.to_owned(), value);
        }
        toml::to_string(&table).unwrap()
    };
    assert_eq!(parse(&spelled).unwrap(), parse(MINIMAL).unwrap());
}

/// serde's error for an unknown field lists the known ones, which must be the schema's.
#[test]
fn schema_and_raw_web_have_the_same_keys() {
    let full = ConfigFile::new(toml::Table::new()).table(schema::WEB);
    for section in [
        "federation",
        "federation.bundle_endpoint",
        "federation.bundle_endpoint.acme",
        "federation.bundle_endpoint.serving_cert_file",
        "oidc",
        "oidc.acme",
        "oidc.serving_cert_file",
    ] {
        let mut table = full.clone();
        let mut at = &mut table;
        for part in section.split('.') {
            at = at
                .entry(part)
                .or_insert_with(|| toml::Value::Table(toml::Table::new()))
                .as_table_mut()
                .unwrap();
        }
        at.insert("zzz".into(), toml::Value::Integer(1));
        let error = table.try_into::<raw::RawWeb>().unwrap_err().to_string();
        let mut known: Vec<&str> = error
            .lines()
            .next()
            .unwrap()
            .split('`')
            .skip(3)
            .step_by(2)
            .collect();
        let prefix = format!("{section}.");
        let mut schema: Vec<&str> = KEYS
            .iter()
            .filter_map(|k| k.path.strip_prefix(prefix.as_str())?.split('.').next())
            .collect();
        schema.sort_unstable();
        schema.dedup();
        known.sort_unstable();
        assert_eq!(known, schema, "[{section}] {error}");
    }
}

#[test]
fn sample_configuration_is_valid() {
    let config = Config::load(std::path::Path::new("../../deploy/chancery.example.toml")).unwrap();
    assert_eq!(config.cluster.peers.len(), 3);
    assert!(config.admin_ids.is_empty() && config.missing_choices().is_empty());
    // Prometheus gives the ports from 9100 to 9999 to exporters, which run on the same hosts.
    let ports = [config.metrics, config.health].map(|address| address.unwrap().port());
    assert!(
        ports.iter().all(|port| !(9100..=9999).contains(port)),
        "{ports:?}"
    );
}

#[test]
fn parse_storage_section_has_defaults_and_bounds() {
    let of = |section: &str| parse(&format!("{MINIMAL}\n{section}"));
    let storage = of("").unwrap().storage;
    assert_eq!((storage.min_free, storage.reserve), (256 << 20, 192 << 20));
    let storage = of("[storage]\nmin_free_mib = 16\nreserve_mib = 0")
        .unwrap()
        .storage;
    assert_eq!((storage.min_free, storage.reserve), (16 << 20, 0));
    for bad in [
        "min_free_mib = 15",
        "reserve_mib = -1",
        "min_free = 16",
        "reserve_mib = \"1MiB\"",
    ] {
        assert!(of(&format!("[storage]\n{bad}")).is_err(), "{bad}");
    }
}

#[test]
fn parse_scope_accepts_both_with_keys_in_files() {
    let scope = |text: &str| parse(&with("", text)).map(|c| c.issuance.authority_scope);
    assert_eq!(scope("").unwrap(), None);
    let per_node = scope("[issuance]\nauthority_scope = 'per-node'").unwrap();
    assert_eq!(
        per_node,
        Some(chancery_raft_store::model::AuthorityScope::PerNode)
    );
    assert!(
        scope("[issuance]\nauthority_scope = 'shared'")
            .unwrap()
            .is_some()
    );
}
