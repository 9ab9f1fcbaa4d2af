//! A new root waits for the proxies: here, at a parent, and on a new server.

use std::cell::Cell;

use anyhow::{Context as _, ensure};
use chancery_base::environment::now;
use chancery_tests::cluster::{Cluster, LIMIT, Options, eventually, text};

use super::super::{start, until_output};
use super::proxy::verify;
use super::{Ask, Mesh, Proxy, WEB, bundle, run, until_issued};

const SHORT: &str = "max_ttl = '15s'";

/// Renews until `has_new_root`. Checks that by then every certificate has expired that came with only the old roots,
/// of which the last so far expires at `until`.
async fn renew_until(
    proxy: &Proxy,
    old: &[Vec<u8>],
    until: i64,
    has_new_root: impl AsyncFn() -> anyhow::Result<bool>,
) -> anyhow::Result<()> {
    let until = Cell::new(until);
    eventually("a new root that signs", LIMIT, || async {
        let answer = proxy.ask(&Ask::sidecar("web", WEB)).await?;
        if answer.roots == old {
            until.set(answer.facts.not_after);
        }
        Ok(has_new_root().await?.then_some(()))
    })
    .await?;
    let until = until.get();
    ensure!(now() >= until, "a proxy lacks the new root until {until}");
    Ok(())
}

/// Whether a certificate from this server needs another root than these.
async fn needs_other_root(proxy: &Proxy, old: &[Vec<u8>]) -> anyhow::Result<bool> {
    let answer = until_issued(proxy, &Ask::sidecar("web", WEB)).await?;
    Ok(verify(&answer.chain, old).is_err())
}

