//! What a rotation would replace and leave trusted, whom it would interrupt, and what a thief may have added.

use std::collections::BTreeSet;

use chancery_api::chancery::rotation::v1 as api;
use chancery_conditions::catalogue::server::RESTART_NEEDED;
use chancery_department::sight::Sight;
use chancery_inspect::disruption::{self, RESTART_PROXIES, list, list_by};
use chancery_inspect::{HolderNames, downstream_keys};
use chancery_issuance::authority::kubelets::sync_seconds;
use chancery_issuance::authority::plan::made_at;
use chancery_issuance::authority::proxies;
use chancery_raft_store::Directory;
use chancery_raft_store::command::BeginRotation;
use chancery_raft_store::model::{
    Authority, AuthorityKind, AuthorityStatus, ClusterTime, Member, Rotation, RotationReason,
};
use chancery_raft_store::standing::IdRights;

use crate::facts::{Facts, date_jump};
use crate::text;
use crate::verifiers::jobs_seconds;

/// Most servers that get a warning of their own.
const DESCRIBED_MAX: usize = 3;
/// Seconds for which something counts as recently added.
const RECENT: i64 = 7 * 86_400;

/// The rotation that the command would continue.
pub(crate) fn joined<'a>(directory: &'a Directory, begin: &BeginRotation) -> Option<&'a Rotation> {
    let last = directory.rotations().last.as_ref();
    last.filter(|last| last.sequence == begin.resumes || last.is_joined_by(begin))
}

pub(crate) fn plan(
    directory: &Directory,
    facts: &Facts,
    begin: &BeginRotation,
    own_address: &str,
) -> api::Plan {
    let joined = joined(directory, begin);
    let rotation = joined.cloned().unwrap_or_else(|| Rotation {
        reason: begin.reason,
        kinds: begin.kinds.clone(),
        downstream: begin.downstream.clone(),
        old_up_to: u64::MAX,
        ..Rotation::default()
    });
    let is_replaced = |a: &Authority| {
        joined.map_or(begin.reason().selects(a, begin.retires), |joined| {
            joined.replaces(a)
        })
    };
    let replaced = |kind: AuthorityKind| api::Replaced {
        kind: kind.as_str().to_owned(),
        authority_ids: directory
            .authorities_of(kind)
            .filter(|a| is_replaced(a) && a.status() != AuthorityStatus::Revoked)
            .map(|a| a.id.clone())
            .collect(),
    };
    let published = |kind: AuthorityKind| api::Replaced {
        kind: kind.as_str().to_owned(),
        authority_ids: directory
            .federation()
            .authorities_of(kind)
            .iter()
            .filter(|key| rotation.revokes_published(key))
            .map(|key| key.id.clone())
            .collect(),
    };
    let mut plan = api::Plan {
        id: joined
            .map(|joined| joined.id(directory.cluster()))
            .unwrap_or_default(),
        kinds: rotation.kinds().map(replaced).collect(),
        refresh_hint: facts.settings.refresh_hint,
        bundle_sync_seconds: cache_seconds(directory, facts, begin),
        file_keys: begin.reason() == RotationReason::FileKeys,
        downstream_ids: rotation
            .downstream
            .iter()
            .map(|path| directory.spiffe_id(path))
            .collect(),
        published: AuthorityKind::BUNDLE_KEYS
            .into_iter()
            .map(published)
            .filter(|keys| !keys.authority_ids.is_empty())
            .collect(),
        ..api::Plan::default()
    };
    if begin.reason() == RotationReason::Compromised {
        plan.warnings = warnings(directory, &rotation);
        plan.unconfirmed_servers = unconfirmed_servers(directory, facts.time, begin, own_address);
        if joined.is_none() {
            plan.disrupted = disrupted(directory, facts.time, begin, &rotation);
            plan.disrupted
                .extend(disrupted_caches(directory, facts, &rotation));
            plan.disrupted
                .extend(disrupted_proxies(directory, facts, &rotation));
        }
    }
    let pending = chancery_conditions::current().into_iter();
    let pending_key_types = pending.filter(|found| {
        found.kind.name == RESTART_NEEDED.name && found.subject.ends_with("_key_type")
    });
    plan.warnings
        .extend(pending_key_types.map(|found| found.cause));
    let has_root = rotation.kinds().any(|kind| kind == AuthorityKind::X509);
    let jump = date_jump(facts.time).filter(|_| has_root);
    plan.warnings.extend(jump.map(text::date_warning));
    plan
}

