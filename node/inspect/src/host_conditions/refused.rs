//! Attested hosts that this node has refused.
//!
//! Only a caller with the key of one of the host's SVIDs counts, so a stranger cannot add a host. The exception is a
//! host that has not renewed since a restore, because the cluster may not know the root of its SVID.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use chancery_api::chancery::inspect::v1::Contact;
use chancery_base::environment::Clock;
use chancery_base::lock;
use chancery_department::sight::Sight;
use chancery_raft_store::command::ReturnProof;
use chancery_raft_store::model::Agent;
use chancery_raft_store::{Directory, Refusal};

use super::lost::LostHosts;
use super::{Latest, PRESENT_WITHIN, ROUND, STOP_TAKES, names};
use crate::host_names::alias_of;

/// Most hosts that are remembered.
const HOSTS_MAX: usize = 1_024;
/// Most entries that are searched for hosts of the same name.
const NAMESAKES_MAX: usize = 64;
/// Seconds for which a refusal is reported. A refused agent may exit and never call again.
pub(super) const KEPT: u64 = 24 * 3_600;
/// Seconds for which the stream of a host that lost power can still seem open.
const STREAM_LINGERS: u64 = 90;

/// The refused hosts. Cheap to clone.
#[derive(Clone)]
pub struct RefusedHosts {
    clock: Arc<dyn Clock>,
    /// By the sequence of the agent.
    hosts: Arc<Mutex<BTreeMap<u64, Refused>>>,
    lost: Arc<Mutex<LostHosts>>,
}

struct Refused {
    reason: Reason,
    /// The first and the last refusal, in seconds since boot.
    first_at: u64,
    last_at: u64,
    /// The agent's serial number then. It changes when the host uses a new SVID.
    serial: String,
    /// The newest agent of the same name then. It changes when the host joins again.
    namesake: Option<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Reason {
    Replaced,
    Expired,
    ReturnsPaused,
    UnknownRoot,
}

impl RefusedHosts {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        Self {
            clock,
            hosts: Arc::default(),
            lost: Arc::default(),
        }
    }

    /// Sets the hosts that a restore has lost: the SPIFFE ID of each one's name, by that of its agent.
    pub fn set_lost(&self, names: BTreeMap<String, String>) {
        *lock(&self.lost) = LostHosts::new(names);
    }

    /// Notes a call of an agent that the state does not have.
    pub fn note_unknown(&self, directory: &Directory, path: &str) {
        lock(&self.lost).note(directory, path, self.clock.boottime().as_secs());
    }

    /// Notes a call with an SVID that this cluster signed for the agent, and has replaced since.
    pub fn note_replaced(&self, directory: &Directory, path: &str) {
        self.note(directory, path, Reason::Replaced);
    }

    /// Notes a refused return.
    pub fn note_return(
        &self,
        directory: &Directory,
        path: &str,
        proof: &ReturnProof,
        refusal: Refusal,
    ) {
        if directory.agent(path).is_none() {
            self.note_unknown(directory, path);
            return;
        }
        let reason = match refusal {
            // Anybody can present a certificate that this cluster did not sign.
            Refusal::ReturnKeyUnknown if proof.signed_at.is_some() => Reason::Replaced,
            Refusal::ReturnKeyUnknown if is_absent_since_restore(directory, path) => {
                Reason::UnknownRoot
            }
            Refusal::ReturnTooLate | Refusal::ReturnsOff => Reason::Expired,
            Refusal::ReturnsPaused => Reason::ReturnsPaused,
            _ => return,
        };
        self.note(directory, path, reason);
    }

    fn note(&self, directory: &Directory, path: &str, reason: Reason) {
        let Some(agent) = directory.agent(path).filter(|agent| is_wanted(agent)) else {
            return;
        };
        let now = self.clock.boottime().as_secs();
        let namesake = newest_namesake(directory, agent);
        let mut hosts = lock(&self.hosts);
        let first_at = match hosts.get(&agent.sequence) {
            Some(known) => known.first_at,
            None if hosts.len() < HOSTS_MAX => now,
            None => return,
        };
        let refused = Refused {
            reason,
            first_at,
            last_at: now,
            serial: agent.serial.clone(),
            namesake,
        };
        hosts.insert(agent.sequence, refused);
    }

    pub(super) fn sequences(&self) -> Vec<u64> {
        lock(&self.hosts).keys().copied().collect()
    }

    /// Forgets the hosts that are back or no longer wanted. Returns a subject and a cause for each reason.
    pub(super) fn update(&self, directory: &Directory, latest: &Latest) -> Vec<(String, String)> {
        let now = self.clock.boottime().as_secs();
        let mut by_reason = BTreeMap::<Reason, Vec<u64>>::new();
        lock(&self.hosts).retain(|sequence, refused| {
            let contact = latest.get(sequence);
            let age = now.saturating_sub(refused.last_at);
            let stays = age < KEPT
                && !contact.is_some_and(|contact| is_back(contact, age))
                && directory.agent_by_sequence(*sequence).is_some_and(|agent| {
                    is_wanted(agent)
                        && agent.serial == refused.serial
                        && newest_namesake(directory, agent) <= refused.namesake
                });
            // A healthy agent is refused once if a call overlaps with its renewal.
            let is_absent = contact.is_none_or(|contact| contact.age_seconds > PRESENT_WITHIN);
            if stays && is_absent && now >= refused.first_at + ROUND {
                by_reason.entry(refused.reason).or_default().push(*sequence);
            }
            stays
        });
        let lost = lock(&self.lost).update(directory, now);
        by_reason
            .into_iter()
            .map(|(reason, hosts)| reason.describe(&names(directory, &hosts)))
            .chain(lost)
            .collect()
    }
}

impl Reason {
    fn describe(self, names: &str) -> (String, String) {
        let (subject, why) = match self {
            Self::Replaced => (
                "replaced SVID",
                "present an SVID that was replaced, for example from an older snapshot of their disk",
            ),
            Self::Expired => (
                "expired SVID",
                "were offline for longer than agents.return_within allows",
            ),
            Self::ReturnsPaused => (
                "returns paused",
                "need a new SVID, and returns are paused since a restore",
            ),
            Self::UnknownRoot => (
                "unknown root",
                "have an SVID of a root that the restored backup lacks; add it with `chancery bundle append`",
            ),
        };
        (
            subject.to_owned(),
            format!("hosts are refused because they {why}: {names}"),
        )
    }
}

/// Whether a node has certainly admitted the host since a refusal `age` seconds ago.
fn is_back(contact: &Contact, age: u64) -> bool {
    let margin = if contact.has_stopped {
        STOP_TAKES
    } else {
        STREAM_LINGERS
    };
    age.saturating_sub(contact.age_seconds) > margin
}

fn is_absent_since_restore(directory: &Directory, path: &str) -> bool {
    directory
        .agent(path)
        .is_some_and(|agent| agent.pending.iter().any(|svid| svid.unrecorded().is_some()))
}

/// False if an administrator has banned, locked or removed the host.
fn is_wanted(agent: &Agent) -> bool {
    !agent.is_banned() && !agent.member.as_ref().is_some_and(|member| member.removed)
}

fn newest_namesake(directory: &Directory, agent: &Agent) -> Option<u64> {
    let name = alias_of(directory, &Sight::default(), &agent.path)?;
    directory
        .entries_named(name)
        .take(NAMESAKES_MAX)
        .filter_map(|entry| directory.agent(&entry.parent_path))
        .map(|agent| agent.sequence)
        .max()
}
