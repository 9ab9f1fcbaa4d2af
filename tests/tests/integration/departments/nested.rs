//! Departments with clusters of their own.

mod callers;
mod guards;
mod new_member;
mod returns;
mod revocation;

use std::collections::BTreeSet;
use std::os::unix::net::UnixStream;

use anyhow::{Context as _, ensure};
use chancery_api::chancery::department::v1::AttachRequest;
use chancery_api::chancery::department::v1::estate_client::EstateClient;
use chancery_tests::agent::Agent;
use chancery_tests::cluster::{Cluster, Options, eventually, text};
use chancery_tests::host::{Host, Setup};
use chancery_tests::workload::{client, request};
use futures::StreamExt as _;
use serde_json::Value;

use super::{LIMIT, Terminal as _};

fn root() -> anyhow::Result<Cluster> {
    Cluster::start(&Options {
        nodes: 1,
        keys: "disk",
        ..Options::default()
    })
}

/// Creates and enrols a department, and starts its cluster. `flags` are those of `department create`.
async fn department(
    parent: &Cluster,
    name: &str,
    flags: &str,
    nodes: usize,
) -> anyhow::Result<Cluster> {
    parent.ok(&format!("department create {name} {flags}"))?;
    let file = parent.dir().join(format!("{name}.json"));
    let kind = match flags.contains("-isolated") {
        true => "-isolated",
        false => "-sharedTrustDomain",
    };
    let enrolled = parent.value(&format!(
        "department enrol {name} {kind} -write {}",
        file.display()
    ))?;
    let cluster = Cluster::start(&Options {
        nodes,
        keys: "disk",
        trust_domain: enrolled["trust_domain"]
            .as_str()
            .context("a trust domain")?,
        extra: &format!("\n[upstream]\nenrolment_file = {file:?}\n"),
        ..Options::default()
    })?;
    until(&cluster, &format!("department show {name}"), name).await?;
    Ok(cluster)
}

/// Waits until a command prints this text.
async fn until(cluster: &Cluster, line: &str, wanted: &str) -> anyhow::Result<()> {
    let prints = || async { Ok(cluster.ok(line).ok().filter(|said| said.contains(wanted))) };
    let printed = eventually(&format!("{wanted:?} from {line}"), LIMIT, prints).await;
    printed.map(drop).with_context(|| cluster.logs())
}

/// An agent with a workload that federates with the estate. `base` is a SPIFFE ID that the cluster may issue.
async fn host(cluster: &Cluster, base: &str) -> anyhow::Result<Host> {
    let token = cluster.join_token(&format!("{base}/host"))?;
    cluster.register(&format!(
        "-parentID {base}/host -spiffeID {base}/web -federatesWithEstate"
    ))?;
    let more = &format!(
        "trust_domain = {:?}\n",
        cluster.trust()?.trust_domain.as_str()
    );
    let host = Host::with(Setup {
        token: Some(&token),
        more,
        ..Setup::of(cluster)
    })?;
    host.serves().await?;
    Ok(host)
}

/// Waits until the workload trusts exactly these other trust domains. Returns its certificate.
async fn trusts(host: &Host, wanted: &[&str]) -> anyhow::Result<Vec<u8>> {
    let wanted: BTreeSet<_> = wanted
        .iter()
        .map(|name| format!("spiffe://{name}"))
        .collect();
    let fetch = || async {
        let Ok(stream) = client(UnixStream::connect(host.socket())?)
            .await?
            .fetch_x509svid(request(Default::default()))
            .await
        else {
            return Ok(None);
        };
        let response = stream.into_inner().message().await?.context("a response")?;
        let is_wanted = response.federated_bundles.keys().eq(&wanted);
        Ok(is_wanted.then(|| response.svids[0].x509_svid.clone()))
    };
    eventually(&format!("the bundles {wanted:?}"), LIMIT, fetch)
        .await
        .with_context(|| host.log())
}

/// The reports of all levels by their department.
fn report_of(root: &Cluster, department: &str) -> anyhow::Result<Option<Value>> {
    let children = root.value("cluster children")?;
    let children = children.as_array().context("a list")?.iter();
    let mut reports = children
        .filter_map(|child| child["reports"].as_array())
        .flatten();
    Ok(reports
        .find(|report| report["department"] == department)
        .cloned())
}

