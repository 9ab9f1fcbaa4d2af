//! In an isolated department: waits until the parent cluster has the new keys, and has dropped the old ones.
//!
//! The parent passes the department's bundle on to all other workloads, and learns of changes only from the
//! department's leader. So a rotation that the parent has missed changes nothing outside the department.

use std::collections::BTreeSet;
use std::time::Duration;

use chancery_api::chancery::department::v1::estate_client::EstateClient;
use chancery_api::chancery::department::v1::{GetOwnKeysRequest, OwnKeys};
use chancery_client::servers::request;
use chancery_issuance::upstream::parent::Parent;
use chancery_raft_store::model::{Authority, AuthorityKind};
use tonic::Status;

use crate::{Pass, Stage};

/// Well below the deadline of `Advance`.
const PARENT_LIMIT: Duration = Duration::from_secs(3);

impl Pass<'_> {
    /// Other departments would refuse the SVIDs of `next` until the parent has its key.
    pub(crate) async fn wait_for_parent_to_add(&mut self, next: &Authority) {
        let id = match next.has_upstream_root() {
            true => &next.upstream_root,
            false => &next.id,
        };
        let why = match self.keys_at_parent().await {
            None => return,
            Some(Ok(keys)) if keys.authority_ids.contains(id) || !keys.is_passed_on => return,
            Some(Ok(_)) => String::new(),
            Some(Err(status)) => format!(": {}", status.message()),
        };
        self.waits(
            Stage::Publishing,
            format!("the parent cluster has not confirmed the new key{why}"),
        );
    }

    /// Other departments accept the replaced keys until the parent has dropped them.
    pub(crate) async fn wait_for_parent_to_drop(&mut self) {
        if let Some(keys) = self.keys_at_parent().await
            && let Some((stage, line)) = missing_drop(keys, &self.ids, self.request.force)
        {
            self.waits(stage, line);
        }
    }

    /// `None` unless this is an isolated department, and the bundle has keys of this kind.
    async fn keys_at_parent(&self) -> Option<Result<OwnKeys, Status>> {
        let parent = self.service.isolated_parent.as_ref()?;
        if self.kind != AuthorityKind::X509 && !AuthorityKind::BUNDLE_KEYS.contains(&self.kind) {
            return None;
        }
        let keys = tokio::time::timeout(PARENT_LIMIT, own_keys(parent)).await;
        Some(keys.unwrap_or_else(|_| Err(Status::unavailable("the parent did not answer"))))
    }
}

/// The stage and its reason, unless the parent has confirmed that it dropped the `replaced` keys.
fn missing_drop(
    at_parent: Result<OwnKeys, Status>,
    replaced: &BTreeSet<&String>,
    force: bool,
) -> Option<(Stage, String)> {
    match at_parent {
        Ok(keys) if keys.authority_ids.iter().any(|id| replaced.contains(id)) => Some((
            Stage::Replacing,
            "the parent cluster still passes the old key on to other departments".to_owned(),
        )),
        Ok(keys) if keys.is_passed_on => None,
        Ok(_) => Some((
            Stage::Done,
            "the parent cluster has no bundle of this department. If it has suspended the department, \
             `department resume` brings the old key back until this cluster has sent the new one"
                .to_owned(),
        )),
        Err(status) => Some((
            // `-force` cannot help, so the command ends instead of waiting.
            match force {
                true => Stage::Blocked,
                false => Stage::Replacing,
            },
            format!(
                "the parent cluster may still pass the old key on to other departments. Reconnect this cluster, \
                 or run `chancery department suspend` there. The call failed: {}",
                status.message()
            ),
        )),
    }
}

async fn own_keys(parent: &Parent) -> Result<OwnKeys, Status> {
    let servers = parent
        .servers()
        .await
        .map_err(|error| Status::unavailable(error.to_string()))?;
    let response = servers
        .call(|channel| async move {
            EstateClient::new(channel)
                .get_own_keys(request(GetOwnKeysRequest {}))
                .await
        })
        .await?;
    Ok(response.into_inner())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stage(at_parent: Result<OwnKeys, Status>, force: bool) -> Option<Stage> {
        let old = "old".to_owned();
        missing_drop(at_parent, &BTreeSet::from([&old]), force).map(|(stage, _)| stage)
    }

    #[test]
    fn missing_drop_without_confirmation_is_never_done() {
        for status in [Status::unimplemented(""), Status::unavailable("")] {
            assert_eq!(stage(Err(status.clone()), false), Some(Stage::Replacing));
            assert_eq!(stage(Err(status), true), Some(Stage::Blocked));
        }
    }

    #[test]
    fn missing_drop_waits_until_the_parent_lacks_the_old_key() {
        let with = |id: &str| OwnKeys {
            is_passed_on: true,
            authority_ids: vec![id.to_owned()],
        };
        assert_eq!(stage(Ok(with("old")), false), Some(Stage::Replacing));
        assert_eq!(stage(Ok(with("new")), false), None);
    }
}
