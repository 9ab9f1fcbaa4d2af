//! Turns changes into one command, and checks or proposes it.

use std::collections::BTreeSet;
use std::sync::Arc;

use chancery_admission::authz::{Permit, Role};
use chancery_api::chancery::set::v1::{self as api, Action, Kind};
use chancery_audit::events;
use chancery_base::environment::random;
use chancery_cluster::state_handle::breach_status;
use chancery_common_services::{propagation, status};
use chancery_raft_store::command::{
    Actor, ApplySet, RefusedChange, Rule, SetAction, SetChange, SetObject, SetOutcome,
};
use chancery_raft_store::model::{Department, Swarm};
use chancery_raft_store::{Command, Directory, Outcome, Proposal, Refusal};
use chancery_swarm_services as swarm;
use prost::Message as _;
use tonic::{Response, Status};

use super::Call;
use super::objects::{problem, row_key};

/// Limits of one command. An object that is not an entry is compared with all others of its kind.
const WEIGHT_MAX: usize = 2_000;
const OTHER_WEIGHT: usize = 8;
const BYTES_MAX: usize = 512 << 10;

impl Call<'_> {
    /// Why the changes would be refused now.
    pub(super) async fn check(
        &self,
        permit: &Permit,
        request: &api::ChangesRequest,
    ) -> Result<Vec<api::Problem>, Status> {
        let (command, mut problems) = self.command(permit, request).await?;
        if !problems.is_empty() {
            problems.truncate(SetOutcome::REFUSED_MAX);
            return Ok(problems);
        }
        let proposal = Proposal {
            actor: Some(permit.actor().clone()),
            ..Proposal::new(None, Command::ApplySet(command.clone()))
        };
        let registry = self.service.state.registry().clone();
        let outcome = tokio::task::spawn_blocking(move || registry.rehearse(proposal)).await;
        let outcome = outcome.map_err(|error| Status::internal(error.to_string()))?;
        let outcome = outcome.map_err(|error| Status::internal(error.to_string()))?;
        let outcome = outcome
            .ok_or_else(|| Status::unavailable("this node is busy with writes; try again"))?;
        let refused = accepted(&command, outcome)?.refused;
        Ok(refused
            .iter()
            .map(|refused| explained(&command, refused).1)
            .collect())
    }

    pub(super) async fn apply(
        &self,
        permit: &Permit,
        request: &api::ChangesRequest,
    ) -> Result<Response<api::ApplyChangesResponse>, Status> {
        let (service, actor) = (self.service, permit.actor());
        // Defaults depend on the earlier changes, which another node may have received.
        service.state.ensure_latest().await?;
        let (command, problems) = self.command(permit, request).await?;
        if let Some(problem) = problems.first() {
            let number = problem.position + 1;
            return Err(Status::invalid_argument(format!(
                "change {number}: {}",
                problem.message
            )));
        }
        let names = objects(&command).flat_map(|(_, object)| match object {
            SetObject::Entry(entry) => entry.federates_with.as_slice(),
            _ => &[],
        });
        let names: Vec<_> = names.map(String::as_str).collect();
        service.federation.wait_for_first_bundles(&names).await;
        let deleted = deleted_swarms(&service.state.local(), &command);
        let outcome = service
            .state
            .write(actor, Command::ApplySet(command.clone()))
            .await?;
        let SetOutcome { revision, refused } = accepted(&command, outcome)?;
        if let Some(refused) = refused.first() {
            return Err(explained(&command, refused).0);
        }
        record_swarms(actor, &command);
        swarm::finish_deletions(&service.templates, actor, &deleted).await;
        let response = Response::new(api::ApplyChangesResponse { revision });
        let removes_rights = objects(&command).any(|(action, _)| action != SetAction::Create);
        Ok(match removes_rights {
            true => propagation::wait(&service.state, response).await,
            false => response,
        })
    }

    /// The command, which is incomplete if there are problems.
    async fn command(
        &self,
        permit: &Permit,
        request: &api::ChangesRequest,
    ) -> Result<(ApplySet, Vec<api::Problem>), Status> {
        let too_large = || {
            Status::invalid_argument(format!(
                "a call has at most {WEIGHT_MAX} changes and {BYTES_MAX} bytes; send them in several"
            ))
        };
        if request.changes.len() > WEIGHT_MAX || request.encoded_len() > BYTES_MAX {
            return Err(too_large());
        }
        let (mut changes, mut problems, mut planned, mut weight) =
            (Vec::new(), Vec::new(), Vec::new(), 0);
        for (position, change) in (0..).zip(&request.changes) {
            let action = match change.action() {
                Action::Unspecified => {
                    return Err(Status::invalid_argument("a change has no known action"));
                }
                Action::Create => SetAction::Create,
                Action::Adopt => SetAction::Adopt,
                Action::Update => SetAction::Update,
                Action::Delete => SetAction::Delete,
            };
            let object = match (action, &change.name) {
                (SetAction::Delete, Some(name)) => {
                    let object = SetObject::of_row_key(&row_key(name.kind(), &name.name)?);
                    object.ok_or_else(|| problem("name", "the name is invalid"))
                }
                _ => self.record(change.object.clone().unwrap_or_default(), &mut planned),
            };
            weight += if matches!(object, Ok(SetObject::Entry(_))) {
                1
            } else {
                OTHER_WEIGHT
            };
            match object.and_then(|object| self.change(permit, &planned, action, object)) {
                Ok(change) => changes.push(change),
                Err(problem) => problems.push(api::Problem {
                    position,
                    ..problem
                }),
            }
            if weight > WEIGHT_MAX && problems.is_empty() {
                return Err(too_large());
            }
        }
        let command = ApplySet {
            set: request.set.clone(),
            revision: request.revision,
            changes,
        };
        if problems.is_empty() {
            problems = self.partners_in_use(&command).await?;
        }
        Ok((command, problems))
    }

    /// Deleting a relationship also deletes its bundle, which another relationship with that partner may still need.
    async fn partners_in_use(&self, command: &ApplySet) -> Result<Vec<api::Problem>, Status> {
        let deleted: Vec<_> = (0..)
            .zip(objects(command))
            .filter(|(_, change)| matches!(change, (SetAction::Delete, SetObject::Relationship(_))))
            .map(|(position, (_, object))| (position, object.name()))
            .collect();
        // `apply` refuses all other callers.
        if deleted.is_empty() || !self.sight.is_administrator() {
            return Ok(Vec::new());
        }
        let all = self.service.federation.status().await?.relationships;
        let in_use: BTreeSet<_> = all
            .into_iter()
            .filter(|status| status.configured || status.declared)
            .filter_map(|status| Some(status.relationship?.trust_domain))
            .collect();
        let refused = deleted
            .into_iter()
            .filter(|(_, name)| in_use.contains(name));
        let explain = |(position, name)| {
            let text = format!(
                "the servers' configuration or a ClusterFederatedTrustDomain also names {name}; remove it there to end \
                 the trust, or keep the trust with `chancery federation delete -id spiffe://{name} -keepBundle`"
            );
            api::Problem {
                position,
                ..problem("trust_domain", text)
            }
        };
        Ok(refused.map(explain).collect())
    }

    fn change(
        &self,
        permit: &Permit,
        planned: &[Arc<Department>],
        action: SetAction,
        mut object: SetObject,
    ) -> Result<SetChange, api::Problem> {
        // As in the method `Bind`.
        if matches!(object, SetObject::Binding(_))
            && !matches!(permit.role(), Role::Local | Role::Member)
        {
            let text = "an administrator by admin_ids or by an entry may not change role bindings; use the admin \
                        socket, or a caller with the role administrator";
            return Err(problem("role", text));
        }
        if action != SetAction::Delete {
            let directory = self.service.state.local();
            let stored = self.stored(&directory, &object.row_key());
            self.check_object(&directory, planned, &object, stored.as_ref())?;
        }
        if let (SetObject::Department(draft), SetAction::Create) = (&mut object, action) {
            draft.page_key = random::<32>().to_vec();
        }
        Ok(SetChange {
            action: action.into(),
            object: Some(object),
        })
    }
}

