//! Conditions of a server's ports, federation, attestors and background tasks.

kinds! {
    UPSTREAM_FAILING: "upstream_failing", Warning,
        meaning: "Requests to the upstream CA fail. Issuance stops when its certificate for this cluster expires.",
        remedy: "Bring the upstream CA back, or correct the credentials for it.",
        runbook: "guides/company-pki.md";

    AGENT_CLONED: "agent_cloned", Warning,
        meaning: "Two hosts have attested as the same agent within the last 15 minutes. Each attestation locks the other host out.",
        remedy: "Give each host its own key and certificate. If you do not know one of the addresses, the key may be stolen: run `chancery lock -host NAME -reason cloned`.",
        runbook: "reference/node-attestation.md#cloned-hosts";

    HOSTS_REFUSED: "hosts_refused", Warning,
        meaning: "Attested hosts are refused, although they are neither banned nor locked. Their workloads get no new SVIDs.",
        remedy: "Correct the cause, or let each host join again. Remove a host that you no longer need with `chancery host remove NAME`.",
        runbook: "guides/hosts.md#refused-hosts";

    ORIGIN_CLOSED: "origin_closed", Warning,
        meaning: "In the last ten minutes, a new host was refused because it used the invitation, enrolment, key or Kubernetes node name of a locked or banned host.",
        remedy: "If the new host is yours, give it a new invitation, enrolment, key or Kubernetes node name. Otherwise the stolen host is trying to join again, so keep the lock or ban.",
        runbook: "reference/node-attestation.md#origins";

    AGENTS_TOO_OLD: "agents_too_old", Warning,
        meaning: "Hosts run a `chancery-agent` that is more than one release older than the server. They still get SVIDs, but some features may not work.",
        remedy: "Upgrade `chancery-agent` on these hosts. `chancery host list -outdated` lists all hosts with an older version.",
        runbook: "runbooks/upgrade.md#what-stays-compatible";
    HOSTS_SHARE_NAME: "hosts_share_name", Warning,
        meaning: "Several hosts have the same name, and so the same identities, but nobody has asked for a group. Releases before 0.6.0 allowed that.",
        remedy: "If all of them are yours and in use, run `chancery host group NAME`. Otherwise run `chancery host remove NAME` for each other one, with its name in `host list`.",
        runbook: "guides/hosts.md#groups";
    HOST_KEY_COPIED: "host_key_copied", Critical,
        meaning: "A machine has presented the lasting key of a host that has renewed its SVID since. So a second machine has a copy of the host's disk, or the disk was set back.",
        remedy: "Find out which machine that is. If you have restored the host from a snapshot, let it join again with `chancery invite host NAME`. If it is not yours, run `chancery lock -host NAME -reason TEXT`: either of the two may be the thief's.",
        runbook: "runbooks/a-stolen-host.md";
    STOLEN_SERVER: "stolen_server", Critical,
        meaning: "`lock -server` has shut out a server, but its keys are still trusted, because the rotation has to wait.",
        remedy: "Do what the cause says. The rotation then begins.",
        runbook: "runbooks/a-stolen-host.md#a-server";
    DEPARTMENT_CLUSTER_CONTESTED: "department_cluster_contested", Critical,
        meaning: "Two clusters report as the same department. Only one of them gets CA certificates.",
        remedy: "Run `chancery cluster retire-child ID` for the wrong one. If a thief may have recovered a copy, then run `chancery lock -server` for the stolen server.",
        runbook: "runbooks/downstream-clusters.md#two-clusters-in-one-department";
    DEPARTMENT_WITHOUT_SERVERS: "department_without_servers", Warning,
        meaning: "A department has a cluster, but this cluster knows none of its servers, for example because they joined after the backup that was restored here. The department gets no new CA certificates, limits or locks.",
        remedy: "Invite the department again, as the cause says. Its other servers then follow by themselves. If its cluster is gone for good, run `chancery department retire NAME`.",
        runbook: "runbooks/downstream-clusters.md#if-a-cluster-loses-its-upstream";
    HOSTS_SILENT: "hosts_silent", Warning,
        meaning: "The `chancery-agent` of some hosts has stopped or lost contact, although their machines were not powered off. Their workloads get no new SVIDs.",
        remedy: "`chancery host list -silent` lists them. Start their agents. Remove a host that is gone for good with `chancery host remove NAME`.",
        runbook: "guides/monitoring.md#silent-hosts";
    HOSTS_UNHEALTHY: "hosts_unhealthy", Warning,
        meaning: "Hosts have reported a critical condition or a wrong clock for half a minute.",
        remedy: "Run `chancery-agent healthcheck` as root on one of these hosts, and do what it says.",
        runbook: "guides/monitoring.md#unhealthy-hosts";
    HOSTS_VANISHED: "hosts_vanished", Warning,
        meaning: "Most hosts that were online have lost contact within two minutes, and have not reported that they were powered off.",
        remedy: "Check the network to the agent port, and the agent's log on one of the hosts. `chancery host list -offline` lists them.",
        runbook: "guides/hosts.md#vanished-hosts";

    DISK_SLOW: "disk_slow", Warning,
        meaning: "Three synced writes in a row took 100 ms or more each, or two took 400 ms. Writes of the cluster may wait as long.",
        remedy: "Give the data directory a faster disk, or one that it does not share.",
        runbook: "runbooks/change-members.md#the-disk-does-not-answer";

    OVERLOADED: "overloaded", Warning,
        meaning: "A server refuses calls because too many SVIDs wait to be signed.",
        remedy: "Add servers or a faster HSM, or run `chancery issuance mode intermediate`.",
        runbook: "reference/limits.md#signing-order";

    CONNECTIONS_NEAR_LIMIT: "connections_near_limit", Warning,
        meaning: "Hosts use 80 % of the connections that a server admits, or that the cluster would admit after the loss of one server.",
        remedy: "Give the servers more memory or open files, raise `api.max_connections` if it is set, or add servers.",
        runbook: "reference/limits.md#connections";

    OPEN_FILES_LOW: "open_files_low", Critical,
        meaning: "A server is close to its limit of open files and refuses agents.",
        remedy: "Raise the limit, for example with `LimitNOFILE`.",
        runbook: "reference/limits.md#connections";

    MEMORY_LIMIT_REACHED: "memory_limit_reached", Warning,
        meaning: "A server has reached `api.max_memory_mib` and refuses more agents.",
        remedy: "Give the server more memory, raise that limit if it is set, or add servers.",
        runbook: "reference/limits.md#memory";

    ADMIN_SOCKET_EXPOSED: "admin_socket_exposed", Warning,
        meaning: "Other users can replace the admin socket, because they can write to its directory or one above it.",
        remedy: "Set `api.admin_socket` to a path below a directory that only root and the server can change.",
        runbook: "getting-started/install.md#ports-and-files-to-protect";

    FEDERATION_FAILING: "federation_failing", Warning,
        meaning: "The bundle of another trust domain cannot be fetched. Its SVIDs will be refused after its next rotation.",
        remedy: "Correct the relationship or the endpoint, then run `chancery federation refresh -id TRUST_DOMAIN`.",
        runbook: "guides/federation.md#when-bundles-are-fetched";

    FEDERATION_KEYS_IGNORED: "federation_keys_ignored", Warning,
        meaning: "The bundle of another trust domain has keys that cannot be used.",
        remedy: "Send the cause to the operator of that trust domain.",
        runbook: "guides/federation.md#fetch-the-bundles-of-other-trust-domains";

    FEDERATION_CONFIG_DIFFERS: "federation_config_differs", Warning,
        meaning: "A server's `federation.federates_with` differs from the leader's.",
        remedy: "Set the same value on every server, and restart the servers that you have changed.",
        runbook: "guides/federation.md#relationships-in-the-configuration";

    OIDC_KEY_SET_LARGE: "oidc_key_set_large", Warning,
        meaning: "The key set of OIDC discovery has 80 keys or more. AWS and Microsoft Entra ID read at most 100.",
        remedy: "Give each cluster its own issuer and set `oidc.own_keys_only`, or revoke old JWT authorities.",
        runbook: "guides/oidc.md#size-of-the-key-set";

    CLUSTER_NOT_FOUNDED: "cluster_not_founded", Critical,
        meaning: "The servers in Kubernetes have no data, and form no new cluster: another one was here before, or they have no key for backups.",
        remedy: "Restore the former cluster, or start anew, as the cause says.",
        runbook: "runbooks/recovery-on-kubernetes.md#if-the-servers-stand-by";
    VOLUME_NOT_PROTECTED: "volume_not_protected", Warning,
        meaning: "A server cannot annotate its PersistentVolumeClaim, so Argo CD may delete it.",
        remedy: "Allow the servers' service account to patch the claim, as the chart does.",
        runbook: "reference/helm-chart.md#members-and-volumes";
    BUNDLE_NOT_PUBLISHED: "bundle_not_published", Warning,
        meaning: "The trust bundle cannot be written to a ConfigMap or sent to a plugin.",
        remedy: "Correct the cause before the next authority is activated.",
        runbook: "guides/plugins.md#notifier-and-bundlepublisher";

    SSH_AUTHORITY_IGNORED: "ssh_authority_ignored", Warning,
        meaning: "`sshpop` ignores a key, because its line is for certain hosts only or has restrictions.",
        remedy: "List only CAs that may vouch for every host, each as in its `.pub` file, and restart.",
        runbook: "reference/node-attestation.md#sshpop";

    CLOUD_API_THROTTLED: "cloud_api_throttled", Warning,
        meaning: "The API of a cloud throttles a node attestor. New agents wait.",
        remedy: "If it lasts, ask the cloud for a higher quota, or give Chancery credentials that nothing else uses.",
        runbook: "reference/node-attestation.md#quotas-of-clouds";

    AWS_ACCOUNTS_NOT_LISTED: "aws_accounts_not_listed", Warning,
        meaning: "`aws_iid` cannot list the accounts of the organization. After `org_account_map_ttl`, no instance attests at this server.",
        remedy: "Check the server's credentials, and that `assume_org_role` may call `organizations:ListAccounts`.",
        runbook: "reference/node-attestation.md#accounts-of-an-organization";

    REGISTRAR_CANNOT_WATCH: "registrar_cannot_watch", Critical,
        meaning: "The registrar cannot list or watch objects of Kubernetes. New pods get no identity.",
        remedy: "Check the API server, the server's role there, and the CustomResourceDefinitions.",
        runbook: "guides/kubernetes.md#outages";

    ISTIO_FAILING: "istio_failing", Critical,
        meaning: "A server cannot give certificates to Istio's proxies. New pods of the mesh may not start, and running ones may not renew.",
        remedy: "Correct the cause. The server retries.",
        runbook: "guides/kubernetes/istio.md";

    ISTIO_LOCKS_NOT_ENFORCED: "istio_locks_not_enforced", Critical,
        meaning: "An Istio mesh may lack the policy with the locked IDs. Their certificates and open connections then keep working there.",
        remedy: "Correct the cause; the leader retries. Meanwhile, delete the locked pods.",
        runbook: "guides/kubernetes/istio.md#locks";

    ISTIO_TURNED_OFF: "istio_turned_off", Warning,
        meaning: "An Istio mesh was removed from the configuration, and its certificates have not expired yet. Proxies that still use this cluster cannot renew.",
        remedy: "Put it back into `istio.clusters`. If all proxies have moved to another CA, this ends by itself.",
        runbook: "guides/kubernetes/istio.md#the-way-back";

    ISTIO_NOT_PUBLISHED: "istio_not_published", Warning,
        meaning: "The leader cannot write the roots to the namespaces of an Istio mesh, renew the certificate of istiod, or remove the policy of earlier locks.",
        remedy: "Correct the cause before that certificate expires, and before the next root is activated.",
        runbook: "guides/kubernetes/istio.md";

    REGISTRAR_CANNOT_WRITE: "registrar_cannot_write", Warning,
        meaning: "The registrar cannot write entries, or the status of custom resources.",
        remedy: "Correct the cause. The registrar retries.",
        runbook: "guides/kubernetes.md#outages";

    RESOURCE_INVALID: "resource_invalid", Warning,
        meaning: "A custom resource of Kubernetes has an error.",
        remedy: "Correct the resource; `kubectl describe` shows the error too.",
        runbook: "guides/kubernetes.md#status";

    REPLICAS_NOT_FOLLOWED: "replicas_not_followed", Warning,
        meaning: "The cluster cannot adjust its number of servers to `spec.replicas` of the StatefulSet.",
        remedy: "Check the API server and the server's role there.",
        runbook: "reference/helm-chart.md#members-and-volumes";
    SETTINGS_DIFFER: "settings_differ", Warning,
        meaning: "Servers have different values for a setting of the cluster.",
        remedy: "Compare them with `chancery config show -changed`, correct the files, and run `chancery config reload`.",
        runbook: "guides/settings.md";
    CONFIG_INVALID: "config_invalid", Warning,
        meaning: "A server runs, but with its configuration file as it is now it could not start again, or would start without its data or keys.",
        remedy: "Do not restart the server. Run `chancery server validate -config FILE` on it, and correct what it reports.",
        runbook: "guides/monitoring.md#the-configuration-file";
    RESTART_NEEDED: "restart_needed", Warning,
        meaning: "The last reload found a changed setting that takes effect only at a restart. The server still uses the old value.",
        remedy: "Restart the reporting servers one after the other. Or undo the change, and run `chancery config reload`.",
        runbook: "guides/settings.md";
    LISTENER_MISSING: "listener_missing", Warning,
        meaning: "A server lacks the OIDC listener, the bundle endpoint, the metrics on the network or the TLS for metrics that other servers have, or has platforms but no OIDC listener.",
        remedy: "Add the section that the cause names to that server's configuration, with its own address and certificate, and restart it. `chancery config show -changed` shows the values of the others.",
        runbook: "guides/settings.md#listeners";
    KEYS_EXPOSED: "keys_exposed", Warning,
        meaning: "Other users of the machine can read a private key, or replace the folder with it.",
        remedy: "Correct the permissions that the cause names. Replace a key that others may have read.",
        runbook: "getting-started/install.md#ports-and-files-to-protect";
}
