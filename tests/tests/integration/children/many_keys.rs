//! A topmost cluster below a company's CA, with the keys of 300 departments of three nodes.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use chancery_api::workload::JwtBundlesRequest;
use chancery_api::workload::spiffe_workload_api_client::SpiffeWorkloadApiClient;
use chancery_issuance::upstream::OMIT_KEYS_METADATA;
use chancery_tests::host::{Host, Setup};
use chancery_tests::nested::trusted;
use chancery_tests::workload::request;
use futures::{StreamExt as _, TryStreamExt as _};
use prost::Message as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use super::*;

const PUBLISHERS: usize = 9;
const KEYS_OF_EACH: usize = 200;

/// Forwards connections to a node, and counts the bytes that the node sends.
struct CountingProxy {
    address: String,
    bytes: Arc<AtomicUsize>,
    _task: JoinSet<()>,
}

impl CountingProxy {
    async fn start(node: String) -> anyhow::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?.to_string();
        let (bytes, mut task) = (Arc::<AtomicUsize>::default(), JoinSet::new());
        let counter = Arc::clone(&bytes);
        task.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((client, _)) = listener.accept().await {
                connections.spawn(forward(client, node.clone(), Arc::clone(&counter)));
            }
        });
        Ok(Self {
            address,
            bytes,
            _task: task,
        })
    }
}

async fn forward(
    mut client: TcpStream,
    node: String,
    bytes: Arc<AtomicUsize>,
) -> std::io::Result<()> {
    let mut node = TcpStream::connect(node).await?;
    let ((mut from_client, mut to_client), (mut from_node, mut to_node)) =
        (client.split(), node.split());
    let responses = async {
        let mut buffer = vec![0; 16 << 10];
        while let count @ 1.. = from_node.read(&mut buffer).await? {
            bytes.fetch_add(count, Ordering::SeqCst);
            to_client.write_all(&buffer[..count]).await?;
        }
        Ok(())
    };
    tokio::select! {
        ended = responses => ended,
        ended = tokio::io::copy(&mut from_client, &mut to_node) => ended.map(drop),
    }
}

/// Writes a self-signed CA. Returns the configuration of a cluster below it.
fn company_ca(dir: &Path) -> anyhow::Result<String> {
    let (key, mut params) = (
        KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?,
        rcgen::CertificateParams::default(),
    );
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    params.key_usages = vec![rcgen::KeyUsagePurpose::KeyCertSign];
    let (certificate, key_file) = (dir.join("ca.pem"), dir.join("ca.key"));
    std::fs::write(&certificate, params.self_signed(&key)?.pem())?;
    std::fs::write(&key_file, key.serialize_pem())?;
    std::fs::set_permissions(&key_file, std::fs::Permissions::from_mode(0o600))?;
    Ok(format!(
        "\n[upstream]\nauthority = \"disk\"\n[upstream.disk]\n\
         cert_file_path = {certificate:?}\nkey_file_path = {key_file:?}\n"
    ))
}

/// Publishes RSA keys, which are three times as large as the default ones.
async fn publish_keys(root: &Cluster) -> anyhow::Result<Child> {
    let node = &root.nodes()[0];
    let agent = Agent::attest(&node.api, &root.trust()?, &root.token(node).await?, None).await?;
    let key = types::JwtKey {
        public_key: KeyPair::generate_for(&rcgen::PKCS_RSA_SHA256)?.subject_public_key_info(),
        ..jwt_key("")?
    };
    let mut last = None;
    for publisher in 0..PUBLISHERS {
        let child = Child::below(root, &agent, &format!("/d{publisher}"), DEPARTMENT).await?;
        child.request_ca(node).await?;
        let client = BundleClient::new(child.caller.connect(&node.api).await?);
        let publish = async |number: usize| {
            let jwt_authority = Some(types::JwtKey {
                key_id: format!("{publisher}{number:031}"),
                ..key.clone()
            });
            let mut request =
                child.request(bundle_api::PublishJwtAuthorityRequest { jwt_authority })?;
            request
                .metadata_mut()
                .insert(OMIT_KEYS_METADATA, "true".parse()?);
            client.clone().publish_jwt_authority(request).await?;
            anyhow::Ok(Some(()))
        };
        // On a busy machine a write may not be confirmed in time. A downstream server then repeats it too.
        let publish = &publish;
        let repeat = |number| eventually("a published key", LIMIT, move || publish(number));
        let published = futures::stream::iter(0..KEYS_OF_EACH).map(repeat);
        published.buffer_unordered(20).try_collect::<()>().await?;
        last = Some(child);
    }
    last.context("a publisher")
}

