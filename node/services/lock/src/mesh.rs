//! What a lock or a rekey does in Istio meshes, whose proxies learn of it only by a policy.

use chancery_api::chancery::lock::v1 as api;
use chancery_issuance::authority::kubelets::reports_below;
use chancery_istio::MeshEffect;
use chancery_raft_store::command::SetLocks;
use chancery_raft_store::model::{Lock, LockKind, LockOwner};
use chancery_telemetry::rfc3339;

use crate::effect::remaining;
use crate::hits::add_hit;
use crate::{Call, LocksService};

impl LocksService {
    /// Unless it is a dry run, this waits until the meshes have their policy.
    pub(crate) async fn add_meshes(
        &self,
        call: &Call<'_>,
        command: &SetLocks,
        effect: &mut api::Effect,
    ) {
        let owner = match call.responds_everywhere {
            true => LockOwner::Platform,
            false => LockOwner::Department,
        };
        let created_at = self.state.own_clock();
        let all = command.lock.iter().chain(&command.rekeys);
        let locks = Vec::from_iter(
            all.filter(|lock| self.path(lock).is_some())
                .map(|lock| Lock {
                    owner: owner.into(),
                    created_at,
                    ..lock.clone()
                }),
        );
        if locks.is_empty() {
            return;
        }
        if let Some(istio) = &self.istio {
            let meshes = istio.effects_of(&locks, !call.dry_run).await;
            let denying = (meshes.iter()).filter(|mesh| mesh.is_denied && mesh.failure.is_none());
            add_hit(effect, "meshes", denying.map(|mesh| mesh.name.clone()));
            for mesh in &meshes {
                report(mesh, effect);
            }
        }
        let has_mesh_below = {
            let directory = self.state.local();
            let mut reports = reports_below(&directory);
            reports.any(|(_, report)| report.proxy_seconds > 0)
        };
        if has_mesh_below && locks.iter().any(|lock| lock.kind() != LockKind::Host) {
            effect.remaining.push(remaining(
                "Open connections in the Istio meshes of downstream clusters. Each of them applies the locks of pods' IDs to its mesh, but does \
                 not confirm that here; run `chancery status` there."
                    .to_owned(),
                &[],
            ));
        }
    }
}

fn report(mesh: &MeshEffect, effect: &mut api::Effect) {
    let name = format!("the Istio mesh of {}", mesh.name);
    if let Some(why) = &mesh.failure {
        effect.failures.push(format!(
            "Open connections in {name} may continue without a limit: {why}. To end them, delete the pods with `kubectl delete pod`"
        ));
        return;
    }
    let expired_at = mesh.expired_at.map(rfc3339);
    let what = match (mesh.is_denied, &expired_at) {
        (true, None) => format!(
            "Connections of this ID that are open in {name}, for Istio's drain time of 45 s."
        ),
        (true, Some(at)) => format!(
            "Connections of this ID that are open in {name}, for Istio's drain time of 45 s. Calls to its pods, until {at} at the latest; \
             to end those now, use `kubectl delete pod`."
        ),
        (false, Some(at)) => format!(
            "Certificates in {name}, until they expire, and their open connections, until 45 s after {at}{}. Delete the pods with \
             `kubectl delete pod`, which also ends their tokens. To stop an ID at once, on all nodes, use `chancery lock -spiffeID`.",
            if mesh.is_ambient {
                ", or in ambient mode without a limit"
            } else {
                ""
            }
        ),
        (false, None) => format!(
            "Calls to {name}, if the certificates from before are used there. A responder of the whole cluster can end them with \
             `chancery lock -spiffeID`."
        ),
    };
    effect.remaining.push(remaining(what, &[]));
    let now = mesh.is_denied.then(|| "now".to_owned());
    let times = Vec::from_iter(
        now.into_iter()
            .chain(expired_at.map(|at| format!("at {at}"))),
    );
    if !times.is_empty() {
        effect.disrupted.push(format!(
            "All TCP connections in {name}, whose clients must connect again. Istio closes them 45 s after each change of a policy: {}, \
             and when this ends.",
            times.join(", ")
        ));
    }
}
