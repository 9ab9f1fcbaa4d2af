use std::collections::BTreeSet;

use super::*;

const SMALL: &str = include_str!("samples/small.conf");
const PRODUCTION: &str = include_str!("samples/production.conf");
const JSON: &str = include_str!("samples/small.json");

fn translated(text: &str) -> Translation {
    let translation = translate(text, "server.conf").unwrap();
    // The result is always valid TOML.
    translation.toml.parse::<toml::Table>().unwrap();
    translation
}

/// `line path: text` of the remark on `path`.
fn remark(translation: &Translation, path: &str) -> String {
    let found: Vec<_> = translation
        .remarks
        .iter()
        .filter(|remark| remark.path == path)
        .collect();
    match found.as_slice() {
        [one] => format!("{} {one}", one.line.unwrap_or(0)),
        _ => panic!("{path}: {found:?} of {:#?}", translation.remarks),
    }
}

fn table(translation: &Translation) -> toml::Table {
    translation.toml.parse().unwrap()
}

fn value<'t>(table: &'t toml::Table, path: &str) -> Option<&'t toml::Value> {
    let mut parts = path.split('.');
    let first = table.get(parts.next()?)?;
    parts.try_fold(first, |value, part| value.as_table()?.get(part))
}

#[test]
fn translate_small_file_returns_a_valid_configuration() {
    let small = translated(SMALL);
    assert_eq!(small.left_open, [], "{}", small.toml);
    let config = Config::parse(&small.toml, "test").unwrap();
    assert_eq!(config.trust_domain.to_string(), "lab.example");
    assert_eq!(config.api.address.to_string(), "127.0.0.1:8081");
    assert_eq!(config.data_dir.to_str(), Some("/opt/spire/data/chancery"));
    let paths: Vec<_> = small.remarks.iter().map(|r| r.path.as_str()).collect();
    assert_eq!(
        paths,
        [
            "server.data_dir",
            "plugins.DataStore.sql",
            "defaults",
            "cluster.peers"
        ]
    );
    assert!(
        small
            .toml
            .contains("\n# peers = [\"node-1.example.org:8082\"")
    );
    assert!(small.toml.contains("log_level = \"debug\"\n"));
    assert_eq!(
        config.log_file.as_deref(),
        Some(std::path::Path::new("/var/log/spire.log"))
    );
    assert!(config.log_source_location);
}

#[test]
fn translate_k8s_psat_returns_its_clusters() {
    let plugin = r#"plugins { NodeAttestor "k8s_psat" { plugin_data { clusters = {
        "a" = { service_account_allow_list = ["spire:agent"] audience = [] kube_config_file = "" }
        "b" = { service_account_allow_list = ["x:y"] use_pod_uid_for_agent_id = true }
    } } } }"#;
    let config = Config::parse(&translated(&format!("{SMALL}\n{plugin}")).toml, "test").unwrap();
    let [a, b] = &config.kubernetes.attested_clusters[..] else {
        panic!("{:?}", config.kubernetes)
    };
    assert_eq!(a.service_account_allow_list, ["spire:agent"]);
    assert_eq!((&a.audience, &a.kube_config_file), (&Some(vec![]), &None));
    assert!(b.name == "b" && b.use_pod_uid_for_agent_id && b.audience.is_none());
}

#[test]
fn translate_keys_with_a_counterpart_adds_no_remarks() {
    let translation = translated(
        "server { log_level = \"FATAL\" disable_jwt_svids = true log_source_location = false }\n\
         health_checks { live_path = \"/alive\" }",
    );
    let carried = table(&translation);
    for (path, expected) in [
        ("log_level", "fatal".into()),
        ("log_source_location", false.into()),
        ("issuance.disable_jwt_svids", true.into()),
        ("health.live_path", toml::Value::from("/alive")),
    ] {
        assert_eq!(value(&carried, path), Some(&expected), "{path}");
    }
    let named = |section: &str| {
        let mut paths = translation.remarks.iter().map(|remark| &remark.path);
        paths.any(|path| path.starts_with(section))
    };
    assert!(!named("server") && !named("health_checks"));
}

