//! One run of a plugin, from the start of its process to its end.

use std::os::unix::fs::PermissionsExt as _;
use std::sync::Arc;
use std::time::Duration;

use chancery_api::grpc::health::v1::HealthCheckRequest;
use chancery_api::grpc::health::v1::health_client::HealthClient;
use chancery_client::workload::connect;
use chancery_identity::id::TrustDomain;
use futures::{StreamExt as _, stream};
use tokio::io::BufReader;
use tokio::net::UnixListener;
use tokio::task::JoinSet;
use tokio_stream::wrappers::UnixListenerStream;
use tonic::Status;
use tonic::service::Routes;
use tonic::transport::{Channel, Server};

use crate::host_metrics::HostMetrics;
use crate::process::Process;
use crate::sdk::config::config_client::ConfigClient;
use crate::sdk::config::{ConfigureRequest, CoreConfiguration, config_server};
use crate::sdk::go_plugin::ConnInfo;
use crate::sdk::go_plugin::grpc_broker_client::GrpcBrokerClient;
use crate::sdk::go_plugin::grpc_controller_client::GrpcControllerClient;
use crate::sdk::go_plugin::grpc_stdio_client::GrpcStdioClient;
use crate::sdk::init::init_client::InitClient;
use crate::sdk::init::{DeinitRequest, InitRequest};
use crate::sdk::metrics::metrics_server::{self, MetricsServer};
use crate::{PluginConfig, Program, output};

/// The broker's number for the socket of the host services.
const HOST_SERVICES_ID: u32 = 1;
/// Time for a plugin to clean up and exit; then it is killed.
const STOP_LIMIT: Duration = Duration::from_secs(2);

/// What plugins receive from the program that runs them.
#[derive(Clone)]
pub struct Host {
    /// Server or agent.
    pub program: Program,
    /// Its trust domain.
    pub trust_domain: TrustDomain,
    /// Host services besides `Metrics`.
    pub services: Routes,
    /// Their names.
    pub service_names: Vec<&'static str>,
}

pub(crate) struct Instance {
    pub(crate) channel: Channel,
    pub(crate) process: Process,
    /// Whether the plugin has the service `Config`.
    is_configurable: bool,
    /// The data that it received last.
    data: Option<String>,
    _tasks: JoinSet<()>,
    _folder: tempfile::TempDir,
}

impl Instance {
    /// Starts, initializes and configures a plugin. The caller limits the time.
    pub(crate) async fn start(
        config: &PluginConfig,
        host: &Host,
        metrics: &Arc<HostMetrics>,
    ) -> Result<Self, String> {
        let data = config.read_data()?;
        let private = std::fs::Permissions::from_mode(0o700);
        let folder = tempfile::Builder::new()
            .prefix("chancery-plugin-")
            .permissions(private)
            .tempdir();
        let folder = folder.map_err(|error| {
            format!("cannot create a folder for its sockets: {error}; set TMPDIR")
        })?;
        let (process, [stdout, stderr]) = Process::start(config, folder.path()).await?;
        // These tasks end with the process, so that its last lines are logged.
        tokio::spawn(output::log_all(BufReader::new(stderr), config.clone()));
        let mut stdout = BufReader::new(stdout);
        let Some(handshake) = output::read_line(&mut stdout).await else {
            let ended = process.ended().await;
            return Err(format!(
                "{ended} before the handshake; check that it is a SPIRE plugin of this type"
            ));
        };
        tokio::spawn(output::log_all(stdout, config.clone()));
        let channel = connect(&output::parse_handshake(&handshake)?.into()).await;
        let channel = channel.map_err(|_| "cannot connect to its socket")?;

        let mut tasks = JoinSet::new();
        tasks.spawn(log_prints(channel.clone(), config.clone()));
        let socket = folder.path().join("host");
        let listener = UnixListener::bind(&socket)
            .map_err(|error| format!("{}: {error}", socket.display()))?;
        let routes = host
            .services
            .clone()
            .add_service(MetricsServer::from_arc(Arc::clone(metrics)));
        tasks.spawn(serve_host(listener, routes));
        tasks.spawn(announce(channel.clone(), socket.display().to_string()));

        let names = host
            .service_names
            .iter()
            .chain([&metrics_server::SERVICE_NAME]);
        let host_service_names = names.map(ToString::to_string).collect();
        let services = InitClient::new(channel.clone())
            .init(InitRequest { host_service_names })
            .await;
        let services = services
            .map_err(failed("Init"))?
            .into_inner()
            .plugin_service_names;
        let needed = config.kind.service(host.program);
        if !services.contains(&needed) {
            return Err(format!("it does not have the service {needed}"));
        }
        let mut instance = Self {
            channel,
            process,
            is_configurable: services
                .iter()
                .any(|name| name == config_server::SERVICE_NAME),
            data: None,
            _tasks: tasks,
            _folder: folder,
        };
        if data.is_some() && !instance.is_configurable {
            return Err("it accepts no configuration; remove plugin_data".into());
        }
        instance.configure(host, data.unwrap_or_default()).await?;
        Ok(instance)
    }

