//! Invitations, join tokens and node tokens as one list.

use super::Directory;
use crate::apply::token_of_agent;
use crate::model::{Invitation, JoinToken, Lock};

/// A secret with which a machine or a person can join.
#[derive(Debug)]
pub struct Pending<'a> {
    /// Its SHA-256.
    pub sha256: &'a [u8],
    /// The kind of an invitation, `join-token`, `enrolment` or `node-token`.
    pub kind: &'static str,
    /// The path of a host, or the name of a department or a person; may be empty.
    pub name: &'a str,
    /// Unix seconds.
    pub expires_at: i64,
    /// How often it can still be used.
    pub uses_left: usize,
    /// Empty if it belongs to none.
    pub department: &'a str,
    /// As audit events name the caller; empty if an older version created the token.
    pub creator: &'a str,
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
                name: &i.name,
                expires_at: i.expires_at,
                uses_left: i.uses_left(),
                department: &i.department,
                creator: &i.inviter,
            });
        let of_agents = self
            .join_tokens
            .range(from.to_vec()..)
            .filter_map(|(_, token)| self.pending_token(token));
        let of_nodes = self
            .node_tokens
            .range(from.to_vec()..)
            .map(|(sha256, token)| Pending {
                sha256,
                kind: "node-token",
                name: "",
                expires_at: token.expires_at,
                uses_left: 1,
                department: "",
                creator: token.creator.as_ref().map_or("", |creator| &creator.id),
            });
        let mut found = Vec::from_iter(invitations.filter(&is_wanted).take(limit));
        found.extend(of_agents.filter(&is_wanted).take(limit));
        found.extend(of_nodes.filter(&is_wanted).take(limit));
        found.sort_by_key(|pending| pending.sha256);
        found.truncate(limit);
        found
    }

    /// The unused tokens of an enrolment are one item, with the lowest of their digests.
    fn pending_token<'a>(&'a self, token: &'a JoinToken) -> Option<Pending<'a>> {
        let alias = token
            .name
            .as_ref()
            .and_then(|claim| self.entry(&claim.alias_id));
        let mut pending = Pending {
            sha256: &token.sha256,
            kind: "join-token",
            name: alias.map_or("", |alias| &alias.spiffe_path),
            expires_at: token.expires_at,
            uses_left: 1,
            department: &token.department,
            creator: token.creator.as_ref().map_or("", |creator| &creator.id),
        };
        if let Some(department) = token
            .enrolled_department()
            .and_then(|name| self.departments.get(name))
        {
            let unused = department
                .enrolled
                .iter()
                .filter_map(|id| self.join_token(&token_of_agent(&self.entry(id)?.parent_path)?))
                .filter(|other| other.origin == token.origin);
            let digests = Vec::from_iter(unused.map(|other| &other.sha256));
            if digests.iter().any(|other| **other < token.sha256) {
                return None;
            }
            (pending.kind, pending.name, pending.uses_left) =
                ("enrolment", &department.name, digests.len().max(1));
        }
        Some(pending)
    }
}
