//! Compares declared entries with the registry, and writes the difference.
//!
//! It compares before it writes, but follows the change feed: whatever changes one of its entries in
//! between, an administrator or a former leader, makes it compare that entry again.

use std::collections::{BTreeMap, BTreeSet};

use chancery_cluster::state_handle::StateHandle;
use chancery_conditions::Scoped;
use chancery_conditions::catalogue::departments::{
    EXEMPT_RESOURCE_EXCEEDS_LIMITS, REGISTRAR_EXCEEDS_LIMITS,
};
use chancery_raft_store::command::{
    Actor, AgentPath, Breach, Command, CreateEntries, DeleteEntries, DeleteFederatedBundles,
    DeleteMode, EntryFields, EntryUpdate, FederatedBundles, Outcome, Rule, UpdateEntries,
};
use chancery_raft_store::model::Entry;
use chancery_raft_store::{ChangeKind, Refusal};
use chancery_web::federation::Federation;
use prost::Message as _;

use crate::departments::{self, Verdict};
use crate::entry::{id_of, is_owned};
use crate::model::{Declared, Model};
use crate::replaced_nodes::has_replaced_node;
use crate::svid_values;

/// Entries in one round of commands.
const BATCH_ITEMS_MAX: usize = 256;
/// A round ends with the entry that exceeds this size.
const BATCH_BYTES: usize = 256 << 10;
/// Resources that a condition names.
const NAMED_MAX: usize = 20;

pub(crate) struct Writer {
    state: StateHandle,
    federation: Federation,
    /// Owned entries that are no longer declared.
    obsolete: BTreeSet<String>,
    /// Trust domains whose resources are deleted, and whose bundles may still exist.
    former_partners: BTreeSet<String>,
    /// Declared entries that are not in the registry as declared, with the reason.
    pub(crate) failures: BTreeMap<String, String>,
    /// Declared entries that break a rule, and the conditions about them.
    breaches: BTreeMap<String, Verdict>,
    exceeds_limits: Option<Scoped>,
    exempt_exceeds_limits: Option<Scoped>,
}

#[derive(Default)]
struct Batch {
    delete: Vec<String>,
    update: Vec<EntryUpdate>,
    create: Vec<Entry>,
}

impl Writer {
    pub(crate) fn new(state: StateHandle, federation: Federation) -> Self {
        Self {
            state,
            federation,
            obsolete: BTreeSet::new(),
            former_partners: BTreeSet::new(),
            failures: BTreeMap::new(),
            breaches: BTreeMap::new(),
            exceeds_limits: None,
            exempt_exceeds_limits: None,
        }
    }

    pub(crate) fn has_work(&self, model: &Model) -> bool {
        model.have_partners_changed
            || !model.changed_entries.is_empty()
            || !self.obsolete.is_empty()
            || !model.new_nodes.is_empty()
    }

    /// Marks all declared and all owned entries for comparison.
    pub(crate) fn mark_all(&self, model: &mut Model) {
        let directory = self.state.local();
        let stored = directory.entries_after(0).map(|entry| &entry.id);
        let owned = stored.filter(|id| is_owned(&model.settings.name, id));
        let ids: Vec<_> = owned
            .map(ToString::to_string)
            .chain(model.declared_ids().cloned())
            .collect();
        model.changed_entries.extend(ids);
        let refused = std::mem::take(&mut model.refused_pods);
        model.changed_pods.extend(refused.into_values().flatten());
        model.have_partners_changed = true;
    }

