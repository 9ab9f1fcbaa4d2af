//! The first shared authority after a move from key files to an HSM.

use chancery_raft_store::model::AuthorityStatus;
use chancery_telemetry::rfc3339;

use super::Driver;
use crate::authority::plan::{PlanInput, Step, made_at};
use crate::authority::{has_file_key, kubelets};

impl Driver {
    /// Why a step must wait: it replaces keys in files by a shared key that federation partners or
    /// kubelets may not have fetched yet. As in `rotate`, the old keys sign until then.
    pub(super) fn move_waits_for_partners(&self, input: &PlanInput, step: &Step) -> Option<String> {
        let Step::Activate { kind, id } = step else {
            return None;
        };
        let of_kind = || input.authorities.iter().filter(|a| a.kind() == *kind);
        let active = || of_kind().filter(|a| a.status() == AuthorityStatus::Active);
        let next = of_kind().find(|a| a.id == *id && a.node_id == 0 && a.is_in_bundle())?;
        let refresh_hint = self
            .members
            .statuses()
            .values()
            .map(|status| status.refresh_hint)
            .fold(self.settings.refresh_hint, u32::max);
        let sync = kubelets::sync_seconds(
            &self.state.local(),
            *kind,
            self.settings.bundle_sync_seconds,
        );
        let known_at = made_at(next) + i64::from(refresh_hint.max(sync));
        let waits = input.now < known_at
            && active().all(|a| a.node_id != 0 && !a.compromised)
            && active().any(|a| {
                has_file_key(a) && input.usable.contains(&a.id) && input.now < a.expires_at
            });
        waits.then(|| format!("the keys in the HSM begin to sign at {}", rfc3339(known_at)))
    }
}
