use super::*;

const MS: Duration = Duration::from_millis(1);

fn address(n: u8) -> Address {
    std::net::SocketAddr::from(([10, 0, 0, n], 8081)).into()
}

fn addresses(ns: &[u8]) -> BTreeSet<Address> {
    ns.iter().map(|n| address(*n)).collect()
}

/// Members 1 to 3, and the current time.
fn three() -> (Balancer, Instant) {
    let now = Instant::now();
    let mut nodes = Balancer::new();
    nodes.set(&addresses(&[1, 2, 3]), &addresses(&[]), now);
    (nodes, now)
}

/// A random number generator with a fixed seed.
fn dice() -> impl FnMut(usize) -> usize {
    let mut state = 7_u64;
    move |bound| {
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        usize::try_from(state >> 33).expect("31 bits fit") % bound
    }
}

/// Makes calls one after another, each with the latency `took`. Returns the number of calls per
/// node.
fn calls(
    nodes: &mut Balancer,
    now: &mut Instant,
    times: usize,
    took: impl Fn(&Address) -> Duration,
) -> BTreeMap<Address, usize> {
    let mut dice = dice();
    let mut went = BTreeMap::new();
    for _ in 0..times {
        let address = nodes.pick(*now, &[], &mut dice).expect("a node");
        let ticket = nodes.begin(address.clone(), *now);
        *now += took(&address);
        nodes.end(&ticket, Outcome::Answered, *now, 0.5);
        *went.entry(address).or_default() += 1;
    }
    went
}

fn fail(nodes: &mut Balancer, address: &Address, now: Instant) {
    let ticket = nodes.begin(address.clone(), now);
    nodes.end(&ticket, Outcome::Failed, now, 1.0);
}

#[test]
fn pick_with_similar_latencies_spreads_calls_evenly() {
    let (mut nodes, mut now) = three();
    let went = calls(&mut nodes, &mut now, 3_000, |address| {
        MS * if *address == self::address(1) { 1 } else { 40 }
    });
    for count in went.values() {
        assert!((900..1_100).contains(count), "{went:?}");
    }
}

#[test]
fn pick_sends_few_calls_to_a_slow_node_until_it_recovers() {
    let (mut nodes, mut now) = three();
    let slow = address(2);
    let took = |address: &Address| MS * if *address == slow { 2_000 } else { 10 };
    let went = calls(&mut nodes, &mut now, 3_000, took);
    assert!((1..100).contains(&went[&slow]), "{went:?}");
    now += LATENCY_HALF_LIFE * 10;
    let went = calls(&mut nodes, &mut now, 3_000, |_| MS);
    assert!(went[&slow] > 900, "{went:?}");
}

#[test]
fn pick_skips_a_node_with_many_calls_in_flight() {
    let (mut nodes, now) = three();
    let _busy: Vec<_> = (0..3).map(|_| nodes.begin(address(1), now)).collect();
    let mut dice = dice();
    for _ in 0..100 {
        assert_ne!(nodes.pick(now, &[], &mut dice), Some(address(1)));
    }
}

#[test]
fn failed_node_is_excluded_for_growing_times_then_probed_by_one_call() {
    let (mut nodes, now) = three();
    let lost = address(3);
    let mut at = now;
    for pause in [1, 2, 4, 8, 8] {
        fail(&mut nodes, &lost, at);
        let back = at + Duration::from_secs(pause);
        let asked = [address(1), address(2)];
        let others = |nodes: &Balancer, at| nodes.nodes[&lost].is_available(at);
        assert!(!others(&nodes, back - MS), "{pause}");
        assert!(others(&nodes, back), "{pause}");
        // It is still used if no other node is left.
        assert_eq!(nodes.pick(at, &asked, |_| 0), Some(lost.clone()));
        at = back;
    }
    let trial = nodes.begin(lost.clone(), at);
    assert!(!nodes.nodes[&lost].is_available(at), "one at a time");
    nodes.end(&trial, Outcome::Answered, at, 0.5);
    let went = calls(&mut nodes, &mut at, 300, |_| MS);
    assert!((80..120).contains(&went[&lost]), "{went:?}");
}

