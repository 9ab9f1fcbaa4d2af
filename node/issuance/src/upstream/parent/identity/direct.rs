//! Authenticates by node attestation, so that the machines of this cluster's nodes need no agent.
//!
//! The node becomes an agent of the upstream servers, finds the downstream entry below that agent,
//! and gets an X.509-SVID of the entry. The agent's SVID is stored for a restart, because a join
//! token works only once. The entry's SVID is requested again.

mod enrolled;
mod keys;
mod returns;
mod roots;
mod vouching;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use chancery_api::chancery::watch::v1::HeldAuthorities;
use chancery_api::spire::api::server::agent::v1 as api;
use chancery_api::spire::api::server::agent::v1::agent_client::AgentClient;
use chancery_api::spire::api::types;
use chancery_base::backoff::Backoff;
use chancery_base::environment;
use chancery_client::attest::x509pop::{Files, Holder};
use chancery_client::attest::{self, AttestError, own_bundle};
use chancery_client::credentials::{self, Svid};
use chancery_client::servers::{self, Servers};
use chancery_client::state::{Kept, Keys, State, Store};
use chancery_client::tls::{ClientIdentity, is_stranger};
use chancery_client::used::Used;
use chancery_client::wire;
use chancery_conditions::catalogue::authorities::PARENT_IDENTITY_NOT_STORED;
use chancery_identity::bundle::X509Authority;
use chancery_identity::x509_svid::{Purpose, VerifyError, verify_chain};
use rustls_pki_types::CertificateDer;
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::{Code, Status};
use zeroize::Zeroizing;

use super::super::call::{get_roots, trouble};
use super::super::{Enrolment, ReadLocalCluster};
use super::held::{self, Held};
use super::{Keeper, entry, tls};
use crate::upstream::{Proof, UpstreamError};

use chancery_base::secrets;

/// How often expiry is checked. Wall time may jump, so there is no longer sleep.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Range of the first pause after a failure, and longest pause.
const PAUSE: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// Shortest interval between two checks whether the servers still know this agent.
const DOUBTED_EVERY: Duration = Duration::from_secs(5 * 60);

pub(super) struct Direct {
    keeper: Keeper,
    trust_bundle: PathBuf,
    proof: Proof,
    store: Store,
    used: Used,
    local_cluster: ReadLocalCluster,
    /// The upstream servers, called as an agent.
    servers: Arc<Servers>,
    agent: Option<State>,
    /// The agent's last state, while its SVID has expired by this node's clock.
    expired: Option<State>,
    /// The parent has received this node's id since the agent's last SVID.
    is_reported: bool,
    /// The stored state is older than `agent`.
    is_unsaved: bool,
    /// A new key could not be stored, so the next SVID is requested for the stored one.
    keeps_key: bool,
    /// Which join token of an enrolment is tried next.
    token_number: u32,
    /// Roots in the servers' last trust bundle (DER); without them the configured bundle is
    /// trusted.
    roots: Option<Vec<Vec<u8>>>,
    /// The roots of a new configured bundle, which the next attestation trusts instead.
    roots_to_try: Option<Vec<Vec<u8>>>,
    /// Ids of tainted authorities of the upstream.
    tainted: BTreeSet<String>,
    /// SVID of the downstream entry.
    svid: Option<Svid>,
    /// Key identifiers of the issuers of the entry's last SVID, which is used until there is another.
    svid_issuers: Vec<String>,
    held: watch::Sender<Held>,
    /// The servers refused something: they may not know this agent any more.
    is_doubted: bool,
    doubted_at: Option<Instant>,
    /// Sequence number of this cluster's bundle when the upstream's was last requested.
    bundle_sequence: u64,
    /// From 0 to 1: spreads the renewals of a cluster's nodes.
    place: f64,
    /// When to vouch next for each hidden token of another member.
    vouch_at: BTreeMap<String, Instant>,
    /// A restore of the parent has lost the record of the agent, or of its SVID.
    must_renew: Arc<AtomicBool>,
}