    /// Sends the plugin its data, unless it has received the same before. Returns whether it did.
    pub(crate) async fn configure(&mut self, host: &Host, data: String) -> Result<bool, String> {
        if !self.is_configurable || self.data.as_ref() == Some(&data) {
            return Ok(false);
        }
        self.data = Some(data.clone());
        let trust_domain = host.trust_domain.as_str().to_owned();
        let request = ConfigureRequest {
            core_configuration: Some(CoreConfiguration { trust_domain }),
            hcl_configuration: data,
        };
        let configured = ConfigClient::new(self.channel.clone())
            .configure(request)
            .await;
        configured.map(|_| true).map_err(failed("Configure"))
    }

    /// Checks that the plugin responds.
    pub(crate) async fn ping(&self) -> Result<(), String> {
        let service = "plugin".into();
        let health = HealthClient::new(self.channel.clone())
            .check(HealthCheckRequest { service })
            .await;
        health.map(drop).map_err(failed("the health check"))
    }

    /// Lets the plugin clean up and exit.
    pub(crate) async fn stop(self) {
        let stop = async {
            // Older plugins have no `Deinit`, and `Shutdown` rarely responds.
            let _ = InitClient::new(self.channel.clone())
                .deinit(DeinitRequest {})
                .await;
            let _ = GrpcControllerClient::new(self.channel.clone())
                .shutdown(())
                .await;
            self.process.ended().await
        };
        let _ = tokio::time::timeout(STOP_LIMIT, stop).await;
    }
}

fn failed(call: &'static str) -> impl Fn(Status) -> String {
    move |status| format!("{call} failed: {}", status.message())
}

async fn serve_host(listener: UnixListener, routes: Routes) {
    let connections = UnixListenerStream::new(listener);
    let served = Server::builder()
        .add_routes(routes)
        .serve_with_incoming(connections);
    if let Err(error) = served.await {
        tracing::error!(%error, "cannot serve the host services of a plugin");
    }
}

/// Sends the plugin the socket of the host services, and keeps the broker's stream open.
async fn announce(channel: Channel, address: String) {
    let socket = ConnInfo {
        service_id: HOST_SERVICES_ID,
        network: "unix".into(),
        address,
    };
    let sockets = stream::iter([socket]).chain(stream::pending());
    if let Ok(stream) = GrpcBrokerClient::new(channel).start_stream(sockets).await {
        let mut stream = stream.into_inner();
        while let Ok(Some(_)) = stream.message().await {}
    }
}

/// Logs what the plugin's code prints itself.
async fn log_prints(channel: Channel, config: PluginConfig) {
    if let Ok(stream) = GrpcStdioClient::new(channel).stream_stdio(()).await {
        let mut stream = stream.into_inner();
        while let Ok(Some(printed)) = stream.message().await {
            output::log_all(printed.data.as_slice(), config.clone()).await;
        }
    }
}
