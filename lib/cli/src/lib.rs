//! Shared by the command lines of Chancery's programs: shell completion, manual pages, the
//! reference in the docs, and the version with its commit. All of it is generated from the
//! programs' own [`clap::Command`].

mod completion;
mod condition;
mod dash;
mod duration;
mod fish;
mod man;
mod reference;
mod version;

pub use completion::{Shell, completion};
pub use condition::condition_help;
pub use dash::{STDOUT_IS_TERMINAL, dash_warning, is_stdout, not_stdout};
pub use duration::{duration, seconds, seconds_or_number};
pub use man::write_man_pages;
pub use reference::{reference, table};
pub use version::{commit, with_commit};

/// The help heading of flags that all commands that call a server share. The reference lists them
/// once.
pub const CONNECTION_FLAGS: &str = "Connection flags";

/// How users write a program's flags.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Flags {
    /// `-name`, as in SPIRE; the program accepts `--name` too.
    OneDash,
    /// `--name` only.
    TwoDashes,
}
