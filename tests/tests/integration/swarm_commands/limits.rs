//! What prefixes, revocations and rights must not exceed, and how long revocations last.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use chancery_api::chancery::cluster::v1::StatusRequest;
use chancery_api::chancery::cluster::v1::cluster_client::ClusterClient;
use chancery_base::environment::now;
use chancery_tests::tls::connect_admin;
use rustix::process::Signal;
use serde_json::json;

use super::*;

const ENTRY: &str = "-parentID spiffe://example.org/host -selector unix:uid:1 -spiffeID";

impl Server {
    /// Waits until the conditions have exactly these names.
    async fn conditions(&self, expected: &[&str]) -> anyhow::Result<()> {
        eventually("the conditions", LIMIT, || async {
            let channel = connect_admin(&self.0.nodes()[0].admin_socket).await?;
            let mut client = ClusterClient::new(channel);
            let found = client
                .status(StatusRequest::default())
                .await?
                .into_inner()
                .conditions;
            ensure!(found.iter().map(|c| &c.name).eq(expected), "{found:?}");
            Ok(Some(()))
        })
        .await
    }

    /// Seconds for which the revocation lasts that a command prints.
    fn revoked_for(&self, line: &str) -> anyhow::Result<i64> {
        Ok(field(&self.json(line)?["revocation"], "until")?.parse::<i64>()? - now())
    }
}

fn claims(token: &str) -> anyhow::Result<Value> {
    let claims = token.split('.').nth(1).context("a token")?;
    Ok(serde_json::from_slice(&URL_SAFE_NO_PAD.decode(claims)?)?)
}

#[tokio::test]
async fn create_overlap_of_prefix_and_entry_is_refused_or_reported() -> anyhow::Result<()> {
    let server = Server::start("")?;
    server.run(&format!(
        "entry create -entryID web {ENTRY} spiffe://example.org/ns/prod/web"
    ))?;
    server.fails(
        "swarm create prod -prefix /ns/prod",
        "registration entry web",
    )?;
    server.run("swarm create research")?;
    for verb in ["entry create", "entry update -entryID web"] {
        server.fails(&format!("{verb} {ENTRY} {ROOT}/web"), "prefix of a swarm")?;
    }
    server.fails(
        &format!("token generate -spiffeID {ROOT}/host"),
        "prefix of a swarm",
    )?;

    // The revocation outlasts the swarm, and covers a later entry.
    server.run("swarm mint research -task t -kind x509")?;
    server.run("swarm delete research -yes")?;
    server.run(&format!("entry create {ENTRY} {ROOT}/web"))?;
    server.conditions(&["registered_workload_revoked"]).await?;
    let printed = server.run(&format!("swarm unrevoke -id {ROOT}"))?;
    ensure!(printed == format!("Withdrew the revocation of {ROOT}.\n"));
    server.conditions(&[]).await
}

#[test]
fn swarm_unrevoke_lets_agents_renew_and_is_audited() -> anyhow::Result<()> {
    let server = Server::start("")?;
    let home = tempfile::tempdir()?;
    server.run("swarm create research -lifetime 1h")?;
    let out = home.path().display();
    let agents = server.identities(&format!("swarm mint research -task t -write {out}"))?;
    let renew = format!("swarm renew {}", field(&agents[0], "folder")?);
    for target in ["-task t", "-task t", "-all -yes"] {
        server.run(&format!("swarm revoke research {target}"))?;
    }
    let revocations = || anyhow::Ok(server.json("swarm show research")?["revocations"].take());
    ensure!(
        revocations()?.as_array().map(Vec::len) == Some(2),
        "a repeated one counts once"
    );

    server.fails(
        "swarm unrevoke research -task u",
        "no revocation of its own",
    )?;
    server.fails("swarm unrevoke -id spiffe://other.org/a", "InvalidArgument")?;
    server.fails(
        "swarm unrevoke research -task t -reason mistake",
        &format!("the revocation of {ROOT} covers it"),
    )?;
    server.fails("swarm unrevoke research -all", "add -yes")?;
    server.fails(&renew, "revoked")?;
    server.run("swarm unrevoke research -all -yes")?;
    server.run(&renew)?;
    server.fails("swarm unrevoke research -task t", "is not revoked")?;
    ensure!(revocations()? == json!([]));
    let log = std::fs::read_to_string(&server.0.nodes()[0].log)?;
    let events: Vec<_> = log
        .lines()
        .filter(|l| l.contains("swarm_unrevoked"))
        .collect();
    ensure!(
        events.len() == 2 && events[0].contains("mistake"),
        "{events:?}"
    );
    Ok(())
}

