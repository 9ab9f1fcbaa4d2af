//! `[[platforms]]`: the issuers whose tokens get SVIDs.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use chancery_base::duration::parse_duration;
use chancery_config::WhenAbsent::{Absent, Required};
use chancery_config::{ConfigFile, DAY, HOUR, Key, Kind, Problem, SECOND, key, tables};
use chancery_identity::swarm::is_within;
use chancery_issuance::signing::Job;
use chancery_sign_in::IssuerKeys;
use chancery_sign_in::discovery::parse_issuer;
use serde::Deserialize;

use crate::presets::{NAMES, PRESETS, Preset};

const SECTION: &str = "platforms";
const NAME_BYTES_MAX: usize = 63;
/// Most claims in each table of a platform.
const CLAIMS_MAX: usize = 64;
const RATE_PER_JOB: u32 = 100;

/// An issuer of OIDC tokens. A claim is named by itself, or by a JSON Pointer.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Platform {
    pub(crate) name: String,
    pub(crate) issuer: String,
    pub(crate) audience: String,
    /// Every token has one of the values of each claim.
    pub(crate) claims: BTreeMap<String, Vec<String>>,
    /// The claim of each selector.
    pub(crate) selectors: BTreeMap<String, String>,
    /// An entry needs one of these selectors.
    pub(crate) identifying: Vec<String>,
    /// Further claims for the audit log, by their name there.
    pub(crate) recorded: BTreeMap<String, String>,
    pub(crate) max_token_age: Duration,
    pub(crate) rate_per_job: u32,
    pub(crate) ca_file: Option<PathBuf>,
    pub(crate) keys_file: Option<PathBuf>,
}

#[rustfmt::skip]
const KEYS: &[Key] = &[
    key("name", Kind::Text { bytes_max: NAME_BYTES_MAX }, Required, "Name in its URL and in the parent ID `/spire/platform/NAME`: lower-case letters, digits and hyphens."),
    key("preset", Kind::Choice { of: NAMES }, Absent("none"), "Sets the [defaults for a known platform](guides/platforms.md#presets)."),
    key("issuer", Kind::Text { bytes_max: 1_024 }, Absent("that of the preset"), "URL of the issuer, exactly as in the `iss` claim."),
    key("audience", Kind::Text { bytes_max: 1_024 }, Absent("`/platforms/NAME` below `issuance.jwt_issuer`"), "Value of the `aud` claim. Use one that nothing else accepts."),
    key("claims", Kind::Other("table of strings or lists of strings"), Absent("required, except with the presets `aws` and `kubernetes`"), "Claims that every token must have, each with one of these values. A claim that is a list must contain one."),
    key("selectors", Kind::Other("table of strings"), Absent("those of the preset"), "The claim for each selector `token:NAME:VALUE`, in addition to the preset's. A nested claim is a JSON Pointer. A list gives one selector for each element."),
    key("identifying", Kind::Texts { items_max: CLAIMS_MAX }, Absent("those of the preset"), "Names of the selectors that identify a job. An entry without one of them matches nothing."),
    key("max_token_age", Kind::Duration { min: SECOND, max: DAY }, Absent("an hour; a day with the presets `azure`, `gitlab` and `kubernetes`"), "Older tokens are refused, even if they have not expired."),
    key("rate_per_job", Kind::Integer { min: 1, max: 1_000_000 }, Absent("`100`"), "Most requests a second to one server with the same identifying selectors."),
    key("ca_file", Kind::Path, Absent("the system's CAs"), "PEM file with the CA certificates of the issuer's HTTPS server."),
    key("keys_file", Kind::Path, Absent("the keys are fetched from the issuer"), "File with the issuer's keys (JWKS). Read again every five minutes, and for an unknown key."),
];

#[derive(Deserialize)]
struct Raw {
    name: String,
    preset: Option<String>,
    issuer: Option<String>,
    audience: Option<String>,
    #[serde(default)]
    claims: BTreeMap<String, Values>,
    #[serde(default)]
    selectors: BTreeMap<String, String>,
    identifying: Option<Vec<String>>,
    max_token_age: Option<String>,
    rate_per_job: Option<u32>,
    ca_file: Option<PathBuf>,
    keys_file: Option<PathBuf>,
}

