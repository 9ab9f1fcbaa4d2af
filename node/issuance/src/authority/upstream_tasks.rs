//! Gets authorities' certificates from the upstream CA, in background tasks.
//!
//! A certificate is recorded only if an SVID from the new authority leads to a root that the
//! upstream has not tainted and that this cluster's trust bundle has. No other step waits for an
//! unavailable upstream: there is one task per slot, with growing pauses after failures.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use chancery_base::backoff::Backoff;
use chancery_cluster::ProposeError;
use chancery_cluster::state_handle::StateHandle;
use chancery_hsm::{KeyRef, Signer};
use chancery_identity::bundle::{Bundle, JwtAuthority};
use chancery_identity::id::{SpiffeId, TrustDomain};
use chancery_identity::key::PublicKey;
use chancery_identity::pki::{ChainLimits, defect};
use chancery_identity::x509_svid::{Profile, Purpose, VerifyError, read_validity, verify_chain};
use chancery_raft_store::command::{Command, SyncUpstream};
use chancery_raft_store::model::Authority;
use chancery_raft_store::model::AuthorityKind;
use chancery_raft_store::{Directory, Refusal};
use rustls_pki_types::CertificateDer;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::plan::Step;
use super::upstream_sync::sync_command;
use crate::composer::Composers;
use crate::issue::{
    CertificateRequest, Draw, IssueError, Prepared, RequestDraft, Subject, X509Authority,
    prepare_certificate, prepare_request,
};
use crate::upstream::{Minted, Upstream, UpstreamError};

/// Pauses after a failed task.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(10));
/// After this many failures the upstream counts as unavailable from this node.
const AWAY_AFTER: u32 = 4;
/// How often the changes of the upstream's bundle are proposed before the whole bundle is.
const CHANGES_TRIED_MAX: usize = 3;
/// How long a parent that signs below a stolen root is not asked again, unless its bundle changes. It limits the
/// number of valid CA certificates, and counts those that this cluster discards.
const STOLEN_ROOT_PAUSE: Duration = Duration::from_secs(15 * 60);

/// The upstream CA and this node's tasks for it. Cheap to clone.
#[derive(Clone)]
pub struct UpstreamTasks {
    upstream: Arc<dyn Upstream>,
    tasks: Arc<Mutex<BTreeMap<String, Task>>>,
    /// Why the trust bundle is not followed, until the upstream sends it again.
    lost: Arc<Mutex<Option<String>>>,
    done: Arc<Notify>,
    /// The newest version of the upstream's bundle that this cluster's running hosts have.
    confirmed_bundle: Arc<AtomicU64>,
    /// The version of the parent's bundle at which it last signed below a stolen root, and when.
    signed_below_stolen: Arc<Mutex<Option<(u64, Instant)>>>,
}

/// A step for one slot that calls the upstream.
#[derive(Default)]
struct Task {
    running: bool,
    /// The date of the plan that last started it, in Unix seconds.
    planned_at: i64,
    failed: Option<Failed>,
}

struct Failed {
    /// Epoch of the authority that the step was for.
    epoch: u64,
    is_of_announcement: bool,
    count: u32,
    again_at: Instant,
    why: String,
}

/// Why there is no certificate for a new authority.
#[derive(Debug, thiserror::Error)]
pub(super) enum UpstreamTaskError {
    #[error(transparent)]
    Upstream(#[from] UpstreamError),
    #[error(
        "the certificate request could not be created, or the upstream's certificate cannot be used"
    )]
    Issue(#[from] IssueError),
    #[error("the upstream certified a different key")]
    OtherKey,
    #[error("the upstream's certificate does not lead to a root of its bundle")]
    Chain(#[source] VerifyError),
    #[error("{0}")]
    Defect(String),
    #[error("the upstream still signs under a root that it has tainted")]
    Tainted,
    #[error(
        "the parent signs below a root that it has reported as stolen, probably since a restore; run `chancery rotate -compromised` in the topmost cluster"
    )]
    Stolen,
    #[error("the upstream's bundle was not recorded")]
    Write(#[from] ProposeError),
    #[error("the upstream's bundle was not recorded: {0:?}")]
    Refused(Refusal),
}

