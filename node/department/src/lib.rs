//! Departments on a server.
//!
//! | module | what it does |
//! | --- | --- |
//! | [`record`] | validates departments, and converts them between messages and records |
//! | [`enrol`] | creates the file and the command of an enrolment |
//! | [`sight`] | what a caller with roles may see |
//! | [`meter`] | the quota of signatures on this node |
//! | [`estate`] | what a parent sends to a downstream cluster, and what that cluster records of it |
//! | [`follow`] | the downstream cluster's side of that stream |
//! | [`health`] | reports about the health of downstream clusters |
//! | [`observe`] | metrics and conditions |
//!
//! `raft-store` decides what a caller may change, and `issuance` what may be signed.

pub mod enrol;
pub mod estate;
pub mod follow;
pub mod health;
pub mod meter;
pub mod observe;
pub mod record;
pub mod sight;
