//! Intermediate CAs of this node, for issuance mode `intermediate`. Each is certified by one
//! authority of the cluster, and its key exists only in this process. So X.509-SVIDs can be signed
//! while the token with the authorities' keys is unavailable.
//!
//! An intermediate's key signs for one authority and is never written; it is gone when the
//! intermediate is dropped or replaced. The certificate is checked before and after the authority
//! signs it: CA, pathLen 0, keyCertSign only, the trust domain as its only name, no name
//! constraints. Nothing is certified with a stale state. A node without the token gets its
//! certificate from another member ([`peer`]).

mod peer;
mod plan;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use chancery_base::environment::{self, Stopwatch, random};
use chancery_cluster::state_handle::StateHandle;
use chancery_cluster::status::Members;
use chancery_hsm::{KeyId, KeyRef, KeySpec, KeyType, MemorySigner, Signer, SignerError};
use chancery_identity::id::{SpiffeId, TrustDomain};
use chancery_identity::key::PublicKey;
use chancery_identity::x509_svid::Profile;
use chancery_raft_store::ChangeKind;
use chancery_raft_store::model::{Authority, AuthorityStatus, IssuanceMode};
use tokio::time::Instant;

pub use self::peer::Certifier;
use self::plan::{Failures, Held, PlanInput, Step};
use super::ca_keys::{CaKeys, chain_of, key_ref};
use super::feed::change;
use crate::issue::{
    CertificateRequest, Draw, IssueError, IssuedCertificate, Subject, X509Authority,
    prepare_certificate,
};

/// Longest interval between two plans.
const INTERVAL: Duration = Duration::from_millis(500);
/// The same in another issuance mode. The change feed reports a new mode at once.
const INTERVAL_UNUSED: Duration = Duration::from_secs(5);
/// Label of the keys, used only in messages.
const KEY_LABEL: &str = "intermediate";

/// An intermediate CA with its key.
pub struct Intermediate {
    /// Id of the cluster's authority that certified it.
    authority_id: String,
    authority: Arc<X509Authority>,
    signer: MemorySigner,
    held: Held,
}

impl Intermediate {
    /// Id of the cluster's authority that certified it.
    pub fn authority_id(&self) -> &str {
        &self.authority_id
    }

    /// The intermediate as an issuer of SVIDs.
    pub fn authority(&self) -> &Arc<X509Authority> {
        &self.authority
    }

    /// The signer with its key.
    pub fn signer(&self) -> &MemorySigner {
        &self.signer
    }

    /// Its expiry as a Unix second.
    pub fn not_after(&self) -> i64 {
        self.held.not_after
    }
}

