//! Stores an agent's SVID, key and trust bundle on disk.
//!
//! An agent with its key in memory stores only the bundle, which it needs to attest again. The
//! state is one file of mode 0600 in a folder of mode 0700. It is synced and replaced atomically,
//! so that a crash leaves either the old or the new state.
//!
//! More files can exist: a state that the cluster has refused, the key of an attestation with a join token
//! that has not finished, the lasting key, the keys of earlier SVIDs, the cluster's ID, the addresses of its stolen
//! servers, and the ID of the machine.

use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use chancery_base::NewFile;
use chancery_base::own_files;
use chancery_base::secret_file::{SecretFile, SecretFileError, SecretFileProblem};
use serde::{Deserialize, Serialize};
use zeroize::{Zeroize as _, Zeroizing};

use crate::credentials::Svid;
use crate::former_keys;
use crate::servers::cluster::KnownCluster;

/// Name of the file in its folder.
pub const NAME: &str = "agent.json";
/// Name of the state after [`Store::set_aside`].
const REFUSED_NAME: &str = "agent.refused.json";
/// Contains the SHA-256 of a join token or of another credential's name, followed by a key as PKCS#8 DER.
const TOKEN_KEY_NAME: &str = "agent.token-key";
/// A file of its own, because older agents refuse a state with unknown fields.
const CLUSTER_NAME: &str = "agent.cluster.json";
/// Exists only if the cluster has named stolen servers.
pub(crate) const STOLEN_NAME: &str = "agent.stolen.json";
/// Contains the SHA-256 of an agent's ID, followed by a key as PKCS#8 DER.
const LASTING_KEY_NAME: &str = "agent.lasting-key";
/// Contains the digest of the ID of the machine that the state belongs to.
pub const MACHINE_NAME: &str = "agent.machine-id";
/// Contains the join token for which the members of a department's cluster vouch.
const OWN_TOKEN_NAME: &str = "agent.own-token";
/// Prefix of all files of an agent.
const PREFIX: &str = "agent.";
/// A state with many roots is far smaller.
const BYTES_MAX: usize = 16 << 20;

/// Where the agent's key is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Keys {
    /// On disk; it survives a restart.
    Disk,
    /// In memory; the agent attests again after a restart.
    Memory,
}

/// The state of an agent.
#[derive(Debug, Clone)]
pub struct State {
    /// The agent's SVID.
    pub svid: Svid,
    /// Trusted roots, DER.
    pub roots: Vec<Vec<u8>>,
    /// Whether the same credential can attest again.
    pub reattestable: bool,
    /// Members of the cluster, each as `host:port`.
    pub members: Vec<String>,
}

/// The state that was found on disk.
#[derive(Debug, Clone)]
pub enum Kept {
    /// A complete state.
    Agent(State),
    /// Only the trusted roots, DER.
    Roots(Vec<Vec<u8>>),
    /// Nothing.
    Nothing,
}

/// Why the state cannot be read or written.
#[derive(Debug, thiserror::Error)]
pub enum StateError {
    /// The file cannot be read, or other users can access it.
    #[error(transparent)]
    File(#[from] SecretFileError),
    /// Any other error.
    #[error("{}: {why}", .path.display())]
    Other {
        /// The file or its folder.
        path: PathBuf,
        /// The reason.
        why: String,
    },
}

/// `chain` and `key` are empty if the key is only in memory.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    id: String,
    chain: Vec<String>,
    key: String,
    issued_at: i64,
    expires_at: i64,
    roots: Vec<String>,
    reattestable: bool,
    #[serde(default)]
    members: Vec<String>,
    /// A key manager has the key of `chain`, and `key` is empty.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    key_manager: bool,
}

impl Drop for File {
    fn drop(&mut self) {
        self.key.zeroize();
    }
}

/// The folder of one agent.
#[derive(Debug, Clone)]
pub struct Store {
    path: PathBuf,
    keys: Keys,
}

