//! Authorities that an offline CA certifies: the signing request, and the certificate that an
//! administrator brings back.
//!
//! A request can be created under any upstream, so that the configuration changes only after the ceremony.

use std::time::Duration;

use chancery_base::environment::next_tick;
use chancery_base::errors::chain;
use chancery_conditions::catalogue::authorities::{CERTIFICATE_OVERDUE, CERTIFICATE_WANTED};
use chancery_hsm::{KeyId, KeyRef, KeySpec};
use chancery_identity::bundle::Bundle;
use chancery_identity::key::PublicKey;
use chancery_identity::pki::{Certificate, ChainError, Name, chains, defect};
use chancery_raft_store::command::{Actor, Command, RecordAuthority, SetSigningRequest};
use chancery_raft_store::model::{
    Authority, AuthorityKind, AuthorityScope, AuthorityStatus, KeyIntent, SigningRequest,
};
use chancery_telemetry::rfc3339;
use tonic::Status;

use super::{Driver, StepError};
use crate::authority::commands::{begin_key, needs_key};
use crate::authority::key_check::KeyError;
use crate::authority::plan::{activate_at, has_own_roots, request_at};
use crate::authority::upstream_tasks::{UpstreamTasks, judge};
use crate::issue::IssueError;
use crate::upstream::Minted;

const INTERVAL: Duration = Duration::from_secs(1);
/// Range of the pause after a failed creation, which may have left a key in the token.
const RETRY_PAUSE: Duration = Duration::from_secs(60);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(21600);
/// Seconds for which another node may generate the key.
const PATIENCE: i64 = 90;
const CERTIFICATES_MAX: usize = 32;

impl Driver {
    pub(super) fn offline_ca(&self) -> Option<&UpstreamTasks> {
        self.upstream_tasks
            .as_ref()
            .filter(|tasks| tasks.is_offline())
    }

    /// Creates the next request when it is due, and reports that. Never returns.
    pub async fn keep_request(self) {
        let (mut failure, mut retry_at) = (String::new(), tokio::time::Instant::now());
        let mut pause = RETRY_PAUSE;
        loop {
            next_tick(INTERVAL).await;
            let wanted = self.offline_ca().and_then(|_| self.wanted());
            if self.state.local().signing_request().is_some() {
                failure.clear();
                pause = RETRY_PAUSE;
            } else if self.state.consensus().is_leader() && retry_at <= tokio::time::Instant::now()
            {
                let done = match wanted {
                    Some(_) if self.ca_keys.signer().health().usable => {
                        self.request(&Actor::automatic()).await.map(drop)
                    }
                    _ => {
                        let _alone = self.requesting.lock().await;
                        self.close_interrupted().await.map(drop)
                    }
                };
                if let Err(error) = done {
                    failure = format!("; the request cannot be created: {}", error.message());
                    retry_at = tokio::time::Instant::now() + pause;
                    pause = RETRY_PAUSE_MAX.min(2 * pause);
                }
            }
            for (kind, is_for_overdue) in
                [(&CERTIFICATE_WANTED, false), (&CERTIFICATE_OVERDUE, true)]
            {
                let cause = wanted
                    .as_ref()
                    .filter(|(_, is_overdue)| *is_overdue == is_for_overdue);
                kind.set("", cause.map(|(cause, _)| format!("{cause}{failure}")));
            }
        }
    }

    /// Why a certificate is needed, and whether it is overdue.
    fn wanted(&self) -> Option<(String, bool)> {
        self.state.age()?;
        let now = self
            .state
            .consensus()
            .checked_now_ms()
            .ok()?
            .div_euclid(1_000);
        let authorities = self.state.local().authorities(AuthorityKind::X509);
        if has_own_roots(authorities.iter().map(|a| &**a)) {
            return Some((
                "the cluster signs with its own roots until the offline CA has certified a key"
                    .into(),
                false,
            ));
        }
        let usable = authorities.iter().filter(|a| {
            needs_key(a) && a.has_upstream_root() && !a.upstream_tainted && !a.is_to_be_replaced()
        });
        let Some(last) = usable.max_by_key(|a| a.expires_at) else {
            return Some((
                "the cluster waits for a certificate from the offline CA".into(),
                true,
            ));
        };
        let (wanted_at, overdue_at) = request_at(last);
        let cause = format!(
            "the last certificate from the upstream CA expires at {}",
            rfc3339(last.expires_at)
        );
        (now >= wanted_at || last.certified_at == 0).then_some((cause, now >= overdue_at))
    }

