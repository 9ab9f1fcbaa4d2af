//! Converts between the values of fields and the messages of the API.

use chancery_api::chancery::access::v1::Binding;
use chancery_api::chancery::department::v1::{Department, Limits, Policy};
use chancery_api::chancery::set::v1::object::Object as Message;
use chancery_api::chancery::set::v1::{Kind, Object};
use chancery_api::chancery::swarm::v1::{Template, Users};
use chancery_api::spire::api::types::entry::{AdditionalAttributes, SvidValues};
use chancery_api::spire::api::types::federation_relationship::BundleEndpointProfile;
use chancery_api::spire::api::types::{
    Entry, FederationRelationship, HttpsWebProfile, HttpsspiffeProfile, Selector, Spiffeid,
};
use chancery_identity::svid_values::{parse_addresses, parse_claims, parse_subject};

use crate::fields::CREDENTIALS;
use crate::read::ReadBundle;

/// The parent of node entries.
const SERVER_PATH: &str = "/spire/server";
/// The department of a binding in all departments. It is not left empty, so that a forgotten line gives
/// nobody more rights.
const ALL_DEPARTMENTS: &str = "*";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Value {
    Text(String),
    List(Vec<String>),
    Flag(bool),
    Number(i64),
}

/// The one flag whose default is not false. A new swarm has true, and an existing one keeps its value.
const BOUND_PROOFS: &str = "require_bound_proofs";

