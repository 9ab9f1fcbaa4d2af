//! Adapts the settings of a full backup to this machine: addresses, folders and the token.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _, UdpSocket};
use std::path::{Path, PathBuf};

use anyhow::anyhow;
use chancery_api::chancery::invite::v1::RedeemResponse;
use chancery_backup::archive::is_plain;
use chancery_commands::NodeFlags;
use chancery_config::set_key;
use chancery_hsm::Pkcs11Uri;
use chancery_server_config::named_files;
use chancery_setup::Machine;
use toml::{Table, Value};

use super::draft::{merge, of_node, read_table, text};
use crate::backup::Backup;

/// The secrets that the service loads, by their keys.
const CREDENTIALS: [(&str, &str); 3] = [
    ("keys.disk.passphrase_file", "keys-passphrase"),
    ("upstream.enrolment_file", "enrolment"),
    ("upstream.parent.join_token_file", "upstream-token"),
];
const LISTENERS: [&str; 7] = [
    "api",
    "peer",
    "metrics",
    "health",
    "oidc",
    "istio",
    "federation.bundle_endpoint",
];

/// A file of the backup, and who may read it here.
pub(super) enum Restored<'a> {
    Public(&'a [u8]),
    ForService(&'a [u8]),
    Secret(&'a [u8]),
}

/// The settings for this machine. They still name files by their old paths.
pub(super) fn settings(
    machine: &mut Machine<'_>,
    flags: &NodeFlags,
    old: &Table,
) -> anyhow::Result<Table> {
    let own = of_node(machine, flags, &RedeemResponse::default())?;
    let mut table = old.clone();
    // The other servers join with invitations.
    for key in [
        "cluster.peers",
        "cluster.secret_file",
        "recovery",
        "kubernetes.stateful_set",
        "backup.key_file",
        "backup.require_key",
    ] {
        remove(&mut table, key);
    }
    for key in ["audit.directory", "backup.directory", "log_file"] {
        if let Some(path) = remove(&mut table, key) {
            machine.say(&format!("Leaving out {key} = {path}, because it is not a folder of Chancery; -extraConfig can set it"))?;
        }
    }
    for key in ["data_dir", "api.admin_socket", "cluster.join_token_file"] {
        set_key(&mut table, key, get(&own, key).unwrap_or_default().into());
    }
    if get(old, "keys.disk.directory").is_some() {
        set_key(&mut table, "keys.disk.directory", text(&machine.keys_dir()));
    }
    addresses(&mut table, old, &own, flags.port.is_some());
    use_token(&mut table, flags.hsm.as_deref(), &machine.secret("pin"))?;
    if let Some(file) = &flags.extra_config {
        merge(&mut table, read_table(file)?);
    }
    for key in LISTENERS.map(|section| format!("{section}.address")) {
        if let Some((before, now)) = get(old, &key)
            .zip(get(&table, &key))
            .filter(|(before, now)| before != now)
        {
            machine.say(&format!("Changing {key} from {before} to {now}"))?;
        }
    }
    Ok(table)
}

/// Gives each file a place in Chancery's own folders, whatever its old path was, and changes `settings` to match.
pub(super) fn files<'a>(
    machine: &Machine<'_>,
    backup: &'a Backup,
    settings: &mut Table,
) -> BTreeMap<PathBuf, Restored<'a>> {
    let mut files = BTreeMap::from_iter(
        backup
            .key_files()
            .map(|(name, bytes)| (machine.keys_dir().join(name), Restored::Secret(bytes))),
    );
    let mut moved = BTreeMap::new();
    named_files::for_each(settings, &mut |key, path| {
        let Some((file, Ok(bytes))) = backup
            .manifest
            .files
            .get(path)
            .map(|file| (file, backup.contents(file)))
        else {
            return;
        };
        let new = moved.entry(path.clone()).or_insert_with(|| {
            if let Some((_, name)) = CREDENTIALS.iter().find(|(of, _)| *of == key) {
                files.insert(machine.secret(name), Restored::Secret(bytes));
                return machine.secret(name);
            }
            let mut name = path
                .rsplit('/')
                .next()
                .filter(|name| is_plain(name))
                .unwrap_or("file")
                .to_owned();
            // These names belong to the server and the agent.
            while name.starts_with("chancery")
                || name.starts_with("agent")
                || files.contains_key(&machine.public(&name))
            {
                name = format!("{}-{name}", files.len());
            }
            let restored = if file.is_public {
                Restored::Public(bytes)
            } else {
                Restored::ForService(bytes)
            };
            files.insert(machine.public(&name), restored);
            machine.public(&name)
        });
        *path = new.display().to_string();
    });
    files
}

