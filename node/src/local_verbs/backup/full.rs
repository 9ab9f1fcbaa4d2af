//! `backup full`. The state comes through the admin socket; keys and settings come from this machine's files.

use std::fs::File;
use std::io::Write as _;

use anyhow::Context as _;
use chancery_admin_client::session::Session;
use chancery_admin_client::target::Target;
use chancery_admin_client::{CliError, Format, Host};
use chancery_base::process::keep_memory_off_disk;
use chancery_commands::{BackupFull, save_state};
use chancery_raft_store::identity_record::IdentityRecord;
use chancery_server_config::Config;

use crate::backup::{Writing, Written};
use crate::local_verbs::cluster::load_config;

pub(in crate::local_verbs) fn write(verb: &BackupFull, host: &mut Host<'_>) -> anyhow::Result<()> {
    keep_memory_off_disk();
    let config = load_config(&verb.config, verb.expand_env, host)?;
    let writing = Writing {
        config: &config,
        member: &member(&config)?,
        directory: Some((&verb.directory, verb.keep)),
        now: host.now_unix_s,
    };
    let mut written = Written::default();
    let result = writing.run(
        |file| save(&config, verb.stale_ok, file, host),
        &mut written,
    );
    if let Some(path) = written.file {
        host.out(&format!(
            "Wrote {} for the recovery key {}\n",
            path.display(),
            written.key_id
        ))?;
    }
    if !written.lacks.is_empty() {
        host.out(&format!("It lacks {}.\n", written.lacks.join(", ")))?;
    }
    for old in written.deleted {
        host.err(&format!("Deleted {}\n", old.display()))?;
    }
    result
}

pub(super) fn member(config: &Config) -> anyhow::Result<IdentityRecord> {
    IdentityRecord::load(&config.data_dir)
        .context("run this command as root, on a server")?
        .filter(|record| record.node_id != 0)
        .context("this server belongs to no cluster; run `chancery init` or `chancery join` first")
}

fn save(
    config: &Config,
    stale_ok: bool,
    mut file: &File,
    host: &mut Host<'_>,
) -> anyhow::Result<()> {
    let target = Target::Socket(config.api.admin_socket.clone());
    Ok(Session::run_at(
        target,
        Format::Pretty,
        host,
        async |session| {
            save_state(session, stale_ok, &mut |bytes, _| {
                file.write_all(bytes).map_err(|source| CliError::Write {
                    path: std::env::temp_dir(),
                    source,
                })
            })
            .await
        },
    )?)
}
