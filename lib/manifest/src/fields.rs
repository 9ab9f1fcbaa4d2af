//! The fields of each kind of object.

use chancery_api::chancery::set::v1::Kind;
use chancery_identity::entry::{EntryId, validate_hint};
use chancery_identity::id::{SpiffeId, TrustDomain};
use chancery_identity::selector::Selector;
use chancery_identity::{dns, id::IdError};

/// Every kind, in the order in which objects are created.
pub const KINDS: [Kind; 5] = [
    Kind::Department,
    Kind::Federation,
    Kind::Swarm,
    Kind::RoleBinding,
    Kind::Entry,
];

pub(crate) const CREDENTIALS: [&str; 5] = ["x509", "jwt", "wit", "wag", "access"];
const ROLES: [&str; 5] = ["viewer", "auditor", "editor", "responder", "administrator"];

/// A field of an object.
pub(crate) struct Field {
    pub(crate) name: &'static str,
    pub(crate) shape: Shape,
    pub(crate) is_required: bool,
    /// For the schema.
    pub(crate) doc: &'static str,
}

/// What the value of a field is.
#[derive(Clone, Copy)]
pub(crate) enum Shape {
    Text(Rule),
    List(Rule),
    /// A mapping of claims. Its value is the list of their canonical forms.
    Claims,
    Flag,
    /// Seconds, or a duration like `1h`.
    Duration,
    Count,
    /// Unix seconds, or a time as in RFC 3339.
    Time,
}

/// Which texts are valid. The server checks the rest.
#[derive(Clone, Copy)]
pub(crate) enum Rule {
    Any,
    /// In any letter case.
    OneOf(&'static [&'static str]),
    Check(fn(&str) -> Result<(), String>),
}

use Rule::{Any, Check, OneOf};
use Shape::{Claims, Count, Duration, Flag, List, Text, Time};

const fn required(name: &'static str, shape: Shape, doc: &'static str) -> Field {
    Field {
        is_required: true,
        ..optional(name, shape, doc)
    }
}

const fn optional(name: &'static str, shape: Shape, doc: &'static str) -> Field {
    Field {
        name,
        shape,
        is_required: false,
        doc,
    }
}

#[rustfmt::skip]
const DEPARTMENT: &[Field] = &[
    required("name", Text(Any), "1 to 63 lower-case letters, digits and hyphens."),
    optional("prefix", Text(Check(id_or_path)), "Path that its SPIFFE IDs begin with. It never changes. Default: /NAME."),
    optional("trust_domain", Text(Check(trust_domain)), "Makes it an isolated department with this trust domain. It never changes."),
    optional("dns_suffixes", List(Any), "DNS names of its entries must end with one of these."),
    optional("allowed_parents", List(Check(id_or_path)), "Parents that its entries may have outside its prefix, with everything below them."),
    optional("federates_with", List(Check(trust_domain)), "Trust domains that its entries may federate with."),
    optional("max_ttl", Duration, "Longest lifetime of an SVID. Default: 24h."),
    optional("max_entries", Count, "Most entries. Default: 10,000."),
    optional("max_agents", Count, "Most agents and unused join tokens together. Default: 1,000."),
    optional("max_signatures_per_second", Count, "Most signatures per second per server. Default: 1,000."),
    optional("required_selectors", List(Any), "Entries below an allowed parent need one of these. Each is type:value, or PATH=type:value for one parent."),
    optional("agents", List(Any), "Agents that it owns: paths with everything below them, or node selectors."),
    optional("max_token_ttl", Duration, "Longest lifetime of a join token. Default: no limit."),
    optional("max_changes_per_hour", Count, "Most changes per hour per server. Default: twice max_entries, and at least 20,000."),
    optional("allows_downstream", Flag, "Its own cluster may add downstream servers."),
    optional("any_process", Flag, "Its entries may match any process below allowed parents that have no required selector, also those of other teams."),
    optional("allowed_namespaces", List(Any), "Kubernetes namespaces that its IDs may name as /ns/NAME/, besides those of its required selectors; * for all."),
    optional("allowed_claims", List(Any), "Claims that its entries may have, each as NAME=VALUE. A value may end with *."),
    optional("allowed_subject_fields", List(Any), "Subject fields that its entries may have, each as TYPE=VALUE. A value may end with *."),
    optional("allowed_ip_ranges", List(Any), "IP addresses that its entries may have, each as a range like 10.1.0.0/16."),
];

