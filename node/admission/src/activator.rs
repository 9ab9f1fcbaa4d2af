//! Makes renewed agent SVIDs current after their first use, and records new addresses of agents.
//!
//! This runs in the background: the first uses of 100 ms are written as one command, and are
//! dropped if there is no leader. A lost activation does no harm: the agent can use a pending SVID,
//! and its next call queues the activation again. A lost address is recorded at the next renewal.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use chancery_identity::id::SpiffeId;
use chancery_raft_store::Directory;
use chancery_raft_store::command::{ActivateAgents, Activation, Command};
use tokio::sync::mpsc;

use chancery_cluster::state_handle::StateHandle;

/// First uses in the queue.
const QUEUE_MAX: usize = 4096;
/// Activations in one command.
const BATCH_MAX: usize = 1024;
/// Time for which first uses are collected into one command.
const WINDOW: Duration = Duration::from_millis(100);

/// The queue of first uses. Cheap to clone; the task ends when the last clone is dropped.
#[derive(Clone)]
pub(super) struct Activator {
    queue: mpsc::Sender<Activation>,
}

impl Activator {
    /// Starts the task on the current runtime.
    pub(super) fn start(state: StateHandle) -> Self {
        let (queue, queued) = mpsc::channel(QUEUE_MAX);
        tokio::spawn(run(state, queued));
        Self { queue }
    }

    /// Queues the activation of the agent's pending SVID with this decimal serial number, and the address
    /// of the call if the record has another. Never waits: if the queue is full, a later call tries again.
    pub(super) fn activate(
        &self,
        directory: &Directory,
        agent: &SpiffeId,
        serial: Option<String>,
        address: Option<IpAddr>,
    ) {
        let address = address
            .filter(|_| directory.cluster().is_upgraded())
            .map(|address| address.to_canonical().to_string())
            .filter(|address| {
                let record = directory.agent(agent.path());
                record.is_some_and(|record| record.address != *address)
            });
        if serial.is_some() || address.is_some() {
            let _ = self.queue.try_send(Activation {
                path: agent.path().to_owned(),
                serial: serial.unwrap_or_default(),
                address: address.unwrap_or_default(),
            });
        }
    }
}

async fn run(state: StateHandle, mut queued: mpsc::Receiver<Activation>) {
    while let Some(first) = queued.recv().await {
        let batch = collect(first, &mut queued).await;
        if state.consensus().leadership().leader.is_none() {
            continue;
        }
        let activations = still_needed(&state.local(), batch);
        if activations.is_empty() {
            continue;
        }
        let command = Command::ActivateAgents(ActivateAgents { activations });
        if let Err(error) = state.propose(command).await {
            tracing::debug!(%error, "renewed agent SVIDs were not activated; the next calls of the agents retry");
        }
    }
}

/// `first` and what arrives within [`WINDOW`], without duplicates.
async fn collect(
    first: Activation,
    queued: &mut mpsc::Receiver<Activation>,
) -> BTreeSet<Activation> {
    let mut batch = BTreeSet::from([first]);
    // What is queued already belongs to this batch even if the machine is slow.
    while batch.len() < BATCH_MAX
        && let Ok(next) = queued.try_recv()
    {
        batch.insert(next);
    }
    let window = async {
        while batch.len() < BATCH_MAX {
            let Some(next) = queued.recv().await else {
                return;
            };
            batch.insert(next);
        }
    };
    // A timeout is the normal end.
    let _ = tokio::time::timeout(WINDOW, window).await;
    batch
}

/// Drops what another call or node has recorded already.
fn still_needed(directory: &Directory, batch: BTreeSet<Activation>) -> Vec<Activation> {
    let is_needed = |a: &Activation| {
        directory.agent(&a.path).is_some_and(|agent| {
            let has_moved = !a.address.is_empty() && a.address != agent.address;
            has_moved || agent.pending.iter().any(|p| p.serial == a.serial)
        })
    };
    batch.into_iter().filter(is_needed).collect()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use chancery_raft_store::model::{Agent, PendingSvid};
    use chancery_raft_store::view::Table;
    use prost::Message;

    use super::*;

    fn activation(path: &str, serial: &str) -> Activation {
        Activation {
            path: path.into(),
            serial: serial.into(),
            address: String::new(),
        }
    }

    #[tokio::test]
    async fn collect_repeated_uses_are_batched_once() {
        let (queue, mut queued) = mpsc::channel(16);
        for serial in ["2", "1", "2"] {
            queue.send(activation("/a", serial)).await.unwrap();
        }
        // The queue stays open, so the timeout ends the batch.
        let batch = collect(activation("/a", "1"), &mut queued).await;
        assert_eq!(
            batch,
            BTreeSet::from([activation("/a", "1"), activation("/a", "2")])
        );
        drop(queue);
        assert_eq!(collect(activation("/a", "3"), &mut queued).await.len(), 1);
    }

    #[tokio::test]
    async fn collect_full_batch_leaves_rest_in_queue() {
        let (queue, mut queued) = mpsc::channel(BATCH_MAX + 1);
        for serial in 0..=BATCH_MAX {
            queue
                .send(activation("/a", &serial.to_string()))
                .await
                .unwrap();
        }
        let batch = collect(activation("/b", "1"), &mut queued).await;
        assert_eq!(batch.len(), BATCH_MAX);
        assert!(queued.try_recv().is_ok());
    }

    #[tokio::test]
    async fn activate_full_queue_does_not_wait() {
        let (queue, _uses) = mpsc::channel(1);
        let activator = Activator { queue };
        let agent = SpiffeId::parse("spiffe://example.org/spire/agent/a").unwrap();
        for _ in 0..3 {
            activator.activate(&Directory::default(), &agent, Some("1".into()), None);
        }
    }

    #[test]
    fn still_needed_drops_current_and_unknown_serials() {
        let agent = Agent {
            path: "/a".into(),
            serial: "1".into(),
            pending: vec![PendingSvid {
                return_key: Vec::new(),
                serial: "2".into(),
                expires_at: 0,
                has_called: false,
            }],
            ..Agent::default()
        };
        let mut directory = Directory::default();
        let row = Table::Agents.key(b"/a");
        directory
            .absorb_row(&row, Some(&agent.encode_to_vec()))
            .unwrap();
        let batch = BTreeSet::from([
            activation("/a", "1"),
            activation("/a", "2"),
            activation("/a", "3"),
            activation("/b", "2"),
        ]);
        assert_eq!(still_needed(&directory, batch), [activation("/a", "2")]);
    }
}
