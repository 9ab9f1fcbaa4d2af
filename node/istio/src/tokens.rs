//! Finds the pod of a token.
//!
//! Every pod can reach the port, and only the API server knows whether a token is valid. So each source has a few of
//! the slots for these calls, and a small rate of refused tokens. Attestation has slots of its own.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::num::NonZeroU32;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use aws_lc_rs::digest::{SHA256, digest};
use chancery_base::environment::Clock;
use chancery_base::lock;
use chancery_base::token_bucket::Buckets;
use chancery_conditions::catalogue::server::ISTIO_FAILING;
use chancery_kubernetes::pod::{AnyObject, Pod};
use chancery_kubernetes::token::ReviewError;
use chancery_kubernetes::{ApiServer, Error, Resource};
use tokio::sync::Semaphore;
use tonic::{Code, Status};

use crate::ClusterSettings;

/// Reviews at a time, of all sources and of one.
const REVIEWS_MAX: usize = 32;
const REVIEWS_OF_SOURCE_MAX: usize = 4;
/// Refused tokens of one source: a second, and at once.
const REFUSALS: (u32, u32) = (5, 20);
/// Longer than the refusals of all concurrent reviews of a source take to expire.
const OVERDRAWN_MAX: Duration = Duration::from_secs(2);
/// Requests of one pod.
const REQUESTS: (u32, u32) = (5, 20);
/// A node proxy asks for the identities of all pods on its node when it starts.
const REQUESTS_OF_NODE_PROXY: (u32, u32) = (100, 500);
/// A token stays accepted for this long after its review, as in the API server's own cache.
const CACHED_FOR: Duration = Duration::from_secs(10);
const CACHED_MAX: usize = 4_096;
/// Time for which a failed call to the API server is a condition.
const REPORTED_FOR: Duration = Duration::from_secs(15);

/// The pod of a valid token.
#[derive(Debug, Default)]
pub(crate) struct Caller {
    pub(crate) namespace: String,
    pub(crate) name: String,
    pub(crate) uid: String,
    pub(crate) service_account: String,
    pub(crate) node_name: String,
    /// The UID of its node, only if its service account is in `node_proxies`.
    pub(crate) proxied_node_uid: Option<String>,
}

/// Verifies the tokens of one Kubernetes cluster.
pub(crate) struct Tokens {
    settings: ClusterSettings,
    api: ApiServer,
    clock: Arc<dyn Clock>,
    slots: Semaphore,
    slots_by_source: Mutex<BTreeMap<IpAddr, Weak<Semaphore>>>,
    refusals: Mutex<Buckets<IpAddr>>,
    /// By the UID of the pod.
    requests: Mutex<Buckets<String>>,
    requests_of_node_proxies: Mutex<Buckets<String>>,
    /// By the SHA-256 of the token.
    accepted: Mutex<BTreeMap<Vec<u8>, Accepted>>,
}

struct Accepted {
    /// Boot time.
    until: Duration,
    caller: Arc<Caller>,
}

/// A review that counts as refused unless it ends otherwise, so that a caller gains nothing by cancelling it.
struct Attempt<'a> {
    tokens: &'a Tokens,
    source: IpAddr,
    is_refused: bool,
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        if self.is_refused {
            let now = self.tokens.clock.boottime();
            // The source's concurrent reviews may overdraw its bucket.
            let _ = lock(&self.tokens.refusals).take(self.source, 1, now, OVERDRAWN_MAX);
        }
    }
}

impl Tokens {
    pub(crate) fn new(settings: ClusterSettings, api: ApiServer, clock: Arc<dyn Clock>) -> Self {
        Self {
            settings,
            api,
            clock,
            slots: Semaphore::new(REVIEWS_MAX),
            slots_by_source: Mutex::default(),
            refusals: buckets(REFUSALS),
            requests: buckets(REQUESTS),
            requests_of_node_proxies: buckets(REQUESTS_OF_NODE_PROXY),
            accepted: Mutex::default(),
        }
    }

    /// The pod of a token that was sent from `source`.
    pub(crate) async fn verify(&self, token: &str, source: IpAddr) -> Result<Arc<Caller>, Status> {
        let key = digest(&SHA256, token.as_bytes()).as_ref().to_vec();
        if let Some(caller) = self.cached(&key) {
            return Ok(caller);
        }
        // First the queue of its source, so that one source cannot fill the queue of all.
        let of_source = self.slots_of(source);
        let _of_source = of_source.acquire().await;
        if let Some(caller) = self.cached(&key) {
            return Ok(caller);
        }
        self.check_refusals(source)?;
        let _slot = self.slots.acquire().await;
        let until = self.clock.boottime() + CACHED_FOR;
        let mut attempt = Attempt {
            tokens: self,
            source,
            is_refused: true,
        };
        let reviewed = self.review(token).await;
        attempt.is_refused =
            matches!(&reviewed, Err(status) if status.code() == Code::Unauthenticated);
        drop(attempt);
        let caller = Arc::new(reviewed?);
        self.remember(key, until, &caller);
        Ok(caller)
    }

