//! Mutual TLS 1.3 between the nodes of a cluster, with pinned keys.
//!
//! Membership records the SHA-256 of each node's public key (SubjectPublicKeyInfo). The handshake
//! proves possession of the key on both sides. The certificates are self-signed and only transport
//! the key: names and dates are ignored, so a cluster that was off for a year can still connect.
//! This module does not know which keys are members.

use chancery_tls::TlsClock;
use std::fmt;
use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::digest::{SHA256, digest};
use chancery_base::environment::Clock;
use chancery_tls::{client_provider, provider, report_refusal};
use hyper_util::rt::TokioIo;
use rcgen::{
    CertificateParams, DistinguishedName, DnType, KeyPair, PKCS_ECDSA_P256_SHA256, PublicKeyData,
};
use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, ClientConfig, DistinguishedName as TlsName, OtherError, ServerConfig,
    SignatureScheme, version,
};
use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, TlsConnector, client, server};
use tonic::transport::{Channel, Endpoint};
use zeroize::Zeroizing;

use super::peer_names::PeerNames;
use super::scheduler::ClientExecutor;
use super::tls::{ALPN_HTTP2, ServerIdentity, forbid_resumption};

/// Label of the exported value that binds a proof to one connection (RFC 8446 §7.5).
const EXPORTER_LABEL: &[u8] = b"EXPORTER-chancery-peer-v1";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// A connection without a response to a ping ends after this time, before the calls on it time
/// out.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(2);
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(4);

/// The algorithm of all peer keys.
const PEER_KEY_ALGORITHM: WebPkiSupportedAlgorithms = WebPkiSupportedAlgorithms {
    all: &[webpki::aws_lc_rs::ECDSA_P256_SHA256],
    mapping: &[(
        SignatureScheme::ECDSA_NISTP256_SHA256,
        &[webpki::aws_lc_rs::ECDSA_P256_SHA256],
    )],
};

/// Why a peer key cannot be created or used.
#[derive(Debug, thiserror::Error)]
pub enum PeerKeyError {
    /// Generating the key failed.
    #[error("cannot generate a peer key")]
    Generate(#[source] rcgen::Error),
    /// The stored bytes are not an ECDSA P-256 key.
    #[error("the stored peer key is not an ECDSA P-256 key")]
    Parse(#[source] rcgen::Error),
    /// The certificate for the key could not be created.
    #[error("cannot create a certificate for the peer key")]
    Certificate(#[source] rcgen::Error),
    /// The TLS library refused the key.
    #[error("cannot set up TLS between nodes")]
    Tls(#[source] rustls::Error),
}

/// The key with which a node authenticates to its peers, ECDSA P-256. It is created when the node
/// first starts, and stored by the caller.
pub struct PeerKey {
    pair: KeyPair,
}

impl PeerKey {
    /// A new key.
    ///
    /// # Errors
    /// [`PeerKeyError::Generate`].
    pub fn generate() -> Result<Self, PeerKeyError> {
        KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)
            .map(|pair| Self { pair })
            .map_err(PeerKeyError::Generate)
    }

    /// The key that [`PeerKey::to_pkcs8`] returned.
    ///
    /// # Errors
    /// [`PeerKeyError::Parse`].
    pub fn from_pkcs8(der: &[u8]) -> Result<Self, PeerKeyError> {
        KeyPair::from_pkcs8_der_and_sign_algo(
            &PrivatePkcs8KeyDer::from(der),
            &PKCS_ECDSA_P256_SHA256,
        )
        .map(|pair| Self { pair })
        .map_err(PeerKeyError::Parse)
    }

    /// PKCS#8 for the node's identity record.
    pub fn to_pkcs8(&self) -> Zeroizing<Vec<u8>> {
        Zeroizing::new(self.pair.serialize_der())
    }

    /// SHA-256 of the SubjectPublicKeyInfo, as membership records it.
    pub fn spki_sha256(&self) -> [u8; 32] {
        sha256(&self.pair.subject_public_key_info())
    }

    fn certificate(&self) -> Result<CertificateDer<'static>, PeerKeyError> {
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params
            .distinguished_name
            .push(DnType::CommonName, "chancery peer");
        // RFC 5280 §4.1.2.5: the value for "no well-defined expiration".
        params.not_before = rcgen::date_time_ymd(1970, 1, 1);
        params.not_after = rcgen::date_time_ymd(9999, 12, 31);
        let certificate = params
            .self_signed(&self.pair)
            .map_err(PeerKeyError::Certificate)?;
        Ok(certificate.der().clone())
    }
}

impl fmt::Debug for PeerKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PeerKey")
            .field("spki_sha256", &hex::encode(self.spki_sha256()))
            .finish_non_exhaustive()
    }
}

