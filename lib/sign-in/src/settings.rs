//! `[sign_in]`: the identity providers, and how long a sign-in lasts.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use chancery_config::WhenAbsent::{Absent, Required};
use chancery_config::{
    ConfigFile, DAY, HOUR, Key, Kind as Type, Problem, SECOND, duration, key, tables,
};
use serde::Deserialize;

use crate::{IssuerKeys, discovery};

const PEOPLE: &str = "sign_in.people";
const JOBS: &str = "sign_in.jobs";
const NAME_BYTES_MAX: usize = 63;
const CLAIMS_MAX: usize = 32;
/// Claims of GitHub and GitLab that can have the same value in anybody's repository.
const COMMON_CLAIMS: &str = "iss aud ref ref_type ref_path ref_protected base_ref head_ref sha workflow \
    job_workflow_ref event_name pipeline_source environment environment_protected deployment_tier \
    runner_environment repository_visibility project_visibility";

/// How people and CI jobs sign in.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    /// The providers; without one, nobody can sign in.
    pub providers: Vec<Provider>,
    /// Lifetime of a sign-in if the client requests none.
    pub default_ttl: Duration,
    /// Longest lifetime of a sign-in.
    pub max_ttl: Duration,
}

/// An OpenID Connect issuer whose tokens the server accepts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Provider {
    /// Its name in subjects: lower-case letters, digits and hyphens.
    pub name: String,
    /// The `iss` claim of its tokens, and the URL below which its discovery document is.
    pub issuer: String,
    /// The `aud` claim of its tokens. For people this is the OAuth client ID.
    pub audience: String,
    /// PEM file with the CA certificates of its HTTPS server; the system's if `None`.
    pub ca_file: Option<PathBuf>,
    /// Who receives its tokens.
    pub kind: Kind,
    /// What only some providers need.
    pub options: ProviderOptions,
}

/// Settings for providers that depart from the usual.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ProviderOptions {
    /// URL of its discovery document, if that is not below the issuer.
    pub discovery_url: Option<String>,
    /// Secret of a public client. Anybody who can reach the API receives it.
    pub client_secret: Option<String>,
    /// The redirect URI has `localhost` in place of `127.0.0.1`.
    pub redirects_to_localhost: bool,
    /// Claims that a person's token must have, with these values.
    pub claims: BTreeMap<String, String>,
    /// The userinfo endpoint is also read for an ID token without `at_hash`.
    pub is_at_hash_optional: bool,
    /// File with its keys, if they are not fetched from it.
    pub keys_file: Option<PathBuf>,
}

/// Who receives a provider's tokens.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Kind {
    /// People, who receive ID tokens.
    People {
        /// Claim with the person's name.
        username_claim: String,
        /// Claim with the person's groups.
        groups_claim: String,
        /// Scopes that `chancery login` requests.
        scopes: Vec<String>,
        /// Whether a token without a `nonce` claim is refused.
        require_nonce: bool,
    },
    /// CI jobs.
    Jobs {
        /// Claims that a token must have, with exactly these values.
        claims: BTreeMap<String, String>,
    },
}

#[rustfmt::skip]
const PEOPLE_KEYS: &[Key] = &[
    key("name", Type::Text { bytes_max: NAME_BYTES_MAX }, Required, "Name of the provider in subjects such as `user:NAME:alice`: lower-case letters, digits and hyphens."),
    key("issuer", Type::Text { bytes_max: 1_024 }, Required, "URL of the issuer, exactly as in the `iss` claim. It must begin with `https://`, unless its host is a loopback address."),
    key("client_id", Type::Text { bytes_max: 256 }, Required, "ID of a public OAuth client that only Chancery uses."),
    key("client_secret", Type::Text { bytes_max: 256 }, Absent("none"), "Secret of a desktop client at Google. The server gives it to anybody who asks, so never set that of a confidential client."),
    key("discovery_url", Type::Text { bytes_max: 1_024 }, Absent("below `issuer`"), "URL of the discovery document, on the issuer's host."),
    key("redirect_to_localhost", Type::Bool, Absent("`false`"), "`chancery login` has `localhost` in its redirect URI, in place of `127.0.0.1`."),
    key("ca_file", Type::Path, Absent("the system's CAs"), "PEM file with the CA certificates of the provider's HTTPS server. Read when the server starts."),
    key("username_claim", Type::Text { bytes_max: 256 }, Absent("`\"sub\"`"), "Claim with the person's name. Choose one that people cannot change. With `email`, the claim `email_verified` must be true."),
    key("groups_claim", Type::Text { bytes_max: 256 }, Absent("`\"groups\"`"), "Claim with the person's groups. Dots name a nested claim, as in `realm_access.roles`."),
    key("scopes", Type::Texts { items_max: 32 }, Absent("none"), "Scopes that `chancery login` requests in addition to `openid`."),
    key("require_nonce", Type::Bool, Absent("`true`"), "Refuses ID tokens without a `nonce` claim, which binds a token to the key of the sign-in. Set it to `false` only for a provider whose device flow drops the nonce."),
    key("require_at_hash", Type::Bool, Absent("`true`"), "Takes claims from the userinfo endpoint only if the ID token has an `at_hash` claim. Set it to `false` only if you [trust everybody who manages a client](guides/sign-in.md#claims-from-userinfo) at the provider."),
    key("claims", Type::Other("table of up to 32 strings"), Absent("none"), "Claims that an ID token must have, with exactly these values, such as `hd` at Google. A claim that is a list must contain the value."),
];

