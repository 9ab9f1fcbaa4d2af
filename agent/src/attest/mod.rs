//! Node attestation: the host proves its identity to a node and becomes an agent.
//!
//! Promises: the state of an earlier run is used while it is valid, unless the configuration has a
//! new trust bundle or join token. Permanent refusals are distinguished from temporary failures.
//! The first connection trusts only the configured bundle.
//!
//! The messages are in `chancery_client::attest`. [`source`] reads the configured trust bundle,
//! [`Used`] detects new trust bundles and join tokens, and [`unknown_servers`] decides what to do
//! when no server has a certificate of a trusted CA.

mod built_in;
mod configured;
pub(crate) mod https;
mod source;
mod unknown_servers;

use std::path::Path;
use std::time::Duration;

use chancery_base::backoff::Backoff;
use chancery_base::environment::{self, Clock as _, SystemClock};
use chancery_base::machine_id::machine_id;
use chancery_base::secret_file::{SecretFile, SecretFileError};
use chancery_client::attest::x509pop::PopError;
use chancery_client::attest::{self as protocol, Proof};
use chancery_client::credentials::{KeyAndCsr, Svid};
use chancery_client::locks::is_host_locked;
use chancery_client::missed_roots;
use chancery_client::servers::{Servers, is_temporary, is_unreachable};
use chancery_client::state::{Kept, Keys, MACHINE_NAME, State, Store};
use chancery_client::tls::Trust;
use chancery_client::used::Used;
use chancery_conditions::catalogue::agent::HOST_LOCKED;
use tokio::time::Instant;
use tonic::{Code, Status};
use zeroize::Zeroizing;

pub(crate) use built_in::check_built_in;
pub(crate) use source::{check_bundle, new_trust_bundle, note_configured_bundle};
pub(crate) use unknown_servers::{Action as UnknownServersAction, UnknownServers};

use crate::clones;
use crate::config::{BuiltIn, Config};
use crate::plugins::AgentPlugins;

/// Range of the pause between attempts.
const RETRY_PAUSE: Duration = Duration::from_secs(5);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(30);
/// Pause of a locked host, which must continue soon after `unlock`.
const LOCKED_PAUSE: Duration = Duration::from_secs(4);
/// Longest pause that a server can request.
const REQUESTED_PAUSE_MAX: Duration = Duration::from_secs(3_600);
/// How long an agent tries to attest at its start.
pub(crate) const START_TIMEOUT: Duration = Duration::from_secs(60);
/// The same after a server has asked it to wait. Many machines that start at once may need the
/// quota of their cloud for a long time.
const THROTTLED_TIMEOUT: Duration = Duration::from_secs(2 * 3_600);
/// The same for a new bootstrap, when no server is trusted any more.
const REBOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(24 * 3_600);

/// A join token is a UUID, or text chosen by an administrator.
const TOKEN_BYTES_MAX: usize = 1024;

/// Reads a join token from a file, or from a pipe such as `/dev/stdin`.
///
/// # Errors
/// [`SecretFileError`].
pub(crate) fn read_token(path: &Path) -> Result<Zeroizing<String>, SecretFileError> {
    let file = SecretFile::token(path, TOKEN_BYTES_MAX);
    file.for_root().or_pipe().read_text()
}

/// Why the host cannot attest.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AttestError {
    #[error("{0}")]
    Key(String),
    #[error(
        "no credential for attestation: set join_token_file, -joinTokenFile, or a node attestor such as [node_attestor.x509pop]"
    )]
    NoProof,
    #[error(transparent)]
    X509Pop(#[from] PopError),
    #[error("node_attestor.k8s_psat.token_path: {0}")]
    K8sPsat(SecretFileError),
    #[error("node_attestor.{0}: {1}")]
    BuiltIn(&'static str, protocol::AttestorError),
    #[error("trust_bundle_path: {0}")]
    File(String),
    #[error("trust_bundle_url: {0}")]
    Url(String),
    #[error("{}{}", .0, advice(.0))]
    Failed(protocol::AttestError),
    #[error(
        "no server is trusted: none has a certificate of a CA that this agent trusts; write the \
         output of `chancery bundle show` to the file of trust_bundle_path, or publish it at trust_bundle_url"
    )]
    UnknownServers,
    #[error(
        "the agent's state belongs to a machine with another /etc/machine-id, so this is a clone; run `chancery-agent join` with \
         an invitation of its own. If it is the same machine and no other has this disk, delete {}",
        .0.display()
    )]
    Clone(std::path::PathBuf),
    #[error(transparent)]
    State(#[from] chancery_client::state::StateError),
    #[error("TLS: {0}")]
    Tls(rustls::Error),
}

