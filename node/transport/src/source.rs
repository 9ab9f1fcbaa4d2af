//! The sources of a connection, for all limits per source.
//!
//! An IPv6 /64 can be the subnet of a whole data centre, or belong to one host that uses all its
//! addresses (RFC 4291 §2.5.4). So each address has its limit, and its subnet a larger one.

use std::net::{IpAddr, Ipv6Addr};
use std::num::NonZeroU32;

/// A subnet has the limit of this many addresses.
const SUBNET_FACTOR: NonZeroU32 = NonZeroU32::new(256).unwrap();

/// Something that has a limit of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Source {
    /// An address. One that is mapped to IPv6 counts as IPv4.
    Address(IpAddr),
    /// An IPv6 /64.
    Subnet(Ipv6Addr),
}

impl Source {
    /// The sources for which `address` counts: itself, and then its subnet if it has one.
    pub fn of(address: IpAddr) -> impl Iterator<Item = Self> {
        std::iter::once(Self::Address(address.to_canonical()))
            .chain(subnet(address).map(Self::Subnet))
    }

    /// Its rate limits, as a multiple of those of one address.
    pub fn factor(self) -> NonZeroU32 {
        match self {
            Self::Address(_) => NonZeroU32::MIN,
            Self::Subnet(_) => SUBNET_FACTOR,
        }
    }

    /// Its part of `total` slots, if an address has `of_address`. A subnet leaves a quarter to others.
    pub fn slots(self, of_address: u32, total: u32) -> u32 {
        let scaled = of_address.saturating_mul(self.factor().get());
        scaled.min(total / 4 * 3).max(of_address)
    }
}

/// The /64 of an IPv6 address other than `::1`.
pub(super) fn subnet(address: IpAddr) -> Option<Ipv6Addr> {
    match address.to_canonical() {
        IpAddr::V6(address) if !address.is_loopback() => {
            Some((u128::from(address) & (u128::MAX << 64)).into())
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_ipv6_is_the_address_and_its_subnet() {
        for (address, counts_for) in [
            ("10.1.2.3", "[Address(10.1.2.3)]"),
            ("::ffff:10.1.2.3", "[Address(10.1.2.3)]"),
            (
                "2001:db8:1:2:ffff::",
                "[Address(2001:db8:1:2:ffff::), Subnet(2001:db8:1:2::)]",
            ),
            (
                "2001:db8:1:3::1",
                "[Address(2001:db8:1:3::1), Subnet(2001:db8:1:3::)]",
            ),
            ("::1", "[Address(::1)]"),
        ] {
            let sources = Vec::from_iter(Source::of(address.parse().unwrap()));
            assert_eq!(format!("{sources:?}"), counts_for);
        }
    }
}
