//! Where the Debian packages keep sockets and secrets.

use std::path::{Path, PathBuf};

/// The server's admin socket.
pub const ADMIN_SOCKET: &str = "/run/chancery/api.sock";
/// The agent's Workload API.
pub const WORKLOAD_SOCKET: &str = "/run/chancery-agent/public/api.sock";
/// The folder from which systemd loads credentials.
pub const CREDENTIAL_STORE: &str = "/etc/credstore";

/// The source of a credential of one of the services. The credential itself exists only while the service runs.
pub fn stored_credential(path: &Path) -> Option<PathBuf> {
    let unit = path
        .parent()?
        .strip_prefix("/run/credentials")
        .ok()?
        .to_str()?;
    let name = path.file_name()?;
    matches!(unit, "chancery.service" | "chancery-agent.service")
        .then(|| Path::new(CREDENTIAL_STORE).join(name))
}
