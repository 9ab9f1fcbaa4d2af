//! Checks of the configuration against this machine: directories, files and their modes.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt};
use std::path::{Path, PathBuf};

use chancery_base::folders::belongs_to_host;
use chancery_base::own_files::{OTHERS, OTHERS_WRITE, can_be_closed, is_volume};
use chancery_base::package::CREDENTIAL_STORE;
use chancery_base::secret_file::SecretFile;
use chancery_base::secrets;
use rustix::fs::{Access, access};

use super::checked::Config;
use super::keys::{Keys, PinSource};
use super::{Finding, Prevents, Problem, upstream, upstream_ca};

/// Environment variable with the directory of the service's credentials, set by systemd.
const CREDENTIALS_DIRECTORY: &str = "CREDENTIALS_DIRECTORY";

/// Every check of files and directories, for `validate` and `run`.
pub(super) fn check(config: &Config) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut report = |path: &str, prevents: Prevents, outcome: Result<(), String>| {
        if let Err(message) = outcome {
            let problem = Problem::new(path, message);
            findings.push(Finding { problem, prevents });
        }
    };
    let start = Prevents::Start;
    report("data_dir", start, check_data_dir(&config.data_dir));
    if let Some(path) = &config.log_file {
        report("log_file", start, check_log_file(path));
    }
    let socket = check_socket_dir(&config.api.admin_socket);
    report("api.admin_socket", start, socket);
    if let Some(path) = &config.cluster.secret_file {
        let secret = check_secret(&secrets::cluster_secret(path));
        report("cluster.secret_file", start, secret);
    }
    for plugin in &config.plugins {
        report("plugins", start, plugin.check_files());
    }
    // Members do not need the list.
    if is_empty_dir(&config.data_dir)
        && let Some(why) = config.unlisted()
    {
        report("cluster.peers", Prevents::FirstStart, Err(why));
    }
    if let Some(disk) = config.keys.files() {
        let directory = check_key_dir(&disk.directory);
        report("keys.disk.directory", start, directory);
        if let Some(path) = &disk.passphrase_file {
            let passphrase = check_secret(&secrets::passphrase(path));
            report("keys.disk.passphrase_file", start, passphrase);
        }
    }
    match &config.keys {
        Keys::Memory | Keys::Disk(_) | Keys::Plugin { .. } => {}
        Keys::Pkcs11(token) => {
            // Without its module a node signs nothing but still takes part in Raft.
            let module = check_module(&token.module);
            report("keys.pkcs11.module", Prevents::Nothing, module);
            if let Some(pin) = &token.pin {
                let key = match pin {
                    PinSource::File(_) => "keys.pkcs11.pin_file",
                    PinSource::Credential(_) => "keys.pkcs11.pin_credential",
                };
                let file = pin_file(pin);
                let pin = file.and_then(|file| check_secret(&secrets::pin(&file)));
                report(key, start, pin);
            }
        }
    }
    if !config.platforms.is_empty() && config.web.oidc.is_none() {
        let why = "this node serves no platform; set oidc.address or oidc.listen_socket_path";
        report("platforms", Prevents::Nothing, Err(why.into()));
    }
    if let Some(tls) = &config.metrics_tls {
        let checked = tls.check_files().map_err(|error| error.to_string());
        report("metrics.tls", Prevents::Start, checked);
    }
    let x509pop = config.node_attestors.x509pop.as_ref();
    let mut problems = x509pop.map_or_else(Vec::new, |x509pop| x509pop.check_files());
    let built_in = config.node_attestors.built_in.load(&config.trust_domain);
    problems.extend(built_in.err().unwrap_or_default());
    problems.extend(config.web.check_files());
    problems.extend(config.platforms.iter().filter_map(|p| p.check_files()));
    problems.extend(config.kubernetes.check_files());
    let extra_roots = config.istio.as_ref().map(|istio| istio.read_extra_roots());
    problems.extend(extra_roots.and_then(Result::err));
    findings.extend(problems.into_iter().map(|problem| Finding {
        problem,
        prevents: Prevents::Start,
    }));
    let problems = config
        .web
        .check_certificates(chancery_base::environment::now());
    findings.extend(problems.into_iter().map(|problem| Finding {
        problem,
        prevents: Prevents::Nothing,
    }));
    if let Err(why) =
        chancery_sign_in::discovery::http_client(config.issuance.user_issuer_ca_file.as_deref())
    {
        findings.push(Finding {
            problem: Problem::new("issuance.user_issuer_ca_file", why),
            prevents: Prevents::Start,
        });
    }
    findings.extend(
        config
            .sign_in
            .check_files()
            .into_iter()
            .map(|problem| Finding {
                problem,
                prevents: Prevents::Start,
            }),
    );
    if let Some(settings) = &config.upstream {
        let mut problems = upstream::check_files(settings);
        // It needs all of the files.
        if problems.is_empty() {
            problems.extend(upstream_ca::check(settings, &config.trust_domain));
        }
        let may_found = config.cluster.auto_promote && config.cluster.join_token_file.is_none();
        let is_per_node = config.issuance.authority_scope
            == Some(chancery_raft_store::model::AuthorityScope::PerNode);
        if matches!(settings, chancery_issuance::upstream::Settings::Manual(_))
            && may_found
            && (is_per_node || !config.keys.can_share())
        {
            problems.push(Problem::new("upstream.authority", "is \"manual\", which needs keys that all nodes share: set keys.backend = \"pkcs11\" and the authority scope \"shared\""));
        }
        // A member can sign until its authorities expire.
        findings.extend(problems.into_iter().map(|problem| Finding {
            problem,
            prevents: Prevents::FirstStart,
        }));
    }
    findings
}

