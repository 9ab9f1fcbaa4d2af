//! The accept loop of the agent port and the peer port: limits in total and per source,
//! handshakes with a time limit, and a graceful shutdown.

use std::future::Future;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use chancery_conditions::catalogue::process;
use tokio::io::{AsyncRead, AsyncWrite, Interest};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::time::{Instant, MissedTickBehavior};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tower::util::Either;

use super::admission::{Admission, AdmittedConnection, HostConnection, UnknownSource};
use super::descriptors::Rank;
use super::http2::{self, End, GrpcService};
use super::limits::Limits;
use super::memory::MemoryUse;
use super::metric_names::{CONNECTIONS, CONNECTIONS_MAX, CONNECTIONS_REFUSED};
use super::overflow::{self, ExtraSlot, InformedAgents, Overflow, RefusedCalls, Standing};
use super::proxy::{ProxyError, TrustedProxies};
use super::refusal_log::{LINE_INTERVAL, RefusalLog};
use super::scheduler::{HandshakeScheduler, Priority, SlotQueue};
use super::usage::Exceeded;

/// Most connections that the kernel has established and nobody has accepted. Linux lowers it to
/// `net.core.somaxconn`.
const BACKLOG: u32 = 65_535;
/// Pause after `accept` failed for lack of file descriptors or memory, so that the loop does not
/// use a whole CPU.
const ACCEPT_ERROR_WAIT: Duration = Duration::from_millis(50);
/// Longest wait of a connection for the handshakes of others: before its own handshake, and again
/// during it. Long enough for a mass reconnect, short enough that idle attackers do not fill the
/// port.
const QUEUE_WAIT_MAX: Duration = Duration::from_secs(60);
/// How often a waiting connection is checked for a client that has disconnected.
const CLOSED_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How often refused connections are written to the log.
const REFUSAL_LOG_INTERVAL: Duration = Duration::from_secs(5);
/// Pause between attempts to bind a port again.
const REBIND_WAIT: Duration = Duration::from_millis(200);
/// Longest wait for child processes to close their copies of a port.
const RELEASE_LIMIT: Duration = Duration::from_secs(10);
/// How long a refused connection is a condition.
const REFUSED_FOR: Duration = Duration::from_secs(10);
/// How long a full port serves an anonymous client, and how long its last calls may take then.
const BRIEF_AGE: Duration = Duration::from_secs(5);
/// How long a refused client has for a call that returns the cause.
const REFUSED_AGE: Duration = Duration::from_secs(2);
/// Most concurrent calls of both kinds of client.
const BRIEF_STREAMS_MAX: u32 = 8;

/// Why a port cannot be served.
#[derive(Debug, thiserror::Error)]
pub enum ListenError {
    /// The address is in use, not on this machine, or needs a privilege.
    #[error("cannot listen on {address}")]
    Bind {
        /// The configured address.
        address: SocketAddr,
        /// The error of the kernel.
        #[source]
        source: io::Error,
    },
    /// The TLS library refused the settings.
    #[error("cannot set up TLS")]
    Tls(#[source] rustls::Error),
}

/// A TCP address that is bound but does not listen: connections to it are refused until it
/// is served.
#[derive(Debug)]
pub struct TcpPort {
    socket: TcpSocket,
    address: SocketAddr,
}

impl TcpPort {
    /// Binds `address`.
    ///
    /// # Errors
    /// [`ListenError::Bind`].
    pub fn bind(address: SocketAddr) -> Result<Self, ListenError> {
        let bind = || {
            let socket = if address.is_ipv4() {
                TcpSocket::new_v4()
            } else {
                TcpSocket::new_v6()
            }?;
            // Otherwise a restart fails while old connections are in TIME_WAIT.
            socket.set_reuseaddr(true)?;
            socket.bind(address)?;
            let address = socket.local_addr()?;
            Ok(Self { socket, address })
        };
        bind().map_err(|source| ListenError::Bind { address, source })
    }

    /// Binds an address on which this process has listened until now. A child process that is just starting, such as
    /// a plugin, has a copy of every socket until it executes its program. So the address may be in use for a moment.
    ///
    /// # Errors
    /// [`ListenError::Bind`].
    pub async fn bind_after_close(address: SocketAddr) -> Result<Self, ListenError> {
        let end = Instant::now() + RELEASE_LIMIT;
        loop {
            match Self::bind(address) {
                Err(ListenError::Bind { source, .. })
                    if source.kind() == io::ErrorKind::AddrInUse && Instant::now() < end => {}
                bound => return bound,
            }
            tokio::time::sleep(REBIND_WAIT).await;
        }
    }

