//! The handles through which a program calls its plugins.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::watch;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::supervisor::{Run, State, Supervisor};
use crate::{Host, Kind, PluginConfig};

/// All plugins of a program. Cheap to clone.
#[derive(Clone, Default)]
pub struct Plugins {
    all: Vec<Plugin>,
    stop: CancellationToken,
    supervisors: TaskTracker,
}

impl Plugins {
    /// Starts the plugins in the background, and keeps them running.
    pub fn start(configs: &[PluginConfig], host: &Host) -> Self {
        let mut plugins = Self::default();
        for config in configs {
            let config = Arc::new(config.clone());
            let (sender, state) = watch::channel(State::Starting);
            let supervisor = Supervisor {
                config: Arc::clone(&config),
                host: host.clone(),
                state: sender,
                stop: plugins.stop.clone(),
            };
            plugins.supervisors.spawn(supervisor.run());
            plugins.all.push(Plugin {
                // Plugins are started once, and their names label metrics.
                name: config.name.clone().leak(),
                config,
                state,
                responses: Arc::default(),
            });
        }
        plugins
    }

    /// The plugins of a type, in the order of the configuration.
    pub fn of(&self, kind: Kind) -> impl Iterator<Item = Plugin> {
        let all = self.all.iter();
        all.filter(move |plugin| plugin.config.kind == kind)
            .cloned()
    }

    /// Whether a plugin has this type and name. It replaces the built-in one.
    pub fn has(&self, kind: Kind, name: &str) -> bool {
        self.of(kind).any(|plugin| plugin.name == name)
    }

    /// One sentence for each plugin that does not run.
    pub fn problems(&self) -> Vec<String> {
        self.all.iter().filter_map(Plugin::problem).collect()
    }

    /// Lets the plugins clean up, and waits at most 2 s for their end.
    pub async fn stop(&self) {
        self.stop.cancel();
        self.supervisors.close();
        self.supervisors.wait().await;
    }
}

/// A plugin, across its restarts. Cheap to clone.
#[derive(Clone)]
pub struct Plugin {
    name: &'static str,
    config: Arc<PluginConfig>,
    state: watch::Receiver<State>,
    /// Number of finished calls.
    responses: Arc<AtomicU64>,
}

impl fmt::Debug for Plugin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.config.fmt(f)
    }
}

impl Plugin {
    /// Its name in the configuration.
    pub fn name(&self) -> &'static str {
        self.name
    }

    /// Why it does not run, if it has failed.
    pub fn problem(&self) -> Option<String> {
        match &*self.state.borrow() {
            State::Failed(why) => Some(format!("the plugin {self:?} does not run: {why}")),
            _ => None,
        }
    }

    /// Calls the plugin. A call that exceeds the plugin's `timeout` restarts it, unless other calls
    /// finished meanwhile: one slow caller must not interrupt the others.
    ///
    /// # Errors
    /// The plugin's error with SPIRE's prefix, such as `keymanager(NAME): `. `Unavailable` if the
    /// plugin does not run, crashes or hangs.
    pub async fn call<T, F>(&self, call: impl FnOnce(Channel) -> F) -> Result<T, Status>
    where
        F: Future<Output = Result<T, Status>>,
    {
        let run = self.run().await?;
        let limit = self.config.timeout;
        let responses = self.responses.load(Ordering::Relaxed);
        match timeout(limit, call(run.channel)).await {
            Ok(result) => {
                self.responses.fetch_add(1, Ordering::Relaxed);
                result.map_err(|status| self.wrap(&status))
            }
            Err(_) => {
                let why = format!("it did not respond within {limit:?}");
                if self.responses.load(Ordering::Relaxed) == responses {
                    // One reason is enough.
                    let _ = run.faults.try_send(why.clone());
                }
                Err(self.error(Code::Unavailable, &why))
            }
        }
    }

    /// The connection, for streams that have no time limit. They fail when the plugin restarts.
    ///
    /// # Errors
    /// `Unavailable` if the plugin does not run.
    pub async fn channel(&self) -> Result<Channel, Status> {
        Ok(self.run().await?.channel)
    }

    /// Reports an invalid response, and restarts the plugin. Returns the error for the caller.
    pub fn invalid(&self, why: impl fmt::Display) -> Status {
        if let State::Running(run) = &*self.state.borrow() {
            let _ = run.faults.try_send(format!("invalid response: {why}"));
        }
        self.error(Code::Internal, &why.to_string())
    }

    /// An error of the plugin, with SPIRE's prefix.
    pub fn wrap(&self, status: &Status) -> Status {
        // Only errors of the connection have a source.
        match std::error::Error::source(status) {
            Some(_) => self.error(Code::Unavailable, "the connection to the plugin failed"),
            None => self.error(status.code(), status.message()),
        }
    }

    /// Waits until the plugin runs.
    pub async fn running(&self) {
        let mut state = self.state.clone();
        let is_running = |state: &State| matches!(state, State::Running(_));
        if state.wait_for(is_running).await.is_err() {
            std::future::pending().await
        }
    }

    fn error(&self, code: Code, message: &str) -> Status {
        let kind = self.config.kind.as_str().to_lowercase();
        Status::new(code, format!("{kind}({}): {message}", self.name()))
    }

    /// Waits only for the first start.
    async fn run(&self) -> Result<Run, Status> {
        let mut state = self.state.clone();
        let _ = timeout(
            self.config.timeout,
            state.wait_for(|s| !matches!(s, State::Starting)),
        )
        .await;
        match &*self.state.borrow() {
            State::Running(run) => Ok(run.clone()),
            // The reason is in the log; callers may be anonymous.
            _ => Err(self.error(Code::Unavailable, "the plugin does not run; try again")),
        }
    }
}
