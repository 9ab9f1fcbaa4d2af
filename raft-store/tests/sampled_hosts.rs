//! Stored samples of the commands and records about hosts, creators and stolen servers.

use chancery_raft_store::Command;
use chancery_raft_store::command::{
    BeginRotation, ConfirmHsmBackup, Principal, PruneFormerEntries, RegisterLastingKey,
    RemoveStolenMember, ReportStolenServer, SetHostGroup, SetParentToken, SetPresence, Vouch,
};
use chancery_raft_store::model::{
    Agent, Child, Cluster, Creator, Department, DownstreamMember, FormerAddress, FormerEntry,
    HostGroup, Invitation, JoinToken, Lock, Member, NameClaim, NodeToken, OwedRotation,
    PendingSvid, Person, RetiredCluster, Rotations, Selector, SignIn, TheftReport,
};

use crate::samples::{Sample, message};

fn rotation() -> BeginRotation {
    BeginRotation {
        reason: 2,
        ..BeginRotation::default()
    }
}

pub(crate) fn commands() -> Vec<Command> {
    vec![
        Command::SetHostGroup(SetHostGroup {
            path: "/g".into(),
            is_group: true,
        }),
        Command::SetPresence(SetPresence {
            sequences: vec![1, 2],
            presence: 2,
        }),
        Command::ConfirmHsmBackup(ConfirmHsmBackup { up_to: 3 }),
        Command::PruneFormerEntries(PruneFormerEntries {
            keys: vec![vec![1]],
        }),
        Command::RegisterLastingKey(RegisterLastingKey {
            path: "/a".into(),
            key_sha256: vec![1; 32],
            caller_serial: "2".into(),
        }),
        Command::SetParentToken(SetParentToken {
            node_id: 1,
            hidden_token: "h".into(),
        }),
        Command::Vouch(Vouch {
            voucher: "/v".into(),
            node_id: 1,
            hidden_token: "h".into(),
            entry_id: "e".into(),
        }),
        Command::RemoveStolenMember(RemoveStolenMember {
            node_id: 1,
            secret_sha256: vec![2],
            knew_pin: true,
            rotation: rotation(),
        }),
        Command::ReportStolenServer(ReportStolenServer {
            stolen: "/s".into(),
            unconfirmed: vec!["/u".into()],
            confirmed: vec!["/c".into()],
            rotation: Some(rotation()),
            force_after: Some(120),
        }),
    ]
}

