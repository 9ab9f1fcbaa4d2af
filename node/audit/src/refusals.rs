//! Events about refusals, and their rate limit.
//!
//! Anybody who reaches the agent port can cause a refusal, and any workload can cause one with its
//! identity. So only administrators have no limit.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::time::Duration;

use chancery_audit_log::{Events, LogName};
use chancery_base::environment::Stopwatch;
use chancery_raft_store::Actor;
use chancery_telemetry::{AUDIT_COPY, AUDIT_TARGET, code_name};
use serde_json::Value;
use tonic::Status;

use crate::{Audit, lock, redact};

/// The limits apply to this time.
const WINDOW: Duration = Duration::from_secs(10);
/// Most events of one identity, or of one IP address without an identity.
const OF_ONE_MAX: u32 = 20;
/// Most events of all callers without an identity, and of all with one.
const OF_ALL_MAX: [u32; 2] = [100, 500];
/// Longest text from a caller in an event, in bytes.
const TEXT_BYTES_MAX: usize = 2 << 10;

/// The right to record one refusal.
pub struct Refusal<'a> {
    audit: &'a Audit,
    actor: &'a Actor,
}

pub(crate) struct RefusalLimits {
    window: Stopwatch,
    of_one: HashMap<String, u32>,
    /// Of callers without an identity, and with one.
    recorded: [u32; 2],
    suppressed: [u64; 2],
}

impl Default for RefusalLimits {
    fn default() -> Self {
        Self {
            window: Stopwatch::start(),
            of_one: HashMap::new(),
            recorded: [0; 2],
            suppressed: [0; 2],
        }
    }
}

impl RefusalLimits {
    fn take(&mut self, actor: &Actor) -> bool {
        let has_identity = actor.id != Actor::ANONYMOUS;
        let class = usize::from(has_identity);
        let is_allowed = self.recorded[class] < OF_ALL_MAX[class] && {
            let address = actor
                .address
                .parse::<SocketAddr>()
                .ok()
                .filter(|_| !has_identity);
            let source = address.map_or_else(|| actor.id.clone(), |at| at.ip().to_string());
            let count = self.of_one.entry(source).or_default();
            *count = count.saturating_add(1);
            *count <= OF_ONE_MAX
        };
        match is_allowed {
            true => self.recorded[class] += 1,
            false => self.suppressed[class] += 1,
        }
        is_allowed
    }
}

impl Audit {
    /// Counts a refusal of `actor`. Returns the right to record it, unless there were too many.
    pub fn refused<'a>(&'a self, actor: &'a Actor) -> Option<Refusal<'a>> {
        let is_allowed = lock(&self.inner.refusals).take(actor);
        if !is_allowed {
            chancery_telemetry::audit_events(LogName::Refusals.as_str(), "suppressed", 1);
        }
        is_allowed.then(|| self.refused_administrator(actor))
    }

    /// The same without a limit.
    pub(crate) fn refused_administrator<'a>(&'a self, actor: &'a Actor) -> Refusal<'a> {
        Refusal { audit: self, actor }
    }

    /// Begins the next window if it is time, and records how many refusals have no event.
    pub(crate) fn report_suppressed(&self, is_last: bool) {
        let ended = {
            let mut limits = lock(&self.inner.refusals);
            (is_last || limits.window.elapsed() >= WINDOW).then(|| std::mem::take(&mut *limits))
        };
        let [anonymous, identified] = ended.map_or([0; 2], |ended| ended.suppressed);
        if anonymous + identified == 0 {
            return;
        }
        let (event, mut events) = ("refusals_suppressed", Events::default());
        events
            .add(event)
            .field("anonymous", anonymous)
            .field("identified", identified);
        self.send(LogName::Refusals, events);
        tracing::info!(name: AUDIT_COPY, target: AUDIT_TARGET, event, anonymous, identified);
    }
}

