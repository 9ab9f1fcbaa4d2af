//! The thread that keeps this node's copies of other nodes' logs.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::sync_channel;
use std::sync::{Arc, Weak};
use std::time::Duration;

use chancery_api::chancery::audit::v1 as api;
use chancery_audit_log::archive::{Copied, Piece, Wanted};
use chancery_audit_log::copies::{self, Copies, LOGS, Lost, Role};
use chancery_audit_log::write::Retention;
use chancery_audit_log::{LogName, Writer};
use chancery_base::environment::Stopwatch;
use chancery_conditions::catalogue::audit::{
    AUDIT_COPY_FAILING, AUDIT_EVENTS_LOST, AUDIT_LOG_TOO_SMALL,
};
use tokio::runtime::Handle;
use tonic::Status;

use super::listing::parse_all;
use super::ring::Ring;
use crate::reader::position;
use crate::writer::DAMAGE_NOTED_FOR;
use crate::{Audit, Reader};

/// Pause after a pass that has reached the end of all logs.
pub(super) const INTERVAL: Duration = Duration::from_secs(2);
/// Pause after a pass that has left events for the next one.
const CATCH_UP_PAUSE: Duration = Duration::from_millis(100);
/// Pause of a log after this node has failed to write its copy.
const RETRY_PAUSE: Duration = Duration::from_secs(10);
/// If a member does not answer for this long, this node also copies the one that it used to copy.
const TAKE_OVER_AFTER: Duration = Duration::from_secs(30);
/// How often retention runs, and how often this node asks for the copies of former members.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(60);
/// How far the copies of a log may exceed its size limit until retention has run: the largest segment.
const OVERSHOOT_BYTES: u64 = 256 << 20;
/// The kind of error for a member that does not deliver a piece.
const SILENT: ErrorKind = ErrorKind::HostUnreachable;

/// Copies the logs of the member before this one, and that member's copies of former members. Never returns.
pub async fn keep_copies(reader: Reader) {
    let audit = reader.audit().clone();
    // The thread must not keep the store open after this task is dropped.
    let reader = Arc::new(reader);
    let directory = &audit.inner.settings.directory;
    let copier = Copier {
        logs: LOGS.map(|name| LogCopies {
            name,
            copies: Copies::new(directory, name),
            retained: None,
            failed: None,
        }),
        members: Members {
            reader: Arc::downgrade(&reader),
            runtime: Handle::current(),
            cannot_keep_copies: Cell::new(false),
            first_digest: RefCell::default(),
        },
        cannot_keep_copies: reader.cannot_keep_copies.clone(),
        audit,
        ring: Ring::default(),
        followed: Vec::new(),
        silent: BTreeMap::new(),
        complete: BTreeMap::new(),
        took_former: None,
        lost: Vec::new(),
        is_behind: false,
    };
    let thread = std::thread::Builder::new().name("audit-copy".into());
    if let Err(error) = thread.spawn(move || copier.run()) {
        AUDIT_COPY_FAILING.raise("", format!("cannot start copying audit logs: {error}"));
    }
    std::future::pending().await
}

struct Copier {
    audit: Audit,
    members: Members,
    logs: [LogCopies; 3],
    /// For the member that copies this node.
    cannot_keep_copies: Arc<AtomicBool>,
    ring: Ring,
    /// The members that the last pass has tried to copy.
    followed: Vec<Writer>,
    /// Those of them that do not answer, and since when.
    silent: BTreeMap<u64, Stopwatch>,
    /// Those of them whose logs had no new events, with the digest of their checkpoints then.
    complete: BTreeMap<u64, Vec<u8>>,
    /// Since this node had all copies of former members that it was offered.
    took_former: Option<Stopwatch>,
    /// The lost events that are reported, or that were known when this server started.
    lost: Vec<Lost>,
    /// This pass has left events for the next one.
    is_behind: bool,
}

