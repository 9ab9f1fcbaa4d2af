//! Reads the configured trust bundle from a file or a web server. It is used for the first
//! connection, and replaces stored roots when no server has a certificate of them.

use std::path::Path;

use chancery_base::environment;
use chancery_client::tls::Trust;
use chancery_client::used::{Used, merged, shares_root};
use chancery_http_client::Roots;
use chancery_identity::bundle::Bundle;
use chancery_identity::id::TrustDomain;
use chancery_identity::x509_svid::read_validity;
use chancery_tls::roots_file::read_certificates;

use super::{AttestError, https};
use crate::config::{Bootstrap, BundleFormat, Config};

/// The configured trust bundle; `None` trusts any server.
///
/// # Errors
/// The bundle is missing or invalid.
pub(super) async fn first_trust(config: &Config) -> Result<Option<Trust>, AttestError> {
    let trust_domain = &config.trust_domain;
    let trust = match &config.bootstrap {
        Bootstrap::Insecure => {
            tracing::warn!("insecure_bootstrap: trusting the first server without verification");
            return Ok(None);
        }
        Bootstrap::File(path, format) => file(trust_domain, path, *format),
        Bootstrap::Url(url, format) => {
            let bytes = https::get(url).await;
            let trust = bytes.and_then(|bytes| read(trust_domain, &bytes, *format));
            trust.map_err(|why| AttestError::Url(format!("{}: {why}", https::shown(url))))
        }
    };
    trust.map(Some)
}

fn file(domain: &TrustDomain, path: &Path, format: BundleFormat) -> Result<Trust, AttestError> {
    let trust = match format {
        BundleFormat::Pem => read_certificates(path)
            .map(|roots| Trust {
                trust_domain: domain.clone(),
                roots,
            })
            .map_err(|e| e.to_string()),
        BundleFormat::Spiffe => std::fs::read(path)
            .map_err(|e| e.to_string())
            .and_then(|bytes| read(domain, &bytes, format)),
    };
    trust.map_err(|why| AttestError::File(format!("{}: {why}", path.display())))
}

/// Checks the configured trust bundle. Does not ask a web server.
///
/// # Errors
/// It is missing or invalid, or all its certificates have expired.
pub(crate) fn check_bundle(config: &Config) -> Result<(), AttestError> {
    let (path, format) = match &config.bootstrap {
        Bootstrap::Insecure => return Ok(()),
        Bootstrap::Url(..) => {
            return Roots::system().map(drop).map_err(AttestError::Url);
        }
        Bootstrap::File(path, format) => (path, *format),
    };
    let now = environment::now();
    let roots = file(&config.trust_domain, path, format)?.roots;
    let is_valid = |root: &Vec<u8>| read_validity(root).is_ok_and(|(_, end)| now <= end);
    match roots.iter().any(is_valid) {
        true => Ok(()),
        false => Err(AttestError::File(format!(
            "{}: every certificate has expired; write the output of `chancery bundle show` to it",
            path.display()
        ))),
    }
}

/// The roots (DER) to trust instead of the stored ones, if the configured file has a trust bundle
/// that the agent has not used yet.
pub(crate) fn configured_bundle_if_new(
    config: &Config,
    used: &Used,
    stored: &[Vec<u8>],
) -> Option<Vec<Vec<u8>>> {
    let Bootstrap::File(path, format) = &config.bootstrap else {
        return None;
    };
    match file(&config.trust_domain, path, *format) {
        Ok(trust) if used.is_new_bundle(&trust.roots, Some(path)) => merged(trust.roots, stored),
        Ok(_) => None,
        Err(error) => {
            // The file may be removed after the first attestation.
            if path.exists() {
                tracing::warn!(%error, "using the stored trust bundle");
            }
            None
        }
    }
}

/// As [`configured_bundle_if_new`], but also asks a configured web server.
pub(crate) async fn new_trust_bundle(
    config: &Config,
    used: &Used,
    stored: &[Vec<u8>],
) -> Option<Vec<Vec<u8>>> {
    let Bootstrap::Url(..) = &config.bootstrap else {
        return configured_bundle_if_new(config, used, stored);
    };
    match first_trust(config).await {
        Ok(trust) => {
            let roots = trust?.roots;
            let is_new = used.is_new_bundle(&roots, None);
            is_new.then(|| merged(roots, stored)).flatten()
        }
        Err(error) => {
            tracing::warn!(%error, "using the stored trust bundle");
            None
        }
    }
}

/// Marks the configured bundle as used if it shares a root with the trusted ones: the bundle from
/// the servers is newer. Otherwise it belongs to another cluster and is used at the next start.
pub(crate) fn note_configured_bundle(config: &Config, used: &Used, trusted: &[Vec<u8>]) {
    if let Bootstrap::File(path, format) = &config.bootstrap
        && let Ok(trust) = file(&config.trust_domain, path, *format)
        && shares_root(&trust.roots, trusted)
    {
        used.note_bundle(&trust.roots);
    }
}

