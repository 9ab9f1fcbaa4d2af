//! `swarm tree`.

use std::fs::File;
use std::io::Read;

use chancery_api::chancery::swarm::v1::{ListIdentitiesResponse, LiveIdentity};
use clap::Args;

use super::audit_log::{Event, Log};
use super::drawing::Drawing;
use super::identities::{Identities, Member};
use super::{Name, pretty};
use crate::error::CliError;
use crate::paint::Paint;
use crate::session::{Common, Session};
use crate::{input, output, text};

/// `swarm tree`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    chancery swarm tree research\n  \
    chancery swarm tree research -depth 0\n  \
    chancery swarm tree research -task survey -limit 0\n  \
    chancery swarm tree research -auditLog node-1.log -auditLog node-2.log\n\n\
    An agent's SPIFFE ID is that of its task, followed by the segments down to its own. -output json lists all \
    identities with their full IDs, whatever -depth and -limit are.\n\n\
    A node remembers only the identities that it has minted since its start. -auditLog adds the others, also if no \
    server answers.")]
pub(crate) struct Tree {
    #[command(flatten)]
    name: Name,
    /// Shows only this task
    #[arg(long, value_name = "TASK")]
    task: Option<String>,
    /// Maximum number of generations of agents to show; 0 shows only tasks
    #[arg(long, value_name = "N")]
    depth: Option<usize>,
    /// Maximum number of tasks or agents to show directly below a line; 0 shows all
    #[arg(long, value_name = "N", default_value_t = 20)]
    limit: usize,
    /// Log of a server, as text or JSON, whose identities are added; - reads standard input; may be
    /// repeated
    #[arg(long = "auditLog", value_name = "FILE")]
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
        let incomplete_nodes = identities.incomplete_nodes();
        if !incomplete_nodes.is_empty() {
            let nodes = pretty::nodes(&incomplete_nodes);
            warnings.push(match self.audit_log.is_empty() {
                true => format!(
                    "identities of {nodes} may be missing (unreachable, restarted, or too many); add them with \
                     -auditLog FILE"
                ),
                false => format!("identities of {nodes} are complete only if -auditLog names the logs of {nodes}"),
            });
        }
        let (name, now_unix_s) = (self.name.get(), session.now_unix_s());
        let filter = Filter {
            swarm: &name,
            task,
            now_unix_s,
        };
        for path in &self.audit_log {
            warnings.extend(match path.as_str() {
                "-" => filter.add_log(session.host().stdin, path, &mut identities)?,
                _ => filter.add_log(&mut open(path)?, path, &mut identities)?,
            });
        }

        if session.is_json() {
            let listed = response(&identities, incomplete_nodes);
            let name = "chancery.swarm.v1.ListIdentitiesResponse";
            session.out(&output::message_json(name, &listed)?)?;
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
        let (mut has_swarm, mut damaged) = (false, 0);
        let mut log = Log::new(reader, path)?;
        while let Some(event) = log.next_event()? {
            match event {
                Event::Credential {
                    swarm,
                    task,
                    identity,
                } if swarm == self.swarm => {
                    has_swarm = true;
                    let is_wanted = self.task.is_none_or(|wanted| wanted == task);
                    if is_wanted && identity.ends_at > self.now_unix_s {
                        match Member::with_task(identity, &task) {
                            Some(member) => identities.add(member)?,
                            None => damaged += 1,
                        }
                    }
                }
                Event::Revoked { id, until } if until > self.now_unix_s => identities.revoke(id)?,
                Event::Damaged => damaged += 1,
                Event::Credential { .. } | Event::Revoked { .. } => {}
            }
        }
        let mut warnings = Vec::new();
        if !has_swarm {
            warnings.push(format!(
                "{path} has no credentials of swarm {:?}",
                self.swarm
            ));
        }
        if damaged > 0 {
            let lines = text::count(damaged, "damaged line", "damaged lines");
            warnings.push(format!("{path}: skipped {lines}"));
        }
        Ok(warnings)
    }
}

fn open(path: &str) -> Result<File, CliError> {
    File::open(path).map_err(|source| CliError::File {
        path: path.into(),
        source,
    })
}

/// All identities as one page of the API.
fn response(identities: &Identities, incomplete_nodes: Vec<u64>) -> ListIdentitiesResponse {
    let marked = |member: &Member| LiveIdentity {
        revoked: identities.is_revoked(&member.identity.spiffe_id),
        ..member.identity.clone()
    };
    ListIdentitiesResponse {
        identities: identities.members().map(marked).collect(),
        next_page_token: String::new(),
        incomplete_nodes,
    }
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
