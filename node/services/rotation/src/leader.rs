//! Takes the planned steps while this node leads, and reports what they wait for.

use chancery_base::environment::until_next;
use chancery_conditions::catalogue::server::STOLEN_SERVER;
use std::time::Duration;

use chancery_conditions::catalogue::authorities::ROTATION_WAITING;
use chancery_issuance::authority::events::log_activated;
use chancery_raft_store::command::{Actor, Command};
use chancery_raft_store::model::AuthorityKind;
use chancery_raft_store::{Change, ChangeKind};
use tokio::sync::broadcast::Receiver;
use tokio::sync::broadcast::error::RecvError;
use tokio::time::Instant;

use crate::facts::Facts;
use crate::planner::{self, Plan, Urgency, Wait};
use crate::verifiers::{hosts, may_be_online};
use crate::{RotationService, text};

/// The pause after a change. It grows with the time for which nothing has changed.
const PAUSE_MIN: Duration = Duration::from_millis(200);
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// How often it looks whether this node leads, and whether there is work.
const IDLE_PAUSE: Duration = Duration::from_secs(1);
/// A new leader first has to hear from the members.
const SETTLES_IN: Duration = Duration::from_secs(2);
/// A wait that has lasted this long is a condition.
const CONDITION_AFTER: Duration = Duration::from_secs(60);

impl RotationService {
    /// Never returns.
    pub async fn run(self) {
        tokio::join!(self.rotate(), self.confirm_to_parent());
    }

    async fn rotate(&self) {
        let mut feed = self.state.registry().subscribe_to_cluster();
        let (started, mut changed_at, mut stuck_since) = (Instant::now(), Instant::now(), None);
        loop {
            let began = Instant::now();
            let has_work = self.leads() && started.elapsed() >= SETTLES_IN && {
                let facts = self.local_facts();
                planner::has_work(&self.state.local(), &facts)
            };
            let (mut lines, mut stuck) = (Vec::new(), Vec::new());
            if has_work && self.state.ensure_latest().await.is_ok() {
                let facts = self.survey().await;
                let plan = planner::plan(&self.state.local(), &facts);
                self.take_steps(&plan, &facts).await;
                let is_shown = |wait: &&Wait| {
                    wait.urgency != Urgency::None
                        || wait.authority.as_ref().is_some_and(|old| old.tainted)
                };
                let shown = || plan.waits.iter().filter(is_shown);
                lines = self.describe(&facts, shown());
                let directory = self.state.local();
                let untimed = shown().filter(|wait| !text::is_timed(&directory, wait));
                stuck = text::lines(&directory, &facts, untimed);
            }
            stuck_since = stuck_since.or(Some(began)).filter(|_| !stuck.is_empty());
            let has_lasted = stuck_since.is_some_and(|since| since.elapsed() >= CONDITION_AFTER);
            ROTATION_WAITING.set(
                "",
                has_lasted.then(|| stuck.join("; ") + &self.how_to_force()),
            );
            let is_leader = self.state.consensus().is_leader();
            STOLEN_SERVER.set(
                "",
                chancery_inspect::downstream_keys::why_rotation_waits(&self.state.local())
                    .filter(|_| is_leader),
            );
            if is_leader {
                let now = self.state.settled_clock();
                lines.extend(text::left_on_disks(&self.state.local(), now));
            }
            *chancery_base::lock(&self.waits) = lines;
            // A survey of a large fleet takes its time from signing.
            let rest = PAUSE_MIN.max(began.elapsed()).min(IDLE_PAUSE);
            let rested_at = Instant::now() + rest;
            let pause = if has_work {
                rest + (changed_at.elapsed() / 20).min(PAUSE_MAX)
            } else {
                until_next(&**self.state.consensus().clock(), IDLE_PAUSE)
            };
            let has_changed = tokio::time::timeout(pause, change(&mut feed)).await.is_ok();
            if has_changed {
                tokio::time::sleep_until(rested_at).await;
            }
            if has_changed || !has_work {
                changed_at = Instant::now();
                feed = feed.resubscribe();
            }
        }
    }

    /// To a wrong clock, SVIDs that are in use look expired.
    fn leads(&self) -> bool {
        self.state.consensus().is_leader() && self.state.consensus().checked_now_ms().is_ok()
    }

    fn how_to_force(&self) -> String {
        let directory = self.state.local();
        let open = directory
            .rotations()
            .open()
            .filter(|open| !open.is_forced());
        String::from_iter(open.map(|open| {
            let id = open.id(directory.cluster());
            format!(". To continue without them: `chancery rotate -resume {id} -force`")
        }))
    }

