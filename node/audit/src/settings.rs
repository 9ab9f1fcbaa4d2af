//! The section `[audit]` of the configuration.

use std::path::{Path, PathBuf};

use chancery_audit_log::LogName;
use chancery_audit_log::write::Retention;
use chancery_config::{ConfigFile, DAY, MINUTE, boolean, duration, integer, one_of, path};
use serde::Deserialize;

/// Name of the default audit directory in the data directory.
pub const DIRECTORY: &str = "audit";

/// Most space above `storage.min_free_mib` that the audit log leaves to the store.
const MARGIN_MAX: u64 = 128 << 20;

/// Settings of the audit log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// Where the files are.
    pub directory: PathBuf,
    /// What the node does while it cannot write them.
    pub on_failure: OnFailure,
    /// Whether the ordinary log gets a copy of each event.
    pub to_log: bool,
    /// In the order of [`LogName::ALL`].
    pub retention: [Retention; 4],
    /// The node's data directory.
    pub data_dir: PathBuf,
    /// Free bytes below which the store takes no writes.
    pub store_min_free: u64,
}

/// What a node does while it cannot write events.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum OnFailure {
    /// It counts the lost events.
    Continue,
    /// It refuses every call that would have an event.
    Refuse,
}

impl Settings {
    /// Declares and reads the keys.
    #[rustfmt::skip]
    pub fn read(file: &mut ConfigFile, data_dir: Option<&Path>, store_min_free: u64) -> Self {
        let data_dir = data_dir.unwrap_or(Path::new("")).to_owned();
        let directory = file.optional("audit.directory", path(), "`audit` in `data_dir`",
            "Directory of this server's [audit log](guides/audit.md). Created with mode 0700. Each server needs its own.");
        let on_failure = file.or("audit.on_failure", one_of(&["continue", "refuse"]), "\"continue\"",
            "What the server does while it [cannot write events](reference/audit.md#if-events-cannot-be-written). `continue`: it counts them, and records the gap later. `refuse`: it answers `Unavailable` and is not ready.");
        let to_log = file.or("audit.to_log", boolean(), "true",
            "Also writes each event to the ordinary log, subject to `log_level`.");
        let (mib, age) = (|| integer::<u64>(1, 1 << 20), || duration(MINUTE, 36_500 * DAY));
        let retention = [
            (file.or("audit.admin.max_size_mib", mib(), "1024", "Most disk space, in MiB, for changes and other administrative events."),
             file.or("audit.admin.max_age", age(), "\"9600h\"", "Age after which they are deleted.")),
            (file.or("audit.issuance.max_size_mib", mib(), "1024", "Most disk space, in MiB, for events about SVIDs and tokens."),
             file.or("audit.issuance.max_age", age(), "\"2160h\"", "Age after which they are deleted.")),
            (file.or("audit.refusals.max_size_mib", mib(), "128", "Most disk space, in MiB, for refused calls and attestations."),
             file.or("audit.refusals.max_age", age(), "\"2160h\"", "Age after which they are deleted.")),
            (file.or("audit.checkpoints.max_size_mib", mib(), "256", "Most disk space, in MiB, for the checkpoints of all servers and of downstream clusters."),
             file.or("audit.checkpoints.max_age", age(), "\"9600h\"", "Age after which they are deleted.")),
        ];
        if directory.as_ref() == Some(&data_dir) {
            file.report("audit.directory", "is the same as data_dir; name a directory of its own");
        }
        Self {
            directory: directory.unwrap_or_else(|| data_dir.join(DIRECTORY)),
            on_failure,
            to_log,
            retention: retention.map(|(mib, age)| Retention { bytes: mib << 20, age }),
            data_dir,
            store_min_free,
        }
    }

    /// Free bytes of the store's disk below which this log takes no events. The admin log continues
    /// for as long as the store takes changes.
    pub(crate) fn floor(&self, log: LogName) -> u64 {
        match log {
            LogName::Admin => self.store_min_free,
            _ => self.store_min_free + self.margin(),
        }
    }

    /// Free bytes of the store's disk below which old events are deleted early.
    pub(crate) fn low_water(&self) -> u64 {
        (self.store_min_free + 2 * self.margin()).max(self.last_resort())
    }

    /// Free bytes of the store's disk below which the admin log gives way too. A store that has refused
    /// writes needs as many to take them again.
    pub(crate) fn last_resort(&self) -> u64 {
        self.store_min_free + self.store_min_free / 8
    }

    fn margin(&self) -> u64 {
        (self.store_min_free / 2).min(MARGIN_MAX)
    }
}
