//! `run`: the agent itself.

use std::path::Path;
use std::sync::Arc;

use anyhow::Context as _;
use chancery_api::chancery::watch::v1::StopReason;
use chancery_base::environment::Stopwatch;
use chancery_base::process::keep_memory_off_disk;
use chancery_base::service_manager::ServiceManager;
use chancery_client::state::Store;
use chancery_conditions::catalogue::agent::SETTING_NOT_APPLIED;
use chancery_conditions::log_upkeep;
use clap::Args;
use futures::future::OptionFuture;
use tokio::task::JoinSet;
use zeroize::Zeroizing;

use super::config_flags::{ConfigFlags, Loaded};
use super::service;
use crate::attest::read_token;
use crate::checks::{self, Occasion};
use crate::config::Config;
use crate::lock::{self, Lock};
use crate::log::{self, LogLevels};
use crate::manager::{AgentStatus, Manager};
use crate::plugins::AgentPlugins;
use crate::running::Running;
use crate::telemetry::Endpoints;
use crate::workload::{
    self, SavedTokens, SocketServer, SocketStore, Visibility, Workloads, broker,
};
use crate::{admin, conditions, diagnostics, folders, stop_notice, svid_store};

#[derive(Args)]
#[command(after_help = "Examples:\n  \
    chancery-agent run -config /etc/chancery/agent.toml\n  \
    chancery-agent run -config /etc/chancery/agent.toml -joinTokenFile /root/token")]
pub(super) struct Run {
    #[command(flatten)]
    flags: ConfigFlags,
}

impl Run {
    /// Runs until the agent is stopped.
    ///
    /// # Errors
    /// The agent cannot start, or must end.
    pub(super) async fn run(self) -> anyhow::Result<()> {
        let sockets = SocketStore::of_process();
        self.run_with_log()
            .await
            .inspect_err(|_| sockets.remove_all())
    }

    async fn run_with_log(self) -> anyhow::Result<()> {
        let text = self.flags.read()?;
        let loaded = self.flags.load(&text)?;
        let settings = match self.flags.is_agent_conf(&text) {
            true => String::new(),
            false => diagnostics::settings(&text),
        };
        drop(text);
        let config = &loaded.config;
        config.tls.install(crate::telemetry::names::TLS_HANDSHAKES);
        let path = config.log_file.as_deref();
        let (levels, file) =
            log::start(config.log_format, path, config.log_level).context("log_file")?;
        tokio::spawn(log_upkeep::start(file.clone()).context("cannot handle SIGHUP")?);
        let sources = diagnostics::Sources {
            log: file.clone(),
            settings,
        };
        let ended = self.start(loaded, levels, sources).await;
        match &ended {
            Ok(()) => tracing::info!("Agent stopped gracefully"),
            // Standard error gets it too, which may be lost. Alerts for SPIRE search for this line.
            Err(error) if file.path().is_some() || super::is_spire_agent() => {
                tracing::error!(error = format!("{error:#}"), "Agent crashed");
            }
            Err(_) => {}
        }
        file.finish();
        ended
    }

    async fn start(
        self,
        loaded: Loaded,
        levels: LogLevels,
        sources: diagnostics::Sources,
    ) -> anyhow::Result<()> {
        let (flags, config) = (self.flags, loaded.config);
        for warning in &loaded.warnings {
            tracing::warn!("configuration: {warning}");
        }
        keep_memory_off_disk();
        if flags.join_token.is_some() {
            tracing::warn!(
                "-joinToken: others on this host can read the token; use -joinTokenFile"
            );
        }
        let is_by_flag = flags.join_token_file.is_some();
        let given = flags.join_token.map(Zeroizing::new).or(loaded.join_token);
        let token = match (given, &config.join_token_file) {
            (Some(token), _) => Some(token),
            // An agent that attested before needs no token, and the file may have been removed.
            (None, Some(file)) if is_by_flag || file.exists() => {
                Some(read_token(file).context("join token")?)
            }
            (None, Some(file)) => {
                tracing::info!(file = %file.display(), "join_token_file does not exist; continuing without a join token");
                None
            }
            (None, None) => None,
        };
        let has_token = token.is_some();
        checks::check(&flags.config, &config, Occasion::Start { has_token })?;
        serve(&flags.config, config, token, levels, sources).await
    }
}

