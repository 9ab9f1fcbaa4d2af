//! Agents: join tokens, attestation, renewal, bans, eviction, pruning.

use aws_lc_rs::digest::{SHA256, digest};

use super::address::Moves;
use super::confine::Confinement;
use super::{Ruling, creator, entry, host, invitation, ledger, lock, origin, rotation};
use crate::command::{
    ActivateAgents, AgentPath, AttestAgent, CreateJoinToken, ImportBan, NoteHolders, Outcome,
    PruneAgents, PruneJoinTokens, Refusal, RenewAgent, SetAgentVersion,
};
use crate::model::{Agent, Entry, JoinToken, OriginKind, PendingSvid, Presence, Right, TokenUse};
use crate::store::StoreError;
use crate::view::Txn;

const DAY: i64 = 86_400;

/// Entries below an agent that are searched for its alias. There is at most one; the bound only
/// limits the cost of a command.
pub(super) const ALIAS_SCAN: usize = 10_000;
const HIDDEN: &str = "enrolled-";
const UNUSED: &str = "unused-";

/// SHA-256 of the join token in the path of an agent, if it has one.
pub fn token_of_agent(path: &str) -> Option<Vec<u8>> {
    let token = path.strip_prefix(Agent::JOIN_TOKEN_PATH)?;
    Some(digest(&SHA256, token.as_bytes()).as_ref().to_vec())
}

/// What stands for the token of an enrolment or an invitation in the ID of its agent, so that the state has no usable token.
pub fn hidden_token(token: &str) -> String {
    format!("{HIDDEN}{}", hex::encode(digest(&SHA256, token.as_bytes())))
}

/// What stands for any other token in its alias until it is used.
pub fn unused_token(sha256: &[u8]) -> String {
    format!("{UNUSED}{}", hex::encode(sha256))
}

/// As [`token_of_agent`], for the parent of an alias, which may have an [`unused_token`].
pub fn token_of_parent(path: &str) -> Option<Vec<u8>> {
    let unused = path
        .strip_prefix(Agent::JOIN_TOKEN_PATH)?
        .strip_prefix(UNUSED);
    unused
        .and_then(|digest| hex::decode(digest).ok())
        .or_else(|| token_of_agent(path))
}

/// Whether a text has the form of a [`hidden_token`], which nobody may present as a token.
pub fn is_hidden_token(text: &str) -> bool {
    text.strip_prefix(HIDDEN)
        .is_some_and(|digest| digest.len() == 64 && digest.bytes().all(|b| b.is_ascii_hexdigit()))
}

/// The token and its agent belong to the department of its alias.
pub(super) fn create_join_token(
    txn: &mut Txn<'_>,
    limits: &mut Confinement,
    command: &CreateJoinToken,
) -> Ruling {
    let Some(token) = &command.token else {
        return Ok(Err(Refusal::Malformed));
    };
    if command.ttl < 1 || token.sha256.is_empty() {
        return Ok(Err(Refusal::Malformed));
    }
    if txn.join_token(&token.sha256)?.is_some() {
        return Ok(Err(Refusal::AlreadyExists));
    }
    if let (Some(claim), Some(alias)) = (&token.name, &command.alias)
        && let Err(refusal) = txn.name_holders(&alias.spiffe_path, "")?.admit(claim)
    {
        return Ok(Err(refusal));
    }
    let ttl = creator::limit(txn, command.ttl.into());
    let expires_at = txn.now() + ttl;
    let mut department = None;
    if let Some(alias) = &command.alias {
        let mut all = txn.departments()?.into_iter();
        department = all.find(|department| department.contains(&alias.spiffe_path));
    }
    txn.put_join_token(&JoinToken {
        department: department.map(|d| d.name).unwrap_or_default(),
        sha256: token.sha256.clone(),
        expires_at,
        return_within: None,
        origin: token.origin.clone(),
        running_end_ms: txn.running_end_ms(ttl)?,
        creator: txn.creator.clone(),
        name: token.name.clone(),
        member: None,
    });
    let mut outcome = Outcome {
        expires_at,
        ..Outcome::default()
    };
    if let Some(alias) = &command.alias {
        let result = entry::create_one(txn, limits.for_token(), alias)?;
        if result.breach.is_some() {
            return Ok(Ok(Outcome {
                breach: result.breach,
                ..Outcome::refused(Refusal::Breach)
            }));
        }
        // Only a similar entry is returned with `AlreadyExists`; an entry that merely has the same
        // id is not.
        let serves = command.accept_similar_alias && result.entry.is_some();
        if result.refusal() != Refusal::None && !serves {
            return Ok(Err(result.refusal()));
        }
        outcome.entries.push(result);
    }
    Ok(Ok(outcome))
}

