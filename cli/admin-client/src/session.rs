//! The connection between one verb and the server: common flags, calls with a deadline, and output
//! in the chosen format.

use std::collections::BTreeSet;
use std::future::Future;
use std::path::Path;
use std::pin::Pin;
use std::time::Duration;

use chancery_client::wire;
use clap::{Args, ValueEnum};
use prost::Message;
use serde::Serialize;
use tonic::metadata::MetadataMap;
use tonic::{Request, Response, Status};

use crate::channel::Channel;
use crate::error::CliError;
use crate::host::Host;
use crate::paint::Paint;
use crate::target::{Scope, Target, TargetFlags};
use crate::version_check::VersionCheck;
use crate::zone::Zone;
use crate::{notices, output};

/// Deadline of a call.
pub const CALL_DEADLINE: Duration = Duration::from_secs(30);

/// Largest response that is accepted, in bytes. Pages, bundles and entries are much smaller.
pub const ANSWER_BYTES_MAX: usize = 64 << 20;

/// Flags that every verb has.
#[derive(Debug, Args)]
pub struct Common {
    #[allow(missing_docs, reason = "clap would show a doc comment in the help")]
    #[command(flatten)]
    pub target: TargetFlags,
    /// Output format
    #[arg(long, value_enum, ignore_case = true, default_value_t = Format::Pretty)]
    pub output: Format,
}

/// The format of results.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
#[allow(
    missing_docs,
    reason = "with doc comments on the variants, clap prints the long help of every verb"
)]
pub enum Format {
    #[value(alias = "prettyprint")]
    Pretty,
    Json,
    // Only lists accept it.
    #[value(skip)]
    Table,
}

/// The connection of one verb.
pub struct Session<'h, 'p> {
    host: &'h mut Host<'p>,
    format: Format,
    target: Target,
    version: VersionCheck,
    /// Messages from the trailers of the last response.
    notices: Vec<String>,
    /// The notes that were printed. Each appears once, however many calls a verb makes.
    notes: BTreeSet<String>,
}

impl<'h, 'p> Session<'h, 'p> {
    /// Runs `verb` with a session, on a new runtime.
    ///
    /// # Errors
    /// The errors of `verb` and of the common flags.
    pub fn run<T>(
        common: &Common,
        host: &'h mut Host<'p>,
        verb: impl AsyncFnOnce(&mut Session<'h, 'p>) -> Result<T, CliError>,
    ) -> Result<T, CliError> {
        let target = common.target.resolve(Scope::Cluster, host)?;
        Self::run_at(target, common.output, host, verb)
    }

    /// [`Session::run`] for a verb that is about the node that it calls. Over the network, it stays
    /// on one node, and names that node on standard error.
    ///
    /// # Errors
    /// As [`Session::run`].
    pub fn run_on_one_node<T>(
        common: &Common,
        host: &'h mut Host<'p>,
        verb: impl AsyncFnOnce(&mut Session<'h, 'p>) -> Result<T, CliError>,
    ) -> Result<T, CliError> {
        let target = common.target.resolve(Scope::OneNode, host)?;
        Self::run_at(target, common.output, host, verb)
    }

