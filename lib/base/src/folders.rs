//! Directories in which only root and the program's user can create or replace anything.

use std::fs::{DirBuilder, Metadata, symlink_metadata};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use rustix::process::geteuid;

use crate::own_files::{EVERYBODY_WRITES, OTHERS_WRITE, can_be_closed, is_shared_by_group};

/// In a sticky directory, users cannot delete or rename files of others.
const STICKY: u32 = 0o1000;
#[rustfmt::skip]
const OF_SYSTEM: [&str; 21] = [
    "/", "/boot", "/dev", "/etc", "/home", "/media", "/mnt", "/opt", "/root", "/run", "/run/lock", "/srv", "/tmp", "/usr", "/var",
    "/var/cache", "/var/lib", "/var/local", "/var/log", "/var/mail", "/var/spool",
];
/// Each directory directly in these belongs to the system or to a user.
const PARENTS_OF_SYSTEM: [&str; 5] = ["/dev", "/home", "/run/user", "/usr", "/usr/local"];

/// Creates a directory for workloads if it is missing, and checks it and its parents.
///
/// # Errors
/// The directory cannot be created, or another user could change or replace its content.
pub fn make_public(dir: &Path) -> io::Result<()> {
    make(dir, 0o755, |_, _| false)
}

/// Creates a directory for this program only. It may be in a Kubernetes volume with `fsGroup`,
/// where the group has all permissions; for the program's own directory, only until the program
/// resets them.
///
/// # Errors
/// As [`make_public`].
pub fn make_private(dir: &Path) -> io::Result<()> {
    make(dir, 0o700, |found, is_above| {
        is_shared_by_group(found) || !is_above && can_be_closed(found) && !belongs_to_host(dir)
    })
}

/// Creates a directory for the admin socket. A group of administrators may have write access, if
/// the creator of the directory gave it. Directly in a sticky directory such as `/tmp`, clients
/// must check who runs the server ([`open_above`]).
///
/// # Errors
/// As [`make_public`].
pub fn make_for_administrators(dir: &Path) -> io::Result<()> {
    make(dir, 0o750, |found, _| {
        found.mode() & EVERYBODY_WRITES == 0 || found.mode() & STICKY != 0
    })
}

/// Checks only the owners of a directory and its parents, not their permissions.
///
/// # Errors
/// The directory cannot be created, or another user owns it or a parent.
pub fn check_owners(dir: &Path) -> io::Result<()> {
    make(dir, 0o755, |_, _| true)
}

/// The first parent directory of `path` in which every user can create files, if there is one.
///
/// # Errors
/// A parent directory cannot be read.
pub fn open_above(path: &Path) -> io::Result<Option<PathBuf>> {
    let whole = path.canonicalize()?;
    for folder in path.ancestors().chain(whole.ancestors()).skip(1) {
        // The end of a relative path.
        if folder.as_os_str().is_empty() {
            continue;
        }
        let found = symlink_metadata(folder)?;
        if found.is_dir() && found.mode() & EVERYBODY_WRITES != 0 {
            return Ok(Some(folder.to_owned()));
        }
    }
    Ok(None)
}

/// The first parent directory of `path` in which every user can replace the files of others.
pub fn replaceable_above(path: &Path) -> Option<PathBuf> {
    let whole = path.canonicalize().ok()?;
    let is_open = |found: Metadata| {
        found.is_dir() && found.mode() & (EVERYBODY_WRITES | STICKY) == EVERYBODY_WRITES
    };
    // A Kubernetes volume may have this mode and be read-only.
    let is_writable =
        |folder: &Path| rustix::fs::access(folder, rustix::fs::Access::WRITE_OK).is_ok();
    path.ancestors()
        .skip(1)
        .chain(whole.ancestors().skip(1))
        .find(|folder| symlink_metadata(folder).is_ok_and(is_open) && is_writable(folder))
        .map(Path::to_owned)
}

/// Whether other programs or users depend on the permissions of a directory: it is sticky like
/// `/tmp`, a directory of the system, or a home directory. No error may advise to change them.
pub fn belongs_to_host(dir: &Path) -> bool {
    let dir = dir.canonicalize().unwrap_or_else(|_| dir.to_owned());
    let is_sticky = symlink_metadata(&dir).is_ok_and(|found| found.mode() & STICKY != 0);
    let is_in = |parent: &str| dir.parent() == Some(Path::new(parent));
    is_sticky
        || OF_SYSTEM.iter().any(|known| dir == Path::new(known))
        || PARENTS_OF_SYSTEM.into_iter().any(is_in)
}

/// Whether `uid` is root or the user of this process.
pub fn is_own(uid: u32) -> bool {
    uid == 0 || uid == geteuid().as_raw()
}

/// `may_be_open` returns whether others may write to a directory. Its second argument is true for
/// parents.
fn make(dir: &Path, mode: u32, may_be_open: impl Fn(&Metadata, bool) -> bool) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(mode).create(dir)?;
    // A symbolic link can lead elsewhere, so the parents of both paths are checked.
    let whole = dir.canonicalize()?;
    for path in dir.ancestors().chain(whole.ancestors()) {
        let found = symlink_metadata(path)?;
        let is_above = path != dir && path != whole;
        check(path, &found, is_above, may_be_open(&found, is_above))?;
    }
    Ok(())
}

