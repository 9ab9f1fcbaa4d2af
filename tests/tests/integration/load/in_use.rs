//! Runs on a cluster that has other users: interruptions, `clean`, `rotate` and rate limits.

use std::io::Write as _;
use std::process::{Command, Stdio};

use anyhow::{Context as _, ensure};
use chancery_api::chancery::invite::v1::ListInvitationsRequest;
use chancery_api::chancery::invite::v1::invitations_client::InvitationsClient;
use chancery_api::spire::api::server::agent::v1::CreateJoinTokenRequest;
use chancery_api::spire::api::server::agent::v1::agent_client::AgentClient;
use chancery_api::spire::api::server::localauthority::v1::GetX509AuthorityStateRequest;
use chancery_api::spire::api::server::localauthority::v1::local_authority_client::LocalAuthorityClient;
use chancery_load::report::Report;
use chancery_tests::cluster::{Cluster, LIMIT, Node, Options, entry_ids, text};
use chancery_tests::host::Host;
use chancery_tests::tls::connect_admin;

use super::{agents, check_output, load, run};

/// A node with a real host, an entry that looks like a run's, and an unused join token.
async fn cluster_in_use(extra: &str) -> anyhow::Result<(Cluster, Host)> {
    let cluster = Cluster::start(&Options {
        nodes: 1,
        keys: "memory",
        extra,
        ..Options::default()
    })?;
    let host = Host::start(&cluster).await?;
    host.serves().await?;
    let node = &cluster.nodes()[0];
    let entry = host.entry(&cluster, "/load/0123abcd/agent-0/0", 7);
    cluster.create(node, vec![entry]).await?;
    let request = CreateJoinTokenRequest {
        ttl: 3600,
        ..Default::default()
    };
    AgentClient::new(connect_admin(&node.admin_socket).await?)
        .create_join_token(request)
        .await?;
    Ok((cluster, host))
}

/// The IDs of all entries, agents and tokens.
async fn contents(node: &Node) -> anyhow::Result<Vec<String>> {
    let listed = InvitationsClient::new(connect_admin(&node.admin_socket).await?)
        .list_invitations(ListInvitationsRequest::default())
        .await?;
    let tokens = listed
        .into_inner()
        .invitations
        .into_iter()
        .map(|token| token.id);
    let agents = agents(node)
        .await?
        .into_iter()
        .filter_map(|agent| Some(agent.id?.path));
    Ok(tokens.chain(agents).chain(entry_ids(node).await?).collect())
}

