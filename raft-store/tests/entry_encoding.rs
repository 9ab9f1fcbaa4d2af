//! The compact entry has the same encoding and values as one with plain strings and vectors.

use chancery_raft_store::directory::Directory;
use chancery_raft_store::model::{Entry, Selector, SvidValues};
use chancery_raft_store::view::Table;
use proptest::collection::vec;
use proptest::prelude::*;
use prost::Message;

#[derive(Clone, PartialEq, Message)]
struct Plain {
    #[prost(string, tag = "1")]
    id: String,
    #[prost(uint64, tag = "2")]
    sequence: u64,
    #[prost(string, tag = "3")]
    spiffe_path: String,
    #[prost(string, tag = "4")]
    parent_path: String,
    #[prost(message, repeated, tag = "5")]
    selectors: Vec<Selector>,
    #[prost(int32, tag = "6")]
    x509_svid_ttl: i32,
    #[prost(int32, tag = "7")]
    jwt_svid_ttl: i32,
    #[prost(string, repeated, tag = "8")]
    federates_with: Vec<String>,
    #[prost(bool, tag = "9")]
    admin: bool,
    #[prost(bool, tag = "10")]
    downstream: bool,
    #[prost(int64, tag = "11")]
    expires_at: i64,
    #[prost(string, repeated, tag = "12")]
    dns_names: Vec<String>,
    #[prost(int64, tag = "13")]
    revision_number: i64,
    #[prost(bool, tag = "14")]
    store_svid: bool,
    #[prost(string, tag = "15")]
    hint: String,
    #[prost(int64, tag = "16")]
    created_at: i64,
    #[prost(bool, tag = "17")]
    disable_x509_svid_prefetch: bool,
    #[prost(bool, tag = "18")]
    jwt_svid_include_jti: bool,
    #[prost(int32, tag = "19")]
    wit_svid_ttl: i32,
    #[prost(uint64, optional, tag = "20")]
    position: Option<u64>,
    #[prost(message, optional, tag = "21")]
    svid_values: Option<SvidValues>,
}

/// Empty, repeated, and around the length up to which a string is inline.
const TEXT: &str = "|a|b|[a-z]{36,40}|.{0,60}";

fn plain() -> impl Strategy<Value = Plain> {
    let selector = (TEXT, TEXT).prop_map(|(kind, value)| Selector { kind, value });
    let texts = (TEXT, TEXT, TEXT, TEXT);
    let lists = (vec(selector, 0..3), vec(TEXT, 0..3), vec(TEXT, 0..3));
    let numbers = any::<(u64, [i32; 3], [i64; 3], [bool; 5])>();
    (texts, lists, numbers).prop_map(|(texts, lists, (sequence, ttls, times, flags))| Plain {
        id: texts.0,
        sequence,
        spiffe_path: texts.1,
        parent_path: texts.2,
        selectors: lists.0,
        x509_svid_ttl: ttls[0],
        jwt_svid_ttl: ttls[1],
        federates_with: lists.1,
        admin: flags[0],
        downstream: flags[1],
        expires_at: times[0],
        dns_names: lists.2,
        revision_number: times[1],
        store_svid: flags[2],
        hint: texts.3,
        created_at: times[2],
        disable_x509_svid_prefetch: flags[3],
        jwt_svid_include_jti: flags[4],
        wit_svid_ttl: ttls[2],
        // Two bytes at most, so that a damaged byte cannot make it too large.
        position: (sequence % 3 != 0).then_some(sequence % 200),
        svid_values: (sequence % 5 == 0).then(|| SvidValues {
            claims: vec!["a=b".into()],
            subject: vec!["O=c".into()],
            ip_addresses: vec!["10.0.0.1".into()],
        }),
    })
}

/// The names and values of all fields.
fn fields(record: &impl std::fmt::Debug) -> String {
    let none = format!("svid_values: {:?}", SvidValues::default());
    format!("{record:?}")
        .trim_start_matches(char::is_alphabetic)
        .replace("svid_values: None", &none)
        .replace("svid_values: Some(", "svid_values: ")
        .replace("] }) }", "] } }")
}

#[test]
fn encode_default_entry_is_empty() {
    assert!(Entry::default().encode_to_vec().is_empty());
}

proptest! {
    #[test]
    fn directory_returns_every_field_unchanged(written in vec(plain(), 1..12)) {
        let mut directory = Directory::default();
        for plain in &written {
            let key = Table::Entries.key(plain.id.as_bytes());
            directory.absorb_row(&key, Some(&plain.encode_to_vec())).unwrap();
        }
        for plain in &written {
            let last = written.iter().rfind(|other| other.id == plain.id).unwrap();
            let entry = directory.entry(&plain.id).unwrap();
            prop_assert_eq!(fields(entry), fields(last));
            prop_assert_eq!(entry.encode_to_vec(), last.encode_to_vec());
            prop_assert_eq!(entry.encoded_len(), last.encoded_len());
        }
    }

    #[test]
    fn decode_damaged_bytes_agrees_with_prost(
        plain in plain(),
        (at, byte, cut) in any::<(prop::sample::Index, u8, prop::sample::Index)>(),
    ) {
        // A repeated field is appended, and any other field replaced.
        let mut bytes = plain.encode_to_vec().repeat(2);
        *at.get_mut(&mut bytes) = byte;
        for bytes in [&bytes[..], &bytes[..cut.index(bytes.len())]] {
            prop_assert_eq!(
                Entry::decode(bytes).ok().map(|entry| entry.encode_to_vec()),
                Plain::decode(bytes).ok().map(|mut plain| {
                    plain.svid_values.take_if(|values| values.is_empty());
                    plain.encode_to_vec()
                })
            );
        }
    }

    #[test]
    fn change_of_a_clone_leaves_the_original(plain in plain()) {
        let entry = Entry::decode(&*plain.encode_to_vec()).unwrap();
        let mut changed = entry.clone();
        changed.dns_names.push("new".into());
        prop_assert_eq!(fields(&entry), fields(&plain));
        prop_assert_ne!(&changed, &entry);
        changed.dns_names.pop();
        prop_assert_eq!(changed, entry);
    }
}
