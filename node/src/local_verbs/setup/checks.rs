//! Checks this machine for a new server: ports, clock and HSM.

use std::net::TcpListener;
use std::os::unix::fs::MetadataExt as _;
use std::process::Command;

use anyhow::{Context as _, bail, ensure};
use chancery_api::chancery::invite::v1::RedeemResponse;
use chancery_config::set_key;
use chancery_server_config::{Config, Keys};
use chancery_setup::Machine;
use toml::Table;

use super::draft::{Draft, has_files, temporary, text};
use crate::app::lock_data_dir;

/// A machine that has belonged to a cluster must not found another one when a script repeats its command.
pub(super) fn is_unused(machine: &Machine<'_>, config: &Config) -> anyhow::Result<()> {
    let keys = match &config.keys {
        Keys::Disk(disk) => Some(disk.directory.clone()).filter(|dir| has_files(dir)),
        _ => None,
    };
    let others = [
        Some(config.data_dir.join("set-aside-1")),
        config
            .cluster
            .join_token_file
            .as_deref()
            .map(|path| machine.stored(path)),
    ];
    match keys.or_else(|| others.into_iter().flatten().find(|path| path.exists())) {
        Some(path) => bail!(
            "{} is left from another cluster; to return there, use `chancery invite server` or a backup; to create a new one, move it away",
            path.display()
        ),
        None => Ok(()),
    }
}

/// The first server has no other clock to compare with.
pub(super) fn clock(machine: &mut Machine<'_>, now: i64) -> anyhow::Result<()> {
    let built_at = std::env::current_exe()?.metadata()?.mtime();
    ensure!(
        now > built_at - 86_400,
        "the clock of this machine is earlier than the date of this program; set it, and try again"
    );
    if machine.is_packaged()
        && Command::new("timedatectl")
            .args(["show", "--value", "--property=NTPSynchronized"])
            .output()
            .is_ok_and(|output| output.stdout.starts_with(b"no"))
    {
        machine.say("Warning: the clock is not synchronised, and certificates depend on it; run `timedatectl set-ntp true`")?;
    }
    Ok(())
}

pub(super) fn all(
    machine: &mut Machine<'_>,
    draft: &Draft,
    offer: &RedeemResponse,
) -> anyhow::Result<()> {
    let config = &draft.config;
    // The server of an earlier attempt still tries to join. It has the ports and the token.
    if machine.config_file().exists()
        && std::os::unix::net::UnixStream::connect(&config.api.admin_socket).is_ok()
    {
        return Ok(());
    }
    for address in [
        Some(config.api.address),
        Some(config.peer.address),
        config.metrics,
        config.health,
    ]
    .into_iter()
    .flatten()
    {
        TcpListener::bind(address).with_context(|| {
            format!("cannot listen on {address}; free that port, or choose others with -port")
        })?;
    }
    if matches!(config.keys, Keys::Pkcs11(_)) {
        let report = hsm(machine, draft)?;
        ensure!(
            report.contains(&offer.shared_key_label),
            "the token does not have the cluster's key {}; name the token that the other servers use, or give each server its own keys with `chancery localauthority migrate`",
            offer.shared_key_label
        );
        machine.say("The HSM works")?;
    }
    Ok(())
}

/// Runs `hsm check` with the service's variables, and returns its report.
fn hsm(machine: &mut Machine<'_>, draft: &Draft) -> anyhow::Result<String> {
    let mut table: Table = draft.table.clone();
    table.retain(|section, _| !matches!(section, "upstream"));

    // The data directory records a refused PIN, so that a repeat does not lock the token.
    let (data_dir, scratch) = (&draft.config.data_dir, tempfile::tempdir()?);
    let data_dir = if machine.is_dry_run() && !data_dir.exists() {
        scratch.path()
    } else {
        data_dir
    };
    let _lock = lock_data_dir(data_dir)?;
    set_key(&mut table, "data_dir", text(data_dir));
    let pin = draft.pin.as_ref().map(|pin| temporary(pin)).transpose()?;
    let link = data_dir.join("chancery.pin");
    if let Some(pin) = &pin {
        // The record is written beside the PIN file. An interrupted check may have left its link.
        if link.is_symlink() {
            std::fs::remove_file(&link)?;
        }
        std::os::unix::fs::symlink(pin.path(), &link)?;
        set_key(&mut table, "keys.pkcs11.pin_file", text(&link));
    }
    let config = temporary(table.to_string().as_bytes())?;
    let defaults = std::fs::read_to_string("/etc/default/chancery")
        .ok()
        .filter(|_| machine.is_packaged())
        .unwrap_or_default();
    let variables = defaults
        .lines()
        .map(str::trim)
        .filter(|line| !line.starts_with(['#', ';']))
        .filter_map(|line| line.split_once('='))
        .map(|(name, value)| (name.trim(), value.trim().trim_matches(['"', '\''])));
    let output = Command::new(std::env::current_exe()?)
        .args(["hsm", "check", "-config"])
        .arg(config.path())
        .args(draft.retry_pin.then_some("-retryPin"))
        .envs(variables)
        .output()?;
    if pin.is_some() {
        std::fs::remove_file(&link)?;
    }
    let report = String::from_utf8_lossy(&output.stdout).into_owned();
    if !output.status.success() {
        report
            .lines()
            .filter(|line| line.contains("no: "))
            .try_for_each(|line| {
                machine.say(&line.replace("`chancery hsm retry`", "this command and -retryPin"))
            })?;
        bail!(
            "{}",
            String::from_utf8_lossy(&output.stderr)
                .trim()
                .trim_start_matches("Error: ")
        );
    }
    Ok(report)
}
