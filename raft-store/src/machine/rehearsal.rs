//! Runs a command on this node's state, and discards its writes.

use std::sync::PoisonError;

use super::{Registry, Tables};
use crate::apply::{ApplyError, apply};
use crate::command::{Outcome, Proposal};
use crate::view::{Table, Writes, meta};

/// How often the tables may be ahead of the directory before a rehearsal gives up.
const ATTEMPTS_MAX: usize = 100;

impl Registry {
    /// The outcome that a proposal would have now; `None` if the state changes all the time. It blocks,
    /// and the state machine waits for it.
    pub fn rehearse(&self, mut proposal: Proposal) -> Result<Option<Outcome>, ApplyError> {
        for _ in 0..ATTEMPTS_MAX {
            let directory = self.shared.directory();
            let column = *self
                .shared
                .column
                .lock()
                .unwrap_or_else(PoisonError::into_inner);
            proposal.time_ms = directory.cluster().clock_ms;
            let mut guard = Some(directory);
            let mut applied = None;
            self.shared.store.with_view(&mut || (), &mut |reader| {
                // The state machine writes the tables first.
                let digest = reader.get(column, &Table::Meta.key(meta::DIGEST))?;
                let is_same =
                    |digest: &Vec<u8>| guard.as_ref().is_some_and(|d| d.digest() == digest);
                if digest.as_ref().is_some_and(is_same)
                    && let Some(directory) = guard.take()
                {
                    let tables = Tables {
                        reader,
                        column,
                        directory,
                    };
                    applied = Some(apply(&tables, &Writes::new(), u64::MAX >> 1, &proposal));
                }
                Ok(())
            })?;
            if let Some(applied) = applied {
                return Ok(Some(applied?.outcome));
            }
            drop(guard);
            std::thread::yield_now();
        }
        Ok(None)
    }
}
