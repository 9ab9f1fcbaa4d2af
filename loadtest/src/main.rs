//! The `chancery-load` program. The code is in the library.

use std::process::ExitCode;

/// Read here, so that a new commit does not rebuild the library.
const COMMIT: Option<&str> =
    chancery_cli::commit(option_env!("CHANCERY_COMMIT"), env!("CARGO_MANIFEST_DIR"));

fn main() -> ExitCode {
    chancery_tls::install_default();
    chancery_load::cli::main(COMMIT)
}
