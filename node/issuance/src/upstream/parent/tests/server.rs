//! An upstream server with TLS in this process. It answers the calls of a downstream cluster,
//! refuses if a test requires it, and records the requests.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use chancery_api::chancery::nested::v1::{AttachRequest, AttachResponse};
use chancery_api::spire::api::server::agent::v1 as agent;
use chancery_api::spire::api::server::bundle::v1 as bundle;
use chancery_api::spire::api::server::entry::v1 as entry;
use chancery_api::spire::api::server::svid::v1 as svid;
use chancery_api::spire::api::types;
use chancery_base::environment;
use chancery_base::release::VERSION_METADATA;
use chancery_identity::csr::Csr;
use futures::stream::{self, BoxStream, StreamExt as _};
use http::{HeaderMap, HeaderValue, Request, Response};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use prost::Message;
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, ExtendedKeyUsagePurpose, IsCa, KeyPair,
    KeyUsagePurpose, SanType, SubjectPublicKeyInfo,
};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tonic::Code;

const DOMAIN: &str = "example.org";
pub(super) const AGENT: &str = "/spire/agent/join_token/a";
pub(super) const CHILD: &str = "/child";

type Frames = BoxStream<'static, Result<Frame<Bytes>, Infallible>>;
type Answer = Result<Vec<u8>, (Code, String)>;

/// State of the server and recorded requests.
pub(super) struct World {
    ca: CertifiedIssuer<'static, KeyPair>,
    pub(super) tokens: BTreeSet<String>,
    pub(super) has_entry: bool,
    /// Whether it supports `Attach`.
    pub(super) tells: bool,
    /// The version that it reports.
    pub(super) version: String,
    /// The code with which it refuses to publish a key.
    pub(super) refuses_keys: Option<Code>,
    /// Lifetime of SVIDs in seconds.
    pub(super) life: i64,
    pub(super) jwt_keys: Vec<types::JwtKey>,
    /// Number of calls by method.
    pub(super) calls: BTreeMap<String, usize>,
    /// Cluster ids in requests.
    pub(super) clusters: BTreeSet<String>,
    pub(super) attached: Vec<AttachRequest>,
}

pub(super) struct Server {
    world: Arc<Mutex<World>>,
    pub(super) address: String,
    /// Number of changes of the trust bundle.
    changes: watch::Sender<u64>,
    /// How often all connections were closed.
    cuts: watch::Sender<u64>,
    _accepting: JoinSet<()>,
}

impl Server {
    pub(super) async fn start() -> Self {
        let mut params = params("");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        let ca = CertifiedIssuer::self_signed(
            params,
            KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
        )
        .unwrap();
        let world = Arc::new(Mutex::new(World {
            ca,
            tokens: BTreeSet::from(["a".into()]),
            has_entry: true,
            tells: true,
            version: String::new(),
            refuses_keys: None,
            life: 3_600,
            jwt_keys: Vec::new(),
            calls: BTreeMap::new(),
            clusters: BTreeSet::new(),
            attached: Vec::new(),
        }));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let (changes, cuts) = (watch::Sender::new(0), watch::Sender::new(0));
        let tls = tokio_rustls::TlsAcceptor::from(tls(&world.lock().unwrap()));
        let mut accepting = JoinSet::new();
        accepting.spawn({
            let (world, changes, cuts) = (world.clone(), changes.clone(), cuts.clone());
            async move {
                let mut connections = JoinSet::new();
                loop {
                    let (stream, _) = listener.accept().await.unwrap();
                    let (tls, world, changes) = (tls.clone(), world.clone(), changes.subscribe());
                    let mut cut = cuts.subscribe();
                    connections.spawn(async move {
                        let Ok(stream) = tls.accept(stream).await else {
                            return;
                        };
                        let service = hyper::service::service_fn(move |request| {
                            let (world, changes) = (world.clone(), changes.clone());
                            async move { Ok::<_, Infallible>(serve(request, world, changes).await) }
                        });
                        let builder = auto::Builder::new(TokioExecutor::new()).http2_only();
                        tokio::select! {
                            _ = builder.serve_connection(TokioIo::new(stream), service) => {}
                            _ = cut.changed() => {}
                        }
                    });
                }
            }
        });
        Self {
            world,
            address,
            changes,
            cuts,
            _accepting: accepting,
        }
    }

    pub(super) fn world(&self) -> MutexGuard<'_, World> {
        self.world.lock().unwrap()
    }

    /// Writes the trust bundle for a downstream cluster.
    pub(super) fn write_bundle(&self, path: &Path) {
        std::fs::write(path, self.world().ca.pem()).unwrap();
    }

    /// Adds a key to the trust bundle.
    pub(super) fn publish(&self, key_id: &str) {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        self.world().jwt_keys.push(types::JwtKey {
            public_key: rcgen::PublicKeyData::subject_public_key_info(&key),
            key_id: key_id.into(),
            expires_at: 0,
            tainted: false,
        });
        self.changes.send_modify(|count| *count += 1);
    }

    /// Closes every connection; new ones are accepted.
    pub(super) fn cut(&self) {
        self.cuts.send_modify(|count| *count += 1);
    }
}