/// Names another PIN file, and with `uri` another token.
pub(in crate::local_verbs) fn use_token(
    settings: &mut Table,
    uri: Option<&str>,
    pin_file: &Path,
) -> anyhow::Result<()> {
    if let Some(uri) = uri {
        for key in ["module", "token_label", "token_serial"] {
            remove(settings, &format!("keys.pkcs11.{key}"));
        }
        set_key(settings, "keys.backend", "pkcs11".into());
        set_key(settings, "keys.pkcs11.uri", uri.into());
    }
    let had_pin = remove(settings, "keys.pkcs11.pin_credential")
        .or(remove(settings, "keys.pkcs11.pin_file"))
        .is_some();
    let parsed = get(settings, "keys.pkcs11.uri")
        .map(str::parse::<Pkcs11Uri>)
        .transpose()
        .map_err(|error| anyhow!("-hsm {error}"))?;
    if (had_pin || uri.is_some()) && parsed.is_none_or(|parsed| parsed.pin_file.is_none()) {
        set_key(settings, "keys.pkcs11.pin_file", text(pin_file));
    }
    Ok(())
}

/// Keeps the ports, because hosts know them, unless `has_port`. Replaces the old machine's name and IP addresses.
fn addresses(table: &mut Table, old: &Table, own: &Table, has_port: bool) {
    let bound = |table, key: &str| get(table, key)?.parse::<SocketAddr>().ok();
    for section in LISTENERS {
        let key = format!("{section}.address");
        let is_main = matches!(section, "api" | "peer");
        let new = bound(own, &key);
        let Some(mut address) = bound(old, &key).or(new.filter(|_| is_main)) else {
            continue;
        };
        if let Some(new) = new.filter(|_| has_port) {
            address.set_port(new.port());
        }
        let is_portable =
            UdpSocket::bind((address.ip(), 0)).is_ok() && !(is_main && address.ip().is_loopback());
        if let Some(new) = new.or(bound(own, "api.address"))
            && (!is_portable || is_main && (new.ip().is_loopback() || new.is_ipv6()))
        {
            // Prometheus and load balancers could not reach the loopback address of a new configuration.
            let own_ip = matches!(section, "metrics" | "health").then(|| advertised_ip(own));
            address.set_ip(own_ip.flatten().unwrap_or(new.ip()));
        }
        set_key(table, &key, address.to_string().into());
    }
    let advertised = |table, section: &str| {
        get(table, &format!("{section}.advertise"))
            .or(get(table, &format!("{section}.address")))?
            .rsplit_once(':')
    };
    let old_host = |section| advertised(old, section).map(|(host, _)| host);
    for section in ["api", "peer"] {
        // Another name than that for peers is a load balancer's or an alias, which outlives the machine.
        let is_shared_name = section == "api"
            && get(old, "api.advertise").is_some()
            && old_host("api") != old_host("peer");
        if let Some((host, new_port)) = advertised(own, section).filter(|_| !is_shared_name) {
            let port = advertised(old, section)
                .filter(|_| !has_port)
                .map_or(new_port, |(_, port)| port);
            set_key(
                table,
                &format!("{section}.advertise"),
                format!("{host}:{port}").into(),
            );
        }
    }
}

/// The address of this machine at which the other servers reach it.
fn advertised_ip(own: &Table) -> Option<IpAddr> {
    let addresses = get(own, "peer.advertise")?.to_socket_addrs().ok()?;
    addresses
        .map(|address| address.ip())
        .find(|ip| UdpSocket::bind((*ip, 0)).is_ok())
}

fn get<'a>(table: &'a Table, key: &str) -> Option<&'a str> {
    match key.split_once('.') {
        Some((section, rest)) => get(table.get(section)?.as_table()?, rest),
        None => table.get(key)?.as_str(),
    }
}

fn remove(table: &mut Table, key: &str) -> Option<Value> {
    match key.split_once('.') {
        Some((section, rest)) => remove(table.get_mut(section)?.as_table_mut()?, rest),
        None => table.remove(key),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_of_metrics_on_the_old_machine_move_to_the_new_one() {
        let old: Table = "metrics.address = '203.0.113.77:9100'".parse().unwrap();
        let own = "metrics.address = '127.0.0.1:8083'\npeer.advertise = '127.0.0.9:8082'";
        let mut new = old.clone();
        addresses(&mut new, &old, &own.parse().unwrap(), false);
        assert_eq!(get(&new, "metrics.address"), Some("127.0.0.9:9100"));
    }

    #[test]
    fn addresses_on_a_new_machine_keep_the_ports_and_the_load_balancer() {
        let table = |api: &str, peer: &str, metrics: &str| {
            format!("api = {{ {api} }}\npeer = {{ {peer} }}\nmetrics.address = '{metrics}'")
                .parse::<Table>()
                .unwrap()
        };
        let old = table(
            "address = '203.0.113.77:9001', advertise = 'lb:443'",
            "address = '203.0.113.77:9002', advertise = 'old:9002'",
            "0.0.0.0:9100",
        );
        let own = table(
            "address = '0.0.0.0:8081', advertise = 'new:8081'",
            "address = '0.0.0.0:8082', advertise = 'new:8082'",
            "127.0.0.1:8083",
        );
        let mut new = old.clone();
        addresses(&mut new, &old, &own, false);
        assert_eq!(
            new,
            table(
                "address = '0.0.0.0:9001', advertise = 'lb:443'",
                "address = '0.0.0.0:9002', advertise = 'new:9002'",
                "0.0.0.0:9100"
            )
        );
    }
}
