//! Rules about everything except extensions.

use super::super::{Profile, ProfileViolation, Serial};
use super::{RuleInput, RuleResult};
use crate::certificate::Time;

/// 2050-01-01T00:00:00Z.
const YEAR_2050: i64 = 2_524_608_000;
/// Minimum size of a serial number. One with 128 random bits is smaller only once in 2^64.
const SERIAL_BITS_MIN: usize = 64;

/// Only a root has no issuer.
pub(super) fn issuer_presence(input: &RuleInput<'_>) -> RuleResult {
    let self_signed = *input.expected.profile == Profile::SelfSignedCa;
    if self_signed == input.expected.issuer.is_some() {
        return Err(ProfileViolation::IssuerPresence);
    }
    Ok(())
}

/// Positive, and at most 20 octets.
pub(super) fn serial_is_positive_and_short(input: &RuleInput<'_>) -> RuleResult {
    Serial::from_content(input.tbs.serial)
        .map(|_| ())
        .map_err(ProfileViolation::Serial)
}

/// It has at least 64 random bits. Two nodes share an authority, and must not use the same serial.
pub(super) fn serial_has_entropy(input: &RuleInput<'_>) -> RuleResult {
    match Serial::from_content(input.tbs.serial) {
        Ok(serial) if serial.bits() < SERIAL_BITS_MIN => {
            Err(ProfileViolation::SerialShort(serial.bits()))
        }
        _ => Ok(()),
    }
}

/// The algorithm is that of the issuer's key.
pub(super) fn signature_algorithm(input: &RuleInput<'_>) -> RuleResult {
    let signer = match input.expected.issuer {
        Some(issuer) => issuer.public_key(),
        None => input.expected.public_key,
    };
    if input.tbs.signature_algorithm != signer.certificate_algorithm().identifier_der() {
        return Err(ProfileViolation::SignatureAlgorithm);
    }
    Ok(())
}

/// The outer algorithm is equal to the signed one.
pub(super) fn outer_algorithm(input: &RuleInput<'_>) -> RuleResult {
    match input.outer_algorithm {
        Some(outer) if outer != input.tbs.signature_algorithm => {
            Err(ProfileViolation::OuterAlgorithm)
        }
        _ => Ok(()),
    }
}

/// The issuer name is the issuer's subject, byte for byte; for a root, its own subject.
pub(super) fn issuer_name(input: &RuleInput<'_>) -> RuleResult {
    let name = match input.expected.issuer {
        Some(issuer) => issuer.subject_der(),
        None => input.tbs.subject,
    };
    if input.tbs.issuer != name {
        return Err(ProfileViolation::IssuerName);
    }
    Ok(())
}

/// UTCTime until 2049, GeneralizedTime from 2050 on.
pub(super) fn time_encoding(input: &RuleInput<'_>) -> RuleResult {
    let fits = |time: Time| time.generalized == (time.at >= YEAR_2050);
    if fits(input.tbs.not_before) && fits(input.tbs.not_after) {
        Ok(())
    } else {
        Err(ProfileViolation::TimeEncoding)
    }
}

/// It is valid now.
pub(super) fn already_valid(input: &RuleInput<'_>) -> RuleResult {
    let (not_before, now) = (input.tbs.not_before.at, input.expected.now);
    if now < not_before {
        return Err(ProfileViolation::NotYetValid { not_before, now });
    }
    Ok(())
}

/// It has not expired; the last second is included.
pub(super) fn not_expired(input: &RuleInput<'_>) -> RuleResult {
    let (not_after, now) = (input.tbs.not_after.at, input.expected.now);
    if now > not_after {
        return Err(ProfileViolation::Expired { not_after, now });
    }
    Ok(())
}

/// It is not valid before its issuer.
pub(super) fn begins_after_issuer(input: &RuleInput<'_>) -> RuleResult {
    let not_before = input.tbs.not_before.at;
    match input.expected.issuer {
        Some(issuer) if not_before < issuer.not_before() => Err(ProfileViolation::BeforeIssuer {
            not_before,
            issuer: issuer.not_before(),
        }),
        _ => Ok(()),
    }
}

/// It expires no later than its issuer.
pub(super) fn ends_before_issuer(input: &RuleInput<'_>) -> RuleResult {
    let not_after = input.tbs.not_after.at;
    match input.expected.issuer {
        Some(issuer) if not_after > issuer.not_after() => Err(ProfileViolation::OutlivesIssuer {
            not_after,
            issuer: issuer.not_after(),
        }),
        _ => Ok(()),
    }
}

/// It has a subject, so the subject alternative name need not be critical.
pub(super) fn subject_not_empty(input: &RuleInput<'_>) -> RuleResult {
    if input.tbs.subject.len() <= 2 {
        return Err(ProfileViolation::EmptySubject);
    }
    Ok(())
}

/// The certified key is the one from the request.
pub(super) fn certified_key(input: &RuleInput<'_>) -> RuleResult {
    if input.tbs.spki != input.expected.public_key.spki_der() {
        return Err(ProfileViolation::KeyDiffers);
    }
    Ok(())
}
