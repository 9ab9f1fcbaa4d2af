//! The time of an event.

use std::fmt;

use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// Microseconds since the Unix epoch, within the years 1970 to 9999.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Timestamp(i64);

impl Timestamp {
    /// Length of the text form.
    pub(crate) const BYTES: usize = "2026-01-31T12:00:00.000000Z".len();
    const MICROS_MAX: i64 = 253_402_300_799_999_999;

    /// The nearest timestamp to this many microseconds since the epoch.
    pub fn from_micros(micros: i64) -> Self {
        Self(micros.clamp(0, Self::MICROS_MAX))
    }

    /// The same for milliseconds.
    pub fn from_millis(millis: i64) -> Self {
        Self::from_micros(millis.saturating_mul(1_000))
    }

    /// The same for seconds.
    pub fn from_seconds(seconds: i64) -> Self {
        Self::from_micros(seconds.saturating_mul(1_000_000))
    }

    /// Parses any date of RFC 3339.
    pub fn parse(text: &str) -> Option<Self> {
        let nanos = OffsetDateTime::parse(text, &Rfc3339).ok()?;
        let micros = i64::try_from(nanos.unix_timestamp_nanos() / 1_000).ok()?;
        Some(Self::from_micros(micros))
    }

    /// Microseconds since the epoch.
    pub fn micros(self) -> i64 {
        self.0
    }

    /// Whole seconds since the epoch.
    pub fn seconds(self) -> i64 {
        self.0 / 1_000_000
    }
}

/// RFC 3339 in UTC. Every timestamp has the same length, so that the text sorts by time.
impl fmt::Display for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let at = OffsetDateTime::from_unix_timestamp(self.seconds()).map_err(|_| fmt::Error)?;
        let mut text = *b"0000-00-00T00:00:00.000000Z";
        // Each write of events has a time, and `write!` takes several times as long.
        for (digits, mut number) in [
            (0..4, i64::from(at.year())),
            (5..7, i64::from(u8::from(at.month()))),
            (8..10, i64::from(at.day())),
            (11..13, i64::from(at.hour())),
            (14..16, i64::from(at.minute())),
            (17..19, i64::from(at.second())),
            (20..26, self.0 % 1_000_000),
        ] {
            for digit in text[digits].iter_mut().rev() {
                *digit += (number % 10) as u8;
                number /= 10;
            }
        }
        f.write_str(str::from_utf8(&text).map_err(|_| fmt::Error)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn display_pads_every_number_to_its_width() {
        for text in [
            "1970-01-01T00:00:00.000000Z",
            "2026-02-03T04:05:06.000078Z",
            "9999-12-31T23:59:59.999999Z",
        ] {
            assert_eq!(Timestamp::parse(text).unwrap().to_string(), text);
        }
    }
}
