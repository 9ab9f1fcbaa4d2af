//! Downstream clusters: their records, and when their published keys leave the bundle.

use chancery_raft_store::command::{
    AppendBundle, AuthorityName, BeginRotation, DepartmentName, EnrolDepartment, NoteChild,
    PruneChildren, RecordDownstreamCa, RetireChild,
};
use chancery_raft_store::model::{
    Authority, AuthorityKind, AuthorityStatus, BundleAuthority, BundleBounds, Child, Department,
    DownstreamCa, Entry, PastEpoch, RetiredCluster, RotationReason, Succession,
};
use chancery_raft_store::view::Table;
use chancery_raft_store::{ChangeKind, Command, Directory, Refusal};
use prost::Message;

use super::{START_MS, World};
use crate::support::entry;

const NOW: i64 = START_MS / 1000;
const HOUR: i64 = 3600;
const CLUSTER: &str = "c-1";

fn authority(kind: AuthorityKind, id: &str) -> Authority {
    Authority {
        id: id.into(),
        kind: kind.into(),
        status: AuthorityStatus::Active.into(),
        ..Authority::default()
    }
}

fn put_authority(world: &mut World, authority: &Authority) {
    let mut key = vec![u8::try_from(authority.kind).unwrap()];
    key.extend_from_slice(authority.id.as_bytes());
    let row = Table::Authorities.key(&key);
    world.rows.insert(row, authority.encode_to_vec());
}

/// A cluster with active authorities, and entries that make `/nested` and `/other` downstream
/// servers.
fn world() -> World {
    let mut world = World::new();
    put_authority(&mut world, &authority(AuthorityKind::X509, "root"));
    put_authority(&mut world, &authority(AuthorityKind::Jwt, "own"));
    let downstream = |id: &str, path: &str| Entry {
        downstream: true,
        ..entry(id, "/p", path, &["a"])
    };
    world.create(vec![
        downstream("nested", "/nested"),
        downstream("other", "/other"),
        entry("plain", "/p", "/plain", &["a"]),
    ]);
    world
}

fn child(path: &str, cluster_id: &str) -> Child {
    Child {
        path: path.into(),
        cluster_id: cluster_id.into(),
        name: "payments".into(),
        version: "1".into(),
        entry_id: path[1..].into(),
        ..Child::default()
    }
}

fn note(child: Child, keys: &[&str]) -> Command {
    Command::NoteChild(NoteChild {
        child: Some(child),
        reports_jwt_keys: true,
        jwt_key_ids: keys.iter().map(|id| (*id).into()).collect(),
        ..NoteChild::default()
    })
}

fn needs(child: Child, cas: &[&str]) -> Command {
    Command::NoteChild(NoteChild {
        child: Some(child),
        x509_key_ids: cas.iter().map(|id| (*id).into()).collect(),
        ..NoteChild::default()
    })
}

fn publish(path: &str, cluster_id: &str, id: &str, expires_at: i64) -> Command {
    Command::AppendBundle(AppendBundle {
        authorities: vec![BundleAuthority {
            kind: AuthorityKind::Jwt.into(),
            id: id.into(),
            der: vec![1],
            expires_at,
            publisher: path.into(),
            cluster_id: cluster_id.into(),
            ..BundleAuthority::default()
        }],
    })
}

fn ca(path: &str, expires_at: i64) -> Command {
    Command::RecordDownstreamCa(RecordDownstreamCa {
        ca: Some(DownstreamCa {
            caller_path: path.into(),
            entry_id: path[1..].into(),
            authority_id: "root".into(),
            serial: "7".into(),
            subject_key_id: "0b".into(),
            issued_at: NOW - 1,
            expires_at,
            cluster_id: CLUSTER.into(),
            released: false,
        }),
    })
}

fn prune(unlisted: &[&str]) -> Command {
    let unlisted = unlisted.iter().map(|path| (*path).into()).collect();
    Command::PruneChildren(PruneChildren { unlisted })
}

fn retire(path: &str, cluster_id: &str) -> Command {
    Command::RetireChild(RetireChild {
        path: path.into(),
        cluster_id: cluster_id.into(),
    })
}

/// Ids of the keys that downstream clusters published.
fn keys(world: &World) -> Vec<String> {
    let all = world.ask(|t| t.bundle_authorities());
    all.into_iter().map(|key| key.id).collect()
}

fn children(world: &World) -> Vec<String> {
    let all = world.ask(|t| t.children());
    all.into_iter()
        .map(|child| format!("{} {}", child.path, child.cluster_id))
        .collect()
}

