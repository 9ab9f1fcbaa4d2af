//! The bundle endpoint on every node: with the server SVID, and with one certificate from an ACME
//! server, for which Pebble stands in for a public one.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;

use anyhow::{Context as _, ensure};
use chancery_client::tls::client_config;
use chancery_identity::bundle::Bundle;
use chancery_identity::id::TrustDomain;
use chancery_identity::key::KeyKind;
use chancery_tests::cluster::{Cluster, LIMIT, Options, eventually};
use chancery_tests::go;
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, ServerName};

/// Folder of the Go module that names the version of Pebble.
const MODULE: &str = "tests/interop/acme";
const PEBBLE: &str = "github.com/letsencrypt/pebble/v2/cmd/";
/// The nodes' domain.
const DOMAIN: &str = "spiffe.test";

/// An answer over HTTPS.
pub(super) struct Answer {
    /// The server's certificate.
    pub(super) certificate: Vec<u8>,
    /// Status line and headers, in lower case.
    pub(super) head: String,
    /// The body.
    pub(super) body: String,
}

/// Trusts the certificates in `pem`.
pub(super) fn trusting(pem: &[u8]) -> anyhow::Result<ClientConfig> {
    let mut roots = RootCertStore::empty();
    for root in CertificateDer::pem_slice_iter(pem) {
        roots.add(root?)?;
    }
    let provider = chancery_tls::default_provider();
    let config = ClientConfig::builder_with_provider(provider);
    let config = config.with_safe_default_protocol_versions()?;
    Ok(config.with_root_certificates(roots).with_no_client_auth())
}

/// Fetches a page from `address`, whose certificate must be for `name`.
pub(super) fn get(
    address: &str,
    name: &str,
    mut config: ClientConfig,
    path: &str,
) -> anyhow::Result<Answer> {
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    let name_of_server = ServerName::try_from(name.to_owned())?;
    let connection = ClientConnection::new(Arc::new(config), name_of_server)?;
    let stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(LIMIT))?;
    let mut stream = StreamOwned::new(connection, stream);
    write!(
        stream,
        "GET {path} HTTP/1.1\r\nhost: {name}\r\nconnection: close\r\n\r\n"
    )?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    let (head, body) = answer.split_once("\r\n\r\n").context("an answer")?;
    let chain = stream.conn.peer_certificates().context("a certificate")?;
    Ok(Answer {
        certificate: chain.first().context("a certificate")?.to_vec(),
        head: head.to_lowercase(),
        body: body.to_owned(),
    })
}

/// A loopback network for this test alone: nodes have the addresses 1 to 3, the ACME server 100, its
/// DNS server 101.
fn address(host: &str) -> String {
    let id = std::process::id();
    format!("127.{}.{}.{host}", 1 + id / 256 % 250, id % 256)
}

/// Programs that end with the test.
struct Programs(Vec<Child>);

impl Drop for Programs {
    fn drop(&mut self) {
        for program in &mut self.0 {
            let _ = program.kill();
            let _ = program.wait();
        }
    }
}

impl Programs {
    fn start(&mut self, name: &str, args: &[&str], log: &Path) -> anyhow::Result<()> {
        let program = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
        go::build_package(MODULE, &format!("{PEBBLE}{name}"), &program)?;
        let log = File::create(log)?;
        let child = Command::new(program)
            .args(args)
            // It waits a random time before each check, and refuses some nonces.
            .env("PEBBLE_VA_NOSLEEP", "1")
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()?;
        self.0.push(child);
        Ok(())
    }
}

/// Starts an ACME server for which [`DOMAIN`] is at the second node. Returns the file with the
/// certificate of its HTTPS port.
fn acme_server(folder: &Path, programs: &mut Programs) -> anyhow::Result<PathBuf> {
    let (server, dns) = (address("100"), format!("{}:8053", address("101")));
    let made = rcgen::generate_simple_self_signed([server.clone()])?;
    let [certificate, key] = ["acme.pem", "acme.key"].map(|name| folder.join(name));
    std::fs::write(&certificate, made.cert.pem())?;
    std::fs::write(&key, made.signing_key.serialize_pem())?;
    let config = serde_json::json!({ "pebble": {
        "listenAddress": format!("{server}:14000"),
        "managementListenAddress": format!("{server}:15000"),
        "certificate": certificate,
        "privateKey": key,
        "httpPort": 80,
        "tlsPort": 8443,
        "keyAlgorithm": "ecdsa",
    }});
    let file = folder.join("pebble.json");
    std::fs::write(&file, config.to_string())?;
    let second = address("2");
    let args = [
        "-dnsserver",
        &dns,
        "-defaultIPv4",
        &second,
        "-defaultIPv6",
        "",
        "-http01",
        "",
        "-https01",
        "",
        "-tlsalpn01",
        "",
        "-doh",
        "",
        "-management",
        &format!("{}:8055", address("101")),
    ];
    programs.start("pebble-challtestsrv", &args, &folder.join("dns.log"))?;
    let file = file.display().to_string();
    let args = ["-config", &file, "-dnsserver", &dns];
    programs.start("pebble", &args, &folder.join("pebble.log"))?;
    Ok(certificate)
}

