//! Invitations, join tokens and node tokens as one list.

use super::Directory;
use crate::model::{Invitation, Lock};

/// A secret with which a machine or a person can join.
#[derive(Debug)]
pub struct Pending<'a> {
    /// Its SHA-256.
    pub sha256: &'a [u8],
    /// The kind of an invitation, `join-token` or `node-token`.
    pub kind: &'static str,
    /// Unix seconds.
    pub expires_at: i64,
    /// Empty if it belongs to none.
    pub department: &'a str,
}

impl Directory {
    /// Invitation by the digest of its secret.
    pub fn invitation(&self, sha256: &[u8]) -> Option<&Invitation> {
        self.invitations.get(sha256)
    }

    /// Every invitation, also used and expired ones.
    pub fn invitations(&self) -> impl Iterator<Item = &Invitation> {
        self.invitations.values()
    }

    /// The invitations that this lock or rekey would revoke.
    pub fn invitations_ended_by<'a>(
        &'a self,
        lock: &'a Lock,
    ) -> impl Iterator<Item = &'a Invitation> {
        self.invitations()
            .filter(|invitation| invitation.is_ended_by(lock))
    }

    /// The first `limit` wanted ones whose digest is `from` or greater, in that order.
    pub fn pending(
        &self,
        from: &[u8],
        limit: usize,
        is_wanted: impl Fn(&Pending<'_>) -> bool,
    ) -> Vec<Pending<'_>> {
        let invitations = self
            .invitations
            .range(from.to_vec()..)
            .map(|(sha256, i)| Pending {
                sha256,
                kind: i.kind().as_str(),
                expires_at: i.expires_at,
                department: &i.department,
            });
        let of_agents =
            self.join_tokens
                .range(from.to_vec()..)
                .map(|(sha256, (end, department, ..))| Pending {
                    sha256,
                    kind: "join-token",
                    expires_at: *end,
                    department,
                });
        let of_nodes = self
            .node_tokens
            .range(from.to_vec()..)
            .map(|(sha256, end)| Pending {
                sha256,
                kind: "node-token",
                expires_at: *end,
                department: "",
            });
        let mut found = Vec::from_iter(invitations.filter(&is_wanted).take(limit));
        found.extend(of_agents.filter(&is_wanted).take(limit));
        found.extend(of_nodes.filter(&is_wanted).take(limit));
        found.sort_by_key(|pending| pending.sha256);
        found.truncate(limit);
        found
    }
}
