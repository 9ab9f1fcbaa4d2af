//! Writes batches as commands of limited size.
//!
//! As in SPIRE, a batch is not atomic: each item has its own status, in the order of the request.
//! If the first command cannot be written, nothing has changed and the call fails. If a later one
//! cannot be written, its items and all later ones get an error status.

use chancery_cluster::state_handle::StateHandle;
use chancery_raft_store::command::{Actor, Command, Outcome};
use prost::Message;
use tonic::Status;

use super::page::{self, PAGE_BYTES_MAX, RESPONSE_BYTES_MAX};
use super::status;

/// Items in one command.
const ITEMS_MAX: usize = 256;
/// Bytes of the items in one command. A larger item gets a command of its own; its size was limited
/// when it was validated.
const COMMAND_BYTES_MAX: usize = 512 << 10;
/// Bytes of an item of the response in addition to what was sent: status and tags.
const ITEM_OVERHEAD: usize = 192;

/// Rejects a batch whose response would be too large for clients, before anything is written.
pub fn check_size<M: Message>(items: &[M]) -> Result<(), Status> {
    check_bytes(items.iter().map(page::field_bytes))
}

/// The same check for a batch of names.
pub fn check_names(names: &[String]) -> Result<(), Status> {
    check_bytes(names.iter().map(String::len))
}

fn check_bytes(items: impl Iterator<Item = usize>) -> Result<(), Status> {
    check_response_size(items.map(|item| item + ITEM_OVERHEAD).sum())
}

/// Rejects a batch whose response would have so many bytes.
pub fn check_response_size(response_bytes: usize) -> Result<(), Status> {
    if response_bytes > RESPONSE_BYTES_MAX {
        return Err(Status::resource_exhausted(format!(
            "the response to this batch would be larger than {RESPONSE_BYTES_MAX} bytes; send \
             fewer items per call"
        )));
    }
    Ok(())
}

/// Bytes left in a response for stored records, which may be much larger than the request. A record
/// that does not fit is omitted; its item keeps its status.
pub struct ResponseBudget(usize);

impl Default for ResponseBudget {
    /// An empty response.
    fn default() -> Self {
        Self(PAGE_BYTES_MAX)
    }
}

impl ResponseBudget {
    /// Returns the message if it still fits.
    pub fn take<M: Message>(&mut self, message: M) -> Option<M> {
        let left = self.0.checked_sub(page::field_bytes(&message))?;
        self.0 = left;
        Some(message)
    }
}

/// A validated batch: a result for each item of the request, and the valid items with their index.
pub struct Batch<T, R> {
    results: Vec<Result<(T, R), Status>>,
    valid: Vec<(usize, T)>,
}

impl<T: Clone, R> Batch<T, R> {
    /// Validates each item. An invalid one gets its error as result.
    pub fn validate<Raw>(items: Vec<Raw>, check: impl Fn(Raw) -> Result<T, Status>) -> Self {
        let mut batch = Self {
            results: Vec::with_capacity(items.len()),
            valid: Vec::new(),
        };
        for item in items {
            let result = check(item).map(|item| batch.valid.push((batch.results.len(), item)));
            // A valid item gets its result when its command is applied.
            batch
                .results
                .push(Err(result.err().unwrap_or_else(not_written)));
        }
        batch
    }

    /// The valid items, each with its index in the request.
    pub fn valid(&self) -> &[(usize, T)] {
        &self.valid
    }

    /// Writes the valid items. Returns one result per item, in the order of the request. `subject`
    /// names the kind of item in the error of a whole command.
    pub async fn write(
        mut self,
        state: &StateHandle,
        actor: &Actor,
        subject: &str,
        size: impl Fn(&T) -> usize,
        command: impl Fn(Vec<T>) -> Command,
        results: impl Fn(Outcome) -> Vec<R>,
    ) -> Result<Vec<Result<(T, R), Status>>, Status> {
        for (number, chunk) in chunks(self.valid, size).into_iter().enumerate() {
            let items = chunk.iter().map(|(_, item)| item.clone()).collect();
            let written = state
                .write(actor, command(items))
                .await
                .and_then(|outcome| {
                    let outcome = outcome.accepted();
                    outcome.map_err(|refusal| status::refused(refusal, subject))
                });
            match written {
                Ok(outcome) => store_results(&mut self.results, chunk, results(outcome)),
                Err(status) if number == 0 => return Err(status),
                Err(status) => {
                    tracing::warn!(%status, subject, "batch was written only in part; the remaining items return an error");
                    break;
                }
            }
        }
        Ok(self.results)
    }
}