#[tokio::test]
async fn enrolled_cluster_obeys_its_department_on_all_levels() -> anyhow::Result<()> {
    let root = root()?;
    let mut a = department(
        &root,
        "a",
        "-maxTTL 5m -dnsSuffix a.test -allowDownstream",
        3,
    )
    .await?;
    // Each node has its own token from the one file.
    until(&root, "agent count", "3").await?;

    let create = "entry create -selector unix:uid:1 -parentID @/a/host -spiffeID";
    a.refused(&format!("{create} @/b/db"), "not below /a")?;
    a.refused("x509 mint -spiffeID @/b/db", "not below /a")?;
    a.refused("jwt mint -spiffeID @/b/db -audience x", "not below /a")?;
    a.refused("swarm create bots -kind x509 -prefix /b", "not below /a")?;
    a.ok("swarm create bots -kind x509")?;
    let api = a.nodes()[0].api.clone();
    let agent = Agent::attest(&api, &a.trust()?, &a.join_token("@/a/host")?, None).await?;
    let entries = [a.register("-parentID @/a/host -spiffeID @/a/web -dns web.a.test")?];
    let sign = async || {
        anyhow::Ok(
            agent
                .sign(agent.connect(&api).await?, &entries)
                .await?
                .remove(0),
        )
    };
    ensure!(
        sign()
            .await?
            .is_ok_and(|svid| svid.expires_at <= chancery_base::environment::now() + 300)
    );

    // A stored entry is checked again when it is signed.
    root.ok("department update a -dnsSuffix other.test")?;
    until(&a, "department show a", "other.test").await?;
    ensure!(
        sign()
            .await?
            .is_err_and(|status| status.message.contains("DNS suffixes"))
    );

    let team = department(&a, "team", "", 1).await?;
    team.refused("x509 mint -spiffeID @/a/web", "not below /a/team")?;
    let counted =
        || async { Ok(report_of(&root, "team")?.filter(|report| report["ready_nodes"] == 1)) };
    eventually("the report of the second level", LIMIT, counted).await?;
    let nodes = |line: &str| {
        line.starts_with("chancery_child_objects{") && line.contains("\"ready_nodes\"")
    };
    eventually("the metric", LIMIT, || async {
        Ok((root.nodes()[0].metric(nodes)? == 4.0).then_some(()))
    })
    .await?;

    root.ok("department suspend a")?;
    let is_stopped = || async {
        Ok(team
            .refused("x509 mint -spiffeID @/a/team/x", "is suspended")
            .ok())
    };
    eventually("the suspension on the second level", LIMIT, is_stopped).await?;
    until(&root, "cluster children", "department_suspended").await?;

    // The record outlasts the parent and a restart.
    root.signal(&root.nodes()[0].id, libc::SIGKILL)?;
    let first = a.nodes()[0].id.clone();
    a.signal(&first, libc::SIGKILL)?;
    a.restart(&first, &[])?;
    a.refused("x509 mint -spiffeID @/a/x", "is suspended")?;
    a.condition(&a.nodes()[0], "estate_outdated")
        .await
        .map(drop)
}