#[tokio::test(flavor = "multi_thread")]
async fn load_interrupted_reports_and_removes_its_join_tokens() -> anyhow::Result<()> {
    let (cluster, _host) = cluster_in_use("").await?;
    let before = contents(&cluster.nodes()[0]).await?;
    let folder = tempfile::tempdir()?;
    let flags = [
        "--rate=2",
        "--duration=1m",
        "--exec=500ms: kill -INT $PPID",
        "--exec=59s: true",
        "--report",
    ];
    let output = run(&cluster, "attest", &flags)?
        .arg(folder.path())
        .output()?;
    check_output(&output, 1, "attest: stopped after")?;
    let report = Report::read(folder.path())?;
    ensure!(
        report.measured_s < 50.0 && report.pause_max_ms < 50_000.0 && report.events.len() == 1,
        "{report:?}"
    );
    ensure!(contents(&cluster.nodes()[0]).await? == before);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn load_clean_after_killed_run_removes_only_what_it_created() -> anyhow::Result<()> {
    let (cluster, _host) = cluster_in_use("").await?;
    let node = &cluster.nodes()[0];
    let before = contents(node).await?;
    // The run waits for its start time, so it is killed without a call in progress.
    let flags = [
        "--rate=2",
        "--duration=1m",
        "--start-at=2099-01-01T00:00:00Z",
    ];
    let mut running = run(&cluster, "attest", &flags)?.spawn()?;
    let clean = |flags: &[&str]| {
        anyhow::Ok(
            load(&["clean", "-server", &node.api, "-socketPath"])?
                .arg(&node.admin_socket)
                .args(flags)
                .output()?,
        )
    };
    let counts = "10 entries, 4 agents, 120 join tokens and 0 swarms";
    let prepared = super::eventually("all tokens", LIMIT, || async {
        Ok(text(&clean(&["-dryRun"])?).contains(counts).then_some(()))
    })
    .await;
    running.kill()?;
    running.wait()?;
    prepared?;

    check_output(&load(&["clean"])?.output()?, 2, "required")?;
    check_output(&clean(&[])?, 0, &format!("removed {counts}"))?;
    ensure!(contents(node).await? == before);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn load_rotate_on_cluster_in_use_warns_and_asks_at_a_terminal() -> anyhow::Result<()> {
    let (cluster, _host) = cluster_in_use("").await?;
    let client = LocalAuthorityClient::new(connect_admin(&cluster.nodes()[0].admin_socket).await?);
    let active = async || {
        let state = client
            .clone()
            .get_x509_authority_state(GetX509AuthorityStateRequest {})
            .await?;
        anyhow::Ok(state.into_inner().active)
    };
    let before = active().await?;
    let mut rotate = run(&cluster, "rotate", &[])?;
    let words = std::iter::once(rotate.get_program()).chain(rotate.get_args());
    let line: Vec<_> = words.map(|word| format!("'{}'", word.display())).collect();
    let mut terminal = Command::new("script")
        .args(["-qec", &line.join(" "), "/dev/null"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()?;
    let mut keyboard = terminal.stdin.take().context("no input")?;
    keyboard.write_all(b"no\n")?;
    let output = terminal.wait_with_output()?;
    ensure!(
        output.status.code() == Some(1) && text(&output).contains("not confirmed"),
        "{}",
        text(&output)
    );
    ensure!(active().await? == before);

    let refused = rotate.output()?;
    ensure!(!refused.status.success() && text(&refused).contains("add --yes"));
    ensure!(active().await? == before);

    let output = text(&rotate.arg("--yes").output()?);
    ensure!(
        output.contains("2 hosts and entries of other users"),
        "{output}"
    );
    ensure!(active().await? != before);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn load_delayed_by_a_rate_limit_names_it() -> anyhow::Result<()> {
    // A rate that even a busy machine exceeds. For X.509-SVIDs, the burst alone would be 500.
    let rule = "[[ratelimit.rules]]\nmethods = [\"NewJWTSVID\"]\ncallers = [\"127.0.0.0/8\"]\nper_second = 2\n";
    let (cluster, _host) = cluster_in_use(rule).await?;
    let flags = [
        "--set=agents=1",
        "--set=api=chancery",
        "--rate=5",
        "--duration=3s",
    ];
    let output = text(&run(&cluster, "jwt", &flags)?.output()?);
    ensure!(output.contains("limited by: a rate limit"), "{output}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn load_slowed_by_a_rate_limit_names_it_during_the_set_up() -> anyhow::Result<()> {
    let rule = "[[ratelimit.rules]]\nmethods = [\"AttestAgent\"]\ncallers = [\"127.0.0.0/8\"]\nper_second = 1\n";
    let (cluster, _host) = cluster_in_use(rule).await?;
    let log = tempfile::NamedTempFile::new()?;
    // The set-up would take five minutes.
    let mut running = run(
        &cluster,
        "hosts",
        &["--set=agents=300", "--set=sources=one"],
    )?
    .stderr(log.reopen()?)
    .spawn()?;
    let warned = super::eventually("the warning", LIMIT, || async {
        let printed = std::fs::read_to_string(log.path())?;
        Ok(printed
            .contains("the set-up is slowed by a rate limit")
            .then_some(()))
    })
    .await;
    running.kill()?;
    running.wait()?;
    warned
}
