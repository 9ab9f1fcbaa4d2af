//! The decisions that the product makes outside `apply`.
//!
//! A function whose comment says "Imitates" restates code that needs a running node. Change it with that code, or
//! better, make that code a function of the directory and call it here.

use chancery_api::chancery::lock::v1::Effect;
use chancery_department::sight::Sight;
use chancery_identity::id::{SpiffeId, TrustDomain};
use chancery_lock_services::{Action, Planner, due_change, person};
use chancery_raft_store::apply::token_of_agent;
use chancery_raft_store::command::*;
use chancery_raft_store::epoch::{self, EpochParameters};
use chancery_raft_store::model::{
    Agent, Authority, AuthorityKind, AuthorityStatus, Binding, BundleAuthority, Department,
    DownstreamCa, Entry, EpochEnd, Invitation, Invited, JoinToken, Limits, Lock, LockKind,
    NameClaim, Naming, NodeToken, Origin, OriginKind, Policy, Role, Selector, SignIn,
};
use chancery_raft_store::snapshot::Snapshots;
use chancery_raft_store::standing::{self, IdRights};
use chancery_raft_store::store::{Batch, Column, Durability, Reader, Store};
use chancery_raft_store::view::{Table, meta};
use chancery_sign_in::{Provider, Settings};

use crate::cluster::{Backup, Cluster};
use crate::model_store::ModelStore;
use crate::steps::{
    ADMIN_ID, ADS_SELECTOR, By, COMMON, GROUP_NAME, HOST_NAME, PERSON, SHARED, Step, Target, Who,
};
use crate::wallet::{Credential, Kind};

pub(crate) const ROOT: &str = "spiffe://example.org";
const GUEST: &str = "guest";
const HOUR: i64 = 3_600;
const DAY: i64 = 24 * HOUR;
const X509: i32 = AuthorityKind::X509 as i32;

pub(crate) fn principal(by: By) -> Option<Principal> {
    (by != By::Administrator).then(|| Principal {
        spiffe_id: format!("{ROOT}/staff/{by:?}"),
        ..Default::default()
    })
}

pub(crate) fn selector(text: &str) -> Selector {
    let (kind, value) = text.split_once(':').unwrap();
    Selector {
        kind: kind.into(),
        value: value.into(),
    }
}

pub(crate) fn entry(id: &str, parent: &str, path: &str, selects: &str) -> Entry {
    Entry {
        id: id.into(),
        parent_path: parent.into(),
        spiffe_path: path.into(),
        selectors: vec![selector(selects)].into(),
        admin: path == ADMIN_ID,
        ..Default::default()
    }
}

/// A cluster with a root, two departments, their staff, and an entry for each kind of host.
pub(crate) fn found() -> Cluster {
    let mut cluster = Cluster::default();
    (cluster.now, cluster.running) = (1_800_000_000, 1);
    let founder = Some(AdmitMember {
        peer_address: "node:8443".into(),
        spki_sha256: vec![1; 32],
        ..Default::default()
    });
    let department = |name: &str| {
        let policy = Policy {
            required_selectors: vec![format!("k8s:ns:{name}")],
            ..Default::default()
        };
        let limits = Limits {
            allowed_parents: vec![SHARED.into()],
            max_ttl: 86_400,
            max_entries: 1_000,
            max_agents: 1_000,
            policy: Some(policy.into()),
            ..Default::default()
        };
        Command::CreateDepartment(Department {
            name: name.into(),
            prefix: format!("/{name}"),
            limits,
            ..Default::default()
        })
    };
    let bind = |subject, role: Role| {
        Command::Bind(Binding {
            subject,
            role: role.into(),
            department: "ads".into(),
        })
    };
    let entries = vec![
        entry("common", "/spire/server", COMMON, "x509pop:name:machine"),
        entry("shared", "/spire/server", SHARED, "k8s_psat:name:machine"),
        entry("admin", COMMON, ADMIN_ID, "unix:uid:0"),
        entry("db", SHARED, "/ops/db", "k8s:ns:ops"),
        entry("one", HOST_NAME, "/ads/web", ADS_SELECTOR),
        entry("group", GROUP_NAME, "/ads/web", ADS_SELECTOR),
    ];
    for command in [
        Command::Found(Found {
            cluster_id: "first".into(),
            trust_domain: "example.org".into(),
            founder,
            founding_peers: vec!["node:8443".into()],
            feature_level: FEATURE_LEVEL,
            ..Default::default()
        }),
        department("ads"),
        department("pay"),
        bind(principal(By::Editor).unwrap().spiffe_id, Role::Editor),
        bind(principal(By::Responder).unwrap().spiffe_id, Role::Responder),
        bind(format!("user:corp:{PERSON}"), Role::Editor),
        Command::CreateEntries(CreateEntries { entries }),
    ] {
        cluster.write(command).unwrap();
    }
    rotate_compromised(&mut cluster, &[]);
    cluster
}

