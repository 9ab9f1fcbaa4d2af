//! Model test: the planners of several nodes with the real `apply` and all faults of a cluster:
//! leaders change or only believe that they lead, nodes are behind, unavailable or restarted,
//! answers are lost and commands arrive late.
//!
//! Every fourth time step is calm: running nodes are up to date, one leads, and nothing is lost. A
//! real cluster has such a moment at least once in a sixth of an authority's lifetime.

use std::collections::{BTreeMap, BTreeSet};

use chancery_raft_store::apply::apply;
use chancery_raft_store::command::{
    AbandonKey, AdmitMember, BeginKey, FEATURE_LEVEL, Found, ProveAuthority, PruneAuthorities,
    RecordAuthority, RetireAuthorities, SetAuthorityScope, SetIssuanceMode, VoterClock,
};
use chancery_raft_store::model::IssuanceMode;
use chancery_raft_store::view::Writes;
use chancery_raft_store::{Command, Directory, Proposal};
use proptest::prelude::*;

use super::*;
use crate::test_support::{Dice, Rows};

/// The other kinds are planned like JWT authorities.
const KINDS: [AuthorityKind; 2] = [AuthorityKind::X509, AuthorityKind::Jwt];

const LIFE: i64 = 86_400;
const DAY: i64 = 86_400;
/// Number of time steps per lifetime.
const STEPS: i64 = 60;
const START: i64 = 1_800_000_000;
const NODES: u64 = 3;

#[derive(Default)]
struct Node {
    directory: Directory,
    applied: usize,
    usable: BTreeSet<String>,
    /// Ids of authorities that certified an intermediate of this node.
    intermediates: BTreeSet<String>,
    /// Ids of the keys in its memory.
    keys: BTreeSet<Vec<u8>>,
    up_since: i64,
    away_since: Option<i64>,
    restarts: Vec<i64>,
}

impl Node {
    fn with_intermediates(&self) -> bool {
        self.directory.cluster().issuance_mode() == IssuanceMode::Intermediate
    }

    /// As in `CaKeys`: if intermediates sign, an X.509 authority needs one.
    fn can_sign(&self, id: &str) -> bool {
        let jwt = self.directory.authorities(AuthorityKind::Jwt);
        !self.with_intermediates()
            || jwt.iter().any(|a| a.id == id)
            || self.intermediates.contains(id)
    }
}

/// What a planner knew when it activated an authority.
#[derive(Clone)]
struct Known {
    required: BTreeSet<u64>,
    /// The authority that was replaced, if it was still valid.
    active: Option<Authority>,
    next: Authority,
    /// An authority of the other scope signed until then.
    moves: bool,
    at: i64,
}

/// Where the keys of a run are.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Keys {
    /// In one shared token.
    Shared,
    /// In each node's memory.
    Own,
    /// In a token, with a changing scope.
    Moving,
}

struct Cluster {
    keys: Keys,
    dice: Dice,
    now: i64,
    rows: Rows,
    log: Vec<Writes>,
    /// The state at the end of the log.
    head: Directory,
    nodes: BTreeMap<u64, Node>,
    leader: u64,
    /// Commands whose proposers have stopped waiting.
    late: Vec<(Command, Option<Known>)>,
    most: usize,
    rotations: usize,
    pruned: usize,
    /// Times of changes of scope.
    moved: Vec<i64>,
    /// Number of completed changes of scope.
    arrived: usize,
}

