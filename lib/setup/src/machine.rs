//! Where the files of a server or an agent go, and how they are written. The old contents of a file are never lost.

use std::fs::{self, DirBuilder, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _, fchown};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use aws_lc_rs::digest::{SHA256, digest};
use chancery_base::machine_id::machine_id;
use chancery_base::{NewFile, package};
use clap::Args;

use crate::service::output;

#[allow(missing_docs, reason = "clap would show a doc comment in the help")]
#[derive(Debug, Args)]
pub struct SetupFlags {
    /// Keeps all files below this folder and starts no service, for machines without the package
    #[arg(long, value_name = "FOLDER", value_parser = chancery_cli::not_stdout())]
    pub(crate) dir: Option<PathBuf>,
    /// Only checks, and prints what it would do
    #[arg(long = "dryRun")]
    pub dry_run: bool,
    /// How long to keep trying to reach the cluster, and to wait until the service serves; 0s does not wait
    #[arg(long, value_name = "DURATION", default_value = "90s", value_parser = chancery_cli::duration)]
    pub(crate) wait: Duration,
}

/// What is set up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Program {
    /// `chancery`
    Server,
    /// `chancery-agent`
    Agent,
}

/// This machine, during `init` or `join`. Methods fail if a file or the output cannot be written.
pub struct Machine<'a> {
    pub(crate) program: Program,
    /// `None` with the package.
    pub(crate) dir: Option<PathBuf>,
    is_dry_run: bool,
    /// Whether a running service has other files than those that are there now.
    pub(crate) has_written: bool,
    /// How long [`Self::start`] waits.
    pub wait: Duration,
    out: &'a mut dyn Write,
}

impl<'a> Machine<'a> {
    /// Fails without `-dir`, unless the package is installed and root runs the command.
    pub fn new(
        program: Program,
        flags: &SetupFlags,
        out: &'a mut dyn Write,
    ) -> anyhow::Result<Self> {
        let dir = flags.dir.as_deref().map(std::path::absolute).transpose()?;
        let machine = Self {
            program,
            dir,
            is_dry_run: flags.dry_run,
            has_written: false,
            wait: flags.wait,
            out,
        };
        if machine.is_packaged() {
            let name = machine.name();
            let has_unit = ["/lib", "/usr/lib", "/etc"]
                .iter()
                .any(|root| Path::new(&format!("{root}/systemd/system/{name}.service")).exists());
            ensure!(
                has_unit,
                "the package {name} is not installed; install it, or pass -dir FOLDER"
            );
            ensure!(
                rustix::process::geteuid().is_root(),
                "this command writes to /etc; run it as root, or pass -dir FOLDER"
            );
        }
        Ok(machine)
    }

    /// The kernel's name of this machine.
    pub fn host_name() -> String {
        fs::read_to_string("/proc/sys/kernel/hostname")
            .unwrap_or_default()
            .trim()
            .to_owned()
    }

    /// A digest by which a cluster finds the sign-ins on a host; empty if the machine has no ID. It includes the host name,
    /// because clones often keep the ID.
    pub fn fingerprint() -> Vec<u8> {
        machine_id().map_or_default(|id| {
            let text = format!("{id} {}", Self::host_name());
            digest(&SHA256, text.as_bytes()).as_ref().to_vec()
        })
    }

    /// Whether it uses the package's folders and service.
    pub fn is_packaged(&self) -> bool {
        self.dir.is_none()
    }

    /// Whether systemd runs the package's service.
    pub fn has_systemd(&self) -> bool {
        self.is_packaged() && Path::new("/run/systemd/system").exists()
    }

    /// Whether nothing is changed.
    pub fn is_dry_run(&self) -> bool {
        self.is_dry_run
    }

    /// The configuration file.
    pub fn config_file(&self) -> PathBuf {
        self.public(match self.program {
            Program::Server => "chancery.toml",
            Program::Agent => "agent.toml",
        })
    }

    /// A file beside the configuration.
    pub fn public(&self, name: &str) -> PathBuf {
        self.choose(name, format!("/etc/chancery/{name}"))
    }

    /// Where the program reads a secret.
    pub fn secret(&self, name: &str) -> PathBuf {
        let program = self.name();
        self.choose(
            &format!("{program}.{name}"),
            format!("/run/credentials/{program}.service/{program}.{name}"),
        )
    }

    /// Where a file is written that the program reads at `path`.
    pub fn stored(&self, path: &Path) -> PathBuf {
        package::stored_credential(path).unwrap_or_else(|| path.to_owned())
    }

    /// `data_dir`.
    pub fn data_dir(&self) -> PathBuf {
        self.choose(
            &format!("{}.data", self.name()),
            format!("/var/lib/{}", self.name()),
        )
    }

    /// `keys.disk.directory`.
    pub fn keys_dir(&self) -> PathBuf {
        self.choose("chancery.keys", "/var/lib/chancery-keys")
    }

    /// The admin socket, or that of the Workload API.
    pub fn socket(&self) -> PathBuf {
        match self.program {
            Program::Server => self.choose("admin.sock", package::ADMIN_SOCKET),
            Program::Agent => self.choose("public/api.sock", package::WORKLOAD_SOCKET),
        }
    }

    /// Prints a line.
    pub fn say(&mut self, line: &str) -> io::Result<()> {
        writeln!(self.out, "{line}")
    }

