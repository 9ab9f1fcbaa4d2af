//! Reads files into sets, and collects all their problems.

use std::collections::hash_map::Entry as Slot;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt;
use std::rc::Rc;

use chancery_api::chancery::set::v1::{Kind, Object};
use chancery_api::spire::api::types::Bundle;
use chancery_base::printable;
use chancery_identity::text::to_utf_8;
use granit_parser::Event;

use crate::fields::{KINDS, is_named, kind_name, section, unknown};
use crate::item::{FOR_EACH, Item, VALUE_MEMORY};
use crate::messages;
use crate::yaml::{Content, Node, SyntaxError, Token, Tokens, syntax};

/// Size of all values after `for_each` and aliases were expanded: about two million entries.
const BYTES_MAX: usize = 512 << 20;
/// The objects may take this much memory, and [`MEMORY_PER_BYTE`] more for each byte of the files. So a small
/// file can expand to about a million entries.
const MEMORY_MAX: usize = 768 << 20;
const MEMORY_PER_BYTE: usize = 16;
const PROBLEMS_MAX: usize = 1_000;
const NAME_CHARS_MAX: usize = 127;

/// Parses the text of a bundle of a trust domain.
pub type ReadBundle<'a> = &'a dyn Fn(&str, &str) -> Result<Bundle, String>;

/// What the files declare.
#[derive(Debug, Default)]
pub struct Manifest {
    /// By name. With problems, objects are missing.
    pub sets: BTreeMap<String, DeclaredSet>,
    /// The first thousand, by file and line.
    pub problems: Vec<Problem>,
}

/// A set.
#[derive(Debug)]
pub struct DeclaredSet {
    /// Where it is named first.
    pub place: Place,
    /// In the order of [`KINDS`], then in that of the files.
    pub objects: Vec<Declared>,
}

/// An object.
#[derive(Debug)]
pub struct Declared {
    /// Its kind.
    pub kind: Kind,
    /// Its name as the file has it.
    pub name: String,
    /// Its values, without defaults.
    pub object: Object,
    /// Where it begins.
    pub place: Place,
    /// Grows from each object to the next, through all sets and files.
    pub number: usize,
    lines: Box<[(&'static str, u32)]>,
}

/// A line of a file.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place {
    /// Name of the file.
    pub file: Rc<str>,
    /// From 1.
    pub line: u32,
}

/// Something that is wrong in a file.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Problem {
    /// Where it is.
    pub place: Place,
    /// The object, such as `entry web`; may be empty.
    pub subject: String,
    /// May be empty.
    pub field: String,
    /// What is wrong.
    pub message: String,
}

impl Declared {
    /// A problem of one of its fields, or of the whole object if `field` is empty.
    #[must_use]
    pub fn problem(&self, field: &str, message: String) -> Problem {
        let line = self.lines.iter().find(|(name, _)| *name == field);
        Problem {
            place: Place {
                file: Rc::clone(&self.place.file),
                line: line.map_or(self.place.line, |(_, line)| *line),
            },
            subject: subject(self.kind, &self.name),
            field: field.to_owned(),
            message,
        }
    }
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.file, self.line)
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let place = self.place.to_string();
        let parts = [&place, &self.subject, &self.field, &self.message];
        let parts: Vec<_> = parts
            .into_iter()
            .filter(|part| !part.is_empty())
            .map(|part| printable(part))
            .collect();
        f.write_str(&parts.join(": "))
    }
}

/// Reads one file after the other.
pub struct Reader<'a> {
    read_bundle: ReadBundle<'a>,
    manifest: Manifest,
    file: Rc<str>,
    /// Line, field and message of the problems of this file. `for_each` would repeat them.
    reported: BTreeSet<(u32, String, String)>,
    bytes: usize,
    /// The number of the last object.
    number: usize,
    pub(crate) memory_left: usize,
}

impl<'a> Reader<'a> {
    /// Without any file.
    #[must_use]
    pub fn new(read_bundle: ReadBundle<'a>) -> Self {
        Self {
            read_bundle,
            manifest: Manifest::default(),
            file: "".into(),
            reported: BTreeSet::new(),
            bytes: 0,
            number: 0,
            memory_left: MEMORY_MAX,
        }
    }

    /// Adds a file of YAML or JSON, in UTF-8 or UTF-16. `file` names it in problems.
    pub fn read(&mut self, file: &str, bytes: &[u8]) {
        (self.file, self.reported) = (file.into(), BTreeSet::new());
        let bytes = to_utf_8(bytes);
        self.memory_left += MEMORY_PER_BYTE * bytes.len();
        let read =
            text_of(&bytes).and_then(|text| match text.trim_start().starts_with(['{', '[']) {
                // Otherwise the parser keeps all tokens, in case the whole text turns out to be a key.
                true => self.documents(&mut Tokens::new(&format!("--- {text}"))),
                false => self.documents(&mut Tokens::new(text)),
            });
        if let Err(SyntaxError { line, message }) = read {
            self.problem("", (line, String::new(), message));
        }
    }

