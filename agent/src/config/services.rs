//! Passes settings on to the services for workloads, which do not know the configuration file.

use std::sync::Arc;

use chancery_plugin::{Kind, Plugins};

use super::Config;
use crate::workload::Settings;
use crate::workload::attest::{Attestor, Docker, External, K8s, Systemd};

impl Config {
    /// The settings of the services, with the built-in attestors and those of `plugins`.
    pub(crate) fn workload_settings(&self, plugins: &Plugins) -> Settings {
        let mut attestors = Vec::from_iter(self.unix.clone().map(Attestor::Unix));
        let k8s = self.k8s.clone().map(K8s::new);
        attestors.extend(k8s.map(|k8s| Attestor::K8s(Arc::new(k8s))));
        let docker = self.docker.clone().map(Docker::new);
        attestors.extend(docker.map(|docker| Attestor::Docker(Arc::new(docker))));
        let systemd = self.systemd.clone().map(Systemd::new);
        attestors.extend(systemd.map(|systemd| Attestor::Systemd(Arc::new(systemd))));
        attestors.retain(|built_in| !plugins.has(Kind::WorkloadAttestor, built_in.name()));
        let external = plugins.of(Kind::WorkloadAttestor).map(External);
        attestors.extend(external.map(Attestor::External));
        Settings {
            attestors,
            sds: self.sds.clone(),
            authorized_delegates: self.authorized_delegates.clone(),
            limits: self.limits.clone(),
            jwt_svids_max: self.cache.jwt_svids,
            wit_svids_max: self.enable_wit_svids.then_some(self.cache.wit_svids),
            enable_proof_tokens: self.enable_proof_tokens,
            allow_unauthenticated_verifiers: self.allow_unauthenticated_verifiers,
            allowed_foreign_jwt_claims: self.allowed_foreign_jwt_claims.clone(),
        }
    }
}