impl Store {
    /// Opens a folder and creates it with mode 0700 if it is missing. If others received access
    /// since, as Kubernetes grants with `fsGroup` at each mount, removes it with a warning.
    ///
    /// # Errors
    /// The folder cannot be created, or its permissions cannot be changed.
    pub fn open(dir: &Path, keys: Keys) -> Result<Self, StateError> {
        let path = dir.join(NAME);
        let made = DirBuilder::new().recursive(true).mode(0o700).create(dir);
        let closed = made.and_then(|()| {
            own_files::close(dir, own_files::OTHERS_WRITE, |name| {
                name.starts_with(PREFIX)
            })
        });
        let closed = closed.map_err(|why| StateError::Other {
            path: dir.to_owned(),
            why: why.to_string(),
        })?;
        if !closed.is_empty() {
            tracing::warn!("{closed}");
        }
        Ok(Self { path, keys })
    }

    fn failed(&self, why: impl ToString) -> StateError {
        StateError::Other {
            path: self.path.clone(),
            why: why.to_string(),
        }
    }

    /// Loads the state.
    pub fn load(&self) -> Result<Kept, StateError> {
        // The file decides which servers the agent trusts, and contains its key. So other users
        // must not write or read it.
        let bytes = match SecretFile::document(&self.path, BYTES_MAX).read() {
            Err(error) if error.problem == SecretFileProblem::Missing => return Ok(Kept::Nothing),
            read => read?,
        };
        parse(&bytes).map_err(|why| {
            self.failed(format!(
                "{why}; remove the file to attest again with a new join token"
            ))
        })
    }

    /// The stored members of the cluster, also of a state without a key. Empty if the state cannot be read.
    pub fn members(&self) -> Vec<String> {
        SecretFile::document(&self.path, BYTES_MAX)
            .read()
            .ok()
            .and_then(|bytes| serde_json::from_slice::<File>(&bytes).ok())
            .map(|file| file.members.clone())
            .unwrap_or_default()
    }

    /// The cluster of the stored members. `None` if its file is missing or damaged.
    #[doc(hidden)]
    pub fn cluster(&self) -> Option<KnownCluster> {
        let path = self.beside(CLUSTER_NAME).path;
        serde_json::from_slice(&SecretFile::document(&path, BYTES_MAX).read().ok()?).ok()
    }

    pub(crate) fn save_cluster(&self, cluster: &KnownCluster) {
        let json = serde_json::json!(cluster).to_string();
        if let Err(error) = self.beside(CLUSTER_NAME).replace(json.as_bytes()) {
            tracing::warn!(%error, "cannot save {CLUSTER_NAME}; the next start tries again");
        }
    }

    /// The JSON of [`Self::save_stolen`].
    pub(crate) fn stolen(&self) -> Option<Zeroizing<Vec<u8>>> {
        self.read_beside(STOLEN_NAME)
    }

    /// Saves what the cluster has said about stolen servers. `None` deletes the file.
    pub(crate) fn save_stolen(&self, json: Option<String>) {
        let saved = match json {
            Some(json) => self.write_beside(STOLEN_NAME, json.as_bytes()),
            None => self.beside(STOLEN_NAME).forget(),
        };
        if let Err(error) = saved {
            tracing::warn!(%error, "cannot save the addresses of stolen servers; repair the disk, and restart this program while a server answers");
        }
    }

    /// Replaces the stored state, and one that was set aside.
    pub fn save(&self, state: &State) -> Result<(), StateError> {
        let text = |der: &Vec<u8>| STANDARD.encode(der);
        let (chain, key) = match self.keys {
            Keys::Disk => (state.svid.chain.as_slice(), state.svid.key.as_slice()),
            Keys::Memory => Default::default(),
        };
        let file = File {
            id: state.svid.id.clone(),
            chain: chain.iter().map(text).collect(),
            key: STANDARD.encode(key),
            issued_at: state.svid.issued_at,
            expires_at: state.svid.expires_at,
            roots: state.roots.iter().map(text).collect(),
            reattestable: state.reattestable,
            members: state.members.clone(),
            key_manager: key.is_empty() && !chain.is_empty(),
        };
        let json = Zeroizing::new(serde_json::to_vec_pretty(&file).map_err(|e| self.failed(e))?);
        self.keep_replaced_key(&state.svid)?;
        self.replace(&json).map_err(|e| self.failed(e))?;
        self.beside(REFUSED_NAME).forget()
    }

