//! `chancery.department.v1.Departments`: administration of departments.

mod retire;

use chancery_api::chancery::host::v1::Removal;
use std::time::Duration;

use chancery_admission::call::permit;
use chancery_api::chancery::department::v1 as api;
use chancery_api::chancery::department::v1::departments_server::Departments;
use chancery_base::environment::random;
use chancery_cluster::state_handle::StateHandle;
use chancery_common_services::{notice, propagation, sight, status};
use chancery_department::meter::Meter;
use chancery_department::{
    enrol, health, new_members, observe, record, returns, separation, warnings,
};
use chancery_grpc_service::grpc_service;
use chancery_inspect::downstream_keys;
use chancery_issuance::authority::Issuer;
use chancery_raft_store::command::{DepartmentName, UpdateDepartment};
use chancery_raft_store::model::Department;
use chancery_raft_store::{Command, Directory, Refusal};
use tokio::time::Instant;
use tonic::{Request, Response, Status};

/// How long `suspend` waits for the reports of a department's clusters, and how often it looks.
const CLUSTERS_WAIT: Duration = Duration::from_secs(2);
const CLUSTERS_INTERVAL: Duration = Duration::from_millis(25);
/// `retire` waits longer, because it fails without these reports.
const RETIRE_WAIT: Duration = Duration::from_secs(10);
/// Metadata of `RetireDepartment`: also deletes a department whose cluster may still issue.
const FORCE: &str = "chancery-force";

pub(crate) struct DepartmentsService {
    pub(crate) state: StateHandle,
    pub(crate) issuer: Issuer,
    pub(crate) meter: Meter,
}

type Answer = Result<Response<api::Department>, Status>;

impl DepartmentsService {
    /// A department with its use. `is_own` if the whole cluster belongs to it.
    fn message(
        &self,
        directory: &Directory,
        department: &Department,
        is_own: bool,
    ) -> api::Department {
        let Self { state, meter, .. } = self;
        let clock = state.consensus().clock();
        let mut usage = observe::usage(directory, meter, department, is_own, clock.boottime());
        usage.has_cluster =
            !is_own && chancery_department::clusters::is_bound(directory, department);
        let records = directory.departments().health();
        for record in records.filter(|record| {
            !is_own
                && department.has_server(&record.path)
                && directory.downstream_entry(&record.path).is_some()
        }) {
            let reports = health::reports(directory, record, clock.now_unix_ms().div_euclid(1000));
            usage.clusters.extend(reports.into_iter().next());
        }
        for cluster in &usage.clusters {
            usage.entries = usage.entries.max(cluster.entries);
            usage.agents = usage.agents.max(cluster.agents);
        }
        api::Department {
            usage: Some(usage),
            ..record::message(department)
        }
    }

    fn read<T>(&self, request: &Request<T>, name: &str) -> Answer {
        let sight = sight(&self.state, request)?;
        let directory = self.state.local();
        let department = directory
            .departments()
            .get(name)
            .ok_or_else(|| refused(Refusal::NotFound, name))?;
        Ok(Response::new(self.message(
            &directory,
            &sight.department_in(&directory, department),
            false,
        )))
    }

    /// A department that was just written, with its warnings.
    fn written<T>(&self, request: &Request<T>, name: &str) -> Answer {
        let (response, directory) = (self.read(request, name)?, self.state.local());
        let all = directory.departments();
        let warnings = all
            .get(name)
            .map(|own| warnings::of_department(&directory, own, all.all().map(|d| &**d)));
        Ok(notice::warn(response, warnings.unwrap_or_default()))
    }

    async fn write<T>(
        &self,
        request: &Request<T>,
        name: &str,
        command: Command,
    ) -> Result<i64, Status> {
        check_name(name)?;
        let outcome = self.state.write(permit(request)?.actor(), command).await?;
        Ok(outcome
            .accepted()
            .map_err(|refusal| refused(refusal, name))?
            .expires_at)
    }

    /// Writes a command that only names the department.
    async fn act(
        &self,
        request: &Request<api::DepartmentName>,
        command: fn(DepartmentName) -> Command,
    ) -> Result<(), Status> {
        let name = &request.get_ref().name;
        self.write(
            request,
            name,
            command(DepartmentName { name: name.clone() }),
        )
        .await
        .map(drop)
    }

    /// Waits until `is_running` is false for the department. Returns false if that takes longer than `wait`.
    async fn wait_for_stop(
        &self,
        name: &str,
        wait: Duration,
        is_running: impl Fn(&Directory, &Department) -> bool + Send,
    ) -> bool {
        let limit = Instant::now() + wait;
        loop {
            let has_stopped = {
                let directory = self.state.local();
                let department = directory.departments().get(name);
                department.is_none_or(|department| !is_running(&directory, department))
            };
            if has_stopped || limit <= Instant::now() {
                return has_stopped;
            }
            tokio::time::sleep(CLUSTERS_INTERVAL).await;
        }
    }

