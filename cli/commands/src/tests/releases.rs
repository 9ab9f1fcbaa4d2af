//! Servers of other releases, and SPIRE's.

use chancery_admin_client::Connection;
use chancery_api::chancery::access::v1::GetDiscoveryResponse;
use chancery_api::chancery::cluster::v1::StatusResponse;
use chancery_api::chancery::inspect::v1::Host;
use chancery_api::chancery::lock::v1::locks_client::LocksClient;
use chancery_api::chancery::lock::v1::{ListLocksRequest, ListLocksResponse};
use chancery_api::chancery::rotation::v1::Plan;
use chancery_api::chancery::set::v1::GetDifferencesResponse;
use chancery_api::spire::api::server::entry::v1::CountEntriesResponse;

use super::COUNT;
use super::fake_node::Cluster;
use crate::testing::{Answer, DISCOVERY, FakeServer, cluster_status};

const STATUS: &str = "/chancery.cluster.v1.Cluster/Status";
const LIST_LOCKS: &str = "/chancery.lock.v1.Locks/ListLocks";
const TOO_OLD: &str = "runs Chancery 0.3, which is more than one release older than this program";

/// The status of a server without `chancery-version`. The other members run 0.1.0.
fn status_of(version: &str) -> Answer {
    let mut status = cluster_status();
    status.members[1].version = version.to_owned();
    Answer::ok(STATUS, &status).of_version(None)
}

fn locks(next_page_token: &str) -> Answer {
    let page = ListLocksResponse {
        next_page_token: next_page_token.to_owned(),
        ..ListLocksResponse::default()
    };
    Answer::ok(LIST_LOCKS, &page).of_version(None)
}

#[test]
fn command_too_old_server_fails_after_its_first_read_and_before_a_write() {
    let status = || Answer::ok(STATUS, &StatusResponse::default());
    let discovery = Answer::ok(DISCOVERY, &GetDiscoveryResponse::default());
    let no_discovery = Answer::refusal(DISCOVERY, 12, "unknown service");
    let host = Answer::ok("/chancery.inspect.v1.Inspect/GetHost", &Host::default());
    let plan = Answer::ok("/chancery.rotation.v1.Rotation/Preview", &Plan::default());
    let differences = Answer::ok(
        "/chancery.set.v1.Sets/GetDifferences",
        &GetDifferencesResponse::default(),
    );
    for (line, first) in [
        ("status", status()),
        ("cluster status", status()),
        ("rotate -revokeFileKeys", plan),
        ("apply -yes -", differences),
        ("lock -host web-1 -reason lost", host),
        ("lock -person alice -reason phished", discovery),
        ("rekey -spiffeID /web", no_discovery),
    ] {
        let server = FakeServer::start([first.of_version(None), status_of("0.3.0")]);
        let outcome = server.run_with_input(line, "set: shop\n");
        assert_eq!((outcome.code, &*outcome.out), (1, ""), "{line}");
        assert!(outcome.err.contains(TOO_OLD), "{line}: {}", outcome.err);
        assert_eq!(server.raw_requests().len(), 2, "{line}");
    }
}

#[test]
fn command_too_old_server_on_the_network_fails() {
    let cluster = Cluster::with_context();
    for node in &cluster.nodes {
        node.expect(locks(""));
        node.expect(status_of("0.3.0"));
    }
    let error = cluster.run("lock list").err;
    assert!(error.contains(TOO_OLD), "{error}");
}

#[tokio::test]
async fn console_connection_too_old_server_fails_until_it_is_upgraded() {
    let upgraded = status_of(env!("CARGO_PKG_VERSION"));
    let server = FakeServer::start([locks(""), status_of("0.3.0"), locks(""), upgraded]);
    let connection = Connection::of_socket("old", server.socket());
    let list = async || {
        let mut client = LocksClient::new(connection.channel().await.unwrap());
        client.list_locks(ListLocksRequest::default()).await
    };
    let error = connection.failure(list().await.unwrap_err());
    assert!(error.contains(TOO_OLD), "{error}");
    list().await.unwrap();
}

#[test]
fn command_version_in_the_answer_needs_no_further_call() {
    for (version, is_accepted) in [("0.3.0", false), ("99.0.0", true), ("custom", true)] {
        let server = FakeServer::start([locks("").of_version(Some(version))]);
        assert_eq!(server.run("lock list").success, is_accepted, "{version}");
        assert_eq!(server.raw_requests().len(), 1, "{version}");
    }
}

#[test]
fn command_current_or_unknown_version_in_the_status_is_requested_once() {
    for status in [
        status_of(env!("CARGO_PKG_VERSION")),
        status_of(""),
        Answer::refusal(STATUS, 7, "denied"),
    ] {
        let server = FakeServer::start([locks("next"), status, locks("")]);
        let outcome = server.run("lock list");
        assert_eq!((&*outcome.out, &*outcome.err), ("Nothing is locked.\n", ""));
        assert_eq!(server.raw_requests().len(), 3);
    }
}

#[test]
fn command_of_spire_does_not_check_the_version() {
    let count = Answer::ok(COUNT, &CountEntriesResponse::default());
    let server = FakeServer::start([count.of_version(None)]);
    assert!(server.run("entry count").success);
    assert_eq!(server.raw_requests().len(), 1);
}

#[test]
fn command_server_without_the_method_says_what_to_do() {
    let refusal = Answer::refusal(LIST_LOCKS, 12, "unknown service");
    let error = FakeServer::start([refusal]).run("lock list").err;
    for part in [
        "unknown service",
        "a SPIRE server",
        "the command line of the server's release",
    ] {
        assert!(error.contains(part), "{error}");
    }
}
