//! `server run` and `server validate`.

use std::os::unix::fs::PermissionsExt as _;

use chancery_commands::testing::run_as_spire;

use super::run;

#[test]
fn run_or_validate_unknown_key_fails() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("chancery.toml");
    std::fs::write(&file, "no_such_key = 1\n").unwrap();
    let file = file.display().to_string();
    for words in [
        ["server", "validate"].as_slice(),
        &["validate"],
        &["server", "run"],
        &["run"],
    ] {
        let line = [words, &["-config", &file]].concat();
        let outcome = run(&line, "");
        assert!(!outcome.success, "{words:?}");
        let expected = format!("Error: {file}: ");
        assert!(outcome.err.starts_with(&expected), "{}", outcome.err);
        assert!(outcome.err.contains("no_such_key"), "{}", outcome.err);
    }
}

#[test]
fn validate_flags_and_variables_replace_keys_of_the_file() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("chancery.toml");
    std::fs::write(&file, "log_level = \"${TZ}info\"\n").unwrap();
    let file = file.display().to_string();
    let problems = |flags: &[&str]| {
        let line = [&["validate", "-config", &file], flags].concat();
        let outcome = run(&line, "");
        assert_eq!(outcome.code, 1);
        outcome.err
    };
    let said = problems(&["-expandEnv", "-trustDomain", "example.org"]);
    assert!(!said.contains("log_level: "), "{said}");
    assert!(!said.contains("trust_domain: "), "{said}");
    assert!(said.contains("data_dir: is required"), "{said}");
    let said = problems(&["-dataDir", "/nowhere/data", "-serverPort", "9443"]);
    assert!(said.contains("log_level: "), "{said}");
    assert!(said.contains("trust_domain: is required"), "{said}");
    assert!(!said.contains("data_dir: is required"), "{said}");
    let said = problems(&["-serverPort", "70000"]);
    assert!(said.contains("'70000'"), "{said}");
    let said = problems(&["-logFile", "a\tb", "-logSourceLocation"]);
    assert!(said.contains("log_file: must not contain"), "{said}");
    assert!(!said.contains("log_source_location: "), "{said}");
}

#[test]
fn validate_without_config_flag_reads_spire_s_default_path() {
    let outcome = run(&["validate"], "");
    assert_eq!((outcome.code, outcome.out.as_str()), (1, ""));
    let expected = "Error: conf/server/server.conf: 1 problem\n  cannot be opened: ";
    assert!(outcome.err.starts_with(expected), "{}", outcome.err);
}

#[test]
fn validate_as_spire_server_checks_server_conf() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("server.conf");
    let validate = |text: &str| {
        std::fs::write(&file, text).unwrap();
        let words = ["validate", "-config", &file.display().to_string()];
        let outcome = run_as_spire(&words, &crate::local_verbs::run);
        (outcome.code, outcome.out, outcome.err)
    };
    let good = "server {\n trust_domain = \"example.org\"\n data_dir = \"/data\"\n}\nplugins {\n \
                DataStore \"sql\" { plugin_data { database_type = \"sqlite3\" connection_string = \"/db\" } }\n \
                KeyManager \"memory\" { plugin_data {} }\n}\n";
    let valid = "SPIRE server configuration file is valid.\n";
    assert_eq!(validate(good), (0, valid.to_owned(), String::new()));
    let (code, _, err) = validate(&good.replace("\"memory\"", "\"aws_kms\""));
    let expected = "warning: `run` refuses this file: line 7: plugins.KeyManager.aws_kms: ";
    assert!(code == 0 && err.starts_with(expected), "{err}");
    let (code, out, err) = validate(&good.replace("data_dir", "data_dri"));
    assert_eq!((code, out.as_str()), (1, ""));
    let expected = "Error: SPIRE server configuration file is invalid: unknown configuration";
    assert!(err.starts_with(expected), "{err}");
    // Chancery's own file is checked as by `chancery validate`, which refuses SPIRE's.
    let (code, _, err) = validate("no_such_key = 1\n");
    assert!(
        code == 1 && err.contains("no_such_key: unknown key"),
        "{err}"
    );
    std::fs::write(&file, good).unwrap();
    let outcome = run(&["validate", "-config", &file.display().to_string()], "");
    assert!(
        outcome.err.contains("is in SPIRE's format"),
        "{}",
        outcome.err
    );
}

