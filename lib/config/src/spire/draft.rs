//! A new configuration file.
//!
//! It has only keys of the schema with valid values, and is written as TOML in the order of the
//! documentation.

use std::collections::{BTreeMap, BTreeSet};

use toml::Value;

use crate::Key;

/// Why a value cannot be written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SetError {
    /// There is no such key.
    NoSuchKey,
    /// The value is invalid. The message follows the key's path.
    Refused(String),
}

/// Values, and keys that the user has to fill in.
#[derive(Debug)]
pub struct Draft {
    keys: &'static [Key],
    /// Sections that are written even if they are empty.
    sections: BTreeSet<&'static str>,
    values: BTreeMap<&'static str, Value>,
    /// Paths with an example value, written as comments.
    left_open: BTreeMap<&'static str, String>,
}

impl Draft {
    /// An empty file of a program with these keys.
    pub fn new(keys: &'static [Key]) -> Self {
        Self {
            keys,
            sections: BTreeSet::new(),
            values: BTreeMap::new(),
            left_open: BTreeMap::new(),
        }
    }

    /// Checks `value` for the key `path`. The message follows the path. Returns `None` if there is no
    /// such key.
    pub fn check(&self, path: &str, value: &Value) -> Option<Result<(), String>> {
        let key = self.keys.iter().find(|key| key.path == path)?;
        Some(key.kind.check(value))
    }

    /// Writes a section even if it gets no keys.
    pub fn add_section(&mut self, path: &'static str) {
        self.sections.insert(path);
    }

    /// Sets a key. An invalid value is written as a comment.
    ///
    /// # Errors
    /// The key is unknown, or the value is invalid.
    pub fn set(&mut self, path: &'static str, value: Value) -> Result<(), SetError> {
        match self.check(path, &value) {
            None => Err(SetError::NoSuchKey),
            Some(Err(why)) => {
                self.add_placeholder(path, &value);
                Err(SetError::Refused(why))
            }
            Some(Ok(())) => {
                self.left_open.remove(path);
                self.values.insert(path, value);
                Ok(())
            }
        }
    }

    /// Writes the key as a comment, because the user has to fill it in.
    pub fn add_placeholder(&mut self, path: &'static str, example: &Value) {
        self.left_open.insert(path, example.to_string());
    }

    /// The value of a key.
    pub fn get(&self, path: &str) -> Option<&Value> {
        self.values.get(path)
    }

    /// Whether the key has a value.
    pub fn has(&self, path: &str) -> bool {
        self.values.contains_key(path)
    }

    /// Writes the file, with `head` and `tail` as comments before and after it.
    pub fn write(&self, head: &[String], tail: &[String]) -> String {
        let mut text = String::new();
        comments(&mut text, head);
        let mut current = "";
        let mut last = String::new();
        // The keys of a section must follow each other, and those without a section come first.
        let position = |name: &str| self.keys.iter().position(|key| section(key.path) == name);
        let mut keys = self.keys.to_vec();
        keys.sort_by_cached_key(|key| (key.path.contains('.'), position(section(key.path))));
        for key in keys {
            // As `[[plugins]]` at the end, so that the user can append more of them.
            if let ("plugins", Some(tables)) = (key.path, self.values.get(key.path)) {
                let tables = toml::Table::from_iter([(key.path.to_owned(), tables.clone())]);
                last = format!("\n{tables}");
                continue;
            }
            let line = match (self.values.get(key.path), self.left_open.get(key.path)) {
                (Some(value), _) => format!("{} = {value}\n", name(key.path)),
                (None, Some(example)) => {
                    let mut commented = String::new();
                    let line = format!("{} = {example}", name(key.path));
                    comments(&mut commented, &[line]);
                    commented
                }
                (None, None) if self.sections.contains(section(key.path)) => String::new(),
                (None, None) => continue,
            };
            let section = section(key.path);
            if section != current {
                text.push_str(&format!("\n[{section}]\n"));
                current = section;
            }
            text.push_str(&line);
        }
        text.push_str(&last);
        if !tail.is_empty() {
            text.push('\n');
            comments(&mut text, tail);
        }
        text
    }
}

fn section(path: &str) -> &str {
    path.rsplit_once('.').map_or("", |(section, _)| section)
}