/// Which peer keys a client accepts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PinPolicy {
    /// Only the key with this SubjectPublicKeyInfo SHA-256.
    Exactly([u8; 32]),
    /// Any key. Only if the caller then compares it with the recorded ones, or proves the shared
    /// secret in its calls.
    AnyForBootstrap,
}

/// The authenticated keys of a connection between nodes. On the peer port it is in the extensions
/// of each request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct PeerConnection {
    remote: [u8; 32],
    local: [u8; 32],
    exporter: [u8; 32],
}

impl PeerConnection {
    /// SubjectPublicKeyInfo SHA-256 of the other side's key.
    pub fn remote_spki_sha256(&self) -> &[u8; 32] {
        &self.remote
    }

    /// SubjectPublicKeyInfo SHA-256 of this side's key.
    pub fn local_spki_sha256(&self) -> &[u8; 32] {
        &self.local
    }

    /// A value that only the two sides of this connection know.
    pub fn exporter(&self) -> &[u8; 32] {
        &self.exporter
    }

    /// For tests and the simulation, which have no connections.
    #[cfg(any(test, feature = "faults"))]
    pub fn for_tests(remote: [u8; 32], local: [u8; 32], exporter: [u8; 32]) -> Self {
        Self {
            remote,
            local,
            exporter,
        }
    }
}

impl fmt::Debug for PeerConnection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PeerConnection")
            .field("remote", &hex::encode(self.remote))
            .field("local", &hex::encode(self.local))
            .finish_non_exhaustive()
    }
}

/// Why connecting to a peer failed.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// The TCP connection failed or timed out.
    #[error("cannot reach peer {address}")]
    Unreachable {
        /// Address of the peer.
        address: String,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// The TLS handshake failed, for example because of a wrong key.
    #[error("handshake with peer {address} failed")]
    Handshake {
        /// Address of the peer.
        address: String,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// HTTP/2 could not be negotiated.
    #[error("peer {address} does not speak HTTP/2")]
    Http2 {
        /// Address of the peer.
        address: String,
        /// The cause.
        #[source]
        source: tonic::transport::Error,
    },
}

/// The TLS configuration of a node for its peers, as a client and as a server.
#[derive(Clone)]
pub struct PeerTls {
    local: [u8; 32],
    certificate: CertificateDer<'static>,
    key: Arc<Zeroizing<Vec<u8>>>,
    clock: Arc<dyn Clock>,
    server: Arc<ServerConfig>,
    names: PeerNames,
}

impl fmt::Debug for PeerTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PeerTls")
            .field("local", &hex::encode(self.local))
            .finish_non_exhaustive()
    }
}

impl PeerTls {
    /// The node's key, for clients of the agent port that ask for it.
    pub fn identity(&self) -> Option<ServerIdentity> {
        ServerIdentity::new(vec![self.certificate.clone()], &private_key(&self.key)).ok()
    }

    /// The configuration for `key`.
    ///
    /// # Errors
    /// [`PeerKeyError::Certificate`], [`PeerKeyError::Tls`].
    pub fn new(key: &PeerKey, clock: Arc<dyn Clock>) -> Result<Self, PeerKeyError> {
        let certificate = key.certificate()?;
        let pkcs8 = key.to_pkcs8();
        let verifier = KeyVerifier::new(PinPolicy::AnyForBootstrap);
        let mut server =
            ServerConfig::builder_with_details(provider(), Arc::new(TlsClock::new(clock.clone())))
                .with_protocol_versions(&[&version::TLS13])
                .map_err(PeerKeyError::Tls)?
                .with_client_cert_verifier(verifier)
                .with_single_cert(vec![certificate.clone()], private_key(&pkcs8))
                .map_err(PeerKeyError::Tls)?;
        server.alpn_protocols = vec![ALPN_HTTP2.to_vec()];
        forbid_resumption(&mut server);
        Ok(Self {
            local: key.spki_sha256(),
            certificate,
            key: Arc::new(pkcs8),
            clock,
            server: Arc::new(server),
            names: PeerNames::default(),
        })
    }

    /// Keeps the resolved addresses of peers in this data directory, for a restart during a DNS outage.
    #[must_use]
    pub fn storing_addresses_in(self, data_dir: &std::path::Path) -> Self {
        Self {
            names: PeerNames::stored_in(data_dir),
            ..self
        }
    }

    /// SubjectPublicKeyInfo SHA-256 of this node's key.
    pub fn spki_sha256(&self) -> &[u8; 32] {
        &self.local
    }

