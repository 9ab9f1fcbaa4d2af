//! Manual rotation of authorities: prepare, activate, taint, revoke.
//!
//! After a compromise, an administrator cannot wait for the schedule. The four steps can follow
//! each other at once, each on any node; the planner (`plan`) continues from the result.
//!
//! Every step is a command that `apply` decides on, so that of two administrators one wins. An
//! authority becomes active only when every recently seen member has proved that it can use the
//! key, and leaves the trust bundle only when no such member serves an SVID of it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use chancery_cluster::ProposeError;
use chancery_cluster::state_handle::StateHandle;
use chancery_cluster::status::Members;
use chancery_cluster::time::ClockError;
use chancery_raft_store::Refusal;
use chancery_raft_store::command::{AbandonKey, Actor, AuthorityName, Breach, Command};
use chancery_raft_store::model::{Authority, AuthorityKind, AuthorityStatus, KeyIntent};
use tokio::sync::broadcast::error::RecvError;
use tokio::time::Instant;

use super::ca_keys::CaKeys;
use super::commands::begin_key;
use super::events::log_activated;
use super::plan;
use super::plan::nodes;

/// How often a waiting step checks again. Members' status changes without a change of the state.
const LOOK_AGAIN: Duration = Duration::from_millis(100);

/// Members that were seen within this time count.
const SEEN_WITHIN: Duration = Duration::from_secs(plan::PROVERS_SEEN_WITHIN.unsigned_abs());

/// The authorities of a kind that concern this node, by status.
#[derive(Clone, Debug, Default)]
pub struct Slot {
    /// The active one.
    pub active: Option<Arc<Authority>>,
    /// The next one.
    pub prepared: Option<Arc<Authority>>,
    /// Earlier ones that are still in the trust bundle, newest first.
    pub old: Vec<Arc<Authority>>,
    /// Earlier ones that were revoked.
    pub revoked: Vec<Arc<Authority>>,
}

impl Slot {
    /// The authorities in `slot`, and earlier ones that also `concern` this node.
    fn of(
        slot: &str,
        mut authorities: Vec<Arc<Authority>>,
        concern: impl Fn(&Authority) -> bool,
    ) -> Self {
        let mut found = Self::default();
        authorities.retain(|a| a.slot == slot || concern(a));
        authorities.sort_by_key(|a| std::cmp::Reverse(a.sequence));
        for authority in authorities {
            match authority.status() {
                AuthorityStatus::Active | AuthorityStatus::Prepared if authority.slot != slot => {}
                AuthorityStatus::Active => found.active = found.active.or(Some(authority)),
                AuthorityStatus::Prepared => found.prepared = found.prepared.or(Some(authority)),
                AuthorityStatus::Old => found.old.push(authority),
                // One that was never tainted was replaced before it signed anything.
                AuthorityStatus::Revoked if authority.tainted => found.revoked.push(authority),
                AuthorityStatus::Revoked | AuthorityStatus::Unspecified => {}
            }
        }
        found
    }
}

/// A JWT or WIT key in the trust bundle that does not belong to this node's slot.
#[derive(Clone, Debug)]
pub enum OtherKey {
    /// An authority of another node.
    OfNode(Arc<Authority>),
    /// A key that an administrator appended or a downstream server published.
    KeptElsewhere,
}

