//! The configuration and the secrets of a new server, before they are written.

use std::io::Write as _;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs as _};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, anyhow, ensure};
use chancery_api::chancery::invite::v1::RedeemResponse;
use chancery_base::duration::format_duration;
use chancery_base::{environment, secrets};
use chancery_commands::NodeFlags;
use chancery_config::{parse_toml, read_text, set_key};
use chancery_hsm::Pkcs11Uri;
use chancery_issuance::upstream::parent::Enrolment;
use chancery_server_config::{Config, Defaults, Keys, PinSource, values};
use chancery_setup::{Machine, prompt};
use tempfile::NamedTempFile;
use toml::{Table, Value};
use zeroize::Zeroizing;

use super::existing;

const DEFAULT_PORT: u16 = 8081;
/// From that port to the one for metrics and health checks.
const METRICS_OFFSET: u16 = 2;
const HEAD: &str = "# All keys: docs/reference/configuration.md. After a change on every server, run `chancery config reload`.\n";

/// The comment above each line that begins with this.
#[rustfmt::skip]
const COMMENTS: [(&str, &str); 9] = [
    ("return_within =", "A host that was off for up to this long returns without a new invitation."),
    ("[api]", "For agents, departments and administrators."),
    ("[peer]", "For the other servers only."),
    ("join_token_file =", "Read only while this server belongs to no cluster."),
    ("ca_ttl =", "Lifetime of each CA certificate. The cluster rotates them by itself."),
    ("[keys]", "Where the CA keys are. Full backups contain keys in files, but none of an HSM."),
    ("[metrics]", "Plain HTTP: /metrics. For a Prometheus on another machine, listen on 0.0.0.0."),
    ("[health]", "Plain HTTP: /live and /ready."),
    ("enrolment_file =", "Attaches this department to its parent."),
];

/// What `init` or `join` will write.
pub(super) struct Draft {
    /// The file; the existing one if there is one.
    pub(super) table: Table,
    /// The file as checked, with a stand-in for its enrolment.
    pub(super) config: Config,
    pub(super) enrolment_file: Option<PathBuf>,
    /// The PIN, if it is not stored yet.
    pub(super) pin: Option<Zeroizing<Vec<u8>>>,
    pub(super) retry_pin: bool,
    ca_files: Vec<(PathBuf, String)>,
    /// The keys from `-extraConfig` may be secrets.
    has_extra_config: bool,
}

impl Draft {
    /// An `offer` without settings is that of a new cluster.
    pub(super) fn new(
        machine: &mut Machine<'_>,
        flags: &NodeFlags,
        offer: &RedeemResponse,
    ) -> anyhow::Result<Self> {
        let (path, mut ca_files) = (machine.config_file(), Vec::new());
        let (shown, exists) = (path.display(), path.exists());
        let table = if exists {
            read_table(&path)?
        } else {
            let mut own = of_node(machine, flags, offer)?;
            let extra = flags
                .extra_config
                .as_deref()
                .map(read_table)
                .transpose()?
                .unwrap_or_default();
            if !extra.contains_key("metrics") {
                let port = flags.port.map(|port| port + METRICS_OFFSET);
                let settings = offer.settings.parse()?;
                merge(&mut own, values::received_metrics(&settings, port));
            }
            merge(&mut own, extra);
            super::checks::named_files(machine, &own)?;
            let mut table = match offer.settings.as_str() {
                "" => for_production(flags, offer),
                settings => values::received(&settings.parse()?, |name, contents| {
                    ca_files.push((machine.public(name), contents.to_owned()));
                    machine.public(name).display().to_string()
                }),
            };
            // These keys need a listener.
            table.retain(|section, _| section != "oidc" || own.contains_key(section));
            merge(&mut table, own);
            table
        };

        let enrolment_file = table
            .get("upstream")
            .and_then(|upstream| upstream.get("enrolment_file")?.as_str())
            .map(PathBuf::from);
        let (mut checked, stand_in) = (table.clone(), temporary(offer.enrolment.as_bytes())?);
        if enrolment_file.is_some() && !offer.enrolment.is_empty() {
            set_key(
                &mut checked,
                "upstream.enrolment_file",
                text(stand_in.path()),
            );
        }
        let origin = if exists {
            shown.to_string()
        } else {
            "the new configuration (add keys with -extraConfig)".to_owned()
        };
        let config = Config::parse(&checked.to_string(), &origin)?;
        let trust_domain = config.trust_domain.as_str();
        if trust_domain != offer.trust_domain {
            let difference = format!(
                "{origin} is for the trust domain {trust_domain}, not {}",
                offer.trust_domain
            );
            return Err(if exists {
                machine.conflict(&difference)
            } else {
                anyhow!(difference)
            });
        }
        if exists {
            existing::flags(machine, flags, &checked, &config, offer.settings.is_empty())?;
            machine.say(&format!("Keeping {shown} as it is"))?;
        }
        ensure!(
            flags.hsm.is_none() || matches!(config.keys, Keys::Pkcs11(_)),
            "-hsm is given, but -extraConfig sets another keys.backend; remove one of them"
        );
        existing::pin(machine, flags, &config)?;
        Ok(Self {
            retry_pin: flags.retry_pin,
            pin: new_pin(machine, flags, &config)?,
            table,
            config,
            enrolment_file,
            ca_files,
            has_extra_config: flags.extra_config.is_some(),
        })
    }

