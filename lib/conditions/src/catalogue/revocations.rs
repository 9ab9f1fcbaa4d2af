//! Conditions of an agent about the revocations of swarms.

kinds! {
    REVOCATIONS_NOT_RECEIVED: "revocations_not_received", Warning,
        meaning: "The agent receives no revocations of AI agents from the cluster.",
        remedy: "Check that the agent reaches a server with a quorum.",
        runbook: "guides/swarms.md#refuse-revoked-identities";
    REVOCATIONS_DROPPED: "revocations_dropped", Critical,
        meaning: "The agent has dropped revocations, because they were invalid or too many.",
        remedy: "Stop the agent, delete the file revocations.pb in its `data_dir`, and start it. It then fetches the cluster's list again.",
        runbook: "guides/swarms.md#refuse-revoked-identities";
}
