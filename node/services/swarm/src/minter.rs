//! `chancery.swarm.v1.Minter`: new identities, renewals, extensions, and a minter's revocations.
//!
//! The authorization table admits every caller, because the swarm's template says who may mint.

mod exchange;
mod extend;
mod user;

use std::collections::BTreeSet;
use std::sync::Arc;

use chancery_admission::authz::CallDeadline;
use chancery_admission::call::{actor, deadline, permit};
use chancery_admission::gate;
use chancery_admission::signing_queues::SigningQueues;
use chancery_api::chancery::swarm::v1 as api;
use chancery_api::chancery::swarm::v1::minter_server::Minter;
use chancery_audit::Audit;
use chancery_base::environment;
use chancery_cluster::state_handle::StateHandle;
use chancery_grpc_service::grpc_service;
use chancery_identity::id::SpiffeId;
use chancery_identity::swarm::{
    BATCH_MAX, LOCAL_MINTER, MINT_METHOD, RENEW_METHOD, segment_of_minter,
};
use chancery_identity::wit_svid::Confirmation;
use chancery_identity::wpt::request_hash;
use chancery_issuance::authority::Issuer;
use chancery_issuance::signing::SvidSigner;
use chancery_issuance::signing::{Holder, Signing};
use chancery_raft_store::model::{AuthorityKind, Swarm};
use chancery_raft_store::quota::Demand;
use chancery_raft_store::standing::{self, SwarmStopped};
use chancery_raft_store::{Actor, Directory};
use chancery_sign_in::Verifier;
use chancery_swarm::Swarms;
use chancery_telemetry::rfc3339;
use chancery_transport::Caller;
use prost::Message as _;
use tonic::{Code, Request, Response, Status};

use super::rights::{self, Creator, Plan, Server};
use super::sign::{self, Key};
use super::{find, ownership, revoke, template};
use crate::SwarmsService;
use chancery_swarm::{Member, MintCall, ProvedRequest};

/// Mints, renews and exchanges credentials.
#[derive(Clone)]
pub struct MinterService {
    pub(crate) state: StateHandle,
    pub(crate) issuer: Issuer,
    pub(crate) swarms: Swarms,
    pub(crate) signer: SvidSigner,
    pub(crate) queues: SigningQueues,
    pub(crate) audit: Audit,
    pub(crate) verifier: Verifier,
    pub(crate) templates: SwarmsService,
}

/// An authenticated caller.
enum Principal {
    /// On the admin socket, or signed in as an administrator of the cluster.
    Local,
    /// With an X.509-SVID that this cluster signed.
    Workload(SpiffeId),
    /// With a WIT-SVID of a swarm and a proof token, or with a WAG at the token endpoint.
    Agent(Box<Member>),
}

impl Principal {
    /// The caller of a request. An agent with a proof token is not the one who made the connection.
    fn actor<T>(&self, request: &Request<T>) -> Result<Actor, Status> {
        let actor = actor(request)?;
        let id = self.id().map_or(actor.id, SpiffeId::to_string);
        Ok(Actor { id, ..actor })
    }

    /// Its SPIFFE ID, or `local`.
    fn name(&self) -> &str {
        self.id().map_or(LOCAL_MINTER, SpiffeId::as_str)
    }

    fn id(&self) -> Option<&SpiffeId> {
        match self {
            Self::Local => None,
            Self::Workload(id) => Some(id),
            Self::Agent(member) => Some(&member.id),
        }
    }

    /// The minter whose right it uses.
    fn minter(&self) -> &str {
        match self {
            Self::Agent(member) => &member.membership.minter,
            Self::Local | Self::Workload(_) => self.name(),
        }
    }
}

/// What a call does to its identities.
#[derive(Clone, Copy)]
enum How {
    Minted,
    Renewed,
    /// With the end that the identity had before, Unix seconds.
    Extended(i64),
    Exchanged,
}

impl How {
    /// Its name in the audit log and in metrics.
    fn name(self) -> &'static str {
        match self {
            Self::Minted => "minted",
            Self::Renewed => "renewed",
            Self::Extended(_) => "extended",
            Self::Exchanged => "exchanged",
        }
    }
}

