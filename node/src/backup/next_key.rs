//! Chooses the key for the backups of a restored or recovered cluster. A key that was replaced may have leaked.

use anyhow::{bail, ensure};
use chancery_backup::{Folder, RecoveryKey, WriterKey};
use chancery_base::environment;
use chancery_server_config::Config;

use super::{Backup, Checked};

/// What a restore or a recovery knows about the recovery keys.
pub(crate) struct NextKey<'a> {
    pub(crate) config: &'a Config,
    pub(crate) backup: Option<&'a Backup>,
    pub(crate) checked: &'a Checked,
}

impl NextKey<'_> {
    /// The key with which the cluster continues, if it has any. Fails if that key was replaced.
    pub(crate) fn kept(&self) -> anyhow::Result<Option<WriterKey>> {
        let key = self.newest();
        if let Some(id) = key
            .as_ref()
            .map(WriterKey::id)
            .filter(|id| self.is_replaced(id))
        {
            bail!(
                "nothing was changed, because the recovery key {id} was replaced later, and may have leaked. Add \
                 -newRecoveryKeyFile FILE with the current key; if FILE does not exist, a new key is written to it. In [recovery], \
                 set new_recovery_key_file to an existing file"
            );
        }
        Ok(key)
    }

    /// Continues with a key that the operator has named. Fails if that key was replaced too.
    pub(crate) fn replaced_by(&self, key: &RecoveryKey) -> anyhow::Result<WriterKey> {
        ensure!(
            !self.is_replaced(&key.id()),
            "the recovery key {} was replaced too; name the current one, or a new one",
            key.id()
        );
        let after_known = self
            .newest()
            .map_or(0, |known| known.generation.saturating_add(1));
        Ok(key.writer_key("", after_known.max(environment::now().unsigned_abs())))
    }

    /// The key that the running servers would prefer, of those in `backup.key_file`, the backup and the data directory.
    fn newest(&self) -> Option<WriterKey> {
        // The running server reports a file that it cannot read.
        let configured = self
            .config
            .backup
            .key_file
            .as_ref()
            .and_then(|file| WriterKey::read(file).ok());
        let own = Folder::of(&self.config.data_dir).any_key().ok().flatten();
        [configured, self.backup.and_then(Backup::writer_key), own]
            .into_iter()
            .flatten()
            .max_by_key(|key| key.generation)
    }

    fn is_replaced(&self, id: &str) -> bool {
        let is_opening = |backup: &Backup| backup.key.as_ref().is_some_and(|key| key.id() == id);
        self.checked.replay.has_replaced(id)
            || self
                .backup
                .is_some_and(|backup| backup.is_key_replaced && is_opening(backup))
    }
}
