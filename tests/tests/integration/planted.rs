//! Checks that the patches of `tests/planted` still fit the code. `make planted` builds them.

use anyhow::ensure;
use chancery_tests::cluster::root;
use chancery_tests::planted::{Plant, fits};

#[test]
fn planted_patches_apply_and_are_documented() -> anyhow::Result<()> {
    let plants = Plant::all(&root().join("tests/planted"))?;
    ensure!(!plants.is_empty(), "tests/planted has no patches");
    let page = std::fs::read_to_string(root().join("docs/contributing/testing.md"))?;
    for plant in &plants {
        fits(&root(), plant)?;
        ensure!(
            page.contains(&format!("| `{}` |", plant.name)),
            "docs/contributing/testing.md has no row for the planted bug {}",
            plant.name
        );
    }
    Ok(())
}
