//! Conditions of the audit log.

kinds! {
    AUDIT_FAILING: "audit_failing", Critical,
        meaning: "Audit events cannot be written. If they are those of SVIDs, the server issues none to workloads, and agents use another server.",
        remedy: "Free disk space for `audit.directory`, or correct its permissions. The server continues by itself.",
        runbook: "guides/audit.md#if-events-cannot-be-written";
    AUDIT_CHECKPOINTS_FAILING: "audit_checkpoints_failing", Warning,
        meaning: "Audit events are not synced, signed or deleted in time, or their checkpoints do not reach the Raft log.",
        remedy: "Check the disk of `audit.directory`, and whether the cluster takes writes.",
        runbook: "guides/audit.md#if-events-cannot-be-written";
    AUDIT_CHECKPOINTS_REFUSED: "audit_checkpoints_refused", Warning,
        meaning: "A downstream server reports checkpoints with unknown keys for a cluster that attached with another SPIFFE ID. They are not kept.",
        remedy: "If both IDs belong to one cluster, give all its servers the same ID and delete the entries of the other. Otherwise treat that server as compromised.",
        runbook: "guides/audit.md#checkpoints-of-downstream-clusters";
    AUDIT_LOG_TOO_SMALL: "audit_log_too_small", Critical,
        meaning: "Within the last day, a log reached its size limit and lost events that were younger than its `max_age`.",
        remedy: "Find who writes so much with `chancery audit tail`. If the load is normal, enlarge the disk or raise `max_size_mib`, or archive the log and lower `max_age`.",
        runbook: "guides/audit.md#retention";
    AUDIT_DISK_LOW: "audit_disk_low", Warning,
        meaning: "The disk of the audit log is nearly full. When the log has used up its reserve, the server issues no SVIDs to workloads.",
        remedy: "Enlarge the disk, or delete other files on it. Delete nothing in the audit directory.",
        runbook: "guides/audit.md#if-the-disk-fills-up";
    AUDIT_RESERVE_MISSING: "audit_reserve_missing", Critical,
        meaning: "Since its upgrade, the server has not had room for the reserve of its audit log. Until it has, it issues SVIDs even if their events are lost.",
        remedy: "Enlarge the disk of `audit.directory`, or delete other files on it.",
        runbook: "guides/audit.md#if-the-disk-fills-up";
    AUDIT_COPY_FAILING: "audit_copy_failing", Warning,
        meaning: "A server cannot keep its copy of another server's audit log. If that other server is lost, its latest events are lost too.",
        remedy: "Free disk space on the server that reports this. If the copy is damaged, move the folder that the message names out of the audit directory.",
        runbook: "guides/audit.md#copies-on-other-servers";
    AUDIT_EVENTS_LOST: "audit_events_lost", Warning,
        meaning: "A server has lost audit events, for example because its disk was restored from a snapshot. Only another server's copy has them. The condition ends after a day, or when that other server restarts.",
        remedy: "Save the events with `chancery audit archive DIR`. If you have not restored the server's disk, find out who has changed its audit directory.",
        runbook: "guides/audit.md#copies-on-other-servers";
    AUDIT_DAMAGED: "audit_damaged", Critical,
        meaning: "Files of the audit log were changed or deleted by something other than the server. The condition ends after a day or a restart.",
        remedy: "Copy the audit directory, and run `chancery audit verify COPY -partial`. The server continues in a new segment.",
        runbook: "guides/audit.md#verify-a-copy";
}
