//! The record of a rotation. These commands say what is wanted; the leader's planner takes the steps with the
//! commands of [`super::authority`].

use super::child::CAS_MAX;
use super::{Ruling, authority};
use crate::command::{
    Actor, AuthorityName, BeginRotation, EndRotation, NoteDownstreamKey, NoteRemovedServer,
    NoteTrustingHosts, Outcome, Refusal,
};
use crate::feed::ChangeKind;
use crate::model::{
    Agent, Authority, AuthorityKind, AuthorityStatus, Changed, FormerAddress, Goal, HostList,
    KeyIntent, Member, RemovedServer, Rotation, RotationEnd, RotationReason, Rotations, SignIn,
    SigningRequest,
};
use crate::store::StoreError;
use crate::view::Txn;

/// Entries below an agent that are searched for a downstream one.
const ENTRIES_SCAN: usize = 10_000;

/// Joins the last rotation if the command resumes it, or if it does all that is asked. Otherwise a new one takes its
/// place, and the goals that the earlier one has set stay. A command that reports a theft always begins a new one,
/// because the thief may have the keys that the open one has created.
pub(super) fn begin(txn: &mut Txn<'_>, command: &BeginRotation) -> Ruling {
    if command.kinds.is_empty() || command.downstream.len() > Rotation::DOWNSTREAM_MAX {
        return Ok(Err(Refusal::Malformed));
    }
    let mut all = txn.rotations()?;
    if is_outdated(&all, command) {
        return Ok(Err(Refusal::Conflict));
    }
    let mut command = command.clone();
    if let Err(refusal) = settle_owed(txn, &mut all, &mut command)? {
        return Ok(Err(refusal));
    }
    let command = &command;
    let resumed =
        |last: &Rotation| last.sequence == command.resumes && last.end() != RotationEnd::Cancelled;
    let earlier = all.last.clone().filter(|l| l.is_open() || resumed(l));
    if command.resumes != 0 && !earlier.as_ref().is_some_and(resumed) {
        return Ok(Err(Refusal::NotFound));
    }
    if command.reason() == RotationReason::Removal {
        let mut rotation = new(txn, command)?;
        for server in &mut all.removed {
            if command.removed.contains(&server.node_id) {
                mark(txn, &mut rotation, |a| server.may_have(a))?;
                server.keys_up_to = 0;
            }
        }
        if earlier.is_none() && !rotation.authorities.is_empty() {
            all.last = Some(rotation);
        }
        txn.put_rotations(&all);
        return Ok(Ok(Outcome::default()));
    }
    let mut rotation = match earlier {
        Some(earlier) if command.resumes != 0 || earlier.is_joined_by(command) => {
            if command.reason() == RotationReason::Compromised && !earlier.is_after_theft() {
                return Ok(Err(Refusal::NotFound));
            }
            join(txn, earlier, command)?
        }
        Some(earlier) if earlier.is_after_theft() && command.reason == earlier.reason => {
            let mut wider = new(txn, command)?;
            add_missing(&mut wider.kinds, &earlier.kinds);
            add_missing(&mut wider.downstream, &earlier.downstream);
            select(txn, wider)?
        }
        Some(earlier) if earlier.is_after_theft() && !has_withdrawn(txn, &earlier)? => {
            return Ok(Err(Refusal::Conflict));
        }
        // A person watches the earlier one. The leader reaches the new goals without a record.
        Some(earlier) if earlier.actor.is_some() && command.actor.is_none() => {
            let rotation = new(txn, command)?;
            select(txn, rotation)?;
            earlier
        }
        // Only its record holds the unconfirmed members back.
        Some(earlier) if has_unconfirmed_member(txn, &earlier)? => {
            return Ok(Err(Refusal::Conflict));
        }
        _ => {
            let rotation = new(txn, command)?;
            select(txn, rotation)?
        }
    };
    if let Some(seconds) = command.force_after {
        let at = txn
            .time()
            .running()
            .0
            .saturating_add(i64::from(seconds) * 1_000);
        rotation.holders_waived_ms = Some(rotation.holders_waived_ms.map_or(at, |ms| ms.min(at)));
    }
    all.last = Some(rotation);
    txn.put_rotations(&all);
    Ok(Ok(Outcome::default()))
}

