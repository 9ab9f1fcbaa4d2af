//! Makes a data directory the first node of a new cluster with the state of a backup.

use std::io::BufReader;
use std::path::Path;
use std::sync::Arc;

use anyhow::Context as _;
use chancery_audit::RESTORED_LOGS;
use chancery_audit::replay::Baseline;
use chancery_backup::store::Address;
use chancery_raft_store::epoch::begin_from_backup;
use chancery_raft_store::model::EpochEnd;
use chancery_server_config::Config;
use chancery_transport::PeerKey;

use super::admin_logs::AdminLogs;
use super::checks::{Candidate, Checked, Options, Purpose};
use super::exchange::{DataDir, failed};
use super::from_store::{Base, later_logs};
use super::key_files::{OpenKeys, write_private};
use super::repeat::RESTORED_FROM;
use super::roots::{self, InToken};
use super::{Backup, BackupError, Renewed, ReplayReport, beginning, input, install, new_store};
use crate::app::LockedDataDir;

/// A restore that has passed the checks.
pub(crate) struct Restore<'a> {
    backup: &'a Backup,
    pub(crate) checked: Checked,
    /// The admin logs of the backup, with the later events from the object store.
    logs: AdminLogs,
    /// The backup's CA keys, for a server that has a folder for them already.
    keys_to_import: OpenKeys,
    /// It runs on a machine of the former cluster.
    keeps_own_disk: bool,
    /// By this, a repeated restore recognises its own work.
    record: String,
}

impl Backup {
    /// For a server that has its settings already.
    pub(crate) fn check_for_server(
        &self,
        config: &Config,
        options: &Options,
    ) -> anyhow::Result<Restore<'_>> {
        let own = OpenKeys::of_folder(config.keys.files())?;
        let saved = config
            .keys
            .files()
            .map(|_| self.open_keys())
            .transpose()?
            .unwrap_or_default();
        let restore = self.check(config, options, &[&own, &saved], &|authority| {
            roots::in_token(config, authority)
        })?;
        Ok(Restore {
            keeps_own_disk: saved.is_empty() || !own.is_empty(),
            keys_to_import: saved,
            ..restore
        })
    }

    /// For a new machine, which gets `files` from the caller.
    pub(crate) fn check(
        &self,
        config: &Config,
        options: &Options,
        files: &[&OpenKeys],
        in_token: InToken<'_>,
    ) -> anyhow::Result<Restore<'_>> {
        let (survey, ours) = (&self.survey, config.trust_domain.as_str());
        if survey.cluster.trust_domain != ours {
            let theirs = survey.cluster.trust_domain.clone();
            return Err(BackupError::TrustDomain {
                path: self.name.clone().into(),
                theirs,
                ours: ours.to_owned(),
            }
            .into());
        }
        let origin = survey
            .header
            .origin
            .as_ref()
            .filter(|origin| origin.stale_ms.is_none());
        let baseline = Baseline {
            cluster: &survey.cluster,
            members: &self.facts.members,
            bundle_authorities: &self.facts.bundle_authorities,
            applied: survey.applied.index,
            last: survey.applied.index,
            at_ms: origin.map_or(survey.cluster.clock_ms, |origin| origin.created_at_ms),
        };
        // `init -restore` leaves that setting out, but the log may still be there.
        let former = self
            .settings
            .get("audit")
            .and_then(|audit| audit.get("directory")?.as_str());
        let mut sent = self.logs.clone();
        let is_file = !Address::is_meant(&self.name);
        if let Some(address) = config
            .backup
            .store
            .as_ref()
            .filter(|_| is_file && !options.skip_replay && options.purpose == Purpose::Replace)
        {
            let (id, index) = (&survey.cluster.id, survey.applied.index);
            super::block_on(later_logs(
                address,
                id,
                index,
                self.key.as_ref(),
                Base::File,
                &mut sent,
            ))?;
        }
        let record = self.record(options)?;
        let checked = Candidate {
            baseline,
            is_backup: true,
            facts: self.facts.clone(),
            sent: &sent,
            former_audit_directory: former.map(Path::new),
            files,
            in_token,
        }
        .check(config, options)?;
        Ok(Restore {
            backup: self,
            checked,
            logs: sent.own,
            keys_to_import: OpenKeys::default(),
            keeps_own_disk: false,
            record,
        })
    }
}

impl Restore<'_> {
    /// Restores the state in a temporary folder, without any key.
    pub(crate) fn rehearse(mut self, config: &Config) -> anyhow::Result<ReplayReport> {
        let scratch = super::temporary_folder()?;
        let config = Config {
            data_dir: scratch.path().join("data"),
            ..config.clone()
        };
        self.checked.purpose = Purpose::Rehearsal;
        let lock = Arc::new(crate::app::lock_data_dir(&config.data_dir)?);
        Ok(self
            .run(&config, lock, String::new())
            .context("cannot restore the state in a temporary folder")?
            .replay)
    }

    /// What the data directory has is set aside. `by` is recorded.
    pub(crate) fn run(
        self,
        config: &Config,
        lock: Arc<LockedDataDir>,
        by: String,
    ) -> anyhow::Result<Renewed> {
        let Self {
            backup, checked, ..
        } = &self;
        let data_dir = DataDir::locked(&config.data_dir, lock);
        let staged = data_dir.stage()?;
        let write = |name: &str, bytes: &[u8]| {
            let path = staged.path().join(name);
            write_private(&path, bytes).map_err(failed("cannot write", &path))
        };
        write(RESTORED_FROM, self.record.as_bytes())?;
        if checked.purpose == Purpose::Replace {
            backup
                .server_svids()
                .try_for_each(|(name, bytes)| write(name, bytes))?;
            let logs = staged.path().join(RESTORED_LOGS);
            self.logs
                .write_for_searches(&logs, &backup.survey.cluster.id, &backup.facts.members)
                .map_err(failed("cannot write", &logs))?;
            if let Some(disk) = config
                .keys
                .files()
                .filter(|_| !self.keys_to_import.is_empty())
            {
                self.keys_to_import.import(disk)?;
            }
        }
        let key = PeerKey::generate()?;
        let saved_at_ms = backup
            .survey
            .header
            .origin
            .as_ref()
            .map(|origin| origin.created_at_ms);
        let mut beginning = beginning(config, &key, checked, EpochEnd::Restored, saved_at_ms, by);
        beginning.keeps_own_disk = self.keeps_own_disk;
        let begun = {
            let (store, snapshots) = new_store(&staged)?;
            let state = BufReader::with_capacity(input::BUFFER_BYTES, backup.state()?);
            begin_from_backup(&store, &snapshots, state, &beginning)
                .map_err(BackupError::of_store("the new store"))?
        };
        Ok(install(&data_dir, staged, begun, &key, checked)?)
    }
}

/// Fails if a locked data directory has files of a node.
pub(crate) fn check_empty(dir: &Path, lock: &Arc<LockedDataDir>) -> Result<(), BackupError> {
    match DataDir::locked(dir, Arc::clone(lock))
        .items()?
        .into_iter()
        .next()
    {
        Some(item) => Err(BackupError::NotEmpty {
            dir: dir.to_owned(),
            item,
        }),
        None => Ok(()),
    }
}
