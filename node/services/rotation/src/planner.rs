//! Plans rotations, as a pure function from the replicated state and the facts of a survey.
//!
//! It works towards the goals of the authorities, whoever has set them: an administrator, a theft, a change of scope or
//! key store, the removal of a server, or a corrected date. The record of a rotation only says how urgent that is, and
//! when to report that it is done. Every step may be repeated or arrive late, because `apply` checks it again.
//!
//! Below this version's feature level it only removes the authorities of former members.

use std::collections::BTreeSet;
use std::sync::Arc;

use chancery_issuance::authority::plan::{
    LEARNING, LOST_FOR, is_current, is_needless, must_retire, notice, takes_over_at,
};
use chancery_raft_store::Directory;
use chancery_raft_store::command::{
    AuthorityName, BeginRotation, Command, EndRotation, NoteRemovedServer, NoteTrustingHosts,
};
use chancery_raft_store::model::AuthorityStatus::{Active, Old, Prepared, Revoked};
use chancery_raft_store::model::{
    Authority, AuthorityKind, BundleAuthority, HostList, RemovedServer, Rotation, RotationReason,
};

use crate::facts::Facts;
use crate::text;
use crate::verifiers::{Need, Question, Standing, Verifier};

/// Seconds in which a removed server can report that it has deleted its keys.
const REPORTS_WITHIN: i64 = 30;
/// Seconds in which a downstream cluster replaces a published key that is tainted.
const REPLACES_WITHIN: i64 = LEARNING + 5;
/// Those who have not confirmed a scheduled key are named at most this many seconds before it signs.
const NAMED_BEFORE_MAX: i64 = 86_400;
/// Most published keys that one plan taints or revokes.
const PUBLISHED_STEPS_MAX: usize = 64;

/// What to do now, and what prevents more.
#[derive(Debug, Default)]
pub(crate) struct Plan {
    pub(crate) steps: Vec<Command>,
    pub(crate) waits: Vec<Wait>,
    /// Those whom the steps leave behind.
    pub(crate) waived: Vec<Wait>,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Wait {
    pub(crate) kind: AuthorityKind,
    /// The authority, or for [`Need::Knows`] the new one.
    pub(crate) authority: Option<Arc<Authority>>,
    pub(crate) cause: Cause,
    pub(crate) urgency: Urgency,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Cause {
    Verifier(Need, Verifier),
    /// The authority has no successor yet.
    NoSuccessor,
    /// The downstream server with this path has not replaced a key that it has published.
    PublishedKey(String),
}

/// Who has asked for a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Urgency {
    /// The open rotation.
    Open,
    /// A rotation that another one has taken over, or that a restore has interrupted; or a change of scope or date.
    Goal,
    /// The schedule, which does not wait.
    Schedule,
    /// Nobody: the key leaves the bundle when that affects no one.
    None,
}

/// Whether [`plan`] may find anything to do or to report. Without that, no survey is needed.
pub(crate) fn has_work(directory: &Directory, facts: &Facts) -> bool {
    let planner = Planner::new(directory, facts);
    let has_work = |a: &Arc<Authority>| match a.status() {
        Prepared => planner.activation_urgency(a).is_some(),
        Active => planner.is_upgraded && a.is_to_be_replaced(),
        _ => {
            planner.retirement_urgency(a).is_some() && a.status() == Old
                || planner.has_trusting_hosts(a)
        }
    };
    let rotations = directory.rotations();
    rotations.open().is_some()
        || directory.due_rotation().is_some()
        || rotations
            .removed
            .iter()
            .any(|server| planner.is_due(server))
        || directory.all_authorities().any(has_work)
}

pub(crate) fn plan(directory: &Directory, facts: &Facts) -> Plan {
    if let Some(begin) = directory.due_rotation() {
        return Plan {
            steps: vec![Command::BeginRotation(begin.clone())],
            ..Plan::default()
        };
    }
    let mut planner = Planner::new(directory, facts);
    planner.follow_removals();
    for kind in AuthorityKind::ALL {
        let is_publishing = planner.replace(kind);
        for authority in directory.authorities_of(kind) {
            // After a taint, holders would renew twice.
            if authority.tainted || !is_publishing {
                planner.retire(authority);
            }
            planner.note_trusting_hosts(authority);
        }
    }
    if let Some(open) = planner.open {
        planner.revoke_published(open);
        planner.finish(open);
    }
    planner.plan
}

struct Planner<'a> {
    directory: &'a Directory,
    facts: &'a Facts,
    open: Option<&'a Rotation>,
    is_upgraded: bool,
    plan: Plan,
}

