use super::thresholds::LEARNING;
use super::*;

const NOW: i64 = 1_800_000_000;
const LIFE: i64 = 86_400;

fn input(shared: bool) -> PlanInput {
    PlanInput {
        me: 1,
        leader: true,
        token: shared,
        kinds: vec![AuthorityKind::X509, AuthorityKind::Jwt],
        now: NOW,
        time: ClusterTime::steady(NOW * 1_000),
        up_for: 1_000,
        scope_for: 1_000,
        members: Provers {
            seen: [(1, 0), (2, 0), (3, 0)].into(),
            ..Provers::default()
        },
        ..PlanInput::default()
    }
}

fn authority(id: &str, status: AuthorityStatus, proved_by: &[u64]) -> Authority {
    let mut a = Authority {
        id: id.into(),
        kind: AuthorityKind::X509.into(),
        issued_at: NOW - LIFE / 4,
        expires_at: NOW + 3 * LIFE / 4,
        proved_by: proved_by.to_vec(),
        ..Authority::default()
    };
    a.set_status(status);
    a
}

/// Steps for X.509. There is no JWT authority in these tests, and one is begun separately.
fn x509(input: &PlanInput) -> Vec<Step> {
    Slot::of(input, AuthorityKind::X509).steps()
}

fn intent(node: u64, epoch: u64, at: i64) -> KeyIntent {
    KeyIntent {
        slot: "x509".into(),
        epoch,
        node_id: node,
        recorded_at: at,
        ..KeyIntent::default()
    }
}

#[test]
fn plan_shared_key_only_leader_begins() {
    let mut s = input(true);
    assert_eq!(
        x509(&s),
        [Step::Begin {
            kind: AuthorityKind::X509,
            slot: "x509".into(),
            epoch: 1
        }]
    );
    (s.leader, s.me, s.scope_for) = (false, 2, 10);
    assert_eq!(x509(&s), []);
}

#[test]
fn plan_barred_node_begins_no_key() {
    for shared in [true, false] {
        let mut s = input(shared);
        assert!(matches!(x509(&s)[..], [Step::Begin { .. }]));
        s.is_barred = true;
        assert_eq!(x509(&s), []);
    }
}

#[test]
fn plan_leader_begins_no_key_others_do_in_turn() {
    let begins = |me: u64, scope_for: i64, s: &PlanInput| {
        let s = PlanInput {
            me,
            scope_for,
            leader: false,
            ..s.clone()
        };
        !x509(&s).is_empty()
    };
    // There has never been an authority; node 1 leads.
    let mut s = input(true);
    assert!(!begins(2, 34, &s));
    assert!(begins(2, 35, &s));
    assert!(!begins(3, 39, &s));
    assert!(begins(3, 40, &s));
    s.members.seen.insert(1, 6);
    assert!(begins(2, 30, &s), "nobody is before it");
    // An intent was cancelled: the waiting time counts from there.
    s = input(true);
    s.intents = vec![intent(0, 1, NOW - 34)];
    assert!(!begins(2, 1_000, &s));
    s.intents = vec![intent(0, 1, NOW - 35)];
    assert!(begins(2, 1_000, &s));
    // The successor of the active authority is due.
    let mut s = late(LIFE / 2);
    assert!(!begins(2, 1_000, &s));
    s.now += 34;
    assert!(!begins(2, 1_000, &s));
    s.now += 1;
    assert!(begins(2, 1_000, &s));
}

#[test]
fn plan_jwt_disabled_makes_no_jwt_authority() {
    let mut s = input(true);
    let kinds = |s: &PlanInput| {
        plan(s)
            .into_iter()
            .map(|step| match step {
                Step::Begin { kind, .. } => kind,
                other => panic!("{other:?}"),
            })
            .collect::<Vec<_>>()
    };
    assert_eq!(kinds(&s), [AuthorityKind::X509, AuthorityKind::Jwt]);
    s.kinds = vec![AuthorityKind::X509];
    assert_eq!(kinds(&s), [AuthorityKind::X509]);
}

#[test]
fn plan_closed_intent_begins_next_epoch() {
    let mut s = input(true);
    s.intents = vec![intent(0, 4, 0)];
    assert_eq!(
        x509(&s),
        [Step::Begin {
            kind: AuthorityKind::X509,
            slot: "x509".into(),
            epoch: 5
        }]
    );
}

