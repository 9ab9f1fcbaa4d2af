//! Finds the agent's socket for the other commands.

use std::path::{Path, PathBuf};

use chancery_base::package::WORKLOAD_SOCKET;
use chancery_client::workload::{Socket, SocketError as AddressError};
use clap::Args;

/// Standard variable with the socket's address (SPIFFE Workload Endpoint §4).
const SOCKET_VARIABLE: &str = "SPIFFE_ENDPOINT_SOCKET";

/// The variable and the default that SPIRE's agent uses instead.
const SPIRE_VARIABLE: &str = "SPIRE_AGENT_PUBLIC_SOCKET";
const SPIRE_DEFAULT: &str = "/tmp/spire-agent/public/api.sock";
/// SPIRE's variable for hosts with several agents; `%i` stands for the name of one.
const TEMPLATE_VARIABLE: &str = "SPIRE_AGENT_PUBLIC_SOCKET_TEMPLATE";

// The flags of the commands that SPIRE's agent has too.
#[derive(Args)]
pub(super) struct SocketFlags {
    /// Socket of the Workload API (default: SPIFFE_ENDPOINT_SOCKET, or the package's)
    #[arg(long = "socketPath", value_name = "PATH")]
    socket_path: Option<PathBuf>,
    /// Name that replaces %i in SPIRE_AGENT_PUBLIC_SOCKET_TEMPLATE to give the socket
    #[arg(long, value_name = "NAME")]
    instance: Option<String>,
}

impl SocketFlags {
    /// See [`find`].
    pub(super) fn find(&self) -> Result<Socket, SocketError> {
        let instance = self.instance.as_deref().filter(|name| !name.is_empty());
        let path = instance.map(|name| of_instance(name, std::env::var(TEMPLATE_VARIABLE).ok()));
        find(self.socket_path.clone().or(path.transpose()?))
    }
}

/// Why the socket is unknown.
#[derive(Debug, thiserror::Error)]
pub(super) enum SocketError {
    /// There is neither a flag nor a variable.
    #[error(
        "the agent's socket is unknown; use -socketPath or set {SOCKET_VARIABLE}. The packaged agent has no socket until it has reached a server; see `journalctl -u chancery-agent`, and check this host's date"
    )]
    Missing,
    /// The variable is not the address of a socket.
    #[error("{SOCKET_VARIABLE}: \"{0}\" {1}")]
    Address(String, AddressError),
    /// There is no template for `-instance`.
    #[error("-instance needs {TEMPLATE_VARIABLE}; set it to a path that contains %i")]
    Template,
}

/// The path from the flag, else the address from the environment. Called as `spire-agent`, the
/// program also has SPIRE's variable and default.
///
/// # Errors
/// Both are missing, or the variable is invalid.
pub(super) fn find(path: Option<PathBuf>) -> Result<Socket, SocketError> {
    choose(path, super::is_spire_agent(), |name| {
        std::env::var(name).ok()
    })
    .or_else(|error| match error {
        SocketError::Missing if Path::new(WORKLOAD_SOCKET).exists() => {
            Ok(PathBuf::from(WORKLOAD_SOCKET).into())
        }
        error => Err(error),
    })
}

fn of_instance(name: &str, template: Option<String>) -> Result<PathBuf, SocketError> {
    let template = template.filter(|template| template.contains("%i"));
    let path = template.map(|template| template.replace("%i", name).into());
    path.ok_or(SocketError::Template)
}

fn choose(
    path: Option<PathBuf>,
    is_spire: bool,
    variable: impl Fn(&str) -> Option<String>,
) -> Result<Socket, SocketError> {
    let of_spire = variable(SPIRE_VARIABLE).filter(|path| is_spire && !path.is_empty());
    if let Some(path) = path.or(of_spire.map(PathBuf::from)) {
        return Ok(path.into());
    }
    match variable(SOCKET_VARIABLE) {
        Some(text) => text.parse().map_err(|why| SocketError::Address(text, why)),
        None if is_spire => Ok(PathBuf::from(SPIRE_DEFAULT).into()),
        None => Err(SocketError::Missing),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn choose_uses_spires_variable_and_default_only_as_spire_agent() {
        let chosen = |is_spire, (name, value): (&str, &str)| {
            let socket = choose(None, is_spire, |n| (n == name).then(|| value.to_owned()));
            socket.ok().map(|socket| socket.to_string())
        };
        let (spire, standard) = ((SPIRE_VARIABLE, "/a"), (SOCKET_VARIABLE, "unix:///b"));
        assert_eq!(chosen(false, spire), None);
        assert_eq!(chosen(true, spire).as_deref(), Some("/a"));
        assert_eq!(chosen(true, standard).as_deref(), Some("/b"));
        assert_eq!(chosen(true, ("", "")).as_deref(), Some(SPIRE_DEFAULT));
    }

    #[test]
    fn of_instance_needs_a_template_with_a_placeholder() {
        let path = |template: Option<&str>| of_instance("a", template.map(str::to_owned)).ok();
        assert_eq!(path(Some("/run/%i.sock")), Some("/run/a.sock".into()));
        assert_eq!((path(Some("/run/b.sock")), path(None)), (None, None));
    }
}
