//! Signs with the authority that is active on this node.

mod departments;
mod tokens;

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use arc_swap::ArcSwap;
use chancery_base::environment::Stopwatch;
use chancery_cluster::state_handle::{StateHandle, breach_status};
use chancery_conditions::catalogue::authorities::ISSUANCE_FAILING;
use chancery_hsm::{BackendKind, SignerError};
use chancery_identity::bundle::Bundle;
use chancery_identity::id::{SpiffeId, TrustDomain};
use chancery_identity::key::PublicKey;
use chancery_identity::svid_values::{parse_addresses, parse_subject};
use chancery_identity::x509_svid::Profile;
use chancery_raft_store::command::Breach;
use chancery_raft_store::model::{Authority, AuthorityKind, AuthorityStatus, Entry, IssuanceMode};
use chancery_telemetry::Signatures;
use chancery_transport::pushback;
use tonic::Status;
use zeroize::Zeroizing;

use self::tokens::TokenAuthorities;
pub use self::tokens::{SignedToken, WagRequest};
use super::ca_keys::{CaKeys, chain_of, key_ref};
use super::intermediate::NotCertified;
use super::own_bundle::OwnBundle;
use super::server_svid::{ServerSvid, generate_key};
use super::signing_ca::SigningCa;
use crate::composer::Composers;
use crate::issue::{
    CertificateRequest, Draw, IssueError, Subject, X509Authority, prepare_certificate,
};

/// How long a failed request is reported as a condition.
const FAILURE_REPORTED_FOR: Duration = Duration::from_secs(15);

/// Default lifetimes in seconds, for entries and requests without their own, and settings of
/// tokens and subjects.
#[derive(Clone, Debug)]
pub struct Lifetimes {
    /// Agents' SVIDs.
    pub agent: i64,
    /// Workloads' X.509-SVIDs.
    pub x509: i64,
    /// JWT-SVIDs.
    pub jwt: i64,
    /// The server's SVID.
    pub server: i64,
    /// CA certificates of downstream servers.
    pub ca: i64,
    /// `iss` claim of JWT-SVIDs.
    pub jwt_issuer: Option<String>,
    /// WIT-SVIDs.
    pub wit: i64,
    /// `iss` claim of WIT-SVIDs outside swarms.
    pub wit_issuer: Option<String>,
    /// The kinds of credentials that this server issues.
    pub kinds: Vec<AuthorityKind>,
    /// An X.509-SVID without a common name has its SPIFFE ID in the subject.
    pub unique_subjects: bool,
}

/// When a credential is issued, and for how long. Its authority's expiry may shorten that.
#[derive(Clone, Copy, Debug)]
pub struct Term {
    /// Unix seconds.
    pub now: i64,
    /// Seconds.
    pub ttl: i64,
}

/// An administrator's request for an X.509-SVID, without a registration entry.
#[derive(Debug)]
pub struct Mint<'a> {
    /// SPIFFE ID of the workload.
    pub id: &'a SpiffeId,
    /// Key of the CSR, whose signature was verified.
    pub public_key: &'a PublicKey,
    /// Valid names, none covered by the wildcard of another.
    pub dns_names: Vec<String>,
    /// The subject; the default one if empty.
    pub subject: Subject,
    /// Seconds; the default if 0 or less.
    pub ttl: i32,
}

/// A signed X.509-SVID, or a signed CA certificate.
#[derive(Clone, Debug)]
pub struct X509Svid {
    /// SPIFFE ID.
    pub id: SpiffeId,
    /// DER, leaf first, without the root.
    pub chain: Vec<Vec<u8>>,
    /// Serial number, decimal.
    pub serial: String,
    /// Authority of the cluster that signed it, or that signed the intermediate it comes from.
    pub authority_id: String,
    /// Unix seconds.
    pub issued_at: i64,
    /// Unix seconds.
    pub expires_at: i64,
}

