//! Replays of real files.

use chancery_raft_store::apply::Object;
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;

use chancery_audit_log::write::{Log, Retention};
use chancery_audit_log::{Events, LogName, SigningKey, Writer};
use chancery_raft_store::model::AuditCheckpoint;
use proptest::prelude::*;
use tempfile::TempDir;

use super::*;

const LOCK: &str = "after";
const LIFT: &str = "before";
const SECRET: &[u8] = b"in the backup";

fn key(node: u64, secret: &[u8]) -> SigningKey {
    SigningKey::derive(
        Writer {
            cluster: "c".into(),
            node,
        },
        secret,
    )
}

/// A restored cluster continues at such a log index.
const RESTORED: i64 = 1 << 50;

/// Log entry N is from second N, also after a restore.
fn at(log_index: i64) -> Timestamp {
    Timestamp::from_seconds(1_800_000_000 + log_index % RESTORED)
}

struct Node {
    folder: TempDir,
    log: Log,
}

impl Node {
    fn new(node: u64, secret: &[u8]) -> Self {
        Self::start(tempfile::tempdir().unwrap(), node, secret)
    }

    fn start(folder: TempDir, node: u64, secret: &[u8]) -> Self {
        Self::with_key(folder, key(node, secret))
    }

    /// Node 2 of a cluster that was restored from another, and its key.
    fn restored(cluster: &str, from: &str, is_drill: bool) -> (Self, PublicKey) {
        let key = SigningKey::derive(
            Writer {
                cluster: cluster.into(),
                node: 2,
            },
            b"on this machine",
        );
        let public = key.public().clone();
        let node = Self::with_key(tempfile::tempdir().unwrap(), key);
        let mut events = Events::default();
        events
            .add("cluster_epoch")
            .field("from_cluster", from)
            .field("drill", is_drill);
        node.log.append(at(20), &events).unwrap();
        (node, public)
    }

    fn with_key(folder: TempDir, key: SigningKey) -> Self {
        let retention = Retention {
            bytes: 1 << 30,
            age: Duration::MAX,
        };
        let log = Log::new(folder.path(), LogName::Admin, Arc::new(key), retention);
        Self { folder, log }
    }

    fn change(self, log_index: i64, object: &str, side: &'static str, name: &str) -> Self {
        let mut events = Events::default();
        events
            .add("state_changed")
            .field("object", object)
            .field("name", name)
            .field("log_index", log_index)
            .field("previous_index", log_index - 1)
            .field(side, json!({"kind": "person", "owner": "platform"}));
        self.log.append(at(log_index), &events).unwrap();
        self
    }

    /// Adds a signed event by `alice`.
    fn values(self, log_index: i64, object: &str, name: &str, before: Value, after: Value) -> Self {
        let mut events = Events::default();
        events
            .add("state_changed")
            .field("object", object)
            .field("name", name)
            .field("actor", "alice")
            .field("log_index", log_index)
            .field("previous_index", log_index - 1)
            .field("committed_at", at(log_index).to_string())
            .field("before", before)
            .field("after", after);
        self.log.append(at(log_index), &events).unwrap();
        self.log.finish_segment().unwrap();
        self
    }

    /// Adds an event about a lock, and ends the segment.
    fn signed(self, log_index: i64, side: &'static str, name: &str) -> Self {
        let node = self.change(log_index, "lock", side, name);
        node.log.finish_segment().unwrap();
        node
    }

    fn segment(&self, number: usize) -> PathBuf {
        let items = self.folder.path().join("admin").read_dir().unwrap();
        let paths = BTreeSet::from_iter(items.map(|item| item.unwrap().path()));
        paths.into_iter().nth(number).unwrap()
    }
}

/// For a backup at log index 10, which has the keys of nodes 1 and 2.
fn read(nodes: &[&Node]) -> LaterChanges {
    read_undoing(nodes, &Mistake::default())
}

fn read_undoing(nodes: &[&Node], mistake: &Mistake) -> LaterChanges {
    read_with(nodes, Vec::new(), mistake)
}

fn read_with(nodes: &[&Node], derived: Vec<PublicKey>, mistake: &Mistake) -> LaterChanges {
    let members = [1, 2].map(|node| Member {
        audit_checkpoints: vec![AuditCheckpoint {
            note: String::new(),
            key: key(node, SECRET).public().to_string(),
        }],
        ..Member::default()
    });
    let cluster = Cluster {
        id: "c".into(),
        trust_domain: "example.org".into(),
        ..Cluster::default()
    };
    let baseline = Baseline {
        cluster: &cluster,
        members: &members,
        bundle_authorities: &[],
        applied: 10,
        last: 10,
        at_ms: at(10).micros() / 1_000,
    };
    LaterChanges::read(
        baseline,
        derived,
        &Vec::from_iter(nodes.iter().map(|node| node.folder.path().to_owned())),
        mistake,
    )
}

