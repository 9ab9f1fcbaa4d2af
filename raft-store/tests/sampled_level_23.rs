//! The commands and fields of feature level 23, as their stored samples have them.

use chancery_raft_store::Command;
use chancery_raft_store::command::{AuthorityName, MarkCompromised};
use chancery_raft_store::model::Authority;

use crate::samples::{Sample, message};

pub(crate) fn commands() -> Vec<Command> {
    vec![Command::MarkCompromised(MarkCompromised {
        authorities: vec![AuthorityName {
            kind: 1,
            id: "a".into(),
        }],
    })]
}

pub(crate) fn records() -> Vec<(String, Sample)> {
    let compromised = Authority {
        compromised: true,
        ..Authority::default()
    };
    vec![(
        "record-compromised-authority".to_owned(),
        message(compromised),
    )]
}
