//! Conditions of the audit log.

kinds! {
    AUDIT_FAILING: "audit_failing", Critical,
        meaning: "Audit events cannot be written. They are lost, or with `audit.on_failure = \"refuse\"` the server refuses calls.",
        remedy: "Free disk space for `audit.directory`, or correct its permissions. The server tries again every second.",
        runbook: "reference/audit.md#if-events-cannot-be-written";
    AUDIT_CHECKPOINTS_FAILING: "audit_checkpoints_failing", Warning,
        meaning: "Audit events are not synced, signed or deleted in time, or their checkpoints do not reach the Raft log.",
        remedy: "Check the disk of `audit.directory`, and whether the cluster takes writes.",
        runbook: "reference/audit.md#if-events-cannot-be-written";
    AUDIT_CHECKPOINTS_REFUSED: "audit_checkpoints_refused", Warning,
        meaning: "A downstream server reports checkpoints with unknown keys for a cluster that attached with another SPIFFE ID. They are not kept.",
        remedy: "If both IDs belong to one cluster, give all its servers the same ID and delete the entries of the other. Otherwise treat that server as compromised.",
        runbook: "reference/audit.md#checkpoints-of-downstream-clusters";
    AUDIT_RETENTION_CUT: "audit_retention_cut", Warning,
        meaning: "Audit events were deleted before their time within the last hour, to leave room for the store on the same disk.",
        remedy: "Enlarge the disk, lower `audit.issuance.max_size_mib`, or move `audit.directory` to another disk.",
        runbook: "reference/audit.md#retention";
    AUDIT_LOG_TOO_SMALL: "audit_log_too_small", Warning,
        meaning: "Within the last day, a log reached its `max_size_mib` and lost events that were younger than its `max_age`.",
        remedy: "Find who writes so much with `chancery audit tail`. If the load is normal, raise `max_size_mib`, or export the log and lower `max_age`.",
        runbook: "reference/audit.md#retention";
    AUDIT_DISK_LOW: "audit_disk_low", Warning,
        meaning: "The disk of the audit log is nearly full. Soon old events are deleted early, or new ones cannot be written.",
        remedy: "Enlarge the disk, or export old events and lower `max_size_mib` of the logs.",
        runbook: "reference/audit.md#retention";
    AUDIT_ADMIN_LOG_CUT: "audit_admin_log_cut", Critical,
        meaning: "Records of changes were deleted before their time within the last day, because the store would have stopped taking writes.",
        remedy: "Export the `admin` log. Enlarge the disk, or move `audit.directory` to another disk.",
        runbook: "reference/audit.md#retention";
    AUDIT_DAMAGED: "audit_damaged", Critical,
        meaning: "Files of the audit log were changed or deleted by something other than the server. The condition ends after a day or a restart.",
        remedy: "Copy the audit directory, and run `chancery audit verify COPY -partial`. The server continues in a new segment.",
        runbook: "guides/audit.md#verify-a-copy";
}
