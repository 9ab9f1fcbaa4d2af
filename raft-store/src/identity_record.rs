//! The node's identity record: which node this is. It is kept outside the store.
//!
//! This distinguishes a new node from one that lost its store, or has a wrong or old one. If the
//! record exists and its store does not, the start fails.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use prost::Message;

use crate::faults;

const MAGIC: &[u8; 8] = b"CHNCID01";
/// More than any record can have: a longer file is not one.
const BYTES_MAX: u64 = 64 << 10;

/// The identity of a node. It holds the peer key, so it has no `Debug`.
#[derive(Clone, PartialEq, Eq)]
pub struct IdentityRecord {
    /// Cluster it belongs to.
    pub cluster_id: String,
    /// Trust domain of that cluster.
    pub trust_domain: String,
    /// Node id in that cluster; never used twice.
    pub node_id: u64,
    /// PKCS#8 DER of the key by which its peers identify it.
    pub peer_key: Vec<u8>,
    /// Number of starts so far.
    pub boot: u64,
    /// The store was created. From then on a missing store is an error.
    pub store_made: bool,
    /// The cluster is founded: the founding command was applied, or this node joined a cluster.
    /// Until then the founder proposes the founding at each start.
    pub founded: bool,
    /// Members when this node joined. It identifies its peers by these until it has a state of its
    /// own.
    pub pins: Vec<Pin>,
    /// The disk is an older copy, as its peers found: the node must copy their state before it takes
    /// part in consensus again.
    pub behind: bool,
    /// The node has committed log entries that its peers have lost. It never takes part in
    /// consensus again, so that its data stays as it is for a recovery.
    pub diverged: bool,
    /// A copy of [`crate::model::Cluster::has_safe_defaults`], which the node needs before it opens its store.
    pub has_safe_defaults: bool,
    /// What the node used at its last start; `None` if that is unknown.
    pub locations: Option<Locations>,
}

/// Where a node keeps the data that is not in its data directory. A text is empty if it does not apply.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Locations {
    /// `keys.backend`.
    #[prost(string, tag = "1")]
    pub key_backend: String,
    /// Absolute path of the directory with key files.
    #[prost(string, tag = "2")]
    pub key_directory: String,
    /// Label of the PKCS#11 token.
    #[prost(string, tag = "3")]
    pub token_label: String,
    /// Serial number of the PKCS#11 token.
    #[prost(string, tag = "4")]
    pub token_serial: String,
    /// Absolute path of the directory of the audit log.
    #[prost(string, tag = "5")]
    pub audit_directory: String,
}

/// Address and key of a member.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Pin {
    /// Node id of the member.
    #[prost(uint64, tag = "1")]
    pub node_id: u64,
    /// host:port for peers.
    #[prost(string, tag = "2")]
    pub peer_address: String,
    /// SHA-256 of the SubjectPublicKeyInfo of its peer key.
    #[prost(bytes = "vec", tag = "3")]
    pub spki_sha256: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
struct Record {
    #[prost(string, tag = "1")]
    cluster_id: String,
    #[prost(string, tag = "2")]
    trust_domain: String,
    #[prost(uint64, tag = "3")]
    node_id: u64,
    #[prost(bytes = "vec", tag = "4")]
    peer_key: Vec<u8>,
    #[prost(uint64, tag = "5")]
    boot: u64,
    #[prost(bool, tag = "6")]
    store_made: bool,
    #[prost(message, repeated, tag = "7")]
    pins: Vec<Pin>,
    #[prost(bool, tag = "8")]
    founded: bool,
    #[prost(bool, tag = "9")]
    behind: bool,
    #[prost(bool, tag = "10")]
    diverged: bool,
    #[prost(bool, tag = "11")]
    has_safe_defaults: bool,
    #[prost(message, optional, tag = "12")]
    locations: Option<Locations>,
}

/// The record cannot be read or written.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// A file could not be read or written.
    #[error("{action} {path}: {cause}")]
    Io {
        /// What failed.
        action: &'static str,
        /// The file.
        path: PathBuf,
        /// The error of the file system.
        cause: io::Error,
    },
    /// The file is not an identity record, or is damaged.
    #[error(
        "{path} is not an identity record or is damaged ({why}); restore it from a backup of this node, or \
             remove this data directory and let the node join again under a new id"
    )]
    Damaged {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        why: &'static str,
    },
}

impl IdentityRecord {
    /// Path of the record in a data directory.
    pub fn path(data_dir: &Path) -> PathBuf {
        data_dir.join("identity")
    }

    /// Reads the record; `None` if this node has none yet.
    pub fn load(data_dir: &Path) -> Result<Option<Self>, IdentityError> {
        let path = Self::path(data_dir);
        let Some(bytes) = read_file(&path).map_err(io_error("cannot read", &path))? else {
            return Ok(None);
        };
        let record = Self::decode(&bytes).map_err(|why| IdentityError::Damaged { path, why })?;
        Ok(Some(record))
    }

