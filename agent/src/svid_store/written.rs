//! The secrets that this agent may have written to a store, in a file in `data_dir`.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use chancery_base::replace_file;

/// Targets of one store. The file has one for each line.
pub(super) struct Written {
    path: PathBuf,
    targets: BTreeSet<String>,
}

impl Written {
    pub(super) fn load(data_dir: &Path, store: &str) -> Self {
        let path = data_dir.join(format!("svid-store-{store}.txt"));
        let text = std::fs::read_to_string(&path).unwrap_or_else(|error| {
            if error.kind() != io::ErrorKind::NotFound {
                let path = path.display();
                tracing::error!(%path, %error, "secrets of deleted entries may remain in the SVID store");
            }
            String::new()
        });
        let targets = text.lines().map(str::to_owned).collect();
        Self { path, targets }
    }

    pub(super) fn targets(&self) -> &BTreeSet<String> {
        &self.targets
    }

    /// Replaces the targets, on disk first.
    pub(super) async fn set(&mut self, targets: BTreeSet<String>) -> anyhow::Result<()> {
        if targets != self.targets {
            let text: String = targets.iter().flat_map(|target| [target, "\n"]).collect();
            let path = self.path.clone();
            let written =
                tokio::task::spawn_blocking(move || replace_file(&path, text.as_bytes())).await?;
            written.with_context(|| format!("cannot write {}", self.path.display()))?;
            self.targets = targets;
        }
        Ok(())
    }
}