    /// For the settings of a backup. `config` names temporary copies of their files.
    pub(super) fn restored(
        machine: &Machine<'_>,
        flags: &NodeFlags,
        table: Table,
        config: Config,
    ) -> anyhow::Result<Self> {
        existing::pin(machine, flags, &config)?;
        Ok(Self {
            retry_pin: flags.retry_pin,
            pin: new_pin(machine, flags, &config)?,
            table,
            config,
            enrolment_file: None,
            ca_files: Vec::new(),
            has_extra_config: true,
        })
    }

    /// The configuration is the last file, because the service starts only with it.
    pub(super) fn write(&self, machine: &mut Machine<'_>) -> anyhow::Result<()> {
        for (path, contents) in &self.ca_files {
            machine.create(path, contents.as_bytes())?;
        }
        if let Some(pin) = &self.pin {
            machine.create_secret(&machine.secret("pin"), pin)?;
        }
        // Existing keys have a passphrase, which systemd may keep encrypted.
        if let Keys::Disk(disk) = &self.config.keys
            && let Some(path) = &disk.passphrase_file
            && !has_files(&disk.directory)
        {
            machine.create_secret(
                path,
                Zeroizing::new(hex::encode(environment::random::<32>())).as_bytes(),
            )?;
        }
        let (path, file) = (machine.config_file(), commented(&self.table));
        match self.has_extra_config {
            true => machine.create_for_service(&path, file.as_bytes()),
            false => machine.create(&path, file.as_bytes()),
        }
    }
}

/// A file that only this user can read, in memory if possible.
pub(super) fn temporary(bytes: &[u8]) -> std::io::Result<NamedTempFile> {
    let mut file = NamedTempFile::new_in("/dev/shm").or_else(|_| NamedTempFile::new())?;
    file.write_all(bytes).map(|()| file)
}

pub(super) fn text(path: &Path) -> Value {
    path.display().to_string().into()
}

pub(super) fn has_files(dir: &Path) -> bool {
    dir.read_dir()
        .into_iter()
        .flatten()
        .flatten()
        .any(|entry| entry.path().is_file() && entry.file_name() != "lock")
}

/// The file names the lifetimes although they are defaults, because a backup of the state that is restored with it may
/// be that of a cluster with SPIRE's set.
fn for_production(flags: &NodeFlags, offer: &RedeemResponse) -> Table {
    let is_below = Enrolment::parse(offer.enrolment.as_bytes())
        .is_ok_and(|file| file.trust_domain == file.parent_trust_domain);
    let mut table = Table::new();
    set_key(
        &mut table,
        "trust_domain",
        offer.trust_domain.as_str().into(),
    );
    for (key, time) in [
        ("issuance.ca_ttl", Defaults::lasting_ca_ttl(is_below)),
        ("agents.return_within", Defaults::Safe.return_within(None)),
    ] {
        set_key(&mut table, key, format_duration(time).into());
    }
    if flags.per_node_keys {
        set_key(&mut table, "issuance.authority_scope", "per-node".into());
    }
    table
}

