//! `swarm create` and `swarm update`.

use chancery_admin_client::error::CliError;
use chancery_admin_client::session::{Common, Session, request};
use chancery_api::chancery::swarm::v1::{
    CreateSwarmRequest, Swarm, Template, UpdateSwarmRequest, Users,
};
use clap::Args;
use tonic::Code;

use super::{
    Kind, Name, SWARM_MESSAGE, client, get_swarm, pretty, scopes, seconds, template_of, values,
};

/// Attempts of an update while others change the same swarm.
const UPDATE_ATTEMPTS: usize = 5;

/// `swarm create`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    chancery swarm create research -minter spiffe://example.org/supervisor\n  \
    chancery swarm create research -minter spiffe://example.org/supervisor -kind x509,wit -ttl 5m -lifetime 1h -live 1000 -depth 3\n  \
    chancery swarm create billing -kind wag -audience https://as.example -resource https://tools.example -scope \"read write\"\n  \
    chancery swarm create assistant -kind wit,access -resource https://tools.example/mcp -scope read -userIssuer https://login.example -userAudience agents -userScope publish")]
pub(crate) struct Create {
    #[command(flatten)]
    name: Name,
    /// Path that all its SPIFFE IDs begin with; by default /swarm/NAME, in a downstream cluster
    /// /cluster/ID/swarm/NAME. It cannot be changed later
    #[arg(long, value_name = "PATH")]
    prefix: Option<String>,
    #[command(flatten)]
    fields: Fields,
    #[command(flatten)]
    pub(super) common: Common,
}

/// `swarm update`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    chancery swarm update research -live 50000 -rate 2000\n  \
    chancery swarm update research -minter spiffe://example.org/one -minter spiffe://example.org/two\n  \
    chancery swarm update research -scope \"\"\n\n\
    Fields without a flag keep their values. A flag that may be repeated replaces the whole list, and \"\" empties it.")]
pub(crate) struct Update {
    #[command(flatten)]
    name: Name,
    #[command(flatten)]
    fields: Fields,
    #[command(flatten)]
    pub(super) common: Common,
}

/// The fields of a template that can be changed.
#[derive(Debug, Args, Default, PartialEq)]
struct Fields {
    /// SPIFFE ID of a workload that may mint; may be repeated. Administrators can always mint
    #[arg(long, value_name = "ID")]
    minter: Vec<String>,
    /// Allowed kinds of credentials, separated by commas; a new swarm has all that the server issues
    #[arg(long, value_name = "KINDS", value_delimiter = ',', ignore_case = true)]
    kind: Vec<Kind>,
    /// Longest lifetime of a credential; 5m for a new swarm
    #[arg(long, value_name = "DURATION", value_parser = seconds)]
    ttl: Option<u32>,
    /// Longest lifetime of an identity, with all renewals; the same as -ttl for a new swarm
    #[arg(long, value_name = "DURATION", value_parser = seconds)]
    lifetime: Option<u32>,
    /// Maximum number of live identities in the cluster; 10000 for a new swarm
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    live: Option<u32>,
    /// Maximum number of identities minted or renewed per second in the cluster; 1000 for a new swarm
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    rate: Option<u32>,
    /// Maximum number of generations of AI agents; 1 for a new swarm, so that AI agents have no children
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    depth: Option<u32>,
    /// An allowed audience of JWT-SVIDs and WAGs; may be repeated
    #[arg(long, value_name = "NAME")]
    audience: Vec<String>,
    /// A resource that the identities may access; may be repeated
    #[arg(long, value_name = "URL")]
    resource: Vec<String>,
    /// Allowed OAuth scopes, separated by spaces; may be repeated
    #[arg(long, value_name = "SCOPES")]
    scope: Vec<String>,
    /// URL of the identity provider whose users its AI agents can act for; "" removes it
    #[arg(long = "userIssuer", value_name = "URL")]
    user_issuer: Option<String>,
    /// The audience that the tokens of users must have; required with -userIssuer
    #[arg(long = "userAudience", value_name = "NAME")]
    user_audience: Option<String>,
    /// The claim that names a user, such as oid at Entra ID; sub by default
    #[arg(long = "userClaim", value_name = "CLAIM")]
    user_claim: Option<String>,
    /// Scopes that only identities with a user's token get, separated by spaces; may be repeated
    #[arg(long = "userScope", value_name = "SCOPES")]
    user_scope: Vec<String>,
    /// Refuses proof tokens that are not bound to their request, as a new swarm does; =false turns it off
    #[arg(
        long = "requireBoundProofs",
        value_name = "BOOL",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "true"
    )]
    require_bound_proofs: Option<bool>,
}

