//! The one sequence by which a credential leaves this node:
//!
//! 1. [`SvidSigner::begin`] checks that the state is fresh and that the audit log works.
//! 2. The methods of [`Signing`] sign. Each keeps its credential, and returns a [`Sealed`] ticket.
//! 3. [`Signing::finish`] records the holder, writes the audit events, and checks again.
//! 4. Only its result, [`Released`], exchanges a ticket for the credential.
//!
//! The holder is recorded before the events are written, because an agent's SPIFFE ID can contain its
//! join token, which is secret until that command has used it up.

mod events;
mod job;
mod release;

use std::marker::PhantomData;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use chancery_audit::Audit;
use chancery_cluster::state_handle::StateHandle;
use chancery_identity::access_token;
use chancery_identity::id::SpiffeId;
use chancery_identity::key::PublicKey;
use chancery_identity::swarm::{Membership, User};
use chancery_identity::wit_svid::Confirmation;
use chancery_raft_store::Actor;
use chancery_raft_store::model::Entry;
use tonic::Status;

pub use self::job::Job;
pub use self::release::{Holder, ProxyPod, Released};
use crate::authority::{IssueFailed, Issuer, Mint, SignedToken, Term, WagRequest, X509Svid};
use crate::issue::Subject;
use crate::ledger::{Ledger, SigningCall};

/// Signs the credentials that callers request. Cheap to clone.
#[derive(Clone)]
pub struct SvidSigner {
    state: StateHandle,
    issuer: Issuer,
    ledger: Ledger,
    audit: Audit,
}

impl SvidSigner {
    /// Signs with `issuer`.
    pub fn new(state: StateHandle, issuer: Issuer, ledger: Ledger, audit: Audit) -> Self {
        Self {
            state,
            issuer,
            ledger,
            audit,
        }
    }

    /// Begins the signing for one call. Read the state that decides about the call after this.
    ///
    /// # Errors
    /// UNAVAILABLE: this node must not issue now.
    pub async fn begin<'a>(&'a self, actor: &'a Actor) -> Result<Signing<'a>, Status> {
        let signing = self.begin_own(actor).await?;
        signing.ensure_audited()?;
        Ok(signing)
    }

    /// The same for a call in which an agent or a downstream server may renew its own credentials. Those are issued
    /// even while the audit log fails, because the cluster must stay able to repair itself. [`Signing::finish`]
    /// releases no others then.
    ///
    /// # Errors
    /// UNAVAILABLE: this node's state is not fresh.
    pub async fn begin_own<'a>(&'a self, actor: &'a Actor) -> Result<Signing<'a>, Status> {
        self.state.ensure_fresh().await?;
        Ok(Signing {
            signer: self,
            actor,
            ends_by: i64::MAX,
            call: OnceLock::new(),
            signed: Mutex::default(),
        })
    }

    /// The audit log's refusal, in the form that sends SPIRE's agent to another node too.
    fn without_events(&self, refusal: &Status) -> Status {
        self.state.refusing_workloads(refusal.message().to_owned())
    }
}

/// The credentials of one call, until they are released. Dropping it destroys them.
pub struct Signing<'a> {
    signer: &'a SvidSigner,
    actor: &'a Actor,
    ends_by: i64,
    /// Set before the first authority is chosen. A survey of holders waits until it is dropped.
    call: OnceLock<SigningCall>,
    signed: Mutex<Vec<Signed>>,
}

/// Stands for a signed credential of type `T`, which [`Released`] returns.
#[must_use]
#[derive(Debug)]
pub struct Sealed<T> {
    index: usize,
    expires_at: i64,
    credential: PhantomData<T>,
}

impl<T> Sealed<T> {
    /// When the credential expires, in Unix seconds.
    pub fn expires_at(&self) -> i64 {
        self.expires_at
    }
}

/// What a command records about a certificate.
#[derive(Clone, Debug, Default)]
pub struct Description {
    /// Decimal.
    pub serial: String,
    /// The authority that signed it.
    pub authority_id: String,
    /// Unix seconds.
    pub issued_at: i64,
    /// Unix seconds.
    pub expires_at: i64,
}

/// What the identities of one call to a swarm have in common.
#[derive(Debug)]
pub struct SwarmCall {
    /// `minted`, `renewed`, `extended` or `exchanged`.
    pub how: &'static str,
    /// Their task.
    pub task: String,
    /// Their rights.
    pub membership: Membership,
    /// The user for whom they act.
    pub user: Option<User>,
    /// 1 if a minter created them, 2 for children, and so on.
    pub generation: u32,
    /// The `jti` of the WAG that is exchanged.
    pub grant: Option<String>,
    /// The `iss` claim of the swarm.
    pub issuer: Option<String>,
    /// The `iss` claim of its access tokens.
    pub access_issuer: Option<String>,
    /// Lifetime of their credentials.
    pub term: Term,
}

