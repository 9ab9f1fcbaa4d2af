//! `swarm mint`. The keys are generated here and never sent.

use std::fmt::Write as _;
use std::path::PathBuf;

use chancery_admin_client::channel::Channel;
use chancery_admin_client::error::CliError;
use chancery_admin_client::progress::Progress;
use chancery_admin_client::session::{ANSWER_BYTES_MAX, Common, Session, request};
use chancery_api::chancery::swarm::v1::minter_client::MinterClient;
use chancery_api::chancery::swarm::v1::{MintRequest, Names, Template};
use chancery_base::printable;
use chancery_cli::is_stdout;
use chancery_client::wit::{WitKey, WitKeyType};
use chancery_identity::swarm::{BATCH_MAX, MINT_METHOD};
use clap::{ArgGroup, Args};
use serde::Serialize;
use zeroize::Zeroizing;

use super::folder::{self, Agent, Credentials};
use super::retry::Retry;
use super::{
    Kind, Name, as_minter, client, get_swarm, pretty, scopes, seconds, template_of, values,
};

/// Most identities of one command. They are kept in memory until all are minted.
const COUNT_MAX: i64 = 100_000;

/// `swarm mint`.
#[derive(Debug, Args)]
#[command(
    group = ArgGroup::new("origin").required(true),
    after_help = "Examples:\n  \
    chancery swarm mint research -task survey -count 100 -kind x509,wit -write agents\n  \
    chancery swarm mint research -parent agents/SEGMENT -count 3 -scope read -write children\n  \
    chancery swarm mint billing -task march -kind wag -output json\n  \
    chancery swarm mint assistant -task report -kind wit,access -userTokenFile token -write agents\n\n\
    -write creates a folder for each identity, named by the last segment of its SPIFFE ID, with the files id, key.pem \
    (x509, wit), svid.pem and bundle.pem (x509), wit and key.jwk (wit), jwt, wag and access_token.\n\n\
    A minter of the swarm needs no role: it calls with its own SVID, by -server and -workloadSocket.\n\n\
    The identities get all rights of the template and their parent, unless flags narrow them; \"\" means none."
)]
pub(crate) struct Mint {
    #[command(flatten)]
    name: Name,
    /// Task of the identities: a name of your choice, by which they can be revoked together
    #[arg(long, value_name = "TASK", group = "origin")]
    task: Option<String>,
    /// Folder of an AI agent with a WIT-SVID; the identities become its children
    #[arg(long, value_name = "DIR", group = "origin")]
    parent: Option<PathBuf>,
    /// Number of identities
    #[arg(
        long,
        value_name = "N",
        default_value_t = 1,
        value_parser = clap::value_parser!(u32).range(1..=COUNT_MAX)
    )]
    count: u32,
    /// Kinds of credentials, separated by commas; by default those of the swarm, but jwt and wag only
    /// if there is one audience for them, access only if there is one resource, and wag and access only if
    /// they have scopes and resources
    #[arg(long, value_name = "KINDS", value_delimiter = ',', ignore_case = true)]
    kind: Vec<Kind>,
    /// Lifetime of the credentials, such as 1m; by default the longest allowed. It also limits renewals
    /// and children
    #[arg(long, value_name = "DURATION", value_parser = seconds)]
    ttl: Option<u32>,
    /// Lifetime of the identities, with all renewals; by default the longest allowed
    #[arg(long, value_name = "DURATION", value_parser = seconds)]
    lifetime: Option<u32>,
    /// An audience of the identities; may be repeated
    #[arg(long, value_name = "NAME")]
    audience: Vec<String>,
    /// A resource that the identities may access; may be repeated
    #[arg(long, value_name = "URL")]
    resource: Vec<String>,
    /// OAuth scopes of the identities, separated by spaces; may be repeated
    #[arg(long, value_name = "SCOPES")]
    scope: Vec<String>,
    /// Maximum number of generations, including these identities: 1 means that they have no children
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    depth: Option<u32>,
    /// Audience of the JWT-SVIDs and WAGs, if the identities have several
    #[arg(long = "tokenAudience", value_name = "NAME")]
    token_audience: Option<String>,
    /// Resource of the access tokens, if the identities have several
    #[arg(long = "tokenResource", value_name = "URL")]
    token_resource: Option<String>,
    /// File with the access token of the user for whom they act; - reads standard input
    #[arg(long = "userTokenFile", value_name = "FILE", conflicts_with = "parent")]
    user_token_file: Option<String>,
    /// Folder for the identities; by default, or with -, standard output
    #[arg(long, value_name = "DIR")]
    write: Option<PathBuf>,
    #[command(flatten)]
    retry: Retry,
    #[command(flatten)]
    pub(super) common: Common,
}

