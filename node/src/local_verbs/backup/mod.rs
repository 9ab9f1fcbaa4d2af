//! `backup inspect`, `backup verify`, `backup restore`, and the last step of `backup save` and `copy`.

pub(super) mod full;
pub(super) mod recovery_key;
mod rehearsal;
mod report;

use std::fs::File;
use std::path::Path;
use std::sync::Arc;

use anyhow::bail;
use chancery_admin_client::{Format, Host, output, text};
use chancery_backup::Folder;
use chancery_backup::store::Address;
use chancery_commands::{BackupFile, BackupRestore, BackupVerify, ReceivedBackup};
use chancery_explain::shell_word;
use chancery_raft_store::identity_record::IdentityRecord;
use chancery_raft_store::snapshot;
use chancery_server_config::Config;

use self::report::Report;
use super::cluster::load_config;
use super::operator;
use crate::app::lock_data_dir;
use crate::backup::{
    self, Backup, BackupError, Depth, Input, Options, Renewed, Repeat, ReplayReport,
};

/// Verifies a backup that `backup save` or `copy` received, and only then gives the file its name.
pub(super) fn keep(received: ReceivedBackup, host: &mut Host<'_>) -> anyhow::Result<()> {
    let (survey, bytes) = match Input::File(received.path()).survey(Depth::Verify) {
        Err(BackupError::Encrypted(_)) if !received.is_for_directory() => {
            let file = received.keep("", 0, log_index, host)?;
            return Ok(host.err(&format!("Wrote {}. It is a full backup, which only `backup verify` with its recovery key can check.\n", file.display()))?);
        }
        surveyed => surveyed?,
    };
    let origin = survey.header.origin.as_ref();
    let origin = origin.ok_or_else(|| BackupError::Snapshot(received.path().to_owned()))?;
    let format = received.output();
    let created_unix_s = origin.created_at_ms.div_euclid(1000);
    let file = received.keep(&survey.header.cluster_id, created_unix_s, log_index, host)?;
    print(&Report::new(&file, bytes, &survey, true), format, host)
}

/// `None` if the file is not a readable backup.
fn log_index(path: &Path) -> Option<u64> {
    // Opening a named pipe would wait for a writer.
    let file = path.is_file().then(|| File::open(path))?.ok()?;
    snapshot::applied_index(file).ok()
}

pub(super) fn inspect(file: &BackupFile, host: &mut Host<'_>) -> anyhow::Result<()> {
    let (survey, bytes) = Input::named(&file.file, &mut *host.stdin).survey(Depth::Inspect)?;
    print(
        &Report::new(&file.file, bytes, &survey, false),
        file.output,
        host,
    )
}

pub(super) fn verify(verb: &BackupVerify, host: &mut Host<'_>) -> anyhow::Result<()> {
    let input = Input::named(&verb.backup.file, &mut *host.stdin);
    let wanted = backup::Wanted {
        picks_cluster: true,
        ..Default::default()
    };
    let backup = Backup::open(input, &wanted, || {
        recovery_key::read(verb.recovery_key_file.as_ref())
    })?;
    let mut report = Report::new(Path::new(&backup.name), backup.bytes, &backup.survey, true);
    report.full = backup
        .is_full()
        .then(|| rehearsal::run(verb, &backup))
        .transpose()?;
    print(&report, verb.backup.output, host)?;
    if let Some(full) = report.full.filter(|_| Address::is_meant(&backup.name)) {
        warn(&backup, host)?;
        host.err(&full.replay.to_string())?;
    }
    Ok(())
}

fn warn(backup: &Backup, host: &mut Host<'_>) -> anyhow::Result<()> {
    Ok(backup
        .warnings
        .iter()
        .try_for_each(|warning| host.err(&format!("Warning: {warning}\n")))?)
}

fn print(report: &Report, format: Format, host: &mut Host<'_>) -> anyhow::Result<()> {
    let text = match format {
        Format::Json => output::value_json(report)?,
        Format::Pretty | Format::Table => report.pretty(),
    };
    host.out(&text)?;
    Ok(())
}

