//! The values in force on this node, and their reload.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use chancery_api::chancery::settings::v1 as api;
use chancery_base::environment::next_tick;
use chancery_conditions::catalogue::server::RESTART_NEEDED;
use chancery_server_config::Config;
use chancery_server_config::values::Values;
use tokio::sync::Mutex;
use tonic::Status;

const AGENT_TTL: &str = "issuance.agent_ttl";
const FILES_INTERVAL: Duration = Duration::from_secs(5);

/// Reads and checks the file as a start does. The error has one line for each problem.
pub type Load = Box<dyn Fn() -> Result<Config, Vec<String>> + Send + Sync>;

/// Passes a configuration to the parts that use the changed keys. After an error nothing has changed.
type Apply = Box<dyn Fn(&Config, &[String]) -> Result<(), String> + Send + Sync>;

/// The settings of this node.
pub struct OwnSettings {
    load: Load,
    apply: OnceLock<Apply>,
    /// Locked while files are read, so that a disk that hangs blocks only one thread.
    config: Arc<Mutex<Config>>,
    values: ArcSwap<Values>,
}

impl OwnSettings {
    /// `config` is that of the start.
    pub fn new(config: &Config, load: Load) -> Arc<Self> {
        Arc::new(Self {
            load,
            apply: OnceLock::new(),
            config: Arc::new(Mutex::new(config.clone())),
            values: ArcSwap::from_pointee(Values::of(config)),
        })
    }

    /// Allows reloads. `apply` receives the new configuration and the changed keys.
    pub fn on_reload(
        &self,
        apply: impl Fn(&Config, &[String]) -> Result<(), String> + Send + Sync + 'static,
    ) {
        self.apply.get_or_init(|| Box::new(apply));
    }

    /// The values in force.
    pub fn values(&self) -> Arc<Values> {
        self.values.load_full()
    }

    /// Follows the CA files that the server reads at each use. Ends if there is none.
    pub async fn watch_files(self: Arc<Self>) {
        let read = |own: &Self, _: &mut Config| {
            own.values()
                .with_current_files()
                .map(|new| own.values.store(Arc::new(new)))
        };
        while let Ok(Some(())) = self.blocking(read).await {
            next_tick(FILES_INTERVAL).await;
        }
    }

    /// Reads and checks the file as a start does, and applies nothing. Returns `None` if that fails, and otherwise the
    /// result of `check`, which gets the file and the configuration in force, and may block.
    pub async fn check_file<T: Send + 'static>(
        self: &Arc<Self>,
        check: impl FnOnce(&Config, &Config) -> T + Send + 'static,
    ) -> Option<T> {
        let read =
            |own: &Self, running: &mut Config| (own.load)().ok().map(|file| check(&file, running));
        self.blocking(read).await.ok()?
    }

    pub(crate) fn message(&self) -> api::OwnSettings {
        let values = self
            .values()
            .iter()
            .map(|(key, s)| {
                (
                    key.clone(),
                    api::OwnValue {
                        shown: s.shown.clone(),
                        is_default: s.is_default,
                        digest: s.digest.clone(),
                    },
                )
            })
            .collect();
        api::OwnSettings { values }
    }

    pub(crate) async fn reload(
        self: &Arc<Self>,
        request: api::ReloadOwnRequest,
    ) -> Result<api::NodeReload, Status> {
        self.blocking(move |own, config| {
            own.read(config, &request)
                .unwrap_or_else(|problems| api::NodeReload {
                    problems,
                    ..Default::default()
                })
        })
        .await
    }

    async fn blocking<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self, &mut Config) -> T + Send + 'static,
    ) -> Result<T, Status> {
        let (own, mut config) = (
            Arc::clone(self),
            Arc::clone(&self.config).lock_owned().await,
        );
        tokio::task::spawn_blocking(move || work(&own, &mut config))
            .await
            .map_err(|error| Status::internal(error.to_string()))
    }

    fn read(
        &self,
        running: &mut Config,
        request: &api::ReloadOwnRequest,
    ) -> Result<api::NodeReload, Vec<String>> {
        let apply = self
            .apply
            .get()
            .ok_or_else(|| vec!["the node is starting; try again".to_owned()])?;
        let mut file = (self.load)()?;
        let (mut values, new) = (Values::clone(&self.values()), Values::of(&file));
        let (mut changed, mut needs_restart) = values.changes(&new);
        // The limit must not exceed it, and changes only at a restart.
        if file.issuance.agent_ttl < running.issuance.stale_issuance_limit {
            file.issuance.agent_ttl = running.issuance.agent_ttl;
            needs_restart.extend(changed.extract_if(.., |key| key == AGENT_TTL));
        }
        if request.apply {
            let config = reloaded(running.clone(), file);
            apply(&config, &changed).map_err(|why| vec![why])?;
            *running = config;
            values.take(&new, &changed);
            let changes = Vec::from_iter(
                values
                    .iter()
                    .filter(|(key, _)| changed.contains(key))
                    .map(|(key, s)| format!("{key} = {:.2000}", s.shown)),
            );
            tracing::info!(target: "chancery::audit", event = "config_reloaded", caller = request.caller, changed = changes.join("; "), needs_restart = needs_restart.join(", "));
            self.values.store(Arc::new(values));
            RESTART_NEEDED.replace(needs_restart.iter().map(|key| {
                (
                    key.clone(),
                    format!("{key} has changed, but the old value is in force until a restart"),
                )
            }));
        }
        Ok(api::NodeReload {
            changed,
            needs_restart,
            applied: request.apply,
            ..Default::default()
        })
    }
}

/// The running configuration with the keys of `file` that need no restart.
fn reloaded(mut running: Config, file: Config) -> Config {
    let (old, new) = (&mut running.issuance, &file.issuance);
    old.agent_ttl = new.agent_ttl;
    old.default_x509_svid_ttl = new.default_x509_svid_ttl;
    old.default_jwt_svid_ttl = new.default_jwt_svid_ttl;
    old.default_wit_svid_ttl = new.default_wit_svid_ttl;
    old.server_svid_ttl = new.server_svid_ttl;
    old.unique_subjects = new.unique_subjects;
    Config {
        admin_ids: file.admin_ids,
        platforms: file.platforms,
        ratelimit: file.ratelimit,
        sign_in: file.sign_in,
        ..running
    }
}
