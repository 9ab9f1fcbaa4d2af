//! The one function that changes the replicated state.
//!
//! [`apply`] is a pure function of (state, log index, proposal). It has no
//! clock, no randomness, no environment and no unordered map, so the same log
//! gives the same bytes on every node. A refusal is a typed outcome and changes
//! nothing but the clock and the request memory; an error means that this
//! node's storage is broken, and the node must stop.

mod access;
mod address;
mod agent;
mod authority;
mod bundle;
mod child;
pub mod clock;
mod confine;
mod creator;
mod department;
mod downstream;
mod entry;
mod estate;
mod federation;
mod former_hosts;
mod host;
mod invitation;
mod issuance;
mod ledger;
mod lock;
mod login;
pub mod member;
mod narrowing;
mod origin;
mod retirement;
mod returns;
mod revocation;
mod rotation;
mod scope;
mod set;
mod signing_request;
mod stolen;
mod swarm;
mod upstream;
mod vouch;
mod withdrawal;

use prost::Message;

pub use self::agent::{
    hidden_token, is_hidden_token, token_of_agent, token_of_parent, unused_token,
};
pub(crate) use self::authority::retire_of_removed;
use self::confine::Confinement;
pub use self::narrowing::{Bound, DefaultTtls};
pub use self::withdrawal::{Object, Withdrawal, WithdrawalResult};
use crate::command::{Actor, Command, FEATURE_LEVEL, OLDEST_LEVEL, Outcome, Proposal, Refusal};
use crate::feed::Change;
use crate::model::{Cluster, ClusterTime, RunningTime};
use crate::store::StoreError;
use crate::view::{Table, Txn, View, Writes, meta};

/// Most log positions for which outcomes of requests are remembered.
pub const REQUEST_MEMORY: u64 = 200_000;

/// The result of a proposal.
pub struct Applied {
    /// Answer to the proposer.
    pub outcome: Outcome,
    /// Rows written.
    pub writes: Writes,
    /// Changes, in order.
    pub changes: Vec<Change>,
}

/// Why a proposal cannot be applied on this node at all.
#[derive(Debug, thiserror::Error)]
pub enum ApplyError {
    /// The store failed or is corrupt.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// A newer version wrote the command. Skipping it would make this node's state diverge.
    #[error(
        "log entry {log_index} holds a command that this version does not know; upgrade this node"
    )]
    UnknownCommand {
        /// Index of the log entry.
        log_index: u64,
    },
    /// The cluster uses commands that this version does not know. It would drop fields of their
    /// records for good.
    #[error(
        "the cluster is at feature level {level}, but this version supports only up to \
         {FEATURE_LEVEL}; upgrade this node"
    )]
    NewerLevel {
        /// Feature level of the cluster.
        level: u32,
    },
    /// Other members have applied the log entry by rules that this version does not have.
    #[error(
        "log entry {log_index} belongs to feature level {level}, but this version supports only \
         {OLDEST_LEVEL} and higher; see docs/runbooks/upgrade.md"
    )]
    OlderLevel {
        /// Index of the log entry.
        log_index: u64,
        /// Feature level of the cluster at that log entry.
        level: u32,
    },
}

