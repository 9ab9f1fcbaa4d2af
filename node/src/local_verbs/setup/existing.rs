//! Compares the flags and the invitation with what this server has already. Nothing here changes anything.

use std::net::{ToSocketAddrs as _, UdpSocket};

use anyhow::{anyhow, ensure};
use chancery_api::chancery::invite::v1::RedeemResponse;
use chancery_base::secrets;
use chancery_commands::NodeFlags;
use chancery_config::HostPort;
use chancery_hsm::Pkcs11Uri;
use chancery_issuance::upstream::parent::Enrolment;
use chancery_raft_store::identity_record::IdentityRecord;
use chancery_server_config::{Config, Keys, PinSource, TokenName};
use chancery_setup::{InvitationLine, JoinRecord, Joiner, Machine};
use toml::Table;

use super::draft::{Draft, full_host_name, has_files, merge, read_table};

/// Compares the flags that were given with the existing configuration. `is_first` is true for the first server of a cluster.
pub(super) fn flags(
    machine: &Machine<'_>,
    flags: &NodeFlags,
    table: &Table,
    config: &Config,
    is_first: bool,
) -> anyhow::Result<()> {
    let extra = flags
        .extra_config
        .as_deref()
        .map(read_table)
        .transpose()?
        .unwrap_or_default();
    // As in a new configuration, -extraConfig overrides the other flags.
    let is_extra = |section: &str, key: &str| {
        extra
            .get(section)
            .is_some_and(|keys| keys.get(key).is_some())
    };
    let changes = |keys: Table| {
        let mut changed = table.clone();
        merge(&mut changed, keys);
        changed != *table && Config::parse(&changed.to_string(), "").as_ref() != Ok(config)
    };
    let mut found = Vec::new();
    let advertised = &config.peer.advertise;
    match &flags.address {
        _ if is_extra("peer", "advertise") => {}
        Some(address) if !has_host(advertised, address) => found.push(format!("-address is {address}, but peer.advertise is {advertised}")),
        None if is_elsewhere(advertised) => found.push(format!(
            "peer.advertise is {advertised}, which is not an address of this machine; if this is no clone, confirm it with -address"
        )),
        _ => {}
    }
    if let Some(port) = flags.port
        && port != config.api.address.port()
        && !is_extra("api", "address")
    {
        found.push(format!(
            "-port is {port}, but api.address is {}",
            config.api.address
        ));
    }
    if let Some(uri) = &flags.hsm {
        let uri = uri
            .parse::<Pkcs11Uri>()
            .map_err(|error| anyhow!("-hsm {error}"))?;
        found.extend(other_token(&uri, &config.keys).map(str::to_owned));
    }
    if flags.wrappable_keys && !config.keys.are_wrappable() {
        found.push("-wrappableKeys is given, but keys.pkcs11.wrappable_keys is not set".to_owned());
    }
    if flags.per_node_keys && is_first && changes("issuance.authority_scope = 'per-node'".parse()?)
    {
        found.push(
            "-perNodeKeys is given, but issuance.authority_scope is not \"per-node\"".to_owned(),
        );
    }
    // The values may be secrets.
    for (name, value) in &extra {
        if changes(Table::from_iter([(name.clone(), value.clone())])) {
            found.push(format!("-extraConfig has other values for `{name}`"));
        }
    }
    if !found.is_empty() {
        return Err(machine.conflict(&format!(
            "{} differs from this command:\n  {}\nTo keep this server, change that file or the flags",
            machine.config_file().display(),
            found.join("\n  ")
        )));
    }
    Ok(())
}

/// The cluster may have removed this server while it was off. Servers of 0.5.0 list no members.
pub(super) fn still_member(
    machine: &Machine<'_>,
    member: &IdentityRecord,
    offer: &RedeemResponse,
) -> anyhow::Result<()> {
    match offer.member_ids.is_empty() || offer.member_ids.contains(&member.node_id) {
        true => Ok(()),
        false => Err(machine.conflict(&format!(
            "this server was node {}, which the cluster has removed",
            member.node_id
        ))),
    }
}

/// A stored PIN is used instead of `-pinFile`, so both must be the same.
pub(super) fn pin(machine: &Machine<'_>, flags: &NodeFlags, config: &Config) -> anyhow::Result<()> {
    if let (Some(file), Keys::Pkcs11(token)) = (&flags.pin_file, &config.keys)
        && let Some(PinSource::File(path)) = &token.pin
        && let Ok(stored) = secrets::pin(path).for_root().read()
        && let Ok(given) = secrets::pin(file).for_root().or_pipe().read()
    {
        ensure!(
            given == stored,
            "-pinFile has another PIN than {}; correct one of them, or move that file away",
            machine.stored(path).display()
        );
    }
    Ok(())
}

/// For `init` on a member: it must be the cluster that the same command has created.
pub(super) fn founder(
    machine: &Machine<'_>,
    member: &IdentityRecord,
    config: &Config,
) -> anyhow::Result<()> {
    if Joiner::has_run(machine) {
        return Err(conflict(
            machine,
            member,
            "which it joined with an invitation",
        ));
    }
    if !machine.config_file().exists() && matches!(config.keys, Keys::Pkcs11(_)) {
        return Err(conflict(
            machine,
            member,
            "whose keys may not be in this token; to keep it, put its configuration file back",
        ));
    }
    // Below an upstream CA, a server may still wait for its first authority.
    if member.founded && config.upstream.is_none() && machine.config_file().exists() {
        key_files(machine, config)?;
    }
    data(machine, member, config)
}