impl Direct {
    /// # Errors
    /// The folder cannot be created, or the TLS provider fails.
    pub(super) fn new(
        keeper: Keeper,
        trust_bundle: PathBuf,
        proof: Proof,
        dir: &Path,
        local_cluster: ReadLocalCluster,
    ) -> Result<Self, UpstreamError> {
        let store = Store::open(dir, Keys::Disk).map_err(unusable)?;
        keeper.servers.set_cluster(store.cluster());
        keeper.servers.load_stolen_servers(&store);
        let nobody_yet = Some(keeper.trust(Vec::new()));
        Ok(Self {
            servers: Arc::new(keeper.servers.as_nobody(nobody_yet).map_err(tls)?),
            keeper,
            trust_bundle,
            proof,
            store,
            used: Used::load(dir),
            local_cluster,
            agent: None,
            expired: None,
            is_reported: false,
            is_unsaved: false,
            keeps_key: false,
            token_number: 0,
            roots: None,
            roots_to_try: None,
            tainted: BTreeSet::new(),
            svid: None,
            svid_issuers: Vec::new(),
            held: watch::Sender::new(None),
            is_doubted: false,
            doubted_at: None,
            bundle_sequence: 0,
            place: environment::fraction(),
            vouch_at: BTreeMap::new(),
            must_renew: Arc::default(),
        })
    }

    /// Keeps the SVIDs current, and reports their authorities. Never returns.
    pub(super) async fn keep(self) {
        let members = match self.proof {
            Proof::Enrolment(_) => self.keeper.members.clone(),
            // The operator has chosen the addresses.
            _ => watch::Sender::default(),
        };
        let reports = held::report(
            Arc::clone(&self.servers),
            self.store.clone(),
            self.held.subscribe(),
            members,
            Arc::clone(&self.must_renew),
        );
        let comparison =
            enrolled::compare_department(self.proof.clone(), Arc::clone(&self.local_cluster));
        tokio::join!(self.keep_svids(), reports, comparison);
    }

    /// Attests and renews what is due.
    async fn keep_svids(mut self) {
        let mut backoff = Backoff::new(PAUSE, PAUSE_MAX);
        if let Err(trouble) = self.load_agent() {
            self.keeper.failed(trouble);
        }
        loop {
            let checked = self.check().await;
            self.publish_held();
            let pause = match checked {
                Ok(()) => {
                    self.keeper.succeeded();
                    backoff.reset();
                    CHECK_INTERVAL
                }
                Err(trouble) => {
                    self.keeper.is_disconnected.store(true, Ordering::Relaxed);
                    self.keeper.failed(trouble);
                    backoff.next(environment::fraction())
                }
            };
            tokio::select! {
                () = tokio::time::sleep(pause) => {}
                () = self.keeper.doubts.notified() => {
                    self.svid = None;
                    // Repeated refusals must not cause a busy loop.
                    tokio::time::sleep(PAUSE).await;
                }
            }
        }
    }

    fn publish_held(&self) {
        let held = self.agent.as_ref().map(|agent| {
            let issuers = agent.svid.issuers().chain(self.svid_issuers.clone());
            let key_ids = BTreeSet::from_iter(issuers).into_iter().collect();
            HeldAuthorities { key_ids }
        });
        self.held
            .send_if_modified(|last| std::mem::replace(last, held.clone()) != held);
    }

    /// Call it before an SVID is requested. A report in the meantime would not have its authority.
    fn pause_reports(&self) {
        self.held.send_replace(None);
    }

    /// An enrolment names the parent's servers of its day, which are all replaced in time.
    fn follow_members(&mut self) {
        if !matches!(self.proof, Proof::Enrolment(_)) {
            return;
        }
        let mut members = self.keeper.members.borrow().clone();
        if members.is_empty() {
            // It is unknown which of the two lists is newer.
            let stored = self
                .last_state()
                .into_iter()
                .flat_map(|last| last.members.clone());
            let known = stored.chain((self.local_cluster)().parent_servers);
            members.extend(BTreeSet::from_iter(known));
        } else if let Some(agent) = self.agent.as_mut().filter(|agent| agent.members != members) {
            (agent.members, self.is_unsaved) = (members.clone(), true);
        }
        if !members.is_empty() {
            self.servers.set_members(members);
        }
    }

    /// Continues as the agent of an earlier run.
    fn load_agent(&mut self) -> Result<(), UpstreamError> {
        match self.store.load().map_err(unusable)? {
            Kept::Agent(state) => self.become_agent(state),
            Kept::Roots(roots) => {
                self.roots = Some(roots);
                Ok(())
            }
            Kept::Nothing => Ok(()),
        }
    }

