//! The keys of the agent's own SVID in a `KeyManager` plugin. The keys of workloads stay in memory,
//! because workloads receive them.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use aws_lc_rs::digest::{SHA256, digest};
use aws_lc_rs::signature::{ECDSA_P256_SHA256_ASN1, UnparsedPublicKey};
use chancery_client::credentials::{self, KeyAndCsr};
use chancery_conditions::catalogue::process::PLUGIN_FAILS;
use chancery_plugin::Plugin;
use chancery_plugin::sdk::agent::key_manager::key_manager_client::KeyManagerClient;
use chancery_plugin::sdk::agent::key_manager::sign_data_request::SignerOpts;
use chancery_plugin::sdk::agent::key_manager::{self as api, HashAlgorithm, KeyType, PublicKey};
use rustls::pki_types::{CertificateDer, SubjectPublicKeyInfoDer};
use rustls::sign::{CertifiedKey, Signer, SigningKey};
use rustls::{SignatureAlgorithm, SignatureScheme};
use tokio::runtime::Handle;
use tonic::{Code, Status};

/// SPIRE's key IDs. They alternate, so that the current key survives a failed renewal.
const KEY_IDS: [&str; 2] = ["agent-svid-A", "agent-svid-B"];
/// What precedes the point in the SubjectPublicKeyInfo of every P-256 key.
const P256_PREFIX: &[u8] = b"\x30\x59\x30\x13\x06\x07\x2a\x86\x48\xce\x3d\x02\x01\
    \x06\x08\x2a\x86\x48\xce\x3d\x03\x01\x07\x03\x42\x00";
const SCHEME: SignatureScheme = SignatureScheme::ECDSA_NISTP256_SHA256;

pub(super) struct KeyManager {
    plugin: Plugin,
    slots: Mutex<Slots>,
}

#[derive(Default)]
struct Slots {
    keys: [Option<Key>; 2],
    /// The slot for the next key; the other one has the key of the current SVID.
    free: usize,
}

impl KeyManager {
    pub(super) fn new(plugin: Plugin) -> Self {
        Self {
            plugin,
            slots: Mutex::default(),
        }
    }

    fn slots(&self) -> MutexGuard<'_, Slots> {
        self.slots.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Replaces the key that is not in use, and returns its CSR.
    pub(super) async fn generate(&self) -> Result<KeyAndCsr, String> {
        let slot = self.slots().free;
        let request = api::GenerateKeyRequest {
            key_id: KEY_IDS[slot].into(),
            key_type: KeyType::EcP256.into(),
        };
        let call = async |channel| KeyManagerClient::new(channel).generate_key(request).await;
        let response = self.plugin.call(call).await.map_err(message)?;
        let invalid = || message(self.plugin.invalid("the new key is not a P-256 key"));
        let key = self.key(slot, response.into_inner().public_key);
        let key = key.ok_or_else(invalid)?;
        self.slots().keys[slot] = Some(key.clone());
        key.csr().await
    }

    /// A CSR for the key of the agent's current SVID.
    pub(super) async fn reuse_current(&self, chain: &[Vec<u8>]) -> Result<KeyAndCsr, String> {
        let key = self.key_of(chain).and_then(|_| {
            let slots = self.slots();
            slots.keys[1 - slots.free].clone()
        });
        key.ok_or("the key manager lacks the key")?.csr().await
    }

    /// A CSR for the key that was generated last, and has no SVID yet.
    pub(super) async fn reuse_next(&self) -> Result<KeyAndCsr, String> {
        self.read_keys().await?;
        let slot = self.slots().free;
        let key = self.slots().keys[slot].clone();
        match key {
            Some(key) => key.csr().await,
            None => self.generate().await,
        }
    }

    /// Reads both public keys. Returns whether one belongs to a chain.
    pub(super) async fn resume(&self, chain: &[Vec<u8>]) -> Result<bool, String> {
        self.read_keys().await?;
        Ok(self.key_of(chain).is_some())
    }

