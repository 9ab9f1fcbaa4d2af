//! TLS of the agent port.
//!
//! TLS 1.2 or newer, HTTP/2 only. Each handshake uses the current server SVID and trust bundles.
//! Sessions are never resumed, because that would skip the verification of the client's chain.
//! Client certificates are optional, but the handshake fails if one is invalid.

use chancery_tls::TlsClock;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwap;
use chancery_base::environment::Clock;
use chancery_identity::id::{SpiffeId, TrustDomain};
use chancery_identity::x509_svid::{Purpose, VerifyError, read_svid, verify_chain};
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms, aws_lc_rs};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ClientHello, NoServerSessionStorage, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{CertificateError, CipherSuite, DistinguishedName, OtherError, ServerConfig, version};
use tokio::sync::watch;

use crate::sign_in_tls::{ALPN_NODE_KEY, key_of};

/// The only supported application protocol.
pub(super) const ALPN_HTTP2: &[u8] = b"h2";
/// How many of a client's other protocols can select a certificate.
const PROTOCOLS_MAX: usize = 256;

/// Why a certificate and a key cannot be used by the server.
#[derive(Debug, thiserror::Error)]
pub enum ServerIdentityError {
    /// TLS does not support the type of the key.
    #[error("TLS does not support the key")]
    Key(#[source] rustls::Error),
    /// The certificate is for another key.
    #[error("the certificate is for another key")]
    Mismatch(#[source] rustls::Error),
}

/// The server's certificate with its key.
#[derive(Clone)]
pub struct ServerIdentity(Arc<CertifiedKey>);

impl ServerIdentity {
    /// From the certificate chain, leaf first and without the root, and the leaf's private key.
    ///
    /// # Errors
    /// [`ServerIdentityError`].
    pub fn new(
        chain: Vec<CertificateDer<'static>>,
        key: &PrivateKeyDer<'_>,
    ) -> Result<Self, ServerIdentityError> {
        let key = aws_lc_rs::sign::any_supported_type(key).map_err(ServerIdentityError::Key)?;
        let certified = CertifiedKey::new(chain, key);
        certified
            .keys_match()
            .map_err(ServerIdentityError::Mismatch)?;
        Ok(Self(Arc::new(certified)))
    }
}

impl fmt::Debug for ServerIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ServerIdentity").finish_non_exhaustive()
    }
}

/// A server SVID for agents that have missed the current root. It may have expired.
#[derive(Debug)]
pub struct RetainedIdentity {
    /// Only clients that offer this ALPN protocol receive it.
    pub protocol: Vec<u8>,
    /// The SVID with its key.
    pub identity: ServerIdentity,
}

type IsRefused = dyn Fn(&[u8]) -> bool + Send + Sync;
struct ProtocolFilter(Box<IsRefused>);

impl fmt::Debug for ProtocolFilter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ProtocolFilter")
    }
}

/// The server's SVID and the trust bundles, which every handshake reads.
#[derive(Debug)]
pub struct TlsState {
    trust_domain: TrustDomain,
    admins: ArcSwap<BTreeSet<SpiffeId>>,
    identity: watch::Sender<Option<ServerIdentity>>,
    node_key: OnceLock<ServerIdentity>,
    filter: OnceLock<ProtocolFilter>,
    retained: ArcSwap<Vec<RetainedIdentity>>,
    roots: ArcSwap<BTreeMap<TrustDomain, Vec<Vec<u8>>>>,
    /// Counts the changes that have removed a root.
    removals: watch::Sender<u64>,
}

impl TlsState {
    /// Without an SVID and roots. `admins` are the SPIFFE IDs of other trust domains that may
    /// connect once their bundle is known.
    pub fn new(trust_domain: TrustDomain, admins: impl IntoIterator<Item = SpiffeId>) -> Arc<Self> {
        Arc::new(Self {
            trust_domain,
            admins: ArcSwap::from_pointee(admins.into_iter().collect()),
            identity: watch::Sender::new(None),
            node_key: OnceLock::new(),
            filter: OnceLock::new(),
            retained: ArcSwap::default(),
            roots: ArcSwap::default(),
            removals: watch::Sender::new(0),
        })
    }

    /// Replaces the `admins` of [`Self::new`].
    pub fn set_admins(&self, admins: impl IntoIterator<Item = SpiffeId>) {
        self.admins.store(Arc::new(admins.into_iter().collect()));
    }

    /// The next handshake uses `identity`. With `None` the agent port closes.
    pub fn set_identity(&self, identity: Option<ServerIdentity>) {
        self.identity.send_replace(identity);
    }