    /// The bound address.
    pub fn local_addr(&self) -> SocketAddr {
        self.address
    }

    fn listen(self) -> Result<TcpListener, ListenError> {
        let address = self.address;
        self.socket
            .listen(BACKLOG)
            .map_err(|source| ListenError::Bind { address, source })
    }

    /// Binds an address again that was just closed. Retries while another process uses it.
    async fn rebind(address: SocketAddr) -> Self {
        loop {
            match Self::bind(address) {
                Ok(port) => return port,
                Err(error) => {
                    tracing::warn!(%address, error = &error as &dyn std::error::Error, "cannot bind the port again yet; retrying");
                    tokio::time::sleep(REBIND_WAIT).await;
                }
            }
        }
    }
}

/// Why a connection was refused.
#[derive(Debug)]
pub(super) enum Refusal {
    Limit(Exceeded),
    Timeout,
    /// The client disconnected before its handshake.
    Left,
    /// The agent was sent to nodes with newer state.
    Stale,
    Proxy(ProxyError),
    Handshake(io::Error),
    Protocol,
    Certificate(String),
}

/// What differs between the agent port and the peer port.
pub(super) trait PortHandler: Send + Sync + 'static {
    /// The connection after the handshake.
    type Io: AsyncRead + AsyncWrite + Unpin + Send + 'static;
    /// Added to the extensions of each request.
    type Extension: Clone + Send + Sync + 'static;
    /// Label of the port's metrics.
    const NAME: &'static str;
    /// Priority of its connections when file descriptors are short.
    const RANK: Rank;

    /// Resolves when the port may open.
    fn until_open(&self) -> impl Future<Output = ()> + Send;
    /// Resolves when the port must close.
    fn until_closed(&self) -> impl Future<Output = ()> + Send;
    /// Whether the client proved no identity that this node knows. The limits for those are
    /// lower.
    fn is_anonymous(&self, extension: &Self::Extension) -> bool;
    /// Decides which limits apply to the client.
    fn standing(&self, _extension: &Self::Extension) -> Standing {
        Standing::Other
    }
    /// The proxies whose PROXY headers are trusted; `None` if the port does not support them.
    fn proxies(&self) -> Option<&TrustedProxies> {
        None
    }
    /// How often trusted roots have been removed.
    fn root_removals(&self) -> u64 {
        0
    }
    /// Resolves when the client's root is removed. `seen` is [`Self::root_removals`] before its handshake.
    fn until_untrusted(
        &self,
        _client: &Self::Extension,
        _seen: u64,
    ) -> impl Future<Output = ()> + Send {
        std::future::pending()
    }
    /// Whether the client's handshake would still succeed. `seen` is as in [`Self::until_untrusted`].
    fn is_still_valid(&self, _client: &Self::Extension, _seen: u64) -> bool {
        false
    }
    /// Performs the TLS handshake.
    fn handshake(
        &self,
        stream: TcpStream,
        from: SocketAddr,
    ) -> impl Future<Output = Result<(Self::Io, Self::Extension), Refusal>> + Send;
}

