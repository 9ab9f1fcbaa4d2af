//! An UpstreamAuthority plugin as upstream CA.
//!
//! The node that creates an authority calls its own plugin. Later responses on those streams, or
//! on that of `SubscribeToLocalBundle`, reach the trust bundle only through the leader.

pub mod answer;
mod follow;

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use chancery_base::lock;
use chancery_conditions::catalogue::authorities::UPSTREAM_BUNDLE_INCOMPLETE;
use chancery_identity::bundle::{Bundle, JwtAuthority, X509Authority};
use chancery_identity::id::TrustDomain;
use chancery_plugin::Plugin;
use chancery_plugin::sdk::server::upstream_authority as api;
use chancery_plugin::sdk::server::upstream_authority::upstream_authority_client::UpstreamAuthorityClient as Client;
use chancery_plugin::sdk::types;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tonic::{Code, Response, Status, Streaming};

use self::follow::Taints;
use super::{KeysInUse, Minted, Upstream, UpstreamError};

/// The plugin of this node, with its open streams.
#[derive(Debug)]
pub struct PluginUpstream {
    plugin: Plugin,
    trust_domain: TrustDomain,
    /// The last update on the stream of the newest CA. Empty without an open stream, because the
    /// roots may be out of date then.
    roots: watch::Sender<Vec<X509Authority>>,
    /// The last response on the stream of the newest JWT key.
    jwt_keys: watch::Sender<Vec<JwtAuthority>>,
    /// Each has the one task that reads such a stream.
    roots_reader: Mutex<JoinSet<()>>,
    jwt_keys_reader: Mutex<JoinSet<()>>,
    lacks_jwt_keys: AtomicBool,
    taints: Mutex<Taints>,
}

impl PluginUpstream {
    /// The plugin may still be starting.
    #[must_use]
    pub fn new(plugin: Plugin, trust_domain: TrustDomain) -> Self {
        Self {
            plugin,
            trust_domain,
            roots: watch::Sender::default(),
            jwt_keys: watch::Sender::default(),
            roots_reader: Mutex::default(),
            jwt_keys_reader: Mutex::default(),
            lacks_jwt_keys: AtomicBool::new(false),
            taints: Mutex::default(),
        }
    }

    fn invalid(&self, why: String) -> UpstreamError {
        failed(&self.plugin.invalid(why))
    }

    /// Passes on the updates of a stream in the background, until `reader` gets another stream.
    fn read_updates<M: Send + 'static, T: Send + Sync + 'static>(
        &self,
        reader: &Mutex<JoinSet<()>>,
        mut stream: Streaming<M>,
        read: fn(M) -> Result<Vec<T>, String>,
        updates: watch::Sender<Vec<T>>,
        at_end: fn(&watch::Sender<Vec<T>>),
    ) {
        let plugin = self.plugin.clone();
        let mut task = JoinSet::new();
        task.spawn(async move {
            let error = loop {
                match stream.message().await.map(|message| message.map(read)) {
                    Ok(Some(Ok(update))) => drop(updates.send_replace(update)),
                    Ok(Some(Err(why))) => break Some(plugin.invalid(why)),
                    Ok(None) => break None,
                    Err(status) => break Some(plugin.wrap(&status)),
                }
            };
            if let Some(error) = error {
                let error = error.message();
                tracing::warn!(error, "a stream of the upstream authority plugin failed");
                let cause = format!("a stream of the UpstreamAuthority plugin failed: {error}");
                UPSTREAM_BUNDLE_INCOMPLETE.note("plugin", cause);
            }
            at_end(&updates);
        });
        *lock(reader) = task;
    }
}