/// A call that is approved.
struct Approved {
    swarm: Arc<Swarm>,
    plan: Plan,
    /// Time of the plan, Unix seconds.
    now: i64,
}

#[grpc_service]
impl Minter for MinterService {
    async fn mint(
        &self,
        mut request: Request<api::MintRequest>,
    ) -> Result<Response<api::MintResponse>, Status> {
        permit(&request)?;
        let (proof, asked) = (request.get_mut().parent.take(), request.get_ref());
        // A proof counts before the connection, so that a supervisor can pass on its agents' calls.
        let caller = match proof {
            Some(proof) => {
                let hash = request_hash(MINT_METHOD, &asked.encode_to_vec());
                let (parent, _) = self.agent(&proof, hash, &asked.kinds).await?;
                Principal::Agent(Box::new(parent))
            }
            None => self.minter(&request)?,
        };
        let actor = caller.actor(&request)?;
        let token = match asked.subject_token.as_str() {
            "" => None,
            token => Some(
                self.user_token(&caller, &actor, &asked.swarm, token)
                    .await?,
            ),
        };
        let creator = match &caller {
            Principal::Agent(parent) => Creator::Parent(parent),
            minter => Creator::Minter(minter.name(), token.as_ref()),
        };
        let plan = |swarm: &Swarm, server: Server<'_>| rights::mint(swarm, creator, asked, server);
        let signing = self.signer.begin(&actor).await?;
        let approved = self.approve(&caller, &actor, &asked.swarm, plan).await?;

        let trust_domain = self.issuer.trust_domain();
        let name = |key| {
            let agent = segment_of_minter(
                &approved.swarm.secret,
                caller.minter(),
                environment::random(),
            );
            let path = format!("{}/{agent}", approved.plan.path);
            let id = SpiffeId::new(trust_domain, &path);
            Ok((id.map_err(|e| Status::internal(e.to_string()))?, key))
        };
        let keys = keys(&approved, &asked.public_keys)?.into_iter();
        let identities = keys.map(name).collect::<Result<_, Status>>()?;
        self.issue(
            signing,
            &caller,
            approved,
            identities,
            How::Minted,
            deadline(&request)?,
        )
        .await
        .map(Response::new)
    }

    async fn renew(
        &self,
        mut request: Request<api::RenewRequest>,
    ) -> Result<Response<api::MintResponse>, Status> {
        permit(&request)?;
        let (proof, asked) = (request.get_mut().proof.take(), request.get_ref());
        let (caller, confirmation) = match proof {
            Some(proof) => {
                let hash = request_hash(RENEW_METHOD, &asked.encode_to_vec());
                let (member, confirmation) = self.agent(&proof, hash, &asked.kinds).await?;
                (Principal::Agent(Box::new(member)), Some(confirmation))
            }
            None => (self.minter(&request)?, None),
        };
        let (Principal::Agent(member), Some(confirmation)) = (&caller, confirmation) else {
            let text = "proof is missing: only an agent itself can renew its credentials";
            return Err(Status::unauthenticated(text));
        };
        let plan = |swarm: &Swarm, server: Server<'_>| rights::renew(swarm, member, asked, server);
        let actor = caller.actor(&request)?;
        let signing = self.signer.begin(&actor).await?;
        let approved = self
            .approve(&caller, &actor, &member.membership.name, plan)
            .await?;

        let key = renewed_key(&approved, asked, &confirmation)?;
        let identities = vec![(member.id.clone(), key)];
        self.issue(
            signing,
            &caller,
            approved,
            identities,
            How::Renewed,
            deadline(&request)?,
        )
        .await
        .map(Response::new)
    }

    async fn extend(
        &self,
        request: Request<api::ExtendRequest>,
    ) -> Result<Response<api::MintResponse>, Status> {
        permit(&request)?;
        self.extend_agent(request).await.map(Response::new)
    }