/// Stores the results of a command at the indexes of its items.
fn store_results<T, R>(
    results: &mut [Result<(T, R), Status>],
    chunk: Vec<(usize, T)>,
    outcomes: Vec<R>,
) {
    for ((at, item), outcome) in chunk.into_iter().zip(outcomes) {
        results[at] = Ok((item, outcome));
    }
}

/// Splits items into groups for one command each, in order.
fn chunks<T>(items: Vec<(usize, T)>, size: impl Fn(&T) -> usize) -> Vec<Vec<(usize, T)>> {
    let mut chunks: Vec<Vec<(usize, T)>> = Vec::new();
    let mut bytes = 0usize;
    for (at, item) in items {
        let more = size(&item);
        bytes = bytes.saturating_add(more);
        match chunks.last_mut() {
            Some(chunk) if chunk.len() < ITEMS_MAX && bytes <= COMMAND_BYTES_MAX => {
                chunk.push((at, item));
            }
            _ => {
                chunks.push(vec![(at, item)]);
                bytes = more;
            }
        }
    }
    chunks
}

/// The result of an item that was not written.
pub fn not_written() -> Status {
    Status::unavailable(
        "this item of the batch was not confirmed; check whether it was applied before you retry",
    )
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use tonic::Code;

    use super::*;

    #[test]
    fn validate_keeps_order_and_marks_valid_items_unconfirmed() {
        let check = |n: u8| (n != 2).then_some(n).ok_or_else(|| Status::aborted("two"));
        let batch: Batch<u8, ()> = Batch::validate(vec![1, 2, 3], check);
        assert_eq!(batch.valid, [(0, 1), (2, 3)]);
        let codes: Vec<_> = batch
            .results
            .iter()
            .map(|result| result.as_ref().unwrap_err().code())
            .collect();
        assert_eq!(codes, [Code::Unavailable, Code::Aborted, Code::Unavailable]);
    }

    #[test]
    fn store_results_keeps_request_order() {
        let check = |item: &'static str| match item {
            "" => Err(Status::invalid_argument("missing")),
            item => Ok(item),
        };
        let mut batch = Batch::validate(vec!["a", "", "b", "", "c"], check);
        let valid = std::mem::take(&mut batch.valid);
        store_results(&mut batch.results, valid, vec![1, 2, 3]);
        let told: Vec<_> = batch
            .results
            .into_iter()
            .map(|result| result.map_err(|status| status.message().to_owned()))
            .collect();
        let missing = || Err("missing".to_owned());
        assert_eq!(
            told,
            [
                Ok(("a", 1)),
                missing(),
                Ok(("b", 2)),
                missing(),
                Ok(("c", 3))
            ]
        );
    }

    #[test]
    fn chunks_limit_size_and_keep_order() {
        let sizes = |items: &[usize]| {
            let items = items.iter().copied().enumerate().collect();
            let chunks = chunks(items, |size| *size);
            let flat: Vec<_> = chunks.iter().flatten().map(|(at, _)| *at).collect();
            assert!(flat.into_iter().eq(0..chunks.iter().map(Vec::len).sum()));
            chunks.iter().map(Vec::len).collect::<Vec<_>>()
        };
        assert_eq!(sizes(&[]), [0usize; 0]);
        assert_eq!(sizes(&[1; ITEMS_MAX]), [ITEMS_MAX]);
        assert_eq!(sizes(&[1; ITEMS_MAX + 1]), [ITEMS_MAX, 1]);
        assert_eq!(sizes(&[COMMAND_BYTES_MAX / 2; 5]), [2, 2, 1]);
        assert_eq!(sizes(&[1, COMMAND_BYTES_MAX + 1, 1, 1]), [1, 1, 2]);
    }

    #[test]
    fn response_budget_exceeded_omits_message() {
        let mut budget = ResponseBudget::default();
        let large = "x".repeat(1 << 20);
        let fits = |budget: &mut ResponseBudget, text: &str| budget.take(text.to_owned()).is_some();
        assert!((0..3).all(|_| fits(&mut budget, &large)));
        assert!(!fits(&mut budget, &large));
        assert!(fits(&mut budget, "small"));
    }

    #[test]
    fn check_size_too_large_response_is_resource_exhausted() {
        assert!(check_names(&vec![String::new(); RESPONSE_BYTES_MAX / ITEM_OVERHEAD]).is_ok());
        let status =
            check_names(&vec![String::new(); RESPONSE_BYTES_MAX / ITEM_OVERHEAD + 1]).unwrap_err();
        assert_eq!(status.code(), Code::ResourceExhausted);
        assert!(check_size(&vec!["x".repeat(1 << 20); 3]).is_ok());
        assert!(check_size(&vec!["x".repeat(1 << 20); 4]).is_err());
    }
}
