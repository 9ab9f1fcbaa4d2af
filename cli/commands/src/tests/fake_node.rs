//! Scripted nodes with TLS, and a user with a configuration folder.

use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use aws_lc_rs::digest::{SHA256, digest};
use chancery_api::chancery::access::v1::{GetDiscoveryResponse, Node, Provider};
use chancery_api::spire::api::server::entry::v1::CountEntriesResponse;
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use rcgen::{
    CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    PublicKeyData as _, SanType,
};
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use tempfile::TempDir;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Runtime;
use tokio_rustls::TlsAcceptor;

use super::COUNT;
use crate::testing::{Answer, DISCOVERY, Outcome, Script, answer, no_local_verbs, run_in};

/// How a node treats connections and `GetDiscovery`.
#[derive(Clone, Copy, Default, PartialEq)]
pub(super) enum Mode {
    #[default]
    Works,
    Closes,
    Hangs,
    NoQuorum,
    /// It has neither `GetDiscovery` nor a node key.
    Spire,
    /// It has a valid server SVID, but not the node's key.
    Forged,
}

/// Three nodes, their trust bundle in a file, and the user's folder.
pub(super) struct Cluster {
    pub(super) nodes: Vec<Arc<FakeNode>>,
    pub(super) discovery: Arc<Mutex<GetDiscoveryResponse>>,
    pub(super) folder: TempDir,
    pub(super) runtime: Runtime,
    issuer: Issuer<'static, KeyPair>,
    pub(super) root: Vec<u8>,
}

pub(super) struct FakeNode {
    pub(super) address: String,
    mode: Mutex<Mode>,
    script: Mutex<Script>,
    /// The client's certificate in each call other than `GetDiscovery`.
    callers: Mutex<Vec<Option<Vec<u8>>>>,
    svid: Arc<CertifiedKey>,
    own: Arc<CertifiedKey>,
}

impl Cluster {
    pub(super) fn start() -> Self {
        let mut params = params("spiffe://example.org", "root");
        params.is_ca = IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let root = params.self_signed(&key).unwrap();
        let discovery = GetDiscoveryResponse {
            trust_domain: "example.org".into(),
            ..Default::default()
        };
        let mut cluster = Self {
            nodes: Vec::new(),
            discovery: Arc::new(Mutex::new(discovery)),
            folder: tempfile::tempdir().unwrap(),
            runtime: tokio::runtime::Builder::new_multi_thread()
                .worker_threads(1)
                .enable_all()
                .build()
                .unwrap(),
            issuer: Issuer::new(params, key),
            root: root.der().to_vec(),
        };
        std::fs::write(cluster.path("bundle.pem"), root.pem()).unwrap();
        (0..3).for_each(|_| cluster.add_node());
        cluster
    }

    /// [`Self::start`] with the current context `prod`, which was added by the first node's address.
    pub(super) fn with_context() -> Self {
        let cluster = Self::start();
        let added = cluster.run("context add prod -server NODE1 -trustBundle BUNDLE -use");
        assert!(added.success, "{}", added.err);
        cluster
    }

    pub(super) fn add_node(&mut self) {
        let listener = self
            .runtime
            .block_on(TcpListener::bind("127.0.0.1:0"))
            .unwrap();
        let (svid, svid_key) = self.svid("spiffe://example.org/spire/server");
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let own = CertificateParams::default().self_signed(&key).unwrap();
        let node = Arc::new(FakeNode {
            address: listener.local_addr().unwrap().to_string(),
            mode: Mutex::default(),
            script: Mutex::default(),
            callers: Mutex::default(),
            svid: certified(svid, &svid_key),
            own: certified(own.der().to_vec(), &key),
        });
        self.nodes.push(node.clone());
        self.discovery.lock().unwrap().nodes.push(Node {
            id: self.nodes.len().to_string(),
            address: node.address.clone(),
            key_sha256: digest(&SHA256, &key.subject_public_key_info())
                .as_ref()
                .to_vec(),
        });
        let discovery = self.discovery.clone();
        self.runtime.spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(node.clone().serve(stream, discovery.clone()));
            }
        });
    }

    pub(super) fn add_provider(&self, name: &str, issuer: &str, is_for_jobs: bool) {
        self.discovery.lock().unwrap().providers.push(Provider {
            client_secret: None,
            wanted_claims: Vec::new(),
            is_at_hash_optional: false,
            discovery_url: Default::default(),
            redirects_to_localhost: Default::default(),
            name: name.into(),
            issuer: issuer.into(),
            audience: "chancery".into(),
            scopes: vec!["groups".into()],
            is_for_jobs,
        });
    }

    pub(super) fn svid(&self, id: &str) -> (Vec<u8>, KeyPair) {
        let mut params = params(id, "leaf");
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        params.use_authority_key_identifier_extension = true;
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        (
            params.signed_by(&key, &self.issuer).unwrap().der().to_vec(),
            key,
        )
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    pub(super) fn run(&self, line: &str) -> Outcome {
        self.run_with("chancery", line, "", &[])
    }

    /// `NODE1` to `NODE3` and `BUNDLE` in `line` stand for addresses and the bundle's file.
    pub(super) fn run_with(
        &self,
        program: &str,
        line: &str,
        input: &str,
        variables: &[(&str, &str)],
    ) -> Outcome {
        let mut line = line.replace("BUNDLE", self.path("bundle.pem").to_str().unwrap());
        for (at, node) in self.nodes.iter().enumerate() {
            line = line.replace(&format!("NODE{}", at + 1), &node.address);
        }
        let variables = [
            &[("XDG_CONFIG_HOME", self.folder.path().to_str().unwrap())],
            variables,
        ]
        .concat();
        let words: Vec<_> = line.split(' ').collect();
        run_in(program, &words, input, false, &variables, &no_local_verbs)
    }

    /// How many calls other than `GetDiscovery` each node has received.
    pub(super) fn calls(&self) -> Vec<usize> {
        self.nodes.iter().map(|node| node.callers().len()).collect()
    }
}

