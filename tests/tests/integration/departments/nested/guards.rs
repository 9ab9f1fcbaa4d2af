//! Roles, further CAs and enrolment tokens of a department's own cluster.

use super::super::issuer::Issuer;
use super::*;

#[tokio::test]
async fn own_cluster_has_lesser_roles_and_adds_cas_only_with_permission() -> anyhow::Result<()> {
    let (root, issuer) = (root()?, Issuer::start()?);
    let file = root.dir().join("a.json");
    root.ok("department create a")?;
    root.says(
        &format!(
            "department enrol a -sharedTrustDomain -write {}",
            file.display()
        ),
        "may know no valid root",
    )?;
    // What the state has of the tokens does not work as one.
    let entries = root.value("entry show")?;
    let parent = entries["entries"][0]["parent_id"]["path"]
        .as_str()
        .context("a parent")?;
    let stored = parent.trim_start_matches("/spire/agent/join_token/");
    ensure!(
        Agent::attest(&root.nodes()[0].api, &root.trust()?, stored, None)
            .await
            .is_err()
    );

    let extra = &format!(
        "[upstream]\nenrolment_file = {file:?}\n{}",
        issuer.config(&["lead", "dev"])
    );
    let a = Cluster::start(&Options {
        nodes: 1,
        keys: "disk",
        extra,
        ..Options::default()
    })?;
    until(&a, "department show a", "/a").await?;
    let lead = issuer.job(&a, "lead", "administrator -department a")?;
    lead.ok("role bind viewer -job dev -department a")?;
    lead.refused("role bind administrator -job dev -all", "PermissionDenied")?;
    lead.refused("cluster token", "PermissionDenied")?;
    a.register("-admin -parentID @/a/runner -spiffeID @/a/ops")?;
    for (name, member) in [
        ("lead", lead),
        ("dev", issuer.job(&a, "dev", "editor -all")?),
    ] {
        member.register(&format!(
            "-parentID @/spire/agent/x509pop/1 -spiffeID @/a/{name}"
        ))?;
        let token = member.join_token("@/a/host")?;
        Agent::attest(&a.nodes()[0].api, &a.trust()?, &token, None).await?;
        member.ok(&format!(
            "agent ban -spiffeID @/spire/agent/join_token/{token}"
        ))?;
        member.ok("cluster status")?;
        for id in ["@/a/ops", "@/a/runner"] {
            member.refused(&format!("token generate -spiffeID {id}"), "rights beyond")?;
        }
    }

    a.ok("department create sub")?;
    let enrol = format!(
        "department enrol sub -sharedTrustDomain -write {}/sub.json",
        a.dir().display()
    );
    let entry = |verb| {
        format!(
            "entry {verb} -entryID ca -downstream -spiffeID @/a/ca -selector a:b -parentID @/a/server"
        )
    };
    a.refused(&enrol, "-allowDownstream")?;
    a.refused(&entry("create"), "-allowDownstream")?;
    root.ok("department update a -allowDownstream")?;
    until(&a, "department show a", "Further CAs").await?;
    a.ok(&enrol)?;
    a.ok(&entry("create"))?;

    root.ok("department update a -allowDownstream=false -maxEntries 77")?;
    until(&a, "department show a", " of 77").await?;
    a.ok(&(entry("update") + " -hint same"))?;
    a.refused(&(entry("update") + "/other"), "-allowDownstream")
        .map(drop)
}
