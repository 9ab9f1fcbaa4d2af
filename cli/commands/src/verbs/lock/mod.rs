//! `lock`, `unlock`, `lock list`, `lock show` and `rekey`.

mod effect;
mod server;

use chancery_admin_client::channel::Channel;
use chancery_admin_client::error::CliError;
use chancery_admin_client::host::Host;
use chancery_admin_client::pages::Pages;
use chancery_admin_client::session::{Common, Session, request};
use chancery_admin_client::target::ServerFlag;
use chancery_admin_client::{host_names, input, text};
use chancery_api::chancery::lock::v1 as api;
use chancery_api::chancery::lock::v1::locks_client::LocksClient;
use chancery_base::printable;
use clap::{Args, Subcommand};
use tonic::Code;

pub(super) use self::effect::disrupted_text;
use crate::flags;
use crate::view::{Named, View};

/// The server also sends its first warnings as metadata, which the session has printed.
const WARNINGS_IN_METADATA: usize = 5;

const SERVER_HELP: &str = "A stolen server: its node ID, or DEPARTMENT/NODE. Removes it, and then replaces all keys as \
    `rotate -compromised` does. A value of the form HOST:PORT names the cluster to call, as in other commands";

/// `lock`.
#[derive(Debug, Args)]
#[command(
    args_conflicts_with_subcommands = true,
    subcommand_negates_reqs = true,
    mut_arg("server", |flag| flag.value_parser(ServerFlag::address_or_name).value_name("NODE").help_heading(None).help(SERVER_HELP)),
    after_help = "Examples:\n  \
    chancery lock -host web-1 -reason \"laptop stolen\"\n  \
    chancery lock -spiffeID spiffe://example.org/web -reason \"under review\" -for 4h\n  \
    chancery lock -server payments/2 -reason \"disk stolen\"\n  \
    chancery lock -person alice@example.org -reason \"phished\"\n\n\
    It prints what the lock applies to, whom it interrupts, and what stays valid. If nothing matches, it sets the lock and fails."
)]
pub(crate) struct Lock {
    #[command(subcommand)]
    verb: Option<Verb>,
    #[command(flatten)]
    target: Target,
    /// With -server: confirms that this other server is yours, although the thief may have added it; may be repeated
    #[arg(long = "confirmServer", value_name = "NODE")]
    confirmed_servers: Vec<String>,
    /// With -server: revokes the old keys after -wait, even if hosts or departments have not replaced their SVIDs
    #[arg(long)]
    force: bool,
    /// With -server: how long to wait for the rotation; by default 2m
    #[arg(long, value_name = "DURATION", value_parser = flags::duration)]
    wait: Option<std::time::Duration>,
    /// Why, for `lock list` and the audit log; required
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    /// Ends the lock after this time, such as 4h; by default it lasts until `unlock`
    #[arg(long = "for", value_name = "DURATION", value_parser = flags::seconds)]
    seconds: Option<u32>,
    /// Succeeds even if nobody has this SPIFFE ID or name yet
    #[arg(long)]
    unknown: bool,
    /// Only prints what it would do
    #[arg(long = "dryRun")]
    dry_run: bool,
    #[command(flatten)]
    common: Common,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Lists the locks and rekeys that are in force
    #[command(after_help = "Example:\n  chancery lock list")]
    List(Common),
    /// Shows the locks and rekeys of a host, a SPIFFE ID or a person
    #[command(after_help = "Example:\n  chancery lock show web-1")]
    Show(Named),
}

/// `unlock`.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  chancery unlock -host web-1\n\n\
    The SVIDs from before the lock of a host or a SPIFFE ID stay refused. Workloads get new ones.")]
pub(crate) struct Unlock {
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    common: Common,
}

/// `rekey`.
#[derive(Debug, Args)]
#[command(
    after_help = "Example:\n  chancery rekey -spiffeID spiffe://example.org/web\n\n\
    Every holder gets a new key, and then Chancery's verifiers refuse the earlier credentials. It prints the holders \
    that have not confirmed, and what stays valid."
)]
pub(crate) struct Rekey {
    /// The SPIFFE ID; may be repeated
    #[arg(long = "spiffeID", value_name = "ID", required = true)]
    spiffe_ids: Vec<String>,
    /// Why, for `lock list` and the audit log
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    /// Longest time for the holders to renew, at most 20s
    #[arg(long, value_name = "DURATION", value_parser = flags::seconds, default_value = "10s")]
    wait: u32,
    /// Succeeds even if nobody has this SPIFFE ID yet
    #[arg(long)]
    unknown: bool,
    /// Only prints what it would do
    #[arg(long = "dryRun")]
    dry_run: bool,
    #[command(flatten)]
    common: Common,
}

