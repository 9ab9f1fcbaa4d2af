//! The steps that use a key: creating it with its authority, proving it, and deleting an unused one.

use chancery_conditions::catalogue::authorities::KEY_DELETION_FAILING;
use chancery_hsm::{KeyId, KeyRef, KeySpec, PublicKeyInfo, SignerError};
use chancery_identity::bundle::JwtAuthority;
use chancery_identity::id::SpiffeId;
use chancery_identity::key::PublicKey;
use chancery_identity::x509_svid::Profile;
use chancery_raft_store::command::{
    AbandonKey, AuthorityName, Command, ProveAuthority, RecordAuthority, Refusal,
};
use chancery_raft_store::model::{Authority, AuthorityKind, AuthorityStatus, KeyIntent};

use super::{Driver, StepError};
use crate::authority::commands::jwt_key_id;
use crate::authority::events::log_prepared;
use crate::authority::key_check::KeyError;
use crate::authority::needs::Needs;
use crate::authority::upstream_tasks::{Certified, KeyToCertify, UpstreamTasks};
use crate::issue::{CertificateRequest, Draw, IssueError, IssuedCertificate, prepare_self_signed};

impl Driver {
    /// Cancels an intent, then deletes its key. The order matters: if this node's state is stale, an
    /// authority may already use the key. Returns whether the key is gone.
    pub(super) async fn abandon(&self, slot: &str, epoch: u64) -> Result<bool, StepError> {
        let intent = self.state.local().intent(slot).cloned();
        let slot = slot.to_owned();
        self.write(Command::AbandonKey(AbandonKey { slot, epoch }))
            .await?;
        Ok(match intent.filter(|intent| intent.epoch == epoch) {
            Some(intent) => self.destroy(&intent).await,
            None => false,
        })
    }

    /// Deletes the key of a cancelled intent of this node. Otherwise an upstream CA that refuses
    /// would fill the token with unused keys. Returns whether the key is gone.
    async fn destroy(&self, intent: &KeyIntent) -> bool {
        let Ok(id) = <[u8; KeyId::BYTES]>::try_from(intent.key_id.as_slice()) else {
            return false;
        };
        if intent.node_id != self.state.consensus().me() {
            return false;
        }
        let key = KeyRef {
            id: KeyId::new(id),
            label: intent.key_label.clone(),
        };
        match self.ca_keys.signer().delete(&key).await {
            Ok(()) => {
                tracing::info!(%key, "deleted the unused key of an authority that was not created");
                tracing::warn!(target: "chancery::audit", event = "key_destroyed", caller = "automatic", %key);
                true
            }
            // A plugin cannot delete a key, but its next key replaces this one.
            Err(SignerError::NotFound { .. } | SignerError::PluginLacks { .. }) => true,
            Err(why) => {
                let cause = format!("the unused key {key} cannot be deleted: {why}");
                KEY_DELETION_FAILING.note(&intent.slot, cause);
                tracing::warn!(%key, %why, "unused CA key could not be deleted; run `chancery hsm keys -sweep -yes`");
                false
            }
        }
    }