    /// Decodes the bytes of the file.
    ///
    /// # Errors
    /// The `why` of [`IdentityError::Damaged`].
    pub fn decode(bytes: &[u8]) -> Result<Self, &'static str> {
        let r = Record::decode(unseal(MAGIC, bytes)?).map_err(|_| "does not decode")?;
        Ok(Self {
            cluster_id: r.cluster_id,
            trust_domain: r.trust_domain,
            node_id: r.node_id,
            peer_key: r.peer_key,
            boot: r.boot,
            store_made: r.store_made,
            pins: r.pins,
            founded: r.founded,
            behind: r.behind,
            diverged: r.diverged,
            has_safe_defaults: r.has_safe_defaults,
            locations: r.locations,
        })
    }

    /// Encodes the record as the bytes of the file.
    pub fn encode(&self) -> Vec<u8> {
        let body = Record {
            cluster_id: self.cluster_id.clone(),
            trust_domain: self.trust_domain.clone(),
            node_id: self.node_id,
            peer_key: self.peer_key.clone(),
            boot: self.boot,
            store_made: self.store_made,
            pins: self.pins.clone(),
            founded: self.founded,
            behind: self.behind,
            diverged: self.diverged,
            has_safe_defaults: self.has_safe_defaults,
            locations: self.locations.clone(),
        }
        .encode_to_vec();
        seal(MAGIC, &body)
    }

    /// Replaces the record atomically: after a crash, either the old or the new one is there.
    pub fn save(&self, data_dir: &Path) -> Result<(), IdentityError> {
        let path = Self::path(data_dir);
        replace_file(&path, &self.encode(), &SAVE).map_err(io_error("cannot write", &path))
    }
}

/// Fault points of a save, in order: the new file is written, synced, renamed.
pub(crate) type SavePoints = [&'static str; 3];

const SAVE: SavePoints = ["identity.written", "identity.synced", "identity.renamed"];

/// Encodes a small file with a magic number and a checksum.
pub(crate) fn seal(magic: &[u8; 8], body: &[u8]) -> Vec<u8> {
    let mut bytes = magic.to_vec();
    bytes.extend_from_slice(&crc32fast::hash(body).to_be_bytes());
    bytes.extend_from_slice(body);
    bytes
}

/// The body that [`seal`] received, or what is wrong with the file.
pub(crate) fn unseal<'a>(magic: &[u8; 8], bytes: &'a [u8]) -> Result<&'a [u8], &'static str> {
    let rest = bytes.strip_prefix(magic).ok_or("wrong magic number")?;
    let (crc, body) = rest.split_at_checked(4).ok_or("too short")?;
    if crc == crc32fast::hash(body).to_be_bytes() {
        Ok(body)
    } else {
        Err("wrong checksum")
    }
}

/// Contents of a small file; `None` if it does not exist.
pub(crate) fn read_file(path: &Path) -> io::Result<Option<Vec<u8>>> {
    let mut bytes = Vec::new();
    match File::open(path) {
        Ok(file) => file.take(BYTES_MAX).read_to_end(&mut bytes)?,
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(e) => return Err(e),
    };
    Ok(Some(bytes))
}

/// Replaces a file durably and atomically. Only the owner may read the new one.
pub(crate) fn replace_file(path: &Path, bytes: &[u8], at: &SavePoints) -> io::Result<()> {
    // Open both before writing anything: without free file descriptors, the caller may try again.
    let parent = File::open(path.parent().unwrap_or(Path::new(".")))?;
    let temporary = path.with_extension("new");
    let mut file = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(&temporary)?;
    file.write_all(bytes)?;
    faults::point(at[0])?;
    file.sync_all()?;
    faults::point(at[1])?;
    fs::rename(&temporary, path)?;
    faults::point(at[2])?;
    parent.sync_all()
}

fn io_error(action: &'static str, path: &Path) -> impl Fn(io::Error) -> IdentityError {
    let path = path.to_path_buf();
    move |cause| IdentityError::Io {
        action,
        path: path.clone(),
        cause,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record() -> IdentityRecord {
        IdentityRecord {
            cluster_id: "c".into(),
            trust_domain: "example.org".into(),
            node_id: 3,
            peer_key: vec![1, 2, 3],
            boot: 9,
            store_made: true,
            founded: true,
            pins: vec![Pin {
                node_id: 1,
                peer_address: "a:1".into(),
                spki_sha256: vec![4; 32],
            }],
            behind: true,
            diverged: true,
            has_safe_defaults: false,
            locations: Some(Locations {
                key_backend: "disk".into(),
                ..Locations::default()
            }),
        }
    }

    #[test]
    fn load_returns_the_saved_record() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        assert!(
            IdentityRecord::load(dir.path())
                .expect("an absent record is not an error")
                .is_none()
        );
        record().save(dir.path()).expect("it can be written");
        assert!(IdentityRecord::load(dir.path()).expect("it can be read") == Some(record()));
    }

    #[test]
    fn load_flipped_byte_is_refused() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        record().save(dir.path()).expect("it can be written");
        let path = IdentityRecord::path(dir.path());
        let good = fs::read(&path).expect("the record was saved");
        for at in 0..good.len() {
            let mut bad = good.clone();
            bad[at] ^= 1;
            fs::write(&path, &bad).expect("it can be overwritten");
            assert!(IdentityRecord::load(dir.path()).is_err(), "byte {at}");
        }
        fs::write(&path, &good[..good.len() - 1]).expect("it can be overwritten");
        assert!(IdentityRecord::load(dir.path()).is_err(), "a byte short");
    }
}
