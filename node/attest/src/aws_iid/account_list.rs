//! The active accounts of an AWS organization, which a background task lists again and again.
//!
//! Listing a large organization takes minutes. So each account has its own age: it counts as soon
//! as its page arrives, and until the TTL has passed or a complete listing lacks it.

use std::collections::BTreeMap;
use std::time::Duration;

use chancery_base::backoff::Backoff;
use chancery_base::environment;
use chancery_conditions::catalogue::server::AWS_ACCOUNTS_NOT_LISTED;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use crate::cloud::Failure;

/// AWS allows 8 calls of `ListAccounts` a second. At this interval three nodes stay below that.
const PAGE_INTERVAL: Duration = Duration::from_millis(400);
/// A page has at most 20 accounts.
const PAGES_MAX: usize = 5_000;
/// After a complete listing, unknown accounts are refused for this long. Later, one of them starts
/// the next listing early. Anyone with an AWS account can cause that.
const REFUSAL_PERIOD: Duration = Duration::from_secs(60);
/// How long an attestation waits for a listing to reach its account.
const WAIT: Duration = Duration::from_secs(3);
/// Range of the random pause after a failure.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(30);

/// A response of `ListAccounts`.
pub(super) struct Page {
    /// IDs of its active accounts.
    pub(super) accounts: Vec<String>,
    /// The token of the next page.
    pub(super) next: Option<String>,
}

pub(super) struct AccountList {
    ttl: Duration,
    state: watch::Sender<State>,
    /// An attestation needs a new listing.
    wanted: Notify,
}

#[derive(Default)]
struct State {
    /// When each account was last requested with success.
    listed_at: BTreeMap<String, Instant>,
    /// The end of the last complete listing.
    completed_at: Option<Instant>,
    /// Why the last call failed, unless it was throttled.
    failure: Option<String>,
}

impl AccountList {
    pub(super) fn new(ttl: Duration) -> Self {
        Self {
            ttl,
            state: watch::Sender::default(),
            wanted: Notify::new(),
        }
    }

    /// Whether the account is active, or why the listing fails. `None` if the listing has not
    /// reached the account yet.
    pub(super) async fn contains(&self, account: &str) -> Option<Result<bool, String>> {
        let (mut states, mut answer) = (self.state.subscribe(), None);
        let answered = states.wait_for(|state| {
            answer = state.answer(account, self.ttl);
            if answer.is_none() {
                self.wanted.notify_waiters();
            }
            answer.is_some()
        });
        let _ = timeout(WAIT, answered).await;
        answer
    }

    /// Begins a listing every half TTL, so that no account expires. Never returns. `page` receives
    /// the token of a page, or `None` for the first one.
    pub(super) async fn keep_current<F>(&self, page: impl Fn(Option<String>) -> F)
    where
        F: Future<Output = Result<Page, Failure>>,
    {
        let condition = AWS_ACCOUNTS_NOT_LISTED.scoped("");
        let mut backoff = Backoff::new(RETRY_PAUSE, RETRY_PAUSE_MAX);
        loop {
            let began = Instant::now();
            match self.list(&page).await {
                Ok(()) => {
                    self.state.send_modify(|state| {
                        state.listed_at.retain(|_, at| *at >= began);
                        state.completed_at = Some(Instant::now());
                    });
                    condition.clear();
                    backoff.reset();
                    let _ = timeout_at(began + self.ttl / 2, self.wanted.notified()).await;
                }
                Err(why) => {
                    let cause = format!("cannot list the accounts of the AWS organization: {why}");
                    tracing::warn!("{}", chancery_base::printable(&cause));
                    condition.raise(cause);
                    self.state.send_modify(|state| state.failure = Some(why));
                    sleep(RETRY_PAUSE + backoff.next(environment::fraction())).await;
                }
            }
        }
    }

    /// Reads all pages. Repeats a page for as long as AWS throttles.
    async fn list<F>(&self, page: &impl Fn(Option<String>) -> F) -> Result<(), String>
    where
        F: Future<Output = Result<Page, Failure>>,
    {
        let mut token = None;
        for _ in 0..PAGES_MAX {
            let mut backoff = Backoff::new(RETRY_PAUSE, RETRY_PAUSE_MAX);
            let (Page { accounts, next }, requested_at) = loop {
                let requested_at = Instant::now();
                let failure = match page(token.clone()).await {
                    Ok(page) => break (page, requested_at),
                    Err(failure) => failure,
                };
                let pause = failure.retry_after.ok_or(failure.why)?;
                sleep(pause.max(PAGE_INTERVAL) + backoff.next(environment::fraction())).await;
            };
            self.state.send_modify(|state| {
                let listed = accounts.into_iter().map(|id| (id, requested_at));
                state.listed_at.extend(listed);
                state.failure = None;
            });
            if next.is_none() {
                return Ok(());
            }
            token = next;
            sleep_until(requested_at + PAGE_INTERVAL).await;
        }
        Err(format!("it has more than {PAGES_MAX} pages of accounts"))
    }
}

