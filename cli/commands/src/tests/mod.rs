//! Whole command lines: their requests, their output and their exit codes.

mod agent;
mod authority;
mod backup;
mod bundle;
mod children;
mod context;
mod department;
mod entry;
mod failover;
mod fake_node;
mod fake_provider;
mod federation;
mod grammar;
mod help;
mod hsm;
mod line;
mod local_verb;
mod logger;
mod login;
mod long_lists;
mod migrate;
mod mint;
mod oidc;
mod releases;
mod role;
mod second_ways;
mod server;
mod set;
mod status;
mod swarm;
mod swarm_mint;
mod swarm_tree;
mod terminal;

use chancery_api::spire::api::types::{Selector, Spiffeid, Status};

use super::testing::run;

const COUNT: &str = "/spire.api.server.entry.v1.Entry/CountEntries";

fn id(path: &str) -> Option<Spiffeid> {
    Some(Spiffeid {
        trust_domain: "example.org".into(),
        path: path.into(),
    })
}

fn selector(kind: &str, value: &str) -> Selector {
    Selector {
        r#type: kind.into(),
        value: value.into(),
    }
}

fn status(code: i32, message: &str) -> Option<Status> {
    Some(Status {
        code,
        message: message.into(),
    })
}

/// The error of a `line` that fails without a server.
fn refused(line: &str) -> String {
    let line = format!("{line} -socketPath /nonexistent/api.sock");
    let outcome = run(&line.split_whitespace().collect::<Vec<_>>(), "");
    assert_eq!((outcome.code, outcome.out.as_str()), (1, ""), "{line}");
    outcome.err
}

/// A CA certificate, as DER and PEM.
fn authority() -> (Vec<u8>, String) {
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let mut params = rcgen::CertificateParams::default();
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let certificate = params.self_signed(&key).unwrap();
    let der = certificate.der().to_vec();
    let pem = chancery_identity::bundle::pem_certificate(&der);
    (der, pem)
}