    /// Adds the stored key to the former keys before `next` replaces it, so that no crash loses it.
    fn keep_replaced_key(&self, next: &Svid) -> Result<(), StateError> {
        if !self.is_lasting_key_of(&next.id) {
            return Ok(());
        }
        for stored in [self.load(), self.load_refused()] {
            if let Ok(Kept::Agent(stored)) = stored
                && stored.svid.key != next.key
            {
                former_keys::append(self.dir(), &stored.svid.key)
                    .map_err(|e| self.beside(former_keys::NAME).failed(e))?;
            }
        }
        Ok(())
    }

    pub(crate) fn dir(&self) -> &Path {
        self.path.parent().unwrap_or(&self.path)
    }

    fn replace(&self, bytes: &[u8]) -> io::Result<()> {
        NewFile::create(self.path.with_extension("json.part"), 0o600)?.finish(bytes, &self.path)
    }

    /// Renames a state that the cluster has refused. The refusal may end, for example when the right
    /// backup is restored after a wrong one.
    pub fn set_aside(&self) -> Result<(), StateError> {
        let renamed = std::fs::rename(&self.path, self.beside(REFUSED_NAME).path)
            .and_then(|()| std::fs::File::open(self.path.with_file_name("."))?.sync_all());
        match renamed {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(self.failed(error)),
            _ => Ok(()),
        }
    }

    /// Loads the state that was set aside.
    pub fn load_refused(&self) -> Result<Kept, StateError> {
        self.beside(REFUSED_NAME).load()
    }

    /// Saves the key with which a join token is about to be used: after a crash, servers accept the
    /// token only with the same key. `key` is PKCS#8 DER, or empty if a key manager has it.
    pub fn save_token_key(&self, token: &str, key: &[u8]) -> Result<(), StateError> {
        if self.keys == Keys::Memory {
            return Ok(());
        }
        let file = self.beside(TOKEN_KEY_NAME);
        let bytes = Zeroizing::new([digest(&SHA256, token.as_bytes()).as_ref(), key].concat());
        chancery_base::replace_file(&file.path, &bytes).map_err(|e| file.failed(e))
    }

    /// The key that was saved for this token. Other tokens do not get it, so that hosts from one disk
    /// image share no key.
    pub fn token_key(&self, token: &str) -> Result<Option<Zeroizing<Vec<u8>>>, StateError> {
        let file = self.beside(TOKEN_KEY_NAME);
        let bytes = match SecretFile::document(&file.path, BYTES_MAX).read() {
            Err(error) if error.problem == SecretFileProblem::Missing => return Ok(None),
            read => read?,
        };
        let key = bytes.strip_prefix(digest(&SHA256, token.as_bytes()).as_ref());
        Ok(key.map(|key| Zeroizing::new(key.to_vec())))
    }

    /// Unix second at which the key of a join token was saved.
    pub fn token_key_saved_at(&self) -> Option<i64> {
        Some(self.beside(TOKEN_KEY_NAME).path.metadata().ok()?.mtime())
    }

    /// Deletes the key of a join token. Call it when the state with its SVID is saved.
    pub fn forget_token_key(&self) {
        if let Err(error) = self.beside(TOKEN_KEY_NAME).forget() {
            tracing::warn!(%error, "cannot delete the copy of the first key; delete the file by hand");
        }
    }

    fn read_beside(&self, name: &str) -> Option<Zeroizing<Vec<u8>>> {
        SecretFile::document(&self.beside(name).path, BYTES_MAX)
            .read()
            .ok()
    }

    fn write_beside(&self, name: &str, bytes: &[u8]) -> Result<(), StateError> {
        let file = self.beside(name);
        chancery_base::replace_file(&file.path, bytes).map_err(|e| file.failed(e))
    }

    /// PKCS#8 DER.
    pub(crate) fn lasting_key(&self) -> Option<Zeroizing<Vec<u8>>> {
        Some(Zeroizing::new(
            self.read_beside(LASTING_KEY_NAME)?
                .get(SHA256.output_len()..)?
                .to_vec(),
        ))
    }

