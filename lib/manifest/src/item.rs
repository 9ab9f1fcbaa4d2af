//! Reads the values of one object from a mapping, for one item of its `for_each`.

use chancery_api::chancery::set::v1::Kind;
use chancery_base::duration::parse_duration;
use chancery_identity::svid_values::{CLAIMS_BYTES_MAX, Claim};
use serde_json::{Map, Value as Json};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::fields::{Field, Rule, Shape, fields_of, is_named, unknown};
use crate::messages::{Value, Values};
use crate::yaml::{Content, Node, Pair};

pub(crate) const FOR_EACH: &str = "for_each";
/// What a value costs beside its text.
const VALUE_BYTES: usize = 16;
/// The memory that a value takes beside its text.
pub(crate) const VALUE_MEMORY: usize = 64;
/// The rest of a list is not read after this many problems of one object.
const PROBLEMS_MAX: usize = 100;
const MESSAGE_CHARS_MAX: usize = 1_000;
/// Longest value after its placeholders were replaced.
const TEXT_BYTES_MAX: usize = 1 << 20;

/// One object as it was read.
#[derive(Default)]
pub(crate) struct Item {
    pub(crate) values: Values,
    /// The line of each field.
    pub(crate) lines: Vec<(&'static str, u32)>,
    /// Line, field and message.
    pub(crate) problems: Vec<(u32, String, String)>,
    /// Size of its values.
    pub(crate) bytes: usize,
    /// Bytes that were allocated to read it, also for invalid values.
    pub(crate) memory: usize,
}

impl Item {
    /// `line` is where the mapping begins.
    pub(crate) fn read(kind: Kind, line: u32, pairs: &[Pair], each: Option<&Node>) -> Self {
        let (mut item, fields) = (Self::default(), fields_of(kind));
        let mut has_for_each = false;
        for pair in pairs {
            item.bytes += VALUE_BYTES;
            item.memory += pair.key.len();
            let exact = fields.iter().find(|field| *field.name == *pair.key);
            match exact.or_else(|| fields.iter().find(|field| is_named(&pair.key, field.name))) {
                Some(field) => item.read_field(field, pair, each),
                None if is_named(&pair.key, FOR_EACH) => {
                    if std::mem::replace(&mut has_for_each, true) {
                        item.problem(pair.line, FOR_EACH, "it is there twice");
                    }
                }
                None => {
                    let known = fields.iter().map(|field| field.name).chain([FOR_EACH]);
                    item.problem(pair.line, &pair.key, unknown(&pair.key, known));
                }
            }
        }
        for field in fields.iter().filter(|field| field.is_required) {
            let is_invalid = item.problems.iter().any(|(_, name, _)| name == field.name);
            if item.values.get(field.name).is_none() && !is_invalid {
                item.problem(line, field.name, "it is required");
            }
        }
        item
    }

    fn read_field(&mut self, field: &'static Field, pair: &Pair, each: Option<&Node>) {
        if self.lines.iter().any(|(name, _)| *name == field.name) {
            return self.problem(pair.line, field.name, "it is there twice");
        }
        self.lines.push((field.name, pair.line));
        let nodes = match (field.shape, &*pair.value.content) {
            (_, Content::Null) => return,
            (Shape::Claims, Content::Map(claims)) => return self.read_claims(field, claims, each),
            (Shape::Claims, _) => {
                let message = "it must be a mapping, as in `policy: readonly`";
                return self.problem(pair.line, field.name, message);
            }
            (Shape::List(_), Content::List(nodes)) => nodes.as_slice(),
            // One value stands for a list of it.
            _ => std::slice::from_ref(&pair.value),
        };
        let mut texts = Vec::with_capacity(nodes.len());
        for node in nodes {
            self.memory += VALUE_MEMORY;
            match text(node, each, &mut self.memory).and_then(|text| checked(field.shape, text)) {
                Ok(text) => texts.push(text),
                Err(message) => self.problem(node.line, field.name, message),
            }
            if self.problems.len() >= PROBLEMS_MAX {
                return;
            }
            self.bytes += VALUE_BYTES + texts.last().map_or(0, String::len);
            if self.bytes > 2 * TEXT_BYTES_MAX {
                return self.problem(pair.line, field.name, "the object is larger than 2 MiB");
            }
        }
        let value = match field.shape {
            Shape::List(_) => Ok(Value::List(texts)),
            shape => match texts.pop() {
                Some(text) => scalar(shape, text),
                None => return,
            },
        };
        match value {
            Ok(Value::Number(0))
                if matches!(field.shape, Shape::Count) || field.name == "max_ttl" =>
            {
                self.problem(
                    pair.line,
                    field.name,
                    "the lowest limit is 1; for the default, leave the field out",
                );
            }
            Ok(value) => self.values.set(field.name, value),
            Err(message) => self.problem(pair.value.line, field.name, message),
        }
    }

