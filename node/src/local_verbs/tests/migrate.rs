//! `migrate config`.

use chancery_server_config::Config;

use super::run;

#[test]
fn migrate_config_out_is_written_once() {
    let folder = tempfile::tempdir().unwrap();
    let conf = folder.path().join("server.conf");
    let toml = folder.path().join("chancery.toml");
    std::fs::write(
        &conf,
        "server {\n  bind_address = \"127.0.0.1\"\n  trust_domain = \"$TD\"\n  data_dir = \"/x\"\n  \
         odd = 1\n}\n",
    )
    .unwrap();
    let (conf, toml) = (conf.display().to_string(), toml.display().to_string());
    let outcome = run(&["migrate", "config", &conf, "-out", &toml], "");
    assert!(outcome.success, "{}", outcome.err);
    assert_eq!(outcome.out, "");
    assert!(
        outcome
            .err
            .starts_with(&format!("{conf}:3: server.trust_domain: is wrong: ")),
        "{}",
        outcome.err
    );
    assert!(
        outcome
            .err
            .contains(&format!("\n{conf}:5: server.odd: unknown key")),
        "{}",
        outcome.err
    );
    assert!(
        outcome
            .err
            .contains("\nthe converted file still has a problem: trust_domain: is required\n"),
        "{}",
        outcome.err
    );
    // What was written is not written over.
    let outcome = run(&["migrate", "config", &conf, "-out", &toml], "");
    assert!(!outcome.success);
    assert!(
        outcome
            .err
            .starts_with(&format!("Error: cannot write {toml}: ")),
        "{}",
        outcome.err
    );
}

#[test]
fn migrate_config_standard_input_goes_to_standard_output() {
    let conf = "server { bind_address = \"127.0.0.1\" trust_domain = \"example.org\" data_dir = \"/x$NONE\" }";
    let outcome = run(&["migrate", "config", "-expandEnv", "-"], conf);
    assert!(outcome.success, "{}", outcome.err);
    assert!(
        outcome.out.contains("\ntrust_domain = \"example.org\"\n"),
        "{}",
        outcome.out
    );
    assert!(
        outcome
            .err
            .starts_with("-: the variable NONE is not set; it is replaced by an empty string\n"),
        "{}",
        outcome.err
    );
    let config = Config::parse(&outcome.out, "test").unwrap();
    assert_eq!(config.data_dir.to_str(), Some("/x/chancery"));
}

#[test]
fn migrate_config_syntax_error_names_line_and_column() {
    let outcome = run(&["migrate", "config", "-"], "server {\n  a b\n}");
    assert!(!outcome.success);
    assert_eq!(
        outcome.err,
        "Error: -: line 3, column 1: expected '=' or '{' after \"b\", found '}'\n"
    );
    assert_eq!(outcome.out, "");
    let outcome = run(&["migrate", "config", "/nonexistent/server.conf"], "");
    assert!(
        outcome
            .err
            .starts_with("Error: cannot read /nonexistent/server.conf: "),
        "{}",
        outcome.err
    );
}

#[test]
fn migrate_config_with_another_file_fails_and_says_what_it_is() {
    for (text, expected) in [
        (
            "agent { trust_domain = \"a\" }",
            "`chancery-agent migrate config",
        ),
        ("\u{feff}agent {}\r\n", "SPIRE's agent"),
        ("trust_domain = \"a\"", "no section `server`"),
    ] {
        let outcome = run(&["migrate", "config", "-"], text);
        assert_eq!((outcome.code, outcome.out.as_str()), (1, ""));
        assert!(outcome.err.contains(expected), "{}", outcome.err);
    }
}