fn objects(command: &ApplySet) -> impl Iterator<Item = (SetAction, &SetObject)> {
    let changes = command.changes.iter();
    changes.filter_map(|change| Some((change.action(), change.object.as_ref()?)))
}

/// The outcome, unless the command was refused as a whole.
fn accepted(command: &ApplySet, outcome: Outcome) -> Result<SetOutcome, Status> {
    if let Some(breach) = &outcome.breach {
        return Err(breach_status(breach));
    }
    let outcome = outcome.accepted();
    let outcome =
        outcome.map_err(|refusal| status::refused(refusal, &format!("set {}", command.set)))?;
    Ok(outcome.set.unwrap_or_default())
}

/// A refusal as the error of the call, and as a problem of its object.
fn explained(command: &ApplySet, refused: &RefusedChange) -> (Status, api::Problem) {
    let (object, result) = (
        objects(command).nth(refused.position as usize),
        &refused.result,
    );
    let subject = object.map_or_else(String::new, |(_, object)| {
        format!("{} {}", object.kind(), object.name())
    });
    let missing = |kind: Kind, name: &str| {
        let (kind, name) = (kind.into(), name.to_owned());
        Some(api::Name { kind, name })
    };
    let (field, status, missing) = match (result.refusal(), &result.breach, object) {
        (_, Some(breach), object) => {
            let field = match (breach.rule(), object) {
                (
                    Rule::Prefix | Rule::Privileged | Rule::Namespace,
                    Some((_, SetObject::Swarm(_))),
                ) => "prefix",
                (Rule::Prefix | Rule::Subject, Some((_, SetObject::Binding(_)))) => "subject",
                (Rule::Prefix | Rule::Privileged | Rule::Namespace, _) => "spiffe_id",
                (Rule::Parent | Rule::Unconfined, _) => "parent_id",
                (Rule::NodeAlias, _) => "node",
                (Rule::Selector, _) => "selectors",
                (Rule::Downstream, _) => "downstream",
                (Rule::DnsName, _) => "dns_names",
                (Rule::Claim | Rule::DifferentClaims, _) => "claims",
                (Rule::SubjectField, _) => "subject",
                (Rule::IpAddress, _) => "ip_addresses",
                (Rule::ValuesBelow, _) => "spiffe_id",
                (Rule::Federation, _) => "federates_with",
                (Rule::Minter, _) => "minters",
                (Rule::UserIssuer, _) => "user_issuer",
                (Rule::Flag, _) => &breach.value,
                _ => "",
            };
            (field, breach_status(breach), None)
        }
        (Refusal::AlreadyExists, ..) if !result.entry_id.is_empty() => {
            let text = format!(
                "entry {} has the same SPIFFE ID, parent and selectors; use its ID as the name and pass -adopt, or \
                 delete it",
                result.entry_id
            );
            ("name", Status::already_exists(text), None)
        }
        (Refusal::NoFederatedBundle, ..) => {
            let name = &result.unknown_bundle;
            let text = format!(
                "the cluster has no bundle of {name}; see `chancery federation show -trustDomain {name}`"
            );
            (
                "federates_with",
                Status::failed_precondition(text),
                missing(Kind::Federation, name),
            )
        }
        (Refusal::NotFound, _, Some((_, SetObject::Binding(binding)))) => {
            let status =
                Status::not_found(format!("department {} does not exist", binding.department));
            (
                "department",
                status,
                missing(Kind::Department, &binding.department),
            )
        }
        (Refusal::Conflict, ..) => {
            let text = "it was created, deleted or moved to another set since the plan was made; run the command again";
            ("", Status::aborted(text), None)
        }
        (refusal @ Refusal::EntryInSwarm, ..) => {
            ("spiffe_id", status::refused(refusal, "it"), None)
        }
        (refusal @ (Refusal::PrefixInUse | Refusal::DepartmentOverlaps), ..) => {
            ("prefix", status::refused(refusal, &subject), None)
        }
        (refusal, ..) => ("", status::refused(refusal, "it"), None),
    };
    let problem = api::Problem {
        position: refused.position,
        missing,
        ..problem(field, status.message())
    };
    (
        Status::new(status.code(), format!("{subject}: {}", status.message())),
        problem,
    )
}

fn deleted_swarms(directory: &Directory, command: &ApplySet) -> Vec<Arc<Swarm>> {
    let stored = |change| match change {
        (SetAction::Delete, &SetObject::Swarm(Swarm { ref name, .. })) => {
            directory.swarms().get(name).cloned()
        }
        _ => None,
    };
    objects(command).filter_map(stored).collect()
}

/// Writes the events that the methods of swarms write, beside those of the changes themselves.
fn record_swarms(actor: &Actor, command: &ApplySet) {
    for (action, object) in objects(command) {
        match (action, object) {
            (SetAction::Create, SetObject::Swarm(swarm)) => {
                events::swarm_template("swarm_created", actor, swarm)
            }
            (SetAction::Delete, SetObject::Swarm(swarm)) => {
                events::swarm_deleted(actor, &swarm.name)
            }
            (_, SetObject::Swarm(swarm)) => events::swarm_template("swarm_updated", actor, swarm),
            _ => {}
        }
    }
}
