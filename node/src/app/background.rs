//! Background tasks that run until the server stops.

use std::sync::Arc;

use chancery_inspect::HolderNames;
use chancery_issuance::authority::{
    Driver, KeyCleanup, KeyCopier, UpstreamTasks, keep_foreign_roots, keep_intermediates,
    keep_own_roots, keep_server_svid, keep_upstream_bundle, report_conditions, retain_server_svids,
};
use chancery_issuance::upstream::parent::Parent;
use chancery_rotation_services::{RotationService, Settings};
use tokio::task::JoinSet;

use super::parts::Parts;
use super::settings::{agent_pruning, new_authorities};
use crate::health::watch_upstream;
use chancery_housekeeping::{Housekeeping, Intervals};

/// Creates and rotates authorities, and keeps what depends on them up to date: intermediates, the
/// server's own SVID, and the roots that verify clients.
pub(super) fn spawn_authority_tasks(
    parts: &Parts,
    upstream: Option<&UpstreamTasks>,
    tasks: &mut JoinSet<()>,
) -> Driver {
    let Parts {
        cluster, issuance, ..
    } = parts;
    if parts.config.issuance.disable_jwt_svids {
        tracing::info!("JWT-SVID profile is disabled");
    }
    let (state, members) = (&cluster.state, &cluster.members);
    if let Some(upstream) = upstream {
        tasks.spawn(keep_upstream_bundle(
            state.clone(),
            upstream.clone(),
            issuance.ledger.clone(),
            members.clone(),
        ));
        let issuer = issuance.issuer.clone();
        tasks.spawn(watch_upstream(upstream.clone(), state.clone(), issuer));
    }
    tasks.spawn(keep_intermediates(issuance.ca_keys.clone(), state.clone()));
    let driver = Driver::new(
        state.clone(),
        members.clone(),
        issuance.ca_keys.clone(),
        issuance.composers.clone(),
        new_authorities(&parts.config),
        upstream.cloned(),
    );
    tasks.spawn(driver.clone().run());
    tasks.spawn(driver.clone().keep_request());
    let copier = KeyCopier {
        state: state.clone(),
        ca_keys: issuance.ca_keys.clone(),
        channels: cluster.channels.clone(),
    };
    tasks.spawn(copier.run());
    let may_delete = parts.config.keys.deletes_expired();
    tasks.spawn(KeyCleanup::new(state.clone(), issuance.ca_keys.clone(), may_delete).run());
    let (issuer, tls) = (&issuance.issuer, &issuance.tls);
    let refresh_hint = parts.config.web.bundle.as_ref().map(|b| b.refresh_hint);
    tasks.spawn(report_conditions(
        issuer.clone(),
        refresh_hint,
        HolderNames::list,
    ));
    tasks.spawn(keep_server_svid(
        issuer.clone(),
        state.clone(),
        Arc::clone(tls),
        issuance.server_svid.clone(),
    ));
    tasks.spawn(retain_server_svids(
        issuer.clone(),
        Arc::clone(tls),
        parts.config.data_dir.clone(),
        parts.config.agents.return_within,
    ));
    tasks.spawn(keep_own_roots(
        issuer.clone(),
        state.clone(),
        Arc::clone(tls),
    ));
    tasks.spawn(keep_foreign_roots(state.clone(), Arc::clone(tls)));
    driver
}

/// Takes the steps of rotations while this node leads.
pub(super) fn spawn_rotations(
    parts: &Parts,
    upstream: Option<UpstreamTasks>,
    parent: Option<Arc<Parent>>,
    tasks: &mut JoinSet<()>,
) -> RotationService {
    let Parts {
        config,
        cluster,
        issuance,
        ..
    } = parts;
    let is_sealed = config
        .keys
        .files()
        .is_some_and(|files| files.passphrase_file.is_some());
    let rotation = RotationService {
        state: cluster.state.clone(),
        channels: cluster.channels.clone(),
        issuer: issuance.issuer.clone(),
        ca_keys: issuance.ca_keys.clone(),
        ledger: issuance.ledger.clone(),
        contacts: parts.reports.contacts().clone(),
        settings: Settings {
            refresh_hint: config.web.refresh_hint(),
            bundle_sync_seconds: config.kubernetes.bundle_sync_seconds,
            proxy_seconds: config.proxy_seconds(),
            has_moving_mesh: (config.istio.as_ref())
                .is_some_and(|istio| istio.extra_roots_file.is_some()),
            key_cache_seconds: config.web.key_cache_seconds(),
            return_within: config.agents.return_within,
            // The chart mounts it from a Secret.
            is_passphrase_elsewhere: is_sealed && config.kubernetes.stateful_set.is_some(),
            has_offline_ca: upstream.as_ref().is_some_and(UpstreamTasks::is_offline),
        },
        upstream,
        peer_address: parts.node.plan.own.clone(),
        isolated_parent: parent.filter(|_| config.isolated_parent.is_some()),
        waits: Arc::clone(&parts.health.rotation_waits),
        backup: Arc::clone(&parts.health.backup),
        surveying: Arc::default(),
    };
    tasks.spawn(rotation.clone().run());
    rotation
}