fn check(path: &Path, found: &Metadata, is_above: bool, may_be_open: bool) -> io::Result<()> {
    let shown = path.display();
    if !is_own(found.uid()) {
        return Err(refused(format!(
            "{shown} belongs to user {}, who could replace its content; use a directory of root or of this program's user",
            found.uid()
        )));
    }
    let is_sticky = found.mode() & STICKY != 0;
    let is_safe = found.is_symlink() || is_above && is_sticky || may_be_open;
    if found.mode() & OTHERS_WRITE != 0 && !is_safe {
        let advice = if is_sticky {
            let own = path.join("chancery");
            format!("use a directory of its own, such as {}", own.display())
        } else if belongs_to_host(path) {
            format!("use a directory outside {shown}")
        } else {
            format!(
                "use another directory, or run `chmod go-w {shown}` if no other user needs to write there"
            )
        };
        return Err(refused(format!(
            "permissions of {shown} are too open (mode {:04o}), so others could replace its content; {advice}",
            found.mode() & 0o7777
        )));
    }
    Ok(())
}

fn refused(why: String) -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, why)
}

#[cfg(test)]
mod tests {
    use std::fs::{Permissions, create_dir, set_permissions};
    use std::os::unix::fs::{PermissionsExt as _, chown, lchown, symlink};

    use super::*;

    #[test]
    fn make_public_refuses_directories_that_others_can_change() {
        assert!(geteuid().is_root(), "needs root");
        let home = tempfile::tempdir().expect("a directory");
        let above = home.path().join("above");
        let dir = above.join("dir");
        make_public(&dir).expect("is made");
        let refused = |dir: &Path, why: &str| {
            let error = make_public(dir).expect_err(why).to_string();
            assert!(error.contains(why), "{error}");
        };
        for (path, mode, why) in [
            (&dir, 0o1777, "mode 1777"),
            (&dir, 0o775, "mode 0775"),
            (&above, 0o777, "mode 0777"),
        ] {
            set_permissions(path, Permissions::from_mode(mode)).expect("changes");
            refused(&dir, why);
            set_permissions(path, Permissions::from_mode(0o755)).expect("changes");
        }
        // Like /tmp.
        set_permissions(&above, Permissions::from_mode(0o1777)).expect("changes");
        make_public(&dir).expect("is good");

        let link = above.join("link");
        symlink(&dir, &link).expect("links");
        make_public(&link).expect("is good");
        lchown(&link, Some(65534), None).expect("changes");
        refused(&link, "belongs to user 65534");
        let foreign = above.join("foreign");
        create_dir(&foreign).expect("is made");
        chown(&foreign, Some(65534), None).expect("changes");
        refused(&foreign, "belongs to user 65534");
        refused(&foreign.join("below"), "belongs to user 65534");
    }

    #[test]
    fn make_public_in_a_shared_directory_does_not_advise_chmod() {
        let shared = tempfile::tempdir().expect("a directory");
        let advice = |mode| {
            set_permissions(shared.path(), Permissions::from_mode(mode)).expect("changes");
            make_public(shared.path()).expect_err("is open").to_string()
        };
        let sticky = advice(0o1777);
        assert!(
            sticky.ends_with("/chancery") && !sticky.contains("chmod"),
            "{sticky}"
        );
        assert!(advice(0o777).contains("chmod go-w"));
        for dir in ["/", "/var/log", "/root", "/home/someone", "/usr/local/bin"] {
            assert!(belongs_to_host(Path::new(dir)), "{dir}");
        }
        assert!(!belongs_to_host(Path::new("/var/lib/chancery")));
    }

    #[test]
    fn make_for_administrators_leaves_the_group_its_rights() {
        assert!(geteuid().is_root(), "needs root");
        let home = tempfile::tempdir().expect("a directory");
        let dir = home.path().join("private");
        make_for_administrators(&dir).expect("is made");
        for (mode, good) in [
            (0o770, true),
            (0o1777, true),
            (0o777, false),
            (0o702, false),
        ] {
            set_permissions(&dir, Permissions::from_mode(mode)).expect("changes");
            assert_eq!(make_for_administrators(&dir).is_ok(), good, "{mode:o}");
        }
        chown(&dir, Some(65534), None).expect("changes");
        let error = make_for_administrators(&dir).expect_err("is foreign");
        assert!(
            error.to_string().contains("belongs to user 65534"),
            "{error}"
        );
    }

    #[test]
    fn open_above_returns_the_directory_that_everybody_can_write_to() {
        let home = tempfile::tempdir_in("/root").or_else(|_| tempfile::tempdir());
        let home = home.expect("a directory");
        let open = home.path().join("open");
        let file = open.join("private/api.sock");
        std::fs::create_dir_all(open.join("private")).expect("is made");
        std::fs::write(&file, "").expect("writes");
        set_permissions(&open, Permissions::from_mode(0o1777)).expect("changes");
        assert_eq!(open_above(&file).expect("reads"), Some(open.clone()));
        open_above(&open.join("missing")).expect_err("is not there");
    }

    #[test]
    fn make_private_accepts_a_volume_that_kubernetes_opened_to_its_group() {
        assert!(geteuid().is_root(), "needs root");
        let home = tempfile::tempdir().expect("a directory");
        let volume = home.path().join("volume");
        let dir = volume.join("agent/data");
        make_private(&dir).expect("is made");
        let above = volume.join("agent");
        for path in [&volume, &above, &dir] {
            set_permissions(path, Permissions::from_mode(0o2770)).expect("changes");
        }
        make_private(&dir).expect("is good");
        make_private(&volume).expect("is good");
        make_public(&dir).expect_err("is for workloads");
        for (path, mode) in [(&volume, 0o2777), (&above, 0o770), (&dir, 0o777)] {
            let before = symlink_metadata(path).expect("is there").permissions();
            set_permissions(path, Permissions::from_mode(mode)).expect("changes");
            let error = make_private(&dir).expect_err("is open").to_string();
            assert!(error.contains(&format!("mode {mode:04o}")), "{error}");
            set_permissions(path, before).expect("changes");
        }
    }
}
