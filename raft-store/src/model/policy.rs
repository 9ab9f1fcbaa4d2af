//! A department's rules for what it shares with others: hosts, the audit log and the trust domain.

use chancery_identity::swarm::is_within;
use prost::Message;

use super::{Agent, Department, Entry, Selector};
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
    /// Most changes per hour on each node; 0 for the default.
    #[prost(uint32, tag = "4")]
    pub max_changes_per_hour: u32,
    /// Its own cluster may add downstream servers.
    #[prost(bool, tag = "5")]
    pub allows_downstream: bool,
}

impl Policy {
    const CHANGES_DEFAULT_MIN: u32 = 20_000;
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

fn has(selectors: &[Selector], text: &str) -> bool {
    let wanted = text.split_once(':');
    selectors
        .iter()
        .any(|s| wanted == Some((&s.kind, &s.value)))
}

#[cfg(test)]
mod tests {
    use super::*;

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
