//! An editor's entries below the department's own IDs.

use chancery_raft_store::Actor;
use chancery_raft_store::apply::token_of_agent;
use chancery_raft_store::command::{
    CreateJoinToken, EntryFields, EntryUpdate, Principal, Rule, SyncEstate, UpdateDepartment,
    UpdateEntries,
};
use chancery_raft_store::directory::SERVER_PATH;
use chancery_raft_store::model::{Agent, Binding, JoinToken, Role, Selector};

use super::departments::department;
use super::standing::directory;
use super::*;
use crate::support::entry;

const EDITOR: &str = "spiffe://example.org/editor";
const SHARED: &str = "/spire/agent/shared/1";
pub(super) const OWN: &str = "/spire/agent/own/1";

/// The department `ads` owns one host, and shares another on which it must use the selector `ads`.
pub(super) fn world() -> World {
    let mut world = World::new();
    let mut ads = department("ads", "/ads", "");
    ads.limits.max_entries = 100;
    ads.limits.max_agents = 100;
    ads.limits.allowed_parents = vec![SHARED.into()];
    let policy = ads.limits.policy.get_or_insert_default();
    let Selector { kind, value } = selector("ads");
    policy.required_selectors = vec![format!("{kind}:{value}")];
    policy.agents = vec![OWN.into()];
    world.ok(Command::CreateDepartment(ads));
    world.ok(Command::Bind(Binding {
        subject: EDITOR.into(),
        role: Role::Editor.into(),
        department: "ads".into(),
    }));
    world.ok(attest(SHARED, "1"));
    world
}

pub(super) fn by_editor(world: &World, command: Command) -> Proposal {
    let principal = Principal {
        spiffe_id: EDITOR.into(),
        ..Principal::default()
    };
    let actor = Actor {
        principal: Some(principal.into()),
        ..Actor::default()
    };
    Proposal {
        time_ms: world.time_ms,
        actor: Some(actor),
        ..Proposal::new(None, command)
    }
}

/// The rule that the last item breaks.
pub(super) fn as_editor(world: &mut World, command: Command) -> Option<Rule> {
    let mut outcome = world.propose(&by_editor(world, command));
    if let Some(breach) = outcome.breach {
        return Some(breach.rule());
    }
    let last = outcome.entries.pop().unwrap();
    assert!(matches!(last.refusal(), Refusal::None | Refusal::Breach));
    last.breach.map(|breach| breach.rule())
}

pub(super) fn create(entries: &[Entry]) -> Command {
    Command::CreateEntries(CreateEntries {
        entries: entries.to_vec(),
    })
}

#[test]
fn create_entries_below_own_id_depends_on_the_hosts_of_that_id() {
    for (host, of_host, of_entry, expected) in [
        (AGENT, "x", "ads", Some(Rule::Parent)),
        ("/pool", "x", "ads", Some(Rule::Parent)),
        (OWN, "x", "other", None),
        (SHARED, "x", "ads", None),
        (SHARED, "x", "other", Some(Rule::Selector)),
        // Node aliases: the shared host has the selector `a`.
        (SERVER_PATH, "a", "other", Some(Rule::Selector)),
        (SERVER_PATH, "a", "ads", None),
        (SERVER_PATH, "x", "other", None),
        ("/spire/agent/join_token/evicted", "x", "other", None),
        ("/spire/platform/ci", "x", "other", None),
        // A cycle.
        ("/ads/link", "x", "other", None),
    ] {
        let mut world = world();
        world.create(vec![
            entry("api", host, "/ads/api", &[of_host]),
            entry("link", "/ads/api", "/ads/link", &["ads"]),
        ]);
        let new = entry("ads.x", "/ads/link", "/ads/x", &[of_entry]);
        let by_directory = directory(&world).check_reach(&new).err().map(|b| b.rule());
        let by_apply = as_editor(&mut world, create(&[new]));
        assert_eq!(
            [by_apply, by_directory],
            [expected; 2],
            "{host} {of_host} {of_entry}"
        );
    }
}

#[test]
fn write_entries_on_shared_hosts_without_a_required_selector_only_keeps_existing_ones() {
    let mut world = world();
    let ads = (**directory(&world).departments().get("ads").unwrap()).clone();
    let set_policy = |world: &mut World, revision, any_process| {
        let mut limits = ads.limits.clone();
        let policy = limits.policy.get_or_insert_default();
        policy.required_selectors.clear();
        policy.any_process = any_process;
        world.ok(Command::UpdateDepartment(UpdateDepartment {
            name: "ads".into(),
            revision,
            limits,
        }));
    };
    set_policy(&mut world, 1, true);
    let old = entry("ads.old", SHARED, "/ads/old", &["x"]);
    assert_eq!(as_editor(&mut world, create(&[old])), None);

    set_policy(&mut world, 2, false);
    let update = |selectors: &[&str]| {
        Command::UpdateEntries(UpdateEntries {
            updates: vec![EntryUpdate {
                id: "ads.old".into(),
                values: Some(entry("ads.old", SHARED, "/ads/old", selectors)),
                fields: Some(EntryFields::ALL),
            }],
        })
    };
    let new = |parent| create(&[entry("ads.new", parent, "/ads/new", &["y"])]);
    for (command, expected) in [
        (new(SHARED), Some(Rule::Unconfined)),
        (new("/ads/old"), Some(Rule::Unconfined)),
        (update(&["y"]), Some(Rule::Unconfined)),
        (update(&["x", "y"]), None),
        (new(OWN), None),
    ] {
        assert_eq!(as_editor(&mut world, command), expected);
    }
}

