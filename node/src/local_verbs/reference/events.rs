//! The audit events and their fields. `tests/tests/integration/manual.rs` compares the names with
//! those that the code records.

use chancery_cli::table;

const EVENT_COLUMNS: [&str; 3] = ["event", "fields", "recorded when"];

/// Each table with its heading.
pub(super) fn tables() -> [(&'static str, String); 5] {
    let of = |columns: [&str; 3], rows: &[[&str; 3]]| {
        let rows = rows
            .iter()
            .map(|cells| format!("| {} |", cells.join(" | ")));
        table(&columns, rows)
    };
    [
        (
            "Objects of `state_changed`",
            of(["`object`", "`name`", "values"], OBJECTS),
        ),
        ("Other events of the `admin` log", of(EVENT_COLUMNS, ADMIN)),
        ("The `issuance` log", of(EVENT_COLUMNS, ISSUANCE)),
        ("The `refusals` log", of(EVENT_COLUMNS, REFUSALS)),
        ("Events about the logs", of(EVENT_COLUMNS, ABOUT_LOGS)),
    ]
}

/// The kinds of objects in the event `state_changed`.
#[rustfmt::skip]
const OBJECTS: &[[&str; 3]] = &[
    ["`entry`", "entry ID",
        "`spiffe_id`, `parent_id`, `selectors`, `admin`, `downstream`, `dns_names`, `federates_with`, the TTLs, `expires_at`, `store_svid`, `hint`, the additional attributes, `revision`; `claims`, `subject_fields` and `ip_addresses` if it has them"],
    ["`agent`", "SPIFFE ID",
        "`spiffe_id`, `attestor`, `selectors`, `banned`, `can_reattest`; `department`, `origin`, `return_within` and `member` (a server of a downstream cluster) if it has them; `serial` when it returns. An attestation that changes none of them has only `agent_svid`"],
    ["`join_token`, `node_token`", "`sha256-…`",
        "`expires_at`; `department` and `origin` if it has them; for servers `learner`, `replaces`. It is deleted when it is used or pruned"],
    ["`rotation`", "`rotation`",
        "`last`: the rotation's `number`, `began_at`, `reason`, `retires`, `authorities`, `forced`, `confirmed_servers`, `end` and `waived`, which names whom it did not wait for; `removed_servers_with_keys`"],
    ["`authority`", "authority ID",
        "`kind`, `status`, `tainted`, `fingerprint`, `key_type`, `key_label`, `backend`, `node`, `expires_at`, `upstream_root`, `upstream_tainted`; `goal` (`replace` or `retire`) in a rotation, `compromised` after `rotate -compromised`, and `downstream_waived` if its `-force` has skipped downstream clusters that cannot confirm"],
    ["`key_slot`", "slot",
        "`key_label`, `node`. It exists while a key is generated; its actor prepared the authority. The slot `csr` has `request`, a fingerprint, while its key waits for an offline CA"],
    ["`bundle_authority`", "authority ID",
        "`kind`, `fingerprint`, `expires_at`, `tainted`, `publisher`, `upstream`"],
    ["`federated_bundle`", "trust domain",
        "`x509_authorities`, `jwt_authorities`, `wit_authorities`, `refresh_hint`, `sequence_number`"],
    ["`federation`", "trust domain",
        "`endpoint_url`, `profile`, `endpoint_spiffe_id`; `endpoint_url_fingerprint` if the URL is redacted"],
    ["`downstream_ca`", "subject key ID",
        "`serial`, `spiffe_id`, `cluster_id`, `entry`, `authority`, `expires_at`, `released`"],
    ["`downstream_cluster`", "SPIFFE ID",
        "`spiffe_id`, `cluster_id`, `cluster_name`, `version`, `entry`"],
    ["`retired_cluster`", "cluster ID",
        "`former_department`, `retired_at`; `with_successors` says whether restores of its backups are refused too"],
    ["`host_group`", "the path that is its name",
        "`name`"],
    ["`swarm`", "its name",
        "the fields of the template, `revoked`, `revision`"],
    ["`revocation`", "SPIFFE ID",
        "`spiffe_id`, `until`, `withdrawn`"],
    ["`department`", "its name",
        "`department`, `prefix`, `isolated`, `suspended`, its limits, `enrolled_entries`, `revision`; `allowed_claims`, `allowed_subject_fields` and `allowed_ip_ranges` if it has one of them"],
    ["`estate`", "`estate`",
        "`trust_domains`; the values of the cluster's own `department`, as the parent defines it"],
    ["`role_binding`", "subject",
        "`subject`, `role`, `department`"],
    ["`invitation`", "its ID",
        "`kind`, `name`, `inviter`, `expires_at`, `count`, `uses_left`; by kind `department`, `replaces`, `role`, `sign_in_ttl`"],
    ["`lock`", "its target",
        "`kind` (`host`, `id`, `person` or `rekey`), `owner`, `spiffe_id` or `subject`, `department`, `reason`, `created_at`, `until`, `closed` (origins); of a rekey `renew_before`, `refuse_before`, `repeat_at`, `postponed_cutoff`"],
    ["`sign_in`", "its ID",
        "`subject`, `groups`, `token_subject`, `key`, `expires_at`, `ended`; `invited_as`, `inviter`, `origin`. It is deleted some time after it has ended"],
    ["`set`", "name of the [set](guides/apply.md#sets)",
        "`objects` (their number), `revision`"],
    ["`set_member`", "name of the object",
        "`kind`, `set`. It records that an existing object has joined a set"],
    ["`member`", "node ID",
        "`peer_address`, `api_address`, `peer_key`, `role`, `replaces`, `version`, `starts`"],
    ["`token_login`", "serial of the HSM token",
        "`node`, `refused`. It exists during a login, and after a refused PIN"],
    ["`cluster`", "cluster ID",
        "`trust_domain`, `feature_level`, `issuance_mode`, `authority_scope`, `adopted_keys_of`; `clock_ms` when it is set; `returns_allowed` after a restore"],
];

/// A star marks the events whose copy in the ordinary log is a warning.
#[rustfmt::skip]
const ADMIN: &[[&str; 3]] = &[
    ["`admin_call`", "`actor`, `address`, `method`, `result`, `request`",
        "a call acted on a server and wrote no command itself. `result` is `Canceled` if the caller disconnected"],
    ["`log_level_set`", "`before`, `level`",
        "the log level was set or reset"],
    ["`swarm_created`, `swarm_updated`", "`swarm`, and the fields of the template",
        "a template was set"],
    ["`swarm_revoked` *", "`swarm`, `id`, `user`, `reason`, `until`",
        "an AI agent, a task, a user or a swarm was revoked"],
    ["`swarm_unrevoked` *", "`swarm`, `id`, `reason`",
        "a revocation was withdrawn"],
    ["`swarm_deleted` *", "`swarm`",
        "a swarm was deleted"],
    ["`issuance_mode_set` *", "`before`, `mode`",
        "the issuance mode was changed"],
    ["`authority_scope_set` *", "`before`, `scope`",
        "authorities became `shared` or `per-node`"],
    ["`child_retired` *", "`spiffe_id`, `cluster_id`, `jwt_key_ids`, `ca_until`",
        "a downstream cluster was retired"],
    ["`login_ordered`, `login_retried` *", "`uid`, `pid`, and `same_pin` or `outcome`",
        "`chancery hsm retry`: before and after the login"],
    ["`key_sealed` *", "`key`",
        "the server encrypted a key file with the configured passphrase"],
    ["`login_repeated` *", "`serial`",
        "the server repeats a login to the token that a restart or a crash [interrupted](runbooks/hsm.md#after-a-wrong-pin)"],
    ["`token_replaced` *", "`before`, `serial`",
        "the server logged in to a token with another serial number than before"],
    ["`key_sent`, `key_received`", "`key`, `authority_id`; `to_node` and `address`, or `from_node`",
        "a server [copied a CA key](guides/keys.md#keys-in-files) to another one"],
    ["`key_destruction_ordered`, `key_destroyed` *", "`key`",
        "an orphaned key is to be destroyed, and was. `caller` is `automatic` if the server deleted the key of an expired authority, a new key that it abandoned, or its copies after its removal"],
    ["`keys_adopted` *", "`cluster_ids`",
        "`chancery hsm adopt` took over the keys of an earlier cluster ID"],
    ["`members_changed`", "`promote`, `demote`, `remove`",
        "servers were promoted, demoted or removed"],
    ["`node_token`", "`expires_at`, `learner`, `replaces`",
        "a token for a new server was created"],
    ["`member_replaced` *", "`node`, `peer_address`",
        "a pod of the StatefulSet with a new volume joins in place of this server"],
    ["`registrar_entry`", "`how`, `cluster`, `entry`, `path`",
        "the [registrar](guides/kubernetes.md#the-registrar) created, updated or deleted an entry"],
    ["`member_updated`", "`node`, `peer_address`",
        "`chancery cluster update` named a server's new address"],
    ["`leader_transferred`", "`leader`",
        "leadership was transferred by command"],
    ["`config_reloaded`", "`changed`, `needs_restart`",
        "this server has [read its file again](guides/settings.md)"],
    ["`leader_health_transfer`", "`reason`",
        "the leader hands over, because a majority cannot call it (`unreachable`) or has [much faster disks](runbooks/change-members.md#the-disk-does-not-answer) (`slow_disk`), because it gets no CA keys until it is confirmed after a theft (`unconfirmed`), or because the parent cluster refuses it (`parent_locked_out`). With `parent_unreachable`, this server asks to take over, because it reaches the parent cluster and the leader does not"],
    ["`leader_region_transfer`", "`to`, `region`, `confirmed`",
        "the leader handed over to a voter in [its preferred region](guides/regions.md#keep-the-leader-in-a-region). `confirmed` is false if that voter did not take over within 2 s"],
    ["`clock_set` *", "`before_unix_ms`, `unix_ms`",
        "the cluster's time was set"],
    ["`backup`", "`stale_ms`",
        "a backup began"],
    ["`full_backup`", "`key_id`",
        "this server has written a full backup by itself"],
    ["`recovery_key`", "`key_id`, `before`",
        "this server encrypts [full backups](runbooks/back-up-and-restore.md#what-a-full-backup-has) for another key; also at each start"],
    ["`cluster_epoch`", "`how`, `from_cluster`, `from_log_index`, `state_of`, `at`, `by`, `first_node`, `drill`",
        "at each start after a restore or a recovery"],
    ["`restore_replayed`", "`skipped`, `applied_count`, `applied` (the first 100), `undone_count`, `periods_without_log`, `problems`, `uncertain_log_entries`",
        "at each start of the server that restored or recovered: [what it applied](runbooks/back-up-and-restore.md#what-a-restore-applies-from-the-audit-log)"],
    ["`state_migrated` *", "`from_level`, `to_level`, `log_index`, `folder`",
        "the server has [migrated the state of an older version](runbooks/upgrade.md#what-a-migration-keeps), which is now in this folder; also at each start until you delete the folder"],
    ["`data_set_aside` *", "`from_cluster`, `from_node`, `folder`",
        "the server left its cluster because of [`[recovery]`](runbooks/recovery-on-kubernetes.md#how-it-works), and moved its data to this folder"],
];

/// Events of signed credentials.
#[rustfmt::skip]
const ISSUANCE: &[[&str; 3]] = &[
    ["`workload_x509_svid`", "`caller` (the agent), `entry`, `revision`; `dns_names` if it has any",
        "an X.509-SVID was signed for a workload"],
    ["`workload_jwt_svid`, `workload_wit_svid`", "`caller`, `entry`, `revision`",
        "a token was signed for a workload"],
    ["`minted_x509_svid`", "`caller`, `actor`, `address`, `dns_names`",
        "an administrator minted an X.509-SVID"],
    ["`minted_jwt_svid`, `minted_wit_svid`", "`caller`, `actor`, `address`",
        "an administrator minted a token"],
    ["`agent_svid`", "`how` (`attested`, `renewed` or `returned`), `attestor`, `address`",
        "an agent received its own SVID"],
    ["`downstream_x509_ca`", "`caller`, `address`, `entry`, `subject_key_id`",
        "a CA certificate was signed for a downstream server"],
    ["`swarm_credential`", "`how` (`minted`, `renewed`, `extended` or `exchanged`), `kind`, `swarm`, `task`, `caller`, `minter`, `issued_at`, `ends_at`; `credential` in place of `serial` or `jti`; `actor` on the admin socket; `scopes` of an access token; `user`, `user_issuer` and `user_token` (its `jti`) with a user; `grant` (the `jti` of the WAG) and `address` at the token endpoint",
        "a credential was signed for an identity of a swarm"],
    ["`svid_withheld`", "`id`, `serial` or `jti`, `fingerprint`, `reason`",
        "a credential with an event was not returned, because its entry, agent or swarm changed meanwhile, or the server's state became too old"],
    ["`intermediate_certified`", "`authority`, `node`, `serial`, `subject_key_id`, `expires_at`",
        "an intermediate CA was signed for a server"],
    ["`agent_version`", "`id`, `version`",
        "an agent reported another version"],
];

/// Events of refused calls.
#[rustfmt::skip]
const REFUSALS: &[[&str; 3]] = &[
    ["`call_refused`", "`actor`, `address`, `method`, `result`, `reason`; `request`, or for a batch `items`, each with `item`, `result` and `reason`",
        "a caller was denied, or a call that changes or mints something failed. After `Unavailable` or `DeadlineExceeded` the change may still have happened; it then has `state_changed` too"],
    ["`attestation_refused`", "`actor`, `address`, `method`, `result`, `reason`, `attestor`; `id` if the attestor accepted the agent",
        "an agent could not attest"],
    ["`platform_refused`", "`actor`, `address`, `method`, `result`, `reason`; `token_subject` if the token was accepted",
        "a job of a platform got no SVID"],
    ["`istio_refused`", "`actor`, `address`, `method`, `result`, `reason`; `id` if the request was well-formed",
        "a proxy of Istio got no certificate"],
    ["`swarm_denied` *", "`caller`, `actor`, `address`, `method`, `swarm`, `reason`",
        "a caller is not a minter, asked for too many rights, sent an invalid token of a user, or is revoked"],
    ["`refusals_suppressed`", "`anonymous`, `identified`",
        "the rate limit dropped events in the last 10 s; the fields count them"],
];

/// Events that the logs record about themselves.
#[rustfmt::skip]
const ABOUT_LOGS: &[[&str; 3]] = &[
    ["`checkpoint`", "`note`, `key`, `log_index`; `downstream` (its SPIFFE ID)",
        "a checkpoint of a server or of a downstream cluster entered the Raft log. In the log `checkpoints`"],
    ["`segment_started`", "`previous` (`segment`, `size`, `root`); after a crash `recovered` (`unsigned_events`, `torn_bytes`, `damage`)",
        "first in each segment. `audit search` shows it only with `-event`. In each log"],
    ["`segments_deleted`", "`through`, `count`, `reason` (`size` or `age`; older logs also have `disk_space`); [`extracts`](contributing/formats.md#extracts)",
        "retention deletes the segments up to `through`. In each log"],
    ["`events_lost`", "`count`, `since`, `cause`",
        "the log can be written again. In each log"],
    ["`changes_missed`", "`from_log_index`, `to_log_index`, `cause`",
        "this server has no events for these log entries: it received a snapshot, was restored or upgraded, or could not write for too long. In the log `admin`"],
];