    fn read_claims(&mut self, field: &'static Field, pairs: &[Pair], each: Option<&Node>) {
        let (mut claims, mut bytes) = (Vec::new(), 0);
        for pair in pairs {
            let value = json(&pair.value, each, &mut bytes);
            match value.and_then(|value| Claim::new(&pair.key, value)) {
                Ok(claim) => claims.push(claim.to_string()),
                Err(why) => {
                    self.problem(pair.line, field.name, format!("{}: {why}", pair.key));
                    break;
                }
            }
            bytes += pair.key.len();
        }
        self.bytes += bytes;
        self.memory += bytes + VALUE_MEMORY * claims.len();
        self.values.set(field.name, Value::List(claims));
    }

    fn problem(&mut self, line: u32, field: &str, message: impl Into<String>) {
        let message: String = message.into().chars().take(MESSAGE_CHARS_MAX).collect();
        self.memory += VALUE_MEMORY + message.len();
        self.problems.push((line, field.to_owned(), message));
    }
}

fn text(node: &Node, each: Option<&Node>, memory: &mut usize) -> Result<String, String> {
    if let Content::Text(text) = &*node.content {
        *memory += text.len();
    }
    match (&*node.content, each) {
        (Content::Text(text), Some(each)) => expanded(text, each, memory),
        (Content::Text(text), None) => Ok(text.clone()),
        (Content::Null, _) => Err("an item is empty".to_owned()),
        (Content::List(_), _) => Err("it must be one value, not a list".to_owned()),
        (Content::Map(_), _) => {
            Err("it must be text; if it has a colon and a space, put it in quotes".to_owned())
        }
    }
}

/// The value of a claim. `bytes` counts what was read, because aliases can repeat a value without end.
fn json(node: &Node, each: Option<&Node>, bytes: &mut usize) -> Result<Json, String> {
    *bytes += 1;
    // A text with placeholders counts before and after they are replaced.
    if *bytes > 2 * CLAIMS_BYTES_MAX {
        return Err(format!(
            "the claims of an entry may have at most {CLAIMS_BYTES_MAX} bytes together"
        ));
    }
    match &*node.content {
        Content::List(items) => items.iter().map(|item| json(item, each, bytes)).collect(),
        Content::Map(pairs) => {
            let mut members = Map::new();
            for pair in pairs {
                *bytes += pair.key.len();
                let value = json(&pair.value, each, bytes)?;
                if members.insert(pair.key.to_string(), value).is_some() {
                    return Err(format!("{} is there twice", pair.key));
                }
            }
            Ok(members.into())
        }
        Content::Null | Content::Text(_) => text(node, each, bytes).map(Json::from),
    }
}

/// Replaces `${each}` and `${each.NAME}`. `$${` stands for `${`.
fn expanded(text: &str, each: &Node, memory: &mut usize) -> Result<String, String> {
    let (mut result, mut rest) = (String::new(), text);
    while let Some((before, after)) = rest.split_once("${") {
        if let Some(before) = before.strip_suffix('$') {
            result.extend([before, "${"]);
            rest = after;
            continue;
        }
        let (name, after) = after
            .split_once('}')
            .ok_or("`${` has no `}`; write `$${` for the text `${`")?;
        let value = value_of(name.trim(), each)?;
        *memory += value.len();
        result.extend([before, value]);
        if result.len() > TEXT_BYTES_MAX {
            return Err("it is longer than 1 MiB".to_owned());
        }
        rest = after;
    }
    Ok(result + rest)
}

fn value_of<'a>(name: &str, each: &'a Node) -> Result<&'a str, String> {
    let node = match (name.strip_prefix("each."), &*each.content) {
        (None, _) if name == "each" => each,
        (Some(key), Content::Map(pairs)) => {
            let pair = pairs.iter().find(|pair| *pair.key == *key);
            &pair
                .ok_or_else(|| format!("the item of for_each in line {} has no {key}", each.line))?
                .value
        }
        (Some(_), _) => {
            return Err(format!(
                "the item of for_each in line {} has no fields; write ${{each}}",
                each.line
            ));
        }
        (None, _) => {
            return Err(format!(
                "${{{name}}} is unknown; write ${{each}} or ${{each.NAME}}"
            ));
        }
    };
    match &*node.content {
        Content::Text(text) => Ok(text),
        _ => Err(format!(
            "${{{name}}} is not one value in line {}; use a field of it, as in ${{each.NAME}}",
            node.line
        )),
    }
}