    /// Creates the key that the log has announced, or uses the one of an interrupted try. Tests it,
    /// has the certificate signed, and records the authority.
    pub(super) async fn make(
        &self,
        kind: AuthorityKind,
        intent: &KeyIntent,
    ) -> Result<(), StepError> {
        let consensus = self.state.consensus();
        consensus.checked_now_ms()?;
        let signer = self.ca_keys.signer();
        let id: [u8; KeyId::BYTES] = intent
            .key_id
            .as_slice()
            .try_into()
            .map_err(|_| KeyError::NoKeyId)?;
        let key = KeyRef {
            id: KeyId::new(id),
            label: intent.key_label.clone(),
        };
        let spec = KeySpec {
            key: key.clone(),
            key_type: match kind {
                AuthorityKind::Jwt | AuthorityKind::Wag | AuthorityKind::Access => {
                    self.settings.jwt_key_type
                }
                AuthorityKind::Wit => self.settings.wit_key_type,
                AuthorityKind::X509 | AuthorityKind::Unspecified => self.settings.key_type,
            },
        };
        if signer.kind().is_plugin() {
            self.ensure_open(intent).await?;
        }
        let public = match self.tested_key(&spec).await {
            Ok(public) => public,
            Err(why) => {
                self.abandon_if_unusable(intent, &why).await?;
                return Err(why.into());
            }
        };
        // The clock may have changed while the key was generated.
        let now = consensus.checked_now_ms()?.div_euclid(1000);
        let mut authority = Authority {
            kind: kind.into(),
            slot: intent.slot.clone(),
            epoch: intent.epoch,
            key_id: intent.key_id.clone(),
            key_label: intent.key_label.clone(),
            key_type: public.key_type.as_str().into(),
            // A try from before a move to an HSM has left its key in a file.
            backend: signer.kind_of(&key).as_str().into(),
            token_serials: signer.token_serials(),
            node_id: if KeyIntent::is_of_one_node(&intent.slot) {
                consensus.me()
            } else {
                0
            },
            public_key: public.spki_der.clone(),
            issued_at: now,
            expires_at: now + self.settings.ttl,
            ..Authority::default()
        };
        match kind {
            AuthorityKind::Jwt
            | AuthorityKind::Wit
            | AuthorityKind::Wag
            | AuthorityKind::Access => {
                authority.id = jwt_key_id(intent);
                // The same expiry at each try, unless that costs much of its lifetime.
                if (now - intent.recorded_at).abs() <= self.settings.ttl / 4 {
                    authority.expires_at = intent.recorded_at + self.settings.ttl;
                }
                if let Some(upstream_tasks) = self.upstream_tasks() {
                    publish(upstream_tasks, &authority).await?;
                }
            }
            AuthorityKind::X509 | AuthorityKind::Unspecified => match self.upstream_tasks() {
                Some(upstream_tasks) => {
                    self.certified(upstream_tasks, &key, &mut authority).await?;
                    // An upstream CA in a file takes its dates from this node's clock.
                    consensus.checked_now_ms()?;
                }
                None => {
                    let made = self.certificate(&key, &public, now).await?;
                    authority.id = made.authority_id;
                    authority.issued_at = made.facts.not_before;
                    authority.expires_at = made.facts.not_after;
                    authority.certificate = made.certificate_der;
                }
            },
        }
        self.write(Command::RecordAuthority(RecordAuthority {
            authority: Some(authority.clone()),
        }))
        .await?;
        self.ca_keys.set_usable(&authority.id);
        log_prepared(&authority);
        Ok(())
    }

    /// Generates a key, or finds that of an interrupted try, and signs with it once.
    pub(super) async fn tested_key(&self, spec: &KeySpec) -> Result<PublicKeyInfo, KeyError> {
        let signer = self.ca_keys.signer();
        let public = match signer.generate(spec).await {
            Err(SignerError::AlreadyExists { .. }) => signer.public_key(&spec.key).await?,
            generated => generated?,
        };
        self.ca_keys.try_key(&spec.key, &public).await?;
        Ok(public)
    }

    /// Cancels an intent whose key will never work, so that the next plan announces another key.
    async fn abandon_if_unusable(
        &self,
        intent: &KeyIntent,
        why: &KeyError,
    ) -> Result<(), StepError> {
        let now = self.state.consensus().clock().boottime();
        if self.unusable_keys.should_abandon(&intent.slot, why, now) {
            let is_deleted = self.abandon(&intent.slot, intent.epoch).await?;
            self.unusable_keys.abandoned(&intent.slot, is_deleted, now);
            tracing::warn!(key_label = intent.key_label, %why, "abandoned an unusable key for a new authority");
        }
        Ok(())
    }

    /// Checks with a quorum that an intent is still open. A plugin replaces a key when it generates
    /// one, and after the intent has closed, that key may belong to an authority.
    async fn ensure_open(&self, intent: &KeyIntent) -> Result<(), StepError> {
        let latest = self.state.ensure_latest().await;
        latest.map_err(|why| StepError::NoQuorum(why.message().to_owned()))?;
        match self.state.local().intent(&intent.slot) == Some(intent) {
            true => Ok(()),
            false => Err(StepError::Refused(Refusal::Conflict)),
        }
    }

    /// Gets the certificate of a new X.509 authority from the upstream CA.
    async fn certified(
        &self,
        upstream_tasks: &UpstreamTasks,
        key: &KeyRef,
        authority: &mut Authority,
    ) -> Result<(), StepError> {
        let public_key =
            PublicKey::from_spki_der(&authority.public_key).map_err(IssueError::AuthorityKey)?;
        let certified = upstream_tasks
            .certify(&self.to_certify(key, &public_key))
            .await?;
        if self.ca_keys.is_ordered(&authority.slot, authority.epoch) {
            self.check_choice(&certified).map_err(StepError::Unfit)?;
        }
        certified.fill(authority);
        Ok(())
    }

