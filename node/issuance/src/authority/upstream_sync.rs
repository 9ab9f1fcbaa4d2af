//! The command that copies an upstream's trust bundle to the replicated state.

use chancery_identity::bundle::Bundle;
use chancery_raft_store::Directory;
use chancery_raft_store::command::SyncUpstream;
use chancery_raft_store::model::{AuthorityKind, AuthorityStatus, BundleAuthority};

use crate::upstream::Upstream;

/// `None` if there is nothing to record: a plugin reports roots and JWT keys separately, and may
/// know neither.
pub(super) fn sync_command(
    directory: &Directory,
    upstream: &dyn Upstream,
    bundle: &Bundle,
) -> Option<SyncUpstream> {
    let mut command = SyncUpstream {
        authorities: records(bundle),
        sequence: bundle.sequence,
        keep_missing: upstream.is_ca(),
        key_changes: None,
        signing_root: String::new(),
        drops_roots_in_use: !upstream.is_ca() && directory.cluster().is_upgraded(),
    };
    let stolen = upstream.stolen_roots();
    for root in command
        .authorities
        .iter_mut()
        .filter(|a| a.kind() == AuthorityKind::X509)
    {
        root.compromised = directory.cluster().is_upgraded() && stolen.contains(&root.id);
    }
    if !command.keep_missing {
        return Some(command);
    }
    let is_missing = |known: &&BundleAuthority| {
        let mut reported = command.authorities.iter();
        known.upstream && !reported.any(|a| a.kind == known.kind && a.id == known.id)
    };
    let missing = |kind| {
        let known = directory.federation().authorities_of(kind);
        let missing = known.iter().map(|known| &**known).filter(is_missing);
        missing.cloned().collect::<Vec<_>>()
    };
    let roots = missing(AuthorityKind::X509);
    let keys = AuthorityKind::BUNDLE_KEYS.map(missing).concat();
    let revoked = upstream.revoked();
    let now = directory.settled_time().unix_seconds();
    let is_gone = |known: &BundleAuthority| {
        let has_expired = known.kind().signs_tokens() && (1..now).contains(&known.expires_at);
        has_expired || revoked.contains(&known.id)
    };
    let own_key_is_revoked = directory
        .authorities_of(AuthorityKind::Jwt)
        .any(|own| own.status() == AuthorityStatus::Old && revoked.contains(&own.id));
    if own_key_is_revoked || roots.iter().chain(&keys).any(is_gone) {
        // The command removes what it does not list.
        command.keep_missing = false;
        let others = roots.into_iter().chain(keys);
        command.authorities.extend(others.filter(|a| !is_gone(a)));
    } else if bundle.x509_authorities.is_empty() && !bundle.jwt_authorities.is_empty() {
        // The command needs a root.
        let trusted = roots.into_iter().find(|root| !root.tainted);
        command.authorities.extend(trusted);
    }
    let mut kinds = command.authorities.iter().map(BundleAuthority::kind);
    kinds
        .any(|kind| kind == AuthorityKind::X509)
        .then_some(command)
}

/// The authorities in an upstream's bundle as records for this cluster's bundle.
fn records(bundle: &Bundle) -> Vec<BundleAuthority> {
    let roots = bundle.x509_authorities.iter().map(|root| BundleAuthority {
        kind: AuthorityKind::X509.into(),
        id: root.authority_id(),
        der: root.der().to_vec(),
        expires_at: root.not_after(),
        tainted: root.is_tainted(),
        upstream: true,
        ..BundleAuthority::default()
    });
    let jwt = bundle.jwt_authorities.iter();
    let wit = bundle.wit_authorities.iter();
    let keys = jwt.map(|key| (AuthorityKind::Jwt, key));
    let keys = keys.chain(wit.map(|key| (AuthorityKind::Wit, key)));
    let keys = keys.map(|(kind, key)| BundleAuthority {
        kind: kind.into(),
        id: key.kid().to_owned(),
        der: key.spki_der().to_vec(),
        expires_at: key.expires_at(),
        tainted: key.is_tainted(),
        upstream: true,
        ..BundleAuthority::default()
    });
    roots.chain(keys).collect()
}
