//! Departments, the estate and sign-ins. `department_model` tests what roles allow.

use chancery_raft_store::apply::token_of_agent;
use chancery_raft_store::command::{
    AppendBundle, CreateSignIn, DepartmentName, EndSignIns, EnrolDepartment, FederatedBundles,
    RecordDownstreamCa, Rule, SetDepartmentBundle, SyncEstate,
};
use chancery_raft_store::model::{
    BundleAuthority, Department, DownstreamCa, Estate, FederatedBundle, Limits, SignIn,
};

use super::*;
use crate::support::entry;

const LAB: &str = "lab.test";

pub(super) fn department(name: &str, prefix: &str, trust_domain: &str) -> Department {
    let limits = Limits {
        max_ttl: 60,
        max_entries: 2,
        max_agents: 1,
        ..Limits::default()
    };
    Department {
        name: name.into(),
        prefix: prefix.into(),
        trust_domain: trust_domain.into(),
        limits,
        ..Department::default()
    }
}

fn named(name: &str) -> DepartmentName {
    DepartmentName { name: name.into() }
}

fn bundle(trust_domain: &str) -> FederatedBundle {
    FederatedBundle {
        trust_domain: trust_domain.into(),
        ..FederatedBundle::default()
    }
}

fn enrol(world: &mut World, token: &str) {
    let parent = format!("{}{token}", Agent::JOIN_TOKEN_PATH);
    let entries = vec![Entry {
        downstream: true,
        ..entry(token, &parent, "/chancery/departments/lab", &["a"])
    }];
    world.ok(Command::EnrolDepartment(EnrolDepartment {
        return_within: None,
        name: "lab".into(),
        entries,
        ttl: 60,
        replaces: false,
    }));
}

/// A world with the isolated department `lab`, whose node has the entry `t1`.
fn with_lab() -> World {
    let mut world = World::new();
    world.ok(Command::CreateDepartment(department("lab", "", LAB)));
    enrol(&mut world, "t1");
    world
}

fn report(trust_domain: &str) -> Command {
    Command::SetDepartmentBundle(SetDepartmentBundle {
        entry_id: "t1".into(),
        bundle: bundle(trust_domain),
    })
}

fn has_bundle(world: &World, trust_domain: &str) -> bool {
    world.ask(|t| t.federated_bundle(trust_domain)).is_some()
}

#[test]
fn create_department_overlapping_prefix_or_known_trust_domain_is_refused() {
    let mut world = with_lab();
    world.ok(Command::CreateDepartment(department("a", "/org/a", "")));
    world.ok(Command::SetFederatedBundles(FederatedBundles {
        bundles: vec![bundle("partner.test")],
    }));
    let taken = [
        ("/org", ""),
        ("/org/a", ""),
        ("/org/a/b", ""),
        ("", LAB),
        ("", "example.org"),
        ("", "partner.test"),
        ("", Estate::NAME),
    ];
    for (prefix, trust_domain) in taken {
        let refusal = world.refused(Command::CreateDepartment(department(
            "b",
            prefix,
            trust_domain,
        )));
        assert_eq!(
            refusal,
            Refusal::DepartmentOverlaps,
            "{prefix}{trust_domain}"
        );
    }
    world.ok(Command::CreateDepartment(department("b", "/org/ab", "")));
}

#[test]
fn set_department_bundle_of_other_trust_domain_or_while_suspended_is_refused() {
    let mut world = with_lab();
    assert_eq!(world.refused(report("other.test")), Refusal::Conflict);
    world.ok(report(LAB));
    world.ok(Command::SuspendDepartment(named("lab")));
    assert_eq!(world.refused(report(LAB)), Refusal::Conflict);
    let by_hand = world.ok(Command::SetFederatedBundles(FederatedBundles {
        bundles: vec![bundle(LAB)],
    }));
    assert_eq!(
        by_hand.federated_bundles[0].refusal(),
        Refusal::EstateBundle
    );
    assert!(!has_bundle(&world, LAB));
    world.ok(Command::ResumeDepartment(named("lab")));
    assert!(has_bundle(&world, LAB));
}

#[test]
fn isolated_department_gets_no_ca_and_publishes_no_key() {
    let mut world = with_lab();
    let path = "/chancery/departments/lab".to_owned();
    let ca = Some(DownstreamCa {
        caller_path: path.clone(),
        ..DownstreamCa::default()
    });
    let authorities = vec![BundleAuthority {
        publisher: path,
        ..BundleAuthority::default()
    }];
    for command in [
        Command::RecordDownstreamCa(RecordDownstreamCa { ca }),
        Command::AppendBundle(AppendBundle { authorities }),
    ] {
        assert_eq!(world.run(command).breach.unwrap().rule(), Rule::Isolated);
    }
}

