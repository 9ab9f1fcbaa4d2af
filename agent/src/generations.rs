//! Files that are replaced together.
//!
//! They are in a folder `generation.N`, and `current` is a link to the newest one. A generation is
//! complete before `current` points to it, and the previous one is kept until the next renewal. So
//! a program that opened `current` reads files that belong together.

use std::fs::Permissions;
use std::io;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::Path;

use anyhow::Context as _;

use crate::files::{self, File};

pub(crate) const CURRENT: &str = "current";
const GENERATION: &str = "generation.";

/// Replaces the files below `dir/current`. The new folder has the permissions `mode`.
///
/// # Errors
/// They cannot be written. The old files stay.
pub(crate) fn replace(dir: &Path, mode: u32, files: &[File]) -> anyhow::Result<()> {
    let previous = std::fs::read_link(dir.join(CURRENT)).unwrap_or_default();
    let previous = previous.to_string_lossy();
    let number = previous
        .strip_prefix(GENERATION)
        .and_then(|n| n.parse::<u64>().ok());
    let name = format!("{GENERATION}{}", number.unwrap_or(0).wrapping_add(1));
    let (new, link) = (dir.join(&name), dir.join(format!("{GENERATION}link")));
    let failed = || format!("cannot write {name}");
    remove(dir, &[CURRENT, &previous])
        .and_then(|()| std::fs::create_dir(&new))
        .and_then(|()| std::fs::set_permissions(&new, Permissions::from_mode(mode)))
        .with_context(failed)?;
    files::replace_all(&new, files)?;
    symlink(&name, &link)
        .and_then(|()| std::fs::rename(&link, dir.join(CURRENT)))
        .with_context(failed)
}

/// Whether `dir/current` exists, and is anything but a link to a generation.
pub(crate) fn has_foreign_current(dir: &Path) -> bool {
    match std::fs::read_link(dir.join(CURRENT)) {
        Ok(target) => !target.to_string_lossy().starts_with(GENERATION),
        Err(error) => error.kind() != io::ErrorKind::NotFound,
    }
}

/// Removes all generations and the link, and nothing else.
pub(crate) fn clear(dir: &Path) -> io::Result<()> {
    remove(dir, &[])
}

fn remove(dir: &Path, except: &[&str]) -> io::Result<()> {
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        let name = entry.file_name();
        let Some(name) = name.to_str().filter(|name| !except.contains(name)) else {
            continue;
        };
        if name.starts_with(GENERATION) && entry.file_type()?.is_dir() {
            std::fs::remove_dir_all(entry.path())?;
        } else if name.starts_with(GENERATION) || name == CURRENT {
            std::fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}
