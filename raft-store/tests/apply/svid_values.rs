//! Who may set claims, subject fields and IP addresses, and that the entries of an ID have the same claims.

use chancery_raft_store::Actor;
use chancery_raft_store::apply::token_of_agent;
use chancery_raft_store::command::{
    ApplySet, EntryFields, EntryUpdate, FEATURE_LEVEL, Rule, SetAction, SetChange, SetObject,
    SyncEstate, UpdateDepartment, UpdateEntries,
};
use chancery_raft_store::model::{Allowance, Selector, SvidValues};
use chancery_raft_store::standing::may_issue_entry;

use super::departments::department;
use super::reach::{OWN, as_editor, create, world};
use super::standing::directory;
use super::*;
use crate::support::entry;

fn list(texts: &[&str]) -> Vec<String> {
    texts.iter().map(|text| (*text).to_owned()).collect()
}

pub(super) fn values(claims: &[&str], subject: &[&str], addresses: &[&str]) -> SvidValues {
    SvidValues::parse(&list(claims), &list(subject), &list(addresses)).unwrap()
}

fn allowance() -> Allowance {
    let (claims, subject) = (list(&["groups=ads-*"]), list(&["OU=ads"]));
    Allowance::parse(&claims, &subject, &list(&["10.1.0.0/16"])).unwrap()
}

fn allow(world: &mut World, allowance: Option<Allowance>) {
    let mut ads = world.ask(|txn| txn.department("ads")).unwrap();
    ads.limits.policy.get_or_insert_default().allowance = allowance;
    world.ok(Command::UpdateDepartment(UpdateDepartment {
        name: ads.name,
        revision: ads.revision,
        limits: ads.limits,
    }));
}

/// An entry of `/ads/web` whose selector is its ID.
fn web(id: &str, claims: &[&str]) -> Entry {
    Entry {
        svid_values: values(claims, &[], &[]).into(),
        ..entry(id, OWN, "/ads/web", &[id])
    }
}

fn update(fields: EntryFields, entries: &[Entry]) -> Command {
    let update = |entry: &Entry| EntryUpdate {
        id: entry.id.to_string(),
        values: Some(entry.clone()),
        fields: Some(fields),
    };
    Command::UpdateEntries(UpdateEntries {
        updates: entries.iter().map(update).collect(),
    })
}

fn delete(id: &str) -> Command {
    Command::DeleteEntries(DeleteEntries { ids: list(&[id]) })
}

fn rules(outcome: Outcome) -> Vec<Option<Rule>> {
    let results = outcome.entries.into_iter();
    results.map(|result| Some(result.breach?.rule())).collect()
}

fn claims_of(world: &World, id: &str) -> Vec<String> {
    world.entry(id).unwrap().svid_values.claims.clone()
}

#[test]
fn create_by_editor_needs_an_allowance_for_each_value() {
    for (wanted, rule, is_in_allowance) in [
        (values(&["groups=ads-eu"], &[], &[]), Rule::Claim, true),
        (values(&["groups=root"], &[], &[]), Rule::Claim, false),
        (values(&[], &["OU=ads"], &[]), Rule::SubjectField, true),
        (values(&[], &["CN=ads"], &[]), Rule::SubjectField, false),
        (values(&[], &[], &["10.1.0.1"]), Rule::IpAddress, true),
        (values(&[], &[], &["10.2.0.1"]), Rule::IpAddress, false),
    ] {
        let mut world = world();
        let command = create(&[Entry {
            svid_values: wanted.into(),
            ..web("a", &[])
        }]);
        assert_eq!(command.feature_level(), Some(FEATURE_LEVEL));
        assert_eq!(as_editor(&mut world, command.clone()), Some(rule));
        allow(&mut world, Some(allowance()));
        let expected = (!is_in_allowance).then_some(rule);
        assert_eq!(as_editor(&mut world, command), expected);
    }
}

#[test]
fn editor_can_neither_change_nor_copy_an_entry_with_values_of_an_administrator() {
    let mut world = world();
    world.create(vec![web("a", &["groups=ads-eu"])]);
    let moved = Entry {
        selectors: vec![selector("mine")].into(),
        ..web("a", &[])
    };
    let changes = [
        update(EntryFields::OF_SPIRE, std::slice::from_ref(&moved)),
        update(EntryFields::ALL, &[moved]),
        delete("a"),
    ];
    for command in changes.clone() {
        assert_eq!(as_editor(&mut world, command), Some(Rule::Claim));
    }
    let copy = create(&[web("b", &[])]);
    assert_eq!(as_editor(&mut world, copy), Some(Rule::DifferentClaims));

    allow(&mut world, Some(allowance()));
    let [by_spire, by_chancery, _] = changes;
    assert_eq!(as_editor(&mut world, by_spire), None);
    assert_eq!(claims_of(&world, "a"), ["groups=ads-eu"]);
    assert_eq!(as_editor(&mut world, by_chancery), None);
    assert!(claims_of(&world, "a").is_empty());
}

