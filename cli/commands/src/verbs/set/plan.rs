//! Asks the server how the declared objects differ from those that exist, and decides what to change.

use std::collections::{BTreeMap, HashMap, HashSet};

use chancery_admin_client::error::CliError;
use chancery_admin_client::session::{Session, request};
use chancery_admin_client::text;
use chancery_api::chancery::set::v1::object;
use chancery_api::chancery::set::v1::{
    self as api, Action, Difference, GetDifferencesRequest, Kind, Name, Object,
};
use chancery_manifest::{Declared, DeclaredSet, KINDS, Manifest, Problem, kind_name};
use prost::Message as _;

use super::order::{self, Placed};
use super::{PlanFlags, client, first_identity, for_each_page, schedule, steps, warnings};

/// Limits of one comparison.
const OBJECTS_MAX: usize = 5_000;
const BYTES_MAX: usize = 2 << 20;
const PROBLEMS_SHOWN_MAX: usize = 100;

/// What is to change in one set.
pub(super) struct SetPlan<'m> {
    pub(super) name: &'m str,
    pub(super) declared: &'m DeclaredSet,
    /// The revision that the plan is based on; `None` before the first response.
    pub(super) revision: Option<u64>,
    /// In the order in which they are made.
    pub(super) changes: Vec<Change<'m>>,
    /// Declared objects that are as they should be.
    pub(super) unchanged: usize,
    /// Those among them that are in no set.
    pub(super) not_adopted: usize,
    /// Objects of the set that no file declares, and that stay.
    pub(super) not_pruned: usize,
    /// The declared entries that processes receive.
    pub(super) placed: Vec<Placed<'m>>,
    /// Hashes of the agents that see a change.
    pub(super) agents: HashSet<u64>,
    /// The warnings of the server, each with the first object and field that has it.
    pub(super) warnings: BTreeMap<String, (&'m Declared, String)>,
    /// Other sets lose or change objects, which may be in the departments that this plan deletes.
    pub(super) deletes_departments_last: bool,
    /// Number of the calls that make the changes, each of which is atomic.
    pub(super) steps: usize,
}

/// A change of one object.
pub(super) struct Change<'m> {
    pub(super) action: Action,
    pub(super) kind: Kind,
    pub(super) name: String,
    /// The set that an adopted object leaves; empty if it has none.
    pub(super) from_set: String,
    pub(super) current: Option<Box<Object>>,
    /// With its defaults. Missing if the object is deleted, or adopted as it is.
    pub(super) wanted: Option<Box<Object>>,
    /// Missing if the object is deleted.
    pub(super) declared: Option<&'m Declared>,
}

/// The names of all declared objects as the server writes them.
pub(super) type Names<'m> = HashMap<(Kind, String), &'m Declared>;

/// The plans of all sets, in the order in which they are applied.
///
/// # Errors
/// All problems of the files: those that were found when they were read, and those that the server finds.
pub(super) async fn make<'m>(
    session: &mut Session<'_, '_>,
    manifest: &'m Manifest,
    flags: &PlanFlags,
) -> Result<Vec<SetPlan<'m>>, CliError> {
    let mut problems = manifest.problems.clone();
    let plans = compare_all(session, manifest, flags, &mut problems).await;
    session.host().bar().erase();
    if problems.is_empty() {
        return plans.and_then(|plans| {
            warnings::of_plans(manifest, &plans, session.host()).map(|()| plans)
        });
    }
    // Mistakes in the files can be corrected without a server.
    Err(error(problems))
}

/// The error that lists problems.
pub(super) fn error(mut problems: Vec<Problem>) -> CliError {
    problems.sort();
    let mut lines: Vec<_> = problems
        .iter()
        .take(PROBLEMS_SHOWN_MAX)
        .map(ToString::to_string)
        .collect();
    if problems.len() > PROBLEMS_SHOWN_MAX {
        lines.push("and more".to_owned());
    }
    let count = text::count(problems.len(), "problem", "problems");
    CliError::Message(format!(
        "{count}; nothing was changed\n{}",
        lines.join("\n")
    ))
}