impl UpstreamTaskError {
    fn is_invalid_certificate(&self) -> bool {
        matches!(
            self,
            Self::OtherKey
                | Self::Chain(_)
                | Self::Defect(_)
                | Self::Issue(IssueError::Authority(_))
        )
    }
}

/// A usable certificate for a new authority.
pub(super) struct Certified {
    /// Id of the new authority.
    pub(super) id: String,
    /// The authority's certificate.
    pub(super) certificate: Vec<u8>,
    /// Certificates between it and the root.
    pub(super) chain: Vec<Vec<u8>>,
    /// Id of the root.
    pub(super) root: String,
    /// Earliest expiry of the certificate and those above it.
    pub(super) not_after: i64,
    /// Start of the certificate's validity.
    pub(super) not_before: i64,
    /// What the whole chain allows.
    pub(super) limits: ChainLimits,
    /// Subject of the trial certificate, as DER.
    pub(super) svid_subject: Vec<u8>,
    /// Why the trial certificate fails as a TLS client or as a server.
    pub(super) failed_trial: Option<String>,
}

impl Certified {
    pub(super) fn fill(self, authority: &mut Authority) {
        authority.id = self.id;
        authority.issued_at = self.not_before;
        authority.expires_at = self.not_after;
        authority.certificate = self.certificate;
        authority.upstream_chain = self.chain;
        authority.upstream_root = self.root;
    }
}

/// The key to certify and its context.
pub(super) struct KeyToCertify<'a> {
    pub(super) state: &'a StateHandle,
    pub(super) trust_domain: &'a TrustDomain,
    pub(super) signer: &'a dyn Signer,
    pub(super) composers: &'a Composers,
    pub(super) key: &'a KeyRef,
    pub(super) public_key: &'a PublicKey,
    pub(super) subject: Subject,
    pub(super) ttl: i64,
}

impl KeyToCertify<'_> {
    /// The request, ready to be signed.
    pub(super) async fn request(&self) -> Result<Prepared<RequestDraft>, IssueError> {
        let draw = Draw::new(&**self.state.consensus().clock());
        let prepared = prepare_request(
            self.key.clone(),
            self.public_key,
            self.trust_domain,
            self.subject.clone(),
            &draw,
        )?;
        self.composers.request(prepared).await
    }
}

impl UpstreamTasks {
    /// Publishes a key upstream, if trust bundles have keys of this kind.
    ///
    /// # Errors
    /// [`UpstreamError`].
    pub async fn publish(
        &self,
        kind: AuthorityKind,
        key: &JwtAuthority,
    ) -> Result<(), UpstreamError> {
        match kind {
            AuthorityKind::Jwt => self.upstream().publish_jwt_key(key).await,
            AuthorityKind::Wit => self.upstream().publish_wit_key(key).await,
            AuthorityKind::Wag
            | AuthorityKind::Access
            | AuthorityKind::X509
            | AuthorityKind::Unspecified => Ok(()),
        }
    }

    /// Tasks for an upstream.
    pub fn new(upstream: Arc<dyn Upstream>) -> Self {
        Self {
            upstream,
            tasks: Arc::default(),
            lost: Arc::default(),
            done: Arc::default(),
            confirmed_bundle: Arc::default(),
            signed_below_stolen: Arc::default(),
        }
    }

    /// The upstream CA.
    pub fn upstream(&self) -> &Arc<dyn Upstream> {
        &self.upstream
    }

    /// Whether an administrator takes requests to the CA.
    pub fn is_offline(&self) -> bool {
        self.upstream.kind() == crate::upstream::OFFLINE
    }

    /// The newest version of the upstream's bundle that this cluster's running hosts are known to have.
    pub fn confirmed_bundle(&self) -> u64 {
        self.confirmed_bundle.load(Ordering::Relaxed)
    }

    /// Sets it.
    pub fn confirm_bundle(&self, sequence: u64) {
        self.confirmed_bundle.store(sequence, Ordering::Relaxed);
    }

    fn lost_mut(&self) -> MutexGuard<'_, Option<String>> {
        self.lost.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records that the upstream sent its bundle.
    pub(super) fn heard(&self) {
        *self.lost_mut() = None;
    }

