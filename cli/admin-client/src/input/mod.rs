//! Reads the files that flags name, up to a size limit, and parses JSON by Go's rules for names.

pub mod list;
pub mod utf_8;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read as _};

use chancery_identity::text::to_utf_8;
use serde_json::Value;

use crate::error::CliError;
use crate::host::Host;
use crate::progress::Bar;

/// Largest file that is read into memory, in bytes. No request could hold more.
const FILE_BYTES_MAX: u64 = 64 << 20;
/// Most names of unknown fields that are reported.
const UNKNOWN_FIELDS_MAX: usize = 100;

/// Reads the file at `path`.
///
/// # Errors
/// [`CliError::File`], [`CliError::FileTooLarge`].
pub fn file(path: &str) -> Result<Vec<u8>, CliError> {
    read_limited(&mut open(path)?, path)
}

/// Reads standard input.
///
/// # Errors
/// [`CliError::File`], [`CliError::FileTooLarge`], with the path `-`.
pub fn standard_input(host: &mut Host<'_>) -> Result<Vec<u8>, CliError> {
    read_limited(host.stdin, "-")
}

/// Reads the file at `path`, or standard input if it is `-`.
///
/// # Errors
/// [`CliError::File`], [`CliError::FileTooLarge`].
pub fn file_or_standard_input(path: &str, host: &mut Host<'_>) -> Result<Vec<u8>, CliError> {
    if path == "-" {
        return standard_input(host);
    }
    file(path)
}

/// Calls `read` with the file at `path`, or standard input if it is `-`, and with the progress bar.
///
/// # Errors
/// [`CliError::File`], and the errors of `read`.
pub fn stream<T>(
    path: &str,
    host: &mut Host<'_>,
    read: impl FnOnce(&mut dyn io::Read, &mut Bar<'_>) -> Result<T, CliError>,
) -> Result<T, CliError> {
    let (stdin, mut bar) = host.stdin_and_bar();
    let result = match path {
        "-" => read(stdin, &mut bar),
        _ => read(&mut open(path)?, &mut bar),
    };
    bar.erase();
    result
}

/// Opens the file at `path`.
///
/// # Errors
/// [`CliError::File`].
pub fn open(path: &str) -> Result<File, CliError> {
    File::open(path).map_err(|source| CliError::File {
        path: path.into(),
        source,
    })
}

fn read_limited(reader: &mut dyn io::Read, path: &str) -> Result<Vec<u8>, CliError> {
    let mut bytes = Vec::new();
    let mut limited = reader.take(FILE_BYTES_MAX + 1);
    limited
        .read_to_end(&mut bytes)
        .map_err(|source| CliError::File {
            path: path.into(),
            source,
        })?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(CliError::FileTooLarge {
            path: path.into(),
            bytes_max: FILE_BYTES_MAX,
        });
    }
    Ok(bytes)
}

/// Parses a JSON object. For a struct, serde would also accept an array of its fields.
///
/// # Errors
/// If `bytes` are not a JSON object.
pub fn object(bytes: &[u8]) -> serde_json::Result<Value> {
    match serde_json::from_slice(&to_utf_8(bytes))? {
        value @ Value::Object(_) => Ok(value),
        _ => Err(serde::de::Error::custom("not an object")),
    }
}

/// Fields of a data file that no verb reads. Each is reported once, however often it occurs.
#[derive(Debug, Default)]
pub struct UnknownFields(BTreeMap<String, (usize, usize)>);

impl UnknownFields {
    /// Notes the members of `item`, the item with this number, whose names are not in `known`. Null
    /// counts as absent, and the case of names does not matter.
    pub fn note(&mut self, item: &Value, number: usize, known: &[&str]) {
        let Value::Object(members) = item else { return };
        let is_known = |name: &str| known.iter().any(|known| known.eq_ignore_ascii_case(name));
        for (name, _) in members
            .iter()
            .filter(|(name, value)| !value.is_null() && !is_known(name))
        {
            if self.0.len() < UNKNOWN_FIELDS_MAX || self.0.contains_key(name) {
                self.0.entry(name.clone()).or_insert((number, 0)).1 += 1;
            }
        }
    }

    /// One warning for each field. `similar` returns the field that was probably meant.
    pub fn warnings(&self, similar: impl Fn(&str) -> Option<&'static str>) -> Vec<String> {
        let warning = |(name, (first, count)): (&String, &(usize, usize))| {
            let place = match *count {
                1 => format!("in item {first}"),
                _ => format!("in {count} items, first in item {first}"),
            };
            let meant = similar(name).map_or_else(String::new, |name| format!("; use {name:?}"));
            format!("unknown field {name:?} {place} has no effect{meant}")
        };
        self.0.iter().map(warning).collect()
    }
}

/// Reports the flaws of a data file that SPIRE would ignore, such as unknown fields.
///
/// # Errors
/// There are some, unless the program has SPIRE's name.
pub fn refuse_or_warn(flaws: &[String], host: &mut Host<'_>) -> Result<(), CliError> {
    match flaws.is_empty() || host.is_spire_server {
        true => warn(flaws, host),
        false => Err(CliError::Message(flaws.join("; "))),
    }
}

