//! The verbs of `swarm` for templates, revocations and keys, against a scripted server.

use chancery_api::chancery::swarm::v1::{
    CreateSwarmRequest, GetDiscoveryResponse, GetSwarmRequest, ListSwarmsResponse, Quota,
    Revocation, RevokeRequest, RevokeResponse, Swarm, Template, UpdateSwarmRequest,
};

use super::refused;
use crate::testing::{Answer, FakeServer};

const CREATE: &str = "/chancery.swarm.v1.Swarms/CreateSwarm";
const LIST: &str = "/chancery.swarm.v1.Swarms/ListSwarms";
pub(super) const GET: &str = "/chancery.swarm.v1.Swarms/GetSwarm";
const UPDATE: &str = "/chancery.swarm.v1.Swarms/UpdateSwarm";
const DELETE: &str = "/chancery.swarm.v1.Swarms/DeleteSwarm";
pub(super) const REVOKE: &str = "/chancery.swarm.v1.Swarms/Revoke";
const DISCOVERY: &str = "/chancery.swarm.v1.Swarms/GetDiscovery";

/// The time of the tests' clock.
pub(super) const NOW: i64 = 1_552_410_266;
/// The SPIFFE ID of the swarm's prefix.
pub(super) const ROOT: &str = "spiffe://example.org/swarm/research";

pub(super) fn template() -> Template {
    Template {
        name: "research".into(),
        prefix: "/swarm/research".into(),
        minters: vec!["spiffe://example.org/supervisor".into()],
        kinds: vec![1, 3, 4],
        ttl: 300,
        lifetime: 5_400,
        max_live: 1_000,
        rate: 100,
        depth: 3,
        audiences: vec!["https://as.example".into()],
        resources: vec!["https://tools.example".into()],
        scopes: vec!["read".into(), "write".into()],
        require_bound_proofs: None,
        users: None,
    }
}

pub(super) fn swarm(template: Template) -> Swarm {
    Swarm {
        template: Some(template),
        revision: 1,
        created_at: NOW,
        ..Swarm::default()
    }
}

pub(super) fn revocation(below: &str) -> Revocation {
    Revocation {
        id: format!("{ROOT}{below}"),
        revoked_at: NOW - 5,
        until: NOW + 60,
    }
}

const PRETTY: &str = "\
Name              : research
Prefix            : /swarm/research
Minter            : spiffe://example.org/supervisor
Kinds             : x509,wit,wag
Credential TTL    : 5m
Identity lifetime : 1h30m
Max live          : 1000
Rate              : 100/s
Depth             : 3
Audience          : https://as.example
Resource          : https://tools.example
Scopes            : read write
Revision          : 1
Created at        : 2019-03-12 17:04:26 +0000 UTC
";

#[test]
fn swarm_create_sends_the_flags_and_prints_the_swarm() {
    let server = FakeServer::start([Answer::ok(CREATE, &swarm(template()))]);
    let outcome = server.run(
        "swarm create research -prefix /swarm/research -minter spiffe://example.org/supervisor \
         -kind wag,X509 -kind wit,wag -ttl 5m -lifetime 90m -live 1000 -rate 100 -depth 3 \
         -audience https://as.example -resource https://tools.example -scope read\twrite",
    );
    assert_eq!((&*outcome.out, &*outcome.err), (PRETTY, ""));
    let request: CreateSwarmRequest = server.request(0);
    assert_eq!(request.template, Some(template()));
}

#[test]
fn swarm_create_prefix_with_revocations_warns() {
    let created = Swarm {
        revocations: vec![revocation("")],
        ..swarm(template())
    };
    let server = FakeServer::start([Answer::ok(CREATE, &created)]);
    let outcome = server.run("swarm create research -output json");
    assert!(outcome.success && outcome.out.contains("\"max_live\":1000"));
    let named = format!("  {ROOT} until 2019-03-12 17:05:26 +0000 UTC (in 1 min)\n");
    assert!(outcome.err.starts_with("warning: "), "{}", outcome.err);
    assert!(outcome.err.ends_with(&named), "{}", outcome.err);
}

