//! The compiled definitions are equal to SPIRE's.
//!
//! `tests/vectors/wire.json` contains the facts from SPIRE's own descriptors. Both sides are
//! converted to lines of the form `subject: description` and must have the same ones, so missing
//! and additional facts both fail.

use std::collections::{BTreeMap, BTreeSet};

use prost::Message as _;
use prost_reflect::{
    Cardinality, DescriptorPool, DynamicMessage, EnumDescriptor, FieldDescriptor, Kind,
    MessageDescriptor, ServiceDescriptor, Syntax,
};
use serde_json::{Map, Value};

const WIRE_JSON: &str = include_str!(concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../tests/vectors/wire.json"
));

/// Packages that are not SPIRE's, and so not in its table.
const OUTSIDE: [&str; 5] = [
    "chancery.",
    "envoy.",
    "google.protobuf",
    "google.rpc",
    "istio.",
];

/// Chancery's additions to SPIRE's messages. SPIRE's clients skip these fields.
const ADDED: [&str; 6] = [
    "message spire.api.types.Entry field 100",
    "message spire.api.types.Entry.SvidValues",
    "message spire.api.types.Entry.SvidValues field 1",
    "message spire.api.types.Entry.SvidValues field 2",
    "message spire.api.types.Entry.SvidValues field 3",
    "message spire.api.types.EntryMask field 100",
];

/// Descriptions by subject, such as `message M field 3` -> `name=... type=...`.
type Facts = BTreeMap<String, String>;

fn pool() -> DescriptorPool {
    DescriptorPool::decode(chancery_api::FILE_DESCRIPTOR_SET).expect("the build script wrote it")
}

fn wire() -> Map<String, Value> {
    match serde_json::from_str(WIRE_JSON).expect("checked-in JSON") {
        Value::Object(wire) => wire,
        other => panic!("not an object: {other}"),
    }
}

fn outside(package: &str) -> bool {
    OUTSIDE.iter().any(|prefix| package.starts_with(prefix))
}

fn put(facts: &mut Facts, subject: String, what: String) {
    if let Some(before) = facts.insert(subject.clone(), what) {
        panic!("{subject} is listed twice, first as {before}");
    }
}

/// Every difference, by subject; empty if both sides are equal.
fn differences(want: &Facts, have: &Facts) -> Vec<String> {
    let subjects: BTreeSet<_> = want.keys().chain(have.keys()).collect();
    subjects
        .into_iter()
        .filter_map(|subject| match (want.get(subject), have.get(subject)) {
            (Some(want), Some(have)) if want == have => None,
            (Some(want), Some(have)) => Some(format!("{subject}: is [{have}], must be [{want}]")),
            (Some(want), None) => Some(format!("{subject}: missing, must be [{want}]")),
            (None, Some(have)) => Some(format!("{subject}: not SPIRE's, is [{have}]")),
            (None, None) => unreachable!("the subject is a key of one of the maps"),
        })
        .collect()
}

// The facts of the table. Unknown members fail, so that no fact is overlooked.

fn object<'a>(value: &'a Value, known: &[&str]) -> &'a Map<String, Value> {
    let object = value.as_object().expect("an object");
    for key in object.keys() {
        assert!(known.contains(&key.as_str()), "unknown member {key}");
    }
    object
}

fn text<'a>(object: &'a Map<String, Value>, key: &str, default: &'a str) -> &'a str {
    object
        .get(key)
        .map_or(default, |value| value.as_str().expect("a string"))
}

fn flag(object: &Map<String, Value>, key: &str) -> bool {
    object
        .get(key)
        .is_some_and(|value| value.as_bool().expect("a boolean"))
}

fn section<'a>(wire: &'a Map<String, Value>, name: &str) -> &'a Map<String, Value> {
    wire[name].as_object().expect("an object")
}

fn items(value: &Value) -> &[Value] {
    value.as_array().expect("an array")
}