#[test]
fn end_of_calls_that_failed_together_counts_one_failure() {
    let (mut nodes, now) = three();
    let tickets: Vec<_> = (0..9).map(|_| nodes.begin(address(1), now)).collect();
    for ticket in &tickets {
        nodes.end(ticket, Outcome::Failed, now, 1.0);
    }
    assert!(nodes.nodes[&address(1)].is_available(now + EXCLUSION_FIRST));
}

#[test]
fn pick_skips_nodes_that_requested_a_pause() {
    let (mut nodes, now) = three();
    let pause = Duration::from_secs(5);
    for n in 1..=3 {
        assert_eq!(nodes.next_available_at(now), now);
        let ticket = nodes.begin(address(n), now);
        let earlier = nodes.begin(address(n), now);
        nodes.end(&ticket, Outcome::Busy(pause * n.into()), now, 0.5);
        nodes.end(&earlier, Outcome::Answered, now, 0.5);
    }
    assert_eq!(nodes.pick(now, &[], |_| 0), None);
    assert_eq!(nodes.next_available_at(now), now + pause);
    assert_eq!(nodes.pick(now + pause, &[], |_| 0), Some(address(1)));
}

#[test]
fn pick_without_available_members_returns_a_configured_node() {
    let (mut nodes, now) = three();
    nodes.set(&addresses(&[1, 2]), &addresses(&[2, 9]), now);
    let mut dice = dice();
    for _ in 0..100 {
        assert_ne!(nodes.pick(now, &[], &mut dice), Some(address(9)));
    }
    assert_eq!(
        nodes.pick(now, &[address(1), address(2)], &mut dice),
        Some(address(9))
    );
    fail(&mut nodes, &address(1), now);
    fail(&mut nodes, &address(2), now);
    assert_eq!(nodes.pick(now, &[], &mut dice), Some(address(9)));
    // The last call of a removed node has no effect.
    let ticket = nodes.begin(address(9), now);
    nodes.set(&addresses(&[1]), &addresses(&[]), now);
    nodes.end(&ticket, Outcome::Failed, now, 0.5);
    assert!(!nodes.has(&address(9)));
}

#[test]
fn may_hedge_is_limited_unless_the_node_failed_before() {
    let (mut nodes, mut now) = three();
    let silent = [address(1)];
    let allowed = (0..10).filter(|_| nodes.may_hedge(&silent)).count();
    assert_eq!(allowed, 3);
    calls(&mut nodes, &mut now, 11, |_| MS);
    assert!(nodes.may_hedge(&silent));
    assert!(!nodes.may_hedge(&silent));
    fail(&mut nodes, &address(1), now);
    assert!((0..10).all(|_| nodes.may_hedge(&silent)));
}

/// Members from 1 on, each with its region and its round trip in milliseconds.
fn located(region: Option<&str>, members: &[(&str, u32)]) -> (Balancer, Instant) {
    let now = Instant::now();
    let mut nodes = Balancer::new();
    let preference = region.map_or(Preference::Nearest, |r| Preference::Region(r.into()));
    nodes.set_preference(preference, now);
    let numbers: Vec<u8> = (1..).take(members.len()).collect();
    nodes.set(&addresses(&numbers), &addresses(&[]), now);
    for (n, (region, ms)) in (1..).zip(members) {
        let location = Location {
            region: (*region).into(),
            distance: MS * *ms,
        };
        nodes.located(&address(n), Some(location));
    }
    (nodes, now)
}

/// Checks that calls at `now` go to exactly these members, in equal shares.
#[track_caller]
fn assert_shared_by(nodes: &Balancer, now: Instant, members: &[u8]) {
    let (mut dice, mut went) = (dice(), BTreeMap::<_, usize>::new());
    for _ in 0..1_000 * members.len() {
        let address = nodes.pick(now, &[], &mut dice).expect("a node");
        *went.entry(address).or_default() += 1;
    }
    assert!(went.keys().eq(&addresses(members)), "{went:?}");
    assert!(went.values().all(|n| (900..1_100).contains(n)), "{went:?}");
}

#[test]
fn pick_with_a_region_spreads_over_its_nodes_whatever_their_distance() {
    let (nodes, now) = located(Some("eu"), &[("us", 1), ("eu", 2), ("eu", 30), ("", 1)]);
    assert_shared_by(&nodes, now, &[2, 3]);
    assert_eq!(nodes.region_problem(), None);
}

