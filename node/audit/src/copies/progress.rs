//! How far another member has copied this node's issuance log. A server that stops waits for the rest, because its
//! disk may be deleted next.

use std::time::Duration;

use chancery_api::chancery::audit::v1 as api;
use chancery_audit_log::LogName;
use chancery_audit_log::archive::count_events;
use chancery_audit_log::read::Position;
use chancery_audit_log::write::Log;
use chancery_base::environment::Stopwatch;
use tokio::sync::watch;

use super::copier::INTERVAL;
use crate::Reader;
use crate::reader::position;

/// The holder asks again within this time, unless it has stopped too.
const NEXT_REQUEST_WITHIN: Duration = INTERVAL.saturating_add(Duration::from_millis(500));

/// The last request of another member for a piece of the issuance log. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct Progress(watch::Sender<Option<Fetched>>);

#[derive(Clone, Copy)]
struct Fetched {
    since: Stopwatch,
    /// The position after the last event that the member has.
    end: Option<Position>,
}

impl Progress {
    /// Takes note of an answer to another member.
    pub(crate) fn served(&self, request: &api::ReadPieceRequest, piece: &api::Piece) {
        if request.log != LogName::Issuance.as_str()
            || request.is_extract
            || !request.copy_of.is_empty()
        {
            return;
        }
        let events = count_events(&piece.data);
        let start = piece.at.clone().or_else(|| request.from.clone());
        let end = start.and_then(|at| position(at).ok()).map(|at| Position {
            index: at.index + events,
            ..at
        });
        let since = Stopwatch::start();
        self.0.send_replace(Some(Fetched { since, end }));
    }
}

impl Reader {
    /// Signs the issuance log, and waits for the holder's next request if its copy lacks events. Call it when this
    /// node issues nothing any more.
    pub async fn wait_for_copy(&self) {
        let mut progress = self.progress.0.subscribe();
        let Some(last) = *progress.borrow() else {
            return;
        };
        let audit = self.audit().clone();
        let sign = move || {
            let log = &audit.inner.logs()?[LogName::Issuance as usize];
            audit.inner.space.flush(log, Log::sign).ok()?;
            log.checkpoint().map(|signed| Position {
                segment: signed.origin.segment,
                index: signed.size,
            })
        };
        let copied = async {
            let end = tokio::task::spawn_blocking(sign).await.ok()??;
            let has_all = |last: &Option<Fetched>| last.is_some_and(|last| last.end >= Some(end));
            progress.wait_for(has_all).await.ok().map(drop)
        };
        // Without an answer, the events are still on this node's disk.
        let limit = NEXT_REQUEST_WITHIN.saturating_sub(last.since.elapsed());
        let _ = tokio::time::timeout(limit, copied).await;
    }
}