    /// Records why the upstream is no longer followed.
    pub(super) fn lost(&self, why: &UpstreamError) {
        *self.lost_mut() = Some(why.to_string());
    }

    /// The last error of the upstream, if it has not recovered since.
    pub fn current_error(&self) -> Option<String> {
        let lost = self.lost_mut().clone();
        lost.or_else(|| {
            let tasks = self.tasks();
            let mut failed = tasks.values().filter_map(|task| task.failed.as_ref());
            failed.next().map(|failed| failed.why.clone())
        })
    }

    fn tasks(&self) -> MutexGuard<'_, BTreeMap<String, Task>> {
        self.tasks.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The slot of a step that calls the upstream.
    pub(super) fn slot_of(step: &Step) -> Option<&str> {
        match step {
            Step::Begin { slot, .. } => Some(slot),
            Step::Make { intent, .. } => Some(&intent.slot),
            _ => None,
        }
    }

    /// Whether the task of a slot may start now. If so, it counts as running.
    pub(super) fn try_begin(&self, slot: &str, now: i64) -> bool {
        let mut tasks = self.tasks();
        let task = tasks.entry(slot.to_owned()).or_default();
        let waits = |failed: &Failed| Instant::now() < failed.again_at;
        if task.running || task.failed.as_ref().is_some_and(waits) {
            return false;
        }
        task.running = true;
        task.planned_at = now;
        true
    }

    /// Records the end of a task; `why` is its error. A successful announcement does not clear the
    /// failures of the certificate request after it.
    pub(super) fn ended(&self, step: &Step, slot: &str, why: Option<String>) {
        let mut tasks = self.tasks();
        let task = tasks.entry(slot.to_owned()).or_default();
        task.running = false;
        if why.is_none() && matches!(step, Step::Begin { .. }) {
            // No request follows if the node continues with an authority from before a restore.
            task.failed.take_if(|failed| failed.is_of_announcement);
            drop(tasks);
            return self.done.notify_one();
        }
        task.failed = why.map(|why| {
            let count = task.failed.as_ref().map_or(0, |failed| failed.count) + 1;
            Failed {
                epoch: match step {
                    Step::Begin { epoch, .. } => *epoch,
                    Step::Make { intent, .. } => intent.epoch,
                    _ => 0,
                },
                is_of_announcement: matches!(step, Step::Begin { .. }),
                count,
                again_at: Instant::now() + BACKOFF.doubled(count - 1),
                why,
            }
        });
        drop(tasks);
        self.done.notify_one();
    }

    /// Forgets the failures of steps whose authority exists by now, or that were due only by a date far ahead
    /// of `now`. No later step would clear them.
    pub(super) fn forget_completed(&self, authorities: &[Authority], now: i64) {
        for (slot, task) in self.tasks().iter_mut() {
            task.failed.take_if(|failed| {
                task.planned_at > now + crate::issue::BACKDATE_SECONDS
                    || authorities
                        .iter()
                        .any(|a| a.slot == *slot && a.epoch >= failed.epoch)
            });
        }
    }

    /// The last error of a slot's task.
    pub(super) fn last_error(&self, slot: &str) -> Option<String> {
        let tasks = self.tasks();
        let failed = tasks.get(slot)?.failed.as_ref()?;
        Some(failed.why.clone())
    }

    /// Whether the upstream has been unavailable from this node for a while.
    pub(super) fn is_unavailable(&self) -> bool {
        let tasks = self.tasks();
        let mut failed = tasks.values().filter_map(|task| task.failed.as_ref());
        failed.any(|failed| failed.count >= AWAY_AFTER)
    }

    /// Waits until a task ends. Supports a single waiting task.
    pub(super) async fn task_ended(&self) {
        self.done.notified().await;
    }

