//! `spire.api.server.bundle.v1.Bundle`: the cluster's trust bundle and those of other trust
//! domains.
//!
//! Agents fetch the cluster's bundle without an identity when they start. Before it has a root, the
//! bundle is not found.

pub mod convert;
mod federated;
pub mod own;

use chancery_admission::call::{actor, allowance, deadline, permit};
use chancery_admission::gate::calling_host;
use chancery_admission::ratelimit::RateLimits;
use chancery_api::spire::api::server::bundle::v1 as api;
use chancery_api::spire::api::server::bundle::v1::bundle_server::Bundle;
use chancery_api::spire::api::types;
use chancery_cluster::state_handle::Freshness;
use chancery_cluster::state_handle::StateHandle;
use chancery_common_services::cluster_id::cluster_of;
use chancery_common_services::page::PageRequest;
use chancery_common_services::{batch, propagation, status};
use chancery_grpc_service::grpc_service;
use chancery_identity::id::TrustDomain;
use chancery_issuance::authority::Issuer;
use chancery_issuance::authority::UpstreamTasks;
use chancery_issuance::upstream::OMIT_KEYS_METADATA;
use chancery_raft_store::Refusal;
use chancery_raft_store::command::{Actor, AppendBundle, Command};
use chancery_raft_store::model::{
    AuthorityKind, AuthorityStatus, BundleAuthority, FederatedBundle,
};
use chancery_transport::Caller;
use tonic::{Code, Request, Response, Status};

use super::trust_domain_error;

pub(crate) struct BundleService {
    pub(crate) state: StateHandle,
    pub(crate) issuer: Issuer,
    pub(crate) limits: RateLimits,
    pub(crate) upstream_tasks: Option<UpstreamTasks>,
    pub(crate) contacts: chancery_inspect::Contacts,
}

impl BundleService {
    fn own(&self) -> &TrustDomain {
        self.issuer.trust_domain()
    }

    fn stored(&self, trust_domain: &TrustDomain) -> Option<types::Bundle> {
        let directory = self.state.local();
        let bundle = directory.federation().bundle(trust_domain.as_str())?;
        Some(convert::federated_message(bundle, None))
    }

    /// Adds authorities to the cluster's bundle. This node has applied the change when it returns.
    async fn append(
        &self,
        actor: &Actor,
        authorities: Vec<BundleAuthority>,
        message: &str,
    ) -> Result<(), Status> {
        let command = Command::AppendBundle(AppendBundle { authorities });
        let outcome = self.state.write(actor, command).await?;
        let own = self.own().as_str();
        match outcome.accepted() {
            Ok(_) => Ok(()),
            Err(Refusal::AlreadyExists) => Err(trust_domain_error::error_because(
                Code::AlreadyExists,
                own,
                message,
                "the bundle has another key with this key ID",
            )),
            // Downstream clusters recognize a revoked key by this code, so no other refusal may use it.
            // Those of 0.5.0 read the words "was revoked", which must stay until 0.7.0.
            Err(Refusal::AlreadyTainted) => Err(trust_domain_error::error_because(
                Code::FailedPrecondition,
                own,
                message,
                "this key was revoked; create a new one",
            )),
            Err(other) => {
                let status = status::refused(other, "bundle");
                let detail = status.message();
                Err(trust_domain_error::error_because(
                    status.code(),
                    own,
                    message,
                    detail,
                ))
            }
        }
    }

    /// Waits until the cluster's bundle is fresh enough for `caller`. Agents and downstream servers act on
    /// each answer, so an older one would bring a revoked key back. Administrators get it with a mark.
    async fn prepare_read(&self, caller: Option<&Caller>) -> Result<Option<Freshness>, Status> {
        let id = caller.and_then(Caller::id);
        let is_downstream =
            id.is_some_and(|id| self.state.local().downstream_entry(id.path()).is_some());
        if convert::may_administer(self.own(), caller) && !is_downstream {
            return Ok(Some(self.state.linearizable().await));
        }
        match caller {
            Some(Caller::Certificate(_)) => self.state.ensure_current().await?,
            Some(Caller::Key(_)) => self.state.ensure_fresh().await?,
            _ => self.state.ensure_recent().await?,
        }
        Ok(None)
    }

