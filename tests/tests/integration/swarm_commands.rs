//! The command line for swarms, WIT-SVIDs and their authorities, against a real server.

mod limits;

use std::path::Path;

use anyhow::{Context as _, ensure};
use chancery_identity::jws::Unverified;
use chancery_tests::cluster::{Cluster, LIMIT, Options, eventually, text};
use serde_json::Value;

const ISSUANCE: &str = "\n[issuance]\nenable_wit_svids = true\nenable_wags = true\n\
    jwt_issuer = \"https://oidc.test\"\n";
const ROOT: &str = "spiffe://example.org/swarm/research";

/// A cluster of one node. Words in a command line are separated by spaces.
struct Server(Cluster);

impl Server {
    fn start(head: &str) -> anyhow::Result<Self> {
        let options = Options {
            nodes: 1,
            keys: "disk",
            head,
            extra: ISSUANCE,
            ..Options::default()
        };
        Cluster::start(&options).map(Self)
    }

    /// Standard output of a command that succeeds.
    fn run(&self, line: &str) -> anyhow::Result<String> {
        let words: Vec<_> = line.split(' ').collect();
        let output = self.0.cli(&self.0.nodes()[0], &words)?;
        ensure!(output.status.success(), "{line}: {}", text(&output));
        Ok(String::from_utf8(output.stdout)?)
    }

    fn json(&self, line: &str) -> anyhow::Result<Value> {
        let printed = self.run(&format!("{line} -output json"))?;
        Ok(serde_json::from_str(&printed)?)
    }

    /// Checks that a command fails with an error that contains `part`.
    fn fails(&self, line: &str, part: &str) -> anyhow::Result<()> {
        let words: Vec<_> = line.split(' ').collect();
        let output = self.0.cli(&self.0.nodes()[0], &words)?;
        let is_expected = output.status.code() == Some(1) && text(&output).contains(part);
        ensure!(is_expected, "{line}: {}", text(&output));
        Ok(())
    }

    /// The identities that a command prints.
    fn identities(&self, line: &str) -> anyhow::Result<Vec<Value>> {
        Ok(serde_json::from_value(
            self.json(line)?["identities"].take(),
        )?)
    }
}

fn field<'a>(object: &'a Value, name: &str) -> anyhow::Result<&'a str> {
    let value = object[name].as_str();
    value.with_context(|| format!("{name} in {object}"))
}

fn read(folder: impl AsRef<Path>, name: &str) -> anyhow::Result<String> {
    std::fs::read_to_string(folder.as_ref().join(name)).context(name.to_owned())
}

