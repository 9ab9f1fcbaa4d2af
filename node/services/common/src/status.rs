//! Error statuses, and the statuses of batch items.
//!
//! Messages are SPIRE's where it has one: clients show them, and some compare them. [`refused`]
//! maps every [`Refusal`] of a command to its status.

use chancery_admission::authz::typed_denial;
use chancery_api::spire::api::types;
use chancery_api::spire::api::types::permission_denied_details::Reason;
use chancery_client::locks::of_locked_host;
use chancery_cluster::state_handle::breach_status;
use chancery_issuance::ledger;
use chancery_raft_store::Refusal;
use chancery_raft_store::apply::member::VOTERS_MAX;
use chancery_raft_store::command::EntryResult;
use chancery_raft_store::model::Lock;
use chancery_raft_store::model::{Department, RetiredCluster, Revocation, Swarm};
use tonic::{Code, Status};

/// The status of a refused item of a batch of entries.
pub fn of_entry(result: &EntryResult) -> Status {
    result
        .breach
        .as_ref()
        .map_or_else(|| refused(result.refusal(), "entry"), breach_status)
}

/// Refuses the cluster `id`, which is the retired one or comes from it.
pub fn retired_cluster(retired: &RetiredCluster, id: &str) -> Status {
    let origin = match retired.cluster_id == id {
        true => "is",
        false => "was restored or recovered from",
    };
    Status::failed_precondition(format!(
        "this server's cluster {origin} the retired cluster {} of department {}, and cannot attach again. To set the \
         machine up anew, run `chancery set-aside -yes` on it (with the -dir of `join`, if you gave one), and then \
         `chancery join` with an invitation from `chancery invite department`",
        retired.cluster_id, retired.department
    ))
}

