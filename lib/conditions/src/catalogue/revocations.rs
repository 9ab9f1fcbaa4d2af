//! Conditions of an agent that watches the revocations of swarms.

kinds! {
    REVOCATIONS_NOT_RECEIVED: "revocations_not_received", Warning,
        meaning: "The agent has `watch_revocations`, but receives no revocations from the cluster.",
        remedy: "Check that the agent reaches a server with a quorum. If it is SPIRE's server, which sends no revocations, unset `watch_revocations`.",
        runbook: "reference/agent-integrations.md#revocations";
    REVOCATIONS_DROPPED: "revocations_dropped", Critical,
        meaning: "The agent has dropped revocations, because they were invalid or too many.",
        remedy: "Stop the agent, delete the file revocations.pb in its `data_dir`, and start it. It then fetches the cluster's list again.",
        runbook: "reference/agent-integrations.md#revocations";
}
