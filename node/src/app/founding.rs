//! The first commands of a node: the founder's, and the announcement of each start.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use chancery_cluster::ConsensusError;
use chancery_cluster::formation::{self, VERSION};
use chancery_cluster::state_handle::StateHandle;
use chancery_raft_store::command::{AnnounceMember, Command};
use chancery_raft_store::identity_record::IdentityRecord;
use chancery_raft_store::model::{AuthorityScope, IssuanceMode, Member};
use chancery_server_config::{Config, Issuance};
use tokio::task::JoinSet;

use super::parts::Parts;

/// Pause between attempts while the founder elects itself.
const FOUND_PAUSE: Duration = Duration::from_millis(50);
/// How long the API waits for the cluster to be founded. After that, `status` must be able to say what is wrong.
const FOUND_WAIT: Duration = Duration::from_secs(5);
/// Pause between attempts while the leader is unreachable.
const ANNOUNCE_PAUSE: Duration = Duration::from_secs(1);

/// Founds the cluster, unless the identity record says that it is founded. If a start is
/// interrupted before the command is applied, the next start repeats it.
pub(super) async fn found_cluster(
    parts: &Parts,
    tasks: &mut JoinSet<()>,
) -> Result<(), ConsensusError> {
    let Parts { config, node, .. } = parts;
    if node.record.founded {
        return Ok(());
    }
    let state = parts.cluster.state.clone();
    state.consensus().initialise(node.plan.own.clone()).await?;
    let command = formation::found(
        &node.plan,
        &node.record.cluster_id,
        &node.peer_tls,
        config.issuance.mode.unwrap_or(IssuanceMode::Direct),
        authority_scope(config),
        node.record.has_safe_defaults,
    );
    tasks.spawn(propose_founding(
        state,
        command,
        node.record.clone(),
        config.data_dir.clone(),
    ));
    Ok(())
}

/// A call that arrived earlier would find no cluster, and its write would be refused.
pub(super) async fn wait_until_founded(parts: &Parts) {
    let registry = parts.cluster.state.registry();
    let founded = async {
        loop {
            let applied = registry.applied_index();
            if parts.node.record.founded || registry.read().cluster().is_founded() {
                return;
            }
            registry.wait_applied(applied + 1).await;
        }
    };
    let _ = tokio::time::timeout(FOUND_WAIT, founded).await;
}

/// The configured scope. By default nodes share authorities if their key backend allows it.
fn authority_scope(config: &Config) -> AuthorityScope {
    match config.issuance.authority_scope {
        Some(AuthorityScope::PerNode) => AuthorityScope::PerNode,
        _ if config.keys.can_share() => AuthorityScope::Shared,
        _ if config.keys.can_copy() => AuthorityScope::Copied,
        _ => AuthorityScope::PerNode,
    }
}

/// Proposes the first command until it is in the log, then notes that in the record.
async fn propose_founding(
    state: StateHandle,
    command: Command,
    mut record: IdentityRecord,
    data_dir: PathBuf,
) {
    while let Err(error) = state.propose(command.clone()).await {
        tracing::debug!(%error, "the cluster is not founded yet");
        tokio::time::sleep(FOUND_PAUSE).await;
    }
    record.founded = true;
    if let Err(error) = record.save(&data_dir) {
        // The next start founds again, which changes nothing.
        tracing::warn!(%error, "the identity record could not be updated");
    }
}

/// Proposes this start of the node, with its addresses and version, until it is recorded.
pub(super) fn announce_start(parts: &Parts, tasks: &mut JoinSet<()>) {
    let state = parts.cluster.state.clone();
    let start = AnnounceMember {
        node_id: state.consensus().me(),
        api_address: parts.node.plan.api_address.clone(),
        version: VERSION.into(),
        boot: parts.node.record.boot,
        peer_address: String::new(),
    };
    let own = parts.node.plan.own.clone();
    let configured = parts.config.issuance.clone();
    tasks.spawn(async move {
        propose_start(&state, start.clone()).await;
        warn_of_other_settings(&state, &configured);
        record_address(&state, start, own).await;
    });
}

/// Records this node's peer address if it changed. The other members know it already, because this
/// node states it in its calls.
async fn record_address(state: &StateHandle, start: AnnounceMember, own: String) {
    let is_recorded = |member: &Arc<Member>| member.peer_address == own;
    if state.local().member(start.node_id).is_none_or(is_recorded) {
        return;
    }
    let with_address = AnnounceMember {
        peer_address: own,
        ..start
    };
    propose_start(state, with_address).await;
}

async fn propose_start(state: &StateHandle, start: AnnounceMember) {
    let command = Command::AnnounceMember(start);
    loop {
        let outcome = state.propose(command.clone()).await;
        match outcome.map(|outcome| outcome.accepted()) {
            Ok(Ok(_)) => return,
            Ok(Err(refusal)) => tracing::debug!(?refusal, "this start is not recorded yet"),
            Err(error) => tracing::debug!(%error, "this start is not recorded yet"),
        }
        tokio::time::sleep(ANNOUNCE_PAUSE).await;
    }
}

/// The configured mode and scope apply only when the cluster is founded.
fn warn_of_other_settings(state: &StateHandle, configured: &Issuance) {
    let (mode, scope) = {
        let directory = state.local();
        let cluster = directory.cluster();
        (cluster.issuance_mode(), cluster.authority_scope())
    };
    if let Some(file) = configured.mode.filter(|file| *file != mode) {
        tracing::warn!(
            file = file.as_str(),
            cluster = mode.as_str(),
            "[issuance] mode differs from the cluster's mode and is ignored; change the cluster's mode \
             with `chancery issuance mode`"
        );
    }
    if let Some(file) = configured
        .authority_scope
        .filter(|file| file.as_str() != scope.as_str())
    {
        tracing::warn!(
            file = file.as_str(),
            cluster = scope.as_str(),
            "[issuance] authority_scope differs from the cluster's scope and is ignored; change the cluster's scope \
             with `chancery localauthority migrate`"
        );
    }
}
