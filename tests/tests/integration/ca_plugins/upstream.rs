//! An UpstreamAuthority plugin as upstream CA.

use std::collections::BTreeSet;

use anyhow::{Context as _, ensure};
use chancery_tests::agent::pem;
use chancery_tests::cluster::{Cluster, Node, Options, eventually};
use chancery_tests::nested::{Trusted, trusted};
use chancery_tests::plugins::TestPlugin;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, KeyPair, PublicKeyData as _};

use super::{FAULTS, LIMIT, restarted, restarts, rotate, running, signs};

/// The plugin, and the files of its CA.
pub(super) struct Upstream(pub(super) TestPlugin);

impl Upstream {
    /// Returns it with its root in hex.
    pub(super) fn new() -> anyhow::Result<(Self, String)> {
        let upstream = Self(TestPlugin::new("server/UpstreamAuthority", "files")?);
        std::fs::create_dir(upstream.0.dir().join("jwt-keys"))?;
        let root = upstream.replace_ca("First")?;
        upstream.report(&[&root], &[])?;
        Ok((upstream, root))
    }

    pub(super) fn config(&self) -> String {
        format!("[upstream]\nauthority = 'plugin'\n{}", self.0.table())
    }

    fn start(&self, nodes: usize, keys: &str) -> anyhow::Result<Cluster> {
        Cluster::start(&Options {
            nodes,
            keys,
            extra: &self.config(),
            ..Options::default()
        })
    }

    /// Signs with a new root from now on, and returns it in hex.
    fn replace_ca(&self, name: &str) -> anyhow::Result<String> {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        let root = params.self_signed(&key)?;
        self.write("ca.pem", (root.pem() + &key.serialize_pem()).as_bytes())?;
        Ok(hex::encode(root.der()))
    }

    fn report(&self, trusted: &[&str], tainted: &[&str]) -> anyhow::Result<()> {
        let mut text = String::new();
        for (label, roots) in [("CERTIFICATE", trusted), ("TAINTED CERTIFICATE", tainted)] {
            for root in roots {
                text.push_str(&pem(label, &hex::decode(root)?));
            }
        }
        self.write("roots.pem", text.as_bytes())
    }

    fn add_jwt_key(&self, id: &str) -> anyhow::Result<()> {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?.subject_public_key_info();
        self.write(&format!("jwt-keys/{id}"), &key)
    }

    fn write(&self, name: &str, content: &[u8]) -> anyhow::Result<()> {
        let (temporary, path) = (self.0.dir().join("new"), self.0.dir().join(name));
        std::fs::write(&temporary, content)?;
        Ok(std::fs::rename(temporary, path)?)
    }

    /// Process IDs of the servers whose plugins recorded an event.
    fn callers(&self, event: &str) -> BTreeSet<u32> {
        let events = self.0.events(event).into_iter();
        events.map(|(server, _)| server).collect()
    }
}

async fn bundle_has(node: &Node, roots: &[&str], jwt_key: &str) -> anyhow::Result<()> {
    let wanted: BTreeSet<_> = roots.iter().map(|root| (*root).to_owned()).collect();
    eventually("the upstream's bundle", LIMIT, || async {
        let Trusted { roots, keys } = trusted(node).await?;
        let count = roots.len();
        ensure!(
            roots == wanted && keys.contains(jwt_key),
            "{count} roots, {keys:?}"
        );
        Ok(Some(()))
    })
    .await
}

async fn signs_under(node: &Node, root: &str) -> anyhow::Result<()> {
    eventually("SVIDs under the root", LIMIT, || async {
        Ok((signs(node, 2).await?[0] == root).then_some(()))
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn upstream_plugin_subscription_moves_to_new_leader() -> anyhow::Result<()> {
    let (upstream, first) = Upstream::new()?;
    upstream.write("subscribe", b"")?;
    upstream.add_jwt_key("sibling")?;
    let cluster = upstream.start(3, "softhsm")?;
    let node = &cluster.nodes()[0];
    let [root, jwt_key] = signs(node, 2).await?;
    ensure!(root == first && upstream.0.dir().join("jwt-keys").join(jwt_key).exists());
    bundle_has(node, &[&first], "sibling").await?;
    let leader = cluster.node(&cluster.leader(node).await?)?;
    // The leader may have changed once while the cluster started.
    let subscribed = upstream.callers("subscribed");
    ensure!(subscribed.contains(&leader.pid) && subscribed.len() < 3);
    ensure!(
        upstream.callers("minted").len() == 1,
        "one node mints the shared CA"
    );

    cluster.signal(&leader.id, 9)?;
    let second = upstream.replace_ca("Second")?;
    upstream.report(&[&second], &[])?;
    let mut others = cluster.nodes().iter().filter(|node| node.id != leader.id);
    let node = others.next().context("another node")?;
    // A root that is only missing stays, and so does the authority below it.
    bundle_has(node, &[&first, &second], "sibling").await?;
    ensure!(signs(node, 2).await?[0] == first);
    let leader = cluster.node(&cluster.leader(node).await?)?;
    ensure!(upstream.callers("subscribed").contains(&leader.pid));
    cluster.authority(leader, "x509", "prepare", "")?;
    ensure!(upstream.callers("minted").contains(&leader.pid));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn upstream_plugin_without_subscription_updates_taints_and_revokes() -> anyhow::Result<()> {
    let (upstream, first) = Upstream::new()?;
    let cluster = upstream.start(1, "memory")?;
    let node = &cluster.nodes()[0];
    signs_under(node, &first).await?;
    upstream.add_jwt_key("sibling")?;
    bundle_has(node, &[&first], "sibling").await?;

    let second = upstream.replace_ca("Second")?;
    upstream.report(&[&second], &[&first])?;
    signs_under(node, &second).await?;
    bundle_has(node, &[&first, &second], "sibling").await?;
    upstream.report(&[&second], &[])?;
    bundle_has(node, &[&second], "sibling").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn upstream_plugin_fault_stops_only_rotation() -> anyhow::Result<()> {
    let (upstream, root) = Upstream::new()?;
    let cluster = upstream.start(1, "memory")?;
    let node = &cluster.nodes()[0];
    for fault in FAULTS {
        running(node, 1.0).await?;
        let before = restarts(node)?;
        upstream.0.set_fault(fault)?;
        let prepared = cluster.authority(node, "x509", "prepare", "");
        ensure!(
            prepared.is_err(),
            "a CA was prepared with the fault {fault}"
        );
        restarted(node, before).await?;
        ensure!(signs(node, 2).await?[0] == root);
        upstream.0.set_fault("")?;
    }
    node.logged("the upstream certified a different key")
        .await?;
    rotate(&cluster, node, "x509").await?;
    signs_under(node, &root).await
}
