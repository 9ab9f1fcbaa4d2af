//! `bundle` against a scripted server.

use chancery_api::spire::api::server::bundle::v1::{
    AppendBundleRequest, BatchDeleteFederatedBundleRequest, BatchDeleteFederatedBundleResponse,
    BatchSetFederatedBundleRequest, BatchSetFederatedBundleResponse, CountBundlesResponse,
    GetFederatedBundleRequest, ListFederatedBundlesRequest, ListFederatedBundlesResponse,
    batch_delete_federated_bundle_response, batch_set_federated_bundle_response,
};
use chancery_api::spire::api::types::{Bundle, X509Certificate};

use super::{authority, refused, status};
use crate::testing::{Answer, FakeServer};

const BUNDLE: &str = "/spire.api.server.bundle.v1.Bundle/GetBundle";
const APPEND: &str = "/spire.api.server.bundle.v1.Bundle/AppendBundle";
const FEDERATED: &str = "/spire.api.server.bundle.v1.Bundle/GetFederatedBundle";
const LIST: &str = "/spire.api.server.bundle.v1.Bundle/ListFederatedBundles";
const SET: &str = "/spire.api.server.bundle.v1.Bundle/BatchSetFederatedBundle";
const DELETE: &str = "/spire.api.server.bundle.v1.Bundle/BatchDeleteFederatedBundle";
const COUNT: &str = "/spire.api.server.bundle.v1.Bundle/CountBundles";

/// A bundle with one authority, and its PEM.
fn bundle(trust_domain: &str) -> (Bundle, String) {
    let (asn1, pem) = authority();
    let bundle = Bundle {
        trust_domain: trust_domain.into(),
        x509_authorities: vec![X509Certificate {
            asn1,
            tainted: false,
        }],
        ..Bundle::default()
    };
    (bundle, pem)
}

#[test]
fn bundle_show_prints_pem_or_spiffe_document() {
    let (der, _) = authority();
    let der = der.as_slice();
    let bundle = Bundle {
        trust_domain: "example.org".into(),
        x509_authorities: vec![
            X509Certificate {
                asn1: der.to_vec(),
                tainted: false,
            },
            X509Certificate {
                asn1: [der, der].concat(),
                tainted: false,
            },
        ],
        refresh_hint: 300,
        sequence_number: 7,
        ..Bundle::default()
    };
    let server = FakeServer::start((0..3).map(|_| Answer::ok(BUNDLE, &bundle)));
    let pem = server.run("bundle show").out;
    let blocks: Vec<_> = x509_parser::pem::Pem::iter_from_buffer(pem.as_bytes())
        .map(|block| block.unwrap().contents)
        .collect();
    assert_eq!(blocks, [der, der, der]);
    assert!(pem.lines().all(|line| line.len() <= 64));

    // `-format` has no effect on JSON.
    let json = server.run("bundle show -output json -format jwks").out;
    assert!(
        json.starts_with("{\"jwt_authorities\":[],\"refresh_hint\":\"300\","),
        "{json}"
    );

    let outcome = server.run("bundle show -format SPIFFE");
    assert!(outcome.success, "{}", outcome.err);
    let document: serde_json::Value = serde_json::from_str(&outcome.out).unwrap();
    assert_eq!(document["spiffe_sequence"], 7);
    assert_eq!(document["spiffe_refresh_hint"], 300);
    assert_eq!(document["keys"].as_array().unwrap().len(), 3);

    let outcome = server.run("bundle show -format jwks");
    assert_eq!(outcome.err, "Error: invalid format: \"jwks\"\n");
}

#[test]
fn bundle_show_invalid_certificate_fails() {
    let bundle = Bundle {
        x509_authorities: vec![X509Certificate {
            asn1: b"no DER".to_vec(),
            tainted: false,
        }],
        ..Bundle::default()
    };
    let server = FakeServer::start([Answer::ok(BUNDLE, &bundle)]);
    let outcome = server.run("bundle show");
    assert!(!outcome.success);
    assert_eq!(outcome.out, "");
    assert!(
        outcome
            .err
            .starts_with("Error: the server's answer cannot be used: ")
    );
}

