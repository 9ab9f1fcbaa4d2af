//! The gRPC methods, from the comments in `api/proto/chancery` and from the reviewed authorization table.

use std::collections::{BTreeMap, BTreeSet};

use chancery_cli::table;
use prost_reflect::{
    DescriptorPool, EnumDescriptor, FieldDescriptor, FileDescriptor, Kind, MessageDescriptor,
    MethodDescriptor, ServiceDescriptor,
};

const AUTHORIZATION: &str = include_str!("../../../admission/src/authz/golden.txt");

/// Columns of the authorization table, and the names of their callers on the page.
const CALLERS: [(&str, &str); 4] = [
    ("local", "admin socket"),
    ("adm-config", "administrators"),
    ("agent", "agents"),
    ("downstream", "downstream servers"),
];

/// Services of the peer port outside the package `chancery.peer.v1`.
const PEER_SERVICES: [&str; 10] = [
    "AuditCopies",
    "AuditPeer",
    "KeyCopies",
    "SettingsPeer",
    "BackupPeer",
    "FederationLeader",
    "InspectPeer",
    "RotationPeer",
    "SwarmPeer",
    "WebCertificates",
];

/// Where a service is served.
#[derive(Clone, Copy, PartialEq)]
enum Place {
    Server,
    Agent,
    Peer,
}

const PLACES: [(Place, &str, &str); 3] = [
    (
        Place::Server,
        "Services of the server",
        "Every server serves them on its admin socket (`api.admin_socket`) and its agent port (`api.address`). Each method lists who may call it:

| caller | who that is |
| --- | --- |
| admin socket | any process that can open the socket |
| administrators | callers of the agent port whose X.509-SVID has an ID in `admin_ids`, or that of an entry with `-admin` |
| agents | attested agents, with their current SVID |
| downstream servers | callers whose X.509-SVID has the ID of an entry with `-downstream` |
| anyone | every caller, even without a certificate; the method itself checks the credentials |",
    ),
    (
        Place::Agent,
        "Services of the agent",
        "`chancery-agent` serves them to workloads on the socket of the Workload API. Calls need the metadata `workload.spiffe.io: true`.",
    ),
    (
        Place::Peer,
        "Services between servers",
        "Servers call each other on the peer port (`peer.address`), and identify each other by their pinned public keys. Only `Bootstrap` also answers \
servers that are not members. These services are not for other clients.",
    ),
];

/// Panics if an item of the `.proto` files has no comment. The test of the manual runs it.
pub(super) fn methods() -> String {
    let pool = DescriptorPool::decode(chancery_api::COMMENTED_FILE_DESCRIPTOR_SET)
        .expect("the build script wrote it");
    let mut services: Vec<_> = pool.services().filter(|s| is_own(s.full_name())).collect();
    services.sort_by_key(|service| service.full_name().to_owned());
    let at = |wanted| services.iter().filter(move |s| place(s) == wanted);

    let mut page = Page::default();
    page.add(table(
        &["service", "methods"],
        PLACES.iter().flat_map(|(place, ..)| at(*place)).map(|s| {
            let methods = s.methods().map(|m| link(m.name(), &method_heading(&m)));
            let methods = methods.collect::<Vec<_>>().join(", ");
            format!("| {} | {methods} |", link(s.full_name(), s.full_name()))
        }),
    ));
    for (place, heading, text) in PLACES {
        page.add(format!("## {heading}\n\n{text}"));
        at(place).for_each(|service| page.service(service));
    }
    page.add("## Types of fields");
    page.field_types(&pool);
    page.blocks.join("\n\n") + "\n"
}

#[derive(Default)]
struct Page {
    blocks: Vec<String>,
    /// Full names of the messages and enums that fields link to.
    linked: BTreeSet<String>,
}

impl Page {
    fn add(&mut self, block: impl Into<String>) {
        self.blocks.push(block.into());
    }

    fn service(&mut self, service: &ServiceDescriptor) {
        let (file, name) = (service.parent_file(), service.full_name());
        self.add(format!("### {name}"));
        self.add(comment(&file, service.path(), name));
        self.add(format!("File: [`{0}`](../../api/proto/{0})", file.name()));
        for method in service.methods() {
            self.add(format!("#### {}", method_heading(&method)));
            self.add(comment(&file, method.path(), method.full_name()));
            if let Some(callers) = callers(&method) {
                self.add(format!("Callers: {callers}."));
            }
            self.body("Request", &method.input(), method.is_client_streaming());
            self.body("Response", &method.output(), method.is_server_streaming());
        }
    }

    fn body(&mut self, role: &str, message: &MessageDescriptor, is_stream: bool) {
        let stream = if is_stream { "a stream of " } else { "" };
        let name = short_name(message.full_name());
        let title = format!("**{role}:** {stream}`{name}`");
        if message.fields().len() == 0 {
            return self.add(format!("{title}, without fields."));
        }
        let about = comment(&message.parent_file(), message.path(), message.full_name());
        self.add(format!("{title}. {about}"));
        self.fields(message);
    }

    fn fields(&mut self, message: &MessageDescriptor) {
        let mut rows = Vec::new();
        for field in message.fields() {
            let about = comment(&field.parent_file(), field.path(), field.full_name());
            let (name, kind) = (field.name(), self.type_of(&field));
            rows.push(format!("| `{name}` | {kind} | {} |", cell(&about)));
        }
        self.add(table(&["field", "type", "meaning"], rows.into_iter()));
    }