struct LogCopies {
    name: LogName,
    copies: Copies,
    /// Since retention ran, and the disk space that it left.
    retained: Option<(Stopwatch, u64)>,
    /// Since this node last failed to write them, unless it has succeeded since.
    failed: Option<Stopwatch>,
}

/// Calls other members from the thread.
struct Members {
    reader: Weak<Reader>,
    runtime: Handle,
    /// What the last piece said about its sender.
    cannot_keep_copies: Cell<bool>,
    /// The digest of the sender's checkpoints in the first piece since this was taken.
    first_digest: RefCell<Option<Vec<u8>>>,
}

/// A member has not answered. It reports the reason itself, or the cluster reports it as down.
struct Silent;

impl Copier {
    fn run(mut self) {
        self.lost = self.find_lost();
        while let Some((ring, me)) = self.members.ring() {
            if ring != self.ring {
                self.ring = ring;
                self.took_former = None;
            }
            // Only the process that has locked the audit directory may write to it.
            if self.audit.inner.logs().is_some() {
                self.pass(me);
            }
            std::thread::sleep(match std::mem::take(&mut self.is_behind) {
                true => CATCH_UP_PAUSE,
                false => INTERVAL,
            });
        }
    }

    fn pass(&mut self, me: u64) {
        let mut followed = Vec::new();
        for member in self.ring.before(me) {
            followed.push(member.clone());
            if self.copy_member(&member).is_ok() {
                self.silent.remove(&member.node);
                match self.members.cannot_keep_copies.take() {
                    true => continue,
                    false => break,
                }
            }
            let since = self.silent.entry(member.node);
            if since.or_insert_with(Stopwatch::start).elapsed() < TAKE_OVER_AFTER {
                break;
            }
        }
        self.silent
            .retain(|node, _| followed.iter().any(|member| member.node == *node));
        self.complete
            .retain(|node, _| followed.iter().any(|member| member.node == *node));
        self.followed = followed;
        let has_failed = self.logs.iter().any(|log| log.failed.is_some());
        self.cannot_keep_copies.store(has_failed, Ordering::Relaxed);
        for number in 0..LOGS.len() {
            if let Err(error) = self.retain(number) {
                let log = self.logs[number].name;
                let cause =
                    format!("cannot delete old events from the copies of {log} logs: {error}");
                AUDIT_COPY_FAILING.note("retention", cause);
            }
        }
    }

    fn copy_member(&mut self, member: &Writer) -> Result<(), Silent> {
        // This call gives up sooner than that for a piece, and so delays the next member less.
        if self.silent.contains_key(&member.node) {
            self.members.copies_of(member.node)?;
        }
        self.copy_logs(member)?;
        if self
            .took_former
            .is_none_or(|since| since.elapsed() >= UPKEEP_INTERVAL)
        {
            self.copy_former_members(member.node)?;
        }
        Ok(())
    }

    /// While a member signs nothing, one request shows that for all its logs. It is for the issuance log, because a
    /// member that stops waits for that one.
    fn copy_logs(&mut self, member: &Writer) -> Result<(), Silent> {
        let node = member.node;
        self.members.first_digest.take();
        if let Some(known) = self.complete.remove(&node) {
            self.copy(LogName::Issuance as usize, node, member)?;
            if self.members.first_digest.take().as_ref() == Some(&known) {
                self.complete.insert(node, known);
                return Ok(());
            }
        }
        let mut is_complete = true;
        for number in 0..LOGS.len() {
            is_complete &= self.copy(number, node, member)?;
        }
        let digest = self.members.first_digest.take().unwrap_or_default();
        if is_complete && !digest.is_empty() {
            self.complete.insert(node, digest);
        }
        Ok(())
    }

