//! Formats dates, durations, status codes, counts, IDs and tables.

use std::fmt::Write as _;

use chancery_api::spire::api::types::{Selector, Spiffeid};
use chancery_base::printable;
use time::OffsetDateTime;

use crate::columns::Columns;
use crate::paint::{Paint, Tone};

/// Go's name of a gRPC status code, as in SPIRE's messages.
pub fn code_name(code: i32) -> String {
    const NAMES: [&str; 17] = [
        "OK",
        "Canceled",
        "Unknown",
        "InvalidArgument",
        "DeadlineExceeded",
        "NotFound",
        "AlreadyExists",
        "PermissionDenied",
        "ResourceExhausted",
        "FailedPrecondition",
        "Aborted",
        "OutOfRange",
        "Unimplemented",
        "Internal",
        "Unavailable",
        "DataLoss",
        "Unauthenticated",
    ];
    let name = usize::try_from(code).ok().and_then(|at| NAMES.get(at));
    name.map_or_else(|| format!("Code({code})"), |name| (*name).to_owned())
}

/// `1 entry`, `2 entries`.
#[must_use]
pub fn count(number: usize, one: &str, many: &str) -> String {
    format!("{number} {}", if number == 1 { one } else { many })
}

/// A SPIFFE ID as text; empty if it is missing.
#[must_use]
pub fn id(id: Option<&Spiffeid>) -> String {
    id.map_or_else(String::new, |id| {
        let id = format!("spiffe://{}{}", id.trust_domain, id.path);
        printable(&id).into_owned()
    })
}