fn wanted(wire: &Map<String, Value>) -> Facts {
    for name in wire.keys() {
        assert!(
            ["enums", "files", "messages", "services", "source"].contains(&name.as_str()),
            "unknown section {name}"
        );
    }
    let mut facts = Facts::new();
    for (path, package) in section(wire, "files") {
        let package = package.as_str().expect("a string");
        put(
            &mut facts,
            format!("file {path}"),
            format!("package={package} syntax=proto3"),
        );
    }
    for (name, message) in section(wire, "messages") {
        put(&mut facts, format!("message {name}"), String::new());
        for field in items(&object(message, &["fields"])["fields"]) {
            let field = object(
                field,
                &["deprecated", "kind", "label", "n", "name", "oneof", "type"],
            );
            put(
                &mut facts,
                format!("message {name} field {}", field["n"]),
                field_line(
                    text(field, "name", ""),
                    text(field, "type", ""),
                    text(field, "kind", "scalar"),
                    text(field, "label", "-"),
                    text(field, "oneof", "-"),
                    flag(field, "deprecated"),
                ),
            );
        }
    }
    for (name, values) in section(wire, "enums") {
        put(&mut facts, format!("enum {name}"), String::new());
        for (number, value) in values.as_object().expect("an object") {
            put(
                &mut facts,
                format!("enum {name} value {number}"),
                value.as_str().expect("a string").to_owned(),
            );
        }
    }
    for (name, methods) in section(wire, "services") {
        put(&mut facts, format!("service {name}"), String::new());
        for method in items(methods) {
            let method = object(
                method,
                &[
                    "client_stream",
                    "in",
                    "name",
                    "out",
                    "path",
                    "server_stream",
                ],
            );
            put(
                &mut facts,
                format!("service {name} method {}", text(method, "name", "")),
                method_line(
                    text(method, "path", ""),
                    text(method, "in", ""),
                    flag(method, "client_stream"),
                    text(method, "out", ""),
                    flag(method, "server_stream"),
                ),
            );
        }
    }
    facts
}

// The facts of the descriptors.

fn compiled(pool: &DescriptorPool) -> Facts {
    let mut facts = Facts::new();
    for file in pool.files().filter(|file| !outside(file.package_name())) {
        let syntax = match file.syntax() {
            Syntax::Proto3 => "proto3",
            Syntax::Proto2 => "proto2",
        };
        put(
            &mut facts,
            format!("file {}", file.name()),
            format!("package={} syntax={syntax}", file.package_name()),
        );
    }
    for message in pool.all_messages() {
        // The entry messages of map fields are part of the field's type.
        if !outside(message.package_name()) && !message.is_map_entry() {
            message_facts(&mut facts, &message);
        }
    }
    for enumeration in pool.all_enums() {
        if !outside(enumeration.package_name()) {
            enum_facts(&mut facts, &enumeration);
        }
    }
    for service in pool.services() {
        if !outside(service.package_name()) {
            service_facts(&mut facts, &service);
        }
    }
    facts
}

fn message_facts(facts: &mut Facts, message: &MessageDescriptor) {
    let name = message.full_name();
    put(facts, format!("message {name}"), String::new());
    for field in message.fields() {
        let (kind, type_name) = if field.is_map() {
            let Kind::Message(entry) = field.kind() else {
                unreachable!("a map field is a field of entry messages")
            };
            let key = type_name(&entry.map_entry_key_field());
            let value = type_name(&entry.map_entry_value_field());
            ("map", format!("map<{key},{value}>"))
        } else {
            let kind = match field.kind() {
                Kind::Message(_) => "message",
                Kind::Enum(_) => "enum",
                _ => "scalar",
            };
            (kind, type_name(&field))
        };
        let label = match field.cardinality() {
            _ if field.is_map() => "-",
            Cardinality::Repeated => "repeated",
            Cardinality::Required => "required",
            Cardinality::Optional if field.field_descriptor_proto().proto3_optional() => "optional",
            Cardinality::Optional => "-",
        };
        // The compiler represents `optional` as a oneof with one member. It is not a real oneof.
        let oneof = field
            .containing_oneof()
            .filter(|oneof| !oneof.is_synthetic());
        put(
            facts,
            format!("message {name} field {}", field.number()),
            field_line(
                field.name(),
                &type_name,
                kind,
                label,
                oneof.as_ref().map_or("-", |oneof| oneof.name()),
                deprecated(&field),
            ),
        );
    }
}

fn type_name(field: &FieldDescriptor) -> String {
    match field.kind() {
        Kind::Message(message) => message.full_name().to_owned(),
        Kind::Enum(enumeration) => enumeration.full_name().to_owned(),
        scalar => format!("{scalar:?}").to_lowercase(),
    }
}

