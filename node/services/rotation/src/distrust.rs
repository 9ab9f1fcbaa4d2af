//! Marks, taints and revokes authorities whose keys may be stolen or were in files, and reports
//! which of them are still trusted.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use chancery_inspect::HolderNames;
use chancery_raft_store::command::{AuthorityName, Command, MarkCompromised};
use chancery_raft_store::model::AuthorityStatus::{Old, Revoked};
use chancery_raft_store::model::{Authority, AuthorityKind};
use chancery_telemetry::rfc3339;
use tokio::time::Instant;
use tonic::Status;

use crate::{Pass, Stage, kind_named, list};

/// Time for the members to replace their server SVIDs, and to apply a revocation.
const MEMBERS_LIMIT: Duration = Duration::from_secs(1);
/// Only agents have IDs below this path.
const AGENTS_PATH: &str = "/spire/agent/";

impl Pass<'_> {
    /// Precedes every other step, so that `authority_compromised` reports an interrupted rotation.
    pub(crate) async fn mark_compromised(&self) -> Result<(), Status> {
        let state = &self.service.state;
        let mut named = BTreeSet::new();
        for replaced in self.request.replaced.iter().chain(&self.request.all_kinds) {
            let kind = kind_named(&replaced.kind)?;
            named.extend(replaced.authority_ids.iter().map(|id| (kind, id)));
        }
        let authorities: Vec<_> = AuthorityKind::ALL
            .into_iter()
            .flat_map(|kind| state.local().authorities(kind))
            .filter(|a| !a.compromised && named.contains(&(a.kind(), &a.id)))
            .map(|a| AuthorityName {
                kind: a.kind,
                id: a.id.clone(),
            })
            .collect();
        if !authorities.is_empty() {
            let command = Command::MarkCompromised(MarkCompromised { authorities });
            state.write(self.actor, command).await?;
        }
        Ok(())
    }

    pub(crate) async fn distrust(&mut self) -> Result<(), Status> {
        let manual = self.service.manual(self.actor, self.request.force);
        let (tainted, untainted): (Vec<_>, Vec<_>) = self
            .replaced(&[Old])
            .into_iter()
            .filter(|a| !a.has_upstream_root())
            .partition(|a| a.tainted);
        if !untainted.is_empty() && self.stops_for_absent_hosts().await {
            return Ok(());
        }
        for authority in untainted {
            match manual.taint(&authority).await {
                Ok(()) => {
                    self.did("tainted", &authority.id, authority.node_id);
                    self.waits(
                        Stage::Replacing,
                        "holders may not have new SVIDs yet".to_owned(),
                    );
                }
                Err(error) => self.waits(
                    Stage::Replacing,
                    format!("cannot taint {}: {error}", authority.id),
                ),
            }
        }
        let unused = self.without_holders(tainted).await;
        let until = Instant::now() + MEMBERS_LIMIT;
        for authority in unused {
            match manual.revoke(&authority, until).await {
                Ok(()) => self.did("revoked", &authority.id, authority.node_id),
                Err(error) => self.waits(
                    Stage::Replacing,
                    format!("cannot revoke {}: {error}", authority.id),
                ),
            }
        }
        self.check_upstream();
        if self.stage == Stage::Done {
            self.check_members().await;
        }
        if self.stage == Stage::Done {
            self.wait_for_parent_to_drop().await;
        }
        if self.stage == Stage::Done && self.request.compromised {
            self.wait_for_downstream_to_drop().await?;
        }
        if self.stage == Stage::Done && self.kind == AuthorityKind::X509 {
            self.name_absent_hosts().await;
        }
        Ok(())
    }

    /// Those that can be revoked now. Reports the holders of the others.
    async fn without_holders(&mut self, mut tainted: Vec<Arc<Authority>>) -> Vec<Arc<Authority>> {
        if tainted.is_empty() || self.request.ignore_holders {
            return tainted;
        }
        let state = &self.service.state;
        let survey = self.service.ledger.survey(state.members(), self.kind).await;
        let now = state.earlier_clock();
        let directory = state.local();
        let (mut paths, mut has_unknown, mut until) = (BTreeSet::new(), false, 0);
        tainted.retain(|authority| {
            let mut holders = survey.holders(&directory, authority, now);
            // A banned or evicted agent or a department's removed node cannot renew, and may be the thief's.
            holders.named.retain(|path, _| match directory.agent(path) {
                Some(agent) => !agent.is_banned() && !agent.is_removed_node(),
                None => !(self.request.compromised && path.starts_with(AGENTS_PATH)),
            });
            let is_unused = holders.is_none() && survey.unheard.is_empty();
            has_unknown |= holders.unnamed || holders.others > 0;
            until = holders.until.max(until);
            paths.extend(holders.named.into_keys());
            is_unused
        });
        let (names, until) = (HolderNames::new(&directory), rfc3339(until));
        self.progress.holders = paths.len() as u64;
        if !paths.is_empty() {
            let names = list(paths.iter().map(|path| names.of(path)));
            self.waits(
                Stage::Replacing,
                format!("these hold credentials of the old key, until {until} at most: {names}"),
            );
        }
        if has_unknown {
            self.waits(Stage::Replacing, format!("holders that are not recorded may have credentials of the old key until {until}"));
        }
        for node in &survey.unheard {
            let advice = match directory.member(*node) {
                Some(_) => "",
                None => "; it was removed and never will, so use -force",
            };
            self.waits(
                Stage::Replacing,
                format!("node {node} has not reported its holders{advice}"),
            );
        }
        tainted
    }

    /// What verifiers accept because of the upstream CA, whatever this cluster has revoked.
    fn check_upstream(&mut self) {
        let state = &self.service.state;
        let (now, mut valid_until) = (state.earlier_clock(), None);
        let has = |id: &str| {
            state
                .local()
                .federation()
                .authorities()
                .any(|found| found.id == id)
        };
        for authority in self
            .replaced(&[Old, Revoked])
            .iter()
            .filter(|a| now < a.expires_at)
        {
            if authority.has_upstream_root() && has(&authority.upstream_root) {
                valid_until = valid_until.max(Some(authority.expires_at));
            } else if authority.status() == Revoked && has(&authority.id) {
                self.waits(
                    Stage::Replacing,
                    format!(
                        "the upstream CA still publishes {}; taint and revoke it there",
                        authority.id
                    ),
                );
            }
        }
        if let Some(until) = valid_until {
            self.waits(Stage::Blocked, format!(
                "the upstream CA has certified the old key until {}, and this cluster cannot end that. \
                 Run `chancery rotate -compromised` in the topmost cluster; below another CA, replace its root and \
                 use `chancery upstreamauthority`",
                rfc3339(until)
            ));
        }
    }

    /// A member that has not applied the revocations still serves the old bundle.
    async fn check_members(&mut self) {
        let state = &self.service.state;
        let holds = state
            .members()
            .applied_everywhere(
                state.registry().applied_index(),
                MEMBERS_LIMIT,
                state.stale_limit(),
            )
            .await;
        for node in holds.missing {
            let line = format!(
                "node {node} has not confirmed the revocation; agents that reach only it still trust the old key"
            );
            match self.request.force {
                true => self.progress.missing.push(line),
                false => self.waits(Stage::Replacing, line),
            }
        }
    }
}
