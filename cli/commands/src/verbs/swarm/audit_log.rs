//! Reads the events about swarms from a server's log, as text or JSON, or from the output of
//! `audit export`, one line at a time.
//!
//! A line may have a prefix, as journald and `kubectl logs` add it. Text that merely quotes an event
//! is not an event: callers choose some of the values in a log.

use std::collections::BTreeMap;
use std::io::{self, BufRead as _, BufReader, Read};

use chancery_admin_client::error::CliError;
use chancery_admin_client::input::utf_8;
use chancery_api::chancery::swarm::v1::LiveIdentity;
use serde_json::Value;

const TARGET: &str = "chancery::audit";
const LEVELS: [&str; 5] = ["TRACE", "DEBUG", "INFO", "WARN", "ERROR"];
/// Longer lines are skipped. Events about swarms are much shorter.
const LINE_BYTES_MAX: u64 = 64 << 10;

/// An audit event about a swarm.
#[derive(Debug, PartialEq)]
pub(super) enum Event {
    /// A credential was issued. `minted_at` is 0 for a renewal.
    Credential {
        swarm: String,
        task: String,
        identity: LiveIdentity,
    },
    /// `id` and all IDs below it were revoked.
    Revoked { id: String, until: i64 },
    /// An event without a required field, such as the last one before a crash.
    Damaged,
}

/// A log that is being read.
pub(super) struct Log<'a> {
    reader: BufReader<Box<dyn Read + 'a>>,
    path: &'a str,
}

impl<'a> Log<'a> {
    /// Checks that the log is text that can be read. `path` names it in errors.
    pub(super) fn new(reader: &'a mut dyn Read, path: &'a str) -> Result<Self, CliError> {
        let mut reader = BufReader::new(utf_8::reader(reader).map_err(read_failed(path))?);
        match reader.fill_buf().map_err(read_failed(path))? {
            [0x1f, 0x8b, ..] => Err(CliError::Message(format!(
                "{path} is compressed; use `zcat FILE | chancery swarm tree NAME -auditLog -`"
            ))),
            _ => Ok(Self { reader, path }),
        }
    }

    /// The next event; `None` at the end.
    pub(super) fn next_event(&mut self) -> Result<Option<Event>, CliError> {
        let mut line = Vec::new();
        loop {
            line.clear();
            let mut limited = (&mut self.reader).take(LINE_BYTES_MAX);
            let read = limited.read_until(b'\n', &mut line);
            if read.map_err(read_failed(self.path))? == 0 {
                return Ok(None);
            }
            if limited.limit() == 0 && !line.ends_with(b"\n") {
                let skipped = self.reader.skip_until(b'\n');
                skipped.map_err(read_failed(self.path))?;
            } else if let Some(event) = parse(&String::from_utf8_lossy(&line)) {
                return Ok(Some(event));
            }
        }
    }
}

fn read_failed(path: &str) -> impl FnOnce(io::Error) -> CliError {
    move |source| CliError::File {
        path: path.into(),
        source,
    }
}

type Fields = BTreeMap<String, String>;

/// The event of a line; `None` for any other line.
pub(super) fn parse(line: &str) -> Option<Event> {
    if !line.contains("swarm_") {
        return None;
    }
    let line = without_colours(line);
    let mut fields = match after_level(&line) {
        Some(rest) => text_fields(rest)?,
        None => match serde_json::from_str(&line[line.find('{')?..]) {
            Ok(object) => json_fields(object)?,
            Err(_) => return Some(Event::Damaged),
        },
    };
    let event = match fields.remove("event")?.as_str() {
        "swarm_credential" => credential(fields),
        "swarm_revoked" => revocation(fields),
        _ => return None,
    };
    Some(event.unwrap_or(Event::Damaged))
}

