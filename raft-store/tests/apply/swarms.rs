//! Templates, claims and revocations of swarms.

mod guards;

use chancery_raft_store::Directory;
use chancery_raft_store::command::{
    ClaimQuota, DeleteSwarm, Exceeded, Grant, RevokeInSwarm, SetSwarm,
};
use chancery_raft_store::model::{Revocation, Swarm};

use super::*;
use crate::sampled_swarms::swarm;

const NOW: i64 = START_MS / 1_000;

fn create(name: &str, prefix: &str) -> Command {
    let swarm = Swarm {
        name: name.into(),
        prefix: prefix.into(),
        ..swarm()
    };
    Command::CreateSwarm(SetSwarm { swarm: Some(swarm) })
}

impl World {
    /// A cluster with the swarm `s`: 100 live identities, 40 a second, 600 s.
    fn with_swarm() -> Self {
        let mut world = Self::new();
        world.ok(create("s", "/s"));
        world
    }

    fn swarm(&self) -> Swarm {
        self.ask(|txn| txn.swarm("s")).unwrap()
    }

    fn update_swarm(&mut self, change: impl FnOnce(&mut Swarm)) -> Outcome {
        let mut swarm = self.swarm();
        change(&mut swarm);
        self.run(Command::UpdateSwarm(SetSwarm { swarm: Some(swarm) }))
    }

    /// A claim of a node that has no permits, and `live` identities after the waiting call.
    fn claim(&mut self, node_id: u64, live: u32, permits: u32) -> Grant {
        let claim = ClaimQuota {
            name: "s".into(),
            instance: self.swarm().instance,
            node_id,
            number: self.index,
            keep_live: live - permits,
            need_live: live,
            need_permits: permits,
            until: NOW + 700,
            ..ClaimQuota::default()
        };
        self.ok(Command::ClaimQuota(claim)).grant.unwrap()
    }

    fn revoke(&mut self, path: &str) -> Outcome {
        self.revoke_as("", path)
    }

    fn revoke_as(&mut self, minter: &str, path: &str) -> Outcome {
        self.run(Command::RevokeInSwarm(RevokeInSwarm {
            name: "s".into(),
            instance: self.swarm().instance,
            path: path.into(),
            minter: minter.into(),
        }))
    }

    fn is_revoked(&self, path: &str) -> bool {
        let mut directory = Directory::default();
        for (key, value) in &self.rows {
            directory.absorb_row(key, Some(value)).unwrap();
        }
        let now = self.time_ms / 1_000;
        directory.swarms().revocation_of(path, now).is_some()
    }
}

#[test]
fn create_swarm_overlapping_prefix_is_refused() {
    let mut world = World::with_swarm();
    world.ok(create("deep", "/a/b"));
    assert_eq!(world.refused(create("s", "/t")), Refusal::AlreadyExists);
    for prefix in ["/s", "/s/t", "/a"] {
        assert_eq!(world.refused(create("t", prefix)), Refusal::PrefixInUse);
    }
    world.ok(create("t", "/s2"));
}

#[test]
fn update_swarm_keeps_prefix_and_revocation() {
    let mut world = World::with_swarm();
    world.revoke("/s").accepted().unwrap();
    let updated = world.update_swarm(|s| (s.prefix, s.revoked, s.rate) = ("/t".into(), false, 5));
    updated.accepted().unwrap();
    let swarm = world.swarm();
    assert_eq!((&*swarm.prefix, swarm.revoked), ("/s", true));
    assert_eq!((swarm.rate, swarm.revision), (5, 2));
    let outdated = world.update_swarm(|s| s.revision = 1);
    assert_eq!(outdated.refusal(), Refusal::Conflict);
}

#[test]
fn claim_quota_beyond_a_limit_names_it() {
    let mut world = World::with_swarm();
    assert_eq!(world.claim(1, 40, 40).permits, 40);
    assert_eq!(world.claim(1, 40, 0).permits, 0, "it has used them");
    let refused = world.claim(2, 10, 10);
    assert_eq!((refused.exceeded(), refused.permits), (Exceeded::Rate, 0));
    world.time_ms += i64::from(refused.retry_after_ms);
    assert_eq!(world.claim(2, 10, 10).exceeded(), Exceeded::None);

    world.update_swarm(|s| s.max_live = 55);
    world.time_ms += 60_000;
    assert_eq!(world.claim(3, 6, 6).exceeded(), Exceeded::Live);
    assert_eq!(world.claim(3, 5, 5).live, 5);
    world.time_ms = (NOW + 701) * 1_000;
    assert_eq!(world.claim(4, 40, 40).live, 40, "the others have ended");
}

#[test]
fn revoke_covers_descendants_until_they_have_ended() {
    let mut world = World::with_swarm();
    world.claim(2, 1, 1);
    world.update_swarm(|s| s.lifetime = 10);
    let revoked = world.revoke("/s/t1").revoked.unwrap();
    assert_eq!(world.changes, [ChangeKind::RevocationAdded]);
    let until = revoked.revocation.unwrap().until;
    assert_eq!(until, NOW + 700 + Revocation::MARGIN);
    let leases = revoked.leases.iter().map(|l| (l.node_id, l.left_ms));
    assert_eq!(leases.collect::<Vec<_>>(), [(2, 6_250)]);
    assert!(world.is_revoked("/s/t1") && world.is_revoked("/s/t1/a/b"));
    assert!(!world.is_revoked("/s/t10/a") && !world.is_revoked("/s"));
    assert_eq!(world.revoke("/other").refusal(), Refusal::Malformed);

    world.time_ms = (until + 1) * 1_000;
    assert!(!world.is_revoked("/s/t1"));
    world.claim(2, 1, 1);
    assert_eq!(
        (world.of(Table::Revocations), world.cluster().revocations),
        (0, 0)
    );
}

#[test]
fn revoke_at_the_limit_accepts_only_a_whole_swarm() {
    let mut world = World::with_swarm();
    world.change_cluster(|cluster| cluster.revocations = Revocation::COUNT_MAX);
    assert_eq!(world.revoke("/s/t").refusal(), Refusal::TooManyRevocations);
    assert_eq!(world.revoke("/s").refusal(), Refusal::None);
}

#[test]
fn delete_swarm_revokes_only_if_identities_are_live() {
    let delete = || Command::DeleteSwarm(DeleteSwarm { name: "s".into() });
    let mut world = World::with_swarm();
    world.ok(delete());
    assert!(!world.is_revoked("/s/t/a"));
    world.ok(create("s", "/s"));
    world.claim(1, 1, 1);
    world.ok(delete());
    assert!(world.is_revoked("/s/t/a"));
    assert_eq!(world.of(Table::Swarms) + world.of(Table::SwarmQuotas), 0);
}
