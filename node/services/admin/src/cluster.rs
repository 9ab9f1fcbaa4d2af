//! `chancery.cluster.v1.Cluster`: status of the cluster, changes of its members and settings.

use std::sync::Arc;

use chancery_admission::call::permit;
use chancery_api::chancery::cluster::v1 as api;
use chancery_api::chancery::cluster::v1::cluster_server::Cluster;

use chancery_audit::events;
use chancery_base::environment::random;
use chancery_cluster::addresses::MemberFinder;
use chancery_cluster::state_handle::StateHandle;
use chancery_cluster::status::SelfStatus;
use chancery_cluster::token::{NodeToken, SECRET_BYTES};
use chancery_config::HostPort;
use chancery_grpc_service::grpc_service;
use chancery_hsm::ReconnectingSigner;
use chancery_hsm::pkcs11::RetryOutcome;
use chancery_issuance::authority::Issuer;
use chancery_issuance::authority::ManualRotation;
use chancery_issuance::authority::UpstreamTasks;
use chancery_issuance::authority::plan;
use chancery_raft_store::command::{
    ChangeMembers, Command, CreateNodeToken, FEATURE_LEVEL, NoteRemovedServer, SetAuthorityScope,
    SetClock, SetIssuanceMode,
};

use chancery_common_services::absent_hosts::AbsentHosts;
use chancery_common_services::status;
use chancery_raft_store::model::{
    AuthorityKind, AuthorityScope, IssuanceMode, NodeToken as TokenRecord,
};
use chancery_transport::Caller;
use tonic::{Request, Response, Status};
use zeroize::Zeroizing;

use super::nested::children;

/// Default lifetime of a node token, in seconds.
const TTL_DEFAULT: i64 = 3_600;
/// Longest lifetime of a node token, in seconds.
const TTL_MAX: i64 = 604_800;
/// Node IDs in one request.
const IDS_MAX: usize = 64;

/// Serves `chancery.cluster.v1.Cluster`.
pub(crate) struct ClusterService {
    pub(crate) state: StateHandle,
    pub(crate) issuer: Issuer,
    pub(crate) manual_rotation: ManualRotation,
    pub(crate) upstream_tasks: Option<UpstreamTasks>,
    pub(crate) this: Arc<dyn SelfStatus>,
    pub(crate) token: Option<Arc<ReconnectingSigner>>,
    pub(crate) finder: MemberFinder,
    pub(crate) absent_hosts: AbsentHosts,
    pub(crate) wrappable_keys: bool,
    pub(crate) is_passphrase_elsewhere: bool,
}

impl ClusterService {
    /// The remaining steps until only authorities of the configured scope sign.
    fn pending_scope_steps(&self) -> Vec<String> {
        let members = self.manual_rotation.ca_keys().provers(&self.state);
        let (now, state) = (self.state.own_clock(), self.state.local());
        let scope = state.cluster().authority_scope();
        let kinds = AuthorityKind::ALL.into_iter();
        kinds
            .filter_map(|kind| {
                let authorities = state.authorities(kind);
                let left = plan::left(&authorities, kind, scope, &members, now)?;
                Some(left.sentence(kind))
            })
            .collect()
    }

    /// Status of the upstream CA, if there is one.
    fn upstream(&self) -> Option<api::Upstream> {
        let upstream_tasks = self.upstream_tasks.as_ref()?;
        let state = &self.state;
        let seen = state.local().cluster().upstream;
        let certified_until = self.issuer.upstream_certified_until();
        // Only the leader calls the upstream CA; a former leader's last error is out of date.
        let trouble = upstream_tasks
            .current_error()
            .filter(|_| state.consensus().is_leader());
        Some(api::Upstream {
            kind: upstream_tasks.upstream().kind().to_owned(),
            seen_at: seen.map_or(0, |seen| seen.seen_at),
            certified_until: certified_until.unwrap_or(0),
            trouble: trouble.unwrap_or_default(),
            chain_limits: state
                .local()
                .chain_limits()
                .max_by_key(|(a, _)| (a.status(), a.sequence))
                .map_or_else(Vec::new, |(_, limits)| limits.describe()),
        })
    }

