//! Validation and conversion of entries.

#![allow(clippy::unwrap_used)]

use tonic::Code;

use super::*;

fn domain() -> TrustDomain {
    TrustDomain::parse("example.org").unwrap()
}

fn id(path: &str) -> Option<types::Spiffeid> {
    Some(types::Spiffeid {
        trust_domain: "example.org".into(),
        path: path.into(),
    })
}

fn selector(kind: &str, value: &str) -> types::Selector {
    types::Selector {
        r#type: kind.into(),
        value: value.into(),
    }
}

/// An entry in which every field is set.
fn full() -> types::Entry {
    types::Entry {
        id: "entry-1".into(),
        spiffe_id: id("/web"),
        parent_id: id("/spire/agent/x/1"),
        selectors: vec![selector("unix", "uid:1"), selector("unix", "gid:1")],
        x509_svid_ttl: 60,
        federates_with: vec![],
        admin: true,
        downstream: true,
        expires_at: 9,
        dns_names: vec!["b.example.org".into(), "a.example.org".into()],
        revision_number: 7,
        store_svid: true,
        jwt_svid_ttl: 30,
        hint: "hint".into(),
        created_at: 8,
        additional_attributes: Some(types::entry::AdditionalAttributes {
            disable_x509_svid_prefetch: false,
            jwt_svid_include_jti: true,
        }),
        wit_svid_ttl: 45,
        svid_values: None,
    }
}

fn refused(change: impl FnOnce(&mut types::Entry)) -> (Code, String) {
    let mut entry = full();
    change(&mut entry);
    let status = draft(&domain(), entry).unwrap_err();
    (status.code(), status.message().to_owned())
}

#[test]
fn message_of_draft_is_same_entry() {
    let entry = draft(&domain(), full()).unwrap();
    let shown = message(&domain(), &entry, None);
    // The registry sets these fields.
    assert_eq!(
        shown,
        types::Entry {
            revision_number: 0,
            created_at: 0,
            ..full()
        }
    );
    assert_eq!(entry.sequence, 0);
}

#[test]
fn draft_without_id_gets_random_id() {
    let mut entry = full();
    entry.id.clear();
    let first = draft(&domain(), entry.clone()).unwrap();
    assert_ne!(first.id, draft(&domain(), entry).unwrap().id);
    assert!(EntryId::parse(first.id.as_str()).is_ok());
}

#[test]
fn draft_repeated_selectors_are_stored_once_in_order() {
    let mut entry = full();
    entry.selectors = vec![selector("b", "1"), selector("a", "1"), selector("b", "1")];
    entry.store_svid = false;
    let entry = draft(&domain(), entry).unwrap();
    assert_eq!(
        wire::selector_messages(&entry.selectors),
        [selector("b", "1"), selector("a", "1")]
    );
}

