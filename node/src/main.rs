//! The `chancery` program. All other code is in the libraries.

/// With the system's allocator, calls take up to 10 % longer, and creating entries even more.
#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Read in this file, because a new commit rebuilds the crate that reads it.
const COMMIT: Option<&str> =
    chancery_cli::commit(option_env!("CHANCERY_COMMIT"), env!("CARGO_MANIFEST_DIR"));

// `scripts/setup` sets the variable while it has built RocksDB only for development.
#[cfg(not(debug_assertions))]
const _: () = assert!(
    !matches!(option_env!("CHANCERY_ROCKSDB_FOR_DEVELOPMENT"), Some(value) if matches!(value.as_bytes(), b"1")),
    "RocksDB is not optimised; use `make build`, or run `scripts/setup release` and pass `--config .cargo/release.toml` to cargo"
);

fn main() {
    chancery_plugin::process::become_plugin_if_requested();
    chancery_tls::install_default();
    let code = chancery_commands::main(
        std::env::args_os(),
        COMMIT,
        &chancery_node::local_verbs::run,
    );
    chancery_hsm::pkcs11::end_process(code)
}
