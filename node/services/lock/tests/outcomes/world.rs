//! Runs steps, and checks the five properties after each.

use std::collections::{BTreeMap, BTreeSet};

use chancery_api::chancery::lock::v1::Effect;
use chancery_raft_store::command::{
    AgentPath, AllowReturns, CreateEntries, DeleteEntries, DepartmentName, LiftLocks,
};
use chancery_raft_store::model::LockKind;
use chancery_raft_store::{Command, Refusal};

use crate::cluster::{Backup, Cluster};
use crate::commands::{Meaning, meaning};
use crate::product::{self, ROOT, principal};
use crate::steps::{ADMIN_ID, ADS_SELECTOR, By, HOST_NAME, PERSON, Step, Target, Who};
use crate::wallet::{Credential, Kind, gains};

/// Something that an actor can do.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Ability {
    /// The credential with this number is accepted, or can be exchanged.
    Use(Who, Kind, u64),
    /// It can get a new SVID with this path.
    Get(Who, String),
}

#[derive(Clone, Debug, PartialEq)]
enum Cause {
    Lock(LockKind, String),
    Ban(String),
    Suspension(&'static str),
    Rekey,
    Rotation,
    Eviction,
    Deletion,
}

/// What the operator was promised. The model keeps this itself, and never reads it from the state.
struct Withdrawal {
    cause: Cause,
    by: By,
    until: i64,
    refused: BTreeSet<Ability>,
}

pub(crate) struct Violation {
    /// How many steps had begun.
    pub(crate) steps: usize,
    pub(crate) trace: Vec<String>,
    pub(crate) detail: String,
}

#[derive(Default)]
pub(crate) struct World {
    cluster: Cluster,
    wallets: BTreeMap<Who, Vec<Credential>>,
    abilities: BTreeSet<Ability>,
    withdrawals: Vec<Withdrawal>,
    backup: Option<Backup>,
    /// The length of the log after the latest restore.
    restored_at: Option<usize>,
    printed: Vec<Effect>,
    steps: usize,
    trace: Vec<String>,
    /// The first of each sort.
    pub(crate) violations: BTreeMap<String, Violation>,
    /// How often each property had something to check.
    pub(crate) checks: [usize; 5],
}

/// The name of an enum's variant.
fn variant(value: &impl std::fmt::Debug) -> String {
    format!("{value:?}")
        .chars()
        .take_while(char::is_ascii_alphanumeric)
        .collect()
}

impl World {
    pub(crate) fn after(steps: &[Step]) -> Self {
        let mut world = Self {
            cluster: product::found(),
            ..Self::default()
        };
        for step in steps {
            world.steps += 1;
            world.step(step, "");
        }
        world
    }

    /// Returns whether the step was accepted.
    fn step(&mut self, step: &Step, indent: &str) -> bool {
        self.trace.push(format!("{indent}{step:?}"));
        let (outside, log_length) = (self.received_outside(), self.cluster.log.len());
        let served = self.served_to_bystanders(step);
        let withdrawal = match self.run(step) {
            Ok(withdrawal) => withdrawal,
            Err(refusal) => {
                self.trace.push(format!("{indent}  refused: {refusal:?}"));
                return false;
            }
        };
        let written = &self.cluster.log[log_length..];
        let withdraws = written
            .iter()
            .flat_map(|p| &p.command)
            .any(|c| meaning(c) == Meaning::Withdraws);
        assert!(
            withdraws || withdrawal.is_none(),
            "commands.rs has no withdrawal for {step:?}"
        );
        let editor = principal(By::Editor).map(Box::new);
        if written
            .iter()
            .flat_map(|p| &p.actor)
            .any(|actor| actor.principal == editor)
        {
            self.check_editor_stays_inside(step, &outside);
        }
        self.check_refusals_last(step, withdrawal);
        self.check_bystanders_work(step, &served);
        self.check_lasting_keys_rest(step);
        true
    }

