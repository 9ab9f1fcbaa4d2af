//! A `server.conf` as the configuration of a cluster of one node.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use chancery_config::spire::{Remark, Severity, Source};

use super::{Datastore, api_address, carry};
use crate::{Config, ConfigErrors, Problem};

/// What `spire-server run` starts.
#[derive(Debug)]
pub struct SingleNode {
    /// The node's configuration.
    pub config: Config,
    /// Where the node behaves differently than the file says.
    pub warnings: Vec<Problem>,
    /// Where SPIRE has its data.
    pub datastore: Option<Datastore>,
}

/// Translates a `server.conf`, and adds what a cluster of one node needs.
///
/// # Errors
/// The settings that the node cannot apply, and without which it must not run.
pub fn single_node(source: &Source<'_>) -> Result<SingleNode, ConfigErrors> {
    let errors = |problems: Vec<Problem>| ConfigErrors {
        origin: source.origin.to_owned(),
        problems,
    };
    let (mut work, datastore) =
        carry(source).map_err(|error| errors(vec![Problem::new("", error.to_string())]))?;
    let api = api_address(&work);
    let peer = peer_address(api).to_string();
    let mut set =
        |path: &'static str, value: toml::Value| work.set_at((None, path.to_owned()), path, value);
    set("cluster.peers", vec![peer.clone()].into());
    set("peer.address", peer.into());
    // The key accepts no wildcard; the real value follows below.
    set("api.advertise", format!("localhost:{}", api.port()).into());
    let (toml, remarks) = work.finish(&[]);
    let of = |severity: Severity| {
        remarks
            .iter()
            .filter(move |remark| remark.severity == severity)
    };
    let refused =
        Vec::from_iter(of(Severity::Error).map(|remark| Problem::new("", remark.with_line())));
    if !refused.is_empty() {
        return Err(errors(refused));
    }
    let mut config = Config::parse(&toml, source.origin)?;
    // Nodes do not send a wildcard to agents, so these keep the address that they were given.
    config.api.advertise = api.into();
    let warning = |remark: &Remark| Problem::new(&remark.path, &remark.text);
    Ok(SingleNode {
        config,
        datastore,
        warnings: of(Severity::Warning).map(warning).collect(),
    })
}