fn checked(shape: Shape, text: String) -> Result<String, String> {
    match shape {
        // An empty text is the same as a missing field.
        Shape::Text(_) if text.is_empty() => Ok(text),
        Shape::Text(Rule::Check(check)) | Shape::List(Rule::Check(check)) => {
            check(&text).map(|()| text)
        }
        Shape::Text(Rule::OneOf(words)) | Shape::List(Rule::OneOf(words)) => {
            let word = words
                .iter()
                .find(|word| word.eq_ignore_ascii_case(text.trim()));
            let word = word.ok_or_else(|| format!("it must be one of {}", words.join(", ")))?;
            Ok((*word).to_owned())
        }
        _ => Ok(text),
    }
}

fn scalar(shape: Shape, text: String) -> Result<Value, String> {
    let word = text.trim();
    let number = word.parse::<i64>().ok();
    let (number, max, expected) = match shape {
        Shape::Text(_) | Shape::List(_) | Shape::Claims => return Ok(Value::Text(text)),
        Shape::Flag => {
            return match word.to_ascii_lowercase().as_str() {
                "true" | "yes" => Ok(Value::Flag(true)),
                "false" | "no" => Ok(Value::Flag(false)),
                _ => Err("it must be true or false".to_owned()),
            };
        }
        Shape::Count => (
            number,
            u32::MAX.into(),
            "a whole number from 0 to 4294967295",
        ),
        Shape::Duration => {
            let whole = || {
                parse_duration(&word.to_ascii_lowercase())
                    .ok()
                    .filter(|time| time.subsec_nanos() == 0)
            };
            let seconds = number.or_else(|| whole()?.as_secs().try_into().ok());
            (
                seconds,
                i32::MAX.into(),
                "a number of seconds, or a duration like 90s, 30m or 12h",
            )
        }
        Shape::Time => {
            let time = || OffsetDateTime::parse(&word.replacen(' ', "T", 1), &Rfc3339).ok();
            let seconds = number.or_else(|| time().map(OffsetDateTime::unix_timestamp));
            let expected =
                "it must be a time like 2030-01-31T12:00:00Z, or seconds since the Unix epoch";
            return seconds
                .map(Value::Number)
                .ok_or_else(|| expected.to_owned());
        }
    };
    let number = number.filter(|number| (0..=max).contains(number));
    number
        .map(Value::Number)
        .ok_or_else(|| format!("it must be {expected}"))
}
