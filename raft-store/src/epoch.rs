//! A new epoch of a cluster: the state continues under another cluster id, with one new member.
//!
//! Restore and recovery both begin an epoch. Members of the past epoch can neither call nor be
//! called: each call between peers names the cluster, and their keys are no longer known.
//!
//! Numbers that others may have seen are never used again, although writes that the state does not
//! have are lost. Log positions, insertion sequences and the sequence number of the bundle skip
//! ahead (`numbers`), and the revision of an entry does so with its next change. Remembered
//! outcomes of requests are dropped: a request id begins with a node id, and no node that could
//! repeat a request is a member. Join tokens are dropped too: one that was used since is no longer
//! secret, because the agent's SPIFFE ID ends with it.
//!
//! SVIDs and certificates that were signed since the state was saved stay valid (`unrecorded`). Later
//! changes that took access away apply if the caller supplies them (`withdrawals`).

mod numbers;
mod unrecorded;
mod withdrawals;

use std::collections::BTreeMap;
use std::io::{self, Read, Seek};

use openraft::Membership;
use openraft::impls::leader_id_adv::LeaderId;
use prost::Message;

pub use self::numbers::GAP;
use self::numbers::Numbers;
use self::unrecorded::Unrecorded;
use crate::apply::{DefaultTtls, Withdrawal, WithdrawalResult, fold_digest};
use crate::log::key;
use crate::machine::transfer::{Filler, build, cleared, current_column, for_each_row};
use crate::model::{
    Authority, AuthorityScope, AuthorityStatus, Cluster, Department, Entry, EpochEnd,
    FormerAddress, Goal, KeyIntent, Member, PastEpoch, RemovedServer, Rotations, TokenLogin,
};
use crate::snapshot::{self, Snapshots};
use crate::store::{Batch, Column, Durability, Row, Store, StoreError};
use crate::types::{LogId, PeerNode, StoredMembership, Vote};
use crate::view::{ROTATIONS_KEY, Table, Writes, decode, meta};
use crate::{codec, migrate};

/// Longest configured lifetimes in seconds, for SVIDs without a lifetime of their own.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lifetimes {
    /// X.509-SVIDs, agents' among them.
    pub x509_svid: i64,
    /// JWT-SVIDs.
    pub jwt_svid: i64,
    /// CA certificates of downstream servers.
    pub ca: i64,
    /// The SVIDs of entries alone.
    pub entries: DefaultTtls,
}

/// How an epoch begins: what the state does not contain.
#[derive(Clone, Debug)]
pub struct EpochParameters {
    /// New id of the cluster; never used before.
    pub cluster_id: String,
    /// How the past epoch ended.
    pub end: EpochEnd,
    /// Unix milliseconds at which the state was current; `None` stands for the cluster clock.
    pub state_at_ms: Option<i64>,
    /// Unix milliseconds now.
    pub now_ms: i64,
    /// The user who begins the epoch.
    pub by: String,
    /// The only member, without its node id, which follows from the state.
    pub member: Member,
    /// Addresses of the configured peer list; the cluster is to have as many voters.
    pub founding_peers: Vec<String>,
    /// As configured.
    pub lifetimes: Lifetimes,
    /// Which keys of authorities the new member has.
    pub keys: KeptKeys,
    /// The new member runs on the disk of the former member with its peer address, so that disk is not lost.
    pub keeps_own_disk: bool,
    /// What the past epoch withdrew after this state, with the lifts, in order.
    pub withdrawals: Vec<Withdrawal>,
}

/// The keys of authorities that are left for a new epoch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum KeptKeys {
    /// Those that signed last, as far as the caller can tell.
    #[default]
    Current,
    /// Only that of the X.509 authority with this ID, which does not sign but is trusted. It signs again.
    Other(String),
    /// None, so the new member creates new authorities.
    None,
    /// The same, and it keeps them in files, whatever the former cluster did.
    NoneForDrill,
}

impl EpochParameters {
    /// Whether the state was saved while the clocks were ahead.
    fn undoes_jump_of(&self, cluster: &Cluster) -> bool {
        let clock = crate::model::NodeTime(self.now_ms);
        cluster.time().before_jump(clock).is_some()
    }
}

