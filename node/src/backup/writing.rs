//! Writes a full backup, for `backup full` and for a server that does so itself.

use std::fs::File;
use std::io::{BufWriter, Seek as _, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context as _, anyhow, ensure};
use chancery_backup::{Folder, LastFullBackup, WriteBackup, WriterKey, series};
use chancery_base::NewFile;
use chancery_base::environment::uuid_v4;
use chancery_cluster::formation::VERSION;
use chancery_cluster::state_handle::StateHandle;
use chancery_raft_store::identity_record::IdentityRecord;
use chancery_raft_store::machine::BackupMaker;
use chancery_server_config::{Config, Keys};
use chancery_telemetry::rfc3339;
use tokio::runtime::Handle;

use super::Backup;
use super::key_files::OpenKeys;
use super::roots::Continuation;

/// One attempt. Its result is recorded for `status`.
pub(crate) struct Writing<'a> {
    pub(crate) config: &'a Config,
    pub(crate) member: &'a IdentityRecord,
    /// With the number of daily files to keep. Without it, the backup goes only to the object store.
    pub(crate) directory: Option<(&'a Path, Option<u16>)>,
    pub(crate) now: i64,
}

/// What an attempt has done, even if it has failed later.
#[derive(Default)]
pub(crate) struct Written {
    pub(crate) file: Option<PathBuf>,
    pub(crate) key_id: String,
    pub(crate) lacks: Vec<String>,
    pub(crate) deleted: Vec<PathBuf>,
}

