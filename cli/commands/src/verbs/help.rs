//! `help`, and the overview that `-help` prints.

use chancery_admin_client::{CliError, Host, text};
use chancery_conditions::catalogue;
use clap::{Args, Command};

use crate::grammar;

/// The first screen: the commands of daily work, and what they do.
#[rustfmt::skip]
pub(crate) const DAILY: [(&str, &str); 11] = [
    ("status", "Shows whether all is well, or what is wrong and what to do"),
    ("console", "Shows the cluster in a browser"),
    ("login", "Signs you in to a cluster"),
    ("invite, join", "Adds a server, a host, a department or an administrator"),
    ("host", "Lists, shows and removes the machines that run workloads"),
    ("entry", "Decides which workload gets which identity"),
    ("plan, apply", "Does the same from files"),
    ("explain", "Shows why a process gets an identity, or does not"),
    ("audit", "Shows who allowed what, and who received which identity"),
    ("lock, unlock", "Takes access away at once, and gives it back"),
    ("rekey, rotate", "Replaces the key of an identity, or those of the CA"),
];

/// Name and commands of each group. The last has the commands of SPIRE for which there is a simpler way, or rarely a need.
#[rustfmt::skip]
pub(crate) const GROUPS: [(&str, &str); 9] = [
    ("Start", "status dev init invite join set-aside console migrate"),
    ("Identities", "entry plan apply export set schema swarm k8s x509 jwt wit oidc"),
    ("Hosts", "host"),
    ("Teams", "login logout whoami context department role signin"),
    ("Cluster", "server cluster member config backup"),
    ("Keys", "rotate bundle federation hsm issuance"),
    ("Incidents", "explain audit lock unlock rekey debug"),
    ("Other", "help version completion"),
    ("SPIRE", "agent token localauthority upstreamauthority healthcheck logger run validate"),
];

/// `help`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    chancery help entry create\n  \
    chancery help quorum_lost\n  \
    chancery help commands\n  \
    chancery help conditions")]
pub(crate) struct Help {
    /// A command, a group or a condition; `commands` and `conditions` list all
    #[arg(value_name = "TOPIC")]
    topic: Vec<String>,
}

impl Help {
    pub(crate) fn run(self, host: &mut Host<'_>) -> Result<(), CliError> {
        let mut root = grammar::command();
        root.build();
        let command = self
            .topic
            .iter()
            .try_fold(&root, |command, word| command.find_subcommand(word));
        let topic = self.topic.join(" ");
        let page = match command {
            Some(command) if command.get_long_about().is_some() => {
                Some(command.clone().render_long_help().to_string())
            }
            Some(command) => Some(command.clone().render_help().to_string()),
            None if topic == "conditions" => Some(conditions()),
            None => groups(&root, &topic).or_else(|| chancery_cli::condition_help(&topic)),
        };
        host.out(&page.ok_or_else(|| {
            CliError::Message(format!(
                "{topic:?} is not a command or a condition; see `chancery help commands` and `chancery help conditions`"
            ))
        })?)
    }
}

/// The daily commands, on one screen.
pub(crate) fn overview() -> String {
    let mut page = "Chancery issues SPIFFE identities from a highly available cluster.\n\
        Usage: chancery [-context NAME] [-o json] COMMAND [FLAGS]\n\n"
        .to_owned();
    for (commands, purpose) in DAILY {
        page += &format!("  {commands:<15} {purpose}\n");
    }
    page + "\n\
        To start:   chancery dev                try a cluster on this machine\n            \
        chancery help init          set up or restore a real one\n\
        Examples:   chancery help commands      all commands\n            \
        chancery help spire         SPIRE's commands, which work here too\n            \
        chancery help entry create  flags and examples of a command\n            \
        chancery help quorum_lost   cause and remedy of a condition\n"
}

/// The commands of the group `topic`, or of all groups, with their descriptions.
fn groups(root: &Command, topic: &str) -> Option<String> {
    let line = |name| {
        Some(format!(
            "  {name:<18} {}\n",
            root.find_subcommand(name)?.get_about()?
        ))
    };
    let sections: Vec<_> = GROUPS
        .into_iter()
        .filter(|(name, _)| topic == "commands" || name.eq_ignore_ascii_case(topic))
        .map(|(name, commands)| {
            format!(
                "{name}:\n{}",
                String::from_iter(commands.split(' ').filter_map(line))
            )
        })
        .collect();
    (!sections.is_empty()).then(|| sections.join("\n"))
}

fn conditions() -> String {
    let servers = catalogue::of_server().map(|kind| [kind.name, kind.severity.as_str(), "servers"]);
    let agents = catalogue::of_agent().map(|kind| [kind.name, kind.severity.as_str(), "agents"]);
    let mut rows = vec![["CONDITION", "SEVERITY", "REPORTED BY"]];
    rows.extend(servers.chain(agents));
    rows[1..].sort_unstable();
    text::table(&Vec::from_iter(
        rows.iter().map(|row| row.map(str::to_owned).to_vec()),
    ))
}
