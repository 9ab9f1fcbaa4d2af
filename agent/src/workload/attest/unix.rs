//! The `unix` attestor: user, groups and program of a process. Selectors are those of SPIRE's
//! attestor; `names` adds the names of the user and the groups.

use std::fs::File;
use std::io::{self, Read as _};
use std::sync::{Arc, LazyLock};

use aws_lc_rs::digest;
use chancery_identity::selector::Selector;

use super::proc::ProcError;
use super::status::Ids;
use super::{AttestError, BlockingThreads, Caller};

/// Largest program to hash if the configuration sets no limit. Programs are smaller, and a sparse
/// file can claim terabytes.
const PROGRAM_BYTES_MAX: u64 = 2 << 30;

/// Settings of the `unix` attestor. By default only user and groups are selectors.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Unix {
    /// Whether `path` and `sha256` of the program are selectors.
    pub(crate) discover_workload_path: bool,
    /// Largest program to hash, in bytes. 0 means 2 GiB, and a negative value means no hash. A
    /// larger program is an error.
    pub(crate) workload_size_limit: i64,
}

impl Unix {
    pub(super) async fn attest(
        &self,
        caller: &Arc<Caller>,
        threads: &BlockingThreads,
    ) -> Result<Vec<Selector>, AttestError> {
        // Reading the IDs never waits for a disk, and is cheaper than waking another thread.
        if !self.discover_workload_path {
            return self.read(caller, || Ok(()));
        }
        let permits = threads.acquire(caller.uid()).await;
        let (unix, caller) = (self.clone(), Arc::clone(caller));
        // Dropped with the call, so that the task stops when the caller gives up.
        let call = Arc::new(());
        let is_waiting = Arc::downgrade(&call);
        // The program may be large, or on a file system that hangs.
        let selectors = tokio::task::spawn_blocking(move || {
            let _permits = permits;
            unix.read(&caller, || match is_waiting.strong_count() {
                0 => Err(io::Error::from(io::ErrorKind::Interrupted).into()),
                _ => caller.check_alive(),
            })
        });
        selectors.await.map_err(io::Error::other)?
    }

    /// `check` fails if the work should stop.
    fn read(
        &self,
        caller: &Caller,
        check: impl Fn() -> Result<(), AttestError>,
    ) -> Result<Vec<Selector>, AttestError> {
        let mut values = values(&caller.ids()?);
        if self.discover_workload_path {
            let program = format!("/proc/{}/exe", caller.pid());
            let unreadable = |error| ProcError::new(&program, error);
            let path = std::fs::read_link(&program).map_err(unreadable)?;
            values.push(format!("path:{}", path.display()));
            if let Ok(limit) = u64::try_from(self.workload_size_limit) {
                let program = File::open(&program).map_err(unreadable)?;
                values.push(format!("sha256:{}", sha256(program, limit, check)?));
            }
            // The process may have started another program as another user meanwhile.
            caller.ids()?;
        }
        let selectors = values.into_iter().map(|value| Selector::new("unix", value));
        Ok(selectors.filter_map(Result::ok).collect())
    }
}

/// The ID that all users share who have no mapping in the agent's user namespace.
pub(super) static NO_USER: LazyLock<Option<u32>> = LazyLock::new(|| unmapped_id("uid"));
static NO_GROUP: LazyLock<Option<u32>> = LazyLock::new(|| unmapped_id("gid"));

/// The selectors that no process gets here, because they stand for all users or groups without a mapping.
pub(crate) fn unmapped_selectors() -> Vec<Selector> {
    selectors_of_unmapped(*NO_USER, *NO_GROUP)
}

fn selectors_of_unmapped(uid: Option<u32>, gid: Option<u32>) -> Vec<Selector> {
    [("uid", uid), ("gid", gid), ("supplementary_gid", gid)]
        .into_iter()
        .filter_map(|(field, id)| Selector::new("unix", format!("{field}:{}", id?)).ok())
        .collect()
}

fn values(ids: &Ids) -> Vec<String> {
    let own = [("uid", ids.uid, *NO_USER), ("gid", ids.gid, *NO_GROUP)];
    let groups = ids.groups.iter();
    let groups = groups.map(|gid| ("supplementary_gid", *gid, *NO_GROUP));
    own.into_iter()
        .chain(groups)
        .filter(|(_, id, unmapped)| Some(*id) != *unmapped)
        .map(|(field, id, _)| format!("{field}:{id}"))
        .collect()
}

