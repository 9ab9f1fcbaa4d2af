//! The commands and keys that conditions name exist, and the commands have their required flags.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::ensure;
use chancery_conditions::catalogue::{of_agent, of_server};
use chancery_tests::cluster::{bin_dir, root, text};
use regex::Regex;

/// Files that put commands into the causes of conditions.
const CAUSES: &str = "
    hsm/src/error.rs hsm/src/pkcs11/login.rs node/cluster/src/absence.rs node/cluster/src/divergence.rs
    node/cluster/src/member_conditions.rs node/cluster/src/time.rs node/issuance/src/authority/driver/offline.rs
    node/issuance/src/authority/key_cleanup.rs node/web/src/federation/document.rs node/web/src/federation/fetch.rs
    node/web/src/federation/refresher.rs node/web/src/federation/tls.rs raft-store/src/store/mod.rs";

#[test]
fn remedies_every_command_is_accepted_as_printed() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let certificate = rcgen::generate_simple_self_signed([])?.cert;
    fs::write(dir.path().join("input.pem"), certificate.pem())?;
    for incomplete in ["agent evict", "backup save", "backup restore", "status -no"] {
        ensure!(refusal(incomplete, dir.path())?.is_some(), "{incomplete}");
    }

    let mut quoted = quoted_in_remedies();
    let comment_or_break = Regex::new(r"(?m)^\s*//.*|\\\n\s*")?;
    let command = Regex::new("`(chancery [^`{]+)`")?;
    for file in CAUSES.split_whitespace() {
        let source = fs::read_to_string(root().join(file))?;
        let code = comment_or_break.replace_all(&source, "");
        quoted.extend(
            command
                .captures_iter(&code)
                .map(|found| found[1].to_owned()),
        );
    }
    let mut refused = Vec::new();
    for line in quoted.iter().filter_map(|q| q.strip_prefix("chancery ")) {
        refused.extend(refusal(line, dir.path())?.map(|why| format!("{line}: {why}")));
    }
    ensure!(refused.is_empty(), "{}", refused.join("\n"));
    Ok(())
}

#[test]
fn remedies_every_key_is_in_the_generated_reference() -> anyhow::Result<()> {
    let page = |program| crate::manual::reference(program, "keys");
    let pages = [page("chancery")?, page("chancery-agent")?].concat();
    let keys = pages
        .lines()
        .filter_map(|row| row.strip_prefix("| `")?.split('`').next());
    let keys = Vec::from_iter(keys.map(|key| format!(".{key}.")));
    let key = Regex::new(r"^\[?([a-z][a-z0-9_.]*)\]?( = .*)?$")?;
    let quoted = quoted_in_remedies();
    let named = Vec::from_iter(quoted.iter().filter_map(|q| key.captures(q)));
    ensure!(named.len() > 20, "only {} keys were found", named.len());
    for found in named {
        // A remedy may name a section, or a key without its section.
        let part = format!(".{}.", &found[1]);
        ensure!(
            keys.iter().any(|key| key.contains(&part)),
            "{} is not a key",
            &found[1]
        );
    }
    Ok(())
}

fn quoted_in_remedies() -> BTreeSet<String> {
    of_server()
        .chain(of_agent())
        .flat_map(|kind| kind.remedy.split('`').skip(1).step_by(2))
        .map(str::to_owned)
        .collect()
}

/// Why the command line refuses `line`. The command does nothing: after it has checked its flags,
/// a local command stops at `-context`, and any other at a missing socket.
fn refusal(line: &str, dir: &Path) -> anyhow::Result<Option<String>> {
    let example = |word| match word {
        "KIND" => "x509",
        "ID" if line.starts_with("swarm") => "spiffe://example.org/swarm/a",
        "ID" | "N" | "NODE" => "3",
        "AGENT_ID" => "spiffe://example.org/spire/agent/a",
        "NAME" => "payments",
        "HOST:PORT" => "127.0.0.1:1",
        "TRUST_DOMAIN" => "spiffe://other.org",
        "FILE" if line.starts_with("backup") => "output",
        "FILE" => "input.pem",
        other => other,
    };
    let run = |target: [&str; 2]| {
        let output = Command::new(bin_dir()?.join("chancery"))
            .args(line.split(' ').map(example))
            .args(target)
            .current_dir(dir)
            .env("XDG_CONFIG_HOME", dir)
            .output()?;
        anyhow::Ok(text(&output))
    };
    if run(["-context", "missing"])?.contains("leave out -context") {
        return Ok(None);
    }
    let said = run(["-socketPath", "missing.sock"])?;
    Ok((!said.contains("missing.sock")).then_some(said))
}
