//! What `chancery init`, `chancery join` and `chancery-agent join` share.
//!
//! | module | what it does |
//! | --- | --- |
//! | `line` | the text of an invitation |
//! | `input` | reads a secret from a prompt, standard input or a file |
//! | `joiner` | exchanges an invitation at its cluster |
//! | `machine` | where files go; writes them without overwriting any |
//! | `service` | starts the service, and waits until it serves |

mod input;
mod joiner;
mod line;
mod machine;
mod service;

pub use self::input::{prompt, read_invitation};
pub use self::joiner::Joiner;
pub use self::line::InvitationLine;
pub use self::machine::{Machine, Program, SetupFlags};
