//! The state in memory, indexed for lookups. A node answers requests from it.
//!
//! It receives the rows that `apply` wrote after they were stored, so it is never ahead of the
//! tables. The cost of a lookup depends only on the size of its result.

mod access;
mod authorization;
mod basis;
mod by_name;
mod by_prefix;
mod by_selector;
mod by_sequence;
mod chains;
mod children;
mod departments;
mod entries;
mod expiry;
mod federation;
mod holders;
mod hosts;
mod invitations;
mod ledger;
mod loading;
mod locks;
mod origins;
mod owners;
mod pool;
pub mod proxies;
mod rotations;
mod sets;
mod sharing;
mod swarms;
mod upstream;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chancery_identity::swarm::is_within;
use prost::Message;

pub use self::access::Access;
pub use self::authorization::Authorization;
use self::basis::LookupKey;
pub use self::basis::{Basis, Revision};
use self::by_selector::BySelector;
pub use self::children::Trusting;
pub use self::departments::Departments;
use self::entries::Entries;
use self::expiry::Expiry;
pub use self::federation::Federation;
pub use self::invitations::Pending;
pub use self::ledger::{Holders, Ledger, StartWithAgents};
pub(crate) use self::loading::{DirectoryBuilder, LoadedRow};
pub use self::locks::Locks;
pub use self::owners::EntryOwners;
pub use self::sets::Sets;
pub use self::swarms::Swarms;
use crate::model::{
    Agent, Authority, AuthorityKind, AuthorityStatus, Child, Cluster, Department, DownstreamCa,
    Entry, JoinToken, KeyIntent, Member, Rotations, Selector, TokenLogin,
};
use crate::model::{ClosedOrigin, Invitation, NodeToken, RetiredCluster};
use crate::store::{Row, StoreError};
use crate::view::{Guarded, Lookup, Table, Writes, decode, meta, parent_key, prefix_end};

/// Path of the server's own SPIFFE ID: parent of node aliases.
pub const SERVER_PATH: &str = "/spire/server";

