//! Sockets, TLS and limits: what turns a connection into a [`Caller`].
//!
//! | port | clients | authentication |
//! | --- | --- | --- |
//! | [`serve_agents`] | agents, administrators | an optional X.509-SVID, verified with the current trust bundles, or the key of a sign-in |
//! | [`serve_peers`] | nodes of the cluster | a key on both sides |
//! | [`serve_istio`] | Istio's proxies | none; each call has a token |
//! | [`AdminSocket`] | processes on this machine | file permissions |
//!
//! A connection goes through these modules: `accept` (limits per port and source, PROXY header, TLS
//! handshake) → `http2` (one connection) → the service's layers, with the [`Caller`] in the
//! extensions of each request. `scheduler` decides what runs when. `capacity` derives the limit of
//! connections, and `overflow` handles those that exceed a limit.
//!
//! What a caller may do is decided elsewhere (`authz`).
//!
//! Invariants:
//!
//! - Only this crate creates a `Caller`.
//! - A sign-in is a key without a SPIFFE ID. No certificate of an authority counts as one.

mod accept;
mod admin;
mod admission;
mod agent_port;
mod caller;
mod capacity;
mod descriptors;
mod http2;
mod istio_port;
mod leaving;
mod limits;
mod memory;
mod metric_names;
pub mod other_node;
mod overflow;
mod peer_names;
mod peer_port;
mod peer_proof;
pub mod peer_tls;
mod preface;
pub mod proxy;
pub mod pushback;
mod refusal_log;
mod scheduler;
mod services;
mod sign_in_tls;
mod source;
mod tls;
mod usage;

pub use accept::{ListenError, TcpPort, note_accept_error};
pub use admin::{AdminSocket, AdminSocketError};
pub use agent_port::serve_agents;
pub use caller::{AnonymousCaller, Caller, CertificateCaller, KeyCaller, LocalCaller};
pub use capacity::{LimitedBy, Resources};
pub use chancery_tls::roots_file;
pub use descriptors::{Descriptors, Rank};
pub use http2::GrpcService;
pub use istio_port::serve_istio;
pub use leaving::{KeptOpen, Leaving};
pub use limits::{AgentPortLimits, Limits};
pub use overflow::{Standing, Standings};
pub use peer_names::PEER_ADDRESSES_FILE;
pub use peer_port::serve_peers;
pub use peer_proof::{Proof, Role, proof, verify_proof};
pub use peer_tls::{ConnectError, PeerConnection, PeerKey, PeerKeyError, PeerTls, PinPolicy};
pub use services::Services;
pub use source::Source;
pub use tls::{RetainedIdentity, ServerIdentity, ServerIdentityError, TlsState};
pub use usage::PortUsage;

#[cfg(any(test, feature = "testing"))]
pub use caller::testing as caller_testing;
#[cfg(feature = "testing")]
pub use scheduler::comparison;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
