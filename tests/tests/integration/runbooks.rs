//! Runs each code block of the runbooks, on servers as the Debian package installs them.
//!
//! The tests replace paths, addresses and IDs only. A new block fails a test until the test runs it,
//! or names it with the reason why it cannot.

mod key_ceremony;
mod stolen_ca_key;

use anyhow::{Context as _, ensure};
use chancery_api::spire::api::server::bundle::v1::AppendBundleRequest;
use chancery_api::spire::api::server::bundle::v1::bundle_client::BundleClient;
use chancery_api::spire::api::types;
use chancery_tests::cluster::{LIMIT, eventually, metric, text};
use chancery_tests::pages::Pages;
use chancery_tests::servers::{Server, Servers, user};
use chancery_tests::tls::connect_admin;
use rcgen::{KeyPair, PublicKeyData as _};
use serde_json::Value;

/// `key_ceremony` runs this page.
const HSM: &str = "hsm.md";
const STOLEN_CA_KEY: &str = "a-stolen-ca-key.md";
/// incidents.sh runs this page.
const INCIDENTS: &str = "a-stolen-host.md";
/// tests/parts/kube/recovery.py runs this page.
const KUBERNETES: &str = "recovery-on-kubernetes.md";
/// Files that the servers share or need before their first start, as
/// docs/guides/install-by-hand.md creates them.
const SECRETS: [&str; 2] = ["chancery.cluster-secret", "chancery.keys-passphrase"];

fn create_secrets(servers: &Servers) -> anyhow::Result<()> {
    for server in servers.all() {
        for name in SECRETS {
            let file = format!("/etc/credstore/{name}");
            std::fs::write(server.path(&file), "a secret that only tests use\n")?;
        }
    }
    Ok(())
}

/// Waits until a server reports this number of voters and of learners. Returns the members' IDs.
async fn members(server: &Server, voters: usize, learners: usize) -> anyhow::Result<Vec<String>> {
    let found = eventually("the members", LIMIT, || async {
        let shown = server.output("chancery cluster members -output json")?;
        let members: Vec<Value> =
            serde_json::from_slice(&shown.stdout).with_context(|| text(&shown))?;
        let count = |roles: &[&str]| {
            let role = |member: &&Value| roles.iter().any(|role| member["role"] == *role);
            members.iter().filter(role).count()
        };
        let are_settled = (count(&["voter", "leader"]), count(&["learner"])) == (voters, learners);
        ensure!(
            are_settled && members.len() == voters + learners,
            "{members:?}"
        );
        let ids = members.iter().filter_map(|member| member["id"].as_str());
        Ok(Some(ids.map(str::to_owned).collect()))
    });
    found.await.with_context(|| server.log())
}

/// Joins a cluster with the token that a member has written to `/root/join-token`.
fn join_by_token(member: &Server, joining: &Server) -> anyhow::Result<()> {
    let token = "/etc/credstore/chancery.join-token";
    member.copy("/root/join-token", joining, token)?;
    let setting = "join_token_file = \"/run/credentials/chancery.service/chancery.join-token\"\n";
    joining.configure(setting, "")?;
    joining.run("systemctl start chancery")?;
    Ok(())
}

