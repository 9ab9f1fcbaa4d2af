//! The response to SyncAuthorizedEntries, which stock agents call every five seconds.

use bytes::{Buf, BufMut, Bytes};
use prost::encoding::{DecodeContext, WireType, bool, message};
use prost::{DecodeError, Message};

use crate::chancery::watch::v1::{EntryDetails, ServerTime};
use crate::spire::api::server::entry::v1::EntryRevision;
use crate::spire::api::types::Entry;

/// `spire.api.server.entry.v1.SyncAuthorizedEntriesResponse`. A server may add entries that are
/// already encoded, and so need not create a message for each.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct SyncAuthorizedEntriesResponse {
    /// At most 500.
    pub entry_revisions: Vec<EntryRevision>,
    /// At most 500.
    pub entries: Vec<Entry>,
    /// Whether more pages follow for the same request.
    pub more: bool,
    /// More `entries`, each encoded with its tag and length. The receiver finds them in `entries`.
    pub encoded_entries: Bytes,
    /// One for each entry, if the request has [`Self::DETAILS_METADATA`]. SPIRE lacks this field.
    pub entry_details: Vec<EntryDetails>,
    /// Present under the same condition.
    pub server_time: Option<ServerTime>,
}

impl SyncAuthorizedEntriesResponse {
    /// Field number of `entries`.
    pub const ENTRIES_TAG: u32 = 2;
    /// The metadata by which Chancery's agent requests `entry_details` and `server_time`.
    pub const DETAILS_METADATA: &str = "chancery-entry-details";
    const ENTRY_REVISIONS_TAG: u32 = 1;
    const MORE_TAG: u32 = 3;
    const ENTRY_DETAILS_TAG: u32 = 100;
    const SERVER_TIME_TAG: u32 = 101;
}

impl Message for SyncAuthorizedEntriesResponse {
    fn encode_raw(&self, buffer: &mut impl BufMut) {
        message::encode_repeated(Self::ENTRY_REVISIONS_TAG, &self.entry_revisions, buffer);
        message::encode_repeated(Self::ENTRIES_TAG, &self.entries, buffer);
        buffer.put_slice(&self.encoded_entries);
        if self.more {
            bool::encode(Self::MORE_TAG, &self.more, buffer);
        }
        message::encode_repeated(Self::ENTRY_DETAILS_TAG, &self.entry_details, buffer);
        message::encode_repeated(Self::SERVER_TIME_TAG, self.server_time.as_slice(), buffer);
    }

    fn merge_field(
        &mut self,
        tag: u32,
        wire_type: WireType,
        buffer: &mut impl Buf,
        context: DecodeContext,
    ) -> Result<(), DecodeError> {
        match tag {
            Self::ENTRY_REVISIONS_TAG => {
                message::merge_repeated(wire_type, &mut self.entry_revisions, buffer, context)
            }
            Self::ENTRIES_TAG => {
                message::merge_repeated(wire_type, &mut self.entries, buffer, context)
            }
            Self::MORE_TAG => bool::merge(wire_type, &mut self.more, buffer, context),
            Self::ENTRY_DETAILS_TAG => {
                message::merge_repeated(wire_type, &mut self.entry_details, buffer, context)
            }
            Self::SERVER_TIME_TAG => {
                let time = self.server_time.get_or_insert_default();
                message::merge(wire_type, time, buffer, context)
            }
            _ => prost::encoding::skip_field(wire_type, tag, buffer, context),
        }
    }

    fn encoded_len(&self) -> usize {
        let more = if self.more {
            bool::encoded_len(Self::MORE_TAG, &self.more)
        } else {
            0
        };
        message::encoded_len_repeated(Self::ENTRY_REVISIONS_TAG, &self.entry_revisions)
            + message::encoded_len_repeated(Self::ENTRIES_TAG, &self.entries)
            + self.encoded_entries.len()
            + more
            + message::encoded_len_repeated(Self::ENTRY_DETAILS_TAG, &self.entry_details)
            + message::encoded_len_repeated(Self::SERVER_TIME_TAG, self.server_time.as_slice())
    }

    fn clear(&mut self) {
        *self = Self::default();
    }
}