/// Why a step failed.
#[derive(Debug, thiserror::Error)]
pub enum StepFailed {
    /// There is no quorum, or no answer in time.
    #[error(transparent)]
    Write(#[from] ProposeError),
    /// The authority's state does not allow it.
    #[error("the state of the authority does not allow it: {0:?}")]
    Refused(Refusal),
    /// This caller may not take the step now.
    #[error("{0}")]
    Denied(Box<Breach>),
    /// The keys are in a shared token that this node does not have.
    #[error("nodes share the keys, in a key store that this node does not use; ask another node")]
    NoToken,
    /// Only the offline CA can certify the next authority.
    #[error(
        "the upstream CA is offline; use `chancery localauthority x509 request`, then `certify`"
    )]
    Offline,
    /// This node would give the authority wrong dates.
    #[error("this node does not create authorities now: {0}; ask another node")]
    Clock(ClockError),
    /// This node could not create the key.
    #[error("{0}")]
    Making(String),
    /// No key was recorded in time.
    #[error("no key was recorded in time; see this node's log")]
    NoKey,
    /// Another node is creating a key and did not finish in time.
    #[error("node {0} is generating a key and did not finish in time; try again")]
    OthersKey(u64),
    /// These members have not signed with the key yet.
    #[error("{} not signed with its key yet", nodes(.0, "has", "have"))]
    NotProved(BTreeSet<u64>),
    /// These members still serve a server SVID of the authority.
    #[error("{} a server SVID of it", nodes(.0, "still serves", "still serve"))]
    StillServed(BTreeSet<u64>),
    /// The step waits for these members, which cannot take part while their clocks are wrong.
    #[error(
        "{} a wrong clock; correct it, or stop the server on that machine",
        nodes(.0, "has", "have")
    )]
    WrongClocks(BTreeSet<u64>),
}

/// Carries out an administrator's steps on this node. Cheap to clone.
#[derive(Clone)]
pub struct ManualRotation {
    state: StateHandle,
    members: Members,
    ca_keys: CaKeys,
    has_offline_ca: bool,
    actor: Actor,
}

impl ManualRotation {
    /// Rotates the authorities that concern this node.
    pub fn new(
        state: StateHandle,
        members: Members,
        ca_keys: CaKeys,
        has_offline_ca: bool,
    ) -> Self {
        Self {
            has_offline_ca,
            state,
            members,
            ca_keys,
            actor: Actor::automatic(),
        }
    }

    /// The same for an administrator, whom the audit log names for each step.
    #[must_use]
    pub fn by(&self, actor: &Actor) -> Self {
        let actor = actor.clone();
        Self {
            actor,
            ..self.clone()
        }
    }

    /// The signing keys of this node.
    pub fn ca_keys(&self) -> &CaKeys {
        &self.ca_keys
    }

    /// The slot for the steps, and whether nodes share authorities. During a change of scope it is
    /// the old slot, until the new one has an active authority.
    fn slot_name(&self, kind: AuthorityKind) -> (String, bool) {
        let me = self.state.consensus().me();
        let directory = self.state.local();
        let shared = self.ca_keys.shares(directory.cluster());
        let name = |shared: bool| plan::slot(kind, (!shared).then_some(me));
        let authorities = directory.authorities(kind);
        let signs = |slot: &str| {
            let mut all = authorities.iter();
            all.any(|a| a.slot == slot && a.status() == AuthorityStatus::Active)
        };
        let moves = !signs(&name(shared)) && signs(&name(!shared));
        (name(shared != moves), shared)
    }

    /// The authorities of a kind that concern this node, from local state. Shared ones concern
    /// every node. Those of single nodes concern all nodes that share authorities now, and those
    /// of former members concern every node.
    pub fn slot(&self, kind: AuthorityKind) -> Slot {
        let (name, shared) = self.slot_name(kind);
        let directory = self.state.local();
        let concerns = |a: &Authority| shared || directory.member(a.node_id).is_none();
        Slot::of(&name, directory.authorities(kind), concerns)
    }

    /// A JWT or WIT key in the trust bundle that does not belong to this node's slot.
    pub fn other_key(&self, kind: AuthorityKind, id: &str) -> Option<OtherKey> {
        let directory = self.state.local();
        let own = directory.authorities(kind);
        let own = own
            .into_iter()
            .find(|a| a.id == id && a.status() != AuthorityStatus::Revoked);
        if let Some(own) = own {
            return Some(OtherKey::OfNode(own));
        }
        let foreign = directory.federation().authorities_of(kind);
        foreign
            .iter()
            .any(|a| a.id == id)
            .then_some(OtherKey::KeptElsewhere)
    }

    fn can_create_shared(&self) -> bool {
        let (scope, backend) = (
            self.state.local().cluster().authority_scope(),
            self.ca_keys.signer().kind(),
        );
        plan::can_create_shared(scope, backend.can_share(), backend.can_copy())
    }

