//! The log of a server.

use anyhow::Context as _;
use chancery_base::log_file::LogFile;
use chancery_server_config::Config;

/// Opens the configured log file, or standard error.
pub(super) fn log_file(config: &Config) -> anyhow::Result<LogFile> {
    match &config.log_file {
        None => LogFile::standard_error().context("cannot use standard error for the log"),
        Some(path) => {
            LogFile::open(path).with_context(|| format!("log_file: cannot open {}", path.display()))
        }
    }
}
