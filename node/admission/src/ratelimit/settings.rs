//! `[ratelimit]`: SPIRE's limits, and rules that replace them for some callers and methods.

use std::net::IpAddr;
use std::num::NonZeroU32;

use chancery_base::cidr::Cidr;
use chancery_config::WhenAbsent::{Absent, Required};
use chancery_config::{ConfigFile, Key, Kind, boolean, closest, key, tables};
use serde::Deserialize;

use crate::ratelimit::names;

/// Rate limits for each source address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RateLimit {
    /// Whether AttestAgent is limited if no rule matches.
    pub attestation: bool,
    /// Whether methods that sign SVIDs and downstream CAs are limited if no rule matches.
    pub signing: bool,
    /// The first rule that matches a call applies.
    pub rules: Vec<RateRule>,
}

/// A limit for some callers of some methods.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RateRule {
    /// gRPC paths of the methods (`/package.Service/Method`), sorted. They share the rate.
    pub methods: Vec<&'static str>,
    /// Addresses of callers; empty: all.
    callers: Vec<Cidr>,
    /// SPIFFE IDs of callers, as path prefixes without a slash at the end. Empty: all callers, also
    /// those without an ID.
    ids: Vec<String>,
    /// Calls (for batches: SVIDs) per second and source; `None`: no limit.
    pub per_second: Option<NonZeroU32>,
}

impl RateRule {
    /// Whether the rule applies to a caller at `address`; `path` is that of its SPIFFE ID, if it
    /// has one.
    pub fn is_for(&self, address: IpAddr, path: Option<&str>) -> bool {
        let is_there = || self.callers.iter().any(|range| range.contains(address));
        let is_below = |above: &String| {
            let rest = path.and_then(|path| path.strip_prefix(above.as_str()));
            rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        };
        (self.callers.is_empty() || is_there())
            && (self.ids.is_empty() || self.ids.iter().any(is_below))
    }

    fn is_for_all(&self) -> bool {
        self.callers.is_empty() && self.ids.is_empty()
    }
}

/// Keys of a rule.
#[rustfmt::skip]
const RATE_RULE: &[Key] = &[
    key("methods", Kind::Texts { items_max: 16 }, Required,
        "Method names of SPIRE's API, also of methods that SPIRE does not limit, `\"attestation\"`, or `\"signing\"` for all methods that sign. They share the rate."),
    key("callers", Kind::Ranges { items_max: 100 }, Absent("all callers"),
        "IP ranges that the rule applies to. Each source address has the whole rate to itself."),
    key("ids", Kind::Texts { items_max: 100 }, Absent("all callers"),
        "SPIFFE IDs that the rule applies to, by path: `\"/spire/agent/x509pop\"` matches this path and every path below it. With `callers` as well, both must match."),
    key("per_second", Kind::Integer { min: 1, max: 1_000_000 }, Absent("this or `unlimited` is required"),
        "Calls per second; a batch counts as many calls as it has SVIDs. The burst is as large, but at least 500 for X.509-SVIDs, because agents request up to 500 in one call."),
    key("unlimited", Kind::Bool, Absent("`false`"),
        "Removes the limit for these calls."),
];

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct RawRateRule {
    methods: Vec<String>,
    #[serde(default)]
    callers: Vec<Cidr>,
    #[serde(default)]
    ids: Vec<String>,
    per_second: Option<u32>,
    #[serde(default)]
    unlimited: bool,
}

/// Reads `[ratelimit]`.
#[rustfmt::skip]
pub fn read(file: &mut ConfigFile) -> RateLimit {
    let attestation = file.or("ratelimit.attestation", boolean(), "true",
        "Limits each source IP address to one attestation per second. Further calls wait until their deadline.");
    let signing = file.or("ratelimit.signing", boolean(), "true",
        "Limits each source IP address to 500 X.509 signatures (including renewals and downstream CAs) and 500 JWT signatures per second.");
    let raw = file.or("ratelimit.rules", tables(64, RATE_RULE), "[]",
        "Other limits for some callers and methods, each in a table `[[ratelimit.rules]]`. The first rule that matches a call applies; without a match, the two keys above apply ([overload](reference/limits.md#overload)).");
    let mut rules = Vec::new();
    for (at, raw) in raw.into_iter().enumerate() {
        match rule(raw, &rules) {
            Ok(rule) => rules.push(rule),
            Err(why) => file.report("ratelimit.rules", format!("item {} {why}", at + 1)),
        }
    }
    RateLimit { attestation, signing, rules }
}

fn rule(raw: RawRateRule, before: &[RateRule]) -> Result<RateRule, String> {
    let mut methods = Vec::new();
    for name in &raw.methods {
        methods.extend(names::methods(name).ok_or_else(|| unknown(name))?);
    }
    if methods.is_empty() {
        return Err("has no `methods`; add at least one".to_owned());
    }
    methods.sort_unstable();
    methods.dedup();
    let is_taken = |method| {
        let mut for_all = before.iter().filter(|rule| rule.is_for_all());
        for_all.any(|rule| rule.methods.contains(method))
    };
    if methods.iter().all(is_taken) {
        return Err("has no effect, because earlier rules match all callers of its methods; move it before them".to_owned());
    }
    for path in &raw.ids {
        if !path.starts_with('/') {
            return Err(format!(
                "has \"{path}\" in `ids`; write only the path of the SPIFFE ID, beginning with /"
            ));
        }
    }
    if !raw.ids.is_empty()
        && methods
            .iter()
            .any(|method| method.ends_with("/AttestAgent"))
    {
        return Err(
            "has `ids` for AttestAgent, whose callers have no SPIFFE ID yet; use `callers`"
                .to_owned(),
        );
    }
    let ids = raw
        .ids
        .iter()
        .map(|path| path.trim_end_matches('/').to_owned());
    let per_second = match (raw.per_second.and_then(NonZeroU32::new), raw.unlimited) {
        (Some(_), true) => {
            return Err("has both `per_second` and `unlimited`; remove one".to_owned());
        }
        (None, false) => return Err("needs `per_second`, or `unlimited = true`".to_owned()),
        (per_second, _) => per_second,
    };
    Ok(RateRule {
        methods,
        ids: ids.collect(),
        callers: raw.callers,
        per_second,
    })
}

fn unknown(name: &str) -> String {
    let hint = match closest(name, names::all()) {
        Some(near) => format!("did you mean \"{near}\"?"),
        None => "use attestation, signing, or a method of SPIRE's API, like AttestAgent".to_owned(),
    };
    format!("has the unknown method \"{name}\"; {hint}")
}
