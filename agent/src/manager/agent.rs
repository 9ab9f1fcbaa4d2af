//! The agent's own SVID, the bundle that it trusts, and what to do when the cluster refuses it.
//!
//! [`schedule`] decides when the SVID is replaced, [`renewal`] saves the next one before it is used, and
//! [`returns`] gets one when the current one does not work. [`unknown_servers`] handles
//! servers without a certificate of a trusted CA.

mod displaced;
mod renewal;
mod returns;
mod schedule;
mod state_file;
mod unknown_servers;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use chancery_api::spire::api::server::agent::v1 as api;
use chancery_api::spire::api::server::agent::v1::agent_client::AgentClient;
use chancery_api::spire::api::types::permission_denied_details::Reason;
use chancery_base::environment;
use chancery_client::attest as protocol;
use chancery_client::credentials;
use chancery_client::locks::is_host_locked;
use chancery_client::proxy::Proxy;
use chancery_client::servers::Servers;
use chancery_client::state::{State, Store};
use chancery_client::tls::{Credential as _, Trust, clock_advice, is_stranger};
use chancery_client::used::Used;
use chancery_conditions::catalogue::agent::{AGENT_REFUSED, CLUSTER_CALL_FAILING, HOST_LOCKED};
use rustls::sign::CertifiedKey;
use tonic::transport::Channel;
use tonic::{Code, Status};
use zeroize::Zeroizing;

use self::displaced::Displacements;
use self::schedule::Doubts;
use self::state_file::StateFile;
use super::AgentError;
use super::arrival::Arrival;
use super::restart::{Owner, RestartCache, Saved};
use super::status::LastSync;
use crate::acceptance::ServerClock;
use crate::attest::{self, AttestError, Standing, UnknownServers, address_advice};
use crate::config::Config;
use crate::locks::Locks;
use crate::plugins::{AgentPlugins, OwnCredential};
use crate::refusals::denial_reason;
use crate::revocations::Revocations;
use crate::snapshot::Snapshots;
use crate::telemetry::{self, ServerCall};

/// Longest wait for the disk.
const SAVE_WAIT: Duration = Duration::from_secs(30);
/// The same before a refused agent exits. It serves workloads meanwhile.
const SET_ASIDE_WAIT: Duration = Duration::from_secs(5);