impl World {
    pub(super) fn called(&self, method: &str) -> usize {
        self.calls.get(method).copied().unwrap_or(0)
    }

    fn bundle(&self) -> types::Bundle {
        types::Bundle {
            trust_domain: DOMAIN.into(),
            x509_authorities: vec![types::X509Certificate {
                asn1: self.ca.der().to_vec(),
                tainted: false,
            }],
            jwt_authorities: self.jwt_keys.clone(),
            sequence_number: 1 + self.jwt_keys.len() as u64,
            ..types::Bundle::default()
        }
    }

    /// Signs the key of a CSR.
    fn sign(&self, path: &str, csr: &[u8]) -> types::X509svid {
        let csr = Csr::parse(csr).unwrap();
        let key = SubjectPublicKeyInfo::from_der(csr.public_key().spki_der()).unwrap();
        let expires_at = environment::now() + self.life;
        let mut params = params(path);
        params.not_after = time::OffsetDateTime::from_unix_timestamp(expires_at).unwrap();
        let certificate = params.signed_by(&key, &self.ca).unwrap();
        types::X509svid {
            cert_chain: vec![certificate.der().to_vec()],
            id: Some(types::Spiffeid {
                trust_domain: DOMAIN.into(),
                path: path.into(),
            }),
            expires_at,
            hint: String::new(),
        }
    }

    /// Answers one message of a method.
    fn answer(&mut self, method: &str, message: &[u8]) -> Answer {
        *self.calls.entry(method.to_owned()).or_default() += 1;
        match method {
            "AttestAgent" => self.attest(&read(message)),
            "RenewAgent" => {
                let request: agent::RenewAgentRequest = read(message);
                let svid = Some(self.sign(AGENT, &request.params.unwrap().csr));
                Ok(agent::RenewAgentResponse { svid }.encode_to_vec())
            }
            "GetAuthorizedEntries" => {
                let entry = types::Entry {
                    id: "one".into(),
                    downstream: true,
                    ..types::Entry::default()
                };
                let entries = Vec::from_iter(self.has_entry.then_some(entry));
                Ok(entry::GetAuthorizedEntriesResponse { entries }.encode_to_vec())
            }
            "BatchNewX509SVID" => {
                let request: svid::BatchNewX509svidRequest = read(message);
                let results = request.params.iter().map(|params| {
                    assert_eq!(params.entry_id, "one");
                    svid::batch_new_x509svid_response::Result {
                        status: Some(types::Status::default()),
                        svid: Some(self.sign(CHILD, &params.csr)),
                    }
                });
                let results = results.collect();
                Ok(svid::BatchNewX509svidResponse { results }.encode_to_vec())
            }
            "GetBundle" => Ok(self.bundle().encode_to_vec()),
            "NewDownstreamX509CA" => {
                let request: svid::NewDownstreamX509caRequest = read(message);
                let ca_cert_chain = self.sign("", &request.csr).cert_chain;
                let answer = svid::NewDownstreamX509caResponse {
                    ca_cert_chain,
                    ..Default::default()
                };
                Ok(answer.encode_to_vec())
            }
            "PublishJWTAuthority" => {
                if let Some(code) = self.refuses_keys {
                    return Err((code, "refused".into()));
                }
                let request: bundle::PublishJwtAuthorityRequest = read(message);
                self.jwt_keys.extend(request.jwt_authority);
                Ok(bundle::PublishJwtAuthorityResponse::default().encode_to_vec())
            }
            method => Err((Code::Unimplemented, format!("no {method} here"))),
        }
    }

    fn attest(&mut self, request: &agent::AttestAgentRequest) -> Answer {
        use agent::attest_agent_request::Step;
        use agent::attest_agent_response as response;
        let Some(Step::Params(params)) = &request.step else {
            return Err((Code::InvalidArgument, "no parameters".into()));
        };
        let token = params.data.as_ref().map(|data| data.payload.clone());
        let token = String::from_utf8(token.unwrap_or_default()).unwrap();
        if !self.tokens.remove(&token) {
            let why = "join token does not exist or has already been used";
            return Err((Code::PermissionDenied, why.into()));
        }
        let result = response::Result {
            svid: Some(self.sign(AGENT, &params.params.as_ref().unwrap().csr)),
            reattestable: false,
        };
        let step = Some(response::Step::Result(result));
        Ok(agent::AttestAgentResponse { step }.encode_to_vec())
    }
}

fn read<M: Message + Default>(message: &[u8]) -> M {
    M::decode(message).unwrap()
}