    /// Recently seen members, whose agreement is required.
    fn lately(&self) -> BTreeSet<u64> {
        let seen = self.members.seen_within(SEEN_WITHIN);
        let directory = self.state.local();
        seen.into_iter()
            .filter(|id| directory.member(*id).is_some())
            .collect()
    }

    /// The error of a step whose wait for `members` timed out. It names wrong clocks first,
    /// because `otherwise` would send the administrator to the HSM or the log.
    fn failed_at(
        &self,
        members: BTreeSet<u64>,
        otherwise: fn(BTreeSet<u64>) -> StepFailed,
    ) -> StepFailed {
        let mut wrong = members.clone();
        wrong.retain(|id| self.members.has_wrong_clock(*id));
        match wrong.is_empty() {
            true => otherwise(members),
            false => StepFailed::WrongClocks(wrong),
        }
    }

    async fn write(&self, command: Command) -> Result<(), StepFailed> {
        let outcome = self.state.propose_for(&self.actor, command).await?;
        if let Some(breach) = &outcome.breach {
            return Err(StepFailed::Denied(Box::new(breach.clone())));
        }
        outcome.accepted().map(drop).map_err(StepFailed::Refused)
    }

    /// Creates the next authority of a kind on this node and publishes it in the trust bundle. It
    /// replaces one that was prepared before.
    ///
    /// # Errors
    /// [`StepFailed`]; a key that was begun is cancelled, so that a retry can begin.
    pub async fn prepare(
        &self,
        kind: AuthorityKind,
        until: Instant,
    ) -> Result<Arc<Authority>, StepFailed> {
        let (slot, _) = self.slot_name(kind);
        if self.has_offline_ca
            && kind == AuthorityKind::X509
            && !plan::has_own_roots(self.state.local().authorities_of(kind).map(|a| &**a))
        {
            return Err(StepFailed::Offline);
        }
        if !KeyIntent::is_of_one_node(&slot) && !self.can_create_shared() {
            return Err(StepFailed::NoToken);
        }
        if let Err(wrong @ (ClockError::Wrong { .. } | ClockError::Tied)) =
            self.state.consensus().checked_now_ms()
        {
            return Err(StepFailed::Clock(wrong));
        }
        self.state
            .consensus()
            .ensure_not_behind()
            .map_err(StepFailed::Clock)?;
        let epoch = loop {
            let intent = self.state.local().intent(&slot).cloned();
            let intent = intent.unwrap_or_default();
            if intent.node_id != 0 {
                let closed = self
                    .watch(until, || {
                        let directory = self.state.local();
                        let now = directory.intent(&slot)?;
                        (now.node_id == 0 || now.epoch != intent.epoch).then_some(())
                    })
                    .await;
                closed.ok_or(StepFailed::OthersKey(intent.node_id))?;
                continue;
            }
            let epoch = intent.epoch + 1;
            self.ca_keys.set_ordered(&slot, epoch);
            match self
                .write(begin_key(&self.state, &self.ca_keys, &slot, epoch))
                .await
            {
                Ok(()) => break epoch,
                // Another step was first. The local state now shows which.
                Err(StepFailed::Refused(Refusal::Conflict)) if Instant::now() < until => {}
                Err(error) => return Err(error),
            }
        };
        let made = self
            .watch(until, || {
                let recorded = self
                    .state
                    .local()
                    .authorities(kind)
                    .into_iter()
                    .find(|a| a.slot == slot && a.epoch == epoch);
                match (recorded, self.ca_keys.creation_failed(&slot, epoch)) {
                    (Some(authority), _) => Some(Ok(authority)),
                    (None, Some(why)) => Some(Err(StepFailed::Making(why))),
                    (None, None) => None,
                }
            })
            .await
            .unwrap_or(Err(StepFailed::NoKey));
        if made.is_err() {
            // This is refused if the key was recorded at the last moment, which is fine.
            let _ = self
                .write(Command::AbandonKey(AbandonKey { slot, epoch }))
                .await;
        }
        made
    }

