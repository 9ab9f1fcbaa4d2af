//! Signs the SVID of a job whose token is valid.

use std::sync::Arc;
use std::time::Duration;

use chancery_admission::authz::CallDeadline;
use chancery_admission::pacing::Class;
use chancery_admission::signing_queues::SigningQueues;
use chancery_cluster::state_handle::StateHandle;
use chancery_identity::bundle::pem_certificate;
use chancery_identity::id::SpiffeId;
use chancery_issuance::authority::{IssueFailed, Issuer};
use chancery_issuance::signing::{Holder, Job, SvidSigner};
use chancery_raft_store::Actor;
use chancery_raft_store::model::{AuthorityKind, Entry};
use chancery_raft_store::standing::{self, JobStopped};
use serde_json::Value;
use tonic::{Code, Status};

use crate::bundles::{Bundles, federated};
use crate::entries::{Choice, REF_RULE, event_rule};
use crate::request::{Request, Wanted};
use crate::{EntryRules, Platforms};

/// Longest wait in the queue for signatures.
const QUEUE_LIMIT: Duration = Duration::from_secs(10);

/// Issues the SVIDs of jobs.
pub struct Exchange {
    pub(crate) platforms: Platforms,
    pub(crate) state: StateHandle,
    issuer: Issuer,
    signer: SvidSigner,
    queues: SigningQueues,
    bundles: Bundles,
}

impl Exchange {
    /// Signs with the queues and quotas of agents' workloads.
    pub fn new(
        platforms: Platforms,
        state: StateHandle,
        issuer: Issuer,
        signer: SvidSigner,
        queues: SigningQueues,
    ) -> Self {
        Self {
            platforms,
            state,
            issuer,
            signer,
            queues,
            bundles: Bundles::default(),
        }
    }

    /// The response to a request.
    pub(crate) async fn issue(
        &self,
        actor: &Actor,
        job: &Job,
        request: Request,
    ) -> Result<Value, Status> {
        let kind = match &request.wanted {
            Wanted::X509(csr) => {
                let verified = csr.verify_signature();
                verified.map_err(|error| Status::invalid_argument(error.to_string()))?;
                AuthorityKind::X509
            }
            Wanted::Jwt(_) if self.issuer.issues(AuthorityKind::Jwt) => AuthorityKind::Jwt,
            Wanted::Jwt(_) => return Err(Status::invalid_argument("JWT-SVIDs are disabled")),
        };
        let signing = self.signer.begin(actor).await?.ending_by(job.ends_at);
        let entry = self.entry(job, &request.choice).await?;
        self.check_locks(job, &entry)?;
        let path = entry.spiffe_path.as_str();
        let id = SpiffeId::new(self.issuer.trust_domain(), path)
            .map_err(|error| Status::internal(error.to_string()))?;

        let over_quota = "the department of this identity has used its quota of signatures";
        (self.queues.take_signatures(path, 1)).map_err(|status| match status.code() {
            Code::ResourceExhausted => Status::resource_exhausted(over_quota),
            _ => stopped(),
        })?;
        let (lane, deadline) = (self.queues.lane(path), CallDeadline::in_time(QUEUE_LIMIT));
        let admission = (self.queues.of(kind)).admit_in(lane, Class::Workload, 1, deadline)?;
        let slot = admission.slot().await?;
        let (mut certificate, mut token, copy) = (None, None, Arc::clone(&entry));
        match request.wanted {
            Wanted::X509(csr) => {
                let signed = signing.workload_x509(copy, csr.public_key()).await;
                certificate = Some(signed.map_err(not_signed)?);
            }
            Wanted::Jwt(audience) => {
                let signed = signing.workload_jwt(&id, copy, audience).await;
                token = Some(signed.map_err(not_signed)?);
            }
        }
        drop(slot);
        drop(admission);

        let released = signing.finish_if(Holder::Job(job, path), || self.check_again(job, &entry));
        let mut released = released.await.map_err(|status| match status.code() {
            Code::PermissionDenied | Code::FailedPrecondition => stopped(),
            _ => status,
        })?;
        let federated = federated(&self.state.local(), &entry);
        let mut response = self.bundles.of(self.issuer.bundle(), &federated);
        if let Some(svid) = certificate {
            let svid = released.certificate(svid)?;
            let chain: String = svid.chain.iter().map(|der| pem_certificate(der)).collect();
            (response["x509_svid"], response["expires_at"]) =
                (chain.into(), svid.expires_at.into());
        }
        if let Some(svid) = token {
            let svid = released.token(svid)?;
            (response["jwt_svid"], response["expires_at"]) =
                (svid.token.into(), svid.expires_at.into());
        }
        response["spiffe_id"] = id.as_str().into();
        response["hint"] = entry.hint.as_str().into();
        Ok(response)
    }

    /// The entry may have been created on another node a moment ago, so a refusal needs a read barrier.
    async fn entry(&self, job: &Job, choice: &Choice) -> Result<Arc<Entry>, Status> {
        let find = || {
            let (rules, now) = (self.rules(job)?, self.state.expiry_clock());
            rules.find(&self.state.local(), job, choice, now)
        };
        if let Ok(Some(entry)) = find() {
            return Ok(entry);
        }
        self.state.ensure_latest().await?;
        find()?.ok_or_else(|| {
            let chosen = match *choice == Choice::default() {
                true => "",
                false => " with the requested SPIFFE ID or hint",
            };
            let event = job.outsider_event.as_deref();
            let rule = event.map(event_rule);
            let rule = rule.or_else(|| job.may_have_forks_ref.then(|| REF_RULE.to_owned()));
            let rule = rule.map_or(String::new(), |rule| rule + "; ");
            Status::permission_denied(format!(
                "{rule}no entry{chosen} matches the token's selectors: {}",
                job.selector_texts().join(" ")
            ))
        })
    }

    fn check_locks(&self, job: &Job, entry: &Entry) -> Result<(), Status> {
        let (now, directory) = (self.state.own_clock(), self.state.local());
        [job.platform_path.as_str(), entry.spiffe_path.as_str()]
            .into_iter()
            .try_for_each(|path| standing::check_job(&directory, path, job.token_issued_at, now))
            .map_err(|why| match why {
                JobStopped::Locked => stopped(),
                JobStopped::RekeyInProgress => {
                    Status::unavailable("a rekey is in progress; try again")
                }
                JobStopped::Rekeyed => Status::unauthenticated(
                    "the token is refused: its `iat` claim is before a rekey; get a new token",
                ),
            })
    }

    /// Runs after signing.
    fn check_again(&self, job: &Job, entry: &Entry) -> Result<(), Status> {
        self.check_locks(job, entry)?;
        let (rules, now) = (self.rules(job)?, self.state.expiry_clock());
        match rules.still_matches(&self.state.local(), job, entry, now) {
            true => Ok(()),
            false => Err(Status::unavailable(
                "the entry changed while the SVID was being signed; try again",
            )),
        }
    }

    fn rules(&self, job: &Job) -> Result<EntryRules, Status> {
        let rules = self.platforms.rules(&job.platform_path);
        rules.ok_or_else(|| Status::unavailable("the platform was removed from the configuration"))
    }
}

fn not_signed(failed: IssueFailed) -> Status {
    match failed {
        IssueFailed::Department(_) => stopped(),
        failed => failed.into(),
    }
}

/// Names neither the entry nor its department.
fn stopped() -> Status {
    Status::permission_denied(
        "the identity or the platform is locked, or its department may not issue it; `chancery explain -platform` shows why",
    )
}
