//! Permissions and owner of a program's private files.
//!
//! Programs create such files with mode 0600 and directories with 0700. Kubernetes can change that:
//! with `fsGroup` it gives the group all permissions at each mount of a volume, so directories have
//! mode 2770 and files 0660. [`close`] resets them.
//!
//! Files that root creates in the directory of a service are useless to the service. [`hand_over`]
//! gives them to the owner of the directory, and [`unusable`] finds those that are left.

use std::ffi::CStr;
use std::fmt;
use std::fs::Metadata;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{
    Access, AtFlags, Dir, FileType, Gid, Mode, OFlags, Stat, Uid, access, chownat, fchmod, fstat,
    open, openat, statat,
};
use rustix::io::Errno;
use rustix::process::geteuid;

/// Deepest level of directories that are reset. Saved state has three.
const DEPTH_MAX: usize = 4;
/// Deepest level of directories that are handed over. Audit logs have more levels than the state.
const HAND_OVER_DEPTH_MAX: usize = 16;
/// All permissions of group and others.
pub const OTHERS: u32 = 0o077;
/// Write permissions of group and others.
pub const OTHERS_WRITE: u32 = 0o022;
pub(crate) const EVERYBODY_WRITES: u32 = 0o002;
const GROUP_WRITES: u32 = 0o020;
const SET_GROUP_ID: u32 = 0o2000;
const ROOT: u32 = 0;

/// Files and directories whose permissions were reset.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Closed {
    /// Number of files reset to mode 0600.
    pub files: usize,
    /// Number of directories reset to mode 0700.
    pub folders: usize,
    /// Directories that contained them.
    pub places: Vec<PathBuf>,
}

impl Closed {
    /// Whether nothing was reset.
    pub fn is_empty(&self) -> bool {
        self.places.is_empty()
    }

    /// Adds both results.
    #[must_use]
    pub fn and(mut self, other: Self) -> Self {
        self.files += other.files;
        self.folders += other.folders;
        self.places.extend(other.places);
        self
    }
}

impl fmt::Display for Closed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let places = self.places.iter().map(|place| place.display().to_string());
        write!(
            f,
            "permissions were too open: reset {} files to 0600 and {} folders to 0700 in {}; Kubernetes opens them at each mount \
             with fsGroup",
            self.files,
            self.folders,
            places.collect::<Vec<_>>().join(", ")
        )
    }
}

/// Whether a directory is the root of a Kubernetes volume with `fsGroup`: it belongs to root and
/// has the set-group-ID bit. Root decides who is in that group.
pub fn is_volume(folder: &Metadata) -> bool {
    folder.uid() == ROOT && is_shared_by_group(folder)
}

/// Whether only the group may write to a directory, as in a Kubernetes volume.
pub fn is_shared_by_group(folder: &Metadata) -> bool {
    let bits = SET_GROUP_ID | GROUP_WRITES;
    folder.mode() & (bits | EVERYBODY_WRITES) == bits
}

/// Whether [`close`] can safely reset a directory: it belongs to this user, and not everybody could
/// write to it.
pub fn can_be_closed(folder: &Metadata) -> bool {
    folder.uid() == geteuid().as_raw() && folder.mode() & EVERYBODY_WRITES == 0
}

/// Resets permissions of a program's files in a directory: files get mode 0600, subdirectories and
/// their content 0700. `is_ours` returns which names belong to the program. The directory itself
/// gets mode 0700 if others have any of the permissions in `not`.
///
/// Only files of this user are changed, and symbolic links are not followed. The directory itself
/// may be a link, as with systemd's `DynamicUser=`. Content of a directory that others cannot enter
/// is skipped. Sockets keep their modes.
///
/// Call this before the files are in use: it opens and closes them, which releases `fcntl` locks of
/// this process.
///
/// # Errors
/// Permissions cannot be changed. A missing directory is not an error.
pub fn close(folder: &Path, not: u32, is_ours: impl Fn(&str) -> bool) -> io::Result<Closed> {
    let mut closed = Closed::default();
    match close_in(folder, not, &is_ours, &mut closed) {
        Ok(()) | Err(Errno::NOENT) => {}
        Err(error) => {
            let error = io::Error::from(error);
            let why = format!(
                "cannot reset permissions of the files in {}: {error}; run as their owner",
                folder.display()
            );
            return Err(io::Error::new(error.kind(), why));
        }
    }
    if closed.files + closed.folders > 0 {
        closed.places.push(folder.to_owned());
    }
    Ok(closed)
}

