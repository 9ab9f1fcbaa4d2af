//! How long a change of the roots takes to reach the proxies of Istio meshes.
//!
//! A proxy receives the roots only with its own certificate, and confirms nothing. It usually renews after half of the
//! lifetime, but that can fail or be configured. So a change counts as known when every earlier certificate has expired.

use std::sync::Mutex;
use std::time::Duration;

use chancery_base::lock;
use chancery_raft_store::Directory;
use chancery_raft_store::model::AuthorityKind;

use super::kubelets::reports_below;

/// Longest lifetime of a proxy's certificate. A downstream cluster can report any number.
pub const SECONDS_MAX: u32 = 86_400;

/// Seconds that this cluster's proxies need at the Unix second `now`; 0 if it has none. `configured` is
/// `istio.max_ttl`, which counts too because a restored ledger may lack the proxies.
pub fn own_seconds(directory: &Directory, configured: u32, now: i64) -> u32 {
    let recorded = directory.meshes(now).map(|(_, seconds)| seconds);
    recorded.fold(configured, u32::max)
}

/// The same, also for the proxies of the clusters below it.
pub fn longest_seconds(directory: &Directory, configured: u32, now: i64) -> u32 {
    reports_below(directory)
        .map(|(_, report)| report.proxy_seconds.min(SECONDS_MAX))
        .fold(own_seconds(directory, configured, now), u32::max)
}

/// Finds out which roots the proxies of a downstream cluster have, for its report to the parent.
///
/// The parent cannot go by its own clock: a root reaches this cluster late if the two were disconnected.
pub struct ProxyRoots {
    configured: u32,
    seen: Mutex<Option<Seen>>,
}

struct Seen {
    bundle_sequence: u64,
    ids: Vec<String>,
    since: Duration,
}

impl ProxyRoots {
    /// `configured` is as in [`own_seconds`].
    pub fn new(configured: u32) -> Self {
        Self {
            configured,
            seen: Mutex::default(),
        }
    }

    /// Notes the roots of the trust bundle at `boottime`. Call it often: the wait begins with the first call that
    /// sees a change.
    pub fn observe(&self, directory: &Directory, boottime: Duration) {
        let bundle_sequence = directory.cluster().bundle_sequence;
        let mut seen = lock(&self.seen);
        if seen
            .as_ref()
            .is_some_and(|seen| seen.bundle_sequence == bundle_sequence)
        {
            return;
        }
        let ids = root_ids(directory);
        let unchanged = seen.as_ref().filter(|seen| seen.ids == ids);
        let since = unchanged.map_or(boottime, |seen| seen.since);
        *seen = Some(Seen {
            bundle_sequence,
            ids,
            since,
        });
    }

    /// The fields `proxy_seconds` and `proxy_root_ids` of the report. `now` is in Unix seconds.
    pub fn report(
        &self,
        directory: &Directory,
        boottime: Duration,
        now: i64,
    ) -> (u32, Vec<String>) {
        self.observe(directory, boottime);
        let seconds = own_seconds(directory, self.configured, now);
        let lifetime = Duration::from_secs(seconds.into());
        let seen = lock(&self.seen);
        let settled = seen
            .as_ref()
            .filter(|seen| seconds > 0 && boottime.saturating_sub(seen.since) > lifetime);
        let ids = settled.map(|seen| seen.ids.clone()).unwrap_or_default();
        (seconds, ids)
    }
}

fn root_ids(directory: &Directory) -> Vec<String> {
    let own = directory
        .authorities_of(AuthorityKind::X509)
        .filter(|authority| authority.is_in_bundle())
        .map(|authority| authority.id.clone());
    let others = directory
        .federation()
        .authorities()
        .filter(|authority| authority.kind() == AuthorityKind::X509)
        .map(|authority| authority.id.clone());
    let mut ids = Vec::from_iter(own.chain(others));
    ids.sort_unstable();
    ids
}