/// An error between this agent and the cluster. A retry may succeed, unless it is `Fatal`.
#[derive(Debug, thiserror::Error)]
pub(super) enum ClusterError {
    #[error("{}: {} ({:?}){}{}", .0, .1.message(), .1.code(), clock_advice(.1), address_advice(.1))]
    Call(&'static str, Status),
    #[error("cannot return with the last SVID: {} ({:?})", .0.message(), .0.code())]
    ReturnRefused(Status),
    #[error("{0}")]
    Response(String),
    #[error(transparent)]
    Fatal(#[from] AgentError),
}

/// SPIRE's words for a failed sync.
pub(super) const SYNC_FAILED: &str = "failed to fetch authorized entries";

/// The error of a call whose purpose is `what`.
pub(super) fn call_failed(what: &'static str) -> impl Fn(Status) -> ClusterError {
    move |status| ClusterError::Call(what, status)
}

/// The status code of a result, for metrics.
pub(super) fn code_of<T>(result: &Result<T, ClusterError>) -> Code {
    match result {
        Ok(_) => Code::Ok,
        Err(ClusterError::Call(_, status) | ClusterError::ReturnRefused(status)) => status.code(),
        Err(_) => Code::Unknown,
    }
}

/// Records the result of a call to the cluster in the metrics and the conditions.
pub(super) fn record_call<T>(call: ServerCall, result: &Result<T, ClusterError>, took: Duration) {
    telemetry::server_call(call, code_of(result), took);
    match result {
        Ok(_) => CLUSTER_CALL_FAILING.clear(call.name()),
        // The servers answer, and `host_locked` names the cause.
        Err(ClusterError::Call(_, status)) if is_host_locked(status) => {
            CLUSTER_CALL_FAILING.clear(call.name());
        }
        // It ends by itself if the call is not needed any more.
        Err(error) => CLUSTER_CALL_FAILING.note(call.name(), error),
    }
}

pub(super) struct Agent {
    config: Config,
    token: Option<Zeroizing<String>>,
    pub(super) store: Store,
    plugins: AgentPlugins,
    servers: Arc<Servers>,
    state: Mutex<State>,
    /// Of the SVID in `state`; `None` if its age is unknown.
    arrival: Mutex<Option<Arrival>>,
    /// The trust bundle and join token that were used last.
    used: Arc<Used>,
    /// Roots (DER) of a new configured trust bundle. Trusted instead of those in `state` until a
    /// server has answered.
    configured: Mutex<Option<Vec<Vec<u8>>>>,
    /// Whether a server has sent its bundle since the agent started.
    has_bundle: AtomicBool,
    snapshots: Snapshots,
    /// Locked while the identity is replaced, so that this happens once at a time.
    replacement: tokio::sync::Mutex<Displacements>,
    unknown_servers: Mutex<UnknownServers>,
    /// Increased when the agent may have moved to another cluster.
    cluster_generation: AtomicU64,
    file: StateFile,
    /// Seconds after the expiry of its SVID in which the agent may return, as a server last said.
    /// `None` until one has.
    return_window: Mutex<Option<u32>>,
    doubts: Doubts,
    is_locked: AtomicBool,
    pub(super) server_clock: Arc<ServerClock>,
    pub(super) last_sync: LastSync,
    pub(super) locks: Locks,
    /// DER of the cluster's CAs, if it has an upstream CA and its servers have sent them.
    pub(super) cluster_cas: Mutex<Vec<Vec<u8>>>,
    pub(super) revocations: Revocations,
    pub(super) restart_cache: RestartCache,
    /// A restore has lost the record of its SVID.
    must_renew: AtomicBool,
}

impl Agent {
    /// Continues with the stored state, or attests. Also returns what its previous process has served, if
    /// that was the same agent.
    pub(super) async fn start(
        config: Config,
        token: Option<Zeroizing<String>>,
        plugins: AgentPlugins,
        snapshots: Snapshots,
    ) -> Result<(Self, Option<Saved>), AgentError> {
        let dir = &config.data_dir;
        let version = env!("CARGO_PKG_VERSION");
        tracing::info!(data_dir = %dir.display(), version, "Starting agent");
        let store = Store::open(dir, config.keys)?;
        let no_roots = Trust {
            trust_domain: config.trust_domain.clone(),
            roots: Vec::new(),
        };
        let servers = Servers::new(config.servers.clone(), Some(no_roots), Proxy::of_process()?)?;
        let servers = servers.with_late_pings();
        servers.set_cluster(store.cluster());
        servers.avoid_stolen_servers(store.members());
        servers.load_stolen_servers(&store);
        let used = Arc::new(Used::load(dir));
        let started_at = environment::now();
        let restart_cache = RestartCache::open(&config);
        let saved = restart_cache.load(&config);
        let can_serve = |state: &State| {
            let is_trusted = |root: &Vec<u8>| state.roots.contains(root);
            saved.as_ref().is_some_and(|saved| {
                saved.owner == Owner::new(&state.svid, &servers, &config)
                    && saved.registry.bundle.roots().iter().any(is_trusted)
            })
        };
        let context = attest::AttestContext {
            servers: &servers,
            config: &config,
            token: token.as_ref().map(|token| token.as_str()),
            last: None,
            is_reattestable: false,
            store: &store,
            used: &used,
            plugins: &plugins,
        };
        let (state, standing) = attest::load_or_attest(context, can_serve).await?;
        let resumes = matches!(standing, Standing::Valid | Standing::Expired) && can_serve(&state);
        let mut saved = saved.filter(|_| resumes);
        servers.set_members(state.members.clone());
        let is_new = (started_at..=environment::now()).contains(&state.svid.issued_at);
        let agent = Self {
            arrival: Mutex::new(match is_new {
                true => Some(Arrival::of(&state.svid)),
                false => Arrival::of_stored(&state.svid, environment::now()),
            }),
            file: StateFile::new(store.clone()),
            store,
            plugins,
            servers: Arc::new(servers),
            state: Mutex::new(state),
            used,
            configured: Mutex::default(),
            has_bundle: AtomicBool::new(false),
            snapshots,
            replacement: tokio::sync::Mutex::default(),
            unknown_servers: Mutex::default(),
            cluster_generation: AtomicU64::new(0),
            return_window: Mutex::default(),
            doubts: Doubts::default(),
            is_locked: AtomicBool::new(false),
            server_clock: Arc::new(ServerClock::new(environment::now())),
            last_sync: LastSync::default(),
            cluster_cas: Mutex::new(saved.iter().flat_map(|s| s.cluster_cas.clone()).collect()),
            restart_cache,
            locks: Locks::open(&config.data_dir),
            revocations: Revocations::open(&config.data_dir),
            must_renew: AtomicBool::new(false),
            token,
            config,
        };
        agent.become_known(&agent.state())?;
        if standing == Standing::SetAside {
            agent.file.set_aside();
        }
        if standing == Standing::Expired && saved.is_some() && agent.is_return_refused().await {
            saved = None;
        }
        if saved.is_none() {
            agent.restart_cache.clear();
        }
        // With SVIDs to serve, it returns while it runs, as it would have without the restart.
        if matches!(standing, Standing::Expired | Standing::SetAside) && saved.is_none() {
            Box::pin(agent.return_at_start()).await?;
        }
        agent.servers.prefer_near(agent.config.region.clone());
        Ok((agent, saved))
    }

    pub(super) fn config(&self) -> &Config {
        &self.config
    }

    pub(super) fn servers(&self) -> &Arc<Servers> {
        &self.servers
    }

    /// Changes when the agent may have moved to another cluster, so that its registry must be read
    /// again.
    pub(super) fn cluster_generation(&self) -> u64 {
        self.cluster_generation.load(Ordering::Acquire)
    }

    /// Calls a server by [`Servers::call`]. A success shows that a trusted server exists.
    pub(super) async fn call<T, F>(&self, ask: impl FnMut(Channel) -> F) -> Result<T, Status>
    where
        F: Future<Output = Result<T, Status>>,
    {
        let answer = self.servers.call(ask).await;
        if answer.is_ok() {
            self.note_known_server();
        }
        answer
    }

    /// Called when a trusted server has answered.
    pub(super) fn note_known_server(&self) {
        self.unknown_servers().reset();
        self.doubts.note_success();
    }

    pub(super) fn take_on(&self, duties: chancery_api::chancery::watch::v1::Duties) {
        self.revocations.set_has_swarms(duties.follows_revocations);
        self.must_renew.store(duties.must_renew, Ordering::Relaxed);
    }

    pub(super) fn is_reattestable(&self) -> bool {
        self.state().reattestable
    }

    pub(super) fn is_locked(&self) -> bool {
        self.is_locked.load(Ordering::Relaxed)
    }

    pub(super) fn set_locked(&self, is_locked: bool) {
        if !self.is_locked.swap(is_locked, Ordering::Relaxed) && is_locked {
            tracing::warn!("this host is locked; waiting for `chancery unlock -host`");
        }
        let cause = "this host is locked; the agent serves no SVIDs until it is unlocked";
        HOST_LOCKED.set("", is_locked.then_some(cause));
    }

    fn unknown_servers(&self) -> MutexGuard<'_, UnknownServers> {
        self.unknown_servers
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn configured(&self) -> MutexGuard<'_, Option<Vec<Vec<u8>>>> {
        let configured = self.configured.lock();
        configured.unwrap_or_else(PoisonError::into_inner)
    }

    fn tls_identity(&self, state: &State) -> (Trust, OwnCredential) {
        let trust = Trust {
            trust_domain: self.config.trust_domain.clone(),
            roots: self.configured().as_ref().unwrap_or(&state.roots).clone(),
        };
        (trust, self.plugins.credential(&state.svid))
    }

    /// The agent's SVID, for TLS.
    pub(super) fn certified_key(&self) -> Result<Arc<CertifiedKey>, rustls::Error> {
        // With the lock, so that a replaced key does not count as the current one.
        let state = self.state();
        self.plugins.credential(&state.svid).certified_key()
    }

    fn attest_context<'a>(&'a self, token: Option<&'a str>) -> attest::AttestContext<'a> {
        attest::AttestContext {
            servers: &self.servers,
            config: &self.config,
            token,
            last: None,
            is_reattestable: self.is_reattestable(),
            store: &self.store,
            used: &self.used,
            plugins: &self.plugins,
        }
    }

    fn become_known(&self, state: &State) -> Result<(), AgentError> {
        let (trust, identity) = self.tls_identity(state);
        Ok(self.servers.become_known(trust, &identity)?)
    }

    pub(super) fn svid(&self) -> credentials::Svid {
        self.state().svid.clone()
    }

    /// The roots (DER) that the agent has stored.
    pub(super) fn roots(&self) -> Vec<Vec<u8>> {
        self.state().roots.clone()
    }

    /// The agent's SVID; `None` if the file on disk has an older one.
    pub(super) fn saved_svid(&self) -> Option<credentials::Svid> {
        let state = self.state();
        self.file.is_current().then(|| state.svid.clone())
    }

    /// Replaces the agent's identity.
    async fn replace(&self, next: State) -> Result<(), AgentError> {
        self.set_state(next);
        if !self.is_reattestable() {
            self.is_written().await;
        }
        self.become_known(&self.state())
    }

    /// Waits for the disk, and returns whether it has the last change.
    async fn is_written(&self) -> bool {
        let svid = self.svid();
        let lifetime = Duration::from_secs(svid.expires_at.abs_diff(svid.issued_at));
        self.file.written((lifetime / 10).min(SAVE_WAIT)).await
    }

    fn set_state(&self, next: State) {
        let mut state = self.state();
        if next.svid.chain != state.svid.chain {
            *chancery_base::lock(&self.arrival) = Some(Arrival::of(&next.svid));
            crate::earlier_roots::remove(&self.config.data_dir);
        }
        *state = State {
            members: std::mem::take(&mut state.members),
            ..next
        };
        *self.configured() = None;
        self.must_renew.store(false, Ordering::Relaxed);
        self.file.save_current(&state);
        self.doubts.reset();
        self.set_locked(false);
        AGENT_REFUSED.clear("");
        CLUSTER_CALL_FAILING.clear(ServerCall::Renew.name());
    }

    /// Trusts these roots (DER), which a server sent.
    pub(super) fn trust(&self, roots: Vec<Vec<u8>>) -> Result<(), AgentError> {
        let mut state = self.state();
        let configured = self.configured().take();
        let is_first = !self.has_bundle.swap(true, Ordering::AcqRel);
        if state.roots == roots && configured.is_none() && !is_first {
            return Ok(());
        }
        let trusted = configured.as_ref().unwrap_or(&state.roots).clone();
        let (config, used) = (self.config.clone(), Arc::clone(&self.used));
        tokio::task::spawn_blocking(move || {
            attest::note_configured_bundle(&config, &used, &trusted)
        });
        if state.roots == roots && configured.is_none() {
            return Ok(());
        }
        state.roots = roots;
        self.file.save(&state);
        let (trust, identity) = self.tls_identity(&state);
        Ok(self.servers.trust(trust, &identity)?)
    }

    /// Sets the members of the cluster, each as `host:port`.
    pub(super) fn set_members(&self, members: Vec<String>) {
        let mut state = self.state();
        if state.members != members {
            state.members.clone_from(&members);
            self.file.save(&state);
            self.servers.set_members(members);
        }
    }

    /// Waits a short time for a replacement of the agent's SVID that is under way.
    pub(super) async fn until_replaced(&self, limit: Duration) {
        // A renewal that hangs must not stop other calls.
        let _ = tokio::time::timeout(limit, self.replacement.lock()).await;
    }

    /// The join token in the configured file, if it has not been used yet.
    fn new_token(&self) -> Option<Zeroizing<String>> {
        let file = self.config.join_token_file.as_deref();
        let file = file.filter(|file| file.is_file())?;
        let token = attest::read_token(file).ok()?;
        self.used.is_new_token(&token, Some(file)).then_some(token)
    }

    async fn attest_again(
        &self,
        state: &State,
        token: Option<&str>,
    ) -> Result<State, ClusterError> {
        let (trust, _) = self.tls_identity(state);
        let roots = Some(trust.roots.as_slice());
        let attested = attest::attest(self.attest_context(token), roots).await;
        if let Ok(state) = &attested {
            tracing::info!(spiffe_id = %state.svid.id, "Successfully reattested node");
        }
        attested.map_err(|error| match error {
            AttestError::Failed(protocol::AttestError::Call(status)) => {
                ClusterError::Call("attesting again", status)
            }
            error => ClusterError::Response(error.to_string()),
        })
    }

    /// Handles an error. Returns when the caller may try again.
    ///
    /// # Errors
    /// The agent must end.
    pub(super) async fn handle(&self, error: ClusterError) -> Result<(), AgentError> {
        match error {
            ClusterError::Fatal(error) => Err(error),
            ClusterError::Call(_, status) if is_stranger(&status) => {
                self.handle_unknown_servers().await
            }
            ClusterError::Call(_, status) if is_host_locked(&status) => {
                self.set_locked(true);
                Ok(())
            }
            ClusterError::Call(_, ref status) if denial_reason(status).is_some() => {
                self.handle_refusal(&error).await
            }
            ClusterError::ReturnRefused(_) => {
                tracing::warn!(%error, "the cluster refuses this agent; retrying");
                AGENT_REFUSED.raise("", &error);
                Ok(())
            }
            error => {
                tracing::warn!(%error, "cannot reach the cluster; retrying");
                self.doubts.note_failure();
                // The error of a node that is down can hide that the others have an unknown root.
                if let Ok(_guard) = self.replacement.try_lock() {
                    self.fetch_missed_roots().await?;
                }
                Ok(())
            }
        }
    }

    /// Handles a refusal. The cluster may have refused an identity that was replaced during the
    /// call, so the agent asks once more.
    async fn handle_refusal(&self, error: &ClusterError) -> Result<(), AgentError> {
        let mut displacements = self.replacement.lock().await;
        let state = self.state().clone();
        let Err(status) = self.post_status().await else {
            return Ok(());
        };
        let Some(reason) = denial_reason(&status).filter(|_| !is_host_locked(&status)) else {
            return Ok(());
        };
        if state.reattestable && reason != Reason::AgentBanned {
            let is_displaced = reason == Reason::AgentNotActive;
            if is_displaced && !displacements.may_attest() {
                return Ok(());
            }
            tracing::warn!(%error, "Agent needs to re-attest; will attempt to re-attest");
            match self.attest_again(&state, None).await {
                Ok(next) => {
                    if is_displaced {
                        displacements.attested();
                    }
                    return self.replace(next).await;
                }
                Err(ClusterError::Call(_, status)) if is_host_locked(&status) => {
                    self.set_locked(true);
                    return Ok(());
                }
                Err(ClusterError::Call(_, status)) if status.code() == Code::PermissionDenied => {
                    let error = status.message();
                    tracing::error!(
                        error,
                        "Agent failed re-attestation; removing SVID and shutting down"
                    );
                }
                Err(error) => {
                    tracing::warn!(%error, "attestation failed; retrying");
                    return Ok(());
                }
            }
        } else if reason == Reason::AgentExpired {
            // The agent serves valid SVIDs, and ends when all have expired.
            self.doubts.note_unusable();
            return Ok(());
        } else if reason == Reason::AgentBanned {
            tracing::warn!(%error, "Agent is banned: removing SVID and shutting down");
        } else if self.returns_after(reason).await? {
            return Ok(());
        } else {
            tracing::error!(%error, "Agent needs to re-attest: removing SVID and shutting down");
        }
        // The refusal may end, for example if the cluster was restored from the wrong backup.
        self.file.set_aside();
        self.file.written(SET_ASIDE_WAIT).await;
        Err(AgentError::Refused(reason))
    }

    /// Reports the agent's version to the cluster.
    pub(super) async fn post_status(&self) -> Result<(), Status> {
        let request = api::PostStatusRequest {
            agent_version: format!("chancery-{}", env!("CARGO_PKG_VERSION")),
            ..api::PostStatusRequest::default()
        };
        let answer = self.call(|channel| {
            let request = request.clone();
            async move { AgentClient::new(channel).post_status(request).await }
        });
        answer.await.map(drop)
    }
}

/// Whether any workload has a valid SVID.
fn has_valid_svid(snapshots: &Snapshots) -> bool {
    let now = environment::now();
    let snapshot = snapshots.borrow();
    let identities = snapshot
        .iter()
        .flat_map(|snapshot| snapshot.identities.values());
    let mut svids = identities.filter_map(|identity| identity.svid.as_ref());
    svids.any(|svid| !svid.has_expired(now))
}
