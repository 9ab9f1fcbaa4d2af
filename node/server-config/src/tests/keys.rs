//! `[keys]`: text in, values or problems out.

use super::*;

#[test]
fn parse_pkcs11_returns_defaults_and_reports_missing_keys() {
    let token = "[keys]\nbackend = 'pkcs11'\n[keys.pkcs11]\nmodule = '/m.so'\npin_file = '/pin'\n";
    let config = parse(&with("", &format!("{token}token_label = 'ca'"))).unwrap();
    assert_eq!(config.issuance.ca_ttl, Duration::from_secs(8_760 * 3_600));
    let Keys::Pkcs11(pkcs11) = &config.keys else {
        panic!("{:?}", config.keys)
    };
    assert_eq!(pkcs11.token, TokenName::Label("ca".into()));
    assert_eq!((pkcs11.sessions, pkcs11.queue), (4, 1_024));
    let both = parse(&with(
        "",
        &format!("{token}token_label = 'ca'\ntoken_serial = '1'"),
    ))
    .unwrap();
    let Keys::Pkcs11(pkcs11) = &both.keys else {
        panic!("{:?}", both.keys)
    };
    assert_eq!(
        (pkcs11.token.label(), pkcs11.token.serial()),
        (Some("ca"), Some("1"))
    );
    assert_eq!(
        problems(&with("", token)),
        [
            "keys.pkcs11.token_label: is required (or token_serial), because keys.backend is \"pkcs11\""
        ]
    );
    assert_eq!(problems(&with("", "[keys]\nbackend = 'pkcs11'")).len(), 3);
}

#[test]
fn parse_pin_source_accepts_either_file_or_credential() {
    let with_pin = |pin: &str| {
        let keys =
            "[keys]\nbackend = 'pkcs11'\n[keys.pkcs11]\nmodule = '/m.so'\ntoken_label = 'x'\n";
        with("", &format!("{keys}{pin}"))
    };
    let config = parse(&with_pin("pin_credential = 'chancery.pin'")).unwrap();
    let Keys::Pkcs11(pkcs11) = &config.keys else {
        panic!("{:?}", config.keys)
    };
    assert_eq!(
        pkcs11.pin,
        Some(PinSource::Credential("chancery.pin".into()))
    );
    assert_eq!(
        problems(&with_pin("pin_file = '/pin'\npin_credential = 'pin'")),
        ["keys.pkcs11.pin_credential: cannot be combined with keys.pkcs11.pin_file; remove one"]
    );
    assert_eq!(
        problems(&with_pin("")),
        [
            "keys.pkcs11.pin_file: is required (or pin_credential), because keys.backend is \"pkcs11\""
        ]
    );
    for no_name in ["..", "/etc/pin", "a/b"] {
        assert_eq!(
            problems(&with_pin(&format!("pin_credential = '{no_name}'"))),
            [
                "keys.pkcs11.pin_credential: must be the name of a credential, as in LoadCredential=, not a path"
            ]
        );
    }
}

fn token_with(lines: &str) -> String {
    with(
        "",
        &format!("[keys]\nbackend = 'pkcs11'\n[keys.pkcs11]\n{lines}"),
    )
}

#[test]
fn parse_pkcs11_uri_equals_separate_keys() {
    let keys = |lines| parse(&token_with(lines)).unwrap().keys;
    let separate =
        keys("module = '/m.so'\ntoken_label = 'a b'\ntoken_serial = '1'\npin_file = '/pin'");
    for lines in [
        "uri = 'pkcs11:token=a%20b;serial=1?module-path=/m.so&pin-source=file:/pin'",
        "uri = 'pkcs11:token=a%20b;serial=1'\nmodule = '/m.so'\npin_file = '/pin'",
    ] {
        assert_eq!(keys(lines), separate, "{lines}");
    }
}

#[test]
fn parse_pkcs11_uri_with_conflict_or_pin_is_refused() {
    let found = |lines: &str| {
        problems(&token_with(&format!(
            "module = '/m.so'\npin_file = '/pin'\n{lines}"
        )))
    };
    assert_eq!(
        found("uri = 'pkcs11:token=a'\ntoken_label = 'b'"),
        ["keys.pkcs11.token_label: is also set by token in keys.pkcs11.uri; remove one"]
    );
    assert_eq!(
        found("uri = 'pkcs11:token=a?pin-value=canary'"),
        [
            "keys.pkcs11.uri: remove pin-value: a PIN must not be in the configuration; write it to a file and name that with pin-source"
        ]
    );
}

