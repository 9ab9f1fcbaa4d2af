//! The later changes that a restore has not applied: the lost objects, and commands that repeat the other changes or show
//! what to compare.

use std::collections::{BTreeMap, BTreeSet};

use chancery_audit::replay::{ChangeEvent, LaterChange};
use chancery_audit_log::redact;
use chancery_explain::shell_word;
use chancery_raft_store::Actor;
use chancery_raft_store::apply::{Withdrawal, WithdrawalResult};
use serde_json::Value;

/// These fields grant nothing, or have commands of their own.
const NOT_COMPARED: [&str; 7] = [
    "revision",
    "serial",
    "lasting_key",
    "origin",
    "enrolled_entries",
    "suspended",
    "banned",
];

/// A change, and its result if the restore has tried to apply it.
pub(super) type Replayed<'a> = (&'a LaterChange, Option<WithdrawalResult>);

/// For each object, the position of its last change, whether its events are verified, and their summary. Agents sort
/// before their locks.
fn histories(changes: &[Replayed<'_>]) -> Vec<(usize, bool, ObjectHistory)> {
    let mut by_object = BTreeMap::<_, (usize, Vec<_>)>::new();
    for (position, (change, result)) in changes
        .iter()
        .enumerate()
        .filter(|(_, (change, _))| !change.is_mistake)
    {
        let event = change.event();
        let fields: &[&str] = match event.object.as_str() {
            "role_binding" => &["role", "department"],
            "lock" => &["kind", "owner"],
            "revocation" => &["until"],
            _ => &[],
        };
        let variant = Vec::from_iter(fields.iter().map(|field| event.values()[field].to_string()));
        // An event that anybody could have written must not hide a verified one.
        let key = (event.object, event.name, variant, change.is_verified());
        let (last, history) = by_object.entry(key).or_default();
        *last = position;
        history.push((*change, *result));
    }
    let summary = |((.., is_verified), (position, history)): ((_, _, _, bool), (usize, Vec<_>))| {
        Some((position, is_verified, ObjectHistory::of(&history)?))
    };
    by_object.into_iter().filter_map(summary).collect()
}

/// The objects that the former cluster had last, and that the restored state lacks.
pub(super) fn lost(changes: &[Replayed<'_>]) -> Vec<String> {
    let mut lost = Vec::new();
    for (_, is_verified, history) in histories(changes) {
        let (event, note) = (
            &history.last,
            if is_verified { "" } else { "  # not verified" },
        );
        if !history.restored.is_null() || event.after.is_null() {
            continue;
        }
        let text = |field: &str| shell_word(event.after[field].as_str().unwrap_or_default());
        let name = shell_word(&event.name);
        let line = match event.object.as_str() {
            "entry" if is_host_name(&event.after) => format!("host name {}", text("spiffe_id")),
            "entry" => format!(
                "entry {name} for {} below {}",
                text("spiffe_id"),
                text("parent_id")
            ),
            "agent" if event.after["banned"] != true => format!("agent {name}"),
            "role_binding" => format!("role {} of {name}", text("role")),
            "authority" if event.after["status"] != "revoked" => {
                format!("{} authority {name}", text("kind"))
            }
            kind @ ("department" | "swarm" | "federation" | "federated_bundle") => {
                format!("{} {name}", kind.replace('_', " "))
            }
            _ => continue,
        };
        lost.push(format!("{line}{note}"));
    }
    lost
}

/// The hosts that joined after the backup and cannot attest again: the SPIFFE ID of each one's name, by that of its
/// agent. A host without a name has its agent's ID.
pub(super) fn lost_hosts(changes: &[Replayed<'_>]) -> BTreeMap<String, String> {
    let existing: Vec<_> = histories(changes)
        .into_iter()
        .filter(|(_, is_verified, history)| *is_verified && !history.last.after.is_null())
        .map(|(_, _, history)| history)
        .collect();
    let names: BTreeMap<&str, &str> = existing
        .iter()
        .filter(|history| history.last.object == "entry" && is_host_name(&history.last.after))
        .filter_map(|history| {
            let text = |field: &str| history.last.after[field].as_str();
            text("parent_id").zip(text("spiffe_id"))
        })
        .collect();
    existing
        .iter()
        .filter(|history| history.last.object == "agent" && history.restored.is_null())
        .map(|history| &history.last)
        .filter(|agent| agent.after["banned"] != true && agent.after["can_reattest"] != true)
        // The servers of departments have their own report.
        .filter(|agent| agent.after["return_within"].is_null())
        .map(|agent| {
            let name = names.get(redact::text(&agent.name).as_str()).copied();
            (agent.name.clone(), name.unwrap_or(&agent.name).to_owned())
        })
        .collect()
}

fn is_host_name(entry: &Value) -> bool {
    entry["selectors"][0]
        .as_str()
        .is_some_and(|one| one.starts_with("spiffe_id:"))
}

/// The changes that the operator wanted undone.
pub(super) fn mistakes(changes: &[LaterChange]) -> Vec<String> {
    changes
        .iter()
        .filter(|change| change.is_mistake)
        .map(describe)
        .collect()
}

/// Who changed what, and when.
pub(super) fn describe(change: &LaterChange) -> String {
    let event = change.event();
    let action = match (event.before.is_null(), event.after.is_null()) {
        (true, _) => "created",
        (_, true) => "deleted",
        _ => "updated",
    };
    let [actor, object, name] =
        [&event.actor, &event.object, &event.name].map(|text| shell_word(text));
    format!("{} {actor} {action} {object} {name}", event.time())
}

/// In the order of each object's last change.
pub(super) fn commands(changes: &[Replayed<'_>]) -> Vec<String> {
    let mut commands = Vec::new();
    let mut new_agents = BTreeSet::new();
    for (position, is_verified, history) in histories(changes) {
        let note = if is_verified { "" } else { "  # not verified" };

        if history.last.object == "agent" && history.restored.is_null() {
            new_agents.insert(history.last.name.clone());
        }
        for line in history.commands(new_agents.contains(&history.last.name)) {
            commands.push((position, format!("chancery {line}{note}")));
        }
    }
    commands.sort_by_key(|(position, _)| *position);
    commands.into_iter().map(|(_, line)| line).collect()
}

/// All later changes of one object.
struct ObjectHistory {
    /// Its values in the restored state; null if it is missing there.
    restored: Value,
    last: ChangeEvent,
    /// The result of its last lock, ban, suspension, revocation or lift.
    result: Option<WithdrawalResult>,
    /// Somebody deleted it, and the restore has not. It may have been created again.
    is_deletion_undone: bool,
    /// Not only the cluster itself has changed it.
    has_actor: bool,
}

impl ObjectHistory {
    fn of(changes: &[Replayed<'_>]) -> Option<Self> {
        let mut history = Self {
            restored: changes.first()?.0.event().before,
            last: changes.last()?.0.event(),
            result: changes.iter().rev().find_map(|(_, result)| *result),
            is_deletion_undone: false,
            has_actor: false,
        };
        for (change, result) in changes {
            let event = change.event();
            let is_applied = *result == Some(WithdrawalResult::Applied);
            let withdrawal = change.withdrawal.as_deref();
            if is_applied && matches!(withdrawal, Some(Withdrawal::RecreateDepartment(_))) {
                history.restored = history.last.after.clone();
            } else if *result == Some(WithdrawalResult::Deleted)
                || is_applied && event.after.is_null()
            {
                history.restored = Value::Null;
            } else if event.actor != Actor::AUTOMATIC && !is_applied {
                history.has_actor = true;
                history.is_deletion_undone |= event.after.is_null() && result.is_none();
            }
        }
        Some(history)
    }

    fn commands(&self, is_new_agent: bool) -> Vec<String> {
        let name = shell_word(&self.last.name);
        let is_restored = !self.restored.is_null();
        let removal = self
            .removal(&name)
            .filter(|_| is_restored && self.is_deletion_undone);
        let update = self.update(&name).filter(|_| is_restored && self.has_actor);
        [self.withdrawal(&name, is_new_agent), removal.or(update)]
            .into_iter()
            .flatten()
            .collect()
    }

    /// A lock, ban, suspension, revocation or lift that is not in force.
    fn withdrawal(&self, name: &str, is_new_agent: bool) -> Option<String> {
        let values = self.last.values();
        let is_deleted = self.last.after.is_null();
        let is_set = |flag: &str| values[flag] == true && self.restored[flag] != true;
        Some(match self.last.object.as_str() {
            _ if self.result.is_some() => return None,
            // The parent sends its locks again.
            "lock" if values["owner"] == "parent" => return None,
            // A host that the cluster does not know cannot be locked, but it could attest again.
            "lock" if !is_deleted && is_new_agent => format!("agent ban -spiffeID {name} -force"),
            "lock" if !is_deleted => lock(name, values)?,
            "agent" if is_set("banned") && !is_deleted => {
                format!("agent ban -spiffeID {name} -force")
            }
            "revocation" if !is_deleted && values["withdrawn"] == false => {
                format!("swarm list  # revoke {name} again with `swarm revoke`")
            }
            "retired_cluster" if !is_deleted => {
                format!("cluster children  # the retirement of the cluster {name} is undone")
            }
            _ if self.restored.is_null() => return None,
            "lock" if self.has_actor => {
                format!("lock list  # the lift of the lock of {name} is undone")
            }
            "department" if is_set("suspended") => format!("department suspend {name}"),
            "department" if self.restored["suspended"] == true && values["suspended"] == false => {
                format!("department show {name}  # it is suspended again")
            }
            "authority" if is_set("compromised") || is_set("tainted") => format!(
                "rotate {} -kind {}  # the authority {name} is trusted again",
                if values["compromised"] == true {
                    "-compromised"
                } else {
                    "-retire"
                },
                shell_word(values["kind"].as_str()?)
            ),
            "bundle_authority" if is_set("tainted") || self.is_deletion_undone => {
                format!("bundle show -format spiffe  # the key {name} is trusted again")
            }
            _ => return None,
        })
    }

    fn removal(&self, name: &str) -> Option<String> {
        Some(match self.last.object.as_str() {
            // An eviction would lift the ban.
            "agent" if self.last.after["banned"] == true => return None,
            // Its old SVID is valid again, also if another one has replaced it.
            "agent" => format!("agent evict -spiffeID {name}"),
            _ if !self.last.after.is_null() => return None,
            "entry" if !self.last.is_side_effect() => {
                format!("entry delete -entryID {name}")
            }
            "department" => format!("department show {name}  # its deletion is undone"),
            "federated_bundle" if self.last.command != "suspend_department" => {
                format!("bundle delete -id {name} -mode dissociate")
            }
            "federation" => format!("federation delete -id {name}"),
            "swarm" => format!("swarm delete {name} -yes"),
            "role_binding" => unbind(&self.last.name, &self.restored)?,
            _ => return None,
        })
    }

    /// Any update may have withdrawn a right. The operator has to compare the values.
    fn update(&self, name: &str) -> Option<String> {
        let show = match self.last.object.as_str() {
            object @ ("entry" | "agent" | "department" | "swarm") => {
                format!("{object} show {name}")
            }
            "federated_bundle" => format!("bundle list -id {name}"),
            "federation" => format!("federation show -trustDomain {name}"),
            _ => return None,
        };
        let fields: Vec<_> = self
            .last
            .after
            .as_object()?
            .iter()
            .filter(|(field, value)| {
                self.restored[field] != **value && !NOT_COMPARED.contains(&field.as_str())
            })
            .map(|(field, _)| shell_word(field))
            .collect();
        (!fields.is_empty())
            .then(|| format!("{show}  # its update is undone: {}", fields.join(", ")))
    }
}

fn unbind(subject: &str, binding: &Value) -> Option<String> {
    let subject = match subject.split_once(':')? {
        (kind @ ("user" | "group" | "job"), name) => format!("-{kind} {}", shell_word(name)),
        _ => format!("-spiffeID {}", shell_word(subject)),
    };
    let place = match binding["department"].as_str()? {
        "" => "-all".to_owned(),
        name => format!("-department {}", shell_word(name)),
    };
    Some(format!(
        "role unbind {} {subject} {place}",
        shell_word(binding["role"].as_str()?)
    ))
}

fn lock(target: &str, lock: &Value) -> Option<String> {
    let reason = shell_word(lock["reason"].as_str()?);
    let time = match lock["until"].as_i64()? {
        0 => String::new(),
        until => format!(
            " -for {}s",
            until.saturating_sub(lock["created_at"].as_i64()?).max(1)
        ),
    };
    Some(match lock["kind"].as_str()? {
        "rekey" => format!("rekey -spiffeID {target} -unknown"),
        "id" => format!("lock -spiffeID {target} -reason {reason}{time} -unknown"),
        "person" => format!("lock -person {target} -reason {reason}{time} -unknown"),
        "host" => format!("lock -host {target} -reason {reason}{time}"),
        _ => return None,
    })
}
