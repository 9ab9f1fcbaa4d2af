//! Whether this node can issue SVIDs now, and if not, why not and what to do.
//!
//! `cluster status`, the `/ready` page and the metrics all report this one result.

mod agent_port;
mod connections;
mod service;
mod unit;
mod upstream;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use chancery_api::chancery::cluster::v1::Condition;
use chancery_api::chancery::peer::v1 as wire;
use chancery_audit::Audit;
use chancery_base::environment::{self, Stopwatch};
use chancery_cluster::formation::VERSION;
use chancery_cluster::state_handle::StateHandle;
use chancery_cluster::status::{Members, SelfStatus};
use chancery_conditions::catalogue::members::{
    DISK_FULL, NOT_ISSUING, RETURNS_PAUSED, SIGNING_LIMITED,
};
use chancery_department::returns::has_enrolled_window;
use chancery_issuance::authority::Issuer;
use chancery_issuance::ledger::Ledger;
use chancery_plugin::Plugins;
use chancery_raft_store::command::FEATURE_LEVEL;
use chancery_server_config::Config;
use chancery_settings_services::OwnSettings;
use chancery_transport::TlsState;

pub use self::agent_port::AgentPort;
pub use self::connections::Connections;
pub use self::service::HealthService;
pub use self::upstream::watch_upstream;
use crate::http_status::{Findings, StatusSource};

/// Writes count as possible if a quorum has answered within this time.
const QUORUM_WITHIN: Duration = Duration::from_secs(3);

/// The subsystems, by the names of SPIRE's health pages.
mod subsystem {
    /// The replicated state.
    pub(super) const DATASTORE: &str = "catalog.datastore";
    /// The agent port.
    pub(super) const SERVER: &str = "server";
    /// Signing.
    pub(super) const CA: &str = "server.ca";
    /// Rotation of authorities.
    pub(super) const ROTATOR: &str = "server.ca.rotator";
}

/// The health of this node. Cheap to clone.
#[derive(Clone)]
pub struct Health {
    state: StateHandle,
    issuer: Issuer,
    tls: Arc<TlsState>,
    members: Members,
    ledger: Ledger,
    agent_port: AgentPort,
    connections: Connections,
    plugins: Plugins,
    audit: Audit,
    /// `agents.return_within` is set.
    has_returns: bool,
    refresh_hint: u32,
    key_cache_seconds: u32,
    /// A reload can change them.
    pub(crate) weak_defaults: tokio::sync::watch::Sender<Vec<String>>,
    upgrade_actions: Vec<String>,
    /// While this node leads: what rotations wait for.
    pub(crate) rotation_waits: Arc<std::sync::Mutex<Vec<String>>>,
    settings: Arc<OwnSettings>,
    pub(crate) backup:
        Arc<std::sync::Mutex<Option<chancery_api::chancery::cluster::v1::BackupStatus>>>,
    impaired: Arc<AtomicBool>,
}

impl Health {
    /// Reads the health of these parts at each request.
    #[expect(clippy::too_many_arguments, reason = "each is a different component")]
    pub fn new(
        config: &Config,
        settings: Arc<OwnSettings>,
        state: StateHandle,
        issuer: Issuer,
        tls: Arc<TlsState>,
        members: Members,
        ledger: Ledger,
        agent_port: AgentPort,
        connections: Connections,
        plugins: Plugins,
        audit: Audit,
    ) -> Self {
        Self {
            state,
            issuer,
            tls,
            members,
            ledger,
            agent_port,
            connections,
            plugins,
            audit,
            has_returns: config.agents.return_within > 0,
            refresh_hint: config.web.refresh_hint(),
            key_cache_seconds: config.web.key_cache_seconds(),
            weak_defaults: tokio::sync::watch::Sender::new(config.weak_defaults()),
            upgrade_actions: unit::upgrade_actions(),
            rotation_waits: Arc::default(),
            settings,
            backup: Arc::default(),
            impaired: Arc::default(),
        }
    }

