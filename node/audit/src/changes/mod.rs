//! Moves the records of the store's journal into the audit log.
//!
//! A record leaves the journal only after its events are synced. After a crash or a failed write,
//! the last change in the files says which events are there already.
//!
//! Writing the events of one change wakes three threads, which costs more than the events. So changes that follow
//! each other closely share a write, unless somebody waits for them with [`Changes::written`].

mod departments;
pub(crate) mod describe;
mod render;
#[cfg(test)]
mod tests;

use std::io;
use std::time::Duration;

use chancery_audit_log::read::{self, Change};
use chancery_audit_log::{Events, LogName};
use chancery_raft_store::journal::Journal;
use tokio::sync::watch;
use tokio::task::spawn_blocking;

use self::render::{Rendered, Renderer};
use crate::Audit;
use crate::writer::{Job, STOPPED};

/// How often written records are removed from the journal, and the pause after a failure.
const PAUSE: Duration = Duration::from_secs(1);
/// How long later changes stay in the journal after a write.
const GATHER_TIME: Duration = Duration::from_millis(250);

/// Records the changes of the replicated state. Cheap to clone.
#[derive(Clone)]
pub struct Changes {
    audit: Audit,
    journal: Journal,
    trust_domain: String,
    /// Log index up to which the events are in the files.
    written: watch::Sender<u64>,
    /// The highest log index for which somebody has waited.
    wanted: watch::Sender<u64>,
    gather_time: Duration,
}

impl Changes {
    /// Nothing is recorded before [`Changes::run`].
    pub fn new(audit: Audit, journal: Journal, trust_domain: &str) -> Self {
        Self {
            audit,
            journal,
            trust_domain: trust_domain.to_owned(),
            written: watch::Sender::new(0),
            wanted: watch::Sender::new(0),
            gather_time: GATHER_TIME,
        }
    }

    /// Waits, for a second at most, until the files have every change that this node has applied.
    pub async fn written(&self) {
        let newest = *self.journal.newest().borrow();
        self.wanted
            .send_modify(|wanted| *wanted = newest.max(*wanted));
        let mut written = self.written.subscribe();
        let _ = tokio::time::timeout(PAUSE, written.wait_for(|index| *index >= newest)).await;
    }

    /// Follows the journal. Never returns.
    pub async fn run(self) {
        loop {
            // A failed write has raised the condition; this covers failed reads and syncs.
            if let Err(cause) = self.follow().await.map_err(|error| error.to_string())
                && cause != STOPPED
            {
                self.audit
                    .inner
                    .outages(|outages| outages.add(LogName::Admin, 0, &cause));
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    pub(crate) fn audit(&self) -> &Audit {
        &self.audit
    }

    /// Appends records and removes them side by side, so that a slow sync holds up no event. If one
    /// side fails, it waits for the other: the next attempt must not read records that are being removed.
    async fn follow(&self) -> io::Result<()> {
        // The log is recovered first, so that its end is final.
        self.append(Events::default()).await?;
        let renderer = Renderer::new(&self.trust_domain, self.last_change().await?);
        let (sender, receiver) = watch::channel(0);
        let (appended, removed) = tokio::join!(
            self.append_records(renderer, sender),
            self.remove_records(receiver)
        );
        appended.and(removed)
    }

    /// Sends the log index of the last appended record to `appended`, until that has no receiver.
    async fn append_records(
        &self,
        mut renderer: Renderer,
        appended: watch::Sender<u64>,
    ) -> io::Result<()> {
        let mut newest = self.journal.newest();
        while !appended.is_closed() {
            let (known, written) = (*newest.borrow_and_update(), *appended.borrow());
            let rendered: Rendered;
            if let Some(records) = self.journal.take_recent(written) {
                // They are few, so another thread would cost more than their events.
                rendered = renderer.render(&records);
            } else {
                let journal = self.journal.clone();
                let render = move || -> io::Result<_> {
                    let rendered = renderer.render(&journal.after(written)?);
                    Ok((renderer, rendered))
                };
                (renderer, rendered) = spawn_blocking(render).await??;
            }
            let is_idle = rendered.through.is_none_or(|through| through >= known);
            let has_changes = !rendered.changes.is_empty();
            self.append_all(rendered, &appended).await?;
            if is_idle && has_changes {
                self.gather().await;
            }
            if is_idle {
                tokio::select! {
                    // `self.journal` keeps the sender.
                    _ = newest.changed() => {}
                    () = appended.closed() => {}
                }
            }
        }
        Ok(())
    }

    /// Waits while further changes arrive, or until somebody needs one of them.
    async fn gather(&self) {
        let (written, mut wanted) = (*self.written.borrow(), self.wanted.subscribe());
        let is_needed = wanted.wait_for(|index| *index > written);
        let _ = tokio::time::timeout(self.gather_time, is_needed).await;
    }

    /// Removes appended records from the journal, until `appended` has no sender.
    async fn remove_records(&self, mut appended: watch::Receiver<u64>) -> io::Result<()> {
        while appended.changed().await.is_ok() {
            tokio::time::sleep(PAUSE).await;
            // After a failed write, only the next attempt can tell which events the files have.
            if appended.has_changed().is_err() {
                break;
            }
            let through = *appended.borrow_and_update();
            self.remove_through(through).await?;
        }
        Ok(())
    }

    async fn append_all(
        &self,
        rendered: Rendered,
        appended: &watch::Sender<u64>,
    ) -> io::Result<()> {
        if !rendered.checkpoints.is_empty() {
            // The other nodes keep them too, so they must not hold up changes.
            self.audit.send(LogName::Checkpoints, rendered.checkpoints);
        }
        if !rendered.changes.is_empty() {
            self.append(rendered.changes).await?;
        }
        if let Some(through) = rendered.through {
            appended.send_replace(through);
            self.written.send_replace(through);
        }
        Ok(())
    }

    /// Appends to the admin log, and waits for as long as the disk takes.
    async fn append(&self, events: Events) -> io::Result<()> {
        let (mut job, done) = Job::awaited(LogName::Admin, events);
        job.is_kept = true;
        self.audit.inner.submit(job).map_err(io::Error::other)?;
        let written = done.await.unwrap_or_else(|_| Err(STOPPED.to_owned()));
        written.map_err(io::Error::other)
    }

    /// The newest change in the files, if this node wrote it.
    async fn last_change(&self) -> io::Result<Option<Change>> {
        let audit = self.audit.clone();
        let read = move || {
            let own = audit.inner.files.get().map(|files| &files.key.writer);
            let last = read::last_change(&audit.inner.settings.directory)?;
            Ok(last.and_then(|(writer, change)| (Some(&writer) == own).then_some(change)))
        };
        spawn_blocking(read).await?
    }

    async fn remove_through(&self, log_index: u64) -> io::Result<()> {
        let (audit, journal) = (self.audit.clone(), self.journal.clone());
        let remove = move || {
            let logs = audit
                .inner
                .logs()
                .ok_or_else(|| io::Error::other(STOPPED))?;
            logs[LogName::Admin as usize].sync()?;
            Ok(journal.remove_through(log_index)?)
        };
        spawn_blocking(remove).await?
    }
}
