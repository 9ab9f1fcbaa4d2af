//! `[upstream]`: text in, values or problems out; and checks of its files.

use std::os::unix::fs::PermissionsExt;

use chancery_issuance::upstream::{
    DiskSettings, ParentIdentity, ParentSettings, Pkcs11Settings, Proof, Settings,
};

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, KeyUsagePurpose,
};

use super::*;

const TOKEN: &str = "[keys]\nbackend = 'pkcs11'\n[keys.pkcs11]\nmodule = '/m.so'\ntoken_label = 't'\npin_file = '/pin'\n";

fn upstream(section: &str) -> Option<Settings> {
    parse(&with("", section)).unwrap().upstream
}

#[test]
fn parse_without_section_returns_no_upstream() {
    assert_eq!(parse(MINIMAL).unwrap().upstream, None);
    assert_eq!(upstream("[upstream]\nauthority = 'self'"), None);
}

#[test]
fn ca_ttl_with_parent_is_a_week_by_default() {
    let days = |section: &str| {
        let config = parse(&with("", &format!("{TOKEN}{section}"))).unwrap();
        config.issuance.ca_ttl.as_secs() / 86_400
    };
    let parent = "[upstream]\nauthority = 'parent'\n[upstream.parent]\nservers = ['root.example:8081']\n\
                  workload_api_socket = '/agent.sock'\n";
    assert_eq!((days(""), days(parent)), (365, 7));
}

#[test]
fn parse_each_authority_returns_its_settings() {
    let disk = "[upstream]\nauthority = 'disk'\n[upstream.disk]\ncert_file_path = '/ca.pem'\nkey_file_path = '/ca.key'";
    assert_eq!(
        upstream(disk),
        Some(Settings::Disk(DiskSettings {
            key_may_be_open: false,
            certificate: "/ca.pem".into(),
            key: "/ca.key".into(),
            bundle: None,
        }))
    );
    let token = format!(
        "{TOKEN}[upstream]\nauthority = 'pkcs11'\n[upstream.pkcs11]\ncert_file_path = '/ca.pem'\nkey_id = '01Ab'\nbundle_file_path = '/roots.pem'"
    );
    assert_eq!(
        upstream(&token),
        Some(Settings::Pkcs11(Pkcs11Settings {
            certificate: "/ca.pem".into(),
            key_label: None,
            key_id: Some(vec![0x01, 0xab]),
            bundle: Some("/roots.pem".into()),
        }))
    );
    let parent = |keys: &str| {
        upstream(&format!(
            "[upstream]\nauthority = 'parent'\n[upstream.parent]\nservers = ['root.example:8081']\n{keys}"
        ))
    };
    let wanted = |name: &str, identity| {
        Some(Settings::Parent(ParentSettings {
            servers: vec!["root.example:8081".to_owned()],
            name: name.to_owned(),
            identity,
        }))
    };
    assert_eq!(
        parent("name = 'payments'\nworkload_api_socket = '/agent.sock'"),
        wanted("payments", ParentIdentity::Agent("/agent.sock".into()))
    );
    let direct = |proof| ParentIdentity::Direct {
        trust_bundle: "/roots.pem".into(),
        proof,
    };
    assert_eq!(
        parent("trust_bundle_path = '/roots.pem'\njoin_token_file = '/token'"),
        wanted("", direct(Proof::JoinToken("/token".into())))
    );
    let x509pop = "trust_bundle_path = '/roots.pem'\n[upstream.parent.x509pop]\nprivate_key_path = '/k'\ncertificate_path = '/c'";
    assert_eq!(
        parent(x509pop),
        wanted(
            "",
            direct(Proof::X509Pop {
                private_key: "/k".into(),
                certificate: "/c".into(),
                intermediates: None,
            })
        )
    );
}

