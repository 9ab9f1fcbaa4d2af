//! `department`, and federation with the estate.

use std::os::unix::fs::MetadataExt as _;

use chancery_api::chancery::department::v1::{
    CreateDepartmentRequest, Department, EnrolDepartmentRequest, EnrolDepartmentResponse, Limits,
    ListDepartmentsResponse, UpdateDepartmentRequest, Usage,
};
use chancery_api::spire::api::server::entry::v1::BatchCreateEntryRequest;
use chancery_api::spire::api::types::Bundle;

use super::long_lists::progress as at_terminal;
use super::refused;
use crate::testing::{Answer, FakeServer};

const CREATE: &str = "/chancery.department.v1.Departments/CreateDepartment";
const GET: &str = "/chancery.department.v1.Departments/GetDepartment";
const LIST: &str = "/chancery.department.v1.Departments/ListDepartments";
const UPDATE: &str = "/chancery.department.v1.Departments/UpdateDepartment";
const SUSPEND: &str = "/chancery.department.v1.Departments/SuspendDepartment";
const RESUME: &str = "/chancery.department.v1.Departments/ResumeDepartment";
const DELETE: &str = "/chancery.department.v1.Departments/DeleteDepartment";
const ENROL: &str = "/chancery.department.v1.Departments/EnrolDepartment";

fn limits() -> Limits {
    Limits {
        policy: Default::default(),
        dns_suffixes: vec!["pay.example.org".into()],
        allowed_parents: vec!["/hosts".into()],
        federates_with: vec!["other.org".into(), "estate.invalid".into()],
        max_ttl: 3_600,
        max_entries: 100,
        max_agents: 10,
        max_signatures_per_second: 50,
    }
}

fn payments() -> Department {
    Department {
        name: "payments".into(),
        prefix: "/pay".into(),
        limits: Some(limits()),
        revision: 4,
        usage: Some(Usage {
            entries: 12,
            agents: 3,
            join_tokens: 1,
            signatures_per_second: 7,
            clusters: Vec::new(),
            has_cluster: false,
        }),
        ..Department::default()
    }
}

#[test]
fn department_create_sends_the_flags() {
    let server = FakeServer::start([Answer::ok(CREATE, &payments())]);
    let outcome = server.run(
        "department create payments -prefix /pay -dnsSuffix pay.example.org -allowParent /hosts -federatesWith \
         spiffe://other.org -federatesWithEstate -maxTTL 1h -maxEntries 100 -maxAgents 10 -maxSignatures 50",
    );
    assert!(outcome.success, "{}", outcome.err);
    let sent = server.request::<CreateDepartmentRequest>(0).department;
    assert_eq!(
        sent,
        Some(Department {
            revision: 0,
            usage: None,
            ..payments()
        })
    );
}

#[test]
fn department_create_isolated_derives_the_trust_domain() {
    let bundle = Bundle {
        trust_domain: "example.org".into(),
        ..Bundle::default()
    };
    let server = FakeServer::start([
        Answer::ok("/spire.api.server.bundle.v1.Bundle/GetBundle", &bundle),
        Answer::ok(CREATE, &payments()),
        Answer::ok(CREATE, &payments()),
    ]);
    server.run("department create trading -isolated");
    server.run("department create trading -isolated -trustDomain trading.test");
    let sent = |at| {
        server
            .request::<CreateDepartmentRequest>(at)
            .department
            .unwrap()
    };
    assert_eq!(sent(1).trust_domain, "trading.example.org");
    assert_eq!(sent(2).trust_domain, "trading.test");
}

#[test]
fn department_invalid_flags_fail_without_a_server() {
    for (line, expected) in [
        (
            "department create a -isolated -prefix /a",
            "cannot be used with",
        ),
        ("department create a -trustDomain a.test", "--isolated"),
        ("department create a -maxTTL 0s", "longer than 0s"),
        ("department update a -maxEntries 0", "--maxEntries"),
        ("department update a", "nothing to change"),
        ("department enrol a -nodes 17", "--nodes"),
        (
            "department enrol a -write /nonexistent/a.json",
            "cannot write",
        ),
        ("department enroll a -write /", "cannot write /"),
        (
            "entry create -node -spiffeID spiffe://a/b -selector a:b -federatesWithEstate",
            "can not federate",
        ),
    ] {
        let error = refused(line);
        assert!(error.contains(expected), "{line}: {error}");
    }
}

