//! Runs each block of `docs/guides/agent/services.md#postgresql`: a real PostgreSQL server and its clients, all with
//! SVIDs in files that `exec` keeps current.

use std::io::{BufRead as _, BufReader, Lines, Write as _};
use std::os::unix::fs::chown;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use chancery_tests::cluster::{Cluster, LIMIT, Options, Ports, bin_dir, count, eventually, text};
use chancery_tests::host::Host;
use chancery_tests::notify::Manager;
use chancery_tests::pages::Pages;
use rustix::process::{Pid, Signal, kill_process_group};

const PAGE: &str = "docs/guides/agent/services.md#postgresql";
const SERIAL: &str =
    "SELECT current_user, client_dn, client_serial FROM pg_stat_ssl WHERE pid = pg_backend_pid();";

/// A user of the page. If the test cannot switch users, all run as the current one and differ only
/// by their SPIFFE IDs.
#[derive(Clone, Copy)]
struct User {
    uid: u32,
    gid: u32,
}

impl User {
    fn named(name: &str) -> anyhow::Result<Self> {
        let (uid, gid) = (rustix::process::geteuid(), rustix::process::getegid());
        if !uid.is_root() {
            let (uid, gid) = (uid.as_raw(), gid.as_raw());
            return Ok(Self { uid, gid });
        }
        let users = std::fs::read_to_string("/etc/passwd")?;
        let fields = users
            .lines()
            .map(|line| line.split(':').collect::<Vec<_>>());
        let user = fields.into_iter().find(|fields| fields[0] == name);
        let user = user.with_context(|| format!("there is no user {name}"))?;
        Ok(Self {
            uid: user[2].parse()?,
            gid: user[3].parse()?,
        })
    }

    fn run(self, command: &mut Command) -> &mut Command {
        match rustix::process::geteuid().is_root() {
            true => command.uid(self.uid).gid(self.gid),
            false => command,
        }
    }
}

/// The host that the page describes, with paths and a port of its own.
struct Setup {
    cluster: Cluster,
    host: Host,
    programs: PathBuf,
    ports: Ports,
}

impl Setup {
    async fn new() -> anyhow::Result<Self> {
        let programs = chancery_tests::servers::postgres_programs()?;
        let cluster = Cluster::start(&Options {
            nodes: 1,
            keys: "memory",
            ..Options::default()
        })?;
        let host = Host::start(&cluster).await?;
        // Other users may have no access to the build folder.
        let bin = host.dir().join("bin");
        std::fs::create_dir(&bin)?;
        std::fs::copy(
            bin_dir()?.join("chancery-agent"),
            bin.join("chancery-agent"),
        )?;
        let postgres = User::named("postgres")?;
        let home = host.dir().join("postgresql");
        std::fs::create_dir(&home)?;
        chown(&home, Some(postgres.uid), Some(postgres.gid))?;
        Ok(Self {
            cluster,
            host,
            programs,
            ports: Ports::reserve()?,
        })
    }

    fn home(&self) -> PathBuf {
        self.host.dir().join("postgresql")
    }

    /// A block of the page, adapted to this host.
    fn block(&self, pages: &mut Pages, start: &str) -> anyhow::Result<String> {
        let path = |path: PathBuf| path.display().to_string();
        let parent = format!("spiffe://example.org{}", self.host.parent());
        let address = format!(
            "host=db.example.org hostaddr=127.0.0.1 port={}",
            self.ports.first()
        );
        Ok(pages
            .block(PAGE, start)?
            .replace("spiffe://example.org/host", &parent)
            .replace(
                "/run/chancery-agent/public/api.sock",
                &path(self.host.socket()),
            )
            .replace(
                "/run/chancery-svid/postgresql@15-main",
                &path(self.home().join("svid")),
            )
            .replace(
                "/run/postgresql/15-main.pid",
                &path(self.home().join("pid")),
            )
            .replace("/etc/postgresql/15/main", &path(self.configuration()))
            .replace("host=db.example.org", &address))
    }

    /// The newest installed version, such as `15`.
    fn version(&self) -> String {
        let folder = self.programs.parent().and_then(Path::file_name);
        folder.unwrap_or_default().to_string_lossy().into_owned()
    }

    /// The folder with the configuration of Debian's cluster `main`.
    fn configuration(&self) -> PathBuf {
        self.home().join("etc").join(self.version()).join("main")
    }

    /// A shell with the page's programs in its PATH.
    fn shell(&self, user: User, script: &str) -> anyhow::Result<Command> {
        let mut command = Command::new("bash");
        let search = std::env::var("PATH")?;
        let (own, chancery) = (self.host.dir().join("bin"), bin_dir()?);
        let path = format!("{}:{}:{search}", own.display(), chancery.display());
        command
            .args(["-euc", script])
            .env("PATH", path)
            // libpq looks for client certificates in the home folder.
            .env("HOME", self.host.dir())
            .env(
                "SPIRE_SERVER_PRIVATE_SOCKET",
                &self.cluster.nodes()[0].admin_socket,
            )
            .current_dir(self.host.dir())
            .stdin(Stdio::null());
        user.run(&mut command);
        Ok(command)
    }