/// What a lock is about.
#[derive(Debug, Args)]
#[group(multiple = false)]
struct Target {
    /// A host: its name in `host list`, or the SPIFFE ID of its agent
    #[arg(long, value_name = "NAME")]
    host: Option<String>,
    /// Exactly this SPIFFE ID
    #[arg(long = "spiffeID", value_name = "ID")]
    spiffe_id: Option<String>,
    /// A person's name, or a subject in `signin list`
    #[arg(long, value_name = "NAME")]
    person: Option<String>,
}

impl Lock {
    pub(crate) fn run(mut self, host: &mut Host<'_>) -> Result<(), CliError> {
        if let Some(verb) = &self.verb {
            let (common, view) = match verb {
                Verb::List(common) => (common, View::List),
                Verb::Show(Named { name, common }) => (common, View::Show(name)),
            };
            return Session::run(common, host, async |session| list(session, view).await);
        }
        let target = self.target.message();
        let mut servers = self.common.target.take_server_names();
        if servers.len() + usize::from(target.is_ok()) != 1 {
            return Err(CliError::Flags(
                "name one of -host, -spiffeID, -person, and -server with a node ID or DEPARTMENT/NODE",
            ));
        }
        match servers.is_empty() {
            true if self.force || self.wait.is_some() || !self.confirmed_servers.is_empty() => {
                return Err(CliError::Flags(
                    "-force, -wait and -confirmServer need -server NODE",
                ));
            }
            false if self.seconds.is_some() => {
                return Err(CliError::Flags(
                    "-server cannot be combined with -for, because a removal does not end",
                ));
            }
            _ => {}
        }
        let reason = self.reason.filter(|text| !text.trim().is_empty());
        let reason = reason.ok_or(CliError::Flags("say why with -reason TEXT"))?;
        if let Some(name) = servers.pop() {
            let wait = self.wait.unwrap_or(super::rotate::DEFAULT_WAIT);
            let message = api::LockServerRequest {
                name,
                reason,
                confirmed: self.confirmed_servers,
                force_after_seconds: self
                    .force
                    .then(|| u32::try_from(wait.as_secs()).unwrap_or(u32::MAX)),
                dry_run: self.dry_run,
            };
            return Session::run(&self.common, host, async |session| {
                server::run(session, message, wait).await
            });
        }
        let target = target?;
        if self.seconds == Some(0) {
            return Err(CliError::Flags(
                "-for must be longer than 0s; leave it out to lock until `unlock`",
            ));
        }
        Session::run(&self.common, host, async |session| {
            let message = api::CreateLockRequest {
                target: Some(with_agent_id(session, target).await?),
                reason,
                seconds: self.seconds.unwrap_or(0),
                dry_run: self.dry_run,
            };
            let mut client = client(session).await?;
            let effect = session.call(client.create_lock(request(message))).await;
            print(session, &effect.map_err(plain)?, self.dry_run, self.unknown)
        })
    }
}

impl Unlock {
    pub(crate) fn run(self, host: &mut Host<'_>) -> Result<(), CliError> {
        let target = self.target.message()?;
        Session::run(&self.common, host, async |session| {
            let target = Some(with_agent_id(session, target).await?);
            let mut client = client(session).await?;
            let call = client.delete_lock(request(api::DeleteLockRequest { target }));
            let lifted = session.call(call).await.map_err(plain)?;
            session.print("chancery.lock.v1.DeleteLockResponse", &lifted, || {
                let first = lifted.locks.first();
                Ok(format!(
                    "Unlocked {}.\n",
                    first.map(name).unwrap_or_default()
                ))
            })
        })
    }
}

impl Rekey {
    pub(crate) fn run(self, host: &mut Host<'_>) -> Result<(), CliError> {
        Session::run(&self.common, host, async |session| {
            let mut client = client(session).await?;
            if !self.dry_run && session.stderr_is_terminal() {
                let seconds = self.wait;
                session.err(&format!(
                    "Waiting up to {seconds} s for the holders to renew.\n"
                ))?;
            }
            let call = client.rekey(request(api::RekeyRequest {
                spiffe_ids: self.spiffe_ids,
                reason: self.reason.unwrap_or_default(),
                wait_seconds: self.wait,
                dry_run: self.dry_run,
            }));
            let effect = session.call(call).await.map_err(plain)?;
            print(session, &effect, self.dry_run, self.unknown)
        })
    }
}