impl Writing<'_> {
    /// `save` writes the state to a file.
    pub(crate) fn run(
        &self,
        save: impl FnOnce(&File) -> anyhow::Result<()>,
        written: &mut Written,
    ) -> anyhow::Result<()> {
        let (folder, member) = (Folder::of(&self.config.data_dir), self.member);
        let key = folder.key(&member.cluster_id)?.context(
            "this server has no key for full backups; run `chancery backup recovery-key`",
        )?;
        // Before any failure is recorded: a typo in a command says nothing about the scheduled backups.
        let next = self.directory.map(|(directory, keep)| {
            let next = series::next(
                directory,
                &member.cluster_id,
                member.node_id,
                &rfc3339(self.now),
                keep,
            );
            next.map(|next| (directory, next)).with_context(|| {
                format!(
                    "-directory {} must be a folder that exists",
                    directory.display()
                )
            })
        });
        let next = next.transpose()?;
        let mut last = folder.last(&member.cluster_id);
        let result = self.attempt(save, &key, next, &mut last, written);
        last.failure = result
            .as_ref()
            .err()
            .map(|error| format!("{:.1000}", format!("{error:#}")));
        result.and(folder.set_last(&last))
    }

    fn attempt(
        &self,
        save: impl FnOnce(&File) -> anyhow::Result<()>,
        key: &WriterKey,
        next: Option<(&Path, series::Next)>,
        last: &mut LastFullBackup,
        written: &mut Written,
    ) -> anyhow::Result<()> {
        let config = self.config;
        let state = super::temporary_file()?;
        save(&state)?;
        let backup = Backup::collect(config, &self.member.peer_key, key, state)?;
        ensure!(
            backup.survey.header.cluster_id == self.member.cluster_id,
            "the server at {} has another data directory; correct -config",
            config.api.admin_socket.display()
        );
        ensure!(
            backup.survey.cluster.trust_domain == config.trust_domain.as_str(),
            "the configuration has another trust_domain than the running server; correct it"
        );
        let mut file = match &next {
            Some((directory, next)) => {
                let path = directory.join(&next.name);
                let write = || -> anyhow::Result<File> {
                    // `backup save -keep` deletes such a file if this command is killed.
                    let new = NewFile::create(
                        directory.join(format!("chancery-incoming.{}.part", uuid_v4())),
                        0o600,
                    )?;
                    backup.write(new.file(), key)?;
                    new.keep(&path)?;
                    Ok(File::open(&path)?)
                };
                let file = write().with_context(|| format!("cannot write {}", path.display()))?;
                written.file = Some(path);
                file
            }
            None => {
                let file = super::temporary_file()?;
                backup.write(&file, key)?;
                file
            }
        };
        let mut problems = backup.manifest.problems.clone();
        if config.backup.store.is_some() {
            file.rewind()?;
            let left = Folder::of(&config.data_dir).put_in_outbox(
                key,
                backup.survey.applied.index,
                self.now,
                file,
            );
            match left {
                Err(error) if next.is_none() => return Err(error),
                left => problems.extend(
                    left.err()
                        .map(|error| format!("it cannot go to the object store: {error:#}")),
                ),
            }
        }
        let first_written_at = |root: &str| {
            let earlier = last.tainted_roots.get(root);
            // A date that was ahead must not delay a revocation until then.
            earlier.map_or(self.now, |at| self.now.min(*at))
        };
        let tainted_roots = backup
            .facts
            .tainted_roots()
            .map(|root| (root.to_owned(), first_written_at(root)))
            .collect();
        *last = LastFullBackup {
            cluster_id: self.member.cluster_id.clone(),
            written_at: Some(self.now),
            key_id: key.id(),
            fingerprint: backup.facts.fingerprint(),
            withdrawals: backup.survey.cluster.withdrawals,
            tainted_roots,
            lacks: backup.manifest.lacks.clone(),
            failure: None,
        };
        let mut lacks_root = false;
        if matches!(config.keys, Keys::Disk(_)) {
            let keys = backup.open_keys().unwrap_or_else(|error| {
                problems.push(format!("{error:#}"));
                OpenKeys::default()
            });
            lacks_root =
                Continuation::find(config, &backup.facts, self.now, &[&keys], &|_| Ok(false))
                    .is_none();
        }
        if lacks_root {
            last.lacks.push("the key of an active root".to_owned());
            last.tainted_roots.clear();
        }
        (written.key_id, written.lacks) = (key.id(), last.lacks.clone());
        // An incomplete file must not displace a daily one. Repeated attempts must not fill the disk either.
        if let Some((directory, next)) =
            next.filter(|(_, next)| problems.is_empty() && !lacks_root || !next.is_daily)
        {
            for old in next.surplus.iter().map(|name| directory.join(name)) {
                std::fs::remove_file(&old)
                    .with_context(|| format!("cannot delete {}", old.display()))?;
                written.deleted.push(old);
            }
        }
        ensure!(
            problems.is_empty(),
            "the backup is incomplete: {}",
            problems.join("; ")
        );
        Ok(())
    }
}

/// For a running server. Call it on that server's runtime.
pub(crate) fn own_backups(
    config: Config,
    member: IdentityRecord,
    state: StateHandle,
) -> WriteBackup {
    let runtime = Handle::current();
    Arc::new(move || {
        let save = |file: &File| {
            runtime
                .block_on(state.ensure_latest())
                .map_err(|status| anyhow!("{}", status.message()))?;
            let maker = BackupMaker {
                created_at_ms: state.consensus().clock().now_unix_ms(),
                node_id: member.node_id,
                program_version: VERSION.into(),
                stale_ms: None,
            };
            let mut out = BufWriter::new(file);
            state.registry().write_backup(&mut out, &maker)?;
            Ok(out.flush()?)
        };
        let directory = config.backup.directory.as_deref();
        if let Some(directory) = directory {
            let created = std::os::unix::fs::DirBuilderExt::mode(
                std::fs::DirBuilder::new().recursive(true),
                0o700,
            )
            .create(directory);
            created.with_context(|| {
                format!("cannot create backup.directory {}", directory.display())
            })?;
        }
        let writing = Writing {
            config: &config,
            member: &member,
            directory: directory.map(|directory| (directory, Some(config.backup.keep))),
            now: state.own_clock(),
        };
        let mut written = Written::default();
        writing.run(save, &mut written)?;
        tracing::info!(target: "chancery::audit", event = "full_backup", key_id = written.key_id);
        Ok(())
    })
}