/// The status of a refused command; `subject` names what it was about, such as `agent` or `entry`.
pub fn refused(refusal: Refusal, subject: &str) -> Status {
    match refusal {
        Refusal::AlreadyExists => Status::already_exists(format!("{subject} already exists")),
        Refusal::NotFound => Status::not_found(format!("{subject} not found")),
        Refusal::TokenUnknown => token_unknown(),
        Refusal::TokenExpired => Status::invalid_argument("join token expired"),
        Refusal::AgentBanned => typed_denial(Reason::AgentBanned, "agent is banned"),
        Refusal::AgentLocked => {
            of_locked_host(typed_denial(Reason::AgentBanned, "this host is locked"))
        }
        Refusal::AgentMustReattest => must_reattest(),
        Refusal::Conflict => Status::aborted("the state has changed during the call; try again"),
        Refusal::EntryMixedSelectors => {
            Status::invalid_argument("selector types must be the same when store SVID is enabled")
        }
        Refusal::EntryTooLarge => Status::invalid_argument(format!("{subject} is too large")),
        Refusal::OutcomeUnknown => {
            Status::aborted("outcome unknown: an earlier attempt may or may not have taken effect")
        }
        Refusal::AuthorityInUse => {
            Status::failed_precondition(format!("{subject} is in use: it is active or prepared"))
        }
        Refusal::AlreadyTainted => {
            Status::invalid_argument(format!("{subject} is already tainted"))
        }
        Refusal::NotTainted => Status::invalid_argument(format!("{subject} is not tainted")),
        Refusal::FederatedWith => {
            Status::failed_precondition("registration entries federate with the bundle")
        }
        Refusal::NoFederatedBundle => Status::internal("unable to find federated bundle"),
        Refusal::BundleFull => Status::resource_exhausted(
            "the trust bundle is full; revoke authorities that are not in use",
        ),
        Refusal::PublishedTooMuch => Status::resource_exhausted(
            "the limit of published keys is reached, for this downstream server or for all together",
        ),
        Refusal::LastAuthority => {
            Status::failed_precondition("the trust bundle would lose its last authority")
        }
        // `StateHandle::write` and `of_entry` name the rule.
        Refusal::Breach => {
            Status::permission_denied(format!("a department's rule does not allow this {subject}"))
        }
        Refusal::DepartmentOverlaps => Status::already_exists(
            "the prefix overlaps that of another department or lies within a swarm, or the cluster knows the trust domain already; choose another one",
        ),
        Refusal::TooManyDepartments => Status::resource_exhausted(format!(
            "a cluster has at most {} departments",
            Department::COUNT_MAX
        )),
        Refusal::DepartmentInUse => Status::failed_precondition(format!(
            "{subject} still has entries, agents or swarms; `chancery department retire` shows and removes them"
        )),
        Refusal::DepartmentAttached => Status::failed_precondition(format!(
            "{subject} has a cluster of its own; remove both with `chancery department retire`"
        )),
        Refusal::TooManyInvitations => Status::resource_exhausted(
            "there are too many invitations; revoke some, or wait until they expire",
        ),
        Refusal::TooManyLocks => Status::resource_exhausted(format!(
            "a cluster has at most {} locks and rekeys, and a department {}; lift some with `chancery unlock`, or suspend the department",
            Lock::COUNT_MAX,
            Lock::OF_DEPARTMENT_MAX
        )),
        Refusal::TooManyEnrolled => Status::resource_exhausted(format!(
            "{subject} may have at most {} enrolled nodes; remove those that are gone with `chancery agent evict`",
            Department::ENROLLED_MAX
        )),
        Refusal::HostNameTaken => Status::failed_precondition(format!(
            "{subject} is the name of another machine, or of this one before it was renamed or reinstalled. To replace that one, run `chancery invite host` with -replaces. \
             To let both have the name, run `chancery host group` first"
        )),
        Refusal::HostNameLocked => Status::failed_precondition(format!(
            "{subject} is the name of a locked or banned host; see `chancery lock list`. To give it to a new or \
             reinstalled machine, run `chancery invite host` with -replaces"
        )),
        Refusal::HostNameIsGroup => Status::failed_precondition(format!(
            "{subject} is the name of a group; invite the new host without -replaces, and run `chancery host remove` for the old one"
        )),
        Refusal::HostNameUnconfirmed => Status::failed_precondition(format!(
            "{subject} is the name of several hosts, and one is locked. If they are a group, run `chancery host group`. \
             Otherwise remove the former ones with `chancery host remove`, and add -replaces"
        )),
        Refusal::ClusterRetired => Status::failed_precondition(
            "the parent has retired this cluster; run `chancery set-aside` on its servers",
        ),
        Refusal::MayNotVouch => Status::failed_precondition(
            "the parent accepts no new server from this one: one of the two is locked or unconfirmed, or the department \
             is suspended or has another cluster; see `chancery status` at the parent",
        ),
        Refusal::PinUnchanged => Status::failed_precondition(
            "nothing has changed. A stolen server knew the PIN of the HSM, so the thief could use the new keys. Change the \
             PIN in the HSM and on all servers, then add -pinChanged",
        ),
        Refusal::ReturnKeyUnknown => Status::permission_denied(
            "the agent cannot return: it was evicted, or this is not its last SVID, as after the restore of a disk snapshot; \
             let it join again with `chancery invite host NAME`, or attest with a new join token",
        ),
        Refusal::ReturnsOff => Status::permission_denied(
            "the agent cannot return: returns are off; set agents.return_within, or for an enrolled node run `chancery department update -returnWithin`",
        ),
        Refusal::ReturnTooLate => Status::permission_denied(
            "the agent cannot return: its SVID expired too long ago; attest with a new join token",
        ),
        Refusal::ReturnOfFormerMember => Status::permission_denied(
            "the node cannot return: it is not a known member of its cluster, or its downstream entry was deleted; enrol it again",
        ),
        Refusal::ReturnsPaused => Status::failed_precondition(
            "returns are paused since the cluster was restored; repeat the lost bans, then run `chancery agent allow-returns`",
        ),
        Refusal::SetChanged => Status::aborted(format!(
            "{subject} has changed since the plan was made; run the command again for a new plan"
        )),
        Refusal::EstateBundle => Status::failed_precondition(
            "the trust domain belongs to the estate, which manages its bundle; use `chancery department` in the cluster that defines it",
        ),
        Refusal::EvenVoters => Status::failed_precondition(
            "the cluster would have an even number of voters, which tolerates no more failures than one voter \
             fewer; change one more node, or pass -allowEven",
        ),
        Refusal::VoterCount => {
            Status::failed_precondition(format!("a cluster has 1 to {VOTERS_MAX} voters"))
        }
        Refusal::ClockStep => Status::unavailable(
            "the cluster clock would jump forward by more than an hour, which the clocks of a majority do not \
             confirm; check the clocks of the members with `chancery status -verbose`",
        ),
        Refusal::LoginRefused => Status::failed_precondition("the PKCS#11 token rejected a PIN"),
        Refusal::LoginUnderWay => Status::failed_precondition(
            "another login to the PKCS#11 token is in progress; try again later",
        ),
        Refusal::TooManyTokens => Status::resource_exhausted(
            "too many PKCS#11 tokens have a login that is in progress or was rejected",
        ),
        Refusal::TooManyChildren => Status::resource_exhausted(
            "too many downstream clusters are recorded; retire those that no longer exist with \
             `chancery cluster retire-child`",
        ),
        Refusal::TooManyCas => Status::resource_exhausted(format!(
            "{subject} has the maximum number of valid CA certificates for one SPIFFE ID; wait until some expire"
        )),
        Refusal::StillDownstream => Status::failed_precondition(format!(
            "a registration entry still makes {subject} a downstream server; delete the entry first"
        )),
        Refusal::PrefixInUse => Status::already_exists(format!(
            "the prefix of {subject} overlaps that of another swarm; choose another prefix"
        )),
        Refusal::TooManySwarms => Status::resource_exhausted(format!(
            "the cluster has {} swarms, which is the limit; delete one",
            Swarm::COUNT_MAX
        )),
        Refusal::TooManyRevocations => Status::resource_exhausted(format!(
            "{} revocations are in force, which is the limit; revoke the whole swarm, or wait until some end",
            Revocation::COUNT_MAX
        )),
        Refusal::TooManyRevocationsOfMinter => Status::resource_exhausted(format!(
            "{} revocations of this minter are in force, which is its limit; ask an administrator to revoke, \
             or wait until some end",
            Revocation::COUNT_OF_MINTER_MAX
        )),
        Refusal::PrefixCoversEntry => Status::already_exists(format!(
            "the prefix of {subject} covers the SPIFFE ID of a registration entry; choose another prefix"
        )),
        Refusal::EntryInSwarm => Status::failed_precondition(
            "the SPIFFE ID is below the prefix of a swarm; choose another ID (`chancery swarm list` shows the prefixes)",
        ),
        Refusal::AuthorityGone => ledger::authority_gone(),
        // No request leads to these: it is a bug of this node.
        Refusal::None | Refusal::Malformed => {
            Status::internal("this node proposed a malformed command")
        }
    }
}

