//! A department's rules for what it shares with others: hosts, the audit log and the trust domain.

use chancery_identity::swarm::is_within;
use prost::Message;

use super::{Agent, Allowance, Department, Entry, Selector};
use crate::command::{Breach, Rule};

/// Part of a department's limits.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Policy {
    /// Each is `TYPE:VALUE` for all allowed parents, or `PATH=TYPE:VALUE` for the parents below a path. An
    /// entry needs one of those that apply to it.
    #[prost(string, repeated, tag = "1")]
    pub required_selectors: Vec<String>,
    /// The agents that it owns. Each is a path with all below it, or a node selector.
    #[prost(string, repeated, tag = "2")]
    pub agents: Vec<String>,
    /// Longest lifetime of a join token, in seconds; 0 for no limit.
    #[prost(uint32, tag = "3")]
    pub max_token_ttl: u32,
    /// Most changes per hour per server; 0 for the default.
    #[prost(uint32, tag = "4")]
    pub max_changes_per_hour: u32,
    /// Its own cluster may add downstream servers.
    #[prost(bool, tag = "5")]
    pub allows_downstream: bool,
    /// Its entries may match any process on shared hosts that have no required selector.
    #[prost(bool, tag = "6")]
    pub any_process: bool,
    /// Kubernetes namespaces that its IDs may name as `/ns/NAME/`; `*` stands for all.
    #[prost(string, repeated, tag = "7")]
    pub allowed_namespaces: Vec<String>,
    /// The claims, subject fields and IP addresses that its entries may have; `None` for none.
    #[prost(message, optional, tag = "8")]
    pub allowance: Option<Allowance>,
}

impl Policy {
    /// In `allowed_namespaces`, it stands for all.
    pub const ANY_NAMESPACE: &str = "*";
    const CHANGES_DEFAULT_MIN: u32 = 20_000;

    /// Whether it has a value that nodes of the last release would drop.
    pub(crate) fn needs_upgrade(&self) -> bool {
        self.any_process || !self.allowed_namespaces.is_empty() || self.allowance.is_some()
    }

    /// Its allowance, which may be empty.
    pub fn allowance(&self) -> &Allowance {
        self.allowance.as_ref().unwrap_or(Allowance::NONE)
    }
}

impl Department {
    /// Its policy, or the default.
    pub fn policy(&self) -> &Policy {
        static DEFAULT: Policy = Policy {
            required_selectors: Vec::new(),
            agents: Vec::new(),
            max_token_ttl: 0,
            max_changes_per_hour: 0,
            allows_downstream: false,
            any_process: false,
            allowed_namespaces: Vec::new(),
            allowance: None,
        };
        self.limits.policy.as_deref().unwrap_or(&DEFAULT)
    }

    /// Its quota of changes. The default is enough to write each entry twice.
    pub fn changes_per_hour(&self) -> u32 {
        match self.policy().max_changes_per_hour {
            0 => self
                .limits
                .max_entries
                .saturating_mul(2)
                .max(Policy::CHANGES_DEFAULT_MIN),
            limit => limit,
        }
    }

    /// Whether the cluster that has received this record may add downstream servers. An older parent cannot
    /// give the permission, and an isolated department risks only its own trust domain.
    pub fn may_add_cas(&self) -> bool {
        self.is_isolated()
            || self
                .limits
                .policy
                .as_ref()
                .is_none_or(|policy| policy.allows_downstream)
    }

    /// An entry below this parent needs one of these selectors, if there are any.
    pub fn required_below(&self, parent: &str) -> Vec<&str> {
        let all = self.policy().required_selectors.iter();
        all.filter_map(
            |item| match item.split_once('=').filter(|_| item.starts_with('/')) {
                Some((path, selector)) => is_within(parent, path).then_some(selector),
                None => self.shares(parent).then_some(item.as_str()),
            },
        )
        .collect()
    }

