//! Agents that systemd stops. The D-Bus is real, and systemd's list of jobs is a mock.

use std::process::Stdio;

use anyhow::{Context as _, ensure};
use chancery_api::chancery::inspect::v1::inspect_client::InspectClient;
use chancery_api::chancery::inspect::v1::{Filter, Host as Listed, SearchRequest};
use chancery_api::chancery::watch::v1::StopReason;
use chancery_tests::cluster::{Cluster, eventually};
use chancery_tests::host::Host;
use chancery_tests::tls::connect_admin;
use futures::TryStreamExt as _;
use rustix::process::{Signal, kill_process};
use zbus::connection::Builder;
use zbus::{MessageStream, ObjectPath};

use super::{LIMIT, start};

/// Starts an agent as a unit, and stops it while systemd has this job. Returns the path of its ID.
async fn stop_during(cluster: &Cluster, unit: &str, job_type: &str) -> anyhow::Result<String> {
    let mut host = Host::start(cluster).await?;
    host.serves().await?;
    host.kill()?;
    let address = format!("unix:path={}", host.dir().join("bus").display());
    let _bus = tokio::process::Command::new("dbus-daemon")
        .args(["--session", "--nofork", &format!("--address={address}")])
        .stderr(Stdio::null())
        .kill_on_drop(true)
        .spawn()?;
    let mut calls = eventually("the bus", LIMIT, || async {
        let bus = Builder::address(address.as_str()).name("org.freedesktop.systemd1");
        Ok(Some(bus.build_message_stream().await?))
    })
    .await?;
    let is_connected = async |wanted: bool| {
        let hosts = hosts(cluster, Filter::default()).await?;
        let contact = hosts.last().and_then(|host| host.contact);
        anyhow::Ok((contact.is_some_and(|contact| contact.is_connected) == wanted).then_some(()))
    };
    eventually("the end of its stream", LIMIT, || is_connected(false)).await?;
    let variable = format!("DBUS_SYSTEM_BUS_ADDRESS={address}");
    host.run_agent_under(&["env", "INVOCATION_ID=1", &variable], &[])?;
    host.serves().await?;
    eventually("its stream", LIMIT, || is_connected(true)).await?;

    kill_process(host.pid()?, Signal::TERM)?;
    let answer = async {
        loop {
            let call = MessageStream::try_next(&mut calls)
                .await?
                .context("a call")?;
            let header = call.header();
            if header
                .member()
                .is_some_and(|name| name.as_str() == "ListJobs")
            {
                let path = || ObjectPath::try_from("/org/freedesktop/systemd1");
                let jobs = vec![(1_u32, unit, job_type, "waiting", path()?, path()?)];
                zbus::Connection::from(&calls).reply(&header, &jobs).await?;
                return anyhow::Ok(());
            }
        }
    };
    tokio::time::timeout(LIMIT, answer).await??;
    ensure!(host.ends().await?.success(), "{}", host.log());
    Ok(host.parent().to_owned())
}

async fn hosts(cluster: &Cluster, filter: Filter) -> anyhow::Result<Vec<Listed>> {
    let mut client = InspectClient::new(connect_admin(&cluster.nodes()[0].admin_socket).await?);
    let request = SearchRequest {
        filter: Some(filter),
        ..SearchRequest::default()
    };
    Ok(client.list_hosts(request).await?.into_inner().hosts)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hosts_silent_names_a_failed_restart_of_the_agent_but_no_power_off() -> anyhow::Result<()> {
    let cluster = start(1)?;
    stop_during(&cluster, "poweroff.target", "start").await?;
    let failed = stop_during(&cluster, "chancery-agent.service", "restart").await?;
    stop_during(&cluster, "reboot.target", "start").await?;

    let all = hosts(&cluster, Filter::default()).await?;
    let reasons = Vec::from_iter(
        all.iter()
            .filter_map(|host| Some(host.contact?.stop_reason())),
    );
    let expected = [
        StopReason::PowerOff,
        StopReason::AgentOnly,
        StopReason::Reboot,
    ];
    ensure!(reasons == expected, "{reasons:?}");

    cluster
        .condition(&cluster.nodes()[0], "hosts_silent")
        .await?;
    let filter = Filter {
        silent: true,
        ..Filter::default()
    };
    let silent = hosts(&cluster, filter).await?;
    ensure!(
        matches!(&silent[..], [only] if only.id.ends_with(&failed)),
        "{silent:?}"
    );
    Ok(())
}