    /// Whether every reachable member has its keys in files or in memory.
    fn can_all_copy_keys(&self) -> bool {
        let report = self.state.members().report(&*self.this);
        report
            .members
            .iter()
            .all(|m| matches!(&*m.key_backend, "" | "disk" | "memory"))
    }

    /// Checks that every reachable voter has its keys in a token. Learners do not need one: other
    /// nodes certify their intermediate CAs.
    fn check_tokens(&self) -> Result<(), Status> {
        let report = self.state.members().report(&*self.this);
        let members = report.members.iter();
        let others: Vec<_> = members
            .filter(|m| m.role != "learner" && !m.key_backend.is_empty())
            .filter(|m| !chancery_cluster::status::SHARED_BACKENDS.contains(&&*m.key_backend))
            .map(|m| {
                format!(
                    "node {} has them in its {}",
                    m.id,
                    key_location(&m.key_backend)
                )
            })
            .collect();
        if others.is_empty() {
            return Ok(());
        }
        Err(Status::failed_precondition(format!(
            "to share keys, all servers need them in files, or all voters in one PKCS#11 token, and {}; first configure the token in [keys] of every voter, \
             one node at a time",
            others.join(", ")
        )))
    }

    /// The error with which the token rejected the PIN of another node, if it still applies.
    fn refusal_elsewhere(&self, serial: &str) -> String {
        let state = self.state.local();
        let refusal = state.token_login(serial).and_then(|l| l.refusal.as_ref());
        refusal.map_or_else(String::new, |refused| {
            format!("node {}: {}", refused.node_id, refused.why)
        })
    }

    /// Another node whose PIN a token rejected. This node probably has the same PIN.
    fn node_with_refused_pin(&self) -> Option<u64> {
        let state = self.state.local();
        let me = self.state.consensus().me();
        let refused = state.token_logins().filter_map(|l| l.refusal.as_ref());
        let refused = refused.filter(|r| !chancery_hsm::is_device_error(&r.why));
        refused
            .filter(|r| r.why != chancery_hsm::pkcs11::LOGIN_INTERRUPTED)
            .map(|r| r.node_id)
            .find(|node| *node != me)
    }

    /// Checks that a majority of the remaining voters is reachable. Without it the change could not
    /// be completed, and nothing could be written any more.
    fn check_majority(&self, change: &ChangeMembers) -> Result<(), Status> {
        let seen = self.state.members().answering();
        let state = self.state.local();
        let founding = &state.cluster().founding_peers;
        let voters: Vec<u64> = state
            .members()
            .filter(|m| {
                let node_id = m.node_id;
                let leaves = change.demote.contains(&node_id) || change.remove.contains(&node_id);
                change.promote.contains(&node_id) || (m.should_vote(founding) && !leaves)
            })
            .map(|m| m.node_id)
            .collect();
        let unreachable: Vec<String> = voters
            .iter()
            .filter(|node_id| !seen.contains(node_id))
            .map(ToString::to_string)
            .collect();
        // If no voter remains, the command itself is rejected.
        if voters.is_empty() || (voters.len() - unreachable.len()) * 2 > voters.len() {
            return Ok(());
        }
        Err(Status::failed_precondition(format!(
            "only {} of the {} voters that would be left answer (not: node {}), which is no majority: no more writes \
             would be possible. Restart them, or remove the failed nodes instead",
            voters.len() - unreachable.len(),
            voters.len(),
            unreachable.join(", ")
        )))
    }
}

fn node_ids(texts: &[String]) -> Result<Vec<u64>, Status> {
    texts.iter().map(|text| node_id(text)).collect()
}