    async fn check(&mut self) -> Result<(), UpstreamError> {
        self.follow_members();
        self.follow_recorded_roots()?;
        if self.is_unsaved {
            self.save();
        }
        let now = environment::now();
        if let Some(agent) = self.agent.take_if(|agent| agent.svid.has_expired(now)) {
            self.expired = Some(agent);
        } else if let Some(agent) = self.expired.take_if(|agent| !agent.svid.has_expired(now)) {
            // The clock was wrong.
            self.become_agent(agent)?;
        }
        let is_disconnected = self.keeper.is_disconnected.swap(false, Ordering::Relaxed);
        if is_disconnected {
            self.fetch_missed_roots().await?;
        }
        if is_disconnected && self.agent.is_some() {
            self.reconnect().await?;
        }
        self.is_doubted |= self.must_renew.swap(false, Ordering::Relaxed);
        let agent = self.ensure_agent().await;
        // An agent's SVID that cannot be renewed now is valid until it expires.
        if self.agent.is_some() {
            let sequence = (self.local_cluster)().bundle_sequence;
            if sequence != self.bundle_sequence || self.is_due(self.svid.as_ref()) {
                self.fetch_bundle().await?;
                self.bundle_sequence = sequence;
            }
            if self.is_due(self.svid.as_ref()) {
                let signed = self.sign().await;
                if matches!(signed, Err(UpstreamError::Refused(_))) {
                    // The servers may not know this agent any more, so it is checked now and then.
                    self.doubt_agent();
                }
                signed?;
            }
            self.report_member().await;
            self.vouch().await;
        }
        agent
    }

