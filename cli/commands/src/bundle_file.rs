//! Trust bundle files: PEM certificates, or a SPIFFE bundle document in JSON.
//!
//! `chancery_identity::bundle` has the rules. This module adds the errors of SPIRE's command.

use chancery_admin_client::error::CliError;
use chancery_api::spire::api::types::{self, X509Certificate};
use chancery_identity::bundle::{
    Bundle, JwtAuthority, KEYS_MAX, X509Authority, pem_certificate, split_certificates, subject,
};
use chancery_identity::id::TrustDomain;
use chancery_identity::pem;

/// The format of a bundle.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Form {
    /// The X.509 authorities only.
    Pem,
    /// The whole bundle (SPIFFE Trust Domain and Bundle §4).
    Spiffe,
}

impl Form {
    /// Parses the value of a `-format` flag, in upper or lower case. Empty means PEM.
    ///
    /// # Errors
    /// [`CliError::Format`].
    pub(crate) fn named(name: &str) -> Result<Self, CliError> {
        match &*name.to_lowercase() {
            "" | "pem" => Ok(Form::Pem),
            "spiffe" => Ok(Form::Spiffe),
            other => Err(CliError::Format(other.to_owned())),
        }
    }
}

/// Parses a bundle. `trust_domain` is a name or a SPIFFE ID. With PEM it is sent as it was given,
/// and the server checks it. Authorities that cannot be used are ignored with a warning, unless there
/// are no others.
///
/// # Errors
/// [`CliError::SpiffeId`] for the trust domain, [`CliError::While`] for the bundle.
pub(crate) fn read(
    bytes: &[u8],
    form: Form,
    trust_domain: &str,
    warnings: &mut Vec<String>,
) -> Result<types::Bundle, CliError> {
    match form {
        Form::Pem => Ok(types::Bundle {
            trust_domain: trust_domain.to_owned(),
            x509_authorities: read_pem(bytes, warnings)
                .map_err(CliError::during("unable to parse bundle data"))?,
            ..types::Bundle::default()
        }),
        Form::Spiffe => {
            let trust_domain = TrustDomain::parse_name_or_id(trust_domain)?;
            let (bundle, ignored) = Bundle::parse_spiffe_json_explained(trust_domain, bytes)
                .map_err(|error| CliError::Message(error.to_string()))
                .map_err(CliError::during("unable to parse to spiffe bundle"))?;
            warnings.extend(
                ignored
                    .iter()
                    .map(|error| format!("ignoring a key: {error}")),
            );
            Ok(chancery_client::wire::bundle_message(&bundle))
        }
    }
}

fn read_pem(file: &[u8], warnings: &mut Vec<String>) -> Result<Vec<X509Certificate>, CliError> {
    let found = pem::certificates(file).map_err(|error| CliError::Message(error.to_string()))?;
    if found.len() > KEYS_MAX {
        return Err(CliError::Message(format!(
            "more than {KEYS_MAX} certificates"
        )));
    }
    for block in pem::blocks(file).unwrap_or_default() {
        if !found.iter().any(|one| one.number == block.number()) {
            return Err(CliError::Message(format!(
                "expected block type \"CERTIFICATE\"; got {:?}",
                block.label()
            )));
        }
    }
    let (mut certificates, mut ignored) = (Vec::new(), Vec::new());
    for pem::PemCertificate { der, number, line } in found {
        let subject = subject(&der);
        match X509Authority::new(der, false) {
            Ok(authority) => certificates.push(certificate(&authority)),
            Err(error) => ignored.push(format!(
                "unable to parse \"CERTIFICATE\" PEM block {number}: {error} (line {line}, subject {subject:?})"
            )),
        }
    }
    if certificates.is_empty() {
        let error = ignored.into_iter().next();
        return Err(CliError::Message(
            error.unwrap_or_else(|| "no PEM blocks".to_owned()),
        ));
    }
    warnings.extend(ignored);
    Ok(certificates)
}

