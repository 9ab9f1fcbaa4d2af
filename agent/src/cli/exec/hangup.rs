//! Finds the processes that get SIGHUP if no flag says what happens at a renewal.
//!
//! A handler does not prove that a program reloads. Java, Go and Ruby exit in theirs, and a launcher
//! forwards the signal to a program that may not even be its child. So the signal goes only to programs
//! that are known to reload, and never through their launcher.

use rustix::process::Pid;

use super::descendants::{PROCESSES_MAX, children, runs};

/// They read their certificates again on SIGHUP.
const RELOADING: [&str; 3] = ["nginx", "nginx-debug", "postgres"];

/// The main processes of such programs: the command, or processes below it. They notify their workers.
pub(super) fn receivers(command: Pid) -> Vec<Pid> {
    let mut found = Vec::new();
    let mut rest = vec![command];
    for _ in 0..PROCESSES_MAX {
        match rest.pop() {
            Some(pid) if runs(pid, &RELOADING) => found.push(pid),
            Some(pid) => rest.extend(children(pid)),
            None => break,
        }
    }
    found
}
