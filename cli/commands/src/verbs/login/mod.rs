//! `login` and `logout`.
//!
//! A login creates a key, gets a token from an identity provider, and presents both to the cluster.
//! Only the key is stored. The provider's tokens are never written or printed.
//!
//! | module | what it does |
//! | --- | --- |
//! | `oauth` | requests to the provider, and PKCE |
//! | `code_flow`, `callback` | the authorization code flow, and its redirect to loopback |
//! | `device_flow` | the device flow |
//! | `browser` | opens a URL |
//! | `job` | the token of a CI job |
//! | `claims` | claims from the userinfo endpoint, and `-debug` |
//! | `invitation` | `-invitation` |
//! | `all` | `-allContexts` |

mod all;
mod browser;
mod callback;
mod claims;
mod code_flow;
mod device_flow;
mod invitation;
mod job;
mod oauth;

use std::path::PathBuf;

use chancery_admin_client::all_contexts::AllContexts;
use chancery_admin_client::contexts::{Context, ContextFiles, Contexts};
use chancery_admin_client::error::CliError;
use chancery_admin_client::host::Host;
use chancery_admin_client::network::{Credentials, SignInKey};
use chancery_admin_client::session::{Common, Session, request};
use chancery_admin_client::target::{Remote, Target, absolute};
use chancery_admin_client::{input, output, text};
use chancery_api::chancery::access::v1::{CreateSignInRequest, Provider, SignIn, SignOutRequest};
use chancery_base::printable;
use chancery_setup::Machine;
use chancery_sign_in::userinfo::unverified_claims;
use clap::Args;
use zeroize::Zeroizing;

use self::oauth::OAuth;
use super::signin::client;
use crate::flags::seconds;

const NOT_WITH_INVITATION: [&str; 8] = [
    "provider",
    "ttl",
    "device",
    "token_file",
    "audience",
    "all_contexts",
    "server",
    "socket_path",
];

/// A token of an identity provider.
type Token = Zeroizing<String>;

/// What a login presents to the cluster.
struct Tokens {
    id: Token,
    /// For the provider's userinfo endpoint.
    access: Option<Token>,
}

/// `login`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    chancery login\n  \
    chancery login -context prod -ttl 8h\n  \
    chancery login -invitation\n  \
    chancery login -device\n  \
    chancery login -server chancery.example.org:8081 -trustBundle bundle.pem -provider deploy -tokenFile token.jwt\n\n\
    With -server and no context, it adds a context with the name of the trust domain. In GitHub Actions it requests \
    the job's token by itself, for -audience.")]
#[command(mut_arg("all_contexts", |flag| flag.conflicts_with_all(["token_file", "audience"])))]
pub(crate) struct Login {
    /// Signs in with the output of `chancery invite admin`, from a prompt or standard input
    #[arg(long, conflicts_with_all = NOT_WITH_INVITATION)]
    invitation: bool,
    /// The same, from this file
    #[arg(long = "invitationFile", value_name = "FILE", conflicts_with_all = NOT_WITH_INVITATION)]
    invitation_file: Option<PathBuf>,
    /// Name of the identity provider; required if the cluster has several
    #[arg(long, value_name = "NAME")]
    provider: Option<String>,
    /// Lifetime of the sign-in, such as 8h; the server has a default and a limit
    #[arg(long, value_name = "DURATION", value_parser = seconds)]
    ttl: Option<u32>,
    /// Uses the device flow: you enter a code in a browser on any machine
    #[arg(long, conflicts_with_all = ["token_file", "callback_port"])]
    device: bool,
    /// File with the token of a CI job; - reads standard input
    #[arg(long = "tokenFile", value_name = "FILE")]
    token_file: Option<String>,
    /// In GitHub Actions: the audience of the token to request, as in the cluster's configuration
    #[arg(long, value_name = "NAME", conflicts_with_all = ["token_file", "device"])]
    audience: Option<String>,
    /// Port on 127.0.0.1 to which the provider redirects the browser; by default any free one
    #[arg(
        long = "callbackPort",
        value_name = "PORT",
        conflicts_with = "token_file"
    )]
    callback_port: Option<u16>,
    /// PEM file with the CA certificates of the identity provider; by default the context's, or the system's
    #[arg(long = "providerCAFile", value_name = "FILE")]
    provider_ca_file: Option<PathBuf>,
    /// Accepts an identity provider of a department that its parent does not use
    #[arg(long = "trustProvider", conflicts_with = "all_contexts")]
    trust_provider: bool,
    /// Prints the claims and the role bindings that they match on standard error; never the token
    #[arg(long)]
    debug: bool,
    #[command(flatten)]
    common: Common,
    #[command(flatten)]
    all_contexts: AllContexts,
}

/// `logout`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  chancery logout\n  chancery logout -context prod")]
pub(crate) struct Logout {
    #[command(flatten)]
    common: Common,
}

