//! `migrate config`, and `run` and `validate` for SPIRE's files.

use std::fs::File;
use std::io::Read as _;
use std::path::Path;

use anyhow::{Context as _, bail};
use chancery_admin_client::Host;
use chancery_cli::is_stdout;
use chancery_commands::{MigrateConfig, ServerFlags};
use chancery_config::spire::{Program, Source, write_converted};
use chancery_config::{hcl, read_text};
use chancery_server_config::migrate::{self, SingleNode};
use chancery_server_config::{ConfigErrors, SPIRE_AGENT_FILE};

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
    if Program::of(&text) == Some(Program::Agent) {
        bail!("{} {SPIRE_AGENT_FILE}", verb.file);
    }
    let source = Source {
        read_file: read_text,
        ..Source::new(&text, &verb.file)
    };
    let translation = migrate::translate_source(&source).with_context(|| verb.file.clone())?;
    if Program::of(&text).is_none() {
        bail!(
            "{} is not the configuration of SPIRE's server: it has no section `server`",
            verb.file
        );
    }
    let remarks = translation.remarks.iter();
    lines.extend(remarks.map(|remark| remark.in_file(&verb.file)));
    for problem in &translation.left_open {
        lines.push(format!("the converted file still has a problem: {problem}"));
    }
    match verb.out.as_ref().filter(|out| !is_stdout(out)) {
        Some(out) => {
            let out_shown = out.display();
            write_converted(out, &translation.toml)
                .with_context(|| format!("cannot write {out_shown}"))?;
            let verdict = if translation.left_open.is_empty() {
                "its keys are complete"
            } else {
                "it needs the changes listed above"
            };
            lines.push(format!(
                "wrote {out_shown}; {verdict}, check it with: chancery server validate -config {out_shown}"
            ));
        }
        None => host.out(&translation.toml)?,
    }
    for line in lines {
        host.err(&format!("{line}\n"))?;
    }
    Ok(())
}

/// SPIRE's `server.conf`, with the flags that override its keys.
pub(super) struct ServerConf {
    origin: String,
    text: String,
    flags: Vec<(&'static str, String)>,
}

impl ServerConf {
    /// Reads the file, and checks it as `spire-server validate` does. Returns `None` unless the
    /// program is called as `spire-server` with a file that is not Chancery's.
    pub(super) fn read(flags: &ServerFlags, host: &mut Host<'_>) -> anyhow::Result<Option<Self>> {
        if !host.is_spire_server {
            return Ok(None);
        }
        let origin = flags.config.display().to_string();
        let mut text = read(&origin, host)?;
        if flags.expand_env {
            text = migrate::expand(&text, host.variable).text;
        }
        let is_toml = || origin.ends_with(".toml") || text.parse::<toml::Table>().is_ok();
        match Program::of(&text) {
            Some(Program::Agent) => bail!("{origin} {SPIRE_AGENT_FILE}"),
            None if is_toml() => return Ok(None),
            Some(Program::Server) | None => {}
        }
        let flags = [
            ("trust_domain", flags.trust_domain.clone()),
            ("data_dir", flags.data_dir.clone()),
            ("bind_address", flags.bind_address.clone()),
            ("bind_port", flags.server_port.map(|port| port.to_string())),
            ("socket_path", flags.socket_path.clone()),
            ("log_level", flags.log_level.clone()),
            ("log_format", flags.log_format.clone()),
            ("log_file", flags.log_file.clone()),
            (
                "log_source_location",
                flags.log_source_location.then(|| "true".to_owned()),
            ),
        ];
        let flags = Vec::from_iter(
            flags
                .into_iter()
                .filter_map(|(key, value)| Some((key, value?))),
        );
        let given = Vec::from_iter(flags.iter().map(|(key, _)| *key));
        migrate::validate(&text, &given, |path| {
            match Path::new(path).try_exists() {
                // As Go writes it.
                Ok(false) => Err(format!("open {path}: no such file or directory")),
                _ => read_text(Path::new(path)).map_err(|why| format!("{path} {why}")),
            }
        })?;
        Ok(Some(Self {
            origin,
            text,
            flags,
        }))
    }

    /// The node that runs this file.
    pub(super) fn single_node(&self) -> Result<SingleNode, ConfigErrors> {
        migrate::single_node(&Source {
            text: &self.text,
            origin: &self.origin,
            flags: &self.flags,
            read_file: read_text,
            runs_directly: true,
        })
    }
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
    String::from_utf8(chancery_identity::text::to_utf_8(&bytes).into_owned())
        .map_err(|error| error.utf8_error())
        .with_context(cannot_read)
}