/// The result of `mint` and `renew`.
#[derive(Default, Serialize)]
pub(super) struct Minted {
    pub(super) identities: Vec<Credentials>,
    /// Only if the identities are printed with X.509-SVIDs.
    #[serde(skip_serializing_if = "String::is_empty")]
    bundle_pem: String,
    /// The user for whom they act.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(super) user: String,
    /// Their scopes; only with a user, whose token may have narrowed them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) scopes: Vec<String>,
}

/// What all calls of one command share.
struct Order {
    client: MinterClient<Channel>,
    parent: Option<Agent>,
    /// Empty without a user.
    user_token: Zeroizing<String>,
    kinds: Vec<Kind>,
    bundle_pem: String,
}

impl Mint {
    /// `None` for standard output.
    fn folder(&self) -> Option<&PathBuf> {
        self.write.as_ref().filter(|path| !is_stdout(path))
    }

    pub(super) async fn run(&self, session: &mut Session<'_, '_>) -> Result<(), CliError> {
        let parent = self.parent.as_deref().map(Agent::read).transpose()?;
        let user_token = self
            .user_token_file
            .as_deref()
            .map(|path| folder::user_token(path, session))
            .transpose()?;
        let template = &self.template(session).await?;
        // An older server would ignore the token, and mint identities with all rights.
        if user_token.is_some() && template.users.is_none() {
            return Err(CliError::Message(format!(
                "swarm {:?} has no identity provider; set one with `chancery swarm update -userIssuer -userAudience`",
                template.name
            )));
        }
        let kinds = self.kinds(template);
        let mut order = Order {
            client: minter(session).await?,
            parent,
            user_token: user_token.unwrap_or_default(),
            bundle_pem: folder::bundle_pem(session, &kinds).await?,
            kinds,
        };
        if let Some(parent) = self.folder() {
            folder::create_parent(parent)?;
        }

        let count = self.count as usize;
        let limit = template.rate.min(template.max_live) as usize;
        let batch = limit.clamp(1, BATCH_MAX);
        let mut progress = (session.stderr_is_terminal() && count > batch)
            .then(|| Progress::start("identities", self.count.into(), session));
        let mut minted = Minted::default();
        let mut result = Ok(());
        while result.is_ok() && minted.identities.len() < count {
            let size = batch.min(count - minted.identities.len());
            result = self.mint(session, &mut order, size, &mut minted).await;
            if let (Some(progress), Ok(())) = (&mut progress, &result) {
                progress.add(size, session)?;
            }
        }
        if let Some(progress) = progress {
            progress.finish(session)?;
        }

        if minted.identities.is_empty() {
            return result;
        }
        // Identities of the calls before a failed one are valid, so they are printed too.
        if self.folder().is_none() {
            minted.bundle_pem = order.bundle_pem;
        }
        minted.print("Minted", session)?;
        result.map_err(|error| CliError::While {
            doing: format!("minted only {} of {count}", minted.identities.len()),
            source: Box::new(error),
        })
    }

    async fn template(&self, session: &mut Session<'_, '_>) -> Result<Template, CliError> {
        // With a parent's proof, the caller need not be a minter.
        let roles = as_minter::roles(session).await?;
        if roles.is_some_and(|roles| roles.is_empty() || self.parent.is_none())
            && let Some(template) = as_minter::template(session, &self.name).await?
        {
            return Ok(template);
        }
        let mut swarms = client(session).await?;
        let swarm = get_swarm(session, &mut swarms, &self.name).await?;
        template_of(&swarm).cloned()
    }

    /// The kinds of `-kind`, or the default.
    fn kinds(&self, template: &Template) -> Vec<Kind> {
        if !self.kind.is_empty() {
            return self.kind.clone();
        }
        let mut kinds = Kind::all_of(&template.kinds);
        let audiences = values(&self.audience).map_or(template.audiences.len(), |own| own.len());
        let has_audience = self.token_audience.is_some() || audiences == 1;
        let mut lists = [scopes(&self.scope), values(&self.resource)].into_iter();
        if kinds.len() > 1 && lists.any(|list| list.is_some_and(|list| list.is_empty())) {
            kinds.retain(|kind| !matches!(kind, Kind::Wag | Kind::Access));
        }
        let resources = values(&self.resource).map_or(template.resources.len(), |own| own.len());
        let has_resource = self.token_resource.is_some() || resources == 1;
        let is_possible = |kind: &Kind| match kind {
            Kind::Access => has_resource,
            kind => kind.has_key() || has_audience,
        };
        // If none is, the server reports what is missing.
        if kinds.iter().any(is_possible) {
            kinds.retain(is_possible);
        }
        kinds
    }