#[test]
fn bundle_list_has_a_heading_for_each_trust_domain() {
    let ((one, one_pem), (two, two_pem)) = (bundle("one.org"), bundle("two.org"));
    let page = |bundle: &Bundle, next: &str| {
        let response = ListFederatedBundlesResponse {
            bundles: vec![bundle.clone()],
            next_page_token: next.into(),
        };
        Answer::ok(LIST, &response)
    };
    let server = FakeServer::start([page(&one, "1"), page(&two, "")]);
    assert_eq!(
        server.run("bundle list").out,
        format!(
            "****************************************\n\
             * one.org\n\
             ****************************************\n\
             {one_pem}\n\
             ****************************************\n\
             * two.org\n\
             ****************************************\n\
             {two_pem}"
        )
    );
    let requests: Vec<ListFederatedBundlesRequest> = server.requests();
    assert_eq!(requests[1].page_token, "1");

    let server = FakeServer::start([page(&one, ""), page(&one, "")]);
    let json = server.run("bundle list -output json").out;
    assert!(
        json.starts_with("{\"bundles\":[{\"jwt_authorities\":[],"),
        "{json}"
    );
    assert!(json.ends_with("}],\"next_page_token\":\"\"}\n"), "{json}");
    let document = server.run("bundle list -format spiffe").out;
    assert!(
        document.starts_with(
            "****************************************\n* one.org\n\
             ****************************************\n{\n    \"keys\": [\n"
        ),
        "{document}"
    );

    let server = FakeServer::start([Answer::ok(LIST, &ListFederatedBundlesResponse::default())]);
    assert_eq!(server.run("bundle list").out, "");
}

#[test]
fn bundle_list_with_id_has_no_heading() {
    let (one, pem) = bundle("one.org");
    let server = FakeServer::start([
        Answer::ok(FEDERATED, &one),
        Answer::refusal(FEDERATED, 5, "bundle not found"),
    ]);
    assert_eq!(server.run("bundle list -id spiffe://one.org").out, pem);
    assert_eq!(
        server.run("bundle list -id spiffe://one.org").err,
        "Error: rpc error: code = NotFound desc = bundle not found\n"
    );
    let request: GetFederatedBundleRequest = server.request(0);
    assert_eq!(request.trust_domain, "spiffe://one.org");
}

#[test]
fn bundle_set_reads_file_or_standard_input() {
    let (one, pem) = bundle("one.org");
    let set = || {
        let response = BatchSetFederatedBundleResponse {
            results: vec![batch_set_federated_bundle_response::Result {
                status: status(0, ""),
                bundle: Some(Bundle {
                    trust_domain: "one.org".into(),
                    ..Bundle::default()
                }),
            }],
        };
        Answer::ok(SET, &response)
    };
    let document = crate::bundle_file::written(&one, crate::bundle_file::Form::Spiffe);
    let document = document.unwrap();
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), &pem).unwrap();
    let path = file.path().display();

    let server = FakeServer::start([set(), set(), set(), set()]);
    let id = "bundle set -id spiffe://one.org";
    let outcome = server.run_with_input(id, &pem);
    assert_eq!(outcome.out, "bundle set.\n", "{}", outcome.err);
    let outcome = server.run_with_input(&format!("{id} -format SPIFFE"), &document);
    assert_eq!(outcome.out, "bundle set.\n", "{}", outcome.err);
    let outcome = server.run(&format!("{id} -path {path} -format pem"));
    assert_eq!(outcome.out, "bundle set.\n", "{}", outcome.err);
    assert_eq!(
        server
            .run_with_input(&format!("{id} -output json"), &pem)
            .out,
        "{\"results\":[{\"bundle\":{\"jwt_authorities\":[],\"refresh_hint\":\"0\",\
         \"sequence_number\":\"0\",\"trust_domain\":\"one.org\",\"wit_authorities\":[],\
         \"x509_authorities\":[]},\"status\":{\"code\":0,\"message\":\"\"}}]}\n"
    );
    let requests: Vec<BatchSetFederatedBundleRequest> = server.requests();
    // PEM has no trust domain, so the ID is sent as given.
    let as_given = Bundle {
        trust_domain: "spiffe://one.org".into(),
        ..one.clone()
    };
    for (request, sent) in requests.iter().zip([&as_given, &one, &as_given]) {
        assert_eq!(request.bundle, std::slice::from_ref(sent));
    }
}

