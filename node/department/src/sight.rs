//! What a caller may see. A caller with roles in some departments must learn nothing about the others:
//! no object, no count, and no difference between a missing object and a foreign one.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;

use aws_lc_rs::hmac;
use chancery_api::chancery::audit::v1 as audit;
use chancery_audit_log::Timestamp;
use chancery_cluster::state_handle::StateHandle;
use chancery_raft_store::Directory;
use chancery_raft_store::apply::token_of_agent;
use chancery_raft_store::command::SetObject;
use chancery_raft_store::directory::SERVER_PATH;
use chancery_raft_store::model::{Agent, Department, Entry, Right, Rights};
use chancery_raft_store::view::Table;
use serde_json::Value;

/// Fields of audit events that say what an event is about.
const ABOUT: [&str; 5] = ["spiffe_id", "id", "prefix", "department", "actor"];
/// Bytes of a page token that authenticate it.
const TAG_BYTES: usize = 16;

/// The objects that a caller may see.
#[derive(Clone, Debug, Default)]
pub struct Sight {
    /// `None` for all objects, also those outside departments.
    departments: Option<Vec<Arc<Department>>>,
    /// An unused join token would give the caller identities that its roles do not.
    hides_tokens: bool,
}

impl Sight {
    /// What a caller with these bindings sees by one right. The default sees everything.
    pub fn of(directory: &Directory, rights: &Rights, right: Right) -> Self {
        let all = directory.departments().all();
        let own = all.filter(|department| rights.within(right, &department.name));
        Self {
            departments: (!rights.everywhere(right)).then(|| own.cloned().collect()),
            hides_tokens: !rights.everywhere(Right::Administer),
        }
    }

    /// The same objects, but never an unused join token.
    #[must_use]
    pub fn without_tokens(self) -> Self {
        Self {
            hides_tokens: true,
            ..self
        }
    }

    /// Whether the caller sees everything.
    pub fn is_whole(&self) -> bool {
        self.departments.is_none()
    }

    /// Whether the caller administers the whole cluster.
    pub fn is_administrator(&self) -> bool {
        !self.hides_tokens
    }

    /// Whether it sees the objects of this department, or of none if the name is empty.
    pub fn has_department(&self, name: &str) -> bool {
        self.has(|department| department.name == name)
    }

    /// Whether it sees the entries or the swarm with this path.
    pub fn has_path(&self, path: &str) -> bool {
        self.has(|department| department.contains(path))
    }

    /// Whether it may know of a set, an entry or a swarm with this name.
    pub fn has_name(&self, name: &str) -> bool {
        self.has(|department| department.has_name(name))
    }

    /// Whether it may know which agents are below this parent.
    pub fn has_parent(&self, directory: &Directory, path: &str) -> bool {
        self.may_use(path)
            || directory
                .agent(path)
                .is_some_and(|agent| self.has_agent(directory, agent))
    }

    /// Whether it sees this agent: one of its own, or a host that it may use.
    pub fn has_agent(&self, directory: &Directory, agent: &Agent) -> bool {
        self.has_agent_without_entries(directory, agent)
            || directory
                .direct_entries(agent)
                .any(|entry| self.may_use(&entry.spiffe_path))
    }

    fn has_agent_without_entries(&self, directory: &Directory, agent: &Agent) -> bool {
        self.has_department(&agent.department)
            || self.may_use(&agent.path)
            || self.has(|d| d.claim(agent).is_some() && directory.owner_of(agent) == d.name)
    }

