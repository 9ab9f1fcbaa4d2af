//! Conditions of departments and sign-ins.

kinds! {
    DEPARTMENT_SUSPENDED: "department_suspended", Warning,
        meaning: "A department is suspended, so its workloads get no new SVIDs.",
        remedy: "When the cause is resolved, run `chancery department resume NAME` in the cluster that defines the department.",
        runbook: "guides/departments.md#suspending-a-department";
    DEPARTMENT_FULL: "department_full", Warning,
        meaning: "A department has reached its quota of entries or agents, so it cannot add more.",
        remedy: "Delete what the department no longer needs, or raise the quota with `chancery department update NAME -maxEntries N -maxAgents N`.",
        runbook: "guides/departments.md#limits";
    DEPARTMENT_THROTTLED: "department_throttled", Warning,
        meaning: "A server refused SVIDs in the last 15 seconds because a department reached its quota of signatures.",
        remedy: "Find the cause of the load, or raise the quota with `chancery department update NAME -maxSignatures N`.",
        runbook: "guides/departments.md#limits";
    DEPARTMENT_CHANGES_LIMITED: "department_changes_limited", Warning,
        meaning: "A server refused changes in the last minute because a department reached its quota of changes.",
        remedy: "Find who writes with `chancery audit search -department NAME`, or raise the quota with `chancery department update NAME -maxChanges N`.",
        runbook: "guides/departments.md#limits";
    ADMIN_ID_SHARED: "admin_id_shared", Critical,
        meaning: "An entry gives `admin` or `downstream` rights to a SPIFFE ID of a department. Other entries give the same ID to other processes, so those processes have the rights too.",
        remedy: "Delete the other entries, or give the rights to an ID outside all departments.",
        runbook: "guides/departments.md#roles";
    ENTRY_REACHES_OTHER_HOSTS: "entry_reaches_other_hosts", Critical,
        meaning: "An entry of a department reaches shared hosts although it lacks a required selector, or reaches hosts that the department may not use through one of the department's IDs. Other teams' processes may receive its SVID. Or an entry from before feature level 25 has a host's name as its SPIFFE ID, and so brings that host's identities to other hosts.",
        remedy: "As a cluster administrator, add the selector to the entry, give it another parent or SPIFFE ID, or delete it. If the department should use these hosts, run `chancery department update NAME -allowParent PATH -requireSelector SELECTOR`.",
        runbook: "guides/departments.md#indirect-parents";
    DEPARTMENT_UNCONFINED: "department_unconfined", Critical,
        meaning: "A department shares hosts without a required selector, so its entries there can match other teams' processes. These entries keep working, but its editors cannot add any.",
        remedy: "Name the department's processes with `chancery department update NAME -requireSelector SELECTOR`. If it may match all processes on these hosts, pass `-anyProcess` instead.",
        runbook: "guides/departments.md#shared-hosts";
    ID_NAMES_OTHER_NAMESPACE: "id_names_other_namespace", Critical,
        meaning: "SPIFFE IDs of a department contain `/ns/NAME/`, so they pass Istio's authorization policies for a namespace that the department does not have.",
        remedy: "Give the entries or swarms other IDs. If the namespace is the department's, run `chancery department update NAME -allowNamespace NAMESPACE` in the cluster that defines the department.",
        runbook: "guides/departments.md#kubernetes-namespaces-in-ids";
    REGISTRAR_EXCEEDS_LIMITS: "registrar_exceeds_limits", Warning,
        meaning: "Resources in Kubernetes declare entries that break the limits of their department, or have `admin` or `downstream` without permission. The registrar refuses these entries, except that `enforce_departments = false` lets it break the limits.",
        remedy: "Correct the resources, the department, or the registrar's `privileged_ids`.",
        runbook: "guides/kubernetes.md#departments";
    EXEMPT_RESOURCE_EXCEEDS_LIMITS: "exempt_resource_exceeds_limits", Critical,
        meaning: "Resources in Kubernetes that an older release has applied break the limits of their department, or have `admin` or `downstream` without permission. They keep working until they are edited.",
        remedy: "Correct the resources that the cause names. If they are right, raise the department's limits, or add their IDs to the registrar's `privileged_ids`.",
        runbook: "guides/kubernetes.md#exempt-resources";
    DEPARTMENT_UNHEALTHY: "department_unhealthy", Warning,
        meaning: "The cluster of a department reports a critical condition.",
        remedy: "Run `chancery cluster children` here, and `chancery status` in that cluster.",
        runbook: "runbooks/downstream-clusters.md#health-of-departments";
    DEPARTMENT_MEMBER_WAITING: "department_member_waiting", Warning,
        meaning: "The cluster of a department reports a server for which none of its members has vouched. That server gets no CA certificate.",
        remedy: "Ask the department whether the server is theirs. If it is, do what the cause says. Add the `-address` of the first invitation if it had one; the department replaces its enrolment file or Secret with the output.",
        runbook: "runbooks/downstream-clusters.md#admitting-a-new-member";
    ENROLMENT_IGNORED: "enrolment_ignored", Warning,
        meaning: "The enrolment file of a server names another department than the one that its cluster belongs to. The cluster stays in its department.",
        remedy: "If the file is wrong, replace it with an enrolment of the cluster's own department. If the cluster was attached to the wrong department, set its servers up again with empty data directories.",
        runbook: "runbooks/downstream-clusters.md#a-cluster-in-the-wrong-department";
    DEPARTMENT_BUNDLE_REFUSED: "department_bundle_refused", Warning,
        meaning: "The trust bundle of an isolated department was refused, so the other clusters keep using its previous bundle.",
        remedy: "Correct what the cause names in the department's cluster.",
        runbook: "guides/departments.md#isolated-departments";
    ESTATE_OUTDATED: "estate_outdated", Warning,
        meaning: "This cluster does not receive its department's limits and the estate's bundles from its parent, so it would miss a suspension.",
        remedy: "Check that the parent has a quorum and can be reached, and that the department still exists there.",
        runbook: "runbooks/downstream-clusters.md#if-the-parent-cannot-be-reached";
    SIGN_IN_PROVIDER_FAILING: "sign_in_provider_failing", Warning,
        meaning: "A server cannot fetch the keys of an identity provider, so sign-ins may fail.",
        remedy: "Check the provider and its `issuer` and `ca_file` in the configuration, and run `chancery config reload` after a change. The admin socket works without it.",
        runbook: "guides/sign-in.md";
    PLATFORM_FAILING: "platform_failing", Warning,
        meaning: "A server cannot fetch the keys of a platform. An hour after the last success, that platform's jobs get no SVIDs from it.",
        remedy: "Check the platform's `issuer`, `ca_file` or `keys_file`, and the network path to it. Run `chancery config reload` after a change.",
        runbook: "guides/platforms.md#if-the-job-gets-no-svid";
}
