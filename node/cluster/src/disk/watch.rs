//! Monitors the disk of a running node, and hands leadership over when it is full.

use std::sync::Arc;
use std::time::Duration;

use chancery_base::environment::until_next;
use chancery_conditions::catalogue::consensus::{DISK_CHECK_FAILING, DISK_STALLED};
use chancery_raft_store::store::Store;

use super::reserve::free_bytes;
use super::{Disk, Reserve};
use crate::Consensus;
use crate::status::Members;

/// How often the duration of the current write is checked, once it has been noticed.
const STALL_INTERVAL: Duration = Duration::from_millis(50);
/// A write is noticed within this time. Most have ended by then, and wake nobody.
const NOTICE_INTERVAL: Duration = Duration::from_secs(1);
/// How often free space is measured.
const SPACE_INTERVAL: Duration = Duration::from_secs(1);
/// A measurement that takes longer counts as hanging.
const MEASURE_LIMIT: Duration = Duration::from_secs(15);
/// A failed measurement is a condition for this long.
const FAILURE_LASTS: Duration = Duration::from_secs(3);

/// Monitors until the process ends. Runs outside of the consensus runtime.
pub async fn watch(disk: Disk, store: Arc<dyn Store>, consensus: Consensus, members: Members) {
    tokio::join!(
        watch_writes(&disk, &consensus),
        watch_space(&disk, &store, &consensus, &members)
    );
}

/// A node that cannot write does not start elections.
async fn watch_writes(disk: &Disk, consensus: &Consensus) {
    let writes = &consensus.inner.writes;
    loop {
        let current = writes.current();
        let oldest = current.unwrap_or_default();
        let stalled = oldest > disk.inner.stall_limit;
        chancery_telemetry::oldest_write(oldest);
        let was_stalled = std::mem::replace(&mut disk.state().stalled, stalled);
        match (was_stalled, stalled) {
            (false, true) => {
                let cause = format!(
                    "a write to the disk of {} has taken longer than {:?}",
                    disk.inner.data_dir.display(),
                    disk.inner.stall_limit
                );
                DISK_STALLED.raise("", cause);
                consensus.set_candidate(false);
                // Last, because the log file may be on the same disk.
                tracing::error!(
                    data_dir = %disk.inner.data_dir.display(),
                    for_ms = oldest.as_millis(),
                    "the disk does not answer: this node leaves leadership to voters with faster disks"
                );
            }
            (true, false) => {
                tracing::info!("the disk answers again");
                DISK_STALLED.clear("");
                consensus.set_candidate(true);
            }
            _ => {}
        }
        let mut pause = STALL_INTERVAL;
        if current.is_none() {
            writes.begun().await;
            pause = until_next(&**consensus.clock(), NOTICE_INTERVAL).min(disk.inner.stall_limit);
        }
        tokio::time::sleep(pause).await;
    }
}

async fn watch_space(
    disk: &Disk,
    store: &Arc<dyn Store>,
    consensus: &Consensus,
    members: &Members,
) {
    let mut is_first = true;
    loop {
        if !std::mem::take(&mut is_first) {
            tokio::time::sleep(until_next(&**consensus.clock(), SPACE_INTERVAL)).await;
        }
        let (disk_, store_) = (disk.clone(), Arc::clone(store));
        let mut measuring = tokio::task::spawn_blocking(move || (store_.check(), measure(&disk_)));
        let measured = loop {
            if let Ok(measured) = tokio::time::timeout(MEASURE_LIMIT, &mut measuring).await {
                break measured;
            }
            let data_dir = disk.inner.data_dir.display();
            let cause = format!(
                "measuring the free space of {data_dir} takes longer than {MEASURE_LIMIT:?}"
            );
            DISK_CHECK_FAILING.note_for(MEASURE_LIMIT + FAILURE_LASTS, "free space", cause);
        };
        let Ok((checked, Ok((free, held)))) = measured else {
            tracing::warn!("free space cannot be measured");
            let data_dir = disk.inner.data_dir.display();
            let cause = format!("the free space of {data_dir} cannot be measured");
            DISK_CHECK_FAILING.note_for(FAILURE_LASTS, "free space", cause);
            continue;
        };
        if let Err(error) = checked {
            consensus.end(format!("the store failed: {}", error.advised()));
            return;
        }
        disk.measured(free, held);
        let short = disk.short();
        if !consensus.is_leader() {
            continue;
        }
        let roomy = members.voters_with_room(short.is_none());
        if short.is_some() && !roomy.is_empty() {
            consensus
                .hand_over_to_any(&roomy.iter().copied().collect())
                .await;
        }
        let (voters, _) = consensus.voters_and_learners();
        let too_few = roomy.len() * 2 <= voters.len();
        disk.state().voters_short = too_few.then(|| {
            format!(
                "only {} of {} voters have enough disk space, which is no majority: free space on the others",
                roomy.len(),
                voters.len()
            )
        });
    }
}

/// Returns the free bytes and whether the reserve file exists. Creates the file if it is missing
/// and enough space is left.
fn measure(disk: &Disk) -> std::io::Result<(u64, bool)> {
    let (margin, reserve): (_, &Reserve) = (disk.inner.margin, &disk.inner.reserve);
    let free = free_bytes(&disk.inner.data_dir)?;
    if reserve.is_held() || margin.is_short(free, false, true) {
        return Ok((free, reserve.is_held()));
    }
    if let Err(error) = reserve.make() {
        tracing::warn!(%error, path = %reserve.path().display(), "cannot create the reserve file");
        let cause = format!("cannot create {}: {error}", reserve.path().display());
        DISK_CHECK_FAILING.note_for(FAILURE_LASTS, "reserve file", cause);
    }
    Ok((free_bytes(&disk.inner.data_dir)?, reserve.is_held()))
}
