//! The steps of `CreateCertificate`: cluster, request, token, limit of the pod, entry, certificate.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use chancery_admission::authz::CallDeadline;
use chancery_admission::pacing::Class;
use chancery_api::istio::v1::auth::istio_certificate_service_server::{
    IstioCertificateService, IstioCertificateServiceServer,
};
use chancery_api::istio::v1::auth::{IstioCertificateRequest, IstioCertificateResponse};
use chancery_grpc_service::grpc_service;
use chancery_http2::RECEIPT_LIMIT;
use chancery_identity::bundle::pem_certificate;
use chancery_issuance::signing::{Holder, ProxyPod};
use chancery_raft_store::Actor;
use chancery_raft_store::directory::proxies;
use chancery_raft_store::model::AuthorityKind;
use chancery_transport::{GrpcService, Services};
use tokio::time::{Instant, sleep, timeout};
use tonic::body::Body;
use tonic::metadata::MetadataMap;
use tonic::{Code, Response, Status};
use tower::ServiceExt as _;

use crate::ca::{IstioCa, Mesh, to_pem};
use crate::entries::{Grant, Question, Refusal};
use crate::request::{Request, bearer_token};
use crate::settings::SECONDS_MIN;
use crate::tokens::Caller;

const METHOD: &str = "/istio.v1.auth.IstioCertificateService/CreateCertificate";
/// The CSR of an RSA key with 8,192 bits has 3 KiB.
const REQUEST_BYTES_MAX: usize = 16 << 10;
/// Time limit of a call. Proxies set none.
const CALL_LIMIT: Duration = Duration::from_secs(14);
/// Longest wait in the queue for signatures.
const QUEUE_LIMIT: Duration = Duration::from_secs(5);
/// Longest wait for the registrar. A proxy may call before the entry of its pod exists.
const ENTRY_LIMIT: Duration = Duration::from_secs(3);
const ENTRY_INTERVAL: Duration = Duration::from_millis(100);

impl IstioCa {
    /// The gRPC service, for [`chancery_transport::serve_istio`].
    pub fn service(self: Arc<Self>) -> impl GrpcService {
        let server = IstioCertificateServiceServer::from_arc(self)
            .max_decoding_message_size(REQUEST_BYTES_MAX);
        Services::default().with(server).map_request(limit_receipt)
    }

    /// The header only chooses the API server that verifies the token.
    fn mesh(&self, headers: &MetadataMap) -> Result<&Mesh, Status> {
        let id = headers.get("clusterid").map(|value| value.as_bytes());
        let found = match (id.unwrap_or_default(), self.meshes.as_slice()) {
            ([], [only]) => Some(only),
            (id, all) => all.iter().find(|m| m.settings.cluster_id.as_bytes() == id),
        };
        found.ok_or_else(|| {
            Status::invalid_argument(
                "the header clusterid is not a cluster_id in istio.clusters; it must be Istio's global.multiCluster.clusterName",
            )
        })
    }