    /// Adds a downstream server's key to the bundle, and to that of the upstream cluster or server, so
    /// that the whole trust domain trusts it before it is used. Returns the bundle, or an empty one if
    /// the caller asks for that.
    async fn publish<T>(
        &self,
        kind: AuthorityKind,
        request: &Request<T>,
        key: Option<types::JwtKey>,
    ) -> Result<types::Bundle, Status> {
        allowance(&self.limits, request)?.take(1).await?;
        let (own, title) = (self.own().as_str(), kind.title());
        let publisher = permit(request)?.downstream();
        let publisher =
            publisher.ok_or_else(|| Status::internal("caller ID missing from request context"))?;
        let cluster_id = cluster_of(&self.state.local(), request.metadata())?;
        let missing = || trust_domain_error::invalid(own, &format!("missing {title} authority"));
        let invalid = format!("invalid {title} authority");
        let keys = convert::jwt_authorities(&[key.ok_or_else(missing)?])
            .map_err(|error| trust_domain_error::invalid_because(own, &invalid, error))?;
        let now_ms = self.state.consensus().clock().now_unix_ms();
        for key in keys {
            convert::check_expiry(&key, now_ms.div_euclid(1000))
                .map_err(|error| trust_domain_error::invalid_because(own, &invalid, error))?;
            let record = BundleAuthority {
                kind: kind.into(),
                ..convert::published_record(key.clone(), publisher.path(), &cluster_id)
            };
            let failed = format!("failed to publish {title} key");
            self.append(permit(request)?.actor(), vec![record], &failed)
                .await?;
            if let Some(upstream_tasks) = &self.upstream_tasks {
                upstream_tasks.publish(kind, &key).await.map_err(|error| {
                    let (text, why) = (format!("{failed} upstream"), error.to_string());
                    trust_domain_error::error_because(Code::Unavailable, own, &text, why)
                })?;
            }
        }
        if request.metadata().contains_key(OMIT_KEYS_METADATA) {
            return Ok(types::Bundle::default());
        }
        Ok(convert::whole_message(&self.issuer.bundle(), None))
    }
}

/// Parses the name of a trust domain that is not the cluster's own; `not_allowed` is the error for
/// that one.
fn foreign(own: &TrustDomain, name: &str, not_allowed: &str) -> Result<TrustDomain, Status> {
    let trust_domain = TrustDomain::parse_name_or_id(name).map_err(|error| {
        trust_domain_error::invalid_because(name, "trust domain argument is not valid", error)
    })?;
    if trust_domain == *own {
        return Err(trust_domain_error::invalid(name, not_allowed));
    }
    Ok(trust_domain)
}

/// Validates the bundle of another trust domain.
fn foreign_bundle(
    own: &TrustDomain,
    bundle: types::Bundle,
    not_allowed: &str,
) -> Result<FederatedBundle, Status> {
    foreign(own, &bundle.trust_domain, not_allowed)?;
    convert::federated(&bundle).map_err(|error| {
        trust_domain_error::invalid_because(&bundle.trust_domain, "failed to convert bundle", error)
    })
}

#[grpc_service]
impl Bundle for BundleService {
    async fn get_bundle(
        &self,
        request: Request<api::GetBundleRequest>,
    ) -> Result<Response<types::Bundle>, Status> {
        permit(&request)?;
        let freshness = self.prepare_read(request.extensions().get()).await?;
        let (bundle, mask) = (self.issuer.bundle(), request.get_ref().output_mask.as_ref());
        let message = convert::own_message(&bundle, mask).ok_or_else(|| {
            trust_domain_error::not_found(self.own().as_str(), "bundle not found")
        })?;
        if let Some(caller) = request.extensions().get().filter(|_| mask.is_none())
            && let Some(agent) = calling_host(&self.state, self.own(), caller)
        {
            self.contacts.note_fetch(agent.path(), bundle.sequence);
        }
        let response = Response::new(message);
        Ok(match freshness {
            Some(freshness) => freshness.mark(response),
            None => response,
        })
    }

