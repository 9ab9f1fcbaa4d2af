//! Attaches again with the key of an SVID that has expired or is refused.

use chancery_api::chancery::returns::v1::ReportMemberRequest;
use chancery_api::chancery::returns::v1::returns_client::ReturnsClient;
use chancery_client::attest::{AttestError, last_svid};
use chancery_client::lasting_key::{self, LastingKey};
use chancery_client::state::State;
use chancery_client::tls::Credential as _;
use chancery_client::{locks, missed_roots, servers};
use chancery_raft_store::apply::hidden_token;
use tonic::Status;

use super::{Direct, Enrolment, identity, tls, unusable};
use crate::upstream::{Proof, UpstreamError};

impl Direct {
    /// The agent's state, also if its SVID has expired.
    pub(super) fn last_state(&self) -> Option<&State> {
        self.agent.as_ref().or(self.expired.as_ref())
    }

    /// Tries the last SVID first, so that the node does not use up another node's token.
    pub(super) async fn return_or_attest(&mut self) -> Result<(), UpstreamError> {
        if self.last_state().is_none_or(|last| last.reattestable) {
            return self.attest().await;
        }
        let Err(refusal) = self.try_return().await? else {
            return Ok(());
        };
        if matches!(&refusal, AttestError::Call(status) if self.waits_for_unlock(status)) {
            return Err(UpstreamError::Refused(refusal.to_string()));
        }
        self.attest().await.map_err(|error| match error {
            UpstreamError::Refused(why) | UpstreamError::Unusable(why) => {
                UpstreamError::Refused(format!("{refusal}; {why}"))
            }
            error => error,
        })
    }

    /// A locked node must not try the spare tokens of its enrolment. Right after an unlock one would work, and
    /// the node would have a second agent that the next lock misses. A new enrolment is tried, unless it is for
    /// other members.
    pub(super) fn waits_for_unlock(&self, refusal: &Status) -> bool {
        let (Proof::Enrolment(path), Some(last)) = (&self.proof, self.last_state()) else {
            return false;
        };
        locks::is_host_locked(refusal)
            && Enrolment::read(path).is_ok_and(|enrolment| {
                !enrolment.is_for((self.local_cluster)().node_id)
                    || (0..enrolment.nodes).any(|number| {
                        last.svid
                            .id
                            .ends_with(&hidden_token(&enrolment.join_token(number)))
                    })
            })
    }

    /// The inner error is a refusal by the parent.
    pub(super) async fn try_return(&mut self) -> Result<Result<(), AttestError>, UpstreamError> {
        let last = self
            .last_state()
            .ok_or_else(|| unusable("this node has not attested"))?;
        let members = last.members.clone();
        let proof = identity(&last.svid).certified_key().map_err(tls)?;
        let key = self.next_key(&last.svid).map_err(unusable)?;
        let servers = self.begin_attestation()?;
        match last_svid::attest(
            &servers,
            proof,
            LastingKey::load(&self.store),
            key,
            &self.keeper.trust_domain,
        )
        .await
        {
            Err(refusal) if last_svid::is_refusal(&refusal) => Ok(Err(refusal)),
            returned => {
                let next = State {
                    members,
                    ..self.end_attestation(returned)?
                };
                self.save_and_use(next).map(Ok)
            }
        }
    }

    /// Trusts the parent's current roots, if it has replaced the known ones and can prove that.
    pub(super) async fn fetch_missed_roots(&mut self) -> Result<(), UpstreamError> {
        let Some(last) = self.last_state() else {
            return Ok(());
        };
        let known = self.keeper.trust(last.roots.clone());
        let Some(roots) = missed_roots::fetch(&self.servers, known, &last.svid).await else {
            return Ok(());
        };
        self.adopt_roots(roots)
    }

    /// Sends this node's id, by which the parent learns of its removal later, and its lasting key.
    pub(super) async fn report_member(&mut self) {
        let local = (self.local_cluster)();
        if self.is_reported || local.member_of.is_empty() {
            return;
        }
        let request = ReportMemberRequest {
            cluster_id: local.member_of,
            node_id: local.node_id,
            past_cluster_ids: local.past_cluster_ids,
        };
        let reported = self.servers.call(|channel| {
            let request = servers::request(request.clone());
            async move { ReturnsClient::new(channel).report_member(request).await }
        });
        // A parent that does not know returns is asked again after the next renewal.
        let reported = reported.await;
        let id = self.agent.as_ref().map_or("", |agent| &agent.svid.id);
        let registered = lasting_key::read_window(&self.servers, Some(&self.store), id).await;
        self.is_reported = ![reported.err(), registered.err()]
            .iter()
            .flatten()
            .any(servers::is_temporary);
    }
}
