//! The ConfigMaps with the roots, istiod's Secret, and the move from another CA.

use anyhow::{Context as _, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use chancery_identity::bundle::pem_certificate;
use chancery_tests::cluster::{Cluster, LIMIT, Options, eventually};
use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair, PublicKeyData as _};
use rustls::pki_types::CertificateDer;
use serde_json::{Value, json};

use super::super::{start, until_output};
use super::proxy::{has_dns_name, verify};
use super::{Ask, Mesh, WEB, bundle, certificates, until_issued};

const SECRET: &str = "/api/v1/namespaces/istio-system/secrets/istiod-tls";

impl Mesh {
    /// Waits until Chancery has written exactly these roots to a namespace.
    pub(super) async fn until_roots(
        &self,
        namespace: &str,
        roots: &[Vec<u8>],
    ) -> anyhow::Result<()> {
        eventually(&format!("the roots in {namespace}"), LIMIT, || async {
            let state = self.api.state.borrow();
            let found = state.objects("configmaps").remove(&Some(namespace));
            let found = found.context("no ConfigMap")?;
            let pem = found["data"]["root-cert.pem"].as_str().unwrap_or_default();
            ensure!(
                found["metadata"]["labels"]["istio.io/config"] == "true",
                "{found}"
            );
            ensure!(certificates(pem.as_bytes())? == roots, "{found}");
            Ok(Some(()))
        })
        .await
    }

    /// Waits until the Secret has a certificate of these roots with its key, other than `earlier`. Returns it.
    pub(super) async fn until_istiod(
        &self,
        roots: &[Vec<u8>],
        earlier: &[u8],
    ) -> anyhow::Result<Vec<u8>> {
        eventually("istiod's certificate", LIMIT, || async {
            let secret = self.api.state.borrow().patches.get(SECRET).cloned();
            let secret = secret.context("no Secret")?;
            let file =
                |name: &str| STANDARD.decode(secret["data"][name].as_str().unwrap_or_default());
            let chain = certificates(&file("tls.crt")?)?;
            let chain = Vec::from_iter(chain.into_iter().map(CertificateDer::from));
            verify(&chain, roots)?;
            let key = KeyPair::from_pem(&String::from_utf8(file("tls.key")?)?)?;
            let spki = key.subject_public_key_info();
            ensure!(chain[0].windows(spki.len()).any(|part| part == spki));
            ensure!(has_dns_name(&chain[0], "istiod.istio-system.svc")?);
            Ok(Some(chain[0].to_vec()).filter(|leaf| leaf != earlier))
        })
        .await
    }

    fn set_config_map(&self, namespace: &str, event: &'static str, roots: &[&Vec<u8>]) {
        let pem = String::from_iter(roots.iter().map(|der| pem_certificate(der)));
        let object: Value = json!({"metadata": {"name": "istio-ca-root-cert", "namespace": namespace}, "data": {"root-cert.pem": pem}});
        self.api.send("configmaps", event, object);
    }
}

