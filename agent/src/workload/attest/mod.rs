//! Workload attestation: finds the selectors of the calling process.
//!
//! A `Caller` is the process, an `Attestor` finds some of its selectors, and `Attestors`
//! combines them into an `Attestation`, which also says what is not known yet. To add an attestor, add a module and a variant of `Attestor`.

mod attestation;
mod cached;
mod caller;
pub mod container;
pub(crate) mod docker;
mod external;
mod k8s;
#[cfg(test)]
mod layout_tests;
mod names;
mod proc;
mod process;
pub mod status;
mod systemd;
mod unix;

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use chancery_base::environment::Stopwatch;
use chancery_conditions::catalogue::agent::WORKLOAD_ATTESTOR_FAILING;
use chancery_identity::selector::Selector;
use tokio::sync::{AcquireError, OwnedSemaphorePermit, Semaphore};
use tonic::Code;

use crate::telemetry;
pub(crate) use attestation::{Attestation, source_of};
pub(crate) use caller::Caller;
pub(crate) use docker::{Docker, DockerSettings};
pub(crate) use external::External;
pub(crate) use k8s::{K8s, K8sSettings, PodSource};
use names::Names;
pub(crate) use systemd::{Systemd, SystemdSettings};
pub(crate) use unix::{Unix, unmapped_selectors};

/// Threads for blocking work of attestors; further work waits.
const THREADS_MAX: usize = 16;
/// The same for processes of one user.
const THREADS_PER_UID_MAX: usize = 8;
/// Characters of a cgroup path in the log.
const PATH_SHOWN_MAX: usize = 400;

