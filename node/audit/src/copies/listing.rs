//! Lists this node's copies, and finds the best copy of each log in the cluster.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use chancery_api::chancery::audit::v1 as api;
use chancery_api::chancery::audit::v1::audit_copies_client::AuditCopiesClient;
use chancery_api::chancery::audit::v1::audit_copies_server::AuditCopies;
use chancery_audit_log::copies::{self, LogCopy, Lost};
use chancery_audit_log::read::Position;
use chancery_audit_log::{LogName, SegmentName, Timestamp, Writer, writers};
use chancery_cluster::server::PeerServer;
use chancery_grpc_service::grpc_service;
use tokio::task::JoinSet;
use tonic::{Code, Request, Response, Status};

use super::ring::Ring;
use crate::Reader;
use crate::reader::position;

/// How long a member may take to list its copies.
const LIST_LIMIT: Duration = Duration::from_secs(2);
/// Most items of each list of a member.
const ITEMS_MAX: usize = 1_000;

/// Answers the other members.
pub struct CopiesService {
    /// Admits them.
    pub peers: PeerServer,
    /// Reads this node's files.
    pub reader: Reader,
}

#[grpc_service]
impl AuditCopies for CopiesService {
    async fn list_own_copies(
        &self,
        request: Request<api::ListOwnCopiesRequest>,
    ) -> Result<Response<api::ListOwnCopiesResponse>, Status> {
        self.peers
            .check(&request, request.get_ref().target.as_ref())?;
        self.reader.own_copies().await.map(Response::new)
    }
}

impl Reader {
    /// For each log of a member or a former member, the copy that reaches furthest among those of the members that
    /// answer. A former member that has joined again needs none, because it still has its logs. Also the events that
    /// only a copy has.
    pub async fn best_copies(&self) -> (Vec<api::LogCopy>, Vec<api::LostEvents>) {
        let ring = Ring::of(&self.state.local());
        let mut calls = JoinSet::new();
        for holder in ring.members().iter().copied() {
            let reader = self.clone();
            calls.spawn(async move { (holder, reader.copies_of(holder).await) });
        }
        let mut rejoined = BTreeSet::new();
        let (mut found, mut lost) = (Vec::new(), Vec::new());
        for (holder, answer) in calls.join_all().await {
            // A search reports the members that do not answer.
            let answer = answer.unwrap_or_default();
            found.extend(parse_all(&answer).map(|copy| (copy, holder)));
            lost.extend(parse_lost(&answer).map(|events| (events, holder)));
            rejoined.extend(answer.earlier_node_ids.into_iter().take(ITEMS_MAX));
        }
        found.retain(|(LogCopy { writer, .. }, _)| {
            ring.is_member(writer)
                || ring.is_former_member(writer) && !rejoined.contains(&writer.node)
        });
        found.sort_by_key(|(copy, holder)| (copy.end, Reverse(copy.first), *holder));
        let best: BTreeMap<_, _> = found
            .iter()
            .map(|(copy, holder)| ((copy.writer.node, copy.log), message(copy, *holder)))
            .collect();
        lost.retain(|(Lost { writer, .. }, _)| {
            ring.is_member(writer) || ring.is_former_member(writer)
        });
        lost.sort_by_key(|(events, holder)| (events.end, *holder));
        let longest: BTreeMap<_, _> = lost
            .iter()
            .map(|(events, holder)| {
                let key = (events.writer.node, events.log, events.from);
                (key, lost_message(events, *holder))
            })
            .collect();
        (
            best.into_values().collect(),
            longest.into_values().collect(),
        )
    }

    /// The copies that a member keeps. One of 0.5.0 has none.
    pub(super) async fn copies_of(
        &self,
        holder: u64,
    ) -> Result<api::ListOwnCopiesResponse, Status> {
        let call = async {
            if holder == self.state.consensus().me() {
                return self.own_copies().await;
            }
            let (channel, target) = self.channels.to(holder)?;
            let target = Some(target);
            let mut client = AuditCopiesClient::new(channel);
            match client
                .list_own_copies(api::ListOwnCopiesRequest { target })
                .await
            {
                Err(status) if status.code() == Code::Unimplemented => Ok(Default::default()),
                answer => answer.map(Response::into_inner),
            }
        };
        let answer = tokio::time::timeout(LIST_LIMIT, call).await;
        answer.map_err(|_| Status::unavailable("no answer in time"))?
    }

