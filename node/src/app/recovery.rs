//! `[recovery]`: before it starts, a node of the named cluster takes part in replacing that cluster.
//!
//! Afterwards the node belongs to another cluster, so the section never applies to it again. No
//! other record is needed, and a crash leaves either the old state or the new one.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context as _, bail};
use chancery_backup::{Folder, RecoveryKey};
use chancery_base::secret_file::SecretFile;
use chancery_cluster::formation::{Next, Plan, Standby, stand_by};
use chancery_cluster::progress::Progress;
use chancery_raft_store::identity_record::IdentityRecord;
use chancery_server_config::{Config, Recovery};
use chancery_transport::TcpPort;

use super::admin_port::AdminPort;
use super::data_dir::{LockedDataDir, set_aside_locked};
use super::former_cluster::Former;
use super::host::Host;
use super::node::{Node, load_or_create_record};
use super::signals::StopSignals;
use crate::backup::{self, Backup, Input, NextKey, Options, Renewed, key_files};

/// Who a new epoch records as its cause.
const BY: &str = "[recovery] in the configuration";

/// Recovers, restores or leaves the cluster that `[recovery]` names. Returns the peer port, or
/// `None` if a signal to stop arrived first.
pub(super) async fn replace_cluster(
    config: &Config,
    plan: &Plan,
    host: &Host,
    lock: &Arc<LockedDataDir>,
    peer_port: TcpPort,
    admin_port: &AdminPort,
    stop: &mut StopSignals,
) -> anyhow::Result<Option<TcpPort>> {
    let Some(recovery) = &config.recovery else {
        return Ok(Some(peer_port));
    };
    let cluster = &recovery.cluster_id;
    let member = IdentityRecord::load(&config.data_dir)?.filter(|record| record.node_id != 0);
    let is_empty = member.is_none();
    let record = match member {
        Some(record) => record,
        None if restores_on_empty_volume(config, recovery).await? => load_or_create_record(config)?,
        None => return Ok(Some(peer_port)),
    };
    if record.cluster_id != *cluster && !is_empty {
        tracing::warn!(
            "[recovery] has no effect: it names cluster {cluster}, and this node belongs to cluster {}. If the \
             recovery is complete, remove the section. To restore a backup again with other settings, set recovery.cluster_id to \
             this node's cluster",
            record.cluster_id
        );
        return Ok(Some(peer_port));
    }
    let node = Node::new(record, plan.clone(), host)?;
    let peers = config.cluster.peers.iter().chain(&recovery.other_peers);
    let standby = Standby {
        cluster_id: cluster.clone(),
        node: recovery.node.to_string(),
        peers: peers.map(ToString::to_string).collect(),
        is_empty,
    };
    let state = format!("this node stands by for the recovery of cluster {cluster}");
    tracing::warn!(first_node = standby.node, "{state}");
    // The other nodes may start only after this one has reported that it is ready.
    let _ = host.service_manager.ready("Waiting for the recovery");
    let progress = Progress::with_state(Arc::clone(&host.clock), state);
    admin_port.forms(progress.clone());
    let missing = || {
        let file = recovery.backup_file.as_ref()?;
        (!file.exists()).then(|| {
            let newest = newest_own_backup(config).unwrap_or_default();
            format!("the backup {} does not exist yet{newest}", file.display())
        })
    };
    let next = tokio::select! {
        next = stand_by(plan, &node.peer_tls, peer_port, &standby, missing, &progress) => next?,
        () = stop.received() => return Ok(None),
    };
    admin_port.formed();
    let kept_in = match next {
        Next::Begin => {
            let options = Options::of_section(recovery, standby.peers.clone());
            let renewed =
                tokio::task::block_in_place(|| begin(config, recovery, &options, Arc::clone(lock)))
                    .context("[recovery]")?;
            for line in renewed.replay.to_string().lines() {
                tracing::warn!("[recovery] {}", line.trim_start_matches("warning: "));
            }
            renewed.aside
        }
        Next::Join => {
            tokio::task::block_in_place(|| set_aside_unusable_keys(config))?;
            set_aside_locked(&config.data_dir, lock)?.map(|aside| aside.to)
        }
    };
    tracing::warn!(
        target: "chancery::audit",
        event = "data_set_aside",
        from_cluster = %cluster,
        from_node = node.record.node_id,
        folder = %kept_in.unwrap_or_default().display(),
    );
    let peer_port = TcpPort::bind_after_close(config.peer.address)
        .await
        .context("[peer] address")?;
    Ok(Some(peer_port))
}

