//! Loads a scenario from its file and applies changes.

use std::path::Path;

use super::{BUILT_IN, Scenario};

/// Why a scenario cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub enum ScenarioError {
    /// There is no built-in scenario or file with this name.
    #[error(
        "no scenario {name:?}{hint}; `chancery-load scenarios` lists them, and a file's path works too"
    )]
    Unknown {
        /// The requested name.
        name: String,
        /// `; did you mean ...`, or nothing.
        hint: String,
    },
    /// The file cannot be read.
    #[error("scenario {path}: {cause}")]
    Unreadable {
        /// Its path.
        path: String,
        /// The system's error.
        cause: std::io::Error,
    },
    /// The file is not TOML, or a value has the wrong type.
    #[error("scenario {name}: {why}")]
    Syntax {
        /// Name of the scenario.
        name: String,
        /// Line and reason.
        why: String,
    },
    /// Some settings are invalid.
    #[error("scenario {name}: {}", .problems.join("; "))]
    Wrong {
        /// Name of the scenario.
        name: String,
        /// One line for each setting.
        problems: Vec<String>,
    },
}

impl Scenario {
    /// Loads a built-in scenario or a file, and applies `changes` of the form `key=value`.
    ///
    /// # Errors
    /// The scenario is missing or invalid. All problems are reported.
    pub fn load(name: &str, changes: &[String]) -> Result<Self, ScenarioError> {
        let built_in = BUILT_IN.iter().find(|(known, _)| *known == name);
        let text = match built_in {
            Some((_, text)) => (*text).to_owned(),
            None if Path::new(name).exists() => {
                std::fs::read_to_string(name).map_err(|cause| ScenarioError::Unreadable {
                    path: name.to_owned(),
                    cause,
                })?
            }
            None => {
                let known = BUILT_IN.iter().map(|(known, _)| *known);
                return Err(ScenarioError::Unknown {
                    name: name.to_owned(),
                    hint: suggestion(name, known),
                });
            }
        };
        Self::read(name, &text, changes)
    }

    pub(super) fn read(name: &str, text: &str, changes: &[String]) -> Result<Self, ScenarioError> {
        let syntax = |why: String| ScenarioError::Syntax {
            name: name.to_owned(),
            why: why.trim().to_owned(),
        };
        let mut table: toml::Table = text
            .parse()
            .map_err(|e: toml::de::Error| syntax(e.to_string()))?;
        for change in changes {
            table.extend(assignment(change).map_err(syntax)?);
        }
        let known = toml::Table::try_from(Self::default()).map_err(|e| syntax(e.to_string()))?;
        let unknown = table.keys().filter(|key| !known.contains_key(*key));
        let problems: Vec<_> = unknown
            .map(|key| {
                let hint = suggestion(key, known.keys().map(String::as_str));
                format!("unknown key {key:?}{hint}")
            })
            .collect();
        let wrong = |problems| ScenarioError::Wrong {
            name: name.to_owned(),
            problems,
        };
        if !problems.is_empty() {
            return Err(wrong(problems));
        }
        if !table.contains_key("operation") {
            return Err(wrong(vec!["`operation` is required".into()]));
        }
        let scenario: Self = table.try_into().map_err(|e| syntax(e.to_string()))?;
        let problems = scenario.problems();
        if problems.is_empty() {
            Ok(scenario)
        } else {
            Err(wrong(problems))
        }
    }
}

/// Parses `key=value` as TOML. Values that are not TOML are strings, so quotes are optional.
fn assignment(change: &str) -> Result<toml::Table, String> {
    let (key, value) = change
        .split_once('=')
        .ok_or_else(|| format!("--set {change:?} is not key=value"))?;
    let (key, value) = (key.trim(), value.trim());
    let parsed = format!("value = {value}").parse::<toml::Table>();
    let parsed = parsed.ok().and_then(|mut table| table.remove("value"));
    let value = parsed.unwrap_or_else(|| toml::Value::String(value.to_owned()));
    Ok(toml::Table::from_iter([(key.to_owned(), value)]))
}

/// `; did you mean ...` if one of `known` is similar.
fn suggestion<'a>(written: &str, known: impl Iterator<Item = &'a str>) -> String {
    let near = known
        .map(|word| (strsim::damerau_levenshtein(written, word), word))
        .min()
        .filter(|(distance, _)| *distance <= 1 + written.len() / 4);
    near.map(|(_, word)| format!("; did you mean {word:?}?"))
        .unwrap_or_default()
}
