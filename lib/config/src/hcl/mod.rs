//! A parser for version 1 of HashiCorp's configuration language (HCL), and for JSON.
//!
//! SPIRE's files are HCL 1. Parsers for HCL 2 reject files that SPIRE accepts (keys in quotes,
//! several items on a line, commas between items), and interpolate strings that SPIRE does not.
//!
//! Files without interpolation give the same values as with `hashicorp/hcl` 1.0. A file that begins
//! with a brace is JSON. Input is limited to a depth of [`DEPTH_MAX`] and a size of [`BYTES_MAX`].
//!
//! A label becomes an object: `a "b" { … }` is `a { b { … } }`.

mod lexer;
mod parser;
mod write;

use std::fmt;

pub use write::write;

/// Largest text, in bytes.
pub const BYTES_MAX: usize = 1 << 20;
/// Deepest nesting of objects and lists; a label counts as an object.
pub const DEPTH_MAX: usize = 64;

/// A position in the file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    /// From 1.
    pub line: u32,
    /// In characters, from 1.
    pub column: u32,
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}, column {}", self.line, self.column)
    }
}

/// A syntax error.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{at}: {message}")]
pub struct HclError {
    /// Where it is.
    pub at: Position,
    /// What is wrong.
    pub message: String,
}

/// A key and its value. Keys may repeat.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Item {
    /// Without quotes.
    pub key: String,
    /// Position of the key.
    pub at: Position,
    /// Its value.
    pub value: Value,
}

/// A value and its position.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Value {
    /// Where it begins.
    pub at: Position,
    /// What it is.
    pub kind: Kind,
}

/// What a value is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Kind {
    /// A string or a here-document.
    Text(String),
    /// As written; an integer or a floating-point number.
    Number(String),
    /// `true` or `false`.
    Bool(bool),
    /// Only in JSON.
    Null,
    /// In order.
    List(Vec<Value>),
    /// In order.
    Object(Vec<Item>),
}

/// Parses a file: JSON if its first character is a brace, otherwise HCL.
///
/// # Errors
/// The first syntax error, or a file that is too large or too deep.
pub fn parse(text: &str) -> Result<Vec<Item>, HclError> {
    parser::parse(text)
}

#[cfg(test)]
mod tests;
