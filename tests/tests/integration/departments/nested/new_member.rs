//! A member that joins a department's cluster after the enrolment is used up.

use chancery_client::state::{self, Kept};
use chancery_tests::cluster::Node;

use super::*;

/// Waits for a condition with `wanted` in its cause. Returns the cause.
async fn cause(cluster: &Cluster, name: &str, wanted: &str) -> anyhow::Result<String> {
    eventually(wanted, LIMIT, || async {
        let status = cluster.status(&cluster.nodes()[0])?;
        let conditions = status["conditions"].as_array().into_iter().flatten();
        let found = conditions
            .filter(|condition| condition["name"] == name)
            .filter_map(|condition| condition["cause"].as_str())
            .find(|cause| cause.contains(wanted));
        Ok(Some(
            found.context(status["advice"].to_string())?.to_owned(),
        ))
    })
    .await
}

/// The node's SPIFFE ID at the parent.
fn agent_id(node: &Node) -> anyhow::Result<String> {
    let file = node.data_dir.join("upstream").join(state::NAME);
    match state::parse(&std::fs::read(file)?) {
        Ok(Kept::Agent(state)) => Ok(state.svid.id),
        other => anyhow::bail!("{other:?}"),
    }
}

#[tokio::test]
async fn replaced_member_votes_and_serves_agents_only_after_admission() -> anyhow::Result<()> {
    let root = root()?;
    let mut shop = department(&root, "shop", "", 3).await?;
    shop.signal("3", libc::SIGKILL)?;
    eventually("a leader", LIMIT, || async {
        shop.ok("cluster transfer-leader -to 1").map(Some)
    })
    .await?;
    let added = shop.add(&["--replaces", "3", "--timeout", "0"]);
    ensure!(added.is_err_and(|error| error.to_string().contains("does not serve")));

    // Only a voter can lead. It hands over, because it cannot follow the parent.
    eventually("a vote", LIMIT, || async {
        shop.ok("cluster transfer-leader -to 4").map(Some)
    })
    .await?;
    let command = "`chancery department enrol shop -member 4 ";
    let printed = cause(&shop, "parent_locked_out", command).await?;
    root.ok("department update shop -dnsSuffix later.test")?;
    until(&shop, "department show shop", "later.test").await?;
    cause(&root, "department_member_waiting", command).await?;

    let locked = agent_id(shop.node("2")?)?;
    root.ok(&format!("lock -host {locked} -reason test"))?;
    let warning = "node 2 of department shop is locked";
    ensure!(
        !cause(&root, "department_member_waiting", warning)
            .await?
            .contains(command)
    );
    let line = printed
        .split("`chancery ")
        .last()
        .and_then(|rest| rest.split('`').next());
    let enrolled = root.run(line.context("a command")?)?;
    ensure!(text(&enrolled).contains(warning), "{}", text(&enrolled));

    // This also reads the addresses of node 4.
    shop.restart("2", &[])?;
    let (new, trust, token) = (
        shop.node("4")?.clone(),
        shop.trust()?,
        shop.join_token("@/shop/host")?,
    );
    ensure!(shop.status(&new)?["ready"] != true);
    let attest = || Agent::attest(&new.api, &trust, &token, None);
    ensure!(attest().await.is_err());

    // The locked member reads the new file first, and leaves the token alone.
    shop.signal("4", libc::SIGKILL)?;
    std::fs::write(root.dir().join("shop.json"), enrolled.stdout)?;
    shop.restart("2", &[])?;
    cause(&shop, "parent_locked_out", "locked").await?;
    shop.restart("4", &[])?;
    ensure!(shop.status(&new)?["ready"] == true);
    assert_eq!(agent_id(shop.node("2")?)?, locked);
    root.ok(&format!("unlock -host {locked}"))?;

    let rotated = root.says("rotate -compromised -kind x509 -wait 60s", "")?;
    ensure!(!rotated.contains("offline hosts"), "{rotated}");
    ensure!(
        !root
            .status(&root.nodes()[0])?
            .to_string()
            .contains("department_member_waiting")
    );
    Ok(())
}