fn applied(nodes: &[&Node]) -> Vec<String> {
    names(&read(nodes))
}

fn names(later: &LaterChanges) -> Vec<String> {
    Vec::from_iter(later.withdrawals().map(|withdrawal| match withdrawal {
        Withdrawal::Lock(lock) => format!("lock {}", lock.target),
        Withdrawal::Unlock(lock) => format!("lift {}", lock.target),
        Withdrawal::Delete(Object::Entry(id)) => format!("delete {id}"),
        Withdrawal::Narrow(bound) => format!("narrow {:?}", bound.object()).replace('"', ""),
        Withdrawal::RegisterLastingKey { path, .. } => format!("key of {path}"),
        Withdrawal::RemoveServer(path) => format!("remove {path}"),
        Withdrawal::NoteCluster { cluster_id, .. } => format!("cluster {cluster_id}"),
        Withdrawal::RecreateDepartment(department) => format!(
            "create {} with {} entries",
            department.prefix, department.limits.max_entries
        ),
        Withdrawal::Delete(Object::Department(name)) => format!("delete {name}"),
        other => panic!("{other:?}"),
    }))
}

fn entry(path: &str) -> Value {
    json!({"spiffe_id": format!("spiffe://example.org/{path}"), "parent_id": "spiffe://example.org/host", "selectors": ["unix:uid:1"]})
}

#[test]
fn read_entry_that_was_created_again_stays_only_if_no_log_contradicts_that() {
    let deleted =
        |node| Node::new(node, SECRET).values(11, "entry", "a", entry("web"), Value::Null);
    let same_id = deleted(1).values(12, "entry", "a", Value::Null, entry("web"));
    assert_eq!(applied(&[&same_id]), ["narrow Entry(a)"]);
    let other_id = deleted(1).values(12, "entry", "b", Value::Null, entry("web"));
    assert_eq!(
        applied(&[&other_id]),
        ["narrow Entry(a)", "narrow Entry(b)"]
    );
    let other_workload = deleted(1).values(12, "entry", "b", Value::Null, entry("db"));
    assert_eq!(applied(&[&other_workload])[0], "delete a");
    let honest = deleted(2).signed(12, LOCK, "x");
    for forged in [same_id, other_id] {
        assert_eq!(applied(&[&forged, &honest])[0], "delete a");
    }
}

#[test]
fn read_new_department_is_created_again_only_if_it_still_has_a_cluster() {
    let shop = |max: u32| json!({"prefix": "spiffe://example.org/shop", "max_entries": max});
    let servers = "spiffe://example.org/chancery/departments/shop";
    let cluster = || json!({"cluster_id": "c2"});
    let created =
        |node| Node::new(node, SECRET).values(11, "department", "shop", Value::Null, shop(5));
    let attached = || {
        created(1)
            .values(12, "downstream_cluster", servers, Value::Null, cluster())
            .values(13, "department", "shop", shop(5), shop(7))
    };
    let narrowed = "narrow Department(shop)";
    assert_eq!(applied(&[&created(1)]), [narrowed]);
    assert_eq!(
        applied(&[&attached()]),
        ["create /shop with 7 entries", "cluster c2", narrowed]
    );
    let gone = attached().values(14, "downstream_cluster", servers, cluster(), Value::Null);
    assert_eq!(applied(&[&gone]), [narrowed]);
    let deleted = attached().values(14, "department", "shop", shop(7), Value::Null);
    assert_eq!(
        applied(&[&deleted]),
        ["cluster c2", narrowed, "delete shop"]
    );
    let honest = Node::new(2, SECRET).signed(11, LOCK, "x");
    let contradicted = applied(&[&attached(), &honest]);
    assert!(contradicted.iter().all(|one| !one.starts_with("create")));
}

#[test]
fn read_removed_server_of_a_department_stays_removed_unless_it_counts_again() {
    let member = |removed: bool| json!({"member": {"removed": removed}});
    let id = "spiffe://example.org/server";
    let removed = || Node::new(1, SECRET).values(11, "agent", id, member(false), member(true));
    assert_eq!(applied(&[&removed()]), ["remove /server"]);
    let back = removed().values(12, "agent", id, member(true), member(false));
    assert_eq!(applied(&[&back]), [""; 0]);
}

#[test]
fn read_mistake_is_undone_only_if_period_and_actor_match() {
    let node = Node::new(1, SECRET)
        .values(11, "entry", "a", entry("a"), Value::Null)
        .values(12, "entry", "b", entry("b"), Value::Null)
        .values(13, "entry", "c", entry("c"), Value::Null);
    let left = |from: Option<i64>, until: Option<i64>, actor: Option<&str>| {
        let mistake = Mistake {
            from: from.map(at),
            until: until.map(at),
            actor: actor.map(str::to_owned),
        };
        names(&read_undoing(&[&node], &mistake)).join(", ")
    };
    assert_eq!(left(Some(12), Some(12), None), "delete a, delete c");
    assert_eq!(left(Some(12), None, Some("alice")), "delete a");
    assert_eq!(left(Some(12), None, Some("bob")), left(None, None, None));
}

