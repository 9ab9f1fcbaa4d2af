//! Plans the lifecycle of CA authorities, as a pure function from what a node knows to its next
//! steps.
//!
//! Creating an authority takes four steps: announce the key, generate it, prove that it works,
//! record the authority (see `raft-store`'s `apply::authority`). Half a lifetime before an
//! authority expires (30 days at most), its successor is created and published in the trust bundle.
//! A sixth of the lifetime before (7 days at most), the successor becomes active, if every recently
//! seen member has proved that it can use the key, and agents had time to receive the bundle. A day
//! after its expiry an authority is removed. The leader creates shared keys. If it does not,
//! or cannot write their files, another node does.
//!
//! The scope decides whether nodes share authorities or have their own (`scope_change`). After a change of
//! scope, and for an authority that is to be replaced, a successor is created at once. The leader's planner of
//! rotations activates it as soon as the verifiers have it; the schedule here is the deadline for that.
//!
//! Every step may be interrupted, repeated, or arrive late from a former leader: the next plan
//! continues from the replicated state, which refuses outdated commands. While an authority can
//! sign, no successor replaces it that a recently seen member cannot use. After its expiry the
//! others continue without such a member.
//!
//! A wrong date changes nothing for good. Clocks that are behind the cluster's time replace no
//! authority. Clocks that are ahead look like a long outage, so authorities are replaced, but the
//! earlier ones are kept and sign again when the date is right.
//!
//! This module does not know keys, tokens or the network.

mod lapse;
#[cfg(test)]
mod model;
mod provers;
mod retirement;
mod scope_change;
#[cfg(test)]
mod scope_change_tests;
#[cfg(test)]
mod tests;
mod thresholds;

use std::collections::{BTreeMap, BTreeSet};

use chancery_raft_store::command::AuthorityName;
use chancery_raft_store::model::{
    Authority, AuthorityKind, AuthorityScope, AuthorityStatus, ClusterTime, KeyIntent, NodeTime,
};

pub(super) use self::lapse::{Lapse, lapse};
pub use self::provers::Provers;
pub(super) use self::provers::nodes;
pub use self::retirement::{LOST_FOR, is_needless, must_retire};
pub use self::scope_change::{Left, left};
pub(super) use self::thresholds::request_at;
pub use self::thresholds::{
    LEARNING, PRESENT_WITHIN, PROVERS_SEEN_WITHIN, activate_at, is_current, learned_at, made_at,
    notice, prepare_at, takes_over_at,
};
use self::thresholds::{patience, provers_seen_within};
use crate::issue::BACKDATE_SECONDS;

/// A node that has just started waits this many seconds for the other members' status.
const SETTLED_AFTER: i64 = 5;
/// Most authorities that one command removes.
const PRUNED_MAX: usize = 64;
/// Input of the planner: what a node knows.
#[derive(Clone, Debug, Default)]
pub struct PlanInput {
    /// This node.
    pub me: u64,
    /// Whether this node leads.
    pub leader: bool,
    /// Whether nodes share keys or have their own.
    pub scope: AuthorityScope,
    /// Whether this node's keys are in a token, which others may use too.
    pub token: bool,
    /// Whether this node creates its keys in files or in memory, from where they can be copied.
    pub copies: bool,
    /// This node is leaving, or a person has to confirm it, so it must not have new keys.
    pub is_barred: bool,
    /// The members.
    pub members: Provers,
    /// The kinds of authorities that the cluster needs, in planning order.
    pub kinds: Vec<AuthorityKind>,
    /// X.509 authorities must be intermediates of an upstream CA.
    pub upstream: bool,
    /// Only an administrator can bring the next X.509 authority, from an offline CA.
    pub offline: bool,
    /// This node has failed to reach the upstream CA for a while.
    pub upstream_away: bool,
    /// Ids of X.509 authorities that the parent has on record for an earlier ID of this cluster. It
    /// keeps only the JWT keys of clusters with a CA certificate.
    pub of_past_epoch: BTreeSet<String>,
    /// This node's clock, Unix seconds.
    pub now: i64,
    /// The cluster's time, which decides what is removed or undone.
    pub time: ClusterTime,
    /// Seconds since this node began to collect the members' status.
    pub up_for: i64,
    /// Seconds since this node saw the last change of scope; at most `up_for`.
    pub scope_for: i64,
    /// Seconds since the open rotation began.
    pub rotation_for: Option<i64>,
    /// By slot: the epoch of the last key that this node has failed to create.
    pub failed_epochs: BTreeMap<String, u64>,
    /// Every authority.
    pub authorities: Vec<Authority>,
    /// Intents of the relevant slots, open or closed.
    pub intents: Vec<KeyIntent>,
    /// Ids of authorities whose key has signed on this node.
    pub usable: BTreeSet<String>,
    /// Ids of authorities whose key is lost: this node's own, and those of which no member has a copy.
    pub lost: BTreeSet<String>,
}

