//! The limits that upstream CAs put on this cluster's authorities.

use chancery_identity::pki::ChainLimits;

use super::Directory;
use crate::model::{Authority, AuthorityKind, AuthorityStatus, KeyIntent, SigningRequest};

impl Directory {
    /// The authorities below an upstream CA that sign now or next, with the limits of their chains.
    pub fn chain_limits(&self) -> impl Iterator<Item = (&Authority, ChainLimits)> {
        self.authorities_of(AuthorityKind::X509)
            .filter(|a| {
                a.has_upstream_root()
                    && matches!(
                        a.status(),
                        AuthorityStatus::Active | AuthorityStatus::Prepared
                    )
            })
            .map(|a| {
                let roots = self.federation().authorities_of(AuthorityKind::X509);
                let root = roots.iter().find(|root| root.id == a.upstream_root);
                let chain = [&a.certificate].into_iter().chain(&a.upstream_chain);
                (
                    &**a,
                    ChainLimits::new(chain, root.map(|root| &root.der[..])),
                )
            })
    }

    /// Checks that `what` can have a CA of its own below the authorities.
    pub fn check_room_for_ca(&self, what: &str) -> Result<(), String> {
        match self
            .chain_limits()
            .find_map(|(_, limits)| limits.check_depth(1))
        {
            Some(why) => Err(format!(
                "{what} needs a further level of CAs, which the upstream CA does not allow: {why}"
            )),
            None => Ok(()),
        }
    }

    /// The key that waits for an offline CA.
    pub fn signing_request(&self) -> Option<(&KeyIntent, &SigningRequest)> {
        let intent = self.intent(SigningRequest::SLOT)?;
        Some((intent, intent.request.as_ref()?))
    }
}
