//! Which events of the admin log have a retention of their own. No department's member, agent, downstream
//! cluster or registrar must be able to cause one.

use chancery_audit_log::read::Change;
use chancery_raft_store::Actor;
use serde::Deserialize;

#[derive(Default, Deserialize)]
#[serde(default)]
struct Fields {
    event: String,
    object: String,
    actor: String,
    restricted: bool,
}

pub(crate) fn is_cluster_wide(event: &[u8]) -> bool {
    let Ok(Fields {
        event,
        object,
        actor,
        restricted,
    }) = serde_json::from_slice(event)
    else {
        return false;
    };
    match (event.as_str(), object.as_str()) {
        (
            Change::EVENT,
            "cluster" | "member" | "authority" | "key_slot" | "department" | "estate",
        ) => true,
        (Change::EVENT, "sign_in")
        | ("segment_started" | "segments_deleted" | "registrar_entry", _) => false,
        (Change::EVENT, _) => {
            !restricted && ![Actor::AUTOMATIC, Actor::REGISTRAR, "parent"].contains(&actor.as_str())
        }
        // Each of these has a change too.
        (event, _) if event.starts_with("swarm_") => false,
        _ => !restricted,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn is_cluster_wide_only_for_administrators_and_the_cluster_itself() {
        for (object, actor, restricted, expected) in [
            ("entry", "uid:0", false, true),
            ("authority", "automatic", false, true),
            ("entry", "user:corp:alice", true, false),
            ("entry", "registrar", false, false),
            ("join_token", "automatic", false, false),
            ("sign_in", "user:corp:alice", false, false),
        ] {
            let event = json!({"event": "state_changed", "object": object, "actor": actor, "restricted": restricted});
            assert_eq!(
                is_cluster_wide(event.to_string().as_bytes()),
                expected,
                "{event}"
            );
        }
    }
}
