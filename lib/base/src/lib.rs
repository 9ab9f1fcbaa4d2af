//! What every program of Chancery shares.
//!
//! | module | what it does |
//! | --- | --- |
//! | [`environment`] | time and random bytes, for every crate |
//! | [`secret_file`], [`secrets`] | read PINs, passphrases, join tokens and private keys |
//! | [`folders`] | creates directories that other users cannot change |
//! | [`log_file`] | writes the log to a file that can be rotated, or to a pipe that may block |
//! | [`journal`] | priorities of lines for systemd's journal |
//! | [`unix_socket`] | creates a socket with given permissions, and again if it is deleted |
//! | [`own_files`] | resets permissions of a program's own files |
//! | [`replace_file()`], [`NewFile`] | replace a file atomically |
//! | [`output`] | writes the file, pipe or device that a command line names |
//! | [`OpenFolder`] | opens a folder; root follows no link of another user |
//! | [`token_bucket`] | rate limits |
//! | [`backoff`] | pauses between attempts |
//! | [`release`] | which releases of Chancery work together |
//! | [`lock()`] | locks a mutex, also after a panic |
//! | [`duration`], [`cidr`] | durations in Go's notation, and IP ranges |
//! | [`host_name`] | the form of a host's name, `workers@3fa9c1d2` |
//! | [`process`] | disables core dumps and raises the limit of open files |
//! | [`stop_signals`] | Ctrl-C, SIGTERM and a closed terminal |
//! | [`service_manager`] | notifies systemd |
//! | [`process_metrics`] | CPU time, memory and open files of this process |
//! | [`spire_snake_case`] | a method's name in SPIRE's metrics |
//! | [`errors`] | an error with its causes |
//! | [`printable()`] | text from outside, for terminals and logs |
//! | [`verify_handshake_signatures`] | what verifiers of TLS certificates have in common |
//!
//! It depends on no other crate of the workspace and knows no configuration.
//!
//! Invariants:
//!
//! - All crates get time and random bytes only from [`environment`]; clippy enforces this.

pub mod backoff;
pub mod cidr;
pub mod duration;
pub mod environment;
pub mod errors;
pub mod folders;
#[cfg(any(test, feature = "testing"))]
pub mod golden;
pub mod host_name;
pub mod journal;
mod links;
mod lock;
pub mod log_file;
pub mod machine_id;
pub mod output;
pub mod own_files;
pub mod package;
pub mod printable;
pub mod process;
pub mod process_metrics;
pub mod release;
mod replace_file;
pub mod secret_file;
pub mod secrets;
pub mod service_manager;
mod snake_case;
pub mod stop_signals;
mod tls_signatures;
pub mod token_bucket;
pub mod unix_socket;

pub use links::OpenFolder;
pub use lock::lock;
pub use printable::printable;
pub use replace_file::{NewFile, replace_file};
pub use snake_case::spire_snake_case;