/// A loopback address for the peer port. It is the same at each start, differs between the servers
/// of one machine, and is below the ports that Linux assigns to outgoing connections.
fn peer_address(api: SocketAddr) -> SocketAddr {
    let ip = match api.ip() {
        IpAddr::V4(ip) if ip.is_loopback() => ip,
        _ => Ipv4Addr::LOCALHOST,
    };
    // Odd numbers, because people choose ports that differ by round ones.
    SocketAddr::from((ip, 20_011 + api.port() % 12_007))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(server: &str, rest: &str) -> Result<SingleNode, String> {
        let text =
            format!("server {{ trust_domain = \"a.test\" data_dir = \"/d\"\n{server} }}\n{rest}");
        let source = Source {
            runs_directly: true,
            ..Source::new(&text, "server.conf")
        };
        single_node(&source).map_err(|errors| errors.to_string())
    }

    #[test]
    fn single_node_forms_a_cluster_on_a_port_of_its_own() {
        let endpoint = "federation { bundle_endpoint { port = 8082 } }";
        let config = node(endpoint, "").unwrap().config;
        assert_eq!(config.peer.address.to_string(), "127.0.0.1:28092");
        assert_eq!(config.cluster.peers, [config.peer.advertise]);
        assert_eq!(config.api.advertise.as_str(), "0.0.0.0:8081");
        let config = node("bind_address = \"127.0.0.2\" bind_port = 18081", "")
            .unwrap()
            .config;
        assert_eq!(config.peer.address.to_string(), "127.0.0.2:26085");
    }

    #[test]
    fn single_node_has_the_defaults_of_spire() {
        let plugins = r#"plugins { NodeAttestor "http_challenge" { plugin_data {} }
            KeyManager "disk" { plugin_data { keys_path = "/keys.json" } } }"#;
        let config = node("", plugins).unwrap().config;
        assert_eq!(config.missing_choices(), []);
        assert_eq!(config.issuance.ca_ttl.as_secs(), 86_400);
        assert_eq!(config.agents.return_within, 0);
        assert!(config.api.admin_socket.starts_with("/tmp/spire-server"));
        assert!(config.node_attestors.built_in.allows_any_port());
    }

    #[test]
    fn single_node_finds_the_datastore() {
        let file = |path: &str| Some(Datastore::File(path.into()));
        for (kind, connection, expected) in [
            ("sqlite3", "./data/db", file("./data/db")),
            ("sqlite3", "file:/data/db?cache=shared", file("/data/db")),
            ("sqlite3", "file:db?mode=memory&cache=shared", None),
            ("postgres", "dbname=spire", Some(Datastore::Elsewhere)),
        ] {
            let plugins = format!(
                r#"plugins {{ DataStore "sql" {{ plugin_data {{ database_type = "{kind}" connection_string = "{connection}" }} }} }}"#
            );
            assert_eq!(node("", &plugins).unwrap().datastore, expected);
        }
    }

    #[test]
    fn single_node_accepts_groups_in_each_form_of_spire() {
        let tls = |list: &str| {
            let server = format!("tls_config {{ curve_preferences = [{list}] }}");
            node(&server, "").map(|node| node.config.tls)
        };
        let named = tls(r#""X25519MLKEM768", "SecP256r1MLKEM768", "X25519", "P-256", "P-384""#);
        assert!(named.is_ok());
        assert_eq!(
            tls(r#""4588", " 4587", "", 29, "23", " curveP384 ""#),
            named
        );
        assert_eq!(tls(r#"" ", """#), tls(""));
        assert_eq!(tls("29, 25, 4589").unwrap().warnings.len(), 2);
        assert!(tls("29, 7").unwrap_err().contains("not a known group"));
    }

    #[test]
    fn single_node_with_a_protection_that_it_lacks_refuses() {
        for (server, rest, key) in [
            (
                "tls_config { max_tls_version = 1 }",
                "",
                "line 2: server.tls_config.max_tls_version",
            ),
            (
                "experimental { auth_opa_policy_engine { local {} } }",
                "",
                "auth_opa_policy_engine",
            ),
            (
                "experimental { feature_flags = [\"odd\"] }",
                "",
                "unknown feature flag \"odd\"",
            ),
            ("agent_ttl = \"1s\"", "", "server.agent_ttl"),
            (
                "",
                "plugins { KeyManager \"aws_kms\" {} }",
                "KeyManager.aws_kms",
            ),
            (
                "",
                "plugins { UpstreamAuthority \"aws_pca\" {} }",
                "aws_pca",
            ),
            (
                "",
                "plugins { UpstreamAuthority \"disk\" { plugin_data {} } }",
                "cert_file_path",
            ),
            (
                "",
                "plugins { NodeAttestor \"x509pop\" { plugin_data {} } }",
                "x509pop",
            ),
            (
                "",
                "telemetry { Prometheus { port = 1 tls {} } }",
                "metrics.tls",
            ),
        ] {
            let error = node(server, rest).unwrap_err();
            assert!(error.contains(key), "{key}: {error}");
        }
    }

    #[test]
    fn single_node_with_harmless_differences_warns() {
        let server = "experimental { require_pq_kem = false feature_flags = [\"wit-svid\"] }";
        let rest = "plugins { DataStore \"sql\" {} }\ntelemetry { Statsd = [{ address = \"a:1\" }] M3 = [] }";
        let node = node(server, rest).unwrap();
        assert!(node.config.issuance.enable_wit_svids);
        let paths = Vec::from_iter(node.warnings.iter().map(|warning| warning.path.as_str()));
        assert_eq!(paths, ["plugins.DataStore.sql", "telemetry.Statsd"]);
    }

    #[test]
    fn single_node_writes_the_config_maps_of_both_plugins() {
        let plugins = |format: &str| {
            format!(
                r#"plugins {{ Notifier "k8sbundle" {{}} BundlePublisher "k8s_configmap" {{ plugin_data {{ clusters "a" {{
                namespace = "n" configmap_name = "c" configmap_key = "k" format = "{format}" }} }} }} }}"#
            )
        };
        let maps = node("", &plugins("pem"))
            .unwrap()
            .config
            .kubernetes
            .bundle_config_maps;
        assert!(
            maps[0].path.ends_with("/spire/configmaps/spire-bundle"),
            "{maps:?}"
        );
        assert_eq!(
            [maps[0].key.as_str(), maps[1].key.as_str()],
            ["bundle.crt", "k"]
        );
        assert!(
            node("", &plugins("spiffe"))
                .unwrap_err()
                .contains("format = \"pem\"")
        );
    }

    #[test]
    fn single_node_with_empty_plugin_data_does_not_configure_the_plugin() {
        let with = |data: &str| {
            let plugins = format!("plugins {{ Notifier \"n\" {{ plugin_cmd = \"/n\" {data} }} }}");
            node("", &plugins).unwrap().config.plugins
        };
        assert_eq!(with("plugin_data {}"), with(""));
        assert_ne!(with("plugin_data { a = 1 }"), with(""));
    }
}
