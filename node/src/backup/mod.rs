//! Writes full backups. Restores a cluster from a backup, or recovers it from one surviving node, while no server runs
//! on the data directory.
//!
//! A restore and a recovery both begin a new epoch of the cluster (see `raft-store`'s `epoch`), with another cluster id,
//! node id and peer key. Nodes of the old epoch and nodes of the new one refuse each other's calls.
//!
//! Both pass the same `checks`, and apply the later changes that took access away, from audit logs (`replay`) and
//! from the trust bundle in Kubernetes (`published_roots`).
//!
//! The state in the data directory is replaced completely or not at all, even if the process
//! crashes (`exchange`). The old state is kept. The same holds when a server migrates the state of an
//! older version (`migration`).

mod admin_logs;
mod checks;
mod contents;
mod error;
mod exchange;
mod from_store;
mod input;
pub(crate) mod key_files;
mod migration;
mod next_key;
pub(crate) mod published_roots;
mod recovery;
mod repeat;
mod replay;
mod restore;
pub(crate) mod roots;
mod server_svids;
mod undone;
mod writing;

use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context as _;
use chancery_backup::Folder;
use chancery_base::environment::{Clock as _, SystemClock, uuid_v4};
use chancery_cluster::formation::VERSION;
use chancery_raft_store::Registry;
use chancery_raft_store::apply::DefaultTtls;
use chancery_raft_store::epoch::{Begun, EpochParameters, Lifetimes};
use chancery_raft_store::identity_record::IdentityRecord;
use chancery_raft_store::model::{EpochEnd, Member, PastEpoch};
use chancery_raft_store::snapshot::Snapshots;
use chancery_raft_store::store::rocks::RocksStore;
use chancery_server_config::{Config, Issuance};
use chancery_telemetry::rfc3339;
use chancery_transport::PeerKey;

pub(crate) use self::checks::{Checked, Options, Purpose};
pub(crate) use self::contents::Backup;
pub use self::error::BackupError;
pub use self::exchange::complete_exchange;
use self::exchange::{DataDir, SNAPSHOTS, STORE, StagedState, step};
pub(crate) use self::from_store::Wanted;
pub use self::input::{Depth, Input};
pub(crate) use self::migration::{check_older_state, log_migration, migrate_older_state};
pub(crate) use self::next_key::NextKey;
pub use self::recovery::Recovery;
pub(crate) use self::repeat::Repeat;
pub use self::replay::ReplayReport;
pub(crate) use self::restore::check_empty;
pub(crate) use self::writing::{Writing, Written, own_backups};

/// A data directory with a new epoch.
#[derive(Clone, Debug)]
pub struct Renewed {
    /// The new epoch.
    pub begun: Begun,
    /// Folder with the old state, if there was one.
    pub aside: Option<PathBuf>,
    /// What was applied from audit logs, and what is undone.
    pub replay: ReplayReport,
}

/// A file without a name.
fn temporary_file() -> anyhow::Result<File> {
    tempfile::tempfile().context("cannot create a temporary file; set TMPDIR")
}

/// Only this user can open it.
pub(crate) fn temporary_folder() -> anyhow::Result<tempfile::TempDir> {
    let private = std::os::unix::fs::PermissionsExt::from_mode(0o700);
    tempfile::Builder::new()
        .permissions(private)
        .tempdir()
        .context("cannot create a temporary folder; set TMPDIR")
}

/// For callers that are not on a runtime.
fn block_on<T>(work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?
        .block_on(work)
}

/// Creates store and snapshot folder of a new state.
fn new_store(staged: &StagedState) -> Result<(RocksStore, Snapshots), BackupError> {
    let store = RocksStore::create(&staged.path().join(STORE))
        .map_err(BackupError::of_store("the new store"))?;
    let snapshots = Snapshots::open(&staged.path().join(SNAPSHOTS))
        .map_err(BackupError::of_store("the new snapshot directory"))?;
    Ok((store, snapshots))
}

/// The new epoch, with this node as its first member.
fn beginning(
    config: &Config,
    key: &PeerKey,
    checked: &Checked,
    end: EpochEnd,
    state_at_ms: Option<i64>,
    by: String,
) -> EpochParameters {
    let own = config.peer.advertise.to_string();
    let mut founding_peers: Vec<String> = config
        .cluster
        .peers
        .iter()
        .map(ToString::to_string)
        .collect();
    // Without this node the list is that of another cluster, which this node joined with a token.
    if !founding_peers.contains(&own) {
        founding_peers = vec![own.clone()];
    }
    EpochParameters {
        cluster_id: uuid_v4(),
        end,
        state_at_ms,
        now_ms: SystemClock.now_unix_ms(),
        by,
        member: Member {
            peer_address: own,
            api_address: config.api.advertise.to_string(),
            spki_sha256: key.spki_sha256().to_vec(),
            version: VERSION.into(),
            ..Member::default()
        },
        founding_peers,
        keys: checked.keys.clone(),
        keeps_own_disk: true,
        withdrawals: checked.withdrawals.clone(),
        lifetimes: lifetimes(&config.issuance),
    }
}

