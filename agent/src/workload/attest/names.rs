//! Looks up the names of users and groups. They may come from a directory such as LDAP, which can
//! fail or hang, and a lookup cannot be cancelled.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use chancery_base::lock;
use chancery_identity::selector::{Selector, SelectorSet};
use futures::future::{BoxFuture, FutureExt as _, Shared};
use nix::errno::Errno;
use nix::unistd::{Group, User};
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout_at};

const USER: &str = "unix:user";
const GROUP: &str = "unix:group";
/// The kinds of selectors that have names.
pub(super) const SOURCES: [&str; 3] = [USER, GROUP, "unix:supplementary_group"];

/// How long callers wait for a lookup, from its start.
const TIME_LIMIT: Duration = Duration::from_secs(2);
/// Lookups at a time. One that hangs keeps its thread.
const THREADS_MAX: usize = 64;

/// Why names are not known now.
#[derive(Debug, Clone, thiserror::Error)]
pub(super) enum NameError {
    #[error("the name service did not answer within {TIME_LIMIT:?}")]
    Timeout,
    #[error("the name service failed: {0}")]
    Failed(Errno),
}

/// One of [`SOURCES`], and the IDs to look up.
type Question = (&'static str, Vec<u32>);
type Answer = Result<Vec<Selector>, NameError>;

/// A lookup that has not ended. Callers with the same question share it.
#[derive(Clone)]
struct Lookup {
    deadline: Instant,
    answer: Shared<BoxFuture<'static, Answer>>,
}

pub(super) struct Names {
    running: Arc<Mutex<HashMap<Question, Lookup>>>,
    threads: Arc<Semaphore>,
    name_of: fn(&str, u32) -> nix::Result<Option<String>>,
}

impl Names {
    pub(super) fn new() -> Self {
        Self {
            running: Arc::default(),
            threads: Arc::new(Semaphore::new(THREADS_MAX)),
            name_of,
        }
    }

    /// The selectors of one of [`SOURCES`] for the IDs in `known`. An ID without a name has none.
    pub(super) async fn look_up(&self, source: &'static str, known: &SelectorSet) -> Answer {
        let prefix = match source {
            USER => "uid:",
            GROUP => "gid:",
            _ => "supplementary_gid:",
        };
        let unix = known.iter().filter(|selector| selector.kind() == "unix");
        let ids = unix.filter_map(|selector| selector.value().strip_prefix(prefix)?.parse().ok());
        let lookup = lock(&self.running)
            .entry((source, ids.collect()))
            .or_insert_with_key(|question| self.start(question.clone()))
            .clone();
        let answer = timeout_at(lookup.deadline, lookup.answer).await;
        answer.unwrap_or(Err(NameError::Timeout))
    }

    fn start(&self, question: Question) -> Lookup {
        let deadline = Instant::now() + TIME_LIMIT;
        let (running, threads) = (Arc::clone(&self.running), Arc::clone(&self.threads));
        let name_of = self.name_of;
        let task = tokio::spawn(async move {
            let (source, ids) = question.clone();
            let read = move || {
                let names = ids
                    .into_iter()
                    .filter_map(|id| name_of(source, id).transpose());
                let names: Vec<_> = names.collect::<Result<_, _>>().map_err(NameError::Failed)?;
                let selector = |name| Selector::parse(&format!("{source}:{name}"));
                Ok(names.iter().flat_map(selector).collect())
            };
            let answer = match timeout_at(deadline, threads.acquire()).await {
                Ok(_permit) => tokio::task::spawn_blocking(read).await.ok(),
                Err(_) => None,
            };
            lock(&running).remove(&question);
            answer
        });
        let answer = task.map(|answer| answer.ok().flatten().unwrap_or(Err(NameError::Timeout)));
        Lookup {
            deadline,
            answer: answer.boxed().shared(),
        }
    }
}

fn name_of(source: &str, id: u32) -> nix::Result<Option<String>> {
    let name = match source {
        USER => User::from_uid(id.into()).map(|user| user.map(|user| user.name)),
        _ => Group::from_gid(id.into()).map(|group| group.map(|group| group.name)),
    };
    match name {
        // Other ways of saying "not found" (getpwnam(3)), as in an image without /etc/passwd.
        Err(Errno::ENOENT | Errno::ESRCH | Errno::EBADF | Errno::EPERM) => Ok(None),
        name => name,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;
    use crate::workload::testing::selectors;

    #[tokio::test]
    async fn look_up_that_hangs_takes_one_thread_and_delays_no_other_user() {
        static HANGS: Mutex<()> = Mutex::new(());
        static CALLS: AtomicUsize = AtomicUsize::new(0);
        let names = Names {
            name_of: |_, id| match id {
                0 => Ok(Some("root".into())),
                1 => Ok(None),
                2 => Err(Errno::EIO),
                _ => {
                    CALLS.fetch_add(1, Ordering::Relaxed);
                    drop(lock(&HANGS));
                    Ok(None)
                }
            },
            ..Names::new()
        };
        let user = async |id| {
            let known = selectors(&[&format!("unix:uid:{id}")]);
            names.look_up(USER, &known).await
        };
        let (release, released) = std::sync::mpsc::sync_channel::<()>(0);
        let (locked, is_locked) = tokio::sync::oneshot::channel();
        std::thread::spawn(move || {
            let _hanging = lock(&HANGS);
            locked.send(()).expect("the test waits");
            released.recv().expect_err("is only dropped");
        });
        is_locked.await.expect("the thread runs");
        for _ in 0..2 * THREADS_MAX {
            assert!(matches!(user(3).await, Err(NameError::Timeout)));
        }
        assert!(CALLS.load(Ordering::Relaxed) <= 1);
        let root = user(0).await.expect("has a name");
        assert_eq!(root, selectors(&["unix:user:root"]).into_vec());
        assert_eq!(user(1).await.expect("has no name"), []);
        assert!(matches!(user(2).await, Err(NameError::Failed(Errno::EIO))));
        drop(release);
    }
}
