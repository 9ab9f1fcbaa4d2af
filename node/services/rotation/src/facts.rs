//! What the planner knows besides the replicated state.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use chancery_api::chancery::department::v1::OwnKeys;
use chancery_api::chancery::rotation::v1::HostBundles;
use chancery_issuance::authority::plan::Provers;
use chancery_issuance::ledger::Holders;
use chancery_raft_store::model::{Authority, ClusterTime};

use crate::backups::Backups;

/// An authority that begins at most this many seconds in the future keeps signing.
const JUMP_SECONDS_MAX: i64 = Authority::FUTURE_MAX;

/// The configuration that matters to a rotation.
#[derive(Clone, Copy, Debug, Default)]
pub struct Settings {
    /// Seconds within which federation partners fetch the bundle; 0 without a bundle endpoint.
    pub refresh_hint: u32,
    /// Seconds within which kubelets update this cluster's ConfigMaps with the bundle.
    pub bundle_sync_seconds: u32,
    /// Longest lifetime of the certificates of Istio's proxies, in seconds; 0 without a mesh.
    pub proxy_seconds: u32,
    /// A mesh trusts the roots of another CA too, so some of its proxies may get their roots from that CA.
    pub has_moving_mesh: bool,
    /// Seconds for which OIDC verifiers cache keys; 0 without an OIDC listener.
    pub key_cache_seconds: u32,
    /// `agents.return_within` in seconds.
    pub return_within: u32,
    /// Key files are encrypted with a passphrase that is not on the servers' disks.
    pub is_passphrase_elsewhere: bool,
    /// Only an administrator can bring the next X.509 authority.
    pub has_offline_ca: bool,
}

/// The result of one survey. What is missing here is unknown, and is waited for.
#[derive(Debug, Default)]
pub(crate) struct Facts {
    pub(crate) time: ClusterTime,
    /// With the longest times that any member has configured.
    pub(crate) settings: Settings,
    pub(crate) members: Provers,
    pub(crate) wrong_clocks: BTreeSet<u64>,
    /// Sequence number of the trust bundle when the survey began.
    pub(crate) bundle_sequence: u64,
    /// Members that may not have applied that bundle, and removed servers that may still serve an older one.
    pub(crate) behind: BTreeSet<u64>,
    /// Seconds after a change by which those of them that have not applied it have stopped issuing.
    pub(crate) stale_after: Option<i64>,
    /// Nodes that may have issued SVIDs which `holders` lacks.
    pub(crate) unheard: BTreeSet<u64>,
    /// By the insertion sequences of the authorities that were old when the survey began.
    pub(crate) holders: BTreeMap<u64, Holders>,
    pub(crate) hosts: Hosts,
    pub(crate) backups: Backups,
    /// The upstream CA is another cluster of this trust domain.
    pub(crate) has_parent: bool,
    /// In an isolated department: its keys at the parent, or why they are unknown.
    pub(crate) keys_at_parent: Option<Result<OwnKeys, String>>,
}

/// Seconds by which the date has jumped ahead in the last day, if that matters. An outage looks the same.
pub(crate) fn date_jump(time: ClusterTime) -> Option<i64> {
    Some(time.unix_seconds() - time.settled().unix_seconds())
        .filter(|jump| *jump > JUMP_SECONDS_MAX)
}

/// What the members know of the hosts.
#[derive(Debug, Default)]
pub(crate) struct Hosts {
    /// By the insertion sequence of the agent.
    known: HashMap<u64, Host>,
    /// The shortest time for which a member has run. Nothing is known of the time before.
    up_seconds: u64,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Host {
    /// Sequence number of the newest trust bundle that it is known to have.
    pub(crate) bundle_sequence: u64,
    pub(crate) silent_seconds: u64,
}

impl Hosts {
    pub(crate) fn new(reports: &[HostBundles]) -> Self {
        let all = || reports.iter().flat_map(|report| &report.hosts);
        let mut known = HashMap::<u64, Host>::new();
        for report in all() {
            let host = known.entry(report.agent).or_insert(Host {
                bundle_sequence: 0,
                silent_seconds: u64::MAX,
            });
            host.bundle_sequence = host.bundle_sequence.max(report.confirmed);
            host.silent_seconds = host.silent_seconds.min(report.silent_seconds);
        }
        for report in all() {
            // SPIRE's agent confirms nothing, but it has processed a bundle before it polls again.
            let has_polled_again =
                |host: &&mut Host| host.silent_seconds.saturating_add(2) < report.fetched_seconds;
            if let Some(host) = known.get_mut(&report.agent).filter(has_polled_again) {
                host.bundle_sequence = host.bundle_sequence.max(report.fetched);
            }
        }
        Self {
            known,
            up_seconds: reports
                .iter()
                .map(|report| report.up_seconds)
                .min()
                .unwrap_or(0),
        }
    }

    pub(crate) fn get(&self, agent: u64) -> Host {
        let known = self.known.get(&agent);
        Host {
            bundle_sequence: known.map_or(0, |host| host.bundle_sequence),
            silent_seconds: known
                .map_or(u64::MAX, |host| host.silent_seconds)
                .min(self.up_seconds),
        }
    }
}
