//! Tracks until when the log says that SVIDs of an authority are in use. A pure data structure
//! without log, clock or tasks.
//!
//! An SVID is covered only if the log certainly has its holder for at least the SVID's lifetime. A
//! holder is removed only when all its SVIDs have expired. If that is uncertain, the holder stays.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chancery_raft_store::Refusal;
use chancery_raft_store::command::{AuthorityName, HolderNote, NoteHolders};
use chancery_raft_store::directory::proxies;
use chancery_raft_store::model::{AuthorityKind, Holder};

use crate::signing::Job;

/// Seconds by which a holder's row outlasts its SVIDs while their authority signs, so that
/// renewals cost one write in that time.
pub(super) const RESERVE: i64 = 12 * 3_600;
/// The same for the rows of all agents, of platforms and of meshes, which are extended when half of it is used up. After a
/// restart that row counts agents this much too long, so it is short.
pub(super) const RESERVE_FOR_AGENTS: i64 = 20 * 60;
/// Largest difference in seconds between the clocks of two signing nodes: each is within 10 s of
/// the median, and rounding takes one.
pub(super) const CLOCKS_APART: i64 = 21;
/// Most pairs that are tracked by name.
const PAIRS_MAX: usize = 500_000;
/// Size limit of the paths in one command.
const BATCH_BYTES_MAX: usize = 256 << 10;

/// An SVID that is about to be returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct TrackedSvid<'a> {
    /// Kind of its authority.
    pub(super) kind: AuthorityKind,
    /// Id of the authority in the trust bundle.
    pub(super) authority_id: &'a str,
    /// Unix seconds.
    pub(super) expires_at: i64,
}

impl TrackedSvid<'_> {
    /// When it has expired by every clock.
    pub(super) fn expired_everywhere_at(&self) -> i64 {
        self.expires_at.saturating_add(CLOCKS_APART)
    }
}

/// Whether SVIDs may be returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NoteStatus {
    /// The log has their holders.
    Covered,
    /// The write to the log is pending.
    Waiting,
    /// The log refused one: the authority is no longer in the trust bundle.
    Refused,
}

/// A holder and an authority.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Pair {
    kind: AuthorityKind,
    holder: Arc<str>,
    authority_id: Arc<str>,
}

impl Pair {
    /// See [`RESERVE`].
    fn reserve(&self) -> i64 {
        match self.is_of_workloads() {
            true => RESERVE_FOR_AGENTS,
            false => RESERVE,
        }
    }

    /// The row is extended when less than this is left of the reserve.
    fn ahead(&self) -> i64 {
        match self.is_of_workloads() {
            true => RESERVE_FOR_AGENTS / 2,
            false => 0,
        }
    }

    fn is_of_workloads(&self) -> bool {
        &*self.holder == Holder::AGENTS
            || self.holder.starts_with(Job::PLATFORMS)
            || self.holder.starts_with(proxies::PATH)
    }
}

#[derive(Clone, Debug, Default)]
struct PairState {
    /// When the last SVID has expired by every clock.
    expired_everywhere_at: i64,
    /// The log has the pair until this time or longer.
    recorded_until: i64,
    /// End time in the write that is under way.
    sent: Option<i64>,
    /// The row has its true end, because the authority no longer signs.
    settled: bool,
    /// Whether the log accepted the last write is unknown.
    doubtful: bool,
}

impl PairState {
    /// Until when the log certainly has the pair, whatever happens to the write under way.
    fn certain_until(&self) -> i64 {
        self.sent
            .map_or(self.recorded_until, |sent| sent.min(self.recorded_until))
    }
}

/// Notes for one write, and their pairs.
#[derive(Debug)]
pub(super) struct Batch {
    /// Starts at 1.
    pub(super) number: u64,
    /// The notes in the command.
    pub(super) notes: Vec<HolderNote>,
    pairs: Vec<Pair>,
}

/// The tracked pairs.
#[derive(Debug, Default)]
pub(super) struct Tracker {
    number: u64,
    pairs: BTreeMap<Pair, PairState>,
    /// Pairs that may need a write.
    to_recheck: BTreeSet<Pair>,
}

