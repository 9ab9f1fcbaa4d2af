//! The Python library, its examples, and other people's OAuth and MCP software.

use std::process::Command;

use chancery_identity::swarm::MINT_METHOD;
use chancery_identity::wpt::request_hash;
use chancery_tests::cluster::{bin_dir, root, text};
use prost::Message as _;

use super::*;

/// Runs Python with the examples and their libraries. Returns its standard output.
fn python(args: &[&str]) -> anyhow::Result<String> {
    let installed = Command::new(root().join("scripts/workloads"))
        .arg("examples")
        .output()?;
    ensure!(installed.status.success(), "{}", text(&installed));
    let output = Command::new(String::from_utf8(installed.stdout)?.trim())
        .args(args)
        .current_dir(root())
        .env("PYTHONDONTWRITEBYTECODE", "1")
        .output()?;
    ensure!(output.status.success(), "{}", text(&output));
    Ok(String::from_utf8(output.stdout)?)
}

/// Runs a suite of tests that is not written in Rust.
fn suite(program: &str, args: &[&str]) -> anyhow::Result<()> {
    let output = Command::new("env")
        .arg(program)
        .args(args)
        .current_dir(root())
        .env("CHANCERY_BIN_DIR", bin_dir()?)
        .output()?;
    ensure!(output.status.success(), "{}", text(&output));
    Ok(())
}

#[test]
fn python_library_without_cluster_passes_its_tests() -> anyhow::Result<()> {
    suite("sdk/python/tests/run", &["unit"])
}

#[test]
fn python_library_with_cluster_passes_its_tests() -> anyhow::Result<()> {
    suite("sdk/python/tests/run", &["cluster"])
}

#[test]
fn python_library_from_checkout_or_git_url_installs() -> anyhow::Result<()> {
    suite("sdk/python/tests/run", &["install"])
}

#[test]
fn python_examples_and_their_guide_work() -> anyhow::Result<()> {
    suite("sdk/python/tests/run", &["examples"])
}

#[test]
fn stock_oauth_and_mcp_software_accepts_access_tokens() -> anyhow::Result<()> {
    suite("tests/interop/oauth/run", &[])
}

#[test]
fn ssh_guide_logs_a_workload_in() -> anyhow::Result<()> {
    suite("python3", &["-B", "tests/interop/guides/ssh.py"])
}

#[test]
fn istio_guide_works_with_envoy_as_sidecar() -> anyhow::Result<()> {
    suite("python3", &["-B", "tests/interop/guides/istio.py"])
}

#[test]
fn request_hash_in_python_equals_the_server_s() -> anyhow::Result<()> {
    let program = "from chancery_sdk._proofs import request_hash\n\
        from chancery_sdk import _messages as swarm\n\
        request = swarm.MintRequest(depth=2, scopes={}, kinds=[3, 1], public_keys=[b'a', b''], swarm='s')\n\
        print(request_hash('Mint', request))";
    let request = api::MintRequest {
        public_keys: vec![b"a".to_vec(), Vec::new()],
        kinds: vec![3, 1],
        scopes: Some(api::Names::default()),
        depth: 2,
        ..request("")
    };
    let expected = request_hash(MINT_METHOD, &request.encode_to_vec());
    ensure!(python(&["-c", program])?.trim() == expected);
    Ok(())
}
