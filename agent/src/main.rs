//! The `chancery-agent` program. The code is in the library.

use std::process::ExitCode;

/// Read here, so that a new commit does not rebuild the library.
const COMMIT: Option<&str> =
    chancery_cli::commit(option_env!("CHANCERY_COMMIT"), env!("CARGO_MANIFEST_DIR"));

fn main() -> ExitCode {
    chancery_plugin::process::become_plugin_if_requested();
    chancery_tls::install_default();
    chancery_agent::cli::main(std::env::args_os().collect(), COMMIT)
}
