//! A cluster with an upstream: it takes over the upstream's bundle, and authorities with a tainted
//! root are marked for replacement.

mod changes;

use chancery_raft_store::command::{
    AppendBundle, AuthorityName, BeginKey, RecordAuthority, SetParentServers, SyncUpstream,
};
use chancery_raft_store::model::{
    Authority, AuthorityKind, AuthorityStatus, BundleAuthority, BundleBounds,
};
use chancery_raft_store::{ChangeKind, Command, Refusal};

use super::{START_MS, World};

const NOW: i64 = START_MS / 1000;

fn root(id: &str) -> BundleAuthority {
    BundleAuthority {
        kind: AuthorityKind::X509.into(),
        id: id.into(),
        der: id.as_bytes().to_vec(),
        expires_at: NOW + 1000,
        upstream: true,
        ..BundleAuthority::default()
    }
}

fn key(id: &str) -> BundleAuthority {
    BundleAuthority {
        kind: AuthorityKind::Jwt.into(),
        ..root(id)
    }
}

fn tainted(authority: BundleAuthority) -> BundleAuthority {
    BundleAuthority {
        tainted: true,
        ..authority
    }
}

fn sync(sequence: u64, authorities: &[BundleAuthority]) -> Command {
    Command::SyncUpstream(SyncUpstream {
        authorities: authorities.to_vec(),
        sequence,
        ..SyncUpstream::default()
    })
}

/// Ids of foreign authorities in the bundle; `!` marks tainted ones.
fn bundle(world: &World) -> Vec<String> {
    let mut known = world.ask(|t| t.bundle_authorities());
    known.sort_by_key(|a| a.sequence);
    let mark = |a: &BundleAuthority| if a.tainted { "!" } else { "" };
    known
        .iter()
        .map(|a| format!("{}{}", a.id, mark(a)))
        .collect()
}

fn name(kind: AuthorityKind, id: &str) -> AuthorityName {
    AuthorityName {
        kind: kind.into(),
        id: id.into(),
    }
}

/// Commands that create an authority of epoch `epoch`, below the root `below` or as a root.
fn make(kind: AuthorityKind, epoch: u64, below: &str) -> (Command, Command) {
    let slot = if kind == AuthorityKind::Jwt {
        "jwt"
    } else {
        "x509"
    };
    let key_id = vec![u8::try_from(epoch).unwrap(); 16];
    let begin = BeginKey {
        slot: slot.into(),
        epoch,
        node_id: 1,
        key_id: key_id.clone(),
        key_label: "label".into(),
    };
    let id = format!("{slot}-{epoch}");
    let authority = Authority {
        kind: kind.into(),
        slot: slot.into(),
        epoch,
        key_id,
        certificate: id.as_bytes().to_vec(),
        public_key: id.as_bytes().to_vec(),
        id,
        issued_at: NOW,
        expires_at: NOW + 500,
        upstream_root: below.into(),
        ..Authority::default()
    };
    (
        Command::BeginKey(begin),
        Command::RecordAuthority(RecordAuthority {
            authority: Some(authority),
        }),
    )
}

fn activate(world: &mut World, kind: AuthorityKind, epoch: u64, below: &str) {
    let (begin, record) = make(kind, epoch, below);
    world.ok(begin);
    world.ok(record);
    let id = if kind == AuthorityKind::Jwt {
        "jwt"
    } else {
        "x509"
    };
    let name = name(kind, &format!("{id}-{epoch}"));
    world.ok(Command::ActivateAuthority(name));
}

fn own(world: &World, kind: AuthorityKind, id: &str) -> Authority {
    world.ask(|t| t.authority(kind.into(), id)).unwrap()
}

#[test]
fn sync_upstream_replaces_its_authorities() {
    let mut world = World::new();
    world.ok(sync(1, &[root("r1"), key("k1")]));
    assert_eq!(bundle(&world), ["r1", "k1"]);
    assert!(world.changes.contains(&ChangeKind::BundleChanged));

    world.ok(sync(1, &[root("r1"), key("k1")]));
    assert!(!world.changes.contains(&ChangeKind::BundleChanged));

    world.ok(sync(2, &[root("r1"), root("r2"), tainted(key("k1"))]));
    assert_eq!(bundle(&world), ["r1", "k1!", "r2"]);
    world.ok(sync(3, &[tainted(root("r1")), root("r2")]));
    assert_eq!(bundle(&world), ["r1!", "r2"]);
    world.ok(sync(4, &[root("r1"), root("r2")]));
    assert_eq!(bundle(&world), ["r1!", "r2"], "a taint is not undone");
    world.ok(sync(5, &[root("r2")]));
    assert_eq!(bundle(&world), ["r2"]);
}

