//! Only a role that could grant the same directly may invite.

use super::{Confinement, Member, Verdict, allow, check_token_ttl};
use crate::command::CreateInvitation;
use crate::model::{Invitation, Invited, Right};
use crate::view::Txn;

impl Confinement {
    /// Checks the creator of a host's token in a department, or with `None`, of a token for servers.
    pub(in crate::apply) fn check_token_creator(&self, department: Option<&str>) -> Verdict {
        allow(self.member.as_ref().is_none_or(|member| {
            department.is_some_and(|name| member.rights.within(Right::Edit, name))
        }))
    }

    pub(in crate::apply) fn check_inviter(&self, invitation: &Invitation) -> Verdict {
        self.member
            .iter()
            .try_for_each(|member| member.check_inviter(invitation))
    }
}

impl Member {
    pub(super) fn check_new_invitation(
        &self,
        CreateInvitation { invitation, ttl }: &CreateInvitation,
    ) -> Verdict {
        match invitation.kind() {
            Invited::Host => check_token_ttl(self.editing(&invitation.name)?, *ttl),
            _ => self.check_inviter(invitation),
        }
    }

    pub(super) fn check_revoked_invitation(&self, txn: &Txn<'_>, sha256: &[u8]) -> Verdict {
        match txn.invitation(sha256)? {
            Some(invitation) => self
                .check_inviter(&invitation)
                .or_else(|_| self.check_object(Right::Respond, &invitation.department)),
            None => self.check_object(
                Right::Revoke,
                &txn.join_token(sha256)?.unwrap_or_default().department,
            ),
        }
    }

    fn check_inviter(&self, invitation: &Invitation) -> Verdict {
        match invitation.kind() {
            Invited::Host => self.editing(&invitation.name).map(drop),
            Invited::Admin => allow(
                self.rights
                    .within(Right::Administer, &invitation.department),
            ),
            Invited::Server | Invited::Department => allow(false),
        }
    }
}
