//! Exchanges an invitation for what its joiner needs.
//!
//! The joiner's token is derived from the invitation's secret and the joiner's own random bytes. So a
//! repeat returns the same token, although the cluster stores neither.

use chancery_api::chancery::department::v1::EnrolDepartmentRequest;
use chancery_api::chancery::invite::v1::{RedeemRequest, RedeemResponse};
use chancery_attest::join_token::JoinToken;
use chancery_attest::origin::report_refusal;
use chancery_base::environment::{random, uuid_v4};
use chancery_base::host_name;
use chancery_cluster::token::NodeToken;
use chancery_common_services::cluster_id::check_not_retired;
use chancery_common_services::{fingerprint, status};
use chancery_department::{clusters, enrol};
use chancery_identity::id::SpiffeId;
use chancery_issuance::authority::kubelets::sync_seconds;
use chancery_issuance::authority::proxies;
use chancery_issuance::upstream::parent::Enrolment;
use chancery_raft_store::apply::hidden_token;
use chancery_raft_store::command::{
    CreateJoinToken, CreateNodeToken, CreateSignIn, RedeemInvitation, Redemption,
};
use chancery_raft_store::model::{
    self, AuthorityKind, AuthorityStatus, Binding, Entry, Invitation, Invited, NameClaim,
    NameHolders, Naming, SignIn,
};
use chancery_raft_store::standing::{self, Credential};
use chancery_raft_store::{Actor, Command, Refusal};
use chancery_transport::{Caller, KeyCaller};
use tonic::Status;
use zeroize::Zeroizing;

use crate::{InvitationsService, joiner, sha256};

/// One use of an invitation.
struct Use<'a> {
    invitation: &'a Invitation,
    token: Zeroizing<String>,
    now: i64,
    machine_fingerprint: Vec<u8>,
}

type Prepared = Result<(Redemption, RedeemResponse), Status>;

impl InvitationsService {
    pub(crate) async fn exchange(
        &self,
        actor: &Actor,
        caller: Option<&Caller>,
        request: &RedeemRequest,
    ) -> Result<RedeemResponse, Status> {
        self.state.ensure_latest().await?;
        let now = self.state.expiry_clock();
        let invitation = &self.find(request, now)?;
        let key = match caller {
            Some(Caller::Key(key)) if invitation.kind() == Invited::Admin => Some(key),
            _ => None,
        };
        let proof = key.map_or(&request.proof[..], |key| key.key_sha256());
        if proof.len() != 32 {
            return Err(Status::invalid_argument("proof must have 32 bytes"));
        }
        let token = Zeroizing::new(chancery_setup::derive_token(&request.token, proof));
        // The key of the token's record.
        let used_for = match invitation.kind() {
            Invited::Host => sha256(hidden_token(&token).as_bytes()),
            _ => sha256(token.as_bytes()),
        };
        let is_repeat = invitation.used_for.contains(&used_for);
        let is_used_up = match is_repeat {
            // A server that has joined may have been removed since. It must not get the current enrolment.
            true => {
                invitation.kind() == Invited::Server
                    && !self.state.local().has_node_token(&used_for)
            }
            false => invitation.uses_left() == 0,
        };
        if is_used_up {
            return Err(unusable("is used up"));
        }
        if !is_repeat {
            self.check_open(invitation, request)?;
        }
        if invitation.kind() == Invited::Admin && !is_repeat {
            self.check_room(&invitation.department, now)?;
        }

        // A host that has lost its state learns that its token is spent.
        let is_host = invitation.kind() == Invited::Host;
        let agent_id = match is_host && is_repeat && request.agent_id.is_empty() {
            true => self.agent_of_repeat(&token, &used_for)?,
            false => request.agent_id.clone(),
        };
        let used = Use {
            invitation,
            token: if request.dry_run {
                hex::encode(random::<16>()).into()
            } else {
                token
            },
            now,
            machine_fingerprint: fingerprint::accept(&self.state, &request.machine_fingerprint)?,
        };
        let (redemption, mut response) = match invitation.kind() {
            Invited::Server => self.for_server(&used, request.dry_run).await,
            Invited::Host => self.for_host(&used, request, is_repeat),
            Invited::Department => self.for_department(&used, request, is_repeat),
            Invited::Admin => for_person(&used, key),
        }?;
        if !is_repeat && !request.dry_run {
            let actor = Actor {
                id: format!("invitation:{}", Invitation::id_of(&invitation.sha256)),
                ..actor.clone()
            };
            let command = RedeemInvitation {
                sha256: invitation.sha256.clone(),
                used_for,
                redemption: Some(redemption),
            };
            self.state
                .write(&actor, Command::RedeemInvitation(command))
                .await?
                .accepted()
                .map_err(|refusal| match refusal {
                    Refusal::TokenUnknown => unusable("is used up"),
                    Refusal::TokenExpired => unusable("has expired"),
                    refusal if is_host => {
                        status::refused(refusal, invitation.name.trim_start_matches('/'))
                    }
                    refusal => status::refused(refusal, "what the invitation names"),
                })?;
        }
        if response.trust_domain.is_empty() {
            response.trust_domain = self.issuer.trust_domain().as_str().to_owned();
        }
        match invitation.kind() {
            Invited::Server if request.dry_run && !request.peer_address.is_empty() => {
                response.peer_error = joiner::connect(&request.peer_address)
                    .await
                    .err()
                    .unwrap_or_default();
            }
            Invited::Host => {
                let directory = self.state.local();
                response.agent_has_name = joiner::has_name(&directory, &agent_id, &invitation.name);
                response.agent_expires_at =
                    joiner::expires_at(&directory, &agent_id, self.return_within, now);
            }
            _ => {}
        }
        Ok(RedeemResponse {
            cluster_ids: joiner::cluster_ids(&self.state.local()),
            invitation: Some(self.message(invitation)),
            now,
            ..response
        })
    }

