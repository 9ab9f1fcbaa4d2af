//! External plugins on SPIRE's SDK, in real servers and agents: their life cycle, attestors, stores
//! and the agent's keys.

mod agent;
mod server;

use std::path::Path;

use anyhow::Context as _;
use chancery_tests::cluster::{Cluster, LIMIT, Options, eventually};
use chancery_tests::go;
use chancery_tests::plugins::{MODULE, TestPlugin};

#[test]
fn go_plugins_pass_vet_and_gofmt() -> anyhow::Result<()> {
    go::check(MODULE)
}

fn cluster(nodes: usize, extra: &str) -> anyhow::Result<Cluster> {
    Cluster::start(&Options {
        nodes,
        keys: "disk",
        extra,
        ..Options::default()
    })
}

async fn until(what: &str, check: impl Fn() -> anyhow::Result<bool>) -> anyhow::Result<()> {
    eventually(what, LIMIT, || async { Ok(check()?.then_some(())) }).await
}

/// Waits until a plugin has recorded `count` events that begin with `start`.
async fn recorded(plugin: &TestPlugin, start: &str, count: usize) -> anyhow::Result<()> {
    let waited = until(start, || Ok(plugin.events(start).len() >= count)).await;
    waited.with_context(|| format!("{:?}", plugin.events("")))
}

/// Waits until the process of the plugin's last start has ended.
async fn ended(plugin: &TestPlugin) -> anyhow::Result<()> {
    let (_, event) = plugin.events("configured").pop().context("a start")?;
    let process = Path::new("/proc").join(event.split(' ').nth(1).context("a PID")?);
    // A zombie has no program.
    until("the plugin's end", || Ok(!process.join("exe").exists())).await
}
