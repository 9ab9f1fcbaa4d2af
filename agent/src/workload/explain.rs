//! Explains the identities of a process, for `chancery-agent explain`.
//!
//! It uses only the agent's own entries. A server never sends an agent those of other agents.

use std::sync::Arc;

use chancery_api::chancery::explain::v1::processes_server::Processes;
use chancery_api::chancery::explain::v1::{ExplainProcessRequest, Explanation};
use chancery_base::environment;
use chancery_explain::{Candidate, Obstacle, Ranking};
use chancery_grpc_service::grpc_service;
use tonic::{Request, Response, Status};

use super::attest::{AttestError, Caller};
use super::conditions::is_operator;
use super::connections::Connection;
use super::workloads::{Workloads, attestation_failed};
use crate::snapshot::{Identity, Snapshot};

const ONLY_MATCHING: &str = "An entry applies if its parent is this agent and the process has all its selectors. \
    Only root on the host sees the entries that do not apply.";

pub(super) struct ProcessesService(pub(super) Arc<Workloads>);

#[grpc_service]
impl Processes for ProcessesService {
    async fn explain_process(
        &self,
        request: Request<ExplainProcessRequest>,
    ) -> Result<Response<Explanation>, Status> {
        let is_operator = is_operator(&request);
        let connection = request.extensions().get::<Connection>();
        let caller = connection.and_then(|connection| connection.caller.clone());
        let caller = caller.ok_or_else(attestation_failed)?;
        let ExplainProcessRequest { pid, spiffe_id } = request.into_inner();
        let process = match pid {
            0 => caller,
            _ if is_operator => {
                Arc::new(Caller::with_pid(pid).map_err(|error| not_attested(pid, &error))?)
            }
            _ => Arc::new(own_process(&caller, pid)?),
        };
        let attestors = &self.0.attestors;
        let attestation = attestors.attest(&process, |known| known.missing.clone());
        let attestation = attestation.await;
        let attestation = attestation.map_err(|error| not_attested(process.pid(), &error))?;

        let index = self.0.latest.get();
        let mut ranking = Ranking::new(attestation.selectors.iter().map(ToString::to_string))
            .expecting(spiffe_id);
        if let Some(index) = &index {
            let identities: Vec<&Identity> = match is_operator {
                // The entry of a join token names the agent, and matches no process.
                true => index
                    .snapshot
                    .identities
                    .values()
                    .filter(|i| i.entry.selectors.iter().all(|s| s.kind() != "spiffe_id"))
                    .collect(),
                // An entry that nearly matches is another workload's.
                false => index.all_matching(&attestation.selectors),
            };
            for identity in identities {
                ranking.add(candidate(&index.snapshot, identity));
            }
        }
        let mut explanation = ranking.finish();
        explanation.agent_id = (self.0.agent_id)();
        let notes = &mut explanation.notes;
        if !attestation.missing.is_empty() {
            notes.push(format!(
                "The agent cannot read these selectors of the process now: {}.",
                attestation.missing.join(", ")
            ));
        }
        let snapshot = index.as_ref().map(|index| &*index.snapshot);
        for found in crate::conditions::current(snapshot) {
            // Causes name servers and the entries of other workloads.
            let what: &str = match is_operator {
                true => &found.cause,
                false => found.kind.meaning.trim_end_matches('.'),
            };
            notes.push(format!("The agent reports: {what}. {}", found.kind.remedy));
        }
        notes.dedup();
        if !is_operator {
            notes.push(ONLY_MATCHING.to_owned());
        }
        Ok(Response::new(explanation))
    }
}

/// A process of the caller's user. The error is the same whether another user's process exists or not.
fn own_process(caller: &Caller, pid: i32) -> Result<Caller, Status> {
    let process = Caller::with_pid(pid).ok();
    process.filter(|process| process.has_user_of(caller)).ok_or_else(|| {
        Status::permission_denied(format!(
            "process {pid} is not yours, or it or this command is outside the agent's PID namespace; run the command \
             without -pid where the workload runs, or with sudo on the host or in the agent's container"
        ))
    })
}

fn not_attested(pid: i32, error: &AttestError) -> Status {
    match error {
        AttestError::Ended => Status::not_found(format!(
            "there is no process {pid} in the agent's PID namespace"
        )),
        error => Status::unavailable(format!(
            "process {pid} cannot be attested, so it has no identity: {error}"
        )),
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
