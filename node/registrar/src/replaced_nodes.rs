//! Evicts the agent of a Node that has registered again.
//!
//! Such a Node has a new UID. The UID is in the ID of its agent, and so in the parent of its pods'
//! entries. An evicted agent attests again at once, and then has the new ID.

use std::collections::BTreeMap;

use chancery_attest::k8s_psat;
use chancery_raft_store::model::Agent;

/// Whether `agent` attested for an earlier Node of the same name. `uids` has the UIDs of Nodes by
/// their names.
pub(crate) fn has_replaced_node(
    agent: &Agent,
    cluster: &str,
    uids: &BTreeMap<String, String>,
) -> bool {
    let selector = |name: &str| {
        let own = agent.selectors.iter().filter(|s| s.kind == k8s_psat::NAME);
        own.filter_map(|selector| selector.value.split_once(':'))
            .find_map(|(key, value)| (key == name).then_some(value))
    };
    let current = selector("agent_node_name").and_then(|name| uids.get(name));
    let (Some(current), Some(attested)) = (current, selector("agent_node_uid")) else {
        return false;
    };
    // An eviction would lift a ban.
    current != attested
        && !agent.is_banned()
        && agent.path == format!("/spire/agent/{}/{cluster}/{attested}", k8s_psat::NAME)
}

#[cfg(test)]
mod tests {
    use chancery_raft_store::model::Selector;

    use super::*;

    #[test]
    fn has_replaced_node_only_for_unbanned_agent_with_old_uid_in_its_id() {
        let uids = BTreeMap::from([("n".to_owned(), "new".to_owned())]);
        for (path, node, uid, serial, expected) in [
            ("demo/old", "n", "old", "1", true),
            ("demo/new", "n", "new", "1", false),
            ("demo/old", "other", "old", "1", false),
            ("other/old", "n", "old", "1", false),
            ("demo/pod/p", "n", "old", "1", false),
            ("demo/old", "n", "old", "", false),
        ] {
            let values = [
                format!("agent_node_name:{node}"),
                format!("agent_node_uid:{uid}"),
            ];
            let agent = Agent {
                path: format!("/spire/agent/k8s_psat/{path}"),
                serial: serial.into(),
                selectors: Vec::from(values.map(|value| Selector {
                    kind: "k8s_psat".into(),
                    value,
                })),
                ..Agent::default()
            };
            let found = has_replaced_node(&agent, "demo", &uids);
            assert_eq!(found, expected, "{agent:?}");
        }
    }
}
