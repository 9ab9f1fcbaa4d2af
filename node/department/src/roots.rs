//! Which roots of the trust bundle a downstream cluster has.
//!
//! A cluster always has a whole version of the bundle. So if it has a root, it has every earlier one,
//! and its record needs only the insertion sequence of its newest root.

use chancery_raft_store::Directory;
use chancery_raft_store::model::{Authority, AuthorityKind, AuthorityStatus, Child};

/// Insertion sequence of the newest root with one of these IDs; 0 if the bundle has none of them.
pub fn newest_root(directory: &Directory, ids: &[String]) -> u64 {
    let own = directory.authorities_of(AuthorityKind::X509);
    let own = own
        .filter(|a| a.is_in_bundle())
        .map(|a| (&a.id, a.sequence));
    let others = directory.federation().authorities();
    let others = others.filter(|a| a.kind() == AuthorityKind::X509);
    own.chain(others.map(|a| (&a.id, a.sequence)))
        .filter(|(id, _)| ids.contains(id))
        .map(|(_, sequence)| sequence)
        .max()
        .unwrap_or(0)
}

/// Whether a cluster has not confirmed the root of every active authority.
pub fn lacks_root(directory: &Directory, child: &Child) -> bool {
    directory
        .authorities_of(AuthorityKind::X509)
        .any(|a| a.status() == AuthorityStatus::Active && lacks_root_of(directory, child, a))
        && child.is_current()
}

/// Whether a cluster has not confirmed the root of this X.509 authority.
pub fn lacks_root_of(directory: &Directory, child: &Child, authority: &Authority) -> bool {
    let needed = match authority.has_upstream_root() {
        true => newest_root(directory, std::slice::from_ref(&authority.upstream_root)),
        false => authority.sequence,
    };
    child.newest_root < needed
}