fn certificate(authority: &X509Authority) -> X509Certificate {
    X509Certificate {
        asn1: authority.der().to_vec(),
        tainted: false,
    }
}

/// Formats a bundle.
///
/// # Errors
/// [`CliError::Answer`] if the server sent an invalid authority.
pub(crate) fn written(bundle: &types::Bundle, form: Form) -> Result<String, CliError> {
    match form {
        Form::Pem => {
            let certificates = certificates(bundle)?;
            Ok(certificates
                .iter()
                .map(|der| pem_certificate(der))
                .collect())
        }
        Form::Spiffe => spiffe(bundle),
    }
}

fn spiffe(bundle: &types::Bundle) -> Result<String, CliError> {
    let unusable = |error: &dyn std::fmt::Display| CliError::Answer(error.to_string());
    let trust_domain =
        TrustDomain::parse_name_or_id(&bundle.trust_domain).map_err(|error| unusable(&error))?;
    let mut document = Bundle::new(trust_domain);
    for certificate in certificates(bundle)? {
        let authority = X509Authority::new(certificate, false).map_err(|error| unusable(&error))?;
        document.x509_authorities.push(authority);
    }
    for key in &bundle.jwt_authorities {
        let kid = key.key_id.clone();
        let authority = JwtAuthority::new(&key.public_key, kid, key.expires_at, key.tainted)
            .map_err(|error| unusable(&error))?;
        document.jwt_authorities.push(authority);
    }
    for key in &bundle.wit_authorities {
        let kid = key.key_id.clone();
        let authority = JwtAuthority::new(&key.public_key, kid, key.expires_at, key.tainted)
            .map_err(|error| unusable(&error))?;
        document.wit_authorities.push(authority);
    }
    document.sequence = bundle.sequence_number;
    document.refresh_hint = bundle.refresh_hint;
    Ok(document.to_spiffe_json() + "\n")
}

/// The certificates. One item may hold several, concatenated.
fn certificates(bundle: &types::Bundle) -> Result<Vec<Vec<u8>>, CliError> {
    let mut certificates = Vec::new();
    for authority in &bundle.x509_authorities {
        let split = split_certificates(&authority.asn1)
            .map_err(|error| CliError::Answer(format!("malformed X.509 authority: {error}")))?;
        certificates.extend(split);
    }
    Ok(certificates)
}

