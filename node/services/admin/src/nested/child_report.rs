//! The validated report of a downstream cluster, and whether it must be recorded.

use chancery_api::chancery::nested::v1::AttachRequest;
use chancery_audit::{checkpoints_to_keep, of_downstream};
use chancery_common_services::cluster_id::check_cluster_id;
use chancery_department::clusters;
use chancery_department::roots::newest_root;
use chancery_raft_store::Directory;
use chancery_raft_store::command::NoteChild;
use chancery_raft_store::model::{BundleAuthority, Child, Succession, TrustedRoots};
use tonic::Status;

/// Seconds after which an unchanged report is recorded again, to update when the cluster was last
/// seen.
pub(super) const CONTACT_INTERVAL: i64 = 5 * 60;
/// Seconds after which new checkpoints of its audit logs are recorded. Every node keeps each one.
const CHECKPOINTS_INTERVAL: i64 = 60;

/// The last report of a downstream cluster.
#[derive(Debug, PartialEq)]
pub(super) struct ChildReport {
    /// Without the fields that are set when it is recorded.
    child: Child,
    jwt_key_ids: Vec<String>,
    x509_key_ids: Vec<String>,
    retired_x509_key_ids: Vec<String>,
    root_ids: Vec<String>,
    past_cluster_ids: Vec<String>,
}

impl ChildReport {
    /// Validates the request of the caller with this path.
    ///
    /// # Errors
    /// `InvalidArgument` names the invalid field.
    pub(super) fn new(path: &str, request: AttachRequest) -> Result<Self, Status> {
        let invalid = |what: String| Err(Status::invalid_argument(what));
        check_cluster_id(&request.cluster_id)?;
        crate::returns::check_past_ids(&request.past_cluster_ids)?;
        for (what, text) in [("name", &request.name), ("version", &request.version)] {
            let max = Child::TEXT_BYTES_MAX;
            if text.len() > max || text.chars().any(char::is_control) {
                return invalid(format!(
                    "the cluster's {what} is longer than {max} bytes or has control characters"
                ));
            }
        }
        for (what, ids) in [
            ("JWT keys", &request.jwt_key_ids),
            ("CAs", &request.x509_key_ids),
            ("retired CAs", &request.retired_x509_key_ids),
            ("roots", &request.root_ids),
        ] {
            let (count, max) = (ids.len(), Child::KEYS_MAX);
            if count > max {
                return invalid(format!(
                    "the cluster has {count} {what}; at most {max} are allowed"
                ));
            }
            let max = BundleAuthority::ID_BYTES_MAX;
            if ids.iter().any(|id| id.is_empty() || id.len() > max) {
                return invalid(format!(
                    "an ID among its {what} is empty or longer than {max} bytes"
                ));
            }
        }
        Ok(Self {
            child: Child {
                path: path.to_owned(),
                audit_checkpoints: of_downstream(&request.cluster_id, request.audit_checkpoints),
                cluster_id: request.cluster_id,
                name: request.name,
                version: request.version,
                trusted_roots: request
                    .trusted_roots
                    .map(|roots| TrustedRoots { ids: roots.ids })
                    .filter(TrustedRoots::is_within_limits),
                bundle_sequence: request.bundle_sequence,
                ..Child::default()
            },
            jwt_key_ids: request.jwt_key_ids,
            x509_key_ids: request.x509_key_ids,
            retired_x509_key_ids: request.retired_x509_key_ids,
            root_ids: request.root_ids,
            past_cluster_ids: request.past_cluster_ids,
        })
    }

    /// Validates a later request of the same stream.
    ///
    /// # Errors
    /// As [`ChildReport::new`]; also if the cluster ID has changed.
    pub(super) fn next(&self, request: AttachRequest) -> Result<Self, Status> {
        if request.cluster_id != self.child.cluster_id {
            return Err(Status::invalid_argument(
                "the cluster ID must not change within a stream",
            ));
        }
        Self::new(&self.child.path, request)
    }

    pub(super) fn cluster_id(&self) -> &str {
        &self.child.cluster_id
    }

    pub(super) fn past_cluster_ids(&self) -> &[String] {
        &self.past_cluster_ids
    }

