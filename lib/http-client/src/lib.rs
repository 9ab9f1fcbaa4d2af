//! The HTTP client for all outside services: bundle endpoints, ACME servers, Vault, clouds, the
//! kubelet and Docker.
//!
//! | module | what it does |
//! | --- | --- |
//! | `client` | [`Client`]: limits, retries and redirects |
//! | `request` | [`Request`]: what is sent, and whether it is safe to repeat |
//! | `exchange` | one attempt, on a connection of its own |
//! | `route` | [`Route`]: connects directly, through a proxy or to a Unix socket |
//! | `addresses` | remembers the addresses of a name at which requests have failed |
//! | `proxy` | [`Proxy`]: the proxy variables, and tunnels |
//! | `throttle` | reads and remembers `Retry-After` |
//! | `tls` | [`Tls`] and [`Roots`]: which servers are trusted |
//! | `error`, `tls_failure` | [`Error`]: what went wrong, in an operator's words |
//!
//! The client speaks HTTP/1.1 and keeps no idle connections. A request that is not safe to repeat
//! therefore never fails because the server has just closed one.

mod addresses;
mod client;
mod error;
mod exchange;
mod proxy;
mod request;
mod route;
mod throttle;
mod tls;
mod tls_failure;

pub use self::client::{Builder, Client};
pub use self::error::{Error, ErrorKind};
pub use self::exchange::USER_AGENT;
pub use self::proxy::{Proxy, ProxyError};
pub use self::request::Request;
pub use self::route::Route;
pub use self::throttle::{RETRY_AFTER_MAX, Throttled};
pub use self::tls::{Roots, Tls};
pub use self::tls_failure::TlsFailure;

/// A response with its whole body.
pub type Response = http::Response<bytes::Bytes>;
