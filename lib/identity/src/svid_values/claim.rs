//! Fixed claims of JWT-SVIDs.

use std::collections::BTreeSet;
use std::fmt;

use serde_json::Value;

use super::{check_pattern, check_visible, invalid, matches};

/// Size of all claims of an entry, as text. Tokens travel in HTTP headers, which many servers limit to 8 KiB.
pub const CLAIMS_BYTES_MAX: usize = 4_096;
const NAME_BYTES_MAX: usize = 256;
/// Levels of lists and objects. The session tags of AWS need three.
const DEPTH_MAX: usize = 4;

/// RFC 7519 §4.1.
const REGISTERED: [&str; 7] = ["iss", "sub", "aud", "exp", "nbf", "iat", "jti"];
/// What Chancery's verifiers read in WIT-SVIDs, proof tokens, WAGs, access tokens and ID tokens, and what token
/// introspection adds to a token's claims.
#[rustfmt::skip]
const READ_BY_CHANCERY: [&str; 20] = [
    "cnf", "wth", "tth", "oth", "ath", "act", "client_id", "resource", "scope", "scp", "sub_id",
    "azp", "nonce", "at_hash", "_claim_names", "_claim_sources", "active", "kind", "swarm", "task",
];
const OWN_PREFIX: &str = "chancery_";

/// A claim, or a rule that allows claims. Its value is text, a list or an object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Claim {
    name: String,
    value: Value,
}

impl Claim {
    /// Reads `NAME=VALUE`. A value that begins with `[`, `{` or `"` is JSON, and any other is text.
    ///
    /// # Errors
    /// Why it is invalid, without the text itself.
    pub fn parse(text: &str) -> Result<Self, String> {
        if text.len() > CLAIMS_BYTES_MAX {
            return Err(too_large());
        }
        let (name, value) = text.split_once('=').ok_or("it must be NAME=VALUE")?;
        let value = match is_json(value) {
            true => serde_json::from_str(value).map_err(|error| {
                format!("a list or an object must be JSON, such as [\"a\",\"b\"] ({error})")
            })?,
            false => value.into(),
        };
        Self::new(name, value)
    }

    /// Checks a name and its value.
    ///
    /// # Errors
    /// Why they are invalid.
    pub fn new(name: &str, mut value: Value) -> Result<Self, String> {
        check_name(name, "")?;
        // Go matches names without regard to case.
        let folded = name.to_ascii_lowercase();
        if REGISTERED.contains(&folded.as_str()) {
            return Err("the server sets the claims of RFC 7519; choose another name".to_owned());
        }
        if READ_BY_CHANCERY.contains(&folded.as_str()) || folded.starts_with(OWN_PREFIX) {
            return Err("Chancery's verifiers read this claim; choose another name".to_owned());
        }
        check_value(&value, 0)?;
        value.sort_all_objects();
        let claim = Self {
            name: name.to_owned(),
            value,
        };
        match claim.to_string().len() {
            ..=CLAIMS_BYTES_MAX => Ok(claim),
            _ => Err(too_large()),
        }
    }

    /// Reads a rule: a claim whose texts may end with `*`.
    ///
    /// # Errors
    /// Why it is invalid, without the text itself.
    pub fn parse_rule(text: &str) -> Result<Self, String> {
        let rule = Self::parse(text)?;
        check_patterns(&rule.value).map(|()| rule)
    }

    /// Whether the rules allow it. Each item of a list may be allowed by another rule.
    #[must_use]
    pub fn is_allowed_by(&self, rules: &[String]) -> bool {
        let is_named = |rule: &&String| {
            rule.split_once('=')
                .is_some_and(|(name, _)| name == self.name)
        };
        let rules = rules.iter().filter(is_named);
        let rules = rules.filter_map(|rule| Some(Self::parse_rule(rule).ok()?.value));
        covers(&Value::Array(rules.collect()), &self.value)
    }

