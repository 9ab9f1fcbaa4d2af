//! The entries that the objects of a cluster declare.
//!
//! A change of an object marks the pods that it affects. [`Model::render`] renders these again and
//! marks the entries that changed, and the writer takes those. So the work for a new pod does not
//! depend on the number of pods.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chancery_identity::id::TrustDomain;
use chancery_raft_store::Directory;
use chancery_raft_store::command::Rule as Limit;
use chancery_raft_store::model::{Entry, Position};
use kube::api::DynamicObject;
use kube::core::SelectorExt as _;
use serde_json::Value;

use crate::custom::Custom;
use crate::departments::{check_enforced, narrowed};
use crate::objects::{self, EndpointSlice, Key, Kind, Labels, Origin, Pod};
use crate::rule::Rule;
use crate::settings::Owner;
use crate::trust_domain::{self, Partner};
use crate::{RawSettings, Settings, entry, static_entry};

const OTHER_CLASS: &str = "className: is not the registrar's class_name";

pub(crate) struct Model {
    pub(crate) settings: Settings,
    pub(crate) namespaces: BTreeMap<Key, Labels>,
    nodes: BTreeMap<Key, Value>,
    pods: BTreeMap<Key, Pod>,
    slices: BTreeMap<Key, EndpointSlice>,
    pub(crate) rules: BTreeMap<Key, Custom<Rule>>,
    pub(crate) static_entries: BTreeMap<Key, Custom<Entry>>,
    pub(crate) partners: BTreeMap<Key, Custom<Partner>>,
    /// For each pod, the result of each rule that selects it.
    pub(crate) outcomes: BTreeMap<Key, Vec<(Arc<Origin>, Outcome)>>,
    /// For each rule, the number of outcomes that are [`Outcome::Kept`], unless it is zero.
    kept: BTreeMap<Arc<Origin>, usize>,
    /// Pods that have the entry of an earlier spec, by the limit that the current spec breaks.
    pub(crate) refused_pods: BTreeMap<Limit, BTreeSet<Key>>,
    /// Rules that were refused for the last pod. Its replacement needs the earlier spec too.
    refused_rules: BTreeSet<Arc<Origin>>,
    /// By entry ID, sorted by origin. The first one applies and masks the others.
    declared: BTreeMap<String, Vec<Declared>>,
    /// Resources that were given another class, and whose last spec applies until [`Self::drop_leaving`].
    pub(crate) leaving: BTreeSet<(Kind, Key)>,
    /// Names of nodes with their pods.
    pods_by_node: BTreeSet<(String, Key)>,
    pub(crate) changed_pods: BTreeSet<Key>,
    /// IDs of entries that may differ from the registry.
    pub(crate) changed_entries: BTreeSet<String>,
    pub(crate) have_partners_changed: bool,
    /// The UIDs of Nodes by their names, if the writer has not seen them yet.
    pub(crate) new_nodes: BTreeMap<String, String>,
}

/// An entry, and the resource that declares it.
pub(crate) struct Declared {
    pub(crate) origin: Arc<Origin>,
    pub(crate) entry: Entry,
    /// Its spec is [exempt](crate::custom).
    pub(crate) is_exempt: bool,
    /// IDs of the entries that earlier rules declare for the same pod. They are created first.
    pub(crate) earlier: Vec<String>,
}

/// The result of a rule for a pod that it selects.
#[derive(Debug, PartialEq)]
pub(crate) enum Outcome {
    /// The ID of its entry.
    Declared(String),
    /// The current spec fails for this pod, so it has the entry of the last valid one.
    Kept {
        id: String,
        error: String,
    },
    Failed(String),
    /// The rule is a fallback, and another rule declares an entry.
    NotNeeded,
}

impl Outcome {
    /// The ID of the pod's entry, if the rule declares one.
    fn id(&self) -> Option<&String> {
        match self {
            Self::Declared(id) | Self::Kept { id, .. } => Some(id),
            Self::Failed(_) | Self::NotNeeded => None,
        }
    }
}

impl Model {
    pub(crate) fn new(settings: Settings) -> Self {
        Self {
            settings,
            namespaces: BTreeMap::new(),
            nodes: BTreeMap::new(),
            pods: BTreeMap::new(),
            slices: BTreeMap::new(),
            rules: BTreeMap::new(),
            static_entries: BTreeMap::new(),
            partners: BTreeMap::new(),
            outcomes: BTreeMap::new(),
            kept: BTreeMap::new(),
            refused_pods: BTreeMap::new(),
            refused_rules: BTreeSet::new(),
            declared: BTreeMap::new(),
            leaving: BTreeSet::new(),
            pods_by_node: BTreeSet::new(),
            changed_pods: BTreeSet::new(),
            changed_entries: BTreeSet::new(),
            have_partners_changed: true,
            new_nodes: BTreeMap::new(),
        }
    }

