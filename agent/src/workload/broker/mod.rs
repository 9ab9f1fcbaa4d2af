//! The SPIFFE Broker API: a broker names a workload by a reference, the agent attests that workload,
//! and the broker receives its identities.
//!
//! | module | what it does |
//! | --- | --- |
//! | `endpoint` | listens, and authenticates brokers by mutual TLS |
//! | `reference` | checks whether a broker may use a reference, and finds its selectors |

mod endpoint;
mod reference;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use chancery_api::spiffe::broker as api;
use serde::Deserialize;
use tonic::Status;
use tonic::body::Body;

use super::connection_slots::ConnectionSlot;
use super::grpc::{self, Methods};
use super::messages::StreamKind;
use super::workloads::{JwtRequest, Workloads};
pub(crate) use endpoint::Endpoint;
use reference::Resolved;
pub(crate) use reference::{OBJECT_REFERENCE, PID_REFERENCE};

pub(super) const FETCH_JWT_SVID: &str = "/spiffe.broker.API/FetchJWTSVID";
const SUBSCRIBE_TO_X509_SVID: &str = "/spiffe.broker.API/SubscribeToX509SVID";
const SUBSCRIBE_TO_X509_BUNDLES: &str = "/spiffe.broker.API/SubscribeToX509Bundles";
const SUBSCRIBE_TO_JWT_BUNDLES: &str = "/spiffe.broker.API/SubscribeToJWTBundles";

const SECURITY_HEADER: &str = "broker.spiffe.io";

/// `[broker]`. At least one of the endpoints is set.
#[derive(Debug, Clone)]
pub(crate) struct BrokerSettings {
    pub(crate) socket_path: Option<PathBuf>,
    pub(crate) bind_address: Option<SocketAddr>,
    pub(crate) brokers: Vec<Arc<Broker>>,
    /// Whether Kubernetes must authorize the broker for each pod and object.
    pub(crate) reviews_access: bool,
}

/// An authorized broker.
#[derive(Debug, Deserialize)]
pub(crate) struct Broker {
    pub(crate) id: String,
    pub(crate) allowed_reference_types: Vec<ReferenceType>,
    #[serde(default)]
    pod_reference_scope: PodScope,
}

/// A type of references that a broker may use.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ReferenceType {
    /// `*` for all types.
    pub(crate) type_url: String,
    #[serde(default)]
    allow_over_tcp: bool,
}

/// The pods that a broker may refer to.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
enum PodScope {
    #[default]
    AgentNode,
    Cluster,
}

/// The authenticated broker of a connection; an extension of each request.
#[derive(Clone)]
struct Peer {
    broker: Arc<Broker>,
    is_tcp: bool,
    slot: Arc<ConnectionSlot>,
}

/// The service `spiffe.broker.API`.
struct BrokerApi {
    workloads: Arc<Workloads>,
    reviews_access: bool,
}

type Request = http::Request<Body>;
type Response = http::Response<Body>;

impl Methods for BrokerApi {
    const NAME: &'static str = "spiffe.broker.API";

    async fn call(self: Arc<Self>, request: Request) -> Result<Response, Status> {
        grpc::check_security_header(request.headers(), SECURITY_HEADER)?;
        let peer = request.extensions().get::<Peer>().cloned();
        let unknown = || Status::unauthenticated("unable to determine caller identity");
        let peer = peer.ok_or_else(unknown)?;
        let kind = match request.uri().path() {
            FETCH_JWT_SVID => return self.fetch_jwt_svid(&peer, request).await,
            SUBSCRIBE_TO_X509_SVID => StreamKind::BrokerSvids,
            SUBSCRIBE_TO_X509_BUNDLES => StreamKind::BrokerX509Bundles,
            SUBSCRIBE_TO_JWT_BUNDLES => StreamKind::AllJwtBundles,
            path => return Err(grpc::unknown_method(path)),
        };
        // The requests of all streams have the same field.
        let request = grpc::decode::<api::SubscribeToX509svidRequest>(request).await?;
        let resolved = self.resolve(&peer, request.into_inner().reference).await?;
        let attestation = resolved.attestation.clone();
        let shared = Arc::new((resolved, Arc::clone(&self.workloads), peer.clone()));
        self.workloads
            .stream(kind, attestation, &peer.slot, move || {
                let shared = Arc::clone(&shared);
                async move {
                    let (resolved, workloads, peer) = &*shared;
                    resolved.check(&workloads.attestors, peer).await
                }
            })
    }
}

impl BrokerApi {
    async fn resolve(
        &self,
        peer: &Peer,
        reference: Option<api::WorkloadReference>,
    ) -> Result<Resolved, Status> {
        let reference = reference.and_then(|reference| reference.reference);
        let attestors = &self.workloads.attestors;
        let resolved = reference::resolve(attestors, peer, self.reviews_access, reference).await;
        resolved.inspect_err(|status| {
            let (broker, error) = (&peer.broker.id, status.message());
            tracing::warn!(broker, error, "refused the reference of a broker");
        })
    }

    async fn fetch_jwt_svid(&self, peer: &Peer, request: Request) -> Result<Response, Status> {
        let request: api::FetchJwtsvidRequest = grpc::decode(request).await?.into_inner();
        let wanted = JwtRequest::new(request.audience, request.spiffe_id)?;
        let resolved = self.resolve(peer, request.reference).await?;
        let tokens = self
            .workloads
            .jwt_svids(StreamKind::BrokerSvids, &resolved.attestation, wanted)
            .await?;
        let svids = tokens.into_iter().map(|(entry, token)| api::Jwtsvid {
            spiffe_id: entry.spiffe_id.clone(),
            svid: token.text.to_string(),
            hint: entry.hint.clone(),
        });
        let svids = svids.collect();
        resolved.check(&self.workloads.attestors, peer).await?;
        Ok(grpc::unary_response(&api::FetchJwtsvidResponse { svids }))
    }
}
