//! The client for administrators, which the command line, the console, `dev` and the load generator share.
//!
//! A caller reaches a server through a [`session`]. [`target`] chooses the server: an admin socket
//! ([`connect`]), or a cluster on the [`network`], which one of the [`contexts`] may describe.
//! [`output`], [`text`] and [`paint`] format results.
//!
//! It also has the verbs of [`audit`], which the console runs too, and the flags that the command line hands
//! to [`console`] and [`dev`].

pub mod all_contexts;
pub mod audit;
pub mod backups;
pub mod channel;
pub mod columns;
pub mod connect;
mod connection;
pub mod console;
pub mod contexts;
pub mod dev;
pub mod error;
pub mod estate;
pub mod host;
pub mod host_names;
pub mod input;
pub mod network;
pub mod notices;
pub mod output;
pub mod pages;
pub mod paint;
pub mod part_file;
pub mod progress;
mod remote_cluster;
pub mod session;
pub mod target;
pub mod text;
mod version_check;
pub mod zone;

pub use audit::{AuditEvent, AuditPage, TraceStep};
pub use chancery_explain::shell_word;
pub use connection::{Connection, ConnectionChannel};
pub use console::Console;
pub use dev::{Dev, DevKeys};
pub use error::CliError;
pub use estate::in_tree_order;
pub use host::Host;
pub use remote_cluster::RemoteCluster;
pub use session::Format;
pub use version_check::TooOld;
