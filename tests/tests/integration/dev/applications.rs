//! What a developer or a supervisor can do without root and without a role.

use anyhow::ensure;

use super::run::Home;

/// Runs one function of `applications.sh` with a new cluster.
async fn scenario(name: &str) -> anyhow::Result<()> {
    let home = Home::new()?;
    let mut run = home.dev("-nodes 1 -keys disk -swarms -output json")?;
    let dev = run.json().await?;
    let script = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/tests/integration/dev/applications.sh"
    );
    let output = home.shell(&dev, &format!("bash '{script}' {name}")).await?;
    ensure!(output.ends_with("passed\n"), "{output}");
    Ok(())
}

#[tokio::test]
async fn swarm_commands_with_the_svid_of_a_minter_need_no_role() -> anyhow::Result<()> {
    scenario("minter").await
}

#[tokio::test]
async fn fetch_with_a_mistyped_id_names_the_identities() -> anyhow::Result<()> {
    scenario("mistyped_id").await
}

#[tokio::test]
async fn explain_without_root_shows_nothing_of_others() -> anyhow::Result<()> {
    scenario("explain_without_root").await
}