    /// Mints `size` identities in one call, and adds them to `minted`.
    async fn mint(
        &self,
        session: &mut Session<'_, '_>,
        order: &mut Order,
        size: usize,
        minted: &mut Minted,
    ) -> Result<(), CliError> {
        let needs_key = order.kinds.iter().any(|kind| kind.has_key());
        let key = |_| needs_key.then(|| WitKey::generate(WitKeyType::EcP256));
        let keys = (0..size).map(key).map(Option::transpose);
        let keys: Vec<_> = keys.collect::<Result<_, _>>().map_err(folder::key_failed)?;
        let message = || {
            self.request(
                &order.kinds,
                &keys,
                order.parent.as_ref(),
                &order.user_token,
            )
        };
        let send = async |message| order.client.mint(request(message)).await;
        let response = self.retry.call(session, message, send).await?;
        let identities = response.identities;
        if !response.user.is_empty() {
            (minted.user, minted.scopes) = (response.user, response.scopes);
        }
        if identities.len() != size {
            let found = pretty::identities(identities.len());
            return Err(CliError::Answer(format!("it has {found}, not {size}")));
        }
        for (identity, key) in identities.into_iter().zip(&keys) {
            let credentials = Credentials::new(identity, key.as_ref())?;
            minted.identities.push(match self.folder() {
                Some(parent) => credentials.create_in(parent, &order.bundle_pem)?,
                None => credentials,
            });
        }
        Ok(())
    }

    fn request(
        &self,
        kinds: &[Kind],
        keys: &[Option<WitKey>],
        parent: Option<&Agent>,
        user_token: &str,
    ) -> Result<MintRequest, CliError> {
        let public_key = |key: &Option<WitKey>| match key {
            Some(key) => key.public_key().spki_der().to_vec(),
            None => Vec::new(),
        };
        let names = |values| Names { values };
        let mut request = MintRequest {
            swarm: self.name.get(),
            task: self.task.clone().unwrap_or_default(),
            public_keys: keys.iter().map(public_key).collect(),
            kinds: Kind::numbers(kinds),
            parent: None,
            ttl: self.ttl.unwrap_or(0),
            lifetime: self.lifetime.unwrap_or(0),
            audiences: values(&self.audience).map(names),
            resources: values(&self.resource).map(names),
            scopes: scopes(&self.scope).map(names),
            depth: self.depth.unwrap_or(0),
            token_audience: self.token_audience.clone().unwrap_or_default(),
            token_resource: self.token_resource.clone().unwrap_or_default(),
            subject_token: user_token.to_owned(),
        };
        if let Some(parent) = parent {
            request.parent = Some(parent.proof(MINT_METHOD, &request)?);
        }
        Ok(request)
    }
}

pub(super) async fn minter(session: &Session<'_, '_>) -> Result<MinterClient<Channel>, CliError> {
    let client = MinterClient::new(session.channel().await?);
    Ok(client.max_decoding_message_size(ANSWER_BYTES_MAX))
}

impl Minted {
    /// `did` is `Minted`, `Renewed` or `Extended`.
    pub(super) fn print(&self, did: &str, session: &mut Session<'_, '_>) -> Result<(), CliError> {
        let now = session.now_unix_s();
        session.print_struct(self, || self.pretty(did, now))
    }

    fn pretty(&self, did: &str, now_unix_s: i64) -> String {
        let mut page = String::new();
        let block = |page: &mut String, label: &str, content: &str| {
            if !content.is_empty() {
                let _ = writeln!(page, "{label}:\n{}\n", content.trim_end());
            }
        };
        for identity in &self.identities {
            if !identity.folder.is_empty() {
                let _ = writeln!(
                    page,
                    "{} written to {}",
                    identity.spiffe_id, identity.folder
                );
                continue;
            }
            block(&mut page, "SPIFFE ID", &identity.spiffe_id);
            block(&mut page, "X509-SVID", &identity.svid_pem);
            block(&mut page, "JWT-SVID", &identity.jwt);
            block(&mut page, "WIT-SVID", &identity.wit);
            block(&mut page, "WAG", &identity.wag);
            block(&mut page, "Access token", &identity.access_token);
            block(&mut page, "Private key", &identity.key_pem);
            block(&mut page, "Private key as JWK", &identity.key_jwk);
        }
        block(&mut page, "Root CAs", &self.bundle_pem);
        let earliest = |time: fn(&Credentials) -> i64| {
            let times = self.identities.iter().map(time);
            pretty::moment(times.min().unwrap_or(now_unix_s), now_unix_s)
        };
        let _ = writeln!(
            page,
            "{did} {}\nCredentials expire : {}\nLifetime ends      : {}",
            pretty::identities(self.identities.len()),
            earliest(|identity| identity.expires_at),
            earliest(|identity| identity.ends_at),
        );
        if !self.user.is_empty() {
            let (user, scopes) = (printable(&self.user), self.scopes.join(" "));
            let _ = writeln!(
                page,
                "User               : {user}\nScopes             : {}",
                printable(&scopes)
            );
        }
        page
    }
}
