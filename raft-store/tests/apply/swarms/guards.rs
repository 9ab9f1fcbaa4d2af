//! Prefixes that are reserved for swarms, the limits and ends of revocations, and used proofs.

use chancery_raft_store::command::{
    EntryFields, EntryUpdate, UpdateEntries, UseProof, WithdrawRevocation,
};
use chancery_raft_store::model::PastEpoch;
use prost::Message as _;

use super::*;

const MINTER: &str = "spiffe://example.org/supervisor";
const WEEK: i64 = Swarm::LIFETIME_MAX as i64;

impl World {
    fn withdraw(&mut self, path: &str) -> Refusal {
        let command = WithdrawRevocation { path: path.into() };
        self.run(Command::WithdrawRevocation(command)).refusal()
    }

    fn delete_swarm(&mut self) -> Outcome {
        self.ok(Command::DeleteSwarm(DeleteSwarm { name: "s".into() }))
    }

    fn move_entry(&mut self, id: &str, path: &str) -> Refusal {
        let updates = vec![EntryUpdate {
            id: id.into(),
            values: Some(workload(id, path)),
            fields: Some(EntryFields::ALL),
        }];
        self.ok(Command::UpdateEntries(UpdateEntries { updates }))
            .entries[0]
            .refusal()
    }

    /// Rows of revocations, of their two indexes, and the count toward the cluster's limit.
    fn revocation_rows(&self) -> ([usize; 3], u64) {
        let tables = [
            Table::Revocations,
            Table::RevocationPath,
            Table::RevocationMinter,
        ];
        (
            tables.map(|table| self.of(table)),
            self.cluster().revocations,
        )
    }
}

fn workload(id: &str, path: &str) -> Entry {
    Entry {
        id: id.into(),
        spiffe_path: path.into(),
        parent_path: "/host".into(),
        selectors: vec![selector(id)].into(),
        ..Entry::default()
    }
}

/// When the identities end that a revocation covers.
fn end(outcome: Outcome) -> i64 {
    outcome.revoked.unwrap().revocation.unwrap().until - Revocation::MARGIN
}

#[test]
fn create_swarm_or_entry_that_overlaps_is_refused() {
    let mut world = World::new();
    let created = world.create(vec![
        workload("old", "/s/old"),
        workload("web", "/ns/prod/web"),
    ]);
    assert!(
        created
            .iter()
            .all(|result| result.refusal() == Refusal::None)
    );
    // A migrated state may have an entry below a swarm's prefix.
    world.rows.insert(
        Table::Swarms.key(b"s"),
        World::with_swarm().swarm().encode_to_vec(),
    );

    for prefix in ["/ns", "/ns/prod/web"] {
        assert_eq!(
            world.refused(create("t", prefix)),
            Refusal::PrefixCoversEntry
        );
    }
    world.ok(create("t", "/ns/pro"));
    let created = world.create(
        ["/s", "/s/t/a", "/s2"]
            .map(|path| workload(path, path))
            .into(),
    );
    let refusals: Vec<_> = created.iter().map(EntryResult::refusal).collect();
    assert_eq!(
        refusals,
        [Refusal::EntryInSwarm, Refusal::EntryInSwarm, Refusal::None]
    );
    let with_alias = CreateJoinToken {
        alias: Some(workload("alias", "/s/host")),
        ..token(1, 60)
    };
    assert_eq!(
        world.refused(Command::CreateJoinToken(with_alias)),
        Refusal::EntryInSwarm
    );

    assert_eq!(world.move_entry("web", "/s/web"), Refusal::EntryInSwarm);
    assert_eq!(world.move_entry("old", "/s/old"), Refusal::None);
    assert_eq!(world.move_entry("old", "/new"), Refusal::None);
    world.delete_swarm();
    assert_eq!(world.changes, [ChangeKind::SwarmRemoved]);
    assert_eq!(world.move_entry("web", "/s/web"), Refusal::None);
}

#[test]
fn revoke_repeated_counts_once() {
    let mut world = World::with_swarm();
    for _ in 0..3 {
        world.time_ms += 1_000;
        world.revoke_as(MINTER, "/s/old").accepted().unwrap();
    }
    assert_eq!(world.revocation_rows(), ([1, 1, 1], 1));
    assert_eq!(end(world.revoke("/s/old")), NOW + 603);

    for later in [0, 0, 1_000] {
        world.time_ms += later;
        assert_eq!(
            end(world.revoke_as(MINTER, "/s/t")),
            world.time_ms / 1_000 + 600
        );
    }
    assert_eq!(world.revocation_rows(), ([2, 2, 2], 2));
    world.change_cluster(|cluster| cluster.revocations = Revocation::COUNT_MAX);
    assert_eq!(world.revoke("/s/t").refusal(), Refusal::None);
    assert_eq!(world.revoke("/s/u").refusal(), Refusal::TooManyRevocations);
}

#[test]
fn revoke_beyond_the_limit_of_one_minter_leaves_room_for_others() {
    let mut world = World::with_swarm();
    for task in 0..Revocation::COUNT_OF_MINTER_MAX {
        world
            .revoke_as(MINTER, &format!("/s/{task}"))
            .accepted()
            .unwrap();
    }
    let mut revoke = |minter, path| world.revoke_as(minter, path).refusal();
    assert_eq!(revoke(MINTER, "/s/t"), Refusal::TooManyRevocationsOfMinter);
    assert_eq!(revoke(MINTER, "/s/0"), Refusal::None);
    assert_eq!(
        revoke("spiffe://example.org/supervisor2", "/s/t"),
        Refusal::None
    );
    assert_eq!(revoke("", "/s/u"), Refusal::None);
    world.withdraw("/s/0");
    assert_eq!(world.revoke_as(MINTER, "/s/v").refusal(), Refusal::None);
    world.time_ms += 700_000;
    assert_eq!(world.revoke_as(MINTER, "/s/w").refusal(), Refusal::None);
}

