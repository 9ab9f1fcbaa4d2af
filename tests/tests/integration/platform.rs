//! A server and an agent run as users of their own, with secrets and volumes as systemd and
//! Kubernetes provide them.

use std::fs::{self, File, Permissions};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context as _, ensure};
use chancery_tests::cluster::{Cluster, LIMIT, Options, bin_dir, eventually, text};
use chancery_tests::host::Setup as HostSetup;
use chancery_tests::tls::connect_admin;
use rustix::fs::{XattrFlags, setxattr};
use rustix::process::{Pid, Signal, kill_process};

use super::bad_input::{Setup, http_code};

/// The service's user, and its `fsGroup`.
const USER: u32 = 23_001;
const GROUP: u32 = 23_002;
const WARNING: &str = "permissions were too open";

/// A process of the service's user; killed on drop.
struct Service {
    process: Child,
    log: PathBuf,
}

/// A command that runs as the service's user, who may have no access to the program's folder.
fn command(program: &str) -> anyhow::Result<(Command, File)> {
    let file = File::open(bin_dir()?.join(program))?;
    let mut command = Command::new(format!("/proc/self/fd/{}", file.as_raw_fd()));
    command.uid(USER).gid(GROUP).stdin(Stdio::null());
    Ok((command, file))
}

impl Service {
    fn start(program: &str, args: &[&str], config: &Path) -> anyhow::Result<Self> {
        let log = config.with_extension("log");
        let (mut command, _program) = command(program)?;
        let process = command
            .args(args)
            .arg(config)
            .stdout(Stdio::null())
            .stderr(File::create(&log)?)
            .spawn()?;
        Ok(Self { process, log })
    }

    fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// Stops the process and returns its log.
    fn stop(mut self) -> anyhow::Result<String> {
        let pid = i32::try_from(self.process.id())?;
        let pid = Pid::from_raw(pid).context("a process id")?;
        kill_process(pid, Signal::TERM)?;
        self.process.wait()?;
        Ok(self.log())
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// A folder that the service's user can enter.
fn home() -> anyhow::Result<tempfile::TempDir> {
    ensure!(
        rustix::process::geteuid().is_root(),
        "processes of other users are started: run the tests as root"
    );
    let mut home = tempfile::Builder::new();
    let home = home.prefix("chancery-platform-");
    Ok(home.permissions(Permissions::from_mode(0o755)).tempdir()?)
}

/// A folder owned by the service's user.
fn own_folder(path: &Path) -> anyhow::Result<()> {
    fs::create_dir(path)?;
    Ok(chown(path, Some(USER), Some(GROUP))?)
}

/// A secret as systemd's `LoadCredential=` provides it: owned by root, mode 0440, with an ACL entry
/// for the user.
fn credential(path: &Path, content: &str) -> anyhow::Result<()> {
    const VERSION: u32 = 2;
    const NO_ID: u32 = u32::MAX;
    const READ: u16 = 4;
    fs::write(path, content)?;
    let mut acl = VERSION.to_le_bytes().to_vec();
    // Owner, the user, group, mask, others.
    for (tag, rights, id) in [
        (0x01_u16, READ, NO_ID),
        (0x02, READ, USER),
        (0x04, 0, NO_ID),
        (0x10, READ, NO_ID),
        (0x20, 0, NO_ID),
    ] {
        acl.extend(tag.to_le_bytes());
        acl.extend(rights.to_le_bytes());
        acl.extend(id.to_le_bytes());
    }
    setxattr(path, "system.posix_acl_access", &acl, XattrFlags::empty())
        .context("the folder for temporary files has no ACLs")?;
    let found = fs::metadata(path)?;
    ensure!((found.uid(), found.mode() & 0o7777) == (0, 0o440));
    Ok(())
}

/// A volume as Kubernetes first mounts it: owned by root, with the file system's own files.
fn volume(path: &Path) -> anyhow::Result<()> {
    fs::create_dir_all(path.join("lost+found"))?;
    fs::set_permissions(path.join("lost+found"), Permissions::from_mode(0o700))?;
    mount(path)
}

/// Gives the group all permissions, as each mount with `fsGroup` does.
fn mount(path: &Path) -> anyhow::Result<()> {
    let found = fs::symlink_metadata(path)?;
    std::os::unix::fs::lchown(path, None, Some(GROUP))?;
    let more = if found.is_dir() { 0o2770 } else { 0o660 };
    fs::set_permissions(path, Permissions::from_mode(found.mode() & 0o7777 | more))?;
    if found.is_dir() {
        for entry in fs::read_dir(path)? {
            mount(&entry?.path())?;
        }
    }
    Ok(())
}

/// Files that other users can access by their mode, at any depth.
fn open_files(path: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let mode = fs::symlink_metadata(path)?.mode();
    if mode & 0o077 == 0 {
        return Ok(Vec::new());
    }
    let mut open = vec![path.to_owned()];
    if path.is_dir() {
        for entry in fs::read_dir(path)? {
            open.extend(open_files(&entry?.path())?);
        }
    }
    Ok(open)
}

#[tokio::test]
async fn server_start_with_open_permissions_restricts_files() -> anyhow::Result<()> {
    let home = home()?;
    let at = |name: &str| home.path().join(name);
    credential(&at("passphrase"), "0123456789abcdef\n")?;
    for name in ["volume", "keys"] {
        volume(&at(name))?;
    }
    own_folder(&at("run"))?;
    let setup = Setup::new()?;
    let more = format!(
        "[cluster]\npeers = [\"127.0.0.1:{}\"]\n[keys]\nbackend = \"disk\"\n[keys.disk]\ndirectory = \"{}\"\npassphrase_file = \"{}\"\n",
        setup.ports[1],
        at("keys").display(),
        at("passphrase").display(),
    );
    let config = at("chancery.toml");
    let text_of = setup.text(&more);
    let text_of = text_of.replace(
        &setup.data_dir().display().to_string(),
        &at("volume/data").display().to_string(),
    );
    let text_of = text_of.replace(
        &setup.socket().display().to_string(),
        &at("run/api.sock").display().to_string(),
    );
    fs::write(&config, text_of)?;
    let serve = async || {
        let server = Service::start("chancery", &["server", "run", "-config"], &config)?;
        let health = format!("127.0.0.1:{}", setup.ports[3]);
        let ready = || async { Ok((http_code(&health, "/ready")? == 200).then_some(())) };
        let ready = eventually("the server", LIMIT, ready).await;
        ready.with_context(|| server.log())?;
        server.stop()
    };
    let log = serve().await?;
    ensure!(!log.contains(WARNING), "{log}");

    for name in ["volume", "keys"] {
        mount(&at(name))?;
    }
    let mut opened = open_files(&at("volume/data"))?;
    opened.sort();
    ensure!(opened.len() > 10, "{opened:?}");
    let (mut validate, _program) = command("chancery")?;
    let validate = validate
        .args(["server", "validate", "-config"])
        .arg(&config);
    let output = validate.output()?;
    ensure!(output.status.success(), "{}", text(&output));
    let mut open = open_files(&at("volume/data"))?;
    open.sort();
    ensure!(open == opened, "`server validate` changed permissions");

    let log = serve().await?;
    ensure!(log.matches(WARNING).count() == 1, "{log}");
    for place in ["volume/data", "keys"] {
        ensure!(log.contains(&at(place).display().to_string()), "{log}");
    }
    ensure!(open_files(&at("volume/data"))?.is_empty());
    // The server does not own the root of a volume and cannot change it.
    let root = [at("keys"), at("keys/lost+found")];
    let mut open = open_files(&at("keys"))?;
    open.sort();
    ensure!(open == root, "{open:?}");
    let log = serve().await?;
    ensure!(!log.contains(WARNING), "{log}");
    Ok(())
}

#[tokio::test]
async fn agent_start_with_open_permissions_restricts_files() -> anyhow::Result<()> {
    let cluster = Cluster::start(&Options {
        nodes: 1,
        keys: "memory",
        ..Options::default()
    })?;
    let home = home()?;
    let at = |name: &str| home.path().join(name);
    let bundle = at("bundle.pem");
    fs::write(&bundle, fs::read(HostSetup::of(&cluster).bundle)?)?;
    // As in a secret volume with `fsGroup`.
    let token = cluster.token(&cluster.nodes()[0]).await?;
    fs::write(at("token"), format!("Token: {token}\n"))?;
    chown(at("token"), Some(0), Some(GROUP))?;
    fs::set_permissions(at("token"), Permissions::from_mode(0o440))?;
    volume(&at("volume"))?;
    own_folder(&at("run"))?;
    let config = at("agent.toml");
    let path = |name: &str| at(name).display().to_string();
    fs::write(
        &config,
        format!(
            "trust_domain = 'example.org'\nservers = '{}'\ntrust_bundle_path = '{}'\njoin_token_file = '{}'\n\
             data_dir = '{}'\nsocket_path = '{}'\n",
            cluster.nodes()[0].api,
            bundle.display(),
            path("token"),
            path("volume/data"),
            path("run/public/api.sock"),
        ),
    )?;
    let serve = async || {
        let agent = Service::start("chancery-agent", &["run", "-config"], &config)?;
        let socket = at("run/public/api.sock");
        let serves = || async { Ok(connect_admin(&socket).await.ok()) };
        let serves = eventually("the agent", LIMIT, serves).await;
        serves.with_context(|| agent.log())?;
        // The agent saves this file in the background.
        let saved = || async { Ok(fs::metadata(at("volume/data/agent.cluster.json")).ok()) };
        eventually("the cluster's ID", LIMIT, saved).await?;
        let mode = fs::metadata(at("run/public"))?.mode();
        ensure!(mode & 0o7777 == 0o755, "{mode:o}");
        agent.stop()
    };
    let log = serve().await?;
    ensure!(!log.contains(WARNING), "{log}");
    mount(&at("volume"))?;
    ensure!(open_files(&at("volume/data"))?.len() >= 5);
    let log = serve().await?;
    ensure!(log.matches(WARNING).count() == 1, "{log}");
    ensure!(open_files(&at("volume/data"))?.is_empty());
    let log = serve().await?;
    ensure!(!log.contains(WARNING), "{log}");
    Ok(())
}
