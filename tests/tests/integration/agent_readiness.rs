//! A ready agent answers workloads, and one that is not ready says why.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::os::unix::net::UnixStream;
use std::process::Command;

use anyhow::{Context as _, ensure};
use chancery_api::workload::X509svidRequest;
use chancery_tests::cluster::{Cluster, LIMIT, Options, Ports, eventually, text};
use chancery_tests::host::{Host, Setup};
use chancery_tests::workload::{client, ids, request};

struct Site {
    cluster: Cluster,
    host: Host,
    health: String,
    _ports: Ports,
}

impl Site {
    /// An agent that serves one identity to this process.
    async fn start() -> anyhow::Result<Self> {
        let cluster = Cluster::start(&Options {
            nodes: 1,
            keys: "memory",
            ..Options::default()
        })?;
        let ports = Ports::reserve()?;
        let health = format!("127.0.0.1:{}", ports.first());
        let more = &format!("[health]\naddress = '{health}'\n");
        let host = Host::join(
            &cluster,
            Setup {
                more,
                ..Setup::of(&cluster)
            },
        )
        .await?;
        let entry = host.entry(&cluster, "/web", rustix::process::geteuid().as_raw());
        cluster.create(&cluster.nodes()[0], vec![entry]).await?;
        let site = Self {
            cluster,
            host,
            health,
            _ports: ports,
        };
        site.until_fetched().await?;
        Ok(site)
    }

    async fn until_fetched(&self) -> anyhow::Result<()> {
        let fetch = || async { Ok(self.host.run(&["api", "fetch", "x509"]).ok().map(drop)) };
        eventually("an SVID", LIMIT, fetch)
            .await
            .with_context(|| self.host.log())
    }

    /// Waits until the response of `/ready` contains `part`.
    async fn until_ready_says(&self, part: &str) -> anyhow::Result<()> {
        let get = || async {
            let mut response = String::new();
            if let Ok(mut stream) = TcpStream::connect(&self.health) {
                stream.write_all(b"GET /ready HTTP/1.1\r\nHost: localhost\r\n\r\n")?;
                stream.read_to_string(&mut response)?;
            }
            Ok(response.contains(part).then_some(()))
        };
        eventually(part, LIMIT, get)
            .await
            .with_context(|| self.host.log())
    }