impl PlanInput {
    /// Whether nodes share keys.
    fn shared(&self) -> bool {
        shares(self.scope, self.token)
    }

    /// Whether nodes sign with their own authorities under an explicit scope.
    fn others_sign(&self, kind: AuthorityKind) -> bool {
        let mut own = self.authorities.iter().filter(|a| a.node_id != 0);
        self.scope != AuthorityScope::Unspecified
            && own.any(|a| a.kind() == kind && a.status() == AuthorityStatus::Active)
    }

    /// Whether the cluster has already run at a later date than that of the nodes' clocks.
    fn is_behind(&self) -> bool {
        self.time.unix_seconds().saturating_sub(self.now) > BACKDATE_SECONDS
    }
}

/// A step for this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Announce a key for a slot.
    Begin {
        /// Kind of the authority.
        kind: AuthorityKind,
        /// Slot.
        slot: String,
        /// Next epoch of the slot.
        epoch: u64,
    },
    /// Generate, prove and record the key of this node's open intent.
    Make {
        /// Kind of the authority.
        kind: AuthorityKind,
        /// The intent.
        intent: KeyIntent,
    },
    /// Cancel the intent of a node that is gone or cannot create its key.
    Abandon {
        /// Slot.
        slot: String,
        /// Epoch of the intent.
        epoch: u64,
    },
    /// Test the key of an authority and record that it works on this node.
    Prove {
        /// Kind of the authority.
        kind: AuthorityKind,
        /// Id of the authority.
        id: String,
    },
    /// Make an authority active.
    Activate {
        /// Kind of the authority.
        kind: AuthorityKind,
        /// Id of the authority.
        id: String,
    },
    /// Retire authorities of the other scope.
    Retire {
        /// Kind of all of them.
        kind: AuthorityKind,
        /// Their ids.
        ids: Vec<String>,
    },
    /// Remove authorities that expired long ago.
    Prune {
        /// Names of the authorities.
        authorities: Vec<AuthorityName>,
    },
}

/// An authority whose successor should be active by now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Overdue {
    /// Id of the authority.
    pub id: String,
    /// Its expiry, Unix seconds.
    pub expires_at: i64,
    /// What the successor needs.
    pub missing: Missing,
}

/// Why no successor is active.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Missing {
    /// Its key was not created.
    Successor,
    /// These members have not proved that they can use its key.
    Proofs(BTreeSet<u64>),
}

/// The slot for a kind of authority; `own_node` is `None` for shared ones.
pub fn slot(kind: AuthorityKind, own_node: Option<u64>) -> String {
    let kind = kind.as_str();
    match own_node {
        Some(node) => format!("{kind}/node-{node}"),
        None => kind.to_owned(),
    }
}

/// Whether a cluster has signed with its own roots so far. It then rotates them until an offline CA has
/// certified its first authority.
pub fn has_own_roots<'a>(authorities: impl Iterator<Item = &'a Authority>) -> bool {
    let (below, own): (Vec<_>, Vec<_>) = authorities
        .filter(|a| {
            a.kind() == AuthorityKind::X509
                && matches!(
                    a.status(),
                    AuthorityStatus::Active | AuthorityStatus::Prepared
                )
        })
        .partition(|a| a.has_upstream_root());
    below.is_empty() && !own.is_empty()
}

/// Whether nodes share keys. `token`: this node's keys are in a token.
pub fn shares(scope: AuthorityScope, token: bool) -> bool {
    match scope {
        AuthorityScope::Shared | AuthorityScope::Copied => true,
        AuthorityScope::PerNode => false,
        AuthorityScope::Unspecified => token,
    }
}

