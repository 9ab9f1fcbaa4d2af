//! `chancery.access.v1.SignIns`: people and CI jobs exchange a provider's token for a sign-in of their key.

use std::sync::Arc;

use chancery_admission::authz::{Gate as _, SIGN_IN_AGAIN};
use chancery_admission::call::permit;
use chancery_admission::gate::LocalGate;
use chancery_api::chancery::access::v1 as api;
use chancery_api::chancery::access::v1::sign_ins_server::SignIns;
use chancery_cluster::state_handle::StateHandle;
use chancery_common_services::{fingerprint, notice, propagation, status};
use chancery_grpc_service::grpc_service;
use chancery_issuance::authority::Issuer;
use chancery_raft_store::command::{CreateSignIn, EndSignIns};
use chancery_raft_store::model::SignIn;
use chancery_raft_store::{Actor, Command, Refusal};
use chancery_sign_in::{Kind, Provider, UnknownGroups, Verified, Verifier, VerifyError};
use chancery_transport::{Caller, KeyCaller};
use tonic::{Request, Response, Status};

use super::roles;

/// Most sign-ins at a time: of one person, of the jobs of one provider, and of all.
const OF_PERSON_MAX: usize = 100;
const OF_JOBS_MAX: usize = 5_000;
const COUNT_MAX: usize = 50_000;
const PAGE_SIZE: usize = 100;

/// Serves `chancery.access.v1.SignIns`.
pub(crate) struct SignInsService {
    pub(crate) state: StateHandle,
    pub(crate) issuer: Issuer,
    pub(crate) gate: Arc<LocalGate>,
    pub(crate) verifier: Verifier,
}

impl SignInsService {
    fn now(&self) -> i64 {
        self.state.expiry_clock()
    }

    fn check_room(&self, subject: &str) -> Result<(), Status> {
        let (directory, now) = (self.state.local(), self.now());
        let valid = || {
            directory
                .access()
                .sign_ins_after(&[])
                .filter(|s| s.is_valid(now))
        };
        let own_max = if subject.starts_with("job:") {
            OF_JOBS_MAX
        } else {
            OF_PERSON_MAX
        };
        let (who, limit) = match valid().filter(|s| s.subject == subject).count() {
            own if own >= own_max => (subject, own_max),
            _ if valid().count() >= COUNT_MAX => ("the cluster", COUNT_MAX),
            _ => return Ok(()),
        };
        Err(Status::resource_exhausted(format!(
            "{who} has {limit} sign-ins, which is the limit; end some with `chancery logout` or `chancery signin end`"
        )))
    }

    /// A restored cluster does not know which tokens were used. Those of people are bound to a key.
    fn check_epoch(&self, verified: &Verified) -> Result<(), Status> {
        let began = self
            .state
            .local()
            .cluster()
            .past_epochs
            .last()
            .map(|past| past.ended_at_ms.div_euclid(1_000));
        // The clock of the restoring machine may have been ahead.
        match verified.subject.starts_with("job:")
            && began.is_some_and(|at| verified.issued_at < at && at <= self.now() + 60)
        {
            true => Err(Status::unauthenticated(
                "the token is older than the restore of this cluster; get a new one",
            )),
            false => Ok(()),
        }
    }

    /// A missing claim matters only if a group of the provider has a role.
    fn warning(&self, provider: &str, verified: &Verified) -> Option<String> {
        let (unknown, prefix) = (
            verified.unknown_groups.as_ref()?,
            format!("group:{provider}:"),
        );
        let has_roles = self
            .state
            .local()
            .access()
            .bindings()
            .any(|b| b.subject.starts_with(&prefix));
        (has_roles || *unknown == UnknownGroups::TooMany).then(|| unknown.to_string())
    }

    /// Ends the valid sign-ins that `is_meant` selects. Returns their number.
    async fn end(
        &self,
        actor: &Actor,
        may_be_stolen: bool,
        is_meant: impl Fn(&SignIn) -> bool,
    ) -> Result<u64, Status> {
        let state = &self.state;
        state.ensure_latest().await?;
        let row_keys: Vec<_> = {
            // A node with a slower clock accepts a sign-in for longer than this one does.
            let (directory, now) = (state.local(), self.now() - 3_600);
            let all = directory.access().sign_ins_after(&[]);
            all.filter(|s| s.is_valid(now) && is_meant(s))
                .map(|s| s.row_key())
                .collect()
        };
        if row_keys.is_empty() {
            return Ok(0);
        }
        let may_be_stolen = may_be_stolen && state.local().cluster().is_upgraded();
        let outcome = state
            .write(
                actor,
                Command::EndSignIns(EndSignIns {
                    row_keys,
                    may_be_stolen,
                }),
            )
            .await?;
        Ok(outcome
            .accepted()
            .map_err(|refusal| status::refused(refusal, "sign-in"))?
            .removed)
    }
}

