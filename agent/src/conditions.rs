//! The conditions of the agent. Most are raised where something fails; this adds those that follow
//! from the snapshot.

use std::time::Duration;

use chancery_base::environment;
use chancery_conditions::Condition;
use chancery_conditions::catalogue::agent::SVIDS_MISSING;

use crate::snapshot::{Snapshot, Snapshots};

/// How often the agent checks whether it has other conditions to report to its node.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Why an agent without a snapshot is not ready.
pub(crate) const STARTING: &str = "the agent has not attested and received its entries yet";

/// Keeps the conditions that follow from the snapshot up to date, for [`names`]. Never returns.
pub(crate) async fn keep_current(snapshots: Snapshots) {
    loop {
        let snapshot = snapshots.borrow().clone();
        current(snapshot.as_deref());
        drop(snapshot);
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

/// The names of the conditions, the critical ones first.
pub(crate) fn names() -> Vec<String> {
    let mut names = Vec::from_iter(
        chancery_conditions::current()
            .iter()
            .map(|found| found.kind.name.to_owned()),
    );
    names.dedup();
    names
}

/// All conditions now. `snapshot` is `None` before the first sync.
pub(crate) fn current(snapshot: Option<&Snapshot>) -> Vec<Condition> {
    let missing = match snapshot {
        Some(snapshot) => missing_svids(snapshot),
        None => Some(STARTING.to_owned()),
    };
    SVIDS_MISSING.set("", missing);
    chancery_conditions::current()
}

/// Describes the identities without an SVID, if there are any.
pub(crate) fn missing_svids(snapshot: &Snapshot) -> Option<String> {
    let missing = snapshot.missing_svids(environment::now());
    (missing > 0).then(|| {
        let total = snapshot.of_workloads().count();
        format!("{missing} of {total} identities have no valid SVID, and no server signs one")
    })
}
