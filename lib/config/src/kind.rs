//! Types of values and their limits.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use chancery_base::cidr::Cidr;
use chancery_base::duration::{format_duration, parse_duration};
use serde::de::DeserializeOwned;
use toml::Value;

use crate::{HostPort, Key, WhenAbsent};

/// A second.
pub const SECOND: Duration = Duration::from_secs(1);
/// A minute.
pub const MINUTE: Duration = Duration::from_secs(60);
/// An hour.
pub const HOUR: Duration = Duration::from_secs(3_600);
/// 24 hours.
pub const DAY: Duration = Duration::from_secs(24 * 3_600);

/// What a value must be.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// A string without control characters.
    Text {
        /// Longest string, in bytes.
        bytes_max: usize,
    },
    /// A path on this machine.
    Path,
    /// A path from the root of the file system.
    AbsolutePath,
    /// An IP address and a port to listen on.
    Bind,
    /// A host name or IP address and a port that others connect to.
    Address,
    /// A duration in Go's notation.
    Duration {
        /// Shortest allowed.
        min: Duration,
        /// Longest allowed.
        max: Duration,
    },
    /// A whole number.
    Integer {
        /// Smallest allowed.
        min: i64,
        /// Largest allowed.
        max: i64,
    },
    /// `true` or `false`.
    Bool,
    /// One of a few words.
    Choice {
        /// The words.
        of: &'static [&'static str],
    },
    /// A list of strings.
    Texts {
        /// Most items.
        items_max: usize,
    },
    /// A list of addresses.
    Addresses {
        /// Most items.
        items_max: usize,
    },
    /// A list of IP ranges.
    Ranges {
        /// Most items.
        items_max: usize,
    },
    /// A list of tables.
    Tables {
        /// Most items.
        items_max: usize,
        /// Keys of each table. None has a default value.
        of: &'static [Key],
    },
    /// Described in words, and checked only when it is read.
    Other(&'static str),
}

/// A type of values, with its limits, and how a checked value becomes a `T`.
#[derive(Debug)]
pub struct Type<T> {
    pub(crate) kind: Kind,
    pub(crate) convert: fn(Value) -> Result<T, String>,
}

impl<T: DeserializeOwned> From<Kind> for Type<T> {
    fn from(kind: Kind) -> Self {
        let convert = |value: Value| value.try_into().map_err(|e: toml::de::Error| e.to_string());
        Self { kind, convert }
    }
}

/// [`Kind::Text`].
pub fn text(bytes_max: usize) -> Type<String> {
    Kind::Text { bytes_max }.into()
}

/// [`Kind::Path`].
pub fn path() -> Type<PathBuf> {
    Kind::Path.into()
}

/// [`Kind::AbsolutePath`].
pub fn absolute_path() -> Type<PathBuf> {
    Kind::AbsolutePath.into()
}

/// [`Kind::Bind`].
pub fn bind() -> Type<SocketAddr> {
    Kind::Bind.into()
}

/// [`Kind::Address`].
pub fn address() -> Type<HostPort> {
    Kind::Address.into()
}

/// [`Kind::Duration`].
pub fn duration(min: Duration, max: Duration) -> Type<Duration> {
    Type {
        kind: Kind::Duration { min, max },
        convert: |value| {
            let text = value.as_str().unwrap_or_default();
            parse_duration(text).map_err(|e| e.to_string())
        },
    }
}

/// [`Kind::Integer`]. `T` must hold all allowed numbers.
pub fn integer<T: DeserializeOwned>(min: i64, max: i64) -> Type<T> {
    Kind::Integer { min, max }.into()
}

/// [`Kind::Bool`].
pub fn boolean() -> Type<bool> {
    Kind::Bool.into()
}

/// [`Kind::Choice`]. serde must know each word as a `T`.
pub fn one_of<T: DeserializeOwned>(of: &'static [&'static str]) -> Type<T> {
    Kind::Choice { of }.into()
}

