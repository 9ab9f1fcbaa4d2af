//! Departments: their records, their suspension, and the enrolment of their own clusters.

use chancery_identity::swarm::is_within;

use super::agent::{self, token_of_agent};
use super::confine::{Confinement, Stop};
use super::{Ruling, child, creator, entry, federation, retirement};
use crate::command::{
    AgentPath, Breach, DepartmentName, EnrolDepartment, Outcome, Refusal, Rule, UpdateDepartment,
};
use crate::model::{Department, Estate, JoinToken};
use crate::store::StoreError;
use crate::view::{Table, Txn};

pub(super) fn create(txn: &mut Txn<'_>, draft: &Department) -> Ruling {
    let is_placed = match draft.is_isolated() {
        true => draft.prefix.is_empty(),
        false => draft.prefix.starts_with('/'),
    };
    if draft.name.is_empty() || !is_placed {
        return Ok(Err(Refusal::Malformed));
    }
    let others = txn.departments()?;
    if others.iter().any(|other| other.name == draft.name) {
        return Ok(Err(Refusal::AlreadyExists));
    }
    if others.len() >= Department::COUNT_MAX {
        return Ok(Err(Refusal::TooManyDepartments));
    }
    if draft.is_isolated() {
        let name = &draft.trust_domain;
        let is_known = txn.federated_bundle(name)?.is_some() || txn.relationship(name)?.is_some();
        if is_known || !federation::is_foreign(txn, name)? || federation::is_managed(txn, name)? {
            return Ok(Err(Refusal::DepartmentOverlaps));
        }
        change_estate(txn, |estate| estate.isolated.push(name.clone()))?;
    } else {
        let overlaps = |d: &Department| d.contains(&draft.prefix) || draft.contains(&d.prefix);
        // Such a swarm belongs to no department, but can mint the department's IDs.
        let covers = |prefix: &str| is_within(&draft.prefix, prefix) && prefix != draft.prefix;
        if others.iter().any(overlaps) || txn.swarms()?.iter().any(|s| covers(&s.prefix)) {
            return Ok(Err(Refusal::DepartmentOverlaps));
        }
    }
    let created_at_millis = match txn.is_upgraded()? {
        true => u32::try_from(txn.now_ms().rem_euclid(1_000)).unwrap_or(0),
        false => 0,
    };
    txn.put_department(&Department {
        suspended: false,
        revision: 1,
        created_at: txn.now(),
        created_at_millis,
        enrolled: Vec::new(),
        withdrawn_bundle: None,
        cluster_ids: Vec::new(),
        ..draft.clone()
    });
    Ok(Ok(Outcome::default()))
}

/// Creates a department in a restored state. It keeps its time of creation, before which its servers' SVIDs are refused.
pub(super) fn recreate(txn: &mut Txn<'_>, later: &Department) -> Result<(), StoreError> {
    if create(txn, later)?.is_ok() {
        txn.put_department(later);
    }
    Ok(())
}

/// A compare-and-set on the revision.
pub(super) fn update(txn: &mut Txn<'_>, command: &UpdateDepartment) -> Ruling {
    let Some(mut department) = txn.department(&command.name)? else {
        return Ok(Err(Refusal::NotFound));
    };
    if department.revision != command.revision {
        return Ok(Err(Refusal::Conflict));
    }
    department.limits = command.limits.clone();
    department.revision += 1;
    txn.put_department(&department);
    Ok(Ok(Outcome::default()))
}

/// The bundle of an isolated department is withdrawn while it is suspended.
pub(super) fn suspend(txn: &mut Txn<'_>, command: &DepartmentName, suspended: bool) -> Ruling {
    let Some(mut department) = txn.department(&command.name)? else {
        return Ok(Err(Refusal::NotFound));
    };
    if department.suspended == suspended {
        return Ok(Ok(Outcome::default()));
    }
    if let Some(bundle) = department.withdrawn_bundle.take() {
        federation::set_bundle(txn, &bundle)?;
    } else if suspended && let Some(bundle) = txn.federated_bundle(&department.trust_domain)? {
        txn.remove_federated_bundle(&bundle.trust_domain);
        department.withdrawn_bundle = Some(bundle);
    }
    department.suspended = suspended;
    department.revision += 1;
    txn.put_department(&department);
    Ok(Ok(Outcome::default()))
}

