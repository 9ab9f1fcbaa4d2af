//! Which entry a pod gets. It only reads the directory, so `k8s check` decides as a request does.

use std::sync::Arc;

use chancery_identity::id::SpiffeId;
use chancery_raft_store::Directory;
use chancery_raft_store::command::Breach;
use chancery_raft_store::directory::proxies;
use chancery_raft_store::model::{Entry, Origin, OriginKind, Selector};
use chancery_raft_store::standing::{self, IdRights};
use chancery_registrar::{cluster_of, default_parent_path};
use tonic::Status;

use crate::tokens::Caller;

/// A request, with what the server's configuration says about it.
pub(crate) struct Question<'a> {
    /// Name of the registrar.
    pub(crate) cluster: &'a str,
    pub(crate) caller: &'a Caller,
    pub(crate) id: &'a SpiffeId,
    pub(crate) is_impersonation: bool,
    /// The ID is in `admin_ids`.
    pub(crate) is_admin_id: bool,
}

/// What may be signed.
#[derive(Debug, PartialEq)]
pub(crate) struct Grant {
    pub(crate) entry: Arc<Entry>,
    /// The shortest lifetime, in seconds, that one of the entries sets.
    pub(crate) seconds: Option<i64>,
}

#[derive(Debug)]
pub(crate) enum Refusal {
    NotANodeProxy,
    NodeLocked,
    NoEntry,
    /// The entry with this ID has more selectors.
    Selectors(String),
    Rights,
    /// By a lock of the ID, or by its department.
    Stopped(Breach),
    RekeyInProgress,
}

impl Question<'_> {
    /// Decides at the Unix second `now`.
    pub(crate) fn decide(&self, directory: &Directory, now: i64) -> Result<Grant, Refusal> {
        let parent = match (self.is_impersonation, &self.caller.proxied_node_uid) {
            (true, Some(uid)) => Some(default_parent_path(self.cluster, uid)),
            (true, None) => return Err(Refusal::NotANodeProxy),
            (false, _) => None,
        };
        if self.is_node_locked(directory) {
            return Err(Refusal::NodeLocked);
        }
        let path = self.id.path();
        let mut entries: Vec<&Arc<Entry>> = match &parent {
            Some(parent) => directory
                .entries_of_parent_after(parent, 0)
                .filter(|entry| entry.spiffe_path.as_str() == path)
                .filter(|entry| entry.selectors.iter().any(|s| pod_uid(s).is_some()))
                .collect(),
            None => {
                let is_own = |s: &Selector| pod_uid(s) == Some(self.caller.uid.as_str());
                let named = directory.entries_named(path);
                named.filter(|e| e.selectors.iter().any(is_own)).collect()
            }
        };
        entries.retain(|entry| {
            cluster_of(&entry.id) == Some(self.cluster)
                && !entry.store_svid
                && !entry.has_expired(now)
        });
        let any = *entries.first().ok_or(Refusal::NoEntry)?;
        entries.retain(|entry| entry.selectors.len() == 1);
        let first = *entries
            .first()
            .ok_or_else(|| Refusal::Selectors(any.id.to_string()))?;
        if is_host_stopped(directory, &first.parent_path) {
            return Err(Refusal::NodeLocked);
        }
        let rights = IdRights::of(directory, path).with_admin_ids(self.is_admin_id);
        if rights.is_denied_to_delegates() {
            return Err(Refusal::Rights);
        }
        let grant = match self.is_impersonation {
            true => shared_by(first, &entries),
            false => Grant {
                entry: Arc::clone(first),
                seconds: None,
            },
        };
        standing::may_issue_entry(directory, &grant.entry).map_err(Refusal::Stopped)?;
        // Verifiers would refuse the certificate. An older token still counts: kubelets replace it only after hours.
        if now < directory.rekeyed_at(path) {
            return Err(Refusal::RekeyInProgress);
        }
        Ok(grant)
    }

    /// The error for the caller. It says nothing about IDs for which the caller has no entry.
    pub(crate) fn explain(&self, refusal: &Refusal) -> Status {
        let Caller {
            namespace,
            name,
            service_account,
            node_name,
            ..
        } = self.caller;
        let id = self.id;
        match refusal {
            Refusal::NotANodeProxy => Status::permission_denied(format!(
                "the service account {namespace}:{service_account} is not in node_proxies, so it cannot request the identities of other pods"
            )),
            Refusal::NodeLocked => Status::permission_denied(format!(
                "the node {node_name} is locked or banned; `chancery lock list` shows why"
            )),
            // Proxies soon repeat a request after this code, and the registrar may be late.
            Refusal::NoEntry if self.is_impersonation => Status::unavailable(format!(
                "the node {node_name} has no entry with the ID {id} for any pod; see `chancery k8s check`"
            )),
            Refusal::NoEntry => Status::unavailable(format!(
                "the pod {namespace}/{name} has no entry with the ID {id}; it needs a ClusterSPIFFEID that gives it this ID"
            )),
            Refusal::Selectors(entry) => Status::permission_denied(format!(
                "entry {entry} has more selectors than the pod's UID, which only an agent can check; remove workloadSelectorTemplates from its ClusterSPIFFEID"
            )),
            Refusal::Rights => Status::permission_denied(format!(
                "{id} is an administrator or a downstream server, so no proxy receives it"
            )),
            Refusal::Stopped(breach) => Status::permission_denied(breach.to_string()),
            Refusal::RekeyInProgress => Status::unavailable("a rekey is in progress; try again"),
        }
    }

    /// By the node's name, because its kubelet can register it again with another UID.
    fn is_node_locked(&self, directory: &Directory) -> bool {
        let (cluster, node) = (self.cluster, &self.caller.node_name);
        let origin = Origin::new(OriginKind::KubernetesNode, format!("{cluster}/{node}"));
        directory.closure_of(&origin).is_some()
            || standing::check_id(directory, &proxies::node_path(cluster, node)).is_err()
    }
}

