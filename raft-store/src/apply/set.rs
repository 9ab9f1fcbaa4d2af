//! The changes of a set. Each is made by the command that a single call would propose, under the same
//! rules of roles and departments.

use super::confine::{Confinement, Stop};
use super::{Ruling, entry, execute};
use crate::command::{
    ApplySet, Breach, Command, CreateEntries, DeleteEntries, DeleteSwarm, DepartmentName,
    EntryFields, EntryResult, EntryUpdate, Outcome, Refusal, RefusedChange, RelationshipFields,
    Relationships, Rule, SetAction, SetChange, SetObject, SetOutcome, SetSwarm, TrustDomains,
    UpdateDepartment, UpdateEntries, UpdateRelationships,
};
use crate::model::Swarm;
use crate::store::StoreError;
use crate::view::Txn;

/// It continues after a refusal, so that the outcome names the other refusals too.
pub(super) fn apply(txn: &mut Txn<'_>, limits: &mut Confinement, command: &ApplySet) -> Ruling {
    if command.set.is_empty() {
        return Ok(Err(Refusal::Malformed));
    }
    if txn.set_revision(&command.set)? != command.revision {
        return Ok(Err(Refusal::SetChanged));
    }
    txn.forget_deleted_entries()?;
    let mut refused = Vec::new();
    limits.defer_claims();
    for (position, change) in (0..).zip(&command.changes) {
        let result = make(txn, limits, &command.set, change)?;
        if result.refusal() != Refusal::None && refused.len() < SetOutcome::REFUSED_MAX {
            refused.push(RefusedChange { position, result });
        }
    }
    if refused.is_empty() {
        refused = different_claims(txn, limits, command)?;
    }
    if !refused.is_empty() {
        txn.roll_back();
    }
    txn.update_sets()?;
    let revision = txn.set_revision(&command.set)?;
    Ok(Ok(Outcome {
        set: Some(SetOutcome { revision, refused }),
        ..Outcome::default()
    }))
}

/// The changes after which an entry has other claims than another one of its SPIFFE ID.
fn different_claims(
    txn: &Txn<'_>,
    limits: &Confinement,
    command: &ApplySet,
) -> Result<Vec<RefusedChange>, StoreError> {
    let mut refused = Vec::new();
    for (position, change) in (0..).zip(&command.changes) {
        if let Some(SetObject::Entry(wanted)) = &change.object
            && change.action() != SetAction::Delete
            && refused.len() < SetOutcome::REFUSED_MAX
            && let Some(result) = entry::different_claims(txn, limits, &wanted.id)?
        {
            refused.push(RefusedChange { position, result });
        }
    }
    Ok(refused)
}

fn make(
    txn: &mut Txn<'_>,
    limits: &mut Confinement,
    set: &str,
    change: &SetChange,
) -> Result<EntryResult, StoreError> {
    let (Some(wanted), Ok(action)) = (&change.object, SetAction::try_from(change.action)) else {
        return Ok(entry::refused(Refusal::Malformed));
    };
    let row_key = wanted.row_key();
    let stored = txn.object(&row_key)?;
    let command = command(txn, action, wanted, stored.as_ref())?;
    // Rights come first: a caller must not learn whether an object of another department exists.
    let allowed = limits.check(txn, &command).and_then(|()| match &stored {
        Some(SetObject::Entry(old)) if action != SetAction::Create => limits.check_old(txn, old),
        _ => Ok(()),
    });
    match allowed {
        Ok(()) => {}
        Err(Stop::NotFound) => return Ok(entry::refused(Refusal::Conflict)),
        Err(stop) => return entry::stopped(stop),
    }
    let owner = txn.set_of(&row_key)?;
    let is_expected = match (action, &stored) {
        (SetAction::Create, stored) => stored.is_none(),
        (_, None) => false,
        (SetAction::Adopt, Some(_)) => true,
        (SetAction::Update | SetAction::Delete, Some(_)) => owner.as_deref() == Some(set),
    };
    if !is_expected {
        return Ok(entry::refused(Refusal::Conflict));
    }
    if owner.is_some_and(|owner| limits.check_set(&owner).is_err()) {
        return entry::stopped(Breach::new(Rule::Role, "", "", "").into());
    }
    let kept = stored.as_ref().filter(|_| action != SetAction::Delete);
    let result = match (wanted, kept) {
        (_, Some(stored)) if wanted.fixed_difference(stored).is_some() => {
            entry::refused(Refusal::Conflict)
        }
        // It keeps its revision, so agents see no change.
        (_, Some(stored)) if !wanted.differs_from(stored) => EntryResult::default(),
        (SetObject::Entry(draft), _) if action == SetAction::Create => {
            without_entry(entry::create_in(txn, limits, draft, Some(set))?)
        }
        _ => result_of(execute(txn, limits, &command)?),
    };
    if result.refusal() == Refusal::None && action != SetAction::Delete {
        txn.join_set(&row_key, set)?;
    }
    if result.refusal() == Refusal::None
        && matches!(command, Command::DeleteRelationships(_))
        && txn.is_upgraded()?
    {
        super::federation::end_trust(txn, &wanted.name())?;
    }
    Ok(result)
}