/// Serves until `shutdown`. Returns when all connections have ended, at the latest
/// [`Limits::SHUTDOWN_DRAIN`] after it.
pub(super) async fn run<P: PortHandler, S: GrpcService>(
    mut port: TcpPort,
    handler: P,
    limits: Limits,
    service: S,
    shutdown: CancellationToken,
) -> Result<(), ListenError> {
    let address = port.local_addr();
    let connections = TaskTracker::new();
    let overflow = Overflow::new(&limits);
    metrics::gauge!(CONNECTIONS_MAX, "port" => P::NAME).set(limits.connections_max);
    let shared = Arc::new(Shared {
        handler,
        admission: Admission::new(&limits),
        informed: InformedAgents::default(),
        brief_limits: Limits {
            streams_max: limits.streams_max.min(BRIEF_STREAMS_MAX),
            drain: BRIEF_AGE,
            ..limits.clone()
        },
        overflow_queue: SlotQueue::newest_first(limits.handshakes_per_source_max as usize),
        handshake_slots: SlotQueue::new(limits.handshakes_max as usize),
        handshakes: HandshakeScheduler::new(),
        limits,
        refusals: RefusalLog::default(),
        closing: shutdown.clone(),
    });
    let mut refusals_due = tokio::time::interval(REFUSAL_LOG_INTERVAL);
    refusals_due.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            () = shutdown.cancelled() => break,
            () = shared.handler.until_open() => {}
        }
        let listener = port.listen()?;
        // SPIRE's message for its TCP port, which scripts count. It has no peer port.
        let opened = match P::NAME {
            "agent" => "Starting Server APIs",
            _ => "Port opened",
        };
        tracing::info!(network = "tcp", %address, port = P::NAME, "{opened}");
        loop {
            let accepted = tokio::select! {
                biased;
                () = shutdown.cancelled() => break,
                () = shared.handler.until_closed() => break,
                _ = refusals_due.tick() => {
                    shared.log_refusals(LINE_INTERVAL);
                    continue;
                }
                accepted = listener.accept() => accepted,
            };
            let descriptors = &shared.limits.descriptors;
            let (stream, from) = match accepted {
                Ok(accepted) => accepted,
                Err(error) => {
                    descriptors.failed(&error);
                    tracing::warn!(%error, port = P::NAME, "cannot accept a connection");
                    note_accept_error(P::NAME, &error);
                    tokio::time::sleep(ACCEPT_ERROR_WAIT).await;
                    continue;
                }
            };
            if !descriptors.admit(&stream, P::RANK) {
                count_refused(P::NAME, "descriptors");
                continue;
            }
            let admitted = shared.admission.admit();
            let mut extra = overflow.extra_slot();
            if admitted.is_none() && !extra.take_unidentified(from.ip()) {
                shared.count_exceeded(Exceeded::Connections);
                continue;
            }
            let (shared, service) = (shared.clone(), service.clone());
            connections.spawn(async move {
                let open = metrics::gauge!(CONNECTIONS, "port" => P::NAME);
                open.increment(1.0);
                let evicted = extra.evicted();
                tokio::select! {
                    biased;
                    () = evicted.cancelled() => count_refused(P::NAME, "evicted"),
                    () = shared.serve(stream, from, admitted, &mut extra, service) => {}
                }
                open.decrement(1.0);
            });
        }
        drop(listener);
        if shutdown.is_cancelled() {
            break;
        }
        tracing::warn!(%address, port = P::NAME, "Port closed");
        port = TcpPort::rebind(address).await;
    }
    connections.close();
    let time_limit = Limits::SHUTDOWN_DRAIN + Duration::from_millis(500);
    if tokio::time::timeout(time_limit, connections.wait())
        .await
        .is_err()
    {
        tracing::warn!(
            port = P::NAME,
            left = connections.len(),
            "connections left at shutdown"
        );
    }
    shared.log_refusals(Duration::ZERO);
    Ok(())
}

/// How a connection is served after its handshake.
enum Verdict {
    /// As usual. It counts towards the limits until this is dropped.
    Admitted { _count: Count, _memory: MemoryUse },
    /// As usual, from the reserve.
    Reserved,
    /// For [`BRIEF_AGE`]: its client may be an administrator who signs in, or a department's server that attests.
    Brief,
    /// Its calls fail with the cause.
    Refused(Exceeded),
}

/// Whose share of the port a connection uses.
enum Count {
    Source { _held: AdmittedConnection },
    Host { _held: HostConnection },
}

/// What all connections of a port share.
struct Shared<P> {
    handler: P,
    limits: Limits,
    /// For connections in the overflow.
    brief_limits: Limits,
    admission: Admission,
    informed: InformedAgents,
    /// The handshakes of the overflow start through this queue, so that together they get the share of one source.
    overflow_queue: SlotQueue,
    /// For each handshake in progress. Most of them wait for their client.
    handshake_slots: SlotQueue,
    /// For those that can continue.
    handshakes: HandshakeScheduler,
    refusals: RefusalLog,
    closing: CancellationToken,
}

