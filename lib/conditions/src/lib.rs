//! Conditions: what is wrong with this process, since when, why, and what to do.
//!
//! Each process has one list. `chancery status`, `chancery-agent healthcheck` and the
//! gauges read it with [`current`]. The [`catalogue`] declares every [`Kind`] of condition; the
//! table in the docs is generated from it.
//!
//! | the code knows | call |
//! | --- | --- |
//! | when a problem begins and when it ends | [`Kind::raise`] and [`Kind::clear`], or [`Kind::set`] |
//! | the same, in a task that may be cancelled | [`Kind::scoped`] |
//! | all current problems of a kind, at each pass | [`Kind::replace`] |
//! | the same, with a remedy for each | [`Kind::replace_findings`] |
//! | only that something failed once more | [`Kind::note`] |
//!
//! The list belongs to the process, as its metrics do. It is only for reports: no decision may
//! depend on it.
//!
//! Invariants:
//!
//! - A warning that can repeat belongs to a condition; a test checks that for each file.

pub mod catalogue;
mod kind;
mod list;
pub mod log_upkeep;
#[cfg(test)]
mod tests;

pub use kind::{Finding, Kind, Scoped, Severity};
pub use list::{Condition, NOTED_FOR, current};
