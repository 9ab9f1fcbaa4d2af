//! `server run` and `server validate`.

use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;

use anyhow::Context as _;
use chancery_admin_client::Host;
use chancery_server_cli::ServerFlags;
use chancery_server_config::migrate::SingleNode;
use chancery_server_config::{Config, ConfigErrors, Overrides, Problem};

use super::migrate::ServerConf;
use crate::app;

/// Runs the server until it stops.
pub(super) fn run(flags: ServerFlags, host: &mut Host<'_>) -> anyhow::Result<()> {
    let file = flags.config.clone();
    let (config, mut warnings) = match ServerConf::read(&flags, host)? {
        Some(conf) => {
            let SingleNode { config, warnings } = conf.single_node()?;
            create_spire_data_dir(&config)?;
            (config, warnings)
        }
        None => (load(flags, host)?, Vec::new()),
    };
    warnings.extend(app::check_start(&config).map_err(|problems| errors(&file, problems))?);
    warnings.extend(config.lifetime_warnings());
    warnings.extend(config.web.warning());
    app::run(config, &warnings, host.commit)
}

/// Makes every check that a start makes, so a configuration that validates also starts.
pub(super) fn validate(flags: ServerFlags, host: &mut Host<'_>) -> anyhow::Result<()> {
    let file = flags.config.clone();
    if let Some(conf) = ServerConf::read(&flags, host)? {
        // The verdict is SPIRE's, for scripts that check files for SPIRE's servers.
        if let Err(errors) = conf.single_node() {
            let lines = errors
                .problems
                .iter()
                .map(|problem| chancery_base::printable(&problem.to_string()).into_owned());
            for line in lines {
                host.err(&format!("warning: `run` refuses this file: {line}\n"))?;
            }
        }
        host.out("SPIRE server configuration file is valid.\n")?;
        return Ok(());
    }
    let config = load(flags, host)?;
    app::check_all(&config).map_err(|problems| errors(&file, problems))?;
    for warning in config
        .lifetime_warnings()
        .into_iter()
        .chain(config.web.warning())
    {
        host.err(&format!("warning: {warning}\n"))?;
    }
    host.out("Chancery server configuration file is valid.\n")?;
    Ok(())
}

/// SPIRE creates its `data_dir`, and files such as the log or the keys may be in it.
fn create_spire_data_dir(config: &Config) -> anyhow::Result<()> {
    let dir = config.data_dir.parent().unwrap_or(&config.data_dir);
    let created = std::fs::DirBuilder::new()
        .recursive(true)
        .mode(0o755)
        .create(dir);
    created.with_context(|| format!("data_dir: cannot create {}", dir.display()))
}

fn errors(file: &Path, problems: Vec<Problem>) -> ConfigErrors {
    ConfigErrors {
        origin: file.display().to_string(),
        problems,
    }
}

fn load(flags: ServerFlags, host: &Host<'_>) -> Result<Config, ConfigErrors> {
    let overrides = Overrides {
        trust_domain: flags.trust_domain,
        data_dir: flags.data_dir,
        log_level: flags.log_level,
        log_format: flags.log_format,
        log_file: flags.log_file,
        log_source_location: flags.log_source_location,
        admin_socket: flags.socket_path,
        bind_address: flags.bind_address,
        server_port: flags.server_port,
    };
    let variable = flags.expand_env.then_some(host.variable);
    Config::load_with(&flags.config, &overrides, variable)
}
