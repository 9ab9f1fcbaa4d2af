//! Conditions that both servers and agents can have.

kinds! {
    LOG_BLOCKED: "log_blocked", Critical,
        meaning: "The log cannot be written: nothing reads its pipe, or its disk is full. Lines wait in memory or are lost.",
        remedy: "Restart the program that reads the log, or free disk space.",
        runbook: "guides/monitoring.md#if-the-log-is-blocked";

    LOG_NOT_REOPENED: "log_not_reopened", Warning,
        meaning: "The log file could not be opened again; the log continues in the old file.",
        remedy: "Correct the path or its permissions, and send SIGHUP again.",
        runbook: "guides/monitoring.md#logs";

    CONNECTIONS_REFUSED: "connections_refused", Warning,
        meaning: "A port or socket has reached its limit of connections or of open calls, or cannot accept any.",
        remedy: "Raise the limit, or look for a client that does not close its connections or streams.",
        runbook: "reference/limits.md#refused-calls";

    SOCKET_LOST: "socket_lost", Critical,
        meaning: "The file of a Unix socket was deleted or replaced, and cannot be created again. New clients cannot connect.",
        remedy: "Correct the permissions of the socket's folder, or stop the other program that uses its path. The socket is then created again.",
        runbook: "getting-started/install.md#if-a-socket-is-deleted";

    SERVER_NAME_UNRESOLVED: "server_name_unresolved", Warning,
        meaning: "The name of a server, or of a server of the parent cluster, cannot be resolved. If a configured name belongs to no current server, this is reported only while no server is available.",
        remedy: "Correct the name in DNS. If no server has that name any more, correct `servers`, or join again with a new invitation.",
        runbook: "reference/agent.md#nodes";

    SERVER_OF_OTHER_CLUSTER: "server_of_other_cluster", Warning,
        meaning: "The address of a server, or of a server of the parent cluster, leads to another cluster. It receives no calls.",
        remedy: "Correct the address or DNS. If the servers' names work only in their own network, set their `api.external_address` to the address that this client is configured with.",
        runbook: "reference/agent.md#nodes";

    TLS_HANDSHAKE_REFUSED: "tls_handshake_refused", Warning,
        meaning: "A peer, server or parent accepts none of the TLS versions, cipher suites or key exchange groups that this process offers.",
        remedy: "Make the lists in `[tls]` overlap on both sides, and restart the side that you changed.",
        runbook: "guides/settings.md#refused-handshakes";

    WEB_CERTIFICATE_FAILING: "web_certificate_failing", Warning,
        meaning: "The certificate of the bundle endpoint, of OIDC discovery or of the metrics port cannot be renewed or loaded.",
        remedy: "Correct the cause before the current certificate expires. While `metrics.tls.client_ca_file` is unusable, no client can read metrics.",
        runbook: "guides/settings.md#listeners";

    PLUGIN_FAILS: "plugin_fails", Warning,
        meaning: "An external plugin does not run, or refuses its new configuration.",
        remedy: "Read the plugin's lines in the log. It is restarted automatically.",
        runbook: "guides/plugins.md#failures";
}
