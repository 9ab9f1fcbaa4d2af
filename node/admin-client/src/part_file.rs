//! Private files that get their name only when they are complete.

use std::fs::{self, File, OpenOptions};
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use chancery_base::environment::random;

use crate::error::CliError;

/// A temporary file that only its owner can read. It is removed when this is dropped.
#[derive(Debug)]
pub(crate) struct Part {
    pub(crate) path: PathBuf,
    pub(crate) file: File,
    kept: bool,
}

impl Part {
    /// Creates the file `of` with `.part` behind its name.
    pub(crate) fn create(of: &Path) -> Result<Self, CliError> {
        Self::with_suffix(of, ".part")
    }

    /// [`Part::create`] with a random name, for a file that several commands may write at once.
    pub(crate) fn create_unique(of: &Path) -> Result<Self, CliError> {
        Self::with_suffix(of, &format!(".{}.part", hex::encode(random::<8>())))
    }

    /// Writes `bytes`, syncs the file and renames it to `name`.
    pub(crate) fn finish(mut self, bytes: &[u8], name: &Path) -> Result<(), CliError> {
        let written = self.file.write_all(bytes);
        written
            .and_then(|()| self.file.sync_all())
            .map_err(self.write_error())?;
        self.keep(name)
    }

    fn with_suffix(of: &Path, suffix: &str) -> Result<Self, CliError> {
        let mut name = of.file_name().unwrap_or_default().to_owned();
        name.push(suffix);
        let path = of.with_file_name(name);
        // Always a new file. An existing one may belong to another user, or be a link to another
        // place.
        let removed = match fs::remove_file(&path) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        };
        let file = removed.and_then(|()| {
            OpenOptions::new()
                .write(true)
                .create_new(true)
                .mode(0o600)
                .open(&path)
        });
        match file {
            Ok(file) => Ok(Self {
                path,
                file,
                kept: false,
            }),
            Err(source) => Err(CliError::Write { path, source }),
        }
    }

    pub(crate) fn write_error(&self) -> impl Fn(std::io::Error) -> CliError + use<> {
        let path = self.path.clone();
        move |source| CliError::Write {
            path: path.clone(),
            source,
        }
    }

    /// Renames the file to `name` and syncs the folder.
    pub(crate) fn keep(mut self, name: &Path) -> Result<(), CliError> {
        fs::rename(&self.path, name).map_err(self.write_error())?;
        self.kept = true;
        let folder = match name.parent() {
            Some(folder) if !folder.as_os_str().is_empty() => folder,
            _ => Path::new("."),
        };
        File::open(folder)
            .and_then(|folder| folder.sync_all())
            .map_err(self.write_error())
    }
}

impl Drop for Part {
    fn drop(&mut self) {
        if !self.kept {
            // If it cannot be removed, its name still shows that it is incomplete.
            let _ = fs::remove_file(&self.path);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{MetadataExt as _, symlink};

    use super::*;

    #[test]
    fn create_part_that_exists_writes_to_a_new_file() {
        let dir = tempfile::tempdir().unwrap();
        let (name, other) = (dir.path().join("b"), dir.path().join("other"));
        let path = dir.path().join("b.part");
        fs::write(&other, "other").unwrap();
        symlink(&other, &path).unwrap();
        let mut part = Part::create(&name).unwrap();
        part.file.write_all(b"backup").unwrap();
        drop(part);
        assert_eq!(fs::read(&other).unwrap(), b"other");
        fs::hard_link(&other, &path).unwrap();
        let part = Part::create(&name).unwrap();
        assert_eq!(part.file.metadata().unwrap().mode() & 0o777, 0o600);
        part.keep(&name).unwrap();
        assert_eq!(fs::read(&other).unwrap(), b"other");
        assert_eq!(fs::read(&name).unwrap(), b"");
    }
}
