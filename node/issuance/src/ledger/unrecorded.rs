//! SVIDs whose holders could not be recorded in the log: without a quorum, workloads still get
//! SVIDs.
//!
//! Until the log has them, a small synced file lists the authorities and the latest expiry. So if
//! the node stops before there is a quorum again, its next start can at least record that somebody
//! holds such SVIDs. The file is written once for many SVIDs.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use chancery_audit::Audit;
use chancery_base::replace_file;
use chancery_conditions::catalogue::authorities::LEDGER_FAILING;
use chancery_raft_store::command::{AuthorityName, HolderNote, NoteHolders};
use prost::Message as _;
use tokio::sync::Mutex;

use super::tracker::RESERVE;

/// Name of the file in the data directory.
const FILE: &str = "unnoted-holders";

/// SVIDs that the log lacks: the latest expiry or a later time, by authority.
pub(super) struct Unrecorded {
    path: PathBuf,
    /// Its reserve has room for the file if the disk is full.
    audit: Audit,
    by_authority: Mutex<BTreeMap<AuthorityName, i64>>,
    any: Arc<AtomicBool>,
}

impl Unrecorded {
    /// Reads the file that an earlier start left, and returns a note for each authority in it.
    /// A damaged file is set aside, and replaced by `worst_case`.
    ///
    /// # Errors
    /// The file cannot be read or replaced.
    pub(super) fn open(
        data_dir: &Path,
        audit: Audit,
        worst_case: impl FnOnce() -> BTreeMap<AuthorityName, i64>,
    ) -> Result<(Self, Vec<HolderNote>), String> {
        let path = data_dir.join(FILE);
        let notes = match fs::read(&path) {
            Ok(bytes) => decode(&bytes).or_else(|why| {
                let cause = format!(
                    "{} was damaged ({why}); the current authorities count as having unknown holders until they expire",
                    path.display()
                );
                tracing::warn!("{cause}");
                LEDGER_FAILING.note("", cause);
                let assumed = worst_case();
                let replaced = audit.with_reserve(|| set_aside(&path, &bytes, &assumed));
                replaced.map_err(|e| format!("cannot replace the damaged {}: {e}", path.display()))?;
                Ok::<_, String>(notes(&assumed))
            })?,
            Err(e) if e.kind() == io::ErrorKind::NotFound => Vec::new(),
            Err(e) => return Err(format!("cannot read {}: {e}", path.display())),
        };
        let by_authority = by_authority(&notes);
        let unrecorded = Self {
            path,
            audit,
            any: Arc::new(AtomicBool::new(!by_authority.is_empty())),
            by_authority: Mutex::new(by_authority),
        };
        Ok((unrecorded, notes))
    }

    /// Whether there are any. The flag stays up to date.
    pub(super) fn flag(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.any)
    }

    /// Returns when the disk says that SVIDs of the authority may be in use until `expires_at`.
    ///
    /// # Errors
    /// It could not be written: the SVID must not be returned.
    pub(super) async fn add(&self, authority: AuthorityName, expires_at: i64) -> io::Result<()> {
        let mut by_authority = self.by_authority.lock().await;
        if by_authority
            .get(&authority)
            .is_some_and(|until| *until >= expires_at)
        {
            return Ok(());
        }
        let mut next = by_authority.clone();
        next.insert(authority, expires_at.saturating_add(RESERVE));
        // Set before the file is written, and so before the SVID is returned.
        self.any.store(true, Ordering::SeqCst);
        let (path, bytes) = (self.path.clone(), encode(&next));
        let audit = self.audit.clone();
        tokio::task::spawn_blocking(move || audit.with_reserve(|| replace_file(&path, &bytes)))
            .await
            .map_err(io::Error::other)??;
        *by_authority = next;
        Ok(())
    }

    /// Deletes the file if the log has everything.
    pub(super) async fn clear_if(&self, paid: impl FnOnce() -> bool) -> io::Result<()> {
        let mut by_authority = self.by_authority.lock().await;
        if !self.any.load(Ordering::SeqCst) || !paid() {
            return Ok(());
        }
        let path = self.path.clone();
        tokio::task::spawn_blocking(move || match fs::remove_file(&path) {
            Err(e) if e.kind() != io::ErrorKind::NotFound => Err(e),
            _ => sync_parent(&path),
        })
        .await
        .map_err(io::Error::other)??;
        by_authority.clear();
        self.any.store(false, Ordering::SeqCst);
        Ok(())
    }
}

/// Notes by authority.
pub fn by_authority(notes: &[HolderNote]) -> BTreeMap<AuthorityName, i64> {
    let named = notes.iter();
    named
        .filter_map(|note| Some((note.authority.clone()?, note.until)))
        .collect()
}

/// Encodes the file like the notes of a command, without paths.
pub fn encode(by_authority: &BTreeMap<AuthorityName, i64>) -> Vec<u8> {
    let notes = NoteHolders {
        notes: notes(by_authority),
        ..NoteHolders::default()
    };
    notes.encode_to_vec()
}

