//! The live identities of a swarm, merged from the server and from audit logs.

use std::collections::{BTreeMap, BTreeSet};

use chancery_admin_client::error::CliError;
use chancery_admin_client::pages::Pages;
use chancery_admin_client::session::{Session, request};
use chancery_api::chancery::swarm::v1::{ListIdentitiesRequest, LiveIdentity};
use chancery_identity::id::SpiffeId;
use chancery_identity::swarm::{Lineage, ancestors, is_user, revoked_with};

use super::{Name, client, get_swarm, template_of};

/// Most identities, and most revocations, that are kept in memory.
const ITEMS_MAX: usize = 1_000_000;

/// Live identities, and the revocations that are in force.
#[derive(Default)]
pub(super) struct Identities {
    by_id: BTreeMap<String, Member>,
    revoked: BTreeSet<String>,
    incomplete_nodes: BTreeSet<u64>,
    /// Longest lifetime of an identity in seconds; 0 if no server has answered.
    pub(super) lifetime: i64,
}

/// An identity and its position in the swarm.
pub(super) struct Member {
    /// Its `node_id` is 0 if only a log has it.
    pub(super) identity: LiveIdentity,
    /// Length of its task's SPIFFE ID, which its own begins with.
    task_bytes: usize,
}

impl Member {
    /// `None` unless the identity has an ID of the swarm with this path prefix.
    fn with_prefix(identity: LiveIdentity, prefix: &str) -> Option<Self> {
        let id = SpiffeId::parse(&identity.spiffe_id).ok()?;
        let lineage = Lineage::of(prefix, id.path())?;
        let path_start = identity.spiffe_id.len() - id.path().len();
        Some(Self {
            task_bytes: path_start + prefix.len() + 1 + lineage.task.len(),
            identity,
        })
    }

    /// `None` unless the identity has an ID of this task, in a swarm with any prefix.
    pub(super) fn with_task(identity: LiveIdentity, task: &str) -> Option<Self> {
        let id = SpiffeId::parse(&identity.spiffe_id).ok()?;
        // The prefix may contain the task's name too; the random segments after it do not.
        let (prefix, _) = id.path().rsplit_once(&format!("/{task}/"))?;
        Self::with_prefix(identity, prefix)
    }

    /// The SPIFFE ID of its task.
    pub(super) fn task_id(&self) -> &str {
        &self.identity.spiffe_id[..self.task_bytes]
    }

    /// The SPIFFE IDs from its first ancestor down to itself.
    pub(super) fn lineage(&self) -> Vec<&str> {
        let ids = ancestors(&self.identity.spiffe_id);
        let ids = ids.take_while(|id| id.len() > self.task_bytes);
        let mut ids: Vec<_> = ids
            .filter(|id| !id.rsplit('/').next().is_some_and(is_user))
            .collect();
        ids.reverse();
        ids
    }
}

impl Identities {
    /// Adds what the server knows of a swarm or one of its tasks, page by page.
    pub(super) async fn add_listed(
        &mut self,
        session: &mut Session<'_, '_>,
        name: &Name,
        task: Option<&str>,
    ) -> Result<(), CliError> {
        let mut client = client(session).await?;
        let swarm = get_swarm(session, &mut client, name).await?;
        let prefix = &template_of(&swarm)?.prefix;
        self.lifetime = template_of(&swarm)?.lifetime.into();
        for revocation in &swarm.revocations {
            self.revoke(revocation.id.clone())?;
        }
        let mut pages = Pages::default();
        while let Some(page_token) = pages.token() {
            let call = client.list_identities(request(ListIdentitiesRequest {
                swarm: name.get(),
                task: task.unwrap_or_default().to_owned(),
                page_token,
                page_size: 0,
            }));
            let page = session.call(call).await?;
            self.incomplete_nodes.extend(page.incomplete_nodes);
            for identity in page.identities {
                let foreign = || CliError::Answer(format!("an identity is not below {prefix}"));
                self.add(Member::with_prefix(identity, prefix).ok_or_else(foreign)?)?;
            }
            pages.advance(page.next_page_token)?;
        }
        Ok(())
    }

    /// Adds an identity. If it is known already, only a missing time of minting or a later end is added.
    pub(super) fn add(&mut self, member: Member) -> Result<(), CliError> {
        if let Some(known) = self.by_id.get_mut(&member.identity.spiffe_id) {
            if known.identity.minted_at == 0 {
                known.identity.minted_at = member.identity.minted_at;
            }
            known.identity.ends_at = known.identity.ends_at.max(member.identity.ends_at);
            return Ok(());
        }
        check_room(self.by_id.len(), "live identities; use -task")?;
        self.by_id.insert(member.identity.spiffe_id.clone(), member);
        Ok(())
    }

    /// Adds a revocation of `id` and all IDs below it.
    pub(super) fn revoke(&mut self, id: String) -> Result<(), CliError> {
        check_room(self.revoked.len(), "revocations; use fewer logs")?;
        self.revoked.insert(id);
        Ok(())
    }

    /// Whether an identity or a task is revoked.
    pub(super) fn is_revoked(&self, id: &str) -> bool {
        let is_marked = |member: &Member| member.identity.revoked;
        self.by_id.get(id).is_some_and(is_marked)
            || revoked_with(id).any(|id| self.revoked.contains(&*id))
    }

    /// The SPIFFE ID of the identity or ancestor whose last segment is `segment`.
    pub(super) fn find(&self, segment: &str) -> Option<&str> {
        let mut ids = self.members().flat_map(Member::lineage);
        ids.find(|id| id.rsplit('/').next() == Some(segment))
    }

    /// Nodes whose identities the server may not have listed.
    pub(super) fn incomplete_nodes(&self) -> Vec<u64> {
        self.incomplete_nodes.iter().copied().collect()
    }

    /// Takes note of nodes whose audit logs have supplied their identities.
    pub(super) fn complete(&mut self, is_complete: impl Fn(u64) -> bool) {
        self.incomplete_nodes.retain(|node| !is_complete(*node));
    }

    /// All identities, ordered by SPIFFE ID.
    pub(super) fn members(&self) -> impl Iterator<Item = &Member> {
        self.by_id.values()
    }
}

fn check_room(count: usize, what: &str) -> Result<(), CliError> {
    if count >= ITEMS_MAX {
        return Err(CliError::Message(format!("more than {ITEMS_MAX} {what}")));
    }
    Ok(())
}
