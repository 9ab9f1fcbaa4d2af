use chancery_config::{ConfigFile, Problem};

use super::*;

/// `[tls]`, `[tls.web]` and the errors.
fn read(keys: &str) -> (Policy, Policy, Vec<Problem>) {
    let mut file = ConfigFile::new(format!("[tls]\n{keys}").parse().unwrap());
    let policy = Policy::read(&mut file);
    let web = policy.read_web(&mut file);
    (policy, web, file.finish())
}

fn groups(provider: &CryptoProvider) -> String {
    let names = provider.kx_groups.iter().map(|group| group.name());
    format!("{:?}", Vec::from_iter(names))
}

#[test]
fn read_without_keys_has_the_documented_defaults() {
    assert_eq!(read(""), Default::default());
    assert_eq!(provider().cipher_suites.len(), 9);
    assert_eq!(
        groups(&provider()),
        "[X25519MLKEM768, X25519, secp256r1, secp384r1]"
    );
    assert_eq!(groups(&client_provider()), format!("{:?}", read::GROUPS));
}

#[test]
fn read_unsupported_name_warns_once_and_skips_it() {
    let (policy, web, errors) = read("key_exchange_groups = ['CurveP384', 'P-521', 'x25519']");
    assert_eq!(groups(&policy.provider()), "[X25519, secp384r1]");
    assert!(matches!(&policy.warnings[..], [one] if one.message.contains("P-521")));
    assert!(web.warnings.is_empty() && errors.is_empty());
}

#[test]
fn read_list_that_allows_no_tls13_refuses() {
    for (key, list) in [
        ("key_exchange_groups", "[]"),
        ("web.key_exchange_groups", "['SecP384r1MLKEM1024']"),
        ("cipher_suites", "[]"),
        ("cipher_suites", "['TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256']"),
    ] {
        let (_, _, errors) = read(&format!("{key} = {list}"));
        assert!(matches!(&errors[..], [one] if one.path == format!("tls.{key}")));
    }
}

#[test]
fn read_web_overrides_only_its_own_keys() {
    let (policy, web, _) = read(
        "min_version = '1.3'\nweb.min_version = '1.2'\n\
         cipher_suites = ['TLS_AES_256_GCM_SHA384', 'TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305']",
    );
    assert_eq!(policy.provider().cipher_suites.len(), 1);
    assert_eq!(web.provider().cipher_suites.len(), 2);
}

#[test]
fn read_mistyped_group_beside_a_valid_one_refuses() {
    let (_, _, errors) = read("key_exchange_groups = ['X25519MLKEM786', 'X25519']");
    assert!(matches!(&errors[..], [one] if one.message.contains("X25519MLKEM786")));
}

#[test]
fn read_metrics_with_an_empty_list_of_ids_refuses() {
    let text = "[metrics.tls]\nuse_spire_svid = true\nauthorized_spiffe_ids = []";
    let mut file = ConfigFile::new(text.parse().unwrap());
    metrics_settings::MetricsTlsSettings::read(&mut file, chancery_config::path, true);
    assert!(matches!(&file.finish()[..], [one] if one.message.contains("every client")));
}