#[test]
fn parse_with_the_file_of_another_program_names_that_program() {
    for text in [SMALL, PRODUCTION, JSON] {
        let error = Config::parse(text, "test").unwrap_err().to_string();
        assert!(error.contains("`chancery migrate config"), "{error}");
        assert_eq!(error.lines().count(), 2, "{error}");
    }
    for (text, expected) in [
        ("agent {}", "`chancery-agent migrate config"),
        ("servers = 'a:1'\nsocket_path = '/s'", "`chancery-agent run"),
    ] {
        let error = Config::parse(text, "test").unwrap_err().to_string();
        assert!(
            error.contains(expected) && error.lines().count() == 2,
            "{error}"
        );
    }
    let error = Config::parse("[api\n", "test").unwrap_err().to_string();
    assert!(error.contains("line 1"), "{error}");
}

#[test]
fn translate_json_returns_the_same_as_hcl() {
    let json = translated(JSON);
    let small = translated(SMALL);
    let (mut json_table, small_table) = (table(&json), table(&small));
    // The sample leaves out the socket, whose default is SPIRE's.
    let api = json_table["api"].as_table_mut().unwrap();
    api.insert(
        "admin_socket".into(),
        "/tmp/spire-server/private/api.sock".into(),
    );
    assert_eq!(json_table, small_table);
    assert!(
        remark(&json, "plugins.NodeAttestor.x509pop.plugin_data_file").contains("was not read")
    );
}

#[test]
fn translate_large_file_converts_or_reports_every_key() {
    let large = translated(PRODUCTION);
    let carried = table(&large);
    for (path, expected) in [
        ("trust_domain", "prod.example"),
        ("data_dir", "/var/lib/spire/chancery"),
        ("log_level", "warn"),
        ("log_format", "json"),
        ("log_file", "/var/log/spire/server.log"),
        ("api.address", "0.0.0.0:9081"),
        ("api.admin_socket", "/run/spire/api.sock"),
        ("issuance.agent_ttl", "6h"),
        ("issuance.ca_ttl", "168h"),
        ("issuance.default_jwt_svid_ttl", "10m"),
        ("issuance.jwt_issuer", "https://oidc.prod.example"),
        ("metrics.address", "0.0.0.0:9988"),
        ("metrics.tls.key_file", "/x.key"),
        ("health.address", "127.0.0.1:8080"),
        ("health.live_path", "/healthz"),
        ("federation.bundle_endpoint.address", "0.0.0.0:8443"),
        ("federation.bundle_endpoint.profile", "https_spiffe"),
        ("keys.backend", "disk"),
        ("keys.disk.directory", "/var/lib/spire/chancery-keys"),
    ] {
        let found = value(&carried, path).and_then(toml::Value::as_str);
        assert_eq!(found, Some(expected), "{path}");
    }
    let organizations = value(&carried, "issuance.ca_subject.organization").unwrap();
    assert_eq!(organizations[0].as_str(), Some("Example \"Prod\""));
    assert_eq!(
        value(&carried, "admin_ids")
            .unwrap()
            .as_array()
            .unwrap()
            .len(),
        2
    );
    for (path, expected) in [
        ("server.data_dir", "7 server.data_dir: carried over as"),
        (
            "server.audit_log_enabled",
            "14 server.audit_log_enabled: carried over as audit.to_log",
        ),
        (
            "server.ca_subject.street",
            "23 server.ca_subject.street: unknown key",
        ),
        (
            "server.default_x509_svid_ttl",
            "25 server.default_x509_svid_ttl: not carried over: issuance.default_x509_svid_ttl must \
             be at least 5s; it stands in the result as a comment",
        ),
        ("server.agent_tll", "29 server.agent_tll: unknown key"),
        (
            "server.experimental.teleport",
            "34 server.experimental.teleport: unknown key",
        ),
        (
            "server.experimental.events_based_cache",
            "32 server.experimental.events_based_cache: not n",
        ),
        (
            "server.federation.federates_with.broken.example",
            "48 server.federation.federates_with.broken.example: not carried over: it lacks its URL",
        ),
        (
            "plugins.DataStore.sql",
            "52 plugins.DataStore.sql: not needed",
        ),
        (
            "plugins.KeyManager.disk",
            "56 plugins.KeyManager.disk: keys stay in files: those of t",
        ),
        (
            "plugins.NodeAttestor.sshpop",
            "59 plugins.NodeAttestor.sshpop: not carried over: it is sw",
        ),
        (
            "plugins.UpstreamAuthority.aws_pca",
            "60 plugins.UpstreamAuthority.aws_pca: not carried over: it is n",
        ),
        (
            "plugins.Notifier.k8sbundle",
            "61 plugins.Notifier.k8sbundle: not carried over",
        ),
        (
            "plugins.Gizmo.x",
            "62 plugins.Gizmo.x: unknown type of plugin",
        ),
        ("telemetry.Statsd", "66 telemetry.Statsd: not carried over"),
        ("extra", "76 extra: unknown key"),
    ] {
        let found = remark(&large, path);
        assert!(found.starts_with(expected), "{found}");
    }
    let partners = value(&carried, "federation.federates_with").and_then(toml::Value::as_array);
    let partners: Vec<_> = partners
        .unwrap()
        .iter()
        .map(|partner| {
            ["trust_domain", "bundle_endpoint_url", "endpoint_spiffe_id"]
                .map(|key| partner.get(key).map_or("", |value| value.as_str().unwrap()))
        })
        .collect();
    assert_eq!(
        partners,
        [
            ["partner.example", "https://partner.example/bundle.json", ""],
            [
                "other.example",
                "https://other.example:8443/it's?here",
                "spiffe://other.example/spire/server"
            ]
        ]
    );
    // Remarks are in order, and also in the file.
    let lines: Vec<_> = large.remarks.iter().filter_map(|r| r.line).collect();
    assert!(lines.is_sorted());
    for remark in &large.remarks {
        assert!(large.toml.contains(&remark.text), "{remark}");
    }
    let open: Vec<_> = large.left_open.iter().map(|p| p.path.as_str()).collect();
    assert_eq!(open, ["api.advertise"], "{:?}", large.left_open);
}

