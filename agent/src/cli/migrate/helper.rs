//! Converts the configuration of spiffe-helper to a command line of `exec`. Every key is converted,
//! or causes a remark or an error.

use std::path::{Path, PathBuf};

use chancery_config::hcl::{self, Item, Kind, Value};
use clap::Parser as _;

use crate::cli::{CommandLine, two_dashes};

/// spiffe-helper's socket without `agent_address` and `SPIFFE_ENDPOINT_SOCKET`.
const DEFAULT_SOCKET: &str = "/tmp/spire-agent/public/api.sock";

/// A command line.
#[derive(Debug, Default)]
pub(crate) struct Converted {
    /// Its words, in groups that belong on one line.
    pub(crate) lines: Vec<Vec<String>>,
    pub(crate) remarks: Vec<String>,
}

/// # Errors
/// The file is invalid for spiffe-helper, or has a value that `exec` does not accept.
pub(crate) fn convert(text: &str) -> Result<Converted, String> {
    let items = hcl::parse(text).map_err(|error| error.to_string())?;
    let mut file = Section(items.iter().collect());
    let mut converted = Converted::default();
    converted
        .lines
        .push(vec!["chancery-agent".into(), "exec".into()]);
    converted.source(&mut file)?;
    converted.files(&mut file)?;
    converted.process(&mut file)?;
    file.finish()?;
    let words = converted.lines.iter().take_while(|line| line[0] != "--");
    let flags = words.flatten().map(|word| two_dashes(word.into()));
    let command = converted
        .lines
        .iter()
        .filter(|line| line[0] == "--")
        .flatten();
    CommandLine::try_parse_from(flags.chain(command.map(Into::into))).map_err(|error| {
        let error = error.to_string();
        let first = error.lines().next().unwrap_or_default();
        format!(
            "cannot be converted: {}",
            first.trim_start_matches("error: ")
        )
    })?;
    Ok(converted)
}

impl Converted {
    /// A script for `sh`.
    pub(crate) fn script(&self) -> String {
        let quoted = |word: &String| {
            let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_./:=,@%+".contains(c);
            match !word.is_empty() && word.chars().all(is_plain) {
                true => word.clone(),
                false => format!("'{}'", word.replace('\'', r"'\''")),
            }
        };
        let lines = self
            .lines
            .iter()
            .map(|line| Vec::from_iter(line.iter().map(quoted)).join(" "));
        format!(
            "#!/bin/sh\nexec {}\n",
            Vec::from_iter(lines).join(" \\\n    ")
        )
    }

    fn flag(&mut self, name: &str, value: Option<String>) {
        self.lines
            .extend(value.map(|value| match value.starts_with('-') {
                true => vec![format!("-{name}={value}")],
                false => vec![format!("-{name}"), value],
            }));
    }

    fn switch(&mut self, name: &str, is_on: Option<bool>) {
        self.lines
            .extend((is_on == Some(true)).then(|| vec![format!("-{name}")]));
    }

    fn source(&mut self, file: &mut Section<'_>) -> Result<(), String> {
        let address = file.text("agent_address")?;
        if address.is_none() {
            self.remarks.push(format!(
                "the file has no agent_address; set SPIFFE_ENDPOINT_SOCKET, or add -socketPath (spiffe-helper falls back to {DEFAULT_SOCKET})"
            ));
        }
        let path = address.map(|a| {
            a.trim_start_matches("unix://")
                .trim_start_matches("unix:")
                .to_owned()
        });
        self.flag("socketPath", path);
        self.flag("hint", file.text("hint")?);
        Ok(())
    }

