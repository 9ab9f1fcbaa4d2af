//! Merges the changes in the logs of several nodes, decides which are verified, and finds the gaps.

use chancery_raft_store::apply::Withdrawal;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::path::PathBuf;

use chancery_audit_log::read::Change;
use chancery_audit_log::verify::{CheckedEvent, Signature};
use chancery_audit_log::{Timestamp, Writer, fingerprint};
use chancery_raft_store::Actor;
use chancery_raft_store::epoch::GAP;
use serde::Deserialize;

use super::{Baseline, ChangeEvent, LaterChange, LaterChanges, Period, Trust};

/// Most bytes of events for each [`Budget`].
const BYTES_MAX: usize = 64 << 20;
/// Most reports of stolen nodes. Only forged events reach it.
const ACCUSATIONS_MAX: usize = 100_000;

/// A restore discards these objects, or they grant nothing.
const IGNORED: [&str; 11] = [
    "cluster",
    "downstream_ca",
    "invitation",
    "join_token",
    "key_slot",
    "member",
    "node_token",
    "set",
    "set_member",
    "sign_in",
    "token_login",
];

pub(super) struct Collector<'a> {
    baseline: Baseline<'a>,
    found: BTreeMap<ChangeId, Found>,
    /// By [`Budget`].
    bytes: [usize; 5],
    spans: Vec<Span>,
    /// No event is missing since the end of the last span.
    is_span_open: bool,
    /// The log index at which each node was removed from the cluster.
    removed: BTreeMap<Writer, u64>,
    /// By a node and the log index at which it was locked as stolen, the nodes that have signed that.
    stolen: BTreeMap<(Writer, u64), BTreeSet<Writer>>,
    replaced_recovery_keys: BTreeSet<String>,
    /// The writers of events without a valid signature.
    unverified: BTreeSet<String>,
    /// A limit has dropped an event that may have taken access away.
    has_dropped_withdrawal: bool,
    /// See [`Self::take_logged`].
    logged: Option<RangeInclusive<Timestamp>>,
}

/// The same on every node. Log indexes also grow from one restore to the next.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct ChangeId {
    log_index: u64,
    item: u32,
    object: String,
    name: String,
    /// So that a forged event cannot take the place of the real one.
    values: String,
}

struct Found {
    json: Box<[u8]>,
    /// The nodes that have signed it.
    signatures: BTreeMap<Writer, Signature>,
    may_withdraw: bool,
}

/// Each has its own limit, so that a flood of other events cannot displace the cluster's locks.
enum Budget {
    ClusterLocks,
    DepartmentLocks,
    /// Deletions and updates.
    ClusterObjects,
    DepartmentObjects,
    Others,
}

/// A node's verified log has all changes after one log index, through another.
struct Span {
    node: Writer,
    after: u64,
    through: u64,
    first: Timestamp,
    last: Timestamp,
}

/// The fields that are read of every event.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Header {
    time: String,
    event: String,
    committed_at: Option<String>,
    log_index: u64,
    item: u32,
    previous_index: u64,
}

/// The event `recovery_key`.
#[derive(Default, Deserialize)]
#[serde(default)]
struct KeyChange {
    key_id: String,
    before: String,
}

impl<'a> Collector<'a> {
    pub(super) fn new(baseline: Baseline<'a>) -> Self {
        Self {
            baseline,
            found: BTreeMap::new(),
            bytes: [0; 5],
            spans: Vec::new(),
            is_span_open: false,
            removed: BTreeMap::new(),
            stolen: BTreeMap::new(),
            replaced_recovery_keys: BTreeSet::new(),
            unverified: BTreeSet::new(),
            has_dropped_withdrawal: false,
            logged: None,
        }
    }

    pub(super) fn add(&mut self, checked: CheckedEvent<'_>) {
        let header: Header = serde_json::from_slice(checked.json).unwrap_or_default();
        self.is_span_open &= checked.follows_previous && header.event != "changes_missed";
        if checked.writer.cluster == self.baseline.cluster.id
            && let Some(time) = Timestamp::parse(&header.time)
        {
            let (first, last) = self.logged.take().unwrap_or(time..=time).into_inner();
            self.logged = Some(first.min(time)..=last.max(time));
        }
        if header.event == "recovery_key" && checked.signature != Signature::Missing {
            let event: KeyChange = serde_json::from_slice(checked.json).unwrap_or_default();
            if !event.before.is_empty() && !event.key_id.is_empty() {
                self.replaced_recovery_keys.insert(event.before);
            }
        }
        if header.event != Change::EVENT {
            return;
        }
        let time = Timestamp::parse(header.committed_at.as_ref().unwrap_or(&header.time))
            .unwrap_or_default();
        if checked.signature != Signature::Missing && !checked.is_extracted {
            self.extend_span(checked.writer, &header, time);
        }
        // Another cluster may have been restored from the same backup before.
        let is_later = checked.writer.cluster == self.baseline.cluster.id
            || time > Timestamp::from_millis(self.baseline.at_ms);
        if is_later
            && header.log_index > self.baseline.applied
            && let Ok(event) = serde_json::from_slice(checked.json)
        {
            self.add_change(checked, &header, event);
        }
    }