pub(super) fn of_node(
    machine: &Machine<'_>,
    flags: &NodeFlags,
    offer: &RedeemResponse,
) -> anyhow::Result<Table> {
    let name = flags.address.clone().unwrap_or_else(full_host_name);
    let name = name.trim_matches(['[', ']']);
    let resolved = Vec::from_iter((name, 0).to_socket_addrs().with_context(|| {
        format!("cannot resolve {name}; pass the name or IP address of this machine as -address")
    })?);
    let (bound, local): (IpAddr, IpAddr) = match name.parse::<IpAddr>() {
        Ok(ip) if ip.is_loopback() => (ip, ip),
        _ if resolved.iter().all(SocketAddr::is_ipv6) => {
            (Ipv6Addr::UNSPECIFIED.into(), Ipv4Addr::LOCALHOST.into())
        }
        _ => (Ipv4Addr::UNSPECIFIED.into(), Ipv4Addr::LOCALHOST.into()),
    };
    let port = flags.port.unwrap_or(DEFAULT_PORT);
    let at = |ip, offset: u16| Value::from(SocketAddr::new(ip, port + offset).to_string());
    let advertised = |offset| {
        name.parse().map_or_else(
            |_| format!("{name}:{}", port + offset).into(),
            |ip| at(ip, offset),
        )
    };
    let mut keys = vec![
        ("data_dir", text(&machine.data_dir())),
        ("api.address", at(bound, 0)),
        ("api.advertise", advertised(0)),
        ("api.admin_socket", text(&machine.socket())),
        ("peer.address", at(bound, 1)),
        ("peer.advertise", advertised(1)),
        ("metrics.address", at(local, METRICS_OFFSET)),
        ("health.address", at(local, METRICS_OFFSET)),
        (
            "cluster.join_token_file",
            text(&machine.secret("join-token")),
        ),
    ];
    keys.extend((!offer.enrolment.is_empty()).then(|| {
        (
            "upstream.enrolment_file",
            text(&machine.secret("enrolment")),
        )
    }));
    match &flags.hsm {
        Some(uri) => {
            let parsed: Pkcs11Uri = uri.parse().map_err(|error| anyhow!("-hsm {error}"))?;
            keys.extend([
                ("keys.backend", "pkcs11".into()),
                ("keys.pkcs11.uri", uri.as_str().into()),
            ]);
            keys.extend(
                flags
                    .wrappable_keys
                    .then(|| ("keys.pkcs11.wrappable_keys", true.into())),
            );
            keys.extend(
                parsed
                    .pin_file
                    .is_none()
                    .then(|| ("keys.pkcs11.pin_file", text(&machine.secret("pin")))),
            );
        }
        None => {
            ensure!(
                !offer.has_hsm,
                "this cluster keeps its CA keys in an HSM; name the token with -hsm"
            );
            keys.extend([
                ("keys.backend", "disk".into()),
                ("keys.disk.directory", text(&machine.keys_dir())),
                (
                    "keys.disk.passphrase_file",
                    text(&machine.secret("keys-passphrase")),
                ),
            ]);
        }
    }
    let mut table = Table::new();
    for (key, value) in keys {
        set_key(&mut table, key, value);
    }
    Ok(table)
}

fn new_pin(
    machine: &Machine<'_>,
    flags: &NodeFlags,
    config: &Config,
) -> anyhow::Result<Option<Zeroizing<Vec<u8>>>> {
    let path = machine.secret("pin");
    let is_used = matches!(&config.keys, Keys::Pkcs11(token) if token.pin == Some(PinSource::File(path.clone())));
    if !is_used || path.exists() || machine.stored(&path).exists() {
        return Ok(None);
    }
    Ok(Some(match &flags.pin_file {
        Some(file) => secrets::pin(file).for_root().or_pipe().read()?,
        None => prompt("PIN of the token: ")?
            .context("the token needs a PIN; pass -pinFile")?
            .into_bytes()
            .into(),
    }))
}

pub(super) fn full_host_name() -> String {
    match Command::new("hostname").arg("-f").output() {
        Ok(output) if output.status.success() => {
            String::from_utf8_lossy(&output.stdout).trim().to_owned()
        }
        _ => Machine::host_name(),
    }
}

pub(super) fn read_table(path: &Path) -> anyhow::Result<Table> {
    read_text(path)
        .and_then(|text| parse_toml(&text))
        .map_err(|why| anyhow!("{}: {why}", path.display()))
}

pub(super) fn merge(into: &mut Table, from: Table) {
    for (key, value) in from {
        match (into.get_mut(&key), value) {
            (Some(Value::Table(into)), Value::Table(from)) => merge(into, from),
            (_, value) => drop(into.insert(key, value)),
        }
    }
}

fn commented(table: &Table) -> String {
    let (plain, mut file) = (table.to_string(), HEAD.to_owned());
    for line in plain.lines() {
        if let Some((_, comment)) = COMMENTS.iter().find(|(start, _)| line.starts_with(start)) {
            file.extend(["# ", comment, "\n"]);
        }
        file.extend([line, "\n"]);
    }
    // A comment must not end up in a string of several lines.
    if file.parse::<Table>().as_ref() == Ok(table) {
        file
    } else {
        plain
    }
}
