//! `localauthority`: the authorities that sign for this trust domain, for each kind of credential.

mod calls;
pub(super) mod downstream;
mod holders;
mod migrate;
mod node;
mod offline;

use chancery_admin_client::error::CliError;
use chancery_admin_client::host::Host;
use chancery_admin_client::session::{Common, Session};
use chancery_admin_client::target::Scope;
use chancery_admin_client::text;
use chancery_api::spire::api::server::localauthority::v1::AuthorityState;
use clap::{Args, Command, Subcommand};
use prost::Message;

use self::holders::Holders;
use self::migrate::Migrate;
use crate::verbs::cluster::lists::authorities;
use crate::view::{Named, View};

/// The subcommands of `localauthority`.
#[derive(Debug, Subcommand)]
pub(crate) enum Kind {
    /// Lists the authorities of all kinds and servers
    #[command(after_help = "Example:\n  chancery localauthority list")]
    List(Common),
    /// Shows an authority
    #[command(after_help = "Example:\n  chancery localauthority show 1a2b3c")]
    Show(Named),
    /// Authorities that sign X.509-SVIDs
    #[command(
        subcommand,
        mut_subcommands = with_examples(&WORDS_X509),
        after_help = "Example:\n  chancery localauthority x509 show"
    )]
    X509(X509Verb),
    /// Authorities that sign JWT-SVIDs
    #[command(
        subcommand,
        mut_subcommands = with_examples(&WORDS_JWT),
        after_help = "Example:\n  chancery localauthority jwt show"
    )]
    Jwt(Verb),
    /// Authorities that sign WIT-SVIDs
    #[command(
        subcommand,
        hide = true,
        mut_subcommands = with_examples(&WORDS_WIT),
        after_help = "Example:\n  chancery localauthority wit show"
    )]
    Wit(Verb),
    /// Authorities that sign the Workload Authorization Grants of swarms
    #[command(
        subcommand,
        hide = true,
        mut_subcommands = with_examples(&WORDS_WAG),
        after_help = "Example:\n  chancery localauthority wag show"
    )]
    Wag(Verb),
    /// Authorities that sign the OAuth access tokens of swarms
    #[command(
        subcommand,
        hide = true,
        mut_subcommands = with_examples(&WORDS_ACCESS),
        after_help = "Example:\n  chancery localauthority access show"
    )]
    Access(Verb),
    /// Shows or sets whether servers share authorities or have their own
    ///
    /// shared: all servers sign with the same keys, in files or in one token of an HSM. per-node:
    /// each server has its own keys, in the backend that its [keys] names. The old authorities sign
    /// until the new ones have taken over, so no identity is lost, and the change can be reverted
    /// at any time. The command waits and reports progress; the change also continues without it.
    Migrate(Migrate),
}

/// The verbs of `x509`.
#[derive(Debug, Subcommand)]
pub(crate) enum X509Verb {
    #[command(flatten)]
    Rotation(Verb),
    /// Prints the signing request for an offline CA; its key is created in the HSM
    ///
    /// The request stays the same until it is certified or cancelled.
    Request(offline::Request),
    /// Makes the certificate from an offline CA the prepared authority
    ///
    /// It must lead to a root in upstream.manual.bundle_file_path. Roots in the chain are ignored.
    Certify(offline::Certify),
}

/// The verbs of each kind.
#[derive(Debug, Subcommand)]
pub(crate) enum Verb {
    /// Shows the active, the prepared and the old authority
    Show(All),
    /// Prepares a new authority: creates its key and publishes it
    Prepare(All),
    /// Activates the prepared authority: it signs from then on
    Activate(One),
    /// Taints the old authority, so that agents replace the SVIDs that it signed
    Taint(One),
    /// Revokes the old, tainted authority: stops publishing it. Fails while its SVIDs are in use
    Revoke(Revoke),
}

