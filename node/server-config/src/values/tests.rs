use super::*;

fn values(keys: &str) -> Values {
    let text = format!(
        "trust_domain = 'example.org'\ndata_dir = '/data'\napi.address = '127.0.0.1:8081'\n{keys}"
    );
    Values::of(&Config::parse(&text, "test").unwrap())
}

#[test]
fn digest_other_spelling_or_key_of_the_node_is_equal() {
    let one = values("admin_ids = ['spiffe://a/x', 'spiffe://a/y']\nissuance.ca_ttl = '48h'");
    let other = values(
        "admin_ids = ['spiffe://a/y', 'spiffe://a/x']\nissuance = { ca_ttl = '2880m', agent_ttl = '60m' }\nregion = 'b'",
    );
    assert_eq!(one.digest(), other.digest());
    assert_ne!(one.digest(), values("issuance.ca_ttl = '48h'").digest());
    assert_ne!(
        values("").digest(),
        values("[node_attestors.http_challenge]").digest()
    );
}

#[test]
fn ca_file_is_compared_and_passed_on_by_its_certificates() {
    let dir = tempfile::tempdir().unwrap();
    let with = |name: &str, contents: &str| {
        let path = dir.path().join(name);
        std::fs::write(&path, contents).unwrap();
        values(&format!("issuance.user_issuer_ca_file = {path:?}"))
    };
    let [ca, other] = [(); 2].map(|()| rcgen::generate_simple_self_signed([]).unwrap());
    let untidy = with(
        "a",
        &format!(
            "Our CA\n{}{}",
            ca.cert.pem(),
            ca.signing_key.serialize_pem()
        )
        .replace('\n', "\r\n"),
    );
    assert_eq!(untidy.digest(), with("b", &ca.cert.pem()).digest());
    assert_ne!(untidy.digest(), with("a", &other.cert.pem()).digest());
    let table = received(&untidy.for_joiner(), |_, contents| {
        assert_eq!(contents, ca.cert.pem());
        "/stored".into()
    });
    assert_eq!(
        table["issuance"]["user_issuer_ca_file"].as_str(),
        Some("/stored")
    );
}

#[test]
fn secrets_are_neither_shown_nor_passed_on() {
    let values = values("
        keys = { backend = 'pkcs11', pkcs11 = { module = '/m', token_label = 't', pin_file = '/pin', init_parameters = 'hunter2' } }
        [[plugins]]
        type = 'Notifier'
        name = 'n'
        plugin_cmd = '/n'
        plugin_args = ['hunter2']
        plugin_data = { password = 'hunter2' }");
    assert!(
        values
            .iter()
            .all(|(_, setting)| !setting.shown.contains("hunter2"))
    );
    assert_eq!(
        values.for_joiner().to_string(),
        "trust_domain = \"example.org\"\n"
    );
}

#[test]
fn received_metrics_opens_the_port_only_with_the_inviters_protection() {
    let received = |metrics: &str, port| {
        let sent = values(&format!("metrics = {{ {metrics} }}")).for_joiner();
        received_metrics(&sent, port).to_string()
    };
    let open = "address = '0.0.0.0:9100'";
    assert_eq!(
        received(open, None),
        "[metrics]\naddress = \"0.0.0.0:9100\"\n"
    );
    assert!(received(open, Some(7)).contains("0.0.0.0:7"));
    assert_eq!(received("address = '192.0.2.1:9100'", None), "");
    let files = format!("{open}, tls = {{ cert_file = '/a', key_file = '/b' }}");
    assert_eq!(received(&files, None), "");
    let svids = format!(
        "{open}, tls = {{ use_spire_svid = true, authorized_spiffe_ids = ['spiffe://example.org/p'] }}"
    );
    assert!(received(&svids, None).contains("spiffe://example.org/p"));
}

#[test]
fn received_keys_of_a_node_are_dropped() {
    let sent = "data_dir = '/'\nplugins = [{ plugin_cmd = '/bin/sh' }]\n[node_attestors.aws_iid]\nsecret_access_key_file = '/etc/shadow'";
    assert_eq!(
        received(&sent.parse().unwrap(), |_, _| String::new()).to_string(),
        "[node_attestors.aws_iid]\n"
    );
}

#[test]
fn changes_are_split_by_what_they_need() {
    let (reload, restart) = values("").changes(&values(
        "ratelimit.signing = false\nissuance.jwt_issuer = 'https://a'",
    ));
    assert_eq!(reload, ["ratelimit.signing"]);
    assert_eq!(restart, ["issuance.jwt_issuer"]);
}
