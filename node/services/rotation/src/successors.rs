//! Prepares, publishes and activates the successors of authorities.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chancery_api::chancery::rotation::v1::TakeStepRequest;
use chancery_department::roots::lacks_root_of;
use chancery_inspect::HolderNames;
use chancery_issuance::authority::kubelets::sync_seconds;
use chancery_issuance::authority::plan::{learned_at, made_at};
use chancery_raft_store::Directory;
use chancery_raft_store::model::AuthorityStatus::{Active, Prepared};
use chancery_raft_store::model::{Authority, AuthorityKind, Child};
use chancery_telemetry::rfc3339;
use futures::future::join_all;
use prost::Message as _;
use tonic::Code;

use crate::{Pass, Stage, list, platforms};

impl Pass<'_> {
    /// Takes one step in each slot, on all nodes at once.
    pub(crate) async fn advance_successors(&mut self) {
        let owners: BTreeMap<_, _> = self
            .replaced(&[Active, Prepared])
            .iter()
            .map(|a| (a.slot.clone(), a.node_id))
            .collect();
        let successors = Vec::from_iter(owners.keys().map(|slot| self.successor(slot)));
        if let Some(newest) = successors.iter().flatten().max_by_key(|next| next.sequence) {
            self.wait_for_verifiers(newest);
            if !self.request.force {
                self.wait_for_parent_to_add(newest).await;
            }
        }
        let (service, mut steps) = (self.service, Vec::new());
        for ((slot, owner), next) in owners.into_iter().zip(successors) {
            if next.is_some() && self.stage == Stage::Publishing {
                continue;
            }
            let step = TakeStepRequest {
                target: None,
                kind: self.kind.as_str().to_owned(),
                slot,
                activate: next.map(|next| next.id.clone()).unwrap_or_default(),
                force: self.request.force,
                actor: self.actor.encode_to_vec(),
            };
            steps.push(async move {
                (
                    owner,
                    step.activate.is_empty(),
                    service.step_at(owner, step).await,
                )
            });
        }
        for (owner, prepares, result) in join_all(steps).await {
            match result {
                Ok(id) if prepares => {
                    self.did("prepared", &id, owner);
                    self.waits(
                        Stage::Publishing,
                        "agents may not have the new key yet".to_owned(),
                    );
                }
                Ok(id) => self.did("activated", &id, owner),
                Err(status) if status.code() == Code::FailedPrecondition => {
                    self.waits(Stage::Blocked, status.message().to_owned())
                }
                Err(status) => self.waits(Stage::Preparing, status.message().to_owned()),
            }
        }
    }

    /// A prepared authority that is to be replaced itself is no successor.
    fn successor(&self, slot: &str) -> Option<Arc<Authority>> {
        self.service
            .state
            .local()
            .authorities_of(self.kind)
            .find(|a| a.slot == slot && a.status() == Prepared && !self.ids.contains(&a.id))
            .cloned()
    }

    fn wait_for_verifiers(&mut self, next: &Authority) {
        let state = &self.service.state;
        let now = state.own_clock();
        if now < learned_at(next) {
            self.waits(
                Stage::Publishing,
                "agents may not have the new key yet".to_owned(),
            );
        }
        if self.request.force {
            return;
        }
        let has_known_root = next.has_upstream_root()
            && self
                .replaced(&[Active])
                .iter()
                .any(|a| a.upstream_root == next.upstream_root);
        // A stolen key is worse than a minute of failed connections.
        let kubelets = match self.request.compromised {
            true => 0,
            false => sync_seconds(&state.local(), self.kind, self.service.bundle_sync_seconds),
        };
        let partners = self.service.refresh_hint;
        let jobs = match self.request.compromised || self.kind != AuthorityKind::X509 {
            true => 0,
            false => platforms::renewal_seconds(state),
        };
        for (who, seconds) in [
            ("federation partners", partners),
            ("kubelets", kubelets),
            ("running jobs of platforms", jobs),
        ] {
            let fetched_at = made_at(next).saturating_add(seconds.into());
            if seconds > 0 && now < fetched_at && !has_known_root {
                let at = rfc3339(fetched_at);
                let reason = format!("{who} may not fetch the new key before {at}");
                self.waits(Stage::Publishing, reason);
            }
        }
        let clusters = clusters_without(&state.local(), next);
        if !clusters.is_empty() {
            self.waits(
                Stage::Publishing,
                format!(
                    "the new root is not confirmed by {}",
                    list(clusters.into_iter())
                ),
            );
        }
    }
}

/// Names of the downstream clusters that have not confirmed the root of `next`.
fn clusters_without(directory: &Directory, next: &Authority) -> BTreeSet<String> {
    if next.kind() != AuthorityKind::X509 {
        return BTreeSet::new();
    }
    let names = HolderNames::new(directory);
    // A restored cluster has a new ID, and its old record stays for a month.
    let is_replaced = |child: &Child| {
        directory
            .children()
            .any(|other| other.path == child.path && other.first_seen > child.last_seen)
    };
    directory
        .children()
        .filter(|child| lacks_root_of(directory, child, next))
        .filter(|child| directory.downstream_entry(&child.path).is_some() && !is_replaced(child))
        .map(|child| names.of(&child.path))
        .collect()
}