#[test]
fn swarm_revoke_minter_lasts_as_long_as_its_agents() -> anyhow::Result<()> {
    let server = Server::start("")?;
    server.run("swarm create bosses -ttl 1m")?;
    let bosses = server.identities("swarm mint bosses -task t -kind x509")?;
    let boss = field(&bosses[0], "spiffe_id")?;
    server.run(&format!(
        "swarm create research -lifetime 24h -minter {boss}"
    ))?;
    server.run("swarm mint research -task t -kind wit")?;
    ensure!(server.revoked_for("swarm revoke bosses -unknown -task other")? < 200);
    ensure!(server.revoked_for("swarm revoke bosses -unknown -task t")? > 23 * 3_600);
    Ok(())
}

#[tokio::test]
async fn swarm_revoke_after_a_restore_covers_identities_of_lost_templates() -> anyhow::Result<()> {
    let mut server = Server::start("")?;
    let node = server.0.nodes()[0].clone();
    let backup = server.0.dir().join("backup");
    let (backup, config) = (backup.display(), node.config.display());
    server.run("swarm create research -ttl 1m")?;
    server.run(&format!("backup save -file {backup}"))?;
    server.run("swarm update research -lifetime 168h")?;
    let agents = server.identities("swarm mint research -task t -kind wit")?;
    let ends_at = agents[0]["ends_at"].as_i64().context("an end")?;

    server.0.signal(&node.id, Signal::KILL.as_raw())?;
    std::fs::rename(&node.data_dir, node.data_dir.with_extension("lost"))?;
    let restore = std::process::Command::new(chancery_tests::cluster::bin_dir()?.join("chancery"))
        .args(
            format!("backup restore -config {config} -file {backup} -acceptIncompleteLog")
                .split(' '),
        )
        .output()?;
    ensure!(restore.status.success(), "{}", text(&restore));
    server.0.restart("all", &[])?;
    for line in [
        "swarm revoke research -task t -unknown",
        "swarm delete research -yes",
    ] {
        ensure!(now() + server.revoked_for(line)? > ends_at, "{line}");
    }
    Ok(())
}

#[test]
fn swarm_mint_empty_list_of_rights_grants_nothing() -> anyhow::Result<()> {
    let server = Server::start("")?;
    server.run("swarm create research -audience a -resource r -scope read")?;
    for empty in ["-scope=", "-resource="] {
        let line = format!("swarm mint research -task t {empty}");
        server.fails(&format!("{line} -kind wag"), "no rights to put into a WAG")?;
        let identity = server.identities(&line)?.remove(0);
        ensure!(identity["wit"].is_string() && identity["wag"].is_null());
    }
    server.run("swarm update research -resource= -scope=")?;
    let minted = server.identities("swarm mint research -task t -kind wag")?;
    let grant = claims(field(&minted[0], "wag")?)?;
    ensure!(
        grant["scope"] == "" && grant["resource"] == json!([]),
        "{grant}"
    );
    Ok(())
}

#[test]
fn swarm_mint_short_ttl_limits_renewals_and_children() -> anyhow::Result<()> {
    let server = Server::start("")?;
    let home = tempfile::tempdir()?;
    let out = home.path().display();
    server.run("swarm create research -ttl 1h -depth 2")?;
    let line = format!("swarm mint research -kind wit -write {out}");
    let parents = server.identities(&format!("{line} -task t -ttl 2m"))?;
    let parent = field(&parents[0], "folder")?;
    let children = server.identities(&format!("{line} -parent {parent} -ttl 1h"))?;
    let child = field(&children[0], "folder")?;
    server.run(&format!("swarm renew {parent} {child}"))?;
    for folder in [parent, child] {
        let wit = claims(&read(folder, "wit")?)?;
        let issued_at = wit["iat"].as_i64().context("iat")?;
        ensure!(wit["exp"] == issued_at + 120, "{wit}");
    }
    Ok(())
}

#[test]
fn mint_right_before_a_stop_leaves_no_quota_reserved() -> anyhow::Result<()> {
    let mut server = Server::start("")?;
    server.run("swarm create research -live 20 -lifetime 8h")?;
    server.run("swarm mint research -task first")?;
    server.0.restart("all", &[])?;
    let rest = server.identities("swarm mint research -task second -count 19")?;
    assert_eq!(rest.len(), 19);
    Ok(())
}