/// The longest wait for verifiers that cannot confirm.
fn cache_seconds(directory: &Directory, facts: &Facts, begin: &BeginRotation) -> u32 {
    let settings = &facts.settings;
    let of_kind = |kind| match kind {
        AuthorityKind::X509 => {
            let jobs = u32::try_from(jobs_seconds(directory, facts)).unwrap_or(u32::MAX);
            sync_seconds(directory, kind, settings.bundle_sync_seconds)
                .max(jobs)
                .max(longest_proxy_seconds(directory, facts))
        }
        _ => settings.key_cache_seconds,
    };
    let once = begin
        .kinds()
        .map(of_kind)
        .fold(settings.refresh_hint, u32::max);
    match begin.reason() {
        RotationReason::Compromised => once.saturating_add(settings.refresh_hint),
        _ if begin.retires => once.saturating_mul(2),
        _ => once,
    }
}

/// The members that a thief may have added or moved, and that no person has confirmed for this rotation.
pub(crate) fn unconfirmed_servers(
    directory: &Directory,
    time: ClusterTime,
    begin: &BeginRotation,
    own_address: &str,
) -> Vec<api::Server> {
    let joined = joined(directory, begin);
    let rotations = directory.rotations();
    let is_in_doubt = |member: &Member| {
        rotations.holds_back(member)
            || member.needs_confirmation(begin.called_node, time.running())
                && joined.is_none_or(|joined| joined.is_open() && !joined.confirms(member))
    };
    // A thief with the called server's peer key can change its recorded address.
    let is_called = |member: &Member| {
        (member.node_id, &*member.peer_address) == (begin.called_node, own_address)
    };
    let members = candidates(directory).filter(|member| is_in_doubt(member) && !is_called(member));
    let server = |member: &Member| api::Server {
        node_id: member.node_id,
        peer_address: member.peer_address.clone(),
    };
    members.map(server).collect()
}

/// The members that may be confirmed. A stolen one stays a member for a moment after `lock -server`.
pub(crate) fn candidates(directory: &Directory) -> impl Iterator<Item = &Member> {
    let stolen = &directory.rotations().stolen_nodes;
    directory
        .members()
        .map(|member| &**member)
        .filter(|member| !stolen.contains(&member.node_id))
}

/// Names the hosts that could not prove that they are no thief.
pub(crate) fn hosts_without_key(
    directory: &Directory,
    time: ClusterTime,
    begin: &BeginRotation,
) -> Option<String> {
    let agents = directory
        .agents_after(0)
        .filter(|agent| !agent.is_banned() && !agent.is_removed_node());
    let agents =
        agents.filter(|agent| agent.may_lack_recorded_key() && !time.is_over(agent.expires_at));
    let names = HolderNames::new(directory);
    let hosts = list_by(agents, |agent| names.of(&agent.path))
        .filter(|_| begin.kinds().any(|kind| kind == AuthorityKind::X509))?;
    Some(format!(
        "Hosts whose key is not on record, as after a restore: {hosts}. They would have to join again. Each gets its key on \
         record when it renews its SVID."
    ))
}

/// What the thief may keep after the rotation.
fn warnings(directory: &Directory, rotation: &Rotation) -> Vec<String> {
    let mut warnings = other_published_keys(directory, rotation);
    let names = HolderNames::new(directory);
    for path in &rotation.downstream {
        let (servers, id) = (
            downstream_keys::servers(directory, path),
            directory.spiffe_id(path),
        );
        warnings.extend(list_by(servers, |agent| names.of(&agent.path)).map(|servers| {
            format!("these servers of {id} get a CA under the new root: {servers}. If one is not a member of that cluster, lock it and rotate again")
        }));
    }
    let held_back = BTreeSet::from_iter(directory.servers_to_confirm().map(|agent| &agent.path));
    warnings.extend(list_by(held_back.into_iter(), |path| names.of(path)).map(|servers| {
        format!("this command cannot confirm the servers of departments, so these stay held back: {servers}. Confirm or lock each with `chancery lock -server`")
    }));
    let clusters = directory
        .children()
        .filter(|child| directory.downstream_entry(&child.path).is_some());
    let clusters = BTreeSet::from_iter(clusters.map(|child| names.of(&child.path)));
    warnings.extend(list(clusters.into_iter()).map(|clusters| {
        format!("the thief may have changed downstream clusters too, and that lasts: {clusters}. Check their audit logs, sign-ins and invitations, and `chancery host list -offline`")
    }));
    warnings
}