/// Enrols a department of one node, and starts it.
fn department(root: &Cluster, name: &str, flags: &[&str]) -> anyhow::Result<Cluster> {
    let (node, file) = (&root.nodes()[0], root.dir().join(format!("{name}.json")));
    root.json(node, &[&["department", "create", name], flags].concat())?;
    let path = file.display().to_string();
    let kind = flags.first().unwrap_or(&"-sharedTrustDomain");
    let enrolled = root.json(node, &["department", "enrol", name, kind, "-write", &path])?;
    Cluster::start(&Options {
        nodes: 1,
        keys: "memory",
        trust_domain: enrolled["trust_domain"]
            .as_str()
            .context("a trust domain")?,
        extra: &format!("\n[upstream]\nenrolment_file = {file:?}\n"),
        ..Options::default()
    })
}

/// An agent with one workload.
async fn host(cluster: &Cluster, setup: Setup<'_>, path: &str) -> anyhow::Result<Host> {
    let host = Host::join(cluster, setup).await?;
    let entry = host.entry(cluster, path, rustix::process::geteuid().as_raw());
    cluster.create(&cluster.nodes()[0], vec![entry]).await?;
    host.serves().await?;
    Ok(host)
}

/// The JWT bundle of the trust domain, as a workload receives it.
async fn workload_keys(host: &Host) -> anyhow::Result<String> {
    let mut client = SpiffeWorkloadApiClient::new(connect_admin(&host.socket()).await?);
    let bundles = client
        .fetch_jwt_bundles(request(JwtBundlesRequest {}))
        .await?;
    let bundles = bundles
        .into_inner()
        .message()
        .await?
        .context("a response")?
        .bundles;
    let keys = bundles.get("spiffe://example.org").context("the bundle")?;
    Ok(String::from_utf8(keys.to_vec())?)
}

/// Bytes in the write-ahead log of a node's store, which has its Raft log.
fn written(node: &Node) -> anyhow::Result<u64> {
    let mut bytes = 0;
    for file in std::fs::read_dir(node.data_dir.join("store"))? {
        let file = file?;
        if file.path().extension().is_some_and(|end| end == "log") {
            bytes += file.metadata()?.len();
        }
    }
    Ok(bytes)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_key_among_1800_below_company_ca_costs_few_bytes() -> anyhow::Result<()> {
    let ca = tempfile::tempdir()?;
    let mut root = Cluster::start(&Options {
        nodes: 1,
        keys: "disk",
        extra: &company_ca(ca.path())?,
        ..Options::default()
    })?;
    // Agents and departments learn the advertised address, so all their calls pass the proxy.
    let node = root.nodes()[0].clone();
    let proxy = CountingProxy::start(node.api.clone()).await?;
    let advertise = format!("[api]\nadvertise = {:?}\n", proxy.address);
    let config = std::fs::read_to_string(&node.config)?.replacen("[api]\n", &advertise, 1);
    std::fs::write(&node.config, config)?;
    root.signal(&node.id, libc::SIGKILL)?;
    root.restart(&node.id, &[])?;

    let publisher = publish_keys(&root).await?;
    let shop = department(&root, "shop", &[])?;
    let lab = department(&root, "lab", &["-isolated"])?;
    let through_proxy = Setup {
        servers: format!("[{:?}]", proxy.address),
        ..Setup::of(&root)
    };
    let hosts = [
        host(&root, through_proxy, "/web").await?,
        host(&shop, Setup::of(&shop), "/shop/web").await?,
    ];
    let list = ["bundle", "list", "-id", "spiffe://example.org"];
    let everywhere = async |key: &str| {
        let has_arrived = || async {
            let isolated = lab.json(&lab.nodes()[0], &list)?;
            let mut has_arrived = isolated.to_string().contains(key);
            for host in &hosts {
                has_arrived &= workload_keys(host).await?.contains(key);
            }
            Ok(has_arrived.then_some(()))
        };
        eventually("the key at every workload", LIMIT, has_arrived).await
    };
    publisher.publish(&node, "last-but-one").await?;
    everywhere("last-but-one").await?;

    let enrolment = std::fs::read_to_string(root.dir().join("shop.json"))?;
    ensure!(
        enrolment.contains(&proxy.address),
        "the department bypasses the proxy"
    );
    let below = &shop.nodes()[0];
    let (sent, logged) = (proxy.bytes.load(Ordering::SeqCst), written(below)?);
    let key = shop.authority(below, "jwt", "prepare", "")?;
    everywhere(&key).await?;
    publisher.publish(&node, "of-another").await?;
    everywhere("of-another").await?;
    let sent = proxy.bytes.load(Ordering::SeqCst) - sent;
    let logged = written(below)?
        .checked_sub(logged)
        .context("the same log file")?;

    let keys = trusted(&node).await?;
    ensure!(
        keys.keys.len() > PUBLISHERS * KEYS_OF_EACH,
        "{} keys",
        keys.keys.len()
    );
    ensure!(
        trusted(below).await? == keys,
        "the department has another bundle"
    );
    let whole = chancery_tests::documents::bundle(&node.admin_socket)
        .await?
        .encoded_len();
    println!(
        "two new keys: the root sent {sent} bytes, a department logged {logged}; the bundle has {whole}"
    );
    ensure!(whole > 600_000 && sent < 50_000 && logged < 100_000);
    Ok(())
}