fn credential(mut fields: Fields) -> Option<Event> {
    let mut field = |name| fields.remove(name);
    let is_minted = field("how")? == "minted";
    let issued_at = field("issued_at")?.parse().ok()?;
    Some(Event::Credential {
        swarm: field("swarm")?,
        task: field("task")?,
        identity: LiveIdentity {
            spiffe_id: field("id")?,
            minter: field("minter")?,
            node_id: 0,
            minted_at: if is_minted { issued_at } else { 0 },
            ends_at: field("ends_at")?.parse().ok()?,
            revoked: false,
            user: field("user").unwrap_or_default(),
        },
    })
}

fn revocation(mut fields: Fields) -> Option<Event> {
    Some(Event::Revoked {
        id: fields.remove("id")?,
        until: fields.remove("until")?.parse().ok()?,
    })
}

/// Removes the escape sequences of a log that was written to a terminal.
fn without_colours(line: &str) -> String {
    let mut parts = line.split("\u{1b}[");
    let first = parts.next().unwrap_or_default();
    let rest = parts.map(|part| part.split_once('m').map_or("", |(_, text)| text));
    std::iter::once(first).chain(rest).collect()
}

/// What follows the level of a text line; `None` for JSON.
fn after_level(line: &str) -> Option<&str> {
    let mut rest = line;
    loop {
        let (word, after) = rest.split_once(' ')?;
        if word.contains('{') {
            return None;
        }
        if LEVELS.contains(&word) {
            return Some(after);
        }
        rest = after;
    }
}

/// Reads `[spans: ]target: name=value name="value"`; `None` for another target.
fn text_fields(line: &str) -> Option<Fields> {
    let (first, after) = line.split_once(' ')?;
    let line = if first.contains('{') {
        line.split_once("}: ")?.1
    } else if first.contains("::") {
        line
    } else {
        after
    };
    let mut rest = line.strip_prefix(TARGET)?.strip_prefix(": ")?.trim_end();
    let mut fields = Fields::new();
    while let Some((words, after)) = rest.split_once('=') {
        // A message or the source location may come before the first name.
        let name = words.rsplit(' ').next().unwrap_or(words);
        let split = match after.strip_prefix('"') {
            Some(quoted) => split_at_quote(quoted),
            None => Some(after.split_once(' ').unwrap_or((after, ""))),
        };
        let Some((value, after)) = split else { break };
        let field = fields.entry(name.to_owned());
        field.or_insert_with(|| value.to_owned());
        rest = after;
    }
    Some(fields)
}

/// The text before and after the closing quote. Escapes stay: IDs and names have none.
fn split_at_quote(text: &str) -> Option<(&str, &str)> {
    let mut is_escaped = false;
    text.split_once(|c| {
        let is_end = c == '"' && !is_escaped;
        is_escaped = c == '\\' && !is_escaped;
        is_end
    })
}