pub(super) fn restore(verb: &BackupRestore, host: &mut Host<'_>) -> anyhow::Result<()> {
    let config = load_config(&verb.config, verb.expand_env, host)?;
    let by = operator(host);
    let format = verb.backup.output;
    // A dry run works beside a running server.
    let lock = (!verb.dry_run)
        .then(|| lock_data_dir(&config.data_dir))
        .transpose()?
        .map(Arc::new);
    let wanted = recovery_key::wanted(&verb.restore, host.now_unix_s)?;
    let input = Input::named(&verb.backup.file, &mut *host.stdin);
    let backup = Backup::open(input, &wanted, || {
        recovery_key::read(verb.recovery_key_file.as_ref())
    })?;
    warn(&backup, host)?;
    let options = Options::of_flags(&verb.restore, host.now_unix_s);
    if let Some(lock) = &lock {
        let is_unused = IdentityRecord::load(&config.data_dir)
            .is_ok_and(|record| record.is_some_and(|record| record.boot == 0));
        let report = ReplayReport::load(&config.data_dir).filter(|_| is_unused);
        match (backup.repeat_in(&config.data_dir, &options), report) {
            (Repeat::Same, Some(report)) => {
                host.err("This server is restored from that backup already. Start it.\n")?;
                return print_report(&report, format, host);
            }
            (Repeat::Different(how), _) => bail!(
                "{how}.\nNothing was changed. To start anew, repeat this command after setting the old state aside:\n  \
                 chancery cluster rejoin -config {}{} -yes",
                shell_word(&verb.config.display().to_string()),
                if verb.expand_env { " -expandEnv" } else { "" }
            ),
            _ => backup::check_empty(&config.data_dir, lock)?,
        }
    }
    let restore = backup.check_for_server(&config, &options)?;
    let folder = Folder::of(&config.data_dir);
    let next = backup::NextKey {
        config: &config,
        backup: Some(&backup),
        checked: &restore.checked,
    };
    let key = recovery_key::after_restore(&next, &verb.restore, lock.is_some(), &mut |text| {
        Ok(host.err(text)?)
    })?;
    let Some(lock) = lock else {
        host.err("This is a dry run. A restore would report:\n")?;
        return print_report(&restore.rehearse(&config)?, format, host);
    };
    key.map(|key| folder.set_key(&key)).transpose()?;
    let renewed = restore.run(&config, lock, by)?;
    recovery_key::note_files(&config, verb.recovery_key_file.as_ref(), &verb.restore)?;
    print_renewed(&renewed, &config, format, host)
}

fn print_report(report: &ReplayReport, format: Format, host: &mut Host<'_>) -> anyhow::Result<()> {
    if format == Format::Json {
        host.out(&output::value_json(&serde_json::json!({"replay": report}))?)?;
    }
    Ok(host.err(&report.to_string())?)
}

/// Prints the result of a restore or recovery, and the next steps.
pub(super) fn print_renewed(
    renewed: &Renewed,
    config: &Config,
    format: Format,
    host: &mut Host<'_>,
) -> anyhow::Result<()> {
    let begun = &renewed.begun;
    let aside = renewed.aside.as_ref().map(|dir| dir.display().to_string());
    let text = match format {
        Format::Json => output::value_json(&serde_json::json!({
            "cluster_id": begun.cluster_id,
            "trust_domain": begun.trust_domain,
            "node_id": begun.node_id.to_string(),
            "log_index": begun.log_index,
            "how": backup::ended(&begun.past),
            "from_cluster_id": begun.past.cluster_id,
            "from_log_index": begun.past.log_index,
            "state_of": text::rfc3339(begun.past.state_at_ms.div_euclid(1000)),
            "by": begun.past.ended_by,
            "data_dir": config.data_dir.display().to_string(),
            "kept_in": aside,
            "discarded_join_tokens": begun.discarded_join_tokens,
            "commands_to_repeat": renewed.replay.commands_to_repeat,
            "replay": renewed.replay,
        }))?,
        Format::Pretty | Format::Table => {
            let kept = aside.map_or_else(String::new, |dir| {
                format!("What was there is kept in {dir}; nothing reads it.\n")
            });
            format!(
                "Node {} of the new cluster {} is in {}, with the state of cluster {} at log position {} ({}).\n\
                 {kept}Start it. The other nodes join with empty data directories, by `chancery invite server` or by their peer list.\n\
                 Its join tokens were discarded ({} unused): create new ones for agents that have not attested yet.\n",
                begun.node_id,
                begun.cluster_id,
                config.data_dir.display(),
                begun.past.cluster_id,
                begun.past.log_index,
                text::date(begun.past.state_at_ms.div_euclid(1000)),
                begun.discarded_join_tokens,
            )
        }
    };
    host.out(&text)?;
    host.err(&renewed.replay.to_string())?;
    Ok(())
}
