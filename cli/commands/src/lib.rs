//! The `chancery` command line.
//!
//! Verbs, flags, output and exit codes are those of SPIRE's server command, so that people and
//! scripts can switch without a change. What SPIRE has no verb for (`cluster`, `hsm`, `swarm`)
//! follows the same conventions.
//!
//! A command line passes through these modules:
//!
//! 1. `flags` rewrites SPIRE's spelling of flags for clap, which parses them.
//! 2. `verbs` has one module for each noun. A verb calls a server through `chancery_admin_client`.
//! 3. A verb that needs the server's own code goes as a [`LocalVerb`] to the function that [`main`]
//!    received.
//! 4. A list that grows with the cluster waits in a `spool`, and `long_list` prints it.
//!
//! Invariants:
//!
//! - Results go to standard output, everything else to standard error.
//! - Called as `spire-server`, the program behaves like SPIRE's command where the two differ.
//! - The exit code is 0 or 1, and 127 for an unknown noun, as with SPIRE. Only `plan` also has 2.
//! - A write that a node may have applied is never sent again.
//! - No call takes longer than `session::CALL_DEADLINE`.
//! - Warnings that a server sends with a response are always shown: old state, or a ban that is not
//!   in force on every node yet.

mod batch;
mod bundle_file;
mod filter;
mod flags;
mod grammar;
mod local_verb;
mod long_list;
mod repeated;
mod spool;
mod verbs;
mod view;

#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;

use std::ffi::{OsStr, OsString};
use std::path::Path;

use chancery_admin_client::{CliError, Console, Dev, Host, audit, console, contexts};
use clap::error::ErrorKind;
use clap::{FromArgMatches as _, Parser, Subcommand};

pub use local_verb::{
    BackupFile, BackupRestore, ClusterInit, ClusterRecover, ClusterRejoin, HsmBench, HsmCheck,
    HsmInit, KEY_TYPES, LocalVerb, MigrateConfig, ReceivedBackup, RestoreFlags, RunLocal,
    ServerFlags,
};
pub use verbs::backup::{BackupFull, BackupRecoveryKey, BackupVerify, save_state};
pub use verbs::k8s::{K8sCreateSecret, K8sValidate};
pub use verbs::reference::{Reference, ReferenceList, command_reference};
pub use verbs::setup::{Init, Join, NodeFlags};
use verbs::{
    agent, backup, bundle, cluster, completion, context, debug, department, entry, explain,
    federation, healthcheck, hsm, issuance, k8s, localauthority, logger, login, man, migrate, mint,
    oidc, role, server, set, signin, swarm, token, upstreamauthority, whoami,
};

/// Runs one command line, program name first, with the process's streams and environment. Returns
/// the exit code.
///
/// `commit` is the commit that the program was built from, for `--version`. `run_local` carries out
/// the verbs that need the server's own code. The process-wide rustls provider must be installed.
#[must_use]
pub fn main(
    args: impl IntoIterator<Item = OsString>,
    commit: Option<&'static str>,
    run_local: RunLocal<'_>,
) -> u8 {
    Host::with_process(commit, |host| run(args, host, run_local) as u8)
}

/// Parses `bytes` as every kind of file and token that a verb reads, for the fuzz target.
///
/// # Panics
/// If a bundle that was read and written differs from the first one.
pub fn read_as_every_input(bytes: &[u8]) {
    audit::read_as_every_input(bytes);
    entry::read_as_every_input(bytes);
    federation::read_as_input(bytes);
    contexts::read_as_input(bytes);
    login::read_as_every_input(bytes);
    bundle_file::read_as_every_input(bytes);
    migrate::read_as_input(bytes);
    mint::read_as_token(bytes);
    swarm::read_as_every_input(bytes);
}

/// The process's exit code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Exit {
    Success = 0,
    Failure = 1,
    /// `plan` has found differences.
    Differences = 2,
    /// The noun is missing or unknown. SPIRE returns this code, as shells do for an unknown
    /// command.
    UnknownNoun = 127,
}

