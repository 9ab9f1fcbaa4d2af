//! Sends requests within limits, and repeats those that failed for a passing reason.

use std::sync::Arc;
use std::time::Duration;

use chancery_base::backoff::Backoff;
use chancery_base::environment;
use rustls::ClientConfig;
use tokio::sync::{OnceCell, Semaphore};
use tokio::time::{Instant, sleep, timeout_at};
use url::Url;

use crate::addresses::{Attempt, FailedAddresses};
use crate::throttle::{Holds, Throttled};
use crate::{Error, ErrorKind, Proxy, Request, Response, Roots, Route, Tls, exchange};

/// As in Go.
const REDIRECTS_MAX: usize = 10;
/// The longest pause before the first retry. It doubles with each further one.
const FIRST_PAUSE: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(16);

/// An HTTP client. Its clones share the limit of concurrent requests, the times until which servers
/// have asked for no requests, and the addresses that have failed.
#[derive(Debug, Clone)]
pub struct Client(Arc<Shared>);

/// The settings of a [`Client`].
#[derive(Debug, Clone)]
#[must_use]
pub struct Builder {
    tls: Option<Arc<ClientConfig>>,
    route: Option<Route>,
    time_limit: Duration,
    bytes_max: usize,
    attempts: u32,
    concurrent_max: usize,
}

#[derive(Debug)]
struct Shared {
    tls: OnceCell<Arc<ClientConfig>>,
    route: Arc<Route>,
    time_limit: Duration,
    bytes_max: usize,
    attempts: u32,
    permits: Arc<Semaphore>,
    holds: Arc<Holds>,
    failed: Arc<FailedAddresses>,
}

impl Builder {
    /// Which servers are trusted; see [`Tls`]. Default: those with a certificate from the system's
    /// roots, which are read at the first `https` request.
    pub fn tls(mut self, config: Arc<ClientConfig>) -> Self {
        self.tls = Some(config);
        self
    }

    /// How servers are reached. Default: as the proxy variables say.
    pub fn route(mut self, route: Route) -> Self {
        self.route = Some(route);
        self
    }

    /// Time limit of a request, with its wait for a permit, retries and redirects. Default: 10 s.
    pub fn time_limit(mut self, limit: Duration) -> Self {
        self.time_limit = limit;
        self
    }

    /// Largest body of a response. Default: 1 MiB.
    pub fn bytes_max(mut self, bytes: usize) -> Self {
        self.bytes_max = bytes;
        self
    }

    /// How often a request is sent at most. Default: 3.
    pub fn attempts(mut self, attempts: u32) -> Self {
        self.attempts = attempts;
        self
    }

    /// Most requests in flight; others wait. Default: 32.
    pub fn concurrent_max(mut self, requests: usize) -> Self {
        self.concurrent_max = requests;
        self
    }

    /// Creates the client. Reads no file, and does not connect.
    pub fn build(self) -> Client {
        let of_environment = || Route::Proxy(Proxy::of_environment());
        Client(Arc::new(Shared {
            tls: OnceCell::new_with(self.tls),
            route: Arc::new(self.route.unwrap_or_else(of_environment)),
            time_limit: self.time_limit,
            bytes_max: self.bytes_max,
            attempts: self.attempts,
            permits: Arc::new(Semaphore::new(self.concurrent_max)),
            holds: Arc::default(),
            failed: Arc::default(),
        }))
    }
}

impl Client {
    /// The default settings.
    pub fn builder() -> Builder {
        Builder {
            tls: None,
            route: None,
            time_limit: Duration::from_secs(10),
            bytes_max: 1 << 20,
            attempts: 3,
            concurrent_max: 32,
        }
    }

    /// A clone with another TLS configuration, for callers that read certificates again before
    /// each request.
    #[must_use]
    pub fn with_tls(&self, config: Arc<ClientConfig>) -> Self {
        Self(Arc::new(Shared {
            tls: OnceCell::new_with(Some(config)),
            route: Arc::clone(&self.0.route),
            permits: Arc::clone(&self.0.permits),
            holds: Arc::clone(&self.0.holds),
            failed: Arc::clone(&self.0.failed),
            ..*self.0
        }))
    }

