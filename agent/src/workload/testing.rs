//! Serves the Workload API from hand-made snapshots, for tests and benchmarks.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use chancery_api::workload::spiffe_workload_api_client::SpiffeWorkloadApiClient;
use chancery_base::environment;
use chancery_client::credentials::Svid;
use chancery_identity::bundle::X509Authority;
use chancery_identity::bundle::{Bundle, JwtAuthority};
use chancery_identity::id::TrustDomain;
use chancery_identity::selector::{Selector, SelectorSet};
use futures::FutureExt as _;
use hyper_util::rt::TokioIo;
use tokio::sync::watch;
use tonic::Request;
use tonic::transport::{Channel, Endpoint, Uri};
use zeroize::Zeroizing;

use crate::entry::Entry;
use crate::revocations::Revocations;
use crate::snapshot::{Demand, Identity, Snapshot};
use crate::workload::attest::{Attestor, Unix};
use crate::workload::jwt_svids::{JwtSvid, JwtSvids};
use crate::workload::wit::WitRenewer;
use crate::workload::workloads::Sources;
use crate::workload::{Limits, SdsSettings, Settings, Workloads, listen};

impl Default for Settings {
    fn default() -> Self {
        Self {
            attestors: vec![Attestor::Unix(Unix::default())],
            limits: Limits::default(),
            jwt_svids_max: 1_000,
            wit_svids_max: None,
            enable_proof_tokens: false,
            allow_unauthenticated_verifiers: false,
            allowed_foreign_jwt_claims: Vec::new(),
            sds: Some(SdsSettings {
                default_svid_name: "default".into(),
                default_bundle_name: "ROOTCA".into(),
                default_all_bundles_name: "ALL".into(),
                disable_spiffe_cert_validation: false,
            }),
            authorized_delegates: Vec::new(),
        }
    }
}

const KEY_ID: &str = "key";

/// Parses selectors.
pub fn selectors(texts: &[&str]) -> SelectorSet {
    let parsed = texts.iter().map(|text| Selector::parse(text));
    let parsed: Result<Vec<_>, _> = parsed.collect();
    parsed.expect("selectors").into()
}

/// A token with the key id of a [`Host`]'s bundle and `text` as its signature.
pub fn jwt(text: &str) -> String {
    let header = URL_SAFE_NO_PAD.encode(format!(r#"{{"kid":"{KEY_ID}"}}"#));
    format!("{header}.e30.{}", URL_SAFE_NO_PAD.encode(text))
}

/// A server in this process, which is also the workload.
pub struct Server {
    dir: tempfile::TempDir,
    published: watch::Sender<Option<Arc<Snapshot>>>,
    serving: tokio::task::JoinHandle<()>,
    _server: super::SocketServer,
}

impl Drop for Server {
    fn drop(&mut self) {
        self.serving.abort();
    }
}

impl Server {
    /// Serves with the default settings.
    pub fn with_default_settings() -> Self {
        Self::start(Settings::default(), Demand::default())
    }

    pub(crate) fn start(settings: Settings, demand: Demand) -> Self {
        Self::start_with(settings, demand, None, Revocations::default())
    }

    pub(super) fn start_with(
        settings: Settings,
        demand: Demand,
        wit_renewer: Option<WitRenewer>,
        revocations: Revocations,
    ) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let listener =
            listen(&dir.path().join("s"), super::SocketFolders::Closed).expect("listens");
        let published = watch::Sender::new(None);
        let tokens = JwtSvids::with_signer(
            Box::new(|entry, audience| {
                let signed = JwtSvid::new_now(&jwt(&format!("{} {audience:?}", entry.id)));
                async move { signed }.boxed()
            }),
            1_000,
        );
        let sources = Sources {
            agent_id: Box::new(|| "spiffe://example.org/spire/agent/test".to_owned()),
            jwt_svids: tokens,
            wit_renewer,
            revocations,
            locks: Default::default(),
        };
        let visibility = super::Visibility::new(true);
        let server = super::SocketServer::for_workloads(listener, &settings.limits, visibility);
        let workloads = Workloads::with_sources(published.subscribe(), demand, sources, settings);
        Self {
            dir,
            published,
            serving: tokio::spawn(workloads.serve(&server, Default::default)),
            _server: server,
        }
    }

    /// Path of the socket.
    pub fn socket(&self) -> PathBuf {
        self.dir.path().join("s")
    }

    /// Publishes the identities of a host.
    pub fn publish(&self, host: &Host) {
        self.published.send_replace(Some(host.snapshot()));
    }
}

/// A selector that matches this process.
pub fn own_selector() -> String {
    format!("unix:uid:{}", rustix::process::geteuid())
}

/// A request with the security header.
pub fn request<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    let value = "true".parse().expect("a value");
    request.metadata_mut().insert("workload.spiffe.io", value);
    request
}

