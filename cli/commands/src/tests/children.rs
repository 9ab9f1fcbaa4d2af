//! `cluster children` and `cluster retire-child`.

use chancery_api::chancery::cluster::v1::{
    Child, ChildCa, ClusterReport, Condition, ListChildrenResponse, RetireChildRequest,
    RetireChildResponse,
};

use crate::testing::{Answer, FakeServer};

const LIST: &str = "/chancery.cluster.v1.Cluster/ListChildren";
const RETIRE: &str = "/chancery.cluster.v1.Cluster/RetireChild";
const CLUSTER: &str = "5f0f1a52-5d6e-4d7a-9b0a-0d3b1c1e2f30";
/// In the past, so that the output does not depend on the clock.
const LONG_AGO: i64 = 1_552_410_266;

fn children() -> ListChildrenResponse {
    let ca = |id: &str| ChildCa {
        subject_key_id: id.repeat(20),
        authority_id: "0a".repeat(20),
        expires_at: LONG_AGO,
    };
    let cluster = Child {
        spiffe_id: "spiffe://example.org/payments".into(),
        cluster_id: CLUSTER.into(),
        name: "payments".into(),
        version: "0.1.0".into(),
        ca_count: 5,
        cas: vec![ca("1b"), ca("2b"), ca("3b"), ca("4b"), ca("5b")],
        jwt_key_ids: vec!["k1".into(), "k2".into()],
        first_seen: LONG_AGO,
        last_seen: LONG_AGO,
        node_id: "2".into(),
        has_entry: true,
        lacks_root: false,
        reports: Vec::new(),
        standing: String::new(),
    };
    let server = Child {
        spiffe_id: "spiffe://example.org/spire".into(),
        jwt_key_ids: vec!["k3".into()],
        ..Child::default()
    };
    ListChildrenResponse {
        children: vec![cluster, server],
    }
}

#[test]
fn cluster_children_prints_text_or_json() {
    let server = FakeServer::start([
        Answer::ok(LIST, &children()),
        Answer::ok(LIST, &children()),
        Answer::ok(LIST, &ListChildrenResponse::default()),
    ]);
    let page = server.run("cluster children").out;
    let lines: Vec<&str> = page.lines().collect();
    assert_eq!(lines.len(), 3, "{page}");
    assert!(lines[0].starts_with("SPIFFE ID"), "{page}");
    for part in [
        CLUSTER,
        "payments  0.1.0",
        "1b1b1b1b1b1b 2b2b2b2b2b2b 3b3b3b3b3b3b and 2 more",
        "ago, node 2  yes",
    ] {
        assert!(lines[1].contains(part), "{part}: {page}");
    }
    assert!(lines[2].ends_with("deleted"), "{page}");

    let json = server.run("cluster children -output json").out;
    let report: serde_json::Value = serde_json::from_str(&json).unwrap();
    assert_eq!(report[0]["cas"][0]["expires_at"], LONG_AGO);
    assert_eq!(report[0]["last_seen"], LONG_AGO);
    assert!(report[1]["cluster_id"].is_null() && report[1]["last_seen"].is_null());
    assert_eq!(report[1]["jwt_key_ids"][0], "k3");
    assert_eq!(server.run("cluster children").out, "No clusters below.\n");
}

#[test]
fn cluster_retire_child_prints_how_long_it_can_sign() {
    let mut retired = RetireChildResponse {
        spiffe_id: "spiffe://example.org/payments".into(),
        cluster_id: CLUSTER.into(),
        jwt_key_ids: vec!["k1".into()],
        ca_until: LONG_AGO,
        authority_ids: vec!["0a1b".into()],
    };
    let can_sign = Answer::ok(RETIRE, &retired);
    retired.ca_until = 0;
    retired.authority_ids.clear();
    let refusal = Answer::refusal(RETIRE, 9, "entry e still makes it a downstream server");
    let server = FakeServer::start([can_sign, Answer::ok(RETIRE, &retired), refusal]);
    let line = format!("cluster retire-child {CLUSTER}");
    let page = server.run(&line).out;
    assert!(page.contains(
        "spiffe://example.org/payments is retired; 1 JWT key left the trust bundle.\n\
         It can still sign certificates: the last CA certificate that it holds ends "
    ));
    assert!(page.contains("signed by: 0a1b\n"), "{page}");
    let short = server.run(&line).out;
    assert_eq!(short.lines().count(), 1, "{short}");
    let refused = server.run(&line);
    assert!(!refused.success && refused.err.contains("entry e still makes it"));
    let asked: RetireChildRequest = server.request(0);
    assert_eq!(asked.child, CLUSTER);
}

fn report(id: &str, parent: &str) -> ClusterReport {
    ClusterReport {
        cluster_id: id.into(),
        parent_cluster_id: parent.into(),
        department: "pay".into(),
        trust_domain: "example.org".into(),
        health: "healthy".into(),
        nodes: 3,
        ready_nodes: 2,
        entries: 40,
        agents: 5,
        age_seconds: 7,
        ..ClusterReport::default()
    }
}

#[test]
fn cluster_children_with_reports_prints_each_once_in_a_tree() {
    let mut list = children();
    let parents = [
        ("a", ""),
        ("c", "b"),
        ("b", "a"),
        ("d", "a"),
        ("x", "y"),
        ("y", "x"),
    ];
    list.children[0].reports = parents.map(|(id, parent)| report(id, parent)).into();
    list.children[0].reports[1].conditions.push(Condition {
        name: "disk_low".into(),
        severity: "warning".into(),
        cause: "full\u{1b}[2J".into(),
        ..Condition::default()
    });
    let server = FakeServer::start([Answer::ok(LIST, &list), Answer::ok(LIST, &list)]);

    let page = server.run("cluster children").out;
    let expected = "
CLUSTER  DEPARTMENT  TRUST DOMAIN  HEALTH   READY NODES  ENTRIES  AGENTS  REPORTED
a        pay         example.org   healthy  2 of 3       40       5       7 s ago
└─ b     pay         example.org   healthy  2 of 3       40       5       7 s ago
   └─ c  pay         example.org   healthy  2 of 3       40       5       7 s ago
└─ d     pay         example.org   healthy  2 of 3       40       5       7 s ago
x        pay         example.org   healthy  2 of 3       40       5       7 s ago
└─ y     pay         example.org   healthy  2 of 3       40       5       7 s ago

Conditions:
- c: disk_low (warning): full\\u{1b}[2J
";
    assert!(page.ends_with(expected), "{page}");

    let json = server.run("cluster children -output json").out;
    let json: serde_json::Value = serde_json::from_str(&json).unwrap();
    assert_eq!(json[0]["reports"][1]["conditions"][0]["name"], "disk_low");
    assert!(json[1].get("reports").is_none());
}