#[grpc_service]
impl SignIns for SignInsService {
    async fn get_discovery(
        &self,
        request: Request<api::GetDiscoveryRequest>,
    ) -> Result<Response<api::GetDiscoveryResponse>, Status> {
        permit(&request)?;
        // Clients avoid a node without a quorum, and take no keys of members from it.
        let freshness = self.state.linearizable().await;
        let roots = self.issuer.bundle().roots();
        let directory = self.state.local();
        let nodes = directory.members().map(|member| api::Node {
            id: member.node_id.to_string(),
            address: member.api_address.clone(),
            key_sha256: member.spki_sha256.clone(),
        });
        Ok(freshness.mark(Response::new(api::GetDiscoveryResponse {
            cluster_id: directory.cluster().id.clone(),
            trust_domain: directory.cluster().trust_domain.clone(),
            nodes: nodes.collect(),
            roots,
            providers: self
                .verifier
                .settings()
                .providers
                .iter()
                .map(provider)
                .collect(),
        })))
    }

    async fn create_sign_in(
        &self,
        request: Request<api::CreateSignInRequest>,
    ) -> Result<Response<api::SignIn>, Status> {
        let (actor, caller, asked) = (
            permit(&request)?.actor(),
            key_caller(&request)?,
            request.get_ref(),
        );
        // Before the check, so that a reload in between ends this sign-in.
        let settings = self.verifier.settings();
        let verified = self.verifier.verify(
            &asked.provider,
            &asked.token,
            asked.access_token.as_deref(),
            caller.key_sha256(),
            self.now(),
        );
        let verified = verified.await.map_err(|error| match error {
            VerifyError::Unavailable(_) => Status::unavailable(error.to_string()),
            _ => Status::unauthenticated(error.to_string()),
        })?;
        self.check_room(&verified.subject)?;
        self.check_epoch(&verified)?;
        let warning = self.warning(&asked.provider, &verified);
        let provider_rules = settings
            .provider(&asked.provider)
            .filter(|_| self.state.local().cluster().is_upgraded())
            .map(|provider| provider.rules());
        let ttl = u64::try_from(asked.ttl).ok().filter(|ttl| *ttl > 0);
        let ttl = ttl
            .unwrap_or(settings.default_ttl.as_secs())
            .min(settings.max_ttl.as_secs());
        let actor = Actor {
            id: verified.subject.clone(),
            ..actor.clone()
        };
        let sign_in = SignIn {
            token_sha256: verified.token_sha256.to_vec(),
            token_expires_at: verified.accepted_until,
            key_sha256: caller.key_sha256().to_vec(),
            subject: verified.subject,
            groups: verified.groups,
            token_subject: verified.token_subject,
            address: caller.address().to_string(),
            provider_rules: provider_rules.unwrap_or_default(),
            machine_fingerprint: fingerprint::accept(&self.state, &asked.machine_fingerprint)?,
            ..SignIn::default()
        };
        let row_key = sign_in.row_key();
        let command = Command::CreateSignIn(CreateSignIn {
            sign_in,
            ttl: ttl.cast_signed(),
        });
        let outcome = self.state.write(&actor, command).await?;
        outcome.accepted().map_err(|refusal| match refusal {
            Refusal::AlreadyExists => {
                Status::unauthenticated("the token was used before; get a new one")
            }
            Refusal::TokenExpired => {
                Status::unauthenticated("the token has expired; get a new one")
            }
            refusal => status::refused(refusal, "sign-in"),
        })?;
        let directory = self.state.local();
        let mut own = directory.access().sign_ins_of(caller.key_sha256());
        let created = own
            .find(|sign_in| sign_in.row_key() == row_key)
            .map(|s| message(s));
        created
            .map(|created| notice::warn(Response::new(created), warning))
            .ok_or_else(|| Status::unauthenticated(SIGN_IN_AGAIN))
    }

    async fn sign_out(
        &self,
        request: Request<api::SignOutRequest>,
    ) -> Result<Response<api::SignOutResponse>, Status> {
        let (actor, caller) = (permit(&request)?.actor(), key_caller(&request)?);
        let ended = self
            .end(actor, false, |sign_in| {
                sign_in.key_sha256 == caller.key_sha256()
            })
            .await?;
        let response = Response::new(api::SignOutResponse {});
        Ok(if ended > 0 {
            propagation::wait(&self.state, response).await
        } else {
            response
        })
    }

