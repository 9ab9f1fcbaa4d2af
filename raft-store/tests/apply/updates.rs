//! Updates of entries: what changes, what stays, and what is refused.

use std::sync::Arc;

use chancery_raft_store::command::{
    EntryFields, EntryResult, EntryUpdate, FederatedBundles, UpdateEntries,
};
use chancery_raft_store::model::{Entry, FederatedBundle, Selector};
use chancery_raft_store::view::Table;
use chancery_raft_store::{ChangeKind, Command, Refusal};

use super::{START_MS, World};
use crate::support::{entry, selector};

impl World {
    fn update(&mut self, updates: Vec<EntryUpdate>) -> Vec<EntryResult> {
        self.ok(Command::UpdateEntries(UpdateEntries { updates }))
            .entries
    }
}

fn update(id: &str, fields: EntryFields, values: Entry) -> EntryUpdate {
    EntryUpdate {
        id: id.into(),
        values: Some(values),
        fields: Some(fields),
    }
}

/// An entry with another value in every field.
fn other() -> Entry {
    Entry {
        id: "other".into(),
        sequence: 999,
        spiffe_path: "/other".into(),
        parent_path: "/q".into(),
        selectors: vec![selector("x")].into(),
        x509_svid_ttl: 1,
        jwt_svid_ttl: 2,
        federates_with: vec!["other.org".into()].into(),
        admin: true,
        downstream: true,
        expires_at: 3,
        dns_names: vec!["other".into()].into(),
        revision_number: 999,
        store_svid: true,
        hint: "other".into(),
        created_at: 999,
        disable_x509_svid_prefetch: true,
        jwt_svid_include_jti: true,
        wit_svid_ttl: 77,
        position: Some(999.into()),
        svid_values: super::svid_values::values(&["other=1"], &[], &[]).into(),
    }
}

fn world() -> (World, Entry) {
    let mut world = World::new();
    let bundle = FederatedBundle {
        trust_domain: "other.org".into(),
        ..FederatedBundle::default()
    };
    world.ok(Command::SetFederatedBundles(FederatedBundles {
        bundles: vec![bundle],
    }));
    world.create(vec![entry("1", "/p", "/w", &["a", "b"])]);
    let before = world.entry("1").unwrap();
    world.time_ms += 5_000;
    (world, before)
}

#[test]
fn update_every_field_keeps_id_sequence_and_creation_time() {
    let (mut world, before) = world();
    let result = world
        .update(vec![update("1", EntryFields::ALL, other())])
        .remove(0);
    let expected = Entry {
        id: "1".into(),
        sequence: before.sequence,
        position: before.position,
        revision_number: 1,
        created_at: START_MS / 1000,
        ..other()
    };
    assert_eq!(result.refusal(), Refusal::None);
    assert_eq!(result.entry, Some(expected.clone()));
    assert_eq!(world.entry("1"), Some(expected));
    let change = ChangeKind::EntrySet {
        id: "1".into(),
        before: Some(Arc::new(before)),
    };
    assert_eq!(world.changes, [change]);
}

#[test]
fn update_single_field_changes_only_it() {
    type Field = (fn(&mut EntryFields), fn(&mut Entry, Entry));
    let fields: [Field; 15] = [
        (
            |f| f.wit_svid_ttl = true,
            |e, o| e.wit_svid_ttl = o.wit_svid_ttl,
        ),
        (
            |f| f.spiffe_path = true,
            |e, o| e.spiffe_path = o.spiffe_path,
        ),
        (
            |f| f.parent_path = true,
            |e, o| e.parent_path = o.parent_path,
        ),
        (|f| f.selectors = true, |e, o| e.selectors = o.selectors),
        (
            |f| f.x509_svid_ttl = true,
            |e, o| e.x509_svid_ttl = o.x509_svid_ttl,
        ),
        (
            |f| f.jwt_svid_ttl = true,
            |e, o| e.jwt_svid_ttl = o.jwt_svid_ttl,
        ),
        (
            |f| f.federates_with = true,
            |e, o| e.federates_with = o.federates_with,
        ),
        (|f| f.admin = true, |e, o| e.admin = o.admin),
        (|f| f.downstream = true, |e, o| e.downstream = o.downstream),
        (|f| f.expires_at = true, |e, o| e.expires_at = o.expires_at),
        (|f| f.dns_names = true, |e, o| e.dns_names = o.dns_names),
        (|f| f.store_svid = true, |e, o| e.store_svid = o.store_svid),
        (|f| f.hint = true, |e, o| e.hint = o.hint),
        (
            |f| f.svid_values = true,
            |e, o| e.svid_values = o.svid_values,
        ),
        (
            |f| f.additional_attributes = true,
            |e, o| {
                e.disable_x509_svid_prefetch = o.disable_x509_svid_prefetch;
                e.jwt_svid_include_jti = o.jwt_svid_include_jti;
            },
        ),
    ];
    let mut all = EntryFields::default();
    for (choose, set) in fields {
        let (mut world, before) = world();
        let mut chosen = EntryFields::default();
        choose(&mut chosen);
        choose(&mut all);
        let mut expected = Entry {
            revision_number: 1,
            ..before.clone()
        };
        set(&mut expected, other());
        let changes = world.update(vec![update("1", chosen, other())]);
        assert_eq!(changes[0].entry, Some(expected.clone()), "{chosen:?}");
        assert_ne!(
            expected,
            Entry {
                revision_number: 1,
                ..before
            }
        );
    }
    assert_eq!(all, EntryFields::ALL, "a field is in no case");
}

