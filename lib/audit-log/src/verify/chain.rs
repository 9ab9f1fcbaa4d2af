//! Checks one log of one directory: each segment, and the links between them.

use std::io;
use std::path::Path;

use serde::Deserialize;

use super::segment::{Check, Checked};
use super::{LogReport, Run};
use crate::checkpoint::encode_hash;
use crate::event::{Head, Link, recovered_events};
use crate::layout::{SegmentDir, segments};
use crate::{LogName, Origin, PublicKey, SegmentName, Writer, copies};

/// Events after which progress is reported.
const PROGRESS_EVERY: u64 = 1 << 16;

/// A log that was checked.
pub(super) struct Chain {
    pub(super) log: LogName,
    /// It is another server's copy, which has a retention of its own. It never counts as the node's own log.
    pub(super) is_copy: bool,
    /// The segments up to the last one with a signature, oldest first.
    pub(super) origins: Vec<Origin>,
    /// The segments after them. Anybody could have added those.
    pub(super) unsigned: Vec<Origin>,
    /// What the last deletion says about the extracts.
    pub(super) extracts: Option<String>,
    /// The segment before the oldest one, if there was one.
    pub(super) before_oldest: Option<SegmentName>,
    /// What the deletions up to that segment say about the extracts. An archive that began then has those.
    pub(super) first_extracts: Vec<Option<String>>,
    /// Retention has deleted the segments up to this one.
    pub(super) deleted_through: Option<SegmentName>,
    /// The same, without the deletions of [unknown](super::Kept::is_unknown) nodes.
    pub(super) known_deleted_through: Option<SegmentName>,
    /// Segments that were reported as missing.
    pub(super) missing: Vec<SegmentName>,
}

/// When a node signed an event.
#[derive(Clone, Copy, PartialEq)]
enum Signed {
    No,
    /// Others could change the event while the node was stopped, so it excuses nothing.
    AfterRestart,
    WhileRunning,
}

/// The fields of the events that verification reads.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Fields {
    through: String,
    extracts: Option<String>,
    key: String,
    count: u64,
    name: String,
    action: String,
    from_log_index: u64,
    to_log_index: u64,
}