#[test]
fn translate_knows_every_key_of_spire() {
    // From SPIRE's list of keys. No remark may say that one is unknown.
    let server = [
        "admin_ids",
        "agent_ttl",
        "audit_log_enabled",
        "bind_address",
        "bind_port",
        "ca_key_type",
        "ca_ttl",
        "data_dir",
        "default_x509_svid_ttl",
        "default_jwt_svid_ttl",
        "disable_jwt_svids",
        "jwt_issuer",
        "jwt_key_type",
        "log_file",
        "log_level",
        "log_format",
        "log_source_location",
        "prune_attested_nodes_expired_for",
        "prune_attested_nodes_batch_size",
        "prune_tofu_nodes",
        "proxy_protocol_trusted_cidrs",
        "socket_path",
        "trust_domain",
        "max_attested_node_info_staleness",
        "profiling_enabled",
        "profiling_port",
        "profiling_freq",
        "profiling_names",
    ];
    let experimental = [
        "agent_spiffe_id_as_selector",
        "auth_opa_policy_engine",
        "cache_reload_interval",
        "full_cache_reload_interval",
        "events_based_cache",
        "prune_events_older_than",
        "event_timeout",
        "sql_transaction_timeout",
        "require_pq_kem",
        "feature_flags",
        "named_pipe_name",
    ];
    let assign = |keys: &[&str]| {
        keys.iter()
            .map(|key| format!("{key} = \"1\"\n"))
            .collect::<String>()
    };
    let file = format!(
        "SERVER {{ {} ca_subject {{}} ratelimit {{ attestation = 1 signing = 0 }} federation {{}} \
         experimental {{ {} }} }}",
        assign(&server).to_uppercase(),
        assign(&experimental)
    );
    let translation = translated(&file);
    let unknown: BTreeSet<_> = translation
        .remarks
        .iter()
        .filter(|remark| remark.text.contains("unknown"))
        .collect();
    assert!(unknown.is_empty(), "{unknown:?}");
}

#[test]
fn translate_bundle_endpoint_converts_its_certificate() {
    let endpoint = |rest: &str| {
        translated(&format!(
            "server {{ federation {{ bundle_endpoint {{ port = 443 refresh_hint = \"10m\" {rest} }} }} }}"
        ))
    };
    let acme = "acme { domain_name = \"a.example\" email = \"a@a.example\" tos_accepted = true }";
    let files = "serving_cert_file { cert_file_path = \"/c\" key_file_path = \"/k\" file_sync_interval = \"30s\" }";
    for (rest, expected) in [
        (
            format!("profile \"https_web\" {{ {acme} }}"),
            "acme.domain_name = a.example",
        ),
        (acme.to_owned(), "acme.email = a@a.example"),
        (
            format!("profile \"https_web\" {{ {files} }}"),
            "serving_cert_file.file_sync_interval = 30s",
        ),
    ] {
        let translation = endpoint(&rest);
        let carried = table(&translation);
        let (key, expected) = expected.split_once(" = ").unwrap();
        for (key, expected) in [
            (key, expected),
            ("address", "0.0.0.0:443"),
            ("refresh_hint", "10m"),
            ("profile", "https_web"),
        ] {
            let found = value(&carried, &format!("federation.bundle_endpoint.{key}"));
            assert_eq!(
                found.and_then(toml::Value::as_str),
                Some(expected),
                "{rest}"
            );
        }
        let mut remarks = translation.remarks.iter();
        assert!(!remarks.any(|remark| remark.path.contains("federation")));
    }
    let without = translated("server { federation { bundle_endpoint { address = \"0.0.0.0\" } } }");
    assert!(remark(&without, "server.federation.bundle_endpoint").contains("a port"));
}