    /// All agents that it [sees](Self::has_agent), in insertion order. It reads its own entries and hosts, or the entries
    /// of the other hosts, whichever are fewer.
    pub fn agents<'a>(&self, directory: &'a Directory) -> impl Iterator<Item = &'a Arc<Agent>> {
        let has_few_entries = 2 * self.count(directory, Table::Entries) < directory.entry_count();
        let Some(own) = self.departments.as_ref().filter(|_| has_few_entries) else {
            let all = directory.agents_after(0);
            return Vec::from_iter(all.filter(|agent| self.has_agent(directory, agent)))
                .into_iter();
        };
        let mut agents = Vec::from_iter(own.iter().flat_map(|d| directory.agents_near(d)));
        agents.retain(|agent| self.has_agent_without_entries(directory, agent));
        let (mut parents, mut aliases) = (BTreeSet::new(), BTreeSet::new());
        for entry in self.entries_of_usable_ids(directory) {
            if entry.parent_path != SERVER_PATH {
                parents.insert(entry.parent_path.as_str());
            } else if !entry.selectors.is_empty() {
                aliases.insert(entry.selectors.as_slice());
            }
        }
        agents.extend(parents.into_iter().filter_map(|path| directory.agent(path)));
        agents.extend(
            aliases
                .into_iter()
                .flat_map(|all| directory.agents_having(all)),
        );
        agents.sort_by_cached_key(|agent| agent.sequence);
        agents.dedup_by_key(|agent| agent.sequence);
        agents.into_iter()
    }

    fn entries_of_usable_ids<'a>(
        &self,
        directory: &'a Directory,
    ) -> impl Iterator<Item = &'a Arc<Entry>> {
        let mut prefixes = Vec::new();
        for department in self.departments.iter().flatten() {
            prefixes.extend((!department.is_isolated()).then_some(department.prefix.as_str()));
            prefixes.extend(department.limits.allowed_parents.iter().map(String::as_str));
        }
        directory
            .candidates_within(&prefixes, 0)
            .filter(|entry| self.may_use(&entry.spiffe_path))
    }

    fn may_use(&self, parent: &str) -> bool {
        self.has(|department| department.contains(parent) || department.shares(parent))
    }

    /// What an answer must add if the caller does not see everything.
    pub fn note(&self) -> Option<&'static str> {
        (!self.is_whole()).then_some("this covers only your departments")
    }

    /// Whether it sees this object.
    pub fn has_object(&self, object: &SetObject) -> bool {
        match object {
            SetObject::Department(department) => self.has_department(&department.name),
            SetObject::Relationship(_) => self.is_whole(),
            SetObject::Swarm(swarm) => self.has_path(&swarm.prefix),
            SetObject::Binding(binding) => self.has_department(&binding.department),
            SetObject::Entry(entry) => self.has_path(&entry.spiffe_path),
        }
    }

    /// The name of an object's set for the caller: empty if it has none, `*` if that is another's.
    pub fn set_of(&self, directory: &Directory, row_key: &[u8]) -> String {
        match directory.sets().of(row_key) {
            Some(name) if !self.has_name(name) => "*".to_owned(),
            name => name.unwrap_or_default().to_owned(),
        }
    }

    /// Number of the entries or agents that it sees.
    pub fn count(&self, directory: &Directory, table: Table) -> usize {
        let count = |of| directory.count(table, of).unwrap_or(0);
        match &self.departments {
            Some(_) if table == Table::Agents => self.agents(directory).count(),
            Some(own) => own
                .iter()
                .map(|department| count(Some(&**department)))
                .sum(),
            None => count(None),
        }
    }

    /// Number of the entries that it sees, without the [automatic](Entry::is_automatic) ones.
    pub fn written_entry_count(&self, directory: &Directory) -> usize {
        let Some(own) = &self.departments else {
            return directory.written_entry_count();
        };
        own.iter()
            .filter(|department| !department.is_isolated())
            .filter_map(|department| {
                directory
                    .departments()
                    .written_entry_count(&department.prefix)
            })
            .sum()
    }

    fn has(&self, is_it: impl Fn(&Department) -> bool) -> bool {
        let own = self.departments.as_ref();
        own.is_none_or(|own| own.iter().any(|department| is_it(department)))
    }

    /// The entry as the caller may see it: without an unused join token.
    pub fn entry<'a>(&self, state: &StateHandle, entry: &'a Entry) -> Cow<'a, Entry> {
        match self.hides_tokens {
            true => self.entry_in(&state.local(), entry),
            false => Cow::Borrowed(entry),
        }
    }

    /// The same for a caller that holds the state already.
    pub fn entry_in<'a>(&self, directory: &Directory, entry: &'a Entry) -> Cow<'a, Entry> {
        if !self.hides_tokens || !has_unused_token(directory, entry) {
            return Cow::Borrowed(entry);
        }
        let mut hidden = entry.clone();
        let values = hidden
            .selectors
            .iter_mut()
            .map(|selector| &mut selector.value);
        for text in values.chain([&mut *hidden.parent_path]) {
            if let Some(at) = unused_token_at(directory, text) {
                text.replace_range(at.., "unused");
            }
        }
        Cow::Owned(hidden)
    }

    /// The department as the caller may see it: without unused join tokens in its limits.
    pub fn department_in(&self, directory: &Directory, department: &Department) -> Department {
        let mut shown = department.clone();
        let limits = &mut shown.limits;
        let of_policy = limits.policy.iter_mut().flat_map(|policy| {
            policy
                .agents
                .iter_mut()
                .chain(&mut policy.required_selectors)
        });
        for text in limits
            .allowed_parents
            .iter_mut()
            .chain(of_policy)
            .filter(|_| self.hides_tokens)
        {
            // A required selector is `PATH=SELECTOR`.
            let end = text.find('=').unwrap_or(text.len());
            if let Some(at) = unused_token_at(directory, &text[..end]) {
                text.replace_range(at..end, "unused");
            }
        }
        shown
    }

    /// The page token for the caller. A plain one is a number that grows with every object of the cluster.
    pub fn seal_page_token(&self, token: String) -> String {
        let (Some(key), Ok(number)) = (self.page_key(), token.parse::<u64>()) else {
            return token;
        };
        let tag = hmac::sign(&key, &number.to_be_bytes());
        let tag = &tag.as_ref()[..TAG_BYTES];
        hex::encode([tag, &(number ^ mask(&key, tag)).to_be_bytes()].concat())
    }

    /// The plain page token; `None` if the caller did not get this one.
    pub fn open_page_token(&self, token: &str) -> Option<String> {
        let Some(key) = self.page_key().filter(|_| !token.is_empty()) else {
            return Some(token.to_owned());
        };
        let bytes = hex::decode(token).ok()?;
        let (tag, masked) = bytes.split_at_checked(TAG_BYTES)?;
        let number = u64::from_be_bytes(masked.try_into().ok()?) ^ mask(&key, tag);
        Some(number.to_string()).filter(|plain| self.seal_page_token(plain.clone()) == token)
    }

    fn page_key(&self) -> Option<hmac::Key> {
        let first = self.departments.as_ref()?.first()?;
        Some(hmac::Key::new(hmac::HMAC_SHA256, &first.page_key))
    }

    /// A condition that every audit event meets which the caller may see. It keeps other events from
    /// deciding where pages end. `root` is `spiffe://` and the trust domain.
    pub fn audit_condition(&self, root: &str, caller: &str) -> Option<audit::Match> {
        let own = self.departments.as_ref()?.iter();
        let each = |d: &Arc<Department>| {
            let id = (!d.is_isolated()).then(|| format!("{root}{}", d.prefix));
            id.into_iter().chain([d.name.clone()])
        };
        let values: Vec<_> = own.flat_map(each).chain([caller.to_owned()]).collect();
        Some(audit::Match {
            fields: ABOUT.map(str::to_owned).into(),
            values,
            is_prefix: true,
        })
    }

    /// Whether the caller may see an audit event: a change of its own objects, a credential of its own
    /// IDs, or a refusal of one of its own calls. Events from before a department's creation may be those of
    /// another team, which had its name or prefix.
    pub fn has_event(&self, root: &str, caller: &str, json: &str) -> bool {
        if self.is_whole() {
            return true;
        }
        let event: Value = serde_json::from_str(json).unwrap_or_default();
        // The leader's clock has also dated the department.
        let time = event["committed_at"].as_str().or(event["time"].as_str());
        let Some(time) = time.and_then(Timestamp::parse) else {
            return false;
        };
        let existed = |department: &Department| department.created_unix_us() <= time.micros();
        let is_own = |value: &Value| {
            let text = |field| value.get(field).and_then(Value::as_str);
            match (
                text("department"),
                text("spiffe_id").or(text("prefix")).or(text("id")),
            ) {
                (Some(name), _) => self.has(|d| d.name == name && existed(d)),
                (None, id) => id
                    .and_then(|id| id.strip_prefix(root))
                    .is_some_and(|path| self.has(|d| d.contains(path) && existed(d))),
            }
        };
        match event["event"].as_str() {
            Some("call_refused") => event["actor"] == caller && self.has(existed),
            // An entry may have moved from one department to another.
            _ if event.get("object").is_some() => {
                let values = [&event["before"], &event["after"]];
                values.iter().any(|v| !v.is_null())
                    && values.iter().all(|v| v.is_null() || is_own(v))
            }
            _ => is_own(&event),
        }
    }
}