/// Highly available SPIFFE issuance: the server and its administration.
///
/// Flags may be written with one dash, as in SPIRE (-spiffeID ID), or with two.
#[derive(Debug, Parser)]
#[command(
    name = "chancery",
    version,
    args_override_self = true,
    disable_help_subcommand = true,
    max_term_width = 100,
    after_help = "Examples:\n  \
        chancery dev\n  \
        chancery server run -config /etc/chancery/chancery.toml\n  \
        chancery entry create -parentID spiffe://example.org/node -spiffeID spiffe://example.org/web -selector unix:uid:1000\n  \
        chancery status"
)]
struct CommandLine {
    #[command(subcommand)]
    noun: Noun,
}

#[derive(Debug, Subcommand)]
enum Noun {
    /// Runs a cluster and an agent on this machine, for learning and tests
    Dev(Dev),
    /// Sets up the first server of a cluster, or restores a backup
    Init(Init),
    /// Invitations of servers, hosts, departments and administrators
    #[command(subcommand, after_help = "Example:\n  chancery invite server -count 2")]
    Invite(verbs::invite::Verb),
    /// Sets up a further server, or the first of a department, with an invitation
    Join(Join),
    /// Moves this server's configuration, data and keys away, so that it can be set up anew
    #[command(after_help = "Example:\n  chancery set-aside -yes\n\n\
        It deletes nothing. If the cluster continues, remove this server from it first.")]
    SetAside(chancery_setup::SetAside),
    /// Shows whether all is well, or what is wrong and what to do
    #[command(
        after_help = "Examples:\n  chancery status\n  chancery status -verbose\n  chancery status -allContexts -check"
    )]
    Status(cluster::Status),
    /// The settings of all servers
    #[command(subcommand, after_help = "Example:\n  chancery config show -changed")]
    Config(verbs::config::Verb),
    /// Runs the server, or checks its configuration
    #[command(
        subcommand,
        after_help = "Example:\n  chancery server run -config /etc/chancery/chancery.toml"
    )]
    Server(server::Verb),
    /// Runs the server; the same as `server run`
    Run(server::Run),
    /// Checks a configuration file; the same as `server validate`
    Validate(server::Validate),
    /// Registration entries: which workload gets which identity
    #[command(subcommand, after_help = "Example:\n  chancery entry list")]
    Entry(entry::Verb),
    /// Shows how the cluster differs from what files declare
    Plan(set::Plan),
    /// Changes the cluster to what files declare
    Apply(set::Apply),
    /// Writes entries, departments, role bindings, swarms and federation relationships as a file for `apply`
    Export(set::Export),
    /// Sets: the objects that `apply` manages together
    #[command(subcommand, after_help = "Example:\n  chancery set list")]
    Set(set::Verb),
    /// Prints the JSON Schema of the files for `apply`, for editors
    Schema(set::Schema),
    /// Shows which identities a process gets from an agent, and why it does not get others
    Explain(explain::Explain),
    /// Serves read-only pages about clusters on this machine's loopback
    Console(console::Flags),
    /// Join tokens; `invite host` replaces them
    #[command(
        subcommand,
        after_help = "Example:\n  chancery token generate -spiffeID spiffe://example.org/node"
    )]
    Token(token::Verb),
    /// Hosts: agents with their names, addresses and last contact
    #[command(subcommand, after_help = "Example:\n  chancery host list -offline")]
    Host(verbs::hosts::Verb),
    /// Attested agents; `host` and `lock -host` replace most of it
    // `chancery-agent` is the manual page of another program.
    #[command(
        subcommand,
        display_name = "chancery-agents",
        after_help = "Example:\n  chancery agent list"
    )]
    Agent(agent::Verb),
    /// The trust bundle, and those of federated trust domains
    #[command(
        subcommand,
        after_help = "Example:\n  chancery bundle show -format spiffe"
    )]
    Bundle(bundle::Verb),
    /// Federation relationships: where other trust domains' bundles come from
    #[command(subcommand, after_help = "Example:\n  chancery federation list")]
    Federation(federation::Verb),
    /// Mints X.509-SVIDs
    #[command(
        subcommand,
        after_help = "Example:\n  chancery x509 mint -spiffeID spiffe://example.org/web -write ."
    )]
    X509(mint::X509Verb),
    /// Mints and inspects JWT-SVIDs
    #[command(
        subcommand,
        after_help = "Example:\n  chancery jwt mint -spiffeID spiffe://example.org/web -audience db"
    )]
    Jwt(mint::JwtVerb),
    /// Mints WIT-SVIDs
    #[command(
        subcommand,
        after_help = "Example:\n  chancery wit mint -spiffeID spiffe://example.org/web -write ."
    )]
    Wit(mint::WitVerb),
    /// Swarms: many short-lived identities from one template, for AI agents
    #[command(
        subcommand,
        after_help = "Examples:\n  \
            chancery swarm create research -minter spiffe://example.org/supervisor\n  \
            chancery swarm mint research -task survey -count 10 -write agents\n  \
            chancery swarm tree research\n  \
            chancery swarm revoke research -task survey"
    )]
    Swarm(swarm::Verb),
    /// Departments: path prefixes or trust domains that teams manage themselves
    #[command(
        subcommand,
        after_help = "Examples:\n  \
            chancery department create payments -dnsSuffix payments.example.org\n  \
            chancery department show payments"
    )]
    Department(department::Verb),
    /// Roles of people, groups, CI jobs and programs
    #[command(
        subcommand,
        after_help = "Example:\n  chancery role bind editor -group team-a -department payments"
    )]
    Role(role::Verb),
    /// Contexts: named clusters that commands call over the network
    #[command(
        subcommand,
        after_help = "Example:\n  chancery context add prod -server chancery.example.org:8081 -trustBundle bundle.pem -use"
    )]
    Context(context::Verb),
    /// Signs in to a cluster with an identity provider or an invitation
    Login(login::Login),
    /// Ends your sign-in, and deletes its key
    Logout(login::Logout),
    /// Shows your identity and your roles
    Whoami(whoami::Whoami),
    /// Sign-ins of all people and CI jobs
    #[command(subcommand, after_help = "Example:\n  chancery signin list")]
    Signin(signin::Verb),
    /// Identities of pods in Kubernetes
    #[command(subcommand, after_help = "Example:\n  chancery k8s check shop/web-0")]
    K8s(k8s::Verb),
    /// OIDC discovery of the keys that verify JWT-SVIDs
    #[command(
        subcommand,
        after_help = "Example:\n  chancery oidc export -write /var/www/oidc"
    )]
    Oidc(oidc::Verb),
    /// Locks a host, a SPIFFE ID or a person, or lists the locks
    Lock(verbs::lock::Lock),
    /// Lifts a lock
    Unlock(verbs::lock::Unlock),
    /// Replaces the leaked key of a SPIFFE ID, and refuses its earlier credentials
    Rekey(verbs::lock::Rekey),
    /// Replaces the authorities of all servers, also after their keys were stolen
    Rotate(verbs::rotate::Rotate),
    /// The authorities that sign for this trust domain; `rotate` replaces them
    #[command(subcommand, after_help = "Example:\n  chancery localauthority list")]
    Localauthority(localauthority::Kind),
    /// The upstream authorities, which sign this trust domain's authorities
    #[command(
        subcommand,
        after_help = "Example:\n  chancery upstreamauthority taint -subjectKeyID 0ba1f6c9"
    )]
    Upstreamauthority(upstreamauthority::Verb),
    /// The server's log level
    #[command(
        subcommand,
        after_help = "Example:\n  chancery logger set -level debug"
    )]
    Logger(logger::Verb),
    /// Information about the server
    #[command(subcommand, after_help = "Example:\n  chancery debug getinfo")]
    Debug(debug::Verb),
    /// Asks the server whether it is healthy, for probes; people use `status`
    Healthcheck(healthcheck::Healthcheck),
    /// Changes and repairs the cluster: its servers, its clock and its downstream clusters
    #[command(subcommand, after_help = "Example:\n  chancery cluster remove 3")]
    Cluster(cluster::Verb),
    /// The servers of the cluster; `cluster` changes them
    #[command(subcommand, after_help = "Example:\n  chancery member list")]
    Member(cluster::lists::MemberVerb),
    /// Which keys sign X.509-SVIDs
    #[command(
        subcommand,
        after_help = "Example:\n  chancery issuance mode intermediate"
    )]
    Issuance(issuance::Verb),
    /// The audit log: who allowed what, and who received which identity
    #[command(
        subcommand,
        after_help = "Examples:\n  \
            chancery audit search -spiffeID spiffe://example.org/web -since 7d\n  \
            chancery audit trace svid.0.pem\n  \
            chancery audit verify copy/ -checkpoints checkpoints.txt"
    )]
    Audit(audit::Verb),
    /// Writes and verifies backups; `init -restore` restores one
    #[command(
        subcommand,
        after_help = "Example:\n  chancery backup full -directory /var/backups/chancery"
    )]
    Backup(backup::Verb),
    /// The token (HSM) that holds the authorities' keys
    #[command(
        subcommand,
        after_help = "Example:\n  chancery hsm init -config /etc/chancery/chancery.toml -soPinFile /root/so-pin"
    )]
    Hsm(hsm::Verb),
    /// Migration from SPIRE's servers
    #[command(
        subcommand,
        after_help = "Example:\n  chancery migrate config server.conf -out chancery.toml"
    )]
    Migrate(migrate::Verb),
    /// Explains a command or a condition
    Help(verbs::help::Help),
    /// Prints the version of this program
    Version(verbs::version::Version),
    /// Prints a script that completes verbs and flags in your shell
    Completion(completion::Completion),
    /// Writes the manual pages
    #[command(hide = true)]
    Man(man::Man),
    /// Prints a reference of the manual, in Markdown
    #[command(hide = true)]
    Reference(Reference),
}