/// Whether a server without data is the one to restore a backup. The section may be left over from an earlier restore.
async fn restores_on_empty_volume(config: &Config, recovery: &Recovery) -> anyhow::Result<bool> {
    if recovery.node != config.peer.advertise || source(recovery).is_none() {
        return Ok(false);
    }
    let former = Former::read(config)
        .await
        .context("[recovery]: cannot read the record of the former cluster")?;
    Ok(former.is_none_or(|former| former.may_be(&recovery.cluster_id)))
}

fn source(recovery: &Recovery) -> Option<&Path> {
    recovery
        .backup_file
        .as_deref()
        .or(recovery.backup_address.as_deref().map(Path::new))
}

/// Makes this node the first one of the new cluster.
fn begin(
    config: &Config,
    recovery: &Recovery,
    options: &Options,
    lock: Arc<LockedDataDir>,
) -> anyhow::Result<Renewed> {
    let read_key = |file: &PathBuf| {
        RecoveryKey::find(
            &SecretFile::document(file, 64 << 10)
                .may_be_open(true)
                .read()?,
        )
    };
    let key_file = recovery.recovery_key_file.as_ref();
    let new_key = recovery
        .new_recovery_key_file
        .as_ref()
        .map(read_key)
        .transpose()?;
    if let Some(source) = source(recovery) {
        let wanted = backup::Wanted {
            before_s: recovery.undo_from.map(|from| from.seconds()),
            newer_key: new_key,
            picks_cluster: false,
        };
        let backup = Backup::open(Input::File(source), &wanted, || {
            read_key(key_file.context("a full backup needs recovery.recovery_key_file; the chart sets it from recovery.existingSecret")?)
        })?;
        for warning in &backup.warnings {
            tracing::warn!("[recovery] {warning}");
        }
        let restore = backup.check_for_server(config, options)?;
        let next = NextKey {
            config,
            backup: Some(&backup),
            checked: &restore.checked,
        };
        set_next_key(&next, wanted.newer_key.as_ref())?;
        set_aside_unusable_keys(config)?;
        return restore.run(config, lock, BY.to_owned());
    }
    let survivor = backup::Recovery::look_locked(config, lock)?;
    if let Some(why) = survivor.short().filter(|_| !recovery.short_store) {
        bail!(
            "nothing was changed: the store has lost data ({why}). Another survivor or a backup may have it; set \
             recovery.short_store to recover without it"
        );
    }
    let checked = survivor.check(
        config,
        options,
        key_file.map(read_key).transpose()?.as_ref(),
    )?;
    let next = NextKey {
        config,
        backup: None,
        checked: &checked,
    };
    set_next_key(&next, new_key.as_ref())?;
    set_aside_unusable_keys(config)?;
    Ok(survivor.run(config, checked, BY.to_owned())?)
}

/// The volume may have outlasted the Secret with its passphrase.
fn set_aside_unusable_keys(config: &Config) -> anyhow::Result<()> {
    if let Some(disk) = config.keys.files()
        && let Some(to) = key_files::set_aside_unusable(disk)?
    {
        tracing::warn!(
            "[recovery] the passphrase opens none of this server's key files; they are now in {}",
            to.display()
        );
    }
    Ok(())
}

/// Names the newest full backup of this server, because the container has no shell to list the files.
fn newest_own_backup(config: &Config) -> Option<String> {
    let files = config.backup.directory.as_ref()?.read_dir().ok()?;
    let paths = files.flatten().map(|file| file.path());
    let backups = paths.filter(|path| path.extension().is_some_and(|end| end == "age"));
    Some(format!(
        "; this server's newest is {}",
        backups.max()?.display()
    ))
}

/// No key is created here, because its only copy would be on this server.
fn set_next_key(next: &NextKey<'_>, new_key: Option<&RecoveryKey>) -> anyhow::Result<()> {
    let key = match new_key {
        Some(key) => Some(next.replaced_by(key).context("new_recovery_key_file")?),
        None => next.kept()?,
    };
    key.map_or(Ok(()), |key| {
        Folder::of(&next.config.data_dir).set_key(&key)
    })
}
