//! The rate of the token endpoint over HTTPS, with three nodes and the client on the same processors.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use chancery_web::swarms::GRANT_TYPE;
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

use super::{Ratio, limits};
use crate::cluster::{Cluster, Options, Ports, eventually};

/// Connections, each with one request at a time.
pub(super) const CONNECTIONS: usize = 48;
const ROUNDS: usize = 3;
const TOOL: &str = "https://tools.example/mcp";

pub(super) async fn row(seconds: u64) -> anyhow::Result<Ratio> {
    let listener = Listener::start(
        "enable_wags = true\nenable_access_tokens = true",
        "token_endpoint = true\ntoken_rate_per_agent = 1000000",
    )?;
    let cluster = &listener.cluster;
    let cli =
        |line: String| cluster.json(&cluster.nodes()[0], &line.split(' ').collect::<Vec<_>>());
    cli(format!(
        "swarm create s -kind wag,access -ttl 1h -rate 1000000 -scope read -resource {TOOL}"
    ))?;
    let mint = || async {
        cli(format!(
            "swarm mint s -task t -kind wag -count {CONNECTIONS}"
        ))
        .map(Some)
    };
    let minted = eventually("WAGs", Duration::from_secs(60), mint).await?;
    let mut forms = Vec::new();
    for identity in minted["identities"].as_array().context("no identities")? {
        let wag = identity["wag"].as_str().context("no WAG")?;
        forms.push(format!(
            "grant_type={GRANT_TYPE}&assertion={wag}&resource={TOOL}"
        ));
    }
    let names = [
        "access tokens from the token endpoint, over HTTPS",
        "one verification and one signature",
    ];
    let (lasts, limit) = (Duration::from_secs(seconds), limits::verified_and_signed);
    listener
        .measure("/oauth/s/token", forms, lasts, limit, names)
        .await
}

/// A cluster whose nodes have OIDC listeners.
pub(super) struct Listener {
    pub(super) cluster: Cluster,
    tls: Arc<ClientConfig>,
    ports: Ports,
    _folder: tempfile::TempDir,
}

impl Listener {
    /// The arguments follow the keys of `[issuance]` and of `[oidc]`.
    pub(super) fn start(issuance: &str, oidc: &str) -> anyhow::Result<Self> {
        let (folder, ports) = (tempfile::tempdir()?, Ports::reserve()?);
        let (dir, port) = (folder.path().display(), ports.first());
        let certified = rcgen::generate_simple_self_signed(["localhost".to_owned()])?;
        std::fs::write(folder.path().join("cert"), certified.cert.pem())?;
        chancery_base::replace_file(
            &folder.path().join("key"),
            certified.signing_key.serialize_pem().as_bytes(),
        )?;
        let extra = format!(
            "\n[issuance]\njwt_issuer = \"https://localhost\"\n{issuance}\n\
             [oidc]\naddress = \"127.0.0.1:@NODE+{port}@\"\ntoken_rate_per_source = 1000000\n\
             serving_cert_file = {{ cert_file_path = \"{dir}/cert\", key_file_path = \"{dir}/key\" }}\n{oidc}\n"
        );
        let cluster = Cluster::start(&Options {
            keys: "memory",
            extra: &extra,
            ..Options::default()
        })?;
        let mut roots = RootCertStore::empty();
        roots.add(certified.cert.der().clone())?;
        let provider = chancery_tls::default_provider();
        let tls =
            ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
        Ok(Self {
            cluster,
            tls: Arc::new(tls.with_root_certificates(roots).with_no_client_auth()),
            ports,
            _folder: folder,
        })
    }

    /// Posts each form repeatedly on a connection of its own. `limit` is that of one processor; the last
    /// argument names the row and the limit.
    pub(super) async fn measure(
        &self,
        path: &str,
        forms: Vec<String>,
        lasts: Duration,
        limit: fn() -> anyhow::Result<f64>,
        [what, work]: [&str; 2],
    ) -> anyhow::Result<Ratio> {
        let clients = (1..=3).cycle().zip(forms).map(|(node, form)| Client {
            tls: Arc::clone(&self.tls),
            port: self.ports.first() + node,
            request: format!(
                "POST {path} HTTP/1.1\r\nhost: localhost\r\ncontent-length: {}\r\n\r\n{form}",
                form.len()
            ),
        });
        let clients = Vec::from_iter(clients);
        let warm_up = || async { rate(&clients, Duration::from_secs(1)).map(Some) };
        eventually(what, Duration::from_secs(60), warm_up).await?;

        let processors = f64::from(u32::try_from(std::thread::available_parallelism()?.get())?);
        let mut rounds = Vec::new();
        for _ in 0..ROUNDS {
            let limit = limit()? * processors;
            let rate = rate(&clients, lasts)?;
            rounds.push((100.0 * rate / limit, rate, limit));
        }
        rounds.sort_by(|a, b| a.0.total_cmp(&b.0));
        let (percent, rate, limit) = rounds[ROUNDS / 2];
        Ok(Ratio {
            what: what.to_owned(),
            figure: format!("{rate:.0}/s"),
            limit: format!("{limit:.0}/s: {work}"),
            ratio: format!(
                "{percent:.0} % ({:.0} to {:.0})",
                rounds[0].0,
                rounds[ROUNDS - 1].0
            ),
            target: "25 %",
            is_reached: percent >= 25.0,
        })
    }
}

/// Tokens a second. Every request must succeed.
fn rate(clients: &[Client], lasts: Duration) -> anyhow::Result<f64> {
    let began = Instant::now();
    let counts: anyhow::Result<u32> = std::thread::scope(|scope| {
        let threads: Vec<_> = clients
            .iter()
            .map(|client| scope.spawn(move || client.run(began + lasts)))
            .collect();
        threads
            .into_iter()
            .map(|thread| thread.join().ok().context("a client panicked")?)
            .sum()
    });
    Ok(f64::from(counts?) / began.elapsed().as_secs_f64())
}

struct Client {
    tls: Arc<ClientConfig>,
    port: u16,
    request: String,
}

impl Client {
    /// Returns the number of tokens. Connects again whenever the node closes the connection.
    fn run(&self, until: Instant) -> anyhow::Result<u32> {
        let mut count = 0;
        while Instant::now() < until {
            let socket = TcpStream::connect(("127.0.0.1", self.port))?;
            socket.set_nodelay(true)?;
            let connection = ClientConnection::new(Arc::clone(&self.tls), "localhost".try_into()?)?;
            let mut stream = BufReader::new(StreamOwned::new(connection, socket));
            let mut is_open = true;
            while is_open && Instant::now() < until {
                stream.get_mut().write_all(self.request.as_bytes())?;
                let mut head = String::new();
                while !head.ends_with("\r\n\r\n") {
                    ensure!(
                        stream.read_line(&mut head)? > 0,
                        "the node closed the connection"
                    );
                }
                let length = head
                    .lines()
                    .find_map(|line| line.strip_prefix("content-length: "));
                let mut body = vec![0; length.context("no length")?.parse()?];
                stream.read_exact(&mut body)?;
                ensure!(
                    head.starts_with("HTTP/1.1 200"),
                    "{head}{}",
                    String::from_utf8_lossy(&body)
                );
                is_open = !head.contains("connection: close");
                count += 1;
            }
        }
        Ok(count)
    }
}
