//! Generates `docs/reference/chancery.md`. `CHANCERY_BLESS=1` writes the page.

use chancery_cli::{Flags, reference};
use clap::CommandFactory as _;

use crate::CommandLine;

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
        "`NO_COLOR`",
        "Any value turns colours off, as `TERM=dumb` does.",
    ),
    (
        "`TMPDIR`, `XDG_RUNTIME_DIR`",
        "Where [`chancery dev`](../dev.md#the-folder) creates its temporary folder.",
    ),
    ("`TZ`", "Time zone of dates that are printed in local time."),
    (
        "`HTTPS_PROXY`, `HTTP_PROXY`, `NO_PROXY`",
        "Proxies for the server's requests to [outside services](../outside-services.md).",
    ),
    (
        "`SSL_CERT_FILE`, `SSL_CERT_DIR`",
        "CA certificates that the server trusts for outside services, instead of those of the host.",
    ),
    (
        "`CREDENTIALS_DIRECTORY`",
        "Set by systemd: the folder in which the server finds `keys.pkcs11.pin_credential`.",
    ),
    (
        "`NOTIFY_SOCKET`",
        "Set by systemd: the socket to which the server [reports its state](../systemd.md).",
    ),
];

#[test]
fn command_reference_matches_help() {
    let page = reference(CommandLine::command(), Flags::OneDash, ENVIRONMENT);
    chancery_base::golden::check_file("docs/reference/chancery.md", &page);
}