/// The command that makes a change.
fn command(
    txn: &Txn<'_>,
    action: SetAction,
    wanted: &SetObject,
    stored: Option<&SetObject>,
) -> Result<Command, StoreError> {
    use SetAction::{Create, Delete};
    let name = wanted.name();
    Ok(match (wanted.clone(), action) {
        (SetObject::Department(draft), Create) => Command::CreateDepartment(draft),
        (SetObject::Department(_), Delete) => Command::DeleteDepartment(DepartmentName { name }),
        (SetObject::Department(draft), _) => Command::UpdateDepartment(UpdateDepartment {
            name,
            revision: match stored {
                Some(SetObject::Department(stored)) => stored.revision,
                _ => 0,
            },
            limits: draft.limits,
        }),
        (SetObject::Relationship(_), Delete) => {
            Command::DeleteRelationships(TrustDomains { names: vec![name] })
        }
        (SetObject::Relationship(mut draft), _) => {
            // The stored bundle has been refreshed since the file was written.
            if txn.federated_bundle(&name)?.is_some() {
                draft.bundle = None;
            }
            let drafts = vec![draft];
            let fields = Some(RelationshipFields {
                endpoint_url: true,
                profile: true,
                bundle: true,
            });
            match action {
                Create => Command::CreateRelationships(Relationships { drafts }),
                _ => Command::UpdateRelationships(UpdateRelationships { drafts, fields }),
            }
        }
        (SetObject::Swarm(draft), Create) => Command::CreateSwarm(SetSwarm { swarm: Some(draft) }),
        (SetObject::Swarm(_), Delete) => Command::DeleteSwarm(DeleteSwarm { name }),
        (SetObject::Swarm(draft), _) => {
            let (instance, revision) = match stored {
                Some(SetObject::Swarm(stored)) => (stored.instance, stored.revision),
                _ => (0, 0),
            };
            let swarm = Some(Swarm {
                instance,
                revision,
                ..draft
            });
            Command::UpdateSwarm(SetSwarm { swarm })
        }
        (SetObject::Binding(binding), Delete) => Command::Unbind(binding),
        (SetObject::Binding(binding), _) => Command::Bind(binding),
        (SetObject::Entry(draft), Create) => Command::CreateEntries(CreateEntries {
            entries: vec![draft],
        }),
        (SetObject::Entry(_), Delete) => Command::DeleteEntries(DeleteEntries { ids: vec![name] }),
        (SetObject::Entry(values), _) => Command::UpdateEntries(UpdateEntries {
            updates: vec![EntryUpdate {
                id: name,
                values: Some(values),
                fields: Some(EntryFields::ALL),
            }],
        }),
    })
}

/// The result of a command for one object.
fn result_of(ruling: Result<Outcome, Refusal>) -> EntryResult {
    let mut outcome = ruling.unwrap_or_else(Outcome::refused);
    if let Some(result) = outcome.entries.pop() {
        return without_entry(result);
    }
    let of_relationship = outcome.relationships.first().map(|result| result.refusal);
    EntryResult {
        refusal: of_relationship.unwrap_or(outcome.refusal),
        breach: outcome.breach,
        ..EntryResult::default()
    }
}

fn without_entry(mut result: EntryResult) -> EntryResult {
    result.entry_id = result.entry.take().unwrap_or_default().id.into();
    result
}