/// `None` for another target.
fn json_fields(object: BTreeMap<String, Value>) -> Option<Fields> {
    let text = |(name, value)| match value {
        Value::String(text) => (name, text),
        other => (name, other.to_string()),
    };
    let is_exported = object.contains_key("index") && object.contains_key("source");
    let is_event = is_exported || object.get("target")? == TARGET;
    is_event.then(|| object.into_iter().map(text).collect())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    const FIELDS: &str = "event=\"swarm_credential\" how=\"minted\" kind=\"wit\" swarm=research task=\"t\" \
        id=spiffe://a.org/s/t/x caller=\"local\" minter=local issued_at=10 expires_at=20 ends_at=30";
    const JSON: &str = r#"{"timestamp":"2026-01-01T00:00:00Z","level":"INFO","event":"swarm_credential","how":"minted","swarm":"research","task":"t","id":"spiffe://a.org/s/t/x","minter":"local","issued_at":10,"ends_at":30,"target":"chancery::audit"}"#;

    fn minted() -> Event {
        Event::Credential {
            swarm: "research".into(),
            task: "t".into(),
            identity: LiveIdentity {
                spiffe_id: "spiffe://a.org/s/t/x".into(),
                minter: "local".into(),
                minted_at: 10,
                ends_at: 30,
                ..LiveIdentity::default()
            },
        }
    }

    fn events(mut bytes: &[u8]) -> Result<Vec<Event>, String> {
        let mut log = Log::new(&mut bytes, "log").map_err(|error| error.with_causes())?;
        Ok(std::iter::from_fn(|| log.next_event().unwrap()).collect())
    }

    #[test]
    fn parse_every_format_returns_the_event() {
        for line in [
            format!("2026-01-01T00:00:00.000001Z  INFO chancery::audit: {FIELDS}\n"),
            format!("\u{feff}T  INFO chancery::audit: {FIELDS}\r\n"),
            format!("T  INFO chancery::audit: node/src/audit.rs:12: {FIELDS}"),
            format!("T  INFO call{{method=\"Mint\" n=1}}: chancery::audit: {FIELDS}"),
            format!("T  INFO call: chancery::audit: {FIELDS}"),
            format!("Jan 01 00:00:00 host chancery[7]: T  INFO chancery::audit: {FIELDS}"),
            format!("T \u{1b}[32m INFO\u{1b}[0m \u{1b}[2mchancery::audit\u{1b}[0m: {FIELDS}"),
            format!("{JSON}\r\n"),
            format!("\u{feff}{JSON}"),
            format!("[pod/chancery-0/server] {JSON}"),
        ] {
            assert_eq!(parse(&line), Some(minted()), "{line}");
        }
    }

    #[test]
    fn parse_quoted_event_is_ignored() {
        let event = format!("T  INFO chancery::audit: {FIELDS}");
        for line in [
            format!("T  WARN chancery_node::service: refused error={event:?}"),
            format!("T  WARN chancery_node::service: refused {JSON}"),
            format!("T  INFO chancery::audit: event=\"minted_jwt_svid\" audience={event:?}"),
            format!("{{\"message\":{event:?},\"target\":\"chancery_node\"}}"),
            JSON.replace(TARGET, "other"),
        ] {
            assert_eq!(parse(&line), None, "{line}");
        }
    }

    #[test]
    fn parse_line_that_is_cut_off_is_damaged() {
        let text = format!("T  INFO chancery::audit: {}", &FIELDS[..70]);
        assert_eq!(parse(&text), Some(Event::Damaged));
        assert_eq!(parse(&JSON[..100]), Some(Event::Damaged));
    }

    #[test]
    fn next_event_long_or_binary_line_is_skipped() {
        let long = "x".repeat(LINE_BYTES_MAX as usize);
        let log = [
            format!("{long}{JSON}\n").as_bytes(),
            b"\xff\0\n",
            JSON.as_bytes(),
        ]
        .concat();
        assert_eq!(events(&log), Ok(vec![minted()]));
    }

    #[test]
    fn new_compressed_log_names_the_cause() {
        assert!(events(b"\x1f\x8b\x08").unwrap_err().contains("zcat"));
    }

    #[test]
    fn next_event_log_in_utf_16_has_the_same_events() {
        let marked = format!("\u{feff}{JSON}\r\n");
        let log = Vec::from_iter(marked.encode_utf16().flat_map(u16::to_le_bytes));
        assert_eq!(events(&log), Ok(vec![minted()]));
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: RngSeed::Fixed(1),
            ..ProptestConfig::default()
        })]

        #[test]
        fn parse_any_reason_does_not_change_the_revocation(
            reason in r#"( until=9| id=x|["\\ ={}é]|INFO ){0,12}"#
        ) {
            let line = format!(
                "T  WARN chancery::audit: event=\"swarm_revoked\" reason={reason:?} id=a until=5"
            );
            let revoked = Event::Revoked { id: "a".into(), until: 5 };
            prop_assert_eq!(parse(&line), Some(revoked));
        }

        #[test]
        fn parse_any_beginning_of_a_line_has_no_other_identity(end in 0..FIELDS.len()) {
            let line = format!("T  INFO chancery::audit: {}", &FIELDS[..end]);
            if let Some(Event::Credential { identity, .. }) = parse(&line) {
                prop_assert_eq!(identity.spiffe_id, "spiffe://a.org/s/t/x");
            }
        }
    }
}