#[test]
fn create_and_delete_entries_on_other_hosts_are_refused() {
    let mut world = world();
    world.create(vec![
        entry("api", AGENT, "/ads/api", &["x"]),
        entry("old", "/ads/api", "/ads/old", &["x"]),
    ]);
    let delete = Command::DeleteEntries(DeleteEntries {
        ids: vec!["old".into()],
    });
    for command in [
        create(&[entry("ads.x", "/ads/api", "/ads/x", &["y"])]),
        delete,
    ] {
        assert_eq!(as_editor(&mut world, command), Some(Rule::Parent));
    }
}

#[test]
fn write_entries_with_a_hosts_name_is_refused_whatever_their_selector() {
    let mut world = world();
    let alias = |id, parent: &str| Entry {
        selectors: vec![Selector {
            kind: "spiffe_id".into(),
            value: format!("spiffe://example.org{parent}"),
        }]
        .into(),
        ..entry(id, parent, "/ads/host", &["x"])
    };
    let token = |id, token| {
        let parent = format!("{}{token}", Agent::JOIN_TOKEN_PATH);
        let command = Command::CreateJoinToken(CreateJoinToken {
            token: Some(JoinToken {
                sha256: token_of_agent(&parent).unwrap(),
                ..JoinToken::default()
            }),
            ttl: 60,
            alias: Some(alias(id, &parent)),
            accept_similar_alias: false,
        });
        (parent, command)
    };
    let (laptop, mut command) = token("ads.laptop", "laptop");
    if let Command::CreateJoinToken(CreateJoinToken {
        alias: Some(alias), ..
    }) = &mut command
    {
        alias.spiffe_path = "/ads/laptop".into();
    }
    world.ok(command);
    world.create(vec![entry("ads.old", &laptop, "/ads/host", &["x"])]);
    world.ok(token("ads.host", "host").1);

    let update = |values| {
        Command::UpdateEntries(UpdateEntries {
            updates: vec![EntryUpdate {
                id: "ads.old".into(),
                values: Some(values),
                fields: Some(EntryFields::ALL),
            }],
        })
    };
    let refused = Some(Rule::HostName);
    for (command, expected) in [
        (create(&[alias("ads.new", "/ads/laptop")]), refused),
        (create(&[alias("ads.new", &laptop)]), refused),
        (update(alias("ads.old", &laptop)), refused),
        (update(entry("ads.old", &laptop, "/ads/host", &["y"])), None),
        (token("ads.second", "second").1, None),
    ] {
        assert_eq!(as_editor(&mut world, command), expected);
    }
}

#[test]
fn create_entries_parent_linked_by_an_earlier_item_needs_the_selector() {
    let mut world = world();
    world.create(vec![entry("alias", SERVER_PATH, "/ads/nodes", &["a"])]);
    let command = create(&[
        entry("ads.1", "/ads/link", "/ads/first", &["ads"]),
        entry("ads.2", "/ads/nodes", "/ads/link", &["ads"]),
        entry("ads.3", "/ads/link", "/ads/last", &["other"]),
    ]);
    assert_eq!(as_editor(&mut world, command), Some(Rule::Selector));
}

#[test]
fn create_entries_editor_of_an_isolated_cluster_cannot_name_servers() {
    let mut world = World::new();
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
    assert_eq!(
        ["1", "2"].map(|id| world.entry(id).is_some()),
        [false, true]
    );
}

#[test]
fn command_of_an_id_that_has_lost_admin_is_refused() {
    let mut world = World::new();
    let mut boss = entry("boss", "/p", "/boss", &["a"]);
    boss.admin = true;
    let mut by = |path: &str, command| {
        let actor = Some(Actor {
            admin_entry_path: path.into(),
            ..Actor::default()
        });
        world.propose(&Proposal {
            actor,
            ..Proposal::new(None, command)
        });
    };
    let create = |entry| {
        Command::CreateEntries(CreateEntries {
            entries: vec![entry],
        })
    };
    by("", create(boss));
    by("/boss", create(entry("1", "/p", "/one", &["a"])));
    by("/one", create(entry("2", "/p", "/two", &["a"])));
    assert_eq!(
        ["1", "2"].map(|id| world.entry(id).is_some()),
        [true, false]
    );
}