/// Whether the command is a repeat, or was decided in a state that has changed since.
fn is_outdated(all: &Rotations, command: &BeginRotation) -> bool {
    let after_theft = all.last.as_ref().filter(|last| last.is_after_theft());
    let is_overtaken = |known: u64| after_theft.is_some_and(|last| last.sequence > known);
    command.follows.is_some_and(is_overtaken)
        || command.is_owed && all.owed.as_ref().is_none_or(|owed| owed.begin != *command)
}

fn has_unconfirmed_member(txn: &Txn<'_>, rotation: &Rotation) -> Result<bool, StoreError> {
    Ok(rotation.is_after_theft() && !txn.members()?.iter().all(|one| rotation.confirms(one)))
}

/// A rotation of the CA after a theft is the one that stolen servers need, once those of this cluster have left.
fn settle_owed(
    txn: &Txn<'_>,
    all: &mut Rotations,
    command: &mut BeginRotation,
) -> Result<Result<(), Refusal>, StoreError> {
    let is_after_theft = command.reason() == RotationReason::Compromised && command.resumes == 0;
    let Some(owed) = all.owed.as_mut().filter(|_| is_after_theft) else {
        return Ok(Ok(()));
    };
    owed.awaits_pin &= !command.pin_changed;
    if owed.awaits_pin {
        return Ok(Err(Refusal::PinUnchanged));
    }
    let has_stolen_member = txn
        .members()?
        .iter()
        .any(|member| owed.node_ids.contains(&member.node_id));
    if !has_stolen_member && command.kinds.contains(&AuthorityKind::X509.into()) {
        add_missing(&mut command.kinds, &owed.begin.kinds);
        add_missing(&mut command.downstream, &owed.begin.downstream);
        command.force_after = command.force_after.or(owed.begin.force_after);
        all.owed = None;
    }
    Ok(Ok(()))
}

pub(super) fn add_missing<T: PartialEq + Clone>(list: &mut Vec<T>, more: &[T]) {
    for item in more {
        if !list.contains(item) {
            list.push(item.clone());
        }
    }
}

fn new(txn: &mut Txn<'_>, command: &BeginRotation) -> Result<Rotation, StoreError> {
    let principal = command.actor.as_ref().and_then(|a| a.principal.as_ref());
    let sequence = txn.next_sequence()?;
    Ok(Rotation {
        sequence,
        reason: command.reason,
        retires: command.retires || command.reason() != RotationReason::Planned,
        kinds: command.kinds.clone(),
        old_up_to: sequence,
        running_ms: txn.time().running().0,
        began_at: txn.now(),
        // The rotation continues after its caller's sign-in has ended.
        actor: command.actor.clone().map(|actor| Actor {
            principal: None,
            admin_entry_path: String::new(),
            ..actor
        }),
        downstream: command.downstream.clone(),
        spared_sign_in: principal.map(|p| p.sign_in.clone()).unwrap_or_default(),
        called_node: command.called_node,
        confirmed: command.confirmed.clone(),
        ..Rotation::default()
    })
}

fn join(
    txn: &mut Txn<'_>,
    mut rotation: Rotation,
    command: &BeginRotation,
) -> Result<Rotation, StoreError> {
    let is_replaced = |known: &_| command.confirmed.iter().any(|new| new.node_id == *known);
    rotation
        .confirmed
        .retain(|known| !is_replaced(&known.node_id));
    rotation.confirmed.extend_from_slice(&command.confirmed);
    if command.retires && !rotation.retires {
        rotation.retires = true;
        if !rotation.is_open() {
            rotation.set_end(RotationEnd::Open);
            rotation.holders_waived_ms = None;
        }
        let before = rotation.clone();
        mark(txn, &mut rotation, |a| {
            before.replaces(a) || a.status() == AuthorityStatus::Old
        })?;
    }
    Ok(rotation)
}

/// Marks the authorities that a new rotation replaces.
fn select(txn: &mut Txn<'_>, mut rotation: Rotation) -> Result<Rotation, StoreError> {
    let (reason, retires) = (rotation.reason(), rotation.retires);
    mark(txn, &mut rotation, |a| reason.selects(a, retires))?;
    if rotation.is_after_theft() {
        end_access(txn, &rotation.spared_sign_in)?;
        close_intents(txn, &rotation)?;
        if rotation.replaces_stolen_root() {
            remove_appended(txn)?;
        }
        // Downstream clusters learn of the theft with the next bundle.
        txn.bundle_changed()?;
    }
    Ok(rotation)
}

