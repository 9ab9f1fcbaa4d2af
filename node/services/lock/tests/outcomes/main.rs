//! A seeded model of who ends up with which credentials. See docs/contributing/testing.md.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

mod cluster;
mod commands;
#[allow(dead_code, reason = "shared with the tests of the store")]
#[path = "../../../../../raft-store/tests/support/model_store.rs"]
mod model_store;
mod product;
mod steps;
mod wallet;
mod world;

use std::collections::BTreeMap;

use self::steps::Step;
use self::world::World;

const SEEDS: u64 = 300;

fn variable(name: &str) -> Option<u64> {
    std::env::var(name)
        .ok()
        .map(|text| text.parse().expect(name))
}

/// Removes the steps that a violation does not need, and describes it.
fn report(violation: &str, seeds: &[u64]) -> String {
    let (seed, count) = (seeds[0], seeds.len());
    let find = |steps: &[Step]| World::after(steps).violations.remove(violation);
    let mut steps = steps::of_seed(seed);
    let mut found = find(&steps).expect("a seed always gives the same run");
    steps.truncate(found.steps);
    for index in (0..steps.len()).rev() {
        let mut fewer = steps.clone();
        fewer.remove(index);
        if let Some(again) = find(&fewer) {
            (steps, found) = (fewer, again);
        }
    }
    format!(
        "{violation} (seed {seed}; seeds in all: {count})\n    {}\n  => {}\n  \
         CHANCERY_MODEL_SEED={seed} scripts/test -E 'binary(outcomes)'\n",
        found.trace.join("\n    "),
        found.detail
    )
}

#[test]
fn withdrawals_in_random_histories_stop_the_thief() {
    let seeds = match variable("CHANCERY_MODEL_SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..variable("CHANCERY_MODEL_SEEDS").unwrap_or(SEEDS),
    };
    let (mut failed, mut checks) = (BTreeMap::<_, Vec<_>>::new(), [0; 5]);
    for seed in seeds.clone() {
        let world = World::after(&steps::of_seed(seed));
        checks = std::array::from_fn(|property| checks[property] + world.checks[property]);
        for violation in world.violations.into_keys() {
            failed.entry(violation).or_default().push(seed);
        }
    }
    let reports = Vec::from_iter(
        failed
            .iter()
            .map(|(violation, seeds)| report(violation, seeds)),
    );
    assert!(
        reports.is_empty(),
        "{}\nchecks of each property: {checks:?}",
        reports.join("\n")
    );
    assert!(
        seeds.end - seeds.start < SEEDS || checks.iter().all(|count| *count >= 50),
        "a property was hardly checked: {checks:?}"
    );
}