/// An epoch that was begun in a store.
#[derive(Clone, Debug, PartialEq)]
pub struct Begun {
    /// Id of the cluster.
    pub cluster_id: String,
    /// Trust domain name.
    pub trust_domain: String,
    /// See [`Cluster::has_safe_defaults`].
    pub has_safe_defaults: bool,
    /// Node id of its only member.
    pub node_id: u64,
    /// Log position of its state.
    pub log_index: u64,
    /// The past epoch whose state it has.
    pub past: PastEpoch,
    /// Number of join tokens in the state, which are refused from now on.
    pub discarded_join_tokens: u64,
    /// One for each of [`EpochParameters::withdrawals`].
    pub withdrawal_results: Vec<WithdrawalResult>,
    /// The departments that have a cluster, but no server that the new epoch knows.
    pub departments_without_servers: Vec<Department>,
}

/// Passes the rows of a state to a callback, in order.
type Source<'a> = dyn FnMut(&mut dyn FnMut(Vec<u8>, Vec<u8>) -> Result<(), StoreError>) -> Result<(), StoreError>
    + 'a;

/// Begins an epoch from a backup. Its trailer, which proves that it is complete, is read last:
/// call [`snapshot::verify`] first, and delete the store if this fails.
/// `store` must be new.
///
/// # Errors
/// What is wrong with the backup or the store.
pub fn begin_from_backup(
    store: &dyn Store,
    snapshots: &Snapshots,
    mut backup: impl Read + Seek,
    beginning: &EpochParameters,
) -> Result<Begun, io::Error> {
    let cluster = snapshot::cluster(&mut backup)?;
    backup.rewind()?;
    if migrate::is_older(&cluster) {
        let mut copy = Filler::new(store, current_column(store)?);
        snapshot::decode(backup, |_, rows| copy.put_all(rows))?;
        copy.finish()?;
        migrate::convert_state(store)?;
        return begin_from_replay(store, snapshots, beginning);
    }
    begin(store, snapshots, beginning, &mut |row| {
        snapshot::decode(&mut backup, |_, rows| {
            rows.into_iter()
                .try_for_each(|(key, value)| row(key, value.unwrap_or_default()))
        })
        .map(drop)
    })
}

/// Begins an epoch in a store that [`replay`](crate::survivor::replay) filled.
///
/// # Errors
/// What is wrong with the store.
pub fn begin_from_replay(
    store: &dyn Store,
    snapshots: &Snapshots,
    beginning: &EpochParameters,
) -> Result<Begun, io::Error> {
    let column = current_column(store)?;
    begin(store, snapshots, beginning, &mut |row| {
        for_each_row(store, column, row)
    })
}

fn begin(
    store: &dyn Store,
    snapshots: &Snapshots,
    beginning: &EpochParameters,
    source: &mut Source<'_>,
) -> Result<Begun, io::Error> {
    let before = current_column(store)?;
    let target = match before {
        Column::StateA => Column::StateB,
        _ => Column::StateA,
    };
    store.write(cleared(target), Durability::Buffered)?;
    let mut conversion = Conversion::new(beginning);
    let mut converted = Filler::new(store, target);
    source(&mut |key, value| match conversion.row(&key, value)? {
        Some(value) => converted.put(key, value),
        None => Ok(()),
    })?;
    let (mut begun, rows, position) = conversion.end()?;
    for (key, value) in rows {
        converted.put(key, value)?;
    }
    converted.finish()?;
    withdrawals::apply(
        store,
        target,
        &mut begun,
        &beginning.withdrawals,
        beginning.lifetimes.entries,
    )?;
    let vote = Vote {
        leader_id: position.leader_id,
        committed: false,
    };
    // The log continues after a snapshot of this state: all log entries are deleted.
    let at = codec::encode_log_id(&position);
    let mut batch = Batch::default();
    batch.put(Column::Raft, key::VOTE, codec::encode_vote(&vote));
    batch.put(Column::Raft, key::PURGED, at);
    batch.put(Column::Raft, key::STATE_COLUMN, target.name());
    batch.delete_range(Column::Log, Vec::new(), vec![u8::MAX; 9]);
    batch.ops.extend(cleared(before).ops);
    store.write(batch, Durability::Synced)?;
    build(store, snapshots, target, 0, &|| Ok(()))?;
    Ok(begun)
}

