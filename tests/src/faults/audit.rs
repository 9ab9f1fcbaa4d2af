//! Every acknowledged write of a round must be in the merged audit log of all nodes, once.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, ensure};
use serde_json::Value;

use super::clients::World;
use super::clients::journal::Journal;
use super::cluster::{Cluster, TRUST_DOMAIN};
use super::history::Outcome;
use crate::cluster::{bin_dir, text};

/// Checks the events of a round's journal, as `chancery audit search` returns them.
///
/// # Errors
/// The first violation.
pub(super) async fn check(
    cluster: &Cluster,
    world: &World,
    journal: &Journal,
) -> anyhow::Result<()> {
    let root = format!("spiffe://{TRUST_DOMAIN}");
    let node = &cluster.nodes[world.round % cluster.nodes.len()];
    let mut command = tokio::process::Command::new(bin_dir()?.join("chancery"));
    command.args("audit search -log admin -limit 0 -output json -socketPath".split(' '));
    command.arg(node.admin_socket()).arg("-spiffeIDPrefix");
    let output = command
        .arg(format!("{root}/journal/{}", world.round))
        .output()
        .await?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "audit search failed: {errors}");

    let (mut counts, mut indexes) = (BTreeMap::<String, usize>::new(), BTreeSet::new());
    for line in output.stdout.split_inclusive(|byte| *byte == b'\n') {
        let event: Value = serde_json::from_slice(line).with_context(|| text(&output))?;
        let is_whole = event["actor"]
            .as_str()
            .is_some_and(|actor| actor.starts_with("uid:"));
        ensure!(is_whole, "an audit event has no actor: {event}");
        let is_first = indexes.insert(event["log_index"].as_u64());
        ensure!(
            is_first,
            "the audit log has two events for one log index: {event}"
        );
        let id = event["after"]["spiffe_id"].as_str().unwrap_or_default();
        *counts.entry(id.replace(&root, "")).or_default() += 1;
    }
    for line in journal.lines() {
        let count = counts.get(&line.path).copied().unwrap_or(0);
        let allowed = match line.outcome {
            Outcome::Answer(_) => 1..=1,
            Outcome::Unknown => 0..=1,
            Outcome::Nothing => 0..=0,
        };
        let (path, outcome) = (line.path, line.outcome);
        ensure!(
            allowed.contains(&count),
            "{path} ({outcome:?}) has {count} audit events"
        );
    }
    Ok(())
}