    fn files(&mut self, file: &mut Section<'_>) -> Result<(), String> {
        let mut folder = Folder {
            cert_dir: file.text("cert_dir")?.unwrap_or_default(),
            of_files: None,
        };
        let first_flag = self.lines.len();
        let x509 = [
            "svid_file_name",
            "svid_key_file_name",
            "svid_bundle_file_name",
        ];
        let has_x509 = match x509
            .map(|key| file.text(key))
            .into_iter()
            .collect::<Result<Vec<_>, _>>()?
        {
            names if names.iter().all(Option::is_none) => false,
            names if names.contains(&None) => {
                return Err(format!("set all or none of {}", x509.join(", ")));
            }
            names => {
                for (flag, name) in ["certFile", "keyFile", "bundleFile"].into_iter().zip(names) {
                    self.flag(flag, name.map(|name| folder.name_of(&name)).transpose()?);
                }
                true
            }
        };
        self.switch("noX509", Some(!has_x509));
        self.switch(
            "intermediatesInBundle",
            file.boolean("add_intermediates_to_bundle")?,
        );
        self.switch("federated", file.boolean("include_federated_domains")?);
        self.switch("omitExpired", file.boolean("omit_expired")?);
        let tokens = file.sections("jwt_svids")?;
        let bundle = file.text("jwt_bundle_file_name")?;
        if !has_x509 && tokens.is_empty() && bundle.is_none() {
            return Err(
                "names no file to write; set svid_file_name, jwt_svids or jwt_bundle_file_name"
                    .into(),
            );
        }
        for token in tokens {
            self.flag("jwtFile", Some(jwt_file(token, &mut folder)?));
        }
        let bundle_mode = file
            .number("jwt_bundle_file_mode")?
            .or(bundle.as_ref().map(|_| 0o600));
        self.flag(
            "jwtBundleFile",
            bundle.map(|name| folder.name_of(&name)).transpose()?,
        );
        // The folder is known only now, but reads better before its files.
        let later = self.lines.split_off(first_flag);
        self.flag("write", Some(folder.path()));
        self.lines.extend(later);
        for (flag, mode) in [
            ("certMode", file.number("cert_file_mode")?),
            ("keyMode", file.number("key_file_mode")?),
            ("jwtMode", file.number("jwt_svid_file_mode")?),
            ("jwtBundleMode", bundle_mode),
        ] {
            self.flag(flag, mode.map(|mode| format!("{mode:04o}")));
        }
        Ok(())
    }

    fn process(&mut self, file: &mut Section<'_>) -> Result<(), String> {
        let (program, arguments) = (file.text("cmd")?, file.text("cmd_args")?);
        let (signal, pid_file) = (file.text("renew_signal")?, file.text("pid_file_name")?);
        let mut health = Section(
            file.sections("health_checks")?
                .into_iter()
                .flat_map(|s| s.0)
                .collect(),
        );
        let has_health = health.boolean("listener_enabled")? == Some(true);
        let port = health.number("bind_port")?.unwrap_or(8081);
        let (live, ready) = (
            health.text("liveness_path")?,
            health.text("readiness_path")?,
        );
        health.finish()?;
        if file.boolean("daemon_mode")? == Some(false) {
            if program.is_some() || signal.is_some() || pid_file.is_some() || has_health {
                let remark = "with daemon_mode = false, spiffe-helper runs no command, sends no signal and has no health checks; these keys are left out";
                self.remarks.push(remark.into());
            }
            self.flag("timeout", Some("1m".into()));
            self.switch("once", Some(true));
            return Ok(());
        }
        if has_health {
            self.flag("healthAddress", Some(format!("0.0.0.0:{port}")));
            self.flag("livePath", live);
            self.flag("readyPath", ready);
        }
        if pid_file.is_some() && signal.is_none() {
            return Err("pid_file_name needs renew_signal".into());
        }
        self.flag("pidFile", pid_file);
        self.flag("signal", signal.or(program.as_ref().map(|_| "none".into())));
        if let Some(program) = program {
            self.switch("keepRunning", Some(true));
            let arguments = split_arguments(&arguments.unwrap_or_default())?;
            self.lines
                .push([vec!["--".into(), program], arguments].concat());
        } else if arguments.is_some() {
            self.remarks
                .push("cmd_args has no effect without cmd, and is left out".into());
        }
        Ok(())
    }
}

/// The folder of all files. spiffe-helper appends each file name, which may be a path, to `cert_dir`.
struct Folder {
    cert_dir: String,
    of_files: Option<PathBuf>,
}

impl Folder {
    /// The last part of a file name of spiffe-helper.
    fn name_of(&mut self, name: &str) -> Result<String, String> {
        let path = match self.cert_dir.as_str() {
            "" => name.to_owned(),
            dir => format!("{dir}/{name}"),
        };
        let (folder, name) = match path.rsplit_once('/') {
            Some(("", name)) => ("/", name),
            parts => parts.unwrap_or((".", path.as_str())),
        };
        let folder = Path::new(folder);
        let folder = folder.strip_prefix(".").unwrap_or(folder);
        let first = self
            .of_files
            .get_or_insert_with(|| folder.components().collect());
        if first.as_path() != folder {
            return Err(format!(
                "{path} is in another folder than the other files, but exec writes to one folder; use one exec for each folder"
            ));
        }
        Ok(name.to_owned())
    }

    fn path(&self) -> String {
        let path = self.of_files.as_deref().and_then(Path::to_str);
        path.filter(|path| !path.is_empty())
            .unwrap_or(".")
            .to_owned()
    }
}

