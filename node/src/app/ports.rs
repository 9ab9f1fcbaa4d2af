//! Ports and sockets of a server. They are bound before the server writes anything, so that an
//! address in use leaves no trace.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;

use anyhow::Context as _;
use chancery_base::errors::chain;
use chancery_server_config::{Config, OidcListener, Problem};
use chancery_transport::{AdminSocket, ListenError, TcpPort};
use tokio::net::TcpListener;

use super::web::WebPorts;
use crate::http_status::Endpoints;

/// Bound, but not served yet.
pub(super) struct Ports {
    pub(super) agents: TcpPort,
    pub(super) peers: TcpPort,
    pub(super) admin: AdminSocket,
    /// Health and metrics over HTTP.
    pub(super) status: Vec<(TcpListener, Endpoints)>,
    /// Trust bundle and OIDC discovery over HTTPS.
    pub(super) web: WebPorts,
    /// Certificates for Istio's proxies.
    pub(super) istio: Option<TcpPort>,
}

impl Ports {
    pub(super) async fn bind(config: &Config) -> anyhow::Result<Self> {
        Ok(Self {
            status: bind_status(config).await?,
            web: WebPorts::bind(config).await?,
            istio: istio_address(config)
                .map(TcpPort::bind)
                .transpose()
                .map_err(|e| bind_error("[istio] address", &e))?,
            agents: TcpPort::bind(config.api.address)
                .map_err(|e| bind_error("[api] address", &e))?,
            peers: TcpPort::bind(config.peer.address)
                .map_err(|e| bind_error("[peer] address", &e))?,
            admin: AdminSocket::bind(&config.api.admin_socket)
                .context("[api] admin_socket: give each server a socket of its own")?,
        })
    }
}

fn istio_address(config: &Config) -> Option<SocketAddr> {
    config.istio.as_ref()?.address
}

/// One listener for each address: health and metrics may share one.
async fn bind_status(config: &Config) -> anyhow::Result<Vec<(TcpListener, Endpoints)>> {
    let mut wanted: BTreeMap<_, Endpoints> = BTreeMap::new();
    if let Some(address) = config.metrics {
        wanted.entry(address).or_default().metrics = true;
    }
    if let Some(address) = config.health {
        let shared = config
            .metrics
            .filter(|metrics| chancery_config::receives(*metrics, address));
        let endpoints = wanted.entry(shared.unwrap_or(address)).or_default();
        endpoints.health = Some(config.health_paths.clone());
        endpoints.health_only_at = shared.map(|_| address);
    }
    let mut listeners = Vec::new();
    for (address, endpoints) in wanted {
        let listener = TcpListener::bind(address).await.map_err(|e| {
            bind_error(
                "[metrics] or [health] address",
                &ListenError::Bind { address, source: e },
            )
        })?;
        listeners.push((listener, endpoints));
    }
    Ok(listeners)
}

/// Addresses that a server could not use. One that is in use is not reported: the server may be
/// running.
pub(super) fn check(config: &Config) -> Vec<Problem> {
    let bundle = config.web.bundle.as_ref().map(|endpoint| endpoint.address);
    let oidc = config.web.oidc.as_ref().map(|oidc| &oidc.listener);
    let oidc = match oidc {
        Some(OidcListener::Tcp(address, _)) => Some(*address),
        Some(OidcListener::Unix(_)) | None => None,
    };
    let addresses = [
        ("api.address", Some(config.api.address)),
        ("peer.address", Some(config.peer.address)),
        ("metrics.address", config.metrics),
        ("health.address", config.health),
        ("federation.bundle_endpoint.address", bundle),
        ("oidc.address", oidc),
        ("istio.address", istio_address(config)),
    ];
    let unusable = |(key, address): (&str, Option<SocketAddr>)| {
        let error = TcpPort::bind(address?).err()?;
        let (kind, text) = describe(&error);
        (kind != Some(io::ErrorKind::AddrInUse)).then(|| Problem::new(key, text))
    };
    addresses.into_iter().filter_map(unusable).collect()
}

/// Names the configuration key whose address cannot be bound, and says what to do.
pub(super) fn bind_error(
    key: &'static str,
    error: &(dyn std::error::Error + 'static),
) -> anyhow::Error {
    anyhow::anyhow!("{key}: {}", describe(error).1)
}

/// Why an address cannot be bound, and what to do.
fn describe(error: &(dyn std::error::Error + 'static)) -> (Option<io::ErrorKind>, String) {
    let mut causes = std::iter::successors(Some(error), |e| e.source());
    let kind = causes
        .find_map(|e| e.downcast_ref::<io::Error>())
        .map(io::Error::kind);
    let remedy = match kind {
        Some(io::ErrorKind::AddrInUse) => "; stop what listens there, or configure another address",
        Some(io::ErrorKind::AddrNotAvailable) => "; it must be an address of this machine",
        _ => "",
    };
    (kind, format!("{}{remedy}", chain(error)))
}
