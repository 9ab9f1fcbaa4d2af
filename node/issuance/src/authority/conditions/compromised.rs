//! Reports a `rotate -compromised` that has not finished.

use std::collections::BTreeSet;

use chancery_raft_store::Directory;
use chancery_raft_store::directory::Trusting;
use chancery_raft_store::model::{Authority, AuthorityKind, AuthorityStatus, Cluster};

/// Most downstream clusters that the cause names.
const NAMED_MAX: usize = 10;

/// The ID for `rotate -resume` that selects the authorities up to this insertion sequence. The digits at
/// the end detect a mistyped sequence, which would leave stolen keys out.
pub fn rotation_id(cluster: &Cluster, sequence: u64) -> String {
    format!("{:.8}-{sequence}-{:02}", cluster.id, 97 - sequence % 97)
}

/// The cause of `authority_compromised`, if it applies at `now` (Unix seconds).
pub(super) fn cause(directory: &Directory, now: i64) -> Option<String> {
    let mut downstream = BTreeSet::new();
    let trusted: Vec<_> = AuthorityKind::ALL
        .into_iter()
        .flat_map(|kind| directory.authorities_of(kind))
        .filter(|a| a.compromised)
        .filter(|a| {
            let trusting = trusting_revoked_root(directory, a, now);
            let paths = trusting.paths();
            downstream.extend(paths.iter().map(|path| directory.spiffe_id(path)));
            is_trusted(directory, a, now) || !paths.is_empty()
        })
        .collect();
    let newest = trusted.iter().map(|a| a.sequence).max()?;
    let servers = stolen_servers(directory);
    // Their keys may be newer than the compromised authorities.
    let last = match servers.is_empty() {
        true => newest,
        false => before_successors(directory, newest),
    };
    let kinds: BTreeSet<_> = trusted.iter().map(|a| a.kind()).collect();
    let state = if trusted
        .iter()
        .any(|a| a.status() == AuthorityStatus::Active)
    {
        "still signs".to_owned()
    } else if trusted.iter().any(|a| is_trusted(directory, a, now)) {
        "is still trusted".to_owned()
    } else {
        let others = downstream.len().saturating_sub(NAMED_MAX);
        let more = (others > 0).then(|| format!("{others} more"));
        let names = Vec::from_iter(downstream.into_iter().take(NAMED_MAX).chain(more));
        format!(
            "is revoked, but these downstream clusters may still trust it: {}",
            names.join(", ")
        )
    };
    Some(format!(
        "a compromised authority {state}; continue with `chancery rotate -compromised{} -kind {} -resume {}`",
        String::from_iter(servers.iter().map(|id| format!(" -downstream {id}"))),
        Vec::from_iter(kinds.into_iter().map(AuthorityKind::as_str)).join(" -kind "),
        rotation_id(directory.cluster(), last)
    ))
}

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

/// The SPIFFE IDs of the downstream servers whose published keys are tainted, as `rotate -downstream` leaves them.
fn stolen_servers(directory: &Directory) -> BTreeSet<String> {
    directory
        .federation()
        .authorities()
        .filter(|key| key.is_published_key() && key.tainted)
        .map(|key| directory.spiffe_id(&key.publisher))
        .collect()
}

/// The last insertion sequence before the first authority that is newer than `newest` and not compromised.
fn before_successors(directory: &Directory, newest: u64) -> u64 {
    AuthorityKind::ALL
        .into_iter()
        .flat_map(|kind| directory.authorities_of(kind))
        .filter(|a| !a.compromised && a.sequence > newest)
        .map(|a| a.sequence - 1)
        .min()
        .unwrap_or(directory.cluster().last_sequence)
}

/// Below an upstream CA, verifiers accept a key for as long as the upstream's bundle has it or its root.
pub(super) fn is_trusted(directory: &Directory, authority: &Authority, now: i64) -> bool {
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
