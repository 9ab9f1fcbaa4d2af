//! One table of servers, against every user of the HTTP client.

pub(crate) mod server;
mod users;

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use chancery_http_client::{Client, Proxy, Request, Route, USER_AGENT};
use chancery_tests::cluster::{Ports, text};
use futures::future::{join_all, try_join_all};
use rcgen::{CertificateParams, ExtendedKeyUsagePurpose, date_time_ymd};
use rustls::ServerConfig;
use tokio::net::TcpListener;

use self::server::{Identity, Reply, Server, Then};
use self::users::{Target, User, document};

/// Set in the process that runs a test: its folder, and the port of its proxy.
const FOLDER: &str = "CHANCERY_TEST_HTTP_FOLDER";
const PROXY_PORT: &str = "CHANCERY_TEST_HTTP_PROXY_PORT";
/// Not a loopback address, so the proxy variables apply, but it leads to this machine.
const REMOTE: &str = "0.0.0.0";

/// Runs the test `name` again in a process whose environment names a proxy and trusted roots.
fn in_environment(
    name: &str,
    test: impl AsyncFnOnce(&mut Bench) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    if let Some(folder) = std::env::var_os(FOLDER) {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let mut bench = Bench::new(folder.into())?;
        return runtime.enable_all().build()?.block_on(test(&mut bench));
    }
    let (folder, ports) = (tempfile::tempdir()?, Ports::reserve()?);
    let proxy = format!("http://me:secret@127.0.0.1:{}", ports.first());
    let output = Command::new(std::env::current_exe()?)
        .args(["--exact", &format!("http_clients::{name}")])
        .env(FOLDER, folder.path())
        .env(PROXY_PORT, ports.first().to_string())
        .envs([("HTTPS_PROXY", &proxy), ("HTTP_PROXY", &proxy)])
        .env("SSL_CERT_FILE", folder.path().join("ca.pem"))
        .env_remove("SSL_CERT_DIR")
        .env_remove("NO_PROXY")
        .env_remove("no_proxy")
        .output()?;
    ensure!(text(&output).contains("ok. 1 passed"), "{}", text(&output));
    Ok(())
}

struct Bench {
    folder: PathBuf,
    /// The servers' TLS; `None` for plain HTTP.
    tls: Option<ServerConfig>,
    scheme: &'static str,
    host: &'static str,
    document: String,
    /// They keep their ports, because clients remember a `Retry-After` by port.
    used: Vec<Server>,
}

/// What one user did.
#[derive(Debug)]
struct Outcome {
    user: User,
    /// Empty after a success.
    error: String,
    requests: Vec<(tokio::time::Instant, String)>,
}

impl Bench {
    fn new(folder: PathBuf) -> anyhow::Result<Self> {
        let identity = Identity::new(|_| {})?;
        write(&folder.join("token"), "token")?;
        write(&folder.join("ca.pem"), &identity.pem)?;
        Ok(Self {
            folder,
            document: document(&identity.pem),
            tls: Some(identity.tls),
            scheme: "https",
            host: "127.0.0.1",
            used: Vec::new(),
        })
    }

    fn ok(&self) -> Reply {
        Reply::new("200 OK", &self.document)
    }

    /// Lets each user call a server of its own. `requested` runs when all have sent a request.
    async fn run_with(
        &mut self,
        users: impl Fn(User) -> bool,
        replies: &[Reply],
        requested: impl FnOnce(),
    ) -> anyhow::Result<Vec<Outcome>> {
        let mut calls = Vec::new();
        for user in User::ALL.iter().copied().filter(|user| users(*user)) {
            let socket = self.folder.join(format!("{}.sock", self.used.len()));
            let server = match user {
                User::Docker => Server::unix(&socket, replies.to_vec())?,
                _ => {
                    Server::tcp(
                        self.tls.clone().filter(|_| user.has_tls()),
                        replies.to_vec(),
                    )
                    .await?
                }
            };
            let target = Target {
                scheme: self.scheme,
                host: self.host,
                port: server.port,
                socket,
                folder: &self.folder,
            };
            calls.push((user, target, server.requests.clone()));
            self.used.push(server);
        }
        let outcomes = join_all(calls.iter().map(async |(user, target, requests)| {
            let error = user.call(target).await.err();
            Outcome {
                user: *user,
                error: error.map(|error| format!("{error:#}")).unwrap_or_default(),
                requests: requests.borrow().clone(),
            }
        }));
        let watching = async {
            try_join_all(calls.iter().map(async |(_, _, requests)| {
                let mut requests = requests.clone();
                requests.wait_for(|all| !all.is_empty()).await.map(drop)
            }))
            .await?;
            requested();
            std::future::pending().await
        };
        tokio::select! {
            outcomes = outcomes => Ok(outcomes),
            failed = watching => failed,
        }
    }

