//! SPIRE's Delegated Identity API: an authorized delegate receives the identities of other
//! workloads, which it names by selectors or by process ID.

use std::sync::Arc;

use chancery_api::spire::api::agent::delegatedidentity::v1 as api;
use chancery_api::spire::api::types;
use chancery_identity::selector::{Selector, SelectorSet};
use tonic::Status;
use tonic::body::Body;

use super::attest::{Attestation, Caller};
use super::grpc::{self, Methods};
use super::messages::{Refusal, StreamKind, id_message};
use super::workloads::{JwtRequest, Workload, Workloads, attestation_failed};

pub(super) const SUBSCRIBE_TO_X509_SVIDS: &str =
    "/spire.api.agent.delegatedidentity.v1.DelegatedIdentity/SubscribeToX509SVIDs";
pub(super) const FETCH_JWT_SVIDS: &str =
    "/spire.api.agent.delegatedidentity.v1.DelegatedIdentity/FetchJWTSVIDs";
const SUBSCRIBE_TO_X509_BUNDLES: &str =
    "/spire.api.agent.delegatedidentity.v1.DelegatedIdentity/SubscribeToX509Bundles";
const SUBSCRIBE_TO_JWT_BUNDLES: &str =
    "/spire.api.agent.delegatedidentity.v1.DelegatedIdentity/SubscribeToJWTBundles";

type Request = http::Request<Body>;
type Response = http::Response<Body>;

/// The service `DelegatedIdentity`.
pub(super) struct DelegatedIdentity(pub(super) Arc<Workloads>);

/// The workload that a delegate names.
#[derive(Default)]
struct Subject {
    attestation: Attestation,
    /// Set if the delegate named a process.
    process: Option<Arc<Caller>>,
}

impl Methods for DelegatedIdentity {
    const NAME: &'static str = "spire.api.agent.delegatedidentity.v1.DelegatedIdentity";

    async fn call(self: Arc<Self>, request: Request) -> Result<Response, Status> {
        let kind = match request.uri().path() {
            FETCH_JWT_SVIDS => return self.fetch_jwt_svids(request).await,
            SUBSCRIBE_TO_X509_SVIDS => {
                let read = self.read::<api::SubscribeToX509sviDsRequest>(request);
                let (delegate, request) = read.await?;
                let subject = self.subject(request.selectors, request.pid).await?;
                return self.stream(StreamKind::DelegatedSvids, delegate, subject);
            }
            SUBSCRIBE_TO_X509_BUNDLES => StreamKind::DelegatedX509Bundles,
            SUBSCRIBE_TO_JWT_BUNDLES => StreamKind::AllJwtBundles,
            path => return Err(grpc::unknown_method(path)),
        };
        let (delegate, ()) = self.read(request).await?;
        self.stream(kind, delegate, Subject::default())
    }
}

impl DelegatedIdentity {
    /// Reads a request, and attests and authorizes the caller.
    async fn read<M>(&self, request: Request) -> Result<(Workload, M), Status>
    where
        M: prost::Message + Default + 'static,
    {
        let method = request.uri().path().to_owned();
        let (_, extensions, message) = grpc::decode(request).await?.into_parts();
        let delegate = self.0.attest_caller(&extensions).await?;
        let note = |status: &Status| self.0.unregistered.note(&method, &delegate, status);
        self.authorize(&delegate).inspect_err(note)?;
        Ok((delegate, message))
    }

    /// Checks that the caller still runs and has an identity in `authorized_delegates`.
    fn authorize(&self, delegate: &Workload) -> Result<(), Status> {
        Workload::check(&delegate.caller)?;
        let index = self.0.index()?;
        let identities = index.all_matching(&delegate.attestation.selectors);
        let Some(first) = identities.first() else {
            return Err(self.0.refuse(delegate, Refusal::no_identity()));
        };
        let authorized = &self.0.settings.authorized_delegates;
        if identities
            .iter()
            .any(|i| authorized.contains(&i.entry.spiffe_id))
        {
            return Ok(());
        }
        let spiffe_id = &first.entry.spiffe_id;
        tracing::warn!(
            spiffe_id,
            "refused a caller that is not in authorized_delegates"
        );
        let refusal = Status::permission_denied("caller not configured as an authorized delegate");
        Err(self.0.refuse(delegate, refusal))
    }

    async fn subject(&self, selectors: Vec<types::Selector>, pid: i32) -> Result<Subject, Status> {
        if selectors.is_empty() == (pid == 0) {
            return Err(Status::invalid_argument(
                "must provide either selectors or non-zero PID, but not both",
            ));
        }
        if pid == 0 {
            let selectors = selectors
                .into_iter()
                .map(|s| Selector::new(s.r#type, s.value));
            let selectors = selectors.collect::<Result<Vec<_>, _>>();
            let invalid = |_| Status::invalid_argument("could not parse provided selectors");
            return Ok(Subject {
                attestation: SelectorSet::from(selectors.map_err(invalid)?).into(),
                process: None,
            });
        }
        let (process, attestation) = self.0.attestors.attest_pid(pid).await.map_err(|error| {
            tracing::warn!(pid, %error, "workload attestation for a delegate failed");
            attestation_failed()
        })?;
        Ok(Subject {
            attestation,
            process: Some(process),
        })
    }

    fn stream(
        self: Arc<Self>,
        kind: StreamKind,
        delegate: Workload,
        Subject {
            attestation,
            process,
        }: Subject,
    ) -> Result<Response, Status> {
        let (workloads, slot) = (Arc::clone(&self.0), Arc::clone(&delegate.slot));
        workloads.stream(kind, attestation, &slot, move || {
            let alive = process.as_deref().map_or(Ok(()), Workload::check);
            std::future::ready(self.authorize(&delegate).and(alive))
        })
    }

    async fn fetch_jwt_svids(&self, request: Request) -> Result<Response, Status> {
        let (delegate, request) = self.read::<api::FetchJwtsviDsRequest>(request).await?;
        let audience = JwtRequest::new(request.audience, String::new())?;
        let subject = self.subject(request.selectors, request.pid).await?;
        let tokens = self
            .0
            .jwt_svids(StreamKind::DelegatedSvids, &subject.attestation, audience)
            .await?;
        let svids = tokens.into_iter().map(|(entry, token)| types::Jwtsvid {
            token: token.text.to_string(),
            id: id_message(&entry.spiffe_id),
            expires_at: token.expires_at,
            issued_at: token.issued_at,
            hint: entry.hint.clone(),
        });
        let svids = svids.collect();
        // Signing takes a while.
        self.authorize(&delegate)?;
        subject.process.as_deref().map_or(Ok(()), Workload::check)?;
        Ok(grpc::unary_response(&api::FetchJwtsviDsResponse { svids }))
    }
}