/// Part of [`crate::read_as_every_input`].
pub(crate) fn read_as_every_input(bytes: &[u8]) {
    for form in [Form::Pem, Form::Spiffe] {
        let mut warnings = Vec::new();
        if let Ok(bundle) = read(bytes, form, "example.org", &mut warnings) {
            let text = written(&bundle, form).expect("a parsed bundle has valid authorities");
            warnings.clear();
            let again = read(text.as_bytes(), form, "example.org", &mut warnings);
            assert_eq!(again.expect("a formatted bundle can be parsed"), bundle);
            assert!(warnings.is_empty(), "{warnings:?}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses a bundle that has no unusable authority.
    fn read(bytes: &[u8], form: Form, trust_domain: &str) -> Result<types::Bundle, CliError> {
        let mut warnings = Vec::new();
        let bundle = super::read(bytes, form, trust_domain, &mut warnings);
        assert!(warnings.is_empty(), "{warnings:?}");
        bundle
    }

    fn root() -> String {
        let mut params = rcgen::CertificateParams::default();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        params.self_signed(&key).unwrap().pem()
    }

    fn read_error(text: &str, form: Form, trust_domain: &str) -> String {
        read(text.as_bytes(), form, trust_domain)
            .unwrap_err()
            .with_causes()
    }

    #[test]
    fn read_pem_keeps_order_and_trust_domain_text() {
        let (one, two) = (root(), root());
        let text = format!("first\n{one}\nsecond\n{two}");
        let bundle = read(text.as_bytes(), Form::Pem, "spiffe://other.org").unwrap();
        assert_eq!(bundle.trust_domain, "spiffe://other.org");
        assert_eq!(
            written(&bundle, Form::Pem).unwrap(),
            format!("{one}{two}").replace("\r\n", "\n")
        );
    }

    #[test]
    fn read_written_document_returns_the_same_bundle() {
        let mut bundle = read(root().as_bytes(), Form::Pem, "other.org").unwrap();
        bundle.sequence_number = 7;
        bundle.refresh_hint = 60;
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        bundle.wit_authorities.push(types::WitKey {
            public_key: rcgen::PublicKeyData::subject_public_key_info(&key),
            key_id: "wit-1".into(),
            ..types::WitKey::default()
        });
        let document = written(&bundle, Form::Spiffe).unwrap();
        let again = read(document.as_bytes(), Form::Spiffe, "spiffe://other.org").unwrap();
        assert_eq!(again, bundle);
    }

    #[test]
    fn read_invalid_bundle_returns_spire_s_errors() {
        for empty in ["", "invalid bundle"] {
            assert_eq!(
                read_error(empty, Form::Pem, "other.org"),
                "unable to parse bundle data: no PEM blocks"
            );
        }
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
            .unwrap()
            .serialize_pem();
        assert_eq!(
            read_error(&key, Form::Pem, "other.org"),
            "unable to parse bundle data: expected block type \"CERTIFICATE\"; got \"PRIVATE KEY\""
        );
        let block = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";
        assert!(read_error(block, Form::Pem, "other.org").starts_with(
            "unable to parse bundle data: unable to parse \"CERTIFICATE\" PEM block 1: "
        ));
        let cut = "-----BEGIN CERTIFICATE-----\nAAAA\n";
        assert_eq!(
            read_error(cut, Form::Pem, "other.org"),
            "unable to parse bundle data: PEM block 1 (line 1) has no matching END line"
        );
        assert!(
            read_error("invalid", Form::Spiffe, "other.org")
                .starts_with("unable to parse to spiffe bundle: ")
        );
        assert_eq!(
            read_error("{}", Form::Spiffe, "other.org"),
            "unable to parse to spiffe bundle: no authorities found"
        );
        assert_eq!(
            read_error("{}", Form::Spiffe, "OTHER.org"),
            "trust domain characters are limited to lowercase letters, numbers, dots, dashes, and \
             underscores"
        );
    }

    #[test]
    fn read_unusable_root_is_ignored_and_named() {
        const V1: &str = include_str!("../../../tests/vectors/x509-v1-root.pem");
        let root = root();
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let mut params = rcgen::CertificateParams::default();
        params
            .distinguished_name
            .push(rcgen::DnType::CommonName, "Old Root");
        let mut weak = params.self_signed(&key).unwrap().der().to_vec();
        // Another curve, which no client supports.
        let p256 = [0x2a, 0x86, 0x48, 0xce, 0x3d, 3, 1, 7];
        let at = weak.windows(8).position(|found| found == p256).unwrap();
        weak[at + 7] = 1;
        let file = format!("{root}{}{V1}", pem_certificate(&weak));
        let mut warnings = Vec::new();
        let bundle = super::read(file.as_bytes(), Form::Pem, "other.org", &mut warnings).unwrap();
        assert_eq!(bundle.x509_authorities.len(), 2);
        let line = root.lines().count() + 1;
        let [warning] = &warnings[..] else {
            panic!("{warnings:?}")
        };
        assert!(
            warning.starts_with("unable to parse \"CERTIFICATE\" PEM block 2: "),
            "{warning}"
        );
        assert!(
            warning.ends_with(&format!("(line {line}, subject \"CN=Old Root\")")),
            "{warning}"
        );
    }

    #[test]
    fn named_accepts_any_case_and_rejects_unknown_formats() {
        for (name, form) in [
            ("", Form::Pem),
            ("PEM", Form::Pem),
            ("Spiffe", Form::Spiffe),
        ] {
            assert_eq!(Form::named(name).unwrap(), form);
        }
        let error = Form::named("JWKS").unwrap_err();
        assert_eq!(error.with_causes(), "invalid format: \"jwks\"");
    }
}