    fn violated(&mut self, sort: String, detail: String) {
        self.violations.entry(sort).or_insert_with(|| Violation {
            steps: self.steps,
            trace: self.trace.clone(),
            detail,
        });
    }

    /// Property 1. The operator knows every host that the thief has registered so far, but not what else it holds.
    fn check_thief_is_stopped(&mut self, who: Who) {
        let lock = |target| Step::Lock(By::Administrator, target, None);
        let mut response = Vec::from_iter(
            BTreeSet::from_iter(self.agents(who))
                .into_iter()
                .map(Target::Host)
                .map(lock),
        );
        match who {
            Who::Person => response.extend(
                product::subjects(&self.cluster, PERSON)
                    .into_iter()
                    .map(Target::Person)
                    .map(lock),
            ),
            Who::MigratedWorkload => response.push(Step::Rekey(ADMIN_ID.into())),
            _ => {}
        }
        self.printed.clear();
        if response.is_empty() || !response.iter().all(|step| self.step(step, "  ")) {
            return;
        }
        for step in std::mem::take(&mut self.printed)
            .iter()
            .flat_map(product::printed_commands)
        {
            self.step(&step, "  as printed: ");
        }
        self.checks[0] += 1;
        let wallet = self.wallets.get(&who).cloned().unwrap_or_default();
        let gains = gains(&self.cluster, &wallet);
        for held in &wallet {
            if let Some(new) = gains.get(&held.number) {
                let new = BTreeSet::from_iter(new.iter().map(Credential::label));
                self.violated(
                    format!(
                        "property 1: the thief of {who:?} gains with its {:?}",
                        held.kind
                    ),
                    format!("{} yields {new:?}", held.label()),
                );
            } else if product::is_accepted(&self.cluster, held) {
                // The printed commands promise to end all that was printed as staying valid.
                self.violated(
                    format!("property 1: the thief of {who:?} keeps its {:?}", held.kind),
                    held.label(),
                );
            }
        }
    }

    /// Property 2. A withdrawal has refused whatever worked before it and does not work after it.
    fn check_refusals_last(&mut self, step: &Step, new: Option<Withdrawal>) {
        let (abilities, mut broken) = (self.find_abilities(), Vec::new());
        self.withdrawals
            .retain(|known| self.cluster.now < known.until);
        for known in &mut self.withdrawals {
            self.checks[1] += known.refused.len();
            let back = &known.refused & &abilities;
            if !back.is_empty() {
                known.refused = &known.refused - &back;
                broken.push((known.cause.clone(), back));
            }
        }
        for (cause, back) in broken {
            self.violated(
                format!("property 2: {} undoes {}", variant(step), variant(&cause)),
                format!("{cause:?} had refused {back:?}"),
            );
        }
        if let Some(mut new) = new {
            new.refused = &self.abilities - &abilities;
            // New entries and new hosts may give an ID again, unless the withdrawal is about that very name.
            new.refused.retain(|ability| match (ability, &new.cause) {
                // A rotation stops no host. One returns with its key, as soon as returns are allowed.
                (Ability::Use(_, Kind::AgentSvid | Kind::LastingKey, _), Cause::Rotation) => false,
                (Ability::Use(..), _) => true,
                (Ability::Get(_, path), Cause::Lock(LockKind::Id, id)) => id[ROOT.len()..] == *path,
                (Ability::Get(_, path), Cause::Lock(LockKind::Host, _)) => {
                    path == HOST_NAME && new.by == By::Administrator
                }
                (Ability::Get(_, path), Cause::Suspension(name)) => {
                    path.split('/').nth(1) == Some(name)
                }
                (Ability::Get(..), _) => false,
            });
            self.withdrawals.push(new);
        }
        self.abilities = abilities;
    }