    /// The output of a command that must fail.
    fn refusal(&self, args: &[&str]) -> anyhow::Result<String> {
        let output = self.host.command(args)?.output()?;
        ensure!(!output.status.success(), "{args:?}: {}", text(&output));
        Ok(text(&output))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn agent_before_attestation_is_not_ready_and_calls_wait() -> anyhow::Result<()> {
    let cluster = Cluster::start(&Options {
        nodes: 1,
        keys: "memory",
        ..Options::default()
    })?;
    let node = &cluster.nodes()[0];
    let token = cluster.token(node).await?;
    let mut entry = cluster.entry(&format!("/spire/agent/join_token/{token}"), "/web");
    entry.selectors[0].r#type = "unix".into();
    entry.selectors[0].value = format!("uid:{}", rustix::process::geteuid().as_raw());
    entry.selectors.truncate(1);
    cluster.create(node, vec![entry]).await?;
    cluster.signal(&node.id, libc::SIGSTOP)?;
    let host = Host::with(Setup {
        token: Some(&token),
        ..Setup::of(&cluster)
    })?;
    let connect = || async { Ok(UnixStream::connect(host.socket()).ok()) };
    let mut workload = client(eventually("the socket", LIMIT, connect).await?).await?;
    let call =
        tokio::spawn(async move { workload.fetch_x509svid(request(X509svidRequest {})).await });

    let health = text(&host.command(&["healthcheck"])?.output()?);
    cluster.signal(&node.id, libc::SIGCONT)?;
    ensure!(
        health.contains("\"NOT_SERVING\": the agent has not attested"),
        "{health}"
    );
    let first = call
        .await??
        .get_mut()
        .message()
        .await?
        .context("a message")?;
    ensure!(ids(&first) == ["spiffe://example.org/web"]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn agent_with_deleted_socket_is_ready_only_when_it_is_back() -> anyhow::Result<()> {
    let site = Site::start().await?;
    let socket = site.host.socket();
    let obstacle = site.host.dir().join("obstacle");
    std::fs::write(&obstacle, "")?;
    std::fs::rename(&obstacle, &socket)?;
    site.until_ready_says("no agent serves at").await?;
    std::fs::rename(socket.parent().context("a folder")?, obstacle)?;
    site.until_ready_says("200 OK").await?;
    site.until_fetched().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn agent_serves_many_streams_of_one_connection() -> anyhow::Result<()> {
    let site = Site::start().await?;
    let mut workload = client(UnixStream::connect(site.host.socket())?).await?;
    let mut streams = Vec::new();
    for _ in 0..300 {
        let call = workload.fetch_x509svid(request(X509svidRequest {}));
        let mut stream = tokio::time::timeout(LIMIT, call).await??.into_inner();
        stream.message().await?.context("a message")?;
        streams.push(stream);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_attestor_on_a_joined_host_fails_validate_and_the_agent_keeps_serving()
-> anyhow::Result<()> {
    let mut site = Site::start().await?;
    let config = site.host.config();
    let validate = ["validate", "-config", config.to_str().context("UTF-8")?];
    site.host.run(&validate)?;
    let mut file = std::fs::File::options().append(true).open(&config)?;
    let token = site.host.dir().join("token");
    writeln!(
        file,
        "[node_attestor.k8s_psat]\ncluster = 'a'\ntoken_path = '{}'",
        token.display()
    )?;

    site.host.kill()?;
    site.host.run_agent(&[])?;
    site.until_fetched().await?;
    let command = format!(
        "`chancery-agent set-aside -dir '{}' -yes`",
        site.host.dir().display()
    );
    let health = site.refusal(&["healthcheck", "-check"])?;
    ensure!(health.contains("setting_not_applied"), "{health}");
    for said in [site.refusal(&validate)?, health, site.host.log()] {
        ensure!(
            said.contains("node_attestor.k8s_psat has no effect") && said.contains(&command),
            "{said}"
        );
    }
    Ok(())
}

mod as_root {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn agent_in_its_own_pid_namespace_is_not_ready_and_names_the_cure() -> anyhow::Result<()>
    {
        let mut site = Site::start().await?;
        site.host.kill()?;
        site.host
            .run_agent_under(&["unshare", "--pid", "--kill-child", "--mount-proc"], &[])?;
        site.until_ready_says("200 OK").await?;
        site.refusal(&["api", "fetch", "x509"])?;
        site.until_ready_says("hostPID: true").await?;
        let health = site.refusal(&["healthcheck"])?;
        ensure!(
            health.contains("NOT_SERVING") && health.contains("callers_invisible"),
            "{health}"
        );
        Ok(())
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn systemd_tmpfiles_spares_the_sockets_of_agent_and_server() -> anyhow::Result<()> {
        let site = Site::start().await?;
        for socket in [&site.host.socket(), &site.cluster.nodes()[0].admin_socket] {
            // A second name, so that the cleaner gets a folder without other files, and nothing restores it.
            let folder = tempfile::tempdir_in(socket.parent().context("a folder")?)?;
            let [link, other] = ["link", "other"].map(|name| folder.path().join(name));
            std::fs::hard_link(socket, &link)?;
            std::fs::write(&other, "")?;
            let rules = site.host.dir().join("tmpfiles.conf");
            std::fs::write(&rules, format!("d {} - - - 0\n", folder.path().display()))?;
            let output = Command::new("systemd-tmpfiles")
                .arg("--clean")
                .arg(rules)
                .output();
            let output = output.context("this test needs systemd-tmpfiles")?;
            ensure!(link.exists() && !other.exists(), "{}", text(&output));
        }
        Ok(())
    }
}