#[test]
fn update_without_change_increases_the_revision() {
    let (mut world, before) = world();
    for revision_number in 1..4 {
        let result = world
            .update(vec![update("1", EntryFields::default(), other())])
            .remove(0);
        let expected = Entry {
            revision_number,
            ..before.clone()
        };
        assert_eq!(result.entry, Some(expected));
    }
    let without_values = EntryUpdate {
        id: "1".into(),
        values: None,
        fields: Some(EntryFields::ALL),
    };
    assert_eq!(
        world.update(vec![without_values])[0].entry,
        Some(Entry {
            revision_number: 4,
            ..before
        })
    );
}

#[test]
fn update_batch_entries_fail_separately() {
    let (mut world, _) = world();
    let hint = EntryFields {
        hint: true,
        ..EntryFields::default()
    };
    let empty = EntryFields {
        selectors: true,
        ..EntryFields::default()
    };
    let results = world.update(vec![
        update("none", hint, other()),
        update("1", hint, other()),
        update("", hint, other()),
        update("1", empty, Entry::default()),
        update("1", hint, Entry::default()),
    ]);
    let refusals: Vec<_> = results.iter().map(EntryResult::refusal).collect();
    use Refusal::{Malformed, None, NotFound};
    assert_eq!(refusals, [NotFound, None, NotFound, Malformed, None]);
    assert!(
        results
            .iter()
            .all(|r| r.entry.is_some() == (r.refusal() == None))
    );
    let entry = world.entry("1").unwrap();
    assert_eq!((entry.hint.as_str(), entry.revision_number), ("", 2));
    assert_eq!(entry.selectors.len(), 2);
}

#[test]
fn update_moves_the_indexes() {
    let (mut world, _) = world();
    world.update(vec![update(
        "1",
        EntryFields {
            store_svid: false,
            ..EntryFields::ALL
        },
        other(),
    )]);
    let parents = |world: &World, path: &str| {
        let found = world.ask(|t| t.entries_of_parent(path, 10));
        found
            .into_iter()
            .map(|e| e.id.to_string())
            .collect::<Vec<_>>()
    };
    assert_eq!(parents(&world, "/p"), [""; 0]);
    assert_eq!(parents(&world, "/q"), ["1"]);
    assert_eq!(world.of(Table::EntryFederation), 1);
    let alone = EntryFields {
        federates_with: true,
        ..EntryFields::default()
    };
    world.update(vec![update("1", alone, Entry::default())]);
    assert_eq!(world.of(Table::EntryFederation), 0);
    world.update(vec![update("1", alone, other())]);
    assert_eq!(world.of(Table::EntryFederation), 1);
    // The old SPIFFE ID is free, and the new one is used.
    let again = world.create(vec![
        entry("2", "/p", "/w", &["a", "b"]),
        entry("3", "/q", "/other", &["x"]),
    ]);
    assert_eq!(again[0].refusal(), Refusal::None);
    assert_eq!(again[1].refusal(), Refusal::AlreadyExists);
    assert_eq!(again[1].entry.as_ref().unwrap().id, "1");
    // No index row is left.
    world.time_ms += 1_000;
    world.delete(&["1", "2"]);
    for table in [
        Table::Entries,
        Table::EntrySequence,
        Table::EntrySimilar,
        Table::EntryParent,
        Table::EntryFederation,
    ] {
        assert_eq!(world.of(table), 0, "{table:?}");
    }
}