    pub(super) fn has_same_roots(&self, other: &Self) -> bool {
        self.root_ids == other.root_ids
            && self.child.trusted_roots == other.child.trusted_roots
            && self.child.bundle_sequence == other.child.bundle_sequence
    }

    /// Whether the report differs from the recorded state, or the last contact is too long ago.
    pub(super) fn must_be_recorded(&self, directory: &Directory, node_id: u64, now: i64) -> bool {
        let Some(known) = directory.child(&self.child.path, &self.child.cluster_id) else {
            return true;
        };
        let report = self.record(directory, node_id);
        let may_wait =
            !known.audit_checkpoints.is_empty() && now < known.last_seen + CHECKPOINTS_INTERVAL;
        let same = Child {
            first_seen: 0,
            last_seen: 0,
            tainted_key_ids: Vec::new(),
            standing: 0,
            replaceable_until: 0,
            audit_checkpoints: if may_wait { &report } else { known }
                .audit_checkpoints
                .clone(),
            ..(**known).clone()
        };
        self.changes_standing(directory, known, now)
            || same != report
            || known.last_seen + CONTACT_INTERVAL <= now
            || self.drops_keys(directory, now)
            || self.changes_cas(directory, now)
    }

    fn changes_standing(&self, directory: &Directory, known: &Child, now: i64) -> bool {
        !known.is_current()
            && self.succession(directory, now).is_some_and(|succession| {
                let recorded = Vec::from_iter(directory.children_of(&known.path));
                succession.decide(&self.child, &recorded, now).0 != known.standing()
            })
    }

    fn succession(&self, directory: &Directory, now: i64) -> Option<Succession> {
        let succession =
            || clusters::succession(directory, &self.child, &self.past_cluster_ids, now);
        directory.cluster().is_upgraded().then(succession)
    }

    /// Whether the bundle has keys that the cluster published and no longer reports.
    fn drops_keys(&self, directory: &Directory, now: i64) -> bool {
        let mut keys = directory.federation().authorities();
        keys.any(|key| key.is_unused(&self.child, &self.jwt_key_ids, now))
    }

    /// Whether the report changes which of the CA certificates are still in use.
    fn changes_cas(&self, directory: &Directory, now: i64) -> bool {
        let (needed, retired) = (&self.x509_key_ids, &self.retired_x509_key_ids);
        let mut cas = directory.downstream_cas();
        !needed.is_empty()
            && cas.any(|ca| ca.needs_release_change(&self.child, needed, retired, now))
    }

    /// The command that records the report.
    pub(super) fn command(&self, directory: &Directory, node_id: u64, now: i64) -> NoteChild {
        let drops_keys = self.drops_keys(directory, now);
        let cas = self.changes_cas(directory, now);
        NoteChild {
            child: Some(self.record(directory, node_id)),
            succession: self.succession(directory, now),
            reports_jwt_keys: drops_keys,
            jwt_key_ids: if drops_keys {
                self.jwt_key_ids.clone()
            } else {
                Vec::new()
            },
            retired_x509_key_ids: if cas {
                self.retired_x509_key_ids.clone()
            } else {
                Vec::new()
            },
            x509_key_ids: if cas {
                self.x509_key_ids.clone()
            } else {
                Vec::new()
            },
        }
    }