fn run(
    args: impl IntoIterator<Item = OsString>,
    host: &mut Host<'_>,
    run_local: RunLocal<'_>,
) -> Exit {
    let args = Vec::from_iter(args);
    let word = args.get(1).and_then(|word| word.to_str()).unwrap_or("");
    let mut command = chancery_cli::with_commit(grammar::command_for(word), host.commit);
    command.build();
    let args = flags::rewrite(&command, args);
    host.is_spire_server = args.first().is_some_and(|name| is_spire_server(name));

    if let Some(flag) = repeated::target(&command, &args).filter(|_| !host.is_spire_server) {
        let text = format!(
            "nothing was changed, because -{flag} takes only one value; run the command once for each"
        );
        return report(host, Err(CliError::Message(text)));
    }

    let noun_exists = args
        .get(1)
        .is_some_and(|word| command.find_subcommand(word).is_some());
    let parsed = command
        .try_get_matches_from(args)
        .and_then(|matches| Ok((CommandLine::from_arg_matches(&matches)?, matches)));
    match parsed {
        Ok((command_line, matches)) => {
            let result = grammar::run(&matches, host, |host| {
                dispatch(command_line.noun, host, run_local)
            });
            report(host, result)
        }
        Err(error) => match report_parser(host, &error) {
            Exit::Failure if !noun_exists => Exit::UnknownNoun,
            exit => exit,
        },
    }
}

