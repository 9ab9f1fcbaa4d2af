//! The messages of `tpm_devid`, with the field names of SPIRE.

use serde::{Deserialize, Serialize};

use crate::attest::binary::Base64;

/// Length of the nonce that the DevID key signs.
pub const NONCE_BYTES: usize = 32;

/// The first message.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Payload {
    /// The DevID certificate and its intermediates, DER.
    #[serde(rename = "DevIDCert")]
    pub devid_chain: Option<Vec<Base64>>,
    /// `TPMT_PUBLIC` of the DevID key.
    #[serde(rename = "DevIDPub")]
    pub devid_public: Base64,
    /// The endorsement certificate, DER.
    #[serde(rename = "EKCert")]
    pub ek_certificate: Base64,
    /// `TPMT_PUBLIC` of the endorsement key.
    #[serde(rename = "EKPub")]
    pub ek_public: Base64,
    /// `TPMT_PUBLIC` of the attestation key.
    #[serde(rename = "AKPub")]
    pub ak_public: Base64,
    /// `TPMS_ATTEST` that names the DevID key.
    #[serde(rename = "CertifiedDevID")]
    pub certification: Base64,
    /// Its `TPMT_SIGNATURE`, by the attestation key.
    #[serde(rename = "CertificationSignature")]
    pub certification_signature: Base64,
}

/// The server's challenge.
#[derive(Serialize, Deserialize)]
pub struct Challenge {
    /// The DevID key must sign it.
    #[serde(rename = "DevID")]
    pub nonce: Base64,
    /// The TPM must decrypt it.
    #[serde(rename = "CredActivation")]
    pub activation: Activation,
}

/// The input of `TPM2_ActivateCredential`.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Activation {
    /// The encrypted credential, bound to the name of the attestation key.
    pub credential: Base64,
    /// The seed of its keys, encrypted for the endorsement key.
    pub secret: Base64,
}

/// The answer to the challenge.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Response {
    /// Signature of the nonce, as in X.509.
    #[serde(rename = "DevID")]
    pub signature: Base64,
    /// The decrypted credential.
    #[serde(rename = "CredActivation")]
    pub credential: Base64,
}