#[rustfmt::skip]
const FEDERATION: &[Field] = &[
    required("trust_domain", Text(Check(trust_domain)), "The other trust domain. It is also the name of the relationship."),
    required("bundle_endpoint_url", Text(Any), "Where its bundle is fetched."),
    required("bundle_endpoint_profile", Text(OneOf(&["https_web", "https_spiffe"])), "How the endpoint authenticates."),
    optional("endpoint_spiffe_id", Text(Check(id)), "SPIFFE ID of the endpoint; required with https_spiffe."),
    optional("bundle", Text(Any), "Its first bundle, as PEM or in SPIFFE's JSON. It is used only while the cluster has none."),
];

#[rustfmt::skip]
const SWARM: &[Field] = &[
    required("name", Text(Any), "1 to 63 lower-case letters, digits and hyphens. In a department, its name and a dot come first."),
    optional("prefix", Text(Any), "Path that its identities begin with. It never changes. Default: /swarm/NAME, in a department below its prefix."),
    optional("minters", List(Check(id)), "SPIFFE IDs that may mint."),
    optional("kinds", List(OneOf(&CREDENTIALS)), "Kinds of credentials. Default: all that the server issues."),
    optional("ttl", Duration, "Longest lifetime of a credential. Default: 5m."),
    optional("lifetime", Duration, "Longest lifetime of an identity, with all renewals. Default: ttl."),
    optional("max_live", Count, "Most identities whose lifetime has not ended. Default: 10,000."),
    optional("rate", Count, "Most identities that are minted or renewed per second. Default: 1,000."),
    optional("depth", Count, "Most generations; 1 means that agents have no children. Default: 1."),
    optional("audiences", List(Any), "Allowed aud claims."),
    optional("resources", List(Any), "Allowed resources."),
    optional("scopes", List(Any), "Allowed scopes."),
    optional("require_bound_proofs", Flag, "Agents must bind their proof tokens to the request. Default: true for a new swarm; an existing one keeps its value."),
    optional("user_issuer", Text(Any), "URL of the identity provider whose users its AI agents can act for."),
    optional("user_audience", Text(Any), "The aud claim that the tokens of users must have."),
    optional("user_claim", Text(Any), "The claim that names a user. Default: sub."),
    optional("user_scopes", List(Any), "Scopes that only identities with a user's token get."),
];

#[rustfmt::skip]
const ROLE_BINDING: &[Field] = &[
    required("role", Text(OneOf(&ROLES)), "The role."),
    required("subject", Text(Any), "user:NAME, group:NAME, job:NAME or a SPIFFE ID. With several providers for people, user:PROVIDER:NAME or group:PROVIDER:NAME."),
    required("department", Text(Any), "The department in which the role applies, or \"*\" for all departments and outside them."),
];

#[rustfmt::skip]
const ENTRY: &[Field] = &[
    required("name", Text(Check(entry_id)), "Its entry ID: letters, digits, dots, hyphens and underscores. A department's members begin it with the department's name and a dot."),
    required("spiffe_id", Text(Check(id_or_path)), "The SPIFFE ID that it gives, or its path in the cluster's trust domain."),
    optional("parent_id", Text(Check(id_or_path)), "SPIFFE ID or path of its parent; required without node."),
    optional("node", Flag, "It is a node entry: its selectors match agents instead of workloads."),
    required("selectors", List(Check(selector)), "Each as type:value. A workload must have all of them."),
    optional("dns_names", List(Check(dns_name)), "DNS names of its X.509-SVIDs."),
    optional("ip_addresses", List(Any), "IP addresses of its X.509-SVIDs."),
    optional("subject", List(Any), "Subject fields of its X.509-SVIDs, each as TYPE=VALUE, like OU=payments."),
    optional("claims", Claims, "Claims of its JWT-SVIDs, by name. A value is text, a list or a mapping."),
    optional("federates_with", List(Check(trust_domain)), "Trust domains whose bundles its workloads receive; estate.invalid stands for the estate."),
    optional("x509_svid_ttl", Duration, "Lifetime of X.509-SVIDs. Default: the server's."),
    optional("jwt_svid_ttl", Duration, "Lifetime of JWT-SVIDs. Default: the server's."),
    optional("wit_svid_ttl", Duration, "Lifetime of WIT-SVIDs. Default: the server's."),
    optional("expires_at", Time, "When the server deletes it."),
    optional("hint", Text(Check(hint)), "What the SVID is for, so that a workload with several can choose one."),
    optional("admin", Flag, "Its workloads may administer the cluster."),
    optional("downstream", Flag, "Its workloads are downstream servers, and may request CA certificates."),
    optional("store_svid", Flag, "Agents write its SVID to an SVID store instead of serving it."),
    optional("disable_x509_svid_prefetch", Flag, "Agents fetch its X.509-SVID only on demand."),
    optional("jwt_svid_include_jti", Flag, "Its JWT-SVIDs have a jti claim, and are not cached."),
];

