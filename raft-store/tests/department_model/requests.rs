//! A small world in which requests often collide, and the commands for them.

use chancery_raft_store::apply::token_of_agent;
use chancery_raft_store::command::{
    AgentPath, AttestAgent, CreateEntries, CreateJoinToken, CreateSignIn, DeleteEntries,
    DeleteSwarm, DepartmentName, EndSignIns, EntryFields, EntryUpdate, FederatedBundles, Principal,
    SetSwarm, UpdateEntries,
};
use chancery_raft_store::model::{
    Binding, Department, Entry, FederatedBundle, JoinToken, Limits, Role, Selector, SignIn, Swarm,
};
use chancery_raft_store::{Actor, Command, Proposal};

use crate::support::{at, selector};

pub(super) const NOW_MS: i64 = 1_800_000_000_000;
pub(super) const ROOT: &str = "spiffe://example.org";
/// Each has the prefix `/NAME`, the DNS suffix `NAME.test` and the allowed parent `/hosts/NAME`.
pub(super) const DEPARTMENTS: [&str; 3] = ["a", "ab", "b"];
pub(super) const TTL_MAX: i32 = 100;
pub(super) const ENTRIES_MAX: usize = 3;
pub(super) const AGENTS_MAX: usize = 2;
/// Only department `a` may federate with it.
pub(super) const PARTNER: &str = "partner.test";
/// In `admin_ids`.
pub(super) const BOSS: &str = "/a/boss";
/// The people are in `group:p:all`.
pub(super) const CALLERS: [&str; 4] = [
    "user:p:0",
    "user:p:1",
    "spiffe://example.org/a/ci",
    "spiffe://example.org/ci",
];
const PATHS: [&str; 12] = [
    "/a", "/a/x", "/a/x", "/a/y", "/a/z", "/a/ci", BOSS, "/ab/x", "/b/x", "/b/y", "/b/z", "/ci",
];
const PARENTS: [&str; 8] = [
    "/hosts/a/1",
    "/hosts/a",
    "/hosts/ab",
    "/hosts/b/1",
    "/hosts",
    "/spire/server",
    "/a/y",
    "/b/y",
];
const ROLES: [&str; 7] = [
    "viewer",
    "auditor",
    "editor",
    "editor",
    "editor",
    "responder",
    "administrator",
];

/// A seeded generator (splitmix64).
pub(super) struct Dice(pub(super) u64);