impl Cluster {
    fn new(seed: u64, keys: Keys) -> Self {
        let node = |_| Node {
            up_since: START,
            ..Node::default()
        };
        let mut cluster = Self {
            keys,
            dice: Dice(seed),
            now: START,
            rows: Rows::default(),
            log: Vec::new(),
            head: Directory::default(),
            nodes: (1..=NODES).map(|id| (id, node(id))).collect(),
            leader: 1,
            late: Vec::new(),
            most: 0,
            rotations: 0,
            pruned: 0,
            moved: Vec::new(),
            arrived: 0,
        };
        let admission = |id: u64| AdmitMember {
            peer_address: format!("node-{id}:8443"),
            api_address: format!("node-{id}:8081"),
            spki_sha256: id.to_be_bytes().repeat(4),
            ..AdmitMember::default()
        };
        cluster.apply(
            Command::Found(Found {
                cluster_id: "cluster".into(),
                trust_domain: "example.org".into(),
                founder: Some(admission(1)),
                founding_peers: (1..=NODES).map(|id| format!("node-{id}:8443")).collect(),
                feature_level: FEATURE_LEVEL,
                authority_scope: match keys {
                    Keys::Moving => AuthorityScope::Shared.into(),
                    // Like a cluster whose scope was never recorded.
                    Keys::Shared | Keys::Own => 0,
                },
                ..Found::default()
            }),
            None,
        );
        for id in 2..=NODES {
            cluster.apply(Command::AdmitMember(admission(id)), None);
        }
        cluster
    }