    /// Requests a certificate for a key and records the upstream's bundle.
    pub(super) async fn certify(
        &self,
        asked: &KeyToCertify<'_>,
    ) -> Result<Certified, UpstreamTaskError> {
        let stolen = *chancery_base::lock(&self.signed_below_stolen);
        if stolen.is_some_and(|(sequence, at)| {
            sequence == upstream_sequence(&asked.state.local()) && at.elapsed() < STOLEN_ROOT_PAUSE
        }) {
            return Err(UpstreamTaskError::Stolen);
        }
        let request = asked.request().await?.sign(asked.signer).await?;
        // Without a quorum the certificate could not be recorded, and the upstream counts what it
        // signs.
        let latest = asked.state.ensure_latest().await;
        latest.map_err(|why| UpstreamError::Unusable(why.message().to_owned()))?;
        let minted = self.upstream.mint_ca(&request, asked.ttl).await?;
        let certified = judge(asked, &minted, asked.state.own_clock())
            .await
            .inspect_err(|error| {
                if error.is_invalid_certificate() {
                    let why = chancery_base::errors::chain(error);
                    self.upstream.report_invalid(&why);
                }
            })?;
        self.record_bundle(asked.state, &minted.bundle).await?;
        if !self.upstream.is_ca() {
            self.accept_root(asked.state, &minted.bundle, &certified.root)
                .await?;
        }
        Ok(certified)
    }

    /// Makes sure that this cluster can sign below `root`, with which the parent has just signed. The root is
    /// tainted only here if the parent was restored from an older backup.
    async fn accept_root(
        &self,
        state: &StateHandle,
        bundle: &Bundle,
        root: &str,
    ) -> Result<(), UpstreamTaskError> {
        let tainted = || {
            let directory = state.local();
            let roots = directory.federation().authorities_of(AuthorityKind::X509);
            let found = roots.iter().find(|known| known.id == root && known.tainted);
            found.cloned()
        };
        let Some(known) = tainted() else {
            return Ok(());
        };
        if bundle.sequence < upstream_sequence(&state.local()) {
            return Err(UpstreamTaskError::Tainted);
        }
        if known.compromised {
            *chancery_base::lock(&self.signed_below_stolen) =
                Some((bundle.sequence, Instant::now()));
            return Err(UpstreamTaskError::Stolen);
        }
        let command = sync_command(&state.local(), &*self.upstream, bundle);
        if let Some(mut command) = command.filter(|_| state.local().cluster().is_upgraded()) {
            root.clone_into(&mut command.signing_root);
            propose_sync(state, command).await?;
        }
        match tainted() {
            Some(_) => Err(UpstreamTaskError::Tainted),
            None => Ok(()),
        }
    }

    /// Copies the upstream's trust bundle to the replicated state.
    pub(super) async fn record_bundle(
        &self,
        state: &StateHandle,
        bundle: &Bundle,
    ) -> Result<(), UpstreamTaskError> {
        let Some(command) = sync_command(&state.local(), &*self.upstream, bundle) else {
            return Ok(());
        };
        let before = upstream_roots(&state.local());
        propose_sync(state, command).await?;
        log_distrusted(&before, &upstream_roots(&state.local()));
        Ok(())
    }
}

/// Proposes only the keys that change. Such a command is refused if
/// this cluster's bundle changes at the same time.
async fn propose_sync(state: &StateHandle, whole: SyncUpstream) -> Result<(), UpstreamTaskError> {
    let propose = |command| async move {
        let outcome = state.propose(Command::SyncUpstream(command)).await?;
        let accepted = outcome.accepted();
        accepted.map(drop).map_err(UpstreamTaskError::Refused)
    };
    for _ in 0..CHANGES_TRIED_MAX {
        let changes = state.local().upstream_changes(&whole);
        match propose(changes).await {
            Err(UpstreamTaskError::Refused(Refusal::Conflict)) => {}
            proposed => return proposed,
        }
    }
    propose(whole).await
}

/// The version of the upstream's bundle that was recorded last.
fn upstream_sequence(directory: &Directory) -> u64 {
    directory.cluster().upstream.map_or(0, |seen| seen.sequence)
}

/// The roots of the upstream CA in the trust bundle, and whether they are tainted.
fn upstream_roots(directory: &Directory) -> BTreeMap<String, bool> {
    let roots = directory.federation().authorities_of(AuthorityKind::X509);
    let roots = roots.iter().filter(|root| root.upstream);
    roots.map(|root| (root.id.clone(), root.tainted)).collect()
}

