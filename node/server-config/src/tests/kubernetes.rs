//! `[kubernetes]`, `[istio]` and `[node_attestors.k8s_psat]`.

use super::*;

#[test]
#[rustfmt::skip]
fn parse_invalid_kubernetes_keys_names_the_problem() {
    let peers = "[cluster]\npeers = ['a:1', 'b:1', 'c:1']\nsecret_file = '/s'\n[kubernetes.stateful_set]";
    for (section, keys, expected) in [
        ("[[node_attestors.k8s_psat.clusters]]", "name = 'a'\nservice_account_allow_list = []", "at least one service account"),
        ("[[node_attestors.k8s_psat.clusters]]", "name = 'a'\nservice_account_allow_list = ['a/b']", "is not NAMESPACE:NAME"),
        ("[kubernetes]", "registrars = [{name = 'a'}, {name = 'a'}]", "twice"),
        ("[[kubernetes.registrars]]", "name = 'a/b'", "only letters"),
        ("[[kubernetes.registrars]]", "name = 'a'\nignore_namespaces = ['(']", "ignore_namespaces"),
        ("[[kubernetes.registrars]]", "name = 'a'\nparent_id_template = '{{.X}}'", "field .X is not supported"),
        ("[[kubernetes.bundle_config_maps]]", "name = 'bundle'", "is not NAMESPACE/NAME"),
        ("[kubernetes.stateful_set]", "name = 'a/b'", "three pods in cluster.peers"),
        (peers, "name = 'a/b'", "DNS name in peer.advertise"),
    ] {
        let problems = parse(&with("", &format!("{section}\n{keys}"))).unwrap_err().problems;
        assert!(matches!(&problems[..], [one] if one.message.contains(expected)), "{keys}: {problems:?}");
    }
}

const MESH: &str = "[[kubernetes.registrars]]\nname = 'a'\n[istio]\ndns_names = ['ca.test']\n";

#[test]
fn parse_istio_makes_roots_wait_for_kubelets_and_proxies() {
    let config = parse(&with(
        "",
        &format!("{MESH}clusters = [{{registrar = 'a'}}]"),
    ))
    .unwrap();
    assert_eq!(config.kubernetes.bundle_sync_seconds, 100);
    assert_eq!(config.proxy_seconds(), 3_600);
    assert_eq!(config.istio.unwrap().address, None);
    assert_eq!(parse(MINIMAL).unwrap().proxy_seconds(), 0);
}

#[test]
fn lifetime_warnings_name_a_max_ttl_below_twice_the_stale_limit() {
    for (max_ttl, count) in [("19m", 1), ("20m", 0)] {
        let text = format!("{MESH}clusters = [{{registrar = 'a'}}]\nmax_ttl = '{max_ttl}'");
        let mut warnings = parse(&with("", &text)).unwrap().lifetime_warnings();
        warnings.retain(|one| one.message.contains("twice issuance.stale_issuance_limit"));
        assert_eq!(warnings.len(), count, "{max_ttl}");
    }
}

#[test]
#[rustfmt::skip]
fn parse_invalid_istio_keys_names_the_problem() {
    let one = "clusters = [{registrar = 'a'}]";
    for (text, expected) in [
        (MESH.to_owned(), "istio.clusters: is required"),
        (MESH.replace("'ca.test'", "") + one, "at least one name"),
        (MESH.replace("ca.test", "*.ca.test") + one, "wildcard"),
        (format!("{MESH}{one}\naddress = '127.0.0.1:8081'"), "api.address"),
        (format!("{MESH}{one}\nmax_ttl = '9h'\n[issuance]\nca_ttl = '24h'"), "raise issuance.ca_ttl"),
        (format!("{MESH}clusters = [{{registrar = 'b'}}]"), "not in kubernetes.registrars"),
        (format!("{MESH}clusters = [{{registrar = 'a'}}, {{registrar = 'a', cluster_id = 'b'}}]"), "registrar \"a\" twice"),
        (format!("[[kubernetes.registrars]]\nname = 'b'\n{MESH}clusters = [{{registrar = 'a'}}, {{registrar = 'b'}}]"), "cluster_id \"Kubernetes\" twice"),
        (format!("{MESH}clusters = [{{registrar = 'a', node_proxies = ['a/b']}}]"), "is not NAMESPACE:NAME"),
        (format!("{MESH}clusters = [{{registrar = 'a', istiod_namespace = 'a/b'}}]"), "istiod_namespace"),
        (format!("{MESH}clusters = [{{registrar = 'a', root_namespace = 'a/b'}}]"), "root_namespace"),
        (
            MESH.replace("[istio]", "parent_id_template = 'spiffe://example.org/node'\n[istio]") + "clusters = [{registrar = 'a', node_proxies = ['a:b']}]",
            "default parent_id_template",
        ),
    ] {
        let problems = problems(&with("", &text));
        assert!(matches!(&problems[..], [only] if only.contains(expected)), "{text}: {problems:?}");
    }
}
