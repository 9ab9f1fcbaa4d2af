//! Reports a configuration file with which this server could not start again, or not with its data and keys.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use chancery_base::environment::{Stopwatch, next_tick};
use chancery_conditions::Finding;
use chancery_conditions::catalogue::server::CONFIG_INVALID;
use chancery_settings_services::OwnSettings;

use super::checks::check_restart;

const LOOK_INTERVAL: Duration = Duration::from_secs(5);
/// The files that it names may change too. A check reads all of them, such as the programs of plugins.
const CHECK_INTERVAL: Duration = Duration::from_secs(600);
/// The same while the condition lasts.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);

/// Keeps `config_invalid` current. Ends at once if the file cannot be read twice, as a pipe.
pub(super) async fn watch(file: PathBuf, settings: Arc<OwnSettings>, node_id: u64) {
    let mut version = version_of(&file).await;
    if version.is_none() {
        return;
    }
    let mut checked = Stopwatch::start();
    let mut interval = CHECK_INTERVAL;
    loop {
        next_tick(LOOK_INTERVAL).await;
        let current = version_of(&file).await;
        if current == version && checked.elapsed() < interval {
            continue;
        }
        version = current;
        checked = Stopwatch::start();
        let finding = check(&file, &settings, node_id).await;
        interval = match finding {
            Some(_) => RETRY_INTERVAL,
            None => CHECK_INTERVAL,
        };
        CONFIG_INVALID.replace_findings(finding);
    }
}

async fn check(file: &Path, settings: &Arc<OwnSettings>, node_id: u64) -> Option<Finding> {
    let file = file.display();
    let (cause, remedy) = match settings.check_file(check_restart).await {
        Some(problems) => (
            format!("as it is now with {file}: {}", problems.first()?),
            "Correct that key",
        ),
        // These problems may quote values, which not everybody who reads the status may see.
        None => (
            format!("with {file}"),
            "Run `chancery config reload -dryRun`, and correct what it reports",
        ),
    };
    Some(Finding {
        subject: format!("node {node_id}"),
        cause: format!("node {node_id} could not start again {cause}"),
        remedy: format!("{remedy} before you restart node {node_id}."),
    })
}

/// Differs after each change. `None` if it is no regular file.
async fn version_of(file: &Path) -> Option<(u64, u64, i64, i64)> {
    let file = file.to_owned();
    let found = tokio::task::spawn_blocking(move || file.metadata()).await;
    let found = found.ok()?.ok().filter(std::fs::Metadata::is_file)?;
    Some((found.ino(), found.len(), found.ctime(), found.ctime_nsec()))
}