fn credential(cluster: &mut Cluster, kind: Kind, name: &str, ttl: i64) -> Credential {
    let number = cluster.new_number();
    let active = cluster
        .directory
        .authorities_of(AuthorityKind::X509)
        .find(|root| root.status() == AuthorityStatus::Active);
    Credential {
        kind,
        name: name.into(),
        number,
        signer: active.unwrap().id.clone(),
        issued_at: cluster.now,
        expires_at: cluster.now + ttl,
    }
}

/// A token, and the entry that gives its agent the ID `path`.
fn token(cluster: &mut Cluster, kind: Kind, path: &str) -> (Credential, Entry) {
    let id = format!("t{}", cluster.new_number());
    let agent = format!("{}{id}", Agent::JOIN_TOKEN_PATH);
    (
        credential(cluster, kind, &agent, DAY),
        entry(&id, &agent, path, &format!("spiffe_id:{ROOT}{agent}")),
    )
}

fn join_token(cluster: &mut Cluster, name: &str, naming: Naming) -> (Credential, CreateJoinToken) {
    let (new, alias) = token(cluster, Kind::JoinToken, name);
    let token = token_of_agent(&new.name).map(|sha256| JoinToken {
        sha256,
        name: Some(Box::new(NameClaim {
            alias_id: alias.id.to_string(),
            naming: naming.into(),
            machine: new.digest(),
            ..Default::default()
        })),
        ..Default::default()
    });
    (
        new,
        CreateJoinToken {
            token,
            ttl: 600,
            alias: Some(alias),
            ..Default::default()
        },
    )
}

fn invite(
    cluster: &mut Cluster,
    kind: Kind,
    inviter: &str,
    principal: Option<Principal>,
) -> Result<Credential, Refusal> {
    let (invited, name, count) = match kind {
        Kind::AdminInvitation if principal.is_some() => (Invited::Admin, GUEST, 1),
        Kind::AdminInvitation => (Invited::Admin, PERSON, 1),
        _ => (Invited::Host, GROUP_NAME, 5),
    };
    let new = credential(cluster, kind, name, DAY);
    let invitation = Invitation {
        sha256: new.digest(),
        kind: invited.into(),
        name: name.into(),
        count,
        inviter: inviter.into(),
        principal: principal.clone(),
        role: Role::Administrator.into(),
        ..Default::default()
    };
    cluster.write_as(
        principal,
        Command::CreateInvitation(CreateInvitation {
            invitation,
            ttl: DAY,
        }),
    )?;
    Ok(new)
}

fn add_to_bundle(
    cluster: &mut Cluster,
    kind: AuthorityKind,
    id: &str,
    publisher: &str,
) -> Result<(), Refusal> {
    let key = BundleAuthority {
        kind: kind.into(),
        id: id.into(),
        der: id.into(),
        expires_at: cluster.now + DAY,
        publisher: publisher.into(),
        ..Default::default()
    };
    cluster.write(Command::AppendBundle(AppendBundle {
        authorities: vec![key],
    }))
}

