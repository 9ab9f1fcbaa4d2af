//! When an agent whose SVID has expired may return with the key of that SVID.

use prost::Message;

use super::{Agent, Cluster, Entry, Origin, OriginKind, PendingSvid};
use crate::command::{Refusal, ReturnProof};

/// The node of a downstream cluster that an agent stands for.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct DownstreamMember {
    /// Id of that cluster.
    #[prost(string, tag = "1")]
    pub cluster_id: String,
    /// Id of the node in that cluster.
    #[prost(uint64, tag = "2")]
    pub node_id: u64,
    /// Its downstream entry.
    #[prost(string, tag = "3")]
    pub entry_id: String,
    /// That cluster has removed the node.
    #[prost(bool, tag = "4")]
    pub removed: bool,
    /// Its SVID is refused too. Not for the nodes from before a restore, which may have been a drill.
    #[prost(bool, tag = "5")]
    pub refused: bool,
    /// Path of the agent of the member that vouched for it; empty if it was enrolled.
    #[prost(string, tag = "6")]
    pub vouched_by: String,
    /// An administrator has reported it as stolen, so its cluster is to remove it.
    #[prost(bool, tag = "7")]
    pub is_stolen: bool,
    /// It may be a thief's, and gets no SVID of its downstream entry until a person confirms it.
    #[prost(bool, tag = "8")]
    pub is_unconfirmed: bool,
    /// If it is stolen: the seconds after which its cluster is to revoke the old keys, whoever still holds SVIDs of them.
    #[prost(uint32, optional, tag = "9")]
    pub force_after: Option<u32>,
}

impl DownstreamMember {
    /// Whether both are the same node.
    pub fn is(&self, other: &Self) -> bool {
        (&self.cluster_id, self.node_id) == (&other.cluster_id, other.node_id)
    }

    /// The origin of the agents that this node of a department gets by vouching.
    pub(crate) fn origin(&self, department: &str) -> Origin {
        let id = format!("{department}/{}.{}", self.cluster_id, self.node_id);
        Origin::new(OriginKind::Enrolment, id)
    }
}

impl Cluster {
    /// Whether returns wait for an administrator, because a restore or a recovery may have lost bans.
    pub fn are_returns_paused(&self) -> bool {
        self.past_epochs
            .last()
            .is_some_and(|past| !past.returns_allowed)
    }
}

impl Agent {
    /// Whether it attested only once, as a node that its downstream cluster has since removed.
    pub fn is_removed_node(&self) -> bool {
        !self.can_reattest && self.member.as_ref().is_some_and(|member| member.refused)
    }

    /// Whether it is a server that its downstream cluster no longer has, also if its SVID still counts.
    pub(crate) fn has_left_its_cluster(&self) -> bool {
        self.member.as_ref().is_some_and(|member| member.removed)
    }

    /// Seconds after the expiry of an SVID in which it may return. `default` is the configured value.
    pub fn return_window(&self, default: u32) -> u32 {
        match self.can_reattest || self.is_banned() || self.has_left_its_cluster() {
            true => 0,
            false => self.return_within.unwrap_or(default),
        }
    }

    /// Whether the window of any of its SVIDs is open at `now` (Unix seconds).
    pub fn may_return(&self, default: u32, now: i64) -> bool {
        let window = self.return_window(default);
        window > 0
            && self
                .return_keys()
                .any(|(_, end)| now <= end.saturating_add(window.into()))
    }

    /// Decides a return at `now` (Unix seconds). `entry` is the one that [`Agent::member`] names.
    ///
    /// # Errors
    /// Why it may not return.
    pub fn check_return(
        &self,
        proof: &ReturnProof,
        cluster: &Cluster,
        entry: Option<&Entry>,
        now: i64,
    ) -> Result<(), Refusal> {
        let recorded = self
            .return_keys()
            .filter(|(key, _)| *key == proof.key_sha256)
            .map(|(_, end)| end);
        let unrecorded = proof
            .signed_at
            .filter(|at| self.may_hold_unrecorded(*at))
            .map(|_| proof.expires_at);
        // First, so that only the agent learns anything about its record.
        let expires_at = recorded
            .max()
            .or(unrecorded)
            .or_else(|| self.expiry_by_lasting_key(proof))
            .ok_or(Refusal::ReturnKeyUnknown)?;
        let is_member = match &self.member {
            Some(member) => !member.removed && entry.is_some_and(|entry| entry.downstream),
            // The removal of an enrolled node that has not reported itself would go unnoticed.
            None => self.return_within.is_none(),
        };
        match self.return_window(proof.default_return_within) {
            _ if self.is_banned_for_good() => Err(Refusal::AgentBanned),
            _ if self.locked => Err(Refusal::AgentLocked),
            _ if !is_member => Err(Refusal::ReturnOfFormerMember),
            0 => Err(Refusal::ReturnsOff),
            window if now > expires_at.saturating_add(window.into()) => Err(Refusal::ReturnTooLate),
            _ if cluster.are_returns_paused() => Err(Refusal::ReturnsPaused),
            _ => Ok(()),
        }
    }

    /// SHA-256 of the keys of which one must accompany its lasting key. Empty unless the state was restored.
    pub fn former_keys_to_prove(&self) -> Vec<&[u8]> {
        let is_restored = self.pending.iter().any(|svid| svid.unrecorded().is_some());
        self.return_keys()
            .map(|(key, _)| key)
            .filter(|key| is_restored && key.len() == 32)
            .collect()
    }

    /// Whether the proof has its lasting key, from a disk that is at least as new as this record.
    fn accepts_lasting_key(&self, proof: &ReturnProof) -> bool {
        // Only older versions recorded no key, so the lasting key was created while the recorded SVID was in use.
        let is_newer = self.is_lasting_key_newer || self.return_key.is_empty();
        !self.lasting_key.is_empty()
            && self.lasting_key == proof.lasting_key
            && (is_newer
                || self
                    .former_keys_to_prove()
                    .contains(&proof.former_key.as_slice()))
    }

    /// The lasting key counts only while a restore has left the agent's present key unknown. Nothing proves the
    /// expiry of the SVID then, so this is the latest that the records allow.
    fn expiry_by_lasting_key(&self, proof: &ReturnProof) -> Option<i64> {
        let window = self.return_within.unwrap_or(proof.default_return_within);
        let open_until = self.expires_at.saturating_add(window.into());
        self.pending
            .iter()
            .filter(|svid| !svid.has_called)
            .filter_map(PendingSvid::unrecorded)
            .filter(|_| self.accepts_lasting_key(proof))
            .map(|signed| match *signed.start() <= open_until {
                true => proof.expires_at.min(*signed.end()),
                false => self.expires_at,
            })
            .max()
    }

    /// The recorded keys of its current and pending SVIDs, each with the SVID's expiry.
    fn return_keys(&self) -> impl Iterator<Item = (&[u8], i64)> {
        self.pending
            .iter()
            .map(|svid| (&svid.return_key[..], svid.expires_at))
            .chain([(&self.return_key[..], self.expires_at)])
            .filter(|(key, _)| !key.is_empty())
    }
}
