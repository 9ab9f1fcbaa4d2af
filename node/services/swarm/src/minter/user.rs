//! The user's token in a call of `Mint` or `Extend`.

use chancery_raft_store::model::LockKind;
use chancery_raft_store::{Actor, Directory};
use chancery_sign_in::{UserToken, VerifyError, Wanted};
use tonic::Status;

use super::{MinterService, Principal};

impl MinterService {
    /// Verifies a `subject_token` for the swarm of this name.
    pub(super) async fn user_token(
        &self,
        caller: &Principal,
        actor: &Actor,
        swarm: &str,
        subject_token: &str,
    ) -> Result<UserToken, Status> {
        // Only minters make this node call the provider.
        let users = self.decide(actor, swarm, |directory, swarm| {
            self.check_caller(directory, swarm, caller)?;
            match (caller, &swarm.users) {
                (Principal::Agent(_), _) => Err(Status::permission_denied(
                    "children act for the user of their parent; only a minter may send a user's token",
                )),
                (_, None) => Err(Status::permission_denied(format!(
                    "swarm {:?} has no identity provider; set one with `chancery swarm update -userIssuer -userAudience`",
                    swarm.name
                ))),
                (_, Some(users)) => Ok(users.clone()),
            }
        });
        let users = users.await?;
        let wanted = Wanted {
            issuer: &users.issuer,
            audience: &users.audience,
            claim: if users.claim.is_empty() {
                "sub"
            } else {
                &users.claim
            },
            minter: caller.name(),
        };
        let now = self.state.expiry_clock();
        match self
            .swarms
            .user_tokens
            .verify(&wanted, subject_token, now)
            .await
        {
            Ok(token) => {
                self.decide(actor, swarm, |directory, swarm| {
                    self.check_not_locked(directory, &wanted, &token.user.sub)?;
                    let path = format!("{}/{}", swarm.prefix, swarm.user_segment(&token.user.sub));
                    match directory.swarms().quota(&swarm.name) {
                        Some(quota) if quota.refuses_token(&path, token.issued_at) => Err(Status::permission_denied(
                            "the user's token is revoked: it was issued before a revocation of the user",
                        )),
                        _ => Ok(token.clone()),
                    }
                }).await
            }
            Err(VerifyError::Refused(why)) => {
                let text = format!("the user's token is refused: {why}");
                self.audit.swarm_denied(actor, swarm, &text);
                Err(Status::unauthenticated(text))
            }
            Err(error) => Err(Status::unavailable(error.to_string())),
        }
    }

    /// The lock of a person can outlast the revocation of the person's agents.
    fn check_not_locked(
        &self,
        directory: &Directory,
        wanted: &Wanted<'_>,
        user: &str,
    ) -> Result<(), Status> {
        let settings = self.verifier.settings();
        for provider in settings.providers_naming_by(wanted.issuer, wanted.claim) {
            let subject = format!("user:{}:{user}", provider.name);
            if directory
                .locks()
                .of(LockKind::Person, &subject)
                .next()
                .is_some()
            {
                return Err(Status::permission_denied(format!(
                    "{subject} is locked; see `chancery lock list`"
                )));
            }
        }
        Ok(())
    }
}