    /// Marks the entries that a change of the registry affects.
    pub(crate) fn mark(&self, model: &mut Model, change: &ChangeKind) {
        // A deletion makes room in a quota, and an agent that attests may be the department's. Other people's entries
        // decide which children and rights an ID has.
        let is_foreign = |id: &str| !is_owned(&model.settings.name, id);
        let lifted: &[Rule] = match change {
            ChangeKind::EntryRemoved(entry) if is_foreign(&entry.id) => {
                &[Rule::Entries, Rule::Selector, Rule::Privileged]
            }
            ChangeKind::EntryRemoved(_) => &[Rule::Entries],
            ChangeKind::EntrySet {
                id,
                before: Some(_),
            } if is_foreign(id) => &[Rule::Selector, Rule::Privileged],
            ChangeKind::AgentSet(_) => &[Rule::Parent],
            _ => &[],
        };
        let of_values: &[Rule] = match change {
            ChangeKind::EntryRemoved(old)
            | ChangeKind::EntrySet {
                before: Some(old), ..
            } if is_foreign(&old.id) => &[Rule::DifferentClaims, Rule::ValuesBelow],
            ChangeKind::EntryRemoved(_)
            | ChangeKind::EntrySet {
                before: Some(_), ..
            } => &[Rule::DifferentClaims],
            _ => &[],
        };
        let had_rights = match change {
            ChangeKind::EntryRemoved(old)
            | ChangeKind::EntrySet {
                before: Some(old), ..
            } => old.admin || old.downstream,
            _ => false,
        };
        let lifted = [
            lifted,
            of_values,
            had_rights.then_some(Rule::ResourceId).as_slice(),
        ]
        .concat();
        if !lifted.is_empty() {
            let refused = lifted.iter().filter_map(|r| model.refused_pods.remove(r));
            model.changed_pods.extend(refused.flatten());
            let waiting = self
                .breaches
                .iter()
                .filter(|(_, verdict)| lifted.contains(&verdict.breach().rule()));
            model
                .changed_entries
                .extend(waiting.map(|(id, _)| id.clone()));
        }
        let (id, before) = match change {
            ChangeKind::EntrySet { id, before } => (id.as_str(), before.as_ref()),
            ChangeKind::EntryRemoved(entry) => (entry.id.as_str(), Some(entry)),
            ChangeKind::FederatedBundleSet(name) => {
                let needs_it = |id: &&String| {
                    model
                        .declared(id)
                        .is_some_and(|declared| declared.entry.federates_with.contains(name))
                };
                let ids: Vec<_> = self.failures.keys().filter(needs_it).cloned().collect();
                return model.changed_entries.extend(ids);
            }
            // A locked agent is not evicted when its Node registers again, so that must follow the unlock.
            ChangeKind::LocksChanged => return model.mark_nodes(),
            ChangeKind::SwarmRemoved => {
                return model.changed_entries.extend(self.failures.keys().cloned());
            }
            ChangeKind::FederatedBundleRemoved(_)
            | ChangeKind::DepartmentsChanged
            | ChangeKind::EstateChanged
            | ChangeKind::StateReplaced => {
                return self.mark_all(model);
            }
            _ => return,
        };
        let cluster = &model.settings.name;
        if is_owned(cluster, id) {
            model.changed_entries.insert(id.to_owned());
        }
        // A similar entry may have kept a declared one from being created.
        let similar = before
            .filter(|_| !self.failures.is_empty())
            .map(|entry| id_of(cluster, entry));
        model
            .changed_entries
            .extend(similar.filter(|id| self.failures.contains_key(id)));
    }

    /// Writes one batch of the changes. After an error, call [`Self::mark_all`].
    pub(crate) async fn write(&mut self, model: &mut Model) -> Result<(), String> {
        if std::mem::take(&mut model.have_partners_changed) {
            self.write_partners(model).await?;
        }
        self.evict_agents_of_replaced_nodes(model).await?;
        let Batch {
            delete,
            update,
            create,
        } = self.next_batch(model);
        let cluster = &model.settings.name;
        self.report_breaches(model);
        // New entries first, so that a pod whose SPIFFE ID changes always has one.
        let ids = create.iter().map(|entry| entry.id.to_string()).collect();
        self.write_entries(
            cluster,
            "created",
            ids,
            Command::CreateEntries(CreateEntries { entries: create }),
        )
        .await?;
        let ids = update.iter().map(|update| update.id.clone()).collect();
        self.write_entries(
            cluster,
            "updated",
            ids,
            Command::UpdateEntries(UpdateEntries { updates: update }),
        )
        .await?;
        self.write_entries(
            cluster,
            "deleted",
            delete.clone(),
            Command::DeleteEntries(DeleteEntries { ids: delete }),
        )
        .await
    }

