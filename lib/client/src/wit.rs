//! Keys of WIT-SVIDs, and the proof tokens that they sign.

use aws_lc_rs::encoding::AsDer as _;
use aws_lc_rs::rsa::KeySize;
use aws_lc_rs::signature::{self, EcdsaKeyPair, KeyPair as _, RsaKeyPair};
use chancery_base::environment;
use chancery_identity::jwt_svid::{JwtAlgorithm, assemble};
use chancery_identity::key::PublicKey;
use chancery_identity::{private_jwk, wpt};
use zeroize::Zeroizing;

/// A key could not be generated or used.
#[derive(Debug, Clone, Copy, thiserror::Error)]
#[error("the key of the WIT-SVID could not be {0}")]
pub struct WitKeyError(&'static str);

/// Type of a new key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WitKeyType {
    /// ECDSA on P-256.
    EcP256,
    /// ECDSA on P-384.
    EcP384,
    /// RSA with 2048 bits.
    Rsa2048,
    /// RSA with 4096 bits.
    Rsa4096,
}

/// The private key of a WIT-SVID.
pub struct WitKey {
    pair: Pair,
    public_key: PublicKey,
}

enum Pair {
    Ecdsa(EcdsaKeyPair, JwtAlgorithm),
    Rsa(RsaKeyPair),
}

impl WitKey {
    /// Generates a key.
    ///
    /// # Errors
    /// The cryptographic library failed.
    pub fn generate(key_type: WitKeyType) -> Result<Self, WitKeyError> {
        let ecdsa = |curve, algorithm| {
            let pair = EcdsaKeyPair::generate(curve).ok()?;
            let spki = pair.public_key().as_der().ok()?;
            Self::new(Pair::Ecdsa(pair, algorithm), spki.as_ref())
        };
        let rsa = |size| {
            let pair = RsaKeyPair::generate(size).ok()?;
            let spki = pair.public_key().as_der().ok()?;
            Self::new(Pair::Rsa(pair), spki.as_ref())
        };
        let key = match key_type {
            WitKeyType::EcP256 => ecdsa(
                &signature::ECDSA_P256_SHA256_FIXED_SIGNING,
                JwtAlgorithm::Es256,
            ),
            WitKeyType::EcP384 => ecdsa(
                &signature::ECDSA_P384_SHA384_FIXED_SIGNING,
                JwtAlgorithm::Es384,
            ),
            WitKeyType::Rsa2048 => rsa(KeySize::Rsa2048),
            WitKeyType::Rsa4096 => rsa(KeySize::Rsa4096),
        };
        key.ok_or(WitKeyError("generated"))
    }

    /// Reads a key from PKCS#8 DER.
    ///
    /// # Errors
    /// It is not an ECDSA key on P-256 or P-384, or an RSA key.
    pub fn from_pkcs8(der: &[u8]) -> Result<Self, WitKeyError> {
        let ecdsa = |curve, algorithm| {
            let pair = EcdsaKeyPair::from_pkcs8(curve, der).ok()?;
            let spki = pair.public_key().as_der().ok()?;
            Self::new(Pair::Ecdsa(pair, algorithm), spki.as_ref())
        };
        let rsa = || {
            let pair = RsaKeyPair::from_pkcs8(der).ok()?;
            let spki = pair.public_key().as_der().ok()?;
            Self::new(Pair::Rsa(pair), spki.as_ref())
        };
        let p256 = &signature::ECDSA_P256_SHA256_FIXED_SIGNING;
        let p384 = &signature::ECDSA_P384_SHA384_FIXED_SIGNING;
        ecdsa(p256, JwtAlgorithm::Es256)
            .or_else(|| ecdsa(p384, JwtAlgorithm::Es384))
            .or_else(rsa)
            .ok_or(WitKeyError("read"))
    }

    fn new(pair: Pair, spki_der: &[u8]) -> Option<Self> {
        let public_key = PublicKey::from_spki_der(spki_der).ok()?;
        Some(Self { pair, public_key })
    }

    /// The public half.
    pub fn public_key(&self) -> &PublicKey {
        &self.public_key
    }

    /// The algorithm of its proof tokens. The WIT-SVID must be requested with this one.
    pub fn algorithm(&self) -> JwtAlgorithm {
        match &self.pair {
            Pair::Ecdsa(_, algorithm) => *algorithm,
            Pair::Rsa(_) => JwtAlgorithm::Rs256,
        }
    }

