//! Runs the example in a section of the manual: one node and one agent, with paths and ports of its own.

use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context as _, ensure};
use rustix::process::{Pid, Signal, kill_process_group};

use crate::cluster::{Cluster, LIMIT, Options, Ports, bin_dir, eventually, root, text};
use crate::host::{Host, Setup};
use crate::pages::Pages;

/// The ports that pages use.
const PORTS: [u16; 3] = [8080, 8200, 8443];
/// The beginning of the block with the agent's configuration.
const CONFIGURATION: &str = "# In agent.toml";

/// A page with its cluster and its host. All its users are the user of the test.
pub struct Example {
    /// The host with the agent.
    pub host: Host,
    /// A cluster of one node.
    pub cluster: Cluster,
    page: String,
    pages: Pages,
    place: Place,
    /// `PATH` of the scripts.
    search: String,
}

/// Stands in for the root folder and the ports of a host.
struct Place {
    dir: tempfile::TempDir,
    ports: Ports,
}

impl Place {
    fn port(&self, port: u16) -> u16 {
        let before = PORTS.iter().take_while(|known| **known != port);
        before.fold(self.ports.first(), |port, _| port + 1)
    }

    fn adapt(&self, text: &str) -> String {
        let mut text = text.replace("/var/run/", "/run/");
        // Before the folder, whose name may contain such digits.
        for port in PORTS {
            text = text.replace(&port.to_string(), &format!("<{port}>"));
        }
        for port in PORTS {
            text = text.replace(&format!("<{port}>"), &self.port(port).to_string());
        }
        for folder in ["/run/", "/etc/", "/var/"] {
            text = text.replace(folder, &format!("{}{folder}", self.dir.path().display()));
        }
        text
    }
}

/// The path of a program of `scripts/wheel-program`.
///
/// # Errors
/// It cannot be installed.
pub fn wheel_program(name: &str) -> anyhow::Result<PathBuf> {
    let script = root().join("scripts/wheel-program");
    let found = Command::new(script).arg(name).output()?;
    ensure!(found.status.success(), "{}", text(&found));
    Ok(String::from_utf8(found.stdout)?.trim().into())
}

impl Example {
    /// Starts the cluster and the agent for a section, given as `PAGE#ANCHOR` below `docs`. The agent's
    /// configuration ends with the section's block for it, if there is one, and `more`.
    ///
    /// # Errors
    /// They do not start.
    pub async fn start(section: &str, more: &str) -> anyhow::Result<Self> {
        let page = format!("docs/{section}");
        let mut pages = Pages::read(std::slice::from_ref(&page))?;
        let place = Place {
            dir: tempfile::tempdir()?,
            ports: Ports::reserve()?,
        };
        for folder in ["run", "bin", "etc/chancery"] {
            std::fs::create_dir_all(place.dir.path().join(folder))?;
        }
        let cluster = Cluster::start(&Options {
            nodes: 1,
            keys: "memory",
            extra: "[pacing]\nrenewal_window_max = '0s'\n",
            ..Options::default()
        })?;
        let more = pages.block(&page, CONFIGURATION).unwrap_or_default() + more;
        let setup = Setup {
            more: &place.adapt(&more),
            ..Setup::of(&cluster)
        };
        let host = Host::join(&cluster, setup).await?;
        host.serves().await?;
        let (own, built) = (place.dir.path().join("bin"), bin_dir()?);
        let search = std::env::var("PATH")?;
        Ok(Self {
            search: format!("{}:{}:{search}:/usr/sbin", own.display(), built.display()),
            host,
            cluster,
            page,
            pages,
            place,
        })
    }

    /// Where a path of the page is.
    pub fn path(&self, path: &str) -> PathBuf {
        self.place.dir.path().join(path.trim_start_matches('/'))
    }

    /// `127.0.0.1` and the port that stands for one of the page.
    pub fn address(&self, port: u16) -> String {
        format!("127.0.0.1:{}", self.place.port(port))
    }

    /// Lets scripts find a program by its name.
    ///
    /// # Errors
    /// The system's.
    pub fn add_program(&self, program: &Path) -> anyhow::Result<()> {
        let name = program.file_name().context("a program")?;
        Ok(std::os::unix::fs::symlink(
            program,
            self.path("bin").join(name),
        )?)
    }

    /// The block that begins with `start`, adapted to this host.
    ///
    /// # Errors
    /// The page does not have exactly one.
    pub fn block(&mut self, start: &str) -> anyhow::Result<String> {
        let block = self.pages.block(&self.page, start)?;
        let uid = format!("unix:uid:{}", rustix::process::geteuid());
        let is_user = |word: &str| word.starts_with("unix:user:");
        let words = block.split(' ');
        let words = words.map(|word| match word.split_once('\n') {
            Some((_, rest)) if is_user(word) => format!("{uid}\n{rest}"),
            None if is_user(word) => uid.clone(),
            _ => word.to_owned(),
        });
        let block = Vec::from_iter(words)
            .join(" ")
            .replace("/run/chancery-agent/public", "<public>");
        let public = self.host.dir().join("public").display().to_string();
        let parent = format!("spiffe://example.org{}", self.host.parent());
        let block = self.place.adapt(&block).replace("<public>", &public);
        Ok(block.replace("spiffe://example.org/host", &parent))
    }

