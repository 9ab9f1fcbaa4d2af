//! Background tasks for departments and sign-ins.

use std::sync::Arc;
use std::time::Duration;

use chancery_admin_services::estate_bundles;
use chancery_api::chancery::department::v1::ServerVerdict;
use chancery_base::environment::next_tick;
use chancery_cluster::state_handle::StateHandle;
use chancery_conditions::catalogue::departments::SIGN_IN_PROVIDER_FAILING;
use chancery_department::follow::Follower;
use chancery_issuance::authority::proxies::ProxyRoots;
use chancery_issuance::upstream::parent::Parent;
use chancery_raft_store::command::{Actor, Command, EndSignIns};
use chancery_raft_store::model::SignIn;
use chancery_sign_in::{Settings, Verifier};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::parts::Parts;

/// How often the condition of the identity providers is updated.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// How often their keys are fetched while nobody signs in and nothing fails.
const REFRESH_INTERVAL: Duration = Duration::from_secs(300);
/// Sign-ins in one command.
const ENDED_AT_ONCE: usize = 1_000;

/// Keeps the metrics of departments current, and follows the parent if there is one.
pub(super) fn spawn_department_tasks(
    parts: &Parts,
    parent: Option<Arc<Parent>>,
    verdicts: tokio::sync::watch::Sender<Vec<ServerVerdict>>,
    tasks: &mut JoinSet<()>,
) {
    let state = &parts.cluster.state;
    tasks.spawn(chancery_department::observe::run(
        state.clone(),
        parts.meter.clone(),
    ));
    let Some(parent) = parent else { return };
    let follower = Follower {
        verdicts,
        state: state.clone(),
        trust_domain: parts.config.trust_domain.clone(),
        parent,
        is_isolated: parts.config.isolated_parent.is_some(),
        bundles: estate_bundles(parts.issuance.issuer.clone()),
        members: parts.cluster.members.clone(),
        this: Arc::new(parts.health.clone()),
        bundle_sync_seconds: parts.config.kubernetes.bundle_sync_seconds,
        proxy_roots: ProxyRoots::new(parts.config.proxy_seconds()),
    };
    tasks.spawn(follower.run());
}

/// The verifier of tokens, with the tasks that keep the providers' keys current and revoke the agents of locked users.
pub(super) fn verifier(parts: &Parts, tasks: &mut JoinSet<()>) -> anyhow::Result<Verifier> {
    let verifier = Verifier::new(parts.config.sign_in.clone());
    let verifier = verifier.map_err(|why| anyhow::anyhow!("[sign_in]: {why}"))?;
    let (state, watched) = (parts.cluster.state.clone(), verifier.clone());
    tasks.spawn(async move {
        let mut done = None;
        loop {
            let settings = watched.settings();
            if done.as_ref() != Some(&settings)
                && end_sign_ins_without_provider(&state, &settings)
                    .await
                    .is_ok()
            {
                done = Some(settings);
            }
            next_tick(CHECK_INTERVAL).await;
        }
    });
    let watched = verifier.clone();
    tasks.spawn(async move {
        let (mut refresh_at, mut known) = (Instant::now(), watched.settings());
        loop {
            let was_reloaded = std::mem::replace(&mut known, watched.settings()) != known;
            if was_reloaded || refresh_at <= Instant::now() || !watched.failures().is_empty() {
                watched.refresh().await;
                refresh_at = Instant::now() + REFRESH_INTERVAL;
            }
            SIGN_IN_PROVIDER_FAILING.replace(watched.failures());
            next_tick(CHECK_INTERVAL).await;
        }
    });
    tasks.spawn(chancery_lock_services::revoke_locked_users(
        parts.cluster.state.clone(),
        verifier.clone(),
    ));
    Ok(verifier)
}

/// Whether the source of a sign-in is still there. That of a guest is the inviter, which `apply` checks.
pub(super) fn has_provider(settings: &Settings, sign_in: &SignIn) -> bool {
    sign_in.invited_as.is_some() || settings.still_admit(&sign_in.subject, &sign_in.provider_rules)
}

/// Runs once after a start or a reload. Later sign-ins may be of a provider that other nodes have already.
async fn end_sign_ins_without_provider(
    state: &StateHandle,
    settings: &Settings,
) -> Result<(), tonic::Status> {
    state.ensure_latest().await?;
    let row_keys: Vec<_> = state
        .local()
        .access()
        .sign_ins_after(&[])
        .filter(|sign_in| !sign_in.ended && !has_provider(settings, sign_in))
        .map(|sign_in| sign_in.row_key())
        .collect();
    for row_keys in row_keys.chunks(ENDED_AT_ONCE).map(<[_]>::to_vec) {
        let may_be_stolen = state.local().cluster().is_upgraded();
        state
            .write(
                &Actor::automatic(),
                Command::EndSignIns(EndSignIns {
                    may_be_stolen,
                    row_keys,
                }),
            )
            .await?;
    }
    Ok(())
}