    /// Activates a prepared authority as soon as every recently seen member has proved that it can
    /// use the key.
    ///
    /// # Errors
    /// [`StepFailed::NotProved`] names the members that have not.
    pub async fn activate(&self, authority: &Authority, until: Instant) -> Result<(), StepFailed> {
        let waiting_for = || {
            let (members, me) = (
                self.ca_keys.provers(&self.state),
                self.state.consensus().me(),
            );
            let directory = self.state.local();
            let latest = directory
                .authorities_of(authority.kind())
                .find(|a| a.id == authority.id);
            let mut missing =
                members.missing(latest.map_or(authority, |a| a), plan::PROVERS_SEEN_WITHIN);
            // This node may have recorded its proof before it restarted.
            let mode = self.ca_keys.mode(directory.cluster());
            let takes_part =
                !(authority.kind().signs_tokens() && self.ca_keys.asks_others(authority));
            if takes_part
                && !self
                    .ca_keys
                    .can_sign(authority, mode, self.state.own_clock())
            {
                missing.insert(me);
            }
            missing
        };
        let all = self
            .watch(until, || waiting_for().is_empty().then_some(()))
            .await;
        all.ok_or_else(|| self.failed_at(waiting_for(), StepFailed::NotProved))?;
        let command = match self.state.local().cluster().is_upgraded() {
            true => Command::ReplaceAuthority(authority.name()),
            false => Command::ActivateAuthority(authority.name()),
        };
        self.write(command).await?;
        log_activated(&self.state, authority);
        Ok(())
    }

    /// Taints an old authority, so that everything it signed is replaced.
    ///
    /// # Errors
    /// [`StepFailed`].
    pub async fn taint(&self, authority: &Authority) -> Result<(), StepFailed> {
        self.write(Command::TaintAuthority(authority.name())).await
    }

    /// Removes a tainted authority from the trust bundle as soon as no recently seen member serves
    /// an SVID of it. A stock agent that receives an SVID with an unknown root exits.
    ///
    /// # Errors
    /// [`StepFailed::StillServed`] names the members that do.
    pub async fn revoke(&self, authority: &Authority, until: Instant) -> Result<(), StepFailed> {
        if authority.tainted {
            self.none_serves(|| BTreeSet::from([authority.id.clone()]), until)
                .await?;
        }
        self.write(Command::RevokeAuthority(authority.name())).await
    }

    /// Taints a key of an administrator or a downstream server.
    ///
    /// # Errors
    /// [`StepFailed`].
    pub async fn taint_kept_elsewhere(
        &self,
        kind: AuthorityKind,
        id: &str,
    ) -> Result<(), StepFailed> {
        self.write(Command::TaintAuthority(named(kind, id))).await
    }

    /// Removes a tainted key of an administrator or a downstream server from the trust bundle.
    ///
    /// # Errors
    /// [`StepFailed`].
    pub async fn revoke_kept_elsewhere(
        &self,
        kind: AuthorityKind,
        id: &str,
    ) -> Result<(), StepFailed> {
        self.write(Command::RevokeAuthority(named(kind, id))).await
    }