    pub(super) fn to_certify<'a>(
        &'a self,
        key: &'a KeyRef,
        public_key: &'a PublicKey,
    ) -> KeyToCertify<'a> {
        KeyToCertify {
            state: &self.state,
            trust_domain: &self.settings.trust_domain,
            signer: &**self.ca_keys.signer(),
            composers: &self.composers,
            key,
            public_key,
            subject: self.settings.subject.clone(),
            ttl: self.settings.ttl,
        }
    }

    /// Checks a chain that an administrator chose, and returns warnings. If the active chain does not fit
    /// either, a rotation must stay possible.
    pub(super) fn check_choice(&self, certified: &Certified) -> Result<Vec<String>, String> {
        let needs = Needs::of(&self.state, &self.ca_keys, &certified.svid_subject);
        let (mut refusals, warnings) = needs.check(&certified.limits);
        if refusals.is_empty() {
            refusals.extend(certified.failed_trial.clone());
        }
        let runs_unfit = || {
            self.state.local().chain_limits().any(|(a, limits)| {
                a.status() == AuthorityStatus::Active && !needs.check(&limits).0.is_empty()
            })
        };
        match refusals.is_empty() || runs_unfit() {
            true => Ok([refusals, warnings].concat()),
            false => Err(refusals.join("; ")),
        }
    }

    /// The self-signed certificate of a new X.509 authority.
    async fn certificate(
        &self,
        key: &KeyRef,
        public: &PublicKeyInfo,
        now: i64,
    ) -> Result<IssuedCertificate, StepError> {
        let id = SpiffeId::of_trust_domain(&self.settings.trust_domain);
        let public_key =
            PublicKey::from_spki_der(&public.spki_der).map_err(IssueError::AuthorityKey)?;
        let request = CertificateRequest {
            profile: Profile::SelfSignedCa,
            id: &id,
            public_key: &public_key,
            subject: self.settings.subject.clone(),
            ttl_seconds: self.settings.ttl,
        };
        let draw = Draw {
            now,
            ..Draw::new(&**self.state.consensus().clock())
        };
        let prepared = prepare_self_signed(key.clone(), request, &draw)?;
        let prepared = self.composers.certificate(prepared).await?;
        Ok(prepared.sign(&**self.ca_keys.signer()).await?)
    }

    pub(super) async fn prove(&self, kind: AuthorityKind, id: &str) -> Result<(), StepError> {
        let me = self.state.consensus().me();
        let authorities = self.state.local().authorities(kind);
        // `key_copies` fetches a missing copy, and reports that.
        let Some(authority) = authorities
            .iter()
            .find(|a| a.id == id && !self.ca_keys.lacks_copy(a))
        else {
            return Ok(());
        };
        if !self.ca_keys.asks_others(authority) {
            let (key, public) = self.ca_keys.find_key(authority).await?;
            self.ca_keys.try_key(&key, &public).await?;
            self.ca_keys.set_usable(id);
        }
        // The proof must be for what will sign: the intermediate, if intermediates sign.
        let mode = self.ca_keys.mode(self.state.local().cluster());
        let now = self.state.own_clock();
        if !self.ca_keys.can_sign(authority, mode, now) {
            self.ca_keys
                .intermediates()
                .certify(&self.ca_keys, &self.state, authority)
                .await
                .map_err(StepError::Intermediate)?;
        }
        if !authority.proved_by.contains(&me) {
            let name = AuthorityName {
                kind: kind.into(),
                id: id.to_owned(),
            };
            self.write(Command::ProveAuthority(ProveAuthority {
                authority: Some(name),
                node_id: me,
                with_intermediate: self.ca_keys.intermediates().of(id, now).is_some(),
            }))
            .await?;
        }
        Ok(())
    }
}

/// Publishes a key upstream before it signs anything.
async fn publish(upstream_tasks: &UpstreamTasks, authority: &Authority) -> Result<(), StepError> {
    let (id, end) = (authority.id.clone(), authority.expires_at);
    let key = JwtAuthority::new(&authority.public_key, id, end, false)?;
    Ok(upstream_tasks.publish(authority.kind(), &key).await?)
}