/// Longest lifetimes of what nodes with this configuration sign.
fn lifetimes(issuance: &Issuance) -> Lifetimes {
    let seconds = |time: Duration| i64::try_from(time.as_secs()).unwrap_or(i64::MAX);
    Lifetimes {
        x509_svid: seconds(issuance.agent_ttl.max(issuance.default_x509_svid_ttl)),
        jwt_svid: seconds(issuance.default_jwt_svid_ttl),
        ca: seconds(issuance.ca_ttl),
        entries: DefaultTtls {
            x509: seconds(issuance.default_x509_svid_ttl),
            jwt: seconds(issuance.default_jwt_svid_ttl),
            wit: seconds(issuance.default_wit_svid_ttl),
        },
    }
}

/// Adds the new identity record to the staged state, then exchanges the state.
fn install(
    data_dir: &DataDir,
    staged: StagedState,
    begun: Begun,
    key: &PeerKey,
    checked: &Checked,
) -> Result<Renewed, BackupError> {
    step();
    let record = IdentityRecord {
        cluster_id: begun.cluster_id.clone(),
        trust_domain: begun.trust_domain.clone(),
        node_id: begun.node_id,
        peer_key: key.to_pkcs8().to_vec(),
        boot: 0,
        store_made: true,
        founded: true,
        pins: Vec::new(),
        behind: false,
        diverged: false,
        has_safe_defaults: begun.has_safe_defaults,
        locations: None,
    };
    let report = checked.replay.report(&begun);
    report.save(staged.path())?;
    record.save(staged.path())?;
    // With these, hosts would accept the server of a drill, and fetch its roots.
    if checked.purpose == Purpose::Replace {
        server_svids::keep(data_dir, &staged, &begun.past)?;
    }
    if begun.past.end() == EpochEnd::Recovered {
        keep_parent_identity(&data_dir.dir, staged.path()).map_err(|error| {
            BackupError::DataDir(
                anyhow::Error::new(error).context("cannot copy the identity at the parent"),
            )
        })?;
    }
    Folder::of(&data_dir.dir)
        .pass_key_to(&begun.cluster_id)
        .map_err(BackupError::DataDir)?;
    let aside = data_dir.exchange(staged, begun.past.ended_at_ms, &begun.past.cluster_id)?;
    Ok(Renewed {
        begun,
        aside,
        replay: report,
    })
}

/// The survivor of a department's cluster stays the server that its parent knows.
fn keep_parent_identity(from: &Path, to: &Path) -> std::io::Result<()> {
    let [from, to] = [from, to].map(|dir| dir.join(crate::app::upstream_tasks::FOLDER));
    if !from.exists() {
        return Ok(());
    }
    std::os::unix::fs::DirBuilderExt::mode(&mut std::fs::DirBuilder::new(), 0o700).create(&to)?;
    for file in std::fs::read_dir(from)? {
        let file = file?;
        std::fs::hard_link(file.path(), to.join(file.file_name()))?;
    }
    Ok(())
}

/// Writes to the audit log what the state was restored or recovered from. Called at each start.
pub fn log_epoch(registry: &Registry, data_dir: &Path) {
    let past = registry.read().cluster().past_epochs.last().cloned();
    if let Some(past) = past {
        tracing::info!(
            target: "chancery::audit",
            event = "cluster_epoch",
            how = ended(&past),
            from_cluster = %past.cluster_id,
            from_log_index = past.log_index,
            state_of = rfc3339(past.state_at_ms.div_euclid(1000)),
            at = rfc3339(past.ended_at_ms.div_euclid(1000)),
            by = %past.ended_by,
            first_node = past.successor,
            drill = past.is_drill,
        );
        if let Some(report) = ReplayReport::load(data_dir) {
            report.log();
        }
    }
}

/// How an epoch ended, as one word.
pub fn ended(past: &PastEpoch) -> &'static str {
    match past.end() {
        EpochEnd::Restored => "restored",
        EpochEnd::Recovered => "recovered",
        EpochEnd::Unspecified => "ended",
    }
}