/// The identities of a host.
#[derive(Clone)]
pub struct Host {
    snapshot: Snapshot,
    created_at: i64,
    /// Makes each SVID different.
    svids: u64,
}

/// The same root certificate at each call.
fn root() -> X509Authority {
    static ROOT: std::sync::LazyLock<X509Authority> = std::sync::LazyLock::new(|| {
        let root = rcgen::generate_simple_self_signed(Vec::new()).expect("a certificate");
        X509Authority::new(root.cert.der().to_vec(), false).expect("an authority")
    });
    ROOT.clone()
}

impl Default for Host {
    fn default() -> Self {
        let domain = TrustDomain::parse("example.org").expect("a name");
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
        let key = rcgen::PublicKeyData::subject_public_key_info(&key);
        let authority = JwtAuthority::new(&key, KEY_ID.into(), i64::MAX, false);
        let bundle = Bundle {
            x509_authorities: vec![root()],
            jwt_authorities: vec![authority.expect("an authority")],
            ..Bundle::new(domain)
        };
        Self {
            snapshot: Snapshot {
                feed_index: 1,
                identities: BTreeMap::new(),
                bundle: Arc::new(bundle),
                federated: BTreeMap::new(),
                is_signing_failing: false,
                is_host_locked: false,
                lacks_token_keys: false,
            },
            created_at: 1,
            svids: 0,
        }
    }
}

impl Host {
    /// Sets the creation time of the entries that follow.
    pub fn created_at(self, created_at: i64) -> Self {
        Self { created_at, ..self }
    }

    /// Adds an entry with an SVID that is valid for an hour.
    pub fn entry(self, id: &str, selectors: &[&str], hint: &str) -> Self {
        self.unsigned(id, selectors, hint).signed(id)
    }

    /// Adds an entry without an SVID.
    pub fn unsigned(mut self, id: &str, selectors: &[&str], hint: &str) -> Self {
        let selectors = selectors.iter().map(|text| Selector::parse(text));
        let entry = Arc::new(Entry {
            id: id.into(),
            spiffe_id: format!("spiffe://example.org/{id}"),
            selectors: selectors.collect::<Result<_, _>>().expect("selectors"),
            federates_with: Vec::new(),
            revision: 0,
            hint: hint.into(),
            created_at: self.created_at,
            store_svid: false,
            is_delegable: true,
            has_jti: false,
            position: 0,
            expires_at: None,
            svid_digest: Vec::new(),
            is_prefetched: true,
        });
        let identity = Identity {
            entry,
            svid: None,
            is_refused: false,
            error: None,
        };
        self.snapshot.identities.insert(id.into(), identity);
        self
    }

    /// Adds an entry for an SVID store, with an SVID.
    pub fn stored(self, id: &str, selectors: &[&str]) -> Self {
        let mut host = self.entry(id, selectors, "");
        let identity = host.snapshot.identities.get_mut(id).expect("an entry");
        Arc::make_mut(&mut identity.entry).store_svid = true;
        host
    }

