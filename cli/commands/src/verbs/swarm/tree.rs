//! `swarm tree`.

use std::io::Read;
use std::path::{Path, PathBuf};

use chancery_admin_client::audit::Reading;
use chancery_admin_client::error::CliError;
use chancery_admin_client::output::ListJson;
use chancery_admin_client::paint::Paint;
use chancery_admin_client::session::{Common, Session};
use chancery_admin_client::{input, text};
use chancery_api::chancery::swarm::v1::{ListIdentitiesResponse, LiveIdentity};
use chancery_audit_log::read::{self, Cursor, Match, Start};
use chancery_audit_log::{LogName, Timestamp};
use clap::Args;

use super::audit_log::{self, Event, Log};
use super::drawing::Drawing;
use super::identities::{Identities, Member};
use super::{Name, pretty};
use crate::long_list;

/// `swarm tree`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    chancery swarm tree research\n  \
    chancery swarm tree research -depth 0\n  \
    chancery swarm tree research -task survey -limit 0\n  \
    chancery swarm tree research -auditLog /var/lib/chancery/audit\n\n\
    An agent's SPIFFE ID is that of its task, followed by the segments down to its own. -output json lists all \
    identities with their full IDs, whatever -depth and -limit are.\n\n\
    A server remembers only the identities that it has minted since its start. The others come from its audit \
    log. -auditLog adds those of servers that do not answer, also if no server does.")]
pub(crate) struct Tree {
    #[command(flatten)]
    name: Name,
    /// Shows only this task
    #[arg(long, value_name = "TASK")]
    task: Option<String>,
    /// Maximum number of generations of AI agents to show; 0 shows only tasks
    #[arg(long, value_name = "N")]
    depth: Option<usize>,
    /// Maximum number of tasks or AI agents to show directly below a line; 0 shows all
    #[arg(long, value_name = "N", default_value_t = 20)]
    limit: usize,
    /// Adds the identities in an audit directory, in the output of `audit export`, or in a server's log as
    /// text or JSON; - reads standard input; may be repeated
    #[arg(long = "auditLog", value_name = "PATH")]
    audit_log: Vec<String>,
    #[command(flatten)]
    pub(super) common: Common,
}

impl Tree {
    pub(super) async fn run(&self, session: &mut Session<'_, '_>) -> Result<(), CliError> {
        let mut identities = Identities::default();
        let mut warnings = Vec::new();
        let task = self.task.as_deref();
        match identities.add_listed(session, &self.name, task).await {
            Ok(()) => {}
            Err(error) if self.audit_log.is_empty() => return Err(error),
            Err(error) => warnings.push(format!(
                "identities and revocations that are not in the logs may be missing: {}",
                error.with_causes()
            )),
        }
        let (name, now_unix_s) = (self.name.get(), session.now_unix_s());
        let filter = Filter {
            swarm: &name,
            task,
            now_unix_s,
        };
        if !identities.incomplete_nodes().is_empty() {
            let mut reading = Reading::of_server(session, Cursor::default())
                .await?
                .quiet();
            // If it fails, the warning below names the nodes.
            if filter
                .add_audit_logs(session, &mut reading, &mut identities)
                .await
                .is_ok()
            {
                identities.complete(|node| reading.is_complete(node));
            }
        }
        let incomplete_nodes = identities.incomplete_nodes();
        if !incomplete_nodes.is_empty() {
            let nodes = pretty::nodes(&incomplete_nodes);
            warnings.push(match self.audit_log.is_empty() {
                true => format!(
                    "identities of {nodes} may be missing (unreachable, or its audit log lacks them); add them with \
                     -auditLog PATH"
                ),
                false => format!("identities of {nodes} are complete only if -auditLog names the logs of {nodes}"),
            });
        }
        for path in &self.audit_log {
            warnings.extend(match path.as_str() {
                "-" => filter.add_log(session.host().stdin, path, &mut identities)?,
                _ if Path::new(path).is_dir() => {
                    let mut reading =
                        Reading::of_directories(&[PathBuf::from(path)], Cursor::default())?;
                    filter
                        .add_audit_logs(session, &mut reading, &mut identities)
                        .await?
                        .warnings(&filter, path)
                }
                _ => filter.add_log(&mut input::open(path)?, path, &mut identities)?,
            });
        }

        if session.is_json() {
            print_json(session, &identities, incomplete_nodes)?;
        } else {
            let drawing = Drawing {
                identities: &identities,
                depth: self.depth.unwrap_or(usize::MAX),
                limit: if self.limit == 0 {
                    usize::MAX
                } else {
                    self.limit
                },
                now_unix_s,
                paint: session.paint(),
            };
            session.out(&drawing.draw(&name))?;
        }
        input::warn(&warnings, session.host())
    }
}

