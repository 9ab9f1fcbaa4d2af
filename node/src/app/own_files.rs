//! Permissions and owner of the files of this node.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use chancery_base::environment::next_tick;
use chancery_base::own_files::{OTHERS_WRITE, close, hand_over, unusable};
use chancery_base::{folders, secrets};
use chancery_conditions::catalogue::server::KEYS_EXPOSED;
use chancery_issuance::upstream::Settings as Upstream;
use chancery_server_config::Config;
use rustix::process::geteuid;

use super::data_dir::QUARANTINE;

/// Names of files and folders in a data directory, without an extension.
const NAMES: [&str; 16] = [
    "acme",
    "epoch",
    chancery_backup::FOLDER,
    "high-water",
    "identity",
    "last-backup",
    "lock",
    chancery_transport::PEER_ADDRESSES_FILE,
    QUARANTINE,
    "reserve",
    "restored-from",
    chancery_issuance::authority::SERVER_SVIDS_FOLDER,
    "snapshots",
    "store",
    "unnoted-holders",
    "upstream",
];
/// Prefixes of further names: states from before a restore, and folders of `cluster rejoin`.
const PREFIXES: [&str; 2] = ["before-", "set-aside"];
/// Extension of the records of tried PINs.
const TRIED: &str = ".tried";

/// Removes other users' permissions on the files of this node, and logs one warning if they had
/// any. Call it before the store is opened.
///
/// # Errors
/// The permissions cannot be changed.
pub(super) fn close_to_others(config: &Config) -> anyhow::Result<()> {
    let mut closed = close(&config.data_dir, OTHERS_WRITE, is_ours)?;
    if let Some(disk) = config.keys.files() {
        closed = closed.and(chancery_hsm::disk::close_to_others(&disk.directory)?);
    }
    if !closed.is_empty() {
        tracing::warn!("{closed}");
    }
    Ok(())
}

/// Gives files that root created in a data directory to the owner of the directory. A failure is
/// not reported here: the next start of the service names the file.
pub(crate) fn give_to_owner(data_dir: &Path) {
    // Audit logs have too many files to check them at each start, so only this names them.
    let _ = hand_over(data_dir, |name| {
        is_ours(name)
            || name.starts_with(chancery_audit::DIRECTORY)
            || name == chancery_audit::RESTORED_LOGS
    });
}

/// Checks that this user can read and write all files of a data directory.
///
/// # Errors
/// The first file of another user, and what to do.
pub(super) fn check_owner(data_dir: &Path) -> anyhow::Result<()> {
    let Some((file, owner)) = unusable(data_dir, is_ours) else {
        return Ok(());
    };
    let owner = match owner {
        0 => "root".to_owned(),
        owner => format!("user {owner}"),
    };
    let dir = data_dir.display();
    let is_own = std::fs::metadata(data_dir).is_ok_and(|found| found.uid() == geteuid().as_raw());
    let remedy = match is_own {
        true => format!("run `chown -R --reference={dir} {dir}` as root"),
        false => "run this command as the user that owns the data directory".to_owned(),
    };
    anyhow::bail!(
        "{} belongs to {owner}, so this user cannot use it; {remedy}",
        file.display()
    )
}

/// Keeps `keys_exposed` up to date.
pub(super) async fn watch_keys(config: Config) {
    let config = Arc::new(config);
    loop {
        let config = Arc::clone(&config);
        KEYS_EXPOSED.replace(
            tokio::task::spawn_blocking(move || exposed_keys(&config))
                .await
                .unwrap_or_default(),
        );
        next_tick(Duration::from_secs(10)).await;
    }
}

fn exposed_keys(config: &Config) -> Vec<(String, String)> {
    let replaceable = |path: &Path| {
        folders::replaceable_above(path).map(|folder| {
            format!(
                "every user can replace {}; run `chmod o-w {}`",
                path.display(),
                folder.display()
            )
        })
    };
    let mut found = Vec::new();
    if let Some(disk) = config.keys.files()
        && !folders::replaceable_above(&disk.directory).is_some_and(|open| is_pod_volume(&open))
    {
        found.push(("keys.disk.directory", replaceable(&disk.directory)));
    }
    if let Some(Upstream::Disk(disk)) = &config.upstream {
        let readable = secrets::private_key(&disk.key)
            .permission_error()
            .map(|error| error.to_string());
        found.push((
            "upstream.disk.key_file_path",
            readable.or_else(|| replaceable(&disk.key)),
        ));
    }
    found
        .into_iter()
        .filter_map(|(key, cause)| Some((key.to_owned(), cause?)))
        .collect()
}

/// Many provisioners give a volume to root with mode 0777, which the pod cannot change. The pod has
/// no other users, and the server refuses key files of another owner.
fn is_pod_volume(folder: &Path) -> bool {
    let is_of_root = folder.metadata().is_ok_and(|found| found.uid() == 0);
    is_of_root && !geteuid().is_root() && std::env::var_os("KUBERNETES_SERVICE_HOST").is_some()
}

fn is_ours(name: &str) -> bool {
    let stem = name.split('.').next().unwrap_or_default();
    let is_aside = PREFIXES.iter().any(|prefix| name.starts_with(prefix));
    NAMES.contains(&stem) || is_aside || name.ends_with(TRIED)
}
