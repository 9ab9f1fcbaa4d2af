//! Keeps the default signal for renewals, SIGHUP, from ending the command.
//!
//! The runtimes of Java, Go and Ruby install a handler that exits. From outside it looks like a
//! handler that reloads. They install none if they start with SIGHUP ignored, as under nohup(1),
//! while programs that reload still install theirs. But a shell cannot trap a signal that was
//! ignored at its start, so a script that reloads in a trap needs `-signal HUP`.

// The standard library has no safe way to start a process with an ignored signal, and container
// images may lack a shell that could do it.
#![allow(unsafe_code)]

use std::io::Read as _;
use std::path::{Path, PathBuf};

use nix::libc;
use rustix::process::Pid;

/// Go's note is near the start of a program.
const PROGRAM_BYTES_MAX: u64 = 256 * 1024;
/// Type and name of the ELF note with Go's build ID.
const GO_NOTE: &[u8] = b"\x04\0\0\0Go\0\0";

/// Makes the command start with SIGHUP ignored.
pub(super) fn ignore_in(command: &mut tokio::process::Command) {
    // SAFETY: between fork and exec, the closure calls only signal(2), which is async-signal-safe.
    unsafe {
        command.pre_exec(|| {
            libc::signal(libc::SIGHUP, libc::SIG_IGN);
            Ok(())
        });
    }
}

/// Whether a process runs Java or Go.
pub(super) fn is_java_or_go(pid: Pid) -> bool {
    let program = PathBuf::from(format!("/proc/{}/exe", pid.as_raw_nonzero()));
    let maps = std::fs::read(program.with_file_name("maps")).unwrap_or_default();
    let has = |bytes: &[u8], part: &[u8]| bytes.windows(part.len()).any(|found| found == part);
    has(&maps, b"/libjvm.so") || read_start(&program).is_some_and(|start| has(&start, GO_NOTE))
}

fn read_start(program: &Path) -> Option<Vec<u8>> {
    let mut start = Vec::new();
    let file = std::fs::File::open(program).ok()?;
    file.take(PROGRAM_BYTES_MAX).read_to_end(&mut start).ok()?;
    Some(start)
}