    fn record(&self, directory: &Directory, node_id: u64) -> Child {
        let entry = directory.downstream_entry(&self.child.path);
        Child {
            audit_checkpoints: checkpoints_to_keep(directory, &self.child),
            entry_id: entry.map(|entry| entry.id.to_string()).unwrap_or_default(),
            node_id,
            newest_root: newest_root(directory, &self.root_ids),
            trusted_roots: self
                .child
                .trusted_roots
                .clone()
                .filter(|_| directory.cluster().is_upgraded()),
            bundle_sequence: self
                .child
                .bundle_sequence
                .filter(|_| directory.cluster().is_upgraded())
                .map(|reported| directory.awaited_bundle_up_to(reported)),
            ..self.child.clone()
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use chancery_raft_store::model::{AuthorityKind, Entry};
    use chancery_raft_store::view::Table;
    use prost::Message;
    use tonic::Code;

    use super::*;

    const CLUSTER: &str = "5f0f1a52-5d6e-4d7a-9b0a-0d3b1c1e2f30";
    const NOW: i64 = 1_000_000;

    fn request() -> AttachRequest {
        AttachRequest {
            cluster_id: CLUSTER.into(),
            name: "payments".into(),
            version: "1".into(),
            jwt_key_ids: vec!["k".into()],
            ..AttachRequest::default()
        }
    }

    fn put(directory: &mut Directory, table: Table, key: &[u8], row: &impl Message) {
        let row = row.encode_to_vec();
        directory.absorb_row(&table.key(key), Some(&row)).unwrap();
    }

    #[test]
    fn new_invalid_field_is_named() {
        let refused = |change: &dyn Fn(&mut AttachRequest)| {
            let mut request = request();
            change(&mut request);
            let status = ChildReport::new("/nested", request).unwrap_err();
            assert_eq!(status.code(), Code::InvalidArgument);
            status.message().to_owned()
        };
        assert!(refused(&|r| r.cluster_id.clear()).contains("UUID"));
        assert!(refused(&|r| r.cluster_id.make_ascii_uppercase()).contains("UUID"));
        assert!(refused(&|r| r.name = "x".repeat(65)).contains("name"));
        assert!(refused(&|r| r.version = "\u{1b}[2J".into()).contains("version"));
        assert!(refused(&|r| r.jwt_key_ids = vec!["k".into(); 4097]).contains("4097"));
        assert!(refused(&|r| r.jwt_key_ids = vec!["k".repeat(256)]).contains("255"));
        assert!(refused(&|r| r.x509_key_ids = vec![String::new()]).contains("CAs"));
        assert!(refused(&|r| r.retired_x509_key_ids = vec![String::new()]).contains("retired"));
        assert!(refused(&|r| r.root_ids = vec![String::new()]).contains("roots"));
        let report = ChildReport::new("/nested", request()).unwrap();
        let other = AttachRequest {
            cluster_id: CLUSTER.replace('5', "6"),
            ..request()
        };
        assert!(report.next(other).is_err());
        assert_eq!(report.next(request()).unwrap(), report);
    }

    #[test]
    fn must_be_recorded_only_after_changes_or_interval() {
        let report = ChildReport::new("/nested", request()).unwrap();
        let mut directory = Directory::default();
        let entry = Entry {
            id: "e".into(),
            sequence: 1,
            spiffe_path: "/nested".into(),
            downstream: true,
            ..Entry::default()
        };
        put(&mut directory, Table::Entries, b"e", &entry);
        assert!(report.must_be_recorded(&directory, 1, NOW));
        let child = Child {
            first_seen: NOW - 900,
            last_seen: NOW - 299,
            ..report.record(&directory, 1)
        };
        let mut row = b"/nested\0".to_vec();
        row.extend_from_slice(CLUSTER.as_bytes());
        put(&mut directory, Table::Children, &row, &child);
        assert!(!report.must_be_recorded(&directory, 1, NOW));
        assert!(
            report.must_be_recorded(&directory, 2, NOW),
            "attached to another node"
        );
        assert!(
            report.must_be_recorded(&directory, 1, NOW + 1),
            "five minutes later"
        );
        let renamed = AttachRequest {
            name: "pay".into(),
            ..request()
        };
        assert!(
            report
                .next(renamed)
                .unwrap()
                .must_be_recorded(&directory, 1, NOW)
        );
        let key = BundleAuthority {
            kind: AuthorityKind::Jwt.into(),
            id: "given-up".into(),
            publisher: "/nested".into(),
            cluster_id: CLUSTER.into(),
            recorded_at: NOW - 59,
            ..BundleAuthority::default()
        };
        put(&mut directory, Table::BundleAuthorities, b"k", &key);
        assert!(
            !report.must_be_recorded(&directory, 1, NOW),
            "the report may be older than the key"
        );
        put(
            &mut directory,
            Table::BundleAuthorities,
            b"k",
            &BundleAuthority {
                recorded_at: NOW - 60,
                ..key
            },
        );
        assert!(report.must_be_recorded(&directory, 1, NOW));
    }
}