impl<P: PortHandler> Shared<P> {
    /// Serves a connection from its first byte to its end.
    async fn serve<S: GrpcService>(
        &self,
        stream: TcpStream,
        from: SocketAddr,
        admitted: Option<UnknownSource>,
        extra: &mut ExtraSlot,
        service: S,
    ) {
        // gRPC sends small messages, and the client waits for each response.
        if let Err(error) = stream.set_nodelay(true) {
            tracing::debug!(%error, "cannot set TCP_NODELAY");
        }
        // Changes if a proxy names another client.
        let mut client = from;
        // A socket for both IP versions reports IPv4 clients as `::ffff:a.b.c.d`.
        client.set_ip(from.ip().to_canonical());
        let removals = self.handler.root_removals();
        let handshake = tokio::select! {
            () = self.closing.cancelled() => return,
            // Boxed, so that the task does not keep its memory.
            handshake = Box::pin(self.handshake(stream, &mut client, admitted, extra)) => handshake,
        };
        let (io, extension, verdict) = match handshake {
            Ok(connection) => connection,
            Err(Refusal::Limit(limit)) => return self.count_exceeded(limit),
            Err(refusal) => {
                let (reason, detail) = refusal.reason();
                let is_common =
                    matches!(refusal, Refusal::Timeout | Refusal::Left | Refusal::Stale);
                if !is_common && let Some(refusals) = self.refusals.add(client, reason, detail) {
                    refusals.log(P::NAME);
                }
                return count_refused(P::NAME, reason);
            }
        };
        let (service, limits, age_max) = match verdict {
            Verdict::Admitted { .. } | Verdict::Reserved => {
                let age_max = self.limits.age(self.handler.is_anonymous(&extension));
                (Either::Left(service), &self.limits, age_max)
            }
            Verdict::Brief => (Either::Left(service), &self.brief_limits, Some(BRIEF_AGE)),
            Verdict::Refused(limit) => {
                self.count_exceeded(limit);
                let calls = RefusedCalls::new(limit, &self.limits, &self.informed);
                (Either::Right(calls), &self.brief_limits, Some(REFUSED_AGE))
            }
        };
        let served = http2::serve(
            io,
            service,
            extension.clone(),
            limits,
            age_max,
            || self.handler.is_still_valid(&extension, removals),
            &self.closing,
        );
        tokio::select! {
            biased;
            // Calls in progress get no time to end: the key of the root may be stolen.
            () = self.handler.until_untrusted(&extension, removals) => count_refused(P::NAME, "certificate"),
            end = served => if end == End::Silent {
                count_refused(P::NAME, "timeout");
            },
        }
    }

    /// Counts a connection that was refused at a limit.
    fn count_exceeded(&self, limit: Exceeded) {
        self.limits.usage.count_refused(limit);
        count_refused(P::NAME, limit.reason());
        // Only the agent port has configurable limits. The limit of memory has a condition of its own.
        if P::NAME == "agent" && limit != Exceeded::Memory {
            let cause = overflow::cause(limit, &self.limits);
            let cause = format_args!("the agent port refuses connections: {cause}");
            process::CONNECTIONS_REFUSED.note_for(REFUSED_FOR, P::NAME, cause);
        }
    }

    /// Logs the refused connections of each source whose last line is older than `age`.
    fn log_refusals(&self, age: Duration) {
        for refusals in self.refusals.take(age) {
            refusals.log(P::NAME);
        }
    }

    /// Finds out whose connection it is, waits for the handshakes of others, and performs its
    /// own. Each step of the client has a time limit, which excludes the wait for others.
    async fn handshake(
        &self,
        mut stream: TcpStream,
        client: &mut SocketAddr,
        admitted: Option<UnknownSource>,
        extra: &mut ExtraSlot,
    ) -> Result<(Box<P::Io>, P::Extension, Verdict), Refusal> {
        let limit = self.limits.handshake_timeout;
        let source = self.identify_source(&mut stream, client, admitted, extra);
        let source = tokio::time::timeout(limit, source).await;
        let connection = source.map_err(|_| Refusal::Timeout)??;
        let slots = async {
            let Some(connection) = &connection else {
                // Clients that stall in the overflow must not hold a slot that an administrator needs.
                let _turn = self.overflow_queue.acquire(Priority::New).await;
                return (None, self.handshakes.start().await);
            };
            // First the queue of its source, so that one source cannot fill the queue of all.
            let of_source = connection.handshake_slots().await;
            let of_port = self.handshake_slots.acquire(Priority::New).await;
            (Some((of_source, of_port)), self.handshakes.start().await)
        };
        let (_of_source_and_port, slot) = while_connected(&stream, slots).await?;
        // The handshake allocates most of a connection's memory.
        let admitted = match connection {
            Some(connection) => {
                let memory = self.limits.memory.admit().ok_or(Exceeded::Memory);
                or_overflow(memory, client.ip(), extra)?.map(|memory| (connection, memory))
            }
            None => None,
        };
        let handshake = self.handler.handshake(stream, *client);
        let handshake = self.handshakes.run(slot, handshake, limit);
        let handshake = tokio::time::timeout(limit + QUEUE_WAIT_MAX, handshake).await;
        let handshake = handshake.map_err(|_| Refusal::Timeout)?;
        let (io, extension) = handshake.map_err(|_| Refusal::Timeout)??;
        let verdict = self.decide(admitted, &extension, client.ip(), extra)?;
        // Boxed, because each future that passes it on would keep room for a copy.
        Ok((Box::new(io), extension, verdict))
    }

