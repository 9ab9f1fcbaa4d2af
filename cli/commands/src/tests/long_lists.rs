//! Lists that need many pages or requests, against a scripted server.

use chancery_admin_client::host::Host;
use chancery_admin_client::output::message_json;
use chancery_api::spire::api::server::agent::v1::ListAgentsResponse;
use chancery_api::spire::api::server::entry::v1::{
    BatchCreateEntryRequest, BatchCreateEntryResponse, BatchDeleteEntryRequest,
    BatchDeleteEntryResponse, BatchUpdateEntryResponse, CountEntriesResponse, ListEntriesResponse,
    batch_create_entry_response, batch_delete_entry_response, batch_update_entry_response,
};
use chancery_api::spire::api::types::{Agent, Entry};

use super::entry::{CREATE, DELETE, LIST, UPDATE, entry};
use super::{COUNT, id, status};
use crate::testing::{Answer, FakeServer, no_local_verbs, run_in};

const IDS: &str =
    r#""spiffe_id":"spiffe://example.org/web","parent_id":"spiffe://example.org/node""#;

/// A file of `count` entries, without its end.
fn unfinished_file(count: usize, hint_bytes: usize) -> String {
    let entry = format!(r#"{{{IDS},"hint":"{}"}}"#, "x".repeat(hint_bytes));
    format!(r#"{{"entries":[{}"#, vec![entry; count].join(","))
}

fn page(entries: &[Entry], token: &str) -> Answer {
    let page = ListEntriesResponse {
        entries: entries.to_vec(),
        next_page_token: token.into(),
    };
    Answer::ok(LIST, &page)
}

fn created(codes: &[i32]) -> Answer {
    let result = |code: &i32| batch_create_entry_response::Result {
        status: status(*code, "why"),
        entry: Some(entry("/web")),
    };
    let results = codes.iter().map(result).collect();
    Answer::ok(CREATE, &BatchCreateEntryResponse { results })
}

/// Runs a command line whose standard error is a terminal, and returns what it wrote there.
pub(super) fn progress(
    server: &FakeServer,
    line: &str,
    input: &str,
    stdout_is_file: bool,
) -> String {
    let mut err = Vec::new();
    let mut host = Host {
        stdin: &mut input.as_bytes(),
        stdout: &mut std::io::sink(),
        stdout_is_terminal: false,
        stdout_is_file,
        stderr: &mut err,
        stderr_is_terminal: true,
        bar_width: 0,
        has_plain_errors: false,
        variable: &|_| None,
        now_unix_s: 0,
        commit: None,
        is_spire_server: false,
    };
    let line = format!("chancery {line} -socketPath {}", server.socket().display());
    crate::run(line.split(' ').map(Into::into), &mut host, &no_local_verbs);
    server.all_answered();
    String::from_utf8(err).unwrap()
}

#[test]
fn entry_show_long_list_prints_the_json_of_one_response() {
    let numbered = |at: usize| Entry {
        hint: "<\u{e9}\"".to_owned() + &"x".repeat(20_000),
        ..entry(&format!("/{at:03}"))
    };
    let entries: Vec<_> = (0..250).map(numbered).collect();
    let backwards: Vec<_> = entries.iter().rev().cloned().collect();
    let whole = ListEntriesResponse {
        entries,
        next_page_token: String::new(),
    };
    let whole = message_json("spire.api.server.entry.v1.ListEntriesResponse", &whole).unwrap();
    let folder = tempfile::tempdir().unwrap();
    for (folder, warns) in [
        (folder.path().to_str().unwrap(), false),
        ("/nonexistent", true),
    ] {
        let server = FakeServer::start([page(&backwards[..90], "1"), page(&backwards[90..], "")]);
        let line = format!(
            "entry show -output json -socketPath {}",
            server.socket().display()
        );
        let words: Vec<_> = line.split(' ').collect();
        let outcome = run_in(
            "chancery",
            &words,
            "",
            false,
            &[("TMPDIR", folder)],
            &no_local_verbs,
        );
        assert!(outcome.success && outcome.out == whole, "{}", outcome.err);
        assert_eq!(outcome.err.contains("set TMPDIR"), warns, "{}", outcome.err);
    }
}

#[test]
fn agent_list_prints_the_json_of_one_response() {
    let agent = |path| Agent {
        id: id(path),
        ..Agent::default()
    };
    for agents in [vec![], vec![agent("/b"), agent("/a")]] {
        let whole = ListAgentsResponse {
            agents,
            next_page_token: String::new(),
        };
        let server = FakeServer::start([Answer::ok(
            "/spire.api.server.agent.v1.Agent/ListAgents",
            &whole,
        )]);
        let whole = message_json("spire.api.server.agent.v1.ListAgentsResponse", &whole);
        assert_eq!(server.run("agent list -output json").out, whole.unwrap());
    }
}

#[test]
fn entry_update_json_is_that_of_its_own_response() {
    let result = batch_update_entry_response::Result {
        status: status(0, "OK"),
        entry: Some(entry("/web")),
    };
    let whole = BatchUpdateEntryResponse {
        results: vec![result; 2],
    };
    let server = FakeServer::start([Answer::ok(UPDATE, &whole)]);
    let outcome = server.run_with_input(
        "entry update -data - -output json",
        &(unfinished_file(2, 0) + "]}"),
    );
    let whole = message_json("spire.api.server.entry.v1.BatchUpdateEntryResponse", &whole);
    assert_eq!(outcome.out, whole.unwrap());
}

#[test]
fn entry_create_error_at_the_end_of_the_file_sends_nothing() {
    for (end, error) in [
        ("]", "EOF while parsing"),
        ("]} x", "trailing characters"),
        (",{}]}", "entry 2002: error parsing SPIFFE ID"),
        (",{},]}", "trailing comma"),
    ] {
        let server = FakeServer::start([]);
        let outcome =
            server.run_with_input("entry create -data -", &(unfinished_file(2_001, 0) + end));
        assert!(
            outcome.code == 1 && outcome.err.contains(error),
            "{}",
            outcome.err
        );
        assert!(server.raw_requests().is_empty());
    }
}

#[test]
fn entry_create_leaves_room_for_the_response() {
    // These entries fit into one request, but their results do not fit into one response.
    let server = FakeServer::start([created(&[0]), created(&[0])]);
    let outcome = server.run_with_input(
        "entry create -data -",
        &(unfinished_file(2_000, 2_000) + "]}"),
    );
    assert!(outcome.success, "{}", outcome.err);
    let requests: Vec<BatchCreateEntryRequest> = server.requests();
    assert_eq!(requests[0].entries.len() + requests[1].entries.len(), 2_000);
    assert!(server.raw_requests()[0].len() + 128 * requests[0].entries.len() <= 4 << 20);
}

#[test]
fn entry_create_failed_entry_does_not_stop_later_requests() {
    let mut codes = [0; 2_000];
    codes[7] = 6;
    let server = FakeServer::start([created(&codes), created(&[0])]);
    let outcome =
        server.run_with_input("entry create -data -", &(unfinished_file(2_001, 0) + "]}"));
    assert_eq!(outcome.out.matches("Entry ID").count(), 2_000);
    assert_eq!(outcome.err.matches("Entry ID").count(), 1);
    assert!(
        outcome
            .err
            .ends_with("Error: failed to create one or more entries\n")
    );
}

#[test]
fn entry_delete_many_ids_have_one_summary() {
    let ids: Vec<_> = (0..2_001).map(|at| at.to_string()).collect();
    let deleted = |ids: &[String]| {
        let result = |id: &String| batch_delete_entry_response::Result {
            status: status(if id == "0" { 5 } else { 0 }, "why"),
            id: id.clone(),
        };
        let results = ids.iter().map(result).collect();
        Answer::ok(DELETE, &BatchDeleteEntryResponse { results })
    };
    let server = FakeServer::start(ids.chunks(2_000).map(deleted));
    let outcome = server.run_with_input("entry delete -file -", &format!(r#"{{"ids":{ids:?}}}"#));
    let end =
        "ID: 2000\n\n\n\n\nDeleted 2000 entries successfully, but failed to delete 1 entries\n";
    assert!(outcome.out.starts_with("Deleted entry with ID: 1\n") && outcome.out.ends_with(end));
    let requests: Vec<BatchDeleteEntryRequest> = server.requests();
    assert!(
        requests
            .iter()
            .map(|request| &request.ids)
            .eq(ids.chunks(2_000))
    );
}

#[test]
fn entry_show_at_a_terminal_has_a_bar_for_many_entries() {
    let entries = vec![entry("/web"); 2_001];
    for stdout_is_file in [false, true] {
        let counted = Answer::ok(COUNT, &CountEntriesResponse { count: 4_002 });
        let server = FakeServer::start([page(&entries, "1"), counted, page(&[], "")]);
        let shown = progress(&server, "entry show", "", stdout_is_file);
        assert!(
            shown.contains("#.") && shown.contains("] 2001 of 4002"),
            "{shown:?}"
        );
        assert_eq!(shown.contains("printed"), stdout_is_file);
        assert!(shown.ends_with(" \r") && !shown.contains('\n'), "{shown:?}");
    }
    let server = FakeServer::start([page(&entries[..500], "1"), page(&[], "")]);
    assert_eq!(progress(&server, "entry show", "", true), "");
}

#[test]
fn entry_create_at_a_terminal_erases_the_bar_before_an_error() {
    let server = FakeServer::start([Answer::refusal(CREATE, 14, "no quorum")]);
    let shown = progress(
        &server,
        "entry create -data -",
        &(unfinished_file(3_000, 0) + "]}"),
        false,
    );
    for part in ["entries checked", "] 0 of 3000", " \rError: rpc error"] {
        assert!(shown.contains(part), "{shown:?}");
    }
}