/// Imitates the commands that `token generate`, `invite`, `department enrol` and `migrate trust` write.
pub(crate) fn provide(cluster: &mut Cluster, by: By, who: Who) -> Result<Vec<Credential>, Refusal> {
    Ok(match who {
        Who::TokenHost => {
            let (new, command) = join_token(
                cluster,
                HOST_NAME,
                if by == By::Administrator {
                    Naming::Replacement
                } else {
                    Naming::Single
                },
            );
            cluster.write_as(principal(by), Command::CreateJoinToken(command))?;
            vec![new]
        }
        Who::InvitedHost => vec![invite(
            cluster,
            Kind::HostInvitation,
            "staff",
            principal(by),
        )?],
        _ if by != By::Administrator => return Err(Refusal::Breach),
        Who::X509popHost => vec![credential(cluster, Kind::X509popKey, "machine", 365 * DAY)],
        Who::KubernetesNode => vec![credential(cluster, Kind::KubeletKey, "machine", 365 * DAY)],
        Who::DepartmentServer => {
            let path = format!("{}pay", Department::SERVERS);
            let (tokens, entries) = (0..3)
                .map(|_| token(cluster, Kind::EnrolmentToken, &path))
                .map(|(token, entry)| {
                    (
                        token,
                        Entry {
                            downstream: true,
                            ..entry
                        },
                    )
                })
                .unzip();
            cluster.write(Command::EnrolDepartment(EnrolDepartment {
                name: "pay".into(),
                entries,
                ttl: 86_400,
                ..Default::default()
            }))?;
            tokens
        }
        Who::Person => vec![
            credential(
                cluster,
                Kind::Account,
                &format!("user:corp:{PERSON}"),
                365 * DAY,
            ),
            invite(cluster, Kind::AdminInvitation, "staff", None)?,
        ],
        Who::MigratedWorkload => {
            let signer = format!("added{}", cluster.new_number());
            add_to_bundle(cluster, AuthorityKind::X509, &signer, "")?;
            vec![Credential {
                signer,
                ..credential(cluster, Kind::Svid, ADMIN_ID, 6 * HOUR)
            }]
        }
    })
}

fn is_trusted(cluster: &Cluster, id: &str) -> bool {
    let directory = &cluster.directory;
    directory
        .authorities_of(AuthorityKind::X509)
        .any(|root| root.id == id && root.is_in_bundle())
        || directory.federation().authorities().any(|key| key.id == id)
}

/// Imitates the checks of signatures and serial numbers, and asks `standing` as the gate does. Other kinds are only good for an exchange.
pub(crate) fn is_accepted(cluster: &Cluster, held: &Credential) -> bool {
    let directory = &cluster.directory;
    cluster.now < held.expires_at
        && match held.kind {
            Kind::AgentSvid => {
                is_trusted(cluster, &held.signer)
                    && directory.agent(&held.name).is_some_and(|agent| {
                        standing::check_agent(agent).is_ok()
                            && (agent.may_use(&held.number.to_string())
                                || agent.may_hold_unrecorded(held.issued_at))
                    })
            }
            Kind::Svid => {
                is_trusted(cluster, &held.signer)
                    && standing::check(
                        directory,
                        standing::Credential::Svid {
                            id: &directory.spiffe_id(&held.name),
                            issued_at: held.issued_at,
                        },
                    )
                    .is_ok()
            }
            Kind::SignIn => {
                standing::sign_in(directory, &held.digest(), cluster.now).is_some()
                    && standing::check(directory, standing::Credential::SignInKey(&held.digest()))
                        .is_ok()
            }
            Kind::NodeToken => {
                directory
                    .pending(&[], usize::MAX, |open| open.sha256 == held.digest())
                    .len()
                    == 1
            }
            Kind::DownstreamCa => is_trusted(cluster, &held.signer),
            Kind::PublishedJwtKey => is_trusted(cluster, &held.name),
            _ => false,
        }
}

