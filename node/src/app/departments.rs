//! Background tasks for departments and sign-ins.

use std::sync::Arc;
use std::time::Duration;

use chancery_admin_services::estate_bundles;
use chancery_conditions::catalogue::departments::SIGN_IN_PROVIDER_FAILING;
use chancery_department::follow::Follower;
use chancery_issuance::upstream::parent::Parent;
use chancery_sign_in::Verifier;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::parts::Parts;

/// How often the condition of the identity providers is updated.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// How often their keys are fetched while nobody signs in and nothing fails.
const REFRESH_INTERVAL: Duration = Duration::from_secs(300);

/// Keeps the metrics of departments current, and follows the parent if there is one.
pub(super) fn spawn_department_tasks(
    parts: &Parts,
    parent: Option<Arc<Parent>>,
    tasks: &mut JoinSet<()>,
) {
    let state = &parts.cluster.state;
    tasks.spawn(chancery_department::observe::run(
        state.clone(),
        parts.meter.clone(),
    ));
    let Some(parent) = parent else { return };
    let follower = Follower {
        state: state.clone(),
        trust_domain: parts.config.trust_domain.clone(),
        parent,
        is_isolated: parts.config.isolated_parent.is_some(),
        bundles: estate_bundles(parts.issuance.issuer.clone()),
        members: parts.cluster.members.clone(),
        this: Arc::new(parts.health.clone()),
    };
    tasks.spawn(follower.run());
}

/// The verifier of tokens, with a task that keeps the providers' keys current.
pub(super) fn verifier(parts: &Parts, tasks: &mut JoinSet<()>) -> anyhow::Result<Verifier> {
    let verifier = Verifier::new(parts.config.sign_in.clone());
    let verifier = verifier.map_err(|why| anyhow::anyhow!("[sign_in]: {why}"))?;
    let watched = verifier.clone();
    tasks.spawn(async move {
        let mut refresh_at = Instant::now();
        while !watched.settings().providers.is_empty() {
            if refresh_at <= Instant::now() || !watched.failures().is_empty() {
                watched.refresh().await;
                refresh_at = Instant::now() + REFRESH_INTERVAL;
            }
            SIGN_IN_PROVIDER_FAILING.replace(watched.failures());
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    });
    Ok(verifier)
}