pub(super) fn delete(txn: &mut Txn<'_>, command: &DepartmentName) -> Ruling {
    let Some(department) = txn.department(&command.name)? else {
        return Ok(Err(Refusal::NotFound));
    };
    let of = Some(&department);
    if txn.count(Table::Entries, of)? + txn.count(Table::Agents, of)? > 0
        || txn.swarms()?.iter().any(|s| department.contains(&s.prefix))
    {
        return Ok(Err(Refusal::DepartmentInUse));
    }
    // A cluster that is cut off keeps its last record, which must be one that stops it.
    for id in department.enrolled.iter().filter(|_| !department.suspended) {
        if let Some(entry) = txn.entry(id)?
            && txn.agent(&entry.parent_path)?.is_some()
        {
            return Ok(Err(Refusal::DepartmentAttached));
        }
    }
    if txn.is_upgraded()? {
        retirement::retire_all(txn, &department)?;
    }
    txn.forget_deleted_entries()?;
    for id in &department.enrolled {
        remove_enrolled(txn, &department, id)?;
    }
    if department.is_isolated() {
        let name = &department.trust_domain;
        txn.remove_federated_bundle(name);
        change_estate(txn, |estate| estate.isolated.retain(|other| other != name))?;
    }
    child::remove_keys_of(txn, &department)?;
    if txn.is_upgraded()? {
        // A later department of this name has another cluster.
        for cluster in txn.children_of(&department.server_path())? {
            txn.remove_child(&cluster)?;
        }
        for group in txn
            .host_groups(&department.prefix)?
            .iter()
            .filter(|group| department.contains(&group.path))
        {
            txn.set_host_group(&group.path, false);
        }
    }
    txn.remove_department(&department.name)?;
    Ok(Ok(Outcome::default()))
}

/// Creates join tokens and downstream entries, all or none. The unused tokens of earlier enrolments
/// stop working.
pub(super) fn enrol(txn: &mut Txn<'_>, command: &EnrolDepartment) -> Ruling {
    let Some(mut department) = txn.department(&command.name)? else {
        return Ok(Err(Refusal::NotFound));
    };
    txn.forget_deleted_entries()?;
    for id in std::mem::take(&mut department.enrolled) {
        match txn.entry(&id)? {
            Some(entry) if txn.agent(&entry.parent_path)?.is_some() => department.enrolled.push(id),
            _ => remove_enrolled(txn, &department, &id)?,
        }
    }
    if department.enrolled.len() + command.entries.len() > Department::ENROLLED_MAX {
        return Ok(Err(Refusal::TooManyEnrolled));
    }
    let ttl = creator::limit(txn, command.ttl.into());
    let expires_at = txn.now() + ttl;
    if txn.is_upgraded()? {
        child::allow_replacement(
            txn,
            &department,
            if command.replaces { expires_at } else { 0 },
        )?;
    }
    for draft in &command.entries {
        let is_server = draft.downstream && draft.spiffe_path == department.server_path();
        let Some(sha256) = token_of_agent(&draft.parent_path).filter(|_| is_server) else {
            return Ok(Err(Refusal::Malformed));
        };
        txn.put_join_token(&JoinToken {
            sha256,
            expires_at,
            return_within: command.return_within,
            origin: super::origin::of_enrolment(command),
            running_end_ms: txn.running_end_ms(ttl)?,
            creator: txn.creator.clone(),
            ..JoinToken::default()
        });
        match entry::create_one(txn, &mut Confinement::default(), draft)?.refusal() {
            Refusal::None => department.enrolled.push(draft.id.to_string()),
            refusal => return Ok(Err(refusal)),
        }
    }
    txn.put_department(&department);
    Ok(Ok(Outcome {
        expires_at,
        ..Outcome::default()
    }))
}

/// Checks that the downstream server with this path may get a key in this trust domain.
pub(super) fn check_server(txn: &Txn<'_>, path: &str, cluster_id: &str) -> Result<(), Stop> {
    if path.is_empty() {
        return Ok(());
    }
    let departments = txn.departments()?;
    let breach = |rule, of: &Department| Err(Breach::new(rule, &of.name, "", "").into());
    match departments.iter().find(|d| d.has_server(path)) {
        Some(department) if department.is_isolated() => breach(Rule::Isolated, department),
        Some(department) if department.suspended => breach(Rule::Suspended, department),
        // The department was deleted, and may have been isolated.
        None if path.starts_with(Department::SERVERS) => Err(Stop::NotFound),
        _ if !child::counts(txn, path, cluster_id)? => {
            Err(Breach::new(Rule::OtherCluster, "", cluster_id, "").into())
        }
        _ => Ok(()),
    }
}

/// Removes the entry of an enrolled node, with its agent or its unused join token.
pub(super) fn remove_enrolled(
    txn: &mut Txn<'_>,
    department: &Department,
    id: &str,
) -> Result<(), StoreError> {
    let entry = txn.entry(id)?;
    let Some(entry) = entry.filter(|entry| entry.spiffe_path == department.server_path()) else {
        return Ok(());
    };
    txn.remove_entry(&entry);
    if let Some(sha256) = token_of_agent(&entry.parent_path) {
        txn.remove_join_token(&sha256)?;
        let path = entry.parent_path.to_string();
        // There is no agent if the token was not used.
        let _ = agent::delete(txn, &AgentPath { path })?;
    }
    Ok(())
}

fn change_estate(txn: &mut Txn<'_>, change: impl FnOnce(&mut Estate)) -> Result<(), StoreError> {
    let mut estate = txn.estate()?;
    change(&mut estate);
    estate.revision = estate.revision.wrapping_add(1);
    txn.put_estate(&estate);
    Ok(())
}
