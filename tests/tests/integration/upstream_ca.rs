//! A cluster below the CA of a company, whose files come from Windows.

use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, ensure};
use chancery_tests::agent::{Agent, pem};
use chancery_tests::cluster::{Cluster, LIMIT, Options, eventually, text};

/// Extensions that Go and OpenSSL accept, and webpki does not support.
const EXTENSIONS: &str = "\
[req]
distinguished_name = name
prompt = no
[name]
O = Company
[root]
basicConstraints = critical, CA:TRUE
keyUsage = critical, keyCertSign, cRLSign
subjectKeyIdentifier = hash
nameConstraints = critical, permitted;URI:example.org
[issuing]
basicConstraints = critical, CA:TRUE
keyUsage = critical, keyCertSign, cRLSign, nonRepudiation
subjectKeyIdentifier = hash
authorityKeyIdentifier = keyid
certificatePolicies = critical, 2.5.29.32.0
inhibitAnyPolicy = critical, 0
extendedKeyUsage = anyExtendedKeyUsage
subjectAltName = URI:spiffe://example.org
";

fn openssl(dir: &Path, line: &str) -> anyhow::Result<()> {
    let output = Command::new("openssl")
        .args(line.split_whitespace())
        .current_dir(dir)
        .output()?;
    ensure!(output.status.success(), "openssl {line}: {}", text(&output));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn upstream_ca_with_policies_and_name_constraints_works() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let at = |name: &str| dir.path().join(name);
    std::fs::write(at("ca.cnf"), EXTENSIONS)?;
    let key = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -config ca.cnf";
    for line in [
        format!("req -x509 {key} -keyout root.key -out root.pem -days 30 -subj /CN=Root -extensions root"),
        format!("req -x509 {key} -keyout old.key -out old.pem -days 30 -subj /CN=Old -extensions root"),
        format!("req -new {key} -keyout ca.key -out ca.csr -subj /CN=Issuing"),
        "x509 -req -in ca.csr -CA root.pem -CAkey root.key -out ca.pem -days 20 -extfile ca.cnf -extensions issuing"
            .to_owned(),
    ] {
        openssl(dir.path(), &line)?;
    }
    // With a byte-order mark, and no line ending between two certificates.
    let read = |name: &str| std::fs::read_to_string(at(name));
    let roots = format!(
        "\u{feff}{}{}",
        read("old.pem")?.trim_end(),
        read("root.pem")?
    );
    std::fs::write(at("roots.pem"), roots)?;
    let upstream = format!(
        "\n[upstream]\nauthority = \"disk\"\n[upstream.disk]\ncert_file_path = {:?}\nkey_file_path = {:?}\n\
         bundle_file_path = {:?}\n",
        at("ca.pem"),
        at("ca.key"),
        at("roots.pem")
    );
    let cluster = Cluster::start(&Options {
        nodes: 1,
        keys: "memory",
        extra: &upstream,
        ..Options::default()
    })?;
    let node = &cluster.nodes()[0];
    let trust = cluster.trust_of(node)?;
    ensure!(trust.roots.len() == 2, "{} roots", trust.roots.len());

    // The agent verifies the server's chain, and then the server the agent's.
    let token = cluster.token(node).await?;
    let agent = Agent::attest(&node.api, &trust, &token, None).await?;
    let entries = agent.round(&node.api).await?;
    ensure!(entries.is_empty(), "no entry exists yet");

    let [leaf, cas @ ..] = &agent.svid.chain[..] else {
        anyhow::bail!("the agent has no SVID")
    };
    let cas: String = cas.iter().map(|der| pem("CERTIFICATE", der)).collect();
    std::fs::write(at("svid.pem"), pem("CERTIFICATE", leaf))?;
    std::fs::write(at("cas.pem"), cas)?;
    openssl(
        dir.path(),
        "verify -CAfile root.pem -untrusted cas.pem svid.pem",
    )?;
    let info = cluster.cli(node, &["debug", "getinfo"])?;
    ensure!(info.status.success(), "{}", text(&info));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn upstreamauthority_taint_marks_the_authority_below_the_root_at_once() -> anyhow::Result<()>
{
    let dir = tempfile::tempdir()?;
    let at = |name: &str| dir.path().join(name);
    std::fs::write(at("ca.cnf"), EXTENSIONS)?;
    let new_root = || {
        openssl(
            dir.path(),
            "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -config ca.cnf -keyout ca.key \
             -out ca.pem -days 30 -extensions root",
        )
    };
    new_root()?;
    let upstream = format!(
        "\n[upstream]\nauthority = \"disk\"\n[upstream.disk]\ncert_file_path = {:?}\nkey_file_path = {:?}\n",
        at("ca.pem"),
        at("ca.key"),
    );
    let cluster = Cluster::start(&Options {
        nodes: 1,
        keys: "memory",
        extra: &upstream,
        ..Options::default()
    })?;
    let node = &cluster.nodes()[0];
    new_root()?;
    // After this the files do not change again, so nothing else records the upstream's bundle.
    let has_both = || async { Ok((cluster.trust_of(node)?.roots.len() == 2).then_some(())) };
    eventually("the new root", LIMIT, has_both).await?;
    let next = cluster.authority(node, "x509", "prepare", "")?;
    cluster.authority(node, "x509", "activate", &next)?;

    let shown = cluster.json(node, &["localauthority", "x509", "show"])?;
    let root = shown["old"]["upstream_authority_subject_key_id"].as_str();
    let root = root.context("an old root")?;
    cluster.json(node, &["upstreamauthority", "taint", "-subjectKeyID", root])?;
    node.logged("Server SVID signed using a tainted authority")
        .await?;
    Ok(())
}
