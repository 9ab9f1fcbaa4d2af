//! Turns YAML into nodes with line numbers. The caller walks the outer levels event by event, so that
//! only one object is in memory as nodes.

use std::collections::{HashMap, HashSet};
use std::rc::Rc;

use granit_parser::{Event, Parser, ScalarStyle, StrInput};

const DEPTH_MAX: usize = 16;
const KEYS_MAX: usize = 256;
const KEY_BYTES_MAX: usize = 1_024;
/// Most values in memory: those of the current object, and of all objects with an anchor.
const HELD_MAX: usize = 5_000_000;
/// `<<` may merge this many fields, and one more for each byte of the text.
const MERGES_MAX: usize = 1_000_000;

/// A value. Cheap to clone, so aliases cost nothing.
#[derive(Clone, Debug)]
pub(crate) struct Node {
    pub(crate) line: u32,
    pub(crate) content: Rc<Content>,
    /// Levels of values within it, also through aliases.
    height: usize,
}

/// Every scalar is text: the field decides what it means.
#[derive(Debug)]
pub(crate) enum Content {
    Null,
    Text(String),
    List(Vec<Node>),
    Map(Vec<Pair>),
}

#[derive(Clone, Debug)]
pub(crate) struct Pair {
    pub(crate) key: Rc<str>,
    /// Of the key.
    pub(crate) line: u32,
    pub(crate) value: Node,
}

/// An error after which the rest of the text cannot be read.
#[derive(Debug)]
pub(crate) struct SyntaxError {
    pub(crate) line: u32,
    pub(crate) message: String,
}

/// An event with its line.
pub(crate) type Token<'a> = (Event<'a>, u32);

pub(crate) struct Tokens<'a> {
    parser: Parser<'a, StrInput<'a>>,
    anchors: HashMap<usize, Node>,
    held: usize,
    merges_left: usize,
}

impl<'a> Tokens<'a> {
    pub(crate) fn new(text: &'a str) -> Self {
        Self {
            parser: Parser::new_from_str_with_options(
                text,
                granit_parser::options! { emit_comments: false },
            ),
            anchors: HashMap::new(),
            held: 0,
            merges_left: MERGES_MAX + text.len(),
        }
    }

