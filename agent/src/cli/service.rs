//! Reports the agent's state to the service manager (systemd).

use std::time::Duration;

use chancery_base::service_manager::ServiceManager;

use crate::snapshot::Snapshots;

/// After this time the agent counts as started, even if no server has answered. An outage of the
/// cluster must not delay the start of the host or an upgrade of its packages. Shorter than
/// systemd's start timeout of 90 s.
const READY_TIMEOUT: Duration = Duration::from_secs(30);

/// Pause before a notification is sent again.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Reports the agent as started after the timeout.
pub(super) async fn ready_after_timeout(manager: ServiceManager) {
    tokio::time::sleep(READY_TIMEOUT).await;
    while !manager.ready("Started, but no server has answered yet; retrying") {
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// Reports the agent as started, and updates the line in `systemctl status` with each snapshot.
pub(super) async fn keep_status_line(manager: ServiceManager, mut snapshots: Snapshots) {
    loop {
        let identities = snapshots
            .borrow_and_update()
            .as_ref()
            .map_or(0, |snapshot| snapshot.of_workloads().count());
        let line =
            format!("Serving the Workload API; identities registered for this host: {identities}");
        if !manager.ready(&line) {
            tokio::time::sleep(RETRY_PAUSE).await;
        } else if snapshots.changed().await.is_err() {
            return;
        }
    }
}
