//! Operations of a swarm's minter.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use chancery_api::chancery::swarm::v1::minter_client::MinterClient;
use chancery_api::chancery::swarm::v1::{Identity, Kind, MintRequest, RevokeRequest};
use tonic::Status;

use super::Context;
use super::verify::Verifier;
use crate::fleet::Swarm;

/// Each connection verifies one credential in so many, which keeps the cost of the client low.
const SAMPLE: usize = 1000;

/// Mints identities with one kind of credential.
pub struct Mint {
    kind: Kind,
    verifier: Verifier,
    verified: AtomicU64,
}

impl Mint {
    /// Fetches the keys that verify the credentials.
    pub(super) async fn prepare(context: &Context, kind: Kind) -> Result<Self, Status> {
        let (target, name) = (&context.fleet.target, &swarm(context)?.name);
        Ok(Self {
            kind,
            verifier: Verifier::fetch(target, name, kind, context.scenario.timeout).await?,
            verified: AtomicU64::new(0),
        })
    }

    /// Number of credentials that passed verification.
    pub(super) fn verified(&self) -> u64 {
        self.verified.load(Relaxed)
    }

    /// Sends the call with this number.
    pub(super) async fn perform(
        &self,
        context: &Context,
        number: usize,
    ) -> (usize, Result<(), Status>) {
        let swarm = match swarm(context) {
            Ok(swarm) => swarm,
            Err(status) => return (0, Err(status)),
        };
        let batch = context.scenario.batch;
        let request = || swarm.request("mint", self.kind, number, batch);
        let (node, minted) = mint(context, number, request).await;
        let checked = minted.and_then(|identities| {
            let round = number / context.fleet.agents.len();
            if round.is_multiple_of(SAMPLE.div_ceil(batch)) {
                let at = number % batch;
                let key = swarm.key(number, batch, at);
                self.verifier.verify(&identities[at], key)?;
                self.verified.fetch_add(1, Relaxed);
            }
            Ok(())
        });
        (node, checked)
    }
}

/// Mints `count` identities to revoke, and returns their SPIFFE IDs.
pub(super) async fn revocable(context: &Context, count: usize) -> Result<Vec<String>, Status> {
    let swarm = swarm(context)?;
    let mut ids = Vec::with_capacity(count);
    for (number, first) in (0..count).step_by(swarm.batch_max()).enumerate() {
        let batch = swarm.batch_max().min(count - first);
        let request = || swarm.request("revoke", Kind::X509, number, batch);
        let timeout = context.scenario.timeout;
        let minted = tokio::time::timeout(timeout, mint(context, number, request)).await;
        let silent = |_| Status::deadline_exceeded(format!("no answer within {timeout:?}"));
        let identities = minted.map_err(silent)?.1?;
        ids.extend(identities.into_iter().map(|identity| identity.spiffe_id));
    }
    Ok(ids)
}

/// Revokes the identity with this number.
pub(super) async fn revoke(
    context: &Context,
    ids: &[String],
    number: usize,
) -> (usize, Result<(), Status>) {
    let ask = |channel| async move {
        let request = context.request(RevokeRequest {
            swarm: swarm(context)?.name.clone(),
            agent: ids[number].clone(),
            reason: "load test".into(),
            ..RevokeRequest::default()
        });
        let answer = MinterClient::new(channel).revoke(request).await?;
        match answer.into_inner().revocation {
            Some(revocation) if revocation.id == ids[number] => Ok(()),
            _ => Err(Status::internal(
                "the response has no revocation of the identity",
            )),
        }
    };
    let connection = &context.agent(number).connection;
    connection.call(context.patience(), ask).await
}

/// Sends a mint call. The result has one identity for each key.
async fn mint(
    context: &Context,
    number: usize,
    request: impl Fn() -> MintRequest,
) -> (usize, Result<Vec<Identity>, Status>) {
    let ask = |channel| {
        let request = request();
        let expected = request.public_keys.len();
        let request = context.request(request);
        async move {
            let answer = MinterClient::new(channel).mint(request).await?;
            let identities = answer.into_inner().identities;
            match identities.len() {
                count if count == expected => Ok(identities),
                count => Err(Status::internal(format!(
                    "{expected} identities were requested, {count} returned"
                ))),
            }
        }
    };
    let connection = &context.agent(number).connection;
    connection.call(context.patience(), ask).await
}

fn swarm(context: &Context) -> Result<&Swarm, Status> {
    let swarm = context.fleet.swarm.as_ref();
    swarm.ok_or_else(|| Status::internal("this scenario has no swarm"))
}
