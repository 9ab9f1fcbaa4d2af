//! `[[plugins]]`. The keys are SPIRE's.

use std::collections::BTreeSet;
use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use chancery_base::duration::parse_duration;
use chancery_config::WhenAbsent::{Absent, Required};
use chancery_config::{self as config, ConfigFile, Key, MINUTE, SECOND, key, tables};
use serde::Deserialize;

use crate::{Kind, Program, process};

const TIMEOUT_DEFAULT: Duration = Duration::from_secs(30);

/// An external plugin.
#[derive(Clone, PartialEq, Eq)]
pub struct PluginConfig {
    /// Its type.
    pub kind: Kind,
    /// For attestors and stores, also the type of their selectors.
    pub name: String,
    /// Time limit for each call.
    pub timeout: Duration,
    pub(crate) command: PathBuf,
    pub(crate) arguments: Vec<String>,
    /// SHA-256 of the program.
    pub(crate) checksum: Option<Vec<u8>>,
    pub(crate) data: Data,
}

/// The plugin's own configuration: HCL or JSON.
#[derive(Clone, PartialEq, Eq)]
pub(crate) enum Data {
    None,
    Text(String),
    File(PathBuf),
}

/// Without the plugin's data, which may be secret.
impl fmt::Debug for PluginConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {:?}", self.kind, self.name)
    }
}

impl PluginConfig {
    /// Checks the program and the file with its data. Starts nothing.
    ///
    /// # Errors
    /// What is wrong, after the plugin's type and name.
    pub fn check_files(&self) -> Result<(), String> {
        let checked = process::check(self).and_then(|()| self.read_data().map(drop));
        checked.map_err(|why| format!("{self:?}: {why}"))
    }

    pub(crate) fn read_data(&self) -> Result<Option<String>, String> {
        match &self.data {
            Data::None => Ok(None),
            Data::Text(text) => Ok(Some(text.clone())),
            Data::File(path) => config::read_text(path)
                .map(Some)
                .map_err(|why| format!("plugin_data_file {} {why}", path.display())),
        }
    }
}

#[derive(Deserialize)]
struct Table {
    r#type: Kind,
    name: String,
    plugin_cmd: PathBuf,
    #[serde(default)]
    plugin_args: Vec<String>,
    plugin_checksum: Option<String>,
    plugin_data: Option<toml::Value>,
    plugin_data_file: Option<PathBuf>,
    timeout: Option<String>,
    enabled: Option<bool>,
}

#[rustfmt::skip]
const fn keys(types: &'static [&'static str]) -> [Key; 9] {
    use config::Kind::{AbsolutePath, Bool, Choice, Duration, Other, Text, Texts};
    [
        key("type", Choice { of: types }, Required, "Type of the plugin."),
        key("name", Text { bytes_max: 64 }, Required, "Its name: letters, digits, `_`, `-` and `.`."),
        key("plugin_cmd", AbsolutePath, Required, "Its program. Only root and this program's user may be able to change it."),
        key("plugin_args", Texts { items_max: 64 }, Absent("none"), "Arguments of the program."),
        key("plugin_checksum", Text { bytes_max: 64 }, Absent("not checked"), "SHA-256 of the program in hexadecimal, checked at each of its starts."),
        key("plugin_data", Other("string with HCL, or a table"), Absent("none"), "Configuration of the plugin."),
        key("plugin_data_file", AbsolutePath, Absent("none"), "The same in a file, for secrets. A change takes effect within 5 s, or after SIGUSR1."),
        key("timeout", Duration { min: SECOND, max: MINUTE.saturating_mul(10) }, Absent("`\"30s\"`"), "Time after which a call counts as hanging, and the plugin is restarted."),
        key("enabled", Bool, Absent("`true`"), "Whether the plugin is used."),
    ]
}

#[rustfmt::skip]
const SERVER_KEYS: &[Key] = &keys(&["BundlePublisher", "CredentialComposer", "KeyManager", "NodeAttestor", "Notifier", "UpstreamAuthority"]);
const AGENT_KEYS: &[Key] = &keys(&[
    "KeyManager",
    "NodeAttestor",
    "SVIDStore",
    "WorkloadAttestor",
]);