#[test]
fn enrol_again_withdraws_unused_tokens_and_delete_removes_the_rest() {
    let mut world = with_lab();
    let path = format!("{}t1", Agent::JOIN_TOKEN_PATH);
    let token_sha256 = token_of_agent(&path).unwrap();
    world.ok(Command::AttestAgent(AttestAgent {
        token_sha256,
        ..attestation(&path, "1")
    }));
    enrol(&mut world, "t2");
    enrol(&mut world, "t3");
    assert_eq!(
        ["t1", "t2", "t3"].map(|id| world.entry(id).is_some()),
        [true, false, true]
    );
    assert_eq!(world.of(Table::JoinTokens), 1);
    world.ok(report(LAB));
    assert_eq!(
        world.refused(Command::DeleteDepartment(named("lab"))),
        Refusal::DepartmentAttached
    );
    world.ok(Command::SuspendDepartment(named("lab")));
    world.ok(Command::DeleteDepartment(named("lab")));
    let tables = [
        Table::Entries,
        Table::Agents,
        Table::JoinTokens,
        Table::FederatedBundles,
        Table::Departments,
    ];
    assert_eq!(tables.map(|table| world.of(table)), [0; 5]);
}

#[test]
fn delete_department_with_an_entry_is_refused() {
    let mut world = World::new();
    world.ok(Command::CreateDepartment(department("a", "/a", "")));
    world.create(vec![entry("1", "/p", "/a/x", &["a"])]);
    assert_eq!(
        world.refused(Command::DeleteDepartment(named("a"))),
        Refusal::DepartmentInUse
    );
}

#[test]
fn create_entries_in_a_department_cluster_obeys_the_record_for_every_caller() {
    let mut world = World::new();
    world.ok(Command::SyncEstate(SyncEstate {
        department: Some(department("a", "/a", "")),
        ..SyncEstate::default()
    }));
    let results = world.create(vec![
        entry("1", "/p", "/b/x", &["a"]),
        Entry {
            dns_names: vec!["b.test".into()].into(),
            ..entry("2", "/p", "/a/x", &["a"])
        },
        Entry {
            x509_svid_ttl: 61,
            ..entry("3", "/p", "/a/x", &["a"])
        },
        entry("4", "/spire/server", "/hosts", &["a"]),
        entry("5", "/hosts", "/a/x", &["a"]),
        entry("6", "/hosts", "/a/y", &["a"]),
    ]);
    let rules: Vec<_> = results
        .iter()
        .map(|result| result.breach.as_ref().map(|breach| breach.rule()))
        .collect();
    assert_eq!(
        rules,
        [
            Some(Rule::Prefix),
            Some(Rule::DnsName),
            Some(Rule::Ttl),
            None,
            None,
            Some(Rule::Entries)
        ]
    );
    world.ok(attest(AGENT, "1"));
    world.ok(attest(AGENT, "2"));
    assert_eq!(
        world
            .run(attest("/spire/agent/other", "1"))
            .breach
            .unwrap()
            .rule(),
        Rule::Agents
    );
}

#[test]
fn sync_estate_changes_revisions_only_for_other_trust_domains() {
    let mut world = World::new();
    let federating = Entry {
        federates_with: vec![Estate::NAME.into()].into(),
        ..entry("1", "/p", "/x", &["a"])
    };
    assert_eq!(
        world.create(vec![federating.clone()])[0].refusal(),
        Refusal::None
    );
    let mut sync = |names: &[&str], bundles: Vec<FederatedBundle>, withdrawn: Vec<String>| {
        let trust_domains = names.iter().map(|name| (*name).into()).collect();
        world.ok(Command::SyncEstate(SyncEstate {
            department: None,
            trust_domains,
            bundles,
            withdrawn,
        }));
        (
            world.ask(|t| t.estate()).expand(&federating).unwrap(),
            has_bundle(&world, LAB),
        )
    };
    let (first, has_lab) = sync(
        &["example.org", LAB],
        vec![bundle(LAB), bundle("example.org")],
        Vec::new(),
    );
    assert_eq!(
        (&first.federates_with[..], has_lab),
        (&[LAB.to_owned()][..], true)
    );
    assert_eq!(
        sync(&[LAB], Vec::new(), vec![LAB.into()]),
        (first.clone(), false)
    );
    sync(&[LAB], vec![bundle(LAB)], Vec::new());
    let (last, has_lab) = sync(&[], Vec::new(), Vec::new());
    assert!(
        !has_lab && last.federates_with.is_empty() && last.revision_number != first.revision_number
    );
    assert!(!has_bundle(&world, "example.org"));
}

#[test]
fn create_sign_in_token_works_once_also_after_its_record_is_gone() {
    let mut world = World::new();
    let record = |token, key, token_expires_at| SignIn {
        token_sha256: vec![token; 32],
        key_sha256: vec![key; 32],
        token_expires_at,
        subject: "user:p:a".into(),
        ..SignIn::default()
    };
    let create = |sign_in| Command::CreateSignIn(CreateSignIn { sign_in, ttl: 30 });
    let end = START_MS / 1000 + 60;
    world.ok(create(record(1, 1, end)));
    world.ok(create(record(1, 1, end)));
    assert_eq!(
        world.refused(create(record(1, 2, end))),
        Refusal::AlreadyExists
    );
    world.ok(Command::EndSignIns(EndSignIns {
        row_keys: vec![record(1, 1, end).row_key()],
        may_be_stolen: false,
    }));
    assert_eq!(
        world.refused(create(record(1, 1, end))),
        Refusal::AlreadyExists
    );
    world.time_ms += 61_000;
    world.ok(create(record(2, 2, end + 60)));
    assert_eq!(world.of(Table::SignIns), 1);
    assert_eq!(
        world.refused(create(record(1, 2, end))),
        Refusal::TokenExpired
    );
}