    /// The key as PKCS#8 DER.
    ///
    /// # Errors
    /// The cryptographic library failed.
    pub fn to_pkcs8(&self) -> Result<Zeroizing<Vec<u8>>, WitKeyError> {
        let der = match &self.pair {
            Pair::Ecdsa(pair, _) => pair.to_pkcs8v1().map(|der| der.as_ref().to_vec()),
            Pair::Rsa(pair) => pair.as_der().map(|der| der.as_ref().to_vec()),
        };
        der.map(Zeroizing::new).map_err(|_| WitKeyError("encoded"))
    }

    /// The key as a JSON Web Key, as in the Workload API.
    ///
    /// # Errors
    /// The cryptographic library failed.
    pub fn to_jwk(&self) -> Result<Zeroizing<String>, WitKeyError> {
        let jwk = private_jwk::from_pkcs8(&self.to_pkcs8()?, &self.public_key);
        jwk.map_err(|_| WitKeyError("encoded"))
    }

    /// A new proof token for one request to `audience`, valid until `expires_at` (Unix seconds).
    ///
    /// # Errors
    /// The cryptographic library failed.
    pub fn prove(&self, wit: &str, audience: &str, expires_at: i64) -> Result<String, WitKeyError> {
        let claims = wpt::Claims::new(wit, audience, expires_at, environment::random());
        self.sign(&claims.signing_input(self.algorithm()))
    }

    /// As [`Self::prove`], but valid only for the gRPC request with this [`wpt::request_hash`].
    ///
    /// # Errors
    /// The cryptographic library failed.
    pub fn prove_request(
        &self,
        wit: &str,
        audience: &str,
        expires_at: i64,
        request_hash: String,
    ) -> Result<String, WitKeyError> {
        let claims = wpt::BoundClaims {
            claims: wpt::Claims::new(wit, audience, expires_at, environment::random()),
            chancery_request: Some(request_hash),
        };
        self.sign(&claims.signing_input(self.algorithm()))
    }

    fn sign(&self, input: &str) -> Result<String, WitKeyError> {
        let (random, message) = (environment::generator(), input.as_bytes());
        let signature = match &self.pair {
            Pair::Ecdsa(pair, _) => pair.sign(&random, message).map(|s| s.as_ref().to_vec()),
            Pair::Rsa(pair) => {
                let mut signature = vec![0; pair.public_modulus_len()];
                let padding = &signature::RSA_PKCS1_SHA256;
                let signed = pair.sign(padding, &random, message, &mut signature);
                signed.map(|()| signature)
            }
        };
        let signature = signature.map_err(|_| WitKeyError("used"))?;
        Ok(assemble(input, &signature))
    }
}

/// Leaves out the private half.
impl std::fmt::Debug for WitKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("WitKey").field(&self.public_key).finish()
    }
}

#[cfg(test)]
mod tests {
    use chancery_identity::wit_svid::Confirmation;

    use super::*;

    #[test]
    fn from_pkcs8_key_of_each_type_signs_valid_proofs() {
        for (key_type, algorithm) in [
            (WitKeyType::EcP256, JwtAlgorithm::Es256),
            (WitKeyType::EcP384, JwtAlgorithm::Es384),
            (WitKeyType::Rsa2048, JwtAlgorithm::Rs256),
        ] {
            let generated = WitKey::generate(key_type).unwrap();
            let key = WitKey::from_pkcs8(&generated.to_pkcs8().unwrap()).unwrap();
            assert_eq!(key.algorithm(), algorithm);
            assert_eq!(key.to_jwk().unwrap(), generated.to_jwk().unwrap());
            let confirmation = Confirmation::of(generated.public_key().clone()).unwrap();
            let proof = key.prove("wit", "https://tool.example", 60).unwrap();
            wpt::validate(&proof, "wit", &confirmation, "https://tool.example", 0).unwrap();
        }
    }

    #[test]
    fn from_pkcs8_other_bytes_fail() {
        let ed25519 = rcgen::KeyPair::generate_for(&rcgen::PKCS_ED25519).unwrap();
        for der in [&[][..], b"key", &ed25519.serialize_der()] {
            let error = WitKey::from_pkcs8(der).unwrap_err();
            assert_eq!(
                error.to_string(),
                "the key of the WIT-SVID could not be read"
            );
        }
    }
}
