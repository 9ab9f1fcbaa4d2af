//! Keeps the roots that the agent drops while its own SVID still depends on one of them.
//!
//! That happens if the cluster was restored from a backup that is older than the root. The hosts may then have the
//! only copies, and an administrator needs one to let them in again. The agent never reads the file.

use std::path::Path;

use chancery_base::replace_file;
use chancery_client::credentials::Svid;
use chancery_identity::bundle::{X509Authority, pem_certificate};

const NAME: &str = "agent.earlier-roots.pem";

/// Whether `svid` leads to one of these roots (DER), as far as its chain says.
pub(crate) fn has_root_of<'a>(svid: &Svid, mut roots: impl Iterator<Item = &'a Vec<u8>>) -> bool {
    svid.authority_id().is_none_or(|id| {
        roots.any(|der| {
            X509Authority::new(der.clone(), false).is_ok_and(|root| root.authority_id() == id)
        })
    })
}

/// Writes the file in the background.
pub(crate) fn save(data_dir: &Path, roots: &[Vec<u8>]) {
    let path = data_dir.join(NAME);
    let pem: String = roots.iter().map(|der| pem_certificate(der)).collect();
    tokio::task::spawn_blocking(move || {
        if let Err(error) = replace_file(&path, pem.as_bytes()) {
            tracing::warn!(%error, path = %path.display(), "cannot save the earlier roots");
        }
    });
}

/// Removes the file in the background. Later it could only bring revoked roots back.
pub(crate) fn remove(data_dir: &Path) {
    let path = data_dir.join(NAME);
    // Usually there is none.
    tokio::task::spawn_blocking(move || drop(std::fs::remove_file(path)));
}
