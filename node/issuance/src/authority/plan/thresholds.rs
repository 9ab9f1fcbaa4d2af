//! When an authority is replaced: SPIRE's thresholds, and shorter waits for shorter lifetimes. All
//! times are Unix seconds.

use chancery_raft_store::model::{Authority, AuthorityKind};

use crate::issue::BACKDATE_SECONDS;

pub(super) const DAY: i64 = 24 * 60 * 60;
/// The successor is created at most this long before the expiry.
const PREPARE_BEFORE_MAX: i64 = 30 * DAY;
/// The successor becomes active at most this long before the expiry.
const ACTIVATE_BEFORE_MAX: i64 = 7 * DAY;
/// Time for agents to receive a new authority: three polls of a stock agent.
pub const LEARNING: i64 = 15;
/// Members that were seen within this time must prove a shared key before it signs.
pub const PROVERS_SEEN_WITHIN: i64 = 600;
/// An intent of an unreachable node is cancelled after this time.
const INTENT_PATIENCE: i64 = 30;
/// A node that was not seen for this long is unreachable.
pub const PRESENT_WITHIN: i64 = 5;

fn life(authority: &Authority) -> i64 {
    authority
        .expires_at
        .saturating_sub(authority.issued_at)
        .max(0)
}

/// From then on there must be a successor.
pub fn prepare_at(authority: &Authority) -> i64 {
    authority.expires_at - (life(authority) / 2).min(PREPARE_BEFORE_MAX)
}

/// From when a successor is wanted from an offline CA, and from when it is overdue.
pub(in crate::authority) fn request_at(authority: &Authority) -> (i64, i64) {
    let ahead = (life(authority) / 2).min(90 * DAY);
    (
        authority.expires_at - ahead,
        authority.expires_at - ahead / 3,
    )
}

/// From then on the successor must be active.
pub fn activate_at(authority: &Authority) -> i64 {
    authority.expires_at - (life(authority) / 6).min(ACTIVATE_BEFORE_MAX)
}

/// How long its successor is in the trust bundle before it signs, in a scheduled rotation.
pub fn notice(authority: &Authority) -> i64 {
    activate_at(authority) - prepare_at(authority)
}

/// When an authority was created. Certificates are backdated.
pub fn made_at(authority: &Authority) -> i64 {
    match authority.kind() {
        AuthorityKind::Jwt | AuthorityKind::Wit | AuthorityKind::Wag | AuthorityKind::Access => {
            authority.issued_at
        }
        AuthorityKind::X509 | AuthorityKind::Unspecified => authority
            .issued_at
            .saturating_add(BACKDATE_SECONDS)
            .max(authority.certified_at),
    }
}

/// From then on agents can be expected to have an authority: it has been in the trust bundle long
/// enough.
pub fn learned_at(authority: &Authority) -> i64 {
    made_at(authority).saturating_add(LEARNING)
}

/// When `next` takes over from `active`: at SPIRE's threshold, or when half of its own lifetime has
/// passed unused (it was prepared early, or `ca_ttl` was shortened). Not before agents have it,
/// unless the active one expires first.
pub fn takes_over_at(active: &Authority, next: &Authority) -> i64 {
    // A spare from an offline CA waits until it is needed.
    let unused_until = if next.certified_at == 0 {
        prepare_at(next)
    } else {
        i64::MAX
    };
    activate_at(active)
        .min(unused_until)
        .max(learned_at(next))
        .min(active.expires_at)
}

/// How long an unreachable member delays the successor of `active`. With lifetimes below two hours
/// there is no time for ten minutes.
pub(super) fn provers_seen_within(active: Option<&Authority>) -> i64 {
    scaled(active, PROVERS_SEEN_WITHIN)
}

/// How long the key of an unreachable node is waited for.
pub(super) fn patience(active: Option<&Authority>) -> i64 {
    scaled(active, INTENT_PATIENCE)
}

fn scaled(active: Option<&Authority>, most: i64) -> i64 {
    active.map_or(most, |authority| {
        (life(authority) / 12).clamp(PRESENT_WITHIN, most)
    })
}