impl RotationReason {
    /// Whether a new rotation replaces this authority. The state cannot show whether a key was created before a theft.
    pub fn selects(self, authority: &Authority, retires: bool) -> bool {
        match (self, authority.status()) {
            (Self::Compromised, _) => true,
            (_, AuthorityStatus::Revoked) | (Self::Removal, _) => false,
            (Self::FileKeys, _) => authority.has_file_key(),
            (Self::Planned, AuthorityStatus::Old) => retires,
            (Self::Planned, status) => status == AuthorityStatus::Active,
        }
    }
}

fn mark(
    txn: &mut Txn<'_>,
    rotation: &mut Rotation,
    selects: impl Fn(&Authority) -> bool,
) -> Result<(), StoreError> {
    let goal = match rotation.retires {
        true => Goal::Retire,
        false => Goal::Replace,
    };
    for kind in rotation.kinds.clone() {
        for mut authority in txn.authorities(kind)?.into_iter().filter(&selects) {
            add_missing(&mut rotation.authorities, &[authority.name()]);
            authority.set_goal(authority.goal().max(goal));
            authority.compromised |= rotation.is_after_theft();
            txn.put_authority(&authority);
        }
    }
    Ok(())
}

/// Ends what the thief may have created with the old keys, or found on the stolen disk.
pub(super) fn end_access(txn: &mut Txn<'_>, spared_sign_in: &[u8]) -> Result<(), StoreError> {
    for sign_in in txn.sign_ins()? {
        if !sign_in.ended {
            // The spared one must not end with the sign-in of its inviter.
            txn.put_sign_in(&SignIn {
                ended: sign_in.row_key() != spared_sign_in,
                inviter_principal: None,
                ..sign_in
            });
        }
    }
    for invitation in txn.invitations()? {
        txn.remove_invitation(&invitation)?;
    }
    for token in txn.join_tokens()? {
        txn.remove_join_token(&token.sha256)?;
    }
    for token in txn.node_tokens()? {
        txn.remove_node_token(&token.sha256);
    }
    Ok(())
}

/// The thief may have appended an authority of its own, which could sign for any SPIFFE ID.
fn remove_appended(txn: &mut Txn<'_>) -> Result<(), StoreError> {
    for key in txn.bundle_authorities()? {
        if key.is_appended() {
            txn.remove_bundle_authority(&key);
        }
    }
    Ok(())
}

/// Gives up the keys of the rotation's kinds that exist, but have no authority yet.
fn close_intents(txn: &mut Txn<'_>, rotation: &Rotation) -> Result<(), StoreError> {
    for intent in txn.intents()? {
        let (kind, is_open) = match &*intent.slot {
            SigningRequest::SLOT => (
                Some(AuthorityKind::X509),
                rotation.is_after_theft() && (intent.node_id != 0 || intent.request.is_some()),
            ),
            slot => (
                slot.split('/').next().and_then(AuthorityKind::from_name),
                intent.node_id != 0,
            ),
        };
        if is_open && kind.is_some_and(|kind| rotation.kinds.contains(&kind.into())) {
            txn.put_intent(&KeyIntent {
                node_id: 0,
                request: None,
                ..intent
            });
        }
    }
    Ok(())
}

fn authorities_of(txn: &Txn<'_>, rotation: &Rotation) -> Result<Vec<Authority>, StoreError> {
    let mut found = Vec::new();
    for name in &rotation.authorities {
        found.extend(txn.authority(name.kind, &name.id)?);
    }
    Ok(found)
}

/// Whether this cluster has done all that it can do to its own keys and to published ones.
fn has_withdrawn(txn: &Txn<'_>, rotation: &Rotation) -> Result<bool, StoreError> {
    let is_withdrawn = |a: &Authority| match a.status() {
        AuthorityStatus::Old => !rotation.retires || a.has_upstream_root(),
        status => status == AuthorityStatus::Revoked,
    };
    let mut published = txn.bundle_authorities()?.into_iter();
    Ok(authorities_of(txn, rotation)?.iter().all(is_withdrawn)
        && !published.any(|key| rotation.revokes_published(&key)))
}

pub(super) fn end(txn: &mut Txn<'_>, command: &EndRotation) -> Ruling {
    let mut all = txn.rotations()?;
    let Some(rotation) = all.last.as_mut().filter(|last| {
        last.is_open() && (last.old_up_to, last.retires) == (command.old_up_to, command.retires)
    }) else {
        return Ok(Err(Refusal::NotFound));
    };
    if command.waived.len() > Rotation::WAIVED_MAX {
        return Ok(Err(Refusal::Malformed));
    }
    if command.cancels {
        if !cancel(txn, rotation)? {
            return Ok(Err(Refusal::Conflict));
        }
        rotation.set_end(RotationEnd::Cancelled);
    } else {
        if !has_withdrawn(txn, rotation)? || has_unconfirmed_member(txn, rotation)? {
            return Ok(Err(Refusal::Conflict));
        }
        rotation.set_end(RotationEnd::Done);
        rotation.waived.clone_from(&command.waived);
    }
    txn.put_rotations(&all);
    Ok(Ok(Outcome::default()))
}

