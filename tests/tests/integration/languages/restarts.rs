//! The libraries keep their streams' identities while the agent restarts.

use anyhow::ensure;
use chancery_tests::cluster::{Cluster, LIMIT, Options, eventually};
use chancery_tests::host::Host;
use chancery_tests::library::State;

use super::{Workloads, id};

/// Waits until each library has another certificate than `before`, which shows that its stream is open.
async fn renewed(workloads: &mut Workloads, before: &[State]) -> anyhow::Result<Vec<State>> {
    let is_renewed = |at: usize, state: &State| state.serial != before[at].serial;
    let states = workloads
        .until_state("a new certificate", is_renewed)
        .await?;
    for (state, language) in states.iter().zip(workloads.languages()) {
        ensure!(state.id == id(language), "{language}: {state:?}");
    }
    Ok(states)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn workloads_during_restarts_of_their_agent_keep_their_identities() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&Options {
        nodes: 1,
        ..Options::default()
    })?;
    let mut host = Host::start(&cluster).await?;
    host.serves().await?;
    let mut workloads = Workloads::start(&cluster, &host).await?;
    let first = workloads.states().await?;

    host.kill()?;
    workloads.connect_all().await?;
    host.run_agent(&[])?;
    let second = renewed(&mut workloads, &first).await?;

    let node = cluster.nodes()[0].id.clone();
    cluster.signal(&node, rustix::process::Signal::KILL.as_raw())?;
    host.kill()?;
    host.run_agent(&[])?;
    let socket = host.socket().display().to_string();
    let all = format!("Received {} svids", second.len());
    eventually("the SVIDs from before the restart", LIMIT, || async {
        let fetched = host.run(&["api", "fetch", "x509", "-socketPath", &socket])?;
        Ok(fetched.contains(&all).then_some(()))
    })
    .await?;
    ensure!(workloads.states().await? == second);
    workloads.connect_all().await?;

    cluster.restart(&node, &[])?;
    renewed(&mut workloads, &second).await?;
    Ok(())
}
