//! `backup verify` of a full backup: does what `init -restore` would, in a temporary folder. Keys stay in memory.

use anyhow::bail;
use chancery_commands::BackupVerify;
use chancery_config::set_key;
use chancery_raft_store::model::Authority;
use chancery_server_config::Config;
use serde::Serialize;

use crate::backup::roots::{self, Continuation};
use crate::backup::{Backup, Options, Purpose, ReplayReport, temporary_folder};
use crate::local_verbs::setup::use_token;

/// What the report has for a full backup.
#[derive(Debug, Serialize)]
pub(super) struct Rehearsal {
    pub(super) recovery_key_id: String,
    /// `None` if the key is in an HSM or a plugin, and was not tried.
    pub(super) ca_key: Option<String>,
    pub(super) servers: Vec<String>,
    pub(super) lacks: Vec<String>,
    /// What a restore would apply from the admin logs that came with the backup.
    pub(super) replay: ReplayReport,
}

pub(super) fn run(verb: &BackupVerify, backup: &Backup) -> anyhow::Result<Rehearsal> {
    let problems = &backup.manifest.problems;
    anyhow::ensure!(
        problems.is_empty(),
        "the backup is incomplete, because its server could not read {}",
        problems.join("; ")
    );
    let mut settings = backup.settings.clone();
    let _unpacked = backup.unpack(&mut settings)?;
    let scratch = temporary_folder()?;
    set_key(
        &mut settings,
        "data_dir",
        scratch.path().display().to_string().into(),
    );
    if let Some(pin_file) = &verb.pin_file {
        use_token(
            &mut settings,
            verb.hsm.as_deref(),
            &std::path::absolute(pin_file)?,
        )?;
    }
    let config = Config::parse(&settings.to_string(), "the settings in the backup")?;
    let in_token = |authority: &Authority| match verb.pin_file {
        Some(_) => roots::in_token(&config, authority),
        None => Err("no -pinFile is given".to_owned()),
    };
    let options = Options {
        purpose: Purpose::Rehearsal,
        ..Options::default()
    };
    let restore = backup.check(&config, &options, &[&backup.open_keys()?], &in_token)?;
    let ca_key = match &restore.checked.continuation {
        Some(Continuation::Untried(why)) if verb.pin_file.is_some() => {
            bail!("found no usable key for a root that hosts trust, because {why}")
        }
        Some(Continuation::Untried(_)) | None => None,
        Some(found) => Some(found.to_string()),
    };
    Ok(Rehearsal {
        recovery_key_id: backup
            .key
            .as_ref()
            .map(chancery_backup::RecoveryKey::id)
            .unwrap_or_default(),
        ca_key,
        servers: backup
            .facts
            .members
            .iter()
            .map(|member| member.api_address.clone())
            .collect(),
        lacks: backup.manifest.lacks.clone(),
        replay: restore.rehearse(&config)?,
    })
}
