//! Rules that clippy cannot check: dependencies between crates, one TLS stack, no leftovers, plain
//! words.

mod build;
mod errors;
mod release_check;
mod warnings;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, ensure};
use chancery_tests::cluster::root;
use serde_json::Value;

fn cargo(args: &[&str]) -> anyhow::Result<String> {
    let output = Command::new(env!("CARGO"))
        .args(args)
        .current_dir(root())
        .output()?;
    ensure!(
        output.status.success(),
        "cargo {args:?}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(String::from_utf8(output.stdout)?)
}

/// Names of every package that `cargo tree` shows for the whole workspace.
fn packages() -> anyhow::Result<BTreeSet<String>> {
    let tree = cargo(&[
        "tree",
        "--workspace",
        "--all-features",
        "--edges",
        "all",
        "--prefix",
        "none",
        "--format",
        "{p}",
    ])?;
    Ok(tree
        .lines()
        .filter_map(|line| line.split(' ').next())
        .map(str::to_owned)
        .collect())
}

#[test]
fn dependencies_have_one_tls_stack() -> anyhow::Result<()> {
    let packages = packages()?;
    for banned in [
        "ring",
        "openssl",
        "openssl-sys",
        "native-tls",
        "boring",
        "mbedtls",
        "hyper-tls",
    ] {
        ensure!(
            !packages.contains(banned),
            "{banned} is a dependency; see `cargo tree -i {banned}`"
        );
    }
    for needed in ["rustls", "aws-lc-rs"] {
        ensure!(
            packages.contains(needed),
            "{needed} is missing from the dependency tree; is this the right workspace?"
        );
    }
    Ok(())
}

#[test]
fn crate_dependencies_match_allowed_table() -> anyhow::Result<()> {
    let allowed: BTreeMap<&str, &[&str]> = BTreeMap::from([
        // Only its tests, to compare the gRPC reference.
        ("chancery-api", &["chancery-base"][..]),
        ("chancery-base", &[]),
        ("chancery-conditions", &["chancery-base"]),
        ("chancery-audit-log", &["chancery-base"]),
        (
            "chancery-audit",
            &[
                "chancery-grpc-service",
                "chancery-api",
                "chancery-audit-log",
                "chancery-base",
                "chancery-cluster",
                "chancery-config",
                "chancery-raft-store",
                "chancery-telemetry",
                "chancery-transport",
            ],
        ),
        ("chancery-identity", &[]),
        (
            "chancery-setup",
            &[
                "chancery-api",
                "chancery-base",
                "chancery-client",
                "chancery-config",
                "chancery-identity",
            ],
        ),
        ("chancery-spire-log", &["chancery-base"]),
        (
            "chancery-invite",
            &[
                "chancery-admission",
                "chancery-api",
                "chancery-attest",
                "chancery-base",
                "chancery-cluster",
                "chancery-config",
                "chancery-department",
                "chancery-grpc-service",
                "chancery-identity",
                "chancery-issuance",
                "chancery-raft-store",
                "chancery-service",
                "chancery-settings",
                "chancery-setup",
                "chancery-transport",
            ],
        ),
        (
            "chancery-settings",
            &[
                "chancery-admission",
                "chancery-api",
                "chancery-cluster",
                "chancery-conditions",
                "chancery-grpc-service",
                "chancery-server-config",
            ],
        ),
        ("chancery-cli", &[]),
        ("chancery-template", &["chancery-identity"]),
        ("chancery-http2", &[]),
        ("chancery-http-client", &["chancery-base"]),
        (
            "chancery-kubernetes",
            &[
                "chancery-base",
                "chancery-client",
                "chancery-http-client",
                "chancery-identity",
            ],
        ),
        (
            "chancery-registrar",
            &[
                "chancery-template",
                "chancery-attest",
                "chancery-base",
                "chancery-cluster",
                "chancery-identity",
                "chancery-kubernetes",
                "chancery-raft-store",
                "chancery-telemetry",
                "chancery-web",
            ],
        ),
        (
            "chancery-plugin",
            &[
                "chancery-api",
                "chancery-base",
                "chancery-client",
                "chancery-config",
                "chancery-identity",
            ],
        ),
        ("chancery-config", &["chancery-base", "chancery-identity"]),
        // `testing` is a feature of the crate itself.
        ("chancery-hsm", &["chancery-base", "chancery-hsm"]),
        ("chancery-raft-store", &["chancery-identity"]),
        (
            "chancery-client",
            &[
                "chancery-api",
                "chancery-base",
                "chancery-http-client",
                "chancery-identity",
            ],
        ),
        (
            "chancery-telemetry",
            &[
                "chancery-spire-log",
                "chancery-api",
                "chancery-base",
                "chancery-hsm",
                "chancery-raft-store",
            ],
        ),
        (
            "chancery-transport",
            &[
                "chancery-base",
                "chancery-http2",
                "chancery-identity",
                "chancery-telemetry",
            ],
        ),
        (
            "chancery-attest",
            &[
                "chancery-template",
                "chancery-client",
                "chancery-http-client",
                "chancery-kubernetes",
                "chancery-base",
                "chancery-identity",
                "chancery-raft-store",
                // Its tests create certificates with it.
                "chancery-transport",
            ],
        ),
        (
            "chancery-cluster",
            &[
                "chancery-grpc-service",
                "chancery-api",
                "chancery-base",
                "chancery-raft-store",
                "chancery-telemetry",
                "chancery-transport",
            ],
        ),
        (
            "chancery-issuance",
            &[
                "chancery-grpc-service",
                "chancery-audit",
                "chancery-api",
                "chancery-base",
                "chancery-client",
                "chancery-cluster",
                "chancery-hsm",
                "chancery-http-client",
                "chancery-identity",
                "chancery-plugin",
                "chancery-raft-store",
                "chancery-telemetry",
                "chancery-transport",
            ],
        ),
        (
            "chancery-web",
            &[
                "chancery-grpc-service",
                "chancery-api",
                "chancery-base",
                "chancery-cluster",
                "chancery-http-client",
                "chancery-http2",
                "chancery-identity",
                "chancery-raft-store",
                "chancery-telemetry",
                "chancery-transport",
            ],
        ),
        (
            "chancery-oauth",
            &[
                "chancery-base",
                "chancery-cluster",
                "chancery-conditions",
                "chancery-identity",
                "chancery-raft-store",
                "chancery-swarm",
                "chancery-telemetry",
                "chancery-transport",
                "chancery-web",
            ],
        ),
        (
            "chancery-swarm",
            &[
                "chancery-grpc-service",
                "chancery-sign-in",
                "chancery-api",
                "chancery-base",
                "chancery-cluster",
                "chancery-identity",
                "chancery-raft-store",
                "chancery-telemetry",
                "chancery-transport",
                "chancery-web",
            ],
        ),
        (
            "chancery-sign-in",
            &[
                "chancery-base",
                "chancery-config",
                "chancery-http-client",
                "chancery-identity",
            ],
        ),
        (
            "chancery-department",
            &[
                "chancery-api",
                "chancery-base",
                "chancery-client",
                "chancery-cluster",
                "chancery-identity",
                "chancery-issuance",
                "chancery-raft-store",
                "chancery-telemetry",
                "chancery-transport",
            ],
        ),
        (
            "chancery-housekeeping",
            &[
                "chancery-base",
                "chancery-cluster",
                "chancery-identity",
                "chancery-issuance",
                "chancery-raft-store",
            ],
        ),
        ("chancery-grpc-service", &[]),
        // Never the server's crates or the command line.
        (
            "chancery-admin-client",
            &[
                "chancery-api",
                "chancery-audit-log",
                "chancery-base",
                "chancery-cli",
                "chancery-client",
                "chancery-config",
                "chancery-explain",
                "chancery-identity",
            ],
        ),
        (
            "chancery-admin-services",
            &[
                "chancery-admission",
                "chancery-api",
                "chancery-audit",
                "chancery-base",
                "chancery-client",
                "chancery-cluster",
                "chancery-conditions",
                "chancery-config",
                "chancery-department",
                "chancery-grpc-service",
                "chancery-hsm",
                "chancery-identity",
                "chancery-inspect",
                "chancery-issuance",
                "chancery-kubernetes",
                "chancery-raft-store",
                "chancery-registrar",
                "chancery-service",
                "chancery-sign-in",
                "chancery-spire-services",
                "chancery-swarm-services",
                "chancery-telemetry",
                "chancery-transport",
                "chancery-web",
            ],
        ),
        (
            "chancery-admission",
            &[
                "chancery-api",
                "chancery-attest",
                "chancery-audit",
                "chancery-base",
                "chancery-cluster",
                "chancery-conditions",
                "chancery-config",
                "chancery-http2",
                "chancery-identity",
                "chancery-inspect",
                "chancery-issuance",
                "chancery-raft-store",
                "chancery-telemetry",
                "chancery-transport",
            ],
        ),
        (
            "chancery-service",
            &[
                "chancery-admission",
                "chancery-api",
                "chancery-base",
                "chancery-cluster",
                "chancery-department",
                "chancery-identity",
                "chancery-issuance",
                "chancery-raft-store",
            ],
        ),
        (
            "chancery-spire-services",
            &[
                "chancery-admission",
                "chancery-api",
                "chancery-attest",
                "chancery-audit",
                "chancery-base",
                "chancery-client",
                "chancery-cluster",
                "chancery-conditions",
                "chancery-department",
                "chancery-grpc-service",
                "chancery-housekeeping",
                "chancery-hsm",
                "chancery-identity",
                "chancery-inspect",
                "chancery-issuance",
                "chancery-raft-store",
                "chancery-service",
                "chancery-telemetry",
                "chancery-transport",
                "chancery-web",
            ],
        ),
        (
            "chancery-swarm-services",
            &[
                "chancery-admission",
                "chancery-api",
                "chancery-audit",
                "chancery-base",
                "chancery-cluster",
                "chancery-department",
                "chancery-grpc-service",
                "chancery-identity",
                "chancery-issuance",
                "chancery-oauth",
                "chancery-raft-store",
                "chancery-service",
                "chancery-sign-in",
                "chancery-swarm",
                "chancery-telemetry",
                "chancery-transport",
                "chancery-web",
            ],
        ),
        (
            "chancery-server-config",
            &[
                "chancery-admission",
                "chancery-attest",
                "chancery-audit",
                "chancery-base",
                "chancery-client",
                "chancery-cluster",
                "chancery-conditions",
                "chancery-config",
                "chancery-hsm",
                "chancery-identity",
                "chancery-issuance",
                "chancery-kubernetes",
                "chancery-oauth",
                "chancery-plugin",
                "chancery-raft-store",
                "chancery-registrar",
                "chancery-sign-in",
                "chancery-telemetry",
                "chancery-template",
                "chancery-transport",
                "chancery-web",
            ],
        ),
        // Never the server's crates: their changes must not rebuild the command line and its tests.
        (
            "chancery-server-cli",
            &[
                "chancery-setup",
                "chancery-admin-client",
                "chancery-explain",
                "chancery-manifest",
                "chancery-config",
                "chancery-http-client",
                "chancery-sign-in",
                "chancery-audit-log",
                "chancery-api",
                "chancery-base",
                "chancery-cli",
                "chancery-client",
                "chancery-identity",
            ],
        ),
        ("chancery-explain", &["chancery-api", "chancery-base"]),
        (
            "chancery-manifest",
            &["chancery-api", "chancery-base", "chancery-identity"],
        ),
        (
            "chancery-inspect",
            &[
                "chancery-grpc-service",
                "chancery-api",
                "chancery-audit",
                "chancery-base",
                "chancery-cluster",
                "chancery-conditions",
                "chancery-department",
                "chancery-explain",
                "chancery-raft-store",
                "chancery-telemetry",
            ],
        ),
        // Never the server's crates: it is a client with the user's rights.
        (
            "chancery-console",
            &[
                "chancery-api",
                "chancery-base",
                "chancery-conditions",
                "chancery-identity",
                "chancery-admin-client",
            ],
        ),
        // Never the server's crates: it runs servers as processes.
        (
            "chancery-dev",
            &[
                "chancery-console",
                "chancery-api",
                "chancery-base",
                "chancery-client",
                "chancery-identity",
                "chancery-plugin",
                "chancery-admin-client",
            ],
        ),
        (
            "chancery-node",
            &[
                "chancery-invite",
                "chancery-settings",
                "chancery-setup",
                "chancery-admin-client",
                "chancery-admin-services",
                "chancery-admission",
                "chancery-api",
                "chancery-attest",
                "chancery-audit",
                "chancery-audit-log",
                "chancery-base",
                "chancery-cli",
                "chancery-client",
                "chancery-cluster",
                "chancery-config",
                "chancery-console",
                "chancery-department",
                "chancery-dev",
                "chancery-explain",
                "chancery-grpc-service",
                "chancery-housekeeping",
                "chancery-hsm",
                "chancery-http2",
                "chancery-identity",
                "chancery-inspect",
                "chancery-issuance",
                "chancery-kubernetes",
                "chancery-oauth",
                "chancery-plugin",
                "chancery-raft-store",
                "chancery-registrar",
                "chancery-server-cli",
                "chancery-server-config",
                "chancery-service",
                "chancery-sign-in",
                "chancery-spire-services",
                "chancery-swarm",
                "chancery-swarm-services",
                "chancery-telemetry",
                "chancery-transport",
                "chancery-web",
            ],
        ),
        (
            "chancery-agent",
            &[
                "chancery-spire-log",
                "chancery-setup",
                "chancery-grpc-service",
                "chancery-explain",
                "chancery-plugin",
                "chancery-kubernetes",
                "chancery-api",
                "chancery-base",
                "chancery-config",
                "chancery-http-client",
                "chancery-http2",
                "chancery-identity",
                "chancery-client",
                "chancery-cli",
            ],
        ),
        // Never the node: `chancery-load` measures SPIRE servers in the same way.
        (
            "chancery-load",
            &[
                "chancery-api",
                "chancery-base",
                "chancery-identity",
                "chancery-client",
                "chancery-cli",
                // Contexts and sign-ins.
                "chancery-admin-client",
            ],
        ),
        // Never the services: their changes must not rebuild these tests.
        (
            "chancery-tests",
            &[
                "chancery-server-config",
                "chancery-kubernetes",
                // Runs the agent's process.
                "chancery-agent",
                // TLS connections to nodes.
                "chancery-client",
                "chancery-api",
                "chancery-identity",
                "chancery-hsm",
                "chancery-raft-store",
                // A client that sends its requests late.
                "chancery-http2",
                // One table of cases for all its users.
                "chancery-http-client",
                "chancery-audit-log",
                "chancery-attest",
                "chancery-base",
                "chancery-issuance",
                "chancery-web",
                // Simulated agents and reports.
                "chancery-load",
                // Sits in front of the token, so that a test can make it fail.
                "chancery-pkcs11-shim",
            ],
        ),
        (
            "chancery-fuzz",
            &[
                "chancery-setup",
                "chancery-agent",
                "chancery-api",
                "chancery-attest",
                "chancery-audit",
                "chancery-audit-log",
                "chancery-base",
                "chancery-client",
                "chancery-cluster",
                "chancery-console",
                "chancery-department",
                "chancery-hsm",
                "chancery-identity",
                "chancery-issuance",
                "chancery-kubernetes",
                "chancery-load",
                "chancery-manifest",
                "chancery-oauth",
                "chancery-plugin",
                "chancery-raft-store",
                "chancery-registrar",
                "chancery-server-cli",
                "chancery-server-config",
                "chancery-service",
                "chancery-sign-in",
                "chancery-spire-services",
                "chancery-template",
                "chancery-transport",
                "chancery-web",
            ],
        ),
        // Depends only on a third-party library.
        ("chancery-workload", &[]),
        // Its tests drive the signer through it.
        ("chancery-pkcs11-shim", &["chancery-hsm"]),
        (
            "chancery-sim",
            &[
                "chancery-api",
                "chancery-base",
                "chancery-cluster",
                "chancery-raft-store",
                "chancery-transport",
            ],
        ),
    ]);
    let metadata: Value =
        serde_json::from_str(&cargo(&["metadata", "--no-deps", "--format-version", "1"])?)?;
    let packages = metadata["packages"].as_array().context("packages")?;
    for package in packages {
        let name = package["name"].as_str().context("a name")?;
        let targets = allowed.get(name).with_context(|| {
            format!("{name} has no row in this test; add the crates that it may depend on")
        })?;
        for dependency in package["dependencies"].as_array().context("dependencies")? {
            let to = dependency["name"].as_str().context("a name")?;
            // Every crate that may read the clock may also report conditions.
            let reports = to == "chancery-conditions" && targets.contains(&"chancery-base");
            ensure!(
                !to.starts_with("chancery-") || targets.contains(&to) || reports,
                "{name} must not depend on {to}"
            );
        }
    }
    ensure!(
        packages.len() == allowed.len(),
        "this test's table lists a crate that does not exist"
    );
    Ok(())
}

/// The project's source and script files, as git lists them.
fn files() -> anyhow::Result<Vec<PathBuf>> {
    let output = Command::new("git")
        .args(["ls-files", "--cached", "--others", "--exclude-standard"])
        .current_dir(root())
        .output()
        .context("git")?;
    ensure!(output.status.success(), "git ls-files failed");
    let listed = String::from_utf8(output.stdout)?;
    let files: Vec<PathBuf> = listed
        .lines()
        .map(|line| root().join(line))
        .filter(|p| p.is_file())
        .collect();
    ensure!(files.len() > 50, "git lists only {} files", files.len());
    Ok(files)
}

fn ends_with(path: &Path, endings: &[&str]) -> bool {
    path.extension()
        .and_then(|e| e.to_str())
        .is_some_and(|e| endings.contains(&e))
}

#[test]
fn unfinished_code_markers_are_absent() -> anyhow::Result<()> {
    // Split, so that this file does not find itself.
    let markers = ["TO", "FIX", "XX"].map(|m| {
        format!(
            "{m}{}",
            if m == "TO" {
                "DO"
            } else if m == "FIX" {
                "ME"
            } else {
                "X"
            }
        )
    });
    let calls = [
        format!("{}!(", "todo"),
        format!("{}!(", "unimplemented"),
        format!("{}!(", "dbg"),
        format!("#[{}", "ignore"),
    ];
    for path in files()?
        .iter()
        .filter(|p| ends_with(p, &["rs", "toml", "md", "proto", "sh"]))
    {
        let text = std::fs::read_to_string(path)?;
        for (number, line) in text.lines().enumerate() {
            let word = markers.iter().any(|m| {
                line.split(|c: char| !c.is_ascii_alphanumeric())
                    .any(|w| w == m)
            });
            let call = calls.iter().any(|c| line.contains(c.as_str()));
            ensure!(
                !word && !call,
                "{}:{}: {}",
                path.display(),
                number + 1,
                line.trim()
            );
        }
    }
    Ok(())
}

#[test]
fn discouraged_phrases_are_absent() -> anyhow::Result<()> {
    // Split, so that this file does not find itself.
    let phrases = [
        ("nobody", "waits", "in the background"),
        ("what is", "above", "the upstream CA"),
        ("what is", "below", "the downstream cluster"),
        ("comes to", "be", "is created"),
        ("in", "vain", "without success"),
        ("found", "out", "detected"),
        ("made", "anew", "created again"),
        ("where there", "is none", "if it is missing"),
    ]
    .map(|(start, end, better)| (format!("{start} {end}"), better));
    let tests = root().join("tests");
    for path in files()? {
        let is_code = ends_with(&path, &["rs"]) && !path.starts_with(&tests);
        if !is_code && !ends_with(&path, &["md"]) {
            continue;
        }
        let text = std::fs::read_to_string(&path)?.to_lowercase();
        for (number, line) in text.lines().enumerate() {
            let words: Vec<_> = line
                .split(|c: char| !c.is_alphanumeric())
                .filter(|word| !word.is_empty())
                .collect();
            let words = format!(" {} ", words.join(" "));
            for (phrase, better) in &phrases {
                ensure!(
                    !words.contains(&format!(" {phrase} ")),
                    "{}:{}: replace \"{phrase}\", for example by \"{better}\"",
                    path.display(),
                    number + 1
                );
            }
        }
    }
    Ok(())
}

#[test]
fn unsafe_code_is_allowed_only_in_pkcs11_modules() -> anyhow::Result<()> {
    let allow = format!("allow({})", "unsafe_code");
    let allowed = [
        "tests/pkcs11-shim/src/module.rs",
        "hsm/src/pkcs11/ending.rs",
        "hsm/src/pkcs11/raw.rs",
    ];
    let allowed = allowed.map(|path| root().join(path));
    for path in files()?.iter().filter(|p| ends_with(p, &["rs"])) {
        ensure!(
            allowed.contains(path) || !std::fs::read_to_string(path)?.contains(&allow),
            "{}",
            path.display()
        );
    }
    let manifest = std::fs::read_to_string(root().join("Cargo.toml"))?;
    ensure!(
        manifest.contains("unsafe_code = \"deny\""),
        "the workspace no longer denies unsafe code"
    );
    for path in files()?
        .iter()
        .filter(|p| p.ends_with("Cargo.toml") && p.parent() != Some(root().as_path()))
    {
        let text = std::fs::read_to_string(path)?;
        ensure!(
            text.contains("[lints]\nworkspace = true"),
            "{} does not use the workspace's lints",
            path.display()
        );
    }
    Ok(())
}

#[test]
fn markdown_links_point_to_existing_files() -> anyhow::Result<()> {
    for path in files()?.iter().filter(|p| ends_with(p, &["md"])) {
        let text = std::fs::read_to_string(path)?;
        let folder = path.parent().context("a folder")?;
        for link in text
            .split("](")
            .skip(1)
            .filter_map(|rest| rest.split(')').next())
        {
            let target = link.split('#').next().unwrap_or_default();
            if target.is_empty() || target.contains("://") {
                continue;
            }
            ensure!(
                folder.join(target).exists(),
                "{}: {link} does not exist",
                path.display()
            );
        }
    }
    Ok(())
}

/// `config` fills in the settings that these modules declare, so they must not import it.
#[test]
fn agent_config_imports_no_module_that_imports_it() -> anyhow::Result<()> {
    let source = root().join("agent/src");
    let mut imports: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for path in files()? {
        let Ok(relative) = path.strip_prefix(&source) else {
            continue;
        };
        let module = relative.iter().next().map(Path::new);
        let module = module.and_then(Path::file_stem).context("a module")?;
        let text = std::fs::read_to_string(&path)?;
        let names = text.split("crate::").skip(1).filter_map(|rest| {
            let mut words = rest.split(|c: char| !c.is_alphanumeric() && c != '_');
            words.next().map(str::to_owned)
        });
        let module = module.to_string_lossy().into_owned();
        imports.entry(module).or_default().extend(names);
    }
    ensure!(imports["config"].contains("workload"), "{imports:?}");
    for module in imports["config"].iter().filter(|name| *name != "config") {
        let imports_config = imports.get(module).is_some_and(|of| of.contains("config"));
        ensure!(!imports_config, "`config` and `{module}` import each other");
    }
    Ok(())
}