#[test]
fn pick_without_a_region_spreads_over_the_clearly_nearer_nodes() {
    for (distances, near) in [
        ([150, 150, 1, 150], &[3][..]),
        ([1, 9, 3, 20], &[1, 2, 3]),
        ([80, 100, 120, 250], &[1, 2, 3]),
        ([150, 151, 149, 160], &[1, 2, 3, 4]),
    ] {
        let (nodes, now) = located(None, &distances.map(|ms| ("eu", ms)));
        assert_shared_by(&nodes, now, near);
    }
}

#[test]
fn pick_with_a_region_that_no_node_reports_uses_the_nearest_and_names_the_problem() {
    let (nodes, now) = located(Some("eu"), &[("", 150), ("", 1), ("us", 2)]);
    assert_shared_by(&nodes, now, &[2, 3]);
    let problem = nodes.region_problem().expect("a problem");
    assert_eq!(problem, "no node that answers is in region \"eu\"");
}

#[test]
fn pick_leaves_a_failed_or_busy_region_for_the_next_nearest_and_returns() {
    for outcome in [Outcome::Failed, Outcome::Busy(EXCLUSION_FIRST)] {
        let members = [("eu", 1), ("eu", 1), ("us", 80), ("ap", 250)];
        let (mut nodes, now) = located(Some("eu"), &members);
        for (lost, left) in [(1, 2), (2, 3)] {
            assert_eq!(nodes.region_problem(), None);
            let ticket = nodes.begin(address(lost), now);
            nodes.end(&ticket, outcome, now, 1.0);
            nodes.located(&address(lost), None);
            assert_shared_by(&nodes, now, &[left]);
        }
        assert!(nodes.region_problem().is_some());
        let mut later = now + EXCLUSION_FIRST;
        calls(&mut nodes, &mut later, 20, |_| MS);
        assert_shared_by(&nodes, later, &[1, 2]);
        assert_eq!(nodes.region_problem(), None);
    }
}

#[test]
fn pick_leaves_a_slow_region_until_it_recovers() {
    let (mut nodes, mut now) = located(Some("eu"), &[("eu", 1), ("us", 100)]);
    let took = |node: &Address| MS * if *node == address(1) { 900 } else { 100 };
    let went = calls(&mut nodes, &mut now, 1_000, took);
    assert!((1..100).contains(&went[&address(1)]), "{went:?}");
    now += LATENCY_HALF_LIFE * 2;
    assert_shared_by(&nodes, now, &[1]);
}

#[test]
fn pick_keeps_a_burst_of_calls_near() {
    let (mut nodes, now) = located(None, &[("", 1), ("", 30)]);
    let _burst: Vec<_> = (0..50).map(|_| nodes.begin(address(1), now)).collect();
    assert_shared_by(&nodes, now, &[1]);
}

#[test]
fn wait_for_locations_ends_when_all_nodes_were_asked_or_after_a_limit() {
    let (mut nodes, now) = three();
    assert_eq!(nodes.wait_for_locations(now), None, "no preference");
    let now = now + Duration::from_secs(60);
    nodes.set_preference(Preference::Nearest, now);
    let until = nodes.wait_for_locations(now).expect("waits");
    assert_eq!(nodes.wait_for_locations(until), None);
    for node in nodes.to_locate() {
        assert_eq!(nodes.wait_for_locations(now), Some(until));
        nodes.located(&node, None);
    }
    assert_eq!(nodes.wait_for_locations(now), None);
    assert_shared_by(&nodes, now, &[1, 2, 3]);
}

#[test]
fn to_locate_omits_fallbacks_and_a_single_node_without_a_region() {
    let (mut nodes, now) = located(None, &[("", 1)]);
    nodes.set(&addresses(&[1]), &addresses(&[9]), now);
    assert_eq!(nodes.to_locate(), addresses(&[1]), "it may be unreachable");
    nodes.set(&addresses(&[1]), &addresses(&[1]), now);
    assert!(nodes.to_locate().is_empty());
    nodes.set_preference(Preference::Region("eu".into()), now);
    assert_eq!(nodes.to_locate(), addresses(&[1]));
}

