//! `chancery console`: read-only pages about clusters, served on the user's own loopback.
//!
//! It calls the clusters as the command line does, with the user's credentials, and stores nothing.
//!
//! 1. `server` accepts a connection, and `route` checks `Host` and the token.
//! 2. A function in `pages` calls a cluster through `context`, and renders HTML with `html` and `chart`.
//! 3. `layout` adds the navigation, the notices and the equivalent commands.
//! 4. The script in `assets` loads the same address again and again, and updates what has changed.
//!
//! Invariants:
//!
//! - Servers have no web sessions. They decide what the console may read, as for any client.
//! - Every text reaches a page through maud, which escapes it. Nothing uses `from_already_escaped`.
//! - A request without the token learns nothing, and causes no call to a cluster.
//! - Pages do not make calls that the user's roles forbid, because each would be an audit event.

mod chart;
mod context;
mod html;
mod layout;
mod pages;
mod route;
mod server;

use anyhow::Context as _;
use chancery_admin_client::{Console, Format, Host};
use tokio::signal::unix::{SignalKind, signal};

pub use self::route::read_as_request;
pub use self::server::Server;

/// Prints the address, and serves until SIGINT or SIGTERM.
///
/// # Errors
/// The port is in use.
pub fn run(console: Console, host: &mut Host<'_>) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    runtime
        .context("cannot start the runtime")?
        .block_on(async {
            let mut interrupt = signal(SignalKind::interrupt())?;
            let mut terminate = signal(SignalKind::terminate())?;
            let server = Server::bind(console.clusters, console.port).await?;
            let address = server.address();
            host.out(&match console.output {
                Format::Pretty | Format::Table => format!(
                    "Open {address}\nKeep this address to yourself. Press Ctrl-C to stop.\n"
                ),
                Format::Json => format!("{}\n", serde_json::json!({"url": address})),
            })?;
            tokio::select! {
                never = server.serve() => match never {},
                _ = interrupt.recv() => Ok(()),
                _ = terminate.recv() => Ok(()),
            }
        })
}
