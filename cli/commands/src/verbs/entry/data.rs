//! Files with entries or IDs, for `-data` and `-file`.
//!
//! The format is Go's JSON of SPIRE's own struct, not protobuf's mapping: names in snake case
//! except `entryExpiry`, IDs as text, numbers as numbers. As in Go, the case of names does not
//! matter, null means absent, and unknown fields are an error, or a warning under SPIRE's name.
//!
//! Entries may also have protobuf's format, as `entry show -output json` prints them: IDs as objects,
//! 64-bit numbers as text, and the names `id` and `expires_at`.

use std::io::Read;
use std::path::Path;

use chancery_admin_client::error::CliError;
use chancery_admin_client::host::Host;
use chancery_admin_client::input;
use chancery_admin_client::input::UnknownFields;
use chancery_admin_client::progress::Bar;
use chancery_api::spire::api::types::entry::{AdditionalAttributes, SvidValues};
use chancery_api::spire::api::types::{Entry, Selector};
use chancery_identity::id::TrustDomain;
use prost::Message;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer};
use serde_json::Value;

use crate::filter;
use crate::spool::{self, Spool};

/// Entries between two updates of the progress bar.
const PROGRESS_ENTRIES: usize = 1_000;

/// Fields of an entry in SPIRE's struct, and last the one that Chancery adds.
const FIELDS: [&str; 18] = [
    "selectors",
    "parent_id",
    "spiffe_id",
    "x509_svid_ttl",
    "jwt_svid_ttl",
    "wit_svid_ttl",
    "federates_with",
    "entry_id",
    "admin",
    "downstream",
    "entryExpiry",
    "dns_names",
    "revision_number",
    "store_svid",
    "hint",
    "created_at",
    "additional_attributes",
    "svid_values",
];
/// Fields that only `entry show -output json` has, and their names in SPIRE's struct.
const SHOWN_FIELDS: [(&str, &str); 2] = [("id", "entry_id"), ("expires_at", "entryExpiry")];
/// Other names that people write.
const SIMILAR_FIELDS: [(&str, &str); 4] = [
    ("ttl", "x509_svid_ttl"),
    ("expiry", "entryExpiry"),
    ("dns", "dns_names"),
    ("selector", "selectors"),
];

#[derive(Deserialize, Default)]
#[serde(default)]
struct Record {
    selectors: Vec<RecordSelector>,
    #[serde(deserialize_with = "id_text")]
    parent_id: String,
    #[serde(deserialize_with = "id_text")]
    spiffe_id: String,
    x509_svid_ttl: i32,
    jwt_svid_ttl: i32,
    wit_svid_ttl: i32,
    federates_with: Vec<String>,
    entry_id: String,
    admin: bool,
    downstream: bool,
    #[serde(deserialize_with = "number")]
    entryexpiry: i64,
    dns_names: Vec<String>,
    #[serde(deserialize_with = "number")]
    revision_number: i64,
    store_svid: bool,
    hint: String,
    #[serde(deserialize_with = "number")]
    created_at: i64,
    additional_attributes: Option<RecordAttributes>,
    svid_values: Option<RecordValues>,
}