#[test]
fn read_lasting_key_needs_the_trust_of_a_lift_and_never_stops_a_restore() {
    let registers = |node: Node, key: &str| {
        let (id, after) = ("spiffe://example.org/a", json!({"lasting_key": key}));
        node.values(11, "agent", id, json!({}), after)
    };
    let key = "ab".repeat(32);
    let real = registers(Node::new(1, SECRET), &key);
    assert_eq!(applied(&[&real]), ["key of /a"]);
    let other_log = Node::new(2, SECRET).signed(11, LOCK, "b");
    assert_eq!(applied(&[&real, &other_log]), ["lock b"]);
    assert!(applied(&[&registers(Node::new(1, SECRET), "ab")]).is_empty());
    let forged = read(&[&registers(Node::new(1, b"forged"), &key)]);
    assert!(names(&forged).is_empty());
    assert_eq!(forged.unverified_withdrawals().count(), 0);
}

#[test]
fn read_takes_nothing_from_a_node_that_the_others_show_as_stolen() {
    let locks = |node, stolen: u64| {
        let after = json!({"stolen": {"node_ids": [stolen]}});
        Node::new(node, SECRET).values(11, "rotation", "rotation", json!({}), after)
    };
    let honest = locks(1, 2).signed(12, LOCK, "a");
    let thief = Node::new(2, SECRET).values(13, "entry", "web", entry("web"), Value::Null);
    assert_eq!(applied(&[&honest, &thief]), ["lock a"]);
    // If each accuses the other, no lock may be lost.
    assert_eq!(applied(&[&honest, &locks(2, 1)]), ["lock a"]);
}

#[test]
fn read_log_continues_the_baseline_only_if_it_has_events_before_and_after_it() {
    let log = |first, last| {
        Node::new(1, SECRET)
            .signed(first, LOCK, "a")
            .signed(last, LOCK, "b")
    };
    let (stale, whole, late) = (log(8, 9), log(9, 11), log(11, 12));
    let writer = Writer {
        cluster: "other".into(),
        node: 1,
    };
    let key = SigningKey::derive(writer, SECRET);
    let other = Node::with_key(tempfile::tempdir().unwrap(), key);
    let other = other.signed(9, LOCK, "a").signed(11, LOCK, "b");
    let continuing = read(&[&stale, &late, &whole, &other]).continuing;
    let [(directory, end)] = &continuing[..] else {
        panic!("{continuing:?}")
    };
    assert_eq!(directory, whole.folder.path());
    assert!(*end >= at(11));
}

#[test]
fn read_missing_segment_is_a_gap_that_another_node_fills() {
    let one = Node::new(1, SECRET)
        .signed(9, LOCK, "old")
        .signed(12, LOCK, "a")
        .signed(13, LIFT, "a")
        .signed(14, LOCK, "b");
    let end = Period {
        from: at(14),
        to: None,
    };
    assert_eq!(read(&[&one]).gaps, [end]);
    std::fs::remove_dir_all(one.segment(2)).unwrap();
    assert_eq!(
        read(&[&one]).gaps,
        [
            Period {
                from: at(12),
                to: Some(at(14))
            },
            end
        ]
    );

    let two = Node::new(2, SECRET)
        .signed(13, LIFT, "a")
        .signed(14, LOCK, "b");
    assert_eq!(read(&[&one, &two]).gaps, [end]);
    assert_eq!(applied(&[&one, &two]), ["lock a", "lift a", "lock b"]);
}

#[test]
fn read_unknown_key_unsigned_end_or_changed_file_is_not_applied() {
    let unknown = Node::new(1, b"another key")
        .signed(11, LIFT, "a")
        .signed(12, LOCK, "b");
    let unsigned = Node::new(1, SECRET).change(10, "lock", LOCK, "a");
    unsigned.log.sign().unwrap();
    let unsigned = unsigned.change(11, "lock", LIFT, "a");
    let changed = Node::new(1, SECRET).signed(11, LIFT, "alice");
    let entries = changed.segment(0).join("tile/entries");
    for path in ["000", "000.p/2"].map(|name| entries.join(name)) {
        if let Ok(mut bytes) = std::fs::read(&path) {
            let start = bytes.windows(5).position(|name| name == b"alice").unwrap();
            bytes[start..start + 5].copy_from_slice(b"thief");
            std::fs::write(path, bytes).unwrap();
        }
    }
    for node in [unknown, unsigned, changed] {
        let later = read(&[&node]);
        assert_eq!(later.withdrawals().count(), 0);
        assert!(
            !later.changes.is_empty() && !later.problems.is_empty(),
            "{later:?}"
        );
        assert_eq!(
            later.gaps,
            [Period {
                from: at(10),
                to: None
            }]
        );
    }
}

