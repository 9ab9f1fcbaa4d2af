//! `chancery.set.v1.Sets`: compares and changes the objects of sets.
//!
//! Objects pass the same validation as in their own services (`objects`), and `apply` decides with the
//! same rules.

mod changes;
mod differences;
mod list;
mod objects;

use chancery_admission::call::permit;
use chancery_api::chancery::set::v1 as api;
use chancery_api::chancery::set::v1::sets_server::Sets;
use chancery_cluster::state_handle::StateHandle;
use chancery_common_services::{notice, sight};
use chancery_department::sight::Sight;
use chancery_grpc_service::grpc_service;
use chancery_identity::id::TrustDomain;
use chancery_platform::Platforms;
use chancery_sign_in::Verifier;
use chancery_swarm_services::SwarmsService;
use chancery_web::federation::Federation;
use tonic::{Code, Request, Response, Status};

const NAME_CHARS_MAX: usize = 127;
const SETS_PER_PAGE: usize = 1_000;

/// Serves `chancery.set.v1.Sets`.
pub(crate) struct SetsService {
    pub(crate) state: StateHandle,
    pub(crate) trust_domain: TrustDomain,
    pub(crate) federation: Federation,
    pub(crate) platforms: Platforms,
    pub(crate) templates: SwarmsService,
    pub(crate) verifier: Verifier,
}

/// One call.
struct Call<'a> {
    service: &'a SetsService,
    sight: Sight,
}

type Answer<T> = Result<Response<T>, Status>;

impl SetsService {
    /// `set` is the name in the request, if it needs one.
    fn call<T>(&self, request: &Request<T>, set: Option<&str>) -> Result<Call<'_>, Status> {
        let sight = sight(&self.state, request)?;
        set.map_or(Ok(()), |name| check_name(&sight, name))?;
        Ok(Call {
            service: self,
            sight,
        })
    }
}

fn check_name(sight: &Sight, name: &str) -> Result<(), Status> {
    let is_allowed = |c: u8| c.is_ascii_lowercase() || c.is_ascii_digit() || b".-".contains(&c);
    if !(1..=NAME_CHARS_MAX).contains(&name.len()) || !name.bytes().all(is_allowed) {
        return Err(Status::invalid_argument(format!(
            "the name of a set must have 1 to {NAME_CHARS_MAX} lower-case letters, digits, dots and hyphens"
        )));
    }
    sight.has_name(name).then_some(()).ok_or_else(|| {
        let problem = api::Problem {
            field: "set".to_owned(),
            message: format!(
                "set {name} is not one of your department's; its name must be that of the department, or begin with \
                 it and a dot"
            ),
            ..api::Problem::default()
        };
        problem.into_status(Code::PermissionDenied)
    })
}

#[grpc_service]
impl Sets for SetsService {
    async fn list_sets(
        &self,
        request: Request<api::ListSetsRequest>,
    ) -> Answer<api::ListSetsResponse> {
        let sight = sight(&self.state, &request)?;
        let freshness = self.state.linearizable().await;
        let directory = self.state.local();
        let seen = directory
            .sets()
            .after(&request.get_ref().after)
            .filter(|set| sight.has_name(&set.name));
        let names = seen
            .take(SETS_PER_PAGE)
            .map(|set| set.name.clone())
            .collect();
        Ok(freshness.mark(notice::within(&sight, api::ListSetsResponse { names })))
    }

    async fn list_objects(
        &self,
        request: Request<api::ListObjectsRequest>,
    ) -> Answer<api::ListObjectsResponse> {
        let set = Some(request.get_ref().set.as_str()).filter(|name| !name.is_empty());
        let call = self.call(&request, set)?;
        let freshness = self.state.linearizable().await;
        Ok(freshness.mark(Response::new(call.list(request.get_ref()).await?)))
    }

    async fn get_differences(
        &self,
        request: Request<api::GetDifferencesRequest>,
    ) -> Answer<api::GetDifferencesResponse> {
        let call = self.call(&request, Some(&request.get_ref().set))?;
        let freshness = self.state.linearizable().await;
        let response = call.differences(request.into_inner()).await?;
        Ok(freshness.mark(notice::within(&call.sight, response)))
    }

    async fn check_changes(
        &self,
        request: Request<api::ChangesRequest>,
    ) -> Answer<api::CheckChangesResponse> {
        let call = self.call(&request, Some(&request.get_ref().set))?;
        let freshness = self.state.linearizable().await;
        let problems = call.check(permit(&request)?, request.get_ref()).await?;
        Ok(freshness.mark(Response::new(api::CheckChangesResponse { problems })))
    }

    async fn apply_changes(
        &self,
        request: Request<api::ChangesRequest>,
    ) -> Answer<api::ApplyChangesResponse> {
        let call = self.call(&request, Some(&request.get_ref().set))?;
        call.apply(permit(&request)?, request.get_ref()).await
    }
}