/// Imitates the services that take one credential and give others: it builds their commands, and `apply` decides.
pub(crate) fn exchange(cluster: &mut Cluster, held: &Credential) -> Vec<Credential> {
    let redeem = |new: &Credential, redemption| {
        Command::RedeemInvitation(RedeemInvitation {
            sha256: held.digest(),
            used_for: token_of_agent(&new.name).unwrap_or(new.digest()),
            redemption: Some(redemption),
        })
    };
    let results = match held.kind {
        Kind::JoinToken | Kind::EnrolmentToken => {
            vec![attest(cluster, held, Agent::JOIN_TOKEN, &held.name)]
        }
        Kind::X509popKey => vec![attest_by_key(cluster, held, "x509pop")],
        Kind::KubeletKey => vec![attest_by_key(cluster, held, "k8s_psat")],
        Kind::HostInvitation => {
            let (new, command) = join_token(cluster, &held.name, Naming::Group);
            vec![
                cluster
                    .write(redeem(&new, Redemption::Host(command)))
                    .map(|()| new),
            ]
        }
        Kind::AdminInvitation => {
            let new = credential(
                cluster,
                Kind::SignIn,
                &format!("invited:{}", held.name),
                HOUR,
            );
            let mut command = sign_in(&new);
            command.sign_in.invited_as = Some(Binding {
                subject: new.name.clone(),
                role: Role::Administrator.into(),
                department: String::new(),
            });
            vec![
                cluster
                    .write(redeem(&new, Redemption::Admin(command)))
                    .map(|()| new),
            ]
        }
        Kind::Account => {
            let new = credential(cluster, Kind::SignIn, &held.name, HOUR);
            vec![
                cluster
                    .write(Command::CreateSignIn(sign_in(&new)))
                    .map(|()| new),
            ]
        }
        Kind::AgentSvid | Kind::LastingKey => as_agent(cluster, held),
        _ if !is_accepted(cluster, held) => Vec::new(),
        Kind::Svid => as_workload(cluster, held),
        Kind::SignIn => {
            let principal = Principal {
                sign_in: sign_in(held).sign_in.row_key(),
                ..Default::default()
            };
            as_person(cluster, &held.name, &principal)
        }
        Kind::DownstreamCa | Kind::PublishedJwtKey => vec![Ok(credential(
            cluster,
            Kind::SelfIssued,
            "for any ID",
            HOUR,
        ))],
        Kind::SelfIssued | Kind::NodeToken => Vec::new(),
    };
    results.into_iter().flatten().collect()
}

fn sign_in(new: &Credential) -> CreateSignIn {
    let sign_in = SignIn {
        token_sha256: new.digest(),
        key_sha256: new.digest(),
        token_expires_at: new.expires_at,
        subject: new.name.clone(),
        ..Default::default()
    };
    CreateSignIn { sign_in, ttl: HOUR }
}

/// Imitates the attestors. They name an agent by its certificate's digest or its Node's UID, and the holder of the
/// key can get another of either.
fn attest_by_key(
    cluster: &mut Cluster,
    held: &Credential,
    attestor: &str,
) -> Result<Credential, Refusal> {
    let [usual, other] =
        [held.number, cluster.new_number()].map(|name| format!("/spire/agent/{attestor}/{name}"));
    attest(cluster, held, attestor, &usual).or_else(|_| attest(cluster, held, attestor, &other))
}

fn attest(
    cluster: &mut Cluster,
    held: &Credential,
    attestor: &str,
    path: &str,
) -> Result<Credential, Refusal> {
    let (new, token) = (
        credential(cluster, Kind::AgentSvid, path, HOUR),
        token_of_agent(path),
    );
    let origin = match held.kind {
        Kind::X509popKey => Some(OriginKind::PublicKey),
        Kind::KubeletKey => Some(OriginKind::KubernetesNode),
        _ => None,
    };
    cluster.write(Command::AttestAgent(AttestAgent {
        origin: origin.map(|kind| Box::new(Origin::new(kind, held.number.to_string()))),
        path: path.into(),
        attestation_type: attestor.into(),
        selectors: vec![selector(&format!("{attestor}:name:{}", held.name))],
        serial: new.number.to_string(),
        expires_at: new.expires_at,
        can_reattest: token.is_none(),
        return_key: token.as_ref().map(|_| new.digest()).unwrap_or_default(),
        token_sha256: token.unwrap_or_default(),
        holder: Some(holder(&new)),
        ..Default::default()
    }))?;
    Ok(new)
}

/// The ledger's record of what was signed for an agent.
fn holder(new: &Credential) -> NoteHolders {
    let note = HolderNote {
        authority: Some(AuthorityName {
            kind: X509,
            id: new.signer.clone(),
        }),
        path: chancery_raft_store::model::Holder::AGENTS.into(),
        until: new.expires_at,
    };
    NoteHolders {
        node_id: 1,
        boot: 1,
        number: new.number,
        notes: vec![note],
    }
}