/// In-memory form of the tables. Readers cannot change it.
#[derive(Debug, Default)]
pub struct Directory {
    cluster: Cluster,
    entries: Entries,
    agents: BTreeMap<String, Arc<Agent>>,
    agent_sequence: BTreeMap<u64, Arc<Agent>>,
    agent_selectors: BySelector,
    /// Without banned agents.
    agent_expiry: Expiry<String>,
    /// By token digest.
    join_tokens: BTreeMap<Vec<u8>, JoinToken>,
    join_token_expiry: Expiry<Vec<u8>>,
    authorities: BTreeMap<(i32, String), Arc<Authority>>,
    intents: BTreeMap<String, KeyIntent>,
    members: BTreeMap<u64, Arc<Member>>,
    removed_members: BTreeMap<u64, Vec<u8>>,
    /// By token digest.
    node_tokens: BTreeMap<Vec<u8>, NodeToken>,
    hosts: hosts::Hosts,
    /// By the digest of the secret.
    invitations: BTreeMap<Vec<u8>, Invitation>,
    /// By row key, which begins with the expiry.
    downstream_cas: BTreeMap<Vec<u8>, Arc<DownstreamCa>>,
    token_logins: BTreeMap<String, TokenLogin>,
    /// Downstream clusters, by row key.
    nested: BTreeMap<Vec<u8>, Arc<Child>>,
    /// By cluster ID.
    retired_clusters: BTreeMap<String, RetiredCluster>,
    federation: Federation,
    ledger: Ledger,
    swarms: Swarms,
    departments: Departments,
    access: Access,
    sets: Sets,
    locks: Locks,
    rotations: Rotations,
    /// By row key.
    closed_origins: BTreeMap<Vec<u8>, ClosedOrigin>,
    digest: Vec<u8>,
    /// All rows that nearly every command reads, in their stored form; see [`is_hot`].
    hot: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl Directory {
    /// Tables that are not kept in memory: indexes and remembered requests. In the order of their
    /// rows.
    pub(crate) const LEFT_OUT: [Table; 8] = [
        Table::EntrySequence,
        Table::EntrySimilar,
        Table::EntryParent,
        Table::AgentSequence,
        Table::Requests,
        Table::RequestOrder,
        Table::EntryFederation,
        Table::EntryClaims,
    ];

    /// Takes over rows that were written to the tables.
    pub fn absorb(&mut self, writes: &Writes) -> Result<(), StoreError> {
        for (key, value) in writes {
            self.absorb_row(key, value.as_deref())?;
        }
        Ok(())
    }

    /// Takes over one row; `None` removes it.
    pub fn absorb_row(&mut self, row_key: &[u8], value: Option<&[u8]>) -> Result<(), StoreError> {
        let Some((table, key)) = Table::of(row_key) else {
            return Err(StoreError::corrupt(format!(
                "row of unknown table {:?}",
                row_key.first()
            )));
        };
        if is_hot(table, key) {
            match value {
                Some(value) => self.hot.insert(row_key.to_vec(), value.to_vec()),
                None => self.hot.remove(row_key),
            };
        }
        if table != Table::Agents {
            self.entries.changes.note_table(table);
        }
        match table {
            Table::Meta if key == meta::CLUSTER => {
                self.cluster = value_of(table, value)?.unwrap_or_default()
            }
            Table::Meta if key == meta::DIGEST => self.digest = value.unwrap_or_default().to_vec(),
            Table::Entries => {
                if let Some(old) = self.entries.remove(key) {
                    self.note_rights(&old);
                    self.departments.remove_entry(&old);
                    self.hosts.automatic_entries -= usize::from(old.is_automatic());
                }
                if let Some(entry) = value_of::<Entry>(table, value)? {
                    self.note_rights(&entry);
                    self.departments.add_entry(&entry);
                    self.hosts.automatic_entries += usize::from(entry.is_automatic());
                    self.entries.insert(entry);
                }
            }
            Table::Agents => {
                let path = text(table, key)?;
                self.entries.changes.note(LookupKey::Agent(&path));
                let new = value_of::<Agent>(table, value)?;
                let old = self.agents.remove(&path);
                let both = old.as_deref().zip(new.as_ref());
                if !both.is_some_and(|(old, new)| is_same_host(old, new)) {
                    self.entries.changes.note_table(table);
                    self.agent_selectors.replace(old.as_deref(), new.as_ref());
                }
                if let Some(old) = old {
                    self.agent_sequence.remove(&old.sequence);
                    match old.is_server() {
                        true => self.hosts.servers -= 1,
                        false => self.hosts.versions.remove(&old.agent_version),
                    }
                    self.hosts.silent.remove(&old.sequence);
                    self.departments.agents.remove(&old.department);
                    self.agent_expiry.remove(old.expires_at, path.clone());
                }
                if let Some(agent) = new {
                    let agent = Arc::new(agent);
                    match agent.is_server() {
                        true => self.hosts.servers += 1,
                        false => self.hosts.versions.add(&agent.agent_version),
                    }
                    self.departments.agents.add(&agent.department);
                    if !agent.is_banned() {
                        self.agent_expiry.add(agent.expires_at, path.clone());
                        if agent.presence() == crate::model::Presence::Silent {
                            self.hosts.silent.insert(agent.sequence);
                        }
                    }
                    self.agent_sequence
                        .insert(agent.sequence, Arc::clone(&agent));
                    self.agents.insert(path, agent);
                }
            }
            Table::JoinTokens => {
                if let Some(old) = self.join_tokens.remove(key) {
                    self.departments.join_tokens.remove(&old.department);
                    self.join_token_expiry.remove(old.expires_at, key.to_vec());
                }
                if let Some(token) = value_of::<JoinToken>(table, value)? {
                    self.join_token_expiry.add(token.expires_at, key.to_vec());
                    self.departments.join_tokens.add(&token.department);
                    self.join_tokens.insert(key.to_vec(), token);
                }
            }
            Table::HostGroups | Table::FormerEntries => self.hosts.absorb(table, key, value)?,
            Table::Authorities => {
                let (kind, id) = key.split_first().unwrap_or((&0, &[]));
                let name = (i32::from(*kind), text(table, id)?);
                match value_of::<Authority>(table, value)? {
                    Some(authority) => self.authorities.insert(name, Arc::new(authority)),
                    None => self.authorities.remove(&name),
                };
            }
            Table::Intents => {
                let slot = text(table, key)?;
                match value_of::<KeyIntent>(table, value)? {
                    Some(intent) => self.intents.insert(slot, intent),
                    None => self.intents.remove(&slot),
                };
            }
            Table::Members => {
                let id = node_id(key)?;
                match value_of::<Member>(table, value)? {
                    Some(member) => self.members.insert(id, Arc::new(member)),
                    None => self.members.remove(&id),
                };
            }
            Table::NodeTokens => {
                self.node_tokens.remove(key);
                if let Some(token) = value_of::<NodeToken>(table, value)? {
                    self.node_tokens.insert(key.to_vec(), token);
                }
            }
            Table::Invitations => {
                match value_of(table, value)? {
                    Some(invitation) => self.invitations.insert(key.to_vec(), invitation),
                    None => self.invitations.remove(key),
                };
            }
            Table::RemovedMembers => {
                let id = node_id(key)?;
                self.removed_members.remove(&id);
                if let Some(spki) = value {
                    self.removed_members.insert(id, spki.to_vec());
                }
            }
            Table::DownstreamCas => {
                match value_of::<DownstreamCa>(table, value)? {
                    Some(ca) => self.downstream_cas.insert(key.to_vec(), Arc::new(ca)),
                    None => self.downstream_cas.remove(key),
                };
            }
            Table::TokenLogins => {
                let serial = text(table, key)?;
                match value_of::<TokenLogin>(table, value)? {
                    Some(login) => self.token_logins.insert(serial, login),
                    None => self.token_logins.remove(&serial),
                };
            }
            Table::FederatedBundles | Table::Relationships | Table::BundleAuthorities => {
                self.federation.absorb(table, key, value)?;
            }
            Table::Holders => self.ledger.absorb(key, value)?,
            Table::Swarms | Table::SwarmQuotas | Table::Revocations | Table::UsedProofs => {
                self.swarms.absorb(table, key, value)?;
            }
            Table::Children => {
                match value_of::<Child>(table, value)? {
                    Some(child) => self.nested.insert(key.to_vec(), Arc::new(child)),
                    None => self.nested.remove(key),
                };
            }
            Table::RetiredClusters => {
                let id = text(table, key)?;
                match value_of(table, value)? {
                    Some(retired) => self.retired_clusters.insert(id, retired),
                    None => self.retired_clusters.remove(&id),
                };
            }
            Table::Departments => {
                let department = value_of::<Department>(table, value)?;
                let prefix = department.as_ref().map_or("", |new| &new.prefix);
                let entries = self.entries.with_id_or_parent_in(prefix);
                self.departments.set(text(table, key)?, department, entries);
            }
            Table::Rotations => self.rotations = value_of(table, value)?.unwrap_or_default(),
            Table::Estate => {
                self.entries.changes.note(LookupKey::Estate);
                self.departments.estate = value_of(table, value)?.unwrap_or_default();
                self.departments.own = self.departments.estate.department.clone().map(Arc::new);
            }
            Table::ChildHealth => {
                match value_of(table, value)?.map(Arc::new) {
                    Some(health) => self.departments.health.insert(key.to_vec(), health),
                    None => self.departments.health.remove(key),
                };
            }
            Table::Bindings => {
                self.entries.changes.note(LookupKey::Rights);
                self.access.absorb(table, key, value)?;
            }
            Table::SignIns => self.access.absorb(table, key, value)?,
            Table::Sets | Table::SetMembers => self.sets.absorb(table, key, value)?,
            Table::Locks => {
                self.entries.changes.note(LookupKey::Locks);
                self.locks.absorb(key, value)?;
            }
            Table::ClosedOrigins => {
                self.closed_origins.remove(key);
                self.closed_origins.extend(
                    value_of::<ClosedOrigin>(table, value)?.map(|closed| (key.to_vec(), closed)),
                );
            }
            // Indexes that only `apply` reads.
            Table::RevocationPath | Table::RevocationMinter => {}
            // Either in `hot`, or in `LEFT_OUT`.
            Table::Meta
            | Table::EntrySequence
            | Table::EntrySimilar
            | Table::EntryParent
            | Table::EntryClaims
            | Table::AgentSequence
            | Table::Requests
            | Table::RequestOrder
            | Table::RequestFloor
            | Table::DeletedEntries
            | Table::EntryFederation => {}
        }
        Ok(())
    }

    fn note_rights(&mut self, entry: &Entry) {
        if entry.admin || entry.downstream {
            self.entries.changes.note(LookupKey::Rights);
        }
    }
}

/// Lookups.
impl Directory {
    /// A row in its stored form, or `Some(None)` if it does not exist. `None` if only the tables
    /// can tell.
    pub(crate) fn row(&self, row_key: &[u8]) -> Option<Option<Vec<u8>>> {
        let (table, key) = Table::of(row_key)?;
        match table {
            Table::Agents => Some(
                self.agent(str::from_utf8(key).ok()?)
                    .map(|agent| agent.encode_to_vec()),
            ),
            Table::JoinTokens => Some(self.join_token(key).map(|token| token.encode_to_vec())),
            _ => is_hot(table, key).then(|| self.hot.get(row_key).cloned()),
        }
    }

