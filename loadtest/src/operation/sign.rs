//! Operations that request SVIDs for workloads.

use std::sync::atomic::Ordering::Relaxed;

use chancery_api::spire::api::server::svid::v1 as api;
use chancery_api::spire::api::server::svid::v1::svid_client::SvidClient;
use chancery_base::environment;
use chancery_client::seen;
use tonic::Status;

use super::Context;
use crate::fleet::{AgentConnection, Batch};
use crate::scenario::{Api, Operation};

/// Largest number of SVIDs in one call.
const BATCH: usize = 500;
/// Audience of the JWT-SVIDs.
const AUDIENCE: &str = "chancery-load";

/// Requests X.509-SVIDs for the next workloads of an agent.
pub(super) async fn x509(context: &Context, number: usize) -> (usize, Result<(), Status>) {
    let agent = context.agent(number);
    let batch = context.scenario.batch;
    let first = number / context.fleet.agents.len() * batch;
    let entries = agent
        .entries
        .iter()
        .cycle()
        .skip(first % agent.entries.len())
        .take(batch);
    sign(context, &agent.connection, entries).await
}

/// Requests X.509-SVIDs for these entries, in as few calls as possible.
pub(super) async fn all(
    context: &Context,
    connection: &AgentConnection,
    entries: &[String],
) -> (usize, Result<(), Status>) {
    let mut answer = (connection.node(), Ok(()));
    for entries in entries.chunks(BATCH) {
        answer = sign(context, connection, entries.iter()).await;
        if answer.1.is_err() {
            break;
        }
    }
    answer
}

async fn sign<'a>(
    context: &Context,
    connection: &AgentConnection,
    entries: impl Iterator<Item = &'a String>,
) -> (usize, Result<(), Status>) {
    let batch = match Batch::new(context.scenario.api, &context.fleet.requests, entries) {
        Ok(batch) => batch,
        Err(status) => return (connection.node(), Err(status)),
    };
    let ask = |channel| batch.send(channel, context.scenario.timeout);
    let (node, signed) = connection.call(context.patience(), ask).await;
    if let Ok([first, ..]) = signed.as_deref() {
        note_lifetime(context, environment::now(), first.expires_at);
    }
    (node, signed.map(drop))
}

/// Requests a JWT-SVID for the next workload of an agent.
pub(super) async fn jwt(context: &Context, number: usize) -> (usize, Result<(), Status>) {
    let agent = context.agent(number);
    let entry = number / context.fleet.agents.len() % agent.entries.len();
    let ask = |channel| {
        let mut request = context.request(api::NewJwtsvidRequest {
            entry_id: agent.entries[entry].clone(),
            audience: vec![AUDIENCE.into()],
        });
        if context.scenario.api == Api::Chancery {
            // The fleet's entries keep their identities, so any state that has them is new enough.
            request = seen::with_index(request, 1);
        }
        async move {
            let answer = SvidClient::new(channel).new_jwtsvid(request).await?;
            let svid = answer.into_inner().svid;
            if let (Some(svid), Operation::Jwt) = (&svid, context.scenario.operation) {
                note_lifetime(context, svid.issued_at, svid.expires_at);
            }
            svid.map(drop)
                .ok_or_else(|| Status::internal("the response has no JWT-SVID"))
        }
    };
    agent.connection.call(context.patience(), ask).await
}

fn note_lifetime(context: &Context, issued_at: i64, expires_at: i64) {
    let lifetime = expires_at.saturating_sub(issued_at);
    context.fleet.svid_lifetime_s.fetch_max(lifetime, Relaxed);
}
