//! Follows the upstream's trust bundle through the plugin, on the leader.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;

use chancery_identity::bundle::Bundle;
use chancery_plugin::sdk::server::upstream_authority as api;
use tokio::sync::mpsc;
use tonic::Code;

use super::{Client, NO_RESPONSE, PluginUpstream, answer, failed, first, lock};
use crate::upstream::UpstreamError;

/// Pause before the next subscription, if the plugin has closed its stream.
const POLL_INTERVAL: Duration = Duration::from_secs(30);
/// How often it checks that a plugin without a subscription still runs.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Detects revocations. The plugin reports them as SPIRE does: an authority is tainted, and later
/// missing.
#[derive(Debug, Default)]
pub(super) struct Taints {
    tainted: BTreeSet<String>,
    revoked: BTreeSet<String>,
}

impl Taints {
    pub(super) fn revoked(&self) -> BTreeSet<String> {
        self.revoked.clone()
    }

    fn observe(&mut self, bundle: &Bundle) {
        let roots = bundle.x509_authorities.iter();
        let roots = roots.map(|root| (root.authority_id(), root.is_tainted()));
        let keys = bundle.jwt_authorities.iter();
        let keys = keys.map(|key| (key.kid().to_owned(), key.is_tainted()));
        let mut missing = std::mem::take(&mut self.tainted);
        for (id, is_tainted) in roots.chain(keys) {
            missing.remove(&id);
            self.revoked.remove(&id);
            self.tainted.extend(is_tainted.then_some(id));
        }
        // Without roots, the stream has ended and nothing is known.
        match bundle.x509_authorities.is_empty() {
            true => self.tainted.extend(missing),
            false => self.revoked.extend(missing),
        }
    }
}

/// Uses `SubscribeToLocalBundle`, or the other streams if the plugin does not implement it.
pub(super) async fn follow(
    upstream: &PluginUpstream,
    bundles: &mpsc::Sender<Bundle>,
) -> Result<Infallible, UpstreamError> {
    let plugin = &upstream.plugin;
    loop {
        let call = |channel| async {
            let request = api::SubscribeToLocalBundleRequest {};
            first(
                Client::new(channel)
                    .subscribe_to_local_bundle(request)
                    .await?,
            )
            .await
        };
        let (mut response, mut stream) = match plugin.call(call).await {
            Err(status) if status.code() == Code::Unimplemented => break,
            Ok((None, _)) => return Err(upstream.invalid(NO_RESPONSE.to_owned())),
            opened => opened.map_err(|status| failed(&status))?,
        };
        while let Some(update) = response {
            let invalid = |why| upstream.invalid(why);
            let mut bundle = Bundle::new(upstream.trust_domain.clone());
            bundle.x509_authorities = answer::roots(update.upstream_x509_roots).map_err(invalid)?;
            bundle.jwt_authorities = answer::jwt_keys(update.upstream_jwt_keys).map_err(invalid)?;
            send(upstream, bundles, bundle).await?;
            let next = stream.message().await;
            response = next.map_err(|status| failed(&plugin.wrap(&status)))?;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    follow_other_streams(upstream, bundles).await
}

/// The first bundle may be empty. After it the leader publishes the JWT keys again, which opens
/// their stream on this node.
async fn follow_other_streams(
    upstream: &PluginUpstream,
    bundles: &mpsc::Sender<Bundle>,
) -> Result<Infallible, UpstreamError> {
    let (mut roots, mut keys) = (upstream.roots.subscribe(), upstream.jwt_keys.subscribe());
    roots.mark_changed();
    let mut bundle = Bundle::new(upstream.trust_domain.clone());
    loop {
        tokio::select! {
            Ok(()) = roots.changed() => bundle.x509_authorities = roots.borrow_and_update().clone(),
            Ok(()) = keys.changed() => bundle.jwt_authorities = keys.borrow_and_update().clone(),
            () = tokio::time::sleep(CHECK_INTERVAL) => match upstream.plugin.problem() {
                Some(problem) => return Err(UpstreamError::Unreachable(problem)),
                None => continue,
            },
        }
        send(upstream, bundles, bundle.clone()).await?;
    }
}

async fn send(
    upstream: &PluginUpstream,
    bundles: &mpsc::Sender<Bundle>,
    bundle: Bundle,
) -> Result<(), UpstreamError> {
    lock(&upstream.taints).observe(&bundle);
    let sent = bundles.send(bundle).await;
    sent.map_err(|_| UpstreamError::not_followed())
}