fn node_id(text: &str) -> Result<u64, Status> {
    let parsed = text.parse().ok().filter(|node_id| *node_id > 0);
    parsed.ok_or_else(|| {
        Status::invalid_argument(format!(
            "{text:?} is not a node ID; `chancery member list` shows them"
        ))
    })
}

#[grpc_service]
impl Cluster for ClusterService {
    async fn status(
        &self,
        _: Request<api::StatusRequest>,
    ) -> Result<Response<api::StatusResponse>, Status> {
        let mut report = self.state.members().survey(&*self.this).await;
        // A member's own answer may be from just before a lock or a rotation.
        for backup in report
            .members
            .iter_mut()
            .flat_map(|member| &mut member.backup)
        {
            backup.is_outdated |=
                chancery_backup::is_outdated(&backup.fingerprint, &self.state.local());
        }
        report.scope_left = self.pending_scope_steps();
        let statuses = self
            .state
            .members()
            .statuses()
            .into_iter()
            .chain([(self.state.consensus().me(), self.this.node_status())]);
        report.upgrade_actions = crate::upgrade_actions::of(&self.state);
        for (node_id, status) in statuses {
            let actions = status.upgrade_actions.iter();
            let actions = actions.map(|line| format!("node {node_id}: {line}"));
            report.upgrade_actions.extend(actions);
            report.rotation_waits.extend(status.rotation_waits);
            report.weak_defaults.extend(status.weak_defaults);
        }
        report.weak_defaults.sort();
        report.weak_defaults.dedup();
        report.upstream = self.upstream();
        report.wrappable_keys = self.wrappable_keys;
        Ok(Response::new(report))
    }

    async fn create_token(
        &self,
        request: Request<api::CreateTokenRequest>,
    ) -> Result<Response<api::CreateTokenResponse>, Status> {
        let permit = permit(&request)?;
        let request = request.get_ref().clone();
        let ttl = match request.ttl {
            0 => TTL_DEFAULT,
            ttl if (1..=TTL_MAX).contains(&ttl) => ttl,
            ttl => {
                return Err(Status::invalid_argument(format!(
                    "ttl is {ttl} s; it must be between 1 and {TTL_MAX} s"
                )));
            }
        };
        let replaces = match &*request.replaces {
            "" => 0,
            text => node_id(text)?,
        };
        if replaces != 0 && request.learner {
            return Err(Status::invalid_argument(
                "learner and replaces cannot be combined: a replacement gets the role of the node that it replaces",
            ));
        }
        self.absent_hosts.check_replacement(replaces).await?;
        let secret = Zeroizing::new(random::<SECRET_BYTES>().to_vec());
        let command = CreateNodeToken {
            token: Some(TokenRecord {
                sha256: NodeToken::sha256(&secret),
                expires_at: 0,
                auto_promote: !request.learner,
                replaces,
                invited_on: 0,
                running_end_ms: 0,
                creator: None,
            }),
            ttl,
        };
        let state = &self.state;
        let outcome = state
            .write(permit.actor(), Command::CreateNodeToken(command))
            .await?;
        let outcome = outcome
            .accepted()
            .map_err(|refusal| status::refused(refusal, &format!("node {replaces}")))?;
        let token = NodeToken::new(state.consensus(), secret);
        events::node_token(
            permit.actor(),
            outcome.expires_at,
            request.learner,
            replaces,
        );
        Ok(Response::new(api::CreateTokenResponse {
            token: token.encode().to_string(),
            expires_at: outcome.expires_at,
        }))
    }