#[test]
fn plan_open_intent_is_abandoned_only_if_its_node_is_gone() {
    let mut s = input(true);
    s.intents = vec![intent(1, 1, 0)];
    assert!(matches!(x509(&s)[..], [Step::Make { .. }]));
    let abandon = Step::Abandon {
        slot: "x509".into(),
        epoch: 1,
    };
    s.intents = vec![intent(2, 1, NOW - 600)];
    assert_eq!(x509(&s), [], "node 2 is here");
    s.intents = vec![intent(2, 1, NOW - 601)];
    assert_eq!(x509(&s).first(), Some(&abandon), "and cannot make it");
    s.members.seen.insert(2, 6);
    s.intents = vec![intent(2, 1, NOW - 31)];
    assert_eq!(x509(&s), [abandon]);
    s.intents = vec![intent(2, 1, s.now - 5)];
    assert_eq!(x509(&s), [], "it may come back");
    s.leader = false;
    s.intents = vec![intent(2, 1, 0)];
    assert_eq!(x509(&s), [], "not the leader");
}

#[test]
fn plan_first_authority_activates_after_proofs_or_delay() {
    let first = |proved_by: &[u64], made_ago: i64| Authority {
        issued_at: NOW - 10 - made_ago,
        ..authority("a", AuthorityStatus::Prepared, proved_by)
    };
    let mut s = input(true);
    s.usable = ["a".to_owned()].into();
    let mut of = |authority: Authority| {
        s.authorities = vec![authority];
        x509(&s)
    };
    assert_eq!(of(first(&[1, 2], 4)), []);
    assert_eq!(of(first(&[1, 2, 3], 0)), [activate("a")]);
    assert_eq!(
        of(first(&[1, 2], 5)),
        [activate("a")],
        "node 3 may have no token"
    );
    s.members.seen.insert(3, 601);
    s.authorities = vec![first(&[1, 2], 0)];
    assert_eq!(
        x509(&s),
        [activate("a")],
        "a member that is away does not block"
    );
}

#[test]
fn plan_after_restart_proves_again() {
    let mut s = input(true);
    s.authorities = vec![authority("a", AuthorityStatus::Active, &[1, 2, 3])];
    assert_eq!(
        x509(&s),
        [Step::Prove {
            kind: AuthorityKind::X509,
            id: "a".into()
        }]
    );
}

#[test]
fn plan_token_unavailable_begins_no_shared_key() {
    let mut s = input(true);
    s.authorities = vec![authority("a", AuthorityStatus::Active, &[1, 2, 3])];
    assert!(
        x509(&s)
            .iter()
            .all(|step| !matches!(step, Step::Begin { .. }))
    );
}

#[test]
fn plan_own_key_kept_after_restart_is_proved() {
    let mut s = input(false);
    s.leader = false;
    let mut kept = authority("a", AuthorityStatus::Active, &[1]);
    kept.node_id = 1;
    s.authorities = vec![kept];
    let prove = Step::Prove {
        kind: AuthorityKind::X509,
        id: "a".into(),
    };
    assert_eq!(x509(&s), [prove]);
    s.usable = ["a".to_owned()].into();
    assert_eq!(x509(&s), []);
}

#[test]
fn plan_own_key_lost_begins_new_one_only_for_keys_in_memory() {
    let mut s = input(false);
    s.leader = false;
    s.lost = ["a".to_owned()].into();
    let mut lost = authority("a", AuthorityStatus::Active, &[1]);
    lost.node_id = 1;
    s.authorities = vec![lost.clone()];
    assert_eq!(x509(&s), [], "a person decides");
    lost.backend = "memory".into();
    s.authorities = vec![lost.clone()];
    let begin = Step::Begin {
        kind: AuthorityKind::X509,
        slot: "x509/node-1".into(),
        epoch: 1,
    };
    assert_eq!(x509(&s), std::slice::from_ref(&begin), "nothing to prove");
    let mut fresh = authority("b", AuthorityStatus::Prepared, &[1]);
    fresh.node_id = 1;
    s.authorities = vec![lost, fresh];
    s.usable = ["b".to_owned()].into();
    assert!(x509(&s).contains(&Step::Activate {
        kind: AuthorityKind::X509,
        id: "b".into()
    }));
    assert!(!x509(&s).contains(&begin));
}

#[test]
fn plan_tainted_or_expired_authority_is_replaced() {
    let mut s = input(true);
    let mut tainted = authority("a", AuthorityStatus::Active, &[1, 2, 3]);
    tainted.tainted = true;
    let mut expired = authority("b", AuthorityStatus::Active, &[1, 2, 3]);
    expired.expires_at = s.now;
    s.authorities = vec![tainted, expired];
    assert!(matches!(x509(&s)[..], [Step::Begin { .. }]));
}

