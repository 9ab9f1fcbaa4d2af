//! Which leader wrote each part of the applied log.
//!
//! Two logs with the same log id at one index are equal up to that index. So the first index of
//! each leader is enough to find out whether another node has committed different log entries, also
//! after both logs were purged. The list is not replicated state: each node records its own.

use std::sync::Arc;

use prost::Message;

use crate::codec;
use crate::store::StoreError;
use crate::types::LogId;

/// Leaders that are kept; older ones are forgotten.
const LEADERS_MAX: usize = 1_024;

/// The leaders of a committed log. Cheap to clone.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct History {
    /// The first known log entry of each leader, the oldest first.
    leaders: Arc<Vec<LogId>>,
    /// The end of the log.
    last: Option<LogId>,
}

#[derive(Clone, PartialEq, Message)]
struct Row {
    #[prost(bytes = "vec", repeated, tag = "1")]
    leaders: Vec<Vec<u8>>,
}

impl History {
    /// The history of a log that ends with `last`. `leaders` is ignored unless it is in order and
    /// leads to `last`: versions without a history apply log entries and do not record them.
    pub fn new(mut leaders: Vec<LogId>, last: Option<LogId>) -> Self {
        let Some(end) = last else {
            return Self::default();
        };
        leaders.retain(|first| first.index <= end.index);
        let is_usable = leaders.len() <= LEADERS_MAX
            && leaders.is_sorted_by(|a, b| a.index < b.index && a.leader_id < b.leader_id)
            && leaders.last().map(|first| first.leader_id) == Some(end.leader_id);
        Self {
            leaders: Arc::new(if is_usable { leaders } else { vec![end] }),
            last,
        }
    }

    /// The first known log entry of each leader, the oldest first.
    pub fn leaders(&self) -> &[LogId] {
        &self.leaders
    }

    /// Id of the log entry at `index`, if it is known.
    pub fn log_id(&self, index: u64) -> Option<LogId> {
        self.last.filter(|last| index <= last.index)?;
        let count = self.leaders.partition_point(|first| first.index <= index);
        let first = self.leaders.get(count.checked_sub(1)?)?;
        Some(LogId::new(first.leader_id, index))
    }

    /// Whether no log can contain both this history and the log entry `id`.
    pub fn contradicts(&self, id: &LogId) -> bool {
        let (Some(first), Some(last)) = (self.leaders.first(), self.last) else {
            return false;
        };
        match self.log_id(id.index) {
            Some(own) => own != *id,
            // Leaders follow each other in the order of their ids.
            None if id.index < first.index => id.leader_id > first.leader_id,
            None => id.leader_id < last.leader_id,
        }
    }

    /// Whether neither log is known to be the beginning of the other.
    pub fn diverges_from(&self, other: &Self) -> bool {
        other.last.is_some_and(|last| self.contradicts(&last))
            || self.last.is_some_and(|last| other.contradicts(&last))
    }

    /// Adds the next log entry. Returns whether it is the first of its leader.
    pub(super) fn push(&mut self, id: LogId) -> bool {
        let before = self.last.replace(id);
        let is_first = before.is_none_or(|before| before.leader_id != id.leader_id);
        if is_first {
            let leaders = Arc::make_mut(&mut self.leaders);
            if leaders.len() >= LEADERS_MAX {
                leaders.remove(0);
            }
            leaders.push(id);
        }
        is_first
    }

    /// The row to store.
    pub(super) fn encode(&self) -> Vec<u8> {
        let leaders = self.leaders.iter().map(codec::encode_log_id).collect();
        Row { leaders }.encode_to_vec()
    }

    /// Reads the stored row of a state that ends with `last`.
    pub(super) fn decode(row: &[u8], last: Option<LogId>) -> Result<Self, StoreError> {
        let row = Row::decode(row)
            .map_err(|_| StoreError::corrupt("the list of leaders does not decode"))?;
        let leaders = row.leaders.iter().map(|id| codec::decode_log_id(id));
        Ok(Self::new(leaders.collect::<Result<_, _>>()?, last))
    }
}

#[cfg(test)]
mod tests {
    use openraft::impls::leader_id_adv::LeaderId;
    use proptest::prelude::*;

    use super::*;

    fn id(term: u64, index: u64) -> LogId {
        LogId::new(LeaderId { term, node_id: 1 }, index)
    }

    /// A log with these terms.
    fn log(terms: &[u64]) -> History {
        let mut history = History::default();
        for (index, term) in (0..).zip(terms) {
            history.push(id(*term, index));
        }
        history
    }

    fn terms() -> impl Strategy<Value = Vec<u64>> {
        proptest::collection::vec(0..5u64, 1..12).prop_map(|mut terms| {
            terms.sort_unstable();
            terms
        })
    }

    #[test]
    fn contradicts_outside_the_known_part_compares_leaders() {
        let history = History::new(vec![id(3, 10), id(5, 20)], Some(id(5, 25)));
        for fits in [id(2, 9), id(3, 9), id(3, 19), id(5, 20), id(6, 26)] {
            assert!(!history.contradicts(&fits), "{fits}");
        }
        for other in [id(4, 9), id(4, 19), id(3, 20), id(6, 25), id(4, 26)] {
            assert!(history.contradicts(&other), "{other}");
        }
    }

    #[test]
    fn decode_row_that_misses_a_leader_keeps_only_the_end() {
        let row = log(&[1, 1, 2]).encode();
        let read = |last| History::decode(&row, Some(last)).expect("it decodes");
        assert_eq!(read(id(2, 7)).leaders(), [id(1, 0), id(2, 2)]);
        assert_eq!(read(id(4, 7)).leaders(), [id(4, 7)]);
    }

    #[test]
    fn push_many_leaders_forgets_the_oldest() {
        let history = log(&(0..2_000).collect::<Vec<_>>());
        assert_eq!(history.leaders().len(), LEADERS_MAX);
        assert_eq!(history.log_id(0), None);
        assert_eq!(history.log_id(1_999), Some(id(1_999, 1_999)));
    }

    proptest! {
        #[test]
        fn diverges_from_compares_the_last_common_index(one in terms(), other in terms()) {
            let common = one.len().min(other.len()) - 1;
            let differs = one[common] != other[common];
            prop_assert_eq!(log(&one).diverges_from(&log(&other)), differs);
        }

        #[test]
        fn new_from_any_list_agrees_with_its_end(
            list in proptest::collection::vec((0..5u64, 0..9u64), 0..6),
            end in (0..5u64, 0..9u64),
        ) {
            let leaders = list.into_iter().map(|(term, index)| id(term, index)).collect();
            let end = id(end.0, end.1);
            prop_assert_eq!(History::new(leaders, Some(end)).log_id(end.index), Some(end));
        }
    }
}