    /// Counts a request of an authenticated pod.
    pub(crate) fn admit(&self, caller: &Caller) -> Result<(), Status> {
        let (buckets, (rate, _)) = match caller.proxied_node_uid {
            Some(_) => (&self.requests_of_node_proxies, REQUESTS_OF_NODE_PROXY),
            None => (&self.requests, REQUESTS),
        };
        match lock(buckets).try_take(caller.uid.clone(), self.clock.boottime()) {
            true => Ok(()),
            false => Err(Status::resource_exhausted(format!(
                "this pod sends more than {rate} requests a second; try again"
            ))),
        }
    }

    /// Checks that the source may have one more token refused. It counts nothing.
    fn check_refusals(&self, source: IpAddr) -> Result<(), Status> {
        let mut refusals = lock(&self.refusals);
        let taken = refusals.take(source, 1, self.clock.boottime(), Duration::ZERO);
        refusals.give_back(taken.map_err(|_| {
            Status::resource_exhausted("too many tokens from this address were refused; try again")
        })?);
        Ok(())
    }

    async fn review(&self, token: &str) -> Result<Caller, Status> {
        let audiences = std::slice::from_ref(&self.settings.audience);
        let user = match self.api.review(token, audiences).await {
            Ok(user) => user,
            Err(ReviewError::Call(error)) => return Err(self.unavailable(&error)),
            Err(error) => return Err(refused(error)),
        };
        let (Some((namespace, account)), Some(name), Some(uid)) =
            (user.service_account(), user.pod_name(), user.pod_uid())
        else {
            return Err(refused(
                "it is not bound to a pod; use a token from a projected volume",
            ));
        };
        let pod: Pod = self.get(Resource::PODS, Some(namespace), name).await?;
        if pod.metadata.uid != uid || pod.spec.service_account_name != account {
            return Err(refused("its pod was replaced"));
        }
        if matches!(pod.status.phase.as_str(), "Succeeded" | "Failed") {
            return Err(refused("its pod has terminated"));
        }
        let node_name = pod.spec.node_name;
        let qualified = format!("{namespace}:{account}");
        // The token's own claim is outdated after the node has registered again.
        let proxied_node_uid = match self.settings.node_proxies.contains(&qualified) {
            true => {
                let node: AnyObject = self.get(Resource::NODES, None, &node_name).await?;
                Some(node.metadata.uid)
            }
            false => None,
        };
        Ok(Caller {
            namespace: namespace.to_owned(),
            name: name.to_owned(),
            uid: uid.to_owned(),
            service_account: account.to_owned(),
            node_name,
            proxied_node_uid,
        })
    }

    async fn get<T: serde::de::DeserializeOwned>(
        &self,
        resource: Resource,
        namespace: Option<&str>,
        name: &str,
    ) -> Result<T, Status> {
        let missing = || refused(format!("{}/{name} does not exist", resource.plural));
        let path = resource.object(namespace, name).map_err(|_| missing())?;
        match self.api.get(&path).await {
            Ok(object) => Ok(object),
            Err(error) if error.is_not_found() => Err(missing()),
            Err(error) => Err(self.unavailable(&error)),
        }
    }

    /// The cause may name internal hosts, so only the condition has it.
    fn unavailable(&self, error: &Error) -> Status {
        let name = &self.settings.name;
        let cause = format!("the tokens of the proxies in {name} cannot be verified: {error}");
        ISTIO_FAILING.note_for(REPORTED_FOR, &format!("tokens of {name}"), cause);
        Status::unavailable("this server cannot verify tokens now; see its condition istio_failing")
    }

    fn slots_of(&self, source: IpAddr) -> Arc<Semaphore> {
        let mut all = lock(&self.slots_by_source);
        if let Some(slots) = all.get(&source).and_then(Weak::upgrade) {
            return slots;
        }
        all.retain(|_, slots| slots.strong_count() > 0);
        let slots = Arc::new(Semaphore::new(REVIEWS_OF_SOURCE_MAX));
        all.insert(source, Arc::downgrade(&slots));
        slots
    }

    fn cached(&self, key: &[u8]) -> Option<Arc<Caller>> {
        let now = self.clock.boottime();
        let accepted = lock(&self.accepted);
        let found = accepted.get(key).filter(|found| now < found.until)?;
        Some(Arc::clone(&found.caller))
    }

    fn remember(&self, key: Vec<u8>, until: Duration, caller: &Arc<Caller>) {
        let now = self.clock.boottime();
        let mut accepted = lock(&self.accepted);
        if accepted.len() >= CACHED_MAX {
            accepted.retain(|_, found| now < found.until);
        }
        if accepted.len() < CACHED_MAX {
            let caller = Arc::clone(caller);
            accepted.insert(key, Accepted { until, caller });
        }
    }
}

fn buckets<S: Ord + Clone>((per_second, burst): (u32, u32)) -> Mutex<Buckets<S>> {
    let rate = NonZeroU32::new(per_second).unwrap_or(NonZeroU32::MIN);
    Mutex::new(Buckets::new(rate, burst))
}

fn refused(why: impl std::fmt::Display) -> Status {
    Status::unauthenticated(format!("the token is refused: {why}"))
}