    async fn get_template(
        &self,
        request: Request<api::GetSwarmRequest>,
    ) -> Result<Response<api::Template>, Status> {
        permit(&request)?;
        let caller = self.minter(&request)?;
        let actor = caller.actor(&request)?;
        let swarm = self.swarm_of(&caller, &actor, &request.get_ref().name);
        let swarm = swarm.await?;
        Ok(Response::new(api::Template {
            minters: Vec::new(),
            ..template::message(&swarm)
        }))
    }

    async fn list_identities(
        &self,
        request: Request<api::ListIdentitiesRequest>,
    ) -> Result<Response<api::ListIdentitiesResponse>, Status> {
        permit(&request)?;
        let (caller, asked) = (self.minter(&request)?, request.get_ref());
        let actor = caller.actor(&request)?;
        let swarm = self.swarm_of(&caller, &actor, &asked.swarm).await?;
        let page = ownership::list(&self.templates, &swarm, caller.name(), asked.clone());
        page.await.map(Response::new)
    }

    async fn revoke(
        &self,
        request: Request<api::RevokeRequest>,
    ) -> Result<Response<api::RevokeResponse>, Status> {
        permit(&request)?;
        let (caller, asked) = (self.minter(&request)?, request.get_ref());
        let actor = caller.actor(&request)?;
        let swarm = self.decide(&actor, &asked.swarm, |directory, swarm| {
            self.check_caller(directory, swarm, &caller)?;
            match asked.all {
                true => Err(Status::permission_denied(
                    "only an administrator can revoke a whole swarm",
                )),
                false => Ok(Arc::clone(swarm)),
            }
        });
        let swarm = swarm.await?;
        if caller.id().is_some() {
            let now = self.state.earlier_clock();
            revoke::check_department(&self.state.local(), &swarm.prefix, now)?;
        }
        revoke::revoke(&self.templates, &actor, caller.id(), &swarm, asked).await
    }
}

impl MinterService {
    /// The agent that a proof authenticates, for the request with this hash, and its key.
    async fn agent(
        &self,
        proof: &api::Proof,
        hash: String,
        kinds: &[i32],
    ) -> Result<(Member, Confirmation), Status> {
        let Self { swarms, issuer, .. } = self;
        let request = ProvedRequest { hash, kinds };
        swarms
            .proofs
            .check(issuer.trust_domain(), proof, &request)
            .await
    }

    /// The caller that the connection authenticates.
    fn minter<T>(&self, request: &Request<T>) -> Result<Principal, Status> {
        match request.extensions().get::<Caller>() {
            Some(Caller::Local(_)) => Ok(Principal::Local),
            Some(caller @ Caller::Certificate(svid))
                if gate::is_signed_here(&self.state, self.issuer.trust_domain(), caller) =>
            {
                Ok(Principal::Workload(svid.id().clone()))
            }
            Some(Caller::Certificate(_)) => Err(Status::permission_denied(
                "another cluster signed the caller's X.509-SVID; a minter needs one of this cluster",
            )),
            Some(Caller::Key(caller)) if gate::is_administrator(&self.state, caller) => {
                Ok(Principal::Local)
            }
            Some(Caller::Key(_)) => Err(Status::permission_denied(
                "only a minter's X.509-SVID or an administrator of the cluster can mint; see `chancery whoami`",
            )),
            Some(Caller::Anonymous(_)) | None => Err(Status::unauthenticated(
                "the caller sent neither an X.509-SVID nor a WIT-SVID with a proof token",
            )),
        }
    }

    /// The swarm of this name, if the caller is one of its minters.
    async fn swarm_of(
        &self,
        caller: &Principal,
        actor: &Actor,
        swarm: &str,
    ) -> Result<Arc<Swarm>, Status> {
        self.decide(actor, swarm, |directory, swarm| {
            self.check_caller(directory, swarm, caller)?;
            Ok(Arc::clone(swarm))
        })
        .await
    }

