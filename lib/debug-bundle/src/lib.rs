//! The archive that `debug bundle` writes for a bug report.
//!
//! The process that has a text passes it through [`without_secrets`], once, before it leaves that process.

mod secrets;

use std::io;
use std::path::{Path, PathBuf};

use chancery_base::environment;
use chancery_base::output::{self, Existing};
use chancery_cli::{STDOUT_IS_TERMINAL, is_stdout};
use flate2::Compression;
use flate2::write::GzEncoder;

pub use self::secrets::{json_without_secrets, without_secrets};

/// The files of a bundle.
#[derive(Default)]
pub struct Bundle {
    files: Vec<(String, String)>,
    missing: Vec<String>,
}

impl Bundle {
    /// Adds a file, unless it is empty. The text must be without secrets.
    pub fn add(&mut self, name: &str, text: String) {
        if !text.is_empty() {
            self.files.push((name.to_owned(), text));
        }
    }

    /// Notes why a part is missing.
    pub fn lacks(&mut self, part: &str, reason: &str) {
        self.missing.push(format!(
            "the bundle lacks {part}: {}",
            without_secrets(reason)
        ));
    }

    /// What is missing, one line each. The file `missing.txt` has the same.
    pub fn missing(&self) -> &[String] {
        &self.missing
    }

    /// Writes a compressed tar file that only its owner can read: `path`, or a new one in the current folder.
    /// Returns its path. With `-`, it goes to `stdout`, which is `None` for a terminal.
    ///
    /// # Errors
    /// It cannot be written. The error has the path.
    pub fn write(
        mut self,
        program: &str,
        path: Option<&Path>,
        stdout: Option<impl io::Write>,
    ) -> io::Result<PathBuf> {
        let now = environment::now().unsigned_abs();
        let folder = format!("{program}-debug-{now}");
        let path = path.map_or_else(|| format!("{folder}.tar.gz").into(), Path::to_owned);
        self.add(
            "missing.txt",
            self.missing
                .iter()
                .map(|line| format!("{line}\n"))
                .collect(),
        );
        let write = || {
            let mut tar = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::default()));
            for (name, text) in &self.files {
                let mut header = tar::Header::new_gnu();
                header.set_size(text.len() as u64);
                header.set_mode(0o600);
                header.set_uid(0);
                header.set_gid(0);
                header.set_mtime(now);
                tar.append_data(&mut header, format!("{folder}/{name}"), text.as_bytes())?;
            }
            let bytes = tar.into_inner()?.finish()?;
            if !is_stdout(&path) {
                return output::write(&path, &bytes, 0o600, Existing::Replace);
            }
            let mut stdout = stdout.ok_or_else(|| io::Error::other(STDOUT_IS_TERMINAL))?;
            stdout.write_all(&bytes)?;
            stdout.flush()
        };
        write().map_err(|error| {
            io::Error::new(
                error.kind(),
                format!("cannot write {}: {error}", path.display()),
            )
        })?;
        Ok(path)
    }
}

/// What the commands print at the end.
pub fn summary(path: &Path) -> String {
    let shown = match is_stdout(path) {
        true => "the archive to standard output".into(),
        false => path.to_string_lossy(),
    };
    format!(
        "Wrote {shown}\nIt names your hosts, identities and addresses. Read it before you share it.\n"
    )
}
