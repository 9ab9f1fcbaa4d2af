//! Conditions of authorities that need their own checks, because on an idle node no request fails
//! to show them.

mod chain;
mod compromised;
mod expired;
mod file_keys;
mod partners;
mod signing;

use std::collections::BTreeMap;
use std::time::Duration;

use chancery_conditions::Kind;
use chancery_conditions::catalogue::authorities::{
    AUTHORITIES_EXPIRED, AUTHORITY_COMPROMISED, FILE_KEYS_TRUSTED, PARTNERS_LEARN_LATE,
};

pub use self::compromised::{rotation_id, trusting_revoked_root};
use self::partners::Partners;
use super::Issuer;

/// How often the conditions are checked.
const INTERVAL: Duration = Duration::from_secs(1);
/// A problem that ends sooner is part of an election or a rotation.
const LASTS: Duration = Duration::from_millis(1_900);
/// After its start, a node needs this long to find the leader, its token and its authorities.
const STARTING: Duration = Duration::from_secs(10);

/// Keeps the conditions of this node's authorities current. `refresh_hint` is that of the node's
/// bundle endpoint, if it has one. Never returns.
pub async fn report_conditions(issuer: Issuer, refresh_hint: Option<Duration>) {
    // Separate loops, because a check of a key may hang.
    tokio::join!(
        chain::watch(&issuer),
        chain::watch_entries(&issuer),
        signing::watch(&issuer),
        watch_state(&issuer, refresh_hint)
    );
}

async fn watch_state(issuer: &Issuer, refresh_hint: Option<Duration>) {
    let mut expired = Lasting::at_once(&AUTHORITIES_EXPIRED);
    let mut stolen = Lasting::at_once(&AUTHORITY_COMPROMISED);
    let mut from_files = Lasting::at_once(&FILE_KEYS_TRUSTED);
    let mut late = Lasting::at_once(&PARTNERS_LEARN_LATE);
    let mut partners = refresh_hint.map(Partners::new);
    loop {
        let (now, boottime) = (issuer.now(), issuer.state().consensus().clock().boottime());
        // One server's wrong date must not make the others report an expiry.
        let agreed = now.min(issuer.state().earlier_clock());
        let (lapse, too_new) = {
            let directory = issuer.state().local();
            let too_new = partners.as_mut().map(|of| of.late(&directory, now));
            (expired::cause(&directory, agreed), too_new)
        };
        let mut new = expired.update(boottime, lapse.map(|cause| (String::new(), cause)));
        new.extend(late.update(boottime, too_new.into_iter().flatten()));
        let unfinished = compromised::cause(&issuer.state().local(), now);
        new.extend(stolen.update(boottime, unfinished.map(|cause| (String::new(), cause))));
        let moving = file_keys::cause(issuer, now);
        new.extend(from_files.update(boottime, moving.map(|cause| (String::new(), cause))));
        for cause in new {
            tracing::warn!("{cause}");
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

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

    fn at_once(kind: &'static Kind) -> Self {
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
