//! Serial numbers (RFC 5280 §4.1.2.2).

use std::fmt;

use crate::der::{Reader, encode, tag};

/// Content octets of a serial at most, including the sign octet (RFC 5280 §4.1.2.2).
const CONTENT_BYTES_MAX: usize = 20;

/// Why a number is not a valid serial.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum SerialError {
    /// Zero, negative, or not in minimal form.
    #[error("serial number is not positive")]
    NotPositive,
    /// More than 20 octets.
    #[error("serial number has more than {CONTENT_BYTES_MAX} octets")]
    TooLong,
}

/// A positive serial number of at most 20 octets.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Serial(Vec<u8>);

impl Serial {
    /// The serial with this big-endian magnitude, which may have leading zeros. 128 random bits
    /// give a serial of at most 17 octets, uniformly distributed as in SPIRE.
    ///
    /// # Errors
    /// [`SerialError`].
    pub fn from_magnitude(magnitude: &[u8]) -> Result<Self, SerialError> {
        let zeros = magnitude.iter().take_while(|octet| **octet == 0).count();
        let digits = &magnitude[zeros..];
        let first = *digits.first().ok_or(SerialError::NotPositive)?;
        if digits.len() + usize::from(first >> 7) > CONTENT_BYTES_MAX {
            return Err(SerialError::TooLong);
        }
        Ok(Serial(digits.to_vec()))
    }

    /// Creates a serial from the content octets of an INTEGER.
    pub(crate) fn from_content(content: &[u8]) -> Result<Self, SerialError> {
        if content.len() > CONTENT_BYTES_MAX {
            return Err(SerialError::TooLong);
        }
        let der = encode(tag::INTEGER, &[content]);
        let magnitude = Reader::new(&der)
            .unsigned()
            .map_err(|_| SerialError::NotPositive)?;
        Self::from_magnitude(magnitude)
    }

    /// Big-endian, without leading zeros.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Number of bits.
    #[must_use]
    pub fn bits(&self) -> usize {
        self.0.len() * 8 - self.0[0].leading_zeros() as usize
    }
}

/// Decimal, as in SPIRE's APIs and journals.
impl fmt::Display for Serial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Fast path for serials of up to 128 bits, which all issued certificates have: each is
        // written several times.
        let mut octets = [0; size_of::<u128>()];
        match octets.len().checked_sub(self.0.len()) {
            Some(zeros) => {
                octets[zeros..].copy_from_slice(&self.0);
                write!(f, "{}", u128::from_be_bytes(octets))
            }
            None => long(&self.0, f),
        }
    }
}

/// Writes a number of any size in decimal.
fn long(magnitude: &[u8], f: &mut impl fmt::Write) -> fmt::Result {
    const CHUNK: u64 = 1_000_000_000;
    // Long division by 10^9, which gives at most six chunks.
    let mut number = magnitude.to_vec();
    let mut chunks = Vec::new();
    while !number.is_empty() {
        let mut remainder = 0u64;
        for octet in &mut number {
            let value = remainder << 8 | u64::from(*octet);
            *octet = u8::try_from(value / CHUNK)
                .expect("the remainder is below 10^9, so the quotient is below 256");
            remainder = value % CHUNK;
        }
        chunks.push(remainder);
        let zeros = number.iter().take_while(|octet| **octet == 0).count();
        number.drain(..zeros);
    }
    let mut chunks = chunks.iter().rev();
    if let Some(first) = chunks.next() {
        write!(f, "{first}")?;
    }
    chunks.try_for_each(|chunk| write!(f, "{chunk:09}"))
}

impl fmt::Debug for Serial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Serial({self})")
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn from_magnitude_zero_or_too_long_is_refused() {
        assert_eq!(
            Serial::from_magnitude(&[0; 16]),
            Err(SerialError::NotPositive)
        );
        assert_eq!(Serial::from_content(&[0x80]), Err(SerialError::NotPositive));
        assert_eq!(Serial::from_content(&[]), Err(SerialError::NotPositive));
        assert_eq!(Serial::from_content(&[0, 1]), Err(SerialError::NotPositive));
        assert_eq!(
            Serial::from_magnitude(&[0x80; 20]),
            Err(SerialError::TooLong)
        );
        assert_eq!(Serial::from_content(&[1; 21]), Err(SerialError::TooLong));
        assert!(Serial::from_magnitude(&[0x7f; 20]).is_ok());
    }

    #[test]
    fn display_largest_serial_is_decimal() {
        let serial = Serial::from_magnitude(&[0xff; 16]).unwrap();
        assert_eq!(
            serial.to_string(),
            "340282366920938463463374607431768211455"
        );
        assert_eq!(serial.bits(), 128);
        let round = Serial::from_magnitude(&1_000_000_000u64.to_be_bytes()).unwrap();
        assert_eq!(round.to_string(), "1000000000");
        let longest = [&[0x7f][..], &[0xff; 19]].concat();
        assert_eq!(
            Serial::from_magnitude(&longest).unwrap().to_string(),
            "730750818665451459101842416358141509827966271487"
        );
    }

    proptest! {
        #[test]
        fn display_agrees_with_arithmetic(number in 1u128..) {
            let serial = Serial::from_magnitude(&number.to_be_bytes()).unwrap();
            prop_assert_eq!(serial.to_string(), number.to_string());
            let mut longer = String::new();
            long(serial.as_bytes(), &mut longer).unwrap();
            prop_assert_eq!(longer, number.to_string());
            prop_assert_eq!(serial.bits() as u32, 128 - number.leading_zeros());
        }
    }
}