/// [`Kind::Texts`].
pub fn texts<T: DeserializeOwned>(items_max: usize) -> Type<Vec<T>> {
    Kind::Texts { items_max }.into()
}

/// [`Kind::Addresses`].
pub fn addresses(items_max: usize) -> Type<Vec<HostPort>> {
    Kind::Addresses { items_max }.into()
}

/// [`Kind::Ranges`].
pub fn ranges(items_max: usize) -> Type<Vec<Cidr>> {
    Kind::Ranges { items_max }.into()
}

/// [`Kind::Tables`].
pub fn tables<T: DeserializeOwned>(items_max: usize, of: &'static [Key]) -> Type<Vec<T>> {
    Kind::Tables { items_max, of }.into()
}

/// [`Kind::Other`]. The message of an error follows the name of the key.
pub fn other<T>(words: &'static str, convert: fn(Value) -> Result<T, String>) -> Type<T> {
    let kind = Kind::Other(words);
    Type { kind, convert }
}

impl Kind {
    /// Whether `value` is allowed. The message follows the name of the key.
    ///
    /// # Errors
    /// What the value must be.
    pub fn check(self, value: &Value) -> Result<(), String> {
        let text = || {
            value
                .as_str()
                .ok_or_else(|| format!("must be a string, not {}", value.type_str()))
        };
        match self {
            Kind::Text { bytes_max } => check_text(text()?, bytes_max),
            Kind::Path => check_text(text()?, 4_096),
            Kind::AbsolutePath => match text()? {
                "" => Err("must not be empty".to_owned()),
                path if Path::new(path).is_absolute() => Ok(()),
                path => Err(format!("\"{path}\" is not absolute")),
            },
            Kind::Bind => match text()?.parse::<SocketAddr>() {
                Ok(address) if address.port() == 0 => Err("needs a port other than 0".to_owned()),
                Ok(_) => Ok(()),
                Err(_) => Err(format!(
                    "must be an IP address and a port, like \"127.0.0.1:8081\" or \"[::]:8081\", not {value}"
                )),
            },
            Kind::Address => text()?.parse::<HostPort>().map(drop),
            Kind::Duration { min, max } => {
                let duration = parse_duration(text()?).map_err(|e| e.to_string())?;
                if duration < min {
                    Err(format!("must be at least {}", format_duration(min)))
                } else if duration > max {
                    Err(format!("must be at most {}", format_duration(max)))
                } else {
                    Ok(())
                }
            }
            Kind::Integer { min, max } => {
                let number = value
                    .as_integer()
                    .ok_or_else(|| format!("must be a whole number, not {}", value.type_str()))?;
                if number < min {
                    Err(format!("must be at least {min}"))
                } else if number > max {
                    Err(format!("must be at most {max}"))
                } else {
                    Ok(())
                }
            }
            Kind::Bool => match value.as_bool() {
                Some(_) => Ok(()),
                None => Err(format!("must be true or false, not {}", value.type_str())),
            },
            Kind::Choice { of } => {
                let text = text()?;
                if of.contains(&text) {
                    return Ok(());
                }
                let hint = closest(text, of.iter().copied())
                    .map(|word| format!("; did you mean \"{word}\"?"))
                    .unwrap_or_default();
                Err(format!("must be {}{hint}", choices(of)))
            }
            Kind::Texts { items_max } => each(value, items_max, |text| check_text(text, 2_048)),
            Kind::Addresses { items_max } => {
                each(value, items_max, |text| text.parse::<HostPort>().map(drop))
            }
            Kind::Ranges { items_max } => {
                each(value, items_max, |text| text.parse::<Cidr>().map(drop))
            }
            Kind::Tables { items_max, of } => {
                for (at, item) in items(value, items_max)?.iter().enumerate() {
                    check_table(item, of)
                        .map_err(|message| format!("item {} {message}", at + 1))?;
                }
                Ok(())
            }
            Kind::Other(_) => Ok(()),
        }
    }

