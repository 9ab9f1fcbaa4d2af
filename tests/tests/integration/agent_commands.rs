//! CLI commands that talk to a running agent.

use std::io::{BufRead as _, BufReader};
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::Stdio;

use anyhow::{Context as _, ensure};
use chancery_tests::cluster::{Cluster, LIMIT, Options, text};
use chancery_tests::host::Host;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, UnixStream};
use tokio::task::JoinSet;

/// A cluster, a host, and two entries for this user: `/first`, and `/second` with a hint.
async fn host() -> anyhow::Result<(Cluster, Host)> {
    let cluster = Cluster::start(&Options {
        nodes: 1,
        keys: "memory",
        ..Options::default()
    })?;
    let host = Host::start(&cluster).await?;
    let uid = rustix::process::geteuid().as_raw();
    let mut first = host.entry(&cluster, "/first", uid);
    first.id = "1".into();
    let mut second = host.entry(&cluster, "/second", uid);
    second.id = "2".into();
    second.hint = "db".into();
    let made = cluster.create(&cluster.nodes()[0], vec![first, second]);
    let made = made.await?;
    ensure!(made.iter().all(|(status, _)| status.code == 0), "{made:?}");
    host.serves().await?;
    Ok((cluster, host))
}

/// Forwards a TCP port to a socket, since the agent listens on no port. Returns its address.
async fn forward_tcp(socket: PathBuf) -> anyhow::Result<(String, JoinSet<()>)> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = format!("tcp://{}", listener.local_addr()?);
    let mut forwarding = JoinSet::new();
    forwarding.spawn(async move {
        let mut connections = JoinSet::new();
        while let Ok((mut client, _)) = listener.accept().await {
            let socket = socket.clone();
            connections.spawn(async move {
                let mut agent = UnixStream::connect(socket).await?;
                copy_bidirectional(&mut client, &mut agent).await
            });
        }
    });
    Ok((address, forwarding))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn agent_api_commands_print_same_output_as_spire() -> anyhow::Result<()> {
    let (_cluster, mut host) = host().await?;
    let out = host.dir().join("out");
    std::fs::create_dir(&out)?;
    let dir = out.to_str().context("a path")?;

    // `x509` is the default.
    let shown = host.run(&["api", "fetch", "-write", dir])?;
    ensure!(shown.starts_with("Received 2 svids after "), "{shown}");
    ensure!(
        shown.contains("SPIFFE ID:\t\tspiffe://example.org/second\nHint:\t\t\tdb\n"),
        "{shown}"
    );
    for (name, mode) in [
        ("svid.1.pem", 0o644),
        ("svid.1.key", 0o600),
        ("bundle.1.pem", 0o644),
    ] {
        ensure!(shown.contains(name), "{shown}");
        let found = std::fs::metadata(out.join(name))?.permissions().mode();
        ensure!(found & 0o777 == mode, "{name}: {found:o}");
    }
    ensure!(host.run(&["api", "fetch", "x509", "-silent"])?.is_empty());
    let json = host.run(&["api", "fetch", "x509", "-output", "json"])?;
    let json: serde_json::Value = serde_json::from_str(&json)?;
    ensure!(json["svids"][1]["hint"] == "db", "{json}");

    let shown = host.run(&["api", "fetch", "bundles", "-write", dir])?;
    ensure!(
        shown.contains("[spiffe://example.org] CA #1 Valid Until:\t"),
        "{shown}"
    );
    let roots = |name: &str| std::fs::read_to_string(out.join(name));
    ensure!(roots("bundle.example.org.pem")? == roots("bundle.1.pem")?);
    ensure!(roots("bundle.example.org.jwks")?.contains("\"kid\""));

    let fetched = [
        "api",
        "fetch",
        "jwt",
        "-audience",
        "db,web",
        "-spiffeID",
        "spiffe://example.org/second",
    ];
    let shown = host.run(&fetched)?;
    let token = shown.strip_prefix("token(spiffe://example.org/second):\n\t");
    let token = token
        .and_then(|rest| rest.lines().next())
        .context("a token")?;
    ensure!(
        shown.contains("bundle(spiffe://example.org):\n\t{"),
        "{shown}"
    );
    let judged = host.run(&["api", "validate", "jwt", "-audience", "web", "-svid", token])?;
    ensure!(
        judged.starts_with("SVID is valid.\nSPIFFE ID : spiffe://example.org/second\n"),
        "{judged}"
    );
    let wrong = [
        "api",
        "validate",
        "jwt",
        "-audience",
        "mail",
        "-svid",
        token,
    ];
    let refused = host.command(&wrong)?.output()?;
    ensure!(refused.status.code() == Some(1));
    ensure!(
        text(&refused).contains("SVID is not valid: "),
        "{}",
        text(&refused)
    );

    let mut watch = host
        .command(&["api", "watch"])?
        .stdout(Stdio::piped())
        .spawn()?;
    let mut lines = BufReader::new(watch.stdout.take().context("its output")?).lines();
    let first = lines.next().context("a line");
    watch.kill()?;
    watch.wait()?;
    let first = first??;
    ensure!(first.starts_with("Received 2 svids after "), "{first}");

    ensure!(host.run(&["healthcheck"])? == "Agent is healthy.\n");
    let (tcp, _forwarding) = forward_tcp(host.socket()).await?;
    for args in [
        &["api", "fetch", "x509"][..],
        &fetched,
        &["api", "fetch", "bundles"],
        &["api", "validate", "jwt", "-audience", "web", "-svid", token],
        &["healthcheck"],
        &["exec", "--", "true"],
    ] {
        let mut command = host.command(args)?;
        let output = command.env("SPIFFE_ENDPOINT_SOCKET", &tcp).output()?;
        ensure!(output.status.success(), "{args:?}: {}", text(&output));
    }
    host.kill()?;
    let dead = host.command(&["healthcheck"])?.output()?;
    ensure!(dead.status.code() == Some(1));
    ensure!(
        text(&dead).contains("agent is unhealthy: no agent serves at "),
        "{}",
        text(&dead)
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn agent_exec_after_agent_restart_renews_svid_files() -> anyhow::Result<()> {
    let (_cluster, mut host) = host().await?;
    let show = "openssl verify -CAfile \"$SVID_BUNDLE\" \"$SVID_CERT\" | sed 's|.*/||'";
    let script = format!(
        "trap '{}' HUP; echo ready; for _ in {{1..1200}}; do sleep 0.05; done",
        show.replace('\'', "'\\''")
    );
    let args = [
        "exec",
        "-signal",
        "HUP",
        "-spiffeID",
        "spiffe://example.org/second",
        "--",
        "bash",
        "-c",
        &script,
    ];
    let mut exec = host.command(&args)?.stdout(Stdio::piped()).spawn()?;
    let mut lines = BufReader::new(exec.stdout.take().context("its output")?).lines();
    ensure!(lines.next().context("a line")?? == "ready");
    // The new agent process has no cached SVIDs, so it requests new ones.
    host.kill()?;
    host.run_agent(&[])?;
    ensure!(lines.next().context("a line")?? == "svid.pem: OK");
    let pid = rustix::process::Pid::from_child(&exec);
    rustix::process::kill_process(pid, rustix::process::Signal::TERM)?;
    ensure!(exec.wait()?.code() == Some(143));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn api_fetch_partner_with_only_jwt_keys_is_left_out_of_x509() -> anyhow::Result<()> {
    let cluster = Cluster::start(&Options {
        nodes: 1,
        keys: "memory",
        ..Options::default()
    })?;
    let node = &cluster.nodes()[0];
    let host = Host::start(&cluster).await?;
    let own = cluster.cli(node, &["bundle", "show", "-format", "spiffe"])?;
    let mut bundle: serde_json::Value = serde_json::from_slice(&own.stdout)?;
    if let Some(keys) = bundle["keys"].as_array_mut() {
        keys.retain(|key| key["use"] == "jwt-svid");
    }
    let path = host.dir().join("partner.json").display().to_string();
    std::fs::write(&path, bundle.to_string())?;
    let set = [
        "bundle",
        "set",
        "-id",
        "spiffe://partner.test",
        "-format",
        "spiffe",
        "-path",
        &path,
    ];
    cluster.json(node, &set)?;
    let mut entry = host.entry(&cluster, "/web", rustix::process::geteuid().as_raw());
    entry.federates_with = vec!["partner.test".into()];
    chancery_tests::cluster::create(node, vec![entry]).await?;
    host.serves().await?;
    let fetch = || async {
        host.run(&["api", "fetch", "x509", "-output", "json"])
            .map(Some)
    };
    let x509 = chancery_tests::cluster::eventually("an SVID", LIMIT, fetch).await?;
    ensure!(!x509.contains("partner.test"), "{x509}");
    let bundles = host.run(&["api", "fetch", "bundles", "-output", "json"])?;
    let bundles: serde_json::Value = serde_json::from_str(&bundles)?;
    let has_partner = |kind: usize| {
        bundles[kind]["bundles"]
            .get("spiffe://partner.test")
            .is_some()
    };
    ensure!(!has_partner(0) && has_partner(1), "{bundles}");
    Ok(())
}
