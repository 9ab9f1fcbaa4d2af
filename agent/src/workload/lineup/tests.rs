use chancery_base::environment;
use tokio::sync::watch;

use super::*;
use crate::workload::index::LatestIndex;
use crate::workload::testing::{Host, selectors};

/// What a stream of user 1 does next. Its container engine has not answered.
struct Stream {
    sent: Vec<Identity>,
    may_start: bool,
    next: Next,
}

impl Stream {
    fn on(host: &Host) -> Self {
        Self::after(&[], host)
    }

    fn then(&self, host: &Host) -> Self {
        Self::after(&self.sent, host)
    }

    fn after(sent: &[Identity], host: &Host) -> Self {
        let published = watch::Sender::new(Some(host.snapshot()));
        let index = LatestIndex::of(published.subscribe())
            .get()
            .expect("is published");
        let mut attestation = Attestation::from(selectors(&["unix:uid:1", "unix:gid:1"]));
        attestation.missing.push("docker");
        let kind = StreamKind::X509Svids;
        let lineup = line_up(&kind, &index, &attestation, sent, environment::now());
        Self {
            may_start: lineup.complete_until.is_some(),
            sent: lineup.identities,
            next: lineup.for_open_streams,
        }
    }

    /// The entry and the leaf of each SVID.
    fn svids(&self) -> Vec<(&str, &[u8])> {
        let all = self.sent.iter();
        all.filter_map(|i| Some((i.entry.id.as_str(), i.svid.as_ref()?.chain[0].as_slice())))
            .collect()
    }

    fn ids(&self) -> Vec<&str> {
        self.svids().into_iter().map(|(id, _)| id).collect()
    }
}

fn two_identities() -> Host {
    Host::default()
        .entry("a", &["unix:uid:1"], "")
        .entry("b", &["unix:uid:1"], "")
}

#[test]
fn line_up_after_an_update_keeps_the_earlier_svid_only_for_open_streams() {
    let open = Stream::on(&two_identities());
    let updated = two_identities().unsigned("a", &["unix:gid:1"], "");
    let next = open.then(&updated);
    assert_eq!((next.svids(), &next.next), (open.svids(), &Next::Send));
    assert!(!next.may_start);
    let new = Stream::on(&updated);
    assert!(!new.may_start);
    assert_eq!(new.ids(), ["b"]);
}

#[test]
fn line_up_when_the_first_svid_expires_never_begins_with_the_second() {
    let open = Stream::on(&two_identities());
    let outage = two_identities().expired("a").signing_fails(true);
    let next = open.then(&outage.clone().signed("b"));
    assert_eq!((next.ids(), &next.next), (vec!["a", "b"], &Next::Send));
    assert!(!Stream::on(&outage).may_start);
}

#[test]
fn line_up_when_a_later_svid_expires_begins_with_the_first() {
    let new = Stream::on(&two_identities().expired("b").signing_fails(true));
    assert!(new.may_start);
    assert_eq!(new.ids(), ["a"]);
}

#[test]
fn line_up_after_a_withdrawal_drops_the_identity_at_once() {
    let open = Stream::on(&two_identities());
    let next = open.then(&two_identities().entry("a", &["unix:uid:2"], ""));
    assert_eq!((next.ids(), &next.next), (vec!["b"], &Next::Send));
}

#[test]
fn line_up_with_an_unsigned_replacement_waits_and_then_ends_the_stream() {
    let host = Host::default().entry("c", &["unix:uid:1"], "");
    let open = Stream::on(&host.clone().entry("a", &["unix:uid:1"], ""));
    let replaced = host.unsigned("b", &["unix:uid:1"], "");
    assert_eq!(open.then(&replaced).next, Next::Wait);
    let next = open.then(&replaced.signing_fails(true)).next;
    assert!(matches!(next, Next::End(Refusal(Code::Unavailable, _))));
}

#[test]
fn line_up_with_missing_selectors_waits_only_for_an_entry_that_would_come_first() {
    let with = |id, selectors: &[&str]| {
        let host = Host::default().entry("b", &["unix:uid:1"], "");
        host.entry(id, selectors, "")
    };
    assert!(!Stream::on(&with("a", &["docker:label:pay"])).may_start);
    assert!(Stream::on(&with("c", &["docker:label:pay"])).may_start);
    assert!(Stream::on(&with("a", &["docker:label:pay", "unix:uid:2"])).may_start);
    assert!(Stream::on(&with("a", &["k8s:ns:pay"])).may_start);

    let open = Stream::on(&with("c", &["unix:uid:1"]));
    let next = open.then(&with("a", &["docker:label:pay"]));
    assert_eq!((next.ids(), &next.next), (vec!["b"], &Next::Send));
}

#[test]
fn line_up_after_an_update_to_a_missing_selector_sends_no_new_svid() {
    let open = Stream::on(&two_identities());
    let next = open.then(&two_identities().entry("a", &["docker:label:pay"], ""));
    assert_eq!(next.svids(), open.svids());
}