    /// Whether clients should prefer other nodes; updated every second.
    pub fn impaired(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.impaired)
    }

    fn is_impaired(&self) -> bool {
        self.state.age().is_none_or(|age| age > QUORUM_WITHIN)
            || self.issuer.is_signer_failing()
            || self.audit.is_failing()
    }

    fn are_returns_paused(&self) -> bool {
        let directory = self.state.local();
        directory.cluster().are_returns_paused()
            && (self.has_returns || has_enrolled_window(&directory))
    }

    /// What keeps this node from issuing, one sentence each.
    pub fn obstacles(&self) -> Vec<String> {
        let found = self.findings().into_values();
        found.flat_map(BTreeMap::into_values).collect()
    }

    /// The same by subsystem.
    fn findings(&self) -> Findings {
        let mut found = no_findings();
        let mut note = |subsystem, detail, why: String| {
            found.entry(subsystem).or_default().insert(detail, why);
        };
        let limit = self.state.stale_limit().max(Duration::from_secs(1));
        match self.state.age() {
            None => note(
                subsystem::DATASTORE,
                "freshness_err",
                "no quorum has confirmed its state since it started".to_owned(),
            ),
            Some(age) if age >= limit => note(
                subsystem::DATASTORE,
                "freshness_err",
                format!(
                    "its state was last confirmed {} s ago, the limit is {} s: bring a majority of the voters back",
                    age.as_secs(),
                    limit.as_secs()
                ),
            ),
            Some(_) => {}
        }
        if let Some(why) = self.members.integrity_error() {
            note(subsystem::DATASTORE, "state_err", why);
        }
        if let Some(why) = self.issuer.not_ready_reason() {
            note(subsystem::CA, "sign_x509_svid_err", why);
        }

        if !self.tls.has_identity() {
            note(
                subsystem::SERVER,
                "server_svid_err",
                "it has no server SVID yet, so its agent port is closed".to_owned(),
            );
        } else if !self.agent_port.is_open() {
            note(
                subsystem::SERVER,
                "agent_port_err",
                "its agent port does not accept connections".to_owned(),
            );
        }
        found
    }

    /// How long this node can still issue if it loses all other nodes now: time until the freshness
    /// limit, and until its authority, its intermediate and its server SVID expire. The shortest is
    /// first.
    pub fn outage_parts(&self) -> Vec<(&'static str, Duration)> {
        let fresh_for = self
            .state
            .stale_limit()
            .saturating_sub(self.state.age().unwrap_or(Duration::MAX));
        let ends = self.issuer.ends().into_iter();
        let mut parts: Vec<_> = ends
            .map(|(part, seconds)| (part, Duration::from_secs(seconds)))
            .chain([("freshness", fresh_for)])
            .collect();
        parts.sort_by_key(|(_, left)| *left);
        parts
    }

    fn published_jwt_keys(&self) -> usize {
        let directory = self.state.local();
        let authorities = directory.federation().authorities();
        authorities.filter(|key| key.is_published_key()).count()
    }

    /// Updates the conditions that follow from this node's state and its view of the members.
    fn update_conditions(&self) {
        self.state.update_conditions();
        let consensus = self.state.consensus();
        let me = consensus.me();
        let obstacles = Some(self.obstacles().join("; ")).filter(|why| !why.is_empty());
        NOT_ISSUING.set(
            "",
            obstacles.map(|why| format!("node {me} cannot issue: {why}")),
        );
        let no_room = consensus.disk().short();
        DISK_FULL.set(
            "",
            no_room.map(|why| format!("node {me} takes no writes: {why}")),
        );
        RETURNS_PAUSED.set(
            "",
            self.are_returns_paused()
                .then_some("agents cannot return since the last restore or recovery"),
        );
        SIGNING_LIMITED.set("", self.issuer.shortfall());
        let member_count = self.state.local().members().count();
        self.connections
            .update_condition(&self.members, member_count);
        self.members.update_conditions(self);
    }

    /// Updates the conditions and gauges every second. Never returns.
    pub async fn measure(self) {
        let start = Stopwatch::start();
        let mut ticks =
            environment::ticks(&**self.state.consensus().clock(), Duration::from_secs(1));
        let mut gauges = chancery_telemetry::ConditionGauges::default();
        loop {
            self.update_conditions();
            gauges.update();
            chancery_telemetry::freshness(self.state.age());
            let is_ready = self.obstacles().is_empty();
            self.impaired
                .store(!is_ready || self.is_impaired(), Ordering::Relaxed);
            chancery_telemetry::ready(is_ready);
            chancery_telemetry::outage_budget(&self.outage_parts());
            chancery_telemetry::published_jwt_keys(self.published_jwt_keys());
            self.measure_as_spire(start.elapsed());
            ticks.tick().await;
        }
    }
}

