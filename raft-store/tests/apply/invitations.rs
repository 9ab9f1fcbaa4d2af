//! Invitations, where the service's own checks do not reach: calls that race, and roles that return.

use chancery_raft_store::command::{
    CreateInvitation, CreateNodeToken, Principal, RedeemInvitation, Redemption, RevokeInvitation,
};
use chancery_raft_store::model::{Binding, Invitation, LockKind, NodeToken, Role};

use super::locks::{lock, set};
use super::*;

fn invite(principal: Option<Principal>) -> Command {
    Command::CreateInvitation(CreateInvitation {
        invitation: Invitation {
            sha256: vec![9; 32],
            count: 2,
            principal,
            ..Default::default()
        },
        ttl: 60,
    })
}

fn redeem(joiner: u8) -> Command {
    let token = Some(NodeToken {
        sha256: vec![joiner; 32],
        ..Default::default()
    });
    Command::RedeemInvitation(RedeemInvitation {
        sha256: vec![9; 32],
        used_for: vec![joiner; 32],
        redemption: Some(Redemption::Server(CreateNodeToken { token, ttl: 60 })),
    })
}

#[test]
fn redeem_counts_joiners_and_revoke_deletes_their_tokens() {
    let mut world = World::new();
    world.ok(invite(None));
    for joiner in [1, 1, 2, 1] {
        world.ok(redeem(joiner));
    }
    assert_eq!(world.refused(redeem(3)), Refusal::TokenUnknown);
    assert_eq!(world.of(Table::NodeTokens), 2);
    world.ok(Command::RevokeInvitation(RevokeInvitation {
        sha256: vec![9; 32],
    }));
    assert_eq!(world.of(Table::NodeTokens), 0);
}

#[test]
fn redeem_role_was_removed_and_given_again_is_refused() {
    let (mut world, spiffe_id) = (World::new(), "spiffe://example.org/boss".to_owned());
    let role = Binding {
        subject: spiffe_id.clone(),
        role: Role::Administrator.into(),
        department: String::new(),
    };
    world.ok(Command::Bind(role.clone()));
    world.ok(invite(Some(Principal {
        spiffe_id,
        ..Default::default()
    })));
    world.ok(redeem(1));
    world.ok(Command::Unbind(role.clone()));
    world.ok(Command::Bind(role));
    assert_eq!(world.refused(redeem(2)), Refusal::TokenUnknown);
    assert_eq!(world.of(Table::NodeTokens), 0);
}

#[test]
fn set_locks_inviter_without_a_role_loses_its_invitations() {
    let mut world = World::new();
    for (number, path) in [(1, "/boss"), (2, "/other")] {
        let invitation = Invitation {
            sha256: vec![number; 32],
            inviter: lock(LockKind::Id, path).target,
            ..Invitation::default()
        };
        world.ok(Command::CreateInvitation(CreateInvitation {
            invitation,
            ttl: 60,
        }));
    }
    world.ok(set(lock(LockKind::Id, "/boss")));
    assert_eq!(world.of(Table::Invitations), 1);
}
