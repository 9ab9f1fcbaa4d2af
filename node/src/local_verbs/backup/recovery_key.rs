//! Creates the recovery key, gives it to the user, and reads it back.

use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use chancery_admin_client::session::{Session, request};
use chancery_admin_client::target::Target;
use chancery_admin_client::{Format, Host};
use chancery_api::chancery::cluster::v1::cluster_client::ClusterClient;
use chancery_api::chancery::cluster::v1::{BackupStatus, Member, StatusRequest, StatusResponse};
use chancery_backup::{Folder, RecoveryKey, WriterKey};
use chancery_base::environment::Stopwatch;
use chancery_base::output::{self, Existing};
use chancery_base::package;
use chancery_base::process::keep_memory_off_disk;
use chancery_base::secret_file::SecretFile;
use chancery_commands::{BackupRecoveryKey, RestoreFlags};
use chancery_server_config::Config;
use zeroize::Zeroizing;

use crate::backup::{NextKey, Wanted};
use crate::local_verbs::cluster::load_config;

const FILE_NAME: &str = "chancery.recovery-key";
const NO_TERMINAL: &str = "there is no terminal to show the recovery key; pass -file FILE, and move that file off this machine";
const FILE_BYTES_MAX: usize = 64 << 10;
/// Enough for an election, or for a busy server to answer.
const QUORUM_WAIT_MAX: Duration = Duration::from_secs(10);
const WAIT_MAX: Duration = Duration::from_secs(30);
const LOOK_INTERVAL: Duration = Duration::from_millis(250);