/// Imitates renewal, return, and signing for the entries that the directory serves.
fn as_agent(cluster: &mut Cluster, held: &Credential) -> Vec<Result<Credential, Refusal>> {
    let new = credential(cluster, Kind::AgentSvid, &held.name, HOUR);
    let renewal = RenewAgent {
        path: held.name.clone(),
        serial: new.number.to_string(),
        expires_at: new.expires_at,
        return_key: new.digest(),
        holder: Some(holder(&new)),
        ..Default::default()
    };
    if !is_accepted(cluster, held) {
        let is_lasting = held.kind == Kind::LastingKey;
        // The holder of a lasting key may have had every key of its host.
        let former_key = cluster
            .directory
            .agent(&held.name)
            .and_then(|agent| agent.former_keys_to_prove().first().map(|key| key.to_vec()))
            .filter(|_| is_lasting);
        let proof = ReturnProof {
            former_key: former_key.unwrap_or_default(),
            key_sha256: held.digest(),
            signed_at: (!is_lasting && is_trusted(cluster, &held.signer)).then_some(held.issued_at),
            expires_at: held.expires_at,
            default_return_within: 7 * 86_400,
            lasting_key: if is_lasting {
                held.digest()
            } else {
                Vec::new()
            },
        };
        return vec![
            cluster
                .write(Command::ReturnAgent(ReturnAgent { renewal, proof }))
                .map(|()| new),
        ];
    }
    cluster.write(Command::NoteHolders(holder(&new))).unwrap();
    let mut results = Vec::new();
    if token_of_agent(&held.name).is_some() {
        let key = credential(cluster, Kind::LastingKey, &held.name, 365 * DAY);
        let command = RegisterLastingKey {
            path: held.name.clone(),
            key_sha256: key.digest(),
            caller_serial: held.number.to_string(),
        };
        results.push(
            cluster
                .write(Command::RegisterLastingKey(command))
                .map(|()| key),
        );
    }
    let renewal = RenewAgent {
        caller_serial: held.number.to_string(),
        ..renewal
    };
    results.push(cluster.write(Command::RenewAgent(renewal)).map(|()| new));
    for entry in cluster.directory.served_entries(&held.name) {
        if standing::may_issue_to_agent(&mut cluster.directory.authorization(&held.name), &entry)
            .is_some()
        {
            results.push(Ok(credential(
                cluster,
                Kind::Svid,
                &entry.spiffe_path,
                HOUR,
            )));
        }
    }
    results
}

/// Imitates every command with which a person opens a way in.
fn as_person(
    cluster: &mut Cluster,
    subject: &str,
    principal: &Principal,
) -> Vec<Result<Credential, Refusal>> {
    let (join, join_command) = join_token(cluster, GROUP_NAME, Naming::Shared);
    let node = credential(cluster, Kind::NodeToken, "server", 600);
    let node_command = CreateNodeToken {
        token: Some(NodeToken {
            sha256: node.digest(),
            ..Default::default()
        }),
        ttl: 600,
    };
    let mut results = Vec::from(
        [
            (join, Command::CreateJoinToken(join_command)),
            (node, Command::CreateNodeToken(node_command)),
        ]
        .map(|(new, command)| {
            cluster
                .write_as(Some(principal.clone()), command)
                .map(|()| new)
        }),
    );
    results.extend(
        [Kind::AdminInvitation, Kind::HostInvitation]
            .map(|kind| invite(cluster, kind, subject, Some(principal.clone()))),
    );
    results
}

/// Imitates what the flags of an entry allow. An invitation stands for all that an administrator can create.
fn as_workload(cluster: &mut Cluster, held: &Credential) -> Vec<Result<Credential, Refusal>> {
    let mut results = Vec::new();
    if IdRights::of(&cluster.directory, &held.name).is_admin() {
        results.push(invite(
            cluster,
            Kind::HostInvitation,
            &format!("{ROOT}{}", held.name),
            None,
        ));
    }
    if let Some(entry) = cluster.directory.downstream_entry(&held.name).cloned() {
        let new = credential(cluster, Kind::DownstreamCa, &held.name, DAY);
        let id = format!("key{}", new.number);
        let ca = Some(DownstreamCa {
            caller_path: held.name.clone(),
            entry_id: entry.id.to_string(),
            authority_id: new.signer.clone(),
            serial: id.clone(),
            subject_key_id: id.clone(),
            issued_at: new.issued_at,
            expires_at: new.expires_at,
            ..Default::default()
        });
        results.push(
            cluster
                .write(Command::RecordDownstreamCa(RecordDownstreamCa { ca }))
                .map(|()| new),
        );
        let key = credential(cluster, Kind::PublishedJwtKey, &id, DAY);
        results.push(add_to_bundle(cluster, AuthorityKind::Jwt, &id, &held.name).map(|()| key));
    }
    results
}

