//! The conditions `hosts_refused`, `hosts_share_name`, `hosts_silent`, `hosts_unhealthy`, `hosts_vanished`,
//! `host_key_copied` and `agents_too_old`.
//!
//! A host may call any node, so each node asks all members for their contacts before it reports one
//! as refused, silent or vanished.

mod copies;
mod lost;
mod refused;
mod shared_names;
pub(crate) mod silent;
pub(crate) mod too_old;
mod unhealthy;
mod vanished;

use std::collections::BTreeMap;
use std::time::Duration;

use chancery_api::chancery::inspect::v1::{Contact, GetOwnReportRequest};
use chancery_api::chancery::watch::v1::StopReason;
use chancery_base::environment;
use chancery_cluster::state_handle::StateHandle;
use chancery_conditions::catalogue::server::{
    HOST_KEY_COPIED, HOSTS_REFUSED, HOSTS_SHARE_NAME, HOSTS_VANISHED,
};
use chancery_department::sight::Sight;
use chancery_raft_store::Directory;
use chancery_raft_store::model::Agent;

pub(crate) use self::copies::CopiedHosts;
pub use self::refused::RefusedHosts;
pub(crate) use self::unhealthy::UnhealthyHosts;
use self::vanished::Fleet;
use crate::host_names::host_name;
use crate::{HolderNames, Reports};

/// Seconds between two rounds.
const ROUND: u64 = 5;
/// A host is present if it has called within this many seconds. SPIRE's agent calls every 5 s.
const PRESENT_WITHIN: u64 = 10;
/// Seconds by which the end of an agent's stream at one node may follow its notice to another.
const STOP_TAKES: u64 = 2;
/// Most names in a cause.
const NAMED_MAX: usize = 5;

/// The node attestors of cloud instances.
const CLOUDS: [&str; 4] = ["aws_iid", "azure_imds", "azure_msi", "gcp_iit"];

/// The latest contact with any member, by the sequence of the agent.
type Latest = BTreeMap<u64, Contact>;

/// Never returns.
pub(crate) async fn watch(state: &StateHandle, reports: &Reports) {
    let refused = reports.contacts().refused();
    let (mut fleet, mut shared_names) = (Fleet::default(), shared_names::SharedNames::default());
    let mut ticks = environment::ticks(&**state.consensus().clock(), Duration::from_secs(ROUND));
    loop {
        ticks.tick().await;
        let now = state.consensus().clock().boottime().as_secs();
        reports.contacts().unhealthy().report(&state.local(), now);
        let copied = reports.contacts().copies().update(&state.local(), now);
        HOST_KEY_COPIED.replace(copied);
        HOSTS_SHARE_NAME.set("", shared_names.update(state).await);
        // Without a quorum agents have no streams, and this node may be the one that is cut off.
        if state.consensus().confirmed_leader().is_none() {
            continue;
        }
        let mut sequences = fleet.next_round(&state.local());
        sequences.extend(refused.sequences());
        let Some(latest) = latest_contacts(state, reports, sequences).await else {
            continue;
        };
        let directory = state.local();
        HOSTS_REFUSED.replace(refused.update(&directory, &latest));
        HOSTS_VANISHED.set("", fleet.update(&directory, &latest));
    }
}

/// `None` if a member that runs has not reported: the hosts may be connected to it.
async fn latest_contacts(
    state: &StateHandle,
    reports: &Reports,
    host_sequences: Vec<u64>,
) -> Option<Latest> {
    let mut latest = Latest::new();
    if host_sequences.is_empty() {
        return Some(latest);
    }
    let request = GetOwnReportRequest {
        host_sequences,
        ..GetOwnReportRequest::default()
    };
    let mut reports = reports.of_members(&request).await;
    reports.retain(|report| report.hosts.len() == request.host_sequences.len());
    if reports.len() < state.members().answering().len() {
        return None;
    }
    let order = |contact: &Contact| {
        let delay = if contact.has_stopped {
            0
        } else {
            STOP_TAKES + 1
        };
        (
            !contact.is_connected,
            contact.age_seconds.saturating_add(delay),
        )
    };
    for report in reports {
        for (sequence, host) in request.host_sequences.iter().zip(report.hosts) {
            let Some(contact) = host.contact else {
                continue;
            };
            let known = latest.entry(*sequence).or_insert(contact);
            *known = std::cmp::min_by_key(*known, contact, order);
        }
    }
    Some(latest)
}

/// Whether the agent of a cloud instance has stopped without knowing why. Autoscalers end such instances all day, so
/// `hosts_silent` leaves them out, and `hosts_vanished` reports if most of them stop together.
fn may_be_scaled_in(agent: &Agent, contact: &Contact) -> bool {
    contact.has_stopped
        && contact.stop_reason() == StopReason::Unspecified
        && CLOUDS.contains(&agent.attestation_type.as_str())
}

/// The names of the first agents, and the number of the others.
fn names(directory: &Directory, sequences: &[u64]) -> String {
    let holders = HolderNames::new(directory);
    let named: Vec<_> = sequences
        .iter()
        .take(NAMED_MAX)
        .filter_map(|sequence| directory.agent_by_sequence(*sequence))
        .map(|agent| holders.of(&agent.path))
        .collect();
    match sequences.len() - named.len() {
        0 => named.join(", "),
        more => format!("{} and {more} more", named.join(", ")),
    }
}

/// Some of `count` hosts, by their names in `host list`.
struct Named {
    first: String,
    /// The first ones, and the number of the others.
    all: String,
}

impl Named {
    /// `None` if there is no host.
    fn of(
        directory: &Directory,
        sequences: impl Iterator<Item = u64>,
        count: usize,
    ) -> Option<Self> {
        let names: Vec<_> = sequences
            .take(NAMED_MAX)
            .filter_map(|sequence| directory.agent_by_sequence(sequence))
            .map(|agent| host_name(directory, &Sight::default(), &agent.path))
            .collect();
        Some(Self {
            first: names.first()?.clone(),
            all: match count.saturating_sub(names.len()) {
                0 => names.join(", "),
                more => format!("{} and {more} more", names.join(", ")),
            },
        })
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod testing {
    use chancery_raft_store::view::Table;
    use prost::Message as _;

    use super::*;

    /// A state with these agents. Each gets a serial number, and a path that ends with its sequence.
    pub(super) fn directory_of(agents: impl IntoIterator<Item = Agent>) -> Directory {
        let mut directory = Directory::default();
        for agent in agents {
            let agent = Agent {
                path: format!("/spire/agent/{}", agent.sequence),
                serial: "1".into(),
                ..agent
            };
            let key = Table::Agents.key(agent.path.as_bytes());
            directory
                .absorb_row(&key, Some(&agent.encode_to_vec()))
                .unwrap();
        }
        directory
    }
}
