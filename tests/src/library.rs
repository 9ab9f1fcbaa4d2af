//! A workload that uses a published SPIFFE library and takes requests on standard input;
//! `tests/interop/workloads/README.md` lists them.

use std::collections::BTreeSet;
use std::process::{Command, Stdio};

use anyhow::{Context as _, bail, ensure};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout};

use crate::cluster::{LIMIT, bin_dir, root, text};
use crate::host::Host;

/// The Rust workload, which is built with the tests.
///
/// # Errors
/// The folder of the binaries is missing.
pub fn in_rust() -> anyhow::Result<Command> {
    Ok(Command::new(bin_dir()?.join("chancery-workload")))
}

/// Where `scripts/workloads` installed the programs of a language: `java` or `python`.
///
/// # Errors
/// They cannot be installed.
pub fn installed(language: &str) -> anyhow::Result<String> {
    let output = Command::new(root().join("scripts/workloads")).output()?;
    ensure!(output.status.success(), "{}", text(&output));
    let places = String::from_utf8(output.stdout)?;
    let mut lines = places.lines();
    let place = lines.find_map(|line| line.strip_prefix(language)?.strip_prefix(' '));
    let place = place.with_context(|| format!("scripts/workloads names no {language}: {places}"));
    Ok(place?.to_owned())
}

/// A workload's current identity and bundle.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct State {
    /// Its SPIFFE ID.
    pub id: String,
    /// Serial number of its certificate, in hex.
    pub serial: String,
    /// Roots in the bundle of its trust domain.
    pub roots: usize,
    /// Keys for JWT-SVIDs in it.
    pub keys: usize,
}

/// A running workload. Stops when dropped.
pub struct Workload {
    /// Hint of its entry, which is also its programming language if a test runs several.
    pub language: &'static str,
    child: Child,
    stdin: ChildStdin,
    answers: Lines<BufReader<ChildStdout>>,
}

impl Workload {
    /// Starts a workload of an agent. It uses the identity whose entry has this hint.
    ///
    /// # Errors
    /// It does not start.
    pub fn start(host: &Host, language: &'static str, command: Command) -> anyhow::Result<Self> {
        let log = host.dir().join(format!("{language}.log"));
        let socket = format!("unix://{}", host.socket().display());
        let mut child = tokio::process::Command::from(command)
            .arg(language)
            .env("SPIFFE_ENDPOINT_SOCKET", socket)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(std::fs::File::create(log)?)
            .kill_on_drop(true)
            .spawn()
            .with_context(|| format!("the workload in {language}"))?;
        Ok(Self {
            language,
            stdin: child.stdin.take().context("its input")?,
            answers: BufReader::new(child.stdout.take().context("its output")?).lines(),
            child,
        })
    }

    /// Sends a request. Returns the answer, or the error that the workload reports.
    ///
    /// # Errors
    /// The workload has exited, does not answer in time, or sends something else.
    pub async fn ask(&mut self, request: &str) -> anyhow::Result<Result<String, String>> {
        let asked = async {
            let request = format!("{request}\n");
            self.stdin.write_all(request.as_bytes()).await?;
            self.answers
                .next_line()
                .await?
                .context("the workload has exited")
        };
        let answer = tokio::time::timeout(LIMIT, asked).await;
        let said = || format!("{}, asked: {request}", self.language);
        let answer = answer.with_context(said)?.with_context(said)?;
        match answer.split_once(' ') {
            Some(("ok", value)) => Ok(Ok(value.to_owned())),
            Some(("error", why)) => Ok(Err(why.to_owned())),
            _ => bail!("{}: {answer}", said()),
        }
    }

    /// [`Self::ask`], with a reported error as `Err`.
    ///
    /// # Errors
    /// As [`Self::ask`], and errors that the workload reports.
    pub async fn get(&mut self, request: &str) -> anyhow::Result<String> {
        let answer = self.ask(request).await?;
        answer.map_err(|why| anyhow::anyhow!("{}, asked: {request}: {why}", self.language))
    }

    /// Its current state.
    ///
    /// # Errors
    /// As [`Self::get`].
    pub async fn state(&mut self) -> anyhow::Result<State> {
        let answer = self.get("state").await?;
        let words: Vec<_> = answer.split(' ').collect();
        let [id, serial, roots, keys] = words.as_slice() else {
            bail!(
                "{}: expected a state of four words, not {answer}",
                self.language
            );
        };
        Ok(State {
            id: (*id).to_owned(),
            serial: (*serial).to_owned(),
            roots: roots.parse()?,
            keys: keys.parse()?,
        })
    }

    /// Inodes of its Unix sockets, to the agent and others. A new connection has a new inode.
    ///
    /// # Errors
    /// The workload has exited.
    pub fn sockets(&self) -> anyhow::Result<BTreeSet<String>> {
        let process = self.child.id().context("the workload has exited")?;
        let listed = std::fs::read_to_string(format!("/proc/{process}/net/unix"))?;
        let unix: BTreeSet<_> = listed
            .lines()
            .filter_map(|line| line.split_whitespace().nth(6))
            .collect();
        let mut own = BTreeSet::new();
        for file in std::fs::read_dir(format!("/proc/{process}/fd"))? {
            // The descriptor may have been closed since.
            let Ok(target) = std::fs::read_link(file?.path()) else {
                continue;
            };
            let target = target.to_string_lossy();
            let socket = target
                .strip_prefix("socket:[")
                .and_then(|s| s.strip_suffix(']'));
            own.extend(socket.filter(|s| unix.contains(s)).map(str::to_owned));
        }
        Ok(own)
    }
}