#[test]
fn parse_pkcs11_without_login_takes_no_pin() {
    let token = "module = '/m.so'\ntoken_label = 'a'\nlogin = false\n";
    let keys = parse(&token_with(token)).unwrap().keys;
    assert!(
        matches!(&keys, Keys::Pkcs11(token) if token.pin.is_none()),
        "{keys:?}"
    );
    let found = problems(&token_with(&format!("{token}pin_file = '/pin'")));
    assert!(
        found.len() == 1 && found[0].starts_with("keys.pkcs11.login: is false, so"),
        "{found:?}"
    );
}

#[test]
fn parse_disk_keys_beside_a_token_are_the_old_files() {
    let keys = |disk: &str| {
        let token = "module = '/m'\ntoken_label = 'ca'\npin_file = '/pin'";
        with(
            "",
            &format!("[keys]\nbackend = 'pkcs11'\n[keys.pkcs11]\n{token}\n[keys.disk]\n{disk}"),
        )
    };
    let config = parse(&keys("directory = '/keys'")).unwrap();
    assert_eq!(config.keys.files().unwrap().directory, Path::new("/keys"));
    assert_eq!(
        problems(&keys("passphrase_file = '/pass'")),
        [
            "keys.disk.directory: is missing; name the directory of the old keys, or remove all of [keys.disk]"
        ]
    );
}

#[test]
fn parse_disk_keys_requires_a_directory_outside_data_dir() {
    let keys = |disk: &str| format!("[keys]\nbackend = 'disk'\n[keys.disk]\n{disk}");
    let config = parse(&with(
        "",
        &keys("directory = '/keys'\npassphrase_file = '/pass'"),
    ))
    .unwrap();
    assert_eq!(config.issuance.ca_ttl, Duration::from_secs(8_760 * 3_600));
    let Keys::Disk(disk) = &config.keys else {
        panic!("{:?}", config.keys)
    };
    assert_eq!(disk.directory, Path::new("/keys"));
    assert_eq!(disk.passphrase_file.as_deref(), Some(Path::new("/pass")));
    assert_eq!(
        problems(&with("", &keys(""))),
        ["keys.disk.directory: is required, because keys.backend is \"disk\""]
    );
    let data = config.data_dir.display();
    for (directory, ok) in [
        (format!("{data}-keys"), true),
        (format!("{data}/keys"), false),
        (data.to_string(), false),
        ("/".to_owned(), false),
    ] {
        let found = problems(&with("", &keys(&format!("directory = '{directory}'"))));
        assert_eq!(found.is_empty(), ok, "{directory}: {found:?}");
    }
    assert_eq!(
        problems(&with("", "[keys.disk]\ndirectory = '/keys'")),
        [
            "keys.disk.directory: has no effect while keys.backend is \"memory\": remove it or set keys.backend = \"disk\""
        ]
    );
    assert_eq!(
        problems(&with(
            "",
            &keys("directory = '/keys'\n[keys.pkcs11]\nmodule = '/m'")
        )),
        [
            "keys.pkcs11.module: has no effect while keys.backend is \"disk\": remove it or set keys.backend = \"pkcs11\""
        ]
    );
}

#[test]
fn check_environment_reports_key_files_that_others_can_access() {
    use std::os::unix::fs::PermissionsExt as _;
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name);
    let root = dir.path().display();
    let text = format!(
        "trust_domain = 'example.org'\ndata_dir = '{root}/data'\n\
         [api]\naddress = '127.0.0.1:8081'\nadmin_socket = '{root}/api.sock'\n\
         [keys]\nbackend = 'disk'\n\
         [keys.disk]\ndirectory = '{root}/keys'\npassphrase_file = '{root}/pass'\n"
    );
    let config = parse(&text).unwrap();
    let refused = || -> Vec<String> {
        let findings = config.check_environment().into_iter();
        findings.map(|finding| finding.problem.path).collect()
    };
    let mode = |name: &str, mode: u32| {
        std::fs::set_permissions(path(name), std::fs::Permissions::from_mode(mode)).unwrap();
    };
    let (directory, passphrase) = ("keys.disk.directory", "keys.disk.passphrase_file");
    assert_eq!(
        refused(),
        [passphrase],
        "the directory is created at the start"
    );
    std::fs::write(path("pass"), "0123456789abcdef").unwrap();
    mode("pass", 0o600);
    assert_eq!(refused(), [] as [&str; 0]);
    std::fs::create_dir(path("keys")).unwrap();
    mode("keys", 0o757);
    mode("pass", 0o604);
    assert_eq!(refused(), [directory, passphrase]);
    mode("keys", 0o2770);
    mode("pass", 0o440);
    // A group may read only files of root, as systemd and Kubernetes provide them.
    match rustix::process::geteuid().is_root() {
        true => assert_eq!(refused(), [] as [&str; 0]),
        false => assert_eq!(refused(), [passphrase]),
    }
}
