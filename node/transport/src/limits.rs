//! The limits of each port.

use std::time::Duration;

use chancery_base::environment::random;

use super::capacity::{CONNECTIONS_MIN, Capacity, LimitedBy, Resources};
use super::descriptors::Descriptors;
use super::memory::Memory;
use super::overflow::Standings;
use super::usage::PortUsage;

const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(30);
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(20);
/// HTTP/2 flow control windows of a stream and of a connection, for trusted clients.
const STREAM_WINDOW_BYTES: u32 = 1 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 4 << 20;
/// The same on the agent port, where anybody can connect. They limit the memory of a connection,
/// and agents send small messages.
const OPEN_STREAM_WINDOW_BYTES: u32 = 64 << 10;
const OPEN_CONNECTION_WINDOW_BYTES: u32 = 256 << 10;
/// Agents have one call in progress, rarely two.
const CALLS_IN_CONNECTION_TASK_MAX: usize = 8;
/// One source may have this fraction of the handshakes. So it takes as many sources to block
/// all others.
const HANDSHAKE_SOURCES_MIN: u32 = 8;
/// The default of `api.max_connections_per_source`.
const CONNECTIONS_PER_SOURCE: u32 = 2_000;
/// With that default, so many connections of each attested agent do not count for its source.
const CONNECTIONS_PER_HOST: u32 = 8;
/// The default of `api.max_memory_mib`, in percent of the memory.
const MEMORY_PERCENT: u64 = 90;

/// The configured limits of the agent port. [`Limits::of_agents`] derives the others.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AgentPortLimits {
    /// Most open connections; `None` to derive that from the [`Resources`].
    pub max_connections: Option<u32>,
    /// A lack of memory does not reduce a derived limit below this.
    pub derived_connections_min: u32,
    /// Most open connections per source; `None` for the default, which exempts attested agents.
    pub max_connections_per_source: Option<u32>,
    /// Most of these without a client certificate.
    pub max_anonymous_connections_per_source: u32,
    /// Most concurrent handshakes.
    pub max_handshakes: u32,
    /// Time limit of a handshake.
    pub handshake_timeout: Duration,
    /// Most concurrent calls per connection.
    pub max_streams_per_connection: u32,
    /// Age at which a connection is closed.
    pub max_connection_age: Duration,
    /// Time for its calls to finish then.
    pub connection_drain: Duration,
    /// Size of the process, in bytes, above which new connections are refused; 0 means unlimited.
    /// `None` to derive it, if `max_connections` is derived too.
    pub max_memory: Option<u64>,
}

impl AgentPortLimits {
    /// The derived limit of connections assumes idle ones. This limit also covers a large state, and a mass reconnect.
    fn memory(&self, resources: Resources) -> Memory {
        match (
            self.max_memory,
            self.max_connections,
            resources.memory_bytes,
        ) {
            (Some(configured), ..) => Memory::capped(configured, CONNECTIONS_MIN),
            (None, None, Some(bytes)) => Memory::capped(
                bytes / 100 * MEMORY_PERCENT,
                self.derived_connections_min.max(CONNECTIONS_MIN),
            ),
            (None, ..) => Memory::default(),
        }
    }
}