    /// Applies the limits that depend on who the client is. `admitted` is `None` for a connection
    /// in the overflow, which gets a regular slot if one has become free.
    fn decide(
        &self,
        admitted: Option<(AdmittedConnection, MemoryUse)>,
        client: &P::Extension,
        address: IpAddr,
        extra: &mut ExtraSlot,
    ) -> Result<Verdict, Refusal> {
        let (mut connection, memory) = match admitted {
            Some((connection, memory)) => (Ok(connection), Some(memory)),
            None => (
                count_for(self.admission.admit(), address),
                self.limits.memory.admit(),
            ),
        };
        let is_anonymous = self.handler.is_anonymous(client);
        if is_anonymous {
            connection = connection.and_then(|one| one.into_anonymous().ok_or(Exceeded::Anonymous));
        }
        let standing = match &connection {
            Ok(connection) if memory.is_some() && !connection.is_source_busy() => Standing::Other,
            _ => self.handler.standing(client),
        };
        let of_host = match &standing {
            Standing::Host(id) => self.admission.admit_host(id),
            Standing::Reserved(_) | Standing::Other => None,
        };
        let count = match of_host {
            Some(_held) => Ok(Count::Host { _held }),
            None => connection.map(|_held| Count::Source { _held }),
        };
        let limit = match (count, memory) {
            (Ok(_count), Some(_memory)) => {
                extra.release();
                return Ok(Verdict::Admitted { _count, _memory });
            }
            (Ok(_), None) => Exceeded::Memory,
            (Err(limit), _) => limit,
        };
        let verdict = match standing {
            Standing::Reserved(group) => extra.take_reserved(group).then_some(Verdict::Reserved),
            Standing::Host(id) if self.informed.contains(&id) => None,
            _ if is_anonymous && limit.is_of_port() => {
                extra.take_unidentified(address).then_some(Verdict::Brief)
            }
            _ => extra.take_refused().then_some(Verdict::Refused(limit)),
        };
        verdict.ok_or(Refusal::Limit(limit))
    }

    /// Reads the PROXY header, if there is one, counts the connection for its client's address,
    /// and waits for the client's first byte. `client` is the connection's address, and then the
    /// one in the header. Returns `None` for a connection in the overflow.
    async fn identify_source(
        &self,
        stream: &mut TcpStream,
        client: &mut SocketAddr,
        admitted: Option<UnknownSource>,
        extra: &mut ExtraSlot,
    ) -> Result<Option<AdmittedConnection>, Refusal> {
        let from = *client;
        let connection = match self.handler.proxies() {
            // The address of the client is in the proxy's header.
            Some(proxies) if proxies.contain(from.ip()) => {
                *client = proxies.client(stream, from).await?;
                client.set_ip(client.ip().to_canonical());
                or_overflow(count_for(admitted, client.ip()), client.ip(), extra)?
            }
            proxies => {
                let connection = or_overflow(count_for(admitted, from.ip()), from.ip(), extra)?;
                if let Some(proxies) = proxies {
                    proxies.client(stream, from).await?;
                }
                connection
            }
        };
        // A silent client takes no handshake slot.
        stream.peek(&mut [0]).await.map_err(Refusal::Handshake)?;
        Ok(connection)
    }
}

/// Counts a connection for its address. `admitted` is `None` if the port was full.
fn count_for(
    admitted: Option<UnknownSource>,
    address: IpAddr,
) -> Result<AdmittedConnection, Exceeded> {
    let admitted = admitted.ok_or(Exceeded::Connections)?;
    admitted.count_for(address).ok_or(Exceeded::Source)
}

