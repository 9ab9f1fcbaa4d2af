use super::*;

fn set(ids: &[u64]) -> BTreeSet<u64> {
    ids.iter().copied().collect()
}

fn wanted(id: u64, role: MemberRole) -> (u64, MemberRecord) {
    let wanted = MemberRecord {
        address: format!("n{id}:1"),
        role,
        auto_promote: false,
        replaces: 0,
    };
    (id, wanted)
}

/// A new cluster whose founding list has three peers.
fn founding(admitted: &[u64], voters: &[u64], learners: &[u64], caught_up: &[u64]) -> PlanInput {
    PlanInput {
        me: 1,
        members: admitted
            .iter()
            .map(|id| wanted(*id, MemberRole::Founding))
            .collect(),
        founding: (1..=3).map(|id| format!("n{id}:1")).collect(),
        voters: set(voters),
        joint_target: BTreeSet::new(),
        learners: set(learners),
        caught_up: set(caught_up),
        reachable: set(admitted),
    }
}

/// A cluster after changes of members; every node has caught up and is reachable.
fn formed(voters: &[u64], learners: &[u64], members: &[(u64, MemberRole)]) -> PlanInput {
    let ids: BTreeSet<u64> = voters.iter().chain(learners).copied().collect();
    PlanInput {
        me: 1,
        members: members
            .iter()
            .map(|(id, role)| wanted(*id, *role))
            .collect(),
        founding: BTreeSet::new(),
        voters: set(voters),
        joint_target: BTreeSet::new(),
        learners: set(learners),
        caught_up: ids.clone(),
        reachable: ids,
    }
}

use MemberRole::{Learner, Leaving, Voter};

#[test]
fn plan_admitted_node_adds_learner() {
    let step = plan(&founding(&[1, 2], &[1], &[], &[]));
    assert_eq!(step, Some(Step::AddLearner(2, "n2:1".into())));
}

#[test]
fn plan_incomplete_founding_list_promotes_nobody() {
    let missing = founding(&[1, 2], &[1], &[2], &[2]);
    assert_eq!(plan(&missing), None, "one is missing");
    let behind = founding(&[1, 2, 3], &[1], &[2, 3], &[2]);
    assert_eq!(plan(&behind), None, "one is behind");
    let step = plan(&founding(&[1, 2, 3], &[1], &[2, 3], &[2, 3]));
    assert_eq!(step, Some(Step::Vote(set(&[1, 2, 3]))));
    let done = founding(&[1, 2, 3], &[1, 2, 3], &[], &[]);
    assert_eq!(plan(&done), None, "done");
}

#[test]
fn plan_unfinished_joint_change_is_completed() {
    let mut left = founding(&[1, 2, 3], &[1, 2, 3], &[], &[]);
    left.joint_target = set(&[1, 2, 3]);
    assert_eq!(plan(&left), Some(Step::Vote(set(&[1, 2, 3]))));
}

#[test]
fn plan_learner_is_promoted_only_on_request() {
    let all = [(1, Voter), (2, Voter), (3, Voter), (4, Learner)];
    assert_eq!(plan(&formed(&[1, 2, 3], &[4], &all)), None);
    let asked = [(1, Voter), (2, Voter), (3, Voter), (4, Voter)];
    let step = plan(&formed(&[1, 2, 3], &[4], &asked));
    assert_eq!(step, Some(Step::Vote(set(&[1, 2, 3, 4]))));
}

#[test]
fn plan_auto_promotion_keeps_number_of_voters_odd() {
    let mut one = formed(&[1], &[2, 3], &[(1, Voter), (2, Learner), (3, Learner)]);
    for id in [2, 3] {
        one.members.get_mut(&id).unwrap().auto_promote = true;
    }
    let change = |promote: &[u64]| {
        Step::Change(ChangeMembers {
            promote: promote.to_vec(),
            ..ChangeMembers::default()
        })
    };
    assert_eq!(plan(&one), Some(change(&[2, 3])));
    one.caught_up.remove(&3);
    assert_eq!(plan(&one), None, "two voters are less available than one");
    let mut two = formed(
        &[1, 2],
        &[3, 4],
        &[(1, Voter), (2, Voter), (3, Learner), (4, Learner)],
    );
    for id in [3, 4] {
        two.members.get_mut(&id).unwrap().auto_promote = true;
    }
    assert_eq!(plan(&two), Some(change(&[3])));
}

#[test]
fn plan_replacement_promotes_and_removes_in_one_change() {
    let roles = [(1, Voter), (2, Voter), (3, Voter), (4, Learner)];
    let mut dead = formed(&[1, 2, 3], &[4], &roles);
    let new = dead.members.get_mut(&4).unwrap();
    (new.auto_promote, new.replaces) = (true, 3);
    dead.reachable.remove(&3);
    let Some(Step::Change(change)) = plan(&dead) else {
        panic!("{:?}", plan(&dead))
    };
    assert_eq!((change.promote, change.remove), (vec![4], vec![3]));
    let roles = [(1, Voter), (2, Voter), (3, Leaving), (4, Voter)];
    let mut recorded = formed(&[1, 2, 3], &[4], &roles);
    recorded.reachable.remove(&3);
    assert_eq!(plan(&recorded), Some(Step::Vote(set(&[1, 2, 4]))));
    let swapped = formed(&[1, 2, 4], &[3], &roles);
    assert_eq!(plan(&swapped), Some(Step::DropLearner(3)));
    let dropped = formed(&[1, 2, 4], &[], &roles);
    assert_eq!(plan(&dropped), Some(Step::Forget(3)));
}

