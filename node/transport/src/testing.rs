//! Services and certificates for the tests of this and other crates.

#![allow(clippy::unwrap_used, reason = "a failure here fails the test")]

use std::convert::Infallible;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use http::{Request, Response};
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, ExtendedKeyUsagePurpose, IsCa, KeyPair,
    KeyUsagePurpose, SanType, SerialNumber,
};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio::sync::Semaphore;
use tonic::body::Body;
use tonic::transport::Channel;
use tower::{Service, ServiceExt};

use super::{Caller, PeerConnection};

/// The response header of the services below.
const SAID: &str = "x-said";

type ResponseFuture = Pin<Box<dyn Future<Output = Result<Response<Body>, Infallible>> + Send>>;

fn say(text: &str) -> Response<Body> {
    Response::builder()
        .header(SAID, text)
        .body(Body::empty())
        .expect("tests say header-safe words")
}

/// Responds with the caller's kind and identity.
#[derive(Clone)]
pub struct Echo;

impl Service<Request<Body>> for Echo {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = ResponseFuture;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> ResponseFuture {
        let said = match request.extensions().get::<Caller>() {
            Some(Caller::Local(caller)) => format!("local {}", caller.uid()),
            Some(Caller::Anonymous(_)) => "anonymous".to_owned(),
            Some(Caller::Key(caller)) => format!("key {}", hex::encode(caller.key_sha256())),
            Some(Caller::Certificate(caller)) => format!(
                "certificate {} {} {}",
                caller.id(),
                caller.serial(),
                caller.not_after()
            ),
            None => match request.extensions().get::<PeerConnection>() {
                Some(peer) => format!(
                    "peer {} {}",
                    hex::encode(peer.remote_spki_sha256()),
                    hex::encode(peer.exporter())
                ),
                None => "nobody".to_owned(),
            },
        };
        Box::pin(std::future::ready(Ok(say(&said))))
    }
}

/// Responds with the client's address. Calls of `/held` wait for a permit.
#[derive(Clone)]
pub struct Held {
    /// A permit for each call that has started.
    pub started: Arc<Semaphore>,
    /// Calls take a permit before they respond.
    pub release: Arc<Semaphore>,
}

impl Default for Held {
    fn default() -> Self {
        Self::new()
    }
}

impl Held {
    /// Without permits.
    pub fn new() -> Self {
        Self {
            started: Arc::new(Semaphore::new(0)),
            release: Arc::new(Semaphore::new(0)),
        }
    }
}

impl Service<Request<Body>> for Held {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = ResponseFuture;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> ResponseFuture {
        let this = self.clone();
        let address = request
            .extensions()
            .get::<Caller>()
            .and_then(Caller::address);
        let held = request.uri().path() == "/held";
        Box::pin(async move {
            if held {
                this.started.add_permits(1);
                let _released = this.release.acquire().await;
            }
            Ok(say(&format!("{address:?}")))
        })
    }
}

/// Calls `path` and returns the service's text.
pub async fn called(channel: &Channel, path: &str) -> Result<String, tonic::transport::Error> {
    let request = Request::builder()
        .method("POST")
        .uri(path)
        .body(Body::empty())
        .expect("a valid request");
    let response = channel.clone().oneshot(request).await?;
    let said = &response.headers()[SAID];
    Ok(said.to_str().expect("services say text").to_owned())
}

/// The response of [`Echo`] to this channel.
pub async fn echoed(channel: Channel) -> Result<String, tonic::transport::Error> {
    called(&channel, "/echo").await
}

/// A CA with a new key.
pub struct TestCa {
    issuer: CertifiedIssuer<'static, KeyPair>,
}

/// A leaf and its key.
pub struct TestLeaf {
    /// The certificate.
    pub certificate: CertificateDer<'static>,
    /// Its private key.
    pub key: PrivateKeyDer<'static>,
}

fn uri(text: &str) -> SanType {
    SanType::URI(text.to_owned().try_into().expect("an ASCII URI"))
}

fn ca_params(trust_domain: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params.subject_alt_names = vec![uri(&format!("spiffe://{trust_domain}"))];
    params.not_before = rcgen::date_time_ymd(2020, 1, 1);
    params.not_after = rcgen::date_time_ymd(2090, 1, 1);
    params
}

impl TestCa {
    /// A root CA of `trust_domain`.
    pub fn new(trust_domain: &str) -> Self {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        Self {
            issuer: CertifiedIssuer::self_signed(ca_params(trust_domain), key).unwrap(),
        }
    }

    /// An intermediate CA below this one.
    pub fn certified(&self, trust_domain: &str) -> Self {
        self.certify(ca_params(trust_domain))
    }

    /// The same, but it can sign no other CA.
    pub fn certified_for_leaves(&self, trust_domain: &str) -> Self {
        let mut params = ca_params(trust_domain);
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        self.certify(params)
    }

    fn certify(&self, params: CertificateParams) -> Self {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        Self {
            issuer: CertifiedIssuer::signed_by(params, key, &self.issuer).unwrap(),
        }
    }

    /// DER of its certificate.
    pub fn root(&self) -> Vec<u8> {
        self.issuer.der().to_vec()
    }

    /// A leaf that expires at the start of `end_year`.
    pub fn leaf_until(&self, id: &str, serial: u64, end_year: i32) -> TestLeaf {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        params.subject_alt_names = vec![uri(id)];
        params.serial_number = Some(SerialNumber::from(serial));
        params.not_before = rcgen::date_time_ymd(2021, 1, 1);
        params.not_after = rcgen::date_time_ymd(end_year, 1, 1);
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        TestLeaf {
            certificate: certificate.der().clone(),
            key: PrivateKeyDer::Pkcs8(key.serialize_der().into()),
        }
    }

    /// A leaf that is valid for long.
    pub fn leaf(&self, id: &str, serial: u64) -> TestLeaf {
        self.leaf_until(id, serial, 2080)
    }
}