/// Checks, consumes and records in one step: if two nodes present the same join token at once with
/// different keys, one of them succeeds.
pub(super) fn attest(txn: &mut Txn<'_>, command: &AttestAgent) -> Ruling {
    if command.serial.is_empty() || command.path.is_empty() {
        return Ok(Err(Refusal::Malformed));
    }
    let name_from_administrator = name_from_administrator(txn, &command.token_sha256)?;
    let (mut department, mut return_within) = (String::new(), None);
    let (mut origin, mut name, mut member) = (command.origin.clone(), None, None);
    if !command.token_sha256.is_empty() {
        let Some(token) = txn.join_token(&command.token_sha256)? else {
            return repeat(txn, command);
        };
        let has_expired = txn.time().has_ended(token.expires_at, token.running_end_ms);
        // An expired token is deleted too, as in SPIRE, unless the date has jumped and may be wrong.
        if has_expired {
            if txn.settled().has_passed(token.expires_at) {
                txn.remove_join_token(&token.sha256)?;
            }
            return Ok(Err(Refusal::TokenExpired));
        }
        txn.use_join_token(&token.sha256);
        (department, return_within) = (token.department, token.return_within);
        (origin, name, member) = (token.origin, token.name, token.member);
    }
    let existing = txn.agent(&command.path)?;
    let is_banned = match &existing {
        Some(agent) => agent.is_banned(),
        None => !lock::of_host(txn, &command.path)?.is_empty(),
    };
    if is_banned {
        return Ok(Err(Refusal::AgentBanned));
    }
    if let Some(origin) = &origin
        && origin::is_closed(txn, origin, command, existing.as_ref())?
    {
        return Ok(Err(Refusal::AgentBanned));
    }
    if let Some(claim) = &name
        && let Err(refusal) = host::take_name(txn, claim, command)?
    {
        return Ok(Err(refusal));
    }
    let mut selectors = command.selectors.clone();
    selectors.sort();
    selectors.dedup();
    // Only the tokens of enrolments have a window of their own.
    if return_within.is_some() && member.is_none() {
        member.clone_from(&command.member);
    }
    let earlier_addresses = match &existing {
        Some(agent) => Moves::default().earlier_addresses(txn, agent, &command.address)?,
        None => Vec::new(),
    };
    let presence = existing.as_ref().map_or(0, |agent| agent.presence);
    let (sequence, agent_version) = match existing {
        Some(agent) => (agent.sequence, agent.agent_version),
        None => (txn.next_sequence()?, String::new()),
    };
    let now = txn.now();
    txn.put_agent(&Agent {
        path: command.path.clone(),
        sequence,
        attestation_type: command.attestation_type.clone(),
        selectors,
        serial: command.serial.clone(),
        expires_at: recorded_expiry(txn, command.expires_at, &command.return_key),
        pending: Vec::new(),
        can_reattest: command.can_reattest,
        agent_version,
        department,
        return_key: command.return_key.clone(),
        return_within,
        member,
        machine_fingerprint: name
            .as_ref()
            .map(|claim| claim.machine_fingerprint.clone())
            .unwrap_or_default(),
        machine: name.map(|claim| claim.machine).unwrap_or_default(),
        lasting_key: Vec::new(),
        is_lasting_key_newer: false,
        presence,
        address: command.address.clone(),
        earlier_addresses,
        locked: false,
        token_use: (!command.key_sha256.is_empty()).then(|| TokenUse {
            key_sha256: command.key_sha256.clone(),
            at: now,
        }),
        origin,
        downstream_keys: Vec::new(),
        name_from_administrator,
    });
    note_holder(txn, command.holder.as_ref())
}