/// Whether a node can create a key that all nodes will use. `token` and `copies` are as in [`PlanInput`].
pub(super) fn can_create_shared(scope: AuthorityScope, token: bool, copies: bool) -> bool {
    match scope {
        AuthorityScope::Copied => copies,
        AuthorityScope::PerNode => token || copies,
        AuthorityScope::Shared | AuthorityScope::Unspecified => token,
    }
}

/// All steps that are due, in order. No step requires an earlier one to have succeeded.
pub fn plan(input: &PlanInput) -> Vec<Step> {
    let lives = input.kinds.iter().flat_map(|&kind| {
        let inner = Slot::of(input, kind);
        let mut steps = inner.steps();
        let outer = Slot::outside(input, kind);
        // A node that was unavailable has nothing to sign with until there is a shared authority.
        let left_out = inner.shared && inner.last.is_none() && input.others_sign(kind);
        steps.extend(if outer.last.is_some() || left_out {
            outer.steps()
        } else {
            outer.given_up().into_iter().collect()
        });
        steps.extend(scope_change::retire(input, kind));
        steps
    });
    let pruning = AuthorityKind::ALL
        .into_iter()
        .filter_map(|kind| prune(input, kind));
    lives.chain(pruning).collect()
}

/// An overdue successor in the slots that this node is responsible for.
pub fn overdue(input: &PlanInput, kind: AuthorityKind) -> Option<Overdue> {
    if !input.kinds.contains(&kind) {
        return None;
    }
    let of_scope = Slot::of(input, kind);
    if of_scope.active().is_some() {
        return of_scope.overdue();
    }
    // Until the new scope's authority takes over, the old one must be renewed.
    Slot::outside(input, kind)
        .overdue()
        .or_else(|| of_scope.overdue())
}

/// A successor that is not overdue yet, but has made no progress for much longer than it needs.
pub fn stalled(input: &PlanInput, kind: AuthorityKind) -> Option<Overdue> {
    Slot::of(input, kind).stalled()
}

/// The root whose key is lost, if only a person may replace it.
pub fn lost_root(input: &PlanInput) -> Option<&Authority> {
    Slot::of(input, AuthorityKind::X509).lost_root()
}

/// Expiry of the authority that signs here, Unix seconds.
pub fn signs_until(input: &PlanInput, kind: AuthorityKind) -> Option<i64> {
    let active = Slot::of(input, kind).active();
    let active = active.or_else(|| Slot::outside(input, kind).active())?;
    Some(active.expires_at)
}

/// A slot that concerns this node.
struct Slot<'a> {
    input: &'a PlanInput,
    kind: AuthorityKind,
    /// Whether nodes share it.
    shared: bool,
    name: String,
    /// Authorities that are prepared or active, valid and not tainted.
    alive: Vec<&'a Authority>,
    /// The latest active authority, even if it no longer signs.
    last: Option<&'a Authority>,
    /// Authority of the other scope that signs until this slot has one.
    before: Option<&'a Authority>,
    intent: Option<&'a KeyIntent>,
}

impl<'a> Slot<'a> {
    /// The slot of the configured scope.
    fn of(input: &'a PlanInput, kind: AuthorityKind) -> Self {
        Self {
            before: Self::outside(input, kind).active(),
            ..Self::at(input, kind, input.shared())
        }
    }

    /// The slot of the other scope.
    fn outside(input: &'a PlanInput, kind: AuthorityKind) -> Self {
        Self::at(input, kind, !input.shared())
    }

    fn at(input: &'a PlanInput, kind: AuthorityKind, shared: bool) -> Self {
        let name = slot(kind, (!shared).then_some(input.me));
        let owner = if shared { 0 } else { input.me };
        let mine = || {
            let all = input.authorities.iter();
            all.filter(|a| a.kind() == kind && a.node_id == owner)
        };
        Self {
            input,
            kind,
            shared,
            before: None,
            alive: mine()
                .filter(|a| is_current(a, input.now) && !a.tainted)
                .filter(|a| {
                    let status = a.status();
                    matches!(status, AuthorityStatus::Prepared | AuthorityStatus::Active)
                })
                .collect(),
            last: mine()
                .filter(|a| a.status() == AuthorityStatus::Active)
                .max_by_key(|a| a.epoch),
            intent: input.intents.iter().find(|i| i.slot == name),
            name,
        }
    }

    fn is_offline(&self) -> bool {
        self.input.offline && self.kind == AuthorityKind::X509
    }

