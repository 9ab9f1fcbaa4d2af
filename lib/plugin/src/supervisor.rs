//! Keeps a plugin running: restarts it with growing pauses, and reports each failure.

use std::sync::Arc;
use std::time::Duration;

use chancery_base::backoff::Backoff;
use chancery_base::environment::{self, Stopwatch};
use chancery_conditions::catalogue::process::PLUGIN_FAILS;
use futures::future::OptionFuture;
use metrics::{counter, gauge};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tonic::transport::Channel;

use crate::config::Data;
use crate::host_metrics::HostMetrics;
use crate::instance::{Host, Instance};
use crate::{PluginConfig, Program};

/// Range of the pause before a restart.
const PAUSE: Duration = Duration::from_millis(200);
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// A run that lasted this long resets the pauses.
const STABLE_RUN: Duration = Duration::from_secs(60);
/// How often the plugin is pinged and its data file is read.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Time for a start, unless the time for calls is longer.
const START_LIMIT: Duration = Duration::from_secs(60);

#[derive(Clone)]
pub(crate) enum State {
    /// For the first time.
    Starting,
    Running(Run),
    /// Until it runs again.
    Failed(String),
}

/// A plugin between a start and the next failure.
#[derive(Clone)]
pub(crate) struct Run {
    pub(crate) channel: Channel,
    /// Receives the reason for a restart of this run.
    pub(crate) faults: mpsc::Sender<String>,
}

pub(crate) struct Supervisor {
    pub(crate) config: Arc<PluginConfig>,
    pub(crate) host: Host,
    pub(crate) state: watch::Sender<State>,
    pub(crate) stop: CancellationToken,
}

impl Supervisor {
    /// Runs until `stop`.
    pub(crate) async fn run(self) {
        let (plugin_type, plugin_name) = (self.config.kind.as_str(), &self.config.name);
        if self.config.checksum.is_none() {
            tracing::warn!(plugin_type, plugin_name, "Plugin checksum not configured");
        }
        let (up, restarts) = match self.host.program {
            Program::Server => ("chancery_plugin_up", "chancery_plugin_restarts_total"),
            Program::Agent => (
                "chancery_agent_plugin_up",
                "chancery_agent_plugin_restarts_total",
            ),
        };
        let labels = [
            ("type", plugin_type.to_owned()),
            ("name", plugin_name.clone()),
        ];
        let (up, restarts) = (gauge!(up, &labels), counter!(restarts, &labels));
        let metrics = Arc::new(HostMetrics::new(self.host.program, plugin_name));
        let mut backoff = Backoff::new(PAUSE, PAUSE_MAX);
        let (subject, mut has_failed) = (self.subject(), false);
        while !self.stop.is_cancelled() {
            let Some(started) = self.stop.run_until_cancelled(self.start(&metrics)).await else {
                break;
            };
            let since = Stopwatch::start();
            let error = match started {
                Err(error) => error,
                Ok(mut instance) => {
                    tracing::info!(plugin_type, plugin_name, "Plugin loaded");
                    up.set(1);
                    if has_failed {
                        // It stays for a while, so that a plugin that fails again and again shows.
                        let cause = format!("the plugin {subject} failed and was restarted");
                        PLUGIN_FAILS.note(&subject, cause);
                    }
                    let Some(error) = self
                        .stop
                        .run_until_cancelled(self.watch(&mut instance))
                        .await
                    else {
                        instance.stop().await;
                        break;
                    };
                    error
                }
            };
            up.set(0);
            restarts.increment(1);
            if since.elapsed() > STABLE_RUN {
                backoff.reset();
            }
            let pause = backoff.next(environment::fraction());
            tracing::error!(
                plugin_type,
                plugin_name,
                error,
                ?pause,
                "a plugin failed; restarting it"
            );
            PLUGIN_FAILS.raise(
                &subject,
                format!("the plugin {subject} does not run: {error}"),
            );
            has_failed = true;
            self.state.send_replace(State::Failed(error));
            self.stop.run_until_cancelled(sleep(pause)).await;
        }
        self.state
            .send_replace(State::Failed("it was stopped".into()));
    }

    fn subject(&self) -> String {
        format!("{} {:?}", self.config.kind.as_str(), self.config.name)
    }

    async fn start(&self, metrics: &Arc<HostMetrics>) -> Result<Instance, String> {
        let limit = START_LIMIT.max(self.config.timeout);
        let started = timeout(limit, Instance::start(&self.config, &self.host, metrics)).await;
        started.unwrap_or_else(|_| Err(format!("it did not start within {limit:?}")))
    }

    /// Offers a plugin to callers until it fails, and returns why.
    async fn watch(&self, instance: &mut Instance) -> String {
        let (faults, mut fault) = mpsc::channel(1);
        let channel = instance.channel.clone();
        self.state
            .send_replace(State::Running(Run { channel, faults }));
        let has_file = matches!(self.config.data, Data::File(_));
        let mut reload = has_file
            .then(|| signal(SignalKind::user_defined1()).ok())
            .flatten();
        let limit = self.config.timeout;
        loop {
            tokio::select! {
                biased;
                ended = instance.process.ended() => return ended,
                Some(fault) = fault.recv() => return fault,
                Some(_) = OptionFuture::from(reload.as_mut().map(|signal| signal.recv())) => {}
                () = sleep(CHECK_INTERVAL) => {}
            }
            let check = async {
                instance.ping().await?;
                if has_file {
                    self.reconfigure(instance).await;
                }
                Ok(())
            };
            match timeout(limit, check).await {
                Ok(Ok(())) => {}
                Ok(Err(error)) => return error,
                Err(_) => return format!("it did not respond within {limit:?}"),
            }
        }
    }

    /// After an error the plugin keeps its configuration.
    async fn reconfigure(&self, instance: &mut Instance) {
        let (plugin_type, plugin_name) = (self.config.kind.as_str(), &self.config.name);
        let configure = async {
            let data = self.config.read_data()?.unwrap_or_default();
            instance.configure(&self.host, data).await
        };
        match configure.await {
            Ok(false) => {}
            Ok(true) => tracing::info!(plugin_type, plugin_name, "Plugin reconfigured"),
            Err(error) => {
                tracing::error!(
                    plugin_type,
                    plugin_name,
                    error,
                    "Failed to reconfigure plugin"
                );
                let subject = self.subject();
                let cause = format!("the plugin {subject} keeps its old configuration: {error}");
                PLUGIN_FAILS.note(&subject, cause);
            }
        }
    }
}
