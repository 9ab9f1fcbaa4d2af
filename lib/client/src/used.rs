//! Remembers the last trust bundle and join token that an agent or a downstream server has used. New
//! ones take precedence over stored state, and used ones never count again.
//!
//! Only SHA-256 digests are stored, in a file beside the state. Older versions stored none; then a
//! configured file is new if it is newer than the state.

use std::collections::BTreeSet;
use std::io::{self};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::SystemTime;

use crate::credentials::KeyAndCsr;
use crate::state;
use aws_lc_rs::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

const NAME: &str = "agent.used.json";

/// In hexadecimal. `None` if nothing was used, or by a version without digests.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Digests {
    trust_bundle: Option<String>,
    join_token: Option<String>,
    /// The parent's roots, as the cluster of a downstream server had recorded them.
    #[serde(skip_serializing_if = "Option::is_none")]
    recorded_bundle: Option<String>,
}

/// The credentials that an agent has used.
pub struct Used {
    path: PathBuf,
    digests: Mutex<Digests>,
    /// Modification time of the state at the start of this process.
    state_changed: Option<SystemTime>,
    /// The key of the last attestation with a join token, if that failed and keys stay in memory.
    failed_key: Mutex<Option<KeyAndCsr>>,
}

impl Used {
    /// Reads the digests in the folder of the state.
    pub fn load(data_dir: &Path) -> Self {
        let path = data_dir.join(NAME);
        let digests = match std::fs::read(&path) {
            Ok(bytes) => serde_json::from_slice(&bytes).map_err(io::Error::from),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Digests::default()),
            Err(error) => Err(error),
        };
        let digests = digests.unwrap_or_else(|error| {
            tracing::warn!("{}: {error}; creating a new file", path.display());
            Digests::default()
        });
        Self {
            path,
            digests: Mutex::new(digests),
            state_changed: changed(&data_dir.join(state::NAME)),
            failed_key: Mutex::default(),
        }
    }

    /// Whether these roots (DER) differ from the last ones used. `file` is where they come from.
    pub fn is_new_bundle(&self, roots: &[Vec<u8>], file: Option<&Path>) -> bool {
        let used = self.digests().trust_bundle.clone();
        match used {
            Some(used) => used != of_bundle(roots),
            None => file.is_none_or(|file| self.is_newer(file)),
        }
    }

    /// Whether any configured bundle is known to be used.
    pub fn has_bundle(&self) -> bool {
        self.digests().trust_bundle.is_some()
    }

    /// Whether these roots differ from those of the last [`Self::note_recorded`], if there was one.
    pub fn has_recorded_changed(&self, roots: &[Vec<u8>]) -> bool {
        let last = self.digests().recorded_bundle.clone();
        last.is_some_and(|last| last != of_bundle(roots))
    }

    /// The server has seen these roots in its cluster's state.
    pub fn note_recorded(&self, roots: &[Vec<u8>]) {
        let digest = Some(of_bundle(roots));
        self.note(|digests| digests.recorded_bundle = digest);
    }

    /// Whether this join token differs from the last one used. `file` is where it comes from.
    pub fn is_new_token(&self, token: &str, file: Option<&Path>) -> bool {
        let used = self.digests().join_token.clone();
        match used {
            Some(used) => used != hex(token.as_bytes()),
            None => file.is_some_and(|file| self.is_newer(file)),
        }
    }

    fn is_newer(&self, file: &Path) -> bool {
        matches!((changed(file), self.state_changed), (Some(file), Some(state)) if file > state)
    }

    /// The agent trusts these roots, or newer ones of the same cluster.
    pub fn note_bundle(&self, roots: &[Vec<u8>]) {
        let digest = Some(of_bundle(roots));
        self.note(|digests| digests.trust_bundle = digest);
    }

    /// The agent attested with this token, or was refused.
    pub fn note_token(&self, token: &str) {
        let digest = Some(hex(token.as_bytes()));
        self.note(|digests| digests.join_token = digest);
    }

    /// The key with which a join token must be tried again: a server may have used the token for
    /// this key, and its response was lost.
    pub fn failed_key(&self) -> MutexGuard<'_, Option<KeyAndCsr>> {
        let key = self.failed_key.lock();
        key.unwrap_or_else(PoisonError::into_inner)
    }

    fn note(&self, change: impl FnOnce(&mut Digests)) {
        let mut digests = self.digests();
        let before = digests.clone();
        change(&mut digests);
        if *digests != before
            && let Err(error) = self.save(&digests)
        {
            tracing::warn!("cannot write {}: {error}", self.path.display());
        }
    }

    fn save(&self, digests: &Digests) -> io::Result<()> {
        chancery_base::replace_file(&self.path, &serde_json::to_vec(digests)?)
    }

    fn digests(&self) -> MutexGuard<'_, Digests> {
        self.digests.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The roots (DER) to trust instead of the `stored` ones, if a new bundle has others. If the two share a