/// Whether the program's name, the first argument, is that of SPIRE's server.
fn is_spire_server(name: &OsStr) -> bool {
    Path::new(name).file_name() == Some(OsStr::new("spire-server"))
}

fn dispatch(noun: Noun, host: &mut Host<'_>, run_local: RunLocal<'_>) -> Result<(), CliError> {
    match noun {
        Noun::Status(verb) => verb.run_short(host),
        Noun::Dev(flags) => LocalVerb::Dev(flags).run(host, run_local),
        Noun::Init(verb) => LocalVerb::from(verb).run(host, run_local),
        Noun::Invite(verb) => verb.run(host),
        Noun::Join(verb) => LocalVerb::Join(verb).run(host, run_local),
        Noun::SetAside(verb) => LocalVerb::SetAside(verb).run(host, run_local),
        Noun::Config(verb) => verb.run(host),
        Noun::Server(verb) => LocalVerb::from(verb).run(host, run_local),
        Noun::Run(verb) => LocalVerb::from(verb).run(host, run_local),
        Noun::Validate(verb) => LocalVerb::from(verb).run(host, run_local),
        Noun::Entry(verb) => verb.run(host),
        Noun::Plan(verb) => verb.run(host),
        Noun::Apply(verb) => verb.run(host),
        Noun::Export(verb) => verb.run(host),
        Noun::Set(verb) => verb.run(host),
        Noun::Schema(verb) => verb.run(host),
        Noun::Explain(verb) => verb.run(host),
        Noun::Console(flags) => LocalVerb::Console(flags.resolve(host)?).run(host, run_local),
        Noun::Token(verb) => verb.run(host),
        Noun::Host(verb) => verb.run(host),
        Noun::Agent(verb) => verb.run(host),
        Noun::Bundle(verb) => verb.run(host),
        Noun::Federation(verb) => verb.run(host),
        Noun::X509(verb) => verb.run(host),
        Noun::Jwt(verb) => verb.run(host),
        Noun::Wit(verb) => verb.run(host),
        Noun::Swarm(verb) => verb.run(host),
        Noun::Department(verb) => verb.run(host),
        Noun::Role(verb) => verb.run(host),
        Noun::Context(verb) => verb.run(host),
        Noun::Login(verb) => verb.run(host),
        Noun::Logout(verb) => verb.run(host),
        Noun::Whoami(verb) => verb.run(host),
        Noun::Signin(verb) => verb.run(host),
        Noun::K8s(verb) => verb.run(host, run_local),
        Noun::Oidc(verb) => verb.run(host),
        Noun::Lock(verb) => verb.run(host),
        Noun::Unlock(verb) => verb.run(host),
        Noun::Rekey(verb) => verb.run(host),
        Noun::Rotate(verb) => verb.run(host),
        Noun::Localauthority(kind) => kind.run(host),
        Noun::Upstreamauthority(verb) => verb.run(host),
        Noun::Logger(verb) => verb.run(host),
        Noun::Debug(verb) => verb.run(host),
        Noun::Healthcheck(verb) => verb.run(host),
        Noun::Cluster(verb) => verb.run(host, run_local),
        Noun::Member(verb) => verb.run(host),
        Noun::Issuance(verb) => verb.run(host),
        Noun::Audit(verb) => verb.run(host),
        Noun::Backup(verb) => verb.run(host, run_local),
        Noun::Hsm(verb) => verb.run(host, run_local),
        Noun::Migrate(verb) => verb.run(host, run_local),
        Noun::Help(verb) => verb.run(host),
        Noun::Version(verb) => verb.run(host),
        Noun::Completion(verb) => verb.run(host),
        Noun::Man(verb) => verb.run(),
        Noun::Reference(verb) => LocalVerb::Reference(verb).run(host, run_local),
    }
}

