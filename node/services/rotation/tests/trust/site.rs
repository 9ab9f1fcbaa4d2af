//! One cluster: its replicated state, and its servers with their keys.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::rc::Rc;

use chancery_admission::gate::admits;
use chancery_api::chancery::rotation::v1::{HostBundle, HostBundles};
use chancery_identity::id::TrustDomain;
use chancery_issuance::authority::plan::{self, PlanInput, Provers, Step};
use chancery_issuance::authority::recipient;
use chancery_raft_store::apply::apply;
use chancery_raft_store::command::*;
use chancery_raft_store::epoch::{self, EpochParameters};
use chancery_raft_store::model::AuthorityStatus::{Active, Old, Revoked};
use chancery_raft_store::model::{
    Authority, AuthorityKind, AuthorityScope, ClusterTime, EpochEnd, NodeTime, NodeToken,
    RunningTime,
};
use chancery_raft_store::snapshot::Snapshots;
use chancery_raft_store::store::{Batch, Column, Durability, Reader, Row, Store, StoreError};
use chancery_raft_store::view::{Table, View, Writes, meta};
use chancery_raft_store::{Directory, Outcome, Refusal};
use chancery_transport::Caller;
use chancery_transport::testing::TestCa;

use crate::facts::{Facts, Hosts, Settings};
use crate::model_store::ModelStore;

pub(crate) const DOMAIN: &str = "example.org";
pub(crate) const START: i64 = 1_800_000_000;
pub(crate) const KINDS: [AuthorityKind; 2] = [AuthorityKind::X509, AuthorityKind::Jwt];
const CA_TTL: i64 = 365 * 86_400;

/// The upstream CA, which returns a key and its root.
type Certify<'a> = &'a mut dyn FnMut(&str) -> Option<(TestCa, String)>;

#[derive(Default)]
struct Rows(BTreeMap<Vec<u8>, Vec<u8>>);

impl View for Rows {
    fn row(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        Ok(self.0.get(key).cloned())
    }

    fn rows(&self, prefix: &[u8], limit: usize) -> Result<Vec<Row>, StoreError> {
        let rows = self
            .0
            .range(prefix.to_vec()..)
            .take_while(|(key, _)| key.starts_with(prefix));
        Ok(rows
            .take(limit)
            .map(|(key, value)| (key.clone(), value.clone()))
            .collect())
    }
}

#[derive(Default)]
pub(crate) struct Server {
    pub(crate) address: String,
    pub(crate) started_at: i64,
    pub(crate) down_since: Option<i64>,
    /// IDs of the authorities whose keys are on its disk.
    pub(crate) keys: BTreeSet<String>,
    /// By the sequence of an agent: the bundle that it has confirmed here, and its last call.
    pub(crate) contacts: BTreeMap<u64, (u64, i64)>,
}

/// An X.509-SVID on an open connection.
#[derive(Clone)]
pub(crate) struct Svid {
    pub(crate) authority: String,
    /// ID of the root that a verifier needs.
    pub(crate) root: String,
    pub(crate) caller: Caller,
}

impl Svid {
    pub(crate) fn key(&self) -> Vec<u8> {
        let Caller::Certificate(caller) = &self.caller else {
            unreachable!()
        };
        caller.key_sha256().unwrap().to_vec()
    }
}

#[derive(Default)]
pub(crate) struct Site {
    pub(crate) name: &'static str,
    rows: Rows,
    index: u64,
    pub(crate) directory: Directory,
    pub(crate) servers: BTreeMap<u64, Server>,
    /// The private keys of the X.509 authorities.
    pub(crate) cas: BTreeMap<String, Rc<TestCa>>,
    /// The true time, in Unix seconds.
    pub(crate) now: i64,
    /// Seconds by which the servers' date is ahead.
    pub(crate) ahead: i64,
    pub(crate) settings: Settings,
    /// Keys that were sent to an address of the thief.
    pub(crate) sent_to_thief: BTreeSet<String>,
}

