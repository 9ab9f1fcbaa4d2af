//! Generates `docs/reference/chancery.md`. `CHANCERY_BLESS=1` writes the page.

use chancery_cli::{Flags, reference};

use crate::grammar;

const ENVIRONMENT: &[(&str, &str)] = &[
    (
        "`SPIRE_SERVER_PRIVATE_SOCKET`",
        "Path of the admin socket for commands that call a server, if neither `-socketPath` nor `-instance` is given.",
    ),
    (
        "`SPIRE_SERVER_PRIVATE_SOCKET_TEMPLATE`",
        "Path of the admin socket for `-instance NAME`, with `%i` in place of the name.",
    ),
    (
        "`CHANCERY_SERVER`, `CHANCERY_CONTEXT`, `CHANCERY_TRUST_BUNDLE`",
        "Defaults of `-server`, `-context` and `-trustBundle`; see [which server a command calls](../reference/sign-in.md#which-server-a-command-calls).",
    ),
    (
        "`CHANCERY_CONFIG_SHA256`",
        "If set, the server's configuration file must have this SHA-256 digest, in hexadecimal. The Helm chart sets it.",
    ),
    (
        "`SPIFFE_ENDPOINT_SOCKET`",
        "Default of `-workloadSocket` for commands that use no context.",
    ),
    (
        "`XDG_CONFIG_HOME`, `HOME`",
        "Contexts and the keys of sign-ins are in `$XDG_CONFIG_HOME/chancery`, or else in `~/.config/chancery`.",
    ),
    (
        "`BROWSER`",
        "Command with which `chancery login` opens a URL.",
    ),
    (
        "`ACTIONS_ID_TOKEN_REQUEST_URL`, `ACTIONS_ID_TOKEN_REQUEST_TOKEN`",
        "Set by GitHub Actions: where `chancery login` gets the job's token.",
    ),
    (
        "`NO_COLOR`",
        "Any value turns colours off, as `TERM=dumb` does.",
    ),
    (
        "`TMPDIR`, `XDG_RUNTIME_DIR`",
        "Where [`chancery dev`](../guides/dev.md#the-folder) creates its temporary folder.",
    ),
    ("`TZ`", "Time zone of dates that are printed in local time."),
    (
        "`HTTPS_PROXY`, `HTTP_PROXY`, `NO_PROXY`",
        "Proxies for the server's requests to [outside services](../reference/outside-services.md), and for commands that call a cluster or an identity provider.",
    ),
    (
        "`SSL_CERT_FILE`, `SSL_CERT_DIR`",
        "CA certificates that the server and `chancery login` trust for outside services, instead of those of the host.",
    ),
    (
        "`CREDENTIALS_DIRECTORY`",
        "Set by systemd: the folder in which the server finds `keys.pkcs11.pin_credential`.",
    ),
    (
        "`NOTIFY_SOCKET`",
        "Set by systemd: the socket to which the server [reports its state](../reference/installation.md#under-systemd).",
    ),
];

#[test]
fn command_reference_matches_help() {
    let page = reference(grammar::command(), Flags::OneDash, ENVIRONMENT);
    chancery_base::golden::check_file("docs/reference/chancery.md", &page);
}
