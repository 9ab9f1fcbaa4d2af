//! What `chancery init`, `chancery join` and `chancery-agent join` share.
//!
//! | module | what it does |
//! | --- | --- |
//! | `line` | the text of an invitation |
//! | `input` | reads a secret from a prompt, standard input or a file |
//! | `joiner` | exchanges an invitation at its cluster |
//! | `machine` | where files go; writes them without overwriting any |
//! | `service` | starts the service, and waits until it serves |
//! | `svid_units` | starts the services that failed before the host joined |
//! | `as_service` | runs a check with the user and the sandbox of the service |
//! | `own_unit` | finds the settings that an operator's own unit lacks |
//! | `record` | what a machine remembers of its last invitation |
//! | `set_aside` | moves the old state away |

mod as_service;
mod input;
mod joiner;
mod line;
mod machine;
mod own_unit;
mod record;
mod service;
mod set_aside;
mod svid_units;

pub use self::input::{prompt, read_invitation};
pub use self::joiner::{Joiner, derive_token};
pub use self::line::InvitationLine;
pub use self::machine::{Machine, Program, SetupFlags};
pub use self::own_unit::{agent_unit_warnings, hsm_server_unit_warnings};
pub use self::record::JoinRecord;
pub use self::set_aside::SetAside;