impl Site {
    pub(crate) fn new(name: &'static str, servers: u64) -> Self {
        let mut site = Self {
            name,
            now: START,
            ..Self::default()
        };
        let address = |id: u64| format!("{name}-{id}:8443");
        site.write(Command::Found(Found {
            cluster_id: name.into(),
            trust_domain: DOMAIN.into(),
            founder: Some(site.admission(&address(1))),
            founding_peers: (1..=servers).map(address).collect(),
            feature_level: FEATURE_LEVEL,
            authority_scope: AuthorityScope::Copied.into(),
            ..Found::default()
        }))
        .unwrap();
        for id in 1..=servers {
            if id > 1 {
                site.write(Command::AdmitMember(site.admission(&address(id))))
                    .unwrap();
            }
            site.servers.insert(
                id,
                Server {
                    address: address(id),
                    started_at: START,
                    ..Server::default()
                },
            );
        }
        site
    }

    fn admission(&self, address: &str) -> AdmitMember {
        AdmitMember {
            peer_address: address.into(),
            spki_sha256: self.index.to_be_bytes().repeat(4),
            ..AdmitMember::default()
        }
    }

    pub(crate) fn date(&self) -> i64 {
        self.now + self.ahead
    }

    fn running_ms(&self) -> i64 {
        (self.now - START + 1) * 1_000
    }

    pub(crate) fn time(&self) -> ClusterTime {
        self.directory.cluster().time_at(
            NodeTime(self.date() * 1_000),
            RunningTime(self.running_ms()),
        )
    }

    pub(crate) fn write(&mut self, command: Command) -> Result<Outcome, Refusal> {
        let clock_ms = self.date() * 1_000;
        let proposal = Proposal {
            time_ms: clock_ms,
            running_ms: self.running_ms(),
            clocks: self
                .directory
                .members()
                .map(|m| VoterClock {
                    node_id: m.node_id,
                    clock_ms,
                })
                .collect(),
            ..Proposal::new(None, command)
        };
        self.index += 1;
        let applied = apply(&self.rows, &Writes::new(), self.index, &proposal).unwrap();
        for (key, value) in &applied.writes {
            match value {
                Some(value) => self.rows.0.insert(key.clone(), value.clone()),
                None => self.rows.0.remove(key),
            };
        }
        self.directory.absorb(&applied.writes).unwrap();
        applied.outcome.accepted()
    }

    /// Creates a node token, and returns its hash.
    pub(crate) fn invite_server(&mut self) -> Vec<u8> {
        let sha256 = (self.index + 1_000_000).to_be_bytes().repeat(4);
        let token = Some(NodeToken {
            sha256: sha256.clone(),
            ..NodeToken::default()
        });
        self.write(Command::CreateNodeToken(CreateNodeToken {
            token,
            ttl: 86_400,
        }))
        .unwrap();
        sha256
    }

    pub(crate) fn join(&mut self, address: &str, token_sha256: Vec<u8>) {
        if let Ok(outcome) = self.write(Command::AdmitMember(AdmitMember {
            token_sha256,
            ..self.admission(address)
        })) {
            self.servers.insert(
                outcome.node_id,
                Server {
                    address: address.into(),
                    started_at: self.now,
                    ..Server::default()
                },
            );
        }
    }

    /// Returns the keys that stay on its disk.
    pub(crate) fn remove(&mut self, node_id: u64) -> BTreeSet<String> {
        let change = ChangeMembers {
            remove: vec![node_id],
            allow_even: true,
            ..ChangeMembers::default()
        };
        self.write(Command::ChangeMembers(change)).unwrap();
        self.write(Command::RemoveMember(RemoveMember { node_id }))
            .unwrap();
        self.servers.remove(&node_id).unwrap().keys
    }