#[derive(Deserialize)]
#[serde(
    untagged,
    expecting = "the value of a claim must be a string in quotes, or a list of strings"
)]
enum Values {
    One(String),
    Any(Vec<String>),
}

impl Platform {
    /// Reads `[[platforms]]`, and reports its problems to `file`.
    pub fn read_all(
        file: &mut ConfigFile,
        jwt_issuer: Option<&str>,
        sign_in: &chancery_sign_in::Settings,
    ) -> Vec<Self> {
        let meaning = "Issuers whose OIDC tokens get SVIDs for [CI jobs and functions](guides/platforms.md), each in a table `[[platforms]]`. Must be the same on every server.";
        let raw: Vec<Raw> = file.or(SECTION, tables(256, KEYS), "[]", meaning);
        let own = jwt_issuer.map(|issuer| issuer.trim_end_matches('/'));
        let (mut all, mut names) = (Vec::new(), BTreeSet::new());
        for raw in raw {
            let preset = PRESETS
                .iter()
                .find(|preset| raw.preset.as_deref() == Some(preset.name));
            let platform = raw.resolve(preset, own);
            let checked = match names.insert(platform.name.clone()) {
                true => platform
                    .check_issuer(own, sign_in)
                    .and_then(|()| platform.check_claims(preset))
                    .and_then(|()| platform.check_selectors()),
                false => Err("another platform has the same name".into()),
            };
            file.problems
                .extend(checked.err().map(|why| platform.problem(&why)));
            all.push(platform);
        }
        all
    }

    /// The problem of its CA file or its file of keys, if there is one.
    pub fn check_files(&self) -> Option<Problem> {
        self.keys().err().map(|why| self.problem(&why))
    }

    /// Path of its SPIFFE ID, the parent of its entries.
    pub(crate) fn path(&self) -> String {
        format!("{}{}", Job::PLATFORMS, self.name)
    }

    pub(crate) fn keys(&self) -> Result<IssuerKeys, String> {
        IssuerKeys::new(
            &self.issuer,
            self.ca_file.as_deref(),
            self.keys_file.as_deref(),
        )
    }

    pub(crate) fn of_preset(preset: Option<&Preset>) -> Self {
        let pairs = |words: &str| {
            let pairs = words.split_whitespace().map(|word| {
                let (name, claim) = word.split_once('=').unwrap_or((word, word));
                (name.to_owned(), claim.to_owned())
            });
            pairs.collect()
        };
        let identifying = preset.map_or("", |preset| preset.identifying);
        Self {
            issuer: preset.and_then(|p| p.issuer).unwrap_or_default().to_owned(),
            selectors: pairs(preset.map_or("", |preset| preset.selectors)),
            identifying: identifying.split_whitespace().map(str::to_owned).collect(),
            recorded: pairs(preset.map_or("", |preset| preset.recorded)),
            max_token_age: HOUR * preset.map_or(1, |preset| preset.max_token_age_hours),
            ..Self::default()
        }
    }

    fn check_issuer(
        &self,
        own: Option<&str>,
        sign_in: &chancery_sign_in::Settings,
    ) -> Result<(), String> {
        if !is_name(&self.name, '-') {
            return Err("the name must be 1 to 63 lower-case letters, digits and hyphens".into());
        }
        if self.issuer.is_empty() {
            return Err("set `issuer`".into());
        }
        parse_issuer(&self.issuer)?;
        if own.is_some_and(|own| is_within(self.issuer.trim_end_matches('/'), own)) {
            return Err("the issuer is this cluster, but an SVID must not renew itself".into());
        }
        if self.audience.is_empty() {
            return Err("set `audience`, or `issuance.jwt_issuer`".into());
        }
        let mut providers = sign_in.providers.iter();
        match providers.find(|p| p.issuer == self.issuer && p.audience == self.audience) {
            Some(provider) => Err(format!(
                "its tokens would also sign in with the provider {:?}; set another `audience`",
                provider.name
            )),
            None => Ok(()),
        }
    }