/// Lets time pass in small steps, because the cluster clock accepts no large ones.
fn pass(world: &mut World, seconds: i64) {
    world.time_ms += seconds * 1000;
    let clock_ms = world.time_ms;
    world.change_cluster(|cluster| cluster.clock_ms = clock_ms);
}

#[test]
fn note_child_records_report_and_time() {
    let mut world = world();
    world.ok(note(child("/nested", CLUSTER), &[]));
    pass(&mut world, 600);
    let renamed = Child {
        name: "pay".into(),
        ..child("/nested", CLUSTER)
    };
    world.ok(note(renamed.clone(), &[]));
    let mut directory = Directory::default();
    for (key, value) in &world.rows {
        directory.absorb_row(key, Some(value)).unwrap();
    }
    let known = Child {
        first_seen: NOW,
        last_seen: NOW + 600,
        ..renamed
    };
    assert_eq!(
        directory.child("/nested", CLUSTER).map(|c| &**c),
        Some(&known)
    );
    assert_eq!(directory.children().count(), 1);
}

#[test]
fn note_child_without_downstream_entry_is_refused() {
    let mut world = world();
    for entry_id in ["plain", "other", "nobody"] {
        let stranger = Child {
            entry_id: entry_id.into(),
            ..child("/nested", CLUSTER)
        };
        assert_eq!(world.refused(note(stranger, &[])), Refusal::NotFound);
    }
    assert_eq!(
        world.refused(note(child("/plain", "c"), &[])),
        Refusal::NotFound
    );
    world.delete(&["nested"]);
    assert_eq!(
        world.refused(note(child("/nested", "c"), &[])),
        Refusal::NotFound
    );
}

#[test]
fn note_child_releases_unneeded_cas() {
    let mut world = world();
    world.ok(ca("/nested", NOW + 7200));
    let released = |world: &World| {
        let cas = world.ask(|t| t.downstream_cas(9));
        cas.iter().map(|ca| ca.released).collect::<Vec<_>>()
    };
    let (own, other) = (child("/nested", CLUSTER), child("/nested", "other"));
    world.ok(needs(own.clone(), &["0c"]));
    assert_eq!(released(&world), [false], "it may not know of it yet");
    pass(&mut world, 60);
    world.ok(needs(other, &["0c"]));
    world.ok(note(own.clone(), &[]));
    world.ok(needs(own.clone(), &["0b", "0c"]));
    assert_eq!(released(&world), [false]);
    world.ok(needs(own.clone(), &["0c"]));
    assert_eq!(released(&world), [true]);
    world.ok(needs(own, &["0b"]));
    assert_eq!(released(&world), [false], "it spoke too early");
}

#[test]
fn note_child_releases_new_ca_only_if_its_cluster_retired_it() {
    let mut world = world();
    world.ok(ca("/nested", NOW + 7200));
    let mut is_released = |cluster_id, needed: &str, retired: &str| {
        world.ok(Command::NoteChild(NoteChild {
            child: Some(child("/nested", cluster_id)),
            x509_key_ids: vec![needed.into()],
            retired_x509_key_ids: vec![retired.into()],
            ..NoteChild::default()
        }));
        world.ask(|t| t.downstream_cas(9))[0].released
    };
    assert!(!is_released(CLUSTER, "0c", "0a"), "another certificate");
    assert!(!is_released("other", "0c", "0b"), "another cluster");
    assert!(!is_released(CLUSTER, "0b", "0b"), "it is needed too");
    assert!(is_released(CLUSTER, "0c", "0b"));
}

#[test]
fn note_child_beyond_limits_is_refused() {
    let mut world = world();
    let (fits, long) = ("x".repeat(64), "x".repeat(65));
    let with = |field: usize, text: &String| {
        let mut child = child("/nested", CLUSTER);
        let fields = [&mut child.cluster_id, &mut child.name, &mut child.version];
        fields[field].clone_from(text);
        note(child, &[])
    };
    for field in 0..3 {
        world.ok(with(field, &fits));
        assert_eq!(world.refused(with(field, &long)), Refusal::Malformed);
    }
    let ids = |count| vec!["k"; count];
    world.ok(note(child("/nested", CLUSTER), &ids(Child::KEYS_MAX)));
    for bad in [ids(Child::KEYS_MAX + 1), vec![""], vec![&"k".repeat(256)]] {
        let refused = world.refused(note(child("/nested", CLUSTER), &bad));
        assert_eq!(refused, Refusal::Malformed);
    }
}