impl Run<'_> {
    pub(super) fn check_log(&mut self, directory: &Path, log: LogName) -> io::Result<()> {
        let log_dir = directory.join(log.as_str());
        let names = segments(&log_dir)?;
        let mut chain = Chain {
            log,
            is_copy: copies::is_copy(directory),
            origins: Vec::new(),
            unsigned: Vec::new(),
            extracts: None,
            before_oldest: None,
            first_extracts: Vec::new(),
            deleted_through: None,
            known_deleted_through: None,
            missing: Vec::new(),
        };
        let mut report = LogReport::new(directory, log);
        let mut previous: Option<(Origin, Checked)> = None;
        for (number, name) in names.iter().copied().enumerate() {
            let dir = SegmentDir::new(&log_dir, name);
            let next = names.get(number + 1);
            let next = next.map(|next| SegmentDir::new(&log_dir, *next));
            let link = dir.link()?;
            let linked = link
                .as_ref()
                .and_then(|link| SegmentName::parse(&link.segment));
            if number == 0 {
                chain.before_oldest = linked;
            }
            let checked = self.check_segment(&dir, name, next.as_ref(), &mut chain, &mut report)?;
            match number.checked_sub(1).map(|before| names[before]) {
                None => {}
                Some(before) if linked == Some(before) => {
                    if let (Some(link), Some(previous)) = (&link, &previous) {
                        self.check_link(&log_dir, link, previous, checked.as_ref());
                    }
                }
                Some(before) => match linked.filter(|linked| *linked > before) {
                    Some(linked) => self.segment_is_missing(&log_dir, &mut chain, linked),
                    None => self.problem(&dir.0, format!("it does not continue segment {before}")),
                },
            }
            previous = checked;
        }
        if chain.is_copy {
            chain.deleted_through = chain.deleted_through.max(chain.before_oldest);
            chain.known_deleted_through = chain.known_deleted_through.max(chain.before_oldest);
        }
        if let Some(linked) = chain
            .before_oldest
            .filter(|linked| Some(*linked) > chain.deleted_through)
        {
            self.segment_is_missing(&log_dir, &mut chain, linked);
        }
        if let Some((_, newest)) = previous.filter(|(_, c)| c.problems.is_empty())
            && newest.kept_latest > newest.size
        {
            let more = newest.kept_latest - newest.size;
            self.warn(&log_dir, format!(
                "a checkpoint that the nodes kept covers {more} more events: the log was copied earlier, or shortened"
            ));
        }
        if let Some(oldest) = names.first() {
            self.check_extracts(&log_dir, *oldest, &chain, &mut report)?;
            self.report.logs.push(report);
            self.chains.push((log_dir, chain));
        }
        Ok(())
    }

    /// `None` if the segment has no key.
    fn check_segment(
        &mut self,
        dir: &SegmentDir,
        segment: SegmentName,
        next: Option<&SegmentDir>,
        chain: &mut Chain,
        report: &mut LogReport,
    ) -> io::Result<Option<(Origin, Checked)>> {
        let Some(key) = dir.key()? else {
            self.problem(&dir.0, "its key is missing or damaged".to_owned());
            chain.missing.push(segment);
            return Ok(None);
        };
        let origin = Origin {
            writer: key.writer.clone(),
            log: chain.log,
            segment,
        };
        let keys = self.keys.entry(key.writer.clone()).or_default();
        keys.insert(key.to_string());
        let check = Check {
            dir,
            origin: &origin,
            key: &key,
            kept: self.kept.of(&origin),
            is_newest: next.is_none(),
        };
        let first_recovered = self.first_recovered(dir, next)?;
        let mut last = None;
        let checked = check.run(&mut |head, event, is_signed| {
            let signed = match is_signed {
                false => Signed::No,
                true if head.index >= first_recovered => Signed::AfterRestart,
                true => Signed::WhileRunning,
            };
            self.visit(dir, &key.writer, chain, head, event, signed);
            if report.first.is_none() {
                report.first = head.time();
            }
            last = Some(head.index);
        })?;
        for problem in &checked.problems {
            self.problem(&dir.0, problem.clone());
        }
        report.add(&key.writer, &checked);
        report.last = last
            .map(|index| dir.last_time(index))
            .transpose()?
            .flatten();
        chain.unsigned.push(origin.clone());
        // A damaged segment is not reported again as missing.
        if checked.signed > 0 || !checked.problems.is_empty() {
            let linked = chain.origins.last().into_iter().chain(&chain.unsigned);
            self.vouched
                .entry(key.writer)
                .or_default()
                .extend(linked.map(|own| own.writer.clone()));
            chain.origins.append(&mut chain.unsigned);
        }
        Ok(Some((origin, checked)))
    }

    /// Index of the first event that had no signature while the node was stopped. Warns if there is one.
    fn first_recovered(&mut self, dir: &SegmentDir, next: Option<&SegmentDir>) -> io::Result<u64> {
        let started = next.map(SegmentDir::first_event).transpose()?;
        let count = recovered_events(&started.unwrap_or_default());
        if count == 0 {
            return Ok(u64::MAX);
        }
        let first = dir.size()?.saturating_sub(count);
        let text = format!("events from {first} on had no signature while the node was stopped");
        self.warn(&dir.0, text);
        Ok(first)
    }

    /// Reads what an event says about the log or the cluster. Nothing is excused by an unsigned event.
    fn visit(
        &mut self,
        dir: &SegmentDir,
        writer: &Writer,
        chain: &mut Chain,
        head: Head<'_>,
        event: &[u8],
        signed: Signed,
    ) {
        self.report.events += 1;
        if self.report.events.is_multiple_of(PROGRESS_EVERY) {
            (self.progress)(self.report.events);
        }
        let fields = || serde_json::from_slice::<Fields>(event).unwrap_or_default();
        let has = |text: &[u8]| memchr::memmem::find(event, text).is_some();
        let is_known = || !self.kept.is_unknown(writer);
        let index = head.index;
        match head.name {
            b"segments_deleted" if signed == Signed::WhileRunning => {
                let through = SegmentName::parse(&fields().through);
                chain.deleted_through = chain.deleted_through.max(through);
                if is_known() || chain.known_deleted_through.is_none() {
                    chain.extracts = fields().extracts;
                    if chain.deleted_through == chain.before_oldest {
                        chain.first_extracts.push(fields().extracts);
                    }
                }
                if is_known() {
                    chain.known_deleted_through = chain.known_deleted_through.max(through);
                }
            }
            b"checkpoint" if signed != Signed::No && !has(b"\"downstream\":") => {
                let member = PublicKey::parse(&fields().key).map(|key| key.writer);
                self.vouched
                    .entry(writer.clone())
                    .or_default()
                    .extend(member);
            }
            b"events_lost" if fields().count > 0 => {
                let count = fields().count;
                self.warn(
                    &dir.0,
                    format!("event {index}: the node could not write {count} events"),
                );
            }
            b"changes_missed" => {
                let (from, to) = (fields().from_log_index, fields().to_log_index);
                self.warn(&dir.0, format!(
                    "event {index}: this node did not record log entries {from} to {to}; other nodes may have them"
                ));
            }
            b"state_changed" if signed != Signed::No && has(b"\"object\":\"member\"") => {
                let Fields { name, action, .. } = fields();
                if let Ok(node) = name.parse() {
                    let cluster = writer.cluster.clone();
                    *self.members.entry(Writer { cluster, node }).or_default() |=
                        action == "deleted" && signed == Signed::WhileRunning && is_known();
                }
            }
            _ => {}
        }
    }

    /// Compares a segment with what the next one says about it.
    fn check_link(
        &mut self,
        log_dir: &Path,
        link: &Link,
        (origin, checked): &(Origin, Checked),
        next: Option<&(Origin, Checked)>,
    ) {
        let is_same_writer = next.is_none_or(|(next, _)| next.writer == origin.writer);
        let size = checked.size;
        let problem = match link.size {
            _ if !checked.problems.is_empty() => return,
            None => "the node found it damaged at its next start".to_owned(),
            Some(linked) if linked != size => format!(
                "its length was changed: it has {size} events, the next segment says {linked}"
            ),
            Some(_) if link.root != Some(encode_hash(&checked.root)) => {
                "it was changed and signed again: its root hash differs from that in the next segment".to_owned()
            }
            Some(_) if checked.kept_latest > size => format!(
                "it was shortened and signed again: it has {size} events, a kept checkpoint covers {}",
                checked.kept_latest
            ),
            // A node with a new ID cannot sign the end of its old segment; the link covers it.
            Some(_) if checked.signed < size && is_same_writer => {
                format!("events {} to {} have no checkpoint", checked.signed, size - 1)
            }
            Some(_) => return,
        };
        self.problem(&SegmentDir::new(log_dir, origin.segment).0, problem);
    }

    fn segment_is_missing(&mut self, log_dir: &Path, chain: &mut Chain, segment: SegmentName) {
        chain.missing.push(segment);
        self.problem(
            log_dir,
            format!("segment {segment} is missing, and retention did not delete it"),
        );
    }
}