    fn authorities(&self) -> impl Iterator<Item = std::sync::Arc<Authority>> + '_ {
        KINDS.into_iter().flat_map(|k| self.head.authorities(k))
    }

    /// Applies a command and checks the invariants.
    fn apply(&mut self, command: Command, known: Option<Known>) -> bool {
        let before: Vec<_> = self.authorities().collect();
        let clock_ms = self.now * 1000;
        // The voters' clocks, required for steps of more than an hour.
        let clocks = (1..=NODES).map(|node_id| VoterClock { node_id, clock_ms });
        let proposal = Proposal {
            time_ms: clock_ms,
            clocks: clocks.collect(),
            ..Proposal::new(None, command.clone())
        };
        let index = self.log.len() as u64 + 1;
        let applied = apply(&self.rows, &Writes::new(), index, &proposal).unwrap();
        for (key, value) in &applied.writes {
            match value {
                Some(value) => self.rows.0.insert(key.clone(), value.clone()),
                None => self.rows.0.remove(key),
            };
        }
        self.head.absorb(&applied.writes).unwrap();
        self.log.push(applied.writes);
        let accepted = applied.outcome.accepted().is_ok();
        if accepted {
            match &command {
                Command::ActivateAuthority(_) => self.judge_activation(&known.unwrap()),
                Command::PruneAuthorities(_) => self.judge_pruning(&before),
                Command::RetireAuthorities(c) => self.judge_retirement(c),
                _ => {}
            }
        }
        self.judge_state(&before);
        accepted
    }

    fn judge_activation(&mut self, known: &Known) {
        self.rotations += 1;
        let signs = self.authorities().find(|a| a.id == known.next.id).unwrap();
        if self.head.cluster().issuance_mode() == IssuanceMode::Intermediate
            && signs.kind() == AuthorityKind::X509
        {
            assert!(!signs.proved_by.is_empty(), "nobody got an intermediate");
        }
        if known.next.node_id != 0 {
            return;
        }
        let unproved: Vec<_> = known
            .required
            .iter()
            .filter(|id| !known.next.proved_by.contains(id))
            .collect();
        if known.active.is_none() && !known.moves {
            assert!(!known.next.proved_by.is_empty(), "nobody proved it");
            return;
        }
        assert!(unproved.is_empty(), "{unproved:?} did not prove it");
        // A certificate is backdated by ten seconds.
        let backdated = if known.next.kind() == AuthorityKind::Jwt {
            0
        } else {
            10
        };
        assert!(
            known.at >= known.next.issued_at + backdated + 15,
            "unknown to agents"
        );
        if let Some(active) = &known.active {
            let due = active.expires_at - LIFE / 6;
            // A change of scope left it unused.
            let unused = known.next.expires_at - LIFE / 2;
            assert!(known.at >= due.min(unused), "early");
        }
    }

    /// Every running node must already sign with another authority.
    fn judge_retirement(&mut self, command: &RetireAuthorities) {
        let all: Vec<_> = self.authorities().collect();
        let kind = command.kind();
        let signs = |node: u64| {
            let mut of_kind = all.iter().filter(|a| a.kind() == kind && a.node_id == node);
            of_kind.any(|a| a.status() == AuthorityStatus::Active)
        };
        match self.head.cluster().authority_scope() {
            AuthorityScope::Shared => assert!(signs(0), "nobody took over"),
            _ => assert!((1..=NODES).any(signs), "nobody took over"),
        }
        self.arrived += 1;
    }

    fn judge_pruning(&mut self, before: &[std::sync::Arc<Authority>]) {
        for gone in before {
            let left = self
                .authorities()
                .any(|a| a.kind == gone.kind && a.id == gone.id);
            if !left {
                assert!(gone.expires_at + DAY <= self.now, "pruned early: {gone:?}");
                self.pruned += 1;
            }
        }
    }

    fn judge_state(&mut self, before: &[std::sync::Arc<Authority>]) {
        let all: Vec<_> = self.authorities().collect();
        let mut active = BTreeMap::new();
        for authority in &all {
            if authority.status() == AuthorityStatus::Active {
                let other = active.insert(authority.slot.clone(), authority.epoch);
                assert_eq!(other, None, "two sign in {}", authority.slot);
            }
        }
        for earlier in before {
            if earlier.status() == AuthorityStatus::Active
                && let Some(now) = active.get(&earlier.slot)
            {
                assert!(*now >= earlier.epoch, "{} went back", earlier.slot);
            }
        }
        for kind in KINDS {
            let trusted = |a: &&std::sync::Arc<Authority>| {
                a.kind() == kind && a.status() != AuthorityStatus::Revoked
            };
            let had = before.iter().any(|a| trusted(&a));
            assert!(
                !had || all.iter().any(|a| trusted(&a)),
                "no {kind:?} is left"
            );
        }
        self.most = self.most.max(all.len());
    }

    fn input(&self, id: u64, believes: bool) -> PlanInput {
        let node = &self.nodes[&id];
        let seen = self
            .nodes
            .iter()
            .filter_map(|(other, n)| match n.away_since {
                None => Some((*other, 0)),
                // A node that started later has never seen it.
                Some(away) => (away >= node.up_since).then_some((*other, self.now - away)),
            });
        let slots = KINDS.map(|k| [None, Some(id)].map(|node| slot(k, node)));
        let token = self.keys != Keys::Own;
        let authorities: Vec<Authority> = {
            let all = KINDS.iter().flat_map(|k| node.directory.authorities(*k));
            all.map(|a| (*a).clone()).collect()
        };
        let own = authorities.iter().filter(|a| !token && a.node_id == id);
        let lost = own.filter(|a| !node.keys.contains(&a.key_id));
        PlanInput {
            offline: false,
            me: id,
            lost: lost.map(|a| a.id.clone()).collect(),
            leader: believes,
            scope: node.directory.cluster().authority_scope(),
            token,
            copies: false,
            is_barred: false,
            kinds: KINDS.to_vec(),
            upstream: false,
            upstream_away: false,
            rotation_for: None,
            failed_epochs: std::collections::BTreeMap::new(),
            of_past_epoch: BTreeSet::new(),
            now: self.now,
            time: chancery_raft_store::model::ClusterTime::steady(self.now * 1_000),
            up_for: self.now - node.up_since,
            scope_for: self.now - self.moved.last().map_or(0, |at| *at).max(node.up_since),
            authorities,
            intents: slots
                .iter()
                .flatten()
                .filter_map(|s| node.directory.intent(s).cloned())
                .collect(),
            members: Provers {
                seen: seen.collect(),
                ..Provers::default()
            },
            usable: node
                .usable
                .iter()
                .filter(|id| node.can_sign(id))
                .cloned()
                .collect(),
        }
    }

    fn catch_up(&mut self, id: u64, until: usize) {
        let node = self.nodes.get_mut(&id).unwrap();
        for writes in &self.log[node.applied..until.max(node.applied)] {
            node.directory.absorb(writes).unwrap();
        }
        node.applied = node.applied.max(until);
    }

    /// One planning interval of a node.
    fn turn(&mut self, id: u64, believes: bool, calm: bool) {
        let input = self.input(id, believes);
        let mut steps = plan(&input);
        steps.extend(activations_for_new_scope(&input));
        for step in steps {
            let Some(command) = self.carry_out(id, &step) else {
                continue;
            };
            let known = match &step {
                Step::Activate { kind, id: next } => {
                    let next = input.authorities.iter().rfind(|a| a.id == *next).unwrap();
                    let of_scope = Slot::of(&input, *kind);
                    let slot = if of_scope.name == next.slot {
                        of_scope
                    } else {
                        Slot::outside(&input, *kind)
                    };
                    Some(Known {
                        moves: slot.before.is_some(),
                        required: input.members.seen_within(600).collect(),
                        active: slot.active().cloned(),
                        next: next.clone(),
                        at: input.now,
                    })
                }
                _ => None,
            };
            let fate = if calm { 0 } else { self.dice.roll(4) };
            match fate {
                // The command was lost.
                1 => {}
                // The command is applied after its proposer has stopped waiting.
                2 => self.late.push((command, known)),
                _ => {
                    let accepted = self.apply(command.clone(), known);
                    // With fate 3 the answer is lost.
                    if accepted && fate == 0 {
                        self.answered(id, &command);
                    }
                }
            }
        }
    }

    fn answered(&mut self, id: u64, command: &Command) {
        if let Command::RecordAuthority(RecordAuthority { authority: Some(a) }) = command {
            self.nodes.get_mut(&id).unwrap().usable.insert(a.id.clone());
        }
    }

    fn carry_out(&mut self, me: u64, step: &Step) -> Option<Command> {
        let now = self.now;
        let name = |kind: &AuthorityKind, id: &str| AuthorityName {
            kind: (*kind).into(),
            id: id.into(),
        };
        match step {
            Step::Begin { slot, epoch, .. } => Some(Command::BeginKey(BeginKey {
                slot: slot.clone(),
                epoch: *epoch,
                node_id: me,
                key_id: (0..2)
                    .flat_map(|_| self.dice.roll(u64::MAX).to_be_bytes())
                    .collect(),
                key_label: format!("chancery/cluster/{slot}/{epoch}"),
            })),
            Step::Abandon { slot, epoch } => Some(Command::AbandonKey(AbandonKey {
                slot: slot.clone(),
                epoch: *epoch,
            })),
            Step::Make { kind, intent } => {
                let node = self.nodes.get_mut(&me).unwrap();
                node.keys.insert(intent.key_id.clone());
                let backdated = if *kind == AuthorityKind::Jwt { 0 } else { 10 };
                Some(Command::RecordAuthority(RecordAuthority {
                    authority: Some(Authority {
                        kind: (*kind).into(),
                        id: format!("{}/{}", intent.slot, intent.epoch),
                        slot: intent.slot.clone(),
                        epoch: intent.epoch,
                        key_id: intent.key_id.clone(),
                        node_id: if KeyIntent::is_of_one_node(&intent.slot) {
                            me
                        } else {
                            0
                        },
                        public_key: vec![1],
                        // A restart loses the keys of one node.
                        backend: match KeyIntent::is_of_one_node(&intent.slot) {
                            true => "memory".into(),
                            false => String::new(),
                        },
                        issued_at: now - backdated,
                        expires_at: now + LIFE - backdated,
                        ..Authority::default()
                    }),
                }))
            }
            Step::Prove { kind, id } => {
                let node = self.nodes.get_mut(&me).unwrap();
                let authorities = node.directory.authorities(*kind);
                let authority = authorities.iter().find(|a| a.id == *id).unwrap();
                if self.keys == Keys::Own && !node.keys.contains(&authority.key_id) {
                    return None;
                }
                node.usable.insert(id.clone());
                let with_intermediate = node.with_intermediates() && *kind == AuthorityKind::X509;
                if with_intermediate {
                    node.intermediates.insert(id.clone());
                }
                (!authority.proved_by.contains(&me)).then(|| {
                    Command::ProveAuthority(ProveAuthority {
                        authority: Some(name(kind, id)),
                        node_id: me,
                        with_intermediate,
                    })
                })
            }
            Step::Activate { kind, id } => Some(Command::ActivateAuthority(name(kind, id))),
            Step::Retire { kind, ids } => Some(Command::RetireAuthorities(RetireAuthorities {
                kind: (*kind).into(),
                ids: ids.clone(),
            })),
            Step::Prune { authorities } => Some(Command::PruneAuthorities(PruneAuthorities {
                authorities: authorities.clone(),
            })),
        }
    }

    fn restart(&mut self, id: u64) {
        let node = self.nodes.get_mut(&id).unwrap();
        node.usable.clear();
        node.intermediates.clear();
        node.keys.clear();
        node.away_since = None;
        node.up_since = self.now;
        node.restarts.push(self.now);
    }

    fn up(&self) -> Vec<u64> {
        let up = self.nodes.iter().filter(|(_, n)| n.away_since.is_none());
        up.map(|(id, _)| *id).collect()
    }

    /// Random faults of nodes.
    fn trouble(&mut self) {
        for id in 1..=NODES {
            let away = self.nodes[&id].away_since.is_some();
            if away && self.dice.once_in(12) {
                self.restart(id);
            } else if !away && self.dice.once_in(40) {
                // For a moment or for long; at least one node always runs.
                if self.up().len() > 1 && self.dice.once_in(2) {
                    let now = self.now;
                    self.nodes.get_mut(&id).unwrap().away_since = Some(now);
                } else {
                    self.restart(id);
                }
            }
        }
        if self.dice.once_in(60) {
            let mode = i32::from(self.dice.once_in(2));
            self.apply(Command::SetIssuanceMode(SetIssuanceMode { mode }), None);
        }
        if self.keys == Keys::Moving && self.dice.once_in(60) {
            let scope = match self.head.cluster().authority_scope() {
                AuthorityScope::Shared => AuthorityScope::PerNode,
                _ => AuthorityScope::Shared,
            };
            let scope = scope.into();
            self.apply(
                Command::SetAuthorityScope(SetAuthorityScope { scope }),
                None,
            );
            self.moved.push(self.now);
        }
        let up = self.up();
        if !up.contains(&self.leader) || self.dice.once_in(5) {
            self.leader = up[self.dice.roll(up.len() as u64) as usize];
        }
    }

    fn step(&mut self, number: i64) {
        self.now += LIFE / STEPS;
        let calm = number % 4 == 0;
        if !calm {
            self.trouble();
        }
        for _ in 0..if calm { 4 } else { 1 } {
            for id in self.up() {
                let lag = if calm { 0 } else { self.dice.roll(3) as usize };
                self.catch_up(id, self.log.len().saturating_sub(lag));
                let believes = id == self.leader || (!calm && self.dice.once_in(4));
                self.turn(id, believes, calm);
            }
        }
        while !self.late.is_empty() && self.dice.once_in(3) {
            let at = self.dice.roll(self.late.len() as u64) as usize;
            let (command, known) = self.late.swap_remove(at);
            self.apply(command, known);
        }
    }

    /// From the first calm step on, one authority signs, and no more than necessary exist.
    fn judge_service(&self) {
        let all: Vec<_> = self.authorities().collect();
        for kind in KINDS {
            let signing = |slot: String, usable: Option<&BTreeSet<String>>| {
                all.iter().any(|a| {
                    a.slot == slot
                        && a.status() == AuthorityStatus::Active
                        && a.expires_at > self.now
                        && usable.is_none_or(|ids| ids.contains(&a.id))
                })
            };
            if self.keys == Keys::Shared {
                assert!(
                    signing(slot(kind, None), None),
                    "no {kind:?} authority signs at {} of {all:#?}",
                    self.now - START
                );
            }
            for (id, node) in &self.nodes {
                // The node has had a calm step. It needs another one if agents must first receive
                // the new authority, because its old keys expired during its absence.
                let steps = if self.keys == Keys::Moving { 9 } else { 5 };
                let settled = self.now - node.up_since >= steps * LIFE / STEPS;
                if node.away_since.is_some() || !settled {
                    continue;
                }
                let own = signing(slot(kind, Some(*id)), Some(&node.usable));
                let signs = match self.keys {
                    Keys::Shared => true,
                    Keys::Own => own,
                    Keys::Moving => own || signing(slot(kind, None), Some(&node.usable)),
                };
                assert!(
                    signs,
                    "no {kind:?} authority signs on node {id} at {}, moved at {:?}: {all:#?}",
                    self.now - START,
                    self.moved
                );
            }
        }
        let lately = |at: &&i64| self.now - **at <= 3 * LIFE;
        let of_all = 5 * NODES as usize;
        let bound = match self.keys {
            // In two lifetimes two and a half authorities of each kind are created, and one more
            // after an outage.
            Keys::Shared => 2 * 5,
            Keys::Own => {
                let restarts = self.nodes.values().flat_map(|n| &n.restarts);
                2 * (of_all + 2 * restarts.filter(lately).count())
            }
            Keys::Moving => 2 * (of_all + 5 * self.moved.iter().filter(lately).count()),
        };
        assert!(
            all.len() <= bound,
            "{} authorities, {bound} at most",
            all.len()
        );
    }

    /// A change of scope completes although nodes come and go.
    fn judge_arrival(&self) {
        let scope = self.head.cluster().authority_scope();
        let moved = self.moved.last().copied().unwrap_or(START);
        if self.now - moved < 20 * LIFE / STEPS {
            return;
        }
        let left: Vec<_> = self
            .authorities()
            .filter(|a| (a.node_id != 0) != (scope == AuthorityScope::PerNode))
            .filter(|a| {
                let status = a.status();
                matches!(status, AuthorityStatus::Active | AuthorityStatus::Prepared)
            })
            .collect();
        assert!(
            left.is_empty(),
            "{scope:?} since {}: {left:#?}",
            moved - START
        );
    }
}