/// Adds examples to the help of a [`Verb`].
fn with_examples(words: &Words) -> impl Fn(Command) -> Command {
    move |verb| {
        let line = format!(
            "\n  chancery localauthority {} {}",
            words.kind,
            verb.get_name()
        );
        let examples = match verb.get_name() {
            "show" => format!("Examples:{line}{line} -output json"),
            "request" => format!("Examples:{line} > next.csr{line} -cancel"),
            "certify" => format!("Example:{line} -chain chain.p7b"),
            "prepare" => format!("Example:{line}"),
            "revoke" => {
                format!("Examples:{line} -authorityID 1a2b3c{line} -authorityID 1a2b3c -force")
            }
            _ => format!("Example:{line} -authorityID 1a2b3c"),
        };
        verb.after_help(examples)
    }
}

/// All authorities of a kind.
#[derive(Debug, Args)]
pub(crate) struct All {
    #[command(flatten)]
    common: Common,
}

/// One authority.
#[derive(Debug, Args)]
pub(crate) struct One {
    /// Authority ID, as `show` prints it; required
    #[arg(
        long = "authorityID",
        value_name = "ID",
        default_value = "",
        hide_default_value = true
    )]
    authority_id: String,
    #[command(flatten)]
    common: Common,
}

/// The authority to revoke.
#[derive(Debug, Args)]
pub(crate) struct Revoke {
    #[command(flatten)]
    one: One,
    /// Revokes the authority even if its SVIDs are in use; they become invalid
    #[arg(long)]
    force: bool,
}

impl Revoke {
    /// The authority's ID, if it has no holders or `-force` is given. SPIRE's command has neither, so
    /// `spire-server` only prints them.
    async fn id(&self, session: &mut Session<'_, '_>, words: &Words) -> Result<String, CliError> {
        let id = self.one.id()?;
        if self.force {
            return Ok(id);
        }
        let left = holders::left(session, words, &id).await;
        if session.host().is_spire_server {
            let warning = match left {
                Ok(None) => return Ok(id),
                Ok(Some(left)) => left.who,
                Err(error) => error.with_causes(),
            };
            session.err(&format!("warning: {warning}\n"))?;
        } else if let Some(left) = left? {
            let text = format!("{}; {}", left.who, left.advice);
            return Err(CliError::Message(text));
        }
        Ok(id)
    }
}

impl One {
    fn id(&self) -> Result<String, CliError> {
        if self.authority_id.is_empty() {
            return Err(CliError::Flags("an authority ID is required"));
        }
        Ok(self.authority_id.clone())
    }
}

impl Kind {
    pub(crate) fn run(self, host: &mut Host<'_>) -> Result<(), CliError> {
        let common = match &self {
            Kind::List(common) | Kind::Show(Named { common, .. }) => common,
            Kind::Migrate(verb) => &verb.common,
            Kind::X509(X509Verb::Request(verb)) => &verb.common,
            Kind::X509(X509Verb::Certify(verb)) => &verb.common,
            Kind::X509(X509Verb::Rotation(verb))
            | Kind::Jwt(verb)
            | Kind::Wit(verb)
            | Kind::Wag(verb)
            | Kind::Access(verb) => match verb {
                Verb::Show(verb) | Verb::Prepare(verb) => &verb.common,
                Verb::Activate(verb) | Verb::Taint(verb) => &verb.common,
                Verb::Revoke(verb) => &verb.one.common,
            },
        };
        let target = match &self {
            Kind::List(_)
            | Kind::Show(_)
            | Kind::Migrate(_)
            | Kind::X509(X509Verb::Request(_) | X509Verb::Certify(_)) => {
                common.target.resolve(Scope::Cluster, host)?
            }
            _ => node::target(common, host)?,
        };
        Session::run_at(target, common.output, host, async |session| match &self {
            Kind::List(_) => authorities(session, View::List).await,
            Kind::Show(verb) => authorities(session, View::Show(&verb.name)).await,
            Kind::Migrate(verb) => verb.run(session).await,
            Kind::X509(X509Verb::Request(verb)) => verb.run(session).await,
            Kind::X509(X509Verb::Certify(verb)) => verb.run(session).await,
            Kind::X509(X509Verb::Rotation(verb)) => calls::x509(verb, session, &WORDS_X509).await,
            Kind::Jwt(verb) => calls::jwt(verb, session, &WORDS_JWT).await,
            Kind::Wit(verb) => calls::wit(verb, session, &WORDS_WIT).await,
            Kind::Wag(verb) => calls::wag(verb, session, &WORDS_WAG).await,
            Kind::Access(verb) => calls::access(verb, session, &WORDS_ACCESS).await,
        })
    }
}