/// Prunes expired records, updates the ledger of SVID holders, renews the quotas of swarms,
/// signs, publishes and copies audit logs, and updates the gauges.
pub(super) fn spawn_maintenance_tasks(parts: &Parts, tasks: &mut JoinSet<()>) {
    let Parts {
        config, cluster, ..
    } = parts;
    let intervals = Intervals::new(config.is_spire_server);
    #[cfg(feature = "faults")]
    let intervals = super::faults::housekeeping_intervals(intervals);
    let housekeeping = Housekeeping::new(
        cluster.state.clone(),
        config.trust_domain.clone(),
        agent_pruning(config),
        intervals,
        config.agents.return_within,
    );
    tasks.spawn(housekeeping.run());
    tasks.spawn(chancery_lock_services::upkeep(cluster.state.clone()));
    let issuance = &config.issuance;
    let default_ttl = issuance
        .default_x509_svid_ttl
        .max(issuance.default_jwt_svid_ttl)
        .max(issuance.default_wit_svid_ttl);
    tasks.spawn(chancery_lock_services::forget_former_entries(
        cluster.state.clone(),
        default_ttl,
    ));
    let ledger = parts.issuance.ledger.clone();
    tasks.spawn(ledger.run(cluster.members.clone()));
    tasks.spawn(parts.swarms.clone().run());
    let audit = parts.process.audit.clone();
    tasks.spawn(chancery_audit::publish_checkpoints(
        audit,
        cluster.state.clone(),
    ));
    tasks.spawn(chancery_audit::sign_changes(parts.changes.clone()));
    tasks.spawn(chancery_audit::keep_copies(parts.audit_reader.clone()));
    tasks.spawn(parts.health.clone().measure());
    tasks.spawn(parts.reports.clone().run());
    tasks.spawn(parts.settings.clone().compare());
    tasks.spawn(Arc::clone(&parts.settings.own).watch_files());
    tasks.spawn(super::config_file::watch(
        parts.process.config_file.clone(),
        Arc::clone(&parts.settings.own),
        cluster.state.consensus().me(),
    ));
    tasks.spawn(super::own_files::watch_keys(config.clone()));
    #[cfg(target_env = "gnu")]
    tasks.spawn(super::heap::keep_trimmed());
}

/// Has a full backup written when one is due, and sends it to the object store with the admin log.
pub(super) fn spawn_backups(parts: &Parts, tasks: &mut JoinSet<()>) -> anyhow::Result<()> {
    let Parts {
        config,
        cluster,
        node,
        ..
    } = parts;
    let folder = chancery_backup::Folder::of(&config.data_dir);
    let store = config
        .backup
        .store
        .as_deref()
        .map(str::parse)
        .transpose()
        .map_err(anyhow::Error::msg)?;
    let is_packaged = config.api.admin_socket.as_os_str() == chancery_base::package::ADMIN_SOCKET
        && config.kubernetes.stateful_set.is_none();
    let writes_itself = config.backup.directory.is_some() || store.is_some() && !is_packaged;
    let backups = chancery_backup::Upkeep {
        state: cluster.state.clone(),
        channels: parts.settings.channels.clone(),
        folder: folder.clone(),
        is_packaged,
        needs_key: is_packaged || config.backup.require_key,
        write: writes_itself.then(|| {
            crate::backup::own_backups(config.clone(), node.record.clone(), cluster.state.clone())
        }),
        store: store.clone(),
        key_file: config.backup.key_file.clone(),
        status: Arc::clone(&parts.health.backup),
    };
    tasks.spawn(backups.run());
    if let Some(address) = store {
        let sender = chancery_backup::Sender {
            state: cluster.state.clone(),
            folder,
            audit_directory: config.audit.directory.clone(),
            peer_key: node.record.peer_key.clone().into(),
            address,
        };
        sender.start()?;
    }
    Ok(())
}
