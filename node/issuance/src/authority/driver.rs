//! Carries out the planner's steps on this node.

mod keys;
mod new_member;
mod offline;
mod report;
mod unusable;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use chancery_base::environment::{self, Stopwatch};
use chancery_cluster::state_handle::StateHandle;
use chancery_cluster::status::Members;
use chancery_cluster::time::ClockError;
use chancery_conditions::catalogue::authorities::ROOT_WAITS_FOR_PARTNERS;
use chancery_hsm::{BackendKind, KeyRef, KeyType, SignerError};
use chancery_identity::id::TrustDomain;
use chancery_raft_store::command::{
    AuthorityName, Command, PruneAuthorities, Refusal, RetireAuthorities,
};
use chancery_raft_store::model::{
    Authority, AuthorityKind, AuthorityScope, AuthorityStatus, MemberRole,
};
use chancery_raft_store::{ChangeKind, Directory};

use self::report::{Problem, Report};
use self::unusable::UnusableKeys;
use super::ca_keys::{CaKeys, key_ref};
use super::commands::{begin_key, needs_key};
use super::events::{log_activated, pruned_authority};
use super::feed::change;
use super::intermediate::NotCertified;
use super::key_check::KeyError;
use super::keys::cluster_of;
use super::plan::{self, PlanInput, Step};
use super::upstream_tasks::{UpstreamTaskError, UpstreamTasks};
use crate::composer::Composers;
use crate::issue::{IssueError, Subject};
use crate::upstream::UpstreamError;

/// Longest interval between two plans, and the same while a step is open or may be near.
const INTERVAL_SETTLED: Duration = Duration::from_secs(1);
const INTERVAL: Duration = Duration::from_millis(500);
/// The steps of an authority with fewer seconds left can be seconds apart.
const ENDS_SOON: i64 = 600;
/// The interval while the keys are unusable or the clock is not compared yet. Agents wait for both.
const INTERVAL_NOT_READY: Duration = Duration::from_millis(100);

/// Settings for new authorities.
#[derive(Clone)]
pub struct AuthoritySettings {
    /// Key type of new X.509 authorities.
    pub key_type: KeyType,
    /// Key type of new authorities for JWT-SVIDs, WAGs and access tokens.
    pub jwt_key_type: KeyType,
    /// Key type of new WIT authorities.
    pub wit_key_type: KeyType,
    /// Lifetime in seconds.
    pub ttl: i64,
    /// Subject of X.509 authorities.
    pub subject: Subject,
    /// Trust domain.
    pub trust_domain: TrustDomain,
    /// The kinds of credentials that the cluster issues.
    pub kinds: Vec<AuthorityKind>,
    /// Seconds within which kubelets update the ConfigMaps with the bundle; 0 if there are none.
    pub bundle_sync_seconds: u32,
    /// Longest lifetime of the certificates of Istio's proxies, in seconds; 0 without a mesh.
    pub proxy_seconds: u32,
}

/// Creates and rotates authorities on this node. Cheap to clone.
#[derive(Clone)]
pub struct Driver {
    state: StateHandle,
    members: Members,
    ca_keys: CaKeys,
    composers: Composers,
    settings: AuthoritySettings,
    upstream_tasks: Option<UpstreamTasks>,
    unusable_keys: UnusableKeys,
    /// As in [`PlanInput`].
    failed_epochs: Arc<Mutex<BTreeMap<String, u64>>>,
    /// Held while this node creates a signing request.
    requesting: Arc<tokio::sync::Mutex<()>>,
}

