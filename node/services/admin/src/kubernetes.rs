//! `chancery.kubernetes.v1.Kubernetes`: diagnostics for the registrar.

use std::sync::Arc;

use chancery_admission::call::permit;
use chancery_api::chancery::kubernetes::v1 as api;
use chancery_api::chancery::kubernetes::v1::kubernetes_server::Kubernetes;
use chancery_cluster::state_handle::StateHandle;
use chancery_grpc_service::grpc_service;
use chancery_identity::id::SpiffeId;
use chancery_istio::IstioCa;
use chancery_kubernetes::Error;
use chancery_registrar::{Report, Settings, check_pod};
use tokio::sync::watch;
use tonic::{Code, Request, Response, Status};

/// Checks pods of the clusters that have a registrar.
pub struct KubernetesService {
    state: StateHandle,
    registrars: Vec<Settings>,
    admin_ids: watch::Receiver<Vec<SpiffeId>>,
    istio: Option<Arc<IstioCa>>,
}

impl KubernetesService {
    /// `registrars` and `admin_ids` as configured.
    pub fn new(
        state: StateHandle,
        registrars: Vec<Settings>,
        admin_ids: watch::Receiver<Vec<SpiffeId>>,
        istio: Option<Arc<IstioCa>>,
    ) -> Self {
        Self {
            state,
            registrars,
            admin_ids,
            istio,
        }
    }

    async fn report(
        &self,
        settings: &Settings,
        namespace: &str,
        name: &str,
    ) -> Result<Report, Error> {
        let istio = self.istio.as_ref().filter(|ca| ca.has_mesh(&settings.name));
        let mut report = check_pod(settings, &self.state, namespace, name, istio.is_some()).await?;
        if let Some(ca) = istio {
            ca.check_pod(&settings.name, namespace, name, &mut report)
                .await?;
        }
        Ok(report)
    }

    fn registrar(&self, cluster: &str) -> Result<&Settings, Status> {
        match self.registrars.as_slice() {
            [] => Err(Status::failed_precondition(
                "this server has no registrar; set kubernetes.registrars",
            )),
            [only] if cluster.is_empty() => Ok(only),
            all => all
                .iter()
                .find(|settings| settings.name == cluster)
                .ok_or_else(|| {
                    let names: Vec<_> = all.iter().map(|settings| settings.name.as_str()).collect();
                    Status::failed_precondition(format!(
                        "set -cluster to one of: {}",
                        names.join(", ")
                    ))
                }),
        }
    }
}

#[grpc_service]
impl Kubernetes for KubernetesService {
    async fn check_pod(
        &self,
        request: Request<api::CheckPodRequest>,
    ) -> Result<Response<api::CheckPodResponse>, Status> {
        permit(&request)?;
        let api::CheckPodRequest {
            cluster,
            namespace,
            name,
        } = request.into_inner();
        let mut settings = self.registrar(&cluster)?.clone();
        settings.set_admin_ids(&self.admin_ids.borrow());
        let freshness = self.state.linearizable().await;
        let report = self
            .report(&settings, &namespace, &name)
            .await
            .map_err(|error| {
                let code = match &error {
                    Error::Name(_) => Code::InvalidArgument,
                    error if error.is_not_found() => Code::NotFound,
                    _ => Code::FailedPrecondition,
                };
                Status::new(code, format!("cluster {}: {error}", settings.name))
            })?;
        Ok(freshness.mark(Response::new(api::CheckPodResponse {
            spiffe_ids: report.spiffe_ids.into_iter().collect(),
            findings: report.findings,
            is_proxy_failing: report.is_proxy_failing,
        })))
    }
}