#[test]
fn parse_missing_conflicting_and_unused_keys_reports_their_paths() {
    let parent = "[upstream]\nauthority = 'parent'\n[upstream.parent]\nservers = ['a:1']\n";
    for (section, wanted) in [
        (
            "[upstream]\nauthority = 'disk'".to_owned(),
            vec![
                "disk.cert_file_path: is required, because upstream.authority is \"disk\"",
                "disk.key_file_path: is required, because upstream.authority is \"disk\"",
            ],
        ),
        (
            "[upstream.parent]\nservers = ['a:1']".to_owned(),
            vec![
                "parent.servers: has no effect while upstream.authority is \"self\": remove it or set upstream.authority = \"parent\"",
            ],
        ),
        (
            "[upstream]\nauthority = 'pkcs11'\n[upstream.pkcs11]\ncert_file_path = '/c'\nkey_id = '0x1'"
                .to_owned(),
            vec![
                "authority: is \"pkcs11\", which uses the token of keys.pkcs11: set keys.backend = \"pkcs11\"",
                "pkcs11.key_id: must be CKA_ID in hexadecimal, like \"01ab\"",
            ],
        ),
        (
            format!("{TOKEN}[upstream]\nauthority = 'pkcs11'\n[upstream.pkcs11]\ncert_file_path = '/c'"),
            vec!["pkcs11.key_label: is required (or key_id), because upstream.authority is \"pkcs11\""],
        ),
        (
            "[upstream]\nauthority = 'parent'\n[upstream.parent]\nservers = []".to_owned(),
            vec![
                "parent.servers: is required, because upstream.authority is \"parent\"",
                "parent.workload_api_socket: is required (or trust_bundle_path, with join_token_file or x509pop), because upstream.authority is \"parent\"",
            ],
        ),
        (
            format!("{parent}workload_api_socket = '/s'\njoin_token_file = '/t'"),
            vec![
                "parent.join_token_file: cannot be combined with upstream.parent.workload_api_socket: the node either uses an agent's SVID or attests itself; remove one",
            ],
        ),
        (
            format!("{parent}trust_bundle_path = '/r'"),
            vec![
                "parent.join_token_file: is required (or x509pop), because upstream.authority is \"parent\"",
            ],
        ),
        (
            format!("{parent}join_token_file = '/t'\n[upstream.parent.x509pop]\ncertificate_path = '/c'"),
            vec![
                "parent.join_token_file: cannot be combined with upstream.parent.x509pop; remove one",
                "parent.trust_bundle_path: is required, because upstream.authority is \"parent\"",
            ],
        ),
    ] {
        let wanted: Vec<String> = wanted.iter().map(|p| format!("upstream.{p}")).collect();
        assert_eq!(problems(&with("", &section)), wanted, "{section}");
    }
}

#[test]
fn check_environment_reports_missing_and_readable_upstream_files() {
    let dir = tempfile::tempdir().unwrap();
    let at = |name: &str| dir.path().join(name).display().to_string();
    let write = |name: &str, text: &str, mode: u32| {
        std::fs::write(at(name), text).unwrap();
        std::fs::set_permissions(at(name), std::fs::Permissions::from_mode(mode)).unwrap();
    };
    let paths = |section: &str| {
        let mut config = parse(&with("", section)).unwrap();
        config.data_dir = dir.path().join("data");
        config.api.admin_socket = dir.path().join("s");
        let findings = config.check_environment().into_iter();
        let path = |found: Finding| {
            assert_eq!(
                found.prevents,
                Prevents::FirstStart,
                "a member works without it"
            );
            found.problem.path
        };
        findings.map(path).collect::<Vec<_>>()
    };
    let disk = format!(
        "[upstream]\nauthority = 'disk'\n[upstream.disk]\ncert_file_path = '{}'\nkey_file_path = '{}'",
        at("ca.pem"),
        at("ca.key")
    );
    let both = [
        "upstream.disk.cert_file_path",
        "upstream.disk.key_file_path",
    ];
    assert_eq!(paths(&disk), both);
    write("ca.pem", "no certificate", 0o644);
    write("ca.key", "key", 0o644);
    assert_eq!(paths(&disk), both);

    let parent = format!(
        "[upstream]\nauthority = 'parent'\n[upstream.parent]\nservers = ['a:1']\ntrust_bundle_path = '{}'\njoin_token_file = '{}'",
        at("roots.pem"),
        at("token")
    );
    let bundle = "upstream.parent.trust_bundle_path";
    assert_eq!(paths(&parent), [bundle], "a used token may be deleted");
    write("token", "token", 0o644);
    assert_eq!(paths(&parent), [bundle, "upstream.parent.join_token_file"]);
}

type Issuer = CertifiedIssuer<'static, KeyPair>;

/// A certificate that `root` signed, or a root.
fn certified(name: &str, root: Option<&Issuer>, is_ca: IsCa) -> Issuer {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = is_ca;
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params.not_before = rcgen::date_time_ymd(2020, 1, 1);
    params.not_after = rcgen::date_time_ymd(2090, 1, 1);
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    match root {
        Some(root) => CertifiedIssuer::signed_by(params, key, root).unwrap(),
        None => CertifiedIssuer::self_signed(params, key).unwrap(),
    }
}

