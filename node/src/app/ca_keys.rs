//! Where the CA keys are: in memory, in files, in a PKCS#11 token or in a plugin.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use chancery_base::environment::Stopwatch;
use chancery_cluster::state_handle::StateHandle;
use chancery_hsm::pkcs11::{ClaimRefused, LoginCoordinator, LoginEnd};
use chancery_hsm::{DiskSigner, MemorySigner, Metered, ReconnectingSigner, Signer, WithKeyFiles};
use chancery_issuance::authority::Logins;
use chancery_issuance::key_manager::PluginSigner;
use chancery_plugin::{Kind, Plugins};
use chancery_server_config::pkcs11_config;
use chancery_server_config::{Config, Keys};

use super::cluster::Cluster;
use super::node::Node;
use super::settings::disk_config;

/// The configured key backend.
pub(super) struct KeyBackend {
    pub(super) signer: Arc<dyn Signer>,
    /// The token behind `signer`, if it is one.
    pub(super) token: Option<Arc<ReconnectingSigner>>,
}

impl KeyBackend {
    /// Opens keys in memory or on disk. A token is opened by [`Self::log_in`].
    pub(super) async fn open(config: &Config, plugins: &Plugins) -> anyhow::Result<Self> {
        let (signer, token): (Arc<dyn Signer>, _) = match &config.keys {
            Keys::Memory => {
                tracing::info!(
                    "keys are in memory: they are lost when all servers have stopped, and new authorities are created then; use \
                     [keys] backend = \"pkcs11\" or \"disk\" for persistent keys"
                );
                (Arc::new(Metered::new(MemorySigner::new())), None)
            }
            Keys::Disk(disk) => {
                if disk.passphrase_file.is_none() {
                    tracing::warn!(
                        directory = %disk.directory.display(),
                        "CA keys on disk are not encrypted: anyone who can read the files or a copy of them can sign; set [keys.disk] \
                         passphrase_file, or use [keys] backend = \"pkcs11\""
                    );
                }
                let signer = DiskSigner::open(disk_config(disk));
                let signer = signer.await.context("[keys.disk]")?;
                (Arc::new(Metered::new(signer)), None)
            }
            Keys::Pkcs11(pkcs11) => {
                let config = pkcs11_config(pkcs11, &config.data_dir)
                    .map_err(|problem| anyhow::anyhow!(problem.to_string()))?;
                let token = Arc::new(ReconnectingSigner::new(config).context("[keys.pkcs11]")?);
                let mut signer: Arc<dyn Signer> = Arc::new(Metered::new(Arc::clone(&token)));
                if let Some(disk) = &pkcs11.old_files {
                    let files = DiskSigner::open(disk_config(disk))
                        .await
                        .context("[keys.disk]")?;
                    signer = Arc::new(WithKeyFiles::new(signer, files));
                }
                (signer, Some(token))
            }
            Keys::Plugin { shared, .. } => {
                let plugin = plugins.of(Kind::KeyManager).next();
                let signer = PluginSigner::new(plugin.context("no KeyManager plugin")?, *shared);
                (Arc::new(Metered::new(signer)), None)
            }
        };
        Ok(Self { signer, token })
    }

    /// Looks for the token, if there is one, and logs in. That needs the replicated state: it says
    /// whether a node that shares the token has tried the PIN, and what the token answered.
    pub(super) fn log_in(&self, cluster: &Cluster, node: &Node) -> anyhow::Result<()> {
        let Some(token) = &self.token else {
            return Ok(());
        };
        let (state, members) = (cluster.state.clone(), cluster.members.clone());
        let logins = StartedCluster {
            logins: Logins::start(state.clone(), members, node.record.boot),
            state,
            uptime: Stopwatch::start(),
        };
        token.start(Arc::new(logins)).context("[keys.pkcs11]")
    }
}

/// Coordinates logins once the cluster can decide about them. At an ordinary start the node looks for
/// its token before a leader is elected; without this wait it would log an error each time.
struct StartedCluster {
    logins: Logins,
    state: StateHandle,
    uptime: Stopwatch,
}

impl StartedCluster {
    /// Longest wait, counted from the start of the server. Then the signer learns that the cluster
    /// cannot be asked.
    const WAIT_MAX: Duration = Duration::from_secs(3);
    const LOOK_INTERVAL: Duration = Duration::from_millis(20);

    fn wait(&self) {
        while !self.can_decide() && self.uptime.elapsed() < Self::WAIT_MAX {
            // On the signer's own thread.
            std::thread::sleep(Self::LOOK_INTERVAL);
        }
    }

    /// Whether a quorum has confirmed the state and the cluster is founded.
    fn can_decide(&self) -> bool {
        self.state.age().is_some() && !self.state.local().cluster().id.is_empty()
    }
}

impl fmt::Debug for StartedCluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.logins.fmt(f)
    }
}

impl LoginCoordinator for StartedCluster {
    fn claim(&self, serial: &str, ordered: bool) -> Result<(), ClaimRefused> {
        if !ordered {
            self.wait();
        }
        self.logins.claim(serial, ordered)
    }

    fn claim_repeat(&self, serial: &str) -> Result<(), ClaimRefused> {
        self.wait();
        self.logins.claim_repeat(serial)
    }

    fn settle(&self, serial: &str, end: LoginEnd) {
        self.logins.settle(serial, end);
    }

    fn report_unclaimed_refusal(&self, serial: &str, said: &str) {
        self.logins.report_unclaimed_refusal(serial, said);
    }

    fn tried(&self, serial: &str, said: &str) {
        self.logins.tried(serial, said);
    }

    fn is_refused(&self, serial: &str) -> bool {
        self.logins.is_refused(serial)
    }
}
