//! `explain` of the server and of the agent, and the search by prefix.

use anyhow::ensure;
use chancery_tests::cluster::{LIMIT, eventually};

use super::run::Home;

const AGENT: &str = "spiffe://example.org/spire/agent/x509pop/dev";

#[tokio::test]
async fn explain_names_what_each_near_entry_lacks() -> anyhow::Result<()> {
    let home = Home::new()?;
    let mut run = home.dev("-nodes 1 -keys disk -output json")?;
    let dev = run.json().await?;
    ensure!(
        dev["console"]
            .as_str()
            .is_some_and(|url| url.starts_with("http://127.0.0.1:")),
        "{dev}"
    );
    let shell = async |script: &str| {
        home.shell(&dev, &script.replace('@', "spiffe://example.org"))
            .await
    };
    let create = "chancery entry create -selector unix:uid:$(id -u)";
    shell(&format!(
        "{create} -parentID {AGENT} -spiffeID @/x/group -selector unix:gid:4242"
    ))
    .await?;
    shell(&format!("{create} -parentID @/elsewhere -spiffeID @/x/far")).await?;
    let explain = format!("chancery explain -agent {AGENT} -selector unix:uid:$(id -u)");

    let by_server = shell(&explain).await?;
    for part in [
        "/me ",
        "selector: ",
        "unix:gid:4242",
        "parent: ",
        "/elsewhere",
    ] {
        ensure!(by_server.contains(part), "no {part:?}: {by_server}");
    }
    let by_agent = eventually("the agent to have the entry", LIMIT, async || {
        Ok(Some(shell("chancery-agent explain -pid $$").await?)
            .filter(|text| text.contains("/x/group")))
    });
    let by_agent = by_agent.await?;
    ensure!(
        by_agent.contains("/me ") && by_agent.contains("unix:gid:4242"),
        "{by_agent}"
    );

    let warned =
        shell("chancery entry create -parentID @/h -spiffeID @/star -selector 'unix:uid:*' 2>&1")
            .await?;
    ensure!(
        warned.contains("warning") && warned.contains("Entry ID"),
        "{warned}"
    );
    let found = shell("chancery entry show -spiffeIDPrefix @/x/").await?;
    ensure!(found.starts_with("Found 2 entries"), "{found}");
    shell(&format!("chancery agent ban -spiffeID {AGENT}")).await?;
    let banned = shell(&explain).await?;
    ensure!(banned.contains("ban: "), "{banned}");
    Ok(())
}

#[tokio::test]
async fn explain_by_root_in_a_container_is_refused() -> anyhow::Result<()> {
    let home = Home::new()?;
    let mut run = home.dev("-nodes 1 -keys disk -output json")?;
    let dev = run.json().await?;

    let script = "! unshare --pid --fork chancery-agent explain -pid $$ 2>&1";
    let refusal = home.shell(&dev, script).await?;

    ensure!(refusal.contains("PID namespace"), "{refusal}");
    Ok(())
}
