//! Writes certificates, keys and tokens to files.

use std::fs::Permissions;
use std::io::{self, Write as _};
use std::os::unix::fs::{PermissionsExt as _, fchown};
use std::path::Path;
use std::str::FromStr;

use anyhow::Context as _;
use chancery_base::{NewFile, OpenFolder};
use chancery_identity::bundle::{pem, pem_certificate};
use nix::unistd::{Group, User};
use zeroize::Zeroizing;

/// Concatenated PEM certificates.
pub(crate) fn certificates_pem(ders: &[Vec<u8>]) -> Zeroizing<String> {
    Zeroizing::new(ders.iter().map(|der| pem_certificate(der)).collect())
}

/// A PKCS#8 key as PEM.
pub(crate) fn key_pem(der: &[u8]) -> Zeroizing<String> {
    Zeroizing::new(pem("PRIVATE KEY", der))
}

/// A file to write. It is not synced to disk: after a crash the SVID is fetched again.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct File {
    pub(crate) name: String,
    pub(crate) mode: u32,
    pub(crate) owner: Owner,
    pub(crate) content: Zeroizing<Vec<u8>>,
}

impl File {
    /// Writes it beside `path` under a temporary name. The file is never open to other users than its
    /// final ones.
    fn prepare(&self, path: &Path) -> io::Result<NewFile> {
        let new = NewFile::beside(path, 0o600 & self.mode)?;
        new.file().write_all(&self.content)?;
        let Owner { uid, gid } = self.owner;
        if uid.or(gid).is_some() {
            fchown(new.file(), uid, gid).map_err(|error| {
                let why = format!(
                    "cannot set the owner: {error}; only root can change the owner of a file"
                );
                io::Error::new(error.kind(), why)
            })?;
        }
        new.file()
            .set_permissions(Permissions::from_mode(self.mode))?;
        Ok(new)
    }
}

/// Creates the folder of `-write` and its parents if they are missing. Other users may enter them;
/// each file has its own permissions.
///
/// # Errors
/// One cannot be created, or this process is root and another user owns a link on the way.
pub(crate) fn create_shared_folder(dir: &Path) -> anyhow::Result<OpenFolder> {
    OpenFolder::create(dir, 0o755).with_context(|| format!("cannot create {}", dir.display()))
}

/// Replaces each file in `dir` atomically, after all have been written. A link or a pipe with a file's
/// name is replaced too.
///
/// # Errors
/// One cannot be written. The old files stay.
pub(crate) fn replace_all<'a>(
    dir: &Path,
    files: impl IntoIterator<Item = &'a File>,
) -> anyhow::Result<()> {
    let mut prepared = Vec::new();
    let failed = |file: &File| format!("cannot write {}", file.name);
    for file in files {
        let new = file.prepare(&dir.join(&file.name));
        prepared.push((new.with_context(|| failed(file))?, file));
    }
    for (new, file) in prepared {
        new.keep_unsynced(&dir.join(&file.name))
            .with_context(|| failed(file))?;
    }
    Ok(())
}

/// Replaces a file atomically, in a folder as that of [`create_shared_folder`].
///
/// # Errors
/// It cannot be written. The old file stays.
pub(crate) fn replace(path: &Path, mode: u32, bytes: &[u8]) -> anyhow::Result<()> {
    let file = File {
        name: path
            .file_name()
            .unwrap_or_default()
            .to_string_lossy()
            .into_owned(),
        mode,
        owner: Owner::default(),
        content: bytes.to_vec().into(),
    };
    let dir = path.parent().unwrap_or(path);
    replace_all(create_shared_folder(dir)?.path(), [&file])
        .with_context(|| dir.display().to_string())
}

/// User and group of a file; `None` keeps those of this process.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Owner {
    uid: Option<u32>,
    gid: Option<u32>,
}

impl FromStr for Owner {
    type Err = String;

    /// `USER`, `USER:GROUP` or `:GROUP`, by names or numbers, as for chown(1).
    fn from_str(text: &str) -> Result<Self, String> {
        let (user, group) = text.split_once(':').unwrap_or((text, ""));
        let id = |what: &str, name: &str, find: fn(&str) -> Option<u32>| {
            let found = || name.parse().ok().or_else(|| find(name));
            let found = || found().ok_or_else(|| format!("this host has no {what} {name:?}"));
            (!name.is_empty()).then(found).transpose()
        };
        Ok(Self {
            uid: id("user", user, |name| {
                Some(User::from_name(name).ok()??.uid.as_raw())
            })?,
            gid: id("group", group, |name| {
                Some(Group::from_name(name).ok()??.gid.as_raw())
            })?,
        })
    }
}

/// Parses permissions in octal notation.
pub(crate) fn parse_mode(text: &str) -> Result<u32, &'static str> {
    let mode = u32::from_str_radix(text, 8).ok();
    let mode = mode.filter(|mode| *mode <= 0o777);
    mode.ok_or("must be octal permissions, such as 0640")
}

/// Checks the name of a file in a folder.
pub(crate) fn parse_name(name: &str) -> Result<String, &'static str> {
    let is_plain = !name.contains(|c: char| c == '/' || c.is_control());
    match is_plain && name.len() <= 255 && !matches!(name, "" | "." | "..") {
        true => Ok(name.to_owned()),
        false => Err("must be the name of a file, without a folder"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn owner_accepts_names_and_numbers() {
        let parse = |text: &str| text.parse().map(|Owner { uid, gid }| (uid, gid));
        assert_eq!(parse("root"), Ok((Some(0), None)));
        assert_eq!(parse("7:root"), Ok((Some(7), Some(0))));
        assert_eq!(parse(":8"), Ok((None, Some(8))));
        assert_eq!(
            parse("a b"),
            Err("this host has no user \"a b\"".to_owned())
        );
    }

    #[test]
    fn replace_of_an_open_file_sets_its_mode() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("svid.0.key");
        std::fs::write(&path, "old and longer").expect("writes");
        replace(&path, 0o600, b"new").expect("replaces");
        assert_eq!(std::fs::read(&path).expect("reads"), b"new");
        let mode = std::fs::metadata(&path)
            .expect("is there")
            .permissions()
            .mode();
        assert_eq!(mode & 0o777, 0o600);
        assert_eq!(std::fs::read_dir(dir.path()).expect("reads").count(), 1);
    }
}