/// The file with the PIN.
pub(super) fn pin_file(pin: &PinSource) -> Result<PathBuf, String> {
    match pin {
        PinSource::File(file) => Ok(file.clone()),
        PinSource::Credential(name) => {
            credential(name, std::env::var_os(CREDENTIALS_DIRECTORY).as_deref())
        }
    }
}

/// Where systemd puts the credential `name` (systemd.exec(5), `LoadCredential=`).
fn credential(name: &str, directory: Option<&OsStr>) -> Result<PathBuf, String> {
    match directory.map(Path::new) {
        Some(directory) if directory.is_absolute() => Ok(directory.join(name)),
        Some(directory) => Err(format!(
            "{CREDENTIALS_DIRECTORY} is {}, which is not an absolute path; run the server as a systemd service",
            directory.display()
        )),
        None if Path::new(CREDENTIAL_STORE).join(name).exists() => {
            Ok(Path::new(CREDENTIAL_STORE).join(name))
        }
        None => Err(format!(
            "{CREDENTIALS_DIRECTORY} is not set, so the credential {name:?} is missing: run the server as a systemd service \
             with LoadCredential={name}:FILE, or set keys.pkcs11.pin_file"
        )),
    }
}

/// A missing directory is created with its parents.
fn check_data_dir(path: &Path) -> Result<(), String> {
    match fs::metadata(path) {
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => check_nearest_parent(path),
        _ => check_own_dir(path, OTHERS_WRITE),
    }
}

/// Whether the directory is missing or empty. `false` if it cannot be read.
fn is_empty_dir(path: &Path) -> bool {
    match fs::read_dir(path) {
        Ok(mut entries) => entries.next().is_none(),
        Err(error) => error.kind() == std::io::ErrorKind::NotFound,
    }
}

/// The key files themselves are checked when they are opened.
fn check_key_dir(path: &Path) -> Result<(), String> {
    check_own_dir(path, OTHERS)
}