    async fn change_members(
        &self,
        request: Request<api::ChangeMembersRequest>,
    ) -> Result<Response<api::ChangeMembersResponse>, Status> {
        let permit = permit(&request)?;
        let request = request.get_ref().clone();
        let mut change = ChangeMembers {
            promote: node_ids(&request.promote)?,
            demote: node_ids(&request.demote)?,
            remove: node_ids(&request.remove)?,
            allow_even: request.allow_even,
        };
        let mut named = [&change.promote, &change.demote, &change.remove]
            .map(Vec::clone)
            .concat();
        let count = named.len();
        named.sort_unstable();
        named.dedup();
        if named.is_empty() || named.len() != count || count > IDS_MAX {
            return Err(Status::invalid_argument(format!(
                "give 1 to {IDS_MAX} node IDs, each only once"
            )));
        }
        // The checks below need the current members.
        self.state.ensure_latest().await?;
        let destroyed = if request.disk_destroyed {
            change.remove.clone()
        } else {
            Vec::new()
        };
        // The disk of a former member may be destroyed later.
        let is_former = |id: &u64| {
            destroyed.contains(id)
                && self
                    .state
                    .local()
                    .rotations()
                    .removed
                    .iter()
                    .any(|s| s.node_id == *id)
        };
        change.remove.retain(|id| !is_former(id));
        named.retain(|id| !is_former(id));
        for node_id in &named {
            if self.state.local().member(*node_id).is_none() {
                return Err(Status::not_found(format!("node {node_id} is not a member")));
            }
        }
        if !named.is_empty() {
            self.check_majority(&change)?;
            if !request.force {
                self.absent_hosts.check_removal(&change.remove).await?;
            }
            let outcome = self
                .state
                .write(permit.actor(), Command::ChangeMembers(change.clone()))
                .await?;
            outcome
                .accepted()
                .map_err(|refusal| status::refused(refusal, "a named node"))?;
            events::members_changed(permit.actor(), &change);
        }
        let is_upgraded = self.state.local().cluster().is_upgraded();
        for node_id in destroyed.into_iter().filter(|_| is_upgraded) {
            let note = NoteRemovedServer {
                node_id,
                has_stopped: true,
                is_disk_safe: true,
            };
            self.state
                .write(permit.actor(), Command::NoteRemovedServer(note))
                .await?;
        }
        let has_files = self
            .state
            .local()
            .all_authorities()
            .any(|a| a.is_copied() && a.has_file_key());
        Ok(Response::new(api::ChangeMembersResponse {
            has_key_copies: has_files
                && !request.disk_destroyed
                && !change.remove.is_empty()
                && !self.is_passphrase_elsewhere,
        }))
    }

    async fn finish_upgrade(
        &self,
        request: Request<api::FinishUpgradeRequest>,
    ) -> Result<Response<api::FinishUpgradeResponse>, Status> {
        let permit = permit(&request)?;
        self.state.ensure_latest().await?;
        let command = self.state.consensus().finish_upgrade();
        let command = command.map_err(|upgrade| {
            Status::failed_precondition(format!("the upgrade cannot be finished yet: {upgrade}"))
        })?;
        if let Some(command) = command {
            self.state.write(permit.actor(), command).await?;
        }
        Ok(Response::new(api::FinishUpgradeResponse {
            feature_level: self.state.local().cluster().feature_level,
        }))
    }

    async fn update_member(
        &self,
        request: Request<api::UpdateMemberRequest>,
    ) -> Result<Response<api::UpdateMemberResponse>, Status> {
        let permit = permit(&request)?;
        let request = request.get_ref();
        let node_id = node_id(&request.id)?;
        let address = request.peer_address.parse::<HostPort>();
        let address =
            address.map_err(|why| Status::invalid_argument(format!("the address {why}")))?;
        if node_id == self.state.consensus().me() {
            return Err(Status::invalid_argument(format!(
                "node {node_id} received this request; change peer.advertise in its configuration and restart it, then run \
                 this command on another member"
            )));
        }
        if self.state.local().member(node_id).is_none() {
            return Err(Status::not_found(format!("node {node_id} is not a member")));
        }
        let connected = self.finder.connect(node_id, address.as_str()).await;
        connected.map_err(|error| Status::failed_precondition(error.to_string()))?;
        events::member_updated(permit.actor(), node_id, address.as_str());
        Ok(Response::new(api::UpdateMemberResponse {}))
    }

