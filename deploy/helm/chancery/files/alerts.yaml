# Prometheus rules, generated from lib/conditions/src/catalogue. The servers of one cluster must have the same `job` label.
groups:
  - name: chancery
    rules:
      - alert: ChanceryAbsent
        expr: absent(chancery_ready)
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: No server reports metrics.
          runbook_url: docs/guides/kubernetes.md#troubleshooting
      - alert: ChanceryClusterDown
        expr: group by (job) (max_over_time(chancery_ready[1d])) unless group by (job) (chancery_ready)
          or group by (job) (ALERTS{alertname='ChanceryClusterDown'}) and max by (job) (up) == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: All servers of a cluster have stopped reporting metrics.
          runbook_url: docs/runbooks/cold-start.md
      - alert: ChanceryBackupOld
        expr: time() - max by (job) (chancery_last_backup_timestamp_seconds) > 172800
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: The cluster has had no backup for two days.
          runbook_url: docs/runbooks/back-up-and-restore.md
      - alert: ChanceryQuorumLost
        expr: max by (job) (chancery_condition{name="quorum_lost"}) == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Fewer than a majority of the voters answer. Nothing can be written, and issuance will stop."
          description: "Start the voters that are down. If they are lost for good, run `chancery cluster recover` on a surviving server."
          runbook_url: docs/runbooks/recover-from-one-survivor.md#what-works-without-a-majority
      - alert: ChanceryNoLeader
        expr: max by (job) (chancery_condition{name="no_leader"}) == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "A majority of the voters answers, but there is no leader. Writes wait."
          description: "An election takes a second or two. If this lasts, look at the other conditions and at the network between the voters."
          runbook_url: docs/runbooks/recover-from-one-survivor.md#what-works-without-a-majority
      - alert: ChanceryStateStale
        expr: max by (job) (chancery_condition{name="state_stale"}) == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "There is a leader, but no quorum confirms a server's state. Writes fail there, and its issuance will stop."
          description: "Check the network between the voters, and their disks and load."
          runbook_url: docs/runbooks/recover-from-one-survivor.md#what-works-without-a-majority
      - alert: ChanceryNotIssuing
        expr: max by (job) (chancery_condition{name="not_issuing"}) == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "A server cannot issue X.509-SVIDs; its `/ready` fails."
          description: "Correct the cause. Until then, agents use the other servers that they know."
          runbook_url: docs/reference/telemetry.md#health
      - alert: ChancerySigningLimited
        expr: max by (job) (chancery_condition{name="signing_limited"}) == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "A server issues X.509-SVIDs, but cannot sign something else, such as JWT-SVIDs."
          description: "Correct the cause; `chancery localauthority jwt show` shows the server's JWT authorities."
          runbook_url: docs/runbooks/hsm.md#if-signing-stops
      - alert: ChanceryDiskFull
        expr: max by (job) (chancery_condition{name="disk_full"}) == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "A server refuses writes because its disk is nearly full."
          description: "Free disk space. The server continues by itself."
          runbook_url: docs/runbooks/a-node-with-a-damaged-or-full-disk.md#writes-are-refused-because-of-low-disk-space
      - alert: ChanceryMemberDown
        expr: max by (job) (chancery_condition{name="member_down"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A server does not answer within a second."
          description: "Check that it runs and that its peer port is reachable. If it moved, run `chancery cluster update ID -peerAddress HOST:PORT`; if it is lost, run `chancery invite server -replaces ID`."
          runbook_url: docs/runbooks/change-members.md#replace-a-lost-node
      - alert: ChanceryReturnsPaused
        expr: max by (job) (chancery_condition{name="returns_paused"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Agents and servers of downstream clusters cannot connect again with an expired SVID. A restore or a recovery may have lost the locks and bans that keep stolen hosts out."
          description: "Repeat the locks, bans and evictions since the backup, then run `chancery agent allow-returns`."
          runbook_url: docs/guides/agent/return.md
      - alert: ChanceryPeerNameUnresolved
        expr: max by (job) (chancery_condition{name="peer_name_unresolved"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A server could not resolve the name of a peer within the last minute. It uses the last address that it has stored."
          description: "Repair DNS. If the peer moved, run `chancery cluster update ID -peerAddress HOST:PORT`."
          runbook_url: docs/runbooks/change-members.md#errors
      - alert: ChanceryMemberSlow
        expr: max by (job) (chancery_condition{name="member_slow"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A server answers much more slowly than usual."
          description: "Check the network between the servers for delays and lost packets, and the load of both."
          runbook_url: docs/guides/capacity.md
      - alert: ChanceryVoterMissing
        expr: max by (job) (chancery_condition{name="voter_missing"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The cluster has fewer voters than its peer list names."
          description: "Start the missing peers."
          runbook_url: docs/runbooks/change-members.md#create-a-cluster
      - alert: ChanceryMembershipChanging
        expr: max by (job) (chancery_condition{name="membership_changing"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The cluster has begun to add, remove, promote or demote a server, and has not finished."
          description: "Wait until the server has caught up, and make sure that the voters answer."
          runbook_url: docs/runbooks/change-members.md#errors
      - alert: ChanceryLeaderOutsideRegion
        expr: max by (job) (chancery_condition{name="leader_outside_region"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The leader is not in `cluster.leader_region`, and cannot hand over to a voter there."
          description: "Repair the voters of that region, or correct `region` and `cluster.leader_region`."
          runbook_url: docs/guides/regions.md#keep-the-leader-in-a-region
      - alert: ChanceryLeaderRegionDiffers
        expr: max by (job) (chancery_condition{name="leader_region_differs"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Servers have different values of `cluster.leader_region`, so the leader may stay in another region."
          description: "Set the same value on every voter, and restart them one after the other."
          runbook_url: docs/guides/regions.md#keep-the-leader-in-a-region
      - alert: ChanceryClockWrong
        expr: max by (job) (chancery_condition{name="clock_wrong"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A server's clock differs from the clocks of the majority by more than a second."
          description: "Correct its time source. A server gives up leadership at a difference of 5 s, and stops signing at 10 s."
          runbook_url: docs/runbooks/clocks.md
      - alert: ChanceryClocksTied
        expr: max by (job) (chancery_condition{name="clocks_tied"}) == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "The voters that answer disagree about the time, half against half, so the cluster cannot tell which clocks are right. Nothing is rotated or pruned."
          description: "Correct the wrong clocks, or start another voter."
          runbook_url: docs/runbooks/clocks.md#a-tie-that-cannot-be-decided
      - alert: ChanceryClocksJumped
        expr: max by (job) (chancery_condition{name="clocks_jumped"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Within the last hour, the clocks of the running servers jumped forward together by more than five minutes, or the cluster started with a date that is at least 30 days after its last one."
          description: "Check the date on the servers. If it is wrong, correct their time source within a day; the cluster then recovers by itself. If it is right, as after a long outage, do nothing."
          runbook_url: docs/runbooks/clocks.md#all-clocks-are-ahead
      - alert: ChanceryClusterClockAhead
        expr: max by (job) (chancery_condition{name="cluster_clock_ahead"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The cluster's time is ahead of its servers' clocks. Either they are behind now, or they were ahead for more than a day."
          description: "Check the date on the servers, and correct it. If the date is right and the condition stays, run `chancery cluster clock set -yes`."
          runbook_url: docs/runbooks/clocks.md
      - alert: ChanceryLogDiverged
        expr: max by (job) (chancery_condition{name="log_diverged"}) == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "A server has confirmed writes that the other servers have lost. It keeps its data and has stopped taking part."
          description: "Do not delete its data. Stop all servers, and run `chancery cluster recover` on the server whose writes you want to keep."
          runbook_url: docs/runbooks/recover-from-one-survivor.md#the-logs-have-diverged
      - alert: ChanceryDataDirOutdated
        expr: max by (job) (chancery_condition{name="data_dir_outdated"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The data directory of a server is an older copy. The server neither votes nor issues until it has copied the state of another server."
          description: "Start the servers that are down. If the other voters can never be a majority, run `chancery cluster recover` on the server with the newest data."
          runbook_url: docs/runbooks/a-node-with-a-damaged-or-full-disk.md#the-data-directory-is-an-older-copy
      - alert: ChanceryTooManyOutdatedNodes
        expr: max by (job) (chancery_condition{name="too_many_outdated_nodes"}) == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "So many voters have an older copy of their data directory that the others do not form a majority. The cluster does not recover by itself."
          description: "Stop all servers, and run `chancery cluster recover` on the server with the newest data."
          runbook_url: docs/runbooks/recover-from-one-survivor.md#recover
      - alert: ChanceryClusterSetBack
        expr: max by (job) (chancery_condition{name="cluster_set_back"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "An agent had received a later state than the cluster has: the cluster has lost confirmed writes. The agent has fetched the whole state again."
          description: "Check whether the disks of a majority were restored. Repeat lost changes from the audit log, bans and revocations first."
          runbook_url: docs/runbooks/back-up-and-restore.md#if-the-disks-of-all-nodes-were-restored
      - alert: ChanceryStateBehind
        expr: max by (job) (chancery_condition{name="state_behind"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The server has a quorum, but applies changes too late. It refuses agents that may have seen newer entries, and they use other servers. On a follower, `/ready` fails too."
          description: "Check the server's disk, its processor load, and its link to the leader."
          runbook_url: docs/concepts/guarantees.md#identities-of-workloads
      - alert: ChanceryPollsRefused
        expr: max by (job) (chancery_condition{name="polls_refused"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The server has no quorum, and other servers may have newer state, so it refuses the polls of SPIRE's agents. An agent that reaches no other server cannot start or renew X.509-SVIDs."
          description: "Repair the network between the servers, or start the other voters. If they are lost for good, run `chancery cluster recover`."
          runbook_url: docs/concepts/guarantees.md#without-a-quorum
      - alert: ChanceryDiskStalled
        expr: max by (job) (chancery_condition{name="disk_stalled"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A write to the disk of a server takes longer than twice the election timeout. The server leaves leadership to voters with faster disks."
          description: "Check the disk of the data directory."
          runbook_url: docs/runbooks/a-node-with-a-damaged-or-full-disk.md#the-disk-does-not-answer
      - alert: ChanceryDiskCheckFailing
        expr: max by (job) (chancery_condition{name="disk_check_failing"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A server cannot measure the free space of its disk, or cannot create its reserve file."
          description: "Check the file system and the permissions of the data directory."
          runbook_url: docs/runbooks/a-node-with-a-damaged-or-full-disk.md#the-disk-is-full
      - alert: ChanceryFullBackupMissing
        expr: max by (job) (chancery_condition{name="full_backup_missing"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A server's last full backup failed or is incomplete, or the next one has been due for ten minutes."
          description: "Correct the cause. The server then gets a new backup within minutes; with the package, `chancery-backup.timer` must be active for that."
          runbook_url: docs/runbooks/back-up-and-restore.md#back-up
      - alert: ChanceryBackupNotSent
        expr: max by (job) (chancery_condition{name="backup_not_sent"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A server has failed for a minute to send its backup or its admin log to the object store."
          description: "Check `backup.store`, the credentials and the store. The server tries again by itself."
          runbook_url: docs/runbooks/back-up-and-restore.md#back-up
      - alert: ChanceryRecoveryKeyOnServer
        expr: max by (job) (chancery_condition{name="recovery_key_on_server"}) == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "The file to which a command wrote the recovery key is still on a server. It would be lost with the server, and it lets a thief read the backups."
          description: "Store the key apart from the servers and their backups, and delete the file."
          runbook_url: docs/runbooks/back-up-and-restore.md#back-up
      - alert: ChanceryBackupFailed
        expr: max by (job) (chancery_condition{name="backup_failed"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A server could not finish a backup, or could not record its time, within the last minute."
          description: "Check the server's log, and repeat the backup."
          runbook_url: docs/runbooks/back-up-and-restore.md#back-up
      - alert: ChancerySigningStopped
        expr: max by (job) (chancery_condition{name="signing_stopped"}) == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "A server cannot sign a kind of credential: it has no valid authority for it, or cannot use that authority's key."
          description: "Resolve the server's other conditions first. If the key is lost, run `chancery localauthority KIND prepare`, then `chancery localauthority KIND activate -authorityID ID`."
          runbook_url: docs/runbooks/hsm.md#if-signing-stops
      - alert: ChanceryIssuanceFailing
        expr: max by (job) (chancery_condition{name="issuance_failing"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A request for an SVID failed in the last 15 seconds because of the key backend, a CredentialComposer plugin or an internal error."
          description: "Check the part that the cause names. The server's log has every failure."
          runbook_url: docs/runbooks/hsm.md#if-signing-stops
      - alert: ChanceryServerSvidRenewalFailing
        expr: max by (job) (chancery_condition{name="server_svid_renewal_failing"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A server cannot renew its own SVID. Its agent port closes when the current one expires."
          description: "Check the server's access to its keys, and its CredentialComposer plugins."
          runbook_url: docs/runbooks/hsm.md#if-signing-stops
      - alert: ChanceryServerSvidNotStored
        expr: max by (job) (chancery_condition{name="server_svid_not_stored"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A server cannot write or read its earlier SVIDs. A host that was offline while the root CA changed needs one of them to verify this server, so it may be unable to connect again."
          description: "Check the free space and the permissions of the server's data directory."
          runbook_url: docs/guides/agent/return.md#if-a-host-misses-a-root
      - alert: ChanceryIntermediateRenewalFailing
        expr: max by (job) (chancery_condition{name="intermediate_renewal_failing"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A server cannot get a new intermediate CA. It signs X.509-SVIDs until the current one expires."
          description: "Restore access to the HSM. Do not restart the server until then, because it would lose its intermediate CA."
          runbook_url: docs/runbooks/hsm.md#if-the-hsm-is-unavailable
      - alert: ChanceryKeysUnusable
        expr: max by (job) (chancery_condition{name="keys_unusable"}) == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "A server's HSM or KeyManager plugin fails, does not answer, has rejected the PIN, or has lost the key of an active authority."
          description: "Check the HSM or the plugin, and the connection to it. After a rejected PIN, correct it, restart the service if the PIN is in /etc/credstore, and run `chancery hsm retry`. If a call hangs for good, restart the server."
          runbook_url: docs/runbooks/hsm.md#if-the-hsm-is-unavailable
      - alert: ChanceryHsmCallHanging
        expr: max by (job) (chancery_condition{name="hsm_call_hanging"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A call to the HSM has passed its time limit and still holds a session. If hanging calls keep the server from signing, it exits after some minutes, so that it is started again."
          description: "Check the HSM and the network to it."
          runbook_url: docs/runbooks/hsm.md#if-the-hsm-is-unavailable
      - alert: ChanceryKeysOfAnotherCluster
        expr: max by (job) (chancery_condition{name="keys_of_another_cluster"}) == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "A single server has keys on disk that its data does not know. It has probably started on an empty data directory, with a new CA that no agent trusts."
          description: "Stop the server, and mount its volume or restore a backup. If the data is the right one, move the other cluster's key files away."
          runbook_url: docs/runbooks/hsm.md#keys-of-another-cluster
      - alert: ChanceryKeyLimitNear
        expr: max by (job) (chancery_condition{name="key_limit_near"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A server's key backend holds three quarters of the keys that it can hold or list."
          description: "Run `chancery hsm keys` on the server. Delete unused keys (orphans) with `-sweep -yes`; after a restore, run `chancery hsm adopt -yes` first."
          runbook_url: docs/reference/keys.md#list-and-delete-keys
      - alert: ChanceryKeyLimitReached
        expr: max by (job) (chancery_condition{name="key_limit_reached"}) == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "A server cannot create another key. It stops signing when its authorities expire."
          description: "Run `chancery hsm keys` on the server. Delete unused keys (orphans) with `-sweep -yes`; after a restore, run `chancery hsm adopt -yes` first."
          runbook_url: docs/reference/keys.md#list-and-delete-keys
      - alert: ChanceryKeyDeletionFailing
        expr: max by (job) (chancery_condition{name="key_deletion_failing"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A server cannot delete a key that no authority uses."
          description: "Check that the server may delete keys in its directory or HSM, then run `chancery hsm keys -sweep -yes`."
          runbook_url: docs/reference/keys.md#expired-keys
      - alert: ChanceryRotationFailing
        expr: max by (job) (chancery_condition{name="rotation_failing"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A server keeps failing to create a new authority, or to use its key."
          description: "Check the key backend or the upstream CA that the cause names. The server retries by itself."
          runbook_url: docs/runbooks/hsm.md#if-a-rotation-fails-or-stalls
      - alert: ChanceryRotationOverdue
        expr: max by (job) (chancery_condition{name="rotation_overdue"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The next authority is due, but it does not exist or a server cannot use it. Signing stops when the active authority expires."
          description: "Check the named server's access to the HSM. The leader creates shared keys; if it cannot, run `chancery cluster transfer-leader`."
          runbook_url: docs/runbooks/hsm.md#if-a-rotation-fails-or-stalls
      - alert: ChanceryAuthorityCompromised
        expr: max by (job) (chancery_condition{name="authority_compromised"}) == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "`chancery rotate -compromised` has begun, and keys that may be stolen are still trusted here, by a host or in a downstream cluster."
          description: "The rotation continues by itself, and `chancery status` shows what it waits for. Reconnect the hosts and clusters that the cause names, or remove them."
          runbook_url: docs/runbooks/a-stolen-ca-key.md#if-it-does-not-finish
      - alert: ChanceryRotationWaiting
        expr: max by (job) (chancery_condition{name="rotation_waiting"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A rotation has waited for a host, a downstream cluster, a server or an administrator for over a minute, or a scheduled key will soon sign although they have not confirmed it."
          description: "Start or remove those that the cause names, or run the command in the cause."
          runbook_url: docs/runbooks/rotate-an-authority.md#if-it-waits
      - alert: ChanceryCaKeyMissing
        expr: max by (job) (chancery_condition{name="ca_key_missing"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The servers share CA keys in files, and this server has not received one of them. It cannot sign with that key, and its full backups are incomplete."
          description: "It asks the other servers by itself. Check that they run, and that they can reach this server's peer address."
          runbook_url: docs/concepts/authorities.md#keys-in-files
      - alert: ChanceryRootKeyLost
        expr: max by (job) (chancery_condition{name="root_key_lost"}) == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "No server has the key of the root that signs, so the cluster issues no X.509-SVIDs. It creates no new root by itself, because nobody would trust that."
          description: "Put the key files back and restart the server, or restore a full backup. If the key is lost for good, run `chancery rotate`, and distribute the new trust bundle."
          runbook_url: docs/runbooks/back-up-and-restore.md#if-no-ca-key-is-left
      - alert: ChanceryFileKeysTrusted
        expr: max by (job) (chancery_condition{name="file_keys_trusted"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The server uses an HSM, but authorities whose keys were in files are still trusted. Anyone with a copy of those files and their passphrase can sign."
          description: "Finish the move to the HSM as the cause says. Keep `[keys.disk]` in the configuration until then."
          runbook_url: docs/runbooks/move-to-an-hsm.md
      - alert: ChanceryAuthoritiesExpired
        expr: max by (job) (chancery_condition{name="authorities_expired"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "All X.509 authorities expired before a successor existed, for example while the cluster was off. Agents that attested before then cannot connect."
          description: "Let invited hosts join again with `chancery invite host NAME`. Give other agents and partners the output of `chancery bundle show`, and agents with a join token a new token. Then evict the expired agents in `chancery agent list`, also those of hosts that have joined again."
          runbook_url: docs/runbooks/cold-start.md
      - alert: ChanceryAuthorityUnreadable
        expr: max by (job) (chancery_condition{name="authority_unreadable"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A recorded certificate or key cannot be parsed, so the trust bundle lacks it."
          description: "Run the same version on all servers. If it is an authority of this cluster, run `chancery rotate`."
          runbook_url: docs/runbooks/rotate-an-authority.md
      - alert: ChanceryPartnersLearnLate
        expr: max by (job) (chancery_condition{name="partners_learn_late"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Federation partners may fetch a new authority only after it has begun to sign. Until then they reject its SVIDs."
          description: "Lower `federation.bundle_endpoint.refresh_hint` or raise `issuance.ca_ttl`, and restart the servers. If the authority signs already, ask partners to fetch the bundle now."
          runbook_url: docs/concepts/authorities.md#federation-partners
      - alert: ChanceryLedgerFailing
        expr: max by (job) (chancery_condition{name="ledger_failing"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A server cannot record who holds its SVIDs. If it also loses the quorum, it stops issuing SVIDs."
          description: "Check the free space and the permissions of the server's data directory."
          runbook_url: docs/runbooks/a-node-with-a-damaged-or-full-disk.md
      - alert: ChanceryPruningFailing
        expr: max by (job) (chancery_condition{name="pruning_failing"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The leader could not remove expired records."
          description: "Resolve the other conditions: pruning needs a quorum, free disk space and a valid authority. The leader retries by itself."
          runbook_url: docs/concepts/authorities.md#what-is-removed-automatically
      - alert: ChanceryUpstreamBundleIncomplete
        expr: max by (job) (chancery_condition{name="upstream_bundle_incomplete"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The trust bundle may lack a root or a key of the upstream CA."
          description: "Correct the file or the plugin that the cause names."
          runbook_url: docs/runbooks/downstream-clusters.md#if-a-cluster-loses-its-upstream
      - alert: ChanceryKeyRevokedUpstream
        expr: max by (job) (chancery_condition{name="key_revoked_upstream"}) == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "The parent cluster has revoked a JWT or WIT key that this cluster still trusts. Other clusters refuse its tokens."
          description: "If a server was stolen, run `chancery lock -server NODE -reason TEXT`. Otherwise run `chancery rotate -compromised -kind jwt -kind wit`."
          runbook_url: docs/runbooks/downstream-clusters.md#if-a-departments-key-is-stolen
      - alert: ChanceryChainUnusable
        expr: max by (job) (chancery_condition{name="chain_unusable"}) == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "A constraint of an upstream CA makes agents and most verifiers refuse the SVIDs of the active or the prepared authority."
          description: "Get a CA certificate without that constraint, and rotate the authority. For a path length, `chancery issuance mode direct` may be enough."
          runbook_url: docs/reference/upstream.md#what-a-chain-allows
      - alert: ChanceryChainIncompatible
        expr: max by (job) (chancery_condition{name="chain_incompatible"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Agents and Go accept the SVIDs below an upstream CA, but OpenSSL or Java refuse them."
          description: "If workloads use that library, get a CA certificate without that constraint, and rotate the authority."
          runbook_url: docs/reference/upstream.md#what-a-chain-allows
      - alert: ChanceryDnsNameNotPermitted
        expr: max by (job) (chancery_condition{name="dns_name_not_permitted"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "An entry has a DNS name that an upstream CA does not permit. If all verifiers would refuse the name, its SVIDs leave it out."
          description: "Remove the name from the entry, or get a CA certificate that permits it."
          runbook_url: docs/reference/upstream.md#what-a-chain-allows
      - alert: ChanceryCertificateWanted
        expr: max by (job) (chancery_condition{name="certificate_wanted"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The cluster needs its next certificate from the offline CA."
          description: "Have the CA sign the output of `chancery localauthority x509 request`, then run `chancery localauthority x509 certify -chain FILE`."
          runbook_url: docs/runbooks/key-ceremony.md#8-a-certificate-from-an-offline-ca
      - alert: ChanceryCertificateOverdue
        expr: max by (job) (chancery_condition{name="certificate_overdue"}) == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "The cluster has no certificate from the offline CA, or the last one expires soon. Without one it signs no X.509-SVIDs."
          description: "Have the CA sign the output of `chancery localauthority x509 request`, then run `chancery localauthority x509 certify -chain FILE`."
          runbook_url: docs/runbooks/key-ceremony.md#8-a-certificate-from-an-offline-ca
      - alert: ChanceryParentUnreachable
        expr: max by (job) (chancery_condition{name="parent_unreachable"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A server cannot reach the parent cluster. This cluster keeps signing until its CA certificate expires."
          description: "Check the parent cluster and the network. If all its addresses have changed, enrol the department again, or correct `upstream.parent.servers` if you have set that."
          runbook_url: docs/runbooks/downstream-clusters.md#if-a-cluster-loses-its-upstream
      - alert: ChanceryParentLockedOut
        expr: max by (job) (chancery_condition{name="parent_locked_out"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The parent cluster refuses a server of this cluster, or that server does not trust the parent. This cluster keeps signing until its CA certificate expires."
          description: "A new server waits until another member can vouch for it at the parent. Otherwise run `chancery invite department NAME` in the parent cluster, then `chancery join` on this server; repeat that for each affected server. If you use an enrolment file or its Secret, replace it with a new one from the parent instead. If you attached the cluster by hand, put the parent's bundle into `upstream.parent.trust_bundle_path` and a new token into `upstream.parent.join_token_file`."
          runbook_url: docs/runbooks/downstream-clusters.md#if-a-cluster-loses-its-upstream
      - alert: ChanceryParentIdentityNotStored
        expr: max by (job) (chancery_condition{name="parent_identity_not_stored"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A server cannot store its identity at the parent cluster. After a restart it must attest again."
          description: "Check the free space and the permissions of the server's data directory."
          runbook_url: docs/runbooks/a-node-with-a-damaged-or-full-disk.md
      - alert: ChanceryDownstreamDetached
        expr: max by (job) (chancery_condition{name="downstream_detached"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A downstream cluster is not attached: it is down, cut off or locked out."
          description: "Run `chancery cluster status` in that cluster. If it is gone for good, run `chancery cluster retire-child CLUSTER_ID`, or `chancery department retire NAME` for the whole department."
          runbook_url: docs/runbooks/downstream-clusters.md#if-a-cluster-loses-its-upstream
      - alert: ChanceryDownstreamTooOld
        expr: max by (job) (chancery_condition{name="downstream_too_old"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A downstream cluster is more than one release older than this server. It is still served, but it may not enforce all limits and locks."
          description: "Upgrade the servers of that cluster. `chancery cluster children` shows its version."
          runbook_url: docs/reference/releases.md#what-stays-compatible
      - alert: ChanceryParentTooOld
        expr: max by (job) (chancery_condition{name="parent_too_old"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The parent cluster is more than one release older than this server. Some features may not work."
          description: "Upgrade the servers of the parent cluster."
          runbook_url: docs/reference/releases.md#what-stays-compatible
      - alert: ChanceryDownstreamNotRecorded
        expr: max by (job) (chancery_condition{name="downstream_not_recorded"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The report of a downstream cluster was refused, so `chancery cluster children` is incomplete."
          description: "Retire downstream clusters that are gone, with `chancery cluster retire-child CLUSTER_ID`."
          runbook_url: docs/runbooks/downstream-clusters.md#retiring-a-department
      - alert: ChanceryDownstreamKeyLimitNear
        expr: max by (job) (chancery_condition{name="downstream_key_limit_near"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Downstream servers have published nine tenths of the keys that they may publish. At the limit their JWT authorities cannot rotate."
          description: "Retire downstream clusters that are gone. In the others, raise `issuance.ca_ttl` or let the servers share authorities."
          runbook_url: docs/reference/nested.md#jwt-keys-of-downstream-servers
      - alert: ChanceryRootWaitsForPartners
        expr: max by (job) (chancery_condition{name="root_waits_for_partners"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A new server with authorities of its own does not sign until federation partners, OIDC verifiers and kubelets can have fetched its keys."
          description: "Wait; nothing needs repair. If no other authority can sign, the new one starts signing at once."
          runbook_url: docs/concepts/authorities.md#federation-partners
      - alert: ChancerySwarmPrefixOverlap
        expr: max by (job) (chancery_condition{name="swarm_prefix_overlap"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The SPIFFE ID of a registration entry is below the prefix of a swarm, so a revocation there can lock the workload out."
          description: "Give the entry another SPIFFE ID, or replace the swarm by one with another prefix."
          runbook_url: docs/reference/swarms.md#prefixes
      - alert: ChanceryRegisteredWorkloadRevoked
        expr: max by (job) (chancery_condition{name="registered_workload_revoked"}) == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "A revocation of a swarm covers the SPIFFE ID of a registration entry, so verifiers refuse the workload."
          description: "Withdraw the revocation with `chancery swarm unrevoke -id ID`, or give the entry another SPIFFE ID."
          runbook_url: docs/reference/swarms.md#withdraw-a-revocation
      - alert: ChanceryRevocationLimitNear
        expr: max by (job) (chancery_condition{name="revocation_limit_near"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The cluster, a department or a minter has used 80 % of its limit of revocations."
          description: "Revoke tasks instead of single AI agents, and shorten the swarm's `-lifetime`. Remove a minter that revokes without cause."
          runbook_url: docs/reference/swarms.md#limits-of-revocations
      - alert: ChanceryRevocationLimitReached
        expr: max by (job) (chancery_condition{name="revocation_limit_reached"}) == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "The cluster, a department or a minter has reached its limit of revocations, and cannot revoke more tasks or AI agents."
          description: "Withdraw revocations that are not needed with `chancery swarm unrevoke -id ID`, or wait until some end. `chancery swarm revoke NAME -all -yes` always works."
          runbook_url: docs/reference/swarms.md#limits-of-revocations
      - alert: ChanceryLockedUserNotRevoked
        expr: max by (job) (chancery_condition{name="locked_user_not_revoked"}) == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "A person is locked, but the leader cannot revoke the AI agents of a swarm that act for this person. It keeps trying."
          description: "If the cluster has too many revocations, withdraw some with `chancery swarm unrevoke -id ID`. `chancery swarm revoke NAME -all -yes` always works."
          runbook_url: docs/reference/locks.md#people
      - alert: ChanceryUserIssuerFailing
        expr: max by (job) (chancery_condition{name="user_issuer_failing"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "This server cannot fetch the keys of a swarm's identity provider. An hour after the last success it mints nothing for that provider's users."
          description: "Check the swarm's `-userIssuer`, the network path to it, and `issuance.user_issuer_ca_file`. Restart the server after you change that file."
          runbook_url: docs/reference/access-tokens.md#the-identity-provider
      - alert: ChanceryTokenRequestsLimited
        expr: max by (job) (chancery_condition{name="token_requests_limited"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The token endpoint or a platform's endpoint has refused requests at a rate limit in the last minute."
          description: "Make clients keep their tokens and SVIDs until they expire, or raise the limit that the cause names."
          runbook_url: docs/reference/access-tokens.md#limits
      - alert: ChanceryDepartmentSuspended
        expr: max by (job) (chancery_condition{name="department_suspended"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A department is suspended, so its workloads get no new SVIDs."
          description: "When the cause is resolved, run `chancery department resume NAME` in the cluster that defines the department."
          runbook_url: docs/reference/departments.md#suspending-a-department
      - alert: ChanceryDepartmentFull
        expr: max by (job) (chancery_condition{name="department_full"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A department has reached its quota of entries or agents, so it cannot add more."
          description: "Delete what the department no longer needs, or raise the quota with `chancery department update NAME -maxEntries N -maxAgents N`."
          runbook_url: docs/reference/departments.md#limits
      - alert: ChanceryDepartmentThrottled
        expr: max by (job) (chancery_condition{name="department_throttled"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A server refused SVIDs in the last 15 seconds because a department reached its quota of signatures."
          description: "Find the cause of the load, or raise the quota with `chancery department update NAME -maxSignatures N`."
          runbook_url: docs/reference/departments.md#limits
      - alert: ChanceryDepartmentChangesLimited
        expr: max by (job) (chancery_condition{name="department_changes_limited"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A server refused changes in the last minute because a department reached its quota of changes."
          description: "Find who writes with `chancery audit search -department NAME`, or raise the quota with `chancery department update NAME -maxChanges N`."
          runbook_url: docs/reference/departments.md#limits
      - alert: ChanceryAdminIdShared
        expr: max by (job) (chancery_condition{name="admin_id_shared"}) == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "An entry gives `admin` or `downstream` rights to a SPIFFE ID of a department. Other entries give the same ID to other processes, so those processes have the rights too."
          description: "Delete the other entries, or give the rights to an ID outside all departments."
          runbook_url: docs/reference/departments.md#roles
      - alert: ChanceryEntryReachesOtherHosts
        expr: max by (job) (chancery_condition{name="entry_reaches_other_hosts"}) == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "An entry of a department reaches shared hosts although it lacks a required selector, or reaches hosts that the department may not use through one of the department's IDs. Other teams' processes may receive its SVID."
          description: "As a cluster administrator, add the selector to the entry, give it another parent, or delete it. If the department should use these hosts, run `chancery department update NAME -allowParent PATH -requireSelector SELECTOR`."
          runbook_url: docs/reference/departments.md#indirect-parents
      - alert: ChanceryDepartmentUnconfined
        expr: max by (job) (chancery_condition{name="department_unconfined"}) == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "A department shares hosts without a required selector, so its entries there can match other teams' processes. These entries keep working, but its editors cannot add any."
          description: "Name the department's processes with `chancery department update NAME -requireSelector SELECTOR`. If it may match all processes on these hosts, pass `-anyProcess` instead."
          runbook_url: docs/reference/departments.md#shared-hosts
      - alert: ChanceryIdNamesOtherNamespace
        expr: max by (job) (chancery_condition{name="id_names_other_namespace"}) == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "SPIFFE IDs of a department contain `/ns/NAME/`, so they pass Istio's authorization policies for a namespace that the department does not have."
          description: "Give the entries or swarms other IDs. If the namespace is the department's, run `chancery department update NAME -allowNamespace NAMESPACE` in the cluster that defines the department."
          runbook_url: docs/reference/departments.md#kubernetes-namespaces-in-ids
      - alert: ChanceryRegistrarExceedsLimits
        expr: max by (job) (chancery_condition{name="registrar_exceeds_limits"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Resources in Kubernetes declare entries that break the limits of their department, or have `admin` or `downstream` without permission. The registrar refuses these entries, except that `enforce_departments = false` lets it break the limits."
          description: "Correct the resources, the department, or the registrar's `privileged_ids`."
          runbook_url: docs/reference/registrar.md#departments
      - alert: ChanceryExemptResourceExceedsLimits
        expr: max by (job) (chancery_condition{name="exempt_resource_exceeds_limits"}) == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Resources in Kubernetes that an older release has applied break the limits of their department, or have `admin` or `downstream` without permission. They keep working until they are edited."
          description: "Correct the resources that the cause names. If they are right, raise the department's limits, or add their IDs to the registrar's `privileged_ids`."
          runbook_url: docs/reference/registrar.md#exempt-resources
      - alert: ChanceryDepartmentUnhealthy
        expr: max by (job) (chancery_condition{name="department_unhealthy"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The cluster of a department reports a critical condition."
          description: "Run `chancery cluster children` here, and `chancery cluster status` in that cluster."
          runbook_url: docs/reference/departments.md#health-of-departments
      - alert: ChanceryDepartmentMemberWaiting
        expr: max by (job) (chancery_condition{name="department_member_waiting"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The cluster of a department reports a server for which none of its members has vouched. That server gets no CA certificate."
          description: "Ask the department whether the server is theirs. If it is, do what the cause says. Give `department enrol` the `-parentAddress` of the first enrolment if it had one; the department replaces its enrolment file or Secret with the output."
          runbook_url: docs/reference/departments.md#admitting-a-new-member
      - alert: ChanceryEnrolmentIgnored
        expr: max by (job) (chancery_condition{name="enrolment_ignored"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The enrolment file of a server names another department than the one that its cluster belongs to. The cluster stays in its department."
          description: "If the file is wrong, replace it with an enrolment of the cluster's own department. If the cluster was attached to the wrong department, set its servers up again with empty data directories."
          runbook_url: docs/reference/departments.md#a-cluster-in-the-wrong-department
      - alert: ChanceryDepartmentBundleRefused
        expr: max by (job) (chancery_condition{name="department_bundle_refused"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The trust bundle of an isolated department was refused, so the other clusters keep using its previous bundle."
          description: "Correct what the cause names in the department's cluster."
          runbook_url: docs/reference/departments.md#isolated-departments
      - alert: ChanceryEstateOutdated
        expr: max by (job) (chancery_condition{name="estate_outdated"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "This cluster does not receive its department's limits and the estate's bundles from its parent, so it would miss a suspension."
          description: "Check that the parent has a quorum and can be reached, and that the department still exists there."
          runbook_url: docs/reference/departments.md#if-the-parent-cannot-be-reached
      - alert: ChancerySignInProviderFailing
        expr: max by (job) (chancery_condition{name="sign_in_provider_failing"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A server cannot fetch the keys of an identity provider, so sign-ins may fail."
          description: "Check the provider and its `issuer` and `ca_file` in the configuration, and run `chancery config reload` after a change. The admin socket works without it."
          runbook_url: docs/guides/sign-in.md
      - alert: ChanceryPlatformFailing
        expr: max by (job) (chancery_condition{name="platform_failing"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A server cannot fetch the keys of a platform. An hour after the last success, that platform's jobs get no SVIDs from it."
          description: "Check the platform's `issuer`, `ca_file` or `keys_file`, and the network path to it. Run `chancery config reload` after a change."
          runbook_url: docs/guides/platforms.md#if-the-job-gets-no-svid
      - alert: ChanceryAuditFailing
        expr: max by (job) (chancery_condition{name="audit_failing"}) == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Audit events cannot be written. If they are those of SVIDs, the server issues none to workloads, and agents use another server."
          description: "Free disk space for `audit.directory`, or correct its permissions. The server continues by itself."
          runbook_url: docs/reference/audit.md#if-events-cannot-be-written
      - alert: ChanceryAuditCheckpointsFailing
        expr: max by (job) (chancery_condition{name="audit_checkpoints_failing"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Audit events are not synced, signed or deleted in time, or their checkpoints do not reach the Raft log."
          description: "Check the disk of `audit.directory`, and whether the cluster takes writes."
          runbook_url: docs/reference/audit.md#if-events-cannot-be-written
      - alert: ChanceryAuditCheckpointsRefused
        expr: max by (job) (chancery_condition{name="audit_checkpoints_refused"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A downstream server reports checkpoints with unknown keys for a cluster that attached with another SPIFFE ID. They are not kept."
          description: "If both IDs belong to one cluster, give all its servers the same ID and delete the entries of the other. Otherwise treat that server as compromised."
          runbook_url: docs/reference/audit.md#checkpoints-of-downstream-clusters
      - alert: ChanceryAuditLogTooSmall
        expr: max by (job) (chancery_condition{name="audit_log_too_small"}) == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Within the last day, a log reached its size limit and lost events that were younger than its `max_age`."
          description: "Find who writes so much with `chancery audit tail`. If the load is normal, enlarge the disk or raise `max_size_mib`, or archive the log and lower `max_age`."
          runbook_url: docs/reference/audit.md#retention
      - alert: ChanceryAuditDiskLow
        expr: max by (job) (chancery_condition{name="audit_disk_low"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The disk of the audit log is nearly full. When the log has used up its reserve, the server issues no SVIDs to workloads."
          description: "Enlarge the disk, or delete other files on it. Delete nothing in the audit directory."
          runbook_url: docs/reference/audit.md#if-the-disk-fills-up
      - alert: ChanceryAuditReserveMissing
        expr: max by (job) (chancery_condition{name="audit_reserve_missing"}) == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Since its upgrade, the server has not had room for the reserve of its audit log. Until it has, it issues SVIDs even if their events are lost."
          description: "Enlarge the disk of `audit.directory`, or delete other files on it."
          runbook_url: docs/reference/audit.md#if-the-disk-fills-up
      - alert: ChanceryAuditCopyFailing
        expr: max by (job) (chancery_condition{name="audit_copy_failing"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A server cannot keep its copy of another server's audit log. If that other server is lost, its latest events are lost too."
          description: "Free disk space on the server that reports this. If the copy is damaged, move the folder that the message names out of the audit directory."
          runbook_url: docs/reference/audit.md#copies-on-other-servers
      - alert: ChanceryAuditDamaged
        expr: max by (job) (chancery_condition{name="audit_damaged"}) == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Files of the audit log were changed or deleted by something other than the server. The condition ends after a day or a restart."
          description: "Copy the audit directory, and run `chancery audit verify COPY -partial`. The server continues in a new segment."
          runbook_url: docs/guides/audit.md#verify-a-copy
      - alert: ChanceryUpstreamFailing
        expr: max by (job) (chancery_condition{name="upstream_failing"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Requests to the upstream CA fail. Issuance stops when its certificate for this cluster expires."
          description: "Bring the upstream CA back, or correct the credentials for it."
          runbook_url: docs/reference/upstream.md
      - alert: ChanceryAgentCloned
        expr: max by (job) (chancery_condition{name="agent_cloned"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Two hosts have attested as the same agent within the last 15 minutes. Each attestation locks the other host out."
          description: "Give each host its own key and certificate. If you do not know one of the addresses, the key may be stolen: run `chancery lock -host NAME -reason cloned`."
          runbook_url: docs/reference/node-attestation.md#cloned-hosts
      - alert: ChanceryHostsRefused
        expr: max by (job) (chancery_condition{name="hosts_refused"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Attested hosts are refused, although they are neither banned nor locked. Their workloads get no new SVIDs."
          description: "Correct the cause, or let each host join again. Remove a host that you no longer need with `chancery agent evict -spiffeID AGENT_ID`."
          runbook_url: docs/guides/hosts.md#refused-hosts
      - alert: ChanceryOriginClosed
        expr: max by (job) (chancery_condition{name="origin_closed"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "In the last ten minutes, a new host was refused because it used the invitation, enrolment, key or Kubernetes node name of a locked or banned host."
          description: "If the new host is yours, give it a new invitation, enrolment, key or Kubernetes node name. Otherwise the stolen host is trying to join again, so keep the lock or ban."
          runbook_url: docs/reference/node-attestation.md#origins
      - alert: ChanceryAgentsTooOld
        expr: max by (job) (chancery_condition{name="agents_too_old"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Hosts run a `chancery-agent` that is more than one release older than the server. They still get SVIDs, but some features may not work."
          description: "Upgrade `chancery-agent` on these hosts. `chancery host list -outdated` lists all hosts with an older version."
          runbook_url: docs/reference/releases.md#what-stays-compatible
      - alert: ChanceryHostsShareName
        expr: max by (job) (chancery_condition{name="hosts_share_name"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Several hosts have the same name, and so the same identities, but nobody has asked for a group. Releases before 0.6.0 allowed that."
          description: "If all of them are yours and in use, run `chancery host group NAME`. Otherwise run `chancery host remove NAME` for each other one, with its name in `host list`."
          runbook_url: docs/guides/hosts.md#groups
      - alert: ChanceryHostKeyCopied
        expr: max by (job) (chancery_condition{name="host_key_copied"}) == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "A machine has presented the lasting key of a host that has renewed its SVID since. So a second machine has a copy of the host's disk, or the disk was set back."
          description: "Find out which machine that is. If it is not yours, run `chancery lock -host NAME -reason TEXT`: either of the two may be the thief's."
          runbook_url: docs/runbooks/a-stolen-host.md
      - alert: ChanceryStolenServer
        expr: max by (job) (chancery_condition{name="stolen_server"}) == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "`lock -server` has shut out a server, but its keys are still trusted, because the rotation has to wait."
          description: "Do what the cause says. The rotation then begins."
          runbook_url: docs/runbooks/a-stolen-host.md#a-server
      - alert: ChanceryDepartmentClusterContested
        expr: max by (job) (chancery_condition{name="department_cluster_contested"}) == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Two clusters report as the same department. Only one of them gets CA certificates."
          description: "Run `chancery cluster retire-child ID` for the wrong one. If a thief may have recovered a copy, also run `chancery lock -server` for the stolen server."
          runbook_url: docs/runbooks/downstream-clusters.md#two-clusters-in-one-department
      - alert: ChanceryHostsVanished
        expr: max by (job) (chancery_condition{name="hosts_vanished"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Most hosts that were online have lost contact within two minutes, without shutting down."
          description: "Check the network to the agent port, and the agent's log on one of the hosts. `chancery host list -offline` lists them."
          runbook_url: docs/guides/hosts.md#vanished-hosts
      - alert: ChanceryDiskSlow
        expr: max by (job) (chancery_condition{name="disk_slow"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Three synced writes in a row took 100 ms or more each, or two took 400 ms. Writes of the cluster may wait as long."
          description: "Give the data directory a faster disk, or one that it does not share."
          runbook_url: docs/runbooks/a-node-with-a-damaged-or-full-disk.md#the-disk-does-not-answer
      - alert: ChanceryOverloaded
        expr: max by (job) (chancery_condition{name="overloaded"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A server refuses calls because too many SVIDs wait to be signed."
          description: "Add servers or a faster HSM, or run `chancery issuance mode intermediate`."
          runbook_url: docs/reference/pacing.md#signing-order
      - alert: ChanceryConnectionsNearLimit
        expr: max by (job) (chancery_condition{name="connections_near_limit"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Hosts use 80 % of the connections that a server admits, or that the cluster would admit after the loss of one server."
          description: "Give the servers more memory or open files, raise `api.max_connections` if it is set, or add servers."
          runbook_url: docs/reference/pacing.md#connections
      - alert: ChanceryOpenFilesLow
        expr: max by (job) (chancery_condition{name="open_files_low"}) == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "A server is close to its limit of open files and refuses agents."
          description: "Raise the limit, for example with `LimitNOFILE`."
          runbook_url: docs/reference/pacing.md#connections
      - alert: ChanceryMemoryLimitReached
        expr: max by (job) (chancery_condition{name="memory_limit_reached"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A server has reached `api.max_memory_mib` and refuses more agents."
          description: "Give the server more memory, raise that limit if it is set, or add servers."
          runbook_url: docs/reference/pacing.md#memory
      - alert: ChanceryAdminSocketExposed
        expr: max by (job) (chancery_condition{name="admin_socket_exposed"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Other users can replace the admin socket, because they can write to its directory or one above it."
          description: "Set `api.admin_socket` to a path below a directory that only root and the server can change."
          runbook_url: docs/reference/installation.md#ports-and-files-to-protect
      - alert: ChanceryFederationFailing
        expr: max by (job) (chancery_condition{name="federation_failing"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The bundle of another trust domain cannot be fetched. Its SVIDs will be refused after its next rotation."
          description: "Correct the relationship or the endpoint, then run `chancery federation refresh -id TRUST_DOMAIN`."
          runbook_url: docs/reference/federation.md#when-bundles-are-fetched
      - alert: ChanceryFederationKeysIgnored
        expr: max by (job) (chancery_condition{name="federation_keys_ignored"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The bundle of another trust domain has keys that cannot be used."
          description: "Send the cause to the operator of that trust domain."
          runbook_url: docs/guides/federation.md#fetch-the-bundles-of-other-trust-domains
      - alert: ChanceryFederationConfigDiffers
        expr: max by (job) (chancery_condition{name="federation_config_differs"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A server's `federation.federates_with` differs from the leader's."
          description: "Set the same value on every server, and restart the servers that you have changed."
          runbook_url: docs/reference/federation.md#relationships-in-the-configuration
      - alert: ChanceryOidcKeySetLarge
        expr: max by (job) (chancery_condition{name="oidc_key_set_large"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The key set of OIDC discovery has 80 keys or more. AWS and Microsoft Entra ID read at most 100."
          description: "Give each cluster its own issuer and set `oidc.own_keys_only`, or revoke old JWT authorities."
          runbook_url: docs/reference/oidc.md#size-of-the-key-set
      - alert: ChanceryClusterNotFounded
        expr: max by (job) (chancery_condition{name="cluster_not_founded"}) == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "The servers in Kubernetes have no data, and form no new cluster: another one was here before, or they have no key for backups."
          description: "Restore the former cluster, or start anew, as the cause says."
          runbook_url: docs/runbooks/recovery-on-kubernetes.md#if-the-servers-stand-by
      - alert: ChanceryVolumeNotProtected
        expr: max by (job) (chancery_condition{name="volume_not_protected"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A server cannot annotate its PersistentVolumeClaim, so Argo CD may delete it."
          description: "Allow the servers' service account to patch the claim, as the chart does."
          runbook_url: docs/reference/helm-chart.md#members-and-volumes
      - alert: ChanceryBundleNotPublished
        expr: max by (job) (chancery_condition{name="bundle_not_published"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The trust bundle cannot be written to a ConfigMap or sent to a plugin."
          description: "Correct the cause before the next authority is activated."
          runbook_url: docs/reference/plugins.md#notifier-and-bundlepublisher
      - alert: ChancerySshAuthorityIgnored
        expr: max by (job) (chancery_condition{name="ssh_authority_ignored"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "`sshpop` ignores a key, because its line is for certain hosts only or has restrictions."
          description: "List only CAs that may vouch for every host, each as in its `.pub` file, and restart."
          runbook_url: docs/reference/node-attestation.md#sshpop
      - alert: ChanceryCloudApiThrottled
        expr: max by (job) (chancery_condition{name="cloud_api_throttled"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The API of a cloud throttles a node attestor. New agents wait."
          description: "If it lasts, ask the cloud for a higher quota, or give Chancery credentials that nothing else uses."
          runbook_url: docs/reference/node-attestation.md#quotas-of-clouds
      - alert: ChanceryAwsAccountsNotListed
        expr: max by (job) (chancery_condition{name="aws_accounts_not_listed"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "`aws_iid` cannot list the accounts of the organization. After `org_account_map_ttl`, no instance attests at this server."
          description: "Check the server's credentials, and that `assume_org_role` may call `organizations:ListAccounts`."
          runbook_url: docs/reference/node-attestation.md#accounts-of-an-organization
      - alert: ChanceryRegistrarCannotWatch
        expr: max by (job) (chancery_condition{name="registrar_cannot_watch"}) == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "The registrar cannot list or watch objects of Kubernetes. New pods get no identity."
          description: "Check the API server, the server's role there, and the CustomResourceDefinitions."
          runbook_url: docs/reference/registrar.md#outages
      - alert: ChanceryRegistrarCannotWrite
        expr: max by (job) (chancery_condition{name="registrar_cannot_write"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The registrar cannot write entries, or the status of custom resources."
          description: "Correct the cause. The registrar retries."
          runbook_url: docs/reference/registrar.md#outages
      - alert: ChanceryResourceInvalid
        expr: max by (job) (chancery_condition{name="resource_invalid"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A custom resource of Kubernetes has an error."
          description: "Correct the resource; `kubectl describe` shows the error too."
          runbook_url: docs/reference/registrar.md#status
      - alert: ChanceryReplicasNotFollowed
        expr: max by (job) (chancery_condition{name="replicas_not_followed"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The cluster cannot adjust its number of servers to `spec.replicas` of the StatefulSet."
          description: "Check the API server and the server's role there."
          runbook_url: docs/reference/helm-chart.md#members-and-volumes
      - alert: ChancerySettingsDiffer
        expr: max by (job) (chancery_condition{name="settings_differ"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Servers have different values for a setting of the cluster."
          description: "Compare them with `chancery config show -changed`, correct the files, and run `chancery config reload`."
          runbook_url: docs/guides/settings.md
      - alert: ChanceryRestartNeeded
        expr: max by (job) (chancery_condition{name="restart_needed"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The last reload found a changed setting that takes effect only at a restart. The server still uses the old value."
          description: "Restart the reporting servers one after the other. Or undo the change, and run `chancery config reload`."
          runbook_url: docs/guides/settings.md
      - alert: ChanceryListenerMissing
        expr: max by (job) (chancery_condition{name="listener_missing"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A server lacks the OIDC listener, the bundle endpoint or the TLS for metrics that other servers have, or has platforms but no OIDC listener."
          description: "Add the section that the cause names to that server's configuration, with its own address and certificate, and restart it. `chancery config show -changed` shows the values of the others."
          runbook_url: docs/guides/settings.md#listeners
      - alert: ChanceryKeysExposed
        expr: max by (job) (chancery_condition{name="keys_exposed"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Other users of the machine can read a private key, or replace the folder with it."
          description: "Correct the permissions that the cause names. Replace a key that others may have read."
          runbook_url: docs/reference/installation.md#ports-and-files-to-protect
      - alert: ChanceryLogBlocked
        expr: max by (job) (chancery_condition{name="log_blocked"}) == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "The log cannot be written: nothing reads its pipe, or its disk is full. Lines wait in memory or are lost."
          description: "Restart the program that reads the log, or free disk space."
          runbook_url: docs/reference/telemetry.md#if-the-log-is-blocked
      - alert: ChanceryLogNotReopened
        expr: max by (job) (chancery_condition{name="log_not_reopened"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The log file could not be opened again; the log continues in the old file."
          description: "Correct the path or its permissions, and send SIGHUP again."
          runbook_url: docs/reference/telemetry.md#logs
      - alert: ChanceryConnectionsRefused
        expr: max by (job) (chancery_condition{name="connections_refused"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A port or socket has reached its limit of connections or of open calls, or cannot accept any."
          description: "Raise the limit, or look for a client that does not close its connections or streams."
          runbook_url: docs/reference/pacing.md#refused-calls
      - alert: ChancerySocketLost
        expr: max by (job) (chancery_condition{name="socket_lost"}) == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "The file of a Unix socket was deleted or replaced, and cannot be created again. New clients cannot connect."
          description: "Correct the permissions of the socket's folder, or stop the other program that uses its path. The socket is then created again."
          runbook_url: docs/reference/installation.md#if-a-socket-is-deleted
      - alert: ChanceryServerNameUnresolved
        expr: max by (job) (chancery_condition{name="server_name_unresolved"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The name of a server, or of a server of the parent cluster, cannot be resolved. If a configured name belongs to no current server, this is reported only while no server is available."
          description: "Correct the name in DNS. If no server has that name any more, correct `servers`, or join again with a new invitation."
          runbook_url: docs/reference/agent.md#nodes
      - alert: ChanceryServerOfOtherCluster
        expr: max by (job) (chancery_condition{name="server_of_other_cluster"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The address of a server, or of a server of the parent cluster, leads to another cluster. It receives no calls."
          description: "Correct the address or DNS. If the servers' names work only in their own network, set their `api.external_address` to the address that this client is configured with."
          runbook_url: docs/reference/agent.md#nodes
      - alert: ChanceryTlsHandshakeRefused
        expr: max by (job) (chancery_condition{name="tls_handshake_refused"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A peer, server or parent accepts none of the TLS versions, cipher suites or key exchange groups that this process offers."
          description: "Make the lists in `[tls]` overlap on both sides, and restart the side that you changed."
          runbook_url: docs/reference/tls.md#refused-handshakes
      - alert: ChanceryWebCertificateFailing
        expr: max by (job) (chancery_condition{name="web_certificate_failing"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The certificate of the bundle endpoint, of OIDC discovery or of the metrics port cannot be renewed or loaded."
          description: "Correct the cause before the current certificate expires. While `metrics.tls.client_ca_file` is unusable, no client can read metrics."
          runbook_url: docs/reference/tls.md#certificates-of-listeners
      - alert: ChanceryPluginFails
        expr: max by (job) (chancery_condition{name="plugin_fails"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "An external plugin does not run, or refuses its new configuration."
          description: "Read the plugin's lines in the log. It is restarted automatically."
          runbook_url: docs/reference/plugins.md#failures
  - name: chancery-agent
    rules:
      - alert: ChanceryAgentsDown
        expr: group by (job) (max_over_time(chancery_agent_build_info[1h])) unless group by (job) (chancery_agent_build_info)
          or group by (job) (ALERTS{alertname='ChanceryAgentsDown'}) and max by (job) (up) == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: All agents of a job have stopped reporting metrics.
          runbook_url: docs/reference/agent.md#outages
      - alert: ChanceryAgentEntriesOld
        expr: time() - (chancery_agent_last_sync_timestamp_seconds > 0) > 600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: An agent has not confirmed its registration entries for ten minutes.
          runbook_url: docs/reference/agent.md#outages
      - alert: ChanceryAgentSvidsMissing
        expr: chancery_agent_condition{name="svids_missing"} == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Some identities have no valid SVID, and the agent cannot get one from any server."
          description: "Look at the other conditions, and run `chancery cluster status` on a server."
          runbook_url: docs/reference/agent.md#outages
      - alert: ChanceryAgentClusterCallFailing
        expr: chancery_agent_condition{name="cluster_call_failing"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The agent cannot receive entries, get SVIDs signed, or renew its own SVID. Workloads keep their SVIDs until they expire."
          description: "Check the network to the servers, and run `chancery cluster status` on one of them."
          runbook_url: docs/reference/agent.md#outages
      - alert: ChanceryAgentRegionUnavailable
        expr: chancery_agent_condition{name="region_unavailable"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "No server of the agent's `region` is available, so the agent calls other servers."
          description: "Run `chancery cluster status` on a server. Start the servers of this region, or correct `region`."
          runbook_url: docs/guides/regions.md#how-agents-select-nodes
      - alert: ChanceryAgentSvidRefused
        expr: chancery_agent_condition{name="svid_refused"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A server refuses to sign the SVID of an entry."
          description: "Correct the entry, or the cause on the server."
          runbook_url: docs/reference/agent.md#serving-workloads
      - alert: ChanceryAgentSvidUnusable
        expr: chancery_agent_condition{name="svid_unusable"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "No server returns an SVID that passes the agent's checks. Workloads keep their valid SVIDs."
          description: "Check the clock of this host, and run `chancery cluster status` on a server."
          runbook_url: docs/reference/agent.md#checks-of-new-svids
      - alert: ChanceryAgentHostClockWrong
        expr: chancery_agent_condition{name="host_clock_wrong"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The clock of the agent's host differs from that of the servers by more than 30 s. Workloads may refuse valid SVIDs, or accept expired ones."
          description: "Correct the time source of this host."
          runbook_url: docs/runbooks/clocks.md#the-clock-of-an-agent
      - alert: ChanceryAgentAgentDisplaced
        expr: chancery_agent_condition{name="agent_displaced"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Another host attests as this agent again and again. Until its own next attestation, this agent receives no changes and no SVIDs."
          description: "Give each host its own key and certificate. `chancery cluster status` on a server shows both addresses."
          runbook_url: docs/reference/node-attestation.md#cloned-hosts
      - alert: ChanceryAgentHostLocked
        expr: chancery_agent_condition{name="host_locked"} == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "This host is locked, so the agent serves no SVIDs."
          description: "`chancery lock list` shows why. The agent continues after `chancery unlock -host NAME`."
          runbook_url: docs/reference/locks.md#hosts
      - alert: ChanceryAgentLocksNotStored
        expr: chancery_agent_condition{name="locks_not_stored"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The agent cannot read or write its list of locks or of revocations. After a restart without a quorum it would accept locked or revoked SPIFFE IDs."
          description: "Check the disk of `data_dir`, its free space and its permissions."
          runbook_url: docs/reference/locks.md#verifiers
      - alert: ChanceryAgentSvidsNotCached
        expr: chancery_agent_condition{name="svids_not_cached"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The agent cannot keep its SVIDs in a file in memory. After a restart it would serve nothing until a server answers."
          description: "Set `cache.directory` to a folder on a tmpfs that has free space, and that no workload mounts."
          runbook_url: docs/reference/agent.md#restarts
      - alert: ChanceryAgentStateNotSaved
        expr: chancery_agent_condition{name="state_not_saved"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The agent cannot write its state, so it keeps its last saved key. After a restart it may need a new join token, unless returns are allowed."
          description: "Check the disk of `data_dir`, its free space and its permissions."
          runbook_url: docs/reference/agent.md#stored-state
      - alert: ChanceryAgentAgentRefused
        expr: chancery_agent_condition{name="agent_refused"} == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "The agent's own SVID is no longer usable, and the cluster refuses to give it a new one. The agent keeps its key and retries."
          description: "Do what the cause says, or invite the host again."
          runbook_url: docs/reference/agent.md#if-the-cluster-refuses-the-agent
      - alert: ChanceryAgentWorkloadAttestorFailing
        expr: chancery_agent_condition{name="workload_attestor_failing"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A workload attestor fails, so workloads may lack identities."
          description: "Check the kubelet, container engine or plugin that the cause names."
          runbook_url: docs/reference/agent.md#workload-attestation
      - alert: ChanceryAgentCallersInvisible
        expr: chancery_agent_condition{name="callers_invisible"} == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "The agent cannot see the processes that call it, so they get no identity."
          description: "Run the agent in the host's PID namespace: `hostPID: true`, or `--pid=host`. If `/proc` has the option `hidepid=`, mount it with `gid=` and a group of the agent."
          runbook_url: docs/reference/agent.md#readiness
      - alert: ChanceryAgentSettingNotApplied
        expr: chancery_agent_condition{name="setting_not_applied"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The configuration has a node attestor, but the agent continues with the identity that it got in another way."
          description: "Remove the attestor from the configuration. To attest as a new host instead, run `chancery-agent set-aside -yes`, and set the host up again."
          runbook_url: docs/reference/agent.md#a-new-node-attestor
      - alert: ChanceryAgentSvidStoreFailing
        expr: chancery_agent_condition{name="svid_store_failing"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "SVIDs cannot be written to an SVID store, or the store is not configured."
          description: "Correct the store or the entry; the log has each error."
          runbook_url: docs/reference/agent-integrations.md#svid-stores
      - alert: ChanceryAgentEnvoyRejectsSecrets
        expr: chancery_agent_condition{name="envoy_rejects_secrets"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Envoy rejected an SDS response."
          description: "Read Envoy's log."
          runbook_url: docs/reference/agent-integrations.md#sds
      - alert: ChanceryAgentEntryInvalid
        expr: chancery_agent_condition{name="entry_invalid"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The agent skips a registration entry that it cannot read."
          description: "Look at it with `chancery entry show -entryID ID` on a server. Update or delete it there."
          runbook_url: docs/reference/agent.md#what-it-does
      - alert: ChanceryAgentSocketExposed
        expr: chancery_agent_condition{name="socket_exposed"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Other users can write to the folder of the agent's socket, and so replace the socket."
          description: "Run `chmod go-w` on the folder and restart the agent. If you trust those users, set `allow_open_socket_dir = true`."
          runbook_url: docs/reference/installation.md#ports-and-files-to-protect
      - alert: ChanceryAgentRevocationsNotReceived
        expr: chancery_agent_condition{name="revocations_not_received"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The agent receives no revocations of AI agents from the cluster."
          description: "Check that the agent reaches a server with a quorum."
          runbook_url: docs/reference/agent-integrations.md#revocations
      - alert: ChanceryAgentRevocationsDropped
        expr: chancery_agent_condition{name="revocations_dropped"} == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "The agent has dropped revocations, because they were invalid or too many."
          description: "Stop the agent, delete the file revocations.pb in its `data_dir`, and start it. It then fetches the cluster's list again."
          runbook_url: docs/reference/agent-integrations.md#revocations
      - alert: ChanceryAgentLogBlocked
        expr: chancery_agent_condition{name="log_blocked"} == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "The log cannot be written: nothing reads its pipe, or its disk is full. Lines wait in memory or are lost."
          description: "Restart the program that reads the log, or free disk space."
          runbook_url: docs/reference/telemetry.md#if-the-log-is-blocked
      - alert: ChanceryAgentLogNotReopened
        expr: chancery_agent_condition{name="log_not_reopened"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The log file could not be opened again; the log continues in the old file."
          description: "Correct the path or its permissions, and send SIGHUP again."
          runbook_url: docs/reference/telemetry.md#logs
      - alert: ChanceryAgentConnectionsRefused
        expr: chancery_agent_condition{name="connections_refused"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A port or socket has reached its limit of connections or of open calls, or cannot accept any."
          description: "Raise the limit, or look for a client that does not close its connections or streams."
          runbook_url: docs/reference/pacing.md#refused-calls
      - alert: ChanceryAgentSocketLost
        expr: chancery_agent_condition{name="socket_lost"} == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "The file of a Unix socket was deleted or replaced, and cannot be created again. New clients cannot connect."
          description: "Correct the permissions of the socket's folder, or stop the other program that uses its path. The socket is then created again."
          runbook_url: docs/reference/installation.md#if-a-socket-is-deleted
      - alert: ChanceryAgentServerNameUnresolved
        expr: chancery_agent_condition{name="server_name_unresolved"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The name of a server, or of a server of the parent cluster, cannot be resolved. If a configured name belongs to no current server, this is reported only while no server is available."
          description: "Correct the name in DNS. If no server has that name any more, correct `servers`, or join again with a new invitation."
          runbook_url: docs/reference/agent.md#nodes
      - alert: ChanceryAgentServerOfOtherCluster
        expr: chancery_agent_condition{name="server_of_other_cluster"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The address of a server, or of a server of the parent cluster, leads to another cluster. It receives no calls."
          description: "Correct the address or DNS. If the servers' names work only in their own network, set their `api.external_address` to the address that this client is configured with."
          runbook_url: docs/reference/agent.md#nodes
      - alert: ChanceryAgentTlsHandshakeRefused
        expr: chancery_agent_condition{name="tls_handshake_refused"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A peer, server or parent accepts none of the TLS versions, cipher suites or key exchange groups that this process offers."
          description: "Make the lists in `[tls]` overlap on both sides, and restart the side that you changed."
          runbook_url: docs/reference/tls.md#refused-handshakes
      - alert: ChanceryAgentWebCertificateFailing
        expr: chancery_agent_condition{name="web_certificate_failing"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The certificate of the bundle endpoint, of OIDC discovery or of the metrics port cannot be renewed or loaded."
          description: "Correct the cause before the current certificate expires. While `metrics.tls.client_ca_file` is unusable, no client can read metrics."
          runbook_url: docs/reference/tls.md#certificates-of-listeners
      - alert: ChanceryAgentPluginFails
        expr: chancery_agent_condition{name="plugin_fails"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "An external plugin does not run, or refuses its new configuration."
          description: "Read the plugin's lines in the log. It is restarted automatically."
          runbook_url: docs/reference/plugins.md#failures
