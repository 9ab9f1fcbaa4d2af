//! Selects the node attestor of the configuration.

use chancery_base::secrets::service_account_token;
use chancery_client::attest::NodeAttestor;
use chancery_client::attest::k8s_psat::K8sPsat;
use chancery_client::attest::x509pop::Holder;

use super::AttestError;
use crate::config::Config;

/// Whether the agent can attest without a join token.
pub(super) fn has_attestor(config: &Config) -> bool {
    config.x509pop.is_some() || config.k8s_psat.is_some() || config.built_in_attestor.is_some()
}

/// The configured attestor, for one attestation. Reads its files, so that renewed ones are used.
pub(super) async fn attestor(config: &Config) -> Result<Box<dyn NodeAttestor>, AttestError> {
    if let Some(files) = &config.x509pop {
        return Ok(Box::new(Holder::load(files)?));
    }
    if let Some(psat) = &config.k8s_psat {
        return Ok(Box::new(K8sPsat {
            cluster: psat.cluster.clone(),
            token: service_account_token(&psat.token_path).map_err(AttestError::K8sPsat)?,
        }));
    }
    if let Some(configured) = &config.built_in_attestor {
        return super::built_in::open(configured).await;
    }
    Err(AttestError::NoProof)
}