    fn client(&self, policy: PinPolicy) -> Result<ClientConfig, rustls::Error> {
        let clock = Arc::new(TlsClock::new(self.clock.clone()));
        let mut config = ClientConfig::builder_with_details(client_provider(), clock)
            .with_protocol_versions(&[&version::TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(KeyVerifier::new(policy))
            .with_client_auth_cert(vec![self.certificate.clone()], private_key(&self.key))?;
        config.alpn_protocols = vec![ALPN_HTTP2.to_vec()];
        config.enable_sni = false;
        config.resumption = rustls::client::Resumption::disabled();
        Ok(config)
    }

    /// Performs the handshake as the server.
    pub(super) async fn accept(
        &self,
        stream: TcpStream,
    ) -> io::Result<(server::TlsStream<TcpStream>, PeerConnection)> {
        let acceptor = TlsAcceptor::from(self.server.clone());
        let stream = chancery_tls::accept("peer", &acceptor, stream).await?;
        let (_, session) = stream.get_ref();
        let exporter = session
            .export_keying_material([0; 32], EXPORTER_LABEL, None)
            .map_err(io::Error::other)?;
        let connection = self.authenticated(
            session.peer_certificates(),
            exporter,
            session.alpn_protocol(),
        )?;
        Ok((stream, connection))
    }

    /// Connects to the peer at `address` (host and port). The channel does not reconnect: when the
    /// connection ends its calls fail, because the [`PeerConnection`] is only valid for this
    /// connection.
    ///
    /// # Errors
    /// [`ConnectError`].
    pub async fn connect(
        &self,
        address: &str,
        policy: PinPolicy,
    ) -> Result<(Channel, PeerConnection), ConnectError> {
        let (stream, connection) = self.dial(address, policy).await?;
        let stream = Arc::new(Mutex::new(Some(stream)));
        let executor = ClientExecutor::default();
        let endpoint = endpoint().executor(executor.clone());
        let connector = tower::service_fn(move |_| {
            let unused = stream.lock().unwrap_or_else(PoisonError::into_inner).take();
            std::future::ready(match unused {
                Some(stream) => Ok(TokioIo::new(executor.connected(stream))),
                None => Err(io::Error::new(
                    io::ErrorKind::NotConnected,
                    "the peer connection has ended",
                )),
            })
        });
        let channel = endpoint
            .connect_with_connector(connector)
            .await
            .map_err(|source| ConnectError::Http2 {
                address: address.to_owned(),
                source,
            })?;
        Ok((channel, connection))
    }

    /// A channel to the peer with key `pin` at `address`. It connects when it is first used, and
    /// reconnects.
    pub fn channel(&self, address: &str, pin: [u8; 32]) -> Channel {
        self.lazy_channel(endpoint(), address, pin)
    }

    /// The same for bulk data. On a slow link a ping waits behind a whole window of data, so it has
    /// more time, and the window is smaller.
    pub fn bulk_channel(&self, address: &str, pin: [u8; 32]) -> Channel {
        let endpoint = endpoint()
            .keep_alive_timeout(Duration::from_secs(30))
            .initial_stream_window_size(1 << 20);
        self.lazy_channel(endpoint, address, pin)
    }

    fn lazy_channel(&self, endpoint: Endpoint, address: &str, pin: [u8; 32]) -> Channel {
        let (tls, address) = (self.clone(), address.to_owned());
        let executor = ClientExecutor::default();
        let endpoint = endpoint.executor(executor.clone());
        endpoint.connect_with_connector_lazy(tower::service_fn(move |_| {
            let (tls, address, executor) = (tls.clone(), address.clone(), executor.clone());
            async move {
                let (stream, _) = tls.dial(&address, PinPolicy::Exactly(pin)).await?;
                Ok::<_, ConnectError>(TokioIo::new(executor.connected(stream)))
            }
        }))
    }

    async fn dial(
        &self,
        address: &str,
        policy: PinPolicy,
    ) -> Result<(client::TlsStream<TcpStream>, PeerConnection), ConnectError> {
        let unreachable = |source| ConnectError::Unreachable {
            address: address.to_owned(),
            source,
        };
        let refused = |source| ConnectError::Handshake {
            address: address.to_owned(),
            source,
        };
        let timed_out = || io::Error::from(io::ErrorKind::TimedOut);
        let sockets = self.names.resolve(address).await.map_err(unreachable)?;
        let stream = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(&*sockets))
            .await
            .map_err(|_| unreachable(timed_out()))?
            .map_err(unreachable)?;
        stream.set_nodelay(true).map_err(unreachable)?;
        let config = self
            .client(policy)
            .map_err(|e| refused(io::Error::other(e)))?;
        // Neither sent nor verified, but the API needs a name.
        let name = ServerName::try_from("chancery-peer").expect("a valid DNS name");
        let handshake = TlsConnector::from(Arc::new(config)).connect(name, stream);
        let stream = tokio::time::timeout(CONNECT_TIMEOUT, handshake)
            .await
            .map_err(|_| refused(timed_out()))?
            .map_err(|error| refused(report_refusal(address, error)))?;
        let (_, session) = stream.get_ref();
        let exporter = session
            .export_keying_material([0; 32], EXPORTER_LABEL, None)
            .map_err(|e| refused(io::Error::other(e)))?;
        let connection = self
            .authenticated(
                session.peer_certificates(),
                exporter,
                session.alpn_protocol(),
            )
            .map_err(refused)?;
        Ok((stream, connection))
    }

    fn authenticated(
        &self,
        certificates: Option<&[CertificateDer<'_>]>,
        exporter: [u8; 32],
        alpn: Option<&[u8]>,
    ) -> io::Result<PeerConnection> {
        if alpn != Some(ALPN_HTTP2) {
            return Err(io::Error::other("the peer does not speak HTTP/2"));
        }
        let leaf = certificates
            .and_then(<[_]>::first)
            .ok_or_else(|| io::Error::other("the peer sent no certificate"))?;
        let remote = spki_sha256_of(leaf).map_err(io::Error::other)?;
        Ok(PeerConnection {
            remote,
            local: self.local,
            exporter,
        })
    }
}

fn endpoint() -> Endpoint {
    // Not resolved: the connector has the address.
    Endpoint::from_static("http://peer")
        .http2_keep_alive_interval(KEEP_ALIVE_INTERVAL)
        .keep_alive_timeout(KEEP_ALIVE_TIMEOUT)
        .keep_alive_while_idle(true)
        .initial_stream_window_size(4 << 20)
        .initial_connection_window_size(8 << 20)
        .connect_timeout(2 * CONNECT_TIMEOUT)
}

fn private_key(pkcs8: &[u8]) -> PrivateKeyDer<'static> {
    PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(pkcs8.to_vec()))
}