    async fn run(
        &mut self,
        users: impl Fn(User) -> bool,
        replies: &[Reply],
    ) -> anyhow::Result<Vec<Outcome>> {
        self.run_with(users, replies, || {}).await
    }
}

impl Outcome {
    /// An empty `error` expects a success.
    fn check(&self, error: &str, requests: std::ops::RangeInclusive<usize>) -> anyhow::Result<()> {
        let fits = self.error.contains(error) && self.error.is_empty() == error.is_empty();
        ensure!(
            fits && requests.contains(&self.requests.len()),
            "expected {error:?} after {requests:?} requests: {self:?}"
        );
        Ok(())
    }
}

fn write(path: &Path, content: &str) -> std::io::Result<()> {
    std::fs::write(path, content)?;
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o600))
}

#[test]
fn request_any_complete_response_succeeds() -> anyhow::Result<()> {
    in_environment("request_any_complete_response_succeeds", async |bench| {
        let body = bench.document.clone();
        let sized = format!("content-length: {}\r\n\r\n{body}", body.len());
        let chunked = format!(
            "transfer-encoding: chunked\r\n\r\n1;a=b\r\n{{\r\n{:x}\r\n{}\r\n0\r\ntrailer: x\r\n\r\n",
            body.len() - 1,
            &body[1..]
        );
        let ok = "HTTP/1.1 200 OK\r\n";
        for (name, bytes, then) in [
            ("length", format!("{ok}{sized}"), Then::Close),
            ("length, stays open", format!("{ok}{sized}"), Then::Wait),
            (
                "length, no close_notify",
                format!("{ok}{sized}"),
                Then::Drop,
            ),
            ("chunks, stays open", format!("{ok}{chunked}"), Then::Wait),
            (
                "ends by closing",
                format!("HTTP/1.0 200 OK\r\n\r\n{body}"),
                Then::Close,
            ),
            (
                "ends without close_notify",
                format!("{ok}\r\n{body}"),
                Then::Drop,
            ),
            (
                "early hints",
                format!("HTTP/1.1 103 Early Hints\r\n\r\n{ok}{sized}"),
                Then::Close,
            ),
            (
                "no reason, bare LF",
                format!("HTTP/1.1 200\na: b\n\n{body}"),
                Then::Close,
            ),
            (
                "old headers",
                format!("{ok}a: b\r\n c\r\nd : e\r\n{sized}"),
                Then::Close,
            ),
        ] {
            for outcome in bench.run(|_| true, &[Reply::raw(bytes, then)]).await? {
                outcome.check("", 1..=1).context(name)?;
                let agent = format!("\r\nuser-agent: {USER_AGENT}\r\n");
                ensure!(outcome.requests[0].1.contains(&agent), "{outcome:?}");
            }
        }
        Ok(())
    })
}

#[test]
fn request_bad_response_fails_within_limits() -> anyhow::Result<()> {
    in_environment("request_bad_response_fails_within_limits", async |bench| {
        let ok = |rest: &str, then| Reply::raw(format!("HTTP/1.1 200 OK\r\n{rest}"), then);
        let (cut, large) = ("the response is incomplete", "the response is larger than");
        for (reply, error, requests) in [
            (ok("content-length: 9\r\n\r\n{}", Then::Drop), cut, 3..=4),
            (
                ok("transfer-encoding: chunked\r\n\r\n2\r\n{}\r\n", Then::Drop),
                cut,
                3..=4,
            ),
            (
                ok("content-length: 999999999\r\n\r\n", Then::Wait),
                large,
                1..=1,
            ),
            (ok("\r\n", Then::SendForever), large, 1..=1),
            (
                Reply::raw("SSH-2.0\r\n\r\n", Then::Wait),
                "is not valid HTTP/1.1",
                1..=1,
            ),
        ] {
            for outcome in bench.run(|_| true, &[reply]).await? {
                outcome.check(error, requests.clone())?;
            }
        }
        // With a paused clock, the time limits pass at once.
        let silent = [ok("content-length: 9\r\n\r\n{", Then::Wait)];
        for outcome in bench
            .run_with(|_| true, &silent, tokio::time::pause)
            .await?
        {
            outcome.check("response within", 1..=1)?;
        }
        Ok(())
    })
}