#[test]
fn note_child_displaces_oldest_of_its_spiffe_id() {
    let mut world = world();
    world.ok(note(child("/other", "x"), &[]));
    for n in 0..=Child::OF_ONE_ID_MAX {
        pass(&mut world, 1);
        world.ok(note(child("/nested", &format!("{n:02}")), &[]));
    }
    let left = children(&world);
    assert_eq!(left.len(), Child::OF_ONE_ID_MAX + 1);
    assert!(!left.contains(&"/nested 00".into()), "the longest silent");
    assert!(left.contains(&"/other x".into()));
}

#[test]
fn note_child_removes_unused_jwt_keys() {
    let mut world = world();
    let end = NOW + HOUR;
    for (path, cluster, id) in [
        ("/nested", CLUSTER, "kept"),
        ("/nested", CLUSTER, "given-up"),
        ("/nested", "c-2", "another-cluster"),
        ("/nested", "", "server"),
        ("/other", CLUSTER, "another-id"),
    ] {
        world.ok(publish(path, cluster, id, end));
    }
    let before = world.cluster().bundle_sequence;
    pass(&mut world, 59);
    world.ok(note(child("/nested", CLUSTER), &["kept"]));
    assert_eq!(keys(&world).len(), 5, "published a moment ago");
    assert_eq!(world.cluster().bundle_sequence, before);
    pass(&mut world, 1);
    world.ok(Command::NoteChild(NoteChild {
        child: Some(child("/nested", CLUSTER)),
        ..NoteChild::default()
    }));
    assert_eq!(keys(&world).len(), 5, "it did not say which");
    let outcome = world.ok(note(child("/nested", CLUSTER), &["kept"]));
    assert_eq!(outcome.pruned.len(), 1);
    assert_eq!(outcome.pruned[0].id, "given-up");
    assert_eq!(
        keys(&world),
        ["another-cluster", "another-id", "kept", "server"]
    );
    assert_eq!(world.cluster().bundle_sequence, before + 1);
    assert!(world.changes.contains(&ChangeKind::BundleChanged));
}

#[test]
fn prune_children_removes_keys_ten_minutes_after_expiry() {
    let mut world = world();
    world.ok(ca("/nested", NOW + HOUR));
    world.ok(publish("/nested", CLUSTER, "ended", NOW + 60));
    world.ok(publish("/nested", CLUSTER, "longer", NOW + 61));
    world.ok(publish("/nested", CLUSTER, "endless", 0));
    pass(&mut world, 60 + 599);
    world.ok(prune(&[]));
    assert_eq!(keys(&world).len(), 3);
    pass(&mut world, 1);
    let outcome = world.ok(prune(&[]));
    assert_eq!(outcome.pruned.len(), 1);
    assert_eq!(keys(&world), ["endless", "longer"]);
}

#[test]
fn prune_children_removes_keys_without_valid_ca() {
    let mut world = world();
    world.ok(publish("/nested", CLUSTER, "k", NOW + 24 * HOUR));
    world.ok(publish("/nested", "other", "o", NOW + 24 * HOUR));
    world.ok(note(child("/nested", CLUSTER), &["k"]));
    world.ok(ca("/nested", NOW + HOUR));
    pass(&mut world, 60);
    world.ok(prune(&["/nested"]));
    assert_eq!(keys(&world), ["k"], "the same SPIFFE ID is not enough");
    world.delete(&["nested"]);
    world.ok(prune(&["/nested"]));
    assert_eq!(keys(&world), ["k"], "it can still sign certificates");
    assert_eq!(children(&world), ["/nested c-1"]);
    pass(&mut world, HOUR);
    let outcome = world.ok(prune(&["/nested"]));
    assert_eq!((outcome.pruned.len(), outcome.removed), (1, 1));
    assert!(keys(&world).is_empty());
    assert!(children(&world).is_empty());
}

#[test]
fn prune_children_after_a_restore_keeps_keys_while_their_cluster_reports() {
    let mut world = world();
    world.ok(publish("/nested", CLUSTER, "k", NOW + 24 * HOUR));
    world.ok(publish("/nested", "other", "o", NOW + 24 * HOUR));
    world.ok(note(child("/nested", CLUSTER), &["k"]));
    world.change_cluster(|cluster| cluster.past_epochs.push(PastEpoch::default()));
    pass(&mut world, 60);
    world.ok(prune(&[]));
    assert_eq!(keys(&world), ["k"]);
    pass(&mut world, HOUR);
    world.ok(prune(&[]));
    assert!(keys(&world).is_empty());
}