    /// Its name and its value.
    #[must_use]
    pub fn into_pair(self) -> (String, Value) {
        (self.name, self.value)
    }
}

/// The canonical form.
impl fmt::Display for Claim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.value {
            Value::String(text) if !is_json(text) => write!(f, "{}={text}", self.name),
            json => write!(f, "{}={json}", self.name),
        }
    }
}

/// Reads the claims of an entry, and sorts them by name.
///
/// # Errors
/// The first claim that is invalid, and why.
pub fn parse_claims(texts: &[String]) -> Result<Vec<Claim>, String> {
    let (mut claims, mut names, mut bytes) = (Vec::new(), BTreeSet::new(), 0);
    for text in texts {
        let claim = Claim::parse(text).map_err(|why| invalid("claim", text, &why))?;
        if !names.insert(claim.name.to_ascii_lowercase()) {
            let why = "its name is there twice; write several values as a list, such as groups=[\"a\",\"b\"]";
            return Err(invalid("claim", text, why));
        }
        bytes += claim.to_string().len();
        if bytes > CLAIMS_BYTES_MAX {
            return Err(invalid("claim", text, &too_large()));
        }
        claims.push(claim);
    }
    claims.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(claims)
}

fn is_json(text: &str) -> bool {
    text.starts_with(['[', '{', '"'])
}

fn too_large() -> String {
    format!("the claims of an entry may have at most {CLAIMS_BYTES_MAX} bytes together")
}

/// `also` are further characters that it may have.
fn check_name(name: &str, also: &str) -> Result<(), String> {
    let is_allowed =
        |c: char| c.is_ascii_alphanumeric() || "._-/:@#+".contains(c) || also.contains(c);
    match (1..=NAME_BYTES_MAX).contains(&name.len()) && name.chars().all(is_allowed) {
        true => Ok(()),
        false => Err(format!(
            "a name must have 1 to {NAME_BYTES_MAX} letters, digits or characters of ._-/:@#+"
        )),
    }
}

/// An empty list or object is refused, because it has nothing that a rule could refuse.
fn check_value(value: &Value, depth: usize) -> Result<(), String> {
    let check_inner = |inner| check_value(inner, depth + 1);
    match value {
        Value::String(text) => check_visible(text),
        Value::Null | Value::Bool(_) | Value::Number(_) => {
            Err("a value must be text, a list or an object; put it in quotes".to_owned())
        }
        _ if depth == DEPTH_MAX => Err(format!(
            "lists and objects may be nested at most {DEPTH_MAX} levels deep"
        )),
        Value::Array(items) if !items.is_empty() => items.iter().try_for_each(check_inner),
        Value::Object(members) if !members.is_empty() => members
            .iter()
            .try_for_each(|(name, inner)| check_name(name, " ").and_then(|()| check_inner(inner))),
        _ => Err("a list or an object is empty; leave it out".to_owned()),
    }
}

fn check_patterns(rule: &Value) -> Result<(), String> {
    match rule {
        Value::Array(items) => items.iter().try_for_each(check_patterns),
        Value::Object(members) => members.values().try_for_each(check_patterns),
        text => check_pattern(text.as_str().unwrap_or_default()),
    }
}

/// An object needs one rule with exactly its names. Without one of them, it might grant more.
fn covers(rule: &Value, value: &Value) -> bool {
    match (rule, value) {
        (Value::String(pattern), _) if pattern == "*" => true,
        (_, Value::Array(items)) => items.iter().all(|item| covers(rule, item)),
        (Value::Array(rules), _) => rules.iter().any(|rule| covers(rule, value)),
        (Value::String(pattern), Value::String(text)) => matches(pattern, text),
        (Value::Object(rules), Value::Object(members)) => {
            let is_covered = |(name, inner): (&String, &Value)| {
                rules.get(name).is_some_and(|rule| covers(rule, inner))
            };
            rules.len() == members.len() && members.iter().all(is_covered)
        }
        _ => false,
    }
}