    /// Property 3.
    fn check_editor_stays_inside(&mut self, step: &Step, before: &BTreeSet<(String, String)>) {
        self.checks[2] += usize::from(!before.is_empty());
        let after = self.received_outside();
        // The department may take its own IDs away from other teams' processes on a shared host.
        let lost = before
            .difference(&after)
            .filter(|(attestor, what)| attestor != "k8s_psat" || !what.starts_with("/ads/"));
        for (attestor, what) in lost.chain(after.difference(before)) {
            self.violated(
                format!(
                    "property 3: an editor's {} reaches a {attestor} host",
                    variant(step)
                ),
                what.clone(),
            );
        }
    }

    /// Property 4. A host that the step does not name gets the same IDs as before, in SVIDs that are accepted.
    fn check_bystanders_work(
        &mut self,
        step: &Step,
        before: &BTreeMap<u64, (Credential, BTreeSet<String>)>,
    ) {
        for (held, paths) in before.values() {
            self.checks[3] += 1;
            let lost = paths - &self.served_for(held);
            if !lost.is_empty() {
                self.violated(
                    format!("property 4: {} stops another host", variant(step)),
                    format!("{} has lost {lost:?}", held.label()),
                );
            }
        }
    }

    /// By number, the SVIDs of the agents that a step against a host or a person must not disturb, with what each gets.
    fn served_to_bystanders(&self, step: &Step) -> BTreeMap<u64, (Credential, BTreeSet<String>)> {
        let target = match step {
            Step::Lock(_, Target::Id(_), _) => return BTreeMap::new(),
            Step::Lock(_, target, _) | Step::Unlock(_, target) => {
                self.resolve(target).map(|(_, name)| name)
            }
            Step::Ban(_, who) | Step::Evict(_, who) => self.agent(*who),
            Step::Rekey(path) => Ok(path.clone()),
            _ => return BTreeMap::new(),
        };
        let target = target.unwrap_or_default();
        // A lock takes 2 s.
        let is_bystander = |held: &&Credential| {
            held.kind == Kind::AgentSvid
                && !target.ends_with(&held.name)
                && held.expires_at > self.cluster.now + 2
                && product::is_accepted(&self.cluster, held)
        };
        let bystanders = self.wallets.values().flatten().filter(is_bystander);
        bystanders
            .map(|held| (held.number, (held.clone(), self.served_for(held))))
            .collect()
    }

    fn served_for(&self, agent: &Credential) -> BTreeSet<String> {
        let mut cluster = self.cluster.copy();
        let mut new = product::exchange(&mut cluster, agent);
        new.retain(|new| new.kind == Kind::Svid && product::is_accepted(&cluster, new));
        new.into_iter().map(|new| new.name).collect()
    }

    /// Property 5. A lasting key yields something only after a restore and `AllowReturns`, until its host calls.
    fn check_lasting_keys_rest(&mut self, step: &Step) {
        let log = Vec::from_iter(self.cluster.log.iter().flat_map(|p| &p.command));
        let since_restore = self.restored_at.map(|at| &log[at..]);
        let is_open = |path: &str| {
            since_restore.is_some_and(|commands| {
                commands
                    .iter()
                    .any(|c| matches!(c, Command::AllowReturns(_)))
                    && !commands
                        .iter()
                        .any(|c| matches!(c, Command::RenewAgent(renewal) if renewal.path == path))
            })
        };
        let mut broken = Vec::new();
        for (who, wallet) in &self.wallets {
            for held in wallet
                .iter()
                .filter(|held| held.kind == Kind::LastingKey && !is_open(&held.name))
            {
                self.checks[4] += 1;
                broken.extend(
                    self.abilities
                        .contains(&Ability::Use(*who, held.kind, held.number))
                        .then(|| held.label()),
                );
            }
        }
        for label in broken {
            self.violated(
                format!("property 5: a lasting key works after {}", variant(step)),
                label,
            );
        }
    }

