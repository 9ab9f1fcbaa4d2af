//! Checks this machine for a new server: address, ports, clock and HSM.

use std::net::{TcpListener, ToSocketAddrs as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, ensure};
use chancery_api::chancery::invite::v1::RedeemResponse;
use chancery_commands::NodeFlags;
use chancery_server_config::values::Values;
use chancery_server_config::{Config, Keys};
use chancery_setup::{Joiner, Machine, prompt};
use toml::Table;

use super::draft::{Draft, has_files, read_table};
use super::hsm_check;

/// A machine that has belonged to a cluster must not found another one when a script repeats its command.
pub(super) fn is_unused(machine: &Machine<'_>, config: &Config) -> anyhow::Result<()> {
    if let Some(why) = config.unfit_to_found() {
        anyhow::bail!(why);
    }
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
        Some(path) => Err(machine.conflict(&format!(
            "{} is left from another cluster; to return there, use `chancery invite server` or a backup",
            path.display()
        ))),
        None => Ok(()),
    }
}

/// A typo must fail before the configuration is written, so that the corrected command can be repeated.
pub(super) fn named_files(machine: &Machine<'_>, settings: &Table) -> anyhow::Result<()> {
    let mut missing = Vec::new();
    chancery_server_config::named_files::for_each(&mut settings.clone(), &mut |key, path| {
        let path = Path::new(path);
        let is_written_later =
            matches!(key, "keys.disk.passphrase_file" | "upstream.enrolment_file");
        // systemd may keep a credential encrypted.
        let is_credential = machine.stored(path) != path;
        if !is_written_later && !is_credential && !path.exists() {
            missing.push(format!("\n  {key}: {}", path.display()));
        }
    });
    ensure!(
        missing.is_empty(),
        "-extraConfig names files that this machine lacks; copy them here, or correct it:{}",
        missing.concat()
    );
    Ok(())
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

/// A joining server cannot change what the first server has decided.
pub(super) fn fits_cluster(
    machine: &Machine<'_>,
    flags: &NodeFlags,
    draft: &Draft,
    offer: &RedeemResponse,
) -> anyhow::Result<()> {
    let settings: Table = offer.settings.parse()?;
    has_no_other_rights(machine, flags, draft, &settings)?;
    let wrappable = settings
        .get("keys")
        .and_then(|keys| keys.get("pkcs11")?.get("wrappable_keys")?.as_bool());
    ensure!(
        !flags.wrappable_keys || wrappable == Some(true),
        "the cluster's keys are not wrappable; leave -wrappableKeys out, or first set keys.pkcs11.wrappable_keys on its servers"
    );
    ensure!(
        !flags.per_node_keys || offer.shared_key_label.is_empty(),
        "the cluster's servers share their keys; leave -perNodeKeys out, or first run `chancery localauthority migrate`"
    );
    if draft.enrolment_file.is_some()
        && offer.enrolment.is_empty()
        && machine.config_file().exists()
    {
        return Err(machine.conflict(&format!(
            "{} has the upstream.enrolment_file of a department, but the inviting server has none",
            machine.config_file().display()
        )));
    }
    Ok(())
}

/// A configuration from an earlier membership must not bring administrators or attestors into this cluster.
fn has_no_other_rights(
    machine: &Machine<'_>,
    flags: &NodeFlags,
    draft: &Draft,
    offered: &Table,
) -> anyhow::Result<()> {
    let was_used = Joiner::has_run(machine) || draft.config.data_dir.join("set-aside-1").exists();
    if !was_used || !machine.config_file().exists() {
        return Ok(());
    }
    let own = Values::of(&draft.config).for_joiner();
    let extra = flags
        .extra_config
        .as_deref()
        .map(read_table)
        .transpose()?
        .unwrap_or_default();
    for key in [
        "admin_ids",
        "sign_in",
        "platforms",
        "node_attestors",
        "federation",
        "kubernetes",
    ] {
        if own.contains_key(key) && own.get(key) != offered.get(key) && !extra.contains_key(key) {
            return Err(machine.conflict(&format!(
                "{} has other values for `{key}` than the inviting cluster; to keep the file, correct them",
                machine.config_file().display()
            )));
        }
    }
    Ok(())
}

pub(super) fn all(
    machine: &mut Machine<'_>,
    draft: &Draft,
    offer: &RedeemResponse,
) -> anyhow::Result<()> {
    let config = &draft.config;
    show_address(machine, config)?;
    // The server of an earlier attempt still tries to join. It has the ports and the token.
    if machine.config_file().exists()
        && std::os::unix::net::UnixStream::connect(&config.api.admin_socket).is_ok()
    {
        return Ok(());
    }
    ports(config)?;
    if matches!(config.keys, Keys::Pkcs11(_)) {
        let report = hsm_check::run(machine, draft)?;
        ensure!(
            report.contains(&offer.shared_key_label),
            "the token does not have the cluster's key {}; name the token that the other servers use, or give each server its own keys with `chancery localauthority migrate`",
            offer.shared_key_label
        );
        machine.say("The HSM works")?;
        if offer.settings.is_empty() && !config.keys.are_wrappable() {
            warn_about_backups(machine, &report)?;
        }
    }
    Ok(())
}

pub(super) fn ports(config: &Config) -> anyhow::Result<()> {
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
    Ok(())
}

pub(super) fn show_address(machine: &mut Machine<'_>, config: &Config) -> anyhow::Result<()> {
    let api = &config.api.advertise;
    machine.say(&format!(
        "Hosts will reach this server at {api}, and other servers at {}",
        config.peer.advertise
    ))?;
    if !config.api.address.ip().is_loopback()
        && api
            .as_str()
            .to_socket_addrs()
            .is_ok_and(|mut all| all.all(|found| found.ip().is_loopback()))
    {
        machine.say("Warning: here that name resolves only to a loopback address. If other machines cannot resolve it, choose another with -address")?;
    }
    Ok(())
}

/// A key that was created as not extractable stays so. `report` is that of `hsm check`.
fn warn_about_backups(machine: &mut Machine<'_>, report: &str) -> anyhow::Result<()> {
    if !report
        .lines()
        .any(|line| line.starts_with("backup") && line.contains("not possible"))
    {
        return Ok(machine.say("The CA keys will not be extractable. They can never be backed up, unless the vendor's tool copies such keys.\nIf it needs a wrapping key, pass -wrappableKeys.")?);
    }
    machine.say("Warning: the CA keys in this token can never be backed up, so losing the token loses the root.\nTo allow backups under a wrapping key, pass -wrappableKeys.")?;
    if !machine.is_dry_run() {
        let answer = prompt("Press Enter to continue without backups, or Ctrl-D to stop: ")?;
        ensure!(
            answer.is_none_or(|line| line == "\n"),
            "stopped before any CA key was created"
        );
    }
    Ok(())
}
