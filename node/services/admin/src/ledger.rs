//! `chancery.ledger.v1.Ledger`: who still has SVIDs of an authority and would lose them by its
//! revocation.

use std::ops::Bound;
use std::sync::Arc;

use chancery_admission::call::permit;
use chancery_api::chancery::ledger::v1 as api;
use chancery_api::chancery::ledger::v1::ledger_server::Ledger;
use chancery_cluster::state_handle::Freshness;
use chancery_cluster::state_handle::StateHandle;
use chancery_grpc_service::grpc_service;
use chancery_identity::id::TrustDomain;
use chancery_inspect::HolderNames;
use chancery_raft_store::model::{Authority, AuthorityKind, AuthorityStatus};
use tonic::{Request, Response, Status};

/// Holders of one authority that one response names.
const NAMES_MAX: usize = 1_000;

pub(crate) struct LedgerService {
    pub(crate) state: StateHandle,
    pub(crate) trust_domain: TrustDomain,
    pub(crate) ledger: chancery_issuance::ledger::Ledger,
}

#[grpc_service]
impl Ledger for LedgerService {
    async fn get_holders(
        &self,
        request: Request<api::GetHoldersRequest>,
    ) -> Result<Response<api::GetHoldersResponse>, Status> {
        permit(&request)?;
        let request = request.into_inner();
        let kind = AuthorityKind::from_name(&request.kind).ok_or_else(|| {
            let kind = &request.kind;
            Status::invalid_argument(format!(
                "kind {kind:?} is not x509, jwt, wit, wag or access"
            ))
        })?;
        let names = usize::try_from(request.names).unwrap_or(usize::MAX);
        if names > NAMES_MAX {
            return Err(Status::invalid_argument(format!(
                "names is {names}; at most {NAMES_MAX} can be requested at a time"
            )));
        }
        let freshness = self.state.linearizable().await;
        let survey = self.ledger.survey(self.state.members(), kind).await;
        let unheard = match freshness {
            Freshness::Linearizable => survey.unheard.iter().map(u64::to_string).collect(),
            // Without a quorum this node's own data may be incomplete too.
            Freshness::Stale(_) => vec![self.state.consensus().me().to_string()],
        };
        let now = self.state.earlier_clock();
        let trust_domain = &self.trust_domain;
        let directory = self.state.local();
        let selected: Vec<Arc<Authority>> = directory
            .authorities(kind)
            .into_iter()
            .filter(|a| match &*request.authority_id {
                "" => a.status() != AuthorityStatus::Revoked,
                id => a.id == id,
            })
            .collect();
        let holder_names = HolderNames::new(&directory);
        let authorities = selected.iter().map(|authority| {
            let found = survey.holders(&directory, authority, now);
            let after = (Bound::Excluded(&*request.after), Bound::Unbounded);
            let named = found.named.range::<str, _>(after).take(names);
            api::AuthorityHolders {
                authority_id: authority.id.clone(),
                holders: found.count(),
                unnamed: found.unnamed,
                until: found.until,
                display_names: named
                    .clone()
                    .map(|(path, _)| holder_names.of(path))
                    .collect(),
                names: named
                    .map(|(path, _)| format!("spiffe://{trust_domain}{path}"))
                    .collect(),
            }
        });
        let response = api::GetHoldersResponse {
            authorities: authorities.collect(),
            unheard,
        };
        Ok(freshness.mark(Response::new(response)))
    }
}
