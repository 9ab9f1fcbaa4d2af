//! A KeyManager plugin as the backend of the authorities' keys.
//!
//! A plugin cannot delete keys. It replaces a key when one with the same ID is generated. So a few
//! IDs are used again and again: `free_label` chooses a number that no authority in use has, and
//! the label carries it through the log.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use aws_lc_rs::digest::{SHA256, digest};
use chancery_hsm::{
    BackendKind, Health, KeyId, KeyListing, KeyRef, KeySpec, KeyType, PublicKeyInfo, Signature,
    SignatureAlgorithm, Signer, SignerError,
};
use chancery_plugin::Plugin;
use chancery_plugin::sdk::server::key_manager as api;
use chancery_plugin::sdk::server::key_manager::key_manager_client::KeyManagerClient as Client;
use tokio::time::Instant;
use tonic::{Code, Status};

/// A public key is requested again after this time, to detect that the plugin lost or replaced it.
const PUBLIC_KEY_AGE_MAX: Duration = Duration::from_secs(5);

/// Keys that a KeyManager plugin has. Every signature is verified.
#[derive(Debug)]
pub struct PluginSigner {
    plugin: Plugin,
    kind: BackendKind,
    /// By the plugin's key ID.
    known: Mutex<BTreeMap<String, Known>>,
}

/// The key that the plugin last had under an ID.
#[derive(Debug, Clone)]
struct Known {
    id: KeyId,
    public: PublicKeyInfo,
    read_at: Instant,
}

impl PluginSigner {
    /// `is_shared`: the plugins of all nodes have the same keys.
    #[must_use]
    pub fn new(plugin: Plugin, is_shared: bool) -> Self {
        Self {
            plugin,
            kind: match is_shared {
                true => BackendKind::SharedPlugin,
                false => BackendKind::Plugin,
            },
            known: Mutex::default(),
        }
    }

    fn known(&self) -> MutexGuard<'_, BTreeMap<String, Known>> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn cached(&self, key: &KeyRef, plugin_id: &str) -> Option<Known> {
        let known = self.known().get(plugin_id).cloned();
        known.filter(|known| known.id == key.id)
    }

    /// Checks a public key from the plugin, and keeps it.
    fn accept(
        &self,
        key: &KeyRef,
        plugin_id: String,
        answer: Option<api::PublicKey>,
    ) -> Result<PublicKeyInfo, SignerError> {
        let answer = answer.ok_or_else(|| self.invalid("the public key is missing"))?;
        if answer.id != plugin_id {
            return Err(self.invalid("the public key has another ID than the requested one"));
        }
        let public = PublicKeyInfo::from_spki_der(&answer.pkix_data);
        let public = public.ok_or_else(|| self.invalid("the public key is malformed"))?;
        let known = Known {
            id: key.id,
            public: public.clone(),
            read_at: Instant::now(),
        };
        self.known().insert(plugin_id, known);
        Ok(public)
    }

    fn invalid(&self, why: &str) -> SignerError {
        plugin_error(&self.plugin.invalid(why))
    }

    fn failed(&self, key: &KeyRef, status: &Status) -> SignerError {
        if status.code() != Code::NotFound {
            return plugin_error(status);
        }
        self.known().remove(&plugin_key_id(&key.label));
        SignerError::NotFound { key: key.clone() }
    }
}

#[async_trait]
impl Signer for PluginSigner {
    fn kind(&self) -> BackendKind {
        self.kind
    }

    fn token_serials(&self) -> Vec<String> {
        Vec::new()
    }

    /// Replaces the key that had the label's number before.
    async fn generate(&self, spec: &KeySpec) -> Result<PublicKeyInfo, SignerError> {
        let plugin_id = plugin_key_id(&spec.key.label);
        if self.cached(&spec.key, &plugin_id).is_some() {
            return Err(SignerError::AlreadyExists { id: spec.key.id });
        }
        let key_type = match spec.key_type {
            KeyType::EcP256 => api::KeyType::EcP256,
            KeyType::EcP384 => api::KeyType::EcP384,
            KeyType::Rsa2048 => api::KeyType::Rsa2048,
            KeyType::Rsa4096 => api::KeyType::Rsa4096,
        };
        let request = api::GenerateKeyRequest {
            key_id: plugin_id.clone(),
            key_type: key_type.into(),
        };
        let call = |channel| async { Client::new(channel).generate_key(request).await };
        let answer = self.plugin.call(call).await.map_err(|s| plugin_error(&s))?;
        let answer = answer.into_inner().public_key;
        let made = answer.as_ref().map(|made| &made.pkix_data[..]);
        let made = made.and_then(PublicKeyInfo::from_spki_der);
        if made.is_some_and(|made| made.key_type != spec.key_type) {
            return Err(self.invalid("the key has another type than the requested one"));
        }
        self.accept(&spec.key, plugin_id, answer)
    }

    /// The caller must compare it with the recorded one: a later key may have replaced it.
    async fn public_key(&self, key: &KeyRef) -> Result<PublicKeyInfo, SignerError> {
        let plugin_id = plugin_key_id(&key.label);
        let cached = self.cached(key, &plugin_id);
        if let Some(known) = cached.filter(|known| known.read_at.elapsed() < PUBLIC_KEY_AGE_MAX) {
            return Ok(known.public);
        }
        let request = api::GetPublicKeyRequest {
            key_id: plugin_id.clone(),
        };
        let call = |channel| async { Client::new(channel).get_public_key(request).await };
        let answer = self.plugin.call(call).await;
        let answer = answer.map_err(|status| self.failed(key, &status))?;
        // SPIRE's own plugins answer so for a missing key.
        let Some(public) = answer.into_inner().public_key else {
            return Err(self.failed(key, &Status::not_found("")));
        };
        self.accept(key, plugin_id, Some(public))
    }

