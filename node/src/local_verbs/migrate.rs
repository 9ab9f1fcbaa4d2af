//! `migrate config`, and `validate` for SPIRE's files.

use std::fs::{File, OpenOptions};
use std::io::{self, Read as _, Write as _};
use std::path::Path;

use anyhow::{Context as _, bail};
use chancery_server_cli::{Host, MigrateConfig, ServerFlags};

use crate::migrate;
use chancery_config::hcl;

/// Writes our configuration from SPIRE's. Remarks go to standard error, as `FILE:LINE: key: text`;
/// they do not make the verb fail.
pub(super) fn config(verb: &MigrateConfig, host: &mut Host<'_>) -> anyhow::Result<()> {
    let mut text = read(&verb.file, host)?;
    let mut lines = Vec::new();
    if verb.expand_env {
        let expanded = migrate::expand(&text, host.variable);
        for name in &expanded.unset {
            let shown = name.escape_debug();
            lines.push(format!(
                "{}: the variable {shown} is not set; it is replaced by an empty string",
                verb.file
            ));
        }
        text = expanded.text;
    }
    let translation = migrate::translate(&text, &verb.file).with_context(|| verb.file.clone())?;
    for remark in &translation.remarks {
        lines.push(match remark.line {
            Some(line) => format!("{}:{line}: {remark}", verb.file),
            None => format!("{}: {remark}", verb.file),
        });
    }
    for problem in &translation.left_open {
        lines.push(format!("the converted file still has a problem: {problem}"));
    }
    match &verb.out {
        Some(out) => {
            let out_shown = out.display();
            write_new(out, &translation.toml)
                .with_context(|| format!("cannot write {out_shown}"))?;
            let verdict = if translation.left_open.is_empty() {
                "its keys are complete"
            } else {
                "it needs the changes listed above"
            };
            lines.push(format!(
                "wrote {out_shown}; {verdict}, check it with: chancery validate -config {out_shown}"
            ));
        }
        None => host.out(&translation.toml)?,
    }
    for line in lines {
        host.err(&format!("{line}\n"))?;
    }
    Ok(())
}

/// Checks SPIRE's `server.conf` as `spire-server validate` does. Returns false if the file is
/// Chancery's.
pub(super) fn validate_spire(flags: &ServerFlags, host: &mut Host<'_>) -> anyhow::Result<bool> {
    let file = flags.config.display().to_string();
    let mut text = read(&file, host)?;
    if text.parse::<toml::Table>().is_ok() {
        return Ok(false);
    }
    if flags.expand_env {
        text = migrate::expand(&text, host.variable).text;
    }
    let given = [
        flags.trust_domain.as_ref().map(|_| "trust_domain"),
        flags.data_dir.as_ref().map(|_| "data_dir"),
    ];
    let given: Vec<_> = given.into_iter().flatten().collect();
    migrate::validate(&text, &given, |path| {
        std::fs::read_to_string(path).map_err(|error| match error.kind() {
            // As Go writes it.
            io::ErrorKind::NotFound => format!("open {path}: no such file or directory"),
            _ => format!("open {path}: {error}"),
        })
    })?;
    host.out("SPIRE server configuration file is valid.\n")?;
    Ok(true)
}

fn read(path: &str, host: &mut Host<'_>) -> anyhow::Result<String> {
    let cannot_read = || format!("cannot read {path}");
    let bytes_max = hcl::BYTES_MAX as u64;
    let mut bytes = Vec::new();
    if path == "-" {
        let mut limited = (&mut *host.stdin).take(bytes_max + 1);
        limited.read_to_end(&mut bytes).with_context(cannot_read)?;
    } else {
        let file = File::open(path).with_context(cannot_read)?;
        let mut limited = file.take(bytes_max + 1);
        limited.read_to_end(&mut bytes).with_context(cannot_read)?;
    }
    if bytes.len() as u64 > bytes_max {
        bail!("{path} is larger than {bytes_max} bytes");
    }
    String::from_utf8(bytes)
        .map_err(|error| error.utf8_error())
        .with_context(cannot_read)
}

/// Creates a file; an existing one is an error.
fn write_new(path: &Path, text: &str) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).create_new(true).open(path)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()
}
