//! Why a process has an identity, or none.
//!
//! The agent and the server each know other reasons. Both rank their entries with [`Ranking`], and both
//! command lines print the result with [`text`]. [`warnings`] finds selectors that can never match.

mod ranking;
mod report;
mod selectors;
mod typo;

pub use self::ranking::{Candidate, Obstacle, Ranking, has_identity};
pub use self::report::{shell_word, text};
pub use self::selectors::{
    Subject, exclusive_key, is_secret, unknown_type, warnings, without_secrets,
};
