//! Durations in flags: Go's notation, which SPIRE uses, and days of 24 hours.

use std::str::FromStr;
use std::time::Duration;

use chancery_base::duration::{DurationError, parse_duration};

/// clap's value parser for `90s`, `1h30m`, `7d` and `1d12h`.
///
/// # Errors
/// What is wrong with `text`.
pub fn duration(text: &str) -> Result<Duration, String> {
    with_days(text).map_err(|error| match error {
        DurationError::Negative | DurationError::TooLong => error.to_string(),
        _ => "write a number with a unit, such as 500ms, 90s, 10m, 1h or 7d".to_owned(),
    })
}

/// A [`duration`] in seconds, rounded up.
///
/// # Errors
/// What is wrong with `text`.
pub fn seconds<T: TryFrom<u64>>(text: &str) -> Result<T, String> {
    let duration = duration(text)?;
    T::try_from(duration.as_secs() + u64::from(duration.subsec_nanos() > 0))
        .map_err(|_| DurationError::TooLong.to_string())
}

/// [`seconds`] for a flag that also takes a number of seconds without a unit.
///
/// # Errors
/// What is wrong with `text`.
pub fn seconds_or_number<T: TryFrom<u64> + FromStr>(text: &str) -> Result<T, String> {
    text.parse().or_else(|_| seconds(text))
}

fn with_days(text: &str) -> Result<Duration, DurationError> {
    let is_number = |text: &str| text.bytes().all(|b| b.is_ascii_digit() || b == b'.');
    let Some((days, rest)) = text.split_once('d').filter(|(days, _)| is_number(days)) else {
        return parse_duration(text);
    };
    let mut total = parse_duration(&format!("{days}h"))? * 24;
    if !rest.is_empty() {
        total += parse_duration(rest)?;
    }
    u64::try_from(total.as_nanos())
        .map(Duration::from_nanos)
        .map_err(|_| DurationError::TooLong)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn seconds_or_number_each_form_returns_seconds() {
        for (text, expected) in [
            ("600", 600),
            ("-1", -1),
            ("1ms", 1),
            ("1h", 3_600),
            ("1.5d", 129_600),
        ] {
            assert_eq!(seconds_or_number::<i64>(text), Ok(expected), "{text}");
        }
    }

    #[test]
    fn duration_invalid_text_fails() {
        for text in [
            "", "5", "d", "-1d", "1d-1h", "1d1d", "1h1d", "7days", "1d5", "300000d",
        ] {
            assert!(duration(text).is_err(), "{text}");
        }
    }

    proptest! {
        #[test]
        fn duration_day_equals_24_hours(days in 0..400_000_u64, minutes in 0..10_000_u64) {
            let in_hours = parse_duration(&format!("{}h{minutes}m", days * 24));
            prop_assert_eq!(duration(&format!("{days}d{minutes}m")).ok(), in_hours.ok());
        }

        #[test]
        fn duration_without_days_equals_go_s(text in "([0-9.-]{0,4}[hmsµ]{0,2}){0,3}") {
            prop_assert_eq!(duration(&text).ok(), parse_duration(&text).ok());
        }
    }
}