    /// From the first to the last event of the baseline's cluster that was added since the previous call.
    pub(super) fn take_logged(&mut self) -> Option<RangeInclusive<Timestamp>> {
        self.logged.take()
    }

    pub(super) fn finish(
        mut self,
        continuing: Vec<(PathBuf, Timestamp)>,
        mut problems: Vec<String>,
        mut unread: Vec<String>,
    ) -> LaterChanges {
        if self.bytes.iter().any(|bytes| *bytes > BYTES_MAX) {
            let list = if self.has_dropped_withdrawal {
                &mut unread
            } else {
                &mut problems
            };
            list.push(format!(
                "the log has more than {} MiB of later changes, so some are neither applied nor listed; use a newer backup",
                BYTES_MAX >> 20
            ));
        }
        let found = std::mem::take(&mut self.found);
        if found.values().any(|found| found.signatures.is_empty()) {
            problems.extend(self.unverified.iter().map(|writer| format!(
                "no key in the backup verifies some events of {writer}: the node or its audit log is newer than the \
                 backup, it crashed before it signed them, or the files were changed"
            )));
        }
        let stolen = self.stolen_nodes();
        for (Writer { node, .. }, log_index) in &stolen {
            problems.push(format!("node {node} was locked as stolen at log position {log_index}, so only what it signed earlier counts"));
        }
        let changes = Vec::from_iter(found.into_iter().map(|(id, mut found)| {
            let is_unsigned_withdrawal = found.may_withdraw && found.signatures.is_empty();
            // The thief can also add events with earlier positions.
            let is_contradicted = found.signatures.keys().any(|signer| {
                self.others_covering(signer, id.log_index, |node| {
                    found.signatures.contains_key(node)
                }) > 0
            });
            found.signatures.retain(|node, _| {
                stolen
                    .get(node)
                    .is_none_or(|since| id.log_index < *since && !is_contradicted)
            });
            let trust = match found.signatures.is_empty() {
                true => Trust::None,
                false if !is_contradicted && self.may_lift(id.log_index, &found) => Trust::Lifts,
                false => Trust::Withdraws,
            };
            LaterChange {
                json: found.json,
                log_index: id.log_index,
                trust,
                is_unsigned_withdrawal,
                is_mistake: false,
                withdrawal: None,
            }
        }));
        LaterChanges {
            changes,
            gaps: self.gaps(),
            continuing,
            problems,
            unread,
            replaced_recovery_keys: self.replaced_recovery_keys,
        }
    }

    /// By node, the log index at which the others' logs show it as locked. The thief of a server can accuse the others
    /// too. So more logs must have an accusation than lack it, and one from a node that is not accused itself.
    fn stolen_nodes(&self) -> BTreeMap<Writer, u64> {
        let mut accusations = Vec::from_iter(&self.stolen);
        accusations.retain(|((node, log_index), by)| {
            by.len()
                > self.others_covering(node, *log_index, |other| {
                    other == node || by.contains(other)
                })
        });
        let accused = BTreeSet::from_iter(accusations.iter().map(|((node, _), _)| node.clone()));
        accusations.retain(|(_, by)| !by.is_subset(&accused));
        accusations
            .into_iter()
            .rev()
            .map(|(key, _)| key.clone())
            .collect()
    }

    /// How many nodes in the cluster of `node` have a verified log of this index, apart from the `skipped` ones.
    fn others_covering(
        &self,
        node: &Writer,
        log_index: u64,
        skipped: impl Fn(&Writer) -> bool,
    ) -> usize {
        let covering = self.spans.iter().filter(|span| {
            span.node.cluster == node.cluster
                && span.after < log_index
                && log_index <= span.through
                && !skipped(&span.node)
        });
        BTreeSet::from_iter(covering.map(|span| &span.node)).len()
    }

    fn extend_span(&mut self, node: &Writer, header: &Header, time: Timestamp) {
        match self.spans.last_mut() {
            Some(span)
                if self.is_span_open && span.node == *node && span.through <= header.log_index =>
            {
                span.through = header.log_index;
                span.last = time;
            }
            _ => self.spans.push(Span {
                node: node.clone(),
                after: if header.item == 0 {
                    header.previous_index
                } else {
                    header.log_index
                },
                through: header.log_index,
                first: time,
                last: time,
            }),
        }
        self.is_span_open = true;
    }

