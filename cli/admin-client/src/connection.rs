//! Lets the console call a cluster as the verbs do, and search its audit logs with their code.

use std::fmt;
use std::io;
use std::path::PathBuf;
use std::task::{Context, Poll};

use chancery_base::environment;
use chancery_explain::shell_word;
use http::Request;
use tonic::Status;
use tonic::body::Body;
use tower::Service;

use crate::audit::{self, AuditPage, TraceStep};
use crate::channel::Channel;
use crate::connect::DEFAULT_SOCKET;
use crate::error::{CliError, remedy};
use crate::host::Host;
use crate::session::{Format, Session};
use crate::target::{Remote, Target, absolute};
use crate::version_check::VersionCheck;

/// An admin socket, or a cluster on the network with the user's credentials. Errors are texts for people.
#[derive(Clone)]
pub struct Connection {
    name: String,
    target: Target,
    version: VersionCheck,
}

/// What gRPC clients send their calls through.
#[derive(Clone)]
pub struct ConnectionChannel(Channel);

impl Connection {
    /// The server at an admin socket. `name` is for people.
    #[must_use]
    pub fn of_socket(name: &str, path: PathBuf) -> Self {
        Self {
            name: name.to_owned(),
            target: Target::Socket(path),
            version: VersionCheck::default(),
        }
    }

    pub(crate) fn new(target: Target) -> Self {
        let name = match &target {
            Target::Socket(_) => "local".to_owned(),
            Target::Remote(Remote {
                files: Some(files), ..
            }) => files.name.clone(),
            Target::Remote(remote) => remote
                .network
                .context
                .servers
                .first()
                .cloned()
                .unwrap_or_default(),
        };
        Self {
            name,
            target,
            version: VersionCheck::default(),
        }
    }

    /// The name of its context, or another short one.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The flags with which a command calls the same cluster, each after a space.
    #[must_use]
    pub fn flags(&self) -> String {
        let flag = |name: &str, value: &str| format!(" -{name} {}", shell_word(value));
        match &self.target {
            Target::Socket(path) if path.as_os_str() == DEFAULT_SOCKET => String::new(),
            Target::Socket(path) => flag("socketPath", &absolute(path).to_string_lossy()),
            Target::Remote(Remote {
                files: Some(files), ..
            }) => flag("context", &files.name),
            Target::Remote(remote) => flag("server", &remote.network.context.servers.join(",")),
        }
    }

    /// Connects, or uses the connection that is open.
    ///
    /// # Errors
    /// No server answers.
    pub async fn channel(&self) -> Result<ConnectionChannel, String> {
        let channel = self.target.channel().await;
        channel
            .map(|channel| ConnectionChannel(channel.sharing(&self.version)))
            .map_err(|error| error.with_causes())
    }

    /// The text for a call that ended with `status`.
    #[must_use]
    pub fn failure(&self, status: Status) -> String {
        text(CliError::of_call(self.target.server(), status))
    }

    /// A page with `count` of the events that `audit search` finds with these flags, and warnings. The first page has an
    /// empty token.
    ///
    /// # Errors
    /// A flag is invalid, or the server fails.
    pub async fn search_audit(
        &self,
        flags: &[(&str, &str)],
        page_token: &str,
        count: usize,
    ) -> Result<(AuditPage, Vec<String>), String> {
        self.in_session(async |session| audit::newest(session, flags, page_token, count).await)
            .await
    }

    /// What `audit trace` shows for the credential with this fingerprint, serial number or `jti`, and warnings.
    ///
    /// # Errors
    /// No node has an event for it, or the server fails.
    pub async fn trace(&self, credential: &str) -> Result<(Vec<TraceStep>, Vec<String>), String> {
        self.in_session(async |session| audit::steps(session, credential).await)
            .await
    }

    /// Also returns the lines that `work` wrote to standard error.
    async fn in_session<T>(
        &self,
        work: impl AsyncFnOnce(&mut Session<'_, '_>) -> Result<T, CliError>,
    ) -> Result<(T, Vec<String>), String> {
        let mut stderr = Vec::new();
        let mut host = Host {
            stdin: &mut io::empty(),
            stdout: &mut io::sink(),
            stdout_is_terminal: false,
            stdout_is_file: false,
            stderr: &mut stderr,
            stderr_is_terminal: false,
            bar_width: 0,
            has_plain_errors: false,
            variable: &|_| None,
            now_unix_s: environment::now(),
            commit: None,
            is_spire_server: false,
        };
        let result = work(&mut Session::new(
            self.target.clone(),
            Format::Json,
            &mut host,
        ))
        .await;
        let lines = String::from_utf8_lossy(&stderr);
        let warnings = lines
            .lines()
            .map(|line| line.trim_start_matches("warning: ").to_owned());
        Ok((result.map_err(text)?, warnings.collect()))
    }
}

fn text(error: CliError) -> String {
    match error {
        CliError::Refused(status) => remedy(&status).unwrap_or(status.message()).to_owned(),
        error => error.with_causes(),
    }
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

impl Service<Request<Body>> for ConnectionChannel {
    type Response = http::Response<Body>;
    type Error = tower::BoxError;
    type Future =
        std::pin::Pin<Box<dyn Future<Output = Result<Self::Response, Self::Error>> + Send>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.0.poll_ready(context)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        self.0.call(request)
    }
}
