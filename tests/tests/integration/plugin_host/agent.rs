//! Plugins of the agent.

use anyhow::{Context as _, ensure};
use chancery_api::spire::api::types::Selector;
use chancery_tests::cluster::{Cluster, Options, text};
use chancery_tests::host::{Host, Setup};
use chancery_tests::plugins::TestPlugin;

use super::{cluster, ended, recorded, until};

async fn join(cluster: &Cluster, more: &str) -> anyhow::Result<Host> {
    let setup = Setup {
        more,
        ..Setup::of(cluster)
    };
    let host = Host::join(cluster, setup).await?;
    host.serves().await?;
    Ok(host)
}

fn svids(host: &Host) -> anyhow::Result<String> {
    host.run(&["api", "fetch", "x509", "-timeout", "20s"])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn workload_attestor_plugin_that_fails_loses_only_its_selectors() -> anyhow::Result<()> {
    let plugin = TestPlugin::new("agent/WorkloadAttestor", "process")?;
    let cluster = cluster(1, "")?;
    let mut host = join(&cluster, plugin.table()).await?;
    let by_uid = host.entry(&cluster, "/by-uid", rustix::process::getuid().as_raw());
    let mut by_name = cluster.entry(host.parent(), "/by-name");
    by_name.selectors = vec![Selector {
        r#type: "process".into(),
        value: "name:chancery-agent".into(),
    }];
    cluster
        .create(&cluster.nodes()[0], vec![by_uid, by_name])
        .await?;
    for (fault, starts) in [("error", 1), ("invalid", 2), ("crash", 3), ("hang", 4)] {
        until("both SVIDs", || Ok(svids(&host)?.contains("Received 2"))).await?;
        plugin.set_fault(fault)?;
        let received = svids(&host)?;
        ensure!(
            received.contains("/by-uid") && !received.contains("/by-name"),
            "{fault}"
        );
        plugin.set_fault("")?;
        recorded(&plugin, "configured", starts).await?;
        ensure!(plugin.events("configured").len() == starts, "{fault}");
    }
    let error = "workloadattestor(process): the test says no";
    host.logged(error).await?;
    host.kill()?;
    ended(&plugin).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn svid_store_plugin_receives_puts_and_deletions_in_order() -> anyhow::Result<()> {
    let plugin = TestPlugin::new("agent/SVIDStore", "safe")?;
    let cluster = cluster(1, "")?;
    let mut host = join(&cluster, plugin.table()).await?;
    let entry = |verb: &str, tag: &str| {
        let line = format!(
            "entry {verb} -entryID e -parentID spiffe://example.org{} -spiffeID spiffe://example.org/db \
             -storeSVID -selector safe:name:db -selector safe:tag:{tag}",
            host.parent()
        );
        cluster.json(&cluster.nodes()[0], &Vec::from_iter(line.split(' ')))
    };
    let put = |tag| format!("put [\"name:db\" \"tag:{tag}\"] spiffe://example.org/db roots=1");
    let delete = |tag| format!("delete [\"name:db\" \"tag:{tag}\"]");
    plugin.set_fault("crash")?;
    entry("create", "a")?;
    recorded(&plugin, "configured", 2).await?;
    plugin.set_fault("")?;
    recorded(&plugin, &put("a"), 1).await?;
    entry("update", "b")?;
    recorded(&plugin, &put("b"), 1).await?;

    host.kill()?;
    cluster.json(&cluster.nodes()[0], &["entry", "delete", "-entryID", "e"])?;
    host.run_agent(&[])?;
    recorded(&plugin, &delete("b"), 1).await?;
    let mut events: Vec<_> = plugin
        .events("")
        .into_iter()
        .map(|(_, event)| event)
        .collect();
    events.retain(|event| event.contains("tag:"));
    events.dedup();
    ensure!(
        events == [put("a"), delete("a"), put("b"), delete("b")],
        "{events:?}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn key_manager_plugin_keeps_the_key_through_renewals_and_restarts() -> anyhow::Result<()> {
    let plugin = TestPlugin::new("agent/KeyManager", "keys")?;
    let cluster = Cluster::start(&Options {
        nodes: 1,
        keys: "disk",
        extra: "[issuance]\nagent_ttl = '20s'\n",
        ..Options::default()
    })?;
    let mut host = join(&cluster, plugin.table()).await?;
    let state = |host: &Host| -> anyhow::Result<serde_json::Value> {
        Ok(serde_json::from_slice(&std::fs::read(host.state())?)?)
    };
    let first = state(&host)?;
    ensure!(
        first["key"] == "" && first["key_manager"] == true,
        "{first}"
    );

    // A failed renewal leaves the current key alone.
    plugin.set_fault("invalid")?;
    recorded(&plugin, "configured", 2).await?;
    plugin.set_fault("")?;
    until("a renewal", || Ok(state(&host)?["chain"] != first["chain"])).await?;
    ensure!(plugin.events("generated agent-svid-A").len() == 1);
    host.logged("the signature does not match the key").await?;

    // The join token is used, so only the stored key can connect.
    host.kill()?;
    host.run_agent(&[])?;
    let entry = host.entry(&cluster, "/web", rustix::process::getuid().as_raw());
    cluster.create(&cluster.nodes()[0], vec![entry]).await?;
    until("an SVID", || Ok(svids(&host)?.contains("/web"))).await?;
    recorded(&plugin, "generated agent-svid-A", 2).await?;

    host.kill()?;
    for slot in ["A", "B"] {
        std::fs::remove_file(plugin.dir().join(format!("agent-svid-{slot}.key")))?;
    }
    let token = cluster.token(&cluster.nodes()[0]).await?;
    std::fs::write(host.dir().join("token"), &token)?;
    host.run_agent(&[])?;
    until("a new agent", || {
        Ok(state(&host)?["id"].to_string().contains(&token))
    })
    .await?;
    host.logged("no key manager has the key").await?;
    Ok(())
}

#[test]
fn validate_with_a_wrong_checksum_names_the_plugin() -> anyhow::Result<()> {
    let plugin = TestPlugin::new("agent/SVIDStore", "safe")?;
    let (dir, table) = (plugin.dir().display(), plugin.table());
    let config = format!(
        "trust_domain = 'example.org'\nservers = '127.0.0.1:1'\ninsecure_bootstrap = true\n\
         data_dir = '{dir}/data'\nsocket_path = '{dir}/api.sock'\n{table}plugin_checksum = '{}'",
        "0".repeat(64)
    );
    let path = plugin.dir().join("agent.toml");
    std::fs::write(&path, config)?;
    let program = chancery_tests::cluster::bin_dir()?.join("chancery-agent");
    for verb in ["validate", "run"] {
        let args = [verb, "-config", path.to_str().context("a path")?];
        let output = std::process::Command::new(&program).args(args).output()?;
        let said = text(&output);
        ensure!(
            !output.status.success() && said.contains("SVIDStore \"safe\""),
            "{said}"
        );
        ensure!(
            said.contains("plugin_checksum") && plugin.events("").is_empty(),
            "{said}"
        );
    }
    Ok(())
}