    /// Records the state of an object; `None` if it was deleted.
    pub(crate) fn set(&mut self, kind: Kind, key: &Key, object: Option<&DynamicObject>) {
        let own = self.own(kind, key, object);
        let error = self
            .leaving
            .contains(&(kind, key.clone()))
            .then_some(OTHER_CLASS);
        match kind {
            Kind::Namespace => {
                if replace(&mut self.namespaces, key, object.map(objects::labels)) {
                    let pods = in_namespace(&self.pods, &key.name);
                    self.changed_pods.extend(pods.map(|(pod, _)| pod.clone()));
                }
            }
            Kind::Node => {
                let known = self.nodes.get(key).map(|node| &node["metadata"]["uid"]);
                if let Some(uid) = object.and_then(|node| node.metadata.uid.as_ref())
                    && known.and_then(Value::as_str) != Some(uid.as_str())
                {
                    self.new_nodes.insert(key.name.clone(), uid.clone());
                }
                if replace(&mut self.nodes, key, object.map(objects::template_data)) {
                    let pods = self
                        .pods_by_node
                        .range((key.name.clone(), Key::default())..);
                    let pods = pods.take_while(|(node, _)| *node == key.name);
                    self.changed_pods.extend(pods.map(|(_, pod)| pod.clone()));
                }
            }
            Kind::Pod => self.set_pod(key, object.and_then(Pod::of)),
            Kind::EndpointSlice => self.set_slice(key, object.and_then(EndpointSlice::of)),
            Kind::ClusterSpiffeId => {
                let known = self.rules.get(key);
                let rule = own.map(|own| Custom::new(kind, own, known, error, Rule::parse));
                self.set_rule(key, rule);
            }
            Kind::ClusterStaticEntry => {
                let parse = |spec: &Value| static_entry::parse(&self.settings, spec);
                let known = self.static_entries.get(key);
                let mut entry = own.map(|own| Custom::new(kind, own, known, error, parse));
                entry.iter_mut().for_each(Custom::accept);
                self.set_static_entry(key, entry);
            }
            Kind::ClusterFederatedTrustDomain => {
                let parse = |spec: &Value| trust_domain::parse(&self.settings, spec);
                let known = self.partners.get(key);
                let mut partner = own.map(|own| Custom::new(kind, own, known, error, parse));
                partner.iter_mut().for_each(Custom::accept);
                self.have_partners_changed |= replace(&mut self.partners, key, partner);
            }
        }
    }