/// What the planner of rotations adds when all verifiers have confirmed.
fn activations_for_new_scope(input: &PlanInput) -> Vec<Step> {
    let activation = |&kind: &AuthorityKind| {
        let slot = Slot::of(input, kind);
        let next = slot
            .next()
            .filter(|next| input.now >= learned_at(next) && slot.unproved(next).is_empty())?;
        let id = next.id.clone();
        (slot.active().is_none() && slot.before.is_some()).then_some(Step::Activate { kind, id })
    };
    input.kinds.iter().filter_map(activation).collect()
}

fn lives(seed: u64, keys: Keys, lives: i64) -> Cluster {
    let mut cluster = Cluster::new(seed, keys);
    for number in 0..lives * STEPS {
        cluster.step(number);
        cluster.judge_service();
        if keys == Keys::Moving {
            cluster.judge_arrival();
        }
    }
    cluster
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn plan_shared_scope_with_faults_keeps_authorities(seed: u64) {
        let cluster = lives(seed, Keys::Shared, 8);
        // Eight lifetimes of five sixths each, for both kinds.
        prop_assert!(cluster.rotations >= 2 * 8, "{} rotations", cluster.rotations);
        prop_assert!(cluster.pruned >= 2 * 5, "{} pruned", cluster.pruned);
    }

    #[test]
    fn plan_per_node_scope_with_faults_keeps_authorities(seed: u64) {
        let cluster = lives(seed, Keys::Own, 8);
        prop_assert!(cluster.pruned >= 2 * 5, "{} pruned", cluster.pruned);
    }

    #[test]
    fn plan_changing_scope_with_faults_keeps_authorities(seed: u64) {
        let cluster = lives(seed, Keys::Moving, 8);
        let long_ago = |at: &i64| cluster.now - at >= 20 * LIFE / STEPS;
        let moved = cluster.moved.iter().filter(|at| long_ago(at)).count();
        prop_assert!(moved == 0 || cluster.arrived > 0, "moved {moved} times, never arrived");
    }
}