    /// Every customer of a shared issuer can get a token with any audience.
    fn check_claims(&self, preset: Option<&Preset>) -> Result<(), String> {
        let shared = PRESETS.iter().find(|p| p.issuer == Some(&self.issuer));
        for preset in preset.into_iter().chain(shared) {
            let Some(owner) = preset.owner else { continue };
            let is_id = |id: &String| !preset.is_owner_numeric || id.parse::<u128>().is_ok();
            if !self
                .claims
                .get(owner)
                .is_some_and(|ids| ids.iter().all(is_id))
            {
                return Err(format!(
                    "set `claims.{owner}` to the owner's {}ID; otherwise every customer of the platform has valid tokens",
                    if preset.is_owner_numeric {
                        "numeric "
                    } else {
                        ""
                    }
                ));
            }
        }
        let is_general = |claim: &String| matches!(claim.trim_start_matches('/'), "iss" | "aud");
        if preset.is_none() && self.claims.keys().all(is_general) {
            return Err("`claims` needs a claim that only your own tokens have".into());
        }
        let is_empty = |values: &[String]| values.is_empty() || values.contains(&String::new());
        match self.claims.iter().find(|(_, values)| is_empty(values)) {
            Some((claim, _)) => Err(format!("the claim {claim:?} has an empty value")),
            None => Ok(()),
        }
    }

    fn check_selectors(&self) -> Result<(), String> {
        if self.claims.len().max(self.selectors.len()) > CLAIMS_MAX {
            return Err(format!(
                "`claims` and `selectors` may have at most {CLAIMS_MAX} claims each"
            ));
        }
        if let Some(name) = self.selectors.keys().find(|name| !is_name(name, '_')) {
            return Err(format!(
                "the selector {name:?} must be 1 to 63 lower-case letters, digits and underscores"
            ));
        }
        // At AWS, the caller of `GetWebIdentityToken` sets `request_tags`.
        let is_chosen = |claim: &&String| claim.contains("request_tags");
        let mut claims = self.selectors.values().chain(self.claims.keys());
        if let Some(claim) = claims.find(is_chosen) {
            return Err(format!(
                "a job chooses the claim {claim:?} itself; use another one"
            ));
        }
        let is_selector = |name: &String| self.selectors.contains_key(name);
        match !self.identifying.is_empty() && self.identifying.iter().all(is_selector) {
            true => Ok(()),
            false => Err("`identifying` must list one or more names of `selectors`".into()),
        }
    }

    fn problem(&self, why: &str) -> Problem {
        Problem::new(SECTION, format!("platform {:?}: {why}", self.name))
    }
}

impl Raw {
    fn resolve(self, preset: Option<&Preset>, own_issuer: Option<&str>) -> Platform {
        let defaults = Platform::of_preset(preset);
        let url = own_issuer.map(|issuer| format!("{issuer}/platforms/{}", self.name));
        let claims = self.claims.into_iter().map(|(claim, values)| match values {
            Values::One(value) => (claim, vec![value]),
            Values::Any(values) => (claim, values),
        });
        let age = self.max_token_age.and_then(|age| parse_duration(&age).ok());
        Platform {
            name: self.name,
            issuer: self.issuer.unwrap_or(defaults.issuer),
            audience: self.audience.or(url).unwrap_or_default(),
            claims: claims.collect(),
            selectors: (defaults.selectors.into_iter().chain(self.selectors)).collect(),
            identifying: self.identifying.unwrap_or(defaults.identifying),
            recorded: defaults.recorded,
            max_token_age: age.unwrap_or(defaults.max_token_age),
            rate_per_job: self.rate_per_job.unwrap_or(RATE_PER_JOB),
            ca_file: self.ca_file,
            keys_file: self.keys_file,
        }
    }
}

fn is_name(text: &str, separator: char) -> bool {
    let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == separator;
    (1..=NAME_BYTES_MAX).contains(&text.len()) && text.chars().all(is_allowed)
}
