//! A section of SPIRE's file, from which the translation takes keys one by one. The remaining keys
//! are unknown.
//!
//! As in SPIRE, names are case-insensitive, the last value of a repeated key applies, and repeated
//! blocks are merged.

use std::collections::BTreeMap;

use crate::hcl::{Item, Kind, Value};

/// A section, merged from all blocks of its name.
#[derive(Debug)]
pub struct Section<'a> {
    /// Dotted path, for remarks.
    pub path: String,
    /// Line on which it begins.
    pub line: Option<u32>,
    items: Vec<&'a Item>,
}

/// A value from the file, and its position.
#[derive(Debug, Clone)]
pub struct Found<'a> {
    /// Dotted path.
    pub path: String,
    /// Its line.
    pub line: u32,
    /// The value.
    pub value: &'a Value,
}

impl<'a> Section<'a> {
    /// The whole file.
    pub fn file(items: &'a [Item]) -> Self {
        Self {
            path: String::new(),
            line: None,
            items: items.iter().collect(),
        }
    }

    fn path_of(&self, key: &str) -> String {
        if self.path.is_empty() {
            key.to_owned()
        } else {
            format!("{}.{key}", self.path)
        }
    }

    fn take_items(&mut self, key: &str) -> Vec<&'a Item> {
        let mut taken = Vec::new();
        self.items.retain(|item| {
            let matches = item.key.eq_ignore_ascii_case(key);
            if matches {
                taken.push(*item);
            }
            !matches
        });
        taken
    }

    /// Takes the last value of a key. JSON's null counts as missing.
    pub fn take(&mut self, key: &str) -> Option<Found<'a>> {
        let item = self.take_items(key).pop()?;
        (item.value.kind != Kind::Null).then(|| Found {
            path: self.path_of(key),
            line: item.at.line,
            value: &item.value,
        })
    }

    /// Takes all values of a key that may repeat.
    pub fn take_all(&mut self, key: &str) -> Vec<Found<'a>> {
        let items = self.take_items(key).into_iter();
        let found = items.map(|item| Found {
            path: self.path_of(key),
            line: item.at.line,
            value: &item.value,
        });
        found.collect()
    }

    /// Takes a section, or the value of its key if that is not a section.
    pub fn take_section(&mut self, key: &str) -> Option<Result<Section<'a>, Found<'a>>> {
        let items = self.take_items(key);
        let first = items.first()?;
        let mut section = Section {
            path: self.path_of(key),
            line: Some(first.at.line),
            items: Vec::new(),
        };
        for item in items {
            if section.add(&item.value).is_err() {
                return Some(Err(Found {
                    path: section.path,
                    line: item.at.line,
                    value: &item.value,
                }));
            }
        }
        Some(Ok(section))
    }

    /// Adds an object, or a list of objects, which JSON has for repeated blocks.
    fn add(&mut self, value: &'a Value) -> Result<(), ()> {
        match &value.kind {
            Kind::Object(items) => self.items.extend(items),
            Kind::List(values) => {
                for value in values {
                    match &value.kind {
                        Kind::Object(items) => self.items.extend(items),
                        _ => return Err(()),
                    }
                }
            }
            Kind::Null => {}
            _ => return Err(()),
        }
        Ok(())
    }

    /// The sections of all remaining keys, by name. These names are case-sensitive.
    pub fn into_sections(self) -> Vec<(String, Result<Section<'a>, Found<'a>>)> {
        let mut order: Vec<(String, Result<Section<'a>, Found<'a>>)> = Vec::new();
        let mut places = BTreeMap::new();
        for item in &self.items {
            let at = *places.entry(item.key.as_str()).or_insert_with(|| {
                let section = Section {
                    path: self.path_of(&item.key),
                    line: Some(item.at.line),
                    items: Vec::new(),
                };
                order.push((item.key.clone(), Ok(section)));
                order.len() - 1
            });
            let Ok(section) = &mut order[at].1 else {
                continue;
            };
            if section.add(&item.value).is_err() {
                order[at].1 = Err(Found {
                    path: self.path_of(&item.key),
                    line: item.at.line,
                    value: &item.value,
                });
            }
        }
        order
    }

    /// The remaining keys with their values, as HCL.
    pub fn to_hcl(&self) -> String {
        crate::hcl::write(self.items.iter().copied())
    }

    /// The remaining keys.
    pub fn rest(&self) -> impl Iterator<Item = Found<'a>> + '_ {
        self.items.iter().map(|item| Found {
            path: self.path_of(&item.key),
            line: item.at.line,
            value: &item.value,
        })
    }
}