/// Whether the parent or a selector of an entry has a join token that is still secret.
pub fn has_unused_token(directory: &Directory, entry: &Entry) -> bool {
    let values = entry.selectors.iter().map(|selector| &selector.value);
    let mut texts = values.chain([&*entry.parent_path]);
    texts.any(|text| unused_token_at(directory, text).is_some())
}

/// Where an unused join token begins in a text that ends with the path of its agent.
fn unused_token_at(directory: &Directory, text: &str) -> Option<usize> {
    let at = text.find(Agent::JOIN_TOKEN_PATH)?;
    let is_unused = directory.has_join_token(&token_of_agent(&text[at..])?);
    is_unused.then_some(at + Agent::JOIN_TOKEN_PATH.len())
}

/// The key stream of a page token (a synthetic IV, as in RFC 5297).
fn mask(key: &hmac::Key, tag: &[u8]) -> u64 {
    let stream = hmac::sign(key, tag);
    stream
        .as_ref()
        .first_chunk()
        .map_or(0, |bytes| u64::from_be_bytes(*bytes))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use chancery_raft_store::model::Selector;
    use proptest::prelude::*;
    use prost::Message as _;
    use serde_json::json;

    use super::*;

    fn of(name: &str) -> Sight {
        let department = Department {
            name: name.into(),
            prefix: format!("/{name}"),
            page_key: name.into(),
            created_at: 1,
            created_at_millis: 500,
            ..Department::default()
        };
        Sight {
            departments: Some(vec![Arc::new(department)]),
            hides_tokens: true,
        }
    }

    #[test]
    fn agents_are_those_of_has_agent() {
        let mut sight = of("a");
        let department = Arc::make_mut(&mut sight.departments.as_mut().unwrap()[0]);
        department.limits.allowed_parents.push("/shared".into());
        let mut directory = Directory::default();
        let selectors = |value: &str| {
            vec![Selector {
                kind: "t".into(),
                value: value.into(),
            }]
        };
        for sequence in 1..=6 {
            let path = format!("/host/{sequence}");
            let agent = Agent {
                selectors: selectors(&path),
                department: if sequence == 1 { "a" } else { "" }.into(),
                path,
                sequence,
                ..Agent::default()
            };
            let key = Table::Agents.key(agent.path.as_bytes());
            directory
                .absorb_row(&key, Some(&agent.encode_to_vec()))
                .unwrap();
        }
        let entries = [
            ("/host/2", "/a/web", "x"),
            ("/host/3", "/shared/rack", "x"),
            (SERVER_PATH, "/shared", "/host/4"),
            (SERVER_PATH, "/b", "/host/5"),
            ("/host/6", "/ab", "x"),
        ];
        for (sequence, (parent, path, selector)) in (1_u64..).zip(entries) {
            let entry = Entry {
                id: sequence.to_string().into(),
                sequence,
                parent_path: parent.into(),
                spiffe_path: path.into(),
                selectors: selectors(selector).into(),
                ..Entry::default()
            };
            let key = Table::Entries.key(entry.id.as_bytes());
            directory
                .absorb_row(&key, Some(&entry.encode_to_vec()))
                .unwrap();
        }
        let seen = directory
            .agents_after(0)
            .filter(|agent| sight.has_agent(&directory, agent));
        assert!(sight.agents(&directory).eq(seen));
        assert!(
            sight
                .agents(&directory)
                .map(|agent| agent.sequence)
                .eq(1..=4)
        );
        assert_eq!(Sight::default().agents(&directory).count(), 6);
    }

    fn sees_at(time: &str, mut event: Value) -> bool {
        event["time"] = time.into();
        of("a").has_event("spiffe://td", "user:corp:alice", &event.to_string())
    }

    #[test]
    fn has_event_from_before_the_department_is_false() {
        for event in [
            json!({"object": "role_binding", "after": {"department": "a"}}),
            json!({"event": "workload_x509_svid", "id": "spiffe://td/a"}),
            json!({"event": "call_refused", "actor": "user:corp:alice"}),
        ] {
            assert!(!sees_at("1970-01-01T00:00:01.499999Z", event.clone()));
            assert!(sees_at("1970-01-01T00:00:01.500000Z", event));
        }
    }

    #[test]
    fn has_event_of_other_department_is_false() {
        let sees = |event| sees_at("1970-01-01T00:00:01.500000Z", event);
        let entry = |path: &str| json!({"spiffe_id": format!("spiffe://td{path}")});
        assert!(sees(
            json!({"object": "entry", "before": null, "after": entry("/a/x")})
        ));
        assert!(!sees(
            json!({"object": "entry", "before": entry("/b/x"), "after": entry("/a/x")})
        ));
        assert!(!sees(
            json!({"object": "entry", "before": entry("/ab"), "after": null})
        ));
        assert!(sees(
            json!({"object": "agent", "after": {"department": "a", "spiffe_id": "spiffe://td/spire/agent/x"}})
        ));
        assert!(!sees(
            json!({"object": "role_binding", "after": {"department": ""}})
        ));
        assert!(sees(
            json!({"event": "workload_x509_svid", "id": "spiffe://td/a"})
        ));
        assert!(!sees(
            json!({"event": "workload_x509_svid", "id": "spiffe://td.org/a"})
        ));
        assert!(sees(
            json!({"event": "call_refused", "actor": "user:corp:alice"})
        ));
        assert!(!sees(
            json!({"event": "call_refused", "actor": "user:corp:bob", "id": "spiffe://td/a"})
        ));
        assert!(!of("a").has_event("spiffe://td", "", "not JSON"));
    }

    proptest! {
        #[test]
        fn open_page_token_works_only_for_own_tokens(number: u64, other in ".{1,60}") {
            let sealed = of("a").seal_page_token(number.to_string());
            prop_assert_eq!(of("a").open_page_token(&sealed), Some(number.to_string()));
            prop_assert_eq!(of("b").open_page_token(&sealed), None);
            prop_assert_eq!(of("a").open_page_token(&number.to_string()), None);
            prop_assert_eq!(of("a").open_page_token(&other), None);
        }
    }
}
