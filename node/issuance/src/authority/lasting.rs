//! Problems that count only once they have lasted.

use std::collections::BTreeMap;
use std::time::Duration;

use chancery_conditions::Kind;

/// A problem that ends sooner is part of an election or a rotation.
const LASTS: Duration = Duration::from_millis(1_900);
/// After its start, a node needs this long to find the leader, its token and its authorities.
const STARTING: Duration = Duration::from_secs(10);

/// Lists the problems of one kind once they have lasted. Times are boot times.
pub(super) struct Lasting {
    kind: &'static Kind,
    lasts: Duration,
    not_before: Duration,
    /// By subject: since when it is found, and whether it is listed.
    found: BTreeMap<String, (Duration, bool)>,
}

impl Lasting {
    /// For problems that a healthy node has for a moment, and after its start at `started`.
    pub(super) fn new(kind: &'static Kind, started: Duration) -> Self {
        Self {
            lasts: LASTS,
            not_before: started + STARTING,
            ..Self::at_once(kind)
        }
    }

    pub(super) fn at_once(kind: &'static Kind) -> Self {
        Self {
            kind,
            lasts: Duration::ZERO,
            not_before: Duration::ZERO,
            found: BTreeMap::new(),
        }
    }

    /// Takes all current subjects with their causes. Returns the causes that were not listed before.
    pub(super) fn update(
        &mut self,
        now: Duration,
        problems: impl IntoIterator<Item = (String, String)>,
    ) -> Vec<String> {
        let mut problems: BTreeMap<_, _> = problems.into_iter().collect();
        self.found
            .retain(|subject, _| problems.contains_key(subject));
        let mut new = Vec::new();
        problems.retain(|subject, cause| {
            let (since, is_listed) = self.found.entry(subject.clone()).or_insert((now, false));
            if !*is_listed && now >= self.not_before.max(*since + self.lasts) {
                *is_listed = true;
                new.push(cause.clone());
            }
            *is_listed
        });
        self.kind.replace(problems);
        new
    }
}

#[cfg(test)]
mod tests {
    use chancery_conditions::catalogue::authorities::ROTATION_OVERDUE;

    use super::*;

    #[test]
    fn update_lists_only_problems_that_last_after_the_start() {
        let mut lasting = Lasting::new(&ROTATION_OVERDUE, Duration::ZERO);
        let listed = [
            (0, true),
            (9, true),
            (10, true),
            (11, false),
            (12, true),
            (14, true),
        ]
        .map(|(second, is_found)| {
            let problem = is_found.then(|| ("x".to_owned(), "why".to_owned()));
            lasting.update(Duration::from_secs(second), problem);
            let current = chancery_conditions::current();
            current.iter().any(|c| c.kind.name == ROTATION_OVERDUE.name)
        });
        assert_eq!(listed, [false, false, true, false, false, true]);
    }
}
