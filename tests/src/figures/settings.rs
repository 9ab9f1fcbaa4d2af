//! The text below the figures of a section: command, version and machine of the measurement.

use std::fmt;
use std::path::Path;
use std::process::Command;

use chancery_load::report::Machine;

use crate::cluster::root;

/// How figures were measured. `Display` writes a paragraph of Markdown.
pub struct Settings {
    command: String,
    build: &'static str,
    machine: Machine,
    file_system: String,
    commit: String,
    compiler: String,
}

impl Settings {
    /// Settings of a measurement that `command` has just made, with programs built by `build` and
    /// data in `folder`.
    pub fn now(command: &str, build: &'static str, folder: &Path) -> Self {
        Self {
            command: command.into(),
            build,
            machine: Machine::own(),
            file_system: file_system(folder).unwrap_or_else(|| "an unknown file system".into()),
            commit: said(Command::new("git").args(["describe", "--always", "--dirty"])),
            compiler: said(Command::new("rustc").arg("--version")),
        }
    }

    /// Takes the commit from the output of `chancery --version`, if that has one. The repository may
    /// have changed since the build.
    #[must_use]
    pub fn with_commit_of(mut self, version: &str) -> Self {
        if let Some((_, commit)) = version.split_once('(') {
            self.commit = commit.trim_end_matches(')').to_owned();
        }
        self
    }
}

impl fmt::Display for Settings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Machine {
            cpu,
            cores,
            memory_bytes,
            system,
        } = &self.machine;
        writeln!(
            f,
            "`{}`: {cpu}, {cores} cores, {} GiB of memory, {system}, data on {}.",
            self.command,
            memory_bytes >> 30,
            self.file_system,
        )?;
        writeln!(
            f,
            "Chancery {} (commit {}), built by {}, {}.",
            env!("CARGO_PKG_VERSION"),
            self.commit,
            self.build,
            self.compiler,
        )
    }
}

/// The output of a program, which is one line.
fn said(command: &mut Command) -> String {
    let output = command.current_dir(root()).output().ok();
    let output = output.filter(|output| output.status.success());
    output.map_or_else(
        || "unknown".into(),
        |output| String::from_utf8_lossy(&output.stdout).trim().to_owned(),
    )
}

/// Type of a folder's file system.
fn file_system(folder: &Path) -> Option<String> {
    let folder = folder.canonicalize().ok()?;
    let mounts = std::fs::read_to_string("/proc/self/mounts").ok()?;
    type_of(&mounts, &folder)
}

/// The type from the list of mounts; its lines are device, folder, type and more, separated by
/// spaces.
fn type_of(mounts: &str, folder: &Path) -> Option<String> {
    let mounts = mounts.lines().filter_map(|line| {
        let mut fields = line.split(' ').skip(1);
        Some((fields.next()?, fields.next()?))
    });
    let above = mounts.filter(|(mounted, _)| folder.starts_with(mounted));
    // If a folder is mounted twice, the later mount is visible.
    let nearest = above.max_by_key(|(mounted, _)| mounted.len());
    nearest.map(|(_, kind)| kind.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn type_of_folder_is_that_of_the_nearest_mount() {
        let mounts = "/dev/a / ext4 rw 0 0\ntmpfs /data tmpfs rw 0 0\n/dev/b /data xfs rw 0 0\n";
        let on = |folder: &str| type_of(mounts, Path::new(folder));
        assert_eq!(on("/data/x").as_deref(), Some("xfs"));
        assert_eq!(on("/database").as_deref(), Some("ext4"));
        assert_eq!(type_of("", Path::new("/")), None);
    }
}
