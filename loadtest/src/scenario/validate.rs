//! Checks the settings of a scenario, and derives its streams of operations.

use std::time::Duration;

use super::{Attestor, HOST_OPERATIONS, Operation, Scenario};

/// Part of an SVID's lifetime after which agents renew it.
const RENEWED_AFTER: f64 = 0.5;

/// Largest number of attestations in a run.
const ATTESTATIONS_MAX: f64 = 1e5;

/// Largest number of calls of the agents in a rollout, which keeps the result of each.
const ROLLOUT_CALLS_MAX: f64 = 1e6;

/// Largest number of revocations in a run.
const REVOCATIONS_MAX: f64 = 1e5;

/// A stream of equal operations.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Stream {
    /// Operations a second.
    Rate(Operation, f64),
    /// One operation per agent, spread over a period.
    Wave(Operation, Duration),
    /// One operation after the other on each connection.
    ClosedLoop(Operation),
    /// Each host performs it when its own schedule says so.
    OfHosts(Operation),
}

impl Stream {
    /// Its operation.
    pub fn operation(self) -> Operation {
        match self {
            Self::Rate(operation, _)
            | Self::Wave(operation, _)
            | Self::ClosedLoop(operation)
            | Self::OfHosts(operation) => operation,
        }
    }
}

impl Scenario {
    /// All problems of the settings.
    pub(crate) fn problems(&self) -> Vec<String> {
        let mut problems = Vec::new();
        let mut hold = |right: bool, rule: &str| {
            if !right {
                problems.push(rule.to_owned());
            }
        };
        let second = Duration::from_secs(1);
        let day = second * 86_400;
        let is_derived = matches!(
            self.operation,
            Operation::Steady | Operation::Hosts | Operation::Return | Operation::Rekey
        ) || self.is_closed_loop();
        hold(
            self.rate.is_finite()
                && (0.0..=1e6).contains(&self.rate)
                && (is_derived || self.rate > 0.0),
            "`rate` must be more than 0 and at most 1000000 operations a second",
        );
        hold(
            !self.is_wave() || self.rate == 0.0,
            "`rate` must not be set: every agent performs one operation; set `agents` instead",
        );
        hold(
            !self.has_hosts() || self.rate == 0.0 && self.connections == 0,
            "`rate` and `connections` must not be set: each host has its own schedule and connection; set `agents` instead",
        );
        hold(
            !self.has_hosts() || self.ttl >= second * 10,
            "`ttl` must be at least 10s: it decides how often hosts renew their SVIDs",
        );
        hold(
            (second..=day).contains(&self.duration),
            "`duration` must be 1s to 1day",
        );
        hold(self.warmup <= day, "`warmup` must be at most 1day");
        hold(
            (1..=100_000).contains(&self.agents),
            "`agents` must be 1 to 100000",
        );
        hold(
            self.workloads <= 10_000 && self.agents.saturating_mul(self.workloads) <= 1_000_000,
            "`workloads` must be at most 10000, and 1000000 of all agents together",
        );
        hold(
            self.workloads > 0 || !self.needs_workloads(),
            "`workloads` must be at least 1 for this operation",
        );
        hold(
            self.connections <= self.agents,
            "`connections` must not be more than `agents`",
        );
        hold((1..=500).contains(&self.batch), "`batch` must be 1 to 500");
        hold(
            (Duration::from_millis(10)..=day).contains(&self.poll),
            "`poll` must be 10ms to 1day",
        );
        for (key, ttl) in [("ttl", self.ttl), ("jwt_ttl", self.jwt_ttl)] {
            hold(
                ttl <= day * 365 && ttl.subsec_nanos() == 0,
                &format!("`{key}` must be whole seconds, at most a year"),
            );
        }
        hold(
            self.operation != Operation::Attest
                || self.rate * (self.warmup.as_secs_f64() + self.duration.as_secs_f64())
                    <= ATTESTATIONS_MAX,
            "`rate` times `duration` must be at most 100000 attestations, because each needs a credential",
        );
        hold(
            (1.0..=ATTESTATIONS_MAX).contains(&(self.hosts as f64)),
            "`hosts` must be 1 to 100000",
        );
        hold(
            !self.is_rollout()
                || self.rate * (self.warmup.as_secs_f64() + self.duration.as_secs_f64())
                    <= ROLLOUT_CALLS_MAX,
            "`rate` times `duration` must be at most 1000000 calls in a rollout",
        );
        let is_x509pop = self.attestor == Attestor::X509pop;
        hold(
            [&self.ca_cert_path, &self.ca_key_path]
                .iter()
                .all(|path| path.as_os_str().is_empty() != is_x509pop),
            "`attestor = \"x509pop\"`, `ca_cert_path` and `ca_key_path` must be set together",
        );
        hold(self.life <= day, "`life` must be at most 1day");
        hold(self.within <= day, "`within` must be at most 1day");
        hold(
            (Duration::from_millis(10)..=second * 600).contains(&self.timeout),
            "`timeout` must be 10ms to 10m",
        );
        hold(
            (Duration::from_millis(10)..=second * 600).contains(&self.patience),
            "`patience` must be 10ms to 10m",
        );
        hold(
            (1..=1_000_000).contains(&self.in_flight),
            "`in_flight` must be 1 to 1000000",
        );
        hold(
            self.operation != Operation::Steady || !self.ttl.is_zero(),
            "`ttl` must be set: it decides how often SVIDs are renewed",
        );
        hold(
            !self.is_closed_loop() || self.rate == 0.0,
            "`rate` must not be set: each connection calls without a pause; set `agents` instead",
        );
        hold(
            (Duration::from_millis(10)..=second * 60).contains(&self.limit_duration),
            "`limit_duration` must be 10ms to 1m",
        );
        for (key, length) in [
            ("x509_duration", self.x509_duration),
            ("wit_duration", self.wit_duration),
            ("wag_duration", self.wag_duration),
            ("revoke_duration", self.revoke_duration),
        ] {
            hold(
                length.is_zero() || (second..=day).contains(&length),
                &format!("`{key}` must be 1s to 1day, or 0s to skip the phase"),
            );
        }
        hold(
            (1..=500).contains(&self.bulk_batch),
            "`bulk_batch` must be 1 to 500",
        );
        hold(
            self.revoke_rate > 0.0 && self.revoke_rate <= 1e6,
            "`revoke_rate` must be more than 0 and at most 1000000 calls a second",
        );
        hold(
            self.revocations() <= REVOCATIONS_MAX,
            "a run must have at most 100000 revocations; lower their rate or duration",
        );
        hold(
            !self.has_swarm() || self.ttl <= day * 7,
            "`ttl` must be at most 7days for a swarm",
        );
        problems
    }

