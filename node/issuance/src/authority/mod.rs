//! CA authorities: how they are created and rotated, which of them this node can use, and the
//! server's own SVID.
//!
//! The authorities are replicated state. [`CaKeys`] knows which of them this node can use: a key
//! counts only after it has signed here since the process started.

mod ca_keys;
mod commands;
mod conditions;
mod driver;
pub mod events;
mod feed;
mod foreign_roots;
mod intermediate;
mod issuer;
mod key_check;
mod key_cleanup;
mod key_copies;
pub mod keys;
pub mod kubelets;
mod lasting;
mod logins;
mod manual_rotation;
mod needs;
mod own_bundle;
mod own_roots;
pub mod plan;
pub mod proxies;
mod server_svid;
mod signing_ca;
mod stuck_module;
mod upstream_bundle;
mod upstream_sync;
mod upstream_tasks;

pub use ca_keys::CaKeys;
pub use conditions::{is_trusted, report_conditions, trusting_revoked_root};
pub use driver::{AuthoritySettings, Driver};
pub use foreign_roots::{copy_foreign_roots, keep_foreign_roots};
pub use intermediate::{Certifier, Intermediate, Intermediates, keep_intermediates};
pub use issuer::{IssueFailed, Issuer, Lifetimes, Mint, SignedToken, Term, WagRequest, X509Svid};
pub use key_cleanup::KeyCleanup;
pub use key_copies::{KeyCopier, KeyCopiesService, delete_copies_after_removal, recipient};
pub use logins::Logins;
pub use manual_rotation::{ManualRotation, OtherKey, Slot, StepFailed};
pub use own_roots::keep_own_roots;
pub use server_svid::{
    SERVER_SVIDS_FOLDER, ServerSvid, copy_server_svids, generate_key, keep_server_svid,
    retain_server_svids,
};
pub use stuck_module::StuckModule;
pub use upstream_bundle::keep_upstream_bundle;
pub use upstream_tasks::UpstreamTasks;
