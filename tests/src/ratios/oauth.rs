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
const CONNECTIONS: usize = 48;
const ROUNDS: usize = 3;
const TOOL: &str = "https://tools.example/mcp";

pub(super) async fn row(seconds: u64) -> anyhow::Result<Ratio> {
    let (folder, ports) = (tempfile::tempdir()?, Ports::reserve()?);
    let (dir, port) = (folder.path().display(), ports.first());
    let certified = rcgen::generate_simple_self_signed(["localhost".to_owned()])?;
    std::fs::write(folder.path().join("cert"), certified.cert.pem())?;
    chancery_base::replace_file(
        &folder.path().join("key"),
        certified.signing_key.serialize_pem().as_bytes(),
    )?;
    let extra = format!(
        "\n[issuance]\nenable_wags = true\nenable_access_tokens = true\njwt_issuer = \"https://localhost\"\n\
         [oidc]\naddress = \"127.0.0.1:@NODE+{port}@\"\ntoken_endpoint = true\n\
         token_rate_per_source = 1000000\ntoken_rate_per_agent = 1000000\n\
         serving_cert_file = {{ cert_file_path = \"{dir}/cert\", key_file_path = \"{dir}/key\" }}\n"
    );
    let cluster = Cluster::start(&Options {
        keys: "memory",
        extra: &extra,
        ..Options::default()
    })?;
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
    let mut roots = RootCertStore::empty();
    roots.add(certified.cert.der().clone())?;
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let tls =
        ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
    let tls = Arc::new(tls.with_root_certificates(roots).with_no_client_auth());
    let mut clients = Vec::new();
    for (node, identity) in (1..=3)
        .cycle()
        .zip(minted["identities"].as_array().context("no identities")?)
    {
        let wag = identity["wag"].as_str().context("no WAG")?;
        let form = format!("grant_type={GRANT_TYPE}&assertion={wag}&resource={TOOL}");
        let request = format!(
            "POST /oauth/s/token HTTP/1.1\r\nhost: localhost\r\ncontent-length: {}\r\n\r\n{form}",
            form.len()
        );
        clients.push(Client {
            tls: Arc::clone(&tls),
            port: port + node,
            request,
        });
    }
    let warm_up = || async { rate(&clients, Duration::from_secs(1)).map(Some) };
    eventually("access tokens", Duration::from_secs(60), warm_up).await?;

    let processors = f64::from(u32::try_from(std::thread::available_parallelism()?.get())?);
    let mut rounds = Vec::new();
    for _ in 0..ROUNDS {
        let limit = limits::verified_and_signed()? * processors;
        let rate = rate(&clients, Duration::from_secs(seconds))?;
        rounds.push((100.0 * rate / limit, rate, limit));
    }
    rounds.sort_by(|a, b| a.0.total_cmp(&b.0));
    let (percent, rate, limit) = rounds[ROUNDS / 2];
    Ok(Ratio {
        what: "access tokens from the token endpoint, over HTTPS".to_owned(),
        figure: format!("{rate:.0}/s"),
        limit: format!("{limit:.0}/s: one verification and one signature"),
        ratio: format!(
            "{percent:.0} % ({:.0} to {:.0})",
            rounds[0].0,
            rounds[ROUNDS - 1].0
        ),
        target: "25 %",
        is_reached: percent >= 25.0,
    })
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
