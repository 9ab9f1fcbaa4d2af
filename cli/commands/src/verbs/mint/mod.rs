//! `x509 mint`, `jwt mint` and `wit mint`: SVIDs for workloads that cannot attest.
//!
//! This module has what they share: lifetimes, and files with restricted permissions.

mod inspect;
mod jwt;
mod wit;
mod x509;

use std::path::{Component, Path, PathBuf};
use std::time::Duration;

use chancery_admin_client::error::CliError;
use chancery_base::output::{self, Existing};
pub(crate) use jwt::{Verb as JwtVerb, read_as_token};
pub(crate) use wit::Verb as WitVerb;
pub(crate) use x509::Verb as X509Verb;

/// A lifetime in seconds, rounded up.
fn ttl_seconds(ttl: Duration) -> Result<i32, CliError> {
    let seconds = ttl.as_secs() + u64::from(ttl.subsec_nanos() > 0);
    i32::try_from(seconds).map_err(|_| CliError::Range {
        what: "TTL",
        value: i64::try_from(seconds).unwrap_or(i64::MAX),
    })
}

/// Whether an SVID expires earlier than requested. The clock may be anywhere within its second.
fn is_capped(expires_at: i64, ttl: Duration, now_unix_s: i64) -> bool {
    let ttl_s = i64::try_from(ttl.as_secs()).unwrap_or(i64::MAX);
    expires_at.saturating_sub(now_unix_s) < ttl_s
}

/// Who may read a file.
#[derive(Debug, Clone, Copy)]
pub(super) enum Readers {
    /// Only its owner, for secrets.
    Owner,
    /// Everyone, within the process's umask.
    Everyone,
}

impl Readers {
    /// The permissions of a new file.
    pub(super) fn mode(self) -> u32 {
        match self {
            Readers::Owner => 0o600,
            Readers::Everyone => 0o644,
        }
    }
}

/// Replaces a file, or writes to a stream.
pub(super) fn write(path: &Path, bytes: &[u8], readers: Readers) -> Result<(), CliError> {
    let written = output::write(path, bytes, readers.mode(), Existing::Replace);
    written.map_err(|source| CliError::Write {
        path: path.to_owned(),
        source,
    })
}

/// `path` as Go's `filepath.Join` prints it, without redundant parts.
fn cleaned(path: &Path) -> PathBuf {
    let mut cleaned = PathBuf::new();
    for component in path.components() {
        match component {
            Component::CurDir => {}
            Component::ParentDir => match cleaned.components().next_back() {
                Some(Component::Normal(_)) => {
                    cleaned.pop();
                }
                Some(Component::RootDir) => {}
                _ => cleaned.push(".."),
            },
            component => cleaned.push(component),
        }
    }
    if cleaned.as_os_str().is_empty() {
        cleaned.push(".");
    }
    cleaned
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn ttl_seconds_rounds_up() {
        for (ttl, seconds) in [
            (Duration::ZERO, 0),
            (Duration::from_nanos(1), 1),
            (Duration::from_secs(1), 1),
            (Duration::from_millis(1_500), 2),
        ] {
            assert_eq!(ttl_seconds(ttl).unwrap(), seconds);
        }
        let error = ttl_seconds(Duration::from_secs(1 << 31)).unwrap_err();
        assert_eq!(
            error.with_causes(),
            "invalid value for TTL: overflow converting int(2147483648) to int32"
        );
    }

    #[test]
    fn is_capped_only_if_it_expires_earlier() {
        let minute = Duration::from_secs(60);
        assert!(is_capped(1_059, minute, 1_000));
        assert!(!is_capped(1_060, minute, 1_000));
        assert!(!is_capped(1_000, Duration::ZERO, 1_000));
        assert!(is_capped(999, Duration::ZERO, 1_000));
    }

    #[test]
    fn cleaned_paths_equal_go_s() {
        for (path, clean) in [
            ("./svid.pem", "svid.pem"),
            ("/tmp//x/./svid.pem", "/tmp/x/svid.pem"),
            ("a/../svid.pem", "svid.pem"),
            ("../svid.pem", "../svid.pem"),
            ("../../svid.pem", "../../svid.pem"),
            ("/../svid.pem", "/svid.pem"),
            ("", "."),
        ] {
            assert_eq!(cleaned(Path::new(path)), Path::new(clean), "{path}");
        }
    }

    #[test]
    fn write_secret_only_owner_can_read() {
        let folder = tempfile::tempdir().unwrap();
        let mode = |path: &Path| std::fs::metadata(path).unwrap().permissions().mode() & 0o777;
        let path = folder.path().join("key.pem");
        std::fs::write(&path, "old and longer").unwrap();
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o644)).unwrap();
        let mut opened = std::fs::File::open(&path).unwrap();
        write(&path, b"secret", Readers::Owner).unwrap();
        assert_eq!(mode(&path), 0o600);
        assert_eq!(std::fs::read(&path).unwrap(), b"secret");
        // A process that had the old file open still reads the old content.
        let mut before = String::new();
        std::io::Read::read_to_string(&mut opened, &mut before).unwrap();
        assert_eq!(before, "old and longer");
        let aside = folder.path().join("elsewhere.pem");
        std::os::unix::fs::symlink(&aside, folder.path().join("link.pem")).unwrap();
        write(&folder.path().join("link.pem"), b"secret", Readers::Owner).unwrap();
        assert!(!aside.exists(), "a link is replaced, not followed");
        write(Path::new("/dev/null"), b"secret", Readers::Owner).unwrap();
        let names = std::fs::read_dir(folder.path()).unwrap().count();
        assert_eq!(names, 2, "no temporary file is left");

        let path = folder.path().join("svid.pem");
        write(&path, b"public", Readers::Everyone).unwrap();
        assert_eq!(mode(&path) & 0o711, 0o600, "readable, not executable");

        let error = write(Path::new("/nonexistent/key.pem"), b"", Readers::Owner).unwrap_err();
        assert!(
            error
                .with_causes()
                .starts_with("cannot write /nonexistent/key.pem: ")
        );
    }
}
