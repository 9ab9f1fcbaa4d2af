//! Reads a certificate chain and its private key from PEM files.

use chancery_identity::pem;
use rustls::crypto::aws_lc_rs;
use rustls::sign::CertifiedKey;

/// Most certificates in a chain.
const CHAIN_MAX: usize = 16;

/// Why the files cannot be used. The message names the file.
#[derive(Debug, thiserror::Error)]
pub enum PemError {
    /// The file with the certificate has none.
    #[error("the certificate file has no PEM block CERTIFICATE")]
    NoCertificate,
    /// Its PEM is damaged.
    #[error("the certificate file cannot be used: {0}")]
    Certificate(pem::PemError),
    /// There are more than any server uses.
    #[error("the certificate file has more than {CHAIN_MAX} certificates")]
    TooMany,
    /// The file with the key has none, or an encrypted one.
    #[error("the key file cannot be used: {0}")]
    NoKey(pem::PemError),
    /// TLS does not support the key.
    #[error("the key file has a key that TLS does not support")]
    Key,
    /// The first certificate is for another key.
    #[error(
        "the first certificate is not for the private key; put the server's own certificate first"
    )]
    Mismatch,
}

/// The certificate chain in `certificates`, leaf first, with the private key in `key`.
///
/// # Errors
/// [`PemError`].
pub fn certified_key(certificates: &[u8], key: &[u8]) -> Result<CertifiedKey, PemError> {
    let certificates = pem::certificates(certificates).map_err(PemError::Certificate)?;
    if certificates.is_empty() {
        return Err(PemError::NoCertificate);
    }
    with_key(
        certificates.into_iter().map(|found| found.der).collect(),
        key,
    )
}

/// As [`certified_key`], for a chain in DER.
pub(crate) fn with_key(chain: Vec<Vec<u8>>, key: &[u8]) -> Result<CertifiedKey, PemError> {
    if chain.len() > CHAIN_MAX {
        return Err(PemError::TooMany);
    }
    let chain = chain.into_iter().map(Into::into);
    let key = pem::private_key(key).map_err(PemError::NoKey)?;
    let key = aws_lc_rs::sign::any_supported_type(&key).map_err(|_| PemError::Key)?;
    let certified = CertifiedKey::new(chain.collect(), key);
    certified.keys_match().map_err(|_| PemError::Mismatch)?;
    Ok(certified)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use rcgen::generate_simple_self_signed;

    use super::*;

    fn sample() -> (String, String) {
        let made = generate_simple_self_signed(["a.example".to_owned()]).unwrap();
        (made.cert.pem(), made.signing_key.serialize_pem())
    }

    #[test]
    fn certified_key_of_files_as_people_save_them_is_the_same() {
        let (certificate, key) = sample();
        let expected = certified_key(certificate.as_bytes(), key.as_bytes()).unwrap();
        let utf16 = |text: &str, mark: u16| -> Vec<u8> {
            let units = [mark].into_iter().chain(text.encode_utf16());
            units.flat_map(u16::to_le_bytes).collect()
        };
        let forms: [fn(&str) -> Vec<u8>; 5] = [
            |text| format!("\u{feff}{text}").into_bytes(),
            |text| text.replace('\n', "\r\n").into_bytes(),
            |text| text.replace('\n', "\n    ").into_bytes(),
            |text| format!("subject=a.example\n{text}\nend").into_bytes(),
            |text| text.trim_end().as_bytes().to_vec(),
        ];
        for (at, form) in forms.iter().enumerate() {
            let read = certified_key(&form(&certificate), &form(&key)).unwrap();
            assert_eq!(read.cert, expected.cert, "form {at}");
        }
        let read = certified_key(&utf16(&certificate, 0xfeff), &utf16(&key, 0xfeff)).unwrap();
        assert_eq!(read.cert, expected.cert);
        // Both in one file.
        let both = format!("{key}{certificate}");
        assert!(certified_key(both.as_bytes(), both.as_bytes()).is_ok());
    }

    #[test]
    fn certified_key_of_wrong_files_names_the_cause() {
        let ((certificate, key), (other, _)) = (sample(), sample());
        let error = |certificate: &str, key: &str| {
            let read = certified_key(certificate.as_bytes(), key.as_bytes());
            read.unwrap_err().to_string()
        };
        assert!(error(&key, &key).contains("no PEM block CERTIFICATE"));
        assert!(error(&certificate, &certificate).contains("it has no private key"));
        assert!(error(&other, &key).contains("is not for the private key"));
        assert!(error(&certificate.repeat(17), &key).contains("more than 16"));
    }

    proptest! {
        #[test]
        fn certified_key_any_bytes_returns(bytes: Vec<u8>) {
            prop_assert!(certified_key(&bytes, &bytes).is_err());
        }
    }
}