    async fn set_clock(
        &self,
        request: Request<api::SetClockRequest>,
    ) -> Result<Response<api::SetClockResponse>, Status> {
        let permit = permit(&request)?;
        let state = &self.state;
        state.ensure_latest().await?;
        let clock_ms = match request.get_ref().unix_ms {
            0 => state.consensus().clock().now_unix_ms(),
            ms if ms > 0 => ms,
            ms => {
                return Err(Status::invalid_argument(format!(
                    "unix_ms is {ms}; it must not be negative"
                )));
            }
        };
        let before_unix_ms = state.local().cluster().clock_ms;
        let outcome = state
            .write(permit.actor(), Command::SetClock(SetClock { clock_ms }))
            .await?;
        outcome
            .accepted()
            .map_err(|refusal| status::refused(refusal, "the cluster clock"))?;
        events::clock_set(permit.actor(), before_unix_ms, clock_ms);
        Ok(Response::new(api::SetClockResponse {
            before_unix_ms,
            unix_ms: clock_ms,
        }))
    }

    async fn retry_login(
        &self,
        request: Request<api::RetryLoginRequest>,
    ) -> Result<Response<api::RetryLoginResponse>, Status> {
        let permit = permit(&request)?;
        let by = match request.extensions().get::<Caller>() {
            Some(Caller::Local(by)) => Some(by),
            _ => None,
        };
        let token = self.token.as_ref().ok_or_else(|| {
            Status::failed_precondition("this node keeps no keys in a PKCS#11 token")
        })?;
        let same_pin = request.get_ref().same_pin;
        if let Some(other) = self.node_with_refused_pin().filter(|_| !same_pin) {
            return Err(Status::failed_precondition(format!(
                "a token rejected the PIN of node {other}, so this node did not try its own: correct the PIN on node {other} \
                 and run `chancery hsm retry` there, or pass -samePin if that node is gone or this node's PIN is correct"
            )));
        }
        events::login_ordered(permit.actor(), by, same_pin);
        let outcome = match token.retry(same_pin).await {
            Ok(outcome) => outcome,
            Err(error) => {
                events::login_retried(permit.actor(), by, &error.to_string());
                return Err(Status::failed_precondition(error.to_string()));
            }
        };
        let response = match outcome {
            RetryOutcome::LoggedIn(token) => {
                events::login_retried(permit.actor(), by, "the token took the PIN");
                api::RetryLoginResponse {
                    token_label: token.label,
                    token_serial: token.serial,
                    ..api::RetryLoginResponse::default()
                }
            }
            RetryOutcome::NotNeeded(token) => {
                events::login_retried(permit.actor(), by, "nothing was tried: the token is in use");
                api::RetryLoginResponse {
                    refused_elsewhere: self.refusal_elsewhere(&token.serial),
                    token_label: token.label,
                    token_serial: token.serial,
                    not_needed: true,
                }
            }
        };
        Ok(Response::new(response))
    }

    async fn set_issuance_mode(
        &self,
        request: Request<api::SetIssuanceModeRequest>,
    ) -> Result<Response<api::SetIssuanceModeResponse>, Status> {
        let permit = permit(&request)?;
        let name = &request.get_ref().mode;
        let mode = IssuanceMode::from_name(name).ok_or_else(|| {
            Status::invalid_argument(format!(
                "unknown issuance mode {name:?}; use \"direct\" or \"intermediate\""
            ))
        })?;
        let state = &self.state;
        state.ensure_latest().await?;
        let before = state.local().cluster().issuance_mode();
        if mode == IssuanceMode::Intermediate && before != mode {
            state
                .local()
                .check_room_for_ca("issuance mode intermediate")
                .map_err(Status::failed_precondition)?;
        }
        let command = SetIssuanceMode { mode: mode.into() };
        let outcome = state
            .write(permit.actor(), Command::SetIssuanceMode(command))
            .await?;
        outcome
            .accepted()
            .map_err(|refusal| status::refused(refusal, "the issuance mode"))?;
        events::issuance_mode_set(permit.actor(), before, mode);
        Ok(Response::new(api::SetIssuanceModeResponse {
            before: before.as_str().to_owned(),
            mode: mode.as_str().to_owned(),
        }))
    }

