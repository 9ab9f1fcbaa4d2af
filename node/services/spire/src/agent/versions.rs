//! Records agent versions in the background.
//!
//! An agent reports its version when it starts. An unchanged version is not written, and the call
//! never waits for the write. A report is dropped if the queue is full or there is no quorum; the
//! agent sends it again after its next start.

use chancery_raft_store::command::{Command, SetAgentVersion};
use futures::StreamExt;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use chancery_cluster::state_handle::StateHandle;

/// Longest version, in bytes. SPIRE's message says characters, but it counts bytes.
pub(super) const VERSION_BYTES_MAX: usize = 255;
/// Reports in the queue: enough for a large fleet that is upgraded at once.
const QUEUE_MAX: usize = 131_072;
/// Reports that are written at the same time.
const WRITES_MAX: usize = 32;

/// The queue of reports. Cheap to clone; the task ends when the last clone is dropped.
#[derive(Clone)]
pub(crate) struct AgentVersions {
    state: StateHandle,
    queue: mpsc::Sender<SetAgentVersion>,
}

impl AgentVersions {
    /// Starts the task on the current runtime.
    pub(crate) fn start(state: StateHandle) -> Self {
        let (queue, reports) = mpsc::channel(QUEUE_MAX);
        tokio::spawn(record(state.clone(), reports));
        Self { state, queue }
    }

    /// Queues the report of an agent. Never waits.
    pub(super) fn report(&self, path: String, version: String) {
        let report = SetAgentVersion { path, version };
        if is_new(&self.state, &report) && self.queue.try_send(report).is_err() {
            tracing::debug!("too many agents report their version; one report was dropped");
        }
    }
}

async fn record(state: StateHandle, reports: mpsc::Receiver<SetAgentVersion>) {
    let state = &state;
    ReceiverStream::new(reports)
        .for_each_concurrent(WRITES_MAX, |report| async move {
            // Without a leader the write would block the queue. The version may have been recorded
            // since.
            if state.consensus().leadership().leader.is_none() || !is_new(state, &report) {
                return;
            }
            let id = format!(
                "spiffe://{}{}",
                state.local().cluster().trust_domain,
                report.path
            );
            let version = report.version.clone();
            match state.propose(Command::SetAgentVersion(report)).await {
                Ok(_) => chancery_audit::events::agent_version(&id, &version),
                Err(error) => tracing::debug!(%error, "an agent's version was not recorded"),
            }
        })
        .await;
}

fn is_new(state: &StateHandle, report: &SetAgentVersion) -> bool {
    let directory = state.local();
    directory
        .agent(&report.path)
        .is_some_and(|agent| agent.agent_version != report.version)
}
