//! The section `plugins`. Plugins with `plugin_cmd` become items of `[[plugins]]`, with the same
//! keys; the caller converts the built-in ones.

use std::path::Path;

use toml::{Table, Value};

use super::{Found, Section, Severity, Work};
use crate::hcl;

/// An enabled plugin.
#[derive(Debug)]
pub struct Plugin<'a> {
    /// Its type, such as `NodeAttestor`.
    pub kind: &'a str,
    /// Its name.
    pub name: &'a str,
    /// The line and the path of its block.
    pub at: (Option<u32>, String),
    /// The settings of a built-in plugin, perhaps empty. `None` for an external plugin, which is
    /// already converted.
    pub data: Option<Section<'a>>,
}

/// Calls `convert` for each enabled plugin. `external` are the types that the program runs as
/// external plugins.
pub fn carry(
    work: &mut Work,
    section: Section<'_>,
    external: &[&str],
    mut convert: impl FnMut(&mut Work, Plugin<'_>),
) {
    for (kind, plugins) in section.into_sections() {
        let plugins = work.require_section(plugins);
        for (name, block) in plugins.map(Section::into_sections).unwrap_or_default() {
            if let Some(block) = work.require_section(block) {
                one(work, (&kind, &name), block, external, &mut convert);
            }
        }
    }
}

fn one(
    work: &mut Work,
    (kind, name): (&str, &str),
    mut block: Section<'_>,
    external: &[&str],
    convert: &mut impl FnMut(&mut Work, Plugin<'_>),
) {
    let at = (block.line, block.path.clone());
    if work.read(block.take("enabled").as_ref(), Found::boolean) == Some(false) {
        let why = "not carried over: it is switched off";
        return work.add(Severity::Info, at.0, &at.1, why);
    }
    let command = work.take_text(&mut block, "plugin_cmd");
    let checksum = work.take_text(&mut block, "plugin_checksum");
    let arguments = work.read(block.take("plugin_args").as_ref(), Found::texts);
    let file = work.take_text(&mut block, "plugin_data_file");
    let data = match block.take_section("plugin_data") {
        Some(Err(found)) => return work.remark_on(&found, "is no section; it was left out"),
        data => data.and_then(Result::ok),
    };
    work.unknown(&block);
    if data.is_some() && file.is_some() {
        let why = "not carried over: set plugin_data or plugin_data_file, not both";
        return work.remark(at.0, &at.1, why);
    }
    let Some((found, command)) = command else {
        let items = match &file {
            Some((found, path)) => match read_data(work, found, path) {
                Some(items) => items,
                None => return,
            },
            None => Vec::new(),
        };
        let mut of_file = Section::file(&items);
        (of_file.line, of_file.path) = (at.0, format!("{}.plugin_data", at.1));
        let data = Some(data.unwrap_or(of_file));
        return convert(
            work,
            Plugin {
                kind,
                name,
                at,
                data,
            },
        );
    };
    if !external.contains(&kind) {
        let why = format!("not carried over: there are no external plugins of the type {kind}");
        return work.remark(at.0, &at.1, why);
    }
    let texts = [
        ("type", Some(kind.to_owned())),
        ("name", Some(name.to_owned())),
        ("plugin_cmd", Some(work.absolute(&found, command))),
        ("plugin_checksum", checksum.map(|(_, text)| text)),
        (
            "plugin_data_file",
            file.map(|(found, path)| work.absolute(&found, path)),
        ),
        // As in SPIRE, an empty block is no configuration: some plugins accept none.
        (
            "plugin_data",
            data.map(|data| data.to_hcl())
                .filter(|text| !text.is_empty()),
        ),
    ];
    let texts = texts.into_iter();
    let mut table = Table::from_iter(
        texts.filter_map(|(key, text)| Some((key.to_owned(), Value::String(text?)))),
    );
    table.extend(arguments.map(|arguments| ("plugin_args".to_owned(), Value::from(arguments))));
    let alone = Value::Array(vec![table.clone().into()]);
    if let Some(Err(why)) = work.draft.check("plugins", &alone) {
        let why = why.trim_start_matches("item 1 ");
        return work.remark(at.0, &at.1, format!("not carried over: {why}"));
    }
    work.plugins.push(table.into());
    let all = Value::Array(work.plugins.clone());
    work.set_at(at.clone(), "plugins", all);
    convert(
        work,
        Plugin {
            kind,
            name,
            at,
            data: None,
        },
    );
}

/// Reads the `plugin_data_file` of a built-in plugin. Its keys get the line of `found`.
fn read_data(work: &mut Work, found: &Found<'_>, path: &str) -> Option<Vec<hcl::Item>> {
    let text = (work.read_file)(Path::new(path));
    let parse = |text: String| hcl::parse(&text).map_err(|error| format!("is invalid: {error}"));
    match text.and_then(parse) {
        Ok(mut items) => {
            items.iter_mut().for_each(|item| move_to(found.line, item));
            let why =
                format!("the contents of {path} are carried over; the file is not read again");
            work.add_on(Severity::Info, found, why);
            Some(items)
        }
        Err(why) => {
            work.remark_on(found, format!("not carried over: {path} {why}"));
            None
        }
    }
}

fn move_to(line: u32, item: &mut hcl::Item) {
    item.at.line = line;
    if let hcl::Kind::Object(items) = &mut item.value.kind {
        items.iter_mut().for_each(|item| move_to(line, item));
    }
}
