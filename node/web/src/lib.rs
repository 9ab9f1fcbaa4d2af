//! The server's public HTTPS endpoints: the SPIFFE bundle endpoint and OIDC discovery. And the
//! client of the bundle endpoints of other trust domains: [`federation`].
//!
//! Anybody may connect, and receives only public keys. A request starts no work: it is answered
//! from a [`Document`] that exists already. Only introspection, if it is enabled, verifies a signature.
//! The token endpoint is in the crate `chancery-oauth`.
//!
//! | module | contents |
//! | --- | --- |
//! | [`listener`] | ports and Unix sockets, TLS, limits |
//! | [`site`] | what an endpoint serves, and its HTTP answers |
//! | [`bundle`], [`oidc`] | the two endpoints |
//! | [`key_set`] | the keys that the OIDC endpoint serves |
//! | [`swarms`], `introspection` | what the OIDC endpoint serves for swarms |
//! | [`acme`] | one certificate for the cluster, from an ACME server |
//! | [`federation`] | fetches the bundles of other trust domains |

pub mod acme;
pub mod bundle;
pub mod federation;
mod introspection;
pub mod key_set;
pub mod listener;
pub mod oidc;
pub mod site;
pub mod swarms;

pub use listener::{Port, PortError};
pub use site::{Answer, Document, Form, Found, Site};

/// Parses `bytes` as a certificate with its key, as what a member passes on, and as the answer of a
/// bundle endpoint, for the fuzz target.
pub fn read_as_every_input(bytes: &[u8]) {
    let _ = chancery_tls::pem::certified_key(bytes, bytes);
    let _ = introspection::token_of(bytes);
    acme::read_as_state(bytes);
    federation::read_as_answer(bytes);
}