impl Target {
    fn message(&self) -> Result<api::Target, CliError> {
        let all = [
            ("host", &self.host),
            ("id", &self.spiffe_id),
            ("person", &self.person),
        ];
        let given = all.into_iter().find_map(|(kind, name)| {
            Some(api::Target {
                kind: kind.to_owned(),
                name: name.clone()?,
            })
        });
        given.ok_or(CliError::Flags("name one of -host, -spiffeID and -person"))
    }
}

async fn with_agent_id(
    session: &mut Session<'_, '_>,
    mut target: api::Target,
) -> Result<api::Target, CliError> {
    if target.kind == "host"
        && let Some(id) = host_names::agent_id(session, &target.name).await?
    {
        target.name = id;
    }
    Ok(target)
}

async fn client(session: &Session<'_, '_>) -> Result<LocksClient<Channel>, CliError> {
    Ok(LocksClient::new(session.channel().await?))
}

fn print(
    session: &mut Session<'_, '_>,
    of: &api::Effect,
    dry_run: bool,
    may_be_unknown: bool,
) -> Result<(), CliError> {
    let report = effect::Report {
        effect: of,
        dry_run,
        now: session.now_unix_s(),
        flags: session.flags(),
    };
    session.print("chancery.lock.v1.Effect", of, || Ok(report.text()))?;
    input::warn(
        of.warnings.get(WARNINGS_IN_METADATA..).unwrap_or_default(),
        session.host(),
    )?;
    if dry_run {
        return input::warn(&of.failures, session.host());
    }
    fail_for(&of.failures)?;
    match may_be_unknown || of.unknown_targets.is_empty() {
        true => Ok(()),
        false => Err(CliError::Message(format!(
            "nobody is known as {}, so this may have stopped nobody. It is in force all the same. Check the name; if it is right, add -unknown",
            printable(&of.unknown_targets.join(", "))
        ))),
    }
}

fn fail_for(left: &[String]) -> Result<(), CliError> {
    let lines = String::from_iter(left.iter().map(|what| format!("\n- {}", printable(what))));
    match left.is_empty() {
        true => Ok(()),
        false => Err(CliError::Message(format!(
            "the lock is not complete:{lines}"
        ))),
    }
}

async fn list(session: &mut Session<'_, '_>, view: View<'_>) -> Result<(), CliError> {
    let mut client = client(session).await?;
    let (mut all, mut pages) = (api::ListLocksResponse::default(), Pages::default());
    while let Some(page_token) = pages.token() {
        let call = client.list_locks(request(api::ListLocksRequest {
            page_token,
            target_name: String::new(),
        }));
        let page = session.call(call).await.map_err(plain)?;
        all.locks.extend(page.locks);
        pages.advance(page.next_page_token)?;
    }
    view.select("lock", &mut all.locks, |lock, wanted| {
        name(lock) == wanted
            || chancery_base::host_name::stem(&name(lock)) == wanted && kind(lock) == "host"
            || lock
                .target
                .as_ref()
                .is_some_and(|target| target.name == wanted)
    })?;
    let (now, paint) = (session.now_unix_s(), session.paint());
    session.print("chancery.lock.v1.ListLocksResponse", &all, || {
        if all.locks.is_empty() {
            return Ok("Nothing is locked.\n".to_owned());
        }
        let row = |lock: &api::Lock| {
            let ends = match lock.until {
                0 => String::new(),
                until => text::relative(until, now),
            };
            [
                kind(lock),
                &name(lock),
                &lock.owner,
                &lock.created_by,
                &text::relative(lock.created_at.min(now - 1), now),
                &ends,
                &lock.reason,
            ]
            .map(|cell| text::or(&printable(cell), "-"))
            .to_vec()
        };
        let headings = ["KIND", "NAME", "OWNER", "BY", "BEGAN", "ENDS", "REASON"];
        Ok(view.text(&headings, all.locks.iter().map(row), paint))
    })
}

fn kind(lock: &api::Lock) -> &str {
    lock.target.as_ref().map_or("", |target| &target.kind)
}

fn name(lock: &api::Lock) -> String {
    let target = lock.target.as_ref().map_or("", |target| &target.name);
    text::or(&printable(&lock.host_name), &printable(target))
}

/// Errors that need no status code.
fn plain(error: CliError) -> CliError {
    match &error {
        CliError::Refused(status)
            if matches!(status.code(), Code::NotFound | Code::InvalidArgument) =>
        {
            CliError::Message(status.message().to_owned())
        }
        _ => error,
    }
}
