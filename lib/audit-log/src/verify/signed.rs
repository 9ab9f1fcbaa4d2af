//! Reads the admin log for a program that acts on its events, and reports which events are signed by a known key.
//!
//! The caller gets the same bytes that were hashed, so a file that changes meanwhile cannot deceive it.

use std::io;
use std::path::Path;

use crate::bundle::frames;
use crate::checkpoint::encode_hash;
use crate::event::{Link, recovered_events};
use crate::extract::{BYTES_MAX, Extract, Extracts};
use crate::layout::{SegmentDir, segments};
use crate::merkle::{Tree, leaf_hash};
use crate::{Checkpoint, LogName, PublicKey, SegmentName, Timestamp, Writer};

/// How far an event can be trusted, from least to most.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Signature {
    /// No known key has signed it. Anybody could have written it.
    Missing,
    /// The node signed it only after a crash. Others could change it while the node was stopped.
    AfterRestart,
    /// A known key has signed it.
    Valid,
}

/// An event of the admin log.
#[derive(Clone, Copy, Debug)]
pub struct CheckedEvent<'a> {
    /// The node that its segment names.
    pub writer: &'a Writer,
    /// The line of JSON.
    pub json: &'a [u8],
    /// Whether it is authentic.
    pub signature: Signature,
    /// It is signed, and no event is missing between the previous one and this one.
    pub follows_previous: bool,
    /// It comes from an extract, which has only some events of a deleted segment.
    pub is_extracted: bool,
}

/// A segment or an extract that is damaged, or cannot be read.
#[derive(Clone, Debug)]
pub struct Damage {
    /// Its path, and the reason.
    pub text: String,
    /// When the next segment began; `None` if there is none.
    pub ended: Option<Timestamp>,
}

/// Passes each event of an audit directory's admin log to `visit`, oldest first. Returns the latest damage.
///
/// # Errors
/// The folder of the log cannot be listed.
pub fn read_admin_log(
    directory: &Path,
    keys: &[PublicKey],
    visit: &mut dyn FnMut(CheckedEvent<'_>),
) -> io::Result<Vec<Damage>> {
    let log_dir = directory.join(LogName::Admin.as_str());
    let mut reader = LogReader {
        keys,
        visit,
        expected_link: None,
    };
    let extracts = Extracts::of(&log_dir);
    let (extracted, names) = (extracts.names()?, segments(&log_dir)?);
    let mut damage = Vec::new();
    let mut note = |path: &Path, name: SegmentName, result: io::Result<()>| {
        if let Err(error) = result {
            let next = extracted.iter().chain(&names).filter(|next| **next > name);
            damage.push(Damage {
                text: format!("{}: {error}", path.display()),
                ended: next.min().map(|next| next.time()),
            });
        }
    };
    for name in extracted.iter().copied() {
        note(&extracts.path(name), name, reader.extract(&extracts, name));
    }
    for (number, name) in names.iter().enumerate() {
        let dir = SegmentDir::new(&log_dir, *name);
        let next = names
            .get(number + 1)
            .map(|next| SegmentDir::new(&log_dir, *next));
        let started = next
            .and_then(|next| next.first_event().ok())
            .unwrap_or_default();
        note(
            &dir.0,
            *name,
            reader.segment(&dir, *name, recovered_events(&started)),
        );
    }
    damage.drain(..damage.len().saturating_sub(super::FINDINGS_MAX));
    Ok(damage)
}

struct LogReader<'a> {
    keys: &'a [PublicKey],
    visit: &'a mut dyn FnMut(CheckedEvent<'_>),
    /// What the next segment says about the last one, if none is missing between them.
    expected_link: Option<Link>,
}

impl LogReader<'_> {
    fn extract(&mut self, folder: &Extracts, name: SegmentName) -> io::Result<()> {
        let file = folder.read(name)?;
        let extract = Extract::parse(&file)
            .filter(Extract::is_intact)
            .ok_or_else(changed)?;
        let signature = match self.is_known(&extract.checkpoint, &extract.key, name) {
            true => Signature::Valid,
            false => Signature::Missing,
        };
        for json in extract.events() {
            (self.visit)(CheckedEvent {
                writer: &extract.key.writer,
                json,
                signature,
                follows_previous: false,
                is_extracted: true,
            });
        }
        Ok(())
    }

    /// The last `recovered` events had no signature when the node started again.
    fn segment(&mut self, dir: &SegmentDir, name: SegmentName, recovered: u64) -> io::Result<()> {
        let expected_link = self.expected_link.take();
        let key = dir
            .key()?
            .ok_or_else(|| io::Error::other("its key is missing or damaged"))?;
        let checkpoint = dir.checkpoint()?.flatten();
        // Also without a known key, it shows whether events are missing.
        let stated = checkpoint.as_ref().map_or(0, |found| found.size);
        let checkpoint = checkpoint.filter(|found| self.is_known(found, &key, name));
        let bundles = read_bundles(dir)?;
        let events = || {
            bundles
                .iter()
                .flat_map(|bundle| frames(bundle))
                .map(|frame| frame.event)
        };
        let mut signed = 0;
        if let Some(checkpoint) = &checkpoint {
            let mut tree = Tree::default();
            for (event, _) in events().zip(0..checkpoint.size) {
                tree.push(leaf_hash(event));
            }
            if tree.root() == checkpoint.root {
                signed = checkpoint.size;
                self.expected_link = Some(Link {
                    segment: name.to_string(),
                    size: Some(signed),
                    root: Some(encode_hash(&checkpoint.root)),
                });
            }
        }
        let is_linked =
            expected_link.is_some() && events().next().and_then(Link::of) == expected_link;
        // A node with a new ID cannot sign what it has recovered, so those events may be beyond `signed`.
        let count = events().count() as u64;
        let first_recovered = count.saturating_sub(recovered);
        for (json, index) in events().zip(0..) {
            let signature = match index < signed {
                false => Signature::Missing,
                true if index >= first_recovered => Signature::AfterRestart,
                true => Signature::Valid,
            };
            (self.visit)(CheckedEvent {
                writer: &key.writer,
                json,
                signature,
                follows_previous: index < signed && (index > 0 || is_linked),
                is_extracted: false,
            });
        }
        match stated <= count && checkpoint.is_none_or(|checkpoint| checkpoint.size == signed) {
            true => Ok(()),
            false => Err(changed()),
        }
    }

    /// Whether a known key has signed the checkpoint for this segment of the admin log.
    fn is_known(&self, checkpoint: &Checkpoint, key: &PublicKey, name: SegmentName) -> bool {
        checkpoint.origin.log == LogName::Admin
            && checkpoint.origin.segment == name
            && self.keys.contains(key)
            && checkpoint.is_signed_by(key)
    }
}

fn read_bundles(dir: &SegmentDir) -> io::Result<Vec<Vec<u8>>> {
    let mut bundles = Vec::new();
    let mut bundle = Vec::new();
    let mut bytes = 0;
    while dir.read_bundle(bundles.len() as u64, &mut bundle)? {
        bytes += bundle.len() as u64;
        if bytes > BYTES_MAX {
            return Err(io::Error::other(
                "it is larger than any segment that a node writes",
            ));
        }
        bundles.push(std::mem::take(&mut bundle));
    }
    Ok(bundles)
}

fn changed() -> io::Error {
    io::Error::other(
        "its events differ from what the node signed; `chancery audit verify` shows where",
    )
}