#[derive(Deserialize, Default)]
#[serde(default, deny_unknown_fields)]
struct RecordValues {
    claims: Vec<String>,
    subject: Vec<String>,
    ip_addresses: Vec<String>,
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct RecordSelector {
    r#type: String,
    value: String,
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct RecordAttributes {
    disable_x509_svid_prefetch: bool,
    jwt_svid_include_jti: bool,
}

/// A SPIFFE ID as text, or as protobuf's object.
fn id_text<'de, D: Deserializer<'de>>(from: D) -> Result<String, D::Error> {
    #[derive(Deserialize, Default)]
    #[serde(default)]
    struct Parts {
        trust_domain: String,
        path: String,
    }
    let value = Value::deserialize(from)?;
    let text = if value.is_object() {
        let Parts { trust_domain, path } = Parts::deserialize(value).map_err(D::Error::custom)?;
        Ok(format!("spiffe://{trust_domain}{path}"))
    } else {
        String::deserialize(value)
    };
    text.map_err(D::Error::custom)
}

/// A number, or protobuf's text of one.
fn number<'de, D: Deserializer<'de>>(from: D) -> Result<i64, D::Error> {
    match Value::deserialize(from)? {
        Value::String(text) => text.parse().map_err(D::Error::custom),
        value => i64::deserialize(value).map_err(D::Error::custom),
    }
}

/// Reads and checks all entries of the file at `path`, and prints warnings about it.
///
/// # Errors
/// [`CliError::File`], [`CliError::Json`]; [`CliError::Item`] with the position of an invalid entry.
pub(super) fn entries(path: &str, host: &mut Host<'_>) -> Result<Spool<Entry>, CliError> {
    let (folder, mut warnings) = (spool::folder(host), Vec::new());
    let entries = input::stream(path, host, |reader, bar| {
        parse_entries(reader, path, &folder, bar, &mut warnings)
    });
    input::refuse_or_warn(&warnings, host)?;
    let entries = entries?;
    entries.warn(host)?;
    Ok(entries)
}

/// Reads all IDs of the file at `path`.
///
/// # Errors
/// [`CliError::File`], [`CliError::Json`]; the file has none, unless the program has SPIRE's name.
pub(super) fn ids(path: &str, host: &mut Host<'_>) -> Result<Spool<String>, CliError> {
    let folder = spool::folder(host);
    let ids = input::stream(path, host, |reader, _| parse_ids(reader, path, &folder))?;
    if ids.count() == 0 && !host.is_spire_server {
        return Err(CliError::Message(format!(
            "nothing was deleted, because {path} lists no entry; it must be an object {{\"ids\": [...]}}"
        )));
    }
    ids.warn(host)?;
    Ok(ids)
}

/// Part of [`crate::read_as_every_input`].
pub(crate) fn read_as_every_input(bytes: &[u8]) {
    let (folder, mut sink, mut width) = (std::env::temp_dir(), std::io::sink(), 0);
    let mut bar = Bar::new(&mut sink, false, &mut width);
    let _ = parse_entries(&mut &*bytes, "-", &folder, &mut bar, &mut Vec::new());
    let _ = parse_ids(&mut &*bytes, "-", &folder);
}

/// It reads on after an invalid entry: an error of syntax or a misspelt field may be the cause.
fn parse_entries(
    reader: &mut dyn Read,
    path: &str,
    folder: &Path,
    bar: &mut Bar<'_>,
    warnings: &mut Vec<String>,
) -> Result<Spool<Entry>, CliError> {
    let shown = [&FIELDS[..], &SHOWN_FIELDS.map(|(name, _)| name)].concat();
    let begin = || (Ok(Spool::new(folder)), UnknownFields::default(), 0_usize);
    let list = input::list::read(reader, path, "entries", begin, |list, value: Value| {
        let (entries, unknown, count) = list;
        *count += 1;
        let known = if is_shown(&value) {
            &shown[..]
        } else {
            &FIELDS[..]
        };
        unknown.note(&value, *count, known);
        add(entries, || {
            entry(input::go_names_everywhere(value)).map_err(|error| CliError::Item {
                number: *count,
                source: Box::new(error),
            })
        });
        if count.is_multiple_of(PROGRESS_ENTRIES) {
            bar.show("entries checked", *count, 0);
        }
    })?;
    let Some((entries, unknown, _)) = list else {
        warnings.push(format!(
            "{path} has no entries; it must be an object {{\"entries\": [...]}}"
        ));
        return Ok(Spool::new(folder));
    };
    warnings.extend(unknown.warnings(similar));
    entries
}

fn parse_ids(reader: &mut dyn Read, path: &str, folder: &Path) -> Result<Spool<String>, CliError> {
    let begin = || Ok(Spool::new(folder));
    let ids = input::list::read(reader, path, "ids", begin, |ids, id| add(ids, || Ok(id)))?;
    ids.unwrap_or_else(begin)
}

/// Adds an item to a list that has had no error. The first error replaces the list.
fn add<M: Message + Default>(
    list: &mut Result<Spool<M>, CliError>,
    item: impl FnOnce() -> Result<M, CliError>,
) {
    if let Ok(spool) = list
        && let Err(error) = item().and_then(|item| spool.push(&item))
    {
        *list = Err(error);
    }
}

/// Whether an entry has the format of `entry show -output json`.
fn is_shown(entry: &Value) -> bool {
    let Value::Object(members) = entry else {
        return false;
    };
    let mut members = members.iter();
    members.any(|(name, value)| name.eq_ignore_ascii_case("spiffe_id") && value.is_object())
}

/// The field that was probably meant, such as `dns_names` by `dnsNames`.
fn similar(name: &str) -> Option<&'static str> {
    let plain = |name: &str| name.replace('_', "").to_lowercase();
    let same = FIELDS.into_iter().find(|field| plain(field) == plain(name));
    let others = SHOWN_FIELDS.iter().chain(&SIMILAR_FIELDS);
    let mut others = others.filter(|(other, _)| plain(other) == plain(name));
    same.or_else(|| others.next().map(|(_, field)| *field))
}

fn entry(mut value: Value) -> Result<Entry, CliError> {
    // Names are in lower case now.
    if is_shown(&value)
        && let Value::Object(members) = &mut value
    {
        for (shown, name) in SHOWN_FIELDS {
            if let Some(member) = members.remove(shown) {
                members.insert(name.to_lowercase(), member);
            }
        }
    }
    let record: Record = serde_json::from_value(value).map_err(CliError::Shape)?;
    let trust_domain = |text: &String| {
        TrustDomain::parse_name_or_id(text)
            .map(|trust_domain| trust_domain.as_str().to_owned())
            .map_err(|source| CliError::Id {
                what: "federated trust domain",
                text: text.clone(),
                source,
            })
    };
    let selector = |selector: RecordSelector| Selector {
        r#type: selector.r#type,
        value: selector.value,
    };
    let federates_with = record.federates_with.iter().map(trust_domain);
    Ok(Entry {
        id: record.entry_id,
        spiffe_id: Some(filter::id("SPIFFE ID", &record.spiffe_id)?),
        parent_id: Some(filter::id("parent ID", &record.parent_id)?),
        selectors: record.selectors.into_iter().map(selector).collect(),
        x509_svid_ttl: record.x509_svid_ttl,
        federates_with: federates_with.collect::<Result<_, _>>()?,
        admin: record.admin,
        downstream: record.downstream,
        expires_at: record.entryexpiry,
        dns_names: record.dns_names,
        revision_number: record.revision_number,
        store_svid: record.store_svid,
        jwt_svid_ttl: record.jwt_svid_ttl,
        wit_svid_ttl: record.wit_svid_ttl,
        hint: record.hint,
        created_at: record.created_at,
        svid_values: record.svid_values.map(|values| SvidValues {
            claims: values.claims,
            subject: values.subject,
            ip_addresses: values.ip_addresses,
        }),
        additional_attributes: record.additional_attributes.map(|attributes| {
            AdditionalAttributes {
                disable_x509_svid_prefetch: attributes.disable_x509_svid_prefetch,
                jwt_svid_include_jti: attributes.jwt_svid_include_jti,
            }
        }),
    })
}

#[cfg(test)]
mod tests {
    use chancery_api::spire::api::server::entry::v1::ListEntriesResponse;
    use chancery_api::spire::api::types::Spiffeid;

