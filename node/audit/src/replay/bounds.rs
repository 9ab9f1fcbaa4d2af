//! The objects that give access, and how much each gives after a change.

use chancery_audit_log::redact;
use chancery_raft_store::Actor;
use chancery_raft_store::apply::{Bound, Object};
use chancery_raft_store::model::{
    Allowance, AuthorityKind, Binding, Department, EndpointProfile, Entry, FederationRelationship,
    Limits, Policy, Role, SvidValues, Swarm, SwarmUsers,
};

use super::ChangeEvent;
use super::event::path_in;

/// Their changes of entries and bundles are no decision of anybody, or follow from another event.
const SIDE_EFFECTS: [&str; 8] = [
    "attest_agent",
    "attest_new_agent",
    "delete_agent",
    "prune_agents",
    "prune_entries",
    "set_department_bundle",
    "suspend_department",
    "sync_estate",
];

impl ChangeEvent {
    /// `None` for other kinds of objects, and for changes that the cluster makes by itself.
    pub(super) fn granting_object(&self) -> Option<Object> {
        if self.is_side_effect() {
            return None;
        }
        let name = self.name.clone();
        Some(match self.object.as_str() {
            "entry" => Object::Entry(name),
            "role_binding" => Object::Binding(Binding {
                subject: name,
                role: Role::ALL
                    .into_iter()
                    .find(|role| role.as_str() == self.text("role"))?
                    .into(),
                department: self.text("department").to_owned(),
            }),
            "department" => Object::Department(name),
            "swarm" => Object::Swarm(name),
            // The next refresh fetches the keys again.
            "federated_bundle" if self.actor != Actor::AUTOMATIC => Object::FederatedBundle(name),
            "federation" => Object::Relationship(name),
            "host_group" => Object::HostGroup(name),
            _ => return None,
        })
    }

    /// Whether another event, or the passing of time, explains this one.
    pub fn is_side_effect(&self) -> bool {
        SIDE_EFFECTS.contains(&self.command.as_str())
    }

    /// The most that the object allows after this event.
    pub(super) fn bound(&self, trust_domain: &str) -> Option<Bound> {
        Some(match self.granting_object()? {
            Object::Entry(id) => {
                Bound::Entry(Box::new(self.entry(id, trust_domain)?), redact::text)
            }
            Object::Department(name) => Bound::Department(Box::new(self.department(name))),
            Object::Swarm(name) => Bound::Swarm(Box::new(self.swarm(name, trust_domain)?)),
            Object::FederatedBundle(trust_domain) => {
                let keys = ["jwt_authorities", "wit_authorities"]
                    .into_iter()
                    .filter_map(|kind| self.after[kind].as_array());
                let keys = keys.flatten().filter_map(|key| key["fingerprint"].as_str());
                let fingerprints = self
                    .texts("x509_authorities")
                    .chain(keys)
                    .map(str::to_owned)
                    .collect();
                Bound::Keys {
                    trust_domain,
                    fingerprints,
                }
            }
            Object::Relationship(trust_domain) => {
                let profile = match self.text("profile") {
                    "https_web" => EndpointProfile::HttpsWeb,
                    _ => EndpointProfile::HttpsSpiffe,
                };
                let relationship = FederationRelationship {
                    trust_domain,
                    endpoint_url: self.text("endpoint_url").to_owned(),
                    profile: profile.into(),
                    endpoint_spiffe_id: self.text("endpoint_spiffe_id").to_owned(),
                    sequence: 0,
                };
                Bound::Relationship(relationship, redact::text)
            }
            Object::Binding(_) | Object::HostGroup(_) => return None,
        })
    }

    /// Equal for entries that give the same ID to the same processes.
    pub(super) fn entry_identity(&self) -> String {
        let mut selectors = Vec::from_iter(self.texts("selectors"));
        selectors.sort_unstable();
        format!(
            "{:?}",
            (self.text("spiffe_id"), self.text("parent_id"), selectors)
        )
    }

    fn entry(&self, id: String, trust_domain: &str) -> Option<Entry> {
        Some(Entry {
            id: id.into(),
            spiffe_path: path_in(trust_domain, self.text("spiffe_id"))?.into(),
            parent_path: path_in(trust_domain, self.text("parent_id"))?.into(),
            selectors: self.selectors().into(),
            admin: self.after["admin"] == true,
            downstream: self.after["downstream"] == true,
            dns_names: self.list("dns_names").into(),
            svid_values: SvidValues {
                claims: self.list("claims"),
                subject: self.list("subject_fields"),
                ip_addresses: self.list("ip_addresses"),
            }
            .into(),
            federates_with: self.list("federates_with").into(),
            expires_at: self.number("expires_at"),
            x509_svid_ttl: self.small("x509_svid_ttl"),
            jwt_svid_ttl: self.small("jwt_svid_ttl"),
            wit_svid_ttl: self.small("wit_svid_ttl"),
            ..Entry::default()
        })
    }

    /// Only its limits.
    pub(super) fn department(&self, name: String) -> Department {
        let policy = Policy {
            required_selectors: self.list("required_selectors"),
            agents: self.list("agents"),
            max_token_ttl: self.small("max_token_ttl"),
            max_changes_per_hour: self.small("max_changes_per_hour"),
            allows_downstream: self.after["allows_downstream"] == true,
            any_process: self.after["any_process"] == true,
            allowed_namespaces: self.list("allowed_namespaces"),
            allowance: Some(Allowance {
                claims: self.list("allowed_claims"),
                subject_fields: self.list("allowed_subject_fields"),
                ip_ranges: self.list("allowed_ip_ranges"),
            }),
        };
        let limits = Limits {
            dns_suffixes: self.list("dns_suffixes"),
            allowed_parents: self.list("allowed_parents"),
            federates_with: self.list("federates_with"),
            max_ttl: self.small("max_ttl"),
            max_entries: self.small("max_entries"),
            max_agents: self.small("max_agents"),
            max_signatures_per_second: self.small("max_signatures_per_second"),
            policy: Some(Box::new(policy)),
        };
        Department {
            name,
            limits,
            ..Department::default()
        }
    }

    fn swarm(&self, name: String, trust_domain: &str) -> Option<Swarm> {
        Some(Swarm {
            name,
            prefix: path_in(trust_domain, self.text("prefix"))?,
            revoked: self.after["revoked"] == true,
            minters: self.list("minters"),
            kinds: self
                .texts("kinds")
                .filter_map(AuthorityKind::from_name)
                .map(i32::from)
                .collect(),
            ttl: self.small("ttl"),
            lifetime: self.small("lifetime"),
            depth: self.small("depth"),
            audiences: self.list("audiences"),
            resources: self.list("resources"),
            scopes: self.list("scopes"),
            require_bound_proofs: self.after["require_bound_proofs"] == true,
            users: self.after["user_issuer"].as_str().map(|issuer| SwarmUsers {
                issuer: issuer.to_owned(),
                audience: self.text("user_audience").to_owned(),
                scopes: self.list("user_scopes"),
                claim: self.text("user_claim").to_owned(),
            }),
            ..Swarm::default()
        })
    }

    fn list(&self, field: &str) -> Vec<String> {
        self.texts(field).map(str::to_owned).collect()
    }

    fn small<T: TryFrom<i64> + Default>(&self, field: &str) -> T {
        self.number(field).try_into().unwrap_or_default()
    }
}