/// A step failed; it is planned again.
#[derive(Debug, thiserror::Error)]
enum StepError {
    #[error(transparent)]
    Signer(#[from] SignerError),
    #[error("the change was not written")]
    Write(#[from] chancery_cluster::ProposeError),
    #[error("the key was not generated: {0}")]
    NoQuorum(String),
    #[error("this node does not create authorities now")]
    Clock(#[from] ClockError),
    #[error("another node was first: {0:?}")]
    Refused(Refusal),
    #[error(transparent)]
    Key(#[from] KeyError),
    #[error("its intermediate CA could not be certified")]
    Intermediate(#[source] NotCertified),
    #[error("the new certificate cannot be created")]
    Certificate(#[from] IssueError),
    #[error("no certificate from the upstream CA")]
    UpstreamTasks(#[from] UpstreamTaskError),
    #[error("verifiers would refuse its SVIDs: {0}")]
    Unfit(String),
    #[error("its key could not be published upstream")]
    Unpublished(#[from] UpstreamError),
    #[error("its public key cannot be published")]
    Untellable(#[from] chancery_identity::bundle::AuthorityError),
}

impl Driver {
    /// Without `upstream_tasks`, authorities are self-signed roots.
    pub fn new(
        state: StateHandle,
        members: Members,
        ca_keys: CaKeys,
        composers: Composers,
        settings: AuthoritySettings,
        upstream_tasks: Option<UpstreamTasks>,
    ) -> Self {
        Self {
            state,
            members,
            ca_keys,
            composers,
            settings,
            upstream_tasks,
            unusable_keys: UnusableKeys::default(),
            failed_epochs: Arc::default(),
            requesting: Arc::default(),
        }
    }

    /// Plans and acts at least once a second, and after every change of an authority. Never returns.
    pub async fn run(self) {
        let mut feed = self.state.registry().subscribe_to_cluster();
        let started = self.state.consensus().clock().boottime();
        let mut scope = (self.scope(), started);
        let mut report = Report::new(started);
        let mut replaced = String::new();
        loop {
            if scope.0 != self.scope() {
                scope = (self.scope(), self.state.consensus().clock().boottime());
            }
            let (input, clock_error) = self.input(started, scope.1).await;
            log_tainted_root(&input, &mut replaced);
            if let Some(tasks) = &self.upstream_tasks {
                tasks.forget_completed(&input.authorities, input.now);
            }
            report.progress(
                &input,
                clock_error,
                self.state.consensus().clock().boottime(),
            );

            let mut problems = Vec::new();
            let usable = self.ca_keys.signer().health().usable;
            let mut waiting = None;
            let steps = plan::plan(&input);
            let is_settled = steps.is_empty()
                && !input.usable.is_empty()
                && input.authorities.iter().all(|a| {
                    a.status() != AuthorityStatus::Active || a.expires_at > input.now + ENDS_SOON
                });
            for step in steps {
                if let Some(cause) = self.wait_for_partners(&input, &step) {
                    waiting = Some(cause);
                    continue;
                }
                if clock_error.is_some_and(|error| waits_for_clock(&step, error)) {
                    continue;
                }
                // If this node began, other nodes would wait for its key.
                if !usable && matches!(step, Step::Begin { .. }) {
                    continue;
                }
                if let Some(upstream_tasks) = self.upstream_tasks()
                    && let Some(slot) = UpstreamTasks::slot_of(&step)
                {
                    self.start_task(upstream_tasks, slot, &step, input.now);
                    let why = upstream_tasks.last_error(slot);
                    problems.extend(why.map(|why| Problem::of_upstream(step.clone(), why)));
                    continue;
                }
                let Err(error) = self.act(&step).await else {
                    continue;
                };
                problems.push(Problem::new(step, &error));
                // Without a leader every further step would time out too.
                if matches!(error, StepError::Write(_) | StepError::NoQuorum(_)) {
                    break;
                }
            }
            ROOT_WAITS_FOR_PARTNERS.set("", waiting);
            report.problems(&problems, self.state.consensus().clock().boottime());
            let interval = if !usable || clock_error == Some(ClockError::NotCompared) {
                INTERVAL_NOT_READY
            } else if is_settled {
                INTERVAL_SETTLED
            } else {
                INTERVAL
            };
            let pause = environment::until_next(&**self.state.consensus().clock(), interval);
            let task = async {
                match &self.upstream_tasks {
                    Some(upstream_tasks) => upstream_tasks.task_ended().await,
                    None => std::future::pending().await,
                }
            };
            // After a timeout it plans again too.
            tokio::select! {
                _ = tokio::time::timeout(pause, change(&mut feed, plan_may_differ)) => {}
                () = task => {}
                () = self.ca_keys.copies_changed.notified() => {}
            }
        }
    }

    /// The upstream CA, if this node can call it for new authorities.
    fn upstream_tasks(&self) -> Option<&UpstreamTasks> {
        let upstream_tasks = self.upstream_tasks.as_ref();
        upstream_tasks.filter(|tasks| !tasks.is_offline())
    }

    /// Runs a step that calls the upstream CA in the background, unless it is running or failed a
    /// moment ago. Other steps of the plan may be urgent.
    fn start_task(&self, upstream_tasks: &UpstreamTasks, slot: &str, step: &Step, now: i64) {
        if !upstream_tasks.try_begin(slot, now) {
            return;
        }
        let (driver, upstream_tasks, step) = (self.clone(), upstream_tasks.clone(), step.clone());
        let slot = slot.to_owned();
        tokio::spawn(async move {
            let reached = match &step {
                Step::Begin { .. } => upstream_tasks
                    .upstream()
                    .reach()
                    .await
                    .map_err(StepError::from),
                _ => Ok(()),
            };
            let done = match reached {
                Ok(()) => driver.act(&step).await,
                unreached => unreached,
            };
            // A step from an outdated plan, or a refused order, is no failure of the upstream.
            let error = done.err().filter(|error| {
                !matches!(
                    error,
                    StepError::Refused(Refusal::Conflict) | StepError::Unfit(_)
                )
            });
            upstream_tasks.ended(
                &step,
                &slot,
                error.map(|error| chancery_base::errors::chain(&error)),
            );
        });
    }

    /// Ids of authorities whose keys are lost: no member has a copy, or they are this node's own and in a backend that it has given up, or
    /// are missing in a backend of this node alone or in a token that has replaced theirs. A token
    /// that is unavailable, or lists a key only at times, proves nothing.
    async fn lost(&self, authorities: &[Authority]) -> BTreeSet<String> {
        let mut lost = chancery_base::lock(&self.ca_keys.lost_copies).clone();
        let signer = self.ca_keys.signer();
        let serials = signer.token_serials();
        let me = self.state.consensus().me();
        for authority in authorities.iter().filter(|a| a.node_id == me) {
            let Some(key) = key_ref(authority) else {
                continue;
            };
            let in_other_token =
                !serials.is_empty() && !serials.iter().any(|s| authority.token_serials.contains(s));
            if !is_backend(&authority.backend, signer.kind_of(&key))
                || self.is_missing(authority, &key, in_other_token).await
            {
                lost.insert(authority.id.clone());
            }
        }
        lost
    }

    /// Whether the backend certainly no longer has an authority's key.
    async fn is_missing(&self, authority: &Authority, key: &KeyRef, in_other_token: bool) -> bool {
        let signer = self.ca_keys.signer();
        let can_tell = match signer.kind().is_plugin() {
            // The keys of other authorities are replaced by new ones.
            true => needs_key(authority),
            // Another token has the key if it was restored from a backup.
            false => in_other_token || !self.ca_keys.has_token(),
        };
        can_tell
            && match signer.public_key(key).await {
                Ok(public) => signer.kind().is_plugin() && public.spki_der != authority.public_key,
                Err(error) => matches!(error, SignerError::NotFound { .. }),
            }
    }

    fn scope(&self) -> AuthorityScope {
        self.state.local().cluster().authority_scope()
    }

    /// The planner's input, with an error if this node's clock cannot be trusted.
    async fn input(&self, started: Duration, moved: Duration) -> (PlanInput, Option<ClockError>) {
        let all = |directory: &Directory| -> Vec<Authority> {
            let all = AuthorityKind::ALL.map(|kind| directory.authorities(kind));
            all.iter().flatten().map(|a| (**a).clone()).collect()
        };
        let earlier = all(&self.state.local());
        let lost = self.lost(&earlier).await;
        let consensus = self.state.consensus();
        let me = consensus.me();
        let clock = consensus.clock();
        let checked = consensus.checked_now_ms();
        let now = checked.unwrap_or_else(|_| clock.now_unix_ms());
        let now = now.div_euclid(1000);
        let members = self.ca_keys.provers(&self.state);
        let directory = self.state.local();
        // Authorities and intents are of one state. Otherwise a finished key could look missing.
        let authorities = all(&directory);
        self.ca_keys.forget_removed(&directory);
        let mode = self.ca_keys.mode(directory.cluster());
        let can_sign = |a: &&Authority| self.ca_keys.can_sign(a, mode, now);
        let usable = authorities.iter().filter(can_sign);
        let usable = usable.map(|a| a.id.clone()).collect();
        // A disabled kind signs nothing, but only a successor can take the place of its key.
        let is_replaced = |kind| {
            directory
                .authorities_of(kind)
                .any(|a| needs_key(a) && a.is_to_be_replaced())
        };
        let mut kinds = self.settings.kinds.clone();
        kinds.extend(
            AuthorityKind::ALL
                .into_iter()
                .filter(|kind| !self.settings.kinds.contains(kind) && is_replaced(*kind)),
        );
        let slots =
            AuthorityKind::ALL.map(|kind| [None, Some(me)].map(|node| plan::slot(kind, node)));
        let has_parent = self
            .upstream_tasks
            .as_ref()
            .is_some_and(|tasks| tasks.upstream().kind() == "parent");
        let is_past = |id: &str| {
            directory
                .cluster()
                .past_epochs
                .iter()
                .any(|past| past.cluster_id == id)
        };
        let of_past_epoch = authorities
            .iter()
            .filter(|a| {
                has_parent && a.has_upstream_root() && cluster_of(&a.key_label).is_some_and(is_past)
            })
            .map(|a| a.id.clone())
            .collect();
        let offline = self.offline_ca().is_some() && !plan::has_own_roots(authorities.iter());
        let time = consensus.cluster_time(directory.cluster());
        let rotation = directory.rotations().open();
        let input = PlanInput {
            offline,
            of_past_epoch,
            me,
            leader: consensus.is_leader(),
            scope: directory.cluster().authority_scope(),
            token: self.ca_keys.has_token(),
            copies: self.ca_keys.signer().kind().can_copy(),
            is_barred: directory
                .member(me)
                .is_some_and(|m| m.wanted() == MemberRole::Leaving)
                || directory.unconfirmed_members().any(|m| m.node_id == me),
            members,
            kinds,
            upstream: offline || self.upstream_tasks().is_some(),
            upstream_away: self
                .upstream_tasks
                .as_ref()
                .is_some_and(UpstreamTasks::is_unavailable),
            now,
            time,
            rotation_for: rotation.map(|open| (time.running().0 - open.running_ms) / 1_000),
            failed_epochs: chancery_base::lock(&self.failed_epochs).clone(),
            up_for: whole_seconds(clock.boottime().saturating_sub(started)),
            scope_for: whole_seconds(clock.boottime().saturating_sub(moved)),
            authorities,
            lost,
            intents: slots
                .iter()
                .flatten()
                .filter_map(|slot| directory.intent(slot).cloned())
                .collect(),
            usable,
        };
        (input, checked.err())
    }

    async fn write(&self, command: Command) -> Result<(), StepError> {
        self.state
            .propose(command)
            .await?
            .accepted()
            .map(drop)
            .map_err(StepError::Refused)
    }

    async fn act(&self, step: &Step) -> Result<(), StepError> {
        match step {
            Step::Begin { kind, slot, epoch } => match self.inherit(*kind, slot).await? {
                true => Ok(()),
                false => self.begin(slot, *epoch).await,
            },
            Step::Abandon { slot, epoch } => self.abandon(slot, *epoch).await.map(drop),
            Step::Make { kind, intent } => {
                let watch = Stopwatch::start();
                let made = self.make(*kind, intent).await;
                chancery_telemetry::spire::prepared(kind.as_str(), made.is_ok(), watch.elapsed());
                if let Err(error) = &made {
                    let why = chancery_base::errors::chain(error);
                    self.ca_keys
                        .set_creation_failed(&intent.slot, intent.epoch, why);
                }
                if let Err(StepError::Key(_)) = made {
                    chancery_base::lock(&self.failed_epochs)
                        .insert(intent.slot.clone(), intent.epoch);
                }
                if let Err(StepError::Unfit(_)) = made {
                    self.abandon(&intent.slot, intent.epoch).await?;
                }
                made
            }
            Step::Prove { kind, id } => self.prove(*kind, id).await,
            Step::Activate { kind, id } => {
                let name = AuthorityName {
                    kind: (*kind).into(),
                    id: id.clone(),
                };
                self.write(Command::ActivateAuthority(name)).await?;
                let authorities = self.state.local().authorities(*kind);
                if let Some(authority) = authorities.iter().find(|a| a.id == *id) {
                    log_activated(&self.state, authority);
                }
                Ok(())
            }
            Step::Retire { kind, ids } => {
                let command = RetireAuthorities {
                    kind: (*kind).into(),
                    ids: ids.clone(),
                };
                self.write(Command::RetireAuthorities(command)).await?;
                tracing::info!(
                    kind = kind.as_str(),
                    retired = ?ids,
                    "retired the authorities of the previous scope; the new ones sign now"
                );
                Ok(())
            }
            Step::Prune { authorities } => self.prune(authorities).await,
        }
    }

    /// Removes expired authorities. Their keys are logged, and left to `key_cleanup`.
    async fn prune(&self, authorities: &[AuthorityName]) -> Result<(), StepError> {
        let before = AuthorityKind::ALL.map(|kind| self.state.local().authorities(kind));
        let command = Command::PruneAuthorities(PruneAuthorities {
            authorities: authorities.to_vec(),
        });
        let outcome = self.state.propose(command).await?;
        let outcome = outcome.accepted().map_err(StepError::Refused)?;
        outcome.pruned.iter().for_each(pruned_authority);
        chancery_telemetry::spire::pruned(outcome.pruned.len());
        let after = AuthorityKind::ALL.map(|kind| self.state.local().authorities(kind));
        let is_left = |gone: &Authority| {
            let mut left = after.iter().flatten();
            left.any(|a| a.kind == gone.kind && a.id == gone.id)
        };
        for authority in before.iter().flatten().filter(|a| !is_left(a)) {
            tracing::info!(
                local_authority_id = %authority.id,
                slot = authority.slot,
                key_id = hex::encode(&authority.key_id),
                key_label = authority.key_label,
                "removed an authority that expired long ago or was created at a wrong date"
            );
        }
        Ok(())
    }

    async fn begin(&self, slot: &str, epoch: u64) -> Result<(), StepError> {
        self.write(begin_key(&self.state, &self.ca_keys, slot, epoch))
            .await
    }
}

/// Whether a step must wait for a correct clock. To a wrong clock, valid authorities look expired
/// and successors look due.
fn waits_for_clock(step: &Step, error: ClockError) -> bool {
    match step {
        Step::Prove { .. } => false,
        // `make` checks the clock itself, so that a manual prepare fails at once with the cause.
        Step::Make { .. } => error == ClockError::NotCompared,
        Step::Begin { .. }
        | Step::Abandon { .. }
        | Step::Activate { .. }
        | Step::Retire { .. }
        | Step::Prune { .. } => true,
    }
}

fn whole_seconds(duration: Duration) -> i64 {
    i64::try_from(duration.as_secs()).unwrap_or(i64::MAX)
}

/// Whether a recorded backend is `kind`. A plugin keeps its keys when they are declared shared.
fn is_backend(recorded: &str, kind: BackendKind) -> bool {
    let plugins = [BackendKind::Plugin, BackendKind::SharedPlugin].map(BackendKind::as_str);
    recorded == kind.as_str() || kind.is_plugin() && plugins.contains(&recorded)
}

/// Logs SPIRE's message when the upstream CA has tainted the root of the authority that signs here.
/// `replaced` is the last authority for which it was logged.
fn log_tainted_root(input: &PlanInput, replaced: &mut String) {
    let is_tainted = |a: &&Authority| {
        let signs = a.kind() == AuthorityKind::X509 && a.status() == AuthorityStatus::Active;
        signs && a.upstream_tainted && (a.node_id == 0 || a.node_id == input.me)
    };
    if let Some(authority) = input.authorities.iter().find(is_tainted)
        && authority.id != *replaced
    {
        replaced.clone_from(&authority.id);
        tracing::info!(
            local_authority_id = %authority.id,
            "Current root CA is signed by a tainted upstream authority, preparing rotation"
        );
    }
}

/// Whether a change may alter the plan.
fn plan_may_differ(kind: &ChangeKind) -> bool {
    matches!(
        kind,
        ChangeKind::AuthoritySet(_)
            | ChangeKind::AuthorityRemoved(_)
            | ChangeKind::IntentChanged(_)
            | ChangeKind::IssuanceModeSet
            | ChangeKind::AuthorityScopeSet
            | ChangeKind::MemberSet(_)
            | ChangeKind::RotationChanged
    )
}
