//! The files that a configuration names, and that a full backup therefore needs.

use chancery_config::{Key, Kind};
use toml::{Table, Value};

use crate::Config;
use crate::schema::KEYS;

/// Paths that no backup has: what the server writes, sockets, programs, the PIN, secrets for joining the
/// cluster, and tokens that a platform renews. Keys in a list have only their last name.
const LEFT_OUT: [&str; 20] = [
    "api.admin_socket",
    "audit.directory",
    "backup.directory",
    "backup.key_file",
    "cluster.join_token_file",
    "cluster.secret_file",
    "data_dir",
    "keys.disk.directory",
    "keys.pkcs11.module",
    "keys.pkcs11.pin_file",
    "log_file",
    "oidc.listen_socket_path",
    "plugin_cmd",
    "recovery.audit_archive",
    "recovery.backup_file",
    "recovery.new_recovery_key_file",
    "recovery.recovery_key_file",
    "token_path",
    "upstream.parent.workload_api_socket",
    "upstream.vault.k8s_auth.token_path",
];

impl Config {
    /// The file as TOML, with its secrets.
    pub fn to_table(&self) -> Table {
        self.written.0.clone()
    }
}

/// Calls `visit` with the key and the path of each file. It may change the path.
pub fn for_each(table: &mut Table, visit: &mut dyn FnMut(&str, &mut String)) {
    walk(table, &KEYS, visit);
}

fn walk(table: &mut Table, keys: &[Key], visit: &mut dyn FnMut(&str, &mut String)) {
    for key in keys.iter().filter(|key| !LEFT_OUT.contains(&key.path)) {
        match (key.kind, get_mut(table, key.path)) {
            (Kind::Path | Kind::AbsolutePath, Some(Value::String(path))) => visit(key.path, path),
            (kind, Some(Value::Array(items))) => {
                for item in items {
                    match (kind, item) {
                        (Kind::Tables { of, .. }, Value::Table(item)) => walk(item, of, visit),
                        (_, Value::String(path)) if key.path.ends_with("_paths") => {
                            visit(key.path, path)
                        }
                        _ => {}
                    }
                }
            }
            _ => {}
        }
    }
}

fn get_mut<'a>(table: &'a mut Table, path: &str) -> Option<&'a mut Value> {
    match path.split_once('.') {
        Some((section, rest)) => get_mut(table.get_mut(section)?.as_table_mut()?, rest),
        None => table.get_mut(path),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn for_each_finds_files_in_lists_but_not_the_pin() {
        let file = "data_dir = '/data'\nkeys.pkcs11.pin_file = '/pin'\nkeys.disk.passphrase_file = '/a'\n\
            node_attestors.x509pop.ca_bundle_paths = ['/b']\nplatforms = [{ ca_file = '/c' }]\n\
            plugins = [{ plugin_cmd = '/program', plugin_data_file = '/d' }]";
        let mut found = Vec::new();
        for_each(&mut file.parse().unwrap(), &mut |_, path| {
            found.push(path.clone())
        });
        found.sort();
        assert_eq!(found, ["/a", "/b", "/c", "/d"]);
    }
}
