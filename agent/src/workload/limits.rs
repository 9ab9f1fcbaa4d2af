//! Limits for callers of the Workload API.

/// Limits for callers of the Workload API.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Limits {
    /// Connections in total; fewer if the process may not open two files for each.
    pub(crate) connections: usize,
    /// Connections of one user id; at most three quarters of the total.
    pub(crate) connections_per_uid: usize,
    /// Concurrent calls on one connection, streams included. Further calls fail.
    pub(crate) streams_per_connection: u32,
    /// Calls a second.
    pub(crate) rates: Rates,
}

impl Limits {
    /// For the admin socket and the Broker API. A delegate or broker has few connections, with a
    /// stream for each of its workloads.
    pub(super) fn of_delegates() -> Self {
        Self {
            connections: 256,
            connections_per_uid: 192,
            streams_per_connection: 10_000,
            rates: Rates::default(),
        }
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            connections: 10_000,
            connections_per_uid: 7_500,
            streams_per_connection: 10_000,
            rates: Rates::default(),
        }
    }
}

/// Calls a second by workloads with the same selectors, for each method. Bursts may be as large as
/// the rate. 0 means no limit, as in SPIRE's `experimental.ratelimit`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Rates {
    pub(crate) fetch_x509_svid: u32,
    pub(crate) fetch_x509_bundles: u32,
    pub(crate) fetch_jwt_svid: u32,
    pub(crate) fetch_jwt_bundles: u32,
    pub(crate) fetch_wit_svid: u32,
    pub(crate) fetch_wit_bundles: u32,
    pub(crate) create_proof_token: u32,
    pub(crate) watch_revocations: u32,
    pub(crate) stream_secrets: u32,
    pub(crate) fetch_secrets: u32,
}
