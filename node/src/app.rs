//! The composition root: the parts of a server, and the order in which they start and stop.
//!
//! Consensus (Raft core, peers, barriers, forwarding) runs on its own runtime, so that many
//! signatures or handshakes at once cannot delay heartbeats.

mod admin_port;
mod api;
mod attestors;
mod background;
mod ca_keys;
mod catching_up;
mod checks;
mod cluster;
mod config_file;
mod data_dir;
mod departments;
#[cfg(feature = "faults")]
mod faults;
mod former_cluster;
mod founding;
#[cfg(target_env = "gnu")]
mod heap;
mod host;
mod issuance;
mod istio;
mod joining;
mod kubernetes;
mod locations;
mod log_file;
mod metrics_svids;
mod node;
mod own_files;
mod parts;
mod peer_port;
mod plugins;
mod ports;
mod recovery;
mod reload;
mod running;
mod settings;
mod signals;
mod status_line;
mod storage;
pub(crate) mod upstream_tasks;
mod web;

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use chancery_audit::Audit;
use chancery_base::environment::Stopwatch;
use chancery_base::log_file::LogFile;
use chancery_base::process::keep_memory_off_disk;
use chancery_cluster::formation::VERSION;
use chancery_conditions::catalogue::members::NOT_ISSUING;
use chancery_conditions::log_upkeep;
use chancery_issuance::authority::delete_copies_after_removal;
use chancery_server_config::{Config, Problem};
use chancery_settings_services::{Load, OwnSettings};
use chancery_telemetry::{LogLevels, PrometheusHandle};
use chancery_transport::Limits;
use futures::FutureExt as _;
use tokio::runtime::{Builder, Handle};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use self::admin_port::AdminPort;
use self::api::{Api, log_admin_api, serve_status};
use self::attestors::read_attestor_files;
use self::background::{
    spawn_authority_tasks, spawn_backups, spawn_maintenance_tasks, spawn_rotations,
};
use self::ca_keys::KeyBackend;
use self::catching_up::{must_start_again, note_reason, start_again};
pub(crate) use self::checks::{check_all, check_start};
use self::cluster::Cluster;
pub(crate) use self::data_dir::{LockedDataDir, QUARANTINE, lock_data_dir};
pub use self::data_dir::{SetAside, init_cluster, set_aside};
use self::departments::{spawn_department_tasks, verifier};
pub(crate) use self::former_cluster::fetch_config_map;
use self::founding::{announce_start, found_cluster, wait_until_founded};
use self::host::Host;
use self::issuance::Issuance;
pub(crate) use self::kubernetes::SEALED_KEYS;
use self::kubernetes::spawn_kubernetes_tasks;
use self::log_file::log_file;
use self::node::{Node, check_high_water, load_or_create_record};
use self::own_files::close_to_others;
pub(crate) use self::own_files::give_to_owner;
use self::parts::Parts;
use self::plugins::ServerPlugins;
use self::ports::Ports;
use self::recovery::replace_cluster;
use self::running::{Removed, Running};
use self::settings::formation_plan;
pub(crate) use self::settings::key_type;
use self::signals::StopSignals;
use self::status_line::keep_status_line;
use self::storage::{OpenStorage, make_room};
pub(crate) use self::storage::{open_snapshots, open_store};
use self::upstream_tasks::{parent, upstream_tasks};
use self::web::{serve_web, start_platforms};

/// Calls that have not ended this long after the server began to stop are dropped.
const STOP_LIMIT: Duration = Duration::from_secs(9);
/// How long a stop waits for work that only speeds up the next start.
const PREPARE_RESTART_LIMIT: Duration = Duration::from_secs(2);
/// After that long again the process ends, even if a runtime hangs.
const EXIT_MARGIN: Duration = Duration::from_millis(700);
/// Threads of the consensus runtime, on any machine. A second one would wake up for most tasks and
/// find nothing to do. While a task waits for the store, another thread runs the other tasks.
const CONSENSUS_THREADS: usize = 1;

