//! Checks the [extracts](crate::extract) of one log.

use std::io;
use std::path::Path;

use super::chain::Chain;
use super::{LogReport, Run};
use crate::SegmentName;
use crate::extract::{Extract, Extracts, summary};
use crate::merkle::sha256;

impl Run<'_> {
    pub(super) fn check_extracts(
        &mut self,
        log_dir: &Path,
        oldest: SegmentName,
        chain: &Chain,
        report: &mut LogReport,
    ) -> io::Result<()> {
        let (folder, mut hashes) = (Extracts::of(log_dir), Vec::new());
        let mut names = folder.names()?;
        // Nobody reads the others: their segments are still there.
        names.retain(|name| *name < oldest || Some(*name) <= chain.deleted_through);
        for name in names {
            let file = folder.read(name)?;
            hashes.push(sha256(&[&file]));
            let is_right = |extract: &Extract<'_>| {
                let signed = &extract.checkpoint;
                let mut kept = self
                    .kept
                    .of(&signed.origin)
                    .into_iter()
                    .flat_map(|kept| &kept.roots);
                (signed.origin.log, signed.origin.segment) == (chain.log, name)
                    && kept.all(|(size, root)| *size < signed.size || *root == signed.root)
                    && extract.is_intact()
            };
            let Some(extract) = Extract::parse(&file).filter(is_right) else {
                let text = "it was changed: its events differ from the checkpoint of their segment";
                self.problem(&folder.path(name), text.to_owned());
                continue;
            };
            let writer = &extract.key.writer;
            self.keys
                .entry(writer.clone())
                .or_default()
                .insert(extract.key.to_string());
            if let Some(owner) = chain.origins.last() {
                self.vouched
                    .entry(owner.writer.clone())
                    .or_default()
                    .insert(writer.clone());
            }
            let count = extract.events().count() as u64;
            self.report.events += count;
            report.events += count;
        }
        let found = summary(&hashes);
        // An archive needs no extracts of the segments that it has kept.
        let is_of_archive = Some(oldest) <= chain.deleted_through
            && match chain.before_oldest {
                None => found.is_none(),
                Some(_) => chain.first_extracts.contains(&found),
            };
        if found != chain.extracts && !is_of_archive && !chain.is_copy {
            let text = "these are not the extracts that the node signed: one was added, removed or changed";
            self.problem(&folder.0, text.to_owned());
        }
        Ok(())
    }
}
