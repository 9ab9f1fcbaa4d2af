//! The plugins of `tests/interop/plugins`, which are built on SPIRE's published SDK.

use std::path::{Path, PathBuf};

use crate::cluster::bin_dir;
use crate::go;

/// Their Go module.
pub const MODULE: &str = "tests/interop/plugins";

/// Builds the one program with all plugins, and returns its path.
///
/// # Errors
/// Go's.
pub fn program() -> anyhow::Result<PathBuf> {
    let program = bin_dir()?.join("test-plugins");
    go::build(MODULE, &program)?;
    Ok(program)
}

/// A plugin with a folder, through which a test controls and observes all its processes.
pub struct TestPlugin {
    dir: tempfile::TempDir,
    table: String,
}

impl TestPlugin {
    /// `kind` is `server/` or `agent/` and the type of the plugin, such as `server/Notifier`.
    ///
    /// # Errors
    /// It cannot be built.
    pub fn new(kind: &str, name: &str) -> anyhow::Result<Self> {
        let dir = tempfile::tempdir()?;
        let table = format!(
            "[[plugins]]\ntype = '{}'\nname = '{name}'\nplugin_cmd = '{}'\nplugin_args = ['{kind}']\n\
             timeout = '5s'\nplugin_data = 'dir = \"{}\"'\n",
            kind.rsplit('/').next().unwrap_or(kind),
            program()?.display(),
            dir.path().display(),
        );
        Ok(Self { dir, table })
    }

    /// Its table for a configuration file.
    pub fn table(&self) -> &str {
        &self.table
    }

    /// Its folder.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// From now on, each call lets the plugin `crash`, `hang`, return an `error` or an `invalid`
    /// response. With an empty text it works again.
    ///
    /// # Errors
    /// The system's.
    pub fn set_fault(&self, fault: &str) -> anyhow::Result<()> {
        Ok(std::fs::write(self.dir().join("fault"), fault)?)
    }

    /// What it has recorded that begins with `start`, each with the process ID of its server or
    /// agent.
    pub fn events(&self, start: &str) -> Vec<(u32, String)> {
        let text = std::fs::read_to_string(self.dir().join("events")).unwrap_or_default();
        let events = text.lines().filter_map(|line| {
            let (parent, event) = line.split_once(' ')?;
            Some((parent.parse().ok()?, event.to_owned()))
        });
        events
            .filter(|(_, event)| event.starts_with(start))
            .collect()
    }
}