#[test]
fn pick_behind_a_load_balancer_skips_members_until_one_is_located() {
    let (mut nodes, mut now) = three();
    nodes.set(&addresses(&[1, 2, 3]), &addresses(&[9]), now);
    for member in addresses(&[1, 2, 3]) {
        nodes.located(&member, None);
    }
    now += 10 * EXCLUSION_MAX;
    assert_eq!(nodes.pick(now, &[], dice()), Some(address(9)));
    assert!(nodes.pick(now, &[address(9)], dice()).is_some());
    let location = Location {
        region: String::new(),
        distance: MS,
    };
    nodes.located(&address(2), Some(location));
    assert_eq!(nodes.pick(now, &[], dice()), Some(address(2)));
}

#[test]
fn pick_impaired_node_only_if_no_other_answers() {
    let (mut nodes, now) = located(Some("eu"), &[("eu", 1), ("us", 80)]);
    nodes.set_impaired(&address(1), true);
    assert_shared_by(&nodes, now, &[2]);
    assert!(
        nodes.needs_check(&address(1), &address(2)),
        "it may recover"
    );
    assert_eq!(nodes.pick(now, &[address(2)], dice()), Some(address(1)));
    fail(&mut nodes, &address(2), now);
    assert_shared_by(&nodes, now, &[1]);
}

#[test]
fn pick_returns_the_watched_node_unless_it_is_slow_impaired_or_failed() {
    let (mut nodes, mut now) = three();
    let watched = address(2);
    nodes.set_watched(Some(watched.clone()));
    let _burst: Vec<_> = (0..9).map(|_| nodes.begin(watched.clone(), now)).collect();
    assert_shared_by(&nodes, now, &[2]);
    let hedge = nodes.pick(now, std::slice::from_ref(&watched), dice());
    assert!(hedge.is_some_and(|other| other != watched));

    calls(&mut nodes, &mut now, 1, |_| MS * 900);
    assert_shared_by(&nodes, now, &[1, 3]);
    now += LATENCY_HALF_LIFE * 3;
    assert_shared_by(&nodes, now, &[2]);

    nodes.note_heartbeat(&watched, true);
    assert_shared_by(&nodes, now, &[1, 3]);
    nodes.note_heartbeat(&watched, false);
    assert_shared_by(&nodes, now, &[2]);

    fail(&mut nodes, &watched, now);
    assert_shared_by(&nodes, now, &[1, 3]);
}

#[test]
fn choose_next_watched_spreads_agents_evenly_and_binds_no_other_client() {
    let (mut nodes, now) = three();
    nodes.choose_next_watched(now, dice());
    assert_shared_by(&nodes, now, &[1, 2, 3]);
    let (mut dice, mut went) = (dice(), BTreeMap::<_, usize>::new());
    for _ in 0..3_000 {
        nodes.set_watched(Some(address(1)));
        nodes.choose_next_watched(now, &mut dice);
        *went.entry(nodes.watched.clone()).or_default() += 1;
    }
    assert!(went.values().all(|n| (900..1_100).contains(n)), "{went:?}");
}

#[test]
fn needs_check_of_the_watched_node_only_without_heartbeats() {
    let (mut nodes, _) = three();
    let (watched, other) = (address(1), address(2));
    nodes.set_watched(Some(watched.clone()));
    assert!(nodes.needs_check(&watched, &watched));
    nodes.note_heartbeat(&watched, true);
    assert!(!nodes.needs_check(&watched, &watched));
    assert!(nodes.needs_check(&other, &other));
    nodes.set_watched(None);
    assert!(nodes.needs_check(&watched, &other), "it may recover");
}

#[test]
fn has_nearer_than_counts_failed_nodes_of_the_region() {
    let (mut nodes, now) = located(Some("eu"), &[("eu", 1), ("eu", 30), ("us", 2)]);
    for own in addresses(&[1, 2]) {
        fail(&mut nodes, &own, now);
        nodes.located(&own, None);
    }
    let is_detour = [1, 2, 3, 4].map(|n| nodes.has_nearer_than(&address(n)));
    assert_eq!(is_detour, [false, false, true, true], "4 is no member");
}

#[test]
fn has_nearer_than_a_load_balancer_only_if_a_member_answers() {
    let (mut nodes, now) = three();
    nodes.set(&addresses(&[1, 2, 3]), &addresses(&[9]), now);
    assert!(nodes.has_nearer_than(&address(9)));
    for member in addresses(&[1, 2, 3]) {
        nodes.located(&member, None);
    }
    assert!(!nodes.has_nearer_than(&address(9)));
}