    fn warn_of_keys<T>(
        &self,
        response: Response<T>,
        department: Option<&Department>,
    ) -> Response<T> {
        let now = self.state.own_clock();
        let warnings = department.map(|of| downstream_keys::warnings(&self.state.local(), of, now));
        notice::warn(response, warnings.unwrap_or_default())
    }
}

#[grpc_service]
impl Departments for DepartmentsService {
    async fn create_department(&self, request: Request<api::CreateDepartmentRequest>) -> Answer {
        let own = self.state.local().departments().own().cloned();
        let message = request.get_ref().department.clone().unwrap_or_default();
        let above = own.as_ref().map_or("", |own| &own.prefix);
        let draft = record::draft(self.issuer.trust_domain(), above, message);
        let draft = Department {
            page_key: random::<32>().to_vec(),
            ..draft.map_err(Status::invalid_argument)?
        };
        separation::check_department(&draft, None).map_err(Status::invalid_argument)?;
        let name = draft.name.clone();
        self.write(&request, &name, Command::CreateDepartment(draft))
            .await?;
        self.written(&request, &name)
    }

    async fn get_department(&self, request: Request<api::DepartmentName>) -> Answer {
        let name = &request.get_ref().name;
        check_name(name)?;
        let freshness = self.state.linearizable().await;
        if !sight(&self.state, &request)?.has_department(name) {
            return Err(freshness.mark_error(refused(Refusal::NotFound, name)));
        }
        let own = {
            let directory = self.state.local();
            let own = directory
                .departments()
                .own()
                .filter(|own| own.name == *name);
            own.map(|own| Response::new(self.message(&directory, own, true)))
        };
        let found = self
            .read(&request, name)
            .or_else(|missing| own.ok_or(missing));
        Ok(freshness.mark(found.map_err(|status| freshness.mark_error(status))?))
    }

    async fn list_departments(
        &self,
        request: Request<api::ListDepartmentsRequest>,
    ) -> Result<Response<api::ListDepartmentsResponse>, Status> {
        let freshness = self.state.linearizable().await;
        let sight = sight(&self.state, &request)?;
        let directory = self.state.local();
        let seen = directory
            .departments()
            .all()
            .filter(|d| sight.has_department(&d.name));
        let own = directory.departments().own().filter(|_| sight.is_whole());
        Ok(freshness.mark(Response::new(api::ListDepartmentsResponse {
            departments: seen
                .map(|d| self.message(&directory, &sight.department_in(&directory, d), false))
                .collect(),
            own: own.map(|own| self.message(&directory, own, true)),
        })))
    }

    async fn update_department(&self, request: Request<api::UpdateDepartmentRequest>) -> Answer {
        let api::UpdateDepartmentRequest {
            name,
            revision,
            limits,
        } = request.get_ref();
        self.state.ensure_latest().await?;
        let mut limits = limits.clone().unwrap_or_default();
        let stored = self.state.local().departments().get(name).cloned();
        if let Some(stored) = &stored {
            record::keep_policy(&mut limits, stored);
        }
        let limits = record::limits(self.issuer.trust_domain(), limits);
        let limits = limits.map_err(Status::invalid_argument)?;
        if let Some(stored) = stored {
            let wanted = Department {
                limits: limits.clone(),
                ..(*stored).clone()
            };
            separation::check_department(&wanted, Some(&stored))
                .map_err(Status::invalid_argument)?;
        }
        let command = Command::UpdateDepartment(UpdateDepartment {
            name: name.clone(),
            revision: *revision,
            limits,
        });
        self.write(&request, name, command).await?;
        self.written(&request, name)
    }

    async fn suspend_department(&self, request: Request<api::DepartmentName>) -> Answer {
        self.act(&request, Command::SuspendDepartment).await?;
        let name = &request.get_ref().name;
        let waited = propagation::wait(&self.state, Response::new(()));
        let confirmed = self.wait_for_stop(name, CLUSTERS_WAIT, |directory, department| {
            let usage = self.message(directory, department, false).usage;
            usage.is_some_and(|usage| usage.clusters.iter().any(|cluster| !cluster.suspended))
        });
        let (waited, _) = tokio::join!(waited, confirmed);
        let mut response = self.read(&request, name)?;
        *response.metadata_mut() = waited.into_parts().0;
        let department = self.state.local().departments().get(name).cloned();
        Ok(self.warn_of_keys(response, department.as_deref()))
    }

    async fn resume_department(&self, request: Request<api::DepartmentName>) -> Answer {
        self.act(&request, Command::ResumeDepartment).await?;
        self.read(&request, &request.get_ref().name)
    }