    /// The first rows of a table whose rows are removed all the time: a scan of the store would
    /// step over all of those until the next compaction. `None` for any other prefix.
    pub(crate) fn rows(&self, prefix: &[u8], limit: usize) -> Option<Vec<Row>> {
        match Table::of(prefix)? {
            (Table::DeletedEntries, []) => {
                let rows = self.hot.range(prefix.to_vec()..prefix_end(prefix)?);
                let rows = rows.map(|(key, value)| (key.clone(), value.clone()));
                Some(rows.take(limit).collect())
            }
            (table @ Table::JoinTokens, []) => {
                let tokens = self.join_tokens.iter().take(limit);
                Some(
                    tokens
                        .map(|(key, token)| (table.key(key), token.encode_to_vec()))
                        .collect(),
                )
            }
            (table @ Table::UsedProofs, []) => {
                let keys = self.swarms.used_proofs.iter().take(limit);
                Some(keys.map(|key| (table.key(key), Vec::new())).collect())
            }
            _ => None,
        }
    }

    /// An unused join token, by its digest.
    pub fn join_token(&self, sha256: &[u8]) -> Option<&JoinToken> {
        self.join_tokens.get(sha256)
    }

    /// See [`crate::view::View::is_absent`].
    pub(crate) fn is_absent(&self, rows: Lookup<'_>) -> bool {
        match rows {
            Lookup::Row(Table::Entries, id) => self.entries.get(id).is_none(),
            Lookup::Row(Table::Agents, path) => {
                str::from_utf8(path).is_ok_and(|path| !self.agents.contains_key(path))
            }
            Lookup::Row(Table::HostGroups, path) => {
                str::from_utf8(path).is_ok_and(|path| !self.is_confirmed_group(path))
            }
            Lookup::Row(Table::Holders, key) => !self.ledger.has(key),
            Lookup::Row(Table::SetMembers, key) => self.sets.of(key).is_none(),
            Lookup::Any(Table::ClosedOrigins) => self.closed_origins.is_empty(),
            Lookup::Any(Table::Locks) => self.locks.is_empty(),
            Lookup::Any(Table::Departments) => self.departments.all().next().is_none(),
            Lookup::Similar(entry) => !self.entries.may_have_similar(entry),
            Lookup::Claims(path) => !self.has_claims(path),
            Lookup::HostNames(path) => !self.entries.names_hosts(path),
            Lookup::EntryWithin(prefix) => self.entry_within(prefix).is_none(),
            Lookup::SwarmCovering(path) => self.swarms.of_path(path).is_none(),
            Lookup::Row(..) | Lookup::Any(_) => false,
        }
    }

