//! The words in which the console says what happened. `-event` accepts them too.

use chancery_audit_log::read::{Change, Match};
use serde_json::Value;

const ACTIONS: [&str; 3] = ["created", "updated", "deleted"];

/// `updated entry`, `received workload x509 SVID`.
pub(super) fn of(event: &Value) -> String {
    let [name, action, object] =
        ["event", "action", "object"].map(|field| event[field].as_str().unwrap_or_default());
    let is_rekey = ["before", "after"]
        .iter()
        .any(|state| event[state]["kind"] == "rekey");
    match name {
        Change::EVENT if object == "lock" && is_rekey => format!("{action} rekey"),
        Change::EVENT => format!("{action} {object}"),
        "call_refused" => "was refused".to_owned(),
        _ if event["fingerprint"].is_string() && name != "svid_withheld" => {
            format!("received {name}")
        }
        _ => name.to_owned(),
    }
    .replace('_', " ")
    .replace("svid", "SVID")
}

/// The conditions for the name of an event, for the words of [`of`], or for their action or object alone.
pub(super) fn matches(text: &str) -> Vec<Match> {
    let text = text.trim().to_lowercase();
    let named = |name: &str| Match::new(&["event"], name);
    let words = Vec::from_iter(text.split_whitespace());
    match words.as_slice() {
        [name] if name.contains('_') => vec![named(name)],
        ["was", "refused"] => vec![named("call_refused")],
        ["received", name @ ..] => vec![named(&name.join("_"))],
        [action, object @ ..] if ACTIONS.contains(action) => {
            let mut all = match object {
                [] => Vec::new(),
                ["rekey"] => vec![
                    Match::new(&["kind"], "rekey"),
                    Match::new(&["object"], "lock"),
                ],
                object => vec![Match::new(&["object"], &object.join("_"))],
            };
            all.extend([Match::new(&["action"], action), named(Change::EVENT)]);
            all
        }
        words => vec![Match::new(&["event", "object"], &words.join("_"))],
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn finds(text: &str, event: &Value) -> bool {
        let line = event.to_string();
        matches(text).iter().all(|wanted| {
            let has = |field| line.contains(&format!("\"{field}\":\"{}\"", wanted.values[0]));
            wanted.fields.iter().any(has)
        })
    }

    #[test]
    fn matches_words_of_an_event_find_it_and_no_other() {
        let change =
            |action, object| json!({"event": "state_changed", "action": action, "object": object});
        let events = [
            change("created", "entry"),
            change("updated", "entry"),
            change("created", "swarm"),
            change("deleted", "role_binding"),
            json!({"event": "state_changed", "action": "created", "object": "lock", "after": {"kind": "rekey"}}),
            json!({"event": "swarm_created"}),
            json!({"event": "call_refused"}),
            json!({"event": "backup"}),
            json!({"event": "svid_withheld", "fingerprint": "a"}),
            json!({"event": "workload_x509_svid", "fingerprint": "a"}),
        ];
        for event in &events {
            let words = of(event);
            for other in &events {
                assert_eq!(finds(&words, other), other == event, "{words}: {other}");
            }
            assert!(finds(event["event"].as_str().unwrap(), event), "{event}");
        }
        assert!(finds(" Role  Binding ", &events[3]) && finds("deleted", &events[3]));
    }
}
