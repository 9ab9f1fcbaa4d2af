//! WIT-SVIDs (SPIFFE WIT-SVID): tokens that are bound to a key, which the agent generates.
//!
//! | module | what it does |
//! | --- | --- |
//! | `svid` | a WIT-SVID with its key, and the request to the servers |
//! | `cache` | one WIT-SVID for each entry, and which ones are due |
//! | `renew` | requests those that are due |
//! | `message` | the response of `FetchWITSVID` |
//!
//! Promises: a valid cached WIT-SVID is served without waiting for a server. One that has expired,
//! or whose authority is not in the bundle, stays only in the streams that have it, until it is replaced.

mod cache;
mod message;
mod renew;
mod svid;
#[cfg(test)]
mod tests;

pub(super) use cache::{Lookup, WitSvids};
pub(super) use message::message;
pub(super) use renew::WitRenewer;
pub(super) use svid::{SavedWit, WitSvid};
