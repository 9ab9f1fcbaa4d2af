//! The files of the audit log.
//!
//! An audit directory has one folder for each [`LogName`]. A log is a chain of segments, and each
//! segment is a Merkle log in the format of <https://c2sp.org/tlog-tiles>:
//!
//! ```text
//! admin/20260131T120000.000Z/
//!     key                  public key of the node that wrote the segment
//!     checkpoint           size and root hash, signed
//!     tile/entries/000     256 events, each a line of JSON after two bytes of length
//!     tile/0/000           their hashes
//!     finished             size on disk, once the segment takes no more events
//! admin/extracts/20260101T120000.000Z    the protected events of a segment that was deleted early
//! ```
//!
//! The first event of a segment has the size and root hash of the previous one. So retention can
//! delete old segments, and each remaining one is still a whole log for other verifiers.
//!
//! | module | job |
//! | --- | --- |
//! | [`mod@write`] | appends events, signs checkpoints, recovers after a crash, deletes old segments |
//! | [`read`] | searches a log, and merges the logs of several nodes |
//! | [`verify`] | checks a copy |
//! | [`archive`] | copies a log, and checks it on arrival |
//! | [`copies`] | keeps and reads a server's copies of other servers' logs |
//! | [`redact`] | removes secrets from text |
//!
//! This crate starts no threads and uses no network. Callers supply the time of events.
//!
//! Invariants:
//!
//! - A node signs only events that extend its last checkpoint, and it signs the event about a
//!   deletion before it deletes.
//! - In a copy, unsigned events never excuse or replace signed ones.

pub mod archive;
mod bundle;
mod checkpoint;
pub mod copies;
mod event;
mod extract;
mod index;
mod layout;
mod merkle;
mod names;
pub mod read;
pub mod redact;
mod timestamp;
pub mod verify;
pub mod write;

#[cfg(test)]
mod tests;

pub use checkpoint::{Checkpoint, PublicKey, SigningKey};
pub use event::{Event, Events, fingerprint, join_token_name};
pub use index::Index;
pub use layout::{find_directories, writers};
pub use names::{LogName, Origin, SegmentName, Writer};
pub use timestamp::Timestamp;

/// Parses `bytes` as every kind of file of the audit log, for the fuzz target.
///
/// # Panics
/// If something that was parsed is written differently.
pub fn read_as_every_input(bytes: &[u8]) {
    for frame in bundle::frames(bytes) {
        let _ = (
            event::Head::of(frame.event).map(|head| head.time()),
            event::Link::of(frame.event),
        );
    }
    let _ = verify::Kept::default().read(&mut &*bytes, "-");
    let _ = read::Cursor::parse(bytes);
    let _ = extract::Extract::parse(bytes).map(|extract| extract.is_intact());
    let text = String::from_utf8_lossy(bytes);
    let _ = Checkpoint::parse(&text);
    if let Some(key) = PublicKey::parse(&text) {
        assert_eq!(PublicKey::parse(&key.to_string()), Some(key));
    }
    if let Some(origin) = Origin::parse(&text) {
        assert_eq!(origin.to_string(), text);
    }
}
