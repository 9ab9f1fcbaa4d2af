//! Stored samples of invitations and inherited authorities.

use chancery_raft_store::Command;
use chancery_raft_store::command::{
    AuthorityName, CreateInvitation, CreateNodeToken, InheritAuthority, Principal,
    RedeemInvitation, Redemption, RevokeInvitation,
};
use chancery_raft_store::model::{Authority, Invitation, SignIn};

use crate::samples::{Sample, message};

fn invitation() -> Invitation {
    Invitation {
        sha256: vec![1; 32],
        kind: 3,
        name: "alice".into(),
        expires_at: 4,
        count: 5,
        used_for: vec![vec![6; 32]],
        inviter: "uid:0".into(),
        principal: Some(Principal {
            sign_in: vec![7],
            ..Default::default()
        }),
        department: "shop".into(),
        replaces: 8,
        role: 2,
        sign_in_ttl: 9,
        enrolled: Vec::new(),
        invited_on: 0,
        running_end_ms: 0,
        created_on: 0,
        naming: 0,
    }
}

pub(crate) fn commands() -> Vec<Command> {
    vec![
        Command::CreateInvitation(CreateInvitation {
            invitation: invitation(),
            ttl: 2,
        }),
        Command::RedeemInvitation(RedeemInvitation {
            sha256: vec![1; 32],
            used_for: vec![2; 32],
            redemption: Some(Redemption::Server(CreateNodeToken {
                token: None,
                ttl: 3,
            })),
        }),
        Command::RevokeInvitation(RevokeInvitation {
            sha256: vec![1; 32],
        }),
        Command::InheritAuthority(InheritAuthority {
            authority: AuthorityName {
                kind: 1,
                id: "a".into(),
            },
            node_id: 4,
            slot: "x509/node-4".into(),
        }),
    ]
}

pub(crate) fn records() -> Vec<(String, Sample)> {
    vec![
        ("record-invitation".to_owned(), message(invitation())),
        (
            "record-invited-sign-in".to_owned(),
            message(SignIn {
                invited_as: Some(invitation().binding()),
                ..Default::default()
            }),
        ),
        (
            "record-vacant-authority".to_owned(),
            message(Authority {
                vacant: true,
                ..Default::default()
            }),
        ),
    ]
}