/// The published keys that the rotation does not revoke.
fn other_published_keys(directory: &Directory, rotation: &Rotation) -> Vec<String> {
    let kept = directory
        .federation()
        .authorities()
        .filter(|key| key.is_published_key() && key.sequence <= rotation.old_up_to);
    let paths = BTreeSet::from_iter(
        kept.filter(|key| !rotation.revokes_published(key))
            .map(|key| key.publisher.as_str()),
    );
    let warning = |keys: &str, id: &str| {
        format!(
            "the {keys} stay trusted. If such a server is stolen, {}",
            downstream_keys::remedy(id)
        )
    };
    if paths.len() > DESCRIBED_MAX {
        let ids = list_by(paths.iter(), |path| directory.spiffe_id(path)).unwrap_or_default();
        return vec![warning(
            &format!("token keys of the downstream servers ({ids})"),
            "SPIFFE_ID",
        )];
    }
    let of_server = |path: &&str| {
        Some(warning(
            &downstream_keys::describe(directory, path)?,
            &directory.spiffe_id(path),
        ))
    };
    paths.iter().filter_map(of_server).collect()
}

fn disrupted(
    directory: &Directory,
    time: ClusterTime,
    begin: &BeginRotation,
    rotation: &Rotation,
) -> Vec<String> {
    let now = time.settled().unix_seconds();
    let replaces_root = rotation.kinds().any(|kind| kind == AuthorityKind::X509);
    let with_rights = directory
        .entries_after(0)
        .map(|entry| entry.spiffe_path.as_str())
        .filter(|path| {
            let rights = IdRights::of(directory, path);
            replaces_root && (rights.is_admin() || !rights.roles().0.is_empty())
        });
    let publishers = directory
        .federation()
        .authorities()
        .filter(|key| rotation.revokes_published(key));
    let publishers = BTreeSet::from_iter(
        publishers
            .map(|key| &key.publisher)
            .chain(&rotation.downstream),
    );
    let appended = directory
        .federation()
        .authorities()
        .filter(|key| key.is_appended() && rotation.replaces_stolen_root());
    // No names: a viewer may read this plan, but may not list sign-ins.
    let sign_ins = directory
        .access()
        .sign_ins_after(&[])
        .filter(|sign_in| sign_in.is_valid(now))
        .count();
    let groups = [
        hosts_without_key(directory, time, begin),
        disruption::spire_agents(
            directory,
            &Sight::default(),
            directory.agents_after(0).filter(|agent| !agent.can_reattest && agent.expires_at >= now),
            "They cannot attest again, so each needs a new join token if it exits or is offline when the X.509 authority is replaced.",
        ),
        list_by(BTreeSet::from_iter(with_rights).into_iter(), |path| directory.spiffe_id(path)).map(|ids| {
            format!("Workloads with rights in the API: {ids}. They have none until their agents have renewed their SVIDs. Minted SVIDs must be minted again.")
        }),
        (sign_ins > 0).then(|| format!("People: all {sign_ins} sign-ins end, except the caller's. `chancery signin list` shows them; they sign in again, or need a new invitation.")),
        directory.has_invitations_or_tokens().then(|| "Hosts, servers and people that have not joined yet: all invitations and unused tokens end.".to_owned()),
        disruption::running_swarms(
            directory,
            directory.swarms().all(),
            now,
            "They cannot renew with a WIT of the old key, so their minters must start them again.",
        ),
        disruption::platforms(
            directory.entries_after(0).map(|entry| entry.parent_path.as_str()),
            "If the X.509 authority is replaced, they refuse their peers until their next renewal; restart them then. With -force, their own SVIDs are refused too.",
        ),
        list_by(publishers.into_iter(), |path| directory.spiffe_id(path)).map(|ids| {
            format!("Workloads of these downstream servers: {ids}. Their tokens are refused until they have new ones.")
        }),
        list_by(appended, |key| format!("{:.48}", key.id)).map(|ids| {
            format!("Workloads with SVIDs of these appended authorities, which leave the trust bundle: {ids}. Add yours again with `chancery migrate trust` or `chancery bundle append`.")
        }),
    ];
    groups.into_iter().flatten().collect()
}

/// After a theft, a new key does not wait for these verifiers.
fn disrupted_caches(
    directory: &Directory,
    facts: &Facts,
    rotation: &Rotation,
) -> impl Iterator<Item = String> {
    let kubelets = sync_seconds(
        directory,
        AuthorityKind::X509,
        facts.settings.bundle_sync_seconds,
    );
    let caches = [
        (
            AuthorityKind::Jwt,
            facts.settings.key_cache_seconds,
            "OIDC verifiers. They refuse new tokens",
        ),
        (
            AuthorityKind::X509,
            kubelets,
            "Pods with the bundle from a ConfigMap. They refuse new SVIDs",
        ),
    ];
    let affected = caches.into_iter().filter(|(kind, seconds, _)| {
        *seconds > 0 && rotation.kinds().any(|replaced| replaced == *kind)
    });
    affected.map(|(_, seconds, who)| {
        format!("{who} until they fetch the keys again, for up to {seconds} s.")
    })
}