struct Signed {
    credential: Credential,
    basis: Basis,
}

enum Credential {
    Certificate(X509Svid),
    Token(SignedToken),
}

/// Why a credential was signed.
enum Basis {
    Entry(Arc<Entry>),
    /// With the DNS names and the subject of a certificate.
    Minted(Vec<String>, Option<Box<Subject>>),
    /// With the attestor, unless the agent renews.
    Agent(Option<String>),
    Downstream {
        entry_id: String,
        subject_key_id: String,
    },
    Swarm(Arc<SwarmCall>),
}

type Certificate = Result<Sealed<X509Svid>, IssueFailed>;
type Token = Result<Sealed<SignedToken>, IssueFailed>;

impl Signing<'_> {
    /// After [`SvidSigner::begin_own`], call it before signing for a workload.
    ///
    /// # Errors
    /// UNAVAILABLE: this node cannot write the events.
    pub fn ensure_audited(&self) -> Result<(), Status> {
        let writable = self.signer.audit.ensure_writable();
        writable.map_err(|status| self.signer.without_events(&status))
    }

    /// The X.509-SVIDs and JWT-SVIDs of workloads expire by this Unix second.
    #[must_use]
    pub fn ending_by(self, ends_by: i64) -> Self {
        Self { ends_by, ..self }
    }

    /// Signs the X.509-SVID of a workload.
    pub async fn workload_x509(&self, entry: Arc<Entry>, key: &PublicKey) -> Certificate {
        let svid = self
            .issuer()
            .sign_workload_svid(&entry, key, self.ends_by)
            .await?;
        Ok(self.certificate(svid, Basis::Entry(entry)))
    }

    /// Signs the JWT-SVID of a workload. `id` is the SPIFFE ID of its entry.
    pub async fn workload_jwt(
        &self,
        id: &SpiffeId,
        entry: Arc<Entry>,
        audience: Vec<String>,
    ) -> Token {
        let svid = self
            .issuer()
            .sign_jwt_svid(id, &entry, audience, self.ends_by)
            .await?;
        Ok(self.token(svid, Basis::Entry(entry)))
    }

    /// Signs the WIT-SVID of a workload. `id` is the SPIFFE ID of its entry.
    pub async fn workload_wit(&self, id: &SpiffeId, entry: Arc<Entry>, key: Confirmation) -> Token {
        let svid = self
            .issuer()
            .sign_wit_svid(id, key, entry.wit_svid_ttl)
            .await?;
        Ok(self.token(svid, Basis::Entry(entry)))
    }

    /// Signs an X.509-SVID for an administrator.
    pub async fn mint_x509(&self, mint: Mint<'_>) -> Certificate {
        let basis = Basis::Minted(mint.dns_names.clone(), Some(Box::new(mint.subject.clone())));
        Ok(self.certificate(self.issuer().mint_x509(mint).await?, basis))
    }

    /// Signs a JWT-SVID for an administrator. `ttl` is in seconds; the default if 0 or less.
    pub async fn mint_jwt(&self, id: &SpiffeId, audience: Vec<String>, ttl: i32) -> Token {
        let svid = self.issuer().mint_jwt(id, audience, ttl).await?;
        Ok(self.token(svid, Basis::Minted(Vec::new(), None)))
    }

    /// The same for a WIT-SVID.
    pub async fn mint_wit(&self, id: &SpiffeId, key: Confirmation, ttl: i32) -> Token {
        let svid = self.issuer().sign_wit_svid(id, key, ttl).await?;
        Ok(self.token(svid, Basis::Minted(Vec::new(), None)))
    }

    /// Signs an agent's own SVID: after `attestor` has accepted it, or else for a renewal.
    pub async fn agent(
        &self,
        id: &SpiffeId,
        key: &PublicKey,
        attestor: Option<&str>,
    ) -> Certificate {
        let svid = self.issuer().sign_agent_svid(id, key).await?;
        Ok(self.certificate(svid, Basis::Agent(attestor.map(str::to_owned))))
    }

    /// Signs a CA certificate for the downstream server of this entry.
    pub async fn downstream_ca(&self, entry_id: &str, key: &PublicKey, ttl: i32) -> Certificate {
        let basis = Basis::Downstream {
            entry_id: entry_id.to_owned(),
            subject_key_id: hex::encode(key.ski()),
        };
        Ok(self.certificate(self.issuer().sign_downstream_ca(key, ttl).await?, basis))
    }

    /// Signs the X.509-SVID of an identity of a swarm.
    pub async fn swarm_x509(
        &self,
        call: &Arc<SwarmCall>,
        id: &SpiffeId,
        key: &PublicKey,
    ) -> Certificate {
        let svid = self.issuer().sign_swarm_svid(id, key, call.term).await?;
        Ok(self.certificate(svid, Basis::Swarm(Arc::clone(call))))
    }

    /// Signs its JWT-SVID.
    pub async fn swarm_jwt(&self, call: &Arc<SwarmCall>, id: &SpiffeId, audience: &str) -> Token {
        let svid =
            self.issuer()
                .sign_jwt(id, vec![audience.to_owned()], call.term, true, Vec::new());
        Ok(self.token(svid.await?, Basis::Swarm(Arc::clone(call))))
    }

    /// Signs its WIT-SVID.
    pub async fn swarm_wit(
        &self,
        call: &Arc<SwarmCall>,
        id: &SpiffeId,
        key: Confirmation,
    ) -> Token {
        let (issuer, membership) = (call.issuer.as_deref(), &call.membership);
        let svid = self.issuer().sign_swarm_wit(
            id,
            key,
            issuer,
            membership,
            call.user.as_ref(),
            call.term,
        );
        Ok(self.token(svid.await?, Basis::Swarm(Arc::clone(call))))
    }

    /// Signs its access token for a resource.
    pub async fn swarm_access_token(
        &self,
        call: &Arc<SwarmCall>,
        id: &SpiffeId,
        resource: &str,
    ) -> Token {
        // The configuration has one if access tokens are enabled. An empty one is not signed.
        let issuer = call.access_issuer.as_deref().unwrap_or_default();
        let mut claims =
            access_token::Claims::new(issuer, id.as_str(), resource, &call.membership.scopes);
        if let Some(user) = &call.user {
            claims.act_for(user, call.generation);
        }
        let token = self
            .issuer()
            .sign_access_token(id, claims, call.term)
            .await?;
        Ok(self.token(token, Basis::Swarm(Arc::clone(call))))
    }

    /// Signs its WAG.
    pub async fn swarm_wag(
        &self,
        call: &Arc<SwarmCall>,
        id: &SpiffeId,
        audience: &str,
        is_for_own_issuer: bool,
    ) -> Token {
        let request = WagRequest {
            // The configuration has one if WAGs are enabled. An empty one is not signed.
            issuer: call.issuer.as_deref().unwrap_or_default(),
            audience,
            membership: &call.membership,
            user: call.user.as_ref(),
            is_for_own_issuer,
        };
        let wag = self.issuer().sign_wag(id, request, call.term).await?;
        Ok(self.token(wag, Basis::Swarm(Arc::clone(call))))
    }

    /// What the command that records a certificate needs.
    pub fn describe(&self, sealed: &Sealed<X509Svid>) -> Description {
        let signed = self.signed();
        let svid = signed.get(sealed.index).and_then(Signed::certificate);
        svid.map_or_else(Description::default, |svid| Description {
            serial: svid.serial.clone(),
            authority_id: svid.authority_id.clone(),
            issued_at: svid.issued_at,
            expires_at: svid.expires_at,
        })
    }

    fn issuer(&self) -> &Issuer {
        self.call.get_or_init(|| self.signer.ledger.begin_signing());
        &self.signer.issuer
    }

    fn certificate(&self, svid: X509Svid, basis: Basis) -> Sealed<X509Svid> {
        self.seal(svid.expires_at, Credential::Certificate(svid), basis)
    }

    fn token(&self, token: SignedToken, basis: Basis) -> Sealed<SignedToken> {
        self.seal(token.expires_at, Credential::Token(token), basis)
    }

    fn seal<T>(&self, expires_at: i64, credential: Credential, basis: Basis) -> Sealed<T> {
        let mut signed = self.signed();
        signed.push(Signed { credential, basis });
        Sealed {
            index: signed.len() - 1,
            expires_at,
            credential: PhantomData,
        }
    }

    fn signed(&self) -> MutexGuard<'_, Vec<Signed>> {
        self.signed.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Signed {
    fn certificate(&self) -> Option<&X509Svid> {
        match &self.credential {
            Credential::Certificate(svid) => Some(svid),
            Credential::Token(_) => None,
        }
    }

    fn token(&self) -> Option<&SignedToken> {
        match &self.credential {
            Credential::Certificate(_) => None,
            Credential::Token(token) => Some(token),
        }
    }
}