/// Why nothing was issued.
#[derive(Debug, thiserror::Error)]
pub enum IssueFailed {
    /// This node has no authority of that kind that can sign now.
    #[error("no {0} authority can sign on this node now")]
    NoAuthority(&'static str),
    /// Preparing, signing or verifying failed.
    #[error(transparent)]
    Issue(#[from] IssueError),
    /// Issuance mode is `intermediate`, and this node has no intermediate CA and could not get one.
    #[error("this node has no intermediate CA to sign with and could not get one")]
    NoIntermediate(#[source] NotCertified),
    /// A department does not allow the SVID.
    #[error("{0}")]
    Department(Breach),
    /// An upstream CA does not allow the certificate.
    #[error("{0}")]
    Chain(String),
    /// A stored ID or server key is invalid.
    #[error("{0}")]
    Invalid(String),
}

impl From<IssueFailed> for Status {
    /// UNAVAILABLE if another node may be able to sign, so that agents try the next one.
    /// INTERNAL for bugs: the details are logged, not returned.
    fn from(failed: IssueFailed) -> Self {
        match &failed {
            IssueFailed::Department(breach) => breach_status(breach),
            IssueFailed::Chain(why) => Self::failed_precondition(why),
            IssueFailed::NoAuthority(_) => Self::unavailable(format!("{failed}; try another node")),
            IssueFailed::NoIntermediate(NotCertified {
                retry_after: Some(retry_after),
                ..
            }) => busy(*retry_after),
            IssueFailed::NoIntermediate(_) => {
                note_failure(&failed);
                // Only logged: the reason may contain names of tokens, files and modules.
                tracing::warn!(error = %chancery_base::errors::chain(&failed), "cannot sign: this node has no intermediate CA");
                Self::unavailable("this node has no intermediate CA to sign with; try another node")
            }
            IssueFailed::Issue(IssueError::Signer(error)) => match error {
                SignerError::Busy { retry_after } => busy(*retry_after),
                _ => {
                    note_failure(&failed);
                    tracing::warn!(error = %chancery_base::errors::chain(&failed), "signing failed");
                    Self::unavailable(
                        "the signing key cannot be used on this node now; try another node",
                    )
                }
            },
            // Never the plugin's own code: some codes make an agent drop its identity.
            IssueFailed::Issue(IssueError::Composer {
                message,
                is_unavailable,
            }) => {
                note_failure(&failed);
                tracing::warn!(error = message, "a credential composer failed");
                match is_unavailable {
                    true => Self::unavailable(format!("{message}; try another node")),
                    false => Self::internal(message.clone()),
                }
            }
            IssueFailed::Issue(
                IssueError::AuthorityExpired { .. } | IssueError::AuthorityNotYetValid { .. },
            ) => Self::unavailable(format!(
                "{}; try another node",
                chancery_base::errors::chain(&failed)
            )),
            IssueFailed::Issue(error) if !error.is_our_mistake() => {
                Self::invalid_argument(chancery_base::errors::chain(error))
            }
            IssueFailed::Issue(_) | IssueFailed::Invalid(_) => {
                note_failure(&failed);
                tracing::error!(error = %chancery_base::errors::chain(&failed), "issuance failed");
                Self::internal("issuance failed; see the log of this node")
            }
        }
    }
}

fn note_failure(failed: &IssueFailed) {
    let why = chancery_base::errors::chain(failed);
    let cause = format!("a request for an SVID failed: {why}");
    ISSUANCE_FAILING.note_for(FAILURE_REPORTED_FOR, "", cause);
}

/// The error if the signer's queue is full.
fn busy(retry_after: Duration) -> Status {
    let ms = pushback::whole_ms(retry_after);
    let text = format!("the signer is busy; try again in {ms} ms, or another node now");
    pushback::exhausted(text, retry_after)
}

/// Signs SVIDs with the authority that is active on this node. Cheap to clone.
#[derive(Clone)]
pub struct Issuer {
    inner: Arc<Inner>,
}

struct Inner {
    state: StateHandle,
    ca_keys: CaKeys,
    composers: Composers,
    lifetimes: ArcSwap<Lifetimes>,
    trust_domain: TrustDomain,
    server_svid: ServerSvid,
    x509: Mutex<Option<Arc<X509Authority>>>,
    tokens: TokenAuthorities,
    bundle: OwnBundle,
    signatures: Signatures,
}

impl Issuer {
    /// The issuer of this node.
    pub fn new(
        state: StateHandle,
        ca_keys: CaKeys,
        composers: Composers,
        lifetimes: Lifetimes,
        trust_domain: TrustDomain,
        server_svid: ServerSvid,
    ) -> Self {
        let inner = Inner {
            state,
            ca_keys,
            composers,
            lifetimes: ArcSwap::from_pointee(lifetimes),
            trust_domain,
            server_svid,
            x509: Mutex::default(),
            tokens: TokenAuthorities::default(),
            bundle: OwnBundle::default(),
            signatures: Signatures::default(),
        };
        Self {
            inner: Arc::new(inner),
        }
    }

    /// The trust domain it issues for.
    pub fn trust_domain(&self) -> &TrustDomain {
        &self.inner.trust_domain
    }

    /// Where this node's CA keys are.
    pub fn key_backend(&self) -> BackendKind {
        self.inner.ca_keys.signer().kind()
    }

    /// Whether a PKCS#11 token or a plugin signs for authorities of this kind now.
    pub fn signs_in_token(&self, kind: AuthorityKind) -> bool {
        let in_memory = || kind == AuthorityKind::X509 && self.mode() == IssuanceMode::Intermediate;
        !matches!(self.key_backend(), BackendKind::Memory | BackendKind::Disk) && !in_memory()
    }

    pub(super) fn state(&self) -> &StateHandle {
        &self.inner.state
    }

    pub(super) fn ca_keys(&self) -> &CaKeys {
        &self.inner.ca_keys
    }

    pub(super) fn server_svid(&self) -> &ServerSvid {
        &self.inner.server_svid
    }

    pub(super) fn now(&self) -> i64 {
        self.inner.state.own_clock()
    }

    /// The active authority of this kind whose own key this node can use.
    pub(super) fn signing_authority(&self, kind: AuthorityKind) -> Option<Arc<Authority>> {
        let me = self.inner.state.consensus().me();
        self.inner
            .ca_keys
            .signing_authority(&self.inner.state.local(), kind, me, self.now())
    }

    /// Waits until another authority can sign on this node. For one caller at a time.
    pub(super) async fn another_usable(&self) {
        self.inner.ca_keys.another_usable().await;
    }

    /// The X.509 authority that signs, with its own key, in either issuance mode.
    pub(super) fn authority_ca(&self) -> Result<SigningCa, IssueFailed> {
        let authority = self.x509_authority()?;
        Ok(SigningCa::authority(authority, self.inner.ca_keys.signer()))
    }

    /// The authority that signs X.509-SVIDs, parsed once and cached.
    fn x509_authority(&self) -> Result<Arc<X509Authority>, IssueFailed> {
        let record = self
            .signing_authority(AuthorityKind::X509)
            .ok_or(IssueFailed::NoAuthority("X.509"))?;
        let mut cached = self
            .inner
            .x509
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        if let Some(authority) = cached.as_ref().filter(|a| a.id() == record.id) {
            return Ok(Arc::clone(authority));
        }
        let authority = self.parse(&record)?;
        *cached = Some(Arc::clone(&authority));
        Ok(authority)
    }

    pub(super) fn parse(&self, record: &Authority) -> Result<Arc<X509Authority>, IssueFailed> {
        let key = key_ref(record)
            .ok_or_else(|| IssueFailed::Invalid("authority without a key id".into()))?;
        let (der, chain) = (record.certificate.clone(), chain_of(record));
        let authority = X509Authority::new(&self.inner.trust_domain, key, der, chain)?;
        Ok(Arc::new(authority))
    }

    /// Signs the X.509-SVID of a workload, with the contents of its registration entry.
    pub(crate) async fn sign_workload_svid(
        &self,
        entry: &Entry,
        key: &PublicKey,
        ends_by: i64,
    ) -> Result<X509Svid, IssueFailed> {
        // The path was validated before it was stored.
        let id = SpiffeId::new(&self.inner.trust_domain, &entry.spiffe_path)
            .map_err(|e| IssueFailed::Invalid(e.to_string()))?;
        let ttl_seconds = self.confine_entry(
            entry,
            ttl_or_default(entry.x509_svid_ttl, self.inner.lifetimes.load().x509),
        )?;
        let ca = self.svid_ca().await?;
        // After a refusal, SPIRE's agent would withhold the workload's other SVIDs too.
        let dns_names = entry
            .dns_names
            .iter()
            .filter(|name| ca.forbids(name).is_none())
            .cloned()
            .collect();
        let values = &entry.svid_values;
        let fields = parse_subject(&values.subject).map_err(IssueFailed::Invalid)?;
        let mut ip_addresses =
            parse_addresses(&values.ip_addresses).map_err(IssueFailed::Invalid)?;
        ip_addresses.retain(|address| ca.authority.limits().allows_address(address));
        let now = self.now();
        let request = CertificateRequest {
            profile: Profile::Workload {
                dns_names,
                ip_addresses,
            },
            id: &id,
            public_key: key,
            subject: Subject::of_entry(fields),
            ttl_seconds: ttl_seconds.min(ends_by.saturating_sub(now)),
        };
        self.sign_certificate_at(&ca, request, now).await
    }

    async fn sign_certificate(
        &self,
        ca: &SigningCa,
        request: CertificateRequest<'_>,
    ) -> Result<X509Svid, IssueFailed> {
        self.sign_certificate_at(ca, request, self.now()).await
    }

    /// Builds a certificate whose lifetime counts from `now`, signs it with the key of `ca`, and
    /// verifies the result.
    async fn sign_certificate_at(
        &self,
        ca: &SigningCa,
        mut request: CertificateRequest<'_>,
        now: i64,
    ) -> Result<X509Svid, IssueFailed> {
        let watch = Stopwatch::start();
        if !request.profile.is_ca() && self.inner.lifetimes.load().unique_subjects {
            let dns_names = request.profile.dns_names();
            request.subject.make_unique(request.id, dns_names);
        }
        let kind = if request.profile.is_ca() {
            "x509_ca"
        } else {
            "x509"
        };
        let draw = Draw {
            now,
            ..Draw::new(&**self.inner.state.consensus().clock())
        };
        let prepared = prepare_certificate(&ca.authority, request, &draw)?;
        let prepared = self.inner.composers.certificate(prepared).await?;
        let signer = ca.signer();
        let issued = prepared.sign(signer).await;
        self.inner.signatures.made(
            kind,
            &ca.authority_id,
            signer.kind().as_str(),
            issued.is_ok(),
            watch.elapsed(),
        );
        let issued = issued.inspect_err(|_| self.ca_keys().signing_failed(AuthorityKind::X509))?;
        Ok(X509Svid {
            id: issued.facts.id,
            serial: issued.facts.serial.to_string(),
            issued_at: issued.facts.not_before,
            expires_at: issued.facts.not_after,
            chain: issued.chain,
            authority_id: ca.authority_id.clone(),
        })
    }

    /// Signs the X.509-SVID that an administrator requested.
    pub(crate) async fn mint_x509(&self, mint: Mint<'_>) -> Result<X509Svid, IssueFailed> {
        self.mint_x509_by(None, mint).await
    }

    /// The same, by default with the CA that signs other SVIDs.
    pub(super) async fn mint_x509_by(
        &self,
        ca: Option<SigningCa>,
        mint: Mint<'_>,
    ) -> Result<X509Svid, IssueFailed> {
        let ttl = ttl_or_default(mint.ttl, self.inner.lifetimes.load().x509);
        let ttl_seconds = self.confine(mint.id.path(), &mint.dns_names, ttl)?;
        let ca = match ca {
            Some(ca) => ca,
            None => self.svid_ca().await?,
        };
        if let Some(why) = mint.dns_names.iter().find_map(|name| ca.forbids(name)) {
            return Err(IssueFailed::Chain(why.to_string()));
        }
        let mut subject = if mint.subject.is_empty() {
            Subject::of_svids()
        } else {
            mint.subject
        };
        // As in SPIRE, the first DNS name replaces the request's common name.
        subject.common_name.take_if(|_| !mint.dns_names.is_empty());
        self.confine_subject(&subject)?;
        let request = CertificateRequest {
            profile: Profile::Workload {
                dns_names: mint.dns_names,
                ip_addresses: Vec::new(),
            },
            id: mint.id,
            public_key: mint.public_key,
            subject,
            ttl_seconds,
        };
        self.sign_certificate(&ca, request).await
    }

    /// Signs a CA certificate for a downstream server. The caller must record it before it returns
    /// it.
    pub(crate) async fn sign_downstream_ca(
        &self,
        key: &PublicKey,
        preferred_ttl: i32,
    ) -> Result<X509Svid, IssueFailed> {
        let ca = self.authority_ca()?;
        if let Some(why) = ca.authority.limits().check_depth(1) {
            return Err(IssueFailed::Chain(format!(
                "the upstream CA allows no downstream servers: {why}"
            )));
        }
        let request = CertificateRequest {
            profile: Profile::DownstreamCa,
            id: &SpiffeId::of_trust_domain(&self.inner.trust_domain),
            public_key: key,
            subject: ca.authority.downstream_subject()?,
            ttl_seconds: ttl_or_default(preferred_ttl, self.inner.lifetimes.load().ca),
        };
        self.sign_certificate(&ca, request).await
    }

    /// Signs an agent's SVID.
    pub(crate) async fn sign_agent_svid(
        &self,
        id: &SpiffeId,
        key: &PublicKey,
    ) -> Result<X509Svid, IssueFailed> {
        let request = CertificateRequest {
            profile: Profile::Agent,
            id,
            public_key: key,
            subject: Subject::of_svids(),
            ttl_seconds: self.inner.lifetimes.load().agent,
        };
        self.sign_certificate(&self.svid_ca().await?, request).await
    }

    /// Generates a key and signs this server's own SVID. Returns the SVID and the key (PKCS#8 DER).
    pub async fn sign_server_svid(&self) -> Result<(X509Svid, Zeroizing<Vec<u8>>), IssueFailed> {
        self.sign_server_svid_by(&self.svid_ca().await?).await
    }

    /// The same with a given CA.
    pub(super) async fn sign_server_svid_by(
        &self,
        ca: &SigningCa,
    ) -> Result<(X509Svid, Zeroizing<Vec<u8>>), IssueFailed> {
        let (key, private_key) = generate_key()?;
        let request = CertificateRequest {
            profile: Profile::Server,
            id: &SpiffeId::server(&self.inner.trust_domain),
            public_key: &key,
            subject: Subject::of_svids(),
            ttl_seconds: self.inner.lifetimes.load().server,
        };
        let svid = self.sign_certificate(ca, request).await?;
        Ok((svid, private_key))
    }

    /// Signs the X.509-SVID of an identity of a swarm.
    pub(crate) async fn sign_swarm_svid(
        &self,
        id: &SpiffeId,
        key: &PublicKey,
        term: Term,
    ) -> Result<X509Svid, IssueFailed> {
        let request = CertificateRequest {
            profile: Profile::Workload {
                dns_names: Vec::new(),
                ip_addresses: Vec::new(),
            },
            id,
            public_key: key,
            subject: Subject::of_svids(),
            ttl_seconds: self.confine(id.path(), &[], term.ttl)?,
        };
        self.sign_certificate_at(&self.svid_ca().await?, request, term.now)
            .await
    }

    /// A term that begins now. `ttl` is in seconds; `default` if it is 0 or less.
    fn term(&self, ttl: i32, default: i64) -> Term {
        Term {
            now: self.now(),
            ttl: ttl_or_default(ttl, default),
        }
    }

    /// The trust bundle of this trust domain in this node's state: the cluster's authorities,
    /// and those that were appended or published, in order of arrival.
    pub fn bundle(&self) -> Arc<Bundle> {
        let directory = self.inner.state.local();
        self.inner.bundle.of(&self.inner.trust_domain, &directory)
    }

    /// When the X.509 authority of this node's SVIDs expires, Unix seconds.
    pub fn x509_authority_expires_at(&self) -> Option<i64> {
        Some(self.svid_authority()?.expires_at)
    }

    /// What will expire and end issuance on this node, with the seconds left; 0 if expired.
    /// The server SVID counts only in issuance mode `direct`: a valid intermediate CA renews
    /// it locally.
    pub fn ends(&self) -> Vec<(&'static str, u64)> {
        let now = self.now();
        let left = |end: Option<i64>| {
            let left = end.map(|end| end - now);
            left.and_then(|left| u64::try_from(left).ok()).unwrap_or(0)
        };
        let mut ends = Vec::new();
        if self.mode() == IssuanceMode::Intermediate {
            let held = self.inner.ca_keys.signing_intermediate(&self.inner.state);
            ends.push(("intermediate", left(held.map(|held| held.not_after()))));
        } else {
            let authority = self
                .signing_authority(AuthorityKind::X509)
                .map(|a| a.expires_at);
            let server_svid = match self.inner.server_svid.has_earlier_root() {
                // When that root expires, the active authority signs a new one.
                true => authority.map(|end| end.min(now + self.inner.lifetimes.load().server)),
                false => self.inner.server_svid.not_after(),
            };
            ends.push(("authority", left(authority)));
            ends.push(("server_svid", left(server_svid)));
        }
        if let Some(end) = self.upstream_certified_until() {
            ends.push(("upstream", left(Some(end))));
        }
        ends
    }

    /// When the last authority that an upstream CA certified for this cluster expires, Unix
    /// seconds: the active one or its prepared successor. `None` if the authorities are roots.
    pub fn upstream_certified_until(&self) -> Option<i64> {
        let authorities = self.inner.state.local().authorities(AuthorityKind::X509);
        let me = self.inner.state.consensus().me();
        let usable = authorities
            .iter()
            .filter(|a| a.has_upstream_root() && !a.tainted)
            .filter(|a| a.node_id == 0 || a.node_id == me);
        let signs = |a: &&Arc<Authority>| {
            matches!(
                a.status(),
                AuthorityStatus::Active | AuthorityStatus::Prepared
            )
        };
        usable.filter(signs).map(|a| a.expires_at).max()
    }

    /// Lifetime of agents' SVIDs in seconds.
    pub fn agent_ttl(&self) -> i64 {
        self.inner.lifetimes.load().agent
    }

    /// Replaces the default lifetimes.
    pub fn set_lifetimes(&self, lifetimes: Lifetimes) {
        self.inner.lifetimes.store(Arc::new(lifetimes));
    }
}

/// A requested lifetime in seconds; the default if it is 0 or less.
fn ttl_or_default(ttl: i32, default: i64) -> i64 {
    if ttl > 0 { i64::from(ttl) } else { default }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_from_busy_signer_has_retry_pushback() {
        let busy = SignerError::Busy {
            retry_after: Duration::from_millis(40),
        };
        let busy_for_intermediate = IssueFailed::NoIntermediate(NotCertified {
            why: "the queue is full".to_owned(),
            retry_after: Some(Duration::from_millis(40)),
        });
        for failed in [
            IssueFailed::Issue(IssueError::Signer(busy)),
            busy_for_intermediate,
        ] {
            let status = Status::from(failed);
            assert_eq!(status.code(), tonic::Code::ResourceExhausted);
            assert!(status.message().contains("40 ms"), "{}", status.message());
            assert_eq!(pushback::told(&status), Some(Duration::from_millis(40)));
        }
    }

    #[test]
    fn ttl_or_default_zero_or_less_is_the_default() {
        assert_eq!(
            [1, 0, -1, i32::MIN].map(|ttl| ttl_or_default(ttl, 7)),
            [1, 7, 7, 7]
        );
    }
}