/// Nor does it wait for Istio's proxies, here or in the clusters below.
fn disrupted_proxies(directory: &Directory, facts: &Facts, rotation: &Rotation) -> Option<String> {
    let seconds = longest_proxy_seconds(directory, facts);
    let replaces_root = rotation.kinds().any(|kind| kind == AuthorityKind::X509);
    (seconds > 0 && replaces_root).then(|| {
        format!(
            "Istio proxies. They refuse new SVIDs until they renew, for up to {seconds} s. When the stolen root is revoked, \
             {RESTART_PROXIES}. If requests fail before that, do it then too."
        )
    })
}

fn longest_proxy_seconds(directory: &Directory, facts: &Facts) -> u32 {
    let now = facts.time.settled().unix_seconds();
    proxies::longest_seconds(directory, facts.settings.proxy_seconds, now)
}

/// What the thief may have added with the stolen keys, and would keep. The newest come first.
pub(crate) fn recent(directory: &Directory, facts: &Facts) -> Vec<String> {
    let since = facts.time.settled().unix_seconds() - RECENT;
    // Agents have no date, but all records share one sequence.
    let dates = directory
        .entries_after(0)
        .map(|entry| (entry.sequence, entry.created_at));
    let dates = dates.chain(
        directory
            .all_authorities()
            .map(|a| (a.sequence, made_at(a))),
    );
    let dates = dates.chain(
        directory
            .agents_after(0)
            .filter_map(|agent| Some((agent.sequence, agent.token_use.as_ref()?.at))),
    );
    let old_up_to = dates
        .filter(|(_, at)| *at < since)
        .map(|(sequence, _)| sequence)
        .max()
        .unwrap_or(0);
    let names = HolderNames::new(directory);
    let hosts = Vec::from_iter(
        directory
            .agents_after(old_up_to)
            .filter(|agent| !agent.is_banned()),
    );
    let entries = directory
        .entries_after(0)
        .filter(|entry| (entry.admin || entry.downstream) && !entry.is_automatic());
    let entries = Vec::from_iter(
        entries.filter(|entry| entry.created_at >= since || entry.revision_number > 0),
    );
    let servers = directory
        .members()
        .filter(|member| member.needs_confirmation(0, facts.time.running()));
    let keys = directory
        .federation()
        .authorities()
        .filter(|key| key.is_appended());
    let (federation, estate) = (directory.federation(), directory.departments().estate());
    let bundles = federation.bundles_after(0);
    let bundles = Vec::from_iter(bundles.filter(|bundle| !estate.has(&bundle.trust_domain)));
    let relationships = Vec::from_iter(federation.relationships_after(0));
    let groups = [
        (
            "Hosts that joined in the last week (`chancery host list`)",
            list_by(hosts.into_iter().rev(), |agent| names.of(&agent.path)),
        ),
        (
            "Servers that joined or moved in the last week (`chancery member list`)",
            list_by(servers, |m| {
                format!("node {} ({})", m.node_id, m.peer_address)
            }),
        ),
        (
            "Admin and downstream entries that were created in the last week, or ever updated (`chancery entry show`)",
            list_by(entries.into_iter().rev(), |entry| {
                format!("{} ({})", directory.spiffe_id(&entry.spiffe_path), entry.id)
            }),
        ),
        (
            "Roles, which have no date (`chancery role list`)",
            list_by(directory.access().bindings(), |binding| {
                format!("{} ({})", binding.subject, binding.role().as_str())
            }),
        ),
        (
            "Bundles of other trust domains, which have no date, and to which the thief may have added a key (`chancery bundle list`)",
            list_by(bundles.into_iter().rev(), |bundle| {
                bundle.trust_domain.clone()
            }),
        ),
        (
            "Federation relationships, which have no date (`chancery federation list`)",
            list_by(relationships.into_iter().rev(), |one| {
                format!("{} ({:.128})", one.trust_domain, one.endpoint_url)
            }),
        ),
        (
            "Keys that were appended to the trust bundle, which leave it when the root is replaced (`chancery bundle show`)",
            list_by(keys, |key| format!("{:.48}", key.id)),
        ),
    ];
    groups
        .into_iter()
        .filter_map(|(what, names)| Some(format!("{what}: {}.", names?)))
        .collect()
}
