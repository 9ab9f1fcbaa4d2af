//! Every kind of condition, by area. A name that was released never changes.

use crate::Kind;

/// Declares kinds, and `ALL`, which lists them.
macro_rules! kinds {
    ($($constant:ident: $name:literal, $severity:ident,
        meaning: $meaning:literal, remedy: $remedy:literal, runbook: $runbook:literal;)*) => {
        $(
            #[doc = $meaning]
            pub static $constant: $crate::Kind = $crate::Kind {
                name: $name,
                severity: $crate::Severity::$severity,
                meaning: $meaning,
                remedy: $remedy,
                runbook: $runbook,
            };
        )*
        pub(super) static ALL: &[&$crate::Kind] = &[$(&$constant),*];
    };
}

pub mod agent;
pub mod audit;
pub mod authorities;
pub mod consensus;
pub mod departments;
pub mod members;
pub mod process;
pub mod revocations;
pub mod server;
pub mod swarms;

/// The kinds that a server can report.
pub fn of_server() -> impl Iterator<Item = &'static Kind> {
    let areas = [
        members::ALL,
        consensus::ALL,
        authorities::ALL,
        swarms::ALL,
        departments::ALL,
        audit::ALL,
        server::ALL,
        process::ALL,
    ];
    areas.into_iter().flatten().copied()
}

/// The kinds that an agent can report.
pub fn of_agent() -> impl Iterator<Item = &'static Kind> {
    [agent::ALL, revocations::ALL, process::ALL]
        .into_iter()
        .flatten()
        .copied()
}
