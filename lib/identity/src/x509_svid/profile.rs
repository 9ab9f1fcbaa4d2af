//! The kinds of certificate that Chancery issues, and the expected contents of each.

use std::net::IpAddr;

use super::{IssuerFacts, Serial};
use crate::certificate::KeyUsage;
use crate::id::SpiffeId;
use crate::key::{KeyKind, PublicKey};

/// A kind of certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Profile {
    /// A root: its ID is `spiffe://TD`; it signs certificates and revocation lists, and has no path
    /// length.
    SelfSignedCa,
    /// The authority of a downstream cluster: like a root, but signed by this cluster.
    DownstreamCa,
    /// A node's own short-lived signing certificate: its ID is `spiffe://TD`; it signs only
    /// certificates, and its path length is 0.
    Intermediate,
    /// The server's X.509-SVID: `spiffe://TD/spire/server`.
    Server,
    /// An agent's X.509-SVID.
    Agent,
    /// A workload's X.509-SVID, with the DNS names and IP addresses of its entry in the same order.
    Workload {
        /// Checked with [`crate::dns::validate`].
        dns_names: Vec<String>,
        /// Checked with [`crate::svid_values::parse_addresses`].
        ip_addresses: Vec<IpAddr>,
    },
}

impl Profile {
    /// Whether certificates of this kind sign other certificates.
    #[must_use]
    pub fn is_ca(&self) -> bool {
        matches!(
            self,
            Profile::SelfSignedCa | Profile::DownstreamCa | Profile::Intermediate
        )
    }

    /// The DNS names that the certificate must contain.
    #[must_use]
    pub fn dns_names(&self) -> &[String] {
        match self {
            Profile::Workload { dns_names, .. } => dns_names,
            _ => &[],
        }
    }

    /// The IP addresses that the certificate must contain.
    #[must_use]
    pub fn ip_addresses(&self) -> &[IpAddr] {
        match self {
            Profile::Workload { ip_addresses, .. } => ip_addresses,
            _ => &[],
        }
    }

    pub(super) fn path_len(&self) -> Option<u32> {
        matches!(self, Profile::Intermediate).then_some(0)
    }

    /// A leaf has what its key can do: RFC 3279 §2.3.1 for RSA, RFC 8813 §3 for EC, RFC 9295 §3 for Ed25519.
    pub(super) fn key_usage(&self, key: &PublicKey) -> KeyUsage {
        KeyUsage(match self {
            Profile::SelfSignedCa | Profile::DownstreamCa => {
                KeyUsage::KEY_CERT_SIGN | KeyUsage::CRL_SIGN
            }
            Profile::Intermediate => KeyUsage::KEY_CERT_SIGN,
            Profile::Server | Profile::Agent | Profile::Workload { .. } => {
                KeyUsage::DIGITAL_SIGNATURE
                    | match key.kind() {
                        KeyKind::Rsa { .. } => KeyUsage::KEY_ENCIPHERMENT,
                        KeyKind::EcP256 | KeyKind::EcP384 | KeyKind::EcP521 => {
                            KeyUsage::KEY_AGREEMENT
                        }
                        KeyKind::Ed25519 => 0,
                    }
            }
        })
    }
}

/// The expected contents of a certificate, from the sources that determine them: the entry or the
/// caller for the ID, the request for the key, the cluster's state for the issuer.
#[derive(Debug, Clone, Copy)]
pub struct Expected<'a> {
    /// Kind of the certificate.
    pub profile: &'a Profile,
    /// The SPIFFE ID; for signing certificates, that of the trust domain itself.
    pub id: &'a SpiffeId,
    /// The certified key.
    pub public_key: &'a PublicKey,
    /// The issuer; `None` only for a self-signed root.
    pub issuer: Option<&'a IssuerFacts>,
    /// Unix seconds.
    pub now: i64,
}

/// Contents of a certificate that passed the checks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Facts {
    /// The only URI name.
    pub id: SpiffeId,
    /// The serial number.
    pub serial: Serial,
    /// Unix seconds, inclusive.
    pub not_before: i64,
    /// Unix seconds, inclusive (RFC 5280 §4.1.2.5).
    pub not_after: i64,
    /// Subject key identifier; empty if the certificate has none.
    pub ski: Vec<u8>,
    /// Authority key identifier.
    pub aki: Option<Vec<u8>>,
    /// The certified key.
    pub public_key: PublicKey,
}