    fn find(&self, request: &RedeemRequest, now: i64) -> Result<Invitation, Status> {
        let invitation = self
            .state
            .local()
            .invitation(&sha256(&request.token))
            .cloned()
            .ok_or_else(|| {
                unusable("has expired, was revoked, or has ended with its inviter's role")
            })?;
        // `apply` checks inviters with roles.
        let is_former_admin = invitation.principal.is_none()
            && SpiffeId::parse(&invitation.inviter).is_ok_and(|id| {
                // Only a lock refuses a credential of any date.
                let newest = Credential::Svid {
                    id: id.as_str(),
                    issued_at: i64::MAX,
                };
                !self.gate.is_admin_id(&id) || standing::check(&self.state.local(), newest).is_err()
            });
        match () {
            () if invitation.expires_at < now => Err(unusable("has expired")),
            () if invitation.kind().as_str() != request.kind => Err(unusable("is of another kind")),
            () if is_former_admin => Err(unusable("has ended with its inviter's role")),
            () => Ok(invitation),
        }
    }

    /// The agent ID that belongs to a host's token. Fails if the cluster would refuse both the token and the agent.
    fn agent_of_repeat(&self, token: &str, used_for: &[u8]) -> Result<String, Status> {
        let directory = self.state.local();
        let path = format!("/spire/agent/join_token/{}", hidden_token(token));
        match directory.agent(&path) {
            Some(agent) if agent.is_banned() => Err(Status::failed_precondition(
                "this host is banned; see `chancery host list -banned`",
            )),
            None if !directory.has_join_token(used_for) => Err(Status::failed_precondition(
                "this host has used this invitation, and was evicted since, or its token was revoked; \
                 create a new invitation with `chancery invite host`",
            )),
            _ => Ok(directory.spiffe_id(&path)),
        }
    }

    /// Refuses new hosts while a host of this invitation is locked. One that has joined may run `join` again.
    fn check_open(&self, invitation: &Invitation, request: &RedeemRequest) -> Result<(), Status> {
        let directory = self.state.local();
        match directory.closure_of(&invitation.origin()) {
            Some(_)
                if request.dry_run
                    && joiner::has_name(&directory, &request.agent_id, &invitation.name)
                        == Some(true) =>
            {
                Ok(())
            }
            Some(closed) => {
                let host = host_name::full(&invitation.name, &closed.agent_path);
                Err(Status::failed_precondition(report_refusal(closed, &host)))
            }
            None => Ok(()),
        }
    }

    /// Otherwise one department could use up the sign-ins of the cluster.
    fn check_room(&self, department: &str, now: i64) -> Result<(), Status> {
        let limit = Binding::OF_DEPARTMENT_MAX;
        let count = self
            .state
            .local()
            .access()
            .invited_roles(now)
            .filter(|role| role.department == department)
            .count();
        if count < limit || department.is_empty() {
            return Ok(());
        }
        Err(Status::resource_exhausted(format!(
            "department {department} has {limit} invited people, which is the limit; remove some with `chancery role unbind`"
        )))
    }

