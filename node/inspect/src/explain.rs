//! Why a process with some selectors gets an identity from an agent, or none.

use std::collections::BTreeSet;
use std::sync::Arc;

use chancery_api::chancery::explain::v1::Explanation;
use chancery_cluster::state_handle::StateHandle;
use chancery_department::sight::Sight;
use chancery_explain::{Candidate, Obstacle, Ranking, Subject, has_identity};
use chancery_raft_store::Directory;
use chancery_raft_store::command::{Breach, Rule};
use chancery_raft_store::directory::SERVER_PATH;
use chancery_raft_store::model::{Agent, Entry, Selector};
use chancery_raft_store::standing::{self, IdRights};
use chancery_raft_store::view::Table;

use crate::Reports;
use crate::hosts::SILENT_AFTER;
use crate::search::scan_entries;

/// Entries of other agents that are compared.
const ELSEWHERE_MAX: usize = 1_000;
/// Entries that are compared while the state is locked.
const CHUNK: usize = 256;
const COLLISIONS_MAX: usize = 5;
const MISTAKES_MAX: usize = 3;

/// Says why a platform issues an entry to no job.
pub type PlatformRules = Box<dyn Fn(&Directory, &Entry) -> Option<String> + Send + Sync>;

/// A process on an agent, or a job of a platform.
pub struct Process {
    /// The agent. Of a platform it has only the path.
    pub agent: Arc<Agent>,
    /// Set for a job.
    pub platform: Option<PlatformRules>,
    /// Its selectors.
    pub selectors: BTreeSet<Selector>,
    /// Path of the identity that the user expects.
    pub path: Option<String>,
}

/// Compares the process with the agent's entries, and with those of other agents that have its
/// selectors.
pub async fn explain(
    state: &StateHandle,
    reports: &Reports,
    sight: &Sight,
    process: &Process,
) -> Explanation {
    let agent = &process.agent;
    let report = reports.of_agents(vec![agent.path.clone()]).await;
    let mut own = state.local().authorized_entries(&agent.path);
    let platform = process.platform.as_ref();
    own.retain(|entry| platform.is_none() || entry.parent_path.as_str() == agent.path);
    let own_ids: BTreeSet<_> = own.iter().map(|entry| entry.id.as_str()).collect();
    let is_elsewhere = |entry: &Entry| {
        entry.parent_path != SERVER_PATH
            && sight.has_path(&entry.spiffe_path)
            && !own_ids.contains(&*entry.id)
    };
    let elsewhere: Vec<_> = match &process.path {
        Some(path) => {
            let directory = state.local();
            let named = directory
                .entries_named(path)
                .filter(|entry| is_elsewhere(entry));
            named.take(ELSEWHERE_MAX).cloned().collect()
        }
        None => {
            let is_wanted = |_: &Directory, entry: &Entry| {
                entry
                    .selectors
                    .iter()
                    .all(|s| process.selectors.contains(s))
                    && is_elsewhere(entry)
            };
            scan_entries(state, 0, ELSEWHERE_MAX, is_wanted).await
        }
    };

    let now = state.earlier_clock();
    let facts = |directory| Facts {
        directory,
        sight,
        agent,
        platform,
        throttled: &report.throttled_departments,
        now,
    };
    let expected = process
        .path
        .as_ref()
        .map(|path| facts(state.local()).id(path))
        .unwrap_or_default();
    let mut ranking = Ranking::new(process.selectors.iter().map(text)).expecting(expected.clone());
    for (entries, is_own) in [(&own, true), (&elsewhere, false)] {
        for chunk in entries.chunks(CHUNK) {
            facts(state.local()).rank(chunk, is_own, &mut ranking);
            tokio::task::yield_now().await;
        }
    }

    let mut explanation = ranking.finish();
    let facts = facts(state.local());
    explanation.agent_id = facts.id(&agent.path);
    let contact = report.contacts.get(&agent.path);
    match facts.of_agent() {
        Some((_, why)) => explanation.notes.push(format!("No process gets an identity here: {why}.")),
        None if platform.is_some() => {
            let ids = BTreeSet::from_iter(explanation.matches.iter().map(|found| &found.spiffe_id));
            let note = "Several SPIFFE IDs match, so the job must choose one with -spiffeID or -hint.";
            explanation.notes.extend((ids.len() > 1).then(|| note.to_owned()));
        }
        None if contact.is_none_or(|contact| contact.age_seconds > SILENT_AFTER) => explanation.notes.push(
            "The agent has not called a node in the last minute. Check it with `chancery-agent healthcheck`."
                .to_owned(),
        ),
        None => {}
    }
    if !has_identity(&explanation, &expected) {
        // People type these selectors. Each is checked alone, because the rules for several are about entries.
        let typed = process.selectors.iter().map(text);
        let mistakes =
            typed.flat_map(|selector| chancery_explain::warnings(&[selector], Subject::Workload));
        explanation.notes.extend(
            mistakes
                .take(MISTAKES_MAX)
                .map(|warning| format!("The process's {warning}.")),
        );
        explanation
            .notes
            .extend(facts.missing_entry(process.path.as_deref()));
    }
    explanation.notes.extend(facts.collisions(&own, process));
    let rights = facts.rights(&explanation);
    explanation.notes.extend(rights);
    let values = facts.svid_values(&explanation);
    explanation.notes.extend(values);
    if !sight.is_whole() {
        explanation
            .notes
            .push("This covers only the entries of your departments.".to_owned());
    }
    explanation
}

