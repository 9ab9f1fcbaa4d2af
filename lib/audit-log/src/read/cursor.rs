//! What a reader has received: a position in each log, and the changes that any node delivered.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Change, Position};
use crate::SegmentName;

/// Ranges of changes that a saved cursor keeps for a cluster. Forgetting one can only repeat events.
const RANGES_MAX: usize = 1_024;

/// Where reading resumes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cursor {
    /// By the name of the stream.
    pub(super) positions: BTreeMap<String, Position>,
    /// By cluster ID.
    changes: BTreeMap<String, Ranges>,
}

/// A change: its log index, and its position among the events of that log entry.
type Point = (u64, u32);

/// Disjoint ranges by their first point: the point after the last, and the latest commit time.
type Ranges = BTreeMap<Point, (Point, i64)>;

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Saved {
    positions: BTreeMap<String, (String, u64)>,
    changes: BTreeMap<String, Vec<(Point, Point, i64)>>,
}

impl Cursor {
    /// Parses what [`Cursor::to_json`] wrote.
    pub fn parse(json: &[u8]) -> Option<Self> {
        let saved: Saved = serde_json::from_slice(json).ok()?;
        let mut cursor = Self::default();
        for (stream, (segment, index)) in saved.positions {
            let segment = SegmentName::parse(&segment).filter(|_| index < 1 << 48)?;
            cursor.positions.insert(stream, Position { segment, index });
        }
        for (cluster, ranges) in saved.changes {
            let ranges = ranges.into_iter().map(|(from, to, at)| (from, (to, at)));
            cursor.changes.insert(cluster, ranges.collect());
        }
        Some(cursor)
    }

    /// One line of JSON.
    pub fn to_json(&self) -> String {
        let position = |(stream, at): (&String, &Position)| {
            (stream.clone(), (at.segment.to_string(), at.index))
        };
        let changes = |(cluster, ranges): (&String, &Ranges)| {
            let newest = ranges.iter().skip(ranges.len().saturating_sub(RANGES_MAX));
            let newest = newest.map(|(from, (to, at))| (*from, *to, *at));
            (cluster.clone(), newest.collect())
        };
        let saved = Saved {
            positions: self.positions.iter().map(position).collect(),
            changes: self.changes.iter().map(changes).collect(),
        };
        serde_json::to_string(&saved).expect("its keys are strings") + "\n"
    }

    /// Whether a node has delivered this change.
    pub(super) fn has(&self, cluster: &str, change: &Change) -> bool {
        let point = (change.log_index, change.item);
        self.changes
            .get(cluster)
            .and_then(|ranges| ranges.range(..=point).next_back())
            .is_some_and(|(_, (end, latest))| point < *end && change.time().micros() <= *latest)
    }

    /// Takes note of a change. Returns false if another node has delivered it before.
    pub(super) fn is_first(&mut self, cluster: &str, change: &Change) -> bool {
        let ranges = self.changes.entry(cluster.to_owned()).or_default();
        let (point, mut time) = ((change.log_index, change.item), change.time().micros());
        let known = ranges.range_mut(..=point).next_back();
        let mut is_first = true;
        if let Some((_, (end, latest))) = known.filter(|(_, (end, _))| point < *end) {
            is_first = time > *latest;
            if is_first {
                // A cluster whose disks were set back uses the log index again for another change.
                *end = point;
                ranges.split_off(&point);
            }
        }
        // The range reaches back to the previous change, so that consecutive changes join.
        let mut from = match change.item {
            0 => point.min((change.previous_index.saturating_add(1), 0)),
            _ => point,
        };
        let mut to = match change.item.saturating_add(1) {
            next if next < change.items => (change.log_index, next),
            _ => (change.log_index.saturating_add(1), 0),
        };
        while let Some((&start, &(end, latest))) = ranges.range(..=to).next_back()
            && end >= from
        {
            ranges.remove(&start);
            (from, to, time) = (from.min(start), to.max(end), time.max(latest));
        }
        ranges.insert(from, (to, time));
        is_first
    }
}