#[test]
fn swarm_create_require_bound_proofs_is_in_the_request() {
    let server = FakeServer::start([Answer::ok(CREATE, &swarm(template()))]);
    let outcome = server.run("swarm create research -requireBoundProofs");
    assert!(outcome.success, "{}", outcome.err);
    let request: CreateSwarmRequest = server.request(0);
    assert_eq!(request.template.unwrap().require_bound_proofs, Some(true));
}

#[test]
fn swarm_name_is_an_argument_in_any_position_or_a_flag() {
    for line in [
        "swarm show list -output json",
        "swarm show -output json list",
        "swarm show -name list",
    ] {
        let server = FakeServer::start([Answer::ok(GET, &swarm(template()))]);
        assert!(server.run(line).success, "{line}");
        assert_eq!(server.request::<GetSwarmRequest>(0).name, "list");
    }
}

#[test]
fn swarm_wrong_flags_fail_without_a_server() {
    for (line, part) in [
        ("show", "<NAME>"),
        ("show a -name b", "cannot be used with"),
        ("create a -kind x509,saml", "x509, jwt, wit, wag, access"),
        ("create a -ttl 300", "--ttl"),
        ("create a -live 0", "--live"),
        ("update a", "nothing to change"),
        ("update a -prefix /b", "--prefix"),
        ("revoke a", "--task <TASK>|--agent <ID>|--user <SUB>|--all"),
        ("revoke a -task t -all", "cannot be used with"),
        ("unrevoke -task t", "<NAME>"),
        ("unrevoke a -id spiffe://a/b", "cannot be used with"),
        ("mint a", "--task <TASK>|--parent <DIR>"),
        ("mint a -task t -count 0", "--count"),
        ("mint a -parent /nonexistent", "/nonexistent/wit is missing"),
    ] {
        let error = refused(&format!("swarm {line}"));
        assert!(error.contains(part), "{line}: {error}");
    }
}

#[test]
fn swarm_list_prints_a_table() {
    let revoked = Swarm {
        revoked: true,
        ..swarm(template())
    };
    let listed = ListSwarmsResponse {
        swarms: vec![revoked],
    };
    let none = ListSwarmsResponse::default();
    let server = FakeServer::start([Answer::ok(LIST, &listed), Answer::ok(LIST, &none)]);
    assert_eq!(
        server.run("swarm list").out,
        "Found 1 swarm\n\n\
         NAME      PREFIX           KINDS         TTL  LIFETIME  MAX LIVE  RATE   DEPTH  STATE\n\
         research  /swarm/research  x509,wit,wag  5m   1h30m     1000      100/s  3      revoked\n"
    );
    assert_eq!(server.run("swarm list").out, "Found 0 swarms\n");
}

#[test]
fn swarm_show_prints_quotas_and_revocations() {
    let shown = Swarm {
        quotas: vec![Quota {
            node_id: 2,
            live: 40,
            until: NOW + 60,
        }],
        revocations: vec![revocation("/t")],
        ..swarm(template())
    };
    let server = FakeServer::start([Answer::ok(GET, &shown)]);
    let until = "2019-03-12 17:05:26 +0000 UTC (in 1 min)";
    assert_eq!(
        server.run("swarm show research").out,
        format!(
            "{PRETTY}\nNODE  QUOTA  UNTIL\n2     40     {until}\n\n\
             {:37}  WHEN     UNTIL\n{ROOT}/t  5 s ago  {until}\n",
            "REVOKED"
        )
    );
}

#[test]
fn swarm_update_after_a_concurrent_change_keeps_that_change() {
    let changed = Template {
        rate: 7,
        ..template()
    };
    let meanwhile = Swarm {
        revision: 2,
        ..swarm(changed.clone())
    };
    let server = FakeServer::start([
        Answer::ok(GET, &swarm(template())),
        Answer::refusal(UPDATE, 10, "revision"),
        Answer::ok(GET, &meanwhile),
        Answer::ok(UPDATE, &meanwhile),
    ]);
    let outcome = server.run("swarm update research -live 5 -scope= -audience=");
    assert!(outcome.success, "{}", outcome.err);
    let expected = UpdateSwarmRequest {
        template: Some(Template {
            max_live: 5,
            scopes: Vec::new(),
            audiences: Vec::new(),
            ..changed
        }),
        revision: 2,
    };
    assert_eq!(server.request::<UpdateSwarmRequest>(3), expected);
}

