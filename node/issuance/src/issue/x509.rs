//! X.509 certificates: self-signed roots, downstream and intermediate CAs, and SVIDs of servers,
//! agents and workloads.

use std::sync::Arc;

use chancery_hsm::{KeyRef, Signature};
use chancery_identity::bundle::authority_id;
use chancery_identity::id::{SpiffeId, TrustDomain};
use chancery_identity::key::PublicKey;
use chancery_identity::pki::ChainLimits;
use chancery_identity::x509_svid::{
    CERTIFICATE_BYTES_MAX, Expected, Facts, IssuerFacts, Profile, Serial, assemble_certificate,
    check_composed_tbs, check_envelope, check_tbs, with_additions, with_issuer, with_subject,
};

use super::draw::Draw;
use super::error::IssueError;
use super::prepare::{Prepared, Signable, SigningKey};
use super::subject::Subject;
use super::tbs::{self, Contents};
use super::validity::Validity;
use crate::composer::attributes::Composition;

/// Room for the largest signature, of RSA with 4096 bits, with its algorithm and headers.
const SIGNATURE_BYTES_MAX: usize = 544;

/// An authority that signs certificates: a root, an intermediate, or a CA from an upstream CA.
#[derive(Debug)]
pub struct X509Authority {
    id: String,
    facts: Arc<IssuerFacts>,
    certificate_der: Vec<u8>,
    chain: Vec<Vec<u8>>,
    limits: ChainLimits,
    key: Arc<SigningKey>,
}

impl X509Authority {
    /// The authority with this certificate of `trust_domain`. Clients receive `chain` after the
    /// leaf; it begins with this certificate, and is empty for a root in the trust bundle.
    ///
    /// # Errors
    /// [`IssueError::Authority`], [`IssueError::AuthorityKeyKind`].
    pub fn new(
        trust_domain: &TrustDomain,
        key: KeyRef,
        certificate_der: Vec<u8>,
        chain: Vec<Vec<u8>>,
    ) -> Result<Self, IssueError> {
        let facts =
            IssuerFacts::read_for(trust_domain, &certificate_der).map_err(IssueError::Authority)?;
        Self::with_facts(facts, key, certificate_der, chain)
    }

    /// An upstream CA, which need not belong to a trust domain; see [`IssuerFacts::read_upstream`].
    ///
    /// # Errors
    /// [`IssueError::Authority`], [`IssueError::AuthorityKeyKind`].
    pub(crate) fn upstream(
        key: KeyRef,
        certificate_der: Vec<u8>,
        chain: Vec<Vec<u8>>,
    ) -> Result<Self, IssueError> {
        let facts = IssuerFacts::read_upstream(&certificate_der).map_err(IssueError::Authority)?;
        Self::with_facts(facts, key, certificate_der, chain)
    }

    fn with_facts(
        facts: IssuerFacts,
        key: KeyRef,
        certificate_der: Vec<u8>,
        chain: Vec<Vec<u8>>,
    ) -> Result<Self, IssueError> {
        Ok(X509Authority {
            id: authority_id(facts.ski()),
            key: Arc::new(SigningKey::new(key, facts.public_key().clone())?),
            facts: Arc::new(facts),
            limits: ChainLimits::new(&chain, None),
            certificate_der,
            chain,
        })
    }

    /// Its id: the subject key identifier in hex.
    #[must_use]
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Contents of its certificate.
    #[must_use]
    pub fn facts(&self) -> &IssuerFacts {
        &self.facts
    }

    /// Its certificate.
    #[must_use]
    pub fn certificate_der(&self) -> &[u8] {
        &self.certificate_der
    }

    /// Certificates that clients receive after the leaf.
    #[must_use]
    pub fn chain(&self) -> &[Vec<u8>] {
        &self.chain
    }

    /// What that chain allows. The root may allow less.
    #[must_use]
    pub fn limits(&self) -> &ChainLimits {
        &self.limits
    }

    /// Its key.
    #[must_use]
    pub fn key(&self) -> &SigningKey {
        &self.key
    }

    /// The subject that SPIRE gives to a downstream CA: this authority's own with the
    /// organizational unit `DOWNSTREAM-<n>`, where n is the length of the issuing chain (1 for a
    /// root).
    ///
    /// # Errors
    /// [`IssueError::Subject`].
    pub fn downstream_subject(&self) -> Result<Subject, IssueError> {
        let depth = self.chain.len().max(1);
        Ok(Subject {
            organizational_unit: vec![format!("DOWNSTREAM-{depth}")],
            ..Subject::from_name_der(self.facts.subject_der())?
        })
    }
}

