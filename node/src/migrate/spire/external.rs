//! Plugins with `plugin_cmd`: they become items of `plugins`, with the same keys.

use toml::{Table, Value};

use super::Work;
use super::section::{Found, Section};

/// The types of plugins that a server runs.
pub(super) const TYPES: [&str; 6] = [
    "BundlePublisher",
    "CredentialComposer",
    "KeyManager",
    "NodeAttestor",
    "Notifier",
    "UpstreamAuthority",
];

/// Converts an enabled plugin whose `plugin_cmd` is `command`.
pub(super) fn carry(
    work: &mut Work,
    kind: &str,
    name: &str,
    command: &str,
    mut plugin: Section<'_>,
) {
    let pairs = [("type", kind), ("name", name), ("plugin_cmd", command)];
    let mut table = Table::from_iter(pairs.map(|(key, value)| (key.to_owned(), value.into())));
    for key in ["plugin_checksum", "plugin_data_file"] {
        let value = work.read(plugin.take(key).as_ref(), Found::text);
        table.extend(
            value
                .filter(|text| !text.is_empty())
                .map(|text| (key.to_owned(), text.into())),
        );
    }
    let arguments = work.read(plugin.take("plugin_args").as_ref(), Found::texts);
    table.extend(arguments.map(|arguments| ("plugin_args".to_owned(), arguments.into())));
    match plugin.take_section("plugin_data") {
        Some(Ok(data)) => table.extend([("plugin_data".to_owned(), data.to_hcl().into())]),
        Some(Err(found)) => work.remark_on(&found, "is no section; it was left out"),
        None => {}
    }
    work.unknown(&plugin);
    let one = Value::Array(vec![table.clone().into()]);
    if let Some(Err(why)) = crate::config::schema::check_key("plugins", &one) {
        let why = why.trim_start_matches("item 1 ");
        return work.remark(
            plugin.line,
            &plugin.path,
            format!("not carried over: {why}"),
        );
    }
    let switch = match kind {
        "KeyManager" => Some("keys.backend"),
        "UpstreamAuthority" => Some("upstream.authority"),
        _ => None,
    };
    if let Some(switch) = switch {
        work.set_at((plugin.line, plugin.path.clone()), switch, "plugin".into());
    }
    work.plugins.push(table.into());
    let all = Value::Array(work.plugins.clone());
    work.set_at((plugin.line, plugin.path), "plugins", all);
}