/// The subjects to lock for a name. If it is ambiguous, only the first that the error suggests.
pub(crate) fn subjects(cluster: &Cluster, name: &str) -> Vec<String> {
    let kind = chancery_sign_in::Kind::People {
        username_claim: String::new(),
        groups_claim: String::new(),
        scopes: Vec::new(),
        require_nonce: false,
    };
    let provider = Provider {
        name: "corp".into(),
        issuer: String::new(),
        audience: String::new(),
        ca_file: None,
        kind,
        options: Default::default(),
    };
    let settings = Settings {
        providers: vec![provider],
        ..Default::default()
    };
    match person(&cluster.directory, &settings, name) {
        Ok(subject) => vec![subject],
        Err(error) => error
            .message()
            .split(' ')
            .filter(|word| word.ends_with(name))
            .take(1)
            .map(String::from)
            .collect(),
    }
}

/// Writes the real plan of `lock` or `rekey`. Every holder renews in time.
pub(crate) fn lock(
    cluster: &mut Cluster,
    by: By,
    kind: LockKind,
    target: &str,
    seconds: Option<u32>,
) -> Result<Effect, Refusal> {
    let cutoff = cluster.now + 2;
    let planner = Planner {
        directory: &cluster.directory,
        trust_domain: &TrustDomain::parse("example.org").unwrap(),
        sight: &Sight::default(),
        has_configured_rights: &|_| false,
        rekey: Lock {
            renew_before: cutoff,
            refuse_before: cutoff,
            ..Default::default()
        },
        now: cluster.now,
    };
    let action = match kind {
        LockKind::Rekey => Action::Rekey([SpiffeId::parse(target).unwrap()].into()),
        _ => Action::Lock(
            Box::new(Lock {
                kind: kind.into(),
                target: target.into(),
                ..Default::default()
            }),
            seconds,
        ),
    };
    let (command, effect) = planner.plan(action).map_err(|_| Refusal::NotFound)?;
    cluster.write_as(principal(by), Command::SetLocks(command))?;
    cluster.wait(2);
    Ok(effect)
}

/// The commands that the CLI prints, in its order.
pub(crate) fn printed_commands(effect: &Effect) -> Vec<Step> {
    let path = |id: &str| id[ROOT.len()..].to_owned();
    let step = |command: &[String]| match Vec::from_iter(command.iter().map(String::as_str))[..] {
        [] | ["host" | "signin", "list"] => None,
        ["lock", "-person", subject, ..] => Some(Step::Lock(
            By::Administrator,
            Target::Person(subject.into()),
            None,
        )),
        ["department", "suspend", "pay"] => Some(Step::Suspend("pay")),
        ["rotate", "-compromised", ref flags @ ..] => Some(Step::RotateCompromised(
            flags.chunks(2).map(|flag| path(flag[1])).collect(),
        )),
        _ => panic!("the model has no step for {command:?}"),
    };
    effect
        .remaining
        .iter()
        .filter_map(|remaining| step(&remaining.command))
        .chain(effect.other_ids.iter().map(|id| Step::Rekey(path(id))))
        .chain(step(&effect.rotate_command))
        .collect()
}

/// One round of the leader's upkeep of locks.
pub(crate) fn upkeep(cluster: &mut Cluster) {
    cluster
        .write(Command::RecordTime(RecordTime::default()))
        .unwrap();
    let directory = &cluster.directory;
    let due = |lock| due_change(directory, lock, directory.cluster().time(), cluster.now + 2);
    let changes = directory.locks().after(&[]).filter_map(due).collect();
    cluster
        .write(Command::ChangeLocks(ChangeLocks { changes }))
        .unwrap();
}