    /// Runs a script that must succeed; returns its output.
    fn run(&self, user: User, script: &str) -> anyhow::Result<String> {
        let output = self.shell(user, script)?.output()?;
        ensure!(output.status.success(), "{script}: {}", text(&output));
        Ok(String::from_utf8(output.stdout)?)
    }

    /// Creates a cluster as Debian does, configures it, and starts the server after `exec` is ready, as
    /// systemd would.
    fn server(&self, pages: &mut Pages) -> anyhow::Result<Server> {
        let postgres = User::named("postgres")?;
        let (home, version) = (self.home(), self.version());
        let here = home.display();
        self.run(
            postgres,
            &format!(
                "PG_CLUSTER_CONF_ROOT={here}/etc pg_createcluster -d {here}/data -s {here} -l {here}/log -p {} \
                 {version} main -- -U postgres --no-sync",
                self.ports.first()
            ),
        )?;
        for name in ["conf.d/svid.conf", "pg_hba.conf", "pg_ident.conf"] {
            let start = format!("# /etc/postgresql/15/main/{name}");
            std::fs::write(self.configuration().join(name), self.block(pages, &start)?)?;
        }
        let own = format!(
            "listen_addresses = '127.0.0.1'\nexternal_pid_file = '{here}/pid'\nfsync = off\n"
        );
        std::fs::write(self.configuration().join("conf.d/test.conf"), own)?;
        // In single-user mode, since the test may run as a user who cannot log in as postgres.
        let sql = self.block(pages, "CREATE ROLE")?;
        let (programs, configuration) = (self.programs.display(), self.configuration());
        let single = format!(
            "{programs}/postgres --single -D {} postgres <<'SQL'\n{sql}SQL",
            configuration.display()
        );
        self.run(postgres, &single)?;

        let unit = self.block(pages, "# /etc/systemd/system/chancery-svid@")?;
        let setting = |name: &str| {
            let mut values = unit.lines().filter_map(|line| line.strip_prefix(name));
            values
                .next_back()
                .with_context(|| format!("no {name} in {unit}"))
        };
        let user = User::named(setting("User=")?)?;
        // This test is the service manager.
        pages.block(PAGE, "systemctl enable")?;
        let start = format!(
            "export {}; exec chancery-agent exec -socketPath {} -write {here}/svid $FLAGS",
            setting("Environment=")?,
            self.host.socket().display()
        );
        let manager = Manager::listen()?;
        let log = self.host.dir().join("postgres.log");
        let mut command = self.shell(user, &start)?;
        // A process group of its own, so that the test can end all of it.
        command
            .process_group(0)
            .env("NOTIFY_SOCKET", manager.address())
            .stderr(std::fs::File::create(&log)?);
        let mut server = Server {
            processes: vec![command.spawn()?],
            log,
        };
        manager.until("READY=1").with_context(|| server.log())?;
        let start = format!("exec {programs}/postgres -D {}", configuration.display());
        let manager = Manager::listen()?;
        let process = self
            .shell(postgres, &start)?
            .process_group(0)
            .env("NOTIFY_SOCKET", manager.address())
            .stderr(std::fs::File::options().append(true).open(&server.log)?)
            .spawn()?;
        server.processes.push(process);
        manager.until("READY=1").with_context(|| server.log())?;
        Ok(server)
    }

    /// The page's client, run as a user, with a SPIFFE ID and one of the server's names.
    fn client(&self, user: &str, id: &str, server: &str) -> anyhow::Result<Command> {
        let mut pages = Pages::read(&[PAGE.into()])?;
        let block = self.block(&mut pages, "# As www-data")?;
        let block = block
            .replace("\nchancery-agent", "\nexec chancery-agent")
            .replace(
                "spiffe://example.org/web",
                &format!("spiffe://example.org/{id}"),
            )
            .replace("host=db.example.org", &format!("host={server}"));
        let mut command = self.shell(User::named(user)?, &block)?;
        command.env("PSQLRC", "/dev/null").stdin(Stdio::piped());
        Ok(command)
    }

    /// The error that a rejected client receives.
    fn refused(&self, user: &str, id: &str, server: &str) -> anyhow::Result<String> {
        let output = self
            .client(user, id, server)?
            .stdin(Stdio::null())
            .output()?;
        let said = text(&output);
        // psql's exit code for a failed connection.
        ensure!(
            output.status.code() == Some(2),
            "{:?}: {said}",
            output.status
        );
        Ok(said)
    }

    /// Serial number of the server certificate on new connections.
    fn server_serial(&self) -> anyhow::Result<Option<String>> {
        let script = format!(
            "openssl s_client -connect 127.0.0.1:{} -starttls postgres 2>/dev/null | openssl x509 -noout -serial",
            self.ports.first()
        );
        let output = self.shell(User::named("postgres")?, &script)?.output()?;
        let shown = String::from_utf8(output.stdout)?;
        Ok(shown.trim().strip_prefix("serial=").map(str::to_owned))
    }
}

struct Server {
    processes: Vec<Child>,
    log: PathBuf,
}