    async fn for_server(&self, used: &Use<'_>, is_dry_run: bool) -> Prepared {
        let path = self.enrolment_file.clone();
        let enrolment =
            tokio::task::spawn_blocking(move || path.as_deref().map(Enrolment::read).transpose())
                .await
                .map_err(|error| Status::internal(error.to_string()))?
                .map_err(Status::unavailable)?
                .map(|file| {
                    Enrolment {
                        token: if is_dry_run {
                            used.token.to_string()
                        } else {
                            file.token
                        },
                        ..file
                    }
                    .to_json()
                });
        let active = self
            .state
            .local()
            .authorities(AuthorityKind::X509)
            .into_iter()
            .rfind(|a| a.status() == AuthorityStatus::Active);
        let sync = sync_seconds(
            &self.state.local(),
            AuthorityKind::X509,
            self.bundle_sync_seconds,
        );
        let now = self.state.own_clock();
        let sync = sync.max(proxies::longest_seconds(&self.state.local(), 0, now));
        let hint = self
            .state
            .members()
            .statuses()
            .values()
            .map(|status| status.refresh_hint)
            .fold(self.refresh_hint.max(sync), u32::max);
        let response = RedeemResponse {
            token: NodeToken::new(
                self.state.consensus(),
                used.token.as_bytes().to_vec().into(),
            )
            .encode()
            .to_string(),
            enrolment: enrolment.unwrap_or_default(),
            settings: self.settings.values().for_joiner().to_string(),
            member_ids: self
                .state
                .local()
                .members()
                .map(|member| member.node_id)
                .collect(),
            has_hsm: active.iter().any(|a| a.backend == "pkcs11"),
            shares_authorities: active.iter().all(|a| a.node_id == 0),
            root_wait_seconds: if active.iter().any(|a| a.node_id != 0 && a.is_in_bundle()) {
                hint
            } else {
                0
            },
            shared_key_label: active
                .filter(|a| a.node_id == 0)
                .map(|a| a.key_label.clone())
                .unwrap_or_default(),
            ..Default::default()
        };
        let token = model::NodeToken {
            sha256: sha256(used.token.as_bytes()),
            expires_at: 0,
            auto_promote: true,
            replaces: used.invitation.replaces,
            invited_on: 0,
            running_end_ms: 0,
            creator: None,
        };
        Ok((
            Redemption::Server(CreateNodeToken {
                token: Some(token),
                ttl: used.ttl().into(),
            }),
            response,
        ))
    }

    fn for_host(&self, used: &Use<'_>, request: &RedeemRequest, is_repeat: bool) -> Prepared {
        // The alias names the agent, whose ID must not contain a usable token.
        let token = JoinToken::parse(self.issuer.trust_domain(), &hidden_token(&used.token))
            .map_err(|error| Status::internal(error.to_string()))?;
        let name = joiner::unused_name(
            &self.state.local(),
            &used.invitation.name,
            token.agent_id().path(),
        )
        .ok_or_else(|| unusable("would give this host the name of another one"))?;
        let holders = self.state.local().name_holders(&used.invitation.name);
        let is_named = (used.invitation.naming_of_host() == Naming::Group || holders.is_group())
            && !request.dry_run;
        let claim = self
            .state
            .local()
            .cluster()
            .is_upgraded()
            .then(|| NameClaim {
                alias_id: uuid_v4(),
                naming: used.invitation.naming_of_host().into(),
                machine: sha256(&request.proof),
                machine_fingerprint: used.machine_fingerprint.clone(),
                former_agent: SpiffeId::parse(&request.agent_id)
                    .map(|id| id.path().to_owned())
                    .unwrap_or_default(),
            });
        if let Some(claim) = claim.as_ref().filter(|_| !is_repeat) {
            self.check_name(used.invitation, &holders, claim, request.dry_run)?;
        }
        let alias_id = claim
            .as_ref()
            .map_or_else(uuid_v4, |claim| claim.alias_id.clone());
        let command = CreateJoinToken {
            token: Some(model::JoinToken {
                sha256: token.sha256().to_vec(),
                name: claim.map(Box::new),
                ..Default::default()
            }),
            ttl: used.ttl(),
            alias: Some(Entry {
                id: alias_id.into(),
                spiffe_path: used.invitation.name.as_str().into(),
                parent_path: token.agent_id().path().into(),
                selectors: vec![token.alias_selector()].into(),
                ..Entry::default()
            }),
            accept_similar_alias: false,
        };
        Ok((
            Redemption::Host(command),
            RedeemResponse {
                token: used.token.to_string(),
                host_name: if is_named { name } else { String::new() },
                trust_bundle: self.issuer.bundle().to_pem(),
                ..Default::default()
            },
        ))
    }