#[test]
fn update_to_similar_entry_is_accepted() {
    let (mut world, _) = world();
    world.create(vec![entry("2", "/p", "/v", &["a", "b"])]);
    let rename = EntryFields {
        spiffe_path: true,
        ..EntryFields::default()
    };
    let values = entry("", "", "/w", &[]);
    let result = world.update(vec![update("2", rename, values)]).remove(0);
    assert_eq!(result.refusal(), Refusal::None);
    assert_eq!(world.of(Table::EntrySimilar), 2);
    let again = world.create(vec![entry("3", "/p", "/w", &["b", "a"])]);
    assert_eq!(again[0].refusal(), Refusal::AlreadyExists);
}

#[test]
fn update_store_svid_with_mixed_selectors_is_refused() {
    let mixed = || {
        let other_type = Selector {
            kind: "k8s".into(),
            value: "ns:a".into(),
        };
        vec![selector("a"), other_type]
    };
    let store = EntryFields {
        store_svid: true,
        ..EntryFields::default()
    };
    let selectors = EntryFields {
        selectors: true,
        ..EntryFields::default()
    };
    let stored = Entry {
        store_svid: true,
        ..entry("", "", "", &["a"])
    };
    let plain_mixed = Entry {
        selectors: mixed().into(),
        ..Entry::default()
    };

    let (mut world, _) = world();
    world.update(vec![update("1", store, stored.clone())]);
    let before = world.entry("1").unwrap();
    let result = world
        .update(vec![update("1", selectors, plain_mixed.clone())])
        .remove(0);
    assert_eq!(
        (result.refusal(), result.entry),
        (Refusal::EntryMixedSelectors, None)
    );
    assert_eq!(world.entry("1"), Some(before), "a refusal changes nothing");

    world.create(vec![Entry {
        selectors: mixed().into(),
        ..entry("2", "/p", "/v", &[])
    }]);
    let result = world.update(vec![update("2", store, stored)]).remove(0);
    assert_eq!(result.refusal(), Refusal::EntryMixedSelectors);
    // Changing both at once is accepted if they fit.
    let both = EntryFields {
        store_svid: true,
        selectors: true,
        ..EntryFields::default()
    };
    let fits = Entry {
        store_svid: true,
        ..entry("", "", "", &["a", "b"])
    };
    assert_eq!(
        world.update(vec![update("2", both, fits)])[0].refusal(),
        Refusal::None
    );
}

#[test]
fn update_to_too_large_entry_is_refused() {
    let (mut world, _) = world();
    let large = |bytes: usize| vec!["x".repeat(bytes)];
    let dns = EntryFields {
        dns_names: true,
        ..EntryFields::default()
    };
    let federates = EntryFields {
        federates_with: true,
        ..EntryFields::default()
    };
    let values = Entry {
        dns_names: large(Entry::BYTES_MAX / 2).into(),
        federates_with: large(Entry::BYTES_MAX / 2).into(),
        ..Entry::default()
    };
    let results = world.update(vec![
        update("1", dns, values.clone()),
        update("1", federates, values),
    ]);
    assert_eq!(results[0].refusal(), Refusal::None);
    assert_eq!(results[1].refusal(), Refusal::EntryTooLarge);
    assert_eq!(world.entry("1").unwrap().revision_number, 1);
}

#[test]
fn update_with_unknown_bundle_is_refused() {
    let (mut world, before) = world();
    let federates = EntryFields {
        federates_with: true,
        ..EntryFields::default()
    };
    let values = Entry {
        federates_with: vec!["other.org".into(), "unknown.org".into()].into(),
        ..Entry::default()
    };
    let results = world.update(vec![
        update("1", federates, values.clone()),
        update("none", federates, values.clone()),
        // Fields that are not selected are not checked.
        update("1", EntryFields::default(), values),
    ]);
    assert_eq!(results[0].refusal(), Refusal::NoFederatedBundle);
    assert_eq!(results[0].unknown_bundle, "unknown.org");
    assert_eq!(results[1].refusal(), Refusal::NotFound);
    let expected = Entry {
        revision_number: 1,
        ..before
    };
    assert_eq!(results[2].entry, Some(expected));
}
