//! Rules that clippy cannot check: dependencies between crates, one TLS stack, no leftovers, plain
//! words.

mod build;
mod crates;
mod errors;
mod exit_zero;
mod release_check;
mod warnings;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, ensure};
use chancery_tests::cluster::root;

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

/// The project's source and script files, as git lists them.
pub(crate) fn files() -> anyhow::Result<Vec<PathBuf>> {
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
fn unsafe_code_is_allowed_only_in_listed_modules() -> anyhow::Result<()> {
    let allow = format!("allow({})", "unsafe_code");
    let allowed = [
        "tests/pkcs11-shim/src/module.rs",
        "agent/src/cli/exec/interrupt.rs",
        "agent/src/workload/socket_store.rs",
        "hsm/src/pkcs11/ending.rs",
        "hsm/src/pkcs11/raw.rs",
        "node/src/app/heap.rs",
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