/// Whether a file below `folder` contains `text`.
fn contains(folder: &Path, text: &[u8]) -> anyhow::Result<bool> {
    for entry in std::fs::read_dir(folder)? {
        let path = entry?.path();
        let found = if path.is_dir() {
            contains(&path, text)?
        } else {
            // Files may be deleted in the meantime.
            let bytes = std::fs::read(&path).unwrap_or_default();
            bytes.windows(text.len()).any(|window| window == text)
        };
        if found {
            return Ok(true);
        }
    }
    Ok(false)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bundle_endpoint_serves_acme_certificate_or_svid_on_every_node() -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let mut programs = Programs(Vec::new());
    let acme = acme_server(folder.path(), &mut programs)?;
    let acme_pem = std::fs::read(&acme)?;
    let acme_file = acme.display().to_string();
    let server = address("100");
    let root = eventually("the ACME server", LIMIT, || async {
        let root = format!("{server}:15000");
        Ok(Some(
            get(&root, &server, trusting(&acme_pem)?, "/roots/0")?.body,
        ))
    })
    .await?;

    let web = format!(
        "profile = \"https_web\"\nacme = {{ directory_url = \"https://{server}:14000/dir\", domain_name = \"{DOMAIN}\", tos_accepted = true }}\n"
    );
    let mut cluster = Cluster::start(&Options {
        keys: "disk",
        env: &[("SSL_CERT_FILE", &acme_file)],
        extra: &format!(
            "\n[issuance]\njwt_key_type = \"rsa-2048\"\n\n[federation.bundle_endpoint]\naddress = \"{}:8443\"\nrefresh_hint = \"10m\"\n{web}",
            address("@NODE@")
        ),
        ..Options::default()
    })?;
    let endpoint = |node: usize| format!("{}:8443", address(&(node + 1).to_string()));
    let of_example = TrustDomain::parse("example.org")?;
    let mut certificates = Vec::new();
    for (at, node) in cluster.nodes().iter().enumerate() {
        let answer = eventually("a certificate by ACME", LIMIT, || async {
            Ok(Some(get(
                &endpoint(at),
                DOMAIN,
                trusting(root.as_bytes())?,
                "/",
            )?))
        })
        .await
        .with_context(|| cluster.logs())?;
        ensure!(
            answer.head.contains("content-type: application/json"),
            "{}",
            answer.head
        );
        let (bundle, errors) =
            Bundle::parse_spiffe_json(of_example.clone(), answer.body.as_bytes())?;
        ensure!(errors.is_empty(), "{errors:?}");
        ensure!(
            bundle.refresh_hint == 600 && bundle.sequence > 0,
            "{bundle:?}"
        );
        let kinds = bundle
            .jwt_authorities
            .iter()
            .map(|key| key.public_key().kind());
        let kinds: Vec<_> = kinds.collect();
        ensure!(
            kinds
                .iter()
                .all(|kind| *kind == KeyKind::Rsa { bits: 2048 }),
            "{kinds:?}"
        );
        // The node's own root is in what it serves.
        let trust = cluster.cli(node, &["bundle", "show"])?;
        let trust = CertificateDer::pem_slice_iter(&trust.stdout).collect::<Result<Vec<_>, _>>()?;
        ensure!(
            trust
                .iter()
                .any(|root| bundle.roots().iter().any(|r| r[..] == root[..]))
        );
        certificates.push(answer.certificate);
    }
    certificates.dedup();
    ensure!(
        certificates.len() == 1,
        "the nodes serve different certificates"
    );

    // The private key is on the disk of each node, but not in the replicated state.
    for node in cluster.nodes() {
        let state = std::fs::read(node.data_dir.join("acme").join(DOMAIN))?;
        let state = String::from_utf8_lossy(&state);
        let key = state
            .split("-----BEGIN PRIVATE KEY-----\n")
            .nth(1)
            .context("a key")?;
        let line = key.lines().next().context("a line")?.as_bytes();
        ensure!(contains(&node.data_dir.join("acme"), line)?);
        ensure!(
            !contains(&node.data_dir.join("store"), line)?,
            "the key is in the store"
        );
    }

    // The other profile, on one node.
    let node = cluster.nodes()[2].clone();
    let config = std::fs::read_to_string(&node.config)?;
    ensure!(config.contains(&web), "{config}");
    std::fs::write(&node.config, config.replace(&web, ""))?;
    cluster.restart(&node.id, &[])?;
    let answer = eventually("the server SVID", LIMIT, || async {
        let trust = cluster.trust_of(&cluster.nodes()[0])?;
        let config = client_config(Some(trust), None)?;
        Ok(Some(get(&endpoint(2), "unknown.test", config, "/")?))
    })
    .await?;
    let (_, errors) = Bundle::parse_spiffe_json(of_example.clone(), answer.body.as_bytes())?;
    ensure!(errors.is_empty(), "{errors:?}");
    Ok(())
}