/// A selector as text.
#[must_use]
pub fn selector(selector: &Selector) -> String {
    let selector = format!("{}:{}", selector.r#type, selector.value);
    printable(&selector).into_owned()
}

/// A date in Go's form, in UTC.
#[must_use]
pub fn date(unix_s: i64) -> String {
    let Ok(at) = OffsetDateTime::from_unix_timestamp(unix_s) else {
        return format!("{unix_s} s after 1970");
    };
    format!("{} +0000 UTC", clock(at))
}

/// Date and time without a zone.
pub fn clock(at: OffsetDateTime) -> String {
    format!(
        "{:04}-{:02}-{:02} {:02}:{:02}:{:02}",
        at.year(),
        u8::from(at.month()),
        at.day(),
        at.hour(),
        at.minute(),
        at.second()
    )
}

/// A date as RFC 3339 writes it, in UTC.
#[must_use]
pub fn rfc3339(unix_s: i64) -> String {
    match OffsetDateTime::from_unix_timestamp(unix_s) {
        Ok(at) => format!("{}Z", clock(at).replace(' ', "T")),
        Err(_) => date(unix_s),
    }
}

/// A duration by its two largest units: `2 d 3 h`, `45 s`.
#[must_use]
pub fn duration(seconds: u64) -> String {
    const UNITS: [(u64, &str); 4] = [(86_400, "d"), (3_600, "h"), (60, "min"), (1, "s")];
    let Some(first) = UNITS.iter().position(|(unit, _)| seconds >= *unit) else {
        return "0 s".to_owned();
    };
    let (unit, name) = UNITS[first];
    let mut text = format!("{} {name}", seconds / unit);
    if let Some((next, name)) = UNITS.get(first + 1) {
        let rest = seconds % unit / next;
        if rest > 0 {
            let _ = write!(text, " {rest} {name}");
        }
    }
    text
}

/// A duration, in milliseconds if it is below ten seconds.
pub fn age(milliseconds: u64) -> String {
    if milliseconds < 10_000 {
        format!("{milliseconds} ms")
    } else {
        duration(milliseconds / 1_000)
    }
}

/// `812 bytes`, `1.2 MiB`.
#[must_use]
pub fn size(bytes: u64) -> String {
    const KIB: u64 = 1 << 10;
    const MIB: u64 = 1 << 20;
    let tenths = |unit: u64| format!("{}.{}", bytes / unit, bytes % unit * 10 / unit);
    match bytes {
        0..KIB => format!("{bytes} bytes"),
        KIB..MIB => format!("{} KiB", tenths(KIB)),
        _ => format!("{} MiB", tenths(MIB)),
    }
}

/// The distance to a date: `in 23 h`, `3 min ago`.
#[must_use]
pub fn relative(unix_s: i64, now_unix_s: i64) -> String {
    let distance = duration(unix_s.abs_diff(now_unix_s));
    if unix_s >= now_unix_s {
        format!("in {distance}")
    } else {
        format!("{distance} ago")
    }
}

/// One line `label : value` for each field, with aligned colons. Control characters in values are
/// escaped.
pub fn fields(fields: &[(&str, String)], paint: Paint) -> String {
    let width = fields.iter().map(|(label, _)| label.len() + 1).max();
    let line = |(label, value): &(&str, String)| {
        format!(
            "{}{}\n",
            paint.label(label, width.unwrap_or(0)),
            printable(value)
        )
    };
    fields.iter().map(line).collect()
}

/// `text`, or `otherwise` if it is empty.
pub fn or(text: &str, otherwise: &str) -> String {
    if text.is_empty() { otherwise } else { text }.to_owned()
}

/// A [`table`] with a row of headings.
pub fn headed_table(
    headings: &[&str],
    rows: impl IntoIterator<Item = Vec<String>>,
    paint: Paint,
) -> String {
    let headings = headings.iter().map(|heading| (*heading).to_owned());
    let rows: Vec<_> = [headings.collect()].into_iter().chain(rows).collect();
    painted_table(&rows, paint, |row, _, cell| match row {
        0 => paint.apply(Tone::Strong, cell),
        _ => cell.to_owned(),
    })
}

/// A table: columns as wide as their widest cell, with two spaces between them. Control characters
/// in cells are escaped.
pub fn table(rows: &[Vec<String>]) -> String {
    painted_table(rows, Paint::Plain, |_, _, cell| cell.to_owned())
}

/// A [`table`] that fits the terminal. `colour` gets the row and the column, both from 0, and the cell.
pub fn painted_table(
    rows: &[Vec<String>],
    paint: Paint,
    colour: impl Fn(usize, usize, &str) -> String,
) -> String {
    let columns = rows.iter().map(Vec::len).max().unwrap_or(0);
    let width = |column: usize| {
        let cells = rows.iter().filter_map(|row| row.get(column));
        let lengths = cells.map(|cell| printable(cell).chars().count());
        lengths.max().unwrap_or(0)
    };
    let widths: Vec<usize> = (0..columns).map(width).collect();
    let columns = Columns::new(rows.first().map_or(&[][..], Vec::as_slice), &widths, paint);
    let mut text = String::new();
    for (at, row) in rows.iter().enumerate() {
        let cells = if at == 0 { columns.headings() } else { row };
        text.push_str(&columns.painted_row(cells, |column, cell| colour(at, column, cell)));
        text.push('\n');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn code_name_returns_go_s_names() {
        assert_eq!(code_name(0), "OK");
        assert_eq!(code_name(1), "Canceled");
        assert_eq!(code_name(6), "AlreadyExists");
        assert_eq!(code_name(16), "Unauthenticated");
        assert_eq!(code_name(17), "Code(17)");
        assert_eq!(code_name(-1), "Code(-1)");
    }

    #[test]
    fn date_and_rfc3339_outside_the_calendar_show_seconds() {
        assert_eq!(date(0), "1970-01-01 00:00:00 +0000 UTC");
        assert_eq!(date(1_552_410_266), "2019-03-12 17:04:26 +0000 UTC");
        assert_eq!(date(i64::MAX), "9223372036854775807 s after 1970");
        assert_eq!(rfc3339(1_552_410_266), "2019-03-12T17:04:26Z");
        assert_eq!(rfc3339(i64::MAX), "9223372036854775807 s after 1970");
    }

    #[test]
    fn duration_shows_the_two_largest_units() {
        for (seconds, words) in [
            (0, "0 s"),
            (59, "59 s"),
            (60, "1 min"),
            (3_599, "59 min 59 s"),
            (3_600, "1 h"),
            (86_399, "23 h 59 min"),
            (86_460, "1 d"),
            (31_536_000, "365 d"),
        ] {
            assert_eq!(duration(seconds), words);
        }
        assert_eq!(age(9_999), "9999 ms");
        assert_eq!(age(10_000), "10 s");
        assert_eq!(relative(100, 40), "in 1 min");
        assert_eq!(relative(40, 100), "1 min ago");
        assert_eq!(relative(i64::MIN, i64::MAX), "213503982334601 d 7 h ago");
    }

    #[test]
    fn table_aligns_columns_by_characters() {
        let row = |cells: &[&str]| cells.iter().map(|cell| (*cell).to_owned()).collect();
        let rows: [Vec<String>; 3] = [row(&["A", "BB"]), row(&["ccc", ""]), row(&["é", "d"])];
        assert_eq!(table(&rows), "A    BB\nccc\né    d\n");
        let rows = [row(&["a\u{1b}[2J", "b"]), row(&["c\nd", "e"])];
        assert_eq!(table(&rows), "a\\u{1b}[2J  b\nc\\nd        e\n");
    }

    #[test]
    fn size_uses_the_largest_unit() {
        for (bytes, said) in [
            (0, "0 bytes"),
            (1_023, "1023 bytes"),
            (1_024, "1.0 KiB"),
            (1_536, "1.5 KiB"),
            ((1 << 20) - 1, "1023.9 KiB"),
            (5 << 30, "5120.0 MiB"),
        ] {
            assert_eq!(size(bytes), said);
        }
    }
}
