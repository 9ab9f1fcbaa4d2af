//! A client of the Workload API: connects to the socket, follows updates and verifies SVIDs.

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::Pin;
use std::str::FromStr;
use std::time::Duration;

use chancery_api::chancery::swarm::v1::{WatchRevocationsRequest, WatchRevocationsResponse};
use chancery_api::chancery::workload::v1::proof_tokens_client::ProofTokensClient;
use chancery_api::chancery::workload::v1::revocations_client::RevocationsClient;
use chancery_api::chancery::workload::v1::{CreateProofTokenRequest, CreateProofTokenResponse};
use chancery_api::workload as api;
use chancery_api::workload::spiffe_workload_api_client::SpiffeWorkloadApiClient;
use chancery_base::backoff::Backoff;
use chancery_base::environment;
use chancery_identity::DerError;
use chancery_identity::bundle::split_certificates;
use chancery_identity::id::{IdError, SpiffeId};
use chancery_identity::x509_svid::{Purpose, VerifyError, verify_chain};
use hyper_util::rt::TokioIo;
use rustls::pki_types::CertificateDer;
use tokio::net::{TcpStream, UnixStream};
use tokio::time::Sleep;
use tonic::metadata::AsciiMetadataValue;
use tonic::transport::{Channel, Endpoint, Uri};
use tonic::{Code, Request, Response, Status, Streaming};
use zeroize::Zeroizing;

/// Metadata of `FetchX509SVID`: the identity that the caller uses. The agent then waits for that SVID, and
/// not for the first identity's.
pub const SPIFFE_ID_HEADER: &str = "chancery-spiffe-id";

/// Range of the pause after the first failure; it doubles up to the maximum.
const RETRY_PAUSE_FIRST: Duration = Duration::from_millis(100);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(5);

/// The socket of a Workload API.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Socket {
    /// Path of a Unix socket.
    Unix(PathBuf),
    /// Address of a TCP socket.
    Tcp(SocketAddr),
}

/// The text is not the address of a socket.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("must be unix:///PATH or tcp://IP-ADDRESS:PORT")]
pub struct SocketError;

impl FromStr for Socket {
    type Err = SocketError;

    /// Parses the value of `SPIFFE_ENDPOINT_SOCKET` (SPIFFE Workload Endpoint §4).
    fn from_str(text: &str) -> Result<Self, SocketError> {
        if let Some(address) = text.strip_prefix("tcp://") {
            let address: Option<SocketAddr> = address.parse().ok();
            let address = address.filter(|address| address.port() != 0);
            return address.map(Self::Tcp).ok_or(SocketError);
        }
        match text.strip_prefix("unix://").or(text.strip_prefix("unix:")) {
            Some(path) if path.starts_with('/') => Ok(Self::Unix(path.into())),
            _ => Err(SocketError),
        }
    }
}

impl From<PathBuf> for Socket {
    fn from(path: PathBuf) -> Self {
        Self::Unix(path)
    }
}

impl fmt::Display for Socket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unix(path) => path.display().fmt(f),
            Self::Tcp(address) => write!(f, "tcp://{address}"),
        }
    }
}

/// Why a call to the Workload API failed.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// No agent listens on the socket.
    #[error("no agent serves at {socket}: {cause}")]
    Unreachable {
        /// The socket.
        socket: Socket,
        /// The system's error.
        cause: String,
    },
    /// The agent returned an error, shown in the format of SPIRE's command line.
    #[error("rpc error: code = {:?} desc = {}", .0.code(), .0.message())]
    Refused(Box<Status>),
    /// The stream ended without a message.
    #[error("the agent ended the stream")]
    Ended,
    /// A certificate in the response is invalid.
    #[error("\"{id}\": {what} cannot be read")]
    Unreadable {
        /// The SPIFFE ID of the SVID.
        id: String,
        /// The part with the error.
        what: &'static str,
        /// The reason.
        source: DerError,
    },
    /// A SPIFFE ID in the response is invalid.
    #[error("\"{id}\" is not a SPIFFE ID")]
    Id {
        /// The invalid value.
        id: String,
        /// The reason.
        source: IdError,
    },
    /// The SVID does not match its bundle, so peers would reject it.
    #[error("\"{id}\" SVID failed verification against bundle")]
    Unverified {
        /// The SPIFFE ID of the SVID.
        id: String,
        /// The reason.
        source: VerifyError,
    },
}