#[test]
fn sync_upstream_keeping_others_retains_the_old_root() {
    let mut world = World::new();
    let of_ca = |root: BundleAuthority| {
        Command::SyncUpstream(SyncUpstream {
            authorities: vec![root],
            sequence: 1,
            keep_missing: true,
            ..SyncUpstream::default()
        })
    };
    world.ok(of_ca(root("r1")));
    activate(&mut world, AuthorityKind::X509, 1, "r1");
    world.ok(of_ca(root("r2")));
    assert_eq!(bundle(&world), ["r1", "r2"]);
    assert!(!own(&world, AuthorityKind::X509, "x509-1").upstream_tainted);
}

#[test]
fn sync_upstream_older_bundle_removes_nothing() {
    let mut world = World::new();
    world.ok(sync(7, &[root("r1"), root("r2")]));
    world.ok(sync(6, &[root("r1"), key("k1")]));
    assert_eq!(bundle(&world), ["r1", "r2", "k1"]);
    world.time_ms += 59_999;
    world.ok(sync(6, &[root("r1")]));
    assert_eq!(bundle(&world), ["r1", "r2", "k1"]);
    world.time_ms += 1;
    world.ok(sync(6, &[root("r1")]));
    assert_eq!(bundle(&world), ["r1"]);
    let seen = world.cluster().upstream.unwrap();
    assert_eq!((seen.sequence, seen.seen_at), (6, NOW + 60));
}

#[test]
fn sync_upstream_malformed_bundle_is_refused() {
    let mut world = World::new();
    world.ok(sync(1, &[root("r1")]));
    let own = BundleAuthority {
        upstream: false,
        ..root("r2")
    };
    let nameless = root("");
    for wrong in [
        vec![],
        vec![key("k1")],
        vec![root("r1"), own],
        vec![nameless],
    ] {
        assert_eq!(world.refused(sync(2, &wrong)), Refusal::Malformed);
    }
    let many: Vec<_> = (0..=BundleBounds::TOPMOST.count)
        .map(|n| key(&format!("k{n}")))
        .chain([root("r1")])
        .collect();
    assert_eq!(world.refused(sync(2, &many)), Refusal::BundleFull);
    assert_eq!(bundle(&world), ["r1"]);
}

#[test]
fn sync_upstream_keeps_appended_authorities() {
    let mut world = World::new();
    let appended = |id: &str| BundleAuthority {
        upstream: false,
        ..root(id)
    };
    world.ok(Command::AppendBundle(AppendBundle {
        authorities: vec![appended("mine"), appended("r1")],
    }));
    world.ok(sync(1, &[root("r1"), root("r2")]));
    assert_eq!(bundle(&world), ["mine", "r1", "r2"]);
    world.ok(sync(2, &[root("r2")]));
    assert_eq!(bundle(&world), ["mine", "r2"]);
}

#[test]
fn record_authority_below_untrusted_root_is_refused() {
    let mut world = World::new();
    let (begin, record) = make(AuthorityKind::X509, 1, "r1");
    world.ok(begin);
    assert_eq!(world.refused(record.clone()), Refusal::Conflict);
    world.ok(sync(1, &[root("r1")]));
    world.ok(record);
    assert!(!world.changes.contains(&ChangeKind::BundleChanged));
    assert!(!own(&world, AuthorityKind::X509, "x509-1").is_in_bundle());

    world.ok(sync(2, &[tainted(root("r1")), root("r2")]));
    let first = name(AuthorityKind::X509, "x509-1");
    let refused = world.refused(Command::ActivateAuthority(first));
    assert_eq!(refused, Refusal::Conflict, "its root is in doubt");
    let (begin, record) = make(AuthorityKind::X509, 2, "r1");
    world.ok(begin);
    assert_eq!(world.refused(record), Refusal::Conflict);
}