fn close_in(
    folder: &Path,
    not: u32,
    is_ours: &dyn Fn(&str) -> bool,
    closed: &mut Closed,
) -> Result<(), Errno> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let folder = open(folder, flags, Mode::empty())?;
    close_entries(folder.as_fd(), DEPTH_MAX, is_ours, closed)?;
    if has_others(&fstat(&folder)?, not) {
        fchmod(&folder, Mode::RWXU)?;
        // Some file systems ignore the change without an error.
        if has_others(&fstat(&folder)?, not) {
            return Err(Errno::OPNOTSUPP);
        }
        closed.folders += 1;
    }
    Ok(())
}

fn close_entries(
    folder: BorrowedFd<'_>,
    depth: usize,
    is_ours: &dyn Fn(&str) -> bool,
    closed: &mut Closed,
) -> Result<(), Errno> {
    for entry in Dir::read_from(folder)? {
        let entry = entry?;
        let name = entry.file_name();
        let is_entry = name != c"." && name != c"..";
        if is_entry && name.to_str().is_ok_and(is_ours) {
            close_entry(folder, name, depth, closed)?;
        }
    }
    Ok(())
}

fn close_entry(
    folder: BorrowedFd<'_>,
    name: &CStr,
    depth: usize,
    closed: &mut Closed,
) -> Result<(), Errno> {
    let found = match statat(folder, name, AtFlags::SYMLINK_NOFOLLOW) {
        // It was removed in the meantime.
        Err(Errno::NOENT) => return Ok(()),
        found => found?,
    };
    let is_folder = match FileType::from_raw_mode(found.st_mode) {
        FileType::Directory => true,
        FileType::RegularFile => false,
        _ => return Ok(()),
    };
    if !has_others(&found, OTHERS) {
        return Ok(());
    }
    // Non-blocking, in case it is now a pipe.
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let entry = openat(folder, name, flags, Mode::empty())?;
    if !is_folder {
        fchmod(&entry, Mode::RUSR | Mode::WUSR)?;
        closed.files += 1;
        return Ok(());
    }
    // Last, so that an interrupted reset is repeated.
    if depth > 0 {
        close_entries(entry.as_fd(), depth - 1, &|_| true, closed)?;
    }
    fchmod(&entry, Mode::RWXU)?;
    closed.folders += 1;
    Ok(())
}

/// Whether a file of this user gives others one of the permissions.
fn has_others(found: &Stat, rights: u32) -> bool {
    found.st_uid == geteuid().as_raw() && found.st_mode & rights != 0
}

/// Gives the program's files in a directory to the owner and group of the directory, if root owns
/// them. Does nothing unless root calls it and the directory belongs to another user.
///
/// Symbolic links are not followed, and files with several names are skipped: the owner of the
/// directory could have linked a file of root there.
///
/// # Errors
/// The owner cannot be changed. A missing directory is not an error.
pub fn hand_over(folder: &Path, is_ours: impl Fn(&str) -> bool) -> io::Result<()> {
    if !geteuid().is_root() {
        return Ok(());
    }
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let folder = match open(folder, flags, Mode::empty()) {
        Err(Errno::NOENT) => return Ok(()),
        opened => opened?,
    };
    let found = fstat(&folder)?;
    if found.st_uid == ROOT {
        return Ok(());
    }
    let owner = (Uid::from_raw(found.st_uid), Gid::from_raw(found.st_gid));
    Ok(hand_over_entries(
        folder.as_fd(),
        owner,
        HAND_OVER_DEPTH_MAX,
        &is_ours,
    )?)
}

