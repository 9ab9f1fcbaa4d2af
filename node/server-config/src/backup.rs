//! `[backup]`: where full backups go.

use std::path::PathBuf;

use chancery_config::{ConfigFile, boolean, integer, path, text};

/// The settings of full backups.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Backup {
    /// Address of an S3-compatible store.
    pub store: Option<String>,
    /// Folder into which the server itself writes them.
    pub directory: Option<PathBuf>,
    /// Daily files that stay there.
    pub keep: u16,
    /// File with the key that writes them.
    pub key_file: Option<PathBuf>,
    /// Whether that file is needed to found a cluster, and a missing recovery key is a condition.
    pub require_key: bool,
}

#[rustfmt::skip]
pub(super) fn read(file: &mut ConfigFile) -> Backup {
    let store = file.optional("backup.store", text(1_024), "none", "[Address](runbooks/back-up-and-restore.md#the-object-store) of an S3-compatible store, to which each server sends its full backups and its admin log, encrypted for the recovery key.");
    check_address(file, "backup.store", store.as_deref());
    Backup {
        store,
        directory: file.optional("backup.directory", path(), "none", "Folder into which the server itself writes full backups, for machines without the package's timer."),
        keep: file.or("backup.keep", integer(1, 65_535), "14", "Number of daily backups that stay in `backup.directory`."),
        key_file: file.optional("backup.key_file", path(), "none", "File with the key that writes full backups, from `chancery backup recovery-key -writerKeyFile`. The cluster uses it unless it has a newer key."),
        require_key: file.or("backup.require_key", boolean(), "false", "Servers in `cluster.peers` form no new cluster without `backup.key_file`. An existing cluster without a recovery key keeps running, and reports `full_backup_missing`."),
    }
}

pub(super) fn check_address(file: &mut ConfigFile, key: &str, address: Option<&str>) {
    if let Some(address) = address {
        file.check(key, address.parse::<chancery_backup::store::Address>());
    }
}
