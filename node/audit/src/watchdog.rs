//! Notices that the `writer` or the `upkeep` thread hangs, even if no caller waits for it.
//!
//! It must touch no file and no `Log`: a write that hangs holds the lock of its log.

use std::time::Duration;

use chancery_base::environment::{self, SystemClock};
use chancery_conditions::catalogue::audit::AUDIT_CHECKPOINTS_FAILING;

use crate::{Inner, lock};

const INTERVAL: Duration = Duration::from_secs(1);
/// A round of the `upkeep` thread that takes longer is a condition.
const SYNC_DELAY_MAX: Duration = Duration::from_secs(15);

/// Never returns.
pub(crate) async fn run(inner: &Inner) {
    let mut ticks = environment::ticks(&SystemClock, INTERVAL);
    loop {
        ticks.tick().await;
        let upkeep_is_late = lock(&inner.upkeep_done).elapsed() > SYNC_DELAY_MAX;
        let hangs = upkeep_is_late
            .then_some("the audit log was not synced for 15 s; its disk is slow or hangs");
        AUDIT_CHECKPOINTS_FAILING.set("upkeep", hangs);
        inner.outages(|outages| {
            outages.check_writer();
            // The thread clears it after its next sync.
            if let Some(cause) = hangs {
                outages.unsynced = Some(cause.to_owned());
            }
        });
    }
}