/// Logs SPIRE's messages for roots that the upstream CA has tainted or revoked.
fn log_distrusted(before: &BTreeMap<String, bool>, after: &BTreeMap<String, bool>) {
    for (id, was_tainted) in before {
        match after.get(id) {
            Some(true) if !was_tainted => {
                tracing::info!(subject_key_id = %id, "X.509 authority tainted");
            }
            None if *was_tainted => {
                tracing::info!(subject_key_id = %id, "X.509 authority revoked");
            }
            _ => {}
        }
    }
}

/// Signs a test certificate with the new authority and verifies it up to a root. So constraints of
/// the upstream are detected here and not by a workload.
pub(super) async fn judge(
    asked: &KeyToCertify<'_>,
    minted: &Minted,
    now: i64,
) -> Result<Certified, UpstreamTaskError> {
    let Some((certificate, upstream_tasks)) = minted.chain.split_first() else {
        return Err(UpstreamTaskError::OtherKey);
    };
    let (key, chain) = (asked.key.clone(), minted.chain.clone());
    let authority = X509Authority::new(asked.trust_domain, key, certificate.clone(), chain)?;
    if authority.facts().public_key() != asked.public_key {
        return Err(UpstreamTaskError::OtherKey);
    }
    // This certificate is never sent to anybody; its key is the authority's own.
    let name = SpiffeId::server(asked.trust_domain);
    let draw = Draw {
        now,
        ..Draw::new(&**asked.state.consensus().clock())
    };
    let probe = CertificateRequest {
        profile: Profile::Server,
        id: &name,
        public_key: asked.public_key,
        subject: Subject::of_svids(),
        ttl_seconds: 1,
    };
    let id = authority.id().to_owned();
    let (not_before, mut not_after) = {
        let facts = authority.facts();
        (facts.not_before(), facts.not_after())
    };
    let probe = prepare_certificate(&Arc::new(authority), probe, &draw)?;
    let probe = probe.sign(asked.signer).await?;
    let chain: Vec<_> = probe
        .chain
        .iter()
        .map(|der| CertificateDer::from(der.as_slice()))
        .collect();
    let leads_to = |root: &[u8], purpose| {
        let roots = [root.to_vec()];
        verify_chain(&chain, asked.trust_domain, &roots, purpose, draw.now)
    };
    let mut refused = VerifyError::UnknownIssuer(asked.trust_domain.clone());
    let mut tainted = false;
    for root in &minted.bundle.x509_authorities {
        match leads_to(root.der(), Purpose::Either) {
            Ok(_) if root.is_tainted() => tainted = true,
            Ok(_) => {
                let ends = upstream_tasks
                    .iter()
                    .filter_map(|der| read_validity(der).ok());
                let ends = ends
                    .map(|(_, not_after)| not_after)
                    .chain([root.not_after()]);
                not_after = ends.fold(not_after, i64::min);
                let failed_trial = [(Purpose::Client, "client"), (Purpose::Server, "server")]
                    .into_iter()
                    .find_map(|(purpose, role)| {
                        Some(format!(
                            "a trial certificate fails as a TLS {role}: {}",
                            leads_to(root.der(), purpose).err()?
                        ))
                    });
                return Ok(Certified {
                    limits: ChainLimits::new(&minted.chain, Some(root.der())),
                    svid_subject: Subject::of_svids().to_name_der()?,
                    failed_trial,
                    id,
                    certificate: certificate.clone(),
                    chain: upstream_tasks.to_vec(),
                    root: root.authority_id(),
                    not_after,
                    not_before,
                });
            }
            Err(VerifyError::UnknownIssuer(_)) => {}
            Err(error) => refused = error,
        }
    }
    Err(if tainted {
        UpstreamTaskError::Tainted
    } else {
        let objections =
            ChainLimits::new(&minted.chain, None).check_svids(asked.trust_domain.as_str(), &[]);
        minted
            .chain
            .iter()
            .find_map(|der| defect(der))
            .or_else(|| {
                objections
                    .iter()
                    .find(|o| o.is_of(chancery_identity::pki::Verifier::Go))
                    .map(ToString::to_string)
            })
            .map_or(UpstreamTaskError::Chain(refused), UpstreamTaskError::Defect)
    })
}
