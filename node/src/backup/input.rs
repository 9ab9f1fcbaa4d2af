//! Reads and checks a backup, from a file or from standard input.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read};
use std::path::Path;

use chancery_backup::archive::MAGIC;
use chancery_raft_store::snapshot::{self, Survey};
use chancery_raft_store::store::StoreError;

use super::BackupError;

pub(super) const BUFFER_BYTES: usize = 1 << 20;

/// How much of a file is checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Depth {
    /// Every checksum. Rows are counted.
    Inspect,
    /// Every row too.
    Verify,
}

/// Where a backup is read from.
pub enum Input<'a> {
    /// A file.
    File(&'a Path),
    /// Standard input.
    Stdin(&'a mut dyn Read),
}

impl<'a> Input<'a> {
    /// The file `path`, or `stdin` if the path is `-`.
    pub fn named(path: &'a Path, stdin: &'a mut dyn Read) -> Self {
        if path == Path::new("-") {
            Self::Stdin(stdin)
        } else {
            Self::File(path)
        }
    }

    /// Checks a backup or a snapshot. Returns what it contains, and its size in bytes.
    ///
    /// # Errors
    /// [`BackupError::Read`] and [`BackupError::Damaged`].
    pub fn survey(self, depth: Depth) -> Result<(Survey, u64), BackupError> {
        let name = self.name();
        match self {
            Self::File(path) => survey(name, open(path)?, depth),
            Self::Stdin(stdin) => survey(name, stdin, depth),
        }
    }

    /// The name for messages.
    pub(super) fn name(&self) -> &'a Path {
        match *self {
            Self::File(path) => path,
            Self::Stdin(_) => Path::new("standard input"),
        }
    }

    pub(super) fn into_reader(self) -> Result<Box<dyn Read + 'a>, BackupError> {
        Ok(match self {
            Self::File(path) => Box::new(open(path)?),
            Self::Stdin(stdin) => Box::new(stdin),
        })
    }
}

/// [`Input::survey`] of an open file.
pub(super) fn survey(
    name: &Path,
    input: impl Read,
    depth: Depth,
) -> Result<(Survey, u64), BackupError> {
    let mut counted = input.take(u64::MAX);
    let mut buffered = BufReader::with_capacity(BUFFER_BYTES, &mut counted);
    if buffered
        .fill_buf()
        .is_ok_and(|start| start.starts_with(MAGIC))
    {
        return Err(BackupError::Encrypted(name.to_owned()));
    }
    let survey = match depth {
        Depth::Inspect => snapshot::inspect(buffered),
        Depth::Verify => snapshot::verify(buffered),
    };
    let survey = survey.map_err(|error| damaged(name, &error))?;
    Ok((survey, u64::MAX - counted.limit()))
}

pub(super) fn unreadable(path: &Path) -> impl Fn(io::Error) -> BackupError {
    move |source| BackupError::Read {
        path: path.to_owned(),
        source,
    }
}

pub(super) fn open(path: &Path) -> Result<File, BackupError> {
    let file = File::open(path).map_err(unreadable(path))?;
    if file.metadata().map_err(unreadable(path))?.is_dir() {
        return Err(unreadable(path)(io::ErrorKind::IsADirectory.into()));
    }
    Ok(file)
}

fn damaged(path: &Path, error: &StoreError) -> BackupError {
    let text = error.to_string();
    let why = text.strip_prefix("corrupt store: ").unwrap_or(&text);
    let why = why.strip_prefix("snapshot: ").unwrap_or(why);
    BackupError::Damaged {
        path: path.to_owned(),
        why: why.to_owned(),
    }
}
