//! Conditions of swarms.

kinds! {
    SWARM_PREFIX_OVERLAP: "swarm_prefix_overlap", Warning,
        meaning: "The SPIFFE ID of a registration entry is below the prefix of a swarm, so a revocation there can lock the workload out.",
        remedy: "Give the entry another SPIFFE ID, or replace the swarm by one with another prefix.",
        runbook: "guides/swarms.md#prefixes";
    REGISTERED_WORKLOAD_REVOKED: "registered_workload_revoked", Critical,
        meaning: "A revocation of a swarm covers the SPIFFE ID of a registration entry, so verifiers refuse the workload.",
        remedy: "Withdraw the revocation with `chancery swarm unrevoke -id ID`, or give the entry another SPIFFE ID.",
        runbook: "guides/swarms.md#withdraw-a-revocation";
    REVOCATION_LIMIT_NEAR: "revocation_limit_near", Warning,
        meaning: "The cluster, a department or a minter has used 80 % of its limit of revocations.",
        remedy: "Revoke tasks instead of single AI agents, and shorten the swarm's `-lifetime`. Remove a minter that revokes without cause.",
        runbook: "guides/swarms.md#limits-of-revocations";
    REVOCATION_LIMIT_REACHED: "revocation_limit_reached", Critical,
        meaning: "The cluster, a department or a minter has reached its limit of revocations, and cannot revoke more tasks or AI agents.",
        remedy: "Withdraw revocations that are not needed with `chancery swarm unrevoke -id ID`, or wait until some end. `chancery swarm revoke NAME -all -yes` always works.",
        runbook: "guides/swarms.md#limits-of-revocations";
    LOCKED_USER_NOT_REVOKED: "locked_user_not_revoked", Critical,
        meaning: "A person is locked, but the leader cannot revoke the AI agents of a swarm that act for this person. It keeps trying.",
        remedy: "If the cluster has too many revocations, withdraw some with `chancery swarm unrevoke -id ID`. `chancery swarm revoke NAME -all -yes` always works.",
        runbook: "runbooks/a-stolen-host.md#people";
    USER_ISSUER_FAILING: "user_issuer_failing", Warning,
        meaning: "This server cannot fetch the keys of a swarm's identity provider. An hour after the last success it mints nothing for that provider's users.",
        remedy: "Check the swarm's `-userIssuer`, the network path to it, and `issuance.user_issuer_ca_file`. Restart the server after you change that file.",
        runbook: "guides/mcp-clients.md#the-identity-provider";
    TOKEN_REQUESTS_LIMITED: "token_requests_limited", Warning,
        meaning: "The token endpoint or a platform's endpoint has refused requests at a rate limit in the last minute.",
        remedy: "Make clients keep their tokens and SVIDs until they expire, or raise the limit that the cause names.",
        runbook: "guides/mcp-clients.md#limits";
}
