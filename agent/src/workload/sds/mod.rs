//! Envoy's Secret Discovery Service (SDS), version 3, in the variant "state of the world".
//!
//! | module | what it does |
//! | --- | --- |
//! | [`request`] | reads Envoy's large requests without buffering them |
//! | `secrets` | builds the secrets for the requested names |
//!
//! Proxies with the same selectors and names share one encoded message. Each stream adds only its
//! version and nonce.

pub mod request;
mod secrets;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use chancery_api::envoy::service::discovery::v3::DiscoveryResponse;
use chancery_base::environment;
use chancery_conditions::catalogue::agent::ENVOY_REJECTS_SECRETS;
use chancery_http2::RECEIPT_LIMIT;
use futures::stream::{self, BoxStream};
use futures::{StreamExt as _, TryStreamExt as _};
use tonic::Status;
use tonic::body::Body;

use super::connection_slots::StreamGuard;
use super::grpc::{self, EncodedMessage, Methods};
use super::messages::StreamKind;
use super::topics::Subscription;
use super::workloads::{Workload, Workloads};
use crate::telemetry;
use request::{Proxy, Request};
pub(super) use secrets::SecretNames;

pub(super) const SERVICE: &str = "envoy.service.secret.v3.SecretDiscoveryService";
pub(super) const STREAM_SECRETS: &str =
    "/envoy.service.secret.v3.SecretDiscoveryService/StreamSecrets";
pub(super) const FETCH_SECRETS: &str =
    "/envoy.service.secret.v3.SecretDiscoveryService/FetchSecrets";
const DELTA_SECRETS: &str = "/envoy.service.secret.v3.SecretDiscoveryService/DeltaSecrets";

/// `[sds]`. The keys are SPIRE's.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct SdsSettings {
    /// Name of the first identity's SVID.
    pub(crate) default_svid_name: String,
    /// Name of the bundle of the agent's trust domain.
    pub(crate) default_bundle_name: String,
    /// Name of all bundles of a workload together.
    pub(crate) default_all_bundles_name: String,
    /// Whether bundles are for Envoy's default validator, unless a proxy says otherwise.
    pub(crate) disable_spiffe_cert_validation: bool,
}

/// The service `SecretDiscoveryService`.
pub(super) struct Sds {
    workloads: Arc<Workloads>,
    settings: Arc<SdsSettings>,
}

impl Sds {
    pub(super) fn new(workloads: Arc<Workloads>, settings: SdsSettings) -> Self {
        let settings = Arc::new(settings);
        Self {
            workloads,
            settings,
        }
    }
}

impl Methods for Sds {
    const NAME: &'static str = SERVICE;

    async fn call(
        self: Arc<Self>,
        request: http::Request<Body>,
    ) -> Result<http::Response<Body>, Status> {
        let rates = self.workloads.settings.limits.rates;
        let (method, rate) = match request.uri().path() {
            STREAM_SECRETS => (STREAM_SECRETS, rates.stream_secrets),
            FETCH_SECRETS => (FETCH_SECRETS, rates.fetch_secrets),
            DELTA_SECRETS => return Err(Status::unimplemented("Method is not implemented")),
            path => return Err(grpc::unknown_method(path)),
        };
        let (head, body) = request.into_parts();
        let workload = self.workloads.attest_caller(&head.extensions).await?;
        let limiter = &self.workloads.rate_limiter;
        limiter.check(method, rate, &workload.attestation.selectors)?;
        let stream = SecretStream {
            _guard: workload.slot.open_stream(),
            sds: self,
            workload,
            requests: Some(request::read_all(body)),
            subscribed: None,
            proxy: Proxy::default(),
            type_url: String::new(),
            version: 0,
            nonce: String::new(),
        };
        let messages = match method {
            FETCH_SECRETS => stream::iter(stream.fetch().await?.map(Ok)).boxed(),
            _ => stream::try_unfold(stream, async |mut stream| {
                let parts = stream.next().await?;
                Ok::<_, Status>(parts.map(|parts| (stream::iter(parts.map(Ok)), stream)))
            })
            .try_flatten()
            .boxed(),
        };
        Ok(grpc::streaming_response(messages))
    }
}

