//! Keys and X.509-SVIDs.

use aws_lc_rs::encoding::AsDer as _;
use aws_lc_rs::signature::{ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair, KeyPair as _};
use chancery_identity::x509_svid::issuer_id;
use zeroize::Zeroizing;

use crate::renewal::Term;

/// Type of the key of a workload's X.509-SVID, with SPIRE's names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum WorkloadKeyType {
    /// `ec-p256`.
    EcP256,
    /// `ec-p384`.
    EcP384,
    /// `rsa-2048`.
    Rsa2048,
}

impl WorkloadKeyType {
    /// Generates a key. The slower types use a blocking thread: RSA can take a second.
    ///
    /// # Errors
    /// The system has no random numbers, or the runtime is shutting down.
    pub async fn generate(self) -> Result<Zeroizing<rcgen::KeyPair>, rcgen::Error> {
        let generate = |algorithm| rcgen::KeyPair::generate_for(algorithm).map(Zeroizing::new);
        let algorithm = match self {
            Self::EcP256 => return generate(&rcgen::PKCS_ECDSA_P256_SHA256),
            Self::EcP384 => &rcgen::PKCS_ECDSA_P384_SHA384,
            Self::Rsa2048 => &rcgen::PKCS_RSA_SHA256,
        };
        tokio::task::spawn_blocking(move || generate(algorithm))
            .await
            .map_err(|_| rcgen::Error::KeyGenerationUnavailable)?
    }
}

impl std::str::FromStr for WorkloadKeyType {
    type Err = String;

    /// Ignores case, as SPIRE does.
    fn from_str(name: &str) -> Result<Self, String> {
        match name.to_ascii_lowercase().as_str() {
            "ec-p256" => Ok(Self::EcP256),
            "ec-p384" => Ok(Self::EcP384),
            "rsa-2048" => Ok(Self::Rsa2048),
            _ => Err("must be \"ec-p256\", \"ec-p384\" or \"rsa-2048\"".into()),
        }
    }
}

/// A new key and its CSR: P-256 without names, as SPIRE's agent sends it.
#[derive(Clone)]
pub struct KeyAndCsr {
    /// PKCS#8 DER; empty if a key manager has the key.
    pub key: Zeroizing<Vec<u8>>,
    /// PKCS#10 DER.
    pub csr: Vec<u8>,
}

/// Generates a key and its CSR.
///
/// # Errors
/// The system has no random numbers.
pub fn generate() -> Result<KeyAndCsr, rcgen::Error> {
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    Ok(KeyAndCsr {
        key: Zeroizing::new(key.serialize_der()),
        csr: csr(&key)?,
    })
}

/// A new CSR for an existing key (PKCS#8 DER).
///
/// # Errors
/// The key is invalid.
pub fn reuse(key: &[u8]) -> Result<KeyAndCsr, rcgen::Error> {
    Ok(KeyAndCsr {
        csr: csr(&rcgen::KeyPair::try_from(key)?)?,
        key: Zeroizing::new(key.to_vec()),
    })
}

/// A CSR without names, as PKCS#10 DER.
///
/// # Errors
/// The key does not sign.
pub fn csr(key: &impl rcgen::SigningKey) -> Result<Vec<u8>, rcgen::Error> {
    let mut params = rcgen::CertificateParams::new(Vec::new())?;
    params.distinguished_name = rcgen::DistinguishedName::new();
    Ok(params.serialize_request(key)?.der().to_vec())
}

/// A P-256 key that answers challenges.
pub(crate) struct ChallengeKey {
    pub(crate) pair: EcdsaKeyPair,
    /// SubjectPublicKeyInfo, DER.
    pub(crate) public: Vec<u8>,
}

impl ChallengeKey {
    pub(crate) fn parse(pkcs8: &[u8]) -> Option<Self> {
        Self::of(EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_ASN1_SIGNING, pkcs8).ok()?)
    }

    pub(crate) fn of(pair: EcdsaKeyPair) -> Option<Self> {
        let public = pair.public_key().as_der().ok()?.as_ref().to_vec();
        Some(Self { pair, public })
    }

    pub(crate) fn sign(&self, message: &[u8]) -> Result<Vec<u8>, aws_lc_rs::error::Unspecified> {
        Ok(self
            .pair
            .sign(&chancery_base::environment::generator(), message)?
            .as_ref()
            .to_vec())
    }
}

/// An X.509-SVID with its key.
#[derive(Clone)]
pub struct Svid {
    /// SPIFFE ID.
    pub id: String,
    /// Leaf first, DER.
    pub chain: Vec<Vec<u8>>,
    /// PKCS#8 DER; empty for an agent's own SVID if a key manager has the key.
    pub key: Zeroizing<Vec<u8>>,
    /// Unix second at which it arrived. The certificate's own start is earlier.
    pub issued_at: i64,
    /// Unix second at which it expires.
    pub expires_at: i64,
}

impl std::fmt::Debug for Svid {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} until {}", self.id, self.expires_at)
    }
}

impl Svid {
    /// Unix second of its renewal: after 40 to 50 % of its lifetime. `spread`, from 0 to 1, selects
    /// the point. SPIRE's agent renews after half of the lifetime, plus or minus 10 %.
    pub fn renew_at(&self, spread: f64) -> i64 {
        Term::new(self.issued_at, self.expires_at, spread).renew_at
    }

    /// Id of the issuing authority, from the last certificate of the chain.
    pub fn authority_id(&self) -> Option<String> {
        let last = self.chain.last()?;
        issuer_id(last).ok().flatten()
    }

    /// Key identifiers of all issuers in the chain: the CA that signed the SVID, and its parents.
    pub fn issuers(&self) -> impl Iterator<Item = String> {
        let chain = self.chain.iter();
        chain.filter_map(|der| issuer_id(der).ok().flatten())
    }

    /// Whether it has expired at `now` (Unix seconds).
    pub fn has_expired(&self, now: i64) -> bool {
        now >= self.expires_at
    }
}