fn jwt_file(mut token: Section<'_>, folder: &mut Folder) -> Result<String, String> {
    let (name, first) = (
        token.text("jwt_svid_file_name")?,
        token.text("jwt_audience")?,
    );
    let missing = "each item of jwt_svids needs jwt_svid_file_name and jwt_audience";
    let (name, first) = name.zip(first).ok_or(missing)?;
    let name = folder.name_of(&name)?;
    let audience = [vec![first], token.texts("jwt_extra_audiences")?].concat();
    token.finish()?;
    if name.contains('=') || audience.iter().any(|a| a.contains(',') || a.trim() != a) {
        return Err("jwt_svids: -jwtFile cannot express a name with '=', or an audience with ',' or outer spaces".into());
    }
    Ok(format!("{name}={}", audience.join(",")))
}

/// Splits `cmd_args` as spiffe-helper does: as the first line of a CSV file with spaces between its
/// fields.
fn split_arguments(text: &str) -> Result<Vec<String>, String> {
    let invalid = || "cmd_args: a double quote must enclose a whole argument".to_owned();
    let mut arguments = Vec::new();
    let mut rest = text.trim_start_matches(['\r', '\n']);
    if rest.is_empty() {
        return Ok(arguments);
    }
    loop {
        let mut argument = String::new();
        let is_quoted = rest.starts_with('"');
        // Two quotes in a row stand for one.
        while let Some(quoted) = rest.strip_prefix('"') {
            let (part, after) = quoted.split_once('"').ok_or_else(invalid)?;
            argument.push_str(part);
            argument.extend(after.starts_with('"').then_some('"'));
            rest = after;
        }
        let (plain, after) = rest.split_at(rest.find([' ', '\r', '\n']).unwrap_or(rest.len()));
        if plain.contains('"') || is_quoted && !plain.is_empty() {
            return Err(invalid());
        }
        arguments.push(argument + plain);
        match after.strip_prefix(' ') {
            Some(after) => rest = after,
            None => return Ok(arguments),
        }
    }
}

/// The keys of a block that have not been read. As in HCL, letter case does not matter, the last
/// value of a key counts, and empty strings and 0 mean the default.
struct Section<'a>(Vec<&'a Item>);

impl<'a> Section<'a> {
    fn take(&mut self, key: &str) -> Vec<&'a Value> {
        let found = self
            .0
            .extract_if(.., |item| item.key.eq_ignore_ascii_case(key));
        let values = found.map(|item| &item.value);
        values.filter(|value| value.kind != Kind::Null).collect()
    }

    fn read<T>(
        &mut self,
        key: &str,
        what: &str,
        convert: impl Fn(&Kind) -> Option<T>,
    ) -> Result<Option<T>, String> {
        let invalid = |value: &Value| format!("{}: {key} must be {what}", value.at);
        let value = self.take(key).pop();
        value
            .map(|v| convert(&v.kind).ok_or_else(|| invalid(v)))
            .transpose()
    }

    fn text(&mut self, key: &str) -> Result<Option<String>, String> {
        Ok(self
            .read(key, "a string", text)?
            .filter(|text| !text.is_empty()))
    }

    fn texts(&mut self, key: &str) -> Result<Vec<String>, String> {
        let texts = self.read(key, "a list of strings", |kind| match kind {
            Kind::List(values) => values.iter().map(|value| text(&value.kind)).collect(),
            _ => None,
        });
        Ok(texts?.unwrap_or_default())
    }

    fn boolean(&mut self, key: &str) -> Result<Option<bool>, String> {
        self.read(key, "true or false", |kind| match kind {
            Kind::Bool(value) => Some(*value),
            kind => text(kind)?.to_lowercase().parse().ok(),
        })
    }

    /// A leading 0 means octal.
    fn number(&mut self, key: &str) -> Result<Option<u32>, String> {
        let number = self.read(key, "a positive number", |kind| {
            let digits = text(kind)?;
            let radix = if digits.starts_with('0') { 8 } else { 10 };
            u32::from_str_radix(&digits, radix).ok()
        });
        Ok(number?.filter(|number| *number != 0))
    }

    /// Blocks, also in a list.
    fn sections(&mut self, key: &str) -> Result<Vec<Self>, String> {
        let values = self
            .take(key)
            .into_iter()
            .flat_map(|value| match &value.kind {
                Kind::List(values) => values.as_slice(),
                _ => std::slice::from_ref(value),
            });
        let section = |value: &'a Value| match &value.kind {
            Kind::Object(items) => Ok(Self(items.iter().collect())),
            _ => Err(format!("{}: {key} must contain blocks", value.at)),
        };
        values.map(section).collect()
    }

    fn finish(self) -> Result<(), String> {
        let unknown = |item: &&Item| Err(format!("{}: unknown key {:?}", item.at, item.key));
        self.0.first().map_or(Ok(()), unknown)
    }
}