fn begin(epoch: u64) -> Step {
    Step::Begin {
        kind: AuthorityKind::X509,
        slot: "x509".into(),
        epoch,
    }
}

fn activate(id: &str) -> Step {
    Step::Activate {
        kind: AuthorityKind::X509,
        id: id.into(),
    }
}

/// An authority has been active for long; this many seconds are left of its day.
fn late(left: i64) -> PlanInput {
    let mut s = input(true);
    let mut active = authority("a", AuthorityStatus::Active, &[1, 2, 3]);
    active.issued_at = NOW + left - LIFE;
    active.expires_at = NOW + left;
    s.usable = ["a".into(), "b".into()].into();
    s.authorities = vec![active];
    s
}

fn add_next(s: &mut PlanInput, proved_by: &[u64], made_ago: i64) {
    let mut next = authority("b", AuthorityStatus::Prepared, proved_by);
    next.epoch = 1;
    next.issued_at = NOW - made_ago;
    next.expires_at = next.issued_at + LIFE;
    s.authorities.push(next);
}

#[test]
fn plan_half_of_lifetime_begins_one_successor() {
    assert_eq!(x509(&late(LIFE / 2 + 1)), []);
    let mut s = late(LIFE / 2);
    assert_eq!(x509(&s), [begin(1)]);
    s.leader = false;
    assert_eq!(x509(&s), [], "not the leader");
    s.leader = true;
    add_next(&mut s, &[1, 2, 3], 0);
    assert_eq!(x509(&s), []);
}

#[test]
fn plan_sixth_of_lifetime_left_activates_proved_successor() {
    let ready = |left, proved_by: &[u64]| {
        let mut s = late(left);
        add_next(&mut s, proved_by, LIFE / 3);
        s
    };
    assert_eq!(x509(&ready(LIFE / 6 + 1, &[1, 2, 3])), []);
    let mut s = ready(LIFE / 6, &[1, 2, 3]);
    assert_eq!(x509(&s), [activate("b")]);
    s.leader = false;
    assert_eq!(x509(&s), [], "not the leader");
    s.leader = true;
    s.up_for = 4;
    s.members.seen = [(1, 0)].into();
    assert_eq!(x509(&s), [], "who has just started has seen nobody yet");
    let mut s = ready(LIFE / 6, &[1, 2]);
    assert_eq!(x509(&s), []);
    s.members.seen.insert(3, 601);
    assert_eq!(x509(&s), [activate("b")], "a dead node blocks nothing");
}

#[test]
fn plan_successor_unknown_to_agents_waits() {
    let after = |left, made_ago| {
        let mut s = late(left);
        add_next(&mut s, &[1, 2, 3], made_ago);
        x509(&s)
    };
    // A certificate is backdated by ten seconds.
    assert_eq!(after(100, 24), []);
    assert_eq!(after(100, 25), [activate("b")]);
    assert_eq!(after(1, 10), []);
    assert_eq!(after(0, 10), [activate("b")]);
}

#[test]
fn plan_expired_authority_successor_needs_one_proof() {
    let mut s = late(1);
    add_next(&mut s, &[1, 2], 100);
    assert_eq!(x509(&s), []);
    let missing = |s: &PlanInput| overdue(s, AuthorityKind::X509).map(|o| o.missing);
    assert_eq!(missing(&s), Some(Missing::Proofs([3].into())));
    let mut s = late(0);
    add_next(&mut s, &[1, 2], 100);
    assert_eq!(x509(&s), [activate("b")]);
    s.members.seen = [(1, 6), (2, 6), (3, 0)].into();
    assert_eq!(x509(&s), [], "nobody that can is there");
}

#[test]
fn overdue_without_successor_is_reported() {
    let missing = |s: &PlanInput| overdue(s, AuthorityKind::X509).map(|o| o.missing);
    assert_eq!(missing(&late(LIFE / 6 + 1)), None);
    let mut s = late(LIFE / 6);
    assert_eq!(missing(&s), Some(Missing::Successor));
    s.leader = false;
    assert_eq!(missing(&s), None, "the leader's business");
    s.leader = true;
    add_next(&mut s, &[1, 2, 3], 0);
    assert_eq!(missing(&s), None, "it only waits for agents");
    assert_eq!(missing(&late(-5)), Some(Missing::Successor));
}

