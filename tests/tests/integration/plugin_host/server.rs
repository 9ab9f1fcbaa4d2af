//! Plugins of the server.

use anyhow::{Context as _, ensure};
use chancery_tests::cluster::{Cluster, Node, text};
use chancery_tests::host::{Host, Setup};
use chancery_tests::plugins::TestPlugin;
use rustix::process::Signal;

use super::{cluster, ended, recorded, until};

fn restarts(node: &Node) -> anyhow::Result<f64> {
    node.metric(|line| line.starts_with("chancery_plugin_restarts_total"))
}

fn prepare_root(cluster: &Cluster, node: &Node) -> anyhow::Result<()> {
    cluster.authority(node, "x509", "prepare", "").map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn notifier_and_publisher_receive_bundles_only_on_the_leader() -> anyhow::Result<()> {
    let notifier = TestPlugin::new("server/Notifier", "notes")?;
    let publisher = TestPlugin::new("server/BundlePublisher", "web")?;
    let cluster = Cluster::start(&chancery_tests::cluster::Options {
        extra: &[notifier.table(), publisher.table()].concat(),
        ..Default::default()
    })?;
    let leader = cluster.node(&cluster.leader(&cluster.nodes()[0]).await?)?;
    let bundle = |event, roots| {
        format!("bundle {event} example.org roots={roots} as spiffe://example.org/spire/server")
    };
    recorded(&notifier, &bundle("loaded", 1), 1).await?;
    recorded(&publisher, &bundle("published", 1), 1).await?;
    prepare_root(&cluster, leader)?;
    for (plugin, event) in [(&notifier, "updated"), (&publisher, "published")] {
        recorded(plugin, &bundle(event, 2), 1).await?;
        let events = plugin.events(&bundle(event, 2));
        ensure!(events.iter().all(|(pid, _)| *pid == leader.pid));
        recorded(plugin, "configured", 3).await?;
    }
    ensure!(leader.metric(|line| line.starts_with("spire_server_test_calls"))? >= 2.0);
    leader.logged("test plugin is configured").await?;
    leader.logged("test plugin prints").await?;

    cluster.signal(&leader.id, Signal::TERM.as_raw())?;
    recorded(&notifier, &bundle("loaded", 2), 1).await?;
    ensure!(notifier.events(&bundle("loaded", 2))[0].0 != leader.pid);
    recorded(&notifier, "closed", 1).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn plugin_that_crashes_or_hangs_is_restarted_and_reported() -> anyhow::Result<()> {
    let plugin = TestPlugin::new("server/Notifier", "notes")?;
    let cluster = cluster(1, plugin.table())?;
    let node = &cluster.nodes()[0];
    recorded(&plugin, "bundle loaded", 1).await?;

    plugin.set_fault("hang")?;
    prepare_root(&cluster, node)?;
    until("a restart", || Ok(restarts(node)? >= 1.0)).await?;
    plugin.set_fault("crash")?;
    until("a report", || {
        let status = text(&cluster.cli(node, &["cluster", "status"])?);
        Ok(status.contains("the plugin Notifier \"notes\" does not run: its process ended"))
    })
    .await?;
    cluster.json(
        node,
        &["x509", "mint", "-spiffeID", "spiffe://example.org/a"],
    )?;

    plugin.set_fault("")?;
    recorded(&plugin, "bundle updated example.org roots=2", 1).await?;
    cluster.signal(&node.id, Signal::KILL.as_raw())?;
    ended(&plugin).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn plugin_data_file_changed_reconfigures_the_running_plugin() -> anyhow::Result<()> {
    let plugin = TestPlugin::new("server/Notifier", "notes")?;
    let (table, data) = plugin
        .table()
        .split_once("plugin_data = ")
        .context("data")?;
    let path = plugin.dir().join("data.hcl");
    let data = data.trim().trim_matches('\'');
    std::fs::write(&path, data)?;
    let cluster = cluster(
        1,
        &format!("{table}plugin_data_file = '{}'", path.display()),
    )?;
    let node = &cluster.nodes()[0];
    recorded(&plugin, "bundle loaded", 1).await?;

    std::fs::write(&path, "note = \"no dir\"")?;
    cluster.signal(&node.id, Signal::USR1.as_raw())?;
    until("the error", || {
        Ok(cluster.logs().contains("dir is required"))
    })
    .await?;
    std::fs::write(&path, format!("\u{feff}{data}\r\nnote = \"new\"\r\n"))?;
    recorded(&plugin, "configured", 2).await?;
    let events = plugin.events("configured");
    ensure!(
        events[1].1 == events[0].1.replace("\"\"", "\"new\""),
        "{events:?}"
    );
    ensure!(restarts(node)? == 0.0);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_attestor_plugins_attest_each_name_once_in_the_cluster() -> anyhow::Result<()> {
    let server = TestPlugin::new("server/NodeAttestor", "named")?;
    let cluster = cluster(3, server.table())?;
    let [first, second, _] = cluster.nodes() else {
        anyhow::bail!("three nodes");
    };
    let agent = TestPlugin::new("agent/NodeAttestor", "named")?;
    let start = |name: &str, node: &Node| {
        std::fs::write(agent.dir().join("name"), name)?;
        Host::with(Setup {
            servers: format!("'{}'", node.api),
            more: agent.table(),
            ..Setup::of(&cluster)
        })
    };
    let host = start("one", first)?;
    host.serves().await?;
    let id = "spiffe://example.org/spire/agent/named/one";
    let shown = text(&cluster.cli(first, &["agent", "show", "-spiffeID", id])?);
    for expected in [": named\n", "named:name:one", "named:from:[127.0.0.1]"] {
        ensure!(shown.contains(expected), "{shown}");
    }

    let mut copy = start("one", second)?;
    ensure!(!copy.ends().await?.success());
    let refusal = "nodeattestor(named): the name was used before";
    copy.logged(refusal).await?;
    ensure!(restarts(second)? == 0.0);

    // An ID of another trust domain. Join tokens still work.
    server.set_fault("invalid")?;
    let host = start("two", second)?;
    let is_logged = || Ok(cluster.logs().contains("is in another trust domain"));
    until("the refusal", is_logged).await?;
    until("a restart", || Ok(restarts(second)? >= 1.0)).await?;
    Host::start(&cluster).await?.serves().await?;
    server.set_fault("")?;
    host.serves().await?;
    Ok(())
}