    /// Whether an entry with this SPIFFE path has claims.
    pub fn has_claims(&self, path: &str) -> bool {
        self.entries.has_claims(path)
    }

    /// See [`crate::view::View::count`].
    pub fn count(&self, table: Table, of: Option<&Department>) -> Option<usize> {
        match (table, of) {
            (Table::Entries, None) => Some(self.entry_count()),
            (Table::Entries, Some(of)) if of.is_isolated() => Some(0),
            (Table::Entries, Some(of)) => self.departments.entry_count(&of.prefix),
            (Table::Agents, None) => Some(self.agent_count()),
            (Table::Agents, Some(of)) => Some(self.departments.agent_count(&of.name)),
            (Table::JoinTokens, None) => Some(self.join_tokens.len()),
            (Table::JoinTokens, Some(of)) => Some(self.departments.join_token_count(&of.name)),
            _ => None,
        }
    }

    /// See [`crate::view::View::guarded`].
    pub fn guarded(&self, department: &Department) -> Option<Guarded> {
        self.departments.guarded(&department.prefix).cloned()
    }

    /// Departments and the estate.
    pub fn departments(&self) -> &Departments {
        &self.departments
    }

    /// Role bindings and sign-ins.
    pub fn access(&self) -> &Access {
        &self.access
    }

    /// State of the cluster as a whole.
    pub fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// The settled time of the last command. The leader writes one at least every ten minutes.
    pub fn settled_time(&self) -> crate::model::SettledTime {
        self.cluster.time().settled()
    }

    /// Rolling digest of the state, lower-case hex.
    pub fn digest_hex(&self) -> String {
        hex::encode(&self.digest)
    }

    /// Rolling digest of the state.
    pub fn digest(&self) -> &[u8] {
        &self.digest
    }

    /// Entry by id.
    pub fn entry(&self, id: &str) -> Option<&Arc<Entry>> {
        self.entries.get(id.as_bytes())
    }

    /// Entries inserted after `sequence`, in insertion order.
    pub fn entries_after(&self, sequence: u64) -> impl Iterator<Item = &Arc<Entry>> {
        self.entries.by_sequence.from(sequence.saturating_add(1))
    }

    /// The entries whose SPIFFE path is one of `prefixes` or below it, and some others, which the caller must leave out.
    /// They were inserted after `sequence`, and are in insertion order. It reads eight bytes for every other entry.
    pub fn candidates_within(
        &self,
        prefixes: &[&str],
        sequence: u64,
    ) -> impl Iterator<Item = &Arc<Entry>> + use<'_> {
        self.entries
            .with_id_in(prefixes, sequence.saturating_add(1))
    }

