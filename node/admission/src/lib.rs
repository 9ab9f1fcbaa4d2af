//! Admission of calls: who may call a method, how often, and which signatures come first.
//!
//! | module | what it does |
//! | --- | --- |
//! | [`authz`] | the table of methods, the decision, and the layer in front of every service |
//! | [`gate`] | gives that decision the facts from replicated state |
//! | [`call`] | what a service knows about an admitted call |
//! | [`ratelimit`] | limits for each source address |
//! | [`pacing`] | the queue for signatures |
//!
//! No other crate can create an [`authz::Permit`].

mod activator;
pub mod authz;
pub mod call;
mod clones;
pub mod gate;
pub mod pacing;
pub mod ratelimit;