fn name(path: &str) -> &str {
    path.rsplit_once('.').map_or(path, |(_, name)| name)
}

/// Writes comment lines. TOML allows no control characters in them.
fn comments(text: &mut String, lines: &[String]) {
    for line in lines.iter().flat_map(|line| line.split('\n')) {
        text.push_str("# ");
        text.extend(line.chars().map(|c| if c.is_control() { ' ' } else { c }));
        text.truncate(text.trim_end_matches(' ').len());
        text.push('\n');
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::WhenAbsent::Required;
    use crate::{DAY, Kind, SECOND, key};

    #[rustfmt::skip]
    const KEYS: &[Key] = &[
        key("plugins", Kind::Other(""), Required, ""),
        key("api.advertise", Kind::Address, Required, ""),
        key("trust_domain", Kind::Path, Required, ""),
        key("issuance.agent_ttl", Kind::Duration { min: SECOND.saturating_mul(5), max: DAY }, Required, ""),
        key("issuance.ca_subject.common_name", Kind::Path, Required, ""),
        key("api.address", Kind::Bind, Required, ""),
    ];

    #[test]
    fn write_with_an_empty_section_writes_its_header_once() {
        let mut draft = Draft::new(KEYS);
        draft.add_section("api");
        draft.set("issuance.agent_ttl", text("5s")).unwrap();
        let expected = "\n[api]\n\n[issuance]\nagent_ttl = \"5s\"\n";
        assert_eq!(draft.write(&[], &[]), expected);
    }

    fn text(text: &str) -> Value {
        Value::String(text.to_owned())
    }

    #[test]
    fn write_returns_valid_toml_in_the_order_of_the_documentation() {
        let mut draft = Draft::new(KEYS);
        draft.set("issuance.agent_ttl", text("2h")).unwrap();
        draft.set("trust_domain", text("example.org")).unwrap();
        draft
            .set("issuance.ca_subject.common_name", text("A \"B\" \\ C"))
            .unwrap();
        draft.add_placeholder("api.advertise", &text("HOST:8081"));
        let written = draft.write(&["Head\u{7}".to_owned()], &["a\nb".to_owned()]);
        assert_eq!(
            written,
            "# Head\n\
             trust_domain = \"example.org\"\n\n\
             [api]\n# advertise = \"HOST:8081\"\n\n\
             [issuance]\nagent_ttl = \"2h\"\n\n\
             [issuance.ca_subject]\ncommon_name = 'A \"B\" \\ C'\n\n\
             # a\n# b\n"
        );
        let table: toml::Table = written.parse().unwrap();
        let name = &table["issuance"]["ca_subject"]["common_name"];
        assert_eq!(name.as_str(), Some("A \"B\" \\ C"));
    }

    #[test]
    fn write_puts_plugins_last_as_tables() {
        let plugin = "[[plugins]]\nname = \"a\"\nplugin_cmd = \"/a\"\ntype = \"Notifier\"\n";
        let mut draft = Draft::new(KEYS);
        let plugins = plugin.parse::<toml::Table>().unwrap()["plugins"].clone();
        draft.set("plugins", plugins).unwrap();
        draft.set("issuance.agent_ttl", text("5s")).unwrap();
        let expected = format!("\n[issuance]\nagent_ttl = \"5s\"\n\n{plugin}");
        assert_eq!(draft.write(&[], &[]), expected);
    }

    #[test]
    fn set_with_invalid_value_writes_it_as_a_comment() {
        let mut draft = Draft::new(KEYS);
        assert_eq!(
            draft.set("issuance.agent_ttl", text("1s")),
            Err(SetError::Refused("must be at least 5s".to_owned()))
        );
        assert_eq!(
            draft.set("no.such.key", text("1s")),
            Err(SetError::NoSuchKey)
        );
        assert_eq!(
            draft.write(&[], &[]),
            "\n[issuance]\n# agent_ttl = \"1s\"\n"
        );
        draft.set("issuance.agent_ttl", text("5s")).unwrap();
        assert!(draft.has("issuance.agent_ttl"));
        assert_eq!(draft.write(&[], &[]), "\n[issuance]\nagent_ttl = \"5s\"\n");
    }
}
