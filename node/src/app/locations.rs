//! Finds settings with which a server would start, but without its data, keys or audit log.
//!
//! A start accepts them, because a server that has lost a disk must start too. Only `validate` and `config_invalid`
//! report them.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use chancery_raft_store::identity_record::{IdentityRecord, Locations};
use chancery_server_config::{Config, Keys, Problem};

/// The folder of the admin log in an audit directory.
const ADMIN_LOG: &str = "admin";

/// What a start records.
pub(super) fn of(config: &Config) -> Locations {
    let (key_backend, token) = match &config.keys {
        Keys::Memory => ("memory", None),
        Keys::Disk(_) => ("disk", None),
        Keys::Pkcs11(pkcs11) => ("pkcs11", Some(&pkcs11.token)),
        Keys::Plugin { .. } => ("plugin", None),
    };
    let key_directory = config.keys.files().map(|disk| absolute(&disk.directory));
    let token_label = token.and_then(|token| token.label());
    let token_serial = token.and_then(|token| token.serial());
    Locations {
        key_backend: key_backend.to_owned(),
        key_directory: key_directory.unwrap_or_default(),
        token_label: token_label.unwrap_or_default().to_owned(),
        token_serial: token_serial.unwrap_or_default().to_owned(),
        audit_directory: absolute(&config.audit.directory),
    }
}

/// What the server had at its last start, and would not find with this configuration.
pub(super) fn check(config: &Config) -> Vec<Problem> {
    let record = IdentityRecord::load(&config.data_dir).ok().flatten();
    let last = record.and_then(|record| record.locations);
    last.map(|last| compare(&last, &of(config)))
        .unwrap_or_default()
}

/// For a `data_dir` without a member: a sign that this server has its data elsewhere. `file` is the configuration's.
pub(super) fn check_new_data_dir(config: &Config, file: &Path) -> Option<Problem> {
    let folder = config.data_dir.display();
    let socket = &config.api.admin_socket;
    let text = if let Some(usual) = usual_data_dir(file).filter(|dir| has_member(dir)) {
        format!(
            "{folder} does not have the data of this server, which is in {}; correct the path, or move the data",
            usual.display()
        )
    } else if !IdentityRecord::path(&config.data_dir).exists()
        && UnixStream::connect(socket).is_ok()
    {
        format!(
            "{folder} does not have the data of the server that runs on {}; correct the path",
            socket.display()
        )
    } else if !config.data_dir.exists() && config.recovery.is_none() {
        format!(
            "{folder} does not exist, although a server has used {}; correct the path. If that server has lost its \
             data, create the directory",
            used_directory(config)?.display()
        )
    } else {
        return None;
    };
    Some(Problem::new("data_dir", text))
}

/// Whether the directory belongs to a member of a cluster.
pub(super) fn has_member(data_dir: &Path) -> bool {
    let record = IdentityRecord::load(data_dir);
    record.is_ok_and(|record| record.is_some_and(|record| record.node_id != 0))
}

fn compare(last: &Locations, next: &Locations) -> Vec<Problem> {
    let mut problems = Vec::new();
    let mut report = |key: &str, text: String| problems.push(Problem::new(key, text));
    let (old, new) = (&last.key_directory, &next.key_directory);
    if new.is_empty() && names_in(old).iter().any(|name| is_key_file(name)) {
        report(
            "keys.disk.directory",
            format!(
                "is missing, so this server would start without its CA keys in {old}; keep [keys.disk] while that \
                 directory has keys"
            ),
        );
    } else if !old.is_empty() && !new.is_empty() && lacks_files(new, old, is_key_file) {
        report(
            "keys.disk.directory",
            format!(
                "{new} does not have the CA keys that this server had in {old}; correct the path, or move the files \
                 while the server is stopped"
            ),
        );
    }
    let is_outside = ["pkcs11", "plugin"].contains(&last.key_backend.as_str());
    let names = [
        (
            "keys.backend",
            "backend",
            &last.key_backend,
            &next.key_backend,
        ),
        (
            "keys.pkcs11",
            "token label",
            &last.token_label,
            &next.token_label,
        ),
        (
            "keys.pkcs11",
            "token serial",
            &last.token_serial,
            &next.token_serial,
        ),
    ];
    for (key, what, old, new) in names {
        if is_outside && !old.is_empty() && !new.is_empty() && old != new {
            report(
                key,
                format!(
                    "the {what} is {new:?}, but this server has its CA keys in {old:?}; correct it. If the keys have \
                     moved, restart the server"
                ),
            );
        }
    }
    let (old, new) = (&last.audit_directory, &next.audit_directory);
    if old != new && lacks_files(new, old, |name| name == ADMIN_LOG) {
        report(
            "audit.directory",
            format!(
                "{new} does not have the audit log that this server had in {old}; correct the path, or move the files \
                 while the server is stopped"
            ),
        );
    }
    problems
}

/// Whether `new` lacks a wanted file of `old`. A directory that a server has used is never empty, so if both are, its
/// files are somewhere else.
fn lacks_files(new: &str, old: &str, is_wanted: impl Fn(&str) -> bool) -> bool {
    let old = names_in(old);
    let new = names_in(new);
    (old.is_empty() && new.is_empty()) || old.difference(&new).any(|name| is_wanted(name))
}

/// The directory of the keys or of the audit log, if a server has written to it.
fn used_directory(config: &Config) -> Option<&Path> {
    let keys = config.keys.files().map(|disk| disk.directory.as_path());
    let audit = config.audit.directory.as_path();
    keys.filter(|dir| names_in(dir).iter().any(|name| is_key_file(name)))
        .or_else(|| audit.join(ADMIN_LOG).exists().then_some(audit))
}

/// The `data_dir` that `init` and `join` write into a configuration with this path.
fn usual_data_dir(file: &Path) -> Option<PathBuf> {
    let file = std::path::absolute(file).ok()?;
    if file == Path::new("/etc/chancery/chancery.toml") {
        return Some("/var/lib/chancery".into());
    }
    file.ends_with("chancery.toml")
        .then(|| file.with_file_name("chancery.data"))
}

/// Empty if the directory cannot be read.
fn names_in(directory: impl AsRef<Path>) -> BTreeSet<String> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries
        .filter_map(|entry| entry.file_name().into_string().ok())
        .filter(|name| name != "lost+found")
        .collect()
}

fn is_key_file(name: &str) -> bool {
    Path::new(name).extension().is_some_and(|end| end == "key")
}

fn absolute(path: &Path) -> String {
    let absolute = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    absolute.display().to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compare_token_reports_another_name_or_backend_but_not_another_way_to_name_it() {
        let token = |backend: &str, label: &str, serial: &str| Locations {
            key_backend: backend.into(),
            token_label: label.into(),
            token_serial: serial.into(),
            ..Locations::default()
        };
        let keys = |last: &Locations, next: Locations| {
            Vec::from_iter(compare(last, &next).into_iter().map(|problem| problem.path))
        };
        let last = token("pkcs11", "ca", "");
        assert_eq!(keys(&last, token("pkcs11", "typo", "")), ["keys.pkcs11"]);
        assert_eq!(keys(&last, token("memory", "", "")), ["keys.backend"]);
        assert!(keys(&last, token("pkcs11", "", "17")).is_empty());
        assert!(keys(&token("memory", "", ""), last).is_empty());
    }
}
