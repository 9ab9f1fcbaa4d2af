//! Checks one segment: its events against its checkpoint, its tiles, and kept checkpoints.

use std::io;
use std::path::Path;

use super::kept;
use super::order::Order;
use crate::bundle::frames;
use crate::event::Head;
use crate::layout::{SegmentDir, read_small};
use crate::merkle::{Hash, Tile, Tree, WIDTH, leaf_hash};
use crate::{Checkpoint, Origin, PublicKey};

/// What a segment has.
#[derive(Debug, Default)]
pub(super) struct Checked {
    pub(super) size: u64,
    pub(super) root: Hash,
    /// Number of events that its checkpoint covers.
    pub(super) signed: u64,
    /// Size of the latest kept checkpoint that matches it, and of the latest of all.
    pub(super) kept_matching: u64,
    pub(super) kept_latest: u64,
    pub(super) problems: Vec<String>,
}

pub(super) struct Check<'a> {
    pub(super) dir: &'a SegmentDir,
    pub(super) origin: &'a Origin,
    pub(super) key: &'a PublicKey,
    pub(super) kept: Option<&'a kept::Segment>,
    /// It is the last of its log, so a server may have written to it while it was copied.
    pub(super) is_newest: bool,
}

/// What one pass over the events found.
struct Pass<'a> {
    tree: Tree,
    order: Order<'a>,
    /// Root hash at the size of the checkpoint.
    signed_root: Option<Hash>,
    /// Size of the latest kept checkpoint that matches, and of the first that does not.
    kept_matching: u64,
    kept_differing: Option<u64>,
    /// The first file that differs from what the events imply.
    wrong_file: Option<String>,
}

