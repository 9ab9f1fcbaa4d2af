//! Each member keeps a copy of another member's logs, so that the loss of a server loses only its last seconds.
//!
//! The holder fetches signed events as an archive does, on a thread of its own. So the copy adds nothing to the
//! signing of SVIDs, and the holder alone decides what it writes.
//!
//! | module | job |
//! | --- | --- |
//! | `ring` | which member copies which |
//! | `copier` | the thread that extends the copies, and deletes their old events |
//! | `listing` | finds the copies of all members, for searches |
//! | `restored` | adds the logs that came with a backup |
//! | `progress` | how far this node's own log is copied, so that a stop can wait for the rest |

mod copier;
mod listing;
mod progress;
mod restored;
mod ring;

pub use self::copier::keep_copies;
pub use self::listing::CopiesService;
pub(crate) use self::progress::Progress;
pub use self::restored::{RESTORED_LOGS, copy_restored_logs};
