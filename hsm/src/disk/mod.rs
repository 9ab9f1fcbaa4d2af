//! Keys in files, for nodes without an HSM whose authorities must survive a restart.
//!
//! Each key has one file that only its owner can access. A key is durable before `generate`
//! returns, and permanently gone when `delete` returns. If a file is damaged, has another owner or
//! a wrong name, the start fails and names it, because a missing authority must not go unnoticed.
//! With a passphrase file, private keys are sealed (encrypted); keys that are not sealed yet are
//! sealed at the next start.
//!
//! Signing does not need the disk: all keys are read when the signer is opened. Later changes to
//! the directory by others are not noticed.

mod check;
mod directory;
mod format;
mod problem;
mod seal;

use std::fmt;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use zeroize::Zeroizing;

pub use self::check::check_passphrase;
pub use self::directory::close_to_others;
use self::directory::{Directory, Opener};
use self::format::{KeyFile, Private};
pub use self::problem::{KeyDirectoryProblem, KeyFileProblem};
use self::seal::{Passphrase, Sealer};
use crate::copies::KeyCopies;
use crate::error::SignerError;
use crate::lock;
use crate::public_key::PublicKeyInfo;
use crate::signature::Signature;
use crate::signer::{
    BackendKind, Health, KeyId, KeyListing, KeyRef, KeySpec, SignatureAlgorithm, Signer,
};
use crate::software::{KeyTable, SoftwareKey};

/// Location of the keys, and how they are sealed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DiskConfig {
    /// Directory of the key files; created if it alone is missing.
    pub directory: PathBuf,
    /// File with the passphrase that seals the keys; without it they are not sealed.
    pub passphrase_file: Option<PathBuf>,
    /// File with an earlier passphrase. Keys that only it opens are sealed again.
    pub previous_passphrase_file: Option<PathBuf>,
}

/// Keys in files, which are also in memory while the signer is open.
pub struct DiskSigner {
    store: Arc<Store>,
}

struct Store {
    keys: KeyTable,
    /// Locked for each change.
    directory: Mutex<Directory>,
    sealer: Option<Sealer>,
    /// Why the last change failed; cleared by the next successful one.
    last_error: Mutex<Option<SignerError>>,
}

/// Contents of a key file, without the private key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyFileFacts {
    /// Id and label of the key.
    pub key: KeyRef,
    /// The public key.
    pub public: PublicKeyInfo,
    /// Whether the private key is sealed with a passphrase. If it is not, it was checked against
    /// the public key.
    pub sealed: bool,
}

/// Checks the contents of a key file, without its name and without a passphrase.
///
/// # Errors
/// What is wrong with the contents.
pub fn inspect(bytes: &[u8]) -> Result<KeyFileFacts, KeyFileProblem> {
    let KeyFile {
        key,
        public,
        private,
    } = KeyFile::parse(bytes)?;
    let sealed = match private {
        Private::Sealed(_) => true,
        Private::Plain(pkcs8) => {
            SoftwareKey::from_pkcs8(key.clone(), public.clone(), pkcs8)
                .ok_or(KeyFileProblem::PrivateKey)?;
            false
        }
    };
    Ok(KeyFileFacts {
        key,
        public,
        sealed,
    })
}

/// A key file, and its private key as PKCS#8.
pub type OpenFile = (KeyFileFacts, Zeroizing<Vec<u8>>);

/// Opens key files that are in memory, such as those of a backup. Leaves
/// out the files that are damaged, or that none of the passphrases opens. Blocks.
///
/// # Errors
/// [`SignerError::PassphraseFile`].
pub fn open_files<'a>(
    files: impl Iterator<Item = &'a [u8]>,
    passphrase_files: &[PathBuf],
) -> Result<Vec<OpenFile>, SignerError> {
    let mut passphrases = passphrase_files
        .iter()
        .map(|path| Passphrase::read(path))
        .collect::<Result<Vec<_>, _>>()?;
    let mut opened = Vec::new();
    for file in files.filter_map(|bytes| KeyFile::parse(bytes).ok()) {
        let (pkcs8, sealed) = match &file.private {
            Private::Plain(pkcs8) => (Some(Zeroizing::new(pkcs8.to_vec())), false),
            Private::Sealed(sealed) => (
                passphrases
                    .iter_mut()
                    .find_map(|one| one.open(sealed).ok()?.ok()),
                true,
            ),
        };
        let matches = |pkcs8: &Zeroizing<Vec<u8>>| {
            SoftwareKey::from_pkcs8(file.key.clone(), file.public.clone(), pkcs8).is_some()
        };
        if let Some(pkcs8) = pkcs8.filter(matches) {
            opened.push((
                KeyFileFacts {
                    key: file.key,
                    public: file.public,
                    sealed,
                },
                pkcs8,
            ));
        }
    }
    Ok(opened)
}

