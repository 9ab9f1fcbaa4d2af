//! Finds a time without any valid X.509 authority, as after a long outage. Clients from before it
//! have only expired certificates.

use chancery_raft_store::model::{Authority, AuthorityKind};

use super::thresholds::{DAY, made_at};

/// A time without a valid X.509 authority.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(in crate::authority) struct Lapse<'a> {
    /// The authority that expired last before it.
    pub(in crate::authority) last: &'a Authority,
    /// Unix second at which the next authority was created.
    pub(in crate::authority) ended_at: i64,
}

/// The latest lapse, if it ended within the last day.
pub(in crate::authority) fn lapse<'a>(
    authorities: impl Iterator<Item = &'a Authority>,
    now: i64,
) -> Option<Lapse<'a>> {
    let mut all: Vec<_> = authorities
        .filter(|a| a.kind() == AuthorityKind::X509)
        .collect();
    all.sort_by_key(|a| made_at(a));
    let (mut last, later) = all.split_first().map(|(first, later)| (*first, later))?;
    let mut found = None;
    for &next in later {
        let ended_at = made_at(next);
        if ended_at >= last.expires_at && (now - DAY..=now).contains(&ended_at) {
            found = Some(Lapse { last, ended_at });
        }
        if next.expires_at > last.expires_at {
            last = next;
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::issue::BACKDATE_SECONDS;

    fn root(made_at: i64, life: i64) -> Authority {
        Authority {
            kind: AuthorityKind::X509.into(),
            issued_at: made_at - BACKDATE_SECONDS,
            expires_at: made_at + life,
            ..Authority::default()
        }
    }

    #[test]
    fn lapse_gap_is_found_for_a_day() {
        let all = [root(0, DAY), root(DAY / 2, DAY), root(20 * DAY, DAY)];
        let expected = Lapse {
            last: &all[1],
            ended_at: 20 * DAY,
        };
        assert_eq!(lapse(all.iter(), 20 * DAY), Some(expected));
        assert_eq!(lapse(all.iter(), 21 * DAY), Some(expected));
        assert_eq!(lapse(all.iter(), 21 * DAY + 1), None);
    }

    #[test]
    fn lapse_gap_covered_by_another_authority_is_none() {
        let all = [root(0, 30 * DAY), root(DAY, DAY), root(20 * DAY, DAY)];
        assert_eq!(lapse(all.iter(), 20 * DAY), None);
        assert_eq!(lapse(all[2..].iter(), 20 * DAY), None, "the first one");
    }
}
