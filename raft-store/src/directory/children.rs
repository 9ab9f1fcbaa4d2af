//! Which downstream clusters still count, and which roots they may trust.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::Directory;
use crate::model::{
    Agent, Authority, AuthorityKind, Child, Department, DownstreamCa, RetiredCluster,
};

/// The downstream servers that may still trust a root, by the paths of their SPIFFE IDs.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Trusting {
    /// Their last report does not show that they have dropped it.
    pub unconfirmed: BTreeSet<String>,
    /// They cannot report that, and have a CA certificate below it.
    pub cannot_report: BTreeSet<String>,
}

impl Trusting {
    /// All of them.
    pub fn paths(&self) -> BTreeSet<&String> {
        self.unconfirmed.union(&self.cannot_report).collect()
    }
}

impl Directory {
    /// The records of the clusters with this path.
    pub fn children_of<'a>(&'a self, path: &str) -> impl Iterator<Item = &'a Child> + use<'a> {
        let prefix = crate::view::parent_key(path, None);
        self.nested
            .range(prefix.clone()..)
            .take_while(move |(key, _)| key.starts_with(&prefix))
            .map(|(_, child)| &**child)
    }

    /// The record that refuses the cluster with this ID and these earlier IDs.
    pub fn retirement_of(&self, id: &str, past_ids: &[String]) -> Option<&RetiredCluster> {
        let mut past = past_ids
            .iter()
            .filter_map(|id| self.retired_clusters.get(id));
        let own = self.retired_clusters.get(id);
        own.or_else(|| past.find(|past| past.with_successors))
    }

    /// The agents of a department's servers.
    pub fn enrolled_servers<'a>(
        &'a self,
        department: &'a Department,
    ) -> impl Iterator<Item = &'a Arc<Agent>> {
        department
            .enrolled
            .iter()
            .filter_map(|id| self.agent(&self.entry(id)?.parent_path))
    }

    /// Whether a department has a cluster, but no server that this cluster knows.
    pub fn lacks_servers(&self, department: &Department) -> bool {
        let last = department.cluster_ids.last();
        department.lacks_servers(
            self.enrolled_servers(department).map(|agent| &**agent),
            self.children_of(&department.server_path()),
            last.is_some_and(|id| self.retired_clusters.contains_key(id)),
        )
    }

    /// The agents that get the SPIFFE ID of this downstream server directly, itself included.
    pub fn fellow_servers<'a>(
        &'a self,
        server: &Agent,
    ) -> impl Iterator<Item = &'a Arc<Agent>> + use<'a> {
        self.entries_of_parent_after(&server.path, 0)
            .find(|entry| entry.downstream)
            .into_iter()
            .flat_map(|own| self.entries_named(&own.spiffe_path))
            .filter(|entry| entry.downstream)
            .filter_map(|entry| self.agent(&entry.parent_path))
    }

    /// Who may still trust this cluster's own `root` at `now` (Unix seconds), after its revocation.
    pub fn downstream_trusting(&self, root: &Authority, now: i64) -> Trusting {
        // A cluster may have received the root after its last report.
        let unconfirmed = self
            .reported_roots()
            .filter(|(child, ids)| ids.contains(&root.id) || child.newest_root < root.sequence);
        let cannot_report = self
            .cas_without_report(now)
            .filter(|ca| ca.authority_id == root.id && !root.downstream_waived);
        Trusting {
            unconfirmed: unconfirmed.map(|(child, _)| child.path.clone()).collect(),
            cannot_report: cannot_report.map(|ca| ca.caller_path.clone()).collect(),
        }
    }

    /// IDs of the upstream's roots that downstream clusters may trust at `now` (Unix seconds).
    pub fn roots_trusted_downstream(&self, now: i64) -> BTreeSet<String> {
        let signers: BTreeSet<_> = self
            .cas_without_report(now)
            .map(|ca| &ca.authority_id)
            .collect();
        let certified = self
            .authorities_of(AuthorityKind::X509)
            .filter(|own| own.has_upstream_root() && signers.contains(&own.id))
            .map(|own| &own.upstream_root);
        let reported = self.reported_roots().flat_map(|(_, ids)| ids);
        let ids: BTreeSet<_> = reported.chain(certified).collect();
        ids.into_iter().cloned().collect()
    }

    /// A cluster that has lost its entry cannot receive the trust bundle any more, so waiting would not help.
    fn reported_roots(&self) -> impl Iterator<Item = (&Child, &Vec<String>)> {
        self.children()
            .filter(|child| self.downstream_entry(&child.path).is_some() && child.is_current())
            .filter_map(|child| Some((&**child, &child.trusted_roots.as_ref()?.ids)))
    }

    fn cas_without_report(&self, now: i64) -> impl Iterator<Item = &DownstreamCa> {
        let cannot_report = |ca: &DownstreamCa| {
            self.child(&ca.caller_path, &ca.cluster_id)
                .is_none_or(|child| child.trusted_roots.is_none() && child.is_current())
        };
        self.downstream_cas()
            .map(|ca| &**ca)
            .filter(move |ca| now < ca.expires_at && cannot_report(ca))
            .filter(|ca| self.downstream_entry(&ca.caller_path).is_some())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use prost::Message;

    use super::*;
    use crate::model::{Entry, TrustedRoots};
    use crate::view::Table;

    const NOW: i64 = 1_000;

    fn put(directory: &mut Directory, table: Table, key: &str, row: &impl Message) {
        let (key, row) = (table.key(key.as_bytes()), row.encode_to_vec());
        directory.absorb_row(&key, Some(&row)).unwrap();
    }

    fn stolen() -> Authority {
        Authority {
            id: "stolen".into(),
            kind: AuthorityKind::X509.into(),
            sequence: 5,
            ..Authority::default()
        }
    }

    /// Each downstream server has a CA certificate of the authority "stolen".
    fn directory() -> Directory {
        let mut directory = Directory::default();
        for (sequence, (path, roots, newest_root, expires_at)) in (1..).zip([
            ("/dropped", Some(&["new"][..]), 6, NOW + 1),
            ("/trusts", Some(&["stolen", "new"]), 6, NOW),
            ("/behind", Some(&["older"]), 4, NOW + 1),
            ("/spire", None, 0, NOW + 1),
            ("/expired", None, 0, NOW),
            ("/deleted", Some(&["stolen", "lost"]), 5, NOW + 1),
        ]) {
            let entry = Entry {
                id: path.into(),
                sequence,
                spiffe_path: path.into(),
                downstream: path != "/deleted",
                ..Entry::default()
            };
            put(&mut directory, Table::Entries, path, &entry);
            let child = Child {
                path: path.into(),
                newest_root,
                trusted_roots: roots.map(|ids| TrustedRoots {
                    ids: ids.iter().map(|id| (*id).to_owned()).collect(),
                }),
                ..Child::default()
            };
            put(
                &mut directory,
                Table::Children,
                &format!("{path}\0"),
                &child,
            );
            let ca = DownstreamCa {
                caller_path: path.into(),
                authority_id: "stolen".into(),
                expires_at,
                ..DownstreamCa::default()
            };
            put(&mut directory, Table::DownstreamCas, path, &ca);
        }
        directory
    }

    #[test]
    fn downstream_trusting_counts_everybody_who_has_not_confirmed() {
        let trusting = directory().downstream_trusting(&stolen(), NOW);
        assert_eq!(Vec::from_iter(trusting.unconfirmed), ["/behind", "/trusts"]);
        assert_eq!(Vec::from_iter(trusting.cannot_report), ["/spire"]);
    }

    #[test]
    fn downstream_trusting_after_a_waiver_counts_those_that_can_report() {
        let waived = Authority {
            downstream_waived: true,
            ..stolen()
        };
        let trusting = directory().downstream_trusting(&waived, NOW);
        assert_eq!(Vec::from_iter(trusting.paths()), ["/behind", "/trusts"]);
    }

    #[test]
    fn roots_trusted_downstream_has_reported_roots_and_those_above_silent_cas() {
        let mut directory = directory();
        let intermediate = Authority {
            upstream_root: "above".into(),
            ..stolen()
        };
        put(
            &mut directory,
            Table::Authorities,
            "\u{1}stolen",
            &intermediate,
        );
        let roots = |now| Vec::from_iter(directory.roots_trusted_downstream(now));
        assert_eq!(roots(NOW), ["above", "new", "older", "stolen"]);
        assert_eq!(roots(NOW + 1), ["new", "older", "stolen"]);
    }
}