/// What to append to the error of a call that has reached no server. Empty for other errors.
pub(crate) fn address_advice(status: &Status) -> &'static str {
    match is_unreachable(status) {
        true => {
            "; check that the servers run and that this host can reach them. If all have new addresses, \
             correct `servers` in the agent's configuration and restart the agent"
        }
        false => "",
    }
}

fn advice(error: &protocol::AttestError) -> &'static str {
    match error {
        protocol::AttestError::Call(status) => address_advice(status),
        _ => "",
    }
}

impl From<protocol::AttestError> for AttestError {
    fn from(error: protocol::AttestError) -> Self {
        Self::Failed(error)
    }
}

impl From<rustls::Error> for AttestError {
    fn from(error: rustls::Error) -> Self {
        Self::Tls(error)
    }
}

impl AttestError {
    /// Whether another attempt is pointless, because the configuration, this machine or the cluster
    /// must change first.
    fn is_final(&self) -> bool {
        match self {
            Self::Failed(error) => error.is_final(),
            Self::Url(_) => false,
            _ => true,
        }
    }
}

/// What attestation needs.
#[derive(Clone, Copy)]
pub(crate) struct AttestContext<'a> {
    pub(crate) servers: &'a Servers,
    pub(crate) config: &'a Config,
    pub(crate) token: Option<&'a str>,
    /// The agent's last SVID, with which it can fetch roots that it has missed.
    pub(crate) last: Option<&'a Svid>,
    /// Whether servers have said that the agent may attest repeatedly.
    pub(crate) is_reattestable: bool,
    pub(crate) store: &'a Store,
    pub(crate) used: &'a Used,
    pub(crate) plugins: &'a AgentPlugins,
}

/// Whether an agent can use the SVID with which it starts.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Standing {
    /// It has just attested.
    New,
    Valid,
    Expired,
    /// The cluster has refused it in an earlier run.
    SetAside,
}

/// Loads the agent of an earlier run, or attests and saves the result. Tries for a minute, unless
/// the cluster refuses permanently or asks the agent to wait. An expired agent that `can_serve` its
/// workloads does not wait for the cluster.
///
/// # Errors
/// The agent cannot start.
pub(crate) async fn load_or_attest(
    context: AttestContext<'_>,
    can_serve: impl Fn(&State) -> bool,
) -> Result<(State, Standing), AttestError> {
    let data_dir = &context.config.data_dir;
    let is_clone = clones::id_if_clone(data_dir).is_some();
    let loaded = load_or_attest_as(context, is_clone, can_serve).await?;
    if let Err(error) = clones::record_machine(context.store, data_dir) {
        tracing::warn!(%error, "cannot record the machine ID; the next start tries again");
    }
    Ok(loaded)
}

/// A clone keeps only the roots of the stored state, until its own attestation replaces that.
async fn load_or_attest_as(
    context: AttestContext<'_>,
    is_clone: bool,
    can_serve: impl Fn(&State) -> bool,
) -> Result<(State, Standing), AttestError> {
    let AttestContext {
        config,
        used,
        store,
        ..
    } = context;
    let new = |state| (state, Standing::New);
    let (kept, standing) = match store.load()? {
        Kept::Nothing => (store.load_refused()?, Standing::SetAside),
        Kept::Agent(state) if state.svid.has_expired(environment::now()) => {
            (Kept::Agent(state), Standing::Expired)
        }
        kept => (kept, Standing::Valid),
    };
    let (stored, state) = match kept {
        Kept::Agent(state) => (state.roots.clone(), Some(state)),
        Kept::Roots(roots) => (roots, None),
        Kept::Nothing => return attest_first(context, None).await.map(new),
    };
    let new_roots = source::configured_bundle_if_new(config, used, &stored);
    let is_new_bundle = new_roots.is_some();
    if is_new_bundle {
        tracing::info!("trust_bundle_path has a new trust bundle; using it");
    }
    let roots = new_roots.unwrap_or(stored);
    if is_clone && state.is_some() {
        let token = context
            .token
            .filter(|token| used.is_new_token(token, config.join_token_file.as_deref()));
        if token.is_none() && !has_attestor(context) {
            return Err(AttestError::Clone(config.data_dir.join(MACHINE_NAME)));
        }
        tracing::warn!(
            "the stored state belongs to a machine with another ID; attesting as a new host"
        );
        return attest_first(AttestContext { token, ..context }, Some(roots))
            .await
            .map(new);
    }
    let Some(state) = state else {
        return attest_first(context, Some(roots)).await.map(new);
    };
    let context = AttestContext {
        last: Some(&state.svid),
        is_reattestable: state.reattestable,
        ..context
    };
    let is_valid = standing == Standing::Valid;
    let may_continue =
        is_valid || standing == Standing::Expired && !is_new_bundle && can_serve(&state);
    if state.reattestable && !may_continue || !has_key(context.plugins, &state).await? {
        return attest_first(context, Some(roots)).await.map(new);
    }
    if is_valid {
        tracing::info!(spiffe_id = %state.svid.id, "SVID loaded");
    }
    let file = config.join_token_file.as_deref();
    let token = context.token.filter(|token| used.is_new_token(token, file));
    let prefers_attestor = match may_continue {
        // With a new bundle this may be another cluster, which would reject the SVID.
        true => is_new_bundle && state.reattestable,
        // The disk may be an image of another host. This host can then attest as itself.
        false => context.token.is_none(),
    };
    if token.is_some() || prefers_attestor && has_attestor(context) {
        tracing::info!("attesting again with the configured credential");
        let context = AttestContext { token, ..context };
        match attest_within(context, START_TIMEOUT, Refusal::GiveUp, Some(roots.clone())).await {
            Ok(attested) => return Ok(new(attested)),
            Err(error) => {
                tracing::warn!(%error, "attestation failed; continuing with the stored SVID")
            }
        }
    }
    Ok((State { roots, ..state }, standing))
}