/// Checks a directory that exists or that the server can create. Others must not have the
/// permissions `forbidden`, unless the server can remove them when it starts.
fn check_own_dir(path: &Path, forbidden: u32) -> Result<(), String> {
    match fs::metadata(path) {
        Ok(found) if !found.is_dir() => Err(format!("{} is not a directory", path.display())),
        Ok(found) => {
            let mode = found.mode() & 0o7777;
            let is_shared = belongs_to_host(path);
            let server_closes_it = can_be_closed(&found) && !is_shared;
            if mode & forbidden != 0 && !server_closes_it && !is_volume(&found) {
                let shown = path.display();
                let advice = match is_shared {
                    true => format!(
                        "use a directory of its own, such as {}",
                        path.join("chancery").display()
                    ),
                    false => format!("run `chmod 700 {shown}`"),
                };
                return Err(format!(
                    "permissions {mode:04o} of {shown} are too open; {advice}"
                ));
            }
            writable(path)
        }
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => match parent(path) {
            Some(parent) if parent.is_dir() => writable(parent),
            _ => Err(format!(
                "{} does not exist and cannot be created, because its parent directory is missing; create the parent",
                path.display()
            )),
        },
        Err(e) => Err(format!("{}: {e}", path.display())),
    }
}

/// Whether the log file can be appended to or created. It need not be a regular file.
fn check_log_file(path: &Path) -> Result<(), String> {
    match fs::metadata(path) {
        Ok(found) if found.is_dir() => Err(format!("{} is a directory", path.display())),
        Ok(_) => allowed(path, Access::WRITE_OK),
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => match parent(path) {
            Some(parent) if parent.is_dir() => writable(parent),
            _ => Err(format!(
                "the directory of {} does not exist; create it",
                path.display()
            )),
        },
        Err(e) => Err(format!("{}: {e}", path.display())),
    }
}

/// The server creates a missing directory of the socket.
fn check_socket_dir(path: &Path) -> Result<(), String> {
    check_nearest_parent(path)?;
    match fs::symlink_metadata(path) {
        Ok(found) if !found.file_type().is_socket() => {
            Err(format!("{} exists and is not a socket", path.display()))
        }
        _ => Ok(()),
    }
}

/// Checks that the missing parents of `path` can be created: the nearest one that exists must be
/// writable.
pub(super) fn check_nearest_parent(path: &Path) -> Result<(), String> {
    let mut parents = path.ancestors().skip(1);
    // A relative path ends with an empty one.
    let existing = parents.find_map(|parent| match parent.as_os_str().is_empty() {
        true => Some(Path::new(".")),
        false => parent.exists().then_some(parent),
    });
    match existing {
        Some(directory) if directory.is_dir() => writable(directory),
        Some(other) => Err(format!("{} is not a directory", other.display())),
        None => Err(format!("no directory above {} exists", path.display())),
    }
}

fn check_module(path: &Path) -> Result<(), String> {
    match fs::metadata(path) {
        Ok(found) if found.is_file() => Ok(()),
        Ok(_) => Err(format!("{} is not a regular file", path.display())),
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => Err(format!(
            "there is no {}; install the vendor's library or correct the path",
            path.display()
        )),
        Err(e) => Err(format!("{}: {e}", path.display())),
    }
}

fn check_secret(file: &SecretFile<'_>) -> Result<(), String> {
    file.read().map(drop).map_err(|e| e.to_string())
}

fn parent(path: &Path) -> Option<&Path> {
    // The parent of a bare name is the current directory.
    path.parent().map(|p| {
        if p.as_os_str().is_empty() {
            Path::new(".")
        } else {
            p
        }
    })
}

/// Whether files can be created in the directory.
fn writable(path: &Path) -> Result<(), String> {
    allowed(path, Access::WRITE_OK | Access::EXEC_OK)
}

fn allowed(path: &Path, how: Access) -> Result<(), String> {
    access(path, how).map_err(|e| {
        format!(
            "{}: {e}; run as a user that may write there",
            path.display()
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credential_is_in_the_directory_that_systemd_sets() {
        let at = |directory: Option<&str>| credential("pin", directory.map(OsStr::new));
        assert_eq!(
            at(Some("/run/credentials/chancery.service")),
            Ok("/run/credentials/chancery.service/pin".into())
        );
        let missing = at(None).unwrap_err();
        assert!(missing.contains("LoadCredential=pin:FILE"), "{missing}");
        for wrong in ["", "credentials"] {
            assert!(
                at(Some(wrong))
                    .unwrap_err()
                    .contains("not an absolute path")
            );
        }
    }
}
