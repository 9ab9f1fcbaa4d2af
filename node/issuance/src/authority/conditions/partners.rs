//! Finds authorities that sign before every federation partner has fetched them. A partner fetches
//! the bundle once in each refresh hint.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use chancery_raft_store::Directory;
use chancery_raft_store::model::{Authority, AuthorityKind, AuthorityStatus, MemberRole};
use chancery_telemetry::rfc3339;

use crate::authority::plan::{made_at, notice};

/// The partners of a node with a bundle endpoint.
pub(super) struct Partners {
    /// The refresh hint in seconds.
    hint: i64,
    /// Members that founded the cluster. The state forgets that at the first change of members.
    founders: BTreeSet<u64>,
}

impl Partners {
    pub(super) fn new(refresh_hint: Duration) -> Self {
        Self {
            hint: i64::try_from(refresh_hint.as_secs()).unwrap_or(i64::MAX),
            founders: BTreeSet::new(),
        }
    }

    /// Subjects and causes of `partners_learn_late` at `now` (Unix seconds).
    pub(super) fn late(&mut self, directory: &Directory, now: i64) -> BTreeMap<String, String> {
        // The founder of a restored cluster has partners already.
        let is_new = directory.cluster().past_epochs.is_empty();
        let founders = directory
            .members()
            .filter(|m| is_new && m.wanted() == MemberRole::Founding);
        self.founders.extend(founders.map(|member| member.node_id));
        let hint = self.hint;
        let mut found = BTreeMap::new();
        let kinds = AuthorityKind::ALL.into_iter();
        let all = kinds.flat_map(|kind| directory.authorities_of(kind));
        for authority in all.filter(|a| a.status() == AuthorityStatus::Active && a.is_in_bundle()) {
            let (kind, notice) = (authority.kind().title(), notice(authority));
            if hint > notice {
                let cause = format!(
                    "the next {kind} authority signs {notice} s after it enters the bundle, but the \
                     refresh hint lets partners wait {hint} s between fetches"
                );
                found.entry("refresh_hint".to_owned()).or_insert(cause);
            }
            let known_at = made_at(authority).saturating_add(hint);
            if now < known_at && !self.is_initial(authority, directory) {
                let owner = match authority.node_id {
                    0 => "the cluster".to_owned(),
                    node => format!("node {node}"),
                };
                let (id, known_at) = (&authority.id, rfc3339(known_at));
                let cause = format!(
                    "{owner} signs with the new {kind} authority {id}, which partners may not have until {known_at}"
                );
                found.entry(owner).or_insert(cause);
            }
        }
        found
    }

    /// Whether an authority was created with the cluster, so that no partner has an earlier bundle.
    fn is_initial(&self, authority: &Authority, directory: &Directory) -> bool {
        // Each founding member creates its own first authority.
        let is_founder = self.founders.contains(&authority.node_id);
        let mut others = directory.authorities_of(authority.kind());
        !others
            .any(|a| a.sequence < authority.sequence && (!is_founder || a.slot == authority.slot))
    }
}