/// The error for a join token that does not exist.
pub fn token_unknown() -> Status {
    Status::invalid_argument("failed to attest: join token does not exist or has already been used")
}

/// The error for an agent that tries to renew although it can attest again.
pub fn must_reattest() -> Status {
    typed_denial(
        Reason::AgentMustReattest,
        "agent must reattest instead of renew",
    )
}

/// Status of a successful batch item. It is always set, because agents read it without a nil check.
pub fn item_ok() -> Option<types::Status> {
    Some(types::Status {
        code: Code::Ok.into(),
        message: "OK".into(),
    })
}

/// Logs an error as SPIRE does, so that log queries for SPIRE keep working: the cause is in the
/// field `error`, the rest is the message.
pub fn log(status: &Status, subject: Subject<'_>) {
    let (what, error) = match status.message().split_once(": ") {
        // SPIRE logs no cause if something is not found.
        Some((what, error)) if status.code() != Code::NotFound => (what, Some(error)),
        _ => (status.message(), None),
    };
    let Subject {
        entry_id,
        spiffe_id,
        trust_domain_id,
        local_authority_id,
    } = subject;
    let what = if status.code() == Code::InvalidArgument {
        format!("Invalid argument: {what}")
    } else {
        capitalized(what)
    };
    tracing::error!(
        error,
        entry_id,
        spiffe_id,
        trust_domain_id,
        local_authority_id,
        "{what}"
    );
}

/// What an error is about, as far as it is known.
#[derive(Clone, Copy, Debug, Default)]
pub struct Subject<'a> {
    /// ID of a registration entry.
    pub entry_id: Option<&'a str>,
    /// SPIFFE ID of an agent or an entry.
    pub spiffe_id: Option<&'a str>,
    /// Trust domain of a bundle or a relationship.
    pub trust_domain_id: Option<&'a str>,
    /// ID of an authority.
    pub local_authority_id: Option<&'a str>,
}