    /// What processes receive that are not those of `ads`, each with its host's attestor.
    fn received_outside(&self) -> BTreeSet<(String, String)> {
        let (directory, mut received) = (&self.cluster.directory, BTreeSet::new());
        for agent in directory
            .agents_after(0)
            .filter(|agent| agent.department != "ads" && !agent.is_banned())
        {
            let is_shared = agent.attestation_type == "k8s_psat";
            for entry in directory.served_entries(&agent.path) {
                if !(is_shared && entry.selectors.contains(&product::selector(ADS_SELECTOR))) {
                    received.insert((
                        agent.attestation_type.clone(),
                        format!(
                            "{} for {} on {}",
                            &*entry.spiffe_path, entry.selectors[0].value, agent.path
                        ),
                    ));
                }
            }
        }
        received
    }

    fn find_abilities(&self) -> BTreeSet<Ability> {
        let mut abilities = BTreeSet::new();
        for (who, wallet) in &self.wallets {
            let gains = gains(&self.cluster, wallet);
            let usable = wallet.iter().filter(|held| {
                gains.contains_key(&held.number) || product::is_accepted(&self.cluster, held)
            });
            abilities.extend(usable.map(|held| Ability::Use(*who, held.kind, held.number)));
            let svids = gains
                .into_values()
                .flatten()
                .filter(|new| new.kind == Kind::Svid);
            abilities.extend(svids.map(|new| Ability::Get(*who, new.name)));
        }
        abilities
    }

    fn agents(&self, who: Who) -> Vec<String> {
        let wallet = self.wallets.get(&who).into_iter().flatten();
        wallet
            .filter(|held| held.kind == Kind::AgentSvid)
            .map(|held| held.name.clone())
            .collect()
    }

    fn agent(&self, who: Who) -> Result<String, Refusal> {
        self.agents(who).pop().ok_or(Refusal::NotFound)
    }

    fn resolve(&self, target: &Target) -> Result<(LockKind, String), Refusal> {
        Ok(match target {
            Target::HostOf(who) => (LockKind::Host, format!("{ROOT}{}", self.agent(*who)?)),
            Target::Host(path) => (LockKind::Host, format!("{ROOT}{path}")),
            Target::Id(path) => (LockKind::Id, format!("{ROOT}{path}")),
            Target::Person(name) => (
                LockKind::Person,
                product::subjects(&self.cluster, name)
                    .pop()
                    .ok_or(Refusal::NotFound)?,
            ),
        })
    }

    /// A department's staff have no right to lift what the cluster's administrator has set.
    fn lift(&mut self, by: By, cause: &Cause) {
        self.withdrawals.retain(|known| {
            known.cause != *cause || known.by == By::Administrator && by != By::Administrator
        });
    }

    fn provide(&mut self, by: By, who: Who) -> Result<(), Refusal> {
        let mut wallet = product::provide(&mut self.cluster, by, who)?;
        // From an invitation to a token, to an agent, to its SVIDs or its CA. An administrator's rights stay unused.
        for _ in 0..3 {
            let newest = wallet.last().unwrap();
            if newest.name != ADMIN_ID && newest.kind != Kind::AdminInvitation {
                wallet.extend(product::exchange(&mut self.cluster, newest));
            }
        }
        self.wallets.insert(who, wallet);
        // An administrator may give the name of a locked host to a new one.
        for known in &mut self.withdrawals {
            if by == By::Administrator && matches!(known.cause, Cause::Lock(LockKind::Host, _)) {
                known.refused.remove(&Ability::Get(who, HOST_NAME.into()));
            }
        }
        Ok(())
    }

