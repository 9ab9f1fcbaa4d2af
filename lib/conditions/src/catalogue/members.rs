//! Conditions of the members of a cluster, as one node sees them.

kinds! {
    QUORUM_LOST: "quorum_lost", Critical,
        meaning: "Fewer than a majority of the voters answer. Nothing can be written, and issuance will stop.",
        remedy: "Start the voters that are down. If they are lost for good, run `chancery cluster recover` on a \
        surviving server.",
        runbook: "runbooks/recover-from-one-survivor.md#when-to-use-it";

    NO_LEADER: "no_leader", Critical,
        meaning: "A majority of the voters answers, but there is no leader. Writes wait.",
        remedy: "An election takes a second or two. If this lasts, look at the other conditions and at the network between the voters.",
        runbook: "runbooks/recover-from-one-survivor.md#when-to-use-it";

    STATE_STALE: "state_stale", Critical,
        meaning: "There is a leader, but no quorum confirms a server's state. Writes fail there, and its issuance will stop.",
        remedy: "Check the network between the voters, and their disks and load.",
        runbook: "runbooks/recover-from-one-survivor.md#when-to-use-it";

    NOT_ISSUING: "not_issuing", Critical,
        meaning: "A server cannot issue X.509-SVIDs; its `/ready` fails.",
        remedy: "Correct the cause. Until then, agents use the other servers that they know.",
        runbook: "guides/monitoring.md#health";

    SIGNING_LIMITED: "signing_limited", Critical,
        meaning: "A server issues X.509-SVIDs, but cannot sign something else, such as JWT-SVIDs.",
        remedy: "Correct the cause; `chancery localauthority list` shows the server's authorities.",
        runbook: "runbooks/hsm.md#when-to-use-it";

    DISK_FULL: "disk_full", Critical,
        meaning: "A server refuses writes because its disk is nearly full.",
        remedy: "Free disk space. The server continues by itself.",
        runbook: "runbooks/change-members.md#the-disk-is-full";

    MEMBER_DOWN: "member_down", Warning,
        meaning: "A server does not answer within a second.",
        remedy: "Check that it runs and that its peer port is reachable. If it moved, run `chancery cluster update ID -peerAddress HOST:PORT`; if it is lost, run `chancery invite server -replaces ID`.",
        runbook: "runbooks/change-members.md#replace-a-lost-server";

    RETURNS_PAUSED: "returns_paused", Warning,
        meaning: "Agents and servers of downstream clusters cannot connect again with an expired SVID. A restore or a recovery may have lost the locks and bans that keep stolen hosts out.",
        remedy: "Repeat the locks, bans and evictions since the backup, then run `chancery agent allow-returns`.",
        runbook: "guides/hosts.md#hosts-return-after-an-outage";
    PEER_NAME_UNRESOLVED: "peer_name_unresolved", Warning,
        meaning: "A server could not resolve the name of a peer within the last minute. It uses the last address that it has stored.",
        remedy: "Repair DNS. If the peer moved, run `chancery cluster update ID -peerAddress HOST:PORT`.",
        runbook: "runbooks/change-members.md#errors";

    MEMBER_SLOW: "member_slow", Warning,
        meaning: "A server answers much more slowly than usual.",
        remedy: "Check the network between the servers for delays and lost packets, and the load of both.",
        runbook: "guides/capacity.md";

    VOTER_MISSING: "voter_missing", Warning,
        meaning: "The cluster has fewer voters than its peer list names.",
        remedy: "Start the missing peers.",
        runbook: "guides/install-by-hand.md#a-cluster-of-three-servers";

    MEMBERSHIP_CHANGING: "membership_changing", Warning,
        meaning: "The cluster has begun to add, remove, promote or demote a server, and has not finished.",
        remedy: "Wait until the server has caught up, and make sure that the voters answer.",
        runbook: "runbooks/change-members.md#errors";

    LEADER_OUTSIDE_REGION: "leader_outside_region", Warning,
        meaning: "The leader is not in `cluster.leader_region`, and cannot hand over to a voter there.",
        remedy: "Repair the voters of that region, or correct `region` and `cluster.leader_region`.",
        runbook: "guides/regions.md#keep-the-leader-in-a-region";

    LEADER_REGION_DIFFERS: "leader_region_differs", Warning,
        meaning: "Servers have different values of `cluster.leader_region`, so the leader may stay in another region.",
        remedy: "Set the same value on every voter, and restart them one after the other.",
        runbook: "guides/regions.md#keep-the-leader-in-a-region";

    CLOCK_WRONG: "clock_wrong", Warning,
        meaning: "A server's clock differs from the clocks of the majority by more than a second.",
        remedy: "Correct its time source. A server gives up leadership at a difference of 5 s, and stops signing at 10 s.",
        runbook: "runbooks/clocks.md";

    CLOCKS_TIED: "clocks_tied", Critical,
        meaning: "The voters that answer disagree about the time, half against half, so the cluster cannot tell which clocks are right. Nothing is rotated or pruned.",
        remedy: "Correct the wrong clocks, or start another voter.",
        runbook: "runbooks/clocks.md#a-tie-that-cannot-be-decided";

    CLOCKS_JUMPED: "clocks_jumped", Warning,
        meaning: "Within the last hour, the clocks of the running servers jumped forward together by more than five minutes, or the cluster started with a date that is at least 30 days after its last one.",
        remedy: "Check the date on the servers. If it is wrong, correct their time source within a day; the cluster then recovers by itself. If it is right, as after a long outage, do nothing.",
        runbook: "runbooks/clocks.md#all-clocks-are-ahead";

    CLUSTER_CLOCK_AHEAD: "cluster_clock_ahead", Warning,
        meaning: "The cluster's time is ahead of its servers' clocks. Either they are behind now, or they were ahead for more than a day.",
        remedy: "Check the date on the servers, and correct it. If the date is right and the condition stays, run `chancery cluster clock set -yes`.",
        runbook: "runbooks/clocks.md";
}
