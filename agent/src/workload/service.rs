//! The methods of the Workload API.

use std::sync::Arc;

use chancery_api::workload as api;
use chancery_base::environment;
use chancery_client::workload::SPIFFE_ID_HEADER;
use chancery_identity::id::SpiffeId;
use tonic::Status;
use tonic::body::Body;

use super::grpc::{self, Methods};
use super::messages::{StreamKind, workload_bundles};
use super::unverified_jwt::UnverifiedJwt;
use super::validate::validate;
use super::workloads::{JwtRequest, Workload, Workloads, check_requested_id};

pub(super) const FETCH_X509_SVID: &str = "/SpiffeWorkloadAPI/FetchX509SVID";
pub(super) const FETCH_X509_BUNDLES: &str = "/SpiffeWorkloadAPI/FetchX509Bundles";
pub(super) const FETCH_JWT_SVID: &str = "/SpiffeWorkloadAPI/FetchJWTSVID";
pub(super) const FETCH_JWT_BUNDLES: &str = "/SpiffeWorkloadAPI/FetchJWTBundles";
pub(super) const VALIDATE_JWT_SVID: &str = "/SpiffeWorkloadAPI/ValidateJWTSVID";
const FETCH_WIT_SVID: &str = "/SpiffeWorkloadAPI/FetchWITSVID";
const FETCH_WIT_BUNDLES: &str = "/SpiffeWorkloadAPI/FetchWITBundles";

/// The service `SpiffeWorkloadAPI`.
pub(super) struct WorkloadApi(pub(super) Arc<Workloads>);

impl Methods for WorkloadApi {
    const NAME: &'static str = "SpiffeWorkloadAPI";

    async fn call(self: Arc<Self>, request: Request) -> Result<Response, Status> {
        let rates = self.0.settings.limits.rates;
        let has_wit = self.0.wit_renewer.is_some();
        match request.uri().path() {
            FETCH_X509_SVID => {
                let limit = (FETCH_X509_SVID, rates.fetch_x509_svid);
                let kind = x509_kind(&request);
                self.stream(request, kind, limit).await
            }
            FETCH_X509_BUNDLES => {
                let limit = (FETCH_X509_BUNDLES, rates.fetch_x509_bundles);
                self.stream(request, StreamKind::X509Bundles, limit).await
            }
            FETCH_JWT_BUNDLES => {
                let limit = (FETCH_JWT_BUNDLES, rates.fetch_jwt_bundles);
                self.stream(request, StreamKind::JwtBundles, limit).await
            }
            FETCH_JWT_SVID => self.fetch_jwt_svid(request).await,
            VALIDATE_JWT_SVID => self.validate_jwt_svid(request).await,
            FETCH_WIT_SVID if has_wit => self.fetch_wit_svid(request).await,
            FETCH_WIT_BUNDLES if has_wit => {
                let limit = (FETCH_WIT_BUNDLES, rates.fetch_wit_bundles);
                self.stream(request, StreamKind::WitBundles, limit).await
            }
            FETCH_WIT_SVID => Err(Status::unimplemented("method FetchWITSVID not implemented")),
            FETCH_WIT_BUNDLES => Err(Status::unimplemented(
                "method FetchWITBundles not implemented",
            )),
            path => Err(grpc::unknown_method(path)),
        }
    }
}

type Request = http::Request<Body>;
type Response = http::Response<Body>;

/// An invalid header is ignored, as by other agents.
fn x509_kind(request: &Request) -> StreamKind {
    let header = request.headers().get(SPIFFE_ID_HEADER);
    match header.and_then(|value| value.to_str().ok()) {
        Some(id) if SpiffeId::parse(id).is_ok() => StreamKind::X509SvidsFor(id.to_owned()),
        _ => StreamKind::X509Svids,
    }
}