impl State {
    fn answer(&self, account: &str, ttl: Duration) -> Option<Result<bool, String>> {
        let is_complete = self
            .completed_at
            .is_some_and(|at| at.elapsed() < REFUSAL_PERIOD);
        match self.listed_at.get(account) {
            Some(at) if at.elapsed() < ttl => Some(Ok(true)),
            None if is_complete => Some(Ok(false)),
            _ => self.failure.clone().map(Err),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;
    use std::sync::{Arc, Mutex};

    use tokio::task::JoinSet;

    use super::*;

    const TTL: Duration = Duration::from_secs(180);
    const SECOND: Duration = Duration::from_secs(1);

    /// `ListAccounts` with AWS's quota: 8 calls a second, in bursts of up to 12.
    struct Aws {
        accounts: Range<usize>,
        is_denied: bool,
        tokens: f64,
        refilled_at: Instant,
        calls: usize,
        throttled: usize,
    }

    impl Aws {
        fn page(&mut self, token: Option<String>) -> Result<Page, Failure> {
            self.calls += 1;
            self.tokens = (self.tokens + self.refilled_at.elapsed().as_secs_f64() * 8.0).min(12.0);
            self.refilled_at = Instant::now();
            if self.is_denied {
                return Err("AccessDeniedException".into());
            }
            if self.tokens < 1.0 {
                self.throttled += 1;
                return Err(Failure::throttled("TooManyRequestsException".into(), None));
            }
            self.tokens -= 1.0;
            let first = token.map_or(self.accounts.start, |token| token.parse().unwrap());
            let end = self.accounts.end.min(first + 20);
            Ok(Page {
                accounts: (first..end).map(|id| id.to_string()).collect(),
                next: (end < self.accounts.end).then(|| end.to_string()),
            })
        }
    }

    fn start(
        nodes: usize,
        accounts: usize,
    ) -> (Arc<Mutex<Aws>>, Vec<Arc<AccountList>>, JoinSet<()>) {
        let aws = Arc::new(Mutex::new(Aws {
            accounts: 0..accounts,
            is_denied: false,
            tokens: 12.0,
            refilled_at: Instant::now(),
            calls: 0,
            throttled: 0,
        }));
        let lists: Vec<_> = (0..nodes)
            .map(|_| Arc::new(AccountList::new(TTL)))
            .collect();
        let mut tasks = JoinSet::new();
        for list in &lists {
            let (aws, list) = (Arc::clone(&aws), Arc::clone(list));
            let page = move |token| std::future::ready(aws.lock().unwrap().page(token));
            tasks.spawn(async move { list.keep_current(page).await });
        }
        (aws, lists, tasks)
    }

    #[tokio::test(start_paused = true)]
    async fn keep_current_three_nodes_stay_below_the_quota_and_no_account_expires() {
        let (aws, lists, _tasks) = start(3, 1_000);
        assert_eq!(lists[0].contains("0").await, Some(Ok(true)));
        assert_eq!(lists[0].contains("999").await, None);
        sleep(17 * SECOND).await;
        for _ in 0..600 {
            let asked_at = Instant::now();
            for (list, account) in lists.iter().zip(["0", "500", "999"]) {
                assert_eq!(list.contains(account).await, Some(Ok(true)));
            }
            assert_eq!(asked_at.elapsed(), Duration::ZERO);
            sleep(SECOND).await;
        }
        let aws = aws.lock().unwrap();
        // Seven listings of 50 pages in 620 s.
        assert_eq!((aws.calls, aws.throttled), (3 * 7 * 50, 0));
    }

    #[tokio::test(start_paused = true)]
    async fn keep_current_throttled_nodes_all_reach_the_last_page() {
        let (aws, lists, _tasks) = start(7, 10_000);
        let began = Instant::now();
        for list in &lists {
            while list.contains("9999").await != Some(Ok(true)) {
                assert!(began.elapsed() < 3_600 * SECOND);
            }
        }
        assert!(aws.lock().unwrap().throttled > 0);
    }

    #[tokio::test(start_paused = true)]
    async fn contains_unknown_account_lists_again_at_most_once_a_minute() {
        let (aws, lists, _tasks) = start(1, 2);
        assert_eq!(lists[0].contains("2").await, Some(Ok(false)));
        aws.lock().unwrap().accounts = 1..3;
        sleep(REFUSAL_PERIOD - SECOND).await;
        assert_eq!(lists[0].contains("2").await, Some(Ok(false)));
        assert_eq!(aws.lock().unwrap().calls, 1);
        sleep(SECOND).await;
        assert_eq!(lists[0].contains("2").await, Some(Ok(true)));
        assert_eq!(lists[0].contains("0").await, Some(Ok(false)));
    }

    #[tokio::test(start_paused = true)]
    async fn contains_while_listing_fails_accepts_only_until_the_ttl() {
        let (aws, lists, _tasks) = start(1, 1);
        assert_eq!(lists[0].contains("0").await, Some(Ok(true)));
        aws.lock().unwrap().is_denied = true;
        sleep(TTL - SECOND).await;
        assert_eq!(lists[0].contains("0").await, Some(Ok(true)));
        sleep(SECOND).await;
        let denied = Some(Err("AccessDeniedException".into()));
        assert_eq!(lists[0].contains("0").await, denied);
        aws.lock().unwrap().is_denied = false;
        sleep(RETRY_PAUSE_MAX + 2 * SECOND).await;
        assert_eq!(lists[0].contains("0").await, Some(Ok(true)));
    }
}
