//! `swarm`: templates for many short-lived identities, and the identities themselves.

mod as_minter;
mod audit_log;
mod drawing;
mod folder;
mod identities;
mod jwks;
mod mint;
mod pretty;
mod renew;
mod retry;
mod revoke;
mod show;
mod template;
mod tree;
mod unrevoke;

use chancery_admin_client::channel::Channel;
use chancery_admin_client::error::CliError;
use chancery_admin_client::host::Host;
use chancery_admin_client::session::{ANSWER_BYTES_MAX, Session, request};
use chancery_api::chancery::swarm::v1::swarms_client::SwarmsClient;
use chancery_api::chancery::swarm::v1::{self as api, GetSwarmRequest, Swarm};
use clap::{Args, Subcommand, ValueEnum};

use crate::flags::{seconds, values};

/// The verbs of `swarm`.
#[derive(Debug, Subcommand)]
pub(crate) enum Verb {
    /// Creates a swarm: who may mint its identities, and their limits
    Create(template::Create),
    /// Lists all swarms
    List(show::List),
    /// Shows a swarm with its quotas and revocations
    Show(show::Show),
    /// Changes the template of a swarm
    Update(template::Update),
    /// Revokes all identities of a swarm and deletes it
    Delete(revoke::Delete),
    /// Mints identities for a task, or children of an AI agent
    Mint(mint::Mint),
    /// Renews the credentials in folders that `swarm mint` wrote
    Renew(renew::Renew),
    /// Shows the live identities, and who created them
    Tree(tree::Tree),
    /// Revokes an AI agent with its children, a task, a user's AI agents, or the whole swarm
    Revoke(revoke::Revoke),
    /// Withdraws a revocation
    Unrevoke(unrevoke::Unrevoke),
    /// Prints the keys that verify the swarm's tokens, or writes them for a static web host
    Jwks(jwks::Jwks),
}

impl Verb {
    pub(crate) fn run(self, host: &mut Host<'_>) -> Result<(), CliError> {
        let common = match &self {
            Verb::Create(verb) => &verb.common,
            Verb::List(verb) => &verb.common,
            Verb::Show(verb) => &verb.common,
            Verb::Update(verb) => &verb.common,
            Verb::Delete(verb) => &verb.common,
            Verb::Mint(verb) => &verb.common,
            Verb::Renew(verb) => &verb.common,
            Verb::Tree(verb) => &verb.common,
            Verb::Revoke(verb) => &verb.common,
            Verb::Unrevoke(verb) => &verb.common,
            Verb::Jwks(verb) => &verb.common,
        };
        Session::run(common, host, async |session| match &self {
            Verb::Create(verb) => verb.run(session).await,
            Verb::List(_) => show::list(session).await,
            Verb::Show(verb) => verb.run(session).await,
            Verb::Update(verb) => verb.run(session).await,
            Verb::Delete(verb) => verb.run(session).await,
            Verb::Mint(verb) => verb.run(session).await,
            Verb::Renew(verb) => verb.run(session).await,
            Verb::Tree(verb) => verb.run(session).await,
            Verb::Revoke(verb) => verb.run(session).await,
            Verb::Unrevoke(verb) => verb.run(session).await,
            Verb::Jwks(verb) => verb.run(session).await,
        })
    }
}

/// Part of [`crate::read_as_every_input`].
pub(crate) fn read_as_every_input(bytes: &[u8]) {
    tree::read_as_log(bytes);
    folder::read_as_token(bytes);
}

/// The protobuf name of a swarm.
const SWARM_MESSAGE: &str = "chancery.swarm.v1.Swarm";

/// The name of a swarm, as an argument or a flag.
#[derive(Debug, Args)]
struct Name {
    /// Name of the swarm
    #[arg(value_name = "NAME", required_unless_present = "name")]
    argument: Option<String>,
    /// Name of the swarm, in place of the argument
    #[arg(long, value_name = "NAME", conflicts_with = "argument")]
    name: Option<String>,
}

impl Name {
    fn get(&self) -> String {
        let name = self.argument.as_ref().or(self.name.as_ref());
        name.cloned().unwrap_or_default()
    }
}

/// A kind of credential.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
enum Kind {
    X509,
    Jwt,
    Wit,
    Wag,
    Access,
}

impl Kind {
    /// The kinds of a message. Unknown ones are left out.
    fn all_of(numbers: &[i32]) -> Vec<Self> {
        let known = Self::value_variants().iter().copied();
        known
            .filter(|kind| numbers.contains(&kind.number()))
            .collect()
    }

    /// The kinds for a message, each once.
    fn numbers(kinds: &[Self]) -> Vec<i32> {
        let known = Self::value_variants().iter();
        let given = known.filter(|kind| kinds.contains(kind));
        given.map(|kind| kind.number()).collect()
    }

    fn number(self) -> i32 {
        i32::from(match self {
            Kind::X509 => api::Kind::X509,
            Kind::Jwt => api::Kind::Jwt,
            Kind::Wit => api::Kind::Wit,
            Kind::Wag => api::Kind::Wag,
            Kind::Access => api::Kind::Access,
        })
    }

    fn name(self) -> &'static str {
        match self {
            Kind::X509 => "x509",
            Kind::Jwt => "jwt",
            Kind::Wit => "wit",
            Kind::Wag => "wag",
            Kind::Access => "access",
        }
    }

    /// Whether it is bound to a key. The other kinds are bearer tokens for one audience.
    fn has_key(self) -> bool {
        matches!(self, Kind::X509 | Kind::Wit)
    }
}

/// [`values`] for `-scope`, which may have several, separated by spaces.
fn scopes(flag: &[String]) -> Option<Vec<String>> {
    let scopes = flag.iter().flat_map(|value| value.split_whitespace());
    (!flag.is_empty()).then(|| scopes.map(str::to_owned).collect())
}

async fn client(session: &Session<'_, '_>) -> Result<SwarmsClient<Channel>, CliError> {
    let client = SwarmsClient::new(session.channel().await?);
    Ok(client.max_decoding_message_size(ANSWER_BYTES_MAX))
}

async fn get_swarm(
    session: &mut Session<'_, '_>,
    client: &mut SwarmsClient<Channel>,
    name: &Name,
) -> Result<Swarm, CliError> {
    let call = client.get_swarm(request(GetSwarmRequest { name: name.get() }));
    session.call(call).await
}

fn template_of(swarm: &Swarm) -> Result<&api::Template, CliError> {
    let missing = || CliError::Answer("the swarm has no template".to_owned());
    swarm.template.as_ref().ok_or_else(missing)
}
