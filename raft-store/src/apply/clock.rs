//! The cluster clock: the latest time that any command carried.

use super::Ruling;
use crate::command::{Outcome, Proposal, Refusal, SetClock, VoterClock};
use crate::model::{Authority, AuthorityStatus, Cluster, NodeTime, WrongDate};
use crate::store::StoreError;
use crate::view::Txn;

/// A larger step forward must be confirmed by the clocks of a majority of the voters.
pub const STEP_MAX_MS: i64 = 3_600_000;
/// Clocks that differ by no more than this agree.
pub const AGREE_WITHIN_MS: u64 = 5_000;

/// Time of a command: never before that of an earlier one.
pub(super) fn after(before: &Cluster, proposal: &Proposal) -> i64 {
    before.clock_ms.max(proposal.time_ms)
}

/// Whether time may step as far as the proposal says.
pub(super) fn allows(
    txn: &Txn<'_>,
    before: &Cluster,
    proposal: &Proposal,
) -> Result<bool, StoreError> {
    // Before the cluster is founded there is no time to step from.
    let has_time = before.is_founded() && before.clock_ms != 0;
    let step = proposal.time_ms.saturating_sub(before.clock_ms);
    if !has_time || step <= STEP_MAX_MS {
        return Ok(true);
    }
    let voters = txn.members()?.into_iter();
    let voters: Vec<u64> = voters
        .filter(|m| m.should_vote(&before.founding_peers))
        .map(|m| m.node_id)
        .collect();
    let agrees = |told: &VoterClock| proposal.time_ms.abs_diff(told.clock_ms) <= AGREE_WITHIN_MS;
    let confirming = voters
        .iter()
        .filter(|id| {
            proposal
                .clocks
                .iter()
                .any(|c| c.node_id == **id && agrees(c))
        })
        .count();
    Ok(confirming * 2 > voters.len())
}

pub(super) fn set(txn: &mut Txn<'_>, command: &SetClock) -> Ruling {
    let Some(mut cluster) = txn.cluster()?.cloned() else {
        return Ok(Err(Refusal::Malformed));
    };
    if command.clock_ms < 1 {
        return Ok(Err(Refusal::Malformed));
    }
    let running = txn.time().running();
    cluster.timeline = cluster.timeline_at(txn.now_ms(), running);
    cluster.clock_ms = command.clock_ms;
    if let Some(timeline) = &mut cluster.timeline {
        timeline.follow(txn.now_ms(), command.clock_ms, running);
    }
    txn.put_cluster(&cluster);
    let back_ms = txn.now_ms().saturating_sub(command.clock_ms);
    if cluster.timeline.is_some() && back_ms > AGREE_WITHIN_MS.cast_signed() {
        let now = command.clock_ms.div_euclid(1_000);
        correct_records(txn, now)?;
        if cluster.is_upgraded() {
            shorten_access(txn, now)?;
            mark_misdated(txn, now)?;
        }
    }
    Ok(Ok(Outcome::default()))
}

/// Unlike [`set`], it never goes back behind the settled time.
pub(super) fn undo_jump(txn: &mut Txn<'_>, command: &SetClock) -> Ruling {
    match txn.time().before_jump(NodeTime(command.clock_ms)) {
        Some(clock_ms) => set(txn, &SetClock { clock_ms }),
        None => Ok(Err(Refusal::Conflict)),
    }
}

/// Corrects dates after `now` (Unix seconds) for which the cluster would otherwise wait.
fn correct_records(txn: &mut Txn<'_>, now: i64) -> Result<(), StoreError> {
    for mut intent in txn.intents()? {
        if intent.recorded_at > now {
            intent.recorded_at = now;
            txn.put_intent(&intent);
        }
    }
    for mut child in txn.children()? {
        if child.last_seen > now {
            child.last_seen = now;
            txn.put_child(&child);
        }
    }
    txn.change_cluster(|cluster| {
        if let Some(upstream) = &mut cluster.upstream {
            upstream.seen_at = upstream.seen_at.min(now);
        }
    })
}

/// Invitations, tokens and sign-ins from the wrong date keep only the running time that they have left.
fn shorten_access(txn: &mut Txn<'_>, now: i64) -> Result<(), StoreError> {
    let running_ms = txn.time().running().0;
    let shorten = |expires_at: &mut i64, running_end_ms: i64| {
        let end = now.saturating_add(running_end_ms.saturating_sub(running_ms) / 1_000);
        let is_late = running_end_ms != 0 && end < *expires_at;
        if is_late {
            *expires_at = end;
        }
        is_late
    };
    for mut invitation in txn.invitations()? {
        if shorten(&mut invitation.expires_at, invitation.running_end_ms) {
            txn.put_invitation(&invitation);
        }
    }
    for mut token in txn.join_tokens()? {
        if shorten(&mut token.expires_at, token.running_end_ms) {
            txn.put_join_token(&token);
        }
    }
    for mut token in txn.node_tokens()? {
        if shorten(&mut token.expires_at, token.running_end_ms) {
            txn.put_node_token(&token);
        }
    }
    for mut sign_in in txn.sign_ins()? {
        if shorten(&mut sign_in.expires_at, sign_in.running_end_ms) {
            txn.put_sign_in(&sign_in);
        }
    }
    Ok(())
}

/// Marks the authorities that could sign under the wrong date. Their credentials would outlive a later rekey. One
/// that was itself created at that date is not valid now, and is pruned.
fn mark_misdated(txn: &mut Txn<'_>, now: i64) -> Result<(), StoreError> {
    let time = txn.time();
    let wrong = WrongDate {
        from: time.steady_since(),
        ahead: txn.now().saturating_sub(now),
    };
    if wrong.ahead <= Authority::FUTURE_MAX {
        return Ok(());
    }
    let wrong_since_ms = time.running().0 - (txn.now() - wrong.from).saturating_mul(1_000);
    for mut authority in txn.all_authorities()? {
        let has_signed = match authority.status() {
            AuthorityStatus::Active => true,
            AuthorityStatus::Old => authority
                .changed
                .is_some_and(|c| c.running_ms >= wrong_since_ms),
            _ => false,
        };
        if has_signed && wrong.from < authority.expires_at && !authority.is_from_future(now) {
            authority.wrong_date = Some(wrong);
            txn.put_authority(&authority);
        }
    }
    Ok(())
}
