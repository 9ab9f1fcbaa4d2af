//! A model of trust: a parent cluster and a department, their hosts, jobs, Istio proxies and other verifiers, and a thief.
//!
//! It runs the real `apply`, both planners, the gate with real certificates, and the rule for who gets a key. Agents,
//! the ledger of holders and the network are modelled. What each party really trusts and needs is kept apart from what
//! the cluster believes, and `world` compares the two:
//!
//! 1. After "done", no honest party trusts or needs an old key, unless it was named.
//! 2. The thief has nothing of the new root.
//! 3. No honest party is locked out without being named. In a planned rotation, no handshake or token fails.
//! 4. Once all are back, the rotation ends.
#![allow(
    clippy::unwrap_used,
    dead_code,
    reason = "the model uses only the pure parts of the product's modules"
)]

#[path = "../../src/backups.rs"]
mod backups;
#[path = "../../src/facts.rs"]
#[allow(unreachable_pub)]
mod facts;
#[path = "../../../../../raft-store/tests/support/model_store.rs"]
mod model_store;
#[path = "../../src/planner.rs"]
mod planner;
#[path = "../../src/preview.rs"]
mod preview;
#[path = "../../src/progress.rs"]
mod progress;
#[path = "../../src/text.rs"]
mod text;
#[path = "../../src/verifiers.rs"]
mod verifiers;

mod department;
mod hosts;
mod mesh;
mod site;
mod thief;
mod world;

use self::hosts::AgentFault;
use self::mesh::MeshFault;
use self::world::World;

/// `CHANCERY_MODEL_SEEDS` runs more.
fn seeds() -> std::ops::Range<u64> {
    0..std::env::var("CHANCERY_MODEL_SEEDS").map_or(150, |count| count.parse().unwrap())
}

#[test]
fn rotations_keep_the_invariants() {
    let (mut thefts, mut unforced, mut restarts) = (0, 0, 0);
    for seed in seeds() {
        let world =
            World::run(seed, None).unwrap_or_else(|violation| panic!("seed {seed}: {violation}"));
        thefts += u64::from(world.thief.is_some());
        unforced += u64::from(!world.is_forced);
        restarts += u64::from(world.has_begun_again);
    }
    let all = seeds().end;
    assert!(
        thefts * 4 > all && unforced * 3 > all && (all < 100 || restarts > 0),
        "{thefts} {unforced} {restarts} of {all}"
    );
}

/// The department is offline from before the revocation of a JWT key until the other verifiers have dropped it.
#[test]
fn planned_rotation_waits_until_department_has_dropped_jwt_key() {
    assert_eq!(World::run(1782, None).err(), None);
}

#[test]
fn rotations_wait_for_proxies() {
    for seed in seeds().step_by(2) {
        if let Err(violation) = World::run_with_meshes(seed, None) {
            panic!("seed {seed}: {violation}");
        }
    }
}

#[test]
fn proxies_that_are_not_awaited_are_found() {
    for (fault, party) in [
        (MeshFault::Unrecorded, mesh::MESH_PATH),
        (MeshFault::ReportsEarly, mesh::PROXIES_BELOW),
    ] {
        let violation = seeds().find_map(|seed| World::run_with_meshes(seed, Some(fault)).err());
        assert!(
            violation
                .as_ref()
                .is_some_and(|text| text.starts_with(party)),
            "{fault:?}: {violation:?}"
        );
    }
}

/// The faults that ef18eb26 and 080204b8 fixed in the agent. Those of the server are in `tests/planted`.
#[test]
fn agent_that_reports_too_little_is_found() {
    for fault in [
        AgentFault::OmitsWhatLooksExpired,
        AgentFault::ForgetsAtRestart,
    ] {
        let violation = seeds().find_map(|seed| World::run(seed, Some(fault)).err());
        assert!(
            violation
                .as_ref()
                .is_some_and(|text| text.contains("still needs")),
            "{fault:?}: {violation:?}"
        );
    }
}