struct Facts<'a> {
    directory: std::sync::RwLockReadGuard<'a, Directory>,
    sight: &'a Sight,
    agent: &'a Agent,
    platform: Option<&'a PlatformRules>,
    throttled: &'a [String],
    /// Unix seconds.
    now: i64,
}

type Found = Option<(Obstacle, String)>;

impl Facts<'_> {
    fn rank(&self, entries: &[Arc<Entry>], is_own: bool, ranking: &mut Ranking) {
        let trust_domain = &self.directory.cluster().trust_domain;
        for entry in entries {
            if !self.sight.has_path(&entry.spiffe_path) || entry.is_join_token_alias(trust_domain) {
                continue;
            }
            let entry = self.sight.entry_in(&self.directory, entry);
            ranking.add(Candidate {
                entry_id: entry.id.to_string(),
                spiffe_id: self.id(&entry.spiffe_path),
                selectors: entry.selectors.iter().map(text).collect(),
                hint: entry.hint.to_string(),
                position: entry.position().into(),
                created_at: entry.created_at,
                obstacle: match is_own {
                    true => self.of_agent().or_else(|| self.of_entry(&entry)),
                    false => Some((Obstacle::Parent, self.of_parent(&entry))),
                },
            });
        }
    }

    fn of_agent(&self) -> Found {
        let (obstacle, why) = match self.agent {
            platform
                if self.platform.is_some()
                    && standing::check_id(&self.directory, &platform.path).is_err() =>
            {
                (
                    Obstacle::Lock,
                    "the platform is locked; `chancery lock list` shows why",
                )
            }
            _ if self.platform.is_some() => return None,
            agent if agent.locked => (
                Obstacle::Lock,
                "the host is locked; `chancery lock list` shows why",
            ),
            agent if standing::check_agent(agent).is_err() => (
                Obstacle::Ban,
                "the agent is banned; after `chancery agent evict` it can attest again",
            ),
            agent
                if agent.expires_at < self.now
                    && agent.pending.iter().all(|p| p.expires_at < self.now) =>
            {
                (
                    Obstacle::Expiry,
                    "the agent's own SVID has expired, so it must attest again",
                )
            }
            _ => return None,
        };
        Some((obstacle, why.to_owned()))
    }

    fn of_entry(&self, entry: &Entry) -> Found {
        if let Some(why) = self
            .platform
            .and_then(|rules| rules(&self.directory, entry))
        {
            return Some((Obstacle::Refusal, why));
        }
        if standing::check_id(&self.directory, &entry.spiffe_path).is_err() {
            let why = "its SPIFFE ID is locked; `chancery lock list` shows why";
            return Some((Obstacle::Lock, why.to_owned()));
        }
        if entry.has_expired(self.now) {
            let ago = self.now.saturating_sub(entry.expires_at);
            return Some((
                Obstacle::Expiry,
                format!("the entry expired {ago} s ago, and is about to be deleted"),
            ));
        }
        if entry.store_svid {
            return Some((
                Obstacle::Store,
                "its SVID goes to an SVID store, not to processes".to_owned(),
            ));
        }
        if let Err(breach) = standing::may_issue_entry(&self.directory, entry) {
            let obstacle = match breach.rule() {
                Rule::Suspended => Obstacle::Suspension,
                _ => Obstacle::Refusal,
            };
            return Some((obstacle, breach.to_string()));
        }
        let departments = self.directory.departments();
        let throttled = departments
            .of_path(&entry.spiffe_path)
            .into_iter()
            .chain(departments.own())
            .find(|department| self.throttled.contains(&department.name))?;
        let limit = throttled.limits.max_signatures_per_second;
        let text = Breach::new(Rule::Signatures, &throttled.name, "", limit).to_string();
        Some((Obstacle::Quota, text.replace("on this node", "on a node")))
    }

    /// The rights that the process has by its identities.
    fn rights(&self, explanation: &Explanation) -> BTreeSet<String> {
        let root = self.id("");
        explanation
            .matches
            .iter()
            .filter_map(|found| found.spiffe_id.strip_prefix(&root))
            .filter_map(|path| IdRights::of(&self.directory, path).describe())
            .map(|sentence| sentence + ".")
            .collect()
    }

    /// The claims, subject fields and IP addresses that the process has by its entries.
    fn svid_values(&self, explanation: &Explanation) -> Vec<String> {
        let entries = explanation.matches.iter();
        let mut notes = Vec::new();
        for entry in entries.filter_map(|found| self.directory.entry(&found.entry_id)) {
            let values = &entry.svid_values;
            for (what, list) in [
                ("JWT-SVIDs the claims", &values.claims),
                ("X.509-SVIDs the subject fields", &values.subject),
                ("X.509-SVIDs the IP addresses", &values.ip_addresses),
            ] {
                if !list.is_empty() {
                    notes.push(format!(
                        "Entry {} gives its {what} {}.",
                        entry.id,
                        list.join(", ")
                    ));
                }
            }
        }
        notes
    }

    fn of_parent(&self, entry: &Entry) -> String {
        let parent = &entry.parent_path;
        let named = self.directory.entries_named(parent).take(ELSEWHERE_MAX);
        let aliases =
            named.filter(|alias| alias.parent_path == SERVER_PATH && self.sight.has_path(parent));
        let lacking = |alias: &Arc<Entry>| -> Vec<String> {
            self.sight
                .entry_in(&self.directory, alias)
                .selectors
                .iter()
                .filter(|s| !self.agent.selectors.contains(s))
                .map(text)
                .collect()
        };
        let parent = self.id(parent);
        match aliases.map(lacking).min_by_key(Vec::len) {
            _ if self.platform.is_some() => format!("its parent is {parent}, not this platform"),
            Some(lacking) => format!(
                "its parent {parent} is for agents with {}, which this agent lacks",
                lacking.join(" and ")
            ),
            None => format!(
                "its parent is {parent}, which is neither this agent nor one of its identities"
            ),
        }
    }

    /// Entries of other departments that compete with one that the caller sees. It learns nothing else
    /// about those that are hidden.
    fn collisions(&self, entries: &[Arc<Entry>], process: &Process) -> BTreeSet<String> {
        let matches = |entry: &&Arc<Entry>| {
            !entry.store_svid
                && entry
                    .selectors
                    .iter()
                    .all(|s| process.selectors.contains(s))
        };
        let matching: Vec<_> = entries.iter().filter(matches).take(CHUNK).collect();
        let department = |entry: &Entry| {
            self.directory
                .departments()
                .of_path(&entry.spiffe_path)
                .map(|d| &d.name)
        };
        let mut notes = BTreeSet::new();
        for own in matching
            .iter()
            .filter(|entry| self.sight.has_path(&entry.spiffe_path))
        {
            for other in matching
                .iter()
                .filter(|other| department(other) != department(own))
            {
                let name = match department(other) {
                    None => continue,
                    Some(name) if self.sight.has_department(name) => {
                        format!("entry {} of department {name}", other.id)
                    }
                    Some(_) => "an entry of another department".to_owned(),
                };
                let effect = match !own.hint.is_empty() && own.hint == other.hint {
                    _ if self.platform.is_some() => "competes with",
                    true if (other.position(), other.created_at, &other.id)
                        < (own.position(), own.created_at, &own.id) =>
                    {
                        "has the same hint, so it replaces"
                    }
                    false if (other.position(), &other.id) < (own.position(), &own.id) => {
                        "is served before"
                    }
                    _ => "competes with",
                };
                notes.insert(format!(
                    "Collision: {name} matches this process too, and {effect} entry {}.",
                    own.id
                ));
            }
        }
        notes.into_iter().take(COLLISIONS_MAX).collect()
    }

    /// Why the entry that the process needs may not exist.
    fn missing_entry(&self, path: Option<&str>) -> Vec<String> {
        let mut notes = Vec::new();
        let departments = self.directory.departments();
        let department = match path {
            Some(path) => departments.of_path(path),
            None => departments.get(self.directory.owner_of(self.agent)),
        };
        if let Some(department) = department.filter(|d| self.sight.has_department(&d.name)) {
            let limit = department.limits.max_entries;
            if self.directory.count(Table::Entries, Some(department)) >= Some(limit as usize) {
                let breach = Breach::new(Rule::Entries, &department.name, "", limit);
                notes.push(format!("No entry can be created: {breach}."));
            }
        }
        let is_unknown = |path: &&str| {
            !self.sight.has_path(path) || self.directory.entries_named(path).next().is_none()
        };
        notes.extend(path.filter(is_unknown).map(|path| {
            format!(
                "No entry has this SPIFFE ID. If one has expired or was deleted, `chancery audit search -log admin \
                 -spiffeID {}` shows when.",
                self.id(path)
            )
        }));
        notes
    }

    fn id(&self, path: &str) -> String {
        format!("spiffe://{}{path}", self.directory.cluster().trust_domain)
    }
}

fn text(selector: &Selector) -> String {
    format!("{}:{}", selector.kind, selector.value)
}
