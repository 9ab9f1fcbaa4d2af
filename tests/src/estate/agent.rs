//! A simulated agent. It keeps nothing per workload: ids of entries are calculated, keys come from
//! a small pool, and of its SVIDs it remembers only the first expiry.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::ops::Range;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use chancery_api::spire::api::server::entry::v1::BatchCreateEntryRequest;
use chancery_api::spire::api::server::entry::v1::entry_client::EntryClient;
use chancery_api::spire::api::types::{Entry, EntryMask, Selector, Spiffeid, X509svid};
use chancery_base::environment;
use chancery_client::{credentials, wire};
use chancery_identity::x509_svid::{Purpose, VerifyError, verify_chain};
use chancery_load::fault::{Fault, Kind};
use chancery_load::fleet::{AgentConnection, Batch, Fleet};
use chancery_load::measure::Sample;
use chancery_load::scenario::Api;
use rustls::pki_types::CertificateDer;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tonic::{Code, Status};

use super::Size;
use super::follow::Follower;
use super::phases::{ISSUANCE, REPLACEMENT, Tally};
use super::root::Rotation;

/// Entries or SVIDs of one call, as with `chancery-agent`.
pub(super) const BATCH: usize = 500;
/// Time limit of a call.
pub(super) const TIMEOUT: Duration = Duration::from_secs(60);

/// What the agents of a department share.
pub(super) struct Department {
    pub(super) number: usize,
    pub(super) size: Size,
    pub(super) fleet: Fleet,
    /// A permit for each call in progress.
    pub(super) calls: Semaphore,
}

pub(super) struct Agent {
    department: Arc<Department>,
    /// In the whole estate.
    number: usize,
    connection: Arc<AgentConnection>,
    tally: Arc<Tally>,
    follower: Arc<Follower>,
    /// The task of the follower; it ends with the agent.
    following: Mutex<JoinSet<()>>,
    /// Unix second at which the first SVID of a workload expires.
    expires_at: AtomicI64,
}

impl Agent {
    /// The agent at this position in its department.
    pub(super) fn new(department: &Arc<Department>, at: usize, tally: &Arc<Tally>) -> Self {
        let connection = &department.fleet.connections[at];
        Self {
            department: Arc::clone(department),
            number: department.number * department.size.agents_each + at,
            connection: Arc::clone(connection),
            tally: Arc::clone(tally),
            follower: Arc::new(Follower::new(Arc::clone(connection))),
            following: Mutex::default(),
            expires_at: AtomicI64::new(i64::MAX),
        }
    }

    /// Unix second at which the first of its SVIDs expires, its own included.
    pub(super) fn expires_at(&self) -> i64 {
        self.expires_at
            .load(Relaxed)
            .min(self.connection.svid().expires_at)
    }

    /// Creates the entries of its workloads.
    pub(super) async fn register(self: Arc<Self>) -> anyhow::Result<()> {
        for workloads in self.batches() {
            self.retry(|| self.create_entries(workloads.clone()))
                .await?;
            self.tally.advance(workloads.len());
        }
        Ok(())
    }

    /// Receives its entries, and follows changes from then on.
    pub(super) async fn follow(self: Arc<Self>) -> anyhow::Result<()> {
        let received = self.retry(|| self.follower.synchronize()).await?;
        let expected = self.department.size.workloads_each;
        ensure!(
            received == expected,
            "an agent received {received} of its {expected} entries"
        );
        let (follower, tally) = (Arc::clone(&self.follower), Arc::clone(&self.tally));
        let mut following = self
            .following
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        following.spawn(async move { follower.run(&tally).await });
        self.tally.advance(received);
        Ok(())
    }

    /// Requests an SVID for each workload.
    pub(super) async fn issue(self: Arc<Self>) -> anyhow::Result<()> {
        self.sign_all(ISSUANCE, &self.roots(|_| true)).await
    }

    /// Waits until its trust bundle has the new root.
    pub(super) async fn wait_for_root(
        self: Arc<Self>,
        rotation: Arc<Rotation>,
    ) -> anyhow::Result<()> {
        let mut views = self.follower.view.subscribe();
        views
            .wait_for(|view| view.roots.iter().any(|(id, _)| *id == rotation.new))
            .await?;
        self.tally.advance(1);
        Ok(())
    }