    /// The entries of a department's SPIFFE IDs, in insertion order.
    pub fn entries_of_department<'a>(
        &'a self,
        department: &'a Department,
    ) -> impl Iterator<Item = &'a Arc<Entry>> {
        let prefix = (!department.is_isolated()).then_some(department.prefix.as_str());
        let entries = self.entries.with_id_in(prefix.as_slice(), 0);
        entries.filter(|entry| department.contains(&entry.spiffe_path))
    }

    /// An entry whose SPIFFE path is `prefix` or below it.
    pub fn entry_within(&self, prefix: &str) -> Option<&Arc<Entry>> {
        let mut entries = self.entries.with_id_in(&[prefix], 0);
        entries.find(|entry| is_within(&entry.spiffe_path, prefix))
    }

    /// Number of entries.
    pub fn entry_count(&self) -> usize {
        self.entries.by_sequence.len()
    }

    /// Entries that issue this SPIFFE path, in insertion order.
    pub fn entries_named(&self, spiffe_path: &str) -> impl Iterator<Item = &Arc<Entry>> {
        self.entries.named.from(spiffe_path.as_bytes(), 0)
    }

    /// Entries that issue this SPIFFE path and were inserted after `sequence`, in insertion order.
    pub fn entries_named_after(
        &self,
        spiffe_path: &str,
        sequence: u64,
    ) -> impl Iterator<Item = &Arc<Entry>> {
        self.entries
            .named
            .from(spiffe_path.as_bytes(), sequence.saturating_add(1))
    }

    /// Entries whose parent has this path and that were inserted after `sequence`, in
    /// insertion order.
    pub fn entries_of_parent_after(
        &self,
        parent_path: &str,
        sequence: u64,
    ) -> impl Iterator<Item = &Arc<Entry>> {
        self.entries
            .children
            .from(parent_path.as_bytes(), sequence.saturating_add(1))
    }

    /// Ids of entries that may be pruned at this Unix second, the longest expired first.
    pub fn expired_entries(&self, now: i64) -> impl Iterator<Item = &String> {
        self.entries.expiry.before(now)
    }

    /// Agent by path.
    pub fn agent(&self, path: &str) -> Option<&Arc<Agent>> {
        self.agents.get(path)
    }

    /// Agent by insertion sequence.
    pub fn agent_by_sequence(&self, sequence: u64) -> Option<&Arc<Agent>> {
        self.agent_sequence.get(&sequence)
    }

    /// Agents inserted after `sequence`, in insertion order.
    pub fn agents_after(&self, sequence: u64) -> impl Iterator<Item = &Arc<Agent>> {
        self.agent_sequence
            .range(sequence.saturating_add(1)..)
            .map(|(_, agent)| agent)
    }

    /// Number of agents, banned ones included.
    pub fn agent_count(&self) -> usize {
        self.agents.len()
    }

    /// Agents, without banned ones, whose SVID expired before this Unix second, the longest expired
    /// first.
    pub fn agents_ended_before(&self, second: i64) -> impl Iterator<Item = &Arc<Agent>> {
        self.agent_expiry
            .before(second)
            .filter_map(|path| self.agents.get(path))
    }

    /// Whether there is an unused join token with this digest.
    pub fn has_join_token(&self, sha256: &[u8]) -> bool {
        self.join_tokens.contains_key(sha256)
    }

    /// Digests of join tokens that expired before this Unix second, the longest expired first.
    pub fn join_tokens_ended_before(&self, second: i64) -> impl Iterator<Item = &Vec<u8>> {
        self.join_token_expiry.before(second)
    }

    /// Authorities of a kind, in the order of their creation.
    pub fn authorities(&self, kind: AuthorityKind) -> Vec<Arc<Authority>> {
        let mut found: Vec<_> = self.authorities_of(kind).cloned().collect();
        found.sort_by_key(|a| a.sequence);
        found
    }

    /// Authorities of a kind, in no particular order.
    pub fn authorities_of(&self, kind: AuthorityKind) -> impl Iterator<Item = &Arc<Authority>> {
        self.authorities.values().filter(move |a| a.kind() == kind)
    }

    /// The key intents of all slots, open and closed.
    pub fn intents(&self) -> impl Iterator<Item = &KeyIntent> {
        self.intents.values()
    }

    /// Key intent of a slot.
    pub fn intent(&self, slot: &str) -> Option<&KeyIntent> {
        self.intents.get(slot)
    }

    /// Tokens with an open or refused login.
    pub fn token_logins(&self) -> impl Iterator<Item = &TokenLogin> {
        self.token_logins.values()
    }

    /// Logins on a token, by its serial; `None` if no login is open and none was refused.
    pub fn token_login(&self, serial: &str) -> Option<&TokenLogin> {
        self.token_logins.get(serial)
    }

    /// Bundles and relationships of other trust domains, and the authorities in the cluster's trust
    /// bundle whose keys it does not hold.
    pub fn federation(&self) -> &Federation {
        &self.federation
    }

    /// Swarms, their quotas and the revocations.
    pub fn swarms(&self) -> &Swarms {
        &self.swarms
    }

    /// Who holds SVIDs of an authority.
    pub fn ledger(&self) -> &Ledger {
        &self.ledger
    }

    /// Whether the ledger has all holders of the authority's SVIDs: the authority was created after
    /// the ledger came into force, and no state was lost since.
    pub fn has_all_holders(&self, authority: &Authority) -> bool {
        authority.sequence > self.cluster.ledger_from
    }

    /// Member by id.
    pub fn member(&self, node_id: u64) -> Option<&Arc<Member>> {
        self.members.get(&node_id)
    }

    /// Whether there is an unused node token with this digest.
    pub fn has_node_token(&self, sha256: &[u8]) -> bool {
        self.node_tokens.contains_key(sha256)
    }

    /// Id of the removed member with this key, if it is remembered.
    pub fn removed_member(&self, spki_sha256: &[u8]) -> Option<u64> {
        let mut removed = self.removed_members.iter();
        removed
            .find(|(_, spki)| spki.as_slice() == spki_sha256)
            .map(|(id, _)| *id)
    }

    /// Ids of removed members, as far as they are remembered.
    pub fn removed_members(&self) -> impl Iterator<Item = u64> {
        self.removed_members.keys().copied()
    }

    /// Every member, by id.
    pub fn members(&self) -> impl Iterator<Item = &Arc<Member>> {
        self.members.values()
    }

    /// CA certificates of downstream servers, in the order of their expiry. Expired ones may be
    /// included for a while.
    pub fn downstream_cas(&self) -> impl Iterator<Item = &Arc<DownstreamCa>> {
        self.downstream_cas.values()
    }

    /// Downstream clusters and servers that reported themselves, by path and cluster id.
    pub fn children(&self) -> impl Iterator<Item = &Arc<Child>> {
        self.nested.values()
    }

    /// A downstream cluster or server by path and cluster id.
    pub fn child(&self, path: &str, cluster_id: &str) -> Option<&Arc<Child>> {
        self.nested.get(&parent_key(path, Some(cluster_id)))
    }

    /// The entry that makes a SPIFFE path a downstream server's; the first if there are several.
    pub fn downstream_entry(&self, path: &str) -> Option<&Arc<Entry>> {
        self.entries_named(path).find(|entry| entry.downstream)
    }

    /// Whether a downstream server's CA certificate is valid at this Unix second, and the authority
    /// that signed it is trusted.
    pub fn is_trusted(&self, ca: &DownstreamCa, now: i64) -> bool {
        let name = (AuthorityKind::X509.into(), ca.authority_id.clone());
        let signer = self.authorities.get(&name);
        now <= ca.expires_at && signer.is_some_and(|a| a.status() != AuthorityStatus::Revoked)
    }

    /// Entries that the agent with this path is authorized for, in the order of their ids.
    ///
    /// The search starts at the agent itself and at every node alias whose selectors the agent has.
    /// It follows entries from their SPIFFE ID to their children, each parent path once. An entry that
    /// federates with the estate is [expanded](crate::model::Estate::expand).
    pub fn authorized_entries(&self, agent_path: &str) -> Vec<Arc<Entry>> {
        self.authorized(agent_path, |_| ())
    }

    /// The entries that the agent receives: the same, without those of locked SPIFFE IDs. An entry whose ID is denied to
    /// delegates has `admin` or `downstream`, because all agents, also SPIRE's, withhold entries by these flags.
    pub fn served_entries(&self, agent_path: &str) -> Vec<Arc<Entry>> {
        self.for_agent(self.authorized_entries(agent_path))
    }

    /// [`Self::served_entries`] with the basis of the answer. While [the basis holds](Self::still_holds),
    /// the answer stays the same.
    pub fn authorized_entries_with_basis(&self, agent_path: &str) -> (Vec<Arc<Entry>>, Basis) {
        let changes = &self.entries.changes;
        let mut basis = changes.basis();
        let found = self.authorized(agent_path, |name| changes.add(&mut basis, name));
        changes.add(&mut basis, LookupKey::Locks);
        changes.add(&mut basis, LookupKey::Rights);
        (self.for_agent(found), basis)
    }

    /// Whether nothing has changed that an answer depends on. `false` may be wrong, `true` is not.
    pub fn still_holds(&self, basis: &Basis) -> bool {
        self.entries.changes.still_hold(basis)
    }

    /// Stays the same until a row of one of these tables changes, so that a periodic check need not read them again.
    /// Of an agent, only its sequence, attestation type, selectors, department and version count: its SVIDs change
    /// all the time.
    pub fn revision(&self, tables: &[Table]) -> Revision {
        self.entries.changes.revision(tables)
    }

    /// Calls `looked_up` with everything that the answer depends on.
    fn authorized<'a>(
        &'a self,
        agent_path: &'a str,
        mut looked_up: impl FnMut(LookupKey<'a>),
    ) -> Vec<Arc<Entry>> {
        // Entries are scattered in memory. They are cloned only after all have been looked at:
        // incrementing the reference counts on the way would keep the processor from reading ahead.
        let mut found: Vec<(u64, &Arc<Entry>)> = Vec::new();
        let mut seen = BTreeSet::new();
        let mut todo: Vec<&[u8]> = vec![agent_path.as_bytes()];
        looked_up(LookupKey::Agent(agent_path));
        if let Some(agent) = self.agents.get(agent_path) {
            let selectors: BTreeSet<&Selector> = agent.selectors.iter().collect();
            for selector in &selectors {
                looked_up(LookupKey::aliases(selector));
                todo.extend(
                    self.entries
                        .aliases(selector)
                        .filter(|alias| alias.selectors.iter().all(|s| selectors.contains(s)))
                        .map(|alias| alias.spiffe_path.as_bytes()),
                );
            }
        }
        while let Some(parent) = todo.pop() {
            looked_up(LookupKey::Children(parent));
            // Most paths have no children. Only the others are remembered as seen.
            let mut children = self.entries.children.from(parent, 0).peekable();
            // Node aliases are not issued to any agent.
            if children.peek().is_none() || parent == SERVER_PATH.as_bytes() || !seen.insert(parent)
            {
                continue;
            }
            for entry in children {
                found.push((beginning(entry.id.as_bytes()), entry));
                todo.push(entry.spiffe_path.as_bytes());
            }
        }
        // Each entry has one parent, and each parent was visited once: there are no duplicates.
        found.sort_unstable_by(|(one_begins, one), (other_begins, other)| {
            let begins = one_begins.cmp(other_begins);
            begins.then_with(|| one.id.cmp(&other.id))
        });
        let found = found.into_iter();
        looked_up(LookupKey::Estate);
        let expand = |entry| self.departments.estate.expand(entry).map(Arc::new);
        found
            .map(|(_, entry)| expand(entry).unwrap_or_else(|| Arc::clone(entry)))
            .collect()
    }

    /// The ancestors of an entry, which may be deleted already. They determine which agents are, or
    /// were, authorized for it. A node alias has only itself.
    pub fn above(&self, entry: &Arc<Entry>) -> Above {
        let mut above = Above::default();
        self.add_above(&mut above, entry);
        above
    }

    /// Adds the ancestors of an entry. It does not walk above the paths that are there already.
    fn add_above(&self, above: &mut Above, entry: &Arc<Entry>) {
        if entry.parent_path == SERVER_PATH {
            return above.aliases.push(Arc::clone(entry));
        }
        let mut todo = vec![&entry.parent_path];
        while let Some(path) = todo.pop() {
            if !above.paths.insert(path.to_string()) {
                continue;
            }
            for parent in self.entries_named(path) {
                if parent.parent_path == SERVER_PATH {
                    above.aliases.push(Arc::clone(parent));
                } else {
                    todo.push(&parent.parent_path);
                }
            }
        }
    }

    /// The ancestors of all these entries. Each is read once.
    pub fn above_all(&self, entries: impl Iterator<Item = Arc<Entry>>) -> Above {
        let mut above = Above::default();
        entries.for_each(|entry| self.add_above(&mut above, &entry));
        above
    }
}