/// Which events of a log count.
struct Filter<'a> {
    swarm: &'a str,
    task: Option<&'a str>,
    now_unix_s: i64,
}

impl Filter<'_> {
    /// Adds the identities and revocations of a log that have not ended. Returns warnings.
    fn add_log(
        &self,
        reader: &mut dyn Read,
        path: &str,
        identities: &mut Identities,
    ) -> Result<Vec<String>, CliError> {
        let (mut log, mut seen) = (Log::new(reader, path)?, Seen::default());
        while let Some(event) = log.next_event()? {
            self.add(event, identities, &mut seen)?;
        }
        Ok(seen.warnings(self, path))
    }

    /// The same for audit logs.
    async fn add_audit_logs(
        &self,
        session: &mut Session<'_, '_>,
        reading: &mut Reading,
        identities: &mut Identities,
    ) -> Result<Seen, CliError> {
        let mut seen = Seen::default();
        let of_swarm = Match::new(&["swarm"], self.swarm);
        let revocations = read::Filter {
            matches: vec![Match::new(&["event"], "swarm_revoked"), of_swarm.clone()],
            ..read::Filter::default()
        };
        let live = read::Filter {
            since: Some(Timestamp::from_seconds(
                self.now_unix_s - identities.lifetime,
            )),
            includes_valid: true,
            matches: vec![of_swarm],
            until: None,
        };
        // A server knows better which revocations are in force.
        let offline = (!reading.is_of_server()).then_some((LogName::Admin, revocations));
        for (log, filter) in offline.into_iter().chain([(LogName::Issuance, live)]) {
            reading
                .begin(session, &[log], Start::Oldest, &filter)
                .await?;
            while let records = reading.next(session).await?
                && !records.is_empty()
            {
                for event in records
                    .iter()
                    .filter_map(|record| audit_log::parse(&record.line()))
                {
                    self.add(event, identities, &mut seen)?;
                }
            }
        }
        Ok(seen)
    }

    fn add(
        &self,
        event: Event,
        identities: &mut Identities,
        seen: &mut Seen,
    ) -> Result<(), CliError> {
        match event {
            Event::Credential {
                swarm,
                task,
                identity,
            } if swarm == self.swarm => {
                seen.has_swarm = true;
                let is_wanted = self.task.is_none_or(|wanted| wanted == task);
                if is_wanted && identity.ends_at > self.now_unix_s {
                    match Member::with_task(identity, &task) {
                        Some(member) => identities.add(member)?,
                        None => seen.damaged += 1,
                    }
                }
            }
            Event::Revoked { id, until } if until > self.now_unix_s => identities.revoke(id)?,
            Event::Damaged => seen.damaged += 1,
            Event::Credential { .. } | Event::Revoked { .. } => {}
        }
        Ok(())
    }
}

/// What a log had.
#[derive(Default)]
struct Seen {
    has_swarm: bool,
    damaged: usize,
}

impl Seen {
    fn warnings(&self, filter: &Filter<'_>, path: &str) -> Vec<String> {
        let mut warnings = Vec::new();
        if !self.has_swarm {
            warnings.push(format!(
                "{path} has no credentials of swarm {:?}",
                filter.swarm
            ));
        }
        if self.damaged > 0 {
            let lines = text::count(self.damaged, "damaged line", "damaged lines");
            warnings.push(format!("{path}: skipped {lines}"));
        }
        warnings
    }
}

/// Prints all identities as one page of the API.
fn print_json(
    session: &mut Session<'_, '_>,
    identities: &Identities,
    incomplete_nodes: Vec<u64>,
) -> Result<(), CliError> {
    let response = ListIdentitiesResponse {
        incomplete_nodes,
        ..ListIdentitiesResponse::default()
    };
    let name = "chancery.swarm.v1.ListIdentitiesResponse";
    let response = ListJson::new(name, &response, "identities")?;
    let marked = identities.members().map(|member| {
        Ok(LiveIdentity {
            revoked: identities.is_revoked(&member.identity.spiffe_id),
            ..member.identity.clone()
        })
    });
    long_list::json(session, &response, identities.members().count(), marked)
}

/// Part of [`crate::read_as_every_input`].
pub(super) fn read_as_log(mut bytes: &[u8]) {
    let filter = Filter {
        swarm: "research",
        task: None,
        now_unix_s: 0,
    };
    let mut identities = Identities::default();
    let _ = filter.add_log(&mut bytes, "-", &mut identities);
    let drawing = Drawing {
        identities: &identities,
        depth: usize::MAX,
        limit: 2,
        now_unix_s: 0,
        paint: Paint::Plain,
    };
    let page = drawing.draw(filter.swarm);
    assert!(!page.contains('\u{1b}'), "{page:?}");
}
