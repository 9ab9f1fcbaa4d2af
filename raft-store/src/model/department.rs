//! Departments, and what a cluster knows about the estate around it.

use chancery_identity::swarm::is_within;
use prost::Message;

use super::{Agent, Child, Entry, FederatedBundle, Policy, SvidValues};
use crate::command::{Breach, Rule};
use crate::view::Guard;

/// A part of the estate that a team manages itself.
#[derive(Clone, PartialEq, Message)]
pub struct Department {
    /// Unique.
    #[prost(string, tag = "1")]
    pub name: String,
    /// Path that its SPIFFE IDs begin with. It never changes, and overlaps no other department's.
    /// Empty if the department is isolated.
    #[prost(string, tag = "2")]
    pub prefix: String,
    /// Trust domain of an isolated department; empty for the others.
    #[prost(string, tag = "3")]
    pub trust_domain: String,
    /// What it may do.
    #[prost(message, required, tag = "4")]
    pub limits: Limits,
    /// It issues nothing.
    #[prost(bool, tag = "5")]
    pub suspended: bool,
    /// Starts at 1 and grows by one with each change of its limits or its suspension.
    #[prost(uint64, tag = "6")]
    pub revision: u64,
    /// Unix seconds by the cluster clock.
    #[prost(int64, tag = "7")]
    pub created_at: i64,
    /// Random. It encrypts the page tokens of its members, which would otherwise show how many objects
    /// others have created.
    #[prost(bytes = "vec", tag = "8")]
    pub page_key: Vec<u8>,
    /// Ids of the downstream entries that enrolments have created.
    #[prost(string, repeated, tag = "9")]
    pub enrolled: Vec<String>,
    /// The bundle of an isolated department while it is suspended.
    #[prost(message, optional, tag = "10")]
    pub withdrawn_bundle: Option<FederatedBundle>,
    /// The milliseconds within the second `created_at`; 0 in the records of older releases.
    #[prost(uint32, tag = "11")]
    pub created_at_millis: u32,
    /// The IDs, also earlier ones, of the clusters that have reported as this department; the last
    /// [`Self::CLUSTER_IDS_MAX`]. The record of a silent cluster is pruned, but it must be retired with the department.
    #[prost(string, repeated, tag = "12")]
    pub cluster_ids: Vec<String>,
}

/// Limits of a department.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Limits {
    /// In lower case, without a leading dot.
    #[prost(string, repeated, tag = "1")]
    pub dns_suffixes: Vec<String>,
    /// Paths that its entries may have as parent, with everything below them.
    #[prost(string, repeated, tag = "2")]
    pub allowed_parents: Vec<String>,
    /// Trust domains that its entries may federate with.
    #[prost(string, repeated, tag = "3")]
    pub federates_with: Vec<String>,
    /// Longest lifetime of an SVID, in seconds.
    #[prost(uint32, tag = "4")]
    pub max_ttl: u32,
    /// Most entries.
    #[prost(uint32, tag = "5")]
    pub max_entries: u32,
    /// Most agents and unused join tokens together.
    #[prost(uint32, tag = "6")]
    pub max_agents: u32,
    /// Most signatures per second per server.
    #[prost(uint32, tag = "7")]
    pub max_signatures_per_second: u32,
    /// `None` for the defaults. In the record from a parent, `None` if that parent has no policies.
    #[prost(message, optional, boxed, tag = "8")]
    pub policy: Option<Box<Policy>>,
}

impl Department {
    /// Most `cluster_ids`.
    pub const CLUSTER_IDS_MAX: usize = 64;
    /// Most departments of a cluster.
    pub const COUNT_MAX: usize = 1_000;
    /// Most swarms that its members may create.
    pub const SWARMS_MAX: usize = 100;
    /// Most nodes that are enrolled at a time.
    pub const ENROLLED_MAX: usize = 64;
    /// The enrolled nodes of a department call with this path and the department's name.
    pub const SERVERS: &str = "/chancery/departments/";

