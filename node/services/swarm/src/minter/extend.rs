//! Extends an agent with a fresh token of its user. That takes three parties: the minter by its connection,
//! the agent by its proof, and the user by the token.

use chancery_admission::call::deadline;
use chancery_api::chancery::swarm::v1 as api;
use chancery_identity::swarm::{RENEW_METHOD, revoked_with};
use chancery_identity::wpt::request_hash;
use chancery_raft_store::model::Swarm;
use chancery_raft_store::standing;
use prost::Message as _;
use tonic::{Request, Status};

use super::{How, MinterService, Principal, Server, renewed_key, rights};

impl MinterService {
    pub(super) async fn extend_agent(
        &self,
        mut request: Request<api::ExtendRequest>,
    ) -> Result<api::MintResponse, Status> {
        let minter = self.minter(&request)?;
        let actor = minter.actor(&request)?;
        let mut renewal = request.get_mut().renewal.take().unwrap_or_default();
        let subject_token = &request.get_ref().subject_token;
        let Some(proof) = renewal.proof.take().filter(|_| !subject_token.is_empty()) else {
            let text =
                "send a renewal with the agent's proof, and the user's token in subject_token";
            return Err(Status::invalid_argument(text));
        };
        let hash = request_hash(RENEW_METHOD, &renewal.encode_to_vec());
        let (member, confirmation) = self.agent(&proof, hash, &renewal.kinds).await?;
        let swarm = &member.membership.name;
        let token = self
            .user_token(&minter, &actor, swarm, subject_token)
            .await?;
        // A lock covers only one ID, but that of an ancestor or a task must not be outlived through a descendant.
        self.decide(&actor, swarm, |directory, _| {
            revoked_with(member.id.path())
                .try_for_each(|path| standing::check_id(directory, &path))
                .map_err(|locked| Status::permission_denied(locked.to_string()))
        })
        .await?;

        let plan = |swarm: &Swarm, server: Server<'_>| {
            rights::extend(swarm, &member, minter.name(), &token, &renewal, server)
        };
        // The checks of an agent include those of its minter.
        let agent = Principal::Agent(Box::new(member.clone()));
        let signing = self.signer.begin(&actor).await?;
        let approved = self.approve(&agent, &actor, swarm, plan).await?;
        let key = renewed_key(&approved, &renewal, &confirmation)?;
        self.issue(
            signing,
            &agent,
            approved,
            vec![(member.id.clone(), key)],
            How::Extended(member.membership.end),
            deadline(&request)?,
        )
        .await
    }
}