    async fn set_authority_scope(
        &self,
        request: Request<api::SetAuthorityScopeRequest>,
    ) -> Result<Response<api::SetAuthorityScopeResponse>, Status> {
        let permit = permit(&request)?;
        let name = &request.get_ref().scope;
        let mut scope = AuthorityScope::from_name(name).ok_or_else(|| {
            Status::invalid_argument(format!(
                "unknown authority scope {name:?}; use \"shared\" or \"per-node\""
            ))
        })?;
        self.state.ensure_latest().await?;
        let upgrade = self.state.consensus().check_feature_level(FEATURE_LEVEL);
        upgrade.map_err(|upgrade| {
            Status::failed_precondition(format!(
                "a change of scope needs a finished upgrade: {upgrade}"
            ))
        })?;
        if scope == AuthorityScope::Shared && self.can_all_copy_keys() {
            scope = AuthorityScope::Copied;
        } else if scope == AuthorityScope::Shared {
            self.check_tokens()?;
            if !self
                .state
                .members()
                .without_token(self.issuer.key_backend().as_str())
                .is_empty()
            {
                self.state
                    .local()
                    .check_room_for_ca("a node without the HSM")
                    .map_err(Status::failed_precondition)?;
            }
        } else if self
            .upstream_tasks
            .as_ref()
            .is_some_and(UpstreamTasks::is_offline)
        {
            return Err(Status::failed_precondition(
                "an offline CA certifies one key for all nodes; first change upstream.authority",
            ));
        }
        let state = &self.state;
        let before = state.local().cluster().authority_scope();
        let command = SetAuthorityScope {
            scope: scope.into(),
        };
        let outcome = state
            .write(permit.actor(), Command::SetAuthorityScope(command))
            .await?;
        outcome
            .accepted()
            .map_err(|refusal| status::refused(refusal, "the authority scope"))?;
        events::authority_scope_set(permit.actor(), before, scope);
        Ok(Response::new(api::SetAuthorityScopeResponse {
            before: before.as_str().to_owned(),
            scope: scope.as_str().to_owned(),
        }))
    }

    async fn list_children(
        &self,
        request: Request<api::ListChildrenRequest>,
    ) -> Result<Response<api::ListChildrenResponse>, Status> {
        permit(&request)?;
        let state = &self.state;
        let freshness = state.linearizable().await;
        let now = state.own_clock();
        let trust_domain = self.issuer.trust_domain().as_str();
        let response = children::list(trust_domain, &state.local(), now);
        Ok(freshness.mark(Response::new(response)))
    }

    async fn retire_child(
        &self,
        request: Request<api::RetireChildRequest>,
    ) -> Result<Response<api::RetireChildResponse>, Status> {
        let permit = permit(&request)?;
        let child = &request.get_ref().child;
        let retired =
            children::retire(&self.state, self.issuer.trust_domain(), permit, child).await?;
        Ok(Response::new(retired))
    }

    async fn transfer_leader(
        &self,
        request: Request<api::TransferLeaderRequest>,
    ) -> Result<Response<api::TransferLeaderResponse>, Status> {
        let permit = permit(&request)?;
        let to = match &*request.get_ref().to {
            "" => None,
            text => Some(node_id(text)?),
        };
        let leader = self.state.consensus().transfer_leader(to).await?;
        events::leader_transferred(permit.actor(), leader);
        Ok(Response::new(api::TransferLeaderResponse {
            leader: leader.to_string(),
        }))
    }
}

/// Where this backend keeps its keys.
fn key_location(backend: &str) -> &str {
    match backend {
        "disk" => "data directory",
        "plugin" => "KeyManager plugin, without keys.plugin.shared",
        other => other,
    }
}
