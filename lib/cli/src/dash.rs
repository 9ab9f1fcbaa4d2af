//! `-` or `/dev/stdout` in place of a path that a command writes. `./-` names a file or folder.

use std::path::{Path, PathBuf};

use clap::builder::{PathBufValueParser, TypedValueParser};

/// The error of a command that would write binary data to a terminal.
pub const STDOUT_IS_TERMINAL: &str =
    "standard output is a terminal: redirect it to a file, and do not pass -t to kubectl exec";

/// Whether `path` means standard output. The command then prints all other text to standard error.
pub fn is_stdout(path: impl AsRef<Path>) -> bool {
    let path = path.as_ref();
    path.as_os_str() == "-" || chancery_base::output::is_standard_output(path)
}

/// Parses a path that standard output cannot replace: a folder, or a file that is also read.
pub fn not_stdout() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(|path| match is_stdout(&path) {
        true => Err("this cannot be standard input or output; pass a path, such as ./-"),
        false => Ok(path),
    })
}

/// The warning for the values of `-dataDir` and `-logFile`. An error would stop a service that has
/// been running with `-`.
pub fn dash_warning(values: [Option<&str>; 2]) -> Option<&'static str> {
    let text = "for -dataDir and -logFile, - is the path ./- and not standard output";
    values.contains(&Some("-")).then_some(text)
}
