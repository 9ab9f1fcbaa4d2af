//! Writes items as HCL, for configuration that another program reads.

use std::fmt::Write as _;

use super::{Item, Kind, Value};

/// One line for each item. JSON's null is left out.
pub fn write<'a>(items: impl IntoIterator<Item = &'a Item>) -> String {
    let items = items
        .into_iter()
        .filter(|item| item.value.kind != Kind::Null);
    let lines = items.map(|item| format!("{} = {}\n", key(&item.key), value(&item.value)));
    lines.collect()
}

fn key(key: &str) -> String {
    let is_plain = key
        .bytes()
        .all(|byte| byte.is_ascii_lowercase() || byte == b'_');
    match is_plain && !matches!(key, "" | "true" | "false") {
        true => key.to_owned(),
        false => quoted(key),
    }
}

fn value(value: &Value) -> String {
    match &value.kind {
        Kind::Text(text) => quoted(text),
        Kind::Number(number) => number.clone(),
        Kind::Bool(value) => value.to_string(),
        Kind::Null => quoted(""),
        Kind::List(values) => format!(
            "[{}]",
            Vec::from_iter(values.iter().map(self::value)).join(", ")
        ),
        Kind::Object(items) => format!("{{\n{}}}", write(items)),
    }
}

fn quoted(text: &str) -> String {
    let mut quoted = String::from('"');
    for character in text.chars() {
        match character {
            '"' | '\\' => quoted.extend(['\\', character]),
            '\n' => quoted.push_str("\\n"),
            // HCL reads no escapes between "${" and "}".
            _ if character == '$' || character.is_control() => {
                let _ = write!(quoted, "\\u{:04x}", u32::from(character));
            }
            _ => quoted.push(character),
        }
    }
    quoted + "\""
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hcl::parse;

    #[test]
    fn write_returns_text_with_the_same_values() {
        let text = "a \"B c\" { n = 0x1f, l = [1.5, true, {x = \"\\\"\\t\"}] }\nt = <<E\n${é\nE\n";
        let written = write(&parse(text).unwrap());
        let expected = "a = {\n\"B c\" = {\nn = 0x1f\nl = [1.5, true, {\nx = \"\\\"\\u0009\"\n}]\n}\n}\nt = \"\\u0024{é\\n\"\n";
        assert_eq!(written, expected);
        assert_eq!(write(&parse(&written).unwrap()), written);
    }
}
