//! Stored samples of locks.

use chancery_raft_store::Command;
use chancery_raft_store::command::{ChangeLocks, LiftLocks, LockChange, SetLocks};
use chancery_raft_store::model::{Agent, Lock};

use crate::samples::{Sample, message};

fn lock(kind: i32) -> Lock {
    Lock {
        kind,
        target: "spiffe://example.org/web".into(),
        owner: 1,
        department: "shop".into(),
        reason: "leaked".into(),
        created_by: "uid:0".into(),
        created_at: 7,
        until: 8,
        renew_before: 9,
        refuse_before: 10,
        enforce_at: 11,
        repeat_at: 12,
        origin_ms: None,
        postponed_cutoff: None,
        closed: Vec::new(),
        credentials_until: 0,
        set_by: Vec::new(),
    }
}

pub(crate) fn commands() -> Vec<Command> {
    vec![
        Command::SetLocks(SetLocks {
            seconds: None,
            lock: Some(lock(1)),
            rekeys: vec![lock(3)],
        }),
        Command::LiftLocks(LiftLocks {
            kind: 2,
            target: "invited:alice".into(),
        }),
        Command::ChangeLocks(ChangeLocks {
            changes: vec![LockChange {
                before: Some(lock(1)),
                after: Some(lock(3)),
            }],
        }),
    ]
}

pub(crate) fn records() -> Vec<(String, Sample)> {
    let agent = Agent {
        locked: true,
        ..Agent::default()
    };
    vec![
        ("record-lock".to_owned(), message(lock(3))),
        ("record-locked-agent".to_owned(), message(agent)),
    ]
}
