//! Signs the event of a change before the call that made it returns. A restore applies only signed events, so a
//! withdrawal would otherwise be undone if all servers were lost right after it.

use chancery_audit_log::LogName;
use chancery_audit_log::write::Log;
use tokio::sync::{mpsc, oneshot};

use crate::{Audit, Changes, WRITE_LIMIT, lock};

/// Most calls that wait for a signature at a time. Further ones wait for a place.
const WAITING_MAX: usize = 1_024;

pub(crate) type Requests = mpsc::Sender<oneshot::Sender<()>>;

/// Signs the admin log whenever calls wait for that; one signature serves all of them. Never returns.
pub async fn sign_changes(changes: Changes) {
    let (requests, mut received) = mpsc::channel(WAITING_MAX);
    changes.audit().inner.sign_requests.get_or_init(|| requests);
    let mut waiting = Vec::new();
    while received.recv_many(&mut waiting, WAITING_MAX).await > 0 {
        changes.written().await;
        let audit = changes.audit().clone();
        let sign = move || {
            let log = &audit.inner.logs()?[LogName::Admin as usize];
            audit.inner.space.flush(log, Log::sign).ok()?;
            audit.inner.note_checkpoint(LogName::Admin, log);
            Some(())
        };
        // The `upkeep` thread tries again, and reports a failure. The change is in force anyway.
        let _ = tokio::task::spawn_blocking(sign).await;
        for call in waiting.drain(..) {
            // The call may have stopped waiting.
            let _ = call.send(());
        }
    }
}

impl Audit {
    /// Returns when the changes that this node has applied are signed and on disk. A log that fails or hangs does not
    /// hold up a withdrawal for longer than [`WRITE_LIMIT`].
    pub(crate) async fn changes_signed(&self) {
        let is_failing = {
            let outages = lock(&self.inner.outages);
            outages.is_hanging || outages.of(LogName::Admin).is_some()
        };
        let Some(requests) = self.inner.sign_requests.get().filter(|_| !is_failing) else {
            return;
        };
        let (request, signed) = oneshot::channel();
        let signed = async {
            requests.send(request).await.ok()?;
            signed.await.ok()
        };
        let _ = tokio::time::timeout(WRITE_LIMIT, signed).await;
    }
}
