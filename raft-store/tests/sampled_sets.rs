//! The command and the records of sets, as their stored samples have them.

use chancery_raft_store::command::{
    ApplySet, EntryResult, RefusedChange, SetAction, SetChange, SetObject, SetOutcome,
};
use chancery_raft_store::model::{Binding, Department, FederationRelationship, Set, Swarm};
use chancery_raft_store::{Command, Outcome};

use crate::samples::{Sample, message};
use crate::support::entry;

pub(crate) fn commands() -> Vec<Command> {
    let relationship = FederationRelationship {
        trust_domain: "other.test".into(),
        ..Default::default()
    };
    let changes = [
        (
            SetAction::Create,
            SetObject::Department(Department {
                name: "lab".into(),
                ..Default::default()
            }),
        ),
        (SetAction::Update, SetObject::of_relationship(relationship)),
        (
            SetAction::Adopt,
            SetObject::Swarm(Swarm {
                name: "bots".into(),
                ..Default::default()
            }),
        ),
        (
            SetAction::Delete,
            SetObject::Binding(Binding {
                subject: "job:ci".into(),
                ..Default::default()
            }),
        ),
        (
            SetAction::Create,
            SetObject::Entry(entry("e1", "/host", "/web", &["a"])),
        ),
    ];
    let changes = changes.map(|(action, object)| SetChange {
        action: action.into(),
        object: Some(object),
    });
    vec![Command::ApplySet(ApplySet {
        set: "shop".into(),
        revision: 7,
        changes: changes.into(),
    })]
}

pub(crate) fn records() -> Vec<(String, Sample)> {
    let set = Set {
        name: "shop".into(),
        revision: 7,
        objects: 5,
    };
    let refused = vec![RefusedChange {
        position: 2,
        result: EntryResult::default(),
    }];
    let outcome = Outcome {
        set: Some(SetOutcome {
            revision: 7,
            refused,
        }),
        ..Outcome::default()
    };
    vec![
        ("set".to_owned(), message(set)),
        ("outcome-set".to_owned(), message(outcome)),
    ]
}