/// Why a caller cannot be attested.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AttestError {
    /// Another process may have its number now.
    #[error("the calling process has ended")]
    Ended,
    /// Another process that shares the connection would be attested as the new user.
    #[error(
        "the calling process changed its user or group after it connected; it must connect again"
    )]
    Changed,
    /// The system call failed.
    #[error(transparent)]
    System(#[from] std::io::Error),
    #[error(transparent)]
    Proc(#[from] proc::ProcError),
    /// `/proc` has an unexpected format.
    #[error("/proc/{0}/status has no effective user and group")]
    Status(i32),
    #[error("the program has {size} bytes, more than workload_size_limit ({limit})")]
    ProgramSize { size: u64, limit: u64 },
    #[error(transparent)]
    K8s(#[from] k8s::K8sError),
    #[error(transparent)]
    Docker(#[from] docker::DockerError),
    #[error(transparent)]
    Systemd(#[from] systemd::SystemdError),
    #[error("{}", .0.message())]
    External(tonic::Status),
}

impl AttestError {
    /// Whether the attestor has no answer now, so that the process may have its selectors.
    fn is_temporary(&self) -> bool {
        use {docker::DockerError, k8s::K8sError, systemd::SystemdError};
        match self {
            Self::Docker(error) => matches!(error, DockerError::Engine { .. }),
            Self::K8s(error) => !matches!(error, K8sError::Cgroups(_) | K8sError::Ephemeral(_)),
            Self::Systemd(SystemdError::Call(_, error)) => {
                !matches!(&**error, zbus::Error::MethodError(name, ..) if name.starts_with("org.freedesktop.systemd1."))
            }
            Self::Systemd(_) => true,
            Self::External(status) => {
                matches!(status.code(), Code::Unavailable | Code::DeadlineExceeded)
            }
            _ => false,
        }
    }
}

impl From<tonic::Status> for AttestError {
    fn from(error: tonic::Status) -> Self {
        Self::External(error)
    }
}

/// A workload attestor.
#[derive(Clone)]
pub(crate) enum Attestor {
    /// User, groups and program.
    Unix(Unix),
    /// Pod and container.
    K8s(Arc<K8s>),
    /// Labels, environment and image of a Docker or Podman container.
    Docker(Arc<Docker>),
    /// The systemd unit.
    Systemd(Arc<Systemd>),
    /// An external plugin.
    External(External),
}

impl Attestor {
    pub(crate) fn name(&self) -> &'static str {
        match self {
            Self::Unix(_) => "unix",
            Self::K8s(_) => "k8s",
            Self::Docker(_) => "docker",
            Self::Systemd(_) => "systemd",
            Self::External(external) => external.0.name(),
        }
    }

    async fn attest(
        &self,
        caller: &Arc<Caller>,
        threads: &BlockingThreads,
    ) -> Result<Vec<Selector>, AttestError> {
        match self {
            Self::Unix(unix) => unix.attest(caller, threads).await,
            Self::K8s(k8s) => Box::pin(k8s.attest(caller)).await,
            Self::Docker(docker) => Box::pin(docker.attest(caller)).await,
            Self::Systemd(systemd) => Box::pin(systemd.attest(caller)).await,
            Self::External(external) => Ok(Box::pin(external.attest(caller.pid())).await?),
        }
    }
}

/// Limits how many attestors block at a time.
struct BlockingThreads {
    all: Arc<Semaphore>,
    /// Users that have a thread or wait for one.
    by_uid: Mutex<HashMap<u32, Weak<Semaphore>>>,
}

/// Permission to use one thread. It moves into the blocking task, which may outlive the call.
type ThreadPermits = Result<[OwnedSemaphorePermit; 2], AcquireError>;

impl BlockingThreads {
    fn new() -> Self {
        Self {
            all: Arc::new(Semaphore::new(THREADS_MAX)),
            by_uid: Mutex::default(),
        }
    }

    async fn acquire(&self, uid: u32) -> ThreadPermits {
        let own = self.of_user(uid).acquire_owned().await?;
        Ok([own, Arc::clone(&self.all).acquire_owned().await?])
    }

    fn of_user(&self, uid: u32) -> Arc<Semaphore> {
        let mut by_uid = self.by_uid.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(own) = by_uid.get(&uid).and_then(Weak::upgrade) {
            return own;
        }
        by_uid.retain(|_, own| own.strong_count() > 0);
        let own = Arc::new(Semaphore::new(THREADS_PER_UID_MAX));
        by_uid.insert(uid, Arc::downgrade(&own));
        own
    }
}

/// The configured attestors.
pub(super) struct Attestors {
    all: Vec<Attestor>,
    threads: BlockingThreads,
    names: Names,
}

impl Attestors {
    pub(super) fn new(all: Vec<Attestor>) -> Self {
        Self {
            all,
            threads: BlockingThreads::new(),
            names: Names::new(),
        }
    }

    /// The `k8s` attestor, if it is configured.
    pub(super) fn k8s(&self) -> Option<&K8s> {
        self.all.iter().find_map(|attestor| match attestor {
            Attestor::K8s(k8s) => Some(&**k8s),
            _ => None,
        })
    }

    /// The external plugins.
    pub(super) fn external(&self) -> impl Iterator<Item = &External> {
        self.all.iter().filter_map(|attestor| match attestor {
            Attestor::External(external) => Some(external),
            _ => None,
        })
    }

    /// Attests the process with this ID, and looks up all names.
    ///
    /// # Errors
    /// As [`Self::attest`]; [`AttestError::Ended`] also if there is no such process.
    pub(super) async fn attest_pid(
        &self,
        pid: i32,
    ) -> Result<(Arc<Caller>, Attestation), AttestError> {
        let process = Arc::new(Caller::with_pid(pid)?);
        let attestation = self.attest(&process, |known| known.missing.clone());
        let attestation = attestation.await?;
        Ok((process, attestation))
    }

    /// The selectors from all attestors, and the names that are `needed`. If only some attestors fail,
    /// their errors are logged.
    ///
    /// # Errors
    /// All attestors fail, or the process is no longer the one that connected.
    pub(super) async fn attest(
        &self,
        caller: &Arc<Caller>,
        needed: impl FnOnce(&Attestation) -> Vec<&'static str>,
    ) -> Result<Attestation, AttestError> {
        let began = Stopwatch::start();
        let attestation = self.collect(caller, needed).await;
        let count = attestation.as_ref().ok().map(|found| found.selectors.len());
        telemetry::attestation(count, began.elapsed());
        attestation
    }

    async fn collect(
        &self,
        caller: &Arc<Caller>,
        needed: impl FnOnce(&Attestation) -> Vec<&'static str>,
    ) -> Result<Attestation, AttestError> {
        let mut attestation = Attestation::default();
        let mut failed = None;
        let mut has_succeeded = self.all.is_empty();
        for attestor in &self.all {
            match self.ask(attestor, caller).await {
                Ok(found) => {
                    has_succeeded = true;
                    attestation.add(attestor.name(), found);
                    if matches!(attestor, Attestor::Unix(_)) {
                        attestation.missing.extend(names::SOURCES);
                    }
                }
                Err(error @ (AttestError::Ended | AttestError::Changed)) => return Err(error),
                Err(error) => {
                    tracing::warn!(attestor = attestor.name(), %error, "a workload attestor failed");
                    if error.is_temporary() {
                        attestation.missing.push(attestor.name());
                        attestation.process = Some(Arc::clone(caller));
                    }
                    failed = Some(error);
                }
            }
        }
        if let Some(error) = failed.filter(|_| !has_succeeded) {
            caller.check_same_process()?;
            return Err(error);
        }
        let needed = needed(&attestation);
        if let Err(error) = self.add_names(&mut attestation, &needed).await {
            tracing::warn!(pid = caller.pid(), %error, "cannot look up the names of a workload's user and groups");
        }
        // What was read by process id belongs to the caller only if it is still alive.
        caller.check_same_process()?;
        tracing::debug!(
            pid = caller.pid(),
            selectors = ?attestation.selectors.iter().map(without_secrets).collect::<Vec<_>>(),
            "PID attested to have selectors"
        );
        Ok(attestation)
    }

    /// Asks these missing sources again. Those that still fail stay missing, under a condition.
    pub(super) async fn complete(&self, attestation: &mut Attestation, sources: &[&'static str]) {
        let _ = self.add_names(attestation, sources).await;
        let Some(process) = attestation.process.clone() else {
            return;
        };
        for attestor in self.all.iter().filter(|a| sources.contains(&a.name())) {
            let found = match self.ask(attestor, &process).await {
                Err(error) if error.is_temporary() => continue,
                found => found.unwrap_or_default(),
            };
            if process.check_same_process().is_ok() {
                tracing::info!(
                    attestor = attestor.name(),
                    pid = process.pid(),
                    "a workload attestor that had failed has answered"
                );
                attestation.add(attestor.name(), found);
            }
        }
    }

    async fn ask(
        &self,
        attestor: &Attestor,
        caller: &Arc<Caller>,
    ) -> Result<Vec<Selector>, AttestError> {
        let name = attestor.name();
        let began = Stopwatch::start();
        let found = attestor.attest(caller, &self.threads).await;
        telemetry::attestor(name, found.is_ok(), began.elapsed());
        match &found {
            Ok(_) | Err(AttestError::Ended | AttestError::Changed) => {}
            Err(error) => report_failure(name, error),
        }
        found
    }

    /// Looks up the names among `sources`, all at once.
    async fn add_names(
        &self,
        attestation: &mut Attestation,
        sources: &[&'static str],
    ) -> Result<(), names::NameError> {
        let sources = sources.iter().filter(|s| names::SOURCES.contains(s));
        let lookups = sources
            .clone()
            .map(|source| self.names.look_up(source, &attestation.selectors));
        let answers = futures::future::join_all(lookups).await;
        let mut result = Ok(());
        for (source, answer) in sources.zip(answers) {
            match answer {
                Ok(found) => attestation.add(source, found),
                Err(error) => result = Err(error),
            }
        }
        result.inspect_err(|error| report_failure("unix", error))
    }
}

fn report_failure(attestor: &str, error: &dyn std::error::Error) {
    let cause = format!("the workload attestor {attestor} failed: {error}");
    WORKLOAD_ATTESTOR_FAILING.note(attestor, cause);
}

/// Reports a process that seems to run in a container which `attestor` cannot find.
fn report_layout(attestor: &str, path: Option<&str>) {
    let Some(path) = path else { return };
    // A process can name its own cgroups.
    let path: String = path.chars().take(PATH_SHOWN_MAX).collect();
    let cause = format!(
        "the workload attestor {attestor} finds no container in the cgroup {path:?}, so that process has no \
         {attestor} selectors; if it runs in a container, report this layout and the runtime as a bug"
    );
    tracing::warn!(attestor, "unknown cgroup layout: {cause}");
    WORKLOAD_ATTESTOR_FAILING.note(attestor, cause);
}

/// The cgroups of the agent.
fn own_cgroups() -> String {
    std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default()
}

/// A selector for the log.
pub(super) fn without_secrets(selector: &Selector) -> String {
    chancery_explain::without_secrets(&selector.to_string())
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[test]
    fn acquire_by_one_user_leaves_threads_for_others() {
        let threads = BlockingThreads::new();
        let acquire = |uid| threads.acquire(uid).now_or_never();
        let taken: Vec<_> = (0..THREADS_PER_UID_MAX).map(|_| acquire(1)).collect();
        assert!(taken.iter().all(Option::is_some));
        assert!(acquire(1).is_none());
        assert!(acquire(2).is_some());
        drop(taken);
        assert!(acquire(1).is_some());
        assert_eq!(threads.by_uid.lock().expect("is whole").len(), 1);
    }
}
