//! Waits for conditions in `cluster status`.

use anyhow::{Context as _, ensure};
use serde_json::Value;

use crate::cluster::{Cluster, LIMIT, Node, eventually, text};

/// The condition with this name in the JSON of `cluster status` or `healthcheck`.
pub fn find(report: &Value, name: &str) -> Option<Value> {
    let mut all = report["conditions"].as_array()?.iter();
    all.find(|condition| condition["name"] == name).cloned()
}

impl Cluster {
    /// Waits until the status of `node` lists a condition with this name, and returns it.
    ///
    /// # Errors
    /// It does not within [`LIMIT`].
    pub async fn condition(&self, node: &Node, name: &str) -> anyhow::Result<Value> {
        eventually(name, LIMIT, || async {
            let status = self.status(node)?;
            find(&status, name)
                .map(Some)
                .context(status["advice"].to_string())
        })
        .await
    }

    /// Waits until `node` says that all is well.
    ///
    /// # Errors
    /// It does not within [`LIMIT`].
    pub async fn until_well(&self, node: &Node) -> anyhow::Result<()> {
        eventually("no conditions", LIMIT, || async {
            let page = text(&self.cli(node, &["cluster", "status"])?);
            ensure!(page.trim_end().ends_with("All is well."), "{page}");
            Ok(Some(()))
        })
        .await
    }
}
