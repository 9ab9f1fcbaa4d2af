//! Workload API callers that impersonate others or send malformed requests: the agent gives no SVID
//! to the wrong process and keeps serving the others.

use std::io::Write as _;
use std::process::Command;

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use chancery_api::workload::{ValidateJwtsvidRequest, ValidateJwtsvidResponse, X509svidRequest};
use chancery_tests::cluster::{Cluster, LIMIT, Options, bin_dir, count, eventually, text};
use chancery_tests::host::{Host, Setup};
use chancery_tests::tls::connect_admin;
use chancery_tests::workload::{Idler, NOBODY, client, ids, listener, request};
use futures::{StreamExt as _, stream};
use http::uri::PathAndQuery;
use http_body_util::Full;
use rustix::process::{Pid, Resource, Rlimit, Signal, kill_process, prlimit};
use tokio::task::JoinSet;
use tonic::Code;
use tonic_prost::ProstCodec;
use tower::{Service as _, ServiceExt as _};

/// A host with one identity for root, which runs this test, and one for the user `nobody`.
async fn host() -> anyhow::Result<(Cluster, Host)> {
    ensure!(
        rustix::process::geteuid().is_root(),
        "this test starts processes of other users; run it as root"
    );
    let cluster = Cluster::start(&Options {
        nodes: 1,
        keys: "memory",
        ..Options::default()
    })?;
    let host = Host::start(&cluster).await?;
    let entries = vec![
        host.entry(&cluster, "/root", 0),
        host.entry(&cluster, "/nobody", NOBODY),
    ];
    cluster.create(&cluster.nodes()[0], entries).await?;
    eventually("both identities", LIMIT, || async {
        let of_root = fetch(&host).await?;
        Ok((of_root == ["spiffe://example.org/root"]).then_some(()))
    })
    .await
    .with_context(|| host.log())?;
    Ok((cluster, host))
}

/// SPIFFE IDs that this process receives over a new connection.
async fn fetch(host: &Host) -> anyhow::Result<Vec<String>> {
    let stream = std::os::unix::net::UnixStream::connect(host.socket())?;
    let mut answers = client(stream)
        .await?
        .fetch_x509svid(request(X509svidRequest {}))
        .await?;
    let answer = answers.get_mut().message().await?.context("an answer")?;
    Ok(ids(&answer).into_iter().map(str::to_owned).collect())
}

/// Open files of a process.
fn descriptors(pid: Pid) -> anyhow::Result<usize> {
    Ok(std::fs::read_dir(format!("/proc/{}/fd", pid.as_raw_nonzero()))?.count())
}