/// Converts the rows of one epoch into those of the next.
struct Conversion<'a> {
    beginning: &'a EpochParameters,
    /// Known after the first rows, like `unrecorded`.
    cluster: Option<Cluster>,
    unrecorded: Option<Unrecorded>,
    join_tokens: u64,
    applied: Option<LogId>,
    digest: Vec<u8>,
    revision_max: i64,
    node_id_max: u64,
    /// The members of the past epoch whose disks are gone.
    lost: Vec<u64>,
    former_addresses: Vec<FormerAddress>,
    has_copied_keys: bool,
    rotations: Rotations,
    /// Rows that the new epoch wrote.
    written: Writes,
}

fn missing(what: &str) -> StoreError {
    StoreError::corrupt(format!("the state has no {what}"))
}

impl<'a> Conversion<'a> {
    fn new(beginning: &'a EpochParameters) -> Self {
        Self {
            beginning,
            cluster: None,
            unrecorded: None,
            join_tokens: 0,
            applied: None,
            digest: Vec::new(),
            revision_max: 0,
            node_id_max: 0,
            lost: Vec::new(),
            former_addresses: Vec::new(),
            has_copied_keys: false,
            rotations: Rotations::default(),
            written: Writes::new(),
        }
    }

    fn unrecorded(&mut self) -> Result<&mut Unrecorded, StoreError> {
        let unrecorded = self.unrecorded.as_mut();
        unrecorded.ok_or_else(|| missing("cluster record before its other rows"))
    }

    /// The row in the new epoch; `None` if it is dropped, or written at the end.
    fn row(&mut self, row_key: &[u8], value: Vec<u8>) -> Result<Option<Vec<u8>>, StoreError> {
        let Some((table, key)) = Table::of(row_key) else {
            return Err(StoreError::corrupt(format!(
                "row of unknown table {:?}",
                row_key.first()
            )));
        };
        let rewritten = match table {
            Table::Meta => {
                match key {
                    meta::CLUSTER => {
                        let cluster = decode(table, &value)?;
                        self.unrecorded = Some(Unrecorded::since(&cluster, self.beginning));
                        self.cluster = Some(cluster);
                    }
                    meta::APPLIED => self.applied = Some(codec::decode_log_id(&value)?),
                    meta::DIGEST => self.digest = value,
                    meta::MEMBERSHIP | meta::REQUESTS_FROM => {}
                    _ => {
                        return Err(StoreError::corrupt(format!(
                            "unknown row {:?}",
                            String::from_utf8_lossy(key)
                        )));
                    }
                }
                return Ok(None);
            }
            Table::Members => {
                let member: Member = decode(table, &value)?;
                self.node_id_max = self.node_id_max.max(member.node_id);
                self.former_addresses.push(FormerAddress::of(&member));
                let is_own = member.peer_address == self.beginning.member.peer_address;
                if !(member.is_disk_safe || is_own && self.beginning.keeps_own_disk) {
                    self.lost.push(member.node_id);
                }
                return Ok(None);
            }
            // The goals of the authorities stay, but a person confirms the new cluster's servers again.
            Table::Rotations => {
                self.rotations = Rotations { last: None, ..decode(table, &value)? };
                return Ok(None);
            }
            Table::Requests
            | Table::RequestOrder
            | Table::RequestFloor
            | Table::NodeTokens
            // One that was ended after the backup must not be valid again.
            | Table::SignIns
            | Table::Invitations
            | Table::RemovedMembers => return Ok(None),
            Table::JoinTokens => {
                self.join_tokens += 1;
                return Ok(None);
            }
            // There may be a million agents, so they are not kept in memory for the digest, whose
            // first value this node chooses alone.
            Table::Agents => {
                let agent = self.unrecorded()?.agent(decode(table, &value)?);
                return Ok(Some(agent.map_or(value, |agent| agent.encode_to_vec())));
            }
            Table::DownstreamCas => {
                self.unrecorded()?.downstream_ca(&decode(table, &value)?);
                None
            }
            Table::Departments => {
                self.unrecorded()?.department(&decode(table, &value)?);
                None
            }
            Table::Intents => closed(decode(table, &value)?),
            Table::Authorities => {
                let authority: Authority = decode(table, &value)?;
                self.unrecorded()?.authority(&authority);
                self.has_copied_keys |= authority.is_copied();
                let cluster = self.cluster.as_ref();
                let is_after_jump = cluster.is_some_and(|c| self.beginning.undoes_jump_of(c));
                let next = continued(authority.clone(), &self.beginning.keys, is_after_jump);
                (next != authority).then(|| next.encode_to_vec())
            }
            // The nodes with open logins are gone. Refusals stay: the token may still refuse the
            // PIN.
            Table::TokenLogins => {
                let mut login: TokenLogin = decode(table, &value)?;
                if login.refusal.is_none() {
                    return Ok(None);
                }
                login.attempt.take().map(|_| login.encode_to_vec())
            }
            Table::Entries => {
                let entry: Entry = decode(table, &value)?;
                self.revision_max = self.revision_max.max(entry.revision_number);
                self.unrecorded()?.entry(&entry);
                None
            }
            Table::EntrySequence
            | Table::EntrySimilar
            | Table::EntryParent
            | Table::EntryClaims
            | Table::EntryFederation
            | Table::AgentSequence
            | Table::DeletedEntries
            | Table::FederatedBundles
            | Table::Relationships
            | Table::BundleAuthorities
            | Table::Holders
            | Table::Children
            | Table::RetiredClusters
            | Table::Swarms
            | Table::SwarmQuotas
            | Table::RevocationPath
            | Table::RevocationMinter
            | Table::ClosedOrigins | Table::HostGroups | Table::FormerEntries
            | Table::UsedProofs
            | Table::Bindings
            | Table::ChildHealth
            | Table::Estate
            | Table::Sets
            | Table::SetMembers
            | Table::Locks
            | Table::Revocations => None,
        };
        if let Some(rewritten) = &rewritten {
            self.written
                .insert(row_key.to_vec(), Some(rewritten.clone()));
        }
        Ok(Some(rewritten.unwrap_or(value)))
    }