    pub(crate) fn next(&mut self) -> Result<Token<'a>, SyntaxError> {
        let line = |line: usize| u32::try_from(line).unwrap_or(u32::MAX);
        match self.parser.next() {
            None => Ok((Event::stream_end(), 0)),
            Some(Ok((event, span))) => Ok((event, line(span.start.line()))),
            Some(Err(error)) => {
                let message = format!("this is not valid YAML or JSON: {}", error.info());
                Err(syntax(line(error.marker().line()), message))
            }
        }
    }

    /// The next token of a list or a mapping; `None` at its end.
    pub(crate) fn within(&mut self) -> Result<Option<Token<'a>>, SyntaxError> {
        match self.next()? {
            (Event::SequenceEnd { .. } | Event::MappingEnd { .. } | Event::StreamEnd { .. }, _) => {
                Ok(None)
            }
            token => Ok(Some(token)),
        }
    }

    /// The value that begins with `first`.
    pub(crate) fn node(&mut self, first: Token<'a>) -> Result<Node, SyntaxError> {
        let (held, anchors) = (self.held, self.anchors.len());
        let node = self.node_at(first, 0)?;
        // The caller drops it before it reads the next one.
        if self.anchors.len() == anchors {
            self.held = held;
        }
        Ok(node)
    }

    /// The key that begins with `first`.
    pub(crate) fn key(&mut self, first: Token<'a>) -> Result<String, SyntaxError> {
        match first {
            (Event::Scalar { value: text, .. }, line) if text.len() > KEY_BYTES_MAX => Err(syntax(
                line,
                format!("the name of a field is longer than {KEY_BYTES_MAX} bytes"),
            )),
            (Event::Scalar { value: text, .. }, _) => Ok(text.into_owned()),
            (_, line) => Err(syntax(line, "the name of a field must be plain text")),
        }
    }

    fn node_at(&mut self, (event, line): Token<'a>, depth: usize) -> Result<Node, SyntaxError> {
        check_depth(depth, line)?;
        self.hold(1, line)?;
        if let Some(tag) = event.tag().filter(|tag| !tag.is_yaml_core_schema()) {
            return Err(syntax(
                line,
                format!(
                    "the tag {} is not supported; put the value in quotes",
                    tag.original()
                ),
            ));
        }
        let (content, anchor) = match event {
            Event::Alias {
                anchor_id: anchor, ..
            } => {
                let node = self.anchors.get(&anchor).cloned();
                return node
                    .ok_or_else(|| syntax(line, "this alias refers to a value that contains it"));
            }
            Event::Scalar {
                value: text,
                style: ScalarStyle::Plain { .. },
                anchor_id: anchor,
                ..
            } if is_null(&text) => (Content::Null, anchor),
            Event::Scalar {
                value: text,
                anchor_id: anchor,
                ..
            } => (Content::Text(text.into_owned()), anchor),
            Event::SequenceStart {
                anchor_id: anchor, ..
            } => {
                let mut items = Vec::new();
                while let Some(token) = self.within()? {
                    items.push(self.node_at(token, depth + 1)?);
                }
                (Content::List(items), anchor)
            }
            Event::MappingStart {
                anchor_id: anchor, ..
            } => (Content::Map(self.pairs(depth)?), anchor),
            _ => return Err(syntax(line, "a value is missing")),
        };
        let highest = match &content {
            Content::Null | Content::Text(_) => None,
            Content::List(items) => items.iter().map(|item| item.height).max(),
            Content::Map(pairs) => pairs.iter().map(|pair| pair.value.height).max(),
        };
        let height = highest.map_or(0, |below| below + 1);
        check_depth(height, line)?;
        let node = Node {
            line,
            content: Rc::new(content),
            height,
        };
        if anchor != 0 {
            self.anchors.insert(anchor, node.clone());
        }
        Ok(node)
    }

    /// The pairs of a mapping, with those that `<<` merges into it.
    fn pairs(&mut self, depth: usize) -> Result<Vec<Pair>, SyntaxError> {
        let (mut pairs, mut merged) = (Vec::new(), Vec::new());
        while let Some(token) = self.within()? {
            let (line, key) = (token.1, self.key(token)?);
            let value = self
                .next()
                .and_then(|first| self.node_at(first, depth + 1))?;
            match (key.as_str(), &*value.content) {
                ("<<", Content::List(others)) => {
                    merged.extend(others.iter().take(KEYS_MAX).cloned())
                }
                ("<<", _) => merged.push(value),
                _ => pairs.push(Pair {
                    key: key.into(),
                    line,
                    value,
                }),
            }
            check_size(pairs.len().max(merged.len()), line)?;
        }
        if merged.is_empty() {
            return Ok(pairs);
        }
        let mut keys: HashSet<_> = pairs.iter().map(|pair| Rc::clone(&pair.key)).collect();
        for node in merged {
            let Content::Map(others) = &*node.content else {
                return Err(syntax(node.line, "`<<` can merge only mappings"));
            };
            self.hold(others.len(), node.line)?;
            self.merges_left = self.merges_left.checked_sub(others.len()).ok_or_else(|| {
                syntax(
                    node.line,
                    format!("`<<` merges more than {MERGES_MAX} fields; merge smaller mappings"),
                )
            })?;
            for other in others {
                if keys.insert(Rc::clone(&other.key)) {
                    pairs.push(other.clone());
                }
            }
            check_size(pairs.len(), node.line)?;
        }
        Ok(pairs)
    }

    fn hold(&mut self, values: usize, line: u32) -> Result<(), SyntaxError> {
        self.held += values;
        match self.held > HELD_MAX {
            true => Err(syntax(
                line,
                format!(
                    "this object and the anchors have more than {HELD_MAX} values; split the file"
                ),
            )),
            false => Ok(()),
        }
    }
}

fn check_depth(depth: usize, line: u32) -> Result<(), SyntaxError> {
    match depth > DEPTH_MAX {
        true => Err(syntax(
            line,
            format!("values are nested more than {DEPTH_MAX} levels deep"),
        )),
        false => Ok(()),
    }
}

fn check_size(keys: usize, line: u32) -> Result<(), SyntaxError> {
    match keys > KEYS_MAX {
        true => Err(syntax(
            line,
            format!("a mapping has more than {KEYS_MAX} fields"),
        )),
        false => Ok(()),
    }
}

fn is_null(text: &str) -> bool {
    matches!(text, "" | "~" | "null" | "Null" | "NULL")
}

pub(crate) fn syntax(line: u32, message: impl Into<String>) -> SyntaxError {
    let message = message.into();
    SyntaxError { line, message }
}
