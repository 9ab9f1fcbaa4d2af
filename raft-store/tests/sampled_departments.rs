//! The commands and records of departments, roles and sign-ins, as their stored samples have them.

use chancery_raft_store::command::{
    Breach, CreateSignIn, DepartmentName, EndSignIns, EnrolDepartment, EntryResult, Principal,
    Rule, SetDepartmentBundle, SyncEstate, UpdateDepartment,
};
use chancery_raft_store::model::{
    Agent, Binding, ChildHealth, Department, Estate, FederatedBundle, JoinToken, Limits, Role,
    SignIn,
};
use chancery_raft_store::{Actor, Command, Outcome, Refusal};

use crate::samples::{Sample, message};
use crate::support::entry;

fn bundle() -> FederatedBundle {
    FederatedBundle {
        trust_domain: "lab.example.org".into(),
        sequence_number: 4,
        ..FederatedBundle::default()
    }
}

fn department() -> Department {
    Department {
        name: "lab".into(),
        prefix: "/lab".into(),
        trust_domain: "lab.example.org".into(),
        limits: Limits {
            policy: Default::default(),
            dns_suffixes: vec!["lab.test".into()],
            allowed_parents: vec!["/hosts".into()],
            federates_with: vec![Estate::NAME.into()],
            max_ttl: 600,
            max_entries: 10,
            max_agents: 5,
            max_signatures_per_second: 20,
        },
        suspended: true,
        revision: 3,
        created_at: 1_800_000_000,
        created_at_millis: 0,
        cluster_ids: Vec::new(),
        page_key: vec![1; 32],
        enrolled: vec!["e1".into()],
        withdrawn_bundle: Some(bundle()),
    }
}

fn sign_in() -> SignIn {
    SignIn {
        invited_as: None,
        token_sha256: vec![2; 32],
        token_expires_at: 1_800_000_600,
        key_sha256: vec![3; 32],
        subject: "user:corp:alice".into(),
        groups: vec!["group:corp:lab".into()],
        token_subject: "1234".into(),
        created_at: 1_800_000_000,
        expires_at: 1_800_003_600,
        ended: true,
        address: "192.0.2.1:4711".into(),
        origin: None,
        inviter: String::new(),
        running_end_ms: 0,
        inviter_principal: None,
        provider_rules: Vec::new(),
        machine_fingerprint: Vec::new(),
        former_hosts: Vec::new(),
    }
}

pub(crate) fn commands() -> Vec<Command> {
    let name = DepartmentName { name: "lab".into() };
    let binding = Binding {
        subject: "group:corp:lab".into(),
        role: Role::Editor.into(),
        department: "lab".into(),
    };
    vec![
        Command::CreateDepartment(department()),
        Command::UpdateDepartment(UpdateDepartment {
            name: "lab".into(),
            revision: 3,
            limits: department().limits,
        }),
        Command::SuspendDepartment(name.clone()),
        Command::ResumeDepartment(name.clone()),
        Command::DeleteDepartment(name),
        Command::EnrolDepartment(EnrolDepartment {
            return_within: None,
            name: "lab".into(),
            entries: vec![entry("e1", "/p", "/s", &["a"])],
            ttl: 60,
            replaces: false,
        }),
        Command::SetDepartmentBundle(SetDepartmentBundle {
            entry_id: "e1".into(),
            bundle: bundle(),
        }),
        Command::SyncEstate(SyncEstate {
            department: Some(department()),
            trust_domains: vec!["lab.example.org".into(), "other.test".into()],
            bundles: vec![bundle()],
            withdrawn: vec!["other.test".into()],
        }),
        Command::NoteChildHealth(ChildHealth {
            path: "/s".into(),
            cluster_id: "c".into(),
            received_at: 1_800_000_000,
            reports: vec![10, 0],
        }),
        Command::Bind(binding.clone()),
        Command::Unbind(binding),
        Command::CreateSignIn(CreateSignIn {
            sign_in: sign_in(),
            ttl: 3_600,
        }),
        Command::EndSignIns(EndSignIns {
            row_keys: vec![sign_in().row_key()],
            may_be_stolen: false,
        }),
    ]
}

pub(crate) fn records() -> Vec<(String, Sample)> {
    let breach = Some(Breach::new(Rule::Ttl, "lab", "700", 600));
    let estate = Estate {
        department: Some(department()),
        received: vec!["a.test".into()],
        isolated: vec!["b.test".into()],
        revision: 2,
    };
    let principal = Principal {
        sign_in: sign_in().row_key(),
        spiffe_id: "spiffe://example.org/ci".into(),
        admin_paths: vec!["/boss".into()],
        person: None,
    };
    let outcome = Outcome {
        entries: vec![EntryResult {
            breach: breach.clone(),
            ..EntryResult::default()
        }],
        breach,
        ..Outcome::refused(Refusal::Breach)
    };
    let samples = [
        ("record-estate", message(estate)),
        (
            "record-agent-of-a-department",
            message(Agent {
                department: "lab".into(),
                ..Agent::default()
            }),
        ),
        (
            "record-join-token-of-a-department",
            message(JoinToken {
                department: "lab".into(),
                ..JoinToken::default()
            }),
        ),
        (
            "record-actor-with-principal",
            message(Actor {
                principal: Some(Box::new(principal)),
                ..Actor::default()
            }),
        ),
        ("outcome-of-departments", message(outcome)),
    ];
    samples
        .map(|(name, sample)| (name.to_owned(), sample))
        .into()
}
