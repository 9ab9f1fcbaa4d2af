//! Instance identity documents, and the certificates of the regions that sign them.

use std::collections::BTreeMap;

use aws_lc_rs::signature::RSA_PKCS1_1024_8192_SHA256_FOR_LEGACY_USE_ONLY;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use chancery_client::attest::aws_iid::Payload;
use chancery_identity::pem;
use chancery_identity::pki::{Certificate, SubjectKey};
use serde::Deserialize;

use crate::AttestError;
use crate::cloud::pkcs7::SignedData;
use crate::evidence::{Context as _, internal, invalid, json, verify_rsa};

const RSA_1024: &str = include_str!("rsa1024.pem");
const RSA_2048: &str = include_str!("rsa2048.pem");

/// The fields that attestation uses.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Document {
    pub(super) account_id: String,
    pub(super) region: String,
    pub(super) instance_id: String,
    image_id: String,
    availability_zone: String,
}

/// The keys that sign documents.
pub(crate) struct Signers {
    /// If not empty, these are the keys of every region.
    configured: Vec<SubjectKey>,
    rsa_1024: BTreeMap<&'static str, SubjectKey>,
    rsa_2048: BTreeMap<&'static str, SubjectKey>,
}

impl Document {
    pub(super) fn selectors(&self) -> Vec<String> {
        vec![
            format!("account_id:{}", self.account_id),
            format!("az:{}", self.availability_zone),
            format!("image:id:{}", self.image_id),
            format!("instance:id:{}", self.instance_id),
            format!("region:{}", self.region),
        ]
    }
}

impl Signers {
    pub(crate) fn new(configured: Vec<Certificate>) -> Self {
        Self {
            configured: configured.iter().map(|one| one.key().clone()).collect(),
            rsa_1024: by_region(RSA_1024),
            rsa_2048: by_region(RSA_2048),
        }
    }

    /// The document of a payload, if its region signed it. The RSA-1024 signature counts only if
    /// the other one is missing, as with old agents of SPIRE.
    pub(crate) fn verify(&self, payload: &[u8]) -> Result<Document, AttestError> {
        let payload: Payload =
            json(payload).or_invalid("failed to unmarshal the attestation data")?;
        let text = payload.document.as_bytes();
        let document: Document = json(text).or_invalid("failed to unmarshal the IID")?;
        let region = document.region.as_str();
        if !payload.rsa2048.is_empty() {
            let keys = self.keys(region, self.rsa_2048.get(region))?;
            let bytes = decode(&payload.rsa2048).map_err(|_| {
                invalid("failed to decode the instance identity cryptographic signature")
            })?;
            let signed = SignedData::parse(&bytes).ok_or("malformed PKCS#7");
            let signed = signed
                .or_invalid("failed to parse the instance identity cryptographic signature")?;
            let results = keys.iter().map(|key| signed.verify(key));
            let content = results.reduce(Result::or).unwrap_or(Err("no key"));
            if content
                .or_invalid("failed verification of instance identity cryptographic signature")?
                != text
            {
                return Err(invalid(
                    "instance identity document does not match the verified PKCS7 content",
                ));
            }
        } else if !payload.signature.is_empty() {
            let keys = self.keys(
                region,
                self.rsa_1024.get(region).or(self.rsa_1024.get("other")),
            )?;
            let signature =
                decode(&payload.signature).or_invalid("failed to decode the IID signature")?;
            if !keys.iter().any(|key| {
                verify_rsa(
                    key,
                    &RSA_PKCS1_1024_8192_SHA256_FOR_LEGACY_USE_ONLY,
                    text,
                    &signature,
                )
            }) {
                return Err(invalid(
                    "failed to verify the cryptographic signature: crypto/rsa: verification error",
                ));
            }
        } else {
            return Err(invalid(
                "instance identity cryptographic signature is required",
            ));
        }
        // The region becomes part of a host name, the account part of an ARN.
        let is_name = |text: &str| {
            !text.is_empty() && text.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-')
        };
        let names = [region, &document.account_id, &document.instance_id];
        let has_names = names.into_iter().all(is_name);
        match has_names {
            true => Ok(document),
            false => Err(invalid(
                "the IID has no valid region, account ID or instance ID",
            )),
        }
    }

    fn keys<'a>(
        &'a self,
        region: &str,
        regional: Option<&'a SubjectKey>,
    ) -> Result<&'a [SubjectKey], AttestError> {
        match (self.configured.as_slice(), regional) {
            ([], Some(key)) => Ok(std::slice::from_ref(key)),
            ([], None) => Err(internal(format!(
                "failed to load the AWS CA certificate for region {region:?}: unsupported region {region:?}"
            ))),
            (configured, _) => Ok(configured),
        }
    }
}

/// The metadata service breaks base64 into lines.
fn decode(text: &str) -> Result<Vec<u8>, base64::DecodeError> {
    STANDARD.decode(text.split_ascii_whitespace().collect::<String>())
}

/// Reads a built-in file. Only the keys count: AWS signs with keys whose certificates have expired.
fn by_region(file: &'static str) -> BTreeMap<&'static str, SubjectKey> {
    let key = |entry: &'static str| {
        let (region, block) = entry.split_once('\n')?;
        let certificate = pem::certificates(block.as_bytes()).ok()?.pop()?;
        Some((
            region,
            Certificate::parse(&certificate.der).ok()?.key().clone(),
        ))
    };
    file.split("\nregion: ").skip(1).filter_map(key).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn by_region_built_in_files_have_a_key_for_every_region() {
        for (file, bits) in [(RSA_1024, 1024), (RSA_2048, 2048)] {
            let keys = by_region(file);
            assert_eq!(keys.len(), file.matches("BEGIN CERTIFICATE").count());
            assert!(keys.values().all(|key| key.rsa_bits() >= Some(bits)));
            assert_ne!(keys["us-east-1"], keys["cn-north-1"]);
        }
    }
}
