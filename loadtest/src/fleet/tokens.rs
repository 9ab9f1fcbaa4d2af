//! Join tokens with the mark of their run.
//!
//! Servers list tokens only by an ID, which is a digest. So a run first records these IDs in entries
//! of its own, where `clean` finds them. The entries have no secret, and match no workload.

use std::sync::Arc;

use aws_lc_rs::digest::{SHA256, digest};
use chancery_api::spire::api::server::agent::v1::CreateJoinTokenRequest;
use chancery_api::spire::api::server::agent::v1::agent_client::AgentClient;
use chancery_api::spire::api::types::{Selector, Spiffeid};
use chancery_base::environment::uuid_v4;
use tonic::{Code, Status};

use super::setup::{PATIENCE, within};
use super::{Cleanup, Names};
use crate::target::Target;

/// Type of the selectors that record IDs of tokens.
pub(super) const SELECTOR: &str = "chancery_load_token";
/// The path of an agent, before its token.
pub(super) const AGENT_PATH: &str = "/spire/agent/join_token/";
const IDS_PER_ENTRY: usize = 100;
/// Lifetime in seconds.
const TTL: i32 = 3600;

/// Chooses `count` tokens. Returns them, and the IDs of the entries that record them.
pub(crate) async fn plan(
    target: &Target,
    names: &Names,
    cleanup: &Arc<Cleanup>,
    count: usize,
) -> Result<(Vec<String>, Vec<String>), Status> {
    let tokens: Vec<_> = (0..count).map(|_| names.host(&uuid_v4())).collect();
    let mut records = Vec::new();
    // SPIRE cannot delete tokens.
    let batches = tokens.chunks(IDS_PER_ENTRY);
    for tokens in batches.filter(|_| target.is_chancery()) {
        let mut entry = names.entry(agent_id(target, &names.host("none")), "join-tokens");
        entry.selectors.extend(tokens.iter().map(|token| Selector {
            r#type: SELECTOR.into(),
            value: id(token),
        }));
        records.extend(within(super::create(target, cleanup, PATIENCE, 0, vec![entry])).await?);
    }
    Ok((tokens, records))
}

/// Creates a planned token at the next server. Returns its value.
pub(crate) async fn create(
    target: &Arc<Target>,
    cleanup: &Arc<Cleanup>,
    number: usize,
    planned: String,
) -> Result<String, Status> {
    let mut client = AgentClient::new(target.admin(number).channel.clone());
    let request = |token: &str| CreateJoinTokenRequest {
        ttl: TTL,
        token: token.to_owned(),
        agent_id: None,
    };
    let target = Arc::clone(target);
    let tracked = Arc::clone(cleanup);
    let call = async move {
        let created = match client.create_join_token(request(&planned)).await {
            // Only an administrator may choose the value.
            Err(status) if status.code() == Code::PermissionDenied => {
                Ok(client.create_join_token(request("")).await?)
            }
            created => created,
        };
        // A call may take effect although it fails, and so may the attestation.
        let token = created.as_ref().map_or(&planned, |r| &r.get_ref().value);
        tracked.track_token(id(token));
        tracked.track_agent(agent_id(&target, token));
        Ok(created?.into_inner().value)
    };
    cleanup.run_to_end(call).await
}

/// The ID of a token in `chancery invite list`.
pub(super) fn id(token: &str) -> String {
    hex::encode(&digest(&SHA256, token.as_bytes()).as_ref()[..8])
}

fn agent_id(target: &Target, token: &str) -> Spiffeid {
    Spiffeid {
        trust_domain: target.trust_domain().as_str().to_owned(),
        path: format!("{AGENT_PATH}{token}"),
    }
}