/// Decodes the file.
///
/// # Errors
/// What is wrong with it.
pub fn decode(bytes: &[u8]) -> Result<Vec<HolderNote>, String> {
    let read = NoteHolders::decode(bytes).map_err(|e| e.to_string())?;
    let whole = |note: &HolderNote| note.authority.is_some() && note.path.is_empty();
    if read.notes.is_empty() || !read.notes.iter().all(whole) {
        return Err("it names no authority".into());
    }
    Ok(read.notes)
}

fn notes(by_authority: &BTreeMap<AuthorityName, i64>) -> Vec<HolderNote> {
    let notes = by_authority.iter().map(|(authority, until)| HolderNote {
        authority: Some(authority.clone()),
        path: String::new(),
        until: *until,
    });
    notes.collect()
}

/// Copies the damaged file and then replaces it, so that a crash in between loses nothing.
fn set_aside(
    path: &Path,
    damaged: &[u8],
    assumed: &BTreeMap<AuthorityName, i64>,
) -> io::Result<()> {
    replace_file(&path.with_extension("damaged"), damaged)?;
    match assumed.is_empty() {
        true => fs::remove_file(path),
        false => replace_file(path, &encode(assumed)),
    }
}

fn sync_parent(path: &Path) -> io::Result<()> {
    File::open(path.parent().unwrap_or(Path::new(".")))?.sync_all()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use chancery_raft_store::model::AuthorityKind;

    use super::*;

    fn open(data_dir: &Path) -> Result<(Unrecorded, Vec<HolderNote>), String> {
        let store = chancery_cluster::disk::Margin {
            min_free: 0,
            reserve: 0,
        };
        let mut file = chancery_config::ConfigFile::new(Default::default());
        let settings = chancery_audit::Settings::read(&mut file, Some(data_dir), store);
        Unrecorded::open(data_dir, Audit::new(settings), worst_case)
    }

    fn worst_case() -> BTreeMap<AuthorityName, i64> {
        BTreeMap::from([(authority("current"), 900)])
    }

    fn authority(id: &str) -> AuthorityName {
        AuthorityName {
            kind: AuthorityKind::X509.into(),
            id: id.into(),
        }
    }

    #[tokio::test]
    async fn open_after_restart_returns_added_authorities() {
        let dir = tempfile::tempdir().unwrap();
        let (unrecorded, left) = open(dir.path()).unwrap();
        assert!(left.is_empty() && !unrecorded.flag().load(Ordering::SeqCst));
        unrecorded.add(authority("a"), 100).await.unwrap();
        unrecorded.add(authority("b"), 50).await.unwrap();
        assert!(unrecorded.flag().load(Ordering::SeqCst));
        let (again, left) = open(dir.path()).unwrap();
        let left: Vec<_> = left
            .into_iter()
            .map(|note| (note.authority.unwrap().id, note.until, note.path))
            .collect();
        assert_eq!(
            left,
            [
                ("a".into(), 100 + RESERVE, String::new()),
                ("b".into(), 50 + RESERVE, String::new())
            ]
        );
        assert!(again.flag().load(Ordering::SeqCst));
        again.clear_if(|| false).await.unwrap();
        assert_eq!(open(dir.path()).unwrap().1.len(), 2);
        again.clear_if(|| true).await.unwrap();
        assert!(!again.flag().load(Ordering::SeqCst));
        assert!(open(dir.path()).unwrap().1.is_empty());
    }

    #[tokio::test]
    async fn add_earlier_expiry_does_not_write() {
        let dir = tempfile::tempdir().unwrap();
        let (unrecorded, _) = open(dir.path()).unwrap();
        unrecorded.add(authority("a"), 100).await.unwrap();
        fs::remove_file(dir.path().join(FILE)).unwrap();
        unrecorded.add(authority("a"), 100 + RESERVE).await.unwrap();
        assert!(!dir.path().join(FILE).exists());
        unrecorded.add(authority("a"), 101 + RESERVE).await.unwrap();
        assert!(dir.path().join(FILE).exists());
    }

    #[tokio::test]
    async fn add_write_fails_returns_error() {
        let dir = tempfile::tempdir().unwrap();
        let (unrecorded, _) = open(&dir.path().join("gone")).unwrap();
        unrecorded.add(authority("a"), 100).await.unwrap_err();
        unrecorded.add(authority("a"), 100).await.unwrap_err();
    }

    #[test]
    fn open_damaged_file_sets_it_aside_and_assumes_the_worst() {
        let dir = tempfile::tempdir().unwrap();
        for bytes in [&b""[..], b"\x08\x01", b"\xff\xff\xff", b"\x22\x02\x18\x05"] {
            fs::write(dir.path().join(FILE), bytes).unwrap();
            for _start in 0..2 {
                let (unrecorded, left) = open(dir.path()).unwrap();
                assert_eq!(by_authority(&left), worst_case());
                assert!(unrecorded.flag().load(Ordering::SeqCst));
            }
            assert_eq!(
                fs::read(dir.path().join("unnoted-holders.damaged")).unwrap(),
                bytes
            );
        }
    }
}
