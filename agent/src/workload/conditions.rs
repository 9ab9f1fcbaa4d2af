//! Lists the agent's conditions for `chancery-agent healthcheck`, and its state for `debug bundle`.

use chancery_api::chancery::cluster::v1::Condition;
use chancery_api::chancery::inspect::v1::Diagnostics;
use chancery_api::chancery::workload::v1 as api;
use chancery_api::chancery::workload::v1::conditions_server::Conditions;
use chancery_base::{environment, folders};
use chancery_grpc_service::grpc_service;
use tonic::{Request, Response, Status};

use super::connections::Connection;
use crate::snapshot::Snapshots;

pub(super) struct ConditionsService {
    pub(super) snapshots: Snapshots,
    /// `None` while the agent starts.
    pub(super) diagnostics: Option<Box<dyn Fn() -> Diagnostics + Send + Sync>>,
}

#[grpc_service]
impl Conditions for ConditionsService {
    async fn get_diagnostics(
        &self,
        request: Request<api::GetDiagnosticsRequest>,
    ) -> Result<Response<Diagnostics>, Status> {
        match (is_operator(&request), &self.diagnostics) {
            (true, Some(diagnostics)) => Ok(Response::new(diagnostics())),
            (true, None) => Err(Status::unavailable(crate::conditions::STARTING)),
            (false, _) => Err(Status::permission_denied(
                "only root and the agent's own user may ask, in the agent's PID namespace; run the command with sudo",
            )),
        }
    }

    async fn list_conditions(
        &self,
        request: Request<api::ListConditionsRequest>,
    ) -> Result<Response<api::ListConditionsResponse>, Status> {
        let may_see_causes = is_operator(&request);
        let snapshot = self.snapshots.borrow().clone();
        let mut current = crate::conditions::current(snapshot.as_deref());
        if !may_see_causes {
            current.dedup_by_key(|condition| condition.kind.name);
            for condition in &mut current {
                condition.subject.clear();
                condition.kind.meaning.clone_into(&mut condition.cause);
            }
        }
        let now = environment::now();
        let conditions = current.into_iter().map(|condition| Condition {
            name: condition.kind.name.into(),
            severity: condition.kind.severity.as_str().into(),
            subject: condition.subject,
            since: now.saturating_sub_unsigned(condition.age.as_secs()),
            cause: condition.cause,
            remedy: condition.kind.remedy.into(),
            runbook: format!("docs/{}", condition.kind.runbook),
            node_ids: Vec::new(),
        });
        let conditions = conditions.collect();
        Ok(Response::new(api::ListConditionsResponse { conditions }))
    }
}

/// Every user can connect, and causes and log lines name servers, entries and other workloads.
pub(super) fn is_operator<T>(request: &Request<T>) -> bool {
    request
        .extensions()
        .get::<Connection>()
        .and_then(|connection| connection.caller.as_ref())
        .is_some_and(|caller| folders::is_own(caller.uid()) && caller.is_in_own_pid_namespace())
}