    /// These copies go around the ring. Otherwise they would be lost when the servers are replaced one by one.
    fn copy_former_members(&mut self, holder: u64) -> Result<(), Silent> {
        let offered = self.members.copies_of(holder)?;
        for copy in parse_all(&offered) {
            let Some(number) = LOGS.iter().position(|log| *log == copy.log) else {
                continue;
            };
            let age = self.retention(copy.log).age.as_secs();
            let oldest_kept = self.audit.inner.trusted_now().seconds();
            let is_wanted = self.ring.is_former_member(&copy.writer)
                && copy.last_event_at.seconds() > oldest_kept.saturating_sub_unsigned(age);
            if is_wanted {
                self.copy(number, holder, &copy.writer)?;
            }
        }
        self.took_former = (!self.is_behind).then(Stopwatch::start);
        Ok(())
    }

    /// Extends the copy of one log of `writer` with what the member `source` has of it. Returns whether the copy was
    /// complete before.
    fn copy(&mut self, number: usize, source: u64, writer: &Writer) -> Result<bool, Silent> {
        let limit = self.retention(LOGS[number]).bytes + OVERSHOOT_BYTES;
        let log = &mut self.logs[number];
        let is_paused = log
            .failed
            .is_some_and(|since| since.elapsed() < RETRY_PAUSE);
        // Retention measures the copies.
        if is_paused || log.retained.is_none() {
            return Ok(false);
        }
        let room = self.audit.inner.space.room_for_copies();
        let room = room.min(limit.saturating_sub(log.copies.bytes()));
        let (name, members) = (log.name, &self.members);
        let mut copied = Copied::default();
        let mut is_at_end = false;
        let result = log.copies.update(writer, room, &mut copied, |wanted| {
            let piece = members.piece(source, writer, name, wanted)?;
            if !wanted.is_extract {
                is_at_end = piece.as_ref().is_none_or(|piece| piece.is_newest);
            }
            Ok(piece)
        });
        let node = writer.node;
        if let Some(gap) = copied.gaps.last() {
            // Nothing can fill it, so it is no condition. Searches of the copy warn of it.
            tracing::warn!(node, log = %name, gap, "the copy of an audit log has a gap");
            if source == node {
                self.report_lost(writer, name);
            }
        }
        let log = &mut self.logs[number];
        let why = match result {
            Ok(()) => {
                self.is_behind |= !is_at_end && copied.events > 0;
                log.failed = None;
                return Ok(is_at_end && copied.events == 0);
            }
            Err(error) if error.kind() == SILENT => return Err(Silent),
            Err(error) if error.kind() == ErrorKind::StorageFull => {
                "there is no disk space for it".to_owned()
            }
            Err(error) => error.to_string(),
        };
        log.failed = Some(Stopwatch::start());
        let cause = format!("cannot copy the {name} log of node {node}: {why}");
        AUDIT_COPY_FAILING.note_for(2 * RETRY_PAUSE, name.as_str(), cause);
        Ok(false)
    }

    /// An update reports the copies that cannot be read.
    fn find_lost(&self) -> Vec<Lost> {
        copies::lost(&self.audit.inner.settings.directory).unwrap_or_default()
    }

    /// After a gap in the copy of a member's log: reports it if that member has lost events that the copy has.
    fn report_lost(&mut self, writer: &Writer, log: LogName) {
        let is_new = |lost: &Lost| {
            (&lost.writer, lost.log) == (writer, log)
                && !self
                    .lost
                    .iter()
                    .any(|known| (&known.writer, known.log, known.end) == (writer, log, lost.end))
        };
        let found = self.find_lost().into_iter().rfind(is_new);
        if let Some(lost) = found {
            let node = writer.node;
            let cause = format!(
                "node {node} has lost events of its {log} log, and only this server's copy has them"
            );
            AUDIT_EVENTS_LOST.note_for(DAMAGE_NOTED_FOR, &format!("node {node}"), cause);
            self.lost.push(lost);
        }
    }