    /// The leader is responsible for shared slots, each node for its own.
    fn in_charge(&self) -> bool {
        self.input.leader || !self.shared
    }

    /// Whether the key may work again. A key in a shared token that cannot be used now means that the token is
    /// unavailable, which is no reason for a new authority. A key that is lost stays lost.
    fn is_serviceable(&self, authority: &Authority) -> bool {
        !self.input.lost.contains(&authority.id)
    }

    fn newest(&self, status: AuthorityStatus) -> Option<&'a Authority> {
        let alive = self.alive.iter().copied();
        alive
            .filter(|a| a.status() == status && self.is_serviceable(a))
            .max_by_key(|a| a.epoch)
    }

    fn active(&self) -> Option<&'a Authority> {
        self.newest(AuthorityStatus::Active)
    }

    fn next(&self) -> Option<&'a Authority> {
        let next = self.newest(AuthorityStatus::Prepared);
        next.filter(|next| !self.needs_successor(next))
    }

    /// Whether it needs a successor regardless of its age.
    fn needs_successor(&self, authority: &Authority) -> bool {
        let is_in_other_store =
            self.shared && self.input.shared() && authority.is_outside(self.input.scope);
        self.is_unwanted(authority) || authority.is_to_be_replaced() || is_in_other_store
    }

    /// Whether it must be replaced without waiting for verifiers: its upstream root is tainted, or it does
    /// not match the configured upstream or the upstream's records.
    fn is_unwanted(&self, authority: &Authority) -> bool {
        let below = authority.has_upstream_root();
        // A node with an older configuration must not discard the result of a ceremony.
        let misplaced = self.kind == AuthorityKind::X509
            && below != self.input.upstream
            && authority.certified_at == 0;
        misplaced || authority.upstream_tainted || self.input.of_past_epoch.contains(&authority.id)
    }

    /// Members that must still prove `next` before it becomes active.
    fn unproved(&self, next: &Authority) -> BTreeSet<u64> {
        let input = self.input;
        if !self.shared {
            let able = input.usable.contains(&next.id);
            return (!able).then_some(input.me).into_iter().collect();
        }
        // Nothing signs: the previous authority has expired, or this is the first and all members
        // had time to prove it. Those that can use it continue.
        let had_a_moment = input.now.saturating_sub(SETTLED_AFTER) >= made_at(next);
        if self.active().is_none()
            && self.before.is_none()
            && (self.last.is_some() || had_a_moment)
            && next
                .proved_by
                .iter()
                .any(|id| input.members.is_present(*id))
        {
            return input.members.missing_copies(next);
        }
        input.members.missing(next, provers_seen_within(self.last))
    }

    fn steps(&self) -> Vec<Step> {
        let mut steps = self.proofs();
        if self.waits_for_date() {
            return steps;
        }
        if let Some(displaced) = Authority::displaced(self.all(), self.input.time) {
            steps.extend(self.in_charge().then(|| Step::Activate {
                kind: self.kind,
                id: displaced.id.clone(),
            }));
            return steps;
        }
        if self.in_charge() {
            steps.extend(self.activation());
        }
        steps.extend(self.making());
        steps
    }

    /// Its authorities of any status.
    fn all(&self) -> impl Iterator<Item = &'a Authority> + Clone {
        self.input
            .authorities
            .iter()
            .filter(|a| a.slot == self.name)
    }

    /// Whether the clocks are so far behind that a good authority looks not yet valid. It must not be
    /// replaced, unless the active one is about to expire by these clocks too.
    fn waits_for_date(&self) -> bool {
        let now = self.input.now;
        let looks_invalid = |a: &Authority| {
            matches!(
                a.status(),
                AuthorityStatus::Prepared | AuthorityStatus::Active
            ) && a.is_from_future(now)
                && self.is_serviceable(a)
        };
        self.input.is_behind()
            && self.all().any(looks_invalid)
            && self.last.is_none_or(|last| now < activate_at(last))
    }

    fn proofs(&self) -> Vec<Step> {
        let input = self.input;
        let can_use = |a: &Authority| {
            !self.shared || input.token || a.is_copied() || !self.kind.signs_tokens()
        };
        let untried = self
            .alive
            .iter()
            .filter(|a| can_use(a) && self.is_serviceable(a))
            .filter(|a| !a.proved_by.contains(&input.me) || !input.usable.contains(&a.id));
        let prove = |a: &&Authority| Step::Prove {
            kind: self.kind,
            id: a.id.clone(),
        };
        untried.map(prove).collect()
    }

    fn activation(&self) -> Option<Step> {
        let next = self.next()?;
        let takes_over =
            self.active()
                .or(self.before)
                .map(|signing| match self.is_unwanted(signing) {
                    true => learned_at(next).min(signing.expires_at),
                    false => takes_over_at(signing, next),
                });
        let is_time = takes_over.is_none_or(|at| {
            self.input.now >= at && (!self.shared || self.input.up_for >= SETTLED_AFTER)
        });
        (is_time && self.unproved(next).is_empty()).then(|| Step::Activate {
            kind: self.kind,
            id: next.id.clone(),
        })
    }

    /// Nobody would trust a new root, unless another member can sign meanwhile. Keys in memory are meant to be lost.
    fn lost_root(&self) -> Option<&'a Authority> {
        let input = self.input;
        let signs_elsewhere = |a: &Authority| {
            a.kind() == self.kind
                && a.status() == AuthorityStatus::Active
                && is_current(a, input.now)
                && !input.lost.contains(&a.id)
                && (a.node_id == 0 || input.members.is_present(a.node_id))
        };
        self.last.filter(|last| {
            self.kind == AuthorityKind::X509
                && !input.upstream
                && input.lost.contains(&last.id)
                && last.backend != "memory"
                && is_current(last, input.now)
                && !last.is_to_be_replaced()
                && self.next().is_none()
                && !input.authorities.iter().any(signs_elsewhere)
        })
    }

    fn making(&self) -> Option<Step> {
        if self.is_offline() || self.lost_root().is_some() {
            return self.given_up();
        }
        let (input, slot) = (self.input, self.name.clone());
        let open = self.intent.filter(|i| i.node_id != 0);
        if let Some(open) = open {
            let waited = input.now - open.recorded_at;
            if open.node_id == input.me {
                // Another node may reach the upstream CA, or have a disk that works.
                let leaves_it = input.is_barred
                    || (input.upstream_away && self.shared || self.has_failed())
                        && waited > patience(self.last);
                return Some(if leaves_it {
                    Step::Abandon {
                        slot,
                        epoch: open.epoch,
                    }
                } else {
                    Step::Make {
                        kind: self.kind,
                        intent: open.clone(),
                    }
                });
            }
            let given_up = if input.members.is_present(open.node_id) {
                // Its token may be broken while another node's works.
                waited > provers_seen_within(self.last)
            } else {
                waited > patience(self.last)
            };
            return (self.in_charge() && given_up).then_some(Step::Abandon {
                slot,
                epoch: open.epoch,
            });
        }
        // A new authority also takes the place of a prepared one.
        let is_scheduled = self
            .active()
            .is_none_or(|active| input.now >= prepare_at(active));
        let is_time = is_scheduled
            || self
                .active()
                .is_some_and(|active| self.needs_successor(active))
            || self
                .newest(AuthorityStatus::Prepared)
                .is_some_and(Authority::is_to_be_replaced);
        let able = !input.is_barred
            && (!self.shared || can_create_shared(input.scope, input.token, input.copies));
        // It lets the others try first only if they will: by the schedule, or in a rotation.
        let steps_back = self.shared && input.upstream_away && is_scheduled
            || self.has_failed() && (is_scheduled || self.rotation_for().is_some());
        let mine = self.in_charge() && !steps_back || self.is_left_to_others();
        (mine && able && is_time && self.next().is_none()).then(|| Step::Begin {
            kind: self.kind,
            slot,
            epoch: self.intent.map_or(0, |i| i.epoch) + 1,
        })
    }

    /// Whether this node has failed to write a key file since the slot's last authority was created, and another
    /// node could try. A token is left out: all nodes may use the same one, and each attempt can leave a key in it.
    fn has_failed(&self) -> bool {
        let input = self.input;
        let failed = input.failed_epochs.get(&self.name);
        let mut present = input.members.seen_within(PRESENT_WITHIN);
        self.shared
            && input.copies
            && failed.is_some_and(|failed| self.all().all(|a| a.epoch < *failed))
            && present.any(|id| id != input.me)
    }

    /// Seconds since a rotation began that replaces the active shared authority.
    fn rotation_for(&self) -> Option<i64> {
        let is_replaced = self.active().is_some_and(Authority::is_to_be_replaced);
        let seconds = self.input.rotation_for;
        seconds.filter(|_| is_replaced && self.shared && self.input.shared())
    }

    /// Cancels a key that was announced for a slot which is no longer used.
    fn given_up(&self) -> Option<Step> {
        let open = self.intent.filter(|i| i.node_id != 0)?;
        self.in_charge().then(|| Step::Abandon {
            slot: self.name.clone(),
            epoch: open.epoch,
        })
    }

    /// Whether this node may create a key that the leader has not announced for a long time: the
    /// leader's token or disk may have failed. The reachable nodes try one after the other, by id.
    fn is_left_to_others(&self) -> bool {
        let input = self.input;
        let before = if input.upstream_away || self.has_failed() {
            input.members.seen.range(..)
        } else {
            input.members.seen.range(..input.me)
        };
        let before = before
            .filter(|(id, _)| input.members.is_present(**id))
            .count();
        let turn = i64::try_from(before).unwrap_or(i64::MAX);
        let wait = patience(self.last).saturating_add(turn.saturating_mul(PRESENT_WITHIN));
        let asked = self.rotation_for().map_or(i64::MAX, |ago| input.now - ago);
        let due = self.active().map_or(0, prepare_at).min(asked);
        let closed = self.intent.map_or(0, |intent| intent.recorded_at);
        input.scope_for >= wait && input.now.saturating_sub(wait) >= due.max(closed)
    }

    fn stalled(&self) -> Option<Overdue> {
        let input = self.input;
        // Longer than the wait for the key of a node that has failed.
        let wait = 2 * patience(self.last);
        let signing = self.active().or(self.before)?;
        if !self.in_charge() || input.scope_for < wait {
            return None;
        }
        let (since, missing) = match self.next() {
            None if self.is_offline() => return None,
            None => (self.active().map_or(0, prepare_at), Missing::Successor),
            Some(next) => {
                let mut by = self.unproved(next);
                // A member that is down does not delay the rotation for long.
                by.retain(|id| input.members.is_present(*id));
                (
                    made_at(next),
                    (!by.is_empty()).then_some(Missing::Proofs(by))?,
                )
            }
        };
        (input.now - wait >= since).then(|| Overdue {
            id: signing.id.clone(),
            expires_at: signing.expires_at,
            missing,
        })
    }

    fn overdue(&self) -> Option<Overdue> {
        let last = self
            .last
            .filter(|last| self.in_charge() && self.input.now >= activate_at(last))?;
        let missing = match self.next() {
            None if self.is_offline() => return None,
            None => Missing::Successor,
            Some(next) => {
                let by = self.unproved(next);
                (!by.is_empty()).then_some(Missing::Proofs(by))?
            }
        };
        Some(Overdue {
            id: last.id.clone(),
            expires_at: last.expires_at,
            missing,
        })
    }
}

