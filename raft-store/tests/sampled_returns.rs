//! The commands and the records of returns, as their stored samples have them.

use chancery_raft_store::Command;
use chancery_raft_store::command::{
    AllowReturns, NoteDownstreamMember, RenewAgent, ReturnAgent, ReturnProof, SetReturnWindow,
};
use chancery_raft_store::model::{Agent, DownstreamMember, JoinToken, PastEpoch, PendingSvid};

use crate::samples::{Sample, message};

fn member() -> DownstreamMember {
    DownstreamMember {
        refused: false,
        cluster_id: "c".into(),
        node_id: 2,
        entry_id: "e".into(),
        removed: true,
        is_stolen: false,
        is_unconfirmed: false,
        force_after: None,
        vouched_by: String::new(),
    }
}

pub(crate) fn commands() -> Vec<Command> {
    vec![
        Command::ReturnAgent(ReturnAgent {
            renewal: RenewAgent {
                return_key: vec![2; 32],
                ..Default::default()
            },
            proof: ReturnProof {
                key_sha256: vec![1; 32],
                signed_at: Some(3),
                expires_at: 4,
                default_return_within: 5,
                lasting_key: Vec::new(),
                former_key: Vec::new(),
            },
        }),
        Command::AllowReturns(AllowReturns {}),
        Command::SetReturnWindow(SetReturnWindow {
            department: "shop".into(),
            seconds: 6,
        }),
        Command::NoteDownstreamMember(NoteDownstreamMember {
            path: "/a".into(),
            member: member(),
            past_cluster_ids: Vec::new(),
        }),
    ]
}

pub(crate) fn records() -> Vec<(String, Sample)> {
    let agent = Agent {
        return_key: vec![1; 32],
        return_within: Some(0),
        member: Some(Box::new(member())),
        pending: vec![PendingSvid {
            return_key: vec![2; 32],
            ..Default::default()
        }],
        ..Default::default()
    };
    let token = JoinToken {
        return_within: Some(7),
        ..Default::default()
    };
    let past = PastEpoch {
        returns_allowed: true,
        ..Default::default()
    };
    vec![
        ("record-agent-that-may-return".to_owned(), message(agent)),
        ("record-join-token-with-window".to_owned(), message(token)),
        ("record-past-epoch-with-returns".to_owned(), message(past)),
    ]
}