    /// For the documentation.
    pub(crate) fn describe(self) -> String {
        match self {
            Kind::Text { bytes_max } => format!("string, at most {bytes_max} bytes"),
            Kind::Path => "path".to_owned(),
            Kind::AbsolutePath => "absolute path".to_owned(),
            Kind::Bind => "IP address and port".to_owned(),
            Kind::Address => "host and port".to_owned(),
            Kind::Duration { min, max } => {
                format!(
                    "duration, {} to {}",
                    format_duration(min),
                    format_duration(max)
                )
            }
            Kind::Integer {
                min: i64::MIN,
                max: i64::MAX,
            } => "integer".to_owned(),
            Kind::Integer { min, max } => format!("integer, {min} to {max}"),
            Kind::Bool => "true or false".to_owned(),
            Kind::Choice { of } => choices(of),
            Kind::Texts { items_max } => format!("list of strings, at most {items_max}"),
            Kind::Addresses { items_max } => format!("list of host and port, at most {items_max}"),
            Kind::Ranges { items_max } => format!("list of IP ranges, at most {items_max}"),
            Kind::Tables { items_max, .. } => format!("list of tables, at most {items_max}"),
            Kind::Other(words) => words.to_owned(),
        }
    }
}

/// Checks a table in a list. The message follows its number.
fn check_table(item: &Value, of: &[Key]) -> Result<(), String> {
    let table = item
        .as_table()
        .ok_or_else(|| format!("must be a table, not {}", item.type_str()))?;
    for (name, value) in table {
        let Some(key) = of.iter().find(|key| key.path == name) else {
            let near = closest(name, of.iter().map(|key| key.path));
            let hint = near.map(|near| format!("; did you mean `{near}`?"));
            let hint = hint.unwrap_or_default();
            return Err(format!("has the unknown key `{name}`{hint}"));
        };
        key.kind
            .check(value)
            .map_err(|message| format!("`{name}` {message}"))?;
    }
    let is_missing =
        |key: &&Key| key.default == WhenAbsent::Required && !table.contains_key(key.path);
    match of.iter().find(is_missing) {
        Some(key) => Err(format!("needs `{}`", key.path)),
        None => Ok(()),
    }
}

fn items(value: &Value, items_max: usize) -> Result<&[Value], String> {
    let items = value
        .as_array()
        .ok_or_else(|| format!("must be a list, not {}", value.type_str()))?;
    if items.len() > items_max {
        return Err(format!(
            "has {} items; at most {items_max} are allowed",
            items.len()
        ));
    }
    Ok(items)
}

fn each(
    value: &Value,
    items_max: usize,
    check: impl Fn(&str) -> Result<(), String>,
) -> Result<(), String> {
    for (at, item) in items(value, items_max)?.iter().enumerate() {
        let text = item
            .as_str()
            .ok_or_else(|| format!("item {} must be a string, not {}", at + 1, item.type_str()))?;
        check(text).map_err(|message| format!("item {} {message}", at + 1))?;
    }
    Ok(())
}

fn check_text(text: &str, bytes_max: usize) -> Result<(), String> {
    if text.is_empty() {
        return Err("must not be empty".to_owned());
    }
    if text.len() > bytes_max {
        return Err(format!(
            "has {} bytes; at most {bytes_max} are allowed",
            text.len()
        ));
    }
    if text.chars().any(char::is_control) {
        return Err("must not contain control characters".to_owned());
    }
    Ok(())
}

fn choices(of: &[&str]) -> String {
    let quoted: Vec<String> = of.iter().map(|word| format!("\"{word}\"")).collect();
    match quoted.split_last() {
        Some((last, [])) => last.clone(),
        Some((last, others)) => format!("{} or {last}", others.join(", ")),
        None => String::new(),
    }
}

/// The word that the user probably meant, if one is similar enough.
pub fn closest<'a>(written: &str, known: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    known
        .map(|word| (strsim::damerau_levenshtein(written, word), word))
        .filter(|(distance, word)| *distance <= 1 + word.len().min(written.len()) / 4)
        .min()
        .map(|(_, word)| word)
}