    /// Another agent gets a new key, so that hosts from one disk image share none.
    pub(crate) fn is_lasting_key_of(&self, agent_id: &str) -> bool {
        let owner = digest(&SHA256, agent_id.as_bytes());
        self.read_beside(LASTING_KEY_NAME)
            .is_some_and(|bytes| bytes.starts_with(owner.as_ref()))
    }

    /// Deletes the former keys, which count only with the lasting key that this one replaces.
    pub(crate) fn save_lasting_key(&self, agent_id: &str, key: &[u8]) -> Result<(), StateError> {
        self.beside(former_keys::NAME).forget()?;
        self.beside(former_keys::FULL_NAME).forget()?;
        let bytes = Zeroizing::new([digest(&SHA256, agent_id.as_bytes()).as_ref(), key].concat());
        self.write_beside(LASTING_KEY_NAME, &bytes)
    }

    /// Records that the state belongs to this machine.
    pub fn save_machine(&self, machine_id: &str) -> Result<(), StateError> {
        match self.read_beside(MACHINE_NAME) {
            Some(stored) if *stored == machine_id.as_bytes() => Ok(()),
            _ => self.write_beside(MACHINE_NAME, machine_id.as_bytes()),
        }
    }

    /// The token with which a department's server asks to be admitted. It stays until [`Self::forget_own_token`].
    pub fn own_token(&self) -> Result<Zeroizing<String>, StateError> {
        if let Some(token) = self
            .read_beside(OWN_TOKEN_NAME)
            .and_then(|bytes| String::from_utf8(bytes.to_vec()).ok())
        {
            return Ok(Zeroizing::new(token));
        }
        let token = Zeroizing::new(hex::encode(chancery_base::environment::random::<16>()));
        self.write_beside(OWN_TOKEN_NAME, token.as_bytes())
            .map(|()| token)
    }

    /// Call it when the state of its attestation is saved.
    pub fn forget_own_token(&self) -> Result<(), StateError> {
        self.beside(OWN_TOKEN_NAME).forget()
    }

    fn beside(&self, name: &str) -> Self {
        Self {
            path: self.path.with_file_name(name),
            keys: self.keys,
        }
    }

    /// Deletes the stored state.
    pub fn forget(&self) -> Result<(), StateError> {
        match std::fs::remove_file(&self.path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(self.failed(error)),
            _ => Ok(()),
        }
    }
}

/// Whether the state in this folder belongs to another machine than the one with this ID.
pub fn is_of_other_machine(dir: &Path, machine_id: Option<&str>) -> bool {
    let stored = std::fs::read_to_string(dir.join(MACHINE_NAME)).ok();
    stored
        .zip(machine_id)
        .is_some_and(|(stored, own)| stored != own)
}

