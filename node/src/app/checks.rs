//! The checks before a start. `run` makes them before it writes, uses a join token or tries a PIN;
//! `validate` makes the same and reports what they find.

use std::fs;
use std::path::Path;

use chancery_base::errors::chain;
use chancery_base::secrets::join_token;
use chancery_cluster::token::NodeToken;
use chancery_hsm::disk::check_passphrase;
use chancery_raft_store::identity_record::IdentityRecord;
use chancery_server_config::{Config, Finding, Prevents, Problem};

use super::data_dir::store_path;
use super::node::{check_high_water, load_record};
use super::settings::disk_config;
use super::{locations, ports};

/// What keeps the server from starting now, and what it starts without.
///
/// # Errors
/// The problems that prevent the start.
pub(crate) fn check_start(config: &Config) -> Result<Vec<Problem>, Vec<Problem>> {
    let is_first = !has_started(config);
    let is_fatal = |finding: &Finding| match finding.prevents {
        Prevents::Start => true,
        Prevents::FirstStart => is_first,
        Prevents::Nothing => false,
    };
    let (fatal, others): (Vec<_>, Vec<_>) =
        config.check_environment().into_iter().partition(is_fatal);
    let problems = |findings: Vec<Finding>| Vec::from_iter(findings.into_iter().map(|f| f.problem));
    let mut fatal = problems(fatal);
    // Any other node may be about to join a cluster that has defaults for these choices.
    if is_member(config) || founds_alone(config) {
        fatal.extend(config.missing_choices());
    }
    if fatal.is_empty() {
        Ok(problems(others))
    } else {
        Err(fatal)
    }
}

/// Everything that [`check_start`] finds, and what a start finds after it: addresses that cannot be
/// used, a data directory that does not fit the configuration, and a wrong passphrase. Also data and
/// keys that a start would leave behind. `file` is the configuration's. A server may be running.
///
/// # Errors
/// All problems.
pub(crate) fn check_all(config: &Config, file: &Path) -> Result<(), Vec<Problem>> {
    let findings = config.check_environment().into_iter();
    let mut problems: Vec<_> = findings.map(|finding| finding.problem).collect();
    problems.extend(ports::check(config));
    if is_member(config) || config.cluster.join_token_file.is_none() {
        problems.extend(config.missing_choices());
    }
    if !is_member(config) && !has_unfinished_restore(&config.data_dir) {
        problems.extend(locations::check_new_data_dir(config, file));
    }
    problems.extend(locations::check(config));
    let mut report = |key: &str, outcome: anyhow::Result<()>| {
        // One problem of a key is enough, because others may follow from it.
        if let Err(error) = outcome
            && !problems.iter().any(|problem| problem.path == key)
        {
            problems.push(Problem::new(key, chain(&*error)));
        }
    };
    report("data_dir", check_record(config));
    if !has_unfinished_restore(&config.data_dir) {
        let (dir, store) = (&config.data_dir, store_path(&config.data_dir));
        report("data_dir", crate::backup::check_older_state(dir, &store));
    }
    report("cluster.join_token_file", check_join_token(config));
    report("keys.disk.passphrase_file", open_keys(config));
    if problems.is_empty() {
        Ok(())
    } else {
        Err(problems)
    }
}

/// What keeps a member that runs with `running` from coming back as it is with `config`, which has passed [`check_start`].
pub(super) fn check_restart(config: &Config, running: &Config) -> Vec<Problem> {
    let mut problems = ports::check(config);
    let error = check_record(config).err();
    problems.extend(error.map(|error| Problem::new("data_dir", chain(&*error))));
    if !has_data_of(config, running) {
        let folder = config.data_dir.display();
        let text = format!("{folder} does not have the data of this server");
        problems.push(Problem::new("data_dir", text));
    }
    problems.extend(locations::check(config));
    // Only after a change, because it takes 64 MiB.
    if config.keys.files() != running.keys.files()
        && let Err(error) = open_keys(config)
    {
        problems.push(Problem::new("keys.disk.passphrase_file", chain(&*error)));
    }
    if config != running {
        // A start only warns of some problems, such as a missing PKCS#11 module.
        let known = running.check_environment();
        let found = config.check_environment().into_iter().map(|f| f.problem);
        problems.extend(found.filter(|new| !known.iter().any(|old| old.problem.path == new.path)));
    }
    problems
}

/// False for the data of another server, and for a copy from before the last start.
fn has_data_of(config: &Config, running: &Config) -> bool {
    let start = |config: &Config| {
        let record = IdentityRecord::load(&config.data_dir).ok()??;
        Some((record.cluster_id, record.node_id, record.boot))
    };
    is_member(config) && start(running).is_none_or(|own| start(config) == Some(own))
}

fn open_keys(config: &Config) -> anyhow::Result<()> {
    match config.keys.files() {
        Some(disk) => Ok(check_passphrase(&disk_config(disk))?),
        None => Ok(()),
    }
}

fn is_member(config: &Config) -> bool {
    locations::has_member(&config.data_dir)
}

/// Whether this start creates a cluster of one node.
fn founds_alone(config: &Config) -> bool {
    let has_state =
        store_path(&config.data_dir).exists() || has_unfinished_restore(&config.data_dir);
    config.cluster.peers == std::slice::from_ref(&config.peer.advertise)
        && config.cluster.join_token_file.is_none()
        && config.recovery.is_none()
        && !has_state
}

/// Whether this node has started before. One whose record cannot be read has not.
fn has_started(config: &Config) -> bool {
    let record = IdentityRecord::load(&config.data_dir);
    record.is_ok_and(|record| record.is_some_and(|record| record.boot > 0))
}

/// Checks that the data directory belongs to this configuration.
fn check_record(config: &Config) -> anyhow::Result<()> {
    if has_unfinished_restore(&config.data_dir) {
        return Ok(());
    }
    match load_record(config)? {
        Some(record) => check_high_water(&config.data_dir, &record),
        None => Ok(()),
    }
}

/// Whether a restore or recovery was interrupted. The next start completes it first.
fn has_unfinished_restore(data_dir: &Path) -> bool {
    let names = fs::read_dir(data_dir).into_iter().flatten().flatten();
    let mut names = names.map(|entry| entry.file_name());
    names.any(|name| name.as_encoded_bytes().starts_with(b"epoch."))
}

/// Checks the token with which this node joins a cluster. A member does not need it any more.
fn check_join_token(config: &Config) -> anyhow::Result<()> {
    let record = IdentityRecord::load(&config.data_dir).ok().flatten();
    let Some(path) = &config.cluster.join_token_file else {
        return Ok(());
    };
    if record.is_none_or(|record| record.node_id == 0) {
        NodeToken::decode(&join_token(path).read_text()?)?;
    }
    Ok(())
}