    /// Whether it has a trust domain of its own.
    pub fn is_isolated(&self) -> bool {
        !self.trust_domain.is_empty()
    }

    /// When it was created, in Unix microseconds.
    pub fn created_unix_us(&self) -> i64 {
        let seconds = self.created_at.saturating_mul(1_000_000);
        seconds.saturating_add(i64::from(self.created_at_millis) * 1_000)
    }

    /// Whether a path of the parent's trust domain belongs to it.
    pub fn contains(&self, path: &str) -> bool {
        !self.is_isolated() && is_within(path, &self.prefix)
    }

    /// Whether its own cluster may issue this path.
    pub fn may_issue(&self, path: &str) -> bool {
        is_within(path, &self.prefix)
    }

    /// Whether its own cluster may issue this entry. The servers of the departments below it have paths
    /// outside its prefix.
    pub fn may_issue_entry(&self, entry: &Entry) -> bool {
        self.may_issue(&entry.spiffe_path)
            || entry.downstream && entry.spiffe_path.starts_with(Self::SERVERS)
    }

    /// Path that its enrolled nodes call with.
    pub fn server_path(&self) -> String {
        format!("{}{}", Self::SERVERS, self.name)
    }

    /// Whether the downstream server with this path is its own cluster.
    pub fn has_server(&self, path: &str) -> bool {
        path.strip_prefix(Self::SERVERS) == Some(&self.name) || self.contains(path)
    }

    /// Whether it has a cluster, although none of its enrolled `servers` is left. `is_last_retired` is about the last
    /// of its `cluster_ids`.
    pub(crate) fn lacks_servers<'a>(
        &self,
        mut servers: impl Iterator<Item = &'a Agent>,
        mut clusters: impl Iterator<Item = &'a Child>,
        is_last_retired: bool,
    ) -> bool {
        let has_cluster =
            !self.cluster_ids.is_empty() && !is_last_retired || clusters.any(Child::is_current);
        has_cluster && servers.all(Agent::has_left_its_cluster)
    }

    /// Whether the name of an entry, a swarm or a set is reserved for it.
    pub fn has_name(&self, name: &str) -> bool {
        let rest = name.strip_prefix(&self.name);
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
    }

    /// Checks that an SVID may have these DNS names.
    ///
    /// # Errors
    /// The first name that it may not have.
    pub fn check_dns_names(&self, names: &[String]) -> Result<(), Breach> {
        let Some(name) = names.iter().find(|n| !self.limits.allow_dns_name(n)) else {
            return Ok(());
        };
        let suffixes = match self.limits.dns_suffixes.join(", ") {
            none if none.is_empty() => "it has none".to_owned(),
            suffixes => suffixes,
        };
        Err(Breach::new(Rule::DnsName, &self.name, name, suffixes))
    }

    /// Checks that an SVID may have these claims, subject fields and IP addresses.
    ///
    /// # Errors
    /// The first that it may not have.
    pub fn check_svid_values(&self, values: &SvidValues) -> Result<(), Breach> {
        self.policy().allowance().check(&self.name, values)
    }

    /// Checks the DNS names, the other values of SVIDs, the federation and the TTLs of an entry.
    ///
    /// # Errors
    /// The first value that it may not have.
    pub fn check_values(&self, entry: &Entry) -> Result<(), Breach> {
        self.check_dns_names(&entry.dns_names)?;
        self.check_svid_values(&entry.svid_values)?;
        let mut federated = entry.federates_with.iter();
        if let Some(other) = federated.find(|other| !self.limits.federates_with.contains(other)) {
            return Err(Breach::new(Rule::Federation, &self.name, other, ""));
        }
        self.check_ttl(
            entry
                .x509_svid_ttl
                .max(entry.jwt_svid_ttl)
                .max(entry.wit_svid_ttl)
                .into(),
        )
    }

    /// Checks the lifetime of a credential, in seconds.
    ///
    /// # Errors
    /// It is too long.
    pub fn check_ttl(&self, ttl: i64) -> Result<(), Breach> {
        let limit = self.limits.max_ttl;
        match ttl <= limit.into() {
            true => Ok(()),
            false => Err(Breach::new(Rule::Ttl, &self.name, &ttl.to_string(), limit)),
        }
    }

    /// Whether a path is one of its allowed parents, or below one.
    pub fn shares(&self, path: &str) -> bool {
        self.limits
            .allowed_parents
            .iter()
            .any(|parent| is_within(path, parent))
    }

    /// How the entry may give rights beyond this department to one of its paths.
    pub fn guard(&self, entry: &Entry) -> Option<Guard> {
        let has_parent = || self.contains(&entry.parent_path);
        if !self.contains(&entry.spiffe_path) {
            has_parent().then(|| Guard::Path(entry.parent_path.to_string()))
        } else if entry.admin || entry.downstream {
            Some(Guard::Path(entry.spiffe_path.to_string()))
        } else {
            (!entry.svid_values.is_empty() && has_parent()).then_some(Guard::SvidValues)
        }
    }
}

