//! Settings of the parts, made from the configuration.

use std::sync::Arc;
use std::time::Duration;

use chancery_admission::pacing::Pacing;
use chancery_cluster::formation::Plan;
use chancery_hsm::{DiskConfig, KeyType};
use chancery_issuance::authority::{AuthoritySettings, Lifetimes};
use chancery_issuance::issue::Subject;
use chancery_raft_store::model::AuthorityKind;
use chancery_server_config::{CaKeyType, CaSubject, Config, DiskKeys, Keys};
use zeroize::Zeroizing;

use chancery_housekeeping::AgentPruning;

/// Settings of keys on disk.
pub(super) fn disk_config(disk: &DiskKeys) -> DiskConfig {
    DiskConfig {
        directory: disk.directory.clone(),
        passphrase_file: disk.passphrase_file.clone(),
        previous_passphrase_file: disk.previous_passphrase_file.clone(),
    }
}

/// Key, lifetime and subject of new authorities.
pub(super) fn new_authorities(config: &Config) -> AuthoritySettings {
    let issuance = &config.issuance;
    AuthoritySettings {
        key_type: key_type(issuance.ca_key_type),
        jwt_key_type: key_type(issuance.jwt_key_type),
        wit_key_type: key_type(issuance.wit_key_type),
        ttl: seconds(issuance.ca_ttl),
        subject: ca_subject(&issuance.ca_subject),
        trust_domain: config.trust_domain.clone(),
        kinds: issued_kinds(config),
        bundle_sync_seconds: config.kubernetes.bundle_sync_seconds,
        proxy_seconds: config.proxy_seconds(),
    }
}

/// The kinds of credentials that the cluster issues.
fn issued_kinds(config: &Config) -> Vec<AuthorityKind> {
    let issuance = &config.issuance;
    let kinds = [
        (AuthorityKind::X509, true),
        (AuthorityKind::Jwt, !issuance.disable_jwt_svids),
        (AuthorityKind::Wit, issuance.enable_wit_svids),
        (AuthorityKind::Wag, issuance.enable_wags),
        (AuthorityKind::Access, issuance.enable_access_tokens),
    ];
    let enabled = kinds.into_iter().filter(|(_, is_enabled)| *is_enabled);
    enabled.map(|(kind, _)| kind).collect()
}

fn ca_subject(subject: &CaSubject) -> Subject {
    Subject {
        country: subject.country.clone(),
        organization: subject.organization.clone(),
        common_name: subject.common_name.clone(),
        ..Subject::default()
    }
}

pub(crate) fn key_type(of: CaKeyType) -> KeyType {
    match of {
        CaKeyType::EcP256 => KeyType::EcP256,
        CaKeyType::EcP384 => KeyType::EcP384,
        CaKeyType::Rsa2048 => KeyType::Rsa2048,
        CaKeyType::Rsa4096 => KeyType::Rsa4096,
    }
}

pub(super) fn formation_plan(config: &Config) -> anyhow::Result<Plan> {
    let secret = match &config.cluster.secret_file {
        Some(path) => chancery_base::secrets::cluster_secret(path).read()?,
        None => Zeroizing::new(Vec::new()),
    };
    let own = config.peer.advertise.to_string();
    let mut peers: Vec<String> = config
        .cluster
        .peers
        .iter()
        .map(ToString::to_string)
        .collect();
    if peers.is_empty() {
        // The node founds its cluster by `chancery cluster init`, or joins with a token.
        peers.push(own.clone());
    }
    Ok(Plan {
        trust_domain: config.trust_domain.as_str().to_owned(),
        peers,
        own,
        api_address: config.api.advertise.to_string(),
        secret: Arc::new(secret),
        stay_learner: !config.cluster.auto_promote,
        lacks_token: !config.keys.can_share(),
        cannot_copy_keys: match &config.keys {
            Keys::Pkcs11(pkcs11) => pkcs11.old_files.is_none(),
            keys => !keys.can_copy(),
        },
    })
}

pub(super) fn lifetimes(config: &Config) -> Lifetimes {
    Lifetimes {
        agent: seconds(config.issuance.agent_ttl),
        x509: seconds(config.issuance.default_x509_svid_ttl),
        jwt: seconds(config.issuance.default_jwt_svid_ttl),
        server: seconds(config.issuance.server_svid_ttl),
        ca: seconds(config.issuance.ca_ttl),
        jwt_issuer: config.issuance.jwt_issuer.clone(),
        wit: seconds(config.issuance.default_wit_svid_ttl),
        wit_issuer: config.issuance.wit_issuer.clone(),
        unique_subjects: config.issuance.unique_subjects,
        kinds: issued_kinds(config),
    }
}

pub(super) fn agent_pruning(config: &Config) -> Option<AgentPruning> {
    let agents = &config.agents;
    Some(AgentPruning {
        expired_for: agents.prune_expired_for?,
        batch_size: agents.prune_batch_size,
        include_non_reattestable: agents.prune_tofu,
        default_return_within: agents.return_within,
    })
}

/// Limits how many SVIDs are signed at once: by processors, or by the sessions of a token.
pub(super) fn pacing(config: &Config) -> Pacing {
    let processors = std::thread::available_parallelism().map_or(1, usize::from);
    let sessions = match &config.keys {
        Keys::Pkcs11(token) => usize::try_from(token.sessions).unwrap_or(usize::MAX),
        Keys::Plugin { concurrency, .. } => usize::try_from(*concurrency).unwrap_or(usize::MAX),
        Keys::Memory | Keys::Disk(_) => 0,
    };
    let waiting_max = usize::try_from(config.pacing.waiting_max).unwrap_or(usize::MAX);
    Pacing::new(
        processors,
        sessions,
        waiting_max,
        config.pacing.renewal_window,
    )
}

pub(super) fn seconds(duration: Duration) -> i64 {
    i64::try_from(duration.as_secs()).unwrap_or(i64::MAX)
}