impl<'a> Planner<'a> {
    fn new(directory: &'a Directory, facts: &'a Facts) -> Self {
        Self {
            directory,
            facts,
            open: directory.rotations().open(),
            is_upgraded: directory.cluster().is_upgraded(),
            plan: Plan::default(),
        }
    }

    fn seconds_since(&self, running_ms: i64) -> i64 {
        (self.facts.time.running().0 - running_ms) / 1_000
    }

    fn urgency(&self, replaced: &Authority) -> Urgency {
        match self.open.is_some_and(|open| open.replaces(replaced)) {
            true => Urgency::Open,
            false => Urgency::Goal,
        }
    }

    fn question<'b>(
        &'b self,
        need: Need,
        authority: &'b Authority,
        is_theft: bool,
        urgency: Urgency,
    ) -> Question<'b> {
        Question {
            directory: self.directory,
            facts: self.facts,
            need,
            authority,
            is_theft,
            forced: self
                .open
                .filter(|open| open.is_forced() && urgency == Urgency::Open),
        }
    }

    /// Records who is waited for, and returns whether nobody is.
    fn is_met(
        &mut self,
        need: Need,
        authority: &Arc<Authority>,
        is_theft: bool,
        urgency: Urgency,
    ) -> bool {
        let question = self.question(need, authority, is_theft, urgency);
        let (mut waits, mut waived) = (Vec::new(), Vec::new());
        for verifier in question.verifiers() {
            let list = match question.standing(&verifier) {
                Standing::Confirmed | Standing::Expired => continue,
                Standing::Waived if urgency != Urgency::Schedule => &mut waived,
                Standing::Waived | Standing::Waiting => &mut waits,
            };
            list.push(Wait {
                kind: authority.kind(),
                authority: Some(Arc::clone(authority)),
                cause: Cause::Verifier(need, verifier),
                urgency,
            });
        }
        let is_met = waits.is_empty();
        self.plan.waits.extend(waits);
        self.plan
            .waived
            .extend(waived.into_iter().filter(|_| is_met));
        is_met
    }

    /// The active authorities that stop signing because of `next`.
    fn predecessors(&self, next: &Authority) -> Vec<&'a Arc<Authority>> {
        let scope = self.directory.cluster().authority_scope();
        let active = || {
            self.directory
                .authorities_of(next.kind())
                .filter(|a| a.status() == Active)
        };
        match active().find(|a| a.slot == next.slot) {
            Some(own) => vec![own],
            None => active()
                .filter(|a| a.is_outside(scope) && !next.is_outside(scope))
                .collect(),
        }
    }

    fn can_take_over(&self, next: &Authority) -> bool {
        next.status() == Prepared
            && is_current(next, self.facts.time.unix_seconds())
            && !(next.is_to_be_replaced() || next.tainted || next.upstream_tainted)
    }

    /// Why `next` is wanted before its time, or that its time is near.
    fn activation_urgency(&self, next: &Authority) -> Option<Urgency> {
        let (scope, now) = (
            self.directory.cluster().authority_scope(),
            self.facts.time.unix_seconds(),
        );
        let predecessors = self.predecessors(next);
        let is_wanted = |a: &&&Arc<Authority>| {
            a.is_to_be_replaced() || a.is_outside(scope) && !next.is_outside(scope)
        };
        let is_near = |a: &&Arc<Authority>| {
            takes_over_at(a, next) - now <= NAMED_BEFORE_MAX.min(notice(a) / 4)
        };
        let wanted = predecessors
            .iter()
            .filter(is_wanted)
            .map(|a| self.urgency(a));
        let wanted = wanted
            .min_by_key(|urgency| *urgency != Urgency::Open)
            .filter(|_| self.is_upgraded);
        let scheduled = predecessors
            .iter()
            .any(is_near)
            .then_some(Urgency::Schedule);
        wanted.or(scheduled).filter(|_| self.can_take_over(next))
    }

    /// Activates successors. Returns whether a running node still signs with an authority that is to be replaced.
    fn replace(&mut self, kind: AuthorityKind) -> bool {
        let directory = self.directory;
        let mut relieved = BTreeSet::new();
        for next in directory.authorities_of(kind) {
            let Some(urgency) = self.activation_urgency(next) else {
                continue;
            };
            let predecessors = self.predecessors(next);
            relieved.extend(predecessors.iter().map(|a| a.sequence));
            let is_theft = predecessors.iter().any(|a| a.compromised);
            if self.is_met(Need::Knows, next, is_theft, urgency) && urgency != Urgency::Schedule {
                self.plan
                    .steps
                    .push(Command::ActivateAuthority(next.name()));
            }
        }
        let mut is_publishing = false;
        for active in directory
            .authorities_of(kind)
            .filter(|a| a.status() == Active && a.is_to_be_replaced())
        {
            is_publishing |= active.node_id == 0 || self.facts.members.is_present(active.node_id);
            if self.is_upgraded && !relieved.contains(&active.sequence) {
                self.plan.waits.push(Wait {
                    kind,
                    authority: Some(Arc::clone(active)),
                    cause: Cause::NoSuccessor,
                    urgency: self.urgency(active),
                });
            }
        }
        is_publishing
    }

    /// Why an authority that no longer signs has to leave the bundle before it expires.
    fn retirement_urgency(&self, old: &Authority) -> Option<Urgency> {
        match must_retire(self.directory, old) {
            true => Some(self.urgency(old)),
            false => is_needless(self.directory, old, self.facts.time).then_some(Urgency::None),
        }
    }

    /// Taints an old authority, and later revokes it.
    fn retire(&mut self, old: &Arc<Authority>) {
        let Some(urgency) = self.retirement_urgency(old).filter(|_| old.status() == Old) else {
            return;
        };
        let is_theft = old.compromised;
        // Only the upstream can withdraw its certificate. After a theft, the taint still makes holders renew.
        if old.has_upstream_root() && (old.tainted || !is_theft) {
            return;
        }
        let (needs, step): (&[Need], _) = match (old.tainted, urgency) {
            (false, Urgency::None) => (
                &[Need::Released, Need::Follows],
                Command::TaintAuthority(old.name()),
            ),
            (false, _) => (&[Need::Follows], Command::TaintAuthority(old.name())),
            (true, _) => (&[Need::Released], Command::RevokeAuthority(old.name())),
        };
        if needs
            .iter()
            .all(|need| self.is_met(*need, old, is_theft, urgency))
        {
            self.plan.steps.push(step);
        }
    }

    fn has_trusting_hosts(&self, authority: &Authority) -> bool {
        authority.must_be_dropped()
            && authority
                .trusted_by
                .as_ref()
                .is_none_or(|hosts| !hosts.sequences.is_empty())
    }

    /// Keeps the list of the hosts that may trust a stolen key. Members forget at their start what hosts have confirmed.
    fn note_trusting_hosts(&mut self, authority: &Authority) {
        if !self.has_trusting_hosts(authority) {
            return;
        }
        let question = self.question(Need::Dropped, authority, true, Urgency::Goal);
        let trusts = |verifier: Verifier| match (question.standing(&verifier), verifier) {
            (Standing::Waiting | Standing::Waived, Verifier::Host(agent)) if !agent.locked => {
                Some(agent.sequence)
            }
            _ => None,
        };
        let hosts = HostList {
            sequences: question
                .verifiers()
                .into_iter()
                .filter_map(trusts)
                .collect(),
        };
        // A large fleet first has to confirm.
        if hosts.sequences.len() <= HostList::COUNT_MAX
            && authority.trusted_by.as_ref() != Some(&hosts)
        {
            let authority = authority.name();
            self.plan
                .steps
                .push(Command::NoteTrustingHosts(NoteTrustingHosts {
                    authority,
                    hosts,
                }));
        }
    }

    fn is_due(&self, server: &RemovedServer) -> bool {
        let waits_for = match server {
            RemovedServer { is_lost: true, .. } => LOST_FOR,
            RemovedServer {
                has_stopped: true, ..
            } => 0,
            _ => REPORTS_WITHIN,
        };
        server.keys_up_to > 0 && self.seconds_since(server.running_ms) >= waits_for
    }

    /// Retires the keys that the disks of removed servers may have.
    fn follow_removals(&mut self) {
        let directory = self.directory;
        let mut removed = Vec::new();
        for server in directory
            .rotations()
            .removed
            .iter()
            .filter(|server| self.is_due(server))
        {
            let has_files = directory
                .all_authorities()
                .any(|a| server.may_have(a) && a.has_file_key());
            removed.push((
                server.node_id,
                has_files && !self.facts.settings.is_passphrase_elsewhere,
            ));
        }
        let (exposed, safe): (Vec<_>, Vec<_>) =
            removed.into_iter().partition(|(_, is_exposed)| *is_exposed);
        self.plan.steps.extend(safe.into_iter().map(|(node_id, _)| {
            Command::NoteRemovedServer(NoteRemovedServer {
                node_id,
                has_stopped: false,
                is_disk_safe: true,
            })
        }));
        if !exposed.is_empty() {
            let kinds = AuthorityKind::ALL
                .into_iter()
                .filter(|kind| directory.authorities_of(*kind).next().is_some());
            self.plan.steps.push(Command::BeginRotation(BeginRotation {
                reason: RotationReason::Removal.into(),
                kinds: kinds.map(i32::from).collect(),
                removed: exposed.into_iter().map(|(node_id, _)| node_id).collect(),
                ..BeginRotation::default()
            }));
        }
    }

    /// The taint makes a downstream server replace its key. A Chancery cluster also does that if it finds it revoked.
    fn revoke_published(&mut self, open: &Rotation) {
        let directory = self.directory;
        let published = || {
            directory
                .federation()
                .authorities()
                .filter(|key| key.is_published_key())
        };
        let has_successor = |key: &BundleAuthority| {
            published().any(|next| {
                (next.kind, &next.publisher) == (key.kind, &key.publisher)
                    && next.sequence > open.old_up_to
            })
        };
        let is_time = self.seconds_since(open.running_ms) >= REPLACES_WITHIN;
        for key in published()
            .filter(|key| open.revokes_published(key))
            .take(PUBLISHED_STEPS_MAX)
        {
            let name = AuthorityName {
                kind: key.kind,
                id: key.id.clone(),
            };
            let can_go = !key.cluster_id.is_empty()
                || open.is_forced()
                || open.downstream.contains(&key.publisher)
                || directory.downstream_entry(&key.publisher).is_none();
            match key.tainted {
                false => self.plan.steps.push(Command::TaintAuthority(name)),
                true if is_time && (can_go || has_successor(key)) => {
                    self.plan.steps.push(Command::RevokeAuthority(name))
                }
                true => {}
            }
            self.plan.waits.push(Wait {
                kind: key.kind(),
                authority: None,
                cause: Cause::PublishedKey(key.publisher.clone()),
                urgency: Urgency::Open,
            });
        }
    }

    /// Ends the rotation if nothing is left, and records whom it has not waited for.
    fn finish(&mut self, open: &Rotation) {
        let directory = self.directory;
        let (mut is_done, earlier) = (
            !self
                .plan
                .waits
                .iter()
                .any(|wait| wait.urgency == Urgency::Open),
            self.plan.waived.len(),
        );
        for old in directory.all_authorities().filter(|a| open.replaces(a)) {
            is_done &= match old.status() {
                Active | Prepared => false,
                _ if !open.retires => true,
                Old if !old.has_upstream_root() || old.compromised && !old.tainted => false,
                // What has expired is trusted by nobody. A prepared key that left the bundle may be stolen too.
                _ if self.facts.time.settled().has_passed(old.expires_at) => true,
                _ => {
                    let is_listed =
                        !old.must_be_dropped() || old.trusted_by.is_some() || open.is_forced();
                    self.is_met(Need::Dropped, old, old.compromised, Urgency::Open) && is_listed
                }
            };
        }
        if !is_done {
            return;
        }
        let waived = &self.plan.waived[earlier..];
        let is_silent =
            |wait: &&Wait| matches!(wait.cause, Cause::Verifier(_, Verifier::Downstream(_)));
        let roots = waived
            .iter()
            .filter(is_silent)
            .filter_map(|wait| wait.authority.as_ref());
        let roots =
            roots.filter(|root| root.status() == Revoked && root.kind() == AuthorityKind::X509);
        let mut steps = Vec::from_iter(roots.map(|root| Command::WaiveDownstream(root.name())));
        steps.dedup();
        let mut lines = text::lines(directory, self.facts, waived.iter());
        lines.truncate(Rotation::WAIVED_MAX);
        steps.push(Command::EndRotation(EndRotation {
            old_up_to: open.old_up_to,
            retires: open.retires,
            cancels: false,
            waived: lines,
        }));
        self.plan.steps.extend(steps);
    }
}
