//! While this node has no quorum: looks for evidence that no majority runs elsewhere.
//!
//! A silent voter proves nothing, because this node may be the one that is cut off.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::time::Duration;

use futures::future::join_all;
use openraft::async_runtime::WatchReceiver as _;
use tokio::net::{TcpStream, lookup_host};
use tokio::sync::watch;

use crate::barrier::Barriers;
use crate::status::Members;

/// Time limit for finding a port closed.
const PROBE_LIMIT: Duration = Duration::from_secs(1);
/// Pause between two rounds of probes.
const PAUSE: Duration = Duration::from_millis(250);
/// A result counts for this long after its round began: until the next one ends.
const VALID_FOR: Duration = Duration::from_millis(2_500);
/// A member whose state was confirmed within this time has a quorum.
const CONFIRMED_MS: u64 = 1_500;
/// Closed ports count only if this node had a quorum or evidence within this time. Otherwise the stopped
/// voters may have made many changes without it. The time covers a server that stops gracefully.
const DOUBT_MAX: Duration = Duration::from_secs(10);

/// The boot time at which a round began, and why newer state may be served elsewhere.
type Finding = (Duration, Option<String>);

/// The latest result. Cheap to clone.
#[derive(Clone)]
pub(super) struct Evidence(watch::Receiver<Option<Finding>>);

impl Evidence {
    /// Starts the probes on the current runtime.
    pub(super) fn start(members: Members, barriers: Barriers) -> Self {
        let (findings, latest) = watch::channel(None);
        tokio::spawn(async move {
            let consensus = &members.consensus;
            let mut had_evidence_at = None;
            while !findings.is_closed() {
                consensus.inner.quorum_loss.known().await;
                let began = consensus.clock().boottime();
                let trusts_ports = barriers.age().is_some_and(|age| age < DOUBT_MAX)
                    || had_evidence_at.is_some_and(|at| began < at + DOUBT_MAX);
                let doubt = probe(&members, trusts_ports).await;
                if doubt.is_none() {
                    had_evidence_at = Some(began);
                }
                findings.send_replace(Some((began, doubt)));
                tokio::time::sleep(PAUSE).await;
            }
        });
        Self(latest)
    }

    /// Why other nodes may serve newer state at the boot time `now`; `None` if they cannot.
    pub(super) async fn doubt(&self, now: Duration) -> Option<String> {
        let mut latest = self.0.clone();
        let valid =
            latest.wait_for(|found| matches!(found, Some((at, _)) if *at + VALID_FOR > now));
        match tokio::time::timeout(VALID_FOR, valid).await {
            Ok(Ok(found)) => found.clone()?.1,
            _ => Some("it has not checked the other voters yet".into()),
        }
    }
}

async fn probe(members: &Members, trusts_ports: bool) -> Option<String> {
    let consensus = &members.consensus;
    let found = members.others().into_iter().map(async |id| {
        let (seen, is_stopped) = futures::join!(members.ask(id, false), is_stopped(members, id));
        (id, seen.map(|seen| seen.status), is_stopped)
    });
    let mut outside = BTreeSet::from([consensus.me()]);
    let mut stopped = BTreeSet::new();
    for (id, status, is_stopped) in join_all(found).await {
        // Of several survivors, only those with the newest state answer.
        let applied = consensus.registry().applied_index();
        if let Some(other) = status.as_ref().filter(|other| other.not_ready.is_empty())
            && (other.applied_index > applied
                || other.freshness_ms.is_some_and(|ms| ms < CONFIRMED_MS))
        {
            return Some(format!("node {id} has newer state"));
        }
        match status {
            Some(status) => outside.extend(status.has_no_quorum.then_some(id)),
            None => stopped.extend(is_stopped.then_some(id)),
        }
    }
    let metrics = consensus.inner.raft.server_metrics();
    let membership = metrics.borrow_watched().membership_config.clone();
    let voters = membership.membership().get_joint_config();
    if let Some(others) = possible_majority(voters, &(&outside | &stopped)) {
        return Some(format!("nodes {others:?} may be running as a majority"));
    }
    let others = possible_majority(voters, &outside).filter(|_| !trusts_ports)?;
    Some(format!(
        "nodes {others:?} may have made changes without it before they stopped"
    ))
}

/// Voters that can be a majority without those `outside`. During a change of voters there are two sets,
/// and either may be in force by now.
fn possible_majority(sets: &[BTreeSet<u64>], outside: &BTreeSet<u64>) -> Option<Vec<u64>> {
    sets.iter().find_map(|voters| {
        let rest = Vec::from_iter(voters - outside);
        (2 * rest.len() > voters.len()).then_some(rest)
    })
}

/// Both ports must be closed: a firewall between the nodes often rejects only the peer port.
async fn is_stopped(members: &Members, id: u64) -> bool {
    let registry = members.consensus.registry();
    let api = registry.read().member(id).map(|m| m.api_address.clone());
    let (Some((peer, _)), Some(api)) = (members.pins.find(id), api) else {
        return false;
    };
    let both = async { is_closed(&peer).await && is_closed(&api).await };
    tokio::time::timeout(PROBE_LIMIT, both).await == Ok(true)
}

/// Whether an address of this name refuses connections, and the others cannot be used from this host,
/// as IPv6 addresses often cannot.
async fn is_closed(address: &str) -> bool {
    let mut is_refused = false;
    for socket in lookup_host(address).await.into_iter().flatten() {
        match TcpStream::connect(socket).await.map_err(|e| e.kind()) {
            Err(ErrorKind::ConnectionRefused) => is_refused = true,
            Err(ErrorKind::AddrNotAvailable | ErrorKind::NetworkUnreachable)
                if socket.is_ipv6() => {}
            _ => return false,
        }
    }
    is_refused
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn possible_majority_needs_more_than_half_of_any_set() {
        let set = |ids: &[u64]| ids.iter().copied().collect::<BTreeSet<_>>();
        let (three, four, five) = (set(&[1, 2, 3]), set(&[1, 2, 3, 4]), set(&[1, 2, 3, 4, 5]));
        for (sets, outside, expected) in [
            (vec![three.clone()], set(&[1]), Some(vec![2, 3])),
            (vec![three.clone()], set(&[1, 3]), None),
            // A learner does not count.
            (vec![three.clone()], set(&[9, 3]), Some(vec![1, 2])),
            (vec![four], set(&[1, 2]), None),
            (vec![five.clone()], set(&[1, 2, 3]), None),
            (vec![three, five], set(&[1, 2]), Some(vec![3, 4, 5])),
        ] {
            assert_eq!(possible_majority(&sets, &outside), expected, "{outside:?}");
        }
    }

    #[tokio::test]
    async fn is_closed_only_when_the_connection_is_refused() {
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = socket.local_addr().unwrap().to_string();
        assert!(is_closed(&address).await);
        let _listener = socket.listen(1).unwrap();
        assert!(!is_closed(&address).await);
        assert!(!is_closed("").await);
    }
}