/// Parameters for a certificate with this path in the trust domain.
fn params(path: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::ExplicitNoCa;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![
        ExtendedKeyUsagePurpose::ServerAuth,
        ExtendedKeyUsagePurpose::ClientAuth,
    ];
    let id = format!("spiffe://{DOMAIN}{path}");
    params.subject_alt_names = vec![SanType::URI(id.try_into().unwrap())];
    params.not_after = rcgen::date_time_ymd(2090, 1, 1);
    params
}

fn tls(world: &World) -> Arc<rustls::ServerConfig> {
    let provider = chancery_tls::default_provider();
    let mut roots = rustls::RootCertStore::empty();
    roots.add(world.ca.der().clone()).unwrap();
    let clients = rustls::server::WebPkiClientVerifier::builder_with_provider(
        Arc::new(roots),
        provider.clone(),
    );
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let leaf = params("/spire/server").signed_by(&key, &world.ca).unwrap();
    let key = rustls::pki_types::PrivatePkcs8KeyDer::from(key.serialize_der());
    let mut config = rustls::ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_client_cert_verifier(clients.allow_unauthenticated().build().unwrap())
        .with_single_cert(vec![leaf.der().clone()], key.into())
        .unwrap();
    config.alpn_protocols = vec![b"h2".to_vec()];
    Arc::new(config)
}

async fn serve(
    request: Request<Incoming>,
    world: Arc<Mutex<World>>,
    changes: watch::Receiver<u64>,
) -> Response<StreamBody<Frames>> {
    let path = request.uri().path().to_owned();
    let method = path.rsplit('/').next().unwrap_or_default().to_owned();
    if let Some(id) = request.headers().get(crate::upstream::CLUSTER_METADATA) {
        let id = id.to_str().unwrap().to_owned();
        world.lock().unwrap().clusters.insert(id);
    }
    let (mut body, mut read) = (request.into_body(), BytesMut::new());
    let first = next(&mut body, &mut read).await.unwrap_or_default();
    if method == "Attach" && world.lock().unwrap().tells {
        let version = HeaderValue::from_str(&world.lock().unwrap().version).unwrap();
        let mut response = respond(attach(first, body, read, world, changes));
        response.headers_mut().insert(VERSION_METADATA, version);
        return response;
    }
    let answer = world.lock().unwrap().answer(&method, &first);
    let frames = match answer {
        Ok(message) => vec![frame(&message), trailers(Code::Ok, "")],
        Err((code, text)) => vec![trailers(code, &text)],
    };
    respond(stream::iter(frames).boxed())
}

/// Sends the trust bundle now and after each change, and records the reports.
fn attach(
    first: Bytes,
    mut body: Incoming,
    mut buffer: BytesMut,
    world: Arc<Mutex<World>>,
    changes: watch::Receiver<u64>,
) -> Frames {
    world.lock().unwrap().attached.push(read(&first));
    let heard = world.clone();
    let mut hearing = JoinSet::new();
    hearing.spawn(async move {
        while let Some(message) = next(&mut body, &mut buffer).await {
            heard.lock().unwrap().attached.push(read(&message));
        }
    });
    let told = stream::unfold(
        (true, changes, world, hearing),
        |(is_first, mut changes, world, hearing)| async move {
            if !is_first {
                changes.changed().await.ok()?;
            }
            changes.borrow_and_update();
            let bundle = Some(world.lock().unwrap().bundle());
            let message = frame(
                &AttachResponse {
                    bundle,
                    ..AttachResponse::default()
                }
                .encode_to_vec(),
            );
            Some((message, (false, changes, world, hearing)))
        },
    );
    told.boxed()
}

fn respond(frames: Frames) -> Response<StreamBody<Frames>> {
    let response = Response::builder().header("content-type", "application/grpc");
    response.body(StreamBody::new(frames)).unwrap()
}

/// The next message of a call.
async fn next(body: &mut Incoming, read: &mut BytesMut) -> Option<Bytes> {
    const HEADER: usize = 5;
    loop {
        if read.len() >= HEADER {
            let length = u32::from_be_bytes(read[1..HEADER].try_into().unwrap()) as usize;
            if read.len() >= HEADER + length {
                read.advance(HEADER);
                return Some(read.split_to(length).freeze());
            }
        }
        let data = body.frame().await?.ok()?.into_data().ok()?;
        read.extend_from_slice(&data);
    }
}

fn frame(message: &[u8]) -> Result<Frame<Bytes>, Infallible> {
    let mut frame = BytesMut::new();
    frame.put_u8(0);
    frame.put_u32(u32::try_from(message.len()).unwrap());
    frame.put_slice(message);
    Ok(Frame::data(frame.freeze()))
}

fn trailers(code: Code, text: &str) -> Result<Frame<Bytes>, Infallible> {
    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", HeaderValue::from(code as i32));
    trailers.insert("grpc-message", HeaderValue::from_str(text).unwrap());
    Ok(Frame::trailers(trailers))
}