    async fn get_caller(
        &self,
        request: Request<api::GetCallerRequest>,
    ) -> Result<Response<api::GetCallerResponse>, Status> {
        let actor = permit(&request)?.actor();
        let caller = request.extensions().get::<Caller>();
        let caller = caller.filter(|caller| !matches!(caller, Caller::Anonymous(_)));
        let caller = caller.ok_or_else(|| Status::unauthenticated(SIGN_IN_AGAIN))?;
        let freshness = self.state.linearizable().await;
        let (member, is_admin) = self.gate.standing(caller);
        let member = member.ok_or_else(|| Status::unauthenticated(SIGN_IN_AGAIN))?;
        Ok(freshness.mark(Response::new(api::GetCallerResponse {
            id: self.gate.name(caller).unwrap_or_else(|| actor.id.clone()),
            sign_in: member.sign_in.as_deref().map(message),
            bindings: member.rights.0.iter().map(roles::message).collect(),
            is_admin,
        })))
    }

    async fn list_sign_ins(
        &self,
        request: Request<api::ListSignInsRequest>,
    ) -> Result<Response<api::ListSignInsResponse>, Status> {
        permit(&request)?;
        let after = hex::decode(&request.get_ref().page_token);
        let after = after
            .map_err(|_| Status::invalid_argument("page_token is not that of an earlier page"))?;
        let freshness = self.state.linearizable().await;
        let (directory, now) = (self.state.local(), self.now());
        let valid = directory
            .access()
            .sign_ins_after(&after)
            .filter(|s| s.is_valid(now));
        let page: Vec<_> = valid.take(PAGE_SIZE).collect();
        let last = page.get(PAGE_SIZE - 1);
        Ok(freshness.mark(Response::new(api::ListSignInsResponse {
            sign_ins: page.iter().map(|sign_in| message(sign_in)).collect(),
            next_page_token: last
                .map(|last| hex::encode(last.row_key()))
                .unwrap_or_default(),
        })))
    }

    async fn end_sign_ins(
        &self,
        request: Request<api::EndSignInsRequest>,
    ) -> Result<Response<api::EndSignInsResponse>, Status> {
        let (actor, api::EndSignInsRequest { id, subject }) =
            (permit(&request)?.actor(), request.get_ref());
        if id.is_empty() == subject.is_empty() {
            return Err(Status::invalid_argument(
                "name exactly one of id and subject",
            ));
        }
        // The provider of an existing sign-in may no longer be configured.
        let whole = super::subject(
            self.issuer.trust_domain(),
            &self.verifier.settings(),
            subject,
        )
        .ok();
        let is_meant = |s: &SignIn| {
            s.id() == *id || s.subject == *subject || whole.as_ref() == Some(&s.subject)
        };
        match self.end(actor, true, is_meant).await? {
            0 => Err(Status::not_found(
                "there is no such sign-in; see `chancery signin list`",
            )),
            ended => Ok(propagation::wait(
                &self.state,
                Response::new(api::EndSignInsResponse { ended }),
            )
            .await),
        }
    }
}

fn key_caller<T>(request: &Request<T>) -> Result<KeyCaller, Status> {
    match request.extensions().get::<Caller>() {
        Some(Caller::Key(caller)) => Ok(*caller),
        _ => Err(Status::failed_precondition(
            "a sign-in needs a TLS connection with a key of its own, as `chancery login` opens it",
        )),
    }
}

fn provider(provider: &Provider) -> api::Provider {
    api::Provider {
        name: provider.name.clone(),
        issuer: provider.issuer.clone(),
        audience: provider.audience.clone(),
        scopes: match &provider.kind {
            Kind::People { scopes, .. } => scopes.clone(),
            Kind::Jobs { .. } => Vec::new(),
        },
        is_for_jobs: provider.is_for_jobs(),
        client_secret: provider.options.client_secret.clone(),
        discovery_url: provider.options.discovery_url.clone(),
        redirects_to_localhost: provider.options.redirects_to_localhost,
        wanted_claims: provider.wanted_claims(),
        is_at_hash_optional: provider.options.is_at_hash_optional,
    }
}

fn message(sign_in: &SignIn) -> api::SignIn {
    api::SignIn {
        id: sign_in.id(),
        subject: sign_in.subject.clone(),
        groups: sign_in.groups.clone(),
        token_subject: sign_in.token_subject.clone(),
        created_at: sign_in.created_at,
        expires_at: sign_in.expires_at,
        address: sign_in.address.clone(),
    }
}