    /// Taints a root of the upstream CA, and the old authorities below it. The leader marks those
    /// that other nodes still use (`upstream_bundle`).
    ///
    /// # Errors
    /// [`StepFailed`].
    pub async fn taint_root(&self, id: &str) -> Result<(), StepFailed> {
        self.write(Command::TaintAuthority(named(AuthorityKind::X509, id)))
            .await?;
        let mut below = self.state.local().authorities(AuthorityKind::X509);
        below.retain(|a| a.upstream_root == id && a.status() == AuthorityStatus::Old && !a.tainted);
        for authority in &below {
            match self.write(Command::TaintAuthority(authority.name())).await {
                // The leader was faster, or the authority has expired.
                Ok(()) | Err(StepFailed::Refused(Refusal::AlreadyTainted | Refusal::NotFound)) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Removes a tainted root of the upstream CA from the trust bundle, as soon as no recently seen
    /// member serves an SVID under it.
    ///
    /// # Errors
    /// [`StepFailed::StillServed`] names the members that do.
    pub async fn revoke_root(&self, id: &str, until: Instant) -> Result<(), StepFailed> {
        let below = || {
            let all = self.state.local().authorities(AuthorityKind::X509);
            let below = all.iter().filter(|a| a.upstream_root == id);
            below.map(|a| a.id.clone()).collect()
        };
        self.none_serves(below, until).await?;
        self.write(Command::RevokeAuthority(named(AuthorityKind::X509, id)))
            .await
    }

    /// Waits until no recently seen member serves a server SVID of these authorities.
    async fn none_serves(
        &self,
        authorities: impl Fn() -> BTreeSet<String>,
        until: Instant,
    ) -> Result<(), StepFailed> {
        let serving = || {
            let (lately, authorities) = (self.lately(), authorities());
            let directory = self.state.local();
            directory
                .members()
                .filter(|m| lately.contains(&m.node_id))
                .filter(|m| authorities.contains(&m.server_svid_issuer))
                .map(|m| m.node_id)
                .collect::<BTreeSet<_>>()
        };
        let none = self
            .watch(until, || serving().is_empty().then_some(()))
            .await;
        none.ok_or_else(|| self.failed_at(serving(), StepFailed::StillServed))
    }

    /// Calls `look` now and after each change of the state, until it returns a value or the time is
    /// over.
    async fn watch<T>(&self, until: Instant, mut look: impl FnMut() -> Option<T>) -> Option<T> {
        let mut feed = self.state.registry().subscribe();
        loop {
            if let Some(found) = look() {
                return Some(found);
            }
            let now = Instant::now();
            if now >= until {
                return None;
            }
            let step = until.min(now + LOOK_AGAIN);
            // Any change, and a timeout, is a reason to look again.
            if let Ok(Err(RecvError::Closed)) = tokio::time::timeout_at(step, feed.recv()).await {
                return None;
            }
        }
    }
}

fn named(kind: AuthorityKind, id: &str) -> AuthorityName {
    AuthorityName {
        kind: kind.into(),
        id: id.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn authority(epoch: u64, status: AuthorityStatus, tainted: bool) -> Arc<Authority> {
        let mut authority = Authority {
            id: epoch.to_string(),
            slot: "x509".into(),
            epoch,
            sequence: epoch,
            tainted,
            ..Authority::default()
        };
        authority.set_status(status);
        Arc::new(authority)
    }

    #[test]
    fn of_sorts_authorities_by_status() {
        let of_node = |sequence: u64, status: AuthorityStatus| {
            Arc::new(Authority {
                slot: "x509/node-2".into(),
                node_id: 2,
                ..(*authority(sequence, status, false)).clone()
            })
        };
        let all = vec![
            authority(1, AuthorityStatus::Revoked, true),
            authority(2, AuthorityStatus::Old, true),
            authority(3, AuthorityStatus::Old, false),
            authority(4, AuthorityStatus::Revoked, false),
            authority(5, AuthorityStatus::Active, false),
            authority(6, AuthorityStatus::Prepared, false),
            of_node(7, AuthorityStatus::Old),
            of_node(8, AuthorityStatus::Prepared),
            of_node(9, AuthorityStatus::Active),
        ];
        let slot = Slot::of("x509", all.clone(), |_| false);
        let ids = |of: &[Arc<Authority>]| of.iter().map(|a| a.id.clone()).collect::<Vec<_>>();
        assert_eq!(slot.active.map(|a| a.epoch), Some(5));
        assert_eq!(slot.prepared.map(|a| a.epoch), Some(6));
        assert_eq!(ids(&slot.old), ["3", "2"], "the newest first");
        assert_eq!(ids(&slot.revoked), ["1"], "not one that only gave way");

        let slot = Slot::of("x509", all, |_| true);
        assert_eq!(slot.active.map(|a| a.epoch), Some(5), "not another's");
        assert_eq!(slot.prepared.map(|a| a.epoch), Some(6), "not another's");
        assert_eq!(ids(&slot.old), ["7", "3", "2"]);
    }

    #[test]
    fn display_names_missing_members() {
        let one = StepFailed::NotProved([2].into()).to_string();
        assert_eq!(one, "node 2 has not signed with its key yet");
        let two = StepFailed::StillServed([2, 3].into()).to_string();
        assert_eq!(two, "nodes 2, 3 still serve a server SVID of it");
    }
}
