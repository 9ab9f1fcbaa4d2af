//! `chancery console` in Chromium.

use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::process::{Child, Command, Stdio};

use anyhow::{Context as _, ensure};
use chancery_tests::agent::Agent;
use chancery_tests::cluster::{Cluster, LIMIT, Options, eventually, root, text};
use regex::Regex;
use serde_json::{Value, json};

use super::Terminal;
use super::issuer::Issuer;

const MARKUP: &str = "<img/src=x/onerror=alert(1)><i>";

/// It is killed on drop.
struct Console {
    child: Child,
    url: String,
}

impl Console {
    fn start(mut command: Command) -> anyhow::Result<Self> {
        let mut child = command
            .args(["console", "-output", "json"])
            .stdout(Stdio::piped())
            .spawn()?;
        let stdout = child.stdout.take().context("stdout");
        let mut console = Self {
            child,
            url: String::new(),
        };
        let line = BufReader::new(stdout?)
            .lines()
            .next()
            .context("no address")??;
        console.url = serde_json::from_str::<Value>(&line)?["url"]
            .as_str()
            .context("url")?
            .to_owned();
        Ok(console)
    }

    /// Runs a command of `console.js`, and returns what it prints.
    fn browse(&self, command: &str, argument: &str) -> anyhow::Result<String> {
        let mut shell = Command::new("sh");
        let script =
            r#"PATH="$(scripts/node):$PATH" exec cli/commands/tests/provider/run console "$@""#;
        let output = shell
            .current_dir(root())
            .args(["-c", script, "sh", command, &self.url, argument])
            .output()?;
        ensure!(output.status.success(), "{}", text(&output));
        Ok(String::from_utf8(output.stdout)?)
    }

    /// A page of the first cluster, without the markup that only lets long words break.
    fn get(&self, page: &str) -> anyhow::Result<String> {
        let response = self.request(&format!("GET /TOKEN/1/{page}"), "localhost")?;
        let breaks = Regex::new(r"</?span[^>]*>|<wbr>")?;
        Ok(breaks.replace_all(&response, "").into_owned())
    }

