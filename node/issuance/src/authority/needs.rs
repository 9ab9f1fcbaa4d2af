//! What this cluster needs from the chain above an authority.

use chancery_cluster::state_handle::StateHandle;
use chancery_identity::pki::{ChainLimits, Verifier};
use chancery_raft_store::model::IssuanceMode;

use super::ca_keys::CaKeys;

pub(super) struct Needs<'a> {
    trust_domain: String,
    /// DER.
    svid_subject: &'a [u8],
    /// Who has a CA below the authority.
    further_ca: Option<&'static str>,
}

impl<'a> Needs<'a> {
    pub(super) fn of(state: &StateHandle, ca_keys: &CaKeys, svid_subject: &'a [u8]) -> Self {
        let tokenless = state
            .members()
            .without_token(ca_keys.signer().kind().as_str());
        let (now, directory) = (state.own_clock(), state.local());
        let cluster = directory.cluster();
        let users = [
            (
                cluster.issuance_mode() == IssuanceMode::Intermediate,
                "issuance mode intermediate",
            ),
            (
                ca_keys.shares(cluster)
                    && tokenless.iter().any(|id| directory.member(*id).is_some()),
                "a node without the HSM",
            ),
            (
                directory
                    .downstream_cas()
                    .any(|ca| !ca.released && ca.expires_at > now),
                "a downstream cluster",
            ),
        ];
        Self {
            trust_domain: cluster.trust_domain.clone(),
            svid_subject,
            further_ca: users
                .into_iter()
                .find(|(is_used, _)| *is_used)
                .map(|(_, who)| who),
        }
    }

    /// The reasons for which agents and Go refuse SVIDs below a chain, and those of only other verifiers.
    pub(super) fn check(&self, limits: &ChainLimits) -> (Vec<String>, Vec<String>) {
        let depth = self.further_ca.and_then(|who| {
            Some(format!(
                "{who} needs a further level of CAs: {}",
                limits.check_depth(1)?
            ))
        });
        let (mut refusals, mut warnings) = (Vec::from_iter(depth), Vec::new());
        for objection in limits.check_svids(&self.trust_domain, self.svid_subject) {
            match objection.is_of(Verifier::Go) {
                true => refusals.push(objection.to_string()),
                false => warnings.push(objection.to_string()),
            }
        }
        (refusals, warnings)
    }
}