/// Takes the new keys out of the bundle again. Returns false if it is too late for that, or the rotation is not optional.
fn cancel(txn: &mut Txn<'_>, rotation: &Rotation) -> Result<bool, StoreError> {
    let replaced = authorities_of(txn, rotation)?;
    let has_stopped_signing = |a: &Authority| {
        a.status() != AuthorityStatus::Active
            && a.changed
                .is_some_and(|c| c.running_ms > rotation.running_ms)
    };
    let is_needed = |a: &Authority| a.compromised && a.status() == AuthorityStatus::Active;
    if rotation.reason() != RotationReason::Planned
        || replaced
            .iter()
            .any(|a| has_stopped_signing(a) || is_needed(a))
    {
        return Ok(false);
    }
    let removed = txn.rotations()?.removed;
    for mut authority in replaced {
        let is_exposed = removed.iter().any(|server| server.may_have(&authority));
        let goal = match authority.status() {
            _ if is_exposed || authority.compromised => continue,
            AuthorityStatus::Active => Goal::Keep,
            _ => Goal::Replace,
        };
        authority.set_goal(goal);
        txn.put_authority(&authority);
    }
    for kind in &rotation.kinds {
        for mut new in txn.authorities(*kind)? {
            if new.status() == AuthorityStatus::Prepared
                && new.sequence > rotation.old_up_to
                && new.certified_at == 0
            {
                new.set_status(AuthorityStatus::Revoked);
                txn.put_authority(&new);
            }
        }
    }
    close_intents(txn, rotation)?;
    txn.bundle_changed()?;
    Ok(true)
}

/// A server that is no longer trusted may have received the new keys, so a rotation after a theft begins again.
fn begin_again(txn: &mut Txn<'_>) -> Result<(), StoreError> {
    let mut all = txn.rotations()?;
    let Some(open) = all.after_theft().cloned() else {
        return Ok(());
    };
    let again = Rotation {
        old_up_to: txn.next_sequence()?,
        running_ms: txn.time().running().0,
        began_at: txn.now(),
        ..open
    };
    all.last = Some(select(txn, again)?);
    txn.put_rotations(&all);
    Ok(())
}

/// Call it when the member's record is gone.
pub(super) fn note_removal(txn: &mut Txn<'_>, member: &Member) -> Result<(), StoreError> {
    let Some(last_sequence) = txn.upgraded_cluster()?.map(|c| c.last_sequence) else {
        return Ok(());
    };
    let mut all = txn.rotations()?;
    let mut server = RemovedServer {
        node_id: member.node_id,
        running_ms: txn.time().running().0,
        keys_up_to: last_sequence,
        ..RemovedServer::default()
    };
    if member.is_disk_safe || !txn.all_authorities()?.iter().any(|a| server.may_have(a)) {
        server.keys_up_to = 0;
    }
    all.add_removed(server);
    all.add_former_address(FormerAddress::of(member));
    txn.put_rotations(&all);
    begin_again(txn)
}

/// Call it when an agent is locked or banned. A downstream server may have a CA of the new root by then.
pub(super) fn note_stopped_agent(txn: &mut Txn<'_>, agent: &Agent) -> Result<(), StoreError> {
    if txn.rotations()?.after_theft().is_none() {
        return Ok(());
    }
    let entries = txn.entries_of_parent(&agent.path, ENTRIES_SCAN)?;
    let is_server = agent.member.is_some()
        || !agent.downstream_keys.is_empty()
        || entries.iter().any(|entry| entry.downstream);
    match is_server {
        true => begin_again(txn),
        false => Ok(()),
    }
}

/// Call it when a person retires a downstream cluster, which may be a thief's copy. It must not keep a CA of the new root.
pub(super) fn note_retired_cluster(
    txn: &mut Txn<'_>,
    path: &str,
    cluster_id: &str,
) -> Result<(), StoreError> {
    let all = txn.rotations()?;
    let Some(open) = all.open().filter(|open| open.replaces_stolen_root()) else {
        return Ok(());
    };
    let has_new_ca = txn.downstream_cas(CAS_MAX)?.iter().any(|ca| {
        let is_old = open.authorities.iter().any(|old| old.id == ca.authority_id);
        ca.caller_path == path && ca.cluster_id == cluster_id && !is_old
    });
    match has_new_ca {
        true => begin_again(txn),
        false => Ok(()),
    }
}

