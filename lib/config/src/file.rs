//! Reads a file key by key. Keys that were read are the known ones, so there is no second list.

use std::collections::BTreeSet;

use toml::{Table, Value};

use crate::kind::{Type, closest};
use crate::{Key, Problem, WhenAbsent};

/// A file while it is read. Values that were read are no longer in `table`.
///
/// Every key must be read whatever the others are: a key that was not read is unknown.
#[derive(Debug)]
pub struct ConfigFile {
    table: Table,
    keys: Vec<Key>,
    chosen: Vec<&'static str>,
    /// What is wrong so far.
    pub problems: Vec<Problem>,
}

impl ConfigFile {
    /// Begins to read a parsed file.
    pub fn new(table: Table) -> Self {
        Self {
            table,
            keys: Vec::new(),
            chosen: Vec::new(),
            problems: Vec::new(),
        }
    }

    /// Reads a key that the file must have. `None` if it is missing or invalid, which is reported.
    pub fn required<T>(
        &mut self,
        path: &'static str,
        of: Type<T>,
        meaning: &'static str,
    ) -> Option<T> {
        self.read(path, of, WhenAbsent::Required, meaning)
    }

    /// Reads a key whose default is the TOML literal `default`, also if the value is invalid, so
    /// that the check continues.
    pub fn or<T>(
        &mut self,
        path: &'static str,
        of: Type<T>,
        default: &'static str,
        meaning: &'static str,
    ) -> T {
        let convert = of.convert;
        let value = self.read(path, of, WhenAbsent::Literal(default), meaning);
        value.unwrap_or_else(|| {
            let value = convert(literal_value(default));
            value.expect("defaults are valid; reading an empty file tries each")
        })
    }

    /// Reads a key without a default value. `absent` describes what applies without the key.
    pub fn optional<T>(
        &mut self,
        path: &'static str,
        of: Type<T>,
        absent: &'static str,
        meaning: &'static str,
    ) -> Option<T> {
        let value = self.read(path, of, WhenAbsent::Absent(absent), meaning);
        if value.is_some() {
            self.chosen.push(path);
        }
        value
    }

    /// Whether the file has a section, even an empty one.
    pub fn has_section(&mut self, path: &'static str) -> bool {
        let mut parts = path.split('.');
        let first = parts.next().and_then(|part| self.table.get(part));
        let found = parts.try_fold(first, |at, part| Some(at?.as_table()?.get(part)));
        let is_there = found.flatten().is_some_and(Value::is_table);
        if is_there {
            self.chosen.push(path);
        }
        is_there
    }

    /// Reads keys into a table, for sections that serde reads.
    pub fn table(&mut self, keys: &[Key]) -> Table {
        let mut table = Table::new();
        for key in keys {
            let value = self.value(*key);
            let default = || match key.default {
                WhenAbsent::Literal(literal) => Some(literal_value(literal)),
                WhenAbsent::Required | WhenAbsent::Absent(_) => None,
            };
            if let Some(value) = value.or_else(default) {
                set(&mut table, key.path, value);
            }
        }
        table
    }

    /// Reports a problem of a key.
    pub fn report(&mut self, path: impl Into<String>, message: impl Into<String>) {
        self.problems.push(Problem::new(path, message));
    }

    /// The value, or `None` after reporting the error.
    pub fn check<T>(&mut self, path: &str, result: Result<T, impl ToString>) -> Option<T> {
        result
            .map_err(|why| self.report(path, why.to_string()))
            .ok()
    }

    /// Reports a missing value that other keys make necessary, unless an invalid one was already
    /// reported.
    pub fn needed<T>(&mut self, path: &str, value: Option<T>, why: &str) -> Option<T> {
        if value.is_none() && !self.has_problem(path) {
            self.report(path, why);
        }
        value
    }

    /// Whether a problem of this key was reported.
    pub fn has_problem(&self, path: &str) -> bool {
        self.problems.iter().any(|problem| problem.path == path)
    }

    /// All keys that were read, in this order.
    pub fn keys(&self) -> &[Key] {
        &self.keys
    }

    /// Keys without a default value, and sections, that the file has.
    pub fn chosen(&self) -> &[&'static str] {
        &self.chosen
    }

    /// All problems, including unknown keys.
    pub fn finish(mut self) -> Vec<Problem> {
        let mut problems = std::mem::take(&mut self.problems);
        self.report_rest(&self.table, "", &mut problems);
        problems
    }

