//! `cluster`: its state and its members.
//!
//! The leader writes a change of members to the log at once and then carries it out; the verbs wait
//! for that and report progress. `init`, `rejoin` and `recover` work on the data directory of a
//! stopped node.

mod backups;
mod change;
mod children;
mod clock;
mod conditions;
pub(crate) mod lists;
mod pretty;
mod replaced;
mod report;
mod summary;
pub(crate) mod tree;

use chancery_admin_client::all_contexts::{self, AllContexts};
use chancery_admin_client::channel::Channel;
use chancery_admin_client::error::CliError;
use chancery_admin_client::host::Host;
use chancery_admin_client::session::{ANSWER_BYTES_MAX, Common, Session, request};
use chancery_admin_client::{output, text};
use chancery_api::chancery::cluster::v1::cluster_client::ClusterClient;
use chancery_api::chancery::cluster::v1::{
    CreateTokenRequest, FinishUpgradeRequest, StatusRequest, StatusResponse, TransferLeaderRequest,
    UpdateMemberRequest,
};
use clap::{Args, Subcommand};

pub(crate) use self::replaced::refuse_if_running;
use crate::local_verb::{ClusterInit, ClusterRecover, ClusterRejoin, LocalVerb, RunLocal};

/// The verbs of `cluster`.
#[derive(Debug, Subcommand)]
pub(crate) enum Verb {
    /// The same as `status -verbose`
    #[command(hide = true)]
    Status(Status),
    /// Lists the servers with their current and planned roles; use `member list`
    #[command(hide = true)]
    Members(Members),
    /// Creates a cluster of this server alone, before its first start; use `init`
    #[command(hide = true)]
    Init(ClusterInit),
    /// Creates a token for a server that you configure by hand; use `invite server`
    #[command(hide = true)]
    Token(Token),
    /// Promotes learners to voters
    Promote(change::Promote),
    /// Demotes voters to learners
    Demote(change::Demote),
    /// Removes servers from the cluster, running or not
    Remove(change::Remove),
    /// Replaces one server by another, in one change
    Replace(change::Replace),
    /// Sets the new peer address of a server that the others cannot find
    ///
    /// A server that starts with a new peer.advertise is found automatically as long as it reaches
    /// one other server. Use this command if it reaches none, because too many addresses changed at
    /// once. It works without a quorum.
    Update(Update),
    /// Transfers leadership to another voter
    TransferLeader(TransferLeader),
    /// Lists downstream clusters and servers, with their certificates, last contact and health
    Children(children::Children),
    /// Retires a downstream cluster that no longer runs: removes its JWT keys from the trust bundle
    RetireChild(children::RetireChild),
    /// Finishes a rolling upgrade now, instead of ten minutes after the last server; no server can be downgraded then
    FinishUpgrade(FinishUpgrade),
    /// The cluster's replicated clock
    #[command(subcommand, after_help = "Example:\n  chancery cluster clock show")]
    Clock(clock::Verb),
    /// Moves a stopped server's data aside, so that it joins again under a new ID
    Rejoin(ClusterRejoin),
    /// Recovers from one surviving server, when the majority is lost for good
    ///
    /// Stop the surviving server, and run this on its machine. It creates a new cluster of this
    /// server alone, with the state that the server has. Writes that this server did not receive are
    /// lost, and the other servers cannot return with their data. Without -yes it prints what it
    /// would do, and changes nothing.
    Recover(ClusterRecover),
}

/// `cluster status`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    chancery cluster status\n  \
    chancery cluster status -output json\n  \
    chancery cluster status -check")]
pub(crate) struct Status {
    /// Fails if something is wrong: this server cannot issue, no leader is known, or any server has a condition
    #[arg(long)]
    check: bool,
    /// Prints the long form, with a row for each server and each authority
    #[arg(long)]
    verbose: bool,
    #[command(flatten)]
    common: Common,
    #[command(flatten)]
    all_contexts: AllContexts,
}

/// `cluster members`.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  chancery cluster members")]
pub(crate) struct Members {
    #[command(flatten)]
    common: Common,
}

/// `cluster finish-upgrade`.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  chancery cluster finish-upgrade")]
pub(crate) struct FinishUpgrade {
    #[command(flatten)]
    common: Common,
}

