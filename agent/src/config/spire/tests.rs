use std::time::Duration;

use chancery_client::state::Keys;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;
use crate::config::{Bootstrap, BuiltIn, RebootstrapMode};

const AGENT: &str = "trust_domain = \"spiffe://a.test\" server_address = \"::1\" server_port = \"8081\" \
                     trust_bundle_path = \"/b.pem\" data_dir = \"/d\"";
const TOKEN: &str = "NodeAttestor \"join_token\" { plugin_data {} }";
const KEYS_AND_UNIX: &str =
    "KeyManager \"memory\" {} WorkloadAttestor \"unix\" { plugin_data = {} }";

fn file(agent: &str, plugins: &str) -> String {
    format!("agent {{ {AGENT}\n{agent} }}\nplugins {{ {plugins} }}\n")
}

fn with_agent(keys: &str) -> String {
    file(keys, &format!("{TOKEN} {KEYS_AND_UNIX}"))
}

fn with_plugin(plugin: &str) -> String {
    file("", &format!("{TOKEN} {KEYS_AND_UNIX} {plugin}"))
}

fn converted(text: &str) -> Converted {
    convert(&Source::new(text, "agent.conf")).unwrap()
}

fn config(text: &str) -> Result<Config, String> {
    let config =
        convert(&Source::new(text, "agent.conf")).and_then(|c| c.config(Path::new("agent.conf")));
    config.map_err(|error| error.to_string())
}

#[test]
fn convert_short_file_has_the_defaults_of_spire() {
    let json = r#"{"agent": {"trust_domain": "a.test", "server_address": "::1", "server_port": 8081,
        "trust_bundle_path": "/b.pem", "data_dir": "/d"}, "plugins": {"NodeAttestor": [{"join_token": {}}],
        "KeyManager": [{"memory": {"plugin_data": {}}}], "WorkloadAttestor": {"unix": {}}}}"#;
    for text in [
        with_agent(""),
        with_agent("").replace('\n', "\r\n"),
        json.to_owned(),
    ] {
        let config = config(&text).unwrap();
        assert_eq!(config.trust_domain.to_string(), "a.test");
        assert_eq!(config.servers, ["[::1]:8081"]);
        assert_eq!(config.data_dir, Path::new("/d/chancery-agent-data"));
        assert_eq!(
            config.socket_path,
            Path::new("/tmp/spire-agent/public/api.sock")
        );
        assert_eq!((config.keys, config.log_level), (Keys::Memory, "info"));
        assert!(config.unix.is_some() && config.k8s.is_none() && config.docker.is_none());
        assert!(converted(&text).remarks_of(Severity::Warning).is_empty());
    }
}

#[test]
fn convert_keys_of_the_agent_keeps_their_meaning() {
    let text = with_agent(
        r#"log_level = "WARNING" socket_path = "s/api.sock" admin_socket_path = "/a/admin.sock" join_token = "canary"
        authorized_delegates = ["spiffe://a.test/d"] allowed_foreign_jwt_claims = ["c"] rebootstrap_mode = "auto"
        x509_svid_cache_max_size = 8 jwt_svid_cache_max_size = 0 workload_x509_svid_key_type = "ec-p256"
        sds { default_bundle_name = "null" default_all_bundles_name = "ROOTCA" }
        experimental { sync_interval = "9s" feature_flags = ["wit-svid"] require_pq_kem = false ratelimit { fetch_secrets = 3 } }"#,
    ) + "telemetry { Prometheus { port = 9988 } } health_checks { listener_enabled = true bind_port = \"8080\" }";
    let config = config(&text).unwrap();
    assert_eq!(config.log_level, "warn");
    assert_eq!(
        config.socket_path,
        std::env::current_dir().unwrap().join("s/api.sock")
    );
    assert_eq!(config.authorized_delegates, ["spiffe://a.test/d"]);
    assert_eq!(config.allowed_foreign_jwt_claims, ["c"]);
    assert_eq!(config.rebootstrap.mode, RebootstrapMode::Auto);
    assert_eq!(
        (config.cache.x509_svids, config.cache.jwt_svids),
        (8, 1_000)
    );
    assert_eq!(config.sds.unwrap().default_all_bundles_name, "ROOTCA");
    assert_eq!(config.sync_interval, Duration::from_secs(9));
    assert!(config.enable_wit_svids && config.limits.rates.fetch_secrets == 3);
    assert_eq!(
        config.telemetry.metrics_address,
        "127.0.0.1:9988".parse().ok()
    );
    assert_eq!(
        config.telemetry.health_address,
        "127.0.0.1:8080".parse().ok()
    );
    let converted = converted(&text);
    assert_eq!(
        converted.join_token.as_deref().map(String::as_str),
        Some("canary")
    );
    assert!(!converted.toml.contains("canary"), "{}", converted.toml);
}

#[test]
fn convert_attestors_enables_only_those_of_the_file() {
    let plugins = r#"KeyManager "disk" { plugin_data { directory = "/keys" } } NodeAttestor "aws_iid" {}
        WorkloadAttestor "k8s" { plugin_data { kubelet_read_only_port = "10255" } } WorkloadAttestor "systemd" {}
        WorkloadAttestor "docker" { enabled = false }
        SVIDStore "own" { plugin_cmd = "/own" plugin_data { a = "b" } }"#;
    let config = config(&file("", plugins)).unwrap();
    assert_eq!(config.built_in_attestor, Some(BuiltIn::AwsIid(None)));
    assert!(config.unix.is_none() && config.docker.is_none());
    assert!(config.k8s.is_some() && config.systemd.is_some());
    assert_eq!(
        (config.keys, config.plugins[0].name.as_str()),
        (Keys::Disk, "own")
    );
    let warnings = converted(&file("", plugins)).remarks_of(Severity::Warning);
    assert!(
        matches!(&warnings[..], [one] if one.contains("disk.plugin_data.directory")),
        "{warnings:?}"
    );
}

