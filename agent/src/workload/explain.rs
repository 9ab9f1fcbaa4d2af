//! Explains the identities of a process, for `chancery-agent explain`.
//!
//! It uses only the agent's own entries. A server never sends an agent those of other agents.

use std::sync::Arc;

use chancery_api::chancery::explain::v1::processes_server::Processes;
use chancery_api::chancery::explain::v1::{ExplainProcessRequest, Explanation};
use chancery_base::{environment, folders};
use chancery_explain::{Candidate, Obstacle, Ranking};
use chancery_grpc_service::grpc_service;
use tonic::{Request, Response, Status};

use super::attest::AttestError;
use super::connections::Connection;
use super::workloads::Workloads;
use crate::snapshot::{Identity, Snapshot};

pub(super) struct ProcessesService(pub(super) Arc<Workloads>);

#[grpc_service]
impl Processes for ProcessesService {
    async fn explain_process(
        &self,
        request: Request<ExplainProcessRequest>,
    ) -> Result<Response<Explanation>, Status> {
        let connection = request.extensions().get::<Connection>();
        let caller = connection.and_then(|connection| connection.caller.clone());
        // Every user can connect, and the answer names the entries and selectors of other workloads.
        let caller = caller
            .filter(|caller| folders::is_own(caller.uid()))
            .ok_or_else(|| {
                Status::permission_denied(
                    "only root and the agent's own user may ask; run the command with sudo",
                )
            })?;
        if !caller.is_in_own_pid_namespace() {
            return Err(Status::permission_denied(
                "only processes in the agent's PID namespace may ask; run the command on the host, or in the agent's container",
            ));
        }
        let ExplainProcessRequest { pid, spiffe_id } = request.into_inner();
        let pid = if pid == 0 { caller.pid() } else { pid };
        let (_, attestation) =
            self.0
                .attestors
                .attest_pid(pid)
                .await
                .map_err(|error| match error {
                    AttestError::Ended => Status::not_found(format!(
                        "there is no process {pid} in the agent's PID namespace"
                    )),
                    error => Status::unavailable(format!(
                        "process {pid} cannot be attested, so it has no identity: {error}"
                    )),
                })?;

        let snapshot = self.0.latest.snapshots().borrow().clone();
        let mut ranking = Ranking::new(attestation.selectors.iter().map(ToString::to_string))
            .expecting(spiffe_id);
        if let Some(snapshot) = &snapshot {
            // The entry of a join token names the agent, and matches no process.
            let wanted = snapshot
                .identities
                .values()
                .filter(|i| i.entry.selectors.iter().all(|s| s.kind() != "spiffe_id"));
            wanted.for_each(|identity| ranking.add(candidate(snapshot, identity)));
        }
        let mut explanation = ranking.finish();
        explanation.agent_id = (self.0.agent_id)();
        let conditions = crate::conditions::current(snapshot.as_deref()).into_iter();
        let notes = conditions
            .map(|found| format!("The agent reports: {}. {}", found.cause, found.kind.remedy));
        explanation.notes.extend(notes);
        Ok(Response::new(explanation))
    }
}

fn candidate(snapshot: &Snapshot, identity: &Identity) -> Candidate {
    let entry = &identity.entry;
    Candidate {
        entry_id: entry.id.clone(),
        spiffe_id: entry.spiffe_id.clone(),
        selectors: entry.selectors.iter().map(ToString::to_string).collect(),
        hint: entry.hint.clone(),
        position: entry.position,
        created_at: entry.created_at,
        obstacle: obstacle(snapshot, identity),
    }
}

/// An SVID that is still valid is served, whatever the servers say.
fn obstacle(snapshot: &Snapshot, identity: &Identity) -> Option<(Obstacle, String)> {
    if identity.entry.store_svid {
        return Some((
            Obstacle::Store,
            "its SVID goes to an SVID store, not to processes".to_owned(),
        ));
    }
    if identity.valid_svid(environment::now()).is_some() || !snapshot.is_delayed(identity) {
        return None;
    }
    Some(match &identity.error {
        Some(refusal) => {
            let obstacle = match refusal.is_suspension {
                true => Obstacle::Suspension,
                false => Obstacle::Refusal,
            };
            (
                obstacle,
                format!("the server refuses its SVID: {}", refusal.message),
            )
        }
        None if identity.svid.is_some() => (
            Obstacle::Expiry,
            "its SVID has expired, and no server signs a new one".to_owned(),
        ),
        None => (
            Obstacle::Refusal,
            "no server has signed its SVID".to_owned(),
        ),
    })
}