    /// All servers but one are lost, and the cluster continues from that one's state.
    pub(crate) fn restore(&mut self, survivor: u64) {
        /// Term 1, node 1, index 1. Raft records the position, and the model has no Raft.
        const POSITION: [u8; 6] = [8, 1, 16, 1, 24, 1];
        let (store, mut batch, folder) = (
            ModelStore::default(),
            Batch::default(),
            tempfile::tempdir().unwrap(),
        );
        for (key, value) in &self.rows.0 {
            batch.put(Column::StateA, key.clone(), value.clone());
        }
        batch.put(Column::StateA, Table::Meta.key(meta::APPLIED), POSITION);
        store.write(batch, Durability::Buffered).unwrap();
        let server = self.servers.remove(&survivor).unwrap();
        let mut member = (**self.directory.member(survivor).unwrap()).clone();
        (member.peer_address, member.arrived_ms) = (server.address.clone(), None);
        let parameters = EpochParameters {
            cluster_id: format!("restored{}", self.index),
            end: EpochEnd::Restored,
            state_at_ms: None,
            now_ms: self.date() * 1_000,
            by: String::new(),
            founding_peers: vec![server.address.clone()],
            member,
            lifetimes: epoch::Lifetimes {
                x509_svid: 3_600,
                jwt_svid: 300,
                ca: CA_TTL,
                entries: Default::default(),
            },
            keys: Default::default(),
            keeps_own_disk: true,
            withdrawals: Vec::new(),
        };
        epoch::begin_from_replay(
            &store,
            &Snapshots::open(folder.path()).unwrap(),
            &parameters,
        )
        .unwrap();
        self.rows = Rows(
            store
                .scan(Column::StateB, &[], None, usize::MAX)
                .unwrap()
                .into_iter()
                .collect(),
        );
        self.directory = Directory::default();
        for (key, value) in &self.rows.0 {
            self.directory.absorb_row(key, Some(value)).unwrap();
        }
        let id = self.directory.members().next().unwrap().node_id;
        self.servers = BTreeMap::from([(
            id,
            Server {
                started_at: self.now,
                contacts: BTreeMap::new(),
                ..server
            },
        )]);
    }

    /// The honest servers that run. The first one leads.
    pub(crate) fn running(&self) -> Vec<u64> {
        let runs =
            |server: &Server| server.down_since.is_none() && !server.address.starts_with("thief");
        self.servers
            .iter()
            .filter(|(_, server)| runs(server))
            .map(|(id, _)| *id)
            .collect()
    }

    pub(crate) fn authority(&self, id: &str) -> Option<&Authority> {
        self.directory
            .all_authorities()
            .find(|a| a.id == id)
            .map(|a| &**a)
    }

    pub(crate) fn active(&self, kind: AuthorityKind) -> Option<&Authority> {
        let mut all = self.directory.authorities_of(kind);
        all.find(|a| a.status() == Active && plan::is_current(a, self.now))
            .map(|a| &**a)
    }

    /// IDs of the keys in the trust bundle.
    pub(crate) fn bundle(&self) -> BTreeSet<String> {
        let own = self
            .directory
            .all_authorities()
            .filter(|a| a.is_in_bundle())
            .map(|a| a.id.clone());
        own.chain(
            self.directory
                .federation()
                .authorities()
                .map(|a| a.id.clone()),
        )
        .collect()
    }

    pub(crate) fn root_of(authority: &Authority) -> &String {
        if authority.has_upstream_root() {
            &authority.upstream_root
        } else {
            &authority.id
        }
    }

    /// The root that a client needs to connect to a server.
    pub(crate) fn served_root(&self, node: u64) -> Option<&String> {
        self.authority(&self.directory.member(node)?.server_svid_issuer)
            .map(Self::root_of)
    }