/// The limits of one port.
#[derive(Debug, Clone)]
pub struct Limits {
    /// Most open connections.
    pub connections_max: u32,
    /// What determines that number.
    pub limited_by: LimitedBy,
    /// Most further connections whose clients are unidentified or refused; see `overflow`.
    pub overflow_max: u32,
    /// Most further connections of administrators and departments.
    pub reserve_max: u32,
    /// Most connections of one attested agent that do not count for its source.
    pub connections_per_host_max: u32,
    /// Most open connections per source: an IPv4 address, or a /64 of IPv6.
    pub connections_per_source_max: u32,
    /// Most of these that are anonymous: without a client certificate, or on the peer port with
    /// a key of no member.
    pub anonymous_per_source_max: u32,
    /// Most open anonymous connections of all sources.
    pub anonymous_max: u32,
    /// Age at which an anonymous connection is closed, if earlier than `age_max`.
    pub anonymous_age_max: Option<Duration>,
    /// Most concurrent handshakes.
    pub handshakes_max: u32,
    /// Most concurrent handshakes per source; its others wait.
    pub handshakes_per_source_max: u32,
    /// Most concurrent calls per connection.
    pub streams_max: u32,
    /// How many of these run in the connection's task; see `scheduler`.
    pub calls_in_connection_task_max: usize,
    /// Most unread bytes per call (HTTP/2 flow control).
    pub stream_window_bytes: u32,
    /// Most unread bytes per connection.
    pub connection_window_bytes: u32,
    /// Time limit for the first byte, for the handshake, and for the HTTP/2 preface, each.
    pub handshake_timeout: Duration,
    /// Age at which a connection is closed, varied by 10 %; `None` for no limit.
    pub age_max: Option<Duration>,
    /// Time for its calls to finish then.
    pub drain: Duration,
    /// Interval of HTTP/2 pings to idle clients.
    pub keep_alive_interval: Duration,
    /// Time limit for the response to a ping.
    pub keep_alive_timeout: Duration,
    /// The file descriptors that connections must leave.
    pub descriptors: Descriptors,
    /// The memory that the process may use.
    pub memory: Memory,
    /// Identifies administrators, departments and attested agents.
    pub standings: Standings,
    /// Counts the open and the refused connections.
    pub usage: PortUsage,
}

impl Limits {
    /// Longest time for calls to finish when the server stops, so that it exits within ten
    /// seconds.
    pub const SHUTDOWN_DRAIN: Duration = Duration::from_secs(8);

    /// The limits of the agent port.
    pub fn of_agents(api: &AgentPortLimits, resources: Resources) -> Self {
        let capacity = Capacity::of(resources, api.max_connections, api.derived_connections_min);
        if let Some(configured) = api.max_connections
            && configured > capacity.connections
        {
            tracing::warn!(
                configured,
                connections = capacity.connections,
                descriptors = resources.open_files,
                "api.max_connections is above what the limit of open files allows; raise that limit"
            );
        }
        let per_source = api
            .max_connections_per_source
            .unwrap_or(CONNECTIONS_PER_SOURCE);
        Self {
            connections_max: capacity.connections,
            limited_by: capacity.limited_by,
            overflow_max: capacity.overflow,
            reserve_max: capacity.reserve,
            connections_per_host_max: match api.max_connections_per_source {
                Some(_) => 0,
                None => CONNECTIONS_PER_HOST,
            },
            connections_per_source_max: per_source,
            anonymous_per_source_max: api.max_anonymous_connections_per_source.min(per_source),
            anonymous_max: capacity.connections,
            anonymous_age_max: None,
            handshakes_max: api.max_handshakes,
            handshakes_per_source_max: api.max_handshakes.div_ceil(HANDSHAKE_SOURCES_MIN),
            streams_max: api.max_streams_per_connection,
            calls_in_connection_task_max: CALLS_IN_CONNECTION_TASK_MAX,
            stream_window_bytes: OPEN_STREAM_WINDOW_BYTES,
            connection_window_bytes: OPEN_CONNECTION_WINDOW_BYTES,
            handshake_timeout: api.handshake_timeout,
            age_max: Some(api.max_connection_age),
            drain: api.connection_drain,
            keep_alive_interval: KEEP_ALIVE_INTERVAL,
            keep_alive_timeout: KEEP_ALIVE_TIMEOUT,
            descriptors: Descriptors::default(),
            memory: api.memory(resources),
            standings: Standings::default(),
            usage: PortUsage::default(),
        }
    }

    /// Shares the process's file descriptors with its other ports.
    #[must_use]
    pub fn beside(mut self, descriptors: &Descriptors) -> Self {
        self.descriptors = descriptors.clone();
        self
    }