#[test]
fn bundle_set_unusable_key_causes_a_warning() {
    let response = BatchSetFederatedBundleResponse {
        results: vec![batch_set_federated_bundle_response::Result {
            status: status(0, ""),
            bundle: None,
        }],
    };
    let server = FakeServer::start([Answer::ok(SET, &response)]);
    // `x5c` has two certificates.
    const DOCUMENT: &str = include_str!("../../../../tests/vectors/bundle-two-x5c.json");
    let document = DOCUMENT.replacen('[', r#"[{"use":"sig","kty":"EC"},"#, 1);
    let outcome = server.run_with_input("bundle set -id one.org -format spiffe", &document);
    assert_eq!(outcome.out, "bundle set.\n", "{}", outcome.err);
    assert_eq!(
        outcome.err,
        "warning: ignoring a key: unrecognized use \"sig\" for key entry 0\n"
    );
    let request: BatchSetFederatedBundleRequest = server.request(0);
    assert_eq!(request.bundle[0].x509_authorities.len(), 1);
}

#[test]
fn bundle_append_sends_authorities_and_prints_how_many_are_new() {
    let (with_one, pem) = bundle("example.org");
    let before = Bundle {
        trust_domain: "example.org".into(),
        ..Bundle::default()
    };
    let server = FakeServer::start([
        Answer::ok(BUNDLE, &before),
        Answer::ok(APPEND, &with_one),
        Answer::ok(BUNDLE, &with_one),
        Answer::ok(APPEND, &with_one),
    ]);
    // As an editor may save it.
    let text = format!("\u{feff}# agent 1\r\n{}", pem.replace('\n', "\r\n"));
    let outcome = server.run_with_input("bundle append", &text);
    assert_eq!(
        outcome.out, "Authorities added to the bundle: 1\n",
        "{}",
        outcome.err
    );
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), &pem).unwrap();
    let outcome = server.run(&format!("bundle append -path {}", file.path().display()));
    assert_eq!(
        outcome.out, "Authorities added to the bundle: 0\n",
        "{}",
        outcome.err
    );
    let request: AppendBundleRequest = server.request(1);
    assert_eq!(request.x509_authorities, with_one.x509_authorities);
}

#[test]
fn bundle_set_failed_status_is_an_error() {
    let (_, pem) = bundle("one.org");
    let failed = || {
        let response = BatchSetFederatedBundleResponse {
            results: vec![batch_set_federated_bundle_response::Result {
                status: status(13, "failed to set"),
                bundle: None,
            }],
        };
        Answer::ok(SET, &response)
    };
    let server = FakeServer::start([
        failed(),
        failed(),
        Answer::refusal(SET, 13, "some error"),
        Answer::ok(SET, &BatchSetFederatedBundleResponse::default()),
    ]);
    let run = |flags: &str| server.run_with_input(&format!("bundle set -id one.org{flags}"), &pem);
    let outcome = run("");
    assert_eq!((outcome.code, outcome.out.as_str()), (1, ""));
    assert_eq!(
        outcome.err,
        "Error: failed to set federated bundle: failed to set\n"
    );
    let outcome = run(" -output json");
    assert!(!outcome.success);
    assert_eq!(
        outcome.out,
        "{\"results\":[{\"status\":{\"code\":13,\"message\":\"failed to set\"}}]}\n"
    );
    assert_eq!(
        run("").err,
        "Error: failed to set federated bundle: rpc error: code = Internal desc = some error\n"
    );
    assert_eq!(
        run("").err,
        "Error: the server's answer cannot be used: it has no result\n"
    );
}

