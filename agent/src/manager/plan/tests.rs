use chancery_api::chancery::watch::v1::RenewalWindow;
use chancery_identity::bundle::Bundle;
use chancery_identity::id::TrustDomain;
use chancery_identity::selector::Selector;
use zeroize::Zeroizing;

use super::*;
use crate::workload::testing::Host;

const NOW: i64 = 1_000;

fn entry(id: &str, revision: i64) -> Arc<Entry> {
    Arc::new(Entry {
        id: id.into(),
        spiffe_id: format!("spiffe://example.org/{id}"),
        selectors: Vec::new(),
        federates_with: Vec::new(),
        revision,
        hint: String::new(),
        created_at: 1,
        store_svid: false,
        is_delegable: true,
        has_jti: false,
        position: 0,
        expires_at: None,
        svid_digest: Vec::new(),
        is_prefetched: !id.starts_with("late"),
    })
}

fn registry(ids: &[&str]) -> Registry {
    let trust_domain = TrustDomain::parse("example.org").expect("a name");
    Registry {
        expired: BTreeMap::new(),
        server_time: None,
        feed_index: 1,
        skipped: BTreeMap::new(),
        entries: ids.iter().map(|id| ((*id).into(), entry(id, 1))).collect(),
        bundle: Arc::new(Bundle::new(trust_domain)),
        lacks_token_keys: false,
        federated: BTreeMap::new(),
        renewals: BTreeMap::new(),
    }
}

/// An SVID with the time of its renewal and expiry.
fn cached(id: &str, revision: i64, renew_at: i64, expires_at: i64) -> (String, CachedSvid) {
    let entry = entry(id, revision);
    let svid = Svid {
        id: entry.spiffe_id.clone(),
        chain: Vec::new(),
        key: Zeroizing::new(Vec::new()),
        issued_at: 0,
        expires_at,
    };
    let cached = CachedSvid {
        arrival: Arrival::of(&svid),
        svid: Arc::new(svid),
        entry,
        authority: Some("a1".into()),
        renew_at,
        is_saved: false,
        spread: 0.5,
        wanted_at: renew_at,
    };
    (id.into(), cached)
}

fn planned(
    registry: &Registry,
    cached: &BTreeMap<String, CachedSvid>,
    wanted: &[&str],
    cache_max: usize,
) -> (Vec<String>, Option<i64>) {
    let is_wanted = |id: &str| wanted.contains(&id);
    let plan = plan(
        NOW,
        registry,
        cached,
        is_wanted,
        |_| false,
        (cache_max, 500),
    );
    let ids = plan.sign.iter().map(|entry| entry.id.clone());
    (ids.collect(), plan.next_at)
}

#[test]
fn plan_signs_missing_svids_first_then_those_that_expire_first() {
    let registry = registry(&["ahead", "ends-late", "ends-soon", "new", "ended", "good"]);
    let cached = BTreeMap::from([
        cached("ends-late", 1, 900, 3_000),
        cached("ends-soon", 1, 950, 1_100),
        cached("ended", 1, 500, 999),
        cached("good", 1, 1_500, 3_000),
    ]);
    let wanted = ["ends-late", "ends-soon", "new", "ended", "good"];
    let (sign, next_at) = planned(&registry, &cached, &wanted, 10);
    assert_eq!(sign, ["ended", "new", "ends-soon", "ends-late"]);
    assert_eq!(next_at, Some(1_500));
}

#[test]
fn plan_renews_svids_of_one_lifetime_together_unless_a_workload_waits() {
    let arrived = |id, issued_at, renew_at| {
        let (id, mut cached) = cached(id, 1, renew_at, 9_000);
        Arc::make_mut(&mut cached.svid).issued_at = issued_at;
        (id, cached)
    };
    let cached = BTreeMap::from([
        arrived("due", 0, NOW),
        arrived("due-unused", 0, NOW),
        arrived("half-way", 500, 1_500),
        arrived("young", 501, 1_501),
        arrived("longer", 0, 1_900),
    ]);
    let registry = registry(&["due", "due-unused", "half-way", "young", "longer", "late"]);
    let together = ["due", "due-unused", "half-way"];
    assert_eq!(planned(&registry, &cached, &["due"], 9).0, together);
    assert_eq!(planned(&registry, &cached, &[], 9).0, together);
    assert_eq!(
        planned(&registry, &cached, &["due", "late"], 9).0,
        ["late", "due"]
    );
}

#[test]
fn note_wanted_asks_for_a_plan_only_if_an_svid_is_missing_or_due() {
    let registry = registry(&["good", "due", "changed", "missing"]);
    let mut all = BTreeMap::from([
        cached("good", 1, 1_500, 2_000),
        cached("due", 1, NOW, 2_000),
        cached("changed", 0, 1_500, 2_000),
    ]);
    for (id, is_served) in [
        ("good", true),
        ("due", false),
        ("changed", false),
        ("missing", false),
    ] {
        let ids = BTreeSet::from([id.to_owned()]);
        assert_eq!(
            note_wanted(NOW, &registry, &mut all, &ids),
            is_served,
            "{id}"
        );
    }
    assert_eq!(all["good"].wanted_at, NOW);
}

#[test]
fn plan_prefetches_svids_up_to_the_cache_size() {
    let registry = registry(&["a", "b", "c", "late"]);
    let cached = BTreeMap::from([cached("a", 1, 900, 2_000)]);
    assert_eq!(planned(&registry, &cached, &[], 2).0, ["a", "b"]);
    assert_eq!(planned(&registry, &cached, &[], 9).0, ["a", "b", "c"]);
    assert_eq!(planned(&registry, &cached, &["late"], 0).0, ["late"]);
}