impl DiskSigner {
    /// Locks the directory and reads every key in it.
    ///
    /// # Errors
    /// [`SignerError::KeyDirectory`], [`SignerError::PassphraseFile`], and [`SignerError::KeyFile`]
    /// with the first file that is refused.
    pub async fn open(config: DiskConfig) -> Result<Self, SignerError> {
        Self::open_as(config, Opener::Server).await
    }

    /// Like [`Self::open`], but root may open the directory of the server's user. The caller must give
    /// new files to that user.
    ///
    /// # Errors
    /// As for [`Self::open`].
    pub async fn open_as_administrator(config: DiskConfig) -> Result<Self, SignerError> {
        Self::open_as(config, Opener::Administrator).await
    }

    async fn open_as(config: DiskConfig, opener: Opener) -> Result<Self, SignerError> {
        // Reading blocks, and deriving a key from the passphrase takes a fraction of a second.
        let opened = tokio::task::spawn_blocking(move || Store::open(&config, opener));
        let store = opened.await.map_err(|_| SignerError::Closed)??;
        Ok(Self {
            store: Arc::new(store),
        })
    }

    /// Makes a change on a thread that may block. It is completed even if the caller gives up.
    async fn change<T: Send + 'static>(
        &self,
        change: impl FnOnce(&Store) -> Result<T, SignerError> + Send + 'static,
    ) -> Result<T, SignerError> {
        let store = Arc::clone(&self.store);
        let changed = tokio::task::spawn_blocking(move || change(&store));
        changed.await.map_err(|_| SignerError::Closed)?
    }
}

impl fmt::Debug for DiskSigner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DiskSigner")
            .field("keys", &self.store.keys.len())
            .field("sealed", &self.store.sealer.is_some())
            .finish_non_exhaustive()
    }
}

impl Store {
    fn open(config: &DiskConfig, opener: Opener) -> Result<Self, SignerError> {
        let passphrase = config.passphrase_file.as_deref().map(Passphrase::read);
        let mut passphrase = passphrase.transpose()?;
        let mut previous = None;
        let directory = Directory::open(&config.directory, opener)?;
        let keys = KeyTable::default();
        let mut plain = Vec::new();
        for id in directory.keys()? {
            let file = directory.read(id)?;
            let (key, sealed) = match (
                load(&directory, id, &file, passphrase.as_mut()),
                &config.previous_passphrase_file,
            ) {
                (
                    Err(SignerError::KeyFile {
                        problem: KeyFileProblem::Unsealing,
                        ..
                    }),
                    Some(path),
                ) => {
                    if previous.is_none() {
                        previous = Some(Passphrase::read(path)?);
                    }
                    (load(&directory, id, &file, previous.as_mut())?.0, false)
                }
                (loaded, _) => loaded?,
            };
            if !sealed {
                plain.push(key.reference().clone());
            }
            keys.insert(key)?;
        }
        let sealer = passphrase.map(Passphrase::into_sealer).transpose()?;
        if let Some(sealer) = &sealer {
            for key in plain {
                let bytes = encode(&*keys.find(&key)?, Some(sealer))?;
                directory.replace(key.id, &bytes)?;
                tracing::info!(target: "chancery::audit", event = "key_sealed", %key, "key file sealed");
            }
        }
        Ok(Self {
            keys,
            directory: Mutex::new(directory),
            sealer,
            last_error: Mutex::default(),
        })
    }

    fn generate(&self, spec: &KeySpec) -> Result<PublicKeyInfo, SignerError> {
        self.keys.require_free(spec.key.id)?;
        // Generate before locking the directory: searching for primes takes long.
        self.add(SoftwareKey::generate(spec)?)
    }

    fn add(&self, made: SoftwareKey) -> Result<PublicKeyInfo, SignerError> {
        let id = made.reference().id;
        let bytes = encode(&made, self.sealer.as_ref())?;
        let public = made.public().clone();
        let directory = lock(&self.directory);
        self.keys.require_free(id)?;
        self.noted(directory.write_new(id, &bytes))?;
        self.keys.insert(made)?;
        Ok(public)
    }

