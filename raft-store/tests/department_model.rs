//! Random requests of callers with roles, decided by `apply` and by an independent model.
//!
//! `apply` runs twice: on plain rows, and with the directory's counts on top of a batch, as on a node.

mod model;
mod requests;

use std::collections::BTreeMap;

use chancery_raft_store::apply::apply;
use chancery_raft_store::model::Department;
use chancery_raft_store::store::{Row, StoreError};
use chancery_raft_store::view::{Guarded, Table, View, Writes};
use chancery_raft_store::{Directory, Outcome, Proposal, Refusal};

use self::model::{Answer, Model};
use self::requests::{Dice, Request};
use crate::support::{Map, Rows, at, found, write_to};

const SEEDS: u64 = 250;
const REQUESTS_PER_SEED: usize = 400;

/// Stored rows with their directory, and the rows with all writes so far.
#[derive(Default)]
struct Node {
    stored: Rows,
    directory: Directory,
    batch: Writes,
    plain: Rows,
    index: u64,
}

impl View for Node {
    fn row(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        Map(&self.stored).row(key)
    }

    fn rows(&self, prefix: &[u8], limit: usize) -> Result<Vec<Row>, StoreError> {
        Map(&self.stored).rows(prefix, limit)
    }

    fn count(&self, table: Table, of: Option<&Department>) -> Option<usize> {
        self.directory.count(table, of)
    }

    fn guarded(&self, department: &Department) -> Option<Guarded> {
        self.directory.guarded(department)
    }
}

impl Node {
    fn propose(&mut self, proposal: &Proposal) -> Outcome {
        self.index += 1;
        let plain = apply(&Map(&self.plain), &Writes::new(), self.index, proposal).unwrap();
        let fast = apply(self, &self.batch, self.index, proposal).unwrap();
        assert_eq!(
            (&plain.outcome, &plain.writes),
            (&fast.outcome, &fast.writes)
        );
        write_to(&mut self.plain, plain.writes);
        self.batch.extend(fast.writes);
        fast.outcome
    }

    fn end_batch(&mut self) {
        self.directory.absorb(&self.batch).unwrap();
        write_to(&mut self.stored, std::mem::take(&mut self.batch));
    }
}

fn answer(outcome: &Outcome) -> Answer {
    match outcome
        .entries
        .first()
        .map_or(outcome.refusal(), |item| item.refusal())
    {
        Refusal::None => Answer::Done,
        Refusal::NotFound => Answer::NotFound,
        Refusal::Breach => Answer::Denied,
        _ => Answer::Other,
    }
}

#[test]
fn apply_for_100_000_random_requests_agrees_with_the_model() {
    let mut seen: BTreeMap<(String, Answer), usize> = BTreeMap::new();
    for seed in 0..SEEDS {
        let (mut node, mut model, mut dice) = (Node::default(), Model::default(), Dice(seed));
        for command in [found("cluster")].into_iter().chain(requests::set_up()) {
            node.propose(&at(requests::NOW_MS, command))
                .accepted()
                .unwrap();
        }
        for number in 0..REQUESTS_PER_SEED {
            let Request { caller, action } = Request::random(&mut dice, number);
            let proposal = requests::proposal(caller, &action);
            let outcome = node.propose(&proposal);
            let expected = model.decide(caller, &action);
            assert_eq!(
                answer(&outcome),
                expected,
                "apply and the model disagree: seed {seed}, request {number}, {caller:?}: {action:?}\n{outcome:?}\n{model:#?}"
            );
            if caller.is_some_and(|caller| !model.is_root(caller)) {
                *seen.entry((proposal.to_string(), expected)).or_default() += 1;
            }
            if dice.below(5) == 0 {
                node.end_batch();
            }
        }
    }
    // The requests must reach both sides of every rule.
    let commands = "create_entries update_entries delete_entries create_join_token ban_agent delete_agent \
                    create_swarm delete_swarm suspend_department bind unbind end_sign_ins";
    for command in commands.split_whitespace() {
        for answer in [Answer::Done, Answer::Denied] {
            let count = seen
                .get(&(command.to_owned(), answer))
                .copied()
                .unwrap_or(0);
            assert!(count >= 5, "{command} {answer:?}: {seen:#?}");
        }
    }
}
