//! `[workload_attestor.docker]` and `[workload_attestor.systemd]`. Keys that SPIRE has too have its
//! names.

use std::path::PathBuf;

use chancery_config::{ConfigFile, other};
use toml::Value;

use super::read::text;
use crate::workload::{DockerSettings, SystemdSettings};

#[rustfmt::skip]
pub(super) fn docker(file: &mut ConfigFile) -> Option<DockerSettings> {
    let socket = || other("absolute path, or `unix://PATH`", |value| socket(value).map(PathBuf::from));
    let template = || other("the same, with `%d`", template);
    let settings = DockerSettings {
        docker_socket: file.or("workload_attestor.docker.docker_socket_path", socket(), "\"/var/run/docker.sock\"",
            "Socket of the Docker engine. Without the section `[workload_attestor.docker]`, workloads have no [`docker` selectors](guides/register-a-workload.md#containers)."),
        podman_socket: file.or("workload_attestor.docker.podman_socket_path", socket(), "\"/run/podman/podman.sock\"",
            "Socket of Podman."),
        rootless_uids: file.or("workload_attestor.docker.rootless_uids", other("list of user IDs", uids), "[]",
            "Users whose [rootless engines](guides/register-a-workload.md#rootless-containers) are trusted. Each can claim any `docker` selector."),
        docker_template: file.or("workload_attestor.docker.docker_socket_path_template", template(), "\"/run/user/%d/docker.sock\"",
            "Socket of a user's Docker engine; `%d` is the user ID."),
        podman_template: file.or("workload_attestor.docker.podman_socket_path_template", template(), "\"/run/user/%d/podman/podman.sock\"",
            "Socket of a user's Podman; `%d` is the user ID."),
    };
    file.has_section("workload_attestor.docker").then_some(settings)
}

#[rustfmt::skip]
pub(super) fn systemd(file: &mut ConfigFile) -> Option<SystemdSettings> {
    let bus_address = file.optional("workload_attestor.systemd.bus_address", other("D-Bus address", bus_address), "the system bus",
        "Where the agent reaches systemd. Without the section `[workload_attestor.systemd]`, workloads have no [`systemd` selectors](guides/register-a-workload.md#systemd-services).");
    file.has_section("workload_attestor.systemd").then_some(SystemdSettings { bus_address })
}

fn socket(value: Value) -> Result<String, String> {
    let text = text(value)?;
    match text.strip_prefix("unix://").unwrap_or(&text) {
        path if path.starts_with('/') => Ok(path.to_owned()),
        _ => Err("must be the absolute path of a Unix socket".into()),
    }
}

fn template(value: Value) -> Result<String, String> {
    let template = socket(value)?;
    match template.contains("%d") {
        true => Ok(template),
        false => Err("must contain %d for the user ID".into()),
    }
}

fn uids(value: Value) -> Result<Vec<u32>, String> {
    let uids = value.try_into();
    uids.map_err(|_| "must be a list of numeric user IDs, such as [1000]".into())
}

fn bus_address(value: Value) -> Result<String, String> {
    let address = text(value)?;
    // Other transports have no authentication, or start programs.
    match address.starts_with("unix:") && address.parse::<zbus::Address>().is_ok() {
        true => Ok(address),
        false => Err("must be like \"unix:path=/run/dbus/system_bus_socket\"".into()),
    }
}
