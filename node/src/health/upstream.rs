//! The condition of the upstream CA.

use std::time::Duration;

use chancery_base::environment;
use chancery_cluster::state_handle::StateHandle;
use chancery_conditions::catalogue::server::UPSTREAM_FAILING;
use chancery_issuance::authority::{Issuer, UpstreamTasks};
use chancery_telemetry::rfc3339;

/// Keeps the condition up to date. Never returns.
pub async fn watch_upstream(upstream: UpstreamTasks, state: StateHandle, issuer: Issuer) {
    let consensus = state.consensus();
    let mut ticks = environment::ticks(&**consensus.clock(), Duration::from_secs(1));
    loop {
        ticks.tick().await;
        // Only the leader calls the upstream CA; a former leader's last error is out of date.
        let error = upstream.current_error().filter(|_| consensus.is_leader());
        let now = consensus.clock().now_unix_ms().div_euclid(1_000);
        let cause = error.map(|why| {
            let effect = match issuer.upstream_certified_until().filter(|end| *end > now) {
                Some(end) => format!("X.509-SVIDs can be signed until {}", rfc3339(end)),
                None => "no X.509-SVIDs are signed until it is back".to_owned(),
            };
            format!("the upstream does not serve this cluster ({why}): {effect}")
        });
        UPSTREAM_FAILING.set("", cause);
    }
}