impl Dice {
    pub(super) fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((mixed ^ (mixed >> 31)) % bound as u64) as usize
    }

    fn pick(&mut self, from: &[&'static str]) -> &'static str {
        from[self.below(from.len())]
    }

    fn rarely(&mut self) -> bool {
        self.below(14) == 0
    }

    fn agent(&mut self) -> String {
        format!("/spire/agent/join_token/t{}", self.below(6))
    }

    fn wish(&mut self) -> Wish {
        let path = self.pick(&PATHS);
        let parent = match self.below(6) {
            0 => self.agent(),
            1 => self.pick(&PATHS).to_owned(),
            2 => self.pick(&PARENTS).to_owned(),
            _ => format!("/hosts/{}/1", path.split('/').nth(1).unwrap()),
        };
        Wish {
            id: format!("e{}", self.below(12)),
            path,
            parent,
            dns: self
                .rarely()
                .then(|| self.pick(&["a.test", "W.A.test", "wa.test", "w.b.test"])),
            federates: self.rarely(),
            ttl: if self.rarely() { TTL_MAX + 1 } else { TTL_MAX },
            admin: self.below(30) == 0,
            downstream: self.below(30) == 0,
            selects_parent: false,
        }
    }

    fn grant(&mut self) -> Grant {
        let subject = if self.below(5) == 0 {
            "group:p:all"
        } else {
            self.pick(&CALLERS)
        };
        let department = if self.rarely() {
            ""
        } else {
            self.pick(&["a", "a", "ab", "b"])
        };
        (subject, self.pick(&ROLES), department)
    }
}

/// An entry.
#[derive(Clone, Debug)]
pub(super) struct Wish {
    pub(super) id: String,
    pub(super) path: &'static str,
    pub(super) parent: String,
    pub(super) dns: Option<&'static str>,
    pub(super) federates: bool,
    pub(super) ttl: i32,
    pub(super) admin: bool,
    pub(super) downstream: bool,
    /// Its selector is the parent's SPIFFE ID, as in the alias of a join token.
    pub(super) selects_parent: bool,
}

/// Subject, role, and department or the empty string.
pub(super) type Grant = (&'static str, &'static str, &'static str);

#[derive(Debug)]
pub(super) enum Action {
    Create(Wish),
    Update(Wish),
    Delete(String),
    /// A join token for the parent of its alias.
    Token(Wish),
    Attest(String),
    Ban(String),
    Evict(String),
    /// Name, prefix and minter.
    CreateSwarm(&'static str, &'static str, &'static str),
    DeleteSwarm(&'static str),
    Suspend(&'static str),
    Resume(&'static str),
    Bind(Grant),
    Unbind(Grant),
    EndSignIn(&'static str),
    SetBundle,
}

pub(super) struct Request {
    /// `None` on the admin socket.
    pub(super) caller: Option<&'static str>,
    pub(super) action: Action,
}

impl Request {
    pub(super) fn random(dice: &mut Dice, number: usize) -> Self {
        if number < 6 {
            return Self {
                caller: None,
                action: Action::Bind(dice.grant()),
            };
        }
        let swarms = ["a.s", "b.s", "ab.s", "s"];
        let action = match dice.below(100) {
            0..20 => Action::Create(dice.wish()),
            20..25 => Action::Create(Wish {
                selects_parent: true,
                ..dice.wish()
            }),
            25..43 => Action::Update(Wish {
                selects_parent: dice.below(5) == 0,
                ..dice.wish()
            }),
            43..58 => Action::Delete(dice.wish().id),
            58..66 => Action::Token(Wish {
                parent: dice.agent(),
                selects_parent: true,
                ..dice.wish()
            }),
            66..70 => {
                return Self {
                    caller: None,
                    action: Action::Attest(dice.agent()),
                };
            }
            70..73 => Action::Ban(dice.agent()),
            73..78 => Action::Evict(dice.agent()),
            78..83 => Action::CreateSwarm(
                dice.pick(&swarms),
                dice.pick(&["/a/s", "/b/s", "/s"]),
                dice.pick(&PATHS),
            ),
            83..88 => Action::DeleteSwarm(dice.pick(&swarms)),
            88..90 => Action::Suspend(dice.pick(&DEPARTMENTS)),
            90 => Action::Resume(dice.pick(&DEPARTMENTS)),
            91..94 => Action::Bind(dice.grant()),
            94..98 => Action::Unbind(dice.grant()),
            98 if number > 250 => Action::EndSignIn(dice.pick(&CALLERS[..2])),
            _ => Action::SetBundle,
        };
        Self {
            caller: (dice.below(6) > 0).then(|| dice.pick(&CALLERS)),
            action,
        }
    }
}

/// The commands that create the departments and the sign-ins.
pub(super) fn set_up() -> Vec<Command> {
    let department = |name: &str| Department {
        name: name.into(),
        prefix: format!("/{name}"),
        limits: Limits {
            policy: Some(Box::new(chancery_raft_store::model::Policy {
                any_process: true,
                ..Default::default()
            })),
            dns_suffixes: vec![format!("{name}.test")],
            allowed_parents: vec![format!("/hosts/{name}")],
            federates_with: (name == "a").then(|| PARTNER.into()).into_iter().collect(),
            max_ttl: TTL_MAX as u32,
            max_entries: ENTRIES_MAX as u32,
            max_agents: AGENTS_MAX as u32,
            max_signatures_per_second: 1,
        },
        ..Department::default()
    };
    let people = CALLERS[..2].iter().map(|who| {
        Command::CreateSignIn(CreateSignIn {
            sign_in: sign_in(who),
            ttl: 60,
        })
    });
    let departments = DEPARTMENTS.map(department).map(Command::CreateDepartment);
    people.chain(departments).chain([set_bundle()]).collect()
}

pub(super) fn proposal(caller: Option<&str>, action: &Action) -> Proposal {
    let actor = caller.map(|who| {
        let is_person = who.starts_with("user:");
        let principal = Principal {
            sign_in: if is_person {
                sign_in(who).row_key()
            } else {
                Vec::new()
            },
            spiffe_id: if is_person { String::new() } else { who.into() },
            admin_paths: vec![BOSS.into()],
            person: None,
        };
        Actor {
            principal: Some(Box::new(principal)),
            ..Actor::default()
        }
    });
    Proposal {
        actor,
        ..at(NOW_MS, command(action))
    }
}

fn command(action: &Action) -> Command {
    let name = |name: &str| DepartmentName { name: name.into() };
    match action {
        Action::Create(wish) => Command::CreateEntries(CreateEntries {
            entries: vec![entry(wish)],
        }),
        Action::Update(wish) => {
            let fields = EntryFields {
                spiffe_path: true,
                parent_path: true,
                selectors: true,
                dns_names: true,
                federates_with: true,
                jwt_svid_ttl: true,
                admin: true,
                downstream: true,
                ..EntryFields::default()
            };
            let update = EntryUpdate {
                id: wish.id.clone(),
                fields: Some(fields),
                values: Some(entry(wish)),
            };
            Command::UpdateEntries(UpdateEntries {
                updates: vec![update],
            })
        }
        Action::Delete(id) => Command::DeleteEntries(DeleteEntries {
            ids: vec![id.clone()],
        }),
        Action::Token(wish) => Command::CreateJoinToken(CreateJoinToken {
            token: Some(JoinToken {
                sha256: token_of_agent(&wish.parent).unwrap(),
                ..JoinToken::default()
            }),
            ttl: 60,
            alias: Some(entry(wish)),
            accept_similar_alias: false,
        }),
        Action::Attest(path) => Command::AttestAgent(AttestAgent {
            path: path.clone(),
            serial: "1".into(),
            token_sha256: token_of_agent(path).unwrap(),
            ..AttestAgent::default()
        }),
        Action::Ban(path) => Command::BanAgent(AgentPath { path: path.clone() }),
        Action::Evict(path) => Command::DeleteAgent(AgentPath { path: path.clone() }),
        Action::CreateSwarm(name, prefix, minter) => {
            let minters = vec![format!("{ROOT}{minter}")];
            let swarm = Some(Swarm {
                name: (*name).into(),
                prefix: (*prefix).into(),
                minters,
                ..Swarm::default()
            });
            Command::CreateSwarm(SetSwarm { swarm })
        }
        Action::DeleteSwarm(name) => Command::DeleteSwarm(DeleteSwarm {
            name: (*name).into(),
        }),
        Action::Suspend(department) => Command::SuspendDepartment(name(department)),
        Action::Resume(department) => Command::ResumeDepartment(name(department)),
        Action::Bind(grant) => Command::Bind(binding(*grant)),
        Action::Unbind(grant) => Command::Unbind(binding(*grant)),
        Action::EndSignIn(who) => Command::EndSignIns(EndSignIns {
            row_keys: vec![sign_in(who).row_key()],
            may_be_stolen: false,
        }),
        Action::SetBundle => set_bundle(),
    }
}

fn entry(wish: &Wish) -> Entry {
    // With its ID in the value, no entry is similar to another.
    let of_parent = Selector {
        kind: "spiffe_id".into(),
        value: format!("{}{ROOT}{}", wish.id, wish.parent),
    };
    let only = match wish.selects_parent {
        true => of_parent,
        false => selector(&wish.id),
    };
    Entry {
        id: wish.id.as_str().into(),
        spiffe_path: wish.path.into(),
        parent_path: wish.parent.as_str().into(),
        selectors: vec![only].into(),
        dns_names: wish.dns.map(String::from).into_iter().collect(),
        federates_with: wish.federates.then(|| PARTNER.into()).into_iter().collect(),
        jwt_svid_ttl: wish.ttl,
        admin: wish.admin,
        downstream: wish.downstream,
        ..Entry::default()
    }
}

fn binding((subject, role, department): Grant) -> Binding {
    let role = Role::ALL
        .into_iter()
        .find(|known| known.as_str() == role)
        .unwrap();
    Binding {
        subject: subject.into(),
        role: role.into(),
        department: department.into(),
    }
}

fn sign_in(who: &str) -> SignIn {
    let digest = vec![*who.as_bytes().last().unwrap(); 32];
    SignIn {
        token_sha256: digest.clone(),
        token_expires_at: NOW_MS / 1000 + 60,
        key_sha256: digest,
        subject: who.into(),
        groups: vec!["group:p:all".into()],
        ..SignIn::default()
    }
}

fn set_bundle() -> Command {
    let bundles = vec![FederatedBundle {
        trust_domain: PARTNER.into(),
        ..FederatedBundle::default()
    }];
    Command::SetFederatedBundles(FederatedBundles { bundles })
}
