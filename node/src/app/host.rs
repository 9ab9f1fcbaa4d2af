//! What the parts of a server share of its process and machine.

use std::sync::Arc;

use anyhow::Context as _;
use chancery_base::environment::{Clock, SystemClock};
use chancery_base::process::raise_open_files;
use chancery_base::service_manager::ServiceManager;
use chancery_transport::Descriptors;
use tokio::runtime::Handle;

/// Service manager, clock, file descriptors and the runtime of consensus.
pub(super) struct Host {
    pub(super) service_manager: ServiceManager,
    pub(super) clock: Arc<dyn Clock>,
    /// Limit of open files, for the number of connections.
    pub(super) open_files_max: u64,
    /// Refuses connections when few file descriptors are left.
    pub(super) descriptors: Descriptors,
    pub(super) consensus_runtime: Handle,
}

impl Host {
    /// Raises the limit of open files before the spare descriptors are opened.
    pub(super) fn prepare(consensus_runtime: Handle) -> anyhow::Result<Self> {
        let service_manager = ServiceManager::of_process();
        let open_files_max = raise_open_files();
        let descriptors = Descriptors::hold().context("cannot reserve file descriptors")?;
        tokio::spawn(descriptors.clone().watch());
        Ok(Self {
            service_manager,
            clock: Arc::new(SystemClock),
            open_files_max,
            descriptors,
            consensus_runtime,
        })
    }
}