/// Prints the error of a verb. An error while writing to standard error has no other place to go,
/// so it is ignored.
fn report(host: &mut Host<'_>, result: Result<(), CliError>) -> Exit {
    match result {
        Ok(()) => Exit::Success,
        Err(CliError::Differences) => Exit::Differences,
        // The reader closed the pipe, as `| head` does. That needs no message.
        Err(CliError::Output(error)) if error.kind() == std::io::ErrorKind::BrokenPipe => {
            Exit::Failure
        }
        Err(error) => {
            let text = format!("Error: {}\n", error.with_causes());
            let _ = host.err(&chancery_base::journal::last_error(&text));
            Exit::Failure
        }
    }
}

/// Prints what clap returned in place of a command. Help and version are results, everything else
/// is an error.
fn report_parser(host: &mut Host<'_>, error: &clap::Error) -> Exit {
    let text = error.render().to_string();
    let written = match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => {
            return match host.stdout.write_all(text.as_bytes()) {
                Ok(()) => Exit::Success,
                Err(_) => Exit::Failure,
            };
        }
        ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
            host.stderr.write_all(text.as_bytes())
        }
        _ => {
            let text = text.strip_prefix("error: ").unwrap_or(&text);
            write!(host.stderr, "Error: {text}")
        }
    };
    // Ignored as in `report`.
    let _ = written;
    Exit::Failure
}
