//! Commands that list only the upstream's keys that change.

use chancery_raft_store::Directory;
use proptest::prelude::*;
use prost::Message as _;

use super::*;

/// The command with only the changes of a whole bundle.
fn changes(world: &World, whole: &Command) -> SyncUpstream {
    let Command::SyncUpstream(whole) = whole else {
        panic!("{whole:?}")
    };
    let mut directory = Directory::default();
    for (key, value) in &world.rows {
        directory.absorb_row(key, Some(value)).unwrap();
    }
    directory.upstream_changes(whole)
}

#[test]
fn upstream_changes_of_one_key_among_1800_are_small() {
    let mut world = World::new();
    let keys = |numbers: std::ops::Range<u32>| -> Vec<_> {
        let keys = numbers.map(|number| key(&format!("{number:032}")));
        keys.chain([root("r")]).collect()
    };
    world.ok(sync(1, &keys(0..1_800)));
    let command = changes(&world, &sync(2, &keys(1..1_801)));
    assert!(command.encoded_len() < 300, "{command:?}");
    world.ok(Command::SyncUpstream(command));
    let ids = bundle(&world);
    assert_eq!(ids.len(), 1_801);
    assert_eq!(
        [&ids[0], &ids[1_800]],
        [&format!("{:032}", 1), &format!("{:032}", 1_800)]
    );
}

#[test]
fn sync_upstream_changes_for_another_bundle_are_refused() {
    let mut world = World::new();
    world.ok(sync(1, &[root("r"), key("k")]));
    let late = changes(&world, &sync(3, &[root("r"), key("k")]));
    world.ok(sync(2, &[root("r")]));
    let late = Command::SyncUpstream(late);
    assert_eq!(world.refused(late), Refusal::Conflict);
}

/// Few ids, so that reported keys meet published, appended and own ones.
fn any_key() -> impl Strategy<Value = BundleAuthority> {
    let ids = prop::sample::select(&["a", "b", "c", "jwt-1", "jwt-2"][..]);
    let rarely = || prop::bool::weighted(0.2);
    (ids, rarely(), rarely(), rarely()).prop_map(|(id, tainted, is_later, is_other)| {
        BundleAuthority {
            tainted,
            expires_at: NOW + 500 + i64::from(is_later),
            der: if is_other { vec![0] } else { id.into() },
            ..key(id)
        }
    })
}

fn any_command() -> impl Strategy<Value = Command> {
    let bundle = (0u64..3, prop::collection::vec(any_key(), 0..5));
    let append = |(key, is_published): (BundleAuthority, bool)| {
        let authorities = vec![BundleAuthority {
            upstream: false,
            publisher: if is_published { "/d" } else { "" }.into(),
            ..key
        }];
        Command::AppendBundle(AppendBundle { authorities })
    };
    prop_oneof![
        4 => bundle.prop_map(|(sequence, keys)| sync(sequence, &[keys, vec![root("r")]].concat())),
        1 => (any_key(), any::<bool>()).prop_map(append),
        1 => any_key().prop_map(|key| Command::TaintAuthority(name(AuthorityKind::Jwt, &key.id))),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 500, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn upstream_changes_have_the_effect_of_the_whole_bundle(
        commands in prop::collection::vec(any_command(), 1..12),
    ) {
        let [mut by_whole, mut by_changes] = [(); 2].map(|()| {
            let mut world = World::new();
            activate(&mut world, AuthorityKind::Jwt, 1, "");
            activate(&mut world, AuthorityKind::Jwt, 2, "");
            world
        });
        for command in commands {
            let reduced = match command {
                Command::SyncUpstream(_) => Command::SyncUpstream(changes(&by_changes, &command)),
                _ => command.clone(),
            };
            prop_assert_eq!(by_whole.run(command), by_changes.run(reduced));
            prop_assert_eq!(&by_whole.rows, &by_changes.rows);
        }
    }
}
