//! Keeps file descriptors free for the store, the PKCS#11 token and calls to peers.
//!
//! The kernel assigns the lowest free number, so a connection whose number is close to the
//! limit of open files means that few are left: it is closed at once. The limit may also be
//! lowered while the process runs, so some spare descriptors are kept open and closed when the
//! limit is near. Until they can be opened again, only peers, administrators and health checks
//! may connect, and only while enough descriptors are left.

use std::fs::File;
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use chancery_conditions::catalogue::server::OPEN_FILES_LOW;
use rustix::process::{Resource, getrlimit};

use chancery_base::environment;

/// Most numbers below the limit that agents' connections must not have.
const RESERVE_MAX: u64 = 64;
/// Most spare descriptors.
const SPARE_MAX: u64 = 16;
/// Free descriptors that connections of peers, administrators and health checks must leave.
const FREE_MIN: u64 = 12;
/// How often the limit is checked, besides at each new connection.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Priority of a connection when descriptors are short.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rank {
    /// Agents and unknown clients.
    Anybody,
    /// Peers, administrators and health checks.
    Own,
}

/// The file descriptors of this process. Cheap to clone; the default has no spare ones.
#[derive(Clone, Debug, Default)]
pub struct Descriptors {
    state: Arc<Mutex<State>>,
    /// Replaces the limit of the process unless it is 0.
    #[cfg(test)]
    limit: Arc<std::sync::atomic::AtomicU64>,
}

#[derive(Debug, Default)]
struct State {
    spare: Vec<OwnedFd>,
    /// Number of spare descriptors when enough are free.
    spare_full: usize,
    /// Free descriptors, while they are short.
    short: Option<u64>,
}

/// How many numbers below `limit` are reserved.
fn reserve(limit: u64) -> u64 {
    (limit / 4).min(RESERVE_MAX)
}

/// Whether `number` is reserved.
fn is_near(number: u64, limit: u64) -> bool {
    limit.saturating_sub(number) <= reserve(limit)
}

impl Descriptors {
    /// Opens the spare descriptors.
    ///
    /// # Errors
    /// There are too few.
    pub fn hold() -> std::io::Result<Self> {
        let held = Self::default();
        let count = SPARE_MAX.min(held.limit() / 16);
        {
            let mut state = held.state();
            state.spare_full = usize::try_from(count).unwrap_or(0);
            state.take_spare()?;
        }
        Ok(held)
    }

    /// Checks the limit periodically. Never returns.
    pub async fn watch(self) {
        loop {
            let is_short = self.state().short.is_some();
            environment::next_tick(if is_short {
                CHECK_INTERVAL / 2
            } else {
                CHECK_INTERVAL
            })
            .await;
            self.check();
        }
    }

    /// Whether a new connection may stay open. If not, the caller must close it.
    pub fn admit(&self, connection: &impl AsRawFd, rank: Rank) -> bool {
        let number = u64::try_from(connection.as_raw_fd()).unwrap_or(u64::MAX);
        let limit = self.limit();
        if is_near(number, limit) {
            self.run_short(limit);
        }
        let mut state = self.state();
        match (&mut state.short, rank) {
            (None, _) => true,
            (Some(_), Rank::Anybody) => false,
            (Some(free), Rank::Own) => {
                let admitted = *free > FREE_MIN;
                *free = free.saturating_sub(u64::from(admitted));
                admitted
            }
        }
    }

