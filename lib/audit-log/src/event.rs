//! Events: lines of JSON that begin with `time`, `index` and `event`, in this order.

use std::io::Write as _;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::Timestamp;
use crate::merkle::sha256;

/// Longest event without time and index. With them it fits the two bytes of length in a bundle.
const BODY_BYTES_MAX: usize = u16::MAX as usize - 80;
/// Enough for the event of an SVID.
const USUAL_BYTES: usize = 512;

/// How every event begins, and how it ends.
pub(crate) const START: &[u8] = b"{\"time\":\"";
pub(crate) const END: &[u8] = b"}\n";

/// Identifies a certificate (its DER) or a token without revealing it: the first 16 bytes of its
/// SHA-256, in hex.
pub fn fingerprint(bytes: &[u8]) -> String {
    to_hex(&sha256(&[bytes])[..16])
}

/// What events have in place of a join token, from the token's SHA-256.
pub fn join_token_name(sha256: &[u8]) -> String {
    ["sha256-", &to_hex(sha256.get(..8).unwrap_or(sha256))].concat()
}

/// `hex::encode` takes several times as long, because it adds one character at a time.
fn to_hex(bytes: &[u8]) -> String {
    let mut digits = vec![0; 2 * bytes.len()];
    hex::encode_to_slice(bytes, &mut digits).expect("there are two digits for each byte");
    String::from_utf8(digits).expect("digits are ASCII")
}

/// Events that are to be appended together. They get their time and index then.
#[derive(Clone, Debug, Default)]
pub struct Events {
    /// The members of each event, without braces.
    bytes: Vec<u8>,
    ends: Vec<usize>,
}

impl Events {
    /// No events yet, with memory for `count` events of this many bytes each.
    pub fn with_capacity(count: usize, bytes_each: usize) -> Self {
        Self {
            bytes: Vec::with_capacity(count * bytes_each),
            ends: Vec::with_capacity(count),
        }
    }

    /// Adds an event. It is complete when the result is dropped.
    pub fn add(&mut self, name: &str) -> Event<'_> {
        let start = self.bytes.len();
        self.bytes.reserve(USUAL_BYTES);
        self.bytes.extend(b"\"event\":");
        write_json(&mut self.bytes, &name);
        Event {
            events: self,
            start,
        }
    }

    /// Adds the events of `later`.
    pub fn append(&mut self, later: &Self) {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(&later.bytes);
        self.ends.extend(later.ends.iter().map(|end| start + end));
    }

    /// Number of events.
    pub fn len(&self) -> usize {
        self.ends.len()
    }

    /// Whether there is none.
    pub fn is_empty(&self) -> bool {
        self.ends.is_empty()
    }

    /// Their size in memory.
    pub fn bytes(&self) -> usize {
        self.bytes.len()
    }

    pub(crate) fn bodies(&self) -> impl Iterator<Item = &[u8]> {
        let starts = [0].into_iter().chain(self.ends.iter().copied());
        starts
            .zip(&self.ends)
            .map(|(from, to)| &self.bytes[from..*to])
    }
}

/// An event that takes fields.
pub struct Event<'a> {
    events: &'a mut Events,
    start: usize,
}

impl Event<'_> {
    /// Adds a field. `name` needs no escapes.
    pub fn field(&mut self, name: &'static str, value: impl Serialize) -> &mut Self {
        let bytes = &mut self.events.bytes;
        for part in [b",\"", name.as_bytes(), b"\":"] {
            bytes.extend_from_slice(part);
        }
        write_json(bytes, &value);
        self
    }

    /// Adds a field if there is a value.
    pub fn optional(&mut self, name: &'static str, value: Option<impl Serialize>) -> &mut Self {
        match value {
            Some(value) => self.field(name, value),
            None => self,
        }
    }
}

impl Drop for Event<'_> {
    fn drop(&mut self) {
        let Events { bytes, ends } = self.events;
        if bytes.len() - self.start > BODY_BYTES_MAX {
            let long = bytes.split_off(self.start);
            bytes.extend(shortened(&long));
        }
        ends.push(bytes.len());
    }
}

fn write_json(bytes: &mut Vec<u8>, value: &impl Serialize) {
    let before = bytes.len();
    if serde_json::to_writer(&mut *bytes, value).is_err() {
        bytes.truncate(before);
        bytes.extend(b"null");
    }
}

