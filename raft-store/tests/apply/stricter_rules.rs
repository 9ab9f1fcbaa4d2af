//! The rules of feature level 22. Below it, each command keeps the result that older members have.

use chancery_raft_store::command::{
    CreateInvitation, DepartmentName, NoteDownstreamMember, Principal, STRICTER_RULES_LEVEL,
    SetLocks, SyncEstate,
};
use chancery_raft_store::model::{Binding, DownstreamMember, Invitation, Lock, LockKind, Role};
use chancery_raft_store::{Actor, RequestId};

use super::agents::activate;
use super::departments::department;
use super::locks::{lock, set};
use super::*;
use crate::support::entry;

/// The results at the level before, and at this one.
fn before_and_after<T>(run: impl Fn(&mut World) -> T) -> [T; 2] {
    [STRICTER_RULES_LEVEL - 1, STRICTER_RULES_LEVEL].map(|level| {
        let mut world = World::new();
        world.change_cluster(|cluster| cluster.feature_level = level);
        run(&mut world)
    })
}

#[test]
fn set_locks_inviter_without_a_role_loses_its_invitations() {
    let left = before_and_after(|world| {
        for (number, path) in [(1, "/boss"), (2, "/other")] {
            let invitation = Invitation {
                sha256: vec![number; 32],
                inviter: lock(LockKind::Id, path).target,
                ..Invitation::default()
            };
            world.ok(Command::CreateInvitation(CreateInvitation {
                invitation,
                ttl: 60,
            }));
        }
        world.ok(set(lock(LockKind::Id, "/boss")));
        world.of(Table::Invitations)
    });
    assert_eq!(left, [2, 1]);
}

#[test]
fn set_locks_rekey_after_a_restore_repeats_no_revision() {
    let revisions = before_and_after(|world| {
        world.create(vec![entry("e", "/p", "/web", &["a"])]);
        world.change_cluster(|cluster| cluster.revision_floor = 500);
        let rekeys = vec![Lock {
            renew_before: 1,
            ..lock(LockKind::Rekey, "/web")
        }];
        world.ok(Command::SetLocks(SetLocks {
            seconds: None,
            lock: None,
            rekeys,
        }));
        world.entry("e").unwrap().revision_number
    });
    assert_eq!(revisions, [1, 500]);
}

#[test]
fn delete_department_leaves_its_locks_to_the_platform() {
    let departments = before_and_after(|world| {
        world.ok(Command::CreateDepartment(department("old", "/old", "")));
        world.ok(set(lock(LockKind::Id, "/old/web")));
        world.ok(Command::DeleteDepartment(DepartmentName {
            name: "old".into(),
        }));
        world.ask(|txn| txn.locks()).remove(0).department
    });
    assert_eq!(departments, ["old", ""]);
}

#[test]
fn create_entries_editor_of_an_isolated_cluster_cannot_name_servers() {
    let created = before_and_after(|world| {
        world.ok(Command::SyncEstate(SyncEstate {
            department: Some(department("lab", "", "example.org")),
            ..SyncEstate::default()
        }));
        let spiffe_id = "spiffe://example.org/editor".to_owned();
        world.ok(Command::Bind(Binding {
            subject: spiffe_id.clone(),
            role: Role::Editor.into(),
            department: "lab".into(),
        }));
        let entries = vec![
            entry("1", "/p", "/chancery/departments/sub", &["a"]),
            entry("2", "/p", "/chancery-docs", &["a"]),
        ];
        let principal = Some(
            Principal {
                spiffe_id,
                ..Principal::default()
            }
            .into(),
        );
        world.propose(&Proposal {
            actor: Some(Actor {
                principal,
                ..Actor::default()
            }),
            ..Proposal::new(None, Command::CreateEntries(CreateEntries { entries }))
        });
        ["1", "2"].map(|id| world.entry(id).is_some())
    });
    assert_eq!(created, [[true, true], [false, true]]);
}

#[test]
fn note_member_under_another_id_does_not_escape_its_removal() {
    let is_removed = before_and_after(|world| {
        world.ok(attest(AGENT, "1"));
        for (node_id, removed) in [(1, false), (2, false), (1, true), (3, false)] {
            let member = DownstreamMember {
                node_id,
                removed,
                refused: removed,
                ..DownstreamMember::default()
            };
            world.ok(Command::NoteDownstreamMember(NoteDownstreamMember {
                path: AGENT.into(),
                member,
            }));
        }
        world.agent(AGENT).unwrap().is_removed_node()
    });
    assert_eq!(is_removed, [false, true]);
}

#[test]
fn renew_agent_with_a_replaced_svid_is_refused() {
    let renew = |caller: &str, serial: &str| {
        Command::RenewAgent(RenewAgent {
            path: AGENT.into(),
            serial: serial.into(),
            caller_serial: caller.into(),
            ..RenewAgent::default()
        })
    };
    assert_eq!(renew("1", "2").feature_level(), STRICTER_RULES_LEVEL);
    let mut world = World::new();
    world.ok(attest(AGENT, "1"));
    world.ok(renew("1", "2"));
    world.ok(renew("2", "3"));
    world.ok(activate(&["2"]));
    assert_eq!(world.refused(renew("1", "4")), Refusal::NotFound);
}

#[test]
fn apply_forgets_outcomes_after_ten_minutes_and_a_thousand_positions() {
    let kept = before_and_after(|world| {
        let request = |sequence| {
            Proposal::new(
                Some(RequestId {
                    node: 2,
                    boot: 1,
                    sequence,
                }),
                attest(AGENT, "1"),
            )
        };
        for (sequence, time_ms) in [(1, START_MS), (2, START_MS + 1_000)] {
            world.propose(&Proposal {
                time_ms,
                ..request(sequence)
            });
        }
        world.time_ms += 601_000;
        let counts = [900, 200].map(|commands| {
            for _ in 0..commands {
                world.ok(attest(AGENT, "1"));
            }
            world.of(Table::Requests)
        });
        (
            counts,
            [1, 2].map(|sequence| world.propose(&request(sequence)).refusal()),
        )
    });
    assert_eq!(
        kept,
        [
            ([2, 2], [Refusal::None, Refusal::None]),
            ([2, 1], [Refusal::OutcomeUnknown, Refusal::None])
        ]
    );
}
