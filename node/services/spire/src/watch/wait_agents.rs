//! Waits until agents have received new entries, whichever nodes they watch.
//!
//! A caller that creates entries requests this by the metadata `chancery-wait-agents`, a duration
//! such as `5s`. The response has these headers:
//!
//! | metadata | meaning |
//! | --- | --- |
//! | `chancery-agents-watching` | agents that are authorized for one of the entries and watch a node |
//! | `chancery-agents-have` | agents among them that have the entries, and the SVIDs if they fetch them in advance |
//!
//! Stock agents do not watch; they receive the entries at their next sync and are not counted.

use std::collections::BTreeSet;
use std::time::Duration;

use chancery_api::chancery::peer::v1 as wire;
use chancery_api::chancery::peer::v1::agents_server::Agents;
use chancery_base::duration::parse_duration;
use chancery_cluster::server::PeerServer;
use chancery_cluster::state_handle::StateHandle;
use chancery_grpc_service::grpc_service;
use chancery_issuance::ledger::Ledger;
use tonic::metadata::MetadataMap;
use tonic::{Request, Response, Status};

use super::watchers::Watches;

const WAIT: &str = "chancery-wait-agents";
const WATCHING: &str = "chancery-agents-watching";
const HAVE: &str = "chancery-agents-have";
const WAIT_MAX: Duration = Duration::from_secs(60);
/// Time for the response of a member in addition to its wait.
const NETWORK_TIME: Duration = Duration::from_secs(1);
/// Only members that were seen within this time are called.
const SEEN_WITHIN: Duration = Duration::from_secs(2);
/// Entries in one request to a member.
const ENTRIES_MAX: usize = 1_000;

/// How long the caller wants to wait; `None` if it does not.
///
/// # Errors
/// `InvalidArgument` if the value is not a duration.
pub(crate) fn requested_wait(metadata: &MetadataMap) -> Result<Option<Duration>, Status> {
    let Some(value) = metadata.get(WAIT) else {
        return Ok(None);
    };
    let invalid = |why: String| Status::invalid_argument(format!("{WAIT} {why}"));
    let text = value
        .to_str()
        .map_err(|_| invalid("is not ASCII text".into()))?;
    let wait = parse_duration(text).map_err(|error| invalid(error.to_string()))?;
    Ok(Some(wait.min(WAIT_MAX)))
}

/// Waits at most `limit` for the agents that are authorized for these entries, which this node has
/// applied, and adds the counts to the response.
pub(crate) async fn wait_for_agents<T>(
    state: &StateHandle,
    watches: &Watches,
    ids: Vec<String>,
    limit: Duration,
    mut response: Response<T>,
) -> Response<T> {
    let request = wire::ReachRequest {
        entry_ids: ids.into_iter().take(ENTRIES_MAX).collect(),
        ..wire::ReachRequest::default()
    };
    let answers = ask_members(state, watches, request, limit).await;
    let sum = |count: fn(&wire::ReachResponse) -> u32| {
        answers.iter().map(count).fold(0, u32::saturating_add)
    };
    let metadata = response.metadata_mut();
    metadata.insert(WATCHING, sum(|answer| answer.watching).into());
    metadata.insert(HAVE, sum(|answer| answer.have).into());
    response
}

/// Waits at most `limit` for the agents of the SPIFFE IDs with these paths. Returns the insertion sequences of those
/// that serve the current versions of their entries.
pub async fn agents_with_ids(
    state: &StateHandle,
    watches: &Watches,
    paths: &[String],
    limit: Duration,
) -> BTreeSet<u64> {
    let request = wire::ReachRequest {
        spiffe_paths: paths.iter().take(ENTRIES_MAX).cloned().collect(),
        ..wire::ReachRequest::default()
    };
    let answers = ask_members(state, watches, request, limit).await;
    answers
        .into_iter()
        .flat_map(|answer| answer.agents)
        .collect()
}

async fn ask_members(
    state: &StateHandle,
    watches: &Watches,
    mut request: wire::ReachRequest,
    limit: Duration,
) -> Vec<wire::ReachResponse> {
    let consensus = state.consensus();
    request.feed_index = state.registry().applied_index();
    request.wait_ms = u32::try_from(limit.as_millis()).unwrap_or(u32::MAX);
    // No agent can watch a member that is down.
    let mut members = state.members().seen_within(SEEN_WITHIN);
    members.retain(|id| *id != consensus.me());
    let others = members
        .into_iter()
        .map(|id| consensus.reach(id, request.clone(), limit + NETWORK_TIME));
    let here = watches.wait_for_entries(&request, limit);
    let (here, mut all) = futures::future::join(here, futures::future::join_all(others)).await;
    all.push(here);
    all
}

/// Answers other members about the agents of this node.
pub struct AgentsKnown {
    peers: PeerServer,
    watches: Watches,
    ledger: Ledger,
}

impl AgentsKnown {
    /// `peers` checks that a caller is a member.
    pub fn new(peers: PeerServer, watches: Watches, ledger: Ledger) -> Self {
        Self {
            peers,
            watches,
            ledger,
        }
    }
}

#[grpc_service]
impl Agents for AgentsKnown {
    async fn reach(
        &self,
        request: Request<wire::ReachRequest>,
    ) -> Result<Response<wire::ReachResponse>, Status> {
        let target = request.get_ref().target.as_ref();
        self.peers.check(&request, target)?;
        let request = request.into_inner();
        let count = request.entry_ids.len() + request.spiffe_paths.len();
        if count > ENTRIES_MAX {
            return Err(Status::invalid_argument(format!(
                "{count} entry IDs and paths; at most {ENTRIES_MAX} are allowed"
            )));
        }
        let limit = Duration::from_millis(request.wait_ms.into()).min(WAIT_MAX);
        Ok(Response::new(
            self.watches.wait_for_entries(&request, limit).await,
        ))
    }

    async fn holders(
        &self,
        request: Request<wire::HoldersRequest>,
    ) -> Result<Response<wire::HoldersResponse>, Status> {
        let target = request.get_ref().target.as_ref();
        self.peers.check(&request, target)?;
        let holders = self.ledger.holders_here(request.get_ref()).await?;
        Ok(Response::new(holders))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn requested_wait_parses_duration_and_limits_it() {
        let parse = |text: &str| {
            let mut metadata = MetadataMap::new();
            metadata.insert(WAIT, text.parse().unwrap());
            requested_wait(&metadata)
        };
        assert_eq!(parse("5s").unwrap(), Some(Duration::from_secs(5)));
        assert_eq!(parse("9h").unwrap(), Some(WAIT_MAX));
        let status = parse("soon").unwrap_err();
        assert!(status.message().starts_with(WAIT), "{status}");
        assert_eq!(requested_wait(&MetadataMap::new()).unwrap(), None);
    }
}