    /// Deletes old events if that is due: by time, or because the copies have grown by a sixteenth of their limit.
    fn retain(&mut self, number: usize) -> io::Result<()> {
        let retention = self.retention(LOGS[number]);
        let log = &mut self.logs[number];
        let is_due = log.retained.is_none_or(|(since, bytes)| {
            since.elapsed() >= UPKEEP_INTERVAL || log.copies.bytes() > bytes + retention.bytes / 16
        });
        if !is_due {
            return Ok(());
        }
        let role = |writer: &Writer| match self.ring.is_member(writer) {
            true if self.followed.contains(writer) => Role::Followed,
            true => Role::Spare,
            false => Role::Former,
        };
        let now = self.audit.inner.trusted_now();
        let cut = log.copies.retain(retention, now, role)?;
        if log.retained.is_none() {
            // The first pass could copy nothing.
            self.is_behind = true;
            self.took_former = None;
        }
        log.retained = Some((Stopwatch::start(), log.copies.bytes()));
        if let Some(Writer { node, .. }) = cut.first() {
            let name = log.name;
            let cause = format!(
                "the copies of other servers' {name} logs have reached audit.{name}.max_size_mib ({} MiB), so the \
                 oldest events of the former node {node} were deleted",
                retention.bytes >> 20
            );
            AUDIT_LOG_TOO_SMALL.note_for(DAMAGE_NOTED_FOR, &format!("copies of {name}"), cause);
        }
        Ok(())
    }

    /// The copies of a log have the same limits as this node's own.
    fn retention(&self, log: LogName) -> Retention {
        let logs = self.audit.inner.logs();
        logs.expect("a pass begins only with the logs")[log as usize].retention()
    }
}

impl Members {
    /// With this node's ID. `None` once the server stops.
    fn ring(&self) -> Option<(Ring, u64)> {
        let reader = self.reader.upgrade()?;
        let ring = Ring::of(&reader.state.local());
        Some((ring, reader.state.consensus().me()))
    }

    fn copies_of(&self, holder: u64) -> Result<api::ListOwnCopiesResponse, Silent> {
        self.call(|reader| async move { reader.copies_of(holder).await })
    }

    fn piece(
        &self,
        source: u64,
        writer: &Writer,
        log: LogName,
        wanted: Wanted,
    ) -> io::Result<Option<Piece>> {
        let request = api::ReadPieceRequest {
            node_id: source,
            log: log.to_string(),
            from: wanted.from.map(|from| api::Position {
                segment: from.segment.to_string(),
                index: from.index,
            }),
            is_extract: wanted.is_extract,
            copy_of: match writer.node == source {
                true => String::new(),
                false => writer.to_string(),
            },
        };
        let answer = self
            .call(|reader| async move { reader.piece(request).await })
            .map_err(|Silent| SILENT)?;
        self.cannot_keep_copies.set(answer.cannot_keep_copies);
        self.first_digest
            .borrow_mut()
            .get_or_insert(answer.checkpoints_digest);
        let Some(at) = answer.at else {
            return Ok(None);
        };
        let api::Checkpoint { note, key } = answer.checkpoint.unwrap_or_default();
        Ok(Some(Piece {
            at: position(at).map_err(|_| io::Error::other("its answer is malformed"))?,
            data: answer.data,
            key,
            checkpoint: note,
            size: answer.size,
            is_newest: answer.is_newest,
        }))
    }

    /// Runs a call on the runtime, and waits for it. A runtime that stops drops the call.
    fn call<T, F>(&self, call: impl FnOnce(Arc<Reader>) -> F) -> Result<T, Silent>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Status>> + Send + 'static,
    {
        let call = call(self.reader.upgrade().ok_or(Silent)?);
        let (sender, answer) = sync_channel(1);
        self.runtime
            .spawn(async move { sender.send(call.await).is_ok() });
        answer.recv().map_err(|_| Silent)?.map_err(|status| {
            tracing::debug!(%status, "cannot copy the audit log of a member");
            Silent
        })
    }
}
