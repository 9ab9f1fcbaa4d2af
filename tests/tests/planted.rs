//! Checks that each planted bug of `tests/planted` is caught by the test that its patch names.
//!
//! `make planted` plants all of them, `make planted ONLY=name,name` the named ones.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use chancery_tests::cluster::root;
use chancery_tests::planted::{Copy, Plant, Test, Trials};

/// Seeds that the copy must pass without a bug; the simulation's own test runs more.
const SOUND_SEEDS: u64 = 20;

/// Bugs selected by name; `None` for all.
fn wanted() -> Option<Vec<String>> {
    let named = std::env::var("CHANCERY_PLANTED").unwrap_or_default();
    match named.as_str() {
        "" | "all" => None,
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
    let mut plants = Plant::all(&root().join("tests/planted"))?;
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
    for (test, (seeds, limit)) in tests(&plants) {
        trials.passes(test, seeds, limit * 2).await?;
        println!("nothing planted: {test} passes");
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