fn read(trust_domain: &TrustDomain, bytes: &[u8], format: BundleFormat) -> Result<Trust, String> {
    match format {
        BundleFormat::Pem => {
            Trust::from_pem(trust_domain.as_str(), bytes).map_err(|e| e.to_string())
        }
        BundleFormat::Spiffe => {
            let domain = trust_domain.clone();
            let (bundle, ignored) =
                Bundle::parse_spiffe_json_explained(domain, bytes).map_err(|e| e.to_string())?;
            for error in ignored {
                tracing::warn!(%error, "ignoring a key of the trust bundle");
            }
            let roots = bundle.roots();
            if roots.is_empty() {
                return Err("the bundle contains no certificate".into());
            }
            Ok(Trust {
                trust_domain: trust_domain.clone(),
                roots,
            })
        }
    }
}

#[cfg(test)]
mod tests {
    use chancery_identity::bundle::X509Authority;

    use super::*;
    use crate::config::Overrides;

    #[test]
    fn shown_url_omits_the_query() {
        let url = url::Url::parse("https://a.example:8443/roots.pem?signature=secret");
        let url = url.expect("is good");
        assert_eq!(https::shown(&url), "https://a.example:8443/roots.pem");
    }

    fn root() -> rcgen::Certificate {
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
        let mut params = rcgen::CertificateParams::new(Vec::new()).expect("parameters");
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        params.self_signed(&key).expect("a certificate")
    }

    #[test]
    fn changed_bundle_file_replaces_the_stored_roots_of_another_ca() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("bundle.pem");
        let text = format!(
            "trust_domain = 'example.org'\nservers = 'a:1'\ndata_dir = '/d'\nsocket_path = '/s/s'\n\
             trust_bundle_path = '{}'\n",
            file.display()
        );
        let config = Config::parse(&file, &text, &Overrides::default()).expect("is good");
        let (old, new, newest) = (root(), root(), root());
        let der = |root: &rcgen::Certificate| root.der().to_vec();
        let write = |roots: &[&rcgen::Certificate]| {
            let pem: String = roots.iter().map(|root| root.pem()).collect();
            std::fs::write(&file, pem).expect("writes");
        };
        let used = Used::load(dir.path());
        let stored = [der(&old)];
        write(&[&old]);
        note_configured_bundle(&config, &used, &stored);
        assert_eq!(
            configured_bundle_if_new(&config, &used, &stored),
            None,
            "is not new"
        );

        write(&[&new]);
        assert_eq!(
            configured_bundle_if_new(&config, &used, &stored),
            Some(vec![der(&new)])
        );
        note_configured_bundle(&config, &used, &stored);
        let still = configured_bundle_if_new(&config, &used, &stored);
        assert!(still.is_some(), "the bundle of another cluster stays new");

        // Two versions of one bundle.
        write(&[&new, &old]);
        let stored = [der(&old), der(&newest)];
        let both = Some(vec![der(&new), der(&old), der(&newest)]);
        assert_eq!(configured_bundle_if_new(&config, &used, &stored), both);
        note_configured_bundle(&config, &used, &stored);
        assert_eq!(
            configured_bundle_if_new(&config, &used, &[der(&newest)]),
            None
        );

        for damaged in ["", "-----BEGIN CERTIFICATE-----"] {
            std::fs::write(&file, damaged).expect("writes");
            assert_eq!(
                configured_bundle_if_new(&config, &used, &stored),
                None,
                "the stored one does"
            );
        }
    }

    #[test]
    fn read_returns_the_same_roots_from_pem_and_spiffe_json() {
        let root = root();
        let domain = TrustDomain::parse("example.org").expect("a name");
        let authority = X509Authority::new(root.der().to_vec(), false).expect("a root");
        let bundle = Bundle {
            x509_authorities: vec![authority],
            ..Bundle::new(domain.clone())
        };
        for (text, format) in [
            (root.pem(), BundleFormat::Pem),
            (bundle.to_spiffe_json(), BundleFormat::Spiffe),
        ] {
            let trust = read(&domain, text.as_bytes(), format).expect("is read");
            assert_eq!(trust.roots, [root.der().to_vec()]);
        }
        let empty = Bundle::new(domain.clone()).to_spiffe_json();
        assert!(read(&domain, empty.as_bytes(), BundleFormat::Spiffe).is_err());
        assert!(read(&domain, b"", BundleFormat::Pem).is_err());
        assert!(read(&domain, &[0xff], BundleFormat::Pem).is_err());
    }
}