/// [`Agent::name_from_administrator`] of the host that uses this join token.
fn name_from_administrator(txn: &Txn<'_>, sha256: &[u8]) -> Result<Option<String>, StoreError> {
    if sha256.is_empty() {
        return Ok(None);
    }
    let Some(JoinToken {
        creator: Some(creator),
        department,
        name,
        ..
    }) = txn.join_token(sha256)?
    else {
        return Ok(None);
    };
    if department.is_empty() && txn.estate()?.department.is_none() {
        return Ok(None);
    }
    if let Some(principal) = &creator.principal
        && !creator::rights(txn, principal)?.everywhere(Right::Administer)
    {
        return Ok(None);
    }
    let alias = name.map(|claim| txn.entry(&claim.alias_id)).transpose()?;
    // An editor may have changed the name since.
    let alias = alias.flatten().filter(|alias| alias.revision_number == 0);
    let path = alias.map(|alias| alias.spiffe_path.to_string());
    Ok(Some(path.unwrap_or_default()))
}

/// Repeats an attestation whose join token is used. The earlier SVID stays valid, because the agent
/// may have sent the call to two nodes and uses the response that arrives first.
fn repeat(txn: &mut Txn<'_>, command: &AttestAgent) -> Ruling {
    let now = txn.now();
    let may_repeat =
        |agent: &Agent| !command.is_key_unproven && agent.allows_repeat(&command.key_sha256, now);
    let Some(mut agent) = txn.agent(&command.path)?.filter(may_repeat) else {
        return Ok(Err(Refusal::TokenUnknown));
    };
    if agent.is_banned() {
        return Ok(Err(Refusal::AgentBanned));
    }
    agent.add_pending(PendingSvid {
        serial: command.serial.clone(),
        expires_at: recorded_expiry(txn, command.expires_at, &command.return_key),
        return_key: command.return_key.clone(),
        has_called: false,
    });
    txn.put_agent(&agent);
    note_holder(txn, command.holder.as_ref())
}

/// Trust on first use. The log orders attestations at different nodes, so only the first succeeds.
pub(super) fn attest_new(txn: &mut Txn<'_>, command: &AttestAgent) -> Ruling {
    if txn.agent(&command.path)?.is_some() {
        return Ok(Err(Refusal::AlreadyExists));
    }
    attest(txn, command)
}

/// The expiry to record for a new SVID. The agent's return window begins there, so an SVID that was signed
/// while the clocks were behind must not close it.
fn recorded_expiry(txn: &Txn<'_>, expires_at: i64, return_key: &[u8]) -> i64 {
    match return_key.is_empty() || txn.time().origin_ms().is_none() {
        true => expires_at,
        false => expires_at.max(txn.settled().unix_seconds()),
    }
}

/// Records the agent as holder of the SVID that the command makes valid. Both happen, or neither.
fn note_holder(txn: &mut Txn<'_>, holder: Option<&NoteHolders>) -> Ruling {
    let Some(holder) = holder else {
        return Ok(Ok(Outcome::default()));
    };
    let noted = ledger::note(txn, holder)?;
    Ok(noted.and_then(|noted| {
        let is_noted = noted.holders().all(|refusal| refusal == Refusal::None);
        let outcome = is_noted.then(Outcome::default);
        outcome.ok_or(Refusal::AuthorityGone)
    }))
}

/// The new serial stays pending beside the current one until its first use. The log orders renewals
/// and bans, so a banned agent cannot renew.
pub(super) fn renew(txn: &mut Txn<'_>, command: &RenewAgent) -> Ruling {
    let Some(mut agent) = txn.agent(&command.path)? else {
        return Ok(Err(Refusal::NotFound));
    };
    if agent.is_banned() {
        return Ok(Err(Refusal::AgentBanned));
    }
    if agent.can_reattest {
        return Ok(Err(Refusal::AgentMustReattest));
    }
    // The caller's SVID may have been replaced since its call was admitted. A restored state cannot know that.
    let is_restored = agent.pending.iter().any(|svid| svid.unrecorded().is_some());
    if !command.caller_serial.is_empty() && !agent.may_use(&command.caller_serial) && !is_restored {
        return Ok(Err(Refusal::NotFound));
    }
    // The date has gone back. For a day it is open which of the two dates is right.
    let is_in_doubt = txn.time().origin_ms().is_some()
        && !txn.time().is_steady_for(DAY)
        && agent.expires_at > command.expires_at.saturating_add(DAY);
    let expires_at = match is_in_doubt {
        true => agent.expires_at,
        false => recorded_expiry(txn, command.expires_at, &command.return_key),
    };
    if !command.caller_serial.is_empty() && !agent.lasting_key.is_empty() {
        for svid in &mut agent.pending {
            svid.has_called = svid.unrecorded().is_some();
        }
    }
    agent.add_pending(PendingSvid {
        serial: command.serial.clone(),
        expires_at,
        return_key: command.return_key.clone(),
        has_called: false,
    });
    txn.put_agent(&agent);
    note_holder(txn, command.holder.as_ref())
}