/// Asks a question on standard error, and reads one line. Anything but yes is no.
///
/// # Errors
/// The question cannot be printed.
pub fn confirms(question: &str, host: &mut Host<'_>) -> Result<bool, CliError> {
    let answer = ask(&format!("{question} [y/N]"), host)?;
    Ok(matches!(answer.as_str(), "y" | "yes"))
}

/// Asks a question on standard error, and returns the next line of standard input in lower case.
///
/// # Errors
/// The question cannot be printed.
pub fn ask(question: &str, host: &mut Host<'_>) -> Result<String, CliError> {
    const ANSWER_BYTES_MAX: u64 = 64;
    host.err(&format!("{question} "))?;
    let (mut answer, mut byte) = (Vec::new(), [0]);
    let mut stdin = (&mut *host.stdin).take(ANSWER_BYTES_MAX);
    while stdin.read_exact(&mut byte).is_ok() && byte != *b"\n" {
        answer.extend(byte);
    }
    if byte != *b"\n" {
        host.err("\n")?;
    }
    Ok(String::from_utf8_lossy(answer.trim_ascii()).to_ascii_lowercase())
}

/// Prints warnings to standard error.
///
/// # Errors
/// [`CliError::Output`].
pub fn warn(warnings: &[String], host: &mut Host<'_>) -> Result<(), CliError> {
    let lines: String = warnings
        .iter()
        .map(|text| {
            format!(
                "warning: {}\n",
                Vec::from_iter(text.split('\n').map(chancery_base::printable)).join("\n")
            )
        })
        .collect();
    host.err(&lines)
}

/// Lower-cases the names of an object's members, and removes members that are null. Go ignores the
/// case of names and treats null as absent.
pub fn go_names(value: Value) -> Value {
    renamed(value, &|value| value)
}

/// [`go_names`] at every depth.
pub fn go_names_everywhere(value: Value) -> Value {
    match value {
        Value::Array(items) => Value::Array(items.into_iter().map(go_names_everywhere).collect()),
        value => renamed(value, &go_names_everywhere),
    }
}

fn renamed(value: Value, inner: &dyn Fn(Value) -> Value) -> Value {
    match value {
        Value::Object(members) => {
            let known = members.into_iter().filter(|(_, value)| !value.is_null());
            let renamed = known.map(|(name, value)| (name.to_lowercase(), inner(value)));
            Value::Object(renamed.collect())
        }
        plain => plain,
    }
}

/// The first JWT in a text, which may be a header, or what a command printed.
pub fn find_token(text: &str) -> Option<&str> {
    let is_part = |part: &str| {
        !part.is_empty()
            && part
                .bytes()
                .all(|b| b.is_ascii_alphanumeric() || b"-_".contains(&b))
    };
    let is_word = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    let mut words = text.split(|c| !is_word(c));
    words.find(|word| {
        word.starts_with("ey") && word.split('.').count() == 3 && word.split('.').all(is_part)
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn go_names_lower_cases_one_level_or_all() {
        let value = json!({"aB": {"cD": 1}, "E": null, "f": [{"gH": null, "Ij": 2}]});
        assert_eq!(
            go_names(value.clone()),
            json!({"ab": {"cD": 1}, "f": [{"gH": null, "Ij": 2}]})
        );
        assert_eq!(
            go_names_everywhere(value),
            json!({"ab": {"cd": 1}, "f": [{"ij": 2}]})
        );
    }

    #[test]
    fn object_accepts_marks_and_refuses_other_json() {
        assert_eq!(object(b"{\"a\":1}").unwrap(), json!({"a": 1}));
        let marked = "\u{feff}{\"a\":\"\u{e9}\"}";
        let in_utf_16: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for file in [marked.as_bytes(), &in_utf_16] {
            assert_eq!(object(file).unwrap(), json!({"a": "\u{e9}"}));
        }
        for other in ["", "[]", "[[]]", "null", "1"] {
            assert!(object(other.as_bytes()).is_err(), "{other}");
        }
    }

    #[test]
    fn unknown_fields_are_reported_once() {
        let mut unknown = UnknownFields::default();
        for number in 1..=3 {
            unknown.note(
                &json!({"TTL": 1, "Known": 1, "null": null}),
                number,
                &["known"],
            );
        }
        unknown.note(&json!({"x": 1}), 4, &[]);
        assert_eq!(
            unknown.warnings(|name| (name == "TTL").then_some("x509_svid_ttl")),
            [
                "unknown field \"TTL\" in 3 items, first in item 1 has no effect; use \"x509_svid_ttl\"",
                "unknown field \"x\" in item 4 has no effect",
            ]
        );
    }

    #[test]
    fn whole_endless_input_fails_at_the_limit() {
        let error = read_limited(&mut io::repeat(b' '), "-").unwrap_err();
        assert_eq!(error.with_causes(), "- is larger than 67108864 bytes");
    }

    #[test]
    fn file_missing_names_the_path() {
        let error = file("/nonexistent/entries.json").unwrap_err();
        assert!(
            error
                .with_causes()
                .starts_with("cannot read /nonexistent/entries.json: ")
        );
    }
}