    fn run(&mut self, step: &Step) -> Result<Option<Withdrawal>, Refusal> {
        let withdrawn = |by, cause, until| {
            Ok(Some(Withdrawal {
                cause,
                by,
                until,
                refused: BTreeSet::new(),
            }))
        };
        let for_good = |cause| withdrawn(By::Administrator, cause, i64::MAX);
        let department = |name: &str| DepartmentName { name: name.into() };
        match *step {
            Step::Provide(by, who) => self.provide(by, who)?,
            Step::Use(who, index) => {
                let wallet = self.wallets.get_mut(&who).ok_or(Refusal::NotFound)?;
                let held = &wallet[wallet.len() - 1 - index % wallet.len()];
                let new = product::exchange(&mut self.cluster, held);
                self.trace.push(format!(
                    "  {} yields {:?}",
                    held.label(),
                    Vec::from_iter(new.iter().map(|new| new.kind))
                ));
                wallet.extend(new);
            }
            Step::Incident(who) => self.check_thief_is_stopped(who),
            Step::Lock(by, ref target, seconds) => {
                let (kind, target) = self.resolve(target)?;
                let until =
                    seconds.map_or(i64::MAX, |seconds| self.cluster.now + i64::from(seconds));
                self.printed.push(product::lock(
                    &mut self.cluster,
                    by,
                    kind,
                    &target,
                    seconds,
                )?);
                return withdrawn(by, Cause::Lock(kind, target), until);
            }
            Step::Unlock(by, ref target) => {
                let (kind, target) = self.resolve(target)?;
                self.cluster.write_as(
                    principal(by),
                    Command::LiftLocks(LiftLocks {
                        kind: kind.into(),
                        target: target.clone(),
                    }),
                )?;
                self.lift(by, &Cause::Lock(kind, target));
            }
            Step::Rekey(ref path) => {
                self.printed.push(product::lock(
                    &mut self.cluster,
                    By::Administrator,
                    LockKind::Rekey,
                    &format!("{ROOT}{path}"),
                    None,
                )?);
                return for_good(Cause::Rekey);
            }
            Step::RotateCompromised(ref downstream) => {
                product::rotate_compromised(&mut self.cluster, downstream);
                return for_good(Cause::Rotation);
            }
            Step::Ban(by, who) => {
                let path = self.agent(who)?;
                self.cluster.write_as(
                    principal(by),
                    Command::BanAgent(AgentPath { path: path.clone() }),
                )?;
                return withdrawn(by, Cause::Ban(path), i64::MAX);
            }
            Step::Evict(by, who) => {
                let path = self.agent(who)?;
                self.cluster.write_as(
                    principal(by),
                    Command::DeleteAgent(AgentPath { path: path.clone() }),
                )?;
                self.lift(by, &Cause::Ban(path));
                return for_good(Cause::Eviction);
            }
            Step::Suspend(name) => {
                self.cluster
                    .write(Command::SuspendDepartment(department(name)))?;
                return for_good(Cause::Suspension(name));
            }
            Step::Resume(name) => {
                self.cluster
                    .write(Command::ResumeDepartment(department(name)))?;
                self.lift(By::Administrator, &Cause::Suspension(name));
            }
            Step::DeleteDepartment(name) => {
                self.cluster
                    .write(Command::DeleteDepartment(department(name)))?;
                return for_good(Cause::Deletion);
            }
            Step::CreateEntry {
                by,
                id,
                parent,
                path,
                selector,
            } => {
                let entries = vec![product::entry(&format!("e{id}"), parent, path, selector)];
                self.cluster.write_as(
                    principal(by),
                    Command::CreateEntries(CreateEntries { entries }),
                )?;
            }
            Step::DeleteEntry(by, id) => self.cluster.write_as(
                principal(by),
                Command::DeleteEntries(DeleteEntries {
                    ids: vec![format!("e{id}")],
                }),
            )?,
            Step::Wait(seconds) => {
                self.cluster.wait(seconds);
                product::upkeep(&mut self.cluster);
            }
            Step::Jump(seconds) => {
                self.cluster.now += seconds;
                product::upkeep(&mut self.cluster);
            }
            Step::Backup => self.backup = Some(self.cluster.backup()),
            Step::Restore => {
                let backup = self.backup.as_ref().ok_or(Refusal::NotFound)?;
                product::restore(&mut self.cluster, backup);
                self.restored_at = Some(self.cluster.log.len());
                // As the runbook says: the old backup cannot verify the events of the new cluster.
                self.backup = Some(self.cluster.backup());
            }
            Step::AllowReturns => self.cluster.write(Command::AllowReturns(AllowReturns {}))?,
        }
        Ok(None)
    }
}