    /// Returns a summary, the last rows of the new epoch, and the log position at which it begins.
    fn end(mut self) -> Result<(Begun, Vec<Row>, LogId), StoreError> {
        let beginning = self.beginning;
        let mut cluster = self
            .cluster
            .take()
            .ok_or_else(|| missing("cluster record"))?;
        let applied = self.applied.ok_or_else(|| missing("log position"))?;
        if !cluster.is_founded() {
            return Err(missing("cluster id"));
        }
        let full = || StoreError::corrupt("a counter of the state is about to overflow");
        let numbers = Numbers::of(beginning, cluster.clock_ms);
        let later = |number: u64| numbers.after(number).ok_or_else(full);
        let term = applied.leader_id.term.checked_add(1).ok_or_else(full)?;
        let node_id = cluster.last_node_id.max(self.node_id_max);
        let node_id = node_id.checked_add(1).ok_or_else(full)?;
        let leader_id = LeaderId { term, node_id };
        let position = LogId::new(leader_id, later(applied.index)?);

        let past = PastEpoch {
            cluster_id: std::mem::replace(&mut cluster.id, beginning.cluster_id.clone()),
            log_index: applied.index,
            state_at_ms: beginning.state_at_ms.unwrap_or(cluster.clock_ms),
            end: beginning.end.into(),
            ended_at_ms: beginning.now_ms,
            ended_by: beginning.by.clone(),
            successor: node_id,
            keys_adopted: false,
            returns_allowed: false,
            is_drill: beginning.keys == KeptKeys::NoneForDrill,
        };
        cluster.past_epochs.push(past.clone());
        let kept_from = cluster.past_epochs.len().saturating_sub(PastEpoch::KEPT);
        cluster.past_epochs.drain(..kept_from);
        cluster.last_node_id = node_id;
        for former in self
            .former_addresses
            .iter()
            .filter(|_| cluster.is_upgraded())
        {
            self.rotations.add_former_address(former.clone());
        }
        if beginning.keys == KeptKeys::NoneForDrill {
            cluster.set_authority_scope(AuthorityScope::Copied);
            self.rotations = Rotations::default();
            self.lost.clear();
        }
        let holders = self.unrecorded()?.holders(node_id);
        cluster.holder_rows += holders.len() as u64;
        for node_id in self.lost.iter().filter(|_| self.has_copied_keys) {
            self.rotations.add_removed(RemovedServer {
                node_id: *node_id,
                running_ms: cluster.time().running().0,
                has_stopped: true,
                keys_up_to: cluster.last_sequence,
                is_lost: true,
            });
        }
        cluster.last_sequence = later(cluster.last_sequence)?;
        cluster.bundle_sequence = later(cluster.bundle_sequence)?;
        let revision = cluster.revision_floor.max(self.revision_max).max(0);
        cluster.revision_floor = i64::try_from(later(revision.unsigned_abs())?).unwrap_or(i64::MAX);
        cluster.founding_peers.clone_from(&beginning.founding_peers);
        let trust_domain = cluster.trust_domain.clone();

        let member = Member {
            node_id,
            ..beginning.member.clone()
        };
        let node = PeerNode {
            address: member.peer_address.clone(),
        };
        let membership = Membership::new(vec![[node_id].into()], BTreeMap::from([(node_id, node)]))
            .map_err(|e| StoreError::corrupt(format!("membership of one: {e}")))?;
        let membership = StoredMembership::new(Some(position), membership);
        let mut write = |table: Table, key: &[u8], value: Vec<u8>| {
            self.written.insert(table.key(key), Some(value.clone()));
            (table.key(key), value)
        };
        let mut rows = vec![
            write(Table::Meta, meta::CLUSTER, cluster.encode_to_vec()),
            write(
                Table::Members,
                &node_id.to_be_bytes(),
                member.encode_to_vec(),
            ),
        ];
        if self.rotations != Rotations::default() {
            rows.push(write(
                Table::Rotations,
                ROTATIONS_KEY,
                self.rotations.encode_to_vec(),
            ));
        }
        self.written.extend(
            holders
                .iter()
                .map(|(key, value)| (key.clone(), Some(value.clone()))),
        );
        rows.extend(holders);
        let digest = fold_digest(&self.digest, position.index, &self.written);
        rows.push((Table::Meta.key(meta::DIGEST), digest));
        rows.push((
            Table::Meta.key(meta::APPLIED),
            codec::encode_log_id(&position),
        ));
        rows.push((
            Table::Meta.key(meta::MEMBERSHIP),
            codec::encode_membership(&membership),
        ));
        let begun = Begun {
            cluster_id: cluster.id,
            trust_domain,
            has_safe_defaults: cluster.has_safe_defaults,
            node_id,
            log_index: position.index,
            past,
            discarded_join_tokens: self.join_tokens,
            withdrawal_results: Vec::new(),
            departments_without_servers: Vec::new(),
        };
        Ok((begun, rows, position))
    }
}

