//! The CA of Istio meshes: its port, and the leader's task.

use std::sync::Arc;

use chancery_base::errors::chain;
use chancery_conditions::catalogue::server::ISTIO_FAILING;
use chancery_istio::IstioCa;
use chancery_server_config::Config;
use chancery_transport::{Limits, TcpPort, TlsState};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::parts::Parts;

/// The certificates in `istio.extra_roots_file`, as DER.
pub(super) fn read_extra_roots(config: &Config) -> anyhow::Result<Vec<Vec<u8>>> {
    let roots = config.istio.as_ref().map(|istio| istio.read_extra_roots());
    let roots = roots
        .transpose()
        .map_err(|problem| anyhow::anyhow!("{problem}"))?;
    Ok(roots.unwrap_or_default())
}

/// Runs without `[istio]` too.
pub(super) fn report_turned_off(parts: &Parts, tasks: &mut JoinSet<()>) {
    let meshes = parts.config.istio.iter().flat_map(|istio| &istio.clusters);
    let names = Vec::from_iter(meshes.map(|mesh| mesh.name.clone()));
    let (consensus, state) = (parts.cluster.consensus.clone(), parts.cluster.state.clone());
    let task = move || chancery_istio::report_turned_off(state.clone(), names.clone());
    tasks.spawn(consensus.while_leader(task));
}

/// Serves the proxies until `stop`, if this server has the port.
pub(super) fn serve_istio(
    parts: &Parts,
    ca: &Arc<IstioCa>,
    port: Option<TcpPort>,
    stop: &CancellationToken,
    tasks: &mut JoinSet<()>,
) {
    let (consensus, publisher) = (parts.cluster.consensus.clone(), Arc::clone(ca));
    tasks.spawn(consensus.while_leader(move || Arc::clone(&publisher).publish()));
    let Some(port) = port else { return };
    let tls = TlsState::new(parts.config.trust_domain.clone(), []);
    let server_svid = parts.issuance.server_svid.clone();
    tasks.spawn(Arc::clone(ca).keep_certificate(server_svid, Arc::clone(&tls)));
    let served = chancery_transport::serve_istio(
        port,
        tls,
        Arc::clone(&parts.host.clock),
        Limits::of_istio(parts.host.open_files_max).beside(&parts.host.descriptors),
        Arc::clone(ca).service(),
        stop.clone(),
    );
    tasks.spawn(async move {
        if let Err(error) = served.await {
            let cause = format!("istio.address: {}; restart this server", chain(&error));
            ISTIO_FAILING.raise("port", cause);
        }
    });
}