/// An approved request for a certificate. An entry or the API method determined the ID, DNS names
/// and lifetime, and the requester is authenticated.
#[derive(Debug)]
pub struct CertificateRequest<'a> {
    /// The kind of certificate, with the DNS names of a workload.
    pub profile: Profile,
    /// The SPIFFE ID; for CA certificates that of the trust domain.
    pub id: &'a SpiffeId,
    /// The key to certify.
    pub public_key: &'a PublicKey,
    /// The subject. Without a common name or a `UID`, the first DNS name is the common name. A CA certificate without a
    /// serialNumber attribute gets its serial number there, as in SPIRE, so that no two CAs have
    /// the same name.
    pub subject: Subject,
    /// Requested lifetime. The authority's expiry may shorten it.
    pub ttl_seconds: i64,
}

/// Contents of a prepared certificate.
#[derive(Debug)]
pub struct CertificateDraft {
    profile: Profile,
    facts: Facts,
    subject: Subject,
    /// `None` for a root.
    issuer: Option<Arc<X509Authority>>,
    capped: bool,
    now: i64,
}

impl CertificateDraft {
    /// ID, serial, validity and key.
    #[must_use]
    pub fn facts(&self) -> &Facts {
        &self.facts
    }

    /// The subject.
    #[must_use]
    pub fn subject(&self) -> &Subject {
        &self.subject
    }

    /// The kind of certificate.
    #[must_use]
    pub fn profile(&self) -> &Profile {
        &self.profile
    }

    /// Id of the authority that signs it; for a root its own.
    #[must_use]
    pub fn authority_id(&self) -> String {
        match &self.issuer {
            Some(issuer) => issuer.id.clone(),
            None => authority_id(&self.facts.ski),
        }
    }

    fn expected(&self) -> Expected<'_> {
        Expected {
            profile: &self.profile,
            id: &self.facts.id,
            public_key: &self.facts.public_key,
            issuer: self.issuer.as_ref().map(|issuer| issuer.facts()),
            now: self.now,
        }
    }
}

/// A signed certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IssuedCertificate {
    /// The certificate.
    pub certificate_der: Vec<u8>,
    /// What the client receives: the certificate, then its authority's chain.
    pub chain: Vec<Vec<u8>>,
    /// ID, serial, validity and key.
    pub facts: Facts,
    /// Id of the authority that signed it.
    pub authority_id: String,
    /// Whether the authority's expiry shortened it.
    pub capped: bool,
}

/// Builds and checks a certificate from `authority`.
///
/// # Errors
/// [`IssueError`]; the authority's key was not used.
pub fn prepare_certificate(
    authority: &Arc<X509Authority>,
    request: CertificateRequest<'_>,
    draw: &Draw,
) -> Result<Prepared<CertificateDraft>, IssueError> {
    let issuer = authority.facts();
    let life = (issuer.not_before(), issuer.not_after());
    // CA certificates are few and are renewed long before they expire, so they may all expire
    // together with their authority.
    let spread = if request.profile.is_ca() {
        0
    } else {
        draw.spread
    };
    let validity = Validity::within(draw.now, request.ttl_seconds, life, spread)?;
    prepare(
        request,
        validity,
        draw,
        Some(authority),
        Arc::clone(&authority.key),
    )
}

/// Builds and checks a root that is signed by the key at `key`; `request.public_key` is its
/// recorded public key.
///
/// # Errors
/// [`IssueError`]; the key was not used.
pub fn prepare_self_signed(
    key: KeyRef,
    request: CertificateRequest<'_>,
    draw: &Draw,
) -> Result<Prepared<CertificateDraft>, IssueError> {
    let key = Arc::new(SigningKey::new(key, request.public_key.clone())?);
    let validity = Validity::unbounded(draw.now, request.ttl_seconds)?;
    prepare(request, validity, draw, None, key)
}

fn prepare(
    request: CertificateRequest<'_>,
    validity: Validity,
    draw: &Draw,
    issuer: Option<&Arc<X509Authority>>,
    key: Arc<SigningKey>,
) -> Result<Prepared<CertificateDraft>, IssueError> {
    let serial = Serial::from_magnitude(&draw.serial).map_err(IssueError::Serial)?;
    let subject = final_subject(request.subject, &request.profile, &serial);
    let contents = Contents {
        profile: &request.profile,
        id: request.id,
        public_key: request.public_key,
        subject: &subject,
        serial: &serial,
        validity,
    };
    let message = match issuer {
        Some(issuer) => tbs::build(&contents, issuer.facts())?,
        None => tbs::build_self_signed(&contents)?,
    };
    let expected = Expected {
        profile: &request.profile,
        id: request.id,
        public_key: request.public_key,
        issuer: issuer.map(|issuer| issuer.facts()),
        now: draw.now,
    };
    let facts = check_tbs(&message, &expected).map_err(IssueError::Certificate)?;
    // The checker knows what is allowed. These three values must also be exactly those chosen
    // above.
    assert!(
        facts.serial == serial
            && facts.not_before == validity.not_before
            && facts.not_after == validity.not_after,
        "the builder wrote another serial or validity than it was given"
    );
    let draft = CertificateDraft {
        profile: request.profile,
        facts,
        subject,
        issuer: issuer.cloned(),
        capped: validity.capped,
        now: draw.now,
    };
    Ok(Prepared::new(draft, message, key))
}

