//! Stores each key of the node's agent before the parent relies on it.

use chancery_client::credentials::{self, KeyAndCsr, Svid};
use chancery_client::state::State;

use super::{Direct, unusable};
use crate::upstream::UpstreamError;

impl Direct {
    /// The key of an earlier attempt with this token, or a new one. The parent accepts a used token
    /// only with the key that used it.
    pub(super) fn key_for_token(&self, token: &str) -> Result<KeyAndCsr, UpstreamError> {
        let saved = self.store.token_key(token).map_err(unusable)?;
        if let Some(key) = saved.and_then(|key| credentials::reuse(&key).ok()) {
            return Ok(key);
        }
        let key = credentials::generate().map_err(unusable)?;
        self.store
            .save_token_key(token, &key.key)
            .map_err(unusable)?;
        Ok(key)
    }

    /// The key for the SVID after `last`: the same one while a new one cannot be stored.
    pub(super) fn next_key(&self, last: &Svid) -> Result<KeyAndCsr, rcgen::Error> {
        match self.keeps_key || self.is_unsaved {
            true => credentials::reuse(&last.key),
            false => credentials::generate(),
        }
    }

    /// Uses a renewed SVID only if its key is stored, because its first use ends the previous key.
    pub(super) fn save_and_use(&mut self, next: State) -> Result<(), UpstreamError> {
        let is_new_key = self
            .last_state()
            .is_none_or(|last| last.svid.key != next.svid.key);
        if is_new_key && let Err(error) = self.store.save(&next) {
            self.keeps_key = true;
            self.is_unsaved = true;
            return Err(unusable(format!(
                "cannot store a new key, so the stored one is kept: {error}"
            )));
        }
        self.keeps_key = false;
        self.become_agent(next)?;
        if !is_new_key {
            self.save();
        }
        Ok(())
    }
}