    /// Lets an entry federate with a new trust domain, which has a root certificate.
    pub fn federated(self, id: &str, trust_domain: &str) -> Self {
        self.federated_with_roots(id, trust_domain, vec![root()])
    }

    /// The same with these root certificates.
    pub fn federated_with_roots(
        mut self,
        id: &str,
        trust_domain: &str,
        x509_authorities: Vec<X509Authority>,
    ) -> Self {
        let bundle = Bundle {
            x509_authorities,
            ..Bundle::new(TrustDomain::parse(trust_domain).expect("a name"))
        };
        let name = trust_domain.to_owned();
        self.snapshot.federated.insert(name.clone(), bundle.into());
        let identity = self.snapshot.identities.get_mut(id).expect("an entry");
        Arc::make_mut(&mut identity.entry).federates_with.push(name);
        self
    }

    /// Changes an entry, as an update on the server does.
    pub fn revised(mut self, id: &str) -> Self {
        let identity = self.snapshot.identities.get_mut(id).expect("an entry");
        Arc::make_mut(&mut identity.entry).revision += 1;
        self
    }

    /// Replaces the WIT authorities. Each has an id, and may be tainted.
    pub fn wit_authorities(mut self, authorities: &[(&str, bool)]) -> Self {
        let bundle = Arc::make_mut(&mut self.snapshot.bundle);
        let key = bundle.jwt_authorities[0].public_key().spki_der();
        let authorities = authorities.iter().map(|(id, is_tainted)| {
            JwtAuthority::new(key, (*id).into(), i64::MAX, *is_tainted).expect("an authority")
        });
        bundle.wit_authorities = authorities.collect();
        self
    }

    /// Renews the SVID of an entry.
    pub fn signed(self, id: &str) -> Self {
        self.with_svid(id, environment::now() + 3_600)
    }

    /// Replaces the SVID of an entry by an expired one.
    pub fn expired(self, id: &str) -> Self {
        self.with_svid(id, environment::now() - 1)
    }

    /// Replaces the SVID of an entry by an expired one that the server refuses to renew.
    pub fn refused(self, id: &str) -> Self {
        let mut host = self.expired(id);
        let identity = host.snapshot.identities.get_mut(id);
        identity.expect("an entry").is_refused = true;
        host
    }

    /// Sets whether the last request for SVIDs failed.
    pub fn signing_fails(mut self, fails: bool) -> Self {
        self.snapshot.is_signing_failing = fails;
        self
    }

    fn with_svid(mut self, id: &str, expires_at: i64) -> Self {
        self.svids += 1;
        let identity = self.snapshot.identities.get_mut(id).expect("an entry");
        identity.svid = Some(Arc::new(Svid {
            id: identity.entry.spiffe_id.clone(),
            chain: vec![self.svids.to_be_bytes().to_vec(), vec![1; 900]],
            key: Zeroizing::new(vec![2; 138]),
            issued_at: expires_at - 3_600,
            expires_at,
        }));
        self
    }

    /// The snapshot that a manager would publish.
    pub(crate) fn snapshot(&self) -> Arc<Snapshot> {
        Arc::new(self.snapshot.clone())
    }
}

/// A client with its own connection.
pub async fn client(path: &Path) -> SpiffeWorkloadApiClient<Channel> {
    SpiffeWorkloadApiClient::new(channel(path).await)
}

/// A new connection to a socket.
pub async fn channel(path: &Path) -> Channel {
    let path = path.to_owned();
    let connector = tower::service_fn(move |_: Uri| {
        let path = path.clone();
        async move {
            let stream = tokio::net::UnixStream::connect(path).await?;
            Ok::<_, std::io::Error>(TokioIo::new(stream))
        }
    });
    let endpoint = Endpoint::from_static("http://workload");
    let channel = endpoint.connect_with_connector(connector).await;
    channel.expect("connects")
}