    /// Writes the block whose first line is a comment with `path` to that file.
    ///
    /// # Errors
    /// As [`Self::block`].
    pub fn write(&mut self, path: &str) -> anyhow::Result<()> {
        let (text, path) = (self.block(&format!("# {path}"))?, self.path(path));
        std::fs::create_dir_all(path.parent().context("a folder")?)?;
        Ok(std::fs::write(path, text)?)
    }

    fn shell(&self, script: &str) -> Command {
        let mut command = Command::new("bash");
        let agent = format!("unix://{}", self.host.socket().display());
        command
            .args(["-euo", "pipefail", "-c", script])
            .env("PATH", &self.search)
            .env("SPIFFE_ENDPOINT_SOCKET", agent)
            .env(
                "SPIRE_SERVER_PRIVATE_SOCKET",
                &self.cluster.nodes()[0].admin_socket,
            )
            .env("no_proxy", "*")
            .current_dir(self.place.dir.path())
            .stdin(Stdio::null());
        command
    }

    /// Runs a script and returns its output.
    ///
    /// # Errors
    /// It fails.
    pub fn run(&self, script: &str) -> anyhow::Result<String> {
        let output = self.shell(script).output()?;
        ensure!(output.status.success(), "{script}: {}", text(&output));
        Ok(String::from_utf8(output.stdout)?)
    }

    /// Runs the block that begins with `start`.
    ///
    /// # Errors
    /// As [`Self::block`] and [`Self::run`].
    pub fn run_block(&mut self, start: &str) -> anyhow::Result<String> {
        let script = self.block(start)?;
        self.run(&script).with_context(|| self.logs())
    }

    /// Runs a script until it succeeds, and returns its output.
    ///
    /// # Errors
    /// It fails for [`LIMIT`]; the error has the logs.
    pub async fn until(&self, script: &str) -> anyhow::Result<String> {
        let output = eventually(script, LIMIT, || async { self.run(script).map(Some) });
        output.await.with_context(|| self.logs())
    }

    /// Starts a script in the background.
    ///
    /// # Errors
    /// The shell does not start.
    pub fn spawn(&self, script: &str) -> anyhow::Result<Background> {
        let mut log = std::fs::File::options();
        let log = log.create(true).append(true).open(self.path("log"))?;
        let mut command = self.shell(script);
        command
            .process_group(0)
            .stdout(log.try_clone()?)
            .stderr(log);
        Ok(Background(command.spawn()?))
    }

    /// Replaces the X.509 authority: agents renew all SVIDs, and the old root leaves the bundle.
    /// `trusted` runs when the bundle has the new root, and `renewed` before the old one is revoked.
    ///
    /// # Errors
    /// A step fails.
    pub async fn rotate(
        &self,
        trusted: impl AsyncFnOnce() -> anyhow::Result<()>,
        renewed: impl AsyncFnOnce() -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let node = &self.cluster.nodes()[0];
        let step = |step, id: &str| self.cluster.authority(node, "x509", step, id);
        let shown = self
            .cluster
            .json(node, &["localauthority", "x509", "show"])?;
        let old = shown["active"]["authority_id"]
            .as_str()
            .context("an authority")?;
        let new = step("prepare", "")?;
        trusted().await?;
        step("activate", &new)?;
        step("taint", old)?;
        renewed().await?;
        self.until(&format!(
            "chancery localauthority x509 revoke -authorityID {old}"
        ))
        .await?;
        Ok(())
    }

    /// The ends of the logs of the agent and of the background scripts.
    pub fn logs(&self) -> String {
        let background = std::fs::read_to_string(self.path("log")).unwrap_or_default();
        let end = |log: &str| {
            let lines: Vec<_> = log.lines().collect();
            lines[lines.len().saturating_sub(15)..].join("\n")
        };
        format!(
            "agent:\n{}\nothers:\n{}",
            end(&self.host.log()),
            end(&background)
        )
    }

    /// Checks that the test has used every block of the section.
    ///
    /// # Errors
    /// It has not.
    pub fn finish(self) -> anyhow::Result<()> {
        self.pages.finish()
    }
}

/// A script that is killed with its children when this value is dropped.
pub struct Background(Child);

impl Background {
    /// The ID of its first process.
    pub fn id(&self) -> u32 {
        self.0.id()
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        let group = Pid::from_child(&self.0);
        // First politely: some programs have children in other process groups.
        let _ = kill_process_group(group, Signal::TERM);
        let _ = self.0.wait();
        let _ = kill_process_group(group, Signal::KILL);
    }
}