fn has_attestor(context: AttestContext<'_>) -> bool {
    configured::has_attestor(context.config) || context.plugins.node_attestor().is_some()
}

/// Attests with the configured credential, after the cluster has refused the stored one.
///
/// # Errors
/// The attestation failed, or no credential is configured.
pub(crate) async fn attest_instead(
    context: AttestContext<'_>,
    roots: Vec<Vec<u8>>,
) -> Result<State, AttestError> {
    match context.token {
        // The token is probably used, so one refusal is enough.
        Some(_) => attest_within(context, START_TIMEOUT, Refusal::GiveUp, Some(roots)).await,
        None => attest_first(context, Some(roots)).await,
    }
}

/// Records that the join token is used, and deletes the saved key. Call it when the state of its attestation is on the disk:
/// until then, the next start must repeat the attestation.
pub(crate) fn finish(context: AttestContext<'_>) {
    if let Some(token) = context.token {
        context.used.note_token(token);
    }
    context.store.forget_token_key();
}

/// Attests an agent that has no usable SVID.
async fn attest_first(
    context: AttestContext<'_>,
    roots: Option<Vec<Vec<u8>>>,
) -> Result<State, AttestError> {
    tracing::info!("SVID is not found. Starting node attestation");
    attest_within(context, START_TIMEOUT, Refusal::Retry, roots).await
}