#[test]
fn translate_x509pop_converts_its_keys() {
    let translation = translated(
        "plugins { NodeAttestor \"x509pop\" { plugin_data {\n\
         mode = \"external_pki\"\n ca_bundle_path = \"/etc/roots.pem\"\n\
         agent_path_template = \"/{{ .PluginName }}/{{ .Fingerprint }}\"\n\
         max_intermediates = 2\n verify_client_ip = true\n odd = 1 } } }",
    );
    let table = table(&translation);
    for (key, written) in [
        ("mode", "external_pki".into()),
        ("ca_bundle_path", "/etc/roots.pem".into()),
        (
            "agent_path_template",
            "/{{ .PluginName }}/{{ .Fingerprint }}".into(),
        ),
        ("max_intermediates", toml::Value::Integer(2)),
        ("verify_client_ip", toml::Value::Boolean(true)),
    ] {
        let ours = format!("node_attestors.x509pop.{key}");
        assert_eq!(value(&table, &ours), Some(&written), "{ours}");
    }
    let odd = remark(&translation, "plugins.NodeAttestor.x509pop.plugin_data.odd");
    assert!(
        odd.starts_with("7 plugins.NodeAttestor.x509pop.plugin_data.odd: unknown key"),
        "{odd}"
    );
}

#[test]
fn translate_upstream_authority_converts_disk_and_spire() {
    let translated =
        |plugin: &str| translated(&format!("plugins {{ UpstreamAuthority {plugin} }}"));
    let written = |translation: &Translation, path: &str| {
        let found = table(translation);
        value(&found, &format!("upstream.{path}")).map(ToString::to_string)
    };
    let disk = translated(
        "\"disk\" { plugin_data { cert_file_path = \"/ca.pem\" key_file_path = \"/ca.key\" odd = 1 } }",
    );
    for (path, wanted) in [
        ("authority", Some("\"disk\"")),
        ("disk.cert_file_path", Some("\"/ca.pem\"")),
        ("disk.key_file_path", Some("\"/ca.key\"")),
        ("disk.bundle_file_path", None),
    ] {
        assert_eq!(written(&disk, path).as_deref(), wanted, "{path}");
    }
    let odd = remark(&disk, "plugins.UpstreamAuthority.disk.plugin_data.odd");
    assert!(odd.contains("unknown key"), "{odd}");

    let nested = translated(
        "\"spire\" { plugin_data { server_address = \"root.example\" server_port = 8081 workload_api_socket = \"/a.sock\" } }",
    );
    for (path, wanted) in [
        ("authority", "\"parent\""),
        ("parent.servers", "[\"root.example:8081\"]"),
        ("parent.workload_api_socket", "\"/a.sock\""),
    ] {
        assert_eq!(written(&nested, path).as_deref(), Some(wanted), "{path}");
    }

    let vault = translated(
        r#""vault" { plugin_data { vault_addr = "https://v:8200" pki_mount_point = "ca" insecure_skip_verify = true
            approle_auth { approle_id = "role" approle_secret_id = "canary" } } }"#,
    );
    for (path, wanted) in [
        ("authority", "\"vault\""),
        ("vault.vault_addr", "\"https://v:8200\""),
        ("vault.pki_mount_point", "\"ca\""),
        ("vault.approle_auth.approle_id", "\"role\""),
    ] {
        assert_eq!(written(&vault, path).as_deref(), Some(wanted), "{path}");
    }
    assert!(!vault.toml.contains("canary") && vault.toml.contains("\n# approle_secret_id_file = "));
    let insecure = "plugins.UpstreamAuthority.vault.plugin_data.insecure_skip_verify";
    assert!(remark(&vault, insecure).contains("always verified"));

    let external = translated(r#""own" { plugin_cmd = "/bin/own" }"#);
    assert_eq!(
        written(&external, "authority").as_deref(),
        Some("\"plugin\"")
    );
}

