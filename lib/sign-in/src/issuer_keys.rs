//! Verifies the signatures of one issuer's tokens, for callers with their own rules for claims.

use std::path::Path;
use std::sync::Arc;

use chancery_base::environment::SystemClock;
use chancery_identity::jws::{TokenError, Unverified};

use crate::VerifyError;
use crate::claims::Claims;
use crate::key_cache::{AGE_MAX, KeyCache};
use crate::users::TYPES;

/// The keys of one issuer.
#[derive(Debug)]
pub struct IssuerKeys(Arc<KeyCache>);

impl IssuerKeys {
    /// The keys come from `keys_file`, or else from the issuer, which it does not call yet.
    ///
    /// # Errors
    /// A file cannot be used.
    pub fn new(
        issuer: &str,
        ca_file: Option<&Path>,
        keys_file: Option<&Path>,
    ) -> Result<Self, String> {
        let cache = KeyCache::with_files(issuer, None, ca_file, keys_file, Arc::new(SystemClock))?;
        Ok(Self(Arc::new(cache)))
    }

    /// The claims of a token with a valid signature. None of them is checked.
    ///
    /// # Errors
    /// [`VerifyError::Refused`], [`VerifyError::Unavailable`].
    pub async fn verify(&self, token: &str) -> Result<Claims, VerifyError> {
        let token = Unverified::parse(token)?;
        if !TYPES.iter().any(|t| t.eq_ignore_ascii_case(token.typ())) {
            return Err(TokenError::Type("that of an ID token or an access token").into());
        }
        let keys = self.0.keys_for(&token, AGE_MAX).await;
        Ok(token.verify_by_any(&keys.map_err(VerifyError::Unavailable)?)?)
    }

    /// Fetches the keys if they are missing or old.
    ///
    /// # Errors
    /// The last fetch failed.
    pub async fn refresh(&self) -> Result<(), String> {
        if self.0.is_due() {
            self.0.refresh().await;
        }
        self.0.failure().map_or(Ok(()), Err)
    }
}
