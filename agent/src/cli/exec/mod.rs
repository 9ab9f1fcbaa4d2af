//! `exec`: keeps SVIDs in files, usually for a command that it runs.
//!
//! Promises: the command starts when all files are there. Files are replaced before the command is
//! notified. When the command ends, the files in a private folder are removed and `exec` returns its
//! exit code. The command keeps running while the agent is unavailable.
//!
//! | module | what it does |
//! | --- | --- |
//! | `formats`, `pkcs12` | the files and their content |
//! | `choice` | selects the identity, and keeps it |
//! | `sources` | follows the Workload API and builds the files |
//! | `platform`, `platform_token` | gets them from a server instead, for the token of a platform |
//! | `folder`, `claim` | writes them, unless another process does so for another identity |
//! | `child`, `descendants`, `signals`, `hangup`, `init`, `interrupt` | runs the command |
//! | `reload` | notifies other programs |
//! | `health` | the health endpoint |

mod child;
mod choice;
mod claim;
mod descendants;
mod folder;
mod formats;
mod hangup;
mod health;
mod init;
mod interrupt;
mod pkcs12;
mod platform;
mod platform_token;
mod reload;
mod signals;
mod sources;

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::LazyLock;
use std::time::Duration;

use anyhow::{Context as _, bail};
use chancery_base::log_file::LogFile;
use chancery_base::printable;
use chancery_base::service_manager::ServiceManager;
use clap::Args;
use futures::future::OptionFuture;
use rustix::process::Signal;

use super::api::duration;
use crate::cli::socket;
use child::{Child, Exit};
use choice::Choice;
use claim::Credentials;
use folder::SvidFolder;
use formats::{Formats, Variables};
use health::{Health, HealthFlags};
use interrupt::Interrupt;
use platform::PlatformFlags;
use reload::{Action, Reload};
use signals::{OnRenewal, Signals};
use sources::Sources;

/// Pause before files are written again, for example after the disk was full.
const WRITE_RETRY_PAUSE: Duration = Duration::from_secs(5);

/// Default time to wait for the first files from a platform: a CI job should fail, not hang.
const PLATFORM_TIMEOUT: Duration = Duration::from_secs(60);

/// The status in systemd while nothing fails.
const RUNNING: &str = "Keeping the SVID files renewed";

/// Standard error. Lines wait in memory while its reader hangs, so that renewals continue.
static LOG: LazyLock<Option<LogFile>> = LazyLock::new(|| LogFile::standard_error().ok());

#[derive(Args)]
#[command(
    after_help = "The command finds its files by SVID_CERT, SVID_KEY and SVID_BUNDLE, and those that flags add by \
    SVID_COMBINED, SVID_PKCS12, SVID_JWT, SVID_JWKS and SVID_JWT_BUNDLE.\n\n\
    Examples:\n  \
    chancery-agent exec -dir /run/db-svid -- postgres -D /var/lib/db\n  \
    chancery-agent exec -dir /run/db-svid -reload 'mariadb -e \"FLUSH SSL\"' -- mariadbd\n  \
    chancery-agent exec -write /run/nginx-svid -pidFile /run/nginx.pid\n  \
    chancery-agent exec -write . -once -noX509 -jwtFile token=vault\n  \
    chancery-agent exec -platform github -url https://oidc.example.org -- ./deploy"
)]
pub(super) struct Exec {
    /// Socket of the Workload API (default: SPIFFE_ENDPOINT_SOCKET)
    #[arg(long = "socketPath", value_name = "PATH")]
    socket_path: Option<PathBuf>,
    /// Private folder for the files, which are below "current" (default: a new temporary folder)
    #[arg(long, value_name = "DIR", value_parser = chancery_cli::not_stdout())]
    dir: Option<PathBuf>,
    /// Writes the files directly into this folder, which others may use, and leaves them there
    #[arg(long, value_name = "DIR", conflicts_with = "dir", value_parser = chancery_cli::not_stdout())]
    write: Option<PathBuf>,
    /// SPIFFE ID of the identity to use (default: the one that is first when exec starts)
    #[arg(long = "spiffeID", value_name = "ID", value_parser = choice::parse_spiffe_id)]
    spiffe_id: Option<String>,
    /// Hint of the identity to use
    #[arg(long)]
    hint: Option<String>,
    /// Time to wait for the identity before the command starts, such as 500ms, 1s or 2m (default:
    /// no limit; 1m with -platform)
    #[arg(long, value_parser = duration)]
    timeout: Option<Duration>,
    /// Signal sent to the command after a renewal, if the command handles it: HUP, USR1, USR2,
    /// WINCH, INT, QUIT, TERM or none (default: HUP for nginx and PostgreSQL, else none)
    #[arg(long)]
    signal: Option<OnRenewal>,
    /// Stops the command with SIGTERM after a renewal and starts it again
    #[arg(long, conflicts_with = "signal", requires = "command")]
    restart: bool,
    /// Shell command to run after a renewal, instead of sending a signal; repeated until it
    /// succeeds
    #[arg(long, value_name = "COMMAND", conflicts_with_all = ["signal", "restart"])]
    reload: Option<String>,
    /// Sends the signal of -signal, or else HUP, to the process whose ID is in this file
    #[arg(long = "pidFile", value_name = "FILE", conflicts_with_all = ["restart", "reload"])]
    pid_file: Option<PathBuf>,
    /// Continues when the command ends, and starts it again after the next renewal
    #[arg(long = "keepRunning", requires = "command")]
    keep_running: bool,
    /// Reports readiness to systemd when the command has started; for Type=notify with a command
    /// that does not report it. Without a command, readiness is always reported
    #[arg(long, conflicts_with = "once")]
    notify: bool,
    /// Writes the files and exits
    #[arg(long, conflicts_with_all = ["command", "reload", "pid_file", "health_address"])]
    once: bool,
    /// The command and its arguments, after --; optional with -write
    #[arg(last = true, required_unless_present = "write")]
    command: Vec<OsString>,
    #[command(flatten)]
    formats: Formats,
    #[command(flatten)]
    health: HealthFlags,
    #[command(flatten)]
    platform: PlatformFlags,
}