    /// Checks an entry that the agents below `parent` receive.
    ///
    /// # Errors
    /// It has none of the required selectors.
    pub fn check_selectors(&self, parent: &str, entry: &Entry) -> Result<(), Breach> {
        let required = self.required_below(parent);
        match required.is_empty() || required.iter().any(|text| has(&entry.selectors, text)) {
            true => Ok(()),
            false => Err(Breach::new(
                Rule::Selector,
                &self.name,
                &entry.spiffe_path,
                required.join(" or "),
            )),
        }
    }

    /// Whether its entries below this parent could match other teams' processes, although no administrator has
    /// allowed that.
    pub fn is_unconfined_on(&self, parent: &str) -> bool {
        self.shares(parent)
            && !self.contains(parent)
            && !self.policy().any_process
            && self.required_below(parent).is_empty()
    }

    /// The allowed parents on which it [is unconfined](Self::is_unconfined_on).
    pub fn unconfined_parents(&self) -> impl Iterator<Item = &String> {
        let all = self.limits.allowed_parents.iter();
        all.filter(|parent| self.is_unconfined_on(parent))
    }

    /// Checks that a path passes Istio's policies only for the department's own namespaces. Istio searches the
    /// whole ID for `/ns/NAME/`.
    ///
    /// # Errors
    /// The first other namespace.
    pub fn check_namespaces(&self, path: &str) -> Result<(), Breach> {
        if self.prefix.is_empty() || !self.contains(path) {
            return Ok(());
        }
        match inner_namespaces(path, &self.prefix).find(|name| !self.has_namespace(name)) {
            Some(name) => Err(Breach::new(Rule::Namespace, &self.name, path, name)),
            None => Ok(()),
        }
    }

    /// The same for the IDs of a swarm. Its minters choose the segment after the prefix.
    ///
    /// # Errors
    /// The first other namespace.
    pub fn check_namespaces_below(&self, prefix: &str) -> Result<(), Breach> {
        self.check_namespaces(&format!("{prefix}/{}/...", Policy::ANY_NAMESPACE))
    }

    /// Whether an administrator has given it this Kubernetes namespace, directly or by a required selector.
    pub fn has_namespace(&self, name: &str) -> bool {
        let policy = self.policy();
        let is_allowed = |item: &String| item == name || item == Policy::ANY_NAMESPACE;
        let is_selected = |item: &String| {
            let selector = item.split_once('=').filter(|_| item.starts_with('/'));
            let selector = selector.map_or(item.as_str(), |(_, selector)| selector);
            selector.strip_prefix("k8s:ns:") == Some(name)
        };
        policy.allowed_namespaces.iter().any(is_allowed)
            || policy.required_selectors.iter().any(is_selected)
    }

    /// How strongly it claims an agent: a longer path beats a shorter one, and any path beats a selector.
    pub fn claim(&self, agent: &Agent) -> Option<usize> {
        let strength = |item: &String| match item.starts_with('/') {
            true => is_within(&agent.path, item).then_some(item.len()),
            false => has(&agent.selectors, item).then_some(0),
        };
        self.policy().agents.iter().filter_map(strength).max()
    }
}

impl Agent {
    /// The department of its join token, or else the one with the strongest claim. Empty if there is none,
    /// or a tie.
    pub fn owner<'a>(&'a self, departments: impl IntoIterator<Item = &'a Department>) -> &'a str {
        if !self.department.is_empty() {
            return &self.department;
        }
        let (mut strongest, mut owner) = (None, "");
        for department in departments {
            match department.claim(self) {
                claim if claim > strongest => (strongest, owner) = (claim, &department.name),
                claim if claim == strongest => owner = "",
                _ => {}
            }
        }
        owner
    }
}

/// The names after `prefix` for which the path matches Istio's pattern `.*/ns/NAME/.*`. A path that begins with
/// `/ns/NAME` really is in that namespace.
fn inner_namespaces<'a>(path: &'a str, prefix: &str) -> impl Iterator<Item = &'a str> {
    path.match_indices("/ns").filter_map(|(at, marker)| {
        let rest = path[at + marker.len()..].strip_prefix('/')?;
        let is_chosen = at > 0 && path.len() - rest.len() > prefix.len();
        rest.split_once('/')
            .filter(|_| is_chosen)
            .map(|(name, _)| name)
    })
}

