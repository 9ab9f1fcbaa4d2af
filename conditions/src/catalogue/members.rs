//! Conditions of the members of a cluster, as one node sees them.

kinds! {
    MEMBER_UNREACHABLE: "member_unreachable", Warning,
        meaning: "A member does not answer.",
        remedy: "Check that it runs and that its peer port is reachable. If it moved, run `chancery cluster update ID -peerAddress HOST:PORT`.",
        runbook: "runbooks/change-members.md";
}