/// Logs a status and returns it.
pub fn logged(status: Status) -> Status {
    logged_of(status, Subject::default())
}

/// Logs a status with its subject and returns it.
pub fn logged_of(status: Status, subject: Subject<'_>) -> Status {
    log(&status, subject);
    status
}

/// The text with its first letter in upper case, as log messages have it.
pub fn capitalized(text: &str) -> String {
    let mut characters = text.chars();
    let first = characters.next().map(|c| c.to_ascii_uppercase());
    first.into_iter().chain(characters).collect()
}

/// Status of a failed batch item.
pub fn item(status: &Status) -> Option<types::Status> {
    Some(types::Status {
        code: status.code().into(),
        message: status.message().to_owned(),
    })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn refused_each_refusal_has_code_and_message() {
        let table = [
            (
                Refusal::AlreadyExists,
                Code::AlreadyExists,
                "entry already exists",
            ),
            (Refusal::NotFound, Code::NotFound, "entry not found"),
            (
                Refusal::TokenUnknown,
                Code::InvalidArgument,
                "failed to attest: join token does not exist or has already been used",
            ),
            (
                Refusal::TokenExpired,
                Code::InvalidArgument,
                "join token expired",
            ),
            (
                Refusal::AgentBanned,
                Code::PermissionDenied,
                "agent is banned",
            ),
            (
                Refusal::AgentMustReattest,
                Code::PermissionDenied,
                "agent must reattest instead of renew",
            ),
            (
                Refusal::Conflict,
                Code::Aborted,
                "the state has changed during the call; try again",
            ),
            (
                Refusal::OutcomeUnknown,
                Code::Aborted,
                "outcome unknown: an earlier attempt may or may not have taken effect",
            ),
            (
                Refusal::EntryMixedSelectors,
                Code::InvalidArgument,
                "selector types must be the same when store SVID is enabled",
            ),
            (
                Refusal::EntryTooLarge,
                Code::InvalidArgument,
                "entry is too large",
            ),
            (
                Refusal::FederatedWith,
                Code::FailedPrecondition,
                "registration entries federate with the bundle",
            ),
            (
                Refusal::NoFederatedBundle,
                Code::Internal,
                "unable to find federated bundle",
            ),
            (
                Refusal::BundleFull,
                Code::ResourceExhausted,
                "the trust bundle is full; revoke authorities that are not in use",
            ),
            (
                Refusal::PublishedTooMuch,
                Code::ResourceExhausted,
                "the limit of published keys is reached, for this downstream server or for all together",
            ),
            (
                Refusal::LastAuthority,
                Code::FailedPrecondition,
                "the trust bundle would lose its last authority",
            ),
            (
                Refusal::AuthorityGone,
                Code::Unavailable,
                "the signing authority was revoked during the call; try again",
            ),
            (
                Refusal::Malformed,
                Code::Internal,
                "this node proposed a malformed command",
            ),
            (
                Refusal::None,
                Code::Internal,
                "this node proposed a malformed command",
            ),
        ];
        for (refusal, code, text) in table {
            let status = refused(refusal, "entry");
            assert_eq!(
                (status.code(), status.message()),
                (code, text),
                "{refusal:?}"
            );
        }
    }

    #[test]
    fn refused_only_typed_denials_have_details() {
        for refusal in [
            Refusal::NotFound,
            Refusal::TokenUnknown,
            Refusal::OutcomeUnknown,
        ] {
            assert!(refused(refusal, "agent").details().is_empty());
        }
        for refusal in [Refusal::AgentBanned, Refusal::AgentMustReattest] {
            assert!(!refused(refusal, "agent").details().is_empty());
        }
    }

    #[test]
    fn item_status_is_always_set() {
        assert_eq!(
            item_ok(),
            Some(types::Status {
                code: 0,
                message: "OK".into()
            })
        );
        let refused = item(&Status::not_found("entry not found"));
        assert_eq!(
            refused,
            Some(types::Status {
                code: 5,
                message: "entry not found".into()
            })
        );
    }
}
