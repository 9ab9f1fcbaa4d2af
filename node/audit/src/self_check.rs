//! A node's verification of its own audit log, on request and in the background.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use chancery_api::chancery::inspect::v1::AuditCheck;
use chancery_audit_log::verify::{Kept, verify};
use chancery_base::environment::{self, Stopwatch};
use chancery_conditions::catalogue::audit::AUDIT_DAMAGED;

use crate::writer::DAMAGE_NOTED_FOR;
use crate::{Audit, lock};

/// A result is used for this long, and for [`PAUSE_FACTOR`] times as long as it took. So an open console
/// costs at most a hundredth of a core.
const KEPT_MIN: Duration = Duration::from_secs(30);
const PAUSE_FACTOR: u32 = 100;
const PROBLEMS_MAX: usize = 10;

/// Verifies this node's log. Cheap to clone.
#[derive(Clone)]
pub struct SelfCheck {
    audit: Audit,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    last: AuditCheck,
    /// When `last` ended, and for how long it is used.
    kept: Option<(Stopwatch, Duration)>,
    is_running: bool,
}

impl SelfCheck {
    /// Nothing is verified before [`Self::last`] is called.
    pub fn new(audit: Audit) -> Self {
        Self {
            audit,
            state: Arc::default(),
        }
    }

    /// The last result. Starts another verification if it is old.
    pub fn last(&self) -> AuditCheck {
        let mut state = lock(&self.state);
        let is_old = state
            .kept
            .is_none_or(|(since, time)| since.elapsed() >= time);
        if is_old && !state.is_running {
            let this = self.clone();
            // Not a blocking task of the runtime: a stop must not wait for it.
            let thread = std::thread::Builder::new().name("audit-check".into());
            state.is_running = thread.spawn(move || this.run()).is_ok();
        }
        state.last.clone()
    }

    fn run(&self) {
        let began = Stopwatch::start();
        let mut check = self.verify();
        // Retention may have deleted a segment while it was read.
        if !check.problems.is_empty() {
            check = self.verify();
        }
        if let Some(problem) = check.problems.first() {
            AUDIT_DAMAGED.note_for(DAMAGE_NOTED_FOR, "verification", problem);
        }
        let kept = KEPT_MIN.max(began.elapsed() * PAUSE_FACTOR);
        *lock(&self.state) = State {
            last: check,
            kept: Some((Stopwatch::start(), kept)),
            is_running: false,
        };
    }

    fn verify(&self) -> AuditCheck {
        let directory = [self.audit.inner.settings.directory.clone()];
        let (events, problems) = match verify(&directory, Kept::default(), true, &mut |_| ()) {
            Ok(report) => {
                let problems = report.problems.iter().take(PROBLEMS_MAX);
                let problems = problems.map(|found| format!("{}: {}", found.place, found.text));
                (report.events, problems.collect())
            }
            Err(error) => (0, vec![error]),
        };
        AuditCheck {
            checked_at: environment::now(),
            events,
            problems,
        }
    }
}