    async fn count_bundles(
        &self,
        request: Request<api::CountBundlesRequest>,
    ) -> Result<Response<api::CountBundlesResponse>, Status> {
        permit(&request)?;
        let freshness = self.state.linearizable().await;
        let own = convert::has_root(&self.issuer.bundle());
        let others = self.state.local().federation().bundle_count();
        let count = i32::try_from(others).unwrap_or(i32::MAX);
        let count = count.saturating_add(own.into());
        Ok(freshness.mark(Response::new(api::CountBundlesResponse { count })))
    }

    async fn append_bundle(
        &self,
        request: Request<api::AppendBundleRequest>,
    ) -> Result<Response<types::Bundle>, Status> {
        let actor = actor(&request)?;
        let request = request.into_inner();
        let own = self.own().as_str();
        if request.jwt_authorities.is_empty() && request.x509_authorities.is_empty() {
            return Err(trust_domain_error::invalid(own, "no authorities to append"));
        }
        let keys = convert::jwt_authorities(&request.jwt_authorities).map_err(|e| {
            trust_domain_error::invalid_because(own, "failed to convert JWT authority", e)
        })?;
        let roots = convert::x509_authorities(&request.x509_authorities).map_err(|e| {
            trust_domain_error::invalid_because(own, "failed to convert X.509 authority", e)
        })?;
        let roots = roots.into_iter().map(convert::root_record);
        let keys = keys.into_iter().map(convert::key_record);
        let authorities = Vec::from_iter(roots.chain(keys));
        if let Some(stolen) = authorities.iter().find(|a| was_stolen(&self.state, a)) {
            let why = format!(
                "the authority {} was revoked by `rotate -compromised`; remove it from the file",
                stolen.id
            );
            return Err(trust_domain_error::invalid(own, &why));
        }
        self.append(&actor, authorities, "failed to append bundle")
            .await?;
        let bundle = self.issuer.bundle();
        let message = convert::whole_message(&bundle, request.output_mask.as_ref());
        Ok(Response::new(message))
    }

    async fn publish_jwt_authority(
        &self,
        request: Request<api::PublishJwtAuthorityRequest>,
    ) -> Result<Response<api::PublishJwtAuthorityResponse>, Status> {
        let key = request.get_ref().jwt_authority.clone();
        let message = self.publish(AuthorityKind::Jwt, &request, key).await?;
        Ok(Response::new(api::PublishJwtAuthorityResponse {
            jwt_authorities: message.jwt_authorities,
        }))
    }

    async fn publish_wit_authority(
        &self,
        request: Request<api::PublishWitAuthorityRequest>,
    ) -> Result<Response<api::PublishWitAuthorityResponse>, Status> {
        permit(&request)?;
        super::check_wit_enabled(&self.issuer)?;
        let key = request
            .get_ref()
            .wit_authority
            .as_ref()
            .map(convert::as_jwt_key);
        let message = self.publish(AuthorityKind::Wit, &request, key).await?;
        Ok(Response::new(api::PublishWitAuthorityResponse {
            wit_authorities: message.wit_authorities,
        }))
    }

    async fn list_federated_bundles(
        &self,
        request: Request<api::ListFederatedBundlesRequest>,
    ) -> Result<Response<api::ListFederatedBundlesResponse>, Status> {
        permit(&request)?;
        let request = request.into_inner();
        let (size, token) = (request.page_size, &request.page_token);
        let pages =
            PageRequest::new("failed to list bundles", size, token).map_err(status::logged)?;
        let freshness = self.state.linearizable().await;
        let next = |after, limit| {
            let directory = self.state.local();
            let bundles = directory.federation().bundles_after(after);
            bundles.take(limit).cloned().collect::<Vec<_>>()
        };
        let mask = request.output_mask.as_ref();
        let page = pages
            .collect(
                next,
                |b| b.sequence,
                |b| Some(convert::federated_message(b, mask)),
            )
            .await?;
        let response = api::ListFederatedBundlesResponse {
            bundles: page.items,
            next_page_token: page.next,
        };
        Ok(freshness.mark(Response::new(response)))
    }