/// Closes the intent: the node that was to generate the key is gone. The epoch of the slot stays
/// used.
fn closed(intent: KeyIntent) -> Option<Vec<u8>> {
    (intent.node_id != 0).then(|| {
        KeyIntent {
            node_id: 0,
            ..intent
        }
        .encode_to_vec()
    })
}

/// An authority in the new epoch. One of a former member or a lost token becomes old, and stays trusted. In a state
/// from a wrong date, an old one may be the right one to continue with.
fn continued(mut authority: Authority, keys: &KeptKeys, is_after_jump: bool) -> Authority {
    let (status, is_shared) = (authority.status(), authority.node_id == 0);
    authority.may_have_signed |= status == AuthorityStatus::Prepared;
    let is_kept = matches!(keys, KeptKeys::Other(id) if *id == authority.id);
    if is_shared && (is_kept || *keys == KeptKeys::Current) {
        // The planner activates a prepared one by itself, because no other signs.
        if is_kept && status == AuthorityStatus::Old {
            authority.set_status(AuthorityStatus::Active);
        }
    } else if is_kept
        || status == AuthorityStatus::Active
        || status == AuthorityStatus::Old && is_after_jump
    {
        authority.set_status(AuthorityStatus::Old);
        authority.vacant = !is_shared;
        // Otherwise it would look displaced by a wrong date.
        if is_shared && matches!(keys, KeptKeys::Other(_)) && authority.goal() == Goal::Keep {
            authority.set_goal(Goal::Replace);
        }
    } else if status == AuthorityStatus::Prepared {
        authority.give_up();
    }
    authority
}