impl Fields {
    /// `template` with the fields that have a flag.
    fn applied_to(&self, template: Template) -> Template {
        Template {
            name: template.name,
            prefix: template.prefix,
            minters: values(&self.minter).unwrap_or(template.minters),
            kinds: match &*self.kind {
                [] => template.kinds,
                kinds => Kind::numbers(kinds),
            },
            ttl: self.ttl.unwrap_or(template.ttl),
            lifetime: self.lifetime.unwrap_or(template.lifetime),
            max_live: self.live.unwrap_or(template.max_live),
            rate: self.rate.unwrap_or(template.rate),
            depth: self.depth.unwrap_or(template.depth),
            audiences: values(&self.audience).unwrap_or(template.audiences),
            resources: values(&self.resource).unwrap_or(template.resources),
            scopes: scopes(&self.scope).unwrap_or(template.scopes),
            require_bound_proofs: self.require_bound_proofs.or(template.require_bound_proofs),
            users: self.users(template.users),
        }
    }

    fn users(&self, before: Option<Users>) -> Option<Users> {
        if self.user_issuer.is_none()
            && self.user_audience.is_none()
            && self.user_claim.is_none()
            && self.user_scope.is_empty()
        {
            return before;
        }
        let before = before
            .filter(|_| self.user_issuer.as_deref() != Some(""))
            .unwrap_or_default();
        Some(Users {
            issuer: self.user_issuer.clone().unwrap_or(before.issuer),
            audience: self.user_audience.clone().unwrap_or(before.audience),
            claim: self.user_claim.clone().or(before.claim),
            scopes: scopes(&self.user_scope).unwrap_or(before.scopes),
        })
    }
}

impl Create {
    pub(super) async fn run(&self, session: &mut Session<'_, '_>) -> Result<(), CliError> {
        let template = Some(self.fields.applied_to(Template {
            name: self.name.get(),
            prefix: self.prefix.clone().unwrap_or_default(),
            ..Template::default()
        }));
        let mut client = client(session).await?;
        let call = client.create_swarm(request(CreateSwarmRequest { template }));
        let swarm = session.call(call).await?;
        print(session, &swarm)?;
        let warning = pretty::inherited_revocations(&swarm.revocations, session.now_unix_s());
        session.err(&warning)
    }
}

impl Update {
    pub(super) async fn run(&self, session: &mut Session<'_, '_>) -> Result<(), CliError> {
        if self.fields == Fields::default() {
            return Err(CliError::Flags(
                "nothing to change; give at least one flag, such as -live or -ttl",
            ));
        }
        let mut client = client(session).await?;
        let mut attempts = 0;
        loop {
            let before = get_swarm(session, &mut client, &self.name).await?;
            let call = client.update_swarm(request(UpdateSwarmRequest {
                template: Some(self.fields.applied_to(template_of(&before)?.clone())),
                revision: before.revision,
            }));
            attempts += 1;
            match session.call(call).await {
                Err(CliError::Refused(status))
                    if status.code() == Code::Aborted && attempts < UPDATE_ATTEMPTS => {}
                updated => return print(session, &updated?),
            }
        }
    }
}

fn print(session: &mut Session<'_, '_>, swarm: &Swarm) -> Result<(), CliError> {
    let paint = session.paint();
    session.print(SWARM_MESSAGE, swarm, || pretty::swarm(swarm, paint))
}
