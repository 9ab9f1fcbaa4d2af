//! Selects, taints and revokes the JWT and WIT keys that a stolen downstream server has published.

use std::collections::BTreeSet;

use chancery_api::chancery::rotation::v1 as api;
use chancery_inspect::downstream_keys;
use chancery_raft_store::Directory;
use chancery_raft_store::model::AuthorityKind;
use tonic::Status;

use crate::{Pass, Stage};

const SERVERS_MAX: usize = 100;
/// Each is a write, and the call has a deadline.
const STEPS_MAX: usize = 64;

/// The keys of the request's downstream servers, up to the insertion sequence `last`.
pub(crate) fn select(
    directory: &Directory,
    request: &api::GetPlanRequest,
    last: u64,
    now: i64,
) -> Result<Vec<api::Replaced>, Status> {
    let ids = &request.downstream_ids;
    if ids.is_empty() {
        return Ok(Vec::new());
    }
    if !request.compromised || ids.len() > SERVERS_MAX {
        return Err(Status::invalid_argument(format!(
            "-downstream needs -compromised, and takes at most {SERVERS_MAX} SPIFFE IDs"
        )));
    }
    let holders = downstream_keys::holders(directory, now);
    let is_isolated = |id: &&String| {
        id.strip_prefix(&directory.spiffe_id(""))
            .filter(|path| !holders.contains(path))
            .and_then(|path| directory.departments().of_server(path))
            .is_some_and(|department| department.is_isolated())
    };
    if let Some(id) = ids
        .iter()
        .find(is_isolated)
        .filter(|_| request.resume.is_empty())
    {
        return Err(Status::failed_precondition(format!(
            "{id:.256} belongs to an isolated department, whose keys this cluster cannot revoke; run `chancery rotate -compromised` in that department's cluster"
        )));
    }
    let is_known = |id: &str| {
        id.strip_prefix(&directory.spiffe_id(""))
            .is_some_and(|path| {
                holders.contains(path) || directory.downstream_entry(path).is_some()
            })
    };
    // A rotation that continues may already have removed all records of the server.
    if let Some(id) = ids
        .iter()
        .find(|id| request.resume.is_empty() && !is_known(id))
    {
        return Err(Status::not_found(format!(
            "{id:.256} is not the SPIFFE ID of a downstream server; `chancery cluster children` lists them"
        )));
    }
    let of_kind = |kind: AuthorityKind| api::Replaced {
        kind: kind.as_str().to_owned(),
        authority_ids: directory
            .federation()
            .authorities()
            .filter(|key| key.is_published_key() && key.kind() == kind && key.sequence <= last)
            .filter(|key| ids.contains(&directory.spiffe_id(&key.publisher)))
            .map(|key| key.id.clone())
            .collect(),
    };
    Ok(AuthorityKind::BUNDLE_KEYS
        .into_iter()
        .map(of_kind)
        .filter(|keys| !keys.authority_ids.is_empty())
        .collect())
}

impl Pass<'_> {
    /// The taint makes the cluster's other servers replace the keys. They have until this cluster activates its own.
    pub(crate) async fn distrust_published(&mut self) {
        let named: BTreeSet<_> = self
            .request
            .published
            .iter()
            .flat_map(|keys| keys.authority_ids.iter().map(|id| (keys.kind.as_str(), id)))
            .collect();
        let keys: BTreeSet<_> = self
            .service
            .state
            .local()
            .federation()
            .authorities()
            .filter(|key| key.is_published_key() && named.contains(&(key.kind().as_str(), &key.id)))
            .map(|key| (key.tainted, key.kind(), key.id.clone()))
            .collect();
        if keys.is_empty() {
            return;
        }
        let manual = self.service.manual(self.actor, self.request.force);
        for (is_tainted, kind, id) in keys.into_iter().take(STEPS_MAX) {
            let (step, result) = match is_tainted {
                false => (
                    "tainted the published key",
                    manual.taint_kept_elsewhere(kind, &id).await,
                ),
                true if self.stage == Stage::Publishing => continue,
                true => (
                    "revoked the published key",
                    manual.revoke_kept_elsewhere(kind, &id).await,
                ),
            };
            match result {
                Ok(()) => self.did(step, &id, 0),
                Err(error) => self.waits(
                    Stage::Replacing,
                    format!("cannot revoke the published key {id}: {error}"),
                ),
            }
        }
        self.waits(
            Stage::Replacing,
            "the keys of the downstream server may still be trusted".to_owned(),
        );
    }
}
