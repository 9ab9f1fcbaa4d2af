//! The values of `-since` and `-until`.

use std::time::Duration;

use chancery_audit_log::Timestamp;

const DAY_MICROS: i64 = 24 * 3_600 * 1_000_000;

/// A time as a user writes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Moment {
    /// An exact time.
    At(Timestamp),
    /// A whole day in UTC, by its start.
    Day(Timestamp),
    /// So long before now.
    Ago(Duration),
}

impl Moment {
    /// Reads a time, a day or an age.
    ///
    /// # Errors
    /// It is none of these.
    pub fn parse(text: &str) -> Result<Self, String> {
        let text = text.trim();
        let time = text.to_uppercase().replacen(' ', "T", 1);
        let at = ["", "Z", ":00Z"]
            .iter()
            .find_map(|end| Timestamp::parse(&format!("{time}{end}")));
        (at.map(Self::At))
            .or_else(|| Timestamp::parse(&format!("{text}T00:00:00Z")).map(Self::Day))
            .or_else(|| chancery_cli::duration(text).ok().map(Self::Ago))
            .ok_or_else(|| {
                "write a time like 2026-01-31T12:00:00Z, a day like 2026-01-31, or an age like 90m or 7d".into()
            })
    }

    /// As `-since`.
    pub fn start(self, now_unix_s: i64) -> Timestamp {
        match self {
            Self::At(time) | Self::Day(time) => time,
            Self::Ago(age) => {
                Timestamp::from_seconds(now_unix_s.saturating_sub_unsigned(age.as_secs()))
            }
        }
    }

    /// As `-until`: a day includes its end.
    pub fn end(self, now_unix_s: i64) -> Timestamp {
        match self {
            Self::Day(start) => Timestamp::from_micros(start.micros() + DAY_MICROS - 1),
            _ => self.start(now_unix_s),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parse_each_form_returns_its_range() {
        let now = Timestamp::parse("2026-01-31T12:00:00Z").unwrap().seconds();
        for (text, start, end) in [
            ("2026-01-20", "2026-01-20T00:00:00", "2026-01-20T23:59:59"),
            (
                "2026-01-20 08:30",
                "2026-01-20T08:30:00",
                "2026-01-20T08:30:00",
            ),
            (
                "2026-01-20t08:30:00+02:00",
                "2026-01-20T06:30:00",
                "2026-01-20T06:30:00",
            ),
            ("7d", "2026-01-24T12:00:00", "2026-01-24T12:00:00"),
            ("90m", "2026-01-31T10:30:00", "2026-01-31T10:30:00"),
        ] {
            let moment = Moment::parse(text).unwrap();
            assert!(moment.start(now).to_string().starts_with(start), "{text}");
            assert!(moment.end(now).to_string().starts_with(end), "{text}");
        }
        for wrong in ["", "Tuesday", "2026-02-30", "5"] {
            assert!(Moment::parse(wrong).is_err(), "{wrong}");
        }
    }
}