fn hand_over_entries(
    folder: BorrowedFd<'_>,
    owner: (Uid, Gid),
    depth: usize,
    is_ours: &dyn Fn(&str) -> bool,
) -> Result<(), Errno> {
    for entry in Dir::read_from(folder)? {
        let entry = entry?;
        let name = entry.file_name();
        let is_entry = name != c"." && name != c"..";
        if !is_entry || !name.to_str().is_ok_and(is_ours) {
            continue;
        }
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let entry = match openat(folder, name, flags, Mode::empty()) {
            // It was removed in the meantime.
            Err(Errno::NOENT) => continue,
            opened => opened?,
        };
        let found = fstat(&entry)?;
        let is_file = match FileType::from_raw_mode(found.st_mode) {
            FileType::Directory => false,
            FileType::RegularFile => true,
            _ => continue,
        };
        if !is_file && depth > 0 {
            let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
            let inside = openat(&entry, c".", flags, Mode::empty())?;
            hand_over_entries(inside.as_fd(), owner, depth - 1, &|_| true)?;
        }
        // Last, so that the owner cannot change the directory while its content is handed over.
        if found.st_uid == ROOT && (!is_file || found.st_nlink == 1) {
            let (user, group) = (Some(owner.0), Some(owner.1));
            chownat(&entry, c"", user, group, AtFlags::EMPTY_PATH)?;
        }
    }
    Ok(())
}

/// The first of the program's files in a directory that belongs to another user and that this
/// process cannot read and write, with its owner. Returns `None` also if the directory cannot be
/// listed.
pub fn unusable(folder: &Path, is_ours: impl Fn(&str) -> bool) -> Option<(PathBuf, u32)> {
    unusable_entry(folder, DEPTH_MAX, &is_ours)
}