/// Parses a stored state.
///
/// # Errors
/// It is invalid.
pub fn parse(bytes: &[u8]) -> Result<Kept, String> {
    let file: File = serde_json::from_slice(bytes).map_err(|e| e.to_string())?;
    let der = |text: &String| STANDARD.decode(text).map_err(|e| e.to_string());
    let roots: Vec<_> = file.roots.iter().map(der).collect::<Result<_, _>>()?;
    let has_key = !file.key.is_empty() || file.key_manager;
    if roots.is_empty() || file.chain.is_empty() == has_key {
        return Err("has no certificate".into());
    }
    if file.chain.is_empty() {
        return Ok(Kept::Roots(roots));
    }
    Ok(Kept::Agent(State {
        svid: Svid {
            id: file.id.clone(),
            chain: file.chain.iter().map(der).collect::<Result<_, _>>()?,
            key: Zeroizing::new(der(&file.key)?),
            issued_at: file.issued_at,
            expires_at: file.expires_at,
        },
        roots,
        reattestable: file.reattestable,
        members: file.members.clone(),
    }))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    fn state() -> State {
        State {
            svid: Svid {
                id: "spiffe://example.org/spire/agent/a".into(),
                chain: vec![vec![1, 2], vec![3]],
                key: Zeroizing::new(vec![4; 32]),
                issued_at: 5,
                expires_at: 6,
            },
            roots: vec![vec![7]],
            reattestable: true,
            members: vec!["a:1".into()],
        }
    }

    #[test]
    fn load_after_save_returns_the_state_from_private_files() {
        let dir = tempfile::tempdir().expect("a directory");
        let store = Store::open(&dir.path().join("made"), Keys::Disk).expect("opens");
        assert!(matches!(store.load(), Ok(Kept::Nothing)));
        store.save(&state()).expect("saves");
        store.save(&state()).expect("saves again");
        let Ok(Kept::Agent(kept)) = store.load() else {
            panic!("it is there");
        };
        assert_eq!(kept.svid.chain, state().svid.chain);
        assert_eq!(kept.svid.key, state().svid.key);
        assert_eq!(kept.roots, state().roots);
        assert_eq!(kept.members, state().members);
        for (path, mode) in [
            (store.path.as_path(), 0o600),
            (&dir.path().join("made"), 0o700),
        ] {
            let found = std::fs::metadata(path).expect("is there").permissions();
            assert_eq!(found.mode() & 0o777, mode);
        }
        store.forget().expect("forgets");
        assert!(matches!(store.load(), Ok(Kept::Nothing)));
    }

    #[test]
    fn set_aside_keeps_the_state_until_another_is_saved() {
        let dir = tempfile::tempdir().expect("a directory");
        let store = Store::open(dir.path(), Keys::Disk).expect("opens");
        store.save(&state()).expect("saves");
        store.set_aside().expect("renames");
        store.set_aside().expect("does nothing");
        assert!(matches!(store.load(), Ok(Kept::Nothing)));
        assert!(matches!(store.load_refused(), Ok(Kept::Agent(_))));
        store.save(&state()).expect("saves");
        assert!(matches!(store.load_refused(), Ok(Kept::Nothing)));
    }

    #[test]
    fn token_key_of_another_token_or_in_memory_is_missing() {
        for (keys, token, expected) in [
            (Keys::Disk, "a", Some(vec![1, b'\n'])),
            (Keys::Disk, "b", None),
            (Keys::Memory, "a", None),
        ] {
            let dir = tempfile::tempdir().expect("a directory");
            let store = Store::open(dir.path(), keys).expect("opens");
            store.save_token_key("a", &[1, b'\n']).expect("saves");
            assert_eq!(
                store.token_key(token).expect("reads").as_deref(),
                expected.as_ref()
            );
        }
    }

    #[test]
    fn save_with_keys_in_memory_writes_only_the_roots() {
        let dir = tempfile::tempdir().expect("a directory");
        let store = Store::open(dir.path(), Keys::Memory).expect("opens");
        store.save(&state()).expect("saves");
        let text = std::fs::read_to_string(&store.path).expect("reads");
        assert!(!text.contains(&STANDARD.encode([4; 32])), "{text}");
        let Ok(Kept::Roots(roots)) = store.load() else {
            panic!("the roots are there, and nothing else");
        };
        assert_eq!(roots, state().roots);
    }

    #[test]
    fn load_of_an_open_file_fails_until_the_folder_is_opened_again() {
        let dir = tempfile::tempdir().expect("a directory");
        let store = Store::open(dir.path(), Keys::Disk).expect("opens");
        store.save(&state()).expect("saves");
        let mode = std::fs::Permissions::from_mode(0o660);
        std::fs::set_permissions(&store.path, mode).expect("changes");
        let error = store.load().expect_err("is refused").to_string();
        assert!(error.contains("permissions 0660"), "{error}");
        let store = Store::open(dir.path(), Keys::Disk).expect("opens");
        assert!(matches!(store.load(), Ok(Kept::Agent(_))));
    }

    #[test]
    fn load_of_a_truncated_file_fails_and_says_what_to_do() {
        let dir = tempfile::tempdir().expect("a directory");
        let store = Store::open(dir.path(), Keys::Disk).expect("opens");
        store.save(&state()).expect("saves");
        let whole = std::fs::read(&store.path).expect("reads");
        for length in 0..whole.len() - 1 {
            std::fs::write(&store.path, &whole[..length]).expect("writes");
            let error = store.load().expect_err("is refused").to_string();
            assert!(error.contains("remove the file to attest again"), "{error}");
        }
    }
}
