//! Describes for people whom a rotation waits for, or has left behind.

use std::collections::{BTreeMap, BTreeSet};

use chancery_inspect::disruption::RESTART_PROXIES;
use chancery_inspect::{HolderNames, disruption};
use chancery_issuance::authority::is_trusted;
use chancery_raft_store::Directory;
use chancery_raft_store::model::{Authority, AuthorityKind, RotationReason};
use chancery_telemetry::rfc3339;

use crate::backups::Missing;
use crate::facts::{Facts, date_jump};
use crate::planner::{Cause, Urgency, Wait};
use crate::verifiers::{Need, Verifier, may_be_online, proxy_seconds};

/// One line for each kind of authority and group of verifiers. Each begins with the kind.
pub(crate) fn lines<'a>(
    directory: &Directory,
    facts: &Facts,
    waits: impl Iterator<Item = &'a Wait>,
) -> Vec<String> {
    let mut groups = BTreeMap::<(AuthorityKind, String), (BTreeSet<&str>, i64)>::new();
    for wait in waits {
        let (paths, until) = groups
            .entry((wait.kind, sentence(directory, facts, wait)))
            .or_default();
        paths.extend(path(wait));
        if let Cause::Verifier(_, Verifier::Holder { until: end, .. }) = wait.cause {
            *until = end.max(*until);
        }
    }
    let names = HolderNames::new(directory);
    let line =
        |((kind, sentence), (paths, until)): ((AuthorityKind, String), (BTreeSet<&str>, i64))| {
            let until = (until > 0).then(|| format!(", until {} at most", rfc3339(until)));
            let names = disruption::list_by(paths.into_iter(), |path| names.of(path))
                .map(|names| format!(": {names}"));
            format!(
                "{}: {sentence}{}{}",
                kind.as_str(),
                until.unwrap_or_default(),
                names.unwrap_or_default()
            )
        };
    groups.into_iter().map(line).collect()
}

/// Whether only a person can end a wait.
pub(crate) fn needs_person(directory: &Directory, facts: &Facts, wait: &Wait) -> bool {
    let is_root = wait.kind == AuthorityKind::X509;
    match &wait.cause {
        Cause::NoSuccessor => is_root && facts.settings.has_offline_ca,
        Cause::Verifier(_, Verifier::Clock) => true,
        Cause::Verifier(_, Verifier::Server(node)) => {
            directory.unconfirmed_members().any(|m| m.node_id == *node)
        }
        Cause::Verifier(Need::Dropped, Verifier::Upstream) => wait
            .authority
            .as_ref()
            .is_some_and(|a| a.has_upstream_root()),
        _ => false,
    }
}

/// Whether a wait ends by itself at a known time.
pub(crate) fn is_timed(directory: &Directory, wait: &Wait) -> bool {
    use Verifier::{Holder, Jobs, Kubelets, OidcVerifiers, OtherHolders, Partners, Proxies};
    let Cause::Verifier(_, verifier) = &wait.cause else {
        return false;
    };
    match verifier {
        Verifier::ProxiesBelow(reported) => !reported.is_overdue,
        Verifier::Server(node) => directory.member(*node).is_none(),
        Verifier::Backup(missing) => matches!(missing, Missing::Copy { .. }),
        Holder { .. } | OtherHolders(_) | Jobs | Partners | Kubelets | Proxies | OidcVerifiers => {
            true
        }
        _ => false,
    }
}

/// Names the keys on the disks of removed servers that the last rotation could not retire, for as long as they are trusted.
pub(crate) fn left_on_disks(directory: &Directory, now: i64) -> Option<String> {
    let last = directory.rotations().last.as_ref();
    let last = last.filter(|last| last.reason() == RotationReason::Removal && !last.is_open())?;
    let left = directory
        .all_authorities()
        .filter(|a| last.replaces(a) && a.has_upstream_root() && is_trusted(directory, a, now));
    let until = rfc3339(left.map(|a| a.expires_at).max()?);
    Some(format!(
        "x509: the disk of a removed server has a key that the upstream CA has certified until {until}. Destroy that disk. \
         If it may be stolen, run `chancery rotate -compromised`"
    ))
}

pub(crate) fn date_warning(jump: i64) -> String {
    format!(
        "in the last day the servers were off for {jump} s, or their date jumped ahead by that much. Check `date -u` there. \
         If it is wrong, correct it first. If it is right, old keys are removed only with -force, or a day after the jump"
    )
}

