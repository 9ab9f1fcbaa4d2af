use super::*;

const NOW: i64 = 1_800_000_000;
const LIFE: i64 = 86_400;
/// An authority of this age is known to agents.
const KNOWN: i64 = 25;

/// Node 1 leads; all nodes have a token.
fn input(scope: AuthorityScope) -> PlanInput {
    PlanInput {
        me: 1,
        leader: true,
        scope,
        token: true,
        kinds: vec![AuthorityKind::X509],
        now: NOW,
        up_for: 1_000,
        scope_for: 10,
        members: Provers {
            seen: [(1, 0), (2, 0), (3, 0)].into(),
            ..Provers::default()
        },
        ..PlanInput::default()
    }
}

fn authority(node_id: u64, status: AuthorityStatus, age: i64, proved_by: &[u64]) -> Authority {
    let id = format!("{node_id}-{status:?}");
    let mut a = Authority {
        id,
        kind: AuthorityKind::X509.into(),
        node_id,
        slot: slot(AuthorityKind::X509, (node_id != 0).then_some(node_id)),
        issued_at: NOW - age,
        expires_at: NOW - age + LIFE,
        proved_by: proved_by.to_vec(),
        ..Authority::default()
    };
    a.set_status(status);
    a
}

fn with(scope: AuthorityScope, authorities: Vec<Authority>) -> PlanInput {
    let usable = authorities.iter().map(|a| a.id.clone()).collect();
    PlanInput {
        authorities,
        usable,
        ..input(scope)
    }
}

fn own(ids: [u64; 3], status: AuthorityStatus) -> Vec<Authority> {
    ids.map(|id| authority(id, status, 1_000, &[id])).to_vec()
}

fn begins(slot: &str, epoch: u64) -> Step {
    Step::Begin {
        kind: AuthorityKind::X509,
        slot: slot.into(),
        epoch,
    }
}

fn activates(id: &str) -> Step {
    activates_of(AuthorityKind::X509, id)
}

fn activates_of(kind: AuthorityKind, id: &str) -> Step {
    Step::Activate {
        kind,
        id: id.into(),
    }
}

fn retires(ids: &[&str]) -> Step {
    Step::Retire {
        kind: AuthorityKind::X509,
        ids: ids.iter().map(|id| (*id).to_owned()).collect(),
    }
}

use AuthorityScope::{PerNode, Shared};
use AuthorityStatus::{Active, Old, Prepared};

#[test]
fn plan_scope_per_node_each_node_begins_own_key() {
    let mut s = with(PerNode, vec![authority(0, Active, 1_000, &[1, 2, 3])]);
    assert_eq!(plan(&s), [begins("x509/node-1", 1)]);
    (s.me, s.leader) = (2, false);
    assert_eq!(plan(&s), [begins("x509/node-2", 1)]);
}

#[test]
fn plan_own_authority_activates_at_the_latest_by_the_schedule() {
    let shared = |age| authority(0, Active, age, &[1, 2, 3]);
    let next = |age| authority(1, Prepared, age, &[1]);
    let s = with(PerNode, vec![shared(1_000), next(KNOWN)]);
    assert_eq!(plan(&s), [], "the leader's planner asks the verifiers");
    let s = with(PerNode, vec![shared(LIFE), next(0)]);
    assert!(
        plan(&s).contains(&activates("1-Prepared")),
        "{:?}",
        plan(&s)
    );
}

#[test]
fn plan_all_nodes_have_own_retires_shared() {
    let mut all = own([1, 2, 3], Active);
    all.push(authority(0, Active, 1_000, &[1, 2, 3]));
    let mut s = with(PerNode, all.clone());
    assert_eq!(plan(&s), [retires(&["0-Active"])]);
    s.leader = false;
    assert_eq!(plan(&s), [], "the leader's business");
    s.leader = true;
    s.up_for = 4;
    assert_eq!(plan(&s), [], "it has not seen everybody yet");

    all[2].set_status(Prepared);
    let mut s = with(PerNode, all);
    assert_eq!(plan(&s), [], "node 3 signs with the shared one");
    s.members.seen.insert(3, 601);
    assert_eq!(plan(&s), [retires(&["0-Active"])], "it is gone");
}

#[test]
fn plan_old_scope_is_rotated_until_replaced() {
    let mut all = own([1, 2, 3], Active);
    all.truncate(2);
    all.push(authority(0, Active, LIFE / 2, &[1, 2, 3]));
    let s = with(PerNode, all);
    assert_eq!(plan(&s), [begins("x509", 1)], "node 3 may take its time");
}

#[test]
fn plan_scope_shared_waits_for_every_proof() {
    let mut all = own([1, 2, 3], Active);
    let s = with(Shared, all.clone());
    assert_eq!(plan(&s), [begins("x509", 1)]);
    all.push(authority(0, Prepared, KNOWN, &[1, 2]));
    let mut s = with(Shared, all.clone());
    let left_of =
        |s: &PlanInput| left(&s.authorities, AuthorityKind::X509, Shared, &s.members, NOW);
    assert_eq!(left_of(&s), Some(Left::Proofs([3].into())));
    s.members.seen.insert(3, 601);
    assert!(matches!(left_of(&s), Some(Left::Learning)));
    assert_eq!(plan(&s), [], "the leader's planner asks the verifiers");
    all[3].set_status(Active);
    let s = with(Shared, all);
    assert_eq!(plan(&s), [retires(&["1-Active", "2-Active", "3-Active"])]);
}