#[test]
fn plan_leader_that_left_does_not_forget_itself() {
    let roles = [(1, Leaving), (2, Voter), (3, Voter), (4, Voter)];
    let learner = formed(&[2, 3, 4], &[1], &roles);
    assert_eq!(plan(&learner), Some(Step::DropLearner(1)));
    let mut dropped = formed(&[2, 3, 4], &[], &roles);
    assert_eq!(plan(&dropped), None, "it leads for a moment yet");
    dropped.me = 2;
    assert_eq!(plan(&dropped), Some(Step::Forget(1)));
}

#[test]
fn plan_member_died_before_promotion_is_replaced() {
    // Node 4 is to vote and never catches up; node 5 replaces it.
    let roles = [(1, Voter), (2, Voter), (3, Voter), (4, Voter), (5, Learner)];
    let mut dead = formed(&[1, 2, 3], &[4, 5], &roles);
    dead.reachable.remove(&4);
    dead.caught_up.remove(&4);
    assert_eq!(plan(&dead), None, "nobody replaces it");
    let new = dead.members.get_mut(&5).unwrap();
    (new.auto_promote, new.replaces) = (true, 4);
    let Some(Step::Change(change)) = plan(&dead) else {
        panic!("{:?}", plan(&dead))
    };
    assert_eq!((change.promote, change.remove), (vec![5], vec![4]));
    let new = dead.members.get_mut(&5).unwrap();
    new.replaces = 3;
    assert_eq!(plan(&dead), None);
}

#[test]
fn plan_new_voters_without_majority_waits() {
    let roles = [(1, Voter), (2, Leaving), (3, Voter)];
    let mut input = formed(&[1, 2, 3], &[], &roles);
    input.reachable.remove(&3);
    assert_eq!(plan(&input), None, "1 alone is no majority of 1 and 3");
    input.reachable.insert(3);
    assert_eq!(plan(&input), Some(Step::Vote(set(&[1, 3]))));
}

#[test]
fn plan_leaving_leader_hands_over_first() {
    let roles = [(1, Leaving), (2, Voter), (3, Voter)];
    let input = formed(&[1, 2, 3], &[], &roles);
    assert_eq!(plan(&input), Some(Step::HandOver(set(&[2, 3]))));
    // No voter can take over: the change itself replaces the only voter.
    let alone = formed(&[1], &[2], &[(1, Leaving), (2, Voter)]);
    assert_eq!(plan(&alone), Some(Step::Vote(set(&[2]))));
}

#[test]
fn plan_dead_voter_blocks_removal_is_replaced_first() {
    // Node 5 leaves. Nodes 1 and 2 would remain, and node 2 is dead.
    let members = [
        (1, Voter),
        (2, Voter),
        (4, Learner),
        (5, Leaving),
        (6, Learner),
    ];
    let mut input = formed(&[1, 2, 5], &[4, 6], &members);
    input.reachable.remove(&2);
    assert_eq!(plan(&input), None, "nobody replaces it");
    for (new, replaced) in [(4, 1), (6, 2)] {
        let new = input.members.get_mut(&new).expect("a member");
        (new.auto_promote, new.replaces) = (true, replaced);
    }
    let change = ChangeMembers {
        promote: vec![6],
        remove: vec![2],
        allow_even: true,
        ..ChangeMembers::default()
    };
    assert_eq!(plan(&input), Some(Step::Change(change)));
    input.reachable.insert(2);
    input.me = 5;
    assert_eq!(plan(&input), Some(Step::HandOver(set(&[1, 2]))));
}

#[test]
fn is_settled_membership_differs_from_records_is_false() {
    let members = [(1, Voter), (2, Voter), (3, Voter), (4, Learner)];
    let settled = formed(&[1, 2, 3], &[4], &members);
    assert!(settled.is_settled());

    let mut waits_for_its_vote = settled.clone();
    waits_for_its_vote.members.get_mut(&4).unwrap().auto_promote = true;
    assert!(!waits_for_its_vote.is_settled());
    let mut half_done = settled.clone();
    half_done.joint_target = set(&[1, 2]);
    assert!(!half_done.is_settled());
    let leaves = [(1, Voter), (2, Voter), (3, Leaving), (4, Learner)];
    assert!(!formed(&[1, 2, 3], &[4], &leaves).is_settled());
    assert!(!formed(&[1, 2, 3], &[], &members).is_settled(), "4 is new");
    assert!(
        !formed(&[1, 2, 3], &[4, 5], &members).is_settled(),
        "5 left"
    );
    assert!(!founding(&[1, 2], &[1], &[2], &[2]).is_settled());
}

#[test]
fn plan_founding_list_names_a_replaced_node_promotes_its_successor() {
    let mut input = founding(&[1, 2, 4], &[1], &[2, 4], &[2, 4]);
    input.members.insert(
        4,
        MemberRecord {
            auto_promote: true,
            ..wanted(4, Learner).1
        },
    );
    assert_eq!(
        plan(&input),
        Some(Step::Change(ChangeMembers {
            promote: vec![4],
            ..ChangeMembers::default()
        }))
    );
}