    /// The object, if it is a custom resource that applies. A new class often reaches the resources before the
    /// servers, so a resource that gets another class keeps its entries for a while.
    fn own<'a>(
        &mut self,
        kind: Kind,
        key: &Key,
        object: Option<&'a DynamicObject>,
    ) -> Option<&'a DynamicObject> {
        let known = match kind {
            Kind::ClusterSpiffeId => self.rules.get(key).map(|c| &c.origin),
            Kind::ClusterStaticEntry => self.static_entries.get(key).map(|c| &c.origin),
            Kind::ClusterFederatedTrustDomain => self.partners.get(key).map(|c| &c.origin),
            Kind::Namespace | Kind::Node | Kind::Pod | Kind::EndpointSlice => return None,
        };
        self.leaving.remove(&(kind, key.clone()));
        object.filter(|object| match self.settings.owner_of(object) {
            Owner::This => true,
            Owner::OtherClass if known.is_some_and(|known| **known == Origin::of(kind, object)) => {
                self.leaving.insert((kind, key.clone()));
                true
            }
            Owner::OtherClass | Owner::Nobody => false,
        })
    }

    /// Forgets the resources that were given another class.
    pub(crate) fn drop_leaving(&mut self) {
        for (kind, key) in std::mem::take(&mut self.leaving) {
            self.set(kind, &key, None);
        }
    }

    /// Forgets the earlier specs of rules that no pod needs. Call it when all pods are known and
    /// rendered.
    pub(crate) fn accept_rules(&mut self) {
        self.refused_rules
            .retain(|origin| self.rules.values().any(|rule| rule.origin == *origin));
        for rule in self.rules.values_mut() {
            if !self.kept.contains_key(&rule.origin) && !self.refused_rules.contains(&rule.origin) {
                rule.accept();
            }
        }
    }

    /// Makes the writer compare all Nodes with their agents again.
    pub(crate) fn mark_nodes(&mut self) {
        for (key, node) in &self.nodes {
            if let Some(uid) = node["metadata"]["uid"].as_str() {
                self.new_nodes.insert(key.name.clone(), uid.to_owned());
            }
        }
    }

    /// The known objects of a kind.
    pub(crate) fn keys(&self, kind: Kind) -> BTreeSet<Key> {
        match kind {
            Kind::Namespace => self.namespaces.keys().cloned().collect(),
            Kind::Node => self.nodes.keys().cloned().collect(),
            Kind::Pod => self.pods.keys().cloned().collect(),
            Kind::EndpointSlice => self.slices.keys().cloned().collect(),
            Kind::ClusterSpiffeId => self.rules.keys().cloned().collect(),
            Kind::ClusterStaticEntry => self.static_entries.keys().cloned().collect(),
            Kind::ClusterFederatedTrustDomain => self.partners.keys().cloned().collect(),
        }
    }

    /// Renders at most `count` of the changed pods.
    pub(crate) fn render(&mut self, count: usize, directory: &Directory) {
        for _ in 0..count {
            let Some(key) = self.changed_pods.pop_first() else {
                return;
            };
            let positions = self.positions(&key, directory);
            for (origin, outcome) in self.outcomes.remove(&key).unwrap_or_default() {
                if let (Outcome::Kept { .. }, Some(pods)) = (&outcome, self.kept.get_mut(&origin)) {
                    *pods -= 1;
                    if *pods == 0 {
                        self.kept.remove(&origin);
                    }
                }
                if let Outcome::Declared(id) | Outcome::Kept { id, .. } = outcome {
                    self.withdraw(&origin, id);
                }
            }
            for pods in self.refused_pods.values_mut() {
                pods.remove(&key);
            }
            let mut earlier = Vec::new();
            for (origin, mut result) in self.apply_rules(&key, directory) {
                if let Some(Ok((entry, _))) = &mut result {
                    entry.position = positions.get(&origin).copied();
                }
                let custom = self.rules.get(&Key::new("", &origin.name));
                let is_exempt = custom.is_some_and(Custom::is_exempt);
                let is_earlier_exempt = custom.is_some_and(Custom::is_earlier_exempt);
                let outcome = match result {
                    Some(Ok((entry, None))) => {
                        self.refused_rules.remove(&origin);
                        Outcome::Declared(self.declare(&origin, entry, is_exempt, &earlier))
                    }
                    Some(Ok((entry, Some((error, limit))))) => {
                        if let Some(limit) = limit {
                            let pods = self.refused_pods.entry(limit).or_default();
                            pods.insert(key.clone());
                            self.refused_rules.insert(Arc::clone(&origin));
                        }
                        *self.kept.entry(Arc::clone(&origin)).or_default() += 1;
                        let id = self.declare(&origin, entry, is_earlier_exempt, &earlier);
                        Outcome::Kept { id, error }
                    }
                    Some(Err(error)) => Outcome::Failed(error),
                    None => Outcome::NotNeeded,
                };
                earlier.extend(outcome.id().cloned());
                self.outcomes
                    .entry(key.clone())
                    .or_default()
                    .push((origin, outcome));
            }
        }
    }

    /// The position of each rule's entry for a pod. If a change of the rule replaces that entry, the new one takes
    /// its position, so that the pod does not turn to the identity of another rule.
    fn positions(&self, pod: &Key, directory: &Directory) -> BTreeMap<Arc<Origin>, Position> {
        let outcomes = self.outcomes.get(pod).into_iter().flatten();
        let mut known: Vec<_> = outcomes
            .filter_map(|(origin, outcome)| {
                let id = outcome.id()?;
                let stored = directory.entry(id).map(|entry| entry.position());
                let position = stored.or_else(|| self.declared(id)?.entry.position)?;
                Some((position, id, origin))
            })
            .collect();
        known.sort_unstable();
        // Among entries that are ordered by ID, a new ID could displace the first one.
        (known.into_iter().enumerate())
            .filter(|(place, (position, ..))| *place == 0 || *position != Position::BY_ID)
            .map(|(_, (position, _, origin))| (Arc::clone(origin), position))
            .collect()
    }

    /// Takes the ID of a changed entry. The entries of a pod come in the order of their rules.
    pub(crate) fn next_changed_entry(&mut self) -> Option<String> {
        let first = self.changed_entries.first()?;
        let earlier = self.declared(first).into_iter().flat_map(|d| &d.earlier);
        let next = earlier
            .chain([first])
            .find(|id| self.changed_entries.contains(*id))?
            .clone();
        self.changed_entries.take(&next)
    }

    /// The entry that should have this ID.
    pub(crate) fn declared(&self, id: &str) -> Option<&Declared> {
        self.declared.get(id)?.first()
    }

    pub(crate) fn declared_ids(&self) -> impl ExactSizeIterator<Item = &String> {
        self.declared.keys()
    }

    /// The valid `ClusterFederatedTrustDomain` resources; of several for a trust domain, the oldest.
    pub(crate) fn applied_partners(&self) -> Vec<&Partner> {
        let valid = self
            .partners
            .values()
            .filter_map(|c| Some((&c.origin, c.applied()?)));
        let mut seen = BTreeSet::new();
        let by_age = BTreeMap::from_iter(valid).into_values();
        by_age
            .filter(|partner| seen.insert(partner.relationship.trust_domain.as_str()))
            .collect()
    }

    /// The result of each rule that selects the pod, the oldest first; `None` for a fallback that is not needed.
    fn apply_rules(
        &self,
        key: &Key,
        directory: &Directory,
    ) -> Vec<(Arc<Origin>, Option<Rendered>)> {
        let namespace = self.namespaces.get(&Key::new("", &key.namespace));
        let namespace = namespace.filter(|_| !self.settings.ignores(&key.namespace));
        let (Some(pod), Some(namespace)) = (self.pods.get(key), namespace) else {
            return Vec::new();
        };
        let selects =
            |rule: &Rule| rule.namespaces.matches(namespace) && rule.pods.matches(&pod.labels);
        let rules = self.rules.values().filter_map(|c| Some((c, c.applied()?)));
        let rules = rules.filter(|(_, rule)| selects(rule));
        let mut rules: Vec<_> = rules.collect();
        // The sort is stable, so rules of the same second stay in the order of their names.
        rules.sort_by_key(|(custom, rule)| (rule.is_fallback, custom.origin.created));
        let json = std::cell::LazyCell::new(|| {
            serde_json::from_str::<Value>(&pod.json).unwrap_or_default()
        });
        let endpoint = (key.name.clone(), pod.uid.clone());
        let render = |rule: &Rule| {
            let node = self.nodes.get(&Key::new("", &pod.node));
            let node = node.ok_or_else(|| format!("node {} does not exist", pod.node))?;
            let slices = in_namespace(&self.slices, &key.namespace)
                .filter(|(_, slice)| slice.pods.contains(&endpoint));
            rule.render(
                &self.settings,
                &json,
                node,
                slices.map(|(_, slice)| slice.service.as_str()),
            )
        };
        let mut has_entry = false;
        // A full quota is no fault of the spec, and a pod's author could fill it to keep an earlier ID.
        let refusal = |entry: &Entry, is_exempt: bool| {
            let breach = check_enforced(directory, &self.settings, entry, is_exempt).err();
            breach.filter(|breach| breach.rule() != Limit::Entries)
        };
        let render_or_keep = |custom: &Custom<Rule>, rule: &Rule| -> Rendered {
            let earlier = custom.earlier().filter(|rule| selects(rule));
            match (render(rule), earlier.map(render)) {
                (Err(error), Some(Ok(kept))) => Ok((rule.limit(kept), Some((error, None)))),
                (Ok(entry), Some(Ok(kept))) => {
                    let kept = narrowed(&kept, &entry);
                    let breach = refusal(&entry, custom.is_exempt());
                    Ok(
                        match breach
                            .filter(|_| refusal(&kept, custom.is_earlier_exempt()).is_none())
                        {
                            Some(breach) => (kept, Some((breach.to_string(), Some(breach.rule())))),
                            None => (entry, None),
                        },
                    )
                }
                (current, _) => Ok((current?, None)),
            }
        };
        let results = rules.into_iter().map(|(custom, rule)| {
            let result = (!rule.is_fallback || !has_entry).then(|| render_or_keep(custom, rule));
            has_entry |= !rule.is_fallback && matches!(result, Some(Ok(_)));
            (Arc::clone(&custom.origin), result)
        });
        results.collect()
    }

    fn set_rule(&mut self, key: &Key, new: Option<Custom<Rule>>) {
        let versions = [self.rules.get(key), new.as_ref()];
        if versions[0] == versions[1] {
            return;
        }
        for rule in versions.into_iter().flatten().filter_map(Custom::applied) {
            let selected = self
                .pods
                .iter()
                .filter(|(_, pod)| rule.pods.matches(&pod.labels));
            self.changed_pods
                .extend(selected.map(|(pod, _)| pod.clone()));
        }
        replace(&mut self.rules, key, new);
    }

    fn set_pod(&mut self, key: &Key, pod: Option<Pod>) {
        if let Some(old) = self.pods.get(key) {
            self.pods_by_node.remove(&(old.node.clone(), key.clone()));
        }
        self.pods_by_node
            .extend(pod.iter().map(|pod| (pod.node.clone(), key.clone())));
        if replace(&mut self.pods, key, pod) {
            self.changed_pods.insert(key.clone());
        }
    }

    fn set_slice(&mut self, key: &Key, slice: Option<EndpointSlice>) {
        let [old, new] = [self.slices.get(key), slice.as_ref()].map(|slice| {
            BTreeSet::from_iter(
                slice
                    .into_iter()
                    .flat_map(|s| s.pods.iter().map(|pod| (pod, &s.service))),
            )
        });
        let changed = old.symmetric_difference(&new);
        self.changed_pods
            .extend(changed.map(|((name, _), _)| Key::new(&key.namespace, name)));
        replace(&mut self.slices, key, slice);
    }

    fn set_static_entry(&mut self, key: &Key, new: Option<Custom<Entry>>) {
        if let Some(old) = self.static_entries.remove(key)
            && let Some(entry) = old.applied()
        {
            self.withdraw(&old.origin, entry.id.to_string());
        }
        if let Some(new) = &new
            && let Some(entry) = new.applied()
        {
            self.declare(&new.origin, entry.clone(), new.is_exempt(), &[]);
        }
        replace(&mut self.static_entries, key, new);
    }

    /// Returns the ID of the entry.
    fn declare(
        &mut self,
        origin: &Arc<Origin>,
        entry: Entry,
        is_exempt: bool,
        earlier: &[String],
    ) -> String {
        let id = entry.id.to_string();
        let all = self
            .declared
            .entry(id.clone())
            .or_insert_with(|| Vec::with_capacity(1));
        all.insert(
            all.partition_point(|other| other.origin < *origin),
            Declared {
                origin: Arc::clone(origin),
                entry,
                is_exempt,
                earlier: earlier.to_vec(),
            },
        );
        self.changed_entries.insert(id.clone());
        id
    }

    fn withdraw(&mut self, origin: &Origin, id: String) {
        if let Some(all) = self.declared.get_mut(&id) {
            all.retain(|other| *other.origin != *origin);
            if all.is_empty() {
                self.declared.remove(&id);
            }
        }
        self.changed_entries.insert(id);
    }
}

