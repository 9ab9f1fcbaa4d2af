//! Prints the steps of a rotation as they happen.

use std::collections::BTreeSet;
use std::time::Duration;

use chancery_admin_client::channel::Channel;
use chancery_admin_client::error::CliError;
use chancery_admin_client::session::{Session, request};
use chancery_api::chancery::rotation::v1 as api;
use chancery_api::chancery::rotation::v1::rotation_client::RotationClient;
use chancery_base::environment::Stopwatch;
use chancery_base::printable;

use super::line;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The interval after the first minute. Each call asks all servers.
const SLOW_POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Shorter waits are not printed.
const SHOWN_AFTER: Duration = Duration::from_secs(2);

/// Returns the last progress, when the rotation is done, needs an administrator, or the `limit` is over.
pub(super) async fn until_end(
    session: &mut Session<'_, '_>,
    mut client: RotationClient<Channel>,
    mut progress: api::Progress,
    published: &[api::Replaced],
    limit: Duration,
) -> Result<api::Progress, CliError> {
    let (began, mut printer, mut failure) = (Stopwatch::start(), Printer::default(), None);
    loop {
        if !progress.stolen_server.is_empty() {
            session.host().bar().erase();
            return Err(CliError::Message(format!(
                "a server that `lock -server` has shut out may have the new keys of this rotation; {}",
                printable(&progress.stolen_server)
            )));
        }
        printer.print(session, &progress, began.elapsed())?;
        let is_blocked = progress.kinds.iter().any(|kind| kind.stage == "blocked")
            && progress
                .kinds
                .iter()
                .all(|kind| matches!(&*kind.stage, "done" | "blocked"));
        if progress.end != "open" || is_blocked || began.elapsed() >= limit {
            break;
        }
        let is_early = began.elapsed() < Duration::from_secs(60);
        tokio::time::sleep(if is_early {
            POLL_INTERVAL
        } else {
            SLOW_POLL_INTERVAL
        })
        .await;
        match session
            .call(client.get_progress(request(api::GetProgressRequest {})))
            .await
        {
            Ok(next) if next.id != progress.id => {
                return Err(CliError::Message(format!(
                    "rotation {} has taken over; `chancery status` shows what is left",
                    printable(&next.id)
                )));
            }
            Ok(next) => (progress, failure) = (next, None),
            Err(CliError::Refused(status)) if status.code() == tonic::Code::NotFound => {
                return Err(CliError::Message("the cluster was restored or recovered meanwhile, which has ended this rotation; repeat the command without -resume".to_owned()));
            }
            // The leader may have changed, or the caller's SVID is of the old key and has been renewed since.
            Err(error) => {
                failure = Some(error.with_causes());
                client = session.channel().await.map_or(client, RotationClient::new);
            }
        }
    }
    session.host().bar().erase();
    if let Some(failure) = failure {
        return Err(CliError::Message(format!(
            "the rotation continues, but this command cannot watch it; repeat it on a server's admin socket: {failure}"
        )));
    }
    if progress.end == "cancelled" {
        return Err(CliError::Message("the rotation was cancelled".to_owned()));
    }
    for keys in published.iter().filter(|_| progress.end == "done") {
        for id in &keys.authority_ids {
            session.err(&line(
                &keys.kind,
                &format!("revoked the published key {id}"),
            ))?;
        }
    }
    Ok(progress)
}

#[derive(Default)]
struct Printer {
    /// With their kinds: the steps, and the beginnings of the waits.
    printed: BTreeSet<String>,
    /// The present waits, and since when.
    waits: Vec<(String, Duration)>,
}

impl Printer {
    fn print(
        &mut self,
        session: &mut Session<'_, '_>,
        progress: &api::Progress,
        now: Duration,
    ) -> Result<(), CliError> {
        let before = std::mem::take(&mut self.waits);
        for kind in &progress.kinds {
            for step in kind.steps.iter().map(|step| line(&kind.kind, step)) {
                if self.printed.insert(step.clone()) {
                    session.err(&step)?;
                }
            }
            for missing in kind
                .missing
                .iter()
                .filter(|_| !matches!(&*kind.stage, "done" | "blocked"))
            {
                // Once for each wait: the names and times at its end change.
                let wait = line(
                    &kind.kind,
                    missing.split([':', ',']).next().unwrap_or_default(),
                );
                let since = before
                    .iter()
                    .find(|(known, _)| *known == wait)
                    .map_or(now, |(_, since)| *since);
                if now - since >= SHOWN_AFTER && self.printed.insert(wait.clone()) {
                    session.err(&line(&kind.kind, &format!("waiting: {missing}")))?;
                }
                self.waits.push((wait, since));
            }
        }
        let each = 2 + u64::from(progress.retires);
        let done = progress.kinds.iter().map(|kind| match &*kind.stage {
            "done" => each,
            "replacing" => 2,
            "publishing" => 1,
            _ => 0,
        });
        let what = match progress.kinds.iter().map(|kind| kind.holders).max() {
            Some(holders @ 1..) => format!("{} s, holders: {holders}", now.as_secs()),
            _ => format!("{} s", now.as_secs()),
        };
        session
            .host()
            .bar()
            .show_steps(&what, done.sum(), each * progress.kinds.len() as u64);
        Ok(())
    }
}