    /// Makes a plan, and checks that the caller may have it.
    async fn approve(
        &self,
        caller: &Principal,
        actor: &Actor,
        swarm: &str,
        plan: impl Fn(&Swarm, Server<'_>) -> Result<Plan, Status>,
    ) -> Result<Approved, Status> {
        let Self {
            state,
            issuer,
            swarms,
            ..
        } = self;
        let access_issuer = swarms.issuers.access_issuer(swarm);
        let mut issued = AuthorityKind::ALL.to_vec();
        issued.retain(|kind| issuer.issues(*kind));
        let approved = self.decide(actor, swarm, |directory, swarm| {
            let now = state.own_clock();
            self.check_caller(directory, swarm, caller)?;
            let plan = plan(
                swarm,
                Server {
                    now,
                    access_issuer: access_issuer.as_deref(),
                    issued: &issued,
                },
            )?;
            self.check_not_revoked(directory, swarm, &plan.path)?;
            let swarm = Arc::clone(swarm);
            Ok(Approved { swarm, plan, now })
        });
        let approved = approved.await?;
        let kinds = &approved.plan.credentials.kinds;
        template::check_issued(&approved.swarm, kinds, &issued)?;
        Ok(approved)
    }

    /// Decides by this node's state. A denial is returned only if it holds after a read barrier.
    async fn decide<T>(
        &self,
        actor: &Actor,
        swarm: &str,
        decision: impl Fn(&Directory, &Arc<Swarm>) -> Result<T, Status>,
    ) -> Result<T, Status> {
        let state = &self.state;
        let decide = || {
            let directory = state.local();
            decision(&directory, &find(&directory, swarm)?)
        };
        match decide() {
            Err(status) if matches!(status.code(), Code::NotFound | Code::PermissionDenied) => {}
            decided => return decided,
        }
        state.ensure_latest().await?;
        decide().inspect_err(|status| {
            if status.code() == Code::PermissionDenied {
                self.audit.swarm_denied(actor, swarm, status.message());
            }
        })
    }

    /// Checks that the caller is a minter or descends from one, and that it is not revoked: a minter
    /// may be an agent of another swarm. An agent's proof must be as strong as the template requires.
    fn check_caller(
        &self,
        directory: &Directory,
        swarm: &Swarm,
        caller: &Principal,
    ) -> Result<(), Status> {
        if swarm.require_bound_proofs
            && matches!(caller, Principal::Agent(member) if member.has_unbound_proof)
        {
            return Err(Status::permission_denied(format!(
                "swarm {:?} requires proof tokens that are bound to the request; upgrade the client, \
                 or add the claim chancery_request",
                swarm.name
            )));
        }
        let minter = caller.minter();
        if minter != LOCAL_MINTER && !swarm.minters.iter().any(|known| known == minter) {
            return Err(Status::permission_denied(format!(
                "{minter} is not a minter of swarm {:?}; an administrator can add it with \
                 `chancery swarm update`",
                swarm.name
            )));
        }
        let minter = SpiffeId::parse(minter).ok();
        let mut paths = caller.id().into_iter().chain(&minter).map(SpiffeId::path);
        paths.try_for_each(|path| self.check_path(directory, path))
    }

    fn check_not_revoked(
        &self,
        directory: &Directory,
        swarm: &Swarm,
        path: &str,
    ) -> Result<(), Status> {
        if swarm.revoked {
            return Err(Status::permission_denied(format!(
                "swarm {:?} is revoked and mints nothing; create another one",
                swarm.name
            )));
        }
        self.check_path(directory, path)
    }

    fn check_path(&self, directory: &Directory, path: &str) -> Result<(), Status> {
        let revocation = match standing::check_in_swarm(directory, path, self.state.earlier_clock())
        {
            Ok(()) => return Ok(()),
            Err(SwarmStopped::Locked(why)) => {
                return Err(Status::permission_denied(why.to_string()));
            }
            Err(SwarmStopped::Revoked(revocation)) => revocation,
        };
        let is_user = !chancery_identity::swarm::is_within(path, &revocation.path);
        Err(Status::permission_denied(format!(
            "{}spiffe://{}{} is revoked until {}",
            if is_user { "the user " } else { "" },
            self.issuer.trust_domain(),
            revocation.path,
            rfc3339(revocation.until)
        )))
    }

    /// Takes the quota, signs, and returns the credentials if the approval still holds.
    async fn issue(
        &self,
        signing: Signing<'_>,
        caller: &Principal,
        Approved { swarm, plan, now }: Approved,
        identities: Vec<(SpiffeId, Key)>,
        how: How,
        deadline: CallDeadline,
    ) -> Result<api::MintResponse, Status> {
        let (count, end) = (identities.len() as u32, plan.membership.end);
        self.queues
            .take_signatures(&plan.path, count * plan.credentials.kinds.len() as u32)?;
        // Some node's quota must cover each identity until its end. The length of revocations, and the list of a
        // locked minter's agents, rely on that too.
        let needs_quota = match (how, identities.as_slice()) {
            (How::Renewed | How::Exchanged, _) => false,
            (How::Extended(earlier), [(id, _)]) => {
                end > earlier && !self.swarms.prolong(&swarm, id, earlier, end).await?
            }
            (How::Minted | How::Extended(_), _) => true,
        };
        let how = how.name();
        let demand = Demand {
            permits: count,
            identities: if needs_quota { count } else { 0 },
            end,
        };
        let taken = self.swarms.quotas.take(&swarm, demand).await?;

        let signed = sign::all(self, &signing, &plan, how, identities, now, deadline).await?;
        let is_still_approved = || {
            let directory = self.state.local();
            let current = find(&directory, &swarm.name)?;
            self.check_caller(&directory, &current, caller)?;
            self.check_not_revoked(&directory, &current, &plan.path)?;
            if !Arc::ptr_eq(&current, &swarm) && current != swarm {
                let text = "the swarm changed while the credentials were being signed; try again";
                return Err(Status::unavailable(text));
            }
            drop(directory);
            taken.keep(&self.state)
        };
        let holder = Holder::Minted(&swarm.prefix);
        let mut released = signing.finish_if(holder, is_still_approved).await?;

        chancery_telemetry::swarm_identities(&swarm.name, how, count.into());
        let user = plan.user.map(|user| user.sub).unwrap_or_default();
        if needs_quota {
            let call = MintCall {
                instance: swarm.instance,
                minter: plan.membership.minter,
                user: user.clone(),
                minted_at: plan.membership.extension.map_or(now, |e| e.minted_at),
                end,
            };
            let ids: Vec<_> = signed.iter().map(|signed| signed.id.clone()).collect();
            self.swarms.identities.add(call, &ids);
        }
        let identities = signed
            .into_iter()
            .map(|signed| signed.into_message(&mut released, end));
        Ok(api::MintResponse {
            identities: identities.collect::<Result<_, _>>()?,
            scopes: plan.membership.scopes,
            resources: plan.membership.resources,
            user,
        })
    }
}

/// The key of an agent's next credentials.
fn renewed_key(
    approved: &Approved,
    request: &api::RenewRequest,
    current: &Confirmation,
) -> Result<Key, Status> {
    let kinds = &approved.plan.credentials.kinds;
    match request.public_key.as_slice() {
        [] => Ok(Key::of(current, kinds)),
        der => Key::parse(der, kinds)
            .map_err(|why| Status::invalid_argument(format!("public_key: {why}"))),
    }
}

/// Parses the keys of new identities.
fn keys(approved: &Approved, public_keys: &[Vec<u8>]) -> Result<Vec<Key>, Status> {
    let limit = approved.swarm.rate.min(approved.swarm.max_live) as usize;
    let most = BATCH_MAX.min(limit);
    if !(1..=most).contains(&public_keys.len()) {
        return Err(Status::invalid_argument(format!(
            "public_keys: there are {}, but a call for this swarm takes 1 to {most}",
            public_keys.len()
        )));
    }
    let mut seen = BTreeSet::new();
    let parse = |(at, der): (usize, &'_ Vec<u8>)| {
        let key = match der.is_empty() || seen.insert(der.clone()) {
            true => Key::parse(der, &approved.plan.credentials.kinds),
            false => Err("each identity needs a key of its own".to_owned()),
        };
        key.map_err(|why| Status::invalid_argument(format!("public_keys[{at}]: {why}")))
    };
    public_keys.iter().enumerate().map(parse).collect()
}
