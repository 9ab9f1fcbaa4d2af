//! Creates the recovery key, gives it to the user, and reads it back.

use std::io::Write;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use chancery_admin_client::session::{Session, request};
use chancery_admin_client::target::Target;
use chancery_admin_client::{Format, Host};
use chancery_api::chancery::cluster::v1::cluster_client::ClusterClient;
use chancery_api::chancery::cluster::v1::{Member, StatusRequest};
use chancery_backup::{Folder, RecoveryKey};
use chancery_base::environment::Stopwatch;
use chancery_base::package;
use chancery_base::process::no_core_dumps;
use chancery_base::secret_file::SecretFile;
use chancery_commands::BackupRecoveryKey;
use chancery_server_config::Config;
use zeroize::Zeroizing;

use crate::local_verbs::cluster::load_config;

const FILE_NAME: &str = "chancery.recovery-key";
const FILE_BYTES_MAX: usize = 64 << 10;
const WAIT_MAX: Duration = Duration::from_secs(30);
const LOOK_INTERVAL: Duration = Duration::from_millis(250);

/// `backup recovery-key`.
pub(in crate::local_verbs) fn create(
    verb: &BackupRecoveryKey,
    host: &mut Host<'_>,
) -> anyhow::Result<()> {
    no_core_dumps();
    let config = load_config(&verb.config, verb.expand_env, host)?;
    let cluster_id = super::full::member(&config)?.cluster_id;
    let folder = Folder::of(&config.data_dir);
    let own = folder
        .key(&cluster_id)
        .ok()
        .flatten()
        .map(|key| (key.generation, key.id()));
    let (generation, old_id) = members(&config, host)?
        .into_iter()
        .filter_map(|member| member.backup.map(|of| (of.key_generation, of.key_id)))
        .chain(own)
        .max()
        .unwrap_or_default();
    ensure!(
        verb.replace || old_id.is_empty(),
        "the cluster has the recovery key {old_id}, which no server can show again; to create another, pass -replace"
    );

    let is_packaged = config.api.admin_socket == Path::new(package::ADMIN_SOCKET);
    let default = match is_packaged {
        true => Path::new(package::CREDENTIAL_STORE).join(FILE_NAME),
        false => verb.config.with_file_name(FILE_NAME),
    };
    let file = verb
        .file
        .clone()
        .or((!host.stdout_is_terminal).then_some(default));
    let key = RecoveryKey::generate();
    // The user must have the key before any server encrypts for it.
    let advice = deliver(&key, file.as_deref(), host.stdout)?;
    host.report_on(file.as_deref(), &advice)?;
    // By the time, it also wins against a key that only a stopped member has.
    let generation = generation
        .saturating_add(1)
        .max(host.now_unix_s.unsigned_abs());
    folder.set_key(&key.writer_key(&cluster_id, generation))?;
    if !old_id.is_empty() {
        let text = format!("Existing backups still need the previous key, {old_id}.\n");
        host.report_on(file.as_deref(), &text)?;
    }
    if is_packaged && Path::new("/run/systemd/system").exists() {
        let started = Command::new("systemctl")
            .args(["start", "chancery-full-backup.path"])
            .output();
        if !started.is_ok_and(|output| output.status.success()) {
            host.err("Warning: run `systemctl start chancery-full-backup.path` as root, so that changes start a backup\n")?;
        }
    }
    let outcome = wait_for_members(&config, &key.id(), host)?;
    Ok(host.report_on(file.as_deref(), &outcome)?)
}

/// Writes a new key to a new file, or else into the returned text, which says what to do with it.
pub(in crate::local_verbs) fn deliver(
    key: &RecoveryKey,
    file: Option<&Path>,
    stdout: &mut dyn Write,
) -> anyhow::Result<Zeroizing<String>> {
    let id = key.id();
    let write_to = |out: &mut dyn Write| {
        writeln!(out, "# Chancery recovery key {id}\n{}", *key.to_text())?;
        out.flush()
    };
    let what = match file {
        Some(path) if chancery_cli::is_stdout(path) => {
            write_to(stdout).context("cannot write the key to standard output")?;
            format!("Wrote the recovery key {id} to standard output.")
        }
        Some(path) => {
            let write = || {
                let mut file = std::fs::File::options()
                    .write(true)
                    .create_new(true)
                    .mode(0o600)
                    .open(path)?;
                write_to(&mut file)?;
                file.sync_all()?;
                std::fs::File::open(std::path::absolute(path)?.with_file_name(""))?.sync_all()
            };
            ensure!(
                !path.exists(),
                "{} exists, and may have the key of earlier backups; move it off this machine, or choose another -file",
                path.display()
            );
            write().with_context(|| format!("cannot write {}", path.display()))?;
            format!(
                "The recovery key {id} is in {}. Move that file off this machine.",
                path.display()
            )
        }
        None => format!(
            "This is the recovery key {id}. It is shown only once:\n\n  {}\n",
            *key.to_text()
        ),
    };
    Ok(Zeroizing::new(format!(
        "\n{what}\nStore the key apart from the servers and their backups, for example in a password manager.\n\
         Without it, no backup can bring the cluster back on new machines.\n"
    )))
}

/// From the file, or else from a prompt.
pub(in crate::local_verbs) fn read(file: Option<&PathBuf>) -> anyhow::Result<RecoveryKey> {
    no_core_dumps();
    let Some(path) = file else {
        let text = chancery_setup::prompt("Recovery key (it is not shown): ")?
            .context("a full backup needs its recovery key; pass -recoveryKeyFile")?;
        return RecoveryKey::find(Zeroizing::new(text).as_bytes());
    };
    ensure!(
        !path
            .to_string_lossy()
            .to_uppercase()
            .contains("AGE-SECRET-KEY-"),
        "-recoveryKeyFile needs the name of a file, not the key; without the flag, a prompt asks for the key"
    );
    let bytes = SecretFile::document(path, FILE_BYTES_MAX)
        .may_be_open(true)
        .or_pipe()
        .read()?;
    RecoveryKey::find(&bytes).with_context(|| path.display().to_string())
}

fn wait_for_members(config: &Config, id: &str, host: &mut Host<'_>) -> anyhow::Result<String> {
    let waited = Stopwatch::start();
    loop {
        let mut others = members(config, host)?;
        others.retain(|member| member.backup.as_ref().is_none_or(|of| of.key_id != id));
        match others
            .iter()
            .find(|member| member.reachable && member.backup.is_some())
        {
            Some(member) if waited.elapsed() > WAIT_MAX => {
                bail!(
                    "node {} does not use the new key; keep both keys, and see `chancery status`",
                    member.id
                )
            }
            Some(_) => std::thread::sleep(LOOK_INTERVAL),
            None if others.is_empty() => return Ok("All servers use the new key.\n".into()),
            None => {
                let ids = Vec::from_iter(others.into_iter().map(|member| member.id)).join(", ");
                return Ok(format!(
                    "These nodes do not answer, and will use the key after their next start: {ids}\n"
                ));
            }
        }
    }
}

fn members(config: &Config, host: &mut Host<'_>) -> anyhow::Result<Vec<Member>> {
    let target = Target::Socket(config.api.admin_socket.clone());
    let status = Session::run_at(target, Format::Pretty, host, async |session| {
        let mut client = ClusterClient::new(session.channel().await?);
        session
            .call(client.status(request(StatusRequest::default())))
            .await
    })?;
    Ok(status.members)
}