#[test]
fn plan_own_keys_each_node_rotates() {
    let mut s = late(LIFE / 2);
    (s.token, s.leader, s.up_for) = (false, false, 0);
    s.authorities[0].node_id = 1;
    let begin = Step::Begin {
        kind: AuthorityKind::X509,
        slot: "x509/node-1".into(),
        epoch: 1,
    };
    assert_eq!(x509(&s), [begin]);
    let mut s = late(LIFE / 6);
    (s.token, s.leader) = (false, false);
    add_next(&mut s, &[1], 100);
    for authority in &mut s.authorities {
        authority.node_id = 1;
    }
    assert_eq!(x509(&s), [activate("b")]);
    s.me = 2;
    s.usable = BTreeSet::new();
    s.intents = vec![intent(0, 1, 0)];
    let other = x509(&s);
    assert!(matches!(&other[..], [Step::Begin { slot, .. }] if slot == "x509/node-2"));
}

#[test]
fn plan_authority_from_the_future_is_replaced() {
    let mut s = late(LIFE);
    assert_eq!(x509(&s), []);
    s.now -= 61;
    assert_eq!(x509(&s), [begin(1)]);
}

#[test]
fn plan_prunes_expired_authorities_except_last_root() {
    let pruned = |s: &PlanInput| {
        let steps = plan(s).into_iter().filter_map(|step| match step {
            Step::Prune { authorities } => Some(authorities.into_iter().map(|a| a.id)),
            _ => None,
        });
        steps.flatten().collect::<Vec<_>>()
    };
    let ended = |id: &str, node_id, status, ago| Authority {
        node_id,
        expires_at: NOW - ago,
        ..authority(id, status, &[])
    };
    let mut s = late(LIFE);
    s.authorities.extend([
        ended("old", 0, AuthorityStatus::Old, LIFE),
        ended("later", 0, AuthorityStatus::Old, LIFE - 1),
        ended("removed", 9, AuthorityStatus::Active, LIFE),
        ended("revoked", 0, AuthorityStatus::Revoked, LIFE),
    ]);
    assert_eq!(pruned(&s), ["old", "removed", "revoked"]);
    s.leader = false;
    assert_eq!(pruned(&s), [""; 0], "not the leader");
    s.leader = true;
    s.authorities.retain(|a| a.id != "a" && a.id != "later");
    assert_eq!(pruned(&s), [""; 0], "no root would be left");
    s.authorities
        .push(ended("b", 0, AuthorityStatus::Revoked, 0));
    assert_eq!(pruned(&s), [""; 0], "a revoked one is no root");
    // A key of the other kind does not count either.
    let mut key = ended("key", 0, AuthorityStatus::Active, -LIFE);
    key.kind = AuthorityKind::Jwt.into();
    s.authorities.push(key);
    assert_eq!(pruned(&s), [""; 0]);
}

/// An authority below an upstream CA, after a quarter of its lifetime.
fn below(id: &str, status: AuthorityStatus) -> Authority {
    Authority {
        upstream_root: "root".into(),
        ..authority(id, status, &[1, 2, 3])
    }
}

#[test]
fn plan_upstream_root_tainted_replaces_authority() {
    let mut s = input(true);
    s.upstream = true;
    s.usable = ["old".to_owned(), "new".to_owned()].into();
    s.authorities = vec![below("old", AuthorityStatus::Active)];
    assert_eq!(x509(&s), []);
    s.authorities[0].upstream_tainted = true;
    assert!(matches!(x509(&s)[..], [Step::Begin { .. }]));

    // Agents receive the new root first.
    let mut next = below("new", AuthorityStatus::Prepared);
    next.issued_at = NOW - 10;
    s.authorities.push(next);
    s.now = NOW + LEARNING - 1;
    assert_eq!(x509(&s), []);
    s.now = NOW + LEARNING;
    let activate = Step::Activate {
        kind: AuthorityKind::X509,
        id: "new".into(),
    };
    assert_eq!(x509(&s), [activate]);

    // One whose own upstream root is tainted replaces nothing.
    s.authorities[1].upstream_tainted = true;
    assert!(matches!(x509(&s)[..], [Step::Begin { .. }]));
}

#[test]
fn plan_authority_from_before_a_restore_rotates() {
    let mut s = input(true);
    (s.upstream, s.usable) = (true, ["a".to_owned()].into());
    s.authorities = vec![below("a", AuthorityStatus::Active)];
    assert_eq!(x509(&s), []);
    s.of_past_epoch = ["a".to_owned()].into();
    assert!(matches!(x509(&s)[..], [Step::Begin { .. }]));
}