/// Runs a server until SIGTERM or SIGINT, or until it cannot continue. `config` has passed
/// `check_start`, which returned `warnings`. `commit` is what the program was built from, for the
/// log. `load` reads `config_file` again for `config reload`.
///
/// # Errors
/// What keeps the server from starting, or made it stop. The process must then exit non-zero.
pub fn run(
    config: Config,
    config_file: std::path::PathBuf,
    load: Load,
    warnings: &[Problem],
    commit: Option<&'static str>,
) -> anyhow::Result<()> {
    let uptime = Stopwatch::start();
    let log_file = log_file(&config)?;
    let audit = Audit::new(config.audit.clone());
    let log = chancery_telemetry::logging(
        config.log_level,
        config.log_format,
        config.log_source_location,
        config.is_spire_server,
        log_file.clone(),
        audit.tap(),
    )
    .context("cannot start the log")?;
    let metrics = chancery_telemetry::install(config.spire_metric_names)
        .context("cannot install the metrics recorder")?;
    chancery_telemetry::build_info(VERSION, commit);
    config
        .tls
        .install(chancery_telemetry::names::TLS_HANDSHAKES);
    keep_memory_off_disk();
    for warning in warnings {
        tracing::warn!(key = warning.path, "configuration: {warning}");
    }

    let consensus_runtime = Builder::new_multi_thread()
        .worker_threads(CONSENSUS_THREADS)
        .thread_name("consensus")
        .enable_all()
        .build()
        .context("cannot start the consensus runtime")?;
    let service_runtime = Builder::new_multi_thread()
        .thread_name("service")
        .enable_all()
        .build()
        .context("cannot start the service runtime")?;

    let process = Process {
        settings: OwnSettings::new(&config, load),
        config_file,
        log,
        log_file: log_file.clone(),
        audit: audit.clone(),
        metrics,
        uptime,
        commit,
    };
    let server = serve(config.clone(), process, consensus_runtime.handle().clone());
    let result = service_runtime.block_on(server);
    service_runtime.shutdown_timeout(Duration::from_millis(200));
    consensus_runtime.shutdown_timeout(Duration::from_millis(200));
    audit.finish();
    log_file.finish();
    match result {
        Err(error) if must_start_again(&error) => Err(start_again()),
        // A StatefulSet that is scaled up again gives the pod its old volume.
        Err(error) if error.is::<Removed>() && config.kubernetes.stateful_set.is_some() => {
            set_aside(&config)?;
            tracing::warn!("the data of the removed member was set aside; joining as a new member");
            Err(start_again())
        }
        result => result,
    }
}

/// What the process has before the server starts.
struct Process {
    settings: Arc<OwnSettings>,
    config_file: std::path::PathBuf,
    log: LogLevels,
    log_file: LogFile,
    audit: Audit,
    metrics: PrometheusHandle,
    uptime: Stopwatch,
    commit: Option<&'static str>,
}

