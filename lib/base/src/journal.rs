//! Priorities for systemd's journal, which reads them from the beginning of each line (`sd-daemon(3)`).

use std::borrow::Cow;
use std::os::fd::AsFd;
use std::sync::LazyLock;

use tracing::Level;

/// Whether standard error leads to the journal.
pub fn is_standard_error() -> bool {
    static IS_JOURNAL: LazyLock<bool> = LazyLock::new(|| {
        std::env::var("JOURNAL_STREAM").is_ok_and(|stream| is_stream(&stream, std::io::stderr()))
    });
    *IS_JOURNAL
}

/// The error with which a program ends, as it is to be written to standard error.
pub fn last_error(text: &str) -> Cow<'_, str> {
    match is_standard_error() {
        true => String::from_utf8_lossy(&with_priority(Level::ERROR, text.as_bytes()))
            .into_owned()
            .into(),
        false => text.into(),
    }
}

/// Puts the priority of `level` before each line.
pub(crate) fn with_priority(level: Level, lines: &[u8]) -> Vec<u8> {
    let priority: &[u8] = match level {
        Level::ERROR => b"<3>",
        Level::WARN => b"<4>",
        Level::INFO => b"<6>",
        _ => b"<7>",
    };
    let mut marked = Vec::with_capacity(priority.len() + lines.len());
    for line in lines.split_inclusive(|byte| *byte == b'\n') {
        marked.extend_from_slice(priority);
        marked.extend_from_slice(line);
    }
    marked
}

/// Removes the priority from a line, if it has one.
pub(crate) fn without_priority(line: &str) -> &str {
    match line.as_bytes() {
        [b'<', b'0'..=b'7', b'>', ..] => &line[3..],
        _ => line,
    }
}

/// A child inherits the variable even if its output is redirected, so it names the device and the inode.
fn is_stream(variable: &str, output: impl AsFd) -> bool {
    rustix::fs::fstat(output)
        .is_ok_and(|found| variable == format!("{}:{}", found.st_dev, found.st_ino))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;

    use super::*;

    #[test]
    fn with_priority_marks_every_line() {
        assert_eq!(with_priority(Level::WARN, b"a\n<0>b\n"), b"<4>a\n<4><0>b\n");
        assert_eq!(with_priority(Level::TRACE, b"a"), b"<7>a");
        assert_eq!(["<3>a", "<a>"].map(without_priority), ["a", "<a>"]);
    }

    #[test]
    fn is_stream_other_file_is_false() {
        let [journal, other] = [(); 2].map(|()| tempfile::tempfile().unwrap());
        let found = journal.metadata().unwrap();
        let variable = format!("{}:{}", found.dev(), found.ino());
        assert!(is_stream(&variable, &journal));
        assert!(!is_stream(&variable, &other));
    }
}