    /// Signs an SVID with a new key. Who has the key of `authority` needs no server for that.
    pub(crate) fn sign(&self, authority: &Authority, path: &str, serial: u64) -> Svid {
        let ca = &self.cas[&authority.id];
        let mut chain = vec![
            ca.leaf(&format!("spiffe://{DOMAIN}{path}"), serial)
                .certificate,
        ];
        chain.extend(authority.has_upstream_root().then(|| ca.root().into()));
        let (from, domain) = (
            SocketAddr::from(([127, 0, 0, 1], 1)),
            TrustDomain::parse(DOMAIN).unwrap(),
        );
        Svid {
            authority: authority.id.clone(),
            root: Self::root_of(authority).clone(),
            caller: Caller::verify(from, &chain, &domain, &[ca.root()], START).unwrap(),
        }
    }

    /// Asks the gate.
    pub(crate) fn admits(&self, method: &str, svid: &Svid) -> bool {
        admits(&self.directory, method, &svid.caller, START)
    }

    fn provers(&self) -> Provers {
        let seen = self
            .servers
            .iter()
            .map(|(id, server)| (*id, server.down_since.map_or(0, |at| self.now - at + 6)));
        let votes = |id: &u64| {
            self.directory
                .member(*id)
                .unwrap()
                .should_vote(&self.directory.cluster().founding_peers)
        };
        Provers {
            seen: seen.collect(),
            tokenless: BTreeSet::new(),
            voters: self.servers.keys().copied().filter(votes).collect(),
        }
    }

    /// What a survey finds, apart from the holders.
    pub(crate) fn facts(&self) -> Facts {
        let report = |server: &Server| HostBundles {
            up_seconds: (self.now - server.started_at).unsigned_abs(),
            hosts: Vec::from_iter(server.contacts.iter().map(|(agent, (confirmed, at))| {
                HostBundle {
                    agent: *agent,
                    silent_seconds: (self.now - at).unsigned_abs(),
                    confirmed: *confirmed,
                    ..HostBundle::default()
                }
            })),
        };
        let down = BTreeSet::from_iter(
            self.servers
                .iter()
                .filter(|(_, s)| s.down_since.is_some())
                .map(|(id, _)| *id),
        );
        Facts {
            time: self.time(),
            settings: self.settings,
            members: self.provers(),
            bundle_sequence: self.directory.cluster().bundle_sequence,
            behind: down.clone(),
            stale_after: Some(751),
            unheard: down,
            hosts: Hosts::new(&Vec::from_iter(
                self.running().iter().map(|id| report(&self.servers[id])),
            )),
            ..Facts::default()
        }
    }

    /// Each server fetches the keys that it lacks. A key goes to whoever has the member's recorded address.
    fn copy_keys(&mut self) {
        let available = BTreeSet::from_iter(
            self.running()
                .iter()
                .flat_map(|id| self.servers[id].keys.clone()),
        );
        let trusted = self
            .directory
            .all_authorities()
            .filter(|a| a.status() != Revoked && available.contains(&a.id));
        let trusted = Vec::from_iter(trusted.map(|a| a.id.clone()));
        for (id, server) in self
            .servers
            .iter_mut()
            .filter(|(_, server)| server.down_since.is_none())
        {
            let Ok(member) = recipient(&self.directory, *id) else {
                continue;
            };
            if member.peer_address.starts_with("thief") {
                self.sent_to_thief.extend(trusted.iter().cloned());
            }
            if member.peer_address == server.address {
                server.keys.extend(trusted.iter().cloned());
            }
        }
    }

