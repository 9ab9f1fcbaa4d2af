//! The ledger of holders, which never has fewer holders than there are.

use chancery_raft_store::command::{
    AgentPath, AttestAgent, AuthorityName, BeginKey, HolderNote, NoteHolders, PruneHolders,
    RecordAuthority, RenewAgent, ReportRenewals,
};
use chancery_raft_store::directory::Holders;
use chancery_raft_store::model::{Authority, AuthorityKind, Holder};
use chancery_raft_store::view::Table;
use chancery_raft_store::{Command, Directory, Refusal};

use super::{AGENT, START_MS, World, attestation, token};

const NOW: i64 = START_MS / 1000;
const END: i64 = NOW + 86_400;

fn name(epoch: u64) -> AuthorityName {
    AuthorityName {
        kind: AuthorityKind::X509.into(),
        id: format!("authority-{epoch}"),
    }
}

fn active(world: &mut World, epoch: u64) {
    world.ok(Command::BeginKey(BeginKey {
        slot: "x509".into(),
        epoch,
        node_id: 1,
        key_id: vec![7; 16],
        key_label: "label".into(),
    }));
    world.ok(Command::RecordAuthority(RecordAuthority {
        authority: Some(Authority {
            id: name(epoch).id,
            kind: AuthorityKind::X509.into(),
            slot: "x509".into(),
            epoch,
            key_id: vec![7; 16],
            public_key: vec![1],
            expires_at: END,
            ..Authority::default()
        }),
    }));
    world.ok(Command::ActivateAuthority(name(epoch)));
}

fn world() -> World {
    let mut world = World::new();
    active(&mut world, 1);
    world
}

fn notes(node_id: u64, boot: u64, number: u64, notes: &[(&str, i64)]) -> Command {
    Command::NoteHolders(noted(node_id, boot, number, notes))
}

fn noted(node_id: u64, boot: u64, number: u64, notes: &[(&str, i64)]) -> NoteHolders {
    let note = |(path, until): &(&str, i64)| HolderNote {
        authority: Some(name(1)),
        path: (*path).into(),
        until: *until,
    };
    NoteHolders {
        node_id,
        boot,
        number,
        notes: notes.iter().map(note).collect(),
    }
}

fn directory(world: &World) -> Directory {
    let mut directory = Directory::default();
    for (key, value) in &world.rows {
        directory.absorb_row(key, Some(value)).unwrap();
    }
    directory
}

fn holders(world: &World, now: i64) -> Holders {
    let directory = directory(world);
    let authorities = directory.authorities(AuthorityKind::X509);
    let first = authorities.iter().find(|a| a.id == name(1).id).unwrap();
    let mut holders = directory.unknown_holders(first, now);
    for (_, until) in directory.holders_after(AuthorityKind::X509, &first.id, "", now) {
        holders.count += 1;
        holders.until = holders.until.max(until);
    }
    holders
}

fn some(count: u64, until: i64) -> Holders {
    Holders {
        count,
        unnamed: false,
        until,
    }
}

#[test]
fn holder_counts_once_until_its_last_svid_expires() {
    let mut world = world();
    assert!(holders(&world, NOW).is_none());
    world.ok(notes(1, 1, 1, &[("/a", NOW + 10), ("/ab", NOW + 20)]));
    world.ok(notes(2, 1, 1, &[("/a", NOW + 30)]));
    world.ok(notes(2, 2, 1, &[("/a", NOW + 5)]));
    assert_eq!(holders(&world, NOW), some(2, NOW + 30));
    assert_eq!(holders(&world, NOW + 29), some(1, NOW + 30));
    assert!(holders(&world, NOW + 30).is_none());
    let directory = directory(&world);
    let named = |after| {
        let ledger = directory.ledger();
        let named = ledger.named_after(AuthorityKind::X509, "authority-1", after, NOW);
        named
            .map(|(path, until)| (path.to_owned(), until - NOW))
            .collect::<Vec<_>>()
    };
    assert_eq!(named(""), [("/a".into(), 30), ("/ab".into(), 20)]);
    assert_eq!(named("/a"), [("/ab".into(), 20)]);
    assert_eq!(named("/ab"), []);
}

