//! The types of plugins.

use std::fmt;

use serde::Deserialize;

/// The program that runs plugins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Program {
    /// `chancery`.
    Server,
    /// `chancery-agent`.
    Agent,
}

impl Program {
    /// Its part of the names of SPIRE's packages and metrics.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Server => "server",
            Self::Agent => "agent",
        }
    }
}

/// A type of plugins, by SPIRE's name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub enum Kind {
    /// Server: publishes the trust bundle.
    BundlePublisher,
    /// Server: changes attributes of certificates and tokens.
    CredentialComposer,
    /// Server or agent: has private keys.
    KeyManager,
    /// Server or agent: attests nodes.
    NodeAttestor,
    /// Server: receives changes of the trust bundle.
    Notifier,
    /// Agent: stores SVIDs.
    #[serde(rename = "SVIDStore")]
    SvidStore,
    /// Server: signs CA certificates.
    UpstreamAuthority,
    /// Agent: attests workloads.
    WorkloadAttestor,
}

impl Kind {
    /// SPIRE's name, which is also go-plugin's magic cookie.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::BundlePublisher => "BundlePublisher",
            Self::CredentialComposer => "CredentialComposer",
            Self::KeyManager => "KeyManager",
            Self::NodeAttestor => "NodeAttestor",
            Self::Notifier => "Notifier",
            Self::SvidStore => "SVIDStore",
            Self::UpstreamAuthority => "UpstreamAuthority",
            Self::WorkloadAttestor => "WorkloadAttestor",
        }
    }

    /// The gRPC service that such a plugin has.
    pub(crate) fn service(self, program: Program) -> String {
        let package = self.as_str().to_lowercase();
        format!("spire.plugin.{}.{package}.v1.{self}", program.name())
    }

    /// Whether a program can have only one such plugin.
    pub(crate) fn is_single(self, program: Program) -> bool {
        matches!(
            (self, program),
            (Self::KeyManager | Self::UpstreamAuthority, _) | (Self::NodeAttestor, Program::Agent)
        )
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}