/// Whether the key of the stored SVID exists. Waits for a key manager that does not respond, so that
/// its key is not replaced.
async fn has_key(plugins: &AgentPlugins, state: &State) -> Result<bool, AttestError> {
    let began = Instant::now();
    loop {
        match plugins.has_key_of(&state.svid).await {
            Ok(true) => return Ok(true),
            Ok(false) => {
                tracing::warn!("no key manager has the key of the stored SVID; attesting again");
                return Ok(false);
            }
            Err(error) if began.elapsed() >= START_TIMEOUT => return Err(AttestError::Key(error)),
            Err(error) => tracing::warn!(error, "cannot read the agent's key; retrying"),
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// Trusts only the configured bundle and attests again. Tries for a day; the stored state stays
/// until then.
///
/// # Errors
/// As [`load_or_attest`].
pub(crate) async fn rebootstrap(context: AttestContext<'_>) -> Result<State, AttestError> {
    tracing::warn!("no server is trusted; starting again with the configured trust bundle");
    attest_within(context, REBOOTSTRAP_TIMEOUT, Refusal::Retry, None).await
}

/// What to do when a server refuses the join token or certificate.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Refusal {
    /// Try again, unless permission is denied: there is no SVID to continue with.
    Retry,
    GiveUp,
}

async fn attest_within(
    context: AttestContext<'_>,
    mut timeout: Duration,
    refusal: Refusal,
    mut roots: Option<Vec<Vec<u8>>>,
) -> Result<State, AttestError> {
    let AttestContext {
        config,
        store,
        used,
        ..
    } = context;
    let began = Instant::now();
    let mut backoff = Backoff::new(RETRY_PAUSE, RETRY_PAUSE_MAX);
    let mut unknown_servers = UnknownServers::default();
    let mut members = Vec::new();
    loop {
        let error = match attest_when_unlocked(context, roots.as_deref(), refusal).await {
            Ok(attested) => {
                let state = State {
                    members,
                    ..attested
                };
                store.save(&state)?;
                finish(context);
                tracing::info!(
                    spiffe_id = %state.svid.id,
                    reattestable = state.reattestable,
                    "Node attestation was successful"
                );
                return Ok(state);
            }
            Err(error) => error,
        };
        if members.is_empty() && may_try_members(context, roots.as_deref(), &error) {
            members = store.members();
            if !members.is_empty() {
                tracing::info!(%error, "attestation at the configured servers failed; trying the last known members too");
                context.servers.set_members(members.clone());
                continue;
            }
        }
        if began.elapsed() < timeout
            && let Some(current) = fetch_missed_roots(context, roots.as_deref()).await
        {
            roots = Some(current);
            continue;
        }
        if matches!(&error, AttestError::Failed(error) if error.is_stranger())
            && let Some(trusted) = &roots
        {
            if let Some(new) = new_trust_bundle(config, used, trusted).await {
                tracing::info!(
                    "no server is trusted; using the new trust bundle of the configuration"
                );
                roots = Some(new);
                continue;
            }
            // A certificate can attest again, and a join token at this point is a new one.
            match unknown_servers.next_action(SystemClock.boottime(), &config.rebootstrap, true) {
                UnknownServersAction::End => return Err(AttestError::UnknownServers),
                UnknownServersAction::Wait => timeout = REBOOTSTRAP_TIMEOUT,
                UnknownServersAction::Rebootstrap => {
                    roots = None;
                    members.clear();
                    context.servers.set_members(Vec::new());
                }
            }
        }
        // The random part spreads the agents that received the same pause.
        let mut pause = backoff.next(environment::fraction());
        if let AttestError::Failed(error) = &error
            && let Some(requested) = error.retry_after()
        {
            pause += requested.min(REQUESTED_PAUSE_MAX);
            if refusal == Refusal::Retry {
                timeout = timeout.max(THROTTLED_TIMEOUT);
            }
        }
        let is_refused_finally = match &error {
            AttestError::Failed(error) => refusal == Refusal::GiveUp && is_refused(error),
            _ => false,
        };
        if is_refused_finally || error.is_final() || began.elapsed() + pause >= timeout {
            return Err(error);
        }
        tracing::warn!(%error, retry_after = ?pause, "attestation failed");
        tokio::time::sleep(pause).await;
    }
}

/// One attempt. An agent without a usable SVID repeats it for as long as its host is locked.
async fn attest_when_unlocked(
    context: AttestContext<'_>,
    roots: Option<&[Vec<u8>]>,
    refusal: Refusal,
) -> Result<State, AttestError> {
    let mut was_locked = false;
    loop {
        let result = attest(context, roots).await;
        let is_locked = refusal == Refusal::Retry
            && matches!(&result, Err(AttestError::Failed(protocol::AttestError::Call(status))) if is_host_locked(status));
        if is_locked != was_locked {
            let cause =
                is_locked.then_some("this host is locked; waiting for `chancery unlock -host`");
            HOST_LOCKED.set("", cause.inspect(|cause| tracing::warn!("{cause}")));
        }
        if !is_locked {
            return result;
        }
        was_locked = true;
        tokio::time::sleep(LOCKED_PAUSE).await;
    }
}

/// Whether the configured servers may have been replaced by other members of the same cluster. A join token or
/// a new trust bundle may be for another cluster, whose servers only the configuration names. If a server
/// with an unknown CA answers, the administrator may have moved the agent, and `rebootstrap` decides.
fn may_try_members(
    context: AttestContext<'_>,
    roots: Option<&[Vec<u8>]>,
    error: &AttestError,
) -> bool {
    let AttestError::Failed(failure @ protocol::AttestError::Call(status)) = error else {
        return false;
    };
    is_temporary(status)
        && !failure.is_stranger()
        && failure.retry_after().is_none()
        && context.token.is_none()
        && match context.store.load() {
            Ok(Kept::Roots(stored) | Kept::Agent(State { roots: stored, .. })) => {
                roots == Some(stored.as_slice())
            }
            Ok(Kept::Nothing) | Err(_) => false,
        }
}

/// The current roots, if servers have replaced the `known` ones, or else the configured ones.
async fn fetch_missed_roots(
    context: AttestContext<'_>,
    known: Option<&[Vec<u8>]>,
) -> Option<Vec<Vec<u8>>> {
    let AttestContext {
        servers, config, ..
    } = context;
    if let Some(known) = known {
        return missed_roots::fetch(servers, trust_in(config, known), context.last?).await;
    }
    let since = context.token.and(context.store.token_key_saved_at())?;
    let configured = source::first_trust(config).await.ok()??;
    let current = missed_roots::fetch_since(servers, configured.clone(), since).await?;
    // Otherwise the outdated file could later count as a new bundle.
    context.used.note_bundle(&configured.roots);
    Some(current)
}

/// Whether a server refused the join token or certificate. Used and unknown join tokens are an
/// invalid argument.
fn is_refused(error: &protocol::AttestError) -> bool {
    let protocol::AttestError::Call(status) = error else {
        return false;
    };
    matches!(
        status.code(),
        Code::PermissionDenied | Code::InvalidArgument
    )
}

/// Attests once, with a new key unless a credential that works only once is tried again. Trusts the servers with certificates of `roots` (DER); without
/// `roots`, of the configured trust bundle.
///
/// # Errors
/// The attestation failed.
pub(crate) async fn attest(
    context: AttestContext<'_>,
    roots: Option<&[Vec<u8>]>,
) -> Result<State, AttestError> {
    let AttestContext {
        servers,
        config,
        used,
        ..
    } = context;
    let trust = match roots {
        None => source::first_trust(config).await?,
        Some(roots) => Some(trust_in(config, roots)),
    };
    let attested = attest_as_configured(context, &servers.as_nobody(trust.clone())?).await?;
    match (roots, trust) {
        (Some(trusted), _) => note_configured_bundle(config, used, trusted),
        (None, Some(configured)) => used.note_bundle(&configured.roots),
        (None, None) => {}
    }
    Ok(State {
        svid: attested.svid,
        roots: attested.bundle.roots(),
        members: Vec::new(),
        reattestable: attested.reattestable,
    })
}

fn trust_in(config: &Config, roots: &[Vec<u8>]) -> Trust {
    Trust {
        trust_domain: config.trust_domain.clone(),
        roots: roots.to_vec(),
    }
}

async fn attest_as_configured(
    context: AttestContext<'_>,
    servers: &Servers,
) -> Result<protocol::Attested, AttestError> {
    let AttestContext {
        config,
        used,
        plugins,
        ..
    } = context;
    let proof = match (context.token, plugins.node_attestor()) {
        (Some(token), _) => Proof::JoinToken(token),
        (None, Some(plugin)) => Proof::Attestor(plugin),
        (None, None) => Proof::Attestor(configured::attestor(config).await?),
    };
    let single_use = context.token.map(|token| Zeroizing::new(token.to_owned()));
    let single_use = single_use.or_else(|| first_use_name(context).map(Zeroizing::new));
    let key = match &single_use {
        Some(credential) => key_for(context, credential).await?,
        None => plugins.generate_key().await.map_err(AttestError::Key)?,
    };
    let attested = protocol::attest(servers, &proof, key.clone(), &config.trust_domain).await;
    match (context.token, &attested) {
        (Some(token), Err(error)) if is_refused(error) => used.note_token(token),
        (_, Err(_)) if single_use.is_some() && config.keys == Keys::Memory => {
            *used.failed_key() = Some(key)
        }
        _ => {}
    }
    Ok(attested?)
}

/// What the key of an attestation is saved under, if servers accept this host's evidence only once. Machines
/// from one disk image have different names, so they share no key.
fn first_use_name(context: AttestContext<'_>) -> Option<String> {
    let attestor = context.config.built_in_attestor.as_ref()?;
    let is_accepted_once =
        !context.is_reattestable && !matches!(attestor, BuiltIn::TpmDevId(_) | BuiltIn::SshPop(_));
    is_accepted_once.then(|| format!("{} {}", attestor.name(), machine_id().unwrap_or_default()))
}

/// The key of an earlier attempt with this join token or [`first_use_name`], or a new one. It is saved before a
/// server sees it, because a used credential works only with the key that used it.
async fn key_for(context: AttestContext<'_>, token: &str) -> Result<KeyAndCsr, AttestError> {
    let AttestContext { store, plugins, .. } = context;
    if let Some(key) = context.used.failed_key().take() {
        return Ok(key);
    }
    let saved = store.token_key(token)?;
    let key = match &saved {
        Some(key) => plugins.reuse_next_key(key).await,
        None => plugins.generate_key().await,
    }
    .map_err(AttestError::Key)?;
    if saved.as_ref() != Some(&key.key) {
        store.save_token_key(token, &key.key)?;
    }
    Ok(key)
}
