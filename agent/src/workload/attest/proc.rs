//! Why a file in `/proc` cannot be read.

use std::io::{self, ErrorKind};

/// A file of another process cannot be read.
#[derive(Debug, thiserror::Error)]
#[error("{path}: {error}{hint}")]
pub(crate) struct ProcError {
    path: String,
    error: io::Error,
    hint: &'static str,
}

impl ProcError {
    pub(super) fn new(path: &str, error: io::Error) -> Self {
        let mounts = std::fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
        Self {
            path: path.to_owned(),
            error,
            hint: match has_hidepid(&mounts) {
                true => {
                    "; /proc is mounted with hidepid, which hides processes of other users: \
                     mount it with gid=GROUP of the agent, or run the agent as root"
                }
                false => "",
            },
        }
    }

    pub(super) fn is_hidden(&self) -> bool {
        [ErrorKind::NotFound, ErrorKind::PermissionDenied].contains(&self.error.kind())
    }
}

/// Whether the last mount at `/proc` hides processes. `mounts` is `/proc/self/mountinfo`, described
/// in proc_pid_mountinfo(5).
fn has_hidepid(mounts: &str) -> bool {
    let is_proc = |line: &&str| line.split(' ').nth(4) == Some("/proc");
    let options = mounts.lines().rfind(is_proc);
    let options = options.and_then(|line| line.rsplit(' ').next());
    let mut options = options.unwrap_or_default().split(',');
    let hidepid = options.find_map(|option| option.strip_prefix("hidepid="));
    !matches!(hidepid, None | Some("0" | "off"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn has_hidepid_reads_the_last_mount() {
        let mount = |options: &str| format!("22 1 0:21 / /proc rw,nosuid - proc proc {options}\n");
        assert!(has_hidepid(&mount("rw,hidepid=invisible")));
        assert!(has_hidepid(&mount("rw,gid=5,hidepid=2")));
        for not in ["rw", "rw,hidepid=0", "rw,hidepid=off"] {
            assert!(!has_hidepid(&mount(not)), "{not}");
        }
        let twice = mount("rw,hidepid=2") + &mount("rw") + "23 1 0:2 / /sys rw - x x hidepid=1\n";
        assert!(!has_hidepid(&twice) && !has_hidepid(""));
    }
}