#[tokio::test]
async fn suspend_isolated_department_withdraws_its_bundle_from_every_workload() -> anyhow::Result<()>
{
    const ROOT: &str = "example.org";
    const LAB: &str = "lab.example.org";
    const SHOP: &str = "shop.example.org";
    let root = root()?;
    let nested = department(&root, "b", "-federatesWithEstate", 1).await?;
    let lab = department(&root, "lab", "-isolated", 1).await?;
    let (at_root, at_b) = (host(&root, "@/a").await?, host(&nested, "@/b").await?);
    let at_lab = host(&lab, "spiffe://lab.example.org").await?;
    trusts(&at_b, &[LAB]).await?;

    // A later department reaches existing entries.
    let shop = department(&root, "shop", "-isolated", 1).await?;
    trusts(&at_lab, &[ROOT, SHOP]).await?;
    trusts(&at_b, &[LAB, SHOP]).await?;
    trusts(&at_root, &[LAB, SHOP]).await?;
    ensure!(
        !root
            .ok("bundle show")?
            .contains(lab.ok("bundle show")?.trim()),
        "the parent has the isolated root"
    );
    root.refused(
        &format!("bundle delete -id spiffe://{LAB}"),
        "belongs to the estate",
    )?;

    let authorities = root.ok("bundle show")?;
    root.ok("department suspend shop")?;
    trusts(&at_root, &[LAB]).await?;
    trusts(&at_b, &[LAB]).await?;
    trusts(&at_lab, &[ROOT]).await?;
    assert_eq!(root.ok("bundle show")?, authorities);
    let is_stopped = || async {
        Ok(shop
            .refused(
                &format!("x509 mint -spiffeID spiffe://{SHOP}/x"),
                "is suspended",
            )
            .ok())
    };
    eventually("the suspension", LIMIT, is_stopped).await?;
    // Otherwise a report from before the suspension could pass for the one after it.
    let has_confirmed =
        || async { Ok(report_of(&root, "shop")?.filter(|report| report["suspended"] == true)) };
    eventually("the report of the suspension", LIMIT, has_confirmed).await?;
    root.ok("department resume shop")?;
    trusts(&at_lab, &[ROOT, SHOP]).await?;
    let has_resumed =
        || async { Ok(report_of(&root, "shop")?.filter(|report| report["suspended"] == false)) };
    eventually("the report after the suspension", LIMIT, has_resumed).await?;
    root.refused("department delete shop", "department retire")?;
    shop.signal(&shop.nodes()[0].id, libc::SIGKILL)?;
    ensure!(
        text(&root.run("department suspend shop")?).contains("has not confirmed the suspension")
    );
    root.refused("department delete shop", "has not confirmed its suspension")?;
    root.ok("department retire shop -yes -force")?;
    trusts(&at_b, &[LAB]).await?;

    // Both sides replace their roots, and the department stays attached without a new file.
    for cluster in [&root, &lab] {
        let node = &cluster.nodes()[0];
        let old = cluster.value("localauthority x509 show")?["active"]["authority_id"].clone();
        let (old, new) = (
            old.as_str().context("an authority")?,
            cluster.authority(node, "x509", "prepare", "")?,
        );
        let (other, name) = if std::ptr::eq(cluster, &root) {
            (&lab, ROOT)
        } else {
            (&nested, LAB)
        };
        let list = format!("bundle list -id spiffe://{name}");
        until(other, &list, cluster.ok("bundle show")?.trim()).await?;
        cluster.authority(node, "x509", "activate", &new)?;
        let taint = || async { Ok(cluster.authority(node, "x509", "taint", old).ok()) };
        eventually("the taint", LIMIT, taint).await?;
    }
    root.ok("department update lab -maxEntries 77")?;
    until(&lab, "department show lab", "77").await
}

#[tokio::test]
async fn attach_with_a_foreign_bundle_is_a_condition_until_the_stream_ends() -> anyhow::Result<()> {
    let root = root()?;
    let (node, trust) = (&root.nodes()[0], root.trust()?);
    root.ok("department create lab -isolated")?;
    root.ok("department create shop -isolated")?;
    let agent = Agent::attest(&node.api, &trust, &root.join_token("@/host")?, None).await?;
    let entry =
        root.register("-parentID @/host -spiffeID @/chancery/departments/lab -downstream")?;
    let mut signed = agent
        .sign(
            agent.connect(&node.api).await?,
            std::slice::from_ref(&entry),
        )
        .await?;
    let svid = signed
        .remove(0)
        .ok()
        .context("the SVID of the department's node")?;
    let channel = Agent { svid, ..agent }.connect(&node.api).await?;

    let mut bundle = chancery_tests::documents::bundle(&node.admin_socket).await?;
    bundle.trust_domain = "shop.example.org".into();
    let report = AttachRequest {
        bundle: Some(bundle),
        ..AttachRequest::default()
    };
    let reports = futures::stream::iter([report]).chain(futures::stream::pending());
    let stream = EstateClient::new(channel).attach(reports).await?;
    root.condition(node, "department_bundle_refused").await?;
    ensure!(!root.ok("bundle list")?.contains("shop.example.org"));

    drop(stream);
    root.ok(&format!("entry delete -entryID {entry}"))?;
    root.until_well(node).await
}

