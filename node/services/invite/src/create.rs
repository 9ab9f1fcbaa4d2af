//! Checks the request for an invitation, records it, and writes its line.

use std::time::Duration;

use chancery_admission::authz::{Permit, Role as AdmittedAs};
use chancery_api::chancery::invite::v1 as api;
use chancery_base::duration::format_duration;
use chancery_base::environment::random;
use chancery_common_services::{notice, status};
use chancery_config::HostPort;
use chancery_department::clusters;
use chancery_department::record::check_name;
use chancery_identity::id::SpiffeId;
use chancery_issuance::upstream::parent::Enrolment;
use chancery_raft_store::command::CreateInvitation;
use chancery_raft_store::model::{Invitation, Invited, LockKind, Naming, Right, Role};
use chancery_raft_store::{Command, Directory};
use chancery_setup::InvitationLine;
use tonic::{Response, Status};

use crate::{InvitationsService, sha256};

const HOUR: u32 = 3_600;
const DAY: u32 = 24 * HOUR;
const HOSTS_MAX: u32 = 100;

impl InvitationsService {
    pub(crate) async fn create(
        &self,
        permit: &Permit,
        request: &api::CreateInvitationRequest,
    ) -> Result<Response<api::CreateInvitationResponse>, Status> {
        self.state.ensure_latest().await?;
        let (secret, actor) = (random::<32>().to_vec(), permit.actor());
        let mut invitation = Invitation {
            sha256: sha256(&secret),
            inviter: actor.id.clone(),
            principal: actor.principal.as_deref().cloned(),
            ..self.draft(request).map_err(Status::invalid_argument)?
        };
        // A department must not use the name of a person whom somebody else has invited.
        if invitation.kind() == Invited::Admin
            && permit
                .rights()
                .is_some_and(|(rights, _)| !rights.everywhere(Right::Administer))
        {
            invitation.name = format!("{}/{}", invitation.department, invitation.name);
        }
        let object = match (invitation.kind(), permit.role()) {
            (
                Invited::Server | Invited::Admin,
                AdmittedAs::AdminByConfig | AdmittedAs::AdminByEntry,
            ) => {
                return Err(Status::permission_denied(
                    "an administrator by admin_ids or by an entry may not add servers or give roles; use the admin socket, or sign in",
                ));
            }
            (Invited::Server, _) => format!("node {}", invitation.replaces),
            (Invited::Host, _) => invitation.name.trim_start_matches('/').to_owned(),
            _ => "the department".to_owned(),
        };
        self.check_person(permit, &invitation)?;
        // Only those who may remove servers learn the names of hosts.
        if permit
            .rights()
            .is_none_or(|(rights, _)| rights.everywhere(Right::Administer))
        {
            let replaced = invitation.replaces;
            self.absent_hosts.check_replacement(replaced).await?;
        }
        let ttl = within("ttl", request.ttl, HOUR, 7 * DAY)
            .map_err(Status::invalid_argument)?
            .into();
        let line = self
            .line(request, secret)
            .map_err(Status::invalid_argument)?;
        self.state
            .write(
                actor,
                Command::CreateInvitation(CreateInvitation { invitation, ttl }),
            )
            .await?
            .accepted()
            .map_err(|refusal| status::refused(refusal, &object))?;
        let directory = self.state.local();
        let stored = directory.invitation(&sha256(&line.secret));
        let response = Response::new(api::CreateInvitationResponse {
            invitation: stored.map(|stored| self.message(stored)),
            text: line.to_text(),
        });
        Ok(notice::warn(
            response,
            stored.and_then(|stored| self.limitation(&directory, stored)),
        ))
    }

    /// Refuses to invite a person who could not sign in. Only a caller who may give the role learns of the lock.
    fn check_person(&self, permit: &Permit, invitation: &Invitation) -> Result<(), Status> {
        let may_invite = permit
            .rights()
            .is_none_or(|(rights, _)| rights.within(Right::Administer, &invitation.department));
        let (directory, subject) = (self.state.local(), invitation.binding().subject);
        let lock = directory.locks().of(LockKind::Person, &subject).next();
        match invitation.kind() == Invited::Admin && may_invite && lock.is_some() {
            true => Err(Status::failed_precondition(format!(
                "{subject} is locked, and could not sign in; run `chancery unlock -person {subject}` first"
            ))),
            false => Ok(()),
        }
    }

    /// Says what a new invitation does not do, although its creator may expect it.
    fn limitation(&self, directory: &Directory, invitation: &Invitation) -> Option<String> {
        let name = invitation.name.trim_start_matches('/');
        match (invitation.kind(), invitation.naming()) {
            (Invited::Host, naming) => {
                let holders = directory.name_holders(&invitation.name);
                match (naming, holders.single()) {
                    (Naming::Single, Some(_)) => Some(format!("the host {name} exists already, so this invitation works only on that machine; for another one, add -replaces")),
                    (Naming::Replacement, Some(_)) => Some(format!("the present host {name} loses its identities when the new machine has joined")),
                    (Naming::Replacement, None) if holders.closures.is_empty() => Some(format!("no host has the name {name}, so this invitation replaces none")),
                    _ => (holders.is_group() && !holders.is_confirmed_group).then(|| {
                        format!("several hosts have the name {name}, so this invitation admits any machine; if it is no group, remove the others with `chancery host remove`")
                    }),
                }
            }
            (Invited::Department, Naming::Shared) => clusters::is_bound(directory, directory.departments().get(name)?).then(|| {
                format!(
                    "{name} has a cluster already, so this invitation works only on its servers. To add a server, run \
                     `chancery invite server` there. To start again with a new cluster, add -replaces"
                )
            }),
            (Invited::Admin, _) => {
                let left = invitation.creator().limit(invitation.sign_in_ttl, self.state.own_clock());
                (left < invitation.sign_in_ttl).then(|| {
                    let left = format_duration(Duration::from_secs(left.unsigned_abs()));
                    format!("the sign-in of {name} ends with your own role, in {left}")
                })
            }
            _ => None,
        }
    }

