//! A member that joins a department's cluster without an enrolment of its own.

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
async fn replaced_member_without_a_voucher_serves_agents_only_after_admission() -> anyhow::Result<()>
{
    let root = root()?;
    let file = root.dir().join("shop.json");
    let enrol = format!("department enrol shop -write {}", file.display());
    root.ok("department create shop")?;
    root.refused(&enrol, "add -sharedTrustDomain")?;
    root.ok(&format!("{enrol} -sharedTrustDomain"))?;
    let mut shop = Cluster::start(&Options {
        nodes: 3,
        keys: "disk",
        // A rotation waits for as long as the lost member could still issue.
        extra: &format!(
            "[issuance]\nstale_issuance_limit = '10s'\nauthority_scope = 'per-node'\n[upstream]\nenrolment_file = {file:?}\n"
        ),
        ..Options::default()
    })?;
    let [first, second, lost] = [0, 1, 2].map(|index| shop.nodes()[index].id.clone());
    shop.ok(&format!("cluster transfer-leader -to {first}"))?;
    shop.signal(&lost, libc::SIGKILL)?;
    // Locked servers vouch for nobody.
    let voucher = agent_id(shop.node(&first)?)?;
    let locked = agent_id(shop.node(&second)?)?;
    for id in [&voucher, &locked] {
        root.ok(&format!("lock -host {id} -reason test"))?;
    }
    // This token is valid, but node 4 must not use it.
    root.ok(&format!("{enrol} -member 9"))?;
    let added = shop.add(&["--replaces", &lost, "--timeout", "1"]);
    ensure!(added.is_err_and(|error| error.to_string().contains("does not serve")));

    // Only a voter can lead.
    eventually("a vote", LIMIT, || async {
        shop.ok("cluster transfer-leader -to 4").map(Some)
    })
    .await?;
    let command = "`chancery invite department shop -member 4 ";
    let printed = cause(&shop, "parent_locked_out", command).await?;
    let warning = "of department shop is locked";
    let line = printed
        .split("`chancery ")
        .last()
        .and_then(|rest| rest.split('`').next());
    let enrolled = root.run(line.context("a command")?)?;
    ensure!(text(&enrolled).contains(warning), "{}", text(&enrolled));

    // This also reads the addresses of node 4.
    shop.restart(&second, &[])?;
    let (new, trust) = (shop.node("4")?.clone(), shop.trust()?);
    ensure!(shop.status(&new)?["ready"] != true);
    let connect = || chancery_tests::tls::connect(&new.api, &trust, None, None);
    ensure!(connect().await.is_err());

    std::fs::write(&file, enrolled.stdout)?;
    eventually("the admission", LIMIT, || async {
        Ok((shop.status(&new)?["ready"] == true).then_some(()))
    })
    .await?;
    connect().await?;
    assert_eq!(agent_id(shop.node(&second)?)?, locked);
    for id in [&voucher, &locked] {
        root.ok(&format!("unlock -host {id}"))?;
    }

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
