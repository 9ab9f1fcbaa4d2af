//! Departments, roles and sign-ins, through the command line of their users.

mod console;
pub(crate) mod issuer;
mod limits;
mod members;
mod nested;
mod platforms;
mod providers;
mod real;
mod recipes;
mod secrets;
mod sets;
mod sharing;

use std::io::Write as _;
use std::process::{Command, Output, Stdio};

use anyhow::{Context as _, ensure};
use chancery_tests::cluster::{Cluster, LIMIT, bin_dir, text};
use serde_json::Value;

/// The arguments of a command line. `@` stands for the start of a SPIFFE ID.
fn words(line: &str) -> Vec<String> {
    let words = line.split_whitespace();
    words
        .map(|word| word.replace('@', "spiffe://example.org"))
        .collect()
}

/// Something that runs `chancery`.
trait Terminal {
    fn command(&self) -> anyhow::Result<Command>;

    fn run(&self, line: &str) -> anyhow::Result<Output> {
        Ok(self.command()?.args(words(line)).output()?)
    }

    /// The standard output of a command that succeeds.
    fn ok(&self, line: &str) -> anyhow::Result<String> {
        let output = self.run(line)?;
        ensure!(output.status.success(), "{line}: {}", text(&output));
        Ok(String::from_utf8(output.stdout)?)
    }

    /// Checks that a command succeeds and mentions `what`, also on standard error.
    fn says(&self, line: &str, what: &str) -> anyhow::Result<String> {
        let output = self.run(line)?;
        let said = text(&output);
        ensure!(
            output.status.success() && said.contains(what),
            "{line}: no success with {what:?}: {said}"
        );
        Ok(said)
    }

    fn value(&self, line: &str) -> anyhow::Result<Value> {
        Ok(serde_json::from_str(
            &self.ok(&format!("{line} -output json"))?,
        )?)
    }

    /// All output of a command that fails and mentions `why`.
    fn refused(&self, line: &str, why: &str) -> anyhow::Result<String> {
        let output = self.run(line)?;
        let said = text(&output);
        ensure!(
            !output.status.success() && said.contains(why),
            "{line}: no error with {why:?}: {said}"
        );
        Ok(said)
    }

    /// Creates an entry for this user's processes. Returns its ID.
    fn register(&self, flags: &str) -> anyhow::Result<String> {
        let uid = rustix::process::geteuid().as_raw();
        let created = self.value(&format!("entry create -selector unix:uid:{uid} {flags}"))?;
        let id = created["results"][0]["entry"]["id"].as_str();
        Ok(id.with_context(|| created.to_string())?.to_owned())
    }

    /// Creates a join token whose agent has this alias.
    fn join_token(&self, alias: &str) -> anyhow::Result<String> {
        let created = self.value(&format!("token generate -spiffeID {alias}"))?;
        Ok(created["value"].as_str().context("a token")?.to_owned())
    }
}

/// The admin socket of the first node.
impl Terminal for Cluster {
    fn command(&self) -> anyhow::Result<Command> {
        let mut command = Command::new(bin_dir()?.join("chancery"));
        command.env("SPIRE_SERVER_PRIVATE_SOCKET", &self.nodes()[0].admin_socket);
        Ok(command)
    }
}

/// A machine with a context for a cluster.
struct Laptop(tempfile::TempDir);

impl Terminal for Laptop {
    fn command(&self) -> anyhow::Result<Command> {
        let mut command = Command::new(bin_dir()?.join("chancery"));
        command.env("XDG_CONFIG_HOME", self.0.path());
        Ok(command)
    }
}

impl Laptop {
    /// It knows only the address of the first node.
    fn new(cluster: &Cluster) -> anyhow::Result<Self> {
        let laptop = Self(tempfile::tempdir()?);
        let (server, bundle) = (&cluster.nodes()[0].api, cluster.dir().join("bundle.pem"));
        laptop.ok(&format!(
            "context add test -server {server} -trustBundle {} -use",
            bundle.display()
        ))?;
        Ok(laptop)
    }

    fn login(&self, provider: &str, token: &str) -> anyhow::Result<Output> {
        let mut command = self.command()?;
        command.args(["login", "-provider", provider, "-tokenFile", "-"]);
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()?;
        child
            .stdin
            .take()
            .context("stdin")?
            .write_all(token.as_bytes())?;
        Ok(child.wait_with_output()?)
    }
}