fn deprecated(field: &FieldDescriptor) -> bool {
    field
        .field_descriptor_proto()
        .options
        .as_ref()
        .is_some_and(|options| options.deprecated())
}

fn enum_facts(facts: &mut Facts, enumeration: &EnumDescriptor) {
    let name = enumeration.full_name();
    put(facts, format!("enum {name}"), String::new());
    for value in enumeration.values() {
        put(
            facts,
            format!("enum {name} value {}", value.number()),
            value.name().to_owned(),
        );
    }
}

fn service_facts(facts: &mut Facts, service: &ServiceDescriptor) {
    let name = service.full_name();
    put(facts, format!("service {name}"), String::new());
    for method in service.methods() {
        put(
            facts,
            format!("service {name} method {}", method.name()),
            method_line(
                &format!("/{name}/{}", method.name()),
                method.input().full_name(),
                method.is_client_streaming(),
                method.output().full_name(),
                method.is_server_streaming(),
            ),
        );
    }
}

// The line format of both sides.

fn field_line(
    name: &str,
    type_name: &str,
    kind: &str,
    label: &str,
    oneof: &str,
    deprecated: bool,
) -> String {
    format!(
        "name={name} type={type_name} kind={kind} label={label} oneof={oneof} \
         deprecated={deprecated}"
    )
}

fn method_line(
    path: &str,
    input: &str,
    client_stream: bool,
    output: &str,
    server_stream: bool,
) -> String {
    format!(
        "path={path} in={input} client_stream={client_stream} out={output} \
         server_stream={server_stream}"
    )
}

#[test]
fn descriptors_equal_spires_wire_facts() {
    let mut compiled = compiled(&pool());
    for subject in ADDED {
        assert!(compiled.remove(subject).is_some(), "{subject} is missing");
    }
    let differences = differences(&wanted(&wire()), &compiled);
    assert!(
        differences.is_empty(),
        "{} differences from SPIRE's wire facts:\n{}",
        differences.len(),
        differences.join("\n")
    );
}

/// Tests that the comparison detects differences in both directions, for each kind of fact.
#[test]
fn differences_altered_fact_is_named() {
    let facts = wanted(&wire());
    for subject in [
        "file workloadapi.proto",
        "message spire.api.types.Entry",
        "message spire.api.types.Entry field 16",
        "enum spire.api.types.PermissionDeniedDetails.Reason value 4",
        "service SpiffeWorkloadAPI method FetchX509SVID",
    ] {
        let what = &facts[subject];
        let mut less = facts.clone();
        less.remove(subject);
        let missing = format!("{subject}: missing, must be [{what}]");
        assert_eq!(differences(&facts, &less), [missing]);
        let extra = format!("{subject}: not SPIRE's, is [{what}]");
        assert_eq!(differences(&less, &facts), [extra]);

        let mut altered = facts.clone();
        altered.insert(subject.to_owned(), "altered".to_owned());
        let changed = format!("{subject}: is [altered], must be [{what}]");
        assert_eq!(differences(&facts, &altered), [changed]);
    }
}

/// The facts of `security/v1alpha1/ca.proto` in the module `istio.io/api`.
#[test]
fn istio_service_equals_istios_definition() {
    let service = pool()
        .get_service_by_name("istio.v1.auth.IstioCertificateService")
        .expect("the service is in the descriptor set");
    let mut facts = Vec::new();
    for method in service.methods() {
        assert!(!method.is_client_streaming() && !method.is_server_streaming());
        facts.push(method.name().to_owned());
        for message in [method.input(), method.output()] {
            facts.push(message.full_name().to_owned());
            facts.extend(message.fields().map(|field| {
                let label = if field.is_list() { "repeated " } else { "" };
                let (name, number) = (field.name(), field.number());
                format!("{label}{} {name} = {number}", type_name(&field))
            }));
        }
    }
    assert_eq!(
        facts,
        [
            "CreateCertificate",
            "istio.v1.auth.IstioCertificateRequest",
            "string csr = 1",
            "int64 validity_duration = 3",
            "google.protobuf.Struct metadata = 4",
            "istio.v1.auth.IstioCertificateResponse",
            "repeated string cert_chain = 1",
        ]
    );
}

