//! Calls over the network while nodes fail.

use chancery_api::chancery::cluster::v1::WriteFailure;
use chancery_api::spire::api::server::entry::v1::CountEntriesResponse;
use chancery_api::spire::api::types::{JoinToken, Logger};

use super::COUNT;
use super::fake_node::{Cluster, Mode};
use crate::testing::Answer;

const CREATE_TOKEN: &str = "/spire.api.server.agent.v1.Agent/CreateJoinToken";
const GET_LOGGER: &str = "/spire.api.server.logger.v1.Logger/GetLogger";

/// A cluster whose third node is down, so that the second is the only other choice.
fn two_nodes() -> Cluster {
    let cluster = Cluster::with_context();
    cluster.nodes[2].set(Mode::Closes);
    cluster
}

/// Runs `line` while each node answers with `first`. Also returns how many nodes received the call.
fn fails_on_each_node(first: impl Fn() -> Answer, line: &str) -> (usize, crate::testing::Outcome) {
    let cluster = two_nodes();
    cluster.nodes.iter().for_each(|node| node.expect(first()));
    let outcome = cluster.run(line);
    (cluster.calls().iter().sum(), outcome)
}

#[test]
fn write_first_node_unusable_goes_to_another() {
    for mode in [Mode::Closes, Mode::Hangs, Mode::NoQuorum, Mode::Forged] {
        let cluster = two_nodes();
        cluster.nodes[0].set(mode);
        cluster.nodes[1].expect(Answer::ok(CREATE_TOKEN, &JoinToken::default()));
        let outcome = cluster.run("token generate");
        assert!(outcome.success, "{}", outcome.err);
        assert_eq!(cluster.calls(), [0, 1, 0]);
    }
}

#[test]
fn read_only_known_node_without_quorum_finds_another() {
    let cluster = Cluster::start();
    cluster.nodes[0].set(Mode::NoQuorum);
    cluster.nodes[1].set(Mode::Closes);
    cluster.nodes[2].expect_count(3);
    assert_eq!(
        cluster
            .run("entry count -server NODE1 -trustBundle BUNDLE")
            .out,
        "3 registration entries\n"
    );
}

#[test]
fn read_node_fails_during_the_call_is_repeated() {
    let failures: [fn() -> Answer; 3] = [
        || Answer::refusal("hang up", 0, ""),
        || Answer::refusal(COUNT, 14, "no quorum"),
        || Answer::ok(COUNT, &CountEntriesResponse::default()).with("chancery-stale", "9"),
    ];
    for failure in failures {
        assert_eq!(fails_on_each_node(failure, "entry count").0, 2);
    }
    assert_eq!(
        fails_on_each_node(|| Answer::refusal(COUNT, 3, "invalid"), "entry count").0,
        1
    );
}

#[test]
fn write_that_may_be_applied_is_not_repeated() {
    let (calls, outcome) =
        fails_on_each_node(|| Answer::refusal("hang up", 0, ""), "token generate");
    assert_eq!(calls, 1);
    assert!(
        outcome
            .err
            .starts_with("Error: lost the connection to the server at 127.0.0.1:"),
        "{}",
        outcome.err
    );
    assert!(
        outcome.err.contains("may have been applied"),
        "{}",
        outcome.err
    );

    let unknown = || Answer::refusal(CREATE_TOKEN, 14, "it may or may not take effect");
    let (calls, outcome) = fails_on_each_node(unknown, "token generate");
    assert_eq!(calls, 1);
    assert!(
        outcome.err.contains("The error is from node "),
        "{}",
        outcome.err
    );
}

#[test]
fn write_that_the_node_has_not_proposed_is_repeated() {
    let status = WriteFailure {
        is_not_written: true,
    }
    .into_status("no leader is known");
    let refused = || Answer::of_status(CREATE_TOKEN, &status);
    assert_eq!(fails_on_each_node(refused, "token generate").0, 2);
}

#[test]
fn read_no_node_has_a_quorum_warns_of_old_state() {
    let cluster = two_nodes();
    for node in &cluster.nodes[..2] {
        node.set(Mode::NoQuorum);
        node.expect(
            Answer::ok(COUNT, &CountEntriesResponse::default()).with("chancery-stale", "9"),
        );
    }
    let outcome = cluster.run("entry count");
    assert!(
        outcome.success && outcome.err.contains("without a quorum"),
        "{outcome:?}"
    );
}

#[test]
fn call_all_nodes_down_names_each() {
    let cluster = Cluster::with_context();
    cluster.nodes.iter().for_each(|node| node.set(Mode::Closes));
    let error = cluster.run("entry count").err;
    assert!(
        error.starts_with("Error: cannot reach any node of the cluster:\n"),
        "{error}"
    );
    assert!(
        cluster
            .nodes
            .iter()
            .all(|node| error.contains(&node.address)),
        "{error}"
    );
}

#[test]
fn verb_about_one_node_stays_on_it_and_names_it() {
    let cluster = Cluster::with_context();
    let node = &cluster.nodes[1];
    node.set(Mode::NoQuorum);
    node.expect(Answer::ok(GET_LOGGER, &Logger::default()));
    let outcome = cluster.run("logger get -server NODE2 -output json");
    assert_eq!(outcome.err, format!("Called node 2 at {}.\n", node.address));

    node.set(Mode::Works);
    node.expect(Answer::refusal("hang up", 0, ""));
    assert!(!cluster.run("logger get -server NODE2").success);
    node.set(Mode::Closes);
    assert!(!cluster.run("logger get -server NODE2").success);
    assert_eq!(cluster.calls(), [0, 2, 0]);
}