/// Records new addresses, makes pending serials current and drops older ones. A serial that is no longer
/// pending is skipped: another node activated it first, or the agent was deleted.
pub(super) fn activate(txn: &mut Txn<'_>, command: &ActivateAgents) -> Ruling {
    let mut moves = Moves::default();
    for activation in &command.activations {
        let Some(mut agent) = txn.agent(&activation.path)? else {
            continue;
        };
        let has_moved = !activation.address.is_empty() && agent.address != activation.address;
        if has_moved {
            agent.earlier_addresses = moves.earlier_addresses(txn, &agent, &activation.address)?;
            agent.address.clone_from(&activation.address);
        }
        let pending = agent
            .pending
            .iter()
            .position(|p| p.serial == activation.serial);
        match pending {
            Some(at) => make_current(txn, agent, at),
            None if has_moved => txn.put_agent(&agent),
            None => {}
        }
    }
    Ok(Ok(Outcome::default()))
}

/// Makes the pending SVID with this index the current one, and drops older ones.
pub(super) fn make_current(txn: &mut Txn<'_>, mut agent: Agent, index: usize) {
    let mut newer = agent.pending.split_off(index);
    let current = newer.remove(0);
    agent.serial = current.serial;
    agent.expires_at = current.expires_at;
    agent.return_key = current.return_key;
    agent.is_lasting_key_newer = false;
    agent.pending = newer;
    txn.put_agent(&agent);
}

pub(super) fn ban(txn: &mut Txn<'_>, limits: &Confinement, command: &AgentPath) -> Ruling {
    let Some(mut agent) = txn.agent(&command.path)? else {
        return Ok(Err(Refusal::NotFound));
    };
    if !agent.is_banned() {
        rotation::note_stopped_agent(txn, &agent)?;
    }
    agent.serial.clear();
    agent.pending.clear();
    txn.put_agent(&agent);
    origin::close_for_ban(txn, limits, &agent)?;
    Ok(Ok(Outcome::default()))
}

/// Imports a ban from another server. An agent that is unknown here gets a record without a serial,
/// which keeps it from attesting. A known agent is banned and keeps its record.
pub(super) fn import_ban(txn: &mut Txn<'_>, command: &ImportBan) -> Ruling {
    if command.path.is_empty() {
        return Ok(Err(Refusal::Malformed));
    }
    let agent = match txn.agent(&command.path)? {
        Some(agent) => Agent {
            serial: String::new(),
            pending: Vec::new(),
            // An eviction finds the closed key by the agent's origin, so that stays once it is banned.
            origin: match agent.is_banned_for_good() {
                true => agent.origin.clone(),
                false => command.origin.clone().or_else(|| agent.origin.clone()),
            },
            ..agent
        },
        None => {
            let mut selectors = command.selectors.clone();
            selectors.sort();
            selectors.dedup();
            Agent {
                path: command.path.clone(),
                sequence: txn.next_sequence()?,
                attestation_type: command.attestation_type.clone(),
                selectors,
                can_reattest: command.can_reattest,
                expires_at: command.expires_at,
                origin: command.origin.clone(),
                ..Agent::default()
            }
        }
    };
    txn.put_agent(&agent);
    origin::close_for_ban(txn, &Confinement::default(), &agent)?;
    Ok(Ok(Outcome::default()))
}