#[test]
fn note_holders_removes_only_its_own_rows() {
    let mut world = world();
    world.ok(notes(1, 1, 1, &[("/a", NOW + 10)]));
    world.ok(notes(1, 2, 1, &[("/a", 0)]));
    world.ok(notes(2, 1, 1, &[("/a", NOW)]));
    assert_eq!(holders(&world, NOW), some(1, NOW + 10));
    world.ok(notes(1, 1, 2, &[("/a", 0)]));
    assert!(holders(&world, NOW).is_none());
    assert_eq!(
        (world.of(Table::Holders), world.cluster().holder_rows),
        (0, 0)
    );
}

#[test]
fn note_holders_late_command_changes_nothing() {
    let mut world = world();
    world.ok(notes(1, 1, 3, &[("/a", NOW + 10)]));
    world.ok(notes(1, 1, 2, &[("/a", 0), ("/b", NOW + 4)]));
    assert_eq!(holders(&world, NOW), some(2, NOW + 10));
}

#[test]
fn note_holders_of_expired_or_revoked_authority_is_refused() {
    let mut world = world();
    let outcome = world.ok(notes(1, 1, 1, &[("/a", END + 9)]));
    assert_eq!(outcome.holders, [i32::from(Refusal::None)]);
    assert_eq!(holders(&world, NOW), some(1, END));
    active(&mut world, 2);
    world.ok(Command::TaintAuthority(name(1)));
    world.ok(Command::RevokeAuthority(name(1)));
    let mut mixed = notes(1, 1, 2, &[("/b", END), ("/a", 0)]);
    if let Command::NoteHolders(command) = &mut mixed {
        command.notes.push(HolderNote {
            authority: Some(name(2)),
            path: "/b".into(),
            until: END,
        });
    }
    let outcome = world.ok(mixed);
    assert_eq!(
        outcome.holders,
        [Refusal::NotFound, Refusal::None, Refusal::None].map(i32::from)
    );
    assert!(holders(&world, NOW).is_none());
    world.skip_to(END * 1000);
    let outcome = world.ok(notes(1, 1, 3, &[("/c", END + 1)]));
    assert_eq!(outcome.holders, [i32::from(Refusal::NotFound)]);
}

#[test]
fn attest_with_refused_holder_changes_nothing() {
    let mut world = world();
    let attested = |number, token: &[u8], until| {
        Command::AttestAgent(AttestAgent {
            token_sha256: token.into(),
            holder: Some(noted(1, 1, number, &[(AGENT, until)])),
            ..attestation(AGENT, "1")
        })
    };
    world.ok(attested(1, &[], NOW + 10));
    assert_eq!(holders(&world, NOW), some(1, NOW + 10));
    let renewed = |number, until| {
        Command::RenewAgent(RenewAgent {
            caller_serial: String::new(),
            return_key: Vec::new(),
            path: AGENT.into(),
            serial: "2".into(),
            expires_at: until,
            holder: Some(noted(1, 1, number, &[(AGENT, until)])),
        })
    };
    world.ok(renewed(2, NOW + 20));
    assert_eq!(holders(&world, NOW), some(1, NOW + 20));

    world.ok(Command::CreateJoinToken(token(7, 600)));
    active(&mut world, 2);
    world.ok(Command::TaintAuthority(name(1)));
    world.ok(Command::RevokeAuthority(name(1)));
    let before = world.rows_but_clock();
    for command in [attested(3, &[7; 32], NOW + 30), renewed(4, NOW + 30)] {
        assert_eq!(world.refused(command), Refusal::AuthorityGone);
    }
    assert_eq!(world.refused(renewed(0, NOW + 30)), Refusal::Malformed);
    assert_eq!(
        world.rows_but_clock(),
        before,
        "the join token is there yet"
    );
}

#[test]
fn note_holders_beyond_row_limit_are_counted() {
    let mut world = world();
    world.ok(notes(1, 1, 1, &[("/a", NOW + 10)]));
    let mut cluster = world.cluster();
    cluster.holder_rows = Holder::ROWS_MAX;
    let key = Table::Meta.key(chancery_raft_store::view::meta::CLUSTER);
    world
        .rows
        .insert(key, prost::Message::encode_to_vec(&cluster));
    world.ok(notes(1, 1, 2, &[("/a", NOW + 11), ("/b", NOW + 40)]));
    world.ok(notes(2, 1, 1, &[("/c", NOW + 30)]));
    assert_eq!(holders(&world, NOW), some(3, NOW + 40));
    assert_eq!(world.of(Table::Holders), 2);
    assert_eq!(holders(&world, NOW + 39), some(2, NOW + 40));
    assert!(holders(&world, NOW + 40).is_none());
}