    async fn get_federated_bundle(
        &self,
        request: Request<api::GetFederatedBundleRequest>,
    ) -> Result<Response<types::Bundle>, Status> {
        let by_agent = permit(&request)?.agent().is_some();
        let request = request.into_inner();
        let not_allowed =
            "getting a federated bundle for the server's own trust domain is not allowed";
        let trust_domain = foreign(self.own(), &request.trust_domain, not_allowed)?;
        let mut freshness = None;
        let stored = if by_agent {
            // An agent may fetch hundreds in one poll, which has no time for as many barriers.
            self.state.ensure_recent().await?;
            let mut stored = self.stored(&trust_domain);
            // If the bundle is not found, the agent removes it from its workloads. Read again after
            // a barrier: this node may only lag behind.
            if stored.is_none() {
                self.state.ensure_latest().await?;
                stored = self.stored(&trust_domain);
            }
            stored
        } else {
            freshness = Some(self.state.linearizable().await);
            self.stored(&trust_domain)
        };
        let mut message = stored.ok_or_else(|| {
            let status = trust_domain_error::not_found(&request.trust_domain, "bundle not found");
            match freshness {
                Some(freshness) => freshness.mark_error(status),
                None => status,
            }
        })?;
        convert::apply_mask(&mut message, request.output_mask.as_ref());
        let response = Response::new(message);
        Ok(match freshness {
            Some(freshness) => freshness.mark(response),
            None => response,
        })
    }

    async fn batch_create_federated_bundle(
        &self,
        request: Request<api::BatchCreateFederatedBundleRequest>,
    ) -> Result<Response<api::BatchCreateFederatedBundleResponse>, Status> {
        let actor = actor(&request)?;
        let request = request.into_inner();
        batch::check_size(&request.bundle)?;
        let (state, mask) = (&self.state, request.output_mask.as_ref());
        let results = federated::create(state, &actor, self.own(), request.bundle, mask).await?;
        Ok(Response::new(api::BatchCreateFederatedBundleResponse {
            results,
        }))
    }

    async fn batch_update_federated_bundle(
        &self,
        request: Request<api::BatchUpdateFederatedBundleRequest>,
    ) -> Result<Response<api::BatchUpdateFederatedBundleResponse>, Status> {
        let actor = actor(&request)?;
        let request = request.into_inner();
        batch::check_size(&request.bundle)?;
        let masks = federated::Masks {
            input: request.input_mask.as_ref(),
            output: request.output_mask.as_ref(),
        };
        let state = &self.state;
        let results = federated::update(state, &actor, self.own(), request.bundle, masks).await?;
        Ok(Response::new(api::BatchUpdateFederatedBundleResponse {
            results,
        }))
    }

    async fn batch_set_federated_bundle(
        &self,
        request: Request<api::BatchSetFederatedBundleRequest>,
    ) -> Result<Response<api::BatchSetFederatedBundleResponse>, Status> {
        let actor = actor(&request)?;
        let request = request.into_inner();
        batch::check_size(&request.bundle)?;
        let (state, mask) = (&self.state, request.output_mask.as_ref());
        let results = federated::set(state, &actor, self.own(), request.bundle, mask).await?;
        Ok(Response::new(api::BatchSetFederatedBundleResponse {
            results,
        }))
    }

    async fn batch_delete_federated_bundle(
        &self,
        request: Request<api::BatchDeleteFederatedBundleRequest>,
    ) -> Result<Response<api::BatchDeleteFederatedBundleResponse>, Status> {
        let actor = actor(&request)?;
        let deadline = deadline(&request)?;
        let request = request.into_inner();
        let mode = federated::delete_mode(request.mode)?;
        batch::check_names(&request.trust_domains)?;
        let state = &self.state;
        let names = request.trust_domains;
        let results = federated::delete(state, &actor, self.own(), names, mode, deadline).await?;
        let ok = status::item_ok();
        let any = results.iter().any(|result| result.status == ok);
        let response = Response::new(api::BatchDeleteFederatedBundleResponse { results });
        Ok(if any {
            propagation::wait(&self.state, response).await
        } else {
            response
        })
    }
}

/// An old copy of the bundle, such as that of a host that was off, may still have such an authority.
fn was_stolen(state: &StateHandle, added: &BundleAuthority) -> bool {
    state.local().authorities_of(added.kind()).any(|own| {
        own.id == added.id && own.compromised && own.status() == AuthorityStatus::Revoked
    })
}