async fn compare_all<'m>(
    session: &mut Session<'_, '_>,
    manifest: &'m Manifest,
    flags: &PlanFlags,
    problems: &mut Vec<Problem>,
) -> Result<Vec<SetPlan<'m>>, CliError> {
    let (mut plans, mut names) = (Vec::new(), Names::new());
    for (name, declared) in &manifest.sets {
        let mut plan = SetPlan {
            name,
            declared,
            revision: None,
            changes: Vec::new(),
            unchanged: 0,
            not_adopted: 0,
            not_pruned: 0,
            placed: Vec::new(),
            agents: HashSet::new(),
            warnings: BTreeMap::new(),
            deletes_departments_last: false,
            steps: 0,
        };
        match plan
            .compare(session, flags.adopt, &mut names, problems)
            .await
        {
            Ok(()) => plans.push(plan),
            Err(CliError::Refused(status)) => {
                let problem = api::Problem::of(&status).ok_or(CliError::Refused(status))?;
                problems.push(plan.problem(&problem.field, problem.message));
            }
            Err(error) => return Err(error),
        }
    }
    // With problems, objects are missing from `names` that must not be deleted.
    let is_whole = problems.is_empty();
    for plan in &mut plans {
        if is_whole {
            let prunes = flags.prune || flags.pruned_sets.iter().any(|name| name == plan.name);
            plan.find_undeclared(session, prunes, &names).await?;
        }
        plan.changes.sort_by_key(|change| match change.action {
            Action::Delete => (true, -i32::from(change.kind), change.action),
            action => (false, i32::from(change.kind), action),
        });
    }
    if is_whole {
        order::check(&mut plans, problems);
        if !flags.change_first_identity {
            first_identity::check(session, &plans, &names, problems).await?;
        }
    }
    let changing = plans
        .iter()
        .filter(|plan| {
            plan.changes
                .iter()
                .any(|change| change.action != Action::Create)
        })
        .count();
    for plan in &mut plans {
        plan.deletes_departments_last = changing > 1;
        steps::check(session, plan, &names, problems).await?;
    }
    schedule::sort(&mut plans);
    for part in schedule::parts(&plans) {
        let plan = &mut plans[part.plan];
        plan.steps += steps::steps(&plan.changes[part.changes]).len();
    }
    Ok(plans)
}

impl<'m> SetPlan<'m> {
    /// A problem of the whole set.
    pub(super) fn problem(&self, field: &str, message: String) -> Problem {
        Problem {
            place: self.declared.place.clone(),
            subject: String::new(),
            field: field.to_owned(),
            message,
        }
    }

    async fn compare(
        &mut self,
        session: &mut Session<'_, '_>,
        adopts: bool,
        names: &mut Names<'m>,
        problems: &mut Vec<Problem>,
    ) -> Result<(), CliError> {
        let (all, mut done) = (self.declared.objects.as_slice(), 0);
        // Once even without objects, for the revision.
        while done < all.len() || self.revision.is_none() {
            session
                .host()
                .bar()
                .show("objects compared", done, all.len());
            let (mut wanted, mut bytes) = (Vec::new(), 0);
            for declared in all[done..].iter().take(OBJECTS_MAX) {
                bytes += declared.object.encoded_len();
                if bytes > BYTES_MAX && !wanted.is_empty() {
                    break;
                }
                wanted.push(declared.object.clone());
            }
            let differences = self.differences(session, wanted, Vec::new()).await?;
            let now = session.host().now_unix_s;
            for (declared, difference) in all[done..].iter().zip(differences) {
                self.placed.extend(Placed::of(declared, &difference, now));
                problems.extend(self.decide(declared, difference, adopts, names).err());
                done += 1;
            }
        }
        Ok(())
    }