    /// The waiting request (DER). Creates it with a new key if there is none.
    ///
    /// # Errors
    /// Nodes do not share keys, or the key or the quorum is unavailable.
    pub async fn request(&self, actor: &Actor) -> Result<Vec<u8>, Status> {
        let _alone = self.requesting.lock().await;
        self.state.ensure_latest().await?;
        let intent = loop {
            if let Some((_, request)) = self.state.local().signing_request() {
                return Ok(request.csr.clone());
            }
            self.check_shared()?;
            if self.close_interrupted().await? {
                let epoch = self.intent().epoch + 1;
                let begin = begin_key(&self.state, &self.ca_keys, SigningRequest::SLOT, epoch);
                if self.state.write(actor, begin).await?.accepted().is_ok() {
                    // Another node takes over if this one stalls.
                    let intent = self.intent();
                    if (intent.epoch, intent.node_id) == (epoch, self.state.consensus().me()) {
                        break intent;
                    }
                }
            }
            tokio::time::sleep(INTERVAL / 4).await;
        };
        let request = self
            .create_request(&intent)
            .await
            .map_err(|e| Status::unavailable(chain(&e)))?;
        let command = SetSigningRequest {
            epoch: intent.epoch,
            request: Some(request.clone()),
        };
        self.commit(actor, Command::SetSigningRequest(command))
            .await?;
        Ok(request.csr)
    }

    /// Another request for the waiting key, with a subject in OpenSSL's form. It need not be stored,
    /// because `certify` compares only the key.
    ///
    /// # Errors
    /// The subject is invalid, or as [`Self::request`].
    pub async fn request_as(&self, actor: &Actor, subject: &str) -> Result<Vec<u8>, Status> {
        let invalid = |why| Status::invalid_argument(format!("invalid subject: {why}"));
        let mut name = Name::from_openssl(subject).map_err(invalid)?;
        self.request(actor).await?;
        self.check_shared()?;
        let intent = self.intent();
        let gone = || Status::aborted("the request has changed meanwhile; try again");
        let waiting = intent.request.as_ref().ok_or_else(gone)?;
        if name.common_name().is_empty() {
            let whole = format!("{subject}/CN={}", self.common_name(&intent));
            name = Name::from_openssl(&whole).map_err(invalid)?;
        }
        let roots = self.known_roots().await;
        if roots.iter().any(|root| *root.subject() == name) {
            return Err(invalid("it is the root's own; change or omit CN".into()));
        }
        let key = key_of(&intent).map_err(|e| unfit(&e))?;
        let found = self.ca_keys.signer().expect_key(&key).await;
        found.map_err(|e| Status::unavailable(chain(&e)))?;
        let signed = self.sign_request(&intent, &waiting.public_key, Some(name));
        signed.await.map_err(|e| unfit(&e))
    }

    /// Gives up the waiting key.
    ///
    /// # Errors
    /// There is none, or no quorum.
    pub async fn cancel_request(&self, actor: &Actor) -> Result<(), Status> {
        self.state.ensure_latest().await?;
        let KeyIntent { epoch, request, .. } = self.intent();
        request.ok_or_else(|| Status::not_found("there is no signing request"))?;
        self.commit(
            actor,
            Command::SetSigningRequest(SetSigningRequest {
                epoch,
                request: None,
            }),
        )
        .await
    }

