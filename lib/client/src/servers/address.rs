use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

/// Address of a node. Nodes with different names are different nodes, even if the names lead to the
/// same IP address: a TLS router selects the node by its name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Address {
    /// Name or IP address, without brackets.
    pub(super) host: Arc<str>,
    pub(super) port: u16,
    /// `None` if a proxy resolves the name.
    pub(super) socket: Option<SocketAddr>,
}

impl Address {
    /// An address of `host`.
    pub(super) fn resolved(host: &str, socket: SocketAddr) -> Self {
        Self {
            host: host.into(),
            port: socket.port(),
            socket: Some(socket),
        }
    }

    /// Whether it was found for this `host:port`.
    pub(super) fn has_name(&self, name: &str) -> bool {
        match (name.parse::<SocketAddr>(), name.rsplit_once(':')) {
            (Ok(socket), _) => *self == Self::from(socket),
            (_, Some((host, port))) => {
                self.host.eq_ignore_ascii_case(host) && port.parse() == Ok(self.port)
            }
            (_, None) => false,
        }
    }

    /// Whether it has this `host:port` as its name or as its socket.
    pub(super) fn is_at(&self, name: &str) -> bool {
        self.has_name(name) || self.socket.is_some_and(|socket| name.parse() == Ok(socket))
    }
}

impl From<SocketAddr> for Address {
    fn from(socket: SocketAddr) -> Self {
        Self::resolved(&socket.ip().to_string(), socket)
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.socket {
            Some(socket) => socket.fmt(f),
            None => write!(f, "{}:{}", self.host, self.port),
        }
    }
}