    /// Clients of the agent port that ask for the node's key receive this one.
    pub fn set_node_key(&self, key: ServerIdentity) {
        self.node_key.get_or_init(|| key);
    }

    /// Clients of the agent port that offer such an ALPN protocol receive the alert `access_denied`.
    pub fn refuse_protocols(&self, is_refused: Box<IsRefused>) {
        self.filter.get_or_init(|| ProtocolFilter(is_refused));
    }

    /// A client of the agent port receives the first of these that it asks for.
    pub fn set_retained(&self, retained: Vec<RetainedIdentity>) {
        self.retained.store(Arc::new(retained));
    }

    /// Serves the server's SVID on a port with a TLS configuration of its own.
    pub fn certificate(self: &Arc<Self>) -> Arc<dyn ResolvesServerCert> {
        Arc::new(CurrentIdentity(self.clone()))
    }

    /// Whether the server has an SVID.
    pub fn has_identity(&self) -> bool {
        self.identity.borrow().is_some()
    }

    /// The next handshake verifies certificates of `trust_domain` with `roots` (DER). With an empty
    /// list all are refused. Open connections, except those of agents, end if their root is no longer listed.
    pub fn set_roots(&self, trust_domain: &TrustDomain, roots: Vec<Vec<u8>>) {
        let before = self.roots.rcu(|current| {
            let mut next = BTreeMap::clone(current);
            next.insert(trust_domain.clone(), roots.clone());
            next
        });
        if before
            .get(trust_domain)
            .is_some_and(|old| old.iter().any(|root| !roots.contains(root)))
        {
            self.removals.send_modify(|count| *count += 1);
        }
    }

    /// The next handshake refuses certificates of `trust_domain`, and their open connections end.
    pub fn remove_roots(&self, trust_domain: &TrustDomain) {
        let before = self.roots.rcu(|current| {
            let mut next = BTreeMap::clone(current);
            next.remove(trust_domain);
            next
        });
        if before.contains_key(trust_domain) {
            self.removals.send_modify(|count| *count += 1);
        }
    }

    /// The other trust domains of administrators, whose roots are needed.
    pub fn foreign_trust_domains(&self) -> BTreeSet<TrustDomain> {
        self.admins
            .load()
            .iter()
            .map(SpiffeId::trust_domain)
            .filter(|domain| *domain != self.trust_domain)
            .collect()
    }

    /// Waits until the server has an SVID, or until it has none.
    pub async fn until_identity(&self, present: bool) {
        let mut watcher = self.identity.subscribe();
        // The sender lives in `self`, so the channel cannot close.
        let _ = watcher
            .wait_for(|identity| identity.is_some() == present)
            .await
            .map(drop);
    }

    /// Whether the ID has no other rights than those of an agent.
    pub(super) fn is_only_agent(&self, id: &SpiffeId) -> bool {
        id.is_agent() && !self.admins.load().contains(id)
    }

    /// How often roots have been removed.
    pub(super) fn removals(&self) -> u64 {
        *self.removals.borrow()
    }

