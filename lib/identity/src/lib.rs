//! The rules of the SPIFFE standards, as pure functions.
//!
//! Issuing SVIDs, verifying peers, serving workloads and reading bundles all use the functions of
//! this crate, so each rule is the same everywhere.
//!
//! All functions depend only on their arguments: there is no input or output, clock, randomness or
//! async code, and no container whose order depends on a hash seed. Times are `i64` Unix seconds.
//! Callers decide who may request what, where keys are, and what is stored.
//!
//! | module | rules about |
//! | --- | --- |
//! | [`id`], [`selector`], [`entry`], [`dns`] | SPIFFE-ID, and the fields of registration entries |
//! | [`svid_values`] | the claims, subject fields and IP addresses of an entry, and the rules that allow them |
//! | [`key`], [`csr`] | acceptable public keys, and proof of possession |
//! | [`x509_svid`] | X509-SVID and RFC 5280: profiles, chains |
//! | [`jwt_svid`] | JWT-SVID and RFC 7515, 7519 |
//! | [`wit_svid`], [`wpt`], [`wag`] | one draft each: WIT-SVIDs, their proof tokens, and grants for OAuth |
//! | [`access_token`] | OAuth access tokens |
//! | [`jws`], [`private_jwk`] | what these tokens share, and their private keys |
//! | [`swarm`] | IDs and rights of the identities of swarms |
//! | [`locks`] | SPIFFE IDs whose credentials verifiers refuse |
//! | [`pki`] | certificates and chains of other CAs by RFC 5280, checked as in Go |
//! | [`bundle`] | SPIFFE Trust Domain and Bundle, RFC 7517 |
//! | [`pem`], [`text`] | files as people save them |

pub mod access_token;
pub mod bundle;
mod certificate;
pub mod csr;
mod der;
pub mod dns;
pub mod entry;
pub mod id;
pub mod jws;
pub mod jwt_svid;
pub mod key;
pub mod locks;
pub mod pem;
pub mod pki;
pub mod private_jwk;
pub mod selector;
pub mod svid_values;
pub mod swarm;
pub mod text;
pub mod wag;
pub mod wit_svid;
pub mod wpt;
pub mod x509_svid;

pub use der::DerError;