#[test]
fn department_show_prints_use_beside_quota() {
    let server = FakeServer::start([Answer::ok(GET, &payments()), Answer::ok(GET, &payments())]);
    let expected = "\
Name           : payments
Prefix         : /pay
State          : active
DNS suffixes   : pay.example.org
Other parents  : /hosts
Federates with : other.org, the whole estate
Longest TTL    : 1h
Entries        : 12 of 100
Agents         : 4 of 10, including 1 unused join token
Signatures     : 7 of 50 per second per server, on the server that answered
";
    assert_eq!(server.run("department show payments").out, expected);
    let json = server.run("department show payments -output json").out;
    assert!(json.contains(r#""entries":"12""#), "{json}");
}

#[test]
fn department_list_includes_the_own_department() {
    let own = Department {
        name: "bank\n".into(),
        suspended: true,
        usage: None,
        ..payments()
    };
    let list = ListDepartmentsResponse {
        departments: vec![payments()],
        own: Some(own),
    };
    let page = FakeServer::start([Answer::ok(LIST, &list)])
        .run("department list")
        .out;
    for part in [
        "payments  /pay        active  12 of 100  4 of 10",
        ": bank\\n\n",
        ": suspended",
        ": at most 100\n",
    ] {
        assert!(page.contains(part), "{part}: {page}");
    }
}

#[test]
fn department_update_after_a_conflict_keeps_the_other_change() {
    let changed = Limits {
        max_agents: 99,
        ..limits()
    };
    let server = FakeServer::start([
        Answer::ok(GET, &payments()),
        Answer::refusal(UPDATE, 10, "changed"),
        Answer::ok(
            GET,
            &Department {
                revision: 5,
                limits: Some(changed.clone()),
                ..payments()
            },
        ),
        Answer::ok(UPDATE, &payments()),
    ]);
    let outcome = server
        .run("department update payments -maxEntries 7 -dnsSuffix= -federatesWithEstate=false");
    assert!(outcome.success, "{}", outcome.err);
    let sent: UpdateDepartmentRequest = server.request(3);
    let expected = Limits {
        max_entries: 7,
        dns_suffixes: Vec::new(),
        federates_with: vec!["other.org".into()],
        ..changed
    };
    assert_eq!((sent.revision, sent.limits), (5, Some(expected)));
}

#[test]
fn department_suspend_names_nodes_that_have_not_confirmed() {
    let server = FakeServer::start([
        Answer::ok(SUSPEND, &payments())
            .with("chancery-holds-everywhere", "false")
            .with("chancery-missing", "3"),
        Answer::ok(RESUME, &payments()),
        Answer::ok(DELETE, &payments()),
    ]);
    let outcome = server.run("department suspend payments");
    assert_eq!(outcome.out, "Suspended the department payments.\n");
    assert!(
        outcome.err.contains("not confirmed by node 3"),
        "{}",
        outcome.err
    );
    assert_eq!(
        server.run("department resume payments").out,
        "Resumed the department payments.\n"
    );
    assert_eq!(
        server.run("department delete payments").out,
        "Deleted the department payments.\n"
    );
}

#[test]
fn invite_department_that_is_new_asks_for_its_kind() {
    let missing = || Answer::refusal(GET, 5, "not found");
    let server = FakeServer::start([missing()]);
    let said = at_terminal(&server, "invite department payments", "\n", false);
    assert!(said.contains("Type isolated or shared"), "{said}");
    assert!(said.contains("add -isolated"), "{said}");

    let server = FakeServer::start([
        missing(),
        Answer::ok(CREATE, &payments()),
        Answer::ok("/chancery.invite.v1.Invitations/CreateInvitation", &()),
    ]);
    at_terminal(&server, "invite department payments", "Shared\n", false);
    let sent: CreateDepartmentRequest = server.request(1);
    assert_eq!(sent.department.unwrap().trust_domain, "");
}

#[test]
fn first_cluster_of_a_department_that_is_not_isolated_needs_consent() {
    let (mut attached, mut isolated) = (payments(), payments());
    attached.usage.get_or_insert_default().has_cluster = true;
    isolated.trust_domain = "pay.test".into();
    for (line, method) in [
        ("department enrol payments -write -", ENROL),
        (
            "invite department payments",
            "/chancery.invite.v1.Invitations/CreateInvitation",
        ),
    ] {
        let server = |department: &Department| {
            let reached = Answer::refusal(method, 9, "reached the server");
            FakeServer::start([Answer::ok(GET, department), reached])
        };
        for (department, flag, expected) in [
            (&payments(), "", "add -sharedTrustDomain"),
            (&payments(), " -isolated", "cannot change"),
            (&payments(), " -sharedTrustDomain", "reached the server"),
            (&attached, "", "reached the server"),
            (&isolated, "", "reached the server"),
        ] {
            let said = server(department).run(&format!("{line}{flag}")).err;
            assert!(said.contains(expected), "{line}{flag}: {said}");
        }
        let asks = FakeServer::start([Answer::ok(GET, &payments())]);
        let said = at_terminal(&asks, line, "\n", false);
        assert!(said.contains("add -sharedTrustDomain"), "{said}");
        let said = at_terminal(&server(&payments()), line, "shared\n", false);
        assert!(said.contains("reached the server"), "{said}");
    }
}

#[test]
fn department_enrol_writes_a_private_file_and_prints_no_token() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("pay.json");
    let enrolment = EnrolDepartmentResponse {
        file: "s3cr3t".into(),
        trust_domain: "example.org".into(),
        nodes: 5,
        expires_at: 1,
    };
    let server = FakeServer::start([
        Answer::ok(GET, &payments()),
        Answer::refusal(ENROL, 5, "not found"),
        Answer::ok(GET, &payments()),
        Answer::ok(ENROL, &enrolment),
        Answer::ok(GET, &payments()),
        Answer::ok(ENROL, &enrolment),
    ]);
    let line = format!(
        "department enrol payments -sharedTrustDomain -nodes 5 -ttl 2h -parentAddress a:1 -write {}",
        path.display()
    );

    assert!(!server.run(&line).success);
    assert_eq!(folder.path().read_dir().unwrap().count(), 0);

    let page = server.run(&line).out;
    assert!(
        page.contains(&format!("[upstream]\n  enrolment_file = {path:?}")),
        "{page}"
    );
    assert!(page.contains("trust_domain = \"example.org\""), "{page}");
    let json = server.run(&format!("{line} -output json")).out;
    assert!(!(page + &json).contains("s3cr3t"));
    assert_eq!(std::fs::read(&path).unwrap(), b"s3cr3t");
    assert_eq!(path.metadata().unwrap().mode() & 0o777, 0o600);
    let sent: EnrolDepartmentRequest = server.request(3);
    assert_eq!(
        (sent.nodes, sent.ttl, sent.servers),
        (5, 7_200, vec!["a:1".into()])
    );
}

#[test]
fn invite_department_write_sends_and_prints_the_same_as_enrol() {
    let run = |line: &str| {
        let enrolment = EnrolDepartmentResponse {
            file: "s3cr3t".into(),
            ..Default::default()
        };
        let server =
            FakeServer::start([Answer::ok(GET, &payments()), Answer::ok(ENROL, &enrolment)]);
        let outcome = server.run(&format!("{line} -sharedTrustDomain -write -"));
        assert!(outcome.success, "{outcome:?}");
        assert_eq!(outcome.out, "s3cr3t");
        (server.request::<EnrolDepartmentRequest>(1), outcome.err)
    };
    assert_eq!(
        run("invite department payments"),
        run("department enrol payments")
    );
    assert_eq!(
        run("invite department payments -count 5 -ttl 2h -returnWithin 1h -address a:1 -replaces"),
        run(
            "department enrol payments -nodes 5 -ttl 2h -returnWithin 1h -parentAddress a:1 -replaces"
        )
    );
}

#[test]
fn entry_create_federates_with_estate_adds_its_name() {
    let server = FakeServer::start([]);
    server.run("entry create -parentID spiffe://a/p -spiffeID spiffe://a/b -selector a:b -federatesWith b -federatesWithEstate");
    let sent: BatchCreateEntryRequest = server.request(0);
    assert_eq!(sent.entries[0].federates_with, ["b", "estate.invalid"]);
}
