//! Keeps the keys of the swarms' identity providers current, and reports those that fail.

use std::time::Duration;

use chancery_base::environment;
use chancery_cluster::state_handle::StateHandle;
use chancery_conditions::catalogue::swarms::USER_ISSUER_FAILING;
use chancery_sign_in::UserTokens;

const CHECK_EVERY: Duration = Duration::from_secs(2);

/// Never returns.
pub(super) async fn run(state: &StateHandle, tokens: &UserTokens) {
    let mut ticks = environment::ticks(&**state.consensus().clock(), CHECK_EVERY);
    loop {
        ticks.tick().await;
        let issuers = {
            let directory = state.local();
            let swarms = directory.swarms().all();
            swarms
                .filter_map(|swarm| swarm.user_issuer().map(str::to_owned))
                .collect()
        };
        USER_ISSUER_FAILING.replace(tokens.refresh(issuers).await);
    }
}
