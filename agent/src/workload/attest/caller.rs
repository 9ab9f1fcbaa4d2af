//! The process at the other end of a connection.
//!
//! A [`Caller`] is the process that connected, never another one with the same number: the kernel
//! keeps its pidfd with the socket. Kernels before 6.5 do not. There the agent opens the process by
//! number when it accepts the connection, and can tell a process that got the number in between
//! only by its user and group.

use std::io;

use nix::errno::Errno;
use nix::sys::socket::{getsockopt, sockopt::PeerPidfd};
use rustix::process::Pid;
use tokio::net::UnixStream;
use tokio::sync::Notify;

use super::AttestError;
use super::proc::ProcError;
use super::process::ProcessHandle;
use super::status::Ids;
use super::unix::NO_USER;

/// A process that connected.
#[derive(Debug)]
pub(crate) struct Caller {
    pid: Pid,
    /// Effective user when it connected.
    uid: u32,
    gid: u32,
    process: ProcessHandle,
    /// Notified when the process was found to have ended or changed its user.
    invalidation: Notify,
}

impl Caller {
    /// The process that made a connection.
    ///
    /// # Errors
    /// The process has ended, or is in a PID namespace that the agent cannot see.
    pub(crate) fn of(stream: &UnixStream) -> Result<Self, AttestError> {
        let peer = stream.peer_cred()?;
        let pid = peer.pid().and_then(Pid::from_raw);
        let pid = pid.ok_or_else(|| io::Error::other("the caller has no process id here"))?;
        let process = match getsockopt(stream, PeerPidfd) {
            Ok(pidfd) => ProcessHandle::OfSocket(pidfd),
            // The kernel lacks the option, or a seccomp filter denies it.
            Err(Errno::ENOPROTOOPT | Errno::ENOSYS | Errno::EPERM | Errno::EACCES) => {
                ProcessHandle::open(pid)?
            }
            // Other errors can mean that the process has ended, so its PID must not be used.
            Err(error) => return Err(io::Error::from(error).into()),
        };
        Ok(Self {
            pid,
            uid: peer.uid(),
            gid: peer.gid(),
            process,
            invalidation: Notify::new(),
        })
    }

    /// Identifies the agent's own process in the same way as a workload.
    pub(crate) fn identify_self() -> Result<(), AttestError> {
        // Callers need no socket pair, so this failure says nothing about them.
        let Ok((stream, _peer)) = UnixStream::pair() else {
            return Ok(());
        };
        let caller = Self::of(&stream)?;
        let own = std::fs::read_link("/proc/self");
        if own.is_ok_and(|own| !own.ends_with(caller.pid().to_string())) {
            return Err(io::Error::other("/proc belongs to another PID namespace").into());
        }
        caller.ids().map(drop)
    }

    /// The process that has this number now.
    ///
    /// # Errors
    /// There is none, or the agent cannot read its user.
    pub(crate) fn with_pid(pid: i32) -> Result<Self, AttestError> {
        let pid = Pid::from_raw(pid.max(0)).ok_or(AttestError::Ended)?;
        let mut caller = Self {
            pid,
            uid: 0,
            gid: 0,
            process: ProcessHandle::open(pid)?,
            invalidation: Notify::new(),
        };
        let ids = caller.current_ids()?;
        (caller.uid, caller.gid) = (ids.uid, ids.gid);
        Ok(caller)
    }

    /// Reads a file in the process's folder in `/proc`.
    ///
    /// # Errors
    /// The process has ended, or the agent may not read the file.
    pub(super) fn read_proc(&self, name: &str) -> Result<String, AttestError> {
        let path = format!("/proc/{}/{name}", self.pid());
        let bytes = std::fs::read(&path);
        // If it ended, the file belongs to another process.
        self.check_alive()?;
        let bytes = bytes.map_err(|error| ProcError::new(&path, error))?;
        // The kernel may truncate the program's name inside a character.
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }

    fn current_ids(&self) -> Result<Ids, AttestError> {
        Ids::parse(&self.read_proc("status")?).ok_or(AttestError::Status(self.pid()))
    }

    /// Whether it is in the agent's PID namespace, and not in a container below it. False if that is
    /// unknown.
    pub(crate) fn is_in_own_pid_namespace(&self) -> bool {
        // The process has one ID in each namespace, from that of `/proc` down to its own.
        let depth = |status: String| {
            let ids = status.lines().find_map(|line| line.strip_prefix("NSpid:"));
            ids.map(|ids| ids.split_whitespace().count())
        };
        let own = std::fs::read_to_string("/proc/self/status");
        let own = own.ok().and_then(depth);
        own.is_some() && own == self.read_proc("status").ok().and_then(depth)
    }

    /// Whether both processes run as the same user. In containers, the same user ID can be anybody's, so
    /// both must be in the agent's PID namespace.
    pub(crate) fn has_user_of(&self, other: &Self) -> bool {
        self.uid == other.uid
            && Some(self.uid) != *NO_USER
            && self.is_in_own_pid_namespace()
            && other.is_in_own_pid_namespace()
    }

    pub(crate) fn pid(&self) -> i32 {
        self.pid.as_raw_nonzero().get()
    }

