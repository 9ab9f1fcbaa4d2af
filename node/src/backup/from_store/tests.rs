//! The choice of a backup after node 3 was locked as stolen.

use chancery_backup::archive::Files;
use chancery_backup::store::Name;
use chancery_backup::writer_proof;
use chancery_raft_store::model::Member;
use chancery_transport::PeerKey;

use super::*;

/// The detail in its name is the node whose peer key has signed it.
fn object(kind: &str, log_index: u64, named_node: u64, signer: u64, stored_ms: i64) -> Object {
    let path = format!("c/{kind}-{log_index}-node{named_node}-k-{signer}-r.age");
    Object {
        name: Name::of_path(&path).unwrap(),
        stored_ms,
        address: format!("s3://bucket/{path}").parse().unwrap(),
        bytes: 0,
    }
}

/// A store with a backup from before the lock, the lock, and the `later` objects.
fn search(
    later: &[Object],
) -> Search<impl AsyncFn(&Object) -> anyhow::Result<anyhow::Result<Backup>> + use<>> {
    let key = RecoveryKey::generate();
    let peers = BTreeMap::from_iter((1..=3).map(|node| (node, PeerKey::generate().unwrap())));
    let text = include_str!("../../../../raft-store/tests/samples/backup.hex");
    let state = hex::decode(String::from_iter(text.split_whitespace())).unwrap();
    let open = async move |object: &Object| {
        let mut files = Files::from([
            (
                "manifest.json".to_owned(),
                br#"{"format":1}"#.to_vec().into(),
            ),
            ("chancery.toml".to_owned(), Vec::new().into()),
        ]);
        writer_proof::add(
            &mut files,
            &peers[&object.name.detail.parse::<u64>()?].to_pkcs8(),
        )?;
        let mut bytes = Vec::new();
        archive::write(
            &mut bytes,
            &key.writer_key("c", 1),
            &files,
            &state[..],
            state.len() as u64,
        )?;
        let mut backup = Backup::decrypt("", &bytes[..], &key)?;
        backup.survey.header.cluster_id = "c".into();
        backup.survey.applied.index = object.name.log_index;
        backup.facts.members = Vec::from_iter(peers.iter().map(|(node_id, key)| Member {
            node_id: *node_id,
            spki_sha256: key.spki_sha256().to_vec(),
            ..Member::default()
        }));
        Ok(Ok(backup))
    };
    let earlier = [
        object("locked", 15, 3, 1, 200),
        object("backup", 10, 3, 3, 100),
    ];
    Search {
        open,
        objects: [later, &earlier].concat(),
        tried: BTreeSet::new(),
        warnings: Vec::new(),
    }
}

#[tokio::test]
async fn newest_skips_what_the_locked_server_signed_under_any_name() {
    let stolen = [
        object("backup", 40, 3, 3, 500),
        object("backup", 30, 1, 3, 400),
    ];
    let honest = [object("backup", 20, 2, 2, 300)];
    for (later, wanted) in [(stolen.to_vec(), 10), ([&stolen[..], &honest].concat(), 20)] {
        let mut search = search(&later);
        let found = search.newest().await.unwrap().unwrap();
        assert_eq!(found.survey.applied.index, wanted);
        assert!(
            search.warnings[0].contains("a server was stolen"),
            "{:?}",
            search.warnings
        );
    }
}

#[tokio::test]
async fn named_backup_of_the_locked_server_counts_only_from_before_the_lock() {
    let later = [object("backup", 40, 3, 3, 500)];
    let refused = search(&later).named(&later[0].address).await.err().unwrap();
    assert!(
        refused
            .to_string()
            .contains("after it was locked as stolen"),
        "{refused}"
    );
    let earlier = object("backup", 10, 3, 3, 100).address;
    assert!(search(&later).named(&earlier).await.unwrap().is_some());
}

#[test]
fn has_log_since_needs_more_than_the_backup() {
    let (backup, log) = (object("backup", 10, 1, 1, 2), object("log", 9, 1, 1, 1));
    assert!(has_log_since([&log, &backup].into_iter(), 10));
    assert!(!has_log_since([&backup].into_iter(), 10));
    assert!(!has_log_since([&log].into_iter(), 10));
}
