//! Which role bindings admit a caller to a method.

use std::sync::Arc;

use chancery_raft_store::model::{Right, Rights, Role, SignIn};

/// What a method asks of a caller with roles. An administrator of the whole cluster meets every need.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Need {
    /// Roles do not count: the method is open, or for agents or downstream servers.
    Nothing,
    /// The right, by a binding in all departments.
    All(Right),
    /// The right in any department. The service and `apply` keep the caller within its departments.
    Own(Right),
}

impl Need {
    pub(super) fn is_met(self, rights: &Rights) -> bool {
        match self {
            Self::Nothing => false,
            Self::All(right) => rights.everywhere(right),
            Self::Own(right) => rights.somewhere(right),
        }
    }

    /// The right by which the caller sees objects in this method.
    pub(super) fn sight(self) -> Right {
        match self {
            Self::Own(Right::Audit) => Right::Audit,
            _ => Right::View,
        }
    }

    /// The end of the error for a caller whose roles do not meet it.
    pub(super) fn explain(self) -> String {
        let (right, place) = match self {
            Self::Nothing => return ": no role allows it".to_owned(),
            Self::All(right) => (right, " in all departments"),
            Self::Own(right) => (right, ""),
        };
        let roles = Role::ALL.into_iter().filter(|role| role.has(right));
        let roles: Vec<_> = roles.map(Role::as_str).collect();
        let needed = match roles.len() == Role::ALL.len() {
            true => "a role".to_owned(),
            false => format!("the role {}", roles.join(" or ")),
        };
        format!(": it needs {needed}{place}; see `chancery whoami`")
    }
}

/// A caller as role bindings know it.
#[derive(Clone, Debug, Default)]
pub struct Member {
    /// Its sign-in; `None` if it has a SPIFFE ID.
    pub sign_in: Option<Arc<SignIn>>,
    /// The bindings that apply to it.
    pub rights: Rights,
}