#[rustfmt::skip]
const JOBS_KEYS: &[Key] = &[
    key("name", Type::Text { bytes_max: NAME_BYTES_MAX }, Required, "Name in the subject `job:NAME`: lower-case letters, digits and hyphens."),
    key("issuer", Type::Text { bytes_max: 1_024 }, Required, "URL of the CI platform's issuer, exactly as in the `iss` claim."),
    key("audience", Type::Text { bytes_max: 256 }, Required, "Value of the `aud` claim. Use one that only this cluster accepts."),
    key("ca_file", Type::Path, Absent("the system's CAs"), "PEM file with the CA certificates of the issuer's HTTPS server. Read when the server starts."),
    key("keys_file", Type::Path, Absent("the keys are fetched from the issuer"), "File with the issuer's keys (JWKS). Read again every five minutes, and for an unknown key."),
    key("claims", Type::Other("table of 1 to 32 strings"), Required, "Claims that a token must have, with exactly these values. A claim that is a list must contain the value."),
];

#[derive(Deserialize)]
struct RawPeople {
    name: String,
    issuer: String,
    client_id: String,
    ca_file: Option<PathBuf>,
    username_claim: Option<String>,
    groups_claim: Option<String>,
    #[serde(default)]
    scopes: Vec<String>,
    require_nonce: Option<bool>,
    require_at_hash: Option<bool>,
    #[serde(default)]
    claims: BTreeMap<String, String>,
    client_secret: Option<String>,
    discovery_url: Option<String>,
    #[serde(default)]
    redirect_to_localhost: bool,
}

#[derive(Deserialize)]
struct RawJobs {
    name: String,
    issuer: String,
    audience: String,
    ca_file: Option<PathBuf>,
    keys_file: Option<PathBuf>,
    claims: BTreeMap<String, String>,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            providers: Vec::new(),
            default_ttl: HOUR,
            max_ttl: 12 * HOUR,
        }
    }
}

impl Settings {
    /// Reads `[sign_in]`, and reports its problems to `file`.
    #[rustfmt::skip]
    pub fn read(file: &mut ConfigFile) -> Self {
        let default_ttl = file.optional("sign_in.default_ttl", duration(SECOND, DAY), "`\"1h\"`, or `sign_in.max_ttl` if that is shorter",
            "Lifetime of a [sign-in](guides/sign-in.md) if `chancery login` has no `-ttl`.");
        let max_ttl = file.or("sign_in.max_ttl", duration(SECOND, DAY), "\"12h\"",
            "Longest lifetime of a sign-in. A person keeps the groups of the ID token for this long at most.");
        let people: Vec<RawPeople> = file.or(PEOPLE, tables(16, PEOPLE_KEYS), "[]",
            "OpenID Connect providers with which people sign in, each in a table `[[sign_in.people]]`. Must be the same on every server.");
        let jobs: Vec<RawJobs> = file.or(JOBS, tables(256, JOBS_KEYS), "[]",
            "CI jobs that may sign in with their platform's token, each in a table `[[sign_in.jobs]]`. Must be the same on every server.");

        let default_ttl = default_ttl.unwrap_or(HOUR.min(max_ttl));
        let providers = people.into_iter().map(Provider::from).chain(jobs.into_iter().map(Provider::from));
        let settings = Self { providers: providers.collect(), default_ttl, max_ttl };
        file.problems.extend(settings.problems());
        settings
    }

    /// Problems of the providers' CA files and files of keys.
    pub fn check_files(&self) -> Vec<Problem> {
        let problem = |provider: &Provider| {
            let keys_file = provider.options.keys_file.as_deref();
            let why =
                IssuerKeys::new(&provider.issuer, provider.ca_file.as_deref(), keys_file).err()?;
            Some(provider.problem(&why))
        };
        self.providers.iter().filter_map(problem).collect()
    }

    /// Providers for jobs whose `claims` probably match no token.
    pub fn warnings(&self) -> impl Iterator<Item = Problem> {
        let why = "a * in `claims` is not a wildcard; write the exact value, or ref_type = \"tag\" for every tag";
        self.jobs_with(|claims| claims.values().any(|value| value.contains('*')))
            .map(|provider| provider.problem(why))
    }

    /// Providers for jobs whose `claims` match anybody's repository.
    pub fn open_to_strangers(&self) -> impl Iterator<Item = &Provider> {
        let is_common = |name: &String| COMMON_CLAIMS.split(' ').any(|common| common == name);
        self.jobs_with(move |claims| claims.keys().all(is_common))
    }

    fn jobs_with(
        &self,
        matches: impl Fn(&BTreeMap<String, String>) -> bool,
    ) -> impl Iterator<Item = &Provider> {
        let providers = self.providers.iter();
        providers.filter(
            move |provider| matches!(&provider.kind, Kind::Jobs { claims } if matches(claims)),
        )
    }