    /// Its user when it connected.
    pub(crate) fn uid(&self) -> u32 {
        self.uid
    }

    /// Its current user and groups.
    ///
    /// # Errors
    /// User or group changed since it connected. A program that drops privileges has to connect
    /// again. One that gains them, for example by a set-user-ID file, gives nothing to processes
    /// that share the connection.
    pub(super) fn ids(&self) -> Result<Ids, AttestError> {
        let ids = self.current_ids()?;
        if (ids.uid, ids.gid) != (self.uid, self.gid) {
            self.invalidation.notify_one();
            return Err(AttestError::Changed);
        }
        Ok(ids)
    }

    /// Checks that the process still runs.
    ///
    /// # Errors
    /// It has ended.
    pub(crate) fn check_alive(&self) -> Result<(), AttestError> {
        if self.process.is_running()? {
            return Ok(());
        }
        self.invalidation.notify_one();
        Err(AttestError::Ended)
    }

    /// Checks that the process still runs. If it was opened by its PID, which may have been reused
    /// before that, also checks that it has the user and group of the connection.
    pub(super) fn check_same_process(&self) -> Result<(), AttestError> {
        if matches!(self.process, ProcessHandle::OfSocket(_)) {
            return self.check_alive();
        }
        match self.ids() {
            // With a pidfd, the `systemd` attestor also serves processes that `hidepid` hides.
            Err(AttestError::Proc(error)) if error.is_hidden() => Ok(()),
            ids => ids.map(drop),
        }
    }

    /// Waits until the process is found to have ended or changed its user or group. The connection
    /// must then be closed.
    pub(crate) async fn invalidated(&self) {
        self.invalidation.notified().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A Python program that connects to the socket in its first argument, runs `then`, and waits
    /// for the end of its input.
    fn connects(path: &std::path::Path, then: &str) -> std::process::Child {
        let script = format!(
            "import os,socket,sys\ns=socket.socket(socket.AF_UNIX)\ns.connect(sys.argv[1])\n{then}\n\
             s.send(b'x')\nsys.stdin.read()"
        );
        std::process::Command::new("python3")
            .args(["-c", &script])
            .arg(path)
            .stdin(std::process::Stdio::piped())
            .spawn()
            .expect("python3")
    }

    fn listener(dir: &tempfile::TempDir) -> (std::path::PathBuf, tokio::net::UnixListener) {
        let path = dir.path().join("s");
        let listener = tokio::net::UnixListener::bind(&path).expect("binds");
        (path, listener)
    }

    #[tokio::test]
    async fn ids_of_an_ended_process_fail() {
        let dir = tempfile::tempdir().expect("a directory");
        let (path, listener) = listener(&dir);
        // The name ends inside a character.
        let name = "open('/proc/self/comm','wb').write(b'caf\\xc3')";
        let mut child = connects(&path, name);
        let (mut stream, _) = listener.accept().await.expect("accepts");
        let caller = Caller::of(&stream).expect("is known");
        let named = tokio::io::AsyncReadExt::read_u8(&mut stream).await;
        named.expect("says that it has its name");
        let ids = caller.ids().expect("lives");
        assert_eq!(ids.uid, rustix::process::geteuid().as_raw());
        drop(child.stdin.take());
        child.wait().expect("ends");
        assert!(matches!(caller.ids(), Err(AttestError::Ended)));
        caller.invalidated().await;
    }

    #[tokio::test]
    async fn ids_of_a_process_that_ended_before_accept_fail() {
        let dir = tempfile::tempdir().expect("a directory");
        let (path, listener) = listener(&dir);
        let mut child = connects(&path, "sys.exit()");
        child.wait().expect("ends");
        let (stream, _) = listener.accept().await.expect("accepts");
        // Newer kernels still have its pidfd; older ones report an error.
        if let Ok(caller) = Caller::of(&stream) {
            assert!(matches!(caller.ids(), Err(AttestError::Ended)));
        }
    }

    #[tokio::test]
    async fn attest_without_unix_attestor_refuses_a_pid_of_another_user() {
        let attestors = super::super::Attestors::new(Vec::new());
        let own = || Caller::with_pid(std::process::id().cast_signed()).expect("runs");
        assert!(attestors.attest(&own().into(), |_| vec![]).await.is_ok());
        let mut reused = own();
        reused.uid += 1;
        let refused = attestors.attest(&reused.into(), |_| vec![]).await;
        assert!(matches!(refused, Err(AttestError::Changed)));
    }

    #[tokio::test]
    async fn ids_after_a_change_of_user_fail() {
        assert!(rustix::process::geteuid().is_root(), "needs root");
        let dir = tempfile::tempdir().expect("a directory");
        let (path, listener) = listener(&dir);
        let mut child = connects(&path, "os.setgid(65534)\nos.setuid(65534)");
        let (mut stream, _) = listener.accept().await.expect("accepts");
        let caller = Caller::of(&stream).expect("is known");
        let changed = tokio::io::AsyncReadExt::read_u8(&mut stream).await;
        changed.expect("says that it changed");
        assert!(matches!(caller.ids(), Err(AttestError::Changed)));
        caller.invalidated().await;
        drop(child.stdin.take());
        child.wait().expect("ends");
    }
}