#[test]
fn prune_children_ignores_cas_of_revoked_authorities() {
    let mut world = world();
    world.ok(publish("/nested", CLUSTER, "k", NOW + 24 * HOUR));
    world.ok(ca("/nested", NOW + 24 * HOUR));
    world.delete(&["nested"]);
    pass(&mut world, 60);
    world.ok(prune(&["/nested"]));
    assert_eq!(keys(&world), ["k"]);
    let mut root = authority(AuthorityKind::X509, "root");
    root.set_status(AuthorityStatus::Revoked);
    put_authority(&mut world, &root);
    world.ok(prune(&["/nested"]));
    assert!(keys(&world).is_empty());
}

#[test]
fn prune_children_forgets_replaced_cluster() {
    let mut world = world();
    world.ok(note(child("/nested", "before"), &[]));
    world.ok(note(child("/nested", CLUSTER), &["k"]));
    world.ok(ca("/nested", NOW + 2 * Child::REMOVED_AFTER));
    pass(&mut world, Child::REMOVED_AFTER - 1);
    world.ok(note(child("/nested", "now"), &[]));
    world.ok(prune(&[]));
    assert_eq!(children(&world).len(), 3);
    pass(&mut world, 1);
    world.ok(prune(&[]));
    assert_eq!(children(&world), ["/nested c-1", "/nested now"]);
}

#[test]
fn prune_children_keeps_the_last_jwt_key() {
    let mut world = world();
    let mut own = authority(AuthorityKind::Jwt, "own");
    own.set_status(AuthorityStatus::Revoked);
    put_authority(&mut world, &own);
    for (id, end) in [("a", NOW + 2), ("b", NOW + 3), ("c", NOW + 1)] {
        world.ok(publish("/nested", CLUSTER, id, end));
    }
    pass(&mut world, HOUR);
    world.ok(prune(&[]));
    assert_eq!(keys(&world), ["b"], "the one that ended last");
    world.ok(note(child("/nested", CLUSTER), &[]));
    assert_eq!(keys(&world), ["b"]);
}

#[test]
fn retire_child_without_an_entry_leaves_no_record() {
    let mut world = world();
    world.ok(publish("/nested", CLUSTER, "k", NOW + HOUR));
    world.ok(publish("/nested", "c-2", "k2", NOW + HOUR));
    world.ok(note(child("/nested", CLUSTER), &["k"]));
    world.delete(&["nested"]);
    let outcome = world.ok(retire("/nested", CLUSTER));
    assert_eq!(outcome.pruned.len(), 1);
    assert_eq!(keys(&world), ["k2"]);
    assert!(children(&world).is_empty());
    assert_eq!(world.refused(retire("/nested", CLUSTER)), Refusal::NotFound);
    // A cluster that never reported itself is known by its keys.
    world.ok(retire("/nested", "c-2"));
    assert!(keys(&world).is_empty());
}

#[test]
fn retire_child_with_an_entry_refuses_only_that_cluster() {
    let mut world = world();
    world.ok(publish("/nested", CLUSTER, "k", NOW + HOUR));
    world.ok(publish("/nested", "c-2", "k2", NOW + HOUR));
    world.ok(note(child("/nested", CLUSTER), &["k"]));

    world.ok(retire("/nested", CLUSTER));

    assert_eq!(keys(&world), ["k2"]);
    assert_eq!(
        world.refused(note(child("/nested", CLUSTER), &[])),
        Refusal::ClusterRetired
    );
    assert_eq!(
        world.refused(publish("/nested", CLUSTER, "k3", NOW + HOUR)),
        Refusal::Breach
    );
    world.ok(publish("/nested", "c-2", "k4", NOW + HOUR));
}

#[test]
fn retire_child_with_a_ca_of_the_new_root_restarts_the_rotation_after_a_theft() {
    let is_new_root_compromised = |world: &World| {
        let root = world.ask(|t| t.authority(AuthorityKind::X509.into(), "new"));
        root.unwrap().compromised
    };
    let mut world = world();
    world.ok(note(child("/nested", CLUSTER), &[]));
    world.ok(note(child("/nested", "copy"), &[]));
    world.ok(ca("/nested", NOW + HOUR));
    world.ok(Command::BeginRotation(BeginRotation {
        reason: RotationReason::Compromised.into(),
        kinds: vec![AuthorityKind::X509.into()],
        ..BeginRotation::default()
    }));
    put_authority(&mut world, &authority(AuthorityKind::X509, "new"));
    world.ok(Command::RecordDownstreamCa(RecordDownstreamCa {
        ca: Some(DownstreamCa {
            caller_path: "/nested".into(),
            entry_id: "nested".into(),
            authority_id: "new".into(),
            serial: "8".into(),
            subject_key_id: "0c".into(),
            issued_at: NOW - 1,
            expires_at: NOW + HOUR,
            cluster_id: "copy".into(),
            released: false,
        }),
    }));

    world.ok(retire("/nested", CLUSTER));
    assert!(!is_new_root_compromised(&world));
    world.ok(retire("/nested", "copy"));
    assert!(is_new_root_compromised(&world));
}