const PACKAGE: &str = "spire.api.server.localauthority.v1";

/// The names of a kind of authority.
struct Words {
    /// On the command line and in the ledger.
    kind: &'static str,
    /// In text for people.
    prose: &'static str,
    /// In names of messages.
    message: &'static str,
    /// What it signs.
    credentials: &'static str,
    /// Start of the error of `show`, if SPIRE's command has one.
    show_failed: Option<&'static str>,
    /// Whether it is a CA, which may have upstream and downstream CAs.
    has_upstream: bool,
}

const WORDS_X509: Words = Words {
    kind: "x509",
    prose: "X.509",
    message: "X509",
    credentials: "SVIDs",
    show_failed: Some("could not get X.509 authorities"),
    has_upstream: true,
};

const WORDS_JWT: Words = Words {
    kind: "jwt",
    prose: "JWT",
    message: "JWT",
    credentials: "SVIDs",
    show_failed: None,
    has_upstream: false,
};

const WORDS_WIT: Words = Words {
    kind: "wit",
    prose: "WIT",
    message: "WIT",
    ..WORDS_JWT
};

/// The service for WAG authorities has the messages for WIT authorities.
const WORDS_WAG: Words = Words {
    kind: "wag",
    prose: "WAG",
    credentials: "WAGs",
    ..WORDS_WIT
};

const WORDS_ACCESS: Words = Words {
    kind: "access",
    prose: "access token",
    credentials: "access tokens",
    ..WORDS_WAG
};

/// Prints the response to a change. `did` is `Prepare`, `Activate`, `Taint` or `Revoke`.
fn print(
    session: &mut Session<'_, '_>,
    words: &Words,
    did: &str,
    answer: &impl Message,
    state: Option<&AuthorityState>,
) -> Result<(), CliError> {
    let name = format!("{PACKAGE}.{did}{}AuthorityResponse", words.message);
    session.print(&name, answer, || changed(words, did, state))
}

fn changed(words: &Words, did: &str, state: Option<&AuthorityState>) -> Result<String, CliError> {
    let done = format!("{did}{}", if did.ends_with('e') { "d" } else { "ed" });
    let kind = words.prose;
    match state {
        Some(state) => Ok(format!("{done} {kind} authority:\n{}", one(words, state))),
        None => Err(CliError::Message(format!(
            "internal error: expected to have {} {kind} authority information",
            done.to_lowercase()
        ))),
    }
}

/// Prints all authorities of a kind, with the number of their holders.
async fn show(
    session: &mut Session<'_, '_>,
    words: &Words,
    answer: &impl Message,
    states: [&Option<AuthorityState>; 3],
) -> Result<(), CliError> {
    let shown = Holders::of(session, words).await?;
    let text = if session.is_json() {
        let name = format!("{PACKAGE}.Get{}AuthorityStateResponse", words.message);
        shown.json(&name, answer)?
    } else {
        all(words, states, &shown)
    };
    session.out(&text)
}

fn all(words: &Words, states: [&Option<AuthorityState>; 3], shown: &Holders) -> String {
    let kind = words.prose;
    let blocks: Vec<String> = ["Active", "Prepared", "Old"]
        .into_iter()
        .zip(states)
        .map(|(which, state)| {
            let state = match state {
                // A prepared authority has signed nothing yet.
                Some(state) if which == "Prepared" => one(words, state),
                Some(state) => {
                    let holders = shown.line(&state.authority_id, which == "Active");
                    format!("{}{holders}", one(words, state))
                }
                None => format!("  No {} {kind} authority found\n", which.to_lowercase()),
            };
            format!("{which} {kind} authority:\n{state}")
        })
        .collect();
    blocks.join("\n")
}

fn one(words: &Words, state: &AuthorityState) -> String {
    let upstream = match &*state.upstream_authority_subject_key_id {
        _ if !words.has_upstream => String::new(),
        "" => "  Upstream authority ID: No upstream authority\n".to_owned(),
        id => format!("  Upstream authority Subject Key ID: {id}\n"),
    };
    format!(
        "  Authority ID: {}\n  Expires at: {}\n{upstream}",
        state.authority_id,
        text::date(state.expires_at)
    )
}