    fn report_breaches(&mut self, model: &Model) {
        let cluster = &model.settings.name;
        let is_exempt = |verdict: &Verdict| matches!(verdict, Verdict::Exempt(_));
        let mut others = self.breaches.values().filter(|verdict| !is_exempt(verdict));
        let cause = others.next().map(|first| {
            format!(
                "{} of the entries of {cluster} break limits, for example: {}",
                others.count() + 1,
                first.breach()
            )
        });
        self.exceeds_limits
            .get_or_insert_with(|| REGISTRAR_EXCEEDS_LIMITS.scoped(cluster))
            .set(cause);

        let exempt = self
            .breaches
            .iter()
            .filter(|(_, verdict)| is_exempt(verdict));
        let resources: BTreeMap<_, _> = exempt
            .filter_map(|(id, verdict)| Some((&model.declared(id)?.origin, verdict.breach())))
            .collect();
        let cause = resources.values().next().map(|first| {
            let names = resources.keys().take(NAMED_MAX);
            let names = names.map(|origin| format!("{}/{}", origin.kind.resource().plural, origin.name));
            format!(
                "{} of the resources of {cluster} work only because an older release has applied them ({}), for example: {first}",
                resources.len(),
                Vec::from_iter(names).join(", ")
            )
        });
        self.exempt_exceeds_limits
            .get_or_insert_with(|| EXEMPT_RESOURCE_EXCEEDS_LIMITS.scoped(cluster))
            .set(cause);
    }

    fn next_batch(&mut self, model: &mut Model) -> Batch {
        let directory = self.state.local();
        let (mut batch, mut bytes) = (Batch::default(), 0);
        for _ in 0..BATCH_ITEMS_MAX {
            let Some(id) = model.next_changed_entry() else {
                // Only now, when all entries that replace them are in this or an earlier batch.
                let Some(id) = self.obsolete.pop_first() else {
                    break;
                };
                batch.delete.push(id);
                continue;
            };
            self.failures.remove(&id);
            self.breaches.remove(&id);
            self.obsolete.remove(&id);
            let stored = directory.entry(&id);
            let Some(Declared {
                entry: declared,
                is_exempt,
                ..
            }) = model.declared(&id)
            else {
                self.obsolete.extend(stored.map(|_| id));
                continue;
            };
            let (settings, mut entry) = (&model.settings, declared.clone());
            let same_claims =
                svid_values::check_same_claims(&directory, model, declared, &batch.create);
            let verdict = same_claims.err().map(Verdict::Refused).or_else(|| {
                departments::judge(&directory, settings, declared, *is_exempt, &batch.create)
            });
            self.breaches
                .extend(verdict.map(|verdict| (id.clone(), verdict)));
            if let Some(Verdict::Refused(breach)) = self.breaches.get(&id) {
                self.failures.insert(id.clone(), breach.to_string());
                let Some(stored) = stored else { continue };
                entry = departments::narrowed(stored, declared);
                entry.svid_values =
                    svid_values::narrowed(settings, stored, declared, breach).into();
                if !is_exempt && departments::check_privileged(settings, &entry).is_err() {
                    entry.admin = false;
                    entry.downstream = false;
                }
            }
            // The pod gets its identity even while a partner's bundle is missing.
            entry.federates_with.retain(|name| {
                let is_known = directory.federation().bundle(name).is_some();
                if !is_known {
                    self.failures.insert(
                        id.clone(),
                        format!("federatesWith: the server has no bundle of {name}"),
                    );
                }
                is_known
            });
            bytes += entry.encoded_len();
            match stored {
                None => batch.create.push(entry),
                Some(stored) => {
                    let update = EntryUpdate {
                        id,
                        values: Some(entry),
                        fields: Some(EntryFields::ALL),
                    };
                    if update.onto(stored) != **stored {
                        batch.update.push(update);
                    }
                }
            }
            if bytes > BATCH_BYTES {
                break;
            }
        }
        batch
    }

