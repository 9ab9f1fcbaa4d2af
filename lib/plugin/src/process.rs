//! The process of a plugin. It ends with the process that started it, even if that is killed.
//!
//! Only the child itself can ask the kernel for that. So the program first starts a copy of itself,
//! in which [`become_plugin_if_requested`] asks, and then executes the plugin.

use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};
use std::sync::{Arc, Mutex, PoisonError};

use aws_lc_rs::digest;
use chancery_base::folders;
use rustix::process::{self, Pid, Signal, WaitId, WaitIdOptions};
use tokio::net::unix::pipe;
use tokio::sync::{oneshot, watch};

use crate::PluginConfig;

/// Set in the copy, to the ID of its parent.
const PARENT_VARIABLE: &str = "CHANCERY_PLUGIN_OF";

/// The first call in `main` of a program that runs plugins. Does not return in the copy.
pub fn become_plugin_if_requested() {
    let Ok(parent) = std::env::var(PARENT_VARIABLE) else {
        return;
    };
    let mut arguments = std::env::args_os().skip(1);
    let program = arguments.next().unwrap_or_default();
    let error = match process::set_parent_process_death_signal(Some(Signal::KILL)) {
        Err(error) => error.into(),
        Ok(()) if parent != std::os::unix::process::parent_id().to_string() => {
            io::Error::other("the server or agent has ended")
        }
        Ok(()) => Command::new(&program)
            .args(arguments)
            .env_remove(PARENT_VARIABLE)
            .exec(),
    };
    let _ = writeln!(io::stderr(), "cannot run {}: {error}", program.display());
    std::process::exit(127);
}

/// A command for `program`, which the kernel kills when the thread that spawns it ends.
pub fn dependent_command(program: &Path) -> Command {
    let mut command = Command::new("/proc/self/exe");
    command
        .arg(program)
        .env(PARENT_VARIABLE, std::process::id().to_string());
    command
}

/// Checks that other users cannot change the program, and its checksum.
pub(crate) fn check(config: &PluginConfig) -> Result<(), String> {
    let path = config.command.display();
    let failed = |error: io::Error| format!("plugin_cmd {path}: {error}");
    let mut file = File::open(&config.command).map_err(failed)?;
    let found = file.metadata().map_err(failed)?;
    if !found.is_file() || found.mode() & 0o111 == 0 {
        return Err(format!(
            "plugin_cmd {path} is not a program; run `chmod +x {path}`"
        ));
    }
    // `validate` may run as root, for a server that has another user.
    let is_trusted = folders::is_own(found.uid()) || process::geteuid().is_root();
    if !is_trusted || found.mode() & 0o022 != 0 {
        return Err(format!(
            "other users can change plugin_cmd {path}; run `chown root {path}` and `chmod go-w {path}`"
        ));
    }
    let Some(expected) = &config.checksum else {
        return Ok(());
    };
    let (mut hash, mut buffer) = (digest::Context::new(&digest::SHA256), vec![0; 64 << 10]);
    while let length @ 1.. = file.read(&mut buffer).map_err(failed)? {
        hash.update(&buffer[..length]);
    }
    match hash.finish() {
        actual if actual.as_ref() == expected => Ok(()),
        actual => Err(format!(
            "plugin_cmd {path} has the SHA-256 {}, which is not plugin_checksum",
            hex::encode(actual)
        )),
    }
}

/// A running plugin. It is killed with its children when this value is dropped.
pub(crate) struct Process {
    /// `None` once the ID may belong to another process.
    group: Arc<Mutex<Option<Pid>>>,
    exit: watch::Receiver<Option<String>>,
}

impl Process {
    /// Starts a plugin, whose sockets will be in `folder`. Returns its standard output and error
    /// too.
    pub(crate) async fn start(
        config: &PluginConfig,
        folder: &Path,
    ) -> Result<(Self, [pipe::Receiver; 2]), String> {
        let mut command = dependent_command(&config.command);
        command
            .args(&config.arguments)
            .env(config.kind.as_str(), config.kind.as_str())
            .env("PLUGIN_PROTOCOL_VERSIONS", "1")
            // Older plugins know only the second variable.
            .envs(["PLUGIN_UNIX_SOCKET_DIR", "TMPDIR"].map(|name| (name, folder)))
            .env_remove("NOTIFY_SOCKET")
            .process_group(0)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let (config, (started, start)) = (config.clone(), oneshot::channel());
        // The kernel kills the plugin when the thread that started it ends, so it has its own.
        let thread = std::thread::Builder::new()
            .name("plugin".into())
            .spawn(move || {
                let child =
                    check(&config).and_then(|()| command.spawn().map_err(|e| e.to_string()));
                let mut child = match child {
                    Ok(child) => child,
                    Err(why) => return drop(started.send(Err(why))),
                };
                let pid = Pid::from_child(&child);
                let (group, (exited, exit)) =
                    (Arc::new(Mutex::new(Some(pid))), watch::channel(None));
                let process = Self {
                    group: Arc::clone(&group),
                    exit,
                };
                let output = child.stdout.take().zip(child.stderr.take());
                drop(started.send(Ok((process, output))));
                // Its ID stays reserved until `wait`.
                let options = WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
                let _ = rustix::io::retry_on_intr(|| process::waitid(WaitId::Pid(pid), options));
                kill(&group);
                let status = child.wait();
                exited.send_replace(Some(
                    status
                        .as_ref()
                        .map_or_else(ToString::to_string, ExitStatus::to_string),
                ));
            });
        thread.map_err(|error| error.to_string())?;
        let (process, output) = start.await.map_err(|error| error.to_string())??;
        let (stdout, stderr) = output.ok_or("the plugin has no output")?;
        let pipe = |fd| pipe::Receiver::from_owned_fd(fd).map_err(|error| error.to_string());
        Ok((process, [pipe(stdout.into())?, pipe(stderr.into())?]))
    }

    /// Waits until it has ended, and returns how.
    pub(crate) async fn ended(&self) -> String {
        let mut exit = self.exit.clone();
        let status = exit
            .wait_for(Option::is_some)
            .await
            .ok()
            .and_then(|status| status.clone());
        format!("its process ended with {}", status.unwrap_or_default())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        kill(&self.group);
    }
}

fn kill(group: &Mutex<Option<Pid>>) {
    let mut group = group.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(pid) = group.take() {
        let _ = process::kill_process_group(pid, Signal::KILL);
    }
}
