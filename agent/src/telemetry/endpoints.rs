//! Serves metrics and health checks over HTTP, from the start of the agent on.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::{Context as _, bail};
use chancery_api::grpc::health::v1::HealthCheckRequest;
use chancery_api::grpc::health::v1::health_client::HealthClient;
use chancery_base::environment::{self, Stopwatch};
use chancery_client::workload::{ClientError, Socket, connect};
use chancery_identity::id::TrustDomain;
use chancery_tls::metrics_settings::MetricsTlsSettings;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use metrics::{describe_counter, describe_gauge, describe_histogram, gauge};
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusHandle};
use tokio::net::TcpListener;
use tokio::task::JoinSet;

use super::names::{self, Kind};
use super::{IS_ENABLED, spire};
use crate::conditions::STARTING;
use crate::http_pages::{self, Page};
use crate::running::Running;
use crate::workload::ensure_serving;

/// Upper bounds of histogram buckets in seconds.
const BUCKETS_SECONDS: [f64; 10] = [0.0005, 0.001, 0.005, 0.01, 0.05, 0.1, 0.5, 1.0, 5.0, 30.0];
/// Quantiles of SPIRE's summaries.
const QUANTILES: [f64; 3] = [0.5, 0.9, 0.99];
/// Interval in which histograms are summed up, so that they stay small without scrapes.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(5);
/// Longest wait of the readiness check for the Workload API.
const PROBE_LIMIT: Duration = Duration::from_secs(3);

/// `[metrics]` and `[health]`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TelemetrySettings {
    pub(crate) metrics_address: Option<SocketAddr>,
    pub(crate) has_spire_names: bool,
    pub(crate) tls: Option<MetricsTlsSettings>,
    pub(crate) health_address: Option<SocketAddr>,
    pub(crate) live_path: String,
    pub(crate) ready_path: String,
}

impl TelemetrySettings {
    /// `health.address`, unless the listener for metrics receives its connections.
    pub(crate) fn health_listener(&self) -> Option<SocketAddr> {
        self.health_address.filter(|health| {
            let metrics = self.metrics_address;
            metrics.is_none_or(|metrics| !chancery_config::receives(metrics, *health))
        })
    }
}

/// Serves until this value is dropped.
pub(crate) struct Endpoints {
    pages: Arc<Pages>,
    _tasks: JoinSet<()>,
}

pub(super) struct Pages {
    settings: TelemetrySettings,
    metrics: Option<PrometheusHandle>,
    started: Stopwatch,
    /// Of the Workload API.
    socket: Socket,
    /// Set when the agent serves workloads.
    pub(super) running: OnceLock<Running>,
}

impl Endpoints {
    /// # Errors
    /// The agent cannot listen.
    pub(crate) async fn start(
        settings: TelemetrySettings,
        trust_domain: &TrustDomain,
        socket_path: PathBuf,
    ) -> anyhow::Result<Self> {
        let mut tasks = JoinSet::new();
        let metrics = settings
            .metrics_address
            .map(|_| install(&settings, trust_domain));
        let metrics = metrics.transpose()?;
        if let Some(metrics) = metrics.clone() {
            tasks.spawn(async move {
                loop {
                    tokio::time::sleep(UPKEEP_INTERVAL).await;
                    metrics.run_upkeep();
                }
            });
        }
        let addresses = [settings.metrics_address, settings.health_listener()];
        let pages = Arc::new(Pages {
            settings,
            metrics,
            started: Stopwatch::start(),
            socket: Socket::Unix(socket_path),
            running: OnceLock::new(),
        });
        for address in BTreeSet::from_iter(addresses.into_iter().flatten()) {
            let key = if addresses[0] == Some(address) {
                "metrics"
            } else {
                "health"
            };
            let listener = TcpListener::bind(address).await;
            let listener =
                listener.with_context(|| format!("{key}.address: cannot listen on {address}"))?;
            let tls = match &pages.settings.tls {
                Some(tls) if key == "metrics" => Some(tls.start(pages.clone(), &mut tasks)?),
                _ => None,
            };
            let pages = Arc::clone(&pages);
            tasks.spawn(http_pages::serve(listener, tls, move |path, local| {
                pages.get(address, local, path)
            }));
        }
        Ok(Self {
            pages,
            _tasks: tasks,
        })
    }

    /// Renders the metrics; nothing without `metrics.address`.
    pub(crate) fn metrics(&self) -> impl Fn() -> String + use<> {
        let pages = Arc::clone(&self.pages);
        move || {
            pages
                .metrics
                .as_ref()
                .map(|metrics| pages.metrics(metrics))
                .unwrap_or_default()
        }
    }

    /// Reports that the agent serves workloads.
    pub(crate) fn set_running(&self, running: Running) {
        self.pages.running.get_or_init(|| running);
    }
}

