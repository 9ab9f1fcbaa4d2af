//! The certificate of a listener whose clients verify a DNS name.

use chancery_identity::id::SpiffeId;
use chancery_identity::key::PublicKey;
use chancery_transport::ServerIdentity;
use zeroize::Zeroizing;

use super::{earlier, find, tls_identity};
use crate::authority::{IssueFailed, Issuer, Mint};
use crate::issue::Subject;

/// A new P-256 key: the public key, and the private one as PKCS#8 DER.
///
/// # Errors
/// The cryptography has failed.
pub fn generate_key() -> Result<(PublicKey, Zeroizing<Vec<u8>>), IssueFailed> {
    let bad = |e: &dyn std::fmt::Display| IssueFailed::Invalid(format!("server key: {e}"));
    let pair = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(|e| bad(&e))?;
    let spki = rcgen::PublicKeyData::subject_public_key_info(&pair);
    let public = PublicKey::from_spki_der(&spki).map_err(|e| bad(&e))?;
    Ok((public, Zeroizing::new(pair.serialize_der())))
}

impl Issuer {
    /// Signs it with the authority of the server SVID, and for as long. So a client that has missed a new root still
    /// connects, and a rotation that waits for the server SVID covers this certificate too. Returns it with its expiry
    /// in Unix seconds.
    ///
    /// # Errors
    /// There is no server SVID, the limits of the department or the upstream CA refuse it, or signing has failed.
    pub async fn sign_listener_svid(
        &self,
        id: &SpiffeId,
        dns_names: &[String],
    ) -> Result<(ServerIdentity, i64), IssueFailed> {
        let none = || IssueFailed::NoAuthority("X.509");
        let current = self.server_svid().get().ok_or_else(none)?;
        let authority = find(&self.state().local(), &current.source.authority_id).cloned();
        let authority = authority.ok_or_else(none)?;
        let ca = match self.svid_authority().is_some_and(|a| a.id == authority.id) {
            true => None,
            false => Some(
                self.earlier_ca(&authority, earlier::margin(&authority))
                    .await?,
            ),
        };
        let (public_key, private_key) = generate_key()?;
        let mint = Mint {
            id,
            public_key: &public_key,
            dns_names: dns_names.to_vec(),
            subject: Subject::of_svids(),
            ttl: i32::try_from(current.not_after - current.made_at).unwrap_or(i32::MAX),
        };
        let svid = self.mint_x509_by(ca, mint).await?;
        let identity = tls_identity(&svid.chain, &private_key).map_err(IssueFailed::Invalid)?;
        Ok((identity, svid.expires_at))
    }
}