#[test]
fn editor_cannot_change_the_hosts_that_receive_values_of_an_administrator() {
    let mut world = world();
    let guarded = Entry {
        svid_values: values(&[], &["OU=ads"], &[]).into(),
        ..entry("guarded", "/ads/pool", "/ads/web", &["x"])
    };
    world.create(vec![
        entry("hosts", OWN, "/ads/hosts", &["x"]),
        entry("pool", "/ads/hosts", "/ads/pool", &["x"]),
        entry("spare", OWN, "/ads/spare", &["x"]),
        guarded,
    ]);
    let agent = format!("{}secret", Agent::JOIN_TOKEN_PATH);
    let alias = Entry {
        selectors: vec![Selector {
            kind: "spiffe_id".into(),
            value: format!("spiffe://example.org{agent}"),
        }]
        .into(),
        ..entry("alias", &agent, "/ads/hosts", &[])
    };
    let token = Command::CreateJoinToken(CreateJoinToken {
        token: Some(JoinToken {
            sha256: token_of_agent(&agent).unwrap(),
            ..JoinToken::default()
        }),
        ttl: 60,
        alias: Some(alias),
        ..CreateJoinToken::default()
    });
    let renamed = entry("spare", OWN, "/ads/pool", &["x"]);
    let changes = [
        create(&[entry("more", OWN, "/ads/pool", &["y"])]),
        create(&[entry("above", OWN, "/ads/hosts", &["y"])]),
        update(EntryFields::OF_SPIRE, &[renamed]),
        delete("pool"),
        token,
    ];
    for command in changes.clone() {
        assert_eq!(as_editor(&mut world, command), Some(Rule::ValuesBelow));
    }
    let sibling = create(&[entry("sibling", "/ads/pool", "/ads/other", &["x"])]);
    assert_eq!(as_editor(&mut world, sibling), None);

    allow(&mut world, Some(allowance()));
    for command in changes {
        assert_eq!(as_editor(&mut world, command), None);
    }
}

#[test]
fn cluster_of_a_department_neither_stores_nor_issues_values_beyond_its_allowance() {
    let mut world = World::new();
    let sync = |allowance| {
        let mut own = department("ads", "/ads", "");
        own.limits.max_entries = 10;
        own.limits.policy.get_or_insert_default().allowance = allowance;
        Command::SyncEstate(SyncEstate {
            department: Some(own),
            ..SyncEstate::default()
        })
    };
    world.ok(sync(Some(allowance())));
    let created = world.ok(create(&[
        web("a", &["groups=root"]),
        web("b", &["groups=ads-eu"]),
    ]));
    assert_eq!(rules(created), [Some(Rule::Claim), None]);
    let stored = world.entry("b").unwrap();
    assert!(may_issue_entry(&directory(&world), &stored).is_ok());

    world.ok(sync(None));
    let refused = may_issue_entry(&directory(&world), &stored).unwrap_err();
    assert_eq!(refused.rule(), Rule::Claim);
    let cleared = world.ok(update(EntryFields::ALL, &[web("b", &[])]));
    assert_eq!(rules(cleared), [None]);
}

#[test]
fn entries_of_one_id_change_their_claims_only_together() {
    let mut world = World::new();
    let differs = Some(Rule::DifferentClaims);
    let entries = [
        web("a", &["g=1"]),
        web("b", &["g=1"]),
        web("c", &["g=2"]),
        web("d", &[]),
    ];
    assert_eq!(
        rules(world.ok(create(&entries))),
        [None, None, differs, differs]
    );
    world.create(vec![entry("e", OWN, "/other", &["e"])]);
    let renamed = update(EntryFields::OF_SPIRE, &[web("e", &[])]);
    assert_eq!(rules(world.ok(renamed)), [differs]);

    let only_one = update(EntryFields::ALL, &[web("a", &["g=2"])]);
    assert_eq!(rules(world.ok(only_one)), [differs]);
    assert_eq!(claims_of(&world, "a"), ["g=1"]);
    let both = update(EntryFields::ALL, &[web("a", &["g=2"]), web("b", &["g=2"])]);
    assert_eq!(rules(world.ok(both)), [None, None]);

    let adopt = |entries: &[Entry]| {
        let change = |entry: &Entry| SetChange {
            action: SetAction::Adopt.into(),
            object: Some(SetObject::Entry(entry.clone())),
        };
        Command::ApplySet(ApplySet {
            set: "s".into(),
            revision: 0,
            changes: entries.iter().map(change).collect(),
        })
    };
    let refused = world.ok(adopt(&[web("a", &[])])).set.unwrap().refused;
    assert_eq!(refused[0].result.breach.as_ref().map(|b| b.rule()), differs);
    assert_eq!(claims_of(&world, "a"), ["g=2"]);
    let applied = world.ok(adopt(&[web("a", &[]), web("b", &[])]));
    assert!(applied.set.unwrap().refused.is_empty());
    assert_eq!(rules(world.ok(create(&[web("d", &[])]))), [None]);
    assert!(
        world
            .rows
            .keys()
            .all(|key| key[0] != Table::EntryClaims as u8)
    );
}

#[test]
fn registrar_compares_claims_only_with_the_entries_of_others() {
    let mut world = World::new();
    let mut as_registrar = |command| {
        rules(world.propose(&Proposal {
            time_ms: START_MS,
            actor: Some(Actor::internal(Actor::REGISTRAR)),
            ..Proposal::new(None, command)
        }))
    };
    let pods = [web("k8s.one.a", &["g=1"]), web("k8s.one.b", &["g=1"])];
    assert_eq!(as_registrar(create(&pods)), [None, None]);
    let foreign = create(&[web("k8s.two.a", &["g=2"])]);
    assert_eq!(as_registrar(foreign), [Some(Rule::DifferentClaims)]);
    for id in ["k8s.one.a", "k8s.one.b"] {
        let change = update(EntryFields::ALL, &[web(id, &["g=2"])]);
        assert_eq!(as_registrar(change), [None]);
    }
}
