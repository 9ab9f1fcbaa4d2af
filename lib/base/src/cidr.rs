//! IP ranges in CIDR notation.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use ipnet::{IpNet, Ipv4Net};
use serde::{Deserialize, Deserializer};

/// An IP range, such as `10.0.0.0/8`. Bits after the prefix are ignored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Cidr(IpNet);

impl Cidr {
    /// Whether `address` is in the range. IPv4-mapped IPv6 addresses, as a dual-stack socket
    /// reports them, count as IPv4.
    pub fn contains(self, address: IpAddr) -> bool {
        self.0.contains(&address.to_canonical())
    }
}

impl fmt::Display for Cidr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

impl FromStr for Cidr {
    /// The message follows the name of the key.
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        // `ipnet` reads 010.0.0.0 as 10.0.0.0, but other programs read it as an octal number.
        let is_unambiguous = text
            .split_once('/')
            .is_some_and(|(address, _)| address.parse::<IpAddr>().is_ok());
        match text.parse() {
            Ok(range) if is_unambiguous => Ok(Self(mapped_ipv4(range).map_or(range, IpNet::V4))),
            _ => Err(format!(
                "must be an IP range, like \"10.0.0.0/8\" or \"fd00::/8\", not \"{text}\""
            )),
        }
    }
}

impl<'de> Deserialize<'de> for Cidr {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        text.parse().map_err(serde::de::Error::custom)
    }
}

/// The IPv4 range that a range of IPv4-mapped addresses stands for.
fn mapped_ipv4(range: IpNet) -> Option<Ipv4Net> {
    let IpNet::V6(range) = range else { return None };
    let prefix_len = range.prefix_len().checked_sub(96)?;
    Ipv4Net::new(range.addr().to_ipv4_mapped()?, prefix_len).ok()
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, Ipv6Addr};

    use proptest::prelude::*;

    use super::*;

    fn holds(range: &str, address: &str) -> bool {
        let range: Cidr = range.parse().unwrap();
        range.contains(address.parse().unwrap())
    }

    #[test]
    fn contains_checks_the_prefix() {
        for (range, inside, outside) in [
            ("10.0.0.0/8", "10.255.255.255", "11.0.0.0"),
            ("10.0.0.9/8", "10.0.0.1", "9.255.255.255"),
            ("192.0.2.128/25", "192.0.2.128", "192.0.2.127"),
            ("192.0.2.1/32", "192.0.2.1", "192.0.2.0"),
            ("fd00::/8", "fdff::1", "fe00::"),
            ("2001:db8::1/128", "2001:db8::1", "2001:db8::2"),
        ] {
            assert!(holds(range, inside), "{range} {inside}");
            assert!(!holds(range, outside), "{range} {outside}");
        }
        assert!(holds("0.0.0.0/0", "203.0.113.9") && holds("::/0", "2001:db8::"));
    }

    #[test]
    fn contains_treats_mapped_addresses_as_ipv4() {
        assert!(!holds("0.0.0.0/0", "::1"));
        assert!(!holds("::/0", "127.0.0.1"));
        assert!(holds("10.0.0.0/8", "::ffff:10.1.2.3"));
        assert!(!holds("10.0.0.0/8", "::ffff:11.1.2.3"));
        assert!(holds("::ffff:10.0.0.0/104", "10.1.2.3"));
    }

    proptest! {
        #[test]
        fn parse_accepts_every_spelling_of_an_address(groups in any::<[Option<u16>; 8]>(), bits in 0..=128_u8) {
            let groups = groups.map(Option::unwrap_or_default);
            let address = Ipv6Addr::from(groups);
            let full = groups.map(|group| format!("{group:04X}"));
            let end = Ipv4Addr::from_bits(address.to_bits() as u32);
            let short: Cidr = format!("{address}/{bits}").parse().unwrap();
            for spelling in [full.join(":"), format!("{}:{end}", full[..6].join(":"))] {
                prop_assert_eq!(format!("{spelling}/{bits}").parse(), Ok(short));
            }
        }
    }

    #[test]
    fn parse_invalid_range_fails_with_its_text() {
        for text in [
            "",
            "/",
            "10.0.0.0",
            "10.0.0.0/",
            "10.0.0.0/33",
            "::/129",
            "10.0.0.0/+8",
            "010.0.0.0/8",
            "10.0.0/8",
            "host/8",
            "10.0.0.0/8/8",
            "fe80::1%eth0/64",
            "10.0.0.0/256",
        ] {
            let error = text.parse::<Cidr>().unwrap_err();
            assert!(error.ends_with(&format!("not \"{text}\"")), "{error}");
        }
    }
}
