//! The locks, suspensions, bans, removals and updates that a restore undoes, as far as this node's audit log has them.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use chancery_audit_log::LogName;
use chancery_audit_log::read::{Filter, Match, Start, page};
use chancery_explain::shell_word;
use chancery_raft_store::Actor;
use chancery_raft_store::model::PastEpoch;
use serde_json::Value;

/// The commands that repeat them, in their first order.
pub(super) fn commands(directory: &Path, past: &PastEpoch) -> io::Result<Vec<String>> {
    let values = [
        "department",
        "agent",
        "role_binding",
        "entry",
        "lock",
        "federated_bundle",
        "federation",
        "swarm",
    ]
    .map(str::to_owned)
    .into();
    let filter = Filter {
        matches: vec![Match {
            values,
            ..Match::new(&["object"], "")
        }],
        ..Filter::default()
    };
    // By object: whether the restored state has it, and the command for its last change.
    let mut changed = BTreeMap::new();
    // By SPIFFE ID: whether the restored state has the agent.
    let mut agents = BTreeMap::new();
    let mut updates = BTreeMap::new();
    let (mut start, mut has_begun) = (Some(Start::Oldest), false);
    while let Some(from) = start {
        let page = page(directory, LogName::Admin, from, &filter)?;
        for record in &page.records {
            let Some(change) = record.change() else {
                continue;
            };
            // The backup may be older than an earlier restore.
            has_begun = match record.origin.writer.cluster == past.cluster_id {
                true => change.log_index > past.log_index,
                false => has_begun || change.time().micros() / 1_000 > past.state_at_ms,
            };
            let event: Value = serde_json::from_str(record.json()).unwrap_or_default();
            if has_begun && event["actor"] != Actor::REGISTRAR {
                let (before, after) = (&event["before"], &event["after"]);
                let values = if after.is_null() { before } else { after };
                let key = [
                    &event["object"],
                    &event["name"],
                    &values["role"],
                    &values["department"],
                    &values["kind"],
                    &values["owner"],
                ]
                .map(Value::to_string);
                let (existed, command) = changed.entry(key).or_insert((!before.is_null(), None));
                let name = event["name"].to_string();
                if event["object"] == "agent" {
                    agents.entry(name.clone()).or_insert(*existed);
                }
                let is_new_agent = agents.get(&name) == Some(&false);
                *command =
                    repetition(&event, *existed, is_new_agent).map(|line| (record.time, line));
                updates.extend(
                    update(&event)
                        .filter(|_| *existed)
                        .map(|line| (line, record.time)),
                );
            }
        }
        start = page.next.filter(|_| page.has_more).map(Start::At);
    }
    let mut commands: Vec<_> = changed
        .into_values()
        .filter_map(|(_, command)| command)
        .chain(updates.into_iter().map(|(line, time)| (time, line)))
        .collect();
    commands.sort();
    Ok(commands
        .into_iter()
        .map(|(_, line)| format!("chancery {line}"))
        .collect())
}

/// The text for standard error.
pub(super) fn warning(commands: io::Result<Vec<String>>) -> String {
    let known = match commands {
        Err(error) => format!("This node's audit log cannot be read: {error}."),
        Ok(commands) if commands.is_empty() => "This node's audit log has none.".to_owned(),
        Ok(commands) => format!(
            "Repeat those that this node's audit log has:\n\n  {}\n",
            commands.join("\n  ")
        ),
    };
    format!(
        "warning: later locks, suspensions, bans and removals are undone. {known}\n\
         Look for others, and for revocations, in the logs of all nodes with `chancery audit search -dir`.\n"
    )
}

fn repetition(event: &Value, existed: bool, is_new_agent: bool) -> Option<String> {
    let (name, before, after) = (event["name"].as_str()?, &event["before"], &event["after"]);
    let word = shell_word(name);
    Some(match event["object"].as_str()? {
        // A host that the cluster does not know cannot be locked, but it could attest again.
        _ if is_new_agent && (after["banned"] == true || after["kind"] == "host") => {
            format!("agent ban -spiffeID {word} -force")
        }
        "lock" => lock(&word, after)?,
        "department" if after["suspended"] == true => format!("department suspend {word}"),
        "agent" if after["banned"] == true => format!("agent ban -spiffeID {word}"),
        _ if !existed || !after.is_null() || event["actor"] == Actor::AUTOMATIC => return None,
        "department" if before["suspended"] == true => format!("department suspend {word}"),
        "agent" => format!("agent evict -spiffeID {word}"),
        "entry" if event["command"] != "delete_agent" => format!("entry delete -entryID {word}"),
        "federated_bundle" => format!("bundle delete -id {word} -mode dissociate"),
        "federation" => format!("federation delete -id {word}"),
        "swarm" => format!("swarm delete {word} -yes"),
        "role_binding" => {
            let subject = match name.split_once(':')? {
                (kind @ ("user" | "group" | "job"), name) => {
                    format!("-{kind} {}", shell_word(name))
                }
                _ => format!("-spiffeID {word}"),
            };
            let place = match before["department"].as_str()? {
                "" => "-all".to_owned(),
                name => format!("-department {}", shell_word(name)),
            };
            format!(
                "role unbind {} {subject} {place}",
                shell_word(before["role"].as_str()?)
            )
        }
        _ => return None,
    })
}

/// An update may have withdrawn a right. The operator has to compare the values.
fn update(event: &Value) -> Option<String> {
    let (object, command) = (event["object"].as_str()?, event["command"].as_str()?);
    let is_update = matches!(
        command,
        "update_entries" | "update_department" | "update_swarm" | "apply_set"
    ) && matches!(object, "entry" | "department" | "swarm")
        && !event["after"].is_null();
    let name = shell_word(event["name"].as_str()?);
    is_update.then(|| format!("{object} show {name}  # its update is undone"))
}

/// `None` if the lock has ended, or if the parent sends it again.
fn lock(target: &str, lock: &Value) -> Option<String> {
    let reason = shell_word(lock["reason"].as_str()?);
    let flag = match lock["kind"].as_str()? {
        _ if lock["owner"] == "parent" => return None,
        "rekey" => return Some(format!("rekey -spiffeID {target}")),
        "id" => "spiffeID",
        kind => kind,
    };
    let time = match lock["until"].as_i64()? {
        0 => String::new(),
        until => format!(" -for {}s", (until - lock["created_at"].as_i64()?).max(1)),
    };
    Some(format!("lock -{flag} {target} -reason {reason}{time}"))
}
