//! Configuration files in TOML. A key is declared once, where the program reads it, with its type
//! and limits, its default and its description:
//!
//! ```text
//! let port: u16 = file.or("api.port", integer(1, 65_535), "8081", "Port of the API.");
//! ```
//!
//! | module | what it does |
//! | --- | --- |
//! | `file` | reads keys, and reports all problems at once |
//! | [`hcl`] | parses the files of SPIRE and spiffe-helper, for migration |
//! | `kind` | types of values and their limits |
//! | `manual` | the table of keys in the documentation |
//! | [`spire`] | what the conversions of SPIRE's `server.conf` and `agent.conf` share |

mod digest;
mod file;
pub mod hcl;
mod host_port;
mod kind;
mod manual;
pub mod spire;

use std::fmt;
use std::path::Path;

pub use digest::check_digest;
pub use file::{ConfigFile, set as set_key};
pub use host_port::{HostPort, port_conflict, receives};
pub use kind::{
    DAY, HOUR, Kind, MINUTE, SECOND, Type, absolute_path, address, addresses, bind, boolean,
    closest, duration, integer, one_of, other, path, ranges, tables, text, texts,
};
pub use manual::manual;

/// Largest configuration file.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// What applies if the key is not in the file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WhenAbsent {
    /// The key is required.
    Required,
    /// This TOML literal.
    Literal(&'static str),
    /// No value, or one that depends on other keys; described in words.
    Absent(&'static str),
}

/// One key of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Key {
    /// Dotted path.
    pub path: &'static str,
    /// Type and limits.
    pub kind: Kind,
    /// What applies if the key is missing.
    pub default: WhenAbsent,
    /// What it does, for the documentation.
    pub meaning: &'static str,
}

/// Declares a key of a table that serde reads.
pub const fn key(
    path: &'static str,
    kind: Kind,
    default: WhenAbsent,
    meaning: &'static str,
) -> Key {
    Key {
        path,
        kind,
        default,
        meaning,
    }
}

/// One problem of a file.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Problem {
    /// Dotted path of the key; empty for a problem of the whole file.
    pub path: String,
    /// What is wrong, and how to correct it if known.
    pub message: String,
}

impl Problem {
    /// A problem of the key `path`.
    pub fn new(path: impl Into<String>, message: impl Into<String>) -> Self {
        Self {
            path: path.into(),
            message: message.into(),
        }
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.path.is_empty() {
            f.write_str(&self.message)
        } else {
            write!(f, "{}: {}", self.path, self.message)
        }
    }
}

/// Reads the text of a file in UTF-8, or in UTF-16 with a byte-order mark.
///
/// # Errors
/// It cannot be read, is larger than 1 MiB, or is not text. The message follows the file's name.
pub fn read_text(path: &Path) -> Result<String, String> {
    use std::io::Read as _;
    let file = std::fs::File::open(path).map_err(|e| format!("cannot be opened: {e}"))?;
    let mut bytes = Vec::new();
    file.take(FILE_BYTES_MAX + 1)
        .read_to_end(&mut bytes)
        .map_err(|e| format!("cannot be read: {e}"))?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(format!(
            "is larger than {FILE_BYTES_MAX} bytes, so it is not a configuration file; check -config"
        ));
    }
    let text = chancery_identity::text::to_utf_8(&bytes).into_owned();
    String::from_utf8(text).map_err(|_| "is not UTF-8 text; save it as UTF-8".to_owned())
}

/// Parses the text of a file.
///
/// # Errors
/// The first syntax error with the line that it is in, as an indented item of a list of problems.
pub fn parse_toml(text: &str) -> Result<toml::Table, String> {
    text.parse().map_err(|error: toml::de::Error| {
        // The parser's marker counts a tab as one column.
        let message = error.to_string().replace('\t', " ");
        let lines = message.trim_end().lines().map(chancery_base::printable);
        Vec::from_iter(lines).join("\n    ")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parse_toml_with_a_syntax_error_shows_the_line_without_escapes() {
        let error = parse_toml("a = 1\r\n\tb = c\r\n").unwrap_err();
        assert!(error.contains("\n    2 |  b = c\n"), "{error}");
        assert!(!error.contains('\\'), "{error}");
    }

    #[test]
    fn read_text_accepts_the_encodings_of_windows() {
        let path = tempfile::NamedTempFile::new().unwrap().into_temp_path();
        let read = |bytes: &[u8]| {
            std::fs::write(&path, bytes).unwrap();
            read_text(&path)
        };
        let text = "a = \"\u{e4}\"\r\nb = 2\r\n";
        let marked = format!("\u{feff}{text}");
        let units = || marked.encode_utf16();
        let little: Vec<u8> = units().flat_map(u16::to_le_bytes).collect();
        let big: Vec<u8> = units().flat_map(u16::to_be_bytes).collect();
        for bytes in [text.as_bytes(), marked.as_bytes(), &little, &big] {
            let read = read(bytes).unwrap();
            assert_eq!(read, text);
            let mut file = ConfigFile::new(read.parse().unwrap());
            assert_eq!(file.required("b", integer(0, 9), ""), Some(2));
        }
        assert!(read(b"a = \"\xe4\"").unwrap_err().contains("UTF-8"));
        let large = vec![b'#'; FILE_BYTES_MAX as usize + 1];
        assert!(read(&large).unwrap_err().contains("larger than"));
    }
}