    /// Each server takes the steps of its own planner.
    pub(crate) fn run_servers(&mut self, mut certify: Option<Certify<'_>>) {
        self.copy_keys();
        let leader = self.running()[0];
        for me in Vec::from_iter(
            self.servers
                .iter()
                .filter(|(_, s)| s.down_since.is_none())
                .map(|(id, _)| *id),
        ) {
            let server = &self.servers[&me];
            let is_nowhere = |a: &Authority| {
                !self
                    .servers
                    .values()
                    .any(|server| server.keys.contains(&a.id))
            };
            let input = PlanInput {
                me,
                leader: me == leader,
                scope: AuthorityScope::Copied,
                copies: true,
                is_barred: server.address.starts_with("thief")
                    || self
                        .directory
                        .unconfirmed_members()
                        .any(|m| m.node_id == me),
                members: self.provers(),
                kinds: KINDS[..if certify.is_some() { 1 } else { 2 }].to_vec(),
                upstream: certify.is_some(),
                now: self.date(),
                time: self.time(),
                up_for: self.now - server.started_at,
                scope_for: self.now - server.started_at,
                authorities: self
                    .directory
                    .all_authorities()
                    .map(|a| (**a).clone())
                    .collect(),
                intents: self.directory.intents().cloned().collect(),
                usable: server.keys.clone(),
                lost: self
                    .directory
                    .all_authorities()
                    .filter(|a| is_nowhere(a))
                    .map(|a| a.id.clone())
                    .collect(),
                ..PlanInput::default()
            };
            for step in plan::plan(&input) {
                if let Some(command) = self.carry_out(me, step, &mut certify) {
                    let _ = self.write(command);
                }
            }
            self.renew_server_svid(me);
        }
    }

    fn carry_out(
        &mut self,
        me: u64,
        step: Step,
        certify: &mut Option<Certify<'_>>,
    ) -> Option<Command> {
        let name = |kind: AuthorityKind, id: String| AuthorityName {
            kind: kind.into(),
            id,
        };
        Some(match step {
            Step::Begin { slot, epoch, .. } => {
                let key_id = self.index.to_be_bytes().repeat(2);
                Command::BeginKey(BeginKey {
                    slot,
                    epoch,
                    node_id: me,
                    key_id,
                    key_label: "key".into(),
                })
            }
            Step::Abandon { slot, epoch } => Command::AbandonKey(AbandonKey { slot, epoch }),
            Step::Make { kind, intent } => {
                let id = format!("{}-{}-{}", self.name, intent.slot, self.index);
                let (ca, upstream_root) = match certify {
                    Some(certify) => certify(&id)?,
                    None => (TestCa::new(DOMAIN), String::new()),
                };
                let authority = Authority {
                    kind: kind.into(),
                    id: id.clone(),
                    slot: intent.slot,
                    epoch: intent.epoch,
                    key_id: intent.key_id,
                    backend: "disk".into(),
                    public_key: id.clone().into(),
                    certificate: ca.root(),
                    upstream_root,
                    issued_at: self.date() - 10,
                    expires_at: self.date() + CA_TTL,
                    ..Authority::default()
                };
                self.servers.get_mut(&me).unwrap().keys.insert(id.clone());
                self.cas.insert(id, Rc::new(ca));
                Command::RecordAuthority(RecordAuthority {
                    authority: Some(authority),
                })
            }
            Step::Prove { kind, id } => {
                self.servers[&me].keys.get(&id)?;
                Command::ProveAuthority(ProveAuthority {
                    authority: Some(name(kind, id)),
                    node_id: me,
                    with_intermediate: false,
                })
            }
            Step::Activate { kind, id } => Command::ActivateAuthority(name(kind, id)),
            Step::Prune { authorities } => {
                Command::PruneAuthorities(PruneAuthorities { authorities })
            }
            Step::Retire { .. } => unreachable!("the scope does not change"),
        })
    }

    /// A server's SVID stays below the earliest root that is not tainted.
    fn renew_server_svid(&mut self, node_id: u64) {
        let can_sign = |a: &Authority| {
            matches!(a.status(), Active | Old)
                && !a.tainted
                && self.servers[&node_id].keys.contains(&a.id)
        };
        let all = self
            .directory
            .authorities_of(AuthorityKind::X509)
            .filter(|a| can_sign(a) && plan::is_current(a, self.date()));
        let issuer = all.min_by_key(|a| a.sequence).map(|a| a.id.clone());
        if let Some(authority_id) =
            issuer.filter(|id| *id != self.directory.member(node_id).unwrap().server_svid_issuer)
        {
            self.write(Command::RecordServerSvid(RecordServerSvid {
                node_id,
                authority_id,
            }))
            .unwrap();
        }
    }
}
