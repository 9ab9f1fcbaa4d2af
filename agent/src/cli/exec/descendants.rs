//! Finds and stops the processes that the command started, such as Java below a start script.
//!
//! The command has no process group of its own, because it could then not read the terminal. Also,
//! programs such as nginx must stop their workers themselves.

use std::fs::{read, read_dir, read_link, read_to_string};
use std::path::Path;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

/// Time for a process to stop; then it is killed.
pub(super) const STOP_TIMEOUT: Duration = Duration::from_secs(30);
/// Time for a script to stop its programs. It runs no trap while one is in the foreground.
const SCRIPT_TIMEOUT: Duration = Duration::from_secs(5);
pub(super) const PROCESSES_MAX: usize = 4096;
const SHELLS: [&str; 7] = ["sh", "ash", "bash", "busybox", "dash", "ksh", "zsh"];

pub(super) struct Descendant {
    pid: Pid,
    parent: Pid,
    /// Distinguishes it from a later process with the same ID.
    start_time: u64,
    is_signalled: bool,
}

impl Descendant {
    /// `None` if the process has ended. The fields are those of `proc_pid_stat(5)`.
    fn read(pid: Pid) -> Option<Self> {
        let stat = read(format!("/proc/{pid}/stat")).ok()?;
        let stat = String::from_utf8_lossy(&stat);
        let fields: Vec<_> = stat.rsplit_once(") ")?.1.split(' ').collect();
        // A zombie's sockets stay open until its last thread has ended.
        (*fields.first()? != "Z" || *fields.get(17)? != "1").then_some(Self {
            pid,
            parent: Pid::from_raw(fields.get(1)?.parse().ok()?)?,
            start_time: fields.get(19)?.parse().ok()?,
            is_signalled: false,
        })
    }

    /// Sends the signal that is due, if any. Returns whether to keep waiting for the process.
    pub(super) fn stop(&mut self, waited: Duration) -> bool {
        let Some(now) = Self::read(self.pid).filter(|now| now.start_time == self.start_time) else {
            return false;
        };
        if waited >= STOP_TIMEOUT {
            return kill_process(self.pid, Signal::KILL).is_ok();
        }
        let is_orphan = now.parent != self.parent;
        if is_orphan || (waited >= SCRIPT_TIMEOUT && runs(self.parent, &SHELLS)) {
            self.is_signalled = self.is_signalled || kill_process(self.pid, Signal::TERM).is_ok();
        }
        true
    }
}

/// Adds the processes below `command` that are not in the list yet.
pub(super) fn add(command: Option<Pid>, list: &mut Vec<Descendant>) {
    let mut parents = Vec::from_iter(command);
    while let Some(parent) = parents.pop() {
        for child in children(parent).filter_map(Descendant::read) {
            parents.extend((list.len() < PROCESSES_MAX).then_some(child.pid));
            if list.len() < PROCESSES_MAX && list.iter().all(|known| known.pid != child.pid) {
                list.push(child);
            }
        }
    }
}

/// The processes that a process has started.
pub(super) fn children(parent: Pid) -> impl Iterator<Item = Pid> {
    let threads = read_dir(format!("/proc/{parent}/task"));
    threads.into_iter().flatten().flatten().flat_map(|thread| {
        let children = read_to_string(thread.path().join("children")).unwrap_or_default();
        let parse = |pid: &str| Pid::from_raw(pid.parse().ok()?);
        Vec::from_iter(children.split(' ').filter_map(parse))
    })
}

/// Whether the program of a process has one of these file names. For a script, that is its interpreter.
pub(super) fn runs(pid: Pid, names: &[&str]) -> bool {
    let name = match read_link(format!("/proc/{pid}/exe")) {
        Ok(program) => program.to_string_lossy().into_owned(),
        // The link is hidden if the process has another user or more capabilities.
        Err(_) => read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default(),
    };
    // The upgrade of a package deletes the file of a running program.
    let program = Path::new(name.trim_end().trim_end_matches(" (deleted)"));
    names.iter().any(|name| program.ends_with(name))
}