fn sha256(bytes: &[u8]) -> [u8; 32] {
    let mut out = [0; 32];
    out.copy_from_slice(digest(&SHA256, bytes).as_ref());
    out
}

pub(super) fn spki_sha256_of(certificate: &CertificateDer<'_>) -> Result<[u8; 32], webpki::Error> {
    let leaf = webpki::EndEntityCert::try_from(certificate)?;
    Ok(sha256(&leaf.subject_public_key_info()))
}

/// Accepts certificates by their key, according to `policy`. The handshake signature proves
/// possession of it.
#[derive(Debug)]
struct KeyVerifier {
    policy: PinPolicy,
    algorithms: WebPkiSupportedAlgorithms,
}

#[derive(Debug, thiserror::Error)]
#[error("the peer's key is {found}, not the pinned {pinned}")]
struct WrongKey {
    found: String,
    pinned: String,
}

impl KeyVerifier {
    fn new(policy: PinPolicy) -> Arc<Self> {
        Arc::new(Self {
            policy,
            algorithms: PEER_KEY_ALGORITHM,
        })
    }

    fn check(&self, certificate: &CertificateDer<'_>) -> Result<(), rustls::Error> {
        let found = spki_sha256_of(certificate)
            .map_err(|_| rustls::Error::InvalidCertificate(CertificateError::BadEncoding))?;
        match self.policy {
            PinPolicy::AnyForBootstrap => Ok(()),
            PinPolicy::Exactly(pinned) => verify_slices_are_equal(&found, &pinned).map_err(|_| {
                let wrong = WrongKey {
                    found: hex::encode(found),
                    pinned: hex::encode(pinned),
                };
                CertificateError::Other(OtherError(Arc::new(wrong))).into()
            }),
        }
    }
}

impl ServerCertVerifier for KeyVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        self.check(end_entity)?;
        Ok(ServerCertVerified::assertion())
    }

    chancery_base::verify_handshake_signatures!();
}

impl ClientCertVerifier for KeyVerifier {
    fn root_hint_subjects(&self) -> &[TlsName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        self.check(end_entity)?;
        Ok(ClientCertVerified::assertion())
    }

    chancery_base::verify_handshake_signatures!();
}

/// A verifier that accepts any key, for the clients of tests.
#[cfg(test)]
pub(super) fn any_key_for_tests() -> Arc<dyn ServerCertVerifier> {
    KeyVerifier::new(PinPolicy::AnyForBootstrap)
}