impl ClientError {
    /// Whether a retry is pointless (SPIFFE Workload API §4.4: InvalidArgument).
    pub fn is_final(&self) -> bool {
        matches!(self, Self::Refused(status) if status.code() == Code::InvalidArgument)
    }

    /// Whether the agent does not have the method, or has it disabled.
    pub fn is_unimplemented(&self) -> bool {
        matches!(self, Self::Refused(status) if status.code() == Code::Unimplemented)
    }
}

impl From<Status> for ClientError {
    fn from(status: Status) -> Self {
        Self::Refused(Box::new(status))
    }
}

/// Connects to an agent's socket.
///
/// # Errors
/// No agent listens there.
pub async fn connect(socket: &Socket) -> Result<Channel, ClientError> {
    let endpoint = Endpoint::from_static("http://workload");
    let channel = match socket.clone() {
        Socket::Unix(path) => {
            let connector = tower::service_fn(move |_: Uri| {
                let stream = UnixStream::connect(path.clone());
                async move { stream.await.map(TokioIo::new) }
            });
            endpoint.connect_with_connector(connector).await
        }
        Socket::Tcp(address) => {
            let connector = tower::service_fn(move |_: Uri| async move {
                let stream = TcpStream::connect(address).await?;
                stream.set_nodelay(true)?;
                Ok::<_, std::io::Error>(TokioIo::new(stream))
            });
            endpoint.connect_with_connector(connector).await
        }
    };
    channel.map_err(|error| {
        // Only the innermost error is useful.
        let mut cause: &dyn std::error::Error = &error;
        while let Some(source) = cause.source() {
            cause = source;
        }
        ClientError::Unreachable {
            socket: socket.clone(),
            cause: cause.to_string(),
        }
    })
}

fn request<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    let header = tonic::metadata::MetadataValue::from_static("true");
    request.metadata_mut().insert("workload.spiffe.io", header);
    request
}

async fn first<T>(answer: Result<Response<Streaming<T>>, Status>) -> Result<T, ClientError> {
    let message = answer?.into_inner().message().await?;
    message.ok_or(ClientError::Ended)
}

/// A connection to the Workload API.
pub struct Client(SpiffeWorkloadApiClient<Channel>, Channel);

impl From<Channel> for Client {
    fn from(channel: Channel) -> Self {
        Self(SpiffeWorkloadApiClient::new(channel.clone()), channel)
    }
}

/// Every method fails with [`ClientError`] if the agent refuses or is unavailable.
impl Client {
    /// Connects to an agent's socket.
    pub async fn connect(socket: &Socket) -> Result<Self, ClientError> {
        Ok(connect(socket).await?.into())
    }

    /// The X.509-SVIDs of this process, with their keys.
    pub async fn x509_svids(&mut self) -> Result<api::X509svidResponse, ClientError> {
        first(
            self.0
                .fetch_x509svid(request(api::X509svidRequest {}))
                .await,
        )
        .await
    }

    /// The trust bundles for X.509-SVIDs.
    pub async fn x509_bundles(&mut self) -> Result<api::X509BundlesResponse, ClientError> {
        let message = request(api::X509BundlesRequest {});
        first(self.0.fetch_x509_bundles(message).await).await
    }

    /// The trust bundles for JWT-SVIDs.
    pub async fn jwt_bundles(&mut self) -> Result<api::JwtBundlesResponse, ClientError> {
        let message = request(api::JwtBundlesRequest {});
        first(self.0.fetch_jwt_bundles(message).await).await
    }

    /// JWT-SVIDs for an audience.
    pub async fn jwt_svids(
        &mut self,
        message: api::JwtsvidRequest,
    ) -> Result<api::JwtsvidResponse, ClientError> {
        Ok(self.0.fetch_jwtsvid(request(message)).await?.into_inner())
    }

