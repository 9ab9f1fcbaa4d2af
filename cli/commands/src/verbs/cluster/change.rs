//! Changes of members. The verb waits until the leader has carried out the change.

use std::time::Duration;

use chancery_admin_client::channel::Channel;
use chancery_admin_client::error::CliError;
use chancery_admin_client::host::Host;
use chancery_admin_client::output;
use chancery_admin_client::session::{Common, Session, request};
use chancery_api::chancery::cluster::v1::cluster_client::ClusterClient;
use chancery_api::chancery::cluster::v1::{ChangeMembersRequest, Member, StatusResponse};
use clap::Args;

use super::{client, get_status};

/// Time between two requests for the progress of a change.
const POLL_INTERVAL: Duration = Duration::from_millis(300);

/// Flags of every change.
#[derive(Debug, Args)]
struct Change {
    /// How long to wait until the change is complete, in seconds or such as 5m; 0 returns once it is written
    #[arg(long, value_name = "DURATION", value_parser = chancery_cli::seconds_or_number::<u64>, default_value_t = 60)]
    wait: u64,
    #[command(flatten)]
    common: Common,
}

/// `cluster promote`.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  chancery cluster promote 4 5")]
pub(crate) struct Promote {
    /// IDs of learners
    #[arg(required = true, value_name = "NODE")]
    nodes: Vec<String>,
    /// Allows an even number of voters, which tolerates no more failures than one voter less
    #[arg(long = "allowEven", visible_alias = "allow-even")]
    allow_even: bool,
    #[command(flatten)]
    change: Change,
}

/// `cluster demote`.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  chancery cluster demote 4 5")]
pub(crate) struct Demote {
    /// IDs of voters
    #[arg(required = true, value_name = "NODE")]
    nodes: Vec<String>,
    /// Allows an even number of voters
    #[arg(long = "allowEven", visible_alias = "allow-even")]
    allow_even: bool,
    #[command(flatten)]
    change: Change,
}

/// `cluster remove`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    chancery cluster remove 4 5\n  \
    chancery cluster remove -allowEven 3\n\n\
    A removed server that is running deletes its copies of the CA keys, and stops. If it cannot, a rotation retires \
    those keys. Its ID is never used again.")]
pub(crate) struct Remove {
    /// Node IDs of the servers, as `chancery status` shows them
    #[arg(required = true, value_name = "NODE")]
    nodes: Vec<String>,
    /// Allows an even number of voters
    #[arg(long = "allowEven", visible_alias = "allow-even")]
    allow_even: bool,
    /// States that its disk is destroyed, so that its copies of the CA keys need no rotation
    #[arg(long = "diskDestroyed")]
    disk_destroyed: bool,
    /// Continues even if offline hosts then need a new trust bundle
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    change: Change,
}

/// `cluster replace`.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  \
    chancery cluster replace 3 6\n\n\
    To replace a server by one that has not joined yet, run `chancery invite server -replaces 3`.")]
pub(crate) struct Replace {
    /// Node ID of the server to remove
    #[arg(value_name = "OLD")]
    old: String,
    /// Learner that takes over its role
    #[arg(value_name = "NEW")]
    new: String,
    /// States that the old server's disk is destroyed, so that its copies of the CA keys need no rotation
    #[arg(long = "diskDestroyed")]
    disk_destroyed: bool,
    /// Continues even if offline hosts then need a new trust bundle
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    change: Change,
}

impl Promote {
    pub(super) fn run(self, host: &mut Host<'_>) -> Result<(), CliError> {
        let change = ChangeMembersRequest {
            promote: self.nodes,
            allow_even: self.allow_even,
            ..ChangeMembersRequest::default()
        };
        self.change.run(change, host)
    }
}

impl Demote {
    pub(super) fn run(self, host: &mut Host<'_>) -> Result<(), CliError> {
        let change = ChangeMembersRequest {
            demote: self.nodes,
            allow_even: self.allow_even,
            ..ChangeMembersRequest::default()
        };
        self.change.run(change, host)
    }
}

impl Remove {
    pub(super) fn run(self, host: &mut Host<'_>) -> Result<(), CliError> {
        let change = ChangeMembersRequest {
            remove: self.nodes,
            disk_destroyed: self.disk_destroyed,
            force: self.force,
            allow_even: self.allow_even,
            ..ChangeMembersRequest::default()
        };
        self.change.run(change, host)
    }
}

impl Replace {
    pub(super) fn run(self, host: &mut Host<'_>) -> Result<(), CliError> {
        let (old, new) = (self.old, self.new);
        Session::run(&self.change.common, host, async |session| {
            let mut client = client(session).await?;
            let status = get_status(session, &mut client).await?;
            let member = status.members.iter().find(|m| m.id == old);
            let votes = member.is_some_and(|m| m.wanted == "voter");
            let new = vec![new.clone()];
            let (promote, demote) = if votes {
                (new, Vec::new())
            } else {
                (Vec::new(), new)
            };
            let change = ChangeMembersRequest {
                promote,
                demote,
                remove: vec![old.clone()],
                // The number of voters stays the same.
                allow_even: true,
                disk_destroyed: self.disk_destroyed,
                force: self.force,
            };
            carry_out(session, &mut client, change, self.change.wait).await
        })
    }
}

