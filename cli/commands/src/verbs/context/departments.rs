//! `context add-departments`.

use std::collections::BTreeSet;

use chancery_admin_client::contexts::{Context, ContextFiles, Contexts};
use chancery_admin_client::error::CliError;
use chancery_admin_client::host::Host;
use chancery_admin_client::network::Node;
use chancery_admin_client::session::{Common, Session};
use chancery_admin_client::target::Target;
use chancery_admin_client::{estate, input, text};
use chancery_api::chancery::cluster::v1::ReportedMember;
use clap::Args;

/// `context add-departments`.
#[derive(Debug, Args)]
#[command(
    after_help = "Example:\n  chancery context add-departments -context prod\n\n\
    The contexts are named like prod.payments. They pin the server keys that each cluster has reported to the parent."
)]
pub(crate) struct AddDepartments {
    /// Replaces contexts that exist
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    pub(super) common: Common,
}

impl AddDepartments {
    pub(super) fn add(&self, contexts: &Contexts, host: &mut Host<'_>) -> Result<String, CliError> {
        let target = self.common.target.resolve_remote(host)?;
        let parent = target
            .files
            .clone()
            .ok_or(CliError::Flags("name the parent's context with -context"))?;
        let provider_ca_file = &parent.load()?.provider_ca_file;
        let (discovery, mut clusters) = Session::run_at(
            Target::Remote(target.clone()),
            self.common.output,
            host,
            async |session| {
                let clusters = estate::clusters(session).await?;
                Ok((
                    target.network.discovery().await?.unwrap_or_default(),
                    clusters,
                ))
            },
        )?;
        // A parent that is itself a department passes on only what the user trusts there.
        let providers = target.network.context.providers.clone().unwrap_or_else(|| {
            discovery
                .providers
                .iter()
                .filter(|p| !p.is_for_jobs)
                .map(Into::into)
                .collect()
        });
        // A restored cluster leaves the report of its old ID behind.
        clusters.sort_by_key(|cluster| (cluster.department.clone(), cluster.age_seconds));
        let (mut page, mut seen) = (String::new(), BTreeSet::new());
        for cluster in clusters {
            let files = contexts.named(&format!("{}.{}", parent.name, cluster.department))?;
            let node = |ReportedMember {
                            id,
                            address,
                            key_sha256,
                            ..
                        }| Node {
                id,
                address,
                key_sha256,
            };
            let nodes: Vec<_> = cluster
                .members
                .into_iter()
                .map(node)
                .filter(|node| !node.address.is_empty())
                .collect();
            if !seen.insert(files.name.clone()) || nodes.is_empty() {
                let warning = format!(
                    "cluster {:?} gets no context: it has reported no address of a server, or department {} has another one; use \
                     `chancery context add`",
                    cluster.cluster_id, cluster.department
                );
                input::warn(&[warning], host)?;
            } else if files.exists() && !self.force {
                page += &format!("The context {} exists.\n", files.name);
            } else if cluster.cluster_id == discovery.cluster_id
                || has_other_context(contexts, &files, &cluster.cluster_id, &nodes)
            {
                let warning = format!(
                    "department {} gets no context: another context is for the cluster that it reports",
                    cluster.department
                );
                input::warn(&[warning], host)?;
            } else {
                page += &format!(
                    "Added the context {} with {}.\n",
                    files.name,
                    text::count(nodes.len(), "node", "nodes")
                );
                files.delete_key()?;
                files.save(&Context {
                    servers: nodes.iter().map(|node| node.address.clone()).collect(),
                    trust_domain: Some(cluster.trust_domain),
                    nodes,
                    provider_ca_file: provider_ca_file.clone(),
                    cluster_id: Some(cluster.cluster_id),
                    providers: Some(providers.clone()),
                    ..Context::default()
                })?;
            }
        }
        Ok(match seen.is_empty() {
            true => "No department that you can see has a cluster of its own.\n".to_owned(),
            false => page + "To sign in, run `chancery login -allContexts`.\n",
        })
    }
}

fn has_other_context(
    contexts: &Contexts,
    own: &ContextFiles,
    cluster_id: &str,
    nodes: &[Node],
) -> bool {
    let is_reported = |pinned: &Node| {
        nodes
            .iter()
            .any(|node| node.key_sha256 == pinned.key_sha256)
    };
    contexts
        .all()
        .iter()
        .filter(|other| other.name != own.name)
        .filter_map(|other| other.load().ok())
        .any(|other| {
            other.cluster_id.as_deref() == Some(cluster_id) || other.nodes.iter().any(is_reported)
        })
}