fn final_subject(mut subject: Subject, profile: &Profile, serial: &Serial) -> Subject {
    if subject.common_name.is_none() && subject.user_id.is_none() {
        subject.common_name = profile.dns_names().first().cloned();
    }
    if profile.is_ca() && *profile != Profile::DownstreamCa {
        subject
            .serial_number
            .get_or_insert_with(|| serial.to_string());
    }
    subject
}

impl Signable for CertificateDraft {
    type Issued = IssuedCertificate;

    fn verifies(&self, key: &SigningKey, message: &[u8], signature: &Signature) -> bool {
        has_signed(key.public_key(), message, &signature.to_der())
    }

    /// Not a downstream server's CA: its owner could delay everybody else.
    fn is_urgent(&self) -> bool {
        matches!(self.profile, Profile::SelfSignedCa | Profile::Intermediate)
    }

    fn finish(
        self,
        message: Vec<u8>,
        signature: &Signature,
    ) -> Result<IssuedCertificate, IssueError> {
        self.assemble(&message, &signature.to_der())
    }
}

fn has_signed(key: &PublicKey, message: &[u8], signature: &[u8]) -> bool {
    let algorithm = key.certificate_algorithm();
    key.verify(algorithm, message, signature).is_ok()
}

impl CertificateDraft {
    fn assemble(self, message: &[u8], signature: &[u8]) -> Result<IssuedCertificate, IssueError> {
        let certificate_der =
            assemble_certificate(message, signature).map_err(IssueError::Assemble)?;
        let signed = check_envelope(&certificate_der).map_err(IssueError::Certificate)?;
        assert!(
            signed == message,
            "the certificate has other signed bytes than those that were checked"
        );
        let mut chain = vec![certificate_der.clone()];
        chain.extend(
            self.issuer
                .iter()
                .flat_map(|issuer| issuer.chain.iter().cloned()),
        );
        Ok(IssuedCertificate {
            authority_id: self.authority_id(),
            certificate_der,
            chain,
            facts: self.facts,
            capped: self.capped,
        })
    }
}

impl Prepared<CertificateDraft> {
    /// The same certificate with a plugin's attributes, checked again.
    ///
    /// # Errors
    /// [`IssueError`]; the authority's key was not used.
    pub fn composed(&self, composition: Composition) -> Result<Self, IssueError> {
        let Composition {
            subject,
            mut additions,
            policies,
        } = composition;
        additions.extensions.extend(policies);
        let default = self.draft();
        let name = subject.to_name_der()?;
        let mut message = with_subject(self.message(), &name);
        if default.issuer.is_none() {
            message = message.and_then(|tbs| with_issuer(&tbs, &name));
        }
        let message = message.and_then(|tbs| with_additions(&tbs, &default.facts.id, &additions));
        let message = message.map_err(IssueError::Assemble)?;
        if message.len()
            > self
                .message()
                .len()
                .max(CERTIFICATE_BYTES_MAX - SIGNATURE_BYTES_MAX)
        {
            return Err(IssueError::TooLarge);
        }
        let facts = check_composed_tbs(&message, &default.expected(), Some(&additions));
        let draft = CertificateDraft {
            profile: default.profile.clone(),
            facts: facts.map_err(IssueError::Certificate)?,
            subject,
            issuer: default.issuer.clone(),
            capped: default.capped,
            now: default.now,
        };
        Ok(self.replaced(draft, message))
    }

    /// For an existing CA whose key is not in a [`chancery_hsm::Signer`]: adds a signature over [`Prepared::message`] in X.509 encoding, verifies it and checks the
    /// certificate.
    ///
    /// # Errors
    /// [`IssueError::WrongSignature`], or a failed check. Nothing leaves this node then.
    pub fn complete(self, signature: &[u8]) -> Result<IssuedCertificate, IssueError> {
        let (draft, message, key) = self.into_parts();
        if !has_signed(key.public_key(), &message, signature) {
            return Err(IssueError::WrongSignature(key.reference().clone()));
        }
        draft.assemble(&message, signature)
    }
}