/// No argument of a program can contain a zero byte.
fn text(kind: &Kind) -> Option<String> {
    match kind {
        Kind::Text(text) | Kind::Number(text) if !text.contains('\0') => Some(text.clone()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    const X509: &str =
        "svid_file_name = \"c\"\nsvid_key_file_name = \"k\"\nsvid_bundle_file_name = \"b\"\n";

    fn words(text: &str) -> Result<String, String> {
        convert(text).map(|converted| converted.lines.concat()[2..].join(" "))
    }

    #[test]
    fn convert_with_every_key_returns_their_flags() {
        let text = r#"
            agent_address = "unix:///run/a.sock"
            Cert_Dir = "certs"
            hint = "-x"
            cmd = "tunnel"
            cmd_args = "server --listen \"a b\""
            pid_file_name = "/run/t.pid"
            renew_signal = "SIGUSR1"
            add_intermediates_to_bundle = true
            include_federated_domains = true
            omit_expired = false
            jwt_svids = [{jwt_audience="a", jwt_extra_audiences=["b"], jwt_svid_file_name="t"}]
            jwt_bundle_file_name = "j"
            cert_file_mode = 0444
            key_file_mode = 288
            jwt_svid_file_mode = 0
            health_checks { listener_enabled = true, liveness_path = "/l" }
        "#;
        assert_eq!(
            words(&format!("{text}{X509}")).unwrap(),
            "-socketPath /run/a.sock -hint=-x -write certs -certFile c -keyFile k -bundleFile b \
             -intermediatesInBundle -federated -jwtFile t=a,b -jwtBundleFile j -certMode 0444 \
             -keyMode 0440 -jwtBundleMode 0600 -healthAddress 0.0.0.0:8081 -livePath /l \
             -pidFile /run/t.pid -signal SIGUSR1 -keepRunning -- tunnel server --listen a b"
        );
    }

    #[test]
    fn convert_without_daemon_mode_writes_once_and_remarks_on_the_command() {
        let text = r#"{"daemon_mode": false, "cmd": "x", "jwt_bundle_file_name": "j"}"#;
        let expected = "-write . -noX509 -jwtBundleFile j -jwtBundleMode 0600 -timeout 1m -once";
        assert_eq!(words(text).unwrap(), expected);
        assert_eq!(convert(text).unwrap().remarks.len(), 2);
    }

    #[test]
    fn convert_with_paths_as_file_names_writes_to_their_folder() {
        for (cert_dir, prefix, folder) in [
            ("", "/certs/", "/certs"),
            ("/run/", "/a/", "/run/a"),
            ("", "./", "."),
            ("", "/", "/"),
        ] {
            let text = format!(
                "cert_dir = \"{cert_dir}\"\njwt_bundle_file_name = \"{prefix}j\"\n\
                 jwt_svids = [{{ jwt_audience = \"a\", jwt_svid_file_name = \"{prefix}t\" }}]"
            );
            let expected = format!(
                "-write {folder} -noX509 -jwtFile t=a -jwtBundleFile j -jwtBundleMode 0600"
            );
            assert_eq!(words(&text).unwrap(), expected);
        }
    }

    #[test]
    fn convert_of_an_invalid_file_names_the_cause() {
        for (text, cause) in [
            ("renew = 1", "line 4, column 1: unknown key \"renew\""),
            ("health_checks { port = 1 }", "unknown key \"port\""),
            ("svid_file_name = \"\"", "set all or none"),
            ("svid_file_name = \"../c\"", "in another folder"),
            ("key_file_mode = 644", "octal permissions"),
            ("renew_signal = \"SIGKILL\"", "must be HUP"),
            ("pid_file_name = \"p\"", "needs renew_signal"),
            ("cmd = \"x\"\ncmd_args = \"a\\\"b\"", "double quote"),
            ("cmd = [", "line 4"),
        ] {
            let error = words(&format!("{X509}{text}")).unwrap_err();
            assert!(error.contains(cause), "{text}: {error}");
        }
    }

    #[test]
    fn script_passes_every_word_to_the_program_unchanged() {
        let words = [
            "printf",
            "[%s]",
            "",
            "a b",
            "it's",
            "$HOME `id`",
            "*",
            "a\nb",
        ];
        let converted = Converted {
            lines: words.map(|word| vec![word.to_owned()]).into(),
            remarks: Vec::new(),
        };
        let mut shell = std::process::Command::new("sh");
        let output = shell.args(["-c", &converted.script()]).output().unwrap();
        assert_eq!(output.stdout, b"[][a b][it's][$HOME `id`][*][a\nb]");
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn split_arguments_reverses_quoting(arguments in proptest::collection::vec("[a \"']{0,5}", 1..5)) {
            let quoted = arguments.iter().map(|a| match a.is_empty() || a.contains([' ', '"']) {
                true => format!("\"{}\"", a.replace('"', "\"\"")),
                false => a.clone(),
            });
            prop_assert_eq!(split_arguments(&Vec::from_iter(quoted).join(" ")), Ok(arguments));
        }
    }
}