#[test]
fn withdraw_ends_exactly_one_revocation() {
    let mut world = World::with_swarm();
    for path in ["/s/t", "/s/t/a", "/s"] {
        world.revoke_as(MINTER, path).accepted().unwrap();
    }
    assert_eq!(world.withdraw("/s/u"), Refusal::NotFound);
    assert_eq!(world.withdraw("/s"), Refusal::None);
    assert!(!world.swarm().revoked && world.is_revoked("/s/t/b"));
    assert_eq!(world.withdraw("/s/t"), Refusal::None);
    assert_eq!(world.changes, [ChangeKind::RevocationAdded]);
    assert_eq!(world.withdraw("/s/t"), Refusal::NotFound);
    assert!(!world.is_revoked("/s/t/b") && world.is_revoked("/s/t/a"));
    assert_eq!(world.revocation_rows(), ([3, 3, 1], 1));
    world.revoke("/s").accepted().unwrap();
    assert!(world.is_revoked("/s/t/b"));

    world.time_ms += 700_000;
    world.claim(1, 1, 1);
    assert_eq!(world.revocation_rows(), ([0, 0, 0], 0));
    assert_eq!(world.withdraw("/s"), Refusal::None);
    assert!(!world.swarm().revoked);
}

#[test]
fn revoke_after_a_restore_lasts_for_the_longest_lifetime() {
    let mut world = World::with_swarm();
    let past = PastEpoch {
        ended_at_ms: START_MS,
        ..PastEpoch::default()
    };
    world.change_cluster(|cluster| cluster.past_epochs.push(past));
    assert_eq!(end(world.revoke("/s/t")), NOW + WEEK);
    assert_eq!(end(world.delete_swarm()), NOW + WEEK, "it has no quota");
    world.time_ms += WEEK * 1_000;
    world.change_cluster(|cluster| cluster.clock_ms += WEEK * 1_000);
    world.ok(create("s", "/s"));
    assert_eq!(end(world.revoke("/s/u")), NOW + WEEK + 600);
}

#[test]
fn revoke_in_a_swarm_created_again_covers_the_earlier_identities() {
    let mut world = World::with_swarm();
    world.claim(1, 1, 1);
    world.delete_swarm();
    world.withdraw("/s");
    world.ok(create("s", "/s"));
    world.update_swarm(|s| s.lifetime = 10);
    assert_eq!(end(world.revoke("/s/t")), NOW + 700);
    assert_eq!(end(world.delete_swarm()), NOW + 700);
}

#[test]
fn delete_swarm_within_the_leeway_of_verifiers_revokes() {
    for (later, is_revoked) in [(30, true), (91, false)] {
        let mut world = World::with_swarm();
        world.claim(1, 1, 1);
        world.time_ms = (NOW + 700 + later) * 1_000;
        world.claim(1, 0, 0);
        world.delete_swarm();
        assert_eq!(world.is_revoked("/s/t/a"), is_revoked);
    }
}

#[test]
fn revoke_minter_lasts_until_its_agents_in_other_swarms_have_ended() {
    let mut world = World::with_swarm();
    world.update_swarm(|s| s.minters = vec!["spiffe://example.org/bosses/t/a".into()]);
    world.claim(2, 1, 1);
    let bosses = Swarm {
        name: "bosses".into(),
        prefix: "/bosses".into(),
        lifetime: 10,
        ..swarm()
    };
    let swarm = Some(bosses);
    world.ok(Command::CreateSwarm(SetSwarm { swarm }));
    let instance = world.ask(|txn| txn.swarm("bosses")).unwrap().instance;
    let mut revoke = |path: &str| {
        world.ok(Command::RevokeInSwarm(RevokeInSwarm {
            name: "bosses".into(),
            instance,
            path: path.into(),
            minter: String::new(),
        }))
    };
    assert_eq!(end(revoke("/bosses/other")), NOW + 10);
    let outcome = revoke("/bosses/t");
    assert_eq!(outcome.revoked.as_ref().unwrap().leases[0].node_id, 2);
    assert_eq!(end(outcome), NOW + 700);
    let name = "bosses".into();
    assert_eq!(
        end(world.ok(Command::DeleteSwarm(DeleteSwarm { name }))),
        NOW + 700
    );
}

#[test]
fn use_proof_twice_is_refused_until_it_has_expired() {
    let proof = |byte, expires_at| {
        let digest = vec![byte; 16];
        Command::UseProof(UseProof { digest, expires_at })
    };
    let mut world = World::with_swarm();
    world.ok(proof(1, NOW + 300));
    world.time_ms += 300_000;
    world.ok(proof(2, NOW + 600));
    assert_eq!(world.refused(proof(1, NOW + 300)), Refusal::AlreadyExists);
    world.time_ms += 91_000;
    world.ok(proof(3, NOW + 600));
    assert_eq!(world.of(Table::UsedProofs), 2);
}
