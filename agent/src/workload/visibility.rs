//! Detects that the agent cannot see the processes that call it.
//!
//! Only real callers show that. An agent always sees itself, and one that has its own PID namespace or
//! sees only its own user may still see all of its workloads.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use chancery_base::environment::Stopwatch;
use chancery_base::lock;
use chancery_conditions::catalogue::agent::CALLERS_INVISIBLE;
use rustix::fs::{Access, access};

use super::attest::{AttestError, Caller};

/// How long an invisible caller counts after it has disconnected.
const REMEMBERED_FOR: Duration = Duration::from_secs(60);

const OTHER_NAMESPACE: &str = "the agent cannot see a calling process, which is outside its PID namespace; \
    run the agent with `hostPID: true` or `--pid=host`";
const HIDDEN: &str = "the agent cannot read a calling process in /proc; if /proc has hidepid, mount it with \
    gid=GROUP of the agent, or run the agent as root; under systemd, set ProtectProc=default";

/// The last caller that the agent could not see.
pub(crate) struct Visibility {
    /// Whether every attestor reads `/proc`.
    needs_proc: bool,
    last: Mutex<Option<(&'static str, Stopwatch)>>,
}

impl Visibility {
    pub(crate) fn new(needs_proc: bool) -> Self {
        Self {
            needs_proc,
            last: Mutex::default(),
        }
    }

    /// Records if the process of a connection is invisible. `pid` is from the socket. The returned future
    /// keeps the record current; drop it with the connection. It never ends.
    pub(super) fn watch(
        &self,
        pid: Option<i32>,
        caller: &Result<Arc<Caller>, AttestError>,
    ) -> impl Future<Output = ()> {
        let mut is_invisible = self.record(pid, caller);
        async move {
            while is_invisible {
                tokio::time::sleep(REMEMBERED_FOR / 2).await;
                is_invisible = self.record(pid, caller);
            }
            std::future::pending().await
        }
    }

    /// Why a recent caller was invisible, and the cure.
    pub(super) fn problem(&self) -> Option<&'static str> {
        let last = lock(&self.last);
        let (cause, since) = last.as_ref()?;
        (since.elapsed() < REMEMBERED_FOR).then_some(*cause)
    }

    /// Returns whether the caller is invisible.
    fn record(&self, pid: Option<i32>, caller: &Result<Arc<Caller>, AttestError>) -> bool {
        let cause = match caller {
            // The kernel reports a process of another namespace as 0.
            _ if pid == Some(0) => OTHER_NAMESPACE,
            // The readiness check.
            _ if pid == Some(std::process::id().cast_signed()) => return false,
            Ok(caller) if self.needs_proc && is_hidden(caller) => HIDDEN,
            Err(AttestError::Proc(_)) => HIDDEN,
            _ => return false,
        };
        if self.problem().is_none() {
            tracing::error!("{cause}");
        }
        *lock(&self.last) = Some((cause, Stopwatch::start()));
        CALLERS_INVISIBLE.note_for(REMEMBERED_FOR, "", cause);
        true
    }
}

fn is_hidden(caller: &Caller) -> bool {
    access(format!("/proc/{}/status", caller.pid()), Access::READ_OK).is_err()
        && caller.check_alive().is_ok()
}