impl<'a> Found<'a> {
    /// Whether the value is false, 0 or empty.
    pub fn is_off(&self) -> bool {
        match &self.value.kind {
            Kind::List(values) => values.is_empty(),
            Kind::Text(text) if text.is_empty() => true,
            _ => self.boolean() == Ok(false),
        }
    }

    /// Reads a block, or a list of blocks.
    ///
    /// # Errors
    /// As [`Self::text`].
    pub fn blocks(&self) -> Result<Vec<Section<'a>>, &'static str> {
        let values = match &self.value.kind {
            Kind::List(values) => values.as_slice(),
            _ => std::slice::from_ref(self.value),
        };
        let block = |value: &'a Value| match &value.kind {
            Kind::Object(items) => Ok(Section {
                path: self.path.clone(),
                line: Some(value.at.line),
                items: items.iter().collect(),
            }),
            _ => Err("is no list of blocks"),
        };
        values.iter().map(block).collect()
    }

    /// Reads a string. As in SPIRE, a number counts as one.
    ///
    /// # Errors
    /// The value has another type. The message follows the key.
    pub fn text(&self) -> Result<String, &'static str> {
        match &self.value.kind {
            Kind::Text(text) | Kind::Number(text) => Ok(text.clone()),
            _ => Err("is no string"),
        }
    }

    /// Reads an integer, with or without quotes.
    ///
    /// # Errors
    /// As [`Self::text`].
    pub fn integer(&self) -> Result<i64, &'static str> {
        let (Kind::Text(text) | Kind::Number(text)) = &self.value.kind else {
            return Err("is no whole number");
        };
        let (negative, digits) = match text.strip_prefix('-') {
            Some(digits) => (true, digits),
            None => (false, text.as_str()),
        };
        let parsed = if let Some(hex) = digits.strip_prefix("0x") {
            i64::from_str_radix(hex, 16)
        } else if digits.len() > 1 && digits.starts_with('0') {
            i64::from_str_radix(digits, 8)
        } else {
            digits.parse()
        };
        let number: i64 = parsed.map_err(|_| "is no whole number")?;
        let signed = if negative {
            number.checked_neg()
        } else {
            Some(number)
        };
        signed.ok_or("is no whole number")
    }

    /// Reads a boolean, with or without quotes, or as 1 or 0.
    ///
    /// # Errors
    /// As [`Self::text`].
    pub fn boolean(&self) -> Result<bool, &'static str> {
        match &self.value.kind {
            Kind::Bool(value) => Ok(*value),
            Kind::Text(text) | Kind::Number(text) if text.eq_ignore_ascii_case("true") => Ok(true),
            Kind::Text(text) | Kind::Number(text) if text.eq_ignore_ascii_case("false") => {
                Ok(false)
            }
            Kind::Text(text) | Kind::Number(text) if text == "1" => Ok(true),
            Kind::Text(text) | Kind::Number(text) if text == "0" => Ok(false),
            _ => Err("is neither true nor false"),
        }
    }

    /// Reads a list of strings.
    ///
    /// # Errors
    /// As [`Self::text`].
    pub fn texts(&self) -> Result<Vec<String>, &'static str> {
        const WRONG: &str = "is no list of strings";
        let Kind::List(values) = &self.value.kind else {
            return Err(WRONG);
        };
        let text = |value: &Value| match &value.kind {
            Kind::Text(text) | Kind::Number(text) => Ok(text.clone()),
            _ => Err(WRONG),
        };
        values.iter().map(text).collect()
    }
}
