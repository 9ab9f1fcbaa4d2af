//! Changes to a copy that need no node's key.

use std::fs;

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;
use crate::read::{Cursor, Merge};

#[derive(Clone, Debug)]
enum Forgery {
    /// A segment in a node's name. If it has a signature, that is from the forger's own key.
    Segment {
        home: usize,
        cluster: &'static str,
        node: u64,
        second: i64,
        log_index: u64,
        is_signed: bool,
    },
    Remove {
        home: usize,
        segment: usize,
        files: &'static [&'static str],
    },
    RemoveNode(usize),
}

fn forgery() -> impl Strategy<Value = Forgery> {
    let clusters = prop::sample::select(vec!["c1", "c1", "c2"]);
    let files: Vec<&[&str]> = vec![&[""], &["finished"], &["finished", "checkpoint"], &["tile"]];
    prop_oneof![
        4 => (0..3usize, clusters, 1..4u64, 0..40i64, 1..9u64, any::<bool>()).prop_map(
            |(home, cluster, node, second, log_index, is_signed)| Forgery::Segment { home, cluster, node, second, log_index, is_signed }
        ),
        1 => (0..2usize, 0..2usize, prop::sample::select(files))
            .prop_map(|(home, segment, files)| Forgery::Remove { home, segment, files }),
        1 => (0..2usize).prop_map(Forgery::RemoveNode),
    ]
}

fn change(log_index: u64, previous_index: u64, actor: &str) -> Events {
    let mut events = Events::default();
    events
        .add("state_changed")
        .field("actor", actor)
        .field("log_index", log_index)
        .field("item", 0)
        .field("items", 1)
        .field("previous_index", previous_index);
    events
}

/// Copies of two nodes, an empty folder, and the nodes' last checkpoints.
fn copy() -> ([Home; 3], String) {
    let (homes, mut kept) = ([(); 3].map(|()| Home::new()), String::new());
    for (home, node) in homes.iter().zip(1..=2) {
        home.signed(node, LogName::Admin, 10, &change(2, 0, "real"));
        kept += &home.signed(node, LogName::Admin, 20, &change(4, 2, "real"));
    }
    (homes, kept)
}

impl Forgery {
    /// An earlier forgery may have removed the files.
    fn commit(&self, homes: &[Home]) -> Option<()> {
        match *self {
            Self::Segment {
                home,
                cluster,
                node,
                second,
                log_index,
                is_signed,
            } => {
                let writer = Writer {
                    cluster: cluster.to_owned(),
                    node,
                };
                let public = SigningKey::derive(writer.clone(), b"secret")
                    .public()
                    .to_string();
                let own = Arc::new(SigningKey::derive(writer, b"forger"));
                let log = Log::new(homes[home].path(), LogName::Admin, own, FOR_EVER);
                log.append(at(second), &change(log_index, 0, "forged"))
                    .ok()?;
                match is_signed {
                    true => log.finish_segment().ok(),
                    false => fs::write(homes[home].segments().pop()?.key_path(), public).ok(),
                }
            }
            Self::Remove {
                home,
                segment,
                files,
            } => files.iter().try_for_each(|file| {
                let path = homes[home].segments().get(segment)?.0.join(file);
                fs::remove_file(&path)
                    .or_else(|_| fs::remove_dir_all(&path))
                    .ok()
            }),
            Self::RemoveNode(home) => fs::remove_dir_all(homes[home].path().join("admin")).ok(),
        }
    }
}

/// What a search shows of the real cluster without the mark of unsigned events.
fn shown(homes: &[Home]) -> Vec<String> {
    let mut merge = Merge::of_copies(Cursor::default());
    for (home, node) in homes.iter().zip(1..) {
        let stream = merge.open(&Merge::stream_name(node, LogName::Admin), Start::Oldest);
        merge.supply(
            stream,
            page(
                home.path(),
                LogName::Admin,
                Start::Oldest,
                &Filter::default(),
            )
            .unwrap(),
        );
    }
    std::iter::from_fn(|| merge.pop())
        .map(|record| record.line())
        .filter(|line| line.contains("\"c1\"") && !line.contains("\"unsigned\":true"))
        .collect()
}

#[test]
fn verify_segment_of_another_cluster_excuses_no_missing_node() {
    for (home, cluster, is_signed) in [(0, "c2", false), (0, "c2", true), (2, "c1", false)] {
        let (homes, kept) = copy();
        Forgery::RemoveNode(1).commit(&homes).unwrap();
        Forgery::Segment {
            home,
            cluster,
            node: 2,
            second: 30,
            log_index: 9,
            is_signed,
        }
        .commit(&homes)
        .unwrap();
        assert_eq!(
            report(&homes.each_ref(), &kept).problems[0].place,
            "node 2 of cluster c1"
        );
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 128, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn verify_any_forgery_fails_or_leaves_the_signed_events(forgeries in prop::collection::vec(forgery(), 1..4)) {
        let (homes, kept) = copy();
        let before = shown(&homes);
        for forgery in &forgeries {
            forgery.commit(&homes);
        }
        if report(&homes.each_ref(), &kept).problems.is_empty() {
            prop_assert_eq!(shown(&homes), before);
        }
    }
}
