//! Checks that each planted bug of `tests/planted` is caught by the test that its patch names.
//!
//! `make test` plants three of them, `make test-long` and `make planted` all; `make planted
//! ONLY=name,name` plants the named ones.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use chancery_tests::cluster::{long, root};
use chancery_tests::planted::{Copy, Plant, Test, Trials, fits};

/// The bugs that `make test` plants: those that a simulation catches with its first seeds, and one
/// that needs only the store.
const QUICK: [&str; 3] = [
    "node-id-reused",
    "quota-of-silent-node-freed",
    "read-without-barrier",
];

/// Seeds that the copy must pass without a bug; the simulation's own test runs more.
const SOUND_SEEDS: u64 = 20;

fn plants() -> anyhow::Result<Vec<Plant>> {
    Plant::all(&root().join("tests/planted"))
}

/// Bugs selected by name; empty for all.
fn wanted() -> Option<Vec<String>> {
    let named = std::env::var("CHANCERY_PLANTED").unwrap_or_default();
    match named.as_str() {
        "all" => None,
        "" if long() => None,
        "" => Some(QUICK.map(str::to_owned).to_vec()),
        names => Some(names.split(',').map(str::to_owned).collect()),
    }
}

/// The tests that catch bugs, each with its number of seeds without a bug and its time limit with
/// one.
fn tests(plants: &[Plant]) -> BTreeMap<&Test, (Option<u64>, Duration)> {
    let mut tests = BTreeMap::new();
    for plant in plants {
        let seeds = plant.seeds.map(|_| SOUND_SEEDS);
        let (_, limit) = tests.entry(&plant.test).or_insert((seeds, Duration::ZERO));
        *limit = plant.limit.max(*limit);
    }
    tests
}

#[tokio::test]
async fn planted_bugs_are_caught() -> anyhow::Result<()> {
    let mut plants = plants()?;
    let wanted = wanted();
    if let Some(names) = &wanted {
        for name in names {
            ensure!(
                plants.iter().any(|plant| plant.name == *name),
                "there is no tests/planted/{name}.patch"
            );
        }
        plants.retain(|plant| names.contains(&plant.name));
    }
    let target = Path::new(env!("CARGO_TARGET_TMPDIR")).parent();
    let folder = target.context("a target folder")?.join("planted");
    let trials = Trials::new(Copy::of(&root(), &folder)?);
    // `make test` already runs these tests without a bug.
    if wanted.is_none_or(|names| names != QUICK) {
        for (test, (seeds, limit)) in tests(&plants) {
            trials.passes(test, seeds, limit * 2).await?;
            println!("nothing planted: {test} passes");
        }
    }
    let (mut missed, mut table) = (Vec::new(), String::new());
    for plant in &plants {
        match trials.catches(plant).await {
            Ok(catch) => {
                println!("planted {}: caught by {:?} {catch}", plant.name, plant.says);
                table += &format!("| `{}` | {} | {catch} |\n", plant.name, plant.says);
            }
            Err(error) => {
                println!("{error:#}");
                missed.push(plant.name.as_str());
            }
        }
    }
    println!(
        "{table}planted bugs: {}, caught: {}",
        plants.len(),
        plants.len() - missed.len()
    );
    ensure!(missed.is_empty(), "not caught: {missed:?}");
    Ok(())
}

#[test]
fn planted_patches_apply_and_are_documented() -> anyhow::Result<()> {
    let plants = plants()?;
    let page = std::fs::read_to_string(root().join("docs/testing.md"))?;
    let mut named = BTreeSet::new();
    for plant in &plants {
        fits(&root(), plant)?;
        ensure!(
            page.contains(&format!("| `{}` |", plant.name)),
            "docs/testing.md has no row for the planted bug {}",
            plant.name
        );
        named.insert(plant.name.as_str());
    }
    for quick in QUICK {
        ensure!(
            named.contains(quick),
            "there is no tests/planted/{quick}.patch"
        );
    }
    Ok(())
}