/// The time of the last backup, as the server's metrics have it.
fn last_backup(server: &Server) -> anyhow::Result<f64> {
    metric(&server.status_address(), |series| {
        series == "chancery_last_backup_timestamp_seconds"
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn runbooks_commands_succeed_as_written() -> anyhow::Result<()> {
    let mut pages = Pages::below("docs/runbooks", |name| {
        ![HSM, INCIDENTS, KUBERNETES, STOLEN_CA_KEY].contains(&name)
    })?;
    let servers = Servers::install(5)?;
    create_secrets(&servers)?;
    let [one, two, three, four, five] = [1, 2, 3, 4, 5].map(|number| servers.server(number));

    let changes = "change-members.md";
    one.configure("", "")?;
    // `init` and `join` need systemd, so this test forms its clusters with tokens.
    one.run("chancery cluster init -config /etc/chancery/chancery.toml; systemctl start chancery")?;
    // Commands find the socket of a real package by themselves.
    one.run("export SPIRE_SERVER_PRIVATE_SOCKET=/run/chancery/api.sock")?;
    one.run(&pages.block(changes, "chancery member list")?)?;
    let token = "(umask 077; chancery cluster token > join-token)";
    // A new cluster offers tokens as soon as its feature level is known.
    eventually("a token", LIMIT, || async { one.run(token).map(Some) }).await?;
    for joining in [&two, &three] {
        one.run(token)?;
        join_by_token(&one, joining)?;
    }
    members(&one, 3, 0).await?;

    let routine = "routine.md";
    // Its exit code depends on the duties that these servers leave undone, such as backups.
    let status = text(&one.output(&pages.block(routine, "chancery status")?)?);
    ensure!(status.contains("Trust domain"), "{status}");
    one.run("chancery invite admin alice")?;
    for start in ["chancery lock", "chancery role list", "chancery rotate"] {
        one.run(&pages.block(routine, start)?)?;
    }

    // Before members leave: for ten minutes they count as possible issuers.
    let rotation = "rotate-an-authority.md";
    one.run(&pages.block(rotation, "OLD=")?)?;
    let show = pages.block(rotation, "chancery localauthority x509 show")?;
    eventually("an authority without holders", LIMIT, || async {
        Ok(one.run(&show)?.contains("No holders left").then_some(()))
    })
    .await?;
    one.run(&pages.block(rotation, "chancery localauthority x509 revoke")?)?;
    let published = AppendBundleRequest {
        jwt_authorities: vec![types::JwtKey {
            public_key: KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?
                .subject_public_key_info(),
            key_id: "downstream".into(),
            expires_at: 4_000_000_000,
            tainted: false,
        }],
        ..Default::default()
    };
    let mut client = BundleClient::new(connect_admin(&one.socket()).await?);
    client.append_bundle(published).await?;
    let revoke = pages.block(rotation, "chancery localauthority jwt taint")?;
    one.run(&revoke.replace("KEY_ID", "downstream"))?;
    let recovery = "recover-from-one-survivor.md";
    for start in ["chancery bundle", "chancery token"] {
        one.run(&pages.block(recovery, start)?)?;
    }

    for joining in [&four, &five] {
        one.run(&token.replace("token >", "token -learner >"))?;
        join_by_token(&one, joining)?;
    }
    members(&one, 3, 2).await?;
    one.run(&pages.block(changes, "chancery cluster promote 4 5")?)?;
    members(&one, 5, 0).await?;
    one.run(&pages.block(changes, "chancery cluster demote 4 5")?)?;
    members(&one, 3, 0).await?;

    one.run(&pages.block("clocks.md", "chancery cluster clock show")?)?;
    one.run(&pages.block("clocks.md", "chancery cluster clock set")?)?;

    // Of the upgrade, only the installation is missing: this host has no packages.
    // `tests/parts/packages` upgrades servers with them.
    pages.block("upgrade.md", "apt install")?;
    // `tests/parts/runbooks` runs this one on hosts.
    pages.block("upgrade.md", "chancery-agent validate")?;
    // It builds an older release, which takes hours.
    pages.block("upgrade.md", "git worktree add")?;
    let restart = pages.block("upgrade.md", "systemctl restart chancery")?;
    for server in [&one, &two, &three] {
        // From now on the servers find each other by the list of peers, without tokens.
        server.configure(&servers.peers(3), "")?;
        server.run(&restart)?;
    }
    one.run(&pages.block(changes, "chancery cluster remove")?)?;
    let join_again = pages.block(changes, "systemctl stop chancery")?;
    three.run(&join_again)?;
    three.run("systemctl start chancery")?;
    let ids = members(&one, 3, 0).await?;

    // Each server keeps its address, and the others may receive it by command.
    let restarted = pages.block(changes, "systemctl restart chancery\nchancery member list")?;
    one.run(&restarted)?;
    let mut update = pages.block(changes, "chancery cluster update 2")?;
    let shown = one.output("chancery cluster members -output json")?;
    let shown: Vec<Value> = serde_json::from_slice(&shown.stdout)?;
    for (member, old) in shown.iter().skip(1).zip([
        "2 -peerAddress 10.0.1.12:8082",
        "3 -peerAddress 10.0.1.13:8082",
    ]) {
        let field = |name: &str| member[name].as_str().context("a field of a member");
        let new = format!("{} -peerAddress {}", field("id")?, field("peer")?);
        update = update.replace(old, &new);
    }
    one.run(&update)?;

    // A server is lost, and a new one gets its name and address.
    let lost = ids.last().context("an ID")?;
    three.run("systemctl stop chancery; rm -r /var/lib/chancery/* /var/lib/chancery-keys/*")?;
    let replace = token.replace("token >", &format!("token -replaces {lost} >"));
    // The others need a moment to notice that it has stopped.
    eventually("the token", LIMIT, || async { one.run(&replace).map(Some) }).await?;
    join_by_token(&one, &three)?;
    eventually("the replacement", LIMIT, || async {
        let is_replaced = !members(&one, 3, 0).await?.contains(lost);
        Ok(is_replaced.then_some(()))
    })
    .await?;
    three.configure(&servers.peers(3), "")?;

    let backups = "back-up-and-restore.md";
    ensure!(last_backup(&one)? == 0.0);
    one.run("chancery entry create -parentID spiffe://example.org/host -spiffeID spiffe://example.org/web -selector unix:uid:1")?;
    one.run(&pages.block(backups, "chancery backup save")?)?;
    let saved = last_backup(&one)?;
    ensure!(saved > 1_600_000_000.0, "{saved}");
    one.run("systemctl restart chancery")?;
    ensure!(
        last_backup(&one)? == saved,
        "a restart forgot the last backup"
    );

    for server in [&one, &two, &three] {
        server.run("systemctl stop chancery")?;
    }
    let look = pages.block(
        recovery,
        "chancery cluster recover -config /etc/chancery/chancery.toml -dryRun",
    )?;
    let looked = one.run(&look)?;
    ensure!(looked.contains("only member of a new cluster"), "{looked}");
    one.run(&pages.block(
        recovery,
        "chancery cluster recover -config /etc/chancery/chancery.toml -yes",
    )?)?;
    let others = pages.block(recovery, "systemctl stop chancery")?;
    for server in [&two, &three] {
        server.run(&others)?;
        server.run("systemctl start chancery")?;
    }
    members(&one, 3, 0).await?;

    let aside = pages.block(backups, "systemctl stop chancery")?;
    for server in [&one, &two, &three] {
        server.run(&aside)?;
    }
    one.run(&pages.block(backups, "FILE=")?)?;
    one.run(&pages.block(backups, "chancery init -restore \"$FILE\"")?)?;
    two.run("systemctl start chancery")?;
    three.run("systemctl start chancery")?;
    one.run(&pages.block(backups, "chancery agent allow-returns")?)?;
    let checked = one.run(&pages.block(backups, "chancery entry count")?)?;
    // One of them is the alias of the join token in the cold start.
    ensure!(checked.contains("2 registration entries"), "{checked}");

    // No agent runs on these servers: a server's trust bundle stands for an agent's.
    let append = pages.block(backups, "# As root on the host")?;
    let append = append.lines().last().context("the server's command")?;
    one.run(&format!("chancery bundle show > roots.pem\n{append}"))?;

    members(&one, 3, 0).await?;
    belongs_to_service(&one)?;
    // `tests/parts/runbooks` also uses the invitations, and replaces a node.
    one.run(&pages.block(changes, "chancery invite server  ")?)?;
    one.run(&pages.block(backups, "chancery invite server")?)?;
    one.run(&pages.block(recovery, "chancery invite host")?)?;
    pages.block(changes, "chancery invite server -replaces")?;
    let downstream = "downstream-clusters.md";
    one.run(&pages.block(downstream, "chancery token generate")?)?;
    // The tests of `nested` run with such settings.
    pages.block(downstream, "[upstream]")?;
    // These need the units and new machines: `tests/parts/packages` and `tests/parts/runbooks` run them.
    for start in [
        "chancery backup recovery-key",
        "systemctl start chancery-backup",
        "chancery backup verify",
        "chancery init -restore chancery.age",
        "chancery join",
    ] {
        pages.block(backups, start)?;
    }

    // object_store.sh runs with such a setting.
    pages.block(backups, "[backup]")?;

    // A file that root left there.
    ensure!(rustix::process::geteuid().is_root(), "needs root");
    two.run("systemctl stop chancery; chown 0 /var/lib/chancery/identity")?;
    let refused = text(&two.output("systemctl start chancery")?);
    ensure!(refused.contains("identity belongs to root"), "{refused}");
    let (_, advice) = refused.split_once("; run `").context("a command")?;
    let (repair, _) = advice.split_once('`').context("its end")?;
    let repair = repair.replace(&two.dir().display().to_string(), "");
    two.run(&format!("{repair}; systemctl start chancery"))?;
    pages.finish()
}

/// Checks that root's commands left no file that the service cannot use.
fn belongs_to_service(server: &Server) -> anyhow::Result<()> {
    let find = format!("find /var/lib/chancery ! -user {} | head", user());
    let foreign = server.run(&find)?;
    ensure!(foreign.is_empty(), "{foreign}");
    Ok(())
}