#[test]
fn check_environment_reports_an_upstream_ca_that_cannot_sign() {
    let dir = tempfile::tempdir().unwrap();
    let at = |name: &str| dir.path().join(name).display().to_string();
    let ca = || IsCa::Ca(BasicConstraints::Unconstrained);
    let root = certified("root", None, ca());
    let issuing = certified("issuing", Some(&root), ca());
    let leaf = certified("leaf", Some(&root), IsCa::ExplicitNoCa);
    let foreign = certified("foreign", None, ca()).pem();
    let (key, leaf_key) = (issuing.key().serialize_pem(), leaf.key().serialize_pem());
    let (root, issuing, leaf) = (root.pem(), issuing.pem(), leaf.pem());
    let check = |certificate: &str, key: &str, roots: &str| {
        for (name, text) in [
            ("ca.pem", certificate),
            ("ca.key", key),
            ("roots.pem", roots),
        ] {
            std::fs::write(at(name), text).unwrap();
            std::fs::set_permissions(at(name), std::fs::Permissions::from_mode(0o600)).unwrap();
        }
        let section = format!(
            "[upstream]\nauthority = 'disk'\n[upstream.disk]\ncert_file_path = '{}'\nkey_file_path = '{}'\n\
             bundle_file_path = '{}'",
            at("ca.pem"),
            at("ca.key"),
            at("roots.pem")
        );
        let mut config = parse(&with("", &section)).unwrap();
        config.data_dir = dir.path().join("data");
        config.api.admin_socket = dir.path().join("s");
        let findings = config.check_environment().into_iter();
        findings
            .map(|found| found.problem.to_string())
            .collect::<Vec<_>>()
            .join("\n")
    };
    assert_eq!(check(&issuing, &key, &root), "");
    let encrypted = key.replace("PRIVATE", "ENCRYPTED PRIVATE");
    for (certificate, key, roots, path, why) in [
        (
            &issuing,
            &leaf_key,
            &root,
            "cert_file_path",
            "is not that of the configured key",
        ),
        (
            &issuing,
            &encrypted,
            &root,
            "key_file_path",
            "not encrypted",
        ),
        (&leaf, &leaf_key, &root, "cert_file_path", ""),
        (&issuing, &key, &foreign, "cert_file_path", ""),
    ] {
        let said = check(certificate, key, roots);
        assert!(
            said.starts_with(&format!("upstream.disk.{path}: ")) && said.contains(why),
            "{said}"
        );
    }
}

#[test]
fn parse_vault_needs_https_and_one_complete_auth_method() {
    let vault = |address: &str, auth: &str| {
        let section = format!(
            "[upstream]\nauthority = 'vault'\n[upstream.vault]\nvault_addr = '{address}'\n{auth}"
        );
        parse(&with("", &section)).map_err(|errors| errors.to_string())
    };
    let token = "token_auth.token_file = '/token'\n";
    let approle = "approle_auth.approle_id = 'role'\n";
    let both = format!("{token}{approle}");
    let read = vault("https://vault:8200", token).unwrap().upstream;
    assert!(matches!(read, Some(Settings::Vault(vault)) if vault.pki_mount_point == "pki"));
    for (address, auth, wanted) in [
        ("http://vault:8200", token, "vault_addr: must use https"),
        ("https://vault", "", "token_file: is required (or approle"),
        (
            "https://vault",
            "token_auth = {}",
            "token_file: is required",
        ),
        ("https://vault", approle, "secret_id_file: is required"),
        ("https://vault", &both, "approle_auth: cannot be combined"),
    ] {
        let error = vault(address, auth).unwrap_err();
        assert!(error.contains(wanted), "{error}");
    }
}

#[test]
fn parse_plugin_and_its_switch_need_each_other() {
    for (kind, switch) in [
        ("UpstreamAuthority", "[upstream]\nauthority = 'plugin'\n"),
        ("KeyManager", "[keys]\nbackend = 'plugin'\n"),
    ] {
        let plugin = format!("[[plugins]]\ntype = '{kind}'\nname = 'own'\nplugin_cmd = '/own'\n");
        let error = |section: &str| parse(&with("", section)).unwrap_err().to_string();
        assert!(error(switch).contains(&format!("but no {kind} is enabled")));
        assert!(error(&plugin).contains("must be \"plugin\""));
        parse(&with("", &format!("{switch}{plugin}"))).unwrap();
    }
}
