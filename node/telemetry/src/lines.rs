//! Writes the lines of the log to standard error or to a file. Each line is written at once, or
//! several lines in one write ([`together`]), or with those of other calls ([`deferred`]).

use std::cell::RefCell;
use std::io::{self, Write};

use chancery_base::log_file::LogFile;
use tracing::{Level, Metadata};
use tracing_subscriber::fmt::MakeWriter;

/// Most bytes in one write of [`together`].
const BUFFER_BYTES_MAX: usize = 64 << 10;

/// Where the log is written.
#[derive(Clone, Debug)]
pub(super) struct Sink(pub(super) LogFile);

impl<'a> MakeWriter<'a> for Sink {
    type Writer = LineWriter<'a>;

    fn make_writer(&'a self) -> LineWriter<'a> {
        LineWriter(self, Level::INFO)
    }

    fn make_writer_for(&'a self, message: &Metadata<'_>) -> LineWriter<'a> {
        LineWriter(self, *message.level())
    }
}

/// Writes one line. `tracing-subscriber` passes it as one buffer.
pub(super) struct LineWriter<'a>(&'a Sink, Level);

impl Write for LineWriter<'_> {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let marked = self.0.0.marked(self.1, line);
        BUFFER.with_borrow_mut(|buffer| match buffer {
            None => self.0.0.write_lines(&marked),
            Some(buffer) => buffer.push(self.0, &marked),
        });
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

thread_local! {
    /// Set during [`together`].
    static BUFFER: RefCell<Option<Buffer>> = const { RefCell::new(None) };
}

/// The lines of a call of [`together`]. They are written when it is dropped.
struct Buffer {
    lines: Vec<u8>,
    sink: Option<Sink>,
    is_deferred: bool,
}

impl Buffer {
    fn push(&mut self, sink: &Sink, line: &[u8]) {
        self.sink.get_or_insert_with(|| sink.clone());
        self.lines.extend_from_slice(line);
        if self.lines.len() >= BUFFER_BYTES_MAX {
            self.write();
        }
    }

    fn write(&mut self) {
        if let Some(sink) = &self.sink
            && !self.lines.is_empty()
        {
            match self.is_deferred {
                true => sink.0.defer_lines(&self.lines),
                false => sink.0.write_lines(&self.lines),
            }
            self.lines.clear();
        }
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        self.write();
    }
}

/// Writes all lines that `work` logs on this thread in one system call. They are written when this
/// returns, or when the outer call returns if calls are nested.
pub fn together<T>(work: impl FnOnce() -> T) -> T {
    buffered(false, work)
}

/// The same, but it does not wait for the write, which follows within 100 ms. See [`LogFile::defer_lines`].
pub fn deferred<T>(work: impl FnOnce() -> T) -> T {
    buffered(true, work)
}

fn buffered<T>(is_deferred: bool, work: impl FnOnce() -> T) -> T {
    /// Writes the lines also if `work` panics.
    struct WriteOnDrop;
    impl Drop for WriteOnDrop {
        fn drop(&mut self) {
            drop(BUFFER.take());
        }
    }
    if BUFFER.with_borrow(Option::is_some) {
        return work();
    }
    BUFFER.set(Some(Buffer {
        lines: Vec::new(),
        sink: None,
        is_deferred,
    }));
    let _write = WriteOnDrop;
    work()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn together_writes_all_lines_when_it_returns() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        let sink = Sink(LogFile::open(&path).unwrap());
        let log = |line: &str| sink.make_writer().write_all(line.as_bytes()).unwrap();
        let read = || std::fs::read_to_string(&path).unwrap();
        log("a\n");
        together(|| {
            log("b\n");
            log("c\n");
            assert_eq!(read(), "a\n");
        });
        assert_eq!(read(), "a\nb\nc\n");
        together(|| {
            together(|| log("c1\n"));
            assert_eq!(read(), "a\nb\nc\n");
        });
        assert_eq!(read(), "a\nb\nc\nc1\n");
        let panicked = std::panic::catch_unwind(|| {
            together(|| {
                log("d\n");
                panic!("expected by this test");
            })
        });
        assert!(panicked.is_err());
        log("e\n");
        assert_eq!(read(), "a\nb\nc\nc1\nd\ne\n");
        // A full buffer is written early.
        let long = "f".repeat(BUFFER_BYTES_MAX);
        together(|| {
            log(&long);
            assert!(read().ends_with(&long));
        });
    }
}