/// The fields of an object that are not empty, 0 or false; and [`BOUND_PROOFS`] also if it is false.
#[derive(Debug, Default)]
pub(crate) struct Values(Vec<(&'static str, Value)>);

/// A field, and what is wrong with it.
pub(crate) type Invalid = (&'static str, String);

impl Values {
    pub(crate) fn set(&mut self, name: &'static str, value: Value) {
        let is_set = match &value {
            Value::Text(text) => !text.is_empty(),
            Value::List(items) => !items.is_empty(),
            Value::Flag(flag) => *flag || name == BOUND_PROOFS,
            Value::Number(number) => *number != 0,
        };
        if is_set {
            self.0.push((name, value));
        }
    }

    pub(crate) fn get(&self, name: &str) -> Option<&Value> {
        self.0
            .iter()
            .find(|(known, _)| *known == name)
            .map(|(_, value)| value)
    }

    /// The name of the object for people, and to find duplicates.
    pub(crate) fn name(&self, kind: Kind) -> String {
        let text = |name| match self.get(name) {
            Some(Value::Text(text)) => text.as_str(),
            _ => "",
        };
        match kind {
            Kind::Federation => text("trust_domain")
                .trim_start_matches("spiffe://")
                .to_owned(),
            Kind::RoleBinding => ["role", "department", "subject"]
                .map(text)
                .join(" ")
                .trim()
                .to_owned(),
            _ => text("name").to_owned(),
        }
    }

    fn take(&mut self, name: &str) -> Option<Value> {
        let at = self.0.iter().position(|(known, _)| *known == name)?;
        Some(self.0.swap_remove(at).1)
    }

    fn text(&mut self, name: &str) -> String {
        match self.take(name) {
            Some(Value::Text(text)) => text,
            _ => String::new(),
        }
    }

    fn list(&mut self, name: &str) -> Vec<String> {
        match self.take(name) {
            Some(Value::List(items)) => items,
            _ => Vec::new(),
        }
    }

    fn flag(&mut self, name: &str) -> bool {
        self.take(name).is_some()
    }

    /// Its range was checked when it was read.
    fn number<N: TryFrom<i64> + Default>(&mut self, name: &str) -> N {
        match self.take(name) {
            Some(Value::Number(number)) => N::try_from(number).unwrap_or_default(),
            _ => N::default(),
        }
    }
}

/// The message of an object whose fields are each valid.
pub(crate) fn message(
    kind: Kind,
    mut values: Values,
    read_bundle: ReadBundle<'_>,
) -> Result<Object, Invalid> {
    let v = &mut values;
    let object = match kind {
        Kind::Unspecified => None,
        Kind::Department => Some(Message::Department(Department {
            name: v.text("name"),
            prefix: v.text("prefix"),
            trust_domain: v.text("trust_domain"),
            limits: Some(Limits {
                dns_suffixes: v.list("dns_suffixes"),
                allowed_parents: v.list("allowed_parents"),
                federates_with: v.list("federates_with"),
                max_ttl: v.number("max_ttl"),
                max_entries: v.number("max_entries"),
                max_agents: v.number("max_agents"),
                max_signatures_per_second: v.number("max_signatures_per_second"),
                policy: Some(Policy {
                    required_selectors: v.list("required_selectors"),
                    agents: v.list("agents"),
                    max_token_ttl: v.number("max_token_ttl"),
                    max_changes_per_hour: v.number("max_changes_per_hour"),
                    allows_downstream: v.flag("allows_downstream"),
                    any_process: v.flag("any_process"),
                    allowed_namespaces: v.list("allowed_namespaces"),
                    allowed_claims: v.list("allowed_claims"),
                    allowed_subject_fields: v.list("allowed_subject_fields"),
                    allowed_ip_ranges: v.list("allowed_ip_ranges"),
                }),
            }),
            ..Department::default()
        })),
        Kind::Federation => Some(Message::Federation(relationship(v, read_bundle)?)),
        Kind::Swarm => Some(Message::Swarm(Template {
            name: v.text("name"),
            prefix: v.text("prefix"),
            minters: v.list("minters"),
            kinds: v
                .list("kinds")
                .iter()
                .filter_map(|kind| credential_number(kind))
                .collect(),
            ttl: v.number("ttl"),
            lifetime: v.number("lifetime"),
            max_live: v.number("max_live"),
            rate: v.number("rate"),
            depth: v.number("depth"),
            audiences: v.list("audiences"),
            resources: v.list("resources"),
            scopes: v.list("scopes"),
            require_bound_proofs: v
                .take(BOUND_PROOFS)
                .map(|value| matches!(value, Value::Flag(true))),
            users: Some(Users {
                issuer: v.text("user_issuer"),
                audience: v.text("user_audience"),
                claim: Some(v.text("user_claim")),
                scopes: v.list("user_scopes"),
            }),
        })),
        Kind::RoleBinding => Some(Message::RoleBinding(Binding {
            subject: v.text("subject"),
            role: v.text("role"),
            department: Some(v.text("department"))
                .filter(|name| name != ALL_DEPARTMENTS)
                .unwrap_or_default(),
        })),
        Kind::Entry => Some(Message::Entry(entry(v)?)),
    };
    Ok(Object { object })
}

fn credential_number(name: &str) -> Option<i32> {
    (1..)
        .zip(CREDENTIALS)
        .find(|(_, known)| *known == name)
        .map(|(number, _)| number)
}

fn relationship(
    v: &mut Values,
    read_bundle: ReadBundle<'_>,
) -> Result<FederationRelationship, Invalid> {
    let (trust_domain, endpoint_spiffe_id) = (v.text("trust_domain"), v.text("endpoint_spiffe_id"));
    let profile = match (
        v.text("bundle_endpoint_profile") == "https_web",
        endpoint_spiffe_id.is_empty(),
    ) {
        (true, true) => BundleEndpointProfile::HttpsWeb(HttpsWebProfile {}),
        (false, false) => {
            BundleEndpointProfile::HttpsSpiffe(HttpsspiffeProfile { endpoint_spiffe_id })
        }
        (true, false) => {
            return Err((
                "endpoint_spiffe_id",
                "it is only for the profile https_spiffe".to_owned(),
            ));
        }
        (false, true) => {
            return Err((
                "endpoint_spiffe_id",
                "the profile https_spiffe requires it".to_owned(),
            ));
        }
    };
    let bundle = Some(v.text("bundle")).filter(|text| !text.is_empty());
    let bundle =
        bundle.map(|text| read_bundle(trust_domain.trim_start_matches("spiffe://"), &text));
    Ok(FederationRelationship {
        trust_domain_bundle: bundle.transpose().map_err(|why| ("bundle", why))?,
        trust_domain,
        bundle_endpoint_url: v.text("bundle_endpoint_url"),
        bundle_endpoint_profile: Some(profile),
    })
}

fn entry(v: &mut Values) -> Result<Entry, Invalid> {
    let parent = match (v.text("parent_id"), v.flag("node")) {
        (parent, true) if parent.is_empty() => SERVER_PATH.to_owned(),
        (_, true) => {
            return Err((
                "parent_id",
                "a node entry has no parent; remove it, or `node`".to_owned(),
            ));
        }
        (parent, false) if parent.is_empty() => {
            return Err((
                "parent_id",
                "it is required without `node: true`".to_owned(),
            ));
        }
        (parent, false) => parent,
    };
    let selector = |text: &String| {
        let (kind, value) = text.split_once(':').unwrap_or_default();
        Selector {
            r#type: kind.to_owned(),
            value: value.to_owned(),
        }
    };
    let attributes = AdditionalAttributes {
        disable_x509_svid_prefetch: v.flag("disable_x509_svid_prefetch"),
        jwt_svid_include_jti: v.flag("jwt_svid_include_jti"),
    };
    let svid_values = SvidValues {
        claims: canonical(v, "claims", parse_claims)?,
        subject: canonical(v, "subject", parse_subject)?,
        ip_addresses: canonical(v, "ip_addresses", parse_addresses)?,
    };
    Ok(Entry {
        id: v.text("name"),
        svid_values: (svid_values != SvidValues::default()).then_some(svid_values),
        spiffe_id: Some(id_message(&v.text("spiffe_id"))),
        parent_id: Some(id_message(&parent)),
        selectors: v.list("selectors").iter().map(selector).collect(),
        dns_names: v.list("dns_names"),
        federates_with: v.list("federates_with"),
        x509_svid_ttl: v.number("x509_svid_ttl"),
        jwt_svid_ttl: v.number("jwt_svid_ttl"),
        wit_svid_ttl: v.number("wit_svid_ttl"),
        expires_at: v.number("expires_at"),
        hint: v.text("hint"),
        admin: v.flag("admin"),
        downstream: v.flag("downstream"),
        store_svid: v.flag("store_svid"),
        additional_attributes: (attributes != AdditionalAttributes::default())
            .then_some(attributes),
        ..Entry::default()
    })
}

/// The items of a list as the server stores them.
fn canonical<T: ToString>(
    v: &mut Values,
    field: &'static str,
    parse: fn(&[String]) -> Result<Vec<T>, String>,
) -> Result<Vec<String>, Invalid> {
    let items = parse(&v.list(field)).map_err(|why| (field, why))?;
    Ok(items.iter().map(ToString::to_string).collect())
}

/// A valid SPIFFE ID, or a path.
fn id_message(text: &str) -> Spiffeid {
    let rest = text.trim_start_matches("spiffe://");
    let (trust_domain, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    Spiffeid {
        trust_domain: trust_domain.to_owned(),
        path: path.to_owned(),
    }
}

fn id_text(id: Option<&Spiffeid>) -> String {
    match id {
        Some(id) if !id.trust_domain.is_empty() => {
            format!("spiffe://{}{}", id.trust_domain, id.path)
        }
        id => id.map(|id| id.path.clone()).unwrap_or_default(),
    }
}

/// The kind and the values of an object. A relationship's bundle is left out.
pub(crate) fn values(object: &Object) -> (Kind, Values) {
    let text = |text: &str| Value::Text(text.to_owned());
    let list = |items: &[String]| Value::List(items.to_vec());
    let count = |count: u32| Value::Number(count.into());
    let (kind, all) = match &object.object {
        None => (Kind::Unspecified, Vec::new()),
        Some(Message::Department(d)) => {
            let limits = d.limits.clone().unwrap_or_default();
            let policy = limits.policy.unwrap_or_default();
            let all = vec![
                ("name", text(&d.name)),
                ("prefix", text(&d.prefix)),
                ("trust_domain", text(&d.trust_domain)),
                ("dns_suffixes", Value::List(limits.dns_suffixes)),
                ("allowed_parents", Value::List(limits.allowed_parents)),
                ("federates_with", Value::List(limits.federates_with)),
                ("max_ttl", count(limits.max_ttl)),
                ("max_entries", count(limits.max_entries)),
                ("max_agents", count(limits.max_agents)),
                (
                    "max_signatures_per_second",
                    count(limits.max_signatures_per_second),
                ),
                ("required_selectors", Value::List(policy.required_selectors)),
                ("agents", Value::List(policy.agents)),
                ("max_token_ttl", count(policy.max_token_ttl)),
                ("max_changes_per_hour", count(policy.max_changes_per_hour)),
                ("allows_downstream", Value::Flag(policy.allows_downstream)),
                ("any_process", Value::Flag(policy.any_process)),
                ("allowed_namespaces", Value::List(policy.allowed_namespaces)),
                ("allowed_claims", Value::List(policy.allowed_claims)),
                (
                    "allowed_subject_fields",
                    Value::List(policy.allowed_subject_fields),
                ),
                ("allowed_ip_ranges", Value::List(policy.allowed_ip_ranges)),
            ];
            (Kind::Department, all)
        }
        Some(Message::Federation(f)) => {
            let (profile, id) = match &f.bundle_endpoint_profile {
                Some(BundleEndpointProfile::HttpsSpiffe(profile)) => {
                    ("https_spiffe", &*profile.endpoint_spiffe_id)
                }
                _ => ("https_web", ""),
            };
            let all = vec![
                ("trust_domain", text(&f.trust_domain)),
                ("bundle_endpoint_url", text(&f.bundle_endpoint_url)),
                ("bundle_endpoint_profile", text(profile)),
                ("endpoint_spiffe_id", text(id)),
            ];
            (Kind::Federation, all)
        }
        Some(Message::Swarm(s)) => {
            let users = s.users.clone().unwrap_or_default();
            let kinds = (1..)
                .zip(CREDENTIALS)
                .filter(|(number, _)| s.kinds.contains(number));
            let all = vec![
                ("name", text(&s.name)),
                ("prefix", text(&s.prefix)),
                ("minters", list(&s.minters)),
                (
                    "kinds",
                    Value::List(kinds.map(|(_, name)| name.to_owned()).collect()),
                ),
                ("ttl", count(s.ttl)),
                ("lifetime", count(s.lifetime)),
                ("max_live", count(s.max_live)),
                ("rate", count(s.rate)),
                ("depth", count(s.depth)),
                ("audiences", list(&s.audiences)),
                ("resources", list(&s.resources)),
                ("scopes", list(&s.scopes)),
                (
                    BOUND_PROOFS,
                    Value::Flag(s.require_bound_proofs.unwrap_or(true)),
                ),
                ("user_issuer", text(&users.issuer)),
                ("user_audience", text(&users.audience)),
                ("user_claim", text(users.claim())),
                ("user_scopes", list(&users.scopes)),
            ];
            (Kind::Swarm, all)
        }
        Some(Message::RoleBinding(b)) => {
            let department = if b.department.is_empty() {
                ALL_DEPARTMENTS
            } else {
                &b.department
            };
            let all = vec![
                ("role", text(&b.role)),
                ("subject", text(&b.subject)),
                ("department", text(department)),
            ];
            (Kind::RoleBinding, all)
        }
        Some(Message::Entry(entry)) => (Kind::Entry, entry_values(entry)),
    };
    let mut values = Values::default();
    all.into_iter()
        .for_each(|(name, value)| values.set(name, value));
    (kind, values)
}

fn entry_values(e: &Entry) -> Vec<(&'static str, Value)> {
    let is_node = e
        .parent_id
        .as_ref()
        .is_some_and(|id| id.path == SERVER_PATH);
    let attributes = e.additional_attributes.unwrap_or_default();
    let svid_values = e.svid_values.clone().unwrap_or_default();
    let selectors = e
        .selectors
        .iter()
        .map(|s| format!("{}:{}", s.r#type, s.value));
    vec![
        ("name", Value::Text(e.id.clone())),
        ("spiffe_id", Value::Text(id_text(e.spiffe_id.as_ref()))),
        (
            "parent_id",
            Value::Text(id_text(e.parent_id.as_ref().filter(|_| !is_node))),
        ),
        ("node", Value::Flag(is_node)),
        ("selectors", Value::List(selectors.collect())),
        ("dns_names", Value::List(e.dns_names.clone())),
        ("ip_addresses", Value::List(svid_values.ip_addresses)),
        ("subject", Value::List(svid_values.subject)),
        ("claims", Value::List(svid_values.claims)),
        ("federates_with", Value::List(e.federates_with.clone())),
        ("x509_svid_ttl", Value::Number(e.x509_svid_ttl.into())),
        ("jwt_svid_ttl", Value::Number(e.jwt_svid_ttl.into())),
        ("wit_svid_ttl", Value::Number(e.wit_svid_ttl.into())),
        ("expires_at", Value::Number(e.expires_at)),
        ("hint", Value::Text(e.hint.clone())),
        ("admin", Value::Flag(e.admin)),
        ("downstream", Value::Flag(e.downstream)),
        ("store_svid", Value::Flag(e.store_svid)),
        (
            "disable_x509_svid_prefetch",
            Value::Flag(attributes.disable_x509_svid_prefetch),
        ),
        (
            "jwt_svid_include_jti",
            Value::Flag(attributes.jwt_svid_include_jti),
        ),
    ]
}