/// One call of a proxy.
struct SecretStream {
    sds: Arc<Sds>,
    workload: Workload,
    _guard: StreamGuard,
    /// `None` after the last request.
    requests: Option<BoxStream<'static, Result<Request, Status>>>,
    subscribed: Option<Subscribed>,
    /// From the last request that described it.
    proxy: Proxy,
    type_url: String,
    /// Of the last response; 0 and empty before the first.
    version: u64,
    nonce: String,
}

struct Subscribed {
    names: Arc<SecretNames>,
    updates: Subscription,
    has_response: bool,
}

impl SecretStream {
    /// The response to the only request of `FetchSecrets`.
    async fn fetch(mut self) -> Result<[EncodedMessage; 2], Status> {
        self.read_first().await?;
        self.requests = None;
        let secrets = self.next_secrets().await?.ok_or_else(no_request)?;
        Ok(secrets.with_fields(&DiscoveryResponse {
            type_url: self.type_url,
            ..DiscoveryResponse::default()
        }))
    }

    /// The next response of `StreamSecrets`; `None` at its end.
    async fn next(&mut self) -> Result<Option<[EncodedMessage; 2]>, Status> {
        if self.subscribed.is_none() {
            self.read_first().await?;
        }
        let Some(secrets) = self.next_secrets().await? else {
            return Ok(None);
        };
        self.version += 1;
        self.nonce = format!("{:08x}", u32::from_be_bytes(environment::random()));
        Ok(Some(secrets.with_fields(&DiscoveryResponse {
            version_info: self.version.to_string(),
            resources: Vec::new(),
            type_url: self.type_url.clone(),
            nonce: self.nonce.clone(),
        })))
    }

    async fn read_first(&mut self) -> Result<(), Status> {
        let requests = self.requests.as_mut().ok_or_else(no_request)?;
        let first = tokio::time::timeout(RECEIPT_LIMIT, requests.next()).await;
        let first = first.map_err(|_| {
            Status::deadline_exceeded(format!(
                "the request was not received within {RECEIPT_LIMIT:?}"
            ))
        })?;
        self.handle(first.ok_or_else(no_request)??)
    }

    /// Handles requests until the secrets or their names change. After the last request, returns
    /// only a response that is still due.
    async fn next_secrets(&mut self) -> Result<Option<EncodedMessage>, Status> {
        loop {
            let subscribed = self.subscribed.as_mut().ok_or_else(no_request)?;
            let secrets = match &mut self.requests {
                None if subscribed.has_response => return Ok(None),
                None => subscribed.updates.next().await,
                Some(requests) => tokio::select! {
                    secrets = subscribed.updates.next() => secrets,
                    request = requests.next() => {
                        match request {
                            Some(request) => self.handle(request?)?,
                            None => self.requests = None,
                        }
                        continue;
                    }
                },
            };
            subscribed.has_response = true;
            Workload::check(&self.workload.caller)?;
            return secrets.map(Some);
        }
    }

    /// An ACK or NACK causes no response; only other names do.
    fn handle(&mut self, request: Request) -> Result<(), Status> {
        if let Some(error) = &request.error {
            let names = Vec::from_iter(&request.names);
            tracing::error!(?names, error, "Envoy reported errors applying secrets");
            telemetry::sds_rejected();
            ENVOY_REJECTS_SECRETS.note("", format!("Envoy rejected {names:?}: {error}"));
        }
        // The proxy sent it before it received the last response, and will send another one.
        if !self.nonce.is_empty() && request.nonce != self.nonce {
            return Ok(());
        }
        self.proxy = request.proxy.unwrap_or(self.proxy);
        self.type_url = request.type_url;
        let names = SecretNames::new(request.names, self.proxy, &self.sds.settings);
        if self.subscribed.as_ref().is_some_and(|s| *s.names == names) {
            return Ok(());
        }
        let names = Arc::new(names);
        let kind = StreamKind::Secrets(Arc::clone(&names));
        let attestation = self.workload.attestation.clone();
        let workloads = &self.sds.workloads;
        let updates = workloads.topics.subscribe(kind, attestation);
        if updates.is_err()
            && workloads
                .index()?
                .all_matching(&self.workload.attestation.selectors)
                .is_empty()
        {
            workloads.unregistered.log("StreamSecrets", &self.workload);
        }
        self.subscribed = Some(Subscribed {
            updates: updates?,
            names,
            has_response: false,
        });
        Ok(())
    }
}

fn no_request() -> Status {
    Status::invalid_argument("the call has no request")
}