impl Limits {
    /// Whether an SVID may have this DNS name.
    pub fn allow_dns_name(&self, name: &str) -> bool {
        let name = name.to_ascii_lowercase();
        self.dns_suffixes.iter().any(|suffix| {
            let head = name.strip_suffix(suffix);
            head.is_some_and(|head| head.is_empty() || head.ends_with('.'))
        })
    }
}

/// The trust domains around this cluster, and the department that it belongs to.
#[derive(Clone, PartialEq, Message)]
pub struct Estate {
    /// The department that this whole cluster belongs to, as its parent defines it.
    #[prost(message, optional, tag = "1")]
    pub department: Option<Department>,
    /// Trust domains whose bundles the parent sends.
    #[prost(string, repeated, tag = "2")]
    pub received: Vec<String>,
    /// Trust domains of this cluster's isolated departments.
    #[prost(string, repeated, tag = "3")]
    pub isolated: Vec<String>,
    /// Grows when the trust domains change.
    #[prost(uint32, tag = "4")]
    pub revision: u32,
}

impl Estate {
    /// In `federates_with` of an entry, this name stands for all trust domains of the estate
    /// (RFC 2606 reserves it).
    pub const NAME: &str = "estate.invalid";
    /// Most trust domains that a cluster accepts from its parent.
    pub const RECEIVED_MAX: usize = 2_000;

    /// The trust domains other than this cluster's.
    pub fn trust_domains(&self) -> impl Iterator<Item = &String> {
        self.isolated.iter().chain(&self.received)
    }

    /// Whether the bundle of this trust domain is managed by the estate.
    pub fn has(&self, trust_domain: &str) -> bool {
        self.trust_domains().any(|name| name == trust_domain)
    }

    /// The entry as agents receive it, if it federates with the estate: with the names of the trust
    /// domains, and a revision that changes when they do.
    pub fn expand(&self, entry: &Entry) -> Option<Entry> {
        if !entry.federates_with.iter().any(|name| name == Self::NAME) {
            return None;
        }
        let mut entry = entry.clone();
        let names = &mut entry.federates_with;
        names.retain(|name| name != Self::NAME);
        names.extend(self.trust_domains().cloned());
        names.sort_unstable();
        names.dedup();
        // Far from every revision that the entry has without the estate.
        let offset = (i64::from(self.revision % (1 << 14)) + 1) << 48;
        entry.revision_number = entry.revision_number.saturating_add(offset);
        Some(entry)
    }
}

/// What a downstream cluster last reported about itself and the clusters below it.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ChildHealth {
    /// As in its [`Child`](super::Child).
    #[prost(string, tag = "1")]
    pub path: String,
    /// As in its [`Child`](super::Child).
    #[prost(string, tag = "2")]
    pub cluster_id: String,
    /// Unix seconds by the cluster clock.
    #[prost(int64, tag = "3")]
    pub received_at: i64,
    /// An encoded `chancery.department.v1.AttachRequest` without a bundle.
    #[prost(bytes = "vec", tag = "4")]
    pub reports: Vec<u8>,
}