    /// Makes the waiting key the prepared authority. `certificates` are DER, in any order. Also returns warnings.
    ///
    /// # Errors
    /// Why the certificate cannot be used. The key then continues to wait.
    pub async fn certify(
        &self,
        actor: &Actor,
        certificates: &[Vec<u8>],
    ) -> Result<(Authority, Vec<String>), Status> {
        let tasks = self.offline_ca().ok_or_else(|| Status::failed_precondition(
            "first set upstream.authority = \"manual\" and upstream.manual.bundle_file_path on every node, and restart them",
        ))?;
        let parsed = parse(certificates).map_err(Status::invalid_argument)?;
        self.state.ensure_latest().await?;
        self.check_shared()?;
        let (intent, mut current) = (
            self.intent(),
            self.state.local().authorities(AuthorityKind::X509),
        );
        current.retain(|a| needs_key(a));
        let Some(own) = parsed
            .iter()
            .find(|c| intent.request.iter().any(|r| r.public_key == c.spki_der()))
        else {
            let done = current
                .iter()
                .find(|a| a.certified_at != 0 && certificates.contains(&a.certificate));
            return done.map(|a| ((**a).clone(), vec!["this certificate was recorded before".into()])).ok_or_else(|| Status::failed_precondition(
                "no certificate in the file is for the waiting key; have the CA sign the output of `chancery localauthority x509 request`",
            ));
        };
        let now = self.state.own_clock();
        let from = now.max(own.not_before());
        let mut warnings = check_dates(own, &current, now)?;
        let bundle = tasks
            .upstream()
            .configured_roots()
            .await
            .map_err(|e| unfit(&e))?;
        let minted = Minted {
            chain: path(own, &parsed, &bundle, from).map_err(Status::failed_precondition)?,
            bundle,
        };
        let (key, signer) = (
            key_of(&intent).map_err(|e| unfit(&e))?,
            self.ca_keys.signer(),
        );
        let found = signer
            .expect_key(&key)
            .await
            .map_err(|e| Status::unavailable(chain(&e)))?;
        let public_key = PublicKey::from_spki_der(&found.spki_der).map_err(|e| unfit(&e))?;
        let certified = judge(&self.to_certify(&key, &public_key), &minted, from)
            .await
            .map_err(|e| unfit(&e))?;
        warnings.extend(
            self.check_choice(&certified)
                .map_err(|why| unfit(&StepError::Unfit(why)))?,
        );
        warnings.extend(self.state.local().entries_after(0).find_map(|entry| {
            let why = entry
                .dns_names
                .iter()
                .find_map(|name| certified.limits.check_dns_name(name))?;
            Some(format!("entry {}: {why}", entry.id))
        }));
        let mut authority = Authority {
            key_type: found.key_type.as_str().into(),
            backend: signer.kind().as_str().into(),
            token_serials: signer.token_serials(),
            public_key: found.spki_der,
            ..Authority::default()
        };
        certified.fill(&mut authority);
        tasks
            .record_bundle(&self.state, &minted.bundle)
            .await
            .map_err(|e| Status::unavailable(chain(&e)))?;
        self.commit(
            actor,
            Command::CertifyAuthority(RecordAuthority {
                authority: Some(authority.clone()),
            }),
        )
        .await?;
        Ok((authority, warnings))
    }

    /// Until when (Unix seconds) the active authority signs instead of this one.
    pub fn spare_until(&self, id: &str) -> Option<i64> {
        let now = self.state.own_clock();
        self.state
            .local()
            .authorities_of(AuthorityKind::X509)
            .filter(|a| {
                a.status() == AuthorityStatus::Active
                    && a.has_upstream_root()
                    && !a.upstream_tainted
                    && !a.is_to_be_replaced()
                    && a.id != id
            })
            .map(|a| activate_at(a))
            .find(|at| *at > now)
    }

    fn intent(&self) -> KeyIntent {
        self.state
            .local()
            .intent(SigningRequest::SLOT)
            .cloned()
            .unwrap_or_default()
    }

    fn check_shared(&self) -> Result<(), Status> {
        let scope = self.state.local().cluster().authority_scope();
        match self.ca_keys.has_token()
            && matches!(scope, AuthorityScope::Shared | AuthorityScope::Unspecified)
        {
            true => Ok(()),
            false => Err(Status::failed_precondition(
                "an offline CA certifies one key for all nodes, so it needs an HSM that they share; see \
                 docs/guides/keys.md#move-to-an-hsm. If the cluster has one, ask a node that uses it, and first run \
                 `chancery localauthority migrate shared` if nodes have their own keys",
            )),
        }
    }

    /// Closes the intent of an interrupted creation; `false` while another node works on it. The caller
    /// holds `requesting`.
    async fn close_interrupted(&self) -> Result<bool, Status> {
        let KeyIntent {
            slot,
            epoch,
            node_id,
            recorded_at,
            ..
        } = self.intent();
        if node_id == 0 {
            return Ok(true);
        }
        let is_at_work =
            node_id != self.state.consensus().me() && self.members.answering().contains(&node_id);
        if is_at_work && self.state.own_clock() - recorded_at < PATIENCE {
            return Ok(false);
        }
        self.abandon(&slot, epoch)
            .await
            .map_err(|e| Status::unavailable(chain(&e)))?;
        Ok(true)
    }

    async fn create_request(&self, intent: &KeyIntent) -> Result<SigningRequest, StepError> {
        let spec = KeySpec {
            key: key_of(intent)?,
            key_type: self.settings.key_type,
        };
        let public_key = self.tested_key(&spec).await?.spki_der;
        let csr = self.sign_request(intent, &public_key, None).await?;
        Ok(SigningRequest { csr, public_key })
    }

