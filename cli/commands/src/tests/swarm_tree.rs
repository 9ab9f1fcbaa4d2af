//! `swarm tree`, and the lookups of `swarm revoke`, against a scripted server and audit logs.

use chancery_api::chancery::swarm::v1::{
    ListIdentitiesRequest, ListIdentitiesResponse, LiveIdentity, RevokeRequest, RevokeResponse,
    Swarm,
};
use serde_json::Value;

use super::swarm::{GET, NOW, REVOKE, ROOT, revocation, swarm, template};
use crate::testing::{Answer, FakeServer, run};

const LIST: &str = "/chancery.swarm.v1.Swarms/ListIdentities";
const SUPERVISOR: &str = "spiffe://example.org/supervisor";

/// The ID of an agent of `task`. Each letter of `lineage` stands for a segment of that letter.
fn id(task: &str, lineage: &str) -> String {
    let segment = |letter: char| format!("/{}", letter.to_string().repeat(26));
    let segments: String = lineage.chars().map(segment).collect();
    format!("{ROOT}/{task}{segments}")
}

/// The output with segments shortened to their letter, and without the swarm's prefix.
fn short(out: &str) -> String {
    let shorten = |out: String, c: char| out.replace(&c.to_string().repeat(26), &c.to_string());
    ('a'..='z').fold(out.replace(ROOT, ""), shorten)
}

fn live(minter: &str, task: &str, lineage: &str) -> LiveIdentity {
    LiveIdentity {
        spiffe_id: id(task, lineage),
        minter: minter.into(),
        node_id: 1,
        minted_at: NOW,
        ends_at: NOW + 60,
        revoked: task == "two",
        user: String::new(),
    }
}

/// A server that lists five identities on two pages.
fn server(incomplete_nodes: &[u64]) -> FakeServer {
    let shown = Swarm {
        revocations: vec![revocation("/two")],
        ..swarm(template())
    };
    let first = ListIdentitiesResponse {
        identities: ["a", "b", "bc"]
            .map(|at| live(SUPERVISOR, "one", at))
            .into(),
        next_page_token: "next".into(),
        incomplete_nodes: incomplete_nodes.into(),
    };
    let second = ListIdentitiesResponse {
        identities: vec![live(SUPERVISOR, "one", "bde"), live("local", "two", "f")],
        ..ListIdentitiesResponse::default()
    };
    FakeServer::start([
        Answer::ok(GET, &shown),
        Answer::ok(LIST, &first),
        Answer::ok(LIST, &second),
    ])
}

fn credential(swarm: &str, task: &str, lineage: &str, ends_at: i64) -> String {
    format!(
        "T  INFO chancery::audit: event=\"swarm_credential\" how=\"minted\" swarm={swarm} task={task} id={} \
         minter={SUPERVISOR} issued_at={NOW} ends_at={ends_at}\n",
        id(task, lineage)
    )
}

fn revoked(lineage: &str, until: i64) -> String {
    let id = id("one", lineage);
    format!("T  WARN chancery::audit: event=\"swarm_revoked\" id={id} until={until}\n")
}

#[test]
fn swarm_tree_draws_all_pages_with_unlisted_ancestors() {
    let server = server(&[2]);
    let outcome = server.run("swarm tree research");
    let expected = "\
Swarm research: 5 identities (1 revoked)

admin socket  minter, 1 identity (1 revoked)
└── /two  task, 1 identity (1 revoked)  REVOKED
    └── f  ends in 1 min, node 1  REVOKED

spiffe://example.org/supervisor  minter, 4 identities
└── /one  task, 4 identities
    ├── b  ends in 1 min, node 1, 2 descendants
    │   ├── d  not listed, 1 descendant
    │   │   └── e  ends in 1 min, node 1
    │   └── c  ends in 1 min, node 1
    └── a  ends in 1 min, node 1
";
    assert_eq!(short(&outcome.out), expected);
    let warning = "warning: identities of node 2 may be missing";
    assert!(outcome.err.starts_with(warning), "{}", outcome.err);
    let request: ListIdentitiesRequest = server.request(2);
    assert_eq!(request.page_token, "next");
}

#[test]
fn swarm_tree_depth_and_limit_hide_lines_but_not_counts() {
    let outcome = server(&[]).run("swarm tree research -depth 1 -limit 1");
    let end = "\
└── /one  task, 4 identities
    ├── b  ends in 1 min, node 1, 2 descendants
    └── and 1 more; -limit 0 shows all
";
    assert!(short(&outcome.out).ends_with(end), "{}", outcome.out);
    assert_eq!(outcome.err, "");
}

