//! An existing CA key in a file.

use std::path::PathBuf;

use chancery_base::secrets::private_key;
use chancery_identity::pem;
use rustls::SignatureScheme;
use rustls::crypto::aws_lc_rs::sign::any_supported_type;

use super::UpstreamError;
use super::existing::{CaKey, refuse};
use crate::issue::SigningKey;

/// Signature schemes of X.509, one per key type.
const SCHEMES: [SignatureScheme; 3] = [
    SignatureScheme::ECDSA_NISTP256_SHA256,
    SignatureScheme::ECDSA_NISTP384_SHA384,
    SignatureScheme::RSA_PKCS1_SHA256,
];

/// A PEM file with PKCS#8, SEC 1 or PKCS#1.
#[derive(Debug)]
pub(super) struct KeyFile {
    pub(super) path: PathBuf,
    pub(super) may_be_open: bool,
}

#[tonic::async_trait]
impl CaKey for KeyFile {
    async fn sign(&self, _: &SigningKey, message: &[u8]) -> Result<Vec<u8>, UpstreamError> {
        let (path, may_be_open, message) = (self.path.clone(), self.may_be_open, message.to_vec());
        let signed = tokio::task::spawn_blocking(move || {
            let file = private_key(&path).may_be_open(may_be_open).read();
            let file = file.map_err(|e| UpstreamError::Unusable(e.to_string()))?;
            let der = pem::private_key(&file).map_err(|e| {
                let why = format!(
                    "holds no private key as PEM (PKCS#8, SEC 1 or PKCS#1, not encrypted): {e}"
                );
                refuse(&path, &why)
            })?;
            let key = any_supported_type(&der).map_err(|e| refuse(&path, &e.to_string()))?;
            let signer = key.choose_scheme(&SCHEMES);
            let signer = signer.ok_or_else(|| refuse(&path, "has an unsupported key type"))?;
            signer
                .sign(&message)
                .map_err(|e| refuse(&path, &e.to_string()))
        });
        signed
            .await
            .unwrap_or_else(|e| Err(UpstreamError::Unusable(format!("signing: {e}"))))
    }
}
