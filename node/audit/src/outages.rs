//! Which logs cannot be written, and how many events they have lost.

use std::path::Path;

use chancery_audit_log::{Events, LogName};
use chancery_base::environment::Stopwatch;
use chancery_conditions::catalogue::audit::AUDIT_FAILING;
use serde::{Deserialize, Serialize};

use crate::WRITE_LIMIT;

/// The cause while writes do not return.
pub(crate) const HANGS: &str = "writes take longer than 2 s";
/// The cause while only the rest of the reserve is left.
const USED_UP: &str = "the disk is nearly full, and the reserve is used up";
/// File in the data directory by which a gap is recorded even after a restart.
const FILE: &str = "audit-outage";

#[derive(Default)]
pub(crate) struct Outages {
    /// In the order of [`LogName::ALL`].
    logs: [Option<Outage>; 4],
    /// A write has not returned in time. Calls do not wait for their events meanwhile.
    pub(crate) is_hanging: bool,
    /// Why the events of SVIDs do not get from memory to the disk, if they do not.
    pub(crate) unsynced: Option<String>,
    /// Since the `writer` thread began its current job.
    pub(crate) writing: Option<Stopwatch>,
    /// What the file has.
    saved: [Option<Outage>; 4],
}

/// Lasts from a failed write until the log has an event about it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Outage {
    since: String,
    lost: u64,
    cause: String,
}

impl Outage {
    pub(crate) fn event(&self) -> Events {
        let mut events = Events::default();
        events
            .add("events_lost")
            .field("count", self.lost)
            .field("since", &self.since)
            .field("cause", &self.cause);
        events
    }
}

impl Outages {
    pub(crate) fn of(&self, log: LogName) -> Option<&Outage> {
        self.logs[log as usize].as_ref()
    }

    /// Notices a write that hangs although no caller waits for it.
    pub(crate) fn check_writer(&mut self) {
        self.is_hanging |= self.writing.is_some_and(|job| job.elapsed() > WRITE_LIMIT);
    }

    /// Counts events that were not written.
    pub(crate) fn add(&mut self, log: LogName, lost: u64, cause: &str) {
        chancery_telemetry::audit_events(log.as_str(), "lost", lost);
        let outage = self.logs[log as usize].get_or_insert_with(|| {
            tracing::error!(%log, cause, "cannot write to the audit log");
            Outage {
                since: crate::now().to_string(),
                lost: 0,
                cause: String::new(),
            }
        });
        outage.lost = outage.lost.saturating_add(lost);
        cause.clone_into(&mut outage.cause);
    }

    /// Ends an outage whose event is written, unless more was lost meanwhile.
    pub(crate) fn recorded(&mut self, log: LogName, recorded: &Outage) {
        tracing::warn!(%log, lost = recorded.lost, "the audit log is written again");
        let outage = &mut self.logs[log as usize];
        *outage = outage.take().and_then(|outage| {
            let lost = outage.lost.saturating_sub(recorded.lost);
            (lost > 0).then_some(Outage { lost, ..outage })
        });
    }

    /// Why the events of workloads' SVIDs cannot be written, if they cannot.
    pub(crate) fn of_issuance(&self, is_used_up: bool) -> Option<&str> {
        let outage = self.of(LogName::Issuance);
        outage
            .map(|outage| outage.cause.as_str())
            .or(self.is_hanging.then_some(HANGS))
            .or(self.unsynced.as_deref())
            .or(is_used_up.then_some(USED_UP))
    }

    pub(crate) fn report(&self, directory: &Path, is_used_up: bool, requires_events: bool) {
        let outages = || self.logs.iter().flatten();
        let of_issuance = self.of_issuance(is_used_up);
        let cause = of_issuance.or(outages().map(|outage| outage.cause.as_str()).next());
        let text = cause.map(|cause| {
            let lost = outages().fold(0, |sum, outage| outage.lost.saturating_add(sum));
            let refusal = match of_issuance.is_some() && requires_events {
                true => "; the server issues no SVIDs to workloads",
                false => "",
            };
            format!(
                "cannot write to {}: {cause}{refusal}; {lost} events are lost so far",
                directory.display()
            )
        });
        AUDIT_FAILING.set("", text);
    }

    /// Takes over the outages that the previous process could not record.
    pub(crate) fn load(&mut self, data_dir: &Path) {
        let bytes = std::fs::read(data_dir.join(FILE)).unwrap_or_default();
        self.saved = serde_json::from_slice(&bytes).unwrap_or_default();
        self.logs = self.saved.clone();
    }

    /// The work that brings the file up to date, if it is not. If that fails, only a restart during
    /// the outage loses the count.
    pub(crate) fn save(&mut self, data_dir: &Path) -> Option<impl FnOnce() + use<>> {
        if self.saved == self.logs {
            return None;
        }
        self.saved = self.logs.clone();
        let (path, logs) = (data_dir.join(FILE), self.logs.clone());
        Some(move || {
            let _ = match logs.iter().any(Option::is_some) {
                true => chancery_base::replace_file(
                    &path,
                    &serde_json::to_vec(&logs).unwrap_or_default(),
                ),
                false => std::fs::remove_file(&path),
            };
        })
    }
}
