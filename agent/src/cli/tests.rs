//! Generates `docs/reference/chancery-agent.md`. `CHANCERY_BLESS=1` writes the page.

use chancery_cli::{Flags, reference};
use clap::CommandFactory as _;

use super::CommandLine;

const ENVIRONMENT: &[(&str, &str)] = &[
    (
        "`SPIFFE_ENDPOINT_SOCKET`",
        "Address of the Workload API for `api`, `exec` and `healthcheck` without `-socketPath`: `unix:///PATH` or \
         `tcp://IP-ADDRESS:PORT`.",
    ),
    (
        "`RUST_LOG`",
        "Log level of `run`, such as `debug`. Overrides `log_level` and `-logLevel`.",
    ),
    ("`NO_COLOR`", "Any value turns colours in the log off."),
    (
        "`HTTPS_PROXY`, `HTTP_PROXY`, `NO_PROXY`",
        "Proxies for connections to the servers and to [outside services](../reference/outside-services.md).",
    ),
    (
        "`SSL_CERT_FILE`, `SSL_CERT_DIR`",
        "CA certificates that the agent trusts for outside services, instead of those of the host.",
    ),
    (
        "`MY_NODE_NAME`",
        "Name of the Kubernetes node; see `workload_attestor.k8s.node_name_env` in the \
         [configuration](agent-configuration.md).",
    ),
    (
        "`NOTIFY_SOCKET`",
        "Set by systemd: the socket to which the agent [reports its state](../reference/installation.md#under-systemd).",
    ),
];

#[test]
fn command_reference_matches_help() {
    let page = reference(CommandLine::command(), Flags::OneDash, ENVIRONMENT);
    chancery_base::golden::check_file("docs/reference/chancery-agent.md", &page);
}