fn has(selectors: &[Selector], text: &str) -> bool {
    let wanted = text.split_once(':');
    selectors
        .iter()
        .any(|s| wanted == Some((&s.kind, &s.value)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn department(prefix: &str, policy: Policy) -> Department {
        let mut department = Department {
            prefix: prefix.into(),
            ..Department::default()
        };
        department.limits.policy = Some(Box::new(policy));
        department
    }

    #[test]
    fn check_namespaces_refuses_those_that_the_department_was_not_given() {
        let policy = Policy {
            required_selectors: vec!["k8s:ns:a".into(), "/hosts=k8s:ns:b".into()],
            allowed_namespaces: vec!["c".into()],
            ..Policy::default()
        };
        for (prefix, rest, refused) in [
            ("/pay", "/ns/prod/sa/web", Some("prod")),
            ("/pay", "/x/ns/prod/y", Some("prod")),
            ("/pay", "/ns/a/ns/prod/sa/web", Some("prod")),
            ("/pay/ns", "/prod/sa/web", Some("prod")),
            ("/ns/pay", "/ns/prod/sa/web", Some("prod")),
            ("/ns/ns", "/prod/sa/web", Some("prod")),
            ("/pay", "/ns/a/ns/b/ns/c/web", None),
            ("/ns/pay", "/sa/web", None),
            ("/ns", "/prod/sa/web", None),
            ("/eu/ns/pay", "/sa/web", None),
            ("/pay", "/ns/prod", None),
            ("/pay", "/dns/prod/nsx/a/b", None),
            ("", "/x/ns/prod/y", None),
        ] {
            let path = format!("{prefix}{rest}");
            let breach = department(prefix, policy.clone()).check_namespaces(&path);
            let name = breach.err().map(|breach| breach.limit);
            assert_eq!(name.as_deref(), refused, "{path}");
        }
        let pay = department("/pay", policy);
        let allowed = ["/pay/ns", "/pay/ns/prod", "/pay/ns/a", "/pay/bots"]
            .map(|prefix| pay.check_namespaces_below(prefix).is_ok());
        assert_eq!(allowed, [false, false, true, true]);
    }

    #[test]
    fn unconfined_parents_are_those_without_a_selector_for_all_their_hosts() {
        for (selector, any_process, expected) in [
            ("t:v", false, 0),
            ("/hosts=t:v", false, 0),
            ("/hosts/1=t:v", false, 1),
            ("/hosts/1=t:v", true, 0),
        ] {
            let policy = Policy {
                required_selectors: vec![selector.into()],
                any_process,
                ..Policy::default()
            };
            let mut pay = department("/pay", policy);
            pay.limits.allowed_parents = vec!["/hosts".into(), "/pay/own".into()];
            assert_eq!(pay.unconfined_parents().count(), expected, "{selector}");
        }
    }

    #[test]
    fn owner_of_several_claims_is_the_strongest_or_none() {
        let agent = Agent {
            path: "/hosts/a/1".into(),
            selectors: vec![Selector {
                kind: "t".into(),
                value: "k:v".into(),
            }],
            ..Agent::default()
        };
        for (claims, expected) in [
            (["t:k:v", "/hosts/a1"], "t:k:v"),
            (["t:k:v", "/hosts"], "/hosts"),
            (["/hosts/a", "/hosts"], "/hosts/a"),
            (["t:k:v", "t:k:v"], ""),
            (["t:k", "/other"], ""),
        ] {
            let departments = claims.map(|claim| {
                let mut department = Department {
                    name: claim.into(),
                    ..Department::default()
                };
                department
                    .limits
                    .policy
                    .get_or_insert_default()
                    .agents
                    .push(claim.into());
                department
            });
            assert_eq!(agent.owner(&departments), expected, "{claims:?}");
        }
    }
}