    /// Refuses a machine before it changes its files. `apply` decides again when the host attests.
    fn check_name(
        &self,
        invitation: &Invitation,
        holders: &NameHolders,
        claim: &NameClaim,
        is_dry_run: bool,
    ) -> Result<(), Status> {
        let barred = joiner::barred_host(&self.state.local(), holders, claim);
        if let Some(id) = barred.filter(|_| !is_dry_run || claim.naming() == Naming::Replacement) {
            return Err(Status::failed_precondition(format!(
                "this machine has the state of a locked or banned host, and -replaces is only for a new or reinstalled \
                 machine. Reinstall it. Or, if you trust it, lift the lock with `chancery unlock -host {id}`, or the ban \
                 with `chancery agent evict -spiffeID {id}`"
            )));
        }
        let former = self.state.local().agent(&claim.former_agent).cloned();
        let admitted = match former {
            // A running host only checks the invitation, even if its machine has another name by now.
            Some(former)
                if is_dry_run && holders.single() == Some(&former) && !former.is_banned() =>
            {
                Ok(())
            }
            _ => holders.admit(claim).map(drop),
        };
        admitted
            .map_err(|refusal| status::refused(refusal, invitation.name.trim_start_matches('/')))
    }

    fn for_department(&self, used: &Use<'_>, asked: &RedeemRequest, is_repeat: bool) -> Prepared {
        let (bundle, directory) = (self.issuer.bundle(), self.state.local());
        let department = directory
            .departments()
            .get(&used.invitation.name)
            .ok_or_else(|| unusable("names a deleted department"))?;
        if let Some((id, past_ids)) = asked.cluster_ids.split_last() {
            check_not_retired(&directory, id, past_ids)?;
        }
        if !is_repeat
            && !asked.is_member
            && used.invitation.naming() != Naming::Replacement
            && clusters::is_bound(&directory, department)
        {
            return Err(Status::failed_precondition(format!(
                "department {0} has a cluster already, and this machine would start a second one. To add a server, run \
                 `chancery invite server` in that cluster. To start again with a new one, run \
                 `chancery invite department {0} -replaces` in the parent cluster",
                department.name
            )));
        }
        if !department.is_isolated() {
            directory
                .check_room_for_ca("a department that is not isolated")
                .map_err(Status::failed_precondition)?;
        }
        let request = EnrolDepartmentRequest {
            nodes: used.invitation.count,
            servers: asked.addresses.clone(),
            ..Default::default()
        };
        let (enrolment, command) = enrol::prepare(
            &directory,
            &bundle,
            department,
            &request,
            used.token.as_bytes(),
        )
        .map_err(Status::invalid_argument)?;
        Ok((
            Redemption::Department(command),
            RedeemResponse {
                enrolment: enrolment.to_json(),
                trust_domain: enrolment.trust_domain,
                ..Default::default()
            },
        ))
    }
}

impl Use<'_> {
    /// The token expires with the invitation. One second less allows for rounding.
    fn ttl(&self) -> i32 {
        i32::try_from(self.invitation.expires_at - self.now - 1)
            .unwrap_or(i32::MAX)
            .max(1)
    }
}

fn for_person(used: &Use<'_>, key: Option<&KeyCaller>) -> Prepared {
    let key = key.ok_or_else(|| {
        Status::failed_precondition("use this invitation with `chancery login -invitation`")
    })?;
    let (binding, ttl) = (used.invitation.binding(), used.invitation.sign_in_ttl);
    let sign_in = SignIn {
        token_sha256: sha256(used.token.as_bytes()),
        // Sign-ins are forgotten in the order of this time.
        token_expires_at: used.invitation.expires_at + ttl,
        key_sha256: key.key_sha256().to_vec(),
        subject: binding.subject.clone(),
        address: key.address().to_string(),
        invited_as: Some(binding),
        machine_fingerprint: used.machine_fingerprint.clone(),
        ..SignIn::default()
    };
    Ok((
        Redemption::Admin(CreateSignIn { sign_in, ttl }),
        RedeemResponse::default(),
    ))
}

fn unusable(why: &str) -> Status {
    Status::failed_precondition(format!(
        "the invitation {why}; create another with `chancery invite`"
    ))
}
