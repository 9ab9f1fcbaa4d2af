//! IP addresses of X.509-SVIDs.

use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;

use super::invalid;

/// Most IP addresses of an entry.
pub const ADDRESSES_MAX: usize = 32;

/// A rule that allows addresses, such as `10.1.0.0/16`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct IpRange {
    first: IpAddr,
    prefix_bits: u32,
}

impl IpRange {
    /// Reads a range in CIDR notation, or one address.
    ///
    /// # Errors
    /// Why it is invalid, without the text itself.
    pub fn parse(text: &str) -> Result<Self, String> {
        const FORM: &str = "it must be an address or a range, such as 10.1.0.0/16";
        let (first, prefix) = text
            .split_once('/')
            .map_or((text, None), |(first, prefix)| (first, Some(prefix)));
        let first: IpAddr = first.parse().map_err(|_| FORM)?;
        let (bits, width) = bits_of(first);
        let prefix_bits = prefix.map_or(Ok(width), str::parse).map_err(|_| FORM)?;
        if prefix_bits > width || first != first.to_canonical() {
            return Err(FORM.to_owned());
        }
        // A mistyped length would allow far more than it seems to.
        if bits.trailing_zeros() < width - prefix_bits {
            return Err("its address must be the first of the range".to_owned());
        }
        Ok(Self { first, prefix_bits })
    }

    /// Whether one of the rules allows all its addresses.
    #[must_use]
    pub fn is_allowed_by(self, rules: &[String]) -> bool {
        let mut rules = rules.iter().filter_map(|rule| Self::parse(rule).ok());
        rules.any(|rule| rule.contains(self))
    }

    fn contains(self, other: Self) -> bool {
        let (own_bits, width) = bits_of(self.first);
        let (other_bits, other_width) = bits_of(other.first);
        width == other_width
            && self.prefix_bits <= other.prefix_bits
            && (own_bits ^ other_bits).unbounded_shr(width - self.prefix_bits) == 0
    }
}

/// The canonical form.
impl fmt::Display for IpRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.first, self.prefix_bits)
    }
}

/// Reads the addresses of an entry, and sorts them. An IPv4-mapped address becomes the IPv4 address.
///
/// # Errors
/// The first address that is invalid, and why.
pub fn parse_addresses(texts: &[String]) -> Result<Vec<IpAddr>, String> {
    let mut addresses = BTreeSet::new();
    for text in texts {
        let refuse = |why: &str| invalid("IP address", text, why);
        let address = text
            .parse::<IpAddr>()
            .map_err(|_| refuse("it must be one address, such as 10.1.2.3 or fd00::1"))?
            .to_canonical();
        if address.is_unspecified() || address.is_multicast() {
            return Err(refuse("it is not the address of a host"));
        }
        addresses.insert(address);
        if addresses.len() > ADDRESSES_MAX {
            return Err(refuse(&format!(
                "an entry may have at most {ADDRESSES_MAX}"
            )));
        }
    }
    Ok(Vec::from_iter(addresses))
}

/// The address as a number, and how many bits that has.
fn bits_of(address: IpAddr) -> (u128, u32) {
    match address {
        IpAddr::V4(address) => (address.to_bits().into(), 32),
        IpAddr::V6(address) => (address.to_bits(), 128),
    }
}
