//! The Python examples, as far as they need no cluster. `make demo-swarm` runs them with one.

use std::process::Command;

use chancery_identity::swarm::MINT_METHOD;
use chancery_identity::wpt::request_hash;
use chancery_tests::cluster::{root, text};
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
        .env("PYTHONPATH", root().join("examples/python"))
        .env("PYTHONDONTWRITEBYTECODE", "1")
        .output()?;
    ensure!(output.status.success(), "{}", text(&output));
    Ok(String::from_utf8(output.stdout)?)
}

#[test]
fn python_examples_check_ids_issuers_and_revocations() -> anyhow::Result<()> {
    python(&["tests/interop/test_examples.py"]).map(drop)
}

#[test]
fn request_hash_in_python_equals_the_server_s() -> anyhow::Result<()> {
    let program = "from agent import request_hash, swarm\n\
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