    async fn write_entries(
        &mut self,
        cluster: &str,
        how: &str,
        ids: Vec<String>,
        command: Command,
    ) -> Result<(), String> {
        if ids.is_empty() {
            return Ok(());
        }
        for (id, result) in ids.into_iter().zip(self.propose(command).await?.entries) {
            let entry = result.entry.as_ref();
            let other = entry.map_or(result.entry_id.as_str(), |entry| &entry.id);
            let why = match result.refusal() {
                Refusal::None => {
                    let path = entry.map(|entry| entry.spiffe_path.as_str());
                    tracing::info!(target: "chancery::audit", event = "registrar_entry", how, cluster, entry = id, path);
                    continue;
                }
                // The feed reports its deletion.
                Refusal::NotFound => continue,
                Refusal::AlreadyExists => format!(
                    "the similar entry {other} exists; delete it, and the registrar creates its own"
                ),
                Refusal::EntryInSwarm => {
                    "its SPIFFE ID is below the prefix of a swarm; change the ID, or delete the swarm".into()
                }
Refusal::Breach => result.breach.iter().map(Breach::to_string).collect(),
                refusal => format!("the registry refused the entry: {refusal:?}"),
            };
            self.failures.insert(id, why);
        }
        Ok(())
    }

    async fn evict_agents_of_replaced_nodes(&self, model: &mut Model) -> Result<(), String> {
        if model.new_nodes.is_empty() {
            return Ok(());
        }
        let cluster = &model.settings.name;
        let paths: Vec<_> = {
            let directory = self.state.local();
            let agents = directory.agents_after(0);
            let replaced = agents.filter(|a| has_replaced_node(a, cluster, &model.new_nodes));
            replaced.map(|agent| agent.path.clone()).collect()
        };
        for path in paths {
            tracing::info!(
                cluster,
                agent = path,
                "the agent's Node has registered again; evicting the agent, so that it attests again"
            );
            // After an error, the next try finds the agents that are left.
            self.propose(Command::DeleteAgent(AgentPath { path }))
                .await?;
        }
        model.new_nodes.clear();
        Ok(())
    }

    async fn write_partners(&mut self, model: &Model) -> Result<(), String> {
        let partners = model.applied_partners();
        for bundle in partners.iter().flat_map(|partner| &partner.first_bundle) {
            if self
                .state
                .local()
                .federation()
                .bundle(&bundle.trust_domain)
                .is_none()
            {
                let bundles = vec![bundle.clone()];
                self.propose(Command::CreateFederatedBundles(FederatedBundles {
                    bundles,
                }))
                .await?;
            }
        }
        let relationships = partners.iter().map(|partner| partner.relationship.clone());
        let ended = self
            .federation
            .declare(&model.settings.name, relationships.collect());
        self.former_partners.extend(ended);
        self.former_partners.retain(|name| {
            partners
                .iter()
                .all(|partner| partner.relationship.trust_domain.as_str() != name)
        });
        // Nobody would fetch their bundles again, so workloads would not learn of a revoked key.
        while let Some(name) = self.former_partners.first().cloned() {
            let command = Command::DeleteFederatedBundles(DeleteFederatedBundles {
                trust_domains: vec![name.clone()],
                mode: DeleteMode::Dissociate.into(),
            });
            if !self
                .propose(command)
                .await?
                .federated_bundles
                .iter()
                .any(|result| result.more)
            {
                self.former_partners.remove(&name);
            }
        }
        Ok(())
    }

    async fn propose(&self, command: Command) -> Result<Outcome, String> {
        let outcome = self
            .state
            .propose_for(&Actor::internal(Actor::REGISTRAR), command)
            .await
            .map_err(|error| error.to_string())?;
        outcome
            .accepted()
            .map_err(|refusal| format!("refused: {refusal:?}"))
    }
}
