//! `status`.

use chancery_api::chancery::host::v1::CountHostsResponse;

use super::refused;
use crate::testing::{Answer, FakeServer, cluster_status};

const COUNT: &str = "/chancery.host.v1.Hosts/CountHosts";
const STATUS: &str = "/chancery.cluster.v1.Cluster/Status";

fn with_counts(status: Answer) -> FakeServer {
    FakeServer::start([
        status,
        Answer::ok(
            COUNT,
            &CountHostsResponse {
                hosts: 4,
                entries: 9,
            },
        ),
    ])
}

#[test]
fn status_healthy_cluster_prints_a_summary() {
    let mut status = cluster_status();
    status.members.truncate(2);
    status.authorities[0].expires_at += 7_200;
    let expected = "Trust domain : example.org
Nodes        : 2 of 2 ready; node 1 is the leader
Version      : 0.1.0
CA keys      : in an HSM
Active CA    : expires in 2 h
Last backup  : none; no recovery key (chancery backup recovery-key)
Hosts        : 4
Entries      : 9

All is well.
";
    assert_eq!(
        with_counts(Answer::ok(STATUS, &status)).run("status").out,
        expected
    );
}

#[test]
fn status_names_key_files_weak_defaults_and_upgrade_actions_and_passes_the_check() {
    let mut status = cluster_status();
    status.members.truncate(2);
    for member in &mut status.members {
        member.key_backend = "disk".into();
    }
    status.weak_defaults = vec!["a.key is not set".into()];
    status.upgrade_actions = vec!["upgrade node 3".into()];
    let outcome = with_counts(Answer::ok(STATUS, &status)).run("status -check");
    assert_eq!(outcome.code, 0);
    for line in [
        "CA keys      : on disk (a copy of a server's disk has them)\n",
        "Upgrade      : upgrade node 3\n",
        "Weak default : a.key is not set\n",
    ] {
        assert!(outcome.out.contains(line), "{}", outcome.out);
    }
}

#[test]
fn status_without_leader_does_not_wait_for_counts() {
    let mut status = cluster_status();
    status.members.truncate(2);
    status.leader = None;
    let server = with_counts(Answer::ok(STATUS, &status));
    let outcome = server.run("status -check");
    assert_eq!((outcome.code, server.raw_requests().len()), (1, 1));
    assert!(
        outcome
            .out
            .contains("Details: chancery status -verbose -socketPath "),
        "{outcome:?}"
    );
}

#[test]
fn status_role_in_one_department_has_counts_but_no_health() {
    let run = |line| with_counts(Answer::refusal(STATUS, 7, "no")).run(line);
    assert_eq!(
        run("status -o json").out,
        "{\"entries\":9,\"healthy\":null,\"hosts\":4}\n"
    );
    assert_eq!(run("status -check").code, 1);
}

#[test]
fn status_without_server_names_the_next_commands() {
    assert!(refused("status").contains("chancery dev"));
}
