//! `set-aside`: moves the state of a server or an agent away, so that `init` or `join` starts anew. It deletes nothing
//! but an agent's cache.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, lchown};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use chancery_base::environment;
use chancery_config::{parse_toml, read_text};
use clap::Args;
use rustix::fs::{FlockOperation, flock};

use crate::service::{output, systemctl};
use crate::{Machine, Program, SetupFlags};

/// Begins the names of the new folders. The server ignores such folders in its data directory.
const PREFIX: &str = "set-aside-at-";
/// The files in `data_dir` that a running server and a running agent lock.
const LOCKS: [&str; 2] = ["lock", "agent.lock"];

#[allow(missing_docs, reason = "clap would show a doc comment in the help")]
#[derive(Debug, Args)]
pub struct SetAside {
    /// The folder that was given as -dir when this machine was set up
    #[arg(long, value_name = "FOLDER")]
    dir: Option<PathBuf>,
    /// Stops the service and moves the files; without it, they are only listed
    #[arg(long)]
    yes: bool,
    /// Only lists the files, and succeeds
    #[arg(long = "dryRun", conflicts_with = "yes")]
    dry_run: bool,
}

/// A file or folder, and the folder that receives it.
struct Move {
    from: PathBuf,
    into: PathBuf,
}

impl SetAside {
    /// The configuration file that it would move.
    ///
    /// # Errors
    /// As [`Machine::new`].
    pub fn config_file(&self, program: Program) -> anyhow::Result<PathBuf> {
        Ok(Machine::new(program, &self.flags(), &mut io::sink())?.config_file())
    }

    /// Whether it moves the files, instead of listing them.
    pub fn is_confirmed(&self) -> bool {
        self.yes
    }

    fn flags(&self) -> SetupFlags {
        SetupFlags {
            dir: self.dir.clone(),
            dry_run: !self.yes,
            wait: Duration::ZERO,
        }
    }

    /// # Errors
    /// `-yes` is missing, the program still runs, or a file cannot be moved.
    pub fn run(&self, program: Program, out: &mut dyn Write) -> anyhow::Result<()> {
        self.run_with_cache(program, |_| Vec::new(), out)
    }

    /// Also deletes the files that `cache_of` returns for a `data_dir`. Their keys must not reach a disk.
    ///
    /// # Errors
    /// As [`SetAside::run`].
    pub fn run_with_cache(
        &self,
        program: Program,
        cache_of: fn(&Path) -> Vec<PathBuf>,
        out: &mut dyn Write,
    ) -> anyhow::Result<()> {
        let mut machine = Machine::new(program, &self.flags(), out)?;
        let data_dirs = paths(&machine, "data_dir", machine.data_dir());
        let _locks = self.yes.then(|| stop(&machine, &data_dirs)).transpose()?;
        let moves = plan(&machine, &data_dirs)?;
        if moves.is_empty() {
            return Ok(machine.say("There is nothing to set aside.")?);
        }
        // First, because the data directory names them.
        for file in data_dirs.iter().flat_map(|dir| cache_of(dir)) {
            let what = format!("the cached SVIDs in {}", file.display());
            if self.yes {
                fs::remove_file(&file).with_context(|| {
                    format!("cannot delete {what}; correct the cause, and repeat this command")
                })?;
            }
            let verb = if self.yes { "Deleted" } else { "Would delete" };
            machine.say(&format!("{verb} {what}"))?;
        }
        for step in moves {
            let what = format!("{} to {}/", step.from.display(), step.into.display());
            if self.yes {
                step.carry_out().with_context(|| {
                    format!("cannot move {what}; correct the cause, and repeat this command")
                })?;
            }
            machine.say(&format!(
                "{} {what}",
                if self.yes { "Moved" } else { "Would move" }
            ))?;
        }
        if self.dry_run {
            return Ok(());
        }
        ensure!(
            self.yes,
            "nothing was changed; add -yes to take this machine out of service and move these files"
        );
        Ok(machine.say("\nThis machine can be set up again. The moved files contain private keys; delete them when nobody needs them.")?)
    }
}

impl Machine<'_> {
    /// The error for a machine that is not what the command asks for. It names the command that sets the old state aside,
    /// unless that is the state of a healthy server.
    pub fn conflict(&self, difference: &str) -> anyhow::Error {
        let is_healthy =
            |socket: &PathBuf| socket.exists() && self.check_health(socket, &[]).is_ok();
        if self.program == Program::Server
            && paths(self, "api.admin_socket", self.socket())
                .iter()
                .any(is_healthy)
        {
            return anyhow!(
                "{difference}.\nNothing was changed. This server is a healthy member of its cluster; see `chancery status`.\n\
                 If that cluster no longer needs it, stop it, and repeat this command."
            );
        }
        let dir = self.dir.as_ref().map(|dir| {
            format!(
                " -dir '{}'",
                dir.display().to_string().replace('\'', r"'\''")
            )
        });
        // The agent prints each error as one line.
        let (next, indented) = match self.program {
            Program::Server => ("\n", "\n  "),
            Program::Agent => (" ", " "),
        };
        anyhow!(
            "{difference}.{next}Nothing was changed. To start anew, repeat this command after setting the old state aside:{indented}{} set-aside{} -yes",
            self.name(),
            dir.unwrap_or_default()
        )
    }
}