    /// `accept` failed. If there was no descriptor left, this closes the spare ones.
    pub fn failed(&self, error: &std::io::Error) {
        let too_many_files = [rustix::io::Errno::MFILE, rustix::io::Errno::NFILE];
        if too_many_files
            .iter()
            .any(|e| error.raw_os_error() == Some(e.raw_os_error()))
        {
            self.run_short(self.limit());
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The current limit. Others may change it at any time.
    fn limit(&self) -> u64 {
        #[cfg(test)]
        if let limit @ 1.. = self.limit.load(std::sync::atomic::Ordering::SeqCst) {
            return limit;
        }
        getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
    }

    fn run_short(&self, limit: u64) {
        let mut state = self.state();
        if state.short.is_some() {
            return;
        }
        state.spare.clear();
        state.short = Some(free(limit));
        tracing::error!(
            limit,
            "close to the limit of open files: refusing agents; raise the limit"
        );
        let cause = format_args!("the server is close to its limit of {limit} open files");
        OPEN_FILES_LOW.raise("", cause);
    }

    pub(super) fn check(&self) {
        let limit = self.limit();
        let is_short = self.state().short.is_some();
        if !is_short {
            // A new descriptor has the number that the next connection would get.
            let next = File::open("/dev/null").map(|f| u64::try_from(f.as_raw_fd()));
            if !matches!(next, Ok(Ok(number)) if !is_near(number, limit)) {
                self.run_short(limit);
            }
            return;
        }
        let free = free(limit);
        let mut state = self.state();
        // More than needed, so that the state does not change with every connection.
        let wanted = 2 * reserve(limit) + state.spare_full as u64;
        if free > wanted && state.take_spare().is_ok() {
            state.short = None;
            OPEN_FILES_LOW.clear("");
            tracing::info!(
                limit,
                "enough file descriptors are free again: accepting agents"
            );
        } else {
            state.short = Some(free);
        }
    }
}

impl State {
    fn take_spare(&mut self) -> std::io::Result<()> {
        while self.spare.len() < self.spare_full {
            match File::open("/dev/null") {
                Ok(file) => self.spare.push(file.into()),
                Err(error) => {
                    self.spare.clear();
                    return Err(error);
                }
            }
        }
        Ok(())
    }
}

/// Descriptors that this process may still open.
fn free(limit: u64) -> u64 {
    // If the directory cannot be opened, there is no descriptor for it.
    let open = std::fs::read_dir("/proc/self/fd").map(Iterator::count);
    open.map_or(0, |open| limit.saturating_sub(open as u64))
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Descriptors {
        pub(crate) fn limited(limit: u64) -> Self {
            let descriptors = Self::default();
            descriptors.limit_to(limit);
            descriptors
        }

        pub(crate) fn limit_to(&self, limit: u64) {
            self.limit.store(limit, std::sync::atomic::Ordering::SeqCst);
        }
    }

    #[test]
    fn is_near_reserves_a_quarter_and_at_most_64() {
        for (number, limit, near) in [
            (39, 54, false),
            (41, 54, true),
            (959, 1024, false),
            (960, 1024, true),
            (1_048_511, 1_048_576, false),
            (1_048_512, 1_048_576, true),
            // The limit was lowered below it.
            (90, 54, true),
        ] {
            assert_eq!(is_near(number, limit), near, "{number} of {limit}");
        }
    }

    #[test]
    fn admit_near_limit_refuses_agents_first() {
        let file = File::open("/dev/null").unwrap();
        let roomy = Descriptors::limited(1 << 20);
        assert!(roomy.admit(&file, Rank::Anybody) && roomy.admit(&file, Rank::Own));

        let number = u64::try_from(file.as_raw_fd()).unwrap();
        let near = Descriptors::limited(number + 1);
        assert!(!near.admit(&file, Rank::Anybody));
        near.state().short = Some(FREE_MIN + 2);
        let own = [(); 4].map(|()| near.admit(&file, Rank::Own));
        assert_eq!(own, [true, true, false, false]);
    }

    #[test]
    fn check_closes_and_reopens_spare_descriptors() {
        let held = Descriptors::hold().unwrap();
        let spare = || {
            let state = held.state();
            (state.spare.len(), state.short.is_some())
        };
        let full = held.state().spare_full;
        assert!(full > 0, "the limit of this test is tiny");
        assert_eq!(spare(), (full, false));
        held.failed(&std::io::Error::from_raw_os_error(11));
        assert_eq!(spare(), (full, false), "another error");
        held.failed(&rustix::io::Errno::MFILE.into());
        assert_eq!(spare(), (0, true));
        held.limit_to(1);
        held.check();
        assert_eq!(spare(), (0, true));
        held.limit_to(1 << 20);
        held.check();
        assert_eq!(spare(), (full, false));
        // Without a new connection.
        held.limit_to(1);
        held.check();
        assert_eq!(spare(), (0, true));
    }
}