    /// The limits of the peer port. Members have a few long connections; others connect only to
    /// form or join a cluster.
    pub fn of_peers() -> Self {
        Self {
            connections_max: 1_024,
            limited_by: LimitedBy::Setting,
            overflow_max: 0,
            reserve_max: 0,
            connections_per_host_max: 0,
            connections_per_source_max: 64,
            anonymous_per_source_max: 16,
            anonymous_max: 128,
            anonymous_age_max: Some(Duration::from_secs(30)),
            handshakes_max: 64,
            handshakes_per_source_max: 4,
            streams_max: 256,
            // A call that waits for the disk must not delay heartbeats.
            calls_in_connection_task_max: 0,
            stream_window_bytes: STREAM_WINDOW_BYTES,
            connection_window_bytes: CONNECTION_WINDOW_BYTES,
            handshake_timeout: Duration::from_secs(5),
            age_max: None,
            drain: Duration::from_secs(2),
            keep_alive_interval: KEEP_ALIVE_INTERVAL,
            keep_alive_timeout: KEEP_ALIVE_TIMEOUT,
            descriptors: Descriptors::default(),
            memory: Memory::default(),
            standings: Standings::default(),
            usage: PortUsage::default(),
        }
    }

    /// The limits of the port for Istio's proxies, which every pod can reach. It uses at most an eighth of the
    /// process's `open_files`, and one source at most a quarter of that.
    pub fn of_istio(open_files: u64) -> Self {
        let connections = u32::try_from(open_files / 8).map_or(8_192, |part| part.clamp(16, 8_192));
        let per_source = (connections / 4).min(256);
        Self {
            connections_max: connections,
            connections_per_source_max: per_source,
            anonymous_per_source_max: per_source,
            anonymous_max: connections,
            // A proxy would keep its connection until its next renewal.
            anonymous_age_max: Some(Duration::from_secs(30)),
            handshakes_max: 256,
            handshakes_per_source_max: 8,
            // ztunnel makes eight calls at a time.
            streams_max: 16,
            calls_in_connection_task_max: CALLS_IN_CONNECTION_TASK_MAX,
            stream_window_bytes: OPEN_STREAM_WINDOW_BYTES,
            connection_window_bytes: OPEN_STREAM_WINDOW_BYTES,
            drain: Duration::from_secs(15),
            ..Self::of_peers()
        }
    }

    /// The limits of the admin socket.
    pub fn of_admins() -> Self {
        Self {
            connections_max: 128,
            limited_by: LimitedBy::Setting,
            overflow_max: 0,
            reserve_max: 0,
            connections_per_host_max: 0,
            connections_per_source_max: 128,
            anonymous_per_source_max: 128,
            anonymous_max: 128,
            anonymous_age_max: None,
            handshakes_max: 1,
            handshakes_per_source_max: 1,
            streams_max: 100,
            calls_in_connection_task_max: CALLS_IN_CONNECTION_TASK_MAX,
            stream_window_bytes: STREAM_WINDOW_BYTES,
            connection_window_bytes: CONNECTION_WINDOW_BYTES,
            handshake_timeout: Duration::from_secs(5),
            age_max: None,
            drain: Duration::from_secs(8),
            keep_alive_interval: KEEP_ALIVE_INTERVAL,
            keep_alive_timeout: KEEP_ALIVE_TIMEOUT,
            descriptors: Descriptors::default(),
            memory: Memory::default(),
            standings: Standings::default(),
            usage: PortUsage::default(),
        }
    }

    /// The maximum age of one connection, varied at random by 10 %, so that clients which connected
    /// at the same time do not reconnect at the same time.
    pub(super) fn age(&self, anonymous: bool) -> Option<Duration> {
        let short = self.anonymous_age_max.filter(|_| anonymous);
        let age = match (self.age_max, short) {
            (Some(age), Some(short)) => age.min(short),
            (age, short) => age.or(short)?,
        };
        let unit = f64::from(u32::from_be_bytes(random())) / f64::from(u32::MAX);
        Some(age.mul_f64(0.9 + 0.2 * unit))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn age_varies_by_ten_percent() {
        let limits = Limits {
            age_max: Some(Duration::from_secs(180)),
            ..Limits::of_peers()
        };
        let ages: Vec<_> = (0..100).filter_map(|_| limits.age(false)).collect();
        assert!(
            ages.iter().all(|a| (162..=198).contains(&a.as_secs())),
            "{ages:?}"
        );
        assert!(ages.iter().any(|a| a.as_secs() < 175) && ages.iter().any(|a| a.as_secs() > 185));
        assert_eq!(Limits::of_peers().age(false), None);
        for limits in [limits, Limits::of_peers()] {
            let age = limits.age(true).unwrap().as_secs();
            assert!((27..=33).contains(&age), "{age} s");
        }
    }
}