fn pod_uid(selector: &Selector) -> Option<&str> {
    let uid = selector.value.strip_prefix("pod-uid:")?;
    (selector.kind == "k8s").then_some(uid)
}

/// An agent that an older release has attested has no origin on record.
fn is_host_stopped(directory: &Directory, path: &str) -> bool {
    let agent = directory.agent(path);
    agent.is_some_and(|agent| standing::check_agent(agent).is_err())
        || standing::check_host(directory, &directory.spiffe_id(path)).is_err()
}

/// A node proxy uses one certificate for all pods of an ID. So it has the shortest of their lifetimes, and nothing that
/// belongs to one of them.
fn shared_by(first: &Entry, entries: &[&Arc<Entry>]) -> Grant {
    let ttls = || entries.iter().map(|entry| entry.x509_svid_ttl);
    let entry = Entry {
        id: first.id.clone(),
        spiffe_path: first.spiffe_path.clone(),
        revision_number: first.revision_number,
        // 0 is the server's default, which may be the shortest.
        x509_svid_ttl: ttls().min().unwrap_or(0),
        ..Entry::default()
    };
    Grant {
        entry: Arc::new(entry),
        seconds: ttls().filter(|ttl| *ttl > 0).min().map(i64::from),
    }
}

#[cfg(test)]
mod tests {
    use chancery_raft_store::model::Agent;
    use chancery_raft_store::view::Table;
    use prost::Message as _;

    use super::*;

    const WEB: &str = "/ns/shop/sa/web";

    /// The registrar's entry for the pod `uid-NUMBER` on the node with this UID.
    fn entry(number: u64, node_uid: &str) -> Entry {
        Entry {
            id: format!("k8s.a.{number:032x}").into(),
            sequence: number,
            spiffe_path: WEB.into(),
            parent_path: default_parent_path("a", node_uid).into(),
            selectors: vec![selector(&format!("pod-uid:uid-{number}"))].into(),
            ..Entry::default()
        }
    }