impl Server {
    fn log(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap_or_default()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // This signal ends PostgreSQL's processes at once.
        for process in &mut self.processes {
            kill_group(process, Signal::QUIT);
        }
    }
}

/// Ends a process group.
fn kill_group(process: &mut Child, signal: Signal) {
    let _ = kill_process_group(Pid::from_child(process), signal);
    let _ = process.wait();
}

/// One `psql` session that stays open while the certificate files change.
struct Session {
    process: Child,
    stdin: ChildStdin,
    lines: Lines<BufReader<ChildStdout>>,
}

impl Session {
    fn start(mut command: Command) -> anyhow::Result<Self> {
        command.process_group(0).stdout(Stdio::piped());
        let mut process = command.spawn()?;
        let mut stdin = process.stdin.take().context("its input")?;
        stdin.write_all(b"\\set QUIET on\n\\pset format unaligned\n\\pset tuples_only on\n")?;
        let stdout = process.stdout.take().context("its output")?;
        let lines = BufReader::new(stdout).lines();
        Ok(Self {
            process,
            stdin,
            lines,
        })
    }

    /// Role, subject and serial number that the server sees on a new connection.
    fn connect(&mut self) -> anyhow::Result<(String, String)> {
        writeln!(self.stdin, "\\connect\n{SERIAL}")?;
        let line = self.lines.next().context("psql ended")??;
        let (who, serial) = line.rsplit_once('|').context("three columns")?;
        Ok((who.to_owned(), serial.to_owned()))
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        // On SIGTERM the agent removes the SVID files.
        kill_group(&mut self.process, Signal::TERM);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn postgresql_accepts_client_svid_across_renewals() -> anyhow::Result<()> {
    let setup = Setup::new().await?;
    let mut pages = Pages::read(&[PAGE.into()])?;
    // As on the page, but with short lifetimes.
    let entries = setup.block(&mut pages, "# On a node of the cluster")?;
    let entries = entries.replace("entry create", "entry create -x509SVIDTTL 20");
    let (postgres, mail) = (User::named("postgres")?, User::named("mail")?);
    let more = entries
        .replace("/web", "/mail")
        .replace("web.", "mail.")
        .replace("user:www-data", "user:mail");
    let more = more.rsplit_once("chancery entry").context("two entries")?.1;
    let nameless = format!(
        "chancery entry{}",
        more.replace("/mail", "/nameless")
            .replace("-dns mail.example.org", "")
    );
    let mut script = format!("{entries}\nchancery entry{more}\n{nameless}");
    if !rustix::process::geteuid().is_root() {
        for name in ["postgres", "www-data", "mail"] {
            script = script.replace(&format!("user:{name}"), &format!("uid:{}", mail.uid));
        }
    }
    // An administrator with access to the node's socket creates the entries.
    let administrator = User {
        uid: rustix::process::geteuid().as_raw(),
        gid: rustix::process::getegid().as_raw(),
    };
    setup.run(administrator, &script)?;
    setup.host.serves().await?;

    let server = setup.server(&mut pages)?;
    pages.block(PAGE, "# As www-data")?;
    pages.finish()?;
    let serving = eventually("the server", LIMIT, || async { setup.server_serial() });
    let first_server = serving.await.with_context(|| server.log())?;
    let mut session = Session::start(setup.client("www-data", "web", "db.example.org")?)?;
    let (who, first_client) = session.connect().with_context(|| server.log())?;
    ensure!(who == "shop|/C=US/O=SPIRE/CN=web.example.org", "{who}");

    let other = setup.refused("mail", "mail", "db.example.org")?;
    ensure!(
        other.contains("certificate authentication failed for user \"shop\""),
        "{other}"
    );
    let nameless = setup.refused("mail", "nameless", "db.example.org")?;
    ensure!(
        nameless.contains("certificate authentication failed"),
        "{nameless}"
    );
    let mistaken = setup.refused("www-data", "web", "other.example.org")?;
    ensure!(mistaken.contains("does not match host name"), "{mistaken}");
    let address = format!(
        "host=127.0.0.1 port={} user=shop dbname=shop sslmode=require",
        setup.ports.first()
    );
    let naked = setup
        .shell(postgres, &format!("psql '{address}'"))?
        .output()?;
    ensure!(
        text(&naked).contains("requires a valid client certificate"),
        "{}",
        text(&naked)
    );

    let (mut servers, mut clients) = (vec![first_server], vec![first_client]);
    for _ in 0..count(1, 10) {
        let renewed = eventually("a renewal of the server", LIMIT, || async {
            Ok(setup
                .server_serial()?
                .filter(|serial| !servers.contains(serial)))
        });
        servers.push(renewed.await.with_context(|| server.log())?);
        let renewed = loop {
            let (who, serial) = session.connect().with_context(|| server.log())?;
            ensure!(who == "shop|/C=US/O=SPIRE/CN=web.example.org", "{who}");
            if !clients.contains(&serial) {
                break serial;
            }
            // Rare: psql exits if it connects at the moment of a renewal.
            tokio::time::sleep(Duration::from_millis(200)).await;
        };
        clients.push(renewed);
    }
    println!("serial numbers of the server {servers:?}, of the client {clients:?}");
    Ok(())
}
