//! The files of retained server SVIDs: `ROOT_ID.pem`, with the key and the chain.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use chancery_base::secret_file::SecretFile;
use chancery_identity::x509_svid::read_validity;
use chancery_identity::{bundle, pem};
use chancery_transport::ServerIdentity;
use zeroize::Zeroizing;

use super::tls_identity;
use crate::issue::BACKDATE_SECONDS;

/// The folder of retained server SVIDs in the data directory.
pub const SERVER_SVIDS_FOLDER: &str = "server-svids";

const FILE_BYTES_MAX: usize = 1024 * 1024;
/// Files that are read at most.
const FILES_MAX: usize = 1024;

/// Copies the SVIDs that were signed before a Unix second from one data directory to another. Skips what it cannot
/// read, because a damaged disk is a reason for a restore.
///
/// # Errors
/// A file cannot be written.
pub fn copy_server_svids(from: &Path, to: &Path, signed_before: i64) -> Result<(), String> {
    for (root_id, svid) in SvidFolder::of(from).read().unwrap_or_default() {
        if let Ok(svid) = svid
            && svid.signed_at < signed_before
        {
            SvidFolder::of(to).save(&root_id, &svid)?;
        }
    }
    Ok(())
}

/// A server SVID with its key.
pub(super) struct StoredSvid {
    pub(super) chain: Vec<Vec<u8>>,
    pub(super) identity: ServerIdentity,
    /// Unix seconds.
    pub(super) not_after: i64,
    signed_at: i64,
    key: Zeroizing<Vec<u8>>,
}

impl StoredSvid {
    pub(super) fn new(chain: Vec<Vec<u8>>, key: &[u8]) -> Result<Self, String> {
        let leaf = chain.first().ok_or("it has no certificate")?;
        let (not_before, not_after) = read_validity(leaf).map_err(|e| e.to_string())?;
        Ok(Self {
            identity: tls_identity(&chain, key)?,
            chain,
            not_after,
            signed_at: not_before.saturating_add(BACKDATE_SECONDS),
            key: Zeroizing::new(key.to_vec()),
        })
    }

    fn read(path: &Path) -> Result<Self, ReadError> {
        let file = SecretFile::document(path, FILE_BYTES_MAX).read();
        let file = file.map_err(|why| {
            ReadError::Unreadable(format!("cannot read {}: {why}", path.display()))
        })?;
        Self::parse(&file).map_err(ReadError::Damaged)
    }

    fn parse(file: &[u8]) -> Result<Self, String> {
        let chain = pem::certificates(file).map_err(|e| e.to_string())?;
        let key = Zeroizing::new(pem::private_key(file).map_err(|e| e.to_string())?);
        Self::new(
            chain.into_iter().map(|one| one.der).collect(),
            key.secret_der(),
        )
    }
}

/// Why a file has no usable SVID.
pub(super) enum ReadError {
    /// A later attempt may succeed.
    Unreadable(String),
    Damaged(String),
}

/// Its methods block. Their errors name the file.
pub(super) struct SvidFolder(PathBuf);

impl SvidFolder {
    pub(super) fn of(data_dir: &Path) -> Self {
        Self(data_dir.join(SERVER_SVIDS_FOLDER))
    }

    /// The contents of each file, by root ID.
    pub(super) fn read(&self) -> Result<BTreeMap<String, Result<StoredSvid, ReadError>>, String> {
        let files = match fs::read_dir(&self.0) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(BTreeMap::new()),
            listed => {
                listed.map_err(|error| format!("cannot list {}: {error}", self.0.display()))?
            }
        };
        let read = |file: fs::DirEntry| {
            let root_id = file.file_name().to_str()?.strip_suffix(".pem")?.to_owned();
            Some((root_id, StoredSvid::read(&file.path())))
        };
        Ok(files.take(FILES_MAX).flatten().filter_map(read).collect())
    }

    pub(super) fn save(&self, root_id: &str, svid: &StoredSvid) -> Result<(), String> {
        let key = Zeroizing::new(bundle::pem("PRIVATE KEY", &svid.key));
        let chain: String = svid
            .chain
            .iter()
            .map(|der| bundle::pem_certificate(der))
            .collect();
        let text = Zeroizing::new([key.as_bytes(), chain.as_bytes()].concat());
        let path = self.path(root_id);
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&self.0)
            .and_then(|()| chancery_base::replace_file(&path, &text))
            .map_err(|error| format!("cannot write {}: {error}", path.display()))
    }

    /// Renames a damaged file, so that it is not read again.
    pub(super) fn set_aside(&self, root_id: &str) -> Result<(), String> {
        let path = self.path(root_id);
        fs::rename(&path, path.with_added_extension("damaged"))
            .map_err(|error| format!("cannot rename the damaged {}: {error}", path.display()))
    }

    pub(super) fn delete(&self, root_id: &str) -> Result<(), String> {
        let path = self.path(root_id);
        match fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(format!("cannot delete {}: {error}", path.display()))
            }
            _ => Ok(()),
        }
    }

    fn path(&self, root_id: &str) -> PathBuf {
        self.0.join(format!("{root_id}.pem"))
    }
}
