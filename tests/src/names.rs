//! One DNS name and port for all nodes of a cluster, as an administrator would set them up.

use std::net::{Ipv4Addr, SocketAddr};

use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use crate::cluster::Cluster;
use crate::host::Setup;

/// Last parts of the addresses, in 127.0.0.0/24.
const LAST: [u8; 3] = [21, 22, 23];

/// The name's addresses, each with a TCP proxy to a node.
pub struct AllNodes {
    port: u16,
    /// Stops the proxies when dropped.
    _ways: JoinSet<()>,
}

impl AllNodes {
    /// A name with three addresses. Those in `leading` (0 to 2) forward to a node each; nothing
    /// listens on the others.
    ///
    /// # Errors
    /// An address is in use.
    pub async fn new(cluster: &Cluster, leading: &[usize]) -> anyhow::Result<Self> {
        let port = crate::cluster::reserved_port()?;
        let mut ways = JoinSet::new();
        for n in leading {
            let from = SocketAddr::from((Ipv4Addr::new(127, 0, 0, LAST[*n]), port));
            let listener = TcpListener::bind(from).await?;
            ways.spawn(lead(listener, cluster.nodes()[*n].api.clone()));
        }
        let lines = LAST.iter().map(|last| format!("127.0.0.{last} all.test\n"));
        std::fs::write(cluster.dir().join("hosts"), lines.collect::<String>())?;
        Ok(Self { port, _ways: ways })
    }

    /// Settings of a host whose only server is this name.
    pub fn setup(&self, cluster: &Cluster) -> Setup<'static> {
        Setup {
            servers: format!("'all.test:{}'", self.port),
            hosts: Some(cluster.dir().join("hosts")),
            ..Setup::of(cluster)
        }
    }
}

/// Forwards connections to a node.
async fn lead(listener: TcpListener, to: String) {
    let mut open = JoinSet::new();
    while let Ok((mut near, _)) = listener.accept().await {
        let to = to.clone();
        open.spawn(async move {
            if let Ok(mut far) = TcpStream::connect(to).await {
                // Either side may close the connection.
                let _ = tokio::io::copy_bidirectional(&mut near, &mut far).await;
            }
        });
    }
}
