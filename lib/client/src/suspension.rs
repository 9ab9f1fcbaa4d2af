//! Marks the errors whose cause is a suspended department.
//!
//! In SPIRE's API, the error of one item of a batch has only a code and a message. So the metadata of
//! the response says which items were refused for a suspension.

use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::{Code, Status};

use crate::servers::{DEPARTMENT_LIMIT, is_of_department};

/// One byte for each item: 1 if its department is suspended.
const ITEMS: &str = "chancery-suspended-items-bin";
/// Most items in the metadata: the largest batch of `chancery-agent`.
const ITEMS_MAX: usize = 500;

/// Whether the server refuses because a department is suspended.
pub fn is_suspension(status: &Status) -> bool {
    status.code() == Code::FailedPrecondition && is_of_department(status)
}

/// Which items of a batch were refused for a suspension.
pub struct SuspendedItems(Vec<u8>);

impl SuspendedItems {
    /// Finds them among the server's results.
    pub fn of<T>(results: &[Result<T, Status>]) -> Self {
        let flag = |result: &Result<T, Status>| u8::from(result.as_ref().is_err_and(is_suspension));
        Self(results.iter().take(ITEMS_MAX).map(flag).collect())
    }

    /// Adds them to a response, if there are any.
    pub fn write(&self, response: &mut MetadataMap) {
        if self.0.contains(&1) {
            response.insert_bin(ITEMS, MetadataValue::from_bytes(&self.0));
        }
    }

    /// Reads them from a response.
    pub fn read(response: &MetadataMap) -> Self {
        let flags = response
            .get_bin(ITEMS)
            .and_then(|value| value.to_bytes().ok());
        Self(flags.unwrap_or_default().to_vec())
    }

    /// Restores the mark on the error of the item at `index`.
    #[must_use]
    pub fn mark(&self, index: usize, mut status: Status) -> Status {
        if self.0.get(index) == Some(&1) {
            status.metadata_mut().insert(DEPARTMENT_LIMIT, 1.into());
        }
        status
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn of_department(code: Code) -> Result<(), Status> {
        Err(SuspendedItems(vec![1]).mark(0, Status::new(code, "")))
    }

    #[test]
    fn mark_after_a_response_finds_only_suspensions() {
        let results = [
            Ok(()),
            Err(Status::failed_precondition("the CA is suspended")),
            of_department(Code::FailedPrecondition),
            of_department(Code::ResourceExhausted),
        ];
        let mut response = MetadataMap::new();
        SuspendedItems::of(&results[..2]).write(&mut response);
        assert!(response.is_empty());
        SuspendedItems::of(&results).write(&mut response);
        let items = SuspendedItems::read(&response);
        let found = [0, 1, 2, 3, 4]
            .map(|index| is_suspension(&items.mark(index, Status::failed_precondition(""))));
        assert_eq!(found, [false, false, true, false, false]);
    }

    proptest! {
        #[test]
        fn mark_with_any_metadata_keeps_code_and_message(bytes: Vec<u8>, index in 0..200_usize) {
            let mut response = MetadataMap::new();
            response.insert_bin(ITEMS, MetadataValue::from_bytes(&bytes));
            let status = SuspendedItems::read(&response).mark(index, Status::not_found("entry"));
            prop_assert_eq!((status.code(), status.message()), (Code::NotFound, "entry"));
        }
    }
}
