//! A handle to one process. Unlike a PID, it never refers to a later process.

use std::fs::File;
use std::io::{self, Read as _};
use std::os::fd::OwnedFd;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{Mode, OFlags, openat};
use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, pidfd_open, test_kill_process};

use super::proc::ProcError;
use super::{AttestError, status};

#[derive(Debug)]
pub(super) enum ProcessHandle {
    /// The pidfd that the kernel stored with the socket at `connect`, from Linux 6.5.
    OfSocket(OwnedFd),
    /// A pidfd that was opened by PID, from Linux 5.3.
    Pidfd(OwnedFd),
    /// The folder `/proc/PID`. Its files are gone once the process is reaped, even if the PID is reused.
    Folder(File),
}

impl ProcessHandle {
    /// Opens the process that has this PID now.
    pub(super) fn open(pid: Pid) -> Result<Self, AttestError> {
        match pidfd_open(pid, PidfdFlags::empty()) {
            Err(Errno::SRCH) => Err(AttestError::Ended),
            // The kernel lacks the call, or a seccomp filter denies it.
            Err(Errno::NOSYS | Errno::NODEV | Errno::PERM | Errno::ACCESS) => Self::folder(pid),
            pidfd => Ok(Self::Pidfd(pidfd.map_err(io::Error::from)?)),
        }
    }

    fn folder(pid: Pid) -> Result<Self, AttestError> {
        let path = format!("/proc/{pid}");
        match File::open(&path) {
            Ok(folder) => Ok(Self::Folder(folder)),
            // With `hidepid`, the folder of a running process can be missing too.
            Err(_) if test_kill_process(pid) == Err(Errno::SRCH) => Err(AttestError::Ended),
            Err(error) => Err(ProcError::new(&path, error).into()),
        }
    }

    pub(super) fn is_running(&self) -> io::Result<bool> {
        match self {
            Self::OfSocket(pidfd) | Self::Pidfd(pidfd) => {
                let mut waits = [PollFd::new(pidfd, PollFlags::IN)];
                Ok(poll(&mut waits, Some(&Timespec::default()))? == 0)
            }
            Self::Folder(folder) => {
                let mut bytes = Vec::new();
                let read = openat(folder, "status", OFlags::CLOEXEC, Mode::empty())
                    .map_err(io::Error::from)
                    .and_then(|file| File::from(file).read_to_end(&mut bytes));
                match read.as_ref().map_err(Errno::from_io_error) {
                    Err(Some(Errno::SRCH | Errno::NOENT)) => Ok(false),
                    _ => read.map(|_| status::is_running(&String::from_utf8_lossy(&bytes))),
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use rustix::process::{WaitId, WaitIdOptions, waitid};

    use super::*;

    #[test]
    fn is_running_for_a_zombie_or_reaped_process_is_false() {
        for open in [ProcessHandle::open, ProcessHandle::folder] {
            let child = Command::new("cat").stdin(Stdio::piped()).spawn();
            let mut child = child.expect("starts");
            let pid = Pid::from_child(&child);
            let handle = open(pid).expect("opens");
            assert!(handle.is_running().expect("is known"));
            drop(child.stdin.take());
            let without_reaping = WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
            waitid(WaitId::Pid(pid), without_reaping).expect("ends");
            assert!(!handle.is_running().expect("is known"));
            child.wait().expect("is reaped");
            assert!(!handle.is_running().expect("is known"));
            let unused = Pid::from_raw(i32::MAX).expect("is positive");
            assert!(matches!(open(unused), Err(AttestError::Ended)));
        }
    }
}
