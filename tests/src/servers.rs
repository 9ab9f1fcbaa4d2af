//! Servers on hosts as the Debian package leaves them: files where its unit has them, and a service
//! that runs as an unprivileged user. Each host is a folder, and its ports are on loopback.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use anyhow::{Context as _, ensure};
use rustix::process::{Signal, geteuid};

use crate::cluster::{Ports, bin_dir, root, text};

/// The service's user, if the test can change users: the one of the container images. It has no name
/// on this machine.
const USER: &str = "65532";
/// Folders of the package and of the runbooks. On a test host they are below its folder.
const FOLDERS: [&str; 8] = [
    "/etc/chancery",
    "/etc/credstore",
    "/etc/softhsm",
    "/root/",
    "/run/chancery",
    "/run/credentials",
    "/var/backups",
    "/var/lib/",
];
const PORTS_EACH: u16 = 3;

/// Hosts with the package installed. Dropping them stops the servers.
pub struct Servers {
    dir: tempfile::TempDir,
    ports: Ports,
    hosts: usize,
}

/// One of them.
#[derive(Clone)]
pub struct Server {
    /// From 1, as in the names `node-1.example.org`.
    pub number: usize,
    /// Folder with the host's files.
    dir: PathBuf,
    first_port: u16,
}

impl Servers {
    /// Installs the server on some hosts. No service runs yet.
    ///
    /// # Errors
    /// The files cannot be created.
    pub fn install(hosts: usize) -> anyhow::Result<Self> {
        // Root refuses an admin socket of another user below a folder where everybody can write.
        let parent = match geteuid().is_root() {
            true => PathBuf::from("/var/cache"),
            false => std::env::temp_dir(),
        };
        let dir = tempfile::Builder::new()
            .prefix("chancery-hosts-")
            // The service's user must reach its files.
            .permissions(Permissions::from_mode(0o755))
            .tempdir_in(parent)?;
        let servers = Self {
            dir,
            ports: Ports::reserve()?,
            hosts,
        };
        let programs = servers.dir.path().join("bin");
        fs::create_dir(&programs)?;
        // Other users may have no access to the build folder.
        let (built, installed) = (bin_dir()?.join("chancery"), programs.join("chancery"));
        fs::hard_link(&built, &installed).or_else(|_| fs::copy(&built, &installed).map(drop))?;
        for name in ["systemctl", "runuser"] {
            fs::copy(
                root().join("tests/src/servers").join(name),
                programs.join(name),
            )?;
        }
        for server in servers.all() {
            server.install()?;
        }
        Ok(servers)
    }

    /// A host by its number, from 1.
    pub fn server(&self, number: usize) -> Server {
        let before = u16::try_from(number - 1).unwrap_or(u16::MAX);
        Server {
            number,
            dir: self.dir.path().join(format!("node-{number}")),
            first_port: self.ports.first() + before * PORTS_EACH,
        }
    }

    /// All hosts.
    pub fn all(&self) -> impl Iterator<Item = Server> + '_ {
        (1..=self.hosts).map(|number| self.server(number))
    }

    /// The addresses for `[cluster] peers`, of the first `count` hosts.
    pub fn peers(&self, count: usize) -> String {
        let peers = (1..=count).map(|number| format!("\"{}\"", self.server(number).peer()));
        format!("peers = [{}]", peers.collect::<Vec<_>>().join(", "))
    }
}

impl Drop for Servers {
    fn drop(&mut self) {
        for server in self.all() {
            let pid = fs::read_to_string(server.dir.join("run/pid")).unwrap_or_default();
            if let Ok(pid) = pid.trim().parse() {
                let _ = crate::cluster::kill(pid, Signal::KILL);
            }
        }
    }
}

/// The service's user as chown(1) takes it.
pub fn user() -> String {
    match geteuid() {
        root if root.is_root() => USER.to_owned(),
        present => present.as_raw().to_string(),
    }
}

impl Server {
    fn install(&self) -> anyhow::Result<()> {
        for folder in [
            "etc/chancery",
            "etc/credstore",
            "etc/softhsm",
            "root",
            "run/credentials",
            "var/backups",
            "var/lib",
        ] {
            fs::create_dir_all(self.dir.join(folder))?;
        }
        // As deploy/debian/chancery.tmpfiles.
        for folder in ["var/lib/chancery", "var/lib/chancery-keys"] {
            let folder = self.dir.join(folder);
            fs::create_dir(&folder)?;
            fs::set_permissions(&folder, Permissions::from_mode(0o700))?;
            let owner = Some(user().parse()?);
            std::os::unix::fs::chown(&folder, owner, owner)?;
        }
        let unit = fs::read_to_string(root().join("deploy/debian/chancery.service"))?;
        let program = self.dir.with_file_name("bin/chancery");
        let unit = self.local(&unit);
        let unit = unit.replace("/usr/bin/chancery", &program.display().to_string());
        fs::write(self.dir.join("unit"), unit)?;
        self.note_ready()
    }

    /// Creates the file `run/ready` when the server notifies its service manager.
    fn note_ready(&self) -> anyhow::Result<()> {
        let path = self.dir.join("run/notify");
        let socket = UnixDatagram::bind(&path)?;
        fs::set_permissions(&path, Permissions::from_mode(0o666))?;
        let ready = self.dir.join("run/ready");
        std::thread::spawn(move || {
            let mut message = [0; 4096];
            while let Ok(length) = socket.recv(&mut message) {
                let is_ready = message[..length].starts_with(b"READY=1");
                if is_ready && fs::write(&ready, "").is_err() {
                    // The host was removed.
                    return;
                }
            }
        });
        Ok(())
    }

