//! Conversion between openraft's types and the messages of the peer port. Errors name the missing
//! or wrong field.

use chancery_api::chancery::peer::v1 as wire;
use chancery_raft_store::codec;
use chancery_raft_store::log::LeaderStart;
use chancery_raft_store::types::{LogId, Types, Vote};
use openraft::impls::leader_id_adv::LeaderId;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, TransferLeaderRequest, VoteRequest,
    VoteResponse,
};

/// A message from a peer that cannot be used.
#[derive(Debug, thiserror::Error)]
pub(super) enum WireError {
    /// A required field is missing.
    #[error("peer message without {0}")]
    Missing(&'static str),
    /// A log entry cannot be decoded.
    #[error("peer message with a bad log entry: {0}")]
    BadEntry(String),
    /// The committed log entry is from a later leader than the vote.
    #[error(
        "outdated append request: its leader is of term {vote}, and its commit index of term {commit}"
    )]
    LaterCommit {
        /// Term of the vote.
        vote: u64,
        /// Term of the committed log entry.
        commit: u64,
    },
}

pub(super) fn log_id(id: &LogId) -> wire::LogId {
    wire::LogId {
        term: id.leader_id.term,
        node_id: id.leader_id.node_id,
        index: id.index,
    }
}

pub(super) fn log_id_from(id: &wire::LogId) -> LogId {
    LogId::new(
        LeaderId {
            term: id.term,
            node_id: id.node_id,
        },
        id.index,
    )
}

pub(super) fn vote(v: &Vote) -> wire::Vote {
    wire::Vote {
        term: v.leader_id.term,
        node_id: v.leader_id.node_id,
        committed: v.committed,
    }
}

pub(super) fn vote_from(v: Option<&wire::Vote>) -> Result<Vote, WireError> {
    let v = v.ok_or(WireError::Missing("vote"))?;
    Ok(Vote {
        leader_id: LeaderId {
            term: v.term,
            node_id: v.node_id,
        },
        committed: v.committed,
    })
}

pub(super) fn append_request(
    target: wire::Target,
    others: Vec<wire::Sighting>,
    rpc: &AppendEntriesRequest<Types>,
) -> wire::AppendRequest {
    wire::AppendRequest {
        target: Some(target),
        vote: Some(vote(&rpc.vote)),
        prev_log_id: rpc.prev_log_id.as_ref().map(log_id),
        entries: rpc.entries.iter().map(codec::encode_log_entry).collect(),
        leader_commit: rpc.leader_commit.as_ref().map(log_id),
        others,
    }
}

pub(super) fn append_request_from(
    m: &wire::AppendRequest,
) -> Result<AppendEntriesRequest<Types>, WireError> {
    let entries = m
        .entries
        .iter()
        .map(|bytes| codec::decode_log_entry(bytes).map_err(|e| WireError::BadEntry(e.to_string())))
        .collect::<Result<_, _>>()?;
    let vote = vote_from(m.vote.as_ref())?;
    let leader_commit = m.leader_commit.as_ref().map(log_id_from);
    // In version 0.3.0 a replication stream may outlive its leader's term and read the commit index
    // of a later leader. The log entries that it sends may differ from the committed ones.
    if let Some(commit) = leader_commit.filter(|id| id.leader_id > vote.leader_id) {
        return Err(WireError::LaterCommit {
            vote: vote.leader_id.term,
            commit: commit.leader_id.term,
        });
    }
    Ok(AppendEntriesRequest {
        vote,
        prev_log_id: m.prev_log_id.as_ref().map(log_id_from),
        entries,
        leader_commit,
    })
}

pub(super) fn append_response(result: &AppendResult<Types>) -> wire::AppendResponse {
    use wire::append_response::Kind;
    let (kind, higher) = match result {
        Ok(_) => (Kind::Success, None),
        Err(AppendError::Conflict { .. }) => (Kind::Conflict, None),
        Err(AppendError::HigherVote(v)) => (Kind::HigherVote, Some(vote(v))),
    };
    wire::AppendResponse {
        kind: kind.into(),
        matched: None,
        higher,
    }
}