    async fn sign_request(
        &self,
        intent: &KeyIntent,
        spki: &[u8],
        subject: Option<Name>,
    ) -> Result<Vec<u8>, StepError> {
        let key = key_of(intent)?;
        let public_key = PublicKey::from_spki_der(spki).map_err(IssueError::AuthorityKey)?;
        let mut asked = self.to_certify(&key, &public_key);
        let name = self.common_name(intent);
        asked.subject.common_name.get_or_insert(name);
        let prepared = asked.request().await?;
        let configured = Name::parse(&prepared.draft().subject().to_name_der()?);
        let subject = subject.unwrap_or(configured.map_err(IssueError::Assemble)?);
        let der = subject.to_der_like(&self.known_roots().await);
        Ok(prepared.renamed(&der)?.sign(asked.signer).await?)
    }

    /// Most CAs require a common name of at most 64 characters, and drop the serial number. The random
    /// key ID keeps the name apart from those of other clusters with the same trust domain.
    fn common_name(&self, intent: &KeyIntent) -> String {
        let trust_domain = self.settings.trust_domain.as_str();
        let key_id = hex::encode(&intent.key_id);
        format!("{trust_domain:.40} SPIFFE CA {key_id:.12}")
    }

    /// Empty if the configuration names no readable file yet; a request does not need one.
    async fn known_roots(&self) -> Vec<Certificate> {
        let Some(tasks) = &self.upstream_tasks else {
            return Vec::new();
        };
        let bundle = tasks.upstream().configured_roots().await;
        bundle.as_ref().map(roots_of).unwrap_or_default()
    }

    async fn commit(&self, actor: &Actor, command: Command) -> Result<(), Status> {
        self.state.write(actor, command).await?.accepted().map(drop).map_err(|refusal| Status::aborted(format!(
            "the request has changed meanwhile, or the certificate has a tainted root or the key ID of another authority ({refusal:?})"
        )))
    }
}

fn unfit(error: &(dyn std::error::Error + 'static)) -> Status {
    Status::failed_precondition(chain(error))
}

fn key_of(intent: &KeyIntent) -> Result<KeyRef, KeyError> {
    let id = KeyId::try_from(&intent.key_id[..]).map_err(|_| KeyError::NoKeyId)?;
    Ok(KeyRef {
        id,
        label: intent.key_label.clone(),
    })
}

fn parse(certificates: &[Vec<u8>]) -> Result<Vec<Certificate>, String> {
    if !(1..=CERTIFICATES_MAX).contains(&certificates.len()) {
        return Err(format!(
            "the chain must have 1 to {CERTIFICATES_MAX} certificates"
        ));
    }
    certificates
        .iter()
        .map(|der| {
            Certificate::parse(der).map_err(|e| defect(der).unwrap_or_else(|| e.to_string()))
        })
        .collect()
}

/// Refuses a certificate that would leave a time without an authority. Returns warnings.
fn check_dates(
    own: &Certificate,
    current: &[std::sync::Arc<Authority>],
    now: i64,
) -> Result<Vec<String>, Status> {
    let begins = format!(
        "the certificate becomes valid only at {}",
        rfc3339(own.not_before())
    );
    let mut warnings = Vec::from_iter((own.not_before() > now).then(|| begins.clone()));
    for other in current {
        if other.status() == AuthorityStatus::Prepared {
            warnings.push(format!("it replaces the prepared authority {}", other.id));
        } else if (now..own.not_before()).contains(&other.expires_at) {
            return Err(Status::failed_precondition(format!(
                "{begins}, after the active authority has expired; repeat this command then"
            )));
        }
    }
    Ok(warnings)
}

fn roots_of(bundle: &Bundle) -> Vec<Certificate> {
    let roots = bundle.x509_authorities.iter();
    roots.flat_map(|c| Certificate::parse(c.der())).collect()
}

/// `own` and the CAs above it, without the root.
fn path(
    own: &Certificate,
    others: &[Certificate],
    bundle: &Bundle,
    at: i64,
) -> Result<Vec<Vec<u8>>, String> {
    let roots = roots_of(bundle);
    let paths = chains(own, others, &roots, at).map_err(|error| {
        others.iter().find_map(|c| defect(c.der())).unwrap_or_else(|| match error {
            ChainError::UnknownAuthority { .. } => format!(
                "{error}; the file needs every CA below the root, and the root must be in upstream.manual.bundle_file_path"
            ),
            ChainError::NameConstraint => "the name constraints of a CA do not permit a name of the certificate".to_owned(),
            other => other.to_string(),
        })
    })?;
    let path = paths
        .first()
        .map_or(&[][..], |path| &path[..path.len() - 1]);
    Ok(path.iter().map(|c| c.der().to_vec()).collect())
}
