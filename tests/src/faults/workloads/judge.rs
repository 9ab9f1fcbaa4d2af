//! Checks what the workloads of one cluster receive.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::{Duration, Instant};

use chancery_base::environment;
use serde::Deserialize;

/// Violations that one round reports.
const VIOLATIONS_MAX: usize = 20;

/// A process that calls the Workload API.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Process {
    pub(super) host: String,
    pub(super) uid: u32,
}

/// What one version of an entry gives to a user.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Grant {
    pub(super) uid: u32,
    pub(super) id: String,
    pub(super) dns_names: Vec<String>,
}

/// A line of the observer's output.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Response {
    pub(super) kind: Kind,
    pub(super) svids: Vec<Svid>,
    /// The IDs of the bundle's X.509 roots or JWT keys.
    pub(super) roots: Vec<String>,
    pub(super) may_be_cached: bool,
    pub(super) error: Option<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Kind {
    #[default]
    X509,
    Jwt,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Svid {
    id: String,
    pub(super) hint: String,
    dns_names: Vec<String>,
    expires_at: i64,
    /// Why go-spiffe refuses it.
    pub(super) error: Option<String>,
}

/// The results of a round.
#[derive(Debug, Default)]
pub(super) struct Tally {
    pub(super) violations: BTreeSet<String>,
    /// The first SVID that a process must not have received.
    pub(super) wrong_identity: Option<String>,
    pub(super) verified: usize,
    pub(super) changes: usize,
    /// How often each error ended a call.
    failed_calls: BTreeMap<String, usize>,
    slowest: Duration,
}

/// All grants so far, and the last responses.
#[derive(Default)]
pub(super) struct Judge {
    grants: BTreeSet<Grant>,
    /// The identity that each process must always have.
    steady: BTreeMap<Process, String>,
    last: BTreeMap<(Process, Kind), Response>,
    /// `None` while no majority is healthy, and before the first round.
    healthy_since: Option<Instant>,
    tally: Tally,
}

impl Judge {
    pub(super) fn grant(&mut self, grant: Grant) {
        self.grants.insert(grant);
    }

    pub(super) fn expect(&mut self, process: Process, steady_id: String) {
        self.steady.insert(process, steady_id);
    }

    pub(super) fn set_majority(&mut self, is_healthy: bool) {
        self.healthy_since = is_healthy.then(|| self.healthy_since.unwrap_or_else(Instant::now));
    }

    /// For how long after `from` a majority has been healthy without a break.
    pub(super) fn healthy_for(&self, from: Instant) -> Duration {
        self.healthy_since
            .map_or(Duration::ZERO, |since| since.max(from).elapsed())
    }

    pub(super) fn receive(&mut self, process: &Process, response: Response) {
        // The previous SVID must have lasted until now.
        self.check_steady();
        let kind = response.kind;
        for svid in &response.svids {
            let what = format!(
                "{process} received the {kind:?} SVID {} {:?}",
                svid.id, svid.dns_names
            );
            if !self
                .grants
                .iter()
                .any(|grant| grant.gives(process, kind, svid))
            {
                let text = format!("{what}, which no version of an entry gave to it");
                self.tally
                    .wrong_identity
                    .get_or_insert_with(|| text.clone());
                self.violation(text);
            }
            match &svid.error {
                Some(error) => self.violation(format!(
                    "{what}, which the agent's bundle does not verify: {error}"
                )),
                None => self.tally.verified += 1,
            }
        }
        if let Some(error) = &response.error {
            *self.tally.failed_calls.entry(error.clone()).or_default() += 1;
        }
        // A workload keeps its tokens if a call fails.
        if kind == Kind::X509 || response.error.is_none() {
            self.last.insert((process.clone(), kind), response);
        }
        self.check_steady();
    }

    /// Describes a process that lacks a valid X.509-SVID of its steady identity, or any valid JWT-SVID.
    pub(super) fn without_svid(&self) -> Option<String> {
        let now = environment::now();
        let mut all = self
            .steady
            .iter()
            .flat_map(|each| [(each, Kind::X509), (each, Kind::Jwt)]);
        all.find_map(|((process, id), kind)| {
            let last = self.last.get(&(process.clone(), kind));
            let mut svids = last.iter().flat_map(|response| &response.svids);
            let has_one =
                svids.any(|svid| svid.expires_at >= now && (kind == Kind::Jwt || svid.id == *id));
            (!has_one).then(|| format!("{process} has no valid {kind:?} SVID: {last:?}"))
        })
    }

    /// Describes a process whose identities below `prefix` are not exactly those of `grant`.
    pub(super) fn difference(&self, prefix: &str, grant: &Grant) -> Option<String> {
        self.last.iter().find_map(|((process, kind), response)| {
            let svids: Vec<_> = response
                .svids
                .iter()
                .filter(|svid| svid.id.starts_with(prefix))
                .collect();
            let agrees = match svids[..] {
                [] => process.uid != grant.uid,
                [svid] => grant.gives(process, *kind, svid),
                _ => false,
            };
            (!agrees).then(|| format!("{process} has the {kind:?} SVIDs {svids:?}"))
        })
    }

    /// Whether every process has the root with this ID.
    pub(super) fn all_trust(&self, root: &String) -> bool {
        let mut responses = self.last.values();
        responses.all(|response| response.kind == Kind::Jwt || response.roots.contains(root))
    }

    pub(super) fn record_change(&mut self, took: Duration) {
        self.tally.changes += 1;
        self.tally.slowest = self.tally.slowest.max(took);
    }

    pub(super) fn violation(&mut self, text: String) {
        if self.tally.violations.len() < VIOLATIONS_MAX {
            self.tally.violations.insert(text);
        }
    }

    pub(super) fn take_tally(&mut self) -> Tally {
        self.check_steady();
        std::mem::take(&mut self.tally)
    }

    fn check_steady(&mut self) {
        if let Some(problem) = self.healthy_since.and_then(|_| self.without_svid()) {
            self.violation(format!("while a majority is healthy, {problem}"));
        }
    }
}

impl Grant {
    fn gives(&self, process: &Process, kind: Kind, svid: &Svid) -> bool {
        self.uid == process.uid
            && self.id == svid.id
            && (kind == Kind::Jwt || self.dns_names == svid.dns_names)
    }
}

impl fmt::Display for Process {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "user {} on {}", self.uid, self.host)
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} changes reached the workloads within {:.2?}, {} SVIDs verified, failed calls {:?}",
            self.changes, self.slowest, self.verified, self.failed_calls
        )
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn receive_wrong_svid_is_a_violation() -> anyhow::Result<()> {
        let process = Process {
            host: "host".into(),
            uid: 1,
        };
        let own = json!({"id": "own", "expires_at": i64::MAX});
        for (svids, expected) in [
            (json!([own]), None),
            (
                json!([own, {"id": "other"}]),
                Some("no version of an entry"),
            ),
            (
                json!([own, {"id": "own", "dns_names": ["other"]}]),
                Some("no version of an entry"),
            ),
            (
                json!([own, {"id": "own", "error": "unknown key"}]),
                Some("does not verify"),
            ),
            (
                json!([{"id": "own", "expires_at": 1}]),
                Some("no valid X509 SVID"),
            ),
            (json!([]), Some("no valid X509 SVID")),
        ] {
            let mut judge = Judge::default();
            for (uid, id) in [(1, "own"), (2, "other")] {
                judge.grant(Grant {
                    uid,
                    id: id.into(),
                    dns_names: Vec::new(),
                });
            }
            judge.expect(process.clone(), "own".into());
            for line in [
                json!({"kind": "jwt", "svids": [own]}),
                json!({"svids": svids}),
            ] {
                judge.receive(&process, serde_json::from_value(line)?);
            }
            judge.set_majority(true);
            let found = judge.take_tally().violations;
            assert_eq!(found.len(), expected.iter().len(), "{found:?}");
            assert!(
                found
                    .iter()
                    .zip(expected)
                    .all(|(text, part)| text.contains(part)),
                "{found:?}"
            );
        }
        Ok(())
    }
}