    /// [`Session::run`] with a target that the caller has chosen.
    ///
    /// # Errors
    /// The errors of `verb`.
    pub fn run_at<T>(
        target: Target,
        format: Format,
        host: &'h mut Host<'p>,
        verb: impl AsyncFnOnce(&mut Session<'h, 'p>) -> Result<T, CliError>,
    ) -> Result<T, CliError> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(CliError::Runtime)?;
        let mut session = Self::new(target, format, host);
        // With `dyn`, the runtime is not compiled again for each verb.
        let running: Pin<Box<dyn Future<Output = _>>> = Box::pin(verb(&mut session));
        let result = runtime.block_on(running);
        // A name lookup that hangs must not keep the process alive.
        runtime.shutdown_background();
        match &session.target {
            Target::Socket(_) => result,
            Target::Remote(remote) => remote.finish(result, session.host),
        }
    }

    /// A session for a caller that has a runtime already.
    pub fn new(target: Target, format: Format, host: &'h mut Host<'p>) -> Self {
        Self {
            host,
            format,
            target,
            version: VersionCheck::default(),
            notices: Vec::new(),
            notes: BTreeSet::new(),
        }
    }

    /// Connects to the server. Verbs check their flags first, so that an error in them does not
    /// need a server.
    ///
    /// # Errors
    /// [`CliError::Unreachable`], [`CliError::NoNode`].
    pub async fn channel(&self) -> Result<Channel, CliError> {
        Ok(self.target.channel().await?.sharing(&self.version))
    }

    /// Waits for a call and returns its response. Messages from its trailers go to standard error,
    /// unless the response before had the same.
    ///
    /// # Errors
    /// [`CliError::Refused`], [`CliError::Lost`], [`CliError::NoAnswer`], [`CliError::TooOld`].
    pub async fn call<T>(
        &mut self,
        call: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Result<T, CliError> {
        match tokio::time::timeout(CALL_DEADLINE, call).await {
            Ok(Ok(response)) => {
                self.notice(response.metadata())?;
                Ok(response.into_inner())
            }
            Ok(Err(status)) => {
                self.notice(status.metadata())?;
                Err(self.failure(status))
            }
            Err(_) => Err(CliError::NoAnswer {
                server: self.server(),
                seconds: CALL_DEADLINE.as_secs(),
            }),
        }
    }

    fn notice(&mut self, metadata: &MetadataMap) -> Result<(), CliError> {
        let notices = notices::of(metadata);
        if notices != self.notices {
            let text: String = notices
                .iter()
                .filter(|&line| !line.starts_with("note: ") || self.notes.insert(line.clone()))
                .map(|line| format!("{line}\n"))
                .collect();
            self.err(&text)?;
            self.notices = notices;
        }
        Ok(())
    }

    /// The error for a call that ended with `status`.
    pub fn failure(&self, status: Status) -> CliError {
        CliError::of_call(self.server(), status)
    }

    /// The server of the last call, for messages: `unix:PATH` or `HOST:PORT`.
    pub fn server(&self) -> String {
        self.target.server()
    }

    /// The flags with which another command calls the same cluster, each after a space.
    pub fn flags(&self) -> String {
        crate::Connection::new(self.target.clone()).flags()
    }

    /// The path of the admin socket; `None` over the network.
    pub fn socket(&self) -> Option<&Path> {
        match &self.target {
            Target::Socket(path) => Some(path),
            Target::Remote(_) => None,
        }
    }

    /// The output format.
    pub fn format(&self) -> Format {
        self.format
    }

    /// Whether the format is JSON.
    pub fn is_json(&self) -> bool {
        self.format == Format::Json
    }

    /// Whether the user has asked for a table.
    pub fn is_table(&self) -> bool {
        self.format == Format::Table
    }

    /// Seconds since the Unix epoch.
    pub fn now_unix_s(&self) -> i64 {
        self.host.now_unix_s
    }

    /// The time zone of the process.
    pub fn zone(&self) -> Zone {
        Zone::local((self.host.variable)("TZ").as_deref())
    }

    /// Whether standard error is a terminal, which can show a progress bar.
    pub fn stderr_is_terminal(&self) -> bool {
        self.host.stderr_is_terminal
    }

    /// Whether output gets colours.
    pub fn paint(&self) -> Paint {
        Paint::of(self.host)
    }

    /// The process's streams and variables.
    pub fn host(&mut self) -> &mut Host<'p> {
        self.host
    }

    /// Prints `message` in the chosen format. `full_name` is its protobuf name.
    ///
    /// # Errors
    /// [`CliError::Output`]; [`CliError::Answer`] if `message` has another type.
    pub fn print(
        &mut self,
        full_name: &str,
        message: &impl Message,
        pretty: impl FnOnce() -> Result<String, CliError>,
    ) -> Result<(), CliError> {
        let text = match self.format {
            Format::Json => output::message_json(full_name, message)?,
            Format::Pretty | Format::Table => pretty()?,
        };
        self.out(&text)
    }

    /// [`Session::print`] for the result of a change, whose `pretty` finds out whether the server has refused it.
    /// Only under SPIRE's name does JSON output leave that to the reader.
    ///
    /// # Errors
    /// Those of `pretty`, and as [`Session::print`].
    pub fn print_result(
        &mut self,
        full_name: &str,
        message: &impl Message,
        pretty: impl FnOnce() -> Result<String, CliError>,
    ) -> Result<(), CliError> {
        if !self.is_json() || self.host.is_spire_server {
            return self.print(full_name, message, pretty);
        }
        self.out(&output::message_json(full_name, message)?)?;
        pretty().map(drop)
    }

    /// [`Session::print`] for a struct that is not a protobuf message.
    ///
    /// # Errors
    /// [`CliError::Output`]; [`CliError::Answer`] if the value has no JSON form.
    pub fn print_struct(
        &mut self,
        value: &impl Serialize,
        pretty: impl FnOnce() -> String,
    ) -> Result<(), CliError> {
        let text = match self.format {
            Format::Json => output::struct_json(value)?,
            Format::Pretty | Format::Table => pretty(),
        };
        self.out(&text)
    }

    /// Writes to standard output.
    ///
    /// # Errors
    /// [`CliError::Output`].
    pub fn out(&mut self, text: &str) -> Result<(), CliError> {
        self.host.out(text)
    }

    /// Writes to standard error.
    ///
    /// # Errors
    /// [`CliError::Output`].
    pub fn err(&mut self, text: &str) -> Result<(), CliError> {
        self.host.err(text)
    }
}

/// A request that carries the call's deadline.
pub fn request<T>(message: T) -> Request<T> {
    wire::request(message, CALL_DEADLINE)
}
