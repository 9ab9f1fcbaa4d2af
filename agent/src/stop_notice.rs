//! Reports to the cluster that this agent shuts down, and whether its machine goes away too. The cluster expects an
//! agent to return unless its machine was powered off.

use std::time::Duration;

use chancery_api::chancery::watch::v1::watch_client::WatchClient;
use chancery_api::chancery::watch::v1::{StopReason, SubscribeRequest};
use chancery_client::servers::Servers;
use zbus::OwnedObjectPath;
use zbus::connection::Builder;

/// Longest delay of a restart by the notice.
const LIMIT: Duration = Duration::from_millis(500);
/// The same for a power-off. If that notice is lost, the host is reported as silent.
const POWER_OFF_LIMIT: Duration = Duration::from_secs(3);
/// Longest wait for systemd.
const SYSTEMD_LIMIT: Duration = Duration::from_secs(2);

/// ID, unit, type, state, and the paths of job and unit (`ListJobs` in org.freedesktop.systemd1(5)).
type Job = (
    u32,
    String,
    String,
    String,
    OwnedObjectPath,
    OwnedObjectPath,
);

/// Why the agent has received its signal. Call it at once, because a shutdown also stops D-Bus.
pub(crate) async fn find_reason() -> StopReason {
    // systemd sets this for the processes of its units.
    if std::env::var_os("INVOCATION_ID").is_none() {
        return StopReason::Unspecified;
    }
    let error = match tokio::time::timeout(SYSTEMD_LIMIT, list_jobs()).await {
        Ok(Ok(jobs)) => {
            let starts = jobs.iter().filter(|(_, _, kind, ..)| kind == "start");
            return reason_of(starts.map(|(_, unit, ..)| unit.as_str()));
        }
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("no response within {SYSTEMD_LIMIT:?}"),
    };
    tracing::info!(
        error,
        "cannot ask systemd over D-Bus whether this machine is being powered off"
    );
    StopReason::Unspecified
}

pub(crate) async fn send(servers: &Servers, reason: StopReason) {
    let sent = servers.open(|channel| async move {
        let notice = SubscribeRequest {
            is_stopping: true,
            stop_reason: reason.into(),
            ..SubscribeRequest::default()
        };
        WatchClient::new(channel)
            .subscribe(tokio_stream::once(notice))
            .await
            .map(drop)
    });
    let limit = match reason {
        StopReason::PowerOff => POWER_OFF_LIMIT,
        _ => LIMIT,
    };
    if !matches!(tokio::time::timeout(limit, sent).await, Ok(Ok(_))) {
        tracing::debug!("cannot report the shutdown of this agent to the cluster");
    }
}

async fn list_jobs() -> zbus::Result<Vec<Job>> {
    let bus = Builder::system().build().await?;
    let reply = bus.call_method(
        Some("org.freedesktop.systemd1"),
        "/org/freedesktop/systemd1",
        Some("org.freedesktop.systemd1.Manager"),
        "ListJobs",
        &(),
    );
    reply.await?.body().deserialize()
}

/// By the units that systemd is starting (systemd.special(7)).
fn reason_of<'a>(mut units: impl Iterator<Item = &'a str>) -> StopReason {
    let shutdown = units.find_map(|unit| match unit {
        "poweroff.target" | "halt.target" => Some(StopReason::PowerOff),
        "reboot.target" | "kexec.target" | "soft-reboot.target" => Some(StopReason::Reboot),
        _ => None,
    });
    shutdown.unwrap_or(StopReason::AgentOnly)
}