/// Why an intermediate could not be certified.
#[derive(Debug, thiserror::Error)]
enum CertifyError {
    #[error("{0}")]
    Stale(String),
    #[error("the recorded key id of the authority is invalid")]
    NoKeyId,
    #[error("its key could not be generated")]
    Key(#[source] SignerError),
    #[error(transparent)]
    Issue(#[from] IssueError),
    #[error("{0}")]
    Elsewhere(String),
}

/// Why an intermediate could not be certified. All callers that waited for it get the same error.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{why}")]
pub struct NotCertified {
    /// The reason, for operators.
    pub why: String,
    /// When to retry, if the signer's queue was full.
    pub retry_after: Option<Duration>,
}

impl From<&CertifyError> for NotCertified {
    fn from(error: &CertifyError) -> Self {
        let retry_after = match error {
            CertifyError::Issue(IssueError::Signer(SignerError::Busy { retry_after })) => {
                Some(*retry_after)
            }
            _ => None,
        };
        Self {
            why: chancery_base::errors::chain(error),
            retry_after,
        }
    }
}

/// The intermediates of this node. Cheap to clone.
#[derive(Clone)]
pub struct Intermediates {
    inner: Arc<Inner>,
}

struct Inner {
    trust_domain: TrustDomain,
    ttl: i64,
    key_type: KeyType,
    members: Members,
    state: Mutex<State>,
    /// Only one is certified at a time. Callers that waited use the result.
    turn: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct State {
    held: BTreeMap<String, Arc<Intermediate>>,
    failed: BTreeMap<String, Failed>,
}

struct Failed {
    failures: Failures,
    at: Instant,
    why: NotCertified,
}

impl Intermediates {
    /// Starts without intermediates. Each will be for `trust_domain` and valid for `ttl` seconds,
    /// but not longer than its authority. If this node has no token, a member with one certifies
    /// them.
    pub fn new(trust_domain: TrustDomain, ttl: i64, key_type: KeyType, members: Members) -> Self {
        let inner = Inner {
            trust_domain,
            ttl,
            key_type,
            members,
            state: Mutex::default(),
            turn: tokio::sync::Mutex::default(),
        };
        Self {
            inner: Arc::new(inner),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.inner
            .state
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// The intermediate of an authority, unless it has expired.
    pub fn of(&self, authority_id: &str, now: i64) -> Option<Arc<Intermediate>> {
        let held = self.state().held.get(authority_id).cloned();
        held.filter(|held| now < held.not_after())
    }

    /// The intermediate that signs now: that of the active authority, otherwise of the latest
    /// earlier one that is trusted and not tainted. `shared` says which scope comes first.
    pub fn signing(
        &self,
        authorities: &[Arc<Authority>],
        shared: bool,
        now: i64,
    ) -> Option<Arc<Intermediate>> {
        let rank = |a: &Authority| {
            let signs = match a.status() {
                AuthorityStatus::Active => true,
                AuthorityStatus::Old => false,
                _ => return None,
            };
            Some((signs, (a.node_id == 0) == shared, a.sequence))
        };
        let candidates = authorities.iter().filter(|a| plan::may_sign(a, now));
        candidates
            .filter_map(|a| Some((rank(a)?, self.of(&a.id, now)?)))
            .max_by_key(|(rank, _)| *rank)
            .map(|(_, held)| held)
    }

    /// The last error for an authority, if no try has succeeded since.
    pub fn failure(&self, authority_id: &str) -> Option<String> {
        let state = self.state();
        state.failed.get(authority_id).map(|f| f.why.why.clone())
    }

    /// Gets a new intermediate certified by an authority, unless another caller has just done it.
    ///
    /// # Errors
    /// `NotCertified`.
    pub async fn certify(
        &self,
        ca_keys: &CaKeys,
        state: &StateHandle,
        record: &Authority,
    ) -> Result<Arc<Intermediate>, NotCertified> {
        let asked = Instant::now();
        let before = self.state().held.get(&record.id).cloned();
        let _turn = self.inner.turn.lock().await;
        {
            let state = self.state();
            let held = state.held.get(&record.id);
            let known = |held: &Arc<Intermediate>| {
                before
                    .as_ref()
                    .is_some_and(|before| Arc::ptr_eq(before, held))
            };
            if let Some(held) = held.filter(|held| !known(held)) {
                return Ok(Arc::clone(held));
            }
            if let Some(failed) = state.failed.get(&record.id).filter(|f| f.at >= asked) {
                return Err(failed.why.clone());
            }
        }
        let made = self.make(ca_keys, state, record).await;
        let now = state.own_clock();
        let mut state = self.state();
        match made {
            Ok(made) => {
                let made = Arc::new(made);
                state.failed.remove(&record.id);
                state.held.insert(record.id.clone(), Arc::clone(&made));
                Ok(made)
            }
            Err(error) => {
                let why = NotCertified::from(&error);
                let failed = state.failed.entry(record.id.clone());
                let failed = failed.or_insert_with(|| Failed {
                    failures: Failures {
                        count: 0,
                        last_at: now,
                    },
                    at: asked,
                    why: why.clone(),
                });
                failed.failures.count = failed.failures.count.saturating_add(1);
                failed.failures.last_at = now;
                failed.at = Instant::now();
                failed.why.clone_from(&why);
                Err(why)
            }
        }
    }

    async fn make(
        &self,
        ca_keys: &CaKeys,
        state: &StateHandle,
        record: &Authority,
    ) -> Result<Intermediate, CertifyError> {
        let stale = |status: tonic::Status| CertifyError::Stale(status.message().to_owned());
        state.ensure_fresh().await.map_err(stale)?;
        let root = self.root(record)?;
        let own = MemorySigner::new();
        let spec = KeySpec {
            key: KeyRef {
                id: KeyId::new(random()),
                label: KEY_LABEL.into(),
            },
            key_type: self.inner.key_type,
        };
        let public = own.generate(&spec).await.map_err(CertifyError::Key)?;
        let public =
            PublicKey::from_spki_der(&public.spki_der).map_err(IssueError::AuthorityKey)?;
        let draw = Draw::new(&**state.consensus().clock());
        let (der, not_after) = if ca_keys.asks_others(record) {
            let members = &self.inner.members;
            let asked = peer::KeyToCertify {
                state,
                trust_domain: &self.inner.trust_domain,
                root: &root,
                spec: &spec,
                signer: &own,
                public: &public,
            };
            asked.certify(members).await?
        } else {
            let me = state.consensus().me();
            let issued = self
                .certificate(ca_keys, state, &root, &public, me, &draw)
                .await?;
            (issued.certificate_der, issued.facts.not_after)
        };
        state.ensure_still_fresh().map_err(stale)?;
        let mut chain = vec![der.clone()];
        chain.extend(chain_of(record));
        let authority = X509Authority::new(&self.inner.trust_domain, spec.key, der, chain)?;
        Ok(Intermediate {
            authority_id: record.id.clone(),
            authority: Arc::new(authority),
            signer: own,
            held: Held {
                made_at: draw.now,
                renew_at: plan::renew_at(
                    draw.now,
                    not_after,
                    root.facts().not_after(),
                    u16::from_be_bytes(random()),
                ),
                not_after,
            },
        })
    }

    fn root(&self, record: &Authority) -> Result<Arc<X509Authority>, CertifyError> {
        let key = key_ref(record).ok_or(CertifyError::NoKeyId)?;
        let der = record.certificate.clone();
        let root = X509Authority::new(&self.inner.trust_domain, key, der, chain_of(record))?;
        Ok(Arc::new(root))
    }

    /// Has an authority sign the intermediate certificate of `node`, and writes an audit event.
    async fn certificate(
        &self,
        ca_keys: &CaKeys,
        state: &StateHandle,
        root: &Arc<X509Authority>,
        public: &PublicKey,
        node: u64,
        draw: &Draw,
    ) -> Result<IssuedCertificate, CertifyError> {
        let request = CertificateRequest {
            profile: Profile::Intermediate,
            id: &SpiffeId::of_trust_domain(&self.inner.trust_domain),
            public_key: public,
            subject: Subject {
                // Each gets a serial number of its own, so that no two have the same name.
                serial_number: None,
                ..Subject::from_name_der(root.facts().subject_der())?
            },
            ttl_seconds: self.inner.ttl,
        };
        let watch = Stopwatch::start();
        let signer = ca_keys.signer();
        let issued = prepare_certificate(root, request, draw)?
            .sign(&**signer)
            .await;
        chancery_telemetry::signature(
            "x509_intermediate",
            root.id(),
            signer.kind().as_str(),
            issued.is_ok(),
            watch.elapsed(),
        );
        let issued = issued?;
        // The event is written even if the certificate does not leave this node.
        tracing::info!(
            target: "chancery::audit",
            event = "intermediate_certified",
            authority = %root.id(),
            node,
            serial = %issued.facts.serial,
            subject_key_id = hex::encode(&issued.facts.ski),
            expires_at = issued.facts.not_after,
        );
        let stale = |status: tonic::Status| CertifyError::Stale(status.message().to_owned());
        state.ensure_still_fresh().map_err(stale)?;
        Ok(issued)
    }

    fn forget(&self, authority_id: &str) -> Option<Arc<Intermediate>> {
        self.state().held.remove(authority_id)
    }

    fn input(&self, ca_keys: &CaKeys, state: &StateHandle) -> PlanInput {
        let directory = state.local();
        let mode = ca_keys.mode(directory.cluster());
        let authorities = ca_keys.intermediates_of(&directory, state.consensus().me());
        drop(directory);
        let authorities: Vec<Authority> = authorities
            .iter()
            .map(|authority| (**authority).clone())
            .collect();
        // Whether another member can sign with it turns out when it is asked.
        let others = authorities.iter().filter(|a| ca_keys.asks_others(a));
        let mut usable = ca_keys.usable_ids();
        usable.extend(others.map(|a| a.id.clone()));
        let mut own = self.state();
        own.failed
            .retain(|id, _| authorities.iter().any(|a| a.id == *id));
        PlanInput {
            mode,
            now: state.own_clock(),
            authorities,
            usable,
            held: own
                .held
                .iter()
                .map(|(id, held)| (id.clone(), held.held))
                .collect(),
            failures: own
                .failed
                .iter()
                .map(|(id, failed)| (id.clone(), failed.failures))
                .collect(),
        }
    }
}

/// Keeps the intermediates of this node current, as `plan` decides. Never returns.
pub async fn keep_intermediates(ca_keys: CaKeys, state: StateHandle) {
    let intermediates = ca_keys.intermediates().clone();
    let mut feed = state.registry().subscribe_to_cluster();
    let mut logged = String::new();
    loop {
        let input = intermediates.input(&ca_keys, &state);
        let mut problems = Vec::new();
        for step in plan::plan(&input) {
            match step {
                Step::Drop(id) => {
                    if intermediates.forget(&id).is_some() {
                        tracing::info!(authority = %id, "dropped an intermediate CA");
                    }
                }
                Step::Certify(id) => {
                    let Some(record) = input.authorities.iter().find(|a| a.id == id) else {
                        continue;
                    };
                    if let Err(why) = intermediates.certify(&ca_keys, &state, record).await {
                        problems.push(format!("authority {id}: {why}"));
                    }
                }
            }
        }
        // Logged once, not at every interval.
        let problem = problems.join("; ");
        if problem != logged && !problem.is_empty() {
            tracing::warn!(problem, "cannot get an intermediate certified; retrying");
        }
        logged = problem;
        let interval = match input.mode {
            IssuanceMode::Intermediate => INTERVAL,
            _ => INTERVAL_UNUSED,
        };
        let pause = environment::until_next(&**state.consensus().clock(), interval);
        let _ = tokio::time::timeout(pause, change(&mut feed, matters)).await;
    }
}

/// Whether a change may alter the plan.
fn matters(kind: &ChangeKind) -> bool {
    matches!(
        kind,
        ChangeKind::IssuanceModeSet
            | ChangeKind::AuthorityScopeSet
            | ChangeKind::AuthoritySet(_)
            | ChangeKind::AuthorityRemoved(_)
    )
}