impl Health {
    /// Updates the gauges that SPIRE has too.
    fn measure_as_spire(&self, uptime: Duration) {
        use chancery_telemetry::spire;
        let trust_domain = self.issuer.trust_domain().as_str();
        spire::running(VERSION, trust_domain, uptime);
        let (entries, agents) = {
            let directory = self.state.local();
            (directory.entry_count(), directory.agent_count())
        };
        spire::held(entries, agents);
        if let Some(expires_at) = self.issuer.x509_authority_expires_at() {
            let now_ms = self.state.consensus().clock().now_unix_ms();
            spire::authority(trust_domain, expires_at, now_ms.div_euclid(1_000));
        }
    }
}

impl SelfStatus for Health {
    fn node_status(&self) -> wire::NodeStatusResponse {
        let consensus = self.state.consensus();
        let (applied_index, state_digest) = consensus.registry().digest();
        let mut shortfalls = Vec::from_iter(self.issuer.shortfall());
        shortfalls.extend(self.plugins.problems());
        wire::NodeStatusResponse {
            applied_index,
            state_digest,
            version: VERSION.into(),
            clock_unix_ms: consensus.clock().now_unix_ms(),
            freshness_ms: self
                .state
                .age()
                .map(|a| u64::try_from(a.as_millis()).unwrap_or(u64::MAX)),
            not_ready: self.obstacles().join("; "),
            shortfall: shortfalls.join("; "),
            key_backend: self.issuer.key_backend().as_str().into(),
            no_room: consensus.disk().short().unwrap_or_default(),
            feature_level: FEATURE_LEVEL,
            members: consensus.pins(),
            checkpoints: consensus.checkpoints(),
            backup: chancery_base::lock(&self.backup).clone(),
            settings_digest: self.settings.values().digest(),
            refresh_hint: self.refresh_hint,
            key_cache_seconds: self.key_cache_seconds,
            rotation_waits: chancery_base::lock(&self.rotation_waits).clone(),
            weak_defaults: self.weak_defaults.borrow().clone(),
            upgrade_actions: self.upgrade_actions.clone(),
            refuses_workloads: self.audit.obstacle().is_some(),
            owes_ledger: self.ledger.has_unrecorded(),
            connections: self.connections.own().open,
            connections_max: self.connections.own().max,
            // The peer port adds what it knows.
            ..wire::NodeStatusResponse::default()
        }
    }

    fn outage_parts(&self) -> Vec<(&'static str, i64)> {
        let parts = Self::outage_parts(self).into_iter();
        parts
            .map(|(part, left)| (part, i64::try_from(left.as_secs()).unwrap_or(i64::MAX)))
            .collect()
    }

    fn stale_limit(&self) -> Duration {
        self.state.stale_limit()
    }

    fn conditions(&self) -> Option<Vec<Condition>> {
        self.update_conditions();
        let consensus = self.state.consensus();
        let now_ms = consensus.clock().now_unix_ms();
        Some(chancery_cluster::conditions::own(consensus.me(), now_ms))
    }
}

impl StatusSource for Health {
    /// A process that answers is live: every failure that a restart could repair ends it.
    fn live(&self) -> Findings {
        no_findings()
    }

    fn ready(&self, for_write: bool) -> Findings {
        let mut found = self.findings();
        if self.state.is_behind() {
            let why = "it has not caught up with the leader; check its disk";
            let datastore = found.entry(subsystem::DATASTORE).or_default();
            datastore.insert("freshness_err", why.to_owned());
        }
        if for_write && self.state.age().is_none_or(|age| age > QUORUM_WITHIN) {
            let datastore = found.entry(subsystem::DATASTORE).or_default();
            datastore.insert("write_err", "no quorum answers: writes wait".to_owned());
        } else if for_write && let Some(why) = self.state.consensus().disk().no_room() {
            let datastore = found.entry(subsystem::DATASTORE).or_default();
            datastore.insert("write_err", format!("writes are refused: {why}"));
        }
        found
    }
}

/// Every subsystem, without problems.
fn no_findings() -> Findings {
    [
        subsystem::DATASTORE,
        subsystem::SERVER,
        subsystem::CA,
        subsystem::ROTATOR,
    ]
    .into_iter()
    .map(|name| (name, BTreeMap::new()))
    .collect()
}