/// Imitates `rotate -compromised` for X.509: a new root, with the earlier ones and the keys of `downstream` revoked.
pub(crate) fn rotate_compromised(cluster: &mut Cluster, downstream: &[String]) {
    let earlier = cluster.directory.authorities(AuthorityKind::X509);
    let epoch = cluster
        .directory
        .intent("x509")
        .map_or(0, |intent| intent.epoch)
        + 1;
    let id = format!("root{}", cluster.new_number());
    let name = |id: &str| AuthorityName {
        kind: X509,
        id: id.into(),
    };
    let authority = Some(Authority {
        id: id.clone(),
        kind: X509,
        slot: "x509".into(),
        epoch,
        key_id: vec![1; 16],
        public_key: vec![1],
        issued_at: cluster.now,
        expires_at: cluster.now + 365 * DAY,
        ..Default::default()
    });
    let mut commands = vec![
        Command::BeginKey(BeginKey {
            slot: "x509".into(),
            epoch,
            node_id: 1,
            key_id: vec![1; 16],
            key_label: id.clone(),
        }),
        Command::RecordAuthority(RecordAuthority { authority }),
        Command::ActivateAuthority(name(&id)),
    ];
    for root in earlier.iter().filter(|root| root.is_in_bundle()) {
        commands.extend([
            Command::TaintAuthority(name(&root.id)),
            Command::RevokeAuthority(name(&root.id)),
        ]);
    }
    for key in cluster
        .directory
        .federation()
        .authorities()
        .filter(|key| downstream.contains(&key.publisher))
    {
        let name = AuthorityName {
            kind: key.kind,
            id: key.id.clone(),
        };
        commands.extend([
            Command::TaintAuthority(name.clone()),
            Command::RevokeAuthority(name),
        ]);
    }
    for command in commands {
        cluster.write(command).unwrap();
    }
}

/// Begins a new epoch with the real conversion. It replays the real audit events, without their signatures.
pub(crate) fn restore(cluster: &mut Cluster, backup: &Backup) {
    /// Term 1, node 1, index 1. Raft records the position, and the model has no Raft.
    const POSITION: [u8; 6] = [8, 1, 16, 1, 24, 1];
    let (store, mut batch, folder) = (
        ModelStore::default(),
        Batch::default(),
        tempfile::tempdir().unwrap(),
    );
    for (key, value) in &backup.state.rows {
        batch.put(Column::StateA, key.clone(), value.clone());
    }
    batch.put(Column::StateA, Table::Meta.key(meta::APPLIED), POSITION);
    store.write(batch, Durability::Buffered).unwrap();
    let saved = &backup.state.directory;
    let bundle = Vec::from_iter(saved.federation().authorities().map(|key| (**key).clone()));
    let parameters = EpochParameters {
        withdrawals: chancery_audit::replay::withdrawals_of(
            saved.cluster(),
            &bundle,
            &cluster.journal[backup.journal_length..],
        ),
        cluster_id: format!("restored{}", cluster.new_number()),
        end: EpochEnd::Restored,
        state_at_ms: None,
        now_ms: cluster.now * 1_000,
        by: String::new(),
        member: (**cluster.directory.members().next().unwrap()).clone(),
        founding_peers: cluster.directory.cluster().founding_peers.clone(),
        lifetimes: epoch::Lifetimes {
            x509_svid: HOUR,
            jwt_svid: 300,
            ca: DAY,
            entries: Default::default(),
        },
        keys: Default::default(),
        keeps_own_disk: true,
    };
    epoch::begin_from_replay(
        &store,
        &Snapshots::open(folder.path()).unwrap(),
        &parameters,
    )
    .unwrap();
    cluster.load(
        store
            .scan(Column::StateB, &[], None, usize::MAX)
            .unwrap()
            .into_iter()
            .collect(),
    );
    // A server creates a root if the replay has revoked the last one.
    if !cluster
        .directory
        .authorities_of(AuthorityKind::X509)
        .any(|root| root.is_in_bundle())
    {
        rotate_compromised(cluster, &[]);
    }
    // The restore only lists deletions. The operator repeats them; one is refused if the backup lacks its object.
    for proposal in cluster.log.clone().split_off(backup.log_length) {
        if let Some(
            command @ (Command::DeleteAgent(_)
            | Command::DeleteEntries(_)
            | Command::DeleteDepartment(_)),
        ) = proposal.command
        {
            let _ = cluster.write(command);
        }
    }
}
