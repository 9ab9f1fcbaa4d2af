//! Stored samples of a rotation's commands and records.

use chancery_raft_store::command::{
    AuthorityName, BeginRotation, EndRotation, NoteDownstreamKey, NoteRemovedServer,
    NoteTrustingHosts,
};
use chancery_raft_store::model::{
    Agent, Authority, BundleAuthority, Changed, Child, Cluster, ConfirmedServer, HostList,
    Invitation, JoinToken, Member, NodeToken, RemovedServer, Rotation, Rotations, SignIn,
    WrongDate,
};
use chancery_raft_store::{Actor, Command};

use crate::samples::{Sample, message};

fn name() -> AuthorityName {
    AuthorityName {
        kind: 1,
        id: "a".into(),
    }
}

fn confirmed() -> Vec<ConfirmedServer> {
    vec![ConfirmedServer {
        node_id: 2,
        peer_address: "b:1".into(),
    }]
}

pub(crate) fn commands() -> Vec<Command> {
    vec![
        Command::BeginRotation(BeginRotation {
            reason: 1,
            retires: true,
            kinds: vec![1, 2],
            force_after: Some(3),
            downstream: vec!["/d".into()],
            actor: Some(Actor::automatic()),
            called_node: 4,
            confirmed: confirmed(),
            resumes: 5,
            removed: vec![6],
            ..BeginRotation::default()
        }),
        Command::EndRotation(EndRotation {
            old_up_to: 1,
            retires: true,
            cancels: true,
            waived: vec!["w".into()],
        }),
        Command::NoteTrustingHosts(NoteTrustingHosts {
            authority: name(),
            hosts: HostList {
                sequences: vec![1, 2],
            },
        }),
        Command::NoteRemovedServer(NoteRemovedServer {
            node_id: 1,
            has_stopped: true,
            is_disk_safe: true,
        }),
        Command::NoteDownstreamKey(NoteDownstreamKey {
            agent_path: "/a".into(),
            key_sha256: vec![1; 32],
        }),
        Command::ReplaceAuthority(name()),
    ]
}

pub(crate) fn records() -> Vec<(String, Sample)> {
    let rotations = Rotations {
        stolen_nodes: Vec::new(),
        former_addresses: Vec::new(),
        reports: Vec::new(),
        last: Some(Rotation {
            sequence: 1,
            reason: 2,
            retires: true,
            kinds: vec![1],
            authorities: vec![name()],
            old_up_to: 3,
            running_ms: 4,
            began_at: 5,
            actor: Some(Actor::automatic()),
            holders_waived_ms: Some(6),
            downstream: vec!["/d".into()],
            spared_sign_in: vec![7],
            called_node: 8,
            confirmed: confirmed(),
            end: 1,
            waived: vec!["w".into()],
        }),
        removed: vec![RemovedServer {
            node_id: 1,
            running_ms: 2,
            has_stopped: true,
            keys_up_to: 3,
            is_lost: true,
        }],
        owed: None,
        stolen_secrets: Vec::new(),
    };
    let authority = Authority {
        goal: 2,
        changed: Some(Changed {
            phase: 1,
            running_ms: 2,
            bundle_sequence: 3,
        }),
        wrong_date: Some(WrongDate { from: 4, ahead: 5 }),
        has_lost_root: true,
        trusted_by: Some(HostList { sequences: vec![6] }),
        ..Authority::default()
    };
    let member = Member {
        arrived_ms: Some(1),
        invited_on: 2,
        is_disk_safe: true,
        ..Member::default()
    };
    let (running_end_ms, invited_on) = (1, 2);
    [
        ("record-rotations", message(rotations)),
        ("record-authority-with-goal", message(authority)),
        ("record-arrived-member", message(member)),
        (
            "record-authority-that-may-have-signed",
            message(Authority {
                may_have_signed: true,
                ..Authority::default()
            }),
        ),
        (
            "record-cluster-with-withdrawals",
            message(Cluster {
                withdrawals: 1,
                ..Default::default()
            }),
        ),
        (
            "record-agent-with-downstream-keys",
            message(Agent {
                downstream_keys: vec![vec![1]],
                ..Agent::default()
            }),
        ),
        (
            "record-child-with-bundle",
            message(Child {
                bundle_sequence: Some(1),
                ..Child::default()
            }),
        ),
        (
            "record-stolen-root",
            message(BundleAuthority {
                compromised: true,
                ..BundleAuthority::default()
            }),
        ),
        (
            "record-join-token-with-running-end",
            message(JoinToken {
                running_end_ms,
                ..JoinToken::default()
            }),
        ),
        (
            "record-node-token-with-running-end",
            message(NodeToken {
                running_end_ms,
                invited_on,
                ..NodeToken::default()
            }),
        ),
        (
            "record-invitation-with-running-end",
            message(Invitation {
                running_end_ms,
                invited_on,
                ..Invitation::default()
            }),
        ),
        (
            "record-sign-in-with-running-end",
            message(SignIn {
                running_end_ms,
                ..SignIn::default()
            }),
        ),
    ]
    .map(|(name, sample)| (name.to_owned(), sample))
    .into()
}