/// The ancestors of an entry, by which agents are authorized for it.
#[derive(Debug, Default, PartialEq)]
pub struct Above {
    /// Paths from its parent upwards; the agent with one of these paths is authorized for the
    /// entry.
    pub paths: BTreeSet<String>,
    /// Node aliases on the way; agents that have all selectors of one are authorized for the entry.
    pub aliases: Vec<Arc<Entry>>,
}

/// See [`Directory::revision`].
fn is_same_host(old: &Agent, new: &Agent) -> bool {
    old.sequence == new.sequence
        && old.attestation_type == new.attestation_type
        && old.selectors == new.selectors
        && old.department == new.department
        && old.agent_version == new.agent_version
}

/// Whether the row is in [`Directory::hot`]. There is about one such row for each node that ever
/// was a member, and one for each deleted entry that is remembered.
fn is_hot(table: Table, key: &[u8]) -> bool {
    match table {
        Table::Meta => key == meta::CLUSTER || key == meta::REQUESTS_FROM,
        Table::RequestFloor | Table::Estate | Table::DeletedEntries => true,
        _ => false,
    }
}

/// The first bytes of a text as a number: numbers have the same order as the texts.
fn beginning(text: &[u8]) -> u64 {
    let mut bytes = [0; 8];
    let read = bytes.iter_mut().zip(text);
    read.for_each(|(byte, of_text)| *byte = *of_text);
    u64::from_be_bytes(bytes)
}