/// Applies `proposal` of the log entry `log_index` to the state `base`, on top of `batch`: the
/// writes of earlier log entries that are not stored yet.
pub fn apply(
    base: &dyn View,
    batch: &Writes,
    log_index: u64,
    proposal: &Proposal,
) -> Result<Applied, ApplyError> {
    let command = proposal
        .command
        .as_ref()
        .ok_or(ApplyError::UnknownCommand { log_index })?;
    let txn = Txn::new(base, batch, log_index, 0);
    let unfounded = Cluster::default();
    let before = txn.cluster()?.unwrap_or(&unfounded);
    check_level(before, command, log_index)?;
    let allowed = clock::allows(&txn, before, proposal)?;
    let clock_ms = match allowed {
        // The proposer's clock may be behind an earlier leader's; the cluster clock never goes
        // back.
        true => clock::after(before, proposal),
        false => before.clock_ms,
    };
    let timeline = before.timeline_at(clock_ms, RunningTime(proposal.running_ms));
    let has_time_moved = before.clock_ms != clock_ms || before.timeline != timeline;
    let mut txn = txn.at(ClusterTime::new(clock_ms, timeline.as_ref()));

    if let Some(request) = &proposal.request
        && let Some(memory) = txn.remembered(request)?
    {
        let outcome = Outcome::decode(memory.outcome.as_slice())
            .map_err(|e| StoreError::corrupt(format!("remembered outcome does not decode: {e}")))?;
        return Ok(Applied {
            outcome,
            writes: Writes::new(),
            changes: Vec::new(),
        });
    }
    if let Some(request) = &proposal.request
        && txn.is_forgotten(request)?
    {
        let outcome = Outcome::refused(Refusal::OutcomeUnknown);
        return Ok(Applied {
            outcome,
            writes: Writes::new(),
            changes: Vec::new(),
        });
    }

    let ruling = if allowed {
        let actor = proposal.actor.as_ref();
        if actor.is_some_and(Actor::is_local) && txn.upgraded_cluster()?.is_some() {
            // The leader accepts a request ID only from the member that it names.
            txn.admin_socket_of = proposal.request.map_or(0, |request| request.node);
        }
        txn.creator = creator::of(&txn, proposal)?;
        run(&mut txn, actor, command)?
    } else {
        Err(Refusal::ClockStep)
    };
    let outcome = match ruling {
        Ok(outcome) if outcome.breach.is_some() => {
            txn.roll_back();
            outcome
        }
        Ok(outcome) => outcome,
        Err(refusal) => {
            // An expired token stays deleted although the command that presented it is refused.
            let consumes = matches!(command, Command::AttestAgent(_) | Command::AdmitMember(_));
            if !(refusal == Refusal::TokenExpired && consumes) {
                txn.roll_back();
            }
            Outcome::refused(refusal)
        }
    };

    withdrawal::count(&mut txn, proposal.actor.as_ref(), command)?;
    let is_set = matches!(command, Command::SetClock(_) | Command::UndoClockJump(_))
        && outcome.refusal() == Refusal::None;
    // `Found` writes the cluster's record anew.
    if (has_time_moved || txn.cluster()?.map_or(0, |c| c.clock_ms) != clock_ms) && !is_set {
        txn.change_cluster(|cluster| {
            cluster.clock_ms = clock_ms;
            cluster.timeline = timeline;
        })?;
    }
    if let Some(request) = &proposal.request {
        txn.remember(request, outcome.encode_to_vec())?;
    }
    txn.forget_requests(REQUEST_MEMORY)?;
    let (writes, changes) = txn.finish();
    Ok(Applied {
        outcome,
        writes,
        changes,
    })
}

/// Fails unless this version has the rules of the cluster's feature level, before and after the command.
fn check_level(cluster: &Cluster, command: &Command, log_index: u64) -> Result<(), ApplyError> {
    let level = match command {
        Command::RaiseFeatureLevel(raise) if raise.level > FEATURE_LEVEL => raise.level,
        _ if cluster.is_founded() => cluster.feature_level,
        Command::Found(found) => found.feature_level,
        _ => return Ok(()),
    };
    match level {
        ..OLDEST_LEVEL => Err(ApplyError::OlderLevel { log_index, level }),
        OLDEST_LEVEL..=FEATURE_LEVEL => Ok(()),
        _ => Err(ApplyError::NewerLevel { level }),
    }
}

/// The inner `Err` is a refusal, the outer one a broken store.
type Ruling = Result<Result<Outcome, Refusal>, StoreError>;

fn run(txn: &mut Txn<'_>, actor: Option<&Actor>, command: &Command) -> Ruling {
    if !txn.is_founded()? && !matches!(command, Command::Found(_)) {
        return Ok(Err(Refusal::Conflict));
    }
    let principal = actor.and_then(|actor| actor.principal.as_deref());
    let limits = &mut Confinement::of(txn, principal)?;
    limits.proposed_by(actor);
    if let Err(stop) = confine::check_admin_entry(txn, actor)
        .and_then(|()| stolen::check_caller(txn, actor, command))
        .and_then(|()| limits.check(txn, command))
        .and_then(|()| origin::check_lock_stays(txn, limits, command))
    {
        return stop.outcome().map(Ok);
    }
    let ruling = execute(txn, limits, command)?;
    creator::end_unauthorized(txn, principal, command)?;
    txn.update_sets()?;
    host::remember_entries(txn)?;
    former_hosts::record(txn)?;
    rotation::stamp_changes(txn)?;
    Ok(ruling)
}