    /// Creates a file that everybody can read, unless it exists.
    pub fn create(&mut self, path: &Path, bytes: &[u8]) -> anyhow::Result<()> {
        self.write(path, bytes, 0o644, None)
    }

    /// Creates a file that only its owner and the service can read, unless it exists.
    pub fn create_for_service(&mut self, path: &Path, bytes: &[u8]) -> anyhow::Result<()> {
        if !self.is_packaged() {
            return self.write(path, bytes, 0o600, None);
        }
        let user = self.name();
        let group = output(Command::new("id").args(["-g", user]))
            .and_then(|id| Ok(id.trim().parse::<u32>()?))
            .with_context(|| format!("cannot find the user {user}; install the package again"))?;
        self.write(path, bytes, 0o640, Some(group))
    }

    /// Creates a file that only its owner can read, unless it exists.
    pub fn create_secret(&mut self, path: &Path, bytes: &[u8]) -> anyhow::Result<()> {
        self.write(&self.stored(path), bytes, 0o600, None)
    }

    /// Renames the token or bundle of an earlier invitation, unless the file has these bytes.
    pub fn make_room(&mut self, path: &Path, bytes: &[u8]) -> anyhow::Result<()> {
        let path = self.stored(path);
        if !fs::read(&path).is_ok_and(|old| old != bytes) {
            return Ok(());
        }
        let shown = path.display();
        let aside = old_name(&path);
        if self.is_dry_run {
            return Ok(self.say(&format!(
                "Would rename {shown} to {aside}, and write a new one"
            ))?);
        }
        fs::rename(&path, &aside).with_context(|| format!("cannot rename {shown}"))?;
        Ok(self.say(&format!("Renamed {shown} to {aside}"))?)
    }

    /// Changes a file, and keeps its owner and mode. The old contents get another name.
    pub fn update(&mut self, path: &Path, bytes: &[u8]) -> anyhow::Result<()> {
        let shown = path.display();
        if self.is_dry_run {
            return Ok(self.say(&format!("Would update {shown}"))?);
        }
        let path = path.canonicalize()?;
        let aside = old_name(&path);
        let replace = || {
            let old = path.metadata()?;
            let new = NewFile::beside(&path, 0o600)?;
            fchown(new.file(), Some(old.uid()), Some(old.gid()))?;
            new.file().set_permissions(old.permissions())?;
            fs::hard_link(&path, &aside)?;
            new.finish(bytes, &path)
        };
        replace().with_context(|| format!("cannot write {shown}"))?;
        self.has_written = true;
        Ok(self.say(&format!("Updated {shown}; the old file is {aside}"))?)
    }

    pub(crate) fn name(&self) -> &'static str {
        match self.program {
            Program::Server => "chancery",
            Program::Agent => "chancery-agent",
        }
    }

    fn choose(&self, in_dir: &str, of_package: impl Into<PathBuf>) -> PathBuf {
        self.dir
            .as_ref()
            .map_or_else(|| of_package.into(), |dir| dir.join(in_dir))
    }

    fn write(
        &mut self,
        path: &Path,
        bytes: &[u8],
        mode: u32,
        group: Option<u32>,
    ) -> anyhow::Result<()> {
        if path.symlink_metadata().is_ok() {
            return Ok(());
        }
        if self.is_dry_run {
            return Ok(self.say(&format!("Would write {}", path.display()))?);
        }
        write_new(path, bytes, mode, group)
            .with_context(|| format!("cannot write {}", path.display()))?;
        self.has_written = true;
        Ok(self.say(&format!("Wrote {}", path.display()))?)
    }
}

fn old_name(path: &Path) -> String {
    (1..u32::MAX)
        .map(|n| format!("{}.old-{n}", path.display()))
        .find(|name| !Path::new(name).exists())
        .unwrap_or_default()
}

/// The file is complete or missing after a crash. A link fails where a rename would overwrite.
fn write_new(path: &Path, bytes: &[u8], mode: u32, group: Option<u32>) -> io::Result<()> {
    let folder = path.parent().ok_or(io::ErrorKind::InvalidInput)?;
    DirBuilder::new()
        .recursive(true)
        .mode(0o755)
        .create(folder)?;
    let new = NewFile::beside(path, mode)?;
    if group.is_some() {
        fchown(new.file(), None, group)?;
    }
    new.file().write_all(bytes)?;
    // The service must read its configuration, whatever the umask is.
    new.file().set_permissions(Permissions::from_mode(mode))?;
    new.file().sync_all()?;
    fs::hard_link(new.path(), path)?;
    fs::File::open(folder)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn create_secret_existing_file_loses_nothing() {
        let (dir, mut out) = (tempfile::tempdir().unwrap(), Vec::new());
        let flags = SetupFlags {
            dir: Some(dir.path().into()),
            dry_run: false,
            wait: Duration::ZERO,
        };
        let mut machine = Machine::new(Program::Server, &flags, &mut out).unwrap();
        let path = machine.secret("token");
        machine.create_secret(&path, b"first").unwrap();
        machine.create_secret(&path, b"second").unwrap();
        machine.make_room(&path, b"third").unwrap();
        machine.create_secret(&path, b"third").unwrap();
        assert_eq!(fs::read(machine.secret("token.old-1")).unwrap(), b"first");
        assert_eq!(fs::read(&path).unwrap(), b"third");
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    }
}