impl WorkloadApi {
    /// Serves a stream whose request is empty.
    async fn stream(
        &self,
        request: Request,
        kind: StreamKind,
        limit: (&'static str, u32),
    ) -> Result<Response, Status> {
        let (workload, ()) = self.0.read(request).await?;
        self.stream_to(workload, kind, limit)
    }

    /// Streams the current message for a workload and each later one. Fails when the workload loses
    /// its last identity or its process ends.
    fn stream_to(
        &self,
        workload: Workload,
        kind: StreamKind,
        (method, rate): (&'static str, u32),
    ) -> Result<Response, Status> {
        let attestation = workload.attestation.clone();
        self.0
            .rate_limiter
            .check(method, rate, &attestation.selectors)?;
        let caller = Arc::clone(&workload.caller);
        let check = move || std::future::ready(Workload::check(&caller));
        let stream = self.0.stream(kind, attestation, &workload.slot, check);
        // `healthcheck` asks for the X.509 bundles, usually without an identity.
        if let Err(status) = &stream
            && method != FETCH_X509_BUNDLES
        {
            self.0.unregistered.note(method, &workload, status);
        }
        stream
    }

    async fn fetch_wit_svid(&self, request: Request) -> Result<Response, Status> {
        let (workload, request) = self.0.read::<api::WitsvidRequest>(request).await?;
        check_requested_id(&request.spiffe_id)?;
        let limit = (FETCH_WIT_SVID, self.0.settings.limits.rates.fetch_wit_svid);
        self.stream_to(workload, StreamKind::WitSvids(request.spiffe_id), limit)
    }

    async fn fetch_jwt_svid(&self, request: Request) -> Result<Response, Status> {
        let (workload, request) = self.0.read::<api::JwtsvidRequest>(request).await?;
        let rate = self.0.settings.limits.rates.fetch_jwt_svid;
        let attestation = &workload.attestation;
        self.0
            .rate_limiter
            .check(FETCH_JWT_SVID, rate, &attestation.selectors)?;
        let request = JwtRequest::new(request.audience, request.spiffe_id)?;
        let tokens = self
            .0
            .jwt_svids(StreamKind::X509Svids, attestation, request);
        let note = |status: &Status| self.0.unregistered.note(FETCH_JWT_SVID, &workload, status);
        let tokens = tokens.await.inspect_err(note)?;
        for (entry, token) in &tokens {
            tracing::debug!(
                method = "FetchJWTSVID",
                pid = workload.caller.pid(),
                registered = true,
                spiffe_id = %entry.spiffe_id,
                ttl = token.expires_at - environment::now(),
                "Fetched JWT SVID"
            );
        }
        let svids = tokens.into_iter().map(|(entry, token)| api::Jwtsvid {
            spiffe_id: entry.spiffe_id.clone(),
            svid: token.text.to_string(),
            hint: entry.hint.clone(),
        });
        let svids = svids.collect();
        // Signing takes a while.
        Workload::check(&workload.caller)?;
        Ok(grpc::unary_response(&api::JwtsvidResponse { svids }))
    }

    async fn validate_jwt_svid(&self, request: Request) -> Result<Response, Status> {
        let (workload, request) = self.0.read::<api::ValidateJwtsvidRequest>(request).await?;
        if request.audience.is_empty() {
            return Err(Status::invalid_argument("audience must be specified"));
        }
        if request.svid.is_empty() {
            return Err(Status::invalid_argument("svid must be specified"));
        }
        let index = self.0.index()?;
        if index.snapshot.lacks_token_keys {
            return Err(Status::unavailable(
                "this host was locked when the agent started, so it has no keys to validate tokens; try again after `chancery unlock -host`",
            ));
        }
        // Workloads without an identity may validate tokens of the agent's trust domain.
        let bundles = workload_bundles(
            &index.snapshot,
            &index.matching(&workload.attestation.selectors),
        );
        let claims = &self.0.settings.allowed_foreign_jwt_claims;
        let (token, audience) = (&request.svid, &request.audience);
        let claims = validate(token, audience, bundles, claims, environment::now())?;
        let (id, revocations) = (&claims.spiffe_id, &self.0.revocations);
        if revocations.is_in_doubt(id).await {
            return Err(Status::unavailable(format!(
                "cannot tell whether {id} is revoked: no server has sent the revocations yet; try again"
            )));
        }
        if revocations.is_revoked(id) {
            return Err(Status::invalid_argument(format!("{id} is revoked")));
        }
        let issued_at = UnverifiedJwt::read(token).issued_at.unwrap_or(0);
        self.0
            .locks
            .current()
            .check(id, issued_at)
            .map_err(|refused| Status::invalid_argument(refused.to_string()))?;
        Ok(grpc::unary_response(&claims))
    }
}