/// Runs a command that `limits` has allowed.
fn execute(txn: &mut Txn<'_>, limits: &mut Confinement, command: &Command) -> Ruling {
    match command {
        Command::Found(c) => member::found(txn, c),
        Command::AdmitMember(c) => member::admit(txn, c),
        Command::AnnounceMember(c) => member::announce(txn, c),
        Command::RecordServerSvid(c) => member::record_server_svid(txn, c),
        Command::RecordCheckpoints(c) => member::record_checkpoints(txn, c),
        Command::CreateEntries(c) => entry::create(txn, limits, c),
        Command::UpdateEntries(c) => entry::update(txn, limits, c),
        Command::DeleteEntries(c) => entry::delete(txn, limits, c),
        Command::PruneEntries(c) => entry::prune(txn, c),
        Command::CreateJoinToken(c) => agent::create_join_token(txn, limits, c),
        Command::AttestAgent(c) => agent::attest(txn, c),
        Command::AttestNewAgent(c) => agent::attest_new(txn, c),
        Command::RenewAgent(c) => agent::renew(txn, c),
        Command::ActivateAgents(c) => agent::activate(txn, c),
        Command::BanAgent(c) => agent::ban(txn, limits, c),
        Command::DeleteAgent(c) => agent::evict(txn, limits, c),
        Command::PruneAgents(c) => agent::prune(txn, c),
        Command::PruneJoinTokens(c) => agent::prune_join_tokens(txn, c),
        Command::ImportBan(c) => agent::import_ban(txn, c),
        Command::SetAgentVersion(c) => agent::set_version(txn, c),
        Command::BeginKey(c) => authority::begin_key(txn, c),
        Command::AbandonKey(c) => authority::abandon_key(txn, c),
        Command::RecordAuthority(c) => authority::record(txn, c),
        Command::ProveAuthority(c) => authority::prove(txn, c),
        Command::ActivateAuthority(c) => authority::activate(txn, c),
        Command::MarkCompromised(c) => authority::mark_compromised(txn, c),
        Command::BeginRotation(c) => rotation::begin(txn, c),
        Command::EndRotation(c) => rotation::end(txn, c),
        Command::NoteTrustingHosts(c) => rotation::note_hosts(txn, c),
        Command::NoteRemovedServer(c) => rotation::note_removed(txn, *c),
        Command::NoteDownstreamKey(c) => rotation::note_downstream_key(txn, c),
        Command::ReplaceAuthority(c) => rotation::replace(txn, c),
        Command::TaintAuthority(c) => authority::taint(txn, c),
        Command::RevokeAuthority(c) => authority::revoke(txn, c),
        Command::PruneAuthorities(c) => authority::prune(txn, c),
        Command::AdoptKeys(c) => authority::adopt_keys(txn, c),
        Command::ClaimLogin(c) => login::claim(txn, c),
        Command::SettleLogin(c) => login::settle(txn, c),
        Command::SetIssuanceMode(c) => issuance::set_mode(txn, c),
        Command::SetAuthorityScope(c) => scope::set(txn, *c),
        Command::RetireAuthorities(c) => scope::retire(txn, c),
        Command::NoteHolders(c) => ledger::note(txn, c),
        Command::PruneHolders(c) => ledger::prune(txn, c),
        Command::SyncUpstream(c) => upstream::sync(txn, c),
        Command::NoteChild(c) => child::note(txn, c),
        Command::PruneChildren(c) => child::prune(txn, c),
        Command::RetireChild(c) => child::retire(txn, c),
        Command::SetParentServers(c) => upstream::set_parent_servers(txn, c),
        Command::WaiveDownstream(c) => authority::waive_downstream(txn, c),
        Command::RecordDownstreamCa(c) => downstream::record(txn, c),
        Command::CreateFederatedBundles(c) => federation::create_bundles(txn, c),
        Command::UpdateFederatedBundles(c) => federation::update_bundles(txn, c),
        Command::SetFederatedBundles(c) => federation::set_bundles(txn, c),
        Command::DeleteFederatedBundles(c) => federation::delete_bundles(txn, c),
        Command::CreateRelationships(c) => federation::create_relationships(txn, c),
        Command::UpdateRelationships(c) => federation::update_relationships(txn, c),
        Command::DeleteRelationships(c) => federation::delete_relationships(txn, c),
        Command::AppendBundle(c) => bundle::append(txn, c),
        Command::PruneBundle(c) => bundle::prune(txn, c),
        Command::CreateNodeToken(c) => member::create_token(txn, c),
        Command::ChangeMembers(c) => member::change(txn, c),
        Command::RemoveMember(c) => member::remove(txn, c),
        Command::RaiseFeatureLevel(c) => member::raise_feature_level(txn, c),
        Command::CreateSwarm(c) => swarm::create(txn, c),
        Command::UpdateSwarm(c) => swarm::update(txn, c),
        Command::DeleteSwarm(c) => revocation::delete_swarm(txn, c),
        Command::RevokeInSwarm(c) => revocation::revoke(txn, c),
        Command::WithdrawRevocation(c) => revocation::withdraw(txn, c),
        Command::UseProof(c) => swarm::use_proof(txn, c),
        Command::ClaimQuota(c) => swarm::claim(txn, c),
        Command::SetClock(c) => clock::set(txn, c),
        Command::UndoClockJump(c) => clock::undo_jump(txn, c),
        Command::RecordTime(_) | Command::ReportRenewals(_) => Ok(Ok(Outcome::default())),
        Command::CreateDepartment(c) => department::create(txn, c),
        Command::UpdateDepartment(c) => department::update(txn, c),
        Command::SuspendDepartment(c) => department::suspend(txn, c, true),
        Command::ResumeDepartment(c) => department::suspend(txn, c, false),
        Command::DeleteDepartment(c) => department::delete(txn, c),
        Command::EnrolDepartment(c) => department::enrol(txn, c),
        Command::SetDepartmentBundle(c) => estate::set_bundle(txn, c),
        Command::SyncEstate(c) => estate::sync(txn, c),
        Command::NoteChildHealth(c) => estate::note_health(txn, c),
        Command::Bind(c) => access::bind(txn, c),
        Command::Unbind(c) => access::unbind(txn, c),
        Command::CreateSignIn(c) => access::sign_in(txn, c),
        Command::EndSignIns(c) => access::end_sign_ins(txn, c),
        Command::ApplySet(c) => set::apply(txn, limits, c),
        Command::ReturnAgent(c) => returns::return_agent(txn, c),
        Command::AllowReturns(_) => returns::allow(txn),
        Command::SetReturnWindow(c) => returns::set_window(txn, c),
        Command::NoteDownstreamMember(c) => returns::note_member(txn, c),
        Command::CreateInvitation(c) => invitation::create(txn, c),
        Command::RedeemInvitation(c) => invitation::redeem(txn, c),
        Command::RevokeInvitation(c) => invitation::revoke(txn, c),
        Command::InheritAuthority(c) => authority::inherit(txn, c),
        Command::SetHostGroup(c) => host::set_group(txn, c),
        Command::SetPresence(c) => host::set_presence(txn, c),
        Command::ConfirmHsmBackup(c) => authority::confirm_hsm_backup(txn, *c),
        Command::PruneFormerEntries(c) => host::prune_former_entries(txn, c),
        Command::RegisterLastingKey(c) => returns::register_key(txn, c),
        Command::SetParentToken(c) => vouch::set_parent_token(txn, c),
        Command::Vouch(c) => vouch::vouch(txn, c),
        Command::RemoveStolenMember(c) => stolen::remove_member(txn, c),
        Command::ReportStolenServer(c) => stolen::report_server(txn, c),
        Command::SetLocks(c) => lock::set(txn, limits, c),
        Command::LiftLocks(c) => lock::lift(txn, limits, c),
        Command::ChangeLocks(c) => lock::change(txn, c),
        Command::SetSigningRequest(c) => signing_request::set(txn, c),
        Command::CertifyAuthority(c) => signing_request::certify(txn, c),
    }
}

/// Digest of the state after a log entry: folds the digest before it, the index, and every row
/// written, in key order.
pub fn fold_digest(before: &[u8], log_index: u64, writes: &Writes) -> Vec<u8> {
    let digest_key = Table::Meta.key(meta::DIGEST);
    let mut digest = aws_lc_rs::digest::Context::new(&aws_lc_rs::digest::SHA256);
    digest.update(before);
    digest.update(&log_index.to_be_bytes());
    // One call of the hash function for each row is cheaper than one for each part.
    let mut row = Vec::with_capacity(512);
    for (key, value) in writes.iter().filter(|(key, _)| **key != digest_key) {
        row.clear();
        row.extend_from_slice(&(key.len() as u64).to_be_bytes());
        row.extend_from_slice(key);
        row.push(value.is_some().into());
        if let Some(value) = value {
            row.extend_from_slice(&(value.len() as u64).to_be_bytes());
            row.extend_from_slice(value);
        }
        digest.update(&row);
    }
    digest.finish().as_ref().to_vec()
}
