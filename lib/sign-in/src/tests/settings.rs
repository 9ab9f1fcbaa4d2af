use chancery_config::{ConfigFile, MINUTE};
use serde_json::json;

use super::people;
use crate::discovery::Discovery;
use crate::{Settings, Verifier};

const PEOPLE: &str = r#"
[[sign_in.people]]
name = "corp"
issuer = "https://id.example.org"
client_id = "chancery"
"#;

const JOBS: &str = r#"
[[sign_in.jobs]]
name = "deploy"
issuer = "https://ci.example.org"
audience = "chancery"
"#;

fn read(text: &str) -> (Settings, String) {
    let mut file = ConfigFile::new(text.parse::<toml::Table>().unwrap());
    let settings = Settings::read(&mut file);
    let problems: Vec<String> = file.finish().iter().map(ToString::to_string).collect();
    (settings, problems.join("\n"))
}

#[test]
fn read_missing_keys_get_defaults() {
    assert_eq!(read(""), (Settings::default(), String::new()));
    assert_eq!(read("sign_in.max_ttl = '10m'").0.default_ttl, 10 * MINUTE);

    let (settings, problems) = read(&format!("{PEOPLE}{JOBS}claims = {{ sub = 'a' }}"));
    assert_eq!(problems, "");
    assert_eq!(settings.providers[0], people("https://id.example.org"));
    assert!(settings.providers[1].is_for_jobs());
}

#[test]
fn read_invalid_section_reports_the_problem() {
    for (text, expected) in [
        ("sign_in.max_ttl = '25h'".to_owned(), "at most 24h"),
        ("sign_in.default_ttl = '13h'".to_owned(), "sign_in.max_ttl"),
        (PEOPLE.repeat(2), "the same name"),
        (PEOPLE.replace("corp", "a:b"), "lower-case letters"),
        (PEOPLE.replace("https", "http"), "must begin with https://"),
        (PEOPLE.replace(".org", ".org?a"), "query"),
        (format!("{PEOPLE}scopes = ['a b']"), "spaces"),
        (format!("{PEOPLE}claims.hd = ''"), "is empty"),
        (JOBS.to_owned(), "needs `claims`"),
        (format!("{JOBS}claims = {{}}"), "identifies the job"),
        (format!("{JOBS}claims.aud = 'a'"), "identifies the job"),
        (format!("{JOBS}claims.sub = ''"), "is empty"),
        (format!("{JOBS}claims.id = 1"), "expected a string"),
    ] {
        let (_, problems) = read(&text);
        assert!(problems.contains(expected), "{text}: {problems}");
    }
}

#[test]
fn warnings_risky_claims_of_a_job_are_named() {
    for (claims, expected) in [
        ("repository_id = '7', ref = 'refs/tags/v*'", "wildcard"),
        ("project_id = '7', ref = 'main'", ""),
        ("repository_id = '7', ref_type = 'tag'", ""),
    ] {
        let (settings, problems) = read(&format!("{JOBS}claims = {{ {claims} }}"));
        assert_eq!(problems, "");
        let said: String = settings.warnings().map(|w| w.to_string()).collect();
        assert_eq!(said.is_empty(), expected.is_empty(), "{claims}: {said}");
        assert!(said.contains(expected), "{claims}: {said}");
    }
}

#[test]
fn new_ca_file_without_certificates_fails() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let (settings, _) = read(&format!("{PEOPLE}ca_file = {:?}", file.path()));
    assert_eq!(settings.check_files().len(), 1);
    let error = Verifier::new(settings).unwrap_err();
    assert!(error.contains("has no CA certificate"), "{error}");
}

#[test]
fn discovery_other_issuer_or_plain_http_is_refused() {
    let issuer = "https://id.example.org";
    let parse = |named: &str, jwks: &str| {
        let document = json!({ "issuer": named, "jwks_uri": jwks });
        Discovery::parse(issuer, document.to_string().as_bytes())
    };
    parse(issuer, "https://keys.example.org").unwrap();
    parse("https://other.example.org", "https://keys.example.org").unwrap_err();
    parse(issuer, "http://keys.example.org").unwrap_err();
    parse(issuer, "http://127.0.0.1/keys").unwrap_err();
}

#[test]
fn discovery_invalid_endpoint_fails_only_when_it_is_used() {
    let issuer = "https://id.example.org";
    // Chancery's own document has the empty string, as SPIRE's has.
    for url in [
        "urn:kubernetes:programmatic_authorization",
        "",
        "http://id.example.org",
    ] {
        let document = json!({
            "issuer": issuer, "jwks_uri": issuer, "authorization_endpoint": url,
            "token_endpoint": url, "device_authorization_endpoint": url,
        });
        let parsed = Discovery::parse(issuer, document.to_string().as_bytes()).unwrap();
        for endpoint in [
            parsed.authorization,
            parsed.token,
            parsed.device_authorization,
        ] {
            assert!(endpoint.unwrap().unwrap_err().contains("_endpoint`"));
        }
    }
}