pub(crate) fn fields_of(kind: Kind) -> &'static [Field] {
    match kind {
        Kind::Unspecified => &[],
        Kind::Department => DEPARTMENT,
        Kind::Federation => FEDERATION,
        Kind::Swarm => SWARM,
        Kind::RoleBinding => ROLE_BINDING,
        Kind::Entry => ENTRY,
    }
}

/// The word for one object of a kind, as audit events have it.
#[must_use]
pub fn kind_name(kind: Kind) -> &'static str {
    match kind {
        Kind::Unspecified => "object",
        Kind::Department => "department",
        Kind::Federation => "federation",
        Kind::Swarm => "swarm",
        Kind::RoleBinding => "role_binding",
        Kind::Entry => "entry",
    }
}

/// The field of a file that lists the objects of a kind.
pub(crate) fn section(kind: Kind) -> &'static str {
    match kind {
        Kind::Unspecified => "objects",
        Kind::Department => "departments",
        Kind::Federation => "federations",
        Kind::Swarm => "swarms",
        Kind::RoleBinding => "role_bindings",
        Kind::Entry => "entries",
    }
}

/// Whether a key in a file names a field. `spiffeID`, `SPIFFE-ID` and `spiffe_id` are the same.
pub(crate) fn is_named(key: &str, name: &str) -> bool {
    let letters = |byte: &u8| !b"_- ".contains(byte);
    let of_key = key
        .bytes()
        .filter(letters)
        .map(|byte| byte.to_ascii_lowercase());
    key == name || of_key.eq(name.bytes().filter(letters))
}

/// The error for a key that is none of `known`.
pub(crate) fn unknown<'a>(key: &str, known: impl Iterator<Item = &'a str> + Clone) -> String {
    let key: String = key.chars().take(64).collect::<String>().to_lowercase();
    let likeness = |name: &str| strsim::jaro_winkler(name, &key);
    match known
        .clone()
        .max_by(|a, b| likeness(a).total_cmp(&likeness(b)))
    {
        Some(similar) if likeness(similar) > 0.8 => {
            format!("unknown field; did you mean {similar}?")
        }
        _ => format!(
            "unknown field; the fields are {}",
            known.collect::<Vec<_>>().join(", ")
        ),
    }
}

fn valid<T>(
    what: &str,
    text: &str,
    result: Result<T, impl std::fmt::Display>,
) -> Result<(), String> {
    let shown = || text.chars().take(200).collect::<String>();
    result
        .map(drop)
        .map_err(|error| format!("{:?} is not {what}: {error}", shown()))
}

fn id(text: &str) -> Result<(), String> {
    valid("a SPIFFE ID", text, SpiffeId::parse(text))
}

fn id_or_path(text: &str) -> Result<(), String> {
    valid("a SPIFFE ID or a path", text, parse_id_or_path(text))
}

/// A path is parsed in a trust domain that stands for any.
fn parse_id_or_path(text: &str) -> Result<SpiffeId, IdError> {
    match text.starts_with('/') {
        true => SpiffeId::parse(&format!("spiffe://any{text}")),
        false => SpiffeId::parse(text),
    }
}

fn trust_domain(text: &str) -> Result<(), String> {
    valid("a trust domain", text, TrustDomain::parse_name_or_id(text))
}

fn entry_id(text: &str) -> Result<(), String> {
    valid("an entry ID", text, EntryId::parse(text))
}

fn selector(text: &str) -> Result<(), String> {
    valid("a selector like unix:uid:1000", text, Selector::parse(text))
}

fn dns_name(text: &str) -> Result<(), String> {
    valid("a DNS name", text, dns::validate(text))
}

fn hint(text: &str) -> Result<(), String> {
    validate_hint(text).map_err(|error| error.to_string())
}
