//! `prepare-socket-dir`: takes over the folder of a socket, as the Helm chart's init container.

use std::io::{self, Write as _};
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _, chown, symlink};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use clap::Args;
use nix::unistd::{Gid, Uid};

use crate::workload::check_unused;

/// How often the command checks whether the other agent has stopped.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Args)]
#[command(after_help = "Example:\n  \
    chancery-agent prepare-socket-dir -socketPath /run/spire/agent-sockets/api.sock -alias spire-agent.sock")]
pub(super) struct PrepareSocketDir {
    /// Where the agent will listen. The folder must exist
    #[arg(long = "socketPath", value_name = "PATH")]
    socket_path: PathBuf,
    /// Another name of the socket in the same folder; may be repeated
    #[arg(long = "alias", value_name = "NAME")]
    aliases: Vec<String>,
    /// User ID of the agent, who will own the folder. Default: this user
    #[arg(long, value_name = "UID")]
    owner: Option<u32>,
    /// A further folder to give to -owner, for the agent's state. It must be empty or belong to -owner already
    #[arg(long = "stateDir", value_name = "FOLDER", requires = "owner")]
    state_dir: Option<PathBuf>,
}

impl PrepareSocketDir {
    pub(super) async fn run(self) -> anyhow::Result<()> {
        let (dir, name) = self.split()?;
        let aliases = self.aliases.iter().map(|alias| dir.join(alias));
        let links: Vec<_> = aliases.filter(|link| *link != self.socket_path).collect();
        let paths = || links.iter().chain([&self.socket_path]);

        let in_use = || paths().find(|path| check_unused(path).is_err());
        if let Some(path) = in_use() {
            let path = path.display();
            writeln!(io::stderr(), "Waiting for the agent at {path} to stop.")?;
        }
        while in_use().is_some() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }

        // Without CAP_DAC_OVERRIDE, root too can write only to its own folders.
        set_owner(dir, Uid::effective().as_raw())?;
        for path in paths() {
            remove_socket_or_link(path)?;
        }
        for link in &links {
            symlink(name, link).with_context(|| format!("cannot create {}", link.display()))?;
        }
        let Some(owner) = self.owner else {
            return Ok(());
        };
        let mut folders = self.state_dir.as_deref().into_iter().chain([dir]);
        folders.try_for_each(|folder| set_owner(folder, owner))
    }

    /// Returns the socket's folder and name, and checks that the aliases stay in that folder.
    fn split(&self) -> anyhow::Result<(&Path, &Path)> {
        for alias in &self.aliases {
            ensure!(
                Path::new(alias).file_name() == Some(alias.as_ref()),
                "-alias {alias:?} is not a file name; leave out the folder"
            );
        }
        let path = &self.socket_path;
        match path.parent().zip(path.file_name()) {
            Some((dir, name)) if path.is_absolute() => Ok((dir, Path::new(name))),
            _ => bail!("-socketPath must be the absolute path of a socket"),
        }
    }
}

fn set_owner(dir: &Path, owner: u32) -> anyhow::Result<()> {
    let shown = dir.display();
    let found = std::fs::metadata(dir).with_context(|| format!("cannot read {shown}"))?;
    if found.uid() == owner {
        return Ok(());
    }
    check_only_sockets(dir)?;
    let changed = chown(dir, Some(owner), Some(Gid::effective().as_raw()));
    changed.with_context(|| format!("cannot give {shown} to user {owner}; run as root"))
}

/// A wrong path must not change the owner of a folder such as `/run`.
fn check_only_sockets(dir: &Path) -> anyhow::Result<()> {
    let shown = dir.display();
    for entry in std::fs::read_dir(dir).with_context(|| format!("cannot read {shown}"))? {
        let entry = entry?;
        let kind = entry.file_type()?;
        ensure!(
            kind.is_socket() || kind.is_symlink(),
            "{shown} needs another owner, but also contains {}; use a folder that has only the agent's sockets",
            entry.file_name().display()
        );
    }
    Ok(())
}