fn other_root() -> anyhow::Result<Vec<u8>> {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    Ok(params.self_signed(&key)?.der().to_vec())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_server_answers_and_each_leader_publishes() -> anyhow::Result<()> {
    let mesh = Mesh::new().await?;
    let cluster = mesh.start(3, "")?;
    let roots = bundle(&cluster, &cluster.nodes()[0])?;
    let proxies: anyhow::Result<Vec<_>> = (0..3).map(|index| mesh.proxy(&cluster, index)).collect();
    let (proxies, web) = (proxies?, Ask::sidecar("web", WEB));
    for proxy in &proxies {
        ensure!(until_issued(proxy, &web).await?.roots == roots);
    }
    for namespace in ["istio-system", "shop"] {
        mesh.until_roots(namespace, &roots).await?;
    }
    let first = mesh.until_istiod(&roots, &[]).await?;

    let leader = cluster.leader(&cluster.nodes()[0]).await?;
    cluster.signal(&leader, 9)?;
    mesh.add_namespace("new");
    mesh.set_config_map("shop", "DELETED", &[]);
    for namespace in ["new", "shop"] {
        mesh.until_roots(namespace, &roots).await?;
    }
    mesh.until_istiod(&roots, &first).await?;
    for (node, proxy) in cluster.nodes().iter().zip(&proxies) {
        if node.id != leader {
            until_issued(proxy, &web).await?;
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mesh_of_another_ca_is_taken_over_only_when_it_trusts_both() -> anyhow::Result<()> {
    let mesh = Mesh::new().await?;
    let (old, unknown) = (other_root()?, other_root()?);
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(&file, pem_certificate(&old))?;
    mesh.set_config_map("istio-system", "ADDED", &[&old]);
    let extra = format!("extra_roots_file = '{}'", file.path().display());
    let mut cluster = Cluster::start(&Options {
        nodes: 1,
        keys: "disk",
        extra: &mesh.config(&extra, ""),
        ..Options::default()
    })?;
    let node = cluster.nodes()[0].clone();
    let own = bundle(&cluster, &node)?;
    let both = [own[0].clone(), old.clone()];
    ensure!(own.len() == 1, "the old root is in the trust bundle");
    let (proxy, web) = (mesh.proxy(&cluster, 0)?, Ask::sidecar("web", WEB));
    ensure!(until_issued(&proxy, &web).await?.roots == both);

    let status = "cluster status -output json";
    until_output(
        (&cluster, &node),
        status,
        "has no root of this cluster",
        true,
    )
    .await?;
    mesh.set_config_map("istio-system", "MODIFIED", &[&own[0], &unknown]);
    until_output(
        (&cluster, &node),
        status,
        "in neither the trust bundle",
        true,
    )
    .await?;
    let paths = Vec::from_iter(mesh.api.state.borrow().patches.keys().cloned());
    ensure!(
        !paths.iter().any(|path| path.contains("/namespaces/")),
        "{paths:?}"
    );
    until_output(
        (&cluster, &node),
        "k8s check shop/web",
        "istio-ca-root-cert is missing",
        true,
    )
    .await?;

    mesh.set_config_map("istio-system", "MODIFIED", &[&old, &own[0]]);
    for namespace in ["istio-system", "shop"] {
        mesh.until_roots(namespace, &both).await?;
    }
    mesh.until_istiod(&own, &[]).await?;
    until_output((&cluster, &node), status, "istio_not_published", false).await?;
    until_output(
        (&cluster, &node),
        "rotate -kind x509 -wait 1s",
        "Finish the move and remove that key",
        true,
    )
    .await?;

    let config = std::fs::read_to_string(&node.config)?;
    std::fs::write(&node.config, config.replace(&extra, ""))?;
    cluster.signal(&node.id, 9)?;
    cluster.restart(&node.id, &[])?;
    mesh.until_roots("shop", &own).await?;
    ensure!(until_issued(&proxy, &web).await?.roots == own);

    // After the way back, istiod has replaced the roots and kept the annotation.
    mesh.until_roots("istio-system", &own).await?;
    let mut taken = mesh.api.state.borrow().objects("configmaps")[&Some("istio-system")].clone();
    taken["data"]["root-cert.pem"] = pem_certificate(&old).into();
    mesh.api.send("configmaps", "MODIFIED", taken);
    until_output(
        (&cluster, &node),
        status,
        "has no root of this cluster",
        true,
    )
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mesh_of_a_lost_cluster_keeps_its_roots_until_they_are_deleted() -> anyhow::Result<()> {
    let mesh = Mesh::new().await?;
    let lost = mesh.start(1, "")?;
    let old = bundle(&lost, &lost.nodes()[0])?;
    for namespace in ["istio-system", "shop"] {
        mesh.until_roots(namespace, &old).await?;
    }
    let istiod = mesh.until_istiod(&old, &[]).await?;
    drop(lost);

    let cluster = mesh.start(1, "")?;
    let node = &cluster.nodes()[0];
    let refusal = "has no root of this cluster";
    until_output(
        (&cluster, node),
        "cluster status -output json",
        refusal,
        true,
    )
    .await?;
    mesh.until_roots("shop", &old).await?;
    ensure!(mesh.until_istiod(&old, &[]).await? == istiod);

    mesh.set_config_map("istio-system", "DELETED", &[]);
    mesh.until_roots("shop", &bundle(&cluster, node)?).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn publish_off_writes_nothing() -> anyhow::Result<()> {
    let mesh = Mesh::new().await?;
    let cluster = start(1, &mesh.config("", "publish = false"))?;
    until_issued(&mesh.proxy(&cluster, 0)?, &Ask::sidecar("web", WEB)).await?;
    // The registrar writes a status two seconds after its entries.
    super::super::until_patch(&mesh.api, "mesh/status", "").await?;
    let paths = Vec::from_iter(mesh.api.state.borrow().patches.keys().cloned());
    ensure!(
        !paths.iter().any(|path| path.contains("/namespaces/")),
        "{paths:?}"
    );
    Ok(())
}
