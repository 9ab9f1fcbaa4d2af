//! An error either prints its cause or returns it from `source()`. If it does both, every message
//! with the chain of causes names the cause twice.

use anyhow::ensure;

use super::{ends_with, files};

/// Split, so that this file does not find itself.
const ATTRIBUTE: &str = concat!("#[", "error(");

/// Whether a variant of thiserror, from the text of its attribute on, prints its source.
fn prints_its_source(variant: &str) -> bool {
    let Some((message, fields)) = variant.split_once(")]\n") else {
        return false;
    };
    let prints = |field: &str| {
        let forms = [format!("{{{field}}}"), format!("{{{field}:")];
        forms.iter().any(|form| message.contains(form)) || message.contains(&format!(".{field}"))
    };
    let lines = fields.lines().map(str::trim);
    let code: String = lines.filter(|line| !line.starts_with("//")).collect();
    let marked = code.split_once("#[source]").or(code.split_once("#[from]"));
    match marked {
        Some((before, _)) if before.ends_with('(') => prints("0"),
        Some((_, after)) => prints(after.split(':').next().unwrap_or_default().trim()),
        None => code.contains("source:") && prints("source"),
    }
}

#[test]
fn error_types_do_not_print_their_source() -> anyhow::Result<()> {
    let mut found = Vec::new();
    for path in files()?.iter().filter(|path| ends_with(path, &["rs"])) {
        let text = std::fs::read_to_string(path)?;
        for rest in text.split(ATTRIBUTE).skip(1) {
            let variant = rest.split("\n}").next().unwrap_or_default();
            if prints_its_source(variant) {
                let message = variant.trim_start().lines().next().unwrap_or_default();
                found.push(format!("{}: {message}", path.display()));
            }
        }
    }
    ensure!(
        found.is_empty(),
        "remove the cause from the message, or do not make it the source:\n{}",
        found.join("\n")
    );
    Ok(())
}

#[test]
fn prints_its_source_finds_every_form() {
    for (variant, prints) in [
        ("\"a: {0}\")]\n A(#[from] B),", true),
        ("\"{}\", .0.message())]\n A(#[source] B),", true),
        ("\"a: {source}\")]\n A {\n source: B,\n },", true),
        ("\"a: {why}\")]\n A {\n #[source]\n why: B,\n },", true),
        ("\"a: {why}\")]\n A {\n why: B,\n },", false),
        ("\"a\")]\n A(#[from] B),", false),
        ("transparent)]\n A(#[from] B),", false),
    ] {
        assert_eq!(prints_its_source(variant), prints, "{variant}");
    }
}
