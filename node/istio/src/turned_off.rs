//! Reports meshes that have certificates of this cluster, but are no longer in its configuration.

use std::collections::BTreeSet;
use std::time::Duration;

use chancery_base::environment::next_tick;
use chancery_cluster::state_handle::StateHandle;
use chancery_conditions::catalogue::server::ISTIO_TURNED_OFF;

const INTERVAL: Duration = Duration::from_secs(5);

/// `configured` has the names of the meshes' registrars. Never returns. Only the leader calls it.
pub async fn report_turned_off(state: StateHandle, configured: Vec<String>) {
    let condition = ISTIO_TURNED_OFF.scoped("");
    loop {
        let now = state.own_clock();
        let names = {
            let directory = state.local();
            let recorded = BTreeSet::from_iter(directory.meshes(now).map(|(name, _)| name));
            let is_off = |name: &&str| !configured.iter().any(|one| one == name);
            Vec::from_iter(recorded.into_iter().filter(is_off)).join(", ")
        };
        condition.set((!names.is_empty()).then(|| {
            format!(
                "the mesh of {names} has certificates of this cluster, but is not in istio.clusters"
            )
        }));
        next_tick(INTERVAL).await;
    }
}