#[test]
fn error_details_equal_grpcs_definition() {
    let status = pool()
        .get_message_by_name("google.rpc.Status")
        .expect("google.rpc.Status is in the descriptor set");
    let fields: Vec<_> = status
        .fields()
        .map(|field| {
            (
                field.number(),
                field.name().to_owned(),
                type_name(&field),
                field.is_list(),
            )
        })
        .collect();
    let field = |number, name: &str, type_name: &str, list| {
        (number, name.to_owned(), type_name.to_owned(), list)
    };
    assert_eq!(
        fields,
        [
            field(1, "code", "int32", false),
            field(2, "message", "string", false),
            field(3, "details", "google.protobuf.Any", true),
        ]
    );
}

#[test]
fn sync_response_encoded_by_hand_decodes_by_its_proto() {
    use chancery_api::spire::api::server::entry::v1::{
        EntryRevision, SyncAuthorizedEntriesResponse,
    };
    use chancery_api::spire::api::types::Entry;
    let entry = |id: &str| Entry {
        id: id.to_owned(),
        ..Entry::default()
    };
    let revision = EntryRevision {
        id: "r".to_owned(),
        ..EntryRevision::default()
    };
    let message = SyncAuthorizedEntriesResponse {
        entry_revisions: vec![revision],
        entries: vec![entry("a")],
        more: true,
        // Field 2, three bytes: field 1, "b".
        encoded_entries: vec![0x12, 3, 0x0a, 1, b'b'].into(),
        ..Default::default()
    };
    let name = "spire.api.server.entry.v1.SyncAuthorizedEntriesResponse";
    let proto = pool()
        .get_message_by_name(name)
        .expect("the message is in the descriptor set");
    assert_eq!(proto.fields().len(), 3);
    let bytes = message.encode_to_vec();
    assert_eq!(bytes.len(), message.encoded_len());
    let by_proto = DynamicMessage::decode(proto, bytes.as_slice()).expect("the same fields");
    assert_eq!(by_proto.unknown_fields().count(), 0);
    let read = SyncAuthorizedEntriesResponse::decode(by_proto.encode_to_vec().as_slice());
    let expected = SyncAuthorizedEntriesResponse {
        entries: vec![entry("a"), entry("b")],
        encoded_entries: Vec::new().into(),
        ..message
    };
    assert_eq!(read.expect("decodes what it encoded"), expected);
    for (field, count) in [("entry_revisions", 1), ("entries", 2)] {
        let value = by_proto.get_field_by_name(field).expect("a field");
        assert_eq!(value.as_list().map(<[_]>::len), Some(count), "{field}");
    }
}

#[test]
fn methods_list_every_method_once() {
    let mut described: Vec<_> = pool()
        .services()
        .flat_map(|service| {
            service
                .methods()
                .map(|method| format!("/{}/{}", service.full_name(), method.name()))
                .collect::<Vec<_>>()
        })
        .collect();
    described.sort();
    assert_eq!(chancery_api::METHODS, described);

    for methods in section(&wire(), "services").values() {
        for method in items(methods) {
            let path = method["path"].as_str().expect("a string");
            assert!(chancery_api::METHODS.contains(&path), "{path} is missing");
        }
    }
}

/// The generated code has each path twice: where the server dispatches and where the client calls.
/// This matters most for the Workload API, whose service has no package.
#[test]
fn generated_code_uses_the_listed_paths() {
    let mut sources = String::new();
    for item in std::fs::read_dir(env!("OUT_DIR")).expect("the build script wrote it") {
        let path = item.expect("the build script wrote it").path();
        let generated = path.extension().is_some_and(|extension| extension == "rs");
        if generated && path.file_name().is_some_and(|name| name != "methods.rs") {
            sources.push_str(&std::fs::read_to_string(path).expect("the build script wrote it"));
        }
    }
    let wrong: Vec<_> = chancery_api::METHODS
        .iter()
        .map(|path| (path, sources.matches(&format!("\"{path}\"")).count()))
        .filter(|(_, occurrences)| *occurrences != 2)
        .collect();
    assert!(wrong.is_empty(), "not exactly twice: {wrong:?}");

    use chancery_api::workload::spiffe_workload_api_server as workload;
    assert_eq!(workload::SERVICE_NAME, "SpiffeWorkloadAPI");
    assert!(sources.contains("\"/SpiffeWorkloadAPI/FetchX509SVID\" =>"));
}