/// Creates a department with `flags`, and returns the configuration that attaches a cluster as it.
fn enrol(parent: &Cluster, name: &str, flags: &str) -> anyhow::Result<String> {
    run(parent, &format!("department create {name} {flags}"))?;
    let file = parent.dir().join(format!("{name}.json"));
    let kind = match flags.contains("-isolated") {
        true => "-isolated",
        false => "-sharedTrustDomain",
    };
    let line = format!("invite department {name} {kind} -write {}", file.display());
    run(parent, &line)?;
    Ok(format!("[upstream]\nenrolment_file = {file:?}\n"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rotate_activates_a_root_only_when_all_proxies_have_it() -> anyhow::Result<()> {
    let mesh = Mesh::new().await?;
    let cluster = mesh.start(1, SHORT)?;
    let node = &cluster.nodes()[0];
    // It keeps the first root for the server's certificate, as a ztunnel may.
    let (proxy, old) = (mesh.proxy(&cluster, 0)?, bundle(&cluster, node)?);
    let first = mesh.until_istiod(&old, &[]).await?;
    // It is renewed at half of its lifetime.
    mesh.until_istiod(&old, &first).await?;
    let answer = until_issued(&proxy, &Ask::sidecar("web", WEB)).await?;

    cluster.cli(node, &["rotate", "-kind", "x509", "-wait", "1s"])?;
    let has_new_root = async || needs_other_root(&proxy, &old).await;
    renew_until(&proxy, &old, answer.facts.not_after, has_new_root).await?;
    let both = bundle(&cluster, node)?;
    mesh.until_roots("shop", &both).await?;
    mesh.until_istiod(&both[1..], &[]).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rotate_compromised_revokes_at_once_and_names_the_proxies() -> anyhow::Result<()> {
    let mesh = Mesh::new().await?;
    let cluster = mesh.start(1, "")?;
    let (node, web) = (&cluster.nodes()[0], Ask::sidecar("web", WEB));
    let (proxy, stolen) = (mesh.proxy(&cluster, 0)?, bundle(&cluster, node)?);
    until_issued(&proxy, &web).await?;

    let planned = "rotate -kind x509 -wait 1s";
    let waits = "Istio proxies may need up to 3600 s";
    until_output((&cluster, node), planned, waits, true).await?;
    let plan = run(&cluster, "rotate -compromised -dryRun")?;
    ensure!(plan.contains("kubectl rollout restart"), "{plan}");
    let begin = ["rotate", "-compromised", "-kind", "x509", "-wait", "0s"];
    let begun = text(&cluster.cli(node, &begin)?);
    let resume = begun
        .split_whitespace()
        .skip_while(|word| *word != "-resume");
    let resume = Vec::from_iter(resume.take(2)).join(" ");
    let theft = format!("rotate -compromised {resume} -wait 1s");
    // The stolen root leaves without `-force`, but the rotation is not done while proxies may trust it.
    let named = "Istio proxies may trust the stolen root for up to 3600 s";
    until_output((&cluster, node), &theft, named, true).await?;
    ensure!(!bundle(&cluster, node)?.contains(&stolen[0]));

    let forced = run(&cluster, &format!("{theft} -force"))?;
    ensure!(
        forced.contains(named) && forced.contains("kubectl rollout restart"),
        "{forced}"
    );
    let new = bundle(&cluster, node)?;
    ensure!(!new.contains(&stolen[0]));
    mesh.until_roots("shop", &new).await?;
    mesh.until_istiod(&new, &[]).await?;
    ensure!(until_issued(&mesh.proxy(&cluster, 0)?, &web).await?.roots == new);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_server_with_own_root_signs_only_when_all_proxies_have_it() -> anyhow::Result<()> {
    let mesh = Mesh::new().await?;
    let config = mesh.config(SHORT, "") + "[issuance]\nauthority_scope = 'per-node'\n";
    let mut cluster = start(1, &config)?;
    let answer = until_issued(&mesh.proxy(&cluster, 0)?, &Ask::sidecar("web", WEB)).await?;
    // It returns when the new server is ready.
    cluster.add(&[])?;
    ensure!(now() >= answer.facts.not_after, "{}", cluster.logs());
    ensure!(needs_other_root(&mesh.proxy(&cluster, 1)?, &answer.roots).await?);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rotate_at_the_parent_waits_for_the_proxies_of_a_department() -> anyhow::Result<()> {
    let (mesh, parent) = (Mesh::new().await?, start(1, "")?);
    let flags = "-prefix /ns/shop -dnsSuffix mesh.test -dnsSuffix istio-system.svc";
    let config = mesh.config(SHORT, "") + &enrol(&parent, "shop", flags)?;
    let shop = start(1, &config)?;
    let (proxy, old) = (mesh.proxy(&shop, 0)?, bundle(&shop, &shop.nodes()[0])?);
    mesh.until_istiod(&old, &[]).await?;
    let node = &parent.nodes()[0];
    let plan = "rotate -kind x509 -dryRun";
    until_output((&parent, node), plan, "It would wait up to 15 s", true).await?;
    let answer = until_issued(&proxy, &Ask::sidecar("web", WEB)).await?;
    ensure!(answer.chain.len() == 2);

    let active = || {
        let shown = parent.json(node, &["localauthority", "x509", "show"])?;
        let id = shown["active"]["authority_id"].as_str().map(str::to_owned);
        id.context("no active authority")
    };
    let first = active()?;
    parent.cli(node, &["rotate", "-kind", "x509", "-wait", "1s"])?;
    let has_new_root = async || Ok(active()? != first);
    renew_until(&proxy, &old, answer.facts.not_after, has_new_root).await?;

    // The IDs of another department's proxies would be outside its prefix.
    let other = enrol(&parent, "pay", "-prefix /pay")?;
    let file = shop.dir().join("pay.toml");
    let written = std::fs::read_to_string(&shop.nodes()[0].config)?;
    let own = written.find("[upstream]").context("no upstream")?;
    std::fs::write(&file, format!("{}{other}", &written[..own]))?;
    let validate = std::process::Command::new(chancery_tests::cluster::bin_dir()?.join("chancery"))
        .args(["validate", "-config"])
        .arg(&file)
        .output()?;
    let said = text(&validate);
    ensure!(
        !validate.status.success() && said.contains("may issue only below /pay"),
        "{said}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn isolated_department_serves_a_mesh_within_its_dns_limits() -> anyhow::Result<()> {
    let (mesh, parent) = (Mesh::new().await?, start(1, "")?);
    let upstream = enrol(&parent, "lab", "-isolated -dnsSuffix mesh.test")?;
    let lab = Cluster::start(&Options {
        nodes: 1,
        keys: "memory",
        trust_domain: "lab.example.org",
        extra: &(mesh.config(SHORT, "") + &upstream),
        ..Options::default()
    })?;
    let node = &lab.nodes()[0];
    let ask = Ask::sidecar("web", "spiffe://lab.example.org/ns/shop/sa/web");
    let roots = until_issued(&mesh.proxy(&lab, 0)?, &ask).await?.roots;
    ensure!(roots == bundle(&lab, node)?);
    eventually("a refusal of istiod's name", LIMIT, || async {
        let status = lab.status(node)?.to_string();
        let is_refused =
            status.contains("istio_not_published") && status.contains("istiod.istio-system.svc");
        Ok(is_refused.then_some(()))
    })
    .await?;
    run(
        &parent,
        "department update lab -dnsSuffix mesh.test -dnsSuffix istio-system.svc",
    )?;
    mesh.until_istiod(&roots, &[]).await.map(drop)
}
