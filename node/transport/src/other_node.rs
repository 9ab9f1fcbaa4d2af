//! Sends the calls of SPIRE's agents on to another node.
//!
//! That agent calls all nodes in turn. After any error it closes every connection and backs off, so one
//! sick node of three would fail most polls. But Go's gRPC repeats a call at the next node, unnoticed by
//! the agent, if its stream is reset with `REFUSED_STREAM` (gRFC A6, transparent retries). The
//! connection stays open for the calls that this node can still answer.
//!
//! Go repeats a call only once, so of many concurrent calls some meet this node twice. An agent that does
//! not need this node is therefore sent away: its connection is closed, and new ones are refused for a
//! while. Only that removes a node from the rotation.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use chancery_base::lock;
use chancery_identity::id::SpiffeId;
use http::header::USER_AGENT;
use http::{Request, Response};
use tokio::time::Instant;
use tonic::Status;
use tonic::body::Body;
use tonic::metadata::MetadataValue;

use crate::{Caller, Leaving};

/// Marks an error whose cause is the state of this node.
const MARK: &str = "chancery-try-another-node";
/// Methods that are safe to repeat, below `/spire.api.server.`.
const METHODS: [&str; 7] = [
    "entry.v1.Entry/SyncAuthorizedEntries",
    "entry.v1.Entry/GetAuthorizedEntries",
    "bundle.v1.Bundle/GetBundle",
    "bundle.v1.Bundle/GetFederatedBundle",
    "svid.v1.SVID/BatchNewX509SVID",
    "svid.v1.SVID/BatchNewWITSVID",
    "svid.v1.SVID/NewJWTSVID",
];
/// How long an agent's connections are refused after it was sent away.
const AWAY_FOR: Duration = Duration::from_secs(30);
/// A second refusal within this time is the repetition of the first.
const REPEATED_WITHIN: Duration = Duration::from_secs(2);
/// Most agents that are remembered as sent away.
const AWAY_MAX: usize = 100_000;

/// What a node that refuses a call still does for SPIRE's agents.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Remains {
    /// It may be the last node that signs.
    Signing,
    /// Nothing that no other node does.
    Dispensable,
    /// It is behind a running majority.
    Nothing,
}

/// UNAVAILABLE, for a call that another node can probably answer.
pub fn unavailable(message: String, remains: Remains) -> Status {
    let mut status = Status::unavailable(message);
    let calls = match remains {
        Remains::Signing => "this",
        Remains::Dispensable => "later",
        Remains::Nothing => "all",
    };
    status
        .metadata_mut()
        .insert(MARK, MetadataValue::from_static(calls));
    status
}

/// In the extensions of a response that must not be sent.
#[derive(Clone)]
struct Reset;

/// The response, or the error with which hyper resets its stream.
pub(super) fn respond<B>(response: Response<B>) -> Result<Response<B>, h2::Error> {
    match response.extensions().get() {
        Some(Reset) => Err(h2::Reason::REFUSED_STREAM.into()),
        None => Ok(response),
    }
}

/// The agents that were sent away, and when. Cheap to clone.
#[derive(Clone, Default)]
pub(super) struct SentAway(Arc<Mutex<BTreeMap<SpiffeId, Instant>>>);

impl SentAway {
    pub(super) fn contains(&self, id: &SpiffeId) -> bool {
        let mut agents = lock(&self.0);
        let is_away = agents.get(id).is_some_and(|at| at.elapsed() < AWAY_FOR);
        if !is_away {
            agents.remove(id);
        }
        is_away
    }

    /// Returns when the agent was sent away before.
    fn insert(&self, agent: &SpiffeId) -> Option<Instant> {
        let mut agents = lock(&self.0);
        if agents.len() >= AWAY_MAX {
            agents.clear();
        }
        agents.insert(agent.clone(), Instant::now())
    }

    /// For two sick nodes in a row: the agent's poll fails, and it connects again without this node. If the
    /// repeated call comes back here, the agent has no other node and must keep this one.
    fn insert_unless_repeated(&self, agent: &SpiffeId) {
        if self
            .insert(agent)
            .is_some_and(|at| at.elapsed() < REPEATED_WITHIN)
        {
            lock(&self.0).remove(agent);
        }
    }

    /// Returns the function that the response to `request` must pass. It changes nothing for clients
    /// in other languages, which receive the error's text.
    pub(super) fn follow(
        &self,
        request: &Request<Body>,
    ) -> impl FnOnce(Response<Body>) -> Response<Body> + use<> {
        let client = request.headers().get(USER_AGENT);
        let method = request.uri().path().strip_prefix("/spire.api.server.");
        let is_go = client.is_some_and(|name| name.as_bytes().starts_with(b"grpc-go/"));
        let call = method
            .filter(|_| is_go)
            .and_then(|method| METHODS.into_iter().find(|known| *known == method))
            .and_then(|method| {
                let caller = request.extensions().get::<Caller>()?.clone();
                let leaving = request.extensions().get::<Leaving>()?.clone();
                Some((self.clone(), caller, leaving, method))
            });
        move |mut response| {
            let Some((away, caller, leaving, method)) = call else {
                return response;
            };
            let Some(calls) = response.headers().get(MARK) else {
                return response;
            };
            if let Some(agent) = caller.id().filter(|id| id.is_agent()) {
                // An agent asks for bundles only after a node has sent its entries.
                if calls == "all" || method.ends_with("/GetFederatedBundle") {
                    away.insert(agent);
                    leaving.begin();
                } else if calls == "later" || method.ends_with("/GetBundle") || away.contains(agent)
                {
                    // An agent that was sent away may have lost its other nodes since.
                    away.insert_unless_repeated(agent);
                }
            }
            response.extensions_mut().insert(Reset);
            response
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn insert_unless_repeated_keeps_an_agent_without_another_node() {
        let away = SentAway::default();
        let agent = SpiffeId::parse("spiffe://example.org/spire/agent/a").unwrap();
        away.insert_unless_repeated(&agent);
        away.insert_unless_repeated(&agent);
        assert!(!away.contains(&agent));
        for _ in 0..2 {
            away.insert_unless_repeated(&agent);
            tokio::time::advance(REPEATED_WITHIN).await;
            assert!(away.contains(&agent));
        }
        tokio::time::advance(AWAY_FOR).await;
        assert!(!away.contains(&agent));
    }
}