    /// Whether each agent performs one operation, instead of operations at a rate.
    pub fn is_wave(&self) -> bool {
        matches!(self.operation, Operation::Return | Operation::Rekey)
    }

    /// Whether the agents are [hosts](crate::hosts) with their own schedules.
    pub fn has_hosts(&self) -> bool {
        self.operation == Operation::Hosts
    }

    /// Whether new hosts attest as fast as possible, beside the agents' calls.
    pub fn is_rollout(&self) -> bool {
        self.operation == Operation::Rollout
    }

    /// Whether the run ends when its work is done, instead of after `duration`.
    pub fn ends_when_done(&self) -> bool {
        self.is_wave() || self.is_rollout()
    }

    /// Whether it measures an agent's Workload API, instead of servers.
    pub fn calls_workload_api(&self) -> bool {
        matches!(
            self.operation,
            Operation::Workload | Operation::FetchX509 | Operation::FetchJwt
        )
    }

    /// Why it cannot run against several clusters or in several instances, if it cannot.
    pub fn why_indivisible(&self) -> Option<&'static str> {
        match self.operation {
            Operation::Rekey => Some("it rotates the authorities of one cluster"),
            Operation::Rollout => Some("it compares the nodes of one cluster"),
            Operation::Swarm => Some("its targets are for one cluster on this machine"),
            _ => None,
        }
    }

    /// Longest duration of an operation, the lifetime of its entry included.
    pub fn patience_max(&self) -> Duration {
        match self.operation {
            Operation::Churn => self.timeout + self.life,
            _ => self.timeout,
        }
    }

    /// Lifetime of the JWT-SVIDs of entries; zero for the server's default.
    pub fn jwt_lifetime(&self) -> Duration {
        match self.jwt_ttl {
            Duration::ZERO => self.ttl,
            ttl => ttl,
        }
    }

    fn revocations(&self) -> f64 {
        let (rate, length) = match self.operation {
            Operation::Swarm => (self.revoke_rate, self.revoke_duration),
            Operation::Revoke => (self.rate, self.duration),
            _ => return 0.0,
        };
        rate * (self.warmup.as_secs_f64() + length.as_secs_f64())
    }

    fn needs_workloads(&self) -> bool {
        matches!(
            self.operation,
            Operation::Sign
                | Operation::Jwt
                | Operation::Return
                | Operation::Rekey
                | Operation::Steady
                | Operation::Hosts
                | Operation::Rollout
        )
    }

    /// The streams of this scenario.
    pub fn streams(&self) -> Vec<Stream> {
        match self.operation {
            Operation::Return => vec![Stream::Wave(Operation::Return, self.within)],
            Operation::Rekey => vec![Stream::Wave(Operation::Rekey, Duration::ZERO)],
            Operation::Steady => self.steady(),
            Operation::Hosts => HOST_OPERATIONS.map(Stream::OfHosts).into(),
            Operation::Rollout => vec![
                Stream::ClosedLoop(Operation::Attest),
                Stream::Rate(Operation::Sign, self.rate),
            ],
            Operation::Workload => [Operation::FetchX509, Operation::FetchJwt]
                .map(|operation| Stream::Rate(operation, self.rate / 2.0))
                .into(),
            operation if self.is_closed_loop() => vec![Stream::ClosedLoop(operation)],
            operation => vec![Stream::Rate(operation, self.rate)],
        }
    }

    /// The operation of each stream.
    pub fn operations(&self) -> Vec<Operation> {
        self.streams().into_iter().map(Stream::operation).collect()
    }

    /// Renewals of all SVIDs and JWTs, and polling. A given rate keeps their proportions.
    fn steady(&self) -> Vec<Stream> {
        let (agents, svids) = (self.agents as f64, (self.agents * self.workloads) as f64);
        let renewals = |ttl: Duration| svids / (ttl.as_secs_f64() * RENEWED_AFTER);
        let parts = [
            (Operation::Sign, renewals(self.ttl)),
            (Operation::Jwt, renewals(self.jwt_lifetime())),
            (Operation::Sync, agents / self.poll.as_secs_f64()),
        ];
        let all: f64 = parts.iter().map(|(_, rate)| rate).sum();
        let factor = if self.rate > 0.0 {
            self.rate / all
        } else {
            1.0
        };
        parts
            .map(|(operation, rate)| Stream::Rate(operation, rate * factor))
            .into()
    }

    /// Operations a second of all streams; `None` if the scenario has no rate.
    pub fn offered(&self) -> Option<f64> {
        let rates = self.streams().into_iter().map(|stream| match stream {
            Stream::Rate(_, rate) => Some(rate),
            Stream::Wave(..) | Stream::ClosedLoop(_) | Stream::OfHosts(_) => None,
        });
        rates.sum()
    }
}