impl Move {
    fn carry_out(&self) -> anyhow::Result<()> {
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&self.into)?;
        // A server does not start with a folder of root in its data directory.
        if rustix::process::geteuid().is_root() {
            let owner = self.from.with_file_name(".").metadata()?;
            lchown(&self.into, Some(owner.uid()), Some(owner.gid()))?;
        }
        match fs::rename(
            &self.from,
            self.into.join(self.from.file_name().unwrap_or_default()),
        ) {
            // The directory of the keys is a volume of its own.
            Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {
                output(Command::new("cp").arg("-a").args([&self.from, &self.into]))?;
                output(Command::new("sync").arg("-f").arg(&self.into))?;
                fs::remove_file(&self.from)?;
            }
            renamed => renamed?,
        }
        File::open(&self.into)?.sync_all()?;
        Ok(File::open(self.from.with_file_name("."))?.sync_all()?)
    }
}

/// Stops the service. The returned locks keep the program from starting.
fn stop(machine: &Machine<'_>, data_dirs: &BTreeSet<PathBuf>) -> anyhow::Result<Vec<File>> {
    if machine.has_systemd() {
        if machine.program == Program::Server {
            systemctl(&["stop", "chancery*-backup.*"])?;
        }
        systemctl(&["stop", machine.name()])?;
    }
    let mut locks = Vec::new();
    for dir in data_dirs {
        for file in LOCKS
            .iter()
            .filter_map(|name| File::open(dir.join(name)).ok())
        {
            if flock(&file, FlockOperation::NonBlockingLockExclusive)
                == Err(rustix::io::Errno::WOULDBLOCK)
            {
                bail!(
                    "{} still runs on {}; stop it, and repeat this command",
                    machine.name(),
                    dir.display()
                );
            }
            locks.push(file);
        }
    }
    Ok(locks)
}

/// Files stay near their old place, so that they stay on their volume, which may be encrypted.
fn plan(machine: &Machine<'_>, data_dirs: &BTreeSet<PathBuf>) -> anyhow::Result<Vec<Move>> {
    let folder = format!("{PREFIX}{}", environment::now_unix_us());
    let config = machine.config_file();
    let token = machine.secret("join-token");
    let mut moves = Vec::new();
    let mut files = BTreeSet::new();
    for dir in data_dirs {
        files.extend(contents(dir)?);
    }
    match machine.program {
        Program::Server => {
            // The directory of the keys must contain nothing else.
            for dir in paths(machine, "keys.disk.directory", machine.keys_dir()) {
                let into = PathBuf::from(format!("{}.{folder}", dir.display()));
                moves.extend(contents(&dir)?.into_iter().map(|from| Move {
                    from,
                    into: into.clone(),
                }));
            }
            files.extend(paths(machine, "cluster.join_token_file", token.clone()));
            // Otherwise the next cluster's daily backups would displace them.
            if machine.is_packaged() {
                files.extend(contents(Path::new("/var/backups/chancery"))?);
            }
        }
        Program::Agent => files.extend([machine.public("bundle.pem")]),
    }
    let prefix = format!("{}.", machine.name());
    let secrets = contents(machine.stored(&token).parent().unwrap_or(&token))?;
    files.extend(
        secrets
            .into_iter()
            .filter(|path| !path.is_dir() && name_of(path).starts_with(&prefix)),
    );
    // The configuration is last, because a repeat after an interruption needs its paths.
    files.remove(&config);
    let existing = files
        .into_iter()
        .chain([config])
        .filter(|path| path.symlink_metadata().is_ok());
    moves.extend(existing.map(|from| Move {
        into: from.with_file_name(&folder),
        from,
    }));
    Ok(moves)
}

/// The path that a new configuration would have, and the one that the old configuration has as `key`.
fn paths(machine: &Machine<'_>, key: &str, default: PathBuf) -> BTreeSet<PathBuf> {
    let configured = || {
        let table = parse_toml(&read_text(&machine.config_file()).ok()?).ok()?;
        let mut names = key.split('.');
        let first = table.get(names.next()?)?;
        let path = Path::new(
            names
                .try_fold(first, |value, name| value.get(name))?
                .as_str()?,
        );
        path.is_absolute().then(|| path.to_owned())
    };
    let mut seen = BTreeSet::new();
    std::iter::once(default)
        .chain(configured())
        .map(|path| machine.stored(&path).components().collect::<PathBuf>())
        .filter(|path| seen.insert(path.canonicalize().unwrap_or_else(|_| path.clone())))
        .collect()
}

/// What to move out of a folder. Records of refused PINs stay, because they keep a repeat from locking the token.
fn contents(dir: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let stays = |name: &str| {
        name.starts_with(PREFIX)
            || name.ends_with(".tried")
            || name == "lost+found"
            || LOCKS.contains(&name)
    };
    let found: io::Result<Vec<_>> =
        fs::read_dir(dir).and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
    match found {
        Ok(found) => Ok(found
            .into_iter()
            .filter(|path| !stays(name_of(path)))
            .collect()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(error).with_context(|| format!("cannot read {}", dir.display())),
    }
}

fn name_of(path: &Path) -> &str {
    path.file_name()
        .unwrap_or_default()
        .to_str()
        .unwrap_or_default()
}