fn remove_socket_or_link(path: &Path) -> anyhow::Result<()> {
    let shown = path.display();
    let kind = match std::fs::symlink_metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        found => found
            .with_context(|| format!("cannot read {shown}"))?
            .file_type(),
    };
    ensure!(
        kind.is_socket() || kind.is_symlink(),
        "{shown} is neither a socket nor a link; remove it, or use another name"
    );
    std::fs::remove_file(path).with_context(|| format!("cannot remove {shown}"))
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::{UnixListener, UnixStream};

    use super::*;

    const NAMES: [&str; 3] = ["api.sock", "spire-agent.sock", "socket"];

    fn command(dir: &Path, aliases: &[&str]) -> PrepareSocketDir {
        PrepareSocketDir {
            socket_path: dir.join("api.sock"),
            aliases: aliases.iter().map(|&alias| alias.to_owned()).collect(),
            owner: None,
            state_dir: None,
        }
    }

    /// The folder of SPIRE's chart while its agent runs.
    fn spires_folder() -> (tempfile::TempDir, UnixListener) {
        let dir = tempfile::tempdir().unwrap();
        let agent = UnixListener::bind(dir.path().join("spire-agent.sock")).unwrap();
        for link in ["api.sock", "socket"] {
            symlink("spire-agent.sock", dir.path().join(link)).unwrap();
        }
        (dir, agent)
    }

    #[tokio::test]
    async fn run_other_agent_listens_waits_then_links_all_names() {
        let (dir, spire) = spires_folder();
        let dir = dir.path();
        let mut running = std::pin::pin!(command(dir, &NAMES).run());
        let first_poll = tokio::time::timeout(Duration::ZERO, &mut running).await;
        assert!(first_poll.is_err(), "{first_poll:?}");
        assert!(!dir.join("spire-agent.sock").is_symlink());

        drop(spire);
        running.await.unwrap();
        let _agent = UnixListener::bind(dir.join("api.sock")).unwrap();
        for name in NAMES {
            UnixStream::connect(dir.join(name)).expect(name);
        }
    }

    #[tokio::test]
    async fn run_file_has_the_name_of_an_alias_fails_and_keeps_it() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("socket");
        std::fs::write(&file, "kept").unwrap();
        let error = command(dir.path(), &NAMES).run().await.unwrap_err();
        assert!(error.to_string().contains("neither a socket"), "{error}");
        assert_eq!(std::fs::read_to_string(file).unwrap(), "kept");
    }

    #[tokio::test]
    async fn run_with_state_dir_gives_it_to_the_owner_and_keeps_its_files() {
        assert!(Uid::effective().is_root(), "needs root");
        let sockets = tempfile::tempdir().unwrap();
        let state = tempfile::tempdir().unwrap();
        let prepare = || PrepareSocketDir {
            owner: Some(4242),
            state_dir: Some(state.path().to_owned()),
            ..command(sockets.path(), &[])
        };
        prepare().run().await.unwrap();
        std::fs::create_dir(state.path().join("data")).unwrap();
        prepare().run().await.unwrap();
        assert_eq!(state.path().metadata().unwrap().uid(), 4242);
        assert!(state.path().join("data").exists());
    }

    #[tokio::test]
    async fn run_alias_is_a_path_fails() {
        let dir = tempfile::tempdir().unwrap();
        for alias in ["", ".", "..", "../a", "a/b", "a/"] {
            let error = command(dir.path(), &[alias]).run().await.unwrap_err();
            assert!(error.to_string().contains("not a file name"), "{error}");
        }
    }

    #[test]
    fn set_owner_folder_has_other_files_fails() {
        let (dir, _agent) = spires_folder();
        check_only_sockets(dir.path()).unwrap();
        std::fs::write(dir.path().join("notes"), "").unwrap();
        let error = set_owner(dir.path(), Uid::effective().as_raw() + 1).unwrap_err();
        assert!(error.to_string().contains("also contains notes"), "{error}");
    }
}