/// Reads the key `plugins`, and returns the enabled ones in the order of the file.
pub fn read_config(file: &mut ConfigFile, program: Program) -> Vec<PluginConfig> {
    let keys = match program {
        Program::Server => SERVER_KEYS,
        Program::Agent => AGENT_KEYS,
    };
    let meaning = "[External plugins of SPIRE](guides/plugins.md), each in a table `[[plugins]]`.";
    let found: Vec<Table> = file.or("plugins", tables(32, keys), "[]", meaning);
    let mut seen = BTreeSet::new();
    let mut plugins = Vec::new();
    for table in found
        .into_iter()
        .filter(|table| table.enabled != Some(false))
    {
        let (kind, name) = (table.r#type, table.name.clone());
        let is_single = kind.is_single(program);
        let checked = match seen.insert((kind, (!is_single).then(|| name.clone()))) {
            true => table.check(),
            false if is_single => Err("only one plugin of this type can be enabled".into()),
            false => Err("is listed twice".into()),
        };
        plugins.extend(file.check(
            "plugins",
            checked.map_err(|why| format!("{kind} {name:?}: {why}")),
        ));
    }
    plugins
}

impl Table {
    fn check(self) -> Result<PluginConfig, String> {
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || "_-.".contains(c);
        if !self.name.starts_with(|c: char| c.is_ascii_alphanumeric())
            || !self.name.chars().all(is_allowed)
        {
            return Err("name must be letters, digits, '_', '-' and '.'".into());
        }
        if self.name == "join_token" {
            return Err("the built-in join_token cannot be replaced; use another name".into());
        }
        let checksum = self.plugin_checksum.map(|text| {
            let bytes = hex::decode(text).ok().filter(|bytes| bytes.len() == 32);
            bytes.ok_or("plugin_checksum must be 64 hexadecimal digits, as sha256sum prints them")
        });
        let data = match (self.plugin_data, self.plugin_data_file) {
            (None, None) => Data::None,
            (None, Some(path)) => Data::File(path),
            (Some(toml::Value::String(text)), None) => Data::Text(text),
            // HCL's parser reads JSON too.
            (Some(toml::Value::Table(table)), None) => {
                Data::Text(serde_json::to_string(&table).map_err(|error| error.to_string())?)
            }
            (Some(_), None) => return Err("plugin_data must be a string or a table".into()),
            (Some(_), Some(_)) => {
                return Err("set plugin_data or plugin_data_file, not both".into());
            }
        };
        let timeout = self.timeout.as_deref().map(parse_duration).transpose();
        Ok(PluginConfig {
            kind: self.r#type,
            name: self.name,
            timeout: timeout
                .map_err(|error| error.to_string())?
                .unwrap_or(TIMEOUT_DEFAULT),
            command: self.plugin_cmd,
            arguments: self.plugin_args,
            checksum: checksum.transpose()?,
            data,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    fn read(tables: &[&str]) -> Result<Vec<PluginConfig>, String> {
        let text: String = tables
            .iter()
            .map(|keys| format!("[[plugins]]\n{keys}\n"))
            .collect();
        let mut file = ConfigFile::new(text.parse().unwrap());
        let plugins = read_config(&mut file, Program::Agent);
        file.finish()
            .first()
            .map_or(Ok(plugins), |problem| Err(problem.to_string()))
    }

    const STORE: &str = "type = 'SVIDStore'\nname = 'a'\nplugin_cmd = '/p'\n";

    #[test]
    fn read_config_turns_a_table_into_json_and_skips_disabled_plugins() {
        let plugins = read(&[
            &format!("{STORE}enabled = false"),
            &format!("{STORE}plugin_data = {{ token = 's3cret', ids = [1] }}"),
        ]);
        let [plugin] = plugins.unwrap().try_into().unwrap();
        let data: serde_json::Value =
            serde_json::from_str(&plugin.read_data().unwrap().unwrap()).unwrap();
        assert_eq!(data, serde_json::json!({"token": "s3cret", "ids": [1]}));
        assert_eq!(format!("{plugin:?}"), "SVIDStore \"a\"");
    }

    #[test]
    fn read_config_with_an_invalid_table_names_the_cause() {
        let manager = |name| {
            STORE
                .replace("SVIDStore", "KeyManager")
                .replace("'a'", name)
        };
        for (tables, cause) in [
            (vec![STORE.to_owned(); 2], "listed twice"),
            (vec![manager("'a'"), manager("'b'")], "only one plugin"),
            (vec![manager("'a:b'")], "name must be"),
            (
                vec![STORE.replace("SVIDStore", "Notifier")],
                "must be \"KeyManager\"",
            ),
            (vec![STORE.replace("/p", "p")], "not absolute"),
            (
                vec![format!("{STORE}plugin_checksum = 'ab'")],
                "64 hexadecimal",
            ),
            (
                vec![format!("{STORE}plugin_data = ''\nplugin_data_file = '/d'")],
                "not both",
            ),
        ] {
            let error = read(&Vec::from_iter(tables.iter().map(String::as_str))).unwrap_err();
            assert!(error.contains(cause), "{error}");
        }
    }

    #[test]
    fn check_files_needs_a_protected_program_with_its_checksum() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("plugin");
        let empty = "E3B0C44298FC1C149AFBF4C8996FB92427AE41E4649B934CA495991B7852B855";
        let table = STORE.replace("/p", &path.display().to_string());
        let plugin = read(&[&format!("{table}plugin_checksum = '{empty}'")])
            .unwrap()
            .remove(0);
        assert!(plugin.check_files().unwrap_err().contains("No such file"));
        for (content, mode, cause) in [
            ("", 0o644, Some("chmod +x")),
            ("", 0o775, Some("chmod go-w")),
            ("x", 0o755, Some("plugin_checksum")),
            ("", 0o755, None),
        ] {
            std::fs::write(&path, content).unwrap();
            std::fs::set_permissions(&path, std::fs::Permissions::from_mode(mode)).unwrap();
            let error = plugin.check_files().err().unwrap_or_default();
            assert!(
                cause.map_or(error.is_empty(), |cause| error.contains(cause)),
                "{error}"
            );
        }
    }
}