#[test]
fn translate_key_manager_selects_the_backend() {
    let manager = |plugin: &str| {
        let file = format!("plugins {{ KeyManager {plugin} }}");
        let translation = translated(&file);
        let table = table(&translation);
        let text = |path: &str| Some(value(&table, path)?.as_str()?.to_owned());
        let written = (text("keys.backend"), text("keys.disk.directory"));
        (written, translation.toml)
    };
    let disk = |directory: &str| (Some("disk".to_owned()), Some(directory.to_owned()));
    let of = |path: &str| {
        manager(&format!(
            "\"disk\" {{ plugin_data {{ keys_path = \"{path}\" }} }}"
        ))
        .0
    };
    assert_eq!(of("/opt/data/keys.json"), disk("/opt/data/chancery-keys"));
    assert_eq!(of("keys.json"), disk("chancery-keys"));
    for without in [
        "\"disk\" {}",
        "\"disk\" { plugin_data { keys_path = [1] } }",
    ] {
        let (written, toml) = manager(without);
        assert_eq!(written, (None, None));
        assert!(
            toml.contains("\n# directory = \"/var/lib/chancery-keys\"\n"),
            "{toml}"
        );
    }
    let (written, toml) = manager("\"aws_kms\" {}");
    assert_eq!(written, (None, None));
    assert!(toml.contains("\n# backend = \"pkcs11\"\n"), "{toml}");
}

#[test]
fn translate_without_agent_ttl_uses_the_ttl_of_workloads() {
    let agent_ttl = |server: &str| {
        let translation = translated(&format!("server {{ {server} }}"));
        let table = table(&translation);
        Some(value(&table, "issuance.agent_ttl")?.as_str()?.to_owned())
    };
    assert_eq!(agent_ttl("").as_deref(), None);
    assert_eq!(
        agent_ttl("default_x509_svid_ttl = \"2h\"").as_deref(),
        Some("2h")
    );
    assert_eq!(
        agent_ttl("default_x509_svid_ttl = \"2h\" agent_ttl = \"3h\"").as_deref(),
        Some("3h")
    );
}

#[test]
fn translate_merges_repeated_blocks_and_uses_the_last_value() {
    let translation = translated(
        "server { log_level = \"INFO\" trust_domain = \"a.example\" }\n\
         server { LOG_LEVEL = \"ERROR\" log_level = \"TRACE\" }\n",
    );
    assert!(translation.toml.contains("log_level = \"trace\""));
    assert!(translation.toml.contains("trust_domain = \"a.example\""));
}

#[test]
fn translate_wrong_types_reports_and_ignores_them() {
    let translation = translated(
        "server { bind_port = [1] admin_ids = \"x\" trust_domain = \"A B\" data_dir = {} \
         ca_subject = 1 log_level = \"loud\" }\nplugins = 2\ntelemetry { Prometheus = 3 }",
    );
    for (path, expected) in [
        ("server.bind_port", "is no whole number"),
        ("server.admin_ids", "is no list of strings"),
        ("server.trust_domain", "is wrong: "),
        ("server.data_dir", "is no string"),
        ("server.ca_subject", "is no section"),
        ("server.log_level", "log_level must be "),
        ("plugins", "is no section"),
        ("telemetry.Prometheus", "is no section"),
    ] {
        let found = remark(&translation, path);
        assert!(found.contains(expected), "{found}");
    }
    let open: Vec<_> = translation
        .left_open
        .iter()
        .map(|p| p.path.as_str())
        .collect();
    assert_eq!(open, ["api.advertise", "data_dir", "trust_domain"]);
}

#[test]
fn translate_bind_address_with_host_name_leaves_it_open() {
    let translation = translated("server { bind_address = \"spire.internal\" }");
    assert!(remark(&translation, "server.bind_address").contains("name the address"));
    assert!(translation.toml.contains("# address = \"0.0.0.0:8081\""));
    let translation = translated("server { bind_address = \"[::1]\" bind_port = 0x1F91 }");
    assert!(translation.toml.contains("address = \"[::1]:8081\""));
    let translation = translated("server { bind_address = \"::1\" bind_port = 99999 }");
    assert!(remark(&translation, "server.bind_address").contains("api.address must be"));
}

#[test]
fn translate_escapes_control_characters_in_names() {
    let translation = translated("\"a\\nb\\u2028\\u001b[1m\" = 1");
    let named: Vec<_> = translation
        .remarks
        .iter()
        .map(ToString::to_string)
        .collect();
    assert!(
        named[0].starts_with("a\\nb\\u{2028}\\u{1b}[1m: unknown key"),
        "{named:?}"
    );
}
