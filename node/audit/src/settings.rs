//! The section `[audit]` of the configuration.

use std::path::{Path, PathBuf};
use std::time::Duration;

use chancery_cluster::disk::Margin;
use chancery_config::{ConfigFile, DAY, MINUTE, boolean, duration, integer, one_of, path};
use serde::Deserialize;

/// Name of the default audit directory in the data directory.
pub const DIRECTORY: &str = "audit";

/// Settings of the audit log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// Where the files are.
    pub directory: PathBuf,
    /// What the node does while it cannot write them. Without a choice it refuses, but after an upgrade
    /// only once it has had its reserve.
    pub on_failure: Option<OnFailure>,
    /// Bytes that are set aside for events on a full disk.
    pub reserve: u64,
    /// Whether the ordinary log gets a copy of each event.
    pub to_log: bool,
    /// In the order of [`crate::LogName::ALL`].
    pub limits: [Limits; 4],
    /// The node's data directory.
    pub data_dir: PathBuf,
    /// The free space that the store needs there.
    pub store: Margin,
}

/// How much of one log is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Most disk space; without it, a share of the disk.
    pub bytes: Option<u64>,
    /// Age after which events are deleted.
    pub age: Duration,
}

/// What a node does while it cannot write events.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum OnFailure {
    /// It issues all SVIDs, and counts the lost events.
    Continue,
    /// It issues no SVIDs to workloads.
    Refuse,
}

impl Settings {
    /// Declares and reads the keys.
    #[rustfmt::skip]
    pub fn read(file: &mut ConfigFile, data_dir: Option<&Path>, store: Margin) -> Self {
        let data_dir = data_dir.unwrap_or(Path::new("")).to_owned();
        let directory = file.optional("audit.directory", path(), "`audit` in `data_dir`",
            "Directory of this server's [audit log](guides/audit.md). Created with mode 0700. Each server needs its own.");
        let on_failure = file.optional("audit.on_failure", one_of(&["continue", "refuse"]), "`\"refuse\"`",
            "What the server does while it [cannot write events](guides/audit.md#if-events-cannot-be-written). `refuse`: it issues no SVIDs to workloads. `continue`: it issues them without events, and records the gap later.");
        let reserve = file.optional("audit.reserve_mib", integer::<u64>(0, 1 << 20), "half of `storage.reserve_mib`",
            "Disk space, in MiB, that the server sets aside so that it can write events [when the disk is full](guides/audit.md#if-the-disk-fills-up).");
        let to_log = file.or("audit.to_log", boolean(), "true",
            "Also writes each event to the ordinary log, subject to `log_level`.");
        let (mib, age) = (|| integer::<u64>(1, 1 << 20), || duration(MINUTE, 36_500 * DAY));
        let limits = [
            (file.optional("audit.admin.max_size_mib", mib(), "5 % of the disk", "Most disk space, in MiB, for changes and other administrative events."),
             file.or("audit.admin.max_age", age(), "\"9600h\"", "Age after which they are deleted.")),
            (file.optional("audit.issuance.max_size_mib", mib(), "20 % of the disk", "Most disk space, in MiB, for events about SVIDs and tokens."),
             file.or("audit.issuance.max_age", age(), "\"2160h\"", "Age after which they are deleted.")),
            (file.optional("audit.refusals.max_size_mib", mib(), "1 % of the disk", "Most disk space, in MiB, for refused calls and attestations."),
             file.or("audit.refusals.max_age", age(), "\"2160h\"", "Age after which they are deleted.")),
            (file.optional("audit.checkpoints.max_size_mib", mib(), "2 % of the disk", "Most disk space, in MiB, for the checkpoints of all servers and of downstream clusters."),
             file.or("audit.checkpoints.max_age", age(), "\"9600h\"", "Age after which they are deleted.")),
        ];
        if directory.as_ref() == Some(&data_dir) {
            file.report("audit.directory", "is the same as data_dir; name a directory of its own");
        }
        Self {
            directory: directory.unwrap_or_else(|| data_dir.join(DIRECTORY)),
            on_failure,
            to_log,
            reserve: reserve.map_or(store.reserve / 2, |mib| mib << 20),
            limits: limits.map(|(mib, age)| Limits { bytes: mib.map(|mib| mib << 20), age }),
            data_dir,
            store,
        }
    }
}
