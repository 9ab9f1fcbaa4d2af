//! Decides when a module is initialised again: after a loss, or for a new view of its token.
//!
//! tpm2-pkcs11 reads its list of keys only in `C_Initialize`, so it does not show keys of other
//! processes. A refresh ends the login and interrupts all sessions for a moment. So it is skipped if
//! a new login might fail, and repeated less and less often while it does not help.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::thread;
use std::time::{Duration, Instant};

use chancery_base::backoff::Backoff;
use chancery_base::environment;

use super::gate::{PAUSE, RestartOutcome};
use super::token::Token;
use crate::lock;
use crate::signer::KeyId;

/// Time between the first and the second refresh for one subject. It doubles with each further one.
const WAIT_MIN: Duration = Duration::from_secs(2);
const WAIT_MAX: Duration = Duration::from_secs(300);
/// Subjects that are remembered: more than a node has authorities.
const SUBJECTS_MAX: usize = 256;

/// What a refresh is meant to help with.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Subject {
    /// Finding or deleting this key.
    Key(KeyId),
    /// Creating any key.
    Creation,
    /// An error of the device. A cloud's module also reports an exceeded quota like that, and a restart uses more of it.
    Device,
    /// A module that works, but shows no token.
    MissingToken,
}

impl Subject {
    /// The waits between refreshes. They are shorter if signing has stopped.
    fn waits(self) -> Backoff {
        match self {
            Self::Key(_) | Self::Creation => Backoff::new(WAIT_MIN, WAIT_MAX),
            Self::Device => Backoff::new(PAUSE, Duration::from_secs(30)),
            Self::MissingToken => Backoff::new(PAUSE, WAIT_MIN),
        }
    }
}

/// Refreshes that have not helped yet.
#[derive(Debug, Default)]
pub(super) struct Refreshes {
    /// The earliest time of the next one, and the waits after it.
    next: Mutex<BTreeMap<Subject, (Instant, Backoff)>>,
}

/// Refreshes the module, unless that has happened since `generation`. Returns whether the module is
/// newer than that now. Must not be called from inside the module.
pub(super) fn refresh(token: &Token, subject: Subject, generation: u64) -> bool {
    let module = token.module();
    if !token.refreshes().begin(subject, environment::instant())
        || !token.can_log_in_again(&module.enter())
    {
        return false;
    }
    let mut outcome = module.restart(generation);
    if outcome == RestartOutcome::TriedRecently {
        thread::sleep(PAUSE);
        outcome = module.restart(generation);
    }
    outcome == RestartOutcome::Restarted
}

/// Restarts the module after a loss in `generation`, if that is due. Must not be called from inside the module.
pub(super) fn recover(token: &Token, subject: Subject, generation: u64) -> RestartOutcome {
    let (module, refreshes) = (token.module(), token.refreshes());
    if !refreshes.wait(subject).is_zero() && module.restarts() == generation {
        return RestartOutcome::TriedRecently;
    }
    let outcome = module.restart(generation);
    if outcome == RestartOutcome::Restarted {
        refreshes.begin(subject, environment::instant());
    }
    outcome
}

impl Refreshes {
    /// The call has succeeded, so the next failure may be followed by a refresh at once.
    pub(super) fn forget(&self, subject: Subject) {
        lock(&self.next).remove(&subject);
    }

    /// The time until the next one is due.
    pub(super) fn wait(&self, subject: Subject) -> Duration {
        lock(&self.next)
            .get(&subject)
            .map_or(Duration::ZERO, |(at, _)| {
                at.saturating_duration_since(environment::instant())
            })
    }

    /// Whether a refresh is due. If so, it counts as made.
    pub(super) fn begin(&self, subject: Subject, now: Instant) -> bool {
        let mut next = lock(&self.next);
        // Forget subjects without a recent refresh, so that their wait starts again.
        next.retain(|_, (at, _)| now < *at + WAIT_MAX);
        let mut waits = match next.get(&subject) {
            Some((at, _)) if now < *at => return false,
            Some((_, waits)) => waits.clone(),
            None if next.len() >= SUBJECTS_MAX => return false,
            None => subject.waits(),
        };
        next.insert(subject, (now + waits.next(1.0), waits));
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn begin_without_success_is_due_less_and_less_often() {
        let (refreshes, start) = (Refreshes::default(), environment::instant());
        let is_due =
            |second: &u64| refreshes.begin(Subject::Creation, start + Duration::from_secs(*second));
        let due: Vec<_> = (0..1200).filter(is_due).collect();
        assert_eq!(due, [0, 2, 6, 14, 30, 62, 126, 254, 510, 810, 1110]);
        let other = Subject::Key(KeyId::new([1; KeyId::BYTES]));
        assert!(refreshes.begin(other, start + Duration::from_secs(1200)));
        refreshes.forget(Subject::Creation);
        assert!(is_due(&1200));
    }

    #[test]
    fn begin_after_device_errors_allows_seven_restarts_in_40_s() {
        let (refreshes, start) = (Refreshes::default(), environment::instant());
        let due = (0..400).filter(|tenths| {
            refreshes.begin(Subject::Device, start + Duration::from_millis(100 * tenths))
        });
        assert_eq!(due.count(), 7);
    }
}