#[test]
fn sync_upstream_tainted_root_keeps_authority_active() {
    let mut world = World::new();
    world.ok(sync(1, &[root("r1")]));
    activate(&mut world, AuthorityKind::X509, 1, "r1");
    world.ok(sync(2, &[tainted(root("r1")), root("r2")]));
    let first = own(&world, AuthorityKind::X509, "x509-1");
    assert!(first.upstream_tainted && !first.tainted);
    assert_eq!(first.status(), AuthorityStatus::Active);

    // The root is gone upstream, but stays while an active authority depends on it.
    world.ok(sync(3, &[root("r2")]));
    assert_eq!(bundle(&world), ["r1!", "r2"]);
    activate(&mut world, AuthorityKind::X509, 2, "r2");
    let first = own(&world, AuthorityKind::X509, "x509-1");
    assert!(first.tainted && first.status() == AuthorityStatus::Old);
    assert!(!own(&world, AuthorityKind::X509, "x509-2").upstream_tainted);
    world.ok(sync(3, &[root("r2")]));
    assert_eq!(bundle(&world), ["r2"]);
}

#[test]
fn sync_upstream_dropping_a_root_in_use_stops_its_authority() {
    let dropping = |sequence, authorities: &[BundleAuthority]| {
        Command::SyncUpstream(SyncUpstream {
            authorities: authorities.to_vec(),
            sequence,
            drops_roots_in_use: true,
            ..SyncUpstream::default()
        })
    };
    let status = |world: &World| own(world, AuthorityKind::X509, "x509-1").status();
    let mut world = World::new();
    world.ok(dropping(2, &[root("r1")]));
    activate(&mut world, AuthorityKind::X509, 1, "r1");
    world.ok(dropping(3, &[tainted(root("r1")), root("r2")]));
    assert_eq!(status(&world), AuthorityStatus::Active, "only tainted");
    world.ok(dropping(1, &[root("r2")]));
    assert_eq!(bundle(&world), ["r1!", "r2"], "an older bundle");
    assert_eq!(status(&world), AuthorityStatus::Active);

    world.ok(dropping(4, &[root("r2")]));
    assert_eq!(bundle(&world), ["r2"]);
    assert_eq!(status(&world), AuthorityStatus::Old);
    assert!(own(&world, AuthorityKind::X509, "x509-1").tainted);
    activate(&mut world, AuthorityKind::X509, 2, "r2");
    assert_eq!(dropping(4, &[]).feature_level(), Some(25));
    assert_eq!(sync(4, &[]).feature_level(), None);
}

#[test]
fn sync_upstream_signing_root_loses_its_taint_unless_it_is_stolen() {
    let signed = |sequence, below: &str, authorities: &[BundleAuthority]| {
        Command::SyncUpstream(SyncUpstream {
            authorities: authorities.to_vec(),
            sequence,
            signing_root: below.into(),
            ..SyncUpstream::default()
        })
    };
    let stolen = BundleAuthority {
        compromised: true,
        ..tainted(root("r0"))
    };
    let mut world = World::new();
    world.ok(sync(1, &[root("r0"), root("r1")]));
    activate(&mut world, AuthorityKind::X509, 1, "r1");
    world.ok(sync(5, &[stolen, tainted(root("r1")), root("r2")]));
    activate(&mut world, AuthorityKind::X509, 2, "r2");

    let restored = [root("r0"), root("r1"), root("r2")];
    world.ok(signed(4, "r1", &restored));
    assert_eq!(bundle(&world), ["r0!", "r1!", "r2"], "an older bundle");
    world.ok(signed(9, "r0", &restored));
    assert_eq!(bundle(&world), ["r0!", "r1!", "r2"], "a stolen root");
    let unchanged = [root("r0"), tainted(root("r1")), root("r2")];
    world.ok(signed(9, "r1", &unchanged));
    assert_eq!(bundle(&world), ["r0!", "r1!", "r2"], "tainted upstream");

    world.ok(signed(9, "r1", &restored));
    assert_eq!(bundle(&world), ["r0!", "r1", "r2"]);
    assert!(world.changes.contains(&ChangeKind::BundleChanged));
    assert!(own(&world, AuthorityKind::X509, "x509-1").tainted);
    activate(&mut world, AuthorityKind::X509, 3, "r1");
    assert_eq!(signed(9, "r1", &[]).feature_level(), Some(25));
}

