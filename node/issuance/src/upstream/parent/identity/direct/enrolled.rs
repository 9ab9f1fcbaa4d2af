//! Attests with the join tokens of an enrolment, and says how to get another one if that fails.

use std::time::Duration;

use chancery_conditions::catalogue::departments::ENROLMENT_IGNORED;

use super::{Direct, Enrolment, ReadLocalCluster, unusable};
use crate::upstream::{Proof, UpstreamError};

const CATCH_UP_INTERVAL: Duration = Duration::from_millis(100);
const COMPARE_INTERVAL: Duration = Duration::from_secs(2);

/// Reports an enrolment of another department. A node that has attested does not use the file again, so whoever has
/// replaced it would otherwise believe that the cluster has moved.
pub(super) async fn compare_department(proof: Proof, local_cluster: ReadLocalCluster) {
    let Proof::Enrolment(path) = proof else {
        return;
    };
    loop {
        tokio::time::sleep(COMPARE_INTERVAL).await;
        let file = path.clone();
        let read = tokio::task::spawn_blocking(move || Enrolment::read(&file)).await;
        // `attest` reports a file that cannot be read, when it is needed.
        let named = read.ok().and_then(Result::ok).map(|read| read.department);
        let names = named.zip(local_cluster().department);
        let cause = names.filter(|(named, own)| named != own).map(|(named, own)| {
            format!(
                "{} is an enrolment of department {named}, but this cluster stays in department {own}",
                path.display()
            )
        });
        ENROLMENT_IGNORED.set("", cause);
    }
}

impl Direct {
    /// Attests with the configured proof.
    pub(super) async fn attest(&mut self) -> Result<(), UpstreamError> {
        let Proof::Enrolment(path) = self.proof.clone() else {
            return self.attest_once(None).await;
        };
        // A new member learns its department from the log.
        while !(self.local_cluster)().has_caught_up {
            tokio::time::sleep(CATCH_UP_INTERVAL).await;
        }
        self.follow_members();
        self.follow_recorded_roots()?;
        let enrolment = Enrolment::read(&path).map_err(unusable)?;
        let local = (self.local_cluster)();
        let me = local.node_id;
        let name = local.department.as_ref().unwrap_or(&enrolment.department);
        match self.attest_as_vouched().await {
            Err(UpstreamError::Refused(_)) => {}
            attested => return attested,
        }
        let mut attested = if !enrolment.is_for(me) {
            // Pods share one file. A locked or banned member must not take the token of a new one.
            Err(unusable("the enrolment is for other members"))
        } else if *name != enrolment.department && enrolment.members.is_empty() {
            // As the leader, this node would turn the whole cluster into that department.
            Err(unusable(format!(
                "the enrolment is for the department {}, but this cluster belongs to {name}",
                enrolment.department
            )))
        } else {
            self.try_tokens(enrolment.nodes).await
        };
        if let Err(UpstreamError::Refused(why) | UpstreamError::Unusable(why)) = &mut attested {
            let servers = enrolment.servers.join(",");
            // systemd's copy is read-only, and is made when the service starts.
            let stored = chancery_base::package::stored_credential(&path);
            let restart = if stored.is_some() {
                ", then restart this server"
            } else {
                ""
            };
            *why = format!(
                "{why}; if no other member vouches for node {me}, run `chancery invite department {name} -member {me} -address {servers} \
                 -write -` at the parent, and replace {} with its output{restart}",
                stored.as_deref().unwrap_or(&path).display()
            );
        }
        attested
    }

    /// The tokens are tried in turn, because other nodes use them too.
    async fn try_tokens(&mut self, tokens: u32) -> Result<(), UpstreamError> {
        for _ in 1..tokens {
            match self.attest_once(None).await {
                Err(UpstreamError::Refused(_)) => {
                    self.token_number = (self.token_number + 1) % tokens
                }
                attested => return attested,
            }
        }
        self.attest_once(None).await
    }
}
