//! Remedies that follow from the answers of all members, which the node that raised a condition does not have.

use chancery_api::chancery::cluster::v1::{Condition, Member, StatusResponse};
use chancery_conditions::catalogue::departments::{
    DEPARTMENT_CHANGES_LIMITED, DEPARTMENT_FULL, DEPARTMENT_SUSPENDED, DEPARTMENT_THROTTLED,
};
use chancery_conditions::catalogue::members::{MEMBER_DOWN, QUORUM_LOST};
use chancery_conditions::catalogue::server::FEDERATION_FAILING;

use super::member_conditions::{subject, votes};

/// The remedy for this case; `None` if the condition's own one says all.
pub(super) fn computed(condition: &Condition, report: &StatusResponse) -> Option<String> {
    let Condition { name, remedy, .. } = condition;
    let of_department = [
        &DEPARTMENT_SUSPENDED,
        &DEPARTMENT_FULL,
        &DEPARTMENT_THROTTLED,
        &DEPARTMENT_CHANGES_LIMITED,
    ];
    if name == MEMBER_DOWN.name {
        let mut members = report.members.iter();
        let member = members.find(|member| subject(&member.id) == condition.subject)?;
        Some(member_down(member, condition, report))
    } else if name == QUORUM_LOST.name {
        quorum_lost(condition, report)
    } else if name == FEDERATION_FAILING.name {
        Some(remedy.replace("TRUST_DOMAIN", &format!("spiffe://{}", condition.subject)))
    } else if of_department.iter().any(|kind| kind.name == name) {
        Some(remedy.replace("NAME", condition.subject.split(' ').next()?))
    } else {
        None
    }
}

fn member_down(member: &Member, condition: &Condition, report: &StatusResponse) -> String {
    let Member { id, peer, .. } = member;
    if member.reachable {
        let others = condition.node_ids.join(" and node ");
        return format!("Node {id} runs. Check the network from node {others} to {peer}.");
    }
    let start = format!("Start the server of node {id}, and check that {peer} is reachable.");
    // A replacement needs a quorum.
    match missing_voters(report) {
        0 => {
            format!("{start} If its machine is lost, run `chancery invite server -replaces {id}`.")
        }
        _ => start,
    }
}

fn quorum_lost(condition: &Condition, report: &StatusResponse) -> Option<String> {
    let missing = missing_voters(report);
    if missing == 0 {
        let id = condition.node_ids.first()?;
        return Some(format!(
            "A majority of the voters runs, so do not recover the cluster. Check the network between node {id} and the others."
        ));
    }
    let down = voters(report).filter(|member| !member.reachable);
    let down = Vec::from_iter(down.map(|member| format!("node {} ({})", member.id, member.peer)));
    let survivors = report.members.iter().filter(|member| member.reachable);
    let newest = survivors.max_by_key(|member| member.applied_index)?;
    Some(format!(
        "Start at least {missing} of these voters, or repair the network to them: {}. Only if they are lost for good, stop \
         all remaining servers, and run `chancery cluster recover` on node {}.",
        down.join(", "),
        newest.id
    ))
}

/// How many more voters must answer for a majority.
fn missing_voters(report: &StatusResponse) -> usize {
    let answering = voters(report).filter(|member| member.reachable).count();
    (voters(report).count() / 2 + 1).saturating_sub(answering)
}

fn voters(report: &StatusResponse) -> impl Iterator<Item = &Member> {
    report.members.iter().filter(|member| votes(&member.role))
}

#[cfg(test)]
mod tests {
    use chancery_conditions::Kind;

    use super::*;

    /// For a condition of node 1, in a cluster of five whose first `answering` voters answer.
    fn remedy(kind: &Kind, subject: &str, answering: u64) -> String {
        let member = |id: u64| Member {
            id: id.to_string(),
            role: "voter".into(),
            peer: format!("p{id}"),
            reachable: id <= answering,
            applied_index: id,
            ..Member::default()
        };
        let report = StatusResponse {
            members: (1..=5).map(member).collect(),
            ..StatusResponse::default()
        };
        let condition = Condition {
            name: kind.name.into(),
            subject: subject.into(),
            remedy: kind.remedy.into(),
            node_ids: vec!["1".into()],
            ..Condition::default()
        };
        computed(&condition, &report).unwrap()
    }

    #[test]
    fn computed_member_down_offers_a_replacement_only_with_a_quorum_and_without_an_answer() {
        assert!(remedy(&MEMBER_DOWN, "node 5", 3).ends_with("invite server -replaces 5`."));
        assert!(remedy(&MEMBER_DOWN, "node 5", 2).ends_with("p5 is reachable."));
        assert_eq!(
            remedy(&MEMBER_DOWN, "node 5", 5),
            "Node 5 runs. Check the network from node 1 to p5."
        );
    }

    #[test]
    fn computed_quorum_lost_offers_a_recovery_only_without_a_majority() {
        let lost = remedy(&QUORUM_LOST, "", 2);
        assert!(lost.starts_with("Start at least 1 of"), "{lost}");
        assert!(lost.contains("node 3 (p3), node 4 (p4), node 5 (p5)."));
        assert!(lost.ends_with("cluster recover` on node 2."), "{lost}");
        assert!(remedy(&QUORUM_LOST, "", 3).contains("do not recover"));
    }

    #[test]
    fn computed_remedy_names_the_subject() {
        assert!(remedy(&DEPARTMENT_SUSPENDED, "shop", 5).contains("department resume shop`"));
        assert!(remedy(&FEDERATION_FAILING, "a.test", 5).contains("-id spiffe://a.test`"));
    }
}