#[test]
fn swarm_update_always_aborted_fails() {
    let attempt = |_| {
        let read = Answer::ok(GET, &swarm(template()));
        [read, Answer::refusal(UPDATE, 10, "revision")]
    };
    let server = FakeServer::start((0..5).flat_map(attempt));
    let outcome = server.run("swarm update research -live 5");
    assert!(outcome.err.contains("(Aborted)"), "{}", outcome.err);
    server.all_answered();
}

#[test]
fn swarm_revoke_prints_the_revocation_and_unreachable_nodes() {
    let revoked = RevokeResponse {
        revocation: Some(revocation("/t")),
        unreachable_nodes: vec![2, 3],
    };
    let server = FakeServer::start([Answer::ok(REVOKE, &revoked)]);
    let outcome = server.run("swarm revoke research -task t -reason leak");
    assert_eq!(
        outcome.out,
        format!(
            "Revoked {ROOT}/t and all IDs below it until 2019-03-12 17:05:26 +0000 UTC (in 1 min).\n"
        )
    );
    assert!(outcome.err.starts_with("warning: nodes 2, 3 did not"));
    let expected = RevokeRequest {
        swarm: "research".into(),
        task: "t".into(),
        reason: "leak".into(),
        ..RevokeRequest::default()
    };
    assert_eq!(server.requests::<RevokeRequest>(), [expected]);
}

#[test]
fn swarm_delete_and_revoke_all_need_yes() {
    for (line, method, done) in [
        ("delete research", DELETE, "Deleted swarm research.\n"),
        (
            "revoke research -all",
            REVOKE,
            "Swarm research mints no more identities.\n",
        ),
    ] {
        let server = FakeServer::start([
            Answer::ok(GET, &swarm(template())),
            Answer::ok(GET, &swarm(template())),
            Answer::ok(method, &RevokeResponse::default()),
        ]);
        let run = |flags: &str| server.run(&format!("swarm {line}{flags}")).out;
        let forgotten = server.run(&format!("swarm {line}"));
        assert!(!forgotten.success && forgotten.err.contains("add -yes"));
        assert!(forgotten.out.starts_with("Would revoke all identities"));
        let json = "{\"dry_run\":true,\"swarm\":\"research\"}\n";
        assert_eq!(run(" -dryRun -output json"), json);
        assert_eq!(run(" -yes"), done);
    }
}

#[test]
fn swarm_jwks_prints_or_writes_the_key_sets() {
    let found = GetDiscoveryResponse {
        issuer: "https://oidc.example/swarms/research".into(),
        configuration: "{}".into(),
        keys: r#"{"keys":[{"kid":"wag"}]}"#.into(),
        wit_keys: r#"{"keys":[]}"#.into(),
        ..GetDiscoveryResponse::default()
    };
    let server = FakeServer::start([(); 3].map(|()| Answer::ok(DISCOVERY, &found)));
    let outcome = server.run("swarm jwks research");
    assert_eq!((outcome.out.trim_end(), &*outcome.err), (&*found.keys, ""));
    let outcome = server.run("swarm jwks research -kind wit");
    assert_eq!(outcome.out.trim_end(), found.wit_keys);
    assert!(outcome.err.contains("issuance.enable_wit_svids"));

    let folder = tempfile::tempdir().unwrap();
    let site = folder.path().join("site");
    let outcome = server.run(&format!("swarm jwks research -write {}", site.display()));
    assert_eq!((outcome.code, &*outcome.err), (0, ""));
    let file = |name: &str| std::fs::read_to_string(site.join(name)).unwrap();
    assert_eq!(file(".well-known/openid-configuration"), "{}");
    assert_eq!(
        [file("keys"), file("wit-keys")],
        [found.keys, found.wit_keys]
    );
}
