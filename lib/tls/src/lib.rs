//! The TLS versions, cipher suites and key exchange groups of all programs; certificates from files;
//! and metrics over TLS.
//!
//! Invariants:
//!
//! - Only [`Policy::provider`] builds a provider; `clippy.toml` forbids the direct call.
//! - The policy belongs to the process, as its metrics do. A server or agent installs it before it
//!   opens a connection or a port.
//! - Every policy allows TLS 1.3, which the peer port needs.

pub mod client_check;
mod clock;
pub mod files;
mod handshake;
pub mod metrics_port;
pub mod metrics_settings;
pub mod pem;
mod read;
pub mod roots_file;

use std::sync::{Arc, OnceLock};

use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::{CipherSuite, NamedGroup};

pub use clock::TlsClock;
pub use handshake::{accept, report_refusal};

/// The policy of this process, and the name of its counter of handshakes.
static INSTALLED: OnceLock<(Policy, &'static str)> = OnceLock::new();

/// What a table such as `[tls]` allows. A missing list stands for the defaults.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Policy {
    requires_tls13: bool,
    suites: Option<Vec<CipherSuite>>,
    groups: Option<Vec<NamedGroup>>,
    /// Problems of the table that do not prevent a start.
    pub warnings: Vec<chancery_config::Problem>,
}

impl Policy {
    /// Makes this the policy of the process. [`accept`] then increments the metric `counter`.
    pub fn install(&self, counter: &'static str) {
        INSTALLED.get_or_init(|| (self.clone(), counter));
    }

    /// A provider with only what is allowed. rustls disables a version that has no cipher suite.
    pub fn provider(&self) -> Arc<CryptoProvider> {
        #[expect(clippy::disallowed_methods, reason = "the one place that may call it")]
        let mut provider = aws_lc_rs::default_provider();
        let suites = &mut provider.cipher_suites;
        suites.retain(|suite| suite.tls13().is_some() || !self.requires_tls13);
        if let Some(allowed) = &self.suites {
            suites.retain(|suite| allowed.contains(&suite.suite()));
        }
        let is_allowed = |name: &NamedGroup| match &self.groups {
            Some(allowed) => allowed.contains(name),
            None => *name != NamedGroup::secp256r1MLKEM768,
        };
        // In our order: rustls prefers P-384, which is several times as slow as X25519.
        let find = |name| {
            aws_lc_rs::ALL_KX_GROUPS
                .iter()
                .copied()
                .find(|kx| kx.name() == name)
        };
        provider.kx_groups = read::GROUPS
            .into_iter()
            .filter(is_allowed)
            .filter_map(find)
            .collect();
        Arc::new(provider)
    }
}

/// The provider for listeners, which follows `[tls]`.
pub fn provider() -> Arc<CryptoProvider> {
    installed().provider()
}

/// The provider for calls to peers, servers and parents, which follows `[tls]`. Without a list of
/// groups it offers all, so that the command line and invited machines reach every cluster.
pub fn client_provider() -> Arc<CryptoProvider> {
    let mut policy = installed();
    policy.groups.get_or_insert_with(|| read::GROUPS.into());
    policy.provider()
}

/// The provider for calls to outside services, which ignores `[tls]`.
pub fn default_provider() -> Arc<CryptoProvider> {
    Policy::default().provider()
}

/// Gives [`default_provider`] to libraries that configure TLS themselves, unless they have one.
pub fn install_default() {
    let _ = Arc::unwrap_or_clone(default_provider()).install_default();
}

fn installed() -> Policy {
    let policy = INSTALLED.get().map(|(policy, _)| policy.clone());
    policy.unwrap_or_default()
}

#[cfg(test)]
mod tests;