/// `backup recovery-key`.
pub(in crate::local_verbs) fn create(
    verb: &BackupRecoveryKey,
    host: &mut Host<'_>,
) -> anyhow::Result<()> {
    keep_memory_off_disk();
    if let Some(file) = &verb.writer_key_file {
        return create_without_cluster(verb, file, host);
    }
    let config = load_config(&verb.config, verb.expand_env, host)?;
    let cluster_id = super::full::member(&config)?.cluster_id;
    let folder = Folder::of(&config.data_dir);
    let own = folder
        .key(&cluster_id)
        .ok()
        .flatten()
        .map(|key| (key.generation, key.id()));
    let status = status_with_quorum(&config, host)?;
    let clock_offset_s = status.clock_offset_ms.unwrap_or(0) / 1_000;
    let (generation, old_id) = status
        .members
        .into_iter()
        .filter_map(|member| member.backup.map(|of| (of.key_generation, of.key_id)))
        .chain(own)
        .max()
        .unwrap_or_default();
    ensure!(
        verb.replace || old_id.is_empty(),
        "the cluster has the recovery key {old_id}, which no server can show again; to create another, pass -replace"
    );

    let is_pod = config.kubernetes.stateful_set.is_some();
    let is_packaged = !is_pod && config.api.admin_socket == Path::new(package::ADMIN_SOCKET);
    let file = match &verb.file {
        None if host.stdout_is_terminal => None,
        None if is_packaged => bail!(NO_TERMINAL),
        None if is_pod => Some("-".into()),
        None => Some(verb.config.with_file_name(FILE_NAME)),
        file => file.clone(),
    };
    let key = RecoveryKey::generate();
    // The user must have the key before any server encrypts for it.
    let advice = deliver(&key, file.as_deref(), host.stdout)?;
    host.report_on(file.as_deref(), &advice)?;
    // By the majority's clock, it also wins against an earlier key that only a silent member has.
    let now = host.now_unix_s.saturating_add(clock_offset_s);
    let generation = generation.saturating_add(1).max(now.unsigned_abs());
    folder.set_key(&key.writer_key(&cluster_id, generation))?;
    if let Some(file) = file.as_ref().filter(|file| !chancery_cli::is_stdout(file)) {
        folder.note_recovery_key_file(file)?;
    }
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

fn create_without_cluster(
    verb: &BackupRecoveryKey,
    writer_file: &Path,
    host: &mut Host<'_>,
) -> anyhow::Result<()> {
    ensure!(
        !writer_file.exists(),
        "{} exists; choose another -writerKeyFile",
        writer_file.display()
    );
    ensure!(verb.file.is_some() || host.stdout_is_terminal, NO_TERMINAL);
    let has_key = |file: &&PathBuf| file.exists() && !chancery_cli::is_stdout(file);
    let key = match verb.file.as_ref().filter(has_key) {
        Some(file) => read(Some(file))?,
        None => {
            let key = RecoveryKey::generate();
            let advice = deliver(&key, verb.file.as_deref(), host.stdout)?;
            host.report_on(verb.file.as_deref(), &advice)?;
            key
        }
    };
    let bytes = key
        .writer_key("", host.now_unix_s.unsigned_abs())
        .to_bytes();
    let written = output::write(writer_file, &bytes, 0o600, Existing::Refuse);
    written.with_context(|| format!("cannot write {}", writer_file.display()))?;
    let text = format!(
        "The key in {} writes backups for the recovery key {}, but cannot read them. Give it only to the servers.\n",
        writer_file.display(),
        key.id()
    );
    Ok(host.report_on(verb.file.as_deref(), &text)?)
}

/// What the flags of a restore mean for the search in an object store.
pub(in crate::local_verbs) fn wanted(flags: &RestoreFlags, now: i64) -> anyhow::Result<Wanted> {
    let file = flags
        .new_recovery_key_file
        .as_ref()
        .filter(|file| file.exists());
    Ok(Wanted {
        before_s: flags.undo_from.map(|time| time.start(now).seconds()),
        newer_key: file.map(|file| read(Some(file))).transpose()?,
        picks_cluster: false,
    })
}

/// The key for the backups of a restored or recovered cluster. A missing `-newRecoveryKeyFile` gets a new key.
pub(in crate::local_verbs) fn after_restore(
    next: &NextKey<'_>,
    flags: &RestoreFlags,
    may_create: bool,
    say: &mut dyn FnMut(&str) -> anyhow::Result<()>,
) -> anyhow::Result<Option<WriterKey>> {
    let Some(file) = &flags.new_recovery_key_file else {
        return next.kept();
    };
    let key = match file.exists() {
        true => read(Some(file))?,
        false if !may_create => return Ok(None),
        false => {
            let key = RecoveryKey::generate();
            say(&deliver(&key, Some(file), &mut std::io::sink())?)?;
            key
        }
    };
    let key = next
        .replaced_by(&key)
        .with_context(|| file.display().to_string())?;
    say(&format!(
        "New backups are for the recovery key {}.\n",
        key.id()
    ))?;
    Ok(Some(key))
}

/// Lets the server report the files with the keys of a restore or recovery until they are deleted.
pub(in crate::local_verbs) fn note_files(
    config: &Config,
    file: Option<&PathBuf>,
    flags: &RestoreFlags,
) -> anyhow::Result<()> {
    let folder = Folder::of(&config.data_dir);
    file.into_iter()
        .chain(&flags.new_recovery_key_file)
        .try_for_each(|file| folder.note_recovery_key_file(file))
}

/// Writes a new key to a new file, or else into the returned text, which says what to do with it.
pub(in crate::local_verbs) fn deliver(
    key: &RecoveryKey,
    file: Option<&Path>,
    stdout: &mut dyn Write,
) -> anyhow::Result<Zeroizing<String>> {
    let id = key.id();
    let text = Zeroizing::new(format!(
        "# Chancery recovery key {id}\n{}\n",
        *key.to_text()
    ));
    let what = match file {
        Some(path) if chancery_cli::is_stdout(path) => {
            stdout
                .write_all(text.as_bytes())
                .and_then(|()| stdout.flush())
                .context("cannot write the key to standard output")?;
            format!("Wrote the recovery key {id} to standard output.")
        }
        Some(path) => {
            let written = output::write(path, text.as_bytes(), 0o600, Existing::Refuse);
            ensure!(
                !matches!(&written, Err(error) if error.kind() == ErrorKind::AlreadyExists),
                "{} exists, and may have the key of earlier backups; move it off this machine, or choose another -file",
                path.display()
            );
            written.with_context(|| format!("cannot write {}", path.display()))?;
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
    keep_memory_off_disk();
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

/// The key is not in the Raft log, and the newest one wins. So only one side of a partition may create one.
fn status_with_quorum(config: &Config, host: &mut Host<'_>) -> anyhow::Result<StatusResponse> {
    let waited = Stopwatch::start();
    loop {
        let status = cluster_status(config, host)?;
        if status.leader.is_some() && is_majority(&status.members, |_| true) {
            return Ok(status);
        }
        ensure!(
            waited.elapsed() < QUORUM_WAIT_MAX,
            "nothing was changed, because this server has no quorum, and the others could choose another key; run the \
             command on a server that has one. If most voters are lost, pass -newRecoveryKeyFile to `chancery cluster recover`"
        );
        std::thread::sleep(LOOK_INTERVAL);
    }
}

fn wait_for_members(config: &Config, id: &str, host: &mut Host<'_>) -> anyhow::Result<String> {
    let waited = Stopwatch::start();
    loop {
        match outcome(&cluster_status(config, host)?.members, id) {
            Ok(text) => return Ok(text),
            Err(why) => ensure!(
                waited.elapsed() < WAIT_MAX,
                "{why}, so later backups may need either key. Keep both, see `chancery status`, and then repeat this command \
                 with -replace"
            ),
        }
        std::thread::sleep(LOOK_INTERVAL);
    }
}

/// What to report if the cluster uses the key `id`, or why that is not certain.
fn outcome(members: &[Member], id: &str) -> Result<String, String> {
    let mut silent = Vec::new();
    for member in members {
        match reported(member) {
            Some(of) if of.key_id == id => {}
            Some(_) => return Err(format!("node {} does not use the new key", member.id)),
            None => silent.push(member.id.as_str()),
        }
    }
    if !is_majority(members, |of| of.key_id == id) {
        return Err("no majority of the voters has confirmed the new key".into());
    }
    Ok(match silent.is_empty() {
        true => "All servers use the new key.\n".into(),
        false => format!(
            "These nodes do not answer, and will use the key when they reconnect: {}\n",
            silent.join(", ")
        ),
    })
}

/// Whether more than half of the voters answer, with a status that `counts`.
fn is_majority(members: &[Member], counts: impl Fn(&BackupStatus) -> bool) -> bool {
    let votes = |member: &&Member| matches!(member.role.as_str(), "leader" | "voter");
    let voters = members.iter().filter(votes);
    let counted = voters.clone().filter_map(reported).filter(|of| counts(of));
    2 * counted.count() > voters.count()
}

fn reported(member: &Member) -> Option<&BackupStatus> {
    member.backup.as_ref().filter(|_| member.reachable)
}

fn cluster_status(config: &Config, host: &mut Host<'_>) -> anyhow::Result<StatusResponse> {
    let target = Target::Socket(config.api.admin_socket.clone());
    let status = Session::run_at(target, Format::Pretty, host, async |session| {
        let mut client = ClusterClient::new(session.channel().await?);
        session
            .call(client.status(request(StatusRequest::default())))
            .await
    })?;
    Ok(status)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Three voters and a learner, each with the ID of its key; empty if it does not answer.
    fn outcome_of(keys: [&str; 4]) -> Result<String, String> {
        let roles = ["leader", "voter", "voter", "learner"];
        let members = Vec::from_iter((0..4).map(|at| Member {
            id: (at + 1).to_string(),
            role: roles[at].into(),
            reachable: !keys[at].is_empty(),
            backup: Some(BackupStatus {
                key_id: keys[at].into(),
                ..BackupStatus::default()
            }),
            ..Member::default()
        }));
        outcome(&members, "new")
    }

    #[test]
    fn outcome_succeeds_only_if_a_majority_of_voters_and_all_that_answer_have_the_key() {
        for (keys, is_success, part) in [
            (["new", "new", "new", "new"], true, "All servers"),
            (["new", "", "new", ""], true, "reconnect: 2, 4"),
            (["new", "", "", "new"], false, "no majority"),
            (["new", "new", "other", ""], false, "node 3"),
        ] {
            let found = outcome_of(keys);
            assert_eq!(found.is_ok(), is_success, "{keys:?}");
            let (Ok(text) | Err(text)) = found;
            assert!(text.contains(part), "{text}");
        }
    }
}
