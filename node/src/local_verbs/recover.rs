//! `cluster recover`: makes a new cluster from the one node that is left.

use chancery_backup::Folder;
use std::fmt::Write as _;
use std::net::{TcpStream, ToSocketAddrs as _};
use std::time::Duration;

use chancery_admin_client::{Host, text};
use chancery_commands::ClusterRecover;
use chancery_raft_store::command::OLDEST_LEVEL;
use chancery_raft_store::migrate;
use chancery_server_config::Config;

use super::backup::print_renewed;
use super::backup::recovery_key;
use super::cluster::load_config;
use super::operator;
use crate::backup::{BackupError, NextKey, Options, Recovery};

/// Longest wait for a connection to another member's peer port.
const CONNECT_DEADLINE: Duration = Duration::from_secs(1);

pub(super) fn run(verb: &ClusterRecover, host: &mut Host<'_>) -> anyhow::Result<()> {
    let config = load_config(&verb.config, verb.expand_env, host)?;
    let recovery = Recovery::look(&config)?;
    // On standard error, so that a user sees it also when a program reads the result.
    host.err(&plan(&recovery, &config, host.now_unix_s))?;
    let file = verb.recovery_key_file.as_ref();
    let key = file
        .map(|file| recovery_key::read(Some(file)))
        .transpose()?;
    let checked = recovery.check(
        &config,
        &Options::of_flags(&verb.restore, host.now_unix_s),
        key.as_ref(),
    )?;
    let folder = Folder::of(&config.data_dir);
    let next = NextKey {
        config: &config,
        backup: None,
        checked: &checked,
    };
    let key = recovery_key::after_restore(&next, &verb.restore, verb.yes, &mut |text| {
        Ok(host.err(text)?)
    })?;
    if !verb.yes {
        host.err(&recovery.rehearse(&config, checked)?.to_string())?;
        return Ok(());
    }
    if let Some(short) = recovery.short().filter(|_| !verb.short_store) {
        return Err(BackupError::Short {
            why: short.to_owned(),
        }
        .into());
    }
    key.map(|key| folder.set_key(&key)).transpose()?;
    let renewed = recovery.run(&config, checked, operator(host))?;
    recovery_key::note_files(&config, file, &verb.restore)?;
    print_renewed(&renewed, &config, verb.output, host)
}

/// What the recovery will do, and what may be lost.
fn plan(recovery: &Recovery, config: &Config, now_unix_s: i64) -> String {
    let survivor = recovery.survivor();
    let me = recovery.node_id();
    let state_s = survivor.cluster.clock_ms.div_euclid(1000);
    let others: Vec<_> = survivor
        .members
        .iter()
        .filter(|m| m.node_id != me)
        .collect();
    let mut page = format!(
        "RECOVERY FROM ONE SURVIVOR: node {me} of cluster {} in {}\n\n\
         - This node becomes the only member of a new cluster, with its current state: log entries 1 to {}, the last \
         one written at {} ({}).\n",
        survivor.cluster.id,
        config.data_dir.display(),
        survivor.applied,
        text::date(state_s),
        text::relative(state_s, now_unix_s),
    );
    if survivor.last > survivor.applied {
        let _ = writeln!(
            page,
            "- Log entries {} to {} are on its disk and not applied yet. They are applied, whether they were \
             acknowledged or not.",
            survivor.applied + 1,
            survivor.last
        );
    }
    if let Some(position) = recovery.log_position().filter(|_| !others.is_empty()) {
        let _ = writeln!(
            page,
            "- Its log position is {position}. If other nodes have survived too, recover the one with the highest \
             position; compare the numbers from left to right."
        );
    }
    if migrate::is_older(&survivor.cluster) {
        let _ = writeln!(
            page,
            "- The state is migrated from feature level {} to {OLDEST_LEVEL}.",
            survivor.cluster.feature_level
        );
    }
    if let Some(short) = recovery.short() {
        let _ = writeln!(page, "- LOST: some of this node's own data: {short}.");
    }
    page.push_str(
        "- LOST: all writes that the other nodes acknowledged and this node did not receive, including bans and \
         deletions. This node cannot detect whether there are any. With -auditArchive, it applies those that \
         their audit logs have.\n",
    );
    for member in &others {
        let _ = writeln!(
            page,
            "- Node {} ({}) is removed, and cannot rejoin with its current data directory.",
            member.node_id, member.peer_address
        );
        if answers(&member.peer_address) {
            let _ = writeln!(
                page,
                "  WARNING: something answers at {}: if it is that node, it may have newer data, or form a majority with this one; start \
                 the nodes and run chancery status instead.",
                member.peer_address
            );
        }
    }
    page.push_str(
        "- The current contents of the data directory are moved to a subfolder and kept.\n\n",
    );
    page
}

fn answers(address: &str) -> bool {
    let Ok(mut addresses) = address.to_socket_addrs() else {
        return false;
    };
    addresses.any(|address| TcpStream::connect_timeout(&address, CONNECT_DEADLINE).is_ok())
}