#[test]
fn plan_upstream_added_or_removed_rotates() {
    let mut s = input(true);
    s.usable = ["a".to_owned()].into();
    s.authorities = vec![authority("a", AuthorityStatus::Active, &[1, 2, 3])];
    assert_eq!(x509(&s), []);
    s.upstream = true;
    assert!(matches!(x509(&s)[..], [Step::Begin { .. }]));
    s.authorities = vec![below("a", AuthorityStatus::Active)];
    assert_eq!(x509(&s), []);
    s.upstream = false;
    assert!(matches!(x509(&s)[..], [Step::Begin { .. }]));
}

#[test]
fn plan_upstream_unreachable_leaves_key_to_others() {
    let mut s = input(true);
    (s.upstream, s.upstream_away) = (true, true);
    s.intents = vec![intent(1, 1, NOW - 30)];
    assert!(matches!(x509(&s)[..], [Step::Make { .. }]));
    s.intents = vec![intent(1, 1, NOW - 31)];
    assert!(matches!(x509(&s)[..], [Step::Abandon { .. }]));
    s.upstream_away = false;
    assert!(matches!(x509(&s)[..], [Step::Make { .. }]));
}

/// A rotation has run for so many seconds in a cluster with keys in files, and node 1 has announced its key at once.
fn rotating(seconds: i64) -> PlanInput {
    let mut s = late(LIFE - 100);
    (s.scope, s.token, s.copies) = (AuthorityScope::Copied, false, true);
    let active = &mut s.authorities[0];
    (active.slot, active.backend) = ("x509".into(), "disk".into());
    active.compromised = true;
    s.rotation_for = Some(seconds);
    s.intents = vec![intent(1, 1, NOW - seconds)];
    s
}

#[test]
fn plan_key_file_cannot_be_written_leaves_key_to_others() {
    let failing = |seconds| PlanInput {
        failed_epochs: [("x509".to_owned(), 1)].into(),
        ..rotating(seconds)
    };
    assert!(matches!(x509(&failing(30))[..], [Step::Make { .. }]));
    assert!(matches!(x509(&failing(31))[..], [Step::Abandon { .. }]));
    let mut alone = failing(31);
    alone.members.seen = [(1, 0), (2, 60)].into();
    assert!(matches!(x509(&alone)[..], [Step::Make { .. }]));

    // It tries again after the others.
    for (seconds, expected) in [(44, vec![]), (45, vec![begin(2)])] {
        let mut s = failing(seconds);
        s.intents[0].node_id = 0;
        assert_eq!(x509(&s), expected);
    }
    // The failure is forgotten once the slot has a newer authority.
    let mut s = failing(0);
    s.authorities[0].epoch = 2;
    s.intents = vec![intent(0, 2, NOW)];
    assert_eq!(x509(&s), [begin(3)]);
}

#[test]
fn plan_rotation_without_a_key_of_the_leader_others_begin_in_turn() {
    let begins = |me, seconds| {
        let mut s = rotating(seconds);
        (s.me, s.leader) = (me, false);
        s.intents = vec![intent(0, 1, NOW - 1_000)];
        x509(&s) == [begin(2)]
    };
    assert_eq!([34, 35].map(|seconds| begins(2, seconds)), [false, true]);
    assert_eq!([39, 40].map(|seconds| begins(3, seconds)), [false, true]);
}

#[test]
fn stalled_successor_missing_or_unproved_for_a_minute_is_reported() {
    let missing = |s: &PlanInput| stalled(s, AuthorityKind::X509).map(|late| late.missing);
    let mut s = input(true);
    s.authorities = vec![authority("a", AuthorityStatus::Active, &[1, 2, 3])];
    s.now = prepare_at(&s.authorities[0]) + 59;
    assert_eq!(missing(&s), None);
    s.now += 1;
    assert_eq!(missing(&s), Some(Missing::Successor));
    s.authorities.push(Authority {
        issued_at: s.now,
        ..authority("b", AuthorityStatus::Prepared, &[1])
    });
    assert_eq!(missing(&s), None);
    s.now += 70;
    s.members.seen.insert(3, 6);
    assert_eq!(missing(&s), Some(Missing::Proofs([2].into())));
    s.leader = false;
    assert_eq!(missing(&s), None);
}

#[test]
fn plan_clocks_behind_the_cluster_keeps_the_authority_until_the_time_is_set() {
    let mut s = input(true);
    s.authorities = vec![Authority {
        slot: "x509".into(),
        ..authority("a", AuthorityStatus::Active, &[1, 2, 3])
    }];
    s.now -= 400 * LIFE;
    assert_eq!(x509(&s), []);
    s.time = ClusterTime::steady(s.now * 1_000);
    assert!(matches!(x509(&s)[..], [Step::Begin { .. }]));
}