#[tonic::async_trait]
impl Upstream for PluginUpstream {
    fn kind(&self) -> &'static str {
        "plugin"
    }

    /// As in SPIRE, a root that the plugin no longer reports stays, unless it was tainted.
    fn is_ca(&self) -> bool {
        true
    }

    fn revoked(&self) -> BTreeSet<String> {
        lock(&self.taints).revoked()
    }

    fn report_invalid(&self, why: &str) {
        self.plugin.invalid(why);
    }

    async fn reach(&self) -> Result<(), UpstreamError> {
        let channel = self.plugin.channel().await;
        channel.map(drop).map_err(|status| failed(&status))
    }

    async fn mint_ca(&self, csr: &[u8], ttl: i64) -> Result<Minted, UpstreamError> {
        let request = api::MintX509caRequest {
            csr: csr.to_vec(),
            preferred_ttl: i32::try_from(ttl).unwrap_or(i32::MAX),
        };
        let call = |channel| async {
            first(
                Client::new(channel)
                    .mint_x509ca_and_subscribe(request)
                    .await?,
            )
            .await
        };
        let (response, stream) = self.plugin.call(call).await.map_err(|s| failed(&s))?;
        let minted = answer::minted(response.unwrap_or_default(), &self.trust_domain);
        let minted = minted.map_err(|why| self.invalid(why))?;
        let read = |update: api::MintX509caResponse| answer::roots(update.upstream_x509_roots);
        let forget = |roots: &watch::Sender<_>| drop(roots.send_replace(Vec::new()));
        forget(&self.roots);
        self.read_updates(&self.roots_reader, stream, read, self.roots.clone(), forget);
        Ok(minted)
    }

    async fn publish_jwt_key(&self, key: &JwtAuthority) -> Result<(), UpstreamError> {
        if self.lacks_jwt_keys.load(Ordering::Relaxed) {
            return Ok(());
        }
        let request = api::PublishJwtKeyRequest {
            jwt_key: Some(types::JwtKey {
                public_key: key.spki_der().to_vec(),
                key_id: key.kid().to_owned(),
                expires_at: key.expires_at(),
                tainted: key.is_tainted(),
            }),
        };
        let call = |channel| async {
            let mut client = Client::new(channel);
            first(client.publish_jwt_key_and_subscribe(request).await?).await
        };
        let (response, stream) = match self.plugin.call(call).await {
            Err(status) if status.code() == Code::Unimplemented => {
                self.lacks_jwt_keys.store(true, Ordering::Relaxed);
                tracing::warn!(
                    plugin_name = self.plugin.name(),
                    "UpstreamAuthority plugin does not support JWT-SVIDs: other clusters with this upstream CA \
                     do not trust this cluster's JWT-SVIDs"
                );
                return Ok(());
            }
            opened => opened.map_err(|status| failed(&status))?,
        };
        let read = |update: api::PublishJwtKeyResponse| answer::jwt_keys(update.upstream_jwt_keys);
        let keys = response.map_or_else(|| Err(NO_RESPONSE.to_owned()), read);
        let keys = keys.map_err(|why| self.invalid(why))?;
        self.jwt_keys.send_replace(keys);
        let updates = self.jwt_keys.clone();
        self.read_updates(&self.jwt_keys_reader, stream, read, updates, |_| {});
        Ok(())
    }

    async fn follow(
        &self,
        _: watch::Receiver<KeysInUse>,
        bundles: mpsc::Sender<Bundle>,
    ) -> UpstreamError {
        let Err(error) = follow::follow(self, &bundles).await;
        error
    }
}

const NO_RESPONSE: &str = "the stream ended without a response";

/// The first response of a stream, and the stream.
async fn first<M>(response: Response<Streaming<M>>) -> Result<(Option<M>, Streaming<M>), Status> {
    let mut stream = response.into_inner();
    Ok((stream.message().await?, stream))
}

fn failed(status: &Status) -> UpstreamError {
    let why = status.message().to_owned();
    match status.code() {
        Code::Unavailable | Code::DeadlineExceeded => UpstreamError::Unreachable(why),
        _ => UpstreamError::Refused(why),
    }
}