fn path(wait: &Wait) -> Option<&str> {
    match &wait.cause {
        Cause::Verifier(_, Verifier::Host(agent)) => Some(&agent.path),
        Cause::Verifier(_, Verifier::Cluster(child)) => Some(&child.path),
        Cause::Verifier(_, Verifier::ProxiesBelow(reported)) => Some(&reported.path),
        Cause::Verifier(_, Verifier::Downstream(path) | Verifier::Holder { path, .. })
        | Cause::PublishedKey(path) => Some(path),
        _ => None,
    }
}

fn sentence(directory: &Directory, facts: &Facts, wait: &Wait) -> String {
    let (need, verifier, authority) = match (&wait.cause, &wait.authority) {
        (Cause::Verifier(need, verifier), Some(authority)) => (*need, verifier, &**authority),
        (Cause::NoSuccessor, Some(authority)) => {
            return without_successor(directory, facts, authority);
        }
        _ => {
            return "the keys that these downstream servers have published are still trusted"
                .to_owned();
        }
    };
    let key = if wait.kind == AuthorityKind::X509 {
        "root"
    } else {
        "key"
    };
    let old = format!(
        "the {} {key}",
        if authority.compromised {
            "stolen"
        } else {
            "old"
        }
    );
    let new = match wait.urgency {
        Urgency::Schedule => format!("the next {key}, which signs soon"),
        _ => format!("the new {key}"),
    };
    let cached = |who: &str, seconds: i64| match need {
        Need::Dropped => {
            format!("{who} may trust {old} for up to {seconds} s after its revocation")
        }
        _ => format!("{who} may need up to {seconds} s to fetch {new}"),
    };
    let of_proxies = |who: &str, seconds: u32| match need {
        Need::Dropped => format!(
            "{} (to end that, {RESTART_PROXIES})",
            cached(who, seconds.into())
        ),
        _ => cached(who, seconds.into()),
    };
    let settings = &facts.settings;
    match (verifier, need) {
        (Verifier::Host(agent), Need::Dropped) if agent.locked => {
            format!("locked hosts trust {old} until they connect")
        }
        (Verifier::Host(agent), Need::Dropped) if !may_be_online(facts, agent) => {
            format!("offline hosts trust {old} until they connect")
        }
        (Verifier::Host(_), Need::Dropped) => {
            format!("these hosts have not confirmed that they dropped {old}")
        }
        (Verifier::Host(agent), Need::Follows) if !may_be_online(facts, agent) => {
            format!("offline hosts may not have {new}; start or evict them, or add -force")
        }
        (Verifier::Host(_), _) => format!("these hosts have not confirmed {new}"),
        (Verifier::Cluster(_), Need::Dropped) => {
            format!("these downstream clusters have not confirmed that they dropped {old}")
        }
        (Verifier::Cluster(_), _) => format!("these downstream clusters have not confirmed {new}"),
        (Verifier::Downstream(_), Need::Dropped) => {
            format!(
                "these downstream clusters cannot confirm that they dropped {old}; check `bundle show` there"
            )
        }
        (Verifier::Downstream(_), _) => {
            format!("these downstream servers may not have fetched {new} yet")
        }
        (Verifier::Server(node), _) => of_server(directory, facts, need, *node, authority),
        (Verifier::Upstream, _) => of_upstream(facts, need, authority),
        (Verifier::Holder { .. }, _) => "these hold credentials of the old key".to_owned(),
        (Verifier::OtherHolders(Some(until)), _) => {
            format!(
                "holders that are not recorded may have credentials of the old key until {}",
                rfc3339(*until)
            )
        }
        (Verifier::OtherHolders(None), _) => {
            "the holders of the old key's credentials are not known yet".to_owned()
        }
        (Verifier::Jobs, _) => cached(
            "running jobs of platforms",
            crate::verifiers::jobs_seconds(directory, facts),
        ),
        (Verifier::Partners, _) => cached("federation partners", settings.refresh_hint.into()),
        (Verifier::Kubelets, _) => {
            let seconds = chancery_issuance::authority::kubelets::sync_seconds(
                directory,
                wait.kind,
                settings.bundle_sync_seconds,
            );
            cached("kubelets", seconds.into())
        }
        (Verifier::Proxies, _) => of_proxies("Istio proxies", proxy_seconds(directory, facts)),
        (Verifier::ProxiesBelow(reported), _) => of_proxies(
            "the Istio proxies of these downstream clusters",
            reported.seconds,
        ),
        (Verifier::OidcVerifiers, _) => cached(
            "OIDC verifiers",
            chancery_issuance::authority::plan::LEARNING.max(settings.key_cache_seconds.into()),
        ),
        (Verifier::LockedWorkloads, _) => {
            format!(
                "workloads with a locked ID or in a suspended department get no new bundle, so they trust {old} until that ends"
            )
        }
        (Verifier::Clock, _) => date_warning(date_jump(facts.time).unwrap_or(0)),
        (Verifier::Backup(_), Need::Dropped) => {
            "hosts do not trust a server that is restored from an earlier backup, so copy a new one off the servers now".to_owned()
        }
        (Verifier::Backup(missing), _) => of_backup(directory, *missing, authority),
    }
}

