//! Addresses that others connect to, and those that a program listens on.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;

use serde::{Deserialize, Deserializer};

/// A host and a port to connect to, as written: never normalised, and compared as text.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct HostPort(String);

impl HostPort {
    /// `host:port`, an IPv6 address in brackets.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for HostPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl FromStr for HostPort {
    /// The message follows the name of the key.
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let wrong = || {
            format!(
                "must be a host and a port, like \"node-1.example:8082\" or \"[::1]:8082\", not \"{text}\""
            )
        };
        let (host, port) = text.rsplit_once(':').ok_or_else(wrong)?;
        match port.parse::<u16>() {
            Ok(0) => return Err("needs a port other than 0".to_owned()),
            Ok(_) if port.bytes().all(|b| b.is_ascii_digit()) => {}
            _ => return Err(wrong()),
        }
        let bracketed = host.strip_prefix('[').and_then(|h| h.strip_suffix(']'));
        let ip = match bracketed {
            Some(inner) => Some(IpAddr::V6(inner.parse().map_err(|_| wrong())?)),
            None => host.parse::<std::net::Ipv4Addr>().ok().map(IpAddr::V4),
        };
        match ip {
            Some(ip) if ip.is_unspecified() => Err(format!(
                "must be an address that others can connect to, not the wildcard \"{text}\""
            )),
            Some(_) => Ok(Self(text.to_owned())),
            None if is_host_name(host) => Ok(Self(text.to_owned())),
            None => Err(wrong()),
        }
    }
}

impl From<SocketAddr> for HostPort {
    fn from(address: SocketAddr) -> Self {
        Self(address.to_string())
    }
}

impl<'de> Deserialize<'de> for HostPort {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        text.parse().map_err(serde::de::Error::custom)
    }
}

/// Why a program cannot listen on `address` if it also listens on `taken`, the value of the key
/// `other`. The message follows the key of `address`.
pub fn port_conflict(address: SocketAddr, other: &str, taken: SocketAddr) -> Option<String> {
    if address == taken {
        Some(format!("is the same as {other}; use another port"))
    } else if receives(address, taken) || receives(taken, address) {
        Some(format!("overlaps with {other} ({taken}); use another port"))
    } else {
        None
    }
}

/// Whether a listener on `listener` receives the connections to `address`.
pub fn receives(listener: SocketAddr, address: SocketAddr) -> bool {
    let own: IpAddr = listener.ip().to_canonical();
    let other = address.ip().to_canonical();
    // The IPv6 wildcard includes all IPv4 addresses.
    listener.port() == address.port()
        && (own == other || own.is_unspecified() && (own.is_ipv6() || other.is_ipv4()))
}

/// RFC 1123 §2.1 names, and the underscore that cluster DNS uses.
fn is_host_name(host: &str) -> bool {
    let label = |label: &str| {
        !label.is_empty()
            && label.len() <= 63
            && !label.starts_with('-')
            && !label.ends_with('-')
            && label
                .bytes()
                .all(|b| b.is_ascii_alphanumeric() || b == b'-' || b == b'_')
    };
    // A name whose last label is a number would be read as an IPv4 address.
    let last = host.strip_suffix('.').unwrap_or(host);
    last.len() <= 253
        && last.split('.').all(label)
        && !last
            .rsplit('.')
            .next()
            .is_some_and(|l| l.bytes().all(|b| b.is_ascii_digit()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn port_conflict_finds_wildcards_that_include_the_other_address() {
        for (a, b, conflicts) in [
            ("127.0.0.1:1", "127.0.0.1:1", true),
            ("0.0.0.0:1", "127.0.0.1:1", true),
            ("[::]:1", "127.0.0.1:1", true),
            ("[::]:1", "0.0.0.0:1", true),
            ("0.0.0.0:1", "[::1]:1", false),
            ("0.0.0.0:1", "0.0.0.0:2", false),
            ("127.0.0.1:1", "127.0.0.2:1", false),
        ] {
            for (a, b) in [(a, b), (b, a)] {
                let found = port_conflict(a.parse().unwrap(), "b", b.parse().unwrap());
                assert_eq!(found.is_some(), conflicts, "{a} and {b}");
            }
        }
    }
}