impl FakeNode {
    pub(super) fn set(&self, mode: Mode) {
        *self.mode.lock().unwrap() = mode;
    }

    pub(super) fn expect(&self, answer: Answer) {
        self.script.lock().unwrap().answers.push_back(answer);
    }

    /// Answers the next `entry count`.
    pub(super) fn expect_count(&self, count: i32) {
        self.expect(Answer::ok(COUNT, &CountEntriesResponse { count }));
    }

    pub(super) fn request<M: Message + Default>(&self, at: usize) -> M {
        M::decode(self.script.lock().unwrap().requests[at].clone()).unwrap()
    }

    pub(super) fn callers(&self) -> Vec<Option<Vec<u8>>> {
        self.callers.lock().unwrap().clone()
    }

    fn mode(&self) -> Mode {
        *self.mode.lock().unwrap()
    }

    async fn serve(
        self: Arc<Self>,
        stream: TcpStream,
        discovery: Arc<Mutex<GetDiscoveryResponse>>,
    ) -> io::Result<()> {
        match self.mode() {
            Mode::Closes => return Ok(()),
            Mode::Hangs => std::future::pending().await,
            _ => {}
        }
        let provider = chancery_tls::default_provider();
        let algorithms = provider.signature_verification_algorithms;
        let mut config = rustls::ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_client_cert_verifier(Arc::new(AnyClient { algorithms }))
            .with_cert_resolver(self.clone());
        config.alpn_protocols = vec![b"h2".to_vec()];
        let stream = TlsAcceptor::from(Arc::new(config)).accept(stream).await?;
        let caller = stream
            .get_ref()
            .1
            .peer_certificates()
            .map(|chain| chain[0].to_vec());

        let service = hyper::service::service_fn(move |request: http::Request<_>| {
            let (node, caller, discovery) = (
                self.clone(),
                caller.clone(),
                discovery.lock().unwrap().clone(),
            );
            async move {
                if request.uri().path() != DISCOVERY {
                    node.callers.lock().unwrap().push(caller);
                    return answer(request, &node.script).await;
                }
                let answers = match node.mode() {
                    Mode::Spire => [].into(),
                    Mode::NoQuorum => {
                        [Answer::ok(DISCOVERY, &discovery).with("chancery-stale", "9")].into()
                    }
                    _ => [Answer::ok(DISCOVERY, &discovery)].into(),
                };
                answer(
                    request,
                    &Mutex::new(Script {
                        answers,
                        requests: Vec::new(),
                    }),
                )
                .await
            }
        });
        let server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
        server
            .serve_connection(TokioIo::new(stream), service)
            .await
            .map_err(io::Error::other)
    }
}

impl std::fmt::Debug for FakeNode {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.address)
    }
}

impl ResolvesServerCert for FakeNode {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let wants_key = hello
            .alpn()?
            .any(|protocol| protocol == b"chancery-node-key");
        let has_key = !matches!(self.mode(), Mode::Spire | Mode::Forged);
        Some(
            if wants_key && has_key {
                &self.own
            } else {
                &self.svid
            }
            .clone(),
        )
    }
}

#[derive(Debug)]
struct AnyClient {
    algorithms: WebPkiSupportedAlgorithms,
}

impl ClientCertVerifier for AnyClient {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[rustls::DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        Ok(ClientCertVerified::assertion())
    }

    chancery_base::verify_handshake_signatures!();
}

fn params(uri: &str, name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.subject_alt_names = vec![SanType::URI(uri.try_into().unwrap())];
    params
}

fn certified(certificate: Vec<u8>, key: &KeyPair) -> Arc<CertifiedKey> {
    let key = PrivatePkcs8KeyDer::from(key.serialize_der()).into();
    let provider = chancery_tls::default_provider();
    Arc::new(CertifiedKey::from_der(vec![certificate.into()], key, &provider).unwrap())
}
