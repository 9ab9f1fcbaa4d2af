//! The permit of an authorized call.

use chancery_identity::id::SpiffeId;
use chancery_raft_store::Actor;
use chancery_raft_store::command::Principal;
use chancery_raft_store::model::{Right, Rights};
use chancery_raft_store::standing::Accepted;

use super::roles::{Member, Need};

/// The role in which a caller was admitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Anyone: the method is open, and the caller was not checked.
    Anyone,
    /// A caller of the admin socket.
    Local,
    /// An administrator by configuration.
    AdminByConfig,
    /// An administrator by a registration entry.
    AdminByEntry,
    /// A person, a CI job or a workload, by role bindings.
    Member,
    /// A downstream server, by a registration entry.
    Downstream,
    /// An attested agent.
    Agent,
}

impl Role {
    /// Value of SPIRE's `authorized_as` in logs and audit events.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Anyone => "nobody",
            Self::Local => "local",
            Self::AdminByConfig | Self::AdminByEntry => "admin",
            Self::Member => "role",
            Self::Downstream => "downstream",
            Self::Agent => "agent",
        }
    }

    /// Source of the decision: SPIRE's `authorized_via`.
    pub fn via(self) -> &'static str {
        match self {
            Self::Anyone => "",
            Self::Local => "transport",
            Self::AdminByConfig => "config",
            Self::AdminByEntry | Self::Downstream => "entries",
            Self::Member => "bindings",
            Self::Agent => "datastore",
        }
    }
}

/// Proof that one call was authorized. Only `authorize` creates it, it cannot be copied,
/// and every service requires it.
#[derive(Debug)]
pub struct Permit {
    method: &'static str,
    role: Role,
    id: Option<SpiffeId>,
    actor: Actor,
    /// Of a [`Role::Member`]: its bindings, and the right by which it sees objects.
    rights: Option<(Rights, Right)>,
}

impl Permit {
    /// Only for the authorization decision, which must have checked the locks.
    pub(super) fn new(_: Accepted, method: &'static str, role: Role, id: Option<SpiffeId>) -> Self {
        Self {
            method,
            role,
            id,
            actor: Actor::default(),
            rights: None,
        }
    }

    /// Only for the layer, which knows the connection.
    pub(super) fn with_actor(self, actor: Actor) -> Self {
        let principal = self.actor.principal.clone();
        let is_restricted = match &self.rights {
            Some((rights, _)) => !rights.everywhere(Right::Administer),
            None => !self.is_administrator(),
        };
        let by_entry = self.id.as_ref().filter(|_| self.role == Role::AdminByEntry);
        Self {
            actor: Actor {
                admin_entry_path: by_entry.map_or("", SpiffeId::path).to_owned(),
                principal,
                is_restricted,
                ..actor
            },
            ..self
        }
    }

    /// The permit of a caller with roles. Its commands name it, so that `apply` checks them.
    pub(super) fn of_member(
        accepted: Accepted,
        method: &'static str,
        need: Need,
        id: Option<&SpiffeId>,
        member: Member,
        admin_paths: Vec<String>,
    ) -> Self {
        let mut permit = Self::new(accepted, method, Role::Member, id.cloned());
        permit.actor.principal = Some(Box::new(Principal {
            sign_in: member.sign_in.map(|s| s.row_key()).unwrap_or_default(),
            spiffe_id: id.map(SpiffeId::to_string).unwrap_or_default(),
            admin_paths,
            person: None,
        }));
        permit.rights = Some((member.rights, need.sight()));
        permit
    }

    /// The bindings of a caller that was admitted by them, and the right by which it sees objects.
    pub fn rights(&self) -> Option<(&Rights, Right)> {
        self.rights.as_ref().map(|(rights, right)| (rights, *right))
    }

    /// The caller as commands and audit events name it.
    pub fn actor(&self) -> &Actor {
        &self.actor
    }

    /// Path of the authorized method.
    pub fn method(&self) -> &'static str {
        self.method
    }

    /// Role of the caller.
    pub fn role(&self) -> Role {
        self.role
    }

    /// Whether the caller is an administrator: by the admin socket, by configuration, by an
    /// entry, or of some objects by a role.
    pub fn is_administrator(&self) -> bool {
        matches!(
            self.role,
            Role::Local | Role::AdminByConfig | Role::AdminByEntry | Role::Member
        )
    }

    /// SPIFFE ID of the caller's certificate, if it has one. For [`Role::Anyone`] it proves no
    /// permission.
    pub fn id(&self) -> Option<&SpiffeId> {
        self.id.as_ref()
    }

    /// The agent, if the caller was admitted as one.
    pub fn agent(&self) -> Option<&SpiffeId> {
        self.id_as(Role::Agent)
    }

    /// The downstream server, if the caller was admitted as one.
    pub fn downstream(&self) -> Option<&SpiffeId> {
        self.id_as(Role::Downstream)
    }

    fn id_as(&self, role: Role) -> Option<&SpiffeId> {
        self.id.as_ref().filter(|_| self.role == role)
    }

    /// A permit without a decision, for tests of the layer.
    #[cfg(test)]
    pub(crate) fn for_tests(method: &'static str, role: Role, id: Option<SpiffeId>) -> Self {
        use chancery_raft_store::{Directory, standing};
        let accepted = standing::check(&Directory::default(), standing::Credential::None);
        Self::new(accepted.expect("nothing is locked"), method, role, id)
    }
}

/// An authorized call.
#[derive(Debug)]
pub struct Admitted {
    /// The permit for the service.
    pub permit: Permit,
    /// Serial number of a renewed SVID that the agent uses for the first time. It must become the
    /// current one, in the background.
    pub activate_serial: Option<String>,
}
