//! Private keys: generates, stores and uses them. No other crate has access to the cluster's keys.
//!
//! The rest of the system signs through one small trait, [`Signer`], whatever is behind it: a
//! PKCS#11 token ([`pkcs11`]), files ([`disk`]) or this process's memory ([`memory`]).
//! `chancery-issuance` adds KeyManager plugins.
//!
//! Guarantees: a private key never leaves a token, and leaves other backends only by [`KeyCopies`]; a refused PIN is not tried again; a token's
//! signature is verified before it is returned; every wait has a deadline, and every queue a limit.
//!
//! This crate signs bytes with named keys. It knows nothing about SPIFFE, certificates or clusters.
//!
//! Invariants:
//!
//! - Every template of a new key has `CKA_SENSITIVE` true and, without `wrappable_keys`,
//!   `CKA_EXTRACTABLE` false. The key is checked for both before it is used.

mod ckr;
mod copies;
pub mod disk;
mod error;
pub mod memory;
pub mod metered;
pub mod pkcs11;
mod public_key;
mod signature;
mod signer;
mod software;
#[cfg(feature = "testing")]
pub mod testing;
mod with_key_files;

use chancery_base::lock;
pub use ckr::{Ckr, is_device_error};
pub use copies::KeyCopies;
pub use disk::{DiskConfig, DiskSigner, KeyDirectoryProblem, KeyFileProblem};
pub use error::{PinWarning, Retry, SignerError, SlotContent, SlotSeen, TokenName};
pub use memory::MemorySigner;
pub use metered::Metered;
pub use pkcs11::{
    ExistingKey, Pkcs11Config, Pkcs11Signer, Pkcs11Uri, ReconnectingSigner, TokenSelector,
};
pub use public_key::PublicKeyInfo;
pub use signature::{Signature, verify};
pub use signer::{
    BackendKind, Health, KeyId, KeyListing, KeyRef, KeySpec, KeyType, SignatureAlgorithm, Signer,
};
pub use with_key_files::WithKeyFiles;