    fn delete(&self, key: &KeyRef) -> Result<(), SignerError> {
        let directory = lock(&self.directory);
        self.keys.find_labelled(key)?;
        self.noted(directory.remove(key.id))?;
        self.keys.remove(key.id);
        Ok(())
    }

    fn noted(&self, outcome: Result<(), SignerError>) -> Result<(), SignerError> {
        *lock(&self.last_error) = outcome.as_ref().err().cloned();
        outcome
    }
}

/// Reads the key in the file of `id`, and whether it is sealed.
fn load(
    directory: &Directory,
    id: KeyId,
    file: &[u8],
    passphrase: Option<&mut Passphrase>,
) -> Result<(SoftwareKey, bool), SignerError> {
    let refuse = |problem| SignerError::KeyFile {
        path: directory.path_of(id),
        problem,
    };
    let file = KeyFile::parse(file).map_err(refuse)?;
    if file.key.id != id {
        let found = file.key.id;
        return Err(refuse(KeyFileProblem::OtherKey { found }));
    }
    let (pkcs8, sealed) = match file.private {
        Private::Plain(pkcs8) => (Zeroizing::new(pkcs8.to_vec()), false),
        Private::Sealed(sealed) => {
            let passphrase = passphrase.ok_or_else(|| refuse(KeyFileProblem::Sealed))?;
            (passphrase.open(&sealed)?.map_err(refuse)?, true)
        }
    };
    let key = SoftwareKey::from_pkcs8(file.key, file.public, &pkcs8)
        .ok_or_else(|| refuse(KeyFileProblem::PrivateKey))?;
    Ok((key, sealed))
}

/// Encodes the file of a key.
fn encode(key: &SoftwareKey, sealer: Option<&Sealer>) -> Result<Zeroizing<Vec<u8>>, SignerError> {
    let mut private = key.to_pkcs8()?;
    let mut file = format::begin(key.reference(), key.public(), sealer.is_some());
    if let Some(sealer) = sealer {
        private = sealer.seal(&mut file, private)?;
    }
    format::end(&mut file, &private);
    Ok(file)
}

#[async_trait]
impl KeyCopies for DiskSigner {
    fn has(&self, key: &KeyRef) -> bool {
        self.store.keys.find(key).is_ok()
    }

    fn export(&self, key: &KeyRef) -> Result<Zeroizing<Vec<u8>>, SignerError> {
        self.store.keys.find(key)?.to_pkcs8()
    }

    async fn import(
        &self,
        key: &KeyRef,
        public: &PublicKeyInfo,
        pkcs8: &[u8],
    ) -> Result<(), SignerError> {
        let copy = SoftwareKey::copy(key, public, pkcs8)?;
        self.change(move |store| store.add(copy)).await.map(drop)
    }
}

#[async_trait]
impl Signer for DiskSigner {
    fn kind(&self) -> BackendKind {
        BackendKind::Disk
    }

    fn copies(&self) -> Option<&dyn KeyCopies> {
        Some(self)
    }

    fn token_serials(&self) -> Vec<String> {
        Vec::new()
    }

    async fn generate(&self, spec: &KeySpec) -> Result<PublicKeyInfo, SignerError> {
        spec.key.check_label()?;
        let spec = spec.clone();
        self.change(move |store| store.generate(&spec)).await
    }

    async fn public_key(&self, key: &KeyRef) -> Result<PublicKeyInfo, SignerError> {
        Ok(self.store.keys.find(key)?.public().clone())
    }

    async fn sign(
        &self,
        key: &KeyRef,
        algorithm: SignatureAlgorithm,
        message: &[u8],
    ) -> Result<Signature, SignerError> {
        self.store.keys.find(key)?.sign(algorithm, message)
    }

    async fn delete(&self, key: &KeyRef) -> Result<(), SignerError> {
        let key = key.clone();
        self.change(move |store| store.delete(&key)).await
    }

    async fn list(&self, label_prefix: &str) -> Result<Vec<KeyListing>, SignerError> {
        Ok(self.store.keys.list(label_prefix))
    }

    /// A failed change is reported, but the signer stays usable: it signs with the keys in memory.
    fn health(&self) -> Health {
        Health {
            usable: true,
            last_error: lock(&self.store.last_error).clone(),
            sessions: 0,
            sessions_free: 0,
            queued: 0,
            hanging: None,
        }
    }
}