    /// The WIT-SVIDs of this process, with their keys.
    pub async fn wit_svids(
        &mut self,
        message: api::WitsvidRequest,
    ) -> Result<api::WitsvidResponse, ClientError> {
        first(self.0.fetch_witsvid(request(message)).await).await
    }

    /// The trust bundles for WIT-SVIDs.
    pub async fn wit_bundles(&mut self) -> Result<api::WitBundlesResponse, ClientError> {
        let message = request(api::WitBundlesRequest {});
        first(self.0.fetch_wit_bundles(message).await).await
    }

    /// A WIT-SVID of this process with a new proof token.
    pub async fn proof_token(
        &mut self,
        message: CreateProofTokenRequest,
    ) -> Result<CreateProofTokenResponse, ClientError> {
        let mut client = ProofTokensClient::new(self.1.clone());
        let response = client.create_proof_token(request(message)).await?;
        Ok(response.into_inner())
    }

    /// Validates a JWT-SVID and returns its claims.
    pub async fn validate(
        &mut self,
        message: api::ValidateJwtsvidRequest,
    ) -> Result<api::ValidateJwtsvidResponse, ClientError> {
        Ok(self
            .0
            .validate_jwtsvid(request(message))
            .await?
            .into_inner())
    }
}

/// Follows a stream of the Workload API, also across restarts of the agent.
pub struct Updates<T = api::X509svidResponse> {
    socket: Socket,
    open: Box<dyn Fn(Client) -> Opening<T> + Send + Sync>,
    stream: Option<Streaming<T>>,
    pause: Option<Pin<Box<Sleep>>>,
    /// Failures since the last response.
    backoff: Backoff,
}

type Opening<T> = Pin<Box<dyn Future<Output = Result<Response<Streaming<T>>, Status>> + Send>>;

impl Updates {
    /// Follows the X.509-SVIDs of this process. Call [`Self::next`] for each update.
    pub fn new(socket: impl Into<Socket>) -> Self {
        Self::for_id(socket.into(), None)
    }

    /// As [`Self::new`], for a caller that uses only the SVID of `spiffe_id`. See [`SPIFFE_ID_HEADER`].
    pub fn for_id(socket: Socket, spiffe_id: Option<&str>) -> Self {
        let header = spiffe_id.and_then(|id| id.parse::<AsciiMetadataValue>().ok());
        Self::of(socket, move |mut client| {
            let mut message = request(api::X509svidRequest {});
            if let Some(id) = &header {
                message.metadata_mut().insert(SPIFFE_ID_HEADER, id.clone());
            }
            Box::pin(async move { client.0.fetch_x509svid(message).await })
        })
    }
}

impl Updates<api::JwtBundlesResponse> {
    /// Follows the trust bundles for JWT-SVIDs.
    pub fn jwt_bundles(socket: Socket) -> Self {
        Self::of(socket, |mut client| {
            let message = request(api::JwtBundlesRequest {});
            Box::pin(async move { client.0.fetch_jwt_bundles(message).await })
        })
    }
}

impl Updates<WatchRevocationsResponse> {
    /// Follows the revoked identities of swarms. After an error the list starts again.
    pub fn revocations(socket: Socket) -> Self {
        Self::of(socket, |client| {
            let message = request(WatchRevocationsRequest {});
            Box::pin(async move { RevocationsClient::new(client.1).watch(message).await })
        })
    }
}

impl<T> Updates<T> {
    fn of(socket: Socket, open: impl Fn(Client) -> Opening<T> + Send + Sync + 'static) -> Self {
        Self {
            socket,
            open: Box::new(open),
            stream: None,
            pause: None,
            backoff: Backoff::new(RETRY_PAUSE_FIRST, RETRY_PAUSE_MAX),
        }
    }