#[test]
fn swarm_verbs_lead_from_create_to_delete() -> anyhow::Result<()> {
    let server = Server::start("")?;
    let home = tempfile::tempdir()?;
    let out = home.path().display();
    server.run(
        "swarm create research -minter spiffe://example.org/supervisor -lifetime 1h -rate 20 \
         -audience https://as.test -resource https://tools.test -scope read -scope write",
    )?;
    server.fails("swarm create research", "AlreadyExists")?;
    server.run("swarm update research -depth 2")?;
    let shown = server.json("swarm show research")?;
    let template = &shown["template"];
    ensure!(template["depth"] == 2 && template["rate"] == 20, "{shown}");
    ensure!(server.run("swarm list")?.contains("x509,jwt,wit,wag"));

    // More than the rate, so the command waits and repeats a call.
    let agents = server.identities(&format!(
        "swarm mint research -task one -count 30 -write {out}"
    ))?;
    ensure!(agents.len() == 30);
    let (parent, folder) = (
        field(&agents[0], "spiffe_id")?,
        field(&agents[0], "folder")?,
    );
    ensure!(read(folder, "id")?.trim_end() == parent);
    ensure!(read(folder, "bundle.pem")? == server.run("bundle show")?);
    let line = format!("swarm mint research -parent {folder} -kind wit -write {out}");
    let children = server.identities(&format!("{line} -count 2 -scope read"))?;
    ensure!(field(&children[1], "spiffe_id")?.starts_with(&format!("{parent}/")));
    server.fails(&format!("{line} -scope admin"), "PermissionDenied")?;
    ensure!(
        server
            .run("swarm mint research -task two -kind wag")?
            .contains("WAG:\n")
    );

    let files = ["svid.pem", "jwt", "wit", "wag"];
    let before = files.map(|name| read(folder, name));
    server.run(&format!("swarm renew {folder}"))?;
    for (name, before) in files.into_iter().zip(before) {
        ensure!(read(folder, name)? != before?, "{name}");
    }

    server.run(&format!("swarm jwks research -write {out}/site"))?;
    let site = home.path().join("site");
    ensure!(read(&site, ".well-known/openid-configuration")?.contains("/swarms/research"));
    for (kind, name) in [("wag", "keys"), ("wit", "wit-keys")] {
        let keys = server.run(&format!("swarm jwks research -kind {kind}"))?;
        ensure!(keys.trim_end() == read(&site, name)?.trim_end());
        ensure!(keys.contains(Unverified::parse(&read(folder, kind)?)?.kid()));
    }

    let mistyped = format!(
        "swarm revoke research -agent {}",
        parent.replace("/one/", "/on/")
    );
    server.fails(&mistyped, "add -unknown")?;
    server.run(&format!("{mistyped} -unknown"))?;
    let revoked = server.run(&format!(
        "swarm revoke research -agent {parent} -reason test"
    ))?;
    ensure!(
        revoked.starts_with(&format!("Revoked {parent} ")),
        "{revoked}"
    );
    server.fails(&format!("swarm renew {folder}"), "PermissionDenied")?;
    server.run("swarm revoke research -task two")?;
    let tree = server.run("swarm tree research")?;
    for part in [
        "Swarm research: 33 identities (4 revoked)\n",
        &format!("{ROOT}/two  task, 1 identity (1 revoked)  REVOKED\n"),
        "2 descendants (2 revoked)  REVOKED\n",
        "and 10 more",
    ] {
        ensure!(tree.contains(part), "{tree}");
    }

    server.run("swarm revoke research -all -yes")?;
    server.fails("swarm mint research -task three", "revoked")?;
    server.fails("swarm delete research", "add -yes")?;
    ensure!(server.json("swarm show research")?["revoked"] == true);
    server.run("swarm delete research -yes")?;
    server.fails("swarm show research", "NotFound")
}

#[test]
fn swarm_tree_after_a_restart_is_complete_with_the_audit_log() -> anyhow::Result<()> {
    for format in ["text", "json"] {
        let mut server = Server::start(&format!("log_format = \"{format}\"\n"))?;
        server.run("swarm create research")?;
        server.run("swarm mint research -task one -count 2")?;
        server.run("swarm mint research -task two")?;
        server.run("swarm revoke research -task two")?;
        let facts = |identities: Vec<Value>| -> Vec<_> {
            let names = ["spiffe_id", "minter", "ends_at", "revoked"];
            let facts = |identity: &Value| names.map(|name| identity[name].clone());
            identities.iter().map(facts).collect()
        };
        let before = facts(server.identities("swarm tree research")?);
        ensure!(before.len() == 3);
        let log = server.0.dir().join("before.log");
        std::fs::copy(&server.0.nodes()[0].log, &log)?;

        server.0.restart("all", &[])?;
        let listed = server.json("swarm tree research")?;
        ensure!(listed["incomplete_nodes"][0].is_null(), "{listed}");
        ensure!(facts(server.identities("swarm tree research")?) == before);

        let node = &server.0.nodes()[0];
        let exported = server.0.dir().join("exported.jsonl");
        std::fs::write(&exported, server.run("audit export")?)?;
        server.0.signal(&node.id, 9)?;
        for source in [log, exported, node.data_dir.join("audit")] {
            let line = format!("swarm tree research -auditLog {}", source.display());
            ensure!(
                facts(server.identities(&line)?) == before,
                "{format}: {line}"
            );
        }
    }
    Ok(())
}