/// Starts a server, waits until it has to stop, and stops it.
async fn serve(config: Config, process: Process, consensus_runtime: Handle) -> anyhow::Result<()> {
    // Signals: first, because a signal that the process does not handle yet ends it.
    let mut signals = StopSignals::register()?;
    let mut tasks = JoinSet::new();
    let log_upkeep = log_upkeep::start(process.log_file.clone());
    tasks.spawn(log_upkeep.context("cannot handle SIGHUP")?);
    let host = Host::prepare(consensus_runtime)?;

    // Settings, lock and ports: next, so that a mistake is found before the node's state changes.
    let plan = formation_plan(&config)?;
    let attestor_files = read_attestor_files(&config)?;
    let extra_roots = istio::read_extra_roots(&config)?;
    let lock = Arc::new(lock_data_dir(&config.data_dir)?);
    close_to_others(&config)?;
    let ports = Ports::bind(&config).await?;

    let plugins = ServerPlugins::start(&config);
    let (stop_api, stop_peers) = (CancellationToken::new(), CancellationToken::new());
    let limits = Limits::of_admins().beside(&host.descriptors);
    let admin_port = AdminPort::open(ports.admin, limits, stop_api.clone());

    // A recovery or a restore: next, because it changes which node this is.
    let replaced = replace_cluster(
        &config,
        &plan,
        &host,
        &lock,
        ports.peers,
        &admin_port,
        &mut signals,
    );
    let Some(peer_port) = replaced.await? else {
        return Ok(());
    };

    // Identity and membership: before storage, because a store belongs to one member of a cluster.
    #[cfg(feature = "faults")]
    faults::arm(&config.data_dir);
    make_room(&config)?;
    let record = load_or_create_record(&config)?;
    check_high_water(&config.data_dir, &record)?;
    crate::backup::migrate_older_state(&config, Arc::clone(&lock), &record)?;
    let keys = KeyBackend::open(&config, &plugins).await?;
    let mut node = Node::new(record, plan, &host)?;
    node.peer_tls = node.peer_tls.storing_addresses_in(&config.data_dir);
    let join = node.join_cluster(&config, &host, peer_port, &admin_port, &mut signals);
    let Some(peer_port) = join.await? else {
        return Ok(());
    };

    let record = &node.record;
    let audit = process
        .audit
        .start(&record.cluster_id, record.node_id, &record.peer_key);
    audit.context("cannot start the audit log")?;

    // The state of the other members, if the disk is an older copy.
    let caught_up = node.catch_up(&config, &host, peer_port, &admin_port, &mut signals);
    let Some(peer_port) = caught_up.await? else {
        return Ok(());
    };

    // Storage, consensus on it, and issuance from the replicated state.
    let storage = OpenStorage::open(&config, &host, &mut node)?;
    storage.check_address(&node).await?;
    let cluster = Cluster::start(&config, &host, &node, storage).await?;
    let audit = process.audit.clone();
    let issuance = Issuance::new(&config, &node, &cluster, &keys, &plugins, audit)?;
    let parts = Parts::new(
        config, process, host, node, keys, cluster, issuance, &plugins,
    );

    // Peer port: before everything that writes, because a write needs a majority.
    let peers = peer_port::serve(&parts, peer_port, stop_peers.clone());
    tasks.spawn(parts.changes.clone().run());
    let left_behind = parts.cluster.follow_membership(&parts.host, &parts.node);
    found_cluster(&parts, &mut tasks).await?;
    announce_start(&parts, &mut tasks);

    // CA keys and authorities: they need the state that the peers agree on.
    parts.keys.log_in(&parts.cluster, &parts.node)?;
    let parent = parent(&parts, &mut tasks)?;
    let upstream = upstream_tasks(&parts, parent.clone())?;
    let driver = spawn_authority_tasks(&parts, upstream.as_ref(), &mut tasks);
    let rotation = spawn_rotations(&parts, upstream.clone(), parent.clone(), &mut tasks);
    spawn_maintenance_tasks(&parts, &mut tasks);
    spawn_backups(&parts, &mut tasks)?;
    let (verdicts, parents_verdicts) = tokio::sync::watch::channel(Vec::new());
    spawn_department_tasks(&parts, parent.clone(), verdicts, &mut tasks);
    spawn_kubernetes_tasks(&parts, &mut tasks);
    plugins.serve(&parts, &mut tasks);

    // Agents and administrators: last, because their calls need all of the above.
    wait_until_founded(&parts).await;
    serve_status(&parts, ports.status, &stop_api, &mut tasks).context("metrics.tls")?;
    start_platforms(&parts, &mut tasks)?;
    let api = Api::new(
        &parts,
        rotation,
        upstream,
        driver,
        attestor_files,
        extra_roots,
        verifier(&parts, &mut tasks)?,
    );
    if parent.is_some() {
        tasks.spawn(chancery_lock_services::follow_parent(
            api.locks.clone(),
            parents_verdicts,
        ));
    }
    serve_web(&parts, ports.web, &api, &stop_api, &mut tasks)?;
    istio::report_turned_off(&parts, &mut tasks);
    if let Some(ca) = &api.istio {
        istio::serve_istio(&parts, ca, ports.istio, &stop_api, &mut tasks);
    }
    let admin = api.serve_admins(admin_port);
    log_admin_api(&parts, &mut tasks);
    let agents = api.serve_agents(&parts, ports.agents, stop_api.clone(), &mut tasks);
    // From now on writes to a full disk wait instead of failing, because `stop` can end the wait.
    parts.cluster.consensus.disk().gate().arm();
    log_started(&parts);
    let status_line = tasks.spawn(keep_status_line(&parts));

    let mut running = Running {
        agents,
        admin,
        peers,
        left_behind,
        tasks,
        stop_api,
        stop_peers,
    };
    let reason = running.stop_reason(&parts, &mut signals).await;
    status_line.abort();
    if let Some(reason) = reason.as_ref().filter(|reason| must_start_again(reason)) {
        note_reason(&parts.config.data_dir, reason)?;
    }
    report_stop(&parts, reason.as_ref());
    stop(&parts, &mut running).await;
    plugins.stop().await;
    reason.map_or(Ok(()), Err)
}

