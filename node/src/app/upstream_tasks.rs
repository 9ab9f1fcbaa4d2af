//! The configured upstream CA.

use std::sync::Arc;

use anyhow::Context as _;
use chancery_cluster::formation::VERSION;
use chancery_cluster::state_handle::StateHandle;
use chancery_issuance::authority::UpstreamTasks;
use chancery_issuance::upstream::parent::{Applicant, LocalCluster, Parent};
use chancery_issuance::upstream::plugin::PluginUpstream;
use chancery_issuance::upstream::vault::Vault;
use chancery_issuance::upstream::{ExistingCa, Settings, Upstream};
use chancery_plugin::Kind;
use chancery_raft_store::Command;
use chancery_raft_store::command::SetParentToken;
use chancery_raft_store::model::{AuthorityKind, Member, MemberRole};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::parts::Parts;

/// Folder below the data directory with this node's identity towards the parent.
pub(crate) const FOLDER: &str = "upstream";

/// Prepares requests to the upstream CA, which run in the background. `None` if none is configured.
///
/// # Errors
/// The settings cannot work on this node, whatever the upstream answers.
pub(super) fn upstream_tasks(
    parts: &Parts,
    parent: Option<Arc<Parent>>,
) -> anyhow::Result<Option<UpstreamTasks>> {
    let Parts {
        config, cluster, ..
    } = parts;
    let Some(settings) = config.upstream.clone() else {
        return Ok(None);
    };
    let trust_domain = config.trust_domain.clone();
    let clock = Arc::clone(cluster.consensus.clock());
    let upstream: Arc<dyn Upstream> = match settings {
        Settings::Parent(_) => parent.context("no parent")?,
        Settings::Vault(settings) => {
            let issuer = parts.issuance.issuer.clone();
            let has_authority = move || issuer.upstream_certified_until().is_some();
            let vault = Vault::new(settings, trust_domain, clock, has_authority);
            Arc::new(vault.context("[upstream.vault]")?)
        }
        Settings::Plugin => {
            let plugin = parts.plugins.of(Kind::UpstreamAuthority).next();
            let plugin = plugin.context("no UpstreamAuthority plugin")?;
            Arc::new(PluginUpstream::new(plugin, trust_domain))
        }
        Settings::Manual(roots) => Arc::new(ExistingCa::offline(roots, trust_domain, clock)),
        Settings::Disk(settings) => Arc::new(ExistingCa::on_disk(settings, trust_domain, clock)),
        Settings::Pkcs11(settings) => {
            let token = parts.keys.token.as_ref();
            let token = token.context("upstream.authority is \"pkcs11\", but the cluster's keys are not in a token: set [keys] backend = \"pkcs11\"")?;
            let token = Arc::clone(token);
            Arc::new(ExistingCa::in_token(settings, token, trust_domain, clock))
        }
    };
    Ok(Some(UpstreamTasks::new(upstream)))
}

/// Starts to authenticate to the parent cluster, if there is one.
///
/// # Errors
/// The settings cannot work on this node, whatever the parent answers.
pub(super) fn parent(
    parts: &Parts,
    tasks: &mut JoinSet<()>,
) -> anyhow::Result<Option<Arc<Parent>>> {
    let config = &parts.config;
    let (settings, trust_domain) = match (&config.isolated_parent, &config.upstream) {
        (Some(parent), _) => (parent.settings.clone(), parent.trust_domain.clone()),
        (None, Some(Settings::Parent(settings))) => (settings.clone(), config.trust_domain.clone()),
        _ => return Ok(None),
    };
    let state = parts.cluster.state.clone();
    let application = watch::Sender::new(String::new());
    tasks.spawn(record_application(state.clone(), application.subscribe()));
    let foreign = config
        .isolated_parent
        .as_ref()
        .map(|p| p.trust_domain.to_string());
    let recall = move || {
        let has_caught_up = state.age().is_some();
        let directory = state.local();
        let cluster = directory.cluster();
        // An isolated department has the parent's bundle as a federated one.
        let federated = foreign.as_ref().map(|name| {
            let bundle = directory.federation().bundle(name);
            bundle.map_or(0, |bundle| bundle.sequence_number)
        });
        let parent_roots = match &foreign {
            Some(name) => {
                let bundle = directory.federation().bundle(name).into_iter();
                let roots = bundle.flat_map(|bundle| &bundle.x509_authorities);
                roots.map(|root| root.certificate.clone()).collect()
            }
            None => {
                let roots = directory.federation().authorities_of(AuthorityKind::X509);
                let roots = roots.iter().filter(|root| root.upstream);
                roots.map(|root| root.der.clone()).collect()
            }
        };
        let me = state.consensus().me();
        // After a theft, a person confirms the members first.
        let is_in_doubt = |member: &Member| {
            directory.rotations().owed.is_some()
                || directory
                    .unconfirmed_members()
                    .any(|other| other.node_id == member.node_id)
        };
        let applicants = directory
            .members()
            .filter(|member| {
                !member.parent_token.is_empty()
                    && member.wanted() != MemberRole::Leaving
                    && !is_in_doubt(member)
            })
            .map(|member| Applicant {
                node_id: member.node_id,
                hidden_token: member.parent_token.clone(),
                joined_through: member.joined_through,
            });
        LocalCluster {
            applicants: applicants.collect(),
            application: (cluster.is_upgraded() && directory.members().nth(1).is_some())
                .then(|| application.clone()),
            past_cluster_ids: cluster
                .past_epochs
                .iter()
                .map(|past| past.cluster_id.clone())
                .collect(),
            parent_roots,
            parent_servers: cluster.parent_servers.clone(),
            is_restored_here: cluster
                .past_epochs
                .last()
                .is_some_and(|past| past.successor == me),
            audit_checkpoints: chancery_audit::of_members(&directory),
            cluster_id: cluster.id.clone(),
            member_of: state.consensus().cluster_id().to_owned(),
            node_id: me,
            has_caught_up,
            department: directory.departments().own().map(|own| own.name.clone()),
            bundle_sequence: federated.unwrap_or(cluster.bundle_sequence),
            upstream_sequence: federated
                .unwrap_or(cluster.upstream.map_or(0, |seen| seen.sequence)),
        }
    };
    let folder = config.data_dir.join(FOLDER);
    let parent = Parent::new(
        settings,
        trust_domain,
        VERSION.to_owned(),
        folder,
        Arc::new(recall),
    );
    Ok(Some(Arc::new(parent.context("[upstream.parent]")?)))
}

/// Keeps this member's record in step with the token for which it asks the others to vouch.
async fn record_application(state: StateHandle, mut wanted: watch::Receiver<String>) {
    let node_id = state.consensus().me();
    loop {
        let hidden_token = wanted.borrow_and_update().clone();
        if state
            .local()
            .member(node_id)
            .is_some_and(|own| own.parent_token != hidden_token)
            && let Err(error) = state
                .propose(Command::SetParentToken(SetParentToken {
                    node_id,
                    hidden_token,
                }))
                .await
        {
            tracing::debug!(%error, "cannot ask the members to vouch for this node; this is retried");
        }
        if let Ok(Err(_)) =
            tokio::time::timeout(std::time::Duration::from_secs(2), wanted.changed()).await
        {
            return;
        }
    }
}