impl Login {
    pub(crate) fn run(self, host: &mut Host<'_>) -> Result<(), CliError> {
        if self.invitation || self.invitation_file.is_some() {
            return self.run_invited(host);
        }
        if self.all_contexts.is_set {
            return self.run_everywhere(host);
        }
        let contexts = Contexts::of(host)?;
        let remote = self.common.target.resolve_remote(host)?;
        if let (Some(files), Some(_)) = (&remote.files, &remote.network.context.workload_socket) {
            return Err(CliError::Message(format!(
                "the context {} authenticates with an X.509-SVID; to sign in, add another one with -trustBundle \
                 and without -workloadSocket",
                files.name
            )));
        }
        Session::run_at(
            Target::Remote(remote.clone()),
            self.common.output,
            host,
            async |session| self.login(session, &remote, &contexts).await,
        )
    }

    async fn login(
        &self,
        session: &mut Session<'_, '_>,
        remote: &Remote,
        contexts: &Contexts,
    ) -> Result<(), CliError> {
        let network = &remote.network;
        let key = SignInKey::generate()?;
        // Without a context, the Workload API may have to supply the trust bundle first.
        if network.context.workload_socket.is_none() || network.context.trust_bundle.is_some() {
            network.set_credentials(Credentials::Key(key.clone()));
        }
        let discovery = network.discovery().await?.ok_or(CliError::Flags(
            "this server has no sign-ins: it is a SPIRE server, or more than one release older than this program; \
             authenticate with an X.509-SVID by -workloadSocket",
        ))?;
        let provider = self.choose(&discovery.providers, session.host())?;
        let files = match &remote.files {
            Some(files) => files.clone(),
            None => unused_name(contexts, &discovery.trust_domain)?,
        };
        self.check_provider(provider, &network.context, &files)?;

        let tokens = self
            .tokens(session, provider, &key, &network.context)
            .await?;
        self.present(session, remote, &files, provider, (&key, &tokens))
            .await
    }

    /// Creates the sign-in, and stores its key.
    async fn present(
        &self,
        session: &mut Session<'_, '_>,
        remote: &Remote,
        files: &ContextFiles,
        provider: &Provider,
        (key, tokens): (&SignInKey, &Tokens),
    ) -> Result<(), CliError> {
        let network = &remote.network;
        network.set_credentials(Credentials::Key(key.clone()));
        let mut client = client(session).await?;
        let call = client.create_sign_in(request(CreateSignInRequest {
            provider: provider.name.clone(),
            token: tokens.id.to_string(),
            access_token: tokens.access.as_deref().cloned(),
            ttl: self.ttl.unwrap_or(0).into(),
            machine_fingerprint: Machine::fingerprint(),
        }));
        let sign_in = session.call(call).await?;

        if remote.files.is_none() {
            self.add_context(session, remote, files).await?;
        }
        let previous = files.load_key().unwrap_or_default();
        files.save_key(key)?;
        print(session, &sign_in, files)?;
        if self.debug {
            claims::print_bindings(session).await?;
        }
        end_previous(session, remote, previous).await
    }

    /// The provider that is named, or the only one that fits.
    fn choose<'a>(
        &self,
        providers: &'a [Provider],
        host: &Host<'_>,
    ) -> Result<&'a Provider, CliError> {
        let is_job = self.token_file.is_some() || !self.device && job::is_in_github_actions(host);
        let fits = |provider: &&Provider| match &self.provider {
            Some(name) => provider.name == *name,
            None => provider.is_for_jobs == is_job,
        };
        let fitting: Vec<_> = providers.iter().filter(fits).collect();
        let (kind, section) = if is_job {
            ("CI jobs", "jobs")
        } else {
            ("people", "people")
        };
        let names = |providers: &[&Provider]| {
            let names: Vec<&str> = providers.iter().map(|provider| &*provider.name).collect();
            printable(&text::or(&names.join(", "), "none")).into_owned()
        };
        Err(CliError::Message(match (&fitting[..], &self.provider) {
            ([provider], _) => return Ok(provider),
            (_, Some(name)) => format!(
                "the cluster has no identity provider {name:?}; it has: {}",
                names(&providers.iter().collect::<Vec<_>>())
            ),
            ([], None) => format!(
                "the cluster has no identity provider for {kind}; add [[sign_in.{section}]] to the configuration of \
                 its nodes"
            ),
            (several, None) => format!(
                "the cluster has several identity providers for {kind}; choose one with -provider: {}",
                names(several)
            ),
        }))
    }

    /// With a provider of its own choice, a department could obtain the person's tokens for the parent
    /// (RFC 9700 §4.4), or for other applications.
    fn check_provider(
        &self,
        provider: &Provider,
        context: &Context,
        files: &ContextFiles,
    ) -> Result<(), CliError> {
        if provider.is_for_jobs
            || context
                .providers
                .as_ref()
                .is_none_or(|trusted| trusted.contains(&provider.into()))
        {
            return Ok(());
        }
        if !self.trust_provider {
            return Err(CliError::Message(format!(
                "the cluster asks for the issuer {:?} and the client {:?}, with other settings than its parent; if you trust \
                 them with your account, run `chancery login -context {} -trustProvider`",
                provider.issuer, provider.audience, files.name
            )));
        }
        // Read again, so that flags of this command are not stored.
        let mut stored = files.load()?;
        stored
            .providers
            .get_or_insert_default()
            .push(provider.into());
        files.save(&stored)
    }

    async fn tokens(
        &self,
        session: &mut Session<'_, '_>,
        provider: &Provider,
        key: &SignInKey,
        context: &Context,
    ) -> Result<Tokens, CliError> {
        if self.token_file.is_some() || provider.is_for_jobs {
            let id = match &self.token_file {
                Some(path) => job::from_file(path, session.host())?,
                None => {
                    job::from_github_actions(self.audience.as_deref(), provider, session.host())
                        .await?
                }
            };
            self.print_claims(&unverified_claims(&id).unwrap_or_default(), session.host())?;
            return Ok(Tokens { id, access: None });
        }
        let ca_file = self
            .provider_ca_file
            .as_deref()
            .or(context.provider_ca_file.as_deref());
        let oauth = OAuth::discover(provider, ca_file, key.nonce()).await?;
        let tokens = match self.device {
            true => device_flow::run(&oauth, session.host()).await,
            false => code_flow::run(&oauth, self.callback_port.unwrap_or(0), session.host()).await,
        };
        self.needed(&oauth, tokens?, session.host()).await
    }

    async fn add_context(
        &self,
        session: &mut Session<'_, '_>,
        remote: &Remote,
        files: &ContextFiles,
    ) -> Result<(), CliError> {
        files.save(&Context {
            workload_socket: None,
            client_spiffe_id: None,
            provider_ca_file: self.provider_ca_file.as_deref().map(absolute),
            ..remote.network.discovered_context().await?
        })?;
        let name = &files.name;
        session.err(&format!(
            "Added the context {name}. Commands with the same -server use it. To make it the default, run \
             `chancery context use {name}`.\n"
        ))
    }
}

