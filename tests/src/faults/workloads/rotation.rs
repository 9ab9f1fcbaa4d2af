//! Replaces the X.509 root as the runbook says. The department then needs a new CA certificate too.
//!
//! The new root is prepared before a round. During the fault it is activated, and the old one tainted.
//! A later round revokes the old one, once the agents and the department no longer hold its SVIDs.

use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use serde_json::Value;

use super::programs::{DEPARTMENT, START_LIMIT, cli};
use super::site::{HOST, Site, lock};
use crate::cluster::eventually;
use crate::faults::clients::{CALL_LIMIT, World};

const PAUSE: Duration = Duration::from_millis(700);

#[derive(Default)]
pub(super) struct Rotation {
    next: Mutex<Step>,
    done: Mutex<Vec<String>>,
}

/// The next step, with the ID of the old root.
#[derive(Clone, Default, PartialEq)]
enum Step {
    #[default]
    Prepare,
    Activate {
        old: String,
        new: String,
    },
    Taint(String),
    Revoke(String),
}

impl Rotation {
    pub(super) async fn prepare(&self, root: &Site, department: &Site) -> anyhow::Result<()> {
        if *lock(&self.next) != Step::Prepare {
            return Ok(());
        }
        let socket = &root.admin_sockets[0];
        let old = id(&command(socket, "show").await?["active"])?;
        let new = id(&command(socket, "prepare").await?["prepared_authority"])?;
        eventually("the new root at all workloads", START_LIMIT, || async {
            Ok([root, department]
                .iter()
                .all(|site| site.judge().all_trust(&new))
                .then_some(()))
        })
        .await?;
        *lock(&self.next) = Step::Activate { old, new };
        Ok(())
    }

    /// Tries the next step at one node after the other.
    pub(super) async fn run(self: Arc<Self>, world: World, root: Arc<Site>) {
        // The round's other clients keep the SVIDs that they had at its start.
        let may_revoke = matches!(*lock(&self.next), Step::Taint(_) | Step::Revoke(_));
        for socket in root.admin_sockets.iter().cycle().skip(world.round) {
            let step = lock(&self.next).clone();
            if !world.is_running()
                || step == Step::Prepare
                || (matches!(step, Step::Revoke(_)) && !may_revoke)
            {
                return;
            }
            if let Ok(Ok((done, next))) = tokio::time::timeout(CALL_LIMIT, step.take(socket)).await
            {
                *lock(&self.next) = next;
                lock(&self.done).push(format!("a root was {done}"));
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Describes the steps since the last call.
    pub(super) fn take_steps(&self) -> Vec<String> {
        std::mem::take(&mut lock(&self.done))
    }
}

impl Step {
    /// Returns what was done, and the next step. An earlier try may have taken effect without an answer.
    async fn take(self, socket: &Path) -> anyhow::Result<(&'static str, Self)> {
        let shown = command(socket, "show").await?;
        match self {
            Self::Prepare => anyhow::bail!("roots are prepared between the rounds"),
            Self::Activate { old, new } => {
                if id(&shown["active"])? != new {
                    command(socket, &format!("activate -authorityID {new}")).await?;
                }
                Ok(("activated", Self::Taint(old)))
            }
            Self::Taint(old) => match command(socket, &format!("taint -authorityID {old}")).await {
                Err(error) if !error.to_string().contains("already tainted") => Err(error),
                _ => Ok(("tainted", Self::Revoke(old))),
            },
            Self::Revoke(old) => {
                if id(&shown["old"]).is_ok_and(|id| id == old) {
                    let all = shown["holders"]["authorities"]
                        .as_array()
                        .context("holders")?;
                    let of_old = all.iter().find(|held| held["authority_id"] == *old);
                    let holders =
                        of_old.context("the old root's holders")?["display_names"].to_string();
                    // Hosts that share an ID are shown as NAME@SUFFIX.
                    let shared = format!("{}@", HOST.trim_start_matches('/'));
                    let awaited = [HOST, &shared, DEPARTMENT];
                    ensure!(
                        !awaited.iter().any(|name| holders.contains(name)),
                        "{holders}"
                    );
                    // The simulated agents of earlier rounds remain holders.
                    command(socket, &format!("revoke -force -authorityID {old}")).await?;
                }
                Ok(("revoked", Self::Prepare))
            }
        }
    }
}

async fn command(socket: &Path, words: &str) -> anyhow::Result<Value> {
    let output = cli(socket, &format!("localauthority x509 {words} -output json")).await?;
    Ok(serde_json::from_str(&output)?)
}

fn id(authority: &Value) -> anyhow::Result<String> {
    Ok(authority["authority_id"]
        .as_str()
        .context("an authority")?
        .to_owned())
}
