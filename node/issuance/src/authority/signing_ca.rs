//! Selects the CA that signs X.509-SVIDs on this node now: an authority of the cluster, or this
//! node's intermediate CA below it.

use std::sync::Arc;

use chancery_hsm::Signer;
use chancery_identity::pki::Objection;
use chancery_raft_store::model::{Authority, AuthorityKind, AuthorityStatus, IssuanceMode};

use super::intermediate::Intermediate;
use super::issuer::{IssueFailed, Issuer};
use super::key_check::KeyError;
use crate::issue::X509Authority;

/// A CA with its key.
pub(super) struct SigningCa {
    /// The CA itself; may be an intermediate.
    pub(super) authority: Arc<X509Authority>,
    /// Id of the cluster's authority: the same CA, or the one that certified the intermediate.
    pub(super) authority_id: String,
    key: Key,
}

enum Key {
    CaKeys(Arc<dyn Signer>),
    Intermediate(Arc<Intermediate>),
}

impl SigningCa {
    /// An authority of the cluster, with its own key.
    pub(super) fn authority(authority: Arc<X509Authority>, signer: &Arc<dyn Signer>) -> Self {
        Self {
            authority_id: authority.id().to_owned(),
            authority,
            key: Key::CaKeys(Arc::clone(signer)),
        }
    }

    fn intermediate(held: Arc<Intermediate>) -> Self {
        Self {
            authority: Arc::clone(held.authority()),
            authority_id: held.authority_id().to_owned(),
            key: Key::Intermediate(held),
        }
    }

    /// Why no verifier would accept an SVID with this DNS name.
    pub(super) fn forbids(&self, dns_name: &str) -> Option<Objection> {
        self.authority
            .limits()
            .check_dns_name(dns_name)
            .filter(Objection::is_unanimous)
    }

    /// The signer that has the key.
    pub(super) fn signer(&self) -> &dyn Signer {
        match &self.key {
            Key::CaKeys(signer) => &**signer,
            Key::Intermediate(held) => held.signer(),
        }
    }
}

impl Issuer {
    /// Issuance mode of this node; see [`CaKeys::mode`](super::CaKeys::mode).
    pub(super) fn mode(&self) -> IssuanceMode {
        self.ca_keys().mode(self.state().local().cluster())
    }

    /// The authority whose intermediate is needed first: the one that signs, or would sign if this
    /// node had the token.
    fn to_certify(&self) -> Option<Arc<Authority>> {
        if let Some(signing) = self.signing_authority(AuthorityKind::X509) {
            return Some(signing);
        }
        let directory = self.state().local();
        if !self.ca_keys().lacks_token(directory.cluster()) {
            return None;
        }
        let authorities = directory.authorities(AuthorityKind::X509);
        let now = self.now();
        authorities.into_iter().find(|a| {
            let signs = a.status() == AuthorityStatus::Active && !a.tainted;
            a.node_id == 0 && signs && a.expires_at > now
        })
    }

    /// The authority of the cluster for X.509-SVIDs that are signed now, by itself or by an
    /// intermediate.
    pub(super) fn svid_authority(&self) -> Option<Arc<Authority>> {
        let Some(held) = self.ca_keys().signing_intermediate(self.state()) else {
            return self.signing_authority(AuthorityKind::X509);
        };
        let authorities = self.state().local().authorities(AuthorityKind::X509);
        authorities
            .into_iter()
            .find(|a| a.id == held.authority_id())
    }

