//! Sets: objects that are declared and applied together.

use prost::Message;

/// A set. It exists while it has objects.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Set {
    /// Unique.
    #[prost(string, tag = "1")]
    pub name: String,
    /// Index of the last log entry that added, changed or deleted one of its objects.
    #[prost(uint64, tag = "2")]
    pub revision: u64,
    /// Number of its objects.
    #[prost(uint64, tag = "3")]
    pub objects: u64,
}