impl Exec {
    /// Runs until the command ends. Returns its exit code, or 128 plus the number of the signal
    /// that ended it. Without a command, runs until it is stopped.
    ///
    /// # Errors
    /// No identity is available, or its files cannot be written, before the command starts.
    pub(super) async fn run(self) -> anyhow::Result<ExitCode> {
        if init::is_init() {
            return init::run().await;
        }
        let signals = Signals::listen()?;
        let interrupt = Interrupt::listen()?;
        let result = self.keep_files(signals).await;
        LOG.iter().for_each(LogFile::finish);
        if let Ok(code) = result {
            interrupt.end_if_cause_of(code).await;
        }
        result
    }

    async fn keep_files(self, mut signals: Signals) -> anyhow::Result<ExitCode> {
        let formats = self.formats.clone().prepare(self.write.is_none())?;
        let mut folder = match &self.write {
            Some(dir) => SvidFolder::shared(dir)?,
            None => SvidFolder::private(self.dir.as_deref())?,
        };
        let variables = formats.variables(&folder.path_of_files());
        let names = formats.names_of_credentials();
        let choice = Choice::new(self.spiffe_id.clone(), self.hint.clone());
        let platform = self.platform.source(&choice, &formats)?;
        let timeout = self.timeout.or(platform.as_ref().map(|_| PLATFORM_TIMEOUT));
        let mut sources = match platform {
            Some(source) => Sources::new(vec![source]),
            None => Sources::of_agent(&socket::find(self.socket_path.clone())?, &choice, formats),
        };
        let health = Health::start(&self.health).await?;
        let manager = (self.notify || (self.command.is_empty() && !self.once))
            .then(ServiceManager::of_process);
        show(manager.as_ref(), "Waiting for an identity");
        tokio::select! {
            first = sources.changed(manager.as_ref()) => first?,
            Some(()) = OptionFuture::from(timeout.map(tokio::time::sleep)) => {
                bail!("no identity within {:?}; {}", timeout.unwrap_or_default(), sources.reason());
            }
            signal = signals.next() => return Ok(signals::exit_code(signal.as_raw())),
        }
        let credentials = Credentials {
            spiffe_id: choice.spiffe_id().unwrap_or_default().to_owned(),
            names,
        };
        folder.replace(sources.files(), &credentials)?;
        health.written(sources.expires_at());
        if self.once {
            return Ok(ExitCode::SUCCESS);
        }
        let renewals = Renewals {
            sources,
            folder,
            credentials,
            health,
            is_renewing: true,
            is_unwritten: false,
        };
        self.supervise(renewals, signals, variables, manager).await
    }

