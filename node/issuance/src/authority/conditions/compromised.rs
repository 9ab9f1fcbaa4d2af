//! Reports stolen keys that are still trusted.

use std::collections::BTreeSet;

use chancery_raft_store::Directory;
use chancery_raft_store::directory::Trusting;
use chancery_raft_store::model::{Authority, AuthorityKind, AuthorityStatus};

/// The cause of `authority_compromised`, if it applies at `now` (Unix seconds). `name` names the holder with a path.
pub(super) fn cause(directory: &Directory, now: i64, name: NameHolders) -> Option<String> {
    let stolen = Vec::from_iter(directory.all_authorities().filter(|a| a.compromised));
    let next = match directory.rotations().after_theft() {
        _ if !directory.cluster().is_upgraded() => {
            "the rotation continues when the upgrade is finished, at once with `chancery cluster finish-upgrade`".to_owned()
        }
        Some(open) => format!(
            "`chancery rotate -compromised -resume {}` shows what the rotation waits for",
            open.id(directory.cluster())
        ),
        None => "`chancery rotate -compromised` shows what the rotation waits for".to_owned(),
    };
    if stolen.iter().any(|a| a.status() == AuthorityStatus::Active) {
        return Some(format!("a compromised authority still signs; {next}"));
    }
    if stolen.iter().any(|a| is_trusted(directory, a, now)) {
        return Some(format!("a compromised authority is still trusted; {next}"));
    }
    let (mut clusters, mut hosts) = (BTreeSet::new(), BTreeSet::new());
    for authority in stolen.iter().filter(|a| now < a.expires_at) {
        clusters.extend(
            trusting_revoked_root(directory, authority, now)
                .paths()
                .into_iter()
                .cloned(),
        );
        hosts.extend(
            authority
                .trusted_by
                .iter()
                .flat_map(|hosts| &hosts.sequences),
        );
    }
    let hosts = hosts
        .into_iter()
        .filter_map(|sequence| directory.agent_by_sequence(sequence));
    let groups = [
        (
            "downstream clusters",
            Vec::from_iter(clusters.iter().map(String::as_str)),
        ),
        ("hosts", hosts.map(|agent| agent.path.as_str()).collect()),
    ];
    let named = groups.into_iter().filter(|(_, paths)| !paths.is_empty());
    let named = Vec::from_iter(named.map(|(who, paths)| {
        format!(
            "these {who} may still trust it: {}",
            name(directory, &paths)
        )
    }));
    match named.is_empty() {
        false => Some(format!(
            "a compromised authority is revoked, but {}",
            named.join("; ")
        )),
        true => directory
            .rotations()
            .after_theft()
            .map(|_| format!("verifiers may still trust a compromised authority; {next}")),
    }
}

/// Lists the holders with these paths for people.
pub(super) type NameHolders = fn(&Directory, &[&str]) -> String;

/// The downstream servers that may trust `authority` at `now` (Unix seconds), if it is a revoked root of this cluster.
pub fn trusting_revoked_root(directory: &Directory, authority: &Authority, now: i64) -> Trusting {
    let is_revoked_root = authority.kind() == AuthorityKind::X509
        && authority.status() == AuthorityStatus::Revoked
        && !authority.has_upstream_root();
    match is_revoked_root && now < authority.expires_at {
        true => directory.downstream_trusting(authority, now),
        false => Trusting::default(),
    }
}

/// Below an upstream CA, verifiers accept a key for as long as the upstream's bundle has it or its root.
pub fn is_trusted(directory: &Directory, authority: &Authority, now: i64) -> bool {
    let is_published = |id: &str| {
        now < authority.expires_at
            && directory
                .federation()
                .authorities()
                .any(|found| found.id == id)
    };
    match authority.has_upstream_root() {
        true => is_published(&authority.upstream_root),
        false => authority.status() != AuthorityStatus::Revoked || is_published(&authority.id),
    }
}