    /// Fills in `call` with what it learns, for the audit log.
    async fn respond<'a>(
        &'a self,
        request: &tonic::Request<IstioCertificateRequest>,
        from: SocketAddr,
        call: &mut Call<'a>,
    ) -> Result<Vec<String>, Status> {
        let mesh = self.mesh(request.metadata())?;
        call.cluster = &mesh.settings.name;
        let token = bearer_token(request.metadata())?;
        // First, so that an invalid request costs no review.
        let wanted = Request::parse(request.get_ref(), self.server.issuer.trust_domain())?;
        call.id = Some(wanted.id.to_string());
        let caller = mesh.tokens.verify(token, from.ip()).await?;
        let path = proxies::pod_path(call.cluster, &caller.namespace, &caller.name);
        call.actor.id = self.server.state.local().spiffe_id(&path);
        mesh.tokens.admit(&caller)?;
        let verified = wanted.csr.verify_signature();
        verified.map_err(|error| Status::invalid_argument(error.to_string()))?;
        self.check_allowed().map_err(Status::unavailable)?;
        self.issue(mesh, &call.actor, &caller, &wanted).await
    }

    async fn issue(
        &self,
        mesh: &Mesh,
        actor: &Actor,
        caller: &Caller,
        wanted: &Request,
    ) -> Result<Vec<String>, Status> {
        let (queues, path) = (&self.server.queues, wanted.id.path());
        let question = Question {
            cluster: &mesh.settings.name,
            caller,
            id: &wanted.id,
            is_impersonation: wanted.is_impersonation,
            is_admin_id: self.is_admin_id(&wanted.id),
        };
        let signing = self.server.signer.begin(actor).await?;
        let grant = self.wait_for_entry(&question).await?;

        queues.take_signatures(path, 1)?;
        let (lane, deadline) = (queues.lane(path), CallDeadline::in_time(QUEUE_LIMIT));
        let queue = queues.of(AuthorityKind::X509);
        let admission = queue.admit_in(lane, Class::Workload, 1, deadline)?;
        let slot = admission.slot().await?;
        let requested = wanted.seconds.map(|ttl| ttl.max(SECONDS_MIN.into()));
        let seconds =
            (requested.into_iter().chain(grant.seconds)).fold(self.max_ttl.into(), i64::min);
        let signing = signing.ending_by(self.server.state.own_clock() + seconds);
        let sealed = signing
            .workload_x509(Arc::clone(&grant.entry), wanted.csr.public_key())
            .await?;
        drop(slot);
        drop(admission);

        let holder = Holder::Mesh {
            holder_path: &mesh.holder_path,
            path,
            pod: Some(ProxyPod {
                uid: &caller.uid,
                node_name: &caller.node_name,
            }),
        };
        let released = signing.finish_if(holder, || self.check_again(&question, &grant));
        let svid = released.await?.certificate(sealed)?;
        // ztunnel reads one certificate of each element but the last. That is a proxy's only source of roots.
        let chain = svid.chain.iter().map(|der| pem_certificate(der));
        Ok(chain.chain([to_pem(&self.roots())]).collect())
    }

    pub(crate) fn decide(&self, question: &Question<'_>) -> Result<Grant, Refusal> {
        let now = self.server.state.own_clock();
        question.decide(&self.server.state.local(), now)
    }

    /// A refusal costs ztunnel up to 150 s, so this waits for an entry that is about to be written.
    async fn wait_for_entry(&self, question: &Question<'_>) -> Result<Grant, Status> {
        let (deadline, mut is_latest) = (Instant::now() + ENTRY_LIMIT, false);
        loop {
            match self.decide(question) {
                Ok(grant) => return Ok(grant),
                Err(Refusal::NoEntry) if !is_latest => {
                    self.server.state.ensure_latest().await?;
                    is_latest = true;
                }
                Err(Refusal::NoEntry | Refusal::RekeyInProgress) if Instant::now() < deadline => {
                    sleep(ENTRY_INTERVAL).await;
                }
                Err(refusal) => return Err(question.explain(&refusal)),
            }
        }
    }

    /// Runs after signing. The certificate of a node proxy stays right while any pod of its ID is left.
    fn check_again(&self, question: &Question<'_>, signed: &Grant) -> Result<(), Status> {
        let current = self.decide(question);
        let current = current.map_err(|refusal| question.explain(&refusal))?;
        match question.is_impersonation || current == *signed {
            true => Ok(()),
            false => Err(Status::unavailable(
                "the entry changed while the certificate was being signed; try again",
            )),
        }
    }
}

/// What is known of a call so far.
struct Call<'a> {
    actor: Actor,
    /// Name of the registrar.
    cluster: &'a str,
    /// The requested SPIFFE ID.
    id: Option<String>,
}

#[grpc_service]
impl IstioCertificateService for IstioCa {
    async fn create_certificate(
        &self,
        request: tonic::Request<IstioCertificateRequest>,
    ) -> Result<Response<IstioCertificateResponse>, Status> {
        let from = request.extensions().get::<SocketAddr>().copied();
        let from = from.ok_or_else(|| Status::internal("the request has no source address"))?;
        let mut call = Call {
            actor: Actor {
                method: METHOD.to_owned(),
                address: from.to_string(),
                ..Actor::internal(Actor::ANONYMOUS)
            },
            cluster: "",
            id: None,
        };
        let result = timeout(CALL_LIMIT, self.respond(&request, from, &mut call))
            .await
            .unwrap_or_else(|_| Err(Status::unavailable("this server is too busy; try again")));
        let code = result.as_ref().map_or_else(Status::code, |_| Code::Ok);
        chancery_telemetry::istio_request(call.cluster, chancery_telemetry::code_name(code));
        if let Err(status) = &result
            && let Some(refusal) = self.server.audit.refused(&call.actor)
        {
            refusal.istio(call.id.as_deref(), status);
        }
        result.map(|cert_chain| Response::new(IstioCertificateResponse { cert_chain }))
    }
}

/// A client must not hold a stream by never finishing its request.
fn limit_receipt(request: http::Request<Body>) -> http::Request<Body> {
    request.map(|body| chancery_http2::limit(body, Some(RECEIPT_LIMIT), |_| Ok(())))
}
