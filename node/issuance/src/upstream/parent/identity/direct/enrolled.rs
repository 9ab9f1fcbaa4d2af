//! Attests with the join tokens of an enrolment, and says how to get another one if that fails.

use super::{Direct, Enrolment, unusable};
use crate::upstream::{Proof, UpstreamError};

impl Direct {
    /// Attests with the configured proof.
    pub(super) async fn attest(&mut self) -> Result<(), UpstreamError> {
        let Proof::Enrolment(path) = self.proof.clone() else {
            return self.attest_once().await;
        };
        let enrolment = Enrolment::read(&path).map_err(unusable)?;
        let me = (self.local_cluster)().node_id;
        // Pods share one file. A locked or banned member must not take the token of a new one.
        let mut attested = if enrolment.is_for(me) {
            self.try_tokens(enrolment.nodes).await
        } else {
            Err(unusable("the enrolment is for other members"))
        };
        if let Err(UpstreamError::Refused(why) | UpstreamError::Unusable(why)) = &mut attested {
            let (name, servers) = (&enrolment.department, enrolment.servers.join(","));
            *why = format!(
                "{why}; to admit node {me}, run `chancery department enrol {name} -member {me} -parentAddress {servers} \
                 -write -` at the parent, and replace {} with its output",
                path.display()
            );
        }
        attested
    }

    /// The tokens are tried in turn, because other nodes use them too.
    async fn try_tokens(&mut self, tokens: u32) -> Result<(), UpstreamError> {
        for _ in 1..tokens {
            match self.attest_once().await {
                Err(UpstreamError::Refused(_)) => {
                    self.token_number = (self.token_number + 1) % tokens
                }
                attested => return attested,
            }
        }
        self.attest_once().await
    }
}