    /// Waits for the taint and for a random time in its renewal window. Then it replaces its own SVID
    /// and those of its workloads.
    pub(super) async fn replace(self: Arc<Self>, rotation: Arc<Rotation>) -> anyhow::Result<()> {
        let mut views = self.follower.view.subscribe();
        let window = loop {
            let renewals = views.borrow_and_update().renewals.clone();
            match renewals
                .into_iter()
                .find(|window| window.authority_id == rotation.old)
            {
                Some(window) => break window,
                None => views.changed().await?,
            }
        };
        let within = (window.not_after - window.not_before) as f64 * environment::fraction();
        let wait = (window.not_before - environment::now()) as f64 + within;
        tokio::time::sleep(Duration::from_secs_f64(wait.max(0.0))).await;

        let old_expiry = self.expires_at();
        self.retry(|| self.renew_own(&rotation.new)).await?;
        self.follower.reopen.notify_one();
        self.sign_all(REPLACEMENT, &self.roots(|id| id == rotation.new))
            .await?;
        self.tally
            .lifetime_left
            .fetch_min(old_expiry - environment::now(), Relaxed);
        Ok(())
    }

    /// Requests SVIDs that lead to one of `roots`, and records the calls in `stream`.
    async fn sign_all(&self, stream: usize, roots: &[Vec<u8>]) -> anyhow::Result<()> {
        let mut first_expiry = i64::MAX;
        for workloads in self.batches() {
            let expiry = self
                .retry(|| self.sign(stream, workloads.clone(), roots))
                .await?;
            first_expiry = first_expiry.min(expiry);
            self.tally.advance(workloads.len());
        }
        self.expires_at.store(first_expiry, Relaxed);
        Ok(())
    }

    /// Returns the first expiry of the SVIDs.
    async fn sign(
        &self,
        stream: usize,
        workloads: Range<usize>,
        roots: &[Vec<u8>],
    ) -> Result<i64, Status> {
        let ids: Vec<_> = workloads.clone().map(|at| self.entry_id(at)).collect();
        let batch = Batch::new(Api::Chancery, &self.department.fleet.requests, ids.iter())?;
        let began = self.tally.clock.elapsed();
        let ask = |channel| batch.send(channel, TIMEOUT);
        let svids = self.connection.call(None, ask).await.1;
        let sample = Sample {
            stream,
            node: self.department.number,
            agent: self.number,
            due: began,
            began,
            ended: self.tally.clock.elapsed(),
        };
        self.tally.recorder.record(sample, svids.as_ref().map(drop));
        let svids = svids?;
        self.verify(workloads.start, &svids, roots)?;
        Ok(svids
            .iter()
            .map(|svid| svid.expires_at)
            .fold(i64::MAX, i64::min))
    }

    /// Verifies one SVID at random, and checks that all have its CA certificates.
    fn verify(
        &self,
        first_workload: usize,
        svids: &[X509svid],
        roots: &[Vec<u8>],
    ) -> Result<(), Status> {
        let at = (environment::fraction() * svids.len() as f64) as usize % svids.len();
        let sample = &svids[at];
        let chain = sample
            .cert_chain
            .iter()
            .map(|der| CertificateDer::from(&der[..]));
        let (trust_domain, now) = (
            self.department.fleet.target.trust_domain(),
            environment::now(),
        );
        let verified = verify_chain(
            &chain.collect::<Vec<_>>(),
            trust_domain,
            roots,
            Purpose::Either,
            now,
        );
        let has_one_ca = svids
            .iter()
            .all(|svid| svid.cert_chain.get(1..) == sample.cert_chain.get(1..));
        let expected = (self.path(first_workload + at), sample.expires_at);
        match verified {
            Ok(facts) if (facts.id.path().to_owned(), facts.not_after) != expected => {
                Err(Status::data_loss(format!(
                    "the SVID for {} has another ID or expiry",
                    expected.0
                )))
            }
            Ok(_) if has_one_ca => Ok(()),
            Ok(_) | Err(VerifyError::UnknownIssuer(_)) => {
                self.tally
                    .signed_again
                    .fetch_add(svids.len() as u64, Relaxed);
                Err(old_authority())
            }
            Err(error) => Err(Status::data_loss(format!("an SVID is invalid: {error}"))),
        }
    }