#[test]
fn plan_early_rotation_after_outage_of_the_upstream_begins_key() {
    let mut active = authority(0, Active, 1_000, &[1, 2, 3]);
    active.set_goal(chancery_raft_store::model::Goal::Replace);
    let mut s = with(Shared, vec![active]);
    s.upstream_away = true;
    assert_eq!(plan(&s), [begins("x509", 1)]);
}

#[test]
fn plan_returning_node_begins_own_key() {
    let mut s = with(Shared, own([1, 2, 3], Active));
    (s.me, s.leader) = (4, false);
    s.members.seen.insert(4, 0);
    assert_eq!(plan(&s), [begins("x509/node-4", 1)]);
    s.authorities
        .push(authority(0, Active, 1_000, &[1, 2, 3, 4]));
    s.usable.insert("0-Active".into());
    assert_eq!(plan(&s), []);
    let s = PlanInput {
        leader: false,
        ..with(Shared, own([1, 2, 3], Old))
    };
    assert_eq!(
        plan(&s),
        [],
        "nor where nobody has its own: the leader makes one for all"
    );
}

#[test]
fn plan_without_token_proves_x509_only() {
    let mut s = with(Shared, own([1, 2, 3], Active));
    (s.token, s.members.tokenless) = (false, [1].into());
    assert_eq!(plan(&s), []);
    s.authorities.push(authority(0, Prepared, 0, &[2]));
    let proves = Step::Prove {
        kind: AuthorityKind::X509,
        id: "0-Prepared".into(),
    };
    assert_eq!(plan(&s), [proves]);
    let left_of = |s: &PlanInput, kind| left(&s.authorities, kind, Shared, &s.members, NOW);
    let unproved = Left::Proofs([1, 3].into());
    assert_eq!(left_of(&s, AuthorityKind::X509), Some(unproved));
    for authority in &mut s.authorities {
        authority.kind = AuthorityKind::Jwt.into();
    }
    s.kinds.push(AuthorityKind::Jwt);
    let jwt = |s: &PlanInput| {
        let mut steps = Slot::of(s, AuthorityKind::Jwt).steps();
        steps.retain(|step| !matches!(step, Step::Begin { .. }));
        steps
    };
    assert_eq!(jwt(&s), [], "no intermediate signs a JWT-SVID");
    assert_eq!(
        left_of(&s, AuthorityKind::Jwt),
        Some(Left::Proofs([3].into()))
    );
    s.authorities[3].proved_by.push(3);
    let left = left_of(&s, AuthorityKind::Jwt);
    assert!(matches!(left, Some(Left::Learning)), "it is not waited for");
}

#[test]
fn plan_intent_of_old_scope_is_abandoned() {
    let mut s = with(Shared, vec![authority(0, Active, 1_000, &[1, 2, 3])]);
    s.intents = vec![KeyIntent {
        slot: "x509/node-1".into(),
        epoch: 4,
        node_id: 1,
        ..KeyIntent::default()
    }];
    let abandon = Step::Abandon {
        slot: "x509/node-1".into(),
        epoch: 4,
    };
    assert_eq!(plan(&s), [abandon]);
}

#[test]
fn sentence_describes_remaining_work() {
    let told = |scope, authorities: &[Authority]| {
        let s = input(scope);
        left(authorities, AuthorityKind::X509, scope, &s.members, NOW)
            .map(|left| left.sentence(AuthorityKind::X509))
    };
    let shared = authority(0, Active, 1_000, &[1, 2, 3]);
    let none: [Authority; 0] = [];
    assert_eq!(told(PerNode, &none), None);
    assert_eq!(told(PerNode, &own([1, 2, 3], Active)), None);
    assert_eq!(
        told(AuthorityScope::Unspecified, std::slice::from_ref(&shared)),
        None
    );
    let mut all = own([1, 2, 3], Active);
    all.push(shared.clone());
    assert_eq!(
        told(PerNode, &all).as_deref(),
        Some("X.509: one authority of the other scope is about to sign no more")
    );
    assert_eq!(
        told(PerNode, &all[1..]).as_deref(),
        Some("X.509: node 1 has no authority of its own that signs")
    );
    let coming = [authority(1, Prepared, KNOWN - 9, &[1])];
    let coming: Vec<_> = coming.into_iter().chain(all[1..].to_vec()).collect();
    assert_eq!(
        told(PerNode, &coming).as_deref(),
        Some("X.509: verifiers have yet to learn of the new authority")
    );
    assert_eq!(
        told(Shared, &all[..3]).as_deref(),
        Some("X.509: the key that nodes will share is not made yet: the leader makes it")
    );
    let mut proved = all[..3].to_vec();
    proved.push(authority(0, Prepared, 0, &[2]));
    assert_eq!(
        told(Shared, &proved).as_deref(),
        Some("X.509: nodes 1, 3 have not signed with the key that nodes will share")
    );
    assert_eq!(
        told(Shared, &all).as_deref(),
        Some("X.509: 3 authorities of the other scope are about to sign no more")
    );
    let old = own([1, 2, 3], Old);
    assert_eq!(told(Shared, &old), None, "they sign no more");
}