    /// What all files declare.
    #[must_use]
    pub fn finish(mut self) -> Manifest {
        let Manifest { sets, problems, .. } = &mut self.manifest;
        sets.values_mut()
            .for_each(|set| set.objects.sort_by_key(|declared| declared.kind));
        let mut first = HashMap::new();
        for declared in sets.values().flat_map(|set| &set.objects) {
            match first.entry((declared.kind, declared.name.as_str())) {
                Slot::Vacant(slot) => _ = slot.insert(&declared.place),
                Slot::Occupied(_) if problems.len() >= PROBLEMS_MAX => {}
                Slot::Occupied(first) => problems.push(declared.problem(
                    if declared.lines.iter().any(|(field, _)| *field == "name") {
                        "name"
                    } else {
                        ""
                    },
                    match **first.get() == declared.place {
                        true => {
                            "for_each gives it more than once; use ${each} in its name".to_owned()
                        }
                        false => format!("it is also declared at {}", first.get()),
                    },
                )),
            }
        }
        problems.sort();
        problems.dedup();
        self.manifest
    }

    fn documents(&mut self, tokens: &mut Tokens<'_>) -> Result<(), SyntaxError> {
        loop {
            match tokens.next()? {
                (Event::StreamEnd { .. }, _) => return Ok(()),
                (
                    Event::StreamStart { .. }
                    | Event::DocumentStart { .. }
                    | Event::DocumentEnd { .. },
                    _,
                ) => {}
                // JSON has no other way to write several documents.
                (Event::SequenceStart { .. }, _) => {
                    while let Some(token) = tokens.within()? {
                        self.document(tokens, token)?;
                    }
                }
                token => self.document(tokens, token)?,
            }
        }
    }

