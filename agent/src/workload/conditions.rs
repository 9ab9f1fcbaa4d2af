//! Lists the agent's conditions for `chancery-agent healthcheck`.

use chancery_api::chancery::cluster::v1::Condition;
use chancery_api::chancery::workload::v1 as api;
use chancery_api::chancery::workload::v1::conditions_server::Conditions;
use chancery_base::{environment, folders};
use chancery_grpc_service::grpc_service;
use tonic::{Request, Response, Status};

use super::connections::Connection;
use crate::snapshot::Snapshots;

pub(super) struct ConditionsService {
    pub(super) snapshots: Snapshots,
}

#[grpc_service]
impl Conditions for ConditionsService {
    async fn list_conditions(
        &self,
        request: Request<api::ListConditionsRequest>,
    ) -> Result<Response<api::ListConditionsResponse>, Status> {
        let connection = request.extensions().get::<Connection>();
        let caller = connection.and_then(|connection| connection.caller.as_ref());
        // Every user can connect, and causes name servers, entries and other workloads.
        let may_see_causes = caller.is_some_and(|caller| {
            folders::is_own(caller.uid()) && caller.is_in_own_pid_namespace()
        });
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