    /// Catches up with roots that the parent has replaced. The bundle is requested without a client
    /// certificate, because the servers refuse an SVID of a revoked root in the handshake.
    async fn reconnect(&mut self) -> Result<(), UpstreamError> {
        let known = self.agent.as_ref().map(|agent| agent.roots.clone());
        let known = known.unwrap_or_default();
        let mut bundle = self.public_bundle(known.clone()).await?;
        if bundle.as_ref().is_err_and(is_stranger)
            && let Some(new) = self.new_configured_roots()?
        {
            bundle = self.public_bundle(new).await?;
        }
        self.adopt_bundle(&bundle.map_err(|status| trouble(&status))?)?;
        let Some(agent) = &self.agent else {
            return Ok(());
        };
        let flaw = |svid: &Svid| {
            let chain: Vec<_> = svid
                .chain
                .iter()
                .map(|der| CertificateDer::from(&der[..]))
                .collect();
            let (domain, now) = (&self.keeper.trust_domain, environment::now());
            verify_chain(&chain, domain, &agent.roots, Purpose::Either, now).err()
        };
        self.svid
            .take_if(|svid| matches!(flaw(svid), Some(VerifyError::UnknownIssuer(_))));
        // The agent's SVID stays until there is another: the server may only have been behind.
        match flaw(&agent.svid) {
            Some(VerifyError::UnknownIssuer(_)) => self.return_or_attest().await,
            Some(VerifyError::NotYetValid) if !agent.reattestable => {
                // The parent's date was wrong, or this node's is. Then the SVID works, so no token is used.
                if let Err(error) = self.try_return().await? {
                    tracing::warn!(%error, "cannot replace this node's SVID, which is not valid yet");
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// Requests the bundle from servers below `roots`. The inner error is that of the call.
    async fn public_bundle(
        &self,
        roots: Vec<Vec<u8>>,
    ) -> Result<Result<types::Bundle, Status>, UpstreamError> {
        let servers = self.servers.as_nobody(Some(self.keeper.trust(roots)));
        Ok(servers.map_err(tls)?.call(get_roots).await)
    }

    fn doubt_agent(&mut self) {
        let now = Instant::now();
        if self.doubted_at.is_none_or(|at| now - at >= DOUBTED_EVERY) {
            self.doubted_at = Some(now);
            self.is_doubted = true;
        }
    }

    /// Whether an SVID is missing or must be renewed: before half of its lifetime has passed, or
    /// because its authority is tainted.
    fn is_due(&self, svid: Option<&Svid>) -> bool {
        svid.is_none_or(|svid| {
            let is_tainted = |id| self.tainted.contains(&id);
            // After the clock was set back, the SVID's age is unknown.
            !(svid.issued_at..svid.renew_at(self.place)).contains(&environment::now())
                || svid.authority_id().is_some_and(is_tainted)
        })
    }

    /// Ensures that there is a valid agent SVID.
    async fn ensure_agent(&mut self) -> Result<(), UpstreamError> {
        let Some(agent) = &self.agent else {
            return self.return_or_attest().await;
        };
        if !self.is_due(Some(&agent.svid)) && !std::mem::take(&mut self.is_doubted) {
            return Ok(());
        }
        if !agent.reattestable {
            match self.renew(agent).await {
                Ok(renewed) => return self.save_and_use(renewed),
                Err(status) if self.waits_for_unlock(&status) => {
                    self.is_doubted = true;
                    return Err(trouble(&status));
                }
                Err(status) if is_refusal(&status) => {
                    tracing::warn!(
                        error = status.message(),
                        "the parent did not renew this node's SVID; attesting again"
                    );
                }
                Err(status) => return Err(trouble(&status)),
            }
        }
        let attested = self.return_or_attest().await;
        // The next check tries again, so that a new join token works at once.
        self.is_doubted = attested.is_err();
        attested
    }

    async fn renew(&self, agent: &State) -> Result<State, Status> {
        self.pause_reports();
        let requested = self
            .next_key(&agent.svid)
            .map_err(|e| Status::internal(e.to_string()))?;
        let request = api::RenewAgentRequest {
            params: Some(api::AgentX509svidParams {
                csr: requested.csr.clone(),
            }),
        };
        let renewed = self.servers.call(|channel| {
            let request = servers::request(request.clone());
            async move { AgentClient::new(channel).renew_agent(request).await }
        });
        let svid = renewed.await?.into_inner().svid;
        let svid =
            svid.ok_or_else(|| Status::internal("the response to the renewal has no SVID"))?;
        Ok(State {
            svid: wire::svid(svid, requested.key, environment::now()),
            ..agent.clone()
        })
    }

    /// `own_token` replaces the tokens of an enrolment.
    async fn attest_once(
        &mut self,
        own_token: Option<Zeroizing<String>>,
    ) -> Result<(), UpstreamError> {
        let servers = self.begin_attestation()?;
        let token;
        let mut secret = None;
        let proof = match &self.proof {
            Proof::JoinToken(path) => {
                token = join_token(path)?;
                secret = Some(token.clone());
                attest::Proof::JoinToken(&token)
            }
            Proof::Enrolment(_) if own_token.is_some() => {
                secret.clone_from(&own_token);
                token = own_token.unwrap_or_default();
                attest::Proof::JoinToken(&token)
            }
            Proof::Enrolment(path) => {
                let enrolment = Enrolment::read(path).map_err(unusable)?;
                token = enrolment.join_token(self.token_number % enrolment.nodes);
                // All its tokens get the same key, because a restart begins with the first one.
                secret = Some(Zeroizing::new(enrolment.token));
                let local = (self.local_cluster)();
                let member = attest::Member {
                    cluster_id: local.member_of,
                    node_id: local.node_id,
                };
                attest::Proof::MemberToken(&token, member)
            }
            Proof::X509Pop {
                private_key,
                certificate,
                intermediates,
            } => {
                let files = Files {
                    private_key: private_key.clone(),
                    certificate: certificate.clone(),
                    intermediates: intermediates.clone(),
                };
                attest::Proof::Attestor(Box::new(Holder::load(&files).map_err(unusable)?))
            }
        };
        let key = match &secret {
            Some(secret) => self.key_for_token(secret)?,
            None => credentials::generate().map_err(unusable)?,
        };
        let attested = attest::attest(&servers, &proof, key, &self.keeper.trust_domain).await;
        let state = self.end_attestation(attested)?;
        self.become_agent(state)?;
        self.save();
        if !self.is_unsaved {
            self.store.forget_token_key();
        }
        Ok(())
    }

    /// The servers, called without a client certificate.
    fn begin_attestation(&self) -> Result<Servers, UpstreamError> {
        self.pause_reports();
        let roots = match self.roots_to_try.as_ref().or(self.roots.as_ref()) {
            Some(roots) => roots.clone(),
            None => self.read_configured()?.roots,
        };
        self.servers
            .as_nobody(Some(self.keeper.trust(roots)))
            .map_err(tls)
    }

    fn end_attestation(
        &mut self,
        attested: Result<attest::Attested, AttestError>,
    ) -> Result<State, UpstreamError> {
        if attested.as_ref().is_err_and(AttestError::is_stranger) {
            // Attempts alternate between the known roots and a new configured bundle.
            self.roots_to_try = match self.roots_to_try {
                Some(_) => None,
                None => self.new_configured_roots()?,
            };
        }
        let attested = attested.map_err(|error| not_attested(&error, &self.proof))?;
        let roots = attested.bundle.roots();
        self.note_configured(&roots);
        Ok(State {
            svid: attested.svid,
            roots,
            reattestable: attested.reattestable,
            members: Vec::new(),
        })
    }

    fn become_agent(&mut self, state: State) -> Result<(), UpstreamError> {
        let trust = self.keeper.trust(state.roots.clone());
        let identity = identity(&state.svid);
        self.servers.become_known(trust, &identity).map_err(tls)?;
        // Another agent has other entries.
        let before = self.agent.as_ref().map(|agent| &agent.svid.id);
        if before.is_some_and(|id| *id != state.svid.id) {
            self.svid = None;
        }
        (self.roots, self.roots_to_try) = (Some(state.roots.clone()), None);
        (self.expired, self.is_reported) = (None, state.reattestable);
        self.agent = Some(state);
        Ok(())
    }

    /// A failure, such as a full disk, matters only at the next start. It is repeated.
    fn save(&mut self) {
        let Some(agent) = self.last_state() else {
            return;
        };
        let saved = self.store.save(agent);
        if let Err(error) = &saved {
            tracing::error!(%error, "cannot store this node's identity at the parent; keeping the stored key");
        }
        self.is_unsaved = saved.is_err();
        let cause = saved
            .err()
            .map(|why| format!("the identity at the parent cannot be stored: {why}"));
        PARENT_IDENTITY_NOT_STORED.set("", cause);
    }

    /// Requests the upstream's roots and trusts them from now on.
    async fn fetch_bundle(&mut self) -> Result<(), UpstreamError> {
        let bundle = self.servers.call(get_roots).await;
        self.adopt_bundle(&bundle.map_err(|status| trouble(&status))?)
    }

    fn adopt_bundle(&mut self, bundle: &types::Bundle) -> Result<(), UpstreamError> {
        let bundle = own_bundle(bundle, &self.keeper.trust_domain);
        let bundle =
            bundle.map_err(|why| UpstreamError::Refused(format!("the parent's bundle: {why}")))?;
        let tainted = bundle.x509_authorities.iter().filter(|a| a.is_tainted());
        self.tainted = tainted.map(X509Authority::authority_id).collect();
        self.note_configured(&bundle.roots());
        self.adopt_roots(bundle.roots())
    }

    async fn sign(&mut self) -> Result<(), UpstreamError> {
        let Some(agent) = &self.agent else {
            return Ok(());
        };
        self.pause_reports();
        let svid = entry::sign(&self.servers, &agent.svid.id).await?;
        let roots = agent.roots.clone();
        self.keeper
            .authenticate(&svid.id, svid.expires_at, &identity(&svid), roots)?;
        self.svid_issuers = svid.issuers().collect();
        self.svid = Some(svid);
        Ok(())
    }
}

fn identity(svid: &Svid) -> ClientIdentity {
    ClientIdentity {
        chain: svid.chain.clone(),
        key: svid.key.to_vec(),
    }
}

/// Whether a server refuses this agent permanently.
fn is_refusal(status: &Status) -> bool {
    matches!(
        status.code(),
        Code::PermissionDenied | Code::Unauthenticated | Code::NotFound
    )
}

fn join_token(path: &Path) -> Result<Zeroizing<String>, UpstreamError> {
    let read = secrets::join_token(path).read_text();
    read.map_err(|e| UpstreamError::Unusable(format!("the parent's join token {e}")))
}

fn not_attested(error: &AttestError, proof: &Proof) -> UpstreamError {
    match (error, proof) {
        (AttestError::Call(status), Proof::JoinToken(path)) if is_refusal(status) => {
            UpstreamError::Refused(format!(
                "{}; a join token works only once and expires: create another one at the parent with `chancery token \
                 generate` and put it into {}",
                status.message(),
                path.display()
            ))
        }
        (AttestError::Call(status), Proof::Enrolment(path))
            if is_refusal(status) || status.code() == Code::InvalidArgument =>
        {
            UpstreamError::Refused(format!(
                "{}; the token in {} has expired or other nodes have used it up",
                status.message(),
                path.display()
            ))
        }
        (AttestError::Call(status), Proof::X509Pop { certificate, .. }) if is_refusal(status) => {
            UpstreamError::Refused(format!(
                "{}; the parent refuses the x509pop certificate {}: check that the parent's configuration has its CA, \
                 and that the agent is not banned (`chancery host list -banned`)",
                status.message(),
                certificate.display()
            ))
        }
        (AttestError::Call(status), _) => trouble(status),
        (AttestError::Bundle(_), _) => UpstreamError::Refused(error.to_string()),
        (AttestError::Key(_), _) => unusable(error),
    }
}

fn unusable(error: impl ToString) -> UpstreamError {
    UpstreamError::Unusable(error.to_string())
}
