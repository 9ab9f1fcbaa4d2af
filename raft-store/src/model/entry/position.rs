//! The order of a process's identities.

use std::fmt;
use std::num::NonZeroU8;

/// Where an entry stands among the entries that select a process: usually its insertion sequence.
///
/// It has seven bytes, also in an `Option`, so that an [`Entry`](super::Entry) stays small. That is
/// enough after a restore, when sequences continue at the Unix time in microseconds.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    /// The highest byte plus one.
    high: NonZeroU8,
    low: [u8; 6],
}

impl Position {
    /// The first position. Entries that keep SPIRE's order by ID share it.
    pub const BY_ID: Self = Self {
        high: NonZeroU8::MIN,
        low: [0; 6],
    };
    const LAST: u64 = (255 << 48) - 1;
}

impl From<u64> for Position {
    /// A number that is too large gives the last position.
    fn from(number: u64) -> Self {
        let [_, high, low @ ..] = number.min(Self::LAST).to_be_bytes();
        Self {
            high: NonZeroU8::MIN.saturating_add(high),
            low,
        }
    }
}

impl From<Position> for u64 {
    fn from(position: Position) -> Self {
        let mut bytes = [0; 8];
        bytes[1] = position.high.get() - 1;
        bytes[2..].copy_from_slice(&position.low);
        Self::from_be_bytes(bytes)
    }
}

impl fmt::Debug for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        u64::from(*self).fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn from_number_keeps_the_order_and_saturates() {
        let last = Position::LAST;
        let microseconds_of_the_year_3000 = 32_503_680_000_000_000;
        let numbers = [0, 1, 255, 256, 1 << 48, microseconds_of_the_year_3000, last];
        let positions = numbers.map(Position::from);
        assert!(positions.is_sorted());
        assert_eq!(positions.map(u64::from), numbers);
        assert_eq!(u64::from(Position::from(last + 1)), last);
    }
}