impl Check<'_> {
    /// Reads all events. `visit` receives each, and whether the checkpoint claims to cover it.
    pub(super) fn run(&self, visit: &mut dyn FnMut(Head<'_>, &[u8], bool)) -> io::Result<Checked> {
        let mut problems = Vec::new();
        let checkpoint = self.checkpoint(&mut problems)?;
        let signed = checkpoint.as_ref().map_or(0, |checkpoint| checkpoint.size);
        let pass = self.pass(signed, visit)?;
        let size = pass.tree.size();

        let mut findings = pass.order.findings(signed);
        if checkpoint.is_none_or(|checkpoint| Some(checkpoint.root) == pass.signed_root) {
            let unsigned = pass.order.changed.iter().filter(|index| **index >= signed);
            findings.extend(unsigned.map(|index| format!("event {index} is damaged")));
            findings.extend(pass.wrong_file);
        } else {
            let changed = pass.order.changed.iter();
            findings.extend(changed.map(|index| format!("event {index} was changed")));
            if findings.is_empty() {
                let last = pass.kept_differing.unwrap_or(signed).min(signed);
                findings.push(format!(
                    "an event from {} to {} was changed, together with its hash: the checkpoint does not match",
                    pass.kept_matching,
                    last.saturating_sub(1)
                ));
            }
        }
        if let Some(differing) = pass.kept_differing.filter(|_| findings.is_empty()) {
            findings.push(format!(
                "it was changed and signed again: an event from {} to {} differs from a kept checkpoint",
                pass.kept_matching,
                differing - 1
            ));
        }
        if let Some(supplied) = self.kept.and_then(|kept| kept.supplied.as_ref()) {
            if !supplied.is_signed_by(self.key) {
                findings
                    .push("its key did not sign the kept checkpoint: the key was replaced".into());
            }
            if size < supplied.size && findings.is_empty() {
                findings.push(format!(
                    "it was shortened and signed again, or this copy is older than a kept checkpoint: \
                     it has {size} events, the checkpoint covers {}",
                    supplied.size
                ));
            }
            if signed < supplied.size && findings.is_empty() && problems.is_empty() {
                findings.push("its checkpoint was removed, or replaced by an older one".into());
            }
        }
        problems.extend(findings);
        let latest = self.kept.and_then(|kept| kept.roots.last());
        Ok(Checked {
            size,
            root: pass.tree.root(),
            signed: signed.min(size),
            kept_matching: pass.kept_matching,
            kept_latest: latest.map_or(0, |(size, _)| *size),
            problems,
        })
    }

    /// The segment's checkpoint, if it has a valid one.
    fn checkpoint(&self, problems: &mut Vec<String>) -> io::Result<Option<Checkpoint>> {
        let problem = match self.dir.checkpoint()? {
            None if self.dir.finished_path().exists() => "its checkpoint is missing".to_owned(),
            None => return Ok(None),
            Some(None) => "its checkpoint is damaged".to_owned(),
            Some(Some(found)) if found.origin != *self.origin => {
                format!("its checkpoint is that of {}", found.origin)
            }
            Some(Some(found)) if !found.is_signed_by(self.key) => {
                "the signature of its checkpoint is invalid".to_owned()
            }
            Some(valid) => return Ok(valid),
        };
        problems.push(problem);
        Ok(None)
    }

    fn pass(
        &self,
        signed: u64,
        visit: &mut dyn FnMut(Head<'_>, &[u8], bool),
    ) -> io::Result<Pass<'_>> {
        let mut pass = Pass {
            tree: Tree::default(),
            order: Order::new(self.dir, signed),
            signed_root: None,
            kept_matching: 0,
            kept_differing: None,
            wrong_file: None,
        };
        let kept = self.kept.into_iter().flat_map(|kept| &kept.roots);
        let mut kept = kept.filter(|(size, _)| *size > 0).peekable();
        let mut bundle = Vec::new();
        for number in 0.. {
            if !self.dir.read_bundle(number, &mut bundle)? {
                self.check_end(&mut pass, number)?;
                break;
            }
            let mut frames = frames(&bundle);
            let mut is_aligned = pass.tree.size() == number * WIDTH;
            while let Some(frame) = frames.next() {
                let (head, hash) = (Head::of(frame.event), leaf_hash(frame.event));
                let position = pass.tree.size();
                pass.order.event(position, head.map(|h| h.index), &hash)?;
                if let Some(head) = head {
                    visit(head, frame.event, position < signed);
                }
                is_aligned &= frame.is_intact && position / WIDTH == number;
                for tile in pass.tree.push(hash).iter().filter(|_| position < signed) {
                    self.compare(&mut pass, tile)?;
                }
                let size = position + 1;
                if size == signed {
                    let read = bundle.len() - frames.rest.len();
                    self.at_checkpoint(&mut pass, &bundle[..read])?;
                }
                while let Some((_, root)) = kept.next_if(|(kept, _)| *kept == size) {
                    if *root != pass.tree.root() {
                        pass.kept_differing.get_or_insert(size);
                    } else if pass.kept_differing.is_none() {
                        pass.kept_matching = size;
                    }
                }
            }
            // Only the event that is being written may be incomplete.
            let may_be_torn = self.is_newest && pass.tree.size() < (number + 1) * WIDTH;
            if !is_aligned || !(frames.rest.is_empty() || may_be_torn) {
                pass.wrong(self.dir, &self.dir.bundle_path(number, WIDTH), "is damaged");
            }
        }
        Ok(pass)
    }

    /// Finds bundles after the first missing one, as far as a search by time reads.
    fn check_end(&self, pass: &mut Pass<'_>, missing: u64) -> io::Result<()> {
        for number in missing + 1..=2 * missing + 1 {
            // A running server may have written both by now.
            if self.dir.has_bundle(number)? && !self.dir.has_bundle(missing)? {
                let path = self.dir.bundle_path(number, WIDTH);
                pass.wrong(self.dir, &path, "is not part of the log");
            }
        }
        Ok(())
    }

    /// Compares the partial tiles of the checkpoint. `bundle` has the events of its last bundle.
    fn at_checkpoint(&self, pass: &mut Pass<'_>, bundle: &[u8]) -> io::Result<()> {
        pass.signed_root = Some(pass.tree.root());
        for tile in pass.tree.partial_tiles() {
            self.compare(pass, &tile)?;
        }
        let (number, width) = (pass.tree.size() / WIDTH, pass.tree.size() % WIDTH);
        if width > 0 {
            let stored = self.dir.read_partial_bundle(number, width)?;
            self.compare_file(pass, &self.dir.bundle_path(number, width), stored, bundle);
        }
        Ok(())
    }

    fn compare(&self, pass: &mut Pass<'_>, tile: &Tile) -> io::Result<()> {
        let path = self.dir.tile_path(tile);
        self.compare_file(pass, &path, read_small(&path)?, tile.hashes.as_flattened());
        Ok(())
    }

    fn compare_file(
        &self,
        pass: &mut Pass<'_>,
        path: &Path,
        stored: Option<Vec<u8>>,
        right: &[u8],
    ) {
        match stored {
            Some(stored) if stored == right => {}
            Some(_) => pass.wrong(self.dir, path, "is damaged"),
            // A later checkpoint has replaced it during the copy.
            None if self.is_newest && !self.dir.finished_path().exists() => {}
            None => pass.wrong(self.dir, path, "is missing"),
        }
    }
}

impl Pass<'_> {
    fn wrong(&mut self, dir: &SegmentDir, path: &Path, how: &str) {
        let file = path.strip_prefix(&dir.0).unwrap_or(path).display();
        self.wrong_file.get_or_insert_with(|| {
            format!("the file {file} {how}; the signed events are unchanged")
        });
    }
}