#[test]
fn plan_with_a_changed_entry_signs_it_unless_it_was_refused() {
    let registry = registry(&["a", "b"]);
    let cached = BTreeMap::from([cached("a", 0, 1_500, 2_000), cached("b", 1, 1_500, 2_000)]);
    assert_eq!(planned(&registry, &cached, &["a", "b"], 9).0, ["a"]);
    let plan = plan(
        NOW,
        &registry,
        &cached,
        |_| true,
        |entry| entry.id == "a",
        (9, 500),
    );
    assert!(plan.sign.is_empty());
}

#[test]
fn plan_after_an_update_signs_only_if_the_digest_differs() {
    let with = |revision, digest: &[u8]| {
        Arc::new(Entry {
            svid_digest: digest.to_vec(),
            ..Entry::clone(&entry("a", revision))
        })
    };
    let (id, mut svid) = cached("a", 1, 1_500, 2_000);
    svid.entry = with(1, b"old");
    let cached = BTreeMap::from([(id.clone(), svid)]);
    let mut registry = registry(&[]);
    for (digest, signed) in [(&b"old"[..], 0), (b"new", 1), (b"", 1)] {
        registry.entries.insert(id.clone(), with(2, digest));
        assert_eq!(planned(&registry, &cached, &["a"], 9).0.len(), signed);
    }
}

#[test]
fn plan_with_a_renewal_window_never_renews_later() {
    let mut registry = registry(&["a"]);
    let window = |not_before, not_after| RenewalWindow {
        authority_id: "a1".into(),
        not_before,
        not_after,
    };
    let cached = BTreeMap::from([cached("a", 1, 1_500, 2_000)]);
    for ((not_before, not_after), expected) in [
        ((1_100, 1_300), 1_200),
        ((1_400, 9_000), 1_500),
        // An inverted window counts as its start.
        ((1_250, 0), 1_250),
    ] {
        registry
            .renewals
            .insert("a1".into(), window(not_before, not_after));
        assert_eq!(
            planned(&registry, &cached, &["a"], 9),
            (vec![], Some(expected))
        );
    }
}

#[test]
fn due_at_spreads_a_fleet_evenly_over_the_renewal_window() {
    const SECONDS: u32 = 120;
    const FLEET: u32 = 12_000;
    let mut registry = registry(&["a"]);
    let window = RenewalWindow {
        authority_id: "a1".into(),
        not_before: NOW,
        not_after: NOW + i64::from(SECONDS),
    };
    registry.renewals.insert("a1".into(), window);
    let (_, mut cached) = cached("a", 1, 9_000, 18_000);
    let mut each_second = BTreeMap::<i64, u32>::new();
    for document in 0..FLEET {
        // Multiples of the golden ratio instead of random numbers: evenly spread, and the same in
        // each run.
        cached.spread = (f64::from(document) * 0.618_033_988_749_895).fract();
        *each_second.entry(cached.due_at(&registry)).or_default() += 1;
    }
    assert_eq!(each_second.len(), SECONDS as usize);
    let mean = FLEET / SECONDS;
    let peak = each_second.values().max();
    assert!(peak.is_some_and(|peak| peak * 10 <= mean * 11), "{peak:?}");
}

#[test]
fn trim_keeps_wanted_and_recently_used_svids() {
    let registry = registry(&["a", "b", "c", "d"]);
    let mut all = BTreeMap::from([
        cached("a", 1, 1, 2_000),
        cached("b", 1, 2, 2_000),
        cached("c", 1, 3, 2_000),
        cached("gone", 1, 9, 2_000),
    ]);
    trim(&mut all, &registry, |id| id == "a", 2);
    assert_eq!(all.keys().collect::<Vec<_>>(), ["a", "c"]);
    trim(&mut all, &registry, |_| true, 0);
    assert_eq!(all.len(), 2);
}

#[test]
fn serves_no_entry_that_selects_further_processes() {
    let selecting = |selectors: &[&str]| Entry {
        selectors: selectors
            .iter()
            .map(|s| Selector::parse(s).expect("valid"))
            .collect(),
        ..Entry::clone(&entry("a", 2))
    };
    let (_, mut svid) = cached("a", 1, NOW + 10, NOW + 20);
    svid.entry = Arc::new(selecting(&["unix:uid:1"]));
    assert!(!svid.serves(&selecting(&["unix:uid:2"]), NOW));
    assert!(svid.serves(&selecting(&["unix:gid:5", "unix:uid:1"]), NOW));
}

#[test]
fn remove_untrusted_keeps_only_svids_of_roots_in_the_bundle() {
    let mut registry = registry(&["kept", "revoked"]);
    registry.bundle = Arc::clone(&Host::default().snapshot().bundle);
    let mut kept = cached("kept", 1, NOW + 10, NOW + 20);
    kept.1.authority = Some(registry.bundle.x509_authorities[0].authority_id());
    let mut all = BTreeMap::from([kept, cached("revoked", 1, NOW + 10, NOW + 20)]);
    remove_untrusted(&mut all, &registry);
    assert_eq!(Vec::from_iter(all.keys()), ["kept"]);
    assert_eq!(planned(&registry, &all, &[], 10).0, ["revoked"]);
}