/// Whether an authority is valid at `now`. One that starts much later was created while clocks were
/// wrong.
pub fn is_current(authority: &Authority, now: i64) -> bool {
    authority.expires_at > now && !authority.is_from_future(now)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: i64 = 3600;

    fn of(kind: AuthorityKind, issued_at: i64, life: i64) -> Authority {
        Authority {
            kind: kind.into(),
            issued_at,
            expires_at: issued_at + life,
            ..Authority::default()
        }
    }

    fn jwt(issued_at: i64, life: i64) -> Authority {
        of(AuthorityKind::Jwt, issued_at, life)
    }

    #[test]
    fn prepare_at_and_activate_at_match_spire() {
        for (life, prepare_before, activate_before) in [
            (24 * HOUR, 12 * HOUR, 4 * HOUR),
            (60, 30, 10),
            (0, 0, 0),
            (-5, 0, 0),
            // Half of a lifetime reaches 30 days at 60 days, a sixth reaches 7 days at 42 days.
            (60 * DAY - 2, 30 * DAY - 1, 7 * DAY),
            (60 * DAY, 30 * DAY, 7 * DAY),
            (60 * DAY + 2, 30 * DAY, 7 * DAY),
            (42 * DAY - 6, 21 * DAY - 3, 7 * DAY - 1),
            (42 * DAY, 21 * DAY, 7 * DAY),
            (42 * DAY + 6, 21 * DAY + 3, 7 * DAY),
            (365 * DAY, 30 * DAY, 7 * DAY),
        ] {
            let authority = jwt(1_000, life);
            let end = 1_000 + life;
            assert_eq!(prepare_at(&authority), end - prepare_before, "{life}");
            assert_eq!(activate_at(&authority), end - activate_before, "{life}");
        }
    }

    #[test]
    fn learned_at_is_three_polls_after_creation() {
        assert_eq!(learned_at(&jwt(1_000, 60)), 1_015);
        let root = of(AuthorityKind::X509, 1_000, 60);
        assert_eq!(learned_at(&root), 1_000 + BACKDATE_SECONDS + 15);
    }

    #[test]
    fn takes_over_at_waits_for_agents() {
        let day = jwt(0, 24 * HOUR);
        // Prepared on time: SPIRE's threshold is at 20 hours.
        assert_eq!(takes_over_at(&day, &jwt(12 * HOUR, 24 * HOUR)), 20 * HOUR);
        // Prepared late: agents must receive it first, but not after the expiry of the active one.
        let late = 20 * HOUR - 14;
        assert_eq!(takes_over_at(&day, &jwt(late - 1, 24 * HOUR)), 20 * HOUR);
        assert_eq!(takes_over_at(&day, &jwt(late, 24 * HOUR)), 20 * HOUR + 1);
        let end = 24 * HOUR;
        assert_eq!(takes_over_at(&day, &jwt(end - 16, 24 * HOUR)), end - 1);
        assert_eq!(takes_over_at(&day, &jwt(end - 14, 24 * HOUR)), end);
        // Half of its own lifetime has passed first.
        assert_eq!(takes_over_at(&day, &jwt(HOUR, 2 * HOUR)), 2 * HOUR);
    }

    #[test]
    fn patience_short_lifetime_waits_less() {
        for (life, provers, open) in [
            (365 * DAY, 600, 30),
            (7_200, 600, 30),
            (7_199, 599, 30),
            (360, 30, 30),
            (348, 29, 29),
            (60, 5, 5),
            (30, 5, 5),
        ] {
            let active = jwt(0, life);
            assert_eq!(provers_seen_within(Some(&active)), provers, "{life}");
            assert_eq!(patience(Some(&active)), open, "{life}");
        }
        assert_eq!(provers_seen_within(None), 600);
        assert_eq!(patience(None), 30);
    }

    #[test]
    fn is_current_expired_or_future_is_false() {
        let authority = jwt(1_000, 100);
        for (now, current) in [(939, false), (940, true), (1_099, true), (1_100, false)] {
            assert_eq!(is_current(&authority, now), current, "{now}");
        }
    }

    #[test]
    fn takes_over_at_of_spare_waits_for_the_active_authority() {
        let active = Authority {
            expires_at: 365 * DAY,
            ..Authority::default()
        };
        let spare = Authority {
            expires_at: 366 * DAY,
            certified_at: DAY,
            ..Authority::default()
        };
        assert_eq!(takes_over_at(&active, &spare), 358 * DAY);
        assert_eq!(request_at(&active), (275 * DAY, 335 * DAY));
    }
}