#[test]
fn bundle_has_room_for_keys_of_500_departments() {
    let mut world = world();
    // DER of a 2048-bit RSA key, with an id like SPIRE's.
    let publish = |department: usize, key: usize| BundleAuthority {
        kind: AuthorityKind::Jwt.into(),
        id: format!("{department:031}{key}"),
        der: vec![1; 294],
        expires_at: NOW + HOUR,
        publisher: format!("/d/{department}"),
        cluster_id: CLUSTER.into(),
        ..BundleAuthority::default()
    };
    let authorities = (0..500)
        .flat_map(|department| (0..3).map(move |key| publish(department, key)))
        .collect();
    world.ok(Command::AppendBundle(AppendBundle { authorities }));
    assert_eq!(world.of(Table::BundleAuthorities), 1500);
}

#[test]
fn full_bundle_fits_a_stock_agents_message() {
    let bounds = BundleBounds::TOPMOST;
    // The encoding of a key and its other fields needs less than this.
    let encoded = bounds.bytes + bounds.count * 64;
    assert!(encoded < 2 << 20, "{encoded} bytes");
    assert!(bounds.published < bounds.count && bounds.published_bytes < bounds.bytes);
}

#[test]
fn published_key_and_downstream_ca_record_their_cluster() {
    let mut world = world();
    world.ok(publish("/nested", CLUSTER, "k", NOW + HOUR));
    world.ok(ca("/nested", NOW + HOUR));
    let keys = world.ask(|t| t.bundle_authorities_named(2, "k"));
    assert_eq!(
        (keys[0].cluster_id.as_str(), keys[0].recorded_at),
        (CLUSTER, NOW)
    );
    let directory = super::standing::directory(&world);
    assert_eq!(
        directory.downstream_cas().last().unwrap().cluster_id,
        CLUSTER
    );
}

#[test]
fn publish_revoked_key_is_refused_also_from_a_restored_cluster() {
    let mut world = world();
    let name = AuthorityName {
        kind: AuthorityKind::Jwt.into(),
        id: "stolen".into(),
    };
    world.ok(note(child("/nested", CLUSTER), &[]));
    world.ok(publish("/nested", CLUSTER, "stolen", NOW + HOUR));
    world.ok(Command::TaintAuthority(name.clone()));
    world.ok(Command::RevokeAuthority(name));
    for cluster_id in [CLUSTER, "a-restored-one"] {
        world.ok(note(child("/nested", cluster_id), &["stolen"]));
        let again = publish("/nested", cluster_id, "stolen", NOW + HOUR);
        assert_eq!(world.refused(again), Refusal::AlreadyTainted);
    }
    world.ok(publish("/nested", CLUSTER, "new", NOW + HOUR));
    assert_eq!(keys(&world), ["new"]);
}

#[test]
fn publish_key_revoked_before_the_first_report_is_refused() {
    let mut world = world();
    let name = AuthorityName {
        kind: AuthorityKind::Jwt.into(),
        id: "stolen".into(),
    };
    world.ok(publish("/nested", CLUSTER, "stolen", NOW + HOUR));
    world.ok(Command::TaintAuthority(name.clone()));
    world.ok(Command::RevokeAuthority(name));
    world.ok(note(child("/nested", CLUSTER), &["stolen"]));
    let again = publish("/nested", CLUSTER, "stolen", NOW + HOUR);
    assert_eq!(world.refused(again), Refusal::AlreadyTainted);
}

#[test]
fn publish_copy_of_own_key_is_refused() {
    let mut world = world();
    let own = Authority {
        public_key: vec![1],
        ..authority(AuthorityKind::Jwt, "own")
    };
    put_authority(&mut world, &own);
    let copy = publish("/nested", CLUSTER, "own", NOW + HOUR);
    assert_eq!(world.refused(copy), Refusal::AlreadyExists);
}