#[test]
fn convert_brokers_merges_both_sections() {
    let agent = r#"experimental { broker { bind_address = ":8443" brokers = [
        { id = "spiffe://a.test/b" allowed_reference_types = [{ type_url = "*" allow_over_tcp = true }] }] } }"#;
    let with = |id: &str| {
        let k8s = format!(
            r#"WorkloadAttestor "k8s" {{ plugin_data {{ experimental {{ broker {{ access_policy = "enforced"
            brokers = [{{ id = "{id}" pod_reference_scope = "cluster" }}] }} }} }} }}"#
        );
        file(agent, &format!("{TOKEN} {KEYS_AND_UNIX} {k8s}"))
    };
    let text = with("spiffe://a.test/b");
    let broker = config(&text).unwrap().broker.unwrap();
    assert!(broker.reviews_access && broker.brokers.len() == 1);
    assert!(
        converted(&text)
            .toml
            .contains("pod_reference_scope = \"cluster\"")
    );
    let error = config(&with("spiffe://a.test/other")).unwrap_err();
    assert!(error.contains("does not list the broker"), "{error}");
}

#[test]
fn config_with_a_setting_that_cannot_apply_refuses_and_names_it() {
    for (text, expected) in [
        (
            with_agent("tls_config { min_tls_version = \"VersionTLS14\" }"),
            "line 2: agent.tls_config.min_tls_version: ",
        ),
        (
            with_agent("disable_workload_api = true"),
            "agent.disable_workload_api",
        ),
        (
            with_agent("workload_x509_svid_key_type = \"rsa-1024\""),
            "agent.workload_x509_svid_key_type",
        ),
        (with_agent("insecure_bootstrap = true"), "set one of"),
        (
            with_agent("join_token = \"a\" join_token_file = \"/t\""),
            "remove one",
        ),
        (
            with_agent("x509_svid_cache_max_size = -1"),
            "must be at least 0",
        ),
        (
            with_agent("server_port = \"\""),
            "agent.server_port: must be configured",
        ),
        (
            with_agent("odd = 1"),
            "agent.odd: unknown key; SPIRE's agent",
        ),
        (
            with_agent("") + "telemetry { Prometheus { port = 1 tls {} } }",
            "metrics.tls",
        ),
        (
            with_plugin("WorkloadAttestor \"k8s\" { plugin_data { sigstore {} } }"),
            "no signatures",
        ),
        (
            with_plugin("WorkloadAttestor \"docker\" { plugin_data { sigstore {} } }"),
            "no signatures",
        ),
        (
            with_plugin("WorkloadAttestor \"slurm\" {}"),
            "slurm: not carried over",
        ),
        (
            with_plugin("NodeAttestor \"sshpop\" {}"),
            "exactly one enabled NodeAttestor",
        ),
        (
            file("", &format!("{TOKEN} KeyManager \"memory\" {{}}")),
            "another workload attestor",
        ),
        ("server {}".to_owned(), "SPIRE's server"),
        ("plugins {}".to_owned(), "no section `agent`"),
        ("agent {\n".to_owned(), "agent.conf: line "),
    ] {
        let error = config(&text).unwrap_err();
        assert!(error.contains(expected), "{expected}: {error}");
    }
}

#[test]
fn convert_with_flags_and_a_data_file_uses_them() {
    let text = file(
        "",
        &format!("NodeAttestor \"k8s_psat\" {{ plugin_data_file = \"/f\" }} {KEYS_AND_UNIX}"),
    );
    let flags = [
        ("server_port", "9".to_owned()),
        ("trust_bundle_path", "/given".to_owned()),
    ];
    let source = Source {
        flags: &flags,
        read_file: |_| Ok("cluster = \"demo\"".to_owned()),
        ..Source::new(&text, "agent.conf")
    };
    let config = convert(&source)
        .unwrap()
        .config(Path::new("agent.conf"))
        .unwrap();
    assert_eq!(config.servers, ["[::1]:9"]);
    assert!(matches!(config.bootstrap, Bootstrap::File(path, _) if path == Path::new("/given")));
    assert_eq!(config.k8s_psat.unwrap().cluster, "demo");
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn convert_of_any_values_returns_toml_and_remarks_of_one_line(
        keys in proptest::collection::vec((
            "log_level|data_dir|server_port|sds|experimental|authorized_delegates|socket_path|odd",
            r#"true|0|-?[1-9][0-9]{0,17}|"([a-z/:.é]|\\n|\\u001b){0,8}"|\[\]|\["a", 1\]|\{\}|\{ broker \{ brokers = \[(1|\{\})\] \} \}"#,
        ), 0..6),
    ) {
        let keys = Vec::from_iter(keys.iter().map(|(key, value)| format!("{key} = {value}")));
        let converted = converted(&with_agent(&keys.join("\n")));
        prop_assert!(converted.toml.parse::<toml::Table>().is_ok(), "{}", converted.toml);
        prop_assert!(converted.remarks.iter().all(|remark| !remark.to_string().contains(char::is_control)));
    }
}
