//! Checks that the copy has every node and segment that is known to exist, each with one key.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use super::Run;
use crate::{Origin, Writer};

impl Run<'_> {
    pub(super) fn check_estate(&mut self, is_partial: bool) {
        self.check_keys();
        self.check_nodes(is_partial);
        self.check_kept_segments();
        self.check_unsigned_segments();
        let supplied = self.kept.segments().filter(|(_, s)| s.supplied.is_some());
        let clusters: BTreeSet<_> = supplied.map(|(origin, _)| &origin.writer.cluster).collect();
        let place = Path::new("kept checkpoints");
        if !clusters.is_empty()
            && !self
                .signed()
                .any(|origin| clusters.contains(&origin.writer.cluster))
        {
            self.problem(place, "none is of a cluster in this copy".to_owned());
        }
        if self.kept.is_thinned {
            let text = "there are too many; of the later segments only the last was compared";
            self.warn(place, text.to_owned());
        }
    }

    fn has_cluster(&self, id: &str) -> bool {
        self.keys.keys().any(|writer| writer.cluster == id)
    }

    /// The segments that a signature covers.
    fn signed(&self) -> impl Iterator<Item = &Origin> {
        self.chains.iter().flat_map(|(_, chain)| &chain.origins)
    }

    /// The nodes of the supplied checkpoints, and those that their signed events lead to.
    fn confirmed(&self) -> BTreeSet<Writer> {
        let mut confirmed = self.kept.supplied().clone();
        let mut todo = Vec::from_iter(self.kept.supplied());
        while let Some(writer) = todo.pop() {
            let named = self.vouched.get(writer).into_iter().flatten();
            todo.extend(named.filter(|other| confirmed.insert((*other).clone())));
        }
        confirmed
    }

    /// A node signs a segment before it begins the next one.
    fn check_unsigned_segments(&mut self) {
        let mut added = Vec::new();
        for (log_dir, chain) in &self.chains {
            for origin in &chain.unsigned {
                let own = || {
                    self.signed()
                        .filter(|o| o.writer == origin.writer && o.log == origin.log)
                };
                if own().any(|other| other > origin) && own().all(|other| other != origin) {
                    added.push(log_dir.join(origin.segment.to_string()));
                }
            }
        }
        for path in added {
            let text = "it has no signature, and is not part of the log that its node signed later";
            self.problem(&path, text.to_owned());
        }
    }

    fn check_keys(&mut self) {
        let confirmed = self.confirmed();
        for (writer, mut keys) in self.keys.clone() {
            self.report.keys.extend(keys.iter().cloned());
            // The changes of such a node could take the place of the real ones.
            if !confirmed.contains(&writer)
                && confirmed
                    .iter()
                    .any(|other| other.cluster == writer.cluster)
                && self.signed().any(|origin| origin.writer == writer)
            {
                let text = "neither -checkpoints nor another node knows its key; add a checkpoint of this node, or remove its directory";
                self.problem(&name(&writer), text.to_owned());
            } else if self.kept.is_unknown(&writer) {
                let text = "no checkpoint in -checkpoints is from this node; add one, or check that the node is a member";
                self.warn(&name(&writer), text.to_owned());
            }
            keys.extend(self.kept.keys(&writer).cloned());
            if keys.len() > 1 {
                let keys = Vec::from_iter(keys).join(" and ");
                self.problem(
                    &name(&writer),
                    format!("its key was replaced: it has {keys}"),
                );
            }
        }
    }

    fn check_nodes(&mut self, is_partial: bool) {
        let kept = self.kept.segments().map(|(origin, _)| &origin.writer);
        let known: BTreeSet<Writer> = kept.chain(self.members.keys()).cloned().collect();
        let confirmed = self.confirmed();
        // A restore or a recovery begins a new cluster, and the old members never return.
        let origins = self.chains.iter().map(|(_, chain)| &chain.origins);
        let ended: BTreeSet<String> = origins
            .flat_map(|origins| origins.iter().zip(origins.iter().skip(1)))
            .filter(|(one, next)| one.writer.cluster != next.writer.cluster)
            .filter(|(_, next)| confirmed.is_empty() || confirmed.contains(&next.writer))
            .map(|(one, _)| one.writer.cluster.clone())
            .collect();
        for writer in known {
            let is_signed_in = |copy: bool| {
                let chains = self
                    .chains
                    .iter()
                    .filter(|(_, chain)| chain.is_copy == copy);
                let mut origins = chains.flat_map(|(_, chain)| &chain.origins);
                origins.any(|origin| origin.writer == writer)
            };
            if is_signed_in(false) || !self.has_cluster(&writer.cluster) {
                continue;
            }
            let has_left =
                self.members.get(&writer) == Some(&true) || ended.contains(&writer.cluster);
            let text = match self.keys.contains_key(&writer) {
                _ if is_signed_in(true) => "its logs are missing, except for another server's copy",
                true => "its signed logs are missing",
                false => "its logs are missing",
            };
            match (has_left, is_partial) {
                (true, _) => self.warn(&name(&writer), format!("{text}; it is no member any more")),
                (_, true) => self.warn(&name(&writer), text.to_owned()),
                _ => self.problem(
                    &name(&writer),
                    format!("{text}; add its audit directory, or use -partial"),
                ),
            }
        }
    }

    /// Finds segments of which only a kept checkpoint is left.
    fn check_kept_segments(&mut self) {
        let mut reported = BTreeSet::new();
        for (origin, kept) in self.kept.segments() {
            let Origin {
                writer,
                log,
                segment,
            } = origin;
            let homes: Vec<_> = (self.chains.iter())
                .filter(|(_, chain)| chain.origins.iter().any(|own| own.writer == *writer))
                .filter_map(|(log_dir, _)| log_dir.parent())
                .collect();
            let Some(log_dir) = homes.first().map(|home| home.join(log.as_str())) else {
                continue;
            };
            let chains: Vec<_> = (self.chains.iter())
                .filter(|(dir, chain)| {
                    chain.log == *log && homes.iter().any(|h| dir.starts_with(h))
                })
                .map(|(_, chain)| chain)
                .collect();
            let is_explained = chains.iter().any(|chain| {
                let deleted_through = match kept.supplied {
                    Some(_) => chain.known_deleted_through,
                    None => chain.deleted_through,
                };
                // Retention deletes the oldest segments first.
                let is_oldest = chain.origins.iter().all(|own| *segment < own.segment);
                (is_oldest && Some(*segment) <= deleted_through)
                    || chain.origins.contains(origin)
                    || chain.missing.contains(segment)
            });
            let mut present = chains.iter().flat_map(|chain| &chain.origins);
            let is_newer = present.all(|own| own.segment < *segment);
            if is_explained {
                continue;
            }
            if !is_newer || kept.supplied.is_some() {
                let text =
                    format!("segment {segment} is missing, although a kept checkpoint names it");
                self.problem(&log_dir, text);
            } else if reported.insert(log_dir.clone()) {
                self.warn(&log_dir, format!(
                    "a checkpoint that the nodes kept names the later segment {segment}: the log was copied \
                     earlier, or shortened"
                ));
            }
        }
    }
}

fn name(writer: &Writer) -> PathBuf {
    format!("node {} of cluster {}", writer.node, writer.cluster).into()
}