    async fn read_keys(&self) -> Result<(), String> {
        for (slot, id) in KEY_IDS.into_iter().enumerate() {
            let request = api::GetPublicKeyRequest { key_id: id.into() };
            let call = async |channel| KeyManagerClient::new(channel).get_public_key(request).await;
            let public = match self.plugin.call(call).await {
                Ok(response) => response.into_inner().public_key,
                Err(status) if status.code() == Code::NotFound => None,
                Err(status) => return Err(message(status)),
            };
            self.slots().keys[slot] = self.key(slot, public);
        }
        Ok(())
    }

    /// The key of the agent's current SVID. The next new key takes the other slot.
    pub(super) fn key_of(&self, chain: &[Vec<u8>]) -> Option<Arc<CertifiedKey>> {
        let chain: Vec<_> = chain.iter().cloned().map(CertificateDer::from).collect();
        let mut slots = self.slots();
        let (slot, key) = slots.keys.iter().enumerate().find_map(|(slot, key)| {
            let key = CertifiedKey::new(chain.clone(), Arc::new(key.clone()?));
            key.keys_match().is_ok().then_some((slot, key))
        })?;
        slots.free = 1 - slot;
        Some(Arc::new(key))
    }

    fn key(&self, slot: usize, public: Option<PublicKey>) -> Option<Key> {
        Some(Key {
            plugin: self.plugin.clone(),
            id: KEY_IDS[slot],
            point: public?.pkix_data.strip_prefix(P256_PREFIX)?.to_vec(),
            runtime: Handle::current(),
        })
    }
}

fn message(status: Status) -> String {
    status.message().to_owned()
}

/// A key in the plugin.
#[derive(Debug, Clone)]
struct Key {
    plugin: Plugin,
    id: &'static str,
    point: Vec<u8>,
    runtime: Handle,
}

impl Key {
    async fn csr(self) -> Result<KeyAndCsr, String> {
        let csr = tokio::task::spawn_blocking(move || credentials::csr(&self)).await;
        Ok(KeyAndCsr {
            key: Vec::new().into(),
            csr: csr
                .ok()
                .and_then(Result::ok)
                .ok_or("the key manager did not sign the request")?,
        })
    }

    /// Blocks this thread, because rustls and rcgen cannot wait. Other tasks move to other threads.
    fn sign_blocking(&self, data: &[u8]) -> Result<Vec<u8>, Status> {
        let signed = tokio::task::block_in_place(|| self.runtime.block_on(self.request(data)));
        signed.inspect_err(|status| {
            tracing::error!(error = status.message(), "the key manager did not sign");
            let cause = format!("the key manager did not sign: {}", status.message());
            PLUGIN_FAILS.note("KeyManager", cause);
        })
    }

    async fn request(&self, data: &[u8]) -> Result<Vec<u8>, Status> {
        let request = api::SignDataRequest {
            key_id: self.id.into(),
            data: digest(&SHA256, data).as_ref().to_vec(),
            signer_opts: Some(SignerOpts::HashAlgorithm(HashAlgorithm::Sha256.into())),
        };
        let call = async |channel| KeyManagerClient::new(channel).sign_data(request).await;
        let signature = self.plugin.call(call).await?.into_inner().signature;
        let key = UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, &self.point);
        match key.verify(data, &signature) {
            Ok(()) => Ok(signature),
            Err(_) => Err(self.plugin.invalid("the signature does not match the key")),
        }
    }
}

impl rcgen::PublicKeyData for Key {
    fn der_bytes(&self) -> &[u8] {
        &self.point
    }

    fn algorithm(&self) -> &'static rcgen::SignatureAlgorithm {
        &rcgen::PKCS_ECDSA_P256_SHA256
    }
}

impl rcgen::SigningKey for Key {
    fn sign(&self, data: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        let signed = self.sign_blocking(data);
        signed.map_err(|_| rcgen::Error::RemoteKeyError)
    }
}

impl SigningKey for Key {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        offered
            .contains(&SCHEME)
            .then(|| Box::new(self.clone()) as _)
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        Some([P256_PREFIX, &self.point].concat().into())
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::ECDSA
    }
}

impl Signer for Key {
    fn sign(&self, data: &[u8]) -> Result<Vec<u8>, rustls::Error> {
        let signed = self.sign_blocking(data);
        signed.map_err(|status| rustls::Error::General(message(status)))
    }

    fn scheme(&self) -> SignatureScheme {
        SCHEME
    }
}
