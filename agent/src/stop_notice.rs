//! Reports to the cluster that this agent shuts down on request. Otherwise a fleet that scales down
//! would raise the condition `hosts_vanished`.

use std::time::Duration;

use chancery_api::chancery::watch::v1::SubscribeRequest;
use chancery_api::chancery::watch::v1::watch_client::WatchClient;
use chancery_client::servers::Servers;

/// Longest delay of the shutdown.
const LIMIT: Duration = Duration::from_millis(500);

pub(crate) async fn send(servers: &Servers) {
    let sent = servers.open(|channel| async move {
        let notice = SubscribeRequest {
            is_stopping: true,
            ..SubscribeRequest::default()
        };
        WatchClient::new(channel)
            .subscribe(tokio_stream::once(notice))
            .await
            .map(drop)
    });
    if !matches!(tokio::time::timeout(LIMIT, sent).await, Ok(Ok(_))) {
        tracing::debug!("cannot report the shutdown of this agent to the cluster");
    }
}
