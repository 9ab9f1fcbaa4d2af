//! Conditions of `chancery-agent`.

kinds! {
    SVIDS_MISSING: "svids_missing", Critical,
        meaning: "Some identities have no valid SVID, and the agent cannot get one from any server.",
        remedy: "Look at the other conditions, and run `chancery status` on a server.",
        runbook: "reference/agent.md#outages";

    CLUSTER_CALL_FAILING: "cluster_call_failing", Warning,
        meaning: "The agent cannot receive entries, get SVIDs signed, or renew its own SVID. Workloads keep their SVIDs until they expire.",
        remedy: "Check the network to the servers, and run `chancery status` on one of them.",
        runbook: "reference/agent.md#outages";

    REGION_UNAVAILABLE: "region_unavailable", Warning,
        meaning: "No server of the agent's `region` is available, so the agent calls other servers.",
        remedy: "Run `chancery status` on a server. Start the servers of this region, or correct `region`.",
        runbook: "guides/regions.md#how-agents-select-nodes";

    SVID_REFUSED: "svid_refused", Warning,
        meaning: "A server refuses to sign the SVID of an entry.",
        remedy: "Correct the entry, or the cause on the server.",
        runbook: "reference/agent.md#serving-workloads";

    SVID_UNUSABLE: "svid_unusable", Warning,
        meaning: "No server returns an SVID that passes the agent's checks. Workloads keep their valid SVIDs.",
        remedy: "Check the clock of this host, and run `chancery status` on a server.",
        runbook: "reference/agent.md#checks-of-new-svids";

    HOST_CLOCK_WRONG: "host_clock_wrong", Warning,
        meaning: "The clock of the agent's host differs from that of the servers by more than 30 s. Workloads may refuse valid SVIDs, or accept expired ones.",
        remedy: "Correct the time source of this host.",
        runbook: "runbooks/clocks.md#the-clock-of-an-agent";

    AGENT_DISPLACED: "agent_displaced", Warning,
        meaning: "Another host attests as this agent again and again. Until its own next attestation, this agent receives no changes and no SVIDs.",
        remedy: "Give each host its own key and certificate. `chancery status` on a server shows both addresses.",
        runbook: "reference/node-attestation.md#cloned-hosts";

    HOST_LOCKED: "host_locked", Critical,
        meaning: "This host is locked, so the agent serves no SVIDs.",
        remedy: "`chancery lock list` shows why. The agent continues after `chancery unlock -host NAME`.",
        runbook: "runbooks/a-stolen-host.md#hosts";
    LOCKS_NOT_STORED: "locks_not_stored", Warning,
        meaning: "The agent cannot read or write its list of locks or of revocations. After a restart without a quorum it would accept locked or revoked SPIFFE IDs.",
        remedy: "Check the disk of `data_dir`, its free space and its permissions.",
        runbook: "runbooks/a-stolen-host.md#verifiers";
    SVIDS_NOT_CACHED: "svids_not_cached", Warning,
        meaning: "The agent cannot keep its SVIDs in a file in memory. After a restart it would serve nothing until a server answers.",
        remedy: "Set `cache.directory` to a folder on a tmpfs that has free space, and that no workload mounts.",
        runbook: "reference/agent.md#restarts";
    STATE_NOT_SAVED: "state_not_saved", Warning,
        meaning: "The agent cannot write its state, so it keeps its last saved key. After a restart it may need a new join token, unless returns are allowed.",
        remedy: "Check the disk of `data_dir`, its free space and its permissions.",
        runbook: "reference/agent.md#stored-state";

    AGENT_REFUSED: "agent_refused", Critical,
        meaning: "The agent's own SVID is no longer usable, and the cluster refuses to give it a new one. The agent keeps its key and retries.",
        remedy: "Do what the cause says, or invite the host again.",
        runbook: "reference/agent.md#if-the-cluster-refuses-the-agent";

    WORKLOAD_ATTESTOR_FAILING: "workload_attestor_failing", Warning,
        meaning: "A workload attestor fails, so workloads may lack identities.",
        remedy: "Check the kubelet, container engine or plugin that the cause names.",
        runbook: "reference/agent.md#workload-attestation";

    CALLERS_INVISIBLE: "callers_invisible", Critical,
        meaning: "The agent cannot see the processes that call it, so they get no identity.",
        remedy: "Run the agent in the host's PID namespace: `hostPID: true`, or `--pid=host`. If `/proc` has the option `hidepid=`, mount it with `gid=` and a group of the agent.",
        runbook: "reference/agent.md#readiness";

    SETTING_NOT_APPLIED: "setting_not_applied", Warning,
        meaning: "The configuration has a node attestor, but the agent continues with the identity that it got in another way.",
        remedy: "Remove the attestor from the configuration. To attest as a new host instead, run `chancery-agent set-aside -yes`, and set the host up again.",
        runbook: "reference/agent.md#a-new-node-attestor";

    SVID_STORE_FAILING: "svid_store_failing", Warning,
        meaning: "SVIDs cannot be written to an SVID store, or the store is not configured.",
        remedy: "Correct the store or the entry; the log has each error.",
        runbook: "guides/agent/files.md#svid-stores";

    ENVOY_REJECTS_SECRETS: "envoy_rejects_secrets", Warning,
        meaning: "Envoy rejected an SDS response.",
        remedy: "Read Envoy's log.",
        runbook: "guides/agent/envoy.md#sds";

    ENTRY_INVALID: "entry_invalid", Warning,
        meaning: "The agent skips a registration entry that it cannot read, or that no process of its host can match.",
        remedy: "Look at it with `chancery entry show -entryID ID` on a server. Update or delete it there.",
        runbook: "reference/agent.md#what-it-does";
    SOCKET_EXPOSED: "socket_exposed", Warning,
        meaning: "Other users can write to the folder of the agent's socket, and so replace the socket.",
        remedy: "Run `chmod go-w` on the folder and restart the agent. If you trust those users, set `allow_open_socket_dir = true`.",
        runbook: "getting-started/install.md#ports-and-files-to-protect";
}