#[test]
fn bundle_delete_sends_the_mode() {
    let result = |code, message| {
        let response = BatchDeleteFederatedBundleResponse {
            results: vec![batch_delete_federated_bundle_response::Result {
                status: status(code, message),
                trust_domain: "one.org".into(),
            }],
        };
        Answer::ok(DELETE, &response)
    };
    let server = FakeServer::start([
        result(0, "ok"),
        result(0, "ok"),
        result(0, "ok"),
        result(0, "ok"),
        result(13, "some error"),
        result(13, "some error"),
    ]);
    let id = "bundle delete -id spiffe://one.org";
    for mode in ["", " -mode restrict", " -mode dissociate", " -mode delete"] {
        let outcome = server.run(&format!("{id}{mode}"));
        assert_eq!(outcome.out, "bundle deleted.\n", "{}", outcome.err);
    }
    assert_eq!(
        server.run(id).err,
        "Error: failed to delete federated bundle \"one.org\": some error\n"
    );
    assert_eq!(
        server.run(&format!("{id} -output json")).out,
        "{\"results\":[{\"status\":{\"code\":13,\"message\":\"some error\"},\
         \"trust_domain\":\"one.org\"}]}\n"
    );
    let requests: Vec<BatchDeleteFederatedBundleRequest> = server.requests();
    let modes: Vec<i32> = requests.iter().map(|request| request.mode).collect();
    // The API's numbers: restrict, delete, dissociate.
    assert_eq!(modes, [0, 0, 2, 1, 0, 0]);
    assert_eq!(requests[0].trust_domains, ["spiffe://one.org"]);

    let server = FakeServer::start([Answer::refusal(DELETE, 13, "some error")]);
    assert_eq!(
        server.run(id).err,
        "Error: failed to delete federated bundle: rpc error: code = Internal desc = some error\n"
    );
}

#[test]
fn bundle_count_prints_the_number() {
    let counted = |count| Answer::ok(COUNT, &CountBundlesResponse { count });
    let server = FakeServer::start([counted(2), counted(1), counted(0)]);
    assert_eq!(server.run("bundle count").out, "2 bundles\n");
    assert_eq!(server.run("bundle count").out, "1 bundle\n");
    assert_eq!(
        server.run("bundle count -output json").out,
        "{\"count\":0}\n"
    );
}

#[test]
fn bundle_wrong_flags_return_spire_s_errors() {
    for (line, error) in [
        ("set", "id flag is required"),
        ("set -id one.org -format JWKS", "invalid format: \"jwks\""),
        (
            "set -id one.org",
            "unable to parse bundle data: no PEM blocks",
        ),
        ("delete", "id is required"),
        (
            "delete -id one.org -mode invalid",
            "unsupported mode \"invalid\"",
        ),
        ("list -format jwks", "invalid format: \"jwks\""),
    ] {
        assert_eq!(
            refused(&format!("bundle {line}")),
            format!("Error: {error}\n")
        );
    }
    let missing = refused("bundle set -id one.org -path /nonexistent/bundle");
    assert!(
        missing.starts_with("Error: unable to load bundle data: cannot read /nonexistent/bundle: "),
        "{missing}"
    );
}

#[test]
fn bundle_append_spiffe_format_sends_wit_keys() {
    let (mut with_key, _) = bundle("example.org");
    let before = with_key.clone();
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    with_key.wit_authorities = vec![chancery_api::spire::api::types::WitKey {
        public_key: rcgen::PublicKeyData::subject_public_key_info(&key),
        key_id: "wit-1".into(),
        ..Default::default()
    }];
    let server = FakeServer::start([
        Answer::ok(BUNDLE, &with_key),
        Answer::ok(BUNDLE, &before),
        Answer::ok(APPEND, &with_key),
    ]);
    let shown = server.run("bundle show -format spiffe").out;
    assert!(shown.contains("\"use\": \"wit-svid\""), "{shown}");
    let outcome = server.run_with_input("bundle append -format spiffe", &shown);
    assert_eq!(outcome.out, "Authorities added to the bundle: 1\n");
    let request: AppendBundleRequest = server.request(2);
    assert_eq!(request.wit_authorities, with_key.wit_authorities);
}