#[test]
fn draft_conversion_error_returns_spire_message() {
    type Change = fn(&mut types::Entry);
    let table: [(Change, &str); 12] = [
        (
            |e| e.parent_id = None,
            "invalid parent ID: request must specify SPIFFE ID",
        ),
        (
            |e| e.parent_id = id(""),
            "invalid parent ID: \"spiffe://example.org\" is not a member of trust domain \
             \"example.org\"; path is empty",
        ),
        (
            |e| e.spiffe_id = None,
            "invalid spiffe ID: request must specify SPIFFE ID",
        ),
        (
            |e| e.spiffe_id = id("/spire/x"),
            "invalid spiffe ID: \"spiffe://example.org/spire/x\" is not a workload in trust domain \
             \"example.org\"; path is in the reserved namespace",
        ),
        (
            |e| e.dns_names = vec!["ä".into()],
            "invalid DNS name: name must be ascii",
        ),
        (
            |e| e.dns_names = vec!["a.".into()],
            "invalid DNS name: domain ends with dot",
        ),
        (
            |e| e.federates_with = vec!["Other".into()],
            "invalid federated trust domain: trust domain characters are limited to lowercase \
             letters, numbers, dots, dashes, and underscores",
        ),
        (|e| e.selectors.clear(), "selector list is empty"),
        (|e| e.selectors[0].r#type.clear(), "missing selector type"),
        (
            |e| e.selectors[0].r#type = "a:b".into(),
            "selector type contains ':'",
        ),
        (|e| e.selectors[1].value.clear(), "missing selector value"),
        (
            |e| e.hint = "x".repeat(1025),
            "hint is too long, max length is 1024 characters",
        ),
    ];
    for (change, text) in table {
        let expected = format!("failed to convert entry: {text}");
        assert_eq!(refused(change), (Code::InvalidArgument, expected));
    }
}

#[test]
fn draft_datastore_error_returns_spire_message() {
    type Change = fn(&mut types::Entry);
    let table: [(Change, &str); 7] = [
        (
            |e| {
                e.additional_attributes = Some(types::entry::AdditionalAttributes {
                    disable_x509_svid_prefetch: true,
                    jwt_svid_include_jti: false,
                });
            },
            "specifying cache behaviour is incompatible with storable SVIDs",
        ),
        (
            |e| e.selectors.push(selector("k8s", "ns:a")),
            "invalid registration entry: selector types must be the same when store SVID is enabled",
        ),
        (
            |e| e.id = "x".repeat(256),
            "invalid registration entry: entry ID too long",
        ),
        (
            |e| e.id = "a/b".into(),
            "invalid registration entry: entry ID contains invalid characters",
        ),
        (
            |e| e.x509_svid_ttl = -1,
            "invalid registration entry: X509SvidTtl is not set",
        ),
        (
            |e| e.jwt_svid_ttl = -1,
            "invalid registration entry: JwtSvidTtl is not set",
        ),
        (
            |e| e.selectors[0].value = "x".repeat(Entry::BYTES_MAX),
            "invalid registration entry: larger than 262144 bytes",
        ),
    ];
    for (change, text) in table {
        let expected = format!("failed to create entry: datastore-validation: {text}");
        assert_eq!(refused(change), (Code::InvalidArgument, expected));
    }
}

#[test]
fn draft_federated_trust_domains_are_names_without_duplicates() {
    let entry = types::Entry {
        federates_with: vec![
            "spiffe://other.org".into(),
            "a.org".into(),
            "other.org".into(),
        ],
        ..full()
    };
    let drafted = draft(&domain(), entry).unwrap();
    assert_eq!(*drafted.federates_with, ["other.org", "a.org"]);
}

#[test]
fn draft_longest_id_and_hint_are_accepted() {
    let mut entry = full();
    entry.id = "x".repeat(255);
    entry.hint = "x".repeat(1024);
    assert!(draft(&domain(), entry).is_ok());
}

#[test]
fn message_with_mask_has_only_masked_fields_and_id() {
    let mut entry = draft(&domain(), full()).unwrap();
    (entry.revision_number, entry.created_at) = (7, 8);
    entry.federates_with = vec!["other.org".into()].into();
    let full = message(&domain(), &entry, None);
    let none = message(&domain(), &entry, Some(&types::EntryMask::default()));
    assert_eq!(
        none,
        types::Entry {
            id: "entry-1".into(),
            ..Default::default()
        }
    );
    type Field = (
        fn(&mut types::EntryMask),
        fn(&mut types::Entry, &types::Entry),
    );
    let fields: [Field; 16] = [
        (
            |m| m.wit_svid_ttl = true,
            |e, f| e.wit_svid_ttl = f.wit_svid_ttl,
        ),
        (
            |m| m.spiffe_id = true,
            |e, f| e.spiffe_id.clone_from(&f.spiffe_id),
        ),
        (
            |m| m.parent_id = true,
            |e, f| e.parent_id.clone_from(&f.parent_id),
        ),
        (
            |m| m.selectors = true,
            |e, f| e.selectors.clone_from(&f.selectors),
        ),
        (
            |m| m.x509_svid_ttl = true,
            |e, f| e.x509_svid_ttl = f.x509_svid_ttl,
        ),
        (
            |m| m.federates_with = true,
            |e, f| e.federates_with.clone_from(&f.federates_with),
        ),
        (|m| m.admin = true, |e, f| e.admin = f.admin),
        (|m| m.downstream = true, |e, f| e.downstream = f.downstream),
        (|m| m.expires_at = true, |e, f| e.expires_at = f.expires_at),
        (
            |m| m.dns_names = true,
            |e, f| e.dns_names.clone_from(&f.dns_names),
        ),
        (
            |m| m.revision_number = true,
            |e, f| e.revision_number = f.revision_number,
        ),
        (|m| m.store_svid = true, |e, f| e.store_svid = f.store_svid),
        (
            |m| m.jwt_svid_ttl = true,
            |e, f| e.jwt_svid_ttl = f.jwt_svid_ttl,
        ),
        (|m| m.hint = true, |e, f| e.hint.clone_from(&f.hint)),
        (|m| m.created_at = true, |e, f| e.created_at = f.created_at),
        (
            |m| m.additional_attributes = true,
            |e, f| e.additional_attributes.clone_from(&f.additional_attributes),
        ),
    ];
    let mut all = none.clone();
    for (show, expect) in fields {
        let mut mask = types::EntryMask::default();
        show(&mut mask);
        let mut expected = none.clone();
        expect(&mut expected, &full);
        assert_ne!(expected, none, "the sample does not set a field");
        assert_eq!(message(&domain(), &entry, Some(&mask)), expected);
        expect(&mut all, &full);
    }
    assert_eq!(all, full, "no mask selects a field");
}

#[test]
fn message_default_additional_attributes_are_omitted() {
    let mut entry = full();
    entry.additional_attributes = None;
    let entry = draft(&domain(), entry).unwrap();
    assert_eq!(message(&domain(), &entry, None).additional_attributes, None);
}

fn updated(
    mask: Option<&types::EntryMask>,
    change: impl FnOnce(&mut types::Entry),
) -> Result<EntryUpdate, (Code, String)> {
    let mut entry = full();
    change(&mut entry);
    update(&domain(), entry, mask).map_err(|s| (s.code(), s.message().to_owned()))
}

#[test]
fn update_without_mask_sets_all_fields() {
    let update = updated(None, |_| ()).unwrap();
    assert_eq!(
        (update.id.as_str(), update.fields),
        ("entry-1", Some(EntryFields::OF_SPIRE))
    );
    let before = Entry {
        id: "entry-1".into(),
        sequence: 5,
        revision_number: 3,
        created_at: 4,
        ..Entry::default()
    };
    assert_eq!(
        message(&domain(), &update.onto(&before), None),
        types::Entry {
            revision_number: 3,
            created_at: 4,
            ..full()
        }
    );
}

#[test]
fn update_validates_masked_fields_only() {
    let mask = types::EntryMask {
        revision_number: true,
        created_at: true,
        ..Default::default()
    };
    // Every field is invalid.
    let nonsense = types::Entry {
        id: "entry-1".into(),
        parent_id: id(""),
        spiffe_id: None,
        selectors: vec![selector("a:b", "")],
        dns_names: vec!["ä".into()],
        federates_with: vec!["No Domain".into()],
        hint: "x".repeat(Entry::BYTES_MAX),
        x509_svid_ttl: -1,
        jwt_svid_ttl: -1,
        ..full()
    };
    let update = updated(Some(&mask), |e| *e = nonsense.clone()).unwrap();
    assert_eq!(update.values, Some(Entry::default()));
    assert_eq!(update.fields, Some(EntryFields::default()));
    type Named = (fn(&mut types::EntryMask), &'static str);
    let each: [Named; 8] = [
        (|m| m.parent_id = true, "convert entry: invalid parent ID: "),
        (
            |m| m.spiffe_id = true,
            "convert entry: invalid spiffe ID: request must specify SPIFFE ID",
        ),
        (
            |m| m.selectors = true,
            "convert entry: selector type contains ':'",
        ),
        (
            |m| m.dns_names = true,
            "convert entry: invalid DNS name: name must be ascii",
        ),
        (
            |m| m.federates_with = true,
            "convert entry: invalid federated trust domain: ",
        ),
        (
            |m| m.hint = true,
            "convert entry: hint is too long, max length is 1024 characters",
        ),
        (
            |m| m.x509_svid_ttl = true,
            "update entry: datastore-validation: invalid registration entry: X509SvidTtl is not set",
        ),
        (
            |m| m.jwt_svid_ttl = true,
            "update entry: datastore-validation: invalid registration entry: JwtSvidTtl is not set",
        ),
    ];
    for (name, text) in each {
        let mut mask = types::EntryMask::default();
        name(&mut mask);
        let (code, shown) = updated(Some(&mask), |e| *e = nonsense.clone()).unwrap_err();
        assert_eq!(code, Code::InvalidArgument);
        assert!(shown.starts_with(&format!("failed to {text}")), "{shown}");
    }
}

#[test]
fn update_each_mask_field_sets_one_field() {
    type Field = fn(&mut types::EntryMask);
    let each: [Field; 14] = [
        |m| m.wit_svid_ttl = true,
        |m| m.spiffe_id = true,
        |m| m.parent_id = true,
        |m| m.selectors = true,
        |m| m.x509_svid_ttl = true,
        |m| m.jwt_svid_ttl = true,
        |m| m.federates_with = true,
        |m| m.admin = true,
        |m| m.downstream = true,
        |m| m.expires_at = true,
        |m| m.dns_names = true,
        |m| m.store_svid = true,
        |m| m.hint = true,
        |m| m.additional_attributes = true,
    ];
    let shown = |mask: &types::EntryMask| {
        let update = updated(Some(mask), |_| ()).unwrap();
        message(&domain(), &update.onto(&Entry::default()), None)
    };
    let mut all = types::EntryMask::default();
    for set in each {
        let mut mask = types::EntryMask::default();
        set(&mut mask);
        set(&mut all);
        let one = shown(&mask);
        // Compare with the original entry, shown with the same mask.
        let mut entry = draft(&domain(), full()).unwrap();
        entry.id = Default::default();
        let empty = types::Spiffeid {
            trust_domain: "example.org".into(),
            path: String::new(),
        };
        let mut expected = message(&domain(), &entry, Some(&mask));
        expected.spiffe_id.get_or_insert(empty.clone());
        expected.parent_id.get_or_insert(empty);
        assert_eq!(one, expected, "{mask:?}");
    }
    assert_eq!(
        updated(Some(&all), |_| ()).unwrap().fields,
        Some(EntryFields::OF_SPIRE)
    );
}

#[test]
fn update_impossible_id_is_not_found() {
    for id in ["", "a/b", &"x".repeat(256)] {
        let refused = updated(None, |e| e.id = id.into()).unwrap_err();
        assert_eq!(
            refused,
            (Code::NotFound, "failed to update entry".into()),
            "{id}"
        );
    }
    // Errors in the fields come first.
    let refused = updated(None, |e| (e.id, e.x509_svid_ttl) = (String::new(), -1)).unwrap_err();
    assert_eq!(refused.0, Code::InvalidArgument);
}

#[test]
fn update_prefetch_with_store_svid_is_accepted() {
    // As in SPIRE, which rejects this combination only in new entries.
    let both = types::entry::AdditionalAttributes {
        disable_x509_svid_prefetch: true,
        jwt_svid_include_jti: false,
    };
    assert!(updated(None, |e| e.additional_attributes = Some(both)).is_ok());
}

#[test]
fn update_sets_svid_values_only_with_the_field_and_the_mask() {
    let trust_domain = TrustDomain::parse("example.org").unwrap();
    let mask = types::EntryMask {
        svid_values: true,
        ..Default::default()
    };
    let sets_them = |claims: Option<&[&str]>, mask| {
        let svid_values = claims.map(|claims| types::entry::SvidValues {
            claims: claims.iter().map(|claim| (*claim).to_owned()).collect(),
            ..Default::default()
        });
        let message = types::Entry {
            svid_values,
            ..full()
        };
        let update = super::update(&trust_domain, message, mask);
        update.map(|update| update.fields.unwrap().svid_values)
    };
    assert!(sets_them(Some(&["a=b"]), Some(&mask)).unwrap());
    assert!(sets_them(Some(&[]), Some(&mask)).unwrap());
    assert!(!sets_them(None, Some(&mask)).unwrap());
    // A client that has read the entry sends back the fields that it does not know.
    assert!(!sets_them(Some(&["a=b"]), None).unwrap());
    let refused = sets_them(Some(&["sub=b"]), Some(&mask)).unwrap_err();
    assert_eq!(refused.code(), tonic::Code::InvalidArgument);
}