/// root, it is unknown which is newer, so both are trusted until a server sends the current bundle.
pub fn merged(mut roots: Vec<Vec<u8>>, stored: &[Vec<u8>]) -> Option<Vec<Vec<u8>>> {
    if shares_root(&roots, stored) {
        let more = stored.iter().filter(|root| !roots.contains(root));
        roots.extend(more.cloned().collect::<Vec<_>>());
    }
    (roots.iter().any(|root| !stored.contains(root))).then_some(roots)
}

/// Whether these are two versions of one cluster's bundle.
pub fn shares_root(one: &[Vec<u8>], other: &[Vec<u8>]) -> bool {
    one.iter().any(|root| other.contains(root))
}

fn changed(file: &Path) -> Option<SystemTime> {
    let found = std::fs::metadata(file).ok().filter(|found| found.is_file());
    found?.modified().ok()
}

/// Does not depend on the order or format of the roots.
fn of_bundle(roots: &[Vec<u8>]) -> String {
    let roots: BTreeSet<String> = roots.iter().map(|root| hex(root)).collect();
    hex(roots.into_iter().collect::<String>().as_bytes())
}

fn hex(bytes: &[u8]) -> String {
    hex::encode(digest(&SHA256, bytes))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn set_changed(path: &Path, ago: u64) {
        let file = std::fs::File::options()
            .append(true)
            .create(true)
            .open(path);
        let at = SystemTime::UNIX_EPOCH + Duration::from_secs(1_000_000 - ago);
        file.expect("opens").set_modified(at).expect("changes");
    }

    #[test]
    fn is_new_after_a_restart_compares_the_content() {
        let dir = tempfile::tempdir().expect("a directory");
        let (one, other) = (vec![1, 2], vec![3]);
        let used = Used::load(dir.path());
        used.note_bundle(&[one.clone(), other.clone()]);
        used.note_token("secret-token");
        let used = Used::load(dir.path());
        assert!(!used.is_new_bundle(&[other, one.clone()], None));
        assert!(used.is_new_bundle(&[one], None));
        assert!(!used.is_new_token("secret-token", None));
        assert!(used.is_new_token("another", None));
        let text = std::fs::read_to_string(dir.path().join(NAME)).expect("is there");
        assert!(!text.contains("secret-token"), "{text}");
    }

    #[test]
    fn is_new_without_a_digest_compares_the_file_times() {
        let dir = tempfile::tempdir().expect("a directory");
        let (state, file) = (dir.path().join(state::NAME), dir.path().join("file"));
        set_changed(&state, 10);
        for (ago, is_new) in [(20, false), (5, true)] {
            set_changed(&file, ago);
            let used = Used::load(dir.path());
            assert_eq!(used.is_new_bundle(&[vec![1]], Some(&file)), is_new);
            assert_eq!(used.is_new_token("a", Some(&file)), is_new);
        }
    }

    #[test]
    fn load_of_a_damaged_file_starts_empty() {
        let dir = tempfile::tempdir().expect("a directory");
        std::fs::write(dir.path().join(NAME), "{").expect("writes");
        let used = Used::load(dir.path());
        used.note_token("a");
        assert!(!Used::load(dir.path()).is_new_token("a", None));
    }
}