    fn read<T>(
        &mut self,
        path: &'static str,
        of: Type<T>,
        default: WhenAbsent,
        meaning: &'static str,
    ) -> Option<T> {
        let value = self.value(Key {
            path,
            kind: of.kind,
            default,
            meaning,
        })?;
        self.check(path, (of.convert)(value))
    }

    /// The value in the file, if it is valid.
    fn value(&mut self, key: Key) -> Option<Value> {
        self.keys.push(key);
        let Some(value) = take(&mut self.table, key.path) else {
            if key.default == WhenAbsent::Required {
                self.report(key.path, "is required");
            }
            return None;
        };
        self.check(key.path, key.kind.check(&value))?;
        Some(value)
    }

    /// Reports the keys that no section read.
    fn report_rest(&self, section: &Table, prefix: &str, problems: &mut Vec<Problem>) {
        for (name, value) in section {
            let path = format!("{prefix}{name}");
            let below = format!("{path}.");
            let message = match value {
                _ if !self.keys.iter().any(|key| key.path.starts_with(&below)) => {
                    self.unknown_key(prefix, name)
                }
                Value::Table(inner) => {
                    self.report_rest(inner, &below, problems);
                    continue;
                }
                _ => format!("is a section, write [{path}]"),
            };
            problems.push(Problem::new(path, message));
        }
    }

    fn unknown_key(&self, prefix: &str, name: &str) -> String {
        // First a similar key in the same section, then the same name in another section.
        let paths = || self.keys.iter().map(|key| key.path);
        let siblings: BTreeSet<&str> = paths()
            .filter_map(|path| path.strip_prefix(prefix)?.split('.').next())
            .collect();
        let near = closest(name, siblings.into_iter())
            .or_else(|| paths().find(|path| path.rsplit('.').next() == Some(name)));
        match near {
            Some(near) => format!("unknown key; did you mean `{near}`?"),
            None => "unknown key".to_owned(),
        }
    }
}

fn take(table: &mut Table, path: &str) -> Option<Value> {
    match path.split_once('.') {
        None => table.remove(path),
        Some((section, rest)) => take(table.get_mut(section)?.as_table_mut()?, rest),
    }
}

/// Sets the key with this dotted path, unless one of its sections has another type.
pub fn set(table: &mut Table, path: &str, value: Value) {
    let Some((section, rest)) = path.split_once('.') else {
        table.insert(path.to_owned(), value);
        return;
    };
    let inner = table.entry(section).or_insert_with(|| Table::new().into());
    if let Some(inner) = inner.as_table_mut() {
        set(inner, rest, value);
    }
}

fn literal_value(literal: &str) -> Value {
    format!("v = {literal}")
        .parse::<Table>()
        .ok()
        .and_then(|mut table| table.remove("v"))
        .expect("defaults are TOML literals; reading an empty file tries each")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{integer, manual, text};

    #[test]
    fn or_with_invalid_value_reports_it_and_returns_the_default() {
        let mut file = ConfigFile::new("[api]\nport = 0".parse().expect("is TOML"));
        let port: u16 = file.or("api.port", integer(1, 65_535), "8081", "Port of the API.");
        assert_eq!(port, 8_081);
        let row = "| `api.port` | integer, 1 to 65535 | `8081` | Port of the API. |\n";
        assert!(manual(file.keys()).ends_with(row));
        let problem = Problem::new("api.port", "must be at least 1");
        assert_eq!(file.finish(), [problem]);
    }

    #[test]
    fn finish_with_unknown_keys_suggests_the_nearest() {
        let table = "a = 1\nsever = 2\nconnections = 4\n[limits]\nconections = 3\n[other]\n";
        let mut file = ConfigFile::new(table.parse().expect("is TOML"));
        assert_eq!(file.required("a", integer(0, 1), ""), Some(1));
        assert_eq!(file.required::<u8>("b", integer(0, 1), ""), None);
        file.or("server", text(9), "\"x\"", "");
        file.or::<u8>("limits.connections", integer(0, 9), "5", "");
        let problems: Vec<_> = file.finish().iter().map(ToString::to_string).collect();
        assert_eq!(
            problems,
            [
                "b: is required",
                "connections: unknown key; did you mean `limits.connections`?",
                "limits.conections: unknown key; did you mean `connections`?",
                "other: unknown key",
                "sever: unknown key; did you mean `server`?",
            ]
        );
    }
}