/// An entry. If it is from the last valid spec, also the error of the current one, and the limit that it breaks.
type Rendered = Result<(Entry, Option<(String, Option<Limit>)>), String>;

/// Sets or removes a value. Returns whether that changed the map.
fn replace<T: PartialEq>(map: &mut BTreeMap<Key, T>, key: &Key, value: Option<T>) -> bool {
    let is_change = map.get(key) != value.as_ref();
    match value {
        Some(value) => map.insert(key.clone(), value),
        None => map.remove(key),
    };
    is_change
}

fn in_namespace<'a, T>(
    map: &'a BTreeMap<Key, T>,
    namespace: &'a str,
) -> impl Iterator<Item = (&'a Key, &'a T)> {
    map.range(Key::new(namespace, "")..)
        .take_while(move |(key, _)| key.namespace == namespace)
}

/// For the fuzz target: reads each object of a JSON array as every kind, then deletes them all.
///
/// # Panics
/// An entry is not recognized as the registrar's, or remains after its objects are deleted.
pub fn fuzz(json: &[u8]) {
    let objects: Vec<DynamicObject> = serde_json::from_slice(json).unwrap_or_default();
    let mut raw = RawSettings::default();
    raw.name = "demo".into();
    let domain = TrustDomain::parse("example.org").expect("is a name");
    let mut model = Model::new(Settings::new(raw, &domain).expect("the defaults are valid"));
    for exists in [true, false] {
        for object in &objects {
            for kind in Kind::ALL {
                model.set(kind, &Key::of(object), exists.then_some(object));
            }
        }
        model.render(usize::MAX, &Directory::default());
        model.accept_rules();
        assert!(
            model
                .declared_ids()
                .all(|id| exists && entry::is_owned("demo", id))
        );
    }
}