/// A server that has lost its key files would start with a new root, which no host trusts.
pub(super) fn key_files(machine: &Machine<'_>, config: &Config) -> anyhow::Result<()> {
    match &config.keys {
        Keys::Disk(disk) if !has_files(&disk.directory) => Err(machine.conflict(&format!(
            "this server's CA keys are missing from {}; put them back, or start again with `chancery init -restore`",
            disk.directory.display()
        ))),
        _ => Ok(()),
    }
}

/// Compares a member's data with its configuration, which is a new one after a purge.
pub(super) fn data(
    machine: &Machine<'_>,
    member: &IdentityRecord,
    config: &Config,
) -> anyhow::Result<()> {
    if let Ok(reason) = std::fs::read_to_string(config.data_dir.join(crate::app::QUARANTINE)) {
        return Err(conflict(
            machine,
            member,
            &format!("but it may not start: {}", reason.trim()),
        ));
    }
    if member.trust_domain != config.trust_domain.as_str() {
        return Err(conflict(
            machine,
            member,
            &format!("for the trust domain {}", member.trust_domain),
        ));
    }
    let has_same_backend = match &config.keys {
        Keys::Disk(disk) => has_files(&disk.directory),
        _ => !has_files(&machine.keys_dir()),
    };
    if member.store_made && !has_same_backend && !machine.config_file().exists() {
        return Err(conflict(
            machine,
            member,
            "and its keys are not where this command says; check -hsm",
        ));
    }
    Ok(())
}

/// For the invitation of a server on a member.
pub(super) fn cluster(
    machine: &Machine<'_>,
    member: &IdentityRecord,
    line: &InvitationLine,
) -> anyhow::Result<()> {
    if member.cluster_id.starts_with(&line.cluster_id) {
        return Ok(());
    }
    let mut why = format!(
        "but the invitation is from cluster {}",
        chancery_base::printable(&line.cluster_id)
    );
    let path = machine.config_file();
    if path.exists() {
        why += &format!(
            ".\nIf that was restored from this one, keep this server's CA keys: stop it, and run `chancery cluster rejoin -config {} -yes`",
            path.display()
        );
    }
    Err(conflict(machine, member, &why))
}

/// For the invitation of a department on a member: it must be that department, below the same parent.
pub(super) fn department(
    machine: &Machine<'_>,
    member: &IdentityRecord,
    draft: &Draft,
    offer: &RedeemResponse,
) -> anyhow::Result<()> {
    let invited = offer
        .invitation
        .as_ref()
        .map_or("", |invitation| &invitation.name);
    let why = match draft.enrolment_file.as_deref().map(Enrolment::read) {
        Some(Ok(old)) if old.department != invited => format!(
            "the department {}, but the invitation is for {}",
            old.department,
            chancery_base::printable(invited)
        ),
        _ if JoinRecord::load(machine)
            .is_some_and(|old| old.is_of_cluster(offer) == Some(false)) =>
        {
            format!(
                "a department of another parent; to keep it and attach it to this one, delete {}",
                machine.stored(&machine.secret(JoinRecord::FILE)).display()
            )
        }
        Some(Ok(_)) => return Ok(()),
        // The configuration is that of a department, and `join` replaces the lost enrolment.
        Some(Err(_)) if machine.config_file().exists() => return Ok(()),
        _ => "which is not a department".to_owned(),
    };
    Err(conflict(machine, member, &why))
}

fn conflict(machine: &Machine<'_>, member: &IdentityRecord, why: &str) -> anyhow::Error {
    machine.conflict(&format!(
        "this server is node {} of cluster {}, {why}",
        member.node_id, member.cluster_id
    ))
}

fn other_token(uri: &Pkcs11Uri, keys: &Keys) -> Option<&'static str> {
    let Keys::Pkcs11(token) = keys else {
        return Some(
            "-hsm is given, but this server does not use an HSM; to move its keys, see docs/guides/keys.md#move-to-an-hsm",
        );
    };
    let (label, serial) = match &token.token {
        TokenName::Label(label) => (Some(label), None),
        TokenName::Serial(serial) => (None, Some(serial)),
        TokenName::Both { label, serial } => (Some(label), Some(serial)),
    };
    let names = [
        (&uri.label, label),
        (&uri.serial, serial),
        (&uri.manufacturer, token.manufacturer.as_ref()),
        (&uri.model, token.model.as_ref()),
    ];
    let is_same = names
        .iter()
        .all(|(given, known)| given.is_none() || given.as_ref() == *known)
        && uri
            .module
            .as_ref()
            .is_none_or(|module| *module == token.module);
    (!is_same).then_some("-hsm names another token or module than [keys.pkcs11]")
}

fn has_host(address: &HostPort, host: &str) -> bool {
    let normal = |host: &str| {
        let host = host.trim_matches(['[', ']']);
        host.parse::<std::net::IpAddr>()
            .map_or_else(|_| host.to_ascii_lowercase(), |ip| ip.to_string())
    };
    address
        .as_str()
        .rsplit_once(':')
        .is_some_and(|(own, _)| normal(own) == normal(host))
}

/// Whether an address leads to another machine, as it does on the clone of a server.
fn is_elsewhere(address: &HostPort) -> bool {
    !has_host(address, &full_host_name())
        && address
            .as_str()
            .to_socket_addrs()
            .is_ok_and(|mut all| all.all(|found| UdpSocket::bind((found.ip(), 0)).is_err()))
}