    fn decide(
        &mut self,
        declared: &'m Declared,
        difference: Difference,
        adopts: bool,
        names: &mut Names<'m>,
    ) -> Result<(), Problem> {
        let Difference {
            name,
            exists,
            set,
            current,
            wanted,
            problem,
            warnings,
            position: _,
        } = difference;
        for warning in warnings {
            self.warnings
                .entry(warning.message)
                .or_insert((declared, warning.field));
        }
        if let Some(problem) = problem {
            return Err(declared.problem(&problem.field, problem.message));
        }
        if let Some(first) = names.insert((declared.kind, name.clone()), declared)
            && first.name != declared.name
        {
            return Err(declared.problem("", format!("it is also declared at {}", first.place)));
        }
        let refused = |message: String| Err(declared.problem("", message));
        let has_values = |object: &Object| matches!(&object.object, Some(object::Object::Entry(entry)) if entry.svid_values.is_some());
        if has_values(&declared.object) && wanted.as_ref().is_some_and(|wanted| !has_values(wanted))
        {
            return refused("the server's release has no claims, subject fields or IP addresses; upgrade all servers first".to_owned());
        }
        let action = match (set.as_str(), &wanted) {
            _ if !exists => Action::Create,
            (set, Some(_)) if set == self.name => Action::Update,
            ("*", _) => return refused("it belongs to a set outside your departments".to_owned()),
            (set, _) if adopts && set != self.name => Action::Adopt,
            (set, None) if set.is_empty() || set == self.name => {
                self.unchanged += 1;
                self.not_adopted += usize::from(set.is_empty());
                return Ok(());
            }
            ("", _) => return refused("it exists with other values, and is in no set; pass -adopt to take it into this one".to_owned()),
            (set, _) => return refused(format!("it belongs to set {set}; pass -adopt to move it to this one")),
        };
        self.changes.push(Change {
            action,
            kind: declared.kind,
            name,
            from_set: if action == Action::Adopt {
                set
            } else {
                String::new()
            },
            current: current.map(Box::new),
            wanted: wanted.map(Box::new),
            declared: Some(declared),
        });
        Ok(())
    }

    /// Finds the objects of the set that no file declares, in this set or in another.
    async fn find_undeclared(
        &mut self,
        session: &mut Session<'_, '_>,
        prunes: bool,
        names: &Names<'_>,
    ) -> Result<(), CliError> {
        let mut undeclared = Vec::new();
        for kind in KINDS {
            let page = for_each_page(session, (self.name, kind), true, |_, page| {
                let keys = page.names.into_iter().map(|name| (kind, name));
                undeclared.extend(keys.filter(|key| !names.contains_key(key)));
                self.check_revision(page.revision)
            });
            page.await?;
        }
        if !prunes {
            self.not_pruned = undeclared.len();
            return Ok(());
        }
        let mut rest = undeclared.as_slice();
        while !rest.is_empty() {
            let name = |(kind, name): &(Kind, String)| Name {
                kind: (*kind).into(),
                name: name.clone(),
            };
            let unwanted = rest.iter().take(OBJECTS_MAX).map(name).collect();
            let differences = self.differences(session, Vec::new(), unwanted).await?;
            let (done, later) = rest.split_at(differences.len());
            for ((kind, _), difference) in done
                .iter()
                .zip(differences)
                .filter(|(_, d)| d.set == self.name)
            {
                self.changes.push(Change {
                    action: Action::Delete,
                    kind: *kind,
                    name: difference.name,
                    from_set: String::new(),
                    current: difference.current.map(Box::new),
                    wanted: None,
                    declared: None,
                });
            }
            rest = later;
        }
        Ok(())
    }

    /// At least one difference, and at most as many as were asked for.
    async fn differences(
        &mut self,
        session: &mut Session<'_, '_>,
        wanted: Vec<Object>,
        unwanted: Vec<Name>,
    ) -> Result<Vec<Difference>, CliError> {
        let (mut client, count) = (client(session).await?, wanted.len() + unwanted.len());
        let set = self.name.to_owned();
        let call = client.get_differences(request(GetDifferencesRequest {
            set,
            wanted,
            unwanted,
        }));
        let answer = session.call(call).await?;
        if !(count.min(1)..=count).contains(&answer.differences.len()) {
            return Err(CliError::no_result());
        }
        self.check_revision(answer.revision)?;
        self.agents.extend(answer.agents);
        Ok(answer.differences)
    }

    fn check_revision(&mut self, revision: u64) -> Result<(), CliError> {
        match *self.revision.get_or_insert(revision) == revision {
            true => Ok(()),
            false => Err(CliError::Message(format!(
                "set {} changed while the plan was made; run the command again",
                self.name
            ))),
        }
    }
}

impl Change<'_> {
    pub(super) fn deletes_department(&self) -> bool {
        (self.action, self.kind) == (Action::Delete, Kind::Department)
    }

    /// `entry web`.
    pub(super) fn subject(&self) -> String {
        format!("{} {}", kind_name(self.kind), self.name)
    }
}
