//! The table of keys in the documentation.

use crate::{Key, Kind, WhenAbsent};

/// A table of `keys` in Markdown.
pub fn manual(keys: &[Key]) -> String {
    let mut text =
        String::from("| key | type and bounds | default | meaning |\n| --- | --- | --- | --- |\n");
    for key in keys {
        text.push_str(&line(key, ""));
        if let Kind::Tables { of, .. } = key.kind {
            let prefix = format!("{}[].", key.path);
            text.extend(of.iter().map(|key| line(key, &prefix)));
        }
    }
    text
}

fn line(key: &Key, prefix: &str) -> String {
    let default = match key.default {
        WhenAbsent::Required => "required".to_owned(),
        WhenAbsent::Literal(literal) => format!("`{literal}`"),
        WhenAbsent::Absent(words) => words.to_owned(),
    };
    format!(
        "| `{prefix}{}` | {} | {default} | {} |\n",
        key.path,
        key.kind.describe(),
        key.meaning
    )
}
