//! An agent whose first attestation is interrupted.

use anyhow::{Context as _, ensure};
use chancery_client::attest::aws_iid::AwsIid;
use chancery_tests::host::{Host, Setup};

use super::clouds::{ACCOUNT, aws, aws_config, ec2_instance, metadata};
use super::stand_in::StandIn;
use super::{USED, expect, selectors, start};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn aws_iid_agent_that_could_not_save_its_first_svid_attests_again() -> anyhow::Result<()> {
    let (dir, api) = (tempfile::tempdir()?, StandIn::start(aws).await?);
    let config = aws_config(dir.path(), &api, "")?;
    let cluster = start(
        1,
        &config.replace("[node_attestors.aws_iid.verify_organization]", ""),
    )?;
    let instance = ec2_instance(dir.path(), "cloud", ACCOUNT, "i-2").await?;
    // Without a credential, it ends at once.
    let mut host = Host::with(Setup::of(&cluster))?;
    host.ends().await?;
    let section = format!(
        "[node_attestor.aws_iid]\nec2_metadata_endpoint = 'http://{}'",
        instance.address
    );
    std::fs::write(
        host.config(),
        std::fs::read_to_string(host.config())? + &section,
    )?;
    let obstacle = host.dir().join("data/agent.json.part");
    std::fs::create_dir(&obstacle)?;
    host.run_agent(&[])?;
    ensure!(!host.ends().await?.success());
    selectors(&cluster, "/aws_iid/111111111111/eu-west-1/i-2").with_context(|| host.log())?;

    // The evidence alone is not enough.
    let metadata = metadata(&instance)?;
    expect(&cluster, AwsIid { metadata }, USED).await?;
    std::fs::remove_dir(&obstacle)?;
    host.run_agent(&[])?;
    host.serves().await.with_context(|| host.log())?;
    ensure!(!host.dir().join("data/agent.token-key").exists());
    Ok(())
}