/// Stops the parts in order, within [`STOP_LIMIT`].
async fn stop(parts: &Parts, running: &mut Running) {
    let cluster = &parts.cluster;
    let consensus = &cluster.consensus;
    // Writes that wait for disk space fail now: they would hold up the stop.
    consensus.disk().gate().close();
    // The process ends even if a runtime hangs: this thread needs none.
    std::thread::spawn(|| {
        std::thread::sleep(STOP_LIMIT + EXIT_MARGIN);
        chancery_hsm::pkcs11::end_process(1);
    });
    let drain = async {
        // Leadership: first, so that another node takes writes while calls end here.
        consensus.step_down().await;
        let store = Arc::clone(&cluster.store);
        let prepared = tokio::task::spawn_blocking(move || store.prepare_restart());
        running.close_api().await;
        parts.swarms.quotas.release().await;
        if let Ok(Ok(Err(error))) = tokio::time::timeout(PREPARE_RESTART_LIMIT, prepared).await {
            tracing::warn!(%error, "cannot flush the store; the next start takes longer");
        }
        // The others need not wait for a removed node that serves nobody.
        if cluster.members.removed().now_or_never().is_some() {
            let has_deleted_keys =
                delete_copies_after_removal(&cluster.state, &parts.issuance.ca_keys).await;
            cluster.finder.report_stop(has_deleted_keys).await;
        }
        parts.changes.written().await;
        parts.audit_reader.wait_for_copy().await;
        // Peer port: last, because those calls needed it. Consensus ends with its runtime, and so at
        // once with all tasks that use it; openraft logs an error for each later call.
        running.stop_peers.cancel();
    };
    if tokio::time::timeout(STOP_LIMIT, drain).await.is_err() {
        tracing::warn!("calls were still open when the shutdown timed out");
    }
    running.tasks.abort_all();
}

/// Scripts wait for `app: started`, so it is logged in this module.
fn log_started(parts: &Parts) {
    let Parts { config, node, .. } = parts;
    tracing::info!(
        node = node.record.node_id,
        cluster = %node.record.cluster_id,
        api = %config.api.address,
        peer = %config.peer.address,
        admin_socket = %config.api.admin_socket.display(),
        version = VERSION,
        commit = parts.process.commit,
        "started"
    );
}

/// Logs why the server stops, and reports it to the service manager. `None` is a signal.
fn report_stop(parts: &Parts, reason: Option<&anyhow::Error>) {
    let manager = &parts.host.service_manager;
    if let Some(error) = reason {
        // The other members can ask for this node's status until its calls have ended.
        let me = parts.node.record.node_id;
        NOT_ISSUING.raise("stop", format!("node {me} is stopping: {error:#}"));
    }
    match reason {
        None => {
            manager.stopping("Stopping: handing over leadership and finishing calls");
            tracing::info!("stopping: handing over leadership and finishing calls");
        }
        Some(error) if must_start_again(error) => {
            manager.status("Starting again without consensus");
            tracing::warn!("starting again without consensus: {error}");
        }
        Some(error) => {
            let error = format!("{error:#}");
            manager.stopping(&format!("Stopping: {error}"));
            tracing::error!(error, "this server cannot continue");
        }
    }
}
