//! Full backups: encrypted files with all that a new machine needs to bring a cluster back.
//!
//! | module | what it does |
//! | --- | --- |
//! | `key` | the recovery key, and the key that servers derive from it |
//! | [`archive`] | the format of the file |
//! | [`series`] | the names of the files in a directory, and which of them are deleted |
//! | [`admin_log`] | the admin log as files of a backup or an object |
//! | [`writer_proof`] | which server has written a backup or an object |
//! | [`store`] | the object store: its address, the names of objects, and requests |
//! | `sender` | sends backups and the admin log there |
//! | `facts` | the authorities, locks and members of a backup |
//! | `folder` | what a server keeps about its backups in its data directory |
//! | `upkeep` | passes the key between members, asks for a backup after a change, and reports its age |
//!
//! Invariants:
//!
//! - A server never has the recovery key, so it cannot read a full backup.
//! - The key for writing is not in the replicated state, and the API neither returns nor sets it. Otherwise an
//!   administrator could have the CA keys encrypted for a key of their own.
//! - Nothing in a file is used before its signature is verified.

pub mod admin_log;
pub mod archive;
mod facts;
mod folder;
mod key;
mod sender;
pub mod series;
pub mod store;
mod upkeep;
pub mod writer_proof;

pub use self::facts::{Facts, is_outdated};
pub use self::folder::{FOLDER, Folder, LastFullBackup};
pub use self::key::{RecoveryKey, WriterKey};
pub use self::sender::Sender;
pub use self::upkeep::{PeerService, Upkeep, WriteBackup};