#[test]
fn read_lift_that_another_log_lacks_or_from_a_removed_node_is_not_applied() {
    let honest = Node::new(1, SECRET)
        .signed(11, LOCK, "a")
        .change(13, "member", LIFT, "2")
        .signed(14, LOCK, "b");
    let stolen = Node::new(2, SECRET)
        .signed(12, LIFT, "a")
        .signed(15, LIFT, "b");
    assert_eq!(applied(&[&stolen, &honest]), ["lock a", "lock b"]);
}

#[test]
fn read_events_signed_after_a_crash_lock_but_do_not_lift() {
    let crashed = Node::new(1, SECRET)
        .change(11, "lock", LOCK, "a")
        .change(12, "lock", LIFT, "a");
    let restarted = Node::start(crashed.folder, 1, SECRET).signed(13, LOCK, "b");
    assert_eq!(applied(&[&restarted]), ["lock a", "lock b"]);
}

#[test]
fn read_applies_the_changes_of_earlier_restores_on_this_machine() {
    let original = Node::new(2, SECRET).signed(11, LOCK, "a");
    let (first, first_key) = Node::restored("first", "c", false);
    let first = first
        .signed(RESTORED + 21, LIFT, "a")
        .signed(RESTORED + 22, LOCK, "b");
    let (second, second_key) = Node::restored("second", "first", false);
    let second = second.signed(2 * RESTORED + 23, LOCK, "c");
    let (drill, drill_key) = Node::restored("drill", "c", true);
    let drill = drill
        .signed(3 * RESTORED + 24, LIFT, "b")
        .signed(3 * RESTORED + 25, LOCK, "d");
    let (other, other_key) = Node::restored("other", "unrelated", false);
    let other = other.signed(4 * RESTORED + 26, LIFT, "c");
    let nodes = [&original, &first, &second, &drill, &other];

    let keys = vec![first_key, second_key, drill_key, other_key];
    let later = read_with(&nodes, keys, &Mistake::default());
    assert_eq!(names(&later), ["lock a", "lift a", "lock b", "lock c"]);
    assert_eq!(later.unverified_withdrawals().count(), 0);

    let elsewhere = read(&nodes);
    assert_eq!(names(&elsewhere), ["lock a"]);
    let unverified = elsewhere
        .unverified_withdrawals()
        .map(|change| change.event().name);
    assert_eq!(Vec::from_iter(unverified), ["b", "c", "d"]);
}

#[test]
fn read_unknown_key_is_reported_only_for_withdrawals_that_no_other_log_has() {
    let known = Node::new(1, SECRET).signed(11, LOCK, "a");
    let newer = Node::new(3, SECRET)
        .signed(11, LOCK, "a")
        .signed(12, LIFT, "a")
        .values(13, "entry", "new", Value::Null, entry("web"));
    assert_eq!(read(&[&known, &newer]).unverified_withdrawals().count(), 0);
    assert_eq!(read(&[&newer]).unverified_withdrawals().count(), 1);
}

#[test]
fn read_damage_counts_as_unread_unless_it_is_older_than_the_backup() {
    // The backup has no key of node 3.
    for id in [1, 3] {
        let node = Node::new(id, SECRET)
            .signed(5, LOCK, "a")
            .signed(6, LOCK, "b")
            .signed(11, LOCK, "c");
        for (segment, unread) in [(0, 0), (2, 1)] {
            std::fs::remove_dir_all(node.segment(segment).join("tile/entries")).unwrap();
            let later = read(&[&node]);
            assert_eq!(later.unread.len(), unread, "{later:?}");
        }
    }
}

proptest! {
    #[test]
    fn read_as_change_any_values_give_no_lift_for_a_new_object(
        object in "lock|agent|department|authority|bundle_authority|entry|swarm|role_binding|federation|federated_bundle",
        name in "(spiffe://example.org)?.{0,8}",
        fields in prop::collection::btree_map(
            "kind|owner|until|closed|banned|selectors|origin|suspended|status",
            r#"true|false|null|-1|"(host|x509|platform|revoked)"|\["[a:é]{0,4}"\]"#,
            0..9,
        ),
    ) {
        let after = Vec::from_iter(fields.iter().map(|(field, value)| format!("\"{field}\":{value}"))).join(",");
        let event = format!(r#"{{"object":"{object}","name":{},"after":{{{after}}}}}"#, json!(name));
        prop_assert!(read_as_change(event.as_bytes()).is_none_or(|withdrawal| !withdrawal.is_lift()));
    }
}