    use super::*;

    fn entries(bytes: &[u8], path: &str) -> Result<Vec<Entry>, CliError> {
        with_warnings(bytes, path, &mut Vec::new())
    }

    fn with_warnings(
        mut bytes: &[u8],
        path: &str,
        warnings: &mut Vec<String>,
    ) -> Result<Vec<Entry>, CliError> {
        let (mut sink, mut width) = (std::io::sink(), 0);
        let mut bar = Bar::new(&mut sink, false, &mut width);
        let folder = std::env::temp_dir();
        parse_entries(&mut bytes, path, &folder, &mut bar, warnings)?
            .iter()
            .collect()
    }

    fn ids(mut bytes: &[u8], path: &str) -> Result<Vec<String>, CliError> {
        parse_ids(&mut bytes, path, &std::env::temp_dir())?
            .iter()
            .collect()
    }

    /// Parses `json` as standard input.
    fn from_stdin<T>(
        json: &str,
        read: fn(&[u8], &str) -> Result<T, CliError>,
    ) -> Result<T, String> {
        read(json.as_bytes(), "-").map_err(|error| error.with_causes())
    }

    #[test]
    fn entries_reads_every_field() {
        let json = r#"{"entries": [{
            "selectors": [{"type": "unix", "value": "uid:1111"}],
            "spiffe_id": "spiffe://example.org/Blog", "parent_id": "spiffe://example.org/node",
            "x509_svid_ttl": 200, "jwt_svid_ttl": 30, "wit_svid_ttl": 90,
            "entry_id": "blog", "admin": true,
            "downstream": true, "entryExpiry": 1552410266, "store_svid": true, "hint": "external",
            "dns_names": ["blog", "www"], "created_at": null,
            "federates_with": ["spiffe://other.org", "third.org"],
            "additional_attributes": {"disable_x509_svid_prefetch": true}
        }]}"#;
        let id = |path: &str| {
            Some(Spiffeid {
                trust_domain: "example.org".into(),
                path: path.into(),
            })
        };
        let expected = Entry {
            id: "blog".into(),
            spiffe_id: id("/Blog"),
            parent_id: id("/node"),
            selectors: vec![Selector {
                r#type: "unix".into(),
                value: "uid:1111".into(),
            }],
            x509_svid_ttl: 200,
            federates_with: vec!["other.org".into(), "third.org".into()],
            admin: true,
            downstream: true,
            expires_at: 1_552_410_266,
            dns_names: vec!["blog".into(), "www".into()],
            revision_number: 0,
            store_svid: true,
            jwt_svid_ttl: 30,
            wit_svid_ttl: 90,
            hint: "external".into(),
            created_at: 0,
            svid_values: None,
            additional_attributes: Some(AdditionalAttributes {
                disable_x509_svid_prefetch: true,
                jwt_svid_include_jti: false,
            }),
        };
        assert_eq!(from_stdin(json, entries).unwrap(), [expected]);
    }

    #[test]
    fn entries_ignores_case_and_unknown_fields() {
        let json = r#"{"Entries": [{"SPIFFE_ID": "spiffe://a.org/x", "parent_id": "spiffe://a.org/y",
                       "entryexpiry": 7, "comment": "kept for people"}], "version": 1}"#;
        let parsed = from_stdin(json, entries).unwrap();
        assert_eq!(parsed[0].expires_at, 7);
    }

    #[test]
    fn entries_unknown_fields_cause_warnings() {
        let warnings = |json: &str| {
            let mut warnings = Vec::new();
            let _ = with_warnings(json.as_bytes(), "new.json", &mut warnings);
            warnings
        };
        let ids = r#""spiffe_id": "spiffe://a.org/x", "parent_id": "spiffe://a.org/y""#;
        assert_eq!(
            warnings(&format!(
                r#"{{"entries": [{{{ids}, "entryexpiry": 1}},
                    {{{ids}, "ttl": 60, "expires_at": 7, "dnsNames": ["x"], "comment": "mine"}}]}}"#
            )),
            [
                r#"unknown field "comment" in item 2 has no effect"#,
                r#"unknown field "dnsNames" in item 2 has no effect; use "dns_names""#,
                r#"unknown field "expires_at" in item 2 has no effect; use "entryExpiry""#,
                r#"unknown field "ttl" in item 2 has no effect; use "x509_svid_ttl""#,
            ]
        );
        for empty in ["{}", r#"{"entry": [{}]}"#, r#"{"entries": null}"#] {
            assert_eq!(
                warnings(empty),
                [r#"new.json has no entries; it must be an object {"entries": [...]}"#]
            );
        }
        assert_eq!(warnings("[]"), [""; 0]);
        assert_eq!(warnings(r#"{"entries": []}"#), [""; 0]);
    }

    #[test]
    fn entries_reads_what_show_prints() {
        let id = |path: &str| {
            Some(Spiffeid {
                trust_domain: "example.org".into(),
                path: path.into(),
            })
        };
        let shown = Entry {
            id: "blog".into(),
            spiffe_id: id("/blog"),
            parent_id: id("/node"),
            x509_svid_ttl: 200,
            federates_with: vec!["other.org".into()],
            expires_at: 1_552_410_266,
            dns_names: vec!["blog".into()],
            revision_number: 3,
            created_at: 1_552_410_000,
            svid_values: Some(SvidValues {
                claims: vec![r#"Groups=["A"]"#.into()],
                subject: vec!["OU=blog".into()],
                ip_addresses: vec!["10.0.0.1".into()],
            }),
            additional_attributes: Some(AdditionalAttributes::default()),
            ..Entry::default()
        };
        let response = ListEntriesResponse {
            entries: vec![shown.clone()],
            next_page_token: String::new(),
        };
        let name = "spire.api.server.entry.v1.ListEntriesResponse";
        let json = chancery_admin_client::output::message_json(name, &response).unwrap();
        let mut warnings = Vec::new();
        let read = with_warnings(json.as_bytes(), "-", &mut warnings).unwrap();
        assert_eq!((read, warnings), (vec![shown], vec![]));
    }

    #[test]
    fn entries_invalid_entry_names_its_position() {
        let json = r#"{"entries": [
            {"spiffe_id": "spiffe://a.org/x", "parent_id": "spiffe://a.org/y"},
            {"spiffe_id": "spiffe://a.org/x", "parent_id": "y"}]}"#;
        assert_eq!(
            from_stdin(json, entries).unwrap_err(),
            "entry 2: error parsing parent ID \"y\": scheme is missing or invalid"
        );
        let json = r#"{"entries": [{"x509_svid_ttl": "60"}]}"#;
        let error = from_stdin(json, entries).unwrap_err();
        assert!(
            error.starts_with("entry 1: not a registration entry: "),
            "{error}"
        );
        let json = r#"{"entries": [{"x509_svid_ttl": 2147483648}]}"#;
        assert!(
            from_stdin(json, entries)
                .unwrap_err()
                .contains("2147483648")
        );
    }

    #[test]
    fn ids_reads_only_the_field_ids() {
        assert_eq!(
            from_stdin(r#"{"ids": ["a", "b"]}"#, ids).unwrap(),
            ["a", "b"]
        );
        assert!(from_stdin("{}", ids).unwrap().is_empty());
        assert!(from_stdin(r#"["a"]"#, ids).unwrap_err().starts_with("-: "));
    }

    #[test]
    fn entries_empty_input_fails() {
        assert!(from_stdin("", entries).unwrap_err().starts_with("-: EOF"));
    }
}
