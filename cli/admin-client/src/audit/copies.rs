//! The copies that servers keep of each other's logs. They stand in for a node that is gone, does not answer, or
//! has lost events.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use chancery_api::chancery::audit::v1 as api;
use chancery_api::chancery::audit::v1::audit_client::AuditClient;
use chancery_audit_log::read::Position;
use chancery_audit_log::{LogName, SegmentName, Timestamp, Writer};
use chancery_base::environment::Stopwatch;

use crate::channel::Channel;
use crate::error::CliError;
use crate::session::{Session, request};

/// A list is used for this long, because the server asks all members for it.
const LIST_KEPT_FOR: Duration = Duration::from_secs(10);

/// The best copy of each log, as the server last reported them.
#[derive(Clone, Default)]
pub(super) struct Copies {
    by_log: BTreeMap<(u64, LogName), api::LogCopy>,
    lost: Vec<Lost>,
    listed: Option<Stopwatch>,
}

/// Events that only a copy has.
#[derive(Clone)]
pub(super) struct Lost {
    pub(super) node: u64,
    pub(super) log: LogName,
    /// Has only the holder and the writer.
    pub(super) copy: api::LogCopy,
    pub(super) from: Position,
    pub(super) end: Position,
}

impl Lost {
    fn parse(events: api::LostEvents) -> Option<Self> {
        let position = |api::Position { segment, index }| {
            let segment = SegmentName::parse(&segment)?;
            Some(Position { segment, index })
        };
        Some(Self {
            node: Writer::parse(&events.writer)?.node,
            log: LogName::parse(&events.log)?,
            from: position(events.from?)?,
            end: position(events.end?)?,
            copy: api::LogCopy {
                holder_id: events.holder_id,
                writer: events.writer,
                ..api::LogCopy::default()
            },
        })
    }
}

impl Copies {
    /// Asks the server, unless the list is recent. A server of 0.5.0 reports none.
    pub(super) async fn refresh(
        &mut self,
        session: &mut Session<'_, '_>,
        client: &mut AuditClient<Channel>,
    ) -> Result<(), CliError> {
        if self
            .listed
            .is_some_and(|since| since.elapsed() < LIST_KEPT_FOR)
        {
            return Ok(());
        }
        let call =
            client.get_checkpoints(request(api::GetCheckpointsRequest { with_copies: true }));
        let keyed = |copy: api::LogCopy| {
            let key = (
                Writer::parse(&copy.writer)?.node,
                LogName::parse(&copy.log)?,
            );
            Some((key, copy))
        };
        let api::GetCheckpointsResponse { copies, lost, .. } = session.call(call).await?;
        self.lost = lost.into_iter().filter_map(Lost::parse).collect();
        self.by_log = copies.into_iter().filter_map(keyed).collect();
        self.listed = Some(Stopwatch::start());
        Ok(())
    }

    pub(super) fn of(&self, node: u64, log: LogName) -> Option<&api::LogCopy> {
        self.by_log.get(&(node, log))
    }

    pub(super) fn lost(&self) -> &[Lost] {
        &self.lost
    }

    /// The nodes of which there is a copy.
    pub(super) fn nodes(&self) -> BTreeSet<u64> {
        self.by_log.keys().map(|(node, _)| *node).collect()
    }

    /// Time of the last event in the copies of a node, if there are any.
    pub(super) fn end(&self, node: u64) -> Option<Timestamp> {
        let copies = LogName::ALL
            .into_iter()
            .filter_map(|log| self.of(node, log));
        copies
            .map(|copy| Timestamp::from_micros(copy.last_event_at))
            .max()
    }
}
