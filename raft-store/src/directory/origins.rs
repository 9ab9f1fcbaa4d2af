//! Origins, in memory. Nodes use them for reports and early refusals; `apply` decides by the same rules.

use std::sync::Arc;

use super::Directory;
use crate::apply::token_of_agent;
use crate::model::{Agent, ClosedOrigin, LockOwner, Origin, Selector};

impl Directory {
    /// The origin of an unused join token.
    pub fn origin_of_token(&self, sha256: &[u8]) -> Option<&Origin> {
        self.join_token(sha256)?.origin.as_deref()
    }

    /// The agents with this origin, also banned ones. It reads all agents.
    pub fn agents_of_origin<'a>(
        &'a self,
        origin: &'a Origin,
    ) -> impl Iterator<Item = &'a Arc<Agent>> {
        self.agents_after(0)
            .filter(move |agent| agent.origin.as_deref() == Some(origin))
    }

    /// What a lock of this agent would close.
    pub fn origins_closed_by(&self, agent: &Agent, owner: LockOwner) -> Vec<Origin> {
        let entries = Vec::from_iter(self.entries_of_parent_after(&agent.path, 0).cloned());
        let open_enrolment = self
            .departments
            .all()
            .filter(|department| {
                entries
                    .iter()
                    .any(|entry| entry.downstream && entry.spiffe_path == department.server_path())
            })
            .flat_map(|department| &department.enrolled)
            .find_map(|id| self.origin_of_token(&token_of_agent(&self.entry(id)?.parent_path)?));
        agent.closed_by_lock(
            owner,
            &self.cluster.trust_domain,
            &entries,
            open_enrolment.cloned(),
            self.cluster.is_upgraded(),
        )
    }

    /// A lock or ban that closes this origin, at least for one department.
    pub fn closure_of(&self, origin: &Origin) -> Option<&ClosedOrigin> {
        self.closures_of(origin).next()
    }

    /// The lock or ban that refuses the attestation of this agent at `now` (Unix seconds) because of its origin.
    pub fn closure_for(
        &self,
        origin: &Origin,
        path: &str,
        selectors: &[Selector],
        now: i64,
    ) -> Option<&ClosedOrigin> {
        self.closure_of(origin)?;
        if self
            .agent(path)
            .is_some_and(|known| known.is_renewed_by(origin, now))
        {
            return None;
        }
        let agent = Agent {
            path: path.to_owned(),
            selectors: selectors.to_vec(),
            ..Agent::default()
        };
        let owner = agent.owner(self.departments.all().map(|department| &**department));
        self.closures_of(origin)
            .find(|closed| closed.refuses(owner))
    }

    pub(super) fn closures_of(
        &self,
        origin: &Origin,
    ) -> impl Iterator<Item = &ClosedOrigin> + use<'_> {
        let prefix = origin.key_prefix();
        self.closed_origins
            .range(prefix.clone()..)
            .take_while(move |(key, _)| key.starts_with(&prefix))
            .map(|(_, closed)| closed)
    }
}