    /// The CA that signs X.509-SVIDs. If intermediates sign and this node holds none, it gets one.
    ///
    /// # Errors
    /// [`IssueFailed::NoAuthority`], [`IssueFailed::NoIntermediate`].
    pub(super) async fn svid_ca(&self) -> Result<SigningCa, IssueFailed> {
        if self.mode() == IssuanceMode::Direct {
            return self.authority_ca();
        }
        if let Some(held) = self.ca_keys().signing_intermediate(self.state()) {
            return Ok(SigningCa::intermediate(held));
        }
        let record = self.to_certify().ok_or(IssueFailed::NoAuthority("X.509"))?;
        let ca_keys = self.ca_keys();
        ca_keys
            .intermediates()
            .certify(ca_keys, self.state(), &record)
            .await
            .map_err(IssueFailed::NoIntermediate)?;
        // Read again: the authority may have been tainted meanwhile.
        let held = ca_keys.signing_intermediate(self.state());
        held.map(SigningCa::intermediate)
            .ok_or(IssueFailed::NoAuthority("X.509"))
    }

    /// The CA of an authority that no longer signs workloads' SVIDs: this node's intermediate if it
    /// is valid for `margin` more seconds, otherwise the authority itself.
    pub(super) async fn earlier_ca(
        &self,
        record: &Authority,
        margin: i64,
    ) -> Result<SigningCa, IssueFailed> {
        let ca_keys = self.ca_keys();
        if let Some(held) = ca_keys.intermediates().of(&record.id, self.now() + margin) {
            return Ok(SigningCa::intermediate(held));
        }
        if let Some(why) = self.signer_trouble() {
            return Err(IssueFailed::Invalid(why));
        }
        let unusable = |error: KeyError| IssueFailed::Invalid(error.to_string());
        let (key, public) = ca_keys.find_key(record).await.map_err(unusable)?;
        if !ca_keys.is_usable(&record.id) {
            ca_keys.try_key(&key, &public).await.map_err(unusable)?;
        }
        Ok(SigningCa::authority(self.parse(record)?, ca_keys.signer()))
    }

    /// Why this node cannot sign X.509-SVIDs, if it cannot.
    pub fn not_ready_reason(&self) -> Option<String> {
        let intermediate = match self.mode() {
            IssuanceMode::Direct => "",
            IssuanceMode::Intermediate => {
                if self.ca_keys().signing_intermediate(self.state()).is_some() {
                    return None;
                }
                "it holds no intermediate, and "
            }
        };
        if let Some(why) = self.signer_trouble().filter(|_| !self.lacks_token()) {
            return Some(format!("{intermediate}{why}"));
        }
        let Some(record) = self.to_certify() else {
            return Some(format!(
                "{intermediate}no X.509 authority can sign on it yet"
            ));
        };
        if intermediate.is_empty() {
            return None;
        }
        let why = self.ca_keys().intermediates().failure(&record.id);
        let why = why.unwrap_or_else(|| "it will be certified in a moment".to_owned());
        Some(format!("it holds no intermediate: {why}"))
    }

    /// What this node cannot sign although it can sign X.509-SVIDs.
    pub fn shortfall(&self) -> Option<String> {
        let held = self.ca_keys().signing_intermediate(self.state())?;
        if self.lacks_token() {
            return Some(
                "it has no token: JWT-SVIDs and CAs of downstream servers are not signed on it"
                    .to_owned(),
            );
        }
        let why = self.signer_trouble()?;
        let left = (held.not_after() - self.now()).max(0);
        Some(format!(
            "{why}: JWT-SVIDs and CAs of downstream servers are not signed, X.509-SVIDs for {left} s more"
        ))
    }

    /// Whether this node's key backend is unusable, or a call to it hangs.
    pub fn is_signer_failing(&self) -> bool {
        let health = self.ca_keys().signer().health();
        !self.lacks_token() && (!health.usable || health.hanging.is_some())
    }

    pub(super) fn lacks_token(&self) -> bool {
        self.ca_keys().lacks_token(self.state().local().cluster())
    }

    pub(super) fn signer_trouble(&self) -> Option<String> {
        let health = self.ca_keys().signer().health();
        if health.usable {
            return None;
        }
        let why = health
            .last_error
            .map_or_else(|| "no reason is known".to_owned(), |e| e.to_string());
        Some(format!("its signing keys cannot be reached: {why}"))
    }
}