/// `cluster token`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    chancery cluster token > /etc/chancery/join-token\n  \
    chancery cluster token -ttl 10m -learner\n  \
    chancery cluster token -replaces 3\n\n\
    Save the token in a file that only its owner can read, and set [cluster] join_token_file of the new server to that \
    file.")]
pub(crate) struct Token {
    /// Lifetime, in seconds or such as 10m
    #[arg(long, value_name = "DURATION", value_parser = chancery_cli::seconds_or_number::<i64>, default_value_t = 3_600)]
    ttl: i64,
    /// The new server stays a learner until it is promoted
    #[arg(long)]
    learner: bool,
    /// Node ID of the server that the new one replaces once it has caught up
    #[arg(long, value_name = "NODE")]
    replaces: Option<u64>,
    /// Also replaces a server that is running
    #[arg(long, requires = "replaces")]
    force: bool,
    #[command(flatten)]
    common: Common,
}

/// `cluster update`.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  \
    chancery cluster update 3 -peerAddress node-3.example.org:8082")]
pub(crate) struct Update {
    /// Node ID of the server whose address changed
    #[arg(value_name = "NODE")]
    node: String,
    /// Its new peer address: peer.advertise in its configuration
    #[arg(
        long = "peerAddress",
        visible_alias = "peer-address",
        value_name = "HOST:PORT"
    )]
    peer_address: String,
    #[command(flatten)]
    common: Common,
}

/// `cluster transfer-leader`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    chancery cluster transfer-leader\n  \
    chancery cluster transfer-leader -to 2")]
pub(crate) struct TransferLeader {
    /// The new leader; by default the voter with the most recent log
    #[arg(
        long,
        value_name = "NODE",
        default_value = "",
        hide_default_value = true
    )]
    to: String,
    #[command(flatten)]
    common: Common,
}

impl Verb {
    pub(crate) fn run(self, host: &mut Host<'_>, run_local: RunLocal<'_>) -> Result<(), CliError> {
        match self {
            Self::Init(verb) => LocalVerb::ClusterInit(verb).run(host, run_local),
            Self::FinishUpgrade(verb) => Session::run(&verb.common, host, async |session| {
                let mut client = client(session).await?;
                let done = session
                    .call(client.finish_upgrade(request(FinishUpgradeRequest {})))
                    .await?;
                session.print("chancery.cluster.v1.FinishUpgradeResponse", &done, || {
                    Ok(format!(
                        "The upgrade is finished: the cluster is at feature level {}.\n",
                        done.feature_level
                    ))
                })
            }),
            Self::Rejoin(verb) => LocalVerb::ClusterRejoin(verb).run(host, run_local),
            Self::Recover(verb) => LocalVerb::ClusterRecover(verb).run(host, run_local),
            Self::Status(verb) => verb.run_long(host),
            Self::Members(verb) => Session::run_on_one_node(&verb.common, host, async |session| {
                verb.show(session).await
            }),
            Self::Token(verb) => Session::run(&verb.common, host, async |session| {
                verb.create(session).await
            }),
            Self::Update(verb) => Session::run_on_one_node(&verb.common, host, async |session| {
                verb.update(session).await
            }),
            Self::TransferLeader(verb) => Session::run(&verb.common, host, async |session| {
                verb.transfer(session).await
            }),
            Self::Children(verb) => {
                Session::run(&verb.common, host, async |session| verb.show(session).await)
            }
            Self::RetireChild(verb) => Session::run(&verb.common, host, async |session| {
                verb.retire(session).await
            }),
            Self::Clock(verb) => verb.run(host),
            Self::Promote(verb) => verb.run(host),
            Self::Demote(verb) => verb.run(host),
            Self::Remove(verb) => verb.run(host),
            Self::Replace(verb) => verb.run(host),
        }
    }
}

async fn client(session: &Session<'_, '_>) -> Result<ClusterClient<Channel>, CliError> {
    let client = ClusterClient::new(session.channel().await?);
    Ok(client.max_decoding_message_size(ANSWER_BYTES_MAX))
}