#[test]
fn request_passing_failure_is_retried() -> anyhow::Result<()> {
    in_environment("request_passing_failure_is_retried", async |bench| {
        let status = |status| Reply::new(status, "{}");
        for (first, pause_ms) in [
            (status("502 Bad Gateway"), 125),
            (status("429 Too Many Requests"), 125),
            (Reply::raw("", Then::Drop), 125),
            (status("503 Busy\r\nretry-after: 1"), 1000),
        ] {
            for outcome in bench.run(|_| true, &[first, bench.ok()]).await? {
                outcome.check("", 2..=2)?;
                let pause = outcome.requests[1].0 - outcome.requests[0].0;
                ensure!(pause >= Duration::from_millis(pause_ms), "{outcome:?}");
            }
        }
        for (reply, error, requests) in [
            (status("500 Oops"), "500", 3..=4),
            (status("403 Forbidden"), "403", 1..=1),
            (
                status("429 Slow\r\nretry-after: 60"),
                "asks to wait 60 s",
                1..=1,
            ),
        ] {
            for outcome in bench.run(|_| true, &[reply]).await? {
                outcome.check(error, requests.clone())?;
            }
        }
        for outcome in bench
            .run(|_| true, &[status("412 Lagging"), bench.ok()])
            .await?
        {
            match outcome.user {
                User::VaultUpstream | User::VaultStore => outcome.check("", 2..=2)?,
                _ => outcome.check("412", 1..=1)?,
            }
        }
        Ok(())
    })
}

#[test]
fn request_tls_failure_is_explained() -> anyhow::Result<()> {
    type Change = fn(&mut CertificateParams);
    in_environment("request_tls_failure_is_explained", async |bench| {
        let ok = [bench.ok()];
        let trusted = bench.tls.replace(Identity::new(|_| {})?.tls);
        for outcome in bench.run(User::has_tls, &ok).await? {
            outcome.check("is not from a trusted CA", 0..=0)?;
            outcome.check(outcome.user.ca_setting(), 0..=0)?;
        }
        let only_http2 = trusted.map(|mut tls| {
            tls.alpn_protocols = vec![b"h2".to_vec()];
            tls
        });
        for (tls, error) in [
            (only_http2, "may be a gRPC port"),
            (None, "does not speak TLS"),
        ] {
            bench.tls = tls;
            for outcome in bench.run(User::has_tls, &ok).await? {
                outcome.check(error, 0..=0)?;
            }
        }
        // A configured certificate is not exempt from these checks.
        let cases: [(Change, &str); 4] = [
            (
                |c| c.not_after = date_time_ymd(2020, 1, 2),
                "expired on Thu, 02 Jan 2020",
            ),
            (
                |c| c.not_before = date_time_ymd(2200, 1, 1),
                "is not valid before",
            ),
            (
                |c| drop(c.subject_alt_names.remove(0)),
                "not valid for 127.0.0.1, only for 0.0.0.0",
            ),
            (
                |c| c.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth],
                "is not for TLS servers",
            ),
        ];
        for (change, error) in cases {
            let identity = Identity::new(change)?;
            write(&bench.folder.join("ca.pem"), &identity.pem)?;
            bench.tls = Some(identity.tls);
            for outcome in bench.run(User::has_tls, &ok).await? {
                outcome.check(error, 0..=0)?;
            }
        }
        Ok(())
    })
}

#[test]
fn request_redirect_is_followed_only_for_bundles() -> anyhow::Result<()> {
    in_environment(
        "request_redirect_is_followed_only_for_bundles",
        async |bench| {
            let to = |target: &str| Reply::new(&format!("307 Moved\r\nlocation: {target}"), "");
            for outcome in bench.run(|_| true, &[to("/a?b"), bench.ok()]).await? {
                if outcome.user.follows_redirects() {
                    outcome.check("", 2..=2)?;
                    ensure!(
                        outcome.requests[1].1.starts_with("get /a?b "),
                        "{outcome:?}"
                    );
                } else {
                    ensure!(
                        !outcome.error.is_empty() && outcome.requests.len() == 1,
                        "{outcome:?}"
                    );
                }
            }
            let other = Server::tcp(Some(Identity::new(|_| {})?.tls), vec![bench.ok()]).await?;
            let other = format!("127.0.0.1:{}", other.port);
            for (reply, error, requests) in [
                (
                    to(&format!("https://{other}/?secret")),
                    "not from a trusted CA",
                    1,
                ),
                (
                    to(&format!("http://{other}/")),
                    "does not begin with https://",
                    1,
                ),
                (
                    to(&format!("https://me:secret@{other}/")),
                    "with a user or a password",
                    1,
                ),
                (to("https://["), "to an invalid URL", 1),
                (Reply::new("302 Found", ""), "without a target", 1),
                (to("/again"), "more than 10 times", 11),
            ] {
                for outcome in bench.run(User::follows_redirects, &[reply]).await? {
                    outcome.check(error, requests..=requests)?;
                    ensure!(!outcome.error.contains("secret"), "{outcome:?}");
                }
            }
            Ok(())
        },
    )
}