fn install(settings: &TelemetrySettings, domain: &TrustDomain) -> anyhow::Result<PrometheusHandle> {
    let metrics = PrometheusBuilder::new()
        .set_quantiles(&QUANTILES)?
        .set_buckets_for_metric(Matcher::Prefix("chancery_".into()), &BUCKETS_SECONDS)?
        .install_recorder()?;
    IS_ENABLED.store(true, Ordering::Relaxed);
    if settings.has_spire_names {
        spire::enable();
    }
    for &(name, kind, _, help) in names::DECLARED {
        match kind {
            Kind::Counter => describe_counter!(name, help),
            Kind::Gauge => describe_gauge!(name, help),
            Kind::Histogram => describe_histogram!(name, help),
        }
    }
    let version = env!("CARGO_PKG_VERSION");
    gauge!(names::BUILD_INFO, "version" => version).set(1);
    spire::set(
        "started",
        &[("version", version), ("trust_domain_id", domain.as_str())],
        1.0,
    );
    Ok(metrics)
}

impl Pages {
    /// `address` is that of the listener, and `local` the one that the client has called.
    fn get(
        self: &Arc<Self>,
        address: SocketAddr,
        local: SocketAddr,
        path: &str,
    ) -> Option<BoxFuture<'static, Page>> {
        let settings = &self.settings;
        let has_health = settings
            .health_address
            .is_some_and(|health| health == address || chancery_config::receives(health, local));
        let page = if path == "/metrics" && settings.metrics_address == Some(address) {
            Page::metrics(self.metrics(self.metrics.as_ref()?))
        } else if has_health && path == settings.ready_path {
            return Some(Arc::clone(self).readiness().boxed());
        } else {
            // A restart repairs nothing while the process responds.
            (has_health && path == settings.live_path).then(|| Page::health("agent", None))?
        };
        Some(std::future::ready(page).boxed())
    }

    async fn readiness(self: Arc<Self>) -> Page {
        let problem = self
            .check_ready()
            .await
            .err()
            .map(|error| error.to_string());
        Page::health("agent", problem.as_deref())
    }

    /// Calls the agent through its socket, as a workload does. The call is not attested, because each probe
    /// would then cost a request to the kubelet or the API server.
    async fn check_ready(&self) -> anyhow::Result<()> {
        match self.running.get().and_then(Running::snapshot) {
            None => bail!(STARTING),
            Some(snapshot) if snapshot.is_serving(environment::now()) => {}
            Some(snapshot) if snapshot.is_host_locked => bail!("this host is locked"),
            Some(_) => bail!("no identity has a valid SVID, and no server signs one"),
        }
        let call = async {
            let mut client = HealthClient::new(connect(&self.socket).await?);
            let response = client.check(HealthCheckRequest::default()).await;
            ensure_serving(&response.map_err(ClientError::from)?)
        };
        let answer = tokio::time::timeout(PROBE_LIMIT, call).await;
        answer.with_context(|| format!("no answer at {} within {PROBE_LIMIT:?}", self.socket))?
    }

    fn metrics(&self, metrics: &PrometheusHandle) -> String {
        spire::set(
            "uptime_in_ms",
            &[],
            self.started.elapsed().as_millis() as f64,
        );
        spire::set("bootstrapped", &[], f64::from(self.running.get().is_some()));
        if let Some(running) = self.running.get() {
            record_state(running);
        }
        let snapshot = self.running.get().and_then(Running::snapshot);
        let current = crate::conditions::current(snapshot.as_deref());
        for kind in chancery_conditions::catalogue::of_agent() {
            let is_listed = current.iter().any(|found| found.kind.name == kind.name);
            gauge!(names::CONDITION, "name" => kind.name).set(f64::from(is_listed));
        }
        let mut page = metrics.render();
        for (name, value) in chancery_base::process_metrics::read() {
            let kind = if name.ends_with("_total") {
                "counter"
            } else {
                "gauge"
            };
            let _ = write!(page, "# TYPE {name} {kind}\n{name} {value}\n\n");
        }
        page
    }
}

fn record_state(running: &Running) {
    let counts = running.counts();
    gauge!(names::LAST_SYNC).set(running.agent.last_sync() as f64);
    gauge!(names::OWN_EXPIRY).set(running.agent.svid().expires_at as f64);
    gauge!(names::ENTRIES).set(counts.entries as f64);
    gauge!(names::MISSING).set(counts.missing_svids as f64);
    gauge!(names::SVIDS, "type" => "x509").set(counts.x509_svids as f64);
    gauge!(names::SVIDS, "type" => "jwt").set(counts.jwt_svids as f64);
    gauge!(names::SVIDS, "type" => "store").set(counts.stored_svids as f64);
    gauge!(names::SVIDS, "type" => "wit").set(counts.wit_svids as f64);
    let revocations = &running.workloads.revocations;
    gauge!(names::REVOCATIONS).set(revocations.count() as f64);
    gauge!(names::REVOCATIONS_UP).set(f64::from(revocations.is_watching()));
    let x509 = [("svid_type", "X509")];
    spire::set("lru_cache_record_map_size", &x509, counts.entries as f64);
    spire::set("lru_cache_svid_map_size", &x509, counts.x509_svids as f64);
    spire::set("jwt_svid_cache_size", &[], counts.jwt_svids as f64);
}