    fn add_change(&mut self, checked: CheckedEvent<'_>, header: &Header, event: ChangeEvent) {
        let is_signed = checked.signature != Signature::Missing;
        let cluster = &checked.writer.cluster;
        let member = |node| Writer {
            cluster: cluster.clone(),
            node,
        };
        if is_signed
            && event.object == "member"
            && event.after.is_null()
            && let Ok(node) = event.name.parse()
        {
            let index = self.removed.entry(member(node)).or_insert(header.log_index);
            *index = header.log_index.min(*index);
        }
        if is_signed && event.object == "rotation" {
            let nodes = |values: &serde_json::Value| {
                BTreeSet::from_iter(
                    values["stolen"]["node_ids"]
                        .as_array()
                        .into_iter()
                        .flatten()
                        .filter_map(|id| id.as_u64()),
                )
            };
            for node in &nodes(&event.after) - &nodes(&event.before) {
                if node != checked.writer.node && self.stolen.len() < ACCUSATIONS_MAX {
                    self.stolen
                        .entry((member(node), header.log_index))
                        .or_default()
                        .insert(checked.writer.clone());
                }
            }
        }
        if IGNORED.contains(&event.object.as_str()) || event.actor == Actor::REGISTRAR {
            return;
        }
        let withdrawal = event.withdrawal(&self.baseline.cluster.trust_domain);
        // A cluster with such low positions was never restored, so it cannot have continued this state.
        let is_unrelated = *cluster != self.baseline.cluster.id && header.log_index < GAP;
        let may_withdraw = !is_unrelated
            && withdrawal
                .as_ref()
                .is_some_and(|withdrawal| match withdrawal {
                    Withdrawal::Narrow(_) => !event.before.is_null(),
                    other => !other.is_lift(),
                });
        let budget = match (withdrawal.filter(|_| is_signed), event.restricted) {
            (None | Some(Withdrawal::RegisterLastingKey { .. }), _) => Budget::Others,
            (Some(Withdrawal::Narrow(_)), _) if event.before.is_null() => Budget::Others,
            (
                Some(
                    Withdrawal::Delete(_)
                    | Withdrawal::Narrow(_)
                    | Withdrawal::RemoveServer(_)
                    | Withdrawal::RevokeInSwarm { .. },
                ),
                false,
            ) => Budget::ClusterObjects,
            (
                Some(
                    Withdrawal::Delete(_)
                    | Withdrawal::Narrow(_)
                    | Withdrawal::RemoveServer(_)
                    | Withdrawal::RevokeInSwarm { .. },
                ),
                true,
            ) => Budget::DepartmentObjects,
            (Some(_), false) => Budget::ClusterLocks,
            (Some(_), true) => Budget::DepartmentLocks,
        };
        let id = ChangeId {
            log_index: header.log_index,
            item: header.item,
            values: fingerprint(format!("{}{}", event.command, event.after).as_bytes()),
            object: event.object,
            name: event.name,
        };
        if !self.found.contains_key(&id) {
            let bytes = &mut self.bytes[budget as usize];
            *bytes = bytes.saturating_add(checked.json.len());
            if *bytes > BYTES_MAX {
                self.has_dropped_withdrawal |= may_withdraw;
                return;
            }
        }
        let found = self.found.entry(id).or_insert_with(|| Found {
            json: checked.json.into(),
            signatures: BTreeMap::new(),
            may_withdraw: false,
        });
        found.may_withdraw |= may_withdraw;
        if !is_signed {
            self.unverified.insert(checked.writer.to_string());
            return;
        }
        if found
            .signatures
            .values()
            .all(|known| *known < checked.signature)
        {
            found.json = checked.json.into();
        }
        let known = found
            .signatures
            .entry(checked.writer.clone())
            .or_insert(checked.signature);
        *known = checked.signature.min(*known);
    }

    /// The thief of one server has its key. So a running member must have signed an event that gives access back.
    fn may_lift(&self, log_index: u64, found: &Found) -> bool {
        let is_signed_by_member = found.signatures.iter().any(|(node, signature)| {
            *signature == Signature::Valid
                && self
                    .removed
                    .get(node)
                    .is_none_or(|removed| log_index < *removed)
        });
        // Otherwise a later lock of the same target may be among the events that were dropped.
        let has_all_withdrawals = self.bytes[..Budget::Others as usize]
            .iter()
            .all(|bytes| *bytes <= BYTES_MAX);
        is_signed_by_member && has_all_withdrawals && log_index > self.baseline.last
    }

    fn gaps(&mut self) -> Vec<Period> {
        self.spans.sort_by_key(|span| span.after);
        let mut gaps = Vec::new();
        let mut through = self.baseline.applied;
        let mut from = Timestamp::from_millis(self.baseline.at_ms);
        for span in &self.spans {
            if span.after > through {
                gaps.push(Period {
                    from,
                    to: Some(span.first),
                });
            }
            if span.through > through {
                through = span.through;
                from = span.last;
            }
        }
        gaps.push(Period { from, to: None });
        gaps
    }
}
