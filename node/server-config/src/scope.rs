//! For each key: whether it belongs to the node or to the cluster, and when a change takes effect.
//!
//! The table has no patterns, and a test fails for a key without a row.

use self::Effect::{EachUse, Reload, Restart};
use self::Scope::{CaFile, Cluster, ClusterSecret, Node, NodeSecret};

/// Who a key belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scope {
    Node,
    /// Its value is never shown.
    NodeSecret,
    /// Members compare it, and a joining server receives it.
    Cluster,
    /// The same, but its value is never shown.
    ClusterSecret,
    /// The path belongs to the node, and the contents to the cluster.
    CaFile,
}

/// When a change takes effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Effect {
    Restart,
    Reload,
    /// For the contents of the file. Another path needs a restart.
    EachUse,
}

impl Scope {
    pub(crate) fn is_of_cluster(self) -> bool {
        !matches!(self, Node | NodeSecret)
    }
}

/// Section, the names of keys in it, and what applies to them.
#[rustfmt::skip]
const TABLE: &[(&str, &str, Scope, Effect)] = &[
    ("", "trust_domain defaults", Cluster, Restart),
    ("", "data_dir region log_level log_format log_file log_source_location plugins", Node, Restart),
    ("", "admin_ids platforms", Cluster, Reload),
    ("agents", "return_within prune_expired_for prune_batch_size prune_tofu", Cluster, Restart),
    ("api", "address advertise admin_socket max_connections max_connections_per_source max_anonymous_connections_per_source max_memory_mib max_handshakes max_streams_per_connection handshake_timeout max_connection_age connection_drain proxy_protocol_trusted_cidrs", Node, Restart),
    ("api", "external_address", Cluster, Restart),
    ("audit", "directory to_log reserve_mib", Node, Restart),
    ("audit", "on_failure", Cluster, Restart),
    ("audit.admin", "max_size_mib max_age", Node, Restart),
    ("audit.checkpoints", "max_size_mib max_age", Node, Restart),
    ("audit.issuance", "max_size_mib max_age", Node, Restart),
    ("audit.refusals", "max_size_mib max_age", Node, Restart),
    ("backup", "store", Cluster, Restart),
    ("backup", "directory keep key_file require_key", Node, Restart),
    ("cluster", "peers secret_file join_token_file auto_promote", Node, Restart),
    ("cluster", "leader_region", Cluster, Restart),
    ("federation", "federates_with", Cluster, Restart),
    ("federation", "web_ca_file", CaFile, EachUse),
    ("federation.bundle_endpoint", "address profile", Node, Restart),
    ("federation.bundle_endpoint", "refresh_hint", Cluster, Restart),
    ("federation.bundle_endpoint.acme", "directory_url domain_name email tos_accepted", Node, Restart),
    ("federation.bundle_endpoint.serving_cert_file", "cert_file_path key_file_path file_sync_interval", Node, Restart),
    ("federation.federates_with[]", "trust_domain bundle_endpoint_url bundle_endpoint_profile endpoint_spiffe_id", Cluster, Restart),
    ("health", "address live_path ready_path", Node, Restart),
    ("issuance", "mode authority_scope", Node, Restart),
    ("issuance", "intermediate_ttl ca_ttl stale_issuance_limit always_answer_polls ca_key_type intermediate_key_type jwt_key_type jwt_issuer disable_jwt_svids enable_wit_svids wit_key_type wit_issuer enable_wags enable_access_tokens", Cluster, Restart),
    ("issuance", "agent_ttl default_x509_svid_ttl default_jwt_svid_ttl server_svid_ttl default_wit_svid_ttl unique_subjects", Cluster, Reload),
    ("issuance", "user_issuer_ca_file", CaFile, Restart),
    ("issuance.ca_subject", "country organization common_name", Cluster, Restart),
    ("istio", "address", Node, Restart),
    ("istio", "dns_names max_ttl clusters", Cluster, Restart),
    ("istio", "extra_roots_file", CaFile, Restart),
    ("istio.clusters[]", "registrar cluster_id audience node_proxies istiod_namespace istiod_dns_names root_namespace namespace_selector publish", Cluster, Restart),
    ("keys", "backend", Node, Restart),
    ("keys.disk", "directory passphrase_file previous_passphrase_file allow_unencrypted", Node, Restart),
    ("keys.pkcs11", "uri module token_label token_serial pin_file pin_credential login ignore_cka_local sessions deadline queue delete_expired_keys", Node, Restart),
    ("keys.pkcs11", "init_parameters", NodeSecret, Restart),
    ("keys.pkcs11", "wrappable_keys", Cluster, Restart),
    ("keys.plugin", "shared concurrency", Node, Restart),
    ("kubernetes", "registrars bundle_config_maps bundle_sync_time", Cluster, Restart),
    ("kubernetes.bundle_config_maps[]", "name key", Cluster, Restart),
    ("kubernetes.bundle_config_maps[]", "kube_config_file", Node, Restart),
    ("kubernetes.registrars[]", "name cluster_domain class_name owner_label enforce_departments privileged_ids allowed_claims allowed_subject_fields allowed_ip_ranges watch_classless ignore_namespaces parent_id_template", Cluster, Restart),
    ("kubernetes.registrars[]", "kube_config_file", Node, Restart),
    ("kubernetes.stateful_set", "name claim kube_config_file", Node, Restart),
    ("metrics", "address spire_names", Node, Restart),
    ("metrics.tls", "cert_file key_file client_ca_file use_spire_svid authorized_spiffe_ids", Node, Restart),
    ("node_attestors", "x509pop aws_iid gcp_iit azure_imds tpm_devid sshpop http_challenge", Cluster, Restart),
    ("node_attestors.aws_iid", "partition assume_role allowed_account_ids skip_block_device account_ids_for_local_validation disable_instance_profile_selectors agent_path_template endpoint", Cluster, Restart),
    ("node_attestors.aws_iid", "access_key_id", NodeSecret, Restart),
    ("node_attestors.aws_iid", "secret_access_key_file", Node, Restart),
    ("node_attestors.aws_iid", "certificates_path", CaFile, Restart),
    ("node_attestors.aws_iid.verify_organization", "account_list_file", CaFile, EachUse),
    ("node_attestors.aws_iid.verify_organization", "management_account_id assume_org_role org_account_map_ttl", Cluster, Restart),
    ("node_attestors.azure_imds", "tenants allowed_metadata_domains agent_path_template ca_issuers_host login_endpoint management_endpoint", Cluster, Restart),
    ("node_attestors.azure_imds", "trust_bundle_path", CaFile, Restart),
    ("node_attestors.azure_imds.tenants[]", "domain app_id allowed_vm_tags restrict_to_subscriptions", Cluster, Restart),
    ("node_attestors.azure_imds.tenants[]", "app_secret_file token_path", Node, Restart),
    ("node_attestors.gcp_iit", "projectid_allow_list use_instance_metadata allowed_label_keys allowed_metadata_keys max_metadata_value_size agent_path_template certificates_url compute_endpoint", Cluster, Restart),
    ("node_attestors.gcp_iit", "service_account_file", Node, Restart),
    ("node_attestors.http_challenge", "allowed_dns_patterns required_port allow_non_root_ports tofu", Cluster, Restart),
    ("node_attestors.k8s_psat", "clusters", Cluster, Restart),
    ("node_attestors.k8s_psat.clusters[]", "name service_account_allow_list audience allowed_node_label_keys allowed_pod_label_keys use_pod_uid_for_agent_id", Cluster, Restart),
    ("node_attestors.k8s_psat.clusters[]", "kube_config_file", Node, Restart),
    ("node_attestors.sshpop", "cert_authorities canonical_domain agent_path_template", Cluster, Restart),
    ("node_attestors.sshpop", "cert_authorities_path", CaFile, Restart),
    ("node_attestors.tpm_devid", "devid_ca_path endorsement_ca_path", CaFile, Restart),
    ("node_attestors.x509pop", "mode spiffe_prefix agent_path_template max_intermediates max_rsa_key_size verify_client_ip", Cluster, Restart),
    ("node_attestors.x509pop", "ca_bundle_path ca_bundle_paths", CaFile, Restart),
    ("oidc", "address listen_socket_path", Node, Restart),
    ("oidc", "jwks_uri own_keys_only verifier_cache introspection introspection_callers token_endpoint token_rate_per_source token_rate_per_agent", Cluster, Restart),
    ("oidc.acme", "directory_url domain_name email tos_accepted", Node, Restart),
    ("oidc.serving_cert_file", "cert_file_path key_file_path file_sync_interval", Node, Restart),
    ("pacing", "waiting_max renewal_share renewal_window_max", Node, Restart),
    ("peer", "address advertise", Node, Restart),
    ("platforms[]", "name preset issuer audience claims selectors identifying max_token_age rate_per_job", Cluster, Reload),
    ("platforms[]", "ca_file keys_file", CaFile, Reload),
    ("plugins[]", "type name plugin_cmd plugin_checksum plugin_data_file timeout enabled", Node, Restart),
    ("plugins[]", "plugin_args plugin_data", NodeSecret, Restart),
    ("raft", "profile", Cluster, Restart),
    ("raft", "snapshot_after_entries entries_kept_after_snapshot", Node, Restart),
    ("ratelimit", "attestation signing rules", Cluster, Reload),
    ("ratelimit.rules[]", "methods callers ids per_second unlimited", Cluster, Reload),
    ("recovery", "cluster_id node backup_file backup_address recovery_key_file new_recovery_key_file stolen_cluster short_store audit_archive skip_replay undo_from undo_until undo_actor accept_incomplete_log accept_new_roots other_peers", Node, Restart),
    ("sign_in", "default_ttl max_ttl people jobs", Cluster, Reload),
    ("sign_in.jobs[]", "name issuer audience claims", Cluster, Reload),
    ("sign_in.jobs[]", "ca_file keys_file", CaFile, Reload),
    ("sign_in.people[]", "name issuer client_id discovery_url redirect_to_localhost username_claim groups_claim scopes require_nonce require_at_hash claims", Cluster, Reload),
    ("sign_in.people[]", "client_secret", ClusterSecret, Reload),
    ("sign_in.people[]", "ca_file", CaFile, Reload),
    ("storage", "min_free_mib reserve_mib", Node, Restart),
    ("tls", "min_version cipher_suites key_exchange_groups", Cluster, Restart),
    ("tls.web", "min_version cipher_suites key_exchange_groups", Cluster, Restart),
    ("upstream", "authority", Cluster, Restart),
    ("upstream", "enrolment_file department_prefix", Node, Restart),
    ("upstream.disk", "cert_file_path key_file_path", Node, Restart),
    ("upstream.disk", "bundle_file_path", CaFile, EachUse),
    ("upstream.manual", "bundle_file_path", CaFile, EachUse),
    ("upstream.parent", "servers workload_api_socket trust_bundle_path join_token_file", Node, Restart),
    ("upstream.parent", "name", Cluster, Restart),
    ("upstream.parent.x509pop", "private_key_path certificate_path intermediates_path", Node, Restart),
    ("upstream.pkcs11", "cert_file_path key_label key_id", Node, Restart),
    ("upstream.pkcs11", "bundle_file_path", CaFile, EachUse),
    ("upstream.vault", "vault_addr", Node, Restart),
    ("upstream.vault", "namespace pki_mount_point", Cluster, Restart),
    ("upstream.vault", "ca_cert_path", CaFile, EachUse),
    ("upstream.vault.approle_auth", "approle_auth_mount_point approle_secret_id_file", Node, Restart),
    ("upstream.vault.approle_auth", "approle_id", NodeSecret, Restart),
    ("upstream.vault.cert_auth", "cert_auth_mount_point cert_auth_role_name client_cert_path client_key_path", Node, Restart),
    ("upstream.vault.k8s_auth", "k8s_auth_mount_point k8s_auth_role_name token_path", Node, Restart),
    ("upstream.vault.token_auth", "token_file", Node, Restart),
];