async fn serve(
    config_file: &Path,
    config: Config,
    token: Option<Zeroizing<String>>,
    levels: LogLevels,
    sources: diagnostics::Sources,
) -> anyhow::Result<()> {
    let started = Stopwatch::start();
    let service = ServiceManager::of_process();
    let ready_timer = tokio::spawn(service::ready_after_timeout(service.clone()));
    let data_dir = &config.data_dir;
    let _lock = lock_data_dir(&config)
        .await
        .with_context(|| data_dir.display().to_string())?;
    // All of this happens before a join token is used, since a port or a socket may be taken.
    let socket = &config.socket_path;
    let endpoints = Endpoints::start(
        config.telemetry.clone(),
        &config.trust_domain,
        socket.clone(),
    )
    .await?;
    let listener = workload::listen(socket, config.socket_folders);
    let listener = listener.with_context(|| socket.display().to_string())?;
    let visibility = Visibility::new(checks::attests_only_by_proc(&config));
    let server = SocketServer::for_workloads(listener, &config.limits, visibility);
    let admin_listener = config.admin_socket_path.as_deref().map(|path| {
        let listener = workload::listen_for_group(path, config.socket_folders);
        listener.with_context(|| format!("admin_socket_path: {}", path.display()))
    });
    let admin_listener = admin_listener.transpose()?;
    let bind = |settings| broker::Endpoint::bind(settings, config.socket_folders);
    let broker = OptionFuture::from(config.broker.clone().map(bind));
    let broker = broker.await.transpose()?;
    SocketStore::of_process().remove_unused();
    // After the metrics recorder exists.
    let plugins = AgentPlugins::start(&config);
    service.status("Attesting to the cluster");
    let manager = match Manager::start(config.clone(), token, plugins.clone()).await {
        Ok(manager) => manager,
        Err(error) => {
            plugins.all.stop().await;
            return Err(error.into());
        }
    };
    service.status("Waiting for a server to send the registration entries of this host");
    let (snapshots, demand) = (manager.subscribe(), manager.demand());
    let settings = config.workload_settings(&plugins.all);
    let revocations = manager.revocations();
    let _follower = JoinSet::from_iter([revocations.clone().follow(manager.servers())]);
    let agent = manager.status();
    let workloads = Workloads::new(
        snapshots.clone(),
        demand.clone(),
        manager.requester(),
        revocations.clone(),
        manager.locks(),
        move || agent.svid().id,
        settings,
    );
    let saved_tokens = SavedTokens::new(Arc::clone(&workloads), manager.restart_cache());
    let running = Running {
        agent: manager.status(),
        snapshots: snapshots.clone(),
        workloads: Arc::clone(&workloads),
    };
    let admin_routes = admin::routes(running.clone(), started, levels);
    // It also serves while no server answers.
    let admin_server =
        admin_listener.map(|listener| SocketServer::for_admins(listener, admin_routes.clone()));
    let unused_attestor = checks::unused_attestor(config_file, &config);
    let _report = JoinSet::from_iter(
        unused_attestor.map(|cause| report_until_attested(cause, manager.status())),
    );
    let serving = async {
        // Until then, calls wait.
        if snapshots.clone().wait_for(Option::is_some).await.is_err() {
            return;
        }
        saved_tokens.restore();
        let first_revocations = revocations.await_first_list();
        let (state, metrics) = (running.clone(), endpoints.metrics());
        endpoints.set_running(running.clone());
        let streams =
            Arc::clone(&workloads).serve(&server, move || sources.read(&state, &metrics()));
        if let Some(server) = &admin_server {
            Arc::clone(&workloads).serve_delegates(server, admin_routes);
        }
        tracing::info!(socket = %socket.display(), "serving the Workload API");
        ready_timer.abort();
        let broker =
            broker.map(|broker| broker.serve(Arc::clone(&workloads), running.agent.clone()));
        let _conditions = JoinSet::from_iter([conditions::keep_current(snapshots.clone())]);
        tokio::join!(
            streams,
            first_revocations,
            saved_tokens.keep_current(),
            OptionFuture::from(broker),
            svid_store::run(
                config.stores.clone(),
                &plugins.all,
                &config.data_dir,
                snapshots.clone(),
                demand
            ),
            service::keep_status_line(service.clone(), snapshots.clone()),
        );
    };
    let mut terminate = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::terminate())?;
    // The manager keeps running meanwhile, for the calls that have begun.
    let stopped = async {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = tokio::signal::ctrl_c() => {}
        }
        let admin_server = OptionFuture::from(admin_server.as_ref().map(SocketServer::stop));
        let (reason, ..) = tokio::join!(stop_notice::find_reason(), server.stop(), admin_server);
        reason
    };
    let servers = manager.servers();
    let ended = tokio::select! {
        error = manager.run() => Err(error.into()),
        () = serving => Ok(StopReason::AgentOnly),
        reason = stopped => Ok(reason),
    };
    drop((server, admin_server));
    service.stopping("Stopping");
    if let Ok(reason) = &ended {
        saved_tokens.save();
        stop_notice::send(&servers, *reason).await;
    }
    plugins.all.stop().await;
    ended.map(drop)
}

async fn lock_data_dir(config: &Config) -> anyhow::Result<Lock> {
    folders::make_private(&config.data_dir)?;
    // Before the lock, because this may reset the modes of the files.
    Store::open(&config.data_dir, config.keys)?;
    Ok(lock::lock(&config.data_dir).await?)
}

/// Reports a setting without effect, until the agent has attested as another host.
async fn report_until_attested(cause: String, agent: AgentStatus) {
    tracing::warn!("configuration: {cause}");
    let condition = SETTING_NOT_APPLIED.scoped("node_attestor");
    condition.raise(cause);
    let id = agent.svid().id;
    while agent.svid().id == id {
        tokio::time::sleep(conditions::CHECK_INTERVAL).await;
    }
}