impl Tracker {
    /// Tracks SVIDs that `holder` is about to receive, and returns whether it may.
    pub(super) fn issue(&mut self, holder: &str, svids: &[TrackedSvid<'_>]) -> NoteStatus {
        let mut status = NoteStatus::Covered;
        let holder: Arc<str> = holder.into();
        for svid in svids {
            let pair = self.pair(svid, &holder);
            let held = self.pairs.entry(pair.clone()).or_default();
            held.expired_everywhere_at =
                held.expired_everywhere_at.max(svid.expired_everywhere_at());
            if held.certain_until() < svid.expired_everywhere_at() {
                status = NoteStatus::Waiting;
                self.to_recheck.insert(pair);
            }
        }
        status
    }

    /// The pair that tracks an SVID.
    fn pair(&self, svid: &TrackedSvid<'_>, holder: &Arc<str>) -> Pair {
        let pair = Pair {
            kind: svid.kind,
            holder: Arc::clone(holder),
            authority_id: svid.authority_id.into(),
        };
        if self.pairs.len() < PAIRS_MAX || self.pairs.contains_key(&pair) {
            return pair;
        }
        Pair {
            holder: "".into(),
            ..pair
        }
    }

    /// The active authorities have changed: rows of those that it `concerns` get their true end.
    pub(super) fn recheck(&mut self, concerns: impl Fn(AuthorityKind, &str) -> bool) {
        let pairs = self.pairs.keys();
        let concerned = pairs.filter(|pair| concerns(pair.kind, &pair.authority_id));
        self.to_recheck.extend(concerned.cloned());
    }

    /// Finds pairs whose SVIDs have expired or whose reserve is short.
    pub(super) fn sweep(&mut self, now: i64) {
        for (pair, held) in &self.pairs {
            if held.expired_everywhere_at <= now
                || held.recorded_until < held.expired_everywhere_at.saturating_add(pair.ahead())
            {
                self.to_recheck.insert(pair.clone());
            }
        }
    }

    /// The next write, if one is needed. Call [`Tracker::done`] before the next one.
    pub(super) fn take(
        &mut self,
        now: i64,
        signs: impl Fn(AuthorityKind, &str) -> bool,
    ) -> Option<Batch> {
        let mut batch = Batch {
            number: self.number + 1,
            notes: Vec::new(),
            pairs: Vec::new(),
        };
        let mut bytes = 0;
        while batch.notes.len() < NoteHolders::NOTES_MAX && bytes < BATCH_BYTES_MAX {
            let Some(pair) = self.to_recheck.pop_first() else {
                break;
            };
            let Some(held) = self.pairs.get_mut(&pair) else {
                continue;
            };
            let until = if held.expired_everywhere_at <= now {
                if held.recorded_until <= now && !held.doubtful {
                    // The log has no valid row for the pair.
                    self.pairs.remove(&pair);
                    continue;
                }
                0
            } else if signs(pair.kind, &pair.authority_id) {
                if held.recorded_until >= held.expired_everywhere_at.saturating_add(pair.ahead()) {
                    continue;
                }
                held.settled = false;
                held.expired_everywhere_at.saturating_add(pair.reserve())
            } else {
                if held.recorded_until == held.expired_everywhere_at
                    || (held.settled && held.recorded_until > held.expired_everywhere_at)
                {
                    continue;
                }
                held.settled = true;
                held.expired_everywhere_at
            };
            held.sent = Some(until);
            bytes += pair.holder.len() + pair.authority_id.len();
            batch.notes.push(HolderNote {
                authority: Some(AuthorityName {
                    kind: pair.kind.into(),
                    id: pair.authority_id.to_string(),
                }),
                path: pair.holder.to_string(),
                until,
            });
            batch.pairs.push(pair);
        }
        if batch.notes.is_empty() {
            return None;
        }
        self.number = batch.number;
        Some(batch)
    }

    /// Records the result of a write: the log's answer to each note, or `None` if it is unknown.
    /// Unknown ones are written again.
    pub(super) fn done(&mut self, batch: Batch, ruled: Option<&[Refusal]>) {
        let ruled = ruled.filter(|ruled| ruled.len() == batch.notes.len());
        for (at, (pair, note)) in batch.pairs.into_iter().zip(batch.notes).enumerate() {
            let Some(held) = self.pairs.get_mut(&pair) else {
                continue;
            };
            held.sent = None;
            match ruled.map(|ruled| ruled[at]) {
                Some(Refusal::None) => {
                    held.recorded_until = note.until;
                    held.doubtful = false;
                    // Another SVID may have been signed meanwhile.
                    self.to_recheck.insert(pair);
                }
                Some(_) => {
                    self.pairs.remove(&pair);
                }
                None => {
                    held.recorded_until = held.recorded_until.min(note.until);
                    held.settled = false;
                    held.doubtful = true;
                    self.to_recheck.insert(pair);
                }
            }
        }
    }

    /// Whether SVIDs that are already tracked may be returned now.
    pub(super) fn status(&self, holder: &str, svids: &[TrackedSvid<'_>]) -> NoteStatus {
        let holder: Arc<str> = holder.into();
        let mut status = NoteStatus::Covered;
        for svid in svids {
            match self.pairs.get(&self.pair(svid, &holder)) {
                None => return NoteStatus::Refused,
                Some(held) if held.certain_until() < svid.expired_everywhere_at() => {
                    status = NoteStatus::Waiting
                }
                Some(_) => {}
            }
        }
        status
    }

    /// Whether the log has everything.
    pub(super) fn is_quiet(&self) -> bool {
        self.to_recheck.is_empty() && self.pairs.values().all(|held| held.sent.is_none())
    }

    /// Number of tracked pairs.
    pub(super) fn len(&self) -> usize {
        self.pairs.len()
    }
}
