//! Decides which identities the next message of a stream has. Pure functions.
//!
//! Most programs use the first identity of a message, and some give up when theirs is missing. So a
//! stream never loses an identity only because its SVID or a selector is not known now.

use std::sync::Arc;

use chancery_client::credentials::Svid;
use tonic::Code;

use super::attest::Attestation;
use super::index::IdentityIndex;
use super::messages::{Refusal, StreamKind};
use crate::entry::Entry;
use crate::snapshot::Identity;

/// The identities of a workload, in their order.
pub(super) struct Lineup<'a> {
    /// Each has the X.509-SVID that the message contains, if any.
    pub(super) identities: Vec<Identity>,
    /// Those that matched until an update, and now depend on missing selectors. They get no new SVID.
    pub(super) kept: Vec<&'a Identity>,
    /// The entries whose X.509-SVIDs the stream needs.
    pub(super) wanted: Vec<&'a Arc<Entry>>,
    /// Missing selectors decide whether the workload has further identities.
    pub(super) is_undecided: bool,
    /// Unix second until which a new stream may begin with these identities; `None` if it must wait.
    pub(super) complete_until: Option<i64>,
    pub(super) for_open_streams: Next,
}

/// What happens to a stream that has received a message before.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Next {
    Send,
    /// An SVID that replaces one of the stream is being signed.
    Wait,
    /// The message would turn the workload into another identity.
    End(Refusal),
}

/// `sent` are the identities of the stream's last message; `now` is in Unix seconds.
pub(super) fn line_up<'a>(
    kind: &StreamKind,
    index: &'a IdentityIndex,
    attestation: &Attestation,
    sent: &[Identity],
    now: i64,
) -> Lineup<'a> {
    let mut all = kind.identities(index, &attestation.selectors);
    let undecided: Vec<_> = undecided(kind, index, attestation).collect();
    let mut may_start = !(kind.has_default() && comes_first(&undecided, &all));
    let sent_of = |entry: &Entry| sent.iter().find(|sent| sent.entry.id == entry.id);
    // These entries matched until an update. The workload keeps what it has, and gets nothing new.
    let kept = undecided.iter().filter(|identity| {
        sent_of(&identity.entry)
            .is_some_and(|sent| sent.entry.spiffe_id == identity.entry.spiffe_id)
    });
    let kept: Vec<_> = kept.copied().collect();
    if !kept.is_empty() {
        may_start = false;
        all.extend(&kept);
        all.sort_by(|a, b| a.entry.order().cmp(&b.entry.order()));
        all.dedup_by(|a, b| a.entry.id == b.entry.id);
    }
    let wanted: Vec<_> = kind.with_svid(&all).iter().map(|i| &i.entry).collect();

    let mut until = i64::MAX;
    let mut is_replacing = false;
    let mut svid_for = |identity: &Identity| -> Option<Arc<Svid>> {
        let is_kept = kept.iter().any(|kept| kept.entry.id == identity.entry.id);
        if let Some(svid) = identity.valid_svid(now).filter(|_| !is_kept) {
            until = until.min(svid.expires_at);
            return identity.svid.clone();
        }
        let is_coming = !index.snapshot.is_delayed(identity);
        let last = sent_of(&identity.entry).and_then(|sent| sent.svid.as_ref());
        // A server's refusal withdraws the identity.
        let held =
            last.filter(|svid| svid.id == identity.entry.spiffe_id && identity.error.is_none());
        may_start &= !is_coming && held.is_none();
        is_replacing |= is_coming && last.is_some() && held.is_none();
        held.cloned()
    };
    let is_wanted = |entry: &Arc<Entry>| {
        wanted.len() == all.len() && !matches!(kind, StreamKind::Secrets(_))
            || wanted.iter().any(|wanted| Arc::ptr_eq(wanted, entry))
    };
    let with_svid = |identity: &&Identity| Identity {
        svid: is_wanted(&identity.entry)
            .then(|| svid_for(identity))
            .flatten(),
        ..Identity::clone(identity)
    };
    let identities: Vec<_> = all.iter().map(with_svid).collect();

    let mut for_open_streams = if is_replacing { Next::Wait } else { Next::Send };
    let mut entitled = identities
        .iter()
        .filter(|i| kind.would_use(&i.entry) && (i.svid.is_some() || i.error.is_none()));
    let lacking = entitled
        .next()
        .filter(|first| kind.lists_x509_svids() && first.svid.is_none());
    if let Some(first) = lacking {
        may_start = false;
        let leader = leader(&identities);
        if leader.is_none() || leader != self::leader(sent) {
            for_open_streams = match index.snapshot.is_delayed(first) {
                true => Next::End(not_signed(&first.entry)),
                false => Next::Wait,
            };
        }
    }
    Lineup {
        identities,
        kept,
        wanted,
        is_undecided: !undecided.is_empty(),
        complete_until: may_start.then_some(until),
        for_open_streams,
    }
}

/// The identities that a stream of this kind may have once the missing selectors are known.
pub(super) fn undecided<'a>(
    kind: &StreamKind,
    index: &'a IdentityIndex,
    attestation: &Attestation,
) -> impl Iterator<Item = &'a Identity> {
    let all = index.by_source.undecided(attestation);
    all.filter(|identity| kind.admits(&identity.entry))
}

/// Whether one of the `undecided` identities would come before all `known` ones.
pub(super) fn comes_first(undecided: &[&Identity], known: &[&Identity]) -> bool {
    let is_before = |i: &&Identity| {
        known
            .first()
            .is_none_or(|first| i.entry.order() < first.entry.order())
    };
    undecided.iter().any(is_before)
}

/// The entry ID of the first X.509-SVID.
fn leader(identities: &[Identity]) -> Option<&str> {
    let first = identities.iter().find(|identity| identity.svid.is_some());
    first.map(|identity| identity.entry.id.as_str())
}

fn not_signed(entry: &Entry) -> Refusal {
    let why = format!("no server has signed an SVID for {} yet", entry.spiffe_id);
    Refusal(Code::Unavailable, why)
}

#[cfg(test)]
mod tests;
