//! Sets.

use chancery_raft_store::command::{ApplySet, SetAction, SetChange, SetObject, SetOutcome};

use super::*;
use crate::support::entry;

pub(super) fn command(set: &str, revision: u64, changes: &[(SetAction, &str)]) -> Command {
    let change = |(action, id): &(SetAction, &str)| SetChange {
        action: (*action).into(),
        object: Some(SetObject::Entry(entry(
            id,
            "/host",
            &format!("/{id}"),
            &["a"],
        ))),
    };
    Command::ApplySet(ApplySet {
        set: set.into(),
        revision,
        changes: changes.iter().map(change).collect(),
    })
}

fn run(world: &mut World, command: Command) -> SetOutcome {
    world.run(command).set.unwrap()
}

#[test]
fn apply_set_with_an_old_revision_is_refused() {
    let mut world = World::new();
    let first = run(
        &mut world,
        command(
            "s",
            0,
            &[(SetAction::Create, "a"), (SetAction::Create, "b")],
        ),
    );
    assert_eq!(
        world.refused(command("s", 0, &[(SetAction::Create, "c")])),
        Refusal::SetChanged
    );

    // A change by another command counts too.
    world.ok(Command::DeleteEntries(DeleteEntries {
        ids: vec!["a".into()],
    }));

    assert_eq!(
        world.refused(command("s", first.revision, &[(SetAction::Create, "c")])),
        Refusal::SetChanged
    );
    assert_eq!(world.entry("c"), None);
}

#[test]
fn apply_set_that_touches_another_set_changes_nothing() {
    let mut world = World::new();
    run(
        &mut world,
        command("theirs", 0, &[(SetAction::Create, "a")]),
    );

    for action in [SetAction::Create, SetAction::Update, SetAction::Delete] {
        let outcome = run(
            &mut world,
            command("mine", 0, &[(SetAction::Create, "b"), (action, "a")]),
        );

        assert_eq!(
            outcome
                .refused
                .iter()
                .map(|refused| refused.position)
                .collect::<Vec<_>>(),
            [1]
        );
        assert!(world.entry("a").is_some() && world.entry("b").is_none());
    }
}

#[test]
fn apply_set_renamed_entry_keeps_its_position() {
    let mut world = World::new();
    let changes = [(SetAction::Create, "a"), (SetAction::Create, "b")];
    let revision = run(&mut world, command("s", 0, &changes)).revision;
    world.ok(Command::ApplySet(ApplySet {
        set: "s".into(),
        revision,
        changes: vec![SetChange {
            action: SetAction::Create.into(),
            object: Some(SetObject::Entry(entry("z", "/host", "/a", &["a"]))),
        }],
    }));
    let [a, b, renamed] = ["a", "b", "z"].map(|id| world.entry(id).unwrap().position());
    assert!(renamed == a && a < b);
}
