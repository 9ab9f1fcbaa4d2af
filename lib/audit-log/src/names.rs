//! Names of logs, segments and their writers.

use std::fmt;

use crate::Timestamp;

/// One of the logs of a node. Each has its own retention, so that no kind of event evicts another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LogName {
    /// Changes of the replicated state, and other administrative calls.
    Admin,
    /// SVIDs, tokens and CA certificates.
    Issuance,
    /// Refused calls and attestations.
    Refusals,
    /// Checkpoints of the other three logs, of all nodes and of downstream clusters.
    Checkpoints,
}

impl LogName {
    /// Every log. A log's position here is `log as usize`.
    pub const ALL: [Self; 4] = [
        Self::Admin,
        Self::Issuance,
        Self::Refusals,
        Self::Checkpoints,
    ];

    /// Name of its folder, and in configuration, commands and metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Admin => "admin",
            Self::Issuance => "issuance",
            Self::Refusals => "refusals",
            Self::Checkpoints => "checkpoints",
        }
    }

    /// The log of this name.
    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|log| log.as_str() == name)
    }
}

impl fmt::Display for LogName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// Name of a segment: the millisecond at which it began, like `20260131T120000.000Z`.
///
/// A counter would repeat names after a disk was lost or set back, and readers would then skip
/// events.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SegmentName(Timestamp);

impl SegmentName {
    /// The name for a segment that begins `now`. It sorts after `previous`, whatever the clock says.
    pub(crate) fn next(previous: Option<Self>, now: Timestamp) -> Self {
        let earliest = previous.map_or(0, |previous| previous.0.micros() / 1_000 + 1);
        Self(Timestamp::from_millis(earliest.max(now.micros() / 1_000)))
    }

    /// False if this name may have been chosen only to sort after `previous`.
    pub(crate) fn is_from_clock(self, previous: Self) -> bool {
        self > Self::next(Some(previous), previous.0)
    }

    /// Parses exactly what `Display` writes.
    pub fn parse(text: &str) -> Option<Self> {
        let part = |from, to| text.get(from..to);
        let (year, month, day) = (part(0, 4)?, part(4, 6)?, part(6, 11)?);
        let date = format!("{year}-{month}-{day}:{}:{}", part(11, 13)?, part(13, 20)?);
        let name = Self(Timestamp::parse(&date)?);
        (name.to_string() == text).then_some(name)
    }

    /// When the segment began, unless a clock was wrong then or before.
    pub fn time(self) -> Timestamp {
        self.0
    }
}

impl fmt::Display for SegmentName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut text = self.0.to_string();
        text.truncate("2026-01-31T12:00:00.000".len());
        write!(f, "{}Z", text.replace(['-', ':'], ""))
    }
}

/// The node that wrote a segment. Its text, `chancery/CLUSTER/node-ID`, names the node's key.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Writer {
    /// ID of the cluster: letters, digits and hyphens.
    pub cluster: String,
    /// ID of the node.
    pub node: u64,
}

impl Writer {
    /// Parses exactly what `Display` writes.
    pub fn parse(text: &str) -> Option<Self> {
        let (cluster, node) = text.strip_prefix("chancery/")?.split_once("/node-")?;
        let is_allowed = |c: u8| c.is_ascii_alphanumeric() || c == b'-';
        let is_id = (1..=64).contains(&cluster.len()) && cluster.bytes().all(is_allowed);
        let writer = Self {
            cluster: cluster.to_owned(),
            node: node.parse().ok()?,
        };
        (is_id && writer.node.to_string() == node).then_some(writer)
    }
}

impl fmt::Display for Writer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "chancery/{}/node-{}", self.cluster, self.node)
    }
}

/// Identifies a segment everywhere. It is the first line of the segment's checkpoints.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Origin {
    /// The node that wrote it.
    pub writer: Writer,
    /// Its log.
    pub log: LogName,
    /// Its name.
    pub segment: SegmentName,
}

impl Origin {
    /// Parses exactly what `Display` writes.
    pub fn parse(text: &str) -> Option<Self> {
        let (rest, segment) = text.rsplit_once('/')?;
        let (writer, log) = rest.rsplit_once('/')?;
        Some(Self {
            writer: Writer::parse(writer)?,
            log: LogName::parse(log)?,
            segment: SegmentName::parse(segment)?,
        })
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}/{}", self.writer, self.log, self.segment)
    }
}
