//! The rights of an ID, as commands give and remove them.

use chancery_raft_store::Directory;
use chancery_raft_store::model::{Binding, Role};
use chancery_raft_store::standing::IdRights;

use super::*;
use crate::support::entry;

pub(super) fn directory(world: &World) -> Directory {
    let mut directory = Directory::default();
    for (key, value) in &world.rows {
        directory.absorb_row(key, Some(value)).unwrap();
    }
    directory
}

#[test]
fn id_rights_after_each_command_decide_for_locks_jobs_and_delegates() {
    let mut world = World::new();
    world.create(vec![entry("plain", AGENT, "/ops", &["a"])]);
    let binding = |role: Role| Binding {
        subject: "spiffe://example.org/ops".into(),
        role: role.into(),
        department: String::new(),
    };
    let entries = vec![Entry {
        admin: true,
        ..entry("admin", "/elsewhere", "/ops", &["a"])
    }];
    let ids = vec!["admin".into()];
    let mut directory = directory(&world);
    for (command, expected) in [
        (
            Command::Bind(binding(Role::Administrator)),
            [true, false, true],
        ),
        (Command::Unbind(binding(Role::Administrator)), [false; 3]),
        (Command::CreateEntries(CreateEntries { entries }), [true; 3]),
        (Command::DeleteEntries(DeleteEntries { ids }), [false; 3]),
        (Command::Bind(binding(Role::Editor)), [true, false, false]),
    ] {
        let (_, basis) = directory.authorized_entries_with_basis(AGENT);
        let proposal = Proposal::new(None, command);
        let applied = apply(
            &Map(&world.rows),
            &Writes::new(),
            world.index + 1,
            &proposal,
        )
        .unwrap();
        directory.absorb(&applied.writes).unwrap();
        world.propose(&proposal).accepted().unwrap();

        let rights = IdRights::of(&directory, "/ops");
        let is_withheld = directory.served_entries(AGENT)[0].admin;
        assert_eq!(
            [rights.any(), rights.is_denied_to_jobs(), is_withheld],
            expected,
            "{proposal}"
        );
        assert_eq!(rights.describe().is_some(), rights.any());
        assert!(!directory.still_holds(&basis), "{proposal}");
    }
}
