//! Issues the access tokens of the token endpoint, with the checks and quotas of a renewal.

use std::net::SocketAddr;
use std::time::Duration;

use chancery_admission::authz::CallDeadline;
use chancery_oauth::{AccessToken, Exchange, Grant, Refusal, TokenRequest};
use chancery_raft_store::Actor;
use chancery_raft_store::model::Swarm;

use super::{How, Key, MinterService, Principal, Server, rights};

/// Longest wait in the signing queue.
const WAIT_MAX: Duration = Duration::from_secs(5);

#[tonic::async_trait]
impl Exchange for MinterService {
    async fn exchange(
        &self,
        grant: Grant,
        request: &TokenRequest,
        from: Option<SocketAddr>,
    ) -> Result<AccessToken, Refusal> {
        let deadline = CallDeadline::in_time(WAIT_MAX);
        let (id, swarm) = (&grant.member.id, &grant.member.membership.name);
        let actor = Actor {
            is_restricted: true,
            id: id.to_string(),
            method: "POST /token".to_owned(),
            address: from.map(|from| from.to_string()).unwrap_or_default(),
            ..Actor::default()
        };
        let caller = Principal::Agent(Box::new(grant.member.clone()));
        let signing = self.signer.begin(&actor).await?;
        let plan = |swarm: &Swarm, server: Server<'_>| rights::exchange(swarm, &grant, server.now);
        let mut approved = self.approve(&caller, &actor, swarm, plan).await?;
        rights::narrow(&mut approved.plan, request).inspect_err(|refusal| {
            self.audit.swarm_denied(&actor, swarm, refusal.text());
        })?;

        let (now, identities) = (approved.now, vec![(id.clone(), Key::default())]);
        let mut issued = self
            .issue(
                signing,
                &caller,
                approved,
                identities,
                How::Exchanged,
                deadline,
            )
            .await?;
        let identity = issued
            .identities
            .pop()
            .ok_or_else(|| Refusal::Unavailable("nothing was signed".into()))?;
        Ok(AccessToken {
            token: identity.access_token,
            expires_in: identity.expires_at - now,
            scopes: issued.scopes,
        })
    }
}