    /// Its address for peers.
    pub fn peer(&self) -> String {
        format!("127.0.0.1:{}", self.first_port + 1)
    }

    /// Its address for metrics and health.
    pub fn status_address(&self) -> String {
        format!("127.0.0.1:{}", self.first_port + 2)
    }

    /// A file of this host.
    pub fn path(&self, file: &str) -> PathBuf {
        self.dir.join(file.trim_start_matches('/'))
    }

    /// Its admin socket.
    pub fn socket(&self) -> PathBuf {
        self.path("/run/chancery/api.sock")
    }

    /// The last lines of the server's log, for the message of a failed test.
    pub fn log(&self) -> String {
        let log = fs::read_to_string(self.dir.join("log")).unwrap_or_default();
        let last: Vec<_> = log.lines().rev().take(15).collect();
        let last: Vec<_> = last.into_iter().rev().collect();
        format!("--- node-{}\n{}\n", self.number, last.join("\n"))
    }

    /// A text of the documentation with the paths and the user of this host.
    fn local(&self, text: &str) -> String {
        let here = self.dir.display();
        let mut text = text.replace("chown chancery ", &format!("chown {} ", user()));
        for folder in FOLDERS {
            text = text.replace(folder, &format!("{here}{folder}"));
        }
        text
    }

    /// Writes the sample configuration with this host's addresses, `cluster` in place of the list of
    /// peers, and `keys` in place of the sections for keys, unless it is empty.
    ///
    /// # Errors
    /// The sample does not have these parts.
    pub fn configure(&self, cluster: &str, keys: &str) -> anyhow::Result<()> {
        let sample = fs::read_to_string(root().join("deploy/chancery.example.toml"))?;
        let (before, rest) = sample.split_once("peers = [").context("no list of peers")?;
        let (_, after) = rest.split_once("]\n").context("the list has no end")?;
        let api = format!("\"127.0.0.1:{}\"", self.first_port);
        let status = format!("\"{}\"", self.status_address());
        let mut text = format!("{before}{cluster}\n{after}");
        if !keys.is_empty() {
            let (before, rest) = text.split_once("[keys]\n").context("no section for keys")?;
            let (_, after) = rest.split_once("\n#").context("nothing after the keys")?;
            text = format!("{before}{keys}\n#{after}");
        }
        let text = text
            .replace("\"0.0.0.0:8081\"", &api)
            .replace("\"node-1.example.org:8081\"", &api)
            .replace("\"0.0.0.0:8082\"", &format!("\"{}\"", self.peer()))
            .replace(
                "\"node-1.example.org:8082\"",
                &format!("\"{}\"", self.peer()),
            )
            .replace("\"127.0.0.1:8083\"", &status);
        fs::write(self.path("/etc/chancery/chancery.toml"), self.local(&text))?;
        Ok(())
    }

    /// Runs commands of the documentation as the administrator of this host, in a session that keeps
    /// its variables. Returns what they printed.
    ///
    /// # Errors
    /// A command fails; the error has the output and the server's log.
    pub fn run(&self, commands: &str) -> anyhow::Result<String> {
        let output = self.output(commands)?;
        ensure!(
            output.status.success(),
            "on node-{}: {commands}\n{}{}",
            self.number,
            text(&output),
            self.log()
        );
        Ok(text(&output))
    }

    /// As [`Self::run`], whatever the exit code.
    ///
    /// # Errors
    /// The shell does not start.
    pub fn output(&self, commands: &str) -> anyhow::Result<Output> {
        let programs = self.dir.with_file_name("bin");
        let search = std::env::var("PATH")?;
        let session = self.dir.join("session");
        let session = session.display();
        let script = format!(
            "[ ! -e {session} ] || . {session}\nset -a\n{}\nset +a\nexport -p >{session}\n",
            self.local(commands)
        );
        let user = if geteuid().is_root() { USER } else { "" };
        let output = Command::new("bash")
            .args(["-euo", "pipefail", "-c", &script])
            .env("PATH", format!("{}:{search}", programs.display()))
            .env("TEST_HOST", &self.dir)
            .env("TEST_USER", user)
            .env("SOFTHSM2_CONF", self.path("/etc/softhsm/softhsm2.conf"))
            .env_remove("SPIRE_SERVER_PRIVATE_SOCKET")
            .current_dir(self.path("/root"))
            .stdin(Stdio::null())
            .output()?;
        Ok(output)
    }

    /// Copies a file of this host to another one.
    ///
    /// # Errors
    /// The system's.
    pub fn copy(&self, file: &str, to: &Self, name: &str) -> anyhow::Result<()> {
        fs::copy(self.path(file), to.path(name))?;
        Ok(())
    }

    /// Path of the folder with the host's files.
    pub fn dir(&self) -> &Path {
        &self.dir
    }
}

/// Folder with the programs of the newest installed PostgreSQL.
///
/// # Errors
/// None is installed.
pub fn postgres_programs() -> anyhow::Result<PathBuf> {
    let versions = std::fs::read_dir("/usr/lib/postgresql")
        .into_iter()
        .flatten();
    let folders = versions.flatten().map(|version| version.path().join("bin"));
    let newest = folders.filter(|bin| bin.join("postgres").is_file()).max();
    newest.context("no /usr/lib/postgresql/*/bin/postgres: `make setup` installs it")
}
