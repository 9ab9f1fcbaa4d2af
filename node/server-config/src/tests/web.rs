//! `[federation]` and `[oidc]`.

use chancery_web::federation::Profile;

use super::*;

const ISSUER: &str = "[issuance]\njwt_issuer = 'https://oidc.example.org/a'\n";

fn endpoint(keys: &str) -> String {
    with(
        "",
        &format!("[federation.bundle_endpoint]\naddress = '0.0.0.0:8443'\n{keys}"),
    )
}

fn oidc(keys: &str) -> String {
    with("", &format!("{ISSUER}[oidc]\n{keys}"))
}

#[test]
fn check_bundle_endpoint_returns_profile_with_certificate() {
    let nothing = Web {
        platform_rate_per_source: 1_000,
        verifier_cache: Duration::from_secs(600),
        own_keys_only: true,
        ..Web::default()
    };
    assert_eq!(parse(MINIMAL).unwrap().web, nothing);
    let bundle = |keys: &str| parse(&endpoint(keys)).unwrap().web.bundle.unwrap();
    let spiffe = bundle("");
    assert_eq!(spiffe.certificate, ServingCertificate::Svid);
    assert_eq!(spiffe.refresh_hint, Duration::from_secs(300));
    let web =
        bundle("profile = 'https_web'\nacme = { domain_name = 'A.example', tos_accepted = true }");
    let ServingCertificate::Acme(acme) = &web.certificate else {
        panic!("{web:?}");
    };
    assert_eq!((&*acme.domain, acme.tos_accepted), ("a.example", true));
    assert!(acme.directory_url.contains("letsencrypt"));
    let web = bundle(
        "profile = 'https_web'\nserving_cert_file = { cert_file_path = '/c', key_file_path = '/k' }",
    );
    let ServingCertificate::Files(files) = &web.certificate else {
        panic!("{web:?}");
    };
    assert_eq!(files.interval, Duration::from_secs(60));
}

#[test]
fn check_oidc_domain_is_that_of_the_issuer() {
    let config = parse(&oidc("address = '0.0.0.0:443'\nacme.tos_accepted = true")).unwrap();
    let domains: Vec<_> = config
        .web
        .acme()
        .into_iter()
        .map(|acme| acme.domain)
        .collect();
    assert_eq!(domains, ["oidc.example.org"]);
    let config = parse(&oidc("listen_socket_path = '/run/oidc.sock'")).unwrap();
    let listener = config.web.oidc.unwrap().listener;
    assert_eq!(listener, OidcListener::Unix("/run/oidc.sock".into()));
}

#[test]
fn check_web_reports_missing_and_contradicting_keys() {
    let web = "profile = 'https_web'\n";
    for (text, expected) in [
        (
            endpoint(web),
            "federation.bundle_endpoint.serving_cert_file.cert_file_path: is required",
        ),
        (
            endpoint("acme.email = 'a@b'"),
            "federation.bundle_endpoint.acme: has no effect",
        ),
        (
            endpoint(&format!("{web}acme.email = 'a@b'")),
            "federation.bundle_endpoint.acme.domain_name: is required",
        ),
        (
            endpoint(&format!("{web}acme.domain_name = '../a'")),
            "federation.bundle_endpoint.acme.domain_name: must be a domain name",
        ),
        (
            endpoint(&format!(
                "{web}acme.domain_name = 'a.b'\nserving_cert_file.key_file_path = '/k'"
            )),
            "federation.bundle_endpoint.acme: cannot be combined",
        ),
        (
            endpoint(&format!("{web}serving_cert_file.key_file_path = '/k'")),
            "federation.bundle_endpoint.serving_cert_file.cert_file_path: is required",
        ),
        (
            with("", "[oidc]\nlisten_socket_path = '/s'"),
            "issuance.jwt_issuer: is required for OIDC discovery",
        ),
        (
            with(
                "",
                "[issuance]\njwt_issuer = 'example.org'\n[oidc]\nlisten_socket_path = '/s'",
            ),
            "issuance.jwt_issuer: must be an HTTPS URL",
        ),
        (
            oidc("listen_socket_path = '/s'\njwks_uri = 'a'"),
            "oidc.jwks_uri: must be an HTTPS URL",
        ),
        (
            oidc("listen_socket_path = '/s'\naddress = '0.0.0.0:443'"),
            "oidc.listen_socket_path: cannot be combined",
        ),
        (
            oidc("listen_socket_path = '/s'\nacme.email = 'a@b'"),
            "oidc.acme: has no effect",
        ),
        (
            oidc("address = '127.0.0.1:8081'\nacme.tos_accepted = true"),
            "oidc.address: is the same as api.address",
        ),
    ] {
        let found = problems(&text);
        assert_eq!(found.len(), 1, "{text}: {found:?}");
        assert!(found[0].starts_with(expected), "{text}: {found:?}");
    }
}

#[test]
fn jwt_key_type_is_by_default_that_of_the_ca() {
    let types = |keys: &str| {
        let issuance = parse(&with("", &format!("[issuance]\n{keys}")))
            .unwrap()
            .issuance;
        (issuance.ca_key_type, issuance.jwt_key_type)
    };
    assert_eq!(
        types("ca_key_type = 'ec-p384'"),
        (CaKeyType::EcP384, CaKeyType::EcP384)
    );
    assert_eq!(
        types("jwt_key_type = 'rsa-2048'"),
        (CaKeyType::EcP256, CaKeyType::Rsa2048)
    );
}

#[test]
fn check_federates_with_returns_relationships_or_names_the_item() {
    let parsed = |tables: &str| parse(&with("", tables));
    let item = |keys: &str| format!("[[federation.federates_with]]\n{keys}\n");
    let web = "trust_domain = 'a.example'\nbundle_endpoint_url = 'https://a.example/b'\nbundle_endpoint_profile = 'https_web'";
    let spiffe = "trust_domain = 'b.example'\nbundle_endpoint_url = 'https://b.example'\nbundle_endpoint_profile = 'https_spiffe'";
    let id = "endpoint_spiffe_id = 'spiffe://b.example/spire/server'";
    let good = parsed(&[item(web), item(&format!("{spiffe}\n{id}"))].concat()).unwrap();
    let [first, second] = &good.web.federation.federates_with[..] else {
        panic!("{:?}", good.web.federation);
    };
    assert_eq!(first.profile, Profile::HttpsWeb);
    assert_eq!(first.endpoint_url, "https://a.example/b");
    assert!(matches!(&second.profile, Profile::HttpsSpiffe(id) if id.path() == "/spire/server"));
    for (second, expected) in [
        (web.to_owned(), "item 2: trust_domain is there twice"),
        (spiffe.to_owned(), "item 2: endpoint_spiffe_id is required"),
        (
            format!("{web}\n{id}").replace("a.example'", "c.example'"),
            "item 2: endpoint_spiffe_id has no effect",
        ),
        (
            web.replace("'a.example'", "'c.example'")
                .replace("https://", "http://"),
            "item 2: bundle_endpoint_url must begin with https://",
        ),
        (
            web.replace("'a.example'", "'example.org'"),
            "item 2: trust_domain is this cluster's own",
        ),
    ] {
        let error = parsed(&[item(web), item(&second)].concat()).unwrap_err();
        let texts: Vec<_> = error.problems.iter().map(ToString::to_string).collect();
        assert!(texts.len() == 1 && texts[0].contains(expected), "{texts:?}");
    }
}