impl Change {
    fn run(self, change: ChangeMembersRequest, host: &mut Host<'_>) -> Result<(), CliError> {
        let wait = self.wait;
        Session::run(&self.common, host, async |session| {
            let mut client = client(session).await?;
            carry_out(session, &mut client, change.clone(), wait).await
        })
    }
}

/// Writes the change, then reports progress until it is carried out.
async fn carry_out(
    session: &mut Session<'_, '_>,
    client: &mut ClusterClient<Channel>,
    change: ChangeMembersRequest,
    wait_s: u64,
) -> Result<(), CliError> {
    let before = get_status(session, client).await?;
    let this = before.node_id;
    let call = client.change_members(request(change.clone()));
    if session.call(call).await?.has_key_copies {
        for member in before
            .members
            .iter()
            .filter(|m| change.remove.contains(&m.id))
        {
            session.err(&about_keys(member, before.upstream.is_some()))?;
        }
    }
    let done = tokio::time::timeout(Duration::from_secs(wait_s), async {
        let mut reported = Vec::new();
        loop {
            let status = match get_status(session, client).await {
                Ok(status) => status,
                // The node that received the request was removed by it.
                Err(CliError::Lost { .. } | CliError::NoNode(_))
                    if change.remove.contains(&this) =>
                {
                    return Ok(());
                }
                Err(error) => return Err(error),
            };
            let steps = steps_left(&status, &change);
            if steps.is_empty() {
                return Ok(());
            }
            if steps != reported {
                for line in &steps {
                    session.err(&format!("{line}\n"))?;
                }
                reported = steps;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    })
    .await;
    match done {
        Ok(result) => result?,
        Err(_) if wait_s == 0 => {
            return print_result(
                session,
                "The change is written; the leader carries it out.",
                false,
            );
        }
        Err(_) => {
            return Err(CliError::Message(format!(
                "the change is recorded, but not complete after {wait_s} s; it continues in the background: see \
                 `chancery member list`"
            )));
        }
    }
    print_result(session, &finished(&change), true)
}

fn about_keys(removed: &Member, has_upstream: bool) -> String {
    let id = &removed.id;
    match removed.reachable {
        true => format!(
            "Node {id} deletes its copies of the CA keys. Unless it confirms that, a rotation retires them.\n"
        ),
        false if has_upstream => format!(
            "Node {id} does not answer, so its disk keeps its copies of the CA keys. In 30 s a rotation begins that replaces \
             them, but the old CA certificate stays valid until it expires, so destroy the disk. If it may be stolen, run \
             `chancery rotate -compromised`.\n"
        ),
        false => format!(
            "Node {id} does not answer, so its disk keeps its copies of the CA keys. In 30 s a rotation begins that retires \
             them; `chancery status` shows it. If the disk is destroyed, prevent that with `chancery cluster remove \
             -diskDestroyed {id}`. If it may be stolen, run `chancery rotate -compromised`.\n"
        ),
    }
}

fn print_result(session: &mut Session<'_, '_>, text: &str, done: bool) -> Result<(), CliError> {
    if session.is_json() {
        return session.out(&output::value_json(&serde_json::json!({ "done": done }))?);
    }
    session.out(&format!("{text}\n"))
}

fn finished(change: &ChangeMembersRequest) -> String {
    let mut parts = Vec::new();
    for (ids, what) in [
        (&change.promote, "votes"),
        (&change.demote, "is a learner"),
        (&change.remove, "is no member any more"),
    ] {
        parts.extend(ids.iter().map(|id| format!("Node {id} {what}.")));
    }
    parts.join(" ")
}

/// The steps that are left, one line each.
fn steps_left(status: &StatusResponse, change: &ChangeMembersRequest) -> Vec<String> {
    let find = |id: &String| status.members.iter().find(|m| m.id == *id);
    let mut lines = Vec::new();
    for member in change.promote.iter().filter_map(find) {
        if !votes(member) {
            lines.push(format!(
                "Node {} is not a voter yet ({}).",
                member.id,
                state(member)
            ));
        }
    }
    for member in change.demote.iter().filter_map(find) {
        if votes(member) {
            lines.push(format!("Node {} is still a voter.", member.id));
        }
    }
    for member in change.remove.iter().filter_map(find) {
        let what = if votes(member) {
            "is still a voter"
        } else {
            "is still a member"
        };
        lines.push(format!("Node {} {what}.", member.id));
    }
    lines
}

fn votes(member: &Member) -> bool {
    member.role != "learner"
}

fn state(member: &Member) -> &'static str {
    if member.reachable {
        "catching up"
    } else {
        "it does not answer"
    }
}