#[test]
fn request_to_another_host_uses_the_proxy() -> anyhow::Result<()> {
    in_environment("request_to_another_host_uses_the_proxy", async |bench| {
        let port: u16 = std::env::var(PROXY_PORT)?.parse()?;
        let seen = Arc::new(Mutex::new(Vec::<String>::new()));
        let listener = TcpListener::bind(("127.0.0.1", port)).await?;
        tokio::spawn(server::proxy(listener, Arc::clone(&seen)));
        let take = || std::mem::take(&mut *seen.lock().expect("no panic"));
        let credentials = "proxy-authorization: basic bwu6c2vjcmv0\r\n";
        let ok = [bench.ok()];
        bench.host = REMOTE;
        for user in User::ALL {
            let outcome = bench.run(|other| other == *user, &ok).await?.remove(0);
            outcome.check("", 1..=1)?;
            ensure!(!outcome.requests[0].1.contains("proxy-"), "{outcome:?}");
            let seen = take();
            ensure!(
                seen.len() == usize::from(user.uses_proxy()),
                "{user:?}: {seen:?}"
            );
            let is_tunnel =
                |head: &String| head.starts_with("connect ") && head.contains(credentials);
            ensure!(seen.iter().all(is_tunnel), "{user:?}: {seen:?}");
        }
        (bench.scheme, bench.tls) = ("http", None);
        for (host, requests) in [(REMOTE, 1), ("127.0.0.1", 0)] {
            bench.host = host;
            bench.run(|user| user == User::VaultStore, &ok).await?[0].check("", 1..=1)?;
            let seen = take();
            let is_plain =
                |head: &String| head.starts_with("post http://") && head.contains(credentials);
            ensure!(
                seen.len() == requests && seen.iter().all(is_plain),
                "{seen:?}"
            );
        }
        Ok(())
    })
}

fn direct() -> chancery_http_client::Builder {
    Client::builder().route(Route::Proxy(Proxy::default()))
}

fn get(server: &Server) -> anyhow::Result<Request> {
    Ok(Request::get(
        format!("http://127.0.0.1:{}/", server.port).parse()?,
    ))
}

#[tokio::test]
async fn send_after_retry_after_does_not_reach_the_server() -> anyhow::Result<()> {
    let replies = vec![
        Reply::new("429 Slow\r\nretry-after: 60", ""),
        Reply::new("200 OK", ""),
    ];
    let (server, client) = (
        Server::tcp(None, replies).await?,
        direct().concurrent_max(1).build(),
    );
    let request = get(&server)?;
    for outcome in join_all((0..5).map(|_| client.send(request.clone()))).await {
        let pause = outcome.err().and_then(|error| error.retry_after());
        ensure!(pause > Some(Duration::from_secs(30)), "{pause:?}");
    }
    ensure!(server.requests.borrow().len() == 1);
    client
        .send(request.clone().quota("another account"))
        .await?;
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(60)).await;
    tokio::time::resume();
    client.send(request).await?;
    Ok(())
}

#[tokio::test]
async fn send_post_is_repeated_only_if_marked() -> anyhow::Result<()> {
    for first in [Reply::new("500 Oops", ""), Reply::raw("", Then::Drop)] {
        for (is_marked, requests) in [(false, 1), (true, 2)] {
            let server = Server::tcp(None, vec![first.clone(), Reply::new("200 OK", "")]).await?;
            let request = Request::post(format!("http://127.0.0.1:{}/", server.port).parse()?, "");
            let request = if is_marked {
                request.repeatable()
            } else {
                request
            };
            let outcome = direct().build().send(request).await;
            ensure!(outcome.is_ok_and(|response| response.status() == 200) == is_marked);
            let seen = server.requests.borrow();
            ensure!(seen.len() == requests && seen[0].1.contains("content-length: 0\r\n"));
        }
    }
    Ok(())
}

#[tokio::test]
async fn send_after_a_failure_prefers_another_address() -> anyhow::Result<()> {
    let hang = Reply::raw("", Then::Wait);
    for fault in [hang, Reply::new("503 No quorum", "")] {
        let mut bad = Server::tcp(None, vec![fault]).await?;
        let good = Server::tcp(None, vec![Reply::new("200 OK", "")]).await?;
        let addresses = [bad.port, good.port].map(|port| ([127, 0, 0, 1], port).into());
        let route = Route::Addresses(addresses.into());
        let client = Client::builder().route(route).build();
        let request = Request::post("http://issuer.test/".parse()?, "");

        let first = client.send(request.clone().time_limit(Duration::from_secs(2)));
        ensure!(!first.await.is_ok_and(|response| response.status() == 200));
        for _ in 0..2 {
            ensure!(client.send(request.clone()).await?.status() == 200);
        }
        let seen = bad.requests.wait_for(|all| !all.is_empty()).await?.len();
        assert_eq!(seen, 1);
    }
    Ok(())
}
