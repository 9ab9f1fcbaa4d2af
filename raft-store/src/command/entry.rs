//! Commands that create and delete entries.

use prost::Message;

use crate::model::Entry;

/// See [`super::Command::CreateEntries`].
#[derive(Clone, PartialEq, Message)]
pub struct CreateEntries {
    /// Without sequence, revision and creation time, which `apply` sets. It also sets a missing position.
    #[prost(message, repeated, tag = "1")]
    pub entries: Vec<Entry>,
}

/// See [`super::Command::DeleteEntries`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct DeleteEntries {
    /// Entry ids.
    #[prost(string, repeated, tag = "1")]
    pub ids: Vec<String>,
}
