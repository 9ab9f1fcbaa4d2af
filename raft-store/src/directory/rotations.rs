//! The last rotation, and the authorities whose keys may be stolen.

use std::sync::Arc;

use super::Directory;
use crate::command::{Actor, BeginRotation, Breach};
use crate::model::{
    Agent, Authority, AuthorityKind, AuthorityStatus, DownstreamMember, Member, Rotations,
};

impl Directory {
    /// The last rotation and the removed servers.
    pub fn rotations(&self) -> &Rotations {
        &self.rotations
    }

    /// The authorities of all kinds.
    pub fn all_authorities(&self) -> impl Iterator<Item = &Arc<Authority>> {
        self.authorities.values()
    }

    /// The authorities that sign or will sign with a key in an HSM that its last confirmed backup lacks. Keys that
    /// last a week or less do not count, because nobody can back up each of them in time.
    pub fn authorities_without_hsm_backup(&self) -> impl Iterator<Item = &Arc<Authority>> {
        const WEEK: i64 = 7 * 86_400;
        use crate::model::AuthorityStatus::{Active, Prepared};
        self.all_authorities().filter(|a| {
            a.backend == "pkcs11"
                && matches!(a.status(), Prepared | Active)
                && a.expires_at.saturating_sub(a.issued_at) > WEEK + 3_600
                && Some(a.sequence) > self.cluster().hsm_backup_up_to
        })
    }

    /// Whether what this authority has signed gives no right, because its key may be stolen. Until an upgrade is
    /// finished, honest holders could not get their rights back, so it counts as before.
    pub fn is_stolen(&self, authority: &Authority) -> bool {
        authority.compromised && self.cluster().is_upgraded()
    }

    /// IDs of the roots in the trust bundle whose keys may be stolen.
    pub fn stolen_roots(&self) -> impl Iterator<Item = &String> {
        let own = self
            .authorities_of(AuthorityKind::X509)
            .filter(|a| self.is_stolen(a) && a.is_in_bundle());
        own.map(|a| &a.id).chain(self.federation().stolen_roots())
    }

    /// DER of the other roots in the trust bundle.
    pub fn unsuspected_roots(&self) -> Vec<Vec<u8>> {
        let own = self
            .authorities_of(AuthorityKind::X509)
            .filter(|a| !self.is_stolen(a) && a.is_in_bundle());
        let others = self
            .federation()
            .authorities()
            .filter(|a| a.kind() == AuthorityKind::X509 && !a.compromised);
        own.map(|a| a.certificate.clone())
            .chain(others.map(|a| a.der.clone()))
            .collect()
    }

    /// IDs of the upstream's roots that have left the bundle, but that hosts may trust at `now` (Unix seconds). A host
    /// whose SVID has expired does not count.
    pub fn roots_trusted_by_hosts(&self, now: i64) -> impl Iterator<Item = &String> {
        let is_alive = move |sequence: &u64| {
            self.agent_by_sequence(*sequence)
                .is_some_and(|a| now < a.expires_at)
        };
        self.authorities_of(AuthorityKind::X509)
            .filter(|a| a.has_lost_root && a.must_be_dropped())
            .filter(move |a| {
                a.trusted_by
                    .as_ref()
                    .is_none_or(|hosts| hosts.sequences.iter().any(is_alive))
            })
            .map(|a| &a.upstream_root)
    }

    /// The stolen servers of downstream clusters that could still get new keys from their fellow members.
    pub fn stolen_servers_to_remove(&self) -> impl Iterator<Item = &Arc<Agent>> {
        let paths = self
            .rotations
            .owed
            .iter()
            .flat_map(|owed| &owed.agent_paths);
        paths.filter_map(|path| self.agent(path)).filter(|stolen| {
            let Some(member) = stolen.member.as_ref().filter(|member| !member.removed) else {
                return false;
            };
            self.fellow_servers(stolen).any(|other| {
                let gets_keys = |own: &DownstreamMember| {
                    own.cluster_id == member.cluster_id && !own.removed && !own.is_unconfirmed
                };
                !other.is_banned() && other.member.as_deref().is_some_and(gets_keys)
            })
        })
    }

    /// The fellow members of stolen downstream servers that nobody here has confirmed or locked. Their own cluster could
    /// give them its keys, so it must not get a CA certificate of the new root yet. A server may appear more than once.
    pub fn servers_to_confirm(&self) -> impl Iterator<Item = &Arc<Agent>> {
        let owed = self.rotations.owed.iter();
        owed.flat_map(|owed| &owed.agent_paths)
            .filter_map(|path| self.agent(path))
            .filter_map(|stolen| Some((stolen, stolen.member.as_deref()?)))
            .flat_map(move |(stolen, member)| {
                let is_in_doubt = move |own: &DownstreamMember| {
                    own.cluster_id == member.cluster_id && own.is_unconfirmed && !own.removed
                };
                self.fellow_servers(stolen).filter(move |other| {
                    !other.is_banned() && other.member.as_deref().is_some_and(is_in_doubt)
                })
            })
    }

    /// See [`Rotations::check_decider`].
    ///
    /// # Errors
    /// `apply` would refuse this caller's decision about servers.
    pub fn check_decider(&self, called: u64, caller: &Actor) -> Result<(), Breach> {
        let members = Vec::from_iter(self.members().map(|member| &**member));
        self.rotations.check_decider(&members, called, caller)
    }

    /// See [`Rotations::stolen_addresses`].
    pub fn stolen_addresses(&self) -> Vec<String> {
        let members = Vec::from_iter(self.members().map(|member| &**member));
        let stolen = self.rotations.stolen_addresses(&members);
        stolen.into_iter().map(str::to_owned).collect()
    }

    /// The command of the rotation that stolen servers need, once they cannot get its keys.
    pub fn due_rotation(&self) -> Option<&BeginRotation> {
        let owed = self.rotations.owed.as_ref()?;
        let is_due = !owed.awaits_pin
            && owed.node_ids.iter().all(|id| self.member(*id).is_none())
            && self.stolen_servers_to_remove().next().is_none()
            && self.servers_to_confirm().next().is_none();
        is_due.then_some(&owed.begin)
    }

    /// Whether an invitation or an unused join token exists.
    pub fn has_invitations_or_tokens(&self) -> bool {
        !self.join_tokens.is_empty() || self.invitations().next().is_some()
    }

    /// Whether an X.509 authority signs whose key may be stolen.
    pub fn signs_with_stolen_ca(&self) -> bool {
        let mut all = self.authorities_of(AuthorityKind::X509);
        all.any(|a| self.is_stolen(a) && a.status() == AuthorityStatus::Active)
    }

    /// The members that a person must confirm before the open rotation gives them new keys.
    pub fn unconfirmed_members(&self) -> impl Iterator<Item = &Arc<Member>> {
        let open = self.rotations.after_theft();
        self.members()
            .filter(move |member| open.is_some_and(|open| !open.confirms(member)))
    }

    /// The version of the trust bundle to record for a downstream cluster that has `reported` this one. Only the
    /// versions count that a rotation waits for, so that other changes of the bundle cause no writes.
    pub fn awaited_bundle_up_to(&self, reported: u64) -> u64 {
        self.all_authorities()
            .filter(|a| a.status() == AuthorityStatus::Prepared || a.has_left_bundle())
            .filter_map(|a| Some(a.changed?.bundle_sequence))
            .filter(|awaited| *awaited <= reported)
            .max()
            .unwrap_or(0)
    }
}