/// Removes authorities that expired more than a day ago, whichever node owns them. The last one of
/// its kind in the trust bundle stays: the command would be refused. The last one before a
/// [`Lapse`] stays for a day more, so that every node can report the lapse.
fn prune(input: &PlanInput, kind: AuthorityKind) -> Option<Step> {
    if !input.leader {
        return None;
    }
    let by_clock = input
        .time
        .not_after(NodeTime(input.now.saturating_mul(1_000)));
    let shows_lapse = lapse(input.authorities.iter(), input.now).map(|lapse| &lapse.last.id);
    let (ended, kept): (Vec<&Authority>, Vec<&Authority>) = input
        .authorities
        .iter()
        .filter(|a| a.kind() == kind)
        .partition(|a| a.can_be_pruned(input.time) && a.can_be_pruned(by_clock));
    let shrinks = ended.iter().any(|a| a.is_in_bundle());
    let stays = !shrinks || kept.iter().any(|a| a.is_in_bundle());
    let authorities: Vec<_> = ended
        .into_iter()
        .filter(|a| shows_lapse != Some(&a.id))
        .take(PRUNED_MAX)
        .map(|a| AuthorityName {
            kind: kind.into(),
            id: a.id.clone(),
        })
        .collect();
    (stays && !authorities.is_empty()).then_some(Step::Prune { authorities })
}