    async fn renew_own(&self, root: &str) -> Result<(), Status> {
        let key = credentials::generate().map_err(|e| Status::internal(e.to_string()))?;
        self.connection.renew(key, None, TIMEOUT).await?;
        match self.connection.svid().authority_id().as_deref() == Some(root) {
            true => Ok(()),
            false => Err(old_authority()),
        }
    }

    async fn create_entries(&self, workloads: Range<usize>) -> Result<(), Status> {
        let parent = self.connection.id();
        let entries = workloads.map(|at| Entry {
            id: self.entry_id(at),
            spiffe_id: Some(Spiffeid {
                trust_domain: parent.trust_domain.clone(),
                path: self.path(at),
            }),
            parent_id: Some(parent.clone()),
            selectors: vec![Selector {
                r#type: "unix".into(),
                value: format!("uid:{}", 1000 + at),
            }],
            ..Entry::default()
        });
        let request = BatchCreateEntryRequest {
            entries: entries.collect(),
            output_mask: Some(EntryMask::default()),
        };
        let mut client = EntryClient::new(self.department.fleet.target.admin(0).channel.clone());
        let created = client
            .batch_create_entry(wire::request(request, TIMEOUT))
            .await?;
        let results = created.into_inner().results.into_iter();
        let mut statuses = results.map(|result| Fault::item(result.status.as_ref()));
        // An earlier try may have succeeded after its response was lost.
        let refused =
            statuses.find(|status| !matches!(status.code(), Code::Ok | Code::AlreadyExists));
        refused.map_or(Ok(()), Err)
    }

    /// Calls with a permit of the department, and again while the error is temporary.
    async fn retry<T, F>(&self, call: impl Fn() -> F) -> anyhow::Result<T>
    where
        F: Future<Output = Result<T, Status>>,
    {
        loop {
            let permit = self.department.calls.acquire().await?;
            // Boxed, so that the many agents that wait for a permit are small.
            let result = tokio::time::timeout(TIMEOUT * 2, Box::pin(call())).await;
            drop(permit);
            let status = match result {
                Ok(Ok(value)) => return Ok(value),
                Ok(Err(status)) => status,
                Err(_) => Status::deadline_exceeded("the server did not answer in time"),
            };
            let is_temporary = matches!(Fault::of(&status).kind, Kind::Unreachable | Kind::Limited)
                || matches!(
                    status.code(),
                    Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled
                );
            if !is_temporary {
                return Err(status).context(super::name(self.department.number));
            }
            self.tally.note_error(&status);
            pause().await;
        }
    }

    fn batches(&self) -> impl Iterator<Item = Range<usize>> + use<> {
        let count = self.department.size.workloads_each;
        (0..count)
            .step_by(BATCH)
            .map(move |first| first..count.min(first + BATCH))
    }

    fn roots(&self, is_wanted: impl Fn(&str) -> bool) -> Vec<Vec<u8>> {
        let view = self.follower.view.borrow();
        let wanted = view.roots.iter().filter(|(id, _)| is_wanted(id));
        wanted.map(|(_, der)| der.clone()).collect()
    }

    fn path(&self, workload: usize) -> String {
        let department = super::name(self.department.number);
        format!("/{department}/host-{}/workload-{workload}", self.number)
    }

    /// A UUID that is as scattered as those that servers generate. Its end makes it unique.
    fn entry_id(&self, workload: usize) -> String {
        let mut hasher = DefaultHasher::new();
        (self.number, workload).hash(&mut hasher);
        let hash = hasher.finish();
        let (first, second, third) = (hash >> 32, (hash >> 16) & 0xffff, hash & 0xfff);
        format!(
            "{first:08x}-{second:04x}-4{third:03x}-8000-{:06x}{workload:06x}",
            self.number
        )
    }
}

/// The pause before a call is tried again.
pub(super) async fn pause() {
    tokio::time::sleep(Duration::from_secs_f64(0.2 + environment::fraction())).await;
}

/// A department replaces its CA certificate a moment after its agents learn of the taint.
fn old_authority() -> Status {
    Status::unavailable("the department still signs under the tainted root")
}
