//! `server run` and `server validate`.

use std::net::{Ipv4Addr, Ipv6Addr, UdpSocket};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;

use anyhow::Context as _;
use chancery_admin_client::Host;
use chancery_commands::ServerFlags;
use chancery_issuance::upstream::Settings as Upstream;
use chancery_raft_store::identity_record::IdentityRecord;
use chancery_server_config::migrate::{Datastore, SingleNode};
use chancery_server_config::{Config, ConfigErrors, Keys, Overrides, Problem};
use chancery_setup::hsm_server_unit_warnings;

use super::migrate::ServerConf;
use crate::app;

/// Runs the server until it stops.
pub(super) fn run(flags: ServerFlags, host: &mut Host<'_>) -> anyhow::Result<()> {
    let (config, warnings) = checked(flags.clone(), host)?;
    let is_spire_server = host.is_spire_server;
    let file = flags.config.clone();
    let load = move || {
        Host::with_process(None, |host| {
            host.is_spire_server = is_spire_server;
            checked(flags.clone(), host)
                .map(|(config, _)| config)
                .map_err(|error| first_lines(&error))
        })
    };
    app::run(config, file, Box::new(load), &warnings, host.commit)
}

/// The configuration, if a server can start with it, and warnings.
fn checked(flags: ServerFlags, host: &mut Host<'_>) -> anyhow::Result<(Config, Vec<Problem>)> {
    let file = flags.config.clone();
    let dash = chancery_cli::dash_warning([flags.data_dir.as_deref(), flags.log_file.as_deref()]);
    let (mut config, mut warnings) = match ServerConf::read(&flags, host)? {
        Some(conf) => {
            let SingleNode {
                mut config,
                warnings,
                datastore,
            } = conf.single_node()?;
            if !flags.start_empty {
                keep_spires_data(&config, datastore.as_ref())?;
            }
            create_spire_data_dir(&config)?;
            serve_ipv6_too(&mut config);
            (config, warnings)
        }
        None => (load(flags, host)?, Vec::new()),
    };
    follow_program_name(&mut config, host);
    warnings.extend(app::check_start(&config).map_err(|problems| errors(&file, problems))?);
    warnings.extend(warnings_of(&config));
    warnings.extend(dash.map(|text| Problem::new("", text)));
    Ok((config, warnings))
}

/// Refuses a first start in the place of a SPIRE server that has data.
fn keep_spires_data(config: &Config, datastore: Option<&Datastore>) -> anyhow::Result<()> {
    let is_first = matches!(
        IdentityRecord::path(&config.data_dir).try_exists(),
        Ok(false)
    );
    match datastore.and_then(Datastore::sign_of_data) {
        Some(sign) if is_first => anyhow::bail!(
            "{sign}, and this server cannot read it. It would start with a new CA and without SPIRE's entries, agents and bans. \
             To keep them, use `chancery migrate` (docs/guides/migration.md). To start without them, add -startEmpty once"
        ),
        _ => Ok(()),
    }
}

fn warnings_of(config: &Config) -> Vec<Problem> {
    let mut warnings = config.lifetime_warnings();
    warnings.extend(config.web.warning());
    warnings.extend(config.sign_in.warnings());
    warnings.extend_from_slice(&config.tls.warnings);
    warnings.extend_from_slice(&config.web_tls.warnings);
    warnings
}

/// One line for each problem. Of a syntax error it keeps the position and the reason, but not the lines
/// between them: they quote the file, which may have secrets.
fn first_lines(error: &anyhow::Error) -> Vec<String> {
    let first = |text: String| {
        let head = text.lines().next().unwrap_or_default();
        match text.rsplit_once("^\n") {
            Some((_, reason)) if !reason.contains('|') => format!("{head}: {}", reason.trim()),
            _ => head.to_owned(),
        }
    };
    match error.downcast_ref::<ConfigErrors>() {
        Some(errors) => errors
            .problems
            .iter()
            .map(|problem| first(format!("{}: {problem}", errors.origin)))
            .collect(),
        None => vec![first(format!("{error:#}"))],
    }
}

fn follow_program_name(config: &mut Config, host: &Host<'_>) {
    config.is_spire_server = host.is_spire_server;
    if let Some(Upstream::Disk(disk)) = &mut config.upstream {
        disk.key_may_be_open = host.is_spire_server;
    }
}

/// In SPIRE, `0.0.0.0` stands for all addresses of both families.
fn serve_ipv6_too(config: &mut Config) {
    let is_dual = std::fs::read_to_string("/proc/sys/net/ipv6/bindv6only")
        .is_ok_and(|only| only.trim() == "0")
        && UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)).is_ok();
    let addresses = [
        Some(&mut config.api.address),
        config.health.as_mut(),
        config.metrics.as_mut(),
        config
            .web
            .bundle
            .as_mut()
            .map(|endpoint| &mut endpoint.address),
    ];
    for address in addresses
        .into_iter()
        .flatten()
        .filter(|address| is_dual && address.ip() == Ipv4Addr::UNSPECIFIED)
    {
        address.set_ip(Ipv6Addr::UNSPECIFIED.into());
    }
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
    let mut config = load(flags, host)?;
    follow_program_name(&mut config, host);
    app::check_all(&config, &file).map_err(|problems| errors(&file, problems))?;
    let mut warnings = warnings_of(&config);
    if matches!(config.keys, Keys::Pkcs11(_)) {
        let of_unit = hsm_server_unit_warnings(&file).into_iter();
        warnings.extend(of_unit.map(|message| Problem::new("", message)));
    }
    for warning in warnings {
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

pub(super) fn errors(file: &Path, problems: Vec<Problem>) -> ConfigErrors {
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
        skips_enrolment: false,
    };
    let variable = flags.expand_env.then_some(host.variable);
    Config::load_with(&flags.config, &overrides, variable)
}