/// The `uid` or `gid` that the kernel shows for all those without a mapping in the agent's user
/// namespace (user_namespaces(7)). `None` if all are mapped, as on the host.
fn unmapped_id(kind: &str) -> Option<u32> {
    const NOBODY: u32 = 65_534;
    // A kernel without user namespaces has no such file.
    let map = std::fs::read_to_string(format!("/proc/self/{kind}_map")).ok()?;
    let count = |line: &str| line.split_whitespace().nth(2)?.parse::<u64>().ok();
    let is_partial = map.lines().filter_map(count).sum::<u64>() < u32::MAX.into();
    let shown = std::fs::read_to_string(format!("/proc/sys/kernel/overflow{kind}"));
    let shown = shown.ok().and_then(|id| id.trim().parse().ok());
    is_partial.then(|| shown.unwrap_or(NOBODY))
}

/// The hash in hexadecimal. A `limit` of 0 means the default. `check` runs before each read.
fn sha256(
    mut program: File,
    limit: u64,
    check: impl Fn() -> Result<(), AttestError>,
) -> Result<String, AttestError> {
    let size = program.metadata()?.len();
    let limit = if limit == 0 { PROGRAM_BYTES_MAX } else { limit };
    if size > limit {
        return Err(AttestError::ProgramSize { size, limit });
    }
    let mut context = digest::Context::new(&digest::SHA256);
    let mut buffer = vec![0; 64 << 10];
    loop {
        check()?;
        match program.read(&mut buffer)? {
            0 => break,
            read => context.update(&buffer[..read]),
        }
    }
    let hash = context.finish();
    Ok(hash.as_ref().iter().map(|b| format!("{b:02x}")).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn selectors(unix: Unix) -> Result<Vec<String>, AttestError> {
        let (here, _there) = tokio::net::UnixStream::pair()?;
        let caller = Arc::new(Caller::of(&here)?);
        let selectors = unix.attest(&caller, &BlockingThreads::new()).await?;
        Ok(selectors.iter().map(ToString::to_string).collect())
    }

    #[test]
    fn selectors_of_unmapped_exist_only_in_a_user_namespace() {
        assert!(selectors_of_unmapped(None, None).is_empty());
        let selectors = selectors_of_unmapped(Some(65_534), Some(7));
        assert_eq!(
            Vec::from_iter(selectors.iter().map(ToString::to_string)),
            ["unix:uid:65534", "unix:gid:7", "unix:supplementary_gid:7"]
        );
    }

    #[test]
    fn sha256_of_an_endless_file_stops_at_the_limit_or_when_the_call_ends() {
        let file = tempfile::tempfile().expect("a file");
        file.set_len(1 << 40).expect("is sparse");
        let open = || file.try_clone().expect("the same");
        let refused = sha256(open(), 0, || Ok(()));
        assert!(matches!(refused, Err(AttestError::ProgramSize { .. })));
        let checked = std::cell::Cell::new(0);
        let ended = sha256(open(), u64::MAX, || {
            match checked.replace(checked.get() + 1) {
                3 => Err(AttestError::Ended),
                _ => Ok(()),
            }
        });
        assert!(matches!(ended, Err(AttestError::Ended)));
    }

    #[tokio::test]
    async fn attest_returns_program_selectors_only_if_configured() {
        let plain = selectors(Unix::default()).await.expect("attests");
        let (uid, gid) = (rustix::process::geteuid(), rustix::process::getegid());
        for wanted in [format!("unix:uid:{uid}"), format!("unix:gid:{gid}")] {
            assert!(plain.contains(&wanted), "{wanted} is not in {plain:?}");
        }
        let of_program = |s: &String| s.starts_with("unix:path:") || s.starts_with("unix:sha256:");
        assert!(!plain.iter().any(of_program), "{plain:?}");

        let with = |workload_size_limit| Unix {
            discover_workload_path: true,
            workload_size_limit,
        };
        let whole = selectors(with(0)).await.expect("attests");
        let exe = std::env::current_exe().expect("a program");
        assert!(whole.contains(&format!("unix:path:{}", exe.display())));
        let sum = std::process::Command::new("sha256sum").arg(&exe).output();
        let sum = String::from_utf8(sum.expect("runs").stdout).expect("is text");
        let hash = sum.split_whitespace().next().expect("a hash");
        assert!(whole.contains(&format!("unix:sha256:{hash}")), "{whole:?}");

        let unhashed = selectors(with(-1)).await.expect("attests");
        assert_eq!(unhashed.iter().filter(|s| of_program(s)).count(), 1);
        let error = selectors(with(10)).await.expect_err("is larger");
        assert!(matches!(error, AttestError::ProgramSize { limit: 10, .. }));
    }
}