    fn document<'t>(
        &mut self,
        tokens: &mut Tokens<'t>,
        first: Token<'t>,
    ) -> Result<(), SyntaxError> {
        let start = first.1;
        if !matches!(first.0, Event::MappingStart { .. }) {
            return match *tokens.node(first)?.content {
                Content::Null => Ok(()),
                _ => Err(syntax(
                    start,
                    "a set must begin with `set: NAME`, followed by lists such as `entries:`",
                )),
            };
        }
        let (mut name, mut objects) = (None, Vec::new());
        while let Some(token) = tokens.within()? {
            let (line, key) = (token.1, tokens.key(token)?);
            let first = tokens.next()?;
            if let Some(kind) = KINDS
                .into_iter()
                .find(|kind| is_named(&key, section(*kind)))
            {
                self.section(tokens, first, kind, &mut objects)?;
                continue;
            }
            let value = tokens.node(first)?;
            if is_named(&key, "set") && name.is_some() {
                self.problem(
                    "",
                    (
                        line,
                        key,
                        "it is there twice; put a line with --- between two sets".to_owned(),
                    ),
                );
            } else if is_named(&key, "set") {
                name = Some((line, set_name(&value)));
            } else if key != "$schema" {
                let message = unknown(&key, KINDS.map(section).into_iter().chain(["set"]));
                self.problem("", (line, key, message));
            }
        }
        let missing = || {
            (
                start,
                Err("it is required; a file names its set, as in `set: shop`".to_owned()),
            )
        };
        match name.unwrap_or_else(missing) {
            (line, Err(message)) => self.problem("", (line, "set".to_owned(), message)),
            (line, Ok(name)) => {
                let place = self.place(line);
                let empty = DeclaredSet {
                    place,
                    objects: Vec::new(),
                };
                let known = &mut self.manifest.sets.entry(name).or_insert(empty).objects;
                match known.is_empty() {
                    true => *known = objects,
                    false => known.append(&mut objects),
                }
            }
        }
        Ok(())
    }

    fn section<'t>(
        &mut self,
        tokens: &mut Tokens<'t>,
        first: Token<'t>,
        kind: Kind,
        objects: &mut Vec<Declared>,
    ) -> Result<(), SyntaxError> {
        // A list with an anchor has to be kept whole.
        if matches!(first.0, Event::SequenceStart { anchor_id: 0, .. }) {
            while let Some(token) = tokens.within()? {
                self.item(kind, &tokens.node(token)?, objects)?;
            }
            return Ok(());
        }
        let node = tokens.node(first)?;
        match &*node.content {
            Content::Null => {}
            Content::List(items) => items
                .iter()
                .try_for_each(|item| self.item(kind, item, objects))?,
            _ => self.problem(
                "",
                (
                    node.line,
                    section(kind).to_owned(),
                    "it must be a list; begin each item with `- `".to_owned(),
                ),
            ),
        }
        Ok(())
    }

    fn item(
        &mut self,
        kind: Kind,
        node: &Node,
        objects: &mut Vec<Declared>,
    ) -> Result<(), SyntaxError> {
        // Aliases can also repeat items that give no object.
        self.charge(VALUE_MEMORY, node.line)?;
        let Content::Map(pairs) = &*node.content else {
            self.problem(
                "",
                (
                    node.line,
                    section(kind).to_owned(),
                    "each item must have fields, as in `- name: web`".to_owned(),
                ),
            );
            return Ok(());
        };
        let for_each = pairs.iter().find(|pair| is_named(&pair.key, FOR_EACH));
        let each: Vec<_> = match for_each.map(|pair| (pair.line, &*pair.value.content)) {
            None => vec![None],
            Some((_, Content::List(items))) => items.iter().map(Some).collect(),
            Some((line, _)) => {
                self.problem(
                    kind_name(kind),
                    (line, FOR_EACH.to_owned(), "it must be a list".to_owned()),
                );
                Vec::new()
            }
        };
        for each in each {
            let item = Item::read(kind, node.line, pairs, each);
            self.bytes += item.bytes;
            if self.bytes > BYTES_MAX {
                return Err(syntax(
                    node.line,
                    format!(
                        "the objects have more than {} MiB; apply fewer files at a time",
                        BYTES_MAX >> 20
                    ),
                ));
            }
            self.charge(size_of::<Declared>() + item.memory, node.line)?;
            objects.extend(self.declared(kind, node.line, item));
        }
        Ok(())
    }

    fn charge(&mut self, memory: usize, line: u32) -> Result<(), SyntaxError> {
        self.memory_left = self.memory_left.checked_sub(memory).ok_or_else(|| {
            let mebibytes = MEMORY_MAX >> 20;
            syntax(line, format!("for_each and aliases expand to more than {mebibytes} MiB of memory; apply fewer objects at a time"))
        })?;
        Ok(())
    }

    fn declared(&mut self, kind: Kind, line: u32, item: Item) -> Option<Declared> {
        let (name, mut problems) = (item.values.name(kind), item.problems);
        let line_of = |field| {
            item.lines
                .iter()
                .find(|(name, _)| *name == field)
                .map_or(line, |(_, line)| *line)
        };
        match messages::message(kind, item.values, self.read_bundle) {
            Ok(object) if problems.is_empty() => {
                let (place, lines) = (self.place(line), item.lines.into());
                self.number += 1;
                return Some(Declared {
                    kind,
                    name,
                    object,
                    place,
                    number: self.number,
                    lines,
                });
            }
            // After another problem, the field may only seem to be missing.
            Err((field, message)) if problems.is_empty() => {
                problems.push((line_of(field), field.to_owned(), message))
            }
            _ => {}
        }
        let subject = subject(kind, &name);
        problems
            .into_iter()
            .for_each(|problem| self.problem(&subject, problem));
        None
    }

    fn problem(&mut self, subject: &str, problem: (u32, String, String)) {
        if self.manifest.problems.len() < PROBLEMS_MAX && self.reported.insert(problem.clone()) {
            let (line, field, message) = problem;
            let (place, subject) = (self.place(line), subject.to_owned());
            let field = field.chars().take(100).collect();
            self.manifest.problems.push(Problem {
                place,
                subject,
                field,
                message,
            });
        }
    }

    fn place(&self, line: u32) -> Place {
        let file = Rc::clone(&self.file);
        Place { file, line }
    }
}

fn subject(kind: Kind, name: &str) -> String {
    let name: String = name.chars().take(255).collect();
    format!("{} {name}", kind_name(kind)).trim_end().to_owned()
}

/// Invalid text is an error: a replacement character would silently change a selector or a name.
fn text_of(bytes: &[u8]) -> Result<&str, SyntaxError> {
    let line_at = |at: usize| {
        let breaks = bytes[..at].iter().filter(|byte| **byte == b'\n').count();
        u32::try_from(breaks + 1).unwrap_or(u32::MAX)
    };
    let invalid = |at| syntax(line_at(at), "the file is not UTF-8; save it as UTF-8");
    let text = str::from_utf8(bytes).map_err(|error| invalid(error.valid_up_to()))?;
    // The parser would take a zero byte for the end of the file.
    text.find('\0').map_or(Ok(text), |at| Err(invalid(at)))
}

fn set_name(node: &Node) -> Result<String, String> {
    let is_allowed = |c: u8| c.is_ascii_lowercase() || c.is_ascii_digit() || b".-".contains(&c);
    match &*node.content {
        Content::Text(name)
            if (1..=NAME_CHARS_MAX).contains(&name.len()) && name.bytes().all(is_allowed) =>
        {
            Ok(name.clone())
        }
        _ => Err(format!(
            "it must have 1 to {NAME_CHARS_MAX} lower-case letters, digits, dots and hyphens"
        )),
    }
}