pub(super) fn note_removed(txn: &mut Txn<'_>, command: NoteRemovedServer) -> Ruling {
    if let Some(mut member) = txn.member(command.node_id)? {
        member.is_disk_safe |= command.is_disk_safe;
        txn.put_member(&member);
        return Ok(Ok(Outcome::default()));
    }
    let mut all = txn.rotations()?;
    let Some(server) = all
        .removed
        .iter_mut()
        .find(|s| s.node_id == command.node_id)
    else {
        return Ok(Err(Refusal::NotFound));
    };
    server.has_stopped |= command.has_stopped;
    if command.is_disk_safe {
        server.keys_up_to = 0;
    }
    txn.put_rotations(&all);
    Ok(Ok(Outcome::default()))
}

/// The list only shrinks, because a host never goes back to an older bundle.
pub(super) fn note_hosts(txn: &mut Txn<'_>, command: &NoteTrustingHosts) -> Ruling {
    let name = &command.authority;
    let Some(mut authority) = txn.authority(name.kind, &name.id)? else {
        return Ok(Err(Refusal::NotFound));
    };
    let mut hosts = command.hosts.clone();
    if hosts.sequences.len() > HostList::COUNT_MAX || !hosts.sequences.is_sorted() {
        return Ok(Err(Refusal::Malformed));
    }
    if let Some(known) = &authority.trusted_by {
        let is_known = |host: &u64| known.sequences.binary_search(host).is_ok();
        hosts.sequences.retain(is_known);
    }
    authority.trusted_by = Some(hosts);
    txn.put_authority(&authority);
    Ok(Ok(Outcome::default()))
}

pub(super) fn note_downstream_key(txn: &mut Txn<'_>, command: &NoteDownstreamKey) -> Ruling {
    let Some(mut agent) = txn.agent(&command.agent_path)? else {
        return Ok(Err(Refusal::NotFound));
    };
    if command.key_sha256.len() != 32 {
        return Ok(Err(Refusal::Malformed));
    }
    if agent.is_banned() {
        return Ok(Err(Refusal::AgentBanned));
    }
    if agent.downstream_keys.len() >= Agent::PENDING_MAX {
        agent.downstream_keys.remove(0);
    }
    agent.downstream_keys.push(command.key_sha256.clone());
    txn.put_agent(&agent);
    Ok(Ok(Outcome::default()))
}

/// Activates an authority for a person. Its predecessor never signs again, even if the date turns out to be wrong.
pub(super) fn replace(txn: &mut Txn<'_>, name: &AuthorityName) -> Ruling {
    let Some(next) = txn.authority(name.kind, &name.id)? else {
        return Ok(Err(Refusal::NotFound));
    };
    for mut earlier in txn.authorities(name.kind)? {
        if earlier.slot == next.slot && earlier.status() == AuthorityStatus::Active {
            earlier.set_goal(earlier.goal().max(Goal::Replace));
            txn.put_authority(&earlier);
        }
    }
    authority::activate(txn, name)
}

/// Records the moment for each authority whose phase the command has changed.
pub(super) fn stamp_changes(txn: &mut Txn<'_>) -> Result<(), StoreError> {
    let ids: Vec<_> = txn
        .changes()
        .filter_map(|change| match change {
            ChangeKind::AuthoritySet(id) => Some(id.clone()),
            _ => None,
        })
        .collect();
    if ids.is_empty() {
        return Ok(());
    }
    let Some(bundle_sequence) = txn.upgraded_cluster()?.map(|c| c.bundle_sequence) else {
        return Ok(());
    };
    for mut authority in txn.all_authorities()? {
        let phase = authority.phase();
        // One that an older version has changed last stays without the moment.
        let is_new = match authority.changed {
            Some(known) => known.phase != phase,
            None => txn
                .stored_authority(&authority)?
                .is_none_or(|a| a.phase() != phase),
        };
        if is_new && ids.contains(&authority.id) {
            authority.changed = Some(Changed {
                phase,
                running_ms: txn.time().running().0,
                bundle_sequence,
            });
            txn.put_authority_quietly(&authority);
        }
    }
    Ok(())
}
