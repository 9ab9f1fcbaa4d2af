//! The text of an error that stopped openraft.

use std::io;

use chancery_raft_store::Types;
use openraft::error::Fatal;

/// Why Raft stopped. openraft puts a debug form of the operation and the Rust type of the error in
/// front of a storage error. They are left out, because the store's own text names what failed.
pub(crate) fn cause(fatal: &Fatal<Types>) -> String {
    let text = fatal.to_string();
    let type_name = format!("{}: ", std::any::type_name::<io::Error>());
    match text.rsplit_once(&type_name) {
        Some((_, cause)) => cause.to_owned(),
        None => text,
    }
}

#[cfg(test)]
mod tests {
    use openraft::{ErrorSubject, ErrorVerb, StorageError};

    use super::*;

    #[test]
    fn cause_storage_error_is_text_of_store() {
        let text = "write failed: Input/output error";
        let error = io::Error::other(text);
        let error = StorageError::from_io_error(ErrorSubject::Logs, ErrorVerb::Write, error);
        assert_eq!(cause(&error.into()), text);
        assert_eq!(cause(&Fatal::Panicked), "panicked");
    }
}