/// The follower's answer `m` to the request `sent`.
pub(super) fn append_response_from(
    m: &wire::AppendResponse,
    sent: &AppendEntriesRequest<Types>,
) -> Result<AppendResult<Types>, WireError> {
    use wire::append_response::Kind;
    let last = sent.entries.last().map(|entry| entry.log_id);
    Ok(match m.kind() {
        Kind::Unspecified => return Err(WireError::Missing("append result")),
        Kind::Success => Ok(last.or(sent.prev_log_id)),
        Kind::Partial => Ok(m.matched.as_ref().map(log_id_from)),
        Kind::Conflict => Err(AppendError::Conflict {
            log_id: sent
                .prev_log_id
                .ok_or(WireError::Missing("a log entry that can conflict"))?,
            hint: None,
        }),
        Kind::HigherVote => Err(AppendError::HigherVote(vote_from(m.higher.as_ref())?)),
    })
}

pub(super) fn vote_request(target: wire::Target, rpc: &VoteRequest<Types>) -> wire::VoteRequest {
    wire::VoteRequest {
        target: Some(target),
        vote: Some(vote(&rpc.vote)),
        last_log_id: rpc.last_log_id.as_ref().map(log_id),
        leadership_transfer: rpc.leadership_transfer_from.is_some(),
    }
}

/// `own` is the vote of the receiver.
pub(super) fn vote_request_from(
    m: &wire::VoteRequest,
    own: Vote,
) -> Result<VoteRequest<Types>, WireError> {
    let mut request = VoteRequest::<Types>::new(
        vote_from(m.vote.as_ref())?,
        m.last_log_id.as_ref().map(log_id_from),
    );
    // The message does not name the leader that hands over. It led the term before the candidate's.
    let is_next_term = own.leader_id.term.checked_add(1) == Some(request.vote.leader_id.term);
    request.leadership_transfer_from = (m.leadership_transfer && is_next_term).then_some(own);
    Ok(request)
}

pub(super) fn vote_response(r: &VoteResponse<Types>) -> wire::VoteResponse {
    wire::VoteResponse {
        vote: Some(vote(&r.vote)),
        granted: r.vote_granted,
        last_log_id: r.last_log_id.as_ref().map(log_id),
    }
}

pub(super) fn vote_response_from(m: &wire::VoteResponse) -> Result<VoteResponse<Types>, WireError> {
    Ok(VoteResponse::new(
        vote_from(m.vote.as_ref())?,
        m.last_log_id.as_ref().map(log_id_from),
        m.granted,
    ))
}

pub(super) fn transfer_request(
    target: wire::Target,
    rpc: &TransferLeaderRequest<Types>,
) -> wire::TransferLeaderRequest {
    wire::TransferLeaderRequest {
        target: Some(target),
        from_leader: Some(vote(rpc.from_leader())),
        last_log_id: rpc.last_log_id().map(log_id),
    }
}

pub(super) fn transfer_request_from(
    to: u64,
    m: &wire::TransferLeaderRequest,
) -> Result<TransferLeaderRequest<Types>, WireError> {
    Ok(TransferLeaderRequest::new(
        vote_from(m.from_leader.as_ref())?,
        to,
        m.last_log_id.as_ref().map(log_id_from),
    ))
}

/// The message for a leader's start.
pub(super) fn leader_start(start: &LeaderStart) -> wire::LeaderStart {
    wire::LeaderStart {
        term: start.term,
        node_id: start.node_id,
        start_id: start.start_id,
    }
}

/// The starts of the leaders of the caller's log.
pub(super) fn leader_starts_from(target: Option<&wire::Target>) -> Vec<LeaderStart> {
    let starts = target.into_iter().flat_map(|target| &target.leader_starts);
    starts
        .map(|start| LeaderStart {
            term: start.term,
            node_id: start.node_id,
            start_id: start.start_id,
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn append_request_from_commit_of_later_leader_is_refused() {
        let request = |commit: (u64, u64)| wire::AppendRequest {
            vote: Some(wire::Vote {
                term: 3,
                node_id: 2,
                committed: true,
            }),
            leader_commit: Some(wire::LogId {
                term: commit.0,
                node_id: commit.1,
                index: 7,
            }),
            ..wire::AppendRequest::default()
        };
        for earlier_or_same in [(2, 3), (3, 1), (3, 2)] {
            let read = append_request_from(&request(earlier_or_same)).unwrap();
            assert_eq!(read.leader_commit.map(|id| id.index), Some(7));
        }
        for later in [(3, 3), (4, 1)] {
            let refused = append_request_from(&request(later));
            assert!(matches!(refused, Err(WireError::LaterCommit { .. })));
        }
    }
}
