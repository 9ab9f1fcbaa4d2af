//! Certificate requests and public keys, created in advance so that their cost is not measured.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Mutex, PoisonError};

use chancery_client::credentials::{self, KeyAndCsr};
use rcgen::{KeyPair, PublicKeyData as _};
use tonic::Status;

use crate::scenario::KeyType;

/// Size of the pool. Servers treat all keys alike; RSA keys take long to generate.
const EC: usize = 64;
const RSA: usize = 4;

/// Source of certificate requests and public keys.
pub enum CertificateRequests {
    /// Created in advance and used many times.
    Pooled {
        /// The same keys in both forms.
        pool: Vec<PooledKey>,
        /// Number of keys taken so far.
        taken: AtomicUsize,
    },
    /// Created on demand.
    Fresh(KeyType),
}

/// A key of the pool.
pub struct PooledKey {
    /// PKCS#10 DER.
    csr: Vec<u8>,
    /// PKIX DER.
    public_key: Vec<u8>,
}

impl CertificateRequests {
    /// Creates the pool, unless requests are created on demand.
    ///
    /// # Errors
    /// Key generation failed.
    pub fn new(key_type: KeyType, is_fresh: bool) -> Result<Self, Status> {
        if is_fresh {
            return Ok(Self::Fresh(key_type));
        }
        let count = if key_type == KeyType::Rsa2048 {
            RSA
        } else {
            EC
        };
        let pool = (0..count).map(|_| {
            let key = generate(key_type)?;
            Ok(PooledKey {
                csr: request(&key)?,
                public_key: key.subject_public_key_info(),
            })
        });
        let pool = pool.collect::<Result<_, Status>>()?;
        let taken = AtomicUsize::new(0);
        Ok(Self::Pooled { pool, taken })
    }

    /// The next request, PKCS#10 DER.
    ///
    /// # Errors
    /// As [`Self::new`].
    pub fn take(&self) -> Result<Vec<u8>, Status> {
        match self {
            Self::Pooled { pool, taken } => Ok(next(pool, taken).csr.clone()),
            Self::Fresh(key_type) => request(&generate(*key_type)?),
        }
    }

    /// The next public key, PKIX DER.
    ///
    /// # Errors
    /// As [`Self::new`].
    pub fn take_public_key(&self) -> Result<Vec<u8>, Status> {
        match self {
            Self::Pooled { pool, taken } => Ok(next(pool, taken).public_key.clone()),
            Self::Fresh(key_type) => Ok(generate(*key_type)?.subject_public_key_info()),
        }
    }
}

/// Keys for the agents' own SVIDs, each used once.
pub struct AgentKeys {
    pool: Mutex<Vec<KeyAndCsr>>,
}

impl AgentKeys {
    /// Generates `count` keys.
    ///
    /// # Errors
    /// Key generation failed.
    pub fn new(count: usize) -> Result<Self, Status> {
        let pool = (0..count)
            .map(|_| new_agent_key())
            .collect::<Result<_, _>>()?;
        Ok(Self {
            pool: Mutex::new(pool),
        })
    }

    /// The next key, or a new one if none is left.
    ///
    /// # Errors
    /// As [`Self::new`].
    pub fn take(&self) -> Result<KeyAndCsr, Status> {
        let key = self
            .pool
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .pop();
        key.map_or_else(new_agent_key, Ok)
    }
}

/// Generates a key for an agent's own SVID.
///
/// # Errors
/// Key generation failed.
pub(super) fn new_agent_key() -> Result<KeyAndCsr, Status> {
    credentials::generate().map_err(|e| no_key(&e))
}

fn next<'a>(pool: &'a [PooledKey], taken: &AtomicUsize) -> &'a PooledKey {
    &pool[taken.fetch_add(1, Relaxed) % pool.len()]
}

fn generate(key_type: KeyType) -> Result<KeyPair, Status> {
    KeyPair::generate_for(algorithm(key_type)).map_err(|e| no_key(&e))
}

pub(super) fn algorithm(key_type: KeyType) -> &'static rcgen::SignatureAlgorithm {
    match key_type {
        KeyType::EcP256 => &rcgen::PKCS_ECDSA_P256_SHA256,
        KeyType::EcP384 => &rcgen::PKCS_ECDSA_P384_SHA384,
        KeyType::Rsa2048 => &rcgen::PKCS_RSA_SHA256,
    }
}

pub(crate) fn no_key(error: &rcgen::Error) -> Status {
    Status::internal(format!("cannot generate a key: {error}"))
}

fn request(key: &KeyPair) -> Result<Vec<u8>, Status> {
    let mut params = rcgen::CertificateParams::default();
    params.distinguished_name = rcgen::DistinguishedName::new();
    let request = params.serialize_request(key).map_err(|e| no_key(&e))?;
    Ok(request.der().to_vec())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn take_returns_each_prepared_key_once() {
        let keys = AgentKeys::new(2).expect("there is a provider");
        let pool = |keys: &AgentKeys| -> Vec<_> {
            let pool = keys.pool.lock().expect("no panic");
            pool.iter().map(|made| made.csr.clone()).collect()
        };
        let made = pool(&keys);
        let taken = [(); 3].map(|()| keys.take().expect("there is a provider").csr);
        assert_eq!(taken[..2], [made[1].clone(), made[0].clone()]);
        assert!(pool(&keys).is_empty() && !made.contains(&taken[2]));
    }
}