#[test]
fn swarm_tree_audit_log_adds_what_has_not_ended() {
    let log = [
        credential("research", "one", "a", NOW + 60),
        credential("research", "one", "bd", NOW + 60),
        credential("research", "one", "bd", NOW + 60),
        credential("research", "one", "x", NOW),
        credential("other", "one", "y", NOW + 60),
        revoked("bd", NOW + 60),
        revoked("a", NOW),
    ];
    let line = "swarm tree research -auditLog - -output json";
    let outcome = server(&[]).run_with_input(line, &log.concat());
    assert_eq!(outcome.err, "");
    let listed: Value = serde_json::from_str(&short(&outcome.out)).unwrap();
    let listed = listed["identities"].as_array().unwrap().iter();
    let facts = |of: &Value| format!("{} {} {}", of["spiffe_id"], of["node_id"], of["revoked"]);
    assert_eq!(
        listed.map(facts).collect::<Vec<_>>(),
        [
            r#""/one/a" "1" false"#,
            r#""/one/b" "1" false"#,
            r#""/one/b/c" "1" false"#,
            r#""/one/b/d" "0" true"#,
            r#""/one/b/d/e" "1" true"#,
            r#""/two/f" "1" true"#,
        ]
    );
}

#[test]
fn swarm_tree_without_a_server_draws_the_logs() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name).display().to_string();
    // This task has the name of a segment of the prefix.
    let log = [
        credential("research", "swarm", "a", NOW + 60),
        credential("research", "one", "b", NOW + 60),
        credential("research", "swarm", "A", NOW + 60),
    ];
    let (socket, full, empty) = (path("api.sock"), path("full"), path("empty"));
    std::fs::write(&full, log.concat()).unwrap();
    std::fs::write(&empty, "").unwrap();
    let line = format!("swarm tree research -task swarm -socketPath {socket}");
    let tree = |flags: &str| run(&format!("{line}{flags}").split(' ').collect::<Vec<_>>(), "");
    assert!(tree("").err.starts_with("Error: cannot reach the server"));

    let outcome = tree(&format!(" -auditLog {full} -auditLog {empty}"));
    assert!(outcome.success, "{}", outcome.err);
    let end = "└── /swarm  task, 1 identity\n    └── a  ends in 1 min, from the audit log\n";
    assert!(short(&outcome.out).ends_with(end), "{}", outcome.out);
    for warning in [
        "may be missing: cannot reach the server",
        "full: skipped 1 damaged line\n",
        "empty has no credentials of swarm \"research\"\n",
    ] {
        assert!(outcome.err.contains(warning), "{}", outcome.err);
    }
    let outcome = tree(&format!(" -auditLog {}", path("missing")));
    assert!(outcome.err.starts_with("Error: cannot read "));
}

#[test]
fn swarm_revoke_agent_by_its_segment_sends_the_whole_id() {
    let listed = ListIdentitiesResponse {
        identities: vec![live(SUPERVISOR, "one", "abc")],
        ..ListIdentitiesResponse::default()
    };
    let lookup = || {
        [
            Answer::ok(GET, &swarm(template())),
            Answer::ok(LIST, &listed),
        ]
    };
    let revoked = Answer::ok(REVOKE, &RevokeResponse::default());
    let server = FakeServer::start(lookup().into_iter().chain(lookup()).chain([revoked]));
    assert_eq!(
        server.run("swarm revoke research -agent one").err,
        "Error: no node lists an agent \"one\"; give its whole SPIFFE ID\n"
    );
    server.run(&format!("swarm revoke research -agent {}", "b".repeat(26)));
    assert_eq!(server.request::<RevokeRequest>(4).agent, id("one", "ab"));
}

#[test]
fn swarm_revoke_task_without_identities_fails() {
    let listed = |identities| {
        let page = ListIdentitiesResponse {
            identities,
            ..ListIdentitiesResponse::default()
        };
        Answer::ok(LIST, &page)
    };
    for (page, fails) in [
        (listed(vec![]), true),
        (listed(vec![live(SUPERVISOR, "one", "a")]), false),
        (Answer::refusal(LIST, 14, "no quorum"), false),
    ] {
        let server = FakeServer::start([Answer::ok(REVOKE, &RevokeResponse::default()), page]);
        let outcome = server.run("swarm revoke research -task one");
        assert_eq!(outcome.success, !fails, "{}", outcome.err);
        assert_eq!(outcome.err.contains("add -unknown"), fails);
    }
}