#[test]
fn set_parent_servers_replaces_the_list_within_its_limits() {
    let set = |address: &str, count| {
        Command::SetParentServers(SetParentServers {
            addresses: vec![address.to_owned(); count],
        })
    };
    let mut world = World::new();
    world.ok(set("old:8081", 2));
    world.ok(set("new:8081", 1));
    for wrong in [set("", 1), set(&"a".repeat(261), 1), set("a:1", 65)] {
        assert_eq!(world.refused(wrong), Refusal::Malformed);
    }
    assert_eq!(world.cluster().parent_servers, ["new:8081"]);
}

#[test]
fn sync_upstream_removed_root_taints_its_authorities() {
    let mut world = World::new();
    world.ok(sync(1, &[root("r1")]));
    activate(&mut world, AuthorityKind::X509, 1, "r1");
    world.ok(sync(2, &[root("r2")]));
    assert_eq!(bundle(&world), ["r1!", "r2"]);
    assert!(own(&world, AuthorityKind::X509, "x509-1").upstream_tainted);
}

#[test]
fn sync_upstream_can_revoke_own_jwt_keys() {
    let mut world = World::new();
    activate(&mut world, AuthorityKind::Jwt, 1, "");
    let above = BundleAuthority {
        expires_at: NOW + 500,
        ..key("jwt-1")
    };
    world.ok(sync(1, &[root("r1"), above.clone()]));
    assert_eq!(bundle(&world), ["r1"]);
    world.ok(sync(2, &[root("r1")]));
    let first = own(&world, AuthorityKind::Jwt, "jwt-1");
    assert!(first.is_in_bundle(), "an upstream may have lost it");

    world.ok(sync(3, &[root("r1"), tainted(above.clone())]));
    let first = own(&world, AuthorityKind::Jwt, "jwt-1");
    assert!(first.upstream_tainted && !first.tainted);
    activate(&mut world, AuthorityKind::Jwt, 2, "");
    assert!(own(&world, AuthorityKind::Jwt, "jwt-1").tainted);
    world.ok(sync(4, &[root("r1")]));
    let first = own(&world, AuthorityKind::Jwt, "jwt-1");
    assert_eq!(first.status(), AuthorityStatus::Revoked);

    // An upstream node with an older bundle does not bring it back.
    world.ok(sync(4, &[root("r1"), above]));
    assert_eq!(bundle(&world), ["r1"]);
}

#[test]
fn taint_and_revoke_upstream_root_removes_it() {
    let mut world = World::new();
    world.ok(sync(1, &[root("r1"), root("r2")]));
    let first = || name(AuthorityKind::X509, "r1");
    let revoke = || Command::RevokeAuthority(first());
    assert_eq!(world.refused(revoke()), Refusal::NotTainted);
    world.ok(Command::TaintAuthority(first()));
    assert_eq!(bundle(&world), ["r1!", "r2"]);
    world.ok(revoke());
    assert_eq!(bundle(&world), ["r2"]);
}

#[test]
fn append_bundle_below_upstream_without_keys_holds_300_departments() {
    // Two 2048-bit RSA keys for each of three nodes.
    let published = |number: usize| BundleAuthority {
        upstream: false,
        der: vec![1; 294],
        publisher: format!("/d/{}", number / 6),
        ..key(&format!("{number:032}"))
    };
    let publish = |upstream: &[BundleAuthority], count| {
        let mut world = World::new();
        world.ok(sync(1, upstream));
        let authorities = (0..count).map(published).collect();
        let outcome = world.run(Command::AppendBundle(AppendBundle { authorities }));
        outcome.accepted().map(drop)
    };
    let (company, parent) = ([root("r")], [root("r"), key("k")]);
    assert_eq!(publish(&company, 1_800), Ok(()));
    assert_eq!(publish(&parent, 192), Ok(()));
    assert_eq!(publish(&parent, 193), Err(Refusal::PublishedTooMuch));
}