    /// Waits until a chain that was valid at the Unix second `at`, after `seen` removals, has lost its root.
    pub(super) async fn until_untrusted(
        &self,
        chain: &[CertificateDer<'_>],
        at: i64,
        mut seen: u64,
    ) {
        let mut removals = self.removals.subscribe();
        while let Ok(count) = removals
            .wait_for(|count| *count > seen)
            .await
            .map(|count| *count)
        {
            seen = count;
            if !self.is_trusted(chain, at) {
                return;
            }
        }
    }

    /// Whether the current roots verify a client's chain at the Unix second `at`.
    pub(super) fn is_trusted(&self, chain: &[CertificateDer<'_>], at: i64) -> bool {
        chain
            .split_first()
            .is_some_and(|(leaf, cas)| self.verify(leaf, cas, at).is_ok())
    }

    /// A TLS configuration that reads this state in each handshake.
    pub(super) fn server_config(
        self: &Arc<Self>,
        clock: Arc<dyn Clock>,
    ) -> Result<ServerConfig, rustls::Error> {
        let provider = agent_port_provider();
        let verifier = SvidVerifier {
            state: self.clone(),
            algorithms: provider.signature_verification_algorithms,
        };
        let mut config =
            ServerConfig::builder_with_details(provider, Arc::new(TlsClock::new(clock)))
                .with_protocol_versions(&[&version::TLS13, &version::TLS12])?
                .with_client_cert_verifier(Arc::new(verifier))
                .with_cert_resolver(Arc::new(RequestedIdentity(CurrentIdentity(self.clone()))));
        config.alpn_protocols = vec![ALPN_HTTP2.to_vec()];
        config.ignore_client_order = true;
        forbid_resumption(&mut config);
        Ok(config)
    }

    fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: i64,
    ) -> Result<(), ClientRefusal> {
        // The certificate itself says which bundle verifies it. The ID is trusted only after the
        // chain was verified.
        let claimed = read_svid(leaf).map_err(ClientRefusal::Svid)?.id;
        let trust_domain = claimed.trust_domain();
        if trust_domain != self.trust_domain && !self.admins.load().contains(&claimed) {
            return Err(ClientRefusal::Foreign(claimed));
        }
        let roots = self.roots.load();
        let roots = roots
            .get(&trust_domain)
            .ok_or(ClientRefusal::NoBundle(trust_domain.clone()))?;
        let mut chain = Vec::with_capacity(1 + intermediates.len());
        chain.push(leaf.clone());
        chain.extend_from_slice(intermediates);
        // SPIFFE libraries accept any extended key usage here.
        verify_chain(&chain, &trust_domain, roots, Purpose::Either, now)
            .map(drop)
            .map_err(ClientRefusal::Svid)
    }
}

/// Disables session storage, tickets and early data.
pub(super) fn forbid_resumption(config: &mut ServerConfig) {
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    config.max_early_data_size = 0;
}

/// Why a client certificate was refused.
#[derive(thiserror::Error)]
enum ClientRefusal {
    #[error(transparent)]
    Svid(VerifyError),
    #[error("\"{0}\" is in another trust domain and not in admin_ids")]
    Foreign(SpiffeId),
    #[error("no bundle for trust domain \"{0}\"")]
    NoBundle(TrustDomain),
}

/// rustls formats wrapped errors with `Debug`, and they appear in the log.
impl fmt::Debug for ClientRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl From<ClientRefusal> for rustls::Error {
    fn from(refusal: ClientRefusal) -> Self {
        // The client receives these as different TLS alerts, and all others as the same one.
        let error = match refusal {
            ClientRefusal::Svid(VerifyError::Expired) => CertificateError::Expired,
            ClientRefusal::Svid(VerifyError::NotYetValid) => CertificateError::NotValidYet,
            ClientRefusal::Svid(VerifyError::UnknownIssuer(_)) => CertificateError::UnknownIssuer,
            other => CertificateError::Other(OtherError(Arc::new(other))),
        };
        Self::InvalidCertificate(error)
    }
}

#[derive(Debug)]
struct CurrentIdentity(Arc<TlsState>);

impl ResolvesServerCert for CurrentIdentity {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        // The requested server name is ignored: agents verify the SPIFFE ID.
        self.0.identity.borrow().as_ref().map(|i| i.0.clone())
    }
}

#[derive(Debug)]
struct RequestedIdentity(CurrentIdentity);

impl ResolvesServerCert for RequestedIdentity {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let Self(identity) = self;
        let offered: BTreeSet<_> = hello
            .alpn()
            .into_iter()
            .flatten()
            .filter(|name| *name != ALPN_HTTP2)
            .take(PROTOCOLS_MAX)
            .collect();
        let filter = identity.0.filter.get();
        if filter.is_some_and(|filter| offered.iter().any(|name| filter.0(name))) {
            return None;
        }
        if offered.contains(ALPN_NODE_KEY) {
            return identity.0.node_key.get().map(|key| key.0.clone());
        }
        let retained = identity.0.retained.load();
        match retained
            .iter()
            .find(|one| offered.contains(&one.protocol[..]))
        {
            Some(found) => Some(found.identity.0.clone()),
            None => identity.resolve(hello),
        }
    }
}

#[derive(Debug)]
struct SvidVerifier {
    state: Arc<TlsState>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ClientCertVerifier for SvidVerifier {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        // A list could be outdated, and some clients send no certificate if their issuer is not
        // in it.
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
        if key_of(end_entity).is_none() {
            self.state.verify(end_entity, intermediates, now)?;
        }
        Ok(ClientCertVerified::assertion())
    }

    chancery_base::verify_handshake_signatures!();
}

/// Prefers AES-128 in TLS 1.3, as SPIRE does. Its handshake needs SHA-256, for which most processors
/// have instructions, instead of SHA-384.
fn agent_port_provider() -> Arc<CryptoProvider> {
    let mut provider = chancery_tls::provider();
    Arc::make_mut(&mut provider)
        .cipher_suites
        .sort_by_key(|suite| suite.suite() != CipherSuite::TLS13_AES_128_GCM_SHA256);
    provider
}
