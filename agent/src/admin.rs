//! SPIRE's Debug and Logger APIs, on the admin socket. The socket's permissions protect them.

use chancery_api::spire::agent::debug::v1 as debug;
use chancery_api::spire::agent::debug::v1::debug_server::{Debug, DebugServer};
use chancery_api::spire::api::agent::logger::v1 as logger;
use chancery_api::spire::api::agent::logger::v1::logger_server::{Logger, LoggerServer};
use chancery_api::spire::api::types::{self, LogLevel};
use chancery_base::environment::Stopwatch;
use chancery_grpc_service::grpc_service;
use chancery_identity::bundle::subject;
use chancery_identity::x509_svid::read_validity;
use tonic::service::Routes;
use tonic::{Request, Response, Status};

use crate::log::LogLevels;
use crate::running::Running;
use crate::workload::id_message;

/// Both services. `started` is the start of the agent.
pub(crate) fn routes(running: Running, started: Stopwatch, levels: LogLevels) -> Routes {
    Routes::new(DebugServer::new(DebugService { running, started }))
        .add_service(LoggerServer::new(LoggerService(levels)))
}

struct DebugService {
    running: Running,
    started: Stopwatch,
}

#[grpc_service]
impl Debug for DebugService {
    async fn get_info(
        &self,
        _: Request<debug::GetInfoRequest>,
    ) -> Result<Response<debug::GetInfoResponse>, Status> {
        let svid = self.running.agent.svid();
        let snapshot = self.running.snapshot();
        let mut roots = snapshot.iter().flat_map(|s| &s.bundle.x509_authorities);
        let root = roots.find(|root| Some(root.authority_id()) == svid.authority_id());
        let chain = svid.chain.iter().map(Vec::as_slice);
        let chain = chain.chain(root.map(|root| root.der()));
        let counts = self.running.counts();
        let small = |count: usize| i32::try_from(count).unwrap_or(i32::MAX);
        #[expect(deprecated, reason = "older clients read `svids_count`")]
        Ok(Response::new(debug::GetInfoResponse {
            svid_chain: chain.map(certificate).collect(),
            uptime: i32::try_from(self.started.elapsed().as_secs()).unwrap_or(i32::MAX),
            svids_count: small(counts.x509_svids),
            last_sync_success: self.running.agent.last_sync(),
            cached_x509_svids_count: small(counts.x509_svids),
            cached_jwt_svids_count: small(counts.jwt_svids),
            cached_svidstore_x509_svids_count: small(counts.stored_svids),
        }))
    }
}

fn certificate(der: &[u8]) -> debug::get_info_response::Cert {
    debug::get_info_response::Cert {
        id: chancery_identity::bundle::uri(der).and_then(|uri| id_message(&uri)),
        expires_at: read_validity(der).map_or(0, |(_, not_after)| not_after),
        subject: subject(der),
    }
}

struct LoggerService(LogLevels);

type Levels = Result<Response<types::Logger>, Status>;

impl LoggerService {
    fn levels(&self) -> Levels {
        Ok(Response::new(types::Logger {
            current_level: self.0.current().into(),
            launch_level: self.0.launch().into(),
        }))
    }
}

#[grpc_service]
impl Logger for LoggerService {
    async fn get_logger(&self, _: Request<logger::GetLoggerRequest>) -> Levels {
        self.levels()
    }

    async fn set_log_level(&self, request: Request<logger::SetLogLevelRequest>) -> Levels {
        match LogLevel::try_from(request.into_inner().new_level) {
            Err(_) => Err(Status::invalid_argument("unsupported log level")),
            Ok(LogLevel::Unspecified) => Err(Status::invalid_argument(
                "newLevel value cannot be LogLevel_UNSPECIFIED",
            )),
            Ok(level) => {
                self.0.set(Some(level));
                self.levels()
            }
        }
    }

    async fn reset_log_level(&self, _: Request<logger::ResetLogLevelRequest>) -> Levels {
        self.0.set(None);
        self.levels()
    }
}