    async fn delete_department(&self, request: Request<api::DepartmentName>) -> Answer {
        self.state.ensure_latest().await?;
        let last = self.read(&request, &request.get_ref().name);
        let department = self
            .state
            .local()
            .departments()
            .get(&request.get_ref().name)
            .cloned();
        // A cluster learns of its suspension only while the department exists. `apply` refuses one that is not suspended.
        if let Some(department) = department.as_ref().filter(|found| found.suspended)
            && retire::may_still_issue(&self.state.local(), department, self.state.own_clock())
        {
            let name = &department.name;
            return Err(Status::failed_precondition(format!(
                "the cluster of department {name} has not confirmed its suspension, and may still issue SVIDs. Start or \
                 reconnect that cluster, and repeat this command. If it is gone for good, run `chancery department retire {name} -force`"
            )));
        }
        self.act(&request, Command::DeleteDepartment).await?;
        Ok(self.warn_of_keys(last?, department.as_deref()))
    }

    async fn retire_department(
        &self,
        request: Request<api::RetireDepartmentRequest>,
    ) -> Result<Response<Removal>, Status> {
        let (actor, name) = (permit(&request)?.actor(), &request.get_ref().name);
        check_name(name)?;
        self.state.ensure_latest().await?;
        let plan = || {
            let directory = self.state.local();
            let department = directory
                .departments()
                .get(name)
                .ok_or_else(|| refused(Refusal::NotFound, name))?;
            Ok::<_, Status>(retire::plan(&directory, department, self.state.own_clock()))
        };
        if request.get_ref().dry_run {
            return Ok(Response::new(plan()?.report));
        }
        // A cluster learns of its suspension only while the department exists.
        let named = || DepartmentName { name: name.clone() };
        self.write(&request, name, Command::SuspendDepartment(named()))
            .await?;
        let is_forced = request.metadata().get(FORCE).is_some_and(|v| v == "true");
        let wait = match is_forced {
            true => CLUSTERS_WAIT,
            false => RETIRE_WAIT,
        };
        let has_stopped = self
            .wait_for_stop(name, wait, |directory, department| {
                retire::may_still_issue(directory, department, self.state.own_clock())
            })
            .await;
        if !has_stopped && !is_forced {
            return Err(Status::failed_precondition(format!(
                "department {name} is suspended, but not deleted: its cluster has not confirmed the suspension, and may \
                 still issue SVIDs. Start or reconnect that cluster, and repeat this command. If it is gone for good, add -force"
            )));
        }
        let mut removal = plan()?;
        removal.carry_out(&self.state, actor).await?;
        self.write(&request, name, Command::DeleteDepartment(named()))
            .await?;
        removal.report.notes.extend((!has_stopped).then(|| {
            "Its cluster has not confirmed the suspension, and can no longer learn of it. Whenever it runs, it may issue SVIDs until its CA expires.".to_owned()
        }));
        Ok(propagation::wait(&self.state, Response::new(removal.report)).await)
    }

    async fn enrol_department(
        &self,
        request: Request<api::EnrolDepartmentRequest>,
    ) -> Result<Response<api::EnrolDepartmentResponse>, Status> {
        let name = &request.get_ref().name;
        check_name(name)?;
        self.state.ensure_latest().await?;
        let bundle = self.issuer.bundle();
        let (enrolment, command) = {
            let directory = self.state.local();
            let department = directory
                .departments()
                .get(name)
                .ok_or_else(|| refused(Refusal::NotFound, name))?;
            if !department.is_isolated() {
                directory
                    .check_room_for_ca("a department that is not isolated")
                    .map_err(Status::failed_precondition)?;
            }
            let mut asked = request.get_ref().clone();
            if asked.servers.is_empty() {
                asked.servers.extend(self.state.external_address());
            }
            enrol::prepare(&directory, &bundle, department, &asked, &random::<32>())
                .map_err(Status::invalid_argument)?
        };
        let warning = command
            .return_within
            .and_then(|seconds| returns::window_warning(&self.state.local(), seconds));
        let expires_at = self
            .write(&request, name, Command::EnrolDepartment(command))
            .await?;
        let response = Response::new(api::EnrolDepartmentResponse {
            file: enrolment.to_json(),
            nodes: enrolment.nodes,
            trust_domain: enrolment.trust_domain,
            expires_at,
        });
        let locked = new_members::locked_warning(&self.state.local(), name);
        Ok(notice::warn(response, locked.into_iter().chain(warning)))
    }
}

pub(super) fn check_name(name: &str) -> Result<(), Status> {
    record::check_name(name).map_err(Status::invalid_argument)
}

/// The status of a refused command about this department.
pub(super) fn refused(refusal: Refusal, name: &str) -> Status {
    match refusal {
        Refusal::NotFound => Status::not_found(format!(
            "department {name} not found; see `chancery department list`"
        )),
        refusal => status::refused(refusal, &format!("department {name}")),
    }
}
