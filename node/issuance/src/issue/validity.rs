//! Validity periods.
//!
//! Both ends are inclusive in X.509 (RFC 5280 §4.1.2.5). A certificate is backdated a little, for
//! verifiers whose clocks are behind, and expires no later than its authority.

use super::error::IssueError;

/// How far certificates are backdated, as in SPIRE.
pub const BACKDATE_SECONDS: i64 = 10;

/// Certificates that are limited by their authority expire within the last tenth of its remaining
/// life, so that they are not all renewed in the same second.
const SPREAD_PART: i64 = 10;

/// Latest time in X.509: 9999-12-31T23:59:59Z.
const LATEST: i64 = 253_402_300_799;

/// Validity of one certificate or token, in Unix seconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Validity {
    /// Inclusive.
    pub not_before: i64,
    /// Inclusive.
    pub not_after: i64,
    /// Whether the authority's expiry shortened it.
    pub capped: bool,
}

impl Validity {
    /// Validity without an issuing authority.
    ///
    /// # Errors
    /// [`IssueError::Lifetime`].
    pub fn unbounded(now: i64, ttl_seconds: i64) -> Result<Self, IssueError> {
        let not_after = now.saturating_add(ttl_seconds);
        if ttl_seconds <= 0 || now <= BACKDATE_SECONDS || not_after > LATEST {
            return Err(IssueError::Lifetime(ttl_seconds));
        }
        Ok(Validity {
            not_before: now - BACKDATE_SECONDS,
            not_after,
            capped: false,
        })
    }

    /// Validity under an authority that is valid from `begin` to `end`. If `end` limits it,
    /// `spread` shortens it by up to another tenth of the remaining time.
    ///
    /// # Errors
    /// [`IssueError::Lifetime`], [`IssueError::AuthorityExpired`],
    /// [`IssueError::AuthorityNotYetValid`].
    pub fn within(
        now: i64,
        ttl_seconds: i64,
        (begin, end): (i64, i64),
        spread: u16,
    ) -> Result<Self, IssueError> {
        if now >= end {
            return Err(IssueError::AuthorityExpired {
                not_after: end,
                now,
            });
        }
        if now < begin {
            return Err(IssueError::AuthorityNotYetValid {
                not_before: begin,
                now,
            });
        }
        let mut validity = Self::unbounded(now, ttl_seconds)?;
        // This node's clock may be a few seconds behind the one that dated the authority.
        validity.not_before = validity.not_before.max(begin);
        if validity.not_after > end {
            let room = (end - now) / SPREAD_PART;
            let shortened =
                i64::try_from(i128::from(room) * i128::from(spread) / (i128::from(u16::MAX) + 1))
                    .expect("a part of an i64 is one");
            validity.not_after = end - shortened;
            validity.capped = true;
        }
        Ok(validity)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const NOW: i64 = 1_767_225_600;

    #[test]
    fn within_long_authority_keeps_requested_lifetime() {
        let validity = Validity::within(NOW, 3600, (NOW - 100, NOW + 3600), 9).unwrap();
        assert_eq!(
            validity,
            Validity {
                not_before: NOW - 10,
                not_after: NOW + 3600,
                capped: false
            }
        );
    }

    #[test]
    fn within_short_authority_caps_and_spreads_expiry() {
        let end_with = |spread| {
            let validity = Validity::within(NOW, 3600, (NOW - 100, NOW + 1000), spread).unwrap();
            assert!(validity.capped);
            validity.not_after
        };
        assert_eq!(end_with(0), NOW + 1000);
        assert_eq!(end_with(0x8000), NOW + 950);
        assert_eq!(end_with(u16::MAX), NOW + 901);
    }

    #[test]
    fn within_young_authority_limits_backdating() {
        let validity = Validity::within(NOW, 60, (NOW - 3, NOW + 1000), 0).unwrap();
        assert_eq!(validity.not_before, NOW - 3);
        assert!(matches!(
            Validity::within(NOW, 60, (NOW + 1, NOW + 1000), 0),
            Err(IssueError::AuthorityNotYetValid { .. })
        ));
    }

    #[test]
    fn within_expired_authority_is_refused() {
        for end in [NOW, NOW - 1] {
            assert!(matches!(
                Validity::within(NOW, 60, (0, end), 0),
                Err(IssueError::AuthorityExpired { .. })
            ));
        }
    }

    #[test]
    fn unbounded_impossible_lifetime_is_refused() {
        for ttl in [0, -1, i64::MIN, i64::MAX, LATEST] {
            assert!(matches!(
                Validity::unbounded(NOW, ttl),
                Err(IssueError::Lifetime(_))
            ));
        }
        assert!(Validity::unbounded(5, 60).is_err());
    }

    proptest! {
        #[test]
        fn within_any_input_stays_inside_authority(
            age in 0i64..1 << 32, left in 1i64..1 << 32, ttl in 1i64..1 << 33, spread: u16
        ) {
            let (begin, end) = (NOW - age.min(NOW), NOW + left);
            let validity = Validity::within(NOW, ttl, (begin, end), spread).unwrap();
            prop_assert!(begin <= validity.not_before && validity.not_before <= NOW);
            prop_assert!(NOW < validity.not_after && validity.not_after <= end);
            prop_assert!(validity.not_after <= NOW + ttl);
            prop_assert_eq!(validity.capped, NOW + ttl > end);
        }
    }
}
