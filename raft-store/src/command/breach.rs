//! Which rule of a department a command would break. Outcomes are replicated, so they have no text.

use std::fmt;

use prost::{Enumeration, Message};

/// A rule that a command would break.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Breach {
    /// The rule.
    #[prost(enumeration = "Rule", tag = "1")]
    pub rule: i32,
    /// The department that has the rule; empty if there is none. Never one that the caller cannot see.
    #[prost(string, tag = "2")]
    pub department: String,
    /// The value that breaks it.
    #[prost(string, tag = "3")]
    pub value: String,
    /// What the rule allows.
    #[prost(string, tag = "4")]
    pub limit: String,
}

/// The rules of roles and departments.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration)]
#[repr(i32)]
pub enum Rule {
    /// The caller has no role that allows the command.
    Role = 0,
    /// SPIFFE IDs must be below the prefix.
    Prefix = 1,
    /// Parents must be allowed. For an indirect parent, `limit` is the ID whose entry has it.
    Parent = 2,
    /// DNS names must have an allowed suffix.
    DnsName = 3,
    /// No node aliases.
    NodeAlias = 4,
    /// No `admin` or `downstream` entries.
    Flag = 5,
    /// Federation must be allowed.
    Federation = 6,
    /// The longest TTL.
    Ttl = 7,
    /// The quota of entries.
    Entries = 8,
    /// The quota of agents.
    Agents = 9,
    /// No SPIFFE ID that has rights beyond the caller's.
    Privileged = 10,
    /// Names of entries, swarms and sets begin with the department's.
    Name = 11,
    /// A join token needs a SPIFFE ID.
    TokenAlias = 12,
    /// Minters of swarms must be below the prefix.
    Minter = 13,
    /// The limit of swarms.
    Swarms = 14,
    /// The department is suspended.
    Suspended = 15,
    /// An isolated department gets no keys in this trust domain.
    Isolated = 16,
    /// A SPIFFE ID of a department gets roles only there.
    Subject = 17,
    /// The limit of role bindings.
    Bindings = 18,
    /// The quota of signatures.
    Signatures = 19,
    /// The largest entry.
    Size = 20,
    /// Only an administrator of the cluster adds an identity provider for users.
    UserIssuer = 21,
    /// Entries on shared hosts need a selector.
    Selector = 22,
    /// The longest lifetime of a join token.
    TokenTtl = 23,
    /// The quota of changes.
    Changes = 24,
    /// A department's cluster adds downstream servers only with the parent's permission.
    Downstream = 25,
    /// Only cluster administrators ban and evict shared hosts.
    SharedHost = 26,
    /// A locked SPIFFE ID gets no credentials, and a locked person no sign-in.
    Locked = 27,
    /// Only its owner lifts a lock.
    LockOwner = 28,
    /// Only the department's present cluster gets keys, and no retired one.
    OtherCluster = 29,
    /// Shared hosts need a required selector, or the permission for any process.
    Unconfined = 30,
    /// IDs name only the department's own Kubernetes namespaces. `limit` is the other namespace.
    Namespace = 31,
    /// A custom resource gives `admin` or `downstream` only to IDs that the configuration lists.
    ResourceFlag = 32,
    /// A workload on another host cannot have the name of a host as its ID.
    HostName = 33,
    /// A custom resource declares an ID that has `admin` or `downstream` only if the configuration lists it.
    ResourceId = 34,
    /// Claims must be allowed. Without a department, the rule is a registrar's; so are the next three.
    Claim = 40,
    /// Subject fields must be allowed.
    SubjectField = 41,
    /// IP addresses must be allowed.
    IpAddress = 42,
    /// No SPIFFE ID whose hosts receive an entry with values that are not allowed.
    ValuesBelow = 43,
    /// All entries with one SPIFFE ID have the same claims. `limit` is the ID of the other entry.
    DifferentClaims = 44,
    /// A custom resource or a set gives no entry an IP address as a DNS name. `limit` is the right field.
    AddressAsDnsName = 45,
    /// The admin socket of a server that a thief may have added changes nothing. `limit` names the confirmed servers.
    HeldBack = 46,
    /// While such servers exist, only callers above doubt decide about servers. `limit` names the confirmed ones.
    UnconfirmedServers = 47,
}

