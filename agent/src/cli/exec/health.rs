//! The health endpoint of `exec`, for probes of a sidecar.

use std::net::SocketAddr;

use anyhow::Context as _;
use chancery_base::environment;
use clap::Args;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::http_pages::{self, Page, parse_path};

#[derive(Args)]
#[command(next_help_heading = "Health checks")]
pub(super) struct HealthFlags {
    /// IP address and port that serve health checks over HTTP
    #[arg(long = "healthAddress", value_name = "ADDRESS")]
    health_address: Option<SocketAddr>,
    /// Path of the check that fails while the files cannot be written
    #[arg(long = "livePath", value_name = "PATH", default_value = "/live", value_parser = parse_path)]
    live_path: String,
    /// Path of the check that fails unless the files are there and valid
    #[arg(long = "readyPath", value_name = "PATH", default_value = "/ready", value_parser = parse_path)]
    ready_path: String,
}

#[derive(Default)]
struct State {
    /// Unix second at which the first written file expires.
    expires_at: Option<i64>,
    failure: Option<String>,
}

/// Serves until this value is dropped.
pub(super) struct Health {
    state: watch::Sender<State>,
    _server: JoinSet<()>,
}

impl Health {
    pub(super) async fn start(flags: &HealthFlags) -> anyhow::Result<Self> {
        let (state, current) = watch::channel(State::default());
        let mut server = JoinSet::new();
        if let Some(address) = flags.health_address {
            let listener = TcpListener::bind(address).await;
            let listener = listener.with_context(|| format!("cannot listen on {address}"))?;
            let (live, ready) = (flags.live_path.clone(), flags.ready_path.clone());
            server.spawn(http_pages::serve(listener, None, move |path, _| {
                let state = current.borrow();
                let problem = match state.expires_at {
                    _ if path != ready && path != live => return None,
                    _ if path != ready => state.failure.as_deref(),
                    None => Some("waiting for an identity"),
                    Some(end) => (end <= environment::now()).then_some("an SVID has expired"),
                };
                Some(std::future::ready(Page::health("files", problem)))
            }));
        }
        Ok(Self {
            state,
            _server: server,
        })
    }

    pub(super) fn written(&self, expires_at: i64) {
        self.state.send_replace(State {
            expires_at: Some(expires_at),
            failure: None,
        });
    }

    pub(super) fn failed(&self, why: String) {
        self.state.send_modify(|state| state.failure = Some(why));
    }
}
