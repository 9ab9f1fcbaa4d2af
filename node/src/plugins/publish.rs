//! Sends the trust bundle to a `Notifier` or `BundlePublisher` plugin. Only the leader does.

use std::time::Duration;

use chancery_base::backoff::Backoff;
use chancery_base::environment::{self, Stopwatch};
use chancery_conditions::catalogue::server::BUNDLE_NOT_PUBLISHED;
use chancery_plugin::sdk::server::bundle_publisher::PublishBundleRequest;
use chancery_plugin::sdk::server::bundle_publisher::bundle_publisher_client::BundlePublisherClient;
use chancery_plugin::sdk::server::notifier::notifier_client::NotifierClient;
use chancery_plugin::sdk::server::notifier::{
    self as api, notify_and_advise_request, notify_request,
};
use chancery_plugin::sdk::types::Bundle;
use chancery_plugin::{Kind, Plugin};
use tokio::time::sleep;
use tonic::Status;
use tonic::transport::Channel;

use super::Server;

/// How often the bundle is compared with the one that was sent.
const INTERVAL: Duration = Duration::from_millis(500);
/// Publishers receive an unchanged bundle again after this time, as in SPIRE.
const REPUBLISH_AFTER: Duration = Duration::from_secs(30);
/// Range of the pause after a failure.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(30);

/// Runs while this node leads. A failure is retried with the latest bundle.
pub(crate) async fn publish_bundles(kind: Kind, plugin: Plugin, server: Server) {
    let (mut sent, mut age) = (None, Stopwatch::start());
    let mut backoff = Backoff::new(RETRY_PAUSE, RETRY_PAUSE_MAX);
    let name = format!("{} {}", kind.as_str(), plugin.name());
    let condition = BUNDLE_NOT_PUBLISHED.scoped(&name);
    loop {
        plugin.running().await;
        let is_old = kind == Kind::BundlePublisher && age.elapsed() > REPUBLISH_AFTER;
        let is_due = is_old || server.bundle() != sent;
        // A leader that lost its quorum must not overwrite the bundle of its successor.
        if is_due
            && server.state.ensure_latest().await.is_ok()
            && let Some(bundle) = server.bundle()
        {
            let call = plugin.call(|channel| send(kind, channel, bundle.clone(), sent.is_none()));
            let result = call.await;
            chancery_telemetry::plugin_publication(plugin.name(), result.is_ok());
            match result {
                Ok(()) => {
                    (sent, age) = (Some(bundle), Stopwatch::start());
                    backoff.reset();
                    condition.clear();
                }
                Err(status) => {
                    let error = status.message();
                    tracing::error!(error, "cannot send the trust bundle to a plugin; retrying");
                    condition.raise(format!("cannot send the trust bundle to {name}: {error}"));
                    sleep(backoff.next(environment::fraction())).await;
                }
            }
        }
        sleep(INTERVAL).await;
    }
}

/// A notifier receives the first bundle of a leader as `BundleLoaded`.
async fn send(kind: Kind, channel: Channel, bundle: Bundle, is_first: bool) -> Result<(), Status> {
    let bundle = Some(bundle);
    if kind == Kind::BundlePublisher {
        let request = PublishBundleRequest { bundle };
        BundlePublisherClient::new(channel)
            .publish_bundle(request)
            .await?;
    } else if is_first {
        let event = Some(notify_and_advise_request::Event::BundleLoaded(
            api::BundleLoaded { bundle },
        ));
        NotifierClient::new(channel)
            .notify_and_advise(api::NotifyAndAdviseRequest { event })
            .await?;
    } else {
        let event = Some(notify_request::Event::BundleUpdated(api::BundleUpdated {
            bundle,
        }));
        NotifierClient::new(channel)
            .notify(api::NotifyRequest { event })
            .await?;
    }
    Ok(())
}
