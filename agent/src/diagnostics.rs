//! The agent's part of a debug bundle.

use chancery_api::chancery::inspect::v1::Diagnostics;
use chancery_base::log_file::LogFile;
use chancery_debug_bundle::{json_without_secrets, without_secrets};
use serde_json::{Value, json};

use crate::running::Running;

/// The keys of a plugin that are shown. Its arguments and data may have secrets.
const PLUGIN_KEYS: [&str; 6] = [
    "enabled",
    "type",
    "name",
    "plugin_cmd",
    "plugin_checksum",
    "timeout",
];

/// What only the start of the agent knows.
pub(crate) struct Sources {
    pub(crate) log: LogFile,
    /// From [`settings`].
    pub(crate) settings: String,
}

impl Sources {
    pub(crate) fn read(&self, running: &Running, metrics: &str) -> Diagnostics {
        let (counts, svid) = (running.counts(), running.agent.svid());
        let conditions = crate::conditions::current(running.snapshot().as_deref()).into_iter()
            .map(|found| json!({"name": found.kind.name, "subject": found.subject, "cause": found.cause, "seconds": found.age.as_secs()}));
        Diagnostics {
            version: format!("chancery-agent {}", env!("CARGO_PKG_VERSION")),
            metrics: without_secrets(metrics),
            log: without_secrets(&self.log.recent()),
            status: json_without_secrets(json!({
                "id": svid.id,
                "expires_at": svid.expires_at,
                "last_sync": running.agent.last_sync(),
                "entries": counts.entries,
                "x509_svids": counts.x509_svids,
                "jwt_svids": counts.jwt_svids,
                "missing_svids": counts.missing_svids,
                "conditions": Vec::from_iter(conditions),
            })),
            settings: self.settings.clone(),
        }
    }
}

/// A valid configuration file as JSON, without secrets. Its own keys name only the files of secrets.
pub(crate) fn settings(text: &str) -> String {
    let Some(mut file) = chancery_config::parse_toml(text)
        .ok()
        .and_then(|table| serde_json::to_value(table).ok())
    else {
        return String::new();
    };
    let plugins = file
        .get_mut("plugins")
        .and_then(Value::as_array_mut)
        .into_iter()
        .flatten();
    for (key, value) in plugins.filter_map(Value::as_object_mut).flatten() {
        if !PLUGIN_KEYS.contains(&key.as_str()) {
            *value = "(secret)".into();
        }
    }
    json_without_secrets(file)
}