fn unusable_entry(
    folder: &Path,
    depth: usize,
    is_ours: &dyn Fn(&str) -> bool,
) -> Option<(PathBuf, u32)> {
    for entry in std::fs::read_dir(folder).ok()?.flatten() {
        let name = entry.file_name();
        if !name.to_str().is_some_and(is_ours) {
            continue;
        }
        // Does not follow links.
        let Ok(found) = entry.metadata() else {
            continue;
        };
        let needed = match found.file_type() {
            kind if kind.is_dir() => Access::READ_OK | Access::WRITE_OK | Access::EXEC_OK,
            kind if kind.is_file() => Access::READ_OK | Access::WRITE_OK,
            _ => continue,
        };
        let path = entry.path();
        if found.uid() != geteuid().as_raw() && access(&path, needed).is_err() {
            return Some((path, found.uid()));
        }
        if found.is_dir() && depth > 0 {
            let inside = unusable_entry(&path, depth - 1, &|_| true);
            if inside.is_some() {
                return inside;
            }
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::{PermissionsExt as _, chown, symlink};
    use std::os::unix::net::UnixListener;

    use super::*;

    fn set_mode(path: &Path, mode: u32) {
        fs::set_permissions(path, Permissions::from_mode(mode)).expect("sets the mode");
    }

    fn mode(path: &Path) -> u32 {
        fs::symlink_metadata(path).expect("is there").mode() & 0o7777
    }

    #[test]
    fn close_changes_own_files_and_nothing_else() {
        assert!(geteuid().is_root(), "needs root");
        let home = tempfile::tempdir().expect("a directory");
        let outside = home.path().join("outside");
        fs::write(&outside, "").expect("writes");
        let dir = home.path().join("data");
        let at = |name: &str| dir.join(name);
        for name in ["store/deeper", "closed"] {
            fs::create_dir_all(at(name)).expect("makes");
        }
        for name in [
            "identity",
            "store/1",
            "store/deeper/2",
            "closed/3",
            "foreign",
            "notes",
        ] {
            fs::write(at(name), "").expect("writes");
            set_mode(&at(name), 0o660);
        }
        for name in ["", "store", "store/deeper"] {
            set_mode(&at(name), 0o2770);
        }
        set_mode(&at("closed"), 0o2700);
        set_mode(&outside, 0o644);
        chown(at("foreign"), Some(1), None).expect("changes the owner");
        symlink(&outside, at("link")).expect("links");
        let _socket = UnixListener::bind(at("socket")).expect("binds");
        set_mode(&at("socket"), 0o770);

        let closed = close(&dir, OTHERS_WRITE, |name| name != "notes").expect("closes");
        let wanted = Closed {
            files: 3,
            folders: 3,
            places: vec![dir.clone()],
        };
        assert_eq!(closed, wanted);
        for (name, wanted) in [
            ("", 0o700),
            ("identity", 0o600),
            ("store", 0o700),
            ("store/1", 0o600),
            ("store/deeper", 0o700),
            ("store/deeper/2", 0o600),
            ("closed", 0o2700),
            ("closed/3", 0o660),
            ("foreign", 0o660),
            ("notes", 0o660),
            ("socket", 0o770),
        ] {
            assert_eq!(mode(&at(name)), wanted, "{name}");
        }
        assert_eq!(mode(&outside), 0o644);

        let again = close(&dir, OTHERS_WRITE, |name| name != "notes").expect("closes");
        assert!(again.is_empty(), "{again:?}");
        set_mode(&dir, 0o755);
        let readable = close(&dir, OTHERS_WRITE, |_| false).expect("closes");
        assert!(readable.is_empty(), "{readable:?}");
        let private = close(&dir, OTHERS, |_| false).expect("closes");
        assert_eq!((private.files, private.folders), (0, 1));
        let missing = close(&at("missing"), OTHERS, |_| true).expect("is no error");
        assert!(missing.is_empty());
    }

    fn owner(path: &Path) -> (u32, u32) {
        let found = fs::symlink_metadata(path).expect("is there");
        (found.uid(), found.gid())
    }

    #[test]
    fn hand_over_gives_files_of_root_to_the_owner_of_the_directory() {
        assert!(geteuid().is_root(), "needs root");
        let home = tempfile::tempdir().expect("a directory");
        let outside = home.path().join("outside");
        fs::write(&outside, "").expect("writes");
        let dir = home.path().join("data");
        let at = |name: &str| dir.join(name);
        fs::create_dir_all(at("store/deeper")).expect("makes");
        for name in ["identity", "store/deeper/1", "notes", "foreign"] {
            fs::write(at(name), "").expect("writes");
        }
        chown(at("foreign"), Some(3), Some(3)).expect("changes the owner");
        symlink(&outside, at("link")).expect("links");
        fs::hard_link(&outside, at("hard")).expect("links");
        let is_ours = |name: &str| name != "notes";

        // In a directory of root, nothing changes.
        hand_over(&dir, is_ours).expect("hands over");
        assert_eq!(owner(&at("identity")), (0, 0));

        chown(&dir, Some(1), Some(2)).expect("changes the owner");
        hand_over(&dir, is_ours).expect("hands over");
        for name in ["", "identity", "store", "store/deeper", "store/deeper/1"] {
            assert_eq!(owner(&at(name)), (1, 2), "{name}");
        }
        assert_eq!(owner(&at("foreign")), (3, 3));
        for path in [&at("notes"), &at("link"), &at("hard"), &outside] {
            assert_eq!(owner(path), (0, 0), "{}", path.display());
        }
        hand_over(&at("missing"), is_ours).expect("is no error");
    }

    #[test]
    fn is_volume_requires_root_and_a_group_with_write_access() {
        assert!(geteuid().is_root(), "needs root");
        let dir = tempfile::tempdir().expect("a directory");
        for (owner, mode, wanted) in [
            (0, 0o2770, true),
            (0, 0o2775, true),
            (0, 0o2777, false),
            (0, 0o770, false),
            (1, 0o2770, false),
        ] {
            chown(dir.path(), Some(owner), None).expect("changes the owner");
            set_mode(dir.path(), mode);
            let found = fs::metadata(dir.path()).expect("is there");
            assert_eq!(is_volume(&found), wanted, "{owner} {mode:o}");
        }
    }
}