/// A body that is too long, with its longest lists and strings cut until it fits.
fn shortened(body: &[u8]) -> Vec<u8> {
    let object = [b"{", body, b"}"].concat();
    let mut fields: Map<String, Value> = serde_json::from_slice(&object).unwrap_or_default();
    let mut start = b"\"event\":".to_vec();
    write_json(&mut start, &fields.remove("event"));
    start.extend(b",\"shortened\":true");
    let fields = Value::Object(fields);
    for items_max in (0..=9).rev().map(|power| 1 << power) {
        let text = cut(&fields, items_max).to_string();
        if start.len() + text.len() <= BODY_BYTES_MAX {
            let members = &text.as_bytes()[1..text.len() - 1];
            return [&start, &b","[..], members].concat();
        }
    }
    start
}

/// What is cut off is replaced by its length and the fingerprint of the whole.
fn cut(value: &Value, items_max: usize) -> Value {
    let rest = |count: usize| {
        let whole = fingerprint(value.to_string().as_bytes());
        format!("[{count} more; fingerprint {whole}]")
    };
    let chars_max = (items_max * 16).max(2_048);
    match value {
        Value::Object(fields) => {
            let fields = fields.iter();
            fields
                .map(|(k, v)| (k.clone(), cut(v, items_max)))
                .collect()
        }
        Value::Array(items) => {
            let kept = items.iter().take(items_max).map(|v| cut(v, items_max));
            let more = (items.len() > items_max).then(|| rest(items.len() - items_max).into());
            kept.chain(more).collect()
        }
        Value::String(text) => match text.char_indices().nth(chars_max) {
            Some((at, _)) => format!("{}{}", &text[..at], rest(text.len() - at)).into(),
            None => value.clone(),
        },
        _ => value.clone(),
    }
}

/// Appends the whole line of an event to `out`.
pub(crate) fn write_line(out: &mut Vec<u8>, time: &str, index: u64, body: &[u8]) {
    out.extend_from_slice(START);
    // A vector takes every write.
    let _ = write!(out, "{time}\",\"index\":{index},");
    out.extend_from_slice(body);
    out.extend_from_slice(END);
}

/// The first fields of an event. Reading them needs no JSON parser.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Head<'a> {
    time: &'a [u8],
    pub(crate) index: u64,
    pub(crate) name: &'a [u8],
}

impl<'a> Head<'a> {
    pub(crate) fn of(event: &'a [u8]) -> Option<Self> {
        let (time, rest) = event
            .strip_prefix(START)?
            .split_at_checked(Timestamp::BYTES)?;
        let (index, rest) = leading_number(rest.strip_prefix(b"\",\"index\":")?)?;
        let rest = rest.strip_prefix(b",\"event\":\"")?;
        let name = &rest[..memchr::memchr(b'"', rest)?];
        Some(Self { time, index, name })
    }

    pub(crate) fn time(&self) -> Option<Timestamp> {
        Timestamp::parse(str::from_utf8(self.time).ok()?)
    }
}

/// The decimal number at the start of `bytes`, and what follows it.
pub(crate) fn leading_number(bytes: &[u8]) -> Option<(u64, &[u8])> {
    let (digits, rest) = bytes.split_at(bytes.iter().take_while(|c| c.is_ascii_digit()).count());
    Some((str::from_utf8(digits).ok()?.parse().ok()?, rest))
}

/// The field `previous` of the event `segment_started`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Link {
    pub(crate) segment: String,
    /// Size and root hash are missing if the segment was damaged.
    pub(crate) size: Option<u64>,
    pub(crate) root: Option<String>,
}

impl Link {
    /// The link in the first event of a segment. The first segment of a log has none.
    pub(crate) fn of(first_event: &[u8]) -> Option<Self> {
        #[derive(Deserialize)]
        struct Started {
            previous: Option<Link>,
        }
        serde_json::from_slice::<Started>(first_event)
            .ok()?
            .previous
    }
}

/// From the first event of a segment: how many events of the previous one had no signature when the
/// node started.
pub(crate) fn recovered_events(first_event: &[u8]) -> u64 {
    let started = serde_json::from_slice::<serde_json::Value>(first_event).unwrap_or_default();
    started["recovered"]["unsigned_events"]
        .as_u64()
        .unwrap_or(0)
}