    /// The first groups that `pattern` matches on a page and on all that follow it.
    fn on_all_pages(&self, first: &str, pattern: &str) -> anyhow::Result<Vec<String>> {
        let pattern = Regex::new(pattern)?;
        let next = Regex::new(r#"rel="next" href="/\w+/1/([^"]+)""#)?;
        let (mut link, mut found) = (Some(first.to_owned()), Vec::new());
        while let Some(address) = link {
            let page = self.get(&format!("{address}&full=1"))?;
            found.extend(pattern.captures_iter(&page).map(|one| one[1].to_owned()));
            link = next.captures(&page).map(|to| to[1].replace("&amp;", "&"));
        }
        Ok(found)
    }

    /// The whole response. `TOKEN` in the request line stands for the token.
    fn request(&self, line: &str, host: &str) -> anyhow::Result<String> {
        let parts: Vec<_> = self.url.split('/').collect();
        let (mut stream, mut response) = (TcpStream::connect(parts[2])?, String::new());
        let line = line.replace("TOKEN", parts[3]);
        stream.write_all(
            format!("{line} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n").as_bytes(),
        )?;
        stream.read_to_string(&mut response)?;
        Ok(response)
    }
}

impl Drop for Console {
    fn drop(&mut self) {
        // It may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Departments `a` and `secret`, each with an agent, an entry, a swarm and a role.
async fn estate(issuer: &Issuer) -> anyhow::Result<Cluster> {
    let extra = &issuer.config(&["viewer"]);
    let cluster = Cluster::start(&Options {
        nodes: 1,
        keys: "memory",
        extra,
        ..Options::default()
    })?;
    for name in ["a", "secret"] {
        cluster.ok(&format!("department create {name}"))?;
        cluster.register(&format!("-parentID @/{name}/host -spiffeID @/{name}/web -hint {MARKUP} -selector unix:user:{MARKUP}"))?;
        let token = cluster.join_token(&format!("@/{name}/host"))?;
        Agent::attest(&cluster.nodes()[0].api, &cluster.trust()?, &token, None).await?;
        cluster.ok(&format!(
            "swarm create {name}.bots -kind x509 -scope {MARKUP}"
        ))?;
        let folder = cluster.dir().join(format!("{name}-agents"));
        cluster.ok(&format!(
            "swarm mint {name}.bots -task survey -kind x509 -write {}",
            folder.display()
        ))?;
        cluster.ok(&format!(
            "role bind viewer -spiffeID @/{name}/web -department {name}"
        ))?;
    }
    Ok(cluster)
}

#[tokio::test]
async fn browser_every_page_is_accessible_and_shows_markup_as_text() -> anyhow::Result<()> {
    let cluster = estate(&Issuer::start()?).await?;
    cluster.ok(&format!(
        "x509 mint -spiffeID @/traced -write {}",
        cluster.dir().join("a-agents").display()
    ))?;
    let console = Console::start(cluster.command()?)?;

    let pages = console.browse("pages", "")?;
    let trace = console.browse(
        "trace",
        &cluster.dir().join("a-agents/svid.pem").to_string_lossy(),
    )?;

    let kinds = "estate cluster authorities identities identity agents agent locks departments department swarms swarm swarm-task federation audit";
    for kind in kinds.split(' ') {
        ensure!(
            pages.contains(&format!("== {kind}\n")),
            "no page {kind}: {pages}"
        );
    }
    ensure!(
        pages.contains(&format!("unix:user:{MARKUP}")) && pages.contains("/secret/web"),
        "{pages}"
    );
    ensure!(trace.matches("/traced").count() >= 3, "{trace}");
    Ok(())
}

#[test]
fn browser_open_event_stays_the_same_when_others_arrive() -> anyhow::Result<()> {
    let cluster = one_node()?;
    cluster.register("-parentID @/host -spiffeID @/opened -selector unix:uid:1")?;
    let console = Console::start(cluster.command()?)?;
    let command = format!(
        "'{}' entry create -socketPath '{}' -data '{}'",
        chancery_tests::cluster::bin_dir()?
            .join("chancery")
            .display(),
        cluster.nodes()[0].admin_socket.display(),
        many_entries(&cluster)?
    );

    let row = console.browse("open", &command)?;

    ensure!(!row.is_empty() && !row.contains("/Many"), "{row}");
    Ok(())
}

fn one_node() -> anyhow::Result<Cluster> {
    Cluster::start(&Options {
        nodes: 1,
        keys: "memory",
        ..Options::default()
    })
}

/// Writes a file with 120 entries for the SPIFFE ID `/Many`, and returns its path.
fn many_entries(cluster: &Cluster) -> anyhow::Result<String> {
    let entry = |number| {
        json!({
            "entry_id": format!("many-{number}"),
            "spiffe_id": "spiffe://example.org/Many",
            "parent_id": "spiffe://example.org/host",
            "selectors": [{"type": "unix", "value": format!("uid:{number}")}],
        })
    };
    let file = cluster.dir().join("many.json");
    let entries = Vec::from_iter((0..120).map(entry));
    std::fs::write(&file, json!({ "entries": entries }).to_string())?;
    Ok(file.display().to_string())
}

#[tokio::test]
async fn console_searches_have_all_pages_count_their_results_and_take_the_words_shown()
-> anyhow::Result<()> {
    let cluster = one_node()?;
    cluster.ok(&format!("entry create -data {}", many_entries(&cluster)?))?;
    cluster.ok("entry delete -entryID many-7")?;
    cluster.ok("department create shop")?;
    cluster.register("-parentID @/shop/host -spiffeID @/shop/web -selector unix:uid:1")?;
    let console = Console::start(cluster.command()?)?;
    let entry = r"<dt>entry</dt><dd>(many-\d+)<";
    eventually("the last change in the audit log", LIMIT, async || {
        let page = console.get("audit?full=1")?;
        Ok(page.contains("/shop/web").then_some(()))
    })
    .await?;

    for (first, events) in [
        ("audit?log=admin", 121),
        ("audit?event=created+entry", 120),
        ("audit?name=/Many", 121),
        ("identity?id=spiffe://example.org/Many", 121),
    ] {
        let found = console.on_all_pages(first, entry)?;
        let distinct = BTreeSet::from_iter(&found).len();
        ensure!(
            (found.len(), distinct) == (events, 120),
            "{first}: {found:?}"
        );
    }
    let deleted = console.on_all_pages("audit?event=Deleted+entry", entry)?;
    ensure!(deleted == ["many-7"], "{deleted:?}");
    for (page, text) in [
        ("audit?name=shop&full=1", "created department"),
        ("identities?q=mANY", "119 of 120 registration entries"),
        (
            "identities?department=Shop",
            "1 of 120 registration entries",
        ),
        ("department?name=shop", "/shop/web"),
    ] {
        let response = console.get(page)?;
        ensure!(response.contains(text), "{page}: {response}");
    }
    Ok(())
}

#[tokio::test]
async fn console_pages_of_locked_objects_have_the_reason_also_after_an_eviction()
-> anyhow::Result<()> {
    let cluster = one_node()?;
    let token = cluster.join_token("@/stolen")?;
    Agent::attest(&cluster.nodes()[0].api, &cluster.trust()?, &token, None).await?;
    cluster.ok("department create shop")?;
    cluster.register("-parentID @/shop/host -spiffeID @/shop/web -selector unix:uid:1")?;
    cluster.register("-parentID @/host -spiffeID @/leaked -selector unix:uid:2")?;
    cluster.ok("lock -spiffeID @/leaked -reason under-review")?;
    cluster.ok("lock -host stolen -reason left-on-a-train")?;
    cluster.ok("department suspend shop")?;
    let console = Console::start(cluster.command()?)?;
    let has = |page: &str, text: &str| {
        let response = console.get(page)?;
        ensure!(
            response.starts_with("HTTP/1.1 200") && response.contains(text),
            "{page}: {response}"
        );
        Ok(())
    };
    let links = console.on_all_pages("locks?", r#"href="/\w+/1/(agent\?[^"]+)""#)?;
    let host = links.first().context("a link to the host")?;

    has("identities?q=leaked", "</a> locked")?;
    has("identities?q=shop/web", "</a> suspended")?;
    has(
        "identity?id=spiffe://example.org/leaked",
        "Locked: under-review",
    )?;
    has(host, "Locked: left-on-a-train")?;
    cluster.ok("agent evict -spiffeID stolen")?;
    has(host, "Locked: left-on-a-train")?;
    has(host, "was evicted")
}

#[tokio::test]
async fn browser_killed_leader_appears_without_a_reload() -> anyhow::Result<()> {
    let cluster = Cluster::start(&Options {
        nodes: 3,
        keys: "memory",
        ..Options::default()
    })?;
    let leader = cluster.leader(&cluster.nodes()[0]).await?;
    let follower = cluster
        .nodes()
        .iter()
        .find(|node| node.id != leader)
        .context("a follower")?;
    let mut command = cluster.command()?;
    command.env("SPIRE_SERVER_PRIVATE_SOCKET", &follower.admin_socket);

    let shown = Console::start(command)?.browse("kill", &cluster.node(&leader)?.pid.to_string())?;

    ensure!(shown.starts_with("shown after"), "{shown}");
    Ok(())
}

#[tokio::test]
async fn browser_viewer_of_a_department_sees_nothing_of_another() -> anyhow::Result<()> {
    let issuer = Issuer::start()?;
    let cluster = estate(&issuer).await?;
    let viewer = issuer.job(&cluster, "viewer", "viewer -department a")?;
    let console = Console::start(viewer.command()?)?;

    let pages = console.browse("pages", "")?;

    ensure!(
        pages.contains("/a/web") && pages.contains("a.bots") && !pages.contains("secret"),
        "{pages}"
    );
    let refusals = cluster.ok("audit search -log refusals -actor job:viewer")?;
    ensure!(
        refusals.is_empty(),
        "the console made forbidden calls: {refusals}"
    );
    for page in [
        "cluster",
        "authorities",
        "federation",
        "audit?full=1",
        "department?name=secret",
        "swarm?name=secret.bots",
        "agent?id=spiffe://example.org/secret/host",
    ] {
        let response = console.request(&format!("GET /TOKEN/1/{page}"), "localhost")?;
        ensure!(response.starts_with("HTTP/1.1 40"), "{page}: {response}");
    }
    for page in [
        "identities?q=secret",
        "identity?id=spiffe://example.org/secret/web&full=1",
    ] {
        let response = console.request(&format!("GET /TOKEN/1/{page}"), "localhost")?;
        ensure!(
            response.contains("No entry") && !response.contains("onerror"),
            "{page}: {response}"
        );
    }
    Ok(())
}

#[test]
fn console_needs_token_and_host_and_reports_a_missing_server() -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let mut command = Command::new(chancery_tests::cluster::bin_dir()?.join("chancery"));
    command.env(
        "SPIRE_SERVER_PRIVATE_SOCKET",
        folder.path().join("none.sock"),
    );
    let console = Console::start(command)?;

    for (line, host, status, text) in [
        ("GET /", "localhost", 403, "token"),
        ("GET /TOKEN/", "example.org", 421, "127.0.0.1"),
        ("POST /TOKEN/", "localhost", 405, "read-only"),
        ("GET /TOKEN/", "localhost", 200, "does not answer"),
        ("GET /TOKEN/1/agents", "localhost", 502, "does not answer"),
    ] {
        let response = console.request(line, host)?;
        ensure!(
            response.starts_with(&format!("HTTP/1.1 {status}")) && response.contains(text),
            "{line}: {response}"
        );
        ensure!(
            response.contains("content-security-policy: default-src 'none'"),
            "{response}"
        );
    }
    Ok(())
}

#[test]
fn console_of_administrator_hides_unused_join_tokens() -> anyhow::Result<()> {
    let cluster = one_node()?;
    let token = cluster.join_token("@/next-host")?;
    let console = Console::start(cluster.command()?)?;

    for page in [
        "identities?only=all",
        "identities?q=join_token",
        "identity?id=/next-host&full=1",
        "audit?full=1",
    ] {
        let response = console.request(&format!("GET /TOKEN/1/{page}"), "localhost")?;
        ensure!(
            response.contains("next-host") && !response.contains(&token),
            "{page}: {response}"
        );
    }
    Ok(())
}

#[tokio::test]
async fn console_many_host_names_shows_workloads_locked_hosts_and_invitations() -> anyhow::Result<()>
{
    let cluster = one_node()?;
    let token = cluster.join_token("@/stolen")?;
    Agent::attest(&cluster.nodes()[0].api, &cluster.trust()?, &token, None).await?;
    cluster.ok("lock -host stolen -reason test")?;
    // These fill the server's first page of entries.
    for number in 0..50 {
        cluster.join_token(&format!("@/spare-{number}"))?;
    }
    cluster.register("-parentID @/host -spiffeID @/billing -selector unix:uid:1")?;
    cluster.ok("department create shop")?;
    cluster.register(
        "-parentID @/host -spiffeID @/chancery/departments/shop -selector unix:uid:77 -downstream",
    )?;
    let console = Console::start(cluster.command()?)?;
    let get = |page: &str| console.request(&format!("GET /TOKEN/1/{page}"), "localhost");

    let (workloads, all, first) = (
        get("identities")?,
        get("identities?only=all")?,
        get("estate")?,
    );

    ensure!(
        workloads.contains("/billing") && !workloads.contains("/spare-"),
        "{workloads}"
    );
    ensure!(workloads.contains("unix:uid:77"), "{workloads}");
    ensure!(all.contains("/spare-0"), "{all}");
    for text in ["only=banned", ">stolen<", ">50<", "no recovery key"] {
        ensure!(first.contains(text), "{text}: {first}");
    }
    Ok(())
}