    fn describe<'a>(&self, facts: &Facts, waits: impl Iterator<Item = &'a Wait>) -> Vec<String> {
        text::lines(&self.state.local(), facts, waits)
    }

    async fn take_steps(&self, plan: &Plan, facts: &Facts) {
        let (open, mut has_stepped) = (self.state.local().rotations().open().cloned(), false);
        // The audit log names the administrator for each step of a rotation.
        let actor = open
            .and_then(|open| open.actor)
            .unwrap_or_else(Actor::automatic);
        for step in &plan.steps {
            match self
                .state
                .propose_for(&actor, step.clone())
                .await
                .map(|outcome| outcome.accepted())
            {
                Ok(Ok(_)) => has_stepped |= self.log(step),
                Ok(Err(refusal)) => tracing::debug!(
                    step = step.name(),
                    ?refusal,
                    "a step of a rotation is outdated"
                ),
                Err(error) => {
                    return tracing::debug!(%error, "a step of a rotation is not written yet");
                }
            }
        }
        if has_stepped {
            for line in self.describe(facts, plan.waived.iter()) {
                tracing::info!("the rotation does not wait: {line}");
            }
        }
    }

    /// Returns whether the step matters to verifiers.
    fn log(&self, step: &Command) -> bool {
        let title = |kind| {
            AuthorityKind::try_from(kind)
                .unwrap_or(AuthorityKind::Unspecified)
                .title()
        };
        match step {
            Command::ActivateAuthority(name) => {
                let activated = self
                    .state
                    .local()
                    .all_authorities()
                    .find(|a| a.name() == *name)
                    .cloned();
                activated
                    .iter()
                    .for_each(|authority| log_activated(&self.state, authority));
            }
            Command::TaintAuthority(name) => tracing::info!(
                local_authority_id = name.id,
                "{} authority tainted successfully",
                title(name.kind)
            ),
            Command::RevokeAuthority(name) => tracing::info!(
                local_authority_id = name.id,
                "{} authority revoked successfully",
                title(name.kind)
            ),
            Command::BeginRotation(begin) if begin.removed.is_empty() => {
                tracing::warn!("a server is stolen, so a rotation replaces all keys")
            }
            Command::BeginRotation(begin) => {
                tracing::warn!(nodes = ?begin.removed, "the disks of removed servers may have CA keys, so a rotation retires those keys");
            }
            Command::EndRotation(_) => tracing::info!("the rotation is done"),
            _ => return false,
        }
        true
    }

    /// Finds out when this cluster's running hosts have the parent's bundle, so that the parent need not wait longer.
    async fn confirm_to_parent(&self) {
        let Some(upstream) = self
            .upstream
            .as_ref()
            .filter(|tasks| tasks.upstream().kind() == "parent")
        else {
            return;
        };
        let (mut awaited, mut pause) = (None, PAUSE_MIN);
        loop {
            tokio::time::sleep(pause).await;
            let (theirs, own) = {
                let directory = self.state.local();
                (
                    directory.cluster().upstream.map_or(0, |seen| seen.sequence),
                    directory.cluster().bundle_sequence,
                )
            };
            pause = IDLE_PAUSE / 2;
            if !self.state.consensus().is_leader() || theirs == upstream.confirmed_bundle() {
                pause = until_next(&**self.state.consensus().clock(), pause);
                awaited = None;
                continue;
            }
            // Further changes of the bundle must not keep it from confirming this one.
            let (theirs, own, since) = *awaited.get_or_insert((theirs, own, Instant::now()));
            let facts = Facts {
                hosts: self.survey_hosts().await,
                ..Facts::default()
            };
            let lacks_it = |agent: &&_| {
                may_be_online(&facts, agent)
                    && facts.hosts.get(agent.sequence).bundle_sequence < own
            };
            if hosts(&self.state.local())
                .map(|agent| &**agent)
                .filter(|agent| !agent.locked)
                .any(|agent| lacks_it(&agent))
            {
                pause = (since.elapsed() / 20).clamp(pause, PAUSE_MAX);
            } else {
                upstream.confirm_bundle(theirs);
                awaited = None;
            }
        }
    }
}

/// Returns after a change that may alter the plan.
async fn change(feed: &mut Receiver<Change>) {
    use ChangeKind::{
        AuthorityScopeSet, AuthoritySet, BundleChanged, MemberRemoved, RotationChanged,
        StateReplaced,
    };
    loop {
        match feed.recv().await.map(|change| change.kind) {
            Ok(
                AuthoritySet(_) | AuthorityScopeSet | BundleChanged | MemberRemoved(_)
                | RotationChanged | StateReplaced,
            )
            | Err(RecvError::Lagged(_)) => return,
            Ok(_) => {}
            Err(RecvError::Closed) => std::future::pending().await,
        }
    }
}