    /// Waits for the next update. Cancel safe.
    ///
    /// # Errors
    /// The stream failed. The next call waits and connects again, unless the error [is
    /// final](ClientError::is_final).
    pub async fn next(&mut self) -> Result<T, ClientError> {
        if let Some(pause) = &mut self.pause {
            pause.await;
            self.pause = None;
        }
        let answer = self.next_response().await;
        match &answer {
            Ok(_) => self.backoff.reset(),
            Err(_) => {
                self.stream = None;
                let pause = self.backoff.next(environment::fraction());
                self.pause = Some(Box::pin(tokio::time::sleep(pause)));
            }
        }
        answer
    }

    async fn next_response(&mut self) -> Result<T, ClientError> {
        let stream = match &mut self.stream {
            Some(stream) => stream,
            None => {
                let responses = (self.open)(Client::connect(&self.socket).await?);
                self.stream.insert(responses.await?.into_inner())
            }
        };
        stream.message().await?.ok_or(ClientError::Ended)
    }
}

/// An X.509-SVID that was verified against its bundle.
pub struct Svid {
    /// SPIFFE ID.
    pub id: String,
    /// Distinguishes the SVIDs of a workload; may be empty.
    pub hint: String,
    /// Leaf first, DER.
    pub chain: Vec<Vec<u8>>,
    /// PKCS#8 DER.
    pub key: Zeroizing<Vec<u8>>,
    /// Roots of its trust domain, DER.
    pub roots: Vec<Vec<u8>>,
    /// Unix second at which it expires.
    pub expires_at: i64,
}

impl Svid {
    /// Reads an SVID and verifies it against its bundle.
    ///
    /// # Errors
    /// It is invalid or does not match the bundle.
    pub fn read(message: &api::X509svid) -> Result<Self, ClientError> {
        let id = message.spiffe_id.clone();
        let split = |what, der: &[u8]| {
            let id = id.clone();
            split_certificates(der).map_err(|source| ClientError::Unreadable { id, what, source })
        };
        let chain = split("SVID", &message.x509_svid)?;
        let roots = split("bundle", &message.bundle)?;
        let parsed = SpiffeId::parse(&id).map_err(|source| ClientError::Id {
            id: id.clone(),
            source,
        })?;
        let certificates: Vec<_> = chain
            .iter()
            .map(|der| CertificateDer::from(der.as_slice()))
            .collect();
        let trust_domain = parsed.trust_domain();
        let (purpose, now) = (Purpose::Either, environment::now());
        let facts = verify_chain(&certificates, &trust_domain, &roots, purpose, now);
        let facts = facts.map_err(|source| ClientError::Unverified {
            id: id.clone(),
            source,
        })?;
        Ok(Self {
            id,
            hint: message.hint.clone(),
            chain,
            key: Zeroizing::new(message.x509_svid_key.clone()),
            roots,
            expires_at: facts.not_after,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn socket_parse_accepts_the_forms_of_the_standard() {
        for (text, shown) in [
            ("unix:///run/a b/api.sock", "/run/a b/api.sock"),
            ("unix:/run/api.sock", "/run/api.sock"),
            ("tcp://127.0.0.1:8000", "tcp://127.0.0.1:8000"),
            ("tcp://[::1]:8000", "tcp://[::1]:8000"),
        ] {
            let socket: Socket = text.parse().expect(text);
            assert_eq!(socket.to_string(), shown);
        }
        for wrong in [
            "",
            "/run/api.sock",
            "unix://run/api.sock",
            "unix:api.sock",
            "tcp://127.0.0.1",
            "tcp://127.0.0.1:0",
            "tcp://localhost:8000",
            "tcp://127.0.0.1:8000/path",
            "tcp:127.0.0.1:8000",
            "http://127.0.0.1:8000",
        ] {
            assert_eq!(wrong.parse::<Socket>(), Err(SocketError), "{wrong}");
        }
    }

    #[tokio::test]
    async fn next_without_an_agent_names_the_socket() {
        let path = PathBuf::from("/nonexistent/api.sock");
        let error = Updates::new(path).next().await;
        let error = error.expect_err("nobody serves there");
        assert!(!error.is_final());
        assert_eq!(
            error.to_string(),
            "no agent serves at /nonexistent/api.sock: No such file or directory (os error 2)"
        );
    }
}
