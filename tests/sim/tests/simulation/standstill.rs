use std::collections::BTreeMap;

use chancery_raft_store::types::LogId;
use chancery_sim::standstill::{Ballot, electable};
use openraft::impls::leader_id_adv::LeaderId;

fn ballot(term: u64, leader: u64, index: u64, voters: &[&[u64]]) -> Ballot {
    let leader = LeaderId {
        term,
        node_id: leader,
    };
    Ballot {
        last: Some(LogId::new(leader, index)),
        voters: voters
            .iter()
            .map(|set| set.iter().copied().collect())
            .collect(),
    }
}

#[test]
fn electable_majority_with_older_logs_elects() {
    let voters: &[&[u64]] = &[&[1, 2, 3]];
    let all = BTreeMap::from([
        (1, ballot(4, 1, 9, voters)),
        (2, ballot(4, 1, 8, voters)),
        (3, ballot(3, 2, 12, voters)),
    ]);
    assert_eq!(electable(&all), [1, 2]);
    let one = BTreeMap::from([(1, ballot(4, 1, 9, voters))]);
    assert_eq!(electable(&one), [] as [u64; 0]);
}

#[test]
fn electable_last_entries_only_on_learners_is_empty() {
    // Node 2 led in term 5 and is lost. Node 3 has the change to voters 2, 3 and 4 from the
    // previous term. Node 4 does not know that it will be a voter.
    let before: &[&[u64]] = &[&[1, 2, 3]];
    let change: &[&[u64]] = &[&[1, 2, 3], &[2, 3, 4]];
    let mut left = BTreeMap::from([
        (1, ballot(4, 3, 18, before)),
        (3, ballot(4, 3, 20, change)),
        (4, ballot(5, 2, 19, before)),
        (5, ballot(5, 2, 19, before)),
    ]);
    assert_eq!(electable(&left), [] as [u64; 0]);
    // If the entry had not reached node 4, node 3 would win.
    left.insert(4, ballot(4, 3, 18, before));
    assert_eq!(electable(&left), [3]);
}