/// Deletes an agent. A caller who responds for the whole cluster also lifts its ban.
pub(super) fn evict(txn: &mut Txn<'_>, limits: &Confinement, command: &AgentPath) -> Ruling {
    if limits.responds_everywhere()
        && let Some(agent) = txn.agent(&command.path)?
    {
        txn.open_banned_origin(&agent)?;
    }
    delete(txn, command)
}

pub(super) fn delete(txn: &mut Txn<'_>, command: &AgentPath) -> Ruling {
    let Some(agent) = txn.agent(&command.path)? else {
        return Ok(Err(Refusal::NotFound));
    };
    ledger::keep_deleted_agent(txn, &agent.path)?;
    remove(txn, &agent)?;
    Ok(Ok(Outcome::default()))
}

/// Evicts the candidates whose SVID expired long enough ago by the settled time. Banned agents
/// stay: the record is the ban.
pub(super) fn prune(txn: &mut Txn<'_>, command: &PruneAgents) -> Ruling {
    if command.expired_for < 0 {
        return Ok(Err(Refusal::Malformed));
    }
    txn.forget_deleted_entries()?;
    let settled = txn.settled().unix_seconds();
    let before = settled.saturating_sub(command.expired_for);
    let mut outcome = Outcome::default();
    let mut room = entry::Room::new();
    for path in &command.paths {
        let Some(agent) = txn.agent(path)? else {
            continue;
        };
        let may_come_back = agent.can_reattest || command.include_non_reattestable;
        if agent.is_banned()
            || !may_come_back
            || agent.expires_at >= before
            || agent.may_return(command.default_return_within, settled)
        {
            continue;
        }
        outcome.removed += 1;
        for alias in remove(txn, &agent)? {
            // Aliases are returned only for logging, and their number has no bound: drop those that
            // do not fit.
            let result = room.fit(entry::gone(alias));
            if result.entry.is_some() {
                outcome.entries.push(result);
            }
        }
    }
    Ok(Ok(outcome))
}

/// Removes the agent and, if it attested with a join token, its alias entries, which it returns.
fn remove(txn: &mut Txn<'_>, agent: &Agent) -> Result<Vec<Entry>, StoreError> {
    // The thief may hold the invitation, and only `evict` lifts a ban.
    if let Some(origin) = txn.open_banned_origin(agent)?
        && origin.kind() == OriginKind::Invitation
    {
        invitation::end(txn, &origin)?;
    }
    txn.remove_agent(agent);
    let mut aliases = Vec::new();
    if agent.attestation_type == Agent::JOIN_TOKEN
        && let Some(trust_domain) = txn.cluster()?.map(|c| c.trust_domain.clone())
    {
        for entry in txn.entries_of_parent(&agent.path, ALIAS_SCAN)? {
            if entry.is_join_token_alias(&trust_domain) {
                txn.remove_entry(&entry);
                aliases.push(entry);
            }
        }
    }
    Ok(aliases)
}

/// Deletes the candidates that expired long enough ago by the cluster clock.
pub(super) fn prune_join_tokens(txn: &mut Txn<'_>, command: &PruneJoinTokens) -> Ruling {
    if command.expired_for < 0 {
        return Ok(Err(Refusal::Malformed));
    }
    let before = txn
        .settled()
        .unix_seconds()
        .saturating_sub(command.expired_for);
    let mut outcome = Outcome::default();
    for sha256 in &command.sha256 {
        if txn
            .join_token(sha256)?
            .is_some_and(|token| token.expires_at < before)
        {
            txn.remove_join_token(sha256)?;
            outcome.removed += 1;
        }
    }
    Ok(Ok(outcome))
}

pub(super) fn set_version(txn: &mut Txn<'_>, command: &SetAgentVersion) -> Ruling {
    let Some(mut agent) = txn.agent(&command.path)? else {
        return Ok(Err(Refusal::NotFound));
    };
    if agent.agent_version != command.version {
        agent.agent_version.clone_from(&command.version);
        // SPIRE's agent has taken over the identity, and never reports a shutdown.
        if !command.version.starts_with("chancery-") {
            agent.set_presence(Presence::NotExpected);
        }
        txn.put_agent(&agent);
    }
    Ok(Ok(Outcome::default()))
}