    /// Sends a request, and returns the last response, whatever its status, unless the server
    /// throttles.
    ///
    /// After a `Retry-After`, the client sends nothing to that server until the time has passed. A
    /// request waits for that if it needs at most half of its remaining time, and otherwise fails
    /// at once with [`ErrorKind::Throttled`].
    ///
    /// # Errors
    /// [`ErrorKind`].
    pub async fn send(&self, mut request: Request) -> Result<Response, Error> {
        let limit = request.time_limit.unwrap_or(self.0.time_limit);
        let deadline = Instant::now() + limit;
        for _ in 0..=REDIRECTS_MAX {
            let failed = |kind| self.error(&request.url, kind);
            let response = timeout_at(deadline, self.repeat(&request, deadline)).await;
            let response = response.unwrap_or(Err(ErrorKind::Timeout(limit)));
            let response = response.map_err(failed)?;
            let next = request.redirected(&response);
            match next.map_err(|why| failed(ErrorKind::Redirect(why)))? {
                Some(next) => request = next,
                None => return Ok(response),
            }
        }
        Err(self.error(&request.url, ErrorKind::Redirect("more than 10 times")))
    }

    async fn repeat(&self, request: &Request, deadline: Instant) -> Result<Response, ErrorKind> {
        let mut attempts = 0;
        let mut backoff = Backoff::new(FIRST_PAUSE, PAUSE_MAX);
        loop {
            let outcome = self.attempt(request, deadline).await;
            attempts += 1;
            let asked = outcome.as_ref().err().and_then(ErrorKind::retry_after);
            let pause = backoff
                .next(0.5 + environment::fraction() / 2.0)
                .max(asked.unwrap_or_default());
            let can_retry = attempts < self.0.attempts && can_wait(pause, deadline);
            if !can_retry || !is_worth_retrying(request, &outcome) {
                return outcome;
            }
            let outcome = outcome.map(|response| response.status());
            let outcome = outcome.map_err(|kind| kind.to_string());
            tracing::debug!(?request, ?outcome, ?pause, "repeating an HTTP request");
            sleep(pause).await;
        }
    }

    async fn attempt(&self, request: &Request, deadline: Instant) -> Result<Response, ErrorKind> {
        let Shared { route, holds, .. } = &*self.0;
        let tls = match request.url.scheme() {
            "https" => Some(self.tls().await?),
            "http" => None,
            _ => {
                let why = "the URL must begin with https:// or http://";
                return Err(ErrorKind::Unusable(why.to_owned()));
            }
        };
        // The server may begin to throttle while this request waits for a permit.
        let _permit = loop {
            let permit = self.0.permits.acquire().await;
            match holds.remaining(request) {
                None => break permit,
                Some((pause, _)) if can_wait(pause, deadline) => {
                    drop(permit);
                    sleep(pause).await;
                }
                Some((_, throttled)) => return Err(ErrorKind::Throttled(throttled)),
            }
        };
        let attempt = Attempt::begin(&self.0.failed);
        let response = exchange::send(request, route, &attempt, tls, self.0.bytes_max).await?;
        attempt.end(response.status().is_server_error());
        match Throttled::of(request, &response) {
            Some(throttled) => {
                holds.insert(request, &throttled);
                Err(ErrorKind::Throttled(throttled))
            }
            None => Ok(response),
        }
    }

    async fn tls(&self) -> Result<Arc<ClientConfig>, ErrorKind> {
        let config = self.0.tls.get_or_try_init(|| async {
            let read = tokio::task::spawn_blocking(|| Tls::trusting(Roots::system()?).build());
            read.await.unwrap_or_else(|error| Err(error.to_string()))
        });
        config.await.cloned().map_err(ErrorKind::Unusable)
    }

    fn error(&self, url: &Url, kind: ErrorKind) -> Error {
        let server = match &*self.0.route {
            Route::Unix(path) => path.display().to_string(),
            _ => url.origin().ascii_serialization(),
        };
        Error { server, kind }
    }
}

/// Whether enough time is left for a request after `pause`.
fn can_wait(pause: Duration, deadline: Instant) -> bool {
    pause <= deadline.saturating_duration_since(Instant::now()) / 2
}

fn is_worth_retrying(request: &Request, outcome: &Result<Response, ErrorKind>) -> bool {
    match outcome {
        // Nothing was sent.
        Err(ErrorKind::Connect(_)) => true,
        Ok(response) if (request.is_transient)(response) => true,
        _ if !request.is_repeatable => false,
        Ok(response) => matches!(response.status().as_u16(), 408 | 500 | 502..=504),
        Err(kind) => matches!(kind, ErrorKind::Incomplete(_) | ErrorKind::Throttled(_)),
    }
}
