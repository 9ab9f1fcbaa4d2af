//! Parses the JSON answers of Vault. Errors never quote an answer, because it may contain a token.

use std::time::Duration;

use chancery_identity::bundle::{Bundle, X509Authority};
use chancery_identity::id::TrustDomain;
use chancery_identity::pem;
use chancery_identity::x509_svid::CHAIN_CERTIFICATES_MAX;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use zeroize::Zeroizing;

use crate::upstream::{Minted, UpstreamError};

/// Most characters of Vault's error messages that are logged.
const ERROR_CHARS_MAX: usize = 400;

#[derive(Deserialize)]
struct WithData {
    data: Certificates,
}

#[derive(Deserialize)]
struct Certificates {
    certificate: String,
    issuing_ca: Option<String>,
    /// A list in the answer of `sign-intermediate`, and a string in that of `cert/ca_chain`.
    ca_chain: Option<serde_json::Value>,
}

#[derive(Deserialize)]
struct WithAuth {
    auth: Auth,
}

#[derive(Deserialize)]
struct Auth {
    client_token: String,
    lease_duration: u64,
}

#[derive(Deserialize)]
struct WithErrors {
    errors: Vec<String>,
}

/// The answer of `root/sign-intermediate`. As in SPIRE, the last certificate of the chain is the root.
///
/// # Errors
/// [`UpstreamError::Refused`] if it is malformed.
pub fn minted(answer: &[u8], trust_domain: &TrustDomain) -> Result<Minted, UpstreamError> {
    let WithData { data } = parse(answer)?;
    let above = data.ca_chain.as_ref().and_then(|chain| chain.as_array());
    let above = above.into_iter().flatten().filter_map(|pem| pem.as_str());
    let texts = [data.certificate.as_str()]
        .into_iter()
        .chain(data.issuing_ca.as_deref())
        .chain(above);
    let mut chain: Vec<Vec<u8>> = Vec::new();
    for text in texts {
        for der in certificates(text)? {
            // Vault repeats the new certificate and its issuer in the chain.
            if !chain.contains(&der) {
                chain.push(der);
            }
            if chain.len() > CHAIN_CERTIFICATES_MAX {
                return Err(invalid("the chain has too many certificates"));
            }
        }
    }
    let root = chain.pop().filter(|_| !chain.is_empty());
    let root = root.ok_or_else(|| invalid("the certificate or its issuer is missing"))?;
    let bundle = bundle(root, trust_domain)?;
    Ok(Minted { chain, bundle })
}

/// The last certificate in the answer of `cert/ca_chain` or `cert/ca`; `None` if it has none.
///
/// # Errors
/// [`UpstreamError::Refused`] if it is malformed.
pub fn root(answer: &[u8], trust_domain: &TrustDomain) -> Result<Option<Bundle>, UpstreamError> {
    let WithData { data } = parse(answer)?;
    if data.certificate.trim().is_empty() {
        return Ok(None);
    }
    let root = certificates(&data.certificate)?.pop();
    root.map(|root| bundle(root, trust_domain)).transpose()
}

/// The token and its lifetime in the answer of a login or a renewal.
///
/// # Errors
/// [`UpstreamError::Refused`] if it is malformed.
pub fn token(answer: &[u8]) -> Result<(Zeroizing<String>, Duration), UpstreamError> {
    let WithAuth { auth } = parse(answer)?;
    let lease = Duration::from_secs(auth.lease_duration);
    Ok((Zeroizing::new(auth.client_token), lease))
}

/// The messages in the answer to a failed request, on one line; empty if it has none.
#[must_use]
pub fn errors(answer: &[u8]) -> String {
    let errors = parse(answer).map_or_else(|_| Vec::new(), |WithErrors { errors }| errors);
    let words = errors.iter().flat_map(|error| error.split_whitespace());
    let line = words.collect::<Vec<_>>().join(" ");
    let printable = line.chars().filter(|c| !c.is_control());
    printable.take(ERROR_CHARS_MAX).collect()
}

fn parse<T: DeserializeOwned>(answer: &[u8]) -> Result<T, UpstreamError> {
    serde_json::from_slice(answer).map_err(|_| invalid("it is not the expected JSON"))
}

fn certificates(text: &str) -> Result<Vec<Vec<u8>>, UpstreamError> {
    let read = pem::certificates(text.as_bytes());
    let read = read.map_err(|error| invalid(&format!("a certificate is not PEM: {error}")))?;
    Ok(read.into_iter().map(|found| found.der).collect())
}

fn bundle(root: Vec<u8>, trust_domain: &TrustDomain) -> Result<Bundle, UpstreamError> {
    let root = X509Authority::new(root, false);
    let root = root.map_err(|error| invalid(&format!("the root cannot be used: {error}")))?;
    let mut bundle = Bundle::new(trust_domain.clone());
    bundle.x509_authorities.push(root);
    Ok(bundle)
}

fn invalid(why: &str) -> UpstreamError {
    UpstreamError::Refused(format!("Vault's answer is invalid: {why}"))
}

#[cfg(test)]
mod tests {
    use chancery_identity::bundle::pem_certificate;
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    fn trust_domain() -> TrustDomain {
        TrustDomain::parse("example.org").unwrap()
    }

    fn certificate() -> Vec<u8> {
        let mut params = rcgen::CertificateParams::default();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        params.self_signed(&key).unwrap().der().to_vec()
    }

    #[test]
    fn minted_chain_of_any_vault_version_ends_before_root() {
        let ders = [certificate(), certificate(), certificate()];
        let [new, issuer, top] = ders.each_ref().map(|der| pem_certificate(der));
        for (ca_chain, length) in [
            (json!(null), 1),
            (json!([issuer, top]), 2),
            (json!([new, issuer, top]), 2),
        ] {
            let data = json!({"certificate": new, "issuing_ca": issuer, "ca_chain": ca_chain});
            let answer = json!({ "data": data }).to_string();
            let minted = minted(answer.as_bytes(), &trust_domain()).unwrap();
            assert_eq!(minted.chain, ders[..length]);
            assert_eq!(minted.bundle.roots(), ders[length..=length]);
        }
        let alone = json!({"data": {"certificate": new}}).to_string();
        assert!(minted(alone.as_bytes(), &trust_domain()).is_err());
    }

    #[test]
    fn token_malformed_answer_is_not_quoted() {
        let answer = br#"{"auth": {"client_token": "t", "lease_duration": "s.canary"}}"#;
        assert!(!token(answer).unwrap_err().to_string().contains("canary"));
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: proptest::test_runner::RngSeed::Fixed(1),
            ..ProptestConfig::default()
        })]

        #[test]
        fn errors_any_messages_are_one_short_line(messages in any::<Vec<String>>()) {
            let line = errors(json!({ "errors": messages }).to_string().as_bytes());
            prop_assert!(line.chars().count() <= ERROR_CHARS_MAX);
            prop_assert!(!line.contains(char::is_control));
        }

        #[test]
        fn minted_text_without_certificates_is_refused(text in any::<String>()) {
            let answer = json!({"data": {"certificate": text, "issuing_ca": text}}).to_string();
            prop_assert!(minted(answer.as_bytes(), &trust_domain()).is_err());
            prop_assert!(!matches!(root(answer.as_bytes(), &trust_domain()), Ok(Some(_))));
        }
    }
}