impl Breach {
    /// A breach of a department's rule.
    pub fn new(rule: Rule, department: &str, value: &str, limit: impl fmt::Display) -> Self {
        Self {
            rule: rule.into(),
            department: department.to_owned(),
            value: value.to_owned(),
            limit: limit.to_string(),
        }
    }

    /// Whether it is about a quota, not about a permission.
    pub fn is_quota(&self) -> bool {
        matches!(
            self.rule(),
            Rule::Entries
                | Rule::Agents
                | Rule::Swarms
                | Rule::Bindings
                | Rule::Signatures
                | Rule::Changes
        )
    }
}

impl fmt::Display for Breach {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            department: name,
            value,
            limit,
            ..
        } = self;
        let update =
            format!("an administrator can change that with `chancery department update {name}");
        let not_allowed = |what: &str, flag: &str, key: &str| match name.as_str() {
            "" => format!(
                "a custom resource may not have the {what} {value}; remove it, or add it to the registrar's {key}"
            ),
            _ => format!(
                "department {name} may not have the {what} {value}, nor change an entry that has it; {update} {flag}`"
            ),
        };
        let who_decides = || {
            match limit.as_str() {
            "" => "No server is confirmed yet, so use the sign-in that has reported the theft, or `chancery lock -server` in the parent cluster if you \
                   reported it there. If that is impossible, run `chancery cluster recover` on a server that is yours"
                .to_owned(),
            _ => format!(
                "Run the command as root on node {limit}, or with the sign-in that has reported the theft. If these are lost, run \
                 `chancery cluster recover` on a server that is yours"
            ),
        }
        };
        f.write_str(&match self.rule() {
            Rule::HeldBack => format!(
                "the thief may have added node {value}, which you have called, so its admin socket changes nothing and confirms no server. {}",
                who_decides()
            ),
            Rule::UnconfirmedServers => format!(
                "a server is not confirmed since the theft (node {value}), and the thief may have made administrators. So this caller may not confirm, \
                 lock, add or remove servers, nor rotate or change authorities. {}",
                who_decides()
            ),
            Rule::Claim => not_allowed("claim", "-allowClaim", "allowed_claims"),
            Rule::SubjectField => not_allowed("subject field", "-allowSubject", "allowed_subject_fields"),
            Rule::IpAddress => not_allowed("IP address", "-allowIP", "allowed_ip_ranges"),
            Rule::ValuesBelow => format!(
                "the hosts of {value} receive an entry with claims, subject fields or IP addresses that {} may not set, so it may not change which hosts those are; ask an administrator of the cluster",
                match name.as_str() {
                    "" => "the registrar".to_owned(),
                    _ => format!("department {name}"),
                }
            ),
            Rule::DifferentClaims => format!(
                "entry {limit} has the SPIFFE ID {value} too, but other claims, and all entries of an ID must have the same; use its claims or another ID, or change all of them in one `chancery apply` or `chancery entry update -data`"
            ),
            Rule::Role => "no role of the caller allows this; see `chancery whoami`".to_owned(),
            Rule::Prefix if limit.is_empty() => {
                format!("path {value} is not in a department that the caller may change")
            }
            Rule::Prefix => format!("path {value} is not below {limit}, the prefix of department {name}"),
            Rule::Parent if !limit.is_empty() => format!(
                "entries below {value} reach hosts that department {name} may not use, because {limit} is registered there; use another parent, or {update} -allowParent`"
            ),
            Rule::Parent => format!(
                "parent {value} is not an agent, an ID or an allowed parent of department {name}; {update} -allowParent`"
            ),
            Rule::DnsName => format!(
                "DNS name {value} has none of the DNS suffixes of department {name} ({limit}); {update} -dnsSuffix`"
            ),
            Rule::NodeAlias => format!(
                "department {name} may not have node aliases, because their selectors can match other hosts; ask an administrator of the cluster"
            ),
            Rule::Flag => format!(
                "department {name} may not change entries with `{value}`; ask an administrator of the cluster"
            ),
            Rule::Federation => {
                format!("department {name} may not federate with {value}; {update} -federatesWith`")
            }
            Rule::Ttl => {
                format!("a TTL of {value} s is longer than the {limit} s that department {name} allows")
            }
            Rule::Entries => {
                format!("department {name} has reached its quota of {limit} entries; {update} -maxEntries`")
            }
            Rule::Agents => format!(
                "department {name} has reached its quota of {limit} agents and unused join tokens; {update} -maxAgents`"
            ),
            Rule::Privileged => format!(
                "path {value} leads to an identity with rights beyond the caller's in department {name}; ask an administrator of the cluster"
            ),
            Rule::HostName => format!(
                "{value} is the name of a host, so the hosts of this entry would receive that host's identities too; choose another SPIFFE ID"
            ),
            Rule::Name => format!("the name {value} must begin with `{name}.` in department {name}"),
            Rule::TokenAlias => {
                "a join token of a department needs a SPIFFE ID below its prefix; pass -spiffeID".to_owned()
            }
            Rule::Minter => format!("minter {value} is not below {limit}, the prefix of department {name}"),
            Rule::UserIssuer => format!(
                "no swarm of department {name} has the identity provider {value} with this -userClaim; ask an administrator of the cluster to set it"
            ),
            Rule::Selector => format!(
                "the entry of {value} would reach shared hosts, where department {name} must use the selector {limit}; add it to that entry"
            ),
            Rule::Unconfined => format!(
                "the entry of {value} could match other teams' processes, because department {name} shares its hosts without a required selector; {update} -requireSelector`"
            ),
            Rule::Namespace => format!(
                "{value} would pass Istio's authorization policies for the namespace {limit}, which department {name} does not have; leave /ns/ out of the ID, or {update} -allowNamespace`"
            ),
            Rule::AddressAsDnsName => format!(
                "{value} is an IP address, and clients do not accept it as a DNS name; move it to {limit}"
            ),
            Rule::ResourceFlag => format!(
                "a custom resource may not give `admin` or `downstream` to {value}; remove the field, or add the ID to the registrar's privileged_ids"
            ),
            Rule::ResourceId => format!(
                "{value} has the rights of `admin` or `downstream`, so a custom resource may not declare it; choose another ID, or add it to the registrar's privileged_ids"
            ),
            Rule::TokenTtl => {
                format!("a join token of department {name} may last at most {limit} s; pass a shorter -ttl")
            }
            Rule::Changes => format!(
                "department {name} has reached its quota of {limit} changes per hour per server, so try again in {value} s; {update} -maxChanges`"
            ),
            Rule::Downstream => format!(
                "the cluster of department {name} may not add downstream servers, because their CAs can sign any SPIFFE ID; at the parent, {update} -allowDownstream`"
            ),
            Rule::SharedHost => {
                "the agent is a shared host, or this would lift its ban; ask an administrator or a responder of the whole cluster".to_owned()
            }
            Rule::Locked => format!("{value} is locked; `chancery lock list` shows why"),
            Rule::LockOwner if limit == "parent" => {
                format!("the parent cluster has locked {value}; run `chancery unlock` in the cluster that has set the lock")
            }
            Rule::LockOwner => {
                format!("the cluster administrators have locked {value}; ask an administrator or a responder of the whole cluster")
            }
            Rule::OtherCluster => format!(
                "the parent does not count the cluster {value}: it is retired, or its department has another cluster; `chancery status` at the parent says what to do"
            ),
            Rule::Size => format!("an entry of department {name} may have at most {limit} bytes; use fewer selectors or DNS names"),
            Rule::Swarms => format!("department {name} has reached its limit of {limit} swarms"),
            Rule::Suspended => format!(
                "department {name} is suspended; `chancery department resume {name}` in the cluster that defines it ends that"
            ),
            Rule::Isolated => {
                format!("department {name} is isolated, so it gets no keys in this trust domain")
            }
            Rule::Subject => format!(
                "the editors of department {name} can issue {value}, so it can have roles only in that department"
            ),
            Rule::Bindings => format!("the limit of {limit} role bindings is reached; bind groups instead of people"),
            Rule::Signatures => format!(
                "department {name} has reached its quota of {limit} signatures per second per server; {update} -maxSignatures`"
            ),
        })
    }
}