    fn type_of(&mut self, field: &FieldDescriptor) -> String {
        if let (true, Kind::Message(entry)) = (field.is_map(), field.kind()) {
            let key = self.type_of(&entry.map_entry_key_field());
            let value = self.type_of(&entry.map_entry_value_field());
            return format!("map from {key} to {value}");
        }
        let mut named = |name: &str| {
            if !is_own(name) {
                return format!("`{name}`");
            }
            self.linked.insert(name.to_owned());
            link(short_name(name), name)
        };
        let kind = match field.kind() {
            Kind::Message(message) => named(message.full_name()),
            Kind::Enum(values) => named(values.full_name()),
            scalar => format!("`{scalar:?}`").to_lowercase(),
        };
        if field.is_list() {
            format!("repeated {kind}")
        } else if field.field_descriptor_proto().proto3_optional() {
            format!("optional {kind}")
        } else if let Some(choice) = field.containing_oneof() {
            format!("{kind}, in oneof `{}`", choice.name())
        } else {
            kind
        }
    }

    /// Adds the linked types in the order of their names. Each can link to further ones.
    fn field_types(&mut self, pool: &DescriptorPool) {
        let mut sections = BTreeMap::new();
        while let Some(name) = self.linked.pop_first() {
            if sections.contains_key(&name) {
                continue;
            }
            let mut section = Page::default();
            section.add(format!("### {name}"));
            if let Some(message) = pool.get_message_by_name(&name) {
                section.add(comment(&message.parent_file(), message.path(), &name));
                section.fields(&message);
            } else {
                section.values(&pool.get_enum_by_name(&name).expect("a field has it"));
            }
            self.linked.append(&mut section.linked);
            sections.insert(name, section.blocks);
        }
        self.blocks.extend(sections.into_values().flatten());
    }

    fn values(&mut self, values: &EnumDescriptor) {
        let file = values.parent_file();
        self.add(comment(&file, values.path(), values.full_name()));
        let rows = values.values().map(|value| {
            let about = comment(&file, value.path(), value.full_name());
            format!("| `{}` | {} |", value.name(), cell(&about))
        });
        self.add(table(&["value", "meaning"], rows));
    }
}

fn place(service: &ServiceDescriptor) -> Place {
    if service.methods().all(|method| callers(&method).is_some()) {
        Place::Server
    } else if ["chancery.workload.v1", "chancery.explain.v1"].contains(&service.package_name()) {
        Place::Agent
    } else if service.package_name() == "chancery.peer.v1"
        || PEER_SERVICES.contains(&service.name())
    {
        Place::Peer
    } else {
        panic!(
            "{} is missing from node/admission/src/authz/golden.txt; if only nodes call it, add it to PEER_SERVICES",
            service.full_name()
        )
    }
}

/// Who may call `method`; `None` if the authorization table does not have it.
fn callers(method: &MethodDescriptor) -> Option<String> {
    let path = format!("/{}/{}", method.parent_service().full_name(), method.name());
    let row = |first: &str| {
        let mut rows = AUTHORIZATION.lines().map(str::split_whitespace);
        rows.find(|cells| cells.clone().next() == Some(first))
    };
    let heading = row("method").expect("the table has a heading");
    let cells: BTreeMap<_, _> = heading.zip(row(&path)?).collect();
    // The cell of an admitted caller has its role, in lower case.
    let admits = |column: &str| cells[column].starts_with(|c: char| c.is_ascii_lowercase());
    if admits("none") {
        return Some("anyone".to_owned());
    }
    let admitted = CALLERS.iter().filter(|(column, _)| admits(column));
    let names: Vec<_> = admitted.map(|(_, name)| *name).collect();
    Some(names.join(", "))
}

/// The comment above an item, one line for each paragraph. Every item must have one.
fn comment(file: &FileDescriptor, path: &[i32], name: &str) -> String {
    let source = file.file_descriptor_proto().source_code_info.iter();
    let mut locations = source.flat_map(|source| &source.location);
    let location = locations.find(|location| location.path == path);
    let text = location.map_or("", |location| location.leading_comments());
    assert!(!text.trim().is_empty(), "{name} has no comment");
    let paragraphs = text.split("\n\n");
    let paragraphs = paragraphs.map(|text| text.split_whitespace().collect::<Vec<_>>().join(" "));
    paragraphs.collect::<Vec<_>>().join("\n\n")
}

fn is_own(full_name: &str) -> bool {
    full_name.starts_with("chancery.")
}

/// Own types lose their package.
fn short_name(full_name: &str) -> &str {
    match full_name.split_once(".v1.") {
        Some((_, name)) if is_own(full_name) => name,
        _ => full_name,
    }
}

/// Unique on the page, although two packages have a service `Revocations`.
fn method_heading(method: &MethodDescriptor) -> String {
    format!("{}/{}", method.parent_service().full_name(), method.name())
}

fn link(text: &str, heading: &str) -> String {
    let anchor = heading.to_lowercase().replace(['.', '/'], "");
    format!("[`{text}`](#{anchor})")
}

fn cell(text: &str) -> String {
    text.replace("\n\n", " ").replace('|', r"\|")
}
