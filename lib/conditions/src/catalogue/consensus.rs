//! Conditions of a node's log, disk and links to other nodes.

kinds! {
    LOG_DIVERGED: "log_diverged", Critical,
        meaning: "A server has confirmed writes that the other servers have lost. It keeps its data and has stopped taking part.",
        remedy: "Do not delete its data. Stop all servers, and run `chancery cluster recover` on the server whose writes you want to keep.",
        runbook: "runbooks/recover-from-one-survivor.md#the-logs-have-diverged";
    DATA_DIR_OUTDATED: "data_dir_outdated", Warning,
        meaning: "The data directory of a server is an older copy. The server neither votes nor issues until it has copied the state of another server.",
        remedy: "Start the servers that are down. If the other voters can never be a majority, run `chancery cluster recover` on the server with the newest data.",
        runbook: "runbooks/change-members.md#the-data-directory-is-an-older-copy";
    TOO_MANY_OUTDATED: "too_many_outdated_nodes", Critical,
        meaning: "So many voters have an older copy of their data directory that the others do not form a majority. The cluster does not recover by itself.",
        remedy: "Stop all servers, and run `chancery cluster recover` on the server with the newest data.",
        runbook: "runbooks/recover-from-one-survivor.md#recover";
    CLUSTER_SET_BACK: "cluster_set_back", Warning,
        meaning: "An agent had received a later state than the cluster has: the cluster has lost confirmed writes. The agent has fetched the whole state again.",
        remedy: "Check whether the disks of a majority were restored. Repeat lost changes from the audit log, bans and revocations first.",
        runbook: "runbooks/back-up-and-restore.md#if-the-disks-of-all-servers-were-restored";
    STATE_BEHIND: "state_behind", Warning,
        meaning: "The server has a quorum, but applies changes too late. It refuses agents that may have seen newer entries, and they use other servers. On a follower, `/ready` fails too.",
        remedy: "Check the server's disk, its processor load, and its link to the leader.",
        runbook: "concepts/guarantees.md#identities-of-workloads";

    POLLS_REFUSED: "polls_refused", Warning,
        meaning: "The server has no quorum, and other servers may have newer state, so it refuses the polls of SPIRE's agents. An agent that reaches no other server cannot start or renew X.509-SVIDs.",
        remedy: "Repair the network between the servers, or start the other voters. If they are lost for good, run `chancery cluster recover`.",
        runbook: "concepts/guarantees.md#without-a-quorum";

    DISK_STALLED: "disk_stalled", Warning,
        meaning: "A write to the disk of a server takes longer than twice the election timeout. The server leaves leadership to voters with faster disks.",
        remedy: "Check the disk of the data directory.",
        runbook: "runbooks/change-members.md#the-disk-does-not-answer";
    DISK_CHECK_FAILING: "disk_check_failing", Warning,
        meaning: "A server cannot measure the free space of its disk, or cannot create its reserve file.",
        remedy: "Check the file system and the permissions of the data directory.",
        runbook: "runbooks/change-members.md#the-disk-is-full";
    FULL_BACKUP_MISSING: "full_backup_missing", Warning,
        meaning: "A server's last full backup failed or is incomplete, or the next one has been due for ten minutes. Or a cluster has run for a day without a recovery key, and has the package's admin socket or `backup.require_key`.",
        remedy: "Correct the cause. The server then gets a new backup within minutes; with the package, `chancery-backup.timer` must be active for that.",
        runbook: "runbooks/back-up-and-restore.md#back-up";
    BACKUP_NOT_SENT: "backup_not_sent", Warning,
        meaning: "A server has failed for a minute to send its backup or its admin log to the object store.",
        remedy: "Check `backup.store`, the credentials and the store. The server tries again by itself.",
        runbook: "runbooks/back-up-and-restore.md#back-up";
    RECOVERY_KEY_ON_SERVER: "recovery_key_on_server", Critical,
        meaning: "A file with the recovery key, which a command wrote or a restore read, is still on a server. It would be lost with the server, and it lets a thief read the backups.",
        remedy: "Store the key apart from the servers and their backups, and delete the file.",
        runbook: "runbooks/back-up-and-restore.md#back-up";
    BACKUP_FAILED: "backup_failed", Warning,
        meaning: "A server could not finish a backup, or could not record its time, within the last minute.",
        remedy: "Check the server's log, and repeat the backup.",
        runbook: "runbooks/back-up-and-restore.md#back-up";
}
