//! Reports a move from key files to an HSM that has not finished.

use chancery_hsm::BackendKind;
use chancery_raft_store::model::{AuthorityKind, AuthorityStatus};
use chancery_telemetry::rfc3339;

use super::compromised::is_trusted;
use crate::authority::issuer::Issuer;

/// The cause of `file_keys_trusted`, if it applies at `now` (Unix seconds).
pub(super) fn cause(issuer: &Issuer, now: i64) -> Option<String> {
    if issuer.ca_keys().signer().kind() != BackendKind::Pkcs11 {
        return None;
    }
    let me = issuer.state().consensus().me();
    let directory = issuer.state().local();
    // With authorities of their own, other members may keep their keys in files on purpose.
    let is_reported_here = |owner| {
        owner == me
            || directory.member(owner).is_none()
            || issuer.ca_keys().shares(directory.cluster())
    };
    let trusted: Vec<_> = AuthorityKind::ALL
        .into_iter()
        .flat_map(|kind| directory.authorities_of(kind))
        .filter(|a| a.has_file_key() && is_reported_here(a.node_id))
        .filter(|a| now < a.expires_at && is_trusted(&directory, a, now))
        .collect();
    let until = rfc3339(trusted.iter().map(|a| a.expires_at).max()?);
    let signs = trusted
        .iter()
        .any(|a| a.status() == AuthorityStatus::Active && issuer.issues(a.kind()));
    // A parent also publishes the JWT keys of its departments.
    let has_own_root = trusted
        .iter()
        .any(|a| a.kind() == AuthorityKind::X509 && !a.has_upstream_root());
    let depends_on_upstream = !has_own_root
        && directory
            .authorities_of(AuthorityKind::X509)
            .any(|a| a.has_upstream_root());
    Some(if signs {
        "CA keys in files still sign; when every server has the HSM, run `chancery localauthority migrate shared`, \
         or `chancery rotate` if each has its own token".to_owned()
    } else if depends_on_upstream {
        format!(
            "CA keys from files are trusted until {until}; wait until then, because only the upstream CA can end that earlier"
        )
    } else {
        format!(
            "CA keys from files are trusted until their SVIDs have expired and all hosts have the new root, at most until \
             {until}; to end that now, run `chancery rotate -revokeFileKeys`"
        )
    })
}