    fn selector(value: &str) -> Selector {
        Selector {
            kind: "k8s".into(),
            value: value.into(),
        }
    }

    fn directory(entries: &[Entry]) -> Directory {
        let mut directory = Directory::default();
        for entry in entries {
            let (key, row) = (
                Table::Entries.key(entry.id.as_bytes()),
                entry.encode_to_vec(),
            );
            directory.absorb_row(&key, Some(&row)).unwrap();
        }
        directory
    }

    /// For the pod `uid-1`, or for the node proxy of the node `one`.
    fn decide(directory: &Directory, is_impersonation: bool) -> Result<Grant, Refusal> {
        let caller = Caller {
            uid: "uid-1".into(),
            proxied_node_uid: is_impersonation.then(|| "one".into()),
            ..Caller::default()
        };
        let question = Question {
            cluster: "a",
            caller: &caller,
            id: &SpiffeId::parse(&format!("spiffe://example.org{WEB}")).unwrap(),
            is_impersonation,
            is_admin_id: false,
        };
        question.decide(directory, 100)
    }

    #[test]
    fn decide_takes_only_plain_entries_of_this_registrar() {
        type Change = fn(&mut Entry);
        let cases: [(Change, &str); 9] = [
            (|_| {}, "Ok"),
            (|e| *e = entry(2, "two"), "Err(NoEntry"),
            (|e| e.id = "by-hand".into(), "Err(NoEntry"),
            (|e| e.id = e.id.replace(".a.", ".b.").into(), "Err(NoEntry"),
            (|e| e.spiffe_path = "/ns/shop/sa/db".into(), "Err(NoEntry"),
            (|e| e.selectors[0].kind = "unix".into(), "Err(NoEntry"),
            (|e| e.expires_at = 99, "Err(NoEntry"),
            (
                |e| e.selectors.push(selector("container-name:a")),
                "Err(Selectors",
            ),
            (|e| e.admin = true, "Err(Rights"),
        ];
        for (number, (change, expected)) in cases.into_iter().enumerate() {
            let mut entry = entry(1, "one");
            change(&mut entry);
            let directory = directory(&[entry]);
            for is_impersonation in [false, true] {
                let decided = format!("{:?}", decide(&directory, is_impersonation));
                assert!(decided.starts_with(expected), "{number}: {decided}");
            }
        }
    }

    #[test]
    fn decide_for_node_proxy_has_the_shortest_lifetime_and_no_names() {
        for (ttls, expected) in [
            ([600, 300, 30], (300, Some(300))),
            ([0, 300, 30], (0, Some(300))),
            ([0, 0, 30], (0, None)),
        ] {
            let mut entries = [entry(1, "one"), entry(2, "one"), entry(3, "two")];
            for (entry, ttl) in entries.iter_mut().zip(ttls) {
                entry.x509_svid_ttl = ttl;
                entry.dns_names.push("web.test".into());
            }
            let directory = directory(&entries);
            let shared = decide(&directory, true).unwrap();
            assert_eq!((shared.entry.x509_svid_ttl, shared.seconds), expected);
            assert!(shared.entry.dns_names.is_empty());
            assert_eq!(*decide(&directory, false).unwrap().entry, entries[0]);
        }
    }

    #[test]
    fn decide_below_a_locked_agent_without_origin_is_refused() {
        let mut directory = directory(&[entry(1, "one")]);
        let agent = Agent {
            path: default_parent_path("a", "one"),
            serial: "1".into(),
            locked: true,
            ..Agent::default()
        };
        let key = Table::Agents.key(agent.path.as_bytes());
        directory
            .absorb_row(&key, Some(&agent.encode_to_vec()))
            .unwrap();
        for is_impersonation in [false, true] {
            let decided = decide(&directory, is_impersonation);
            assert!(matches!(decided, Err(Refusal::NodeLocked)), "{decided:?}");
        }
    }
}
