//! Conditions of authorities, their keys, and upstream and downstream clusters.

kinds! {
    SIGNING_STOPPED: "signing_stopped", Critical,
        meaning: "A server cannot sign a kind of credential: it has no valid authority for it, or cannot use that authority's key.",
        remedy: "Resolve the server's other conditions first. If the key is lost, run `chancery rotate -kind KIND`.",
        runbook: "runbooks/hsm.md#when-to-use-it";
    ISSUANCE_FAILING: "issuance_failing", Warning,
        meaning: "A request for an SVID failed in the last 15 seconds because of the key backend, a CredentialComposer plugin or an internal error.",
        remedy: "Check the part that the cause names. The server's log has every failure.",
        runbook: "runbooks/hsm.md#when-to-use-it";
    SERVER_SVID_RENEWAL_FAILING: "server_svid_renewal_failing", Warning,
        meaning: "A server cannot renew its own SVID. Its agent port closes when the current one expires.",
        remedy: "Check the server's access to its keys, and its CredentialComposer plugins.",
        runbook: "runbooks/hsm.md#when-to-use-it";
    SERVER_SVID_NOT_STORED: "server_svid_not_stored", Warning,
        meaning: "A server cannot write or read its earlier SVIDs. A host that was offline while the root CA changed needs one of them to verify this server, so it may be unable to connect again.",
        remedy: "Check the free space and the permissions of the server's data directory.",
        runbook: "guides/hosts.md#if-a-host-misses-a-root";
    INTERMEDIATE_RENEWAL_FAILING: "intermediate_renewal_failing", Warning,
        meaning: "A server cannot get a new intermediate CA. It signs X.509-SVIDs until the current one expires.",
        remedy: "Restore access to the HSM. Do not restart the server until then, because it would lose its intermediate CA.",
        runbook: "runbooks/hsm.md#if-the-hsm-is-unavailable";
    KEYS_UNUSABLE: "keys_unusable", Critical,
        meaning: "A server's HSM or KeyManager plugin fails, does not answer, has rejected the PIN, or has lost the key of an active authority.",
        remedy: "Check the HSM or the plugin, and the connection to it. After a rejected PIN, correct it, restart the service if the PIN is in /etc/credstore, and run `chancery hsm retry`. If a call hangs for good, restart the server.",
        runbook: "runbooks/hsm.md#if-the-hsm-is-unavailable";
    HSM_CALL_HANGING: "hsm_call_hanging", Warning,
        meaning: "A call to the HSM has passed its time limit and still holds a session. If hanging calls keep the server from signing, it exits after some minutes, so that it is started again.",
        remedy: "Check the HSM and the network to it.",
        runbook: "runbooks/hsm.md#if-the-hsm-is-unavailable";
    KEYS_OF_ANOTHER_CLUSTER: "keys_of_another_cluster", Critical,
        meaning: "A single server has keys on disk that its data does not know. It has probably started on an empty data directory, with a new CA that no agent trusts.",
        remedy: "Stop the server, and mount its volume or restore a backup. If the data is the right one, move the other cluster's key files away.",
        runbook: "runbooks/hsm.md#keys-of-another-cluster";
    KEY_LIMIT_NEAR: "key_limit_near", Warning,
        meaning: "A server's key backend holds three quarters of the keys that it can hold or list.",
        remedy: "Run `chancery hsm keys` on the server. Delete unused keys (orphans) with `-sweep -yes`; after a restore, run `chancery hsm adopt -yes` first.",
        runbook: "guides/keys.md#list-and-delete-keys";
    KEY_LIMIT_REACHED: "key_limit_reached", Critical,
        meaning: "A server cannot create another key. It stops signing when its authorities expire.",
        remedy: "Run `chancery hsm keys` on the server. Delete unused keys (orphans) with `-sweep -yes`; after a restore, run `chancery hsm adopt -yes` first.",
        runbook: "guides/keys.md#list-and-delete-keys";
    KEY_DELETION_FAILING: "key_deletion_failing", Warning,
        meaning: "A server cannot delete a key that no authority uses.",
        remedy: "Check that the server may delete keys in its directory or HSM, then run `chancery hsm keys -sweep -yes`.",
        runbook: "guides/keys.md#expired-keys";
    ROTATION_FAILING: "rotation_failing", Warning,
        meaning: "A server keeps failing to create a new authority, or to use its key.",
        remedy: "Check the key backend or the upstream CA that the cause names. The server retries by itself.",
        runbook: "runbooks/hsm.md#if-a-rotation-fails-or-stalls";
    ROTATION_OVERDUE: "rotation_overdue", Warning,
        meaning: "The next authority is due, but it does not exist or a server cannot use it. Signing stops when the active authority expires.",
        remedy: "Check the named server's access to the HSM. The leader creates shared keys; if it cannot, run `chancery cluster transfer-leader`.",
        runbook: "runbooks/hsm.md#if-a-rotation-fails-or-stalls";
    AUTHORITY_COMPROMISED: "authority_compromised", Critical,
        meaning: "`chancery rotate -compromised` has begun, and keys that may be stolen are still trusted here, by a host or in a downstream cluster.",
        remedy: "The rotation continues by itself, and `chancery status` shows what it waits for. Reconnect or remove those that are offline. To end tokens of the old keys before they expire, run `chancery rotate -compromised -resume ID -force` with the ID in the cause.",
        runbook: "runbooks/a-stolen-ca-key.md#if-it-does-not-finish";
    TAINTED_AUTHORITY_TRUSTED: "tainted_authority_trusted", Warning,
        meaning: "An administrator has tainted an authority, and has not revoked it. It stays in the trust bundle, so its key can sign valid SVIDs until it expires.",
        remedy: "Revoke it with `chancery localauthority KIND revoke -authorityID ID`.",
        runbook: "guides/monitoring.md#tainted-authorities";
    HSM_BACKUP_MISSING: "hsm_backup_missing", Warning,
        meaning: "The HSM has CA keys that are newer than its last confirmed backup. Chancery's own backups do not contain them.",
        remedy: "Back up the HSM with its vendor's tool, then run `chancery hsm confirm-backup`.",
        runbook: "guides/monitoring.md#backups-of-the-hsm";
    ROTATION_WAITING: "rotation_waiting", Warning,
        meaning: "A rotation has waited for a host, a downstream cluster, a server, a backup or an administrator for over a minute, or a scheduled key will soon sign although they have not confirmed it.",
        remedy: "Follow the cause: start or remove those that it names, take a backup, or run its command.",
        runbook: "runbooks/rotate-an-authority.md#if-it-waits";
    CA_KEY_MISSING: "ca_key_missing", Warning,
        meaning: "The servers share CA keys in files, and this server has not received one of them. It cannot sign with that key, and its full backups are incomplete.",
        remedy: "It asks the other servers by itself. If the key cannot be stored, repair this server's disk or key directory. Otherwise check that the others run, and that they can reach this server's peer address.",
        runbook: "guides/keys.md#keys-in-files";
    ROOT_KEY_LOST: "root_key_lost", Critical,
        meaning: "No server has the key of the root that signs, so the cluster issues no X.509-SVIDs. It creates no new root by itself, because nobody would trust that.",
        remedy: "Put the key files back and restart the server, or restore a full backup. If the key is lost for good, run `chancery rotate`, and distribute the new trust bundle.",
        runbook: "runbooks/back-up-and-restore.md#if-no-ca-key-is-left";
    FILE_KEYS_TRUSTED: "file_keys_trusted", Warning,
        meaning: "The server uses an HSM, but authorities whose keys were in files are still trusted. Anyone with a copy of those files and their passphrase can sign.",
        remedy: "Finish the move to the HSM as the cause says. Keep `[keys.disk]` in the configuration until then.",
        runbook: "guides/keys.md#move-to-an-hsm";
    AUTHORITIES_EXPIRED: "authorities_expired", Warning,
        meaning: "All X.509 authorities expired before a successor existed, for example while the cluster was off. Agents that attested before then cannot connect.",
        remedy: "Let invited hosts join again with `chancery invite host NAME`. Give other agents and partners the output of `chancery bundle show`, and agents with a join token a new token. Then evict the expired agents in `chancery host list -offline`, also those of hosts that have joined again.",
        runbook: "runbooks/recover-from-one-survivor.md#start-after-a-long-outage";
    AUTHORITY_UNREADABLE: "authority_unreadable", Warning,
        meaning: "A recorded certificate or key cannot be parsed, so the trust bundle lacks it.",
        remedy: "Run the same version on all servers. If it is an authority of this cluster, run `chancery rotate`.",
        runbook: "runbooks/rotate-an-authority.md";
    PARTNERS_LEARN_LATE: "partners_learn_late", Warning,
        meaning: "Federation partners may fetch a new authority only after it has begun to sign. Until then they reject its SVIDs.",
        remedy: "Lower `federation.bundle_endpoint.refresh_hint` or raise `issuance.ca_ttl`, and restart the servers. If the authority signs already, ask partners to fetch the bundle now.",
        runbook: "runbooks/rotate-an-authority.md#federation-partners";
    LEDGER_FAILING: "ledger_failing", Warning,
        meaning: "A server cannot record who holds its SVIDs. If it also loses the quorum, it stops issuing SVIDs.",
        remedy: "Check the free space and the permissions of the server's data directory.",
        runbook: "runbooks/change-members.md#disks";
    PRUNING_FAILING: "pruning_failing", Warning,
        meaning: "The leader could not remove expired records.",
        remedy: "Resolve the other conditions: pruning needs a quorum, free disk space and a valid authority. The leader retries by itself.",
        runbook: "concepts/guarantees.md#what-is-deleted-automatically";
    UPSTREAM_BUNDLE_INCOMPLETE: "upstream_bundle_incomplete", Warning,
        meaning: "The trust bundle may lack a root or a key of the upstream CA.",
        remedy: "Correct the file or the plugin that the cause names.",
        runbook: "runbooks/downstream-clusters.md#if-a-cluster-loses-its-upstream";
    KEY_REVOKED_UPSTREAM: "key_revoked_upstream", Critical,
        meaning: "The parent cluster has revoked a JWT or WIT key that this cluster still trusts. Other clusters refuse its tokens.",
        remedy: "If a server was stolen, run `chancery lock -server NODE -reason TEXT`. Otherwise run `chancery rotate -compromised -kind jwt -kind wit`.",
        runbook: "runbooks/downstream-clusters.md#if-a-departments-key-is-stolen";
    CHAIN_UNUSABLE: "chain_unusable", Critical,
        meaning: "A constraint of an upstream CA makes agents and most verifiers refuse the SVIDs of the active or the prepared authority.",
        remedy: "Get a CA certificate without that constraint, and rotate the authority. For a path length, `chancery issuance mode direct` may be enough.",
        runbook: "guides/company-pki.md#what-a-chain-allows";
    CHAIN_INCOMPATIBLE: "chain_incompatible", Warning,
        meaning: "Agents and Go accept the SVIDs below an upstream CA, but OpenSSL or Java refuse them.",
        remedy: "If workloads use that library, get a CA certificate without that constraint, and rotate the authority.",
        runbook: "guides/company-pki.md#what-a-chain-allows";
    DNS_NAME_NOT_PERMITTED: "dns_name_not_permitted", Warning,
        meaning: "An entry has a DNS name that an upstream CA does not permit. If all verifiers would refuse the name, its SVIDs leave it out.",
        remedy: "Remove the name from the entry, or get a CA certificate that permits it.",
        runbook: "guides/company-pki.md#what-a-chain-allows";
    CERTIFICATE_WANTED: "certificate_wanted", Warning,
        meaning: "The cluster needs its next certificate from the offline CA.",
        remedy: "Have the CA sign the output of `chancery localauthority x509 request`, then run `chancery localauthority x509 certify -chain FILE`.",
        runbook: "guides/company-pki.md#1-create-the-request";
    CERTIFICATE_OVERDUE: "certificate_overdue", Critical,
        meaning: "The cluster has no certificate from the offline CA, or the last one expires soon. Without one it signs no X.509-SVIDs.",
        remedy: "Have the CA sign the output of `chancery localauthority x509 request`, then run `chancery localauthority x509 certify -chain FILE`.",
        runbook: "guides/company-pki.md#1-create-the-request";
    PARENT_UNREACHABLE: "parent_unreachable", Warning,
        meaning: "A server cannot reach the parent cluster. This cluster keeps signing until its CA certificate expires.",
        remedy: "Check the parent cluster and the network. If all its addresses have changed, enrol the department again, or correct `upstream.parent.servers` if you have set that.",
        runbook: "runbooks/downstream-clusters.md#if-a-cluster-loses-its-upstream";
    PARENT_LOCKED_OUT: "parent_locked_out", Warning,
        meaning: "The parent cluster refuses a server of this cluster, or that server does not trust the parent. This cluster keeps signing until its CA certificate expires.",
        remedy: "A new server waits until another member can vouch for it at the parent. Otherwise run `chancery invite department NAME` in the parent cluster, then `chancery join` on this server; repeat that for each affected server. If you use an enrolment file or its Secret, replace it with a new one from the parent instead. If you attached the cluster by hand, put the parent's bundle into `upstream.parent.trust_bundle_path` and a new token into `upstream.parent.join_token_file`.",
        runbook: "runbooks/downstream-clusters.md#if-a-cluster-loses-its-upstream";
    PARENT_IDENTITY_NOT_STORED: "parent_identity_not_stored", Warning,
        meaning: "A server cannot store its identity at the parent cluster. After a restart it must attest again.",
        remedy: "Check the free space and the permissions of the server's data directory.",
        runbook: "runbooks/change-members.md#disks";
    DOWNSTREAM_DETACHED: "downstream_detached", Warning,
        meaning: "A downstream cluster is not attached: it is down, cut off or locked out.",
        remedy: "Run `chancery status` in that cluster. If it is gone for good, run `chancery cluster retire-child CLUSTER_ID`, or `chancery department retire NAME` for the whole department.",
        runbook: "runbooks/downstream-clusters.md#if-a-cluster-loses-its-upstream";
    DOWNSTREAM_TOO_OLD: "downstream_too_old", Warning,
        meaning: "A downstream cluster is more than one release older than this server. It is still served, but it may not enforce all limits and locks.",
        remedy: "Upgrade the servers of that cluster. `chancery cluster children` shows its version.",
        runbook: "runbooks/upgrade.md#what-stays-compatible";
    PARENT_TOO_OLD: "parent_too_old", Warning,
        meaning: "The parent cluster is more than one release older than this server. Some features may not work.",
        remedy: "Upgrade the servers of the parent cluster.",
        runbook: "runbooks/upgrade.md#what-stays-compatible";
    DOWNSTREAM_NOT_RECORDED: "downstream_not_recorded", Warning,
        meaning: "The report of a downstream cluster was refused, so `chancery cluster children` is incomplete.",
        remedy: "Retire downstream clusters that are gone, with `chancery cluster retire-child CLUSTER_ID`.",
        runbook: "runbooks/downstream-clusters.md#retiring-a-department";
    DOWNSTREAM_KEY_LIMIT_NEAR: "downstream_key_limit_near", Warning,
        meaning: "Downstream servers have published nine tenths of the keys that they may publish. At the limit their JWT authorities cannot rotate.",
        remedy: "Retire downstream clusters that are gone. In the others, raise `issuance.ca_ttl` or let the servers share authorities.",
        runbook: "runbooks/downstream-clusters.md#jwt-keys-of-downstream-servers";
    ROOT_WAITS_FOR_PARTNERS: "root_waits_for_partners", Warning,
        meaning: "A new server with authorities of its own does not sign until federation partners, OIDC verifiers, kubelets and Istio proxies can have fetched its keys.",
        remedy: "Wait; nothing needs repair. If no other authority can sign, the new one starts signing at once.",
        runbook: "runbooks/rotate-an-authority.md#federation-partners";
}