/// Waits until the agent has as many open files as before, plus a few for its calls to the cluster.
async fn closes_all_but(before: usize, pid: Pid) -> anyhow::Result<()> {
    let closed = || async { Ok((descriptors(pid)? <= before + 4).then_some(())) };
    eventually("the end of every connection", LIMIT, closed).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn workload_api_inherited_connection_serves_only_process_that_opened_it() -> anyhow::Result<()>
{
    let (cluster, host) = host().await?;
    let mut maker = Idler::start(&host.socket(), NOBODY)?;
    // This process runs as root, but it inherits a connection that the user `nobody` opened.
    let mut inherited = client(maker.inherit()?).await?;
    let answers = inherited
        .fetch_x509svid(request(X509svidRequest {}))
        .await?;
    let mut answers = answers.into_inner();
    let answer = answers.message().await?.context("an answer")?;
    ensure!(
        ids(&answer) == ["spiffe://example.org/nobody"],
        "{:?}",
        ids(&answer)
    );

    maker.end()?;
    let more = host.entry(&cluster, "/more", NOBODY);
    cluster.create(&cluster.nodes()[0], vec![more]).await?;
    let next = tokio::time::timeout(LIMIT, answers.message()).await?;
    ensure!(
        next.is_err(),
        "sent to a process that inherited the connection: {next:?}"
    );
    let status = inherited.fetch_x509svid(request(X509svidRequest {})).await;
    ensure!(
        status.is_err(),
        "the connection still works after its process ended"
    );
    ensure!(fetch(&host).await? == ["spiffe://example.org/root"]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn workload_api_caller_with_reused_pid_is_refused() -> anyhow::Result<()> {
    let (_cluster, mut host) = host().await?;
    check_pid_reuse_before_accept(&host).await?;
    check_pid_reuse_after_accept(&host).await?;
    for error in ["ENOSYS", "EPERM"] {
        host.kill()?;
        let filter = include_str!("without_pidfds.py");
        host.run_agent_under(&["python3", "-c", filter, error], &[])?;
        let served = || async { Ok(fetch(&host).await.ok()) };
        eventually("an SVID without pidfds", LIMIT, served)
            .await
            .with_context(|| host.log())?;
        // This opens the process by its PID, as for delegates and brokers.
        let explained = host.run(&["explain", "-pid", &std::process::id().to_string()])?;
        ensure!(explained.contains("example.org/root"), "{explained}");
        check_pid_reuse_before_accept(&host).await.context(error)?;
        check_pid_reuse_after_accept(&host).await.context(error)?;
    }
    Ok(())
}

/// Both processes have the same user and group, so only the agent's handle distinguishes them.
async fn check_pid_reuse_after_accept(host: &Host) -> anyhow::Result<()> {
    let mut maker = Idler::start(&host.socket(), 0)?;
    let mut client = client(maker.inherit()?).await?;
    client.fetch_x509svid(request(X509svidRequest {})).await?;
    maker.end()?;
    let mut heir = spawn_with_pid(maker.id())?;
    let answer = client.fetch_x509svid(request(X509svidRequest {})).await;
    heir.kill()?;
    heir.wait()?;
    ensure!(answer.is_err(), "answered another process");
    Ok(())
}

async fn check_pid_reuse_before_accept(host: &Host) -> anyhow::Result<()> {
    let agent = listener(&host.socket()).await?;
    // The agent reads the connection only after the PID belongs to another process.
    kill_process(agent, Signal::STOP)?;
    let mut maker = Idler::start(&host.socket(), NOBODY)?;
    let connection = maker.inherit()?;
    let number = maker.id();
    maker.end()?;
    let mut heir = spawn_with_pid(number)?;
    kill_process(agent, Signal::CONT)?;
    let asked = async {
        let mut client = client(connection).await?;
        let answers = client.fetch_x509svid(request(X509svidRequest {})).await?;
        let answer = answers.into_inner().message().await?;
        anyhow::Ok(answer.map(|answer| ids(&answer).concat()))
    };
    let asked = tokio::time::timeout(LIMIT, asked).await?;
    heir.kill()?;
    heir.wait()?;
    ensure!(asked.is_err(), "answered another process: {asked:?}");
    ensure!(fetch(host).await? == ["spiffe://example.org/root"]);
    Ok(())
}

/// Starts processes as root until one has this PID.
fn spawn_with_pid(number: u32) -> anyhow::Result<std::process::Child> {
    for _ in 0..1_000 {
        // The next process gets the following PID, unless another process starts in between.
        std::fs::write("/proc/sys/kernel/ns_last_pid", (number - 1).to_string())
            .context("a kernel with CONFIG_CHECKPOINT_RESTORE is needed to choose a PID")?;
        let mut child = Command::new("sleep").arg("600").spawn()?;
        if child.id() == number {
            return Ok(child);
        }
        child.kill()?;
        child.wait()?;
    }
    anyhow::bail!("no process received PID {number}")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn agent_without_usable_proc_stops_before_it_uses_a_token_or_invitation() -> anyhow::Result<()>
{
    let script = "mount -t tmpfs none /proc && exec \"$0\" \"$@\"";
    let no_proc = ["unshare", "--mount", "sh", "-c", script];
    let other_proc = ["unshare", "--pid", "--kill-child"];
    let cluster = Cluster::start(&Options {
        nodes: 1,
        keys: "memory",
        ..Options::default()
    })?;
    let node = &cluster.nodes()[0];
    let token = cluster.token(node).await?;
    let mut host = Host::with(Setup::of(&cluster))?;
    host.kill()?;
    for (wrapper, cause) in [
        (&no_proc[..], "/status: No such file"),
        (&other_proc[..], "/proc belongs to another PID namespace"),
    ] {
        host.run_agent_under(wrapper, &["-joinToken", &token])?;
        ensure!(!host.ends().await?.success());
        host.logged(cause).await?;
    }

    let invitation = host.dir().join("invitation");
    std::fs::write(
        &invitation,
        cluster.cli(node, &["invite", "host", "web"])?.stdout,
    )?;
    let join = |wrapper: &[&str], folder| {
        let output = Command::new("env")
            .args(wrapper)
            .arg(bin_dir()?.join("chancery-agent"))
            .args(["join", "-wait", "0s", "-dir"])
            .arg(host.dir().join(folder))
            .stdin(std::fs::File::open(&invitation)?)
            .output()?;
        anyhow::Ok(text(&output))
    };
    let refused = join(&no_proc, "first")?;
    ensure!(refused.contains("cannot identify workloads"), "{refused}");
    let joined = join(&[], "second")?;
    ensure!(joined.contains("This host is"), "{joined}");

    // The token is still valid, and an SVID store needs no callers.
    let mut config = std::fs::File::options().append(true).open(host.config())?;
    let store = host.dir().join("store");
    writeln!(
        config,
        "[svid_store.file]\ndirectory = '{}'",
        store.display()
    )?;
    host.run_agent_under(&no_proc, &["-joinToken", &token])?;
    host.serves().await?;
    Ok(())
}

/// xorshift64: deterministic bytes.
fn noise(seed: u64, length: usize) -> Vec<u8> {
    let mut state = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    let mut next = || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state.to_le_bytes()[3]
    };
    (0..length).map(|_| next()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn workload_api_malformed_requests_are_refused_and_leak_no_descriptors() -> anyhow::Result<()>
{
    const METHODS: [&str; 6] = [
        "FetchX509SVID",
        "FetchX509Bundles",
        "FetchJWTSVID",
        "FetchJWTBundles",
        "ValidateJWTSVID",
        "None",
    ];
    let (_cluster, host) = host().await?;
    let agent = listener(&host.socket()).await?;
    let before = descriptors(agent)?;
    let requests = u64::try_from(count(1_000, 10_000))?;
    let mut channel = connect_admin(&host.socket()).await?;
    for seed in 0..requests {
        let length = usize::try_from(seed % 97)?;
        if seed % 4 == 0 {
            // Bytes that are not HTTP/2, or only at the start.
            let mut stream = std::os::unix::net::UnixStream::connect(host.socket())?;
            let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
            let begins = usize::try_from(seed / 4)? % (preface.len() + 1);
            // The agent may have closed the connection already.
            let _ = stream.write_all(&[&preface[..begins], &noise(seed, length)].concat());
            continue;
        }
        let mut body = noise(seed, length);
        if seed % 4 == 1 {
            // A complete gRPC frame whose message is invalid or truncated.
            let size = u32::try_from(body.len())?.to_be_bytes();
            body.splice(0..0, [&[0], size.as_slice()].concat());
        }
        let method = METHODS[usize::try_from(seed / 4)? % METHODS.len()];
        let mut request =
            http::Request::post(format!("http://workload/SpiffeWorkloadAPI/{method}"))
                .header("content-type", "application/grpc")
                .header("te", "trailers");
        for _ in 0..seed % 3 {
            request = request.header("workload.spiffe.io", "true");
        }
        let body = tonic::body::Body::new(Full::new(Bytes::from(body)));
        let answer = channel.ready().await?.call(request.body(body)?).await?;
        ensure!(answer.status().as_u16() == 200, "{answer:?}");
        let code = answer.headers().get("grpc-status");
        // Some methods treat a missing message as an empty one.
        let code = code.map(|code| Code::from_bytes(code.as_bytes()));
        ensure!(
            !matches!(code, Some(Code::Ok | Code::Unknown)),
            "{answer:?}"
        );
    }
    drop(channel);
    closes_all_but(before, agent).await?;
    ensure!(fetch(&host).await? == ["spiffe://example.org/root"]);
    println!("{requests} malformed requests; {before} open files before and after");
    Ok(())
}

/// The agent reads a request before it attests the caller, so anyone can send endless ones.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn workload_api_endless_requests_use_bounded_memory_and_block_no_other_caller()
-> anyhow::Result<()> {
    const CONNECTIONS: usize = 10;
    const CALLS: usize = 100;
    const MEMORY_MAX: u64 = 100 << 20;
    let (_cluster, host) = host().await?;
    let agent = listener(&host.socket()).await?;
    let before = memory(agent, "VmRSS:")?;
    let mut calls = JoinSet::new();
    for _ in 0..CONNECTIONS {
        let channel = connect_admin(&host.socket()).await?;
        for _ in 0..CALLS {
            let mut client = tonic::client::Grpc::new(channel.clone());
            calls.spawn(async move {
                client.ready().await?;
                let asked = ValidateJwtsvidRequest {
                    audience: "x".into(),
                    svid: "x".repeat(120 << 10),
                };
                let endless = stream::iter([asked]).chain(stream::pending());
                let method = PathAndQuery::from_static("/SpiffeWorkloadAPI/ValidateJWTSVID");
                let codec = ProstCodec::<_, ValidateJwtsvidResponse>::default();
                let answer = client.client_streaming(request(endless), method, codec);
                anyhow::Ok(answer.await.map(|_| ()).map_err(|status| status.code()))
            });
        }
    }
    let mut answers = Vec::new();
    while let Some(ended) = tokio::time::timeout(LIMIT, calls.join_next())
        .await
        .context("the agent waits for endless requests without a time limit")?
    {
        if answers.is_empty() {
            ensure!(fetch(&host).await? == ["spiffe://example.org/root"]);
        }
        answers.push(ended??);
    }
    let refused = |code| answers.iter().filter(|a| **a == Err(code)).count();
    let (full, late) = (
        refused(Code::ResourceExhausted),
        refused(Code::DeadlineExceeded),
    );
    ensure!(full + late == CONNECTIONS * CALLS, "{answers:?}");
    let grown = memory(agent, "VmHWM:")?.saturating_sub(before);
    println!(
        "of {} endless requests {full} were refused and {late} timed out; {} MiB at most",
        answers.len(),
        grown >> 20
    );
    ensure!(grown < MEMORY_MAX, "{grown} bytes");
    Ok(())
}

/// A memory figure of a process from `/proc/PID/status`, in bytes.
fn memory(pid: Pid, name: &str) -> anyhow::Result<u64> {
    let status = std::fs::read_to_string(format!("/proc/{}/status", pid.as_raw_nonzero()))?;
    let line = status.lines().find_map(|line| line.strip_prefix(name));
    let kib = line.and_then(|line| line.split_whitespace().next());
    Ok(kib.context("no such figure")?.parse::<u64>()? << 10)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn agent_after_running_out_of_file_descriptors_serves_again() -> anyhow::Result<()> {
    let (_cluster, host) = host().await?;
    let agent = listener(&host.socket()).await?;
    let before = descriptors(agent)?;
    let few = Rlimit {
        current: Some(u64::try_from(before)? + 20),
        maximum: Some(u64::try_from(before)? + 20),
    };
    prlimit(Some(agent), Resource::Nofile, few)?;
    let mut held = Vec::new();
    for _ in 0..100 {
        held.push(std::os::unix::net::UnixStream::connect(host.socket())?);
    }
    let full = || async { Ok((descriptors(agent)? >= before + 15).then_some(())) };
    eventually("the last descriptor", LIMIT, full).await?;
    drop(held);
    closes_all_but(before, agent).await?;
    let served = || async { Ok(fetch(&host).await.ok()) };
    let served = eventually("an answer", LIMIT, served).await?;
    ensure!(served == ["spiffe://example.org/root"]);
    Ok(())
}
