//! `cluster init` and `cluster rejoin`, for a node that is stopped.

use std::path::Path;

use chancery_admin_client::Host;
use chancery_commands::{ClusterInit, ClusterRejoin};
use chancery_server_config::{Config, Overrides};

use crate::app;

pub(super) fn init(verb: &ClusterInit, host: &mut Host<'_>) -> anyhow::Result<()> {
    let config = load_config(&verb.config, verb.expand_env, host)?;
    let id = app::init_cluster(&config)?;
    host.out(&format!(
        "Cluster {id} founded with this node as node 1. Start its server; invite others with `chancery invite server`.\n"
    ))?;
    Ok(())
}

pub(super) fn rejoin(verb: &ClusterRejoin, host: &mut Host<'_>) -> anyhow::Result<()> {
    let config = load_config(&verb.config, verb.expand_env, host)?;
    let dir = config.data_dir.display();
    let text = if verb.yes {
        match app::set_aside(&config)? {
            None => format!("{dir} belongs to no cluster: nothing to set aside.\n"),
            Some(aside) => {
                let was = match aside.node_id {
                    0 => "What was there".to_owned(),
                    id => format!("What was node {id} of cluster {}", aside.cluster_id),
                };
                format!(
                    "{was} is in {} now: it holds keys and the state, remove it when nobody needs it.\n\
                     At its next start this node joins anew, by its token or the list of nodes, under a new id.\n",
                    aside.to.display()
                )
            }
        }
    } else {
        format!(
            "Would set aside everything in {dir}: the node would forget what it is, and join anew under a new id.\n\
             Take its old id out of the cluster first (chancery cluster remove), then repeat with -yes.\n"
        )
    };
    host.out(&text)?;
    if verb.yes && config.cluster.peers.is_empty() && config.cluster.join_token_file.is_some() {
        host.err("To join, this node needs a new invitation: run `chancery invite server` on a member, and `chancery join` here.\n")?;
    }
    Ok(())
}

/// Reads the configuration of a stopped node, with `-expandEnv` as `server run` does.
pub(super) fn load_config(
    file: &Path,
    expand_env: bool,
    host: &Host<'_>,
) -> anyhow::Result<Config> {
    // So that commands work in the chart's pods as they are typed elsewhere.
    let is_in_pod = (host.variable)("POD_NAME").is_some()
        && chancery_config::read_text(file).is_ok_and(|text| text.contains("${POD_NAME}"));
    let variable = (expand_env || is_in_pod).then_some(host.variable);
    Ok(Config::load_with(file, &Overrides::default(), variable)?)
}
