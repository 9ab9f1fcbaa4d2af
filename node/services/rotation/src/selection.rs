//! Selects the authorities to replace.
//!
//! The state cannot show whether an authority was created before or after a theft. So a plan selects all that exist,
//! and its ID has the last insertion sequence, by which a later run selects the same ones.

use chancery_api::chancery::rotation::v1 as api;
use chancery_conditions::catalogue::server::RESTART_NEEDED;
use chancery_issuance::authority::kubelets::sync_seconds;
use chancery_issuance::authority::{has_file_key, rotation_id};
use chancery_raft_store::model::{Authority, AuthorityKind, AuthorityStatus, Cluster};
use tonic::Status;

use crate::{RotationService, date_jump, effect, platforms, published};

pub(crate) fn plan(
    service: &RotationService,
    request: &api::GetPlanRequest,
) -> Result<api::Plan, Status> {
    // A disabled kind signs nothing, but its stolen key is still trusted.
    let kinds =
        Vec::from_iter(AuthorityKind::ALL.into_iter().filter(|kind| {
            request.compromised || request.file_keys || service.issuer.issues(*kind)
        }));
    let now = service.state.own_clock();
    let settled = service.state.settled_clock();
    let jump = date_jump::warning(&service.state);
    let jobs = platforms::renewal_seconds(&service.state);
    let directory = service.state.local();
    let last = last_sequence(directory.cluster(), &request.resume).ok_or_else(|| {
        Status::invalid_argument(
            "-resume is not the ID of a rotation of this cluster; leave it out to begin a new one",
        )
    })?;
    if directory
        .authorities_of(AuthorityKind::X509)
        .next()
        .is_none()
    {
        return Err(Status::unavailable("server is initializing"));
    }
    let signs_from_file = kinds
        .iter()
        .filter(|kind| service.issuer.issues(**kind))
        .flat_map(|kind| directory.authorities_of(*kind))
        .find(|a| has_file_key(a) && a.status() == AuthorityStatus::Active);
    if request.file_keys
        && let Some(active) = signs_from_file
    {
        return Err(Status::failed_precondition(format!(
            "node {} still signs with a key in a file; configure the HSM on every server, then run \
             `chancery localauthority migrate shared`, or `chancery rotate` if each has its own token",
            active.node_id
        )));
    }
    let is_selected = |authority: &Authority| match request.file_keys {
        true => has_file_key(authority),
        false => request.compromised || authority.status() == AuthorityStatus::Active,
    };
    let replaced = |kind: AuthorityKind| api::Replaced {
        kind: kind.as_str().to_owned(),
        authority_ids: directory
            .authorities_of(kind)
            .filter(|a| a.sequence <= last && is_selected(a))
            .map(|a| a.id.clone())
            .collect(),
    };
    let mut plan = api::Plan {
        id: rotation_id(directory.cluster(), last),
        kinds: kinds
            .into_iter()
            .filter(|kind| directory.authorities_of(*kind).next().is_some())
            .map(replaced)
            .collect(),
        refresh_hint: service.refresh_hint,
        bundle_sync_seconds: match request.compromised {
            true => 0,
            false => {
                sync_seconds(&directory, AuthorityKind::X509, service.bundle_sync_seconds).max(jobs)
            }
        },
        file_keys: request.file_keys,
        published: published::select(&directory, request, last, now)?,
        downstream_ids: request.downstream_ids.clone(),
        ..api::Plan::default()
    };
    if request.compromised {
        plan.warnings = effect::warnings(&directory, request, settled);
        plan.disrupted = effect::disrupted(&directory, request, settled);
    }
    let pending_key_types = chancery_conditions::current().into_iter().filter(|found| {
        found.kind.name == RESTART_NEEDED.name && found.subject.ends_with("_key_type")
    });
    plan.warnings
        .extend(pending_key_types.map(|found| found.cause));
    plan.warnings.extend(jump);
    Ok(plan)
}

fn last_sequence(cluster: &Cluster, resume: &str) -> Option<u64> {
    if resume.is_empty() {
        return Some(cluster.last_sequence);
    }
    let sequence = resume.rsplit('-').nth(1)?.parse().ok()?;
    (sequence <= cluster.last_sequence && rotation_id(cluster, sequence) == resume)
        .then_some(sequence)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_sequence_foreign_mistyped_or_future_id_is_refused() {
        let cluster = Cluster {
            id: "0123abcd-ef".into(),
            last_sequence: 60,
            ..Cluster::default()
        };
        assert_eq!(last_sequence(&cluster, ""), Some(60));
        assert_eq!(last_sequence(&cluster, "0123abcd-57-40"), Some(57));
        for wrong in [
            "9123abcd-57-40",
            "0123abcd-5-40",
            "0123abcd-57",
            "é",
            &rotation_id(&cluster, 61),
        ] {
            assert_eq!(last_sequence(&cluster, wrong), None, "{wrong}");
        }
    }
}
