//! Departments on a server.
//!
//! | module | what it does |
//! | --- | --- |
//! | [`record`] | validates departments, and converts them between messages and records |
//! | [`enrol`] | creates the file and the command of an enrolment |
//! | [`new_members`] | which members of a department's cluster wait for an enrolment |
//! | [`returns`] | which nodes may return after their SVID has expired |
//! | [`roots`] | which roots a downstream cluster has confirmed |
//! | [`sight`] | what a caller with roles may see |
//! | [`meter`] | the quota of signatures on this node |
//! | [`estate`] | what a parent sends to a downstream cluster, and what that cluster records of it |
//! | [`follow`] | the downstream cluster's side of that stream |
//! | [`health`] | reports about the health of downstream clusters |
//! | [`separation`] | which writes of administrators would let one team reach another |
//! | [`warnings`] | set-ups that are allowed, but may not work as expected |
//! | [`observe`] | metrics and conditions |
//!
//! `raft-store` decides what a caller may change, and `issuance` what may be signed.
//!
//! Invariants:
//!
//! - For a member of other departments, an object is the same as a missing one: in results, counts,
//!   page tokens and errors. On a shared host, `explain` says only that another department's entry
//!   collides with the member's.
//! - An isolated department gets no key in its parent's trust domain, and sets no bundle but that
//!   of its own.
//! - A parent sends the estate only from state that a quorum confirms. A downstream cluster keeps
//!   the last one that it has recorded.

pub mod clusters;
pub mod enrol;
pub mod estate;
pub mod follow;
pub mod health;
pub mod locks;
pub mod meter;
pub mod new_members;
pub mod observe;
mod reach;
pub mod record;
mod required_selectors;
pub mod returns;
pub mod roots;
pub mod separation;
pub mod sight;
mod succession;
pub mod warnings;

use chancery_api::chancery::department::v1::{AttachRequest, Department};
use chancery_identity::id::TrustDomain;
use chancery_issuance::upstream::parent::Enrolment;
use chancery_raft_store::Directory;
use prost::Message as _;

/// Parses `bytes` as an enrolment file, as a department from a parent and as a report from a downstream
/// cluster, for the fuzz target.
///
/// # Panics
/// If what was read changes when it is written and read again.
pub fn read_as_every_input(bytes: &[u8]) {
    if let Ok(enrolment) = Enrolment::parse(bytes) {
        assert_eq!(
            Enrolment::parse(enrolment.to_json().as_bytes()),
            Ok(enrolment)
        );
    }
    if let (Ok(own), Ok(message)) = (TrustDomain::parse("example.org"), Department::decode(bytes))
        && let Ok(mut department) = record::received(&own, message)
    {
        // This version always sends a policy.
        department.limits.policy.get_or_insert_default();
        assert_eq!(
            record::received(&own, record::message(&department)),
            Ok(department)
        );
    }
    let clusters = AttachRequest::decode(bytes).unwrap_or_default().clusters;
    if let Some(record) = health::record("/a", clusters) {
        assert!(!health::reports(&Directory::default(), &record, i64::MAX).is_empty());
    }
}
