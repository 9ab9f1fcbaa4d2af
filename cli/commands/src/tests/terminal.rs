//! Colours and fitted tables: only in a terminal, never in a pipe, a file or JSON.

use chancery_admin_client::paint::strip;
use chancery_api::spire::api::server::agent::v1::ListAgentsResponse;
use chancery_api::spire::api::server::entry::v1::ListEntriesResponse;
use chancery_api::spire::api::types::{Agent, Entry};
use prost::Message;

use super::{id, selector};
use crate::testing::{Answer, FakeServer, cluster_status};

const ESCAPE: char = '\u{1b}';

/// Checks that the output of `line` has colours only in a terminal, and is otherwise the same.
fn assert_colours_only_in_a_terminal(line: &str, path: &'static str, answer: &impl Message) {
    let server = FakeServer::start((0..5).map(|_| Answer::ok(path, answer)));
    let piped = server.run(line).out;
    assert!(!piped.contains(ESCAPE), "{line}: {piped:?}");

    let seen = server.run_at_terminal(line, &[]).out;
    assert!(seen.contains(ESCAPE), "{line}: {seen:?}");
    assert_eq!(strip(&seen), piped, "{line}");

    for variables in [[("NO_COLOR", "1")], [("TERM", "dumb")]] {
        let plain = server.run_at_terminal(line, &variables).out;
        assert_eq!(plain, piped, "{line}, {variables:?}");
    }
    let json = server.run_at_terminal(&format!("{line} -output json"), &[]);
    assert!(json.out.starts_with('{') && !json.out.contains(ESCAPE));
    server.all_answered();
}

#[test]
fn entry_show_has_colours_only_in_a_terminal() {
    let entries = vec![Entry {
        id: "web".into(),
        spiffe_id: id("/web"),
        parent_id: id("/node"),
        selectors: vec![selector("unix", "uid:1000")],
        ..Entry::default()
    }];
    let listed = ListEntriesResponse {
        entries,
        next_page_token: String::new(),
    };
    let path = "/spire.api.server.entry.v1.Entry/ListEntries";
    assert_colours_only_in_a_terminal("entry show", path, &listed);
}

#[test]
fn agent_list_and_show_have_colours_only_in_a_terminal() {
    let agent = Agent {
        id: id("/spire/agent/join_token/one"),
        attestation_type: "join_token".into(),
        banned: true,
        ..Agent::default()
    };
    let listed = ListAgentsResponse {
        agents: vec![agent.clone()],
        next_page_token: String::new(),
    };
    let path = "/spire.api.server.agent.v1.Agent/ListAgents";
    assert_colours_only_in_a_terminal("agent list", path, &listed);
    let line = "agent show -spiffeID spiffe://example.org/spire/agent/join_token/one";
    let path = "/spire.api.server.agent.v1.Agent/GetAgent";
    assert_colours_only_in_a_terminal(line, path, &agent);
}

#[test]
fn cluster_status_has_colours_only_in_a_terminal() {
    let path = "/chancery.cluster.v1.Cluster/Status";
    assert_colours_only_in_a_terminal("cluster status", path, &cluster_status());
}

#[test]
fn entry_list_fits_a_terminal_and_stays_whole_in_a_pipe() {
    let agent = format!("/spire/agent/join_token/enrolled-{}", "a".repeat(64));
    let entries = vec![Entry {
        id: "e".repeat(36),
        spiffe_id: id("/web-1"),
        parent_id: id(&agent),
        selectors: vec![selector(
            "spiffe_id",
            &format!("spiffe://example.org{agent}/a"),
        )],
        ..Entry::default()
    }];
    let listed = ListEntriesResponse {
        entries,
        next_page_token: String::new(),
    };
    let path = "/spire.api.server.entry.v1.Entry/ListEntries";
    let server = FakeServer::start((0..2).map(|_| Answer::ok(path, &listed)));
    let line = "entry list -output table";

    let piped = server.run(line).out;
    let seen = strip(&server.run_at_terminal(line, &[("COLUMNS", "80")]).out);

    assert_eq!(
        (piped.lines().count(), piped.matches(&agent).count()),
        (2, 2)
    );
    assert!(
        seen.lines().all(|line| line.chars().count() <= 80),
        "{seen}"
    );
    assert!(
        seen.contains(&listed.entries[0].id) && seen.contains("-aaaaaaaa…"),
        "{seen}"
    );
}
