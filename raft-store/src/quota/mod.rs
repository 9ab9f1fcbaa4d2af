//! Quotas: how nodes mint for a swarm from local state, and together stay within its limits.
//!
//! A node claims a share through the log ([`grant`]) and mints from it ([`LocalQuota`]). Both sides
//! are pure functions, so a simulation can run them.
//!
//! - **Live identities.** A share is a number of identities and a time by which all of them end.
//!   That time is in their credentials. The share counts until the cluster clock has passed it, or
//!   its holder gives it back. So neither a partition, a restart nor a node's clock lets two nodes
//!   use the same part of the limit.
//! - **Rate.** Permits come from one replicated token bucket that holds a second's worth. Permits
//!   that nodes hold take up room in it until they are reported as used, or their lease ends.
//! - **Lease.** A node mints for [`LEASE`] after it *sent* its last successful claim. So a node
//!   without a quorum stops after that time.

mod grant;
mod local;

use std::time::Duration;

pub use self::grant::grant;
pub use self::local::{Demand, LocalQuota, Now};

/// How long a node mints from one grant, by its own clock.
pub const LEASE: Duration = Duration::from_secs(5);

/// How long that can take by another clock: each may run 10 % too fast or too slow.
pub const LEASE_ELSEWHERE: Duration = Duration::from_millis(6_250);