/// An undeclared key is neither shown nor shared.
pub(crate) fn of(path: &str) -> (Scope, Effect) {
    declared(path).unwrap_or((NodeSecret, Restart))
}

/// Sections that switch a feature on, even if they are empty.
pub(crate) fn switches() -> impl Iterator<Item = String> {
    TABLE
        .iter()
        .filter(|row| row.0 == "node_attestors")
        .flat_map(|row| row.1.split(' ').map(|name| format!("{}.{name}", row.0)))
}

fn declared(path: &str) -> Option<(Scope, Effect)> {
    let (section, name) = path.rsplit_once('.').unwrap_or(("", path));
    TABLE
        .iter()
        .find(|row| row.0 == section && row.1.split(' ').any(|known| known == name))
        .map(|row| (row.2, row.3))
}

#[cfg(test)]
mod tests {
    use chancery_config::Kind;

    use super::*;
    use crate::schema::KEYS;

    #[test]
    fn declared_every_key_has_exactly_one_row() {
        let mut paths = Vec::from_iter(switches());
        for key in KEYS.iter() {
            paths.push(key.path.to_owned());
            if let Kind::Tables { of, .. } = key.kind {
                paths.extend(
                    of.iter()
                        .map(|inner| format!("{}[].{}", key.path, inner.path)),
                );
            }
        }
        for path in &paths {
            assert!(
                declared(path).is_some(),
                "add {path} to the table in {}",
                file!()
            );
        }
        assert_eq!(
            TABLE.iter().flat_map(|row| row.1.split(' ')).count(),
            paths.len()
        );
    }

    #[test]
    fn docs_list_the_keys_of_the_cluster() {
        let mut table = String::from(
            "| section | keys of the cluster | a change needs |\n| --- | --- | --- |\n",
        );
        for (section, names, scope, effect) in TABLE
            .iter()
            .filter(|row| row.2.is_of_cluster() && !row.0.ends_with("[]"))
        {
            let needs = match effect {
                Restart => "a restart",
                Reload => "a reload",
                EachUse => "nothing",
            };
            let of = if *scope == CaFile { "contents of " } else { "" };
            table += &format!(
                "| {section} | {of}`{}` | {needs} |\n",
                names.replace(' ', "`, `")
            );
        }
        chancery_base::golden::check_table("docs/guides/settings.md", &table);
    }
}
