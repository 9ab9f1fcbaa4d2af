//! Rules about the extensions for the usage of a key and for key identifiers.

use super::super::{Profile, ProfileViolation};
use super::{RuleInput, RuleResult};
use crate::certificate::{Extension, Known, oid};

fn require_critical<T>(known: Option<&Known<T>>, critical: bool, name: &'static str) -> RuleResult {
    match known {
        Some(known) if known.critical != critical => Err(ProfileViolation::Criticality(name)),
        _ => Ok(()),
    }
}

/// There are only the six extensions that the profiles use: no name constraints, no policies, and
/// nothing copied from a request. A plugin may add others. Agents refuse critical extensions that
/// they do not know, so only a workload's SVID may have those.
pub(super) fn no_other_extensions(input: &RuleInput<'_>) -> RuleResult {
    let profile = input.expected.profile;
    let may_be_critical = |id: &[u8]| {
        matches!(profile, Profile::Workload { .. })
            || profile.is_ca() && [oid::NAME_CONSTRAINTS, oid::CERTIFICATE_POLICIES].contains(&id)
    };
    let is_allowed = |other: &Extension<'_>| {
        input.is_composed(other.id) && (!other.critical || may_be_critical(other.id))
    };
    if input.tbs.extensions.others.iter().all(is_allowed) {
        Ok(())
    } else {
        Err(ProfileViolation::UnexpectedExtension)
    }
}

/// Basic constraints are present, also in leaves.
pub(super) fn basic_constraints_present(input: &RuleInput<'_>) -> RuleResult {
    match input.tbs.extensions.basic_constraints {
        Some(_) => Ok(()),
        None => Err(ProfileViolation::Missing("basicConstraints")),
    }
}

/// Basic constraints are critical.
pub(super) fn basic_constraints_critical(input: &RuleInput<'_>) -> RuleResult {
    let known = input.tbs.extensions.basic_constraints.as_ref();
    require_critical(known, true, "basicConstraints")
}

/// Signing certificates are CAs, and leaves are not.
pub(super) fn ca_flag(input: &RuleInput<'_>) -> RuleResult {
    match &input.tbs.extensions.basic_constraints {
        Some(known) if known.value.ca != input.expected.profile.is_ca() => {
            Err(ProfileViolation::CaFlag)
        }
        _ => Ok(()),
    }
}

/// There is a path length only if the profile has one.
pub(super) fn path_length(input: &RuleInput<'_>) -> RuleResult {
    match &input.tbs.extensions.basic_constraints {
        Some(known) if known.value.path_len != input.expected.profile.path_len() => {
            Err(ProfileViolation::PathLength)
        }
        _ => Ok(()),
    }
}

/// An issuer with path length 0 signs no CA certificates.
pub(super) fn issuer_path_length(input: &RuleInput<'_>) -> RuleResult {
    let limit = input.expected.issuer.and_then(|issuer| issuer.path_len());
    if input.expected.profile.is_ca() && limit == Some(0) {
        return Err(ProfileViolation::IssuerPathLength);
    }
    Ok(())
}

/// Key usage is present.
pub(super) fn key_usage_present(input: &RuleInput<'_>) -> RuleResult {
    match input.tbs.extensions.key_usage {
        Some(_) => Ok(()),
        None => Err(ProfileViolation::Missing("keyUsage")),
    }
}

/// Key usage is critical.
pub(super) fn key_usage_critical(input: &RuleInput<'_>) -> RuleResult {
    require_critical(input.tbs.extensions.key_usage.as_ref(), true, "keyUsage")
}

/// Key usage is exactly that of the profile: leaves sign neither certificates nor revocation lists.
pub(super) fn key_usage(input: &RuleInput<'_>) -> RuleResult {
    let expected = input.expected.profile.key_usage(input.expected.public_key);
    match &input.tbs.extensions.key_usage {
        Some(known) if known.value != expected => Err(ProfileViolation::KeyUsage),
        _ => Ok(()),
    }
}

/// Leaves are for both sides of a connection; signing certificates have no extended key usage. A
/// plugin may add purposes to a leaf.
pub(super) fn extended_key_usage(input: &RuleInput<'_>) -> RuleResult {
    let expected: &[&[u8]] = if input.expected.profile.is_ca() {
        &[]
    } else {
        &[oid::SERVER_AUTH, oid::CLIENT_AUTH]
    };
    let known = input.tbs.extensions.extended_key_usage.as_ref();
    let found = known.map_or(&[][..], |known| &known.value);
    let is_extended = || {
        input.is_composed(oid::EXTENDED_KEY_USAGE)
            && !expected.is_empty()
            && expected.iter().all(|purpose| found.contains(purpose))
    };
    if found != expected && !is_extended() {
        return Err(ProfileViolation::ExtendedKeyUsage);
    }
    Ok(())
}

/// Extended key usage is not critical, as in SPIRE.
pub(super) fn extended_key_usage_not_critical(input: &RuleInput<'_>) -> RuleResult {
    let known = input.tbs.extensions.extended_key_usage.as_ref();
    require_critical(known, false, "extendedKeyUsage")
}

/// The subject key identifier is that of the certified key.
pub(super) fn subject_key_id(input: &RuleInput<'_>) -> RuleResult {
    match &input.tbs.extensions.subject_key_id {
        None => Err(ProfileViolation::Missing("subjectKeyIdentifier")),
        Some(known) if known.value != input.expected.public_key.ski() => {
            Err(ProfileViolation::SubjectKeyId)
        }
        Some(_) => Ok(()),
    }
}

/// The subject key identifier is not critical.
pub(super) fn subject_key_id_not_critical(input: &RuleInput<'_>) -> RuleResult {
    let known = input.tbs.extensions.subject_key_id.as_ref();
    require_critical(known, false, "subjectKeyIdentifier")
}

/// The authority key identifier is the issuer's subject key identifier. Roots have none, as in
/// SPIRE.
pub(super) fn authority_key_id(input: &RuleInput<'_>) -> RuleResult {
    let found = input.tbs.extensions.authority_key_id.as_ref();
    match (input.expected.issuer, found) {
        (None, None) => Ok(()),
        (Some(_), None) => Err(ProfileViolation::Missing("authorityKeyIdentifier")),
        (Some(issuer), Some(known)) if known.value == Some(issuer.ski()) => Ok(()),
        _ => Err(ProfileViolation::AuthorityKeyId),
    }
}

/// The authority key identifier is not critical.
pub(super) fn authority_key_id_not_critical(input: &RuleInput<'_>) -> RuleResult {
    let known = input.tbs.extensions.authority_key_id.as_ref();
    require_critical(known, false, "authorityKeyIdentifier")
}
