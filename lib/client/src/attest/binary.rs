//! Big-endian fields with length prefixes, as SSH and TPMs use them, and bytes in JSON.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Reads fields from the front. Every method returns `None` if too few bytes remain.
#[derive(Clone, Copy)]
pub struct Reader<'a>(pub &'a [u8]);

impl<'a> Reader<'a> {
    /// The next `count` bytes.
    pub fn take(&mut self, count: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.0.split_at_checked(count)?;
        self.0 = rest;
        Some(taken)
    }

    /// A number of two bytes.
    pub fn u16(&mut self) -> Option<u16> {
        self.take(2)?.try_into().ok().map(u16::from_be_bytes)
    }

    /// A number of four bytes.
    pub fn u32(&mut self) -> Option<u32> {
        self.take(4)?.try_into().ok().map(u32::from_be_bytes)
    }

    /// A number of eight bytes.
    pub fn u64(&mut self) -> Option<u64> {
        self.take(8)?.try_into().ok().map(u64::from_be_bytes)
    }

    /// Bytes after a length of two bytes: a `TPM2B`.
    pub fn sized(&mut self) -> Option<&'a [u8]> {
        let length = self.u16()?;
        self.take(length.into())
    }

    /// Bytes after a length of four bytes: a `string` of RFC 4251 §5.
    pub fn string(&mut self) -> Option<&'a [u8]> {
        let length = self.u32()?;
        self.take(length.try_into().ok()?)
    }

    /// A [`Self::string`] in UTF-8.
    pub fn text(&mut self) -> Option<&'a str> {
        std::str::from_utf8(self.string()?).ok()
    }

    /// `Some` if nothing remains.
    pub fn end(&self) -> Option<()> {
        self.0.is_empty().then_some(())
    }
}

/// Encodes a `TPM2B`. Callers limit `bytes` to less than 64 KiB.
pub fn sized(bytes: &[u8]) -> Vec<u8> {
    [&(bytes.len() as u16).to_be_bytes(), bytes].concat()
}

/// Encodes a `string` of SSH.
pub fn string(bytes: &[u8]) -> Vec<u8> {
    [&(bytes.len() as u32).to_be_bytes(), bytes].concat()
}

/// A number without its leading zeros.
pub fn magnitude(number: &[u8]) -> &[u8] {
    &number[number.iter().take_while(|byte| **byte == 0).count()..]
}

/// A number with exactly `width` bytes; `None` if it is too large.
pub fn padded(number: &[u8], width: usize) -> Option<Vec<u8>> {
    let number = magnitude(number);
    Some([&vec![0; width.checked_sub(number.len())?], number].concat())
}

/// The shortest two's complement of a number that is not negative.
fn signed(number: &[u8]) -> Vec<u8> {
    match magnitude(number) {
        number @ [0..0x80, ..] => number.to_vec(),
        number => [&[0], number].concat(),
    }
}

/// DER: a sequence of integers that are not negative.
pub(super) fn der_integers(numbers: &[&[u8]]) -> Vec<u8> {
    let element = |tag: u8, content: &[u8]| {
        let length = content.len().to_be_bytes();
        match magnitude(&length) {
            [short @ 0..0x80] => [&[tag, *short], content].concat(),
            long => [&[tag, 0x80 | long.len() as u8], long, content].concat(),
        }
    };
    let integers = numbers.iter().flat_map(|n| element(2, &signed(n)));
    element(0x30, &integers.collect::<Vec<_>>())
}

/// Bytes as Go writes them in JSON: base64, or null if there are none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Base64(pub Vec<u8>);

impl Serialize for Base64 {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&STANDARD.encode(&self.0))
    }
}

impl<'de> Deserialize<'de> for Base64 {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = Option::<String>::deserialize(deserializer)?.unwrap_or_default();
        let bytes = STANDARD.decode(text).map_err(serde::de::Error::custom)?;
        Ok(Self(bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn der_integers_any_sign_bit_and_length_is_minimal() {
        let der = der_integers(&[&[0, 0], &[0, 0x7f], &[0x80]]);
        assert_eq!(der, [0x30, 10, 2, 1, 0, 2, 1, 0x7f, 2, 2, 0, 0x80]);
        let long = der_integers(&[&[1; 256]]);
        assert_eq!(long[..8], [0x30, 0x82, 1, 4, 2, 0x82, 1, 0]);
    }
}