pub(crate) fn records() -> Vec<(String, Sample)> {
    let principal = Principal {
        person: Some(Person {
            subject: "s".into(),
            groups: vec!["g".into()],
            until: 1,
        }),
        ..Principal::default()
    };
    let creator = Some(Box::new(Creator {
        id: "i".into(),
        principal: Some(principal.clone()),
        node_id: 2,
    }));
    let member = Some(Box::new(DownstreamMember {
        vouched_by: "/v".into(),
        is_stolen: true,
        is_unconfirmed: true,
        force_after: Some(120),
        ..Default::default()
    }));
    let token = JoinToken {
        creator: creator.clone(),
        member: member.clone(),
        name: Some(Box::new(NameClaim {
            alias_id: "a".into(),
            naming: 2,
            machine: vec![3],
            former_agent: "/f".into(),
            machine_fingerprint: Vec::new(),
        })),
        ..JoinToken::default()
    };
    let agent = Agent {
        machine: vec![1],
        lasting_key: vec![2],
        is_lasting_key_newer: false,
        member,
        pending: vec![PendingSvid {
            has_called: true,
            ..Default::default()
        }],
        ..Agent::default()
    };
    let former = FormerEntry {
        spiffe_path: "/p".into(),
        selectors: vec![Selector {
            kind: "k".into(),
            value: "v".into(),
        }],
        ended_at: 1,
        ttl: 2,
    };
    let rotations = Rotations {
        owed: Some(Box::new(OwedRotation {
            begin: rotation(),
            node_ids: vec![1],
            agent_paths: vec!["/a".into()],
            awaits_pin: true,
        })),
        stolen_secrets: vec![vec![2]],
        stolen_nodes: vec![3],
        ..Rotations::default()
    };
    [
        (
            "record-rotations-with-former-addresses",
            message(Rotations {
                former_addresses: vec![FormerAddress {
                    node_id: 1,
                    api_address: "a:1".into(),
                }],
                ..Rotations::default()
            }),
        ),
        (
            "record-rotations-with-reports",
            message(Rotations {
                reports: vec![TheftReport {
                    node_id: 1,
                    by: vec![2],
                }],
                ..Rotations::default()
            }),
        ),
        (
            "record-host-group",
            message(HostGroup { path: "/g".into() }),
        ),
        (
            "record-retired-cluster",
            message(RetiredCluster {
                cluster_id: "c".into(),
                department: "d".into(),
                retired_at: 1,
                with_successors: true,
            }),
        ),
        (
            "record-department-with-cluster-ids",
            message(Department {
                cluster_ids: vec!["c".into()],
                ..Default::default()
            }),
        ),
        (
            "record-agent-with-presence",
            message(Agent {
                presence: 2,
                ..Default::default()
            }),
        ),
        (
            "record-agent-with-name-from-administrator",
            message(Agent {
                name_from_administrator: Some("/n".into()),
                ..Default::default()
            }),
        ),
        (
            "record-agent-with-earlier-addresses",
            message(Agent {
                earlier_addresses: vec!["::1".into()],
                ..Default::default()
            }),
        ),
        (
            "record-agent-with-fingerprint",
            message(Agent {
                machine_fingerprint: vec![7],
                ..Default::default()
            }),
        ),
        (
            "record-name-claim-with-fingerprint",
            message(NameClaim {
                machine_fingerprint: vec![7],
                ..Default::default()
            }),
        ),
        (
            "record-sign-in-with-former-hosts",
            message(SignIn {
                machine_fingerprint: vec![7],
                former_hosts: vec!["/h".into()],
                ..Default::default()
            }),
        ),
        (
            "record-cluster-with-hsm-backup",
            message(Cluster {
                hsm_backup_up_to: Some(3),
                ..Default::default()
            }),
        ),
        ("record-former-entry", message(former)),
        ("record-join-token-with-name", message(token)),
        ("record-agent-with-lasting-key", message(agent)),
        (
            "record-agent-with-newer-lasting-key",
            message(Agent {
                is_lasting_key_newer: true,
                ..Default::default()
            }),
        ),
        ("record-owed-rotation", message(rotations)),
        (
            "record-node-token-with-creator",
            message(NodeToken {
                creator,
                ..Default::default()
            }),
        ),
        (
            "record-invitation-with-naming",
            message(Invitation {
                naming: 2,
                created_on: 1,
                ..Default::default()
            }),
        ),
        (
            "record-sign-in-with-provider-rules",
            message(SignIn {
                provider_rules: vec![1; 32],
                ..Default::default()
            }),
        ),
        (
            "record-actor-with-admin-entry",
            message(chancery_raft_store::Actor {
                admin_entry_path: "/a".into(),
                ..Default::default()
            }),
        ),
        (
            "record-guest",
            message(SignIn {
                inviter_principal: Some(Box::new(principal)),
                ..Default::default()
            }),
        ),
        (
            "record-child-with-standing",
            message(Child {
                standing: 3,
                replaceable_until: 1,
                ..Default::default()
            }),
        ),
        (
            "record-lock-with-credentials",
            message(Lock {
                credentials_until: 1,
                ..Default::default()
            }),
        ),
        (
            "record-lock-with-set-by",
            message(Lock {
                set_by: vec![7],
                ..Default::default()
            }),
        ),
        (
            "record-member-with-parent-token",
            message(Member {
                joined_through: 1,
                parent_token: "h".into(),
                ..Default::default()
            }),
        ),
    ]
    .map(|(name, sample)| (name.to_owned(), sample))
    .into()
}
