//! The directories of an archive: `CLUSTER/node-ID`, and after each gap `node-ID.2` and so on.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use crate::layout::{if_found, segments};
use crate::{LogName, SegmentName, Writer};

/// One directory of an archive.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Part {
    pub(crate) writer: Writer,
    /// From 1.
    pub(crate) number: u32,
    pub(crate) directory: PathBuf,
}

/// One log in a [`Part`].
pub(crate) struct LogPart {
    pub(crate) number: u32,
    pub(crate) directory: PathBuf,
    /// Oldest first; at least one.
    pub(crate) segments: Vec<SegmentName>,
}

/// The first directory of a node.
pub(super) fn home(root: &Path, node: &Writer) -> PathBuf {
    root.join(&node.cluster).join(format!("node-{}", node.node))
}

/// All directories below `root`, sorted. Symbolic links are not followed.
pub(crate) fn all(root: &Path) -> io::Result<Vec<Part>> {
    let mut parts = Vec::new();
    for cluster in folders(root)? {
        parts.extend(of_cluster(root, &cluster)?);
    }
    parts.sort();
    Ok(parts)
}

/// The directories that have segments of one log of one node, oldest first.
pub(crate) fn of_log(root: &Path, node: &Writer, log: LogName) -> io::Result<Vec<LogPart>> {
    let mut parts = of_cluster(root, &node.cluster)?;
    parts.retain(|part| part.writer == *node);
    parts.sort();
    let mut found = Vec::new();
    for part in parts {
        let segments = segments(&part.directory.join(log.as_str()))?;
        if !segments.is_empty() {
            found.push(LogPart {
                number: part.number,
                directory: part.directory,
                segments,
            });
        }
    }
    Ok(found)
}

fn of_cluster(root: &Path, cluster: &str) -> io::Result<Vec<Part>> {
    let part = |name: String| {
        let (node, number) = name.split_once('.').unwrap_or((&name, "1"));
        Some(Part {
            writer: Writer::parse(&format!("chancery/{cluster}/{node}"))?,
            number: number.parse().ok()?,
            directory: root.join(cluster).join(&name),
        })
    };
    let names = folders(&root.join(cluster))?;
    Ok(names.into_iter().filter_map(part).collect())
}

fn folders(path: &Path) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for item in if_found(fs::read_dir(path))?.into_iter().flatten() {
        let item = item?;
        if item.file_type()?.is_dir() {
            names.extend(item.file_name().into_string());
        }
    }
    Ok(names)
}
