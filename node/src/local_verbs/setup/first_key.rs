//! The recovery key of a new cluster.

use std::io::IsTerminal as _;
use std::path::PathBuf;

use anyhow::{bail, ensure};
use chancery_backup::{Folder, RecoveryKey};
use chancery_commands::NodeFlags;
use chancery_server_config::Config;
use chancery_setup::Machine;

use super::membership;
use crate::local_verbs::backup::recovery_key::{deliver, read};

/// The file for the key, or `None` for the terminal. On a packaged server, a default file would stay beside the backups.
pub(super) fn destination(
    machine: &Machine<'_>,
    flags: &NodeFlags,
) -> anyhow::Result<Option<PathBuf>> {
    if flags.recovery_key_file.is_some() || std::io::stdout().is_terminal() {
        return Ok(flags.recovery_key_file.clone());
    }
    ensure!(
        !machine.is_packaged(),
        "there is no terminal to show the recovery key; pass -recoveryKeyFile FILE, and move that file off this machine"
    );
    Ok(Some(machine.secret("recovery-key")))
}

/// Gives a new cluster its key, also when an interrupted command is repeated. The server may have started meanwhile,
/// because systemd starts it at boot.
pub(super) fn create(
    machine: &mut Machine<'_>,
    flags: &NodeFlags,
    config: &Config,
) -> anyhow::Result<()> {
    let folder = Folder::of(&config.data_dir);
    let Some(member) = membership(config)?.filter(|_| !machine.is_dry_run()) else {
        return Ok(());
    };
    let existing = folder.key(&member.cluster_id)?.map(|key| key.id());
    let is_new = !member.store_made || folder.is_first_key_due();
    if !is_new || existing.is_some() {
        match (&flags.recovery_key_file, existing) {
            (None, _) => {}
            (Some(_), None) => bail!("the cluster has no recovery key; create one with `chancery backup recovery-key`"),
            (Some(file), Some(id)) if file.exists() => ensure!(
                read(Some(file))?.id() == id,
                "{} does not have the cluster's recovery key {id}; to create another, run `chancery backup recovery-key -replace`",
                file.display()
            ),
            // The first run has said to move the file away.
            (Some(file), Some(id)) => machine.say(&format!(
                "Warning: not writing {}, because the cluster has the recovery key {id} already. If that is lost, run `chancery backup recovery-key -replace`.",
                file.display()
            ))?,
        }
        return Ok(());
    }
    let file = destination(machine, flags)?;
    let key = match file.as_ref().filter(|file| file.exists()) {
        Some(file) => {
            let key = read(Some(file))?;
            machine.say(&format!(
                "Using the recovery key {} in {}. Move that file off this machine.",
                key.id(),
                file.display()
            ))?;
            key
        }
        None => {
            let key = RecoveryKey::generate();
            machine.say(&deliver(&key, file.as_deref(), &mut std::io::stdout())?)?;
            key
        }
    };
    if let Some(file) = &file {
        folder.note_recovery_key_file(file)?;
    }
    folder.set_key(&key.writer_key(&member.cluster_id, 1))
}
