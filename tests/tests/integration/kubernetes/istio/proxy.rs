//! A client that calls as pilot-agent and ztunnel do: it verifies the server by its DNS name, and sends a token.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use anyhow::{Context as _, anyhow, ensure};
use chancery_api::istio::v1::auth::IstioCertificateRequest;
use chancery_api::istio::v1::auth::istio_certificate_service_client::IstioCertificateServiceClient;
use chancery_identity::id::TrustDomain;
use chancery_identity::x509_svid::{Facts, Purpose, verify_chain};
use hyper_util::rt::TokioIo;
use prost_types::value::Kind;
use prost_types::{Struct, Value};
use rcgen::{CertificateParams, KeyPair, PublicKeyData as _, SanType};
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tokio::net::TcpSocket;
use tonic::transport::{Channel, Endpoint, Uri};

use super::{CA_NAME, certificates};

#[derive(Clone)]
pub(super) struct Proxy {
    server: SocketAddr,
    source: Ipv4Addr,
    tls: Arc<ClientConfig>,
}

/// A request.
#[derive(Clone, Copy)]
pub(super) struct Ask<'a> {
    pub(super) token: &'a str,
    pub(super) cluster_id: &'a str,
    /// The URI in the CSR.
    pub(super) id: &'a str,
    /// The one field of the request's metadata.
    pub(super) metadata: (&'a str, &'a str),
    pub(super) seconds: i64,
    /// Damages the signature of the CSR.
    pub(super) lacks_key: bool,
}

/// A certificate that is valid by the roots that came with it.
pub(super) struct Answer {
    pub(super) chain: Vec<CertificateDer<'static>>,
    pub(super) roots: Vec<Vec<u8>>,
    pub(super) facts: Facts,
}

impl<'a> Ask<'a> {
    pub(super) fn sidecar(token: &'a str, id: &'a str) -> Self {
        Self {
            token,
            cluster_id: "Kubernetes",
            id,
            metadata: ("CertSigner", ""),
            seconds: 86_400,
            lacks_key: false,
        }
    }

    pub(super) fn ztunnel(token: &'a str, id: &'a str) -> Self {
        Self {
            metadata: ("ImpersonatedIdentity", id),
            ..Self::sidecar(token, id)
        }
    }

    fn message(&self, key: &KeyPair) -> anyhow::Result<IstioCertificateRequest> {
        let mut params = CertificateParams::default();
        params.subject_alt_names = vec![SanType::URI(self.id.try_into()?)];
        let mut der = params.serialize_request(key)?.der().to_vec();
        *der.last_mut().context("an empty CSR")? ^= u8::from(self.lacks_key);
        let (name, text) = self.metadata;
        let kind = Some(Kind::StringValue(text.to_owned()));
        Ok(IstioCertificateRequest {
            csr: chancery_identity::bundle::pem("CERTIFICATE REQUEST", &der),
            validity_duration: self.seconds,
            metadata: Some(Struct {
                fields: [(name.to_owned(), Value { kind })].into(),
            }),
        })
    }
}

impl Proxy {
    pub(super) fn new(server: SocketAddr, roots: &[Vec<u8>]) -> anyhow::Result<Self> {
        let mut store = RootCertStore::empty();
        for root in roots {
            store.add(root.clone().into())?;
        }
        let mut tls = ClientConfig::builder_with_provider(chancery_tls::default_provider())
            .with_safe_default_protocol_versions()?
            .with_root_certificates(store)
            .with_no_client_auth();
        tls.alpn_protocols = vec![b"h2".to_vec()];
        Ok(Self {
            server,
            source: Ipv4Addr::LOCALHOST,
            tls: Arc::new(tls),
        })
    }

    /// The same client with the address 127.0.1.`host`.
    pub(super) fn at(&self, host: u8) -> Self {
        Self {
            source: Ipv4Addr::new(127, 0, 1, host),
            ..self.clone()
        }
    }

    /// Calls on a new connection. The error of a refusal is its code and its message.
    pub(super) async fn ask(&self, ask: &Ask<'_>) -> anyhow::Result<Answer> {
        self.ask_on(self.connect().await?, ask).await
    }

    pub(super) async fn ask_on(&self, channel: Channel, ask: &Ask<'_>) -> anyhow::Result<Answer> {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        let mut request = tonic::Request::new(ask.message(&key)?);
        let headers = request.metadata_mut();
        headers.insert("clusterid", ask.cluster_id.parse()?);
        if !ask.token.is_empty() {
            headers.insert("authorization", format!("Bearer {}", ask.token).parse()?);
        }
        let response = IstioCertificateServiceClient::new(channel)
            .create_certificate(request)
            .await
            .map_err(|status| anyhow!("{:?} {}", status.code(), status.message()))?;
        let mut elements = response.into_inner().cert_chain;
        let roots = certificates(elements.pop().context("no element")?.as_bytes())?;
        let mut chain = Vec::new();
        for element in elements {
            let mut one = certificates(element.as_bytes())?;
            ensure!(
                one.len() == 1,
                "ztunnel would read only the first: {element}"
            );
            chain.push(CertificateDer::from(one.remove(0)));
        }
        let facts = verify(&chain, &roots)?;
        ensure!(facts.id.as_str() == ask.id, "{}", facts.id);
        let spki = key.subject_public_key_info();
        ensure!(chain[0].windows(spki.len()).any(|part| part == spki));
        Ok(Answer {
            chain,
            roots,
            facts,
        })
    }

    pub(super) async fn connect(&self) -> anyhow::Result<Channel> {
        let this = self.clone();
        let connector = tower::service_fn(move |_: Uri| {
            let this = this.clone();
            async move {
                let socket = TcpSocket::new_v4()?;
                socket.bind((this.source, 0).into())?;
                let stream = socket.connect(this.server).await?;
                let name = ServerName::try_from(CA_NAME).map_err(std::io::Error::other)?;
                let connected = tokio_rustls::TlsConnector::from(this.tls).connect(name, stream);
                connected.await.map(TokioIo::new)
            }
        });
        let endpoint = Endpoint::from_static("http://ca");
        Ok(endpoint.connect_with_connector(connector).await?)
    }
}

impl Answer {
    /// Seconds, without the backdating.
    pub(super) fn lifetime(&self) -> i64 {
        self.facts.not_after - self.facts.not_before - 10
    }

    pub(super) fn has_dns_name(&self, name: &str) -> anyhow::Result<bool> {
        has_dns_name(&self.chain[0], name)
    }
}

pub(super) fn has_dns_name(der: &[u8], name: &str) -> anyhow::Result<bool> {
    let certificate = chancery_identity::pki::Certificate::parse(der)?;
    Ok(certificate.dns_names().iter().any(|own| own == name))
}

pub(super) fn verify(chain: &[CertificateDer<'_>], roots: &[Vec<u8>]) -> anyhow::Result<Facts> {
    let leaf = chain.first().context("no certificate")?;
    let uri = chancery_identity::bundle::uri(leaf).context("no URI")?;
    let domain = TrustDomain::parse(uri.split('/').nth(2).context("no trust domain")?)?;
    let now = chancery_base::environment::now();
    Ok(verify_chain(chain, &domain, roots, Purpose::Either, now)?)
}