    async fn own_copies(&self) -> Result<api::ListOwnCopiesResponse, Status> {
        let me = self.state.consensus().me();
        let read = move |directory: &Path| {
            let mut copies = copies::list(directory)?;
            copies.sort_by_key(|copy| Reverse(copy.last_event_at));
            let copies = copies.iter().take(ITEMS_MAX);
            let own = writers(directory, LogName::Admin).unwrap_or_default();
            let earlier = own.into_iter().map(|writer| writer.node);
            let lost = copies::lost(directory)?;
            let lost = lost.iter().take(ITEMS_MAX);
            Ok(api::ListOwnCopiesResponse {
                lost: lost.map(|events| lost_message(events, me)).collect(),
                copies: copies.map(|copy| message(copy, me)).collect(),
                earlier_node_ids: earlier.filter(|node| *node != me).take(ITEMS_MAX).collect(),
            })
        };
        self.scan("its copies", read).await
    }
}

/// The valid copies in a member's answer.
pub(super) fn parse_all(answer: &api::ListOwnCopiesResponse) -> impl Iterator<Item = LogCopy> {
    answer.copies.iter().take(ITEMS_MAX).filter_map(|copy| {
        Some(LogCopy {
            writer: Writer::parse(&copy.writer)?,
            log: LogName::parse(&copy.log).filter(|log| copies::LOGS.contains(log))?,
            first: SegmentName::parse(&copy.first_segment)?,
            end: position(copy.end.clone()?).ok()?,
            last_event_at: Timestamp::from_micros(copy.last_event_at),
        })
    })
}

fn parse_lost(answer: &api::ListOwnCopiesResponse) -> impl Iterator<Item = Lost> {
    answer.lost.iter().take(ITEMS_MAX).filter_map(|events| {
        Some(Lost {
            writer: Writer::parse(&events.writer)?,
            log: LogName::parse(&events.log).filter(|log| copies::LOGS.contains(log))?,
            from: position(events.from.clone()?).ok()?,
            end: position(events.end.clone()?).ok()?,
        })
    })
}

fn lost_message(events: &Lost, holder_id: u64) -> api::LostEvents {
    api::LostEvents {
        holder_id,
        writer: events.writer.to_string(),
        log: events.log.to_string(),
        from: Some(position_message(events.from)),
        end: Some(position_message(events.end)),
    }
}

fn position_message(Position { segment, index }: Position) -> api::Position {
    let segment = segment.to_string();
    api::Position { segment, index }
}

fn message(copy: &LogCopy, holder_id: u64) -> api::LogCopy {
    api::LogCopy {
        holder_id,
        writer: copy.writer.to_string(),
        log: copy.log.to_string(),
        first_segment: copy.first.to_string(),
        end: Some(position_message(copy.end)),
        last_event_at: copy.last_event_at.micros(),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn parse_all_accepts_no_writer_that_leaves_its_folder(cluster in "[a./\\\\-]{0,6}", node in "[0-9./]{1,3}") {
            let segment = "20260131T120000.000Z".to_owned();
            let sent = api::LogCopy {
                writer: format!("chancery/{cluster}/node-{node}"),
                log: "issuance".to_owned(),
                first_segment: segment.clone(),
                end: Some(api::Position { segment, index: 1 }),
                ..api::LogCopy::default()
            };
            let answer = api::ListOwnCopiesResponse { copies: vec![sent.clone()], ..Default::default() };
            for copy in parse_all(&answer) {
                prop_assert!(!cluster.is_empty() && !(cluster.clone() + &node).contains(['.', '/', '\\']));
                prop_assert_eq!(&message(&copy, 0), &sent);
            }
        }
    }
}