impl Refusal<'_> {
    /// An agent could not attest. `id` is its SPIFFE ID if the attestor accepted it.
    pub fn attestation(self, attestor: &str, id: Option<&str>, status: &Status) {
        let id = id.map(|id| ("id", redact::text(id).into()));
        let attestor = ("attestor", cut(attestor).into());
        self.record(
            "attestation_refused",
            status,
            [attestor].into_iter().chain(id).collect(),
        );
    }

    /// A job got no SVID. `subject` is the `sub` claim of its token, if that was accepted.
    pub fn platform(self, subject: Option<&str>, status: &Status) {
        let subject = subject.map(|subject| ("token_subject", cut(subject).into()));
        self.record("platform_refused", status, Vec::from_iter(subject));
    }

    /// A proxy of Istio got no certificate. `id` is the SPIFFE ID that it requested, if that was valid.
    pub fn istio(self, id: Option<&str>, status: &Status) {
        let id = id.map(|id| ("id", cut(id).into()));
        self.record("istio_refused", status, Vec::from_iter(id));
    }

    /// A call failed, or some items of a batch did.
    pub(crate) fn call(self, status: &Status, request: Option<Value>, items: Option<Value>) {
        let fields = [("request", request), ("items", items)].into_iter();
        let fields = fields.filter_map(|(name, value)| Some((name, value?)));
        self.record("call_refused", status, fields.collect());
    }

    fn record(self, event: &str, status: &Status, fields: Vec<(&'static str, Value)>) {
        let Actor {
            id: actor,
            method,
            address,
            ..
        } = self.actor;
        let (result, reason) = (code_name(status.code()), cut(status.message()));
        let mut events = Events::default();
        let mut added = events.add(event);
        added
            .field("actor", actor)
            .field("address", address)
            .field("method", method);
        added.field("result", result).field("reason", &reason);
        for (name, value) in &fields {
            added.field(name, value);
        }
        drop(added);
        self.audit.send(LogName::Refusals, events);
        tracing::info!(name: AUDIT_COPY, target: AUDIT_TARGET, event, actor, address, method, result, reason);
    }
}

/// Redacts text from a caller, and limits its length.
pub(crate) fn cut(text: &str) -> String {
    let mut text = redact::text(text);
    let end = (0..=TEXT_BYTES_MAX)
        .rev()
        .find(|at| text.is_char_boundary(*at));
    text.truncate(end.unwrap_or(0));
    text
}

impl Audit {
    /// An authenticated caller asked a swarm for more than it may have, or is revoked.
    pub fn swarm_denied(&self, actor: &Actor, swarm: &str, reason: &str) {
        let (event, caller) = ("swarm_denied", actor.caller());
        tracing::warn!(name: AUDIT_COPY, target: AUDIT_TARGET, event, caller, swarm, reason);
        if self.refused(actor).is_some() {
            let mut events = Events::default();
            events
                .add(event)
                .field("caller", caller)
                .field("swarm", cut(swarm))
                .field("reason", cut(reason))
                .field("actor", &actor.id)
                .field("address", &actor.address)
                .field("method", &actor.method);
            self.send(LogName::Refusals, events);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn take_flood_without_identity_leaves_room_for_others() {
        let actor = |id: &str, address: String| Actor {
            address,
            ..Actor::internal(id)
        };
        let mut limits = RefusalLimits::default();
        let from_one = (0..50).map(|port| actor(Actor::ANONYMOUS, format!("10.0.0.1:{port}")));
        assert_eq!(from_one.filter(|actor| limits.take(actor)).count(), 20);
        let from_many = (0..5_000).map(|n| actor(Actor::ANONYMOUS, format!("[fd00::{n}]:1")));
        assert_eq!(from_many.filter(|actor| limits.take(actor)).count(), 80);
        assert!(limits.take(&actor("spiffe://a.org/web", "10.0.0.1:1".into())));
        assert_eq!(limits.suppressed, [4_950, 0]);
        assert!(limits.of_one.len() < 200);
    }
}