/// Calls `cluster` with an SVID that `signer` has signed.
async fn channel_as(
    signer: &Cluster,
    flags: &str,
    cluster: &Cluster,
) -> anyhow::Result<tonic::transport::Channel> {
    let (api, trust) = (&signer.nodes()[0].api, signer.trust()?);
    let agent = Agent::attest(api, &trust, &signer.join_token("@/host")?, None).await?;
    let entry = signer.register(&format!("-parentID @/host {flags}"))?;
    let mut signed = agent.sign(agent.connect(api).await?, &[entry]).await?;
    let svid = signed.remove(0).ok().context("the SVID")?;
    Agent { svid, ..agent }
        .connect(&cluster.nodes()[0].api)
        .await
}

#[tokio::test]
async fn lock_ends_the_open_stream_of_that_id() -> anyhow::Result<()> {
    use chancery_api::chancery::swarm::v1::WatchRevocationsRequest;
    use chancery_api::chancery::swarm::v1::revocations_client::RevocationsClient;

    let root = root()?;
    let channel = channel_as(&root, "-spiffeID @/boss -admin", &root).await?;
    let mut client = RevocationsClient::new(channel);
    let mut stream = client.watch(WatchRevocationsRequest {}).await?.into_inner();
    stream.message().await?;
    root.ok("lock -spiffeID @/boss -reason test")?;
    let ended = async {
        while stream.message().await?.is_some() {}
        Ok::<_, tonic::Status>(())
    };
    let ended = tokio::time::timeout(LIMIT, ended).await?;
    let again = client.watch(WatchRevocationsRequest {}).await.map(drop);
    for status in [ended, again].map(Result::err) {
        let status = status.context("the locked ID is served")?;
        ensure!(status.message().ends_with("/boss is locked"), "{status}");
    }
    root.ok("unlock -spiffeID @/boss")?;
    let earlier = client.watch(WatchRevocationsRequest {}).await.err();
    ensure!(earlier.is_some_and(|status| status.message().contains("was rekeyed")));
    Ok(())
}

#[tokio::test]
async fn attach_with_svid_of_a_deleted_department_of_that_name_is_denied() -> anyhow::Result<()> {
    let root = root()?;
    root.ok("department create lab -isolated")?;
    let flags = "-spiffeID @/chancery/departments/lab -downstream";
    let channel = channel_as(&root, &format!("{flags} -entryID old"), &root).await?;
    let signed_at = chancery_base::environment::now();
    root.ok("entry delete -entryID old")?;
    root.ok("department delete lab")?;
    let is_later = || async { Ok((chancery_base::environment::now() > signed_at).then_some(())) };
    eventually("the next second", LIMIT, is_later).await?;
    root.ok("department create lab -isolated")?;
    root.register(&format!("-parentID @/other-host {flags}"))?;

    let reports = futures::stream::iter([AttachRequest::default()]);
    let refused = EstateClient::new(channel).attach(reports).await.err();

    ensure!(refused.map(|status| status.code()) == Some(tonic::Code::PermissionDenied));
    Ok(())
}

#[tokio::test]
async fn svid_of_the_parent_in_the_department_has_no_rights_in_its_cluster() -> anyhow::Result<()> {
    use chancery_api::spire::api::server::entry::v1::{
        CountEntriesRequest, entry_client::EntryClient,
    };

    let root = root()?;
    let shop = department(&root, "shop", "", 1).await?;
    shop.register("-parentID @/shop/host -spiffeID @/shop/deploy -admin")?;
    // An editor of the department at the parent can get this SVID.
    let channel = channel_as(&root, "-spiffeID @/shop/deploy", &shop).await?;

    let counted = EntryClient::new(channel)
        .count_entries(CountEntriesRequest::default())
        .await;

    ensure!(counted.err().map(|status| status.code()) == Some(tonic::Code::PermissionDenied));
    Ok(())
}