/// The checks of SPIRE's suite `fetch-wit-svids`.
#[test]
fn wit_mint_passes_spire_s_suite() -> anyhow::Result<()> {
    let server = Server::start("")?;
    let bundle = server.json("bundle show")?;
    let authority = field(&bundle["wit_authorities"][0], "key_id")?;
    let mint = "wit mint -spiffeID spiffe://example.org/workload";
    for (key_type, algorithm) in [
        ("ec-p256", "ES256"),
        ("ec-p384", "ES384"),
        ("rsa-2048", "RS256"),
        ("rsa-4096", "RS512"),
    ] {
        let line = format!("{mint} -keyType {key_type} -signingAlgorithm {algorithm}");
        let minted = server.json(&line)?;
        ensure!(Unverified::parse(field(&minted["svid"], "token")?)?.kid() == authority);
    }
    server.fails(&format!("{mint} -signingAlgorithm ES123"), "unsupported")?;
    server.fails(&format!("{mint} -signingAlgorithm RS256"), "unsupported")?;
    ensure!(server.run(&format!("{mint} -ttl 60s"))?.lines().count() == 2);
    let folder = tempfile::tempdir()?;
    server.run(&format!("{mint} -write {}", folder.path().display()))?;
    ensure!(Unverified::parse(&read(&folder, "token")?)?.typ() == "wit+jwt");
    Ok(())
}

#[test]
fn entries_and_federated_bundles_keep_their_wit_fields() -> anyhow::Result<()> {
    let server = Server::start("")?;
    let entry = "-entryID web -parentID spiffe://example.org/node \
        -spiffeID spiffe://example.org/web -selector unix:uid:1";
    let created = server.run(&format!("entry create {entry} -witSVIDTTL 90"))?;
    ensure!(
        created.contains("WIT-SVID TTL            : 90\n"),
        "{created}"
    );
    server.run(&format!("entry update {entry} -witSVIDTTL 120"))?;
    ensure!(server.json("entry show")?["entries"][0]["wit_svid_ttl"] == 120);

    let own = server.run("bundle show -format spiffe")?;
    ensure!(own.contains("\"wit-svid\""), "{own}");
    let path = server.0.dir().join("bundle.json");
    std::fs::write(&path, &own)?;
    let other = "-id spiffe://other.test -format spiffe";
    server.run(&format!("bundle set {other} -path {}", path.display()))?;
    ensure!(server.run(&format!("bundle list {other}"))? == own);
    Ok(())
}

#[tokio::test]
async fn localauthority_wit_and_wag_rotate_the_published_keys() -> anyhow::Result<()> {
    let server = Server::start("")?;
    server.run("swarm create research -audience https://as.test -resource https://tools.test")?;
    for kind in ["wit", "wag"] {
        let signer = || {
            let minted = server.identities(&format!("swarm mint research -task t -kind {kind}"))?;
            anyhow::Ok(
                Unverified::parse(field(&minted[0], kind)?)?
                    .kid()
                    .to_owned(),
            )
        };
        let keys = || server.run(&format!("swarm jwks research -kind {kind}"));
        let verb = |line: &str| format!("localauthority {kind} {line}");
        let old = signer()?;
        ensure!(server.json(&verb("show"))?["active"]["authority_id"] == old);

        let prepared = server.json(&verb("prepare"))?;
        let new = field(&prepared["prepared_authority"], "authority_id")?;
        ensure!(keys()?.contains(new) && signer()? == old);
        server.run(&verb(&format!("activate -authorityID {new}")))?;
        let signs = async || Ok((signer()? == new).then_some(()));
        eventually("the new authority to sign", LIMIT, signs).await?;
        server.run(&verb(&format!("taint -authorityID {old}")))?;
        let revoke = verb(&format!("revoke -authorityID {old}"));
        server.fails(&revoke, "-force")?;
        ensure!(keys()?.contains(&old));
        server.run(&format!("{revoke} -force"))?;
        ensure!(!keys()?.contains(&old));
        ensure!(server.run(&verb("show"))?.contains(new));
    }
    Ok(())
}