/// Moves a connection that exceeds a limit to the overflow and returns `None`, or refuses it if the
/// port has no overflow.
fn or_overflow<T>(
    admitted: Result<T, Exceeded>,
    address: IpAddr,
    extra: &mut ExtraSlot,
) -> Result<Option<T>, Refusal> {
    match admitted {
        Ok(admitted) => Ok(Some(admitted)),
        Err(_) if extra.take_unidentified(address) => Ok(None),
        Err(limit) => Err(Refusal::Limit(limit)),
    }
}

impl From<ProxyError> for Refusal {
    fn from(error: ProxyError) -> Self {
        match error {
            // Health checks connect and disconnect.
            ProxyError::Io(error) if error.kind() == io::ErrorKind::UnexpectedEof => Self::Left,
            error => Self::Proxy(error),
        }
    }
}

/// Waits for `slots` as long as the client stays connected, at most [`QUEUE_WAIT_MAX`].
async fn while_connected<T>(
    stream: &TcpStream,
    slots: impl Future<Output = T>,
) -> Result<T, Refusal> {
    let mut slots = pin!(slots);
    let end = Instant::now() + QUEUE_WAIT_MAX;
    while Instant::now() < end {
        let slots = tokio::time::timeout(CLOSED_CHECK_INTERVAL, &mut slots).await;
        if is_closed(stream).await {
            return Err(Refusal::Left);
        }
        if let Ok(slots) = slots {
            return Ok(slots);
        }
    }
    Err(Refusal::Timeout)
}

/// Whether the client has closed the connection. Only for a connection with unread data.
async fn is_closed(stream: &TcpStream) -> bool {
    let ready = stream.ready(Interest::READABLE).await;
    ready.is_ok_and(|ready| ready.is_read_closed())
}

impl Refusal {
    /// The metric's label, and details for the log.
    fn reason(&self) -> (&'static str, String) {
        match self {
            Self::Limit(limit) => (limit.reason(), String::new()),
            Self::Timeout => ("timeout", String::new()),
            Self::Left => ("left", String::new()),
            Self::Stale => ("stale", String::new()),
            Self::Proxy(error) => ("proxy", chancery_base::errors::chain(error)),
            Self::Handshake(error) => ("handshake", error.to_string()),
            Self::Protocol => ("protocol", "the client does not speak HTTP/2".to_owned()),
            Self::Certificate(message) => ("certificate", message.clone()),
        }
    }
}

/// Counts a refused connection.
pub(super) fn count_refused(port: &'static str, reason: &'static str) {
    metrics::counter!(CONNECTIONS_REFUSED, "port" => port, "reason" => reason).increment(1);
    if reason == "limit" && port != "agent" {
        let cause = format_args!("the {port} port has reached its limit of connections");
        process::CONNECTIONS_REFUSED.note_for(REFUSED_FOR, port, cause);
    }
}

/// Reports a failed `accept` on `port` as a condition.
pub fn note_accept_error(port: &str, error: &std::io::Error) {
    let cause = format_args!("the {port} port cannot accept connections: {error}");
    process::CONNECTIONS_REFUSED.note_for(REFUSED_FOR, port, cause);
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use tokio::io::AsyncWriteExt as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn bind_after_close_waits_for_a_copy_of_the_listener_but_not_forever() {
        let reserved = TcpPort::bind(SocketAddr::from(([127, 0, 0, 1], 0))).unwrap();
        let address = reserved.local_addr();
        let copy = std::net::TcpListener::bind(address).unwrap();
        TcpPort::bind_after_close(address).await.unwrap_err();
        let (bound, ()) = tokio::join!(biased; TcpPort::bind_after_close(address), async {
            drop(copy);
        });
        assert_eq!(bound.unwrap().local_addr(), address);
    }

    #[tokio::test(start_paused = true)]
    async fn while_connected_client_disconnects_returns_left() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let mut client = TcpStream::connect(address).await.unwrap();
        client.write_all(b"hello").await.unwrap();
        let (stream, _) = listener.accept().await.unwrap();
        stream.peek(&mut [0]).await.unwrap();
        let slots = tokio::time::sleep(3 * CLOSED_CHECK_INTERVAL);
        while_connected(&stream, slots).await.unwrap();
        drop(client);
        let waited = while_connected(&stream, pending::<()>()).await;
        assert!(matches!(waited, Err(Refusal::Left)));
        let slots_are_free = while_connected(&stream, ready(())).await;
        assert!(matches!(slots_are_free, Err(Refusal::Left)));
    }
}
