//! `spire.api.server.logger.v1.Logger` on the admin socket: the log level of this process. A change
//! lasts until the next change or restart.

use chancery_admission::authz::Permit;
use chancery_admission::call::permit;
use chancery_api::spire::api::server::logger::v1 as api;
use chancery_api::spire::api::server::logger::v1::logger_server::Logger;
use chancery_api::spire::api::types;
use chancery_grpc_service::grpc_service;
use chancery_telemetry::LogLevel;
use chancery_telemetry::LogLevels;
use tonic::{Request, Response, Status};

pub(super) struct LoggerService {
    levels: LogLevels,
}

impl LoggerService {
    pub(super) fn new(levels: LogLevels) -> Self {
        let launch = levels.launch().as_str();
        tracing::info!(launch_log_level = launch, "Logger service configured");
        Self { levels }
    }

    fn answer(&self) -> Response<types::Logger> {
        Response::new(types::Logger {
            current_level: to_wire(self.levels.current()).into(),
            launch_level: to_wire(self.levels.launch()).into(),
        })
    }

    fn set(&self, permit: &Permit, level: LogLevel) -> Response<types::Logger> {
        let before = self.levels.current().as_str();
        chancery_audit::events::log_level_set(permit.actor(), before, level.as_str());
        self.levels.set(level);
        self.answer()
    }
}

fn to_wire(level: LogLevel) -> types::LogLevel {
    match level {
        LogLevel::Panic => types::LogLevel::Panic,
        LogLevel::Fatal => types::LogLevel::Fatal,
        LogLevel::Error => types::LogLevel::Error,
        LogLevel::Warn => types::LogLevel::Warn,
        LogLevel::Info => types::LogLevel::Info,
        LogLevel::Debug => types::LogLevel::Debug,
        LogLevel::Trace => types::LogLevel::Trace,
    }
}

fn from_wire(level: i32) -> Result<LogLevel, Status> {
    match types::LogLevel::try_from(level) {
        Ok(types::LogLevel::Unspecified) => Err(Status::invalid_argument(
            "newLevel value cannot be LogLevel_UNSPECIFIED",
        )),
        Ok(types::LogLevel::Panic) => Ok(LogLevel::Panic),
        Ok(types::LogLevel::Fatal) => Ok(LogLevel::Fatal),
        Ok(types::LogLevel::Error) => Ok(LogLevel::Error),
        Ok(types::LogLevel::Warn) => Ok(LogLevel::Warn),
        Ok(types::LogLevel::Info) => Ok(LogLevel::Info),
        Ok(types::LogLevel::Debug) => Ok(LogLevel::Debug),
        Ok(types::LogLevel::Trace) => Ok(LogLevel::Trace),
        Err(_) => Err(Status::invalid_argument("unsupported log level")),
    }
}

#[grpc_service]
impl Logger for LoggerService {
    async fn get_logger(
        &self,
        request: Request<api::GetLoggerRequest>,
    ) -> Result<Response<types::Logger>, Status> {
        permit(&request)?;
        tracing::info!("GetLogger Called");
        Ok(self.answer())
    }

    async fn set_log_level(
        &self,
        request: Request<api::SetLogLevelRequest>,
    ) -> Result<Response<types::Logger>, Status> {
        permit(&request)?;
        let level = from_wire(request.get_ref().new_level)?;
        tracing::info!(new_log_level = level.as_str(), "SetLogLevel Called");
        Ok(self.set(permit(&request)?, level))
    }

    async fn reset_log_level(
        &self,
        request: Request<api::ResetLogLevelRequest>,
    ) -> Result<Response<types::Logger>, Status> {
        permit(&request)?;
        let launch = self.levels.launch();
        tracing::info!(launch_log_level = launch.as_str(), "ResetLogLevel Called");
        Ok(self.set(permit(&request)?, launch))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn local<T>(message: T) -> Request<T> {
        let method = "/spire.api.server.logger.v1.Logger/SetLogLevel";
        chancery_admission::gate::admit_local(method, message).unwrap()
    }

    #[tokio::test]
    async fn reset_log_level_after_set_restores_launch_level() {
        let levels = LogLevels::new(LogLevel::Warn);
        let service = LoggerService::new(levels.clone());
        let read = |answer: Result<Response<types::Logger>, Status>| {
            let read = answer.unwrap().into_inner();
            (read.current_level(), read.launch_level())
        };
        let launch = types::LogLevel::Warn;
        let get = || service.get_logger(local(api::GetLoggerRequest {}));
        assert_eq!(read(get().await), (launch, launch));
        for number in 1..=7 {
            let wanted = types::LogLevel::try_from(number).unwrap();
            let request = local(api::SetLogLevelRequest { new_level: number });
            assert_eq!(read(service.set_log_level(request).await), (wanted, launch));
            assert_eq!(to_wire(levels.current()), wanted, "the level is in effect");
            assert_eq!(read(get().await), (wanted, launch));
        }
        let reset = service.reset_log_level(local(api::ResetLogLevelRequest {}));
        assert_eq!(read(reset.await), (launch, launch));
        assert_eq!(levels.current(), LogLevel::Warn);
    }

    #[tokio::test]
    async fn set_log_level_invalid_returns_spire_message() {
        let levels = LogLevels::new(LogLevel::Info);
        let service = LoggerService::new(levels.clone());
        for (number, text) in [
            (0, "newLevel value cannot be LogLevel_UNSPECIFIED"),
            (8, "unsupported log level"),
            (-1, "unsupported log level"),
        ] {
            let request = local(api::SetLogLevelRequest { new_level: number });
            let status = service.set_log_level(request).await.unwrap_err();
            assert_eq!(status.code(), tonic::Code::InvalidArgument);
            assert_eq!(status.message(), text);
        }
        assert_eq!(levels.current(), LogLevel::Info);
    }
}