    fn draft(&self, request: &api::CreateInvitationRequest) -> Result<Invitation, String> {
        let kind = Invited::from_name(&request.kind)
            .ok_or("kind must be server, host, department or admin")?;
        let (default, most) = match kind {
            Invited::Server if request.replaces == 0 => (1, Enrolment::NODES_MAX),
            Invited::Server | Invited::Admin => (1, 1),
            Invited::Host => (1, HOSTS_MAX),
            Invited::Department => (3, Enrolment::NODES_MAX),
        };
        let (name, draft) = (
            request.name.clone(),
            Invitation {
                kind: kind.into(),
                count: within("count", request.count, default, most)?,
                ..Invitation::default()
            },
        );
        // Until an upgrade has finished, names are shared as before.
        let naming = match kind {
            Invited::Host | Invited::Department if request.replaces_name => Naming::Replacement,
            Invited::Host if !self.state.local().cluster().is_upgraded() => Naming::Shared,
            Invited::Host if draft.count > 1 => Naming::Group,
            Invited::Host => Naming::Single,
            _ => Naming::Shared,
        };
        if naming == Naming::Replacement && kind == Invited::Host && draft.count > 1 {
            return Err("an invitation that replaces a host admits only one".into());
        }
        let draft = Invitation {
            naming: naming.into(),
            ..draft
        };
        Ok(match kind {
            Invited::Server => Invitation {
                replaces: request.replaces,
                ..draft
            },
            Invited::Host => Invitation {
                name: self.host_path(&name)?,
                ..draft
            },
            Invited::Department => {
                check_name(&name)?;
                Invitation { name, ..draft }
            }
            Invited::Admin => {
                if !(1..=128).contains(&name.len())
                    || !name
                        .chars()
                        .all(|c| c.is_ascii_alphanumeric() || "-._@+".contains(c))
                {
                    return Err("the name must be 1 to 128 letters, digits and - . _ @ +".into());
                }
                if !request.department.is_empty() {
                    check_name(&request.department)?;
                }
                let role = Role::ALL
                    .into_iter()
                    .find(|role| role.as_str() == request.role)
                    .ok_or(
                        "the role must be viewer, auditor, editor, responder or administrator",
                    )?;
                Invitation {
                    name,
                    role: role.into(),
                    department: request.department.clone(),
                    sign_in_ttl: within("sign_in_ttl", request.sign_in_ttl, 7 * DAY, 90 * DAY)?
                        .into(),
                    ..draft
                }
            }
        })
    }

    /// In a department's own cluster, a bare name is below the department's prefix, which it may include.
    fn host_path(&self, name: &str) -> Result<String, String> {
        let (trust_domain, directory) = (self.issuer.trust_domain(), self.state.local());
        let prefix = directory.departments().own().map_or("", |own| &own.prefix);
        let text = match name {
            _ if name.starts_with("spiffe://") => name.to_owned(),
            _ if name.starts_with('/') => format!("spiffe://{}{name}", trust_domain.as_str()),
            _ if format!("/{name}").starts_with(&format!("{prefix}/")) => {
                format!("spiffe://{}/{name}", trust_domain.as_str())
            }
            _ => format!("spiffe://{}{prefix}/{name}", trust_domain.as_str()),
        };
        SpiffeId::parse(&text)
            .and_then(|id| {
                id.require_workload(trust_domain)
                    .map(|()| id.path().to_owned())
            })
            .map_err(|error| match name.split_once('@') {
                Some((group, _)) => format!("invalid name of a host: {error}; to invite a host of a group, name the group: {group:.128}"),
                None => format!("invalid name of a host: {error}"),
            })
    }

    fn line(
        &self,
        request: &api::CreateInvitationRequest,
        secret: Vec<u8>,
    ) -> Result<InvitationLine, String> {
        if request.addresses.len() > InvitationLine::NODES_MAX
            || request
                .addresses
                .iter()
                .any(|a| a.parse::<HostPort>().is_err())
        {
            return Err(format!(
                "addresses must be at most {}, each as HOST:PORT",
                InvitationLine::NODES_MAX
            ));
        }
        let answering = self.state.members().answering();
        let directory = self.state.local();
        let mut members = Vec::from_iter(
            directory
                .members()
                .filter(|m| m.node_id != request.replaces || answering.contains(&m.node_id)),
        );
        members.sort_by_key(|member| !answering.contains(&member.node_id));
        members.truncate(InvitationLine::NODES_MAX);
        let cluster = directory.cluster();
        // A new server is in the members' own network.
        let is_client = Invited::from_name(&request.kind) != Some(Invited::Server);
        Ok(InvitationLine {
            kind: request.kind.clone(),
            cluster_name: directory
                .departments()
                .own()
                .map_or(&cluster.trust_domain, |own| &own.name)
                .clone(),
            cluster_id: cluster.id.chars().take(8).collect(),
            addresses: match self.state.external_address() {
                _ if !request.addresses.is_empty() => request.addresses.clone(),
                Some(external) if is_client => vec![external],
                _ => members.iter().map(|m| m.api_address.clone()).collect(),
            },
            keys: members.iter().map(|m| m.spki_sha256.clone()).collect(),
            secret,
        })
    }
}

fn within(name: &str, value: u32, default: u32, most: u32) -> Result<u32, String> {
    match value {
        0 => Ok(default),
        _ if value <= most => Ok(value),
        _ => Err(format!("{name} is {value}; it must be at most {most}")),
    }
}
