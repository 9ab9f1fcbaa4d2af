//! Measures processor time and memory of the servers on this machine, and of this program.

use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::net::UnixStream;

use crate::report::Used;
use crate::target::Target;

/// A process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Process {
    /// Its id.
    pub pid: u32,
    /// Name of its program.
    pub name: String,
}

/// Resource usage of a process.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Usage {
    /// Processor time since its start.
    pub cpu: Duration,
    /// Resident memory in bytes.
    pub memory: u64,
}

/// Measures a server's usage over time, also after a restart.
pub struct Meter {
    /// Name in reports.
    pub name: String,
    /// Used to find the process after a restart.
    socket: Option<PathBuf>,
    process: Process,
    last: Usage,
    /// Processor time since the last reset.
    pub cpu: Duration,
    /// Largest resident memory since the last reset, in bytes.
    pub memory_max: u64,
}

impl Process {
    /// This program.
    pub fn own() -> Self {
        Self::new(std::process::id())
    }

    /// The process that listens on a Unix socket; `None` if there is none or it is not visible.
    pub async fn serving(socket: &Path) -> Option<Self> {
        let stream = UnixStream::connect(socket).await.ok()?;
        let pid = stream.peer_cred().ok()?.pid()?;
        u32::try_from(pid)
            .ok()
            .filter(|pid| *pid != 0)
            .map(Self::new)
    }

    fn new(pid: u32) -> Self {
        let name = std::fs::read_to_string(format!("/proc/{pid}/comm"));
        Self {
            pid,
            name: name.unwrap_or_default().trim().to_owned(),
        }
    }

    /// `None` after it ended.
    pub fn usage(&self) -> Option<Usage> {
        let read = |file| std::fs::read_to_string(format!("/proc/{}/{file}", self.pid)).ok();
        let ticks = ticks(&read("stat")?)?;
        let pages: u64 = read("statm")?.split(' ').nth(1)?.parse().ok()?;
        // A zombie process is still listed.
        let is_alive = pages > 0;
        is_alive.then_some(Usage {
            cpu: Duration::from_millis(
                ticks * 1000 / rustix::param::clock_ticks_per_second().max(1),
            ),
            memory: pages * u64::try_from(rustix::param::page_size()).ok()?,
        })
    }
}

impl Meter {
    /// Measures this program.
    pub fn own() -> Self {
        Self::new("chancery-load".into(), None, Process::own())
    }

    /// Measures each server whose admin socket is served on this machine.
    pub async fn servers(target: &Target) -> Vec<Self> {
        let mut meters = Vec::new();
        for admin in &target.admins {
            if let Some(socket) = admin.channel.socket() {
                meters.extend(Self::serving(&target.nodes[admin.node].name, socket).await);
            }
        }
        meters
    }

    /// Measures the process that listens on a Unix socket, if it is visible.
    pub async fn serving(name: &str, socket: &Path) -> Option<Self> {
        let process = Process::serving(socket).await?;
        Some(Self::new(name.to_owned(), Some(socket.to_owned()), process))
    }

    fn new(name: String, socket: Option<PathBuf>, process: Process) -> Self {
        let last = process.usage().unwrap_or_default();
        Self {
            name,
            socket,
            process,
            last,
            cpu: Duration::ZERO,
            memory_max: last.memory,
        }
    }

    /// The usage since the last reset.
    pub fn used(&self) -> Used {
        Used {
            name: self.name.clone(),
            program: self.process.name.clone(),
            cpu_s: self.cpu.as_secs_f64(),
            memory_max_bytes: self.memory_max,
            is_remote: false,
        }
    }

    /// Resets the meter.
    pub fn set_to_zero(&mut self) {
        self.cpu = Duration::ZERO;
        self.memory_max = self.last.memory;
    }

    /// Adds the usage since the last reading.
    pub async fn read(&mut self) {
        let mut usage = self.process.usage();
        if usage.is_none()
            && let Some(socket) = &self.socket
            && let Some(successor) = Process::serving(socket).await
        {
            self.process = successor;
            self.last = Usage::default();
            usage = self.process.usage();
        }
        if let Some(usage) = usage {
            self.cpu += usage.cpu.saturating_sub(self.last.cpu);
            self.memory_max = self.memory_max.max(usage.memory);
            self.last = usage;
        }
    }
}

/// User and system time from `/proc/PID/stat`. The second field may contain any character.
fn ticks(stat: &str) -> Option<u64> {
    let (_, rest) = stat.rsplit_once(") ")?;
    let mut fields = rest.split(' ').skip(11);
    let (user, system): (u64, u64) = (fields.next()?.parse().ok()?, fields.next()?.parse().ok()?);
    Some(user + system)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticks_with_parentheses_in_the_program_name_are_correct() {
        let stat = "7 (a) b) S 1 7 7 0 -1 4194560 9 8 7 6 250 50 1 2 20 0 1 0 5";
        assert_eq!(ticks(stat), Some(300));
        assert_eq!(ticks("7 (a"), None);
    }

    #[tokio::test]
    async fn serving_finds_the_process_behind_a_socket() {
        let dir = tempfile::tempdir().expect("a folder");
        let socket = dir.path().join("sock");
        assert_eq!(Process::serving(&socket).await, None);
        let _listener = tokio::net::UnixListener::bind(&socket).expect("binds");
        let process = Process::serving(&socket).await.expect("is there");
        assert_eq!(process.pid, std::process::id());
        assert!(process.usage().expect("runs").memory > 0);
    }
}
