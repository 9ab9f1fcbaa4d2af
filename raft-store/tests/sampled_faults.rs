//! Stored samples of clock jumps, compromised authorities and interrupted logins.

use chancery_raft_store::command::{
    AuthorityName, ClaimLogin, MarkCompromised, RecordTime, SetClock, SetLocks,
};
use chancery_raft_store::model::{Authority, Cluster, Jump, Lock, Timeline};
use chancery_raft_store::{Command, Proposal};

use crate::samples::{Sample, message};

pub(crate) fn commands() -> Vec<Command> {
    vec![
        Command::RecordTime(RecordTime {}),
        Command::UndoClockJump(SetClock { clock_ms: 1 }),
        Command::MarkCompromised(MarkCompromised {
            authorities: vec![AuthorityName {
                kind: 1,
                id: "a".into(),
            }],
        }),
    ]
}

pub(crate) fn records() -> Vec<(String, Sample)> {
    let compromised = Authority {
        compromised: true,
        ..Authority::default()
    };
    let activated = Authority {
        activated_at: Some(2),
        ..Authority::default()
    };
    let timeline = Timeline {
        running_ms: 1,
        jumps: vec![Jump { ms: 2, age_ms: 3 }],
        steady_since_ms: 4,
        latest_ms: None,
    };
    let cluster = Cluster {
        timeline: Some(timeline),
        ..Cluster::default()
    };
    let lock = Command::SetLocks(SetLocks {
        lock: Some(Lock {
            origin_ms: Some(5),
            ..Lock::default()
        }),
        rekeys: Vec::new(),
        seconds: Some(6),
    });
    let proposal = Proposal {
        running_ms: 7,
        ..Proposal::new(None, lock)
    };
    vec![
        (
            "record-repeated-login".to_owned(),
            message(ClaimLogin {
                repeats: true,
                ..ClaimLogin::default()
            }),
        ),
        (
            "record-postponed-rekey".to_owned(),
            message(Lock {
                postponed_cutoff: Some(1),
                ..Lock::default()
            }),
        ),
        (
            "record-timeline-after-step-back".to_owned(),
            message(Timeline {
                latest_ms: Some(1),
                ..Timeline::default()
            }),
        ),
        ("record-activated-authority".to_owned(), message(activated)),
        ("record-cluster-with-timeline".to_owned(), message(cluster)),
        (
            "record-lock-with-running-time".to_owned(),
            message(proposal),
        ),
        (
            "record-compromised-authority".to_owned(),
            message(compromised),
        ),
    ]
}
