//! Whether agents can connect to this node.

use std::convert::Infallible;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use chancery_transport::TlsState;
use tokio::net::TcpStream;

/// How often a closed port is tried.
const TRY_INTERVAL: Duration = Duration::from_millis(50);

/// The state of the agent port. Clones share it.
#[derive(Clone, Default)]
pub struct AgentPort(Arc<AtomicBool>);

impl AgentPort {
    /// Whether the port accepts connections.
    pub fn is_open(&self) -> bool {
        self.0.load(Ordering::Acquire)
    }

    /// Returns what `served` returns, and keeps the state up to date until then. The port is closed
    /// while `tls` has no server SVID; a successful connection shows that it is open again.
    pub async fn follow<T>(
        &self,
        served: impl Future<Output = T>,
        address: SocketAddr,
        tls: &TlsState,
    ) -> T {
        let ended = tokio::select! {
            ended = served => ended,
            never = self.watch(reachable(address), tls) => match never {},
        };
        self.0.store(false, Ordering::Release);
        ended
    }

    async fn watch(&self, address: SocketAddr, tls: &TlsState) -> Infallible {
        loop {
            tls.until_identity(true).await;
            if accepts(address).await {
                self.0.store(true, Ordering::Release);
                tls.until_identity(false).await;
                self.0.store(false, Ordering::Release);
            } else {
                tokio::time::sleep(TRY_INTERVAL).await;
            }
        }
    }
}

/// Whether a connection is accepted. A firewall may drop this one and let agents through, so only a
/// refusal counts.
async fn accepts(address: SocketAddr) -> bool {
    let connected = tokio::time::timeout(TRY_INTERVAL, TcpStream::connect(address)).await;
    !matches!(connected, Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused)
}

/// The loopback address, if the port listens on all addresses.
fn reachable(address: SocketAddr) -> SocketAddr {
    let ip = match address.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(ip) if ip.is_unspecified() => Ipv6Addr::LOCALHOST.into(),
        ip => ip,
    };
    SocketAddr::new(ip, address.port())
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn accepts_only_while_somebody_listens() {
        let listener = TcpListener::bind("0.0.0.0:0").await.unwrap();
        let address = reachable(listener.local_addr().unwrap());
        assert!(accepts(address).await);
        drop(listener);
        assert!(!accepts(address).await);
    }
}