/// A configuration of one node whose files are all in `folder`.
fn node(folder: &std::path::Path, more: &str) -> String {
    let file = folder.join("chancery.toml");
    let text = format!(
        "trust_domain = 'example.org'\ndata_dir = '{0}/new/data'\nkeys.backend = 'memory'\n[api]\naddress = '127.0.0.1:18081'\n\
         admin_socket = '{0}/api.sock'\n{more}",
        folder.display()
    );
    std::fs::write(&file, text).unwrap();
    file.display().to_string()
}

#[test]
fn validate_refuses_what_a_start_finds_later() {
    let folder = tempfile::tempdir().unwrap();
    let at = |name: &str| folder.path().join(name);
    let validate = |more: &str| run(&["validate", "-config", &node(folder.path(), more)], "");
    let outcome = validate("[issuance]\ndefault_x509_svid_ttl = '8h'\n");
    assert_eq!(
        outcome.out,
        "Chancery server configuration file is valid.\n"
    );
    assert!(
        outcome
            .err
            .starts_with("warning: issuance.default_x509_svid_ttl: is 8h"),
        "{}",
        outcome.err
    );
    assert!(!at("new").exists(), "nothing is created");

    // TEST-NET-1 (RFC 5737): not assigned to any machine.
    let outcome = validate("[peer]\naddress = '192.0.2.1:18082'\n");
    assert!(
        outcome.err.contains("peer.address: ") && outcome.err.contains("address of this machine"),
        "{}",
        outcome.err
    );
    std::fs::write(at("token"), "no token").unwrap();
    std::fs::set_permissions(at("token"), std::fs::Permissions::from_mode(0o600)).unwrap();
    let token = format!("[cluster]\njoin_token_file = '{}'\n", at("token").display());
    let outcome = validate(&token);
    assert!(
        outcome.err.contains("cluster.join_token_file: "),
        "{}",
        outcome.err
    );
    std::fs::write(at("api.sock"), "").unwrap();
    std::fs::create_dir_all(at("new/data/store")).unwrap();
    let outcome = validate("");
    assert!(
        outcome.err.contains("api.sock exists and is not a socket"),
        "{}",
        outcome.err
    );
    assert!(
        outcome.err.contains("holds a store but no identity record"),
        "{}",
        outcome.err
    );
}

#[test]
fn validate_unusable_certificates_of_endpoints_are_reported() {
    let folder = tempfile::tempdir().unwrap();
    let at = |name: &str| folder.path().join(name);
    let validate = |more: &str| run(&["validate", "-config", &node(folder.path(), more)], "");
    let oidc = |host: &str, until: i32| {
        let mut params = rcgen::CertificateParams::new([host.to_owned()]).unwrap();
        params.not_after = rcgen::date_time_ymd(until, 1, 1);
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        std::fs::write(at("web.pem"), params.self_signed(&key).unwrap().pem()).unwrap();
        std::fs::write(at("web.key"), key.serialize_pem()).unwrap();
        std::fs::set_permissions(at("web.key"), std::fs::Permissions::from_mode(0o600)).unwrap();
        validate(&format!(
            "[issuance]\njwt_issuer = 'https://oidc.example.org:8443/a'\n[oidc]\naddress = '127.0.0.1:18443'\n\
             serving_cert_file = {{ cert_file_path = {:?}, key_file_path = {:?} }}\n",
            at("web.pem"),
            at("web.key")
        ))
    };
    let missing = format!("[federation]\nweb_ca_file = {:?}\n", at("none.pem"));
    for (outcome, success, message) in [
        (oidc("*.example.org", 2200), true, ""),
        (
            oidc("oidc.example.org", 2020),
            false,
            "expired at 2020-01-01",
        ),
        (
            oidc("other.example.org", 2200),
            true,
            "is not valid for oidc.example.org",
        ),
        (validate(&missing), false, "federation.web_ca_file: "),
    ] {
        let fits = outcome.err.contains(message) && outcome.err.is_empty() == message.is_empty();
        assert!(
            fits && outcome.success == success,
            "{message}: {}",
            outcome.err
        );
    }
}