    /// Runs the command, and notifies it and other programs of renewals.
    async fn supervise(
        self,
        mut renewals: Renewals,
        mut signals: Signals,
        variables: Variables,
        manager: Option<ServiceManager>,
    ) -> anyhow::Result<ExitCode> {
        let start = || {
            let command = (!self.command.is_empty()).then_some(&self.command);
            command
                .map(|c| Child::start(c, &variables, self.pid_file.is_none()))
                .transpose()
        };
        let mut child = match start() {
            Ok(child) => child,
            Err(error) => return Ok(child::not_started(&self.command, &error)),
        };
        // A call that fails has waited a second for room in the manager's queue.
        while manager.as_ref().is_some_and(|m| !m.ready(RUNNING)) {
            tokio::task::yield_now().await;
        }
        let (action, on_renewal) = self.notifications(variables.clone());
        let reload = action.map(|action| Reload::new(action, manager));
        if let Some(reload) = reload.as_ref().filter(|_| child.is_none()) {
            // The other program may run with older files.
            reload.notify_renewal();
        }
        loop {
            tokio::select! {
                Some(ended) = OptionFuture::from(child.as_mut().map(Child::exited)) => match ended? {
                    Exit::Restart => child = start().context("cannot start it again")?,
                    Exit::Own(code) if self.keep_running => {
                        if code != ExitCode::SUCCESS {
                            log("the command failed; starting it again after the next renewal");
                        }
                        child = None;
                    }
                    Exit::Own(code) | Exit::Stopped(code) => return Ok(code),
                },
                signal = signals.next() => match &mut child {
                    Some(child) => child.forward(signal),
                    None if matches!(signal, Signal::INT | Signal::QUIT | Signal::TERM) => {
                        return Ok(ExitCode::SUCCESS);
                    }
                    None => {}
                },
                () = renewals.next() => {
                    match &mut child {
                        Some(child) => child.notify_renewal(on_renewal),
                        None => child = start().context("cannot start it again")?,
                    }
                    reload.iter().for_each(Reload::notify_renewal);
                }
            }
        }
    }

    /// What happens after a renewal: for other programs, and for the command.
    fn notifications(&self, variables: Variables) -> (Option<Action>, OnRenewal) {
        let chosen = self.signal.unwrap_or(OnRenewal::Default);
        match (self.reload.clone(), self.pid_file.clone(), chosen) {
            (Some(line), ..) => (Some(Action::Run(line, variables)), OnRenewal::Nothing),
            (_, Some(file), OnRenewal::Send(signal)) => (Some(Action::Send(signal, file)), chosen),
            // The flag asks for the signal, but only for the process that it names.
            (_, Some(file), OnRenewal::Default) => (Some(Action::Send(Signal::HUP, file)), chosen),
            _ if self.restart => (None, OnRenewal::Restart),
            _ => (None, chosen),
        }
    }
}

/// Writes the files whenever they change.
struct Renewals {
    sources: Sources,
    folder: SvidFolder,
    credentials: Credentials,
    health: Health,
    is_renewing: bool,
    /// The last write failed.
    is_unwritten: bool,
}

impl Renewals {
    /// Waits until new files are written. Cancel safe.
    async fn next(&mut self) {
        loop {
            tokio::select! {
                changed = self.sources.changed(None), if self.is_renewing => {
                    if let Err(error) = changed {
                        self.is_renewing = false;
                        self.fail(format!("the files are no longer renewed: {error}"));
                        continue;
                    }
                }
                () = tokio::time::sleep(WRITE_RETRY_PAUSE), if self.is_unwritten => {}
                else => std::future::pending().await,
            }
            let written = self.folder.replace(self.sources.files(), &self.credentials);
            self.is_unwritten = written.is_err();
            match written {
                Ok(()) => return self.health.written(self.sources.expires_at()),
                Err(error) => self.fail(format!("cannot renew the files: {error:#}")),
            }
        }
    }

    fn fail(&self, why: String) {
        log(&why);
        self.health.failed(why);
    }
}

/// Sets the text that `systemctl status` shows.
fn show(manager: Option<&ServiceManager>, status: &str) {
    if let Some(manager) = manager {
        manager.status(status);
    }
}

/// Logs to standard error, which the command uses too.
fn log(text: &str) {
    if let Some(log) = &*LOG {
        log.write_lines(format!("chancery-agent: {}\n", printable(text)).as_bytes());
    }
}