    /// The provider with this name.
    pub fn provider(&self, name: &str) -> Option<&Provider> {
        self.providers.iter().find(|provider| provider.name == name)
    }

    /// The providers of people that have this issuer, and take a person's name from this claim. The empty
    /// claim stands for `sub`, as in the template of a swarm.
    pub fn providers_naming_by<'a>(
        &'a self,
        issuer: &'a str,
        claim: &'a str,
    ) -> impl Iterator<Item = &'a Provider> {
        let claim = if claim.is_empty() { "sub" } else { claim };
        self.providers.iter().filter(move |provider| {
            provider.issuer == issuer
                && matches!(&provider.kind, Kind::People { username_claim, .. } if username_claim == claim)
        })
    }

    pub(crate) fn problems(&self) -> Vec<Problem> {
        let mut problems = Vec::new();
        if self.max_ttl > DAY {
            problems.push(Problem::new("sign_in.max_ttl", "must be at most 24h"));
        }
        if self.default_ttl > self.max_ttl {
            let why = "must not be longer than sign_in.max_ttl";
            problems.push(Problem::new("sign_in.default_ttl", why));
        }
        let mut names = BTreeSet::new();
        for provider in &self.providers {
            if !names.insert(&provider.name) {
                problems.push(provider.problem("another provider has the same name"));
            }
            problems.extend(provider.check().err().map(|why| provider.problem(&why)));
        }
        problems
    }
}

impl Provider {
    /// Whether its tokens are for CI jobs.
    pub fn is_for_jobs(&self) -> bool {
        matches!(self.kind, Kind::Jobs { .. })
    }

    /// The claims of a person that may come from the userinfo endpoint.
    pub fn wanted_claims(&self) -> Vec<String> {
        let Kind::People {
            username_claim,
            groups_claim,
            ..
        } = &self.kind
        else {
            return Vec::new();
        };
        let verified = (username_claim == "email").then(|| "email_verified".to_owned());
        [username_claim.clone(), groups_claim.clone()]
            .into_iter()
            .chain(verified)
            .collect()
    }

    fn check(&self) -> Result<(), String> {
        let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
        if !(1..=NAME_BYTES_MAX).contains(&self.name.len()) || !self.name.chars().all(is_allowed) {
            return Err("the name must be 1 to 63 lower-case letters, digits and hyphens".into());
        }
        discovery::document_url(&self.issuer, self.options.discovery_url.as_deref())?;
        if self.audience.is_empty() {
            return Err("the audience must not be empty".into());
        }
        match &self.kind {
            Kind::People { scopes, .. } if scopes.iter().any(|scope| scope.contains(' ')) => {
                Err("a scope must not contain spaces; list each scope separately".into())
            }
            Kind::People { .. } => check_claims(&self.options.claims),
            // Every job of the platform can get a token with any audience.
            Kind::Jobs { claims } if claims.keys().all(|name| name == "iss" || name == "aud") => {
                Err(
                    "`claims` needs a claim that identifies the job, such as `sub`; \
                 otherwise every job on the platform could sign in"
                        .into(),
                )
            }
            Kind::Jobs { claims } => check_claims(claims),
        }
    }

    fn problem(&self, why: &str) -> Problem {
        let path = if self.is_for_jobs() { JOBS } else { PEOPLE };
        Problem::new(path, format!("provider {:?}: {why}", self.name))
    }
}

fn check_claims(claims: &BTreeMap<String, String>) -> Result<(), String> {
    if claims.len() > CLAIMS_MAX {
        return Err(format!("`claims` has more than {CLAIMS_MAX} claims"));
    }
    match claims.iter().find(|(_, value)| value.is_empty()) {
        Some((name, _)) => Err(format!("the value of the claim {name:?} is empty")),
        None => Ok(()),
    }
}

impl From<RawPeople> for Provider {
    fn from(raw: RawPeople) -> Self {
        Self {
            name: raw.name,
            issuer: raw.issuer,
            audience: raw.client_id,
            options: ProviderOptions {
                discovery_url: raw.discovery_url,
                client_secret: raw.client_secret,
                redirects_to_localhost: raw.redirect_to_localhost,
                claims: raw.claims,
                is_at_hash_optional: raw.require_at_hash == Some(false),
                keys_file: None,
            },
            ca_file: raw.ca_file,
            kind: Kind::People {
                username_claim: raw.username_claim.unwrap_or_else(|| "sub".into()),
                groups_claim: raw.groups_claim.unwrap_or_else(|| "groups".into()),
                scopes: raw.scopes,
                require_nonce: raw.require_nonce.unwrap_or(true),
            },
        }
    }
}

impl From<RawJobs> for Provider {
    fn from(raw: RawJobs) -> Self {
        Self {
            options: ProviderOptions {
                keys_file: raw.keys_file,
                ..ProviderOptions::default()
            },
            name: raw.name,
            issuer: raw.issuer,
            audience: raw.audience,
            ca_file: raw.ca_file,
            kind: Kind::Jobs { claims: raw.claims },
        }
    }
}