#[test]
fn delete_department_removes_only_its_keys() {
    let mut world = world();
    let shop = super::departments::department("shop", "/shop", "");
    world.ok(Command::CreateDepartment(shop.clone()));
    world.ok(publish(&shop.server_path(), CLUSTER, "a", NOW + HOUR));
    world.ok(publish("/other", CLUSTER, "b", NOW + HOUR));
    world.ok(Command::DeleteDepartment(DepartmentName {
        name: shop.name,
    }));
    assert_eq!(keys(&world).join(" "), "b");
}

/// Creates a department, with one enrolled server.
fn enrol(world: &mut World, name: &str) {
    let department = super::departments::department(name, &format!("/{name}"), "");
    world.ok(Command::CreateDepartment(department.clone()));
    let parent = format!("/spire/agent/join_token/{name}");
    world.ok(Command::EnrolDepartment(EnrolDepartment {
        name: name.into(),
        entries: vec![Entry {
            downstream: true,
            ..entry(name, &parent, &department.server_path(), &["a"])
        }],
        ttl: 60,
        ..EnrolDepartment::default()
    }));
}

fn delete(world: &mut World, name: &str) {
    world.ok(Command::DeleteDepartment(DepartmentName {
        name: name.into(),
    }));
}

/// The report of a department's cluster. Its own ID is the last one.
fn report(department: &str, ids: &[&str]) -> Command {
    let (own, past) = ids.split_last().unwrap();
    Command::NoteChild(NoteChild {
        child: Some(Child {
            entry_id: department.into(),
            ..child(&format!("{}{department}", Department::SERVERS), own)
        }),
        succession: Some(Succession {
            past_cluster_ids: past.iter().map(|id| (*id).into()).collect(),
            are_others_silent: true,
            have_both_reported: false,
        }),
        ..NoteChild::default()
    })
}

#[test]
fn delete_department_retires_its_clusters_and_their_backups_under_every_name() {
    let mut world = world();
    enrol(&mut world, "shop");
    world.ok(report("shop", &["first", "second"]));
    // As after a month without a report.
    world.rows.retain(|key, _| key[0] != Table::Children as u8);
    delete(&mut world, "shop");
    for name in ["shop", "store"] {
        pass(&mut world, 2);
        enrol(&mut world, name);
        for ids in [&["second"][..], &["first"], &["first", "restored"]] {
            assert_eq!(world.refused(report(name, ids)), Refusal::ClusterRetired);
        }
        let path = format!("{}{name}", Department::SERVERS);
        assert_eq!(
            world.refused(publish(&path, "second", "k", NOW + HOUR)),
            Refusal::Breach
        );
        world.ok(report(name, &[name]));
    }
}

#[test]
fn delete_department_does_not_retire_the_cluster_of_another() {
    let mut world = world();
    enrol(&mut world, "shop");
    enrol(&mut world, "lab");
    world.ok(report("lab", &["of-lab"]));
    world.ok(report("shop", &["of-lab", "of-shop"]));
    delete(&mut world, "shop");
    world.ok(report("lab", &["of-lab"]));
    world.ok(report("lab", &["of-lab", "restored"]));
}

#[test]
fn retire_child_of_a_department_spares_its_successor() {
    let mut world = world();
    enrol(&mut world, "shop");
    enrol(&mut world, "lab");
    world.ok(report("shop", &["old"]));
    world.ok(retire(&format!("{}shop", Department::SERVERS), "old"));
    assert_eq!(
        world.refused(report("lab", &["old"])),
        Refusal::ClusterRetired
    );
    world.ok(report("shop", &["old", "restored"]));
}

#[test]
fn retired_clusters_beyond_the_limit_displace_the_oldest() {
    let mut world = world();
    for number in 0..RetiredCluster::COUNT_MAX {
        let retired = RetiredCluster {
            cluster_id: number.to_string(),
            retired_at: NOW + i64::from(number != 7),
            ..RetiredCluster::default()
        };
        let key = Table::RetiredClusters.key(retired.cluster_id.as_bytes());
        world.rows.insert(key, retired.encode_to_vec());
    }
    enrol(&mut world, "shop");
    world.ok(report("shop", &["new"]));
    delete(&mut world, "shop");
    assert_eq!(world.of(Table::RetiredClusters), RetiredCluster::COUNT_MAX);
    let has = |id: &str| {
        world
            .rows
            .contains_key(&Table::RetiredClusters.key(id.as_bytes()))
    };
    assert!(has("new") && !has("7"));
}