#[test]
fn note_holders_without_path_sets_unnamed() {
    let mut world = world();
    world.ok(notes(1, 1, 1, &[("", NOW + 10)]));
    let found = holders(&world, NOW);
    assert!(found.unnamed && !found.is_none());
    assert_eq!((found.count, found.until), (0, NOW + 10));
    assert!(holders(&world, NOW + 10).is_none());
}

#[test]
fn prune_holders_removes_only_expired_rows() {
    let mut world = world();
    world.ok(notes(1, 1, 1, &[("/a", NOW + 10), ("/b", NOW + 11)]));
    let keys: Vec<_> = directory(&world)
        .ledger()
        .ended_before(NOW + 100)
        .cloned()
        .collect();
    assert_eq!(keys.len(), 2);
    world.time_ms = START_MS + 11_000;
    let prune = || Command::PruneHolders(PruneHolders { keys: keys.clone() });
    assert_eq!(world.ok(prune()).removed, 1);
    assert_eq!(world.ok(prune()).removed, 0);
    assert_eq!(
        (world.of(Table::Holders), world.cluster().holder_rows),
        (1, 1)
    );
    assert_eq!(holders(&world, NOW), some(1, NOW + 11));
}

#[test]
fn note_holders_malformed_note_refuses_all() {
    let mut world = world();
    let long = "x".repeat(Holder::PATH_BYTES_MAX + 1);
    for bad in [
        notes(0, 1, 1, &[("/a", END)]),
        notes(1, 0, 1, &[("/a", END)]),
        notes(1, 1, 0, &[("/a", END)]),
        notes(1, 1, 1, &[("/ok", END), (&long, END)]),
        notes(1, 1, 1, &[("/a\0b", END)]),
        notes(1, 1, 1, &vec![("/a", END); NoteHolders::NOTES_MAX + 1]),
    ] {
        assert_eq!(world.refused(bad), Refusal::Malformed);
    }
    assert_eq!(world.of(Table::Holders), 0);
}

#[test]
fn report_renewals_changes_nothing() {
    let mut world = world();
    let before = world.rows_but_clock();
    world.ok(Command::ReportRenewals(ReportRenewals {}));
    assert_eq!(world.changes, []);
    assert_eq!(world.rows_but_clock(), before);
}

#[test]
fn holder_row_for_all_agents_reports_the_start() {
    let mut world = world();
    world.ok(notes(1, 4, 1, &[(Holder::AGENTS, NOW + 10)]));
    world.ok(notes(2, 5, 1, &[(Holder::AGENTS, NOW + 20)]));
    assert!(holders(&world, NOW).is_none());
    let directory = directory(&world);
    let signed = |now| {
        let ledger = directory.ledger();
        let signed = ledger.signed_for_agents(AuthorityKind::X509, &name(1).id, now);
        let signed = signed.into_iter();
        let fields = signed.map(|start| (start.node_id, start.boot, start.until - NOW));
        fields.collect::<Vec<_>>()
    };
    assert_eq!(signed(NOW), [(1, 4, 10), (2, 5, 20)]);
    assert_eq!(signed(NOW + 10), [(2, 5, 20)]);
}

#[test]
fn delete_agent_counts_until_svids_expire() {
    let mut world = world();
    active(&mut world, 2);
    world.ok(Command::AttestAgent(attestation(AGENT, "1")));
    world.ok(notes(1, 4, 1, &[(Holder::AGENTS, NOW + 10)]));
    world.ok(notes(2, 5, 1, &[(Holder::AGENTS, NOW + 20)]));
    world.ok(Command::DeleteAgent(AgentPath { path: AGENT.into() }));
    assert_eq!(holders(&world, NOW), some(1, NOW + 20));
    // Two rows for node starts and one for the agent. The other authority signed nothing.
    assert_eq!(
        (world.of(Table::Holders), world.cluster().holder_rows),
        (3, 3)
    );
}