fn of_backup(directory: &Directory, missing: Missing, root: &Authority) -> String {
    let why = "because its revocation makes the earlier backups useless";
    match missing {
        Missing::Backup => format!(
            "the old root stays until there is a new backup, {why}. If the servers write none by themselves, take one as usual"
        ),
        Missing::Upload => format!(
            "the old root stays until the object store has a new backup, {why}. If that lasts, `chancery status` says why"
        ),
        Missing::Copy { until } => {
            let open = directory.rotations().open();
            let sooner = open.filter(|open| open.replaces(root)).map(|open| {
                let id = open.id(directory.cluster());
                format!(
                    ". If you have that copy, continue with `chancery rotate -resume {id} -force`"
                )
            });
            format!(
                "the old root stays until {}, so that you can copy the newest backup off the servers, {why}{}",
                rfc3339(until),
                sooner.unwrap_or_default()
            )
        }
    }
}

fn without_successor(directory: &Directory, facts: &Facts, authority: &Authority) -> String {
    let node = authority.node_id;
    if authority.kind() == AuthorityKind::X509 && facts.settings.has_offline_ca {
        "the upstream CA is offline; use `chancery localauthority x509 request`, then `certify`"
            .to_owned()
    } else if node == 0 {
        "the new key is not created yet; if that lasts, `chancery status` says why".to_owned()
    } else if facts.members.is_present(node)
        && !directory.unconfirmed_members().any(|m| m.node_id == node)
    {
        format!(
            "node {node} has not created its new key yet; if that lasts, `chancery status` says why"
        )
    } else {
        of_server(directory, facts, Need::Knows, node, authority)
    }
}

fn of_server(
    directory: &Directory,
    facts: &Facts,
    need: Need,
    node: u64,
    authority: &Authority,
) -> String {
    let Some(member) = directory.member(node) else {
        return format!(
            "node {node} was removed without confirming that it has stopped. It may serve its old state for 1.25 times issuance.stale_issuance_limit, by default 12.5 minutes"
        );
    };
    if directory.unconfirmed_members().any(|m| m.node_id == node) {
        return format!(
            "node {node} ({}) gets no new keys, because the thief may have added or moved it; confirm it with `-confirmServer {node}`, or run `chancery lock -server {node}`",
            member.peer_address
        );
    }
    match need {
        _ if facts.wrong_clocks.contains(&node) => {
            format!("node {node} has a wrong clock; correct it, or stop the server on that machine")
        }
        Need::Dropped => format!(
            "node {node} has not confirmed the revocation; agents that reach only it still trust the old key"
        ),
        _ if !facts.members.is_present(node) => format!(
            "node {node} does not answer; start it, or remove it with `chancery cluster remove`"
        ),
        Need::Knows => format!("node {node} has not signed with the new key yet"),
        _ if member.server_svid_issuer == authority.id => {
            format!("node {node} still serves a server SVID of the old key")
        }
        _ => format!("node {node} has not reported its holders"),
    }
}

fn of_upstream(facts: &Facts, need: Need, authority: &Authority) -> String {
    let until = rfc3339(authority.expires_at);
    match (need, &facts.keys_at_parent) {
        (Need::Dropped, _) if authority.has_upstream_root() && authority.compromised => format!(
            "the upstream CA has certified the old key until {until}, and this cluster cannot end that. Run `chancery \
             rotate -compromised` in the topmost cluster; below another CA, replace its root and use `chancery upstreamauthority`"
        ),
        (Need::Dropped, _) if authority.has_upstream_root() => {
            format!("the upstream CA has certified the old key until {until}, and only the upstream CA can end that")
        }
        (Need::Dropped, None) => format!("the upstream CA still publishes {}; taint and revoke it there", authority.id),
        (Need::Dropped, Some(Ok(keys))) if keys.is_passed_on => "the parent cluster still passes the old key on to other departments".to_owned(),
        (Need::Dropped, Some(Ok(_))) => "the parent cluster has no bundle of this department. If it has suspended the department, \
             `department resume` brings the old key back until this cluster has sent the new one".to_owned(),
        (Need::Dropped, Some(Err(why))) => format!(
            "the parent cluster may still pass the old key on to other departments. Reconnect this cluster, or run \
             `chancery department suspend` there. The call failed: {why}"
        ),
        (_, Some(Err(why))) => format!("the parent cluster has not confirmed the new key: {why}"),
        _ => "the parent cluster and its hosts may not have the new key yet".to_owned(),
    }
}