impl Logout {
    pub(crate) fn run(self, host: &mut Host<'_>) -> Result<(), CliError> {
        let remote = self.common.target.resolve_remote(host)?;
        let files = remote.files.clone().filter(ContextFiles::has_key);
        Session::run_at(
            Target::Remote(remote.clone()),
            self.common.output,
            host,
            async |session| {
                if let Some(files) = &files {
                    remote
                        .network
                        .set_credentials(Credentials::Stored(files.clone()));
                    let ended = sign_out(session).await;
                    // Without the key, nobody on this machine can use the sign-in.
                    files.delete_key()?;
                    ended.map_err(CliError::during(
                    "the key is deleted, but the sign-in lasts until it expires or `chancery signin end` ends it",
                ))?;
                }
                let text = match (session.is_json(), files.is_some()) {
                    (true, signed_out) => {
                        output::value_json(&serde_json::json!({ "signed_out": signed_out }))?
                    }
                    (false, true) => "Signed out.\n".to_owned(),
                    (false, false) => "You are not signed in.\n".to_owned(),
                };
                session.out(&text)
            },
        )
    }
}

/// Part of [`crate::read_as_every_input`].
pub(crate) fn read_as_every_input(bytes: &[u8]) {
    let _ = callback::parse(bytes, "state", "https://id.example.org");
    let _ = oauth::refusal(bytes);
    device_flow::read_as_input(bytes);
}

fn unused_name(contexts: &Contexts, trust_domain: &str) -> Result<ContextFiles, CliError> {
    let files = contexts.named(trust_domain)?;
    if files.exists() {
        return Err(CliError::Message(format!(
            "the context {trust_domain} exists, but does not have this server; pass -context, or add a context \
             with `chancery context add`"
        )));
    }
    Ok(files)
}

async fn end_previous(
    session: &mut Session<'_, '_>,
    remote: &Remote,
    key: Option<SignInKey>,
) -> Result<(), CliError> {
    let Some(key) = key else { return Ok(()) };
    remote.network.set_credentials(Credentials::Key(key));
    let warning = sign_out(session).await.err().map(|error| {
        format!(
            "the previous sign-in could not be ended: {}",
            error.with_causes()
        )
    });
    input::warn(warning.as_slice(), session.host())
}

async fn sign_out(session: &mut Session<'_, '_>) -> Result<(), CliError> {
    let mut client = client(session).await?;
    session
        .call(client.sign_out(request(SignOutRequest {})))
        .await
        .map(drop)
}

fn print(
    session: &mut Session<'_, '_>,
    sign_in: &SignIn,
    files: &ContextFiles,
) -> Result<(), CliError> {
    session.print("chancery.access.v1.SignIn", sign_in, || {
        let lifetime = text::duration(sign_in.expires_at.abs_diff(sign_in.created_at));
        let (subject, until) = (printable(&sign_in.subject), text::date(sign_in.expires_at));
        Ok(format!(
            "Signed in to {} as {subject} for {lifetime}, until {until}.\n",
            files.name
        ))
    })
}
