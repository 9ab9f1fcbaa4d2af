//! The agent port: TLS with the server SVID and an optional client certificate, HTTP/2 only.

use std::net::SocketAddr;
use std::sync::Arc;

use chancery_base::cidr::Cidr;
use chancery_base::environment::Clock;
use chancery_identity::x509_svid::read_svid;
use futures::TryFutureExt as _;
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_util::sync::CancellationToken;
use tower::ServiceExt as _;

use super::accept::{self, ListenError, PortHandler, Refusal, TcpPort};
use super::caller::{AnonymousCaller, Caller, CertificateCaller, KeyCaller};
use super::descriptors::Rank;
use super::http2::GrpcService;
use super::limits::Limits;
use super::other_node::SentAway;
use super::overflow::{Standing, Standings};
use super::proxy::TrustedProxies;
use super::sign_in_tls::key_of;
use super::tls::{ALPN_HTTP2, TlsState};

/// Serves agents on `port` until `shutdown`, and returns when their calls have ended. The port is
/// open only while `tls` has a server SVID. Requests have their [`Caller`] in their extensions.
/// Connections from `proxies` may start with a PROXY protocol header, which has the address of the
/// client.
///
/// # Errors
/// [`ListenError`].
pub async fn serve_agents<S: GrpcService>(
    port: TcpPort,
    proxies: Vec<Cidr>,
    tls: Arc<TlsState>,
    clock: Arc<dyn Clock>,
    limits: Limits,
    service: S,
    shutdown: CancellationToken,
) -> Result<(), ListenError> {
    let config = tls
        .server_config(Arc::clone(&clock))
        .map_err(ListenError::Tls)?;
    let away = SentAway::default();
    let handler = AgentPort {
        away: away.clone(),
        acceptor: TlsAcceptor::from(Arc::new(config)),
        tls,
        clock,
        proxies: TrustedProxies::new(proxies),
        standings: limits.standings.clone(),
    };
    let service = tower::service_fn(move |request| {
        let finish = away.follow(&request);
        service.clone().oneshot(request).map_ok(finish)
    });
    accept::run(port, handler, limits, service, shutdown).await
}

struct AgentPort {
    away: SentAway,
    acceptor: TlsAcceptor,
    tls: Arc<TlsState>,
    clock: Arc<dyn Clock>,
    proxies: TrustedProxies,
    standings: Standings,
}

impl PortHandler for AgentPort {
    type Io = TlsStream<TcpStream>;
    type Extension = Caller;
    const NAME: &'static str = "agent";
    const RANK: Rank = Rank::Anybody;

    async fn until_open(&self) {
        self.tls.until_identity(true).await;
    }

    async fn until_closed(&self) {
        self.tls.until_identity(false).await;
    }

    fn is_anonymous(&self, caller: &Caller) -> bool {
        // Anybody can make a key.
        matches!(caller, Caller::Anonymous(_) | Caller::Key(_))
    }

    fn standing(&self, caller: &Caller) -> Standing {
        self.standings.of(caller)
    }

    fn proxies(&self) -> Option<&TrustedProxies> {
        Some(&self.proxies)
    }

    fn root_removals(&self) -> u64 {
        self.tls.removals()
    }

    async fn until_untrusted(&self, caller: &Caller, seen: u64) {
        let caller = match caller {
            // An agent that has missed the taint needs its open connection to renew.
            Caller::Certificate(caller) if !self.tls.is_only_agent(caller.id()) => caller,
            _ => return std::future::pending().await,
        };
        let connected_at = self.clock.now_unix_ms().div_euclid(1_000);
        self.tls
            .until_untrusted(caller.chain(), connected_at, seen)
            .await;
    }

    fn is_still_valid(&self, caller: &Caller, seen: u64) -> bool {
        let Caller::Certificate(caller) = caller else {
            return false;
        };
        let now = self.clock.now_unix_ms().div_euclid(1_000);
        self.tls.has_identity()
            && (caller.not_before()..=caller.not_after()).contains(&now)
            && (self.tls.removals() == seen || self.tls.is_trusted(caller.chain(), now))
    }

    async fn handshake(
        &self,
        stream: TcpStream,
        from: SocketAddr,
    ) -> Result<(Self::Io, Caller), Refusal> {
        let stream = chancery_tls::accept(Self::NAME, &self.acceptor, stream)
            .await
            .map_err(Refusal::Handshake)?;
        let (_, session) = stream.get_ref();
        if session.alpn_protocol() != Some(ALPN_HTTP2) {
            return Err(Refusal::Protocol);
        }
        let leaf = session.peer_certificates().and_then(<[_]>::first);
        if let Some(key) = leaf.and_then(key_of) {
            return Ok((stream, Caller::Key(KeyCaller::new(from, key))));
        }
        let caller = match session.peer_certificates() {
            None | Some([]) => Caller::Anonymous(AnonymousCaller::new(from)),
            Some(chain @ [leaf, ..]) => {
                // The handshake has verified this certificate.
                let facts = read_svid(leaf).map_err(|e| Refusal::Certificate(e.to_string()))?;
                if self.away.contains(&facts.id) {
                    return Err(Refusal::Stale);
                }
                let serial = facts.serial.to_string();
                let validity = (facts.not_before, facts.not_after);
                let caller = CertificateCaller::new(from, facts.id, serial, validity);
                Caller::Certificate(Arc::new(caller.with_chain(chain)))
            }
        };
        Ok((stream, caller))
    }
}

#[cfg(test)]
mod tests;
