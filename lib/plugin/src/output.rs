//! Reads what a plugin prints: the handshake of go-plugin, and its log.

use std::path::PathBuf;

use serde_json::{Map, Value};
use tokio::io::{AsyncBufRead, AsyncBufReadExt as _, AsyncReadExt as _};
use tracing::Level;

use crate::PluginConfig;

/// A longer line is read as several.
const LINE_BYTES_MAX: u64 = 16 << 10;

/// Parses the first line on standard output: `1|1|unix|PATH|grpc|`. Returns the path of the socket.
///
/// # Errors
/// The program is not a plugin of SPIRE.
pub fn parse_handshake(line: &str) -> Result<PathBuf, String> {
    match line.trim().split('|').collect::<Vec<_>>()[..] {
        ["1", "1", "unix", path, "grpc", ..] if path.starts_with('/') => Ok(path.into()),
        ["1", "1", "unix", _, "grpc", ..] => Err("its socket has no absolute path".into()),
        ["1", "1", _, _, ..] => Err("it does not serve gRPC on a Unix socket".into()),
        [_, _, _, _, ..] => Err("it has another version of the plugin protocol than 1".into()),
        _ => Err(format!(
            "it printed {:?} instead of a handshake; check that it is a SPIRE plugin of this type",
            line.trim().chars().take(200).collect::<String>()
        )),
    }
}

/// A line of a plugin's log.
#[derive(Debug, PartialEq, Eq)]
pub struct LogLine {
    /// Its severity.
    pub level: Level,
    /// Its text.
    pub message: String,
    /// Its other fields as JSON; empty if it has none.
    pub fields: String,
}

impl LogLine {
    /// Parses the JSON of hclog, which the SDK uses. Other text, such as a panic, is a warning.
    pub fn parse(line: &str) -> Self {
        let mut fields: Map<String, Value> = serde_json::from_str(line).unwrap_or_default();
        let Some(Value::String(message)) = fields.remove("@message") else {
            return Self {
                level: Level::WARN,
                message: line.trim_end().to_owned(),
                fields: String::new(),
            };
        };
        let level = fields
            .get("@level")
            .and_then(|level| level.as_str()?.parse().ok());
        fields.retain(|name, _| !name.starts_with('@'));
        Self {
            level: level.unwrap_or(Level::INFO),
            message,
            fields: if fields.is_empty() {
                String::new()
            } else {
                Value::from(fields).to_string()
            },
        }
    }

    pub(crate) fn log(&self, config: &PluginConfig) {
        let (plugin_type, plugin_name) = (config.kind.as_str(), &config.name);
        let fields = Some(self.fields.as_str()).filter(|fields| !fields.is_empty());
        let message = chancery_base::printable(&self.message);
        match self.level {
            Level::ERROR => tracing::error!(plugin_type, plugin_name, fields, "{message}"),
            Level::WARN => tracing::warn!(plugin_type, plugin_name, fields, "{message}"),
            Level::INFO => tracing::info!(plugin_type, plugin_name, fields, "{message}"),
            Level::DEBUG => tracing::debug!(plugin_type, plugin_name, fields, "{message}"),
            Level::TRACE => tracing::trace!(plugin_type, plugin_name, fields, "{message}"),
        }
    }
}

/// The next line; `None` at the end.
pub(crate) async fn read_line(output: &mut (impl AsyncBufRead + Unpin)) -> Option<String> {
    let mut line = Vec::new();
    let length = output
        .take(LINE_BYTES_MAX)
        .read_until(b'\n', &mut line)
        .await;
    (length.ok()? > 0).then(|| String::from_utf8_lossy(&line).into_owned())
}

/// Logs all lines until the end.
pub(crate) async fn log_all(mut output: impl AsyncBufRead + Unpin, config: PluginConfig) {
    while let Some(line) = read_line(&mut output).await {
        if !line.trim().is_empty() {
            LogLine::parse(&line).log(&config);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    #[test]
    fn parse_handshake_accepts_only_grpc_on_a_unix_socket() {
        assert_eq!(parse_handshake("1|1|unix|/t/p|grpc|\n"), Ok("/t/p".into()));
        for (line, cause) in [
            ("1|1|tcp|127.0.0.1:1|grpc|", "Unix socket"),
            ("1|1|unix|/t/p|netrpc|", "gRPC"),
            ("1|2|unix|/t/p|grpc|", "another version"),
            ("usage: x", "instead of a handshake"),
        ] {
            assert!(parse_handshake(line).unwrap_err().contains(cause), "{line}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn parse_returns_message_level_and_other_fields(message in ".*", number: u32) {
            let line = serde_json::json!({"@level": "error", "@message": message, "@timestamp": "t", "n": number});
            let fields = format!("{{\"n\":{number}}}");
            prop_assert_eq!(LogLine::parse(&format!("panic: {message}")).level, Level::WARN);
            prop_assert_eq!(LogLine::parse(&line.to_string()), LogLine { level: Level::ERROR, message, fields });
        }
    }
}