fn value_of<M: Message + Default>(
    table: Table,
    value: Option<&[u8]>,
) -> Result<Option<M>, StoreError> {
    value.map(|bytes| decode(table, bytes)).transpose()
}

fn node_id(key: &[u8]) -> Result<u64, StoreError> {
    let id: [u8; 8] = key
        .try_into()
        .map_err(|_| StoreError::corrupt(format!("member key of {} bytes", key.len())))?;
    Ok(u64::from_be_bytes(id))
}

fn text(table: Table, key: &[u8]) -> Result<String, StoreError> {
    String::from_utf8(key.to_vec())
        .map_err(|_| StoreError::corrupt(format!("key of {table:?} is not text")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn row_of_agent_or_join_token_equals_stored_row() -> Result<(), StoreError> {
        let token = JoinToken {
            sha256: b"/a".to_vec(),
            expires_at: 1,
            department: "shop".into(),
            return_within: Some(0),
            origin: None,
            running_end_ms: 0,
            creator: None,
            member: None,
            name: None,
        };
        let agent = Agent {
            path: "/a".into(),
            serial: "1".into(),
            ..Agent::default()
        };
        let mut directory = Directory::default();
        for (table, stored) in [
            (Table::JoinTokens, token.encode_to_vec()),
            (Table::Agents, agent.encode_to_vec()),
        ] {
            let key = table.key(b"/a");
            for value in [Some(stored), None] {
                directory.absorb_row(&key, value.as_deref())?;
                if table == Table::JoinTokens {
                    let rows = Vec::from_iter(value.clone().map(|value| (key.clone(), value)));
                    assert_eq!(directory.rows(&table.key(&[]), 9), Some(rows));
                }
                assert_eq!(directory.row(&key), Some(value));
            }
        }
        Ok(())
    }

    #[test]
    fn rows_of_deleted_entries_or_used_proofs_equal_stored_rows() -> Result<(), StoreError> {
        let mut directory = Directory::default();
        directory.absorb_row(&Table::Estate.key(b"estate"), Some(&[]))?;
        for (table, value) in [
            (Table::DeletedEntries, vec![7; 8]),
            (Table::UsedProofs, Vec::new()),
        ] {
            for key in [3, 1, 2] {
                directory.absorb_row(&table.key(&[key]), Some(&value))?;
            }
            directory.absorb_row(&table.key(&[1]), None)?;
            let row = |key| (table.key(&[key]), value.clone());
            assert_eq!(directory.rows(&table.key(&[]), 1), Some(vec![row(2)]));
            assert_eq!(
                directory.rows(&table.key(&[]), 9),
                Some(vec![row(2), row(3)])
            );
        }
        Ok(())
    }

    #[test]
    fn absorb_row_ignores_left_out_tables() {
        assert!(Directory::LEFT_OUT.is_sorted());
        for table in Directory::LEFT_OUT {
            // A row that cannot be decoded.
            let row = table.key(&[u8::MAX]);
            let absorbed = Directory::default().absorb_row(&row, Some(&[u8::MAX]));
            assert!(absorbed.is_ok(), "{table:?}");
        }
    }

    #[test]
    fn revision_changes_with_its_tables_but_not_with_a_renewal() -> Result<(), StoreError> {
        let mut directory = Directory::default();
        let mut changes = |table: Table, row: Option<Vec<u8>>| {
            let tables = [Table::Agents, Table::Entries];
            let before = directory.revision(&tables);
            directory.absorb_row(&table.key(b"/a"), row.as_deref())?;
            Ok::<_, StoreError>(directory.revision(&tables) != before)
        };
        let agent = |serial: &str, department: &str| {
            let agent = Agent {
                serial: serial.into(),
                department: department.into(),
                ..Agent::default()
            };
            Some(agent.encode_to_vec())
        };
        assert!(changes(Table::Agents, agent("1", ""))?);
        assert!(!changes(Table::Agents, agent("2", ""))?);
        assert!(changes(Table::Agents, agent("2", "shop"))?);
        assert!(changes(Table::Agents, None)?);
        assert!(changes(Table::Entries, Some(Vec::new()))?);
        assert!(!changes(Table::JoinTokens, Some(Vec::new()))?);
        let empty = || Directory::default().revision(&[Table::Entries]);
        assert_ne!(empty(), empty(), "a snapshot replaces the directory");
        Ok(())
    }
}