    async fn sign(
        &self,
        key: &KeyRef,
        algorithm: SignatureAlgorithm,
        message: &[u8],
    ) -> Result<Signature, SignerError> {
        let plugin_id = plugin_key_id(&key.label);
        let public = match self.cached(key, &plugin_id) {
            Some(known) => known.public,
            None => self.public_key(key).await?,
        };
        algorithm.require_for(public.key_type)?;
        let hash = match algorithm {
            SignatureAlgorithm::EcdsaP384Sha384 => api::HashAlgorithm::Sha384,
            SignatureAlgorithm::EcdsaP256Sha256 | SignatureAlgorithm::RsaPkcs1Sha256 => {
                api::HashAlgorithm::Sha256
            }
        };
        let request = api::SignDataRequest {
            key_id: plugin_id,
            data: algorithm.digest(message).as_ref().to_vec(),
            signer_opts: Some(api::sign_data_request::SignerOpts::HashAlgorithm(
                hash.into(),
            )),
        };
        let call = |channel| async { Client::new(channel).sign_data(request).await };
        let answer = self.plugin.call(call).await;
        let answer = answer.map_err(|status| self.failed(key, &status))?;
        Signature::from_der_verified(&public, message, &answer.into_inner().signature)
            .ok_or_else(|| self.invalid("the signature does not verify with the public key"))
    }

    async fn delete(&self, _: &KeyRef) -> Result<(), SignerError> {
        let operation = "delete";
        Err(SignerError::PluginLacks { operation })
    }

    /// The plugin's IDs do not say which authority a key belongs to.
    async fn list(&self, _: &str) -> Result<Vec<KeyListing>, SignerError> {
        let operation = "list";
        Err(SignerError::PluginLacks { operation })
    }

    fn health(&self) -> Health {
        let problem = self.plugin.problem();
        Health {
            usable: problem.is_none(),
            last_error: problem.map(|message| SignerError::Plugin { message }),
            sessions: 0,
            sessions_free: 0,
            queued: 0,
            hanging: None,
        }
    }
}

/// `label` with the lowest number that none of the labels `in_use` has.
pub(crate) fn free_label(label: &str, in_use: &[&str]) -> String {
    let taken: Vec<_> = in_use.iter().map(|label| number_of(label)).collect();
    let mut number = 1;
    while taken.contains(&number) {
        number += 1;
    }
    // The sign selects the short form of the ID. Keys without it keep the long one.
    let sign = if label.contains("/access/") { "+" } else { "" };
    format!("{label}#{sign}{number}")
}

/// 0 if the key was announced while the node had another backend.
fn number_of(label: &str) -> u32 {
    let number = label.rsplit_once('#').map(|(_, number)| number.parse());
    number.and_then(Result::ok).unwrap_or(0)
}

/// The plugin's ID for the label `chancery/CLUSTER/SLOT/EPOCH#NUMBER`, such as `x509-1f0c77ab-2`.
/// Clusters and nodes get different IDs. SPIRE's `gcp_kms` has room for 16 characters.
fn plugin_key_id(label: &str) -> String {
    let (owner, _) = label.rsplit_once('/').unwrap_or_default();
    let kind = match label.contains("#+") {
        true => "acc",
        false => owner.split('/').nth(2).unwrap_or("key"),
    };
    let owner = hex::encode(&digest(&SHA256, owner.as_bytes()).as_ref()[..4]);
    format!("{kind}-{owner}-{}", number_of(label))
}

fn plugin_error(status: &Status) -> SignerError {
    let message = status.message().to_owned();
    SignerError::Plugin { message }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn free_label_skips_numbers_in_use() {
        assert_eq!(free_label("c/9", &[]), "c/9#1");
        assert_eq!(free_label("c/9", &["c/6#1", "c/7", "c/8#3"]), "c/9#2");
    }

    /// Stored keys are found by these IDs, so they must never change.
    #[test]
    fn plugin_key_id_depends_on_cluster_slot_and_number_only() {
        let id = plugin_key_id("chancery/a/x509/node-1/7#2");
        assert_eq!(id, "x509-8c2be9b6-2");
        assert_eq!(plugin_key_id("chancery/a/x509/node-1/9#2"), id);
        for other in [
            "chancery/a/x509/node-1/7#1",
            "chancery/a/x509/node-1/7",
            "chancery/a/x509/node-2/7#2",
            "chancery/a/x509/7#2",
            "chancery/b/x509/node-1/7#2",
        ] {
            assert_ne!(plugin_key_id(other), id, "{other}");
        }
    }

    #[test]
    fn plugin_key_id_of_every_kind_has_at_most_16_characters() {
        for kind in chancery_raft_store::model::AuthorityKind::ALL {
            let label = free_label(
                &format!("chancery/a/{}/node-1000/99999", kind.as_str()),
                &["c/1#+1"],
            );
            let id = plugin_key_id(&label);
            assert!(id.len() <= 16 && id.ends_with("-2"), "{id}");
        }
        assert!(plugin_key_id("chancery/a/access/7#2").starts_with("access-"));
    }
}