async fn get_status(
    session: &mut Session<'_, '_>,
    client: &mut ClusterClient<Channel>,
) -> Result<StatusResponse, CliError> {
    let call = client.status(request(StatusRequest {}));
    let mut status = session.call(call).await?;
    if session.socket().is_some() {
        conditions::add_recovery_keys(&mut status, session.now_unix_s());
    }
    Ok(status)
}

impl Status {
    /// `status -verbose`.
    fn run_long(&self, host: &mut Host<'_>) -> Result<(), CliError> {
        if self.all_contexts.is_set {
            return all_contexts::run(self.common.output, host, async |session| {
                self.show(session).await
            });
        }
        Session::run_on_one_node(&self.common, host, async |session| self.show(session).await)
    }

    async fn show(&self, session: &mut Session<'_, '_>) -> Result<(), CliError> {
        let mut client = client(session).await?;
        let status = get_status(session, &mut client).await?;
        let text = if session.is_json() {
            output::value_json(&report::Report::from(&status))?
        } else {
            pretty::status(&status, session.now_unix_s(), session.paint())
        };
        session.out(&text)?;
        match problem(&status).filter(|_| self.check) {
            Some(problem) => Err(CliError::Message(problem)),
            None => Ok(()),
        }
    }
}

/// What `-check` fails with.
fn problem(status: &StatusResponse) -> Option<String> {
    if !status.ready {
        return Some(format!("node {} cannot issue SVIDs", status.node_id));
    }
    if status.leader.as_deref().unwrap_or_default().is_empty() {
        return Some("no leader is known".to_owned());
    }
    let first = status.advice.first()?;
    Some(match status.advice.len() {
        1 => first.clone(),
        count => format!("{count} problems, the first: {first}"),
    })
}

impl Members {
    async fn show(&self, session: &mut Session<'_, '_>) -> Result<(), CliError> {
        let mut client = client(session).await?;
        let status = get_status(session, &mut client).await?;
        let text = if session.is_json() {
            let members = status.members.iter().map(report::MemberReport::from);
            output::value_json(&members.collect::<Vec<_>>())?
        } else {
            pretty::roles(&status, session.paint())
        };
        session.out(&text)
    }
}

impl Token {
    async fn create(&self, session: &mut Session<'_, '_>) -> Result<(), CliError> {
        if let Some(id) = self.replaces.filter(|_| !self.force) {
            refuse_if_running(session, id).await?;
        }
        let mut client = client(session).await?;
        let message = CreateTokenRequest {
            ttl: self.ttl,
            learner: self.learner,
            replaces: self.replaces.map(|id| id.to_string()).unwrap_or_default(),
        };
        let created = session.call(client.create_token(request(message))).await?;
        if session.is_json() {
            let value =
                serde_json::json!({ "token": created.token, "expires_at": created.expires_at });
            return session.out(&output::value_json(&value)?);
        }
        let until = text::date(created.expires_at);
        session.err(&format!(
            "The token admits one node and expires at {until}. Keep it secret: anyone who has it can join the cluster.\n"
        ))?;
        session.out(&format!("{}\n", created.token))
    }
}

impl Update {
    async fn update(&self, session: &mut Session<'_, '_>) -> Result<(), CliError> {
        let mut client = client(session).await?;
        let message = UpdateMemberRequest {
            id: self.node.clone(),
            peer_address: self.peer_address.clone(),
        };
        session.call(client.update_member(request(message))).await?;
        let (id, peer) = (&self.node, &self.peer_address);
        if session.is_json() {
            let value = serde_json::json!({ "id": id, "peer": peer });
            return session.out(&output::value_json(&value)?);
        }
        session.out(&format!("Node {id} answers at {peer}.\n"))
    }
}

impl TransferLeader {
    async fn transfer(&self, session: &mut Session<'_, '_>) -> Result<(), CliError> {
        let mut client = client(session).await?;
        let message = TransferLeaderRequest {
            to: self.to.clone(),
        };
        let call = client.transfer_leader(request(message));
        let leader = session.call(call).await?.leader;
        if session.is_json() {
            let value = serde_json::json!({ "leader": leader });
            return session.out(&output::value_json(&value)?);
        }
        session.out(&format!("Node {leader} leads.\n"))
    }
}
